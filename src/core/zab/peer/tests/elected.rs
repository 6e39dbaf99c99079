//! Elected servers that cannot lead.

use super::*;

/// A firewall blocks the learner port of server 3, which has the best vote. Its election port works.
#[test]
fn a_server_that_nobody_reaches_does_not_stay_elected() {
    let mut c = Cluster::new(THREE);
    c.cut.extend([(1, 3), (2, 3)]);
    for id in 1..=3 {
        c.start(id);
    }
    c.run(3);
    assert_eq!(c.leader(), 2);
    // This also held back what server 2 sent to it.
    c.cut.clear();
    c.run(2);
    assert_eq!(c.modes()[2], (3, Some(Mode::Following)));
}

/// It was suspended just after the election: its kernel accepts connections. The others waited for `initLimit`.
#[test]
fn a_silent_leader_is_replaced() {
    for votes_are_late in [false, true] {
        let mut c = Cluster::new(THREE);
        c.votes_are_late = votes_are_late;
        c.cut.extend([(3, 1), (3, 2)]);
        for id in 1..=3 {
            c.start(id);
        }
        c.run(7);
        assert_eq!(c.leader(), 2);
        c.cut.clear();
        c.run(2);
        assert_eq!(c.modes()[2], (3, Some(Mode::Following)));
    }
}

/// It may be one of Apache's, which writes a snapshot before it says anything.
#[test]
fn a_silent_leader_is_kept_if_no_other_can_lead() {
    let mut c = Cluster::new(THREE);
    c.cut.insert((3, 1));
    for id in [1, 3] {
        c.start(id);
    }
    c.run(30);
    assert_eq!(c.elections, 2);
    c.cut.clear();
    c.run(1);
    assert_eq!(c.leader(), 3);
}

/// Server 3 cannot join a leader without a quorum, so both would wait for `initLimit`.
#[test]
fn a_winner_whose_voter_has_died_steps_down_when_another_one_looks() {
    let mut c = Cluster::new(THREE);
    c.start(2);
    c.server(2).looking = None;
    c.event(2, Event::Elected(ServerId(2), [1, 2].map(ServerId).into()));
    for (lost, steps_down) in [(BTreeSet::new(), false), ([ServerId(1)].into(), true)] {
        c.event(2, Event::VoterLooking(ServerId(3), None, lost));
        c.deliver_all();
        assert_eq!(c.server(2).looking.is_some(), steps_down);
    }
}

/// Server 1 has a longer list of voters, and needs the vote of server 3. That abstains while server 2 has a role.
#[test]
fn a_winner_whose_voter_does_not_connect_steps_down_when_another_one_looks() {
    let mut c = Cluster::new(THREE);
    c.start(2);
    c.server(2).looking = None;
    c.event(2, Event::Elected(ServerId(2), [1, 2].map(ServerId).into()));
    for (ms, steps_down) in [(1999, false), (1, true)] {
        c.now = c.now.after_ms(ms);
        c.event(2, Event::VoterLooking(ServerId(3), None, BTreeSet::new()));
        c.deliver_all();
        assert_eq!(c.server(2).looking.is_some(), steps_down);
    }
}

/// After their restart, they have accepted the epoch already, and do not count. All would wait for `initLimit`.
#[test]
fn a_winner_steps_down_when_the_acknowledgements_of_every_quorum_are_lost() {
    let mut c = Cluster::new(THREE);
    for id in 1..=3 {
        c.start(id);
    }
    for id in [1, 2] {
        c.server(id).epochs_stuck = true;
    }
    c.run(1);
    c.cut.extend([(1, 3), (2, 3)]);
    for id in [1, 2] {
        c.save_epochs(id);
        c.kill(id);
    }
    c.cut.clear();
    for (id, steps_down) in [(1, false), (2, true)] {
        c.start(id);
        c.server(id).looking = None;
        c.event(id, Event::Elected(ServerId(3), c.view.voters()));
        c.deliver_all();
        assert_eq!(c.server(3).looking.is_some(), steps_down);
    }
    c.run(2);
    assert!(c.servers.values().all(|server| server.serving.is_some()), "{:?}", c.modes());
}

/// The others need it, because only its log has the newest transaction. They try again, after growing pauses.
#[test]
fn a_server_with_the_newest_data_leads_once_it_is_reached() {
    let mut c = Cluster::three();
    c.run(2);
    c.kill(2);
    let session = c.open_session(3);
    c.server(1).disk_stuck = true;
    c.create(3, session, 1, "/newest");
    c.deliver_all();
    c.kill(1);
    c.kill(3);
    c.server(1).disk_stuck = false;
    c.cut.insert((1, 3));
    for id in [1, 3] {
        c.start(id);
    }
    c.run(4);
    assert!(c.servers.values().all(|server| server.serving.is_none()), "{:?}", c.modes());
    c.cut.clear();
    // At most `initLimit`, and most often much less.
    c.run(8);
    assert_eq!(c.leader(), 3);
    c.assert_everywhere("/newest", true);
}

/// A server without room for its epochs cannot lead. Neither can it follow, so it must not keep the others waiting.
#[test]
fn a_successor_with_a_full_disk_gives_up_at_once() {
    let mut c = Cluster::three();
    c.run(4);
    assert_eq!(c.leader(), 3);
    c.server(2).is_full = true;
    c.event(3, Event::Leave);
    c.run(1);
    c.kill(3);
    c.start(3);
    c.run(4);
    assert_eq!(c.leader(), 3);
    assert_eq!(c.modes()[1], (2, None));
    c.server(2).is_full = false;
    c.save_epochs(2);
    c.run(2);
    assert_eq!(c.modes()[1], (2, Some(Mode::Following)));
}

/// It must not answer a vote with LEADING in the moment before its process ends.
#[test]
fn a_leader_that_stops_resigns() {
    let mut c = Cluster::three();
    c.run(2);
    c.event(3, Event::Leave);
    c.run(1);
    assert_eq!(c.servers[&3].resignations, 1);
}

#[test]
fn only_a_follower_that_is_not_synchronized_leaves_a_leader_that_looks_again() {
    for is_synchronized in [false, true] {
        let mut c = Cluster::three();
        c.run(2);
        if !is_synchronized {
            c.kill(1);
            c.start(1);
            c.cut.insert((3, 1));
            c.elect();
        }
        c.event(1, Event::VoterLooking(ServerId(2), None, BTreeSet::new()));
        assert!(c.server(1).looking.is_none(), "that is not its leader");
        c.event(1, Event::VoterLooking(ServerId(3), None, BTreeSet::new()));
        assert_eq!(c.server(1).looking.is_none(), is_synchronized);
    }
}

/// Each waited for the other, and clients for both.
#[test]
fn a_leader_and_its_followers_save_epochs_at_the_same_time() {
    let mut c = Cluster::new(THREE);
    c.server(3).epochs_stuck = true;
    for id in 1..=3 {
        c.start(id);
    }
    c.run(1);
    let epochs = |c: &Cluster| [1, 3].map(|id| (c.epochs(id).0.0, c.epochs(id).1.0));
    assert_eq!(epochs(&c), [(1, 0), (0, 0)]);
    let save_once = |c: &mut Cluster| {
        let work = c.server(3).unsaved.take().expect("it saves its epochs");
        let event = c.work(3, work);
        c.event(3, event);
        c.deliver_all();
    };
    save_once(&mut c);
    assert_eq!(epochs(&c), [(1, 1), (1, 0)]);
    assert!(c.modes().iter().all(|(_, mode)| mode.is_none()), "it does not lead before its own epoch is durable");
    save_once(&mut c);
    assert_eq!((epochs(&c), c.leader()), ([(1, 1), (1, 1)], 3));
}
