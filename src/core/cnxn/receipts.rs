//! Finds out which events a client with persistent watches has received, and records that as a
//! [receipt](crate::request::recent_changes::Receipts).
//!
//! A client acknowledges no event. But it closes a connection on which it reads nothing for two thirds of its timeout,
//! and it pings every third. So if it still pings a whole timeout after an earlier ping, and twice in between, it has
//! read something that was sent after the earlier ping. Unless output has piled up, it has all events before that.
//! `docs/internals/protocol.md` has the whole argument.

use super::state::RecentPings;
use super::{Cnxns, pings};
use crate::proto::op::OpCode;
use crate::types::{CnxnId, Instant, SessionId};

/// A ping is remembered only this fraction of the timeout after the previous one, which limits their number.
const SPACING_FRACTION: u64 = 8;
/// More bytes in the socket are a backlog, of which the client may read old parts for a long time.
const UNACKNOWLEDGED_BYTES_MAX: usize = 4096;
/// A proxy may buffer any amount. So a backlog is possible if a client that reads only this fast would have one.
const DRAINED_BYTES_PER_MS: u64 = 16;
/// A shorter backlog does not count.
const BACKLOG_MS_MAX: u64 = 300;

impl Cnxns {
    /// Must be called before [`Cnxns::received`]. `unacknowledged` returns the bytes in the socket, if they are known.
    #[inline]
    pub fn check_backlog(&mut self, id: CnxnId, input: &[u8], unacknowledged: impl FnOnce() -> Option<usize>) {
        if let Some(recent) = self.get_mut(id).and_then(|cnxn| cnxn.pings.as_mut())
            && matches!(pings::first(input), Some((Some(OpCode::Ping), _)))
            && unacknowledged().is_none_or(|bytes| bytes > UNACKNOWLEDGED_BYTES_MAX)
        {
            recent.0.clear();
        }
    }

    /// The driver has taken so many bytes of output.
    #[inline]
    pub(super) fn note_output(&mut self, id: CnxnId, bytes: usize) {
        let now = self.now;
        if let Some(cnxn) = self.get_mut(id).filter(|cnxn| cnxn.pings.is_some()) {
            cnxn.drained_at = cnxn.drained_at.max(now).after_ms((bytes as u64).div_ceil(DRAINED_BYTES_PER_MS));
        }
    }

    /// A ping has arrived, and no earlier request is still unread.
    pub(super) fn note_ping(&mut self, now: Instant, id: CnxnId, session: SessionId) {
        let Some(cnxn) = self.slots.get_mut(id) else { return };
        let is_behind = cnxn.drained_at > now.after_ms(BACKLOG_MS_MAX)
            || cnxn.unsent() > 0
            || !cnxn.pending.is_empty()
            || !cnxn.listings.is_empty();
        let timeout_ms = cnxn.timeout_ms();
        let Some(RecentPings(recent)) = cnxn.pings.as_deref_mut() else { return };
        // After a move, the session may have another client. A read-only server shows uncommitted transactions.
        if is_behind || cnxn.lease.is_last || self.read_only {
            return recent.clear();
        }
        while recent.len() > 2
            && let Some((_, zxid)) = recent.pop_front_if(|(at, _)| now.since_ms(*at) >= timeout_ms)
        {
            self.recent.receipts().issue(session, zxid);
        }
        if recent.back().is_none_or(|(at, _)| now.since_ms(*at) > timeout_ms / SPACING_FRACTION) {
            recent.push_back((now, self.tree.zxid()));
        }
    }
}
