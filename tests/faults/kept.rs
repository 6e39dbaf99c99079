//! Killed leaders, while the clients of the other servers keep their connections. Their histories must be valid, also
//! if some servers are Apache's.

use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::Duration;

use ringkeeper_testkit::*;

use super::workload::Load;

const CLIENTS: u64 = 9;
const KILLS: usize = 8;
/// Number of answers that show that the ensemble serves.
const SOME: usize = 300;
/// Clients wait for a leader for a third of the shortest timeout, or a second.
const SETTINGS: &str = "minSessionTimeout=4000\nsnapCount=1000\n4lw.commands.whitelist=*\n";
/// Runs Apache's server with the same configuration, which it understands.
const APACHE: &str = "exec java -Xmx256m -XX:+UseSerialGC -Dzookeeper.jmx.log4j.disable=true \
                      -Dorg.slf4j.simpleLogger.defaultLogLevel=warn -cp \"$APACHE\" \
                      org.apache.zookeeper.server.quorum.QuorumPeerMain zoo.cfg";

fn class_path(version: &str) -> PathBuf {
    let script = repository().join("tests/harness/apache.sh");
    let said = Command::new(script).args(["classpath", version]).output().expect("the script can be run");
    assert!(said.status.success(), "{}", String::from_utf8_lossy(&said.stderr));
    String::from_utf8_lossy(&said.stdout).trim().into()
}

/// Number of clients that are connected to a server.
fn clients_of(server: &Server) -> usize {
    ask(&server.address(), "cons").matches("sid=0x").count()
}

/// Kills one leader after the other while clients write, and checks everything. `apaches` are the versions of the
/// last servers.
fn check(apaches: &[&str]) {
    let mut random = Random::from_environment();
    let mut cluster = Ensemble::for_faults(3, SETTINGS);
    for (server, version) in cluster.servers.iter_mut().rev().zip(apaches) {
        server.prelude = APACHE;
        server.environment.push(("APACHE", class_path(version)));
    }
    cluster.servers.iter_mut().for_each(Server::spawn);
    cluster.wait_until_all_serve();
    let load = Load::start(&cluster, CLIENTS, &mut random);
    let mut hit = 0;
    for _ in 0..KILLS {
        load.wait_for_answers(&mut cluster, SOME);
        let leader = cluster.leader();
        hit += clients_of(&cluster.servers[leader]);
        cluster.servers[leader].kill();
        let rest = cluster.others(leader);
        cluster.wait_for_leader_among(&rest);
        load.wait_for_answers(&mut cluster, SOME);
        cluster.servers[leader].spawn();
        cluster.wait_until_all_serve();
        // Until the clients of this server have found another one.
        thread::sleep(Duration::from_millis(200));
    }
    let outcome = load.check(&mut cluster);
    println!("{hit} connections to killed leaders, {} new connections", outcome.moves);
    assert_eq!(outcome.expired, 0);
    // A client that looks for a server may meet the killed one, or one that still starts.
    assert!(!apaches.is_empty() || outcome.moves <= hit, "other servers have closed connections");
}

#[test]
#[ignore = "takes a minute; part of the suite `processes`"]
fn histories_hold_for_clients_that_stay_connected() {
    check(&[]);
}

#[test]
#[ignore = "needs Apache's servers; part of the suite `processes`"]
fn histories_hold_beside_servers_of_apache() {
    check(&["3.9"]);
    check(&["3.9", "3.8"]);
}
