//! Synchronisation of servers that lack transactions, or have some that no other server has.

use super::*;
use crate::jute::Write as _;

#[test]
fn acknowledged_writes_survive_the_leader() {
    let mut c = Cluster::three();
    c.run(2);
    let session = c.open_session(1);
    c.create(1, session, 1, "/acknowledged");
    c.deliver_all();
    c.kill(3);
    c.run(4);
    assert_eq!(c.leader(), 2);
    c.assert_everywhere("/acknowledged", true);
    let session = c.open_session(1);
    c.create(1, session, 1, "/after");
    c.deliver_all();
    c.start(3);
    c.run(4);
    assert_eq!(c.modes()[2], (3, Some(Mode::Following)));
    c.assert_everywhere("/after", true);
    c.assert_agreement();
}

#[test]
fn an_uncommitted_transaction_of_a_lost_leader_is_truncated() {
    let mut c = Cluster::three();
    c.run(2);
    let session = c.open_session(3);
    for other in [1, 2] {
        c.cut.extend([(3, other), (other, 3)]);
    }
    c.create(3, session, 1, "/nobody_knows");
    c.deliver_all();
    assert_eq!(c.servers[&3].disk.log.len(), 2, "it is in the leader's log");
    c.run(30);
    assert_eq!(c.servers[&3].serving.as_ref().map(|(mode, _)| *mode), None, "a leader without a quorum steps down");
    assert_eq!(c.leader(), 2);
    let session = c.open_session(1);
    c.create(1, session, 1, "/known");
    c.deliver_all();
    c.cut.clear();
    // It may be waiting for learners as a leader.
    c.run(50);
    assert_eq!(c.modes()[2], (3, Some(Mode::Following)));
    c.assert_everywhere("/nobody_knows", false);
    c.assert_everywhere("/known", true);
    c.assert_agreement();
    assert_eq!(c.servers[&3].disk.state().tree().digest(), c.servers[&2].disk.state().tree().digest());
}

#[test]
fn a_fresh_server_gets_a_snapshot_and_starts_from_it() {
    let mut c = Cluster::new(THREE);
    c.history = Limits { bytes_max: 1 << 20, ..Limits::default() };
    for id in 1..=3 {
        c.start(id);
    }
    c.kill(1);
    c.run(2);
    let session = c.open_session(2);
    for xid in 0..1000 {
        c.create(2, session, xid, &format!("/{xid:-^2000}"));
        c.deliver_all();
    }
    c.start(1);
    c.run(2);
    assert_eq!(c.modes()[0], (1, Some(Mode::Following)));
    c.assert_agreement();
    assert!(c.servers[&1].disk.base.tree().zxid() > Zxid::ZERO, "a snapshot was taken over");
    c.kill(1);
    c.start(1);
    c.run(2);
    c.assert_agreement();
}

#[test]
fn an_observer_learns_and_does_not_vote() {
    let mut c =
        Cluster::new("server.1=h:1:2:participant\nserver.2=h:3:4:participant\nserver.3=h:5:6:observer\nversion=0");
    for id in 1..=3 {
        c.start(id);
    }
    c.run(3);
    assert_eq!(c.modes()[2], (3, Some(Mode::Observing)));
    let session = c.open_session(3);
    c.create(3, session, 1, "/a");
    c.deliver_all();
    assert_eq!(c.servers[&3].replies.len(), 1);
    c.assert_agreement();
    c.kill(1);
    c.run(20);
    assert_eq!(c.modes(), [(1, None), (2, None), (3, None)], "an observer makes no quorum");
}

#[test]
fn a_server_that_lost_its_history_has_no_vote_until_it_has_the_leaders() {
    let mut c = Cluster::three();
    c.run(2);
    let session = c.open_session(1);
    c.create(1, session, 1, "/a");
    c.deliver_all();
    c.kill(1);
    c.server(1).disk.lose_history();
    c.kill(3);
    c.start(1);
    c.run(60);
    assert_eq!(c.modes(), [(1, None), (2, None), (3, None)], "two of three are no quorum if one is in doubt");
    c.start(3);
    c.run(60);
    assert_eq!(c.modes()[0], (1, Some(Mode::Following)));
    assert_eq!(c.servers[&1].disk.condition, DataCondition::Good);
    c.assert_everywhere("/a", true);
    c.kill(2);
    c.run(60);
    assert_eq!(c.leader(), 3, "its vote counts again");
}

/// `LearnerHandler.syncFollower`, from disk. A follower lacks more than the leader has in memory. It gets DIFF with the
/// older transactions from the log, then those in memory, then new proposals, provided that the leader may read that
/// much of the log.
#[test]
fn a_follower_far_behind_gets_transactions_from_the_log() {
    for (reported, is_diff) in [
        (None, false),
        (Some(Stored { after: Zxid::ZERO, snapshot_bytes: 0 }), true),
        (Some(Stored { after: Zxid::ZERO, snapshot_bytes: 1_000_000 }), true),
        (Some(Stored { after: Zxid::ZERO, snapshot_bytes: 1_000 }), false),
        (Some(Stored { after: Zxid(0x1_0000_0005), snapshot_bytes: 0 }), false),
    ] {
        let mut c = Cluster::new(THREE);
        c.history = Limits { count_min: 2, bytes_max: 0 };
        c.snapshot_size_factor = 0.5;
        for id in 1..=3 {
            c.start(id);
        }
        c.run(3);
        let leader = c.leader();
        let away = if leader == 1 { 2 } else { 1 };
        c.write(leader, "/before");
        c.run(5);
        let last = c.servers[&away].disk.log.last().expect("it has logged that").0;
        c.kill(away);
        for number in 0..20 {
            c.write(leader, &format!("/n{number}"));
            c.run(1);
        }
        if let Some(stored) = reported {
            c.event(leader, Event::Stored(stored));
        }
        c.start(away);
        c.elect();
        c.write(leader, "/meanwhile");
        c.run(10);
        assert_eq!(c.modes().into_iter().find(|(id, _)| *id == away), Some((away, Some(Mode::Following))));
        let sent: Vec<Zxid> = c.logs_sent.iter().map(|(after, _)| *after).collect();
        assert_eq!(sent, if is_diff { vec![last] } else { vec![] }, "{reported:?}");
        let counts = c.servers[&leader].peer().counts();
        assert_eq!(counts.snapshots, u64::from(!is_diff), "{reported:?}");
        c.assert_agreement();
        c.assert_everywhere("/meanwhile", true);
        c.assert_everywhere("/n7", true);
    }
}

/// Times to live are not part of the state that a leader sends.
#[test]
fn times_to_live_work_after_a_snapshot() {
    let mut c = Cluster::new(THREE);
    c.history = Limits { count_min: 2, bytes_max: 0 };
    c.extended_types = ExtendedTypes::On;
    for id in 1..=2 {
        c.start(id);
    }
    c.run(3);
    for number in 0..5 {
        c.write(2, &format!("/n{number}"));
    }
    c.start(3);
    c.run(3);
    c.kill(2);
    c.run(3);
    assert_eq!(c.leader(), 3);
    let session = c.open_session(3);
    let mut body = Vec::new();
    body.put_string("/ttl");
    body.put_buffer(None);
    AclList::OPEN.encode(&mut body);
    body.put_int(5);
    body.put_long(1000);
    c.submit(3, session, 1, OpCode::CreateTtl, &body);
    c.deliver_all();
    assert!(matches!(c.servers[&3].replies.last(), Some((1, Outcome::Created { .. }))), "{:?}", c.servers[&3].replies);
}

/// If `initLimit` applied to the whole transfer, a large state would never arrive.
#[test]
fn a_slow_snapshot_does_not_time_out_while_it_progresses() {
    let mut c = Cluster::new(THREE);
    c.history = Limits { count_min: 2, bytes_max: 0 };
    for id in 2..=3 {
        c.start(id);
    }
    c.run(3);
    for number in 0..5 {
        c.write(3, &format!("/n{number}"));
    }
    c.snapshot_ms = 3 * c.settings(1).init_ms();
    c.start(1);
    c.run(4 * 25);
    assert_eq!(c.modes()[0], (1, None), "it is on its way");
    c.run(4 * 10);
    assert_eq!(c.modes()[0], (1, Some(Mode::Following)));
    c.assert_agreement();
    // The same for a transfer without which there is no quorum.
    for id in 1..=3 {
        c.kill(id);
    }
    c.server(1).disk.lose_history();
    c.server(1).disk.condition = DataCondition::Good;
    for id in [1, 3] {
        c.start(id);
    }
    c.run(4 * 35);
    assert_eq!(c.modes(), [(1, Some(Mode::Following)), (2, None), (3, Some(Mode::Leading))]);
}

/// Writes as much as a disk gets two seconds for, which are four steps.
fn create_large_znodes(c: &mut Cluster, prefix: &str) {
    let session = c.open_session(3);
    for number in 0..70 {
        let mut body = Vec::new();
        body.put_string(&format!("{prefix}{number}"));
        body.put_buffer(Some(&vec![0; 1_000_000]));
        AclList::OPEN.encode(&mut body);
        body.put_int(0);
        c.submit(3, session, 1 + number, OpCode::Create, &body);
        c.deliver_all();
    }
}

#[test]
fn a_learner_has_more_time_to_save_a_larger_snapshot() {
    let mut c = Cluster::new(THREE);
    c.history = Limits { count_min: 2, bytes_max: 0 };
    for id in 2..=3 {
        c.start(id);
    }
    c.run(3);
    create_large_znodes(&mut c, "/n");
    c.snapshot_ms = TICK_MS;
    c.start(1);
    c.run(1);
    let link = *c.links.iter().find(|(_, link)| link.learner == 1 && link.open).expect("it has connected").0;
    // From now on the leader sees no progress.
    c.cut.insert((3, 1));
    let mut is_kept_after = |steps| {
        for _ in 0..steps {
            c.event(1, Event::Progress(link));
            c.run(1);
        }
        // A new link may have the same id.
        c.links.get(&link).is_some_and(|link| link.open && link.busy_until.is_some())
    };
    assert!(is_kept_after(4 * 10 + 2), "longer than `initLimit`");
    assert!(!is_kept_after(4), "a learner that hangs is still dropped");
}

/// A new follower of a large tree gave up just after it had joined, because its backlog took longer than `syncLimit`.
#[test]
fn a_learner_has_time_to_log_what_was_proposed_while_it_saved_a_snapshot() {
    // The learner waits `syncLimit` for its disk, and the leader also `initLimit` for the acknowledgement.
    for (is_own_timeout, steps) in [(true, 4 * 5 + 1), (false, 4 * (10 + 5))] {
        let mut c = Cluster::new(THREE);
        c.history = Limits { count_min: 2, bytes_max: 0 };
        for id in 1..=3 {
            c.start(id);
        }
        c.run(3);
        c.kill(1);
        create_large_znodes(&mut c, "/n");
        c.server(1).epochs_stuck = true;
        c.start(1);
        c.run(2);
        create_large_znodes(&mut c, "/backlog");
        c.server(1).disk_stuck = true;
        c.save_epochs(1);
        c.deliver_all();
        assert_eq!((c.servers[&1].unflushed().len(), c.modes()[0]), (71, (1, Some(Mode::Following))));
        let link = *c.links.iter().find(|(_, link)| link.learner == 1 && link.open).expect("it has connected").0;
        if !is_own_timeout {
            c.cut.insert((1, 3));
            c.server(1).disk_stuck = false;
        }
        let mut is_kept_after = |steps| {
            for _ in 0..steps {
                // Only its acknowledgements are missing.
                c.event(3, Event::Packet(link, Packet::with(PacketKind::Ping, Zxid::ZERO, Vec::new())));
                c.run(1);
            }
            c.servers[&3].peer().leader().expect("it leads").heard().contains(&ServerId(1))
        };
        assert!(is_kept_after(steps + 3), "own timeout: {is_own_timeout}");
        assert!(!is_kept_after(3), "a learner that hangs still leaves; own timeout: {is_own_timeout}");
    }
}

/// It is silent until the leader has a quorum, which may take as long as a snapshot for another server.
#[test]
fn a_follower_of_apache_may_wait_for_others() {
    let others = "server.4=h:7:8:participant\nserver.5=h:9:10:participant\nversion=0";
    let mut c = Cluster::new(&THREE.replace("version=0", others));
    c.history = Limits { count_min: 2, bytes_max: 0 };
    for id in 1..=3 {
        c.start(id);
    }
    c.run(3);
    for number in 0..5 {
        c.write(3, &format!("/n{number}"));
    }
    for id in 1..=3 {
        c.kill(id);
    }
    c.server(1).disk.lose_history();
    c.server(1).disk.condition = DataCondition::Good;
    c.strangers.insert(2);
    c.snapshot_ms = 2 * c.settings(1).sync_ms();
    for id in 1..=3 {
        c.start(id);
    }
    c.run(4 * 12);
    assert_eq!(c.modes()[..3], [(1, Some(Mode::Following)), (2, Some(Mode::Following)), (3, Some(Mode::Leading))]);
    assert_eq!(c.elections, 6, "the first one is enough");
}
