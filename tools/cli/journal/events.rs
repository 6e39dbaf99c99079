//! `events`: the journals of all members, or of data directories, as one timeline.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::{CommandFactory as _, Parser};
use jiff::ZonedDateTime;
use ringkeeper_common::time;
use ringkeeper_storage::journal::{self, Event, Filter, Found, Gap, GapCause, Kind};
use ringkeeper_tools::offline::times;
use ringkeeper_tools::path::pattern_note;
use ringkeeper_tools::terminal::one_line;
use rustls::ClientConfig;
use serde_json::Value;

use crate::admin::{AdminOptions, GlobalOptions, Members, Response, parse};
use crate::client::path::{above_chroot, inside, subtree_to_client, to_server};
use crate::failure::Failure;
use crate::output::{Color, Output, paint};

/// The command.
pub const NAME: &str = "events";
/// The most that a server returns.
pub(super) const LIMIT_MAX: u16 = 10_000;
/// A larger difference between a server's clock and this machine's is reported.
const CLOCK_SKEW_MS_MAX: i64 = 2000;

/// Shows what has happened, from the journals of all members, in local time. A TIME is 03:12, "2026-11-21 03:12",
/// 2026-11-21T02:12:00Z, a Unix time, or a span such as 10m or "1 hour ago". Fails if the journal of a member is
/// missing.
#[derive(Parser, Clone, Debug)]
#[command(name = NAME, disable_help_flag = true)]
struct EventsOptions {
    /// Only from this time on
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    since: Option<String>,
    /// Only up to this time. 03:12 includes that minute
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    until: Option<String>,
    /// Only this session, such as 0x100000a1b2c0000
    #[arg(long, value_name = "ID", value_parser = session)]
    session: Option<String>,
    /// Only deletes, lost ephemerals and slow writes at or below this znode
    #[arg(short, long, value_name = "PATH", value_parser = path)]
    path: Option<String>,
    /// Only what happened to this server, without its clients
    #[arg(short, long, value_name = "ID")]
    member: Option<i64>,
    /// Leave out routine events, such as new sessions and single deletes
    #[arg(short, long)]
    incidents: bool,
    /// Only the newest N
    #[arg(short = 'n', long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u16).range(1..=i64::from(LIMIT_MAX)))]
    limit: u16,
    /// Read the dataDir of a server, which may be stopped, and ask no server. May be repeated
    #[arg(short, long, value_name = "DIR", conflicts_with = "admin")]
    dir: Vec<PathBuf>,
    #[command(flatten)]
    servers: AdminOptions,
}

/// The events of all journals that could be read.
#[derive(Default)]
struct Collected {
    found: Found,
    /// For each server without a response, the reason.
    missing: Vec<String>,
    /// How many of these only their own machine can reach.
    out_of_reach: usize,
    /// How to see events that an ACL may have hidden.
    hint: &'static str,
}

pub fn definition() -> clap::Command {
    EventsOptions::command()
}

/// Executes the command. `words` begins with `events`.
pub fn events(
    out: &mut Output,
    global: &GlobalOptions,
    tls: Option<&Arc<ClientConfig>>,
    words: &[String],
) -> Result<(), Failure> {
    let options: EventsOptions = parse(words)?;
    let chroot = global.chroot()?;
    let filter = options.filter(chroot.as_deref()).map_err(Failure::invalid)?;
    let Collected { mut found, missing, out_of_reach, hint } = if options.dir.is_empty() {
        collect_from_members(&Members::find(&options.servers, global, tls)?, &filter)?
    } else {
        Collected { found: read(&options.dir, &filter)?, ..Collected::default() }
    };
    let (mut events, is_cut) = filter.finish(found.events);
    if let Some(chroot) = &chroot {
        events.retain_mut(|event| confine(event, chroot));
    }
    let surplus = events.len().saturating_sub(options.limit.into());
    events.drain(..surplus);
    let is_cut = is_cut || found.is_cut || surplus > 0;
    if out_of_reach > 0 {
        found.gaps.push(Gap { count: out_of_reach as u64, ..Gap::new(GapCause::OnlyCopies, None) });
    }
    for event in &events {
        out.painted_line(line(event, out.paints()));
        out.check()?;
    }
    if events.is_empty() {
        out.note(no_match_note(&filter, hint));
    }
    if is_cut {
        out.note(format_args!(
            "These are the newest {}. --until, --incidents or --limit shows earlier ones.",
            events.len()
        ));
    }
    for why in missing.iter().chain(&found.warnings) {
        out.note(one_line(why));
    }
    for gap in &found.gaps {
        out.note(gap_line(gap));
    }
    let has_read_all = missing.len() == out_of_reach && !found.is_incomplete;
    out.put("events", events.iter().map(Event::json).collect::<Vec<_>>());
    out.put("is_cut", is_cut);
    out.put("is_complete", has_read_all && !is_cut && found.gaps.is_empty());
    out.put("gaps", found.gaps.iter().map(Gap::json).collect::<Vec<_>>());
    out.put("missing", missing);
    out.put("warnings", found.warnings);
    if has_read_all {
        Ok(())
    } else {
        Err(Failure::malformed("Events may be missing: not every journal could be read."))
    }
}

fn no_match_note(filter: &Filter, hint: &str) -> String {
    let bound = |word, ms: Option<i64>| ms.map(|ms| format!(" {word} {}", times::zoned(ms))).unwrap_or_default();
    let pattern = filter.path.as_deref().and_then(pattern_note).map(|note| format!(" {note}.")).unwrap_or_default();
    format!("No event matches{}{}.{pattern}{hint}", bound("from", filter.since), bound("until", filter.until))
}

fn collect_from_members(members: &Members, filter: &Filter) -> Result<Collected, Failure> {
    let all = members.query(&command(filter));
    if all.responses.is_empty() {
        return Err(members.failure(&all.missing, "`events --dir` reads a data directory"));
    }
    let mut found = found_in(&all.responses);
    found.events.extend(all.responses.iter().flat_map(|response| by_own_clock(members, response, filter)));
    if all.responses.iter().any(|response| response.body["is_user_unknown"] == true) {
        found.warnings.push("The login has no effect: no ACL has its user.".to_owned());
    }
    let hint = match (&filter.path, &members.connector.login) {
        (None, _) => "",
        (Some(_), None) => " If an ACL hides this path, add --login-file FILE.",
        (Some(_), Some(_)) => {
            " If an ACL hides this path or has changed, log in as the super user, or use --dir DATADIR."
        }
    };
    Ok(Collected { found, missing: all.all_missing(), out_of_reach: all.out_of_reach.len(), hint })
}

/// Rewrites an event as a client with this chroot sees it. Returns false if it is only about znodes outside the chroot.
fn confine(event: &mut Event, chroot: &str) -> bool {
    let is_subtree = matches!(event.kind, Kind::Deleted | Kind::DeletedBelow) && event.count > 1;
    let named = event.znodes.len();
    event.is_in_chroot = true;
    event.znodes.retain_mut(|znode| {
        // The end of a path is missing if it is very long, or if an ACL hides it.
        let may_be_inside = znode.path.strip_suffix('…').is_some_and(|start| chroot.starts_with(start));
        let path = match inside(Some(chroot), &znode.path) {
            Some(path) => {
                znode.public = znode.public.saturating_sub(chroot.len());
                Some(path.to_owned())
            }
            None if may_be_inside => Some(above_chroot(&znode.path)),
            None if is_subtree => subtree_to_client(Some(chroot), &znode.path),
            None => None,
        };
        let Some(path) = path else { return false };
        znode.path = path;
        true
    });
    if event.kind.ends_session() {
        event.count = event.count.saturating_sub((named - event.znodes.len()) as u64);
        return true;
    }
    named == 0 || !event.znodes.is_empty()
}

/// The AdminServer's command for this filter.
pub(super) fn command(filter: &Filter) -> String {
    // A server would read a time in ms with ten digits as seconds. No event is that old.
    let time = |ms: Option<i64>| ms.map(|ms| if ms < 10_000_000_000 { 0 } else { ms });
    let numbers = [("since", time(filter.since)), ("until", time(filter.until)), ("member", filter.member)];
    let query = form_urlencoded::Serializer::new(String::new())
        .extend_pairs(numbers.into_iter().filter_map(|(key, number)| Some((key, number?.to_string()))))
        .extend_pairs(filter.session.iter().map(|session| ("session", session)))
        .extend_pairs(filter.path.iter().map(|path| ("path", path)))
        .append_pair("incidents", &filter.incidents.to_string())
        .append_pair("limit", &filter.limit.to_string())
        .finish();
    format!("events?{query}")
}

pub(super) fn found_in(responses: &[Response]) -> Found {
    let mut found = Found::default();
    for Response { from, body, clock_ahead_ms } in responses {
        let list = |key: &str| body[key].as_array().into_iter().flatten();
        found.events.extend(list("events").filter_map(|event| serde_json::from_value(event.clone()).ok()));
        found.warnings.extend(list("warnings").filter_map(Value::as_str).map(|warning| format!("{from}: {warning}")));
        found.is_cut |= body["is_cut"] == true;
        found.is_incomplete |= body["is_incomplete"] == true;

        let server = body["server"].as_i64();
        let gaps: Result<Vec<Gap>, _> = serde_json::from_value(body["gaps"].clone());
        found.gaps.extend(gaps.unwrap_or_else(|_| vec![Gap::new(GapCause::Unknown, server)]));
        if clock_ahead_ms.abs() > CLOCK_SKEW_MS_MAX {
            found.gaps.push(Gap { ahead_ms: Some(*clock_ahead_ms), ..Gap::new(GapCause::ClockSkew, server) });
        }
    }
    Found { gaps: Gap::merge(found.gaps), ..found }
}

/// If the server's clock is skewed, its own events in the range of time as that clock counts it.
fn by_own_clock(members: &Members, response: &Response, filter: &Filter) -> Vec<Event> {
    if response.clock_ahead_ms.abs() <= CLOCK_SKEW_MS_MAX || filter.since.or(filter.until).is_none() {
        return Vec::new();
    }
    let shift = |ms: Option<i64>| ms.map(|ms| ms.saturating_add(response.clock_ahead_ms));
    let shifted = Filter { since: shift(filter.since), until: shift(filter.until), ..filter.clone() };
    // The skew is reported in any case.
    let mut events = found_in(&Vec::from_iter(members.query_one(&response.from, &command(&shifted)))).events;
    events.retain(|event| event.server == response.body["server"].as_i64());
    events
}

pub(super) fn gap_line(gap: &Gap) -> String {
    let bound = |word, ms: Option<i64>| ms.map(|ms| format!(" {word} {}", times::local(ms, "%Y-%m-%d %H:%M:%S")));
    let range: String = [bound("from", gap.from), bound("until", gap.until)].into_iter().flatten().collect();
    format!("Incomplete{range}: {}", gap.message())
}

pub(super) fn line(event: &Event, paints: bool) -> String {
    let time = times::local(event.time, "%Y-%m-%d %H:%M:%S%.3f");
    let server = event.server.map(|id| format!("server {id}  ")).unwrap_or_default();
    let kind = format!("{:15}", event.kind.name());
    let kind = match event.kind {
        Kind::Error | Kind::MemberLeft | Kind::SessionExpired => paint(&kind, Color::Red, paints),
        Kind::Problem | Kind::Warning | Kind::Limit | Kind::Stall | Kind::SlowFlush | Kind::SlowRequest => {
            paint(&kind, Color::Yellow, paints)
        }
        _ => kind,
    };
    format!("{time}  {server}{kind}  {}", one_line(&event.message()))
}

fn read(dirs: &[PathBuf], filter: &Filter) -> Result<Found, Failure> {
    let mut all = Found::default();
    for dir in dirs {
        let Found { events, is_cut, warnings, is_incomplete, gaps } =
            filter.finish_query(journal::read(&journal_dir(dir)?, filter, |_| {}), None);
        if events.is_empty() && is_incomplete {
            return Err(Failure::malformed(warnings.join("\n")));
        }
        all.events.extend(events);
        all.warnings.extend(warnings);
        all.is_cut |= is_cut;
        all.is_incomplete |= is_incomplete;
        all.gaps.extend(gaps);
    }
    Ok(Found { gaps: Gap::merge(all.gaps), ..all })
}

fn journal_dir(dir: &Path) -> Result<PathBuf, Failure> {
    let below = dir.join("version-2");
    let dir = if below.is_dir() { below } else { dir.to_owned() };
    match std::fs::read_dir(&dir) {
        Err(error) => Err(Failure::malformed(format!("{}: {error}", dir.display()))),
        Ok(_) if journal::exists(&dir) => Ok(dir),
        Ok(_) => Err(Failure::malformed(format!("{} has no journal. Name the dataDir of a server", dir.display()))),
    }
}

impl EventsOptions {
    /// The filter for the journals, which know no chroot.
    fn filter(&self, chroot: Option<&str>) -> Result<Filter, String> {
        let (since, until) = time::parse_range(self.since.as_deref(), self.until.as_deref(), &ZonedDateTime::now())?;
        let since = since.map(|since| since.ms);
        let until = until.map(|until| until.last_ms());
        let EventsOptions { session, path, member, incidents, limit, .. } = self.clone();
        let path = path.map(|path| to_server(chroot, &path));
        // The newest events may all be outside the chroot.
        let limit = if chroot.is_some() && path.is_none() { LIMIT_MAX } else { limit };
        Ok(Filter { since, until, session, path, member, incidents, limit: limit.into() })
    }
}

/// In hex as servers print it, or in decimal as some clients do.
fn session(text: &str) -> Result<String, &'static str> {
    let id = match text.strip_prefix("0x") {
        Some(digits) => u64::from_str_radix(digits, 16).ok(),
        None => text.parse::<i64>().ok().map(|id| id as u64),
    };
    id.map(|id| format!("{id:#x}")).ok_or("expected a number such as 0x100000a1b2c0000")
}

pub fn path(text: &str) -> Result<String, &'static str> {
    match text.trim_end_matches('/') {
        _ if !text.starts_with('/') => Err("a path begins with /"),
        "" => Ok("/".to_owned()),
        path => Ok(path.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn until_includes_its_minute() {
        let filter = EventsOptions::parse_from([NAME, "--since", "16:36", "--until", "16:36"]).filter(None).unwrap();
        assert_eq!(filter.until.unwrap() - filter.since.unwrap(), 59_999);
    }

    #[test]
    fn a_response_without_a_list_of_gaps_does_not_count_as_complete() {
        let causes = |body: Value| {
            let from = crate::admin::discovery::Endpoint::new("");
            found_in(&[Response { from, body, clock_ahead_ms: 0 }]).gaps.iter().map(|gap| gap.cause).collect::<Vec<_>>()
        };
        assert_eq!(causes(serde_json::json!({"events": [], "gaps": []})), []);
        assert_eq!(causes(serde_json::json!({"events": []})), [GapCause::Unknown]);
    }

    /// The message of an event with these znodes, for a client with the chroot `/a/b`.
    fn confined(kind: Kind, count: u64, paths: &[&str]) -> Option<String> {
        let znodes = paths.iter().map(|path| journal::ZnodeEntry { path: (*path).to_owned(), ..Default::default() });
        let mut event = Event { session: Some("0x1".into()), count, znodes: znodes.collect(), ..Event::new(0, kind) };
        confine(&mut event, "/a/b").then(|| event.message().replace("Session 0x1 ", ""))
    }

    #[test]
    fn a_chroot_hides_other_znodes_and_no_delete_that_may_concern_it() {
        for (kind, count, paths, expected) in [
            (Kind::Deleted, 1, &["/a/b/c"][..], Some("deleted /c.")),
            (Kind::Deleted, 1, &["/a/bc"], None),
            (Kind::Deleted, 9, &["/c"], None),
            (Kind::Deleted, 9, &["/a"], Some("deleted /a (above the chroot) and 8 znodes below it.")),
            (Kind::Deleted, 1, &["/a/…"], Some("deleted /a/… (above the chroot).")),
            (Kind::Deleted, 1, &["/c/…"], None),
            (Kind::SessionClosed, 2, &["/c", "/a/b/d"], Some("was closed by its client. It lost /d.")),
            (Kind::SessionMoved, 0, &[], Some("reconnected here.")),
        ] {
            assert_eq!(confined(kind, count, paths).as_deref(), expected, "{paths:?}");
        }
    }
}
