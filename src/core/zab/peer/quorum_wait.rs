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

/// How long the leader waits for the answers. After that, it continues, and refuses a change like one whose members are
/// not connected.
const QUORUM_CHECK_TIMEOUT_MS: u64 = 1000;

/// Requests that wait for the replies of a quorum.
pub(super) struct QuorumWait {
    /// The members that the first request asks for.
    config: QuorumVerifier,
    question: u64,
    until: Instant,
    /// In the order of their arrival.
    pub(super) waiting: VecDeque<OrderingRequest>,
}

impl Peer {
    /// Keeps the request if it changes the members, or if others wait. Otherwise returns it.
    pub(super) fn wait_for_quorum(&mut self, now: Instant, ask: OrderingRequest) -> Option<OrderingRequest> {
        let Role::Leading(leading) = &mut self.role else { return Some(ask) };
        let Leading { leader, state: LeaderState::Ordering(pipeline), full, wait, .. } = leading.as_mut() else {
            return Some(ask);
        };
        if let Some(wait) = wait {
            wait.waiting.push_back(ask);
            if wait.waiting.len() > WAITING_MAX {
                self.end_role("too many requests wait for a quorum");
            }
            return None;
        }
        let request = match &ask {
            OrderingRequest::Writes(writes) if writes.first_op() == Some(OpCode::Reconfig) => match writes.first().op {
                WriteOp::Reconfig(request) => Some(request),
                _ => None,
            },
            _ => None,
        };
        let Some(request) = request else { return Some(ask) };
        let mut must_wait = self.settings.reconfig && full.is_none() && !leader.has_resigned();
        if planted::is(Bug::MembersNotPinged) {
            must_wait = false;
        }
        if !must_wait {
            return Some(ask);
        }
        let Ok(config) = leader.next_config(&request, pipeline.next_zxid(), &leader.heard()) else { return Some(ask) };
        let question = leader.need_answer();
        let until = now.after_ms(QUORUM_CHECK_TIMEOUT_MS);
        *wait = Some(QuorumWait { config, question, until, waiting: VecDeque::from([ask]) });
        None
    }

    /// Orders the waiting requests once enough servers have answered, or when it is too late.
    pub(super) fn end_quorum_wait(&mut self, now: Instant, wall: WallMs) {
        let Role::Leading(leading) = &mut self.role else { return };
        let Leading { leader, wait, .. } = leading.as_mut();
        let Some(QuorumWait { config, question, until, .. }) = wait else { return };
        let answered: BTreeSet<ServerId> = leader.answered_by(*question);
        if !config.contains_quorum(&answered) && now < *until {
            return;
        }
        let Some(QuorumWait { mut waiting, .. }) = wait.take() else { return };
        if let Some(change) = waiting.pop_front() {
            self.order_with(now, wall, change, Some(answered));
        }
        if let Role::Leading(leading) = &self.role {
            waiting.retain(|ask| leading.leader.awaits_answer(ask));
        }
        for ask in waiting {
            self.order_admitted(now, wall, ask);
        }
    }
}
