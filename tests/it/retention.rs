//! Which old files a server keeps, reads and removes.

use std::fs;
use std::io::Read as _;
use std::process::Stdio;

use ringkeeper_storage::snapshot;
use ringkeeper_testkit::*;

/// A stopped server with at least five snapshots.
fn with_snapshots() -> Server {
    let mut server = Server::run("snapCount=10\n");
    let mut client = server.client();
    wait_for("snapshots", || {
        client.call(&set("/", None)).ok();
        (snapshot::list(&server.log_dir()).unwrap().len() >= 5).then_some(())
    });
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
