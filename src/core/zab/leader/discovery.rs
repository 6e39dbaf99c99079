//! Discovery: a leader chooses its epoch, which must be later than any that a quorum has accepted.

use std::collections::BTreeSet;

use super::{HandlerStage, Leader, LeaderOutput, Phase, SyncSources, send};
use crate::jute::Write as _;
use crate::planted::{self, Bug};
use crate::proto::quorum::{self, LearnerInfo, LearnerInfoError, Packet, PacketKind, PeerKind};
use crate::types::{Epoch, Instant, ServerId, Zxid};
use crate::zab::effect::{Effect, LearnerLinkId, Reason};

/// How far the accepted epoch of a learner may be ahead of the leader's, and of any that a restore begins. A leader
/// moves beyond the highest accepted epoch, so a corrupt file on one server could otherwise use up all epochs.
const EPOCHS_AHEAD_MAX: u32 = 1 << 20;

impl Leader {
    /// Members that stay out because their data is of a later epoch than this leader's, or of another history.
    pub fn diverged_members(&self) -> BTreeSet<ServerId> {
        let newer = self.diverged.epochs_of_data.iter().filter(|(_, epoch)| **epoch > self.epoch).map(|(sid, _)| *sid);
        let stays_out = |sid: &ServerId| self.learners().iter().all(|(learner, _)| learner != sid);
        newer.chain(self.diverged.foreign_histories.keys().copied()).filter(stays_out).collect()
    }

    /// Refuses a new learner with a transaction of this epoch that this leader has not proposed. An epoch has one
    /// leader, so a quorum has lost its data and used the epoch again. A TRUNC would destroy what may be the only copy.
    fn check_history(&mut self, sid: ServerId, last: Zxid) -> Result<(), Reason> {
        let is_known = self.diverged.foreign_histories.remove(&sid) == Some(last);
        let is_foreign = last.epoch() == self.epoch.0 && last.counter() > 0 && last > self.last_proposed;
        // A server that has acknowledged this leader's history has no other one to lose.
        if !is_known && (!is_foreign || self.acked.contains_key(&sid)) {
            return Ok(());
        }
        if self.view.current().member(sid).is_some() {
            self.diverged.foreign_histories.insert(sid, last);
        }
        if !is_known {
            tracing::error!(
                "Server {sid} has data up to {last}, which this leader has not written. If the other servers have lost \
                 their data, server {sid} may have the only copy. It stays out, and its data is unchanged. Stop it now, and \
                 copy its data directories. Then see \"A server stays out\" in \
                 docs/troubleshooting.md"
            );
        }
        Err(format!("its transaction {last} is of another history"))
    }

    pub(super) fn on_learner_info(
        &mut self,
        now: Instant,
        link: LearnerLinkId,
        packet: &Packet,
        out: &mut LeaderOutput,
    ) -> Result<(), Reason> {
        let info = LearnerInfo::decode(packet.data.as_deref().unwrap_or_default());
        if let Err(error @ LearnerInfoError::OldRelease { .. }) = &info {
            tracing::warn!("{error}");
        }
        let info = info.map_err(|error| error.to_string())?;
        self.check_learner_info(&info)?;
        let sid = ServerId(info.sid);
        if !info.kind.is_apache() {
            self.admit_process(now, sid, info.process)?;
        }
        let observer = packet.kind == PacketKind::ObserverInfo;
        // The same server has connected again, so its old connection is obsolete.
        let old: Vec<LearnerLinkId> =
            self.learners.iter().filter(|(_, old)| old.sid == sid).map(|(link, _)| *link).collect();
        for old in old {
            self.refuse(old, "the same server has connected again".to_owned(), out);
        }
        self.register_learner(link, &info, observer);
        let accepted = Epoch(packet.zxid.epoch());
        let plausible = self.epoch.max(Epoch::CLOCK_MAX);
        if accepted >= Epoch::MAX || accepted.0.saturating_sub(plausible.0) > EPOCHS_AHEAD_MAX {
            let mine = self.epoch;
            return Err(format!(
                "its accepted epoch {accepted} is too far ahead of {mine}: check its file acceptedEpoch"
            ));
        }
        let counts = self.counts(sid, observer);
        match &mut self.phase {
            Phase::Discovery { heard } => {
                let mut is_taken = accepted >= self.epoch;
                if planted::is(Bug::EpochReused) {
                    is_taken = false;
                }
                if is_taken {
                    self.epoch = accepted.next();
                }
                if counts {
                    heard.insert(sid);
                }
                self.end_discovery_with_quorum(out);
            }
            Phase::SavingNext => {}
            Phase::Broadcast
                if accepted > self.epoch
                    && self.view.current().member(sid).is_some()
                    && (!observer || info.kind.is_apache()) =>
            {
                self.on_later_epoch(link, sid, accepted, out);
            }
            _ => self.announce_epoch(link, out),
        }
        Ok(())
    }

    fn register_learner(&mut self, link: LearnerLinkId, info: &LearnerInfo, observer: bool) {
        let sid = ServerId(info.sid);
        let learner = self.learner(link);
        learner.sid = sid;
        learner.observer = observer;
        learner.stage = HandlerStage::WaitsForEpoch;
        learner.kind = info.kind;
        learner.knows_batches = info.knows_batches;
        self.note_keeper(sid, info.kind);
        self.note_release(sid, info.kind == PeerKind::Apache3_4);
    }

    fn check_learner_info(&self, info: &LearnerInfo) -> Result<(), Reason> {
        if info.protocol_version < quorum::PROTOCOL_VERSION {
            return Err(format!("its protocol version {:x} is too old", info.protocol_version));
        }
        if self.has_resigned() {
            return Err("another server takes over".to_owned());
        }
        if info.config_version > self.view.current().version() {
            return Err(format!("it has a newer configuration, version {:x}", info.config_version));
        }
        let sid = ServerId(info.sid);
        if sid == ServerId::NOBODY {
            return Err("it sent no server id".to_owned());
        }
        if sid == self.settings.id {
            // Its acknowledgements would count as this server's own.
            return Err("it has the same id as this server: is myid the same on two servers?".to_owned());
        }
        Ok(())
    }

    /// A member has accepted a later epoch than that of this established leader.
    fn on_later_epoch(&mut self, link: LearnerLinkId, sid: ServerId, accepted: Epoch, out: &mut LeaderOutput) {
        let Some(current) = self.diverged.epochs_of_data.get(&sid).filter(|current| **current > self.epoch) else {
            self.accept_later_epoch(accepted, sid, out);
            return;
        };
        tracing::error!(
            "Server {sid} has data of epoch {current}, and this leader is in epoch {}. If the other servers have lost \
             their data, server {sid} may have the only copy. It stays out, and its data is unchanged. Stop it now, \
             and copy its data directories. Then see \"A server stays out\" in docs/troubleshooting.md",
            self.epoch
        );
        self.announce_epoch(link, out);
    }

    /// A member of the ensemble has accepted an epoch beyond this one, so it must not follow this leader. Either it was
    /// the only one to accept the epoch of an election that failed, or its file is damaged; both look the same. So this
    /// leader starts an election, and first accepts that epoch itself. If the next leader's quorum does not know the
    /// epoch either, that leader does the same, until every quorum includes a server that has accepted it. An Apache
    /// server stays out of the ensemble in this case.
    ///
    /// A server whose *data* is of a later epoch is another case. Before data gets an epoch, a quorum accepts it, so an
    /// established leader of this ensemble would have a later one.
    fn accept_later_epoch(&mut self, accepted: Epoch, sid: ServerId, out: &mut LeaderOutput) {
        self.epochs.accepted = accepted;
        out.effects.push(Effect::SaveEpochs(self.epochs));
        let epoch = self.epoch;
        out.failed =
            Some(format!("server {sid} has already accepted epoch {accepted}, later than this leader's epoch {epoch}"));
    }

    pub(super) fn end_discovery_with_quorum(&mut self, out: &mut LeaderOutput) {
        let Phase::Discovery { heard } = &self.phase else { return };
        if self.view.contains_quorum(heard) {
            self.phase = Phase::EpochAcks { acked: BTreeSet::new() };
            self.epochs.accepted = self.epoch;
            out.effects.push(Effect::SaveEpochs(self.epochs));
            self.announce_epoch_to_waiting(out);
        }
    }

    pub(super) fn announce_epoch_to_waiting(&mut self, out: &mut LeaderOutput) {
        let waiting: Vec<LearnerLinkId> = self.at_stage(|stage| stage == HandlerStage::WaitsForEpoch).collect();
        for link in waiting {
            self.announce_epoch(link, out);
        }
    }

    fn announce_epoch(&mut self, link: LearnerLinkId, out: &mut LeaderOutput) {
        let mut version = Vec::with_capacity(4);
        version.put_int(quorum::PROTOCOL_VERSION);
        send(link, &Packet::with(PacketKind::LeaderInfo, self.epoch.zxid(), version), out);
        self.learner(link).stage = HandlerStage::Asked;
    }

    pub(super) fn on_ack_epoch(
        &mut self,
        now: Instant,
        link: LearnerLinkId,
        packet: &Packet,
        sources: SyncSources<'_>,
        out: &mut LeaderOutput,
    ) -> Result<(), Reason> {
        let data = packet.data.as_deref().and_then(|data| data.first_chunk::<4>());
        let current = i32::from_be_bytes(*data.ok_or("its ACKEPOCH has no epoch")?);
        let last = packet.zxid;
        // -1 means that the learner already follows this epoch, and does not count.
        let acks = current != -1 && last != Zxid(-1);
        // Once a quorum has accepted the epoch, transactions that only this learner has were never committed: TRUNC
        // removes them.
        let is_undecided = matches!(self.phase, Phase::EpochAcks { .. });
        let mut is_ahead = (Epoch(current as u32), last) > self.started_with;
        if planted::is(Bug::VoteIgnoresLog) {
            is_ahead = false;
        }
        if acks && is_undecided && is_ahead {
            let (epoch, zxid) = self.started_with;
            return Err(format!("follower is ahead of the leader: epoch {current:x}, {last}; mine {epoch}, {zxid}"));
        }
        let learner = self.learner(link);
        let sid = learner.sid;
        let observer = learner.observer;
        self.check_history(sid, last)?;
        self.learner(link).stage = HandlerStage::WaitsForHistory { last };
        let counts = self.counts(sid, observer);
        match &mut self.phase {
            Phase::EpochAcks { acked } => {
                if acks && counts {
                    acked.insert(sid);
                }
                self.end_epoch_acks_with_quorum(now, sources, out);
                self.give_up_if_quorum_is_impossible(out);
            }
            Phase::Discovery { .. } | Phase::SavingNext => {
                unreachable!("the epoch is not announced yet")
            }
            _ => self.synchronize(now, link, sources, out),
        }
        Ok(())
    }

    /// A learner counts at most with its first ACKEPOCH of an epoch. That one is lost if it restarts at the wrong
    /// moment. If no quorum is left without such learners, only a later epoch helps.
    fn give_up_if_quorum_is_impossible(&self, out: &mut LeaderOutput) {
        let Phase::EpochAcks { acked } = &self.phase else { return };
        let replied = self.learners.values().filter(|it| matches!(it.stage, HandlerStage::WaitsForHistory { .. }));
        let abstaining: BTreeSet<ServerId> = replied.map(|it| it.sid).filter(|sid| !acked.contains(sid)).collect();
        if !self.view.contains_quorum(&(&self.view.voters() - &abstaining)) {
            out.failed = Some(format!("too many servers abstain from acknowledging epoch {}", self.epoch));
        }
    }

    /// Whether the epoch can only be established with a server that has not connected.
    pub(super) fn waits_for_absent_voters(&self) -> bool {
        match &self.phase {
            Phase::Discovery { .. } => true,
            Phase::EpochAcks { acked } => {
                let silent =
                    self.learners.values().filter(|it| !matches!(it.stage, HandlerStage::WaitsForHistory { .. }));
                let mut possible = acked.clone();
                possible.extend(silent.map(|it| it.sid));
                possible.insert(self.settings.id);
                !self.view.contains_quorum(&possible)
            }
            _ => false,
        }
    }

    pub(super) fn end_epoch_acks_with_quorum(
        &mut self,
        now: Instant,
        sources: SyncSources<'_>,
        out: &mut LeaderOutput,
    ) {
        let Phase::EpochAcks { acked } = &self.phase else { return };
        // This needs a quorum of the pending configuration too. That quorum may have committed transactions with an
        // earlier leader which had the pending configuration in force, and must not follow that leader any more.
        // Apache's leader asks only the old configuration here, but commits with both.
        if self.view.contains_quorum(acked) && acked.contains(&self.settings.id) {
            self.phase = Phase::NewLeaderAcks;
            self.deadline = now.after_ms(self.settings.init_ms());
            self.epochs.current = self.epoch;
            out.effects.push(Effect::SaveEpochs(self.epochs));
            let waiting: Vec<LearnerLinkId> =
                self.at_stage(|stage| matches!(stage, HandlerStage::WaitsForHistory { .. })).collect();
            for link in waiting {
                self.synchronize(now, link, sources, out);
            }
        }
    }
}
