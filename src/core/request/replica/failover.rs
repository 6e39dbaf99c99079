//! Failover for the clients of a server that has lost its leader. They stay connected until there is another one.
//!
//! ```text
//!        lose_leader                                             serve
//! clients see this state ──> the end of the own log ──> what the next leader adds
//!                            `──────────── results are kept, not sent ──────────'
//! ```
//!
//! Nobody knows yet whether the transactions at the end of the log are committed. They are applied, because the server
//! votes with them, but clients do not see them. The next leader's history decides: it contains them, or it does not
//! and [`Replica::roll_back`] undoes them.
//!
//! So each request is applied exactly once, and gets its result. If its transaction is in that history, the result is
//! there too. Otherwise it can never be committed, and the request goes to the next leader.
//!
//! A leader that steps down keeps its clients in the same way ([`Replica::of_leader`]), and their writes of znodes.
//! If the transaction of another request is rolled back, it closes the connection that waits for the result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::{ClientsState, Forward, Replica, Revalidating, Syncing, Waiting, create_session, is_safe_to_forward};
use crate::planted::{self, Bug};
use crate::proto::keeper::Dialect;
use crate::proto::op::{OpCode, WriteOp};
use crate::proto::quorum::{ForwardedRequest, OP_CREATE_SESSION, Revalidation};
use crate::request::fence;
use crate::request::local::LocalSessions;
use crate::request::messages::{OrderingReply, OrderingRequest};
use crate::request::pipeline::DemotedState;
use crate::request::recent_changes::Backlog;
use crate::request::results::{CommitBatch, SessionChange};
use crate::request::writes::{WriteRequest, Writer, Writes};
use crate::session;
use crate::tree::DataTree;
use crate::types::{CnxnId, Instant, SessionId, Zxid};

/// Most results that are kept for clients without a leader. With more, their connections are closed.
const RESULTS_MAX: usize = 1 << 17;

pub(super) struct FailoverState {
    /// The last transaction that the clients have seen.
    shown: Zxid,
    /// The last transaction that this server has made as leader, if it has led.
    led_until: Zxid,
    /// Requests with a result that is kept, each with the last transaction that the result depends on. In order.
    settled: Vec<(Zxid, Waiting)>,
}

impl FailoverState {
    fn after(shown: Zxid) -> FailoverState {
        FailoverState { shown, led_until: Zxid::ZERO, settled: Vec::new() }
    }

    pub(super) fn settled(&mut self, at: Zxid, waiting: Waiting) {
        self.settled.push((at, waiting));
    }
}

/// What a new leader takes over from the server that it was.
pub struct PromotedState {
    pub data_tree: DataTree,
    /// What its clients have missed.
    pub missed: Option<CommitBatch>,
    pub replies: Vec<OrderingReply>,
    /// The requests of its clients, in order.
    pub requests: Vec<OrderingRequest>,
    /// The local sessions of its clients, if there are any.
    pub local: Option<LocalSessions>,
    /// The sessions of its own clients, with their connections.
    pub owners: BTreeMap<SessionId, CnxnId>,
    /// The newly negotiated timeouts of sessions, in ms.
    pub timeouts_ms: BTreeMap<SessionId, i32>,
}

/// A request without a reply.
struct OutstandingRequest {
    /// Its place in the order of all requests.
    sequence: u64,
    cnxn: CnxnId,
    capture: bool,
    /// Whether a learner answers it by itself.
    is_own: bool,
    forward: Forward,
}

impl Replica {
    /// Whether clients wait for a leader.
    pub fn holds_clients(&self) -> bool {
        matches!(self.clients, ClientsState::Held(_))
    }

    /// The state of a server that has led, with its clients. The `unconfirmed` answers lack their leadership check.
    pub fn of_leader(
        demoted: DemotedState,
        unconfirmed: impl Iterator<Item = OrderingReply>,
        digests: bool,
    ) -> Replica {
        let DemotedState { data_tree, shown, results, own_writes, owners, attaching, local, next_session, replies } =
            demoted;
        let held = FailoverState { led_until: data_tree.tree().zxid(), ..FailoverState::after(shown) };
        let mut replica = Replica { local, replies, results, ..Replica::new(data_tree, digests) };
        replica.clients = ClientsState::Held(held);
        replica.next_session = next_session.0;
        let session_of: BTreeMap<CnxnId, (SessionId, i32)> =
            owners.into_iter().map(|(session, cnxn, timeout_ms)| (cnxn, (session, timeout_ms))).collect();
        for (cnxn, (session, timeout_ms)) in &session_of {
            replica.owners.insert(*session, *cnxn);
            replica.renegotiated.insert(*session, *timeout_ms);
        }
        // Only an owner is closed by a later fence.
        let of_owners = own_writes.iter().filter(|(_, writes)| session_of.contains_key(&writes.writer.cnxn));
        for (first, writes) in of_owners {
            replica.keep_ordered(*first, writes);
        }
        for cnxn in attaching {
            match session_of.get(&cnxn) {
                Some((session, timeout_ms)) => replica.attach_again(cnxn, *session, *timeout_ms),
                None => replica.replies.push(OrderingReply::Undecided(cnxn)),
            }
        }
        for reply in unconfirmed {
            let cnxn = reply.to();
            match session_of.get(&cnxn) {
                // Leaders need no more of it.
                Some((session, _)) if matches!(reply, OrderingReply::Synced(_)) => {
                    let op = OpCode::Sync as i32;
                    let body = Default::default();
                    replica.sync(cnxn, ForwardedRequest { session: *session, cxid: 0, op, body });
                }
                _ => replica.replies.push(OrderingReply::Undecided(cnxn)),
            }
        }
        replica.limit_held();
        replica
    }

    /// Keeps writes that this server has ordered as leader, from the transaction `first` on, as if it had forwarded
    /// them.
    fn keep_ordered(&mut self, first: Zxid, writes: &Writes) {
        for (zxid, WriteRequest { writer, sent, capture, .. }) in (first.0..).map(Zxid).zip(writes.iter()) {
            let &Writer { cnxn, session, ref ids, .. } = writer;
            let request = ForwardedRequest { session, cxid: sent.xid, op: sent.op, body: writes.keep(sent.body) };
            if is_safe_to_forward(&request) {
                let waiting = Waiting::new(self.next_sequence(), cnxn, request, Arc::clone(ids), capture);
                self.settled(zxid, Waiting { is_forwarded: true, ..waiting });
            }
        }
    }

    /// Takes over a request that this server has not ordered as leader. A `sync` that it had forwarded to an earlier
    /// leader has no body any more, so its client is disconnected.
    pub fn adopt_request(&mut self, now: Instant, request: OrderingRequest) {
        let is_bare = matches!(&request, OrderingRequest::Sync { forward: None, .. });
        match request.cnxn() {
            Some(cnxn) if cnxn.is_learner() => {}
            Some(cnxn) if is_bare => self.replies.push(OrderingReply::Undecided(cnxn)),
            _ => self.handle(now, request),
        }
    }

    /// There is no leader any more, and the clients stay. They must have got all results.
    pub fn lose_leader(&mut self) {
        assert!(self.serves() && self.results.is_empty(), "clients have seen what was committed");
        self.clients = ClientsState::Held(FailoverState::after(self.committed()));
        self.data_tree.set_checkpoint(self.tree().clone(), self.data_tree.sessions().clone());
        self.forwards.clear();
        // Observers connect again, and know what they have asked.
        self.learner_replies.clear();
        self.drop_requests(|cnxn| cnxn.is_learner());
        self.abort_acquisitions();
    }

    /// Ends the service: there are no clients any more.
    pub fn drop_clients(&mut self) {
        let backlog = match &self.clients {
            ClientsState::Held(held) => {
                Some(Box::new(Backlog::of(held.shown, self.committed(), &self.results.changes)))
            }
            _ => self.take_backlog(),
        };
        let data_tree = std::mem::take(&mut self.data_tree);
        self.replace(data_tree);
        self.continue_backlog(backlog);
    }

    fn continue_backlog(&mut self, backlog: Option<Box<Backlog>>) {
        if let ClientsState::Nobody(new) = &mut self.clients
            && let Some(backlog) = backlog
        {
            *new = backlog;
        }
    }

    /// The log was cut, and this is the resulting state. The transactions after it will never be committed.
    pub fn roll_back(&mut self, data_tree: DataTree) {
        let newest = std::mem::replace(&mut self.data_tree, data_tree).tree().zxid();
        self.roll_back_results(newest);
    }

    /// The same in memory, if [`DataTree::roll_back`] succeeds. Returns whether it did.
    pub fn roll_back_to<'a, Txns>(&mut self, last: Zxid, history: impl FnOnce(Zxid) -> Option<Txns>) -> bool
    where
        Txns: Iterator<Item = &'a (Zxid, Bytes)>,
    {
        let newest = self.committed();
        self.data_tree.roll_back(last, history).then(|| self.roll_back_results(newest)).is_some()
    }

    /// The tree has gone back from the state after `newest`.
    fn roll_back_results(&mut self, newest: Zxid) {
        let last = self.committed();
        match &mut self.clients {
            ClientsState::Held(held) if held.shown <= last && last <= newest => {
                let mut repeated = BTreeSet::new();
                while let Some((at, waiting)) = held.settled.pop_if(|(at, _)| *at > last) {
                    repeated.insert((at, Some((waiting.cnxn, waiting.request.cxid))));
                    self.waiting.entry(waiting.request.session).or_default().push_front(waiting);
                }
                let led_until = held.led_until;
                let lost = self.results.split_after(last);
                let own = lost.iter().filter(|it| it.zxid <= led_until && !repeated.contains(&(it.zxid, it.to)));
                let own = own.filter_map(|commit| commit.to);
                let clients = own.map(|(cnxn, _)| cnxn).filter(|cnxn| !cnxn.is_learner()).collect();
                self.close(&clients);
            }
            _ => {
                let mut backlog = self.take_backlog();
                if let Some(backlog) = &mut backlog {
                    backlog.roll_back(last);
                }
                let data_tree = std::mem::take(&mut self.data_tree);
                self.replace(data_tree);
                self.continue_backlog(backlog);
            }
        }
    }

    /// A quorum has the history that is applied here. Clients are served from now on. Returns what those have missed
    /// that waited for this.
    pub fn serve(&mut self) -> Option<CommitBatch> {
        self.data_tree.clear_checkpoint();
        let ClientsState::Held(held) = std::mem::replace(&mut self.clients, ClientsState::Clients) else {
            return None;
        };
        self.replies.extend(held.settled.into_iter().flat_map(|(_, waiting)| waiting.then));
        let changes: Vec<SessionChange> = self.results.session_changes().collect();
        for change in changes {
            self.session_changed(change);
        }
        // Clients that have gone on at other servers must not be surprised by old requests.
        let disconnected = std::mem::take(&mut self.disconnected);
        self.drop_requests(|cnxn| disconnected.contains(cnxn));
        let owners = &self.owners;
        self.waiting.retain(|session, queue| {
            queue.retain(|waiting| !owners.has_other_owner(*session, waiting.cnxn));
            !queue.is_empty()
        });
        // A new leader knows only the timeouts that sessions were opened with.
        for (_, session) in self.owners.open() {
            if planted::is(Bug::RenegotiatedTimeoutLost) {
                continue;
            }
            let opened_with = self.data_tree.sessions().get(&session);
            if let Some(timeout_ms) = self.renegotiated.get(&session).filter(|it| opened_with != Some(it)) {
                self.touched.insert(session, *timeout_ms);
            }
        }
        self.take_batch()
    }

    /// Sends the leader all requests without a reply, except those for which it has `proposed` a transaction already.
    /// There are such requests if this server has returned to the same leader.
    pub fn resend_requests(&mut self, proposed: &BTreeSet<(SessionId, i32)>) {
        self.close_unsupported();
        let is_known = |request: &ForwardedRequest| proposed.contains(&(request.session, request.cxid));
        let is_due = |forward: &Forward| match forward {
            Forward::Request(request, _) if request.op == OpCode::Sync as i32 => true,
            Forward::Request(request, _) if request.op == OP_CREATE_SESSION => !is_known(request),
            Forward::Request(request, _) => !is_known(request) && !self.owners.holds_back(request.session),
            Forward::Revalidate(_) => true,
        };
        let unanswered = self.unanswered().into_iter().filter(|unanswered| !unanswered.is_own);
        self.forwards = unanswered.map(|unanswered| unanswered.forward).filter(is_due).collect();
        if planted::is(Bug::LostRequestsForgotten) {
            self.forwards.clear();
        }
        if planted::is(Bug::ResentInReverse) {
            self.forwards.reverse();
        }
        for waiting in self.waiting.values_mut().flatten().filter(|waiting| waiting.own.is_none()) {
            waiting.is_forwarded = is_known(&waiting.request) || !self.owners.holds_back(waiting.request.session);
        }
        let sessions: BTreeSet<SessionId> = self.waiting.keys().copied().collect();
        for session in sessions {
            self.reacquire(session);
            self.reply_locally(session);
        }
    }

    /// This server leads: a quorum has the history that is applied here. Leaves an empty state.
    pub fn lead(&mut self) -> PromotedState {
        let held = self.holds_clients();
        let missed = self.serve();
        // The reconnect of a local session would wait for a result that this replica no longer gets.
        self.close(&self.waiting.values().flatten().flat_map(|it| &it.then).map(OrderingReply::to).collect());
        // No earlier request can get a transaction any more.
        for queue in self.waiting.values_mut() {
            queue.retain(|waiting| !waiting.is_fence);
        }
        let mut owners: BTreeMap<_, _> = self.owners.open().map(|(cnxn, session)| (session, cnxn)).collect();
        if planted::is(Bug::OwnersLostOnPromotion) {
            owners.clear();
        }
        let requests = self.unanswered().into_iter().map(OutstandingRequest::into_request).collect();
        let replies = self.take_replies();
        let local = self.local.take();
        PromotedState {
            missed,
            owners,
            requests,
            replies,
            local: if held { local } else { None },
            timeouts_ms: std::mem::take(&mut self.renegotiated),
            data_tree: std::mem::take(&mut self.data_tree),
        }
    }

    /// Forgets closed connections whose requests all have a reply. Without a leader, a reply may still be taken
    /// back.
    pub(super) fn prune_disconnected(&mut self) {
        if self.disconnected.is_empty() || !self.serves() {
            return;
        }
        let waiting = self.waiting.values().flatten().map(|waiting| waiting.cnxn);
        let revalidating = self.revalidating.values().flatten().map(|entry| entry.cnxn);
        let syncing = self.syncs.iter().map(|sync| sync.cnxn);
        let unanswered: BTreeSet<CnxnId> = waiting.chain(revalidating).chain(syncing).collect();
        self.disconnected.retain(|cnxn| unanswered.contains(cnxn));
    }

    /// Gives up the clients if they have missed too much.
    pub(super) fn limit_held(&mut self) {
        if self.holds_clients() && self.results.len() > RESULTS_MAX {
            self.drop_clients();
        }
    }

    /// Closes the connections of clients that wait for the reply to a request that Apache's leader does not know.
    fn close_unsupported(&mut self) {
        if !self.follows_apache() {
            return;
        }
        let follows_3_4 = self.follows_3_4;
        self.close_waiting(|Waiting { request, own, .. }| {
            let op = OpCode::from_wire(request.op).filter(|op| op.is_write());
            let op = op.map(|op| WriteOp::decode_as(Dialect::Keeper, op, &request.body));
            op.is_some_and(|op| op.is_keeper_only() || follows_3_4 && own.is_none() && op.is_newer_than_3_4())
        });
    }

    /// Closes the connections of clients whose writes the last leader may still carry out, although it has not
    /// `proposed` a transaction to this server. To be called when this server returns to that leader, if it is an
    /// observer, which never gets proposals, or if the leader is Apache's, which goes on with all requests that it has
    /// received.
    pub fn close_undecided(&mut self, proposed: &BTreeSet<(SessionId, i32)>) {
        let is_known = |request: &ForwardedRequest| proposed.contains(&(request.session, request.cxid));
        self.close_waiting(|waiting| waiting.is_forwarded && !is_known(&waiting.request));
    }

    /// Closes the connections of clients that wait for the reply to such a request.
    fn close_waiting(&mut self, cannot_complete: impl Fn(&Waiting) -> bool) {
        let waiting = self.waiting.values().flatten().filter(|waiting| cannot_complete(waiting));
        let cnxns = waiting.map(|waiting| waiting.cnxn).collect();
        self.close(&cnxns);
    }

    fn close(&mut self, cnxns: &BTreeSet<CnxnId>) {
        self.drop_requests(|cnxn| cnxns.contains(cnxn));
        if let Some(local) = &mut self.local {
            local.disown(cnxns);
        }
        for cnxn in cnxns {
            self.disown(*cnxn);
        }
        self.replies.extend(cnxns.iter().copied().map(OrderingReply::Undecided));
    }

    fn drop_requests(&mut self, is_dropped: impl Fn(&CnxnId) -> bool) {
        let xid = self.next_fence();
        let local = &self.local;
        self.waiting.retain(|session, queue| {
            // The handshake of a local session has no fence: it waits for the session's last request. A dropped request
            // may still get its transaction, so a fence takes its place.
            let is_local = local.as_ref().is_some_and(|local| local.contains(*session));
            queue.retain_mut(|waiting| {
                let needs_fence = is_local && (waiting.is_forwarded || !waiting.then.is_empty());
                if is_dropped(&waiting.cnxn) && needs_fence {
                    waiting.request = fence::refused_request(*session, xid);
                    waiting.own = None;
                    waiting.is_forwarded = false;
                    waiting.is_fence = true;
                }
                !is_dropped(&waiting.cnxn) || needs_fence
            });
            !queue.is_empty()
        });
        self.revalidating.retain(|_, queue| {
            queue.retain(|entry| !is_dropped(&entry.cnxn));
            !queue.is_empty()
        });
        self.syncs.retain(|sync| !is_dropped(&sync.cnxn));
    }

    /// All requests without a reply, in the order in which they came.
    fn unanswered(&self) -> Vec<OutstandingRequest> {
        let upgrading = self.upgrading.iter().filter_map(|(session, (sequence, timeout_ms))| {
            let forward = Forward::Request(create_session(*session, *timeout_ms), Default::default());
            let cnxn = self.owners.cnxn(*session)?;
            Some(OutstandingRequest { sequence: *sequence, cnxn, capture: false, is_own: false, forward })
        });
        let waiting = self.waiting.values().flatten().map(|waiting| {
            let Waiting { sequence, cnxn, request, ids, capture, own, .. } = waiting;
            let forward = Forward::Request(request.clone(), ids.clone());
            OutstandingRequest { sequence: *sequence, cnxn: *cnxn, capture: *capture, is_own: own.is_some(), forward }
        });
        let revalidating =
            self.revalidating.values().flatten().map(|Revalidating { sequence, cnxn, revalidation, .. }| {
                let forward = Forward::Revalidate(*revalidation);
                OutstandingRequest { sequence: *sequence, cnxn: *cnxn, capture: false, is_own: false, forward }
            });
        let syncs = self.syncs.iter().map(|Syncing { sequence, cnxn, request }| {
            let forward = Forward::Request(request.clone(), Default::default());
            OutstandingRequest { sequence: *sequence, cnxn: *cnxn, capture: false, is_own: false, forward }
        });
        let mut unanswered: Vec<OutstandingRequest> =
            upgrading.chain(waiting).chain(revalidating).chain(syncs).collect();
        unanswered.sort_unstable_by_key(|unanswered| unanswered.sequence);
        unanswered
    }
}

impl OutstandingRequest {
    /// The same request for this server's own pipeline.
    fn into_request(self) -> OrderingRequest {
        let cnxn = self.cnxn;
        match self.forward {
            Forward::Request(request, ids) => OrderingRequest::of_request(cnxn, request, ids, self.capture),
            Forward::Revalidate(Revalidation { session, timeout_ms, .. }) => {
                OrderingRequest::Attach { cnxn, session, timeout_ms, password: session::password(session).to_vec() }
            }
        }
    }
}
