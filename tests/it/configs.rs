//! Configurations as users have them: a server starts with each file with which Apache runs, finds the options that a
//! package stores elsewhere, and is found in a list of processes like Apache.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use ringkeeper_testkit::*;
use rustix::process::{Pid, Signal, kill_process};

use super::scripts::copy_scripts;

/// The output on both channels, and the exit code.
fn run(command: &mut Command) -> (Option<i32>, String) {
    let output = command.output().expect("it can be run");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code(), text(&output.stdout) + &text(&output.stderr))
}

/// Apache ignores such lines or uses the default, and some installations have had them for years.
#[test]
fn a_file_on_which_apache_runs_starts_the_server() {
    let lines = [
        ("snapCount=", "it counts as 100000"),
        (
            "autopurge.purgeInteval=12",
            "unknown key, ignored; did you mean `autopurge.purgeInterval`? It has its default: 0",
        ),
        ("skipACL=true", "it counts as no"),
        ("globalOutstandingLimit=10k", "it counts as 1000"),
        ("zookeeper.snapshot.trust.empty=true", "did you mean `snapshot.trust.empty`? It has its default: false"),
        ("sslQuorum=true", "only members of an ensemble use it"),
        ("enforce.auth.schemes=digest", "has no effect: enforce.auth.enabled is not true"),
        ("ringkeeper.turbo=1", "unknown key, ignored"),
    ];
    let text: Vec<&str> = lines.iter().map(|(line, _)| *line).collect();
    let mut server = Server::run(&text.join("\n"));
    // Scripts go on only after a 0.
    let (code, said) = run(program().arg("check-config").arg(server.config_path()));
    assert_eq!(code, Some(0), "{said}");
    let (code, _) = run(program().args(["check-config", "--strict"]).arg(server.config_path()));
    assert_eq!(code, Some(2));
    let config = fs::read_to_string(server.config_path()).expect("it is written");
    for (line, holds) in lines {
        let number = config.lines().position(|found| found == line).expect("it is there") + 1;
        let place =
            format!("{}:{number}: {}", server.config_path().display(), line.split('=').next().unwrap_or_default());
        let printed = server.printed();
        let warnings: Vec<&str> = printed.lines().filter(|line| line.contains(&place)).collect();
        assert!(
            warnings.len() == 1 && warnings[0].contains("WARN") && warnings[0].contains(holds),
            "{line}: {warnings:?}"
        );
        assert!(said.lines().any(|said| said.contains(&place) && said.contains(holds)), "{line}: {said}");
    }
    server.stop();
}

/// Windows editors end lines with CR LF and put a byte-order mark before the first one. Some forms add blanks.
#[test]
fn files_may_be_saved_by_any_editor() {
    let members = "server.1=127.0.0.1:1:2;2181\nserver.2=127.0.0.1:3:4;2181\nserver.3=127.0.0.1:5:6;2181\n";
    let dir = Dir::new();
    let data = dir.path().join("data");
    let check = |expected: &str| {
        let (code, said) = run(program().arg("check-config").arg(dir.path().join("zoo.cfg")));
        assert_eq!(code, Some(0), "{said}");
        assert!(said.contains(expected), "{said}");
    };
    let config = format!("dataDir={}\ninitLimit=10\nsyncLimit=5\n", data.display());
    let windows = |text: &str| format!("\u{feff}{}", text.replace('=', " =\t").replace('\n', " \t\r\n"));
    for my_id in ["2", "\u{feff}2\r\n", " 2 \n", "\n2\n"] {
        dir.write("data/myid", my_id);
        dir.write("zoo.cfg", &windows(&(config.clone() + members)));
        check("\nserver.2 = 127.0.0.1:3:4;2181 (");
    }
    let dynamic = dir.write("members", &windows(members));
    dir.write("zoo.cfg", &windows(&format!("{config}dynamicConfigFile={}\n", dynamic.display())));
    check(&format!("\nclientPort = 2181 ({}:2)\n", dynamic.display()));
    check(&format!("\nserver.3 = 127.0.0.1:5:6;2181 ({}:3)\n", dynamic.display()));
}

#[test]
fn a_setting_is_shown_with_the_line_that_it_comes_from() {
    let dir = Dir::new();
    let path = dir.write("zoo.cfg", "dataDir=./data\nserver.1=localhost:2888:3888;127.0.0.1:2181\n");
    let (code, said) = run(program().arg("check-config").arg(&path));
    let line = format!("({}:2)\n", path.display());
    assert_eq!(code, Some(0), "{said}");
    assert!(said.contains(&format!("clientPort = 2181 {line}clientPortAddress = 127.0.0.1 {line}")), "{said}");

    dir.write("zoo.cfg", "dataDir=./data\ninitLimit=10\nsyncLimit=5\nserver.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\n");
    dir.write("data/myid", "1");
    let (_, said) = run(program().arg("check-config").arg(&path).current_dir(dir.path()));
    assert!(said.contains("clientPort is not set: no client can reach this server"), "{said}");

    // The role comes from the line of this server only if that names one.
    let members = "server.1=a:1:2;2181\nserver.2=b:1:2:observer;2181\nserver.3=c:1:2;2181\n";
    dir.write("zoo.cfg", &format!("dataDir=./data\ninitLimit=10\nsyncLimit=5\n{members}"));
    for (my_id, role) in [("1", "peerType = participant (default)\n"), ("2", "peerType = observer (zoo.cfg:5)\n")] {
        dir.write("data/myid", my_id);
        let (_, said) = run(program().args(["check-config", "zoo.cfg"]).current_dir(dir.path()));
        assert!(said.contains(role), "{said}");
        assert!(!said.contains("zoo.cfg is relative"), "somebody has just typed it: {said}");
    }
}

/// A log shipper reads the file to which Apache's server writes.
#[test]
fn a_warning_names_log_settings_of_apache_without_effect() {
    let dir = Dir::new();
    let path = dir.write("zoo.cfg", &format!("dataDir={}\nclientPort=2181\n", dir.path().join("data").display()));
    let is_named = || {
        let (code, said) = run(program().arg("check-config").arg(&path));
        assert_eq!(code, Some(0), "{said}");
        said.contains("logback.xml: has no effect")
    };
    assert!(!is_named());
    dir.write("logback.xml", "<configuration><root level=\"WARN\"/></configuration>");
    assert!(is_named());
}

/// Debian's package has the server's options in separate files.
#[test]
fn options_of_debians_package_count() {
    require!(Need::Program("bash"));
    let dir = Dir::new();
    let port = Port::free();
    let text = format!(
        "dataDir={}\nclientPort={}\nclientPortAddress=127.0.0.1\nadmin.enableServer=false\n",
        dir.path().join("data").display(),
        port.number
    );
    let conf = dir.write("etc/zookeeper/conf/zoo.cfg", &text);
    // It names a file that does not exist, as after copying the directory.
    dir.write(
        "etc/zookeeper/conf/environment",
        "ZOOCFGDIR=/none\nZOOCFG=/none/zoo.cfg\nJAVA_OPTS=\"-Dzookeeper.4lw.commands.whitelist=ruok\"\n",
    );
    dir.write("etc/default/zookeeper", "JAVA_OPTS=\"$JAVA_OPTS -Djute.maxbuffer=4194304\"\n");
    let (code, said) = run(program().arg("check-config").arg(&conf));
    assert_eq!(code, Some(0), "{said}");
    let place = format!("({}:1)", dir.path().join("etc/default/zookeeper").display());
    for line in [format!("jute.maxbuffer = 4194304 {place}"), format!("4lw.commands.whitelist = ruok {place}")] {
        assert!(said.contains(&line), "{said}");
    }

    copy_scripts(dir.path());
    let conf_dir = conf.parent().expect("it is in one");
    let mut by_script = isolated_command(dir.path().join("zkServer.sh"));
    by_script.arg("--config").arg(conf_dir).env("PATH", search_path());
    let mut by_program = program();
    by_program.arg("--config").arg(conf_dir);
    for mut command in [by_script, by_program] {
        command.env("ZOO_LOG_DIR", dir.path()).stdin(Stdio::null());
        let (code, said) = run(command.arg("start"));
        assert_eq!(code, Some(0), "{said}");
        assert_eq!(ask(&format!("127.0.0.1:{}", port.number), "ruok"), "imok");
        let (code, said) = run(program().arg("stop").arg(&conf));
        assert_eq!(code, Some(0), "{said}");
    }
}

/// Scripts search the output of `ps` for `QuorumPeerMain` or the configuration.
#[test]
fn a_server_is_found_in_the_list_of_processes() {
    require!(Need::Program("bash"));
    let dir = Dir::new();
    let port = Port::free();
    let address = format!("127.0.0.1:{}", port.number);
    let text = format!(
        "dataDir={}\nclientPort={}\nclientPortAddress=127.0.0.1\nadmin.enableServer=false\n",
        dir.path().join("data").display(),
        port.number
    );
    let path = dir.write("conf/zoo.cfg", &text);
    copy_scripts(dir.path());
    let tail = format!("\0org.apache.zookeeper.server.quorum.QuorumPeerMain\0{}\0", path.display());
    let is_listed = |pid: i32| {
        let listed = fs::read_to_string(format!("/proc/{pid}/cmdline")).expect("it runs");
        assert!(listed.ends_with(&tail), "{listed:?}");
        assert_eq!(fs::read_to_string(format!("/proc/{pid}/comm")).expect("it runs"), "ringkeeper\n");
    };
    let here = |mut command: Command| {
        command.current_dir(dir.path()).env("ZOO_LOG_DIR", dir.path());
        command.env("PATH", search_path());
        command
    };
    let script = || {
        let mut command = here(isolated_command(dir.path().join("zkServer.sh")));
        command.args(["--config", "conf"]);
        command
    };
    let relative = PathBuf::from("conf/zoo.cfg");
    for (mut command, config) in [
        (here(program()), None),
        (here(program()), Some(relative.clone())),
        (here(program()), Some(path.clone())),
        (script(), None),
    ] {
        let out = dir.path().join("out");
        let log = fs::File::create(&out).expect("it can be made");
        let mut server = command.arg("start-foreground").args(&config).stdout(log).spawn().expect("it can be run");
        wait_for("the server to serve", || try_ask(&address, "srvr").filter(|answer| answer.contains("Mode:")));
        // The listed process is the one that was started.
        is_listed(server.id() as i32);
        kill_process(Pid::from_child(&server), Signal::TERM).expect("it runs");
        assert_eq!(server.wait().expect("it is our child").code(), Some(0));
        let printed = fs::read_to_string(out).expect("it is there");
        assert_eq!(printed.matches("Reading configuration from").count(), 1, "{printed}");
    }
    for mut command in [here(program()), script()] {
        let (code, said) = run(command.arg("start"));
        assert_eq!(code, Some(0), "{said}");
        let pid = fs::read_to_string(dir.path().join("data/zookeeper_server.pid")).expect("it is written");
        is_listed(pid.parse().expect("a number"));
        let (code, said) = run(here(program()).arg("stop"));
        assert_eq!(code, Some(0), "{said}");
    }
}

#[test]
fn log_shippers_can_get_apaches_layout() {
    let ensemble = Ensemble::run(1, 0, "standaloneEnabled=false\nringkeeper.logFormat=apache\n");
    let printed = ensemble.servers[0].printed();
    let line = printed.lines().find(|line| line.contains("binding to port")).expect(&printed);
    let (time, rest) = line.split_once(" [myid:1] - INFO  [main:announce@").expect(line);
    assert_eq!(time.replace(|c: char| c.is_ascii_digit(), "0"), "0000-00-00 00:00:00,000");
    assert!(rest.trim_start_matches(|c: char| c.is_ascii_digit()).starts_with("] - binding to port"), "{line}");
}

/// The keys of their files, with free ports. Relative directories are below the server's working directory.
#[test]
fn the_files_of_kafka_pulsar_bookkeeper_and_hbase_work() {
    let ports = [(); 3].map(|()| Port::free());
    let [metrics, quorum, election] = ports.each_ref().map(|port| port.number);
    let usual = "initLimit=10\nsyncLimit=5\nautopurge.snapRetainCount=3\nautopurge.purgeInterval=1\n";
    let kafka = "maxClientCnxns=0\nadmin.enableServer=false\n".to_owned();
    let pulsar = format!(
        "{usual}dataDir=data/zookeeper\nforceSync=yes\nsslQuorum=false\nportUnification=false\n\
         metricsProvider.className=org.apache.pulsar.metrics.prometheus.zookeeper.PrometheusMetricsProvider\n\
         metricsProvider.httpHost=127.0.0.1\nmetricsProvider.httpPort={metrics}\nmetricsProvider.exportJvmInfo=true\n"
    );
    let bookkeeper = format!(
        "{usual}dataDir=data/zookeeper\ndataLogDir=data/zookeeper/txlog\nadminPort=9990\nzookeeper.admin.enableServer=true\n\
         globalOutstandingLimit=1000\nsnapCount=100000\nelectionAlg=3\nleaderServes=yes\nskipACL=no\n\
         standaloneEnabled=false\nserver.1=127.0.0.1:{quorum}:{election}:participant\n"
    );
    let hbase = format!("{usual}maxClientCnxns=300\nmaxSessionTimeout=90000\nserver.0=localhost:{quorum}:{election}\n");
    for settings in [&kafka, &pulsar, &bookkeeper, &hbase] {
        let mut server = Server::new(settings);
        server.dir.write("data/zookeeper/myid", "1");
        server.start();
        server.client().call(&create("/works", None)).ok();
        if *settings == pulsar {
            let answer = ask(&format!("127.0.0.1:{metrics}"), "GET /metrics HTTP/1.0\r\n\r\n");
            assert!(answer.contains("\nznode_count "), "{answer}");
        }
    }
}
