//! Estimates how long the followers would need to replace this leader. If that is longer than the timeout of the
//! [failure detector](crate::zab::detector), a false suspicion would cost more than it is worth.

use std::collections::BTreeSet;

use super::{HandlerStage, Leader, LeaderOutput, LearnerHandler};
use crate::types::{Instant, ServerId};
use crate::zab::effect::Effect;

/// An election and its synchronization take at least so many steps, each with a round trip and a flush.
const STEPS: u64 = 4;
/// The estimate is rounded down to a multiple of this, so that it rarely changes.
const PRECISION_MS: u64 = 200;

impl Leader {
    /// Reports the estimate if it has changed. It is 0 if the followers are no quorum.
    pub(super) fn estimate_election(&mut self, now: Instant, out: &mut LeaderOutput) {
        let followers = self.learners.values().filter(|it| !it.observer && it.stage == HandlerStage::Serving);
        let mut times: Vec<(u64, ServerId)> = followers.map(|it| (it.step_ms(now), it.sid)).collect();
        times.sort_unstable();
        let mut fastest = BTreeSet::new();
        let slowest_needed = times.into_iter().find(|(_, sid)| {
            fastest.insert(*sid);
            self.view.current().contains_quorum(&fastest)
        });
        let election_ms = slowest_needed.map_or(0, |(ms, _)| STEPS * ms / PRECISION_MS * PRECISION_MS);
        if std::mem::replace(&mut self.election_ms, election_ms) != election_ms {
            out.effects.push(Effect::ElectionEstimate(election_ms));
        }
    }
}

impl LearnerHandler {
    /// How long it takes to acknowledge a proposal. A single slow acknowledgement counts only until it arrives.
    fn step_ms(&self, now: Instant) -> u64 {
        let [last, before] = self.ack_ms;
        last.min(before).max(self.unacked.map_or(0, |(_, since)| now.since_ms(since)))
    }
}
