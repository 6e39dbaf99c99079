//! Help, version and errors of every program.

use std::net::TcpListener;
use std::process::Output;

use ringkeeper_testkit::{Dir, Need, isolated_command, program_path, require};

const PROGRAMS: [&str; 5] =
    ["ringkeeper", "ringkeeper-cli", "ringkeeper-latency", "ringkeeper-log", "ringkeeper-snapshot"];

/// Runs a program in an empty directory. Returns the exit code, standard output and standard error.
fn run(program: &str, words: &[&str]) -> (Option<i32>, String, String) {
    let dir = Dir::new();
    let Output { status, stdout, stderr } =
        isolated_command(program_path(program)).args(words).current_dir(dir.path()).output().expect("it can be run");
    (status.code(), String::from_utf8(stdout).unwrap(), String::from_utf8(stderr).unwrap())
}

#[test]
fn each_tells_its_use_and_its_version() {
    for name in PROGRAMS {
        for word in ["--help", "-h", "help"] {
            let (code, out, err) = run(name, &[word]);
            assert_eq!((code, err.as_str()), (Some(0), ""), "{name} {word}: {out}");
            assert!(out.contains("Usage:") || word == "help", "{name} {word}: {out}");
            assert!(out.lines().count() > 5, "{name} {word}: {out}");
        }
        let (_, help, _) = run(name, &["--help"]);
        assert!(help.contains("Example"), "{name}: {help}");
        for word in ["--version", "-V"] {
            let (code, out, err) = run(name, &[word]);
            assert_eq!((code, err.as_str()), (Some(0), ""), "{name} {word}");
            assert!(out.contains(env!("CARGO_PKG_VERSION")), "{name} {word}: {out}");
        }
        let (code, out, err) = run(name, &["--no-such-option"]);
        assert!(code != Some(0) && out.is_empty(), "{name}: {out}");
        assert!(err.contains("--no-such-option") && err.contains("--help"), "{name}: {err}");
    }
}

#[test]
fn each_has_completions_and_a_manual_page() {
    require!(Need::Program("bash"));
    let commands = ["prepare-apache", "deleteall", "compare", "repair", "summary"];
    for (name, command) in PROGRAMS.into_iter().zip(commands) {
        let generated = |what: &str| {
            let (code, out, err) = run(name, &["--generate", what]);
            assert_eq!((code, err.as_str()), (Some(0), ""), "{name} {what}");
            out
        };
        for shell in ["zsh", "fish"] {
            assert!(generated(shell).contains(command), "{name} {shell}");
        }
        let page = generated("man").replace("\\-", "-");
        for part in [".SH SYNOPSIS", ".SH OPTIONS", &format!(".SS {command}\n")] {
            assert!(page.contains(part), "{name} lacks {part}");
        }
        let completed = |words: &[&str]| {
            let press_tab = format!(
                "COMP_WORDS=({name} {}); COMP_CWORD={}; set -- $(complete -p {name} | grep -o -- '-F [^ ]*'); \
                 $2 {name} ${{COMP_WORDS[-1]}} ${{COMP_WORDS[-2]}}; echo ${{COMPREPLY[*]}}",
                words.join(" "),
                words.len()
            );
            let dir = Dir::new();
            let output = isolated_command("bash").arg(dir.write("script", &(generated("bash") + &press_tab))).output();
            String::from_utf8_lossy(&output.unwrap().stdout).trim().to_owned()
        };
        assert_eq!(completed(&[&command[..command.len() - 1]]), command, "{name}");
        assert!(completed(&[command, "-"]).starts_with('-'), "{name} {command} has no options");
    }
}

#[test]
fn a_closed_pipe_is_no_error_message() {
    let dir = Dir::new();
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    let mut check = isolated_command(program_path("ringkeeper"));
    let output = check.arg("check-config").arg(dir.write("zoo.cfg", "dataDir=/d\n")).stdout(writer).output();
    let said = String::from_utf8(output.expect("it can be run").stderr).unwrap();
    assert!(said.contains("Using config") && !said.contains("Broken pipe"), "{said}");
}

/// For any other command, the shell would connect.
#[test]
fn the_shell_explains_itself_without_a_server() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    listener.set_nonblocking(true).expect("it can be polled");
    let address = listener.local_addr().expect("it has one").to_string();
    for line in ["--help", "help", "help create", "create --help", "version", "bogus", "history", "-bogus", "-timeout"]
    {
        let mut words = vec!["-server", &address, "-client-configuration", "no-such-file"];
        words.extend(line.split(' '));
        let (code, out, err) = run(PROGRAMS[1], &words);
        assert!(!format!("{out}{err}").contains("no-such-file"), "{line}: {err}");
        let expected = match line {
            "bogus" => 127,
            "-bogus" | "-timeout" => 2,
            _ => 0,
        };
        assert_eq!(code, Some(expected), "{line}: {out}{err}");
        assert!(listener.accept().is_err(), "{line} connects");
    }
}
