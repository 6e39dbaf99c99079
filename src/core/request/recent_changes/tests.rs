//! Tests of the history for persistent watches.

use super::*;
use crate::jute::Reader;
use crate::proto::client::{AclList, EventType, ReplyHeader};
use crate::proto::txn::{CreateKind, Txn, TxnHeader};
use crate::random::SplitMix64;
use crate::tree::watch::Watches;
use crate::tree::{Change, ChangeKind, Tree};
use crate::types::{SessionId, WallMs};

const TIMEOUT_MS: u64 = 1000;
const AWAY_MS: u64 = AWAY_MAX_TIMEOUTS * TIMEOUT_MS;

fn changes(zxid: i64, made: &[(ChangeKind, &str)]) -> Changes {
    let mut changes = Changes::default();
    for (kind, path) in made {
        changes.push(Change::open(Zxid(zxid), *kind, path));
    }
    changes
}

/// Publishes a change of `/b`.
fn add(recent: &mut RecentChanges, now_ms: u64, zxid: i64) {
    recent.add(Instant(now_ms), Zxid(zxid), &changes(zxid, &[(ChangeKind::Data, "/b")]));
}

/// A logged change of the root.
fn logged(zxid: i64, time_ms: i64) -> LoggedTxn<'static> {
    let header = TxnHeader { session: SessionId(1), cxid: 1, zxid: Zxid(zxid), time: WallMs(time_ms) };
    LoggedTxn { header, txn: Txn::SetData { path: "/".into(), data: None, version: 1 }, digest: None }
}

const WATCHES: &[(&str, bool)] = &[("/a", true), ("/b", false), ("/", false)];

/// A tree in which the root has changed just now.
fn changed_tree() -> Tree {
    let mut data_tree = DataTree::new();
    let LoggedTxn { header, txn, .. } = logged(i64::MAX, 0);
    data_tree.apply(&header, &txn);
    data_tree.tree().clone()
}

fn begin(recent: &SharedRecent, tree: &Tree, now_ms: u64, zxids: [i64; 2], watches: &[(&str, bool)]) -> Replay {
    let [seen, zxid] = zxids.map(Zxid);
    let watches = watches.to_vec();
    let reply = ReplyHeader { xid: -8, zxid, err: 0 };
    let request = ReplayRequest { reply, seen, timeout_ms: TIMEOUT_MS, watches, one_shots: Vec::new(), ids: None };
    Replay::new(Instant(now_ms), recent, tree, request)
}

type Events = Vec<(i64, i32, String)>;

/// The remaining events, whether there is a gap, and the work.
fn finish(recent: &SharedRecent, mut replay: Replay) -> (Events, bool, usize) {
    let mut out = Vec::new();
    let mut events = Vec::new();
    let mut budget = crate::work::WorkBudget::unlimited();
    assert_eq!(replay.step(recent, &mut budget, &mut out), Ok(true));
    let mut r = Reader::new(&out);
    loop {
        let _length = r.int();
        let ReplyHeader { xid: -1, zxid, .. } = ReplyHeader::decode(&mut r).unwrap() else { break };
        let kind = r.int().unwrap();
        let _state = r.int();
        events.push((zxid.0, kind, r.required_string().unwrap().into_owned()));
    }
    (events, replay.gap().is_some(), (usize::MAX - budget.left()) / crate::work::cost::WATCH)
}

/// The transactions whose events a client gets, and whether there is a gap.
fn replayed(recent: &mut RecentChanges, now_ms: u64, seen: i64) -> (Vec<i64>, bool) {
    let last = recent.newest.0;
    let shared = SharedRecent::new(std::mem::take(recent));
    let (events, has_gap, _) = finish(&shared, begin(&shared, &changed_tree(), now_ms, [seen, last], WATCHES));
    *recent = std::mem::take(&mut shared.lock());
    (events.into_iter().map(|(zxid, ..)| zxid).collect(), has_gap)
}

#[test]
fn events_come_in_order_up_to_the_tree_of_the_shard() {
    use ChangeKind::{Created, Data, Deleted};
    let mut recent = RecentChanges::new(Zxid(10));
    recent.add(Instant(1), Zxid(11), &changes(11, &[(Created, "/a/x"), (Created, "/b/y")]));
    recent.add(Instant(2), Zxid(12), &changes(12, &[]));
    recent.add(Instant(3), Zxid(13), &changes(13, &[(Deleted, "/a/x"), (Data, "/b/y")]));
    recent.add(Instant(4), Zxid(14), &changes(14, &[(Data, "/b"), (Data, "/c")]));
    let all = [
        (11, EventType::NodeCreated, "/a/x".to_owned()),
        (11, EventType::NodeChildrenChanged, "/b".to_owned()),
        (13, EventType::NodeDeleted, "/a/x".to_owned()),
        (14, EventType::NodeDataChanged, "/b".to_owned()),
    ]
    .map(|(zxid, kind, path)| (zxid, kind as i32, path));
    let recent = SharedRecent::new(recent);
    let missed = |seen, last| finish(&recent, begin(&recent, &changed_tree(), 5, [seen, last], WATCHES));
    assert_eq!(missed(10, 14).0, all);
    assert_eq!(missed(11, 13).0, all[2..3]);
    assert_eq!([(10, 14), (9, 14), (10, 15)].map(|(seen, last)| missed(seen, last).1), [false, true, true]);
}

/// Transactions have up to 10,000 changes, and paths up to 15 levels. Some replays come before the last change.
#[test]
fn a_replay_has_the_events_that_the_watches_would_have_had() {
    let recent = SharedRecent::default();
    let mut random = SplitMix64(1);
    let mut all = Changes::default();
    let path = |random: &mut SplitMix64| {
        let top = "/deep".repeat(if random.chance(20) { 11 } else { 0 });
        let below: String = (0..random.below(5)).map(|_| format!("/{}", random.below(6))).collect();
        if top.is_empty() && below.is_empty() { "/".to_owned() } else { top + &below }
    };
    for zxid in 1..=200 {
        let mut made = Changes::default();
        for _ in 0..if zxid % 100 == 50 { 10_000 } else { random.below(40) } {
            let path = path(&mut random);
            let kind = random.below(3) as usize;
            let kind = if path == "/" {
                ChangeKind::Data
            } else {
                [ChangeKind::Created, ChangeKind::Deleted, ChangeKind::Data][kind]
            };
            made.push(Change::open(Zxid(zxid), kind, &path));
        }
        recent.lock().add(Instant(1), Zxid(zxid), &made);
        all.append(&made);
        let seen = random.below(zxid as u64) as i64;
        let last = zxid - random.below(2) as i64;
        let paths = [(); 2].map(|()| path(&mut random));
        let watched = [(paths[0].as_str(), true), (paths[1].as_str(), false)];
        let mut watches = Watches::default();
        let mut expected = Events::new();
        for (path, is_recursive) in &watched {
            watches.watch_persistently(path, 0, *is_recursive);
        }
        for change in all.iter().filter(|change| (seen + 1..=last).contains(&change.zxid.0)) {
            watches.trigger(change, |_, kind, path, _| expected.push((change.zxid.0, kind as i32, path.to_owned())));
        }
        let (events, has_gap, _) = finish(&recent, begin(&recent, &changed_tree(), 1, [seen, last], &watched));
        assert!(events == expected && !has_gap, "{watched:?} after {seen}, up to {last}");
    }
}

#[test]
fn once_there_is_an_index_a_replay_looks_only_at_the_blocks_with_its_events() {
    let recent = SharedRecent::default();
    for zxid in 1..=20_000 {
        let path = if zxid == 12_345 { "/a/x".to_owned() } else { format!("/b/{zxid}") };
        recent.lock().add(Instant(1), Zxid(zxid), &changes(zxid, &[(ChangeKind::Data, &path)]));
    }
    let [first, second] = [(); 2].map(|()| finish(&recent, begin(&recent, &changed_tree(), 1, [0, 20_000], WATCHES)));
    assert_eq!((first.0.len(), &first.0), (1, &second.0));
    assert!(second.2 < 2 * index::BLOCK as usize, "{}", second.2);
}

#[test]
fn the_history_covers_the_time_that_a_client_can_be_away() {
    let mut recent = RecentChanges::new(Zxid(1));
    recent.begin_term(Instant(1), Zxid(4));
    assert_eq!([3, 4].map(|seen| replayed(&mut recent, 1, seen).1), [true, false]);
    let last = 4 + 3 * CHANGES_MIN as i64;
    for zxid in 5..=last {
        add(&mut recent, 1, zxid);
    }
    recent.expire(Instant(1 + AWAY_MS), TIMEOUT_MS);
    assert_eq!(replayed(&mut recent, 1 + AWAY_MS, 4), ((5..=last).collect(), false));
    recent.expire(Instant(2 + AWAY_MS), TIMEOUT_MS);
    assert_eq!((recent.forgotten.0, recent.end() - recent.first), (last - CHANGES_MIN as i64, CHANGES_MIN as u64));
}

#[test]
fn a_replay_that_loses_changes_to_the_memory_limit_fails_once() {
    let recent = SharedRecent::default();
    let path = format!("/a/{}", "x".repeat(PATHS_BYTES_MAX));
    let add_all = |zxids| {
        for zxid in zxids {
            recent.lock().add(Instant(1), Zxid(zxid), &changes(zxid, &[(ChangeKind::Data, &path)]));
        }
    };
    add_all(1..=20);
    let mut first = begin(&recent, &changed_tree(), 1, [0, 20], WATCHES);
    add_all(21..=38);
    assert_eq!(first.step(&recent, &mut crate::work::WorkBudget::unlimited(), &mut Vec::new()), Err(HistoryLost));
    let second = begin(&recent, &changed_tree(), 1, [0, 20], WATCHES);
    add_all(39..=40);
    let (events, has_gap, _) = finish(&recent, second);
    let RecentChanges { bytes, forgotten, .. } = *recent.lock();
    assert!(bytes <= HISTORY_BYTES_MIN && has_gap && (1..20).contains(&forgotten.0));
    assert!(events.into_iter().map(|(zxid, ..)| zxid).eq(forgotten.0 + 1..=20));
}

/// Failed handshakes keep a session alive, so the client may never have got the old event.
#[test]
fn an_old_change_that_is_left_out_is_a_gap_if_it_has_an_event() {
    for (old, has_gap) in [("/a/x", true), ("/c", false)] {
        let mut recent = RecentChanges::new(Zxid(1));
        recent.begin_term(Instant(0), Zxid(1));
        recent.add(Instant(1000), Zxid(2), &changes(2, &[(ChangeKind::Data, old)]));
        add(&mut recent, 2000, 3);
        assert_eq!(replayed(&mut recent, 1500 + AWAY_MS, 1), (vec![3], has_gap));
    }
}

#[test]
fn unknown_changes_are_no_gap_if_the_watched_znodes_are_older() {
    let recent = SharedRecent::new(RecentChanges::new(Zxid(9)));
    let mut data_tree = DataTree::new();
    for (zxid, path) in (1..).zip(["/a", "/b", "/a/x", "/a/x/y"]) {
        let acl = AclList::OPEN;
        let kind = CreateKind::Plain { ephemeral: false };
        let create = Txn::Create { path: path.into(), data: None, acl, kind, with_stat: false, parent_cversion: -1 };
        data_tree.apply(&logged(zxid, 0).header, &create);
    }
    let watches = [("/a", false), ("/b", true), ("/b/no/no", true), ("/a", true), ("/a/x/no", false)];
    let has_gap = |watch| finish(&recent, begin(&recent, data_tree.tree(), 1, [3, 9], &[watch])).1;
    assert_eq!(watches.map(has_gap), [false, false, false, true, true]);
}

#[test]
fn only_time_with_one_leader_makes_changes_old() {
    let mut recent = RecentChanges::new(Zxid(1));
    recent.begin_term(Instant(0), Zxid(1));
    add(&mut recent, 1000, 2);
    add(&mut recent, 5000, 3);
    recent.end_term(Instant(4000 + AWAY_MS));
    assert_eq!(replayed(&mut recent, 60_000, 1), (vec![3], true));
    recent.begin_term(Instant(60_000), Zxid(3));
    recent.end_term(Instant(60_000 + AWAY_MS));
    recent.begin_term(Instant(70_000), Zxid(3));
    assert_eq!(replayed(&mut recent, 70_000 + AWAY_MS, 1), (vec![3], true), "each leader renews the session");
    assert_eq!(replayed(&mut recent, 70_001 + AWAY_MS, 1), (vec![], true));
}

#[test]
#[should_panic(expected = "assertion")]
fn counted_time_without_a_leader_is_detected() {
    planted::plant(Some(Bug::LeaderlessTimeCounted));
    only_time_with_one_leader_makes_changes_old();
}

#[test]
fn logged_changes_are_old_after_enough_time_of_their_epoch() {
    let mut recent = RecentChanges::new(Zxid(0));
    let mut data_tree = DataTree::new();
    let next_epoch = 1 << 32 | 1;
    // The server may have been down before 5.
    for (zxid, time_ms) in [(1, 0), (2, 1000), (3, 2000), (4, 2500), (5, 900_000), (next_epoch, 990_000)] {
        recent.apply(&mut data_tree, &logged(zxid, time_ms), &[]);
    }
    recent.begin_term(Instant(1), Zxid(next_epoch));
    assert_eq!(replayed(&mut recent, 1, 0), (vec![3, 4, 5, next_epoch], true));
}

#[test]
fn a_backlog_continues_the_history_without_truncated_transactions() {
    let with = |mut backlog: Backlog, step: &dyn Fn(&mut Backlog, &mut DataTree)| {
        let mut recent = RecentChanges::new(Zxid(0));
        for zxid in 1..=3 {
            add(&mut recent, 1, zxid);
        }
        let mut data_tree = DataTree::new();
        step(&mut backlog, &mut data_tree);
        backlog.apply(&mut data_tree, &logged(9, 0));
        recent.backfill(backlog);
        recent.begin_term(Instant(2), Zxid(9));
        replayed(&mut recent, 2, 0)
    };
    let held = || Backlog::of(Zxid(3), Zxid(4), &changes(4, &[(ChangeKind::Data, "/b")]));
    assert_eq!(with(held(), &|_, _| ()), (vec![1, 2, 3, 4, 9], false));
    assert_eq!(with(held(), &|backlog, _| backlog.roll_back(Zxid(3))), (vec![1, 2, 3, 9], false));
    assert_eq!(with(held(), &|backlog, _| backlog.roll_back(Zxid(1))), (vec![1, 9], false));
    assert_eq!(with(Backlog::new(Zxid(8)), &|_, _| ()), (vec![9], true), "after a snapshot");
}
