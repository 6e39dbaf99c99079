//! A server closes connections beyond `maxClientCnxns` without a byte. Each tool names that limit as a possible cause.

use std::io::Read as _;
use std::net::TcpListener;
use std::thread;
use std::time::Duration;

use ringkeeper_testkit::*;

use crate::tools::{Said, run};

/// A port that closes each connection, until the test ends. Without reading the request, that is usually a reset.
fn closing_port(reads: bool) -> String {
    // As over a network, the close is too late for an attempt that begins at the end of a tool's time.
    const ROUND_TRIP: Duration = Duration::from_millis(20);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut request = [0; 4096];
            drop(if reads { stream.read(&mut request) } else { stream.peek(&mut request) });
            thread::sleep(ROUND_TRIP);
        }
    });
    address
}

fn tool(program: &str, words: &[&str]) -> Said {
    let mut command = isolated_command(program_path(program));
    command.args(words);
    run(command)
}

#[test]
fn tools_name_the_limit_after_a_close_and_after_a_reset() {
    let dir = Dir::new();
    let ca = repository().join("tests/golden/tls/ca.pem").display().to_string();
    for address in [closing_port(true), closing_port(false)] {
        let port = address.rsplit(':').next().unwrap();
        let settings = format!("dataDir={}\nclientPortAddress=127.0.0.1\nclientPort={port}\n", dir.path().display());
        let config = dir.write("zoo.cfg", &settings).display().to_string();
        for (program, words) in [
            ("ringkeeper-cli", &["-server", &address, "ls", "/"][..]),
            ("ringkeeper-cli", &["-server", &address, "--ca", &ca, "ls", "/"]),
            ("ringkeeper-cli", &["-server", &address, "status"]),
            ("ringkeeper-cli", &["-server", &address, "compare", &address, &address]),
            ("ringkeeper-latency", &["--servers", &address, "--session-timeout", "3000"]),
            ("ringkeeper", &["status", &config]),
        ] {
            let Said { code, out, err } = tool(program, words);
            assert!(code != Some(0) && format!("{out}{err}").contains("maxClientCnxns"), "{words:?}:\n{out}{err}");
        }
    }
}

/// These commands ask the client port for the AdminServer, and then try the usual port. So the test has a network of
/// its own, where nothing listens there.
#[test]
fn commands_that_need_the_admin_server_name_the_limit() {
    require!(Need::Program("bash"), Need::Shell("unshare --map-root-user --net ip link set lo up"));
    const SCRIPT: &str = r#"
        ip link set lo up
        ringkeeper start-foreground "$1" >/dev/null 2>&1 &
        trap 'kill $!; wait' EXIT
        for _ in $(seq 200); do exec 3<>"/dev/tcp/${2/://}" && break; sleep 0.1; done 2>/dev/null
        for command in "top --once" events sessions watches bundle; do
            ringkeeper-cli -server "$2" $command 2>&1 | grep -q maxClientCnxns && echo "$command"
        done"#;
    let server = Server::new("maxClientCnxns=1\nnio.sessionlessCnxnTimeout=600000\n");
    let mut command = isolated_command("unshare");
    command
        .args(["--map-root-user", "--net", "bash", "-c", SCRIPT, "-"])
        .arg(server.config_path())
        .arg(server.address());
    command.env("PATH", search_path()).current_dir(server.dir.path());
    let Said { out, err, .. } = run(command);
    assert_eq!(out, "top --once\nevents\nsessions\nwatches\nbundle\n", "{err}");
}

#[test]
fn status_asks_the_local_socket_at_the_limit() {
    let server = Server::run("maxClientCnxns=1\n");
    let mut only = wait_for("the connection of the start to end", || {
        let wire = Wire::open(server.address().parse().unwrap(), &new_session(40_000), WAIT_TIMEOUT);
        wire.and_then(Wire::into_client).ok()
    });
    let config = server.config_path().display().to_string();
    wait_for("readiness", || (tool("ringkeeper", &["health", "ready", &config]).code == Some(0)).then_some(()));
    let Said { code, out, err } = tool("ringkeeper", &["status", &config]);
    assert!(code == Some(0) && out.ends_with("Mode: standalone\n") && err.contains("maxClientCnxns"), "{out}{err}");
    only.assert_alive();
}
