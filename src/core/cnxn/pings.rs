//! Pings behind requests that wait in the buffer of their connection.
//!
//! A client closes a connection on which its ping gets no reply. So while requests wait for long, the server reads on
//! and answers the pings among them. These stay in the buffer, and are skipped when they reach its start.

use bytes::{Buf as _, BytesMut};

use super::state::{Cnxn, Pending};
use super::{Cnxns, Progress};
use crate::planted::{self, Bug};
use crate::proto::client::XID_PING;
use crate::proto::frame::{self, Request};
use crate::proto::op::OpCode;
use crate::types::{CnxnId, Instant};

/// With so many bytes behind the first waiting request, the server stops reading. Later pings wait in the socket.
pub(super) const AHEAD_BYTES_MAX: usize = 256 << 10;
/// Under backpressure, the server looks for pings once a request has waited so long. Before, that would only cost time.
pub(super) const STALLED_MS: u64 = 200;

impl Cnxn {
    /// Whether its oldest request has waited for long.
    fn is_stalled(&self, now: Instant) -> bool {
        self.waits_since().is_some_and(|since| now.since_ms(since) >= STALLED_MS)
    }

    /// Since when its oldest request has waited for the leader or the throttle.
    pub(super) fn waits_since(&self) -> Option<Instant> {
        match self.pending.front() {
            Some(Pending::Write { since, .. } | Pending::Sync { since, .. }) => Some(*since),
            _ => self.throttled,
        }
    }

    /// Removes the first request if it is a ping that has its reply. Returns whether it was one.
    #[inline(always)]
    pub(super) fn skip_answered_ping(&mut self, bytes: &mut BytesMut) -> bool {
        if self.looked_ahead == 0 {
            return false;
        }
        let Some((Some(OpCode::Ping), length)) = first(bytes) else { return false };
        self.looked_ahead -= length;
        bytes.advance(length);
        true
    }

    /// So many bytes have left the buffer. Requests that waited there are no sign of life any more.
    pub(super) fn consumed(&mut self, now: Instant, bytes: usize) {
        if bytes > self.looked_ahead {
            self.heard = now;
        }
        self.looked_ahead = self.looked_ahead.saturating_sub(bytes);
    }
}

impl Cnxns {
    /// The requests in the buffer must wait because of backpressure.
    pub(super) fn pause(&mut self, now: Instant, id: CnxnId, bytes: &[u8]) -> Progress {
        let is_stalled =
            self.get(id).is_some_and(|cnxn| cnxn.is_stalled(now)) && !planted::is(Bug::PingsWaitUnderBackpressure);
        if is_stalled { self.look_ahead(now, id, bytes) } else { Progress::Paused }
    }

    /// Answers the new pings in the buffer. Returns whether to read on.
    pub(super) fn look_ahead(&mut self, now: Instant, id: CnxnId, bytes: &[u8]) -> Progress {
        let cnxn = self.get_mut(id).expect("looked up by the caller");
        let mut pings = 0;
        while let Some((op, length)) = first(&bytes[cnxn.looked_ahead..]) {
            cnxn.heard = now;
            pings += u64::from(op == Some(OpCode::Ping));
            cnxn.looked_ahead += length;
        }
        cnxn.counts.received += pings;
        self.counters.received += pings;
        (0..pings).for_each(|_| self.answer_ping(now, id, XID_PING));
        let first_bytes = first(bytes).map_or(0, |(_, length)| length);
        if bytes.len() - first_bytes < AHEAD_BYTES_MAX { Progress::Need(bytes.len() + 1) } else { Progress::Paused }
    }

    /// Wakes the stalled connections that are not being read, so that they look for pings.
    pub(super) fn wake_stalled(&mut self, now: Instant) {
        let is_due = |cnxn: &&Cnxn| (cnxn.is_held_up || cnxn.in_throttle) && cnxn.is_stalled(now);
        self.ready.extend(self.slots.iter().filter(is_due).map(|cnxn| cnxn.id.slot));
    }
}

/// The operation of the frame at the start of the buffer, if it is known, and the frame's length. `None` if the frame
/// is incomplete.
pub(super) fn first(bytes: &[u8]) -> Option<(Option<OpCode>, usize)> {
    let length = bytes.first_chunk::<4>().filter(|_| frame::is_whole(bytes))?;
    let length = 4 + i32::from_be_bytes(*length) as usize;
    let op = bytes[..length].get(Request::HEAD_BYTES - 4..).and_then(<[u8]>::first_chunk::<4>);
    Some((op.and_then(|op| OpCode::from_wire(i32::from_be_bytes(*op))), length))
}
