//! How one server orders writes: requests go to the [`Engine`], its proposals to the [`Log`], and the results to the
//! client shards.
//!
//! ```text
//! requests --order--> Engine --pump--> unlogged --write_log--> Log --flushes--> commit
//!     ^                  `--each_action--> client shards, other servers, disk
//!     `-- blocked, while the log has no space
//! ```
//!
//! The driver passes waiting input to [`OrderingState::order`] or [`OrderingState::handle_events`]. Then it runs one
//! iteration: it pumps, carries out each action, writes the log, starts a flush, and resumes the requests that were
//! blocked on log space. While [`OrderingState::has_deferred_work`], each further iteration begins with
//! [`OrderingState::run_deferred`], after the runtime has had its turn: see [`work`](crate::work).

mod closes;

use std::collections::{BTreeSet, VecDeque};
use std::vec;

use self::closes::Closes;
use super::upkeep::{LogVolume, SPARES_READY};
use crate::log::format;
use crate::log::{Log, SpareSegment};
use crate::planted::{self, Bug};
use crate::proto::op::{OpCode, WriteOp};
use crate::request::messages::{OrderingRequest, Proposals, Unlogged};
use crate::request::pipeline::Pipeline;
use crate::request::results::{CommitBatch, Results};
use crate::tree::{DataTree, PREFETCH_BATCH};
use crate::types::{CnxnId, Instant, SessionId, WallMs, Zxid};
use crate::work::Job;
use crate::zab::peer::{Event, Output, Peer};

/// Without a write of a second connection for this long, no batch is full. Then a single client may use all that a slow
/// disk can take at once.
const SINGLE_WRITER_MS: u64 = 10_000;
/// This fraction of the last segment is reserved for deletes and closed sessions, so that locks can still be released
/// if the disk has no room for another one.
const RESERVED_FOR_DELETES: u64 = 16;
/// The last write before that may be large, and leaves at least this fraction.
const RESERVED_AFTER_LARGE_WRITE: u64 = 64;
/// And this fraction is reserved for expired sessions.
const RESERVED_FOR_EXPIRY: u64 = 1024;
/// A write of a standalone server waits this long for room in the log. Then it gets an error.
const LOG_SPACE_TIMEOUT_MS: u64 = 10_000;

/// After a stop was requested, the server waits this long for accepted writes to be committed. Otherwise it stops
/// without a snapshot: the disk is full, or there is no quorum.
const SHUTDOWN_COMMIT_TIMEOUT_MS: u64 = 5_000;

/// The state machine that orders writes.
pub enum Engine {
    /// This server alone.
    Standalone(Box<Pipeline>),
    /// The ensemble that it belongs to.
    Ensemble(Box<Peer>),
}

/// Requests that wait for room in the log, with their arrival time, and the connections that they came from: later
/// requests of these connections wait too. A reconnect makes the writes of its session's earlier connections fail, but
/// not their close. So it waits behind that.
#[derive(Default)]
struct BlockedRequests {
    requests: VecDeque<(Instant, OrderingRequest)>,
    cnxns: BTreeSet<CnxnId>,
    closing: BTreeSet<SessionId>,
}

impl BlockedRequests {
    fn push(&mut self, since: Instant, request: OrderingRequest) {
        self.cnxns.extend(cnxn_of(&request));
        self.closing.extend(closes::closed_by(&request));
        self.requests.push_back((since, request));
    }

    /// Whether an earlier request of the same connection waits, or the close of its session.
    #[inline]
    fn is_behind(&self, request: &OrderingRequest) -> bool {
        if self.requests.is_empty() {
            return false;
        }
        cnxn_of(request).is_some_and(|cnxn| self.cnxns.contains(&cnxn))
            || request.session().is_some_and(|session| self.closing.contains(&session))
    }
}

/// The connection that waits for the result of a request.
fn cnxn_of(request: &OrderingRequest) -> Option<CnxnId> {
    match request {
        OrderingRequest::Writes(_) | OrderingRequest::OpenSession { .. } => request.cnxn(),
        _ => None,
    }
}

/// The length of the shortest prefix with `count` client requests, or of all if there are fewer.
fn prefix_len(requests: &[OrderingRequest], count: usize) -> usize {
    let mut found = 0;
    let is_last = |request: &OrderingRequest| {
        found += request.requests();
        found >= count
    };
    requests.iter().position(is_last).map_or(requests.len(), |last| last + 1)
}

/// Whether a stopping server may end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ShutdownState {
    Pending,
    /// Yes. Everything up to this transaction is committed and durable, and there is nothing after it.
    Complete(Zxid),
    /// Yes, but some accepted writes are not known to be committed.
    Incomplete,
}

pub struct OrderingState {
    pub engine: Engine,
    /// The log to append to.
    pub log: Log,
    /// No further segment can be created, usually because the disk is full.
    pub out_of_segments: bool,
    /// The connection of the last write.
    last_writer: Option<CnxnId>,
    /// Writes since the log was written last, of clients that send one at a time.
    single_writes: u32,
    /// When a write last came from another connection than the one before.
    shared_at: Instant,
    /// When the last requests came.
    last_request_at: Instant,
    /// The time when a stop was requested. Later requests are not ordered.
    stopped_at: Option<Instant>,
    /// Transactions that wait for a segment, each with the number of its records that are already logged.
    unlogged: VecDeque<(Unlogged, usize)>,
    /// Requests that arrived while proposals were waiting, and need the log too.
    blocked: BlockedRequests,
    closes: Closes,
    /// Expired sessions and deferred requests take turns to come first.
    expires_first: bool,
    spare_proposals: Proposals,
    logged: LogVolume,
    /// Prepared segments that were too small for a record, and can be reused.
    skipped_spares: Vec<SpareSegment>,
    /// Size of the next segment, if the next record does not fit into one of the usual size.
    wanted_segment_bytes: u64,
    /// A request has begun to wait for a larger segment than usual, and the driver does not know yet.
    wants_larger_segment: bool,
}

impl OrderingState {
    /// A server on a recovered state.
    pub fn new(engine: Engine, log: Log) -> OrderingState {
        OrderingState {
            engine,
            log,
            out_of_segments: false,
            last_writer: None,
            single_writes: 0,
            shared_at: Instant(0),
            last_request_at: Instant(0),
            stopped_at: None,
            unlogged: VecDeque::new(),
            blocked: BlockedRequests::default(),
            closes: Closes::default(),
            expires_first: false,
            spare_proposals: Proposals::default(),
            logged: LogVolume::default(),
            skipped_spares: Vec::new(),
            wanted_segment_bytes: 0,
            wants_larger_segment: false,
        }
    }

    /// The newest state, and the last transaction that is committed and durable here. For an ensemble's server see
    /// [`Peer::safe_state`].
    pub fn safe_state(&self) -> Option<(&DataTree, Zxid)> {
        match &self.engine {
            Engine::Standalone(pipeline) => Some((pipeline.head(), pipeline.committed())),
            Engine::Ensemble(peer) => peer.safe_state(),
        }
    }

    /// Stops ordering requests and expiring sessions. A server of an ensemble leaves it.
    pub fn stop(&mut self, now: Instant, wall: WallMs) {
        self.stopped_at = Some(now);
        if let Engine::Ensemble(peer) = &mut self.engine {
            peer.handle(now, wall, Event::Leave);
        }
    }

    /// Continues after [`OrderingState::stop`] on a standalone server: with `engine`, whose state is on disk, or else
    /// with the previous one.
    pub fn resume(&mut self, engine: Option<Engine>) {
        self.stopped_at = None;
        if let Some(engine) = engine {
            self.engine = engine;
            self.blocked = BlockedRequests::default();
            self.closes = Closes::default();
        }
    }

    /// The progress of a stopping server.
    pub fn shutdown_state(&self, now: Instant) -> ShutdownState {
        let has_left = match &self.engine {
            Engine::Standalone(_) => true,
            Engine::Ensemble(peer) => peer.has_left(),
        };
        let complete = self.safe_state().and_then(|(data_tree, safe)| {
            let newest = data_tree.tree().zxid();
            // The log of an ensemble's server may contain later, uncommitted transactions. Apache would need them too.
            (newest == safe && newest >= self.log.last_zxid()).then_some(newest)
        });
        let is_late = self.stopped_at.is_some_and(|since| now.since_ms(since) >= SHUTDOWN_COMMIT_TIMEOUT_MS);
        match complete {
            Some(zxid) if has_left => ShutdownState::Complete(zxid),
            // A server that has left its ensemble receives no more commits.
            None if has_left && matches!(self.engine, Engine::Ensemble(_)) => ShutdownState::Incomplete,
            _ if is_late => ShutdownState::Incomplete,
            _ => ShutdownState::Pending,
        }
    }

    /// Transactions and bytes that were logged since the start.
    pub fn logged(&self) -> LogVolume {
        self.logged
    }

    /// Removes and returns the segments that were too small for a record.
    pub fn take_skipped_spares(&mut self) -> Vec<SpareSegment> {
        std::mem::take(&mut self.skipped_spares)
    }

    /// The least size of the next segment, for a transaction or a request that waits for it; 0 for the usual size.
    pub fn wanted_segment_bytes(&self) -> u64 {
        let blocked = self.blocked.requests.iter().filter_map(|(_, request)| self.oversized_bytes(request));
        // Twice the reserve for deletes, which is a fraction of the whole segment.
        let with_reserve = |bytes| format::segment_bytes_for(bytes + 2 * bytes / RESERVED_FOR_DELETES as usize);
        blocked.map(with_reserve).fold(self.wanted_segment_bytes, u64::max)
    }

    /// The log space for a write of a standalone server, if it is larger than the last prepared segment.
    fn oversized_bytes(&self, request: &OrderingRequest) -> Option<usize> {
        let Engine::Standalone(pipeline) = &self.engine else { return None };
        let OrderingRequest::Writes(writes) = request else { return None };
        let write = writes.first();
        // The first is an upper bound, which is far too high for a multi of recursive deletes.
        let payload_bytes = write.op.bytes().min(2 * write.sent.body.len());
        let bytes = pipeline.bytes_with(1, payload_bytes) - pipeline.bytes_with(0, 0);
        (self.log.spares() > 0 && bytes as u64 > self.log.room()).then_some(bytes)
    }

    /// Starts the log again after `zxid`, because all files were replaced.
    pub fn restart_log(&mut self, zxid: Zxid) {
        assert!(self.unlogged.is_empty(), "who replaces the log has nothing to log");
        self.log = self.log.restarted_after(zxid);
        self.skipped_spares.clear();
    }

    /// Passes events to the server of an ensemble, in order.
    pub fn handle_events(&mut self, now: Instant, wall: WallMs, events: impl IntoIterator<Item = Event>) {
        let Engine::Ensemble(peer) = &mut self.engine else { unreachable!("a standalone server has no peers") };
        for event in events {
            peer.handle(now, wall, event);
        }
    }

    /// Handles timeouts. Returns the number of sessions that a standalone server has expired, or `None` if no turn must
    /// follow.
    pub fn tick(&mut self, now: Instant, wall: WallMs) -> Option<usize> {
        // Sessions must not expire while this server cannot log their end.
        let waits = self.is_stalled() || self.stopped_at.is_some();
        if !waits && self.out_of_segments {
            self.retry_blocked(now, wall);
        }
        let is_scarce = self.is_scarce();
        match &mut self.engine {
            Engine::Standalone(_) if waits => None,
            Engine::Standalone(pipeline) => Some(pipeline.tick(now, wall, is_scarce.then(|| self.log.room()))),
            Engine::Ensemble(peer) => {
                peer.handle(now, wall, Event::Tick);
                Some(0)
            }
        }
    }

    /// Whether [`OrderingState::run_deferred`] has work.
    #[inline]
    pub fn has_deferred_work(&self) -> bool {
        let is_running = self.stopped_at.is_none();
        match &self.engine {
            Engine::Standalone(pipeline) => {
                let may_expire = pipeline.has_expired() && !self.is_stalled();
                is_running && (pipeline.has_deferred() || may_expire || self.closes.has_admitted())
            }
            Engine::Ensemble(peer) => peer.has_deferred_work() || is_running && self.closes.has_admitted(),
        }
    }

    /// Continues the work that earlier turns have left. Returns the number of sessions that a standalone server has
    /// expired.
    pub fn run_deferred(&mut self, now: Instant, wall: WallMs) -> usize {
        self.expires_first = !self.expires_first;
        let mut expired = 0;
        if self.expires_first {
            expired += self.expire_batch(now, wall);
        }
        let is_stalled = self.is_stalled();
        if let Engine::Ensemble(peer) = &mut self.engine {
            peer.run_deferred(now, wall);
        }
        while self.stopped_at.is_none()
            && let Engine::Standalone(pipeline) = &mut self.engine
            && let Some(request) = pipeline.next_admitted()
        {
            self.order_one(now, wall, is_stalled, request);
        }
        while self.stopped_at.is_none()
            && let Some(request) = self.closes.next_admitted()
        {
            self.admit(now, wall, is_stalled, request);
        }
        expired + self.expire_batch(now, wall)
    }

    fn expire_batch(&mut self, now: Instant, wall: WallMs) -> usize {
        let waits = self.is_stalled() || self.stopped_at.is_some();
        let room = self.is_scarce().then(|| self.log.room());
        match &mut self.engine {
            Engine::Standalone(_) if waits => 0,
            Engine::Standalone(pipeline) => pipeline.expire_batch(now, wall, room),
            Engine::Ensemble(peer) => {
                peer.expire_batch(now, wall);
                0
            }
        }
    }

    /// See [`WorkBudget::take_long_job`](crate::work::WorkBudget::take_long_job).
    pub fn take_long_job(&mut self) -> Option<Job> {
        match &mut self.engine {
            Engine::Standalone(pipeline) => pipeline.take_long_job(),
            Engine::Ensemble(peer) => peer.take_long_job(),
        }
    }

    /// Orders the waiting requests that have room, such as a delete behind another connection's write. Declines the
    /// writes and new sessions that have waited too long. The end of a session has no time limit.
    fn retry_blocked(&mut self, now: Instant, wall: WallMs) {
        let is_late = |since: &Instant| now.since_ms(*since) > LOG_SPACE_TIMEOUT_MS;
        for (since, request) in std::mem::take(&mut self.blocked).requests {
            if self.blocked.is_behind(&request) {
                self.blocked.push(since, request);
                continue;
            }
            match (self.lacks_room_for(&request), request, &mut self.engine) {
                (false, request, _) => self.order_one(now, wall, false, request),
                (_, OrderingRequest::Writes(writes), Engine::Standalone(pipeline))
                    if is_late(&since) && writes.first_op() != Some(OpCode::CloseSession) =>
                {
                    for write in writes.iter() {
                        pipeline.refuse_write(&write);
                    }
                }
                // The client tries again.
                (_, OrderingRequest::OpenSession { cnxn, .. }, Engine::Standalone(pipeline)) if is_late(&since) => {
                    pipeline.refuse_session(cnxn);
                }
                (_, request, _) => self.blocked.push(since, request),
            }
        }
    }

    /// Whether proposals wait for a segment.
    pub fn is_stalled(&self) -> bool {
        !self.unlogged.is_empty()
    }

    /// Whether proposals or requests wait for room in the log.
    pub fn is_waiting_for_space(&self) -> bool {
        self.is_stalled() || !self.blocked.requests.is_empty()
    }

    /// Transactions that wait for a segment of the log.
    pub fn unlogged(&self) -> impl Iterator<Item = (Zxid, &[u8])> {
        self.unlogged.iter().flat_map(|(some, logged)| (*logged..).map_while(|index| some.get(index)))
    }

    /// Orders requests. Without room in the log, requests that need it wait in order, and the others continue. The
    /// limits for outstanding requests of clients bound the number of waiting ones.
    pub fn order(&mut self, now: Instant, wall: WallMs, mut requests: vec::Drain<'_, OrderingRequest>) {
        if self.stopped_at.is_some() {
            // The server is stopping: these requests get no reply.
            return;
        }
        let is_stalled = self.is_stalled();
        self.last_request_at = now;
        while !requests.as_slice().is_empty() {
            let next = &requests.as_slice()[..prefix_len(requests.as_slice(), PREFETCH_BATCH)];
            match &self.engine {
                Engine::Standalone(pipeline) => pipeline.prefetch(next),
                Engine::Ensemble(peer) => {
                    if let Some(pipeline) = peer.pipeline() {
                        pipeline.prefetch(next);
                    }
                }
            }
            let expected = next.len();
            for request in requests.by_ref().take(expected) {
                if self.closes.admits(&request) {
                    self.admit(now, wall, is_stalled, request)
                } else {
                    self.closes.defer(request)
                }
            }
        }
    }

    /// Orders a request, or leaves it to a later turn. A leader decides that by itself, also for its learners'
    /// requests.
    #[inline(always)]
    fn admit(&mut self, now: Instant, wall: WallMs, is_stalled: bool, mut request: OrderingRequest) {
        if let Some(session) = closes::closed_by(&request) {
            self.note_close(now, session);
        }
        if let Engine::Standalone(pipeline) = &mut self.engine
            && !pipeline.admits(&mut request)
        {
            let Some(oldest) = pipeline.defer(request) else { return };
            request = oldest;
        }
        self.order_one(now, wall, is_stalled, request);
    }

    #[cold]
    fn note_close(&mut self, now: Instant, session: SessionId) {
        let data_tree = match &self.engine {
            Engine::Standalone(pipeline) => Some(pipeline.head()),
            Engine::Ensemble(peer) => peer.state().map(|(data_tree, _)| data_tree),
        };
        if let Some(data_tree) = data_tree {
            self.closes.record_forwarded(now, session, data_tree);
        }
    }

    fn order_one(&mut self, now: Instant, wall: WallMs, is_stalled: bool, request: OrderingRequest) {
        let has_ample_room = self.has_ample_room_for(&request);
        if let OrderingRequest::Writes(writes) = &request {
            if writes.count() > 1 && !has_ample_room {
                // There may be room for only some of them.
                for single in writes.split() {
                    self.order_one(now, wall, is_stalled, OrderingRequest::Writes(single));
                }
                return;
            }
            self.single_writes += u32::from(writes.is_single);
            if self.last_writer.replace(writes.writer.cnxn) != Some(writes.writer.cnxn) {
                self.shared_at = now;
            }
        }
        let lacks_room = is_stalled || (!has_ample_room && self.lacks_room_for(&request));
        let mut is_behind = self.blocked.is_behind(&request);
        if planted::is(Bug::HeldOvertaken) {
            is_behind = false;
        }
        if is_behind || lacks_room && cnxn_of(&request).is_some() {
            self.wants_larger_segment |= self.oversized_bytes(&request).is_some();
            self.blocked.push(now, request);
            return;
        }
        match &mut self.engine {
            Engine::Standalone(pipeline) => pipeline.handle(now, wall, request),
            Engine::Ensemble(peer) => peer.handle(now, wall, Event::Request(request)),
        }
    }

    /// The usual case: the next segment is ready, and all these requests fit without the reserve.
    fn has_ample_room_for(&self, request: &OrderingRequest) -> bool {
        let (count, bytes) = match request {
            OrderingRequest::Writes(writes) => (writes.count(), writes.bytes()),
            _ => (1, 0),
        };
        self.log.spares() > 0 && !self.out_of_segments && !self.is_short_of_room(RESERVED_FOR_DELETES, count, bytes)
    }

    /// Whether a request must wait for another segment, or for the next turn. An accepted write cannot be taken back,
    /// and all later ones would wait behind it. The reserve is also kept before the disk is known to be full.
    fn lacks_room_for(&self, request: &OrderingRequest) -> bool {
        let Engine::Standalone(pipeline) = &self.engine else { return false };
        if self.log.spares() >= SPARES_READY && !self.out_of_segments && !pipeline.has_proposals() {
            // Only a larger segment than usual would add room.
            return self.oversized_bytes(request).is_some();
        }
        let is_short = |part| self.is_short_of_room(part, 0, 0);
        let OrderingRequest::Writes(writes) = request else {
            return matches!(request, OrderingRequest::OpenSession { .. }) && is_short(RESERVED_FOR_DELETES);
        };
        match writes.first().op {
            // They only read.
            WriteOp::GetEphemerals { .. } | WriteOp::KeeperFeatures(_) => false,
            WriteOp::Delete { .. } => is_short(RESERVED_FOR_EXPIRY),
            WriteOp::CloseSession => is_short(RESERVED_FOR_EXPIRY) || self.lacks_room_for_end_of(writes.writer.session),
            op => is_short(RESERVED_FOR_DELETES) || self.is_short_of_room(RESERVED_AFTER_LARGE_WRITE, 0, op.bytes()),
        }
    }

    /// Whether a standalone server has less than this fraction of a segment left after its proposals and so many more
    /// requests and bytes. An ensemble has no such limit: a leader that cannot write its log gives up leadership.
    fn is_short_of_room(&self, part: u64, requests: usize, bytes: usize) -> bool {
        match &self.engine {
            Engine::Standalone(pipeline) => self.log.is_nearly_full(part, pipeline.bytes_with(requests, bytes)),
            Engine::Ensemble(_) => false,
        }
    }

    /// Whether a standalone server on a full disk cannot log the end of this session, which names all its ephemerals.
    fn lacks_room_for_end_of(&self, session: SessionId) -> bool {
        match &self.engine {
            Engine::Standalone(pipeline) if self.is_scarce() => {
                pipeline.bytes_with_end_of(session) as u64 > self.log.room()
            }
            _ => false,
        }
    }

    /// Whether the log gets no further segment.
    fn is_scarce(&self) -> bool {
        // After a start on a full disk, there is no segment at all.
        self.out_of_segments || !self.log.fits(0)
    }

    /// Whether the next flush has enough to write. Until it begins, connections that already have their share in it
    /// should not add more, so that the writes of others do not wait behind them.
    pub fn is_batch_full(&self) -> bool {
        let proposed_bytes = match &self.engine {
            Engine::Standalone(_) if self.last_request_at.since_ms(self.shared_at) >= SINGLE_WRITER_MS => return false,
            Engine::Standalone(pipeline) => pipeline.proposed_bytes(),
            // Other servers have clients too.
            Engine::Ensemble(peer) => peer.pipeline().map_or(0, Pipeline::proposed_bytes),
        };
        proposed_bytes + self.log.waiting_bytes() >= self.log.batch_bytes_full()
    }

    /// Returns the engine's output. Proposals stay for [`OrderingState::write_log`].
    pub fn pump(&mut self, now: Instant) -> Output {
        let mut output = Output::default();
        match &mut self.engine {
            Engine::Standalone(pipeline) => {
                pipeline.end_turn();
                output.replies = pipeline.take_replies();
                if pipeline.has_proposals() {
                    let proposals = pipeline.take_proposals(std::mem::take(&mut self.spare_proposals));
                    self.unlogged.push_back((Unlogged::Own(proposals), 0));
                }
            }
            Engine::Ensemble(peer) => {
                output = peer.pump(now);
                for unlogged in output.log.drain(..) {
                    self.unlogged.push_back((unlogged, 0));
                }
            }
        }
        self.closes.drop_moved(&output.replies);
        self.closes.settle(now, |session| match &self.engine {
            Engine::Standalone(pipeline) => pipeline.sessions().contains(session),
            Engine::Ensemble(peer) => peer.has_committed_session(session),
        });
        output
    }

    /// Appends proposals while there is room. Returns whether a new segment is needed.
    pub fn write_log(&mut self) -> bool {
        let before = self.log.current_sequence();
        while let Some((proposals, logged)) = self.unlogged.front_mut() {
            while let Some((zxid, payload)) = proposals.get(*logged) {
                while !self.log.fits(payload.len()) {
                    let Some(too_small) = self.log.skip_spare() else {
                        self.wanted_segment_bytes = format::segment_bytes_for(payload.len());
                        return true;
                    };
                    self.skipped_spares.push(too_small);
                }
                self.log.append(zxid, payload);
                self.logged.transactions += 1;
                self.logged.bytes += payload.len() as u64;
                *logged += 1;
            }
            let (done, _) = self.unlogged.pop_front().expect("looked at just now");
            self.recycle_proposals(done);
        }
        self.log.note_single_writes(std::mem::take(&mut self.single_writes));
        let is_rolled = self.log.current_sequence() != before;
        if is_rolled {
            self.wanted_segment_bytes = 0;
        }
        std::mem::take(&mut self.wants_larger_segment) || is_rolled
    }

    /// Reuses the memory of logged proposals.
    fn recycle_proposals(&mut self, done: Unlogged) {
        if let Unlogged::Own(mut proposals) = done {
            proposals.bytes.clear();
            proposals.spans.clear();
            self.spare_proposals = proposals;
        }
    }

    /// Continues with the requests that need no longer wait for room. Returns whether there are any, so that another
    /// iteration must follow.
    #[inline]
    pub fn resume_blocked(&mut self, now: Instant, wall: impl FnOnce() -> WallMs) -> bool {
        let Some(requests) = self.take_released() else { return false };
        match &mut self.engine {
            Engine::Standalone(pipeline) => pipeline.requeue(requests),
            Engine::Ensemble(_) if self.stopped_at.is_some() => {}
            Engine::Ensemble(_) => {
                let wall = wall();
                for request in requests {
                    self.order_one(now, wall, false, request);
                }
            }
        }
        true
    }

    fn take_released(&mut self) -> Option<VecDeque<OrderingRequest>> {
        let (_, first) = self.blocked.requests.front()?;
        if self.is_stalled() || self.lacks_room_for(first) {
            return None;
        }
        let mut requests: VecDeque<OrderingRequest> =
            std::mem::take(&mut self.blocked).requests.into_iter().map(|(_, request)| request).collect();
        if planted::is(Bug::HeldReversed) {
            requests.make_contiguous().reverse();
        }
        Some(requests)
    }

    /// Handles a flush: the log is durable up to this transaction. A standalone server commits these transactions, and
    /// returns them.
    pub fn commit(&mut self, now: Instant, wall: WallMs, durable: Zxid) -> Option<CommitBatch> {
        match &mut self.engine {
            Engine::Standalone(pipeline) => {
                let mut committed = durable;
                if planted::is(Bug::StandaloneAckBeforeFlush) {
                    committed = self.log.last_zxid();
                }
                pipeline.commit(committed)
            }
            Engine::Ensemble(peer) => {
                peer.handle(now, wall, Event::Durable(durable));
                None
            }
        }
    }

    /// Reuses the memory of results after all client shards have applied them.
    pub fn reuse(&mut self, results: Results) {
        match &mut self.engine {
            Engine::Standalone(pipeline) => pipeline.reuse(results),
            Engine::Ensemble(peer) => peer.reuse(results),
        }
    }
}

#[cfg(test)]
mod tests;
