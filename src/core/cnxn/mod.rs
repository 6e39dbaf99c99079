//! The clients of a shard: their connections, sessions and watches, and the version of the tree that answers their
//! reads.
//!
//! A shard answers reads from its own version of the tree (MVCC). Commits arrive in order, each with the resulting
//! version, and nothing changes in between. Three rules decide what clients can observe:
//!
//! * Replies leave in the order of the requests. A read after an unanswered write waits in `pending`, and then sees
//!   exactly the version at its place in the session's order. `pings` and `logins` have the exceptions.
//! * An event leaves before any reply that shows the change: the events of a commit are sent before its reply, and
//!   before its version of the tree is used.
//! * A read that sets a watch does so on the version that it shows.
//!
//! Each decision has a type with its own state: `admission` and `logins` let clients in, `flow` lets them [wait](Wait),
//! `jobs` orders their long reads, `shared_limits` counts what they use, and `liveness` and `leases` keep their
//! sessions alive.
//!
//! This module does no I/O: it only exchanges bytes and messages with its driver (`shard::client`). Source:
//! `NIOServerCnxn`, `ZooKeeperServer.processConnectRequest`, `CommitProcessor`, `FinalRequestProcessor`.

mod admission;
pub mod audit;
pub mod auth;
mod budget;
mod close_reason;
mod commits;
mod contact;
mod counters;
mod deferred_memory;
mod events;
mod flow;
mod four_letter;
mod handshakes;
mod jobs;
pub mod journal;
pub mod large_replies;
mod leases;
mod liveness;
pub mod logins;
mod long_reply;
mod long_work;
mod look_ahead;
mod namespaces;
mod op_counts;
mod output;
mod pings;
mod pipelined_gets;
mod queues;
mod rate_limits;
mod read_samples;
mod reads;
mod request_limit;
mod requests;
mod restoring;
mod settings;
mod shared_limits;
mod slots;
mod state;
#[cfg(feature = "sim")]
mod suspension;
#[cfg(test)]
mod tests;
mod wait;
mod write_samples;
mod writes;

use std::net::{IpAddr, SocketAddr};

use self::admission::ClientAdmission;
use self::audit::Audit;
pub use self::budget::Budgets;
pub use self::close_reason::CloseReason;
use self::commits::ReplyCounts;
pub use self::counters::{Counters, Latency, Summary};
pub use self::deferred_memory::DeferredBytes;
use self::events::EventQueue;
use self::flow::FlowControl;
pub use self::four_letter::{FourLetter, PendingCommand};
use self::journal::EventCollector;
use self::large_replies::LargeReplies;
use self::leases::Leases;
use self::liveness::Liveness;
use self::logins::{Logins, Ticket};
pub use self::namespaces::{Namespace, Namespaces};
pub use self::op_counts::OpCounts;
pub use self::output::OUTPUT_PAUSE_BYTES;
pub use self::queues::{QueueMetrics, RequestCounts};
pub use self::rate_limits::ClientRateLimit;
pub use self::read_samples::{ReadSample, ReadSamples};
pub use self::requests::Progress;
pub use self::settings::{
    AHEAD_BUDGET_BYTES_MIN, DEFERRED_BUDGET_BYTES_MIN, OUTPUT_BUDGET_BYTES_MIN, RequestThrottle, Settings,
};
use self::shared_limits::SharedLimits;
use self::slots::Slots;
pub use self::state::CnxnInfo;
use self::state::{Cnxn, CnxnStats};
#[cfg(feature = "sim")]
pub use self::suspension::JobKind;
pub use self::wait::Wait;
pub use self::write_samples::WriteSample;
use self::write_samples::WriteSampler;
use crate::proto::client::Id;
use crate::proto::op::OpCode;
use crate::random::SplitMix64;
use crate::request::list_cache::ListCache;
use crate::request::messages::OrderingRequest;
use crate::request::recent_changes::SharedRecent;
use crate::tree::watch::{Slot, WatchCursor, Watches};
use crate::tree::{DataTree, Tree};
use crate::types::{CnxnId, Epoch, Instant, SessionId, Zxid};
use crate::work::WorkBudget;

pub struct Cnxns {
    settings: Settings,
    now: Instant,
    slots: Slots,
    admission: ClientAdmission,
    logins: Logins,
    flow: FlowControl,
    limits: SharedLimits,
    liveness: Liveness,
    leases: Leases,

    tree: Tree,
    watches: Watches,
    /// The changes of the last transactions.
    recent: SharedRecent,
    lists: ListCache,
    events: EventQueue,
    /// What is left of this turn.
    work: WorkBudget,
    /// The kind of long work that came first in the last turn.
    first_kind: usize,

    ordering_requests: Vec<OrderingRequest>,
    ready: Vec<Slot>,
    commands: Vec<PendingCommand>,

    counters: Counters,
    recorder: Recorder,
}

/// What a shard records for operators, besides its counters.
#[derive(Default)]
struct Recorder {
    audit: Option<Audit>,
    journal: EventCollector,
    reads: ReadSamples,
    writes: WriteSampler,
    large_replies: LargeReplies,
    /// Empty between batches of commits.
    replied: ReplyCounts,
}

impl Recorder {
    /// A request that arrived at `since` has its reply.
    #[inline(always)]
    fn answered(&mut self, cnxn: &mut Cnxn, op: OpCode, xid: i32, zxid: Zxid, since: Instant, now: Instant) {
        cnxn.counts.answered(op, xid, zxid, since, now);
        cnxn.counts.sent += 1;
        self.journal.answered(cnxn, op, zxid, since, now);
    }
}

impl Cnxns {
    /// Serves no clients yet. `tree` answers the first reads.
    pub fn new(settings: Settings, tree: Tree) -> Cnxns {
        let audit = settings.audit.clone().map(|audit| Audit::new(audit, settings.shard));
        Cnxns {
            now: Instant(0),
            slots: Slots::default(),
            admission: ClientAdmission::default(),
            logins: Logins::new(&settings),
            flow: FlowControl::default(),
            limits: SharedLimits::new(&settings, &Budgets::new(1), 0),
            liveness: Liveness::default(),
            leases: Leases::default(),
            tree,
            watches: Watches::default(),
            recent: SharedRecent::default(),
            lists: ListCache::default(),
            events: EventQueue::default(),
            work: WorkBudget::default(),
            first_kind: 0,
            ordering_requests: Vec::new(),
            ready: Vec::new(),
            commands: Vec::new(),
            counters: Counters::default(),
            recorder: Recorder { audit, journal: EventCollector::new(settings.slow_request_ms), ..Recorder::default() },
            settings,
        }
    }

    /// Replays the events of persistent watches from this history. Without one, every replay has a gap.
    pub fn replay_from(&mut self, recent: SharedRecent) {
        recent.lock().allow_bytes(self.settings.history_bytes_max);
        self.recent = recent;
    }

    /// Starts serving clients as `role`, with this version of the tree. Those that were held continue.
    pub fn serve(&mut self, role: &'static str, tree: Tree, epoch: Epoch) {
        if self.admission.is_held() {
            self.counters.kept += self.slots.by_session.len() as u64;
        }
        self.admission = ClientAdmission { role: Some(role), epoch, ..ClientAdmission::default() };
        self.set_tree(tree);
        self.lists.clear();
        let touches = self.leases.restart(&mut self.slots);
        if self.needs_leases() && !touches.is_empty() {
            self.ordering_requests.push(OrderingRequest::Touch(touches));
        }
    }

    /// There is no leader. Clients keep their connections: the ordering shard holds their requests, and this one holds
    /// new clients. Reads are answered until `reads_until`. [`Cnxns::serve`] or [`Cnxns::stop_serving`] follows.
    pub fn hold(&mut self, reads_until: Instant) {
        self.admission.reads_until = Some(reads_until);
        self.leases.contact.on_leader_lost(self.now);
    }

    /// Starts serving reads of this version of the tree to read-only clients. Refuses writes.
    pub fn serve_read_only(&mut self, role: &'static str, tree: Tree) {
        self.admission = ClientAdmission { role: Some(role), read_only: true, ..ClientAdmission::default() };
        self.set_tree(tree);
        self.lists.clear();
    }

    pub fn is_read_only(&self) -> bool {
        self.admission.read_only
    }

    /// Stops serving clients. Closes all their connections, so that they look for another server.
    pub fn stop_serving(&mut self) {
        self.admission.role = None;
        self.admission.reads_until = None;
        if let Some(audit) = &mut self.recorder.audit {
            audit.forget();
        }
        self.counters.closed_without_leader += self.slots.by_session.len() as u64;
        let ids: Vec<CnxnId> = self.slots.iter().map(|cnxn| cnxn.id).collect();
        for id in ids {
            self.close_unserved(id);
        }
    }

    /// Releases the tree, which the server replaces. No session, watch or job outlives it.
    pub fn drop_tree(&mut self) {
        if self.admission.role.is_some() {
            self.stop_serving();
        }
        self.tree = DataTree::new().tree().clone();
        self.lists.clear();
    }

    fn close_unserved(&mut self, id: CnxnId) {
        self.counters.closed_unserved += 1;
        self.close(id, CloseReason::NotServing);
    }

    /// The role of the server, if it serves and has a leader.
    pub fn role(&self) -> Option<&'static str> {
        if self.admission.is_held() { None } else { self.admission.role }
    }

    /// Whether new clients may connect, even if they have to wait for a leader.
    pub fn accepts_clients(&self) -> bool {
        self.admission.role.is_some() && !(self.needs_leases() && self.leases.contact.is_cut_off())
    }

    /// The version of the tree that answers reads.
    pub fn tree(&self) -> &Tree {
        &self.tree
    }

    pub fn watches(&self) -> &Watches {
        &self.watches
    }

    pub fn len(&self) -> usize {
        self.slots.used()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Number of unanswered requests.
    pub fn outstanding(&self) -> usize {
        self.flow.queued.outstanding()
    }

    /// Number of connections with a write that waits for a rate limit.
    pub fn slowed(&self) -> usize {
        self.flow.slowed
    }

    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// For what only the driver sees, and for `srst`.
    pub fn counters_mut(&mut self) -> &mut Counters {
        &mut self.counters
    }

    /// The reads of each client since the last call. Call this at each tick, or never.
    pub fn take_reads(&mut self) -> ReadSamples {
        self.recorder.reads.take()
    }

    /// Resets the counters of each connection (`crst`).
    pub fn reset_connections(&mut self) {
        for cnxn in self.slots.iter_mut() {
            cnxn.counts = CnxnStats::default();
        }
    }

    /// Lists data watches from a place on, with their place, session and path, and returns the place to continue. Looks
    /// at no more than `max` of them.
    pub fn data_watches(
        &self,
        from: WatchCursor,
        max: usize,
    ) -> (Vec<(WatchCursor, SessionId, &str)>, Option<WatchCursor>) {
        let session = |slot: Slot| self.slots.at(slot)?.session();
        let (watches, next) = self.watches.data_watches(from, max);
        let owned = watches.into_iter().map(|(place, path)| (place, session(place.slot).unwrap_or_default(), path));
        (owned.collect(), next)
    }

    /// See [`Watches::watched_paths`].
    pub fn watched_paths(&self, session: SessionId) -> usize {
        self.slots.by_session.get(&session).map_or(0, |slot| self.watches.watched_paths(*slot))
    }

    /// The session with the most watches. Looks at every watching connection.
    pub fn greatest_watcher(&self) -> Option<SessionId> {
        self.slots.at(self.watches.largest(self.settings.watch_unit)?.0)?.session()
    }

    /// See [`Watches::paths_of`].
    pub fn paths_watched_by(&self, session: SessionId, max: usize) -> impl Iterator<Item = (&str, bool)> {
        self.slots.by_session.get(&session).into_iter().flat_map(move |slot| self.watches.paths_of(*slot, max))
    }

    /// The address of the session's client, if it is connected here.
    pub fn address(&self, session: SessionId) -> Option<IpAddr> {
        self.slots.of_session(session).map(|cnxn| cnxn.peer.ip())
    }

    /// The sessions that watch exactly this path.
    pub fn watchers(&self, path: &str, max: usize) -> Vec<SessionId> {
        let session = |slot: Slot| self.slots.at(slot)?.session();
        self.watches.watchers(path, max).into_iter().filter_map(session).collect()
    }

    /// The connections in `count` slots from `from` on, and the slot to continue with.
    pub fn infos_from(&self, from: usize, count: usize) -> (impl Iterator<Item = CnxnInfo>, Option<usize>) {
        let end = self.slots.end().min(from + count);
        let infos = (from..end).filter_map(|slot| self.slots.at(slot as Slot)).map(Cnxn::info);
        (infos, (end < self.slots.end()).then_some(end))
    }

    /// Adds a new connection.
    pub fn accept(&mut self, now: Instant, peer: SocketAddr) -> CnxnId {
        let shard = self.settings.shard;
        let id = self.slots.insert(|slot, generation| Cnxn::new(CnxnId { shard, slot, generation }, peer, now));
        // Queued events for this slot are those of an earlier connection.
        self.slots[id.slot].next_event = self.events.end();
        id
    }

    /// Lets a client send the requests of ClickHouse's Keeper, although it has not read the features.
    pub fn allow_keeper_requests(&mut self, id: CnxnId) {
        self.slots[id.slot].dialect = crate::proto::keeper::Dialect::Keeper;
    }

    /// The connection uses TLS. `name` is that of the client's certificate, if it has one.
    pub fn secured(&mut self, id: CnxnId, name: Option<String>) {
        let is_super = name.is_some() && name == self.settings.auth.x509_super_user;
        let Some(cnxn) = self.slots.get_mut(id) else { return };
        cnxn.secured = true;
        let shown = name.map(|name| Id::new("x509", name)).into_iter().chain(is_super.then(|| Id::new("super", "")));
        cnxn.add_identities(shown);
    }

    /// The socket is closed. Removes the connection, but not its session.
    pub fn disconnected(&mut self, id: CnxnId) {
        let Some(cnxn) = self.slots.get(id) else { return };
        self.recorder.journal.disconnected(self.now, cnxn, &self.slots);
        if let Some(touch) = self.liveness.unsent_touch(cnxn) {
            self.ordering_requests.push(OrderingRequest::Touch(vec![touch]));
        }
        if self.settings.forwards {
            self.ordering_requests.push(OrderingRequest::Disconnected(id));
        }
        let cnxn = &mut self.slots[id.slot];
        self.limits.forget(cnxn);
        self.flow.queued.forget(cnxn);
        self.flow.jobs.finish(cnxn);
        self.events.forget_unsent(cnxn);
        let done = self.watches.remove_all(id.slot);
        self.slots.remove(id.slot);
        if done {
            self.slots.release(id.slot);
        } else {
            self.counters.dead_watchers += 1;
        }
        self.balance();
    }

    /// Answers a four-letter word and closes the connection.
    pub fn finish_text(&mut self, id: CnxnId, text: &[u8]) {
        self.counters.sent += 1;
        if let Some(cnxn) = self.slots.get_mut(id) {
            cnxn.out.extend_from_slice(text);
            cnxn.close(CloseReason::FourLetter);
            self.ready.push(id.slot);
        }
    }

    /// Closes a connection after its complete replies are sent.
    pub fn close(&mut self, id: CnxnId, reason: CloseReason) {
        if let Some(cnxn) = self.slots.get_mut(id) {
            cnxn.close(reason);
            self.ready.push(id.slot);
        }
    }

    /// Closes each connection that has a session with a probability of `percent`. Returns their number.
    pub fn shed(&mut self, percent: u64, random: &mut SplitMix64) -> usize {
        let mut ids = Vec::new();
        for cnxn in self.slots.iter() {
            if cnxn.session().is_some() && cnxn.close.is_none() && random.chance(percent) {
                ids.push(cnxn.id);
            }
        }
        for id in &ids {
            self.close(*id, CloseReason::Shed);
        }
        ids.len()
    }

    /// Handles timeouts: reports active sessions, and closes connections that are silent or sent no handshake. Must be
    /// called a few times per second.
    pub fn tick(&mut self, now: Instant) {
        self.now = now;
        let touches = self.liveness.tick(now, self.slots.iter_mut());
        if !touches.is_empty() {
            self.ordering_requests.push(OrderingRequest::Touch(touches));
        }
        if self.needs_leases() {
            self.renew_leases(now);
        }
        self.end_slow_handshakes(now);
        self.answer_overdue_pings(now);
        self.counters.tick(now);
        self.counters.namespaces.remove_deleted(|name| self.tree.root().child(name).is_some());
        if let Some(audit) = &mut self.recorder.audit {
            audit.tick(now);
        }
        self.recorder.journal.tick(now, &self.slots);
        self.relieve_output();
        self.recent.expire(now, self.settings.timeout_max_ms.max(0) as u64);
        // In case that the server has changed its role, and the batch will never be written.
        self.begin_batch();
        self.flow.tick(now, &self.slots, &mut self.ready);
        self.tick_limits();
        for cnxn in self.slots.iter_mut().filter(|cnxn| cnxn.close.is_none()) {
            let Some(reason) = self.liveness.timed_out(now, cnxn, self.settings.sessionless_timeout_ms) else {
                continue;
            };
            self.counters.sessionless_expired += u64::from(reason == CloseReason::NoSession);
            cnxn.abort(reason);
            self.ready.push(cnxn.id.slot);
        }
    }

    /// Number of requests for the ordering shard.
    pub fn ordering_request_count(&self) -> usize {
        self.ordering_requests.iter().map(OrderingRequest::requests).sum()
    }

    /// The requests for the ordering shard, oldest first.
    pub fn ordering_requests(&self) -> &[OrderingRequest] {
        &self.ordering_requests
    }

    /// Takes the requests for the ordering shard, in order.
    pub fn take_ordering_requests(&mut self) -> std::vec::Drain<'_, OrderingRequest> {
        self.ordering_requests.drain(..)
    }

    /// Like [`Cnxns::take_ordering_requests`], for a message to another core. The next requests get as much memory as
    /// these took.
    pub fn pack_ordering_requests(&mut self) -> Vec<OrderingRequest> {
        let room = Vec::with_capacity(self.ordering_requests.len());
        std::mem::replace(&mut self.ordering_requests, room)
    }

    /// Takes the slots of connections that have new output, must be closed, or may be read again. May contain a slot
    /// twice.
    pub fn take_ready(&mut self) -> std::vec::Drain<'_, Slot> {
        // Most batches answer several requests of a connection in a row.
        self.ready.dedup();
        self.ready.drain(..)
    }

    /// Takes four-letter words that [`Cnxns::finish_text`] must answer.
    pub fn take_commands(&mut self) -> Vec<PendingCommand> {
        std::mem::take(&mut self.commands)
    }

    pub fn has_tickets(&self) -> bool {
        !self.logins.tickets.is_empty()
    }

    /// Takes Kerberos tokens that [`Cnxns::on_gssapi_step`] must answer.
    pub fn take_tickets(&mut self) -> std::vec::Drain<'_, Ticket> {
        self.logins.tickets.drain(..)
    }

    pub fn is_open(&self, id: CnxnId) -> bool {
        self.slots.get(id).is_some()
    }
}
