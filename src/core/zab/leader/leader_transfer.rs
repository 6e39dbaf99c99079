//! Leader transfer: a leader that shuts down names its successor, so that no election is needed.
//!
//! Apache's servers do not understand the packet HANDOVER: they hold an election.

use std::collections::BTreeSet;

use super::{HandlerStage, Leader, LeaderOutput, LearnerHandler, send};
use crate::proto::quorum::{LeaderTransfer, Packet, PacketKind};
use crate::types::ServerId;

impl Leader {
    /// Whether enough followers understand HANDOVER for one to succeed.
    pub fn may_transfer_leadership(&self) -> bool {
        self.view.contains_quorum(&self.transfer_candidates().map(|learner| learner.sid).collect())
    }

    /// The next leader, if this server stops now: a follower that has everything. There is none while a proposal is
    /// uncommitted, or if the servers that understand HANDOVER are no quorum without this one: the others would start
    /// an election, and the successor would wait for them in vain.
    pub fn successor(&self) -> Option<LeaderTransfer> {
        let changes = self.view.pending().is_some() || self.has_resigned();
        if changes || !self.outstanding.is_empty() || !self.may_transfer_leadership() {
            return None;
        }
        let has_all = |sid: &ServerId| self.acked.get(sid).is_some_and(|acked| *acked >= self.last_proposed);
        let is_electable = |sid: &ServerId| self.view.current().weight(*sid) > 0;
        let supporters: BTreeSet<ServerId> = self.transfer_candidates().map(|learner| learner.sid).collect();
        // The one that an election would choose.
        let successor = supporters.iter().copied().filter(|sid| has_all(sid) && is_electable(sid)).max()?;
        Some(LeaderTransfer { successor, supporters })
    }

    /// A leader transfer to this server itself, for which the others wait instead of voting.
    pub fn own_succession(&self) -> LeaderTransfer {
        let supporters = self.transfer_candidates().map(|learner| learner.sid).chain([self.settings.id]).collect();
        LeaderTransfer { successor: self.settings.id, supporters }
    }

    /// Sends the name of the next leader to all learners that understand HANDOVER. Observers get it too, so that they
    /// need not search.
    pub fn transfer_leadership(&self, transfer: &LeaderTransfer, out: &mut LeaderOutput) {
        let packet = Packet::with(PacketKind::HandOver, self.committed, transfer.encode());
        let serving = self.learners.iter().filter(|(_, learner)| learner.stage == HandlerStage::Serving);
        for (link, _) in serving.filter(|(_, learner)| !learner.kind.is_apache()) {
            send(*link, &packet, out);
        }
    }

    /// Whether any serving learner is an Apache server.
    pub fn serves_apache(&self) -> bool {
        self.apache_learners().next().is_some()
    }

    /// Whether all Apache followers have every proposal in their logs.
    pub fn apache_has_all(&self) -> bool {
        self.apache_learners().all(|learner| learner.unacked.is_none())
    }

    fn apache_learners(&self) -> impl Iterator<Item = &LearnerHandler> {
        self.learners.values().filter(|learner| learner.stage == HandlerStage::Serving && learner.kind.is_apache())
    }

    /// Participants that understand HANDOVER.
    fn transfer_candidates(&self) -> impl Iterator<Item = &LearnerHandler> {
        let is_candidate = |learner: &&LearnerHandler| {
            learner.stage == HandlerStage::Serving
                && !learner.kind.is_apache()
                && self.view.current().is_voter(learner.sid)
        };
        self.learners.values().filter(is_candidate)
    }
}
