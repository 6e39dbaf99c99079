//! Tests the output and the exit codes of the verbs. The server is a shell script: `sh start-foreground <path>` runs
//! the file `start-foreground` of the working directory.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;

use ringkeeper_storage::journal::{self, Event, Kind};
use ringkeeper_testkit::TempDir;

use super::*;

/// A directory with a configuration and a pretended program.
struct Setup {
    scratch: TempDir,
    environment: Environment,
}

impl Setup {
    /// `@` in the configuration stands for the directory.
    fn new(config: &str, server: &str) -> Setup {
        let scratch = TempDir::new();
        let root = scratch.path().display().to_string();
        scratch.write("conf/zoo.cfg", &config.replace('@', &root));
        scratch.write("start-foreground", &server.replace('@', &root));
        let log_dir = format!("{root}/logs");
        let conf_dir = format!("{root}/conf");
        let variables =
            [("ZOOCFGDIR", conf_dir.as_str()), ("ZOO_LOG_DIR", log_dir.as_str()), ("USER", "zk"), ("HOSTNAME", "h")];
        let environment = Environment::new(&variables, scratch.path(), Path::new("/bin/sh"));
        Setup { scratch, environment }
    }

    /// Runs the words as arguments; `out` and `err` and the outcome as one text.
    fn run(&self, words: &str) -> String {
        let words = std::iter::once("ringkeeper").chain(words.split_ascii_whitespace());
        let cli = Cli::try_parse_from(words).unwrap();
        let mut out = Vec::new();
        let mut err = Vec::new();
        let mut console = Console { out: &mut out, err: &mut err, is_terminal: false };
        let outcome = run(&cli, &self.environment, &mut console).unwrap();
        let outcome = match outcome {
            Outcome::Exit(code) => format!("exit {code}"),
            Outcome::Serve(path) => format!("serve {}", path.display()),
            Outcome::List(path, arguments) => {
                format!("list {}: {}", path.display(), arguments.join(" ".as_ref()).display())
            }
        };
        let text = |bytes| String::from_utf8(bytes).unwrap();
        let root = self.scratch.path().display().to_string();
        let err = text(err).replace("Using config: @/conf/zoo.cfg\n", "");
        let all = format!("{}{err}{outcome}", text(out)).replace(&root, "@");
        all.replace("Using config: @/conf/zoo.cfg\n", "")
    }

    #[track_caller]
    fn check(&self, words: &str, expected: &str) {
        assert_eq!(self.run(words), expected, "{words}");
    }
}

/// Blocks without a child process, which would outlive the server and keep its console log locked.
const ENDLESS: &str = "mkdir -p @/data; mkfifo @/fifo.$$; read -r line <@/fifo.$$";

#[test]
fn start_status_and_stop() {
    let setup = Setup::new("dataDir=@/data\n", ENDLESS);
    setup.check(
        "stop",
        "Stopping zookeeper ... no zookeeper to stop (could not find file @/data/zookeeper_server.pid)\nexit 0",
    );
    setup.check("start", "Starting zookeeper ... STARTED\nexit 0");
    let pid = fs::read_to_string(setup.scratch.path().join("data/zookeeper_server.pid")).unwrap();
    assert!(pid.parse::<u32>().is_ok(), "{pid:?} has no newline");
    let running = format!("Starting zookeeper ... already running as process {pid}.\nexit 1");
    setup.check("start", &running);
    setup.check("restart", "Stopping zookeeper ... STOPPED\nStarting zookeeper ... STARTED\nexit 0");
    setup.check("stop", "Stopping zookeeper ... STOPPED\nexit 0");
    assert!(!setup.scratch.path().join("data/zookeeper_server.pid").exists());
}

#[test]
fn a_running_server_is_found_after_a_change_of_its_environment_file() {
    let setup = Setup::new("dataDir=@/data\n", ENDLESS);
    setup.check("start", "Starting zookeeper ... STARTED\nexit 0");
    setup.scratch.write("conf/java.env", "ZOOPIDFILE=$ZOOCFGDIR/pid");
    fs::copy(setup.scratch.path().join("conf/zoo.cfg"), setup.scratch.path().join("conf/other.cfg")).unwrap();
    assert!(setup.run("stop other.cfg").contains("no zookeeper to stop"));
    setup.check("restart", "Stopping zookeeper ... STOPPED\nStarting zookeeper ... STARTED\nexit 0");
    setup.scratch.write("conf/java.env", "ZOOPIDFILE=$(pid-file)");
    let output = setup.run("stop");
    assert!(
        output.contains("java.env:1: cannot read the value of ZOOPIDFILE") && output.ends_with("exit 1"),
        "{output}"
    );
    setup.scratch.write("conf/java.env", "ZOOPIDFILE=$ZOOCFGDIR/pid\nJVMFLAGS=$(flags)");
    assert!(setup.run("restart").starts_with("NOT RESTARTED"));
    setup.check("stop", "Stopping zookeeper ... STOPPED\nexit 0");
}

#[test]
fn an_unusable_pid_file_is_named_and_an_unknown_one_is_ignored() {
    let setup = Setup::new("dataDir=@/data\n", ENDLESS);
    setup.scratch.write("conf/java.env", "ZOOPIDFILE=$ZOOCFGDIR/zoo.cfg/pid");
    assert!(setup.run("start").contains("zoo.cfg for ZOOPIDFILE"));
    setup.scratch.write("conf/java.env", "ZOOPIDFILE=$(pid-file)");
    setup.check("start", "Starting zookeeper ... STARTED\nexit 0");
    setup.check("stop", "Stopping zookeeper ... STOPPED\nexit 0");
}

#[test]
fn restart_and_check_config_find_a_pid_file_that_cannot_be_written() {
    let setup = Setup::new("dataDir=@/data\n", ENDLESS);
    setup.check("start", "Starting zookeeper ... STARTED\nexit 0");
    for file in ["$ZOOCFGDIR/zoo.cfg/pid", "$ZOOCFGDIR"] {
        setup.scratch.write("conf/java.env", &format!("ZOOPIDFILE={file}"));
        let output = setup.run("restart");
        assert!(output.starts_with("NOT RESTARTED") && output.contains("cannot write the pid file @/conf"), "{output}");
        assert!(setup.run("check-config").contains("WARN `start` will fail: cannot write the pid file @/conf"));
    }
    setup.check("stop", "Stopping zookeeper ... STOPPED\nexit 0");
}

#[test]
fn restart_finds_a_data_directory_that_another_server_uses() {
    let setup = Setup::new("dataDir=@/data\n", ENDLESS);
    setup.check("start", "Starting zookeeper ... STARTED\nexit 0");
    let dir = setup.scratch.path().join("data/version-2");
    fs::create_dir(&dir).unwrap();
    let lock = fs::File::open(dir).unwrap();
    lock.lock().unwrap();
    let output = setup.run("restart");
    assert!(output.starts_with("NOT RESTARTED") && output.contains("@/data/version-2 is in use"), "{output}");
    setup.check("stop", "Stopping zookeeper ... STOPPED\nexit 0");
}

#[test]
fn a_shared_or_copied_pid_file_stops_no_other_server() {
    let setup = Setup::new("dataDir=@/data\n", &ENDLESS.replace("@/data", "@/data @/other"));
    let root = setup.scratch.path().display();
    setup.scratch.write("conf/other.cfg", &format!("dataDir={root}/other\n"));
    setup.scratch.write("conf/copy.cfg", &format!("dataDir={root}/data\n"));
    setup.scratch.write("conf/java.env", "ZOOPIDFILE=$ZOOCFGDIR/pid");
    setup.check("start", "Starting zookeeper ... STARTED\nexit 0");
    let pid = fs::read_to_string(setup.scratch.path().join("conf/pid")).unwrap();
    setup.scratch.write("other/zookeeper_server.pid", &pid);
    let spared = format!("no zookeeper to stop (@/conf/pid names process {pid}, the server of @/conf/zoo.cfg)");
    assert!(setup.run("stop other.cfg").contains(&spared));
    for verb in ["start", "restart"] {
        let output = setup.run(&format!("{verb} other.cfg"));
        assert!(
            output.contains("STARTED\n") && output.contains("the pid is in @/other/zookeeper_server.pid"),
            "{output}"
        );
    }
    assert!(setup.run("stop other.cfg").contains("STOPPED"));
    setup.check("start", &format!("Starting zookeeper ... already running as process {pid}.\nexit 1"));
    assert!(setup.run("stop copy.cfg").contains("STOPPED"), "it has the same data, so it is the same server");
}

#[test]
fn a_server_that_ends_at_once_shows_its_last_words() {
    let setup = Setup::new("dataDir=@/data\n", "echo Address already in use; exit 1");
    setup.check(
        "start",
        "Starting zookeeper ... FAILED TO START\nthe server ended with exit status: 1\nAddress already in use\nexit 1",
    );
    assert!(!setup.scratch.path().join("data").exists());
    // The output of earlier servers stays in the log, and is not shown again.
    setup.check(
        "start",
        "Starting zookeeper ... FAILED TO START\nthe server ended with exit status: 1\nAddress already in use\nexit 1",
    );
    let log = fs::read_to_string(setup.scratch.path().join("logs/zookeeper-zk-server-h.out")).unwrap();
    assert_eq!(log, "Address already in use\n".repeat(2));
}

#[test]
fn a_server_in_the_background_stays_when_the_terminal_goes() {
    let setup = Setup::new("dataDir=@/data\n", ENDLESS);
    setup.check("start", "Starting zookeeper ... STARTED\nexit 0");
    let pid = fs::read_to_string(setup.scratch.path().join("data/zookeeper_server.pid")).unwrap();
    let process = rustix::process::Pid::from_raw(pid.parse().unwrap()).unwrap();
    rustix::process::kill_process(process, rustix::process::Signal::HUP).unwrap();
    // Long enough for a shell to end, if it did.
    std::thread::sleep(std::time::Duration::from_millis(300));
    setup.check("start", &format!("Starting zookeeper ... already running as process {pid}.\nexit 1"));
    setup.check("stop", "Stopping zookeeper ... STOPPED\nexit 0");
}

#[test]
fn a_bad_configuration_leaves_no_trace() {
    let setup = Setup::new("dataDir=@/data\ntickTime=x\n", ENDLESS);
    let before = setup.scratch.files();
    setup.check(
        "start",
        "Starting zookeeper ... FAILED TO START\n@/conf/zoo.cfg:2: tickTime = x: For input string: \"x\"; \
         allowed: 1 to 107374182 (ms)\nexit 1",
    );
    setup.check(
        "check-config",
        "Invalid config, exiting abnormally\n@/conf/zoo.cfg:2: tickTime = x: For input string: \"x\"; \
         allowed: 1 to 107374182 (ms)\nexit 2",
    );
    assert_eq!(setup.scratch.files(), before);
}

#[test]
fn a_stale_pid_file_does_not_prevent_a_start() {
    let setup = Setup::new("dataDir=@/data\n", ENDLESS);
    for text in [std::process::id().to_string(), "x".to_string(), String::new()] {
        setup.scratch.write("data/zookeeper_server.pid", &text);
        setup.check(
            "stop",
            "Stopping zookeeper ... no zookeeper to stop (removed stale file @/data/zookeeper_server.pid)\nexit 0",
        );
    }
}

#[test]
fn status_prints_the_mode() {
    use std::io::{Read, Write};
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let found = format!("Client port found: {port}. Client address: 127.0.0.1. Client SSL: false.\n");
    let setup = Setup::new(&format!("clientPort={port}\nclientPortAddress=127.0.0.1\n"), "");
    let replies =
        ["Zxid: 0x0\nMode: standalone\nNode count: 5\n", "This ZooKeeper instance is not currently serving requests\n"];
    let server = std::thread::spawn(move || {
        for reply in replies {
            let (mut client, _) = listener.accept().unwrap();
            let mut word = [0; 4];
            client.read_exact(&mut word).unwrap();
            assert_eq!(&word, b"srvr");
            client.write_all(reply.as_bytes()).unwrap();
        }
        // To close it is not enough, because the new child of another test may still have a copy.
        rustix::net::shutdown(&listener, rustix::net::Shutdown::Read).unwrap();
    });
    let not_running = format!("{found}Error contacting service. It is probably not running.\nexit 1");
    setup.check("status", &format!("{found}Mode: standalone\nexit 0"));
    let waits = "The server runs, and waits for a leader. `ringkeeper-cli status` says more.\nexit 1";
    setup.check("status", &not_running.replace("exit 1", waits));
    server.join().unwrap();
    setup.check("status", &not_running);
}

#[test]
fn version_print_cmd_and_start_foreground() {
    let setup = Setup::new("dataDir=@/data\n", "");
    setup.check("version", &format!("{VERSION_LINE}\nexit 0"));
    setup.check(
        "print-cmd",
        "nohup env ZOO_LOG_DIR=@/logs /bin/sh start-foreground @/conf/zoo.cfg >>@/logs/zookeeper-zk-server-h.out 2>&1 </dev/null\n\
         exit 0",
    );
    for (program, dir) in [("/usr/bin/x", "/var/log/zookeeper"), ("/opt/x/bin/x", "/opt/x/logs"), ("/x", "./logs")] {
        let environment = Environment::new(&[("USER", "zk"), ("HOSTNAME", "h")], Path::new("/"), Path::new(program));
        let variables = Variables::read(Path::new("/none/zoo.cfg"), &environment.with("ZOOCFGDIR", "/none"));
        assert_eq!(console_log(&variables, &environment), Path::new(dir).join("zookeeper-zk-server-h.out"));
    }
    let listed = "start-foreground @/conf/zoo.cfg org.apache.zookeeper.server.quorum.QuorumPeerMain @/conf/zoo.cfg";
    setup.check("start-foreground", &format!("list @/conf/zoo.cfg: {listed}"));
    setup.check("start-foreground x org.apache.zookeeper.server.quorum.QuorumPeerMain /x", "serve x");
    setup.check(
        "--config /none start",
        "Invalid config, exiting abnormally\nno configuration file; looked at /none/zoo.cfg\nexit 2",
    );
    assert!(Cli::try_parse_from(["ringkeeper", "upgrade"]).is_err());
}

#[test]
fn check_config_prints_the_values_in_effect() {
    let setup = Setup::new("dataDir=@/data\ntickTime=2000\nsnapCount=1\nclientPort=2181\n", "");
    let output = setup.run("check-config");
    for line in [
        "tickTime = 2000 (@/conf/zoo.cfg:2)",
        "maxSessionTimeout = 40000 (default)",
        "snapCount = 2 (@/conf/zoo.cfg:3)",
        "WARN @/conf/zoo.cfg:3: SnapCount should be 2 or more. Now, snapCount is reset to 2",
        "The configuration is valid, 1 warning.",
        "exit 0",
    ] {
        assert!(output.lines().any(|found| found == line), "{line:?} is missing:\n{output}");
    }
    assert!(output.contains("\nplacement: core "), "{output}");
    let first: Vec<&str> = output.lines().take(4).filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(first, ["dataDir", "clientPort", "tickTime", "snapCount"], "what differs from the defaults");
}

#[test]
fn check_config_names_the_changed_defaults_until_the_new_release_has_run() {
    let notes = |release: &str, lines: &str, mode: u32| {
        let setup = Setup::new(&format!("dataDir=@/data\n{lines}"), "");
        let dir = setup.scratch.path().join("data/version-2");
        fs::create_dir_all(&dir).unwrap();
        fs::set_permissions(&dir, fs::Permissions::from_mode(mode)).unwrap();
        let text = format!("The server started: 3.9.7-ringkeeper-{release}. Its last run was killed.");
        journal::append(&dir, false, &[Event { text, ..Event::new(1, Kind::Start) }]).unwrap();
        let output = setup.run("check-config");
        assert!(output.ends_with("exit 0"), "{output}");
        let notes = output.lines().filter_map(|line| line.strip_prefix("WARN Changed since 0.7.0: "));
        notes.map(|note| note.split(' ').take(3).collect::<Vec<_>>().join(" ")).collect::<Vec<_>>()
    };
    let affected = "clientPort=2181\nclientPortAddress=127.0.0.1\nautopurge.purgeInterval=1\nenforceQuota=true\n";
    let all = ["if any znode", "the AdminServer shows", "a change of", "the next start", "purges keep the"];
    assert_eq!(notes("0.7.0", affected, 0o755), all);
    assert_eq!(notes(env!("CARGO_PKG_VERSION"), affected, 0o755), [""; 0]);
    let local = "clientPort=2181\nclientPortAddress=127.0.0.1\nadmin.serverAddress=127.0.0.1\n";
    assert_eq!(notes("0.7.0", local, 0o750), ["if any znode"]);
    assert_eq!(notes("0.7.0", "clientPort=2181\nadmin.enableServer=false\n", 0o750), [""; 0]);
}

#[test]
fn check_config_names_the_changed_defaults_whatever_the_other_members_run() {
    let has_notes = |own: &str, other: &str| {
        let servers: String = (1..4).map(|id| format!("server.{id}=127.0.0.1:{id}:1{id}\n")).collect();
        let setup = Setup::new(&format!("dataDir=@/data\ninitLimit=10\nsyncLimit=5\n{servers}"), "");
        setup.scratch.write("data/myid", "1");
        let dir = setup.scratch.path().join("data/version-2");
        fs::create_dir_all(&dir).unwrap();
        let starts = [(1, own), (2, other)].map(|(id, release)| {
            let text = format!("The server started: 3.9.7-ringkeeper-{release}.");
            Event { server: Some(id), text, ..Event::new(id, Kind::Start) }
        });
        journal::append(&dir, false, &starts).unwrap();
        let output = setup.run("check-config");
        assert!(output.ends_with("exit 0"), "{output}");
        output.contains("WARN Changed since 0.7.0: ")
    };
    assert!(has_notes("0.7.0", env!("CARGO_PKG_VERSION")));
    assert!(!has_notes(env!("CARGO_PKG_VERSION"), "0.7.0"));
}

#[test]
fn an_operator_is_warned_of_ports_that_are_open_to_strangers() {
    let warning = "WARN Every machine that can reach the ports between servers can join this ensemble";
    let warns = |host: &str| {
        let servers: String = (1..4).map(|id| format!("server.{id}={host}:{id}:1{id}\n")).collect();
        let setup = Setup::new(&format!("dataDir=@/data\ninitLimit=10\nsyncLimit=5\n{servers}"), "");
        setup.scratch.write("data/myid", "1");
        let output = setup.run("check-config");
        assert!(output.ends_with("exit 0"), "{output}");
        output.contains(warning)
    };
    assert!(warns("10.0.0.1") && !warns("127.0.0.1"));
}

#[test]
fn an_operator_is_warned_of_a_certificate_that_runs_out_and_of_a_key_that_all_can_read() {
    let key = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/tls/expired.pem");
    let lines = "dataDir=@/data\nsecureClientPort=1\nssl.clientAuth=none\nssl.keyStore.location=@/key.pem\n";
    let setup = Setup::new(lines, "");
    setup.scratch.write("key.pem", &fs::read_to_string(key).unwrap());
    let file = setup.scratch.path().join("key.pem");
    for (mode, is_reported) in [(0o644, true), (0o600, false)] {
        fs::set_permissions(&file, fs::Permissions::from_mode(mode)).unwrap();
        let output = setup.run("check-config");
        assert!(output.contains("WARN The certificate in @/key.pem expired at Jan  1 00:00:00 2021"), "{output}");
        assert_eq!(output.contains("can read the private key in @/key.pem"), is_reported, "{output}");
    }
}

#[test]
fn directories_may_not_be_made() {
    let mut setup = Setup::new("dataDir=@/data\n", ENDLESS);
    let conf_dir = setup.scratch.path().join("conf").display().to_string();
    let variables = [("ZOO_DATADIR_AUTOCREATE_DISABLE", "1"), ("ZOOCFGDIR", conf_dir.as_str())];
    setup.environment = Environment::new(&variables, setup.scratch.path(), Path::new("/bin/sh"));
    setup.check("start", "ZooKeeper data directory is missing at @/data fix the path or run initialize\nexit 1");
}
