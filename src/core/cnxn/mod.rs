//! The clients of a shard: their connections, sessions and watches, and the version of the tree that answers their
//! reads.
//!
//! A shard answers reads from its own version of the tree (MVCC). Commits arrive in order, each with the resulting
//! version, and nothing changes in between. Three rules decide what clients can observe:
//!
//! * Replies leave in the order of the requests. A read after an unanswered write waits in `pending`, and then sees
//!   exactly the version at its place in the session's order.
//! * An event leaves before any reply that shows the change: the events of a commit are sent before its reply, and
//!   before its version of the tree is used.
//! * A read that sets a watch does so on the version that it shows.
//!
//! This module does no I/O: it only exchanges bytes and messages with its driver (`shard::client`). Source:
//! `NIOServerCnxn`, `ZooKeeperServer.processConnectRequest`, `CommitProcessor`, `FinalRequestProcessor`.

pub mod audit;
pub mod auth;
mod backpressure;
mod charges;
mod close_reason;
mod commits;
mod contact;
mod counters;
mod events;
mod four_letter;
pub mod journal;
pub mod large_replies;
mod leases;
mod listing;
mod namespaces;
mod op_counts;
mod output;
mod pings;
mod pipelined_gets;
mod queues;
mod rate_limits;
mod read_samples;
mod reconnects;
mod requests;
pub mod sasl;
mod settings;
mod slots;
mod state;
#[cfg(test)]
mod tests;
mod writes;

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use self::audit::Audit;
use self::backpressure::Backpressure;
pub use self::close_reason::CloseReason;
use self::commits::ReplyCounts;
use self::contact::Contact;
pub use self::counters::{Counters, Latency, Summary};
use self::events::EVENTS_PER_STEP_MAX;
pub use self::four_letter::{FourLetter, PendingCommand};
use self::journal::EventCollector;
use self::large_replies::LargeReplies;
use self::leases::Leases;
pub use self::namespaces::{Namespace, Namespaces};
pub use self::op_counts::OpCounts;
pub use self::output::{OUTPUT_BUDGET_BYTES_MIN, OUTPUT_PAUSE_BYTES};
use self::queues::QueuedTotals;
pub use self::queues::{QueueMetrics, RequestCounts};
pub use self::rate_limits::ClientRateLimit;
use self::rate_limits::SlowedWrites;
pub use self::read_samples::{ReadSample, ReadSamples};
pub use self::requests::Progress;
use self::sasl::Ticket;
pub use self::settings::{RequestThrottle, Settings};
use self::slots::Slots;
pub use self::state::CnxnInfo;
use self::state::{Cnxn, CnxnStats, Phase};
use crate::auth::digest_md5::Nonces;
use crate::proto::client::Id;
use crate::random::SplitMix64;
use crate::request::list_cache::ListCache;
use crate::request::messages::OrderingRequest;
use crate::request::recent_changes::{REPLAY_WORK_PER_STEP, SharedRecent};
use crate::session;
use crate::tree::watch::{Slot, WatchCursor, Watches};
use crate::tree::{DataTree, Tree};
use crate::types::{BySession, CnxnId, Epoch, Instant, SessionId};

/// Most watches that are removed in one step.
const WATCH_REMOVALS_PER_STEP_MAX: usize = 2048;

pub struct Cnxns {
    settings: Settings,
    /// The role of the server while it serves: `standalone`, `leader`, `follower`, `observer` or `read-only`.
    role: Option<&'static str>,
    /// See [`Cnxns::set_precomputes`].
    precomputes: bool,
    /// Whether it serves only reads, because there is no leader.
    read_only: bool,
    /// Set while clients wait for a leader: until when they can read.
    held: Option<Instant>,
    leases: Leases,
    contact: Contact,
    tree: Tree,
    /// The epoch in which the server began to serve.
    epoch: Epoch,
    watches: Watches,
    slots: Slots,
    by_session: BySession<Slot>,
    waiting: QueuedTotals,
    /// The changes of the last transactions.
    recent: SharedRecent,
    lists: ListCache,
    reads: ReadSamples,
    backpressure: Backpressure,
    slowed: SlowedWrites,
    /// Connections with events that wait for their turn to send, in order.
    deferred_sends: VecDeque<CnxnId>,
    /// Connections with replies that are built in steps, which take turns.
    listings: VecDeque<CnxnId>,
    /// Whether there is too much unsent output.
    tight: bool,
    now: Instant,
    /// When touches were last passed on. The ordering shard does not know later ones yet.
    touches_sent_at: Instant,
    /// When the server last continued after it had been suspended. Silence counts only from then on.
    woke: Instant,
    asks: Vec<OrderingRequest>,
    ready: Vec<Slot>,
    /// Empty between batches of commits.
    replied: ReplyCounts,
    texts: Vec<PendingCommand>,
    counters: Counters,
    nonces: Nonces,
    tickets: Vec<Ticket>,
    audit: Option<Audit>,
    journal: EventCollector,
    large_replies: LargeReplies,
    /// When a client that expects another ensemble was last logged.
    wrong_ensemble_logged: Option<Instant>,
    /// The warnings about logins that were logged.
    login_warnings: Vec<String>,
}

impl Cnxns {
    /// Serves no clients yet. `tree` answers the first reads.
    pub fn new(settings: Settings, tree: Tree) -> Cnxns {
        Cnxns {
            nonces: Nonces::new(settings.auth.nonce_seed, settings.shard),
            wrong_ensemble_logged: None,
            login_warnings: Vec::new(),
            journal: EventCollector::default(),
            large_replies: LargeReplies::default(),
            tickets: Vec::new(),
            audit: settings.audit.clone().map(|audit| Audit::new(audit, settings.shard)),
            settings,
            recent: SharedRecent::default(),
            role: None,
            precomputes: true,
            read_only: false,
            held: None,
            leases: Leases::default(),
            contact: Contact::Joined,
            tree,
            epoch: Epoch::default(),
            watches: Watches::default(),
            slots: Slots::default(),
            by_session: BySession::default(),
            waiting: QueuedTotals::default(),
            lists: ListCache::default(),
            reads: ReadSamples::default(),
            backpressure: Backpressure::default(),
            slowed: SlowedWrites::default(),
            deferred_sends: VecDeque::new(),
            listings: VecDeque::new(),
            tight: false,
            now: Instant(0),
            touches_sent_at: Instant(0),
            woke: Instant(0),
            asks: Vec::new(),
            ready: Vec::new(),
            replied: ReplyCounts::default(),
            texts: Vec::new(),
            counters: Counters::default(),
        }
    }

    /// Replays the events of persistent watches from this history. Without one, every replay has a gap.
    pub fn replay_from(&mut self, recent: SharedRecent) {
        recent.lock().allow_bytes(self.settings.history_bytes_max);
        self.recent = recent;
    }

    /// Starts serving clients as `role`, with this version of the tree. Those that were held continue.
    pub fn serve(&mut self, role: &'static str, tree: Tree, epoch: Epoch) {
        (self.role, self.read_only, self.tree, self.epoch) = (Some(role), false, tree, epoch);
        self.lists.clear();
        self.contact = Contact::Joined;
        self.restart_leases();
        if self.held.take().is_some() {
            self.counters.kept += self.by_session.len() as u64;
            self.backpressure.resume_behind(&mut self.ready);
        }
    }

    /// There is no leader. Clients keep their connections: the ordering shard holds their requests, and this one holds
    /// new clients. Reads are answered until `reads_until`. [`Cnxns::serve`] or [`Cnxns::unserve`] follows.
    pub fn hold(&mut self, reads_until: Instant) {
        self.held = Some(reads_until);
        self.contact.on_leader_lost(self.now);
    }

    /// Starts serving reads of this version of the tree to read-only clients. Refuses writes.
    pub fn serve_read_only(&mut self, role: &'static str, tree: Tree) {
        (self.role, self.read_only, self.tree, self.epoch) = (Some(role), true, tree, Epoch::default());
        self.lists.clear();
    }

    pub fn is_read_only(&self) -> bool {
        self.read_only
    }

    /// Stops serving clients. Closes all their connections, so that they look for another server.
    pub fn unserve(&mut self) {
        (self.role, self.held) = (None, None);
        if let Some(audit) = &mut self.audit {
            audit.forget();
        }
        self.counters.let_go += self.by_session.len() as u64;
        let ids: Vec<CnxnId> = self.slots.iter().map(|cnxn| cnxn.id).collect();
        for id in ids {
            self.close_unserved(id);
        }
    }

    /// Releases the tree, while no clients are served.
    pub fn drop_tree(&mut self) {
        self.tree = DataTree::new().tree().clone();
        self.lists.clear();
    }

    fn close_unserved(&mut self, id: CnxnId) {
        self.counters.closed_unserved += 1;
        self.close(id, CloseReason::NotServing);
    }

    /// The role of the server, if it serves and has a leader.
    pub fn role(&self) -> Option<&'static str> {
        self.role.filter(|_| self.held.is_none())
    }

    /// Whether new clients may connect, even if they have to wait for a leader.
    pub fn welcomes(&self) -> bool {
        self.role.is_some() && !(self.needs_leases() && self.contact.is_cut_off())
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
        self.waiting.outstanding()
    }

    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// The reads of each client since the last call. Call this at each tick, or never.
    pub fn take_reads(&mut self) -> ReadSamples {
        self.reads.take()
    }

    /// Resets the counters (`srst`).
    pub fn reset_counters(&mut self) {
        self.counters = Counters::default();
    }

    /// Resets the counters of each connection (`crst`).
    pub fn reset_connections(&mut self) {
        for cnxn in self.slots.iter_mut() {
            cnxn.counts = CnxnStats::default();
        }
    }

    /// Lists data watches from a place on, with session and path, and returns the place to continue. Looks at no more
    /// than `max` of them.
    pub fn data_watches(&self, from: WatchCursor, max: usize) -> (Vec<(SessionId, &str)>, Option<WatchCursor>) {
        let session = |slot: Slot| self.slots.at(slot)?.session();
        let (watches, next) = self.watches.data_watches(from, max);
        let owned = watches.into_iter().map(|(slot, path)| (session(slot).unwrap_or_default(), path));
        (owned.collect(), next)
    }

    /// See [`Watches::watched_paths`].
    pub fn watched_paths(&self, session: SessionId) -> usize {
        self.by_session.get(&session).map_or(0, |slot| self.watches.watched_paths(*slot))
    }

    /// The used part of this shard's limit on watches.
    pub fn watch_usage(&self) -> f64 {
        self.watches.count() as f64 / self.settings.watches_max as f64
    }

    /// The session with the most watches. Looks at every watching connection.
    pub fn greatest_watcher(&self) -> Option<SessionId> {
        self.slots.at(self.watches.greatest()?)?.session()
    }

    /// See [`Watches::paths_of`].
    pub fn paths_watched_by(&self, session: SessionId, max: usize) -> impl Iterator<Item = (&str, bool)> {
        self.by_session.get(&session).into_iter().flat_map(move |slot| self.watches.paths_of(*slot, max))
    }

    /// The address of the session's client, if it is connected here.
    pub fn address(&self, session: SessionId) -> Option<IpAddr> {
        let slot = *self.by_session.get(&session)?;
        self.slots.at(slot).map(|cnxn| cnxn.peer.ip())
    }

    /// The sessions that watch exactly this path.
    pub fn watchers(&self, path: &str, max: usize) -> Vec<SessionId> {
        let session = |slot: Slot| self.slots.at(slot)?.session();
        self.watches.watchers(path, max).into_iter().filter_map(session).collect()
    }

    /// All connections.
    pub fn infos(&self) -> impl Iterator<Item = CnxnInfo> {
        self.slots.iter().map(Cnxn::info)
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
        self.slots.insert(|slot, generation| Cnxn::new(CnxnId { shard, slot, generation }, peer, now))
    }

    /// The connection uses TLS. `name` is that of the client's certificate, if it has one.
    pub fn secured(&mut self, id: CnxnId, name: Option<String>) {
        let is_super = name.is_some() && name == self.settings.auth.x509_super_user;
        let Some(cnxn) = self.get_mut(id) else { return };
        cnxn.secured = true;
        let ids: &mut Vec<Id> = Arc::make_mut(&mut cnxn.ids);
        let shown = name.map(|name| Id::new("x509", name)).into_iter().chain(is_super.then(|| Id::new("super", "")));
        if !shown.into_iter().all(|identity| auth::add_identity(ids, identity)) {
            self.close(id, CloseReason::TooManyIdentities);
        }
    }

    /// The connection does not use TLS, although clients can.
    pub fn unsecured(&mut self, peer: SocketAddr) {
        match peer.ip().is_loopback() {
            true => self.counters.plain_local += 1,
            false => self.counters.plain_remote += 1,
        }
    }

    /// A client failed in the TLS handshake.
    pub fn handshake_failed(&mut self) {
        self.counters.handshakes_failed += 1;
        self.counters.auth_failed += 1;
    }

    /// The client or the network has closed a connection. [`Cnxns::disconnected`] follows.
    pub fn lost(&mut self) {
        self.counters.dropped += 1;
    }

    /// The socket is closed. Removes the connection, but not its session.
    pub fn disconnected(&mut self, id: CnxnId) {
        self.journal_disconnected(id);
        let Some(cnxn) = self.slots.get_mut(id) else { return };
        let heard = cnxn.heard_since(self.touches_sent_at);
        let session = cnxn.session();
        self.slowed.take(cnxn);
        self.waiting.forget(cnxn);
        self.asks.extend(heard.map(|heard| OrderingRequest::Touch(vec![heard])));
        self.asks.extend(self.settings.forwards.then_some(OrderingRequest::Gone(id)));
        if let Some(session) = session
            && self.by_session.get(&session) == Some(&id.slot)
        {
            self.by_session.remove(&session);
        }
        let done = self.watches.remove_all(id.slot);
        self.slots.remove(id.slot);
        if done {
            self.slots.release(id.slot);
        } else {
            self.counters.dead_watchers += 1;
        }
    }

    /// Whether [`Cnxns::do_some`] has work.
    pub fn has_more(&self) -> bool {
        !self.deferred_sends.is_empty() || !self.listings.is_empty() || self.watches.is_untidy()
    }

    /// Whether a long reply can continue. [`Cnxns::take_output`] may cause that.
    pub fn has_long_replies(&self) -> bool {
        !self.listings.is_empty()
    }

    /// Continues work that is done in steps: long replies, events for many connections, and the removal of
    /// many watches.
    pub fn do_some(&mut self) {
        let mut work = REPLAY_WORK_PER_STEP;
        for _ in 0..EVENTS_PER_STEP_MAX {
            let Some(id) = self.listings.pop_front_if(|_| work > 0) else { break };
            self.list_some(id, &mut work);
        }
        let tidied = self.watches.tidy_up(WATCH_REMOVALS_PER_STEP_MAX);
        self.counters.dead_watchers_cleared += tidied.len() as u64;
        tidied.into_iter().for_each(|slot| self.slots.release(slot));
        self.deliver_some();
    }

    /// Answers a four-letter word and closes the connection.
    pub fn answer_text(&mut self, id: CnxnId, text: &[u8]) {
        self.counters.sent += 1;
        if let Some(cnxn) = self.get_mut(id) {
            cnxn.out.extend_from_slice(text);
            cnxn.close(CloseReason::FourLetter);
            self.ready.push(id.slot);
        }
    }

    /// Closes a connection after its output is sent.
    pub fn close(&mut self, id: CnxnId, reason: CloseReason) {
        if let Some(cnxn) = self.get_mut(id) {
            cnxn.close(reason);
            self.ready.push(id.slot);
        }
    }

    /// Closes each connection that has a session with a probability of `percent`. Returns their number.
    pub fn shed(&mut self, percent: u64, random: &mut SplitMix64) -> usize {
        let clients = self.slots.iter().filter(|cnxn| cnxn.session().is_some() && cnxn.close.is_none());
        let ids: Vec<CnxnId> = clients.filter(|_| random.chance(percent)).map(|cnxn| cnxn.id).collect();
        ids.iter().for_each(|id| self.close(*id, CloseReason::Shed));
        ids.len()
    }

    /// Handles timeouts: reports active sessions, and closes connections that are silent or sent no handshake. Must be
    /// called a few times per second.
    pub fn tick(&mut self, now: Instant) {
        // Connections that the server does not read cannot be called silent.
        for cnxn in self.slots.iter_mut().filter(|cnxn| cnxn.is_held_up) {
            cnxn.heard = now;
        }
        let heard: Vec<(SessionId, Instant)> =
            self.slots.iter().filter_map(|cnxn| cnxn.heard_since(self.touches_sent_at)).collect();
        if !heard.is_empty() {
            self.asks.push(OrderingRequest::Touch(heard));
        }
        // Messages that arrived while the server was suspended have not been read yet: see `session`.
        if now.since_ms(self.touches_sent_at) >= session::PAUSE_THRESHOLD_MS {
            self.woke = now;
        }
        self.touches_sent_at = now;
        self.renew_leases(now);
        self.now = now;
        self.counters.tick(now);
        self.counters.namespaces.remove_deleted(|name| self.tree.root().child(name).is_some());
        if let Some(audit) = &mut self.audit {
            audit.tick(now);
        }
        self.journal_tick(now);
        self.relieve_output();
        self.recent.expire(now, self.settings.timeout_max_ms.max(0) as u64);
        self.let_slowed_go(now);
        self.wake_stalled(now);
        // In case that the server has changed its role, and the batch will never be written.
        self.begin_batch();
        if self.backpressure.throttle_check_is_due(now, self.settings.throttle.stall_ms) {
            self.let_throttled_go();
        }
        let sessionless_ms = self.settings.sessionless_timeout_ms;
        for cnxn in self.slots.iter_mut().filter(|cnxn| cnxn.close.is_none()) {
            let silent_ms = now.since_ms(cnxn.heard.max(self.woke));
            let reason = match cnxn.phase {
                Phase::Established { timeout_ms, .. } if silent_ms > timeout_ms.max(0) as u64 => CloseReason::Silent,
                Phase::New | Phase::Asked if silent_ms > sessionless_ms => CloseReason::NoSession,
                // The client has given up by now, and its next attempt needs a free connection.
                Phase::Shaking { timeout_ms, .. } if silent_ms > timeout_ms.max(0) as u64 => CloseReason::NoAnswer,
                _ => continue,
            };
            self.counters.sessionless_expired += u64::from(reason == CloseReason::NoSession);
            cnxn.abort(reason);
            self.ready.push(cnxn.id.slot);
        }
    }

    /// Number of requests for the ordering shard.
    pub fn asks(&self) -> usize {
        self.asks.iter().map(OrderingRequest::requests).sum()
    }

    /// Takes the requests for the ordering shard, in order.
    pub fn take_asks(&mut self) -> std::vec::Drain<'_, OrderingRequest> {
        self.asks.drain(..)
    }

    /// Like [`Cnxns::take_asks`], for a message to another core. The next requests get as much memory as these took.
    pub fn pack_asks(&mut self) -> Vec<OrderingRequest> {
        let room = Vec::with_capacity(self.asks.len());
        std::mem::replace(&mut self.asks, room)
    }

    /// Takes the slots of connections that have new output, must be closed, or may be read again. May contain a slot
    /// twice.
    pub fn take_ready(&mut self) -> std::vec::Drain<'_, Slot> {
        // Most batches answer several requests of a connection in a row.
        self.ready.dedup();
        self.ready.drain(..)
    }

    /// Takes four-letter words that [`Cnxns::answer_text`] must answer.
    pub fn take_texts(&mut self) -> Vec<PendingCommand> {
        std::mem::take(&mut self.texts)
    }

    pub fn has_tickets(&self) -> bool {
        !self.tickets.is_empty()
    }

    /// Takes Kerberos tokens that [`Cnxns::judged`] must answer.
    pub fn take_tickets(&mut self) -> std::vec::Drain<'_, Ticket> {
        self.tickets.drain(..)
    }

    pub fn is_open(&self, id: CnxnId) -> bool {
        self.get(id).is_some()
    }

    /// Lets requests continue that the throttle has stopped.
    fn let_throttled_go(&mut self) {
        let free = self.settings.throttle.requests_max.saturating_sub(self.outstanding());
        self.backpressure.resume_throttled(free, &mut self.slots, &mut self.ready);
    }

    fn get(&self, id: CnxnId) -> Option<&Cnxn> {
        self.slots.get(id)
    }

    fn get_mut(&mut self, id: CnxnId) -> Option<&mut Cnxn> {
        self.slots.get_mut(id)
    }
}
