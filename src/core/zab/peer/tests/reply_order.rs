//! The order of replies to learners. Apache's learners keep all writes and syncs of their clients in one queue, and
//! match each reply with the first request in it.

use super::observer_masters::{FIVE, master, started};
use super::*;
use crate::proto::quorum::{ForwardedRequest, OP_CREATE_SESSION};
use crate::proto::txn::Txn;

const SYNC: i32 = 2;

/// A client of server `requester` writes, syncs, has a session looked up, and writes again, before a quorum commits all
/// of it at once. Returns the packets that the server receives then.
fn heard(c: &mut Cluster, requester: i64) -> Vec<PacketKind> {
    let [moving, session] = [(); 2].map(|()| c.open_session(requester));
    let leader = c.leader();
    for id in 1..=3 {
        c.server(id).disk_stuck = true;
    }
    c.create(requester, session, 1, "/before");
    c.event(
        requester,
        Event::Request(OrderingRequest::Sync { cnxn: CNXN, forward: Some(Box::new((session, SYNC, Bytes::new()))) }),
    );
    let password = session::password(moving).to_vec();
    c.event(
        requester,
        Event::Request(OrderingRequest::Attach { cnxn: CNXN, session: moving, timeout_ms: 30_000, password }),
    );
    c.create(requester, session, 3, "/behind");
    c.deliver_all();
    let link = *c.links.iter().find(|(_, link)| link.learner == requester).expect("it learns").0;
    let master = c.links[&link].leader;
    c.server(2).disk_stuck = false;
    c.deliver_all();
    c.cut.insert((leader, master));
    c.cut.insert((master, requester));
    c.server(leader).disk_stuck = false;
    c.deliver_all();
    if master != leader {
        // The master also gets all of that at once.
        let up = c.links.values_mut().find(|link| link.learner == master).expect("it follows");
        let pieces: Vec<u8> = up
            .down
            .drain(..)
            .flat_map(|sent| match sent {
                Sent::Bytes(bytes) => bytes,
                Sent::Snapshot(_) => unreachable!("it is up to date"),
            })
            .collect();
        up.down.push_back(Sent::Bytes(pieces.into()));
        c.cut.remove(&(leader, master));
        c.deliver_all();
    }
    let heard = c.on_the_way(requester, false).into_iter().map(|packet| packet.kind).collect();
    c.cut.clear();
    c.server(1).disk_stuck = false;
    c.deliver_all();
    let replies: Vec<i32> = c.servers[&requester].replies.iter().map(|(xid, _)| *xid).collect();
    assert_eq!(replies, [1, 3]);
    heard
}

#[test]
fn answers_and_commits_keep_the_order_of_requests() {
    use PacketKind::*;
    let mut c = Cluster::new(&THREE.replace("version", "server.4=h:7:8:observer\nversion"));
    for id in 1..=4 {
        c.start(id);
    }
    c.run(3);
    assert_eq!(heard(&mut c, 1), [Commit, Sync, Revalidate, Commit]);
    let mut c = Cluster::new(&THREE.replace("version", "server.4=h:7:8:observer\nversion"));
    for id in 1..=4 {
        c.start(id);
    }
    c.run(3);
    assert_eq!(heard(&mut c, 4), [Inform, Sync, Revalidate, Inform]);
    let mut c = started(Cluster {
        observing: ObserverSettings { masters: true, ..ObserverSettings::default() },
        ..Cluster::new(FIVE)
    });
    assert_ne!(master(&c, 4), 3);
    assert_eq!(heard(&mut c, 4), [Inform, Sync, Revalidate, Inform]);
}

/// Clients can send invalid requests, and Apache's follower forwards some of them. Each must lead to a transaction.
#[test]
fn every_forwarded_request_leads_to_a_transaction() {
    let mut c = Cluster::three();
    c.run(2);
    let session = c.open_session(1);
    let link = *c.links.iter().find(|(_, link)| link.learner == 1).expect("it follows").0;
    let before = c.servers[&3].disk.log.len();
    // deleteContainer; createSession without a timeout, and as a request of a session; a check outside of a multi.
    let check = [0, 0, 0, 1, b'/', 0xff, 0xff, 0xff, 0xff];
    for (cxid, op, body) in
        [(5, 20, &[0; 4][..]), (0, OP_CREATE_SESSION, &[]), (6, OP_CREATE_SESSION, &[0; 4]), (7, 13, &check)]
    {
        let mut packet = Vec::new();
        ForwardedRequest { session, cxid, op, body: Bytes::copy_from_slice(body) }.put(&mut packet, &[]);
        c.send(1, link, Sent::Bytes(packet.into()));
    }
    c.deliver_all();
    let request_of = |(_, payload): &(Zxid, Bytes)| {
        let header = LoggedTxn::decode(payload).unwrap().header;
        (header.session, header.cxid)
    };
    let made: Vec<_> = c.servers[&1].disk.log[before..].iter().map(request_of).collect();
    assert_eq!(made, [(session, 5), (session, 0), (session, 6), (session, 7)]);
    let last = LoggedTxn::decode(&c.servers[&1].disk.log.last().unwrap().1).unwrap().txn;
    assert!(matches!(last, Txn::Error { .. }), "Apache's servers can read it: {last:?}");
}
