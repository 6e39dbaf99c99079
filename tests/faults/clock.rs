//! Clocks that jump: libfaketime shows servers a wrong time of day. Timeouts use the monotonic clock, so only the times
//! of znodes change.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use ringkeeper_testkit::*;

use super::workload::Load;

const CLIENTS: u64 = 6;
const SOME: usize = 200;
const HOUR_S: i64 = 3600;
/// Less than any jump in these tests.
const NEAR_MS: i64 = HOUR_S * 1000 / 4;
/// The file in the server's directory from which libfaketime reads the offset.
const OFFSET: &str = "clock";

/// Three servers with adjustable clocks.
fn cluster_with_clocks() -> Ensemble {
    let library = library();
    let mut cluster = Ensemble::for_faults(3, "snapCount=1000\n");
    for server in &mut cluster.servers {
        let offset = server.dir.write(OFFSET, "+0\n");
        server.environment = vec![
            ("LD_PRELOAD", library.clone()),
            ("FAKETIME_TIMESTAMP_FILE", offset),
            ("FAKETIME_NO_CACHE", "1".into()),
            ("DONT_FAKE_MONOTONIC", "1".into()),
        ];
    }
    cluster.servers.iter_mut().for_each(Server::spawn);
    cluster.wait_until_all_serve();
    cluster
}

fn library() -> PathBuf {
    let places = fs::read_dir("/usr/lib").expect("it can be read").flatten();
    let found = places.map(|place| place.path().join("faketime/libfaketimeMT.so.1")).find(|path| path.is_file());
    found.expect("libfaketime is installed: tests/harness/install.sh installs it")
}

/// Sets the server's clock this many seconds ahead. The file is replaced atomically.
fn set_clock(server: &Server, offset_s: i64) {
    let next = server.dir.write("clock.next", &format!("{offset_s:+}\n"));
    fs::rename(next, Path::new(server.dir.path()).join(OFFSET)).expect("it is beside it");
}

/// How far the clock that dates a write is ahead of the machine's, in ms.
fn written_ahead_ms(cluster: &Ensemble, index: usize) -> i64 {
    let mtime_ms = cluster.servers[index].client().call(&set("/clock", None)).stat().mtime_ms;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_millis() as i64;
    mtime_ms - now
}

#[test]
#[ignore = "needs libfaketime; part of the suite `sick`"]
fn jumping_clocks_change_only_the_times_of_znodes() {
    let mut random = Random::from_environment();
    let mut cluster = cluster_with_clocks();
    let load = Load::start(&cluster, CLIENTS, &mut random);
    load.wait_for_answers(&mut cluster, SOME);
    let leader = cluster.leader();
    let created = cluster.servers[leader].client().call(&create("/clock", None));
    for offset_s in [HOUR_S, -HOUR_S, 0] {
        for index in 0..cluster.servers.len() {
            set_clock(&cluster.servers[index], offset_s);
            load.wait_for_answers(&mut cluster, SOME);
        }
        let ahead_ms = written_ahead_ms(&cluster, leader);
        assert!((ahead_ms - offset_s * 1000).abs() < NEAR_MS, "written {ahead_ms} ms ahead, not {offset_s} s");
    }
    let last = cluster.servers[leader].client().call(&set("/clock", None));
    assert_eq!(last.zxid >> 32, created.zxid >> 32, "there was no election");
    let outcome = load.check(&mut cluster);
    assert_eq!(outcome.expired, 0);

    // Each server gets its own time, and there is an election.
    let load = Load::start(&cluster, CLIENTS, &mut random);
    for (index, offset_s) in [-HOUR_S, HOUR_S, 24 * HOUR_S].into_iter().enumerate() {
        set_clock(&cluster.servers[index], offset_s);
    }
    for _ in 0..2 {
        let leader = cluster.leader();
        cluster.servers[leader].kill();
        let rest = cluster.others(leader);
        cluster.wait_for_leader_among(&rest);
        cluster.servers[leader].spawn();
        cluster.wait_until_all_serve();
        load.wait_for_answers(&mut cluster, SOME);
    }
    load.check(&mut cluster);
}
