//! Flush lag: measures how long transactions wait for this server's own log.

use crate::types::{Instant, Zxid};

/// Timeouts expect a disk to write at least this fast: 32 MiB/s.
const DISK_BYTES_PER_MS: u64 = (32 << 20) / 1000;

/// How many ms longer a timeout must be if the disk has to write so many bytes first.
pub fn write_ms(bytes: u64) -> u64 {
    bytes / DISK_BYTES_PER_MS
}

/// Must be called several times a tick.
#[derive(Clone, Copy, Default, Debug)]
pub struct FlushLag {
    /// A transaction that was not durable at an earlier call, and the time of that call.
    waiting: Option<(Zxid, Instant)>,
    /// Time that does not count for the transactions of the next call.
    backlog_ms: u64,
}

impl FlushLag {
    /// For a log that has just got so many bytes at once. The time to write them is no lag.
    pub fn with_backlog(bytes: u64) -> FlushLag {
        FlushLag { waiting: None, backlog_ms: write_ms(bytes) }
    }

    /// For how many ms a transaction has waited to be durable, as far as the calls show.
    pub fn behind_ms(&mut self, now: Instant, appended: Zxid, durable: Zxid) -> u64 {
        let since = now.after_ms(std::mem::take(&mut self.backlog_ms));
        self.waiting = match self.waiting.filter(|(waiting, _)| durable < *waiting) {
            None if durable < appended => Some((appended, since)),
            waiting => waiting,
        };
        self.waiting.map_or(0, |(_, since)| now.since_ms(since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_behind_for_as_long_as_one_transaction_waits() {
        let mut log = FlushLag::default();
        let mut look = |now, appended, durable| log.behind_ms(Instant(now), Zxid(appended), Zxid(durable));
        assert_eq!((look(0, 5, 5), look(10, 9, 5), look(20, 12, 5)), (0, 0, 10));
        assert_eq!((look(30, 20, 9), look(40, 20, 10), look(50, 20, 20)), (0, 10, 0));
    }
}
