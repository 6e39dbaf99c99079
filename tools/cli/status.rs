//! `status`: the state of all members of an ensemble. It needs no session, so it also works without a quorum.
//!
//! A ringkeeper server assesses the whole ensemble, and answers the word `memb` with the result. [`survey`] finds out
//! the rest. The exit code is 0 only if there is no problem, and the state of each member is known. Remarks are
//! printed after the problems, and do not change it.

mod alone;
mod survey;

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ringkeeper_tools::counted::counted;
use ringkeeper_tools::size::human_bytes;
use ringkeeper_tools::terminal::one_line;
use rustls::ClientConfig;
use serde_json::{Value, json};

use self::survey::Survey;
use crate::client::address::Server;
use crate::client::{self, Address};
use crate::failure::Failure;
use crate::output::{Color, Output, paint};
use crate::parallel::in_parallel;

/// The command.
pub const NAME: &str = "status";
/// How long a server may be silent.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
const HEADS: [&str; 13] = [
    "SERVER",
    "ROLE",
    "BEHIND",
    "DISK FREE",
    "CLIENTS",
    "ADDRESS",
    "LAG",
    "KIND",
    "VERSION",
    "CERTIFICATE",
    "WATCHES",
    "UPTIME",
    "RESTORE WINDOW",
];

type Row = [String; HEADS.len()];
type Tls<'a> = Option<&'a Arc<ClientConfig>>;

/// Executes the command. `servers` is a connection string.
pub fn status(out: &mut Output, servers: &str, tls: Tls<'_>) -> Result<(), Failure> {
    let Address { servers, chroot } = Address::parse(servers).map_err(Failure::malformed)?;
    let mut views = views(&servers, tls);
    // A server that is cut off or refused does not know whether the others have a leader.
    if let Some(ensemble) = best(&views).filter(|view| !is_led(view)) {
        let others = list(&ensemble["members"]).iter().filter(|member| member["is_this"] != true);
        let others = others.filter_map(|member| likely_client_port_of(member, &servers));
        let is_same = |view: &Value| view["members"][0]["addresses"] == ensemble["members"][0]["addresses"];
        let led =
            self::views(&others.collect::<Vec<_>>(), tls).into_iter().filter(|view| is_led(view) && is_same(view));
        views.extend(led.collect::<Vec<_>>());
    }
    let Status { rows, summary, findings, members } = match best(&views) {
        Some(ensemble) => of_ensemble(out, ensemble, &views, &servers, tls),
        None => of_servers(out, &views, &servers, tls),
    };
    let (remarks, mut problems): (Vec<_>, Vec<_>) = findings.into_iter().partition(is_remark);
    if let Some(members) = members.filter(|_| !problems.is_empty()) {
        let is_weighted = best(&views).is_some_and(|ensemble| ensemble["weighted"] == true);
        alone::add_to(&mut problems, &members, is_weighted, &servers, tls);
    }
    show_table(out, &rows);
    if let Some(summary) = &summary {
        out.line(format_args!("\n{summary}"));
    }
    let mut shown = 0;
    for finding in problems.iter().chain(&remarks) {
        let line = format!("{} {}", text(&finding["what"]), text(&finding["remedy"]));
        if summary.as_ref() != Some(&line) {
            let (level, color) = match (is_remark(finding), is_unknown(finding)) {
                (true, _) => ("Remark: ", Color::Yellow),
                (_, true) => ("", Color::Yellow),
                _ => ("", Color::Red),
            };
            out.painted_line(paint(&one_line(&format!("{level}{}", line.trim_end())), color, out.paints()));
            shown += u64::from(!is_remark(finding) && !is_unknown(finding));
        }
    }
    if chroot.is_some() && problems.iter().chain(&remarks).any(|finding| text(&finding["what"]).contains(" /")) {
        out.note("These findings are about whole servers, so their paths do not begin at the chroot.");
    }
    let verdict = match problems.iter().all(is_unknown) {
        _ if problems.is_empty() => Ok(()),
        true => Err("Found no problem, but cannot see all members.".to_owned()),
        false => Err(format!("Found {}.", counted(shown.max(1), "problem"))),
    };
    out.put("summary", summary);
    out.put("problems", problems);
    out.put("remarks", remarks);
    verdict.map_err(Failure::malformed)
}

/// What the command prints.
struct Status {
    rows: Vec<Row>,
    summary: Option<String>,
    /// Problems and remarks.
    findings: Vec<Value>,
    /// `None` if no server is a member of an ensemble.
    members: Option<Vec<Value>>,
}

/// The status by a reply to `memb`. `views` has all replies.
fn of_ensemble(out: &mut Output, ensemble: &Value, views: &[Value], servers: &[Server], tls: Tls<'_>) -> Status {
    for (name, value) in ensemble.as_object().into_iter().flatten() {
        out.put(name, value.clone());
    }
    let mut members = list(&ensemble["members"]).to_vec();
    let mut summary = text(&ensemble["summary"]);
    let mut problems = list(&ensemble["problems"]).to_vec();
    problems.extend_from_slice(list(&ensemble["remarks"]));

    // A server that is cut off from the others is the only one that knows its own problems.
    let is_absent = |member: &Value| member["role"] == "not connected";
    let absent = members.iter().filter(|member| is_absent(member)).filter_map(client_port_of);
    let of_absent = self::views(&absent.filter(|server| !servers.contains(server)).collect::<Vec<_>>(), tls);
    let is_cut_off = |view: &&Value| !is_led(view) && view["id"] != ensemble["id"];
    for problem in views.iter().chain(&of_absent).filter(is_cut_off).flat_map(|view| list(&view["problems"])) {
        if problems.iter().all(|known| known["what"] != problem["what"]) {
            problems.push(problem.clone());
        }
    }

    // Apache's servers tell other members nothing about themselves, or about their followers.
    let has_apache = members.iter().any(|member| member["release"].is_null() && !is_absent(member));
    if has_apache && is_led(ensemble) {
        let mut survey = Survey::take(servers, Some(ensemble), tls);
        problems.retain(|problem| problem["unknown"] != true);
        problems.extend(survey.complete());
        if ensemble["voters_in_sync"].is_null() {
            summary = survey.summary().unwrap_or(summary);
        }
        members = survey.listed_with_apache();
        out.put("members", survey.members);
    }
    // The server does not page for what it cannot know, but this command must not report success then.
    for unknown in problems.iter_mut().filter(|it| it["unknown"] == true) {
        unknown["urgent"] = true.into();
    }
    Status {
        rows: members.iter().map(row).collect(),
        summary: Some(summary),
        findings: problems,
        members: Some(members),
    }
}

/// The status if no member answers `memb`. `views` has the replies of standalone servers.
fn of_servers(out: &mut Output, views: &[Value], servers: &[Server], tls: Tls<'_>) -> Status {
    let mut survey = Survey::take(servers, None, tls);
    let mut problems = survey.complete();
    match views {
        [] => problems.extend(survey.unlisted_problems()),
        _ => {
            problems.extend(views.iter().flat_map(|view| [&view["problems"], &view["remarks"]]).flat_map(list).cloned())
        }
    }
    if views.len() < servers.len() {
        problems.extend(survey.unsupported_releases());
        problems.extend(survey.hidden_problems());
    }
    out.put("servers", survey.named().collect::<Vec<_>>());
    if !survey.members.is_empty() {
        out.put("members", survey.members.clone());
    }
    let rows = survey.listed().map(|member| row(&member)).collect();
    let members = survey.has_ensemble().then(|| survey.members.clone());
    Status { rows, summary: survey.summary(), findings: problems, members }
}

/// The replies to `memb`.
fn views(servers: &[Server], tls: Tls<'_>) -> Vec<Value> {
    let replies = in_parallel(servers, |server| view_of(server, tls));
    replies.into_iter().flatten().collect()
}

fn view_of(server: &Server, tls: Tls<'_>) -> Option<Value> {
    let view: Value = serde_json::from_str(&send_word(server, tls, "memb").ok()?).ok()?;
    view["remarks"].is_array().then_some(view)
}

/// The best view of an ensemble. A server that is cut off knows no leader, although there may be one. A leader has
/// the newest state.
fn best(views: &[Value]) -> Option<&Value> {
    let ensembles = views.iter().filter(|view| view["members"].is_array());
    ensembles.max_by_key(|view| (!alone::is_single(view), is_led(view), view["role"] == "leader"))
}

fn is_led(view: &Value) -> bool {
    !view["leader"].is_null() && !view["role"].is_null() && view["role"] != "read-only"
}

fn send_word(server: &Server, tls: Tls<'_>, word: &str) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&client::send_word(server, tls, word, READ_TIMEOUT)?).into_owned())
}

/// The host of a member, without brackets.
fn host_of(member: &Value) -> Option<&str> {
    Some(member["addresses"][0].as_str()?.rsplit_once(':')?.0.trim_matches(['[', ']']))
}

/// The client port of a member, if it is known. The configuration may name a wildcard address for it.
pub fn client_port_of(member: &Value) -> Option<Server> {
    let (host, port) = member["client_address"].as_str()?.rsplit_once(':')?;
    let host = host.trim_matches(['[', ']']);
    let is_wildcard = host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified());
    Some(Server { host: if is_wildcard { host_of(member)? } else { host }.to_owned(), port: port.parse().ok()? })
}

/// The same, or else the port of the first named server, which members usually share. `None` for a named server.
fn likely_client_port_of(member: &Value, named: &[Server]) -> Option<Server> {
    let guess = || Some(Server { host: host_of(member)?.to_owned(), port: named.first()?.port });
    client_port_of(member).or_else(guess).filter(|server| !named.contains(server))
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}

fn problem(kind: &str, what: impl Into<String>, remedy: &str) -> Value {
    json!({"urgent": true, "kind": kind, "what": what.into(), "remedy": remedy})
}

/// What could not be found out. It is listed among the problems, because it prevents the exit code 0.
fn unknown(what: impl Into<String>, remedy: &str) -> Value {
    json!({"urgent": true, "unknown": true, "kind": "other", "what": what.into(), "remedy": remedy})
}

fn is_unknown(finding: &Value) -> bool {
    finding["unknown"] == true
}

fn is_remark(finding: &Value) -> bool {
    finding["urgent"] == false
}

fn row(member: &Value) -> Row {
    let role = member["role"].as_str().filter(|role| !role.is_empty()).unwrap_or("unknown");
    let behind = match member["behind"].as_u64() {
        Some(0) if member["in_sync"] != false => "up to date".to_owned(),
        Some(writes) => counted(writes, "write"),
        None => String::new(),
    };
    let free = list(&member["disks"]).iter().filter_map(|disk| disk["free"].as_u64()).min();
    [
        text(&member["id"]),
        role.to_owned(),
        behind,
        free.map_or_else(String::new, human_bytes),
        text(&member["connections"]),
        // Only the host if the client port is unknown.
        member["client_address"].as_str().or(host_of(member)).unwrap_or_default().to_owned(),
        member["lag_ms"].as_u64().map_or_else(String::new, seconds),
        text(&member["kind"]),
        version(&text(&member["release"])),
        member["certificate_seconds_left"].as_i64().map_or_else(String::new, validity),
        text(&member["watches"]),
        member["uptime_ms"].as_u64().map_or_else(String::new, uptime),
        member["restore_window_seconds"]
            .as_u64()
            .map_or_else(String::new, |seconds| uptime(seconds.saturating_mul(1000))),
    ]
}

fn seconds(ms: u64) -> String {
    format!("{:.1} s", ms as f64 / 1000.0)
}

fn uptime(ms: u64) -> String {
    match ms / 1000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds @ 7200..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

fn validity(seconds_left: i64) -> String {
    match seconds_left / (24 * 3600) {
        _ if seconds_left <= 0 => "expired".to_owned(),
        0 => "under 1 day left".to_owned(),
        days => counted(days, "day") + " left",
    }
}

/// The number in a version line of either kind.
fn version(line: &str) -> String {
    let own = line.split_once("-ringkeeper-").map(|(_, rest)| rest.split(',').next());
    own.unwrap_or_else(|| line.split(['-', ',']).next()).unwrap_or_default().to_owned()
}

/// Prints the columns that have a value.
fn show_table(out: &Output, rows: &[Row]) {
    let used: Vec<usize> = (0..HEADS.len()).filter(|at| rows.iter().any(|row| !row[*at].is_empty())).collect();
    let width = |at: usize| rows.iter().map(|row| row[at].chars().count()).chain([HEADS[at].len()]).max().unwrap_or(0);
    let line = |cells: &dyn Fn(usize) -> String| {
        let padded = used.iter().map(|at| format!("{:width$}", cells(*at), width = width(*at)));
        padded.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    };
    out.line(line(&|at| HEADS[at].to_owned()));
    for row in rows {
        let text = line(&|at| row[at].clone());
        let is_bad = ["not ", "no ", "looking"].iter().any(|begin| row[1].starts_with(begin));
        out.painted_line(paint(&one_line(&text), Color::Red, is_bad && out.paints()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_is_that_of_the_kind() {
        assert_eq!(["3.9.5-abc, built on x", "3.9.5-ringkeeper-0.2.0, built on x"].map(version), ["3.9.5", "0.2.0"]);
    }
}
