//! Real ensembles on loopback whose members change at run time.

use std::fs;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use ringkeeper_core::jute::Write as _;
use ringkeeper_testkit::*;

use super::http::{asked, port_in};
use super::quorum_auth::add_lines;
use super::shell::shell;
use super::tls::{client, golden, is_served, tunnel};

/// `super:admin`.
const SUPER: &str = "DigestAuthenticationProvider.superDigest=super:xQJmxLMiHGwaqBvst5y6rkB6HQs=\n";
const SETTINGS: &str = "reconfigEnabled=true\n\
                        admin.enableServer=true\nadmin.serverAddress=127.0.0.1\nadmin.serverPort=0\n";

/// An ensemble that allows reconfiguration. Its servers are named by their ids, as in a `reconfig` request.
struct Dynamic(Ensemble);

impl Dynamic {
    /// Starts servers with these roles.
    fn run(roles: &[&str]) -> Dynamic {
        let e = Dynamic(Ensemble::of(roles.iter().map(|_| Server::new(""))));
        let lines: Vec<String> = roles.iter().zip(1..).map(|(role, id)| e.line(id, role)).collect();
        (1..=roles.len()).for_each(|id| e.configure(id, &lines));
        Dynamic(e.0.started())
    }

    /// Starts a server that the others do not know. It knows these and itself. Returns its id.
    fn join(&mut self, known: &[usize]) -> usize {
        self.0.add(Server::new(""));
        let id = self.0.servers.len();
        let lines: Vec<String> = known.iter().chain([&id]).map(|id| self.line(*id, "participant")).collect();
        self.configure(id, &lines);
        self.server(id).spawn();
        self.wait_for_mode(id, "follower");
        id
    }

    fn configure(&self, id: usize, lines: &[String]) {
        self.0.configure(id - 1, &format!("{SETTINGS}{SUPER}{}\n", lines.join("\n")));
    }

    fn line(&self, id: usize, role: &str) -> String {
        format!("{}:{role};{}", self.0.line(id - 1, "127.0.0.1"), self.0.servers[id - 1].address())
    }

    fn server(&mut self, id: usize) -> &mut Server {
        &mut self.0.servers[id - 1]
    }

    #[track_caller]
    fn wait_for_mode(&mut self, id: usize, wanted: &str) {
        self.0.wait_for_mode(id - 1, wanted, |mode| mode == wanted);
    }

    #[track_caller]
    fn leader(&mut self, among: &[usize]) -> usize {
        self.0.wait_for_leader_among(&among.iter().map(|id| id - 1).collect::<Vec<_>>()) + 1
    }

    /// Waits until the server has saved the configuration with this version.
    #[track_caller]
    fn wait_until_kept(&mut self, id: usize, version: i64) {
        let (path, name) = (self.server(id).config_path(), format!("zoo.cfg.dynamic.{version:x}\n"));
        wait_for(&format!("server {id} to name {name}"), || {
            fs::read_to_string(&path).ok().filter(|text| text.contains(&name))
        });
    }

    /// Waits until the answer of an AdminServer command contains this line.
    #[track_caller]
    fn wait_for_line(&mut self, id: usize, command: &str, line: &str) {
        let admin = port_in(&self.server(id).printed(), "Started AdminServer on address 127.0.0.1, port ");
        wait_for(&format!("{line} from {command} of server {id}"), || {
            let (_, body) = asked(&admin, &format!("GET /commands/{command}"));
            body.lines().any(|told| told.trim().trim_end_matches(',') == line).then_some(())
        });
    }

    /// A client of this server with permission to reconfigure.
    fn admin(&mut self, id: usize) -> Client {
        let mut client = self.server(id).client();
        client.call(&auth("digest", b"super:admin")).ok();
        client
    }

    /// The lines and the version in `/zookeeper/config`, which must be the same on all these servers.
    #[track_caller]
    fn config(&mut self, ids: &[usize]) -> (Vec<String>, i64) {
        let mut texts: Vec<(String, i64)> = ids
            .iter()
            .map(|id| {
                let mut client = self.server(*id).client();
                client.call(&sync("/"));
                let (data, stat) = client.call(&get("/zookeeper/config", false)).data();
                assert_eq!(stat.version, -1);
                (String::from_utf8(data.expect("there is a text")).expect("it is text"), stat.mzxid)
            })
            .collect();
        texts.dedup();
        let [(text, mzxid)] = &texts[..] else { panic!("{texts:?}") };
        let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
        let version = lines.pop().and_then(|line| i64::from_str_radix(line.strip_prefix("version=")?, 16).ok());
        assert_eq!(version, Some(*mzxid), "{text}");
        (lines, *mzxid)
    }
}

pub fn reconfig(joining: &[String], leaving: &[usize], version: i64) -> Request {
    let leaving: Vec<String> = leaving.iter().map(usize::to_string).collect();
    Request::new(16, |body| {
        body.put_string(&joining.join(","));
        body.put_string(&leaving.join(","));
        body.put_int(-1);
        body.put_long(version);
    })
}

/// Writes until it is dropped, and remembers the last acknowledged write.
struct Writer {
    done: Arc<AtomicBool>,
    thread: JoinHandle<u32>,
}

impl Writer {
    /// A client that uses only this server, and reconnects when it loses the connection.
    fn start(server: &Server, path: &str) -> Writer {
        let (address, path, done) = (server.address(), path.to_owned(), Arc::new(AtomicBool::new(false)));
        Client::connect(&address).call(&create(&path, None)).ok();
        let until = Arc::clone(&done);
        let thread = thread::spawn(move || {
            let mut acknowledged = 0;
            while !until.load(Ordering::Relaxed) {
                let connected =
                    Wire::try_dial(&address).and_then(|wire| Client::shake_hands(wire, &new_session(30_000)));
                let Some(mut client) = connected else {
                    // There may be no leader for a moment.
                    thread::sleep(Duration::from_millis(10));
                    continue;
                };
                while !until.load(Ordering::Relaxed) {
                    client.send(&set(&path, Some((acknowledged + 1).to_string().as_bytes())));
                    match client.try_next() {
                        Some(Frame::Reply(reply)) if reply.err == 0 => acknowledged += 1,
                        _ => break,
                    }
                }
            }
            acknowledged
        });
        Writer { done, thread }
    }

    /// Stops the writer, and checks that each of these servers has its last acknowledged write or a later one.
    #[track_caller]
    fn finish(self, path: &str, servers: &[Server]) {
        self.done.store(true, Ordering::Relaxed);
        let acknowledged = self.thread.join().expect("it does not panic");
        assert!(acknowledged > 0, "nothing was written");
        for server in servers {
            let mut client = server.client();
            client.call(&sync(path));
            let data = client.call(&get(path, false)).data().0.unwrap_or_default();
            let found: u32 = String::from_utf8_lossy(&data).parse().expect("a number");
            assert!((acknowledged..=acknowledged + 1).contains(&found), "{found} instead of {acknowledged}");
        }
    }
}

#[test]
fn three_servers_become_five_and_then_two_while_clients_write() {
    let mut e = Dynamic::run(&["participant"; 3]);
    let (_, version) = e.config(&[1, 2, 3]);
    assert_eq!(version, 0x1_0000_0000, "the first configuration has the name of its epoch");
    for id in 1..=3 {
        let cfg = fs::read_to_string(e.server(id).config_path()).expect("it is there");
        assert!(cfg.contains("zoo.cfg.dynamic.100000000\n") && !cfg.contains("server.1"), "{cfg}");
        let kept = fs::read_to_string(e.server(id).dir.path().join("zoo.cfg.bak")).expect("it is there");
        assert!(kept.contains("server.1"), "{kept}");
    }
    let mut watcher = e.server(1).client();
    watcher.call(&get("/zookeeper/config", true)).ok();
    let writer = Writer::start(e.server(1), "/load");
    let joined = [e.join(&[1, 2, 3]), e.join(&[1, 2, 3])];
    let mut admin = e.admin(2);
    let lines = joined.map(|id| e.line(id, "participant"));
    let (text, stat) = admin.call(&reconfig(&lines, &[], version)).data();
    assert!(stat.mzxid > version);
    let text = String::from_utf8(text.expect("the new configuration")).expect("it is text");
    assert!(lines.iter().all(|line| text.contains(line)), "{text}");
    let event = watcher.next_event();
    assert_eq!((event.path.as_str(), event.kind), ("/zookeeper/config", 3));
    let (config, grown) = e.config(&[1, 2, 3, 4, 5]);
    assert_eq!((config.len(), grown), (5, stat.mzxid));
    assert_eq!(admin.call(&reconfig(&[], &[1], version)).err, -103, "somebody was faster");

    // Without the first three there is no quorum of five, but one of the remaining two.
    let leader = e.leader(&[1, 2, 3, 4, 5]);
    let staying = [leader, if leader == 5 { 4 } else { 5 }];
    let leaving: Vec<usize> = (1..=5).filter(|id| !staying.contains(id)).collect();
    let mut admin = e.admin(staying[0]);
    let shrunk = admin.call(&reconfig(&[], &leaving, -1)).data().1.mzxid;
    for id in 1..=5 {
        e.wait_until_kept(id, shrunk);
    }
    writer.finish("/load", &e.0.servers);
    for id in &leaving {
        e.server(*id).kill();
    }
    let mut client = e.server(staying[1]).client();
    client.call(&create("/without", Some(b"the others"))).ok();
    // The configuration survives a restart of all servers.
    for id in &staying {
        e.server(*id).kill();
    }
    for id in &staying {
        e.server(*id).spawn();
    }
    e.leader(&staying);
    for id in &staying {
        e.0.wait_for_mode(id - 1, "serving", |_| true);
    }
    let (config, _) = e.config(&staying);
    assert_eq!(config.len(), 2, "{config:?}");
    let removed = leaving[0];
    let (code, printed) = e.server(removed).start_in_vain();
    // It followed until it was killed, and knows that it is no longer a member.
    assert_eq!(code, Some(2), "{printed}");
    assert!(printed.contains(&format!("My id {removed} not in the peer list")), "{printed}");
}

#[test]
fn a_leader_that_is_removed_hands_over_and_may_come_back() {
    let mut e = Dynamic::run(&["participant"; 3]);
    let leader = e.leader(&[1, 2, 3]);
    let rest: Vec<usize> = (1..=3).filter(|id| *id != leader).collect();
    let writer = Writer::start(e.server(rest[0]), "/load");
    let line = e.line(leader, "participant");
    // The leader itself answers the client, although it no longer leads.
    let reply = e.admin(leader).call(&reconfig(&[], &[leader], -1));
    let text = String::from_utf8(reply.data().0.expect("the new configuration")).expect("it is text");
    assert!(!text.contains(&line), "{text}");
    let next = e.leader(&rest);
    e.wait_for_mode(leader, "follower");
    e.config(&[1, 2, 3]);
    let mut admin = e.admin(next);
    admin.call(&reconfig(&[line], &[], -1)).ok();
    let (config, _) = e.config(&[1, 2, 3]);
    assert_eq!(config.len(), 3, "{config:?}");
    writer.finish("/load", &e.0.servers);
    e.server(next).kill();
    let rest: Vec<usize> = (1..=3).filter(|id| *id != next).collect();
    e.leader(&rest);
}

#[test]
fn a_leader_stays_only_if_its_new_name_is_for_the_same_address() {
    let mut e = Dynamic::run(&["participant"; 3]);
    let leader = e.leader(&[1, 2, 3]);
    let (mut admin, line) = (e.admin(leader), e.line(leader, "participant"));
    admin.call(&reconfig(&[line.replacen("127.0.0.1", "localhost", 1)], &[], -1)).ok();
    admin.call(&create("/renamed", None)).ok();
    assert_eq!(e.0.mode(leader - 1).as_deref(), Some("leader"));
    admin.call(&reconfig(&[line.replacen("127.0.0.1", "127.0.0.2", 1)], &[], -1)).ok();
    e.wait_for_mode(leader, "follower");
}

#[test]
fn an_observer_is_promoted_and_a_participant_put_back() {
    let mut e = Dynamic::run(&["participant", "participant", "observer"]);
    assert_eq!(e.0.mode(2).as_deref(), Some("observer"));
    let leader = e.leader(&[1, 2]);
    let other = 3 - leader;
    let (up, down) = (e.line(3, "participant"), e.line(other, "observer"));
    // This needs two steps, because an observer does not count for the quorum that has acknowledged the history.
    assert_eq!(e.admin(leader).call(&reconfig(&[up.clone(), down.clone()], &[], -1)).err, -13);
    e.wait_for_line(3, "zabstate", "\"voting\" : false");
    e.admin(leader).call(&reconfig(&[up], &[], -1)).ok();
    e.wait_for_mode(3, "follower");
    e.wait_for_line(3, "zabstate", "\"voting\" : true");
    e.wait_for_line(3, "zabstate", "\"zabstate\" : \"broadcast\"");
    wait_for("the leader to count it", || {
        Some(()).filter(|()| e.admin(leader).call(&reconfig(std::slice::from_ref(&down), &[], -1)).err == 0)
    });
    e.wait_for_mode(other, "observer");
    e.wait_for_line(other, "zabstate", "\"voting\" : false");
    e.server(other).kill();
    let mut client = e.server(3).client();
    client.call(&create("/by_two", Some(b""))).ok();
    e.server(other).spawn();
    e.wait_for_mode(other, "observer");
}

#[test]
fn a_client_port_moves_and_connections_stay() {
    let mut e = Dynamic::run(&["participant"; 3]);
    let leader = e.leader(&[1, 2, 3]);
    let moved = leader % 3 + 1;
    let (old, new) = (e.server(moved).address(), Port::free());
    let mut client = e.server(moved).client();
    let line = e.line(moved, "participant").replace(&old, &format!("127.0.0.1:{}", new.number));
    e.admin(leader).call(&reconfig(&[line], &[], -1)).ok();
    let address = format!("127.0.0.1:{}", new.number);
    wait_for("the new port", || try_ask(&address, "srvr").filter(|answer| answer.contains("Mode: follower")));
    wait_for("the old port to be closed", || Wire::try_dial(&old).is_none().then_some(()));
    client.assert_alive();
    e.wait_for_line(moved, "configuration", &format!("\"client_port\" : {}", new.number));
    e.wait_for_line(moved, "voting_view", &format!("\"client_address\" : \"{address}\""));
    // It also starts at the new address.
    e.server(moved).kill();
    e.server(moved).spawn();
    wait_for("the new port", || try_ask(&address, "srvr").filter(|answer| answer.contains("Mode: follower")));
}

#[test]
fn a_line_without_an_address_keeps_the_bind_address() {
    let mut e = Dynamic::run(&["participant"; 3]);
    let leader = e.leader(&[1, 2, 3]);
    let moved = leader % 3 + 1;
    let (old, new) = (e.server(moved).address(), Port::free());
    let line = e.line(moved, "participant").replace(&format!(";{old}"), &format!(";{}", new.number));
    e.admin(leader).call(&reconfig(&[line], &[], -1)).ok();
    let (_, version) = e.config(&[leader]);
    e.wait_until_kept(moved, version);
    let [bound, other] = ["127.0.0.1", "127.0.0.2"].map(|host| format!("{host}:{}", new.number));
    let check = || {
        wait_for("the new port", || try_ask(&bound, "srvr").filter(|answer| answer.contains("Mode: follower")));
        assert!(Wire::try_dial(&other).is_none());
    };
    check();
    e.server(moved).kill();
    e.server(moved).spawn();
    check();

    e.server(moved).kill();
    let output = program().arg("prepare-apache").arg(e.server(moved).config_path()).output().expect("it can be run");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains("Apache does not start with clientPortAddress"), "{said}");
}

#[test]
fn a_reconfiguration_replaces_the_plain_port_by_a_secure_one() {
    let mut e = Dynamic::run(&["participant"; 3]);
    let id = e.leader(&[1, 2, 3]) % 3 + 1;
    let [keys, trusted] = ["server.pem", "ca.pem"].map(|name| golden(name).display().to_string());
    e.server(id).kill();
    add_lines(e.server(id), &format!("ssl.keyStore.location={keys}\nssl.trustStore.location={trusted}"));
    e.server(id).start();
    let (leader, plain, ports) = (e.leader(&[1, 2, 3]), e.server(id).address(), [Port::free(), Port::free()]);
    let is_served_at = |port: &Port| is_served(&tunnel(port.number, client(Some("bob.pem"), ""))).then_some(());
    for (clients, port) in [&*plain, ""].into_iter().zip(&ports) {
        let line = e.line(id, "participant").replace(&plain, &format!("{clients};127.0.0.1:{}", port.number));
        let reply = e.admin(leader).call(&reconfig(std::slice::from_ref(&line), &[], -1));
        assert!(String::from_utf8_lossy(reply.ok()).contains(&line), "{line}");
        wait_for("the secure port", || is_served_at(port));
    }
    for closed in [plain, format!("127.0.0.1:{}", ports[0].number)] {
        wait_for("the old port to be closed", || Wire::try_dial(&closed).is_none().then_some(()));
    }
    e.wait_for_line(id, "configuration", "\"client_port\" : -1");
    assert!(!fs::read_to_string(e.server(id).config_path()).expect("it is there").contains("clientPort"));
    e.server(id).kill();
    e.server(id).spawn();
    wait_for("the secure port after a restart", || is_served_at(&ports[1]));
}

/// Another program has the new address, and takes the old one too once the server has closed it.
#[test]
fn a_client_port_opens_again_after_a_failed_reconfiguration() {
    let mut e = Dynamic::run(&["participant"; 3]);
    let leader = e.leader(&[1, 2, 3]);
    let moved = leader % 3 + 1;
    let old = e.server(moved).address();
    let new = old.replace("127.0.0.1", "127.0.0.2");
    let at_new = TcpListener::bind(&new).expect("it is free");
    let line = e.line(moved, "participant").replace(&format!(";{old}"), &format!(";{new}"));
    e.admin(leader).call(&reconfig(&[line], &[], -1)).ok();
    let at_old = wait_for("the server to close the old address", || TcpListener::bind(&old).ok());
    wait_for("both addresses to fail", || {
        e.server(moved).printed().contains("the previous client port, again").then_some(())
    });
    drop((at_new, at_old));
    wait_for("the client port", || try_ask(&new, "srvr").filter(|answer| answer.contains("Mode: follower")));
}

#[test]
fn changing_the_configuration_needs_permission_to_write_it() {
    let mut e = Dynamic::run(&["participant"; 3]);
    let mut client = e.server(1).client();
    assert_eq!(client.call(&reconfig(&[], &[2], -1)).err, -102);
    let unknown = vec!["server.7=127.0.0.1:1:2;3".to_owned(), "server.8=127.0.0.1:4:5;6".to_owned()];
    let others = (0..2).map(|n| format!("server.{}=127.0.0.1:{}:2;3", 20 + n, 100 + n));
    let many: Vec<String> = unknown.into_iter().chain(others).collect();
    let mut admin = e.admin(1);
    assert_eq!(admin.call(&reconfig(&many, &[], -1)).err, -13, "three of seven are no quorum");
    assert_eq!(admin.call(&reconfig(&[], &[1, 2], -1)).err, -8, "one participant is too few");
    let (config, version) = e.config(&[1, 2, 3]);
    assert_eq!((config.len(), version), (3, 0x1_0000_0000));

    // The shell says what is missing.
    let server = e.server(1);
    for (commands, expected) in [
        ("reconfig -remove 3", "Log in as the super user first: addauth digest super:PASSWORD"),
        (
            "addauth digest super:admin\nreconfig -add server.4=127.0.0.1:1:2",
            "The port for clients is missing: \"server.4=127.0.0.1:1:2;2181\"",
        ),
    ] {
        let input = fs::File::open(server.dir.write("commands", commands)).expect("it is there");
        let output = shell(&server.address()).stdin(input).output().expect("it can be run");
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(printed.contains(expected) && output.status.code() == Some(1), "{commands}: {printed}");
    }
}
