//! When a ping is answered.
//!
//! A ping has its place in the order of replies, as with Apache, because some clients match replies by order. But a
//! client also closes a connection on which it hears nothing. So a ping that waits too long is answered early, ahead of
//! the requests before it, and is skipped when it reaches its place.
//!
//! The limit counts from the arrival of a request *before* the ping. Java's client pings a third of the timeout after
//! its last request, and gives up two thirds after the last reply. If that request is still unanswered, the client may
//! have no time left, so its ping is answered at once.
//!
//! A waiting ping is in `Cnxn::pending`, or in the input buffer (`look_ahead.rs`). Pings do not differ, so each reply
//! belongs to the oldest one that has none.
//!
//! While deferred work keeps the server from reading a socket, it cannot see a ping there. So it *presumes* one after
//! each quarter of the timeout without a reply, and answers it. The real pings still get their own replies: a client
//! that keeps writing sends none, and some clients close the connection if a later one has no reply.

use super::flow::FlowControl;
use super::state::{Cnxn, Pending};
use super::wait::Wait;
use super::{Cnxns, Counters};
use crate::planted::{self, Bug};
use crate::proto::client::XID_PING;
use crate::proto::op::OpCode;
use crate::request::lease::TIMEOUT_MS_MIN;
use crate::tree::watch::Slot;
use crate::types::{Instant, Zxid};

/// A ping is answered within this fraction of the session timeout.
const WAIT_FRACTION: u64 = 6;
/// A ping is presumed after this fraction of the session timeout.
const PRESUME_FRACTION: u64 = 4;
/// The interval of [`Cnxns::tick`], which finds overdue pings.
const TICK_MS: u64 = 100;
/// If more pings of a connection wait, the oldest is answered early.
pub(super) const WAITING_MAX: usize = 10_000;

impl Cnxn {
    /// From when the wait of the newest pending request counts, if that is recorded.
    pub(super) fn last_pending_since(&self) -> Option<Instant> {
        match self.pending.back()? {
            Pending::Write { since, .. }
            | Pending::Read { since, .. }
            | Pending::Sync { since, .. }
            | Pending::Ping { since, .. } => Some(*since),
            Pending::Refused { .. } | Pending::Unknown { .. } => None,
        }
    }

    /// The look-ahead has found a ping, whose wait counts from `since`.
    pub(super) fn found_ping(&mut self, since: Instant) {
        self.pings.in_buffer += 1;
        self.pings.unanswered.push_back(since);
    }

    /// Whether deferred work keeps the server from reading its socket.
    fn is_unread(&self, flow: &FlowControl) -> bool {
        match self.wait {
            Some(Wait::Memory) => true,
            Some(Wait::Job | Wait::Turn) => self.input_is_full,
            Some(Wait::Outstanding) => self.input_is_full && flow.holds_pipelines,
            _ => false,
        }
    }

    /// Must be called at each tick. Returns whether a further ping is now presumed to wait in the socket.
    fn presume_ping(&mut self, now: Instant, flow: &FlowControl) -> bool {
        if !self.is_unread(flow) || self.close.is_some() {
            // One wait may follow another, so the time counts until the socket is empty.
            if self.pings.unread_since.is_some() && self.charged.input == 0 && now.since_ms(self.alive()) > TICK_MS {
                self.pings.unread_since = None;
            }
            return false;
        }
        let unread_since = *self.pings.unread_since.get_or_insert(now);
        let since = self.counts.last.map_or(unread_since, |reply| reply.at.max(unread_since));
        let is_due = now.since_ms(since) >= self.timeout_ms().max(TIMEOUT_MS_MIN) / PRESUME_FRACTION;
        if !is_due || !self.pings.unanswered.is_empty() {
            return false;
        }
        self.pings.unread_since = Some(now);
        true
    }

    /// Answers the pings that have waited too long. The lease must have been checked.
    pub(super) fn answer_overdue_pings(&mut self, now: Instant, zxid: Zxid, counters: &mut Counters) {
        while self.has_overdue_ping(now) {
            self.pings.unanswered.pop_front();
            self.pings.answered_early += 1;
            self.put_early_ping_reply(now, zxid, counters);
        }
    }

    pub(super) fn has_overdue_ping(&self, now: Instant) -> bool {
        let Some(since) = self.pings.unanswered.front() else { return false };
        if self.close.is_some() {
            return false;
        }
        if planted::is(Bug::PingWaitsForEver) {
            return false;
        }
        let wait_ms_max = self.timeout_ms().max(TIMEOUT_MS_MIN) / WAIT_FRACTION - TICK_MS;
        now.since_ms(*since) >= wait_ms_max || self.pings.unanswered.len() > WAITING_MAX
    }

    /// A reply that overtakes the restore of watches, or a long reply, has no zxid. The client may not have got all
    /// events up to the newest one yet.
    fn put_early_ping_reply(&mut self, now: Instant, zxid: Zxid, counters: &mut Counters) {
        let may_lack_events = self.restoring.is_some() || self.has_long_reply();
        let start = self.out.len();
        self.put_ping_reply(now, XID_PING, if may_lack_events { Zxid::ZERO } else { zxid }, counters);
        if self.long_replies.front().is_some_and(|reply| !reply.is_within_frame()) {
            let frame = self.out.split_off(start);
            self.insert_before_long_replies(frame);
        }
    }

    fn put_ping_reply(&mut self, now: Instant, xid: i32, zxid: Zxid, counters: &mut Counters) {
        self.put_header(XID_PING, zxid, 0, counters);
        counters.ops.add(OpCode::Ping, 1);
        self.counts.answered(OpCode::Ping, xid, zxid, now, now);
    }
}

impl Cnxns {
    /// Handles a ping at the start of the input buffer. The lease must have been checked.
    pub(super) fn on_ping(&mut self, now: Instant, slot: Slot, xid: i32) {
        let cnxn = &mut self.slots[slot];
        let zxid = self.tree.zxid();
        let is_new = cnxn.pings.in_buffer == 0;
        let mut is_ready = cnxn.pending.is_empty();
        if planted::is(Bug::PingOvertakesRequest) {
            is_ready = true;
        }
        if is_new && is_ready {
            return cnxn.put_ping_reply(now, xid, zxid, &mut self.counters);
        }
        let previous = cnxn.last_pending_since().unwrap_or(now);
        let since = previous.min(cnxn.paused_since.unwrap_or(now));
        if is_new {
            cnxn.pings.unanswered.push_back(since);
        } else {
            cnxn.pings.in_buffer -= 1;
        }
        if cnxn.pending.is_empty() {
            return self.answer_ping_in_order(now, slot, xid, zxid);
        }
        self.flow.queued.add(cnxn, Pending::Ping { xid, since });
        cnxn.answer_overdue_pings(now, zxid, &mut self.counters);
    }

    /// All requests before the oldest waiting ping have their replies.
    #[cold]
    pub(super) fn answer_ping_in_order(&mut self, now: Instant, slot: Slot, xid: i32, zxid: Zxid) {
        self.check_lease(now, slot);
        let cnxn = &mut self.slots[slot];
        if cnxn.pings.answered_early > 0 {
            cnxn.pings.answered_early -= 1;
            return;
        }
        cnxn.pings.unanswered.pop_front();
        if cnxn.close.is_none() {
            cnxn.put_ping_reply(now, xid, zxid, &mut self.counters);
            self.ready.push(slot);
        }
    }

    /// Answers the overdue pings of all connections. Their leases must have been checked.
    pub(super) fn answer_overdue_pings(&mut self, now: Instant) {
        let mut due = Vec::new();
        for cnxn in self.slots.iter_mut() {
            let is_presumed = cnxn.presume_ping(now, &self.flow);
            if is_presumed || cnxn.has_overdue_ping(now) {
                due.push((cnxn.id.slot, is_presumed));
            }
        }
        for (slot, is_presumed) in due {
            self.deliver_events_to(slot);
            let cnxn = &mut self.slots[slot];
            if is_presumed && cnxn.close.is_none() {
                cnxn.put_early_ping_reply(now, self.tree.zxid(), &mut self.counters);
            }
            cnxn.answer_overdue_pings(now, self.tree.zxid(), &mut self.counters);
            self.ready.push(slot);
        }
    }
}
