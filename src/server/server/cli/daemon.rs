//! `start` and `stop`: a server in the background and its pid file.
//!
//! zkServer.sh only waits for a second. Here, `start` waits until the server responds, exits, or has run for
//! [`START_TIMEOUT`], and `stop` waits until the process has exited. A pid file may be stale or shared, so a
//! process counts as the server only if it runs with this configuration or its data directory.

mod process;

use std::ffi::OsStr;
use std::fmt;
use std::fs;
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Pid;

use self::process::{ServerProcess, terminate};
use super::{Console, EXIT_FAILURE, EXIT_OK, ServerPaths, default_pid_file, server_command, start_check, status};
use crate::config::outline::ClientPort;
use crate::config::variable_names::LOCATION_VARIABLES;
use crate::config::{Config, VERSION_DIR, check_data_dirs};
use crate::telemetry::audit_log;

/// A server that has run for this time has started, even if it does not answer yet because it has much data.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// A server that cannot be queried at its port has started if it has run for this time, as in zkServer.sh.
const ALIVE_WAIT: Duration = Duration::from_secs(1);
/// Time between two checks.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Lines of the console log to show of a server that did not start.
const TAIL_LINES: usize = 10;

/// Starts a server in the background. Writes nothing if the configuration is invalid.
///
/// Source: the verb `start` of zkServer.sh.
pub(super) fn start(paths: &ServerPaths<'_>, console: &mut Console<'_>) -> io::Result<u8> {
    if let Some(what) = missing_without_autocreate(paths) {
        writeln!(console.out, "{what}")?;
        return Ok(EXIT_FAILURE);
    }
    write!(console.out, "Starting zookeeper ... ")?;
    console.out.flush()?;
    if let Some((pid, _)) = running_server(paths) {
        writeln!(console.out, "already running as process {pid}.")?;
        return Ok(EXIT_FAILURE);
    }
    let is_log_shared = is_log_in_use(&paths.console_log);
    let new_database = new_relative_data_dir(paths);
    let (word, remarks) = match try_start(paths) {
        Ok(pid_file) => {
            writeln!(console.out, "STARTED")?;
            if paths.pid_file.as_ref() != Some(&pid_file) {
                let file = pid_file.display();
                writeln!(console.err, "Another server has the same ZOOPIDFILE, so the pid is in {file}.")?;
            }
            if let Some(dir) = new_database {
                let dir = dir.display();
                writeln!(console.err, "The server has a new, empty database in {dir}, because dataDir is relative.")?;
            }
            if is_log_shared {
                let log = paths.console_log.display();
                writeln!(console.err, "Another server also logs to {log}. Give each its own ZOO_LOG_DIR.")?;
            }
            return Ok(EXIT_OK);
        }
        Err(failure) => failure,
    };
    writeln!(console.out, "{word}")?;
    writeln!(console.err, "{}", remarks.trim_end())?;
    Ok(EXIT_FAILURE)
}

/// Signals the server to stop, and waits until its process has ended.
///
/// Source: the verb `stop` of zkServer.sh, which does not wait.
pub(super) fn stop(paths: &ServerPaths<'_>, console: &mut Console<'_>) -> io::Result<u8> {
    write!(console.out, "Stopping zookeeper ... ")?;
    console.out.flush()?;
    let Some((pid, pid_file)) = running_server(paths) else { return report_no_server(paths, console) };
    if let Err(cause) = terminate(pid) {
        writeln!(console.out, "FAILED TO STOP process {pid}: {cause}")?;
        return Ok(EXIT_FAILURE);
    }
    // A stale file does no harm, and an error here would keep `restart` from starting the server.
    let _ = fs::remove_file(pid_file);
    writeln!(console.out, "STOPPED")?;
    Ok(EXIT_OK)
}

fn report_no_server(paths: &ServerPaths<'_>, console: &mut Console<'_>) -> io::Result<u8> {
    if let Err(error) = paths.variables.require(LOCATION_VARIABLES.into_iter().chain(["ZOOPIDFILE"])) {
        writeln!(console.out, "FAILED TO STOP: the pid file is unknown")?;
        writeln!(console.err, "{error}")?;
        return Ok(EXIT_FAILURE);
    }
    let Some(pid_file) = &paths.pid_file else {
        writeln!(console.out, "no zookeeper to stop (dataDir is not set)")?;
        return Ok(EXIT_FAILURE);
    };
    let shown = pid_file.display();
    if let Some(ServerProcess { pid, config }) = other_server(paths) {
        let config = config.display();
        writeln!(console.out, "no zookeeper to stop ({shown} names process {pid}, the server of {config})")?;
    } else if pid_file.is_file() {
        writeln!(console.out, "no zookeeper to stop (removed stale file {shown})")?;
        fs::remove_file(pid_file)?;
    } else {
        writeln!(console.out, "no zookeeper to stop (could not find file {shown})")?;
        if pid_file.is_relative() {
            writeln!(console.err, "This path is relative: run stop in the directory in which you ran start.")?;
        }
    }
    Ok(EXIT_OK)
}

/// The absolute path of `dataDir`, if it depends on the working directory and has no database.
fn new_relative_data_dir(paths: &ServerPaths<'_>) -> Option<PathBuf> {
    let dir = paths.outline.data_dir().filter(|dir| dir.is_relative() && !dir.join(VERSION_DIR).exists())?;
    std::path::absolute(dir).ok()
}

/// Stops and starts the server. A running server is left alone if the start would fail at its configuration.
pub(super) fn restart(paths: &ServerPaths<'_>, console: &mut Console<'_>) -> io::Result<u8> {
    if let Some((pid, _)) = running_server(paths)
        && let Err(why) = check_start(paths, pid)
    {
        writeln!(console.out, "NOT RESTARTED: process {pid} keeps running, because a new server would not start")?;
        writeln!(console.err, "{why}")?;
        return Ok(EXIT_FAILURE);
    }
    match stop(paths, console)? {
        EXIT_OK => start(paths, console),
        failure => Ok(failure),
    }
}

fn check_start(paths: &ServerPaths<'_>, running: Pid) -> Result<(), Box<dyn std::error::Error>> {
    if let Some(what) = missing_without_autocreate(paths) {
        return Err(what.into());
    }
    start_check::check(&Config::load(&paths.path, paths.environment)?.config, &paths.console_log, running)?;
    Ok(check_pid_file(paths)?)
}

/// The message of zkServer.sh if a directory is missing and may not be created.
fn missing_without_autocreate(paths: &ServerPaths<'_>) -> Option<String> {
    paths.variables.get("ZOO_DATADIR_AUTOCREATE_DISABLE")?;
    let missing = |name, dir: Option<PathBuf>| {
        let dir = dir?;
        let there = dir.join("version-2").is_dir();
        (!there).then(|| format!("ZooKeeper {name} is missing at {} fix the path or run initialize", dir.display()))
    };
    missing("data directory", paths.outline.data_dir())
        .or_else(|| missing("txnlog directory", paths.outline.data_log_dir()))
}

/// The word to print, and the explanation.
type StartFailure = (&'static str, String);

fn failed(remarks: String) -> StartFailure {
    ("FAILED TO START", remarks)
}

/// Returns the pid file.
fn try_start(paths: &ServerPaths<'_>) -> Result<PathBuf, StartFailure> {
    let refused = |error: &dyn fmt::Display| {
        let audit_file = Config::audit_file_of_refused(&paths.path, paths.environment);
        if let Some(file) = &audit_file {
            audit_log::log_failed_start(file);
        }
        failed(error.to_string())
    };
    let loaded = Config::load(&paths.path, paths.environment).map_err(|error| refused(&error))?;
    check_data_dirs(&loaded.config).map_err(|error| refused(&error))?;
    let pid_file = &new_pid_file(paths).map_err(failed)?;
    let port = paths.outline.client_port().found.filter(|port| !port.tls && port.port != 0);
    // If this port answers already, it belongs to another server. Then its answers say nothing about the new one, which
    // waits for the port at each address of the host, and ends if it remains in use.
    let is_taken = port.as_ref().is_some_and(|port| status::send_word(port, "srvr").is_ok());
    let alive_wait = if is_taken { START_TIMEOUT } else { ALIVE_WAIT };
    let port = if is_taken { None } else { port };

    // The server creates the data directory itself.
    if let Some(dir) = pid_file.parent()
        && Some(pid_file) != default_pid_file(&paths.outline).as_ref()
    {
        fs::create_dir_all(dir).map_err(|cause| {
            ("FAILED TO WRITE PID", format!("cannot create {} for ZOOPIDFILE: {cause}", dir.display()))
        })?;
    }
    spawn_and_wait(paths, pid_file, port.as_ref(), alive_wait)?;
    Ok(pid_file.clone())
}

/// Spawns the server, writes its pid file, and waits until it replies at `port`. Without a port, waits for
/// `alive_wait`.
fn spawn_and_wait(
    paths: &ServerPaths<'_>,
    pid_file: &Path,
    port: Option<&ClientPort>,
    alive_wait: Duration,
) -> Result<(), StartFailure> {
    let log_bytes_before = fs::metadata(&paths.console_log).map_or(0, |log| log.len());
    let mut server = spawn(paths).map_err(|cause| {
        let log = paths.console_log.display();
        failed(format!("cannot run the server with its output in {log}: {cause}"))
    })?;
    let started = Instant::now();
    let mut has_pid_file = false;
    loop {
        // The server creates its data directory after it has bound its port, so the pid file may have to wait.
        if !has_pid_file && pid_file.parent().is_some_and(Path::is_dir) {
            if let Err(cause) = fs::write(pid_file, server.id().to_string()) {
                end(&mut server);
                let file = pid_file.display();
                return Err(("FAILED TO WRITE PID", format!("{file}: {cause}")));
            }
            has_pid_file = true;
        }
        if let Ok(Some(exit)) = server.try_wait() {
            if has_pid_file {
                // An error is ignored, because an old pid file does no harm.
                let _ = fs::remove_file(pid_file);
            }
            let tail = tail(&paths.console_log, log_bytes_before);
            return Err(failed(format!("the server ended with {exit}\n{tail}")));
        }
        let lived = started.elapsed();
        let replies = |port| status::send_word(port, "srvr").is_ok_and(|reply| !reply.is_empty());
        let ready = match port {
            Some(port) => lived >= START_TIMEOUT || replies(port),
            None => lived >= alive_wait,
        };
        if ready && has_pid_file {
            return Ok(());
        }
        if lived >= START_TIMEOUT {
            end(&mut server);
            let file = pid_file.display();
            let remark = format!("{file}: the server has not made its directory");
            return Err(("FAILED TO WRITE PID", remark));
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Whether a server that `start` has started still writes to this file.
fn is_log_in_use(log: &Path) -> bool {
    fs::File::open(log).is_ok_and(|log| matches!(log.try_lock(), Err(fs::TryLockError::WouldBlock)))
}

/// Runs this program in its own process group, so that keys typed here do not reach it, and with `nohup`, so that it
/// survives the end of the terminal. Its output is appended to the console log.
fn spawn(paths: &ServerPaths<'_>) -> io::Result<Child> {
    paths.console_log.parent().map_or(Ok(()), fs::create_dir_all)?;
    // Log lines can name protected znodes.
    let out = fs::File::options().create(true).append(true).mode(0o660).open(&paths.console_log)?;
    // The server inherits the lock, for `is_log_in_use`. Some file systems have no locks.
    let _ = out.try_lock_shared();
    let program = paths.environment.program.as_os_str();
    let run = |words: &[&OsStr]| {
        let mut command = server_command(words[0], paths.environment);
        // A process can inherit a directory that it may not enter.
        if std::env::current_dir().is_ok_and(|dir| dir != paths.environment.working_dir) {
            command.current_dir(&paths.environment.working_dir);
        }
        command
            .args(&words[1..])
            .arg("start-foreground")
            .arg(&paths.path)
            .stdin(Stdio::null())
            .stdout(out.try_clone()?)
            .stderr(out.try_clone()?)
            .process_group(0)
            .spawn()
    };
    match run(&["nohup".as_ref(), program]) {
        // Small container images have no `nohup`, but no terminal either.
        Err(error) if error.kind() == io::ErrorKind::NotFound => run(&[program]),
        spawned => spawned,
    }
}

/// Ends a server that has no pid file, because `stop` could not find it.
fn end(server: &mut Child) {
    // Both calls fail only if the process has ended.
    let _ = server.kill();
    let _ = server.wait();
}

/// The last lines after the byte `from`.
fn tail(file: &Path, from: u64) -> String {
    let text = fs::read(file).unwrap_or_default();
    let text = String::from_utf8_lossy(text.get(from as usize..).unwrap_or(&text));
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
}

/// The running server and its pid file. It may have been started before `ZOOPIDFILE` was set, or while another server
/// had that file.
fn running_server(paths: &ServerPaths<'_>) -> Option<(Pid, PathBuf)> {
    paths.pid_file.clone().into_iter().chain(default_pid_file(&paths.outline)).find_map(|file| {
        let server = ServerProcess::named_in(&file, &paths.environment.program)?;
        // After a move from Apache, the server may run with another copy of the configuration.
        let has_our_data = || paths.outline.data_dir().is_some_and(|dir| server.has_data_dir(&dir));
        let is_ours = server.has_config(&paths.path) || paths.pid_file.as_ref() == Some(&file) && has_our_data();
        is_ours.then_some((server.pid, file))
    })
}

/// The server that the pid file names, if that is another one.
fn other_server(paths: &ServerPaths<'_>) -> Option<ServerProcess> {
    let server = ServerProcess::named_in(paths.pid_file.as_ref()?, &paths.environment.program)?;
    Some(server).filter(|server| running_server(paths).is_none_or(|(pid, _)| pid != server.pid))
}

/// The file for the pid of a new server. If servers share `ZOOPIDFILE`, only the first one uses it.
fn new_pid_file(paths: &ServerPaths<'_>) -> Result<PathBuf, String> {
    let file = if other_server(paths).is_some() { default_pid_file(&paths.outline) } else { paths.pid_file.clone() };
    // Only a variable can have set it, and stop would not find the file.
    file.ok_or_else(|| "dataDir is not set in the file".to_owned())
}

/// An error says why a start could not write its pid file. Changes no file.
pub(super) fn check_pid_file(paths: &ServerPaths<'_>) -> Result<(), String> {
    let file = new_pid_file(paths)?;
    start_check::check_writable(&file).map_err(|cause| format!("cannot write the pid file {}: {cause}", file.display()))
}
