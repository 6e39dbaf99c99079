//! The data directory of a running server: scripts copy it, operators delete it, and its disk fills up.

use std::fs;
use std::path::{Path, PathBuf};

use ringkeeper_storage::directory::DataDirs;
use ringkeeper_storage::log::apache_log;
use ringkeeper_storage::log::segments::{self, aliases};
use ringkeeper_storage::open::{self, Options};
use ringkeeper_storage::snapshot;
use ringkeeper_testkit::*;
use rustix::process::{Signal, kill_process};

use crate::history_model::small_disk::{MOUNTS, SmallDisk, with_own_mounts};
use crate::tools::{ends_with, log_tool, run, snapshot_tool, text};

pub fn is_for_apaches_script(file: &Path) -> bool {
    let name = file.file_name().unwrap().to_string_lossy();
    name.starts_with("snapshot.") || name.starts_with("log.")
}

/// Waits until the pattern `log.*` matches the whole log.
pub fn wait_for_aliases(log_dir: &Path) {
    wait_for("aliases", || {
        let current = segments::last_used(log_dir).unwrap();
        let all = segments::list(log_dir).unwrap();
        let (last, _) = all.iter().find(|(_, path)| current.as_ref().is_none_or(|current| current == path))?;
        aliases::path(log_dir, *last).exists().then_some(())
    });
}

/// Removes the log of a server that does not run, under all its names.
pub fn remove_segments(log_dir: &Path) {
    let sequences: Vec<u64> = segments::list(log_dir).unwrap().into_iter().map(|(sequence, _)| sequence).collect();
    aliases::remove_second_names(log_dir).unwrap();
    segments::remove(log_dir, &sequences).unwrap();
}

fn files_in(dir: &Path) -> Vec<PathBuf> {
    let mut files: Vec<PathBuf> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    files
}

/// A server that has not started, with copies of these files. Calls `after` with each.
fn with_copies(files: impl IntoIterator<Item = PathBuf>, mut after: impl FnMut(&Path)) -> Server {
    let copy = Server::new("");
    fs::create_dir_all(copy.log_dir()).unwrap();
    for file in files {
        // A running server renames its temporary files.
        let _ = fs::copy(&file, copy.log_dir().join(file.file_name().unwrap()));
        after(&file);
    }
    copy
}

fn copy_as_for_apache(server: &Server) -> Server {
    wait_for_aliases(&server.log_dir());
    with_copies(files_in(&server.log_dir()).into_iter().filter(|file| is_for_apaches_script(file)), |_| {})
}

fn fill_segments(client: &mut Client, count: usize) {
    for _ in 0..11 * count {
        client.call(&set("/", Some(&[7; 100_000]))).ok();
    }
}

fn data_dir(server: &Server) -> PathBuf {
    server.dir.path().join("data")
}

#[track_caller]
fn assert_starts_with(server: &mut Server, path: &str) {
    ends_with(0, snapshot_tool(&["export", "--path", path, text(&data_dir(server))]));
    server.start();
    server.client().call(&exists(path, false)).ok();
}

#[test]
fn a_backup_script_for_apache_gets_the_writes_since_the_last_snapshot() {
    let server = Server::run("");
    let mut client = server.client();
    fill_segments(&mut client, 2);
    client.call(&create("/last", None)).ok();
    let mut copy = copy_as_for_apache(&server);

    let mut restored = Server::new("");
    ends_with(0, snapshot_tool(&["restore", "-o", text(&data_dir(&restored)), text(&data_dir(&copy))]));
    restored.start();
    restored.client().call(&exists("/last", false)).ok();
    for _ in 0..2 {
        assert_starts_with(&mut copy, "/last");
        copy.kill();
    }

    // A clean-up job for Apache removes only the aliases.
    for (sequence, _) in segments::list(&server.log_dir()).unwrap() {
        let _ = fs::remove_file(aliases::path(&server.log_dir(), sequence));
    }
    wait_for("the first alias", || aliases::path(&server.log_dir(), 1).exists().then_some(()));
    let converted = copy_as_for_apache(&server);
    let prepared = program().arg("prepare-apache").arg(converted.config_path()).output().unwrap();
    assert!(prepared.status.success(), "{prepared:?}");
    let files = files_in(&converted.log_dir()).into_iter().filter(|file| is_for_apaches_script(file));
    let mut as_apache = with_copies(files, |file| assert!(!text(file).contains("needs-prepare-apache")));
    assert_starts_with(&mut as_apache, "/last");
}

#[test]
fn a_torn_copy_is_refused_with_its_cause_and_the_way_to_its_intact_part() {
    let server = Server::run("");
    let mut client = server.client();
    client.call(&create("/before", None)).ok();
    let last = client.call(&exists("/before", false)).stat().czxid;
    wait_for("spares", || segments::path(&server.log_dir(), 3).exists().then_some(()));
    wait_for_aliases(&server.log_dir());
    let mut copy = with_copies(files_in(&server.log_dir()), |file| {
        if file == segments::path(&server.log_dir(), 1) {
            fill_segments(&mut client, 1);
        }
    });
    let restored = Server::new("");
    let restore =
        |at: &str| snapshot_tool(&["restore", "--at", at, "-o", text(&data_dir(&restored)), text(&data_dir(&copy))]);
    let said = run(restore("last")).err;
    assert!(said.contains("copy of a running server") && said.contains(&format!("--at {last:#x}")), "{said}");
    ends_with(0, restore(&format!("{last:#x}")));

    let (code, said) = copy.start_in_vain();
    assert_eq!(code, Some(3), "{said}");
    assert!(said.contains("copy of a running server") && said.contains("ringkeeper-log repair"), "{said}");
    ends_with(0, log_tool(&["repair", "--yes", text(&copy.log_dir())]));
    copy.start();
    copy.client().call(&exists("/before", false)).ok();
}

/// `kept-1` is from a release without aliases. `names-1` has a copy with them, and a server that has replaced Apache.
#[test]
fn the_files_of_each_release_open_and_get_aliases() {
    for golden in ["kept-1/version-2", "names-1/copy", "names-1/stopped"] {
        let golden = repository().join("tests/golden").join(golden);
        let expected = open::inspect(&DataDirs::same(&golden), &Options::default()).unwrap().state;
        let is_history = |file: &PathBuf| is_for_apaches_script(file) || text(file).contains("/ringlog.");
        let mut server = with_copies(files_in(&golden).into_iter().filter(is_history), |_| {});
        assert!(expected.log.end.zxid.0 > 1, "{golden:?} has a log");
        server.start();
        server.client().call(&create("/new", None)).ok();
        let mut copy = copy_as_for_apache(&server);
        let at = expected.last().to_string();
        ends_with(0, snapshot_tool(&["at", &at, text(&data_dir(&copy))]));
        assert_starts_with(&mut copy, "/new");
    }
}

#[test]
fn after_a_stop_only_the_tools_find_apaches_old_logs() {
    let mut server = with_copies(files_in(&repository().join("tests/golden/apache-3.9")), |_| {});
    server.start();
    server.client().call(&create("/new", None)).ok();
    server.stop();
    let logs = apache_log::list(&server.log_dir()).unwrap();
    assert!(logs.len() > 1 && logs.iter().all(|log| text(&log.path).contains("/log.old.")), "{logs:?}");
    assert!(!files_in(&server.log_dir()).iter().any(|file| aliases::is_alias(file)));
    ends_with(0, snapshot_tool(&["at", "0x10", text(&data_dir(&server))]));
}

/// The server cannot create files meanwhile.
fn delete_data_dir(server: &Server) {
    server.freeze();
    fs::remove_dir_all(data_dir(server)).unwrap();
    server.thaw();
}

#[test]
fn a_server_saves_its_tree_if_its_directory_is_deleted() {
    let mut server = Server::run("");
    server.client().call(&create("/a", None)).ok();
    delete_data_dir(&server);
    server.stop();
    assert_starts_with(&mut server, "/a");

    server.client().call(&create("/b", None)).ok();
    delete_data_dir(&server);
    wait_for("the small files", || server.log_dir().join("sessionIds").exists().then_some(()));
    let second = program().arg("prepare-apache").arg(server.config_path()).output().unwrap();
    assert!(String::from_utf8_lossy(&second.stderr).contains("in use"), "{second:?}");
    server.client().call(&create("/c", None)).ok();
    server.stop();
    assert_starts_with(&mut server, "/b");
    server.client().call(&exists("/c", false)).ok();
}

#[test]
fn members_save_their_ids_and_epochs_too() {
    let mut ensemble = Ensemble::run(3, 0, "");
    ensemble.servers[0].client().call(&create("/a", Some(b"x"))).ok();
    ensemble.assert_everywhere("/a", Some(b"x"));
    for server in &ensemble.servers {
        let read = || ["myid", "version-2/acceptedEpoch"].map(|name| fs::read(data_dir(server).join(name)).ok());
        let before = read();
        delete_data_dir(server);
        wait_for("the small files", || (read() == before).then_some(()));
    }
    ensemble.servers.iter_mut().for_each(Server::stop);
    ensemble.servers.iter_mut().for_each(Server::spawn);
    ensemble.wait_until_all_serve();
    ensemble.assert_everywhere("/a", Some(b"x"));
}

#[test]
fn nothing_is_written_into_the_mount_point_of_a_volume_that_has_gone() {
    require!(MOUNTS);
    with_own_mounts(|| {
        for mount_point in ["data", "data/version-2"] {
            let mut server = Server::new("");
            let mount_point = server.dir.path().join(mount_point);
            let disk = SmallDisk::mount(&mount_point);
            server.start();
            server.client().call(&create("/a", None)).ok();
            wait_for("spares", || segments::path(&server.log_dir(), 3).exists().then_some(()));
            drop(disk);
            wait_for("the error", || server.printed().contains(" is gone. Mount it").then_some(()));
            let _ = kill_process(server.pid(), Signal::TERM);
            assert_eq!(server.wait_for_end(), Some(1), "{}", server.printed());
            let written = files_in(&mount_point);
            assert!(written.is_empty(), "{written:?}");
        }
    });
}

#[test]
fn old_snapshots_give_way_before_the_restore_window() {
    require!(MOUNTS);
    with_own_mounts(|| {
        let mut server = Server::new("snapCount=10\nringkeeper.logRetentionBytes=20000000\n");
        let _disk = SmallDisk::mount(&data_dir(&server));
        server.start();
        let mut client = server.client();
        client.call(&create("/large", Some(&vec![7; 1_000_000]))).ok();
        let created = client.call(&exists("/large", false)).stat().czxid;
        // These take more than the whole disk.
        wait_for("snapshots", || {
            client.call(&set("/", None)).ok();
            (server.printed().matches("Snapshot taken").count() > 55).then_some(())
        });
        let said = server.printed();
        assert!(said.contains("removes snapshots beyond") && !said.contains(" ERROR "), "{said}");
        ends_with(0, snapshot_tool(&["at", &created.to_string(), text(&data_dir(&server))]));
        server.kill();
    });
}

#[test]
fn an_automatic_purge_does_not_shorten_the_restore_window() {
    let settings = "snapCount=10\nautopurge.purgeInterval=1s\nringkeeper.logRetentionBytes=100000000\n";
    let mut server = Server::run(&format!("{settings}4lw.commands.whitelist=*\n"));
    let mut client = server.client();
    client.call(&create("/secret", None)).ok();
    let created = client.call(&exists("/secret", false)).stat().czxid.to_string();
    client.call(&delete("/secret", -1)).ok();
    wait_for("the window at this rate", || {
        fill_segments(&mut client, 1);
        let mut cli = isolated_command(program_path("ringkeeper-cli"));
        let said = cli.args(["-server", &server.address(), "status"]).output().unwrap().stdout;
        String::from_utf8_lossy(&said).contains(" at this rate").then_some(())
    });
    wait_for("snapshots", || {
        client.call(&set("/", None)).ok();
        (server.printed().matches("Snapshot taken").count() > 12).then_some(())
    });
    wait_for("a purge", || (snapshot::list(&server.log_dir()).unwrap().len() <= 7).then_some(()));
    server.stop();
    server.start();
    let data = data_dir(&server);
    let export = || snapshot_tool(&["export", "--at", &created, "--path", "/secret", text(&data)]);
    ends_with(0, export());

    // The manual's steps to erase old data.
    server.stop();
    let newest = snapshot::newest(&server.log_dir()).unwrap().unwrap().path;
    for file in files_in(&server.log_dir()).into_iter().filter(|file| *file != newest) {
        fs::remove_file(file).unwrap();
    }
    server.start();
    assert_eq!(server.client().call(&get("/", false)).data().1.num_children, 1);
    ends_with(2, export());
}

#[test]
fn a_copy_across_a_stop_is_refused_without_the_last_snapshot() {
    let mut server = Server::run("");
    server.client().call(&create("/first", None)).ok();
    server.stop();
    server.start();
    server.client().call(&create("/last", None)).ok();
    let named = |server: &Server, prefix: &str| {
        let mut files = files_in(&server.log_dir());
        files.retain(|file| file.file_name().unwrap().to_string_lossy().starts_with(prefix));
        files
    };
    let snapshots = named(&server, "snapshot.");
    server.stop();
    let mut copy = with_copies(snapshots.into_iter().chain(named(&server, "log.")), |_| {});
    let verified = run(snapshot_tool(&["verify", text(&data_dir(&copy))]));
    assert!(verified.code == Some(1) && verified.err.contains("copy of a running server"), "{}", verified.err);
    ends_with(2, snapshot_tool(&["restore", "-o", text(&copy.dir.path().join("restored")), text(&data_dir(&copy))]));
    let (code, said) = copy.start_in_vain();
    assert!(code == Some(3) && said.contains("copy of a running server") && said.contains("--accept-loss"), "{said}");
}

#[test]
fn a_copy_of_the_whole_directory_needs_no_snapshot_that_was_taken_meanwhile() {
    let server = Server::run("snapCount=20\n");
    let mut client = server.client();
    client.call(&create("/before", None)).ok();
    wait_for("spares", || segments::path(&server.log_dir(), 3).exists().then_some(()));
    wait_for_aliases(&server.log_dir());
    let listed = files_in(&server.log_dir());
    let marker = || fs::read_to_string(server.log_dir().join("recoveryBase")).unwrap_or_default();
    let before = marker();
    wait_for("a later snapshot", || {
        client.call(&set("/before", None)).ok();
        (marker().lines().next() != before.lines().next()).then_some(())
    });
    // In this order, the log reaches the snapshot that the marker names.
    let (segments, others): (Vec<_>, Vec<_>) = listed.into_iter().partition(|file| text(file).contains("ringlog."));
    assert_starts_with(&mut with_copies(others.into_iter().chain(segments), |_| {}), "/before");
}

#[test]
fn an_older_copy_that_is_put_back_after_a_crash_is_not_undone_by_the_log() {
    let mut server = Server::run("");
    server.client().call(&create("/before", None)).ok();
    let copy = copy_as_for_apache(&server);
    server.client().call(&create("/mistake", None)).ok();
    server.kill();
    for file in files_in(&server.log_dir()).iter().filter(|file| is_for_apaches_script(file)) {
        fs::remove_file(file).unwrap();
    }
    // The times of files have the resolution of the kernel's tick.
    std::thread::sleep(std::time::Duration::from_millis(20));
    for file in files_in(&copy.log_dir()) {
        fs::copy(&file, server.log_dir().join(file.file_name().unwrap())).unwrap();
    }
    let (code, said) = server.start_in_vain();
    assert!(code == Some(3) && said.contains("move ringlog.* to another directory"), "{said}");
    let said = ends_with(1, log_tool(&["verify", text(&server.log_dir())]));
    assert!(said.contains("move ringlog.* to another directory"), "{said}");
    for file in files_in(&server.log_dir()).iter().filter(|file| text(file).contains("/ringlog.")) {
        fs::remove_file(file).unwrap();
    }
    crate::data_guard::accept_loss(&server, &[]);
    server.start();
    assert_eq!(["/before", "/mistake"].map(|path| server.client().call(&exists(path, false)).err), [0, -101]);
}

#[test]
fn a_copy_of_the_data_directory_does_not_read_the_log_of_its_original() {
    let mut server = Server::new("");
    let log = server.dir.path().join("log");
    server.configure(&format!("dataLogDir={}\n", log.display()));
    server.start();
    server.client().call(&create("/first", None)).ok();
    let copy = with_copies(files_in(&data_dir(&server).join("version-2")), |_| {});
    server.client().call(&create("/mistake", None)).ok();
    let export = |dir: &Path| run(snapshot_tool(&["export", text(dir)]));
    let of_copy = export(&data_dir(&copy));
    assert!(of_copy.code != Some(0) && !of_copy.out.contains("/mistake"), "{}{}", of_copy.out, of_copy.err);
    server.kill();
    let moved = server.dir.path().join("moved");
    fs::rename(data_dir(&server), &moved).unwrap();
    assert!(export(&moved).out.contains("/mistake"), "a directory that was moved keeps its log");
}
