//! A leader confirms its leadership before it answers a `sync`, or proposes a reconfiguration.

use super::*;

impl Cluster {
    fn sync(&mut self, at: i64) {
        let forward = Some(Box::new((SessionId(1), 2, Bytes::new())));
        self.event(at, Event::Request(OrderingRequest::Sync { cnxn: CNXN, forward }));
    }

    fn synced(&mut self, at: i64) -> usize {
        let ordering_replies = std::mem::take(&mut self.server(at).ordering_replies);
        ordering_replies.iter().filter(|answer| matches!(answer, OrderingReply::Synced(CNXN))).count()
    }
}

/// ZOOKEEPER-1675: its state may be old.
#[test]
fn a_leader_that_is_cut_off_answers_no_sync() {
    let mut c = Cluster::three();
    c.run(2);
    c.sync(3);
    assert_eq!(c.synced(3), 0, "nobody has answered yet");
    c.deliver_all();
    assert_eq!(c.synced(3), 1);
    c.cut.extend([(1, 3), (2, 3)]);
    c.sync(3);
    c.sync(1);
    c.deliver_all();
    assert_eq!((c.synced(1), c.synced(3)), (0, 0));
    c.cut.remove(&(1, 3));
    c.deliver_all();
    assert_eq!((c.synced(1), c.synced(3)), (1, 1), "two of three are a quorum");
}

#[test]
fn syncs_that_arrive_together_share_a_check() {
    let mut c = Cluster::three();
    c.run(2);
    for _ in 0..3 {
        c.sync(3);
    }
    let pings = c.on_the_way(1, false).len();
    assert_eq!(pings, 1, "the second check follows the replies to the first");
    c.deliver_all();
    assert_eq!(c.synced(3), 3);
}

/// Apache's learners answer no PING before UPTODATE. Only those are counted that they must answer.
#[test]
fn apaches_learners_are_pinged_too() {
    let mut c = Cluster::new(THREE);
    c.strangers.extend([1, 2]);
    for id in 1..=3 {
        c.start(id);
    }
    c.run(2);
    for _ in 0..3 {
        c.cut.insert((1, 3));
        c.sync(3);
        c.deliver_all();
        assert_eq!(c.synced(3), 1, "server 2 answers");
        c.cut.insert((2, 3));
        c.sync(3);
        c.deliver_all();
        assert_eq!(c.synced(3), 0, "answers to earlier ones do not count");
        c.cut.clear();
        c.deliver_all();
        assert_eq!(c.synced(3), 1);
    }
}

/// A leader without other participants needs nobody.
#[test]
fn a_leader_alone_answers_at_once() {
    let mut c = Cluster::new("server.1=h:1:2:participant\nserver.2=h:3:4:observer\nversion=0");
    for id in 1..=2 {
        c.start(id);
    }
    c.run(2);
    c.sync(1);
    assert_eq!(c.synced(1), 1);
}

/// The leader dies, and the follower had logged what was not committed. It keeps that, and the leader sends no TRUNC.
#[test]
fn a_follower_that_returns_keeps_proposals_of_the_same_epoch() {
    let mut c = Cluster::three();
    c.run(2);
    c.kill(2);
    let session = c.open_session(1);
    // The acknowledgements are lost, and the connection with them.
    c.cut.insert((1, 3));
    c.create(3, session, 1, "/a");
    c.create(3, session, 2, "/b");
    c.deliver_all();
    let logged = c.servers[&1].disk.log.len();
    c.cut.clear();
    c.break_links(1);
    let replaced = c.servers[&1].disk.log.len();
    c.run(2);
    assert_eq!((c.leader(), c.modes()[0].1), (3, Some(Mode::Following)));
    assert_eq!((logged, replaced), (c.servers[&3].disk.log.len(), logged));
    assert_eq!(c.servers[&3].peer().epochs().current, Epoch(1), "there was no other election");
    c.assert_agreement();
    c.write(1, "/c");
    c.assert_everywhere("/c", true);
}
