//! Log lines that other programs wait for, such as Testcontainers with `Wait.forLogMessage(".*PrepRequestProcessor .*
//! started.*", 1)`.

use ringkeeper_testkit::*;

use super::flushes::segments_ready;

fn wait_for_line(server: &Server, line: &str) {
    wait_for(line, || server.printed().lines().any(|printed| printed.ends_with(line)).then_some(()));
}

#[test]
fn a_server_says_when_it_is_there_and_it_is() {
    let mut server = Server::new("admin.enableServer=true\nadmin.serverAddress=127.0.0.1\nadmin.serverPort=0\n");
    server.spawn();
    wait_for_line(&server, "PrepRequestProcessor (sid:0) started, reconfigEnabled=false");
    // The first start must prepare a log segment before there can be a session.
    assert!(segments_ready(&server) > 0);
    server.client().call(&create("/a", None)).ok();
    wait_for_line(&server, "Using checkIntervalMs=60000 maxPerMinute=10000 maxNeverUsedIntervalMs=0");
    wait_for_line(&server, "ZooKeeper audit is disabled.");
    let printed = server.printed();
    let at = |text: &str| printed.find(text).unwrap_or_else(|| panic!("{text} is missing:\n{printed}"));
    let port = at(&format!("binding to port /127.0.0.1:{}\n", server.port()));
    assert!(at("Started AdminServer on address 127.0.0.1, port ") < port && at("Snapshot loaded in ") < port);
    assert!(port < at("PrepRequestProcessor"));
    server.stop();
    assert!(server.printed().contains("Snapshot taken in "), "{}", server.printed());
}

#[test]
fn the_leader_says_when_it_takes_writes() {
    let mut ensemble = Ensemble::run(3, 0, "");
    let leader = ensemble.leader();
    wait_for_line(
        &ensemble.servers[leader],
        &format!("PrepRequestProcessor (sid:{}) started, reconfigEnabled=false", leader + 1),
    );
    for (index, server) in ensemble.servers.iter().enumerate() {
        let printed = server.printed();
        let role = if index == leader { "LEADING" } else { "FOLLOWING" };
        assert!(printed.contains(&format!("{role} - LEADER ELECTION TOOK - ")), "{printed}");
        assert!(printed.contains("ZooKeeper audit is disabled.") && printed.contains("binding to port /127.0.0."));
        assert_eq!(printed.contains("PrepRequestProcessor"), index == leader, "{printed}");
    }
}
