//! The shell against a real server: commands that Apache's shell does not have, and lost connections.
//! (`tests/clients/shells.sh` compares the other output with Apache's.)

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::ops::ControlFlow::{Break, Continue};
use std::os::unix::fs::{FileTypeExt as _, symlink};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, ChildStdout, Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::Instant;

use ringkeeper_testkit::*;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::admin_snapshots::{ADMIN, admin_of};
use crate::observers::metric;
use crate::scripts::copy_scripts;

pub fn shell(server: &str) -> Command {
    let mut command = isolated_command(program_path("ringkeeper-cli"));
    command.env("RINGKEEPER_CLI_LOG", "off").args(["-server", server]);
    command
}

/// The same program under the name of Apache's shell, whose texts it then prints.
pub fn zk_cli(server: &str) -> Command {
    let mut command = shell(server);
    command.arg0("zkCli.sh");
    command
}

/// Runs one command. Returns standard output, standard error and exit code.
fn once(server: &str, words: &[&str]) -> (String, String, Option<i32>) {
    let Output { status, stdout, stderr } = shell(server).args(words).output().expect("the shell can be run");
    (String::from_utf8(stdout).unwrap(), String::from_utf8(stderr).unwrap(), status.code())
}

#[track_caller]
pub fn json_of(server: &str, words: &[&str]) -> (Value, Option<i32>) {
    let mut with_json = vec!["--json"];
    with_json.extend(words);
    let (out, err, code) = once(server, &with_json);
    assert_eq!(err, "", "{words:?}");
    (serde_json::from_str(&out).unwrap_or_else(|error| panic!("{words:?}: {error}: {out}")), code)
}

#[track_caller]
pub fn done(server: &str, words: &[&str]) -> String {
    let (out, err, code) = once(server, words);
    assert_eq!(code, Some(0), "{words:?}: {err}");
    out
}

/// A shell that reads commands from a pipe.
struct Session {
    process: Child,
    lines: mpsc::Receiver<String>,
}

impl Session {
    fn start(mut command: Command) -> Session {
        let mut process =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("it can be run");
        let out: ChildStdout = process.stdout.take().expect("it is piped");
        let (sender, lines) = mpsc::channel();
        thread::spawn(move || {
            for line in BufReader::new(out).lines().map_while(Result::ok) {
                if !line.is_empty() && sender.send(line).is_err() {
                    break;
                }
            }
        });
        Session { process, lines }
    }

    fn send(&mut self, line: &str) {
        let input = self.process.stdin.as_mut().expect("it is piped");
        writeln!(input, "{line}").expect("it reads");
    }

    /// Waits for a line with this text. Skips lines before it.
    #[track_caller]
    fn wait_for(&self, text: &str) -> String {
        loop {
            match self.lines.recv_timeout(WAIT_TIMEOUT) {
                Ok(line) if line.contains(text) => return line,
                Ok(_) => {}
                Err(error) => panic!("no line with {text:?}: {error}"),
            }
        }
    }

    fn end(mut self) -> Option<i32> {
        drop(self.process.stdin.take());
        self.process.wait().expect("it is ours").code()
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn a_session_moves_to_another_server_of_the_list() {
    let server = Server::run("");
    let proxies = [Proxy::to(&server.address()), Proxy::to(&server.address())];
    let list = format!("{},{}", proxies[0].address(), proxies[1].address());
    let mut session = Session::start(zk_cli(&list));
    session.wait_for("state:SyncConnected");
    session.send("create -e /mine first");
    session.send("get -w /mine");
    session.wait_for("first");
    let first = proxies.iter().position(Proxy::is_used).expect("it is connected through one of them");

    proxies[first].cut();
    session.wait_for("WatchedEvent state:Disconnected type:None path:null zxid: -1");
    session.wait_for("WatchedEvent state:SyncConnected type:None path:null zxid: -1");
    assert!(proxies[1 - first].is_used());
    // The session is the same: its ephemeral and its watch still exist.
    done(&server.address(), &["set", "/mine", "y"]);
    session.wait_for("type:NodeDataChanged path:/mine");
    session.send("getEphemerals");
    assert_eq!(session.wait_for("["), "[/mine]");
}

#[test]
fn one_server_of_the_list_that_is_down_fails_no_command() {
    let server = Server::run("");
    let nobody = Port::free();
    let list = format!("127.0.0.1:{},{}", nobody.number, server.address());
    // Each attempt uses a random order.
    for _ in 0..8 {
        assert_eq!(done(&list, &["ls", "/"]), "[zookeeper]\n");
    }
    let (_, err, code) = once(&format!("127.0.0.1:{}", nobody.number), &["ls", "/"]);
    let address = format!("127.0.0.1:{}", nobody.number);
    let why = format!("KeeperErrorCode = ConnectionLoss for /. {address}: Connection refused (os error 111)\n");
    assert_eq!((err.as_str(), code), (why.as_str(), Some(1)));
    let (_, err, code) =
        once(&format!("127.0.0.1:{}", nobody.number), &["-waitforconnection", "-timeout", "300", "ls", "/"]);
    assert!(err.starts_with("KeeperErrorCode = ConnectionLoss") && code == Some(1), "{err}");
}

#[test]
fn sessions_end_with_the_program_but_for_those_with_ephemerals() {
    let server = Server::run("");
    let address = server.address();
    done(&address, &["create", "/a"]);
    done(&address, &["-timeout", "600000", "create", "-e", "/lock"]);
    // Only the second session remains, until it expires, as with Apache's shell.
    assert_eq!(done(&address, &["ls", "/"]), "[a, lock, zookeeper]\n");
    let (_, err, code) = once(&address, &["-timeout", "0", "-r", "stat", "/lock"]);
    assert_eq!((err.as_str(), code), ("", Some(0)), "the way of connecting that a seed shows");
}

/// As `$(ringkeeper-cli …)` in a script. Apache's shell prints more, and so does this program under its name.
#[test]
fn only_the_answer_is_on_standard_output() {
    let server = Server::run("");
    let address = server.address();
    assert_eq!(done(&address, &["create", "/greeting", "hello"]), "/greeting\n");
    assert_eq!(done(&address, &["get", "/greeting"]), "hello\n");
    let (out, err, _) = once(&address, &["create", "-s", "/greeting/n-"]);
    assert_eq!((out.as_str(), err.as_str()), ("/greeting/n-0000000000\n", "Created /greeting/n-0000000000\n"));
    let commands = server.dir.write("commands", "get -w /greeting\nset /greeting bye\nget /greeting\n");
    let output = shell(&address).stdin(File::open(commands).expect("it was written")).output().expect("it can be run");
    let lines = String::from_utf8(output.stdout).expect("UTF-8");
    let lines: Vec<&str> = lines.lines().filter(|line| !line.starts_with("WatchedEvent")).collect();
    assert_eq!(lines, ["hello", "bye"]);

    let output = zk_cli(&address).args(["get", "/greeting"]).output().expect("it can be run");
    let expected = format!(
        "Connecting to {address}\n\nWATCHER::\n\nWatchedEvent state:SyncConnected type:None path:null zxid: -1\nbye\n"
    );
    assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
}

/// What a new user types, and the words that help.
#[test]
fn errors_say_what_to_do() {
    let server = Server::run(ADMIN);
    let address = server.address();
    done(&address, &["create", "/app", "x"]);
    for (line, code, expected) in [
        ("gett /app", 127, "Did you mean `get`?"),
        ("rm /app", 127, "Did you mean `delete`?"),
        ("create /a/b/c x", 1, "Node does not exist: /a/b/c. Its parent /a/b is missing. `create -p` creates that too"),
        ("create /x hello world", 1, "Put data with blanks in quotes"),
        ("create -t 1000 /t x", 1, "extendedTypesEnabled=true"),
        ("create -z /t", 1, "Unrecognized option: -z\ncreate [-p]"),
        ("reconfig -remove 3", 1, "reconfigEnabled=true"),
        ("find", 1, "Example: find / lock-*"),
        ("find pp", 0, "Did you mean '*pp*'?"),
        ("setAcl /app digest:bob:bobsecret:cdrwa", 1, " digest:bob:"),
        ("delete / ", 1, ""),
        ("--sever x ls /", 2, "Did you mean -server?"),
    ] {
        let (_, err, ended) = once(&address, &line.split_whitespace().collect::<Vec<_>>());
        assert!(err.contains(expected) && ended == Some(code), "{line}: {ended:?} {err}");
        assert!(!err.contains("null") && !err.contains("org.apache"), "{line}: {err}");
    }
    for (words, code, expected) in [
        (&["get", "/ap"][..], 1, "Did you mean /app?"),
        (&["get", "/App"], 1, "Did you mean /app?"),
        (&["get", "app"], 1, "Did you mean /app?"),
        (&["set", "hello", "/app"], 1, "The path comes first: set /app hello"),
        (&["set", "/app", "hello", "world"], 1, "in quotes: set /app \"hello world\""),
        (&["setAcl", "/app", "world:anyone:read"], 1, "The letters are c (create)"),
        (&["delete", "/"], 1, "/ cannot be deleted"),
        (&["deleteall", "/"], 1, "/ cannot be deleted"),
        (&["addauth", "ann:secret"], 1, "addauth digest ann:secret"),
        (&["addauth", "digest", "secret"], 1, "USER:PASSWORD"),
        (&["addauth", "ann", "secret"], 1, "The server accepts no such login"),
        (&["get", "127.0.0.1:2181", "/app"], 1, "-server 127.0.0.1:2181 get /app"),
        (&["ls", "/", "-server", "127.0.0.1"], 1, "-server stands before the command"),
        (&["2181", "get", "/app"], 127, "A port belongs behind its host"),
        (&["export", "/app", "/no/such/dir/app.json"], 1, "/no/such/dir/app.json: No such file"),
        (&["compare", &address, "127.0.0.1:1"], 1, "127.0.0.1:1: "),
    ] {
        let (_, err, ended) = once(&address, words);
        assert!(err.contains(expected) && ended == Some(code), "{words:?}: {ended:?} {err}");
    }
    assert_eq!(done(&address, &["get", "/app"]), "x\n", "nothing has changed");
    for (server, expected) in [
        ("http://127.0.0.1:2181", "HOST:PORT, without http://"),
        ("127.0.0.1,2181", "2181 is no server. Write HOST:2181"),
        ("nowhere.invalid:2181", "nowhere.invalid:2181: "),
    ] {
        let (_, err, _) = once(server, &["get", "/app"]);
        assert!(err.contains(expected), "{server}: {err}");
    }
    assert!(done(&address, &["getAcl", "/app"]).contains("'world,'anyone"), "nobody is locked out");
    assert_eq!(done(&address, &["create", "-p", "/a/b/c", "x"]), "/a/b/c\n");

    let (_, err, _) = once(&format!("{address}/nochroot"), &["ls", "/"]);
    assert!(err.contains("/nochroot, the path behind the server's address, does not exist"), "{err}");
    let (_, err, _) = once(&crate::admin_snapshots::admin_of(&server), &["ls", "/"]);
    assert!(err.contains("This port speaks HTTP"), "{err}");
    // The same texts are in JSON, and `--json` may stand in a line of the shell.
    let (told, _) = json_of(&address, &["create", "/no/parent"]);
    assert_eq!(told["error"]["message"], "Node does not exist: /no/parent");
    assert!(told["error"]["hint"].as_str().expect("a text").contains("create -p"));
    let mut session = Session::start(shell(&address));
    session.send("get /app --json");
    session.wait_for("\"data\": \"x\"");
}

/// The shell does not show the log of its client, which has two or three lines for each attempt.
#[test]
fn the_user_hears_once_of_a_lost_connection() {
    let server = Server::run("");
    let said_with = |server: &str| {
        let mut command = isolated_command("sh");
        command.args(["-c", "exec \"$0\" -server \"$@\" 2>&1", &program_path("ringkeeper-cli"), server]);

        command
    };
    let nobody = Port::free();
    let Output { stdout, .. } =
        said_with(&format!("127.0.0.1:{}", nobody.number)).args(["ls", "/"]).output().expect("it can be run");
    let said = String::from_utf8(stdout).expect("UTF-8");
    assert!(said.lines().count() == 1 && said.contains("Connection refused"), "{said}");

    let proxy = Proxy::to(&server.address());
    let mut session = Session::start(said_with(&proxy.address()));
    session.send("ls /");
    assert_eq!(session.wait_for(""), "[zookeeper]");
    proxy.cut();
    assert_eq!(session.wait_for(""), "The connection is lost. Looking for a server");
    proxy.heal();
    assert_eq!(session.wait_for(""), "Connected again");
}

#[test]
fn results_as_json() {
    let server = Server::run("");
    let address = server.address();
    assert_eq!(json_of(&address, &["create", "/a", "text"]), (json!({"created": "/a"}), Some(0)));
    done(&address, &["set", "-b", "/a", "/wA="]);
    let (got, _) = json_of(&address, &["get", "/a"]);
    assert_eq!((&got["data"], &got["encoding"]), (&json!("/wA="), &json!("base64")));
    assert_eq!((&got["stat"]["dataVersion"], &got["stat"]["dataLength"]), (&json!(1), &json!(2)));
    assert_eq!(json_of(&address, &["ls", "/"]).0["children"], json!(["a", "zookeeper"]));
    assert_eq!(json_of(&address, &["ls", "-R", "/a"]).0, json!({"paths": ["/a"]}));
    assert_eq!(
        json_of(&address, &["getAcl", "/a"]).0["acl"],
        json!([{"scheme": "world", "id": "anyone", "perms": "cdrwa"}])
    );
    let (refused, code) = json_of(&address, &["get", "/missing"]);
    assert_eq!(
        refused["error"],
        json!({"message": "Node does not exist: /missing", "code": -101, "name": "NONODE", "path": "/missing"})
    );
    assert_eq!(code, Some(1));
    assert_eq!(json_of(&address, &["bogus"]).1, Some(127));
}

#[test]
fn a_tree_is_drawn_and_searched() {
    let server = Server::run("");
    let address = server.address();
    for path in ["/s", "/s/a", "/s/a/leader", "/s/b", "/s/b/leader", "/s/b/member-1", "/s/c"] {
        done(&address, &["create", path, "12345"]);
    }
    assert_eq!(
        done(&address, &["tree", "/s"]),
        "/s\n├── a\n│   └── leader\n├── b\n│   ├── leader\n│   └── member-1\n└── c\n\n7 znodes\n"
    );
    assert_eq!(
        done(&address, &["tree", "-s", "-L", "1", "/s/a"]),
        "/s/a  [5 bytes, version 0]\n└── leader  [5 bytes, version 0]\n\n2 znodes\n"
    );
    assert_eq!(done(&address, &["find", "/s", "leader"]), "/s/a/leader\n/s/b/leader\n");
    assert_eq!(done(&address, &["find", "/", "*-[0-9]"]), "/s/b/member-1\n");
    assert_eq!(done(&address, &["find", "/", "/s/*"]), "/s/a\n/s/b\n/s/c\n");
    assert_eq!(done(&address, &["find", "/", "/s/**/leader"]), "/s/a/leader\n/s/b/leader\n");
    assert_eq!(once(&address, &["tree", "/missing"]).2, Some(1));
    assert_eq!(once(&address, &["find", "/", "["]).2, Some(1));
}

#[test]
fn a_subtree_goes_out_and_comes_in() {
    let server = Server::run("");
    let address = server.address();
    for (path, words) in [
        ("/s", &["root"][..]),
        ("/s/null", &[]),
        ("/s/empty", &[""]),
        ("/s/acl", &["x", "world:anyone:r,ip:127.0.0.1:cdrwa"]),
        ("/s/acl/below", &["größer \"∞\""]),
    ] {
        done(&address, &[&["create", path][..], words].concat());
    }
    done(&address, &["create", "/s/binary"]);
    done(&address, &["set", "-b", "/s/binary", "/wD+"]);
    // More znodes than fit into one multi.
    for n in 0..5 {
        done(&address, &["create", &format!("/s/big-{n}"), &"x".repeat(100_000)]);
    }
    let dir = Dir::new();
    let (out_file, again_file) = (dir.path().join("out.json"), dir.path().join("again.json"));
    let (out_file, again_file) = (out_file.to_str().unwrap(), again_file.to_str().unwrap());
    assert_eq!(done(&address, &["export", "/s", out_file]), format!("Exported 11 znodes to {out_file}\n"));

    assert_eq!(done(&address, &["import", out_file, "/t"]), "Created 11 znodes from /t down\n");
    done(&address, &["export", "/t", again_file]);
    let text = |file: &str| fs::read_to_string(file).unwrap();
    assert_eq!(text(out_file), text(again_file).replacen("\"/t\"", "\"/s\"", 1));
    assert_eq!(done(&address, &["get", "/t/acl/below"]), "größer \"∞\"\n");
    assert_eq!(done(&address, &["get", "-b", "/t/binary"]), "/wD+\n");
    assert_eq!(done(&address, &["get", "/t/null"]), "null\n");
    assert_eq!(done(&address, &["get", "/t/empty"]), "\n");
    assert!(done(&address, &["getAcl", "/t/acl"]).contains("'ip,'127.0.0.1\n: cdrwa"));

    let (_, err, code) = once(&address, &["import", out_file, "/t"]);
    assert!(err.starts_with("Node already exists: /t. `import -f` replaces the data") && code == Some(1), "{err}");
    done(&address, &["set", "/t/null", "changed"]);
    assert_eq!(
        done(&address, &["import", "-f", out_file, "/t"]),
        "Created 0 znodes from /t down, set 11 that were there\n"
    );
    assert_eq!(done(&address, &["get", "/t/null"]), "null\n");

    // Ephemerals are left out, because they belong to their session. An error anywhere in a file prevents the whole
    // import.
    let mut owner = Session::start(shell(&address));
    owner.send("create -e /s/mine");
    owner.send("ls /s");
    owner.wait_for("mine");
    assert!(done(&address, &["export", "/s", out_file]).contains("11 znodes, without 1 ephemeral to "));
    let broken = dir.write("broken.json", &text(out_file).replace("\"/null\"", "\"//null\""));
    assert_eq!(once(&address, &["import", broken.to_str().unwrap(), "/u"]).2, Some(1));
    assert_eq!(once(&address, &["stat", "/u"]).2, Some(1));
}

/// The server checks the permission to create on the parent, also if the same import has just created that.
#[test]
fn a_subtree_comes_in_although_its_acls_permit_no_children() {
    let server = Server::run(ADMIN);
    let address = server.address();
    for path in ["/s", "/s/k", "/s/k/l"] {
        done(&address, &["create", path, path]);
    }
    done(&address, &["setAcl", "-R", "/s", "world:anyone:r"]);
    let dir = Dir::new();
    let file = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let exported = |path: &str| {
        done(&address, &["export", path, &file("again.json")]);
        let text = fs::read_to_string(file("again.json")).unwrap();
        text.replacen(&format!("{:?}", path), "\"/s\"", 1)
    };
    let expected = exported("/s");
    fs::write(file("s.json"), &expected).unwrap();

    assert_eq!(done(&address, &["import", &file("s.json"), "/t"]), "Created 3 znodes from /t down\n");
    assert_eq!(exported("/t"), expected);
    // The other kinds of clients: one with a login, and the super user.
    for (user, path) in [("bob:secret", "/u"), ("super:admin", "/v")] {
        let mut session = Session::start(shell(&address));
        session.send(&format!("addauth digest {user}"));
        session.send(&format!("import '{}' {path}", file("s.json")));
        session.wait_for("Created 3 znodes");
        assert_eq!(exported(path), expected, "{user}");
    }

    // What an interrupted import leaves: some znodes are missing, others may not be changed any more.
    done(&address, &["create", "/w", "", "world:anyone:r,ip:127.0.0.1:cdwa"]);
    done(&address, &["create", "/w/k", "/s/k"]);
    done(&address, &["create", "/w/k/l", "/s/k/l", "world:anyone:r"]);
    done(&address, &["setAcl", "/w/k", "world:anyone:r"]);
    let import = ["import", "-f", &file("s.json"), "/w"];
    assert_eq!(done(&address, &import), "Created 0 znodes from /w down, set 3 that were there\n");
    assert_eq!(exported("/w"), expected);
    done(&address, &["create", "/x", "", "world:anyone:rwa"]);
    let import = ["import", "-f", &file("s.json"), "/x"];
    assert_eq!(done(&address, &import), "Created 2 znodes from /x down, set 1 that were there\n");
    assert_eq!(exported("/x"), expected);

    done(&address, &["create", "/y", "other", "world:anyone:rc"]);
    let (_, err, code) = once(&address, &["import", "-f", &file("s.json"), "/y"]);
    assert!(err.starts_with("Insufficient permission : /y. ") && code == Some(1), "{err}");
    assert_eq!(done(&address, &["get", "/y/k"]), "/s/k\n", "the rest is there");
}

#[test]
fn an_import_opens_only_what_its_file_opens() {
    let server = Server::run("");
    let (address, dir) = (server.address(), Dir::new());
    let import = |words: &[&str], znodes: Value| {
        let export = json!({"format": "zookeeper-subtree", "version": 1, "path": "/keys", "znodes": znodes});
        let file = dir.write("keys.json", &export.to_string());
        once(&address, &[&["import", file.to_str().unwrap()], words].concat())
    };
    let acl = |path: &str| done(&address, &["getAcl", path]);
    let (own, open) = ("'ip,'127.0.0.1\n: cdrwa\n", "'world,'anyone\n: cdrwa\n");
    let (_, err, code) = import(&[], json!([{"path": "", "acl": "ip:127.0.0.1:cdrwa"}, {"path": "/a", "acls": []}]));
    assert!(code == Some(1) && err.contains("acl is not a list") && err.contains("\"acls\" is unknown"), "{err}");
    assert_eq!(once(&address, &["stat", "/keys"]).2, Some(1));

    import(&[], json!([{"path": "", "data": "old", "acl": ["ip:127.0.0.1:cdrwa"]}, {"path": "/a", "data": "a"}]));
    let (_, err, code) =
        import(&["-f"], json!([{"path": "", "data": "new"}, {"path": "/a"}, {"path": "/b"}, {"path": "/b/c"}]));
    assert!(code == Some(0) && err.contains("no acl for 2 new znodes"), "{err}");
    import(&["/keys/copy"], json!([{"path": ""}]));
    assert_eq!(["/keys", "/keys/a", "/keys/b", "/keys/b/c", "/keys/copy"].map(acl), [own; 5]);
    assert_eq!(["/keys", "/keys/a"].map(|path| done(&address, &["get", path])), ["new\n", "a\n"]);

    import(&["-A", "-f"], json!([{"path": "", "acl": ["world:anyone:r"]}, {"path": "/open"}]));
    assert_eq!(["/keys", "/keys/open"].map(acl), [own, open]);

    // Without the permission ADMIN, the parent's digest is masked.
    done(&address, &["create", "/box", "", "world:anyone:cr,digest:bob:+owfoSBn/am19roBPzR1/MfCblE=:cdrwa"]);
    let (_, err, code) = import(&["/box/new"], json!([{"path": ""}]));
    assert!(code == Some(1) && err.contains("no acl for /box/new"), "{err}");
    assert_eq!(done(&address, &["ls", "/box"]), "[]\n");
}

/// The second batch fails, because the quota counts 552 znodes.
#[test]
fn a_failed_import_leaves_nobody_more_rights() {
    let server = Server::run("enforceQuota=true");
    let address = server.address();
    done(&address, &["create", "/q"]);
    done(&address, &["setquota", "-N", "550", "/q"]);
    let read_only = ["world:anyone:r"];
    let below = (0..600).map(|number| json!({"path": format!("/{number}"), "acl": read_only}));
    let znodes: Vec<Value> = [json!({"path": "", "acl": read_only})].into_iter().chain(below).collect();
    let export = json!({"format": "zookeeper-subtree", "version": 1, "path": "/q/t", "znodes": znodes});
    let dir = Dir::new();
    let (_, err, code) = once(&address, &["import", dir.write("many.json", &export.to_string()).to_str().unwrap()]);
    assert!(code == Some(1) && err.contains("(500 of 601 znodes were created before that)"), "{err}");
    assert_eq!(done(&address, &["getAcl", "/q/t"]), "'world,'anyone\n: r\n");
}

/// Who exceeds the limit waits, pings meanwhile, and nobody else notices. The limit stays after a restart.
#[test]
fn a_subtree_gets_so_many_writes_a_second() {
    const LIMIT: u64 = 2;
    /// At that rate, they take longer than the test.
    const WRITES: usize = 2000;
    let mut server = Server::run(&format!("{ADMIN}4lw.commands.whitelist=*\n"));
    let address = server.address();
    done(&address, &["create", "/q"]);
    done(&address, &["create", "/free"]);
    done(&address, &["setquota", "-w", &LIMIT.to_string(), "/q"]);
    let limits = format!("count=-1,bytes=-1=;byteHardLimit=-1;countHardLimit=-1;writesPerSecond={LIMIT}");
    assert!(done(&address, &["listquota", "/q"]).contains(&limits));
    server.stop();
    server.start();

    let (mut greedy, mut other) = (server.client(), server.client());
    let begin = Instant::now();
    greedy.pipeline(&vec![set("/q", None); WRITES]);
    for _ in 0..50 {
        other.call(&set("/free", None)).ok();
    }
    wait_for("the figure", || metric(&server, "ringkeeper_clients_slowed").filter(|slowed| *slowed == 1));
    let admin = format!("http://{}", admin_of(&server));
    let reached = format!("/q has reached its limit of {LIMIT} writes a second");
    wait_for(&reached, || done(&address, &["top", "--once", "--admin", &admin]).contains(&reached).then_some(()));
    for _ in 0..3 * LIMIT {
        greedy.next_reply().ok();
    }
    let written = other.call(&exists("/q", false)).stat().version as u64;
    assert!(written < WRITES as u64, "the other client has waited for the greedy one");
    assert!(written <= LIMIT * (begin.elapsed().as_secs() + 2), "{written} writes in {:?}", begin.elapsed());
    drop(greedy);

    done(&address, &["delquota", "-w", "/q"]);
    assert!(!done(&address, &["listquota", "/q"]).contains("writesPerSecond"));
    let (_, err, _) = once(&address, &["setquota", "-w", "0", "/q"]);
    assert!(err.contains("the number of writes must be greater than zero"), "{err}");
    let of_apache = zk_cli(&address).args(["setquota", "-w", "5", "/q"]).output().expect("it can be run");
    assert!(String::from_utf8_lossy(&of_apache.stderr).contains("Unrecognized option: -w"), "{of_apache:?}");
}

#[test]
fn data_comes_from_a_file_or_a_pipe_and_the_server_from_a_variable() {
    let server = Server::run("");
    let (address, dir) = (server.address(), Dir::new());
    let file = dir.path().join("data").display().to_string();
    fs::write(&file, b"\xff\0\r\n").expect("it can be written");
    let run = |words: &[&str]| {
        let mut command = isolated_command(program_path("ringkeeper-cli"));
        command.env("RINGKEEPER_CLI_SERVER", &address).stdin(File::open(&file).expect("it is there"));
        command.args(words).output().expect("it can be run").status.code()
    };
    assert_eq!(run(&["create", "/file", "-f", &file, "ip:127.0.0.1:r"]), Some(0));
    assert_eq!([run(&["create", "/pipe", "-"]), run(&["set", "/pipe", "-f", "-"])], [Some(0); 2]);
    assert_eq!(["/file", "/pipe"].map(|path| done(&address, &["get", "-b", path])), ["/wANCg==\n"; 2]);
    assert_eq!(done(&address, &["getAcl", "/file"]), "'ip,'127.0.0.1\n: r\n");
    assert_eq!((run(&["set", "/pipe", "-"]), done(&address, &["get", "/pipe"])), (Some(0), "-\n".to_owned()));
    for wrong in [&["set", "/pipe"][..], &["set", "/pipe", "x", "-f", &file], &["create", "/b", "x", "-f", &file]] {
        assert_eq!(run(wrong), Some(1), "{wrong:?}");
    }
    assert_eq!(run(&["-server", "127.0.0.1:1", "status"]), Some(1), "the option has precedence");
    fs::write(&file, vec![0; 2_000_000]).expect("it can be written");
    let (_, err, _) = once(&address, &["set", "/pipe", "-f", &file]);
    assert!(err.contains("2000000 bytes, which may exceed the server's jute.maxbuffer"), "{err}");
}

#[test]
fn sessions_and_watches_of_all_members_are_listed() {
    let ensemble = Ensemble::run(2, 0, ADMIN);
    let (address, mut client) = (ensemble.servers[0].address(), ensemble.servers[1].client());
    for request in [create_ephemeral("/lock"), get("/lock", true), get("/zookeeper", true)] {
        client.call(&request).ok();
    }
    let id = client.session.to_string();
    wait_for("the session", || {
        let listed = done(&address, &["sessions"]);
        let row: Vec<&str> = listed.lines().find(|line| line.starts_with(&id))?.split_whitespace().collect();
        (row[1].starts_with("127.0.0.1:") && row[3] == "1").then_some(())
    });
    let watches = json_of(&address, &["watches", "/lock"]).0["watches"].clone();
    assert_eq!((watches.as_array().map(Vec::len), &watches[0]["session"]), (Some(1), &json!(id)), "{watches}");
    assert_eq!(json_of(&format!("{address}/lock"), &["watches"]).0["watches"][0]["path"], "/", "below a chroot");
    assert_eq!(done(&address, &["watches"]).lines().filter(|line| line.starts_with(&id)).count(), 2);
}

/// People pack files before they send them, and copies break off.
#[test]
fn an_export_comes_in_as_people_keep_it() {
    require!(Need::Program("gzip"));
    let server = Server::run("");
    let address = server.address();
    done(&address, &["create", "/s", "root"]);
    let text = done(&address, &["export", "/s"]);
    let dir = Dir::new();
    let file = dir.write("s.json", &text);
    assert!(isolated_command("gzip").arg(&file).status().expect("it can be run").success());
    done(&address, &["import", file.with_extension("json.gz").to_str().unwrap(), "/packed"]);
    assert_eq!(done(&address, &["get", "/packed"]), "root\n");
    let cut = dir.write("cut.json", &text[..text.len() / 2]);
    let (_, err, code) = once(&address, &["import", cut.to_str().unwrap(), "/cut"]);
    assert!(code == Some(1) && err.contains("it ends in the middle"), "{err}");
}

#[test]
fn an_export_replaces_only_regular_files() {
    let server = Server::run("");
    let address = server.address();
    done(&address, &["create", "/s", "root"]);
    let dir = Dir::new();
    let [pipe, link, target, new_link, new] =
        ["pipe", "link", "target", "new-link", "new"].map(|name| dir.path().join(name));
    assert!(isolated_command("mkfifo").arg(&pipe).status().expect("it can be run").success());
    // With both ends, neither side waits for the other.
    let mut both_ends = File::options().read(true).write(true).open(&pipe).expect("it can be opened");
    dir.write("target", "old");
    symlink("target", &link).expect("it can be made");
    symlink("new", &new_link).expect("it can be made");

    let is_export = |text: &str| serde_json::from_str::<Value>(text).is_ok_and(|value| value["path"] == "/s");
    for file in [&pipe, &link, &new_link] {
        done(&address, &["export", "/s", file.to_str().unwrap()]);
    }
    assert!(fs::symlink_metadata(&pipe).unwrap().file_type().is_fifo());
    let mut text = [0; 4096];
    let len = both_ends.read(&mut text).expect("it can be read");
    assert!(is_export(std::str::from_utf8(&text[..len]).unwrap()));
    for (link, target) in [(link, target), (new_link, new)] {
        assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
        assert!(is_export(&fs::read_to_string(&target).unwrap()), "{}", target.display());
    }
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 5, "no temporary file stays");
}

#[test]
fn an_export_leaves_out_only_the_znodes_of_the_server() {
    let server = Server::run("");
    let address = server.address();
    for path in ["/app", "/app/zookeeper", "/app/zookeeper/a"] {
        done(&address, &["create", path]);
    }
    let dir = Dir::new();
    let file = dir.path().join("out.json");
    let export = ["export", "/", file.to_str().unwrap()];
    assert!(done(&format!("{address}/app"), &export).starts_with("Exported 3 znodes"));
    assert!(done(&address, &export).starts_with("Exported 4 znodes"), "without /zookeeper");
}

/// Standard output of an export contains only JSON, with all options, because it is meant for redirection.
#[test]
fn an_export_to_standard_output_is_json() {
    let server = Server::run("");
    let address = server.address();
    done(&address, &["create", "/s", "root"]);
    done(&address, &["create", "/s/a"]);
    let json_from = |session: &Session| {
        let mut text = String::new();
        while !text.ends_with("]}\n") {
            text.push_str(&session.lines.recv_timeout(WAIT_TIMEOUT).expect("the export goes on"));
            text.push('\n');
        }
        serde_json::from_str::<Value>(&text).unwrap_or_else(|error| panic!("{error}: {text}"))
    };
    let expected = json!([{"path": "", "data": "root"}, {"path": "/a", "data": null}]);
    let mut command = shell(&address);
    command.args(["export", "-A", "/s"]);
    let alone = Session::start(command);
    assert_eq!(json_from(&alone)["znodes"], expected);
    assert_eq!(alone.end(), Some(0));

    // The event of the connection arrives while the command waits for it.
    let mut piped = Session::start(shell(&address));
    piped.send("export -A /s");
    assert_eq!(json_from(&piped)["znodes"], expected);
    piped.send("get -w /s");
    piped.send("set /s other");
    piped.wait_for("type:NodeDataChanged path:/s");
}

#[test]
fn changes_are_followed_across_a_lost_connection() {
    let server = Server::run("4lw.commands.whitelist=*");
    let proxy = Proxy::to(&server.address());
    let other = Proxy::to(&server.address());
    let address = server.address();
    done(&address, &["create", "/w", "0"]);
    done(&address, &["create", "/w/old", "0"]);
    let mut command = shell(&format!("{},{}", proxy.address(), other.address()));
    command.arg("watch").arg("/w");
    let session = Session::start(command);
    // The server's count shows that the watch is set.
    wait_for("the watch", || ringkeeper_testkit::ask(&address, "wchs").contains("Total watches:1").then_some(()));
    done(&address, &["create", "/w/new", "hello"]);
    let line = session.wait_for("NodeCreated");
    assert!(line.contains("/w/new zxid=0x") && line.ends_with("version=0 \"hello\""), "{line}");
    done(&address, &["set", "/w/new", "bye"]);
    assert!(session.wait_for("NodeDataChanged").contains("version=1 \"bye\""));

    let unused = if proxy.is_used() { &other } else { &proxy };
    [&proxy, &other].into_iter().for_each(Proxy::cut);
    session.wait_for("Disconnected");
    done(&address, &["set", "/w/old", "meanwhile"]);
    done(&address, &["delete", "/w/new"]);
    unused.heal();
    session.wait_for("Connected again");
    session.wait_for("NodeChildrenChanged");
    assert!(session.wait_for("NodeDataChanged").contains("/w/old"));
    // The server sends what the znodes themselves no longer tell.
    assert!(session.wait_for("NodeDeleted").contains("/w/new"));
    done(&address, &["delete", "/w/old"]);
    assert!(session.wait_for("NodeDeleted").contains("/w/old"));

    let pid = Pid::from_raw(session.process.id() as i32).expect("it runs");
    kill_process(pid, Signal::INT).expect("it is ours");
    assert_eq!(session.end(), Some(0));
}

/// Printing many events takes longer than the interruption. Changes during the interruption must still be shown,
/// although the client has already received newer zxids.
#[test]
fn a_change_is_not_missed_behind_a_burst_of_others() {
    let server = Server::run("4lw.commands.whitelist=*");
    let proxy = Proxy::to(&server.address());
    let address = server.address();
    done(&address, &["create", "/w"]);
    let watches = |count: usize| {
        let text = format!("Total watches:{count}");
        wait_for(&text, || ringkeeper_testkit::ask(&address, "wchs").contains(&text).then_some(()));
    };
    let mut command = shell(&proxy.address());
    let mut process = command.args(["watch", "/w"]).stdout(Stdio::piped()).spawn().expect("it can be run");
    watches(1);
    // More output than fits into a pipe without a reader.
    let znodes: Vec<Value> = (0..1000).map(|n| json!({"path": format!("/{n}"), "data": "x".repeat(200)})).collect();
    let export = json!({"format": "zookeeper-subtree", "version": 1, "path": "/w", "znodes": znodes});
    let dir = Dir::new();
    done(&address, &["import", dir.write("burst.json", &export.to_string()).to_str().unwrap()]);
    let mut lines = BufReader::new(process.stdout.take().expect("it is piped")).lines().map_while(Result::ok);
    assert!(lines.any(|line| line.contains("NodeCreated")));
    proxy.cut();
    watches(0);
    done(&address, &["create", "/w/missed"]);
    proxy.heal();
    watches(1);

    assert!(lines.any(|line| line.contains("Connected again")));
    done(&address, &["create", "/w/ready"]);
    let caught_up: Vec<String> = lines.take_while(|line| !line.contains("/w/ready")).collect();
    assert!(caught_up.iter().any(|line| line.contains("NodeCreated") && line.contains("/w/missed")), "{caught_up:?}");
    let pid = Pid::from_raw(process.id() as i32).expect("it runs");
    kill_process(pid, Signal::INT).expect("it is ours");
    assert_eq!(process.wait().expect("it is ours").code(), Some(0));
}

/// The events of one transaction are separate messages, and the connection can break between them.
#[test]
fn the_rest_of_a_transaction_is_shown_after_a_lost_connection() {
    let server = Server::run("4lw.commands.whitelist=*");
    const XID_EVENT: [u8; 4] = [0xff; 4];
    static CUTS_AFTER_EVENT: AtomicBool = AtomicBool::new(false);
    let proxy = Proxy::inspecting(&server.address(), |toward, payload| {
        let is_event = toward == Toward::Client && payload.starts_with(&XID_EVENT);
        if is_event && CUTS_AFTER_EVENT.swap(false, Ordering::SeqCst) { Break(()) } else { Continue(()) }
    });
    let address = server.address();
    done(&address, &["create", "/w"]);
    let mut command = shell(&proxy.address());
    command.args(["watch", "/w"]);
    let session = Session::start(command);
    wait_for("the watch", || ringkeeper_testkit::ask(&address, "wchs").contains("watches:1").then_some(()));
    done(&address, &["create", "/w/before"]);
    session.wait_for("/w/before");
    CUTS_AFTER_EVENT.store(true, Ordering::SeqCst);
    let znodes = ["", "/1", "/2"].map(|path| json!({"path": path}));
    let export = json!({"format": "zookeeper-subtree", "version": 1, "path": "/w/m", "znodes": znodes});
    let dir = Dir::new();
    done(&address, &["import", dir.write("multi.json", &export.to_string()).to_str().unwrap()]);

    let first = session.wait_for("NodeCreated");
    assert!(first.contains(" /w/m zxid="), "{first}");
    session.wait_for("Disconnected");
    for path in [" /w/m/1 ", " /w/m/2 "] {
        let line = session.wait_for("NodeCreated");
        assert!(line.contains(path), "{line}");
    }
    // No event is shown twice.
    done(&address, &["create", "/w/after"]);
    let line = session.wait_for("NodeCreated");
    assert!(line.contains("/w/after"), "{line}");
}

#[test]
fn a_second_interrupt_ends_a_watch_of_a_server_that_hangs() {
    let server = Server::run("4lw.commands.whitelist=*");
    let mut command = shell(&server.address());
    command.args(["watch", "/"]);
    let mut session = Session::start(command);
    wait_for("the watch", || ringkeeper_testkit::ask(&server.address(), "wchs").contains("watches:1").then_some(()));
    kill_process(server.pid(), Signal::STOP).expect("it is ours");
    let pid = Pid::from_raw(session.process.id() as i32).expect("it runs");
    let status = wait_for("the end", || {
        kill_process(pid, Signal::INT).expect("it is ours");
        session.process.try_wait().expect("it is ours")
    });
    kill_process(server.pid(), Signal::CONT).expect("it is ours");
    assert_eq!(status.code(), Some(130));
}

#[test]
fn a_watch_that_was_there_before_stays_when_the_command_ends() {
    let server = Server::run("");
    let address = server.address();
    done(&address, &["create", "/a"]);
    let mut session = Session::start(shell(&address));
    session.send("addWatch /a");
    session.send("watch /a");
    // The watch must exist before `watch` can show changes.
    wait_for("the command", || {
        done(&address, &["set", "/a", "changed"]);
        session.lines.try_iter().any(|line| line.contains("\"changed\"")).then_some(())
    });
    kill_process(Pid::from_raw(session.process.id() as i32).expect("it runs"), Signal::INT).expect("it is ours");
    session.send("removewatches /a -r");
    session.wait_for("type:PersistentWatchRemoved path:/a");
}

/// With `--json`, the output is JSON even without a server.
#[test]
fn a_failed_connection_is_reported_as_json() {
    let nobody = Port::free();
    let address = format!("127.0.0.1:{}", nobody.number);
    let (told, code) = json_of(&address, &["-waitforconnection", "-timeout", "300", "ls", "/"]);
    assert_eq!((told["error"]["name"].as_str(), code), (Some("CONNECTIONLOSS"), Some(1)), "{told}");
}

#[test]
fn arguments_are_taken_as_they_come() {
    use std::os::unix::ffi::OsStrExt;
    let server = Server::run("");
    let address = server.address();
    // With the shortest session timeout, the shell still waits for the connection.
    let (_, err, code) = once(&address, &["-timeout", "0", "-waitforconnection", "ls", "/"]);
    assert_eq!((err.as_str(), code), ("", Some(0)));
    let data = std::ffi::OsStr::from_bytes(b"gr\xfc\xdfe");
    let output = shell(&address).args(["create", "/a"]).arg(data).output().expect("the shell can be run");
    let expected = "The argument \"gr\\xFC\\xDFe\" is not UTF-8. set -b stores any data";
    assert!(String::from_utf8_lossy(&output.stderr).starts_with(expected), "{output:?}");
    assert_eq!((output.status.code(), done(&address, &["ls", "/"])), (Some(2), "[zookeeper]\n".to_owned()));
}

#[test]
fn the_wrapper_finds_the_program_and_passes_everything_on() {
    require!(Need::Program("bash"));
    let server = Server::run("");
    let dir = Dir::new();
    // Without programs from an earlier release build beside them.
    copy_scripts(dir.path());
    let flags = "-Xmx9m -Dzookeeper.client.secure=true -Dzookeeper.ssl.trustStore.location=/absent.pem";
    dir.write("java.env", &format!("CLIENT_JVMFLAGS='{flags}'\n"));
    let path = search_path();
    let run = |words: &[&str]| {
        let mut command = isolated_command(dir.path().join("zkCli.sh"));
        command.args(words).env("PATH", &path).env("RINGKEEPER_CLI_LOG", "off");
        command.output().expect("it can be run")
    };
    let listed = run(&["-server", &server.address(), "ls", "/"]);
    assert!(String::from_utf8_lossy(&listed.stdout).ends_with("\n[zookeeper]\n"));
    assert_eq!(run(&["-server", &server.address(), "bogus"]).status.code(), Some(127));
    let refused = run(&["--config", dir.path().to_str().unwrap(), "-server", &server.address(), "ls", "/"]);
    assert_eq!(refused.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("/absent.pem"));
}

/// As with `| grep -q`.
#[test]
fn a_closed_output_hinders_no_command() {
    let server = Server::run("");
    let address = server.address();
    let closed = || {
        let (reader, writer) = std::io::pipe().expect("a descriptor is free");
        drop(reader);
        writer
    };
    let created = shell(&address).args(["create", "/a", "b"]).stdout(closed()).status().expect("it can be run");
    assert_eq!((created.code(), done(&address, &["get", "/a"])), (Some(0), "b\n".to_owned()));
    let dir = Dir::new();
    let commands = File::open(dir.write("commands", "create /c\nls -R /\ncreate /d\n")).expect("it was written");
    let ended = shell(&address).stdin(commands).stdout(closed()).status().expect("it can be run");
    assert_eq!((ended.code(), done(&address, &["ls", "/"])), (Some(0), "[a, c, d, zookeeper]\n".to_owned()));
    let mut watching = shell(&address).args(["watch", "/"]).stdout(closed()).spawn().expect("it can be run");
    let watched = wait_for("the end at a change", || {
        done(&address, &["create", "-s", "/n-"]);
        watching.try_wait().expect("it is ours")
    });
    assert_eq!(watched.code(), Some(1));
}

#[test]
fn a_reader_that_has_enough_ends_the_shell() {
    let server = Server::run("");
    let address = server.address();
    done(&address, &["create", "/s"]);
    // More output than fits into a pipe.
    let znodes: Vec<Request> = (0..2000).map(|n| create(&format!("/s/{n:0100}"), None)).collect();
    server.client().call(&multi(&znodes)).ok();
    let mut command = shell(&address);
    let mut listing = command.args(["ls", "-R", "/s"]).stdout(Stdio::piped()).spawn().expect("it can be run");
    let mut first = [0; 1];
    listing.stdout.take().expect("it is piped").read_exact(&mut first).expect("it prints");
    assert_eq!(listing.wait().expect("it is ours").code(), Some(1));
}

#[test]
fn a_shell_that_may_read_alone_is_served_without_a_quorum() {
    let mut ensemble = Ensemble::run(2, 0, "readonlymode.enabled=true\n");
    let address = ensemble.servers[0].address();
    done(&address, &["create", "/n", "data"]);
    assert_eq!(done(&address, &["-r", "get", "/n"]), "data\n", "with a quorum it may do everything");
    done(&address, &["-r", "set", "/n", "more"]);
    ensemble.servers[1].kill();
    wait_for("read-only mode", || (try_ask(&address, "isro")? == "ro").then_some(()));

    let (out, err, code) = once(&address, &["-r", "get", "/n"]);
    assert_eq!(code, Some(0), "{err}");
    assert_eq!(out, "more\n");
    let (_, err, code) = once(&address, &["-r", "set", "/n", "x"]);
    assert!(err.contains("Not a read-only call") && code == Some(1), "{err}");
    let (_, err, code) = once(&address, &["-timeout", "1000", "get", "/n"]);
    assert_eq!(code, Some(1), "who did not ask for it is not served: {err}");
}

#[test]
fn get_writes_the_exact_bytes() {
    let server = Server::run("");
    let (address, file) = (server.address(), server.dir.path().join("out"));
    done(&address, &["create", "/a"]);
    for (data, printed) in [(&b"\xff\0\r"[..], &b"\xff\0\r"[..]), (b"text", b"text\n"), (b"", b"\n")] {
        fs::write(&file, data).unwrap();
        done(&address, &["set", "/a", "-f", file.to_str().unwrap()]);
        fs::write(&file, "longer than the data").unwrap();
        assert_eq!(done(&address, &["get", "/a", "-f", file.to_str().unwrap()]), "");
        assert_eq!(fs::read(&file).unwrap(), data);
        assert_eq!(shell(&address).args(["get", "/a", "-f", "-"]).output().unwrap().stdout, data);
        assert_eq!(shell(&address).args(["get", "/a"]).output().unwrap().stdout, printed);
    }
}
