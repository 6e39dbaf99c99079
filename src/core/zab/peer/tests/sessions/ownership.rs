//! Sessions that move while requests of their old connection are delayed, across failovers and broken links.

use super::failover::{hang_up_on, results, settle};
use super::observer_masters::{FIVE, master, started};
use super::*;
use crate::jute::Write as _;
use crate::proto::quorum::Revalidation;

fn three() -> Cluster {
    three_beside(&[])
}

/// Three servers led by server 3. The `strangers` announce only the features of Apache's.
fn three_beside(strangers: &[i64]) -> Cluster {
    let mut c = Cluster::three();
    c.strangers.extend(strangers);
    c.run(2);
    assert_eq!(c.leader(), 3);
    c
}

/// Observers 4 and 5 learn from the same follower, or from different ones.
fn with_masters(is_shared: bool) -> Cluster {
    let mut c = started(Cluster {
        observing: ObserverSettings { masters: true, ..ObserverSettings::default() },
        ..Cluster::new(FIVE)
    });
    for _ in 0..50 {
        if (master(&c, 4) == master(&c, 5)) == is_shared {
            return c;
        }
        hang_up_on(&mut c, 5);
        c.run(4);
    }
    panic!("masters are random");
}

fn handshake(c: &mut Cluster, at: i64, cnxn: CnxnId, session: SessionId, timeout_ms: i32) {
    let password = session::password(session).to_vec();
    c.event(at, Event::Request(OrderingRequest::Attach { cnxn, session, timeout_ms, password }));
}

/// The client continues its session at this server. Its old connection stays open.
#[track_caller]
fn move_to(c: &mut Cluster, at: i64, session: SessionId) {
    handshake(c, at, CNXN, session, 30_000);
    c.deliver_all();
    let ordering_replies = std::mem::take(&mut c.server(at).ordering_replies);
    assert!(matches!(ordering_replies[..], [OrderingReply::Attached { session: Some(_), .. }]), "{ordering_replies:?}");
}

/// Whether the connection has lost its session.
fn is_closed(c: &Cluster, at: i64) -> bool {
    c.servers[&at].ordering_replies.iter().any(|it| {
        matches!(it, OrderingReply::Close(CNXN) | OrderingReply::Undecided(CNXN) | OrderingReply::Moved(CNXN))
    })
}

/// The connection at `old` is fenced off, and the one at `new` works. Both use the same xid.
#[track_caller]
fn assert_moved(c: &mut Cluster, session: SessionId, old: i64, new: i64) {
    c.create(old, session, 1, "/late");
    c.deliver_all();
    c.create(new, session, 1, "/new");
    c.deliver_all();
    c.assert_everywhere("/late", false);
    c.assert_everywhere("/new", true);
    assert_eq!((results(c, new), is_closed(c, new), is_closed(c, old)), (vec![(1, true)], false, true));
}

/// The client has only read at its new server, so no write tells the old one that it has moved.
#[test]
fn a_late_write_is_refused_after_a_failover() {
    for (old, new) in [(1, 2), (2, 1)] {
        for has_heard in [true, false] {
            let mut c = three();
            let session = c.open_session(old);
            if !has_heard {
                c.cut.insert((3, old));
            }
            move_to(&mut c, new, session);
            c.kill(3);
            c.cut.clear();
            settle(&mut c);
            assert_moved(&mut c, session, old, new);
        }
    }
}

/// The old server holds the write while there is no leader, and only the next leader's history tells it of the move.
#[test]
fn a_held_write_is_dropped_if_its_session_has_moved_to_the_lost_leader() {
    let mut c = three();
    let session = c.open_session(1);
    c.cut.insert((3, 1));
    move_to(&mut c, 3, session);
    c.kill(3);
    c.create(1, session, 1, "/late");
    c.cut.clear();
    settle(&mut c);
    c.assert_everywhere("/late", false);
    assert!(is_closed(&c, 1) && c.servers[&1].serving.is_some());
}

/// The old server lags, so only the leader can refuse the write.
#[test]
fn a_learner_keeps_its_sessions_while_it_has_no_link() {
    let mut c = three();
    let session = c.open_session(1);
    c.cut.insert((3, 1));
    move_to(&mut c, 2, session);
    for link in c.links.values_mut().filter(|link| link.learner == 2) {
        link.open = false;
    }
    c.hang_up();
    c.create(1, session, 1, "/late");
    c.deliver_all();
    c.cut.clear();
    settle(&mut c);
    assert_moved(&mut c, session, 1, 2);
}

/// Apache's servers and released ones send REVALIDATE, and no fence.
#[test]
fn the_leader_fences_for_a_learner_that_does_not() {
    let mut c = three();
    let session = c.open_session(1);
    let link = *c.links.iter().find(|(_, link)| link.learner == 2).unwrap().0;
    let data = Revalidation { session, timeout_ms: 30_000, sends_fence: false }.encode();
    assert_eq!(data.len(), 12);
    c.event(3, Event::Packet(link, Packet::with(PacketKind::Revalidate, Zxid(-1), data)));
    c.deliver_all();
    assert!(is_closed(&c, 1));
}

/// The refusal of the old write has the session and xid of the new one, so the new connection cannot tell them apart.
#[test]
fn the_refusal_of_a_late_write_is_no_result_for_the_new_connection() {
    let mut c = with_masters(true);
    let session = c.open_session(4);
    let master = master(&c, 4);
    c.cut.insert((master, 4));
    move_to(&mut c, 5, session);
    c.cut.insert((master, 5));
    c.create(4, session, 1, "/late");
    c.deliver_all();
    c.create(5, session, 1, "/new");
    c.deliver_all();
    c.cut.clear();
    c.deliver_all();
    c.assert_everywhere("/late", false);
    c.assert_everywhere("/new", true);
    assert_eq!((results(&c, 5), is_closed(&c, 5)), (vec![], true));
}

/// The handshake at server 4 may have been answered, so its client may have sent a write there before it moved on.
#[test]
fn a_delayed_fence_does_not_take_back_a_session_that_has_moved_on() {
    for is_shared in [true, false] {
        let mut c = with_masters(is_shared);
        let session = c.open_session(3);
        let master = master(&c, 4);
        handshake(&mut c, 4, CNXN, session, 30_000);
        let link = *c.links.iter().find(|(_, link)| link.learner == 4).unwrap().0;
        while c.deliver_one(link, true) {}
        c.cut.insert((4, master));
        c.deliver_all();
        assert_eq!(c.servers[&4].revalidated, 1);
        move_to(&mut c, 5, session);
        c.cut.clear();
        c.deliver_all();
        assert_moved(&mut c, session, 4, 5);
    }
}

#[test]
fn a_server_that_connects_again_takes_no_session_back() {
    let clusters = [(with_masters(true), 4, 5), (with_masters(false), 4, 5), (three_beside(&[3]), 1, 2)];
    for (mut c, old, new) in clusters {
        let session = c.open_session(old);
        c.event(old, Event::Request(OrderingRequest::Disconnected(CNXN)));
        move_to(&mut c, new, session);
        hang_up_on(&mut c, old);
        c.run(4);
        assert!(c.servers[&old].serving.is_some());
        assert_moved(&mut c, session, old, new);
    }
}

/// The old server has a new link, and must acquire the session again. Meanwhile the client moves.
#[test]
fn a_connection_that_acquires_its_session_again_sees_an_earlier_move() {
    let mut c = three_beside(&[3]);
    let session = c.open_session(1);
    hang_up_on(&mut c, 1);
    c.cut.insert((3, 1));
    move_to(&mut c, 2, session);
    c.create(1, session, 1, "/late");
    c.deliver_all();
    c.cut.clear();
    c.deliver_all();
    c.assert_everywhere("/late", false);
    assert!(is_closed(&c, 1));
}

#[test]
fn a_handshake_whose_fence_is_lost_with_the_leader_starts_again() {
    let mut c = three();
    let session = c.open_session(2);
    handshake(&mut c, 1, CNXN, session, 30_000);
    while !c.on_the_way(1, true).iter().any(|packet| packet.kind == PacketKind::Writes) {
        let link = *c.links.iter().find(|(_, link)| link.learner == 1).unwrap().0;
        assert!(c.deliver_one(link, false) || c.deliver_one(link, true));
    }
    c.kill(3);
    assert!(c.servers[&1].ordering_replies.is_empty());
    settle(&mut c);
    assert!(matches!(c.servers[&1].ordering_replies[..], [OrderingReply::Attached { session: Some(_), .. }]));
    assert_moved(&mut c, session, 2, 1);
}

#[test]
fn a_reconnect_hears_of_its_session_without_a_flush() {
    for at in [1, 3] {
        let mut c = three();
        let session = c.open_session(2);
        for id in 1..=3 {
            c.server(id).disk_stuck = true;
        }
        c.create(2, session, 1, "/a");
        c.deliver_all();
        handshake(&mut c, at, CNXN, session, 30_000);
        c.deliver_all();
        assert_eq!((c.servers[&at].revalidated, c.servers[&at].ordering_replies.len()), (1, 0), "server {at}");
        // The next leader would not know a longer timeout.
        handshake(&mut c, at, CNXN, session, 40_000);
        c.deliver_all();
        assert_eq!(c.servers[&at].revalidated, 1, "server {at}");
    }
}

#[test]
fn a_move_does_not_close_the_old_connection_at_another_server() {
    for (old, new) in [(1, 2), (1, 3), (3, 1)] {
        let mut c = three();
        let session = c.open_session(old);
        move_to(&mut c, new, session);
        assert!(matches!(c.servers[&old].ordering_replies[..], [OrderingReply::Moved(CNXN)]), "{old} to {new}");
    }
}

/// The others may have elected a leader that has the session.
#[test]
fn a_leader_that_is_cut_off_reports_no_expired_session() {
    for at in [1, 3] {
        let mut c = Cluster::new(&THREE.replace("version", "server.4=h:7:8:participant\nversion"));
        for id in 1..=3 {
            c.start(id);
        }
        c.run(2);
        c.cut.insert((2, 3));
        handshake(&mut c, at, CNXN, SessionId(77), 30_000);
        c.deliver_all();
        assert_eq!(c.servers[&at].ordering_replies.len(), 0, "server {at}");
        c.cut.clear();
        c.deliver_all();
        assert!(
            matches!(c.servers[&at].ordering_replies[..], [OrderingReply::Attached { session: None, .. }]),
            "server {at}"
        );
    }
}

/// The client's server dies, so nobody can tell the next leader. The client may wait for it for two thirds of 30 s.
#[test]
fn a_longer_timeout_is_logged_before_the_handshake_ends() {
    for at in [1, 3] {
        let mut c = three();
        c.event(2, Event::Request(OrderingRequest::OpenSession { cnxn: CNXN, timeout_ms: 4_000, session: None }));
        c.deliver_all();
        let session = c.servers[&2].opened[0];
        move_to(&mut c, at, session);
        c.kill(at);
        settle(&mut c);
        c.run(26);
        assert_eq!(c.servers[&2].peer().state().unwrap().0.sessions().get(&session), Some(&30_000));
    }
}

#[test]
fn a_longer_timeout_is_part_of_a_snapshot() {
    let mut c = Cluster { history: Limits { count_min: 0, bytes_max: 0 }, ..Cluster::new(THREE) };
    for id in 2..=3 {
        c.start(id);
    }
    c.run(2);
    c.event(3, Event::Request(OrderingRequest::OpenSession { cnxn: CNXN, timeout_ms: 4_000, session: None }));
    c.deliver_all();
    let session = c.servers[&3].opened[0];
    move_to(&mut c, 3, session);
    c.start(1);
    settle(&mut c);
    assert_eq!(c.servers[&1].disk.base.sessions().get(&session), Some(&30_000));
}

/// The client opens its session with 4 s, continues it with 40 s under a leader that does not log that, and pings much
/// later than the election.
#[test]
fn a_kept_session_keeps_its_timeout_under_the_next_leader() {
    let mut c = three();
    c.revalidated_ms = Some(4_000);
    c.event(1, Event::Request(OrderingRequest::OpenSession { cnxn: CNXN, timeout_ms: 4_000, session: None }));
    c.deliver_all();
    let session = c.servers[&1].opened[0];
    handshake(&mut c, 1, CnxnId { slot: 8, ..CNXN }, session, 40_000);
    c.run(4);
    c.kill(3);
    settle(&mut c);
    c.run(26);
    assert!(c.servers[&2].peer().state().unwrap().0.sessions().contains_key(&session));
}

#[test]
#[should_panic(expected = "assertion")]
fn a_lost_timeout_is_detected() {
    planted::plant(Some(Bug::RenegotiatedTimeoutLost));
    a_kept_session_keeps_its_timeout_under_the_next_leader();
}

#[test]
fn a_quiet_client_can_write_after_its_server_has_led() {
    let mut c = three();
    let session = c.open_session(2);
    c.kill(3);
    settle(&mut c);
    assert_eq!(c.leader(), 2);
    c.kill(1);
    while c.servers[&2].serving.is_some() {
        c.now = c.now.after_ms(TICK_MS / 4);
        c.event(2, Event::Tick);
    }
    c.create(2, session, 1, "/a");
    c.start(1);
    settle(&mut c);
    assert_eq!((results(&c, 2), is_closed(&c, 2)), (vec![(1, true)], false));
}

#[test]
#[should_panic(expected = "assertion")]
fn lost_owners_are_detected() {
    planted::plant(Some(Bug::OwnersLostOnPromotion));
    a_quiet_client_can_write_after_its_server_has_led();
}

#[test]
fn no_write_overtakes_a_request_that_apaches_leader_does_not_know() {
    for local_sessions in [None, Some(local::LocalRules { upgrading: false })] {
        let mut c = Cluster { local_sessions, strangers: BTreeSet::from([3]), ..Cluster::new(THREE) };
        for id in 1..=3 {
            c.start(id);
        }
        c.run(2);
        let session = if local_sessions.is_some() { local_sessions::open_local(&mut c, 1) } else { c.open_session(1) };
        c.create(1, session, 1, "/before");
        let mut body = Vec::new();
        body.put_string("/before");
        body.put_int(100);
        c.submit(1, session, 2, OpCode::DeleteTree, &body);
        c.create(1, session, 3, "/behind");
        c.deliver_all();
        assert!(is_closed(&c, 1));
        c.assert_everywhere("/before", true);
        c.assert_everywhere("/behind", false);
    }
}

/// The end of a session has the xid 0.
#[test]
fn the_expiry_of_a_session_is_no_result_of_a_write() {
    let mut c = three();
    c.event(1, Event::Request(OrderingRequest::OpenSession { cnxn: CNXN, timeout_ms: 4_000, session: None }));
    c.deliver_all();
    let session = c.servers[&1].opened[0];
    c.cut.insert((1, 3));
    c.create(1, session, 0, "/a");
    c.run(16);
    assert!(c.servers[&1].peer().state().unwrap().0.sessions().is_empty());
    assert_eq!((results(&c, 1), c.servers[&1].closed.len()), (vec![], 0));
}

/// The old connection's write is proposed, and its server connects again before the commit.
#[test]
fn a_local_session_continues_after_a_write_of_its_closed_connection() {
    let mut c = Cluster { local_sessions: Some(local::LocalRules { upgrading: false }), ..Cluster::new(THREE) };
    for id in 1..=3 {
        c.start(id);
    }
    c.run(2);
    let session = local_sessions::open_local(&mut c, 1);
    for id in [2, 3] {
        c.server(id).disk_stuck = true;
    }
    c.cut.insert((3, 1));
    c.create(1, session, 1, "/a");
    c.deliver_all();
    c.cut.clear();
    c.event(1, Event::Request(OrderingRequest::Disconnected(CNXN)));
    hang_up_on(&mut c, 1);
    handshake(&mut c, 1, CnxnId { slot: 8, ..CNXN }, session, 30_000);
    c.deliver_all();
    let is_attached =
        |c: &Cluster| c.servers[&1].ordering_replies.iter().any(|it| matches!(it, OrderingReply::Attached { .. }));
    assert!(!is_attached(&c), "the client could use the xid again");
    for id in [2, 3] {
        c.server(id).disk_stuck = false;
    }
    c.deliver_all();
    assert!(is_attached(&c));
    c.assert_everywhere("/a", true);
}

/// Apache's follower serves reads from that reply on. Before the commit, a failover could undo the move.
#[test]
fn a_handshake_at_apaches_follower_waits_for_its_fence() {
    let mut c = three_beside(&[1]);
    let session = c.open_session(2);
    c.server(2).disk_stuck = true;
    c.cut.insert((3, 1));
    let link = *c.links.iter().find(|(_, link)| link.learner == 1).unwrap().0;
    let revalidation = Revalidation { session, timeout_ms: 30_000, sends_fence: false };
    c.event(3, Event::Packet(link, Packet::with(PacketKind::Revalidate, Zxid(-1), revalidation.encode())));
    let is_answered = |c: &Cluster| c.on_the_way(1, false).iter().any(|it| it.kind == PacketKind::Revalidate);
    c.run(4);
    assert!(!is_answered(&c));
    c.server(2).disk_stuck = false;
    c.run(1);
    assert!(is_answered(&c));
}

/// The handshake at server 1 may have been answered, so its client may have sent a write there before it moved on.
#[test]
fn a_repeated_handshake_does_not_take_back_a_session_that_has_moved_on() {
    for moves_on in [false, true] {
        let mut c = three();
        let session = c.open_session(3);
        handshake(&mut c, 1, CNXN, session, 30_000);
        // The leader says that the session exists, and never gets the request for the fence.
        while c.servers[&1].revalidated == 0 {
            c.deliver();
        }
        c.cut.extend([(1, 3), (3, 1)]);
        if moves_on {
            move_to(&mut c, 2, session);
        }
        c.kill(3);
        c.cut.clear();
        settle(&mut c);
        assert_eq!(is_closed(&c, 1), moves_on, "{:?}", c.servers[&1].ordering_replies);
    }
}
