//! Limits on real servers with 1, 4 and 16 client shards. What a limit admits, and the peak of memory, do not depend on
//! the number of shards, beyond the fixed amount that the manual states.
//!
//! `src/core/cnxn/tests/many_shards.rs` checks each limit exactly. These tests add the threads and the allocator.

use ringkeeper_testkit::*;

const SHARD_COUNTS: [usize; 3] = [1, 4, 16];
/// See "Limits on clients" in `docs/running.md`.
const BYTES_PER_SHARD: u64 = 8 << 20;
const UNSENT_BYTES_MAX: u64 = 128 << 20;

fn server_with(shards: usize, settings: &str) -> Server {
    Server::new(&format!("ringkeeper.clientShards={shards}\n{settings}"))
}

/// Sets so many watches on missing znodes in one request. Returns false if the server has closed the connection.
fn watch(client: &mut Client, prefix: &str, count: usize) -> bool {
    let paths: Vec<String> = (0..count).map(|number| format!("/{prefix}-{number}")).collect();
    let paths: Vec<&str> = paths.iter().map(String::as_str).collect();
    client.try_call(&set_watches(0, &[], &paths, &[])).is_some()
}

#[test]
fn the_limit_on_watches_admits_the_same_and_closes_the_largest_watcher() {
    for shards in SHARD_COUNTS {
        let mut server = server_with(shards, "ringkeeper.maxWatches=5000\n");
        server.start();
        let mut greedy = server.client();
        assert!(watch(&mut greedy, "greedy", 3000));
        let mut modest: Vec<Client> = (0..20).map(|_| server.client()).collect();
        for (number, client) in modest.iter_mut().enumerate() {
            assert!(watch(client, &format!("modest{number}"), 100));
        }
        greedy.assert_alive();
        assert!(watch(&mut modest[0], "last", 1));
        greedy.wire.assert_closed();
        modest.iter_mut().for_each(Client::assert_alive);
    }
}

#[test]
fn all_clients_get_their_turns_at_the_limits_on_requests() {
    const WRITES: usize = 30;
    for shards in SHARD_COUNTS {
        let mut server = server_with(shards, "request_throttle_max_requests=16\nglobalOutstandingLimit=8\n");
        server.start();
        let mut clients: Vec<Client> = (0..20).map(|_| server.client()).collect();
        for client in &mut clients {
            client.pipeline(&vec![set("/", Some(b"x")); WRITES]);
        }
        for client in &mut clients {
            let versions: Vec<i32> = (0..WRITES).map(|_| client.next_reply().stat().version).collect();
            assert!(versions.is_sorted(), "{shards} shards: {versions:?}");
        }
        assert_eq!(clients[0].call(&exists("/", false)).stat().version as usize, clients.len() * WRITES);
    }
}

/// Runs `load` on servers that are told that they have 512 MiB, and compares their peaks of memory.
fn check_peaks(load: impl Fn(&Server)) {
    const MEMORY_BYTES: u64 = 512 << 20;
    require!(Need::Shell("unshare --mount true"));
    let peaks = SHARD_COUNTS.map(|shards| {
        let mut server = server_with(shards, "");
        server.pretend_memory(MEMORY_BYTES);
        server.start();
        load(&server);
        server.client().call(&create("/served", None)).ok();
        println!("{shards} shards: a peak of {} MiB", server.peak_bytes() >> 20);
        server.peak_bytes()
    });
    for (shards, peak) in SHARD_COUNTS.into_iter().zip(peaks) {
        // The allocator releases freed memory in steps of a sixteenth.
        let expected_max = peaks[0] + shards as u64 * BYTES_PER_SHARD + MEMORY_BYTES / 16;
        assert!(peak < expected_max.min(MEMORY_BYTES), "{peaks:?}");
    }
}

#[test]
#[ignore = "needs root and much memory; part of the suite `scale`"]
fn peak_with_clients_that_read_nothing() {
    check_peaks(|server| {
        server.client().call(&create("/large", Some(&[1; 50_000]))).ok();
        let mut deaf: Vec<Client> = (0..600).map(|_| server.client()).collect();
        for client in &mut deaf {
            client.pipeline(&vec![get("/large", false); 200]);
        }
        wait_for("a reply to each", || deaf.iter().all(|client| client.wire.has_input()).then_some(()));
        // The server is still adding replies. Each round trip lets a shard take another turn.
        let mut bystander = server.client();
        wait_for("the end of the growth", || {
            let before = server.peak_bytes();
            (0..100).for_each(|_| bystander.assert_alive());
            (before >= UNSENT_BYTES_MAX && server.peak_bytes() == before).then_some(())
        });
    });
}

/// The client comes back on another shard each time, while a small one on each shard keeps its table of watches in use.
#[test]
#[ignore = "needs root and much memory; part of the suite `scale`"]
fn peak_with_a_client_that_leaks_watches() {
    check_peaks(|server| {
        let mut modest: Vec<Client> = (0..32).map(|_| server.client()).collect();
        assert!(modest.iter_mut().all(|client| watch(client, "modest", 1)));
        let mut placeholders = Vec::new();
        for _ in 0..4 {
            let mut leaking = server.client();
            let requests = (0..2000).take_while(|number| watch(&mut leaking, &format!("{number:0300}"), 1000)).count();
            assert!((600..800).contains(&requests), "half of the memory holds 730,000 of these, not {requests},000");
            placeholders.extend((0..2).map(|_| server.client()));
            modest.iter_mut().for_each(Client::assert_alive);
        }
    });
}
