//! Checks that hold in every run, whatever faults it has. The checker never asks a server for its view: it observes
//! what servers log, show and answer, and keeps its own records.
//!
//! The first five properties are those of Zab's specification, with its names
//! (`zookeeper-specifications/protocol-spec/Zab.tla`).
//!
//! | property | what it says |
//! | --- | --- |
//! | `Leadership` | an epoch has one leader |
//! | `Integrity` | a zxid stands for one transaction, which a leader has proposed |
//! | `TotalOrder` | a transaction has the same predecessor on every server |
//! | `Agreement` | the committed transactions are one sequence, and every server shows a prefix of it |
//! | `PrimaryIntegrity` | committed transactions are part of every later leader's history |
//! | `Durability` | acknowledged transactions are committed |
//! | `Consistency` | every transaction follows the rules of the tree, and equal prefixes lead to equal trees |
//! | `Linearizability` | writes take effect between request and reply, in the order of their zxids |
//! | `SessionOrder` | a session never sees an older state than before; a read shows the state of its zxid |
//! | `PingOrder` | a ping overtakes only requests that have waited for long (`client/pings.rs`) |
//! | `Fencing` | once a session has a new connection, no write of an earlier one is applied |
//! | `SharedView` | a read shows all that any client of the same server has seen before |
//! | `WatchOrder` | a client gets the event of a watch before it sees the change; there are no false events |
//! | `CompleteEvents` | a persistent watch gets each event in order, also across connections (`client/watcher.rs`) |
//! | `QuotaCounts` | all servers have the true counts of a quota at each zxid (`quotas.rs`) |
//! | `RateLimit` | a server applies no more writes than its limit allows (`rate_limit.rs`) |
//! | `SessionLife` | no session ends before its timeout; ephemerals end exactly with their session |
//! | `Lease` | a client is disconnected before its session expires (`leases.rs`) |
//! | `KeptAlive` | a client that the server keeps waiting keeps its session and its connection (`waits.rs`) |
//! | `Released` | a dead client's session ends within a bound (`waits.rs`) |
//! | `DeferredWork` | an idle server has no memory charged for deferred work (`jobs.rs`) |
//! | `Holding` | clients stay connected while there is no leader, but not for long |
//! | `Undisturbed` | a short disturbance closes no connection (`hiccups.rs`) |
//! | `Protocol` | servers of one kind accept all messages of each other |
//! | `AnswerOrder` | a learner gets answers in the order of its requests, as Apache's learners need it (`strict.rs`) |
//! | `Liveness` | after the last fault, all clients are served again within a time limit |
//! | `Availability` | a healthy majority has a leader soon, although other servers stay broken (`final_fault.rs`), or
//! restart (`rolling_restart.rs`) |
//! | `DiskOrder` | a server saves an epoch only after the history that belongs to it |
//! | `FlushOrder` | a server acknowledges, answers and writes to snapshots only what its log has flushed |
//! | `Majority` | clients see only transactions that a quorum has flushed |
//! | `SafeSnapshots` | a snapshot has only committed transactions |
//! | `Effects` | a server can do on its disk what it decides, unless the disk is full or damaged |
//! | `OfferedLog` | a leader offers only transactions that are in its log |
//! | `Addresses` | a server looks for others where its configuration says |
//! | `Ports` | the election port is open where the configuration says, and nowhere else |
//! | `Patience` | no server ends because another program uses its learner port for a moment |
//! | `Links` | a server knows which of its connections to others have ended |
//! | `Recovery` | a server starts after any crash, and finds its data intact |
//! | `Identity` | a server with foreign or diverged data, or without its members, does not serve (`mishaps.rs`) |
//! | `Assertion` | no code of a server panics |

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ringkeeper_core::proto::txn::{LoggedTxn, Txn};
use ringkeeper_core::types::{SessionId, Zxid};

use crate::model::Model;
use crate::sockets::ConnId;
use crate::strict::RequestId;

/// The path of the writes that arrive on a connection after its session has moved.
pub const LATE_PATH: &str = "/late";

/// The first violation of a run.
pub struct Violation(pub String);

/// A transaction that a server has logged.
struct LoggedTransaction {
    payload: Bytes,
    before: Zxid,
}

/// A sign of life of a client: the time of a request that this server has answered.
#[derive(Clone, Copy, Debug)]
pub struct Heartbeat {
    pub asked_us: u64,
    pub server: usize,
    pub timeout_ms: i32,
}

/// A server while it keeps its clients: its number, the start of its process, and how often it has closed all
/// connections.
pub type ServingPeriod = (usize, u64, u64);

#[derive(Default)]
pub struct Checker {
    pub model: Model,
    known: BTreeMap<Zxid, LoggedTransaction>,
    /// All committed transactions, in order.
    committed: Vec<Zxid>,
    /// The zxids of restored backups. Each counts as a transaction.
    restores: BTreeSet<Zxid>,
    /// The digest of the tree after some transactions, and the server that showed it first.
    digests: BTreeMap<Zxid, (u64, usize)>,
    /// The timeouts of the open sessions after some transactions. The digest does not cover them.
    session_tables: BTreeMap<Zxid, BTreeMap<SessionId, i32>>,
    leaders: BTreeMap<u32, usize>,
    /// When each server last became leader.
    elected_us: BTreeMap<usize, u64>,
    /// The newest zxid of a write whose client has the reply.
    pub acknowledged: Zxid,
    /// Where the connections of clients lead.
    pub places: BTreeMap<ConnId, ServingPeriod>,
    /// The newest zxid that any client of a place has seen.
    told: BTreeMap<ServingPeriod, Zxid>,
    pub signs: BTreeMap<SessionId, Heartbeat>,
    /// All sessions that clients have opened.
    pub sessions: BTreeSet<SessionId>,
    /// Sessions whose expiry was committed since the last check of the leases.
    pub newly_expired: Vec<SessionId>,
    /// When the expiry of each other session was committed.
    pub expired_us: BTreeMap<SessionId, u64>,
    /// Requests that were refused without being executed.
    declined: BTreeSet<(SessionId, i32)>,
    /// The last executed request of each session, and its transaction.
    done: BTreeMap<SessionId, (i32, Zxid)>,
    /// Sessions whose xids have begun again on a connection that has had no reply yet. Its handshake may have ended
    /// before its fence was committed.
    before_first_reply: BTreeSet<SessionId>,
    /// A standalone server logs no fence. These are its last transactions when a session's xids began again.
    unlogged_fences: BTreeSet<(SessionId, Zxid)>,
    /// The server at which each session used an xid, or `None` for several.
    asked: BTreeMap<RequestId, Option<usize>>,
    /// When a fault was last active.
    pub disturbed_us: u64,
    pub violation: Option<Violation>,
}

impl Checker {
    pub fn new() -> Checker {
        Checker { model: Model::new(), ..Checker::default() }
    }

    /// Records the first violation.
    pub fn violated(&mut self, property: &str, what: impl std::fmt::Display) {
        if self.violation.is_none() {
            self.violation = Some(Violation(format!("{property}: {what}")));
        }
    }

    /// A client has seen this zxid.
    pub fn tells(&mut self, conn: Option<ConnId>, zxid: Zxid) {
        if let Some(place) = conn.and_then(|conn| self.places.get(&conn)) {
            let told = self.told.entry(*place).or_default();
            *told = zxid.max(*told);
        }
    }

    /// The newest zxid that any client has seen where this connection leads.
    pub fn told(&self, conn: Option<ConnId>) -> Zxid {
        let place = conn.and_then(|conn| self.places.get(&conn));
        place.and_then(|place| self.told.get(place)).copied().unwrap_or_default()
    }

    pub fn last_committed(&self) -> Zxid {
        self.committed.last().copied().unwrap_or_default()
    }

    pub fn is_committed(&self, zxid: Zxid) -> bool {
        zxid == Zxid::ZERO || self.committed.binary_search(&zxid).is_ok()
    }

    pub fn committed_count(&self) -> usize {
        self.committed.len()
    }

    /// A server has logged a transaction after `before`.
    pub fn logged(&mut self, server: usize, zxid: Zxid, payload: &Bytes, before: Zxid) {
        let Some(known) = self.known.get(&zxid) else {
            self.known.insert(zxid, LoggedTransaction { payload: payload.clone(), before });
            return;
        };
        if known.payload != *payload {
            self.violated("Integrity", format!("server {server} logs another transaction {zxid} than others did"));
        } else if known.before != before {
            let known = known.before;
            self.violated("TotalOrder", format!("server {server} logs {zxid} behind {before}, others behind {known}"));
        }
    }

    /// The backup of a new ensemble follows the last committed transaction, as `zxid`.
    pub fn restores_empty(&mut self, zxid: Zxid) {
        self.known.insert(zxid, LoggedTransaction { payload: Bytes::new(), before: self.last_committed() });
        self.restores.insert(zxid);
    }

    /// A standalone server starts with the transactions in its log, up to `zxid`. Later ones are lost, and their zxids
    /// are used again.
    pub fn begins_alone(&mut self, server: usize, now_us: u64, zxid: Zxid) {
        let last = self.last_committed();
        if zxid < last {
            self.violated("Durability", format!("server {server} starts at {zxid}, and {last} was committed"));
        }
        self.known.retain(|known, _| *known <= zxid);
        self.unlogged_fences = self.unlogged_fences.iter().map(|(session, at)| (*session, zxid.min(*at))).collect();
        self.elected(server, now_us);
    }

    /// A server was elected leader. From now on, all sessions get their full timeout.
    pub fn elected(&mut self, server: usize, now_us: u64) {
        self.elected_us.insert(server, now_us);
    }

    /// A server leads this epoch with an established history.
    pub fn leads(&mut self, server: usize, epoch: u32) {
        let leader = *self.leaders.entry(epoch).or_insert(server);
        if leader != server {
            self.violated("Leadership", format!("servers {leader} and {server} both lead epoch {epoch:x}"));
        }
    }

    pub fn leader_of(&self, epoch: u32) -> Option<usize> {
        self.leaders.get(&epoch).copied()
    }

    /// The newest epoch that a server has led with an established history.
    pub fn last_epoch(&self) -> u32 {
        self.leaders.last_key_value().map_or(0, |(epoch, _)| *epoch)
    }

    /// A server shows its clients the tree after this transaction.
    pub fn shown(&mut self, server: usize, zxid: Zxid, digest: u64) {
        self.commit(server, zxid);
        let (known, first) = *self.digests.entry(zxid).or_insert((digest, server));
        if known != digest {
            let what = format!("after {zxid} server {server} has another tree than server {first} had");
            self.violated("Consistency", what);
        }
    }

    /// A server has these sessions after a committed transaction.
    pub fn has_sessions(&mut self, server: usize, zxid: Zxid, sessions: &BTreeMap<SessionId, i32>) {
        if self.session_tables.entry(zxid).or_insert_with(|| sessions.clone()) != sessions {
            self.violated(
                "Consistency",
                format!("after {zxid} server {} has other sessions than the rest", server + 1),
            );
        }
    }

    /// Whether other servers have shown a different tree after that transaction. Returns a description.
    pub fn differs(&self, zxid: Zxid, digest: u64) -> Option<String> {
        let (_, first) = self.digests.get(&zxid).filter(|(known, _)| *known != digest)?;
        Some(format!("server {} showed another tree then", first + 1))
    }

    /// A server shows these transactions one after the other, after `before`.
    pub fn visible(&mut self, server: usize, before: Zxid, zxids: impl Iterator<Item = Zxid>) {
        let mut last = before;
        // A list of ephemerals uses no zxid.
        for zxid in zxids {
            if zxid == last {
                continue;
            }
            if let Some(known) = self.known.get(&zxid).filter(|known| known.before != last) {
                let known = known.before;
                self.violated("TotalOrder", format!("server {server} makes {zxid} visible behind {last}, not {known}"));
            }
            last = zxid;
        }
        self.commit(server, last);
    }

    /// Records that everything up to `zxid` is committed.
    fn commit(&mut self, server: usize, zxid: Zxid) {
        let last = self.last_committed();
        if zxid <= last {
            if zxid > Zxid::ZERO && self.committed.binary_search(&zxid).is_err() {
                self.violated(
                    "Agreement",
                    format!("server {server} shows {zxid}, which is none of the committed ones"),
                );
            }
            return;
        }
        let mut chain = Vec::new();
        let mut at = zxid;
        while at > last {
            let Some(known) = self.known.get(&at) else {
                return self.violated("Integrity", format!("server {server} shows {at}, which nobody has logged"));
            };
            chain.push(at);
            at = known.before;
        }
        if at != last {
            let what = format!("{zxid}, shown by server {server}, follows {at}; {last} was committed and is lost");
            return self.violated("PrimaryIntegrity", what);
        }
        for zxid in chain.into_iter().rev() {
            let payload = self.known[&zxid].payload.clone();
            self.committed.push(zxid);
            if self.restores.contains(&zxid) {
                self.model.restore_empty(zxid);
                continue;
            }
            match LoggedTxn::decode(&payload) {
                Ok(logged) => {
                    self.keeps_order(zxid, &logged);
                    if matches!(logged.txn, Txn::CloseSession { .. }) && logged.header.cxid == 0 {
                        self.newly_expired.push(logged.header.session);
                    }
                    if let Err(what) = self.model.apply(zxid, &logged) {
                        self.violated("Consistency", what);
                    }
                }
                Err(error) => self.violated("Consistency", format!("{zxid} cannot be read: {error}")),
            }
        }
    }

    /// The requests of a session are executed in order, or not at all.
    fn keeps_order(&mut self, zxid: Zxid, logged: &LoggedTxn) {
        let (session, cxid) = (logged.header.session, logged.header.cxid);
        if matches!(&logged.txn, Txn::Create { path, .. } if **path == *LATE_PATH) {
            self.violated("Fencing", format!("{zxid} is a write of a connection that session {session} had left"));
        }
        let is_fence = cxid < i32::MIN / 2 && matches!(logged.txn, Txn::Error { .. });
        if is_fence && self.before_first_reply.contains(&session) {
            self.done.remove(&session);
        }
        if cxid <= 0 || matches!(logged.txn, Txn::Error { .. }) {
            return;
        }
        self.pass_unlogged_fences(session, zxid);
        if self.declined.contains(&(session, cxid)) {
            self.violated("Linearizability", format!("request {cxid} of session {session} was declined, and is done"));
        }
        let (last, _) = self.done.insert(session, (cxid, zxid)).unwrap_or_default();
        if cxid <= last {
            let what = format!("request {cxid} of session {session} is done at {zxid}, and {last} was before");
            self.violated("SessionOrder", what);
        }
    }

    /// Checks the reason for the end of a server's role: no server may violate the protocol.
    pub fn heard(&mut self, server: usize, note: &str) {
        let breaches = ["there is a gap", "is committed", "cannot be read", "unexpected ", "does not follow"];
        if breaches.iter().any(|breach| note.contains(breach)) {
            self.violated("Protocol", format!("server {}: {note}", server + 1));
        }
    }

    /// The next request of this session has the xid 1. All earlier ones are done before its fence, or never.
    pub fn begins_xids_again(&mut self, session: SessionId) {
        self.before_first_reply.insert(session);
        self.done.remove(&session);
        self.declined.retain(|(declined, _)| *declined != session);
    }

    /// A standalone server has answered a reconnect, so it has logged all writes of the session's earlier connections.
    pub fn fences_without_transaction(&mut self, session: SessionId) {
        self.unlogged_fences.extend(self.known.last_key_value().map(|(last, _)| (session, *last)));
    }

    /// If the session has such a fence before this zxid, its further writes must be those of the new connection.
    fn pass_unlogged_fences(&mut self, session: SessionId, zxid: Zxid) {
        if self.unlogged_fences.extract_if((session, Zxid::ZERO)..(session, zxid), |_| true).count() > 0 {
            self.done.remove(&session);
        }
    }

    /// The client of this session has got the reply to a request, so earlier connections have no further write. A read
    /// may be answered before the fence is committed: `read_at` is the state that it shows.
    pub fn has_replied(&mut self, session: SessionId, read_at: Option<Zxid>) {
        self.pass_unlogged_fences(session, Zxid(i64::MAX));
        let is_shown = self.done.get(&session).is_some_and(|(_, zxid)| Some(*zxid) <= read_at);
        if self.before_first_reply.remove(&session) && is_shown {
            self.done.remove(&session);
        }
    }

    /// A client sends a request to this server.
    pub fn asks(&mut self, asked: RequestId, server: usize) {
        let known = self.asked.entry(asked).or_insert(Some(server));
        *known = known.filter(|known| *known == server);
    }

    /// Whether clients of two servers have sent requests with this session and xid. Then a transaction does not tell
    /// which of them it belongs to.
    pub fn is_from_two_servers(&self, asked: RequestId) -> bool {
        self.asked.get(&asked) == Some(&None)
    }

    /// A client's request was refused because the disk was full.
    pub fn declined(&mut self, session: SessionId, cxid: i32) {
        if self.done.get(&session).is_some_and(|(last, _)| *last == cxid) {
            self.violated("Linearizability", format!("request {cxid} of session {session} is declined, and was done"));
        }
        self.declined.insert((session, cxid));
    }

    /// The bytes of the committed transaction with that zxid.
    pub fn transaction(&self, zxid: Zxid) -> Option<Bytes> {
        self.committed.binary_search(&zxid).ok()?;
        Some(self.known[&zxid].payload.clone())
    }

    /// The committed transaction before that one.
    pub fn before(&self, zxid: Zxid) -> Zxid {
        let at = self.committed.partition_point(|committed| *committed < zxid);
        at.checked_sub(1).map_or(Zxid::ZERO, |at| self.committed[at])
    }

    /// A leader has proposed this transaction. Checks that it does not end a live session.
    pub fn proposed(&mut self, server: usize, now_us: u64, tick_ms: u64, payload: &Bytes) {
        let Ok(LoggedTxn { header, txn, .. }) = LoggedTxn::decode(payload) else { return };
        if matches!(txn, Txn::Reconfig { .. }) {
            // A server that leaves the ensemble may know more about clients than the others.
            self.disturbed_us = now_us;
        }
        if !matches!(txn, Txn::CloseSession { .. }) {
            return;
        }
        if header.cxid != 0 {
            return;
        }
        let Some(sign) = self.signs.get(&header.session).copied() else { return };
        // Clocks differ by half a percent. A learner reports its clients to the leader twice per tick. There is no
        // promise for reports that a fault may delay or lose.
        let timeout_us = sign.timeout_ms as u64 * 990;
        let led_us = now_us - self.elected_us.get(&server).copied().unwrap_or_default();
        if led_us < timeout_us {
            let what = format!(
                "session {} is ended {} ms after its leader was elected; its timeout is {} ms",
                header.session,
                led_us / 1000,
                sign.timeout_ms
            );
            return self.violated("SessionLife", what);
        }
        let lived_us = now_us.saturating_sub(sign.asked_us);
        let quiet = self.disturbed_us + 12_000 * tick_ms < sign.asked_us;
        let allowed_us = if sign.server == server { 0 } else { tick_ms * 1_000 + 300_000 };
        if (sign.server == server || quiet) && lived_us + allowed_us < timeout_us {
            let what = format!(
                "session {} is ended {} ms after server {} has heard of it; its timeout is {} ms",
                header.session,
                lived_us / 1000,
                sign.server + 1,
                sign.timeout_ms
            );
            self.violated("SessionLife", what);
        }
    }
}
