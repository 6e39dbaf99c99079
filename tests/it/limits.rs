//! Limits on connections, requests, watches and memory, which protect clients from each other.

use std::time::Instant;

use ringkeeper_core::jute::Write;
use ringkeeper_core::proto::client::{Acl, AclList, Id, perms};
use ringkeeper_testkit::*;

use super::observers::metric;

mod many_shards;

/// Waits until this figure of `mntr` is at least `least`. Shards report their figures some time later.
#[track_caller]
fn wait_for_metric(server: &Server, name: &str, least: i64) {
    wait_for(name, || metric(server, name).filter(|value| *value >= least));
}

#[test]
fn connects_beyond_the_bucket_are_closed_without_a_word() {
    let settings =
        "connection_throttle_tokens=3\nconnection_throttle_fill_time=1000000\n4lw.commands.whitelist=srvr,mntr\n";
    let server = Server::run(settings);
    let mut clients: Vec<Client> = (0..3).map(|_| server.client()).collect();
    for _ in 0..3 {
        let mut wire = Wire::dial(&server.address());
        wire.send(&encoded(&new_session(SESSION_TIMEOUT_MS)));
        wire.assert_closed();
    }
    // An old session costs as much as a new one; four-letter words cost nothing.
    let first = clients.remove(0);
    assert!(Client::attach(&server.address(), first.session, &first.password).is_none());
    assert!(ask(&server.address(), "srvr").contains("Mode:"));
    for client in &mut clients {
        client.assert_alive();
    }
    wait_for_metric(&server, "max_connection_token_deficit", 3);
}

#[test]
fn throttled_requests_are_answered_in_order() {
    let server = Server::run("request_throttle_max_requests=1\n4lw.commands.whitelist=srvr,mntr\n");
    let mut clients: Vec<Client> = (0..4).map(|_| server.client()).collect();
    for (i, client) in clients.iter_mut().enumerate() {
        let requests: Vec<Request> = (0..50).map(|j| create(&format!("/n{i}-{j}"), None)).collect();
        client.pipeline(&requests);
    }
    for client in &mut clients {
        let xids: Vec<(i32, i32)> = (0..50).map(|_| client.next_reply()).map(|reply| (reply.xid, reply.err)).collect();
        assert_eq!(xids, (1..=50).map(|xid| (xid, 0)).collect::<Vec<_>>());
    }
    wait_for_metric(&server, "request_throttle_wait_count", 1);
}

#[test]
fn a_length_is_not_yet_memory() {
    let settings = "largeRequestThreshold=100000\nlargeRequestMaxBytes=500000\n4lw.commands.whitelist=srvr,mntr\n";
    let server = Server::run(settings);
    let mut client = server.client();
    client.call(&create("/large", Some(&vec![1; 400_000]))).ok();
    // Its length alone exceeds the limit.
    let mut other = server.client();
    other.wire.send_bytes(&600_000i32.to_be_bytes());
    other.wire.assert_closed();
    client.assert_alive();
    wait_for_metric(&server, "large_requests_rejected", 1);
}

/// The server accepts as many clients as its open files allow, and further ones do not affect the log.
#[test]
fn clients_do_not_take_the_files_that_the_log_needs() {
    const ROOM: usize = 150;
    let mut server = Server::new("");
    server.prelude = "ulimit -Sn 100; ulimit -Hn 278";
    server.start();
    let mut clients: Vec<Client> = Vec::new();
    wait_for("room for the last", || {
        // The connection that checked whether the server serves may still count.
        clients.extend(Client::connect_with(&server.address(), &new_session(SESSION_TIMEOUT_MS)));
        (clients.len() == ROOM).then_some(())
    });
    for _ in 0..200 {
        Wire::dial(&server.address()).assert_closed();
    }
    assert!(server.printed().contains("Too many connections for 278 open files"));
    // More than the segments that were already prepared.
    clients[0].call(&create("/a", None)).ok();
    for client in clients.iter_mut().take(50) {
        client.call(&set("/a", Some(&[b'x'; 200_000]))).ok();
    }
    drop(clients.pop());
    wait_for("room again", || Client::connect_with(&server.address(), &new_session(SESSION_TIMEOUT_MS)));
}

/// Response times of a normal client in ms: median, 99th percentile, maximum.
fn times_beside(client: &mut Client, count: usize) -> (f64, f64, f64) {
    let mut times: Vec<f64> = (0..count)
        .map(|i| {
            let begin = Instant::now();
            if i % 2 == 0 {
                client.call(&set("/normal", Some(b"x"))).ok();
            } else {
                client.call(&get("/normal", false)).ok();
            }
            begin.elapsed().as_secs_f64() * 1000.0
        })
        .collect();
    times.sort_by(f64::total_cmp);
    (times[count / 2], times[count * 99 / 100], times[count - 1])
}

/// 400 clients never read their replies, 300 set as many watches as possible, and 300 send single bytes.
#[test]
fn a_thousand_misbehaving_clients_do_not_disturb_others() {
    const BIG: usize = 500_000;
    const WATCHES_MAX: usize = 100_000;
    require!(Need::OpenFiles(4096));
    let server = Server::run(&format!("ringkeeper.maxWatches={WATCHES_MAX}\nringkeeper.clientShards=16\n"));
    let mut normal = server.client();
    normal.call(&create("/normal", Some(b"x"))).ok();
    normal.call(&create("/big", Some(&vec![1; BIG]))).ok();
    let alone = times_beside(&mut normal, 200);
    let before = server.resident_bytes();

    // A normal client sends something regularly, however long the others take to connect.
    let mut keep_alive = |others: usize| {
        if others.is_multiple_of(50) {
            normal.call(&exists("/normal", false)).ok();
        }
    };
    let deaf: Vec<Client> = (0..400)
        .map(|i| {
            keep_alive(i);
            let mut client = server.client();
            client.pipeline(&vec![get("/big", false); 100]);
            client
        })
        .collect();
    let mut watchers: Vec<Wire> = Vec::new();
    for i in 0..300 {
        keep_alive(i);
        let mut client = server.client();
        let watches: Vec<Request> = (0..1000).map(|j| exists(&format!("/watched/{i}-{j}"), true)).collect();
        client.pipeline(&watches);
        watchers.push(client.wire);
    }
    let mut slow: Vec<Wire> = (0..300)
        .map(|i| {
            keep_alive(i);
            let mut wire = server.client().wire;
            wire.send_bytes(&1_000_000i32.to_be_bytes());
            wire
        })
        .collect();
    let mut beside = (0.0, 0.0, 0.0);
    for _ in 0..5 {
        slow.iter_mut().for_each(|wire| wire.send_bytes(b"x"));
        beside = times_beside(&mut normal, 200);
    }
    let resident = server.resident_bytes();
    println!("alone: p50 {:.2} ms, p99 {:.2} ms, longest {:.2} ms", alone.0, alone.1, alone.2);
    println!("beside a thousand: p50 {:.2} ms, p99 {:.2} ms, longest {:.2} ms", beside.0, beside.1, beside.2);
    println!("memory: {} MiB before, {} MiB with them", before >> 20, resident >> 20);
    // Replies that the kernel did not accept, and one more for each client if they are large; about a hundred bytes for
    // each watch; a few KiB for each slow client.
    let bound = (256 << 20) + deaf.len() * (BIG + (64 << 10)) + WATCHES_MAX * 300 + (64 << 20);
    assert!(resident < before + bound as u64, "{resident} is more than {before} and {bound}");
    drop((deaf, watchers, slow));
    normal.assert_alive();
}

/// Also without any further requests, and also if the server has read the znodes from disk.
#[test]
fn memory_of_deleted_znodes_is_released() {
    const COUNT: usize = 40_000;
    const A_TURN: usize = 500;
    const BYTES: usize = 2_000;
    let all = |server: &Server, request: &dyn Fn(usize) -> Request| {
        let mut client = server.client();
        for first in (0..COUNT).step_by(A_TURN) {
            client.pipeline(&(first..first + A_TURN).map(request).collect::<Vec<_>>());
            for _ in 0..A_TURN {
                client.next_reply().ok();
            }
        }
    };
    for restarts in [false, true] {
        let mut server = Server::run("");
        let before = server.resident_bytes();
        all(&server, &|i| create(&format!("/n{i}"), Some(&[1; BYTES])));
        let full = server.resident_bytes();
        assert!(full > before + (COUNT * BYTES) as u64, "{full} is not {before} and the znodes");
        if restarts {
            server.stop();
            server.start();
        }
        all(&server, &|i| delete(&format!("/n{i}"), -1));
        let most = before + (full - before) / 4;
        wait_for("memory to be given back", || (server.resident_bytes() < most).then_some(()));
    }
}

/// They make reads of a large tree faster, while a small server takes less memory without them.
#[test]
fn only_large_servers_use_huge_pages() {
    let mut server = Server::run("");
    assert!(!server.may_use_huge_pages());
    let pinned_when_empty = server.pinned_bytes();
    let mut client = server.client();
    for i in 0..160 {
        client.call(&create(&format!("/n{i}"), Some(&[1; 1_000_000]))).ok();
    }
    wait_for("huge pages", || server.may_use_huge_pages().then_some(()));
    server.stop();
    server.start();
    wait_for("huge pages after the start", || server.may_use_huge_pages().then_some(()));
    // The rings of the shards have registered the same buffers as in the empty server. Each that lay in a huge page
    // would count as 2 MiB.
    let pinned = server.pinned_bytes();
    assert!(pinned < pinned_when_empty + (2 << 20), "{pinned} bytes are pinned, instead of {pinned_when_empty}");
}

#[test]
fn the_connection_with_most_watches_is_closed_at_the_limit() {
    let server =
        Server::run("ringkeeper.maxWatches=1000\nringkeeper.clientShards=1\n4lw.commands.whitelist=srvr,mntr\n");
    let (mut greedy, mut modest) = (server.client(), server.client());
    let watch = |client: &mut Client, count: usize, name: &str| {
        for i in 0..count {
            assert_eq!(client.call(&exists(&format!("/{name}{i}"), true)).err, -101);
        }
    };
    watch(&mut greedy, 900, "a");
    watch(&mut modest, 101, "b");
    greedy.wire.assert_closed();
    let is_warning =
        |line: &str| ["WARN", "127.0.0.1:", "ringkeeper.maxWatches"].iter().all(|part| line.contains(part));
    wait_for("the warning", || server.printed().lines().any(is_warning).then_some(()));
    watch(&mut modest, 500, "c");
    server.client().call(&create("/c499", None)).ok();
    assert_eq!(modest.next_event().path, "/c499");
    // The limit also applies to watches that are requested together.
    let many: Vec<String> = (0..2000).map(|i| format!("/d{i}")).collect();
    let paths: Vec<&str> = many.iter().map(String::as_str).collect();
    let mut at_once = server.client();
    at_once.send(&set_watches(1 << 40, &[], &paths, &[]));
    assert!(at_once.try_next().is_none_or(|frame| matches!(frame, Frame::Reply(_))));
    at_once.wire.assert_closed();
    modest.assert_alive();
    modest.call(&Request::new(107, |body| body.put_raw(&[]))).ok();
    // It had so many watches that the server removed them in steps.
    wait_for_metric(&server, "dead_watchers_queued", 1);
    wait_for_metric(&server, "dead_watchers_cleared", 1);
}

#[test]
fn a_transaction_that_is_too_long_is_refused_with_a_warning() {
    let server = Server::run("jute.maxbuffer=4096\n");
    // Each entry of the scheme `auth` becomes one for each of these long names.
    let acl = AclList::new(vec![Acl { perms: perms::ALL, id: Id::new("auth", "") }]);
    let create = |number: usize| create_as(1, &format!("/{number}"), Some(&[7; 300]), &acl, PERSISTENT);
    for (users, request) in [(4, create(0)), (1, multi(&(0..5).map(create).collect::<Vec<_>>()))] {
        let mut client = server.client();
        for user in 0..users {
            client.call(&auth("digest", format!("{user:01980}:secret").as_bytes())).ok();
        }
        client.call(&request);
        assert_eq!(client.call(&exists("/0", false)).err, -101);
        let parts = ["WARN", &client.session.to_string(), "jute.maxbuffer"];
        wait_for("the warning", || {
            server.printed().lines().any(|line| parts.iter().all(|part| line.contains(part))).then_some(())
        });
    }
}

#[test]
fn connections_of_one_address_are_limited() {
    three_connections_and_no_more("maxClientCnxns=3\n");
}

#[test]
fn connections_are_limited_altogether() {
    three_connections_and_no_more("maxCnxns=3\n");
}

fn three_connections_and_no_more(settings: &str) {
    let server = Server::run(settings);
    let mut clients: Vec<Client> = Vec::new();
    wait_for("room", || {
        // The connection that checked whether the server serves may still count.
        clients.extend(Client::connect_with(&server.address(), &new_session(SESSION_TIMEOUT_MS)));
        (clients.len() == 3).then_some(())
    });
    Wire::dial(&server.address()).assert_closed();
    clients.pop().expect("three").wire.hang_up();
    wait_for("a place that came free", || Client::connect_with(&server.address(), &new_session(SESSION_TIMEOUT_MS)));
    for client in &mut clients {
        client.assert_alive();
    }
}
