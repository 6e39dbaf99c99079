//! Herds: hundreds of clients with long requests at once, on a server that is told that it has 512 MiB.
//!
//! In each herd, all clients must finish, although they give up and retry as real ones do. The server must stay within
//! its memory, and must have charged what it allocates. The bystanders keep their limits.

use std::io::{self, Read as _, Write as _};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Duration;

use ringkeeper_core::proto::client::ConnectRequest;
use ringkeeper_core::proto::op::OpCode;
use ringkeeper_testkit::*;

use super::bystanders::{self, Bystander, Measurement, Memory, Quantity, Shard};
use super::requests::*;
use super::site::{BATCH, hang_up, numbered};
use super::verdict::{ATTEMPTS, READ_MS_MAX, WRITE_MS_MAX};
use crate::observers::metric;

const MEMORY_MIB: u64 = 512;
const MIB: f64 = (1 << 20) as f64;
/// Buffers grow by doubling, so the server may allocate twice what it charges.
const ALLOCATED_PER_CHARGED_MAX: f64 = 2.0;
/// For the connections, the caches of lists, and what arises between two samples of the charged bytes.
const UNCHARGED_MIB_MAX: f64 = 96.0;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
/// A herd may take so much more CPU time than its clients would one after the other.
const SLOWDOWN_MAX: f64 = 1.5;
const LONG_TIMEOUT_MS: i32 = 3_600_000;

/// Has [`CHILDREN`] children.
const QUEUE: &str = "/queue-of-the-service";
const CHILDREN: usize = 32_000;
/// Has [`DATA_BYTES`] of data.
const LARGE: &str = "/large";
const DATA_BYTES: usize = 900_000;

struct Herd {
    name: &'static str,
    run: fn(&str),
    /// The same work, by one client after the other.
    in_sequence: Option<fn(&str)>,
    /// Writes are ordered as they arrive, so a bystander's write waits for those of the herd.
    writes: bool,
}

impl Herd {
    const fn new(name: &'static str, run: fn(&str)) -> Herd {
        Herd { name, run, in_sequence: None, writes: false }
    }
}

const HERDS: [Herd; 8] = [
    Herd { in_sequence: Some(restore_in_sequence), ..Herd::new("restores that retry", restores_that_retry) },
    Herd::new("restores that exceed the memory", restores_that_exceed_the_memory),
    Herd::new("reconnects", reconnects),
    Herd { in_sequence: Some(list_in_sequence), ..Herd::new("lists", |address| read_together(address, &list())) },
    Herd::new("large values", |address| read_together(address, &get(LARGE, false))),
    Herd::new("multiReads", |address| read_together(address, &multi_read())),
    Herd { writes: true, ..Herd::new("events", events) },
    Herd { writes: true, ..Herd::new("multis", multis) },
];

/// Returns a line for each limit that a herd exceeds in all its attempts.
pub fn check(client_shards: usize) -> Vec<String> {
    let mut server = Server::new(&format!(
        "ringkeeper.clientShards={client_shards}\nforceSync=no\nringkeeper.flushEngine=thread\nsnapCount=100000000\n\
         ringkeeper.segmentBytes=16777216\ntickTime=500\nmaxSessionTimeout={LONG_TIMEOUT_MS}\nmaxClientCnxns=0\n\
         4lw.commands.whitelist=*\n"
    ));
    server.keep_only_live_memory();
    server.pretend_memory(MEMORY_MIB << 20);
    server.start();
    fill(&mut server.client());
    let words = std::env::var("RINGKEEPER_TEST_JOBS").unwrap_or_default();
    let mut failures = Vec::new();
    for herd in HERDS.iter().filter(|herd| words.split('|').any(|word| herd.name.contains(word))) {
        let mut exceeded = attempt(&server, herd);
        for _ in 1..ATTEMPTS {
            if !exceeded.is_empty() {
                let again = attempt(&server, herd);
                exceeded.retain(|limit| again.contains(limit));
            }
        }
        failures.extend(exceeded.iter().map(|limit| format!("clientShards={client_shards}, {}: {limit}", herd.name)));
    }
    failures
}

/// Runs a herd once. Returns the limits that it has exceeded.
fn attempt(server: &Server, herd: &Herd) -> Vec<&'static str> {
    let (measured, charged_mib) = measure(server, herd.run);
    let value = |quantity| measured.get(&quantity).map_or(0.0, |bounds| bounds.lower);
    let values: Vec<String> = measured.iter().map(|(name, it)| format!("{name:?} {:.0}", it.lower)).collect();
    println!("{}: {}, Charged {charged_mib:.0}", herd.name, values.join(", "));
    assert!(value(Quantity::Memory) <= MEMORY_MIB as f64, "{} exhaust the memory", herd.name);
    let mut exceeded = Vec::new();
    if value(Quantity::ExtraMemory) > ALLOCATED_PER_CHARGED_MAX * charged_mib + UNCHARGED_MIB_MAX {
        exceeded.push("it allocates memory that it does not charge");
    }
    if value(Quantity::Read).max(value(Quantity::OrderingRead)) > READ_MS_MAX {
        exceeded.push("a read waits too long");
    }
    if !herd.writes && value(Quantity::Write) > WRITE_MS_MAX {
        exceeded.push("a write waits too long");
    }
    if let Some(in_sequence) = herd.in_sequence {
        let sequence_ms = measure(server, in_sequence).0[&Quantity::CpuTime].upper;
        println!("{}: CpuTime {sequence_ms:.0} in sequence", herd.name);
        if value(Quantity::CpuTime) > SLOWDOWN_MAX * sequence_ms {
            exceeded.push("it takes too much CPU time");
        }
    }
    exceeded
}

/// Also returns the peak of the memory that the server has charged, in MiB.
fn measure(server: &Server, run: fn(&str)) -> (Measurement, f64) {
    let address = server.address();
    let shards = Shard::all_of(server);
    let mut bystanders = Vec::new();
    for new in [Bystander::reader, Bystander::writer] {
        let mut client = connect(&address, 1).remove(0);
        let shard = bystanders::shard_of(&mut client, &shards);
        bystanders.push(new(client, shard, &shards));
    }
    let bytes = |name| metric(server, name).expect("the server has this metric");
    let charged = || bytes("ringkeeper_deferred_work_bytes") + bytes("ringkeeper_unsent_output_bytes");
    let is_done = AtomicBool::new(false);
    let (measured, are_connected, peak) = thread::scope(|scope| {
        let sampler = scope.spawn(|| {
            let mut peak = 0;
            while !is_done.load(Relaxed) {
                peak = peak.max(charged());
                thread::sleep(SAMPLE_INTERVAL);
            }
            peak
        });
        let measure = || bystanders::measure(&mut bystanders, &shards, &Memory::of(server), || run(&address));
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(measure));
        is_done.store(true, Relaxed);
        let (measured, are_connected) = result.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        (measured, are_connected, sampler.join().expect("the server replies"))
    });
    assert!(are_connected, "the server has closed a bystander's connection");
    // The word that asks for the metric is input too.
    wait_for("all charges to be released", || (charged() <= "mntr\n".len() as i64).then_some(()));
    (measured, peak as f64 / MIB)
}

fn fill(client: &mut Client) {
    call_all(client, &[create(QUEUE, None), create(bystanders::ZNODE, None), create(LARGE, Some(&[7; DATA_BYTES]))]);
    for paths in children_of_queue(CHILDREN).chunks(BATCH) {
        call_all(client, &[multi(&paths.iter().map(|path| create(path, None)).collect::<Vec<_>>())]);
    }
}

fn children_of_queue(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{QUEUE}/element-number-{}", digits(number))).collect()
}

fn connect(address: &str, count: usize) -> Vec<Client> {
    connect_all(address, &vec![new_session(LONG_TIMEOUT_MS); count])
}

const RESTORING_CLIENTS: usize = 400;

fn restore_request(watches: usize) -> Request {
    restore_watches(&children_of_queue(watches), &[], &[])
}

/// Like Java's client, each one pings, and reconnects if it hears nothing for two thirds of its session timeout. That
/// is far shorter than the herd.
fn restores_that_retry(address: &str) {
    const TIMEOUT_MS: i32 = 1500;
    let request = restore_request(5000);
    let restore = || {
        let mut handshake = new_session(TIMEOUT_MS);
        wait_until("a client to restore its watches", || try_to_restore(address, &mut handshake, &request).is_ok());
    };
    thread::scope(|scope| {
        for _ in 0..RESTORING_CLIENTS {
            scope.spawn(restore);
        }
    });
}

fn try_to_restore(address: &str, handshake: &mut ConnectRequest, request: &Request) -> io::Result<()> {
    const PING_XID: i32 = -2;
    let third = Duration::from_millis(handshake.timeout_ms as u64 / 3);
    let client = Wire::open(address.parse().expect("an address"), handshake, 3 * third)?.into_client()?;
    // A session that has expired on an overloaded machine is replaced.
    handshake.session = client.session;
    handshake.password = client.password.to_vec();
    let mut socket = client.wire.socket();
    socket.set_read_timeout(Some(third))?;
    socket.write_all(&framed(&request.encoded(1)))?;
    let mut has_pinged = false;
    loop {
        let mut reply = [0; 20];
        match socket.read_exact(&mut reply) {
            Ok(()) if reply[4..8] == PING_XID.to_be_bytes() => has_pinged = false,
            Ok(()) => break,
            Err(error) if has_pinged || error.kind() != io::ErrorKind::WouldBlock => return Err(error),
            Err(_) => {
                socket.write_all(&framed(&PING.encoded(PING_XID)))?;
                has_pinged = true;
            }
        }
    }
    socket.write_all(&framed(&CLOSE_SESSION.encoded(2)))
}

fn restore_in_sequence(address: &str) {
    let request = restore_request(5000);
    for _ in 0..RESTORING_CLIENTS {
        call_all(&mut connect(address, 1)[0], &[request.clone(), CLOSE_SESSION]);
    }
}

/// The requests alone have 600 MiB. Their paths are missing, so they set no watches.
fn restores_that_exceed_the_memory(address: &str) {
    let paths = numbered(&"/missing".repeat(125), 600);
    let frame = framed(&restore_watches(&paths, &[], &[]).encoded(1));
    let restore = |mut client: Client| {
        client.wire.send_bytes(&frame);
        assert_eq!(confirm(&client, 1), paths.len());
    };
    thread::scope(|scope| {
        for client in connect(address, 1000) {
            scope.spawn(|| restore(client));
        }
    });
}

fn reconnects(address: &str) {
    let request = restore_request(4000);
    let mut clients = connect(address, 30);
    for _ in 0..100 {
        call_from_all(&mut clients, &request);
        clients = connect_all(address, &hang_up(clients));
    }
}

const READERS: usize = 1000;

fn list() -> Request {
    Request { op: OpCode::GetChildren as i32, ..children(QUEUE, false) }
}

fn multi_read() -> Request {
    Request { op: OpCode::MultiRead as i32, ..multi(&[list(), get(LARGE, false)]) }
}

/// Each client has a thread, because the server may answer them in any order, and waits for them to read.
fn read_together(address: &str, request: &Request) {
    let mut clients = connect(address, READERS);
    send_from_all(&mut clients, request);
    thread::scope(|scope| {
        for client in &clients {
            scope.spawn(|| confirm(client, 1));
        }
    });
}

fn list_in_sequence(address: &str) {
    for mut client in connect(address, READERS) {
        call_all(&mut client, &[list()]);
    }
}

/// 1,000 watchers get 700 MiB of events.
fn events(address: &str) {
    const WRITES: usize = 700;
    const RECURSIVE: i32 = 1;
    let path = format!("{LARGE}/{}", "x".repeat(1000));
    let mut writer = connect(address, 1).remove(0);
    call_all(&mut writer, &[create(&path, None)]);
    let mut watchers = connect(address, READERS);
    call_from_all(&mut watchers, &add_watch(LARGE, RECURSIVE));
    let event_bytes = 32 + path.len();
    thread::scope(|scope| {
        for watcher in &watchers {
            scope.spawn(|| {
                let mut events = watcher.wire.socket().take((WRITES * event_bytes) as u64);
                let received = io::copy(&mut events, &mut io::sink()).expect("the server sends");
                assert_eq!(received as usize, WRITES * event_bytes);
            });
        }
        call_all(&mut writer, &vec![set(&path, None); WRITES]);
    });
    drop(watchers);
    call_all(&mut writer, &[delete(&path, -1)]);
}

/// Decoded, they would take 900 MiB.
fn multis(address: &str) {
    const MULTIS: usize = 1000;
    let frame = framed(&multi(&vec![ringkeeper_testkit::check("/", -1); 6000]).encoded(1));
    let client = connect(address, 1).remove(0);
    thread::scope(|scope| {
        scope.spawn(|| confirm(&client, MULTIS));
        for _ in 0..MULTIS {
            client.wire.socket().write_all(&frame).expect("the server reads");
        }
    });
}
