//! Paces background writes by the activity of the log, because flushes wait behind them on the same disk.

use std::time::Duration;

use ringkeeper_core::tree::snapshot_format::CHUNK_BYTES;
use ringkeeper_storage::log::segments::ZEROS_BYTES;
use ringkeeper_storage::snapshot;

use crate::runtime;
use crate::telemetry::metrics::LogMetrics;

/// A snapshot that is this many times as fast as the log writes one chunk in the time of a flush.
const LEAD: f64 = 8.0;
/// The longest time for a chunk of 256 KiB, unless the log lags. So a snapshot can use 16 MiB/s.
const CHUNK_TIME_MAX: Duration = Duration::from_millis(16);
/// A log whose next flush is later than this is idle. It is also the longest wait for a log that lags behind the
/// ensemble, whose leader would drop this server. The snapshot keeps 1 MiB/s then.
const LOG_TIMEOUT: Duration = Duration::from_millis(256);

/// Pause between two writes of zeros, and how often it is repeated at most. That allows about 32 MiB/s.
const ZEROS_PAUSE: Duration = Duration::from_millis(1);
const ZEROS_PAUSES_MAX: usize = 8;
/// Most further pauses between two writes of zeros while the log has a backlog.
const BACKLOG_PAUSES_MAX: usize = 200;

/// The time for the next chunk of a snapshot that has done `done_bytes`, while the log has grown by `backlog_bytes`.
///
/// It follows the latency of flushes, so the disk's queue holds the same number of chunks whatever its speed is. That
/// number follows the backlog, which costs memory for old versions now, and time for a replay after a crash.
fn chunk_time(flush: Duration, done_bytes: u64, backlog_bytes: u64) -> Duration {
    let lead = done_bytes as f64 / backlog_bytes.max(1) as f64;
    Duration::from_secs_f64((flush.as_secs_f64() * lead / LEAD).min(CHUNK_TIME_MAX.as_secs_f64()))
}

/// Returns a function to call after each chunk of a snapshot is written or verified. It pauses while the log is busy.
pub(super) fn pace_snapshot(metrics: &LogMetrics, pause: impl Fn(Duration)) -> impl FnMut(snapshot::Progress) {
    let mut flushed = metrics.flushed_bytes();
    let mut done_bytes = 0;
    let mut backlog_bytes = 0;
    let mut chunk_begin = runtime::now();
    let mut busy_until = runtime::now();
    move |_| {
        let now = runtime::now();
        let flush = metrics.last_flush();
        let before = std::mem::replace(&mut flushed, metrics.flushed_bytes());
        if flushed != before {
            busy_until = now + flush + LOG_TIMEOUT;
        }
        if now < busy_until {
            done_bytes += CHUNK_BYTES as u64;
            // `srst` resets the counter.
            backlog_bytes += flushed.saturating_sub(before);
            pause(chunk_time(flush, done_bytes, backlog_bytes).saturating_sub(now - chunk_begin));
        }
        let lag_pauses_max = LOG_TIMEOUT.as_millis() / CHUNK_TIME_MAX.as_millis();
        for _ in 0..lag_pauses_max {
            if !metrics.is_log_lagging() {
                break;
            }
            pause(CHUNK_TIME_MAX);
        }
        chunk_begin = runtime::now();
    }
}

/// Returns a function to call between the writes of zeros to a new segment. It pauses until the log has grown by half
/// as much, so the segment is ready before the log needs it. It does not pause while the log is idle.
///
/// Zeros get only the bandwidth that writers leave, so it also pauses while `has_backlog` says that a full batch waits.
pub(super) fn pace_zeros(
    metrics: &LogMetrics,
    has_backlog: impl Fn() -> bool,
    pause: impl Fn(Duration),
) -> impl FnMut() {
    let mut seen = metrics.flushed_bytes();
    let mut expected = seen;
    move || {
        for _ in 0..BACKLOG_PAUSES_MAX {
            if !has_backlog() {
                break;
            }
            pause(ZEROS_PAUSE);
        }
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
        let metrics = LogMetrics::default();
        let pauses = Cell::new(0);
        let grow = || metrics.flushed(1, growth as u64, Duration::ZERO);
        let mut between = pace_zeros(
            &metrics,
            || false,
            |_| {
                pauses.set(pauses.get() + 1);
                grow();
            },
        );
        for _ in 0..WRITES {
            grow();
            between();
        }
        pauses.get()
    }

    #[test]
    fn zeros_wait_for_the_end_of_a_backlog_within_a_limit() {
        for length in [0, BACKLOG_PAUSES_MAX - 1, BACKLOG_PAUSES_MAX + 1, 10 * BACKLOG_PAUSES_MAX] {
            let metrics = LogMetrics::default();
            let pauses = Cell::new(0);
            pace_zeros(&metrics, || pauses.get() < length, |_| pauses.set(pauses.get() + 1))();
            assert_eq!(pauses.get(), length.min(BACKLOG_PAUSES_MAX));
        }
    }

    #[test]
    fn a_snapshot_waits_for_a_lagging_log_but_not_for_ever() {
        let pauses_with = |lagging_pauses: usize| {
            let metrics = LogMetrics::default();
            let pauses = Cell::new(0);
            let mut after_chunk = pace_snapshot(&metrics, |_| {
                pauses.set(pauses.get() + 1);
                metrics.flushed(1, CHUNK_BYTES as u64, Duration::ZERO);
                metrics.set_log_lagging(pauses.get() < lagging_pauses);
            });
            metrics.flushed(1, 1, Duration::ZERO);
            after_chunk(snapshot::Progress::Written(0));
            pauses.get()
        };
        assert_eq!([0, 10, usize::MAX].map(pauses_with), [1, 10, 17]);
    }

    #[test]
    fn a_snapshot_is_faster_with_a_backlog_and_slower_with_slow_flushes() {
        let time_us = |flush_us, backlog| chunk_time(Duration::from_micros(flush_us), 3200, backlog).as_micros();
        assert_eq!([100, 400, 1600].map(|backlog| time_us(1000, backlog)), [4000, 1000, 250]);
        assert_eq!([100, 2000, 1_000_000].map(|flush_us| time_us(flush_us, 400)), [100, 2000, 16_000]);
        assert_eq!(time_us(1000, 0), 16_000);
    }

    #[test]
    fn a_snapshot_does_not_wait_for_an_idle_log() {
        let metrics = LogMetrics::default();
        metrics.flushed(1, 1, Duration::from_secs(1));
        pace_snapshot(&metrics, |time| panic!("a pause of {time:?}"))(snapshot::Progress::Written(0));
    }

    #[test]
    fn zeros_are_written_twice_as_fast_as_a_busy_log() {
        assert_eq!(pauses(0), 0, "the log is idle");
        assert_eq!(pauses(100), WRITES * ZEROS_PAUSES_MAX);
        assert_eq!(pauses(ZEROS_BYTES / 8), WRITES * 3);
        assert_eq!(pauses(ZEROS_BYTES / 2), 0);
    }
}
