//! Many connections, sessions, znodes and watches, with another client that must be served meanwhile.
//!
//! The normal run uses small numbers. Tests that are ignored by default use the numbers promised to operators, and
//! print the latency of the other client (benches/runs/large.md has the results):
//!
//! ```text
//! cargo build --release
//! RINGKEEPER_TEST_PROGRAMS=target/release \
//!     cargo test --test it scale:: -- --ignored --test-threads 1 --nocapture
//! ```
//!
//! If the limit of open files is too low, the tests use as many connections as possible.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use ringkeeper_core::jute::{Reader, Write as _};
use ringkeeper_core::proto::client::Stat;
use ringkeeper_testkit::*;

/// A client that writes its own znode every few ms until it is stopped, and then prints its response times.
struct Beside {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<Vec<f64>>>,
}

impl Beside {
    fn start(server: &Server) -> Beside {
        let mut client = server.client();
        let path = format!("/beside-{}", client.session);
        client.call(&create(&path, Some(b""))).ok();
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let work = move || {
            let mut times = Vec::new();
            // At least one write, however short the test is.
            loop {
                let begin = Instant::now();
                client.call(&set(&path, Some(b"x"))).ok();
                times.push(begin.elapsed().as_secs_f64() * 1000.0);
                if stopped.load(Ordering::Relaxed) {
                    return times;
                }
                thread::sleep(Duration::from_millis(2));
            }
        };
        Beside { stop, thread: Some(thread::spawn(work)) }
    }

    /// Stops the client. All its writes must have been answered.
    fn tell(mut self, what: &str) {
        self.stop.store(true, Ordering::Relaxed);
        let mut times = self.thread.take().expect("once").join().expect("its writes are answered");
        times.sort_by(f64::total_cmp);
        let part = |part: f64| times[((times.len() - 1) as f64 * part) as usize];
        println!(
            "{what}: {} writes beside, p50 {:.2} ms, p99 {:.2} ms, longest {:.2} ms",
            times.len(),
            part(0.5),
            part(0.99),
            part(1.0)
        );
    }
}

/// `count` connections, or as many as this process and a server with the same limit may open.
fn connections_at_most(count: usize) -> usize {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    const OTHER_FILES: u64 = 300;
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = Some(count as u64 + OTHER_FILES);
    // Root can exceed the maximum, unless it lacks the capability.
    let tries = [wanted.max(maximum), maximum].map(|maximum| Rlimit { current: wanted.min(maximum), maximum });
    let enough = |limit: &Rlimit| current >= limit.current || setrlimit(Resource::Nofile, *limit).is_ok();
    let _ = tries.iter().find(|limit| enough(limit));
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    println!("{} of {count} connections", (limit - OTHER_FILES).min(count as u64));
    count.min((limit - OTHER_FILES) as usize)
}

/// An address of the server for connection number `connection`, because the number of client ports for each address is
/// limited. With more than half of them in use, the kernel searches long for a free one.
fn address_of(server: &Server, connection: usize) -> String {
    const CONNECTIONS_AN_ADDRESS: usize = 10_000;
    format!("127.0.0.{}:{}", 1 + connection / CONNECTIONS_AN_ADDRESS, server.port())
}

/// Sends requests in batches, and checks each reply.
fn work_off(client: &mut Client, requests: impl Iterator<Item = Request>, check: impl Fn(&Reply)) {
    let mut requests = requests.peekable();
    while requests.peek().is_some() {
        let portion: Vec<Request> = requests.by_ref().take(500).collect();
        let xids = client.pipeline(&portion);
        for xid in xids {
            let reply = client.next_reply();
            assert_eq!(reply.xid, xid);
            check(&reply);
        }
    }
}

/// Lists children with opcode 71, and checks that no page has more than `names_max`.
fn children_in_pages(client: &mut Client, path: &str, names_max: usize) -> Vec<String> {
    let (mut all, mut from, mut skipped) = (Vec::new(), 0, 0);
    while from >= 0 {
        let reply = client.call(&Request::new(71, |body| {
            body.put_string(path);
            body.put_int(names_max as i32);
            body.put_long(from);
            body.put_int(skipped);
            body.put_bool(false);
        }));
        let mut r = Reader::new(reply.ok());
        let names = r.vector(|r| Ok(r.required_string()?.into_owned())).expect("a vector").expect("not null");
        assert!(names.len() <= names_max);
        all.extend(names);
        Stat::decode(&mut r).expect("a Stat");
        (from, skipped) = (r.long().expect("a transaction"), r.int().expect("a number"));
    }
    all
}

fn a_parent_with_many_children(count: usize) {
    let server = Server::run("ringkeeper.segmentBytes=67108864\n");
    let mut client = server.client();
    client.call(&create("/parent", None)).ok();
    let beside = Beside::start(&server);
    let begin = Instant::now();
    let path = |i: usize| format!("/parent/{i:07}");
    work_off(&mut client, (0..count).map(|i| create(&path(i), None)), |reply| assert_eq!(reply.err, 0));
    println!("{count} children made in {:.1} s", begin.elapsed().as_secs_f64());
    beside.tell("create");
    let beside = Beside::start(&server);
    for _ in 0..3 {
        let (names, stat) = client.call(&children("/parent", false)).children();
        assert_eq!((names.len(), stat.num_children as usize), (count, count));
        assert_eq!((names[0].as_str(), names[count - 1].as_str()), ("0000000", format!("{:07}", count - 1).as_str()));
    }
    beside.tell("getChildren");
    let beside = Beside::start(&server);
    let names = children_in_pages(&mut client, "/parent", count / 20);
    assert!(names.iter().map(|name| format!("/parent/{name}")).eq((0..count).map(path)), "the oldest comes first");
    beside.tell("pages");
    let beside = Beside::start(&server);
    work_off(&mut client, (0..count).map(|i| delete(&path(i), -1)), |reply| assert_eq!(reply.err, 0));
    beside.tell("delete");
    assert_eq!(client.call(&exists("/parent", false)).stat().cversion, 2 * count as i32);
}

#[test]
fn a_parent_with_5_000_children() {
    a_parent_with_many_children(5_000);
}

#[test]
#[ignore = "takes minutes; part of the suite `scale`"]
fn a_parent_with_1_000_000_children() {
    a_parent_with_many_children(1_000_000);
}

fn a_session_with_many_ephemerals(count: usize) {
    let server = Server::run("ringkeeper.segmentBytes=67108864\n");
    let (mut watcher, mut owner) = (server.client(), server.client());
    owner.call(&create("/parent", None)).ok();
    let path = |i: usize| format!("/parent/e{i:06}");
    work_off(&mut owner, (0..count).map(|i| create_ephemeral(&path(i))), |reply| assert_eq!(reply.err, 0));
    for i in [0, count / 2, count - 1] {
        watcher.call(&exists(&path(i), true)).ok();
    }
    let beside = Beside::start(&server);
    let begin = Instant::now();
    let closed = owner.call(&CLOSE_SESSION);
    println!("{count} ephemerals went in {:.3} s", begin.elapsed().as_secs_f64());
    let events = [(); 3].map(|()| watcher.next_event());
    assert!(events.iter().all(|event| (event.kind, event.zxid) == (DELETED, closed.zxid)), "{events:?}");
    let stat = watcher.call(&exists("/parent", false)).stat();
    assert_eq!((stat.num_children, stat.pzxid), (0, closed.zxid));
    beside.tell("close");
    // The log can be read again.
    drop(watcher);
    let mut server = server;
    server.kill();
    server.start();
    assert_eq!(server.client().call(&exists("/parent", false)).stat().num_children, 0);
}

#[test]
fn a_session_with_2_000_ephemerals_closes_in_one_transaction() {
    a_session_with_many_ephemerals(2_000);
}

#[test]
#[ignore = "takes a minute; part of the suite `scale`"]
fn a_session_with_100_000_ephemerals_closes_in_one_transaction() {
    a_session_with_many_ephemerals(100_000);
}

/// Returns false if a session has expired because this machine could not ping all of them within the timeout.
fn many_sessions(count: usize, timeout_ms: i32) -> bool {
    let count = connections_at_most(count);
    let server = Server::run("tickTime=1000\nclientPortAddress=0.0.0.0\n");
    let beside = Beside::start(&server);
    let begin = Instant::now();
    // Each session has sent something since then.
    let mut all_heard = begin;
    // Many handshakes are sent before the first answer is read.
    let hello = encoded(&new_session(timeout_ms));
    let mut wires: Vec<Wire> = Vec::new();
    while wires.len() < count {
        let first = wires.len();
        for _ in first..count.min(first + 1_000) {
            let mut wire = Wire::dial(&address_of(&server, wires.len()));
            wire.send(&hello);
            wires.push(wire);
        }
        for wire in &mut wires[first..] {
            assert_eq!(wire.receive().expect("an answer").len(), 37);
        }
    }
    println!("{count} sessions opened in {:.1} s", begin.elapsed().as_secs_f64());
    beside.tell("opening");
    // Each session lives longer than its timeout, because its client sends pings.
    let beside = Beside::start(&server);
    let begin = Instant::now();
    let mut rounds = 0;
    while begin.elapsed() < Duration::from_millis(2 * timeout_ms as u64) {
        let round_begin = Instant::now();
        wires.iter_mut().for_each(|wire| wire.send(&PING.encoded(-2)));
        for wire in &mut wires {
            let Some(reply) = wire.receive() else {
                assert!(all_heard.elapsed() >= Duration::from_millis(timeout_ms as u64), "a live session has expired");
                beside.tell("pings");
                return false;
            };
            assert_eq!(reply.len(), 16);
        }
        all_heard = round_begin;
        rounds += 1;
        thread::sleep(Duration::from_millis(500));
    }
    println!("{rounds} rounds of pings");
    beside.tell("pings");
    // All clients stop sending at the same time.
    let beside = Beside::start(&server);
    for wire in &mut wires {
        wire.assert_closed();
    }
    beside.tell("expiry");
    let mut client = server.client();
    assert_eq!(client.call(&get("/", false)).err, 0);
    wait_for("the last session to go", || {
        let found = server.printed().matches("Expiring session").count();
        (found >= count).then_some(())
    });
    true
}

#[test]
fn a_thousand_sessions_come_and_go_together() {
    require!(Need::OpenFiles(4096));
    assert!([4_000, 16_000, 64_000].into_iter().any(|timeout_ms| many_sessions(1_000, timeout_ms)));
}

#[test]
#[ignore = "takes two minutes, and as many files as there may be; part of the suite `scale`"]
fn twenty_thousand_sessions_come_and_go_together() {
    assert!(many_sessions(20_000, 20_000));
}

/// Each of `count` connections watches one path, and all get an event when it changes.
fn many_watches_on_one_path(count: usize) {
    let count = connections_at_most(count);
    let server = Server::run("clientPortAddress=0.0.0.0\n");
    let mut writer = server.client();
    writer.call(&create("/watched", None)).ok();
    let connect = |connection| open_session(&address_of(&server, connection), SESSION_TIMEOUT_MS);
    let mut clients: Vec<Client> = (0..count).map(connect).collect();
    for client in &mut clients {
        client.send(&get("/watched", true));
    }
    for client in &mut clients {
        client.next_reply().ok();
    }
    let beside = Beside::start(&server);
    let begin = Instant::now();
    let zxid = writer.call(&set("/watched", Some(b"x"))).zxid;
    println!("the change of {count} watches was answered in {:.3} s", begin.elapsed().as_secs_f64());
    for client in &mut clients {
        let event = client.next_event();
        assert_eq!((event.kind, event.zxid), (DATA_CHANGED, zxid));
    }
    println!("all were told in {:.3} s", begin.elapsed().as_secs_f64());
    beside.tell("events");
    for client in clients.iter_mut().step_by(97) {
        assert_eq!(client.events_so_far(), []);
    }
}

#[test]
fn a_thousand_watches_fire_at_once() {
    require!(Need::OpenFiles(4096));
    many_watches_on_one_path(1_000);
}

#[test]
#[ignore = "takes minutes, and as many files as there may be; part of the suite `scale`"]
fn a_hundred_thousand_watches_fire_at_once() {
    many_watches_on_one_path(100_000);
}

/// Some connections watch `count` paths together. Returns the server's memory for the watches, and the total length of
/// the paths.
fn many_watched_paths(count: usize, has_writer: bool) -> (u64, u64) {
    const A_CONNECTION: usize = 10_000;
    let mut server = Server::new("4lw.commands.whitelist=wchs\n");
    server.keep_only_live_memory();
    server.start();
    let path = |i: usize| format!("/app/service/instance-{i:08}");
    let mut writer = server.client();
    for parent in ["/app", "/app/service"] {
        writer.call(&create(parent, None)).ok();
    }
    let mut clients: Vec<Client> = (0..count.div_ceil(A_CONNECTION)).map(|_| server.client()).collect();
    // Memory for the connections themselves does not count, mostly buffers.
    for client in &mut clients {
        work_off(client, (0..A_CONNECTION).map(|i| exists(&path(i), false)), |reply| assert_eq!(reply.err, -101));
    }
    let before = server.resident_bytes();
    let beside = has_writer.then(|| Beside::start(&server));
    for (client, first) in clients.iter_mut().zip((0..count).step_by(A_CONNECTION)) {
        let watched = (first..count.min(first + A_CONNECTION)).map(|i| exists(&path(i), true));
        work_off(client, watched, |reply| assert_eq!(reply.err, -101));
    }
    if let Some(beside) = beside {
        beside.tell("watching");
    }
    let taken = server.resident_bytes().saturating_sub(before);
    for i in [0, count / 2, count - 1] {
        let zxid = writer.call(&create(&path(i), None)).zxid;
        let event = clients[i / A_CONNECTION].next_event();
        assert_eq!((event.kind, event.zxid, event.path), (CREATED, zxid, path(i)));
    }
    let beside = Beside::start(&server);
    drop(clients);
    wait_for("the watches to go", || ask(&server.address(), "wchs").ends_with("Total watches:0\n").then_some(()));
    beside.tell("going");
    (taken, (count * path(0).len()) as u64)
}

#[test]
fn fifty_thousand_paths_are_watched() {
    many_watched_paths(50_000, true);
}

#[test]
#[ignore = "takes a minute; part of the suite `scale`"]
fn a_million_paths_are_watched_in_64_mb_beyond_them() {
    many_watched_paths(1_000_000, true);
    // The server keeps about 300 bytes of each recent write, which would count as memory of the watches.
    let (taken, paths) = many_watched_paths(1_000_000, false);
    let beyond = taken.saturating_sub(paths) as f64 / 1e6;
    println!("1,000,000 watches: {:.1} MB, {beyond:.1} MB beyond their paths", taken as f64 / 1e6);
    assert!(beyond <= 64.0, "{beyond:.1} MB beyond the paths");
}

/// So many clients are served on the core that orders writes.
const LOCAL_CLIENTS: usize = 16;

/// A server with two shards, and the clients that fill the first. Further ones are served by the second.
fn two_shards() -> Option<(Server, Vec<Client>)> {
    if !Need::TwoCores.check() {
        return None;
    }
    let server = Server::run("ringkeeper.broadcastCore=0\nringkeeper.clientCores=0-1\n4lw.commands.whitelist=mntr\n");
    let local = (0..LOCAL_CLIENTS).map(|_| server.client()).collect();
    Some((server, local))
}

#[test]
fn a_shard_with_many_watchers_slows_down_the_writers_of_another() {
    const BATCH: usize = 250;
    /// The limits of the unhandled commits and of the queued events, and a few batches on their way.
    const LAG_MAX: usize = 2048 + 1024 + 4 * BATCH;
    let Some((server, mut local)) = two_shards() else { return };
    let mut watchers: Vec<Client> = (0..600).map(|_| server.client()).collect();
    for watcher in &mut watchers {
        watcher.call(&add_watch("/", 1)).ok();
    }
    let (writer, watcher) = (&mut local[0], &mut watchers[0]);
    let (writes, mut written, mut notified) = (vec![set("/", None); BATCH], 0, 0);
    while written < 2 * LAG_MAX {
        for _ in writer.pipeline(&writes) {
            writer.next_reply().ok();
        }
        written += BATCH;
        while watcher.wire.has_input() {
            watcher.next_event();
            notified += 1;
        }
        assert!(written - notified <= LAG_MAX, "{notified} events after {written} writes");
    }
    assert_eq!(notified + watcher.events_so_far().len(), written);
}

#[test]
fn a_shard_with_idle_clients_gets_no_commits_but_misses_nothing() {
    const WRITES: usize = 200;
    let Some((server, mut local)) = two_shards() else { return };
    let (mut idle, writer) = (server.client(), &mut local[0]);
    let mut write_many = || (0..WRITES).map(|_| writer.call(&set("/", None)).zxid).last().expect("there are some");
    let last = write_many();
    // Each shard counts the batches that it gets.
    let batches = wait_for("the metrics", || {
        let metrics = ask(&server.address(), "mntr");
        let batches = metrics.lines().find_map(|line| line.strip_prefix("zk_cnt_write_commit_proc_issued\t"))?;
        batches.parse().ok().filter(|batches: &usize| *batches > WRITES + LOCAL_CLIENTS)
    });
    assert!(batches < WRITES + WRITES / 2, "{batches} batches");
    assert_eq!(idle.call(&exists("/", false)).stat().mzxid, last);
    let last = write_many();
    assert_eq!(idle.call(&exists("/", true)).stat().mzxid, last);
    write_many();
    assert_eq!(idle.next_event().zxid, last + 1);
}
