//! The file `released.<segment>.<zxid>`: the server itself has given up all its used segments.
//!
//! Usually the last used segment precedes the spare ones, so its absence shows that writes are lost. But from a start
//! to the first write, a snapshot may cover the whole log, and the server removes that log if space is low. This file
//! tells the two cases apart. It is empty, so that a full disk has room for it.

use std::io;
use std::path::{Path, PathBuf};

use ringkeeper_core::types::Zxid;

use crate::directory::RELEASED;
use crate::error::StorageError;
use crate::fs::files;

/// Records durably that the log ended with this segment and transaction. Replaces an earlier record.
pub fn record(log_dir: &Path, sequence: u64, last: Zxid) -> Result<(), StorageError> {
    let is_record = |path: &&PathBuf| path.file_name().is_some_and(|it| it.to_string_lossy().starts_with(RELEASED));
    for path in files::list(log_dir)?.iter().filter(is_record) {
        files::remove(path)?;
    }
    files::write(&path(log_dir, sequence, last), io::empty())?;
    files::sync_dir(log_dir)
}

/// Whether there is such a record. Any later write goes to a later segment, so an old record hides no loss.
pub(crate) fn is_recorded(log_dir: &Path, sequence: u64, last: Zxid) -> bool {
    path(log_dir, sequence, last).exists()
}

fn path(log_dir: &Path, sequence: u64, last: Zxid) -> PathBuf {
    log_dir.join(format!("{RELEASED}{sequence:x}.{:x}", last.0))
}
