//! Who may vote, and whose votes count.

use std::collections::{BTreeMap, BTreeSet};

use super::Guard;
use crate::planted::{self, Bug};
use crate::proto::election::ServerState;
use crate::proto::standing::{Position, Standing, Trust};
use crate::types::{Epoch, ServerId, Zxid};
use crate::zab::election::{Event, IN_DOUBT_ZXID};
use crate::zab::quorum::{QuorumVerifier, QuorumView};

/// This server's part in an election.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Voting {
    Free,
    /// It elects only a server that has reached this position.
    AtLeast(Position),
    /// It only follows a leader that a quorum of others has elected.
    Abstains,
}

impl Guard {
    /// Whether that server has the data of another ensemble.
    pub fn is_foreign(&self, peer: ServerId) -> bool {
        self.standing_of(peer).is_some_and(|other| are_foreign(other, &self.standing_for(peer)))
    }

    pub(super) fn is_in_doubt(&self) -> bool {
        match self.identity.trust {
            Trust::New => self.has_met_member,
            trust => !trust.is_trusted(),
        }
    }

    /// Compares this server's data with what the others know.
    pub(super) fn check_own_data(&mut self) {
        let own = self.standing_for(self.me);
        if self.standings().any(|(_, other)| !are_foreign(&own, other) && may_have_forgotten(&own, other)) {
            match own.trust {
                Trust::New => self.has_met_member = true,
                _ => self.identity.trust = Trust::Outdated,
            }
        }
    }

    pub(super) fn decide(&self, view: &QuorumView) -> Voting {
        let former = self.former_members(view);
        if !self.is_in_doubt() && former.is_none() {
            return Voting::Free;
        }
        let present = self.present(view);
        if former.is_some_and(|former| former.contains_quorum(&self.absent_of(former, view, &present)))
            || self.is_in_doubt() && !self.is_last_resort(view, &present)
        {
            return Voting::Abstains;
        }
        Voting::AtLeast(self.best_position(view, &present))
    }

    fn best_position(&self, view: &QuorumView, present: &BTreeMap<ServerId, Position>) -> Position {
        let may_lead = |id: ServerId| view.current().is_voter(id) && view.current().weight(id) > 0;
        // A server in doubt is a candidate only as a last resort.
        let candidates = present.iter().filter(|(id, _)| may_lead(**id) && (self.is_in_doubt() || self.trusts(**id)));
        candidates.map(|(_, position)| *position).max().unwrap_or_default()
    }

    /// The former voters that may have writes that no candidate has. Some may be observers now.
    pub(super) fn absent_of(
        &self,
        former: &QuorumVerifier,
        view: &QuorumView,
        present: &BTreeMap<ServerId, Position>,
    ) -> BTreeSet<ServerId> {
        let best = self.best_position(view, present);
        let has_no_more = |id: ServerId| {
            let has_looked = self.heard.get(&id).is_some_and(|heard| heard.vote.is_some());
            let is_covered = self.standing_of(id).is_some_and(|it| it.leader.is_none() && it.position <= best);
            view.current().is_observer(id) && has_looked && is_covered && self.trusts(id) && !self.is_foreign(id)
        };
        former.voters().filter(|id| !present.contains_key(id) && !has_no_more(*id)).collect()
    }

    /// Whether waiting cannot help: all voters are here, with one ensemble's data, and the trusted ones are no quorum.
    pub(super) fn is_last_resort(&self, view: &QuorumView, present: &BTreeMap<ServerId, Position>) -> bool {
        let trusted: BTreeSet<ServerId> = present.keys().copied().filter(|id| self.trusts(*id)).collect();
        // A server without data does not know of a pending configuration.
        let is_asked =
            view.pending().is_none() && self.standings().any(|(id, it)| it.needs_last_resort && trusted.contains(&id));
        if present.len() < view.voters().len() || view.contains_quorum(&trusted) && !is_asked {
            return false;
        }
        let own = self.standing_for(self.me);
        let all: Vec<&Standing> = present.keys().filter_map(|id| self.standing_of(*id)).chain([&own]).collect();
        let known = all.iter().filter(|it| it.ensemble.is_bound && it.trust.is_trusted()).map(|it| it.position).max();
        // Such data may be from anywhere, and would replace the ensemble's.
        let is_intruder = |it: &Standing| {
            let is_unknown = it.trust == Trust::Misplaced || !it.trust.is_trusted() && it.ensemble.numbers.is_empty();
            is_unknown && known.is_some_and(|known| it.position > known)
        };
        // Either a quorum has gone back by an epoch, or the newest data is from a copy of this ensemble.
        let newest = present.values().map(|position| position.epoch).max().unwrap_or_default();
        let has_gone_back = |id: &ServerId| {
            let it = if *id == self.me { Some(&own) } else { self.standing_of(*id) };
            it.is_some_and(|it| it.position.epoch < newest && matches!(it.trust, Trust::Outdated | Trust::Intact))
        };
        if view.contains_quorum(&present.keys().copied().filter(has_gone_back).collect()) {
            return false;
        }
        !all.iter().any(|one| is_intruder(one) || all.iter().any(|other| are_foreign(one, other)))
            && !planted::is(Bug::DoubtNeverEnds)
    }

    /// The voters that have looked for a leader, with the ends of their logs.
    pub(super) fn present(&self, view: &QuorumView) -> BTreeMap<ServerId, Position> {
        let others = self.heard.iter().filter(|(id, _)| !self.is_foreign(**id)).filter_map(|(id, heard)| {
            let vote = heard.vote.as_ref()?.vote;
            let voted = Position { epoch: Epoch(u32::try_from(vote.peer_epoch).unwrap_or(0)), zxid: vote.zxid };
            Some((*id, heard.standing.as_ref().map_or(voted, |standing| standing.position)))
        });
        let all = others.chain([(self.me, self.position())]).filter(|(id, _)| view.is_voter(*id));
        all.map(|(id, position)| (id, if position.zxid < Zxid::ZERO { Position::default() } else { position }))
            .collect()
    }

    fn trusts(&self, id: ServerId) -> bool {
        match self.standing_of(id) {
            _ if id == self.me => !self.is_in_doubt(),
            Some(other) => other.trust.is_trusted() && other.position.zxid != IN_DOUBT_ZXID && !self.suspects(id),
            None => self.heard.get(&id).and_then(|it| it.vote.as_ref()).is_some_and(|it| it.vote.zxid != IN_DOUBT_ZXID),
        }
    }

    /// Whether that server will be in doubt once it has this one's standing.
    fn suspects(&self, peer: ServerId) -> bool {
        self.standing_of(peer).is_some_and(|other| may_have_forgotten(other, &self.standing_for(peer)))
    }

    /// The configuration of the last synchronization, if its quorums have changed without a reconfiguration.
    pub(super) fn former_members(&self, view: &QuorumView) -> Option<&QuorumVerifier> {
        let (former, now) = (self.identity.members.as_deref()?, view.current());
        let weights = |it: &QuorumVerifier| it.voters().map(|id| (id, it.weight(id))).collect::<Vec<_>>();
        let is_edited = !self.has_synchronized && now.version() <= former.version() && weights(now) != weights(former);
        (is_edited && !planted::is(Bug::EditedMembersTrusted)).then_some(former)
    }

    /// Removes the votes that must not count.
    pub(super) fn screen(&self, event: Event) -> Option<Event> {
        let Event::Received { from, mut notification } = event else { return Some(event) };
        if self.is_foreign(from) || self.is_foreign(notification.vote.leader) {
            return Some(Event::Refused(from));
        }
        if self.suspects(from) {
            notification.vote.zxid = (notification.state == ServerState::Looking).then_some(IN_DOUBT_ZXID)?;
        }
        Some(Event::Received { from, notification })
    }
}

/// Whether an ensemble has written this transaction. A standalone server stays in epoch 0.
pub(super) fn is_of_ensemble(zxid: Zxid) -> bool {
    zxid > Zxid::ZERO && zxid.epoch() > 0
}

fn are_foreign(one: &Standing, other: &Standing) -> bool {
    let excludes = |member: &Standing, other: &Standing| {
        // The writes of a standalone server, without which the ensemble has begun.
        let is_left_out = !is_of_ensemble(other.committed.zxid) && other.committed.zxid > member.ensemble.origin;
        member.ensemble.is_bound && (other.ensemble.is_bound || is_left_out)
    };
    !one.ensemble.is_same(&other.ensemble)
        && (excludes(one, other) || excludes(other, one))
        && !planted::is(Bug::ForeignVotesCounted)
}

/// Whether what `other` knows puts `server` in doubt.
fn may_have_forgotten(server: &Standing, other: &Standing) -> bool {
    match server.trust {
        _ if server.is_verified => false,
        Trust::New if other.trust != Trust::New && !planted::is(Bug::WipedServerVotes) => {
            other.ensemble.is_bound || !other.trust.is_trusted() || is_of_ensemble(other.position.zxid)
        }
        // Its memory may be of a copy of this ensemble.
        Trust::Intact if matches!(other.trust, Trust::Misplaced | Trust::Diverged) => false,
        Trust::Intact if !planted::is(Bug::OldVolumeVotes) => other
            .remembered
            .is_some_and(|seen| server.position.has_lost(seen) || !server.ensemble.is_same(&other.ensemble)),
        _ => false,
    }
}
