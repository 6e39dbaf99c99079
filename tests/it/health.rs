//! Health checks of containers, by HTTP and by exit codes.

use std::fs;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::process::{Child, Stdio};
use std::time::Duration;

use ringkeeper_testkit::*;

use super::http::{asked, port_in};

/// Status and text of `GET /health/<probe>`. Checks that `ringkeeper health <probe>` gives the same result.
fn health(server: &Server, probe: &str) -> (bool, String) {
    let address = port_in(&server.printed(), "Started AdminServer on address 127.0.0.1, port ");
    let (head, line) = asked(&address, &format!("GET /health/{probe}"));
    let is_yes = head.starts_with("HTTP/1.1 200 ");
    assert!(is_yes || head.starts_with("HTTP/1.1 503 "), "{head}");
    assert_eq!(by_exit_code(server, probe), (Some(if is_yes { 0 } else { 1 }), line.clone()));
    (is_yes, line.trim_end().to_owned())
}

fn by_exit_code(server: &Server, probe: &str) -> (Option<i32>, String) {
    let output = program().args(["health", probe]).arg(server.config_path()).output().expect("it runs");
    (output.status.code(), String::from_utf8(output.stdout).expect("text"))
}

#[test]
fn a_server_is_ready_once_there_is_a_leader() {
    let settings = "admin.enableServer=true\nadmin.serverAddress=127.0.0.1\nadmin.serverPort=0\n";
    let mut ensemble = Ensemble::new(3, 0, settings);
    let none = format!("no server uses {}/data\n", ensemble.servers[0].dir.path().display());
    assert_eq!(by_exit_code(&ensemble.servers[0], "live"), (Some(1), none));
    ensemble.servers[0].spawn();
    let alone = &ensemble.servers[0];
    wait_for("the data to be loaded", || (by_exit_code(alone, "started").0 == Some(0)).then_some(()));
    assert_eq!(health(alone, "live"), (true, "live".to_owned()));
    assert_eq!(health(alone, "started"), (true, "started".to_owned()));
    assert_eq!(health(alone, "ready"), (false, "there is no leader: the server looks for one".to_owned()));
    ensemble.servers[1..].iter_mut().for_each(Server::spawn);
    ensemble.wait_until_all_serve();
    let leader = ensemble.leader();
    for (index, server) in ensemble.servers.iter().enumerate() {
        let role = if index == leader { "leader" } else { "follower" };
        wait_for("the server to be ready", || (by_exit_code(server, "ready").0 == Some(0)).then_some(()));
        assert_eq!(health(server, "ready"), (true, format!("ready: {role}")));
    }
    let server = &ensemble.servers[0];
    let address = port_in(&server.printed(), "Started AdminServer on address 127.0.0.1, port ");
    assert!(asked(&address, "GET /health/well").0.starts_with("HTTP/1.1 404 "));
    assert!(asked(&address, "POST /health/live").0.starts_with("HTTP/1.1 405 "));
}

/// Works without an AdminServer, and if the data directory has another path.
#[test]
fn health_needs_no_port() {
    let server = Server::run("admin.enableServer=false\n");
    // The server updates its health state within 100 ms.
    let ready = (Some(0), "ready: standalone\n".to_owned());
    wait_for("the server to be ready", || (by_exit_code(&server, "ready") == ready).then_some(()));
    let link = server.dir.path().join("link");
    std::os::unix::fs::symlink(server.dir.path().join("data"), &link).expect("it can be made");
    let text = fs::read_to_string(server.config_path()).expect("it is there");
    let renamed = text.replace("/data\n", "/link\n");
    assert_ne!(text, renamed);
    let config = server.dir.write("link.cfg", &renamed);
    assert_eq!(program().args(["health", "ready"]).arg(config).output().expect("it runs").status.code(), Some(0));
}

/// Each of them would hold the answer up for as long as a probe waits.
#[test]
fn silent_probes_do_not_delay_others() {
    let server = Server::run("admin.enableServer=false\n");
    let dir = fs::metadata(server.dir.path().join("data")).expect("it is there");
    let name = SocketAddr::from_abstract_name(format!("ringkeeper-health-{:x}-{:x}", dir.dev(), dir.ino()));
    let silent = || UnixStream::connect_addr(name.as_ref().expect("it is short")).expect("the server listens");
    let _silent = [silent(), silent(), silent()];
    assert_eq!(by_exit_code(&server, "live"), (Some(0), "live\n".to_owned()));
}

/// Stops the thread in the first argument with `PTRACE_SEIZE` and `PTRACE_INTERRUPT`, until standard input ends.
const STOP_THREAD: &str = "
import ctypes, sys
ptrace, thread = ctypes.CDLL(None).ptrace, int(sys.argv[1])
assert ptrace(0x4206, thread, None, None) == 0 == ptrace(0x4207, thread, None, None)
sys.stdin.read()";

/// Stops the thread of a shard, as if it hung, until the input of the returned process is closed.
fn stop_shard(server: &Server, name: &str) -> Child {
    let tasks = fs::read_dir(format!("/proc/{}/task", server.pid().as_raw_nonzero())).expect("it runs").flatten();
    let is_named = |task: &fs::DirEntry| fs::read_to_string(task.path().join("comm")).is_ok_and(|it| it.trim() == name);
    // Its helper threads have the same name, and follow it.
    let thread = tasks.into_iter().find(is_named).expect("the shard has a thread").file_name();
    isolated_command("python3").args(["-c", STOP_THREAD]).arg(thread).stdin(Stdio::piped()).spawn().expect("it runs")
}

/// `live` reads the same heartbeats, and only waits longer.
#[test]
fn a_server_is_not_ready_while_its_election_or_broadcast_thread_hangs() {
    require!(Need::Program("python3"));
    // A process may trace its siblings only as root.
    require!(Need::Shell("test $(id -u) = 0"));
    // With more client shards than cores, the broadcast has a thread of its own.
    let mut ensemble = Ensemble::run(3, 0, "ringkeeper.cores=0\nringkeeper.clientShards=2\n");
    let leader = ensemble.leader();
    let followers = [1, 2].map(|offset| &ensemble.servers[(leader + offset) % 3]);
    let stoppers = [stop_shard(followers[0], "election"), stop_shard(followers[1], "broadcast")];
    for (server, thread) in followers.into_iter().zip(["elections", "followers and observers"]) {
        let hangs = (Some(1), format!("the thread for {thread} does not answer\n"));
        wait_for("the probe to fail", || {
            std::thread::sleep(Duration::from_millis(250));
            (by_exit_code(server, "ready") == hangs).then_some(())
        });
    }
    for mut stopper in stoppers {
        drop(stopper.stdin.take());
        assert!(stopper.wait().expect("it was started").success());
    }
    for server in followers {
        wait_for("the server to be ready", || (by_exit_code(server, "ready").0 == Some(0)).then_some(()));
    }
}
