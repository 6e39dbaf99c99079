//! What an operator can do about a corrupt or missing segment.

use std::path::Path;

use ringkeeper_common::terminal::shell_word;

use super::directory::DataDirs;
use super::error::StorageError;
use super::segments;

/// Gives an error about a segment the remedy for a standalone server. Returns other errors unchanged.
pub(crate) fn advise(mut error: StorageError, dirs: &DataDirs) -> StorageError {
    if let StorageError::Corrupt { path, remedy, .. } | StorageError::Missing { path, remedy, .. } = &mut error
        && let Some(sequence) = segments::sequence_of(path)
    {
        let is_continued = segments::link_after(&dirs.log, sequence).is_ok_and(|link| link.is_some());
        *remedy = text(is_continued, dirs);
    }
    error
}

/// Only the link of a later segment shows whether a copy is complete.
fn text(is_continued: bool, dirs: &DataDirs) -> String {
    let word = |dir: &Path| shell_word(&dir.to_string_lossy()).to_string();
    let copy = match is_continued {
        true => "Then put back a copy of this file; or",
        false => "This is the current segment, so an older copy of it lacks the newest writes. Either",
    };
    let snapshots = match dirs.snapshots == dirs.log {
        true => String::new(),
        false => format!("--snapshots {} ", word(&dirs.snapshots)),
    };
    format!(
        "Copy the data directories first. {copy} restore a backup; or return to the state before the corruption, which \
         loses every later transaction that no snapshot contains: `ringkeeper-log repair --dry-run {snapshots}{}` shows \
         them, and repairs the log without --dry-run",
        word(&dirs.log)
    )
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::FileExt as _;

    use ringkeeper_testkit::TempDir;

    use super::*;
    use crate::recovery::{self, Options};
    use crate::testing::directory_of;

    fn refusal(dirs: &DataDirs) -> String {
        recovery::recover(dirs, &Options::default()).err().expect("it is refused").to_string()
    }

    #[test]
    fn a_copy_is_advised_only_if_its_end_can_be_checked() {
        for (from_end, is_advised) in [(0, false), (1, true)] {
            let dir = directory_of("remedy-copy", 1..=120, &[]);
            let (_, segment) = segments::list(dir.path()).unwrap().into_iter().nth_back(from_end).unwrap();
            fs::File::options().write(true).open(segment).unwrap().write_all_at(b"corrupt", 0).unwrap();
            let said = refusal(&DataDirs::same(dir.path()));
            assert_eq!(said.contains("put back a copy"), is_advised, "{said}");
            assert_eq!(said.contains("This is the current segment"), !is_advised, "{said}");
        }
    }

    #[test]
    fn a_missing_segment_is_named_with_the_command_for_both_directories() {
        let (log, snapshots) = (directory_of("remedy-log", 1..=120, &[]), TempDir::named("remedy-snapshots"));
        let missing = segments::path(log.path(), 2);
        fs::remove_file(&missing).unwrap();
        let said = refusal(&DataDirs { snapshots: snapshots.path().to_owned(), log: log.path().to_owned() });
        assert!(said.starts_with(&format!("{} is missing", missing.display())), "{said}");
        let command = format!("--dry-run --snapshots {} {}`", snapshots.path().display(), log.path().display());
        assert!(said.contains("put back a copy") && said.contains(&command), "{said}");
    }
}
