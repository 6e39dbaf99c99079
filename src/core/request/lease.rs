//! Session leases: in an ensemble, a client's connection is closed before any leader can expire its session.
//!
//! ```text
//! client shard ──touches, LeaseRequest──> ordering shard ──REVALIDATE of session 0──> leader ──PING──> quorum
//!              <──────LeaseGrant────────                <───────────valid───────────
//! ```
//!
//! A grant proves two things about the time of its request: the leader has received all earlier touches, and no later
//! leader had begun. This leader counts a session's timeout from its last touch, and a later one from its own
//! beginning. So neither expires the session within a timeout after a touch that a grant covers.
//!
//! `cnxn::leases` enforces the leases, `zab::peer::leases` forwards the requests, and `zab::leader::leases` grants
//! them. `docs/internals/protocol.md` has the whole argument.

use crate::types::Instant;

/// A shorter session timeout counts as this one, both for its lease and for its expiry. A lease must outlast a tick of
/// the client shard and two round trips.
pub const TIMEOUT_MS_MIN: u64 = 1000;
/// A lease is shorter than the timeout by this fraction, for clock drift and for the client to notice the disconnect.
const MARGIN_FRACTION: u64 = 20;

/// A client shard asks for the confirmation of all touches that it has sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaseRequest {
    pub shard: u16,
    pub at: Instant,
}

/// Confirms a request, and the earlier ones of its shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaseGrant {
    pub request: LeaseRequest,
    pub grantor: Grantor,
    /// This server's link is behind the leader's transactions, so another server may answer writes sooner.
    pub is_lagging: bool,
}

/// The kind of leader that has confirmed the touches.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Grantor {
    /// It has checked with a quorum that it still leads.
    #[default]
    Quorum,
    /// The leader or the observer master does not know leases. It has only replied, and gets touches only twice a tick.
    Legacy {
        tick_ms: u64,
        /// At the time of its reply, it may have been without a quorum for this long.
        doubt_ms: u64,
    },
}

impl Grantor {
    /// How long a lease lasts after a touch, in ms.
    pub fn lease_ms(self, timeout_ms: u64) -> u64 {
        let timeout_ms = match self {
            Grantor::Quorum => timeout_ms,
            Grantor::Legacy { tick_ms, .. } => timeout_ms.max(2 * tick_ms),
        };
        let timeout_ms = timeout_ms.max(TIMEOUT_MS_MIN);
        timeout_ms - timeout_ms / MARGIN_FRACTION
    }
}
