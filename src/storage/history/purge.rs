//! Finds the files in a data directory that can be deleted: those that recovery from one of the newest snapshots does
//! not need. The server recycles the segments of its log itself.
//!
//! Source: `PurgeTxnLog.java`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use ringkeeper_core::planted::{self, Bug};

use crate::directory::DataDirs;
use crate::error::{StorageError, if_there};
use crate::fs::files;
use crate::history::archive::{self, RetentionBudget};
use crate::log::apache_log;
use crate::readers::check_snapshot;
use crate::snapshot;

/// Files and directories that can be deleted, in this order, so that a crash in between leaves no gap.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Purgeable {
    pub files: Vec<PathBuf>,
    /// Damaged snapshots that remain, with the error. They do not count.
    pub corrupt: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purger {
    /// An operator at the command line. Only intact snapshots count, which requires reading them.
    Command,
    /// The server, regularly. Snapshots count if they look complete, because the server has written them, and clients
    /// need the disk.
    Server,
}

/// The files that can be deleted if the newest `keep` valid snapshots remain, at least one, with all logs after them.
/// The snapshots before a catch-up count too.
pub fn find_purgeable(dirs: &DataDirs, keep: usize, by: Purger) -> Result<Purgeable, StorageError> {
    let snapshots = snapshot::list_by_name(&dirs.snapshots)?;
    let mut found = Purgeable::default();
    let mut staying = Vec::new();
    let mut candidates = snapshots.iter().filter(|file| snapshot::looks_complete(file));
    while staying.len() < keep.max(1) {
        let Some(file) = candidates.next() else { break };
        let read = if by == Purger::Server { Ok(()) } else { check_snapshot(file).map(drop) };
        match read {
            Ok(()) => staying.push(file.zxid),
            Err(error) if error.is_corruption() => found.corrupt.push(error.to_string()),
            Err(error) => return Err(error),
        }
    }
    let Some(&oldest) = staying.last() else { return Ok(found) };
    found.files = apache_log::older_than(&dirs.log, oldest)?;
    let mut old: Vec<_> = snapshots.iter().filter(|file| file.zxid < oldest).collect();
    if planted::is(Bug::SnapshotsPurgedTooEarly) {
        old = snapshots.iter().collect();
    }
    found.files.extend(old.into_iter().map(|file| file.path.clone()));
    let budget = RetentionBudget { snapshots: keep.saturating_sub(staying.len()), bytes: 0 };
    found.files.extend(archive::surplus(dirs, budget)?);
    Ok(found)
}

/// Deletes files durably. A missing file is ignored, because a running server also purges files.
pub fn remove(files: &[PathBuf]) -> Result<(), StorageError> {
    for path in files {
        if_there(files::remove_all(path))?;
    }
    let dirs: BTreeSet<&Path> = files.iter().map(|path| files::parent(path)).collect();
    for dir in dirs {
        if_there(files::sync_dir(dir))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use ringkeeper_testkit::TempDir;

    use super::*;
    use crate::open::{Options, recover};
    use crate::testing::directory_of;

    /// A directory with 300 transactions in about ten segments, each of which creates a znode, and snapshots after some
    /// of them.
    fn directory(name: &str, snapshots: &[i64]) -> TempDir {
        directory_of(name, 1..=300, snapshots)
    }

    fn names(found: &Purgeable) -> Vec<String> {
        found.files.iter().map(|path| path.file_name().unwrap().to_str().unwrap().to_owned()).collect()
    }

    #[test]
    fn recovery_has_the_same_result_from_each_remaining_snapshot() {
        let dir = directory("purge-same", &[50, 100, 150, 200, 250]);
        let znodes = recover(&DataDirs::same(dir.path()), &Options::default()).unwrap().data_tree.tree().node_count();
        let found = find_purgeable(&DataDirs::same(dir.path()), 3, Purger::Command).unwrap();
        assert_eq!(names(&found), ["snapshot.64", "snapshot.32"]);
        remove(&found.files).unwrap();
        remove(&found.files).expect("missing files are no error");
        // The newest snapshot, then those that replace it when it is damaged.
        for newest in [250, 200, 150] {
            let recovery = recover(&DataDirs::same(dir.path()), &Options::default()).unwrap();
            assert_eq!((recovery.snapshot.0, recovery.data_tree.tree().zxid().0), (newest, 300));
            assert_eq!(recovery.data_tree.tree().node_count(), znodes);
            fs::remove_file(dir.path().join(format!("snapshot.{newest:x}"))).unwrap();
        }
    }

    #[test]
    fn a_corrupt_snapshot_does_not_count() {
        let dir = directory("purge-damaged", &[50, 100, 150, 200, 250]);
        let corrupt = dir.path().join("snapshot.c8");
        let mut bytes = fs::read(&corrupt).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        fs::write(&corrupt, bytes).unwrap();
        let found = find_purgeable(&DataDirs::same(dir.path()), 3, Purger::Command).unwrap();
        assert_eq!(found.corrupt.len(), 1);
        assert_eq!(names(&found), ["snapshot.32"]);
    }

    #[test]
    fn nothing_is_deleted_without_enough_snapshots() {
        let dir = directory("purge-few", &[100, 200]);
        assert_eq!(
            names(&find_purgeable(&DataDirs::same(dir.path()), 3, Purger::Command).unwrap()),
            Vec::<String>::new()
        );
        let dir = directory("purge-none", &[]);
        assert_eq!(find_purgeable(&DataDirs::same(dir.path()), 3, Purger::Command).unwrap(), Purgeable::default());
    }

    /// An incomplete snapshot is deleted only if it is older than all that remain, because a start may still try it.
    #[test]
    fn a_server_counts_snapshots_that_look_complete_and_keeps_its_log() {
        let dir = directory("purge-server", &[0x10, 0x11, 0x12, 0x13, 0x14]);
        for name in ["snapshot.1", "snapshot.15", "log.1", "log.12", "log.13"] {
            fs::write(dir.path().join(name), b"").unwrap();
        }
        let found = find_purgeable(&DataDirs::same(dir.path()), 3, Purger::Server).unwrap();
        assert_eq!(found.corrupt.len(), 0);
        assert_eq!(names(&found), ["log.1", "snapshot.11", "snapshot.10", "snapshot.1"]);
        assert_eq!(names(&find_purgeable(&DataDirs::same(dir.path()), 99, Purger::Server).unwrap()), ["snapshot.1"]);
    }
}
