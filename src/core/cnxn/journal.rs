//! Collects what the clients of a shard do and suffer, for the server's journal of events: sessions, deletes and slow
//! requests. The driver takes the events at each tick, and another thread formats and stores them.
//!
//! A write that deletes nothing and is not slow costs two comparisons here.

mod deletes;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use self::deletes::Deletes;
pub use self::deletes::{Deletion, ZnodeRecord};
use super::slots::Slots;
use super::state::Cnxn;
use super::{CloseReason, Cnxns};
use crate::proto::client::Id;
use crate::proto::op::OpCode;
use crate::request::results::{EndedBy, JOURNAL_SHARD, Results, SessionChange};
use crate::tree::{ChangeKind, ChangesIter, Tree};
use crate::types::{CnxnId, Instant, SessionId, Zxid};

/// A flush, a stall, or a client that does not read, is recorded if it takes this long.
pub const SLOW_MS: u64 = 100;
/// Events and ephemerals between two ticks. Further events are only counted.
const EVENTS_PER_TICK_MAX: usize = 4096;
/// Ephemerals that the end of a session names. Others are only counted.
const EPHEMERALS_MAX: usize = 100;
/// For how long the deletes of a connection are joined.
const DELETES_JOINED_MS: u64 = 1000;
/// For how long deletes are still attributed to a client that has left without their replies.
const DEPARTED_MS: u64 = 10_000;
/// A client that still does not read is reported again after this time.
const UNREAD_INTERVAL_MS: u64 = 5000;

/// The events of a shard between two ticks.
#[derive(Default, Debug)]
pub struct ClientEvents {
    /// The time of the second tick.
    pub now: Instant,
    pub events: Vec<ClientEvent>,
    /// Events that found no room.
    pub dropped: u64,
}

#[derive(Debug)]
pub struct ClientEvent {
    pub at: Instant,
    pub session: SessionId,
    /// `None` if the session has no connection to this shard.
    pub client: Option<ClientInfo>,
    pub kind: ClientEventKind,
}

#[derive(Clone, Debug)]
pub struct ClientInfo {
    pub peer: SocketAddr,
    pub ids: Arc<Vec<Id>>,
    /// When its last packet arrived.
    pub heard: Instant,
}

#[derive(Debug)]
pub enum ClientEventKind {
    Opened {
        timeout_ms: u64,
    },
    /// An existing session has a new connection.
    Moved {
        timeout_ms: u64,
    },
    Authenticated,
    /// The session goes on without a connection. `None` if the client or the network has closed it.
    Disconnected(Option<CloseReason>),
    Ended {
        by: EndedBy,
        zxid: Zxid,
        /// The first of `count`.
        ephemerals: Vec<ZnodeRecord>,
        count: u64,
    },
    Deleted(Deletion),
    /// The slowest of `count` slow requests.
    Slow {
        request: SlowRequest,
        count: u64,
    },
    /// The client has not read any of its output for so long.
    Unread {
        ms: u64,
    },
}

#[derive(Debug)]
pub struct SlowRequest {
    pub op: OpCode,
    /// From its arrival to its reply.
    pub ms: u64,
    /// The zxid in its reply.
    pub zxid: Zxid,
    /// The first znode that it has changed.
    pub znode: Option<ZnodeRecord>,
}

#[derive(Default)]
pub(super) struct EventCollector {
    /// A request that takes this long is slow.
    slow_request_ms: u64,
    events: Vec<ClientEvent>,
    /// Counts against [`EVENTS_PER_TICK_MAX`].
    weight: usize,
    dropped: u64,
    /// The events up to the last tick, until the driver takes them or the next tick replaces them.
    ready: Option<ClientEvents>,
    deletes: BTreeMap<CnxnId, PendingDeletes>,
    /// The slowest request since the last tick, and how many were slow.
    slowest: Option<(Instant, SessionId, ClientInfo, SlowRequest)>,
    slow_count: u64,
    /// By slot.
    reported: Vec<Reported>,
}

struct PendingDeletes {
    session: SessionId,
    client: ClientInfo,
    due: Instant,
    deletes: Deletes,
}

/// The state of a connection at the last tick.
#[derive(Clone, Copy, Default)]
struct Reported {
    identities: usize,
    unread_ms: u64,
}

impl ClientInfo {
    fn of(cnxn: &Cnxn) -> ClientInfo {
        ClientInfo { peer: cnxn.peer, ids: Arc::clone(&cnxn.ids), heard: cnxn.heard }
    }
}

impl EventCollector {
    pub(super) fn new(slow_request_ms: u64) -> EventCollector {
        EventCollector { slow_request_ms, ..EventCollector::default() }
    }

    fn push(&mut self, at: Instant, session: SessionId, client: Option<ClientInfo>, kind: ClientEventKind) {
        if self.weight >= EVENTS_PER_TICK_MAX {
            self.dropped += 1;
            return;
        }
        self.weight += 1;
        self.events.push(ClientEvent { at, session, client, kind });
    }

    fn push_of(&mut self, at: Instant, cnxn: &Cnxn, kind: ClientEventKind) {
        if let Some(session) = cnxn.session() {
            self.push(at, session, Some(ClientInfo::of(cnxn)), kind);
        }
    }

    fn flush_deletes(&mut self, id: CnxnId) {
        let Some(PendingDeletes { session, client, deletes, .. }) = self.deletes.remove(&id) else { return };
        for deletion in deletes {
            self.push(deletion.at, session, Some(client.clone()), ClientEventKind::Deleted(deletion));
        }
    }

    /// A request of this connection, which arrived at `since`, has its reply.
    #[inline]
    pub(super) fn answered(&mut self, cnxn: &Cnxn, op: OpCode, zxid: Zxid, since: Instant, now: Instant) {
        let ms = now.since_ms(since);
        if ms < self.slow_request_ms {
            return;
        }
        self.slow_count += 1;
        if self.slowest.as_ref().is_none_or(|(.., slowest)| ms > slowest.ms) {
            let request = SlowRequest { op, ms, zxid, znode: None };
            self.slowest = Some((now, cnxn.session().unwrap_or_default(), ClientInfo::of(cnxn), request));
        }
    }

    /// A connection has got a new session, or an existing one.
    pub(super) fn established(&mut self, now: Instant, cnxn: &Cnxn, is_new: bool) {
        let slot = cnxn.id.slot as usize;
        let timeout_ms = cnxn.timeout_ms();
        self.reported.resize(self.reported.len().max(slot + 1), Reported::default());
        self.reported[slot] = Reported { identities: cnxn.ids.len(), unread_ms: 0 };
        let kind = if is_new { ClientEventKind::Opened { timeout_ms } } else { ClientEventKind::Moved { timeout_ms } };
        self.push_of(now, cnxn, kind);
    }

    /// A connection is about to be removed.
    pub(super) fn disconnected(&mut self, now: Instant, cnxn: &Cnxn, slots: &Slots) {
        let Some(session) = cnxn.session() else { return };
        let id = cnxn.id;
        let now = now.max(cnxn.heard);
        self.flush_deletes(id);
        if !cnxn.pending.is_empty() && self.deletes.len() < EVENTS_PER_TICK_MAX {
            let client = ClientInfo::of(cnxn);
            let due = now.after_ms(DEPARTED_MS);
            self.deletes.insert(id, PendingDeletes { session, client, due, deletes: Deletes::default() });
        }
        if let Some(&Reported { unread_ms: ms @ SLOW_MS.., .. }) = self.reported.get(id.slot as usize) {
            self.push_of(now, cnxn, ClientEventKind::Unread { ms });
        }
        // Otherwise, the session has ended or moved, which has its own event.
        if slots.by_session.get(&session) == Some(&id.slot) {
            self.push_of(now, cnxn, ClientEventKind::Disconnected(cnxn.close));
        }
    }

    /// To be called after the results are handed out. Completes the slowest request, if it is one of them.
    #[inline]
    pub(super) fn replied(&mut self, results: &Results, tree: &Tree) {
        if let Some((.., request)) = &mut self.slowest
            && request.znode.is_none()
            && request.op.is_write()
            && results.has_transaction(request.zxid)
        {
            let change = results.changes.iter().find(|change| change.zxid == request.zxid);
            request.znode = change.map(|change| ZnodeRecord::of(tree, &change));
        }
    }

    pub(super) fn tick(&mut self, now: Instant, slots: &Slots) {
        let due: Vec<CnxnId> = self.deletes.iter().filter(|(_, it)| it.due <= now).map(|(id, _)| *id).collect();
        for id in due {
            self.flush_deletes(id);
        }
        for cnxn in slots.iter().filter(|cnxn| cnxn.session().is_some()) {
            let Some(reported) = self.reported.get_mut(cnxn.id.slot as usize) else { continue };
            let unread_ms = if cnxn.in_flight > 0 { now.since_ms(cnxn.output_read_at) } else { 0 };
            let before = std::mem::replace(reported, Reported { identities: cnxn.ids.len(), unread_ms });
            if cnxn.ids.len() > before.identities {
                self.push_of(now, cnxn, ClientEventKind::Authenticated);
            }
            if unread_ms / UNREAD_INTERVAL_MS > before.unread_ms / UNREAD_INTERVAL_MS {
                self.push_of(now, cnxn, ClientEventKind::Unread { ms: unread_ms });
            } else if unread_ms < before.unread_ms && before.unread_ms >= SLOW_MS {
                self.push_of(now, cnxn, ClientEventKind::Unread { ms: before.unread_ms });
            }
        }
        if let Some((at, session, client, request)) = self.slowest.take() {
            let kind = ClientEventKind::Slow { request, count: std::mem::take(&mut self.slow_count) };
            self.events.push(ClientEvent { at, session, client: Some(client), kind });
        }
        self.weight = 0;
        let events = std::mem::take(&mut self.events);
        let dropped = std::mem::take(&mut self.dropped);
        self.ready = (!events.is_empty()).then_some(ClientEvents { now, events, dropped });
    }
}

impl Cnxns {
    /// The events up to the last tick. Call this after each tick, or never.
    pub fn take_events(&mut self) -> Option<ClientEvents> {
        self.recorder.journal.ready.take()
    }

    /// To be called before the results are handed out, while the shard still has the tree before them.
    #[inline]
    pub(super) fn journal_commits(&mut self, now: Instant, results: &Results) {
        let is_end = |change| matches!(change, SessionChange::Closed(..));
        if results.changes.has_deletes() || results.session_changes().any(is_end) {
            self.journal_removals(now, results);
        }
    }

    fn journal_removals(&mut self, now: Instant, results: &Results) {
        let mut changes = results.changes.iter();
        for run in results.runs() {
            let own = run.cnxn.filter(|id| id.shard == self.settings.shard);
            let mut of_run = changes.take_through(run.last);
            if let SessionChange::Closed(session, by) = *run.session {
                self.journal_end(now, (session, by), (run.last, own.is_some()), of_run);
            } else if let Some(id) = own
                && let Some(first) = of_run.find(|change| change.kind == ChangeKind::Deleted)
                && let Some(deletes) = pending_deletes(&mut self.recorder.journal.deletes, now, id, self.slots.get(id))
            {
                deletes.add_run(now, &self.tree, first, of_run);
            }
        }
    }

    /// Every server records an expiry and lost ephemerals. Only the client's server records other ends.
    fn journal_end(
        &mut self,
        now: Instant,
        (session, by): (SessionId, EndedBy),
        (zxid, is_requested_here): (Zxid, bool),
        changes: ChangesIter<'_>,
    ) {
        let cnxn = self.slots.of_session(session);
        let is_own = cnxn.is_some() || is_requested_here;
        if !is_own && usize::from(self.settings.shard) != JOURNAL_SHARD {
            return;
        }
        let count = changes.count_deletes() as u64;
        if !is_own && by == EndedBy::Client && count == 0 {
            return;
        }
        let journal = &mut self.recorder.journal;
        if let Some(cnxn) = cnxn {
            journal.flush_deletes(cnxn.id);
        }
        let room = EPHEMERALS_MAX.min(EVENTS_PER_TICK_MAX.saturating_sub(journal.weight + 1));
        let deletes = changes.filter(|change| change.kind == ChangeKind::Deleted);
        let ephemerals: Vec<_> = deletes.take(room).map(|change| ZnodeRecord::of(&self.tree, &change)).collect();
        journal.weight += ephemerals.len();
        let kind = ClientEventKind::Ended { by, zxid, ephemerals, count };
        journal.push(now, session, cnxn.map(ClientInfo::of), kind);
    }
}

/// `None` if the connection is long gone.
fn pending_deletes<'a>(
    all: &'a mut BTreeMap<CnxnId, PendingDeletes>,
    now: Instant,
    id: CnxnId,
    cnxn: Option<&Cnxn>,
) -> Option<&'a mut Deletes> {
    let due = now.after_ms(DELETES_JOINED_MS);
    let pending = match cnxn.and_then(|cnxn| Some((cnxn, cnxn.session()?))) {
        Some((cnxn, session)) => all.entry(id).or_insert_with(|| PendingDeletes {
            session,
            client: ClientInfo::of(cnxn),
            due,
            deletes: Deletes::default(),
        }),
        None => all.get_mut(&id)?,
    };
    pending.due = pending.due.min(due);
    Some(&mut pending.deletes)
}
