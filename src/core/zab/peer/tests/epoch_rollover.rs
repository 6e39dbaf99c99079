//! Epoch rollover (`docs/internals/decisions/0006-next-epoch.md`).

use super::observer_masters::{FIVE, master, started};
use super::*;
use crate::zab::peer::epoch_rollover::WAITING_MAX;
use crate::zab::peer::shutdown::DRAIN_TIMEOUT_MS;

fn replies(c: &Cluster, id: i64) -> Vec<i32> {
    c.servers[&id].replies.iter().map(|(xid, _)| *xid).collect()
}

fn links(c: &Cluster) -> Vec<LearnerLinkId> {
    c.links.keys().copied().collect()
}

/// The epoch of the last transaction that clients of this server see.
fn shown(c: &Cluster, id: i64) -> u32 {
    c.servers[&id].serving.as_ref().expect("it serves").1.zxid().epoch()
}

/// The two epochs on disk, and the one that the election answers with.
fn follows(c: &Cluster, id: i64) -> [u32; 3] {
    let (accepted, current) = c.epochs(id);
    [accepted.0, current.0, c.servers[&id].voted_epoch.0]
}

/// Three servers whose epochs are full after the third transaction. The first one opened a session at server `at`.
fn almost_full(at: i64) -> (Cluster, SessionId) {
    let mut c = Cluster::three_with(3);
    c.run(2);
    let session = c.open_session(at);
    (c, session)
}

#[test]
fn clients_do_not_notice_a_new_epoch() {
    let mut c = Cluster::three_with(5);
    c.run(2);
    let elections = c.elections;
    let before = links(&c);
    let sessions = [1, 2, 3].map(|id| c.open_session(id));
    for xid in 1..=20 {
        for (id, session) in (1..).zip(sessions) {
            c.create(id, session, xid, &format!("/{id}_{xid}"));
        }
        c.run(1);
    }
    let epoch = shown(&c, 3);
    assert!(epoch > 5, "{epoch}");
    for id in 1..=3 {
        assert_eq!(replies(&c, id), (1..=20).collect::<Vec<_>>());
        assert!(c.servers[&id].ordering_replies.is_empty(), "{:?}", c.servers[&id].ordering_replies);
        assert_eq!(follows(&c, id)[..2], follows(&c, id)[1..]);
        assert!(follows(&c, id)[0] >= epoch);
        c.assert_everywhere(&format!("/{id}_20"), true);
    }
    assert_eq!((c.leader(), c.elections, links(&c)), (3, elections, before));
    c.assert_agreement();
    // The data on disk is still valid.
    c.kill(3);
    c.run(4);
    let session = c.open_session(1);
    c.create(1, session, 1, "/after");
    c.deliver_all();
    assert!(shown(&c, 1) > epoch);
    c.assert_everywhere("/after", true);
    c.assert_agreement();
}

#[test]
fn requests_between_two_epochs_wait_and_keep_their_order() {
    let (mut c, session) = almost_full(1);
    let own = c.open_session(3);
    for id in [1, 2] {
        c.server(id).epochs_stuck = true;
    }
    c.create(1, session, 1, "/last");
    c.deliver_all();
    assert_eq!((replies(&c, 1), c.epochs(3)), (vec![1], (Epoch(2), Epoch(2))));
    for xid in 1..=3 {
        c.create(3, own, xid, "/once");
        c.create(1, session, 1 + xid, &format!("/{xid}"));
    }
    c.run(1);
    let logged = c.servers[&3].disk.log.last().expect("the epoch is full").0;
    assert_eq!((logged, follows(&c, 3)), (Zxid(1 << 32 | 3), [2, 2, 1]), "nobody else follows the next epoch yet");
    c.save_epochs(2);
    c.deliver_all();
    assert!(follows(&c, 3)[2] > 1, "two of three do");
    let outcomes: Vec<bool> =
        c.servers[&3].replies.iter().map(|(_, outcome)| matches!(outcome, Outcome::Created { .. })).collect();
    assert_eq!((replies(&c, 3), outcomes), (vec![1, 2, 3], vec![true, false, false]));
    c.save_epochs(1);
    c.deliver_all();
    assert_eq!(replies(&c, 1), [1, 2, 3, 4]);
    c.assert_agreement();
}

/// A quorum may have committed transactions that are not in the leader's own log yet. If the leader saved the next
/// epoch first, it would win an election against servers with those transactions.
#[test]
fn a_leader_makes_its_log_durable_before_the_next_epoch() {
    let (mut c, session) = almost_full(1);
    c.server(3).disk_stuck = true;
    c.create(1, session, 1, "/a");
    c.create(1, session, 2, "/acknowledged");
    c.deliver_all();
    assert_eq!(replies(&c, 1), [1, 2]);
    assert_eq!(follows(&c, 3), [1, 1, 1]);
    c.kill(3);
    c.kill(2);
    c.server(3).disk_stuck = false;
    c.start(3);
    c.run(4);
    c.assert_everywhere("/acknowledged", true);
    assert_eq!(c.leader(), 1);
}

/// The same for a follower. Transactions of the next epoch wait until it has saved that epoch.
#[test]
fn a_follower_saves_its_history_then_the_next_epoch_then_its_transactions() {
    let (mut c, session) = almost_full(2);
    c.server(1).disk_stuck = true;
    for xid in 1..=3 {
        c.create(2, session, xid, &format!("/{xid}"));
        c.deliver_all();
    }
    assert_eq!((follows(&c, 2), follows(&c, 1)), ([2, 2, 2], [1, 1, 1]));
    assert_eq!(replies(&c, 2), [1, 2, 3], "two of three go on");
    assert!(c.servers[&1].unflushed().iter().all(|(zxid, _)| zxid.epoch() == 1), "{:?}", c.servers[&1].unflushed());
    c.server(1).epochs_stuck = true;
    c.server(1).disk_stuck = false;
    c.deliver_all();
    assert_eq!(c.servers[&1].disk.log.last().expect("it has the old epoch").0, Zxid(1 << 32 | 3));
    assert_eq!(follows(&c, 1), [1, 1, 1]);
    c.save_epochs(1);
    c.deliver_all();
    assert_eq!(follows(&c, 1), [2, 2, 2]);
    c.assert_agreement();
}

#[test]
fn a_follower_with_a_hanging_disk_between_two_epochs_stays_connected() {
    let (mut c, session) = almost_full(1);
    c.server(1).epochs_stuck = true;
    let before = links(&c);
    c.create(1, session, 1, "/a");
    c.create(1, session, 2, "/b");
    c.deliver_all();
    assert_eq!((follows(&c, 2), follows(&c, 1)), ([2, 2, 2], [1, 1, 1]));
    // Longer than `syncLimit`, and longer than the session timeout of its client.
    for _ in 0..80 {
        let now = c.now;
        c.event(1, Event::Request(OrderingRequest::Touch(vec![(session, now)])));
        c.run(1);
    }
    assert_eq!((links(&c), c.modes()[0]), (before, (1, Some(Mode::Following))));
    c.save_epochs(1);
    c.create(1, session, 3, "/c");
    c.deliver_all();
    assert!(matches!(c.servers[&1].replies.last(), Some((3, Outcome::Created { .. }))), "{:?}", c.servers[&1].replies);
    c.assert_agreement();
}

#[test]
fn a_leader_that_loses_its_quorum_between_two_epochs_gives_up_in_time() {
    let (mut c, session) = almost_full(3);
    for id in [1, 2] {
        c.server(id).epochs_stuck = true;
    }
    c.create(3, session, 1, "/a");
    c.create(3, session, 2, "/b");
    c.create(3, session, 3, "/never");
    c.deliver_all();
    c.create(3, session, 4, "/never");
    c.run(20);
    assert_eq!(c.leader(), 3, "`syncLimit` is not over");
    c.run(2);
    assert_eq!(c.modes()[2], (3, None));
    for id in [1, 2] {
        c.save_epochs(id);
    }
    c.run(8);
    c.assert_everywhere("/b", true);
    assert!(follows(&c, c.leader())[0] > 2, "somebody may have followed the second epoch");
    c.assert_agreement();
}

/// The server may have accepted the same epoch from another leader before, and both leaders would have a quorum.
#[test]
fn a_server_that_joins_between_two_epochs_does_not_count() {
    for leader_is_saving in [true, false] {
        let (mut c, session) = almost_full(3);
        c.kill(1);
        let stuck = if leader_is_saving { 3 } else { 2 };
        c.server(stuck).epochs_stuck = true;
        for xid in 1..=3 {
            c.create(3, session, xid, &format!("/{xid}"));
            c.deliver_all();
        }
        c.start(1);
        c.run(2);
        assert_eq!((replies(&c, 3), c.modes()[0]), (vec![1, 2], (1, None)), "{leader_is_saving}");
        assert_eq!(c.epochs(1).1, if leader_is_saving { Epoch(1) } else { Epoch(2) });
        c.save_epochs(stuck);
        c.run(1);
        assert_eq!((replies(&c, 3), c.modes()[0]), (vec![1, 2, 3], (1, Some(Mode::Following))));
        assert_eq!((follows(&c, 1), c.leader()), ([2, 2, 2], 3));
        c.assert_agreement();
    }
}

/// Its disk takes longer for the first epoch than the others need for two more and their transactions.
#[test]
fn a_learner_during_synchronisation_follows_all_epochs() {
    let (mut c, session) = almost_full(3);
    c.kill(1);
    c.server(1).epochs_stuck = true;
    c.start(1);
    c.run(1);
    let before = links(&c);
    for xid in 1..=8 {
        c.create(3, session, xid, &format!("/{xid}"));
        c.deliver_all();
    }
    assert_eq!((shown(&c, 3), c.modes()[0]), (3, (1, None)));
    c.save_epochs(1);
    c.deliver_all();
    assert_eq!((links(&c), c.modes()[0]), (before, (1, Some(Mode::Following))));
    assert_eq!([1, 2, 3].map(|id| follows(&c, id)), [[4, 4, 4]; 3]);
    c.write(1, "/9");
    c.assert_agreement();
    // Everything that it has acknowledged is in its log.
    let data_tree = c.servers[&1].disk.state();
    assert!(data_tree.tree().get("/8").is_some());
}

/// Its answer would still be for the old epoch, so the leader waits for it, up to a limit.
#[test]
fn a_leader_waits_for_an_answer_to_the_old_epoch_then_ends_the_link() {
    for in_time in [true, false] {
        let (mut c, session) = almost_full(3);
        c.create(3, session, 1, "/a");
        c.deliver_all();
        c.kill(1);
        c.start(1);
        c.elect();
        let link = *c.links.iter().find(|(_, link)| link.learner == 1).expect("it has connected").0;
        c.deliver_one(link, true);
        c.create(3, session, 2, "/b");
        let others: Vec<LearnerLinkId> = links(&c).into_iter().filter(|other| *other != link).collect();
        let among_others = |c: &mut Cluster| {
            for _ in 0..20 {
                c.flush();
                for link in &others {
                    c.deliver_one(*link, true);
                    c.deliver_one(*link, false);
                }
            }
        };
        among_others(&mut c);
        assert_eq!((follows(&c, 3), c.links[&link].open), ([1, 1, 1], true));
        if !in_time {
            c.now = c.now.after_ms(DRAIN_TIMEOUT_MS);
            c.event(3, Event::Tick);
            among_others(&mut c);
            assert_eq!((follows(&c, 3), c.links[&link].open), ([2, 2, 2], false));
        }
        // Without another election.
        c.deliver_all();
        assert_eq!(c.modes()[0], (1, in_time.then_some(Mode::Following)));
        c.run(2);
        assert_eq!((follows(&c, 1), c.leader()), ([2, 2, 2], 3));
        c.assert_agreement();
    }
}

#[test]
fn observers_of_a_follower_get_an_epoch_before_its_transactions() {
    let observing = ObserverSettings { masters: true, ..ObserverSettings::default() };
    let mut c = started(Cluster { observing, last_counter: 4, ..Cluster::new(FIVE) });
    let session = c.open_session(4);
    let before = links(&c);
    let master = master(&c, 4);
    for xid in 1..=20 {
        // It saves the epoch later than the others, and then gets many transactions at once.
        c.server(master).epochs_stuck = xid % 5 != 0;
        if xid % 5 == 0 {
            c.save_epochs(master);
        }
        c.create(4, session, xid, &format!("/{xid}"));
        c.deliver_all();
    }
    c.deliver_all();
    assert_eq!(links(&c), before);
    assert_eq!(replies(&c, 4), (1..=20).collect::<Vec<_>>());
    assert!(shown(&c, 4) > 4);
    for id in [4, 5] {
        assert_eq!(follows(&c, id), follows(&c, 3), "server {id}");
    }
    c.assert_agreement();
}

/// An Apache observer accepts a transaction of a later epoch, but cannot start with it, because the epoch in its file
/// is older.
#[test]
fn an_observer_that_cannot_change_epochs_reconnects() {
    let observing = ObserverSettings { masters: true, ..ObserverSettings::default() };
    let mut c = Cluster { observing, last_counter: 4, ..Cluster::new(FIVE) };
    c.strangers.insert(4);
    let mut c = started(c);
    let link = |c: &Cluster, id: i64| c.links.iter().find(|(_, link)| link.learner == id).map(|(id, _)| *id);
    let before = link(&c, 4);
    let other = link(&c, 5);
    let session = c.open_session(3);
    for xid in 1..=4 {
        c.create(3, session, xid, &format!("/{xid}"));
    }
    c.run(8);
    assert!(link(&c, 4).is_some() && link(&c, 4) != before && link(&c, 5) == other);
    assert_eq!((c.leader(), follows(&c, 4)), (3, [2, 2, 2]));
    c.assert_agreement();
}

/// One of five servers is Apache's, so the leader gives up leadership, with a successor and without an election.
#[test]
fn a_full_epoch_with_an_apache_follower_ends_in_a_leader_transfer() {
    let mut c = Cluster::new(&FIVE.replace("observer", "participant"));
    c.last_counter = 5;
    c.strangers.insert(1);
    for id in 1..=5 {
        c.start(id);
    }
    c.run(2);
    let session = c.open_session(2);
    let elections = c.elections;
    for id in 1..=3 {
        c.server(id).disk_stuck = true;
    }
    for xid in 1..=4 {
        c.create(2, session, xid, &format!("/{xid}"));
    }
    c.deliver_all();
    c.create(2, session, 5, "/late");
    c.run(1);
    assert_eq!((c.leader(), replies(&c, 2)), (5, vec![]), "no quorum has them yet");
    c.server(2).disk_stuck = false;
    c.server(3).disk_stuck = false;
    c.server(1).disk_stuck = false;
    c.deliver_all();
    assert_eq!(replies(&c, 2), [1, 2, 3, 4], "what was accepted is answered");
    c.run(2);
    assert_eq!((c.leader(), c.elections - elections), (4, 1), "the one that could not be told looks for the leader");
    c.assert_everywhere("/4", true);
    assert_eq!(replies(&c, 2), [1, 2, 3, 4, 5], "the next leader gets the rest");
    c.assert_everywhere("/late", true);
    c.assert_agreement();
}

/// If too few servers understand HANDOVER, there is an election.
#[test]
fn a_full_epoch_with_too_many_apache_servers_ends_in_an_election() {
    let mut c = Cluster::three_with(3);
    c.strangers.extend([1, 2]);
    for id in [1, 2] {
        c.kill(id);
        c.start(id);
    }
    c.run(4);
    let leader = c.leader();
    let elections = c.elections;
    let session = c.open_session(leader);
    for xid in 1..=2 {
        c.create(leader, session, xid, &format!("/n{xid}"));
    }
    c.deliver_all();
    assert_eq!(c.servers[&leader].replies.len(), 2);
    c.run(4);
    assert!(c.elections > elections, "they vote");
    assert_eq!(c.epochs(c.leader()).1, Epoch(2));
    c.assert_everywhere("/n2", true);
    c.assert_agreement();
}

#[test]
fn a_leader_that_stops_between_two_epochs_finishes_the_change_first() {
    let (mut c, session) = almost_full(1);
    for id in [1, 2] {
        c.server(id).epochs_stuck = true;
    }
    for xid in 1..=3 {
        c.create(1, session, xid, &format!("/{xid}"));
        c.deliver_all();
    }
    c.event(3, Event::Leave);
    c.deliver_all();
    assert_eq!(c.leader(), 3);
    c.save_epochs(1);
    c.save_epochs(2);
    c.deliver_all();
    assert_eq!(replies(&c, 1), [1, 2, 3], "what waited is answered");
    assert!(c.servers[&3].peer().has_left());
    assert!(c.servers[&1].named.is_some());
}

#[test]
fn a_stopping_follower_logs_no_new_transactions() {
    let (mut c, session) = almost_full(3);
    c.server(1).disk_stuck = true;
    c.create(3, session, 1, "/acknowledged");
    c.deliver_all();
    c.event(1, Event::Leave);
    c.deliver_all();
    let kept = |c: &Cluster| c.servers[&1].unflushed().last().expect("its disk takes nothing").0;
    let last = kept(&c);
    // The second write fills the epoch. If the server saved the next epoch, its vote would claim transactions that it
    // lacks.
    c.create(3, session, 2, "/without_it");
    c.create(3, session, 3, "/next");
    c.deliver_all();
    assert_eq!((replies(&c, 3), kept(&c)), (vec![1, 2, 3], last));
    c.server(1).disk_stuck = false;
    c.deliver_all();
    assert!(c.servers[&1].peer().has_left());
    assert_eq!((c.servers[&1].disk.log.last().unwrap().0, c.epochs(1)), (last, (Epoch(1), Epoch(1))));
}

#[test]
fn a_leader_with_too_many_waiting_requests_gives_up() {
    let (mut c, session) = almost_full(3);
    for id in [1, 2] {
        c.server(id).epochs_stuck = true;
    }
    c.create(3, session, 1, "/a");
    c.create(3, session, 2, "/b");
    c.deliver_all();
    let syncs = |count| (0..count).map(|_| Event::Request(OrderingRequest::Sync { cnxn: CNXN, forward: None }));
    c.events(3, syncs(WAITING_MAX));
    assert_eq!(c.leader(), 3);
    c.events(3, syncs(1));
    assert_eq!(c.modes()[2], (3, None));
}

/// The last transaction of an epoch changes the configuration, which applies from the next epoch on.
#[test]
fn a_configuration_that_fills_an_epoch_comes_into_force_before_it_ends() {
    let mut c = Cluster { reconfig: true, last_counter: 2, ..Cluster::new(THREE) };
    for id in 1..=3 {
        c.start(id);
    }
    c.run(2);
    let session = c.open_session(3);
    c.server(3).config_stuck = true;
    assert_eq!(c.reconfigure(3, session, 1, "", "1"), None);
    c.create(3, session, 2, "/next");
    c.deliver_all();
    assert_eq!(follows(&c, 3), [1, 1, 1]);
    for _ in 0..2 {
        c.event(3, Event::Configured);
        c.deliver_all();
    }
    assert_eq!((replies(&c, 3), follows(&c, 3)), (vec![1, 2], [2, 2, 2]));
    assert_eq!(c.view.current().voters().collect::<Vec<_>>(), [2, 3].map(ServerId));
    c.assert_agreement();
}

/// A server that was alone in the next epoch returns to others, which have started another epoch with the same number.
#[test]
fn an_epoch_known_only_to_its_leader_is_used_again() {
    let (mut c, session) = almost_full(1);
    for id in [1, 2] {
        c.server(id).epochs_stuck = true;
    }
    c.create(1, session, 1, "/a");
    c.create(1, session, 2, "/b");
    c.deliver_all();
    assert_eq!(c.epochs(3), (Epoch(2), Epoch(2)));
    for id in 1..=3 {
        c.kill(id);
        c.server(id).epochs_stuck = false;
    }
    c.start(1);
    c.start(2);
    c.run(4);
    assert_eq!((c.leader(), follows(&c, 2)), (2, [2, 2, 2]));
    c.write(1, "/c");
    c.start(3);
    c.run(4);
    assert_eq!((c.leader(), c.modes()[2]), (2, (3, Some(Mode::Following))));
    c.assert_everywhere("/c", true);
    c.assert_agreement();
}

/// Both local sessions and those that became global continue.
#[test]
fn local_sessions_outlast_an_epoch() {
    let rules = local::LocalRules { upgrading: true };
    let mut c = Cluster { local_sessions: Some(rules), last_counter: 2, ..Cluster::new(THREE) };
    for id in 1..=3 {
        c.start(id);
    }
    c.run(2);
    for at in [1, 3] {
        c.event(at, Event::Request(OrderingRequest::OpenSession { cnxn: CNXN, timeout_ms: 30_000, session: None }));
        let ordering_replies = std::mem::take(&mut c.server(at).ordering_replies);
        let [OrderingReply::Replied(_, opened)] = &ordering_replies[..] else { panic!("{ordering_replies:?}") };
        let SessionChange::Opened { session, .. } = *opened.iter().next().unwrap().session else {
            panic!("{opened:?}")
        };
        for xid in 1..=5 {
            c.create(at, session, xid, &format!("/{at}_{xid}"));
            c.deliver_all();
        }
        c.create_as(at, session, 6, &format!("/{at}_mine"), 1);
        c.deliver_all();
        assert_eq!(replies(&c, at), [1, 2, 3, 4, 5, 6]);
        c.assert_everywhere(&format!("/{at}_mine"), true);
    }
    assert!(shown(&c, 1) > 4);
    c.assert_agreement();
}
