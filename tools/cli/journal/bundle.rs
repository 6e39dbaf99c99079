//! `bundle`: one archive for a bug report. It contains only responses that have neither secrets nor the data of znodes:
//! ringkeeper's commands `diagnostics` and `events`, and three four-letter words, which Apache's servers answer too.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::{CommandFactory as _, Parser};
use flate2::Compression;
use flate2::write::GzEncoder;
use ringkeeper_common::status::Status;
use ringkeeper_storage::journal::{Event, Filter, Gap, GapCause, merge};
use ringkeeper_tools::counted::counted;
use ringkeeper_tools::offline::times;
use ringkeeper_tools::terminal::{one_line, printable};
use rustls::ClientConfig;
use serde_json::Value;

use super::events;
use crate::admin::{AdminOptions, GlobalOptions, Members, Response, Responses, parse};
use crate::client::address::Server;
use crate::client::{self, Address};
use crate::failure::Failure;
use crate::output::Output;
use crate::parallel::in_parallel;
use crate::status;

/// The command.
pub const NAME: &str = "bundle";
const WORDS: [&str; 3] = ["srvr", "mntr", "conf"];
/// How long a server may be silent after a word.
const WORD_TIMEOUT: Duration = Duration::from_secs(3);

/// Writes an archive for a bug report, from all members that answer: versions, configuration, status, events, metrics
/// and the last log lines. It contains addresses, user names and paths, but no secrets and no data of znodes.
#[derive(Parser, Clone, Debug)]
#[command(name = NAME, disable_help_flag = true)]
struct BundleOptions {
    /// The archive, which must not exist [default: ringkeeper-bundle-TIME.tar.gz]
    file: Option<PathBuf>,
    #[command(flatten)]
    servers: AdminOptions,
}

/// A file of the archive: its name and its text.
type ArchiveEntry = (String, String);

pub fn definition() -> clap::Command {
    BundleOptions::command()
}

/// Executes the command. `words` begins with `bundle`.
pub fn bundle(
    out: &mut Output,
    global: &GlobalOptions,
    tls: Option<&Arc<ClientConfig>>,
    words: &[String],
) -> Result<(), Failure> {
    let options: BundleOptions = parse(words)?;
    let now = jiff::Timestamp::now().as_millisecond();
    let name = format!("ringkeeper-bundle-{}", times::local(now, "%Y%m%d-%H%M%S"));
    let file = options.file.unwrap_or_else(|| format!("{name}.tar.gz").into());
    if file.exists() {
        return Err(Failure::malformed(format!("{} exists, and is not replaced. Name another file", file.display())));
    }
    let mut members = Members::find(&options.servers, global, tls)?;
    let diagnostics = members.query("diagnostics");
    let mut missing = diagnostics.all_missing();
    if members.known.is_empty() {
        missing.push("journals, logs and configurations: admin.enableServer is false".to_owned());
    }
    let mut entries: Vec<ArchiveEntry> = diagnostics.responses.iter().enumerate().flat_map(of_member).collect();
    members.known = diagnostics.responses.iter().map(|response| response.from.clone()).collect();
    let mut gaps = Vec::new();
    entries.extend(journal(&members, &mut missing, &mut gaps));
    // With --admin, -server is often only its default.
    let named = if options.servers.admin.is_empty() { global.server.as_str() } else { "" };
    entries.extend(word_entries(&client_ports(named, &diagnostics), tls, &mut missing));
    if entries.is_empty() {
        return Err(Failure::malformed(format!("No server answers.\n{}", missing.join("\n"))));
    }
    let mut notes: Vec<String> = missing.iter().map(|why| format!("Missing: {}", one_line(why))).collect();
    notes.extend(gaps.iter().map(events::gap_line));
    entries.insert(0, summary(now, &notes));
    write(&file, &name, now, &entries).map_err(|error| Failure::malformed(format!("{}: {error}", file.display())))?;
    for note in &notes {
        out.note(note);
    }
    if let Ok(Some(chroot)) = global.chroot() {
        out.note(format_args!(
            "The bundle describes whole servers, so it also names paths outside the chroot {chroot}."
        ));
    }
    out.line(format_args!(
        "Wrote {}, with the journals of {}.{} It names addresses, users and paths: read it before you share it.",
        file.display(),
        counted(diagnostics.responses.len(), "server"),
        if missing.is_empty() { "" } else { " It is incomplete." },
    ));
    out.put("file", file.display().to_string());
    out.put("entries", entries.into_iter().map(|(name, _)| name).collect::<Vec<_>>());
    out.put("is_complete", notes.is_empty());
    out.put("missing", missing);
    out.put("gaps", gaps.iter().map(Gap::json).collect::<Vec<_>>());
    if diagnostics.responses.is_empty() {
        let why = "The bundle has no journal, log or configuration, because no AdminServer has sent them.";
        return Err(Failure::malformed(why).with("Run this on the machine of a server, or add --admin URL".to_owned()));
    }
    Ok(())
}

fn summary(now: i64, notes: &[String]) -> ArchiveEntry {
    let lines: String = notes.iter().map(|note| format!("{note}\n")).collect();
    let text = format!("Made at {} by ringkeeper-cli {}\n{lines}", times::rfc3339(now), crate::version::line());
    ("summary.txt".to_owned(), text)
}

fn of_member((at, Response { body, .. }): (usize, &Response)) -> Vec<ArchiveEntry> {
    let dir = body["server"].as_i64().map_or_else(|| format!("standalone-{}", at + 1), |id| format!("server-{id}"));
    let text = |key: &str| body[key].as_str().unwrap_or_default().to_owned();
    let lines = body["log"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let files = [
        ("version.txt", format!("{}\n{}", text("version"), text("environment"))),
        ("configuration.txt", text("configuration")),
        ("status.json", format!("{:#}\n", body["status"])),
        ("metrics.txt", text("metrics")),
        ("log.txt", lines.map(|line| format!("{}\n", one_line(line))).collect()),
    ];
    files.into_iter().map(|(name, text)| (format!("{dir}/{name}"), text)).collect()
}

/// The merged timeline. Incidents are fetched by themselves too, because routine events may fill a response.
fn journal(members: &Members, missing: &mut Vec<String>, gaps: &mut Vec<Gap>) -> Vec<ArchiveEntry> {
    let mut all = Vec::new();
    for incidents in [true, false] {
        let command = events::command(&Filter { incidents, limit: events::LIMIT_MAX.into(), ..Filter::default() });
        let mut responses = Vec::new();
        for (url, response) in
            members.known.iter().zip(in_parallel(&members.known, |url| members.query_one(url, &command)))
        {
            match response {
                Ok(response) => responses.push(response),
                Err(why) => missing.push(format!("the events of {url}: {why}")),
            }
        }
        let found = events::found_in(&responses);
        all.extend(found.events);
        // A bundle has only the newest events anyway.
        if !incidents {
            gaps.extend(found.gaps.into_iter().filter(|gap| gap.cause != GapCause::Rotated));
        }
    }
    let all = merge(all);
    if all.is_empty() {
        return Vec::new();
    }
    let lines = |line: fn(&Event) -> String| all.iter().map(|event| line(event) + "\n").collect::<String>();
    let files = [
        ("events.txt", lines(|event| events::line(event, false))),
        ("events.jsonl", lines(|event| event.json().to_string())),
    ];
    files.into_iter().map(|(name, text)| (name.to_owned(), text)).collect()
}

/// The servers of the connection string, and the members without diagnostics whose client port is known.
fn client_ports(named: &str, diagnostics: &Responses) -> Vec<Server> {
    let statuses = diagnostics.responses.iter().filter_map(|response| Status::from_json(&response.body["status"]));
    let statuses: Vec<Status> = statuses.collect();
    let members = statuses.iter().filter_map(Status::ensemble).flat_map(|view| &view.members);
    let others = members.filter(|member| !diagnostics.has(&member.id.into())).filter_map(status::client_port_of);
    let named = Address::parse(named).into_iter().flat_map(|address| address.servers);
    let mut seen = BTreeSet::new();
    others.chain(named).filter(|server| seen.insert(server.to_string())).collect()
}

/// The replies of these servers to [`WORDS`].
fn word_entries(servers: &[Server], tls: Option<&Arc<ClientConfig>>, missing: &mut Vec<String>) -> Vec<ArchiveEntry> {
    let mut entries = Vec::new();
    for (server, replies) in servers.iter().zip(in_parallel(servers, |server| of_words(server, tls))) {
        match replies {
            Ok(replies) => entries.extend(replies),
            Err(error) => missing.push(format!("{server}: {error}")),
        }
    }
    entries
}

fn of_words(server: &Server, tls: Option<&Arc<ClientConfig>>) -> io::Result<Vec<ArchiveEntry>> {
    let dir = server.to_string().replace(|c: char| !c.is_ascii_alphanumeric() && c != '.', "-");
    let query = |word: &&str| {
        let response = client::send_word(server, tls, word, WORD_TIMEOUT)?;
        let response = String::from_utf8_lossy(&response);
        // `mntr` names the top-level znodes whatever their ACLs say. `diagnostics` has those that the user may list.
        let lines = response.split_inclusive('\n').filter(|line| !line.contains("_per_namespace"));
        Ok((format!("words-{dir}/{word}.txt"), lines.collect()))
    };
    WORDS.iter().map(query).collect()
}

fn write(path: &Path, top: &str, now: i64, entries: &[ArchiveEntry]) -> io::Result<()> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    let fill = || {
        let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
        for (name, text) in entries {
            let text = printable(text);
            let mut header = tar::Header::new_gnu();
            header.set_size(text.len() as u64);
            header.set_mode(0o600);
            header.set_mtime(now as u64 / 1000);
            archive.append_data(&mut header, format!("{top}/{name}"), text.as_bytes())?;
        }
        archive.into_inner()?.finish()?.sync_all()
    };
    fill().inspect_err(|_| drop(fs::remove_file(path)))
}
