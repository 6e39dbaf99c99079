//! The learner's part of a peer: connects to the leader or an observer master, and runs its [`Learner`].

use super::{Dialing, Following, Peer, RESTORE_RETRY_MS, Renewals, Role};
use crate::planted::{self, Bug};
use crate::request::messages::Unlogged;
use crate::request::replica::Replica;
use crate::types::{Instant, ServerId, WallMs, Zxid};
use crate::zab::effect::{Effect, LearnerLinkId, Mode};
use crate::zab::learner::{self, Learner, State};
use crate::zab::masters::{Master, MasterPort};
use crate::zab::observer_master::ObserverMaster;

const LEADER_LOOKS: &str = "the elected leader has begun another election";

impl Peer {
    /// Connects to the server to learn from, at once or after a pause.
    pub(super) fn dial(&mut self, now: Instant, replica: Box<Replica>, dialing: Dialing) {
        let master = dialing.master;
        let at = (master.pause_ms > 0).then(|| now.after_ms(master.pause_ms));
        if at.is_none() {
            self.output.effects.push(Effect::Dial(master.server, master.port));
        }
        self.role = Role::Dialing(replica, Dialing { at, ..dialing });
    }

    /// Looks for another leader, or another observer master, if this one accepts connections and says nothing.
    pub(super) fn check_first_packet_timeout(&mut self, now: Instant) {
        let Role::Following(following) = &self.role else { return };
        let Following { learner, master, .. } = following.as_ref();
        let leader = learner.leader();
        let is_replaceable = *master == leader && self.view.contains_quorum(&self.others);
        let timeout_ms = self.backoff.first_packet_timeout_ms(leader).min(self.settings.init_ms());
        let master = *master;
        if (is_replaceable || master != leader) && learner.silent_ms(now) > timeout_ms {
            if master == leader {
                self.backoff.note_failed_election(leader);
            }
            self.end_role(&format!("server {master} accepts connections and has said nothing for {timeout_ms} ms"));
        }
    }

    /// Leaves the leader or steps down, unless the role has ended since the report.
    pub(super) fn on_leader_suspected(&mut self, leader: ServerId) {
        if leader == self.settings.id && self.leader().is_some() {
            self.is_after_suspicion = true;
            self.end_role("a quorum has got no heartbeats from this server, and replaces it");
        } else if matches!(&self.role, Role::Following(following) if following.learner.leader() == leader) {
            self.is_after_suspicion = true;
            self.end_role(&format!("a quorum gets no heartbeats from the leader, server {leader}"));
        }
    }

    /// This voter has begun another election. A follower that has not synchronized with it yet gives it up as its
    /// leader, because it may need this server's vote to lead again. A synchronized follower relies on its link.
    pub(super) fn leave_if_leader(&mut self, voter: ServerId) {
        if self.is_observer() {
            return;
        }
        if planted::is(Bug::StoppedLeaderFollowed) {
            return;
        }
        match &mut self.role {
            Role::Dialing(_, dialing) if dialing.leader == voter => dialing.is_obsolete = true,
            Role::Following(it) if it.learner.leader() == voter && !it.learner.is_established() => {
                self.end_role(LEADER_LOOKS);
            }
            _ => {}
        }
    }

    /// Tries other observer masters before it looks for the leader again.
    pub(super) fn on_master_unreachable(&mut self, now: Instant, why: &str) {
        let Role::Dialing(_, dialing) = &self.role else { return };
        let dialing = *dialing;
        if dialing.is_obsolete {
            self.end_role(LEADER_LOOKS);
            return;
        }
        let leader = dialing.leader;
        let port = dialing.master.port;
        if self.succession.expects_back(now, leader) && self.leaving.is_none() {
            let master = Master { server: leader, port, pause_ms: RESTORE_RETRY_MS };
            if let Role::Dialing(replica, _) = std::mem::replace(&mut self.role, Role::Changing) {
                self.dial(now, replica, Dialing { master, ..dialing });
            }
            return;
        }
        if port == MasterPort::Quorum {
            self.backoff.note_failed_election(leader);
        }
        if port == MasterPort::Quorum || self.masters.failed(now, leader) || self.leaving.is_some() {
            self.end_role(why);
            return;
        }
        tracing::info!("No observer master yet: {why}");
        let master = self.masters.next(now, self.view.current(), leader);
        if let Role::Dialing(replica, _) = std::mem::replace(&mut self.role, Role::Changing) {
            self.dial(now, replica, Dialing { master, ..dialing });
        }
    }

    /// A leader that closed the connection before it sent anything may have stopped, so an election is due at once. If
    /// the same leader does that twice, this server waits.
    pub(super) fn on_leader_lost(&mut self, now: Instant, why: &str) {
        let Role::Following(following) = &self.role else { return };
        let rejected_by = following.learner.awaits_epoch().then_some(following.master);
        let retry_at = now.after_ms(learner::REJECTED_BACKOFF_TICKS * self.settings.tick_ms);
        self.backoff.leader_lost(rejected_by, retry_at);
        if following.learner.awaits_history() && self.backoff.history_refused(retry_at) {
            tracing::error!(
                "Cannot follow server {}: it keeps closing the connection, and its log says why. Keep this server's data, \
                 which may be the only copy",
                following.master
            );
        }
        self.end_role(&format!("the connection to the leader was lost: {why}"));
    }

    pub(super) fn on_leader_connected(&mut self, now: Instant, wall: WallMs, link: LearnerLinkId) {
        if matches!(&self.role, Role::Dialing(_, dialing) if dialing.is_obsolete) {
            self.output.effects.push(Effect::Close(link, LEADER_LOOKS.to_owned()));
            self.end_role(LEADER_LOOKS);
            return;
        }
        let (mut replica, Dialing { leader, master, .. }) = match std::mem::replace(&mut self.role, Role::Changing) {
            Role::Dialing(replica, dialing) if self.leaving.is_none() => (replica, dialing),
            role => {
                self.role = role;
                self.output.effects.push(Effect::Close(link, "this server no longer looks for a leader".to_owned()));
                return;
            }
        };
        let mut out = learner::LearnerOutput::default();
        let observer = self.is_observer();
        let last = replica.committed();
        let settings = self.settings;
        let view = self.view.clone();
        let last = if self.integrity.begin_sync(master.server) { None } else { Some(last) };
        let in_doubt = self.abstains();
        let first_session = self.first_session(wall);
        let epochs = self.reserving(first_session);
        let learner = Learner::new(settings, observer, link, leader, view, epochs, last, in_doubt, now, &mut out);
        let local = self.ordering.local_sessions.map(|rules| self.new_local_sessions(rules, first_session));
        replica.begin(first_session, wall, local);
        if master.port == MasterPort::ObserverMaster {
            tracing::info!("Observing new leader sid={}, an observer master", master.server);
        }
        let following = Following {
            learner,
            replica,
            master: master.server,
            observers: None,
            renewals: Renewals::new(first_session),
        };
        self.role = Role::Following(Box::new(following));
        self.apply_learner_output(out);
    }

    pub(super) fn with_learner(
        &mut self,
        link: LearnerLinkId,
        step: impl FnOnce(&mut Learner, &mut State<'_>, &mut learner::LearnerOutput),
    ) {
        let Role::Following(following) = &mut self.role else { return };
        if following.learner.link() != link {
            return;
        }
        // With the list of the last packet, a batch needs only one.
        let mut out = learner::LearnerOutput::default();
        if let Some(Unlogged::Received(log)) = self.output.log.pop_if(|last| matches!(last, Unlogged::Received(_))) {
            out.log = log;
        }
        let mut state = State { replica: &mut following.replica, history: &mut self.history };
        step(&mut following.learner, &mut state, &mut out);
        self.apply_learner_output(out);
    }

    pub(super) fn apply_learner_output(&mut self, out: learner::LearnerOutput) {
        let Role::Following(following) = &mut self.role else { return };
        if !following.learner.is_established() {
            self.times.learning(self.at.0, following.learner.has_epoch());
        }
        let learner::LearnerOutput { effects, log, established, rolled_over, reconfigured, activated, .. } = out;
        let learner::LearnerOutput { appointed, leader_transfer, failed, has_gap, differs, look_again_at, .. } = out;
        let master = following.master;
        if let Some(observers) = &mut following.observers {
            for (zxid, leader) in activated {
                observers.activated(zxid, leader);
            }
            if rolled_over {
                observers.roll_over(following.learner.epoch(), &mut self.output.effects);
            }
        }
        if rolled_over {
            self.output.effects.push(Effect::RolledOver(following.learner.epoch()));
        }
        if let Some((zxid, _)) = log.last() {
            self.appended = *zxid;
            self.output.log.push(Unlogged::Received(log));
        }
        if reconfigured {
            let view = following.learner.view().clone();
            // Before the events below lead to acknowledgements.
            self.configure(view);
        }
        for effect in effects {
            self.emit_for_learner(effect);
        }
        if established {
            self.check_held_clients();
            if failed.is_none() {
                self.begin_serving();
            }
        }
        if let Some(why) = failed {
            self.succession.appoint(appointed);
            self.backoff.delay_until(look_again_at);
            self.integrity.set_gap_of(has_gap.then_some(master));
            self.integrity.note_difference(differs);
            self.end_role(&why);
            return;
        }
        if let Some(transfer) = leader_transfer {
            let why = format!("the leader steps down, with a leader transfer to server {}", transfer.successor);
            self.succession.transfer_received(self.at.0, master, transfer);
            self.end_role(&why);
        }
    }

    fn emit_for_learner(&mut self, effect: Effect) {
        match &effect {
            Effect::SaveEpochs(epochs) => self.epochs = *epochs,
            Effect::Truncate { .. } if self.held_until.is_some() => {
                // Another leader has continued, so reads would be stale. They wait too.
                self.output.effects.push(Effect::Hold(Instant::default()));
            }
            Effect::DropTree => self.check_held_clients(),
            _ => {}
        }
        let effect = match effect {
            Effect::Install(source) if self.integrity.differs() => Effect::InstallAndKeep(source),
            effect => effect,
        };
        self.disk_work.emit(effect, &mut self.output.effects);
    }

    /// The learner is up to date, so the server starts to serve clients, or continues.
    fn begin_serving(&mut self) {
        let Role::Following(following) = &mut self.role else { return };
        self.backoff.leader_found();
        let Following { learner, replica, observers, master, .. } = following.as_mut();
        self.masters.found(learner.leader());
        self.held_until = None;
        self.is_after_suspicion = false;
        self.output.effects.extend(replica.take_backlog().map(Effect::Backfill));
        self.output.effects.extend(replica.serve().map(Box::new).map(Effect::Publish));
        let is_same_leadership = self.lost_leader == Some((learner.leader(), learner.epoch()));
        let proposed = learner.proposed();
        if is_same_leadership && (learner.is_observer() || replica.follows_apache()) {
            replica.close_undecided(&proposed);
        }
        replica.link_changed(*master != learner.leader(), is_same_leadership && replica.follows_apache());
        replica.resend_requests(&proposed);
        replica.set_config(&self.view.current().to_string(), Zxid(self.view.current().version()));
        let mode = if learner.is_observer() { Mode::Observing } else { Mode::Following };
        self.output.effects.push(Effect::Serve(mode, replica.tree().clone(), learner.epoch()));
        self.times.serves(self.at.0, mode);
        if self.settings.observing.masters && mode == Mode::Following {
            *observers = Some(ObserverMaster::new(self.settings, learner.epoch(), self.history.newest()));
            self.output.effects.push(Effect::Listen(MasterPort::ObserverMaster));
        }
        let zxid = replica.committed();
        self.catch_up_from(zxid);
    }
}
