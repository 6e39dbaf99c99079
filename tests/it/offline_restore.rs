//! `restore -o` ends the old history, unless it only seeds a member of a live ensemble.

use std::fs;
use std::path::Path;

use ringkeeper_core::tree::snapshot_format;
use ringkeeper_testkit::*;

use crate::tools::{run, snapshot_tool, text};

fn back_up(server: &Server) -> Dir {
    let backup = Dir::new();
    let said = run(snapshot_tool(&["backup", "-o", text(backup.path()), text(&server.dir.path().join("data"))]));
    assert_eq!(said.code, Some(0));
    backup
}

fn restore(server: &Server, backup: &Path) {
    let data = server.dir.path().join("data");
    if data.join("version-2").exists() {
        fs::remove_dir_all(data.join("version-2")).unwrap();
    }
    assert_eq!(run(snapshot_tool(&["restore", "-o", text(&data), text(backup)])).code, Some(0));
}

/// Three servers, a client that holds `/lock`, and a backup that has the lock but lacks `/late`.
fn with_backup() -> (Ensemble, Client, Dir) {
    let mut ensemble = Ensemble::run(3, 0, "");
    let leader = ensemble.leader();
    let mut holder = ensemble.servers[leader].client();
    holder.call(&create_ephemeral("/lock")).ok();
    holder.call(&create("/kept", Some(b""))).ok();
    holder.call(&create("/padding", None)).ok();
    let backup = back_up(&ensemble.servers[leader]);
    holder.call(&create("/late", Some(b""))).ok();
    ensemble.assert_everywhere("/late", Some(b""));
    (ensemble, holder, backup)
}

#[test]
fn a_restored_ensemble_has_no_old_session_and_later_zxids() {
    for restored in [3, 1] {
        let (mut ensemble, _holder, backup) = with_backup();
        // The backup does not know this epoch.
        ensemble.servers.iter_mut().for_each(Server::kill);
        ensemble.servers.iter_mut().for_each(Server::spawn);
        ensemble.wait_until_all_serve();
        let token = ensemble.servers[0].client().call(&create("/token", None)).zxid;
        ensemble.servers.iter_mut().for_each(Server::kill);
        ensemble.servers[..restored].iter().for_each(|server| restore(server, backup.path()));
        ensemble.servers[restored..].iter().for_each(|server| fs::remove_dir_all(server.log_dir()).unwrap());
        ensemble.servers[..2].iter_mut().for_each(Server::spawn);
        ensemble.wait_for_leader_among(&[0, 1]);
        ensemble.servers[2].spawn();
        ensemble.wait_until_all_serve();
        assert!(ensemble.servers[2].client().call(&create("/token", None)).zxid >> 32 > token >> 32);
        ensemble.assert_everywhere("/kept", Some(b""));
        ensemble.assert_everywhere("/lock", None);
        ensemble.assert_everywhere("/late", None);
    }
}

#[test]
fn a_seeded_member_changes_nothing_even_if_it_takes_part_in_an_election() {
    let (mut ensemble, _holder, backup) = with_backup();
    ensemble.servers.iter_mut().for_each(Server::kill);
    restore(&ensemble.servers[2], backup.path());
    ensemble.servers.iter_mut().rev().for_each(Server::spawn);
    ensemble.wait_until_all_serve();
    ensemble.assert_everywhere("/late", Some(b""));
    assert!(ensemble.servers[2].client().call(&create("/token", None)).zxid >> 32 < 100);
    assert!(ensemble.servers.iter().all(|server| !server.printed().contains("Beginning a new history")));
}

#[test]
fn a_standalone_server_ignores_a_forgotten_log_and_names_no_members() {
    let (_ensemble, mut holder, backup) = with_backup();
    let mut server = Server::new("");
    let log = server.dir.path().join("log");
    server.configure(&format!("dataLogDir={}\n", log.display()));
    for _ in 0..2 {
        restore(&server, backup.path());
        server.start();
        let mut client = server.client();
        assert_eq!(["/kept", "/lock"].map(|path| client.call(&exists(path, false)).err), [0, -101]);
        assert_eq!(client.call(&exists("/zookeeper/config", false)).stat().data_length, 0);
        assert!(client.call(&delete("/kept", -1)).zxid > holder.call(&set("/kept", None)).zxid);
        server.kill();
    }
    assert!(log.join("version-2/older-history.1").exists());
    server.start();
    assert_eq!(server.client().call(&exists("/kept", false)).err, -101, "a restart keeps the new history");
}

#[test]
fn a_standalone_server_on_a_members_files_names_no_members() {
    let (mut ensemble, ..) = with_backup();
    let server = &mut ensemble.servers[0];
    server.stop();
    server.configure("");
    crate::data_guard::accept_loss(server, &["--split"]);
    server.start();
    assert_eq!(server.client().call(&exists("/zookeeper/config", false)).stat().data_length, 0);
}

/// With the epoch of a new history, it would win the next election among Apache's servers.
#[test]
fn a_seeded_member_runs_standalone_only_on_purpose() {
    let (mut ensemble, _holder, backup) = with_backup();
    ensemble.servers.iter_mut().for_each(Server::kill);
    let new_log_dir = format!("dataLogDir={}\n", ensemble.servers[1].dir.path().join("log").display());
    for (server, settings) in ensemble.servers.iter_mut().zip(["", &new_log_dir]) {
        restore(server, backup.path());
        server.configure(settings);
        let (code, said) = server.start_in_vain();
        assert!(code == Some(3) && said.contains("--split"), "{said}");
        crate::data_guard::accept_loss(server, &["--split"]);
        server.start();
        assert_eq!(server.client().call(&exists("/lock", false)).err, -101);
    }
}

/// The image writes `myid` for a standalone server too. After the first restore, its epoch is no longer 0.
#[test]
fn a_standalone_server_with_an_id_restores_its_own_backups() {
    let mut server = Server::run("");
    server.dir.write("data/myid", "1");
    for _ in 0..2 {
        let backup = back_up(&server);
        server.kill();
        restore(&server, backup.path());
        server.start();
        assert!(server.client().call(&set("/", None)).zxid >> 32 > 0);
    }
}

/// `restored-1` has a standalone server's backup with an epoch above 0, and what `restore -o` has made of it.
#[test]
fn the_golden_restore_and_its_backup_need_no_operator() {
    let golden = repository().join("tests/golden/restored-1");
    let snapshot = fs::read(golden.join("version-2/snapshot.1e77cce00000003")).unwrap();
    assert!(snapshot_format::is_restored(snapshot.first_chunk().unwrap()));
    let mut server = Server::run("");
    server.dir.write("data/myid", "1");
    server.kill();
    let data = server.dir.path().join("data/version-2");
    fs::remove_dir_all(&data).unwrap();
    fs::create_dir(&data).unwrap();
    for file in fs::read_dir(golden.join("version-2")).unwrap().flatten() {
        fs::copy(file.path(), data.join(file.file_name())).unwrap();
    }
    server.start();
    assert!(server.client().call(&set("/kept", None)).zxid >> 32 > 0x1e7_7cce);

    server.kill();
    restore(&server, &golden.join("backup"));
    server.start();
    server.client().call(&exists("/kept", false)).ok();
}
