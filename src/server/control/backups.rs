//! Commands for a snapshot or a restore. `shard::ordering::backups` does the work.

use std::sync::mpsc;
use std::time::Duration;

use ringkeeper_core::tree::DataTree;
use ringkeeper_core::types::Zxid;
use ringkeeper_storage::snapshot::SnapshotFile;

use super::Control;

/// How long a command waits for the ordering shard, which goes on with the work after that.
pub const BACKUP_TIMEOUT: Duration = Duration::from_secs(1800);

type Reply<T> = mpsc::Sender<Result<T, String>>;

/// A task for the ordering shard with the whole state.
pub enum BackupRequest {
    /// Write the state to a snapshot.
    Snapshot(Reply<SnapshotFile>),
    /// Replace the state by this tree, whose last transaction has this zxid. The reply is the zxid of the restored
    /// state.
    Restore(Box<DataTree>, Zxid, Reply<Zxid>),
}

impl Control {
    /// Sends a request, and waits for its reply.
    pub(crate) fn run_backup<T>(&self, request: impl FnOnce(Reply<T>) -> BackupRequest) -> Result<T, String> {
        let (sender, reply) = mpsc::channel();
        self.backup_requests.lock().push_back(request(sender));
        reply.recv_timeout(BACKUP_TIMEOUT).map_err(|error| error.to_string())?
    }

    /// The next request for the ordering shard.
    pub fn take_backup_request(&self) -> Option<BackupRequest> {
        self.backup_requests.lock().pop_front()
    }
}
