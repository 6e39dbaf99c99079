//! Long replies of four-letter words and of the AdminServer: their text, their memory, and callers that share them.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use ringkeeper_testkit::*;
use serde_json::Value;

use crate::admin_snapshots::{ADMIN, admin_of};
use crate::http::asked;

fn server() -> Server {
    Server::run(&format!("{ADMIN}4lw.commands.whitelist=*\nclientPortListenBacklog=1024\nmaxSessionTimeout=600000\n"))
}

fn client(server: &Server) -> Client {
    Client::connect_for(&server.address(), 600_000)
}

/// A connection that has sent its request, and has read nothing.
fn caller(address: &str, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(3 * WAIT_TIMEOUT)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    stream
}

fn reply(mut caller: TcpStream) -> String {
    let mut text = String::new();
    caller.read_to_string(&mut text).unwrap();
    text
}

/// The body of a reply that is sent in chunks.
fn long_command(admin: &str, name: &str) -> String {
    let text = reply(caller(admin, &format!("GET /commands/{name} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")));
    let (head, mut rest) = text.split_once("\r\n\r\n").unwrap();
    assert!(head.starts_with("HTTP/1.1 200") && head.contains("transfer-encoding: chunked"), "{head}");
    let mut body = String::new();
    loop {
        let (length, after) = rest.split_once("\r\n").expect("the last chunk is there");
        match usize::from_str_radix(length, 16).unwrap() {
            0 => return body,
            length => {
                body += &after[..length];
                rest = &after[length + 2..];
            }
        }
    }
}

/// An object of lists as Jackson prints it in a field, and the end of the reply.
fn json_lists<K: ToString>(field: &str, command: &str, lists: impl IntoIterator<Item = (K, Vec<String>)>) -> String {
    let line = |(key, items): (K, Vec<String>)| format!("    \"{}\" : [ {} ]", key.to_string(), items.join(", "));
    let lines: Vec<String> = lists.into_iter().map(line).collect();
    format!("  \"{field}\" : {{\n{}\n  }},\n  \"command\" : \"{command}\",\n  \"error\" : null\n}}", lines.join(",\n"))
}

fn quoted(paths: &[String]) -> Vec<String> {
    paths.iter().map(|path| format!("\"{path}\"")).collect()
}

/// The lists are longer than the window in which the server sorts them.
#[test]
fn each_watch_is_listed_once_and_in_order() {
    let server = server();
    let admin = admin_of(&server);
    let mut by_session = BTreeMap::new();
    let mut by_path: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut clients: Vec<Client> = (0..4).map(|_| client(&server)).collect();
    for (index, client) in clients.iter_mut().enumerate() {
        // Half of a client's paths are also those of the next, and it watches them in no order.
        let path = |number: usize| format!("/{:04}-{}", (number * 7 % 600 + index * 300) % 1200, "w".repeat(10_000));
        let paths: Vec<String> = (0..600).map(path).collect();
        for some in paths.chunks(50) {
            client.call(&set_watches(0, &[], &some.iter().map(String::as_str).collect::<Vec<_>>(), &[])).ok();
        }
        for path in &paths {
            by_path.entry(path.clone()).or_default().push(client.session.0.to_string());
        }
        by_session.insert(client.session.0, paths);
    }

    // `wchc` has the order of the connections, which the other lists keep among equals.
    let wchc = reply(caller(&server.address(), "wchc"));
    let mut listed: Vec<(i64, Vec<String>)> = Vec::new();
    for line in wchc.strip_suffix("\n\n").unwrap().lines() {
        match line.strip_prefix("0x") {
            Some(id) => listed.push((i64::from_str_radix(id, 16).unwrap(), Vec::new())),
            None => listed.last_mut().unwrap().1.push(line.strip_prefix('\t').unwrap().to_owned()),
        }
    }
    assert_eq!(listed.len(), by_session.len());
    for (session, paths) in &listed {
        let sorted = |paths: &[String]| {
            let mut sorted = paths.to_vec();
            sorted.sort();
            sorted
        };
        assert!(sorted(paths) == sorted(&by_session[session]), "{session:#x}");
    }
    for sessions in by_path.values_mut() {
        sessions.sort_by_key(|session| listed.iter().position(|(id, _)| id.to_string() == *session));
    }
    let mut wchp = String::new();
    for (path, sessions) in &by_path {
        writeln!(wchp, "{path}").unwrap();
        sessions.iter().for_each(|session| writeln!(wchp, "\t{:#x}", session.parse::<i64>().unwrap()).unwrap());
    }
    assert!(reply(caller(&server.address(), "wchp")) == wchp + "\n");
    let expected = json_lists("path_to_session_ids", "watches_by_path", by_path);
    assert!(long_command(&admin, "watches_by_path") == format!("{{\n{expected}"));
    listed.sort();
    let expected =
        json_lists("session_id_to_watched_paths", "watches", listed.iter().map(|(id, paths)| (id, quoted(paths))));
    assert!(long_command(&admin, "watches") == format!("{{\n{expected}"));
}

#[test]
fn callers_of_a_long_dump_take_little_memory_also_if_they_do_not_read() {
    const PATH_BYTES: usize = 1000;
    let server = server();
    let admin = admin_of(&server);
    let mut owners: Vec<Client> = (0..3).map(|_| client(&server)).collect();
    let mut ephemerals = BTreeMap::new();
    // More than the ordering shard lists at a tick.
    for (index, owner) in owners.iter_mut().enumerate() {
        let paths: Vec<String> = (0..9000).map(|number| format!("/{index}-{number:04}-{:e<PATH_BYTES$}", "")).collect();
        for some in paths.chunks(500) {
            owner.call(&multi(&some.iter().map(|path| create_ephemeral(path)).collect::<Vec<_>>())).ok();
        }
        ephemerals.insert(owner.session.0, paths);
    }
    let before = server.resident_bytes();
    let mut stuck = Vec::new();
    for _ in 0..8 {
        stuck.push(caller(&server.address(), "dump"));
        stuck.push(caller(&admin, "GET /commands/dump HTTP/1.1\r\nHost: x\r\n\r\n"));
    }
    stuck.iter().for_each(|caller| assert_eq!(caller.peek(&mut [0]).unwrap(), 1));
    let reply_bytes = 3 * 9000 * PATH_BYTES as u64;
    let rise = server.resident_bytes().saturating_sub(before);
    assert!(rise < 2 * reply_bytes, "{} callers take {rise} bytes", stuck.len());
    assert!(ask(&server.address(), "stat").contains("Node count"));
    assert!(asked(&admin, "GET /health/live").0.starts_with("HTTP/1.1 200"));

    let mut expected = "ephemeral nodes dump:\nSessions with Ephemerals (3):\n".to_owned();
    for (session, paths) in &ephemerals {
        writeln!(expected, "{session:#x}:\n\t{}", paths.join("\n\t")).unwrap();
    }
    let dump = reply(caller(&server.address(), "dump"));
    let (sessions, rest) = dump.split_at(dump.find("ephemeral nodes dump").unwrap());
    assert!(sessions.contains(")/(3):\n") && rest.starts_with(&(expected + "Connections dump:\n")), "{sessions}");
    let dump = long_command(&admin, "dump");
    let lists = ephemerals.iter().map(|(session, paths)| (session, quoted(paths)));
    assert!(dump.ends_with(&json_lists("session_id_to_ephemeral_paths", "dump", lists)));
    let dump: Value = serde_json::from_str(&dump).unwrap();
    let expiring = dump["expiry_time_to_session_ids"].as_object().unwrap().values();
    assert_eq!(expiring.map(|sessions| sessions.as_array().unwrap().len()).sum::<usize>(), 3);
}

/// The short reply is complete before the newline is sent, and the long one is not.
#[test]
fn a_word_whose_newline_arrives_separately_gets_its_whole_reply() {
    let server = server();
    let mut client = client(&server);
    for watches in [40, 800] {
        let paths: Vec<String> = (0..watches).map(|number| format!("/{number}-{}", "w".repeat(10_000))).collect();
        for some in paths.chunks(40) {
            client.call(&set_watches(0, &[], &some.iter().map(String::as_str).collect::<Vec<_>>(), &[])).ok();
        }
        let expected = reply(caller(&server.address(), "wchp"));
        repeat("a newline before the server stops waiting for it", || {
            let begin = Instant::now();
            let mut caller = caller(&server.address(), "wchp");
            caller.peek(&mut [0]).unwrap();
            // Meanwhile the server fills the socket.
            ask(&server.address(), "stat");
            let sent = caller.write_all(b"\n");
            if begin.elapsed() > Duration::from_secs(1) && watches == 40 {
                return None;
            }
            sent.unwrap();
            assert!(reply(caller) == expected, "{watches} watches");
            Some(())
        });
    }
}

/// Each query waits for a tick of 100 ms. One query for each caller would outlast the timeout of their connections.
#[test]
fn many_callers_of_a_word_are_answered_from_few_queries() {
    let server = server();
    for (word, expected) in [("stat", "Node count"), ("mntr", "zk_znode_count")] {
        let callers: Vec<TcpStream> = (0..400).map(|_| caller(&server.address(), word)).collect();
        let mut replies: Vec<String> = callers.into_iter().map(reply).collect();
        assert!(replies.iter().all(|reply| reply.contains(expected)), "{word}");
        replies.sort();
        replies.dedup();
        assert!(replies.len() < 200, "{word} has {} different replies", replies.len());
    }
}

#[test]
fn the_console_has_few_long_exports_in_memory() {
    let server = server();
    let admin = admin_of(&server);
    let mut client = client(&server);
    for number in 0..20 {
        client.call(&create(&format!("/{number}"), Some(&vec![b'x'; 1_000_000]))).ok();
    }
    let export = |path: &str| {
        let stream =
            caller(&admin, &format!("GET /console/api/export?path={path} HTTP/1.1\r\nHost: localhost\r\n\r\n"));
        let mut start = [0; 12];
        (&stream).read_exact(&mut start).unwrap();
        (String::from_utf8_lossy(&start[9..]).into_owned(), stream)
    };
    let unread = [export("/"), export("/")];
    assert_eq!([&unread[0].0, &unread[1].0, &export("/").0, &export("/0").0], ["200", "200", "503", "200"]);
    drop(unread);
    wait_for("an export", || (export("/").0 == "200").then_some(()));
}
