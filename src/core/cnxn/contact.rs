//! A shard's contact with a leader that has a quorum, and the early release of clients that are better off at another
//! server. No lock depends on this: an earlier disconnect is always safe.

use super::state::Cnxn;
use crate::types::Instant;

/// A server without a leader or without replies for this long is cut off. A stall of one second must not count.
const CUT_OFF_MS: u64 = 1200;
/// No client is released earlier than this, because a silent leader may still be replaced.
const RELEASE_MS_MIN: u64 = 2000;

#[derive(Clone, Copy, Default)]
pub(super) enum Contact {
    /// The role or the link is new, and has brought no grant yet.
    #[default]
    Joined,
    /// The last grant arrived at this time.
    Confirmed(Instant),
    /// The same, but the link is behind the leader's transactions.
    Lagging(Instant),
    /// The leader was lost at this time. Handshakes wait for the next one.
    Leaderless(Instant),
    /// The server has waited in vain since this time. It refuses handshakes, so that clients try another one.
    CutOff(Instant),
}

impl Contact {
    pub(super) fn is_cut_off(self) -> bool {
        matches!(self, Contact::CutOff(_))
    }

    /// Whether the present leader grants leases.
    pub(super) fn is_confirmed(self) -> bool {
        matches!(self, Contact::Confirmed(_) | Contact::Lagging(_))
    }

    /// A client would leave a frozen server after two thirds of its timeout. It needs the rest to find the quorum.
    pub(super) fn releases(self, now: Instant, cnxn: &Cnxn) -> bool {
        let is_too_long = |since| now.since_ms(since) >= RELEASE_MS_MIN.max(cnxn.timeout_ms() * 2 / 3);
        match self {
            Contact::CutOff(since) => is_too_long(since),
            Contact::Lagging(_) => cnxn.waits_since().is_some_and(is_too_long),
            Contact::Joined | Contact::Confirmed(_) | Contact::Leaderless(_) => false,
        }
    }

    pub(super) fn on_leader_lost(&mut self, now: Instant) {
        if !self.is_cut_off() {
            *self = Contact::Leaderless(now);
        }
    }

    /// `requested_at`: the oldest lease request without a grant. `woke`: the end of this server's last pause.
    pub(super) fn tick(&mut self, now: Instant, requested_at: Option<Instant>, woke: Instant) {
        let silent_since = match *self {
            Contact::Joined => requested_at,
            Contact::Confirmed(at) | Contact::Lagging(at) => requested_at.map(|requested_at| requested_at.max(at)),
            Contact::Leaderless(at) => requested_at.or(Some(at)),
            Contact::CutOff(_) => None,
        };
        if let Some(since) = silent_since.map(|at| at.max(woke)).filter(|at| now.since_ms(*at) >= CUT_OFF_MS) {
            *self = Contact::CutOff(since);
        }
    }
}
