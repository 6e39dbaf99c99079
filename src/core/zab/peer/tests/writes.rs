//! Writes and syncs of three servers: when they are visible, and what a slow disk does to them.

use super::*;
use crate::jute::Write as _;
use crate::proto::op::MultiHeader;

#[test]
fn three_servers_elect_write_and_agree() {
    let mut c = Cluster::three();
    c.run(2);
    assert_eq!(c.modes(), [(1, Some(Mode::Following)), (2, Some(Mode::Following)), (3, Some(Mode::Leading))]);
    assert_eq!(c.epochs(1), (Epoch(1), Epoch(1)));
    for (at, path) in [(1, "/at_a_follower"), (3, "/at_the_leader")] {
        let session = c.open_session(at);
        assert_eq!(session.0 >> 56, at, "who opens a session chooses its id");
        c.create(at, session, 1, path);
        c.create(at, session, 2, path);
        c.deliver_all();
        let replies: Vec<(i32, bool)> =
            c.servers[&at].replies.iter().map(|(xid, o)| (*xid, matches!(o, Outcome::Created { .. }))).collect();
        assert_eq!(replies[replies.len() - 2..], [(1, true), (2, false)]);
        c.assert_everywhere(path, true);
    }
    c.assert_agreement();
}

#[test]
fn a_write_is_visible_only_when_a_quorum_has_it_durable() {
    let mut c = Cluster::three();
    c.run(2);
    let session = c.open_session(1);
    for id in 1..=3 {
        c.server(id).disk_stuck = true;
    }
    c.create(1, session, 1, "/a");
    c.deliver_all();
    c.assert_everywhere("/a", false);
    c.server(3).disk_stuck = false;
    c.deliver_all();
    c.assert_everywhere("/a", false);
    c.server(2).disk_stuck = false;
    c.deliver_all();
    c.assert_everywhere("/a", true);
    assert_eq!(c.servers[&1].replies.len(), 1, "the reply is there, though the follower's own disk is stuck");
}

/// A snapshot with transactions that are not in the local log would leave a gap after the previous snapshot.
#[test]
fn a_commit_is_safe_once_the_local_log_has_it() {
    let mut c = Cluster::three();
    c.run(2);
    let session = c.open_session(1);
    let shown_and_safe = |c: &Cluster, id: i64| {
        let peer = c.servers[&id].peer();
        (peer.state().unwrap().1, peer.safe().unwrap())
    };
    let (before, _) = shown_and_safe(&c, 1);
    for slow in [1, 3] {
        c.server(slow).disk_stuck = true;
        c.create(1, session, slow as i32, &format!("/{slow}"));
        c.deliver_all();
        let (shown, safe) = shown_and_safe(&c, slow);
        assert!(shown > safe && safe >= before, "server {slow} shows {shown}, and {safe} is safe");
        c.server(slow).disk_stuck = false;
        c.deliver_all();
        assert_eq!(shown_and_safe(&c, slow), (shown, shown));
    }
}

/// A leader whose disk hung kept leading. The writes of all clients waited in its memory, without a limit.
#[test]
fn a_leader_with_a_hanging_disk_steps_down() {
    let mut c = Cluster::three();
    c.run(2);
    assert_eq!(c.leader(), 3);
    c.run(40);
    assert_eq!(c.leader(), 3, "nothing was written, so nothing is missing");
    let session = c.open_session(1);
    c.server(3).disk_stuck = true;
    c.create(1, session, 1, "/a");
    c.deliver_all();
    c.assert_everywhere("/a", true);
    c.run(40);
    assert_eq!(c.leader(), 2);
    assert_eq!(c.modes()[2], (3, None), "it does not vote before it knows what is on its disk");
    c.server(3).disk_stuck = false;
    c.run(4);
    assert_eq!(c.modes()[2], (3, Some(Mode::Following)));
    c.assert_everywhere("/a", true);
    c.assert_agreement();
}

/// Its next election waits for its disk. If it answered votes as the leader until then, it would be chosen again.
#[test]
fn a_leader_that_steps_down_resigns_at_once() {
    for is_stuck in [true, false] {
        let mut c = Cluster::three();
        c.run(2);
        let session = c.open_session(1);
        c.server(3).disk_stuck = is_stuck;
        c.create(1, session, 1, "/a");
        c.deliver_all();
        c.assert_everywhere("/a", true);
        if !is_stuck {
            // It steps down for lack of a quorum.
            c.cut.extend([(1, 3), (3, 1), (2, 3), (3, 2)]);
        }
        let deadline = c.now.after_ms(2 * c.settings(3).sync_limit * TICK_MS);
        while c.servers[&3].peer().leader().is_some() {
            assert!(c.now < deadline, "it still leads; stuck: {is_stuck}");
            assert_eq!(c.servers[&3].resignations, 0, "it resigns while it leads; stuck: {is_stuck}");
            c.run(1);
        }
        assert_eq!(c.servers[&3].resignations, 1, "stuck: {is_stuck}");
        assert_eq!(c.servers[&3].looking.is_none(), is_stuck, "only a stuck log delays its election");
    }
}

/// A new leader could not commit either: this server is needed, and waits for its disk.
#[test]
fn a_leader_with_a_hanging_disk_stays_if_the_quorum_needs_it() {
    let mut c = Cluster::three();
    c.run(2);
    let session = c.open_session(2);
    c.kill(1);
    c.server(3).disk_stuck = true;
    c.create(2, session, 1, "/a");
    c.run(40);
    assert_eq!(c.leader(), 3);
    c.assert_everywhere("/a", false);
    c.server(3).disk_stuck = false;
    c.deliver_all();
    assert_eq!(c.leader(), 3);
    c.assert_everywhere("/a", true);
}

#[test]
fn events_of_an_ensemble_are_counted() {
    let mut c = Cluster::new(
        "server.1=h:1:2:participant\nserver.2=h:3:4:participant\nserver.3=h:5:6:participant\n\
         server.4=h:7:8:observer\nversion=0",
    );
    for id in 1..=4 {
        c.start(id);
    }
    c.run(3);
    let session = c.open_session(1);
    c.create(1, session, 1, "/a");
    c.create(1, session, 2, "/a");
    c.deliver_all();
    let password = crate::session::password(session).to_vec();
    c.event(2, Event::Request(OrderingRequest::Attach { cnxn: CNXN, session, timeout_ms: 30_000, password }));
    c.deliver_all();
    let status = |c: &Cluster, id: i64| c.servers[&id].peer().status(c.now).unwrap();
    // Three transactions: the session, the znode, and the error.
    let counts = |id: i64| c.servers[&id].peer().counts();
    let leader = counts(3);
    assert_eq!((leader.proposals, leader.commits, leader.received_proposals), (4, 4, 0));
    assert_eq!((leader.diffs, leader.snapshots, leader.revalidations, leader.lookings), (3, 0, 1, 1));
    let leading = status(&c, 3).leading.unwrap();
    assert_eq!((leading.learners, leading.followers, leading.non_voting, leading.pending_syncs), (3, 2, 0, 0));
    let [last, least, most] = leading.proposal_bytes.unwrap();
    assert!(least <= last && last < most, "an error is smaller than a znode");
    let observers = status(&c, 3).observers.unwrap();
    let ids: Vec<i64> =
        observers.iter().map(|(sid, link)| if c.links[link].learner == sid.0 { sid.0 } else { -1 }).collect();
    assert_eq!((ids, status(&c, 3).quorum_size), (vec![4], 3));
    let follower = counts(2);
    assert_eq!((follower.received_proposals, follower.received_commits, follower.proposals), (4, 4, 0));
    let observer = status(&c, 4);
    assert_eq!((counts(4).received_proposals, counts(4).received_commits), (0, 4));
    assert_eq!((observer.observer_master, observer.mode), (Some(ServerId(3)), Mode::Observing));
    assert_eq!(follower.digest_mismatches, 0);
    let times = |id: i64| {
        let times = c.servers[&id].peer().times();
        let away = [&times.unavailable, &times.leader_unavailable, &times.follower_syncs, &times.observer_syncs];
        let order = [&times.proposals, &times.commits, &times.quorum_acks];
        (away.map(|latency| latency.summary.count), order.map(|latency| latency.summary.count))
    };
    assert_eq!(times(3), ([1, 1, 0, 0], [0, 0, 4]));
    assert_eq!(times(2), ([1, 0, 1, 0], [4, 4, 0]));
    assert_eq!(times(4), ([1, 0, 0, 1], [0, 4, 0]));
    assert_eq!(c.servers[&2].peer().phase(), "broadcast");
    c.kill(1);
    c.start(1);
    c.run(3);
    assert_eq!(c.servers[&3].peer().counts().diffs, 4);
    // The server receives nothing for ten minutes.
    for _ in 0..2 {
        c.now = c.now.after_ms(300_000);
        c.event(2, Event::Tick);
    }
    let commits = &c.servers[&2].peer().times().commits;
    assert!(commits.summary.count >= 4 && commits.quantiles([0.5]).is_none());
}

#[test]
fn a_sync_is_answered_after_pending_writes() {
    let mut c = Cluster::three();
    c.run(2);
    let session = c.open_session(1);
    c.server(2).disk_stuck = true;
    c.server(1).disk_stuck = true;
    c.create(1, session, 1, "/a");
    c.event(
        1,
        Event::Request(OrderingRequest::Sync { cnxn: CNXN, forward: Some(Box::new((session, 2, Bytes::new()))) }),
    );
    c.deliver_all();
    assert!(c.servers[&1].ordering_replies.is_empty(), "the write before it is not committed");
    c.server(2).disk_stuck = false;
    c.deliver_all();
    assert!(matches!(c.servers[&1].ordering_replies[..], [OrderingReply::Synced(CNXN)]));
    c.assert_everywhere("/a", true);
}

/// Apache's learners close the link after a larger proposal, and then get it again from the log of the next leader
/// (ZOOKEEPER-4306).
#[test]
fn transactions_too_large_for_learners_are_not_proposed() {
    let mut c = Cluster::new(THREE);
    c.txn_bytes_max = 4096;
    for id in 1..=3 {
        c.start(id);
    }
    c.run(3);
    let session = c.open_session(1);
    for number in 0..500 {
        c.create_as(1, session, number, &format!("/ephemeral-{number}"), 1);
        c.deliver_all();
    }
    c.assert_everywhere("/ephemeral-499", true);
    let mut parts = Vec::new();
    for number in 0..500 {
        MultiHeader { op: OpCode::Delete as i32, done: false, err: -1 }.encode(&mut parts);
        parts.put_string(&format!("/ephemeral-{number}"));
        parts.put_int(-1);
    }
    MultiHeader::END.encode(&mut parts);
    let own = c.open_session(3);
    c.submit(3, own, 1, OpCode::Multi, &parts);
    c.deliver_all();
    let refused = Outcome::Failed(crate::proto::ErrorCode::MarshallingError.code());
    assert_eq!(c.servers[&3].replies.last(), Some(&(1, refused)));
    c.submit(1, session, 500, OpCode::CloseSession, &[]);
    c.deliver_all();
    for number in [0, 499] {
        c.assert_everywhere(&format!("/ephemeral-{number}"), false);
    }
    assert_eq!(c.leader(), 3);
    c.assert_agreement();
}
