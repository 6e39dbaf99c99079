//! The journal of events: the questions of a night on call, each staged and answered by one command.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::time::Duration;

use jiff::Timestamp;
use ringkeeper_core::cnxn::auth::digest_id;
use ringkeeper_core::proto::client::{Acl, AclList, Id, perms};
use ringkeeper_testkit::*;
use serde_json::{Value, json};

use super::admin_snapshots::{ADMIN, admin_of};
use super::console::{send, with_console};
use super::shell::{done, json_of, shell};

/// Waits until `events` with these options prints a line with all of the texts. Returns that line.
#[track_caller]
fn wait_for_line(server: &Server, options: &[&str], texts: &[&str]) -> String {
    wait_for(&format!("{texts:?} in events {options:?}"), || find_line(server, options, texts))
}

fn find_line(server: &Server, options: &[&str], texts: &[&str]) -> Option<String> {
    // The exit code is 1 while a member is down.
    let output = shell(&server.address()).arg("events").args(options).output().expect("it can be run");
    let printed = String::from_utf8_lossy(&output.stdout);
    printed.lines().find(|line| texts.iter().all(|text| line.contains(text))).map(str::to_owned)
}

fn get_json(admin: &str, path: &str, headers: &[&str]) -> (u16, Value) {
    let mut headers = headers.to_vec();
    if !headers.iter().any(|header| header.starts_with("Host:")) {
        headers.push("Host: localhost");
    }
    let (status, _, body) = send(admin, &format!("GET {path}"), &headers, b"");
    (status, serde_json::from_slice(&body).expect("JSON"))
}

fn only_for(login: &str) -> AclList {
    AclList::new(vec![Acl { perms: perms::ALL, id: Id::new("digest", digest_id(login.as_bytes())) }])
}

fn take_turn(client: &mut Client) -> String {
    client.call(&create_as(1, "/lock/turn-", None, &AclList::OPEN, EPHEMERAL | SEQUENTIAL)).path()
}

#[test]
fn a_lost_lock_a_deleted_subtree_and_a_member_that_left_are_explained() {
    let mut ensemble = Ensemble::run(3, 0, ADMIN);
    let leader = ensemble.leader();
    let (here, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let [at_leader, at_other] = [leader, other].map(|at| &ensemble.servers[at]);
    wait_for_line(at_leader, &["--incidents"], &[&format!("Server {} was elected in ", leader + 1), "Cause: "]);

    // Why did this client lose its lock? The first holder releases it, a waiter gives up, the second holder is paused.
    let mut first = at_leader.client();
    first.call(&create("/lock", None)).ok();
    let released = take_turn(&mut first);
    let mut paused = Client::connect_for(&ensemble.servers[here].address(), 10_000);
    paused.call(&auth("digest", b"alice:wonderland")).ok();
    let lost = take_turn(&mut paused);
    first.call(&delete(&released, -1)).ok();
    let abandoned = take_turn(&mut first);
    first.call(&delete(&abandoned, -1)).ok();
    let session = paused.session.to_string();
    let texts = [&session, "(127.0.0.1:", "digest:alice) expired ", "after its last packet (timeout 10.0 s)", &lost];
    wait_for_line(at_other, &["--path", "/lock"], &texts);
    let (told, _) = json_of(&at_other.address(), &["events", "--session", &session]);
    let kinds = told["events"].as_array().expect("a list").iter().filter_map(|event| event["kind"].as_str());
    let kinds: Vec<&str> = kinds.filter(|kind| kind.starts_with("session")).collect();
    assert_eq!(kinds, ["session_opened", "session_expired"], "three servers have recorded the end");
    // The console of the third server has copies of their events.
    wait_for("the former holders", || {
        let (_, told) = get_json(&admin_of(at_other), "/console/api/holders?path=/lock", &["Host: localhost"]);
        let holders = told["holders"].as_array()?.iter().filter(|holder| holder["end"]["address"].is_string());
        let holders: Vec<_> = holders.filter_map(|it| it["path"].as_str().zip(it["end"]["kind"].as_str())).collect();
        (holders == [(&*lost, "session_expired"), (&*released, "deleted")]).then_some(())
    });

    // Which subtrees are the largest? Who deleted this one?
    let mut owner = at_leader.client();
    owner.call(&create("/app", None)).ok();
    owner.call(&multi(&(0..50).map(|at| create(&format!("/app/{at}"), Some(&[0; 1000]))).collect::<Vec<_>>())).ok();
    let sizes = done(&at_leader.address(), &["du"]);
    assert!(sizes.lines().nth(1).is_some_and(|line| line.ends_with("49.2 KiB          51  /app")), "{sizes}");
    done(&at_leader.address(), &["deleteall", "/app"]);
    wait_for_line(at_other, &["--path", "/app/7"], &["(127.0.0.1:", " deleted ", " below "]);
    wait_for_line(at_other, &["--path", "/app"], &["(127.0.0.1:", " deleted /app"]);

    // Why did this server leave? Its own directory knows about the earlier run.
    let id = (other + 1).to_string();
    ensemble.servers[other].kill();
    wait_for_line(&ensemble.servers[here], &["--member", &id], &[&format!("Server {id} left: ")]);
    let (told, code) = json_of(&ensemble.servers[here].address(), &["events"]);
    assert!(code == Some(1) && told["missing"][0].as_str().is_some_and(|why| why.starts_with(&format!("Server {id}"))));
    ensemble.servers[other].start();
    ensemble.servers[other].stop();
    let dir = ensemble.servers[other].dir.path().join("data").display().to_string();
    for text in ["Its last run was killed or crashed", "Exiting normally", "The server follows in epoch "] {
        wait_for_line(&ensemble.servers[other], &["--dir", &dir, "--member", &id], &[text]);
    }

    // The cause of an election.
    ensemble.servers[other].start();
    ensemble.servers[leader].kill();
    ensemble.wait_for_leader_among(&[here, other]);
    let (since, at_here) = (["--incidents", "--since", "1h"], &ensemble.servers[here]);
    let lost = wait_for_line(at_here, &since, &[&format!("server {}  role", here + 1), "stopped following"]);
    wait_for_line(at_here, &since, &["  election  ", "Cause: ", lost.split_once("because: ").expect("a reason").1]);
}

#[test]
fn slow_requests_say_where_their_time_went() {
    let mut ensemble = Ensemble::run(2, 0, ADMIN);
    let leader = ensemble.leader();
    let (at_leader, follower) = (&ensemble.servers[leader], &ensemble.servers[1 - leader]);
    let mut client = at_leader.client();
    client.call(&create("/large", Some(&vec![0; 1_000_000]))).ok();

    follower.freeze();
    client.send(&create("/slow", None));
    std::thread::sleep(Duration::from_secs(2));
    follower.thaw();
    client.next_reply().ok();
    let session = client.session.to_string();
    wait_for_line(at_leader, &["--since", "1h", "--incidents"], &["Create /slow took ", "quorum ", &session]);
    wait_for_line(at_leader, &["--member", &(2 - leader).to_string()], &["The server stalled for ", " s: "]);

    let mut client = at_leader.client();
    let session = client.session.to_string();
    wait_for("a report of unread replies", || {
        client.pipeline(&vec![get("/large", false); 40]);
        std::thread::sleep(Duration::from_millis(600));
        (0..40).for_each(|_| drop(client.next_reply()));
        find_line(at_leader, &["--session", &session], &["did not read its replies for "])
    });
}

#[test]
fn events_show_no_name_that_an_acl_hides_and_no_control_character() {
    let (server, admin) = with_console("");
    let mut client = server.client();
    for login in ["bob:builder", "\x1b[2Jeve\n:x"] {
        client.call(&auth("digest", login.as_bytes())).ok();
    }
    client.call(&create_as(1, "/box", None, &only_for("bob:builder"), PERSISTENT)).ok();
    client.call(&create("/open", None)).ok();
    let (mut other, paths) = (server.client(), ["/box/hidden", "/open/shown"]);
    other.call(&auth("digest", b"bob:builder")).ok();
    for path in paths {
        other.call(&create_ephemeral(path)).ok();
    }
    other.call(&CLOSE_SESSION).ok();
    let events =
        |query: &str, headers: &[&str]| get_json(&admin, &format!("/commands/events{query}"), headers).1.to_string();
    wait_for("the end of the session", || events("", &[]).contains("It lost /box/…, /open/shown.").then_some(()));
    assert!(events("?path=/box/hidden", &["Authorization: digest bob:builder"]).contains("It lost /box/hidden"));
    assert!(events("?path=/box/hidden", &[]).contains(r#""events":[]"#), "a filter must not confirm a guess");

    // A new, open znode of the same name reveals nothing, and a deleted open one hides nothing.
    for request in [delete("/box", -1), create("/box", None), delete("/open", -1)] {
        client.call(&request).ok();
    }
    let printed = wait_for_line(&server, &["--admin", &admin], &["deleted /open"]);
    assert!(printed.contains("digest:\\u001b[2Jeve\\u000a"), "{printed}");
    let shown = events("", &[]);
    assert!(shown.contains("It lost /box/…, /open/shown.") && !shown.contains("hidden"), "{shown}");

    // Other machines need the permission ADMIN on the root.
    client.call(&set_acl("/", &only_for("bob:builder"))).ok();
    for command in ["/commands/events", "/commands/diagnostics"] {
        let status = |headers: &[&str]| get_json(&admin, command, &[&["Host: zk1"], headers].concat()).0;
        assert_eq!((status(&[]), status(&["Authorization: digest bob:builder"])), (403, 200));
    }
}

#[test]
fn the_owner_finds_the_deletes_in_a_subtree_that_was_protected_later() {
    let (server, admin) = with_console("");
    let mut client = server.client();
    client.call(&auth("digest", b"bob:builder")).ok();
    let own = only_for("bob:builder");
    let events = |headers: &[&str]| get_json(&admin, "/commands/events", headers).1.to_string();
    let as_owner = || events(&["Authorization: digest bob:builder"]);
    for request in [create("/app", None), set_acl("/app", &own), create("/app/jobs", None), delete("/app/jobs", -1)] {
        client.call(&request).ok();
    }
    wait_for("the delete", || as_owner().contains("deleted /app/jobs").then_some(()));
    assert!(!events(&[]).contains("jobs"));

    // Whoever gets access later does not see the name, not even if a new parent has the same `aversion`.
    client.call(&set_acl("/app", &AclList::OPEN)).ok();
    assert!(!events(&[]).contains("jobs"));
    for request in [delete("/app", -1), create("/app", None), set_acl("/app", &AclList::OPEN)] {
        client.call(&request).ok();
    }
    assert!(!events(&[]).contains("jobs"));

    let dir = Dir::new();
    let login = dir.write("login", "bob:builder");
    let asked = shell(&server.address()).args(["events", "--path", "/app/jobs", "--login-file"]).arg(login).output();
    let said = String::from_utf8(asked.expect("it can be run").stderr).unwrap();
    assert!(said.contains("or use --dir"), "{said}");
}

#[test]
fn events_find_the_admin_server_and_refuse_wrong_options_and_passwords() {
    let run = |server: &Server, options: &[&str]| {
        let output = shell(&server.address()).arg("events").args(options).output().expect("it can be run");
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let (by_mntr, _) = with_console("4lw.commands.whitelist=srvr,mntr,ruok,conf\n");
    wait_for_line(&by_mntr, &[], &["The server started"]);
    let (server, _) = with_console("");
    wait_for_line(&server, &[], &["The server started"]);
    for wrong in [["--session", "zz"], ["--path", "app"], ["-n", "0"], ["--since", "25:00"]] {
        assert_eq!(run(&server, &wrong).0, Some(2), "{wrong:?}");
    }

    server.client().call(&create_as(1, "/box", None, &only_for("bob:builder"), PERSISTENT)).ok();
    let dir = Dir::new();
    for (login, code, text) in
        [("bob:builder", 0, ""), ("bob:x", 1, "Wrong password for bob"), ("eve:x", 0, "no effect")]
    {
        let file = dir.write("login", login).display().to_string();
        let said = run(&server, &["--login-file", &file]);
        assert!(said.0 == Some(code) && said.1.contains(text), "{login}: {said:?}");
    }
    assert!(run(&server, &["--path", "/box/child"]).1.contains("add --login-file"));
    let sizes = shell(&server.address()).arg("du").output().expect("it can be run");
    assert!(String::from_utf8_lossy(&sizes.stdout).contains("/box  (or more: an ACL hides a part)"));
}

#[test]
fn a_filtered_answer_says_what_the_journal_lacks() {
    let (server, admin) = with_console("forceSync=no\n");
    let mut client = server.client();
    let long = format!("/{}", "é".repeat(300));
    client.call(&create(&long, None)).ok();
    client.call(&delete(&long, -1)).ok();
    wait_for_line(&server, &["--path", &long], &["deleted /éé"]);
    let causes = |options: &[&str]| {
        let (answer, code) = json_of(&server.address(), &[&["events"], options].concat());
        let gaps = answer["gaps"].as_array().expect("a list");
        assert_eq!((code, &answer["is_complete"]), (Some(0), &gaps.is_empty().into()), "{answer}");
        gaps.iter().map(|gap| gap["cause"].as_str().expect("a name").to_owned()).collect::<Vec<_>>()
    };
    assert_eq!((causes(&["--path", &long]), causes(&["--path", "/config"])), (vec!["cut_paths".to_owned()], vec![]));

    // The journal takes a burst of 2,000 events of a kind, and then 10 a second.
    let has_dropped = (0..10).any(|_| {
        (0..1100).for_each(|_| drop(server.client().call(&CLOSE_SESSION)));
        causes(&["--path", "/config"]) == ["dropped"]
    });
    assert!(has_dropped);
    let output = shell(&server.address()).args(["events", "--session", "0x1"]).output().expect("it can be run");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains("Incomplete from ") && said.contains("the server dropped "), "{said}");
    assert_eq!(causes(&["--path", "/config", "--until", "1h"]), [""; 0]);

    // The console's times go through the same parser.
    let ask = |query: &str| get_json(&admin, &format!("/console/api/events?limit=1&{query}"), &[]);
    assert_eq!(ask("until=2026-11-21+23:53&offset=60").1["until"], 1_795_301_639_999i64);
    assert_eq!((ask("since=10&offset=0").0, ask("since=10").0, ask("since=1+hour+ago").0), (400, 200, 200));
}

#[test]
fn a_skewed_clock_is_reported_and_hides_no_event() {
    const BEHIND_MS: i64 = 600_000;
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let admin = listener.local_addr().expect("it is bound").to_string();
    std::thread::spawn(move || {
        let deleted = Timestamp::now().as_millisecond() - BEHIND_MS;
        for mut stream in listener.incoming().flatten().take(2) {
            let head: Vec<_> =
                BufReader::new(&stream).lines().map_while(Result::ok).take_while(|it| !it.is_empty()).collect();
            let since = head[0].split(['=', '&']).nth(1).and_then(|ms| ms.parse::<i64>().ok()).expect("since is first");
            let event = json!({"time": deleted, "server": 2, "kind": "deleted", "znodes": [{"path": "/orders"}]});
            let (events, time) =
                (Vec::from_iter((since <= deleted).then_some(event)), Timestamp::now().as_millisecond());
            let body =
                json!({"command": "events", "server": 2, "time": time - BEHIND_MS, "events": events, "gaps": []});
            write!(stream, "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.to_string().len())
                .expect("it reads");
        }
    });
    let (answer, _) = json_of("127.0.0.1:1", &["events", "--admin", &admin, "--since", "2m", "--path", "/orders"]);
    assert_eq!((&answer["events"][0]["kind"], &answer["gaps"][0]["cause"]), (&json!("deleted"), &json!("clock_skew")));
}

/// The members know each other by other addresses than 127.0.0.1, and all want the same port there.
#[test]
fn the_tools_find_admin_servers_on_loopback_and_need_no_particular_member() {
    let port = Port::free();
    let settings = format!("{ADMIN}admin.serverPort={}\n", port.number);
    let mut ensemble = Ensemble::at(|_| "127.0.0.2".to_owned(), 3, 0, &settings).started();
    let has_port = |server: &Server| admin_of(server).ends_with(&format!(":{}", port.number));
    let holder = ensemble.servers.iter().position(has_port).expect("one has the port");
    let (here, dir) = (ensemble.servers[(holder + 1) % 3].address(), Dir::new());
    wait_for("all journals", || (json_of(&here, &["events"]).0["is_complete"] == true).then_some(()));
    let bundle = |name: &str| json_of(&here, &["bundle", &dir.path().join(name).display().to_string()]);
    assert_eq!(bundle("all").0["missing"], json!([]));
    assert_eq!(json_of(&here, &["top", "--once"]).0["missing"], json!([]));

    ensemble.servers[holder].kill();
    wait_for_line(&ensemble.servers[(holder + 1) % 3], &[], &["The server started"]);
    let (answer, code) = bundle("two");
    let logs = answer["entries"].to_string().matches("/log.txt").count();
    assert_eq!((code, logs, &answer["is_complete"]), (Some(0), 2, &json!(false)), "{answer}");
    done(&here, &["top", "--once"]);
}

#[test]
fn a_bundle_without_journals_fails() {
    let (server, dir) = (Server::run(""), Dir::new());
    let file = dir.path().join("report.tar.gz");
    let (answer, code) = json_of(&server.address(), &["bundle", &file.display().to_string()]);
    assert!(code == Some(1) && answer["error"].to_string().contains("has no journal") && file.exists(), "{answer}");
}

#[test]
fn a_bundle_has_all_members_and_neither_secrets_nor_data() {
    let settings = "ringkeeper.consoleLogin=ops:w4PIv8/Wzcq4qj4/MfEQ8pvUSS4=\nssl.keyStore.password=SECRET-store\n\
                    # The password is SECRET-comment\nssl.trustStore.pasword=SECRET-typo\n";
    let ensemble = Ensemble::run(2, 0, &format!("{ADMIN}{settings}4lw.commands.whitelist=*\n"));
    let server = &ensemble.servers[0];
    let mut client = server.client();
    for login in ["carol:SECRET-password", "SECRET-without-user"] {
        client.call(&auth("digest", login.as_bytes())).ok();
    }
    client.call(&create_as(1, "/named", Some(b"SECRET-data"), &only_for("carol:SECRET-password"), EPHEMERAL)).ok();
    client.call(&CLOSE_SESSION).ok();
    server.client().try_call(&auth("dave:SECRET-swapped", b"digest"));
    wait_for_line(server, &[], &["digest:carol", "It lost /named"]);
    wait_for_line(server, &["--incidents"], &["(127.0.0.1:", "authentication failed"]);

    let dir = Dir::new();
    let file = dir.path().join("report.tar.gz").display().to_string();
    assert!(done(&server.address(), &["bundle", &file]).contains("the journals of 2 servers"));
    let bytes = fs::read(&file).expect("it was written");
    let again = shell(&server.address()).args(["bundle", &file]).output().expect("it can be run");
    assert!(!again.status.success() && fs::read(&file).is_ok_and(|now| now == bytes), "no file is replaced");
    let mut all = String::new();
    for entry in tar::Archive::new(flate2::read::GzDecoder::new(&bytes[..])).entries().expect("an archive") {
        let mut entry = entry.expect("an entry");
        all += &format!("\n{}\n", entry.path().expect("a name").display());
        entry.read_to_string(&mut all).expect("text");
    }
    let wanted =
        ["/server-1/version.txt\n3.9", "/server-2/status.json\n{", "/server-2/metrics.txt\n#", "tickTime=500\n"];
    for text in wanted.into_iter().chain(["LEADER ELECTION TOOK", "It lost /named", "/mntr.txt\nzk_version"]) {
        assert!(all.contains(text), "{text}");
    }
    let carol = digest_id(b"carol:SECRET-password");
    for secret in ["SECRET", "w4PIv8/Wzcq4qj4", "xQJmxLMiHGwaqBvst5y6", &carol["carol:".len()..]] {
        assert_eq!(all.lines().find(|line| line.contains(secret)), None);
    }
}
