//! The tools' reports about data: the paths that fill the log, the largest znodes, ephemerals, and failed writes.

use std::fs;
use std::io::Read as _;
use std::process::{Command, Stdio};

use ringkeeper_core::proto::client::AclList;
use ringkeeper_core::proto::txn::{CreateKind, Txn, TxnHeader};
use ringkeeper_core::tree::DataTree;
use ringkeeper_core::tree::snapshot_format::SnapshotSource;
use ringkeeper_core::types::{SessionId, WallMs, Zxid};
use ringkeeper_testkit::*;
use serde_json::{Value, json};

use crate::admin_snapshots::{ADMIN, admin_of, snapshot};
use crate::shell::{done, json_of};
use crate::tools::{ends_with, lines, log_tool, run, snapshot_tool, text};

fn write_all(client: &mut Client, requests: impl IntoIterator<Item = Request>) {
    let requests: Vec<Request> = requests.into_iter().collect();
    for some in requests.chunks(100) {
        for _ in client.pipeline(some) {
            client.next_reply().ok();
        }
    }
}

#[test]
fn stats_shows_the_path_that_fills_the_log() {
    let server = Server::run("");
    let mut client = server.client();
    for number in 0..30 {
        let path = format!("/app{number}");
        write_all(&mut client, [create(&path, None), set(&path, None), set(&path, None), set(&path, None)]);
    }
    write_all(&mut client, [create("/state", None), multi(&[check("/app0", -1), set("/state", Some(&[0; 100_000]))])]);
    let dir = server.log_dir();
    let paths = |words: &[&str]| -> Vec<Value> {
        let stats = lines(&ends_with(0, log_tool(&[&["stats", "--json", text(&dir)], words].concat())));
        stats[0]["paths"].as_array().unwrap().clone()
    };
    let usual = paths(&[]);
    assert_eq!((usual.len(), &usual[0]["name"], &usual[20]["name"]), (21, &json!("/app0"), &json!("/state")));
    assert!(usual[20]["bytes"].as_u64() > Some(100_000), "a part of a multi has its own bytes: {usual:?}");
    assert_eq!(paths(&["--top", "20"]), usual[..20]);
    assert_eq!(paths(&["--top", "1", "--sort", "bytes"]), usual[20..]);
    let table = ends_with(0, log_tool(&["stats", text(&dir)]));
    assert!(table.contains("  /state\n") && table.contains("… and 10 more"), "{table}");
}

#[test]
fn the_filters_of_stats_apply_to_every_table() {
    let server = Server::run("");
    let mut client = server.client();
    for request in [
        create("/a", None),
        create("/b", None),
        create_ephemeral("/a/e"),
        create_ephemeral("/b/e"),
        multi(&[create("/a/x", None), create("/c", None), delete("/a/x", -1)]),
        CLOSE_SESSION,
    ] {
        client.call(&request).ok();
    }
    let dir = server.log_dir();
    for (filter, transactions, paths) in [
        (["--path", "/a"], 4, &[("/a", 5)][..]),
        (["--type", "delete"], 2, &[("/a", 2), ("/b", 1)]),
        (["--type", "multi"], 1, &[("/a", 2), ("/c", 1)]),
        (["--to", "2"], 2, &[("/a", 1)]),
    ] {
        let stats = &lines(&ends_with(0, log_tool(&[&["stats", "--json", text(&dir)][..], &filter].concat())))[0];
        let rows = stats["paths"].as_array().unwrap().iter();
        let rows: Vec<_> =
            rows.map(|row| (row["name"].as_str().unwrap(), row["transactions"].as_u64().unwrap())).collect();
        assert_eq!(rows, paths, "{filter:?}");
        assert_eq!(stats["transactions"], transactions, "{filter:?}");
        let flushed = stats["flush"]["count"].as_f64().unwrap() * stats["flush"]["mean"].as_f64().unwrap();
        assert_eq!(flushed.round(), f64::from(transactions), "{filter:?}");
    }
    let dumped = lines(&ends_with(0, log_tool(&["dump", "--json", "--from", "5", text(&dir)])));
    let deleted: Value = dumped.iter().map(|line| line["deleted"].clone()).collect();
    assert_eq!(deleted, json!([null, ["/a/x"], ["/a/e", "/b/e"]]));
}

#[test]
fn a_path_that_looks_like_a_pattern_and_matches_nothing_is_explained() {
    let server = Server::run(ADMIN);
    write_all(&mut server.client(), ["/app", "/app/a", "/*", "/*/a"].map(|path| create(path, None)));
    snapshot(&admin_of(&server));
    let dir = server.log_dir();
    let dir = text(&dir);
    let is_explained = |mut command: Command, path: &str| {
        command.args(["--path", path]);
        run(command).err.contains("--path takes no patterns")
    };
    let commands = || {
        let of_log = ["dump", "stats"].map(|name| log_tool(&[name, dir]));
        let of_snapshot = ["dump", "summary", "export"].map(|name| snapshot_tool(&[name, dir]));
        of_log.into_iter().chain(of_snapshot).chain([snapshot_tool(&["compare", dir, dir])])
    };
    for (path, expected) in [("/app/*", true), ("/*", false), ("/absent", false)] {
        for command in commands() {
            let described = format!("{command:?} {path}");
            assert_eq!(is_explained(command, path), expected, "{described}");
        }
    }
    assert!(is_explained(snapshot_tool(&["at", "last", dir]), "/app/*"));
}

/// Writes a snapshot with these znodes into `dir`.
fn snapshot_with(dir: &Dir, paths: impl IntoIterator<Item = String>) -> String {
    let mut data_tree = DataTree::new();
    for (path, number) in paths.into_iter().zip(1..) {
        let header = TxnHeader { session: SessionId(1), cxid: 1, zxid: Zxid(number), time: WallMs(number) };
        let kind = CreateKind::Plain { ephemeral: false };
        let path = path.into();
        let txn = Txn::Create { path, data: None, acl: AclList::OPEN, kind, with_stat: false, parent_cversion: -1 };
        data_tree.apply(&header, &txn);
    }
    let written = ringkeeper_storage::snapshot::write(dir.path(), &SnapshotSource::of(&data_tree, true), |_| {});
    text(&written.unwrap().path).to_owned()
}

#[test]
fn compare_takes_a_subtree() {
    let dir = Dir::new();
    let old = snapshot_with(&dir, ["/same", "/app", "/app/old"].map(str::to_owned));
    let new = snapshot_with(&dir, ["/same", "/app", "/app/new", "/application"].map(str::to_owned));
    let compare = |path, code| ends_with(code, snapshot_tool(&["compare", "--path", path, &old, &new]));
    assert_eq!(
        compare("/app", 1),
        "added /app/new (0 bytes)\nremoved /app/old (0 bytes)\n1 added, 1 removed, 0 changed, 1 the same\n"
    );
    assert_eq!(compare("/same", 0), "0 added, 0 removed, 0 changed, 1 the same\n");
    assert!(compare("/", 1).contains("added /application"));
    assert_eq!(compare("/absent", 2), "");
}

#[test]
fn compare_needs_the_memory_that_the_help_says() {
    let help = ends_with(0, snapshot_tool(&["--help"]));
    let (_, claim) = help.split_once("`compare` needs about ").unwrap();
    let claim: u64 = claim.split(' ').next().unwrap().parse().unwrap();
    let dir = Dir::new();
    let empty = snapshot_with(&dir, []);
    let peak_bytes = |znodes: u64| {
        let file = snapshot_with(&dir, (0..znodes).map(|number| format!("/{number:050}")));
        let mut child = snapshot_tool(&["compare", &file, &empty]).stdout(Stdio::piped()).spawn().unwrap();
        // It prints once it has read both files, and then waits for room in the pipe.
        child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        let status = fs::read_to_string(format!("/proc/{}/status", child.id())).unwrap();
        child.kill().and_then(|()| child.wait()).unwrap();
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
        1024 * peak.trim_end_matches("kB").trim().parse::<u64>().unwrap()
    };
    let each = (peak_bytes(120_000) - peak_bytes(20_000)) / 100_000;
    assert!(each.abs_diff(claim) < claim / 3, "{each} bytes for each znode");
}

#[test]
fn summary_lists_the_largest_znodes() {
    let server = Server::run(ADMIN);
    let sizes = [("/a", 0), ("/a/b", 1), ("/a/b/deep", 3000), ("/a/c", 2000), ("/other", 5000), ("/z", 2000)];
    write_all(&mut server.client(), sizes.map(|(path, bytes)| create(path, Some(&vec![0; bytes]))));
    snapshot(&admin_of(&server));
    let dir = server.log_dir();
    let summary = |words: &[&str]| ends_with(0, snapshot_tool(&[&["summary", text(&dir)], words].concat()));
    let znode = |path: &str, bytes: u64| json!({"path": path, "data_bytes": bytes});
    for at in [&[][..], &["--at", "last"]] {
        let rows = lines(&summary(&[&["--json", "--path", "/a", "--largest", "2"], at].concat()));
        assert_eq!(rows[0]["largest"], json!([znode("/a/b/deep", 3000), znode("/a/c", 2000)]));
        assert!(rows.iter().all(|row| row["descendants"].is_u64()), "each line is still a subtree");
    }
    let table = summary(&[]);
    let largest: Vec<&str> = table.split_once("largest znodes").unwrap().1.split_whitespace().collect();
    assert_eq!(largest.join(" "), "5000 /other 3000 /a/b/deep 2000 /a/c 2000 /z 1 /a/b");
    assert!(!summary(&["--largest", "0"]).contains("largest"));
    assert!(!summary(&["--apache"]).contains("deep"));
}

/// Ends a session with so many ephemerals of 500 bytes, and one with a single one. Returns the paths of the first.
fn end_sessions(server: &Server, ephemerals: usize) -> Vec<String> {
    let paths: Vec<String> = (0..ephemerals).map(|number| format!("/e{number:04}-{:x<494}", "")).collect();
    for paths in [&paths[..], &["/small".to_owned()]] {
        let mut owner = server.client();
        write_all(&mut owner, paths.iter().map(|path| create_ephemeral(path)));
        owner.call(&CLOSE_SESSION).ok();
    }
    paths
}

#[test]
fn dump_says_that_a_list_of_ephemerals_may_be_incomplete() {
    for (settings, ephemerals) in [("", 2200), ("jute.maxbuffer=20000\n", 50)] {
        let server = Server::run(&format!("ringkeeper.segmentBytes=16777216\n{settings}"));
        let paths = end_sessions(&server, ephemerals);
        let dir = server.log_dir();
        let dump = |words: &[&str]| {
            let said = run(log_tool(&[&["dump", text(&dir)], words].concat()));
            assert_eq!(said.code, Some(0), "{}", said.err);
            (said.out.lines().count(), said.err.matches("may be incomplete").count())
        };
        assert_eq!(dump(&["--path", &paths[0]]), (2, 0), "the list has this one");
        assert_eq!(dump(&["--path", &paths[ephemerals - 1]]), (1, 1));
        assert_eq!(dump(&["--type", "delete"]), (2, 1));
        assert_eq!(dump(&["--type", "create"]), (ephemerals + 1, 0));
        // The log may have lost the create of an ephemeral, so a list near the default limit is always suspect.
        assert_eq!(dump(&["--path", "/never"]), (0, usize::from(settings.is_empty())));
    }
}

#[test]
fn failed_writes_are_shown_by_path_and_error() {
    let mut ensemble = Ensemble::run(3, 0, ADMIN);
    let leader = ensemble.leader();
    let urls: Vec<String> = ensemble.servers.iter().map(|server| format!("http://{}", admin_of(server))).collect();
    let urls = urls.join(",");
    let address = ensemble.servers[0].address();
    let mut clients = [leader, (leader + 1) % 3].map(|index| ensemble.servers[index].client());
    let mut expected = Vec::new();
    for (client, top) in clients.iter_mut().zip(["/leader", "/follower"]) {
        client.call(&multi(&[create(top, None), create(&format!("{top}/lock"), None)])).ok();
        let session = client.session.to_string();
        expected.push([format!("{top}/lock"), "NODEEXISTS".to_owned(), session.clone()]);
        expected.push([format!("{top}/gone"), "NONODE".to_owned(), session]);
    }
    expected.sort();
    let failures = |words: &[&str]| {
        let (shown, _) = json_of(&address, &[&["top", "--admin", &urls, "--once", "-n", "10"], words].concat());
        let fields = |row: &Value| ["path", "name", "session"].map(|key| row[key].as_str().unwrap().to_owned());
        let mut rows: Vec<_> = shown["failures"].as_array().expect("a list").iter().map(fields).collect();
        rows.sort();
        rows
    };
    wait_for("the failures of both clients", || {
        for (client, top) in clients.iter_mut().zip(["/leader", "/follower"]) {
            client.call(&create(&format!("{top}/lock"), None));
            client.call(&multi(&[set(top, None), delete(&format!("{top}/gone"), -1), set(top, None)]));
        }
        (failures(&[]) == expected).then_some(())
    });
    assert_eq!(failures(&["--path", "/follower"]), expected[..2]);
    let text = done(&address, &["top", "--admin", &urls, "--once", "-n", "10"]);
    let table = text.split_once("\nFAILED WRITES ").unwrap_or_else(|| panic!("{text}")).1;
    assert!(table.lines().any(|line| line.starts_with("/leader/lock ") && line.contains(" NodeExists ")), "{text}");

    // An invalid path, whose names do not begin where those of a valid one would.
    wait_for("the invalid path", || {
        clients[0].call(&set("xé/a/b", None));
        (failures(&[]).len() > expected.len()).then_some(())
    });
}
