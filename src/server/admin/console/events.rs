//! The journal of events, for the console and for the commands `events` and `diagnostics`. Paths appear only as far as
//! the viewer may see them.

use jiff::Timestamp;
use jiff::tz::{Offset, TimeZone};
use ringkeeper_common::time;
use ringkeeper_core::tree::{Tree, path};
use ringkeeper_core::types::Zxid;
use ringkeeper_storage::journal::{Event, Filter, Found, Gap, Kind, ZnodeEntry};
use serde_json::{Map, Value, json};

use super::guard::{LoginMatch, Viewer};
use super::queue::parse_contender;
use super::{ApiResult, Console, Refusal, json_response, parameter, path_of};
use crate::access::{Access, PastAcls, PastUse};
use crate::admin::commands::object;
use crate::admin::http::{HttpRequest as Request, HttpResponse};
use crate::monitoring::words::environment;
use crate::shard::machine_defaults;
use crate::telemetry::VERSION;
use crate::telemetry::activity::session_id;

/// Events in a response, unless `limit` says otherwise, and at most.
const LIMIT: (usize, usize) = (1000, 10_000);
/// Events that are searched for the former holders of a lock, and holders in a response.
const HOLDERS_MAX: (usize, usize) = (500, 20);

impl Console {
    /// Handles `events` or `diagnostics`. Both name users and contain log lines, so they are for operators only.
    pub(in crate::admin) fn journal_command(&self, name: &str, access: Access, request: &Request) -> HttpResponse {
        let viewer = Viewer::from(access);
        let run = || {
            let tree = self.tree()?;
            if self.admit(request).is_err() && !self.is_administrator(&viewer, &tree) {
                viewer.check_enforced_schemes()?;
                return Err(Refusal(403, format!("{name} needs the permission ADMIN on /, or the console's login")));
            }
            let login = request.authorization.as_ref().and_then(|header| header.strip_prefix("digest "));
            let login = login.map(|login| self.check_login(login.as_bytes())).transpose()?;
            let mut fields =
                if name == "events" { self.events(&viewer, &tree, request)? } else { self.diagnostics(&viewer) };
            fields.extend(object(json!({
                "members": self.monitor.admin_servers(),
                "command": name,
                "is_user_unknown": login == Some(LoginMatch::UnknownUser),
            })));
            Ok(fields)
        };
        json_response(run())
    }

    /// Parameters: `session`, `path`, `member`, `incidents=true`, `limit`, and the [times](time) `since` and `until`.
    /// Local times are in `zone`, such as Europe/Berlin, or `offset` minutes east of UTC, or the server's zone.
    pub(super) fn api_events(&self, viewer: &Viewer, request: &Request) -> ApiResult {
        self.events(viewer, &self.tree()?, request)
    }

    /// The clients that have held the lock of this znode, the last one first.
    pub(super) fn api_holders(&self, viewer: &Viewer, request: &Request) -> ApiResult {
        let lock = path_of(request)?;
        let tree = self.tree()?;
        let filter = Filter { path: Some(lock.to_owned()), limit: HOLDERS_MAX.0, ..Filter::default() };
        let events = self.find(viewer, &tree, &filter).events;
        let ends = events.iter().filter(|event| event.kind == Kind::Deleted || event.kind.ends_session());
        let mut contenders: Vec<FormerContender<'_>> = ends
            .flat_map(|event| event.znodes.iter().filter_map(move |znode| FormerContender::of(lock, event, znode)))
            .collect();
        contenders.sort_by_key(|contender| std::cmp::Reverse(contender.event.zxid));
        // The oldest contender that outlived the one at hand, and the oldest such one that shares the lock with nobody.
        let mut oldest = [i64::MAX; 2];
        let outlives = |oldest: &mut [i64; 2], czxid: i64, is_shared: bool| {
            *oldest = [oldest[0].min(czxid), if is_shared { oldest[1] } else { oldest[1].min(czxid) }];
        };
        for contender in tree.get(lock).map(|znode| self.contenders_below(znode)).unwrap_or_default() {
            outlives(&mut oldest, contender.znode.meta().czxid.0, contender.is_shared);
        }
        let mut holders = Vec::new();
        for FormerContender { event, znode, czxid, is_shared } in contenders {
            if znode.path == lock || czxid < oldest[usize::from(is_shared)] {
                holders
                    .push(json!({"path": znode.path, "owner": znode.owner, "since": znode.ctime, "end": event.json()}));
            }
            outlives(&mut oldest, czxid, is_shared);
        }
        holders.truncate(HOLDERS_MAX.1);
        Ok(object(json!({"path": lock, "holders": holders})))
    }

    fn events(&self, viewer: &Viewer, tree: &Tree, request: &Request) -> ApiResult {
        let filter = filter_of(request)?;
        let found = self.find(viewer, tree, &filter);
        Ok(object(json!({
            "server": self.config.ensemble.as_ref().map(|ensemble| ensemble.my_id.0),
            "events": found.events.iter().map(Event::json).collect::<Vec<_>>(),
            "is_cut": found.is_cut,
            "is_incomplete": found.is_incomplete,
            "warnings": found.warnings,
            "gaps": found.gaps.iter().map(Gap::json).collect::<Vec<_>>(),
            "since": filter.since,
            "until": filter.until,
            "time": Timestamp::now().as_millisecond(),
        })))
    }

    fn find(&self, viewer: &Viewer, tree: &Tree, filter: &Filter) -> Found {
        self.telemetry.journal.find(filter, |event| {
            for znode in &mut event.znodes {
                let acls = PastAcls::Parent(znode.parent_acl.take());
                let past = PastUse { since: Zxid(event.zxid.unwrap_or(0)), public_bytes: znode.public, acls };
                let path = viewer.visible_in_past(tree, &znode.path, past);
                if path != znode.path {
                    *znode = ZnodeEntry { path, ..ZnodeEntry::default() };
                }
            }
        })
    }

    /// What a bug report needs besides the events. The configuration is the one in effect, with secrets hidden. The
    /// text of the file is left out, because its comments may contain anything.
    fn diagnostics(&self, viewer: &Viewer) -> Map<String, Value> {
        let config = &self.config;
        let settings = machine_defaults::effective(config)
            .into_iter()
            .map(|setting| format!("{}={}\n", setting.key, setting.value));
        object(json!({
            "server": config.ensemble.as_ref().map(|ensemble| ensemble.my_id.0),
            "version": VERSION,
            "environment": environment(),
            "configuration": settings.collect::<String>(),
            "status": self.monitor.status(),
            "metrics": self.monitor.metrics(viewer, Vec::new(), true).unwrap_or_else(|error| format!("# {error}\n")),
            "log": self.telemetry.journal.log_tail(),
        }))
    }
}

/// An ephemeral znode of a lock, and the event of its removal.
struct FormerContender<'a> {
    event: &'a Event,
    znode: &'a ZnodeEntry,
    czxid: i64,
    is_shared: bool,
}

impl<'a> FormerContender<'a> {
    /// A lock is either the ephemeral itself, or the parent of sequential ones.
    fn of(lock: &str, event: &'a Event, znode: &'a ZnodeEntry) -> Option<FormerContender<'a>> {
        let is_shared = match path::split(&znode.path)? {
            _ if znode.path == lock => false,
            (parent, name) if parent == lock => parse_contender(name)?.1,
            _ => return None,
        };
        Some(FormerContender { event, znode, czxid: znode.czxid?, is_shared })
    }
}

fn filter_of(request: &Request) -> Result<Filter, Refusal> {
    let number = |key: &str| {
        let number = parameter(request, key).map(str::parse::<i64>).transpose();
        number.map_err(|_| Refusal::bad(format!("{key} must be a number")))
    };
    let session = parameter(request, "session").map(|text| session_id(text).map(|id| id.to_string()));
    // A server without a database of time zones knows only the offset.
    let offset =
        number("offset")?.and_then(|minutes| Offset::from_seconds(i32::try_from(minutes).ok()?.checked_mul(60)?).ok());
    let zone = parameter(request, "zone").and_then(|name| TimeZone::get(name).ok()).or(offset.map(TimeZone::fixed));
    let now = Timestamp::now().to_zoned_datetime(zone.unwrap_or_else(TimeZone::system));
    let bound = |key: &str, start: Option<i64>, pick: fn(&time::Moment) -> i64| {
        // Programs send any number of ms. The page sends what a person has typed, and names the zone.
        let parse = |text: &str| match time::parse_end(text, &now, start) {
            Ok(moment) => Ok(pick(&moment)),
            Err(error) => match text.parse() {
                Ok(ms) if offset.is_none() => Ok(ms),
                _ => Err(Refusal::bad(format!("{key}: {error}"))),
            },
        };
        parameter(request, key).map(parse).transpose()
    };
    let since = bound("since", None, |moment| moment.ms)?;
    Ok(Filter {
        since,
        until: bound("until", since, time::Moment::last_ms)?,
        session: session
            .map(|id| id.ok_or_else(|| Refusal::bad("session must be a number such as 0x1f")))
            .transpose()?,
        path: parameter(request, "path").map(|_| path_of(request).map(str::to_owned)).transpose()?,
        member: number("member")?,
        incidents: parameter(request, "incidents") == Some("true"),
        limit: number("limit")?.map_or(LIMIT.0, |limit| limit.clamp(1, LIMIT.1 as i64) as usize),
    })
}
