//! Each four-letter word and each command of the AdminServer, while everything is large.

use std::fs::File;
use std::io::{self, Read, Write as _};
use std::net::TcpStream;

use ringkeeper_core::cnxn::FourLetter;

use super::Job;
use super::bystanders::Measurement;
use super::requests::{TIMEOUT, wait_until};
use super::site::{Role, SUPER_LOGIN, Site};
use crate::http::asked;

/// The commands that the AdminServer's own list leaves out, because Apache does not have them.
const UNLISTED_COMMANDS: [&str; 3] = ["activity", "diagnostics", "events"];
/// Commands that close connections. They come last, because the site must be filled again after each.
const DISRUPTIVE_COMMANDS: [&str; 2] = ["shed_connections", "restore"];
/// The part of a reply that shows whether it is an error.
const HEAD_BYTES: u64 = 200;
/// How often a request is sent if the shards do not reply to the server's queries in time.
const TRIES: usize = 5;

pub fn jobs(site: &Site<'_>) -> Vec<Job> {
    let words =
        FourLetter::all().map(|word| Job::new(format!("word {}", word.word()), move |site| send_word(site, word)));
    let (_, list) = asked(&site.admin, "GET /commands");
    let listed = list.split("href=\"/commands/").skip(1).filter_map(|link| link.split('"').next());
    let mut names: Vec<String> = listed.chain(UNLISTED_COMMANDS).map(str::to_owned).collect();
    assert!(DISRUPTIVE_COMMANDS.iter().all(|name| names.iter().any(|it| it == name)), "the list is {list}");
    names.sort_by_key(|name| DISRUPTIVE_COMMANDS.iter().position(|it| it == name));
    // In an ensemble, a restore ends the epoch, so that the site's server may get another role.
    names.retain(|name| name != "restore" || site.role == Role::Standalone);
    let commands = names.into_iter().map(|name| Job::new(format!("command {name}"), move |site| run(site, &name)));
    words.chain(commands).collect()
}

fn send_word(site: &mut Site<'_>, word: FourLetter) -> Measurement {
    site.complete();
    let address = site.server.address();
    let mask: &[u8] = if word == FourLetter::Stmk { &[0; 8] } else { &[] };
    let request = [word.word().as_bytes(), mask].concat();
    site.measure(|| until_served(&address, || &request[..], |head| !head.contains("not currently serving")))
}

fn run(site: &mut Site<'_>, command: &str) -> Measurement {
    site.complete();
    let admin = site.admin.clone();
    match command {
        "shed_connections" => {
            let body = br#"{"percentage": 100}"#;
            site.measure_disruption(|| send_http(&admin, "POST", command, || &body[..], body.len() as u64))
        }
        "restore" => {
            send_http(&admin, "GET", "snapshot?streaming=false", io::empty, 0);
            let snapshots = ringkeeper_storage::snapshot::list_by_name(&site.server.log_dir()).expect("it is readable");
            let newest = snapshots.into_iter().max_by_key(|file| file.zxid).expect("there is a snapshot").path;
            let bytes = newest.metadata().expect("it is there").len();
            let body = || File::open(&newest).expect("it is there");
            site.measure_disruption(|| send_http(&admin, "POST", command, body, bytes))
        }
        _ => site.measure(|| send_http(&admin, "GET", command, io::empty, 0)),
    }
}

fn send_http<R: Read>(admin: &str, method: &str, command: &str, body: impl Fn() -> R, body_bytes: u64) {
    let head = format!(
        "{method} /commands/{command} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
         Authorization: {SUPER_LOGIN}\r\nContent-Length: {body_bytes}\r\n\r\n"
    );
    until_served(admin, || head.as_bytes().chain(body()), |head| head.starts_with("HTTP/1.1 200"));
}

/// Sends a request and discards the reply. The server gives up a query to its shards after a few seconds, which an
/// overloaded machine can exceed.
fn until_served<R: Read>(address: &str, request: impl Fn() -> R, is_served: impl Fn(&str) -> bool) {
    let mut tries = 0;
    wait_until("a reply", || {
        let mut socket = TcpStream::connect(address).expect("it listens");
        socket.set_read_timeout(Some(TIMEOUT)).expect("it is not zero");
        io::copy(&mut request(), &mut socket).and_then(|_| socket.flush()).expect("the request can be sent");
        let mut head = Vec::new();
        (&socket).take(HEAD_BYTES).read_to_end(&mut head).expect("the server replies");
        io::copy(&mut socket, &mut io::sink()).expect("the server replies");
        let head = String::from_utf8_lossy(&head);
        tries += 1;
        assert!(is_served(&head) || tries < TRIES, "the server replies: {head}");
        is_served(&head)
    });
}
