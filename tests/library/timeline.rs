//! The ranges of files that real servers rarely leave. `tests/it/history_model.rs` has the ordinary ones.

use std::ops::ControlFlow;

use ringkeeper_core::proto::client::AclList;
use ringkeeper_core::proto::txn::{CreateKind, LoggedTxn, Txn, TxnHeader};
use ringkeeper_core::tree::DataTree;
use ringkeeper_core::tree::snapshot_format::SnapshotSource;
use ringkeeper_core::types::{SessionId, WallMs, Zxid};
use ringkeeper_storage::apache::convert::{ApacheLogsWriter, NativeLogWriter};
use ringkeeper_storage::directory::DataDirs;
use ringkeeper_storage::log::segments;
use ringkeeper_storage::open::{self, Flaw, Options};
use ringkeeper_storage::snapshot;
use ringkeeper_storage::timeline::{PointInTime, Timeline};
use ringkeeper_testkit::TempDir;

const SECOND: i64 = 2 << 32;

/// A server that creates a znode with each transaction. The time of a transaction is its zxid.
struct Story {
    dir: TempDir,
    data_tree: DataTree,
    has_digests: bool,
    log: Vec<(Zxid, Vec<u8>)>,
}

impl Story {
    fn new(name: &str, has_digests: bool) -> Story {
        Story { dir: TempDir::named(name), data_tree: DataTree::new(), has_digests, log: Vec::new() }.snapshot(0)
    }

    fn write(mut self, zxids: impl IntoIterator<Item = i64>) -> Story {
        for zxid in zxids {
            let (path, kind) = (format!("/n{zxid}").into(), CreateKind::Plain { ephemeral: false });
            let txn = Txn::Create { path, data: None, acl: AclList::OPEN, kind, with_stat: false, parent_cversion: -1 };
            let header = TxnHeader { session: SessionId(1), cxid: 0, zxid: Zxid(zxid), time: WallMs(zxid) };
            self.data_tree.apply(&header, &txn);
            let mut payload = Vec::new();
            LoggedTxn::encode_parts(&mut payload, &header, &txn, self.has_digests.then(|| self.data_tree.txn_digest()));
            self.log.push((header.zxid, payload));
        }
        self
    }

    /// Removes the last transaction from the log.
    fn lose(mut self) -> Story {
        self.log.pop();
        self
    }

    /// With an earlier zxid than the last, the snapshot is fuzzy.
    fn snapshot(self, zxid: i64) -> Story {
        let source = SnapshotSource::of(&self.data_tree, self.has_digests);
        let written = snapshot::write(self.dir.path(), &source, |_| {}).unwrap().path;
        std::fs::rename(written, self.dir.path().join(snapshot::file_name(Zxid(zxid)))).unwrap();
        self
    }

    fn in_apaches_format(self) -> Story {
        let mut writer = ApacheLogsWriter::new(self.dir.path());
        self.log.iter().for_each(|(zxid, payload)| writer.append(*zxid, payload).unwrap());
        writer.finish().unwrap();
        self
    }

    fn in_native_format(self) -> Story {
        let mut writer = NativeLogWriter::new(self.dir.path(), 1, 0, || 7);
        self.log.iter().for_each(|(zxid, payload)| writer.append(*zxid, payload).unwrap());
        writer.finish().unwrap();
        self
    }

    fn timeline(&self) -> Timeline {
        Timeline::open(&DataDirs::same(self.dir.path())).unwrap()
    }

    fn ranges(&self) -> Vec<(i64, i64)> {
        let ranges = self.timeline().ranges(Zxid::ZERO, &mut |_| ControlFlow::Continue(())).unwrap();
        ranges.iter().map(|range| (range.first.0, range.last.0)).collect()
    }

    /// The number of created znodes, and whether the files prove it.
    fn state(&self, at: PointInTime) -> Option<(usize, bool)> {
        let past = self.timeline().state(at, &mut |_, _| {}).ok()?;
        Some((past.data_tree.tree().root().children().count() - 1, past.verdict.at_least(Flaw::Unproven).is_none()))
    }
}

fn after(zxid: i64) -> PointInTime {
    PointInTime::After(Zxid(zxid))
}

#[test]
fn digests_show_the_lost_end_of_an_epoch_in_both_formats() {
    for format in [Story::in_apaches_format, Story::in_native_format] {
        let story = Story::new("timeline-epoch", true).write(1..=5).lose().write(SECOND + 1..=SECOND + 3);
        let story = format(story.snapshot(SECOND + 3).write([SECOND + 4]));
        assert_eq!(story.ranges(), [(0, 4), (SECOND + 3, SECOND + 4)]);
        let moments = [after(4), PointInTime::At(3), PointInTime::At(6), after(SECOND + 1), after(SECOND + 3)];
        assert_eq!(moments.map(|at| story.state(at)), [Some((4, true)), Some((3, true)), None, None, Some((8, true))]);
    }
}

#[test]
fn a_start_accepts_wrong_digests_in_apaches_log_and_the_tools_doubt_that_state() {
    let story = Story::new("timeline-start", true).write(1..=5).lose().write([SECOND + 1]).in_apaches_format();
    assert_eq!([PointInTime::Last, after(SECOND + 1)].map(|at| story.state(at)), [Some((5, false)), None]);
    let started = open::recover(&DataDirs::same(story.dir.path()), &Options::default()).unwrap();
    assert_eq!((started.last(), started.differs_since), (Zxid(SECOND + 1), None));
}

/// A failed write has no digest.
#[test]
fn a_foreign_snapshot_at_a_failed_write_gives_no_wrong_state() {
    let mut own = Story::new("timeline-failed", true).write(1..=4);
    let (header, mut payload) = (TxnHeader { session: SessionId(1), cxid: 0, zxid: Zxid(5), time: WallMs(5) }, vec![]);
    LoggedTxn::encode_parts(&mut payload, &header, &Txn::Error { err: -101 }, None);
    own.log.push((header.zxid, payload));
    assert_eq!(own.write([5]).lose().snapshot(5).in_native_format().state(after(5)), Some((4, true)));
}

#[test]
fn a_single_wrong_digest_ends_no_range() {
    let mut story = Story::new("timeline-single", true).write(1..=5);
    *story.log[2].1.last_mut().unwrap() ^= 1;
    assert_eq!(story.in_apaches_format().ranges(), [(0, 5)]);
}

#[test]
fn without_digests_only_a_snapshot_shows_the_lost_end_of_an_epoch() {
    let begin = |name| Story::new(name, false).write(1..=5);
    let end = |story: Story| story.write([SECOND + 1]).in_apaches_format();
    assert_eq!(end(begin("timeline-unproven").lose()).state(after(SECOND + 1)), Some((5, false)));
    assert_eq!(end(begin("timeline-sent").lose().snapshot(SECOND)).ranges(), [(0, 4), (SECOND, SECOND + 1)]);
    assert_eq!(end(begin("timeline-same").snapshot(SECOND)).ranges(), [(0, SECOND + 1)]);
    assert_eq!(end(begin("timeline-later").lose().snapshot(SECOND)).state(after(SECOND + 1)), Some((6, false)));
}

/// Apache 3.5 does not record where such a snapshot ends.
#[test]
fn a_state_during_a_fuzzy_snapshot_comes_from_the_one_before() {
    let story = Story::new("timeline-fuzzy", false).write(1..=6).snapshot(3).write(7..=8).in_apaches_format();
    assert_eq!([4, 7].map(|zxid| story.state(after(zxid))), [Some((4, true)), Some((7, true))]);
}

/// It begins with the first transaction too, so its digests match.
#[test]
fn the_first_segment_of_another_server_gives_no_state() {
    let own = Story::new("timeline-own", true).write(1..=600).in_native_format();
    let other = Story::new("timeline-other", true).write(1..=9).in_native_format();
    assert_eq!(own.state(after(5)), Some((5, true)));
    std::fs::copy(segments::path(other.dir.path(), 1), segments::path(own.dir.path(), 1)).unwrap();
    assert_eq!((own.state(after(5)), own.ranges()), (None, vec![(0, 0)]));
}
