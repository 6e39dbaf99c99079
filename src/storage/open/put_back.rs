//! Finds older copies of `snapshot.*` and `log.*` that somebody has put back beside a newer `ringlog.*`.
//!
//! That is how an Apache server returns to a backup. Here, a start would replay `ringlog.*`, and so undo the return.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::directory::{DataDirs, SESSION_IDS};
use crate::log::segments::{self, aliases};
use crate::readers::{FileKind, last_logged};
use crate::snapshot;

/// Whether that has happened. A copy of the whole directory has separate aliases too, but its files have arrived in no
/// such order.
pub fn is_older_log(dirs: &DataDirs) -> bool {
    let arrival = |path: &PathBuf| path.metadata().ok().map(|file| (file.ctime(), file.ctime_nsec()));
    let segments = segments::list(&dirs.log).unwrap_or_default();
    let copies: Vec<PathBuf> =
        segments.iter().filter_map(|(sequence, _)| aliases::copy_of(&dirs.log, *sequence)).collect();
    let Some(newest_copy) = copies.last() else { return false };
    let snapshots: Vec<PathBuf> =
        snapshot::list_by_name(&dirs.snapshots).into_iter().flatten().map(|file| file.path).collect();
    let first_put_back = copies.iter().chain(&snapshots).filter_map(arrival).min();
    let others = segments.into_iter().map(|(_, path)| path).chain([dirs.snapshots.join(SESSION_IDS)]);
    let last_left = others.filter_map(|path| arrival(&path)).max();
    let end = |path: &Path| last_logged(path, FileKind::NativeLog);
    first_put_back > last_left && end(newest_copy) < end(&dirs.log)
}

/// Describes the situation, and both ways out of it.
pub fn refusal(log_dir: &Path) -> String {
    format!(
        "An older copy of the log was put back in {}, but ringlog.* there has later writes. To return to the copy, \
         move ringlog.* to another directory, and run ringkeeper recover --accept-loss. To keep the later writes, \
         remove log.*.ringlog.*",
        log_dir.display()
    )
}
