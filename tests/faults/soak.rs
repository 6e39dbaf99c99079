//! Minutes or hours of mixed faults under load. Memory and file descriptors must not grow.

use std::time::{Duration, Instant};
use std::{fs, thread};

use ringkeeper_testkit::*;

use super::processes::{duration_or, one_fault};
use super::short_clients::ShortClients;
use super::workload::Load;

const CLIENTS: u64 = 6;
const SOME: usize = 300;
/// Number of simultaneous short clients, and the pause after each.
const SHORT_CLIENTS: u64 = 3;
const SHORT_CLIENTS_PAUSE: Duration = Duration::from_millis(30);
/// The history for learners may grow for a long time, as intended. A small limit makes it reach its full size within
/// minutes, even after a snapshot has replaced it.
const SETTINGS: &str = "snapCount=2000\nringkeeper.committedLogBytes=4194304\nmaxSessionTimeout=10000\n";
/// A time without faults. A server keeps all changes for persistent watches, up to its limit, until one leader has
/// lasted for twice `maxSessionTimeout`.
const CALM: Duration = Duration::from_secs(21);
/// Time between two checks of the history. Each begins a new one.
const HISTORY: Duration = Duration::from_secs(60);
/// Allowed growth, for the history for learners, and for connections that come and go.
const MEMORY_SLACK_KIB: u64 = 8 << 10;
const FILES_SLACK: u64 = 32;
/// Fewer samples would prove nothing.
const LOOKS_MIN: usize = 12;

/// A sample of a process.
#[derive(Clone, Copy, Debug)]
pub struct Look {
    /// Without mapped files.
    pub memory_kib: u64,
    pub files: u64,
}

pub fn look(server: &Server) -> Look {
    let open = format!("/proc/{}/fd", server.pid().as_raw_nonzero());
    let files = fs::read_dir(open).expect("the server is ours").count() as u64;
    Look { memory_kib: server.resident_bytes() >> 10, files }
}

fn median(mut of: Vec<u64>) -> u64 {
    of.sort_unstable();
    of[of.len() / 2]
}

/// Compares the last third of the samples with the first.
#[track_caller]
fn assert_flat(server: usize, looks: &[Look]) {
    let third = looks.len() / 3;
    let thirds = [&looks[..third], &looks[third..2 * third], &looks[2 * third..]];
    let memory = thirds.map(|looks| median(looks.iter().map(|look| look.memory_kib).collect()));
    let files = thirds.map(|looks| median(looks.iter().map(|look| look.files).collect()));
    println!("server {server}, medians of the thirds: {memory:?} KiB and {files:?} files");
    assert!(memory[2] <= memory[0] + memory[0] / 10 + MEMORY_SLACK_KIB, "memory of server {server} grows");
    assert!(files[2] <= files[0] + FILES_SLACK, "files of server {server} pile up");
}

/// Server 1 is suspended and disconnected like the others, but never killed, so that it runs for a long time.
#[test]
#[ignore = "takes RINGKEEPER_TEST_MINUTES; part of the suite `soak`"]
fn soak() {
    let mut random = Random::from_environment();
    let mut cluster = Ensemble::in_networks(3, SETTINGS);
    cluster.servers[0].keep_only_live_memory();
    let mut cluster = cluster.started();
    let (begin, duration) = (Instant::now(), duration_or(Duration::from_secs(600)));
    let mut looks = Vec::new();
    let old = cluster.servers[0].pid();
    let (mut faults, mut histories, mut visits) = (0, 0, 0);
    while begin.elapsed() < duration {
        let load = Load::start(&cluster, CLIENTS, &mut random);
        let clients = ShortClients::start(&cluster, SHORT_CLIENTS, SHORT_CLIENTS_PAUSE, &mut random);
        let started = Instant::now();
        while started.elapsed() < HISTORY {
            let what = one_fault(&mut cluster, &mut random, 1);
            faults += 1;
            cluster.network().heal();
            cluster.wait_until_all_serve();
            load.wait_for_answers(&mut cluster, SOME);
            assert_eq!(cluster.servers[0].pid(), old, "it is never killed");
            looks.push(look(&cluster.servers[0]));
            println!("{:7.1} s: {what}: {:?}", begin.elapsed().as_secs_f32(), looks.last().expect("just now"));
        }
        visits += clients.stop();
        load.check(&mut cluster);
        histories += 1;
        thread::sleep(CALM);
    }
    println!("{faults} faults, {histories} histories and {visits} short clients in {:?}", begin.elapsed());
    if looks.len() >= LOOKS_MIN {
        assert_flat(1, &looks);
    }
}
