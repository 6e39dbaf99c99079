//! Known hazards of the protocol, numbered as in `docs/internals/protocol-hazards.md`, which lists all of them with
//! their ZooKeeper issues and tests. Each test fails if the server has the bug.

use super::*;
use crate::proto::quorum::LearnerInfo;
use crate::proto::txn::{CreateKind, Txn, TxnHeader};

impl Cluster {
    /// Breaks all links of a server.
    pub(super) fn break_links(&mut self, id: i64) {
        for link in self.links.values_mut().filter(|link| link.learner == id || link.leader == id) {
            link.open = false;
        }
        self.hang_up();
    }

    /// Removes the log, as if a snapshot had been taken.
    fn purge_log(&mut self, id: i64) {
        let disk = &mut self.server(id).disk;
        disk.base = disk.state();
        disk.log = Vec::new();
    }

    /// Finishes one flush, or delivers one message.
    pub(super) fn step(&mut self) -> bool {
        let ends: Vec<(LearnerLinkId, bool)> = self.links.keys().flat_map(|id| [(*id, true), (*id, false)]).collect();
        self.flush() || ends.into_iter().any(|(id, up)| self.deliver_one(id, up))
    }

    /// Packets under way from a learner to its leader (`up`) or back. Of a snapshot, only the packet before it.
    pub(super) fn on_the_way(&self, learner: i64, up: bool) -> Vec<Packet> {
        let links = self.links.values().filter(|link| link.learner == learner);
        let mut bytes = BytesMut::new();
        for sent in links.flat_map(|link| if up { &link.up } else { &link.down }) {
            if let Sent::Bytes(sent) = sent {
                bytes.extend_from_slice(sent);
            }
        }
        let mut packets = Vec::new();
        while let Some(packet) = Packet::parse(&mut bytes, 1 << 20).unwrap() {
            packets.push(packet);
        }
        packets
    }

    /// Checks that all servers serve, show the same tree, and would have the same after a restart.
    #[track_caller]
    pub(super) fn assert_whole(&self, context: &str) {
        assert!(self.modes().iter().all(|(_, mode)| mode.is_some()), "{context}: {:?}", self.modes());
        self.assert_agreement();
        let digests: BTreeSet<u64> = self.servers.values().map(|s| s.disk.state().tree().digest()).collect();
        assert_eq!(digests.len(), 1, "{context}: what is on disk differs");
    }
}

/// Interrupts the synchronisation of a returning server after each message and each flush, by a broken link and by a
/// crash. Then lets it finish.
#[track_caller]
fn interrupt_everywhere(id: i64, prepare: fn() -> Cluster, there: &[&str], gone: &[&str]) {
    for crash in [false, true] {
        for steps in 0.. {
            let mut c = prepare();
            c.elect();
            let was_done = (0..steps).any(|_| !c.step());
            if crash {
                c.kill(id);
                c.start(id);
            } else {
                c.break_links(id);
            }
            c.run(60);
            let context = format!("interrupted after {steps} steps, crash: {crash}");
            c.assert_whole(&context);
            for path in there {
                c.assert_everywhere(path, true);
            }
            for path in gone {
                c.assert_everywhere(path, false);
            }
            if was_done {
                assert!(steps > 5, "{context}: there was nothing to interrupt");
                break;
            }
        }
    }
}

/// Server 1 missed the start of an epoch and two writes.
fn a_follower_that_lacks_a_little() -> Cluster {
    let mut c = Cluster::three();
    c.run(2);
    c.write(1, "/before");
    c.kill(1);
    c.write(2, "/missed");
    c.kill(3);
    c.start(3);
    c.run(4);
    c.write(2, "/missed_too");
    c.start(1);
    c
}

/// The same, but the other logs no longer have the missed transactions.
fn a_follower_that_lacks_too_much() -> Cluster {
    let mut c = a_follower_that_lacks_a_little();
    for id in 1..=3 {
        c.kill(id);
    }
    c.purge_log(2);
    c.purge_log(3);
    c.start(2);
    c.start(3);
    c.run(4);
    c.start(1);
    c
}

/// Server 3 led, and has a transaction that no other server has.
fn a_leader_that_was_lost() -> Cluster {
    let mut c = Cluster::three();
    c.run(2);
    c.write(1, "/before");
    let session = c.open_session(3);
    for other in [1, 2] {
        c.cut.extend([(3, other), (other, 3)]);
    }
    c.create(3, session, 1, "/nobody_knows");
    c.deliver_all();
    c.kill(3);
    c.cut.clear();
    c.run(4);
    c.write(1, "/missed");
    c.start(3);
    c
}

/// A crash can leave the mark of damaged data beside the data. A leader that remembers every transaction sends them all
/// instead of a snapshot.
#[test]
fn data_in_doubt_is_not_mixed_with_the_leaders() {
    let mut c = a_leader_that_was_lost();
    c.kill(3);
    c.server(3).disk.condition = DataCondition::Lost;
    c.start(3);
    c.run(10);
    c.assert_whole("after the leader's history");
    c.assert_everywhere("/missed", true);
    c.assert_everywhere("/nobody_knows", false);
}

/// ZOOKEEPER-2845: a vote contains the last logged transaction, committed or not.
#[test]
fn h1_the_uncommitted_tail_counts_in_the_vote() {
    let mut c = Cluster::three();
    c.run(2);
    let session = c.open_session(3);
    // Server 1 receives and logs the proposal, but its acknowledgement is lost.
    c.cut.extend([(3, 2), (2, 3), (1, 3)]);
    c.create(3, session, 1, "/tail");
    c.deliver_all();
    c.assert_everywhere("/tail", false);
    c.kill(3);
    c.cut.clear();
    c.run(4);
    assert_eq!(c.leader(), 1, "its log is longer, though its id is smaller");
    c.assert_everywhere("/tail", true);
}

/// ZOOKEEPER-4643, -4785, -4646, -3911: a learner counts only once its history is durable, and then its epoch.
#[test]
fn h2_h3_history_then_epoch_then_acknowledgement() {
    let mut c = a_follower_that_lacks_a_little();
    c.server(1).disk_stuck = true;
    c.run(4);
    assert_eq!(c.epochs(1), (Epoch(2), Epoch(1)));
    assert!(c.servers[&1].serving.is_none(), "its history is not durable");
    c.kill(2);
    c.run(60);
    assert_eq!(c.modes(), [(1, None), (2, None), (3, None)], "one server with the history is no quorum");
    c.server(1).disk_stuck = false;
    c.run(60);
    assert_eq!(c.servers[&1].disk.epochs.current, c.servers[&3].disk.epochs.current);
    c.assert_everywhere("/missed_too", true);
}

/// ZOOKEEPER-4685: a learner acknowledges NEWLEADER before any proposal.
#[test]
fn h4_newleader_is_acknowledged_before_any_proposal() {
    let mut c = a_follower_that_lacks_a_little();
    c.server(1).disk_stuck = true;
    c.run(1);
    c.write(3, "/meanwhile");
    c.cut.insert((1, 3));
    c.server(1).disk_stuck = false;
    c.deliver_all();
    let acks: Vec<Zxid> = c.on_the_way(1, true).iter().filter(|p| p.kind == PacketKind::Ack).map(|p| p.zxid).collect();
    assert_eq!(acks, [Epoch(2).zxid()], "the acknowledgement of NEWLEADER, and none of a proposal");
    c.cut.clear();
    c.run(2);
    c.assert_everywhere("/meanwhile", true);
    c.assert_whole("afterwards");
}

/// ZOOKEEPER-4394: Apache's leaders may send PROPOSAL, NEWLEADER, COMMIT, UPTODATE. Apache's learners fail on that
/// order, so our leaders send outstanding proposals after NEWLEADER.
#[test]
fn h5_a_proposal_from_before_newleader_is_committed_after_it() {
    for as_apache in [false, true] {
        let mut c = a_follower_that_lacks_a_little();
        let session = c.open_session(3);
        c.server(2).disk_stuck = true;
        c.create(3, session, 1, "/under_way");
        c.elect();
        while !c.on_the_way(1, false).iter().any(|packet| packet.kind == PacketKind::NewLeader) {
            assert!(c.step(), "server 1 never got NEWLEADER");
        }
        let mut sent = c.on_the_way(1, false);
        let new_leader = sent.iter().position(|packet| packet.kind == PacketKind::NewLeader).unwrap();
        let behind: Vec<PacketKind> = sent[new_leader + 1..].iter().map(|packet| packet.kind).collect();
        assert_eq!(behind, [PacketKind::Proposal], "what is outstanding");
        if as_apache {
            sent.swap(new_leader, new_leader + 1);
            let mut bytes = Vec::new();
            for packet in &sent {
                packet.encode(&mut bytes);
            }
            let link = c.links.values_mut().find(|link| link.learner == 1).expect("server 1 follows");
            link.down = [Sent::Bytes(bytes.into())].into();
        }
        // Until server 1 has received NEWLEADER, and its answer is under way.
        while !c.on_the_way(1, true).iter().any(|packet| packet.kind == PacketKind::Ack) {
            assert!(c.step(), "server 1 never answered NEWLEADER");
        }
        c.cut.insert((1, 3));
        c.server(2).disk_stuck = false;
        c.deliver_all();
        c.assert_everywhere("/under_way", true);
        assert!(c.servers[&1].serving.is_none(), "it has not heard UPTODATE");
        c.cut.clear();
        c.deliver_all();
        assert!(c.servers[&1].serving.is_some());
        c.assert_whole("afterwards");
        c.assert_everywhere("/under_way", true);
    }
}

/// ZOOKEEPER-4925: a learner refuses a proposal after a gap.
#[test]
fn h6_a_gap_ends_the_link() {
    let mut c = Cluster::three();
    c.run(2);
    let session = c.open_session(3);
    c.cut.insert((3, 1));
    c.create(3, session, 1, "/lost_on_the_way");
    c.deliver_all();
    let link = c.links.values_mut().find(|link| link.learner == 1).expect("server 1 follows");
    link.down.clear();
    c.cut.clear();
    c.create(3, session, 2, "/next");
    c.deliver_all();
    assert!(c.servers[&1].serving.is_none(), "it noticed");
    c.run(4);
    c.assert_whole("afterwards");
    c.assert_everywhere("/lost_on_the_way", true);
}

/// ZOOKEEPER-4925, on the leader's side: transactions received by DIFF are also in memory, so that this server can send
/// them on.
#[test]
fn h6_transactions_from_diff_can_be_sent_on_without_a_gap() {
    let mut c = a_follower_that_lacks_a_little();
    c.run(4);
    c.write(3, "/afterwards");
    let known = |id: i64| -> Vec<Zxid> {
        let history = &c.servers[&id].peer().history;
        history.after(Zxid(1 << 32 | 2)).expect("all behind /before").map(|(zxid, _)| *zxid).collect()
    };
    assert!(known(1).is_sorted_by(|a, b| b.follows(*a)), "{:?}", known(1));
    assert_eq!(known(1).len(), 6, "/missed, /missed_too and /afterwards, with their sessions");
    assert_eq!(known(1), known(3));
}

/// ZOOKEEPER-3642: a server never continues from a partly received snapshot in memory.
#[test]
fn h7_a_snapshot_may_be_interrupted_anywhere() {
    interrupt_everywhere(1, a_follower_that_lacks_too_much, &["/before", "/missed", "/missed_too"], &[]);
}

/// Otherwise it could lead, and a later SNAP would not keep its files.
#[test]
fn a_tree_that_differs_stays_suspect_after_an_interrupted_snapshot() {
    for steps in 0.. {
        let mut c = a_follower_that_lacks_too_much();
        c.kill(1);
        c.server(1).disk.condition = DataCondition::Differs;
        c.start(1);
        c.elect();
        for _ in 0..steps {
            _ = c.step();
        }
        c.cut.extend([(1, 2), (1, 3)]);
        c.break_links(1);
        while c.step() {}
        if c.servers[&1].disk.state().get("/missed").is_some() {
            assert!(steps > 2, "there was nothing to interrupt");
            return;
        }
        assert!(c.servers[&1].peer().has_digest_mismatch(), "interrupted after {steps} steps");
    }
}

/// The next transaction after this state, which creates a znode, as a leader proposes it, and the resulting state.
fn creation(before: &DataTree, path: &str) -> (DataTree, Packet) {
    let mut after = before.clone();
    let header = TxnHeader { session: SessionId(77), cxid: 1, zxid: before.tree().zxid().next(), time: WallMs(1) };
    let kind = CreateKind::Plain { ephemeral: false };
    let data = Some(b"x".into());
    let acl = AclList::OPEN;
    let parent_cversion = before.tree().get("/").expect("there is a root").meta().cversion + 1;
    let txn = Txn::Create { path: path.into(), data, acl, kind, with_stat: false, parent_cversion };
    after.apply(&header, &txn);
    let mut payload = Vec::new();
    LoggedTxn::encode_parts(&mut payload, &header, &txn, Some(after.tree().digest()));
    (after, Packet::with(PacketKind::Proposal, header.zxid, payload))
}

/// Apache's leader keeps working while it sends its state, so a snapshot may already contain parts of the transactions
/// that arrive between it and NEWLEADER. Their digests belong to trees that this server never has. After NEWLEADER,
/// digests must match.
#[test]
fn h11_a_snapshot_ahead_of_its_zxid_is_accepted_and_a_wrong_one_reported() {
    for whole in [true, false] {
        let mut c = Cluster::three();
        c.run(2);
        c.write(1, "/before");
        c.kill(1);
        c.start(1);
        // This test sends packets in place of the leader.
        c.cut.insert((3, 1));
        c.elect();
        let link = link_of_server_1(&c);
        let state = c.servers[&3].disk.state();
        let zxid = state.tree().zxid();
        let (one, create_one) = creation(&state, "/one");
        let (two, create_two) = creation(&one, "/two");
        let (three, create_three) = creation(&two, "/three");
        let commit = |proposal: &Packet| Packet::bare(PacketKind::Commit, proposal.zxid);
        let sent = if whole { two } else { creation(&two, "/that_nobody_else_has").0 };
        let sent = received(&SnapshotSource::of(&sent, true), zxid);
        let mismatches = |c: &Cluster| c.servers[&1].peer().counts().digest_mismatches;
        let packet = |packet: Packet| Event::Packet(link, packet);
        c.events(
            1,
            [Packet::bare(PacketKind::LeaderInfo, Epoch(1).zxid()), Packet::bare(PacketKind::Snap, zxid)].map(packet),
        );
        c.event(1, Event::SnapshotReceived(link, Box::new(sent)));
        let behind = [create_one.clone(), commit(&create_one), create_two.clone(), commit(&create_two)];
        c.events(1, behind.map(packet));
        for kind in [PacketKind::NewLeader, PacketKind::UpToDate] {
            c.event(1, packet(Packet::bare(kind, Epoch(1).zxid())));
        }
        assert_eq!((c.modes()[0], mismatches(&c)), ((1, Some(Mode::Following)), 0), "whole: {whole}");
        c.events(1, [create_three.clone(), commit(&create_three)].map(packet));
        let digest = c.servers[&1].serving.as_ref().expect("it serves").1.digest();
        assert_eq!((digest == three.tree().digest(), mismatches(&c)), (whole, u64::from(!whole)));
        // A server whose tree differs writes no snapshot, so that its next start reads the log.
        assert_eq!(c.servers[&1].peer().safe().is_some(), whole);
    }
}

/// Apache's leader sends a wrong digest for a create with the container flag, and for the writes in flight.
#[test]
fn a_matching_digest_ends_a_mismatch_but_not_a_difference_of_the_log() {
    for log_differs in [false, true] {
        let mut c = Cluster::three();
        c.run(2);
        c.write(1, "/before");
        // This test sends packets in place of the leader.
        c.cut.extend([(1, 3), (3, 1)]);
        let link = link_of_server_1(&c);
        c.server(1).node.as_mut().unwrap().peer_mut().integrity.note_difference(log_differs);
        let mut state = c.servers[&1].peer().state().unwrap().0.clone();
        for (path, is_digest_right) in [("/one", false), ("/two", false), ("/three", true)] {
            let (after, mut proposal) = creation(&state, path);
            state = after;
            let mut payload = proposal.data.unwrap().to_vec();
            *payload.last_mut().unwrap() ^= u8::from(!is_digest_right);
            proposal.data = Some(payload.into());
            let commit = Packet::bare(PacketKind::Commit, proposal.zxid);
            c.events(1, [proposal, commit].map(|packet| Event::Packet(link, packet)));
            let peer = c.servers[&1].peer();
            let is_sound = is_digest_right && !log_differs;
            assert_eq!((peer.safe().is_some(), peer.has_digest_mismatch()), (is_sound, !is_sound), "{path}");
        }
        let counts = c.servers[&1].peer().counts();
        assert_eq!((counts.digest_mismatches, counts.lasting_digest_mismatches()), (2, 0));
    }
}

/// Its tree would replace those of the others.
#[test]
fn a_server_with_a_wrong_tree_leads_only_after_it_has_read_its_own_back() {
    let mut c = Cluster::three();
    c.run(2);
    c.write(1, "/before");
    let before = c.servers[&2].peer().state().unwrap().0.clone();
    c.write(1, "/late");
    let peer = c.server(2).node.as_mut().unwrap().peer_mut();
    let Role::Following(following) = &mut peer.role else { panic!("it follows") };
    let last = following.replica.committed();
    following.replica.replace(before.begin_at(last));
    c.write(1, "/more");
    assert!(c.servers[&2].peer().counts().digest_mismatches > 0);
    c.kill(3);
    c.run(4);
    assert_eq!(c.leader(), 2);
    c.start(3);
    c.run(4);
    for path in &["/before", "/late", "/more"] {
        c.assert_everywhere(path, true);
    }
    c.assert_agreement();
}

/// A snapshot of server 3 lacks a znode, and no digest in its log shows that.
#[test]
fn a_server_with_another_tree_than_the_others_copies_theirs() {
    for running in [&[1, 2, 3][..], &[2, 3, 1], &[2, 3]] {
        let mut c = Cluster::three();
        c.run(2);
        c.write(1, "/a");
        let before = c.servers[&3].disk.state();
        c.write(1, "/b");
        for id in [1, 2, 3] {
            c.kill(id);
        }
        for id in 1..=3 {
            c.purge_log(id);
        }
        let disk = &mut c.server(3).disk;
        disk.base = before.begin_at(disk.base.tree().zxid());
        for id in running {
            c.start(*id);
        }
        c.run(4);
        if running.len() == 2 {
            // Nobody can tell which of the two is right.
            assert_eq!(c.leader(), 3);
            assert!(c.servers[&2].disk.state().get("/b").is_some());
            continue;
        }
        assert_eq!(c.leader(), 2);
        c.run(4);
        c.assert_everywhere("/b", true);
        c.assert_whole("after the repair");
    }
}

#[test]
fn a_follower_with_another_tree_copies_the_leaders_once_a_quorum_has_it() {
    let mut c = Cluster::three();
    c.run(2);
    c.write(1, "/a");
    let before = c.servers[&2].disk.state();
    c.write(1, "/b");
    for id in [1, 2, 3] {
        c.kill(id);
    }
    for id in 1..=3 {
        c.purge_log(id);
    }
    let disk = &mut c.server(2).disk;
    disk.base = before.begin_at(disk.base.tree().zxid());
    for id in [2, 3] {
        c.start(id);
    }
    c.run(4);
    assert!(c.servers[&2].serving.is_some() && c.servers[&2].disk.state().get("/b").is_none(), "it is a tie");
    c.start(1);
    c.run(8);
    assert_eq!(c.leader(), 3);
    c.assert_everywhere("/b", true);
    c.assert_whole("after the repair");
}

/// A leader's tree was wrong. Its followers have logged its digests, and all servers are restarted.
#[test]
fn servers_that_differ_from_the_digests_lead_only_if_they_must() {
    for (running, leader) in [(&[1, 2, 3][..], 2), (&[1, 3], 3)] {
        let mut c = Cluster::three();
        c.run(2);
        c.write(1, "/a");
        for id in [1, 2, 3] {
            c.kill(id);
        }
        c.server(3).disk.condition = DataCondition::Differs;
        if running.len() == 2 {
            c.server(1).disk.condition = DataCondition::Differs;
        }
        for id in running {
            c.start(*id);
        }
        c.run(4);
        assert_eq!(c.servers[&1].serving.is_some(), running.len() == 3);
        // They wait for `initLimit`.
        c.run(if running.len() == 3 { 0 } else { 44 });
        assert_eq!(c.leader(), leader);
        let follower = if leader == 3 { 1 } else { 3 };
        assert_eq!(c.servers[&follower].disk.condition, DataCondition::Good, "it has copied everything");
        c.assert_everywhere("/a", true);
        c.assert_agreement();
    }
}

/// ZOOKEEPER-5094: transactions after TRUNC are durable before they are acknowledged. ZOOKEEPER-1549: transactions that
/// were cut do not come back.
#[test]
fn h8_h10_a_truncation_may_be_interrupted_anywhere() {
    interrupt_everywhere(3, a_leader_that_was_lost, &["/before", "/missed"], &["/nobody_knows"]);
}

/// ZOOKEEPER-2678: DIFF never leads to a snapshot, not even after interruptions.
#[test]
fn h12_a_diff_may_be_interrupted_anywhere() {
    interrupt_everywhere(1, a_follower_that_lacks_a_little, &["/before", "/missed", "/missed_too"], &[]);
    let mut c = a_follower_that_lacks_a_little();
    c.run(4);
    assert_eq!(c.servers[&1].disk.base.tree().zxid(), Zxid::ZERO, "all of it came as transactions");
}

/// ZOOKEEPER-2678: a learner whose disk hangs delays no other server.
#[test]
fn h12_a_hanging_learner_delays_no_other_server() {
    let mut c = a_follower_that_lacks_a_little();
    c.server(1).disk_stuck = true;
    c.run(10);
    c.write(2, "/meanwhile");
    c.kill(2);
    c.start(2);
    c.run(4);
    assert_eq!(c.modes(), [(1, None), (2, Some(Mode::Following)), (3, Some(Mode::Leading))]);
    c.assert_everywhere("/meanwhile", true);
    c.server(1).disk_stuck = false;
    c.run(60);
    c.assert_whole("afterwards");
    c.assert_everywhere("/meanwhile", true);
}

/// A commit needs no flush of the leader if a quorum of others has the transaction, but the leader's vote must show
/// only the transactions on its own disk.
#[test]
fn h13_h14_a_leader_with_a_slow_disk_loses_no_acknowledged_write() {
    let mut c = Cluster::three();
    c.run(2);
    let session = c.open_session(1);
    c.server(3).disk_stuck = true;
    c.create(1, session, 1, "/acknowledged");
    c.deliver_all();
    assert_eq!(c.servers[&1].replies.len(), 1, "two of three have it");
    c.kill(3);
    c.server(3).disk_stuck = false;
    assert!(c.servers[&3].disk.state().tree().get("/acknowledged").is_none(), "the leader never had it on disk");
    c.start(3);
    c.run(4);
    assert_ne!(c.leader(), 3, "it lacks what the others have");
    c.assert_everywhere("/acknowledged", true);
    c.assert_whole("afterwards");
}

/// ZOOKEEPER-4712: a new role does not continue the unfinished work of the previous one.
#[test]
fn h15_a_flush_that_ends_after_its_role_acknowledges_nothing() {
    let mut c = Cluster::three();
    c.run(2);
    let session = c.open_session(2);
    c.server(1).disk_stuck = true;
    c.create(2, session, 1, "/a");
    c.deliver_all();
    c.break_links(1);
    c.server(1).disk_stuck = false;
    c.run(4);
    let zxids: Vec<Zxid> = c.servers[&1].disk.log.iter().map(|(zxid, _)| *zxid).collect();
    assert!(zxids.is_sorted_by(|a, b| a < b), "nothing is logged twice: {zxids:?}");
    c.assert_whole("afterwards");
}

/// An unexpected packet ends the link, but not the server.
#[test]
fn h18_an_invalid_packet_ends_its_link_but_not_the_server() {
    let mut c = Cluster::three();
    c.run(2);
    let link_of = |c: &Cluster, id| *c.links.iter().find(|(_, link)| link.learner == id).expect("it follows").0;
    for kind in [PacketKind::UpToDate, PacketKind::NewLeader, PacketKind::Snap, PacketKind::LeaderInfo] {
        let link = link_of(&c, 1);
        c.event(1, Event::Packet(link, Packet::bare(kind, Zxid(1 << 32 | 99))));
        c.deliver_all();
        assert!(c.servers[&1].serving.is_none(), "{kind:?} is not for a follower that serves");
        c.run(4);
        c.assert_whole("afterwards");
    }
    let link = link_of(&c, 2);
    c.event(3, Event::Packet(link, Packet::bare(PacketKind::UpToDate, Zxid(0))));
    c.deliver_all();
    c.run(4);
    c.assert_whole("afterwards");
}

/// A leader whose packets are lost in one direction gives up within `syncLimit`, and so do its followers.
#[test]
fn h19_a_leader_cut_off_in_one_direction_gives_up() {
    // Loses the packets from the leader, then those to it.
    for cut in [[(3, 1), (3, 2)], [(1, 3), (2, 3)]] {
        let mut c = Cluster::three();
        c.run(2);
        assert_eq!(c.leader(), 3);
        c.cut.extend(cut);
        c.run(30);
        assert!(c.servers[&3].serving.is_none(), "it gave up");
        c.cut.clear();
        c.run(60);
        c.assert_whole("afterwards");
    }
}

/// A server with a damaged `acceptedEpoch` looked for a leader a hundred times per second, and never followed one.
#[test]
fn an_accepted_epoch_unknown_to_others_leads_to_a_later_one() {
    let mut c = Cluster::three();
    c.run(2);
    c.write(1, "/a");
    c.kill(1);
    c.server(1).disk.epochs.accepted = Epoch(9);
    c.start(1);
    c.run(20);
    assert!(c.modes().iter().all(|(_, mode)| mode.is_some()), "{:?}", c.modes());
    for id in 1..=3 {
        assert_eq!(c.epochs(id), (Epoch(10), Epoch(10)));
    }
    c.assert_everywhere("/a", true);
    c.assert_agreement();
}

/// Its data is from another ensemble, or the others have lost theirs. Otherwise a quorum would have accepted its epoch.
/// An election for a later epoch would make it the leader, and replace the data of all others.
#[test]
fn a_server_with_data_of_a_later_epoch_stays_out() {
    let mut c = Cluster::three();
    c.run(2);
    c.write(2, "/a");
    c.kill(1);
    let disk = &mut c.server(1).disk;
    disk.epochs.accepted = Epoch(9);
    disk.epochs.current = Epoch(9);
    let epochs = disk.epochs;
    c.start(1);
    c.run(40);
    assert_eq!(c.modes(), [(1, None), (2, Some(Mode::Following)), (3, Some(Mode::Leading))]);
    assert_eq!((c.epochs(2), c.servers[&1].disk.epochs), ((Epoch(1), Epoch(1)), epochs));
    c.write(3, "/b");
    c.run(2);
    for path in &["/a", "/b"] {
        c.assert_everywhere(path, true);
    }
}

#[test]
fn a_server_with_a_later_accepted_epoch_refuses_its_leader_and_retries_slowly() {
    let mut c = Cluster::three();
    c.run(2);
    c.kill(1);
    c.server(1).disk.epochs.accepted = Epoch(9);
    // This leader ignores the accepted epoch, like Apache's.
    c.said_accepted.insert(1, Epoch(0));
    c.start(1);
    let before = c.elections;
    // Forty quarters of a tick, with two ticks between attempts.
    c.run(40);
    let attempts = c.elections - before;
    assert!((3..=6).contains(&attempts), "{attempts} attempts");
    assert_eq!(c.modes(), [(1, None), (2, Some(Mode::Following)), (3, Some(Mode::Leading))]);
    assert_eq!(c.servers[&1].disk.epochs.accepted, Epoch(9));
}

/// The leader closes the connection without a packet.
#[test]
fn a_server_with_a_newer_configuration_retries_slowly() {
    let mut c = Cluster::three();
    c.run(2);
    c.kill(1);
    let newer = c.view.current().to_string().replace("version=0", "version=5");
    c.server(1).view = QuorumView::new(QuorumVerifier::parse(&newer).unwrap());
    c.start(1);
    let before = c.elections;
    // Forty quarters of a tick: two attempts, then two ticks before each further one.
    c.run(40);
    let attempts = c.elections - before;
    assert!((4..=7).contains(&attempts), "{attempts} attempts");
    assert_eq!(c.modes(), [(1, None), (2, Some(Mode::Following)), (3, Some(Mode::Leading))]);
}

/// After a synchronisation by snapshot, only the file with the epochs shows that the ids of closed sessions were used.
#[test]
fn session_ids_stay_unique_when_the_clock_goes_back() {
    let mut c = Cluster::new(THREE);
    // Both clocks always show the same millisecond.
    c.stopped_clocks = BTreeMap::from([(1, WallMs(1_700_000_000_000)), (3, WallMs(1_700_000_000_000))]);
    for id in 1..=3 {
        c.start(id);
    }
    c.run(2);
    let mut ids = BTreeSet::new();
    for round in 0..4 {
        assert_eq!(c.leader(), 3, "server 3 opens sessions as a leader, server 1 as a follower");
        for at in [1, 3] {
            for _ in 0..2 {
                let session = c.open_session(at);
                assert_eq!(session.0 >> 56, at);
                assert!(ids.insert(session), "{session} for the second time, in round {round}");
                c.submit(at, session, 1, OpCode::CloseSession, &[]);
                c.deliver_all();
            }
        }
        c.run(2);
        for id in [1, 3] {
            c.kill(id);
            c.server(id).disk.lose_history();
            c.server(id).disk.condition = DataCondition::Good;
        }
        c.start(1);
        c.run(4);
        c.start(3);
        c.run(4);
        // Only server 3 can lead now.
        c.kill(2);
        c.run(60);
        c.start(2);
        c.run(4);
    }
}

/// A restarted follower has logged a transaction that is not committed yet. Its leader is the same, so it keeps the
/// transaction, and its acknowledgement counts.
#[test]
fn a_restarted_follower_keeps_the_proposals_of_its_leader() {
    let mut c = Cluster::three();
    c.run(2);
    let leader = c.leader();
    let session = c.open_session(leader);
    let [back, slow] = [1, 2, 3].into_iter().filter(|id| *id != leader).collect::<Vec<_>>()[..] else { unreachable!() };
    for id in [leader, slow] {
        c.server(id).disk_stuck = true;
    }
    c.create(leader, session, 1, "/x");
    c.deliver_all();
    c.kill(back);
    c.start(back);
    c.run(4);
    assert!(c.servers[&back].disk.state().tree().get("/x").is_some(), "it was not cut");
    let shown = |c: &Cluster| c.servers[&leader].serving.as_ref().unwrap().1.get("/x").is_some();
    assert!(!shown(&c), "one of three has it");
    assert_eq!(c.modes()[back as usize - 1], (back, None), "it shows only what is committed");
    c.server(leader).disk_stuck = false;
    c.deliver_all();
    assert!(shown(&c));
    assert_eq!(c.modes()[back as usize - 1], (back, Some(Mode::Following)));
    c.server(slow).disk_stuck = false;
    c.deliver_all();
    c.assert_agreement();
}

/// A server has installed the whole state of a leader, but no other server has the end of that state. The next leader
/// sends TRUNC, and there is no older snapshot to go back to. So the server discards its history, and gets all of the
/// leader's.
#[test]
fn a_server_that_cannot_truncate_gets_a_snapshot() {
    let mut c = Cluster::three();
    c.run(2);
    c.write(2, "/kept");
    c.kill(1);
    let mut data_tree = c.servers[&1].disk.state();
    let zxid = data_tree.tree().zxid().next();
    let header = TxnHeader { session: SessionId(1), cxid: 1, zxid, time: WallMs(1) };
    data_tree.apply(&header, &Txn::Error { err: -1 });
    c.server(1).disk.base = data_tree;
    c.server(1).disk.log = Vec::new();
    c.start(1);
    c.run(20);
    assert!(c.servers[&1].disk.was_set_aside);
    c.assert_whole("afterwards");
    assert_eq!(c.servers[&1].disk.condition, DataCondition::Good);
    c.assert_everywhere("/kept", true);
}

/// A learner that claimed to have accepted epoch 2^32 - 1 ended the leader that was being elected, by a failed
/// assertion.
#[test]
fn impossible_epochs_are_refused() {
    // The last epoch is invalid too, because no leader could start another after it.
    let epochs = [Epoch(u32::MAX), Epoch(Epoch::MAX.0 - 1)];
    for (established, accepted) in [false, true].into_iter().flat_map(|it| epochs.map(|epoch| (it, epoch))) {
        let mut c = Cluster::three();
        if established {
            c.run(2);
            c.kill(1);
        }
        c.said_accepted.insert(1, accepted);
        c.start(1);
        c.run(20);
        assert_eq!(c.modes(), [(1, None), (2, Some(Mode::Following)), (3, Some(Mode::Leading))]);
        assert_eq!(c.epochs(3), (Epoch(1), Epoch(1)));
    }
}

/// A transaction of a session, as a leader proposes it.
fn proposal(zxid: Zxid) -> Packet {
    let header = TxnHeader { session: SessionId(77), cxid: 1, zxid, time: WallMs(1) };
    let mut payload = Vec::new();
    LoggedTxn::encode_parts(&mut payload, &header, &Txn::CreateSession { timeout_ms: 4000 }, None);
    Packet::with(PacketKind::Proposal, zxid, payload)
}

/// The link over which server 1 follows.
fn link_of_server_1(c: &Cluster) -> LearnerLinkId {
    *c.links.iter().find(|(_, link)| link.learner == 1).expect("server 1 follows").0
}

/// An Apache leader may have lost a transaction in its own log. It would leave it out each time.
#[test]
fn a_learner_requests_a_snapshot_after_a_gap() {
    let mut c = Cluster { history: Limits { count_min: 2, bytes_max: 0 }, ..Cluster::new(THREE) };
    for id in 1..=3 {
        c.start(id);
    }
    c.run(2);
    for number in 0..5 {
        c.write(2, &format!("/n{number}"));
    }
    let link = link_of_server_1(&c);
    let (_, mut proposal) = creation(&c.servers[&3].disk.state(), "/n");
    proposal.zxid = proposal.zxid.next();
    c.event(1, Event::Packet(link, proposal));
    assert_eq!(c.modes()[0], (1, None));
    let snapshots = c.servers[&3].peer().counts().snapshots;
    c.run(4);
    assert_eq!(c.servers[&3].peer().counts().snapshots, snapshots + 1);
    c.assert_whole("after the gap");
}

/// Each of these packets must end the link, without a failed assertion and without a log that the next start rejects.
#[test]
fn contradictory_packets_end_the_link_without_data_loss() {
    let next = Zxid(Epoch(1).zxid().0 + 3);
    let commit = |zxid| Packet::bare(PacketKind::Commit, zxid);
    for packets in [
        vec![proposal(next), commit(next.next())],
        vec![proposal(next), proposal(next.next()), commit(next.next())],
        vec![commit(next)],
        vec![proposal(Zxid(Epoch(1).zxid().0 + 5))],
        vec![proposal(Epoch(2).zxid().next())],
        vec![proposal(Zxid(Epoch(2).zxid().0 + 5))],
        vec![proposal(Zxid(i64::MAX))],
    ] {
        let mut c = Cluster::three();
        // Between ringkeeper's servers, one COMMIT is enough for two proposals.
        c.strangers.insert(3);
        c.run(2);
        c.write(1, "/before");
        assert_eq!(c.servers[&1].disk.state().tree().zxid().next(), next);
        let link = link_of_server_1(&c);
        let context = format!("{packets:?}");
        c.events(1, packets.into_iter().map(|packet| Event::Packet(link, packet)));
        c.deliver_all();
        assert!(c.servers[&1].serving.is_none(), "it has left its leader: {context}");
        c.run(60);
        c.assert_whole(&context);
        c.assert_everywhere("/before", true);
    }
}

/// The disk still works for the previous stage when the snapshot arrives.
#[test]
fn an_unexpected_snapshot_ends_only_the_link() {
    let mut c = Cluster::three();
    c.run(2);
    c.write(1, "/before");
    c.kill(1);
    c.start(1);
    c.elect();
    let link = link_of_server_1(&c);
    let epoch = Epoch(2).zxid();
    let state = Event::SnapshotReceived(link, Box::default());
    let packet = |kind| Event::Packet(link, Packet::bare(kind, epoch));
    c.events(1, [packet(PacketKind::LeaderInfo), packet(PacketKind::Snap), state]);
    c.run(60);
    c.assert_whole("afterwards");
    c.assert_everywhere("/before", true);
}

/// The first packet of a learner with this id.
fn first_words(kind: PacketKind, sid: ServerId) -> Packet {
    let info = LearnerInfo {
        sid: sid.0,
        protocol_version: 0x10000,
        config_version: 0,
        kind: quorum::PeerKind::Apache,
        knows_batches: false,
        process: 0,
    };
    Packet::with(kind, Epoch(1).zxid(), info.encode())
}

/// Such a learner may ignore fences, send lease requests without a token, or mean another kind of batches.
#[test]
fn a_learner_of_an_old_release_is_refused_with_the_upgrade_step() {
    let observing = ObserverSettings { masters: true, ..ObserverSettings::default() };
    let mut c = observer_masters::started(Cluster { observing, ..Cluster::new(observer_masters::FIVE) });
    let leader = c.leader();
    let master = if leader == 1 { 2 } else { 1 };
    let now = c.now;
    for (server, kind) in [(leader, PacketKind::FollowerInfo), (master, PacketKind::ObserverInfo)] {
        // The features of 0.1.0, and those of 0.2.0 and 0.3.0, with and without batches.
        for (link, features) in [(97, 0xf), (98, 0x107), (99, 0x7)] {
            let mut packet = first_words(kind, ServerId(9));
            let mut data = packet.data.unwrap().to_vec();
            data.extend(b"ring");
            data.extend(i32::to_be_bytes(features));
            packet.data = Some(data.into());
            let events = [Event::LearnerConnected(link), Event::Packet(link, packet)];
            let actions = c.server(server).node.as_mut().unwrap().handle_events(now, WallMs(0), events);
            let [Action::Close(closed, why)] = &actions[..] else { panic!("{actions:?}") };
            assert_eq!(*closed, link);
            assert!(why.contains("Upgrade the whole ensemble to ringkeeper 0.7.0 first"), "{why}");
        }
    }
}

/// Acknowledgements of a learner with the leader's id would count as the leader's own, and the id of nobody marks
/// learners that have not identified themselves.
#[test]
fn a_learner_with_its_leaders_id_or_without_one_is_refused() {
    let mut c = Cluster::three();
    c.run(2);
    for (link, sid) in [(98, ServerId(3)), (99, ServerId::NOBODY)] {
        let packet = first_words(PacketKind::FollowerInfo, sid);
        c.events(3, [Event::LearnerConnected(link), Event::Packet(link, packet)]);
        let leader = c.servers[&3].peer().leader().expect("it leads still");
        assert!(!leader.has_learner(sid) && !leader.links().any(|known| known == link));
    }
    // Observer masters check this too.
    let observing = ObserverSettings { masters: true, ..ObserverSettings::default() };
    let mut c = observer_masters::started(Cluster { observing, ..Cluster::new(observer_masters::FIVE) });
    let packet = first_words(PacketKind::ObserverInfo, ServerId::NOBODY);
    c.events(1, [Event::LearnerConnected(99), Event::Packet(99, packet)]);
    c.run(4);
    assert_eq!(c.modes()[0], (1, Some(Mode::Following)));
}
