//! `sessions` and `watches`: the clients of all members, from AdminServer commands that Apache's servers have too.

use std::collections::BTreeMap;
use std::sync::Arc;

use clap::{CommandFactory as _, Parser};
use ringkeeper_core::tree::path::is_within;
use ringkeeper_core::types::SessionId;
use ringkeeper_tools::terminal::one_line;
use rustls::ClientConfig;
use serde_json::{Value, json};

use crate::admin::{AdminOptions, GlobalOptions, Members, Response, Responses, parse};
use crate::client::path;
use crate::failure::Failure;
use crate::output::Output;

pub const SESSIONS: &str = "sessions";
pub const WATCHES: &str = "watches";
/// The field of a list that counts the paths that ACLs hide from the caller.
const HIDDEN_COUNTS: &str = "session_id_to_hidden_path_count";

/// Lists the sessions of the ensemble, with their clients and the number of their ephemerals. Fails if a member does
/// not answer.
#[derive(Parser, Debug)]
#[command(name = SESSIONS, disable_help_flag = true)]
struct SessionsOptions {
    #[command(flatten)]
    servers: AdminOptions,
}

/// Lists the data watches on all members. As with the four-letter word wchp, watches on lists of children are left out.
/// Fails if a member does not answer.
#[derive(Parser, Debug)]
#[command(name = WATCHES, disable_help_flag = true)]
struct WatchesOptions {
    /// Only this znode and those below it
    #[arg(default_value = "/", value_parser = ringkeeper_tools::offline::znode)]
    path: String,
    #[command(flatten)]
    servers: AdminOptions,
}

#[derive(Default)]
struct SessionRow {
    /// `None` without a connection to a server that has answered.
    connection: Option<Connection>,
    ephemerals: usize,
}

struct Connection {
    address: String,
    /// The AdminServer that has reported it.
    server: String,
    timeout_ms: i64,
    packets: i64,
}

pub fn sessions_definition() -> clap::Command {
    SessionsOptions::command()
}

pub fn watches_definition() -> clap::Command {
    WatchesOptions::command()
}

/// Executes the command. `words` begins with `sessions`.
pub fn sessions(
    out: &mut Output,
    global: &GlobalOptions,
    tls: Option<&Arc<ClientConfig>>,
    words: &[String],
) -> Result<(), Failure> {
    let options: SessionsOptions = parse(words)?;
    let mut members = Members::find(&options.servers, global, tls)?;
    let connections = request(&mut members, "connections", "cons")?;
    let dumps = members.query("dump");
    let mut sessions = connected(&connections);
    // Of Apache's servers, only the leader knows all sessions.
    for Response { body, .. } in &dumps.responses {
        for id in entries(&body["expiry_time_to_session_ids"]).flat_map(|(_, ids)| list(ids)).filter_map(Value::as_i64)
        {
            sessions.entry(id).or_default();
        }
        let mut counts: BTreeMap<i64, usize> = hidden_counts(body).collect();
        for (id, paths) in by_session(&body["session_id_to_ephemeral_paths"]) {
            *counts.entry(id).or_default() += paths.len();
        }
        for (id, count) in counts {
            sessions.entry(id).or_default().ephemerals = count;
        }
    }
    let mut rows = vec![["SESSION", "CLIENT", "TIMEOUT", "EPHEMERALS", "PACKETS", "SERVER"].map(str::to_owned)];
    out.put("sessions", json!([]));
    for (id, SessionRow { connection, ephemerals }) in sessions {
        let id = SessionId(id).to_string();
        let connection = connection.as_ref();
        let cell = |text: fn(&Connection) -> String| connection.map_or_else(|| "-".to_owned(), text);
        rows.push([
            id.clone(),
            cell(|it| it.address.clone()),
            cell(|it| format!("{}ms", it.timeout_ms)),
            ephemerals.to_string(),
            cell(|it| it.packets.to_string()),
            cell(|it| it.server.clone()),
        ]);
        let session = json!({
            "session": id,
            "address": connection.map(|it| &it.address),
            "timeout_ms": connection.map(|it| it.timeout_ms),
            "ephemerals": ephemerals,
            "packets_received": connection.map(|it| it.packets),
            "server": connection.map(|it| &it.server),
        });
        out.push("sessions", session);
    }
    print_table(out, &rows)?;
    finish(out, [connections.all_missing(), dumps.all_missing()].concat())
}

/// Executes the command. `words` begins with `watches`.
pub fn watches(
    out: &mut Output,
    global: &GlobalOptions,
    tls: Option<&Arc<ClientConfig>>,
    words: &[String],
) -> Result<(), Failure> {
    let options: WatchesOptions = parse(words)?;
    let mut members = Members::find(&options.servers, global, tls)?;
    let all = request(&mut members, "watches", "wchp")?;
    let connections = members.query("connections");
    let sessions = connected(&connections);
    let chroot = global.chroot()?;
    let mut watches: Vec<(&str, i64)> = Vec::new();
    for (id, paths) in
        all.responses.iter().flat_map(|response| by_session(&response.body["session_id_to_watched_paths"]))
    {
        let paths = paths.iter().filter_map(|watched| path::inside(chroot.as_deref(), watched.as_str()?));
        watches.extend(
            paths.filter(|path| options.path.is_empty() || is_within(path, &options.path)).map(|path| (path, id)),
        );
    }
    watches.sort_unstable();
    watches.dedup();
    let mut rows = vec![["SESSION", "CLIENT", "PATH"].map(str::to_owned)];
    out.put("watches", json!([]));
    for (path, id) in watches {
        let address = sessions.get(&id).and_then(|session| session.connection.as_ref()).map(|it| it.address.as_str());
        let id = SessionId(id).to_string();
        out.push("watches", json!({"path": path, "session": id, "address": address}));
        rows.push([id, address.unwrap_or("-").to_owned(), path.to_owned()]);
    }
    print_table(out, &rows)?;
    out.note("Servers list only data watches, and none on lists of children.");
    let hidden: usize = all.responses.iter().flat_map(|it| hidden_counts(&it.body)).map(|(_, count)| count).sum();
    if hidden > 0 {
        out.put("hidden", hidden);
        let advice = "To see them, use --login-file with a digest user who may list them, or the one in superDigest.";
        out.note(format_args!("ACLs hide {hidden} of the servers' watches. {advice}"));
    }
    finish(out, [all.all_missing(), connections.all_missing()].concat())
}

/// Fails if no server answers. Further commands go only to those that have.
fn request(members: &mut Members, command: &str, word: &str) -> Result<Responses, Failure> {
    let all = members.query(command);
    if all.responses.is_empty() {
        return Err(members.failure(&all.missing, &format!("The four-letter word {word} lists those of one server")));
    }
    members.known = all.responses.iter().map(|response| response.from.clone()).collect();
    Ok(all)
}

/// The sessions in the responses to `connections`.
fn connected(all: &Responses) -> BTreeMap<i64, SessionRow> {
    let mut sessions = BTreeMap::new();
    for Response { from, body, .. } in &all.responses {
        for connection in list(&body["connections"]).iter().chain(list(&body["secure_connections"])) {
            let number = |key: &str| connection[key].as_i64().unwrap_or(0);
            let found = Connection {
                address: connection["remote_socket_address"].as_str().unwrap_or("-").to_owned(),
                server: from.to_string(),
                timeout_ms: number("session_timeout"),
                packets: number("packets_received"),
            };
            sessions.insert(number("session_id"), SessionRow { connection: Some(found), ephemerals: 0 });
        }
    }
    // Connections for four-letter words have no session.
    sessions.remove(&0);
    sessions
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// The lists in an object whose keys are session ids in decimal.
fn by_session(object: &Value) -> impl Iterator<Item = (i64, &[Value])> {
    entries(object).filter_map(|(id, paths)| Some((id.parse().ok()?, list(paths))))
}

/// For each session, the number of its paths that a response leaves out.
fn hidden_counts(body: &Value) -> impl Iterator<Item = (i64, usize)> {
    entries(&body[HIDDEN_COUNTS]).filter_map(|(id, count)| Some((id.parse().ok()?, count.as_u64()? as usize)))
}

fn print_table<const N: usize>(out: &Output, rows: &[[String; N]]) -> Result<(), Failure> {
    let widths: [usize; N] = std::array::from_fn(|at| rows.iter().map(|row| row[at].len()).max().unwrap_or(0));
    for row in rows {
        let padded: String = row[..N - 1].iter().zip(widths).map(|(cell, width)| format!("{cell:width$}  ")).collect();
        out.line(one_line(&(padded + &row[N - 1])));
        out.check()?;
    }
    Ok(())
}

fn finish(out: &mut Output, missing: Vec<String>) -> Result<(), Failure> {
    for why in &missing {
        out.note(one_line(why));
    }
    let is_complete = missing.is_empty();
    out.put("missing", missing);
    if is_complete { Ok(()) } else { Err(Failure::malformed("The list is incomplete: not every member has answered.")) }
}
