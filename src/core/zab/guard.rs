//! The data guard: a server whose data was lost or replaced elects no leader that lacks acknowledged writes.
//!
//! Zab assumes that a server keeps what it has acknowledged. The guard checks that. It stands in front of the
//! [election], and exchanges a [`Standing`] with each other server: with every vote, and every second.
//!
//! ```text
//! 1 lags               2 was wiped            3 has all writes, and is down
//!   -- vote, standing -->  is new beside a member: in doubt
//!   <-- abstains --------
//!                  ... 3 returns, 1 and 3 elect it, and 2 copies its data
//! ```
//!
//! `rules` decides who may vote, and `problems` what the operator is told. This file keeps the records.
//! `docs/internals/data-guard.md` has the safety argument.

mod problems;
mod rules;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub use self::problems::Problem;
use self::rules::Voting;
use super::election::{self, Avoided, Election, IN_DOUBT_ZXID};
use super::quorum::QuorumVerifier;
use crate::planted::{self, Bug};
use crate::proto::election::{Notification, ServerState};
use crate::proto::standing::{EnsembleId, Position, Standing, Trust};
use crate::types::{Epoch, Instant, ServerId, Zxid};

/// Interval of [`Event::Tick`].
pub const TICK_MS: u64 = 1000;

/// Whose a data directory is.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Identity {
    pub ensemble: EnsembleId,
    /// The member that has last synchronized it.
    pub owner: Option<ServerId>,
    /// The configuration of that member.
    pub members: Option<Arc<QuorumVerifier>>,
    pub trust: Trust,
}

/// What is known to be committed and durable on each member. These are lower bounds, so they need not be durable.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Positions {
    pub own: Position,
    pub others: BTreeMap<ServerId, Position>,
}

/// What to write. At most one is under way, until [`Event::Saved`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Save {
    Identity(Identity),
    Positions(Positions),
}

/// What the server's role and the operator need to know.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Verdict {
    /// The server is in doubt, and must count in no quorum before it has a leader's history.
    pub abstains: bool,
    pub problems: Vec<Problem>,
}

#[derive(Clone, Debug)]
pub enum Event {
    /// An event on its way to the election.
    Election(election::Event),
    /// Comes before the notification that it arrived with.
    Received(ServerId, Box<Standing>),
    /// The last durable transaction that is known to be committed, and whether leaders keep lacking it.
    Tick { committed: Zxid, has_diverged: bool },
    /// The [`Save`] has ended. After a failure, the next tick repeats it.
    Saved { is_written: bool },
}

#[derive(Debug)]
pub enum Effect {
    Election(election::Event),
    /// Send [`Guard::standing_for`] to each connected server.
    Announce,
    Save(Save),
    Report(Verdict),
}

/// What another server has said on its current connection.
#[derive(Clone, Default, Debug)]
struct Heard {
    /// `None` from Apache, and from a server without the guard.
    standing: Option<Standing>,
    /// When that arrived.
    at: Instant,
    /// Its last notification while it looked for a leader.
    vote: Option<Notification>,
    /// Since when it serves under another leader than this server.
    rival_since: Option<Instant>,
}

#[derive(Clone, Debug)]
pub struct Guard {
    me: ServerId,
    /// See [`Standing::process`]. Also the number that this server gives a new ensemble.
    process: u64,
    identity: Identity,
    positions: Positions,
    /// What the disk has of both.
    saved: (Identity, Positions),
    saving: Option<Save>,
    has_save_failed: bool,
    /// The last [`election::Event::Look`], and its time.
    look: Option<(Position, Avoided, Instant)>,
    /// Set while this server serves clients.
    leader: Option<ServerId>,
    /// Whether it has got a leader's history since its start.
    has_synchronized: bool,
    /// Whether it has heard of an ensemble that exists already.
    has_met_member: bool,
    /// Voters that last ran without the guard. Their directories may still have an id.
    unguarded: BTreeSet<ServerId>,
    voting: Voting,
    /// See [`Standing::needs_last_resort`].
    needs_last_resort: bool,
    heard: BTreeMap<ServerId, Heard>,
    /// The ids of the voters in the last election. They outlast the connections.
    candidate_ids: BTreeMap<ServerId, EnsembleId>,
    processes: problems::Processes,
    verdict: Verdict,
}

impl Guard {
    /// `random` must differ between processes.
    pub fn new(me: ServerId, random: u64, identity: Identity, positions: Positions) -> Guard {
        Guard {
            me,
            process: random.max(1),
            saved: (identity.clone(), positions.clone()),
            identity,
            positions,
            saving: None,
            has_save_failed: false,
            look: None,
            leader: None,
            has_synchronized: false,
            has_met_member: false,
            unguarded: BTreeSet::new(),
            voting: Voting::Free,
            needs_last_resort: false,
            heard: BTreeMap::new(),
            candidate_ids: BTreeMap::new(),
            processes: problems::Processes::default(),
            verdict: Verdict::default(),
        }
    }

    pub fn standing_for(&self, peer: ServerId) -> Standing {
        let process_of = |leader| match leader == self.me {
            true => self.process,
            false => self.standing_of(leader).map_or(0, |standing| standing.process),
        };
        Standing {
            process: self.process,
            ensemble: self.saved.0.ensemble.clone(),
            trust: self.identity.trust,
            is_verified: self.has_synchronized || self.is_in_doubt() && self.voting != Voting::Abstains,
            needs_last_resort: self.needs_last_resort,
            position: self.position(),
            committed: self.positions.own,
            leader: self.leader.map(|leader| (leader, process_of(leader))),
            remembered: self.positions.others.get(&peer).copied(),
        }
    }

    /// Forgets what servers have said whose connections have ended.
    pub fn retain_peers(&mut self, is_connected: impl Fn(ServerId) -> bool) {
        self.heard.retain(|peer, _| is_connected(*peer));
    }

    /// Handles an event, and appends the resulting effects.
    pub fn handle(&mut self, now: Instant, event: Event, election: &Election, effects: &mut Vec<Effect>) {
        let (view, before) = (election.view(), self.standing_for(self.me));
        let is_tick = matches!(event, Event::Tick { .. });
        let is_new_peer = matches!(&event, Event::Received(from, _) if self.standing_of(*from).is_none());
        let begins = matches!(event, Event::Election(election::Event::Look { .. }));
        let passed = self.record(now, event, election);
        let is_looking = begins || self.look.is_some() && election.state() == ServerState::Looking;
        let voting_before = self.voting;
        if is_looking {
            self.check_own_data();
            self.voting = self.decide(view);
        }
        self.needs_last_resort =
            is_looking && view.pending().is_some() && self.is_last_resort(view, &self.present(view));
        self.share_identity(election);
        let problems = if is_tick { self.problems(now, view, is_looking) } else { self.verdict.problems.clone() };
        self.report(problems, effects);
        if begins || self.voting != voting_before {
            self.vote(!begins, effects);
        }
        effects.extend(passed.and_then(|event| self.screen(event)).map(Effect::Election));
        self.save(is_tick, effects);
        // A vote carries the standing too.
        if is_tick || is_new_peer || !begins && self.standing_for(self.me) != before {
            effects.push(Effect::Announce);
        }
    }

    /// Updates the records. Returns what the election must get.
    fn record(&mut self, now: Instant, event: Event, election: &Election) -> Option<election::Event> {
        match event {
            Event::Election(election::Event::Look { last_zxid, current_epoch, avoided }) => {
                let position = Position { epoch: Epoch(current_epoch as u32), zxid: last_zxid };
                // A server saves an epoch only after its leader's history.
                if self.look.is_some() && position.epoch > self.position().epoch {
                    self.synchronized(election);
                }
                self.candidate_ids.clear();
                (self.look, self.leader) = (Some((position, avoided, now)), None);
            }
            Event::Election(event) => {
                self.observe(&event, election);
                return Some(event);
            }
            Event::Received(from, standing) => self.on_standing(now, from, *standing, election),
            Event::Tick { committed, has_diverged } => {
                (self.positions.own.zxid, self.has_save_failed) = (committed, false);
                self.positions.others.retain(|id, _| election.view().current().member(*id).is_some());
                if has_diverged && self.leader.is_none() {
                    self.identity.trust = Trust::Diverged;
                }
            }
            Event::Saved { is_written } => match self.saving.take().filter(|_| is_written) {
                Some(Save::Identity(identity)) => self.saved.0 = identity,
                Some(Save::Positions(positions)) => self.saved.1 = positions,
                None => self.has_save_failed = true,
            },
        }
        None
    }

    fn observe(&mut self, event: &election::Event, election: &Election) {
        match event {
            election::Event::Established { epoch } => {
                self.synchronized(election);
                (self.leader, self.positions.own.epoch) = (Some(election.vote().leader), Epoch(*epoch as u32));
            }
            election::Event::Appointed { .. } | election::Event::Succeed { .. } => self.leader = None,
            election::Event::LinkUp(peer) => drop(self.heard.remove(peer)),
            election::Event::Received { from, notification } => {
                let heard = self.heard.entry(*from).or_default();
                if notification.state == ServerState::Looking {
                    heard.vote = Some(notification.clone());
                }
                if heard.standing.is_none() {
                    // Its directory may return without an identity.
                    self.positions.others.remove(from);
                    self.unguarded.extend(Some(*from).filter(|from| election.view().is_voter(*from)));
                    self.has_met_member |= rules::is_of_ensemble(notification.vote.zxid);
                }
            }
            _ => {}
        }
    }

    fn on_standing(&mut self, now: Instant, from: ServerId, standing: Standing, election: &Election) {
        if election.state() == ServerState::Looking && election.view().is_voter(from) {
            self.candidate_ids.insert(from, standing.ensemble.clone());
        }
        if election.view().current().member(from).is_some() {
            self.processes.note(now, from, standing.process);
            if standing.leader.is_some() && standing.ensemble.is_same(&self.identity.ensemble) {
                self.positions.others.insert(from, standing.committed);
            }
        }
        if standing.ensemble.numbers.is_empty() || !self.identity.ensemble.numbers.is_empty() {
            self.unguarded.remove(&from);
        }
        let is_rival = standing.leader.zip(self.leader).is_some_and(|((theirs, _), ours)| theirs != ours);
        let heard = self.heard.entry(from).or_default();
        heard.rival_since = is_rival.then(|| heard.rival_since.unwrap_or(now));
        (heard.standing, heard.at) = (Some(standing), now);
    }

    /// This server has a leader's history, which ends any doubt.
    fn synchronized(&mut self, election: &Election) {
        // A reconfiguration may replace all voters that have the id before this server serves beside them.
        if let Some(id) = self.candidate_ids.get(&election.vote().leader)
            && self.identity.ensemble.numbers.is_empty()
        {
            self.identity.ensemble.merge(id);
        }
        (self.has_synchronized, self.voting) = (true, Voting::Free);
        (self.identity.trust, self.identity.owner) = (Trust::Intact, Some(self.me));
        self.identity.members = Some(Arc::clone(election.view().current()));
    }

    /// Servers under the same leader have one history, so they merge their ids. A leader draws one if a quorum has
    /// none, and no voter may still bring one.
    fn share_identity(&mut self, election: &Election) {
        let (own, view) = (self.standing_for(self.me), election.view());
        let Some((leader, process)) = own.leader else { return };
        self.identity.members = Some(Arc::clone(view.current()));
        let others = self.standings().filter(|(_, other)| process != 0 && other.leader == own.leader);
        let stored: Vec<_> = others.chain([(self.me, &own)]).map(|(id, it)| (id, it.ensemble.clone())).collect();
        let is_quorum = |has: &dyn Fn(&EnsembleId) -> bool| {
            view.contains_quorum(&stored.iter().filter(|(_, it)| has(it)).map(|(id, _)| *id).collect())
        };
        let origin = election.vote().zxid.max(Zxid::ZERO);
        let may_draw = leader == self.me && !self.unguarded.iter().any(|id| view.is_voter(*id));
        let ensemble = &mut self.identity.ensemble;
        stored.iter().for_each(|(_, other)| ensemble.merge(other));
        if ensemble.numbers.is_empty() && may_draw && is_quorum(&|_| true) {
            let is_bound = planted::is(Bug::IdBoundWithoutQuorum);
            *ensemble = EnsembleId { numbers: BTreeSet::from([self.process]), is_bound, origin };
        }
        ensemble.is_bound |= ensemble.numbers.iter().any(|number| is_quorum(&|it| it.numbers.contains(number)));
    }

    /// Begins a round of the election. `repeats`: it also gets the votes again that it has ignored.
    fn vote(&self, repeats: bool, effects: &mut Vec<Effect>) {
        let Some((position, avoided, _)) = self.look.clone() else { return };
        let (last_zxid, floor) = match self.voting {
            Voting::Free => (position.zxid, None),
            Voting::AtLeast(floor) => (position.zxid, Some(floor)),
            Voting::Abstains => (IN_DOUBT_ZXID, None),
        };
        let look = election::Event::Look { last_zxid, current_epoch: position.epoch.0.into(), avoided };
        let votes = self.heard.iter().filter(|_| repeats).filter_map(|(from, heard)| {
            self.screen(election::Event::Received { from: *from, notification: heard.vote.clone()? })
        });
        effects.extend([election::Event::Floor(floor), look].into_iter().chain(votes).map(Effect::Election));
    }

    fn report(&mut self, mut problems: Vec<Problem>, effects: &mut Vec<Effect>) {
        problems.retain(|problem| self.leader.is_none() || !matches!(problem, Problem::Waits { .. }));
        for problem in problems.iter().filter(|problem| !self.verdict.problems.contains(problem)) {
            tracing::warn!("{problem} {}", problem.remedy());
        }
        let verdict = Verdict { abstains: self.voting == Voting::Abstains, problems };
        if verdict != self.verdict {
            self.verdict = verdict.clone();
            effects.push(Effect::Report(verdict));
        }
    }

    /// Saves the identity at once. Positions wait for a tick, unless a member has reached another epoch.
    fn save(&mut self, is_tick: bool, effects: &mut Vec<Effect>) {
        if self.saving.is_some() || self.has_save_failed {
            return;
        }
        let (identity, positions) = &self.saved;
        let epochs = |it: &Positions| it.others.values().map(|position| position.epoch).collect::<Vec<_>>();
        if self.identity != *identity {
            self.saving = Some(Save::Identity(self.identity.clone()));
        } else if self.positions != *positions && (is_tick || epochs(&self.positions) != epochs(positions)) {
            self.saving = Some(Save::Positions(self.positions.clone()));
        }
        effects.extend(self.saving.clone().map(Effect::Save));
    }

    fn position(&self) -> Position {
        self.look.as_ref().map(|(position, ..)| *position).unwrap_or_default()
    }

    fn standing_of(&self, peer: ServerId) -> Option<&Standing> {
        self.heard.get(&peer)?.standing.as_ref()
    }

    fn standings(&self) -> impl Iterator<Item = (ServerId, &Standing)> {
        self.heard.iter().filter_map(|(id, heard)| Some((*id, heard.standing.as_ref()?)))
    }
}
