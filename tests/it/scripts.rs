//! The scripts with the names of Apache's scripts: arguments, output and exit codes. (`tests/apache/logs.sh` compares
//! the output with Apache's.)

use crate::tools::without_quotes;
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use ringkeeper_storage::log::segments;
use ringkeeper_storage::readers::{ApacheReader, Item};
use ringkeeper_storage::snapshot;
use ringkeeper_testkit::*;

/// A copy of the scripts, without programs from an earlier release build beside them, and a directory to work on.
struct Scripts {
    dir: Dir,
}

struct Said {
    code: Option<i32>,
    out: String,
    err: String,
}

impl Scripts {
    fn new() -> Scripts {
        let dir = Dir::new();
        copy_scripts(dir.path());
        Scripts { dir }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Runs a script with these arguments; `@` stands for the directory.
    fn run(&self, script: &str, words: &str) -> Said {
        self.run_with("", script, words)
    }

    /// The same with this text on standard input.
    fn run_with(&self, input: &str, script: &str, words: &str) -> Said {
        let path = search_path();
        let root = self.dir.path().to_str().unwrap();
        let mut command = isolated_command(self.path(script));
        command.args(words.split_ascii_whitespace().map(|word| word.replace('@', root)));
        command.current_dir(self.dir.path()).env("PATH", path).env("ZOOCFGDIR", root);
        command.stdin(fs::File::open(self.dir.write("input", input)).expect("it was written"));
        let output = command.output().expect("it can be run");
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap().replace(root, "@");
        Said { code: output.status.code(), out: text(output.stdout), err: text(output.stderr) }
    }

    #[track_caller]
    fn ends_with(&self, code: i32, script: &str, words: &str) -> Said {
        let said = self.run(script, words);
        assert_eq!(said.code, Some(code), "{script} {words}: {}{}", said.out, said.err);
        said
    }
}

/// Copies the scripts to a directory where they can run.
pub fn copy_scripts(to: &Path) {
    let tools = repository().join("tools");
    let entries = fs::read_dir(tools).unwrap().map(|entry| entry.unwrap().path());
    let scripts = entries.filter(|path| path.extension().is_some_and(|extension| extension == "sh"));
    // By another process: a file that this process has open for writing cannot be run, and a new child of another test
    // may inherit the descriptor.
    let status = isolated_command("cp").args(scripts).arg(to).status().expect("cp is there");
    assert!(status.success(), "{status}");
}

fn golden(name: &str) -> PathBuf {
    repository().join("tests/golden").join(name)
}

#[test]
fn a_server_is_started_asked_and_stopped() {
    require!(Need::Program("bash"));
    let scripts = Scripts::new();
    let port = Port::free();
    let config = format!(
        "dataDir={}\nclientPort={}\nclientPortAddress=127.0.0.1\nadmin.enableServer=false\n",
        "@/data", port.number
    );
    scripts.dir.write("zoo.cfg", &config.replace('@', scripts.dir.path().to_str().unwrap()));
    let started = scripts.ends_with(0, "zkServer.sh", "start");
    assert!(started.out.contains("Starting zookeeper ... STARTED"), "{}{}", started.out, started.err);
    assert!(scripts.path("../logs").exists() || scripts.path("logs").exists(), "its output is kept");
    let status = scripts.ends_with(0, "zkServer.sh", "status");
    assert!(status.out.contains("Mode: standalone"), "{}{}", status.out, status.err);
    let listed = scripts.ends_with(0, "zkCli.sh", &format!("-server 127.0.0.1:{} ls /", port.number));
    assert!(listed.out.ends_with("[zookeeper]\n"), "{}", listed.out);
    let stopped = scripts.ends_with(0, "zkServer.sh", "stop");
    assert!(stopped.out.contains("Stopping zookeeper ... STOPPED"), "{}{}", stopped.out, stopped.err);
    scripts.ends_with(1, "zkServer.sh", "status");
    assert!(scripts.ends_with(0, "zkServer.sh", "bogus").err.starts_with("Usage: "));
    assert!(scripts.ends_with(0, "zkServer.sh", "version").out.contains("ringkeeper, version"));
}

#[test]
fn data_directories_are_made_for_a_first_start() {
    require!(Need::Program("bash"));
    let scripts = Scripts::new();
    let root = scripts.dir.path().to_str().unwrap();
    // As saved by an editor of Windows.
    scripts.dir.write("zoo.cfg", &format!("\u{feff}dataDir = {root}/data\r\ndataLogDir\t{root}/log \r\n"));
    let made = scripts.ends_with(0, "zkServer-initialize.sh", "--myid=3");
    assert_eq!(made.out, "Using myid of 3\n");
    assert_eq!(fs::read_to_string(scripts.path("data/myid")).unwrap(), "3\n");
    for name in ["data/initialize", "data/version-2", "log/version-2"] {
        assert!(scripts.path(name).exists(), "{name}");
    }
    fs::write(scripts.path("data/version-2/snapshot.0"), "").unwrap();
    let refused = scripts.ends_with(1, "zkServer-initialize.sh", "--myid 4");
    assert!(refused.out.starts_with("ZooKeeper data directory already exists at @/data "), "{}", refused.out);
    assert!(scripts.path("data/version-2/snapshot.0").exists());

    let lock = fs::File::open(scripts.path("log/version-2")).unwrap();
    lock.lock().unwrap();
    let refused = scripts.ends_with(1, "zkServer-initialize.sh", "--force");
    assert!(refused.out.ends_with("A server runs on @/log/version-2: nothing is changed\n"), "{}", refused.out);
    assert!(scripts.path("data/version-2/snapshot.0").exists());
    // A new child of another test may have a copy of the descriptor.
    lock.unlock().unwrap();
    scripts.ends_with(0, "zkServer-initialize.sh", "--force");
    assert!(!scripts.path("data/version-2/snapshot.0").exists() && scripts.path("data/myid").exists());
    scripts.ends_with(1, "zkServer-initialize.sh", "--configfile=@/absent");
    assert!(
        scripts.ends_with(1, "zkServer-initialize.sh", "--bogus").out.starts_with("Unknown option: --bogus\nusage: ")
    );
}

#[test]
fn data_stay_if_the_lock_cannot_be_checked() {
    require!(Need::Program("bash"));
    let scripts = Scripts::new();
    let root = scripts.dir.path().to_str().unwrap();
    fs::create_dir(scripts.path("conf")).unwrap();
    scripts.dir.write("conf/zoo.cfg", &format!("dataDir={root}/data\n"));
    scripts.ends_with(0, "zkServer-initialize.sh", "--config @/conf --myid=3");
    assert_eq!(fs::read_to_string(scripts.path("data/myid")).unwrap(), "3\n");
    fs::write(scripts.path("data/version-2/snapshot.0"), "").unwrap();
    // As on a system without util-linux.
    scripts.dir.write("conf/java.env", "flock() { return 127; }\n");
    let refused = scripts.ends_with(1, "zkServer-initialize.sh", "--config @/conf --force");
    let expected = "Unable to see with flock whether a server runs on @/data/version-2: nothing is changed\n";
    assert!(refused.out.ends_with(expected), "{}", refused.out);
    assert!(scripts.path("data/version-2/snapshot.0").exists());
}

/// Apache's scripts use bash, and so do the environment files of operators.
#[test]
fn the_environment_files_may_be_bash() {
    require!(Need::Program("bash"));
    let scripts = Scripts::new();
    scripts.dir.write(
        "zookeeper-env.sh",
        "flags=(-Dzookeeper.client.secure=true -Dzookeeper.ssl.trustStore.location=/absent.pem)\n",
    );
    scripts.dir.write("java.env", "[[ ${#flags[@]} == 2 ]] && CLIENT_JVMFLAGS+=\" ${flags[*]}\"\n");
    let refused = scripts.ends_with(2, "zkCli.sh", "ls /");
    assert!(refused.err.contains("/absent.pem"), "{}", refused.err);
}

#[test]
fn zkenv_sets_apaches_variables_and_may_be_replaced() {
    require!(Need::Program("bash"));
    let scripts = Scripts::new();
    let root = scripts.dir.path().to_str().unwrap();
    scripts.dir.write("site/zookeeper-env.sh", "ZOOPIDFILE=run/zk.pid\n");
    let init = r#"set -eu; . ./zkEnv.sh; echo "$ZOOBINDIR $ZOOCFG $ZOO_LOG_DIR $ZOOPIDFILE $*""#;
    for shell in ["bash", "sh"] {
        let mut command = isolated_command(shell);
        command.args(["-c", init, "./init", "--config", "site", "start"]).env_clear().current_dir(root);
        let said = String::from_utf8(command.output().unwrap().stdout).unwrap();
        let bin = fs::canonicalize(root).unwrap();
        assert_eq!(said, format!("{0} site/zoo.cfg {0}/../logs run/zk.pid start\n", bin.display()), "{shell}");
    }

    scripts.dir.write("own.cfg", &format!("dataDir={root}/data\n"));
    scripts.dir.write("zkEnv.sh", "ZOOCFG=own.cfg\nZOO_LOG_DIR=own\nJVMFLAGS=\"-Da='1' -Db=2\"\nfalse\n");
    scripts.ends_with(0, "zkServer-initialize.sh", "--myid=1");
    assert!(scripts.path("data/myid").exists());
    let line = scripts.ends_with(0, "zkServer.sh", "print-cmd").out;
    assert!(line.contains(r"JVMFLAGS='-Da='\''1'\'' -Db=2' "), "{line}");
    let line = without_quotes(&line);
    assert!(line.contains(" start-foreground @/own.cfg >>") && line.contains("/own/zookeeper-"), "{line}");
    assert!(scripts.path("own").is_dir());
}

#[test]
fn the_program_and_the_script_agree_on_the_variables() {
    require!(Need::Program("bash"));
    let scripts = Scripts::new();
    for name in ["etc/zk/zoo.cfg", "etc/zk/other.cfg", "moved/zoo.cfg"] {
        scripts.dir.write(name, "dataDir=/none\n");
    }
    std::os::unix::fs::symlink("etc/zk", scripts.path("conf")).unwrap();
    scripts.dir.write("etc/default/zookeeper", "ZOO_LOG_DIR=logs\n");
    scripts.dir.write("moved/java.env", "JVMFLAGS=-Xmoved\n");
    for (text, expected) in [
        ("declare -x JVMFLAGS=\"-Da=\\$1\"", "JVMFLAGS='-Da=$1' "),
        ("\u{feff}ZOOCFG=other.cfg\r\nKRB5_CONFIG=$ZOOCFGDIR/krb5\r\n", "/conf/other.cfg"),
        ("ZOOCFGDIR=moved", "JVMFLAGS=-Xmoved "),
        ("JAVA_TOOL_OPTIONS=-Xa\nexport _JAVA_OPTIONS=-Xb", "env _JAVA_OPTIONS=-Xb "),
        ("USER=zk HOSTNAME=h", "/logs/zookeeper-zk-server-h.out"),
    ] {
        scripts.dir.write("conf/zookeeper-env.sh", text);
        let [by_script, by_program] = [scripts.path("zkServer.sh"), "ringkeeper".into()].map(|program| {
            let mut command = isolated_command(program);
            command.args(["--config", "conf", "print-cmd"]).current_dir(scripts.dir.path());
            command.env_clear().env("PATH", search_path()).env("ZOOCFGDIR", "/none");
            String::from_utf8(command.output().unwrap().stdout).unwrap()
        });
        assert_eq!(by_script, by_program, "{text}");
        assert!(by_script.contains(expected), "{text}: {by_script}");
    }
    scripts.dir.write("conf/zookeeper-env.sh", "JVMFLAGS=$(echo -Dzookeeper.snapCount=77)");
    assert!(scripts.ends_with(0, "zkServer.sh", "--config conf check-config --all").out.contains("snapCount = 77 "));
}

#[test]
fn a_server_starts_without_its_working_directory_and_names_a_new_relative_database() {
    require!(Need::Program("bash"));
    let scripts = Scripts::new();
    scripts.dir.write("zoo.cfg", &format!("dataDir={}\nadmin.enableServer=false\n", scripts.path("own").display()));
    scripts.dir.write("java.env", "ZOO_LOG_DIR=$ZOOCFGDIR; mkdir gone; cd gone; rmdir ../gone");
    scripts.ends_with(0, "zkServer.sh", "start");
    assert!(scripts.ends_with(0, "zkServer.sh", "stop").out.contains("STOPPED"));

    scripts.dir.write("zoo.cfg", "dataDir=./data\nadmin.enableServer=false\n");
    scripts.dir.write("java.env", "ZOO_LOG_DIR=$ZOOCFGDIR");
    let said = ["start", "restart", "stop"].map(|verb| scripts.ends_with(0, "zkServer.sh", verb).err);
    assert_eq!(said.map(|said| said.contains("a new, empty database in @/data,")), [true, false, false]);
}

#[test]
fn options_without_quotes_cause_a_warning() {
    require!(Need::Program("bash"));
    let scripts = Scripts::new();
    let root = scripts.dir.path().to_str().unwrap();
    scripts.dir.write("zoo.cfg", &format!("dataDir={root}/data\n"));
    let warns = |text: &str| {
        scripts.dir.write("java.env", text);
        let said = scripts.ends_with(0, "zkServer-initialize.sh", "--force");
        said.err.contains("Warning: in @/java.env, the value of JAVA_OPTS or JVMFLAGS has no effect")
    };
    assert!(warns("export JVMFLAGS=-Xmx1g -Djute.maxbuffer=4194304\n"));
    assert!(!warns("JVMFLAGS=\"-Xmx1g -Djute.maxbuffer=4194304\"\nJAVA_OPTS=-Xmx1g # -server\n"));
}

#[test]
fn logs_are_dumped_recovered_and_chopped() {
    require!(Need::Program("bash"));
    let scripts = Scripts::new();
    fs::copy(golden("apache-3.9/log.1"), scripts.path("log.1")).unwrap();
    let dumped = scripts.ends_with(0, "zkTxnLogToolkit.sh", "@/log.1");
    assert!(dumped.out.starts_with("ZooKeeper Transactional Log File with dbid 0"), "{}", dumped.out);
    assert_eq!(scripts.ends_with(0, "zkTxnLogToolkit.sh", "-d @/log.1").out, dumped.out);
    scripts.ends_with(0, "zkTxnLogToolkit.sh", "-c -z 0x10 @/log.1");
    let chopped = scripts.ends_with(0, "zkTxnLogToolkit.sh", "@/log.1.chopped16");
    assert!(chopped.out.lines().count() < dumped.out.lines().count() && chopped.out.contains(" zxid 0x10 "));
    assert!(!chopped.out.contains(" zxid 0x11 "));
    scripts.ends_with(0, "zkTxnLogToolkit.sh", "-r -y @/log.1");
    assert_eq!(scripts.ends_with(0, "zkTxnLogToolkit.sh", "@/log.1.fixed").out, dumped.out);
    assert!(scripts.ends_with(1, "zkTxnLogToolkit.sh", "-r -y @/log.1").err.contains("already exists"));
    assert!(scripts.ends_with(1, "zkTxnLogToolkit.sh", "@/absent").err.contains("File doesn't exist"));
    assert!(scripts.ends_with(1, "zkTxnLogToolkit.sh", "").out.starts_with("usage: TxnLogToolkit"));
    assert!(scripts.ends_with(0, "zkTxnLogToolkit.sh", "--help").out.starts_with("usage: TxnLogToolkit"));
    assert!(scripts.ends_with(1, "zkTxnLogToolkit.sh", "-x @/log.1").err.starts_with("Unrecognized option: -x"));
}

#[test]
fn records_with_wrong_checksums_are_dumped_too() {
    require!(Need::Program("bash"));
    let scripts = Scripts::new();
    let log = scripts.path("log.1");
    fs::copy(golden("apache-3.9/log.1"), &log).unwrap();
    let whole = scripts.ends_with(0, "zkTxnLogToolkit.sh", "@/log.1").out;
    // Two records in a row, and a later one.
    let wrong = [5, 6, 20];
    spoil_checksums(&log, &wrong);
    // Each record begins with its date, and may have several lines. The first part is the head of the log.
    const DATE: &str = "11/22/26, ";
    let mut expected = String::new();
    for (part, text) in whole.split(DATE).enumerate() {
        expected += &match part.checked_sub(1) {
            None => text.to_owned(),
            Some(record) if wrong.contains(&record) => format!("CRC ERROR - {DATE}{text}{DATE}{text}"),
            Some(_) => format!("{DATE}{text}"),
        };
    }
    assert!(expected.ends_with("EOF reached after 59 txns.\n"));
    assert_eq!(scripts.ends_with(1, "zkTxnLogToolkit.sh", "@/log.1").out, expected);
}

/// As in Apache's tool, beside a server and with answers from a pipe.
#[test]
fn a_recovery_writes_a_repaired_file_or_none() {
    require!(Need::Program("bash"));
    let scripts = Scripts::new();
    let dir = scripts.path("data");
    fs::create_dir(&dir).unwrap();
    let log = dir.join("log.1");
    fs::copy(golden("apache-3.9/log.1"), &log).unwrap();
    let words = |options: &str| format!("{options} @/data/log.1");
    let whole = scripts.ends_with(0, "zkTxnLogToolkit.sh", &words("-d")).out;
    spoil_checksums(&log, &[0, 5, 6, 20]);
    let server = fs::File::open(&dir).unwrap();
    server.lock().unwrap();
    let files = || fs::read_dir(&dir).unwrap().count();
    for (input, code) in [("", 2), ("n\n", 1), ("y\n", 0)] {
        let said = scripts.run_with(input, "zkTxnLogToolkit.sh", &words("-r"));
        assert_eq!(
            (said.code, files()),
            (Some(code), if code == 0 { 2 } else { 1 }),
            "{input}: {}{}",
            said.out,
            said.err
        );
    }
    assert_eq!(scripts.ends_with(0, "zkTxnLogToolkit.sh", &(words("-d") + ".fixed")).out, whole);
}

/// Changes the checksums of these records of an Apache log.
pub fn spoil_checksums(log: &Path, records: &[usize]) {
    let mut reader = ApacheReader::open(log).expect("it is a log");
    let file = fs::File::options().write(true).open(log).expect("it can be written");
    for record in 0.. {
        let Item::Txn(entry) = reader.read().expect("it can be read") else { break };
        if records.contains(&record) {
            file.write_all_at(&[0xff; 4], entry.position + 4).expect("it can be written");
        }
    }
}

#[test]
fn snapshots_are_printed_summed_up_and_compared() {
    require!(Need::Program("bash"));
    let scripts = Scripts::new();
    for name in ["snapshot.0", "snapshot.3b"] {
        fs::copy(golden("apache-3.9").join(name), scripts.path(name)).unwrap();
    }
    let printed = scripts.ends_with(0, "zkSnapShotToolkit.sh", "@/snapshot.3b");
    assert!(printed.out.starts_with("ZNode Details (count=") && printed.out.contains("dataLength = "));
    assert!(scripts.ends_with(0, "zkSnapShotToolkit.sh", "-d @/snapshot.3b").out.contains("  data = "));
    assert!(scripts.ends_with(2, "zkSnapShotToolkit.sh", "").err.starts_with("USAGE: SnapshotFormatter"));
    assert!(scripts.ends_with(2, "zkSnapShotToolkit.sh", "@/absent").err.contains("'@/absent' does not exist"));

    let summary = scripts.ends_with(0, "zkSnapshotRecursiveSummaryToolkit.sh", "@/snapshot.3b / 2");
    assert!(summary.out.starts_with(" /\n   children: "), "{}", summary.out);
    assert!(scripts.ends_with(2, "zkSnapshotRecursiveSummaryToolkit.sh", "@/snapshot.3b").err.starts_with("USAGE: "));

    let words = "-l @/snapshot.0 --right @/snapshot.3b -b 900 -n 100";
    let compared = scripts.ends_with(0, "zkSnapshotComparer.sh", words);
    assert!(compared.out.starts_with("Successfully parsed options!\n"), "{}", compared.out);
    assert!(
        compared.out.contains("Node /large found only in right tree. Descendant size: 1000. Descendant count: 0\n")
    );
    assert!(compared.out.ends_with("All layers compared.\n"));
    assert!(!compared.out.contains("Filtered"));
    let all = scripts.ends_with(0, "zkSnapshotComparer.sh", &format!("{words} -d"));
    assert!(all.out.contains("Filtered right node /a of size 4\n"), "{}", all.out);
    let none = scripts.ends_with(2, "zkSnapshotComparer.sh", "-l @/snapshot.0 -b 1");
    assert_eq!(none.err, "Missing required options: r, n\n");
    assert!(scripts.ends_with(2, "zkSnapshotComparer.sh", "--x 1").err.starts_with("Unrecognized option: --x"));
}

/// The number of snapshots, segments and Apache logs in a directory.
fn contents(dir: &Path) -> (usize, usize, usize) {
    let apache_logs = ringkeeper_storage::log::apache_log::list(dir).unwrap().len();
    (snapshot::list(dir).unwrap().len(), segments::list(dir).unwrap().len(), apache_logs)
}

#[test]
fn clean_up_keeps_all_files_that_a_start_needs() {
    require!(Need::Program("bash"));
    let scripts = Scripts::new();
    // The server takes over an Apache directory, which leads to a snapshot, and each stop leads to another.
    let mut server = Server::new("preAllocSize=1024\n");
    fs::create_dir_all(server.log_dir()).unwrap();
    for name in ["log.1", "log.3c", "snapshot.0", "snapshot.3b"] {
        fs::copy(golden("apache-3.9").join(name), server.log_dir().join(name)).unwrap();
    }
    let data = server.log_dir().parent().unwrap().to_str().unwrap().to_owned();
    scripts.dir.write("zoo.cfg", &format!("  dataDir={data} \n"));
    for round in 0..5 {
        server.start();
        // Wait for the snapshot of the take-over before writing more.
        wait_for("the snapshot of the take-over", || (contents(&server.log_dir()).0 >= 3).then_some(()));
        let mut client = server.client();
        client.call(&create(&format!("/cleanup{round}"), None)).ok();
        for _ in 0..4 {
            client.call(&set(&format!("/cleanup{round}"), Some(&vec![round as u8; 500_000]))).ok();
        }
        server.stop();
    }
    let before = contents(&server.log_dir());
    assert!(before.0 == 8 && before.1 >= 8 && before.2 == 2, "{before:?}");

    let usage = "Usage:\nPurgeTxnLog dataLogDir [snapDir] -n count\n";
    for (words, what) in [
        ("", ""),
        ("-n 2", "count should be greater than or equal to 3\n"),
        ("-n -1", "count should be greater than or equal to 3\n"),
        ("-n three", "'three' can not be parsed to integer.\n"),
        ("@/absent -n 3", "Path '@/absent' does not exist. \n"),
    ] {
        let refused = scripts.ends_with(1, "zkCleanup.sh", words);
        assert!(refused.err == what && refused.out.starts_with(usage), "{words}: {}{}", refused.err, refused.out);
    }
    assert_eq!(contents(&server.log_dir()), before);

    // The segments stay, whether a server runs or not.
    server.start();
    let cleaned = scripts.ends_with(0, "zkCleanup.sh", "-n 4");
    assert_eq!(cleaned.out.lines().filter(|line| line.starts_with("Removing file: ")).count(), 5, "{}", cleaned.out);
    let beside = contents(&server.log_dir());
    assert!(beside.0 == 4 && beside.1 >= before.1 && beside.2 == 1, "{beside:?}");
    server.client().call(&set("/cleanup0", None)).ok();
    server.stop();

    let stopped = contents(&server.log_dir());
    scripts.ends_with(0, "zkCleanup.sh", "-n 3");
    let after = contents(&server.log_dir());
    assert!(after.0 == 3 && after.1 == stopped.1, "{after:?} of {stopped:?}");
    assert_eq!(scripts.ends_with(0, "zkCleanup.sh", "-n 3").out, "", "there is nothing left to remove");
    // Start from each remaining snapshot, newest first.
    for _ in 0..3 {
        server.start();
        let mut client = server.client();
        for round in 0..5 {
            let version = client.call(&exists(&format!("/cleanup{round}"), false)).stat().version;
            assert_eq!(version, if round == 0 { 5 } else { 4 }, "/cleanup{round}");
        }
        assert_eq!(client.call(&get("/large", false)).data().0.map(|data| data.len()), Some(1000));
        drop(client);
        server.kill();
        let newest = snapshot::list(&server.log_dir()).unwrap().remove(0);
        fs::remove_file(newest.path).unwrap();
    }
}
