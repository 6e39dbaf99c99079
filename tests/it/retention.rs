//! Which old files a server keeps, reads and removes.

use std::fs;
use std::io::Read as _;
use std::process::Stdio;

use ringkeeper_storage::directory::DataDirs;
use ringkeeper_storage::history::archive;
use ringkeeper_storage::snapshot;
use ringkeeper_testkit::*;

use crate::tools::{ends_with, segments, snapshot_tool, text};

/// Writes values of this size until the server has taken so many more snapshots.
fn take_snapshots(server: &Server, count: usize, value_bytes: usize) {
    let snapshots = || snapshot::list(&server.log_dir()).unwrap().len();
    let (mut client, wanted) = (server.client(), snapshots() + count);
    wait_for("snapshots", || {
        client.call(&set("/", Some(&vec![7; value_bytes]))).ok();
        (snapshots() >= wanted).then_some(())
    });
}

/// A stopped server with at least five snapshots.
fn with_snapshots() -> Server {
    let mut server = Server::run("snapCount=10\n");
    take_snapshots(&server, 5, 0);
    server.stop();
    server
}

/// The server logs each incomplete snapshot that it reads.
#[test]
fn a_server_reads_no_old_snapshot() {
    let mut server = with_snapshots();
    fs::write(snapshot::list(&server.log_dir()).unwrap().pop().unwrap().path, "").unwrap();
    server.start();
    server.client().call(&set("/", None)).ok();
    server.stop();
    assert!(!server.printed().contains("Invalid snapshot"), "{}", server.printed());
}

#[test]
fn a_server_starts_during_a_purge() {
    let mut server = with_snapshots();
    // The purge names each old file, and so waits for its full pipe. Leading zeros make many long names.
    for (zxid, digits) in (0..5).flat_map(|zxid| (100..240).map(move |digits| (zxid, digits))) {
        fs::write(server.log_dir().join(format!("snapshot.{zxid:0digits$}")), "").unwrap();
    }
    let mut command = isolated_command(program_path("ringkeeper"));
    command.arg("purge").arg(server.log_dir().parent().unwrap()).args(["-n", "3"]);
    let mut purge = command.stdout(Stdio::piped()).spawn().unwrap();
    purge.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    server.start();
    server.client().call(&set("/", None)).ok();
    assert!(purge.wait_with_output().unwrap().status.success());
}

#[test]
fn the_past_outlives_a_rolling_restart_with_snapshots_and_gives_way_to_the_budget() {
    let settings = "snapCount=10\nringkeeper.committedLogBytes=0\nsnapshotSizeFactor=-1\n\
                    ringkeeper.logRetentionBytes=8000000\n";
    let mut ensemble = Ensemble::run(3, 0, settings);
    let leader = ensemble.leader();
    let mut client = ensemble.servers[leader].client();
    client.call(&create("/lost", Some(b"precious"))).ok();
    let created = client.call(&exists("/lost", false)).stat().czxid;
    client.call(&delete("/lost", -1)).ok();
    ensemble.servers.iter().for_each(|server| take_snapshots(server, 4, 0));
    for away in ensemble.others(leader).into_iter().chain([leader]) {
        ensemble.servers[away].stop();
        let leading = ensemble.wait_for_leader_among(&ensemble.others(away));
        // More than the leader keeps in memory.
        ensemble.servers[leading].client().exchange(&vec![set("/", None); 1000]).unwrap().ok();
        ensemble.servers[away].spawn();
        ensemble.wait_until_all_serve();
        let dirs = DataDirs::same(&ensemble.servers[away].log_dir());
        let past = wait_for("the older history", || {
            archive::predecessors(&dirs).unwrap().into_iter().find(|past| past.through.0 > created)
        });
        ends_with(0, snapshot_tool(&["export", "--at", &created.to_string(), "--path", "/lost", text(&past.dirs.log)]));
    }
    let server = &ensemble.servers[leader];
    // The log covers three snapshots. At least twelve writes lie between them, which alone exceed the budget.
    take_snapshots(server, 5, 1_000_000);
    wait_for("its removal", || {
        archive::predecessors(&DataDirs::same(&server.log_dir())).unwrap().is_empty().then_some(())
    });
}

/// As under a quota, the disk seems to have room.
#[test]
fn a_refused_snapshot_makes_room_and_is_tried_again_at_once() {
    let mut server = Server::run("snapCount=10\nautopurge.snapRetainCount=100\n");
    take_snapshots(&server, 5, 400_000);
    server.stop();
    server.start();
    let (mut client, oldest) = (server.client(), segments(&server.log_dir()).remove(0));
    // A snapshot begins with this file.
    std::os::unix::fs::symlink("/dev/full", server.log_dir().join("recoveryBase.tmp")).unwrap();
    wait_for("a second attempt", || {
        client.call(&set("/", None)).ok();
        (server.printed().matches("The snapshot at").count() > 1).then_some(())
    });
    assert!(!oldest.exists());
}
