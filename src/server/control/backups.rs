//! Commands for a snapshot or a restore. `shard::ordering::backups` does the work.

use std::sync::mpsc;
use std::time::Duration;

use ringkeeper_core::tree::{DataTree, Tree};
use ringkeeper_core::types::Zxid;
use ringkeeper_storage::snapshot::SnapshotFile;

use super::Control;
use crate::access::Access;

/// How long a command waits for the ordering shard, which goes on with the work after that.
pub const BACKUP_TIMEOUT: Duration = Duration::from_secs(1800);

type Reply<T> = mpsc::Sender<Result<T, BackupError>>;

/// Why a snapshot or a restore has not happened.
#[derive(Debug)]
pub enum BackupError {
    /// An ACL does not allow it.
    Forbidden,
    Failed(String),
}

impl From<String> for BackupError {
    fn from(why: String) -> BackupError {
        BackupError::Failed(why)
    }
}

/// A task for the ordering shard with the whole state.
pub enum BackupRequest {
    /// Write the state to a snapshot. The reply also has the version of the tree that the file contains.
    Snapshot(Reply<(SnapshotFile, Tree)>),
    /// Replace the state by this tree, whose last transaction has this zxid, if the caller may. The reply is the zxid
    /// of the restored state.
    Restore(Box<DataTree>, Zxid, Access, Reply<Zxid>),
}

impl Control {
    /// Sends a request, and waits for its reply.
    pub(crate) fn run_backup<T>(&self, request: impl FnOnce(Reply<T>) -> BackupRequest) -> Result<T, BackupError> {
        let (sender, reply) = mpsc::channel();
        self.backup_requests.lock().push_back(request(sender));
        reply.recv_timeout(BACKUP_TIMEOUT).map_err(|error| error.to_string())?
    }

    /// The next request for the ordering shard.
    pub fn take_backup_request(&self) -> Option<BackupRequest> {
        self.backup_requests.lock().pop_front()
    }
}
