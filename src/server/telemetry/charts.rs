//! Persists the metrics of [`MetricsHistory`] in a file, so that the console's charts survive a restart.
//!
//! The file is a ring buffer with a slot for each second of an hour, and for each minute of a day. A row's time selects
//! its slot. So a new row replaces an old one, and the file never grows.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use ringkeeper_storage::directory::CHARTS;

use super::history::{COLUMNS, MINUTES_MAX, Row, SECONDS_MAX, TimedRow, empty_row};

/// Pause between two writes. After a crash, as much is missing.
pub const PAUSE: Duration = Duration::from_secs(10);
/// The first bytes, with the number of columns. Any other file is replaced.
const HEAD: [u8; 8] = [b'c', b'h', b'a', b'r', b't', b's', 1, COLUMNS.len() as u8];
/// A row: its time in seconds or minutes since 1970, and the metrics.
const ROW_BYTES: usize = 8 + 4 * COLUMNS.len();

/// Seconds or minutes.
#[derive(Clone, Copy)]
pub struct Ring {
    first: usize,
    rows: usize,
}

/// Rows of the last hour.
pub const SECONDS: Ring = Ring { first: 0, rows: SECONDS_MAX };
/// Rows of the last day.
pub const MINUTES: Ring = Ring { first: SECONDS_MAX, rows: MINUTES_MAX };

/// See the module.
pub struct Charts(File);

impl Charts {
    /// Opens the file, and reads what it has.
    pub fn open(dir: &Path) -> io::Result<(Charts, Vec<u8>)> {
        let mut file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(dir.join(CHARTS))?;
        let mut bytes = Vec::new();
        let length_max = HEAD.len() + (SECONDS_MAX + MINUTES_MAX) * ROW_BYTES;
        (&mut file).take(length_max as u64).read_to_end(&mut bytes)?;
        if !bytes.starts_with(&HEAD) {
            file.set_len(0)?;
            file.write_all_at(&HEAD, 0)?;
            bytes.clear();
        }
        Ok((Charts(file), bytes))
    }

    /// Writes rows in their places.
    pub fn write(&self, ring: Ring, rows: impl IntoIterator<Item = TimedRow>) -> io::Result<()> {
        for (time, row) in rows {
            let mut bytes = time.to_le_bytes().to_vec();
            bytes.extend(row.iter().flat_map(|value| value.to_le_bytes()));
            self.0.write_all_at(&bytes, ring.place(time) as u64)?;
        }
        Ok(())
    }
}

impl Ring {
    fn place(self, time: i64) -> usize {
        HEAD.len() + (self.first + time.rem_euclid(self.rows as i64) as usize) * ROW_BYTES
    }

    /// The rows before `now`, the newest first, without those that are older than any in the file. While the server was
    /// down, they are empty. The clock can skip a second between two rows, and that gets the later one.
    pub fn read(self, bytes: &[u8], now: i64) -> Vec<Row> {
        let at = |time: i64| -> Option<Row> {
            let place = self.place(time);
            let bytes = bytes.get(place..place + ROW_BYTES)?;
            let (stamp, metrics) = bytes.split_at(8);
            // An empty place has zeros.
            let is_here = time != 0 && stamp == time.to_le_bytes();
            let metric = |at: usize| f32::from_le_bytes(metrics[4 * at..4 * at + 4].try_into().expect("four bytes"));
            is_here.then(|| std::array::from_fn(metric))
        };
        let times = (1..=self.rows as i64).map(|age| now - age);
        let rows: Vec<Option<Row>> = times.map(|time| at(time).or_else(|| at(time - 1).and(at(time + 1)))).collect();
        let known = rows.iter().rposition(Option::is_some).map_or(0, |oldest| oldest + 1);
        rows.into_iter().take(known).map(|row| row.unwrap_or_else(empty_row)).collect()
    }
}

#[cfg(test)]
mod tests {
    use ringkeeper_testkit::TempDir;

    use super::*;

    #[test]
    fn rows_come_back_with_a_gap_for_the_time_without_a_server() {
        let dir = TempDir::named("charts");
        let row = |value: f32| [value; COLUMNS.len()];
        let (charts, bytes) = Charts::open(dir.path()).unwrap();
        assert!(SECONDS.read(&bytes, 10_000).is_empty());
        // 9_995 was skipped. The first row is more than an hour old, and has the place of a newer one.
        let times = [9_994 - 3600, 9_993, 9_994, 9_996, 9_997];
        charts.write(SECONDS, times.map(|time| (time, row(time as f32)))).unwrap();
        charts.write(MINUTES, [(166, row(1.0))]).unwrap();
        let (_, bytes) = Charts::open(dir.path()).unwrap();
        let values = |ring: Ring, now| ring.read(&bytes, now).iter().map(|row| row[0]).collect::<Vec<_>>();
        assert_eq!(values(SECONDS, 10_000), [0.0, 0.0, 9_997.0, 9_996.0, 9_996.0, 9_994.0, 9_993.0]);
        assert_eq!(values(MINUTES, 168), [0.0, 1.0]);
        assert!(values(SECONDS, 20_000).is_empty(), "all are too old");
    }

    #[test]
    fn another_file_is_begun_anew() {
        let dir = TempDir::named("charts-other");
        std::fs::write(dir.path().join(CHARTS), "something else").unwrap();
        let (charts, bytes) = Charts::open(dir.path()).unwrap();
        assert!(bytes.is_empty());
        charts.write(SECONDS, [(5, Row::default())]).unwrap();
        assert_eq!(SECONDS.read(&Charts::open(dir.path()).unwrap().1, 6).len(), 1);
    }
}
