//! The cost of flushes, measured by the kernel, and the server's own figures, for each engine.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs;

use ringkeeper_core::log::format::{self, BLOCK_BYTES, SegmentHeader, record_bytes};
use ringkeeper_storage::log::segments;
use ringkeeper_testkit::*;

const ENGINES: [&str; 3] = ["direct", "thread", "mmap"];
/// The page cache may hold a file in pieces of this size. If a flush continues in the last piece of the previous one,
/// the kernel counts the whole piece again, although it writes only the new blocks.
const CACHED_PIECE_BYTES: u64 = 64 << 10;

/// Bytes that the process has written to a device, or to pages that will be written.
pub fn write_bytes(server: &Server) -> u64 {
    let path = format!("/proc/{}/io", server.pid().as_raw_nonzero());
    let text = fs::read_to_string(path).expect("Linux counts them");
    let line = text.lines().find_map(|line| line.strip_prefix("write_bytes: "));
    line.and_then(|number| number.parse().ok()).expect("a number")
}

/// Number of segments that the server has prepared.
pub fn segments_ready(server: &Server) -> usize {
    segments::list(&server.log_dir()).map_or(0, |segments| segments.len())
}

/// The integer figures of `mntr`.
fn metrics(server: &Server) -> BTreeMap<String, u64> {
    let text = ask(&server.address(), "mntr");
    let pairs = text.lines().filter_map(|line| line.split_once('\t'));
    pairs.filter_map(|(name, value)| Some((name.to_owned(), value.parse().ok()?))).collect()
}

/// Sizes of the records in the log, in the order of their transactions.
fn records(server: &Server) -> Vec<u64> {
    let mut found = Vec::new();
    for (_, path) in segments::list(&server.log_dir()).expect("it can be listed") {
        let bytes = fs::read(path).expect("it can be read");
        let header = SegmentHeader::read(&bytes).expect("it is a segment");
        let walked = format::walk(&bytes, &header, |record| {
            found.push(record_bytes(record.payload.len()) as u64);
            Ok::<(), Infallible>(())
        });
        walked.expect("nothing fails");
    }
    found
}

fn blocks(bytes: u64) -> u64 {
    bytes.next_multiple_of(BLOCK_BYTES as u64)
}

/// A server that has prepared all its segments, so that it writes only to its log.
fn quiet_server(engine: &str) -> (Server, Client) {
    let settings =
        format!("ringkeeper.flushEngine={engine}\n4lw.commands.whitelist=*\nringkeeper.segmentBytes=16777216\n");
    let server = Server::run(&settings);
    // An earlier write would put off the zeros of the first segment.
    wait_for("the first segment", || (segments_ready(&server) >= 1).then_some(()));
    let mut client = server.client();
    client.call(&create("/a", None)).ok();
    wait_for("segments to be ready", || (segments_ready(&server) >= 3).then_some(()));
    (server, client)
}

/// Calls `write`. Returns the bytes counted by the kernel and by the server, the number of flushes, and the size of
/// each record.
fn counted(server: &Server, write: impl FnOnce()) -> (u64, u64, u64, Vec<u64>) {
    let (records_before, metrics_before, kernel_before) = (records(server).len(), metrics(server), write_bytes(server));
    let printed_before = server.printed().lines().count();
    write();
    let kernel = write_bytes(server) - kernel_before;
    let printed = server.printed().lines().count() - printed_before;
    let metrics = metrics(server);
    let counted = |name: &str| metrics[name] - metrics_before[name];
    // Each line that the server has printed meanwhile counts as a page of another file.
    let kernel = kernel.saturating_sub((printed * BLOCK_BYTES) as u64);
    let records = records(server).split_off(records_before);
    (kernel, counted("zk_ringkeeper_log_flushed_bytes"), counted("zk_ringkeeper_log_flushes"), records)
}

#[test]
fn a_flush_writes_its_records_in_whole_blocks_and_at_most_one_block_more() {
    require!(Need::WriteAccounting);
    for engine in ENGINES {
        let (server, mut client) = quiet_server(engine);
        // Without a ring, `thread` replaces `direct`. The pieces of `mmap` are single pages.
        let is_demanded = std::env::var("RINGKEEPER_TEST_RUNTIME").is_ok_and(|it| it == "epoll");
        let is_epoll = is_demanded || server.printed().contains("Serving without io_uring");
        let is_cached = engine == "thread" || engine == "direct" && is_epoll;
        for size in [0, 100, 1000, 4096, 5000, 70_000] {
            const WRITES: usize = 40;
            let data = vec![7; size];
            // The kernel also counts the occasional writes to other files, so a round may have too many bytes.
            repeat(&format!("few bytes for {WRITES} writes of {size} with {engine}"), || {
                let (kernel, told, flushes, records) = counted(&server, || {
                    // This test has just read the log, and its readahead may have cached it in large pieces.
                    if is_cached {
                        let log = fs::File::open(segments::path(&server.log_dir(), 1)).expect("it is there");
                        rustix::fs::fadvise(log, 0, None, rustix::fs::Advice::DontNeed).expect("it is a file");
                    }
                    for _ in 0..WRITES {
                        client.call(&set("/a", Some(&data))).ok();
                    }
                });
                assert_eq!(
                    (flushes, records.len()),
                    (WRITES as u64, WRITES),
                    "{engine}: one flush for each lone write"
                );
                let bound: u64 = records.iter().map(|bytes| blocks(*bytes) + BLOCK_BYTES as u64).sum();
                let least: u64 = records.iter().sum();
                let has_large_pieces = is_cached && size as u64 > CACHED_PIECE_BYTES;
                let most = bound + if has_large_pieces { flushes * CACHED_PIECE_BYTES } else { 0 };
                println!("{engine}: {kernel} bytes for {WRITES} writes of {size}, expected {least} to {most}");
                assert!(kernel >= least);
                assert!((least..=bound).contains(&told), "{engine}: the server has counted {told} bytes");
                (kernel <= most).then_some(())
            });
        }
        // Many writes at once. How they share flushes depends on the disk.
        let data = vec![7; 1000];
        let requests: Vec<Request> = (0..2000).map(|_| set("/a", Some(&data))).collect();
        repeat(&format!("few bytes for shared flushes with {engine}"), || {
            let (kernel, told, flushes, records) = counted(&server, || {
                let count = client.pipeline(&requests).len();
                for _ in 0..count {
                    client.next_reply().ok();
                }
            });
            assert_eq!(records.len(), requests.len());
            let are_shared = flushes < requests.len() as u64 / 4;
            let bound = records.iter().sum::<u64>() + flushes * 2 * BLOCK_BYTES as u64;
            let counted_again = if is_cached { flushes * CACHED_PIECE_BYTES } else { 0 };
            println!("{engine}: {kernel} bytes in {flushes} flushes");
            assert!(told <= bound, "{engine}: the server has counted {told} bytes");
            (are_shared && kernel <= bound + counted_again).then_some(())
        });
    }
}

#[test]
fn acknowledged_writes_survive_a_kill_with_every_engine() {
    let mut server = Server::new("");
    for (round, engine) in ENGINES.into_iter().chain(["ring"]).enumerate() {
        server.configure(&format!("ringkeeper.flushEngine={engine}\nringkeeper.flushesInFlight=4\n"));
        server.start();
        let mut client = server.client();
        for before in 0..round {
            assert_eq!(client.call(&get(&format!("/n{before}"), false)).data().1.version, 500, "after {engine}");
        }
        let path = format!("/n{round}");
        client.call(&create(&path, None)).ok();
        let data = vec![7; 1000];
        let requests: Vec<Request> = (0..500).map(|_| set(&path, Some(&data))).collect();
        let count = client.pipeline(&requests).len();
        for _ in 0..count {
            client.next_reply().ok();
        }
        server.kill();
    }
}

#[test]
fn a_failed_page_of_a_mapped_segment_stops_the_server_with_a_message() {
    let (mut server, mut client) = quiet_server("mmap");
    fs::File::create(segments::path(&server.log_dir(), 1)).expect("it can be truncated");
    assert!(client.try_call(&set("/a", None)).is_none(), "it was acknowledged");
    let (code, printed) = (server.wait_for_end(), server.printed());
    assert!(code == Some(1) && printed.contains("failed: cannot access a mapped page"), "{code:?}\n{printed}");
}

#[test]
fn a_new_log_is_small_and_grows_with_the_load() {
    let mut server = Server::new("");
    let settings = fs::read_to_string(server.config_path()).expect("it was written");
    fs::write(server.config_path(), settings.replace("ringkeeper.segmentBytes", "#")).expect("it can be written");
    server.start();
    let mut client = server.client();
    client.call(&create("/a", None)).ok();
    let sizes_mib = |server: &Server, count: usize| -> Vec<u64> {
        wait_for("segments to be ready", || (segments_ready(server) >= count).then_some(()));
        let files = segments::list(&server.log_dir()).expect("it can be listed");
        files.iter().map(|(_, path)| path.metadata().expect("it is there").len() >> 20).collect()
    };
    assert_eq!(sizes_mib(&server, 3), [4, 4, 4]);

    // Each of the first segments takes four of these.
    let data = vec![7; 1_000_000];
    for write in 0..13 {
        client.call(&set("/a", Some(&data))).ok();
        sizes_mib(&server, 3 + write / 4);
    }
    assert_eq!(sizes_mib(&server, 6), [4, 4, 4, 8, 16, 32]);
}

#[test]
fn a_segment_that_a_write_waits_for_gets_its_zeros_later() {
    // Allocated blocks count as a hole.
    let is_written = |server: &Server| {
        let file = fs::File::open(segments::path(&server.log_dir(), 4)).expect("it is there");
        let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
        rustix::fs::seek(&file, rustix::fs::SeekFrom::Hole(0)).ok() == file.metadata().ok().map(|it| it.len())
    };
    let can_allocate = |server: &Server| {
        let kind = rustix::fs::statfs(server.log_dir()).expect("it is there").f_type;
        [libc::EXT4_SUPER_MAGIC, libc::XFS_SUPER_MAGIC].contains(&kind)
    };
    // On a busy machine, the server may write the zeros before the test looks.
    let (mut server, mut client) = repeat("a segment without zeros", || {
        // The write does not fit into a segment of the usual size.
        let server = Server::run("jute.maxbuffer=20000000\n");
        let mut client = server.client();
        client.call(&create("/a", None)).ok();
        wait_for("segments to be ready", || (segments_ready(&server) >= 3).then_some(()));
        client.call(&set("/a", Some(&vec![7; 8_000_000]))).ok();
        (!can_allocate(&server) || !is_written(&server)).then_some((server, client))
    });
    // The zeros come between further writes. The server waits as long, which must not count towards the timeout.
    std::thread::sleep(std::time::Duration::from_secs(10));
    let version = wait_for("zeros", || {
        let version = client.call(&set("/a", None)).stat().version;
        (is_written(&server) || !can_allocate(&server)).then_some(version)
    });
    server.kill();
    server.start();
    assert_eq!(server.client().call(&exists("/a", false)).stat().version, version);
}

#[test]
fn the_server_tells_of_its_flushes() {
    let (server, mut client) = quiet_server("direct");
    let faults = metrics(&server)["zk_ringkeeper_log_major_faults"];
    for _ in 0..20 {
        client.call(&set("/a", Some(b"small"))).ok();
    }
    let metrics = metrics(&server);
    let value = |name: &str| metrics[&format!("zk_ringkeeper_log_{name}")];
    let flushes = value("flushes");
    assert!(flushes >= 20);
    for name in ["flush", "flush_wait"] {
        let spread = ["p50", "p99", "max"].map(|part| value(&format!("{name}_{part}_us")));
        assert!(spread.is_sorted() && spread[0] > 0, "{name}: {spread:?}");
    }
    let within: Vec<u64> = ["50", "100", "200", "500", "1000", "2000", "5000", "10000", "50000", "200000", "1000000"]
        .iter()
        .map(|us| value(&format!("flushes_within_{us}_us")))
        .collect();
    assert!(within.is_sorted() && *within.last().expect("eleven") <= flushes, "{within:?} of {flushes}");
    // No flush took a minute, so those outside the buckets took more than a second.
    assert!(value("flush_max_us") > 1_000_000 || *within.last().expect("eleven") == flushes, "{within:?} of {flushes}");
    let text = ask(&server.address(), "mntr");
    for name in ["txns_per_flush", "bytes_per_flush"] {
        let value = text.lines().find_map(|line| line.strip_prefix(&format!("zk_ringkeeper_log_{name}\t")));
        assert!(
            value.and_then(|value| value.parse::<f64>().ok()).is_some_and(|value| value >= 1.0),
            "{name}: {value:?}"
        );
    }
    // The log bypasses the page cache, and the program is in memory.
    assert_eq!(value("major_faults"), faults);
}
