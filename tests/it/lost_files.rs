//! A standalone server does not serve past evidence of lost writes, and needs no operator without such evidence.

use std::fs;
use std::path::Path;

use ringkeeper_storage::log::segments;
use ringkeeper_testkit::*;

use crate::data_guard::accept_loss;
use crate::tools::{log_tool, run, text};

/// A server that was killed, with `/early` in a snapshot and `/late` only in the log. The segments have no aliases.
fn crashed() -> Server {
    let mut server = Server::run("");
    server.client().call(&create("/early", None)).ok();
    server.stop();
    server.start();
    server.client().call(&create("/late", None)).ok();
    kill(&mut server);
    server
}

/// An alias could stand in for a lost segment.
fn kill(server: &mut Server) {
    server.kill();
    segments::aliases::remove_second_names(&server.log_dir()).unwrap();
}

fn remove_all(dir: &Path, is_lost: impl Fn(&str) -> bool) {
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        if is_lost(&entry.file_name().to_string_lossy()) {
            fs::remove_file(entry.path()).unwrap();
        }
    }
}

#[track_caller]
fn assert_refused(server: &mut Server) {
    let check = program().arg("check-config").arg(server.config_path()).output().unwrap();
    assert_eq!(check.status.code(), Some(2), "{check:?}");
    assert_ne!(run(log_tool(&["verify", text(&server.log_dir())])).code, Some(0));
    let (code, said) = server.start_in_vain();
    assert!(code == Some(3) && said.contains("run: ringkeeper recover --accept-loss"), "{said}");
}

#[test]
fn each_kind_of_loss_stops_the_server_until_it_is_accepted() {
    let last_used = |server: &Server| segments::last_used(&server.log_dir()).unwrap().unwrap();
    let losses: [&dyn Fn(&mut Server); 4] = [
        &|server| fs::remove_file(last_used(server)).unwrap(),
        &|server| remove_all(&server.log_dir(), |name| name.starts_with("ringlog.")),
        // A backup script for Apache, on a file system without hard links.
        &|server| remove_all(&server.log_dir(), |name| !name.starts_with("snapshot.") && !name.starts_with("log.")),
        // The segment is no longer open.
        &|server| {
            server.start();
            kill(server);
            fs::remove_file(last_used(server)).unwrap();
        },
    ];
    for lose in losses {
        let mut server = crashed();
        lose(&mut server);
        server.dir.write("data/initialize", "");
        assert_refused(&mut server);
        assert!(accept_loss(&server, &[]).contains("Accepted"));
        for path in ["/first", "/second"] {
            server.start();
            assert_eq!(["/early", "/late"].map(|path| server.client().call(&exists(path, false)).err), [0, -101]);
            server.client().call(&create(path, None)).ok();
            kill(&mut server);
        }
        remove_all(&server.log_dir(), |name| name.starts_with("ringlog."));
        assert_refused(&mut server);
    }
}

#[test]
fn an_acceptance_counts_only_for_the_state_that_it_has_shown() {
    let mut server = crashed();
    fs::remove_file(segments::last_used(&server.log_dir()).unwrap().unwrap()).unwrap();
    accept_loss(&server, &[]);
    remove_all(&server.log_dir(), |name| name.starts_with("ringlog.") || name.starts_with("snapshot."));
    assert_eq!(server.start_in_vain().0, Some(3));
}

#[test]
fn the_snapshot_of_a_clean_stop_needs_no_log() {
    let mut server = crashed();
    assert!(accept_loss(&server, &[]).contains("Nothing"), "a crash loses nothing");
    server.start();
    server.stop();
    remove_all(&server.log_dir(), |name| name.starts_with("ringlog."));
    server.start();
    server.client().call(&exists("/late", false)).ok();
}
