//! Which old files a server keeps, reads and removes.

use std::fs;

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
