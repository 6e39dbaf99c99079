//! The adaptive limit on the size of a group commit while several clients write.
//!
//! Each write waits until its whole batch is written. So beside a client that writes as fast as it can, small batches
//! give the others lower latency. But a disk that is slow for even the smallest flush would lose throughput. So the
//! limit follows the fastest flushes.

use std::time::Duration;

/// The smallest limit. A fast disk needs 0.2 ms for so much, and is as fast with it as with larger batches.
const BYTES_MIN: usize = 64 << 10;
/// The greatest limit, for disks that need 2.5 ms or more.
pub const BYTES_MAX: usize = 256 << 10;
/// The limit for each microsecond of the quickest flush.
const BYTES_PER_US: u128 = 100;
/// The quickest of the last flushes counts, at least of this many and at most of twice as many.
const FLUSHES: u32 = 256;

#[derive(Clone, Debug)]
pub struct BatchLimit {
    /// Of the current [`FLUSHES`], and of those before.
    quickest: [Duration; 2],
    flushes: u32,
    /// Follows from `quickest`. Each request reads it several times.
    bytes: usize,
}

impl Default for BatchLimit {
    fn default() -> BatchLimit {
        BatchLimit { quickest: [Duration::MAX; 2], flushes: 0, bytes: BYTES_MAX }
    }
}

impl BatchLimit {
    /// A flush has ended.
    pub fn flushed(&mut self, took: Duration) {
        if self.flushes == FLUSHES {
            self.quickest = [Duration::MAX, self.quickest[0]];
            self.flushes = 0;
        }
        self.quickest[0] = self.quickest[0].min(took);
        self.flushes += 1;
        let bytes = self.quickest().as_micros() * BYTES_PER_US;
        self.bytes = usize::try_from(bytes).unwrap_or(usize::MAX).clamp(BYTES_MIN, BYTES_MAX);
    }

    /// A batch with this many bytes is full.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The duration of the quickest of the last flushes.
    pub fn quickest(&self) -> Duration {
        self.quickest[0].min(self.quickest[1])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_are_small_on_a_fast_disk_and_large_on_a_slow_one() {
        let mut limit = BatchLimit::default();
        assert_eq!(limit.bytes(), BYTES_MAX, "nothing is known yet");
        let flush = |limit: &mut BatchLimit, us, times| {
            for _ in 0..times {
                limit.flushed(Duration::from_micros(us));
            }
        };
        flush(&mut limit, 5000, FLUSHES);
        flush(&mut limit, 120, 1);
        assert_eq!(limit.bytes(), BYTES_MIN);
        // Some flushes that wait for others do not make it a slow disk.
        flush(&mut limit, 5000, FLUSHES - 1);
        assert_eq!(limit.bytes(), BYTES_MIN);
        flush(&mut limit, 1000, FLUSHES);
        flush(&mut limit, 1500, 1);
        assert_eq!(limit.bytes(), 100_000);
        flush(&mut limit, 5000, 2 * FLUSHES);
        assert_eq!(limit.bytes(), BYTES_MAX);
    }
}
