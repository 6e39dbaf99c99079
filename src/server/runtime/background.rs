//! Runs long file operations that are not urgent, such as writing a snapshot, at a low priority.

use std::io;

#[cfg(any(test, feature = "sim"))]
use super::simulated;

/// Nice value of threads for work that is not urgent. When they compete with a shard for a core, they get about a tenth
/// of its time.
const BACKGROUND_NICENESS: i32 = 10;

/// Runs long work that is not urgent on a thread of its own with low priority. A helper thread starts it, because the
/// new thread inherits its allowed cores.
pub async fn in_background<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    #[cfg(any(test, feature = "sim"))]
    if simulated::is_running() {
        return Ok(super::file_io(work).await);
    }
    let run = || {
        let thread = std::thread::Builder::new().name("background".into()).spawn(|| {
            // This applies only to this thread. If it fails, the work just competes more with the shards.
            let _ = rustix::process::setpriority_process(None, BACKGROUND_NICENESS);
            work()
        })?;
        thread.join().map_err(|_| io::Error::other("it panicked"))
    };
    super::blocking(run).await
}
