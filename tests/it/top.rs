//! `ringkeeper-cli top`: activity by client and path, from AdminServers.

use std::fs::{self, File};
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener, TcpStream};
use std::process::Child;
use std::process::{Output, Stdio};

use ringkeeper_testkit::*;
use rustix::net::{AddressFamily, SocketType, bind, listen, socket};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::admin_snapshots::{ADMIN, admin_of};

fn top(arguments: &[&str]) -> Output {
    let mut command = isolated_command(program_path("ringkeeper-cli"));
    command.arg("top").args(arguments).stdin(Stdio::null()).output().expect("it can be run")
}

/// The row of a list with this value.
fn row<'a>(shown: &'a Value, list: &str, key: &str, value: &str) -> Option<&'a Value> {
    shown[list].as_array()?.iter().find(|row| row[key] == value)
}

#[test]
fn reads_and_writes_are_shown_by_path_session_and_address() {
    let ensemble = Ensemble::run(3, 0, ADMIN);
    let urls: Vec<String> = ensemble.servers.iter().map(|server| format!("http://{}", admin_of(server))).collect();
    let urls = urls.join(",");
    let (mut writer, mut reader) = (ensemble.servers[0].client(), ensemble.servers[1].client());
    for path in ["/app", "/app/written", "/app/read"] {
        writer.call(&create(path, Some(b"x"))).ok();
    }
    reader.call(&sync("/app")).ok();
    let [writes, reads] = [&writer.session, &reader.session].map(|session| session.to_string());
    // The program shows only the last seconds.
    let mut load = || {
        for _ in 0..20 {
            writer.call(&set("/app/written", Some(b"y"))).ok();
            reader.call(&get("/app/read", false)).ok();
        }
    };
    let shown = wait_for("both clients to be shown", || {
        load();
        let Output { status, stdout, stderr } =
            top(&["--admin", &urls, "--path", "/app", "--sort", "reads", "--once", "--json"]);
        assert!(status.success(), "{}", String::from_utf8_lossy(&stderr));
        let shown: Value = serde_json::from_slice(&stdout).expect("JSON");
        let rate = |row: Option<&Value>, key: &str| row.and_then(|row| row[key].as_f64()).unwrap_or(0.0);
        let is_writing = rate(row(&shown, "sessions", "session", &writes), "writes_per_second") > 0.0;
        let is_reading = rate(row(&shown, "sessions", "session", &reads), "reads_per_second") > 0.0;
        // The address comes later, with a tick of the client's shard.
        let has_address = row(&shown, "sessions", "session", &writes).is_some_and(|row| row["address"] != "");
        (is_writing && is_reading && has_address).then_some(shown)
    });
    let writer = row(&shown, "sessions", "session", &writes).expect("it is there");
    assert_eq!((&writer["path"], &writer["address"]), (&"/app/written".into(), &"127.0.0.1".into()));
    assert_eq!(shown["paths"][0]["path"], "/app/read");
    assert!(row(&shown, "addresses", "address", "127.0.0.1").is_some(), "{shown}");

    // A server that does not answer is named.
    let text = wait_for("the path to be shown", || {
        load();
        let Output { stdout, .. } = top(&["--admin", &format!("{urls},http://127.0.0.1:1"), "--once"]);
        Some(String::from_utf8(stdout).expect("text")).filter(|text| text.contains("\n/app "))
    });
    for expected in ["writes and ", "\nADDRESS ", "\nhttp://127.0.0.1:1: Connection refused"] {
        assert!(text.contains(expected), "no {expected:?} in\n{text}");
    }

    // In a terminal, with one key to change the order and one to quit.
    require!(Need::Program("script"));
    let command = format!("'{}' top --admin {urls} -n 1", program_path("ringkeeper-cli"));
    let dir = Dir::new();
    let screen = dir.path().join("screen");
    let mut terminal = isolated_command("script");
    terminal.args(["-qec", &command, "/dev/null"]).stdin(Stdio::piped());
    let mut terminal =
        terminal.stdout(File::create(&screen).expect("it can be made")).spawn().expect("it is installed");
    let shown = || String::from_utf8_lossy(&fs::read(&screen).expect("it is there")).into_owned();
    let mut keys = terminal.stdin.take().expect("a pipe");
    keys.write_all(b"r").expect("it reads");
    wait_for("the path on the screen", || {
        load();
        shown().contains("/app ").then_some(())
    });
    keys.write_all(b"q").expect("it reads");
    assert!(terminal.wait().expect("it ends").success(), "{}", shown());
    assert!(shown().contains("sort by w writes") && shown().ends_with("\x1b[?1049l"), "{:?}", shown());
}

#[test]
fn a_path_that_is_not_counted_has_no_rates() {
    let server = Server::run(ADMIN);
    let url = format!("http://{}", admin_of(&server));
    let mut client = server.client();
    for path in ["/a", "/a/b", "/a/b/c", "/a/b/c/d", "/a/b/c/d/e"] {
        client.call(&create(path, None)).ok();
    }
    let printed = |words: &[&str]| {
        let Output { stdout, stderr, .. } = top(&[&["--admin", &url, "--once"], words].concat());
        String::from_utf8([stdout, stderr].concat()).unwrap()
    };
    let text = printed(&["--path", "/a/b/c/d/e"]);
    assert!(text.starts_with("Servers count reads and writes only") && text.lines().count() == 1, "{text}");
    let shown: Value = serde_json::from_str(&printed(&["--path", "/a/b/c/d/e", "--json"])).unwrap();
    assert_eq!([&shown["writes_per_second"], &shown["reads_per_second"]], [&Value::Null; 2]);
    assert!(printed(&["--path", "/a/b/c/d"]).contains(" writes and 0 reads"));
    for pattern in ["/a/*", "/a/*/c"] {
        let text = printed(&["--path", pattern]);
        assert!(text.contains("--path takes no patterns"), "{text}");
    }
}

/// Its host is down, or the server hangs.
#[test]
fn a_server_that_does_not_answer_delays_nothing() {
    // The system accepts one connection, and ignores all others.
    let socket = socket(AddressFamily::INET, SocketType::STREAM, None).expect("a descriptor is free");
    bind(&socket, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0)).expect("a port is free");
    listen(&socket, 0).expect("it is bound");
    let listener = TcpListener::from(socket);
    let address = listener.local_addr().expect("it is bound");
    let first = TcpStream::connect(address).expect("it listens");
    let url = format!("http://{address}");
    let mut once = isolated_command(program_path("ringkeeper-cli"));
    let mut once = once.args(["top", "--admin", &url, "--once"]).stderr(Stdio::null()).spawn().expect("it can be run");
    // Without a timeout of its own, it would wait until the kernel gives up, which takes longer than this wait.
    assert_eq!(wait_for("the end", || once.try_wait().expect("it is our child")).code(), Some(1));
    drop((next_connection(&listener), first));

    // Accepted, and never answered completely.
    require!(Need::Program("script"));

    let program = program_path("ringkeeper-cli");
    let mut terminal = isolated_command("script");
    terminal.args(["-qec", &format!("'{program}' top --admin {url}"), "/dev/null"]).stdout(Stdio::null());
    let mut terminal = terminal.stdin(Stdio::piped()).spawn().expect("util-linux is there");
    let asked = next_connection(&listener);
    terminal.stdin.take().expect("a pipe").write_all(b"q").expect("it reads");
    assert_eq!(exit_code_during_answer(&mut terminal, asked), Some(0));
    let mut stream = isolated_command(program).args(["--json", "top", "--admin", &url]).spawn().expect("it can be run");
    let asked = next_connection(&listener);
    kill_process(Pid::from_child(&stream), Signal::INT).expect("it runs");
    assert_eq!(exit_code_during_answer(&mut stream, asked), Some(0));
}

/// Waits for the end of a program, while its request gets an answer that neither ends nor pauses.
#[track_caller]
fn exit_code_during_answer(program: &mut Child, mut request: TcpStream) -> Option<i32> {
    // The program may have closed the connection already.
    let _ = request.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 1000000\r\n\r\n");
    let status = wait_for("the end", || {
        let _ = request.write_all(b" ");
        program.try_wait().expect("it is our child")
    });
    status.code()
}

#[test]
fn unavailable_metrics_are_explained() {
    let port = Port::free();
    let nobody = format!("http://127.0.0.1:{}", port.number);
    for (arguments, expected) in [
        (
            &["--admin", &nobody, "--once"][..],
            "Is its AdminServer off, or only on its loopback? --admin names another address",
        ),
        (&["--admin", &nobody], "this needs a terminal: add --once, or --json"),
        (&["--path", "app", "--once"], "a path begins with /"),
        (&["--sort", "names"], "[possible values: writes, reads, bytes]"),
    ] {
        let Output { status, stderr, .. } = top(arguments);
        let said = String::from_utf8_lossy(&stderr);
        assert!(status.code() == Some(1) && said.contains(expected), "{arguments:?}: {status} {said}");
    }
}
