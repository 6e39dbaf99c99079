//! Health checks without network settings. The server listens on an abstract Unix socket that is named after its data
//! directory. The name is not a path, so no file remains, and each container has its own names.

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use rustix::net::sockopt::socket_peercred;

use super::Probe;
use crate::config::VERSION_DIR;
use crate::monitoring::Monitor;
use crate::process::limits::ACCEPT_PAUSE;

/// How long each side waits for the other.
const IO_TIMEOUT: Duration = Duration::from_secs(5);
/// Checks that are done at the same time. A busy shard delays the response to `ready`, but not that to `live`.
const CONCURRENT_CHECKS_MAX: usize = 8;
/// Bytes that are read of a request.
const REQUEST_BYTES_MAX: u64 = 16;
/// Bytes that are read of a response.
const RESPONSE_BYTES_MAX: u64 = 1024;
/// How a response begins if the check passes.
const YES: &str = "yes ";
/// How a response begins if the check fails.
const NO: &str = "no ";

fn name(data_dir: &Path) -> io::Result<SocketAddr> {
    let dir = fs::metadata(data_dir)?;
    SocketAddr::from_abstract_name(format!("ringkeeper-health-{:x}-{:x}", dir.dev(), dir.ino()))
}

/// Whether a server runs on this directory.
pub fn is_served(data_dir: &Path) -> bool {
    name(data_dir).and_then(|name| UnixStream::connect_addr(&name)).is_ok()
}

/// Handles health checks until the process ends. This process must have locked the data directory.
pub fn serve(data_dir: &Path, monitor: Arc<Monitor>) -> io::Result<()> {
    let listener = UnixListener::bind_addr(&name(data_dir)?)?;
    let running_checks = Arc::new(());
    let work = move || {
        loop {
            let Ok((stream, _)) = listener.accept() else {
                thread::sleep(ACCEPT_PAUSE);
                continue;
            };
            let monitor = Arc::clone(&monitor);
            let running = Arc::clone(&running_checks);
            let work = move || {
                // The client may have given up.
                let _ = handle(stream, &monitor);
                drop(running);
            };
            if Arc::strong_count(&running_checks) > CONCURRENT_CHECKS_MAX {
                work();
            } else if let Err(error) = thread::Builder::new().name("health".to_owned()).spawn(work) {
                tracing::warn!("Could not reply to a health check: {error}");
            }
        }
    };
    thread::Builder::new().name("health".to_owned()).spawn(work).map(drop)
}

fn handle(mut stream: UnixStream, monitor: &Monitor) -> io::Result<()> {
    stream.set_read_timeout(Some(IO_TIMEOUT))?;
    stream.set_write_timeout(Some(IO_TIMEOUT))?;
    let mut request = String::new();
    (&stream).take(REQUEST_BYTES_MAX).read_to_string(&mut request)?;
    let Some(probe) = Probe::named(&request) else { return Ok(()) };
    let response = monitor.health(probe).map_or_else(|reason| NO.to_owned() + &reason, |line| YES.to_owned() + &line);
    stream.write_all(response.as_bytes())
}

/// Checks the server that uses this data directory. Returns its state, or the reason for the failure.
pub fn check(data_dir: &Path, probe: Probe) -> Result<String, String> {
    let not_running = |_| format!("no server uses {}", data_dir.display());
    let mut stream = name(data_dir).and_then(|name| UnixStream::connect_addr(&name)).map_err(not_running)?;
    // While no server runs, any user can take the name. So the response must come from root, from the user of this
    // process, or from the owner of the directory that the server has made in the data directory.
    let user = socket_peercred(&stream).map_err(|error| error.to_string())?.uid.as_raw();
    let owner = fs::metadata(data_dir.join(VERSION_DIR)).map(|dir| dir.uid()).ok();
    if user != 0 && user != rustix::process::geteuid().as_raw() && Some(user) != owner {
        return Err(format!("a program of user {user} answers in place of the server"));
    }
    let text = exchange(&mut stream, probe).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => format!("the server does not answer within {IO_TIMEOUT:?}"),
        _ => format!("the server does not answer: {error}"),
    })?;
    match (text.strip_prefix(YES), text.strip_prefix(NO)) {
        (Some(line), _) => Ok(line.to_owned()),
        (_, Some(reason)) => Err(reason.to_owned()),
        _ => Err("the server does not answer".to_owned()),
    }
}

fn exchange(stream: &mut UnixStream, probe: Probe) -> io::Result<String> {
    stream.set_read_timeout(Some(IO_TIMEOUT))?;
    stream.set_write_timeout(Some(IO_TIMEOUT))?;
    stream.write_all(probe.name().as_bytes())?;
    stream.shutdown(std::net::Shutdown::Write)?;
    let mut text = String::new();
    stream.take(RESPONSE_BYTES_MAX).read_to_string(&mut text)?;
    Ok(text)
}
