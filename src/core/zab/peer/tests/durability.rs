//! A follower that connects again to its leader keeps what it has acknowledged, if anybody may rely on it.

use super::reconfig::{P, THREE, line};
use super::*;

/// Three members led by server 3, and two servers that wait to join. Server 1 receives nothing any more.
fn with_spares() -> (Cluster, [SessionId; 2]) {
    let mut c = Cluster::reconfigurable(&THREE);
    for id in [4, 5] {
        c.join(id, &[(1, P), (2, P), (3, P), (id, P)]);
    }
    let sessions = [2, 3].map(|id| c.open_session(id));
    c.cut.insert((3, 1));
    (c, sessions)
}

fn joining() -> String {
    format!("server.4={},server.5={}", line(4, P), line(5, P))
}

/// Server 2 replies to a write without a COMMIT. The leader does not get its acknowledgement.
fn acknowledge_without_commit(c: &mut Cluster, session: SessionId) {
    c.create(2, session, 1, "/acknowledged");
    let link = *c.links.iter().find(|(_, link)| link.learner == 2).expect("it follows").0;
    assert!(c.deliver_one(link, true), "the request reaches the leader");
    c.cut.insert((2, 3));
    c.deliver_all();
    assert!(matches!(c.servers[&2].replies[..], [(1, Outcome::Created { .. })]));
}

/// Server 2 connects again. Messages are delivered until it has saved the leader's history, but not UPTODATE.
fn synchronize_follower(c: &mut Cluster) {
    c.break_links(2);
    c.cut.retain(|(from, to)| *from != 2 && *to != 2);
    c.elect_at(2, 3);
    let acknowledges = |c: &Cluster| c.on_the_way(2, true).iter().any(|packet| packet.kind == PacketKind::Ack);
    while !acknowledges(c) && c.step() {}
}

/// The leader dies, and the other two members elect. Returns whether they have the acknowledged write.
fn survives_the_leader(c: &mut Cluster) -> bool {
    c.kill(3);
    c.cut.clear();
    // A proposal that only the dead leader has saved does not count.
    c.view = c.servers[&2].view.clone();
    c.run(8);
    c.assert_agreement();
    c.servers[&c.leader()].serving.as_ref().is_some_and(|(_, tree)| tree.get("/acknowledged").is_some())
}

fn a_write_survives_a_pending_reconfiguration() -> bool {
    let (mut c, [client, operator]) = with_spares();
    acknowledge_without_commit(&mut c, client);
    c.cut.insert((3, 2));
    assert_eq!(c.reconfigure(3, operator, 1, &joining(), ""), None);
    assert!(c.servers[&3].view.pending().is_some());
    synchronize_follower(&mut c);
    // The spare servers have the write too, but they are no part of the quorum that has acknowledged it.
    let is_kept = c.servers[&2].disk.state().tree().get("/acknowledged").is_some();
    is_kept && survives_the_leader(&mut c)
}

#[test]
fn an_acknowledged_write_is_not_truncated_during_a_reconfiguration() {
    assert!(a_write_survives_a_pending_reconfiguration());
    planted::plant(Some(Bug::AcknowledgedTailTruncated));
    assert!(!a_write_survives_a_pending_reconfiguration(), "the planted bug is not found");
}

/// Server 2 restarts with a wrong tree, so it asks for the leader's whole state.
fn restart_with_wrong_tree(c: &mut Cluster) {
    c.kill(2);
    c.server(2).disk.condition = DataCondition::Differs;
    c.start(2);
    synchronize_follower(c);
}

#[test]
fn an_acknowledged_write_is_not_replaced_by_an_older_snapshot() {
    let (mut c, [client, _]) = with_spares();
    acknowledge_without_commit(&mut c, client);
    restart_with_wrong_tree(&mut c);
    assert!(c.servers[&2].disk.state().tree().get("/acknowledged").is_some());
    // It gets the state once the other follower has let the leader commit.
    let elections = c.elections;
    c.cut.clear();
    c.run(2);
    assert_eq!((c.servers[&2].disk.condition, c.elections), (DataCondition::Good, elections));
    c.assert_everywhere("/acknowledged", true);
    c.assert_whole("after the snapshot");
}

/// The leader has the acknowledgements of both quorums, and is saving the new members. If server 2 forgot them, it
/// would be a quorum of the old members with server 1, while the leader has a quorum of the new ones.
#[test]
fn a_follower_keeps_a_reconfiguration_that_the_leader_is_saving() {
    for reconnect in [synchronize_follower, restart_with_wrong_tree] {
        let (mut c, [_, operator]) = with_spares();
        c.cut.insert((2, 3));
        assert_eq!(c.reconfigure(3, operator, 1, &joining(), ""), None);
        c.server(3).config_stuck = true;
        c.cut.remove(&(2, 3));
        c.deliver_all();
        let saving = c.servers[&3].peer().view().clone();
        assert_eq!(saving.current().voters().count(), 5);
        reconnect(&mut c);
        assert_eq!(c.servers[&2].view.last_seen(), saving.current());
        assert_eq!(c.servers[&2].disk.state().tree().zxid().0, saving.current().version());
        c.server(3).config_stuck = false;
        c.server(3).view = saving;
        c.event(3, Event::Configured);
        c.cut.clear();
        c.run(2);
        assert_eq!(c.members(), "1p 2p 3p 4p 5p");
        c.assert_whole("with five members");
    }
}

/// It gets no COMMITANDACTIVATE, and the leader commits nothing after its own removal.
#[test]
fn a_follower_that_kept_the_removal_of_the_leader_does_not_wait_for_it() {
    let mut c = Cluster::reconfigurable(&THREE);
    let operator = c.open_session(3);
    c.begin_to_reconfigure(3, operator, 1, "", "3");
    c.create(3, operator, 2, "/later");
    c.cut.insert((2, 3));
    c.deliver_all();
    synchronize_follower(&mut c);
    // Less than `syncLimit`.
    c.run(10);
    assert!(c.leader() != 3 && c.modes()[..2].iter().all(|(_, mode)| mode.is_some()), "{:?}", c.modes());
    assert_eq!(c.members(), "1p 2p");
}
