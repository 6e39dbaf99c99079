//! Functions that wait for a condition.

use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

/// A test fails if a condition is not met within this time. It only ends a test that would hang, so it is long enough
/// for a process that gets a few percent of a core.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
/// The pause grows with the wait, so that polling leaves the cores to the servers.
const POLL_MIN: Duration = Duration::from_millis(2);
const POLL_MAX: Duration = Duration::from_millis(20);

/// Waits for a connection. Unlike `accept`, it fails if none comes.
#[track_caller]
pub fn next_connection(listener: &TcpListener) -> TcpStream {
    listener.set_nonblocking(true).expect("it is a socket");
    wait_for("a connection", || listener.accept().ok()).0
}

/// Waits until `look` finds something.
#[track_caller]
pub fn wait_for<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let begin = Instant::now();
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(begin.elapsed() < WAIT_TIMEOUT, "waited {WAIT_TIMEOUT:?} for {what}");
        thread::sleep((begin.elapsed() / 20).clamp(POLL_MIN, POLL_MAX));
    }
}
