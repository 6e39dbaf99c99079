//! `ringkeeper-latency replay`, with directories of ringkeeper and of Apache.

use std::fs;
use std::time::Duration;

use ringkeeper_core::proto::client::AclList;
use ringkeeper_core::proto::op::OpCode;
use ringkeeper_testkit::*;
use serde_json::Value;

use crate::latency::{interrupted, latency, znodes};
use crate::tools::{flip, golden, segments};

/// A stopped server. The session of `/app/old` begins before its first snapshot, and its log has several segments.
fn recorded() -> Server {
    let mut server = Server::run("snapCount=100000\nautopurge.snapRetainCount=100\n");
    let mut old = server.client();
    old.exchange(&[create("/app", Some(b"top")), create("/app/null", None), create_ephemeral("/app/old")])
        .unwrap()
        .ok();
    server.stop();
    fs::remove_file(server.log_dir().join("snapshot.0")).unwrap();
    server.start();
    let mut client = server.client();
    let writes = [
        create_sequential("/app/s-"),
        create_ephemeral("/app/e"),
        create_as(OpCode::CreateContainer as i32, "/app/c", None, &AclList::OPEN, 4),
        set("/", Some(b"root")),
        set_acl("/app", &AclList::OPEN),
        multi(&[check("/app", 0), create("/app/m", Some(b"1")), set("/app/m", Some(b"2")), delete("/app/null", -1)]),
        multi(&[create("/app/failed", None), delete("/absent", -1)]),
        create("/zookeeper/own", None),
    ];
    client.exchange(&writes).unwrap().ok();
    client.exchange(&vec![set("/app", Some(&[b'x'; 100_000])); 35]).unwrap().ok();
    let mut old = Client::attach(&server.address(), old.session, &old.password).expect("it has not expired");
    old.call(&Request::new(OpCode::CloseSession as i32, |_| {})).ok();
    server.kill();
    server
}

#[test]
fn each_copy_ends_with_the_recorded_paths_and_data() {
    let (source, target, dir) = (recorded(), Server::run(""), Dir::new());
    let (before, json) = (znodes(&target.address()), dir.path().join("run.json"));
    let replay = format!("replay {} --servers {}", source.log_dir().display(), target.address());
    let said = latency(&format!("{replay} --speed max --copies 3 --json {}", json.display()), 0);
    assert!(said.contains("replay of 42 writes, 3 copies") && said.contains("(126 operations"), "{said}");
    assert!(said.contains("paths and data of 6 znodes") && said.contains("reads, watches, ACLs"), "{said}");
    assert_eq!(znodes(&target.address()), before);
    assert!(latency(&format!("compare {0} {0}", json.display()), 0).contains("multi p99"));
    latency(&format!("plot {} --out {}", json.display(), dir.path().join("picture").display()), 0);

    latency(&format!("{replay} --keep --speed 2 --json {}", json.display()), 0);
    let run: Value = serde_json::from_str(&fs::read_to_string(json).unwrap()).unwrap();
    assert!(run["seconds"].as_f64() >= run["replay"]["recorded_seconds"].as_f64().map(|it| it / 2.0 - 0.001), "{run}");
    let (root, mut client) = (format!("{}/copy-1", run["kept"].as_str().unwrap()), target.client());
    let (mut names, _) = client.call(&children(&format!("{root}/app"), false)).children();
    names.sort();
    assert_eq!(names, ["c", "e", "m", "s-0000000002"]);
    assert_eq!(client.call(&get(&format!("{root}/app/m"), false)).data().0.unwrap(), b"2");
    assert_eq!(client.call(&get("/", false)).data().1.version, 0);
}

#[test]
fn directories_of_all_of_apaches_releases_are_replayed() {
    let target = Server::run("");
    for release in ["3.4", "3.5", "3.7", "3.8", "3.9"] {
        let dir = golden(&format!("apache-{release}"));
        let said = latency(&format!("replay {} --servers {} --speed max", dir.display(), target.address()), 0);
        assert!(said.contains("  compared      paths and data"), "{release}: {said}");
    }
}

#[test]
fn a_corrupt_or_incomplete_log_is_refused_before_any_write() {
    let (source, target) = (recorded(), Server::run(""));
    let (files, before) = (segments(&source.log_dir()), znodes(&target.address()));
    let refusal =
        || latency(&format!("replay {} --servers {} --keep", source.log_dir().display(), target.address()), 2);
    flip(&files[2], 50_000);
    assert!(refusal().contains("the log is corrupt or incomplete"));
    fs::remove_file(&files[2]).unwrap();
    assert!(refusal().contains("the log is corrupt or incomplete"));
    files[..2].iter().for_each(|file| fs::remove_file(file).unwrap());
    assert!(refusal().contains("the log is incomplete: it begins after"));
    files[3..].iter().for_each(|file| fs::remove_file(file).unwrap());
    assert!(refusal().contains("a dataLogDir with --log"));
    assert_eq!(znodes(&target.address()), before);
}

#[test]
fn an_interrupted_replay_is_compared_and_cleaned_up() {
    let (source, target) = (Server::run(""), Server::run(""));
    let (mut client, before) = (source.client(), znodes(&target.address()));
    client.call(&create("/early", None)).ok();
    std::thread::sleep(Duration::from_secs(3));
    client.call(&create("/late", None)).ok();
    let replay = format!("replay {} --servers {} --speed 0.1", source.log_dir().display(), target.address());
    // The prefix, the root, the copy and the first znode.
    let said = interrupted(&replay, || znodes(&target.address()) == before + 4);
    assert!(said.contains("replay of 1 writes") && said.contains("paths and data of 2 znodes"), "{said}");
    assert_eq!(znodes(&target.address()), before);
}

#[test]
fn a_foreign_write_in_a_copy_is_a_fault() {
    let (source, target) = (Server::run(""), Server::run(""));
    let mut client = source.client();
    client.call(&create("/early", None)).ok();
    std::thread::sleep(Duration::from_secs(2));
    client.call(&create("/late", None)).ok();
    let replay = format!("replay {} --servers {}", source.log_dir().display(), target.address());
    let replay = std::thread::spawn(move || latency(&replay, 1));
    let mut client = target.client();
    wait_for("the first write", || {
        let runs = Some(client.call(&children("/ringkeeper-latency", false))).filter(|reply| reply.err == 0)?;
        let path = format!("/ringkeeper-latency/{}/copy-1/early", runs.children().0.first()?);
        (client.call(&set(&path, Some(b"other"))).err == 0).then_some(())
    });
    let said = replay.join().unwrap();
    assert!(said.contains("GetData of /early") && said.contains("other data"), "{said}");
}
