//! Other users of the machine can read no file with znode data. The group can, and the pid file stays public.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use ringkeeper_testkit::*;

const LOG: &str = "data/datalog/version-2";

fn mode(path: &Path) -> u32 {
    fs::metadata(path).expect("it exists").permissions().mode() & 0o7777
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).expect("it is ours");
}

/// A path and everything below it, without symbolic links.
fn below(top: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(top).into_iter().flatten().map(|entry| entry.expect("it is listed").path());
    entries.filter(|path| !path.is_symlink()).flat_map(|path| below(&path)).chain([top.to_owned()]).collect()
}

/// Gives everything the modes that Apache and release 0.7.0 leave.
fn open_to_all(top: &Path) {
    for path in below(top) {
        set_mode(&path, if path.is_dir() { 0o755 } else { 0o644 });
    }
}

#[track_caller]
fn assert_private(top: &Path) {
    for path in below(top) {
        // A running server renames its temporary files.
        let Ok(metadata) = fs::metadata(&path) else { continue };
        let expected = if metadata.is_dir() { 0o750 } else { 0o640 };
        assert_eq!(metadata.permissions().mode() & 0o777, expected, "{}", path.display());
    }
}

/// Runs a program with this umask in the server's directory.
#[track_caller]
fn run_with(umask: &str, server: &Server, program: &str, words: &[&str]) {
    let mut command = isolated_command("sh");
    command.args(["-c", &format!("umask {umask}; exec \"$@\""), "sh", &program_path(program)]).args(words);
    let output = command.current_dir(server.dir.path()).env("ZOO_LOG_DIR", "logs").output().expect("it can be run");
    assert!(output.status.success(), "{program} {words:?}: {output:?}");
}

fn server_with_data() -> Server {
    let mut server = Server::new("");
    server.prelude = "umask 022";
    server.set_log_dir("datalog");
    server.start();
    server.client().call(&create("/key", Some(b"secret"))).ok();
    server
}

#[test]
fn a_server_closes_its_new_files_and_those_of_an_earlier_release() {
    let mut server = server_with_data();
    server.stop();
    let dirs = [server.dir.path().join("data/version-2"), server.dir.path().join(LOG)];
    let outside = server.dir.write("outside", "");
    set_mode(&outside, 0o644);
    for dir in &dirs {
        assert_private(dir);
        fs::create_dir(dir.join("before-apache")).unwrap();
        fs::write(dir.join("before-apache/snapshot.1"), "secret").unwrap();
        symlink(&outside, dir.join("link")).unwrap();
        open_to_all(dir);
        // As the kubelet leaves it for `fsGroup`.
        set_mode(dir, 0o2755);
    }
    server.start();
    for dir in &dirs {
        assert_private(dir);
        assert_eq!(mode(dir), 0o2750);
    }
    assert_eq!(mode(&outside), 0o644);
}

#[test]
fn the_pid_file_stays_readable_and_the_server_log_does_not() {
    let server = Server::new("ringkeeper.runtime=epoll\n");
    run_with("022", &server, "ringkeeper", &["start", "./zoo.cfg"]);
    let modes = ["data", "data/zookeeper_server.pid"].map(|name| mode(&server.dir.path().join(name)) & 0o777);
    run_with("022", &server, "ringkeeper", &["stop", "./zoo.cfg"]);
    assert_eq!(modes, [0o755, 0o644]);
    assert_private(&below(&server.dir.path().join("logs"))[0]);
}

#[test]
fn the_tools_close_what_they_write() {
    let mut server = server_with_data();
    let (address, dir) = (server.address(), server.dir.path().to_owned());
    let commands: [(&str, &[&str], &str); 7] = [
        ("ringkeeper-cli", &["-server", &address, "export", "/key", "export.json"], "export.json"),
        ("ringkeeper-cli", &["-server", &address, "get", "/key", "-f", "value"], "value"),
        ("ringkeeper-snapshot", &["export", "--path", "/key", "-o", "past.json", "data"], "past.json"),
        ("ringkeeper-snapshot", &["backup", "-o", "backup", "data"], "backup"),
        ("ringkeeper-snapshot", &["restore", "-o", "restored", "backup"], "restored"),
        ("ringkeeper-log", &["convert", "--to", "apache", "--output", "converted", LOG], "converted"),
        ("ringkeeper-log", &["repair", "--yes", "--output", "repaired", "backup/log.1"], "repaired"),
    ];
    for (number, (program, words, output)) in commands.into_iter().enumerate() {
        run_with("022", &server, program, words);
        assert_private(&dir.join(output));
        open_to_all(&dir.join(output));
        // These three replace their file.
        if number < 3 {
            run_with("022", &server, program, words);
            assert_private(&dir.join(output));
        }
    }

    run_with("022", &server, "ringkeeper-snapshot", commands[3].1);
    assert_private(&dir.join("backup/log.1"));
    assert_eq!(mode(&dir.join("backup")), 0o755, "the directory may have other uses");
    run_with("077", &server, "ringkeeper-cli", &["-server", &address, "get", "/key", "-f", "strict"]);
    assert_eq!(mode(&dir.join("strict")), 0o600);

    server.kill();
    run_with("022", &server, "ringkeeper", &["prepare-apache", "./zoo.cfg"]);
    assert_private(&dir.join("data/version-2"));
    assert_private(&dir.join(LOG));
}
