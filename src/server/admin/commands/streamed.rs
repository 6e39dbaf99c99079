//! The commands whose replies can be long, and `monitor`, which has many callers. Waiting callers share one reply,
//! which is [streamed](crate::monitoring::replies).

use std::io::Write;
use std::sync::Arc;

use ringkeeper_core::cnxn::CnxnInfo;
use ringkeeper_core::types::{Instant, SessionId, WallMs};
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::{JSON, command_response, object, server_stats_json};
use crate::access::Access;
use crate::admin::Routes;
use crate::admin::http::{Content, HttpResponse, Stream};
use crate::admin::json::Writer;
use crate::control::lists::HiddenCounts;
use crate::control::watches::WatchOrder;
use crate::monitoring::Monitor;
use crate::monitoring::replies::ReplyError;
use crate::monitoring::words::{remote, wall_time};

/// A reply up to this size has a `Content-Length`. A longer one is sent in chunks of this size.
pub const PIECE_BYTES: usize = 256 << 10;
/// The lists of connections, and whether these use TLS.
const CONNECTIONS: [(&str, bool); 2] = [("connections", false), ("secure_connections", true)];

#[derive(Clone, Copy)]
pub(super) enum Streamed {
    Connections,
    Dump,
    Monitor,
    Stats,
    Watches,
    WatchesByPath,
}

impl Streamed {
    pub(super) fn named(name: &str) -> Option<Streamed> {
        Some(match name {
            "connections" => Streamed::Connections,
            "dump" => Streamed::Dump,
            "monitor" => Streamed::Monitor,
            "stats" => Streamed::Stats,
            "watches" => Streamed::Watches,
            "watches_by_path" => Streamed::WatchesByPath,
            _ => return None,
        })
    }

    /// Writes the fields of the reply. Blocks.
    fn write(
        self,
        monitor: &Monitor,
        access: &Access,
        now: Instant,
        wall: WallMs,
        json: &mut Writer<'_>,
    ) -> Result<(), ReplyError> {
        let control = &monitor.control;
        match self {
            Streamed::Connections => write_connections(&control.connections()?, Some((now, wall)), json),
            Streamed::Monitor => write_fields(&monitor.with_metrics(0, access, |metrics| metrics.json())?, json),
            Streamed::Stats => {
                write_fields(&server_stats_json(monitor, &monitor.telemetry.total(0)), json)?;
                write_connections(&control.connections()?, None, json)
            }
            Streamed::Dump => {
                json.begin_object("expiry_time_to_session_ids")?;
                for (at, sessions) in control.sessions()?.expiry {
                    json.field(&at.0.to_string(), &sessions.iter().map(|session| session.0).collect::<Vec<_>>())?;
                }
                json.end_object()?;
                let mut lists = Lists::begin(json, "session_id_to_ephemeral_paths")?;
                let hidden = control.each_ephemeral(access, |session, path| lists.add_to_session(session, path))?;
                lists.end(&hidden)
            }
            Streamed::Watches => {
                let mut lists = Lists::begin(json, "session_id_to_watched_paths")?;
                let hidden = control
                    .each_watch(WatchOrder::Session, access, |session, path| lists.add_to_session(session, path))?;
                lists.end(&hidden)
            }
            Streamed::WatchesByPath => {
                let mut lists = Lists::begin(json, "path_to_session_ids")?;
                let hidden =
                    control.each_watch(WatchOrder::Path, access, |session, path| lists.add(path, &session.0))?;
                lists.end(&hidden)
            }
        }
    }
}

impl Routes {
    /// Does not block, so that health checks find a free handler however many callers wait.
    pub(super) fn stream(
        &self,
        command: Streamed,
        name: &'static str,
        access: Access,
        now: Instant,
        wall: WallMs,
    ) -> HttpResponse {
        let monitor = Arc::clone(&self.monitor);
        let job = move |access: &Access, out: &mut dyn Write| {
            let mut json = Writer::new(out)?;
            command.write(&monitor, access, now, wall, &mut json)?;
            json.field("command", &name)?;
            json.field("error", &Value::Null)?;
            Ok(json.end_object()?)
        };
        match self.replies.enqueue(name, access, job) {
            Ok((reply, worker)) => {
                if let Some(worker) = worker {
                    worker.start();
                }
                let content = Content::Stream(Stream { reply, name, failure });
                HttpResponse { status: 200, content_type: JSON, headers: Vec::new(), content }
            }
            Err(error) => failure(name, error),
        }
    }
}

fn failure(name: &str, error: ReplyError) -> HttpResponse {
    command_response(503, name, Map::new(), Err(error.to_string()))
}

/// An object whose values are lists. The items of each list are added in a row.
struct Lists<'a, 'b> {
    json: &'a mut Writer<'b>,
    /// The key of the open list.
    key: Option<String>,
}

impl<'a, 'b> Lists<'a, 'b> {
    fn begin(json: &'a mut Writer<'b>, name: &str) -> Result<Lists<'a, 'b>, ReplyError> {
        json.begin_object(name)?;
        Ok(Lists { json, key: None })
    }

    fn add(&mut self, key: &str, item: &(impl Serialize + ?Sized)) -> Result<(), ReplyError> {
        if self.key.as_deref() != Some(key) {
            if self.key.replace(key.to_owned()).is_some() {
                self.json.end_list()?;
            }
            self.json.begin_list(key)?;
        }
        Ok(self.json.item(item)?)
    }

    fn add_to_session(&mut self, session: SessionId, path: &str) -> Result<(), ReplyError> {
        self.add(&session.0.to_string(), path)
    }

    /// Only a list that leaves out paths has a field more than Apache's.
    fn end(self, hidden: &HiddenCounts) -> Result<(), ReplyError> {
        if self.key.is_some() {
            self.json.end_list()?;
        }
        self.json.end_object()?;
        if !hidden.is_empty() {
            self.json.begin_object("session_id_to_hidden_path_count")?;
            for (session, count) in hidden {
                self.json.field(&session.0.to_string(), count)?;
            }
            self.json.end_object()?;
        }
        Ok(())
    }
}

fn write_fields(fields: &Map<String, Value>, json: &mut Writer<'_>) -> Result<(), ReplyError> {
    for (key, value) in fields {
        json.field(key, value)?;
    }
    Ok(())
}

fn write_connections(
    infos: &[CnxnInfo],
    times: Option<(Instant, WallMs)>,
    json: &mut Writer<'_>,
) -> Result<(), ReplyError> {
    for (key, secured) in CONNECTIONS {
        json.begin_list(key)?;
        for info in infos.iter().filter(|info| info.secured == secured) {
            json.item(&connection(info, times))?;
        }
        json.end_list()?;
    }
    Ok(())
}

/// A connection. Without `times`, it has only the main metrics.
fn connection(info: &CnxnInfo, times: Option<(Instant, WallMs)>) -> Value {
    let mut data = object(json!({
        "remote_socket_address": remote(info).to_string(),
        "interest_ops": 1,
        "outstanding_requests": info.queued,
        "packets_received": info.counts.received,
        "packets_sent": info.counts.sent,
    }));
    if let Some((now, wall)) = times {
        let last = info.counts.last;
        let latency = &info.counts.latency;
        data.append(&mut object(json!({
            "session_id": info.session.0,
            "last_operation": last.map_or("NA", |last| last.op),
            "established": wall_time(info.accepted, now, wall).0,
            "session_timeout": info.timeout_ms.unwrap_or(0),
            "last_cxid": last.and_then(|last| last.cxid).unwrap_or(-1),
            "last_zxid": last.map_or(-1, |last| last.zxid.0),
            "last_response_time": last.map_or(0, |last| last.at.0),
            "last_latency": last.map_or(0, |last| last.latency_ms),
            "min_latency": latency.min,
            "avg_latency": latency.average() as u64,
            "max_latency": latency.max,
        })));
    }
    data.into()
}
