//! The [work](crate::work) that a member leaves to later turns: a leader's deferred requests and expired sessions, and
//! the commits that a learner has not applied yet.

use super::{LeaderState, Leading, Peer, Role};
use crate::request::messages::OrderingRequest;
use crate::request::pipeline::Pipeline;
use crate::types::{Instant, SessionId, WallMs};
use crate::work::Job;

impl Peer {
    /// Whether [`Peer::run_deferred`] or [`Peer::expire_batch`] has work.
    #[inline]
    pub fn has_deferred_work(&self) -> bool {
        match &self.role {
            Role::Leading(leading) => {
                let LeaderState::Ordering(pipeline) = &leading.state else { return false };
                self.leaving.is_none() && (pipeline.has_deferred() || pipeline.has_expired() && leading.takes_writes())
            }
            Role::Following(following) => following.learner.is_behind(),
            _ => false,
        }
    }

    /// Orders deferred requests, or applies commits. A stopping leader leaves its deferred requests to the next one.
    pub fn run_deferred(&mut self, now: Instant, wall: WallMs) {
        self.at = (now, wall);
        if let Role::Following(following) = &self.role {
            let link = following.learner.link();
            self.with_learner(link, |learner, state, out| learner.run_deferred(state, out));
            return;
        }
        while self.leaving.is_none()
            && let Some(request) = self.pipeline_mut().and_then(Pipeline::next_admitted)
        {
            self.order_deferred(now, wall, request);
        }
    }

    /// See [`Pipeline::expire_batch`].
    pub fn expire_batch(&mut self, now: Instant, wall: WallMs) {
        if let Role::Leading(leading) = &mut self.role
            && leading.takes_writes()
            && self.leaving.is_none()
            && let LeaderState::Ordering(pipeline) = &mut leading.state
        {
            self.counts.expired_sessions += pipeline.expire_batch(now, wall, None) as u64;
        }
    }

    /// Whether a global session exists, or its end is not committed yet.
    pub fn has_committed_session(&self, session: SessionId) -> bool {
        match self.pipeline() {
            Some(pipeline) => pipeline.sessions().contains(session),
            None => self.state().is_some_and(|(data_tree, _)| data_tree.sessions().contains_key(&session)),
        }
    }

    /// See [`WorkBudget::take_long_job`](crate::work::WorkBudget::take_long_job).
    pub fn take_long_job(&mut self) -> Option<Job> {
        match &mut self.role {
            Role::Following(following) => following.learner.take_long_job(),
            _ => self.pipeline_mut()?.take_long_job(),
        }
    }

    /// Orders a request of an earlier turn, unless its learner has lost the link meanwhile, and sends it again.
    pub(super) fn order_deferred(&mut self, now: Instant, wall: WallMs, request: OrderingRequest) {
        if matches!(&self.role, Role::Leading(leading) if leading.leader.awaits_reply(&request)) {
            self.order_admitted(now, wall, request);
        }
    }

    #[inline]
    pub(super) fn pipeline_mut(&mut self) -> Option<&mut Pipeline> {
        let Role::Leading(leading) = &mut self.role else { return None };
        let LeaderState::Ordering(pipeline) = &mut leading.state else { return None };
        Some(pipeline)
    }
}

impl Leading {
    /// Whether the leader may make transactions now.
    pub(super) fn takes_writes(&self) -> bool {
        self.full.is_none() && self.wait.is_none() && !self.leader.has_resigned()
    }
}
