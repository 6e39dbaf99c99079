//! Observers that learn from followers.

use super::*;
use crate::zab::masters::ObserverSettings;

pub(super) const FIVE: &str = "server.1=h:1:2:participant;2181\nserver.2=h:3:4:participant;2181\n\
                    server.3=h:5:6:participant;2181\nserver.4=h:7:8:observer;2181\nserver.5=h:9:10:observer;2181\n\
                    version=0";

fn five_with(observing: ObserverSettings, reconfig: bool) -> Cluster {
    started(Cluster { observing: ObserverSettings { masters: true, ..observing }, reconfig, ..Cluster::new(FIVE) })
}

pub(super) fn started(mut c: Cluster) -> Cluster {
    for id in 1..=5 {
        c.start(id);
    }
    for _ in 0..4000 {
        if c.modes().iter().all(|(_, mode)| mode.is_some()) {
            break;
        }
        c.run(1);
    }
    assert_eq!(c.leader(), 3);
    c
}

fn five() -> Cluster {
    five_with(ObserverSettings::default(), false)
}

/// The server that this one learns from, checked against its own status.
#[track_caller]
pub(super) fn master(c: &Cluster, id: i64) -> i64 {
    let masters: Vec<i64> = c.links.values().filter(|link| link.learner == id).map(|link| link.leader).collect();
    let reported = c.servers[&id].peer().master().map(|master| master.0);
    assert_eq!(masters, reported.into_iter().collect::<Vec<_>>());
    masters[0]
}

fn observers(c: &Cluster, id: i64) -> Option<usize> {
    c.servers[&id].peer().observers().map(|observers| observers.len())
}

#[test]
fn observers_learn_from_followers_not_from_the_leader() {
    let mut c = five();
    for observer in [4, 5] {
        assert_eq!(c.modes()[observer as usize - 1], (observer, Some(Mode::Observing)));
        assert!([1, 2].contains(&master(&c, observer)));
    }
    assert_eq!(observers(&c, 1).unwrap() + observers(&c, 2).unwrap(), 2);
    assert_eq!(observers(&c, 3), None);
    assert_eq!(c.servers[&3].peer().leader().unwrap().serving(), (2, 0));
    for at in [4, 3, 5] {
        let session = c.open_session(at);
        let path = format!("/by_{at}");
        c.create(at, session, 1, &path);
        c.create(at, session, 2, &path);
        c.deliver_all();
        let replies: Vec<bool> =
            c.servers[&at].replies.iter().map(|(_, it)| matches!(it, Outcome::Created { .. })).collect();
        assert_eq!(replies, [true, false], "it was asked for twice");
        c.assert_everywhere(&path, true);
    }
    c.assert_agreement();
}

/// Apache's observer master does not survive a forwarded write without permission.
#[test]
fn with_eager_acl_checks_observers_learn_from_the_leader() {
    let c = five_with(ObserverSettings { leader_only: true, ..ObserverSettings::default() }, false);
    assert_eq!([master(&c, 4), master(&c, 5)], [3, 3]);
    assert_eq!(observers(&c, 1), Some(0), "followers still serve Apache's observers");
}

/// An observer learns from servers that cannot start a later epoch for it, as a leader does for voters.
#[test]
fn an_observer_with_a_corrupt_epoch_still_follows() {
    let mut c = five();
    let elections = c.elections;
    for (observer, accepted) in [(4, Epoch(9)), (5, Epoch(1))] {
        c.kill(observer);
        c.server(observer).disk.epochs.accepted = accepted;
        c.start(observer);
    }
    c.run(10);
    assert!(c.modes()[3..].iter().all(|(_, mode)| *mode == Some(Mode::Observing)), "{:?}", c.modes());
    assert_eq!((c.epochs(4), c.epochs(5)), ((Epoch(9), Epoch(1)), (Epoch(1), Epoch(1))));
    assert_eq!(c.elections, elections + 2, "but for their own, nobody had to look for a leader");
}

/// After slow flushes, a quorum commits more transactions at once than are kept for returning learners.
#[test]
fn observers_get_large_batches_of_commits() {
    let history = Limits { count_min: 3, bytes_max: 0 };
    let observing = ObserverSettings { masters: true, ..ObserverSettings::default() };
    let mut c = started(Cluster { observing, history, ..Cluster::new(FIVE) });
    let session = c.open_session(3);
    c.deliver_all();
    let link = |c: &Cluster| c.links.iter().find(|(_, link)| link.learner == 4).map(|(id, _)| *id);
    let before = link(&c);
    let master = master(&c, 4);
    for id in [1, 2, 3].into_iter().filter(|id| *id != master) {
        c.server(id).disk_stuck = true;
    }
    for n in 0..10 {
        c.create(3, session, n + 1, &format!("/n{n}"));
    }
    c.deliver_all();
    assert!(c.servers[&4].serving.as_ref().unwrap().1.get("/n0").is_none(), "it waits for a quorum");
    c.server(3).disk_stuck = false;
    c.deliver_all();
    for id in [1, 2] {
        c.server(id).disk_stuck = false;
    }
    c.deliver_all();
    c.assert_everywhere("/n9", true);
    assert_eq!(link(&c), before, "it was not sent away");
    assert_eq!(c.servers[&master].peer().history.from(0).count(), 3);
}

/// The answer promises that earlier commits have arrived, so it must follow them on its way through the master.
#[test]
fn a_sync_is_answered_after_earlier_commits() {
    let mut c = five();
    let session = c.open_session(4);
    let leader = 3;
    let master = master(&c, 4);
    c.create(4, session, 1, "/before");
    c.deliver_all();
    let other = c.open_session(leader);
    // The commit waits for the followers.
    c.server(1).disk_stuck = true;
    c.server(2).disk_stuck = true;
    c.create(leader, other, 1, "/under_way");
    c.deliver_all();
    let forward = Some(Box::new((session, 2, Bytes::from_static(b"\0\0\0\x01/"))));
    c.event(4, Event::Request(OrderingRequest::Sync { cnxn: CNXN, forward }));
    c.deliver_all();
    assert!(c.servers[&4].ordering_replies.is_empty());
    c.server(1).disk_stuck = false;
    c.server(2).disk_stuck = false;
    // Each step delivers one buffer to the observer. The transaction must never be missing when the answer is there.
    for _ in 0..100 {
        c.flush();
        c.deliver();
        let synced = c.servers[&4].ordering_replies.iter().any(|answer| matches!(answer, OrderingReply::Synced(CNXN)));
        let shown = c.servers[&4].serving.as_ref().unwrap().1.get("/under_way").is_some();
        assert!(!synced || shown);
    }
    c.deliver_all();
    assert!(
        matches!(c.servers[&4].ordering_replies[..], [OrderingReply::Synced(CNXN)]),
        "{:?}",
        c.servers[&4].ordering_replies
    );
    assert!(c.servers[&master].ordering_replies.is_empty(), "it is nobody else's");
}

#[test]
fn a_session_moves_to_another_observer_and_stays_alive() {
    let mut c = five();
    let session = c.open_session(4);
    let attach = |c: &mut Cluster, at: i64, session: SessionId| {
        let password = crate::session::password(session).to_vec();
        c.event(at, Event::Request(OrderingRequest::Attach { cnxn: CNXN, session, timeout_ms: 30_000, password }));
        c.deliver_all();
        match std::mem::take(&mut c.server(at).ordering_replies)[..] {
            [OrderingReply::Attached { cnxn: CNXN, session }] => session,
            ref other => panic!("{other:?}"),
        }
    };
    assert_eq!(attach(&mut c, 5, session), Some(session));
    assert_eq!(attach(&mut c, 5, SessionId(0x77)), None);
    c.create_as(5, session, 1, "/mine", 1);
    for _ in 0..60 {
        let now = c.now;
        c.event(5, Event::Request(OrderingRequest::Touch(vec![(session, now)])));
        c.run(1);
    }
    c.assert_everywhere("/mine", true);
    c.run(100);
    c.assert_everywhere("/mine", false);
}

/// A client moves between an observer and its master. The server that had the session before must close it.
#[test]
fn a_session_moves_between_an_observer_and_its_master() {
    let mut c = five();
    let master = master(&c, 4);
    let session = c.open_session(master);
    for (before, at) in [(master, 4), (4, master), (master, 4)] {
        let password = crate::session::password(session).to_vec();
        c.event(at, Event::Request(OrderingRequest::Attach { cnxn: CNXN, session, timeout_ms: 30_000, password }));
        c.deliver_all();
        let ordering_replies = std::mem::take(&mut c.server(at).ordering_replies);
        assert!(
            matches!(ordering_replies[..], [OrderingReply::Attached { cnxn: CNXN, session: Some(_) }]),
            "{at}: {ordering_replies:?}"
        );
        let closed = std::mem::take(&mut c.server(before).ordering_replies);
        assert!(matches!(closed[..], [OrderingReply::Moved(CNXN)]), "{closed:?}");
        c.create(at, session, 1, &format!("/by_{at}"));
        c.deliver_all();
        c.assert_everywhere(&format!("/by_{at}"), true);
    }
}

/// The next master of the observer has served the client before, and does not know that it has moved.
#[test]
fn a_client_of_an_observer_can_write_after_its_master_has_changed() {
    let of_second = |c: &Cluster| [4, 5].into_iter().find(|observer| master(c, *observer) == 2);
    let started = (0..20).map(|seed| five_with(ObserverSettings { seed, ..ObserverSettings::default() }, false));
    let (mut c, at) = started.into_iter().find_map(|c| of_second(&c).map(|at| (c, at))).expect("masters are random");
    let session = c.open_session(1);
    let password = crate::session::password(session).to_vec();
    c.event(at, Event::Request(OrderingRequest::Attach { cnxn: CNXN, session, timeout_ms: 30_000, password }));
    c.deliver_all();
    assert!(matches!(c.server(at).ordering_replies[..], [OrderingReply::Attached { session: Some(_), .. }]));
    c.kill(3);
    c.run(8);
    assert_eq!((c.leader(), master(&c, at)), (2, 1));
    c.create(at, session, 1, "/still_here");
    c.deliver_all();
    assert!(matches!(c.servers[&at].replies[..], [(1, Outcome::Created { .. })]), "{:?}", c.servers[&at].replies);
    assert!(
        matches!(c.server(1).ordering_replies[..], [OrderingReply::Moved(CNXN)]),
        "the old connection has lost the session"
    );
}

/// To the leader, a request of an observer looks like one of the master's own clients. Only the master can tell that
/// the client had already moved.
#[test]
fn late_requests_of_an_observer_fail_after_the_session_has_moved_to_its_master() {
    let attach = |c: &mut Cluster, at: i64, session: SessionId| {
        let password = crate::session::password(session).to_vec();
        c.event(at, Event::Request(OrderingRequest::Attach { cnxn: CNXN, session, timeout_ms: 30_000, password }));
    };
    // The request reaches the master before or after the answer about the session.
    for known in [false, true] {
        let mut c = five();
        let session = c.open_session(4);
        let master = master(&c, 4);
        let link = *c.links.iter().find(|(_, link)| link.learner == 4).unwrap().0;
        c.create(4, session, 1, "/late");
        let late = std::mem::take(&mut c.links.get_mut(&link).unwrap().up);
        assert_eq!(late.len(), 1);
        attach(&mut c, master, session);
        if known {
            c.deliver_all();
        }
        c.links.get_mut(&link).unwrap().up.extend(late);
        c.deliver_one(link, true);
        c.deliver_all();
        let ordering_replies = std::mem::take(&mut c.server(master).ordering_replies);
        assert!(
            matches!(ordering_replies[..], [OrderingReply::Attached { session: Some(_), .. }, ..]),
            "{ordering_replies:?}"
        );
        c.assert_everywhere("/late", false);
        // Apache's observers need a transaction for the request. The new connection must not take that for a result.
        let log = &c.servers[&4].disk.log;
        assert!(log.iter().any(|(_, payload)| LoggedTxn::decode(payload).unwrap().header.cxid == 1));
        assert_eq!(matches!(ordering_replies[1..], [OrderingReply::Moved(CNXN)]), known, "{ordering_replies:?}");
        assert!(
            matches!(c.servers[&4].ordering_replies[..], [OrderingReply::Moved(CNXN)])
                && c.servers[&4].replies.is_empty()
        );
        if known {
            attach(&mut c, master, session);
            c.deliver_all();
        }
        c.create(master, session, 2, "/at_the_master");
        c.deliver_all();
        attach(&mut c, 4, session);
        c.deliver_all();
        c.create(4, session, 3, "/at_the_observer");
        c.deliver_all();
        assert!(matches!(c.servers[&4].replies[..], [(3, Outcome::Created { .. })]), "{:?}", c.servers[&4].replies);
        for path in ["/at_the_master", "/at_the_observer"] {
            c.assert_everywhere(path, true);
        }
        c.assert_agreement();
    }
}

/// Requests over the old connection reach the leader after the REVALIDATE of the session, over the same link.
#[test]
fn a_moving_session_belongs_to_its_new_connection_at_once() {
    let mut c = five();
    let session = c.open_session(1);
    let other = CnxnId { slot: 8, ..CNXN };
    let password = crate::session::password(session).to_vec();
    c.event(1, Event::Request(OrderingRequest::Attach { cnxn: other, session, timeout_ms: 30_000, password }));
    c.create(1, session, 1, "/late");
    c.deliver_all();
    let ordering_replies = std::mem::take(&mut c.server(1).ordering_replies);
    let [OrderingReply::Close(CNXN), OrderingReply::Close(CNXN), OrderingReply::Attached { cnxn, session: Some(_) }] =
        ordering_replies[..]
    else {
        panic!("{ordering_replies:?}");
    };
    assert_eq!(cnxn, other);
    c.assert_everywhere("/late", false);
}

#[test]
fn an_observer_whose_master_dies_finds_another() {
    let mut c = five();
    let session = c.open_session(4);
    c.create_as(4, session, 1, "/mine", 1);
    c.deliver_all();
    let before = master(&c, 4);
    c.kill(before);
    let writer = c.open_session(3);
    c.create(3, writer, 1, "/meanwhile");
    c.run(6);
    let other = 3 - before;
    assert_eq!((master(&c, 4), master(&c, 5)), (other, other));
    assert_eq!(observers(&c, other), Some(2));
    c.create(4, session, 2, "/after");
    c.deliver_all();
    for path in ["/mine", "/meanwhile"] {
        c.assert_everywhere(path, true);
    }
    c.assert_agreement();
    assert_eq!(c.leader(), 3, "nobody else was disturbed");
}

/// An observer that is far behind gets a snapshot from its master; one that is slightly behind gets the missing
/// transactions.
#[test]
fn an_observer_that_was_away_is_brought_up_to_date_by_its_master() {
    let observing = ObserverSettings { masters: true, ..ObserverSettings::default() };
    let history = Limits { bytes_max: 1 << 20, ..Limits::default() };
    let mut c = started(Cluster { observing, history, ..Cluster::new(FIVE) });
    c.kill(4);
    let session = c.open_session(1);
    c.create(1, session, 1, "/little");
    c.deliver_all();
    c.start(4);
    c.run(6);
    assert_eq!(c.servers[&4].disk.base.tree().zxid(), Zxid::ZERO, "no snapshot was taken over");
    c.assert_agreement();
    c.kill(4);
    for xid in 0..1000 {
        c.create(1, session, xid, &format!("/{xid:-^2000}"));
        c.deliver_all();
    }
    c.start(4);
    c.run(6);
    assert!(c.servers[&4].disk.base.tree().zxid() > Zxid::ZERO, "a snapshot was taken over");
    assert!([1, 2].contains(&master(&c, 4)));
    c.create(1, session, 2000, "/after");
    c.deliver_all();
    c.assert_everywhere("/after", true);
    c.assert_agreement();
}

#[test]
fn when_the_leader_is_lost_observers_find_followers_of_the_next() {
    let mut c = five();
    let session = c.open_session(5);
    c.kill(3);
    c.run(8);
    assert_eq!(c.leader(), 2);
    assert_eq!((master(&c, 4), master(&c, 5)), (1, 1));
    let again = c.open_session(4);
    c.create(4, again, 1, "/after");
    c.create(5, session, 1, "/moved_session");
    c.deliver_all();
    c.assert_everywhere("/after", true);
    c.assert_agreement();
}

#[test]
fn an_observer_that_reaches_no_follower_learns_from_the_leader() {
    let mut c = five();
    let follower = master(&c, 4);
    c.cut.extend([(4, 1), (4, 2), (1, 4), (2, 4)]);
    c.run(60);
    assert_eq!((c.modes()[3], master(&c, 4)), ((4, Some(Mode::Observing)), 3));
    assert_eq!(observers(&c, follower).unwrap() + observers(&c, 3 - follower).unwrap(), 1, "it was given up");
    c.assert_agreement();
}

#[test]
fn an_observer_waits_before_it_looks_for_the_leader_and_before_each_round() {
    let pauses = ObserverSettings {
        election_delay_ms: 100 * TICK_MS,
        reconnect_delay_ms: 100 * TICK_MS,
        ..ObserverSettings::default()
    };
    let mut c = five_with(pauses, false);
    let before = master(&c, 4);
    let elections = c.elections;
    c.kill(before);
    c.run(3);
    assert!(c.servers[&4].serving.is_none());
    assert_eq!(c.elections, elections, "it waits");
    c.run(2000);
    assert_eq!(master(&c, 4), 3 - before);
    assert!(c.elections > elections);
    c.assert_agreement();
}

#[test]
fn an_observer_master_refuses_followers_and_invalid_packets() {
    let mut c = five();
    let id = 1000;
    let info = |kind| {
        let info = crate::proto::quorum::LearnerInfo {
            sid: 9,
            protocol_version: crate::proto::quorum::PROTOCOL_VERSION,
            config_version: 0,
            kind: quorum::PeerKind::Apache,
            knows_batches: false,
            process: 0,
        };
        Packet::with(kind, Zxid::ZERO, info.encode())
    };
    let request = Packet::with(PacketKind::Request, Zxid(-1), &b"short"[..]);
    let stories = [
        vec![info(PacketKind::FollowerInfo)],
        vec![request.clone()],
        vec![info(PacketKind::ObserverInfo), request.clone()],
        vec![
            info(PacketKind::ObserverInfo),
            Packet::with(PacketKind::AckEpoch, Zxid::ZERO, &[255, 255, 255, 255][..]),
            Packet::bare(PacketKind::Ack, Zxid(1 << 32)),
            request,
        ],
    ];
    for (nth, story) in stories.into_iter().enumerate() {
        let id = id + nth as LearnerLinkId;
        c.links.insert(id, Link::new(id, 4, 1, 1 << 20));
        c.event(1, Event::LearnerConnected(id));
        let last = story.len() - 1;
        for (step, packet) in story.into_iter().enumerate() {
            assert!(c.links[&id].open, "story {nth}, step {step}");
            c.event(1, Event::Packet(id, packet));
        }
        assert!(!c.links[&id].open, "story {nth}, after step {last}");
        c.links.remove(&id);
    }
    c.run(2);
    assert_eq!(c.modes()[0], (1, Some(Mode::Following)));
    assert_eq!(c.leader(), 3);
}

/// Observers get the configuration through their masters (INFORMANDACTIVATE), and a promoted one follows the leader.
#[test]
fn an_observer_behind_a_follower_becomes_a_participant_by_a_reconfiguration() {
    let mut c = five_with(ObserverSettings::default(), true);
    let session = c.open_session(4);
    let outcome = c.reconfigure(4, session, 1, "server.4=h:7:8:participant;2181", "");
    assert!(matches!(outcome, Some(Outcome::Reconfigured { .. })), "{outcome:?}");
    let version = c.view.current().version();
    c.run(8);
    assert_eq!(c.modes()[3], (4, Some(Mode::Following)));
    assert_eq!(master(&c, 4), 3);
    assert_eq!(c.modes()[4], (5, Some(Mode::Observing)));
    let fifth = c.servers[&5].peer().view().current().version();
    assert_eq!(
        (version, fifth),
        (c.servers[&3].view.current().version(), version),
        "it is in force with observers too"
    );
    assert!(version > 0);
    c.assert_agreement();
}
