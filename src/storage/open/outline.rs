//! The files that a start reads. Corruption in the rest is harmless, because a snapshot covers it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::{Plan, inspect_without_tree};
use crate::directory::DataDirs;
use crate::error::StorageError;
use crate::history::fork::Side;
use crate::log::{apache_log, segments};
use crate::readers::{Finding, LogFile, Severity};
use crate::snapshot::SnapshotFile;

/// The snapshot from which the next start begins, and the log files that it skips.
pub struct Outline {
    /// The newest intact snapshot.
    pub snapshot: SnapshotFile,
    /// Files that a snapshot covers: segments kept for recycling, and Apache files until they are purged.
    covered: BTreeSet<PathBuf>,
    /// The files that the start has read before its end or its first fault, in order. The rest follows them.
    turns: Vec<PathBuf>,
}

impl Outline {
    /// The next start on these directories, or `None` without an intact snapshot. Reads the newest one completely.
    pub fn find(dirs: &DataDirs) -> Result<Option<Outline>, StorageError> {
        let Plan { state, sources, .. } = inspect_without_tree(dirs)?;
        let is_base = |file: &&SnapshotFile| state.begun.as_ref().is_some_and(|(path, _)| *path == file.path);
        let Some(snapshot) = sources.snapshots.iter().find(is_base).cloned() else { return Ok(None) };
        let (last, turns) = (state.last(), state.files);
        let apache = apache_log::list(&dirs.log)?.into_iter();
        let apache = apache.filter(|file| file.zxid <= last || !sources.has_log(Side::Apache));
        let mut covered: BTreeSet<PathBuf> = apache.map(|file| file.path).collect();
        let count =
            if sources.has_log(Side::Native) { segments::covered_by(&dirs.log, last)?.len() } else { usize::MAX };
        covered.extend(segments::list(&dirs.log)?.into_iter().take(count).map(|(_, path)| path));
        covered.retain(|path| !turns.contains(path));
        Ok(Some(Outline { snapshot, covered, turns }))
    }

    pub fn reads(&self, path: &Path) -> bool {
        !self.covered.contains(path)
    }

    /// The files that the start reads, in its order.
    pub fn order(&self, files: Vec<LogFile>) -> Vec<LogFile> {
        let mut read: Vec<LogFile> = files.into_iter().filter(|file| self.reads(&file.path)).collect();
        read.sort_by_key(|file| self.turns.iter().position(|path| *path == file.path).unwrap_or(self.turns.len()));
        read
    }

    /// Turns a finding in a file that the start skips into a note.
    pub fn as_note(&self, mut finding: Finding) -> Finding {
        if finding.severity == Severity::Corruption {
            let name = self.snapshot.path.file_name().unwrap_or_default().to_string_lossy();
            finding.what += &format!("; harmless: no start reads this file, because {name} has its transactions");
            finding.severity = Severity::Note;
        }
        finding
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::os::unix::fs::FileExt as _;

    use ringkeeper_core::types::Zxid;
    use ringkeeper_testkit::TempDir;

    use super::*;
    use crate::apache::convert::ApacheLogsWriter;
    use crate::open::{self, Options};
    use crate::readers::{Item, LogReader, Survey, find_logs};
    use crate::testing::{directory_of, payload};

    /// Whether the tools find damage in the files for the next start. The server must refuse to start in exactly those
    /// cases.
    #[track_caller]
    fn is_corrupt(dir: &TempDir) -> bool {
        let start = Outline::find(&DataDirs::same(dir.path())).unwrap().expect("there is a snapshot");
        let files = start.order(find_logs(dir.path()).unwrap());
        let (_, end) = Survey::after(start.snapshot.zxid).files(&files).unwrap();
        let recovered = open::recover(&DataDirs::same(dir.path()), &Options::default());
        assert_eq!(end.is_corrupt, recovered.is_err(), "{:?} {:?}", end.findings, recovered.err());
        end.is_corrupt
    }

    fn flip(path: &Path, at: u64) {
        let file = File::options().read(true).write(true).open(path).unwrap();
        let mut byte = [0];
        file.read_exact_at(&mut byte, at).unwrap();
        file.write_all_at(&[byte[0] ^ 1], at).unwrap();
    }

    /// A segment has about thirty transactions, and the snapshot is in the middle of one.
    #[test]
    fn corruption_that_the_newest_intact_snapshot_covers_is_harmless() {
        let dir = directory_of("start-covered", 1..=300, &[100, 200]);
        let segments = segments::list(dir.path()).unwrap();
        let mut harmless = 0;
        for (_, path) in &segments {
            let start = Outline::find(&DataDirs::same(dir.path())).unwrap().unwrap();
            // In the header, the link, and a transaction.
            for at in [9, 4100, 8000] {
                // The snapshot has the damaged transaction, and the one behind it.
                let is_known = at == 8000 && harmless > 0 && segments[harmless as usize].1 == *path;
                flip(path, at);
                let found = find_logs(dir.path()).unwrap();
                assert!(Survey::new().files(&found).unwrap().1.is_corrupt, "byte {at} of {}", path.display());
                assert_eq!(is_corrupt(&dir), start.reads(path) && !is_known, "byte {at} of {}", path.display());
                flip(path, at);
            }
            harmless += u32::from(!start.reads(path));
        }
        assert!((5..segments.len() as u32 - 2).contains(&harmless), "{harmless} of {}", segments.len());
        // If the newest snapshot is damaged, an older one counts, with the log after it.
        flip(&segments[harmless as usize - 1].1, 8000);
        assert!(!is_corrupt(&dir));
        flip(&dir.path().join("snapshot.c8"), 1000);
        assert!(is_corrupt(&dir));
    }

    /// Apache's files remain until they are purged, and each start reads the newest.
    #[test]
    fn corruption_in_apaches_log_counts_if_it_prevents_a_start() {
        let dir = directory_of("start-apache", 1..=300, &[40, 200]);
        let (mut ends, mut written) = (Vec::new(), Vec::new());
        for file in find_logs(dir.path()).unwrap() {
            let mut reader = LogReader::open(&file).unwrap().unwrap();
            while let Item::Txn(entry) = reader.read().unwrap() {
                written.push((entry.zxid, entry.payload));
            }
        }
        for zxids in [1..=50, 51..=100] {
            let mut writer = ApacheLogsWriter::new(dir.path());
            for zxid in zxids {
                let (zxid, payload) = &written[zxid as usize - 1];
                writer.append(*zxid, payload).unwrap();
            }
            let path = writer.finish().unwrap().remove(0).path;
            ends.push((fs::metadata(&path).unwrap().len(), path));
        }
        assert!(!is_corrupt(&dir));
        // The start skips the older file, and reads only the end of the other.
        for (file, at, counts) in
            [(0, 1000, false), (0, ends[0].0 - 100, false), (1, 1000, false), (1, ends[1].0 - 100, true)]
        {
            flip(&ends[file].1, at);
            assert_eq!(is_corrupt(&dir), counts, "byte {at} of {}", ends[file].1.display());
            flip(&ends[file].1, at);
        }
        // No segment needs the transactions up to 100, because Apache's log has them.
        fs::remove_file(dir.path().join("snapshot.c8")).unwrap();
        let start = Outline::find(&DataDirs::same(dir.path())).unwrap().unwrap();
        assert_eq!(start.snapshot.zxid, Zxid(40));
        let (_, second) = &segments::list(dir.path()).unwrap()[1];
        assert!(!start.reads(second));
        flip(second, 8000);
        assert!(!is_corrupt(&dir));
    }

    /// Apache's server has continued after a snapshot that is damaged now, so the start needs the segments before it.
    #[test]
    fn segments_before_apaches_log_count_if_the_snapshot_between_them_is_corrupt() {
        let dir = directory_of("start-turns", 1..=300, &[100, 250, 300]);
        let mut writer = ApacheLogsWriter::new(dir.path());
        for zxid in (1 << 32) + 1..=(1 << 32) + 50 {
            writer.append(Zxid(zxid), &payload(zxid)).unwrap();
        }
        writer.finish().unwrap();
        let segments = segments::list(dir.path()).unwrap();
        let needed = |dir: &TempDir| {
            let mut needed = 0;
            for (_, path) in &segments {
                flip(path, 8000);
                needed += u32::from(is_corrupt(dir));
                flip(path, 8000);
            }
            needed
        };
        let mut counts = vec![needed(&dir)];
        for snapshot in ["snapshot.12c", "snapshot.fa"] {
            flip(&dir.path().join(snapshot), 1000);
            counts.push(needed(&dir));
        }
        assert!(counts[0] <= 1 && counts[1] > counts[0] && counts[2] > counts[1] + 3, "{counts:?}");
    }

    #[test]
    fn a_log_that_begins_after_the_snapshot_is_corrupt() {
        let dir = directory_of("start-behind", 1..=300, &[10]);
        assert!(!is_corrupt(&dir));
        fs::remove_file(segments::path(dir.path(), 1)).unwrap();
        assert!(is_corrupt(&dir));
    }
}
