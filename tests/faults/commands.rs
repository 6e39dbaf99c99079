//! Runs the system's commands.

use std::path::Path;
use std::process::Command;

pub fn text(path: &Path) -> &str {
    path.to_str().expect("it is ASCII")
}

/// Runs a command and returns its output.
#[track_caller]
pub fn run(program: &str, arguments: &[&str]) -> String {
    let done = Command::new(program).args(arguments).output();
    let done = done.unwrap_or_else(|error| panic!("{program}: {error}; tests/harness/install.sh installs it"));
    assert!(done.status.success(), "{program}: {} (as root?)", String::from_utf8_lossy(&done.stderr).trim());
    String::from_utf8_lossy(&done.stdout).trim().to_owned()
}
