//! Admits requests to the order while the [budget](crate::work) of the turn lasts. The others wait for a later turn, in
//! the order of their arrival. So a burst of large writes delays no read, flush or heartbeat.
//!
//! A write that creates a quota also waits until its subtree is counted, and so do all requests behind it.
//!
//! Touches never wait. Otherwise a live session could expire, or a lease be granted for a touch that is not recorded.

use std::collections::VecDeque;

use super::Pipeline;
use crate::proto::client::perms;
use crate::proto::op::WriteOp;
use crate::request::messages::OrderingRequest;
use crate::tree::PREFETCH_BATCH;
use crate::work::Job;

/// With more waiting requests, the oldest is ordered regardless of the budget. The limits for outstanding requests of
/// all servers usually keep them far below this.
const WAITING_MAX: usize = 1 << 18;

/// The requests that wait for a later turn.
#[derive(Default)]
pub(super) struct DeferredRequests {
    requests: VecDeque<OrderingRequest>,
    /// So many at the front have had their znodes prefetched.
    prefetched: usize,
    /// Whether the first one waits for the counts of a quota. Any transaction would start the count again.
    pub(super) is_counting: bool,
}

impl Pipeline {
    /// Whether a request may be ordered now. Otherwise it must go to [`Pipeline::defer`].
    #[inline]
    pub fn admits(&mut self, request: &mut OrderingRequest) -> bool {
        let has_turn = self.deferred.requests.is_empty() && !self.work.is_spent();
        match request {
            OrderingRequest::Writes(writes) => has_turn && !writes.creates_in_quotas(),
            request => has_turn || request.cnxn().is_none(),
        }
    }

    /// Keeps a request for a later turn. Returns the oldest one if too many wait, which must then be ordered now.
    pub fn defer(&mut self, request: OrderingRequest) -> Option<OrderingRequest> {
        self.deferred.requests.push_back(request);
        if self.deferred.requests.len() <= WAITING_MAX {
            return None;
        }
        self.deferred.is_counting = false;
        self.deferred.requests.pop_front()
    }

    /// Puts requests that were admitted before, and could not be ordered, in front of all others.
    pub fn requeue(&mut self, mut requests: VecDeque<OrderingRequest>) {
        requests.append(&mut self.deferred.requests);
        self.deferred = DeferredRequests { requests, ..DeferredRequests::default() };
    }

    pub fn has_deferred(&self) -> bool {
        !self.deferred.requests.is_empty()
    }

    /// Whether the next transaction waits for the counts of a new quota.
    pub fn is_counting(&self) -> bool {
        self.deferred.is_counting
    }

    /// The oldest waiting request, if it may be ordered now.
    pub fn next_admitted(&mut self) -> Option<OrderingRequest> {
        if self.work.is_spent() || !self.count_for_first() {
            return None;
        }
        if self.deferred.prefetched == 0 {
            self.prefetch(self.deferred.requests.iter().take(PREFETCH_BATCH));
            self.deferred.prefetched = self.deferred.requests.len().min(PREFETCH_BATCH);
        }
        let request = self.deferred.requests.pop_front()?;
        self.deferred.prefetched -= 1;
        Some(request)
    }

    /// Removes all waiting requests, because the role ends.
    pub fn take_deferred(&mut self) -> VecDeque<OrderingRequest> {
        std::mem::take(&mut self.deferred).requests
    }

    /// Gives the next turn its budget.
    #[inline]
    pub fn end_turn(&mut self) {
        self.work.renew();
    }

    /// See [`WorkBudget::take_long_job`](crate::work::WorkBudget::take_long_job).
    pub fn take_long_job(&mut self) -> Option<Job> {
        self.work.take_long_job()
    }

    /// Counts some of the quotas that the first waiting request creates. Returns whether all are counted.
    fn count_for_first(&mut self) -> bool {
        let requests = &mut self.deferred.requests;
        let Some(OrderingRequest::Writes(writes)) = requests.front_mut() else { return true };
        if !writes.creates_in_quotas() {
            return true;
        }
        if writes.count() > 1 {
            // The counts must include the earlier ones of these writes.
            let each_alone: Vec<OrderingRequest> = writes.split().map(OrderingRequest::Writes).collect();
            requests.pop_front();
            for alone in each_alone.into_iter().rev() {
                requests.push_front(alone);
            }
            return self.count_for_first();
        }
        let request = writes.first();
        let parts = match &request.op {
            WriteOp::Multi(parts) => &parts[..],
            op => std::slice::from_ref(op),
        };
        let is_counted = parts.iter().all(|part| {
            let WriteOp::Create { path, .. } = part else { return true };
            // A client that may not create the quota must not be able to delay all writes.
            let may_create = |parent| self.rules.check_acl(parent, perms::CREATE, &request.writer.ids).is_ok();
            let is_allowed = self.head.tree().nodes_along(path).pop().is_some_and(may_create);
            !is_allowed || self.head.count_for_create(path, &mut self.work)
        });
        self.deferred.is_counting = !is_counted;
        is_counted
    }
}
