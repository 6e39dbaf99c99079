//! Decides which clients are alive: touches their sessions, and closes silent connections.
//!
//! Time for which the server keeps a client waiting does not count against that client. Its pings may be behind
//! requests that the server does not read, and some clients send none while they wait. But a wait for a turn in a rate
//! limit or in the throttle has no bound. There the server reads far ahead, and closes a silent connection: a live
//! client reconnects, and a dead one loses its locks. `docs/failover.md` has the resulting bounds.
//!
//! An excuse is a touch like any other, so the argument for [leases](crate::request::lease) covers it.

use super::close_reason::CloseReason;
use super::state::{Cnxn, Phase};
use super::wait::Wait;
use crate::planted::{self, Bug};
use crate::session::PAUSE_THRESHOLD_MS;
use crate::types::{Instant, SessionId};

#[derive(Default)]
pub(super) struct Liveness {
    /// The last tick. The ordering shard does not know later touches yet.
    ticked: Instant,
    /// When the server last continued after it had been suspended. Silence counts only from then on.
    pub(super) woke: Instant,
}

impl Liveness {
    /// Returns the touches since the last tick.
    pub(super) fn tick<'a>(
        &mut self,
        now: Instant,
        cnxns: impl Iterator<Item = &'a mut Cnxn>,
    ) -> Vec<(SessionId, Instant)> {
        let mut touches = Vec::new();
        for cnxn in cnxns {
            if cnxn.close.is_none() && !cnxn.is_blocked() && cnxn.wait.is_some_and(|wait| is_excused(now, cnxn, wait)) {
                cnxn.excused = now;
            }
            touches.extend(self.unsent_touch(cnxn));
        }
        // Messages that arrived while the server was suspended have not been read yet: see `session`.
        if now.since_ms(self.ticked) >= PAUSE_THRESHOLD_MS {
            self.woke = now;
        }
        self.ticked = now;
        touches
    }

    pub(super) fn unsent_touch(&self, cnxn: &Cnxn) -> Option<(SessionId, Instant)> {
        let touch = match cnxn.phase {
            Phase::New | Phase::Command => return None,
            Phase::Handshake(handshake) => (handshake.resumes?, cnxn.excused),
            Phase::Fencing(session) | Phase::Established(session) => (session, cnxn.alive()),
        };
        Some(touch).filter(|(_, at)| *at >= self.ticked)
    }

    /// The reason to close a connection, if it has timed out.
    pub(super) fn timed_out(&self, now: Instant, cnxn: &Cnxn, sessionless_ms: u64) -> Option<CloseReason> {
        let (since, limit_ms, reason) = timeout(cnxn, sessionless_ms);
        (now.since_ms(since.max(self.woke)) > limit_ms).then_some(reason)
    }
}

/// Whether this wait counts as a sign of life.
fn is_excused(now: Instant, cnxn: &Cnxn, wait: Wait) -> bool {
    let is_excused = match wait {
        Wait::LongReply
        | Wait::Fence
        | Wait::Outstanding
        | Wait::Batch
        | Wait::Leader
        | Wait::Tree
        | Wait::Job
        | Wait::Turn
        | Wait::Memory
        | Wait::Throttle => true,
        // The request itself covers a short wait.
        Wait::Handshake | Wait::Commit => cnxn.is_stalled(now),
        // A dead client's writes may wait for hours. So only a client that cannot be heard is excused, until `timeout`.
        Wait::RateLimit => cnxn.input_is_full,
        Wait::Command | Wait::Output | Wait::Login => false,
    };
    if planted::is(Bug::WaitCountsAsSilence) {
        return wait == Wait::Outstanding;
    }
    if planted::is(Bug::RateLimitExcusesSilence) && wait == Wait::RateLimit {
        return true;
    }
    is_excused
}

/// From when on a connection may stay for how many ms, and why it is closed then.
fn timeout(cnxn: &Cnxn, sessionless_ms: u64) -> (Instant, u64, CloseReason) {
    use Wait::*;
    if cnxn.phase == Phase::New {
        return (cnxn.heard, sessionless_ms, CloseReason::NoSession);
    }
    let timeout = match cnxn.wait {
        Some(Command) => (cnxn.heard, sessionless_ms, CloseReason::NoSession),
        // The client has given up by now, and its next attempt needs a free connection.
        Some(Handshake) => (cnxn.heard, cnxn.timeout_ms(), CloseReason::NoAnswer),
        // After the latest ping of any client, but while a live one still has time to reconnect.
        Some(RateLimit | Throttle) => (cnxn.heard, cnxn.timeout_ms() * 3 / 4, CloseReason::RateLimited),
        None
        | Some(
            LongReply | Output | Login | Fence | Outstanding | Batch | Leader | Tree | Job | Turn | Memory | Commit,
        ) => (cnxn.alive(), cnxn.timeout_ms(), CloseReason::Silent),
    };
    if planted::is(Bug::ThrottleKeepsDeadClient) && cnxn.wait == Some(Throttle) {
        return (cnxn.heard, u64::MAX, CloseReason::Silent);
    }
    timeout
}
