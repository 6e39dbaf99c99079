//! The console: a web page that shows the tree, the sessions, the ensemble, and the reads and writes of clients. It
//! changes znodes if the configuration allows it.
//!
//! [`guard`] admits or refuses each request. The page and its scripts are embedded in the binary, and `/console/api`
//! returns data as JSON. Long searches read one immutable version of the tree, so they delay no shard.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use ringkeeper_core::tree::Tree;
use ringkeeper_core::types::{Instant, SessionId, WallMs};
use serde_json::{Map, Value, json};
use tokio::sync::Semaphore;

use self::changes::Change;
use self::guard::Viewer;
use super::commands::object;
use super::http::{CONSOLE, HttpRequest as Request, HttpResponse};
use crate::admin::rates;
use crate::config::Config;
use crate::control::{Control, QueryError};
use crate::monitoring::Monitor;
use crate::telemetry::Telemetry;
use crate::telemetry::activity::Query;

mod acls;
mod changes;
mod children;
mod clients;
mod deleted;
mod events;
mod guard;
mod overview;
mod page;
mod queue;
mod subtree;
mod tokens;
mod znode_history;
mod znodes;

/// Headers of every answer. With them, the browser loads nothing from other sites, runs no inline scripts, and shows
/// the page in no frame.
const HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-store"),
];

/// The console of a server, with the state that it keeps between requests.
pub struct Console {
    config: Arc<Config>,
    telemetry: Arc<Telemetry>,
    control: Arc<Control>,
    monitor: Arc<Monitor>,
    sessions: clients::List,
    overview: overview::Overview,
    tokens: tokens::Tokens,
    /// A permit for each further long export.
    long_exports: Arc<Semaphore>,
}

impl Console {
    pub fn new(monitor: Arc<Monitor>) -> Console {
        Console {
            config: Arc::clone(&monitor.config),
            telemetry: Arc::clone(&monitor.telemetry),
            control: Arc::clone(&monitor.control),
            monitor,
            sessions: Default::default(),
            overview: Default::default(),
            tokens: Default::default(),
            long_exports: Arc::new(Semaphore::new(subtree::LONG_EXPORTS_MAX)),
        }
    }

    /// Frees old lists.
    pub fn tidy(&self) {
        self.sessions.tidy();
    }
}

/// The status and the text of a refused request.
struct Refusal(u16, String);

type ApiResult = Result<Map<String, Value>, Refusal>;

impl Refusal {
    fn bad(why: impl Into<String>) -> Refusal {
        Refusal(400, why.into())
    }
}

impl From<QueryError> for Refusal {
    fn from(error: QueryError) -> Refusal {
        Refusal(503, format!("The server is busy: {error}. Try again."))
    }
}

fn parameter<'a>(asked: &'a Request, key: &str) -> Option<&'a str> {
    asked.query.iter().find(|(known, _)| known == key).map(|(_, value)| value.as_str())
}

fn path_of(asked: &Request) -> Result<&str, Refusal> {
    let path = parameter(asked, "path").unwrap_or("/");
    if path.starts_with('/') { Ok(path) } else { Err(Refusal::bad("path must begin with /")) }
}

fn answer_json(told: ApiResult) -> HttpResponse {
    let (status, object) = match told {
        Ok(object) => (200, object),
        Err(Refusal(status, why)) => (status, Map::from_iter([("error".to_owned(), json!(why))])),
    };
    let text = serde_json::to_string(&object).expect("a tree of values");
    HttpResponse::text(status, "application/json", text)
}

fn guarded(mut answer: HttpResponse) -> HttpResponse {
    answer.headers.extend(HEADERS.map(|(name, value)| (name, value.to_owned())));
    answer
}

impl Console {
    /// Answers a request to the console. Blocks. `rest` is the path behind [`CONSOLE`].
    pub(super) fn answer(&self, rest: &str, now: Instant, wall: WallMs, mut asked: Request) -> HttpResponse {
        let viewer = match self.admit(&asked) {
            Ok(viewer) => viewer,
            Err(refused) => return guarded(refused),
        };
        if let Some(upload) = asked.upload.take() {
            return guarded(match rest.strip_prefix("/api/").and_then(Change::named) {
                Some(change) => answer_json(self.change(change, &viewer, &asked, upload)),
                None => {
                    let mut answer = HttpResponse::text(405, "text/plain; charset=utf-8", "This address only reads.\n");
                    answer.headers.push(("allow", "GET, HEAD".to_owned()));
                    answer
                }
            });
        }
        guarded(match rest.strip_prefix("/api/") {
            Some("data") => self.download(&viewer, &asked).unwrap_or_else(|refusal| answer_json(Err(refusal))),
            Some("export") => self.export(&viewer, &asked).unwrap_or_else(|refusal| answer_json(Err(refusal))),
            Some(name) => answer_json(self.told(name, &viewer, &asked, now, wall)),
            None => page::answer(rest),
        })
    }

    fn told(&self, name: &str, viewer: &Viewer, asked: &Request, now: Instant, wall: WallMs) -> ApiResult {
        match name {
            "activity" => self.told_activity(viewer, &asked.query, now, |sessions| {
                let clients = self.monitor.clients_of(&sessions).into_iter().flatten();
                clients.filter_map(|(session, client)| Some((session, client.address.parse().ok()?))).collect()
            }),
            "children" => self.told_children(viewer, asked),
            "configuration" => self.told_configuration(),
            "ensemble" => self.told_ensemble(),
            "events" => self.told_events(viewer, asked),
            "history" => self.told_history(asked),
            "holders" => self.told_holders(viewer, asked),
            "overview" => self.told_overview(wall),
            "login" => self.told_login(viewer),
            "past" => self.told_past(viewer, asked),
            "queue" => self.told_queue(viewer, asked),
            "search" => self.told_search(viewer, asked),
            "session" => self.told_session(viewer, asked, now),
            "sessions" => self.told_sessions(asked, now),
            "token" => self.told_token(viewer, asked),
            "watchers" => self.told_watchers(viewer, asked),
            "znode" => self.told_znode(viewer, asked),
            _ => Err(Refusal(404, format!("There is no {CONSOLE}/api/{name}"))),
        }
    }

    /// `addresses` finds the clients of sessions. Those that it does not find have no address in the reply.
    fn told_activity(
        &self,
        viewer: &Viewer,
        parameters: &[(String, String)],
        now: Instant,
        addresses: impl Fn(Vec<SessionId>) -> BTreeMap<SessionId, IpAddr>,
    ) -> ApiResult {
        let query = Query::read(parameters).map_err(Refusal::bad)?;
        let tree = self.tree()?;
        viewer.check_known(&tree, query.path())?;
        let visible = |path: &str| viewer.visible(&tree, path);
        let mut told =
            self.telemetry.activity.told(&query, |path, zxid| viewer.visible_at(&tree, path, zxid), addresses);
        told.insert("limits".into(), rates::told(&self.config.client_rates, &tree, now, visible));
        Ok(told)
    }

    /// Answers the command `activity`, for programs that may not open the console, such as those on other machines.
    pub(super) fn activity_command(&self, asked: &Request, now: Instant) -> HttpResponse {
        // Only its own clients, because `top` asks each member.
        let addresses = |sessions: Vec<SessionId>| {
            let clients = self.control.clients(move |_| sessions.clone()).into_iter().flatten();
            clients.map(|(session, client)| (session, client.address)).collect()
        };
        answer_json(self.told_activity(&self.program(asked), &asked.query, now, addresses))
    }

    /// Figures of the last seconds, up to a day.
    fn told_history(&self, asked: &Request) -> ApiResult {
        let seconds = parameter(asked, "seconds").map_or(Ok(300), str::parse).ok();
        let seconds = seconds.filter(|seconds| (1..=86400).contains(seconds));
        Ok(object(
            self.telemetry
                .history
                .told(seconds.ok_or_else(|| Refusal::bad("seconds must be a number from 1 to 86400"))?),
        ))
    }

    /// The tree as clients see it now.
    fn tree(&self) -> Result<Tree, Refusal> {
        Ok(self.control.tree()?)
    }
}
