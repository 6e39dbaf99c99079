//! Members of an ensemble: handing over when they stop, local sessions, and read-only clients without a leader.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use ringkeeper_core::proto::client::{ConnectRequest, ConnectResponse};
use ringkeeper_core::types::{SessionId, Zxid};
use ringkeeper_testkit::*;

const NOT_READ_ONLY: i32 = -119;
const EPHEMERAL_ON_LOCAL_SESSION: i32 = -120;

fn read_only(request: ConnectRequest) -> ConnectRequest {
    ConnectRequest { read_only: Some(true), ..request }
}

/// The complete answer to a handshake; `None` if the server closes the connection.
fn shake_hands(address: &str, request: &ConnectRequest) -> Option<ConnectResponse> {
    let mut wire = Wire::dial(address);
    wire.send(&encoded(request));
    wire.receive().map(|payload| ConnectResponse::decode(&payload).expect("a connect response"))
}

fn line(address: &str, word: &str, begin: &str) -> Option<String> {
    try_ask(address, word)?.lines().find_map(|line| line.strip_prefix(begin)).map(str::to_owned)
}

#[test]
fn a_stopped_leader_answers_accepted_writes_and_names_its_successor() {
    repeat("a leader that stops in time", stop_the_leader);
}

/// `None` if the leader has given up waiting for its followers.
fn stop_the_leader() -> Option<()> {
    const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
    let mut ensemble = Ensemble::run(3, 1, "");
    let leader = ensemble.leader();
    let mut client = ensemble.servers[leader].client();
    let (session, password) = (client.session, client.password);
    client.call(&create("/n", Some(b""))).ok();
    client.call(&create_ephemeral("/mine")).ok();
    let sets: Vec<Request> = (0..500).map(|_| set("/n", Some(b"x"))).collect();
    client.pipeline(&sets);
    client.next_reply().ok();
    let mut answered = 1;
    let begin = Instant::now();
    let stopped = std::thread::scope(|scope| {
        let server = &mut ensemble.servers[leader];
        let stopped = scope.spawn(|| server.stop());
        while let Some(frame) = client.try_next() {
            assert!(matches!(frame, Frame::Reply(Reply { err: 0, .. })), "{frame:?}");
            answered += 1;
        }
        stopped.join()
    });
    stopped.expect("it stops in good order");
    let said = ensemble.servers[leader].printed();
    if said.contains("Some accepted writes are not committed") || !said.contains("this server stops, and server") {
        assert!(begin.elapsed() >= DRAIN_TIMEOUT, "{said}");
        return None;
    }

    let rest: Vec<usize> = (0..4).filter(|index| *index != leader).collect();
    let next = ensemble.wait_for_leader_among(&rest);
    assert!(said.contains(&format!("this server stops, and server {} leads", next + 1)), "{said}");
    for index in rest {
        ensemble.wait_for_mode(index, "serving", |_| true);
        let said = ensemble.servers[index].printed();
        assert!(
            said.contains(&format!("the leader steps down, with a leader transfer to server {}", next + 1)),
            "{said}"
        );
        let last = said.lines().rfind(|line| line.contains("LEADER ELECTION TOOK")).expect("there was one");
        assert!(last.contains("TOOK - 0 MS"), "nobody voted: {last}");
    }
    let mut moved = wait_for("the session to move", || {
        Client::attach(&ensemble.servers[next].address(), session, &password).filter(|moved| moved.session == session)
    });
    moved.call(&sync("/n"));
    let (_, stat) = moved.call(&get("/n", false)).data();
    assert_eq!(stat.version, answered, "what was accepted was answered, and nothing else was done");
    ensemble.servers[leader].spawn();
    ensemble.wait_until_all_serve();
    ensemble.assert_everywhere("/mine", Some(b"e"));
    Some(())
}

#[test]
fn a_follower_and_an_observer_that_are_stopped_leave_nothing_undone() {
    let mut ensemble = Ensemble::run(3, 1, "");
    let leader = ensemble.leader();
    for stopped in [(leader + 1) % 3, 3] {
        let mut client = ensemble.servers[stopped].client();
        let path = format!("/by_{stopped}");
        client.call(&create(&path, Some(b"x"))).ok();
        ensemble.servers[stopped].stop();
        let said = ensemble.servers[stopped].printed();
        assert!(!said.contains("Some accepted writes are not committed"), "{said}");
        assert_eq!(ensemble.mode(leader).as_deref(), Some("leader"), "the others go on");
        ensemble.servers[stopped].spawn();
        ensemble.wait_until_all_serve();
        ensemble.assert_everywhere(&path, Some(b"x"));
    }
}

#[test]
fn a_lone_server_serves_read_only_clients() {
    let mut ensemble = Ensemble::run(3, 0, "readonlymode.enabled=true\n");
    let mut client = ensemble.servers[0].client();
    client.call(&create("/n", Some(b"1"))).ok();
    let (session, password) = (client.session, client.password);
    ensemble.assert_everywhere("/n", Some(b"1"));
    let address = ensemble.servers[0].address();
    assert_eq!(ask(&address, "isro"), "rw");
    assert_eq!(shake_hands(&address, &read_only(new_session(6000))).expect("a session").read_only, Some(false));
    ensemble.servers[1].kill();
    ensemble.servers[2].kill();
    wait_for("read-only mode", || (try_ask(&address, "isro")? == "ro").then_some(()));
    assert_eq!(line(&address, "srvr", "Mode: ").as_deref(), Some("read-only"));
    assert!(ask(&address, "srvr").contains("\nREAD-ONLY mode; serving only read-only clients\n"));

    // The server closes connections of clients that do not allow read-only mode, and of sessions that may exist on
    // other servers.
    assert_eq!(shake_hands(&address, &new_session(6000)), None);
    assert_eq!(shake_hands(&address, &ConnectRequest { read_only: None, ..new_session(6000) }), None);
    let resumed = ConnectRequest { session, password: password.to_vec(), ..read_only(new_session(6000)) };
    assert_eq!(shake_hands(&address, &resumed), None);
    let ahead = ConnectRequest { last_zxid_seen: Zxid(i64::MAX), ..read_only(new_session(6000)) };
    assert_eq!(shake_hands(&address, &ahead), None);

    let opened = shake_hands(&address, &read_only(new_session(6000))).expect("a session");
    assert_eq!((opened.read_only, opened.timeout_ms), (Some(true), 6000));
    let mut reader = Client::connect_with(&address, &read_only(new_session(SESSION_TIMEOUT_MS))).expect("a session");
    assert_eq!(reader.call(&get("/n", true)).data().0.as_deref(), Some(&b"1"[..]));
    for request in [
        create("/x", None),
        create_ephemeral("/x"),
        create_as(15, "/x", None, &ringkeeper_core::proto::client::AclList::OPEN, PERSISTENT),
        delete("/n", -1),
        set("/n", None),
        set_acl("/n", &ringkeeper_core::proto::client::AclList::OPEN),
        multi(&[set("/n", None)]),
        sync("/n"),
    ] {
        let reply = reader.call(&request);
        assert_eq!((reply.err, reply.body.len()), (NOT_READ_ONLY, 0), "operation {}", request.op);
    }
    reader.assert_alive();
    assert_eq!(reader.call(&get("/x", false)).err, -101);
    // The session exists only on this server. Another connection can continue it, and it can be closed.
    let resumed =
        ConnectRequest { session: reader.session, password: reader.password.to_vec(), ..read_only(new_session(6000)) };
    let mut again = Client::connect_with(&address, &resumed).expect("the same session");
    assert_eq!(again.session, reader.session);
    again.call(&CLOSE_SESSION).ok();
    again.wire.assert_closed();
    assert_eq!(shake_hands(&address, &resumed), None, "it is gone");

    let mut reader = Client::connect_with(&address, &read_only(new_session(SESSION_TIMEOUT_MS))).expect("a session");
    ensemble.servers[1].spawn();
    wait_for("the quorum", || (try_ask(&address, "isro")? == "rw").then_some(()));
    reader.wire.assert_closed();
    let answer = shake_hands(
        &address,
        &ConnectRequest { session: reader.session, password: reader.password.to_vec(), ..read_only(new_session(6000)) },
    );
    assert_eq!(answer.map(|answer| answer.session), Some(SessionId::NONE), "nobody knows it any more");
    let mut writer = Client::attach(&address, session, &password).expect("this one lives");
    writer.call(&set("/n", Some(b"2"))).ok();
    ensemble.assert_everywhere("/n", Some(b"2"));
}

#[test]
fn without_the_setting_a_lone_server_serves_no_clients() {
    let mut ensemble = Ensemble::run(2, 0, "");
    let address = ensemble.servers[0].address();
    ensemble.servers[1].kill();
    let refusal = "This ZooKeeper instance is not currently serving requests\n";
    wait_for("the server to stop serving", || (try_ask(&address, "srvr")? == refusal).then_some(()));
    // That it stays so is tested in virtual time, in `src/server/shard/ordering/engine.rs`.
    assert_eq!(shake_hands(&address, &read_only(new_session(6000))), None);
}

#[test]
fn local_sessions_stay_local_until_they_have_an_ephemeral() {
    let settings = "localSessionsEnabled=true\nlocalSessionsUpgradingEnabled=true\n4lw.commands.whitelist=*\n";
    let mut ensemble = Ensemble::run(3, 0, settings);
    let leader = ensemble.leader();
    for at in [leader, (leader + 1) % 3] {
        let (here, elsewhere) = (ensemble.servers[at].address(), ensemble.servers[(at + 1) % 3].address());
        let zxid = line(&here, "srvr", "Zxid: ");
        let mut client = ensemble.servers[at].client();
        assert_eq!(line(&here, "srvr", "Zxid: "), zxid, "no transaction opened it");
        assert!(line(&here, "mntr", "zk_local_sessions\t").is_some_and(|count| count != "0"), "but it is counted");
        let path = format!("/by_{at}");
        client.call(&create(&path, Some(b"x"))).ok();
        ensemble.assert_everywhere(&path, Some(b"x"));
        let (session, password) = (client.session, client.password);
        assert!(Client::attach(&elsewhere, session, &password).is_none(), "it is known here alone");
        let mut client = Client::attach(&here, session, &password).expect("it is known here");
        client.call(&create_ephemeral(&format!("/e_{at}"))).ok();
        client.call(&multi(&[create_ephemeral(&format!("/f_{at}"))])).ok();
        let mut moved = Client::attach(&elsewhere, session, &password).expect("it is global now");
        moved.call(&CLOSE_SESSION).ok();
        ensemble.assert_everywhere(&format!("/e_{at}"), None);
        ensemble.assert_everywhere(&format!("/f_{at}"), None);
    }
}

#[test]
fn local_sessions_that_may_not_become_global_have_no_ephemerals() {
    let mut ensemble = Ensemble::run(3, 0, "localSessionsEnabled=true\n");
    let leader = ensemble.leader();
    for at in [leader, (leader + 1) % 3] {
        let mut client = ensemble.servers[at].client();
        assert_eq!(client.call(&create_ephemeral("/e")).err, EPHEMERAL_ON_LOCAL_SESSION);
        let path = format!("/by_{at}");
        let parts = [create(&path, None), create_ephemeral("/e")];
        assert_eq!(client.call(&multi(&parts)).err, EPHEMERAL_ON_LOCAL_SESSION);
        client.call(&create(&path, Some(b"x"))).ok();
        ensemble.assert_everywhere(&path, Some(b"x"));
        ensemble.assert_everywhere("/e", None);
        client.call(&CLOSE_SESSION).ok();
        client.wire.assert_closed();
    }
}

/// As on a standalone server: each server counts its own clients.
#[test]
fn connects_beyond_the_bucket_are_closed_by_each_server() {
    let settings = "connection_throttle_tokens=3\nconnection_throttle_fill_time=1000000\n";
    let ensemble = Ensemble::run(2, 1, settings);
    for server in &ensemble.servers {
        let mut clients: Vec<Client> = (0..3).map(|_| server.client()).collect();
        assert_eq!(shake_hands(&server.address(), &new_session(30_000)), None);
        let first = clients.remove(0);
        assert!(Client::attach(&server.address(), first.session, &first.password).is_none());
        for client in &mut clients {
            client.assert_alive();
        }
    }
}

/// Each server can open only one of its addresses, because they are the same by two names.
#[test]
fn a_server_with_one_of_its_addresses_can_lead() {
    let mut ensemble = Ensemble::new(3, 0, "multiAddress.enabled=true\nelectionPortBindRetry=1\n");
    for server in &mut ensemble.servers {
        let text = std::fs::read_to_string(server.config_path()).expect("it was written");
        let lines = text.lines().map(|line| match line.strip_suffix(":participant") {
            Some(member) => {
                let (key, address) = member.split_once('=').expect("a member has an address");
                format!("{key}={address}|{}:participant\n", address.replace("127.0.0.1", "localhost"))
            }
            None => format!("{line}\n"),
        });
        server.dir.write("zoo.cfg", &lines.collect::<String>());
        server.spawn();
    }
    ensemble.wait_until_all_serve();
    let leader = ensemble.leader();
    wait_for("the other address to be reported", || {
        ensemble.servers[leader].printed().contains("Cannot listen for learners on ").then_some(())
    });
}

/// The others would elect the server again and again.
#[test]
fn a_server_that_cannot_open_its_learner_port_does_not_lead() {
    let mut ensemble = Ensemble::new(3, 0, "initLimit=20\n");
    let text = std::fs::read_to_string(ensemble.servers[2].config_path()).expect("it was written");
    let member = text.lines().find_map(|line| line.strip_prefix("server.3=")).expect("it is a member");
    let (address, _) = member.split_once(":participant").expect("it votes");
    let (learner_port, _) = address.rsplit_once(':').expect("it has two ports");
    let _taken = TcpListener::bind(learner_port).expect("the port is free");
    // Without data, the highest id wins. Server 2 starts later, or the others could elect it before server 3 votes.
    ensemble.servers[2].spawn();
    ensemble.servers[0].spawn();
    wait_for("its election", || ensemble.servers[2].printed().contains("LEADING - LEADER ELECTION").then_some(()));
    ensemble.servers[1].spawn();
    // The others leave it because it says nothing, or it ends after three failures.
    ensemble.wait_for_leader_among(&[0, 1]);
    wait_for("the reason", || {
        ensemble.servers[2].printed().contains("annot listen for learners on 127.0.0.1").then_some(())
    });
}
