//! Pings behind requests that wait in the buffer of their connection.
//!
//! A client closes a connection on which its ping gets no reply. So while requests wait for long, the server reads on
//! and answers the pings among them. These stay in the buffer, and are skipped when they reach its start.

use bytes::{Buf as _, BytesMut};

use super::state::{Cnxn, Pending, Phase};
use super::wait::Wait;
use super::{Cnxns, Counters, Progress};
use crate::proto::client::XID_PING;
use crate::proto::frame::{self, Request};
use crate::proto::op::OpCode;
use crate::tree::watch::Slot;
use crate::types::{Instant, Zxid};

/// With so many bytes behind the first waiting request, the server stops reading. Later pings wait in the socket.
pub(super) const AHEAD_BYTES_MAX: usize = 256 << 10;
/// The same under a rate limit or the throttle. It exceeds the usual buffers of two sockets, where the requests of a
/// dead client would pass for signs of life.
pub(super) const LIMITED_AHEAD_BYTES_MAX: usize = 16 << 20;
/// If the connections of a shard have read so much ahead, the lower limit applies to all.
const SHARD_AHEAD_BYTES_MAX: usize = 64 << 20;
/// Under backpressure, the server looks for pings once a request has waited so long. Before, that would only cost time.
pub(super) const STALLED_MS: u64 = 200;

impl Cnxn {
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

    /// Removes the pings at the start of the buffer that have their reply.
    #[inline(always)]
    pub(super) fn skip_answered_pings(&mut self, bytes: &mut BytesMut) {
        while self.looked_ahead > 0
            && let Some((Some(OpCode::Ping), length)) = first(bytes)
        {
            self.looked_ahead -= length;
            bytes.advance(length);
        }
    }

    /// A frame of so many bytes has left the buffer. One that waited there is no sign of life any more.
    pub(super) fn consumed(&mut self, now: Instant, bytes: usize) {
        if bytes > self.looked_ahead {
            self.heard = now;
        }
        self.looked_ahead = self.looked_ahead.saturating_sub(bytes);
        self.counts.received += 1;
    }

    pub(super) fn answer_ping(&mut self, now: Instant, xid: i32, zxid: Zxid, counters: &mut Counters) {
        self.put_header(XID_PING, zxid, 0, counters);
        counters.ops.add(OpCode::Ping, 1);
        self.counts.answered(OpCode::Ping, xid, zxid, now, now);
    }
}

impl Cnxns {
    /// Answers the new pings in the buffer. Returns whether to read on.
    pub(super) fn look_ahead(&mut self, now: Instant, slot: Slot, bytes: &[u8]) -> Progress {
        let cnxn = &mut self.slots[slot];
        while let Some((op, length)) = first(&bytes[cnxn.looked_ahead..]) {
            cnxn.heard = now;
            cnxn.looked_ahead += length;
            if op == Some(OpCode::Ping) {
                cnxn.counts.received += 1;
                self.counters.received += 1;
                cnxn.answer_ping(now, XID_PING, self.tree.zxid(), &mut self.counters);
                self.ready.push(slot);
            }
        }
        let is_limited = matches!(cnxn.wait, Some(Wait::RateLimit | Wait::Throttle));
        let reads_far = is_limited && self.flow.ahead_bytes < SHARD_AHEAD_BYTES_MAX;
        let bytes_max = if reads_far { LIMITED_AHEAD_BYTES_MAX } else { AHEAD_BYTES_MAX };
        let ahead_bytes = bytes.len() - first(bytes).map_or(0, |(_, length)| length);
        // A full buffer must drain by half. Otherwise old requests would keep arriving from the socket.
        cnxn.input_is_full = ahead_bytes >= if cnxn.input_is_full { bytes_max / 2 } else { bytes_max };
        if cnxn.input_is_full { Progress::Paused } else { Progress::Need(bytes.len() + 1) }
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
