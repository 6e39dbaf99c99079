//! The failure detector on real servers: see `docs/failover.md`.

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use ringkeeper_testkit::*;

/// With this `syncLimit`, only the detector can cause an election within a test.
const SETTINGS: &str = "syncLimit=2000\nminSessionTimeout=30000\nringkeeper.leaderTimeoutMs=3000\n";
const MONITORS: &str = "The failure detector monitors the leader";
const SUSPECTS: &str = "has not replied to heartbeats";

#[track_caller]
fn wait_for_line(server: &Server, line: &str) {
    wait_for(line, || server.printed().contains(line).then_some(()));
}

#[test]
fn a_frozen_leader_is_replaced_long_before_the_sync_limit() {
    let mut ensemble = Ensemble::run(3, 1, SETTINGS);
    let leader = ensemble.leader();
    let others = [(leader + 1) % 3, (leader + 2) % 3, 3].map(|index| &ensemble.servers[index]);
    others[..2].iter().for_each(|follower| wait_for_line(follower, MONITORS));
    let mut clients = others.map(Server::client);
    ensemble.servers[leader].freeze();
    for client in &mut clients {
        client.call(&set("/", None)).ok();
    }

    ensemble.servers[leader].thaw();
    ensemble.wait_for_mode(leader, "a follower", |mode| mode == "follower");
}

#[test]
fn one_isolated_follower_causes_no_election() {
    let mut ensemble = Ensemble::new(3, 0, SETTINGS);
    ensemble.servers[..2].iter_mut().for_each(Server::spawn);
    let leader = ensemble.wait_for_leader_among(&[0, 1]);
    // Server 3 has the largest id, so it opens the election connection to the leader.
    let config = fs::read_to_string(ensemble.servers[2].config_path()).expect("it is there");
    let line = config.lines().find(|line| line.starts_with(&format!("server.{}=", leader + 1))).expect("it is listed");
    let mut relayed = config.clone();
    let [link, heartbeats] = [1, 2].map(|field| {
        let port = line.split(':').nth(field).expect("it has both ports");
        let proxy = Proxy::to(&format!("127.0.0.1:{port}"));
        relayed = relayed.replace(&format!(":{port}:"), &format!(":{}:", proxy.port()));
        proxy
    });
    ensemble.servers[2].dir.write("zoo.cfg", &relayed);
    ensemble.servers[2].spawn();
    [1 - leader, 2].iter().for_each(|index| wait_for_line(&ensemble.servers[*index], MONITORS));
    let mut client = ensemble.servers[1 - leader].client();

    let blocked = [&link, &heartbeats].map(Proxy::pause);
    wait_for_line(&ensemble.servers[2], SUSPECTS);
    let begin = Instant::now();
    while begin.elapsed() < Duration::from_secs(2) {
        client.call(&set("/", None)).ok();
        thread::sleep(Duration::from_millis(50));
    }
    drop(blocked);
    for server in &ensemble.servers {
        assert!(!server.printed().contains("a quorum gets no heartbeats"), "{}", server.printed());
    }
    assert_eq!(ensemble.leader(), leader);
}
