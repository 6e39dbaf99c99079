//! Looks for pings behind requests that wait in the input buffer of their connection.
//!
//! A client closes a connection on which its ping gets no reply. So while requests wait for long, the server reads on,
//! and records the pings among them (`pings.rs`). All frames stay in the buffer until their turn.

use super::deferred_memory::SHORT_REQUEST_BYTES;
use super::state::{Cnxn, Pending, Phase};
use super::wait::Wait;
use super::{Cnxns, Progress};
use crate::proto::frame::{self, Request};
use crate::proto::op::OpCode;
use crate::tree::watch::Slot;
use crate::types::Instant;

/// With so many bytes behind the first waiting request, the server stops reading. Later pings wait in the socket.
/// It stops much earlier if such input has overdrawn the memory for deferred work.
pub(super) const AHEAD_BYTES_MAX: usize = 256 << 10;
/// The same under a rate limit or the throttle. It exceeds the usual buffers of two sockets, where the requests of a
/// dead client would pass for signs of life. Once `Settings::ahead_bytes_max` is used up, the lower limit applies.
pub(super) const LIMITED_AHEAD_BYTES_MAX: usize = 16 << 20;
/// Under backpressure, the server looks for pings once a request has waited so long. Before, that would only cost time.
pub(super) const STALLED_MS: u64 = 200;

impl Cnxn {
    /// Whether its next request waits for a rate limit or the throttle, which may take hours.
    pub(super) fn is_rate_limited(&self) -> bool {
        matches!(self.wait, Some(Wait::RateLimit | Wait::Throttle))
    }

    /// Whether its oldest request has waited for long.
    pub(super) fn is_stalled(&self, now: Instant) -> bool {
        self.waits_since().is_some_and(|since| now.since_ms(since) >= STALLED_MS)
    }

    /// Since when its oldest request has waited for the leader or the throttle.
    pub(super) fn waits_since(&self) -> Option<Instant> {
        match (self.phase, self.pending.front()) {
            (Phase::Handshake(_), _) => Some(self.heard),
            (_, Some(Pending::Write { since, .. } | Pending::Sync { since, .. })) => Some(*since),
            _ => self.throttled_since,
        }
    }

    /// Whether to look for pings under backpressure: all the time during a stall, and otherwise at intervals. A frame
    /// that was looked at is no sign of life later, which closes a connection in the throttle. So there only a stall
    /// counts.
    pub(super) fn must_look_ahead(&self, now: Instant) -> bool {
        let is_paused_long = self.paused_since.is_some_and(|since| now.since_ms(since) >= STALLED_MS);
        self.is_stalled(now) || is_paused_long && self.wait != Some(Wait::Throttle)
    }

    /// A frame of so many bytes has left the buffer. One that waited there is no sign of life any more.
    pub(super) fn consumed(&mut self, now: Instant, bytes: usize) {
        if bytes > self.looked_ahead {
            self.heard = now;
        }
        self.looked_ahead = self.looked_ahead.saturating_sub(bytes);
        self.counts.received += 1;
    }
}

impl Cnxns {
    /// Records the new pings in the buffer, and answers those that are overdue. Returns whether to read on.
    pub(super) fn look_ahead(&mut self, now: Instant, slot: Slot, bytes: &[u8]) -> Progress {
        let cnxn = &mut self.slots[slot];
        let arrived = cnxn.paused_since.take().unwrap_or(now);
        let previous = if cnxn.looked_ahead > 0 { Some(cnxn.ahead_arrived) } else { cnxn.last_pending_since() };
        let since = previous.map_or(arrived, |previous| previous.min(arrived));
        while let Some((op, length)) = first(&bytes[cnxn.looked_ahead..]) {
            if op == Some(OpCode::Ping) {
                cnxn.found_ping(since);
            }
            cnxn.ahead_arrived = arrived;
            cnxn.heard = now;
            cnxn.looked_ahead += length;
            if cnxn.is_rate_limited() {
                self.flow.ahead_bytes += length;
            }
        }
        // A tick may wake all waiting connections for this, so their events stay queued unless a reply must follow.
        if cnxn.has_overdue_ping(now) {
            self.deliver_events_to(slot);
            self.slots[slot].answer_overdue_pings(now, self.tree.zxid(), &mut self.counters);
            self.ready.push(slot);
        }
        let cnxn = &mut self.slots[slot];
        let share = &mut self.limits.read_ahead;
        share.update(self.flow.ahead_bytes);
        let bytes_max = if cnxn.is_rate_limited() && share.total(self.flow.ahead_bytes) < share.limit() {
            LIMITED_AHEAD_BYTES_MAX
        } else if self.limits.deferred.is_overdrawn() {
            SHORT_REQUEST_BYTES
        } else {
            AHEAD_BYTES_MAX
        };
        let ahead_bytes = bytes.len() - first(bytes).map_or(0, |(_, length)| length);
        // A full buffer must drain by half. Otherwise old requests would keep arriving from the socket.
        cnxn.input_is_full = ahead_bytes >= if cnxn.input_is_full { bytes_max / 2 } else { bytes_max };
        if cnxn.input_is_full { Progress::Paused } else { Progress::Need(bytes.len() + 1) }
    }
}

/// The operation of the frame at the start of the buffer, if it is known, and the frame's length. `None` if the frame
/// is incomplete.
pub(super) fn first(bytes: &[u8]) -> Option<(Option<OpCode>, usize)> {
    let length = bytes.first_chunk::<4>()?;
    if !frame::is_whole(bytes) {
        return None;
    }
    let length = 4 + i32::from_be_bytes(*length) as usize;
    let op = bytes[..length].get(Request::HEAD_BYTES - 4..).and_then(<[u8]>::first_chunk::<4>);
    Some((op.and_then(|op| OpCode::from_wire(i32::from_be_bytes(*op))), length))
}
