//! A temporary directory that is removed, with the server in it, however this process ends.
//!
//! A destructor does not run after a signal. So a shell does the work. It waits for the end of a pipe that only this
//! process writes to, and it has its own process group, so that Ctrl-C does not reach it.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{self, Child, Command, Stdio};

/// `$1` is the directory. The input has the id of the server's process, if there is one. The server may create a file
/// until the signal has taken effect, and then the first removal fails.
const CLEAN_UP: &str = r#"
    server=$(cat)
    [ -z "$server" ] || kill -KILL "$server" 2>/dev/null
    rm -rf "$1" 2>/dev/null || { sleep 1; rm -rf "$1"; }"#;

pub struct Scratch {
    path: PathBuf,
    cleaner: Child,
    server: Option<Child>,
}

impl Scratch {
    pub fn create(parent: &Path) -> io::Result<Scratch> {
        let path = parent.join(format!("bench-{}", process::id()));
        let mut shell = Command::new("sh");
        let cleaner = shell.args(["-c", CLEAN_UP, "sh"]).arg(&path).stdin(Stdio::piped()).process_group(0).spawn()?;
        let scratch = Scratch { path, cleaner, server: None };
        fs::create_dir_all(&scratch.path)?;
        Ok(scratch)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Starts the server in the directory. Returns the id of its process.
    pub fn spawn(&mut self, mut server: Command) -> io::Result<u32> {
        // After Ctrl-C, it would write a last snapshot.
        let id = self.server.insert(server.current_dir(&self.path).process_group(0).spawn()?).id();
        write!(self.cleaner.stdin.as_mut().expect("it is a pipe"), "{id}")?;
        Ok(id)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // This closes the pipe. The server is reaped only afterwards, so no other process can have its id before.
        let _ = self.cleaner.wait();
        if let Some(server) = &mut self.server {
            let _ = server.kill();
            let _ = server.wait();
        }
    }
}
