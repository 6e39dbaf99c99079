//! The steps of an offline restore on disk. `docs/internals/offline-restore.md` has the safety argument.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use ringkeeper_core::tree::DataTree;
use ringkeeper_core::tree::snapshot_format::{self, FILE_HEADER_BYTES, SnapshotSource};
use ringkeeper_core::types::{Epoch, WallMs};
use ringkeeper_core::zab::peer::restore::{OfflineRestore, last_of};

use crate::directory::{CURRENT_EPOCH, DataDirs};
use crate::error::StorageError;
use crate::fs::files;
use crate::history::archive::{Archive, Reason};
use crate::history::replace;
use crate::log::{apache_blocker, apache_log, segments};
use crate::meta::{accepted_loss, epoch, identity, restored, snapshot_marker};
use crate::readers::{Entry, LogFile};
use crate::snapshot::compression::Compression;
use crate::snapshot::{self, SnapshotFile};

/// Writes a state into a directory without snapshots and logs, and removes the records of the data that was there.
/// Returns the snapshot. `is_standalone` is as for [`restored::save`].
pub fn write(dir: &Path, mut data_tree: DataTree, is_standalone: bool) -> Result<PathBuf, StorageError> {
    let zxid = data_tree.tree().zxid();
    data_tree.forget_members();
    // The epoch of other data would let this state outrank newer ones. The accepted epoch is a promise, and stays.
    files::discard(&dir.join(CURRENT_EPOCH))?;
    epoch::raise(dir, Epoch(zxid.epoch()))?;
    identity::remove(dir)?;
    accepted_loss::remove(dir)?;
    snapshot_marker::forget(dir)?;
    apache_blocker::remove(dir)?;
    restored::save(dir, OfflineRestore { zxid, time: now() }, is_standalone)?;
    let source = SnapshotSource { is_restored: true, ..SnapshotSource::of(&data_tree, true) };
    let written = snapshot::write(dir, &source, |_| {})?;
    replace::clear_in_doubt(dir)?;
    Ok(written.path)
}

/// Whether these snapshots are just a restored one, on which no server has run. Any log is then of the old history.
pub(crate) fn is_unused(dirs: &DataDirs, snapshots: &[SnapshotFile]) -> Result<bool, StorageError> {
    let dir = &dirs.snapshots;
    let Some(restored) = restored::load(dir)? else { return Ok(false) };
    let [only] = snapshots else { return Ok(false) };
    if only.zxid != restored.zxid || snapshot_marker::is_recorded(dir) || dir.join(CURRENT_EPOCH).exists() {
        return Ok(false);
    }
    // Apache 3.4, which logs no digests, leaves no other trace than its log.
    let may_be_of_3_4 =
        |first: Entry| first.time_ms() > restored.time.0 && first.logged().is_ok_and(|it| it.digest.is_none());
    // A start checks its directories before it creates a missing one.
    let logs = if dirs.log.is_dir() { apache_log::list(&dirs.log)? } else { Vec::new() };
    for log in logs {
        if LogFile::of_apache(&log)?.first().is_some_and(may_be_of_3_4) {
            return Ok(false);
        }
    }
    // Later releases write the snapshot again before they serve.
    let mut header = [0; FILE_HEADER_BYTES];
    let is_read = File::open(&only.path).and_then(|mut file| file.read_exact(&mut header)).is_ok();
    Ok(is_read && snapshot_format::is_restored(&header))
}

/// Whether the directory has only a restored state, which may be meant to seed a member.
pub(crate) fn is_seed(dirs: &DataDirs) -> Result<bool, StorageError> {
    Ok(restored::may_be_of_ensemble(&dirs.snapshots)? && is_unused(dirs, &snapshot::list_by_name(&dirs.snapshots)?)?)
}

/// Moves the log of the old history to an archive.
pub(crate) fn archive_old_log(dirs: &DataDirs) -> Result<(), StorageError> {
    segments::aliases::remove_all(&dirs.log)?;
    let segments = segments::list(&dirs.log)?.into_iter().map(|(_, path)| path);
    let logs: Vec<PathBuf> = segments.chain(apache_log::list(&dirs.log)?.into_iter().map(|log| log.path)).collect();
    if logs.is_empty() {
        return Ok(());
    }
    let archive = Archive::create(dirs, Reason::Conflict, None)?;
    archive.take(&logs)?;
    tracing::warn!(
        "The log in {} is from before the restore. It is not applied, and kept in {archive}",
        dirs.log.display()
    );
    Ok(())
}

/// Replaces the restored state of a standalone server by the first one of a new history.
pub(crate) fn begin_history(
    dirs: &DataDirs,
    restored: OfflineRestore,
    data_tree: DataTree,
    digests: bool,
) -> Result<(), StorageError> {
    let least = restored.least_epoch(now());
    let data_tree = data_tree.begin_at(last_of(least));
    epoch::raise(&dirs.snapshots, least.next())?;
    replace::replace(dirs, &SnapshotSource::of(&data_tree, digests), Compression::None)?;
    tracing::warn!("Beginning a new history with the restored state of {}. All sessions have ended", restored.zxid);
    Ok(())
}

fn now() -> WallMs {
    WallMs(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64)
}
