//! The AdminServer's commands `snapshot` and `restore`.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::thread;

use ringkeeper_core::proto::client::{Acl, AclList, Id, perms};
use ringkeeper_testkit::*;

use super::http::port_in;

/// The super user's password is `admin`.
pub const ADMIN: &str = "admin.enableServer=true\nadmin.serverAddress=127.0.0.1\nadmin.serverPort=0\n\
    DigestAuthenticationProvider.superDigest=super:xQJmxLMiHGwaqBvst5y6rkB6HQs=\n";
/// Any login is enough, because the root is open.
const LOGIN: &str = "Authorization: digest a:b\r\n";
const SUPER: &str = "Authorization: digest super:admin\r\n";

pub fn admin_of(server: &Server) -> String {
    port_in(&server.printed(), "Started AdminServer on address 127.0.0.1, port ")
}

/// Status, head and body.
#[track_caller]
fn transfer(admin: &str, request: &str, headers: &str, body: Option<&[u8]>) -> (u16, String, Vec<u8>) {
    try_transfer(admin, request, headers, body).expect("a head")
}

/// Like [`transfer`]; `None` if the server ends meanwhile.
fn try_transfer(admin: &str, request: &str, headers: &str, body: Option<&[u8]>) -> Option<(u16, String, Vec<u8>)> {
    let mut stream = TcpStream::connect(admin).expect("it listens");
    stream.set_read_timeout(Some(3 * WAIT_TIMEOUT)).expect("a limit can be set");
    let length = body.map_or(String::new(), |body| format!("Content-Length: {}\r\n", body.len()));
    write!(stream, "{request} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{headers}{length}\r\n")
        .expect("it can be sent");
    // The server may refuse the request before all of it is sent.
    let _ = stream.write_all(body.unwrap_or_default());
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer);
    let end = answer.windows(4).position(|bytes| bytes == b"\r\n\r\n")?;
    let head = String::from_utf8(answer[..end].to_vec()).expect("text").to_lowercase();
    let status = head.split(' ').nth(1).expect("a status").parse().expect("a number");
    Some((status, head, answer.split_off(end + 4)))
}

pub fn snapshot(admin: &str) -> Vec<u8> {
    let (status, head, body) = transfer(admin, "GET /commands/snapshot", LOGIN, None);
    assert_eq!(status, 200, "{head}");
    body
}

fn restore(admin: &str, backup: &[u8]) -> (u16, String) {
    restore_as(SUPER, admin, backup)
}

fn restore_as(login: &str, admin: &str, backup: &[u8]) -> (u16, String) {
    let (status, _, body) = transfer(admin, "POST /commands/restore", login, Some(backup));
    (status, String::from_utf8(body).expect("text"))
}

fn exists_at(client: &mut Client, path: &str) -> bool {
    client.call(&exists(path, false)).err == 0
}

#[test]
fn a_snapshot_comes_as_the_file_that_it_is() {
    let server = Server::run(&format!("{ADMIN}admin.rateLimiterIntervalInMS=0\n"));
    let admin = admin_of(&server);
    server.client().call(&create("/a", Some(b"data"))).ok();
    let (status, head, body) = transfer(&admin, "GET /commands/snapshot", LOGIN, None);
    let path = server.log_dir().join("snapshot.2");
    assert_eq!((status, fs::read(&path).expect("it is written")), (200, body.clone()), "{head}");
    assert!(head.contains("content-type: application/octet-stream") && head.contains("last_zxid: 0x2\r\n"), "{head}");
    assert!(head.contains(&format!("snapshot_size: {}", body.len())), "{head}");
    let (status, head, body) = transfer(&admin, "GET /commands/snap?streaming=false", LOGIN, None);
    assert!(status == 200 && head.contains("last_zxid: 0x2\r\n"), "{head}");
    assert_eq!(body, b"{\n  \"command\" : \"snapshot\",\n  \"error\" : null\n}");
}

#[test]
fn snapshots_need_a_login_and_have_a_rate_limit() {
    let server = Server::run(&format!("{ADMIN}audit.enable=true\nadmin.rateLimiterIntervalInMS=60000000\n"));
    let admin = admin_of(&server);
    let asked = |headers: &str| transfer(&admin, "GET /commands/snapshot", headers, None).0;
    assert_eq!(asked(""), 401);
    // At the same time, because the server waits before it refuses a login.
    std::thread::scope(|scope| {
        for login in ["Digest a:b", "Basic YTpi", "digest a:b c", "sasl bob", "world anyone", "x509", ""] {
            scope.spawn(move || assert_eq!(asked(&format!("Authorization: {login}\r\n")), 401, "{login}"));
        }
    });
    let mut client = server.client();
    let ip = |address: &str| Acl { perms: perms::READ, id: Id::new("ip", address) };
    let administrators = Acl { perms: perms::ADMIN, id: Id::new("world", "anyone") };
    client.call(&set_acl("/", &AclList::new(vec![administrators, ip("10.0.0.1")]))).ok();
    assert_eq!(asked(&format!("{LOGIN}X-Forwarded-For: 10.0.0.1\r\n")), 403);
    client.call(&set_acl("/", &AclList::new(vec![ip("127.0.0.1")]))).ok();
    assert_eq!(asked("Authorization: ip\r\nX-Forwarded-For: 10.0.0.1\r\n"), 200);
    assert_eq!(asked("Authorization: digest super:admin\r\n"), 429);
    assert_eq!(transfer(&admin, "POST /commands/snapshot", "Authorization: ip\r\n", Some(b"")).0, 405);
    let words = super::http::asked(&admin, "GET /commands/monitor").1;
    assert!(words.contains("\"snapshot_rate_limited_count\" : 1"), "{words}");
    let log = wait_for("the lines of the audit log", || {
        let log = fs::read_to_string(server.dir.path().join("data/zookeeper_audit.log")).ok()?;
        (log.matches("operation=snapshot").count() == 2).then_some(log)
    });
    assert!(
        log.contains("ERROR audit.Slf4jAuditLogger: user=a\tip=127.0.0.1\toperation=snapshot\tresult=failure"),
        "{log}"
    );
    assert!(log.contains("user=127.0.0.1\tip=127.0.0.1\toperation=snapshot\tresult=success"), "{log}");
}

#[test]
fn a_proxy_may_say_whose_address_counts() {
    let trusting = "IPAuthenticationProvider.usexforwardedfor=true\n";
    let server = Server::run(&format!("{ADMIN}{trusting}admin.rateLimiterIntervalInMS=0\n"));
    let admin = admin_of(&server);
    let list = AclList::new(vec![Acl { perms: perms::ALL, id: Id::new("ip", "10.0.0.1") }]);
    server.client().call(&set_acl("/", &list)).ok();
    for (header, expected) in [
        ("", 403),
        ("X-Forwarded-For: 10.0.0.2, 10.0.0.1\r\n", 200),
        ("X-Forwarded-For: 10.0.0.1, 10.0.0.2\r\n", 403),
        ("X-Forwarded-For: 10.0.0.1\r\nX-Forwarded-For: 10.0.0.2\r\n", 403),
    ] {
        let headers = format!("Authorization: ip\r\n{header}");
        assert_eq!(transfer(&admin, "GET /commands/snapshot", &headers, None).0, expected, "{header}");
    }
}

/// Apache allows a restore to anyone who reaches the port.
#[test]
fn permissions_of_everybody_do_not_allow_a_restore() {
    let server = Server::run(&format!("{ADMIN}admin.rateLimiterIntervalInMS=0\n"));
    let admin = admin_of(&server);
    // An empty server has no data to lose. So a new ensemble can begin with the state of another one, as in Apache's
    // manual.
    let empty = snapshot(&admin);
    assert_eq!(restore_as(LOGIN, &admin, &empty).0, 200);
    let mut client = server.client();
    client.call(&create("/a", None)).ok();
    let backup = snapshot(&admin);
    let (status, said) = restore_as(LOGIN, &admin, &backup);
    assert!(status == 403 && said.contains("everybody has all permissions on /"), "{status} {said}");
    assert!(exists_at(&mut client, "/a"));
    assert_eq!(restore_as("Authorization: digest super:wrong\r\n", &admin, &backup).0, 401);
    let entry = |scheme, id| Acl { perms: perms::ALL, id: Id::new(scheme, id) };
    client.call(&set_acl("/", &AclList::new(vec![entry("world", "anyone"), entry("ip", "10.0.0.1")]))).ok();
    assert_eq!(restore_as(LOGIN, &admin, &backup).0, 403);
    client.call(&set_acl("/", &AclList::new(vec![entry("world", "anyone"), entry("ip", "127.0.0.1")]))).ok();
    assert_eq!(restore_as("Authorization: ip\r\n", &admin, &backup).0, 200);
    // The backup contains the open ACL.
    assert_eq!(restore_as("Authorization: ip\r\n", &admin, &backup).0, 403);
    assert_eq!(restore_as(SUPER, &admin, &backup).0, 200);
}

#[test]
fn disabled_commands_are_refused() {
    let server = Server::run(&format!("{ADMIN}admin.snapshot.enabled=false\nadmin.restore.enabled=false\n"));
    let admin = admin_of(&server);
    assert_eq!(transfer(&admin, "GET /commands/snapshot", LOGIN, None).0, 503);
    assert_eq!(restore(&admin, b"").0, 503);
}

#[test]
fn a_restored_state_is_there_after_a_restart_and_nothing_else() {
    for settings in shard_settings() {
        let mut server = Server::run(&format!("{ADMIN}admin.rateLimiterIntervalInMS=0\n{settings}"));
        let admin = admin_of(&server);
        let mut client = server.client();
        client.call(&create("/kept", Some(b"old"))).ok();
        client.call(&create_ephemeral("/live")).ok();
        let backup = snapshot(&admin);
        client.call(&set("/kept", Some(b"new"))).ok();
        client.call(&create("/late", None)).ok();

        for corrupt in [&backup[..backup.len() - 3], b"", b"ZKSN"] {
            let (status, said) = restore(&admin, corrupt);
            assert_eq!(status, 500, "{said}");
            assert!(said.contains("not a valid snapshot"), "{said}");
        }
        assert!(exists_at(&mut client, "/late"), "nothing has changed, not even the connection");

        let (status, said) = restore(&admin, &backup);
        assert_eq!(status, 200, "{said}");
        assert!(said.contains("\"last_zxid\" : 4294967295,"), "{said}");
        // The session has ended, so the client must read its data again.
        assert!(client.try_call(&get("/kept", false)).is_none());
        assert!(Client::attach(&server.address(), client.session, &client.password).is_none());
        let check = |server: &Server| {
            let mut client = server.client();
            assert_eq!(client.call(&get("/kept", false)).data().0.as_deref(), Some(&b"old"[..]));
            assert_eq!(["/late", "/live"].map(|path| exists_at(&mut client, path)), [false, false]);
        };
        check(&server);
        server.client().call(&create("/after", None)).ok();
        server.kill();
        server.start();
        check(&server);
        assert!(exists_at(&mut server.client(), "/after"));
        // Restore again, this time the snapshot that the first restore has kept.
        let kept = server.log_dir().join("before-restore");
        let names = fs::read_dir(&kept).expect("it is kept").map(|entry| entry.expect("a name").path());
        let snapshots: Vec<_> = names.filter(|path| path.file_stem().is_some_and(|stem| stem == "snapshot")).collect();
        let [snapshot] = &snapshots[..] else { panic!("one snapshot: {snapshots:?}") };
        let before = fs::read(snapshot).expect("it can be read");
        assert_eq!(restore(&admin_of(&server), &before).0, 200);
        assert!(exists_at(&mut server.client(), "/late"));
    }
}

#[test]
fn an_ensemble_is_restored_as_a_whole() {
    let mut ensemble = Ensemble::run(3, 0, &format!("{ADMIN}admin.rateLimiterIntervalInMS=0\n"));
    let leader = ensemble.leader();
    let follower = (leader + 1) % 3;
    let mut client = ensemble.servers[follower].client();
    client.call(&create("/kept", Some(b"old"))).ok();
    let backup = snapshot(&admin_of(&ensemble.servers[follower]));
    client.call(&set("/kept", Some(b"new"))).ok();
    client.call(&create("/late", None)).ok();

    let (status, said) = restore(&admin_of(&ensemble.servers[follower]), &backup);
    assert_eq!(status, 500, "{said}");
    assert!(said.contains(&format!("this server does not lead: ask server {}", leader + 1)), "{said}");
    assert!(exists_at(&mut client, "/late"));

    let (status, said) = restore(&admin_of(&ensemble.servers[leader]), &backup);
    assert_eq!(status, 200, "{said}");
    ensemble.wait_until_all_serve();
    ensemble.assert_everywhere("/kept", Some(b"old"));
    ensemble.assert_everywhere("/late", None);
    ensemble.servers[follower].client().call(&create("/after", Some(b"x"))).ok();
    for server in &mut ensemble.servers {
        server.kill();
    }
    for server in &mut ensemble.servers {
        server.spawn();
    }
    ensemble.wait_until_all_serve();
    ensemble.assert_everywhere("/after", Some(b"x"));
    ensemble.assert_everywhere("/kept", Some(b"old"));
    ensemble.assert_everywhere("/late", None);
}

/// Enough data to make a restore take some time.
const ZNODES: usize = 50;
const BYTES: usize = 30_000;

/// Identifies the server's complete state.
#[track_caller]
fn state_of(server: &Server) -> String {
    let mut client = server.client();
    client.call(&sync("/"));
    let mut states: Vec<String> = (0..ZNODES)
        .map(|number| {
            let data = client.call(&get(&format!("/{number}"), false)).data().0.expect("it has data");
            assert_eq!(data.len(), BYTES);
            String::from_utf8(data[..3].to_vec()).expect("text")
        })
        .collect();
    states.dedup();
    assert_eq!(states.len(), 1, "{} has some of both: {states:?}", server.address());
    states.remove(0)
}

/// The progress of a restore on a server's disk.
#[derive(Clone, Copy, PartialEq, PartialOrd, Debug)]
enum Stage {
    Nothing,
    /// The new state is written beside the old one.
    Written,
    /// The new state is replacing the old one, or has replaced it.
    Counts,
}

fn files(server: &Server) -> Vec<String> {
    let entries = fs::read_dir(server.log_dir()).expect("it is there").filter_map(Result::ok);
    entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

fn stage(server: &Server, before: &[String]) -> Stage {
    let new: Vec<String> = files(server).into_iter().filter(|name| !before.contains(name)).collect();
    // Only restored states have the last zxid of an epoch.
    if new.iter().any(|name| name.starts_with("replaced-by.") || name.ends_with("ffffffff")) {
        Stage::Counts
    } else if new.iter().any(|name| name.starts_with("ringkeeper-snapshot-next")) {
        Stage::Written
    } else {
        Stage::Nothing
    }
}

/// When to kill the leader: at a stage of its own restore, at one of a follower's, or after its answer.
#[derive(Clone, Copy, Debug)]
enum Moment {
    Here(Stage),
    Elsewhere(Stage),
    Answered,
}

#[test]
fn a_leader_that_is_killed_in_a_restore_leaves_one_state_whole_on_all() {
    let mut ensemble = Ensemble::run(3, 0, &format!("{ADMIN}admin.rateLimiterIntervalInMS=0\n"));
    let mut client = ensemble.servers[0].client();
    let leader = ensemble.leader();
    let mut backups = Vec::new();
    for state in ["old", "new"] {
        for number in 0..ZNODES {
            let (path, data) = (format!("/{number}"), state.repeat(BYTES / state.len()).into_bytes());
            let write = if state == "old" { create(&path, Some(&data)) } else { set(&path, Some(&data)) };
            client.call(&write).ok();
        }
        backups.push((state, snapshot(&admin_of(&ensemble.servers[leader]))));
    }
    let mut present = "new";
    for moment in
        [Moment::Here(Stage::Written), Moment::Here(Stage::Counts), Moment::Elsewhere(Stage::Counts), Moment::Answered]
    {
        let leader = ensemble.leader();
        let (wanted, backup) = backups.iter().find(|(state, _)| *state != present).expect("there are two");
        let before: Vec<Vec<String>> = ensemble.servers.iter().map(files).collect();
        let admin = admin_of(&ensemble.servers[leader]);
        let (reached, answer) = thread::scope(|scope| {
            let asking = scope.spawn(|| try_transfer(&admin, "POST /commands/restore", SUPER, Some(backup)));
            wait_for("the restore to come so far", || {
                let is_at = |index: usize, wanted| stage(&ensemble.servers[index], &before[index]) >= wanted;
                let is_now = match moment {
                    Moment::Here(wanted) => is_at(leader, wanted),
                    Moment::Elsewhere(wanted) => (0..3).any(|index| index != leader && is_at(index, wanted)),
                    Moment::Answered => false,
                };
                (is_now || asking.is_finished()).then_some(())
            });
            // Suspended while the test looks at its disk.
            ensemble.servers[leader].freeze();
            let reached = stage(&ensemble.servers[leader], &before[leader]);
            ensemble.servers[leader].kill();
            (reached, asking.join().expect("it does not panic").map(|(status, ..)| status))
        });
        let others: Vec<usize> = (0..3).filter(|index| *index != leader).collect();
        // The follower may not serve yet.
        let successor = ensemble.wait_for_leader_among(&others);
        let found = state_of(&ensemble.servers[successor]);
        println!("{moment:?}: killed at {reached:?}, answered {answer:?}, and the state is the {found} one");
        match (reached, answer) {
            (_, Some(200)) => assert_eq!(found, *wanted, "it was said to be restored"),
            (Stage::Counts, None) => {}
            (Stage::Nothing | Stage::Written, None) => assert_eq!(found, present, "the new one did not count yet"),
            (_, Some(status)) => panic!("it is refused with {status}"),
        }
        ensemble.servers[leader].start();
        ensemble.wait_until_all_serve();
        for server in &ensemble.servers {
            assert_eq!(state_of(server), found, "{moment:?}, at {}", server.address());
        }
        present = if found == "old" { "old" } else { "new" };
    }
}

/// A new ensemble gets the state of an old one whose epoch is much later.
#[test]
fn a_state_from_a_later_epoch_is_taken() {
    let mut old = Ensemble::run(1, 0, &format!("standaloneEnabled=false\n{ADMIN}"));
    for _ in 0..3 {
        old.servers[0].kill();
        old.servers[0].start();
        old.wait_until_all_serve();
    }
    old.servers[0].client().call(&create("/old", Some(b"x"))).ok();
    let backup = snapshot(&admin_of(&old.servers[0]));
    let mut new = Ensemble::run(3, 0, ADMIN);
    let leader = new.leader();
    let (status, said) = restore(&admin_of(&new.servers[leader]), &backup);
    assert_eq!(status, 200, "{said}");
    new.wait_until_all_serve();
    new.assert_everywhere("/old", Some(b"x"));
}

#[test]
fn an_operator_sheds_connections_and_their_sessions_stay() {
    let server = Server::run(ADMIN);
    let admin = admin_of(&server);
    let shed = |login: &str, body: &str| {
        let (status, _, body) = transfer(&admin, "POST /commands/shed", login, Some(body.as_bytes()));
        (status, serde_json::from_slice::<serde_json::Value>(&body).expect("JSON")["connections_shed"].as_u64())
    };
    let mut clients: Vec<Client> = (0..40).map(|_| server.client()).collect();
    clients[0].call(&create_ephemeral("/held")).ok();
    let all = r#"{"percentage": 100}"#;
    assert_eq!([shed("", all), shed(LOGIN, all)], [(401, None), (403, None)]);
    for body in ["", "{}", r#"{"percentage": 101}"#, r#"{"percentage": -1}"#, r#"{"percentage": "all"}"#] {
        assert_eq!(shed(SUPER, body), (400, None), "{body}");
    }
    assert_eq!(shed(SUPER, r#"{"percentage": 0}"#), (200, Some(0)));
    let half = shed(SUPER, r#"{"percentage": "50"}"#).1.expect("a number");
    clients.retain_mut(|client| client.try_call(&get("/", false)).is_some());
    assert!((1..40).contains(&half) && clients.len() as u64 == 40 - half, "{half}, and {} are left", clients.len());
    assert_eq!(shed(SUPER, all), (200, Some(40 - half)));
    assert!(clients.iter_mut().all(|client| client.try_call(&get("/", false)).is_none()));
    server.client().call(&get("/held", false)).ok();
}
