//! How far back a point-in-time restore can go.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use ringkeeper_core::types::Zxid;

use crate::directory::DataDirs;
use crate::fs::files;
use crate::log::segments;
use crate::snapshot;

/// The age of [`window_begin`]. A snapshot's file is younger than its state, so a restore may go slightly further.
pub fn restore_window(dirs: &DataDirs) -> Option<Duration> {
    Some(window_begin(dirs)?.1.metadata().and_then(|file| file.modified()).ok()?.elapsed().unwrap_or_default())
}

/// The oldest snapshot from which the native log continues without a missing file, or else the newest one. It reads no
/// snapshot and no transaction, because the server calls it each second.
pub fn window_begin(dirs: &DataDirs) -> Option<(Zxid, PathBuf)> {
    let named = |path: PathBuf| Some((snapshot::of_name(&path)?.0, path));
    let mut snapshots: BTreeMap<_, _> = files::list(&dirs.snapshots).ok()?.into_iter().filter_map(named).collect();
    log_begin(dirs).and_then(|begin| snapshots.split_off(&begin).pop_first()).or_else(|| snapshots.pop_last())
}

/// The transaction after which the segments have consecutive numbers.
fn log_begin(dirs: &DataDirs) -> Option<Zxid> {
    let files = segments::list(&dirs.log).ok()?;
    let last_run = files.chunk_by(|(one, _), (next, _)| one + 1 == *next).next_back()?;
    last_run.iter().find_map(|(sequence, path)| segments::link_of(*sequence, path).ok()?).map(|link| link.zxid)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::time::SystemTime;

    use super::*;
    use crate::testing::directory_of;

    #[test]
    fn the_window_ends_at_the_oldest_snapshot_with_a_complete_log() {
        let dir = directory_of("restore-window", 1..=300, &[10, 100, 280]);
        for (zxid, hours) in [(10, 3), (100, 2), (280, 1)] {
            let file = File::open(dir.path().join(format!("snapshot.{zxid:x}"))).unwrap();
            file.set_modified(SystemTime::now() - Duration::from_hours(hours)).unwrap();
        }
        let hours = || restore_window(&DataDirs::same(dir.path())).unwrap().as_secs() / 3600;
        assert_eq!(hours(), 3);
        for (sequence, expected) in [(1, 2), (6, 1)] {
            fs::remove_file(segments::path(dir.path(), sequence)).unwrap();
            assert_eq!(hours(), expected, "without segment {sequence}");
        }
    }
}
