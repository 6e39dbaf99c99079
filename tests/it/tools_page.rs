//! The examples in docs/tools.md, run against a server. Their output must be what the page shows, apart from numbers.
//!
//! An example is an indented line that begins with `$ `, followed by its output. A line with only `…` stands for any
//! number of lines.

use std::path::Path;

use ringkeeper_testkit::*;

use crate::admin_snapshots::{ADMIN, admin_of, snapshot};
use crate::tools::{Said, run};

const PAGE: &str = include_str!("../../docs/tools.md");
/// How the page names the server and its `dataDir`.
const SERVER: &str = "zk1:2181";
const DATA_DIR: &str = "/var/lib/zookeeper";

struct Example {
    command: &'static str,
    output: Vec<&'static str>,
}

fn examples() -> Vec<Example> {
    let mut examples = Vec::new();
    let mut lines = PAGE.lines().peekable();
    while let Some(line) = lines.next() {
        if let Some(command) = line.strip_prefix("    $ ") {
            let is_output = |line: &&str| line.is_empty() || line.starts_with("    ") && !line.starts_with("    $ ");
            examples.push(Example { command, output: std::iter::from_fn(|| lines.next_if(is_output)).collect() });
        }
    }
    examples
}

/// The words of each line that has any. A word with a digit keeps only its letters before the first one and after the
/// last, so that numbers, ids and times may differ.
fn shapes<'a>(lines: impl Iterator<Item = &'a str>) -> Vec<String> {
    let word = |word: &str| match (word.find(|c: char| c.is_ascii_digit()), word.rfind(|c: char| c.is_ascii_digit())) {
        (Some(first), _) if word[first..].starts_with("0x") => format!("{}#", &word[..first]),
        (Some(first), Some(last)) => format!("{}#{}", &word[..first], &word[last + 1..]),
        _ => word.to_owned(),
    };
    let line = |line: &str| line.split_whitespace().map(word).collect::<Vec<_>>().join(" ");
    lines.map(line).filter(|line| !line.is_empty()).collect()
}

fn matches(expected: &[String], actual: &[String]) -> bool {
    match expected.split_first() {
        None => actual.is_empty(),
        Some((first, rest)) if first == "…" => (0..=actual.len()).any(|skipped| matches(rest, &actual[skipped..])),
        Some((first, rest)) => actual.first() == Some(first) && matches(rest, &actual[1..]),
    }
}

/// The application that the page describes. Returns its client.
fn run_application(server: &Server) -> Client {
    let mut client = Client::connect_for(&server.address(), 40_000);
    for path in ["/app", "/app/queue", "/app/state", "/app/leader"] {
        client.call(&create(path, None)).ok();
    }
    client.call(&create("/app/config", Some(b"workers=8"))).ok();
    for _ in 0..20 {
        client.call(&set("/app/state", Some(&[b's'; 200_000]))).ok();
    }
    for number in 0..200 {
        client.call(&create(&format!("/app/queue/job-{number}"), Some(&vec![b'j'; 100 + number]))).ok();
    }
    let mut operator = server.client();
    operator.call(&auth("digest", b"alice:secret"));
    operator.call(&delete("/app/config", -1)).ok();
    snapshot(&admin_of(server));
    client
}

#[test]
fn the_examples_print_what_the_page_shows() {
    require!(Need::Program("bash"));
    let server = Server::run(&format!("{ADMIN}ringkeeper.segmentBytes=16777216\n"));
    let mut client = run_application(&server);
    let data_dir = server.dir.path().join("data");
    let examples = examples();
    assert!(examples.len() >= 8, "the page has lost its examples");
    let mut wrong = Vec::new();
    for Example { command, output } in examples {
        let expected = shapes(output.into_iter());
        // Servers record events and activity once a second.
        let attempts = if command.contains(" events") || command.contains(" top") { 40 } else { 1 };
        let mut actual = String::new();
        let is_shown = (0..attempts).any(|_| {
            if command.contains(" top") {
                client.call(&set("/app/state", Some(&[b's'; 200_000]))).ok();
                client.call(&create("/app/leader", None));
            }
            actual = run_example(command, &server.address(), &data_dir);
            // A busy machine adds such events.
            matches(&expected, &shapes(actual.lines().filter(|line| !line.contains("  slow_request  "))))
        });
        if !is_shown {
            wrong.push(format!("$ {command}\n{actual}"));
        }
    }
    assert!(wrong.is_empty(), "docs/tools.md must show:\n\n{}", wrong.join("\n"));
}

/// What a successful command prints, with the names of the page.
fn run_example(command: &str, address: &str, data_dir: &Path) -> String {
    let mut bash = isolated_command("bash");
    // The whole path may need quotes.
    bash.current_dir(data_dir.parent().unwrap());
    let data_dir = format!("./{}", data_dir.file_name().unwrap().display());
    bash.args(["-o", "pipefail", "-c", &command.replace(SERVER, address).replace(DATA_DIR, &data_dir)]);
    bash.env("PATH", search_path()).env("TZ", "UTC");
    let Said { code, out, err } = run(bash);
    assert_eq!(code, Some(0), "{command}\n{out}{err}");
    out.replace(&data_dir, DATA_DIR).replace(address, SERVER)
}
