//! Runs every example in the help texts of the five programs, and checks its output.
//!
//! The examples are read from the programs, and each needs a check in `help_examples/PROGRAM.txt`. A check is a
//! paragraph. The first character of each line says what it is:
//!
//! ```text
//! = EXAMPLE      as the help prints it. "On an ensemble" as the next line runs it against three servers
//! ~ OLD => NEW   replaces a part of the example, such as a long duration
//! $ LINE         a line for bash. {} stands for the example
//! > LINE         a line for the shell. Consecutive ones share a session
//! + TEXT         the output must contain this
//! - TEXT         the output must not contain this
//! ```
//!
//! The script must succeed. If the last line is "Until Ctrl-C", it is instead ended once it has printed all texts.
//!
//! Each check gets new servers with the znodes of [`ZNODES`], and runs in the directory of the first. The hosts and
//! directories of the examples are replaced by theirs. **A check must name `$SERVER` if its example has a default.**

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::time::Instant;

use ringkeeper_testkit::*;
use rustix::process::{Pid, Signal, kill_process_group};

use crate::admin_snapshots::{ADMIN, admin_of};
use crate::tls::{golden, secured};
use crate::tools::ends_with;

const ZNODES: [(&str, &str); 4] =
    [("/app", "top"), ("/app/config", "workers=8"), ("/app/locks", ""), ("/app/locks/lock-1", "")];

/// What stands for the places that the examples name.
const PLACES: [(&str, &str); 10] = [
    ("/tmp", "./tmp"),
    ("/backup", "./backup"),
    ("/var/lib/zookeeper", "./data"),
    ("/etc/zookeeper/conf", "."),
    ("http://zk1:8080", "http://$ADMIN"),
    ("10.0.0.5:2181", "$SERVER"),
    ("test1:2181", "$SERVER"),
    ("zk1:2181", "$SERVER"),
    ("zk2:2181", "$SECOND_SERVER"),
    ("zk1:2281", "localhost:$SECURE_PORT"),
];

/// Precedes each script. `save_snapshot FILE` writes the server's newest state, and `$SHORT` makes a benchmark short.
const PRELUDE: &str = r#"set -e -o pipefail
save_snapshot() {
    ringkeeper-snapshot at last -o saved ./data >/dev/null
    mkdir -p "$(dirname "$1")"
    mv saved/snapshot.* "$1"
}
SHORT="--count 100 --keys 10 --connections 2"
"#;

#[test]
fn the_examples_of_the_server() {
    check_program("ringkeeper", include_str!("help_examples/ringkeeper.txt"));
}

#[test]
fn the_examples_of_the_shell() {
    check_program("ringkeeper-cli", include_str!("help_examples/ringkeeper-cli.txt"));
}

#[test]
fn the_examples_of_the_log_tool() {
    require!(Need::Program("jq"));
    check_program("ringkeeper-log", include_str!("help_examples/ringkeeper-log.txt"));
}

#[test]
fn the_examples_of_the_snapshot_tool() {
    check_program("ringkeeper-snapshot", include_str!("help_examples/ringkeeper-snapshot.txt"));
}

#[test]
fn the_examples_of_the_benchmark() {
    check_program("ringkeeper-latency", include_str!("help_examples/ringkeeper-latency.txt"));
}

fn check_program(program: &str, checks: &str) {
    require!(Need::Program("bash"), Need::FreeSpace);
    let checks: Vec<Check> = checks.split("\n\n").map(Check::parse).collect();
    let examples = examples_of(program);
    let checked: BTreeSet<String> = checks.iter().map(|check| check.example.to_owned()).collect();
    let unchecked = examples.difference(&checked).map(|example| format!("= {example}\nhas no check"));
    let outdated = checked.difference(&examples).map(|example| format!("= {example}\nis not in the help"));
    let failed = checks.iter().filter_map(|check| check.run().err());
    let wrong: Vec<String> = unchecked.chain(outdated).chain(failed).collect();
    assert!(wrong.is_empty(), "tests/it/help_examples/{program}.txt:\n\n{}", wrong.join("\n\n"));
}

/// The examples in the help of a program, and in that of each of its commands.
fn examples_of(program: &str) -> BTreeSet<String> {
    let help = |words: &[&str]| {
        let mut command = isolated_command(program_path(program));
        command.args(words);
        ends_with(0, command)
    };
    let top = help(&["--help"]);
    let listed = top.lines().skip_while(|line| !line.starts_with("Commands")).skip(1);
    let commands = listed.take_while(|line| !line.is_empty()).filter_map(first_column);
    let mut examples = examples_in(&top);
    for command in commands {
        examples.extend(examples_in(&help(&["help", command])));
    }
    examples
}

/// An example follows `Example: `, or is an indented line of a paragraph that has a heading or a call of a program.
fn examples_in(help: &str) -> BTreeSet<String> {
    let mut examples = BTreeSet::new();
    for paragraph in help.split("\n\n") {
        let begins_list = |line: &&str| line.starts_with("Example") || line.starts_with("  ringkeeper");
        for line in paragraph.lines().skip_while(|line| !begins_list(line)) {
            examples.extend(line.strip_prefix("Example: ").or(first_column(line)).map(str::to_owned));
        }
    }
    examples
}

/// The text of an indented line before its explanation. `None` for a line with only an explanation.
fn first_column(line: &str) -> Option<&str> {
    line.strip_prefix("  ")?.split("  ").next().filter(|text| !text.is_empty())
}

#[derive(Default)]
struct Check<'a> {
    example: &'a str,
    script: String,
    expected: Vec<&'a str>,
    forbidden: Vec<&'a str>,
    needs_ensemble: bool,
    is_endless: bool,
}

impl<'a> Check<'a> {
    fn parse(paragraph: &'a str) -> Check<'a> {
        let mut check = Check::default();
        let mut command = String::new();
        for line in paragraph.lines() {
            match line.split_at(2) {
                _ if line == "On an ensemble" => check.needs_ensemble = true,
                _ if line == "Until Ctrl-C" => check.is_endless = true,
                ("= ", example) => {
                    check.example = example;
                    command = example.to_owned();
                }
                ("~ ", replacement) => {
                    let (old, new) = replacement.split_once(" => ").expect("OLD => NEW");
                    assert!(command.contains(old), "{paragraph}");
                    command = command.replace(old, new);
                }
                ("$ ", line) => check.script += &format!("{line}\n"),
                ("> ", line) => {
                    check.script = match check.script.strip_suffix("END\n") {
                        Some(session) => format!("{session}{line}\nEND\n"),
                        None => format!("{}ringkeeper-cli <<END\n{line}\nEND\n", check.script),
                    };
                }
                ("+ ", text) => check.expected.push(text),
                ("- ", text) => check.forbidden.push(text),
                _ => panic!("unknown line: {line}"),
            }
        }
        assert!(check.script.contains("{}") && !check.expected.is_empty(), "it checks nothing:\n{paragraph}");
        for (place, replacement) in PLACES {
            command = command.replace(place, replacement);
        }
        check.script = check.script.replace("{}", &command);
        check
    }

    /// The error has the script and its output.
    fn run(&self) -> Result<(), String> {
        let ports = [(); 4].map(|()| Port::free());
        let servers = if self.needs_ensemble { ensemble() } else { standalone(&ports[0]) };
        let first = &servers.servers[0];
        let mut client = first.client();
        for (path, data) in ZNODES {
            client.call(&create(path, Some(data.as_bytes()))).ok();
        }
        let mut bash = isolated_command("bash");
        bash.args(["-c", &format!("{PRELUDE}{}", self.script)]).current_dir(first.dir.path()).process_group(0);
        bash.env("PATH", search_path()).env("REPOSITORY", repository()).env("CA", golden("ca.pem"));
        bash.env("RINGKEEPER_CLI_SERVER", first.address()).env("ADMIN", admin_of(first));
        bash.env("SESSION", client.session.to_string());
        for (name, port) in ["SECURE_PORT", "PORT1", "PORT2", "PORT3"].iter().zip(&ports) {
            bash.env(name, port.number.to_string());
        }
        for (prefix, server) in ["", "SECOND_", "THIRD_"].iter().zip(&servers.servers) {
            bash.env(format!("{prefix}SERVER"), server.address()).env(format!("{prefix}DIR"), server.dir.path());
        }
        let output = first.dir.path().join("output");
        let file = File::create(&output).unwrap();
        let mut child = bash.stderr(file.try_clone().unwrap()).stdout(file).spawn().unwrap();
        let printed = || String::from_utf8_lossy(&fs::read(&output).unwrap()).into_owned();
        let has_expected = |printed: &str| self.expected.iter().all(|text| printed.contains(text));

        let begin = Instant::now();
        let has_succeeded = wait_for("the example", || match child.try_wait().unwrap() {
            Some(status) => Some(status.success() && !self.is_endless),
            None if self.is_endless && has_expected(&printed()) => Some(true),
            // Unlike the timeout of `wait_for`, this ends the processes, and shows their output.
            None => (begin.elapsed() > WAIT_TIMEOUT.mul_f32(0.9)).then_some(false),
        });
        if child.try_wait().unwrap().is_none() {
            kill_process_group(Pid::from_child(&child), Signal::KILL).unwrap();
        }
        let status = child.wait().unwrap();
        let printed = printed();
        if has_succeeded && has_expected(&printed) && !self.forbidden.iter().any(|text| printed.contains(text)) {
            return Ok(());
        }
        Err(format!(
            "= {}\n{}must print {:?}, and ends with {status}:\n{printed}",
            self.example, self.script, self.expected
        ))
    }
}

fn standalone(secure_port: &Port) -> Ensemble {
    let settings = format!("{ADMIN}4lw.commands.whitelist=*\n{}", secured(secure_port, "ssl.clientAuth=none"));
    let mut servers = Ensemble::of([]);
    servers.servers.push(Server::run(&settings));
    servers
}

fn ensemble() -> Ensemble {
    let ensemble = Ensemble::of((0..3).map(|_| Server::new("")));
    let line = |at: usize| format!("{};{}\n", ensemble.line(at, "127.0.0.1"), ensemble.servers[at].address());
    let lines: String = (0..3).map(line).collect();
    for index in 0..3 {
        ensemble.configure(index, &format!("{ADMIN}4lw.commands.whitelist=*\nreconfigEnabled=true\n{lines}"));
    }
    ensemble.started()
}
