//! Between ringkeeper's servers, one acknowledgement and one commit are enough for a batch. Apache's need one for each
//! transaction.

use super::*;
use crate::jute::Write as _;

const WRITES: i32 = 5;

/// A client of server 2 writes several times at once. Returns the ACKs that the leader gets from server 1, and then the
/// COMMITs that server 1 gets.
fn packets_about_a_batch(c: &mut Cluster) -> [Vec<Packet>; 2] {
    c.run(3);
    assert_eq!(c.leader(), 3);
    let session = c.open_session(2);
    for id in 1..=3 {
        c.server(id).disk_stuck = true;
    }
    for xid in 1..=WRITES {
        c.create(2, session, xid, &format!("/{xid}"));
    }
    c.deliver_all();
    c.cut.insert((1, 3));
    c.server(1).disk_stuck = false;
    c.deliver_all();
    let acks = c.on_the_way(1, true);
    c.cut.clear();
    c.deliver_all();
    // The leader needs another server.
    c.assert_everywhere("/1", false);
    c.cut.insert((3, 1));
    c.server(2).disk_stuck = false;
    c.server(3).disk_stuck = false;
    c.deliver_all();
    let commits = c.on_the_way(1, false);
    c.cut.clear();
    c.deliver_all();
    c.assert_everywhere(&format!("/{WRITES}"), true);
    c.assert_agreement();
    assert_eq!(c.servers[&2].replies.len(), WRITES as usize);
    [acks, commits]
}

#[test]
fn one_acknowledgement_and_one_commit_are_enough_for_a_batch() {
    let mut c = Cluster::three();
    let [acks, commits] = packets_about_a_batch(&mut c);
    let last = c.servers[&1].disk.log.last().expect("it has the writes").0;
    assert_eq!(acks, [Packet::bare(PacketKind::Ack, last)]);
    assert_eq!(commits, [Packet::bare(PacketKind::Commit, last)]);
}

/// A client of server 2 sends creates with so much data at once. Returns the packets that the leader gets.
fn packets_with_writes(c: &mut Cluster, data_bytes: &[usize]) -> Vec<PacketKind> {
    c.run(3);
    let session = c.open_session(2);
    let mut frames = Vec::new();
    for (xid, bytes) in (1..).zip(data_bytes) {
        let mut body = Vec::new();
        body.put_string(&format!("/{xid}"));
        body.put_buffer(Some(&vec![7; *bytes]));
        AclList::OPEN.encode(&mut body);
        body.put_int(0);
        Request { xid, op: OpCode::Create as i32, body: &body }.put(&mut frames);
        c.server(2).ops.insert(xid, OpCode::Create);
    }
    c.cut.insert((2, 3));
    let writes = Writes::new(Writer::forwarded(CNXN, session, Arc::default()), frames.into(), data_bytes.len());
    c.event(2, Event::Request(OrderingRequest::Writes(writes)));
    let kinds = c.on_the_way(2, true).iter().map(|packet| packet.kind).collect();
    c.cut.clear();
    c.deliver_all();
    let created = c.servers[&2].replies.iter().filter(|(_, outcome)| matches!(outcome, Outcome::Created { .. }));
    assert!(created.map(|(xid, _)| *xid as usize).eq(1..=data_bytes.len()));
    kinds
}

#[test]
fn writes_that_come_together_go_to_the_leader_in_one_packet() {
    use PacketKind::{Request, Writes};
    assert_eq!(packets_with_writes(&mut Cluster::three(), &[1, 1, 1]), [Writes]);
    let sizes = [40_000, 1, 40_000, 70_000, 1];
    assert_eq!(packets_with_writes(&mut Cluster::three(), &sizes), [Writes, Writes, Request, Writes]);
    let mut c = Cluster::three();
    c.strangers.insert(3);
    assert_eq!(packets_with_writes(&mut c, &[1, 1, 1]), [Request; 3], "Apache's leader knows no other");
}

#[test]
fn apaches_servers_need_a_packet_for_each_transaction() {
    for stranger in [1, 3] {
        let mut c = Cluster::three();
        c.strangers.insert(stranger);
        let [acks, commits] = packets_about_a_batch(&mut c);
        let all: Vec<Zxid> = c.servers[&1].disk.log.iter().rev().take(WRITES as usize).map(|(zxid, _)| *zxid).collect();
        let named = |packets: &[Packet]| packets.iter().rev().map(|packet| packet.zxid).collect::<Vec<Zxid>>();
        assert_eq!((named(&acks), named(&commits)), (all.clone(), all), "server {stranger} is Apache's");
    }
}

/// Apache's observers behind it would wait for ever for a sync in the middle of a batch.
#[test]
fn a_follower_that_may_have_observers_needs_a_packet_for_each_transaction() {
    let observing = ObserverSettings { masters: true, ..ObserverSettings::default() };
    let mut c = Cluster { observing, ..Cluster::new(THREE) };
    for id in 1..=3 {
        c.start(id);
    }
    let [acks, commits] = packets_about_a_batch(&mut c);
    assert_eq!((acks.len(), commits.len()), (WRITES as usize, WRITES as usize));
}

/// A flush covers only what was logged before it began.
#[test]
fn an_acknowledgement_covers_only_what_is_flushed() {
    let mut c = Cluster::three();
    c.run(3);
    let session = c.open_session(2);
    for id in 1..=3 {
        c.server(id).disk_stuck = true;
    }
    c.create(2, session, 1, "/1");
    c.deliver_all();
    let last = c.servers[&1].unflushed().last().expect("it has the write").0;
    c.create(2, session, 2, "/2");
    c.deliver_all();
    c.cut.insert((1, 3));
    c.event(1, Event::Durable(last));
    assert_eq!(c.on_the_way(1, true), [Packet::bare(PacketKind::Ack, last)]);
}

/// A client of server 2 writes. Server 1 does not respond, and the leader gets no acknowledgement of server 2.
fn written_by_two_of_three(c: &mut Cluster) {
    c.run(3);
    let session = c.open_session(2);
    c.server(1).disk_stuck = true;
    c.create(2, session, 1, "/a");
    let link = *c.links.iter().find(|(_, link)| link.learner == 2).expect("it follows").0;
    assert!(c.deliver_one(link, true), "the request reaches the leader");
    c.cut.insert((2, 3));
    c.deliver_all();
}

#[test]
fn a_follower_answers_what_it_and_its_leader_have_flushed() {
    let mut c = Cluster::three();
    written_by_two_of_three(&mut c);
    assert_eq!(c.servers[&2].replies.len(), 1);
    c.kill(3);
    c.cut.clear();
    c.server(1).disk_stuck = false;
    c.run(4);
    c.assert_agreement();
    c.assert_everywhere("/a", true);
    c.start(3);
    c.run(4);
    c.assert_whole("with all servers");
}

#[test]
fn a_follower_answers_nothing_before_its_own_flush_or_a_commit() {
    let mut c = Cluster::three();
    c.run(3);
    c.server(2).disk_stuck = true;
    written_by_two_of_three(&mut c);
    assert!(c.servers[&2].replies.is_empty());
    c.server(2).disk_stuck = false;
    c.deliver_all();
    assert_eq!(c.servers[&2].replies.len(), 1);
}

/// With more servers, the leader and one follower are no quorum.
#[test]
fn a_follower_of_a_larger_ensemble_waits_for_the_commit() {
    let mut c = Cluster::new(&THREE.replace("version", "server.4=h:7:8\nserver.5=h:9:10\nversion"));
    for id in 1..=5 {
        c.start(id);
    }
    c.run(3);
    assert_eq!(c.leader(), 5);
    let session = c.open_session(2);
    for id in [1, 3, 4] {
        c.server(id).disk_stuck = true;
    }
    c.create(2, session, 1, "/a");
    c.deliver_all();
    assert!(c.servers[&2].replies.is_empty());
    c.server(3).disk_stuck = false;
    c.deliver_all();
    assert_eq!(c.servers[&2].replies.len(), 1);
}

#[test]
fn a_commit_beyond_the_last_proposal_ends_the_link() {
    let mut c = Cluster::three();
    c.run(3);
    c.write(2, "/a");
    let last = c.servers[&1].disk.log.last().expect("it has the write").0;
    let link = *c.links.iter().find(|(_, link)| link.learner == 1).expect("it follows").0;
    for (zxid, follows) in [(last, true), (last.next(), false)] {
        c.event(1, Event::Packet(link, Packet::bare(PacketKind::Commit, zxid)));
        assert_eq!(c.servers[&1].serving.is_some(), follows, "{zxid}");
    }
    c.run(4);
    c.assert_whole("afterwards");
}
