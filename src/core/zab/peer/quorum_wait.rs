//! Before a leader proposes a reconfiguration, it pings its followers, and orders nothing until a quorum of the new
//! members has replied. Otherwise it could count a server that has just lost power. The change could then never be
//! committed, and the ensemble would have no leader until that server returns.

use std::collections::{BTreeSet, VecDeque};

use super::epoch_rollover::WAITING_MAX;
use super::{Instant, LeaderState, Leading, OrderingRequest, Peer, Role, WallMs};
use crate::planted::{self, Bug};
use crate::proto::op::{OpCode, WriteOp};
use crate::types::ServerId;
use crate::zab::quorum::QuorumVerifier;

/// How long the leader waits for the replies. After that, it continues, and refuses a change like one whose members are
/// not connected.
const QUORUM_CHECK_TIMEOUT_MS: u64 = 1000;

/// Requests that wait for the replies of a quorum.
pub(super) struct QuorumWait {
    /// The members that the first request asks for.
    config: QuorumVerifier,
    check: u64,
    until: Instant,
    /// In the order of their arrival.
    pub(super) waiting: VecDeque<OrderingRequest>,
}

impl Peer {
    /// Keeps the request if it changes the members, or if others wait. Otherwise returns it.
    pub(super) fn wait_for_quorum(&mut self, now: Instant, request: OrderingRequest) -> Option<OrderingRequest> {
        let Role::Leading(leading) = &mut self.role else { return Some(request) };
        let Leading { leader, state: LeaderState::Ordering(pipeline), full, wait, .. } = leading.as_mut() else {
            return Some(request);
        };
        if let Some(wait) = wait {
            wait.waiting.push_back(request);
            if wait.waiting.len() > WAITING_MAX {
                self.end_role("too many requests wait for a quorum");
            }
            return None;
        }
        let OrderingRequest::Writes(writes) = &request else { return Some(request) };
        if writes.first_op() != Some(OpCode::Reconfig) {
            return Some(request);
        }
        let WriteOp::Reconfig(reconfig) = writes.first().op else { return Some(request) };
        let mut must_wait = self.settings.reconfig && full.is_none() && !leader.has_resigned();
        if planted::is(Bug::MembersNotPinged) {
            must_wait = false;
        }
        if !must_wait {
            return Some(request);
        }
        let Ok(config) = leader.next_config(&reconfig, pipeline.next_zxid(), &leader.heard()) else {
            return Some(request);
        };
        let check = leader.require_check();
        let until = now.after_ms(QUORUM_CHECK_TIMEOUT_MS);
        *wait = Some(QuorumWait { config, check, until, waiting: VecDeque::from([request]) });
        None
    }

    /// Orders the waiting requests once enough servers have answered, or when it is too late.
    pub(super) fn end_quorum_wait(&mut self, now: Instant, wall: WallMs) {
        let Role::Leading(leading) = &mut self.role else { return };
        let Leading { leader, wait, .. } = leading.as_mut();
        let Some(QuorumWait { config, check, until, .. }) = wait else { return };
        let confirmed: BTreeSet<ServerId> = leader.confirmed_by(*check);
        if !config.contains_quorum(&confirmed) && now < *until {
            return;
        }
        let Some(QuorumWait { mut waiting, .. }) = wait.take() else { return };
        if let Some(change) = waiting.pop_front() {
            self.order_with(now, wall, change, Some(confirmed));
        }
        if let Role::Leading(leading) = &self.role {
            waiting.retain(|request| leading.leader.awaits_reply(request));
        }
        for request in waiting {
            self.order_admitted(now, wall, request);
        }
    }
}
