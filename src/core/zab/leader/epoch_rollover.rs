//! Epoch rollover: how a leader continues when its epoch is full, because the zxid counter is exhausted.
//!
//! ```text
//! Broadcast ──full──> saving the next epoch ──NEWLEADER──> NextEpochAcks ──quorum of ACK(epoch, 0)──> Broadcast
//! ```
//!
//! A serving learner has every proposal, so it needs no synchronisation: its promise to follow no older leader also
//! covers the history. A learner that is still being synchronised gets a second NEWLEADER after that. A learner that
//! connects meanwhile takes the usual steps into the next epoch, and does not count towards the quorum, because it may
//! have accepted that epoch from another leader. See `docs/internals/decisions/0006-next-epoch.md`.

use std::collections::BTreeSet;

use super::{HandlerStage, Leader, LeaderOutput, LearnerHandler, Phase, send};
use crate::planted::{self, Bug};
use crate::proto::quorum::{Packet, PacketKind};
use crate::types::{Instant, ServerId};
use crate::zab::effect::{Effect, LearnerLinkId};

impl Leader {
    /// Whether the leader is moving to the next epoch, and proposes nothing.
    pub fn is_between_epochs(&self) -> bool {
        matches!(self.phase, Phase::SavingNext | Phase::NextEpochAcks { .. })
    }

    /// Whether the epoch takes no more transactions.
    pub fn is_full(&self) -> bool {
        let last = self.last_proposed;
        last.epoch() == self.epoch.0 && last.counter() >= self.settings.last_counter
    }

    /// Whether a learner that can change epochs has got LEADERINFO, and has not answered with its history yet.
    pub fn awaits_ack_epoch(&self) -> bool {
        self.learners.values().any(|learner| learner.stage == HandlerStage::Asked && !learner.kind.is_apache())
    }

    /// Whether all serving learners can follow this leader into another epoch. Apache's servers cannot.
    pub fn can_roll_over(&self) -> bool {
        self.learners.values().all(|learner| learner.stage != HandlerStage::Serving || !learner.kind.is_apache())
    }

    /// Leaves an epoch whose transactions are all committed and in the local log, for the next one. No serving learner
    /// has accepted an epoch beyond the current one.
    pub fn roll_over(&mut self, now: Instant, out: &mut LeaderOutput) {
        assert!(self.phase == Phase::Broadcast && self.outstanding.is_empty(), "{:?}", self.phase);
        let cannot = |learner: &LearnerHandler| match learner.stage {
            // Its reply is for the old epoch.
            HandlerStage::Asked | HandlerStage::WaitsForHistory { .. } => true,
            HandlerStage::Syncing => learner.kind.is_apache(),
            _ => false,
        };
        let left: Vec<LearnerLinkId> =
            self.learners.iter().filter(|(_, it)| cannot(it)).map(|(link, _)| *link).collect();
        for link in left {
            self.refuse(link, "the epoch ended before it could follow: it must connect again".to_owned(), out);
        }
        self.epoch = self.epoch.next();
        self.epochs.accepted = self.epoch;
        self.epochs.current = self.epoch;
        self.phase = Phase::SavingNext;
        self.deadline = now.after_ms(self.settings.sync_ms());
        out.effects.push(Effect::SaveEpochs(self.epochs));
    }

    /// The next epoch is durable here.
    pub(super) fn announce_next_epoch(&mut self, now: Instant, out: &mut LeaderOutput) {
        self.phase = Phase::NextEpochAcks { acked: BTreeSet::new() };
        let new_leader = Packet::bare(PacketKind::NewLeader, self.epoch.zxid());
        for (link, learner) in &mut self.learners {
            if learner.is_forwarded_to() {
                learner.synced_to = self.committed;
                send(*link, &new_leader, out);
            }
        }
        self.announce_epoch_to_waiting(out);
        self.on_next_epoch_ack(now, self.settings.id, out);
    }

    /// A serving learner has accepted the next epoch, and has the whole last one on its disk.
    pub(super) fn on_next_epoch_ack(&mut self, now: Instant, sid: ServerId, out: &mut LeaderOutput) {
        let Phase::NextEpochAcks { acked } = &mut self.phase else { return };
        acked.insert(sid);
        let mut has_quorum = self.view.contains_quorum(acked);
        if planted::is(Bug::NextEpochAlone) {
            has_quorum = true;
        }
        if has_quorum {
            self.broadcast(now, out);
        }
    }
}
