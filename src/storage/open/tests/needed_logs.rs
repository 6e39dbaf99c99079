//! The tools find corruption in exactly those files that prevent a start.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;

use ringkeeper_core::types::Zxid;
use ringkeeper_testkit::TempDir;

use super::*;
use crate::apache::convert::ApacheLogsWriter;
use crate::open::{self, Options};
use crate::readers::{Item, LogReader, Survey, find_logs};
use crate::testing::{directory_of, payload};

/// Whether the tools find corruption in the files for the next start. The server must refuse to start in exactly those
/// cases.
#[track_caller]
fn is_corrupt(dir: &TempDir) -> bool {
    let plan = inspect_without_tree(&DataDirs::same(dir.path())).unwrap();
    let end = Survey::of(&plan.needed_logs().unwrap(), Some(plan.snapshot().unwrap().zxid)).unwrap();
    let recovered = open::recover(&DataDirs::same(dir.path()), &Options::default());
    assert_eq!(end.is_corrupt, recovered.is_err(), "{:?} {:?}", end.findings, recovered.err());
    end.is_corrupt
}

fn reads(plan: &Plan, path: &Path) -> bool {
    plan.needed_logs().unwrap().iter().any(|file| file.path == path)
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
        let start = inspect_without_tree(&DataDirs::same(dir.path())).unwrap();
        let is_read = reads(&start, path);
        // In the header, the link, and a transaction.
        for at in [9, 4100, 8000] {
            // The snapshot has the corrupt transaction, and the one behind it.
            let is_known = at == 8000 && harmless > 0 && segments[harmless as usize].1 == *path;
            flip(path, at);
            let found = find_logs(dir.path()).unwrap();
            assert!(Survey::of(&found, None).unwrap().is_corrupt, "byte {at} of {}", path.display());
            assert_eq!(is_corrupt(&dir), is_read && !is_known, "byte {at} of {}", path.display());
            flip(path, at);
        }
        harmless += u32::from(!is_read);
    }
    assert!((5..segments.len() as u32 - 2).contains(&harmless), "{harmless} of {}", segments.len());
    // If the newest snapshot is corrupt, an older one counts, with the log after it.
    flip(&segments[harmless as usize - 1].1, 8000);
    assert!(!is_corrupt(&dir));
    flip(&dir.path().join("snapshot.c8"), 1000);
    assert!(is_corrupt(&dir));
}

/// Apache's files remain until they are purged, and each start reads the newest.
#[test]
fn corruption_in_apaches_log_counts_if_it_prevents_a_start() {
    let dir = directory_of("start-apache", 1..=300, &[40, 200]);
    let mut ends = Vec::new();
    let mut written = Vec::new();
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
    files::remove(&dir.path().join("snapshot.c8")).unwrap();
    let start = inspect_without_tree(&DataDirs::same(dir.path())).unwrap();
    assert_eq!(start.state.snapshot, Zxid(40));
    let (_, second) = &segments::list(dir.path()).unwrap()[1];
    assert!(!reads(&start, second));
    flip(second, 8000);
    assert!(!is_corrupt(&dir));
}

/// Apache's server has continued after a snapshot that is corrupt now, so the start needs the segments before it.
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
    files::remove(&segments::path(dir.path(), 1)).unwrap();
    assert!(is_corrupt(&dir));
}
