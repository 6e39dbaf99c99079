//! Time series of metrics: for each second of the last hour, and for each minute of the last day. A file persists them
//! across restarts ([`super::charts`]). Also the changes of the server's role.

use std::collections::VecDeque;

use ringkeeper_core::cnxn::{Counters, Latency};
use ringkeeper_core::lock::Mutex;
use ringkeeper_core::types::{ServerId, WallMs};
use serde_json::{Value, json};

use super::metrics::LogReading;

/// Seconds that are kept.
pub const SECONDS_MAX: usize = 3600;
/// Minutes that are kept.
pub const MINUTES_MAX: usize = 1440;
/// Most rows in a response.
const POINTS_MAX: usize = 360;
/// Changes of the role that are kept.
const CHANGES_MAX: usize = 200;

/// The metrics of each second, in the order of the columns.
pub const COLUMNS: [&str; 14] = [
    "reads_per_second",
    "writes_per_second",
    "read_p99_ms",
    "write_p50_ms",
    "write_p99_ms",
    "flush_p50_us",
    "flush_p99_us",
    "log_bytes_per_second",
    "lag_p99_ms",
    "connections",
    "outstanding",
    "watches",
    "znodes",
    "data_bytes",
];

/// If several rows are joined, these columns show the largest value, and the others the mean.
const PEAKS: [bool; COLUMNS.len()] =
    [false, false, true, false, true, false, true, false, true, false, true, false, false, false];

/// The metrics of a second or a minute. A latency without a sample is NaN, and `null` in JSON.
pub type Row = [f32; COLUMNS.len()];

/// The row for a time in which the server was down.
pub fn empty_row() -> Row {
    COLUMNS.map(|name| if name.ends_with("_ms") || name.ends_with("_us") { f32::NAN } else { 0.0 })
}

/// A row with its time, in seconds or minutes since 1970.
pub type TimedRow = (i64, Row);

/// See the module.
#[derive(Default)]
pub struct MetricsHistory {
    rows: Mutex<Rows>,
    changes: Mutex<VecDeque<RoleChange>>,
}

#[derive(Default)]
struct Rows {
    /// The newest first.
    seconds: VecDeque<Row>,
    minutes: VecDeque<Row>,
    /// Seconds since the last whole minute.
    seconds_in_minute: usize,
    /// Whether this run has added a minute.
    has_minute: bool,
    newest: WallMs,
    before: Option<Reading>,
}

/// The counters that a row is made of.
pub struct Reading {
    /// Of all shards.
    pub counters: Counters,
    /// Of the log.
    pub log: LogReading,
    /// Connections, requests without a reply, watches, znodes, bytes of data.
    pub sizes: [u64; 5],
}

/// A change of the role or of the leader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RoleChange {
    /// When.
    pub at: WallMs,
    /// `leader`, `follower` and so on. `None` while the server serves no clients.
    pub role: Option<&'static str>,
    /// The leader that the server knows.
    pub leader: Option<ServerId>,
}

impl MetricsHistory {
    /// Adds a reading, a second after the last one.
    pub fn add_reading(&self, now: WallMs, reading: Reading) {
        let rows = &mut *self.rows.lock();
        rows.newest = now;
        if let Some(before) = rows.before.replace(reading)
            && let Some(now) = &rows.before
        {
            let row = now.since(&before);
            rows.seconds.push_front(row);
            rows.seconds.truncate(SECONDS_MAX);
            rows.seconds_in_minute += 1;
            if rows.seconds_in_minute == 60 {
                rows.seconds_in_minute = 0;
                rows.has_minute = true;
                let minute = merge_rows(rows.seconds.iter().take(60));
                rows.minutes.push_front(minute);
                rows.minutes.truncate(MINUTES_MAX);
            }
        }
    }

    /// Begins with the rows of earlier runs, the newest first.
    pub fn resume(&self, seconds: Vec<Row>, minutes: Vec<Row>) {
        let rows = &mut *self.rows.lock();
        rows.seconds = seconds.into();
        rows.minutes = minutes.into();
    }

    /// The newest rows: so many seconds, and the last whole minute.
    pub fn newest(&self, seconds: usize) -> (Vec<TimedRow>, Option<TimedRow>) {
        let rows = self.rows.lock();
        let second = rows.newest.0 / 1000;
        let seconds = rows.seconds.iter().take(seconds).enumerate().map(|(age, row)| (second - age as i64, *row));
        let minute = if rows.has_minute { rows.minutes.front() } else { None };
        (seconds.collect(), minute.map(|row| ((second - rows.seconds_in_minute as i64) / 60, *row)))
    }

    /// Notes the role and the leader, if one of them has changed.
    pub fn note(&self, now: WallMs, role: Option<&'static str>, leader: Option<ServerId>) {
        let changes = &mut *self.changes.lock();
        if changes.back().is_none_or(|last| (last.role, last.leader) != (role, leader)) {
            changes.push_back(RoleChange { at: now, role, leader });
            changes.drain(..changes.len().saturating_sub(CHANGES_MAX));
        }
    }

    /// The changes of the role and of the leader, the newest first.
    pub fn changes(&self) -> Vec<RoleChange> {
        self.changes.lock().iter().rev().cloned().collect()
    }

    /// The last seconds, the oldest first: columns, the time from one row to the next, and the rows.
    pub fn to_json(&self, seconds: usize) -> Value {
        let rows = self.rows.lock();
        let (kept, each) = if seconds > SECONDS_MAX { (&rows.minutes, 60) } else { (&rows.seconds, 1) };
        let wanted = seconds.div_ceil(each).min(kept.len());
        let joined = seconds.div_ceil(each).div_ceil(POINTS_MAX).max(1);
        let kept: Vec<&Row> = kept.iter().take(wanted).collect();
        let series: Vec<_> = kept.chunks(joined).rev().map(|rows| rounded(&merge_rows(rows.iter().copied()))).collect();
        json!({"columns": COLUMNS, "newest": rows.newest.0, "step_seconds": joined * each, "rows": series})
    }
}

/// Rounds to one decimal, which is enough for a chart.
fn rounded(row: &Row) -> Vec<f64> {
    row.iter().map(|value| (f64::from(*value) * 10.0).round() / 10.0).collect()
}

/// Joins several rows into one.
fn merge_rows<'a>(rows: impl Iterator<Item = &'a Row> + Clone) -> Row {
    std::array::from_fn(|column| {
        let values = rows.clone().map(|row| row[column]).filter(|value| !value.is_nan());
        match PEAKS[column] {
            true => values.fold(f32::NAN, f32::max),
            false => (values.clone().map(f64::from).sum::<f64>() / values.count() as f64) as f32,
        }
    })
}

impl Reading {
    fn since(&self, before: &Reading) -> Row {
        let new = &self.counters;
        let old = &before.counters;
        let count = |new: &Latency, old: &Latency| new.summary.count.saturating_sub(old.summary.count) as f32;
        let [connections, outstanding, watches, znodes, data_bytes] = self.sizes.map(|size| size as f32);
        [
            count(&new.reads, &old.reads),
            self.log.records.saturating_sub(before.log.records) as f32,
            quantile_since(&new.reads, &old.reads, 0.99),
            quantile_since(&new.writes, &old.writes, 0.5),
            quantile_since(&new.writes, &old.writes, 0.99),
            quantile_since(&self.log.flush_us, &before.log.flush_us, 0.5),
            quantile_since(&self.log.flush_us, &before.log.flush_us, 0.99),
            self.log.bytes.saturating_sub(before.log.bytes) as f32,
            quantile_since(&self.log.propagation, &before.log.propagation, 0.99),
            connections,
            outstanding,
            watches,
            znodes,
            data_bytes,
        ]
    }
}

/// The quantile `part` of the values that were added between two readings, or NaN if there were none.
fn quantile_since(new: &Latency, old: &Latency, part: f64) -> f32 {
    let added = new.summary.count.saturating_sub(old.summary.count);
    if added == 0 {
        return f32::NAN;
    }
    let wanted = (added as f64 * part).ceil() as u64;
    let is_reached = |time: u64| new.count_within(time).saturating_sub(old.count_within(time)) >= wanted;
    let mut low = 0;
    let mut high = new.summary.max;
    while low < high {
        let middle = low + (high - low) / 2;
        if is_reached(middle) { high = middle } else { low = middle + 1 }
    }
    low as f32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_match_the_added_values() {
        let mut latency = Latency::in_us();
        for _ in 0..1000 {
            latency.add(5000);
        }
        let before = latency.clone();
        for time in 1..=100 {
            latency.add(time);
        }
        assert_eq!(quantile_since(&latency, &before, 0.5), 50.0);
        assert_eq!(quantile_since(&latency, &before, 0.99), 99.0);
        assert!(quantile_since(&latency, &latency, 0.99).is_nan());
    }

    #[test]
    fn a_time_without_samples_has_no_latency_and_lowers_no_mean() {
        let shown = |rows: &[Row]| json!(rounded(&merge_rows(rows.iter()))[1..5]);
        assert_eq!(shown(&[empty_row(); 2]), json!([0.0, null, null, null]));
        assert_eq!(shown(&[empty_row(), [6.0; COLUMNS.len()]]), json!([3.0, 6.0, 6.0, 6.0]));
    }

    #[test]
    fn longer_times_have_fewer_rows() {
        let history = MetricsHistory::default();
        for second in 0..7200 {
            let rows = &mut *history.rows.lock();
            let mut row = Row::default();
            row[0] = 10.0;
            row[4] = if second % 60 == 0 { 50.0 } else { 1.0 };
            rows.seconds.push_front(row);
            rows.seconds.truncate(SECONDS_MAX);
            if second % 60 == 59 {
                let minute = merge_rows(rows.seconds.iter().take(60));
                rows.minutes.push_front(minute);
            }
        }
        for (seconds, step, count) in [(60, 1, 60), (3600, 10, 360), (86400, 240, 30)] {
            let series = history.to_json(seconds);
            let rows = series["rows"].as_array().unwrap();
            assert_eq!((series["step_seconds"].as_u64(), rows.len()), (Some(step), count));
            assert_eq!(rows[0][0], json!(10.0), "the mean");
            assert!(rows.iter().any(|row| row[4] == json!(50.0)), "the largest");
        }
    }

    #[test]
    fn a_role_is_noted_when_it_changes() {
        let history = MetricsHistory::default();
        for (at, role) in [(1, None), (2, Some("leader")), (3, Some("leader")), (4, None)] {
            history.note(WallMs(at), role, None);
        }
        assert_eq!(history.changes().iter().map(|change| change.at.0).collect::<Vec<_>>(), [4, 2, 1]);
    }
}
