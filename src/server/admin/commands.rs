//! The commands of the AdminServer: the output of the four-letter words and some others, as JSON.
//!
//! Source: `org.apache.zookeeper.server.admin.Commands`.

use std::error::Error;
use std::sync::atomic::Ordering::Relaxed;
use std::time::UNIX_EPOCH;

use ringkeeper_core::types::{Instant, ServerId, WallMs, Zxid};
use ringkeeper_core::zab::effect::Mode;
use ringkeeper_core::zab::member::{HostPort, Member};
use ringkeeper_core::zab::quorum::QuorumVerifier;
use ringkeeper_storage::snapshot;
use serde_json::{Map, Value, json};

use super::authorization::Rule::{self, Filtered, Public, WholeTree};
use super::http::{CONSOLE, HttpRequest as Request, HttpResponse};
use super::{json, shed};
use crate::access::TreeRight::{Change, Read};
use crate::admin::Routes;
use crate::config::PortKind;
use crate::control::QueryError;
use crate::monitoring::Monitor;
use crate::monitoring::health::Probe;
use crate::monitoring::mntr::rounded;
use crate::monitoring::words::{NOT_SERVING, environment};
use crate::shard::machine_defaults;
use crate::telemetry::{Report, VERSION};

pub(super) mod streamed;

/// A command: its name, its other names, whether it is answered while the server serves no clients, and who may run it.
struct Command {
    name: &'static str,
    aliases: &'static [&'static str],
    always: bool,
    rule: Rule,
}

const fn command(name: &'static str, aliases: &'static [&'static str], always: bool, rule: Rule) -> Command {
    Command { name, aliases, always, rule }
}

/// Those that Apache does not have, and that the page does not list.
const OWN_COMMANDS: [Command; 3] = [
    command("activity", &[], true, Filtered),
    command("diagnostics", &[], true, Filtered),
    command("events", &[], true, Filtered),
];

/// Apache's, in the order of the page that lists them.
const COMMANDS: [Command; 29] = [
    command("configuration", &["conf", "config"], false, Public),
    command("connection_stat_reset", &["crst"], false, Public),
    command("connections", &["cons"], false, Public),
    command("dirs", &[], false, Public),
    command("dump", &[], false, Filtered),
    command("environment", &["env", "envi"], true, Public),
    command("get_trace_mask", &["gtmk"], true, Public),
    command("hash", &[], false, Public),
    command("initial_configuration", &["icfg"], false, Public),
    command("is_read_only", &["isro"], false, Public),
    command("last_snapshot", &["lsnp"], false, Public),
    command("leader", &["lead"], false, Public),
    command("monitor", &["mntr"], true, Filtered),
    command("observer_connection_stat_reset", &["orst"], false, Public),
    command("observers", &["obsr"], false, Public),
    command("restore", &["rest"], false, WholeTree(Change)),
    command("ruok", &[], false, Public),
    command("server_stats", &["srvr"], false, Public),
    command("set_trace_mask", &["stmk"], true, Public),
    command(shed::NAME, &["shed"], false, WholeTree(Change)),
    command("snapshot", &["snap"], false, WholeTree(Read)),
    command("stat_reset", &["srst"], false, Public),
    command("stats", &["stat"], false, Public),
    command("system_properties", &["sysp"], true, Public),
    command("voting_view", &[], false, Public),
    command("watch_summary", &["wchs"], false, Public),
    command("watches", &["wchc"], false, Filtered),
    command("watches_by_path", &["wchp"], false, Filtered),
    command("zabstate", &[], true, Public),
];

const JSON: &str = "application/json";

impl Routes {
    /// Handles a request to the AdminServer. Blocks. `prefix` is the path of the commands, such as `/commands`.
    pub fn handle_http(&self, prefix: &str, now: Instant, wall: WallMs, request: Request) -> HttpResponse {
        if let Some(rest) = request.path.strip_prefix(CONSOLE).filter(|rest| rest.is_empty() || rest.starts_with('/')) {
            let rest = rest.to_owned();
            return self.console.handle(&rest, now, wall, request);
        }
        if request.path == "/"
            && prefix != "/"
            && self.config.admin_server.as_ref().is_some_and(|admin| admin.console.is_some())
        {
            return HttpResponse::redirect(format!("{CONSOLE}/overview"));
        }
        if let Some(probe) = request.path.strip_prefix("/health/") {
            return if request.upload.is_none() { self.handle_health(probe) } else { HttpResponse::text(405, "", "") };
        }
        let prefix = prefix.trim_end_matches('/');
        let Some(rest) = request.path.strip_prefix(prefix).filter(|rest| rest.is_empty() || rest.starts_with('/'))
        else {
            return HttpResponse::text(404, "text/html;charset=iso-8859-1", NOT_FOUND);
        };
        let name = rest.trim_start_matches('/');
        if name.is_empty() {
            let link = |c: &Command| format!("<a href=\"{prefix}/{0}\">{0}</a>\n<br/>\n", c.name);
            return HttpResponse::text(200, "", COMMANDS.iter().map(link).collect::<String>());
        }
        let mut all = COMMANDS.iter().chain(&OWN_COMMANDS);
        let known = all.find(|command| command.name == name || command.aliases.contains(&name));
        let Some(Command { name: primary, always, rule, .. }) = known else {
            return command_response(200, name, Map::new(), Err(format!("Unknown command: {name}")));
        };
        // Any shard can say which transaction clients see.
        let total = self.telemetry.total(0);
        if !always && total.role.is_none() {
            return command_response(200, name, Map::new(), Err(NOT_SERVING.to_owned()));
        }
        let access = match self.authorize(primary, *rule, &request) {
            Ok(access) => access,
            Err((status, why)) => return command_response(status, primary, Map::new(), Err(why)),
        };
        match *primary {
            "snapshot" | "restore" => return self.run_backup_command(primary, &access, request, now),
            shed::NAME => {
                return match self.shed_connections(&access, request) {
                    Ok(data) => command_response(200, primary, data, Ok(())),
                    Err((status, why)) => command_response(status, primary, Map::new(), Err(why)),
                };
            }
            _ if request.upload.is_some() => return HttpResponse::text(405, "", ""),
            "activity" => return self.console.activity_command(access, &request, now),
            "diagnostics" | "events" => return self.console.journal_command(primary, access, &request),
            _ => {}
        }
        if let Some(command) = streamed::Streamed::named(primary) {
            return self.stream(command, primary, access, now, wall);
        }
        let mut data = Map::new();
        let result = self.command(primary, &request, &total, &mut data);
        let status = if result.as_ref().is_err_and(|error| error.is::<QueryError>()) { 503 } else { 200 };
        command_response(status, primary, data, result.map_err(|error| error.to_string()))
    }

    /// Handles `GET /health/<probe>`.
    fn handle_health(&self, probe: &str) -> HttpResponse {
        let (status, line) = match Probe::named(probe).map(|probe| self.monitor.health(probe)) {
            Some(Ok(line)) => (200, line),
            Some(Err(reason)) => (503, reason),
            None => (404, "there are /health/live, /health/ready and /health/started".to_owned()),
        };
        HttpResponse::text(status, "text/plain;charset=utf-8", line + "\n")
    }

    fn command(
        &self,
        name: &str,
        request: &Request,
        total: &Report,
        data: &mut Map<String, Value>,
    ) -> Result<(), Box<dyn Error>> {
        let mut put = |key: &str, value: Value| drop(data.insert(key.to_owned(), value));
        match name {
            "configuration" => *data = self.configuration()?,
            "connection_stat_reset" => self.control.reset_connection_stats()?,
            "stat_reset" => self.control.reset_stats()?,
            "dirs" => {
                let sizes = self.monitor.dir_sizes();
                put("datadir_size", json!(sizes.snapshots));
                put("logdir_size", json!(sizes.logs));
            }
            "environment" => {
                let text = environment();
                let lines = text.lines().skip(1).filter_map(|line| line.split_once('='));
                for (key, value) in lines {
                    put(key, json!(value));
                }
            }
            "get_trace_mask" => put("tracemask", json!(self.control.trace_mask.load(Relaxed))),
            "set_trace_mask" => {
                let mask = set_trace_mask(&request.query)?;
                self.control.trace_mask.store(mask, Relaxed);
                put("tracemask", json!(mask));
            }
            "hash" => put("digests", self.monitor.digests()?.into_iter().map(digest_json).collect()),
            "initial_configuration" => put("initial_configuration", json!(self.monitor.initial_configuration)),
            "is_read_only" => put("read_only", json!(is_read_only(total))),
            "last_snapshot" => {
                let (zxid, seconds) = self.last_snapshot().unwrap_or((Zxid(-1), -1));
                put("zxid", json!(format!("{:x}", zxid.0)));
                put("timestamp", json!(seconds));
            }
            "leader" => *data = self.leader_json(total)?,
            "observers" => *data = self.observers_json()?,
            "server_stats" => *data = server_stats_json(&self.monitor, total),
            "system_properties" => {
                for setting in machine_defaults::effective(&self.config) {
                    put(&format!("zookeeper.{}", setting.key), json!(setting.value));
                }
                data.sort_keys();
            }
            "voting_view" => put("current_config", voting_view(self.monitor.membership()?.as_deref())),
            "watch_summary" => {
                let (connections, paths, watches) = total.data_watches;
                put("num_connections", json!(connections));
                put("num_paths", json!(paths));
                put("num_total_watches", json!(watches));
            }
            "zabstate" => *data = self.zab_state(total)?,
            // `ruok` has no data. This server keeps no counters of observers that could be reset.
            _ => {}
        }
        Ok(())
    }

    fn configuration(&self) -> Result<Map<String, Value>, QueryError> {
        let c = &self.config;
        let (snapshots, logs) = self.monitor.dirs();
        Ok(object(json!({
            "client_port": self.monitor.client_port(PortKind::Plain, self.monitor.membership()?.as_deref()),
            "data_dir": snapshots,
            "data_log_dir": logs,
            "tick_time": c.tick_time.as_millis() as u64,
            "max_client_cnxns": c.max_client_cnxns.unwrap_or(0),
            "min_session_timeout": c.min_session_timeout.as_millis() as u64,
            "max_session_timeout": c.max_session_timeout.as_millis() as u64,
            "server_id": c.ensemble.as_ref().map_or(0, |ensemble| ensemble.my_id.0),
            "client_port_listen_backlog": c.client_port_listen_backlog.map_or(-1, i64::from),
        })))
    }

    /// The newest snapshot, and when it was written in seconds.
    fn last_snapshot(&self) -> Option<(Zxid, i64)> {
        let newest =
            snapshot::list_by_name(&self.config.snapshot_dir()).ok()?.into_iter().max_by_key(|file| file.zxid)?;
        let written = std::fs::metadata(&newest.path).ok()?.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
        Some((newest.zxid, written.as_secs() as i64))
    }

    fn leader_json(&self, total: &Report) -> Result<Map<String, Value>, Box<dyn Error>> {
        let membership = self.monitor.membership()?.ok_or("server is not initialized")?;
        let id = ServerId(self.telemetry.leader.load(Relaxed));
        let member = membership.member(id);
        Ok(object(json!({
            "is_leader": total.role == Some("leader"),
            "leader_id": id.0,
            "leader_ip": member.map_or_else(String::new, |member| member.addresses[0].host.as_str().to_owned()),
        })))
    }

    fn observers_json(&self) -> Result<Map<String, Value>, QueryError> {
        let observers = self.control.ordering_report()?.status.and_then(|status| status.observers).unwrap_or_default();
        let links = self.telemetry.learner_links.lock();
        let connected = observers.iter().filter_map(|(sid, link)| {
            let link = links.get(link)?;
            Some(json!({
                "remote_socket_address": format!("/{}", link.remote),
                "sid": sid.0,
                "established": link.since.0,
            }))
        });
        Ok(object(json!({"synced_observers": observers.len(), "observers": connected.collect::<Vec<_>>()})))
    }

    fn zab_state(&self, total: &Report) -> Result<Map<String, Value>, QueryError> {
        let Some(ensemble) = &self.config.ensemble else {
            return Ok(object(json!({"voting": false, "zabstate": ""})));
        };
        let order = self.control.ordering_report()?;
        let membership = order.membership.as_ref().unwrap_or(ensemble.view.current());
        let member = membership.member(ensemble.my_id);
        // A server that is no longer a member still has its last addresses.
        let me = member.unwrap_or(ensemble.me());
        let client = me.client.as_ref().map(HostPort::to_string);
        let client = client.or_else(|| Some(self.config.client_addr.as_ref()?.bind_candidates()[0].to_string()));
        Ok(object(json!({
            "myid": ensemble.my_id.0,
            "is_leader": total.role == Some("leader"),
            "quorum_address": address_json(me, false),
            "election_address": address_json(me, true),
            "client_address": client.unwrap_or_default(),
            "voting": member.is_some_and(Member::votes),
            "last_zxid": format!("0x{:x}", total.zxid.0),
            "zab_epoch": total.zxid.0 >> 32,
            "zab_counter": total.zxid.0 & 0xffff_ffff,
            "zabstate": order.phase.unwrap_or("election"),
        })))
    }
}

/// The reply to `server_stats`, with which that to `stats` begins.
fn server_stats_json(monitor: &Monitor, total: &Report) -> Map<String, Value> {
    let c = &total.counters;
    let sizes = monitor.dir_sizes();
    let last = c.last_reply_bytes.map_or(-1, |bytes| bytes as i64);
    let some = |bytes: u64| if c.reply_bytes.count > 0 { bytes as i64 } else { -1 };
    let replies = buffer_sizes([last, some(c.reply_bytes.min), some(c.reply_bytes.max)]);
    let mut stats = object(json!({
        "version": VERSION,
        "read_only": is_read_only(total),
        "server_stats": {
            "packets_sent": c.sent,
            "packets_received": c.received,
            "fsync_threshold_exceed_count": monitor.telemetry.log.slow_flushes(),
            "client_response_stats": replies.clone(),
            "provider_null": false,
            "data_dir_size": sizes.snapshots,
            "log_dir_size": sizes.logs,
            "last_processed_zxid": total.zxid.0,
            "outstanding_requests": total.outstanding,
            "server_state": total.role.unwrap_or_default(),
            "avg_latency": rounded(c.latency.average()),
            "max_latency": c.latency.max,
            "min_latency": c.latency.min,
            "num_alive_client_connections": total.connections,
            "auth_failed_count": c.auth_failed,
            "non_mtlsremote_conn_count": c.plain_remote,
            "non_mtlslocal_conn_count": c.plain_local,
            "uptime": monitor.telemetry.start.elapsed().as_millis() as u64,
        },
        "client_response": replies,
    }));
    if total.role == Some(Mode::Leading.name()) {
        stats.insert("proposal_stats".into(), buffer_sizes(monitor.telemetry.proposal_sizes()));
    }
    stats.insert("node_count".into(), json!(total.znodes));
    stats
}

fn digest_json((zxid, digest): (Zxid, u64)) -> Value {
    json!({"zxid": zxid.0, "digest": digest, "digest_version": 2})
}

fn voting_view(view: Option<&QuorumVerifier>) -> Value {
    let voters = view.into_iter().flat_map(QuorumVerifier::members).filter(|member| member.votes());
    by_name(voters.map(|member| {
        let client = member.client.as_ref().map_or_else(String::new, HostPort::to_string);
        let value = json!({
            "server_addresses": addresses(member, false),
            "election_addresses": addresses(member, true),
            "client_address": client,
            "learner_type": "participant",
        });
        (member.id.0, value)
    }))
}

const NOT_FOUND: &str = "<html>\n<head>\n<meta http-equiv=\"Content-Type\" content=\"text/html;charset=ISO-8859-1\"/>\n\
                         <title>Error 404 Not Found</title>\n</head>\n<body><h2>HTTP ERROR 404 Not Found</h2>\n</body>\n\
                         </html>\n";

/// Adds the name of the command and the error to the data, in Apache's order.
pub(super) fn command_response(
    status: u16,
    name: &str,
    mut data: Map<String, Value>,
    result: Result<(), String>,
) -> HttpResponse {
    match result {
        // In Apache, the command itself sets this error, so it comes first.
        Err(error) if status == 200 && COMMANDS.iter().any(|command| command.name == name) => {
            data.insert("error".into(), json!(error));
            data.insert("command".into(), json!(name));
        }
        result => {
            data.insert("command".into(), json!(name));
            data.insert("error".into(), json!(result.err()));
        }
    }
    HttpResponse::text(status, JSON, json::text(&data))
}

pub(super) fn object(value: Value) -> Map<String, Value> {
    if let Value::Object(map) = value { map } else { Map::new() }
}

fn by_name<K: ToString, V: serde::Serialize>(pairs: impl IntoIterator<Item = (K, V)>) -> Value {
    pairs.into_iter().map(|(key, value)| (key.to_string(), json!(value))).collect::<Map<String, Value>>().into()
}

fn buffer_sizes([last, min, max]: [i64; 3]) -> Value {
    json!({"last_buffer_size": last, "min_buffer_size": min, "max_buffer_size": max})
}

fn is_read_only(total: &Report) -> bool {
    total.role == Some(Mode::ReadOnly.name())
}

fn set_trace_mask(query: &[(String, String)]) -> Result<i64, String> {
    let usage = "setTraceMask requires long traceMask argument";
    let (_, text) = query.iter().find(|(key, _)| key == "traceMask").ok_or(usage)?;
    text.parse().map_err(|_| format!("{usage}, got {text}"))
}

fn addresses(member: &Member, election: bool) -> Vec<String> {
    let address =
        |pair: &ringkeeper_core::zab::member::PeerAddress| if election { pair.election() } else { pair.quorum() };
    member.addresses.iter().map(|pair| address(pair).to_string()).collect()
}

/// As Apache prints a `MultipleAddresses`. This server does not check whether the addresses can be reached.
fn address_json(member: &Member, election: bool) -> Value {
    let all = addresses(member, election);
    let ports: Vec<u16> =
        member.addresses.iter().map(|pair| if election { pair.election().port } else { pair.quorum().port }).collect();
    json!({
        "empty": false,
        "all_addresses": all,
        "wildcard_addresses": ports.iter().map(|port| format!("0.0.0.0:{port}")).collect::<Vec<_>>(),
        "all_ports": ports,
        "all_host_strings": member.addresses.iter().map(|pair| pair.host.as_str().to_owned()).collect::<Vec<_>>(),
        "reachable_address": all[0],
        "all_reachable_addresses": all,
        "all_reachable_addresses_or_all": all,
        "reachable_or_one": all[0],
        "one": all[0],
    })
}
