//! Grants [session leases](crate::request::lease), each after a [leadership check](super::leadership_check) that began
//! after its request.

use std::collections::{BTreeMap, BTreeSet};

use super::{Leader, LeaderOutput, send};
use crate::planted::{self, Bug};
use crate::proto::quorum::lease::{self, Token};
use crate::request::lease::{Grantor, LeaseGrant, LeaseRequest};
use crate::request::messages::{OrderingReply, OrderingRequest};
use crate::types::{Instant, SessionId};
use crate::zab::effect::{Effect, LearnerLinkId};

/// Requests by the leadership check that they wait for. Those are the open checks and the next one.
#[derive(Default, Debug)]
pub(super) struct LeaseRequests(BTreeMap<u64, Requesters>);

#[derive(Default, Debug)]
struct Requesters {
    /// The last request of each client shard of this server.
    shards: BTreeMap<u16, Instant>,
    /// The number of requests of each learner, and the token of the last one.
    learners: BTreeMap<LearnerLinkId, (usize, Token)>,
}

impl LeaseRequests {
    pub(super) fn checks(&self) -> impl Iterator<Item = u64> {
        self.0.keys().copied()
    }
}

impl Leader {
    /// A client shard of this server requests a lease.
    pub fn request_lease(&mut self, LeaseRequest { shard, at }: LeaseRequest) {
        self.next_requesters().shards.insert(shard, at);
    }

    /// Apache's leader collects touches twice a tick. One that is reported earlier counts from that time, so that its
    /// session does not expire sooner than with Apache.
    pub(super) fn on_touches(
        &mut self,
        now: Instant,
        link: LearnerLinkId,
        touches: Vec<(SessionId, i32)>,
        out: &mut LeaderOutput,
    ) {
        let due = std::mem::replace(&mut self.learner(link).reported, now).after_ms(self.settings.tick_ms / 2);
        let mut has_touches = !touches.is_empty();
        if planted::is(Bug::TouchesLost) {
            has_touches = false;
        }
        if has_touches {
            out.requests.push(OrderingRequest::TouchedAtLearner(now.max(due), touches));
        }
    }

    /// A learner requests a lease for the touches that it has reported.
    pub(super) fn on_lease_request(&mut self, link: LearnerLinkId, token: Token, out: &mut LeaderOutput) {
        // The request proves as much about its sender as the reply to a PING.
        let me = self.settings.id;
        let learner = &self.learners[&link];
        let mut is_quorum = !learner.observer && self.view.contains_quorum(&BTreeSet::from([me, learner.sid]));
        if planted::is(Bug::LeaseWithoutQuorum) {
            is_quorum = true;
        }
        if is_quorum {
            self.send_grants(link, 1, token, out);
            return;
        }
        let (count, last) = self.next_requesters().learners.entry(link).or_default();
        *count += 1;
        *last = token;
    }

    /// Grants the requests that waited for this check or an earlier one.
    pub(super) fn grant_leases(&mut self, confirmed: u64, out: &mut LeaderOutput) {
        while let Some(first) = self.leases.0.first_entry().filter(|first| *first.key() <= confirmed) {
            let Requesters { shards, learners } = first.remove();
            let grant = |(shard, at)| LeaseGrant {
                request: LeaseRequest { shard, at },
                grantor: Grantor::Quorum,
                is_lagging: false,
            };
            out.replies.extend(shards.into_iter().map(grant).map(OrderingReply::Lease));
            for (link, (count, last)) in learners {
                self.send_grants(link, count, last, out);
            }
        }
    }

    /// Replies to so many requests of a learner. The last grant also takes the way that no transaction takes.
    fn send_grants(&self, link: LearnerLinkId, count: usize, token: Token, out: &mut LeaderOutput) {
        let Some(learner) = self.learners.get(&link) else { return };
        for _ in 0..count {
            send(link, &lease::reply(true), out);
        }

        out.effects.push(Effect::SendGrant(learner.sid, token));
        if learner.pings.is_lagging() {
            out.effects.push(Effect::RelayGrant(learner.sid, token));
        }
    }

    fn next_requesters(&mut self) -> &mut Requesters {
        let check = self.require_check();
        self.leases.0.entry(check).or_default()
    }
}
