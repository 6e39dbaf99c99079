//! Sessions of an ensemble: they move, are throttled, and expire.

use super::*;

mod ownership;

#[test]
fn a_session_moves_to_another_server_and_its_requests_there_count() {
    let mut c = Cluster::three();
    c.run(2);
    let session = c.open_session(1);
    let attach = |session| OrderingRequest::Attach {
        cnxn: CNXN,
        session,
        timeout_ms: 30_000,
        password: crate::session::password(session).to_vec(),
    };
    c.event(2, Event::Request(attach(session)));
    c.deliver_all();
    assert!(
        matches!(c.servers[&2].ordering_replies[..], [OrderingReply::Attached { cnxn: CNXN, session: Some(s) }] if s == session)
    );
    c.create(2, session, 5, "/moved");
    c.create(1, session, 1, "/too_late");
    c.deliver_all();
    c.assert_everywhere("/moved", true);
    c.assert_everywhere("/too_late", false);
    assert!(
        matches!(c.servers[&1].ordering_replies[..], [OrderingReply::Moved(CNXN), ..])
            && c.servers[&1].replies.is_empty()
    );
    // A late REVALIDATE of the session may have moved it. Its client can end it in spite of that.
    c.submit(1, session, 2, OpCode::CloseSession, &[]);
    c.deliver_all();
    assert!(!c.servers[&3].disk.state().sessions().contains_key(&session));
    c.event(2, Event::Request(attach(SessionId(0x77))));
    c.deliver_all();
    assert!(matches!(
        c.servers[&2].ordering_replies.last(),
        Some(OrderingReply::Attached { cnxn: CNXN, session: None })
    ));
}

#[test]
fn each_server_throttles_the_connects_of_its_own_clients() {
    let throttle = throttle::Settings { tokens_max: 2, fill_time_ms: 1_000_000, ..throttle::Settings::default() };
    let mut c = Cluster {
        throttle,
        ..Cluster::new("server.1=h:1:2:participant\nserver.2=h:3:4:participant\nserver.3=h:5:6:participant\nversion=0")
    };
    for id in 1..=3 {
        c.start(id);
    }
    c.run(2);
    for at in 1..=3 {
        let session = c.open_session(at);
        let password = crate::session::password(session).to_vec();
        let attach = || OrderingRequest::Attach { cnxn: CNXN, session, timeout_ms: 30_000, password: password.clone() };
        c.event(at, Event::Request(attach()));
        c.deliver_all();
        let ordering_replies = std::mem::take(&mut c.server(at).ordering_replies);
        assert!(
            matches!(ordering_replies[..], [OrderingReply::Attached { cnxn: CNXN, session: Some(_) }]),
            "{at}: {ordering_replies:?}"
        );
        c.event(at, Event::Request(attach()));
        c.event(at, Event::Request(OrderingRequest::OpenSession { cnxn: CNXN, timeout_ms: 30_000, session: None }));
        c.deliver_all();
        let ordering_replies = std::mem::take(&mut c.server(at).ordering_replies);
        assert!(
            matches!(ordering_replies[..], [OrderingReply::Throttled(CNXN), OrderingReply::Throttled(CNXN)]),
            "{at}: {ordering_replies:?}"
        );
        assert_eq!(c.servers[&at].opened.len(), 1);
        c.create(at, session, 1, &format!("/by_{at}"));
        c.deliver_all();
        c.assert_everywhere(&format!("/by_{at}"), true);
    }
}

#[test]
fn a_silent_session_ends_on_all_servers() {
    let mut c = Cluster::three();
    c.run(2);
    let quiet = c.open_session(1);
    let alive = c.open_session(2);
    for _ in 0..80 {
        let now = c.now;
        c.event(2, Event::Request(OrderingRequest::Touch(vec![(alive, now)])));
        c.run(1);
    }
    for id in 1..=3 {
        let sessions: Vec<SessionId> = c.servers[&id].peer().state().unwrap().0.sessions().keys().copied().collect();
        assert_eq!(sessions, [alive], "server {id}, without {quiet}");
    }
}

#[test]
fn a_leader_that_hears_no_quorum_expires_no_session() {
    let mut c = Cluster::three();
    c.run(2);
    c.event(1, Event::Request(OrderingRequest::OpenSession { cnxn: CNXN, timeout_ms: 4_000, session: None }));
    c.deliver_all();
    let sessions = |c: &Cluster| c.servers[&3].peer().state().unwrap().0.sessions().len();
    c.cut.extend([(1, 3), (2, 3)]);
    c.run(16);
    assert_eq!(sessions(&c), 1);
    c.cut.clear();
    c.run(16);
    assert_eq!((c.leader(), sessions(&c)), (3, 0), "it expires once touches could have arrived");
}

/// One follower is down, and the other pauses. The deadline falls just after the pause, into the client's backoff.
#[test]
fn time_without_a_quorum_does_not_count_against_a_session() {
    let mut c = Cluster::three();
    c.run(2);
    c.kill(2);
    c.event(1, Event::Request(OrderingRequest::OpenSession { cnxn: CNXN, timeout_ms: 8_000, session: None }));
    c.deliver_all();
    let sessions = |c: &Cluster| c.servers[&3].peer().state().unwrap().0.sessions().len();
    c.cut.insert((1, 3));
    c.run(14);
    c.cut.clear();
    c.run(15);
    assert_eq!(sessions(&c), 1);
    c.run(9);
    assert_eq!((c.leader(), sessions(&c)), (3, 0));
}
