//! The audit log of a real server.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};

use ringkeeper_core::proto::client::{Acl, AclList, Id, perms};
use ringkeeper_testkit::*;

use super::reconfig::reconfig;

/// A server with an audit log, and the path of that log.
fn server(settings: &str) -> (Server, PathBuf) {
    let mut server = Server::new("");
    let path = server.dir.path().join("logs/zookeeper_audit.log");
    server.configure(&format!("audit.enable=true\nringkeeper.auditFile={}\n{settings}", path.display()));
    server.start();
    (server, path)
}

/// Waits for `count` lines, and returns their levels and fields. Session ids are replaced by `S`.
#[track_caller]
fn lines(path: &Path, count: usize) -> Vec<String> {
    let text = wait_for("the lines of the audit log", || {
        fs::read_to_string(path).ok().filter(|text| text.lines().count() >= count)
    });
    let of = |line: &str| {
        let fields = line["2026-11-21 22:51:01,283 ".len()..].split_once(" audit.Slf4jAuditLogger: ");
        let (level, fields) = fields.expect("a line of the usual layout");
        let fields = fields.split('\t').map(|field| if field.starts_with("session=0x") { "session=S" } else { field });
        format!("{level} {}", fields.collect::<Vec<_>>().join(" "))
    };
    text.lines().map(of).collect()
}

/// The user of the test process, and so of the server.
fn os_user() -> String {
    let id = isolated_command("id").arg("-un").output().expect("it can be run");
    String::from_utf8(id.stdout).expect("UTF-8").trim().to_owned()
}

/// The expected lines were recorded from an Apache server, with these requests in this order.
#[test]
fn each_change_has_the_line_that_apache_writes() {
    let (mut server, path) = server("extendedTypesEnabled=true\n");
    let mut client = server.client();
    let open = AclList::OPEN;
    let create_ttl = Request::new(21, |body| {
        body.extend(create_as(21, "/t", None, &open, WITH_TTL).body);
        body.extend(100_000_000i64.to_be_bytes());
    });
    let two = AclList::new(vec![
        Acl { perms: perms::ALL, id: Id::new("world", "anyone") },
        Acl { perms: perms::READ, id: Id::new("ip", "10.0.0.0/8") },
    ]);
    let reconfig = Request::new(16, |body| {
        body.extend([0xff; 12]);
        body.extend((-1i64).to_be_bytes());
    });
    for request in [
        create("/a", None),
        create_ephemeral("/e"),
        create_as(19, "/c", None, &open, CONTAINER),
        create_ttl,
        create_sequential("/s-"),
        create("/a", None),
        create("/tab\tx", None),
        set("/a", None),
        set_version("/a", None, 77),
        set_acl("/a", &two),
        delete("/zz", -1),
        delete("/a", -1),
        get("/", false),
        multi(&[create("/m", None), create_sequential("/m/q-"), set("/m", None), delete("/c", -1), check("/m", -1)]),
        multi(&[create("/n", None), delete("/zz", -1)]),
        reconfig,
        auth("digest", b"bob:secret"),
        create("/byuser", None),
        CLOSE_SESSION,
    ] {
        client.call(&request);
    }
    server.stop();
    let me = os_user();
    let by = "session=S user=127.0.0.1 ip=127.0.0.1";
    let expected = [
        format!("INFO user={me} operation=serverStart result=success"),
        format!("INFO {by} operation=create znode=/a znode_type=persistent result=success"),
        format!("INFO {by} operation=create znode=/e znode_type=ephemeral result=success"),
        format!("INFO {by} operation=create znode=/c znode_type=container result=success"),
        format!("INFO {by} operation=create znode=/t znode_type=persistent_with_ttl result=success"),
        format!("INFO {by} operation=create znode=/s-0000000004 znode_type=persistent_sequential result=success"),
        format!("ERROR {by} operation=create znode=/a znode_type=persistent result=failure"),
        format!("ERROR {by} operation=create znode=/tab\\u0009x znode_type=persistent result=failure"),
        format!("INFO {by} operation=setData znode=/a result=success"),
        format!("ERROR {by} operation=setData znode=/a result=failure"),
        format!("INFO {by} operation=setAcl znode=/a acl=world:anyone:cdrwaip:10.0.0.0/8:r result=success"),
        format!("ERROR {by} operation=delete znode=/zz result=failure"),
        format!("INFO {by} operation=delete znode=/a result=success"),
        format!("INFO {by} operation=create znode=/m znode_type=persistent result=success"),
        format!("INFO {by} operation=create znode=/m/q-0000000000 result=success"),
        format!("INFO {by} operation=setData znode=/m result=success"),
        format!("INFO {by} operation=delete znode=/c result=success"),
        format!("ERROR {by} operation=multiOperation result=failure"),
        format!("ERROR {by} operation=reconfig result=failure"),
        "INFO session=S user=bob,127.0.0.1 ip=127.0.0.1 operation=create znode=/byuser znode_type=persistent result=success"
            .to_owned(),
        format!("INFO session=S user={me} operation=ephemeralZNodeDeletionOnSessionCloseOrExpire znode=/e result=success"),
        format!("INFO user={me} operation=serverStop result=invoked"),
    ];
    assert_eq!(lines(&path, expected.len()), expected);
}

/// The tree changes even if the client disconnects before the answer.
#[test]
fn a_client_that_has_gone_is_in_the_log() {
    for settings in shard_settings() {
        let (server, path) = server(settings);
        let mut client = server.client();
        client.pipeline(&[create("/1", None), create("/2", None), delete("/1", -1)]);
        client.wire.hang_up();
        let found = lines(&path, 4);
        assert!(found[3].ends_with("operation=delete znode=/1 result=success"), "{found:?}");
    }
}

/// Further clients are on the other thread, which sleeps during commits while it has none.
#[test]
fn the_last_client_of_a_thread_is_in_the_log() {
    require!(Need::TwoCores);
    let (server, path) = server("ringkeeper.broadcastCore=0\nringkeeper.clientCores=0,1\n");
    let _others: Vec<Client> = (0..16).map(|_| server.client()).collect();
    let mut client = server.client();
    client.pipeline(&[create("/1", None)]);
    client.wire.hang_up();
    let found = lines(&path, 2);
    assert!(found[1].ends_with("result=success") && found[1].contains("znode=/1"), "{found:?}");
}

#[test]
fn a_file_that_cannot_be_written_stops_the_start() {
    let mut server = Server::new("");
    let inside = server.dir.write("file", "").join("audit.log");
    server.configure(&format!("audit.enable=true\nringkeeper.auditFile={}\n", inside.display()));
    let (code, said) = server.start_in_vain();
    assert_eq!(code, Some(1), "{said}");
    assert!(said.contains(&format!("the audit log {} cannot be written", inside.display())), "{said}");
}

#[test]
fn a_start_that_fails_is_in_the_log() {
    let mut server = Server::new("");
    let path = server.dir.path().join("data/zookeeper_audit.log");
    let failure = format!("ERROR user={} operation=serverStart result=failure", os_user());
    server.configure("audit.enable=true\ntickTime=soon\n");
    assert_eq!(server.start_in_vain().0, Some(2));
    assert!(!path.exists(), "the directory is not there yet");
    server.dir.write("data/myid", "1\n");
    assert_eq!(server.start_in_vain().0, Some(2));
    assert_eq!(lines(&path, 1), std::slice::from_ref(&failure));
    // The configuration can be read, but another program has the port.
    server.configure("audit.enable=true\n");
    let taken = TcpListener::bind(server.address()).expect("it is free");
    assert_eq!(server.start_in_vain().0, Some(1));
    drop(taken);
    server.start();
    let success = format!("INFO user={} operation=serverStart result=success", os_user());
    assert_eq!(lines(&path, 3), [failure.clone(), failure, success]);
}

/// As with Apache, whose requests for that belong to no connection.
#[test]
fn containers_that_the_server_deletes_are_not_in_the_log() {
    let (server, path) = server("znode.container.checkIntervalMs=50\n");
    let mut client = server.client();
    for request in [create_as(19, "/c", None, &AclList::OPEN, CONTAINER), create("/c/x", None), delete("/c/x", -1)] {
        client.call(&request).ok();
    }
    wait_for("the container to go", || (client.call(&get("/c", false)).err == -101).then_some(()));
    client.call(&create("/last", None)).ok();
    let found = lines(&path, 5);
    assert!(found.len() == 5 && found[4].contains(" operation=create znode=/last "), "{found:?}");
}

#[test]
fn without_the_key_there_is_no_audit_log() {
    let mut server = Server::run("");
    server.client().call(&create("/a", None)).ok();
    server.stop();
    assert!(server.printed().contains("ZooKeeper audit is disabled."));
    let names = fs::read_dir(server.dir.path().join("data")).expect("it is there");
    let names: Vec<_> = names.map(|entry| entry.expect("it can be read").file_name()).collect();
    assert!(!names.iter().any(|name| name.to_string_lossy().contains("audit")), "{names:?}");
}

#[test]
fn in_an_ensemble_the_server_of_the_client_has_its_changes_and_all_have_the_ends_of_ephemerals() {
    let mut ensemble = Ensemble::new(3, 0, "reconfigEnabled=true\nskipACL=yes\n");
    let paths: Vec<PathBuf> =
        ensemble.servers.iter().map(|server| server.dir.path().join("data/zookeeper_audit.log")).collect();
    for server in &mut ensemble.servers {
        let text = fs::read_to_string(server.config_path()).expect("written just now");
        server.dir.write("zoo.cfg", &format!("{text}audit.enable=true\n"));
        server.spawn();
    }
    ensemble.wait_until_all_serve();
    let follower = (ensemble.leader() + 1) % 3;
    let mut client = ensemble.servers[follower].client();
    client.call(&create_ephemeral("/e")).ok();
    client.call(&delete("/none", -1));
    // A member joins again, with the port for clients that it has.
    let config = client.call(&get("/zookeeper/config", false)).data().0.expect("it is there");
    let config = String::from_utf8(config).expect("UTF-8");
    let member = format!("{};{}", config.lines().next().expect("a member"), ensemble.servers[0].address());
    client.call(&reconfig(&[member], &[], -1)).ok();
    client.call(&CLOSE_SESSION).ok();
    let me = os_user();
    let by = "session=S user=127.0.0.1 ip=127.0.0.1";
    let start = format!("INFO user={me} operation=serverStart result=success");
    let end = format!(
        "INFO session=S user={me} operation=ephemeralZNodeDeletionOnSessionCloseOrExpire znode=/e result=success"
    );
    let changes = [
        format!("INFO {by} operation=create znode=/e znode_type=ephemeral result=success"),
        format!("ERROR {by} operation=delete znode=/none result=failure"),
        format!("INFO {by} operation=reconfig znode=/zookeeper/config result=success"),
    ];
    for (index, path) in paths.iter().enumerate() {
        let mut expected = vec![start.clone(), end.clone()];
        if index == follower {
            expected.splice(1..1, changes.clone());
        }
        assert_eq!(lines(path, expected.len()), expected, "server {}", index + 1);
    }
}
