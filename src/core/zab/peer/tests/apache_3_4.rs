//! A server that runs Apache 3.4 gets nothing that is newer.

use super::*;
use crate::jute::Write as _;
use crate::proto::ErrorCode;
use crate::proto::txn::LoggedTxn;

/// Returns whether the create with a Stat has succeeded.
fn create2(c: &mut Cluster, at: i64, path: &str) -> bool {
    let session = c.open_session(at);
    let mut body = Vec::new();
    body.put_string(path);
    body.put_buffer(None);
    AclList::OPEN.encode(&mut body);
    body.put_int(0);
    c.submit(at, session, 1, OpCode::Create2, &body);
    c.deliver_all();
    match c.servers[&at].replies.last() {
        Some((1, Outcome::Created { .. })) => true,
        Some((1, Outcome::Failed(code))) if *code == ErrorCode::Unimplemented.code() => false,
        other => panic!("{other:?}"),
    }
}

fn start_as(c: &mut Cluster, id: i64, is_3_4: bool) {
    c.strangers = is_3_4.then_some(id).into_iter().collect();
    c.of_3_4 = c.strangers.clone();
    c.start(id);
    c.run(3);
}

#[test]
fn newer_requests_are_refused_until_the_old_member_is_replaced() {
    let mut c = Cluster::three();
    c.run(2);
    c.kill(1);
    assert!(create2(&mut c, 2, "/before"));
    start_as(&mut c, 1, true);
    c.assert_everywhere("/before", true);
    let mut logged = c.servers[&1].disk.log.iter().map(|(_, payload)| LoggedTxn::decode(payload).unwrap());
    assert!(!logged.any(|logged| logged.txn.is_newer_than_3_4()));
    assert_eq!([2, 3].map(|at| create2(&mut c, at, "/beside")), [false; 2]);
    c.kill(1);
    assert!(!create2(&mut c, 2, "/away"));
    start_as(&mut c, 1, false);
    assert!(create2(&mut c, 2, "/after"));
}

/// The names of sequential znodes make a transaction longer than its request.
#[test]
fn an_old_member_gets_no_transaction_above_its_limit() {
    for is_3_4 in [true, false] {
        let mut c = Cluster { txn_bytes_max: 20_000, ..Cluster::new(THREE) };
        for id in 2..=3 {
            c.start(id);
        }
        c.run(2);
        start_as(&mut c, 1, is_3_4);
        let session = c.open_session(2);
        let mut body = Vec::new();
        for _ in 0..190 {
            body.put_raw(&[0, 0, 0, OpCode::Create as u8, 0, 0xff, 0xff, 0xff, 0xff]);
            body.put_string("/n");
            body.put_buffer(None);
            AclList::OPEN.encode(&mut body);
            body.put_int(2);
        }
        body.put_raw(&[0xff, 0xff, 0xff, 0xff, 1, 0xff, 0xff, 0xff, 0xff]);
        assert!(body.len() < 10_000);
        c.submit(2, session, 1, OpCode::Multi, &body);
        c.deliver_all();
        let longest = c.servers[&1].disk.log.iter().map(|(_, payload)| payload.len()).max().unwrap();
        assert_eq!(longest <= 10_000 + 1024, is_3_4, "{longest}");
        assert_eq!(c.servers[&2].replies.len(), 1);
    }
}

#[test]
fn an_old_leader_gets_no_newer_request() {
    let mut c = Cluster { strangers: [3].into(), of_3_4: [3].into(), ..Cluster::new(THREE) };
    for id in 1..=3 {
        c.start(id);
    }
    c.run(2);
    assert!(!create2(&mut c, 1, "/a"));
}

#[test]
fn an_old_observer_counts_only_while_it_is_connected() {
    let mut c = Cluster::new(&format!("server.4=h:7:8:observer\n{THREE}"));
    for id in 1..=3 {
        c.start(id);
    }
    c.run(2);
    start_as(&mut c, 4, true);
    assert!(!create2(&mut c, 2, "/beside"));
    c.kill(4);
    c.run(2);
    assert!(create2(&mut c, 2, "/after"));
}
