//! Keeps the files that a TRUNC replaces, until the server writes its next snapshot.
//!
//! A TRUNC usually discards only proposals that were never committed. But if two histories have used the same zxids, it
//! discards acknowledged writes, and only a later comparison of digests shows that. A server whose tree is in question
//! writes no snapshot, so these files still exist when it keeps its old history.
//!
//! The files are hard links in a subdirectory of their own directory, so nothing is copied.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::before_restore;
use super::directory::{BEFORE_TRUNCATION, DataDirs};
use super::error::StorageError;
use super::fork;
use super::segments::sync_dir;

/// Truncations between two snapshots whose files are kept. A further one replaces the files of the last.
const TRUNCATIONS_MAX: u32 = 3;
/// The suffix of a directory that is not complete yet.
const UNFINISHED: &str = "tmp";

/// Keeps `files`, which are all snapshots and logs.
pub(crate) fn keep(dirs: &DataDirs, files: impl Iterator<Item = PathBuf>) -> Result<(), StorageError> {
    let number = (1..TRUNCATIONS_MAX).find(|number| !place(&dirs.log, number).exists()).unwrap_or(TRUNCATIONS_MAX);
    let parents = parents(dirs);
    for parent in parents.iter().rev() {
        remove(&place(parent, number))?;
        let unfinished = place(parent, UNFINISHED);
        remove(&unfinished)?;
        fs::create_dir(&unfinished).map_err(StorageError::io("create", &unfinished))?;
    }
    for file in files {
        let parent = parents.iter().find(|parent| file.parent() == Some(parent)).unwrap_or(&parents[0]);
        before_restore::keep(&file, &place(parent, UNFINISHED))?;
    }
    for parent in parents {
        let unfinished = place(parent, UNFINISHED);
        sync_dir(&unfinished)?;
        fs::rename(&unfinished, place(parent, number)).map_err(StorageError::io("rename", &unfinished))?;
        sync_dir(parent)?;
    }
    Ok(())
}

/// Moves the files of each truncation into a new directory `older-history.N`. Returns these, the oldest first.
pub(crate) fn keep_for_good(dirs: &DataDirs) -> Result<Vec<PathBuf>, StorageError> {
    let mut histories = Vec::new();
    for number in (1..=TRUNCATIONS_MAX).filter(|number| place(&dirs.log, number).exists()) {
        let history = fork::make_directory(&dirs.log)?;
        for kept in parents(dirs).into_iter().map(|parent| place(parent, number)).filter(|kept| kept.exists()) {
            for entry in fs::read_dir(&kept).map_err(StorageError::io("list the directory", &kept))? {
                before_restore::keep(&entry.map_err(StorageError::io("list the directory", &kept))?.path(), &history)?;
            }
        }
        sync_dir(&history)?;
        histories.push(history);
    }
    discard(dirs);
    Ok(histories)
}

/// Removes the kept files. A failure only wastes space, so it is logged.
pub fn discard(dirs: &DataDirs) {
    let suffixes = (1..=TRUNCATIONS_MAX).map(|number| number.to_string()).chain([UNFINISHED.to_owned()]);
    for suffix in suffixes {
        // The rename keeps a crash from leaving a part of the files under the name of a complete directory.
        let remove_whole = |parent: &&Path| {
            let unfinished = place(parent, UNFINISHED);
            remove(&unfinished)?;
            match fs::rename(place(parent, &suffix), &unfinished) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                renamed => {
                    renamed.map_err(StorageError::io("rename to", &unfinished)).and_then(|()| remove(&unfinished))
                }
            }
        };
        if let Err(error) = parents(dirs).iter().rev().try_for_each(remove_whole) {
            tracing::warn!("{error}. You may delete {BEFORE_TRUNCATION}.*");
        }
    }
}

/// The log directory is the last: the files of a truncation count as complete once its subdirectory exists there.
fn parents(dirs: &DataDirs) -> Vec<&Path> {
    let is_same = dirs.snapshots.canonicalize().ok() == dirs.log.canonicalize().ok();
    if is_same { vec![&dirs.log] } else { vec![&dirs.snapshots, &dirs.log] }
}

fn place(parent: &Path, suffix: impl std::fmt::Display) -> PathBuf {
    parent.join(format!("{BEFORE_TRUNCATION}.{suffix}"))
}

fn remove(dir: &Path) -> Result<(), StorageError> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(StorageError::io("remove", dir)),
    }
}

#[cfg(test)]
mod tests {
    use ringkeeper_testkit::TempDir;

    use super::*;

    #[test]
    fn the_files_of_a_few_truncations_are_kept_apart() {
        let dir = TempDir::new();
        let dirs = DataDirs { snapshots: dir.path().join("data"), log: dir.path().join("log") };
        let truncate = |text: &str| {
            let files = ["data/snapshot.1", "log/log.2"].map(|name| dir.write(name, text));
            keep(&dirs, files.iter().cloned()).unwrap();
            files.iter().for_each(|file| fs::remove_file(file).unwrap());
        };
        truncate("discarded");
        discard(&dirs);
        ["a", "b", "c", "d"].into_iter().for_each(truncate);
        let texts =
            |history: &PathBuf| ["snapshot.1", "log.2"].map(|name| fs::read_to_string(history.join(name)).unwrap());
        let kept: Vec<_> = keep_for_good(&dirs).unwrap().iter().map(texts).collect();
        assert_eq!(kept, [["a", "a"], ["b", "b"], ["d", "d"]]);
        assert_eq!(fs::read_dir(&dirs.snapshots).unwrap().count(), 0);
        assert_eq!(fs::read_dir(&dirs.log).unwrap().count(), kept.len());
    }
}
