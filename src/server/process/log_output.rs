//! The server's log lines on standard output. A separate thread writes them: whatever reads the output, such as a
//! journal or a terminal, may stop reading, and that must not block a shard.

use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Size of the lines that wait for the thread. Further lines are lost, and a later line says how many.
const QUEUE_BYTES_MAX: usize = 1 << 20;
/// How long an ending server waits until the last lines are written.
const LAST_LINES_TIMEOUT: Duration = Duration::from_secs(2);

/// See the module.
#[derive(Default)]
pub struct LogOutput {
    queue: Mutex<Queue>,
    /// There is a new line.
    arrived: Condvar,
    /// All lines are written.
    written: Condvar,
}

#[derive(Default)]
struct Queue {
    lines: Vec<u8>,
    /// Number of lines that found no room.
    lost: u64,
    /// The thread is writing lines that it has taken.
    is_writing: bool,
}

impl LogOutput {
    /// Starts the thread that writes to `out`.
    pub fn start(out: impl Write + Send + 'static) -> io::Result<Arc<LogOutput>> {
        let output = Arc::new(LogOutput::default());
        let writer = Arc::clone(&output);
        std::thread::Builder::new().name("log".to_owned()).spawn(move || writer.write_to(out))?;
        Ok(output)
    }

    /// Waits until all lines are written, but not for a reader that has stopped reading.
    pub fn flush(&self) {
        let is_behind = |queue: &mut Queue| queue.is_writing || !queue.lines.is_empty();
        drop(self.written.wait_timeout_while(self.locked(), LAST_LINES_TIMEOUT, is_behind));
    }

    /// Writes lines as they arrive. Never returns.
    fn write_to(&self, mut out: impl Write) {
        let mut lines = Vec::new();
        loop {
            let lost = self.take(&mut lines);
            if lost > 0 {
                tracing::warn!("{lost} log lines before this one are missing: standard output was not read in time");
            }
            // If the output is closed, there is no place to report that.
            let _ = out.write_all(&lines);
        }
    }

    /// Waits for lines, and moves them to `lines`, whose content is written. Returns how many were lost.
    fn take(&self, lines: &mut Vec<u8>) -> u64 {
        lines.clear();
        let mut queue = self.locked();
        queue.is_writing = false;
        if queue.lines.is_empty() {
            self.written.notify_all();
        }
        let nothing = |queue: &mut Queue| queue.lines.is_empty();
        let mut queue = self.arrived.wait_while(queue, nothing).unwrap_or_else(PoisonError::into_inner);
        queue.is_writing = true;
        std::mem::swap(&mut queue.lines, lines);
        std::mem::take(&mut queue.lost)
    }

    fn locked(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Takes whole lines, and never blocks.
impl Write for &LogOutput {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut queue = self.locked();
        if queue.lines.len() + line.len() > QUEUE_BYTES_MAX {
            queue.lost += 1;
            return Ok(line.len());
        }
        queue.lines.extend_from_slice(line);
        drop(queue);
        self.arrived.notify_one();
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};
    use std::thread;

    use super::*;

    #[test]
    fn lines_that_find_no_room_are_counted_and_the_others_keep_their_order() {
        const LINES: usize = 3 * QUEUE_BYTES_MAX / "line 00000\n".len();
        let output = Arc::new(LogOutput::default());
        let (reader, writer) = io::pipe().unwrap();
        let written = Arc::clone(&output);
        let logged = Arc::clone(&output);
        thread::spawn(move || {
            let subscriber = tracing_subscriber::fmt().with_writer(logged).finish();
            tracing::subscriber::with_default(subscriber, || written.write_to(writer));
        });
        let log = |number: usize| (&*output).write_all(format!("line {number:06}\n").as_bytes()).unwrap();
        for number in 0..LINES {
            log(number);
        }
        let mut seen = 0;
        let mut lost = 0;
        let mut last = None;
        let mut lines = BufReader::new(reader).lines().map(Result::unwrap);
        while seen + lost < LINES {
            let line = lines.next().unwrap();
            if let Some((before, _)) = line.split_once(" log lines before this one are missing") {
                lost += before.rsplit(' ').next().unwrap().parse::<usize>().unwrap();
            } else {
                let number = line.strip_prefix("line ").and_then(|number| number.parse::<usize>().ok());
                assert!(number > last, "{line} after {last:?}");
                seen += 1;
                last = number;
            }
        }
        assert!(lost > 0 && seen > 0, "{seen} lines seen, {lost} lost");
        log(LINES);
        output.flush();
        assert!(output.locked().lines.is_empty());
        assert_eq!(lines.next(), Some(format!("line {LINES:06}")));
    }
}
