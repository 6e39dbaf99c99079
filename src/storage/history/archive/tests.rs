use std::fs::File;

use ringkeeper_core::proto::lineage::EpochStart;
use ringkeeper_core::proto::standing::{EnsembleId, Trust};
use ringkeeper_core::tree::DataTree;
use ringkeeper_core::tree::snapshot_format::SnapshotSource;
use ringkeeper_core::types::Epoch;
use ringkeeper_core::zab::identity::{Identity, Positions};
use ringkeeper_testkit::TempDir;

use super::retention::DAY_SECONDS;
use super::*;
use crate::directory;
use crate::history::purge::{self, Purger};
use crate::history::replace;
use crate::meta::identity;
use crate::meta::snapshot_marker::SnapshotId;
use crate::open;
use crate::snapshot::compression::Compression;
use crate::testing::{create, directory_of, last_of};

const AMPLE: RetentionBudget = RetentionBudget { snapshots: 0, bytes: u64::MAX };

fn tree_of(zxids: impl IntoIterator<Item = i64>) -> DataTree {
    let mut data_tree = DataTree::new();
    for (header, txn) in zxids.into_iter().map(create) {
        drop(data_tree.apply(&header, &txn));
    }
    data_tree
}

fn reasons(dirs: &DataDirs) -> Vec<Reason> {
    list(dirs).unwrap().iter().filter_map(|archive| Some(archive.note?.reason)).collect()
}

/// A member with the transactions up to 120 of epoch 0, of which it knows 100 as committed.
fn member(name: &str) -> (TempDir, Identity) {
    let dir = directory_of(name, 1..=120, &[10, 40, 50]);
    let ensemble = EnsembleId { numbers: [7].into(), is_bound: true, origin: Zxid::ZERO };
    let identity = Identity { ensemble, ..Identity::default() };
    identity::save(dir.path(), &identity).unwrap();
    identity::record_committed(dir.path(), Zxid(100)).unwrap();
    (dir, identity)
}

/// A tree in epoch 1 in which no znode shows a transaction after 60.
fn overwritten() -> DataTree {
    tree_of((1..=60).chain([1 << 32 | 1]))
}

#[test]
fn a_history_survives_its_replacement() {
    for (is_member, replacement, expected) in [
        (true, tree_of(1..=130), Reason::CatchUp),
        (false, tree_of(1..=130), Reason::CatchUp),
        (true, tree_of((1..=110).chain([1 << 32 | 1])), Reason::CatchUp),
        (true, overwritten(), Reason::Replacement),
        (true, tree_of(1..=99), Reason::Replacement),
        (false, tree_of(1..=40), Reason::Replacement),
        (false, tree_of(500..=510), Reason::Replacement),
        (false, DataTree::new(), Reason::Replacement),
        (true, tree_of(1..=3).begin_at(Zxid(0xffff_ffff)), Reason::Restore),
    ] {
        let dir = if is_member { member("kept-replaced").0 } else { directory_of("kept-replaced", 1..=120, &[50]) };
        let dirs = DataDirs::same(dir.path());
        before_replacement(&dirs, Zxid(120), replacement.tree()).unwrap();
        replace::replace(&dirs, &SnapshotSource::of(&replacement, true), Compression::None).unwrap();
        assert_eq!(reasons(&dirs), [expected], "{replacement:?}");
        for archive in &list(&dirs).unwrap() {
            assert_eq!(last_of(&archive.dirs), 120);
        }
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
        for mut archive in list(&dirs).unwrap() {
            archive.write_note(Note { time: now() - 300 * DAY_SECONDS, ..archive.note.unwrap() }).unwrap();
        }
        expire(&dirs, AMPLE, true).unwrap();
        assert_eq!(reasons(&dirs), expected);
    }
}

#[test]
fn routine_histories_are_limited_and_evict_no_others() {
    let (dir, _) = member("kept-limits");
    let dirs = DataDirs::same(dir.path());
    identity::save_positions(dir.path(), &Positions::default(), false).unwrap();
    let keep = |reason, tail| Archive::create(&dirs, reason, tail)?.add(&needed_files(&dirs)?);
    let rare = [Reason::Replacement, Reason::Corruption, Reason::Restore, Reason::Conflict];
    for reason in rare {
        keep(reason, None).unwrap();
    }
    for _ in 0..101 {
        keep(Reason::Truncation, Some(4)).unwrap();
    }
    for _ in 0..20 {
        keep(Reason::CatchUp, None).unwrap();
    }
    for (is_space_low, catch_ups, whole_truncations) in [(false, 20, 3), (true, 0, 0)] {
        expire(&dirs, AMPLE, is_space_low).unwrap();
        assert_eq!(reasons(&dirs), [&rare[..], &[Reason::Truncation; 100], &vec![Reason::CatchUp; catch_ups]].concat());
        let with = |name| list(&dirs).unwrap().iter().filter(|archive| archive.dirs.log.join(name).exists()).count();
        assert_eq!(with("snapshot.32"), rare.len() + catch_ups + whole_truncations);
        assert_eq!(["ringlog.0000000000000004", IDENTITY, POSITIONS].map(with), [reasons(&dirs).len(); 3]);
    }
    // All histories share this file.
    File::options().write(true).open(segments::path(dir.path(), 4)).unwrap().set_len(5 << 20).unwrap();
    expire(&dirs, AMPLE, true).unwrap();
    for (days, left) in [(6, 7), (7, 4), (29, 4), (30, 3), (300, 3)] {
        for mut archive in list(&dirs).unwrap() {
            archive.write_note(Note { time: now() - days * DAY_SECONDS, ..archive.note.unwrap() }).unwrap();
        }
        expire(&dirs, AMPLE, false).unwrap();
        assert_eq!(reasons(&dirs).len(), left, "after {days} days");
    }
    assert_eq!(last_of(&dirs), 120);
}

#[test]
fn a_history_of_two_directories_has_two_parts_and_old_kinds_never_expire() {
    let log = directory_of("kept-log", 1..=120, &[50]);
    let data = TempDir::named("kept-data");
    fs::rename(log.path().join("snapshot.32"), data.path().join("snapshot.32")).unwrap();
    let dirs = DataDirs { snapshots: data.path().to_owned(), log: log.path().to_owned() };
    for name in ["set-aside", "before-truncation.1", "before-restore.old", "older-history.9"] {
        fs::create_dir(log.path().join(name)).unwrap();
    }
    before_replacement(&dirs, Zxid(120), tree_of(1..=49).tree()).unwrap();
    before_conflict(&dirs).unwrap();
    expire(&dirs, AMPLE, true).unwrap();
    assert_eq!(reasons(&dirs), [Reason::Conflict; 2]);
    let archive = list(&dirs).unwrap().remove(4).dirs;
    assert_eq!(directory::recorded_log_dir(&archive.snapshots), Some(log.path().join("older-history.10")));
    assert!(archive.snapshots.join("snapshot.32").exists());
    assert_eq!(last_of(&archive), 120);
}

fn replace_by(dirs: &DataDirs, last: i64, replacement: &DataTree) {
    before_replacement(dirs, Zxid(last), replacement.tree()).unwrap();
    replace::replace(dirs, &SnapshotSource::of(replacement, true), Compression::None).unwrap();
}

/// The snapshots of each archive. Checks that those of [`member`] have their log.
fn archived_snapshots(dirs: &DataDirs) -> Vec<Vec<i64>> {
    let of = |archive: &Archive| {
        let zxids: Vec<i64> = snapshot::list(&archive.dirs.snapshots).unwrap().iter().map(|file| file.zxid.0).collect();
        for next in zxids.iter().filter(|zxid| **zxid < 120).map(|zxid| Zxid(zxid + 1)) {
            let options = open::Options { until: Some(next), ..open::Options::default() };
            assert_eq!(open::recover(&archive.dirs, &options).unwrap().data_tree.tree().zxid(), next);
        }
        zxids
    };
    list(dirs).unwrap().iter().map(of).collect()
}

#[test]
fn catch_ups_lose_their_oldest_snapshots_to_the_budget_and_to_purges() {
    let (dir, _) = member("kept-budget");
    let dirs = DataDirs::same(dir.path());
    replace_by(&dirs, 120, &tree_of(1..=130));
    replace_by(&dirs, 130, &tree_of(1..=140));
    let files = list(&dirs).unwrap().into_iter().flat_map(|archive| files_from(&archive.dirs, None).unwrap());
    let bytes = files.map(|file| file.metadata().unwrap().len()).sum();
    let removes = |snapshots, bytes| expire(&dirs, RetentionBudget { snapshots, bytes }, false).unwrap();
    assert!(!removes(0, bytes) && !removes(4, 0));
    assert_eq!(archived_snapshots(&dirs), [vec![50, 40, 10], vec![130]]);
    assert!(removes(0, bytes - 1));
    assert_eq!(archived_snapshots(&dirs), [vec![50, 40], vec![130]]);
    assert!(!segments::path(&dir.path().join("older-history.1"), 1).exists());
    for (keep, expected) in [(3, &[[50], [130]][..]), (2, &[[130]]), (1, &[])] {
        purge::remove(&purge::find_purgeable(&dirs, keep, Purger::Command).unwrap().files).unwrap();
        assert_eq!(archived_snapshots(&dirs), expected);
    }
}

#[test]
fn a_history_that_may_be_the_only_copy_keeps_its_last_intact_snapshot() {
    let restored = tree_of(1..=3).begin_at(Zxid(0xffff_ffff));
    for (replacement, at_first) in [(overwritten(), &[50, 40, 10][..]), (restored, &[50, 40])] {
        let (dir, _) = member("kept-base");
        let dirs = DataDirs::same(dir.path());
        snapshot_marker::record(dir.path(), SnapshotId::of(tree_of(1..=40).tree())).unwrap();
        replace_by(&dirs, 120, &replacement);
        assert_eq!(archived_snapshots(&dirs), [at_first]);
        expire(&dirs, AMPLE, true).unwrap();
        assert_eq!(archived_snapshots(&dirs), [[50, 40]]);
        assert_eq!(predecessors(&dirs).unwrap(), []);
    }
}

#[test]
fn a_predecessor_ends_with_its_last_committed_transaction() {
    let (dir, identity) = member("kept-through");
    let dirs = DataDirs::same(dir.path());
    replace_by(&dirs, 120, &tree_of(1..=130));
    let through = |identity: &Identity| {
        identity::save(dir.path(), identity).unwrap();
        predecessors(&dirs).unwrap().pop().map(|it| it.through.0)
    };
    assert_eq!(through(&identity), Some(100), "the leader's snapshot may be uncommitted too");
    for (after, expected) in [(110, Some(110)), (130, Some(120)), (0xffff_ffff, Some(100)), (99, None)] {
        let lineage = [EpochStart { epoch: Epoch(1), after: Zxid(after), leader: 5 }].into_iter().collect();
        assert_eq!(through(&Identity { lineage, ..identity.clone() }), expected, "an epoch began after {after}");
    }
    for (committed, expected) in [(130, 120), (1 << 32 | 500, 100)] {
        identity::record_committed(dir.path(), Zxid(committed)).unwrap();
        assert_eq!(through(&identity), Some(expected));
    }
    let ensemble = EnsembleId { numbers: [8].into(), ..identity.ensemble.clone() };
    assert_eq!(through(&Identity { ensemble, ..identity.clone() }), None);
    let misplaced = Identity { trust: Trust::Misplaced, ..identity.clone() };
    identity::save(&dir.path().join("older-history.1"), &misplaced).unwrap();
    assert_eq!(through(&identity), None);
}

#[test]
fn without_hard_links_only_what_may_be_lost_is_copied() {
    for (replacement, expected) in [(overwritten(), &[[50]][..]), (tree_of(1..=130), &[])] {
        let (dir, _) = member("kept-copied");
        let dirs = DataDirs::same(dir.path());
        snapshot_marker::record(dir.path(), SnapshotId::of(tree_of(1..=50).tree())).unwrap();
        let refuse = |step: files::Step<'_>| match step {
            files::Step::Link(..) => Err(std::io::ErrorKind::Unsupported.into()),
            _ => Ok(()),
        };
        files::observe(Box::new(refuse), || replace_by(&dirs, 120, &replacement));
        expire(&dirs, AMPLE, false).unwrap();
        assert_eq!(archived_snapshots(&dirs), expected);
    }
}
