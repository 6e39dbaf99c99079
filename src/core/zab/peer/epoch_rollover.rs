//! Epoch rollover: a leader whose zxid counter is exhausted starts the next epoch, without clients noticing. Their
//! requests wait until a quorum follows the new epoch. If some learner does not support this, the leader steps down
//! instead. See `docs/internals/decisions/0006-next-epoch.md`.

use std::collections::VecDeque;

use super::shutdown::DRAIN_TIMEOUT_MS;
use super::{Effect, Instant, LeaderState, Leading, OrderingRequest, Peer, Role, WallMs, leader};
use crate::planted::{self, Bug};

/// Most requests that may wait for the next epoch. With more, the leader steps down, and clients ask the next one.
pub(super) const WAITING_MAX: usize = 1 << 18;

/// Why a role with a full epoch ends, in Apache's words.
const ROLLS_OVER: &str = "zxid lower 32 bits are about to roll over, forcing re-election, and therefore a new epoch";

/// An epoch that takes no more transactions.
pub(super) struct Rollover {
    /// How long a leader that steps down waits for a follower with all transactions.
    until: Instant,
    /// Requests since the epoch was full, in order.
    pub(super) waiting: VecDeque<OrderingRequest>,
}

impl Rollover {
    /// Whether too many requests wait.
    pub(super) fn overflows(&self) -> bool {
        self.waiting.len() > WAITING_MAX
    }
}

impl Peer {
    /// Leaves a full epoch once everything that was accepted in it is committed.
    pub(super) fn end_full_epoch(&mut self, now: Instant) {
        let Role::Leading(leading) = &mut self.role else { return };
        let Leading { leader, state: LeaderState::Ordering(pipeline), full, .. } = leading.as_mut() else { return };
        if leader.is_full() {
            full.get_or_insert_with(|| Rollover { until: now.after_ms(DRAIN_TIMEOUT_MS), waiting: VecDeque::new() });
        }
        let Some(full) = full else { return };
        if self.leaving.is_some() || leader.is_between_epochs() || leader.has_resigned() {
            return;
        }
        if !leader.can_roll_over() {
            let late = now >= full.until;
            self.resign_if_drained(now, late, ROLLS_OVER);
            return;
        }
        // A quorum may have committed transactions that are not in the local log yet. Until they are, this server must
        // not vote with the next epoch.
        let mut is_durable = self.durable >= leader.last_proposed();
        if planted::is(Bug::NextEpochBeforeHistory) {
            is_durable = true;
        }
        if pipeline.has_proposals() || leader.committed() < leader.last_proposed() || !is_durable {
            return;
        }
        // A learner that is about to report its history would have to connect again. With short epochs it might never
        // join.
        if leader.awaits_ack_epoch() && now < full.until {
            return;
        }
        let mut out = leader::LeaderOutput::default();
        leader.roll_over(now, &mut out);
        self.apply_leader_output(now, self.at.1, out);
    }

    /// A quorum follows the next epoch, so the waiting requests are ordered now.
    pub(super) fn order_in_next_epoch(&mut self, now: Instant, wall: WallMs) {
        let Role::Leading(leading) = &mut self.role else { return };
        let Leading { leader, state: LeaderState::Ordering(pipeline), full, .. } = leading.as_mut() else { return };
        let epoch = leader.epoch();
        pipeline.begin_epoch(epoch);
        tracing::info!("The epoch was full: this server now leads epoch {epoch}");
        self.output.effects.push(Effect::RolledOver(epoch));
        let last = pipeline.committed();
        let mut waiting = full.take().map(|full| full.waiting).unwrap_or_default();
        waiting.retain(|request| leader.awaits_reply(request));
        self.catch_up_from(last);
        for request in waiting {
            self.order_admitted(now, wall, request);
        }
    }
}
