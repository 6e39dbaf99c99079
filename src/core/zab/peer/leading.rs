//! The leader's part of a peer: runs its [`Leader`], orders writes, and answers clients.

use std::collections::BTreeSet;

use super::{LeaderState, Leading, OrderingSettings, Peer, Role};
use crate::request::lease;
use crate::request::messages::Unlogged;
use crate::request::pipeline::Pipeline;
use crate::request::replica::PromotedState;
use crate::session::Sessions;
use crate::tree::DataTree;
use crate::types::{Epoch, Instant, ServerId, WallMs, Zxid};
use crate::zab::effect::{Effect, Mode};
use crate::zab::leader::{self, Leader, SyncSources};
use crate::zab::quorum::QuorumView;

/// After an election, a voter that follows the new leader connects to it within this time.
const VOTER_CONNECTS_MS: u64 = 2000;

impl Peer {
    /// A leader that loses its voters before they have acknowledged its history steps down at once. It has lost
    /// those that look again. It has also lost those that are not connected as learners, if they are in `lost` or late.
    pub(super) fn on_voter_looking(&mut self, voter: ServerId, epoch: Option<Epoch>, lost: &BTreeSet<ServerId>) {
        if self.view.is_voter(voter) {
            self.others.insert(voter);
        }
        let Role::Leading(leading) = &mut self.role else { return };
        if let Some(epoch) = epoch {
            leading.leader.note_data_epoch(voter, epoch);
        }
        // Without an observer master, an observer looks for the leader again and again until it connects to this one.
        if self.view.current().is_voter(voter) || !self.settings.observing.masters {
            leading.supporters.remove(&voter);
        }
        let are_late = self.at.0.since_ms(leading.since) >= VOTER_CONNECTS_MS;
        let is_present = |id: &ServerId| *id == self.settings.id || leading.leader.has_learner(*id);
        let remaining = leading.supporters.iter().filter(|id| is_present(id) || !are_late && !lost.contains(id));
        if !leading.leader.is_established()
            && !leading.leader.has_learner(voter)
            && !self.view.contains_quorum(&remaining.copied().collect())
        {
            self.counts.disloyal_voters += 1;
            self.end_role(&format!("server {voter} looks for another leader"));
        }
    }

    pub(super) fn with_leader(
        &mut self,
        now: Instant,
        wall: WallMs,
        step: impl FnOnce(&mut Leader, SyncSources<'_>, &mut leader::LeaderOutput),
    ) {
        let Role::Leading(leading) = &mut self.role else { return };
        let mut out = leader::LeaderOutput::default();
        let stored = self.stored.and_then(|stored| stored.for_learners(self.settings, self.durable));
        let tree = leading.state.visible();
        let snapshot_bytes = tree.approximate_snapshot_bytes();
        let sources =
            SyncSources { history: &self.history, visible: tree.zxid(), digest: tree.digest(), snapshot_bytes, stored };
        step(&mut leading.leader, sources, &mut out);
        self.apply_leader_output(now, wall, out);
    }

    pub(super) fn apply_leader_output(&mut self, now: Instant, wall: WallMs, out: leader::LeaderOutput) {
        let Role::Leading(leading) = &mut self.role else { return };
        let leader::LeaderOutput {
            effects,
            requests,
            replies,
            snapshots,
            diffs,
            established,
            view,
            failed,
            is_contradicted,
        } = out;
        self.output.replies.extend(replies);
        self.counts.snapshots += snapshots.len() as u64;
        if let LeaderState::Ordering(pipeline) = &mut leading.state {
            pipeline.set_serves_3_4(leading.leader.serves_3_4());
        }
        self.counts.diffs += diffs;
        let mut snapshots = snapshots.into_iter().peekable();
        for (place, effect) in effects.into_iter().enumerate() {
            while let Some((_, link)) = snapshots.next_if(|(before, _)| *before == place) {
                let source = leading.state.snapshot();
                self.output.effects.push(Effect::SendSnapshot(link, Box::new(source)));
            }
            if let Effect::SaveEpochs(epochs) = &effect {
                self.epochs = *epochs;
            }
            self.disk_work.emit(effect, &mut self.output.effects);
        }
        if let Some(view) = view {
            self.configure(view);
        }
        if established {
            self.begin_ordering(now, wall);
        }
        if self.leaving.is_none() {
            for request in requests {
                self.order(now, wall, request);
            }
        }
        if let Some(why) = failed {
            self.integrity.note_difference(is_contradicted);
            self.end_role(&why);
        }
    }

    /// A quorum has the history: the server starts to serve clients, or continues.
    pub(super) fn begin_ordering(&mut self, now: Instant, wall: WallMs) {
        let Role::Leading(leading) = &self.role else { return };
        if let LeaderState::Ordering(_) = leading.state {
            self.order_in_next_epoch(now, wall);
            return;
        }
        let first_session = leading.first_session;
        let local = self.ordering.local_sessions.map(|rules| self.new_local_sessions(rules, first_session));
        self.check_held_clients();
        self.held_until = None;
        self.is_after_suspicion = false;
        let Role::Leading(leading) = &mut self.role else { return };
        let LeaderState::Waiting(replica) = &mut leading.state else { return };
        self.integrity.become_authoritative();
        self.backoff.leader_found();
        self.output.effects.extend(replica.take_backlog().map(Effect::Backfill));
        let PromotedState { mut data_tree, missed, replies, requests, local: kept, owners, timeouts_ms } =
            replica.lead();
        self.output.effects.extend(missed.map(Box::new).map(Effect::Publish));
        self.output.replies.extend(replies);
        set_config(&mut data_tree, &self.view, wall);
        let epoch = leading.leader.epoch();
        let last = data_tree.tree().zxid();
        self.output.effects.push(Effect::Serve(Mode::Leading, data_tree.tree().clone(), epoch));
        self.times.serves(now, Mode::Leading);
        let OrderingSettings { rules, containers, digests, grace_ms, .. } = self.ordering;
        let sessions =
            Sessions::new(self.settings.tick_ms, grace_ms, first_session).with_timeout_min(lease::TIMEOUT_MS_MIN);
        let mut pipeline = Pipeline::new(data_tree, sessions, rules, containers, digests, now);
        pipeline.begin_epoch(epoch);
        pipeline.share_proposals();
        pipeline.set_serves_3_4(leading.leader.serves_3_4());
        pipeline.renegotiate(now, timeouts_ms);
        pipeline.inherit_owners(owners);
        if let Some(local) = kept.or(local) {
            pipeline.keep_local_sessions(local);
        }
        for orphan in pipeline.close_orphans(wall) {
            tracing::warn!("{orphan}");
        }
        leading.state = LeaderState::Ordering(Box::new(pipeline));
        self.catch_up_from(last);
        for request in requests {
            self.order(now, wall, request);
        }
    }

    pub(super) fn pump_leading(&mut self, now: Instant) {
        self.end_quorum_wait(now, self.at.1);
        let Role::Leading(leading) = &mut self.role else { return };
        if leading.leader.have_followers_left() {
            self.end_role("a reconfiguration made another server the leader");
            return;
        }
        let Leading { leader, state: LeaderState::Ordering(pipeline), .. } = leading.as_mut() else { return };
        let mut out = leader::LeaderOutput::default();
        pipeline.end_turn();
        for (from, to) in leader.take_transfers() {
            pipeline.transfer_sessions(from, to);
        }
        if pipeline.has_proposals() {
            let proposals = pipeline.take_shared_proposals();
            self.counts.proposals += proposals.spans.len() as u64;
            leader.propose(now, &proposals, &mut out);
            self.output.log.push(Unlogged::Shared(proposals));
        }
        for (behind, reply) in pipeline.take_learner_replies() {
            leader.queue_reply(behind, reply);
        }
        leader.release_replies(leader.committed(), &mut out);
        leader.start_check(&mut out);
        if let Some(zxid) = leader.commit(now, &mut self.history, &mut out) {
            let batch = pipeline.commit(zxid);
            self.counts.commits += batch.as_ref().map_or(0, |batch| batch.results.len() as u64);
            if let Some(batch) = &batch {
                self.times.committed(self.at.1, batch, Mode::Leading);
            }
            self.output.batches.extend(batch);
        }
        leader.assert_invariants();
        assert_eq!(pipeline.head().tree().zxid(), leader.last_proposed(), "the head has exactly the proposals");
        assert!(pipeline.committed() <= leader.committed(), "clients see only what a quorum has");
        assert_eq!(self.history.newest(), leader.committed(), "learners get exactly what is committed");
        self.output.replies.append(&mut pipeline.take_replies());
        self.output.replies.append(&mut out.replies);
        self.output.effects.append(&mut out.effects);
        if let Some(view) = out.view {
            self.configure(view);
        }
    }
}

/// Writes the configuration in force to `/zookeeper/config`.
fn set_config(data_tree: &mut DataTree, view: &QuorumView, wall: WallMs) {
    data_tree.set_config(&view.current().to_string(), Zxid(view.current().version()), wall);
}
