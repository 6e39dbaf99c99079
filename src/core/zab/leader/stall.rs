//! Lets clients of Apache's learners restore their watches before the writes of a stall commit.
//!
//! While a leader is paused or cut off, writes queue up, and its clients move. Their handshakes at Apache's learners
//! wait too. If both ended at once, these clients would miss the events of all queued writes, because Apache's servers
//! replay none. Apache's leader answers handshakes on a shorter path than writes, so its clients usually get them.
//!
//! A later commit is safe: it is the same as a later acknowledgement.

use super::{Leader, Learner};
use crate::proto::quorum::{Packet, PacketKind};
use crate::types::Instant;

/// A handshake counts as queued if it arrives within this time after a stall. Commits then wait as long after it.
const RESTORE_WATCHES_MS: u64 = 40;

#[derive(Default, Debug)]
pub(super) struct Stall {
    /// Until when queued handshakes may arrive.
    handshakes_until: Instant,
    commits_from: Instant,
}

impl Stall {
    pub(super) fn delays_commits(&self, now: Instant) -> bool {
        now < self.commits_from
    }
}

impl Leader {
    /// The state after a packet from `learner`, whose deadline is not renewed yet.
    pub(super) fn stall_after(&self, now: Instant, learner: &Learner, packet: &Packet) -> Stall {
        let Stall { mut handshakes_until, mut commits_from } = self.stall;
        if !self.is_heard(now, learner) && !self.hears_quorum(now) {
            handshakes_until = now.after_ms(RESTORE_WATCHES_MS);
        }
        if now < handshakes_until && packet.kind == PacketKind::Revalidate && !learner.knows_handover {
            commits_from = now.after_ms(RESTORE_WATCHES_MS);
        }
        Stall { handshakes_until, commits_from }
    }
}
