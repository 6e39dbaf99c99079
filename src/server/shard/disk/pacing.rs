//! Paces background writes by the activity of the log, because flushes wait behind them on the same disk.

use std::time::Duration;

use ringkeeper_core::tree::snapshot_format::CHUNK_BYTES;
use ringkeeper_storage::log::segments::ZEROS_BYTES;
use ringkeeper_storage::snapshot;

use crate::runtime;
use crate::telemetry::metrics::LogMetrics;

/// Pause after each chunk of 256 KiB of a snapshot while the log is busy. It limits writing, and the later check, to 64
/// MiB/s.
const CHUNK_PAUSE: Duration = Duration::from_millis(4);
/// While the log is busy, writing pauses again until the log has grown by a chunk, at most this many times in all. So a
/// snapshot can always use 16 MiB/s, and more only if the log grows as fast. Flushes would wait longer for a faster
/// snapshot, and a slower one would leave more transactions to replay.
const CHUNK_PAUSES_MAX: usize = 4;
/// While the log lags behind the ensemble, a snapshot pauses up to this many times more, because the leader drops a
/// server that lags for too long. It keeps 1 MiB/s.
const LAG_PAUSES_MAX: usize = 64;
/// The log counts as busy for this long after a flush, because on a slow disk the next flush may be running.
const LOG_QUIET: Duration = Duration::from_secs(1);

/// Pause between two writes of zeros, and how often it is repeated at most. So zeros can always use about 32 MiB/s.
const ZEROS_PAUSE: Duration = Duration::from_millis(1);
const ZEROS_PAUSES_MAX: usize = 8;

/// Returns a function to call after each chunk of a snapshot. It pauses while the log is busy, so that writers keep
/// most of the disk.
pub(super) fn leave_disk_to_flushes(metrics: &LogMetrics, pause: impl Fn(Duration)) -> impl FnMut(snapshot::Progress) {
    let mut flushed = metrics.flushed_bytes();
    let mut busy_until = runtime::now();
    move |progress| {
        let before = std::mem::replace(&mut flushed, metrics.flushed_bytes());
        if flushed != before {
            busy_until = runtime::now() + LOG_QUIET;
        }
        if runtime::now() >= busy_until && !metrics.is_log_lagging() {
            return;
        }
        let pauses_max = match progress {
            snapshot::Progress::Written(_) => CHUNK_PAUSES_MAX,
            snapshot::Progress::Verified(_) => 1,
        };
        for _ in 0..pauses_max {
            pause(CHUNK_PAUSE);
            if metrics.flushed_bytes().wrapping_sub(flushed) >= CHUNK_BYTES as u64 {
                break;
            }
        }
        (0..LAG_PAUSES_MAX).take_while(|_| metrics.is_log_lagging()).for_each(|_| pause(CHUNK_PAUSE));
    }
}

/// Returns a function to call between the writes of zeros to a new segment. It pauses until the log has grown by half
/// as much, so the segment is ready before the log needs it. It does not pause while the log is idle.
pub(super) fn spread_zeros(metrics: &LogMetrics, pause: impl Fn(Duration)) -> impl FnMut() {
    let mut seen = metrics.flushed_bytes();
    let mut expected = seen;
    move || {
        if std::mem::replace(&mut seen, metrics.flushed_bytes()) == seen {
            return;
        }
        expected += ZEROS_BYTES as u64 / 2;
        for _ in 0..ZEROS_PAUSES_MAX {
            if metrics.flushed_bytes() >= expected {
                return;
            }
            pause(ZEROS_PAUSE);
        }
        expected = metrics.flushed_bytes();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const WRITES: usize = 100;

    /// The pauses between writes of zeros, if the log grows by so many bytes during each write and each pause.
    fn pauses(growth: usize) -> usize {
        let (metrics, pauses) = (LogMetrics::default(), Cell::new(0));
        let grow = || metrics.flushed(1, growth as u64, Duration::ZERO);
        let mut between = spread_zeros(&metrics, |_| {
            pauses.set(pauses.get() + 1);
            grow();
        });
        for _ in 0..WRITES {
            grow();
            between();
        }
        pauses.get()
    }

    #[test]
    fn a_snapshot_waits_for_a_lagging_log_but_not_for_ever() {
        let pauses_with = |lagging_pauses: usize| {
            let (metrics, pauses) = (LogMetrics::default(), Cell::new(0));
            let mut after_chunk = leave_disk_to_flushes(&metrics, |_| {
                pauses.set(pauses.get() + 1);
                metrics.flushed(1, CHUNK_BYTES as u64, Duration::ZERO);
                metrics.set_log_lagging(pauses.get() < lagging_pauses);
            });
            metrics.flushed(1, 1, Duration::ZERO);
            after_chunk(snapshot::Progress::Written(0));
            pauses.get()
        };
        assert_eq!([0, 10, usize::MAX].map(pauses_with), [1, 10, 1 + LAG_PAUSES_MAX]);
    }

    #[test]
    fn zeros_are_written_twice_as_fast_as_a_busy_log() {
        assert_eq!(pauses(0), 0, "the log is idle");
        assert_eq!(pauses(100), WRITES * ZEROS_PAUSES_MAX);
        assert_eq!(pauses(ZEROS_BYTES / 8), WRITES * 3);
        assert_eq!(pauses(ZEROS_BYTES / 2), 0);
    }
}
