//! Builds and starts the server that is measured.

use std::error::Error;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, thread};

use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};
use serde_json::Value;

use crate::scratch::Scratch;

/// Everything else has its default. The kernel chooses the port, and the server logs it. Without a restore window, the
/// server reuses its segments, as one does that has run for a while.
const CONFIG: &str = "dataDir=./data
clientPort=0
clientPortAddress=127.0.0.1
admin.enableServer=false
4lw.commands.whitelist=srvr,mntr
ringkeeper.logRetentionBytes=0
";
const LOG_FILE: &str = "server.log";
/// The server's log has this before its address, and then the other text once it accepts writes.
const BINDS: &str = "binding to port /";
const SERVES: &str = "PrepRequestProcessor";
const START_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Builds the server for production, and returns its path.
///
/// This needs a run of cargo of its own: `cargo bench` enables dev-dependencies, and with them the test hooks. Both
/// runs have the same profile, so they share most dependencies.
pub fn build(target_dir: &Path) -> Result<PathBuf, Box<dyn Error>> {
    let mut cargo = Command::new(env::var_os("CARGO").ok_or("run this program with `cargo bench`")?);
    cargo.args(["build-server", "--message-format=json-render-diagnostics", "--target-dir"]).arg(target_dir);
    cargo.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."));
    // These describe this package. Build scripts that watch them would run again.
    for (name, _) in env::vars_os() {
        if name.to_str().is_some_and(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")) {
            cargo.env_remove(name);
        }
    }
    let output = cargo.stderr(Stdio::inherit()).output()?;
    if !output.status.success() {
        return Err("`cargo build-server` has failed".into());
    }
    let mut program = None;
    for message in serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>() {
        let message = message?;
        if message["features"].as_array().is_some_and(|features| features.contains(&"sim".into())) {
            return Err(format!("{} was built with test hooks", message["package_id"]).into());
        }
        program = message["executable"].as_str().map(PathBuf::from).or(program);
    }
    Ok(program.ok_or("`cargo build-server` has built no program")?)
}

/// Starts a standalone server, and waits until it serves. Returns its address.
pub fn start(program: &Path, scratch: &mut Scratch) -> Result<String, Box<dyn Error>> {
    let config = scratch.path().join("zoo.cfg");
    fs::write(&config, CONFIG)?;
    let log_path = scratch.path().join(LOG_FILE);
    let log = File::create(&log_path)?;
    let mut command = Command::new(program);
    // Variables such as JVMFLAGS would change its settings.
    command.arg("start-foreground").arg(config).env_clear();
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    let id = scratch.spawn(command)?;

    let begin = Instant::now();
    loop {
        let has_failed = has_ended(id)? || begin.elapsed() > START_TIMEOUT;
        let log = fs::read_to_string(&log_path)?;
        if has_failed {
            return Err(format!("the server did not start:\n{}", log.trim_end()).into());
        }
        if log.contains(SERVES) {
            // They may explain the results: for example, that the server runs without io_uring.
            print_problems(scratch);
            let address = log.lines().find_map(|line| line.split_once(BINDS)).ok_or("the server has no port")?.1;
            return Ok(address.to_owned());
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Prints the last warnings and errors of the server, such as that its disk is full.
pub fn print_problems(scratch: &Scratch) {
    const LINES_MAX: usize = 5;
    let log = fs::read_to_string(scratch.path().join(LOG_FILE)).unwrap_or_default();
    let lines: Vec<&str> = log.lines().filter(|line| line.contains(" WARN ") || line.contains(" ERROR ")).collect();
    lines[lines.len().saturating_sub(LINES_MAX)..].iter().for_each(|line| eprintln!("{line}"));
}

/// Does not reap the process, because [`Scratch`] still needs its id.
fn has_ended(id: u32) -> Result<bool, Box<dyn Error>> {
    let pid = Pid::from_raw(id.try_into()?).expect("a child has an id");
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    Ok(waitid(WaitId::Pid(pid), options)?.is_some())
}
