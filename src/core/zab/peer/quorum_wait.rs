//! In two cases, a leader pings its followers and orders nothing until a quorum has replied.
//!
//! - Before it proposes a reconfiguration. Otherwise it could count a server that has just lost power. The change could
//!   then never be committed, and the ensemble would have no leader until that server returns.
//! - After a pause of its process, because it may have been replaced. It would have to truncate what it orders now, and
//!   its clients would wait until it has read its tree from disk again.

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
    /// The new members, if the first request changes them.
    config: Option<QuorumVerifier>,
    question: u64,
    until: Instant,
    /// In the order of their arrival.
    pub(super) waiting: VecDeque<OrderingRequest>,
}

impl Peer {
    /// Must be called if the server has had no event for a long time.
    pub(super) fn after_pause(&mut self, now: Instant) {
        let Role::Leading(leading) = &mut self.role else { return };
        if let Leading { leader, state: LeaderState::Ordering(_), full: None, wait: wait @ None, .. } = leading.as_mut()
            && !leader.has_resigned()
        {
            let (question, until) = (leader.need_answer(), now.after_ms(QUORUM_CHECK_TIMEOUT_MS));
            *wait = Some(QuorumWait { config: None, question, until, waiting: VecDeque::new() });
        }
    }

    /// Keeps the request if it changes the members, or if others wait. Otherwise returns it.
    pub(super) fn wait_for_quorum(&mut self, now: Instant, ask: OrderingRequest) -> Option<OrderingRequest> {
        let Role::Leading(leading) = &mut self.role else { return Some(ask) };
        let Leading { leader, state: LeaderState::Ordering(pipeline), full, wait, .. } = leading.as_mut() else {
            return Some(ask);
        };
        if let Some(wait) = wait {
            if wait.waiting.len() < WAITING_MAX {
                wait.waiting.push_back(ask);
            } else {
                self.turn_away(&ask);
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
        if !self.settings.reconfig || full.is_some() || leader.has_resigned() || planted::is(Bug::MembersNotAsked) {
            return Some(ask);
        }
        let Ok(config) = leader.next_config(&request, pipeline.next_zxid(), &leader.heard()) else { return Some(ask) };
        let (question, until) = (leader.need_answer(), now.after_ms(QUORUM_CHECK_TIMEOUT_MS));
        *wait = Some(QuorumWait { config: Some(config), question, until, waiting: VecDeque::from([ask]) });
        None
    }

    /// Orders the waiting requests once enough servers have answered, or when it is too late.
    pub(super) fn end_quorum_wait(&mut self, now: Instant, wall: WallMs) {
        let Role::Leading(leading) = &mut self.role else { return };
        let Leading { leader, wait, .. } = leading.as_mut();
        let Some(QuorumWait { config, question, until, .. }) = wait else { return };
        let answered: BTreeSet<ServerId> = leader.answered_by(*question);
        if !config.as_ref().unwrap_or(leader.view().current()).contains_quorum(&answered) && now < *until {
            return;
        }
        let Some(QuorumWait { config, mut waiting, .. }) = wait.take() else { return };
        if let Some(change) = config.and_then(|_| waiting.pop_front()) {
            self.order_with(now, wall, change, Some(answered));
        }
        if let Role::Leading(leading) = &self.role {
            waiting.retain(|ask| leading.leader.awaits_answer(ask));
        }
        waiting.into_iter().for_each(|ask| self.order(now, wall, ask));
    }
}
