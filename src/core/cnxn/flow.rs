//! Flow control: finds the reason why a connection must [wait](Wait), and wakes it when that may have ended.
//!
//! All writes that arrive during a flush share the next one. A client that writes as fast as it can would fill this
//! batch alone, and the writes of others would wait behind it. So once the batch is full (`log/batch_limit.rs`), the
//! server reads only connections with few unanswered requests. The others resume in turn when the next batch begins.
//! Meanwhile, their requests stay in the socket (backpressure).

use std::collections::VecDeque;
use std::sync::Arc;

use super::deferred_memory::{MEDIUM_REQUEST_BYTES, SHORT_REQUEST_BYTES};
use super::jobs::JobQueue;
use super::output::OUTPUT_PAUSE_BYTES;
use super::queues::QueuedTotals;
use super::request_limit::RequestLimit;
use super::slots::Slots;
use super::state::{Cnxn, Exchange, Grant, Phase};
use super::wait::Wait;
use super::{Cnxns, Counters, look_ahead};
use crate::proto::frame;
use crate::proto::op::OpCode;
use crate::tree::Tree;
use crate::tree::watch::Slot;
use crate::types::Instant;

/// While a batch is full, a connection with this many unanswered requests is not read. So many clients that each send
/// some requests at once still share a flush.
pub(super) const SHARE_REQUESTS: usize = 64;
/// Most requests of one connection that wait for replies, including those that `globalOutstandingLimit` does not count.
const PENDING_MAX: usize = 10_000;

#[derive(Default)]
pub(super) struct FlowControl {
    pub(super) queued: QueuedTotals,
    /// Whether the next batch of writes is full.
    batch_is_full: bool,
    /// Whether there is too much unsent output.
    pub(super) output_is_tight: bool,
    /// Whether there is so much that large reads wait.
    pub(super) output_is_full: bool,
    /// Whether connections get their replies before they add to the [deferred work](super::deferred_memory).
    pub(super) holds_pipelines: bool,
    /// Whether long requests wait for memory.
    pub(super) holds_long_requests: bool,
    /// So many bytes of medium requests may still pass them.
    pub(super) passing_bytes: usize,
    /// The input that connections had read ahead behind rate limits at the last tick, and what they have read since.
    pub(super) ahead_bytes: usize,
    /// The connections that wait for a rate limit. A closed one counts until the next tick.
    pub(super) slowed: usize,
    for_batch: WaitQueue,
    /// Also for a leader, which brings a tree.
    pub(super) for_tree: WaitQueue,
    pub(super) for_turn: WaitQueue,
    pub(super) for_memory: WaitQueue,
    pub(super) jobs: JobQueue,
    /// When a tick last checked the throttle.
    pub(super) throttle_checked: Instant,
}

/// Connections that wait for the same event, in order. An entry is obsolete if its slot no longer has that wait.
#[derive(Default)]
pub(super) struct WaitQueue(VecDeque<(Slot, Wait)>);

impl Cnxns {
    /// Why a connection waits, if it does. `bytes` is its unhandled input.
    #[inline(always)]
    pub(super) fn wait_of(&self, now: Instant, cnxn: &Cnxn, bytes: &[u8]) -> Option<Wait> {
        let Cnxns { flow, limits, admission, .. } = self;
        let next_op = || look_ahead::first(bytes).map(|(op, _)| op);
        // Pings and logins read and change nothing in the tree.
        let uses_tree = || next_op().is_some_and(|op| !matches!(op, Some(OpCode::Ping | OpCode::Auth | OpCode::Sasl)));
        let is_read = || next_op().is_some_and(|op| !op.is_some_and(OpCode::is_write));
        let is_behind = || cnxn.min_zxid > self.tree.zxid();
        let is_at = |limit: &RequestLimit| limit.room(flow.queued.outstanding()) == 0;
        let lacks_room = || is_at(&limits.outstanding) && next_op() != Some(Some(OpCode::Ping));
        let has_too_many = || flow.has_too_many(cnxn) || flow.holds_pipelines && self.adds_much_memory(cnxn, bytes);
        let large_read_wait = || self.large_read(cnxn, bytes)?.wait_after(cnxn.grant);
        let cannot_pass = |length: usize| length > MEDIUM_REQUEST_BYTES.min(flow.passing_bytes);
        let lacks_memory =
            || cnxn.grant == Grant::None && self.incomplete_long_request(cnxn, bytes).is_some_and(cannot_pass);
        Some(match cnxn.phase {
            Phase::New if admission.is_held() && frame::is_whole(bytes) && self.accepts_clients() => Wait::Leader,
            // Handshakes and four-letter words show the last zxid.
            Phase::New if !admission.is_held() && is_behind() => Wait::Tree,
            Phase::New => return None,
            Phase::Command => Wait::Command,
            Phase::Handshake(_) => Wait::Handshake,
            _ if !cnxn.long_replies.is_empty() => Wait::LongReply,
            _ if cnxn.queued() > OUTPUT_PAUSE_BYTES || flow.output_is_tight && cnxn.unsent() > 0 => Wait::Output,
            _ if matches!(cnxn.sasl.as_deref(), Some(Exchange::Verifying { .. })) => Wait::Login,
            Phase::Fencing(_) if uses_tree() => Wait::Fence,
            _ if cnxn.exceeds_rate(now) => Wait::RateLimit,
            _ if !cnxn.pending.is_empty() && (has_too_many() || lacks_room()) => Wait::Outstanding,
            _ if flow.batch_is_full && cnxn.pending.len() >= SHARE_REQUESTS => Wait::Batch,
            _ if admission.holds_reads(now) && is_read() && uses_tree() => Wait::Leader,
            _ if is_behind() && is_read() => Wait::Tree,
            _ if self.is_contended() && large_read_wait().is_some() => return large_read_wait(),
            _ if flow.holds_long_requests && lacks_memory() => Wait::Memory,
            _ if limits.throttle.as_ref().is_some_and(is_at) && uses_tree() => Wait::Throttle,
            _ if !cnxn.pending.is_empty() => Wait::Commit,
            _ => return None,
        })
    }

    /// Whether the next request would add more than a few short ones to the unanswered requests of a connection.
    #[inline(never)]
    fn adds_much_memory(&self, cnxn: &Cnxn, bytes: &[u8]) -> bool {
        let is_long = look_ahead::first(bytes).is_some_and(|(_, length)| length > SHORT_REQUEST_BYTES);
        cnxn.pending.len() >= SHARE_REQUESTS
            || is_long
            || self.incomplete_long_request(cnxn, bytes).is_some()
            || self.large_read(cnxn, bytes).is_some()
    }

    /// [`Cnxns::wait_of`] has found `wait`, which may be a limit on requests. Borrows room from the server's budget, or
    /// queues the connection for it. Returns why it still waits.
    #[cold]
    pub(super) fn find_room(&mut self, now: Instant, slot: Slot, bytes: &[u8], mut wait: Option<Wait>) -> Option<Wait> {
        let used = self.flow.queued.outstanding();
        loop {
            let limit = match (wait, &mut self.limits.throttle) {
                (Some(Wait::Outstanding), _) => &mut self.limits.outstanding,
                (Some(Wait::Throttle), Some(throttle)) => throttle,
                _ => return wait,
            };
            if limit.room(used) > 0 {
                return wait;
            }
            if limit.borrow(used, 1) == 0 {
                // Without a request, the connection has unanswered ones, whose replies wake it.
                self.limits.is_unbalanced |= frame::is_whole(bytes) && limit.enqueue(&mut self.slots[slot]);
                return wait;
            }
            wait = self.wait_of(now, &self.slots[slot], bytes);
        }
    }

    /// Answers reads from this version, and wakes the connections that wait for one.
    pub(super) fn set_tree(&mut self, tree: Tree) {
        if self.tree.rates().map(Arc::as_ptr) != tree.rates().map(Arc::as_ptr) {
            // A rate limit may be gone. Each write is queued again in those that apply now.
            for cnxn in self.slots.iter_mut() {
                cnxn.charge = None;
            }
        }
        self.tree = tree;
        self.ready.extend(self.flow.for_tree.wake(&mut self.slots));
    }

    /// Tells whether the next batch of writes is full.
    pub fn batch_is_full(&mut self, is_full: bool) {
        self.flow.batch_is_full = is_full;
    }

    /// Whether connections wait for the next batch.
    pub fn awaits_batch(&self) -> bool {
        !self.flow.for_batch.is_empty()
    }

    /// A new batch begins: the connections that wait for it may be read again.
    pub fn begin_batch(&mut self) {
        self.flow.batch_is_full = false;
        self.ready.extend(self.flow.for_batch.wake(&mut self.slots));
    }
}

impl FlowControl {
    /// Records why a connection waits, and queues it for the event that wakes it.
    #[inline(always)]
    pub(super) fn set_wait(&mut self, now: Instant, cnxn: &mut Cnxn, wait: Option<Wait>, counters: &mut Counters) {
        let before = std::mem::replace(&mut cnxn.wait, wait);
        if wait == before {
            return;
        }
        self.slowed -= usize::from(before == Some(Wait::RateLimit));
        let Some(wait) = wait else { return };
        match wait {
            // Its own output wakes it, or its turn in a `RequestLimit`.
            Wait::Command | Wait::Handshake | Wait::LongReply | Wait::Output | Wait::Outstanding | Wait::Commit => {}
            // `Cnxns::on_gssapi_step` and `Cnxns::attached` do.
            Wait::Login | Wait::Fence => {}
            // A tick does.
            Wait::RateLimit => {
                counters.slowed += 1;
                self.slowed += 1;
            }
            Wait::Batch => self.for_batch.0.push_back((cnxn.id.slot, wait)),
            Wait::Leader | Wait::Tree => self.for_tree.0.push_back((cnxn.id.slot, wait)),
            Wait::Job => self.jobs.enqueue(cnxn),
            Wait::Turn => self.for_turn.0.push_back((cnxn.id.slot, wait)),
            Wait::Memory => self.for_memory.0.push_back((cnxn.id.slot, wait)),
            Wait::Throttle => {
                counters.throttle_waits += 1;
                cnxn.throttled_since.get_or_insert(now);
            }
        }
    }

    /// Wakes the connections whose turn has come, and those that must begin to look for pings.
    pub(super) fn tick(&mut self, now: Instant, slots: &Slots, ready: &mut Vec<Slot>) {
        self.ahead_bytes = 0;
        self.slowed = 0;
        for (cnxn, wait) in slots.iter().filter_map(|cnxn| Some((cnxn, cnxn.wait?))) {
            if cnxn.is_rate_limited() {
                self.ahead_bytes += cnxn.looked_ahead;
            }
            self.slowed += usize::from(wait == Wait::RateLimit);
            let is_due = match wait {
                Wait::RateLimit => !cnxn.exceeds_rate(now),
                Wait::LongReply
                | Wait::Outstanding
                | Wait::Batch
                | Wait::Leader
                | Wait::Tree
                | Wait::Job
                | Wait::Turn
                | Wait::Throttle => cnxn.must_look_ahead(now),
                Wait::Command
                | Wait::Handshake
                | Wait::Memory
                | Wait::Output
                | Wait::Login
                | Wait::Fence
                | Wait::Commit => false,
            };
            if is_due {
                ready.push(cnxn.id.slot);
            }
        }
    }

    /// After so many more requests, a connection has too many of its own.
    pub(super) fn room_for(&self, cnxn: &Cnxn) -> usize {
        let pending_max = if self.batch_is_full { SHARE_REQUESTS } else { PENDING_MAX };
        pending_max.saturating_sub(cnxn.pending.len())
    }

    /// Whether the connection has too many unanswered requests, whatever room the server has.
    fn has_too_many(&self, cnxn: &Cnxn) -> bool {
        // A write answers all reads that wait for it at once.
        let awaits_much = cnxn.awaited_bytes > OUTPUT_PAUSE_BYTES || cnxn.pending.len() >= PENDING_MAX;
        awaits_much || self.queued.pins_too_many(cnxn)
    }
}

impl WaitQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Ends the wait of each connection that it yields.
    pub(super) fn wake(&mut self, slots: &mut Slots) -> impl Iterator<Item = Slot> {
        let entries = std::iter::from_fn(|| self.0.pop_front());
        entries.filter_map(|(slot, wait)| slots.at_mut(slot)?.wait.take_if(|it| *it == wait).map(|_| slot))
    }
}
