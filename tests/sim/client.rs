//! A client with a session: it keeps the session alive, sends requests, changes servers when necessary, and compares
//! all answers with the checker's records.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::{Bytes, BytesMut};
use ringkeeper_core::jute::{Reader, Write as _};
use ringkeeper_core::proto::client::{AclList, ConnectRequest, ConnectResponse, EventType, ReplyHeader, Stat};
use ringkeeper_core::proto::frame::{self, Next};
use ringkeeper_core::proto::op::{MultiHeader, OpCode};
use ringkeeper_core::proto::txn::{LoggedTxn, Txn};
use ringkeeper_core::types::{SessionId, Zxid};
use ringkeeper_testkit::Random;

use crate::checker::Heartbeat;
use crate::members::member_line;
use crate::model::{Node, code};
use crate::options::Options;
use crate::quotas;
use crate::sockets::{ConnId, Sockets};
use crate::world::{World, WorldEvent, note};

mod leaving;
mod login;
mod long_reads;
mod pings;
mod watcher;

pub use login::users;

const XID_EVENT: i32 = -1;
const XID_PING: i32 = -2;
const XID_SET_WATCHES: i32 = -8;
/// Not ZooKeeper's. It keeps this request apart from those that the client records.
const XID_ADD_WATCH: i32 = -9;

#[derive(Clone, PartialEq, Eq, Debug)]
enum Op {
    Create { path: String, flags: i32, data: Vec<u8> },
    Set { path: String, version: i32, data: Vec<u8> },
    Delete { path: String, version: i32 },
    Multi(Vec<Op>),
    Check { path: String },
    Get { path: String, watch: bool },
    Exists { path: String, watch: bool },
    Children { path: String, watch: bool },
    MultiRead(Vec<Op>),
    Sync,
    Close,
    Reconfig { joining: Option<String>, leaving: Option<String> },
}

impl Op {
    fn is_write(&self) -> bool {
        use Op::*;
        matches!(self, Create { .. } | Set { .. } | Delete { .. } | Multi(_) | Close | Reconfig { .. })
    }

    fn code(&self) -> OpCode {
        match self {
            Op::Create { .. } => OpCode::Create,
            Op::Set { .. } => OpCode::SetData,
            Op::Delete { .. } => OpCode::Delete,
            Op::Multi(_) => OpCode::Multi,
            Op::Check { .. } => OpCode::Check,
            Op::Get { .. } => OpCode::GetData,
            Op::Exists { .. } => OpCode::Exists,
            Op::Children { .. } => OpCode::GetChildren2,
            Op::MultiRead(_) => OpCode::MultiRead,
            Op::Sync => OpCode::Sync,
            Op::Close => OpCode::CloseSession,
            Op::Reconfig { .. } => OpCode::Reconfig,
        }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Op::Create { path, flags, data } => {
                out.put_string(path);
                out.put_buffer(Some(data));
                AclList::OPEN.encode(out);
                out.put_int(*flags);
            }
            Op::Set { path, version, data } => {
                out.put_string(path);
                out.put_buffer(Some(data));
                out.put_int(*version);
            }
            Op::Delete { path, version } => {
                out.put_string(path);
                out.put_int(*version);
            }
            Op::Check { path } => {
                out.put_string(path);
                out.put_int(-1);
            }
            Op::Multi(parts) | Op::MultiRead(parts) => {
                for part in parts {
                    let code = if matches!(part, Op::Children { .. }) { OpCode::GetChildren } else { part.code() };
                    MultiHeader { op: code as i32, done: false, err: -1 }.encode(out);
                    part.encode(out);
                }
                MultiHeader::END.encode(out);
            }
            Op::Get { path, watch } | Op::Exists { path, watch } | Op::Children { path, watch } => {
                out.put_string(path);
                out.put_bool(*watch);
            }
            Op::Sync => out.put_string("/"),
            Op::Close => {}
            Op::Reconfig { joining, leaving } => {
                for text in [joining.as_ref(), leaving.as_ref(), None] {
                    out.put_buffer(text.map(String::as_bytes));
                }
                out.put_long(-1);
            }
        }
    }
}

/// A request without a reply.
#[derive(Debug)]
struct Pending {
    xid: i32,
    op: Op,
    asked_us: u64,
    /// The newest zxid that any client knew when this request was sent. A write must get a later one.
    floor: Zxid,
    /// The newest zxid that any client of the same server knew.
    told: Zxid,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Kind {
    /// Data of a znode that exists or not.
    Data,
    Exist,
    Child,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Idle,
    Connecting,
    Shaking,
    Connected,
}

pub struct Client {
    index: usize,
    chance: Random,
    state: State,
    attempt: u64,
    conn: Option<ConnId>,
    pub sockets: Sockets,
    server: usize,
    session: Option<(SessionId, Vec<u8>)>,
    wanted_ms: i32,
    timeout_ms: i32,
    /// The newest zxid of a reply. As in ZooKeeper's clients, the next server learns only this one.
    replied_zxid: Zxid,
    /// The same with the events of this connection.
    last_zxid: Zxid,
    next_xid: i32,
    pending: VecDeque<Pending>,
    pings: VecDeque<pings::SentPing>,
    /// The token of a login that has no answer, by its xid.
    login: Option<(i32, login::Expected)>,
    /// Watches, each with the zxid of the state at which it was set.
    watches: BTreeMap<(Kind, String), Zxid>,
    /// Set from the restore of watches until the next reply that may show a new state.
    is_rearming: bool,
    input: BytesMut,
    heard_us: u64,
    sent_us: u64,
    asks_at_us: u64,
    /// When the last reply to a write arrived.
    pub wrote_us: u64,
    /// Whether the client only keeps its session alive.
    pub silent: bool,
    /// Whether it sends nothing, and neither closes its connection nor opens one.
    pub is_frozen: bool,
    values: u64,
    /// Least size of its values, in bytes.
    data_bytes: usize,
    made: Vec<String>,
    /// The next request, instead of a random one.
    wants: Option<Op>,
    /// Random numbers for `readers` and `hasty`.
    habits: Random,
    /// See [`Options::quotas`].
    quota_percent: usize,
    /// See [`Options::jobs`].
    has_long_reads: bool,
    /// Whether it only reads over this connection, so that it never waits for a leader.
    reads: bool,
    /// The server at which it only reads, with the longest timeout.
    reads_at: Option<usize>,
    /// The connections that it has left without closing them.
    left: Vec<leaving::Left>,
    /// Set if it has a persistent watch, and no others.
    watcher: Option<watcher::Watcher>,
}

impl Client {
    pub fn new(index: usize, options: &Options, sockets: Sockets) -> Client {
        let mut chance = Random::new(options.seed ^ (index as u64 + 1) << 40);
        let wanted_ms = options.tick_ms() as i32 * chance.pick(&[2, 4, 10, 20]);
        Client {
            index,
            chance,
            state: State::Idle,
            attempt: 0,
            conn: None,
            sockets,
            server: 0,
            session: None,
            wanted_ms,
            timeout_ms: wanted_ms,
            replied_zxid: Zxid::ZERO,
            last_zxid: Zxid::ZERO,
            next_xid: 1,
            pending: VecDeque::new(),
            pings: VecDeque::new(),
            login: None,
            watches: BTreeMap::new(),
            is_rearming: false,
            input: BytesMut::new(),
            heard_us: 0,
            sent_us: 0,
            asks_at_us: 0,
            wrote_us: 0,
            silent: false,
            is_frozen: false,
            values: 0,
            // Large values fill a small disk faster.
            data_bytes: if options.is_alone() { 4000 } else { 0 },
            made: Vec::new(),
            wants: None,
            habits: Random::new(options.seed ^ (index as u64 + 1) << 40 ^ u64::from_le_bytes(*b"habits..")),
            quota_percent: options.quotas() as usize,
            has_long_reads: options.jobs() > 0,
            reads: false,
            reads_at: None,
            left: Vec::new(),
            watcher: (index < options.watchers() as usize).then(Default::default),
        }
    }

    /// Plans a reconfiguration: a server joins, with or without a vote and at these ports, or leaves.
    pub fn reconfigures(&mut self, change: Result<(usize, bool, u16), usize>) {
        let (joining, leaving) = match change {
            Ok((server, votes, moves)) => (Some(member_line(server, votes, moves)), None),
            Err(server) => (None, Some((server + 1).to_string())),
        };
        self.wants = Some(Op::Reconfig { joining, leaving });
    }

    /// Cancels a planned reconfiguration, and lets the client go to any server again.
    pub fn keeps_members(&mut self) {
        (self.wants, self.reads_at) = (None, None);
    }

    /// Lets the client connect only to this server.
    pub fn stays_at(&mut self, server: usize) {
        self.reads_at = Some(server);
        if self.state == State::Connecting {
            self.state = State::Idle;
        }
    }

    pub fn describe(&self) -> String {
        format!("client {} is {:?} at server {}", self.index + 1, self.state, self.server + 1)
    }

    /// The next request of a client that only reads.
    fn choose_read(&mut self) -> Op {
        let path = format!("/k{}", self.habits.below(4));
        if self.habits.chance(50) { Op::Sync } else { Op::Get { path, watch: false } }
    }

    /// A step towards a quota, or the removal of its counts, after which the next step counts again.
    fn choose_quota(&mut self) -> Op {
        let [quota, limits, stats] = quotas::paths(self.habits.pick(&quotas::SUBTREES));
        let create = |path| Op::Create { path, flags: 0, data: b"count=-1,bytes=-1".to_vec() };
        match self.habits.below(6) {
            0 => create(quota),
            1 => create(limits),
            2 => Op::Delete { path: stats, version: -1 },
            3 => Op::Multi(vec![Op::Delete { path: stats.clone(), version: -1 }, create(stats)]),
            _ => create(stats),
        }
    }

    /// The next request.
    fn choose(&mut self) -> Op {
        if self.quota_percent > 0 && self.habits.chance(self.quota_percent) {
            return self.choose_quota();
        }
        if self.has_long_reads && self.habits.chance(long_reads::PERCENT) {
            return self.choose_long_read();
        }
        self.values += 1;
        let mut data = format!("{}-{}", self.index, self.values).into_bytes();
        data.resize(data.len().max(self.data_bytes), b'.');
        let r = &mut self.chance;
        let key = format!("/k{}", r.below(4));
        let watch = r.chance(40) && self.watcher.is_none();
        match r.below(100) {
            0..4 => Op::Create { path: r.pick(&["/e", "/q"]).to_owned(), flags: 0, data },
            4..14 => Op::Create { path: key, flags: 0, data },
            14..32 => Op::Set { path: key, version: -1, data },
            32..38 => Op::Set { path: key, version: r.below(4), data },
            38..42 => Op::Delete { path: key, version: -1 },
            42..48 => Op::Create { path: format!("/e/{}", r.below(6)), flags: 1, data },
            48..54 => Op::Create { path: "/q/n-".to_owned(), flags: 2 + r.below(2), data },
            54..58 if !self.made.is_empty() => {
                let at = r.below(self.made.len());
                Op::Delete { path: self.made.swap_remove(at), version: -1 }
            }
            58..63 => {
                let other = format!("/k{}", r.below(4));
                let check = Op::Check { path: format!("/k{}", r.below(4)) };
                let set = Op::Set { path: key, version: -1, data: data.clone() };
                let third = match r.chance(50) {
                    true => Op::Create { path: other, flags: 0, data },
                    false => Op::Delete { path: other, version: -1 },
                };
                Op::Multi(vec![check, set, third])
            }
            63..78 => Op::Get { path: key, watch },
            78..86 => Op::Exists { path: if r.chance(50) { key } else { format!("/e/{}", r.below(6)) }, watch },
            86..94 => Op::Children { path: r.pick(&["/e", "/q", "/"]).to_owned(), watch },
            94..98 => Op::Sync,
            98 if r.chance(30) => Op::Close,
            _ => Op::Get { path: key, watch },
        }
    }
}

impl World {
    pub fn wake_client(&mut self, index: usize) {
        let think_us = self.options.think_ms() * 1000;
        let depth = self.options.depth() as usize;
        let now_us = self.now_us;
        let servers = self.servers.len();
        let client = &mut self.clients[index];
        let timeout_us = client.timeout_ms as u64 * 1000;
        let next_us =
            think_us.min(timeout_us / 8) / 2 + client.chance.below(think_us.min(timeout_us / 8) as usize) as u64;
        self.after(next_us.max(500), WorldEvent::Client { client: index });
        if self.clients[index].is_frozen {
            return;
        }
        self.deliver_late_writes(index);
        let client = &mut self.clients[index];
        match client.state {
            State::Idle => {
                client.state = State::Connecting;
                client.server = client.reads_at.unwrap_or_else(|| client.chance.below(servers));
                client.attempt += 1;
                let (server, attempt) = (client.server, client.attempt);
                self.connect(index, attempt, server);
            }
            State::Connecting => {}
            State::Shaking if now_us > client.sent_us + timeout_us / 2 => self.client_hangs_up(index),
            State::Shaking => {}
            State::Connected if now_us > client.heard_us + timeout_us * 2 / 3 => self.client_hangs_up(index),
            State::Connected => {
                if now_us > client.sent_us + timeout_us / 3 {
                    self.client_pings(index);
                }
                let client = &mut self.clients[index];
                // Some clients continue after closeSession, without effect.
                let closing = client.pending.iter().any(|pending| pending.op == Op::Close);
                let closing = closing && client.chance.chance(80);
                if now_us >= client.asks_at_us && !client.silent && !closing && client.pending.len() < depth {
                    client.asks_at_us = now_us + think_us / 2 + client.chance.below(think_us as usize + 1) as u64;
                    if self.client_leaves(index) {
                        return;
                    }
                    let client = &mut self.clients[index];
                    let reads = client.reads && !self.calm || client.reads_at.is_some();
                    let random = |client: &mut Client| if reads { client.choose_read() } else { client.choose() };
                    let op = client.wants.take().unwrap_or_else(|| random(client));
                    let is_last = op == Op::Close;
                    // Several getData requests in one segment take the server's fast path.
                    let is_batch = matches!(op, Op::Get { .. }) && client.next_xid % 4 == 0;
                    self.client_asks(index, op);
                    self.client_may_ping(index);
                    for key in (0..4).filter(|_| is_batch) {
                        self.client_asks(index, Op::Get { path: format!("/k{key}"), watch: false });
                    }
                    let client = &mut self.clients[index];
                    if is_last && client.habits.chance(self.options.hasty() as usize) {
                        let path = format!("/e/{}", client.habits.below(6));
                        self.client_asks(index, Op::Create { path, flags: 1, data: Vec::new() });
                    }
                }
            }
        }
    }

    /// Lets a client open another session at this server, and only read from now on.
    pub fn client_reads_at(&mut self, index: usize, server: usize) {
        self.client_hangs_up(index);
        // The next leader would know only the first timeout of the old one.
        self.client_forgets_session(index);
        let client = &mut self.clients[index];
        (client.reads_at, client.wanted_ms) = (Some(server), 20 * self.options.tick_ms() as i32);
    }

    /// Whether the client is connected to the server at which it reads, and waits for no answer.
    pub fn client_is_ready(&self, index: usize) -> bool {
        let client = &self.clients[index];
        client.state == State::Connected && client.reads_at == Some(client.server) && client.pending.is_empty()
    }

    /// Lets a client ask for the newest state, even if it waits for other answers.
    pub fn client_syncs(&mut self, index: usize) {
        self.client_asks_if_connected(index, Op::Sync);
    }

    fn client_asks(&mut self, index: usize, op: Op) {
        let client = &mut self.clients[index];
        let xid = client.next_xid;
        client.next_xid += 1;
        let floor = self.checker.acknowledged;
        let told = self.checker.told(client.conn);
        note!(self, "client {} asks {xid}: {op:?}", index + 1);
        if let Some((session, _)) = self.clients[index].session {
            self.checker.asks((session, xid), self.clients[index].server);
        }
        self.client_sends(index, xid, op.code(), |out| op.encode(out));
        self.clients[index].pending.push_back(Pending { xid, op, asked_us: self.now_us, floor, told });
    }

    fn client_sends(&mut self, index: usize, xid: i32, op: OpCode, body: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = Vec::new();
        let start = frame::begin(&mut bytes);
        bytes.put_int(xid);
        bytes.put_int(op as i32);
        body(&mut bytes);
        frame::end(&mut bytes, start);
        self.clients[index].sent_us = self.now_us;
        if let Some(conn) = self.clients[index].conn {
            self.send(index, conn, &bytes);
        }
    }

    pub fn client_answered(&mut self, index: usize, attempt: u64, conn: Option<ConnId>) {
        let client = &mut self.clients[index];
        let is_awaited = client.state == State::Connecting && client.attempt == attempt;
        let Some(conn) = conn else {
            if is_awaited {
                client.state = State::Idle;
            }
            return;
        };
        if !is_awaited {
            return self.close(index, conn);
        }
        let server = client.server;
        if let Some(process) = &self.servers[server].process {
            self.checker.places.insert(conn, process.place(server));
        }
        let client = &mut self.clients[index];
        client.conn = Some(conn);
        client.state = State::Shaking;
        client.sent_us = self.now_us;
        client.heard_us = self.now_us;
        client.input.clear();
        let (session, password) = client.session.clone().unwrap_or((SessionId::NONE, vec![0; 16]));
        let request = ConnectRequest {
            last_zxid_seen: client.replied_zxid,
            timeout_ms: client.wanted_ms,
            session,
            password,
            read_only: Some(false),
        };
        let mut bytes = Vec::new();
        let start = frame::begin(&mut bytes);
        request.encode(&mut bytes);
        frame::end(&mut bytes, start);
        self.send(index, conn, &bytes);
    }

    pub fn client_hangs_up(&mut self, index: usize) {
        if let Some(conn) = self.clients[index].conn {
            note!(self, "client {} hangs up", index + 1);
            self.close(index, conn);
            self.client_disconnected(index, conn);
        }
    }

    pub fn disconnect_clients(&mut self) {
        for index in 0..self.clients.len() {
            self.client_hangs_up(index);
        }
    }

    pub fn client_disconnected(&mut self, index: usize, conn: ConnId) {
        let client = &mut self.clients[index];
        if client.conn != Some(conn) {
            return;
        }
        let closed = client.pending.iter().any(|pending| pending.op == Op::Close);
        let waits_at_observer = self.options.voters() <= client.server as u64 && !client.pending.is_empty();
        let is_exempt = closed || client.session.is_none() || waits_at_observer;
        if self.in_hiccup && client.state == State::Connected && !is_exempt {
            self.checker.violated("Undisturbed", format!("client {} loses its connection", index + 1));
        }
        client.conn = None;
        client.state = State::Idle;
        client.pending.clear();
        client.pings.clear();
        client.login = None;
        client.is_rearming = false;
        client.last_zxid = client.replied_zxid;
        if closed {
            // The request may have been executed or not. Either way, the session has ended.
            self.client_forgets_session(index);
        }
    }

    fn client_forgets_session(&mut self, index: usize) {
        let client = &mut self.clients[index];
        if let Some((session, _)) = client.session.take() {
            self.checker.signs.remove(&session);
        }
        client.replied_zxid = Zxid::ZERO;
        client.last_zxid = Zxid::ZERO;
        client.watches.clear();
        client.watcher.iter_mut().for_each(|watcher| *watcher = Default::default());
        client.made.clear();
    }

    pub fn client_received(&mut self, index: usize, conn: ConnId, bytes: &[u8]) {
        if self.clients[index].conn != Some(conn) {
            return;
        }
        self.clients[index].input.extend_from_slice(bytes);
        while self.checker.violation.is_none() && self.clients[index].conn == Some(conn) {
            match frame::next(&mut self.clients[index].input, 16 << 20) {
                Next::Frame(frame) => {
                    self.clients[index].heard_us = self.now_us;
                    if self.clients[index].state == State::Shaking {
                        self.client_greeted(index, &frame);
                    } else if let Err(error) = self.client_told(index, &frame) {
                        let what = format!("client {} cannot read what it gets: {error}", index + 1);
                        self.checker.violated("SessionOrder", what);
                    }
                }
                Next::Need(_) => return,
                Next::BadLength(len) => {
                    self.checker.violated("SessionOrder", format!("client {} gets a frame of {len}", index + 1));
                }
            }
        }
    }

    fn client_greeted(&mut self, index: usize, frame: &[u8]) {
        let Ok(response) = ConnectResponse::decode(frame) else {
            return self.checker.violated("SessionOrder", format!("client {} gets no handshake", index + 1));
        };
        let ConnectResponse { timeout_ms, session, password, .. } = response;
        let before = self.clients[index].session.as_ref().map(|(session, _)| *session);
        note!(self, "client {} at server {}: session {session}", index + 1, self.clients[index].server + 1);
        if session == SessionId::NONE {
            self.client_forgets_session(index);
            return self.client_hangs_up(index);
        }
        match before {
            Some(before) if before != session => {
                self.checker.violated("SessionLife", format!("session {before} becomes {session} on another server"));
            }
            Some(_) => {}
            None if !self.checker.sessions.insert(session) => {
                self.checker.violated("SessionLife", format!("session {session} is given out twice"));
            }
            None => {}
        }
        let client = &mut self.clients[index];
        if index % 2 == 1 {
            // Some clients begin their xids again on each connection, such as kazoo.
            client.next_xid = 1;
            self.checker.begins_xids_again(session);
            if self.options.is_alone() {
                self.checker.fences_without_transaction(session);
            }
        }
        client.state = State::Connected;
        client.reads = client.habits.chance(self.options.readers() as usize);
        client.session = Some((session, password.to_vec()));
        client.timeout_ms = timeout_ms;
        let sign = Heartbeat { asked_us: client.sent_us, server: client.server, timeout_ms };
        self.checker.signs.insert(session, sign);
        self.client_logs_in(index);
        self.watcher_connected(index);
        self.client_restores_watches(index);
    }

    /// Like Java's client, sends all batches at once, each with the same zxid.
    fn client_restores_watches(&mut self, index: usize) {
        let client = &mut self.clients[index];
        let seen = client.replied_zxid;
        let watches: Vec<(Kind, String)> = client.watches.keys().cloned().collect();
        client.is_rearming = !watches.is_empty();
        for batch in watches.chunks(client.batch_length()) {
            let mut lists: [Vec<&str>; 3] = Default::default();
            for (kind, path) in batch {
                lists[*kind as usize].push(path);
            }
            self.client_sends(index, XID_SET_WATCHES, OpCode::SetWatches, |out| {
                out.put_long(seen.0);
                for list in &lists {
                    out.put_vector(list, |out, path| out.put_string(path));
                }
            });
        }
    }

    /// Handles a reply or an event.
    fn client_told(&mut self, index: usize, frame: &Bytes) -> Result<(), String> {
        let mut r = Reader::new(frame);
        let header = ReplyHeader::decode(&mut r).map_err(|error| error.to_string())?;
        self.counts.replies += 1;
        let zxid = header.zxid;
        if header.xid == XID_EVENT && self.clients[index].watcher.is_some() {
            return self.watcher_gets_event(index, zxid, &mut r);
        }
        if header.xid == XID_SET_WATCHES {
            self.watcher_is_restored(index);
            // A further batch of watches may follow. A newer zxid must be true of those too.
            if zxid <= self.clients[index].replied_zxid {
                return Ok(());
            }
        }
        self.watcher_gets_reply(index, header);
        if zxid > Zxid::ZERO {
            if header.xid != XID_EVENT {
                self.client_watches_again(index, zxid);
                self.clients[index].replied_zxid = zxid;
            }
            let client = &mut self.clients[index];
            self.checker.tells(client.conn, zxid);
            let last = client.last_zxid;
            client.last_zxid = zxid.max(last);
            if zxid < last {
                let what = format!("client {} is shown {zxid} after {last}", index + 1);
                self.checker.violated("SessionOrder", what);
            }
            if zxid > self.checker.last_committed() {
                let what = format!("client {} is shown {zxid}, which is not committed", index + 1);
                self.checker.violated("SessionOrder", what);
            }
            // A transaction can lead to several events.
            let seen = if header.xid == XID_EVENT { Zxid(zxid.0 - 1) } else { zxid };
            self.check_owed_events(index, seen);
        }
        match header.xid {
            XID_EVENT => return self.client_sees_event(index, zxid, &mut r),
            XID_PING => return self.client_gets_ping_reply(index),
            XID_ADD_WATCH | XID_SET_WATCHES => {}
            xid => {
                // Tokens are answered at once, before earlier requests.
                if let Some((_, expected)) = self.clients[index].login.take_if(|(token, _)| *token == xid) {
                    return self.client_gets_token(index, expected, header, &mut r);
                }
                let Some(pending) = self.clients[index].pending.pop_front() else {
                    return Err(format!("a reply to {xid}, and nothing was asked"));
                };
                if pending.xid != xid {
                    return Err(format!("a reply to {xid}, and {} is due", pending.xid));
                }
                self.check_pings_before(index, xid);
                note!(self, "client {} is told {xid}: {} at {zxid}", index + 1, header.err);
                self.client_lives(index, pending.asked_us);
                if let Some((session, _)) = self.clients[index].session {
                    self.checker.has_replied(session, (!pending.op.is_write()).then_some(zxid));
                }
                if pending.op.is_write() {
                    self.check_write(index, &pending, header, &mut r)?;
                } else {
                    self.check_read(index, &pending, header, &mut r)?;
                }
            }
        }
        Ok(())
    }

    /// A server has answered a request of that time, so it knows that the session is alive.
    fn client_lives(&mut self, index: usize, asked_us: u64) {
        let client = &self.clients[index];
        if let Some((session, _)) = &client.session {
            let sign = Heartbeat { asked_us, server: client.server, timeout_ms: client.timeout_ms };
            self.checker.signs.insert(*session, sign);
            if self.checker.expired_us.get(session).is_some_and(|expired_us| *expired_us < asked_us)
                && self.has_leases(client.server, client.timeout_ms)
            {
                let what = format!("server {} answers session {session} after its expiry", client.server + 1);
                self.checker.violated("Lease", what);
            }
        }
    }

    fn check_write(
        &mut self,
        index: usize,
        pending: &Pending,
        header: ReplyHeader,
        r: &mut Reader<'_>,
    ) -> Result<(), String> {
        let (zxid, err) = (header.zxid, header.err);
        let session = self.clients[index].session.as_ref().map(|(session, _)| *session).unwrap_or_default();
        self.clients[index].wrote_us = self.now_us;
        if err == code::OPERATION_TIMEOUT && self.options.is_alone() {
            if pending.op == Op::Close {
                let what = format!("the end of session {session} is declined, and its ephemerals stay");
                self.checker.violated("SessionLife", what);
            }
            self.counts.declined += 1;
            self.checker.declined(session, pending.xid);
            return Ok(());
        }
        let of = format!("the write {} of session {session}, {:?},", pending.xid, pending.op);
        let payload = self.checker.transaction(zxid);
        let Some(logged) = payload.as_ref().and_then(|payload| LoggedTxn::decode(payload).ok()) else {
            self.checker.violated("Durability", format!("{of} is acknowledged at {zxid}, which is not committed"));
            return Ok(());
        };
        if (logged.header.session, logged.header.cxid) != (session, pending.xid) {
            let header = logged.header;
            self.checker.violated("Linearizability", format!("{of} is answered by {header:?}"));
        }
        if zxid <= pending.floor {
            let floor = pending.floor;
            let what =
                format!("{of} takes effect at {zxid}, but {floor} had been acknowledged before it was asked for");
            self.checker.violated("Linearizability", what);
        }
        self.checker.acknowledged = self.checker.acknowledged.max(zxid);
        let told = match (&pending.op, &logged.txn) {
            (_, Txn::Error { err: logged }) => {
                if err == *logged {
                    self.refusal_is_right(&pending.op, zxid, err)
                } else {
                    Err(format!("it is {logged}"))
                }
            }
            (Op::Multi(_), Txn::Multi(parts)) => {
                let first = MultiHeader::decode(r).map_err(|error| error.to_string())?;
                if (first.op == -1) == Txn::is_failed_multi(parts) { Ok(()) } else { Err(format!("{parts:?}")) }
            }
            (_, _) if err != 0 => Err("it was done".to_owned()),
            (Op::Create { path: asked, flags, .. }, Txn::Create { path, .. }) => {
                let told = r.required_string().map_err(|error| error.to_string())?.into_owned();
                let fits = if *flags >= 2 {
                    told.len() == asked.len() + 10 && told.starts_with(asked.as_str())
                } else {
                    told == *asked
                };
                let result = if fits && *told == **path { Ok(()) } else { Err(format!("{path} was made")) };
                self.clients[index].made.push(told);
                result
            }
            (Op::Set { path, .. }, Txn::SetData { path: set, version, .. }) => {
                let stat = Stat::decode(r).map_err(|error| error.to_string())?;
                let is_right = stat.version == *version && stat.mzxid == zxid.0 && **set == **path;
                if is_right { Ok(()) } else { Err(format!("version {version} of {set}")) }
            }
            (Op::Delete { path, .. }, Txn::Delete { path: deleted, .. }) if **deleted == **path => Ok(()),
            (Op::Close, Txn::CloseSession { .. }) => Ok(()),
            (Op::Reconfig { .. }, Txn::Reconfig { data, .. }) => {
                let told = r.buffer().map_err(|error| error.to_string())?;
                if told == data.as_deref() { Ok(()) } else { Err(format!("{data:?} is the configuration")) }
            }
            (_, txn) => Err(format!("{txn:?}")),
        };
        if let Err(why) = told {
            self.checker.violated("Linearizability", format!("{of} is told {err} at {zxid}, but {why}"));
        }
        if pending.op == Op::Close {
            self.client_forgets_session(index);
            self.client_hangs_up(index);
        } else if err == 0 && !matches!(&logged.txn, Txn::Multi(parts) if Txn::is_failed_multi(parts)) {
            self.check_rate(self.clients[index].server);
        }
        Ok(())
    }

    /// Checks whether a write must fail with that error, at its place in the order.
    fn refusal_is_right(&self, op: &Op, zxid: Zxid, err: i32) -> Result<(), String> {
        let before = self.checker.before(zxid);
        let node = |path: &str| self.checker.model.at(path, before);
        let parent = |path: &str| match path.rsplit_once('/') {
            Some(("", _)) | None => node("/"),
            Some((parent, _)) => node(parent),
        };
        let is_right = match (op, err) {
            (Op::Create { path, .. }, code::NO_NODE) => parent(path).is_none(),
            (Op::Create { path, .. }, code::NODE_EXISTS) => node(path).is_some(),
            (Op::Set { path, .. } | Op::Delete { path, .. }, code::NO_NODE) => node(path).is_none(),
            (Op::Set { path, version, .. } | Op::Delete { path, version }, code::BAD_VERSION) => {
                node(path).is_some_and(|node| node.version != *version)
            }
            (Op::Delete { path, .. }, code::NOT_EMPTY) => node(path).is_some_and(|node| !node.children.is_empty()),
            (Op::Reconfig { .. }, code::BAD_ARGUMENTS | code::NEW_CONFIG_NO_QUORUM | code::RECONFIG_IN_PROGRESS) => {
                true
            }
            (_, code::SESSION_EXPIRED | code::SESSION_MOVED) => true,
            _ => false,
        };
        if is_right { Ok(()) } else { Err("the state before it gives no reason".to_owned()) }
    }

    fn check_read(
        &mut self,
        index: usize,
        pending: &Pending,
        header: ReplyHeader,
        r: &mut Reader<'_>,
    ) -> Result<(), String> {
        let (zxid, err) = (header.zxid, header.err);
        if zxid < pending.told {
            let what = format!("a read is answered at {zxid}, and another client of the server knew {}", pending.told);
            self.checker.violated("SharedView", what);
        }
        match &pending.op {
            Op::Sync => {
                if zxid < pending.floor {
                    let floor = pending.floor;
                    self.checker.violated("Linearizability", format!("a sync is answered at {zxid}, before {floor}"));
                }
                Ok(())
            }
            Op::MultiRead(parts) if err == 0 => self.check_multi_read(index, parts, zxid, r),
            op => self.check_znode(index, op, zxid, err, r),
        }
    }

    /// Checks the result of a read of one znode, and records its watch.
    fn check_znode(&mut self, index: usize, op: &Op, zxid: Zxid, err: i32, r: &mut Reader<'_>) -> Result<(), String> {
        let (Op::Get { path, watch } | Op::Exists { path, watch } | Op::Children { path, watch }) = op else {
            return Err(format!("{err} for {op:?}"));
        };
        let mut what = None;
        let node = self.checker.model.at(path, zxid);
        match (op, node) {
            (_, None) if err == code::NO_NODE => {}
            (_, None) => what = Some(format!("{err}, and it is not there")),
            (_, Some(_)) if err != 0 => what = Some(format!("{err}, and it is there")),
            (Op::Get { .. }, Some(node)) => {
                let data = r.buffer().map_err(|error| error.to_string())?.map(<[u8]>::to_vec);
                let stat = Stat::decode(r).map_err(|error| error.to_string())?;
                if data != node.data || !shows(&stat, node) {
                    what = Some(format!("{data:?} and {stat:?}, and it is {node:?}"));
                }
            }
            (Op::Exists { .. }, Some(node)) => {
                let stat = Stat::decode(r).map_err(|error| error.to_string())?;
                if !shows(&stat, node) {
                    what = Some(format!("{stat:?}, and it is {node:?}"));
                }
            }
            (_, Some(node)) => {
                let names = r.vector(|r| r.required_string()).map_err(|error| error.to_string())?.unwrap_or_default();
                let names: BTreeSet<String> = names.into_iter().map(std::borrow::Cow::into_owned).collect();
                if !names.iter().map(String::as_str).eq(node.children.iter().map(|name| &**name)) {
                    what = Some(format!("{names:?}, and they are {:?}", node.children));
                }
            }
        }
        let there = node.is_some();
        if let Some(what) = what {
            self.checker.violated("SessionOrder", format!("client {} reads {path} at {zxid}: {what}", index + 1));
        }
        let kind = match (op, there) {
            (Op::Children { .. }, true) => Some(Kind::Child),
            (Op::Get { .. } | Op::Exists { .. }, true) => Some(Kind::Data),
            (Op::Exists { .. }, false) => Some(Kind::Exist),
            _ => None,
        };
        if let Some(kind) = kind.filter(|_| *watch) {
            let watches = &mut self.clients[index].watches;
            // A server has one watch for both requests, since the first one.
            watches.entry((kind, path.clone())).or_insert(zxid);
        }
        Ok(())
    }

    /// The client must not see a change before its event.
    fn check_owed_events(&mut self, index: usize, seen: Zxid) {
        let client = &self.clients[index];
        if client.is_rearming {
            return;
        }
        let owed = client.watches.iter().find_map(|((kind, path), set)| {
            let changed = self.checker.model.changed(path, *kind == Kind::Child, *set, seen)?;
            Some(format!("{kind:?} watch on {path}, set at {set}, for {changed}"))
        });
        if let Some(owed) = owed {
            let what = format!("client {} sees {seen}, and is owed the event of its {owed}", index + 1);
            self.checker.violated("WatchOrder", what);
        }
    }

    fn client_sees_event(&mut self, index: usize, zxid: Zxid, r: &mut Reader<'_>) -> Result<(), String> {
        let kind = r.int().map_err(|error| error.to_string())?;
        let _state = r.int().map_err(|error| error.to_string())?;
        let path = r.required_string().map_err(|error| error.to_string())?.into_owned();
        note!(self, "client {} sees event {kind} of {path} at {zxid}", index + 1);
        let kinds: &[Kind] = match kind {
            kind if kind == EventType::NodeChildrenChanged as i32 => &[Kind::Child],
            kind if kind == EventType::NodeDeleted as i32 => &[Kind::Data, Kind::Exist, Kind::Child],
            _ => &[Kind::Data, Kind::Exist],
        };
        let is_deletion = kind == EventType::NodeDeleted as i32;
        let mut fired = false;
        for kind in kinds {
            let removed = self.clients[index].watches.remove(&(*kind, path.clone()));
            let set = removed.filter(|set| *set < zxid || zxid < Zxid::ZERO);
            if let Some(set) = set {
                let upto = if zxid > Zxid::ZERO { zxid } else { self.checker.last_committed() };
                let model = &self.checker.model;
                fired |= match is_deletion {
                    true => model.is_deleted(&path, set, upto),
                    false => model.changed(&path, *kind == Kind::Child, set, upto).is_some(),
                };
            }
        }
        // The watch may have been set by a read on this connection, whose reply comes before the event.
        if !fired {
            let what = format!("client {} gets event {kind} of {path} at {zxid}, and nothing changed", index + 1);
            self.checker.violated("WatchOrder", what);
        }
        Ok(())
    }

    /// Watches without an event before this reply must still be valid: nothing has changed since they were set.
    fn client_watches_again(&mut self, index: usize, zxid: Zxid) {
        let client = &mut self.clients[index];
        if !std::mem::take(&mut client.is_rearming) {
            return;
        }
        let model = &self.checker.model;
        let mut lost = None;
        for ((kind, path), set) in &mut client.watches {
            let node = model.at(path, zxid);
            let is_as_it_was = match (kind, node) {
                (Kind::Data, Some(node)) => node.mzxid <= *set,
                (Kind::Child, Some(node)) => node.pzxid <= *set,
                (Kind::Exist, node) => node.is_none(),
                (_, None) => false,
            };
            if !is_as_it_was {
                lost.get_or_insert_with(|| format!("its {kind:?} watch on {path}, set at {set}, is lost"));
            }
            *set = zxid;
        }
        if let Some(lost) = lost {
            self.checker.violated("WatchOrder", format!("client {} comes back at {zxid}, and {lost}", index + 1));
        }
    }
}

fn shows(stat: &Stat, node: &Node) -> bool {
    (stat.czxid, stat.mzxid, stat.pzxid) == (node.czxid.0, node.mzxid.0, node.pzxid.0)
        && (stat.version, stat.ephemeral_owner) == (node.version, node.owner)
        && stat.num_children as usize == node.children.len()
}
