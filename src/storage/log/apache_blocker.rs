//! A file that keeps Apache's server from starting while only ringkeeper's log has the latest writes.
//!
//! Apache 3.6 and later read the zxid of a log from the part between the first two dots of its name. So they take this
//! file for their newest log, fail on its content, and never purge it. For every release of ringkeeper, the suffix
//! makes it no log.

use std::path::Path;

use ringkeeper_core::types::Zxid;

use crate::directory::{APACHE_BLOCKER, DataDirs};
use crate::error::StorageError;
use crate::fs::files;
use crate::log::segments;
use crate::snapshot;

const TEXT: &str = "\
This file stops Apache ZooKeeper, which cannot read the latest writes in ringlog.*.
Stop ringkeeper, and run: ringkeeper prepare-apache ZOO_CFG
Delete this file yourself only if that has succeeded, or in a copy without ringlog.*.
";

pub fn is_blocker(path: &Path) -> bool {
    path.ends_with(APACHE_BLOCKER)
}

/// Apache accepts an empty file, which a full disk may leave.
pub fn is_set(log_dir: &Path) -> bool {
    log_dir.join(APACHE_BLOCKER).metadata().is_ok_and(|file| file.len() == TEXT.len() as u64)
}

/// Creates the file durably, unless it exists.
pub fn set(log_dir: &Path) -> Result<(), StorageError> {
    if is_set(log_dir) {
        return Ok(());
    }
    files::write(&log_dir.join(APACHE_BLOCKER), TEXT.as_bytes())?;
    files::sync_dir(log_dir)
}

pub fn remove(log_dir: &Path) -> Result<(), StorageError> {
    files::discard(&log_dir.join(APACHE_BLOCKER)).map(drop)
}

/// Removes the file if Apache needs nothing of ringkeeper's log, which ends with `last`.
pub fn remove_if_covered(dirs: &DataDirs, last: Zxid) -> Result<(), StorageError> {
    let is_covered = snapshot::newest(&dirs.snapshots)?.is_some_and(|newest| newest.zxid >= last);
    if is_covered || segments::last_used(&dirs.log)?.is_none() { remove(&dirs.log) } else { Ok(()) }
}
