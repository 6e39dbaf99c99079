//! Requests of ClickHouse's Keeper: which servers offer them, and how they reach the leader.

use super::*;
use crate::jute::Write as _;
use crate::proto::keeper::FeatureQuery;

/// Whether a new client of this server learns of the features.
fn offers(c: &mut Cluster, at: i64) -> bool {
    let session = c.open_session(at);
    c.server(at).ordering_replies.clear();
    let mut body = Vec::new();
    body.put_string(FeatureQuery::Features.path());
    c.submit(at, session, 1, OpCode::GetData, &body);
    c.deliver_all();
    // The leader answers at once, because no write is under way. A learner adds the answer to its next batch.
    let outcome = match c.servers[&at].ordering_replies.last() {
        Some(OrderingReply::Replied(_, results)) => outcome(OpCode::GetData, results.iter().next().unwrap().reply),
        _ => c.servers[&at].replies.last().expect("it answers").1.clone(),
    };
    match outcome {
        Outcome::Features(_) => true,
        Outcome::Failed(-101) => false,
        other => panic!("{other:?}"),
    }
}

/// Creates `/t/a`, and deletes `/t` with everything below it in one request.
fn delete_tree(c: &mut Cluster, at: i64, session: SessionId, xid: i32) {
    c.create(at, session, xid, "/t");
    c.create(at, session, xid + 1, "/t/a");
    let mut body = Vec::new();
    body.put_string("/t");
    body.put_int(100);
    c.submit(at, session, xid + 2, OpCode::DeleteTree, &body);
    c.deliver_all();
}

#[test]
fn clients_learn_of_the_features_while_every_server_has_them() {
    let mut c = Cluster::three();
    c.run(2);
    for at in 1..=3 {
        assert!(offers(&mut c, at), "server {at}");
    }
    let session = c.open_session(1);
    delete_tree(&mut c, 1, session, 1);
    assert!(matches!(c.servers[&1].replies.last(), Some((3, Outcome::Multi(parts))) if parts.len() == 2));
    c.assert_everywhere("/t", false);
    // Server 2 becomes one of Apache's.
    c.kill(2);
    c.strangers.insert(2);
    c.start(2);
    c.run(3);
    for at in [1, 3] {
        assert!(!offers(&mut c, at), "server {at}");
    }
    // Who uses them already can go on, because all servers know the changes.
    delete_tree(&mut c, 1, session, 4);
    assert!(matches!(c.servers[&1].replies.last(), Some((6, Outcome::Multi(parts))) if parts.len() == 2));
    c.assert_everywhere("/t", false);
    c.assert_agreement();
}

#[test]
fn a_server_of_apache_also_counts_while_it_is_away() {
    let mut c = Cluster::new(&format!("server.4=h:7:8:participant\nserver.5=h:9:10:participant\n{THREE}"));
    c.strangers.insert(1);
    for id in 1..=5 {
        c.start(id);
    }
    c.run(2);
    c.kill(1);
    c.run(3);
    assert!(!offers(&mut c, 2));
    // The next leader has never met that server.
    let leader = c.leader();
    c.kill(leader);
    c.run(10);
    c.start(leader);
    c.run(5);
    assert_ne!(c.leader(), leader);
    for at in 2..=5 {
        assert!(!offers(&mut c, at), "server {at}");
    }
    c.strangers.remove(&1);
    c.start(1);
    c.run(5);
    for at in 1..=5 {
        assert!(offers(&mut c, at), "server {at}");
    }
}

#[test]
fn the_features_stay_when_a_leader_of_ringkeeper_dies() {
    let mut c = Cluster::three();
    c.run(2);
    c.kill(3);
    c.run(10);
    for at in [1, 2] {
        assert!(offers(&mut c, at), "server {at}");
    }
}

/// An Apache leader would not answer such a request, so its learner must not forward it.
#[test]
fn under_a_leader_of_apache_a_client_must_retry() {
    let mut c = Cluster::new(THREE);
    c.strangers.insert(3);
    for id in 1..=3 {
        c.start(id);
    }
    c.run(2);
    assert_eq!(c.leader(), 3);
    assert!(!offers(&mut c, 1));
    let session = c.open_session(1);
    delete_tree(&mut c, 1, session, 1);
    assert!(
        matches!(c.servers[&1].ordering_replies.last(), Some(OrderingReply::Undecided(CNXN))),
        "{:?}",
        c.servers[&1].ordering_replies
    );
    c.assert_everywhere("/t/a", true);
}
