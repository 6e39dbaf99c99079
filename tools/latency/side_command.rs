//! Runs a user's command during the load.

use std::io;
use std::process::{Child, Command};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::clock::now_ns;

/// Time between two checks whether the command has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The result of the command. Times count from the beginning of the measurement.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CommandRun {
    pub command: String,
    /// When the command was started. `None` if the measurement ended before.
    pub began_ns: Option<u64>,
    /// When the command was found to have ended. `None` if it still ran at the end of the measurement; it then
    /// continues.
    pub ended_ns: Option<u64>,
    /// The error, if the exit code was not 0.
    pub failure: Option<String>,
}

/// A command that waits for its time, or runs.
pub struct Runner {
    stop: Sender<()>,
    thread: JoinHandle<CommandRun>,
}

impl Runner {
    /// Runs `command` in a shell at `at_ns`, counted from `from_ns`, when the measurement begins.
    pub fn start(command: &str, from_ns: u64, at_ns: u64) -> Runner {
        let (stop, stopped) = channel::<()>();
        let mut during = CommandRun { command: command.to_owned(), began_ns: None, ended_ns: None, failure: None };
        let thread = thread::spawn(move || {
            let wait = Duration::from_nanos((from_ns + at_ns).saturating_sub(now_ns()));
            if stopped.recv_timeout(wait) != Err(RecvTimeoutError::Timeout) {
                during.failure = Some("the measurement ended before it was run".to_owned());
                return during;
            }
            during.began_ns = Some(now_ns().saturating_sub(from_ns));
            let started = Command::new("sh").arg("-c").arg(&during.command).spawn();
            let waited = started.and_then(|mut child| {
                loop {
                    if let Some(ended) = end_of(&mut child)? {
                        return Ok(Some(ended));
                    }
                    if stopped.recv_timeout(POLL_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                        return Ok(None);
                    }
                }
            });
            match waited {
                Ok(None) => {}
                Ok(Some(failure)) => {
                    during.ended_ns = Some(now_ns().saturating_sub(from_ns));
                    during.failure = failure;
                }
                Err(error) => during.failure = Some(error.to_string()),
            }
            during
        });
        Runner { stop, thread }
    }

    /// Must be called after the measurement.
    pub fn finish(self) -> CommandRun {
        drop(self.stop);
        self.thread.join().expect("the thread does not panic")
    }
}

/// `None` if the command still runs. Otherwise its error, if it failed.
fn end_of(child: &mut Child) -> io::Result<Option<Option<String>>> {
    Ok(child.try_wait()?.map(|status| (!status.success()).then(|| status.to_string())))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Waits until the command has created its file.
    fn run(command: &str, wait_for: Option<&std::path::Path>) -> CommandRun {
        let runner = Runner::start(command, now_ns(), 1_000_000);
        let deadline = std::time::Instant::now() + Duration::from_secs(120);
        while wait_for.map_or(!runner.thread.is_finished(), |file| !file.exists()) {
            assert!(std::time::Instant::now() < deadline, "{command} is not run");
            thread::sleep(POLL_INTERVAL);
        }
        runner.finish()
    }

    #[test]
    fn failed_commands_are_reported() {
        let good = run("true", None);
        assert_eq!(good.failure, None);
        assert!(good.began_ns >= Some(1_000_000) && good.ended_ns >= good.began_ns, "{good:?}");
        assert_eq!(run("exit 3", None).failure.as_deref(), Some("exit status: 3"));
    }

    #[test]
    fn commands_outside_the_measurement_are_reported() {
        let file = std::env::temp_dir().join(format!("ringkeeper-latency-during-{}", std::process::id()));
        let long = run(&format!("touch '{0}'; while [ -e '{0}' ]; do sleep 0.01; done", file.display()), Some(&file));
        std::fs::remove_file(&file).expect("the command made it");
        assert!(long.began_ns.is_some() && long.ended_ns.is_none() && long.failure.is_none(), "{long:?}");
        let late = Runner::start("true", now_ns(), 1_000_000_000_000).finish();
        assert_eq!((late.began_ns, late.failure.is_some()), (None, true));
    }
}
