use std::fs::File;

use ringkeeper_core::proto::lineage::EpochStart;
use ringkeeper_core::proto::standing::EnsembleId;
use ringkeeper_core::tree::DataTree;
use ringkeeper_core::tree::snapshot_format::SnapshotSource;
use ringkeeper_core::types::Epoch;
use ringkeeper_core::zab::identity::Identity;
use ringkeeper_testkit::TempDir;

use super::retention::DAY_SECONDS;
use super::*;
use crate::directory;
use crate::history::replace;
use crate::meta::identity;
use crate::snapshot::compression::Compression;
use crate::testing::{create, directory_of, last_of};

fn tree_of(zxids: impl IntoIterator<Item = i64>) -> DataTree {
    let mut data_tree = DataTree::new();
    zxids.into_iter().map(create).for_each(|(header, txn)| drop(data_tree.apply(&header, &txn)));
    data_tree
}

fn reasons(dirs: &DataDirs) -> Vec<Reason> {
    list(dirs).unwrap().iter().filter_map(|kept| Some(kept.note?.reason)).collect()
}

/// A member with the transactions up to 120 of epoch 0, of which it knows 100 as committed.
fn member(name: &str) -> (TempDir, Identity) {
    let dir = directory_of(name, 1..=120, &[50]);
    let ensemble = EnsembleId { numbers: [7].into(), is_bound: true, origin: Zxid::ZERO };
    let identity = Identity { ensemble, ..Identity::default() };
    identity::save(dir.path(), &identity).unwrap();
    identity::note_committed(dir.path(), Zxid(100)).unwrap();
    (dir, identity)
}

/// A tree in epoch 1 in which no znode shows a transaction after 60.
fn overwritten() -> DataTree {
    tree_of((1..=60).chain([1 << 32 | 1]))
}

#[test]
fn a_history_survives_its_replacement_unless_that_contains_it() {
    for (is_member, replacement, expected) in [
        (true, tree_of(1..=130), None),
        (false, tree_of(1..=130), Some(Reason::CatchUp)),
        (true, tree_of((1..=110).chain([1 << 32 | 1])), Some(Reason::CatchUp)),
        (true, overwritten(), Some(Reason::Replacement)),
        (true, tree_of(1..=99), Some(Reason::Replacement)),
        (false, tree_of(1..=40), Some(Reason::Replacement)),
        (false, tree_of(500..=510), Some(Reason::Replacement)),
        (false, DataTree::new(), Some(Reason::Replacement)),
        (true, tree_of(1..=3).begin_at(Zxid(0xffff_ffff)), Some(Reason::Restore)),
    ] {
        let dir = if is_member { member("kept-replaced").0 } else { directory_of("kept-replaced", 1..=120, &[50]) };
        let dirs = DataDirs::same(dir.path());
        before_replacement(&dirs, Zxid(120), replacement.tree()).unwrap();
        replace::replace(&dirs, &SnapshotSource::of(&replacement, true), Compression::None).unwrap();
        assert_eq!(reasons(&dirs), expected.as_slice(), "{replacement:?}");
        list(&dirs).unwrap().iter().for_each(|kept| assert_eq!(last_of(&kept.dirs), 120));
    }
}

#[test]
fn committed_writes_expire_only_once_the_lineage_confirms_them() {
    for (after, expected) in [(99, &[Reason::Replacement, Reason::Corruption][..]), (100, &[])] {
        let (dir, mut identity) = member("kept-confirmed");
        let dirs = DataDirs::same(dir.path());
        before_replacement(&dirs, Zxid(120), overwritten().tree()).unwrap();
        replace::set_aside(&dirs).unwrap();
        identity.lineage.push(EpochStart { epoch: Epoch(1), after: Zxid(after), leader: 5 });
        identity::save(dir.path(), &identity).unwrap();
        for mut kept in list(&dirs).unwrap() {
            kept.write_note(Note { time: now() - 300 * DAY_SECONDS, ..kept.note.unwrap() }).unwrap();
        }
        expire(&dirs, true).unwrap();
        assert_eq!(reasons(&dirs), expected);
    }
}

#[test]
fn routine_histories_are_limited_and_evict_no_others() {
    let dir = directory_of("kept-limits", 1..=120, &[50]);
    let dirs = DataDirs::same(dir.path());
    let keep = |reason, tail| KeptHistory::create(&dirs, reason, tail)?.add(&needed_files(&dirs)?);
    let rare = [Reason::Replacement, Reason::Corruption, Reason::Restore, Reason::Conflict];
    rare.into_iter().try_for_each(|reason| keep(reason, None)).unwrap();
    (0..101).try_for_each(|_| keep(Reason::Truncation, Some(4))).unwrap();
    (0..20).try_for_each(|_| keep(Reason::CatchUp, None)).unwrap();
    for (is_space_low, catch_ups, whole_truncations) in [(false, 2, 3), (true, 0, 0)] {
        expire(&dirs, is_space_low).unwrap();
        assert_eq!(reasons(&dirs), [&rare[..], &[Reason::Truncation; 100], &vec![Reason::CatchUp; catch_ups]].concat());
        let with = |name| list(&dirs).unwrap().iter().filter(|kept| kept.dirs.log.join(name).exists()).count();
        assert_eq!(with("snapshot.32"), rare.len() + catch_ups + whole_truncations);
        assert_eq!(with("ringlog.0000000000000004"), reasons(&dirs).len());
    }
    // All histories share this file.
    File::options().write(true).open(segments::path(dir.path(), 4)).unwrap().set_len(5 << 20).unwrap();
    expire(&dirs, true).unwrap();
    for (days, left) in [(6, 7), (7, 4), (29, 4), (30, 3), (300, 3)] {
        for mut kept in list(&dirs).unwrap() {
            kept.write_note(Note { time: now() - days * DAY_SECONDS, ..kept.note.unwrap() }).unwrap();
        }
        expire(&dirs, false).unwrap();
        assert_eq!(reasons(&dirs).len(), left, "after {days} days");
    }
    assert_eq!(last_of(&dirs), 120);
}

#[test]
fn a_history_of_two_directories_has_two_parts_and_old_kinds_never_expire() {
    let (log, data) = (directory_of("kept-log", 1..=120, &[50]), TempDir::named("kept-data"));
    fs::rename(log.path().join("snapshot.32"), data.path().join("snapshot.32")).unwrap();
    let dirs = DataDirs { snapshots: data.path().to_owned(), log: log.path().to_owned() };
    for name in ["set-aside", "before-truncation.1", "before-restore.old", "older-history.9"] {
        fs::create_dir(log.path().join(name)).unwrap();
    }
    before_replacement(&dirs, Zxid(120), tree_of(1..=49).tree()).unwrap();
    before_conflict(&dirs).unwrap();
    expire(&dirs, true).unwrap();
    assert_eq!(reasons(&dirs), [Reason::Conflict; 2]);
    let kept = list(&dirs).unwrap().remove(4).dirs;
    assert_eq!(directory::noted_log_dir(&kept.snapshots), Some(log.path().join("older-history.10")));
    assert!(kept.snapshots.join("snapshot.32").exists());
    assert_eq!(last_of(&kept), 120);
}
