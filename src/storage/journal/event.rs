//! An event of the journal: its stored fields, and the sentence that operators read.

use ringkeeper_common::counted::counted;
use ringkeeper_common::status::{Stage, Stages};
use ringkeeper_common::terminal::shell_word;
use ringkeeper_core::types::Zxid;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Ephemerals that a message names.
const NAMED_MAX: usize = 3;
/// A longer path is cut at the last character that fits, and gets [`CUT_MARK`].
pub const PATH_BYTES_MAX: usize = 512;
pub const CUT_MARK: char = '…';
/// The shortest time between two events [`Kind::Dropped`] of one file. Each counts the events since the last one.
pub const DROPPED_INTERVAL_MS: i64 = 10_000;

/// One line of the journal. Times are ms since 1970, by the clock of the server that recorded the event.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct Event {
    pub time: i64,
    /// The server that recorded it. `None` for a standalone server.
    #[serde(default, skip_serializing_if = "is_default")]
    pub server: Option<i64>,
    /// Counts the events of one run of that server.
    #[serde(default)]
    pub seq: u64,
    pub kind: Kind,
    /// Whether it belongs to the file of routine events.
    #[serde(default, skip_serializing_if = "is_default")]
    pub routine: bool,
    /// The member that it is about.
    #[serde(default, skip_serializing_if = "is_default")]
    pub member: Option<i64>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub session: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub address: Option<String>,
    /// The client's users as `scheme:name`, without digests.
    #[serde(default, skip_serializing_if = "is_default")]
    pub identity: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub last_packet: Option<i64>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub timeout_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub zxid: Option<i64>,
    /// How long it took, up to `time`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ms: Option<u64>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub spent: Option<TimeSpent>,
    /// Deleted znodes, lost ephemerals, or events of this kind that it stands for.
    #[serde(default, skip_serializing_if = "is_default")]
    pub count: u64,
    #[serde(default, skip_serializing_if = "is_default")]
    pub znodes: Vec<ZnodeEntry>,
    /// A reason, a log line, or the operation of a slow request. It never contains the path of a znode.
    #[serde(default, skip_serializing_if = "is_default")]
    pub text: String,
    /// Whether a tool has rewritten the paths for a chroot.
    #[serde(skip)]
    pub is_in_chroot: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    Start,
    Stop,
    Election,
    Role,
    MemberJoined,
    MemberLeft,
    Snapshot,
    SlowFlush,
    Stall,
    SlowRequest,
    Limit,
    Certificate,
    Problem,
    Resolved,
    Warning,
    Error,
    SessionOpened,
    SessionMoved,
    Authenticated,
    Disconnected,
    SessionClosed,
    SessionExpired,
    /// A znode, and perhaps others below it.
    Deleted,
    /// Only znodes below a znode.
    DeletedBelow,
    /// Events beyond the rate limit. A routine one counts lost events. An incident counts incidents that were demoted.
    Dropped,
    /// Of a later release.
    #[default]
    #[serde(other)]
    Unknown,
}

/// Where the time of a slow request went, in ms: its [stages](Stage), or its client.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct TimeSpent {
    pub queue: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub link: u64,
    #[serde(rename = "disk")]
    pub flush: u64,
    pub quorum: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub unknown: u64,
    /// The client did not read.
    pub client: u64,
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct ZnodeEntry {
    pub path: String,
    /// The length of the part of the path whose names everybody could list at that time.
    pub public: usize,
    /// The ACL that its parent had then, unless that was still its first one.
    #[serde(skip_serializing_if = "is_default")]
    pub parent_acl: Option<AclVersion>,
    /// Of an ephemeral: its session, and when it was created.
    #[serde(skip_serializing_if = "is_default")]
    pub owner: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub czxid: Option<i64>,
    #[serde(skip_serializing_if = "is_default")]
    pub ctime: Option<i64>,
}

/// Identifies an ACL of a znode by these fields of its `Stat`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AclVersion {
    pub czxid: i64,
    pub aversion: i32,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl TimeSpent {
    pub fn stages(self) -> Stages<u64> {
        let TimeSpent { queue, link, flush, quorum, unknown, .. } = self;
        Stages { queue, link, flush, quorum, unknown }
    }
}

impl ZnodeEntry {
    /// What was recorded of a path that was cut. A character has up to four bytes.
    pub(super) fn cut_path(&self) -> Option<&str> {
        self.path.strip_suffix(CUT_MARK).filter(|kept| kept.len() > PATH_BYTES_MAX - 4)
    }
}

impl Kind {
    /// The name in the files.
    pub fn name(self) -> String {
        serde_json::to_value(self).ok().and_then(|name| name.as_str().map(str::to_owned)).unwrap_or_default()
    }

    pub fn ends_session(self) -> bool {
        matches!(self, Kind::SessionClosed | Kind::SessionExpired)
    }
}

impl Event {
    pub fn new(time: i64, kind: Kind) -> Event {
        Event { time, kind, ..Event::default() }
    }

    /// The fields, the `message`, and each stage under its name in `spent`.
    pub fn json(&self) -> Value {
        let mut json = serde_json::to_value(self).expect("it has only texts as keys");
        json["message"] = self.message().into();
        if let Some(spent) = self.spent {
            for stage in Stage::ALL {
                json["spent"][stage.name()] = spent.stages().get(stage).into();
            }
        }
        json
    }

    /// Describes what happened. May contain control characters from clients.
    pub fn message(&self) -> String {
        let text = &self.text;
        let member = self.member.unwrap_or(-1);
        let count = self.count;
        let path = self.znodes.first().map_or("", |znode| &znode.path);
        let session = self.client();
        let took = duration(self.ms.unwrap_or(0));
        let timeout = duration(self.timeout_ms.unwrap_or(0));
        let slowest =
            |of: &str| if count > 1 { format!(" It was the slowest of {count} slow {of}.") } else { String::new() };
        match self.kind {
            // A server cannot tell a new leader from one that has led for long.
            Kind::Election if self.server != self.member => {
                format!("The server found its leader, server {member}, in {took}. Cause: {text}.")
            }
            Kind::Election => format!("Server {member} was elected in {took}. Cause: {text}."),
            Kind::MemberJoined => format!("Server {member} joined."),
            Kind::MemberLeft => format!("Server {member} left: {text}."),
            Kind::SlowFlush => format!("A flush of the log took {took}.{}", slowest("flushes")),
            Kind::Stall => format!("The server stalled for {took}: it had no CPU time, or a long task."),
            Kind::SlowRequest => match self.spent.unwrap_or_default() {
                TimeSpent { client: 1.., .. } => format!("Session {session} did not read its replies for {took}."),
                spent => {
                    let mut parts = Stage::ALL.map(|stage| (stage.name(), spent.stages().get(stage)));
                    parts.sort_by_key(|(_, ms)| std::cmp::Reverse(*ms));
                    let parts = parts.iter().filter(|(_, ms)| *ms > 0);
                    let parts: Vec<String> = parts.map(|(name, ms)| format!("{name} {}", duration(*ms))).collect();
                    let request = format!("{text} {path}");
                    let request = request.trim_end();
                    let parts = parts.join(", ");
                    format!("{request} took {took} ({parts}) for session {session}.{}", slowest("requests"))
                }
            },
            Kind::Resolved => format!("No longer: {text}"),
            Kind::SessionOpened => format!("Session {session} opened, with a timeout of {timeout}."),
            Kind::SessionMoved => format!("Session {session} reconnected here."),
            Kind::Authenticated => format!("Session {session} authenticated."),
            Kind::Limit | Kind::Disconnected if self.session.is_some() => {
                format!("Session {session} was disconnected: {text}.")
            }
            Kind::Limit if !path.is_empty() => format!("{path}: {text}"),
            Kind::SessionClosed => format!("Session {session} was closed by its client.{}", self.lost()),
            Kind::SessionExpired => {
                let silence = self.last_packet.map(|heard| duration(self.time.saturating_sub(heard).max(0) as u64));
                let silence = silence.map(|silence| format!(" {silence} after its last packet")).unwrap_or_default();
                let timeout = self.timeout_ms.map(|_| format!(" (timeout {timeout})")).unwrap_or_default();
                let connection =
                    if text.is_empty() { String::new() } else { format!(" Its connection had ended: {text}.") };
                format!("Session {session} expired{silence}{timeout}.{connection}{}", self.lost())
            }
            Kind::Deleted if count > 1 => {
                format!(
                    "Session {session} deleted {path} and {} below it.{}",
                    counted(count - 1, "znode"),
                    self.export_hint(path)
                )
            }
            Kind::Deleted => format!("Session {session} deleted {path}."),
            Kind::DeletedBelow => {
                format!("Session {session} deleted {} below {path}.{}", counted(count, "znode"), self.export_hint(path))
            }
            Kind::Dropped if !self.routine => format!("Incidents beyond their limit are routine or missing: {text}."),
            Kind::Dropped => format!("Events beyond the journal's limits are missing: {text}."),
            _ => text.clone(),
        }
    }

    /// The command that exports a subtree as it was before this delete. It needs the whole path.
    fn export_hint(&self, path: &str) -> String {
        match self.zxid {
            Some(zxid) if !self.is_in_chroot && !path.ends_with(CUT_MARK) => format!(
                " To export the state before: ringkeeper-snapshot export --before-delete {} --path {} DATADIR",
                Zxid(zxid),
                shell_word(path)
            ),
            _ => String::new(),
        }
    }

    /// The session with its address and identity.
    fn client(&self) -> String {
        let known: Vec<&str> = self.address.iter().chain(&self.identity).map(String::as_str).collect();
        let session = self.session.as_deref().unwrap_or_default();
        if known.is_empty() { session.to_owned() } else { format!("{session} ({})", known.join(", ")) }
    }

    fn lost(&self) -> String {
        let named: Vec<&str> = self.znodes.iter().take(NAMED_MAX).map(|znode| znode.path.as_str()).collect();
        match self.count.saturating_sub(named.len() as u64) {
            0 if named.is_empty() => String::new(),
            0 => format!(" It lost {}.", named.join(", ")),
            more if named.is_empty() => format!(" It lost {}.", counted(more, "znode")),
            more => format!(" It lost {} and {more} more.", named.join(", ")),
        }
    }
}

fn duration(ms: u64) -> String {
    if ms < 1000 { format!("{ms} ms") } else { format!("{:.1} s", ms as f64 / 1000.0) }
}
