//! Writes on a learner: forwards requests of clients to the leader, applies the leader's commits, and passes the
//! results to the client shards.
//!
//! A learner has only the committed version of the tree; proposals change nothing. A request stays in `waiting` until a
//! transaction with its session and cxid is committed. There is no other answer from the leader, which makes an `error`
//! transaction for a refused request.
//!
//! ```text
//! Ask ──> Forward (to the leader)          waiting: connection, xid
//!                                                 │
//! commit(transaction) ──> apply ──────────────────┴──> CommitBatch (to the client shards)
//! ```
//!
//! Only the connection that owns a session may write: see `owners`.
//!
//! The clients stay while there is no leader: see `failover`. So a server keeps its replica from one role to the next.
//!
//! Source: `FollowerRequestProcessor`, `ObserverRequestProcessor`, `CommitProcessor`, `LearnerSessionTracker`.

mod failover;
mod owners;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use self::failover::FailoverState;
pub use self::failover::PromotedState;
use self::owners::Owners;
use super::failures::FailedWrite;
use super::fence;
use super::keeper::{self, KeeperSupport};
use super::local::{Admission, LocalSessions};
use super::messages::{OrderingReply, OrderingRequest};
use super::prepare;
use super::recent_changes::Backlog;
use super::results::{CommitBatch, EndedBy, Requester, Results, SessionChange};
use super::writes::{WriteRequest, Writer, Writes};
use crate::jute::Write as _;
use crate::planted::{self, Bug};
use crate::proto::ErrorCode;
use crate::proto::client::Id;
use crate::proto::digest_check::DigestCheck;
use crate::proto::keeper::FeatureQuery;
use crate::proto::op::{OpCode, WriteOp};
use crate::proto::quorum::{ForwardedRequest, OP_CREATE_SESSION, Revalidation};
use crate::proto::txn::{LoggedTxn, Txn, TxnHeader};
use crate::session;
use crate::tree::{DataTree, Outcome, Tree};
use crate::types::{BySession, CnxnId, Instant, SessionId, WallMs, Zxid};
use crate::work::{Job, WorkBudget, cost};

/// A message to the leader for this server's clients.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Forward {
    /// A request, with the client's identities.
    Request(ForwardedRequest, Arc<Vec<Id>>),
    /// A client wants to continue a session that is not known to be here.
    Revalidate(Revalidation),
}

pub struct Replica {
    data_tree: DataTree,
    digests: bool,
    /// What the leader last said.
    keeper: KeeperSupport,
    /// Whether the leader runs Apache 3.4, which never answers a newer request.
    pub follows_3_4: bool,
    began: WallMs,
    next_session: i64,
    clients: ClientsState,
    /// Number of requests so far. It gives each one its place in their order.
    request_count: u64,
    /// Set if new sessions are local.
    local: Option<LocalSessions>,
    /// Local sessions that are becoming global, each with its place and its timeout in ms. No client waits for the
    /// answer.
    upgrading: BTreeMap<SessionId, (u64, i32)>,
    owners: Owners,
    /// Requests without a reply, in the order of each session.
    waiting: BySession<VecDeque<Waiting>>,
    revalidating: BTreeMap<SessionId, VecDeque<Revalidating>>,
    /// Connections that were closed, and may have requests without a reply. While clients are served, each tick
    /// forgets the others.
    disconnected: BTreeSet<CnxnId>,
    /// SYNCs without a reply, in order.
    syncs: VecDeque<Syncing>,
    /// Sessions that were active since the last ping of the leader, with their timeouts in ms.
    touched: BTreeMap<SessionId, i32>,
    /// Newly negotiated timeouts of sessions that continue here. The tree has the original timeouts, but Apache's
    /// leader uses those in the replies to its pings.
    renegotiated: BTreeMap<SessionId, i32>,
    /// Since the last [`Replica::take_digest_check`].
    digest_check: DigestCheck,
    /// Since the last [`Replica::take_batch`].
    results: Results,
    replies: Vec<OrderingReply>,
    /// Replies for observers of this server, each with the last transaction before it.
    learner_replies: Vec<(Zxid, OrderingReply)>,
    forwards: Vec<Forward>,
}

/// Who gets the results of transactions.
enum ClientsState {
    /// No clients are served.
    Nobody(Box<Backlog>),
    Clients,
    /// Clients that wait for a leader.
    Held(FailoverState),
}

struct Waiting {
    sequence: u64,
    cnxn: CnxnId,
    request: ForwardedRequest,
    ids: Arc<Vec<Id>>,
    capture: bool,
    /// Whether a leader may have got it. Only then can a transaction be its result.
    is_forwarded: bool,
    /// Set for a fence that has taken the place of a closed connection's request. Nobody gets its result.
    is_fence: bool,
    /// Set for a request that is answered here, and only waits for its turn.
    own: Option<LocalRequest>,
    /// Further replies after that of this request.
    then: Vec<OrderingReply>,
}

impl Waiting {
    /// A request for the leader, which has not got it yet.
    fn new(sequence: u64, cnxn: CnxnId, request: ForwardedRequest, ids: Arc<Vec<Id>>, capture: bool) -> Waiting {
        Waiting {
            sequence,
            cnxn,
            request,
            ids,
            capture,
            is_forwarded: false,
            is_fence: false,
            own: None,
            then: Vec::new(),
        }
    }
}

/// A client that wants to continue its session.
struct Revalidating {
    sequence: u64,
    cnxn: CnxnId,
    revalidation: Revalidation,
    /// Whether the client waits for the reply to its handshake. Otherwise its writes wait.
    is_handshake: bool,
    /// The session has ended since. The leader may not have known that when it answered.
    has_ended: bool,
}

struct Syncing {
    sequence: u64,
    cnxn: CnxnId,
    request: ForwardedRequest,
}

/// A request that a learner answers by itself.
enum LocalRequest {
    /// The question for the features of ClickHouse's Keeper.
    KeeperFeatures(FeatureQuery),
    /// getEphemerals, with its prefix.
    Ephemerals(Option<String>),
    /// The end of a local session.
    Close,
    Refused(ErrorCode),
}

impl Replica {
    /// The state of a server without clients.
    pub fn new(data_tree: DataTree, digests: bool) -> Replica {
        let backlog = Box::new(Backlog::new(data_tree.tree().zxid()));
        Replica {
            data_tree,
            digests,
            keeper: KeeperSupport::default(),
            follows_3_4: false,
            began: WallMs(0),
            next_session: 0,
            clients: ClientsState::Nobody(backlog),
            request_count: 0,
            local: None,
            upgrading: BTreeMap::new(),
            owners: Owners::default(),
            waiting: BySession::default(),
            revalidating: BTreeMap::new(),
            disconnected: BTreeSet::new(),
            syncs: VecDeque::new(),
            touched: BTreeMap::new(),
            renegotiated: BTreeMap::new(),
            digest_check: DigestCheck::default(),
            results: Results::default(),
            replies: Vec::new(),
            learner_replies: Vec::new(),
            forwards: Vec::new(),
        }
    }

    /// A learner's role begins at `wall`. Its first session gets the id `first`: see [`session::first_id`]. With
    /// `local`, all further sessions are local.
    pub fn begin(&mut self, first: SessionId, wall: WallMs, local: Option<LocalSessions>) {
        self.next_session = first.0;
        self.began = wall;
        self.owners.seed(wall.0 as u32);
        if !self.holds_clients() {
            self.local = local;
        }
    }

    /// Whether clients get the results of transactions as they are committed.
    pub fn serves(&self) -> bool {
        matches!(self.clients, ClientsState::Clients)
    }

    /// The leader says which servers know the requests of ClickHouse's Keeper.
    pub fn support_keeper(&mut self, keeper: KeeperSupport) {
        self.keeper = keeper;
    }

    /// What the leader has said last: see [`Replica::support_keeper`].
    pub fn keeper_support(&self) -> KeeperSupport {
        self.keeper
    }

    /// Whether the leader seems to be one of Apache's.
    pub fn follows_apache(&self) -> bool {
        self.keeper == KeeperSupport::Nowhere
    }

    /// Number of local sessions.
    pub fn local_sessions(&self) -> usize {
        self.local.as_ref().map_or(0, LocalSessions::len)
    }

    /// Handles timeouts: ends expired local sessions.
    pub fn tick(&mut self, now: Instant) {
        self.data_tree.rest();
        self.prune_disconnected();
        let ended = self.local.as_mut().map_or_else(Vec::new, |local| local.expire(now));
        self.replies.extend(ended.into_iter().map(OrderingReply::Ended));
    }

    pub fn data_tree(&self) -> &DataTree {
        &self.data_tree
    }

    /// Replaces the state, as with a snapshot of the leader. Nobody knows what happened in between, so no clients can
    /// be served from here on.
    pub fn replace(&mut self, data_tree: DataTree) {
        if planted::is(Bug::HeldAfterSnapshot) && self.holds_clients() {
            self.results.clear();
            self.data_tree = data_tree;
            return;
        }
        let began = self.began;
        let next_session = self.next_session;
        let local = self.local.take();
        *self = Replica { began, next_session, local, ..Replica::new(data_tree, self.digests) };
    }

    /// Drops the digests of transactions that were applied on top of a snapshot, which an Apache leader takes during
    /// writes.
    pub fn forget_digests(&mut self) {
        self.data_tree.forget_digests();
        // Their changes are incomplete too.
        self.take_backlog();
    }

    /// What was applied without clients. To be called before [`Replica::serve`] and [`Replica::lead`].
    pub fn take_backlog(&mut self) -> Option<Box<Backlog>> {
        let ClientsState::Nobody(backlog) = &mut self.clients else { return None };
        Some(std::mem::replace(backlog, Box::new(Backlog::new(self.data_tree.tree().zxid()))))
    }

    /// Writes this configuration to `/zookeeper/config`. The clients get the resulting tree later.
    pub fn set_config(&mut self, text: &str, version: Zxid) {
        self.data_tree.set_config(text, version, self.began);
    }

    /// Whether transactions carry the digest of the tree.
    pub fn digests(&self) -> bool {
        self.digests
    }

    /// Number of forwarded requests without a reply.
    pub fn outstanding(&self) -> usize {
        self.waiting.values().map(VecDeque::len).sum()
    }

    /// Handles a request of a client shard.
    pub fn handle(&mut self, now: Instant, request: OrderingRequest) {
        match request {
            OrderingRequest::Writes(writes) => {
                for request in writes.iter() {
                    self.write(&writes, request);
                }
            }
            OrderingRequest::OpenSession { cnxn, timeout_ms, .. } if self.local.is_some() => {
                let session = self.local.as_mut().expect("looked at just now").open(now, cnxn, timeout_ms);
                self.replies.push(OrderingReply::opened(cnxn, session, timeout_ms, self.committed()));
            }
            OrderingRequest::OpenSession { cnxn, timeout_ms, .. } => {
                let session = SessionId(self.next_session);
                self.next_session += 1;
                self.owners.insert(session, cnxn);
                self.forward(create_session(session, timeout_ms), Arc::default(), cnxn, false);
            }
            OrderingRequest::Attach { cnxn, session, timeout_ms, password }
                if password == session::password(session) && self.is_local(session) =>
            {
                let local = self.local.as_mut().expect("it has this session");
                let attached = OrderingReply::attached(cnxn, session, local.attach(now, cnxn, session, timeout_ms));
                // The client expects its earlier writes in its first read.
                match self.waiting.get_mut(&session).and_then(VecDeque::back_mut) {
                    Some(last) => {
                        last.then.extend(attached);
                        self.replies.push(OrderingReply::Revalidated { cnxn, session, valid: true });
                    }
                    None => self.replies.extend(attached),
                }
            }
            OrderingRequest::Attach { cnxn, session, timeout_ms, password } => {
                if password == session::password(session) {
                    self.attach(cnxn, session, timeout_ms);
                } else {
                    self.replies.push(OrderingReply::Attached { cnxn, session: None });
                }
            }
            OrderingRequest::Sync { cnxn, forward } => {
                let (session, cxid, body) = *forward.expect("the client shards of an ensemble's server keep the body");
                self.sync(cnxn, ForwardedRequest { session, cxid, op: OpCode::Sync as i32, body });
            }
            OrderingRequest::Touch(touched) => {
                for (session, heard) in touched {
                    if let Some(local) = &mut self.local {
                        local.touch(session, heard);
                    }
                    self.touch(session);
                }
            }
            OrderingRequest::Revalidate { cnxn, revalidation } => self.revalidate(cnxn, revalidation, true),
            OrderingRequest::Disconnected(cnxn) => {
                self.disconnected.insert(cnxn);
                self.disown(cnxn);
            }
            OrderingRequest::TouchedAtLearner(..) | OrderingRequest::Lease(_) => {}
        }
    }

    /// Forwards a request of an observer of this server. `cnxn` stands for its link. The observer gets the resulting
    /// transaction; only a SYNC has a reply.
    ///
    /// If the client has moved its session meanwhile, the request must not be carried out. But the observer still waits
    /// for a transaction. So the leader gets a request that it refuses, and the error is this transaction. The new
    /// connection could take that for the result of a request with the same xid, so a fence closes it first. A client
    /// can end its session over any connection.
    pub fn relay(&mut self, cnxn: CnxnId, request: ForwardedRequest, ids: Vec<Id>) {
        let session = request.session;
        let mut has_moved = self.owners.has_other_owner(session, cnxn);
        if planted::is(Bug::MovedSessionWrites) {
            has_moved = false;
        }
        let refused = |xid| Forward::Request(fence::refused_request(session, xid), Arc::default());
        if request.op == OpCode::Sync as i32 {
            return self.sync(cnxn, request);
        } else if fence::is_request(&request) && has_moved {
            // That connection's handshake may have been answered, so it may have a write from before the move.
            return self.forwards.push(Forward::Request(fence::denied_request(session, request.cxid), Arc::default()));
        } else if fence::is_request(&request) {
            return self.relay_fence(cnxn, request);
        } else if request.op == OP_CREATE_SESSION {
            self.owners.insert(session, cnxn);
        } else if has_moved && request.op != OpCode::CloseSession as i32 {
            return self.forwards.extend([refused(fence::ANONYMOUS), refused(request.cxid)]);
        } else if !is_safe_to_forward(&request) {
            return self.forwards.push(refused(request.cxid));
        }
        self.forwards.push(Forward::Request(request, Arc::new(ids)));
    }

    /// Forwards active sessions, with their timeouts in ms. If two servers report one session, because it has moved,
    /// the longer timeout counts: a lease may depend on it.
    pub fn relay_touches(&mut self, touched: impl IntoIterator<Item = (SessionId, i32)>) {
        for (session, timeout_ms) in touched {
            let longest_ms = self.touched.entry(session).or_insert(timeout_ms);
            *longest_ms = timeout_ms.max(*longest_ms);
        }
    }

    fn sync(&mut self, cnxn: CnxnId, request: ForwardedRequest) {
        let sequence = self.next_sequence();
        self.send_to_leader(Forward::Request(request.clone(), Arc::default()));
        self.syncs.push_back(Syncing { sequence, cnxn, request });
    }

    /// The leader has answered the oldest SYNC. Returns false if there was none.
    pub fn synced(&mut self) -> bool {
        let Some(Syncing { cnxn, request: ForwardedRequest { session, .. }, .. }) = self.syncs.pop_front() else {
            return false;
        };
        if cnxn.is_learner() {
            self.learner_replies.push((self.committed(), OrderingReply::Synced(cnxn)));
        } else {
            self.replies.push(OrderingReply::Synced(cnxn));
        }
        self.reply_locally(session);
        true
    }

    /// Spends the work of the next committed transaction. Returns false if it must wait for a later turn, because it
    /// creates a quota whose subtree is not counted yet.
    #[inline]
    pub fn prepare_commit(&mut self, logged: &LoggedTxn<'_>, budget: &mut WorkBudget) -> bool {
        let session = logged.header.session;
        let parts = match &logged.txn {
            Txn::Multi(parts) => &parts[..],
            txn => std::slice::from_ref(txn),
        };
        let is_counted = parts.iter().all(|part| match part {
            Txn::Create { path, .. } => self.data_tree.count_for_create(path, budget),
            _ => true,
        });
        match &logged.txn {
            Txn::CloseSession { .. } => {
                budget.spend_on(self.data_tree.close_session_work(session), || Job::SessionEnd(session))
            }
            Txn::Multi(parts) => budget.spend_on(cost::MULTI_PART * parts.len(), || Job::Multi(session)),
            _ => budget.spend(cost::WRITE),
        }
        is_counted
    }

    /// Applies the next committed transaction. If the digests differ, returns the leader's and that of the tree.
    pub fn commit(&mut self, logged: &LoggedTxn<'_>) -> Option<(u64, u64)> {
        let LoggedTxn { header, txn, digest } = logged;
        let is_upgrade = matches!(txn, Txn::CreateSession { .. }) && self.upgrading.contains_key(&header.session);
        let mut is_ignored = is_upgrade;
        if planted::is(Bug::WritesRepeated) {
            is_ignored |= self.holds_clients();
        }
        let answered = if is_ignored { None } else { self.answered(header, txn) };
        if !is_ignored && answered.is_none() && !matches!(txn, Txn::CloseSession { .. }) {
            self.note_unrequested(logged);
        }
        let to_requester = |(cnxn, capture)| Requester::new(cnxn, header.cxid, capture, self.data_tree.tree());
        let requester = answered.map_or_else(Requester::default, to_requester);
        let session = match txn {
            Txn::CreateSession { timeout_ms } => {
                SessionChange::Opened { session: header.session, timeout_ms: *timeout_ms }
            }
            Txn::CloseSession { .. } => SessionChange::Closed(header.session, EndedBy::of_xid(header.cxid)),
            _ => SessionChange::None,
        };
        if let ClientsState::Nobody(backlog) = &mut self.clients {
            backlog.apply(&mut self.data_tree, logged);
        } else {
            let outcome = self.data_tree.apply_found(header, txn, &[], &mut self.results.changes);
            self.results.push(header.zxid, Some(header.time), requester, &outcome, session);
        }
        if self.serves() {
            self.session_changed(session);
        }
        if answered.is_some() && fence::is_fenced_off(txn) {
            self.evict_confirmed(header.session);
        }
        if self.serves() && answered.is_some() {
            self.reply_locally(header.session);
        }
        self.limit_held();
        if !self.digests {
            return None;
        }
        let expected = (*digest)?;
        let matches = self.data_tree.accept_digest(expected);
        self.digest_check.record(matches);
        (!matches).then(|| (expected, self.data_tree.txn_digest()))
    }

    /// A session was opened or closed, and clients get to know it.
    fn session_changed(&mut self, change: SessionChange) {
        match change {
            SessionChange::None => {}
            SessionChange::Opened { session, .. } => {
                self.upgrading.remove(&session);
            }
            SessionChange::Closed(session, _) => {
                let waiting = self.waiting.remove(&session).unwrap_or_default();
                self.replies.extend(waiting.into_iter().flat_map(|waiting| waiting.then));
                self.end_attached(session);
                for revalidating in self.revalidating.get_mut(&session).into_iter().flatten() {
                    revalidating.has_ended = true;
                }
                self.forget_owner(session);
                self.touched.remove(&session);
                self.renegotiated.remove(&session);
            }
        }
    }

    /// Clients get the replies after this transaction, and must not believe that the session continues.
    fn end_attached(&mut self, ended: SessionId) {
        for reply in &mut self.replies {
            reply.end_attached(ended);
        }
    }

    /// The comparisons of the tree with the leader's digests since the last call.
    pub fn take_digest_check(&mut self) -> DigestCheck {
        std::mem::take(&mut self.digest_check)
    }

    /// The transactions committed since the last call, with the resulting tree.
    pub fn take_batch(&mut self) -> Option<CommitBatch> {
        if self.results.is_empty() {
            return None;
        }
        Some(CommitBatch { results: std::mem::take(&mut self.results), tree: self.data_tree.tree().clone() })
    }

    /// Takes back results that are no longer used, to reuse their memory.
    pub fn reuse(&mut self, mut results: Results) {
        if self.results.is_empty() {
            results.clear();
            self.results = results;
        }
    }

    pub fn tree(&self) -> &Tree {
        self.data_tree.tree()
    }

    pub fn committed(&self) -> Zxid {
        self.data_tree.tree().zxid()
    }

    /// Sessions that were active since the last call, with their timeouts in ms.
    pub fn take_touched(&mut self) -> BTreeMap<SessionId, i32> {
        std::mem::take(&mut self.touched)
    }

    /// Messages to the client shards, to be sent after the batch of [`Replica::take_batch`].
    pub fn take_replies(&mut self) -> Vec<OrderingReply> {
        std::mem::take(&mut self.replies)
    }

    /// Replies for observers of this server, in order, each with the last transaction before it.
    pub fn take_learner_replies(&mut self) -> Vec<(Zxid, OrderingReply)> {
        std::mem::take(&mut self.learner_replies)
    }

    /// Messages to the leader, in order.
    pub fn take_forwards(&mut self) -> Vec<Forward> {
        std::mem::take(&mut self.forwards)
    }

    /// `request` is one of `writes`.
    fn write(&mut self, writes: &Writes, request: WriteRequest<'_>) {
        let WriteRequest { writer: &Writer { cnxn, session, ref ids, .. }, sent, op, capture } = request;
        let is_local = self.is_local(session);
        let owns = match &mut self.local {
            Some(local) if is_local => local.check(session, cnxn).is_ok(),
            _ => self.owners.is_owner(session, cnxn),
        };
        // A client ends its session over any connection. But a local one ends at once, before the replies to requests
        // that are still under way on the old connection.
        let may_end = op == WriteOp::CloseSession && !is_local;
        let mut may_write = owns || may_end;
        if planted::is(Bug::MovedSessionWrites) {
            may_write = true;
        }
        if !may_write {
            return self.replies.push(OrderingReply::Close(cnxn));
        }
        if self.keeper == KeeperSupport::Nowhere && op.is_keeper_only() {
            // Another server leads now, which does not know the request. The client asks again for the features.
            // Its later writes must not overtake this one.
            if let Some(local) = &mut self.local {
                local.disown(&BTreeSet::from([cnxn]));
            }
            self.disown(cnxn);
            return self.replies.push(OrderingReply::Undecided(cnxn));
        }
        let admission = self.local.as_mut().map_or(Admission::Plain, |local| local.admit(session, &op));
        if let Admission::Upgraded(timeout_ms) = admission {
            self.upgrade(session, timeout_ms, cnxn);
        }
        let own = match op {
            _ if admission == Admission::Refused => Some(LocalRequest::Refused(ErrorCode::EphemeralOnLocalSession)),
            WriteOp::GetEphemerals { prefix } => Some(LocalRequest::Ephemerals(prefix)),
            WriteOp::KeeperFeatures(question) => Some(LocalRequest::KeeperFeatures(question)),
            WriteOp::CloseSession if is_local => Some(LocalRequest::Close),
            // Apache's leader does not survive some requests that it cannot read.
            WriteOp::Refused(code) => Some(LocalRequest::Refused(code)),
            op if self.follows_3_4 && op.is_newer_than_3_4() => Some(LocalRequest::Refused(ErrorCode::Unimplemented)),
            op if prepare::crashes_apache(&op) => Some(LocalRequest::Refused(ErrorCode::BadArguments)),
            _ => None,
        };
        let request = ForwardedRequest { session, cxid: sent.xid, op: sent.op, body: writes.keep(sent.body) };
        let ids = Arc::clone(ids);
        if own.is_some() {
            let sequence = self.next_sequence();
            let queue = self.waiting.entry(session).or_default();
            queue.push_back(Waiting { own, ..Waiting::new(sequence, cnxn, request, ids, capture) });
            if queue.len() == 1 && self.serves() {
                self.reply_locally(session);
            }
            return;
        }
        self.forward(request, ids, cnxn, capture);
    }

    /// Records that a session was active, unless it is local.
    fn touch(&mut self, session: SessionId) {
        let upgrading_ms = || self.upgrading.get(&session).map(|(_, timeout_ms)| *timeout_ms);
        if let Some(timeout_ms) = self.timeout_ms(session).or_else(upgrading_ms) {
            self.relay_touches([(session, timeout_ms)]);
        }
    }

    /// The last negotiated timeout of a global session.
    fn timeout_ms(&self, session: SessionId) -> Option<i32> {
        let opened_with = self.data_tree.sessions().get(&session)?;
        Some(*self.renegotiated.get(&session).unwrap_or(opened_with))
    }

    fn is_local(&self, session: SessionId) -> bool {
        self.local.as_ref().is_some_and(|local| local.contains(session))
    }

    /// Asks the leader to make a local session global. The client's requests follow after that.
    fn upgrade(&mut self, session: SessionId, timeout_ms: i32, cnxn: CnxnId) {
        self.owners.insert(session, cnxn);
        let sequence = self.next_sequence();
        self.upgrading.insert(session, (sequence, timeout_ms));
        self.send_to_leader(Forward::Request(create_session(session, timeout_ms), Arc::default()));
    }

    fn forward(&mut self, request: ForwardedRequest, ids: Arc<Vec<Id>>, cnxn: CnxnId, capture: bool) {
        let sequence = self.next_sequence();
        let session = request.session;
        let is_forwarded = self.serves() && !self.owners.holds_back(session);
        if is_forwarded {
            self.forwards.push(Forward::Request(request.clone(), Arc::clone(&ids)));
        }
        let waiting = Waiting { is_forwarded, ..Waiting::new(sequence, cnxn, request, ids, capture) };
        self.waiting.entry(session).or_default().push_back(waiting);
        if !is_forwarded {
            self.reacquire(session);
        }
    }

    /// Without a leader, the next one gets the message later: see [`Replica::resend_requests`].
    fn send_to_leader(&mut self, forward: Forward) {
        if self.serves() {
            self.forwards.push(forward);
        }
    }

    fn next_sequence(&mut self) -> u64 {
        self.request_count += 1;
        self.request_count
    }

    /// Answers the first requests of a session that need no leader, unless an earlier SYNC is pending.
    fn reply_locally(&mut self, session: SessionId) {
        let first = self.waiting.get(&session).and_then(VecDeque::front);
        if first.is_some_and(|first| first.own.is_some())
            && !self.syncs.iter().any(|sync| sync.request.session == session)
        {
            self.reply_locally_now(session);
        }
    }

    fn reply_locally_now(&mut self, session: SessionId) {
        while let Some(queue) = self.waiting.get_mut(&session)
            && let Some(waiting) = pop_front_if(queue, |waiting| waiting.own.is_some())
        {
            let mut change = SessionChange::None;
            let outcome = match &waiting.own {
                Some(LocalRequest::Ephemerals(Some(prefix))) => {
                    Outcome::Paths(self.data_tree.ephemerals_below(session, prefix).cloned().collect())
                }
                Some(LocalRequest::KeeperFeatures(question)) => {
                    keeper::answer(*question, self.keeper, self.data_tree.extended_types())
                }
                Some(LocalRequest::Ephemerals(None)) => Outcome::Failed(ErrorCode::MarshallingError.code()),
                Some(LocalRequest::Refused(code)) => Outcome::Failed(code.code()),
                Some(LocalRequest::Close) | None => {
                    if let Some(local) = &mut self.local {
                        local.close(session);
                    }
                    change = SessionChange::Closed(session, EndedBy::Client);
                    Outcome::Done
                }
            };
            let tree = self.data_tree.tree();
            let requester = Requester::new(waiting.cnxn, waiting.request.cxid, waiting.capture, tree);
            self.results.push(tree.zxid(), None, requester, &outcome, change);
            let at = tree.zxid();
            self.settled(at, waiting);
        }
        self.drop_if_empty(session);
    }

    /// The connection of the request that this transaction answers, if it came from here, and whether the client needs
    /// the state before.
    fn answered(&mut self, header: &TxnHeader, txn: &Txn<'_>) -> Option<(CnxnId, bool)> {
        let TxnHeader { session, cxid, zxid, .. } = *header;
        let is_answered = |waiting: &Waiting| {
            // The leader opens and expires sessions with xid 0, which a client may use too.
            let fits = match txn {
                Txn::CreateSession { .. } => waiting.request.op == OP_CREATE_SESSION,
                Txn::CloseSession { .. } => waiting.request.op == OpCode::CloseSession as i32,
                _ => true,
            };
            waiting.is_forwarded && waiting.request.cxid == cxid && fits
        };
        let mut queue = self.waiting.get_mut(&session)?;
        let forwarded = queue.iter().position(|waiting| waiting.own.is_none());
        if forwarded.is_some_and(|at| at > 0 && is_answered(&queue[at])) {
            // The requests before it must be answered first.
            self.reply_locally_now(session);
            queue = self.waiting.get_mut(&session)?;
        }
        let waiting = pop_front_if(queue, is_answered)?;
        if queue.is_empty() {
            self.waiting.remove(&session);
        }
        let answered = (!waiting.is_fence).then_some((waiting.cnxn, waiting.capture));
        if answered.is_some() {
            let request = &waiting.request;
            self.results.failures.extend(FailedWrite::of(waiting.cnxn, header, txn, request.op, &request.body));
        }
        self.settled(zxid, waiting);
        answered
    }

    /// A request has its result, from the state after the transaction `at`.
    fn settled(&mut self, at: Zxid, mut waiting: Waiting) {
        match &mut self.clients {
            ClientsState::Held(held) => held.settled(at, waiting),
            _ => self.replies.append(&mut waiting.then),
        }
    }

    fn drop_if_empty(&mut self, session: SessionId) {
        if self.waiting.get(&session).is_some_and(VecDeque::is_empty) {
            self.waiting.remove(&session);
        }
    }
}

/// Removes the first request if it is the one.
fn pop_front_if(queue: &mut VecDeque<Waiting>, matches: impl Fn(&Waiting) -> bool) -> Option<Waiting> {
    if queue.front().is_some_and(matches) { queue.pop_front() } else { None }
}

/// The request that opens a global session.
fn create_session(session: SessionId, timeout_ms: i32) -> ForwardedRequest {
    let mut body = Vec::with_capacity(4);
    body.put_int(timeout_ms);
    ForwardedRequest { session, cxid: 0, op: OP_CREATE_SESSION, body: body.into() }
}

/// Whether each leader can read this write, and survives it.
fn is_safe_to_forward(request: &ForwardedRequest) -> bool {
    let op = OpCode::from_wire(request.op).filter(|op| op.is_write());
    op.is_none_or(|op| match WriteOp::decode(op, &request.body) {
        WriteOp::Refused(_) => false,
        op => !prepare::crashes_apache(&op),
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::proto::frame::Request;
    use crate::proto::keeper::Dialect;
    use crate::request::local::LocalRules;
    use crate::session::Sessions;

    /// A write with the body of a `setData` of the root, which begins like that of `getEphemerals`.
    fn write(cnxn: CnxnId, session: SessionId, xid: i32, op: OpCode) -> Writes {
        let mut body = Vec::new();
        body.put_string("/");
        body.put_buffer(None);
        body.put_int(-1);
        let writer = Writer { cnxn, session, ids: Arc::default(), dialect: Dialect::Zookeeper };
        Writes::one(writer, Request { xid, op: op as i32, body: &body })
    }

    fn serving(local: Option<LocalSessions>) -> Replica {
        let mut replica = Replica::new(DataTree::new(), false);
        replica.begin(SessionId(100), WallMs(1), local);
        replica.serve();
        replica
    }

    /// Apache's leader expires sessions by the timeouts in the replies to its pings.
    #[test]
    fn the_leader_gets_the_last_negotiated_timeout() {
        let session = SessionId(7);
        let cnxn = CnxnId { shard: 0, slot: 1, generation: 0 };
        let mut replica = serving(None);
        let header = TxnHeader { session, cxid: 0, zxid: Zxid(1), time: WallMs(1) };
        replica.commit(&LoggedTxn { header, txn: Txn::CreateSession { timeout_ms: 5_000 }, digest: None });
        let touch = |replica: &mut Replica| {
            replica.handle(Instant(1), OrderingRequest::Touch(vec![(session, Instant(1))]));
            replica.take_touched().get(&session).copied()
        };
        assert_eq!(touch(&mut replica), Some(5_000));
        let password = session::password(session).to_vec();
        replica.handle(Instant(1), OrderingRequest::Attach { cnxn, session, timeout_ms: 30_000, password });
        replica.revalidated(session, true);
        assert_eq!(replica.take_touched().get(&session), Some(&30_000));
        assert_eq!(touch(&mut replica), Some(30_000));
        // The client has moved to an observer of this server.
        replica.relay_touches([(session, 40_000), (session, 5_000)]);
        assert_eq!(touch(&mut replica), Some(40_000));
    }

    /// A local session on the first of two connections.
    fn with_a_local_session() -> (Replica, SessionId, [CnxnId; 2]) {
        let session = SessionId(7);
        let first = CnxnId { shard: 0, slot: 1, generation: 0 };
        let local = LocalSessions::new(Sessions::new(2_000, 0, session), LocalRules { upgrading: false });
        let mut replica = serving(Some(local));
        replica.handle(Instant(1), OrderingRequest::OpenSession { cnxn: first, timeout_ms: 30_000, session: None });
        assert_eq!(replica.take_replies().len(), 1);
        (replica, session, [first, CnxnId { slot: 2, ..first }])
    }

    /// The client of a local session may send a write, reconnect, and look for its result.
    #[test]
    fn a_local_session_continues_after_its_earlier_writes() {
        let (mut replica, session, [first, second]) = with_a_local_session();
        replica.handle(Instant(1), OrderingRequest::Writes(write(first, session, 1, OpCode::SetData)));
        let password = session::password(session).to_vec();
        replica.handle(Instant(1), OrderingRequest::Attach { cnxn: second, session, timeout_ms: 30_000, password });
        assert!(matches!(replica.take_replies()[..], [OrderingReply::Revalidated { valid: true, .. }]));
        let header = TxnHeader { session, cxid: 1, zxid: Zxid(1), time: WallMs(1) };
        replica.commit(&LoggedTxn { header, txn: Txn::Error { err: -4 }, digest: None });
        assert!(matches!(replica.take_replies()[..], [OrderingReply::Close(_), OrderingReply::Attached { .. }]));
    }

    /// Its handshake may be answered already, so no timeout would end its wait.
    #[test]
    fn a_promotion_closes_the_waiting_reconnect_of_a_local_session() {
        let (mut replica, session, [first, second]) = with_a_local_session();
        replica.handle(Instant(1), OrderingRequest::Writes(write(first, session, 1, OpCode::SetData)));
        let password = session::password(session).to_vec();
        replica.handle(Instant(1), OrderingRequest::Attach { cnxn: second, session, timeout_ms: 30_000, password });
        replica.lose_leader();
        assert!(matches!(replica.lead().replies[..], [.., OrderingReply::Undecided(closed)] if closed == second));
    }

    /// The reply to `closeSession` would come before that to the request before it.
    #[test]
    fn a_local_session_ends_only_over_its_newest_connection() {
        let (mut replica, session, [first, second]) = with_a_local_session();
        let password = session::password(session).to_vec();
        replica.handle(Instant(1), OrderingRequest::Attach { cnxn: second, session, timeout_ms: 30_000, password });
        assert!(matches!(replica.take_replies()[..], [OrderingReply::Close(closed), _] if closed == first));
        let close = |cnxn, xid| OrderingRequest::Writes(write(cnxn, session, xid, OpCode::CloseSession));
        replica.handle(Instant(1), close(first, 1));
        assert!(matches!(replica.take_replies()[..], [OrderingReply::Close(closed)] if closed == first));
        assert!(replica.take_batch().is_none());
        replica.handle(Instant(1), close(second, 1));
        assert!(replica.take_batch().is_some());
    }

    /// The reply of the leader and the end of the session may arrive together, in any order.
    #[test]
    fn a_client_learns_that_its_session_has_just_ended() {
        let session = SessionId(7);
        let cnxn = CnxnId { shard: 0, slot: 1, generation: 0 };
        for is_answered_first in [true, false] {
            let mut replica = serving(None);
            let password = session::password(session).to_vec();
            replica.handle(Instant(1), OrderingRequest::Attach { cnxn, session, timeout_ms: 30_000, password });
            if is_answered_first {
                replica.revalidated(session, true);
            }
            let header = TxnHeader { session, cxid: 0, zxid: Zxid(1), time: WallMs(1) };
            replica.commit(&LoggedTxn { header, txn: Txn::CloseSession { paths: None }, digest: None });
            if !is_answered_first {
                replica.revalidated(session, true);
            }
            assert!(matches!(replica.take_replies()[..], [.., OrderingReply::Attached { session: None, .. }]));
        }
    }

    /// The reply must be at least as new as the SYNC.
    #[test]
    fn a_learners_own_answer_waits_for_earlier_syncs() {
        let session = SessionId(7);
        let cnxn = CnxnId { shard: 0, slot: 1, generation: 0 };
        let mut replica = serving(None);
        replica.owners.insert(session, cnxn);
        let write = |replica: &mut Replica, xid, op| {
            let mut writes = write(cnxn, session, xid, op);
            writes.capture = true;
            replica.handle(Instant(1), OrderingRequest::Writes(writes));
        };
        let answered = |replica: &mut Replica| -> Vec<i32> {
            let batch = replica.take_batch();
            batch.iter().flat_map(|batch| batch.results.iter()).filter_map(|it| Some(it.to?.1)).collect()
        };
        let sync = || OrderingRequest::Sync { cnxn, forward: Some(Box::new((session, 0, Bytes::new()))) };
        replica.handle(Instant(1), sync());
        write(&mut replica, 1, OpCode::GetEphemerals);
        assert_eq!(answered(&mut replica), [0; 0]);
        assert!(replica.synced());
        assert_eq!(answered(&mut replica), [1]);
        // A transaction of the session has the same effect as the reply to the SYNC.
        replica.handle(Instant(1), sync());
        write(&mut replica, 2, OpCode::GetEphemerals);
        write(&mut replica, 3, OpCode::SetData);
        let header = TxnHeader { session, cxid: 3, zxid: Zxid(1), time: WallMs(1) };
        replica.commit(&LoggedTxn { header, txn: Txn::Error { err: -4 }, digest: None });
        assert_eq!(answered(&mut replica), [2, 3]);
    }
}
