//! Full disks.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;

use ringkeeper_core::log::format::BLOCK_BYTES;
use ringkeeper_core::proto::client::ConnectRequest;
use ringkeeper_core::proto::error::ErrorCode;
use ringkeeper_testkit::*;
use rustix::process::{Resource, Rlimit, prlimit};

use crate::flushes::{segments_ready, write_bytes};

/// Makes the system refuse writes beyond the limit of the file size, instead of ending the process.
const BEYOND_FILE_SIZE_LIMIT: &str = "trap '' XFSZ";

/// Limits the size of files that the running server can write; `None` removes the limit.
fn limit_file_size(server: &Server, bytes: Option<u64>) {
    let limit = Rlimit { current: bytes, maximum: None };
    prlimit(Some(server.pid()), Resource::Fsize, limit).expect("the server is ours");
}

#[test]
fn a_failed_flush_stops_the_server_and_acknowledges_nothing_more() {
    let mut server = Server::new("");
    server.prelude = BEYOND_FILE_SIZE_LIMIT;
    server.start();
    let mut client = server.client();
    client.call(&create("/a", Some(b""))).ok();
    wait_for("segments to be ready", || (segments_ready(&server) >= 3).then_some(()));
    limit_file_size(&server, Some(200_000));
    let data = [b'x'; 3000];
    let mut acknowledged = 0;
    let mut sent = 0;
    loop {
        sent += 1;
        client.send(&set("/a", Some(&data)));
        match client.try_next() {
            Some(Frame::Reply(reply)) => acknowledged = reply.stat().version,
            Some(event) => panic!("{event:?}"),
            None => break,
        }
        assert!(sent < 1000, "the limit is not felt");
    }
    assert_eq!(server.wait_for_end(), Some(1));
    let said = server.printed();
    assert!(said.contains("Severe unrecoverable error, exiting: flushing"), "{said}");
    assert!(acknowledged > 20 && acknowledged < sent);
    server.start();
    let version = server.client().call(&exists("/a", false)).stat().version;
    assert!((acknowledged..=sent).contains(&version), "{acknowledged} were acknowledged, {version} are there");
}

/// A disk that has no space for another segment, and later has space again.
trait Disk {
    fn fill(&self, server: &Server);
    fn make_room(&self, server: &Server);
}

/// Simulates a full disk by a limit of the file size.
struct LimitedFiles;

impl Disk for LimitedFiles {
    /// A new segment exceeds the limit, but these tests never write to the last block of an existing one.
    fn fill(&self, server: &Server) {
        limit_file_size(server, Some((1 << 20) - BLOCK_BYTES as u64));
    }

    fn make_room(&self, server: &Server) {
        limit_file_size(server, None);
    }
}

/// A small file system, with a file that occupies its free space.
struct SmallFileSystem(PathBuf);

impl SmallFileSystem {
    fn filler(&self) -> PathBuf {
        self.0.join("filler")
    }
}

impl Disk for SmallFileSystem {
    fn fill(&self, _server: &Server) {
        let mut filler = File::create(self.filler()).expect("it can be made");
        while filler.write_all(&[1; BLOCK_BYTES]).is_ok() {}
    }

    fn make_room(&self, _server: &Server) {
        fs::remove_file(self.filler()).expect("it is there");
    }
}

/// A server with two clients and three segments, whose disk is then full. `/a` has version 15, and there is no room for
/// another write of 200 kB: each segment has room for five.
fn server_on_full_disk(mut server: Server, disk: &impl Disk) -> (Server, Client, Client) {
    server.prelude = BEYOND_FILE_SIZE_LIMIT;
    server.start();
    let (mut client, reader) = (server.client(), server.client());
    client.call(&create("/a", Some(b""))).ok();
    client.call(&create("/lock", Some(b""))).ok();
    wait_for("segments to be ready", || (segments_ready(&server) >= 3).then_some(()));
    disk.fill(&server);
    for _ in 0..15 {
        client.call(&large_set()).ok();
    }
    (server, client, reader)
}

fn large_set() -> Request {
    set("/a", Some(&[b'x'; 200_000]))
}

#[track_caller]
fn wait_until_noticed(server: &Server) {
    wait_for("the server to notice", || server.printed().contains("Cannot prepare a log segment").then_some(()));
}

fn check_full_disk(server: Server, disk: &impl Disk) {
    let (mut server, client, mut reader) = server_on_full_disk(server, disk);
    // A sixth of this timeout passes long before the server gives up a waiting write.
    let shorter = ConnectRequest { session: client.session, password: client.password.to_vec(), ..new_session(12_000) };
    let mut client = Client::connect_with(&server.address(), &shorter).expect("it has a session");
    let waiting = [client.send(&large_set()), client.send(&get("/a", false))];
    wait_until_noticed(&server);
    // After a sixth of the session timeout, pings overtake the waiting write. Later requests on its connection wait
    // too.
    for _ in 0..3 {
        client.send_as(-2, &PING);
        assert_eq!(client.next_reply().xid, -2);
        assert_eq!(reader.call(&get("/a", false)).data().1.version, 15);
    }
    let mut newcomer = Wire::dial(&server.address());
    newcomer.send(&encoded(&new_session(30_000)));
    assert!(ask(&server.address(), "srvr").contains("Mode: standalone"));
    disk.make_room(&server);
    let replies = [client.next_reply(), client.next_reply()];
    assert_eq!(replies.each_ref().map(|reply| reply.xid), waiting);
    assert_eq!((replies[0].stat().version, replies[1].data().1.version), (16, 16));
    assert_eq!(newcomer.receive().expect("a session at last").len(), 37);
    server.kill();
    server.start();
    assert_eq!(server.client().call(&exists("/a", false)).stat().version, 16);
}

/// Deletes can use reserved space, and other writes get an error after some time.
#[test]
fn on_a_full_disk_locks_are_released_and_writes_are_answered() {
    let (server, mut client, mut reader) = server_on_full_disk(Server::new(""), &LimitedFiles);
    let waits = client.send(&large_set());
    let behind = client.send(&get("/a", false));
    reader.call(&delete("/lock", -1)).ok();
    let refused = client.next_reply();
    assert_eq!((refused.xid, refused.err), (waits, ErrorCode::OperationTimeout.code()));
    let read = client.next_reply();
    assert_eq!((read.xid, read.data().1.version), (behind, 15), "it was not done");
    assert_eq!(reader.call(&exists("/lock", false)).err, ErrorCode::NoNode.code());
    LimitedFiles.make_room(&server);
    wait_for("room", || (client.call(&set("/a", None)).err == 0).then_some(()));
}

fn check_kill_on_full_disk(server: Server, disk: &impl Disk) {
    let (mut server, mut client, reader) = server_on_full_disk(server, disk);
    client.send(&large_set());
    wait_until_noticed(&server);
    server.kill();
    // While the disk is still full, clients with a session can read.
    server.start();
    let mut reader = Client::attach(&server.address(), reader.session, &reader.password).expect("it has a session");
    // The write that waited was not executed.
    assert_eq!(reader.call(&get("/a", false)).data().1.version, 15);
    disk.make_room(&server);
    reader.call(&large_set()).ok();
}

#[test]
fn on_a_full_disk_writes_wait_and_reads_go_on() {
    check_full_disk(Server::new(""), &LimitedFiles);
}

#[test]
fn a_kill_on_a_full_disk_loses_nothing() {
    check_kill_on_full_disk(Server::new(""), &LimitedFiles);
}

/// The two tests above on a real file system: `RINGKEEPER_TEST_SMALL_DISK` names a directory on one with about 20 MB,
/// such as a file mounted by `mount -o loop`.
#[test]
#[ignore = "needs a small file system; part of the suite `sick`"]
fn a_small_file_system_that_is_full() {
    let directory = std::env::var_os("RINGKEEPER_TEST_SMALL_DISK").expect("RINGKEEPER_TEST_SMALL_DISK is set");
    let disk = SmallFileSystem(PathBuf::from(directory));
    for check in [check_full_disk, check_kill_on_full_disk] {
        let data = disk.0.join("data");
        let _ = fs::remove_dir_all(&data);
        fs::create_dir(&data).expect("the small disk can be written to");
        let server = Server::new("");
        std::os::unix::fs::symlink(&data, server.dir.path().join("data")).expect("a link can be made");
        check(server, &disk);
        let _ = fs::remove_file(disk.filler());
    }
}

/// Whether the server has opened its segments so that writes are durable when they end (O_DSYNC). `None` if it has none
/// open for writing. A segment may have a second handle, whose writes are followed by `fdatasync`.
fn writes_are_durable(server: &Server) -> Option<bool> {
    const O_DSYNC: u32 = 0o10000;
    // O_SYNC would include O_DSYNC, but each flush would also make the file's times durable, which needs a commit of
    // the journal.
    const O_SYNC_BEYOND: u32 = 0o4000000;
    /// O_WRONLY or O_RDWR.
    const WRITABLE: u32 = 0o3;
    let process = PathBuf::from(format!("/proc/{}", server.pid().as_raw_nonzero()));
    let mut flags = std::collections::BTreeMap::<_, u32>::new();
    for entry in fs::read_dir(process.join("fd")).expect("the server is ours").flatten() {
        let target = fs::read_link(entry.path()).unwrap_or_default();
        if !target.to_string_lossy().contains("/ringlog.") {
            continue;
        }
        let Ok(info) = fs::read_to_string(process.join("fdinfo").join(entry.file_name())) else { continue };
        let line = info.lines().find_map(|line| line.strip_prefix("flags:")).expect("Linux shows them");
        *flags.entry(target).or_default() |= u32::from_str_radix(line.trim(), 8).expect("octal");
    }
    let flags: Vec<u32> = flags.into_values().filter(|flags| flags & WRITABLE != 0).collect();
    assert!(
        flags.iter().all(|flags| flags & O_SYNC_BEYOND == 0),
        "{flags:x?}: a flush commits more than the log's bytes"
    );
    (!flags.is_empty()).then(|| flags.iter().all(|flags| flags & O_DSYNC != 0))
}

#[test]
fn each_lone_write_is_flushed_before_it_is_acknowledged() {
    const WRITES: u64 = 100;
    require!(Need::WriteAccounting);
    let server = Server::run("");
    let mut client = server.client();
    client.call(&create("/a", None)).ok();
    wait_for("segments to be ready", || (segments_ready(&server) >= 3).then_some(()));
    // One page has room for thirty small writes. So a server that leaves writing to the kernel writes less. One that
    // writes without flushing shows in how it has opened its files.
    assert_eq!(writes_are_durable(&server), Some(true));
    let before = write_bytes(&server);
    for write in 1..=WRITES {
        client.call(&set("/a", Some(b"small"))).ok();
        let written = write_bytes(&server) - before;
        assert!(written >= write * BLOCK_BYTES as u64, "{written} bytes after {write} acknowledged writes");
    }
    assert_eq!(writes_are_durable(&server), Some(true));

    let careless = Server::run("forceSync=no\n");
    careless.client().call(&create("/a", None)).ok();
    assert_eq!(writes_are_durable(&careless), Some(false));
}
