//! Removes old snapshots and Apache's old logs, as `autopurge.purgeInterval` demands.

use std::rc::Rc;

use ringkeeper_storage::directory::DataDirs;
use ringkeeper_storage::error::StorageError;
use ringkeeper_storage::history::purge;

use super::Upkeep;
use crate::runtime;

impl Upkeep {
    /// Removes old snapshots, and old log files of Apache, now and then if the configuration says so.
    pub(super) async fn purge(self: Rc<Self>) {
        let Some(interval) = self.purge_interval else { return };
        loop {
            self.purge_now().await;
            runtime::sleep(interval).await;
        }
    }

    /// Returns whether it has removed files.
    pub(super) async fn purge_now(&self) -> bool {
        let _guard = self.snapshot_files.lock().await;
        let dirs = self.dirs.clone();
        let keep = self.snapshots_kept;
        let purged = runtime::file_io(move || purge_once(&dirs, keep)).await;
        purged.inspect_err(|error| tracing::warn!("Could not purge old snapshots: {error}")).unwrap_or(false)
    }
}

/// Removes files that the newest `keep` snapshots make unnecessary. Segments of the native log are reused separately.
/// Returns whether there were any.
fn purge_once(dirs: &DataDirs, keep: usize) -> Result<bool, StorageError> {
    tracing::info!("Purge task started.");
    let found = purge::find_purgeable(dirs, keep, purge::Purger::Server)?;
    for path in &found.files {
        tracing::info!("Removing file: {}", path.display());
    }
    purge::remove(&found.files)?;
    tracing::info!("Purge task completed.");
    Ok(!found.files.is_empty())
}
