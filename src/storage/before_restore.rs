//! Keeps the state that a restore replaces, in a directory that recovery ignores.
//!
//! Clients write until the restored state replaces the old one. So the snapshot alone would lack their last writes, and
//! the log is kept too.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use ringkeeper_core::types::Zxid;

use super::directory::{BEFORE_RESTORE, BEFORE_RESTORE_OLD, DataDirs};
use super::error::StorageError;
use super::files;
use super::segments::{self, sync_dir};
use super::snapshot;

/// A copy that is not complete yet.
const UNFINISHED: &str = "unfinished";

/// Keeps a snapshot. Returns the directory for it.
pub fn keep_snapshot(snapshot_dir: &Path, snapshot: &Path) -> Result<PathBuf, StorageError> {
    let (kept, older) = (snapshot_dir.join(BEFORE_RESTORE), snapshot_dir.join(BEFORE_RESTORE_OLD));
    if kept.exists() {
        if older.exists() {
            fs::remove_dir_all(&older).map_err(StorageError::io("remove", &older))?;
        }
        files::rename(&kept, &older).map_err(StorageError::io("rename", &kept))?;
    }
    fs::create_dir(&kept).map_err(StorageError::io("create", &kept))?;
    keep(snapshot, &kept)?;
    sync_dir(&kept)?;
    Ok(kept)
}

/// Keeps the log from the snapshot on, if a restored state with the zxid `replacement` replaces it. Can be repeated
/// after a crash. An error only leads to a warning, because the new state already counts.
pub fn keep_log(dirs: &DataDirs, replacement: Zxid) {
    let kept = dirs.snapshots.join(BEFORE_RESTORE);
    // Only restored states have the last zxid of an epoch.
    if replacement.counter() == u32::MAX
        && kept.exists()
        && let Err(error) = link_log(&kept, &dirs.log)
    {
        tracing::warn!("{} lacks the last writes before the restore: {error}", kept.display());
    }
}

fn link_log(kept: &Path, log_dir: &Path) -> Result<(), StorageError> {
    let Some(snapshot) = snapshot::list_by_name(kept)?.pop() else { return Ok(()) };
    for segment in segments::between(log_dir, snapshot.zxid, Zxid(i64::MAX))? {
        keep(&segment, kept)?;
    }
    sync_dir(kept)
}

/// Gives a file a second name in the directory `kept`. Copies it if that is impossible, as on another file system.
pub(crate) fn keep(path: &Path, kept: &Path) -> Result<(), StorageError> {
    let name = kept.join(path.file_name().expect("a file of a directory has a name"));
    let copy = || {
        let unfinished = kept.join(UNFINISHED);
        fs::copy(path, &unfinished)?;
        File::open(&unfinished)?.sync_all()?;
        fs::rename(&unfinished, &name)
    };
    match fs::hard_link(path, &name) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        linked => linked.or_else(|_| copy()).map_err(StorageError::io("keep", path)),
    }
}

#[cfg(test)]
mod tests {
    use ringkeeper_core::tree::DataTree;
    use ringkeeper_core::tree::snapshot_format::SnapshotSource;
    use ringkeeper_testkit::TempDir;

    use super::*;
    use crate::compression::Compression;
    use crate::replace;

    fn names(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<String> = entries.collect();
        names.sort();
        names
    }

    #[test]
    fn the_states_before_two_restores_are_kept() {
        let dir = TempDir::named("before-restore-two");
        for name in ["snapshot.2", "snapshot.9.gz", "snapshot.2"] {
            fs::write(dir.path().join(name), b"not looked at").unwrap();
            assert_eq!(keep_snapshot(dir.path(), &dir.path().join(name)).unwrap(), dir.path().join(BEFORE_RESTORE));
        }
        let source = SnapshotSource::of(&DataTree::new(), true);
        replace::replace(&DataDirs::same(dir.path()), &source, Compression::None).unwrap();
        assert_eq!(dir.names(), ["before-restore", "before-restore.old", "snapshot.0"]);
        assert_eq!(names(&dir.path().join(BEFORE_RESTORE_OLD)), ["snapshot.9.gz"]);
        assert_eq!(names(&dir.path().join(BEFORE_RESTORE)), ["snapshot.2"]);
    }

    /// `/dev/shm` is another device, as the volume of a `dataLogDir` is.
    #[test]
    fn files_of_another_device_are_copied() {
        let (dir, log) = (TempDir::named("before-restore-apart"), format!("ringkeeper-keep-{}", std::process::id()));
        let log = Path::new("/dev/shm").join(log);
        fs::write(&log, b"kept").unwrap();
        let result = keep(&log, dir.path()).and_then(|()| keep(&log, dir.path()));
        fs::remove_file(&log).unwrap();
        result.unwrap();
        assert_eq!(names(dir.path()), [log.file_name().unwrap().to_str().unwrap()]);
        assert_eq!(fs::read(dir.path().join(log.file_name().unwrap())).unwrap(), b"kept");
    }
}
