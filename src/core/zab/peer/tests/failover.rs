//! Failover for the clients of a server that loses its leader: they stay connected, and each request is applied exactly
//! once.

use super::*;

/// Three servers led by server 3, and a session at each of the others.
fn with_clients() -> (Cluster, [(i64, SessionId); 2]) {
    let mut c = Cluster::three();
    c.run(2);
    assert_eq!(c.leader(), 3);
    let clients = [1, 2].map(|id| (id, c.open_session(id)));
    (c, clients)
}

pub(super) fn results(c: &Cluster, id: i64) -> Vec<(i32, bool)> {
    let results = c.servers[&id].replies.iter();
    results.map(|(xid, outcome)| (*xid, matches!(outcome, Outcome::Created { .. }))).collect()
}

/// Lets the servers elect a leader and follow it, in no time.
pub(super) fn settle(c: &mut Cluster) {
    for _ in 0..3 {
        c.elect();
        c.deliver_all();
    }
}

#[track_caller]
fn assert_kept(c: &Cluster) {
    for id in [1, 2] {
        assert_eq!(c.servers[&id].unserved, 0, "server {id} has closed its connections");
    }
}

/// `lose` decides how far the requests get before the leader dies.
#[track_caller]
fn writes_survive(lose: impl Fn(&mut Cluster), restore: impl Fn(&mut Cluster)) {
    let (mut c, clients) = with_clients();
    lose(&mut c);
    for (id, session) in clients {
        c.create(id, session, 1, &format!("/before_{id}"));
        c.create(id, session, 2, &format!("/also_before_{id}"));
    }
    c.deliver_all();
    c.kill(3);
    for (id, session) in clients {
        assert!(c.servers[&id].held.is_some(), "server {id} holds its clients");
        c.create(id, session, 3, &format!("/meanwhile_{id}"));
    }
    c.deliver_all();
    for (id, _) in &clients {
        assert_eq!(results(&c, *id), [], "nothing is known yet");
    }
    restore(&mut c);
    settle(&mut c);
    assert_eq!(c.leader(), 2);
    for (id, session) in clients {
        c.create(id, session, 4, &format!("/after_{id}"));
        c.deliver_all();
        assert_eq!(results(&c, id), [(1, true), (2, true), (3, true), (4, true)], "server {id}");
        c.assert_everywhere(&format!("/before_{id}"), true);
    }
    assert_kept(&c);
    c.assert_agreement();
}

#[test]
fn writes_that_were_lost_with_the_leader_are_done_by_the_next() {
    writes_survive(|c| c.cut = BTreeSet::from([(1, 3), (2, 3)]), |c| c.cut.clear());
}

#[test]
fn writes_that_the_next_leader_has_are_not_repeated() {
    let disks = |stuck: bool| {
        move |c: &mut Cluster| {
            for id in [1, 2] {
                c.server(id).disk_stuck = stuck;
            }
        }
    };
    writes_survive(disks(true), disks(false));
}

/// Server 1 does not hear of the commits.
#[test]
fn writes_that_were_committed_elsewhere_get_their_results() {
    let (mut c, [(_, session), _]) = with_clients();
    c.server(1).disk_stuck = true;
    c.create(1, session, 1, "/a");
    while c.servers[&1].unflushed().is_empty() {
        c.flush();
        c.deliver();
    }
    c.cut.insert((3, 1));
    c.deliver_all();
    assert!(c.servers[&2].serving.as_ref().is_some_and(|(_, tree)| tree.get("/a").is_some()));
    assert_eq!(results(&c, 1), []);
    c.kill(3);
    c.server(1).disk_stuck = false;
    c.cut.clear();
    settle(&mut c);
    assert_eq!(results(&c, 1), [(1, true)]);
    assert_kept(&c);
}

/// Only the log of server 1 has its client's write. The others elect a leader without it.
fn a_write_is_cut_from_the_log(client_leaves: bool) -> Cluster {
    let (mut c, [(_, session), _]) = with_clients();
    c.cut.insert((3, 2));
    for id in [1, 3] {
        c.server(id).disk_stuck = true;
    }
    c.create(1, session, 1, "/a");
    c.deliver_all();
    assert_eq!(c.servers[&1].unflushed().len(), 1);
    c.kill(3);
    if client_leaves {
        c.event(1, Event::Request(OrderingRequest::Disconnected(CNXN)));
        c.event(1, Event::Tick);
    }
    c.server(3).disk_stuck = false;
    c.cut.clear();
    c.start(3);
    settle(&mut c);
    assert_ne!(c.leader(), 1);
    c.server(1).disk_stuck = false;
    settle(&mut c);
    assert_kept(&c);
    c.assert_agreement();
    c
}

#[test]
fn a_write_that_is_cut_from_the_log_goes_to_the_next_leader() {
    let c = a_write_is_cut_from_the_log(false);
    assert_eq!(c.servers[&1].reads_end, Some(Instant::default()), "reads wait during the truncation");
    assert_eq!(results(&c, 1), [(1, true)]);
    c.assert_everywhere("/a", true);
}

#[test]
fn a_write_that_is_cut_from_the_log_is_dropped_if_its_client_has_left() {
    a_write_is_cut_from_the_log(true).assert_everywhere("/a", false);
}

/// A second leader dies before it serves, and the third has to sort out what was left of both.
#[test]
fn writes_survive_two_elections() {
    let (mut c, [(_, session), _]) = with_clients();
    for id in [1, 2] {
        c.server(id).disk_stuck = true;
    }
    c.create(1, session, 1, "/a");
    c.deliver_all();
    c.kill(3);
    for id in [1, 2] {
        c.server(id).disk_stuck = false;
    }
    c.server(1).epochs_stuck = true;
    settle(&mut c);
    c.kill(2);
    c.save_epochs(1);
    c.start(3);
    settle(&mut c);
    assert!(c.servers[&1].serving.is_some());
    assert_eq!((results(&c, 1), c.servers[&1].unserved), (vec![(1, true)], 0));
    c.assert_everywhere("/a", true);
}

#[test]
fn without_a_leader_clients_are_let_go() {
    let (mut c, [(_, session), _]) = with_clients();
    c.kill(2);
    c.kill(3);
    c.create(1, session, 1, "/a");
    c.run(1);
    assert_eq!(c.servers[&1].unserved, 0, "there may be a leader soon");
    c.run(3);
    assert_eq!(c.servers[&1].unserved, 1);
    c.start(2);
    c.run(2);
    assert!(c.servers[&1].serving.is_some());
    assert_eq!(results(&c, 1), [], "nobody waits for a result any more");
    c.assert_everywhere("/a", false);
}

/// A snapshot does not tell which requests were carried out.
#[test]
fn after_a_snapshot_clients_are_let_go() {
    let (mut c, [(_, session), _]) = with_clients();
    c.cut = BTreeSet::from([(3, 1), (1, 3)]);
    c.create(1, session, 1, "/a");
    c.history = Limits { count_min: 0, bytes_max: 0 };
    c.kill(2);
    c.start(2);
    settle(&mut c);
    c.write(2, "/b");
    c.write(2, "/c");
    c.kill(3);
    c.cut.clear();
    settle(&mut c);
    assert_eq!((c.leader(), c.servers[&1].unserved), (2, 1));
    assert_eq!(results(&c, 1), []);
    c.assert_agreement();
}

#[test]
fn a_stopping_leader_costs_the_clients_of_others_nothing() {
    let (mut c, clients) = with_clients();
    for (id, session) in clients {
        c.create(id, session, 1, &format!("/before_{id}"));
    }
    c.event(3, Event::Leave);
    for (id, session) in clients {
        c.create(id, session, 2, &format!("/after_{id}"));
    }
    c.deliver_all();
    settle(&mut c);
    assert_eq!(c.leader(), 2);
    for (id, _) in &clients {
        assert_eq!(results(&c, *id), [(1, true), (2, true)], "server {id}");
    }
    assert_kept(&c);
}

/// The client of the old connection goes on at another server, and the next leader knows nothing of that.
#[test]
fn requests_of_closed_connections_are_dropped() {
    for is_closed_before in [true, false] {
        let (mut c, [(_, session), _]) = with_clients();
        c.cut.insert((1, 3));
        c.create(1, session, 1, "/too_late");
        c.deliver_all();
        let close = |c: &mut Cluster| c.event(1, Event::Request(OrderingRequest::Disconnected(CNXN)));
        if is_closed_before {
            close(&mut c);
            c.event(1, Event::Tick);
        }
        c.kill(3);
        if !is_closed_before {
            close(&mut c);
        }
        c.cut.clear();
        settle(&mut c);
        c.assert_everywhere("/too_late", false);
        assert!(c.servers[&1].serving.is_some() && results(&c, 1).is_empty());
    }
}

/// The network between the client and its server was cut too, so the connection seems to be open.
#[test]
fn a_client_that_has_gone_on_elsewhere_is_let_go_without_its_old_requests() {
    let (mut c, [(_, session), _]) = with_clients();
    c.cut = BTreeSet::from([(1, 3), (3, 1)]);
    c.create(1, session, 1, "/too_late");
    c.deliver_all();
    let password = crate::session::password(session).to_vec();
    c.event(2, Event::Request(OrderingRequest::Attach { cnxn: CNXN, session, timeout_ms: 30_000, password }));
    c.deliver_all();
    c.create(2, session, 2, "/new");
    c.deliver_all();
    assert_eq!(results(&c, 2), [(2, true)]);
    c.kill(3);
    c.cut.clear();
    settle(&mut c);
    c.assert_everywhere("/new", true);
    c.assert_everywhere("/too_late", false);
    assert!(c.servers[&1].ordering_replies.iter().any(|answer| matches!(answer, OrderingReply::Moved(CNXN))));
    assert_kept(&c);
}

#[test]
fn handshakes_and_syncs_wait_for_the_next_leader() {
    let (mut c, [(_, session), _]) = with_clients();
    c.cut.insert((1, 3));
    let other = CnxnId { slot: 8, ..CNXN };
    let password = crate::session::password(session).to_vec();
    c.event(1, Event::Request(OrderingRequest::OpenSession { cnxn: other, timeout_ms: 30_000, session: None }));
    c.event(
        1,
        Event::Request(OrderingRequest::Sync { cnxn: CNXN, forward: Some(Box::new((session, 1, Bytes::new()))) }),
    );
    c.event(1, Event::Request(OrderingRequest::Attach { cnxn: CNXN, session, timeout_ms: 30_000, password }));
    c.deliver_all();
    c.kill(3);
    c.cut.clear();
    settle(&mut c);
    let ordering_replies = &c.servers[&1].ordering_replies;
    assert!(
        matches!(ordering_replies[..], [OrderingReply::Synced(CNXN), OrderingReply::Attached { session: Some(_), .. }]),
        "{ordering_replies:?}"
    );
    assert_eq!(c.servers[&1].peer().state().unwrap().0.sessions().len(), 3);
    assert_kept(&c);
}

/// Server 1 loses its connection to a leader that goes on, and connects again.
pub(super) fn hang_up_on(c: &mut Cluster, learner: i64) {
    for link in c.links.values_mut().filter(|link| link.learner == learner) {
        link.open = false;
    }
    c.hang_up();
    settle(c);
}

/// The leader has proposed the write, and nothing is committed yet. `hears` tells whether server 1 has the proposal.
#[track_caller]
fn a_write_is_done_once(hears: bool) {
    let (mut c, [(_, session), _]) = with_clients();
    for id in [2, 3] {
        c.server(id).disk_stuck = true;
    }
    if !hears {
        c.cut.insert((3, 1));
    }
    c.create_as(1, session, 1, "/n-", 2);
    c.deliver_all();
    c.cut.clear();
    hang_up_on(&mut c, 1);
    assert_eq!((c.leader(), results(&c, 1)), (3, vec![]));
    for id in [2, 3] {
        c.server(id).disk_stuck = false;
    }
    c.create(1, session, 2, "/next");
    c.deliver_all();
    assert_eq!(results(&c, 1), [(1, true), (2, true)]);
    c.assert_everywhere("/n-0000000000", true);
    c.assert_everywhere("/n-0000000001", false);
    assert_kept(&c);
}

#[test]
fn a_leader_that_continues_does_not_repeat_what_it_has_proposed() {
    a_write_is_done_once(true);
    a_write_is_done_once(false);
}

/// An observer gets no proposals. So it cannot know what the leader does with its clients' writes.
#[test]
fn an_observer_that_returns_to_its_leader_repeats_no_write() {
    let mut c = Cluster::new(&THREE.replace("version", "server.4=h:7:8:observer\nversion"));
    for id in 1..=4 {
        c.start(id);
    }
    c.run(2);
    let session = c.open_session(4);
    for id in [1, 2] {
        c.server(id).disk_stuck = true;
    }
    c.create_as(4, session, 1, "/n-", 2);
    c.deliver_all();
    hang_up_on(&mut c, 4);
    let is_closed = |answer: &OrderingReply| matches!(answer, OrderingReply::Undecided(CNXN));
    assert!(c.servers[&4].ordering_replies.iter().any(is_closed), "{:?}", c.servers[&4].ordering_replies);
    for id in [1, 2] {
        c.server(id).disk_stuck = false;
    }
    c.deliver_all();
    c.assert_everywhere("/n-0000000000", true);
    c.assert_everywhere("/n-0000000001", false);
}

/// Apache's leader goes on with the requests that it has got, and nobody can tell which ones these are before they are
/// proposed. And it refuses all writes of a session until the server has told it over the new connection that the
/// session is there. `arrives` tells whether the leader gets the request, and proposes it.
#[track_caller]
fn apaches_leader_continues(arrives: bool) {
    let mut c = Cluster::three();
    c.strangers.insert(3);
    c.run(2);
    let session = c.open_session(1);
    let other = CnxnId { slot: 8, ..CNXN };
    c.event(1, Event::Request(OrderingRequest::OpenSession { cnxn: other, timeout_ms: 30_000, session: None }));
    c.deliver_all();
    c.server(1).ordering_replies.clear();
    for id in [2, 3] {
        c.server(id).disk_stuck = true;
    }
    c.cut.insert(if arrives { (3, 1) } else { (1, 3) });
    c.create(1, session, 1, "/a");
    c.deliver_all();
    for link in c.links.values_mut().filter(|link| link.learner == 1) {
        link.open = false;
    }
    c.hang_up();
    c.cut.clear();
    let mut revalidations = 0;
    for _ in 0..3 {
        c.elect();
        while c.flush() | c.deliver() {
            let sent = c.on_the_way(1, true);
            revalidations =
                revalidations.max(sent.iter().filter(|packet| packet.kind == PacketKind::Revalidate).count());
        }
    }
    for id in [2, 3] {
        c.server(id).disk_stuck = false;
    }
    c.deliver_all();
    assert_eq!((c.leader(), revalidations), (3, usize::from(arrives)), "the idle connection claims nothing");
    let ordering_replies = &c.servers[&1].ordering_replies;
    assert!(
        if arrives {
            ordering_replies.is_empty()
        } else {
            matches!(ordering_replies[..], [OrderingReply::Undecided(CNXN)])
        },
        "{ordering_replies:?}"
    );
    assert_eq!(results(&c, 1), if arrives { vec![(1, true)] } else { vec![] });
    c.assert_everywhere("/a", arrives);
    assert_kept(&c);
}

#[test]
fn apaches_leader_that_continues_costs_only_those_whose_writes_it_may_have() {
    apaches_leader_continues(true);
    apaches_leader_continues(false);
}

/// Server 3 leads and loses its followers. A client here waits for a write that the others have not got.
fn a_leader_loses_its_followers() -> (Cluster, SessionId) {
    let mut c = Cluster::three();
    c.run(2);
    let session = c.open_session(3);
    let other = CnxnId { slot: 8, ..CNXN };
    c.event(3, Event::Request(OrderingRequest::OpenSession { cnxn: other, timeout_ms: 30_000, session: None }));
    c.deliver_all();
    for id in [1, 2] {
        c.server(id).disk_stuck = true;
    }
    c.create(3, session, 1, "/a");
    c.deliver_all();
    for id in [1, 2] {
        c.kill(id);
        c.server(id).disk_stuck = false;
    }
    while c.servers[&3].serving.is_some() {
        c.now = c.now.after_ms(TICK_MS / 4);
        c.event(3, Event::Tick);
    }
    assert!(c.servers[&3].held.is_some());
    let new = CnxnId { slot: 9, ..CNXN };
    c.event(3, Event::Request(OrderingRequest::OpenSession { cnxn: new, timeout_ms: 30_000, session: None }));
    c.create(3, session, 2, "/b");
    c.event(
        3,
        Event::Request(OrderingRequest::Sync { cnxn: CNXN, forward: Some(Box::new((session, 3, Bytes::new()))) }),
    );
    (c, session)
}

#[test]
fn a_leader_that_leads_again_keeps_its_clients() {
    let (mut c, session) = a_leader_loses_its_followers();
    for id in [1, 2] {
        c.start(id);
    }
    settle(&mut c);
    assert_eq!(c.leader(), 3);
    c.create(3, session, 4, "/c");
    c.deliver_all();
    assert_eq!((results(&c, 3), c.servers[&3].unserved), (vec![(1, true), (2, true), (4, true)], 0));
    assert!(c.servers[&3].ordering_replies.iter().any(|answer| matches!(answer, OrderingReply::Synced(CNXN))));
    let sessions = c.servers[&3].peer().state().unwrap().0.sessions();
    assert!(sessions.len() == 3 && sessions.keys().all(|session| session.0 >> 56 == 3), "{sessions:?}");
    c.assert_everywhere("/a", true);
    c.assert_agreement();
}

/// Its last write is cut from the log.
#[test]
fn a_leader_that_follows_sends_its_lost_writes_to_the_next() {
    let (mut c, _) = a_leader_loses_its_followers();
    c.cut = BTreeSet::from([(1, 3), (2, 3), (3, 1), (3, 2)]);
    for id in [1, 2] {
        c.start(id);
    }
    settle(&mut c);
    c.cut.clear();
    settle(&mut c);
    assert_eq!((c.leader(), c.modes()[2]), (2, (3, Some(Mode::Following))));
    assert_eq!((results(&c, 3), c.servers[&3].unserved), (vec![(1, true), (2, true)], 0));
    assert!(!has_closed(&c, 3));
    c.assert_everywhere("/a", true);
    c.assert_agreement();
}

fn has_closed(c: &Cluster, id: i64) -> bool {
    c.servers[&id]
        .ordering_replies
        .iter()
        .any(|it| matches!(it, OrderingReply::Close(CNXN) | OrderingReply::Undecided(CNXN)))
}

/// Server 3 is cut off, and orders what its client asks. The others replace it and commit more. Then it hears of that.
fn a_leader_is_falsely_suspected(
    submit: impl Fn(&mut Cluster, SessionId),
    meanwhile: impl Fn(&mut Cluster, SessionId),
) -> Cluster {
    let mut c = Cluster::three();
    c.run(2);
    let session = c.open_session(3);
    c.cut.extend([(3, 1), (3, 2)]);
    submit(&mut c, session);
    c.deliver_all();
    let serving = c.server(3).serving.take();
    for id in [1, 2] {
        c.event(id, Event::LeaderSuspected(ServerId(3)));
    }
    c.hang_up();
    c.cut.clear();
    settle(&mut c);
    c.write(1, "/meanwhile");
    meanwhile(&mut c, session);
    c.server(3).serving = serving;
    c.event(3, Event::LeaderSuspected(ServerId(3)));
    settle(&mut c);
    assert_eq!((c.leader(), c.modes()[2], c.servers[&3].unserved), (2, (3, Some(Mode::Following)), 0));
    c.assert_agreement();
    c
}

fn two_writes(c: &mut Cluster, session: SessionId) {
    c.create(3, session, 1, "/a");
    c.create(3, session, 2, "/a/b");
}

#[test]
fn a_falsely_suspected_leader_keeps_its_clients_and_their_writes() {
    let c = a_leader_is_falsely_suspected(two_writes, |_, _| {});
    assert_eq!((results(&c, 3), has_closed(&c, 3)), (vec![(1, true), (2, true)], false));
}

#[test]
fn a_replaced_leader_repeats_no_write_of_a_client_that_has_left() {
    let moves = |c: &mut Cluster, session| {
        let password = crate::session::password(session).to_vec();
        c.event(1, Event::Request(OrderingRequest::Attach { cnxn: CNXN, session, timeout_ms: 30_000, password }));
        c.deliver_all();
    };
    a_leader_is_falsely_suspected(two_writes, moves).assert_everywhere("/a", false);
    // Its tail has the move, so the history tells it nothing about the old connection.
    let moves_at_once = |c: &mut Cluster, session| {
        two_writes(c, session);
        let link = *c.links.iter().find(|(_, link)| link.learner == 1).unwrap().0;
        let data = quorum::Revalidation { session, timeout_ms: 30_000, sends_fence: true }.encode();
        c.event(3, Event::Packet(link, Packet::with(PacketKind::Revalidate, Zxid(-1), data)));
    };
    assert!(has_closed(&a_leader_is_falsely_suspected(moves_at_once, moves), 3));
    let leaves = |c: &mut Cluster, _| c.event(3, Event::Request(OrderingRequest::Disconnected(CNXN)));
    a_leader_is_falsely_suspected(two_writes, leaves).assert_everywhere("/a", false);
}

/// A request that Apache's leader cannot read is not sent on, and no later write may overtake it.
#[test]
fn a_replaced_leader_closes_a_connection_whose_request_it_cannot_repeat() {
    let submit = |c: &mut Cluster, session| {
        c.submit(3, session, 1, OpCode::Create, &[]);
        c.create(3, session, 2, "/a");
    };
    let c = a_leader_is_falsely_suspected(submit, |_, _| {});
    assert_eq!((results(&c, 3), has_closed(&c, 3)), (vec![], true));
    c.assert_everywhere("/a", false);
}

/// Without the failure detector, this server would not have left its leader.
#[test]
fn after_a_suspicion_clients_wait_for_a_leader_until_sync_limit() {
    let (mut c, _) = with_clients();
    c.cut.extend([(1, 3), (1, 2)]);
    c.event(1, Event::LeaderSuspected(ServerId(3)));
    c.run(16);
    assert_eq!(c.servers[&1].unserved, 0);
    c.run(5);
    assert_eq!(c.servers[&1].unserved, 1);
}

#[test]
fn an_election_counts_as_slow_while_a_follower_that_it_needs_is_slow() {
    let mut c = Cluster::three();
    c.run(2);
    for (slow_writes, afterwards_ms) in [(1, 0), (2, 4 * TICK_MS / 2)] {
        for _ in 0..slow_writes {
            c.server(1).disk_stuck = true;
            c.open_session(2);
            c.run(2);
            assert_eq!(c.servers[&3].election_ms, 4 * TICK_MS / 2);
            c.server(1).disk_stuck = false;
            c.run(1);
        }
        assert_eq!(c.servers[&3].election_ms, afterwards_ms, "after {slow_writes} slow writes");
        c.open_session(2);
        c.run(1);
        assert_eq!(c.servers[&3].election_ms, 0);
    }
}
