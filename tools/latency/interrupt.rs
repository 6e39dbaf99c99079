//! Ctrl-C ends a benchmark like the end of its duration: with its results, and without its znodes.

use std::io::{self, Write as _};
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::{Duration, Instant};
use std::{process, thread};

use ringkeeper_common::signals::is_ignored;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

/// The error if nothing was measured.
pub const TOO_EARLY: &str = "interrupted before the benchmark began";
/// A later signal ends the program at once. `timeout` sends its signal twice, which must count as one.
const REPEAT_DELAY_MIN: Duration = Duration::from_millis(500);

/// The first signal, or 0.
static SIGNAL: AtomicI32 = AtomicI32::new(0);

/// From now on, signals only request the end. `leftover` is what remains without the clean-up.
pub fn listen(leftover: String) -> io::Result<()> {
    let hangup = Some(SIGHUP).filter(|signal| !is_ignored(*signal));
    let mut signals = Signals::new([SIGINT, SIGTERM].into_iter().chain(hangup))?;
    thread::Builder::new().spawn(move || {
        let mut first = None;
        // The terminal may be gone, so errors of writes are ignored.
        for signal in &mut signals {
            match first {
                None => {
                    first = Some(Instant::now());
                    SIGNAL.store(signal, Ordering::Relaxed);
                    let _ = writeln!(io::stderr(), "Interrupted. Cleaning up; press Ctrl-C again to skip that");
                }
                Some(first) if first.elapsed() >= REPEAT_DELAY_MIN => {
                    let _ = writeln!(io::stderr(), "Not cleaned up: {leftover}");
                    process::exit(128 + signal);
                }
                Some(_) => {}
            }
        }
    })?;
    Ok(())
}

pub fn is_requested() -> bool {
    exit_code().is_some()
}

/// The exit code that a shell reports for a process that the signal has ended.
pub fn exit_code() -> Option<u8> {
    Some(SIGNAL.load(Ordering::Relaxed)).filter(|signal| *signal != 0).map(|signal| 128 + signal as u8)
}
