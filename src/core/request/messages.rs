//! Messages between the shards that serve clients, the shard that orders writes, and the log.

use std::ops::{Range, RangeBounds};
use std::sync::Arc;

use bytes::Bytes;

use super::lease::{LeaseGrant, LeaseRequest};
use super::results::{Requester, Results, SessionChange};
use super::writes::{Writer, Writes};
use crate::proto::client::Id;
use crate::proto::frame::Request;
use crate::proto::op::OpCode;
use crate::proto::quorum::{ForwardedRequest, OP_CREATE_SESSION, Revalidation};
use crate::session::SessionError;
use crate::tree::Outcome;
use crate::types::{CnxnId, Instant, SessionId, Zxid};

/// Requests of client shards to the shard that orders writes.
#[derive(Debug)]
pub enum OrderingRequest {
    /// Writes of an established session.
    Writes(Writes),
    /// A new session for a connection that has just finished its handshake.
    OpenSession {
        cnxn: CnxnId,
        /// The negotiated timeout.
        timeout_ms: i32,
        /// Set if the client is connected to a learner, which has chosen the id.
        session: Option<SessionId>,
    },
    /// A client continues its session at a learner, which has checked the password.
    Revalidate {
        /// The link to the learner.
        cnxn: CnxnId,
        revalidation: Revalidation,
    },
    /// A client continues a session of an earlier connection.
    Attach {
        /// The new connection.
        cnxn: CnxnId,
        session: SessionId,
        /// The newly negotiated timeout.
        timeout_ms: i32,
        /// As the client sent it, not checked yet.
        password: Vec<u8>,
    },
    /// A `sync`. Its reply follows all commits so far.
    Sync {
        cnxn: CnxnId,
        /// Set on a server of an ensemble, which forwards the request: session, xid and body.
        forward: Option<Box<(SessionId, i32, Bytes)>>,
    },
    /// Sessions that were active since the last such message, with the times.
    Touch(Vec<(SessionId, Instant)>),
    /// Sessions that were active at a learner since its last such message, with their negotiated timeouts in ms. These
    /// count from the given time.
    TouchedAtLearner(Instant, Vec<(SessionId, i32)>),
    /// Asks for the renewal of the leases of all sessions that were touched before.
    Lease(LeaseRequest),
    /// This connection was closed. Its requests need no reply, and the next leader must not get them.
    Disconnected(CnxnId),
}

impl OrderingRequest {
    /// The connection that a request came over.
    pub fn cnxn(&self) -> Option<CnxnId> {
        match self {
            OrderingRequest::Writes(Writes { writer: Writer { cnxn, .. }, .. })
            | OrderingRequest::OpenSession { cnxn, .. }
            | OrderingRequest::Revalidate { cnxn, .. }
            | OrderingRequest::Attach { cnxn, .. }
            | OrderingRequest::Sync { cnxn, .. }
            | OrderingRequest::Disconnected(cnxn) => Some(*cnxn),
            OrderingRequest::Touch(_) | OrderingRequest::TouchedAtLearner(..) | OrderingRequest::Lease(_) => None,
        }
    }

    /// The session of writes, or of a client's reconnect. Every queue must keep these in order.
    pub fn session(&self) -> Option<SessionId> {
        match self {
            OrderingRequest::Writes(Writes { writer: Writer { session, .. }, .. })
            | OrderingRequest::Attach { session, .. } => Some(*session),
            _ => None,
        }
    }

    /// The number of requests that this stands for.
    pub fn requests(&self) -> usize {
        if let OrderingRequest::Writes(writes) = self { writes.count() } else { 1 }
    }

    /// See [`Writes::multi_parts`].
    #[inline]
    pub fn multi_parts(&self, sizes: impl RangeBounds<usize>) -> usize {
        if let OrderingRequest::Writes(writes) = self { writes.multi_parts(sizes) } else { 0 }
    }

    /// A request in the form in which learners forward it. `capture`: see [`Writes`].
    pub fn of_request(cnxn: CnxnId, request: ForwardedRequest, ids: Arc<Vec<Id>>, capture: bool) -> OrderingRequest {
        let ForwardedRequest { session, cxid, op, body } = request;
        if op == OP_CREATE_SESSION
            && cxid == 0
            && let Some(timeout_ms) = body.first_chunk()
        {
            return OrderingRequest::OpenSession {
                cnxn,
                timeout_ms: i32::from_be_bytes(*timeout_ms),
                session: Some(session),
            };
        }
        if op == OpCode::Sync as i32 {
            return OrderingRequest::Sync { cnxn, forward: None };
        }
        let writer = Writer::forwarded(cnxn, session, ids);
        let mut writes = Writes::one(writer, Request { xid: cxid, op, body: &body });
        writes.capture = capture;
        OrderingRequest::Writes(writes)
    }
}

/// A message for one client shard, outside the order of commits.
#[derive(Clone, Debug)]
pub enum OrderingReply {
    /// The end of a handshake with an existing session.
    Attached {
        cnxn: CnxnId,
        /// `None` if the session does not exist or the password is wrong.
        session: Option<SessionId>,
    },
    /// The reply to [`OrderingRequest::Revalidate`]. A client's connection may get it too, before `Attached`.
    Revalidated {
        /// The link to the learner, or that connection.
        cnxn: CnxnId,
        session: SessionId,
        valid: bool,
    },
    /// The shard has got all transactions that were under way when the client sent its `sync`.
    Synced(CnxnId),
    /// The reply to a request without a transaction, when no earlier write waits for its commit.
    Replied(CnxnId, Arc<Results>),
    /// There are too many new connections (`connection_throttle_tokens`).
    Throttled(CnxnId),
    /// The connection has lost its session to another one, or used a session of another one.
    Close(CnxnId),
    /// The connection has lost its session to another server. It gets no further result of a write.
    Moved(CnxnId),
    /// The connection has a request that can neither be answered nor be sent to the next leader.
    Undecided(CnxnId),
    /// The connection's session has expired, without a transaction that reports it.
    Ended(CnxnId),
    /// A read-only server cannot know whether the session exists.
    SessionUnknown(CnxnId),
    /// The log has no space for a new session.
    NoSpace(CnxnId),
    /// The reply to [`OrderingRequest::Lease`].
    Lease(LeaseGrant),
    /// The session of this connection was opened with a shorter timeout, in ms. Precedes the end of the handshake.
    FirstTimeout(CnxnId, i32),
}

/// Transactions accepted since the last [`Pipeline::take_proposals`](super::pipeline::Pipeline::take_proposals).
#[derive(Default, Debug)]
pub struct Proposals {
    /// The transactions in Apache's format, one after the other. For other servers, each is inside a PROPOSAL.
    pub bytes: Vec<u8>,
    pub spans: Vec<TxnSpan>,
}

/// Where a transaction is among the bytes of several.
#[derive(Clone, Debug)]
pub struct TxnSpan {
    pub zxid: Zxid,
    pub range: Range<usize>,
}

/// Transactions that the log and other servers share.
#[derive(Default, Debug)]
pub struct SharedProposals {
    /// A PROPOSAL for each transaction.
    pub packets: Bytes,
    pub spans: Vec<TxnSpan>,
}

impl SharedProposals {
    /// Each transaction, in the same memory.
    #[inline]
    pub fn transactions(&self) -> impl Iterator<Item = (Zxid, Bytes)> {
        self.spans.iter().map(|place| (place.zxid, self.packets.slice(place.range.clone())))
    }
}

/// Transactions to append to the log, in order.
#[derive(Debug)]
pub enum Unlogged {
    /// Those of a standalone server.
    Own(Proposals),
    /// Those that a leader has proposed.
    Shared(SharedProposals),
    /// Those that a learner has received.
    Received(Vec<(Zxid, Bytes)>),
}

impl Unlogged {
    /// The transaction at an index, with its bytes.
    #[inline(always)]
    pub fn get(&self, index: usize) -> Option<(Zxid, &[u8])> {
        let (bytes, spans) = match self {
            Unlogged::Own(Proposals { bytes, spans }) => (&bytes[..], spans),
            Unlogged::Shared(SharedProposals { packets, spans }) => (&packets[..], spans),
            Unlogged::Received(all) => return all.get(index).map(|(zxid, payload)| (*zxid, &payload[..])),
        };
        spans.get(index).map(|place| (place.zxid, &bytes[place.range.clone()]))
    }

    pub fn last_zxid(&self) -> Option<Zxid> {
        match self {
            Unlogged::Own(Proposals { spans, .. }) | Unlogged::Shared(SharedProposals { spans, .. }) => {
                spans.last().map(|place| place.zxid)
            }
            Unlogged::Received(all) => all.last().map(|(zxid, _)| *zxid),
        }
    }
}

impl OrderingReply {
    /// The session has ended before the client gets this reply, and it must not believe that the session continues.
    pub fn end_attached(&mut self, ended: SessionId) {
        if let OrderingReply::Attached { session, .. } = self
            && *session == Some(ended)
        {
            *session = None;
        }
    }

    /// The connection that gets this reply. For a lease, only the shard counts.
    pub fn to(&self) -> CnxnId {
        match self {
            OrderingReply::Attached { cnxn, .. }
            | OrderingReply::Revalidated { cnxn, .. }
            | OrderingReply::Synced(cnxn)
            | OrderingReply::Replied(cnxn, _)
            | OrderingReply::Throttled(cnxn)
            | OrderingReply::Close(cnxn)
            | OrderingReply::Moved(cnxn)
            | OrderingReply::Undecided(cnxn)
            | OrderingReply::Ended(cnxn)
            | OrderingReply::SessionUnknown(cnxn)
            | OrderingReply::NoSpace(cnxn)
            | OrderingReply::FirstTimeout(cnxn, _) => *cnxn,
            OrderingReply::Lease(grant) => CnxnId { shard: grant.request.shard, slot: 0, generation: 0 },
        }
    }

    /// Reports the timeout that a session was opened with, if the connection has negotiated a longer one.
    pub fn first_timeout(cnxn: CnxnId, timeout_ms: i32, first_ms: Option<&i32>) -> Option<OrderingReply> {
        let shorter_ms = first_ms.filter(|first_ms| **first_ms < timeout_ms && !cnxn.is_learner());
        shorter_ms.map(|first_ms| OrderingReply::FirstTimeout(cnxn, *first_ms))
    }

    /// Reports a new session that needed no transaction. `zxid` is the one for the client.
    pub fn opened(cnxn: CnxnId, session: SessionId, timeout_ms: i32, zxid: Zxid) -> OrderingReply {
        let session = SessionChange::Opened { session, timeout_ms };
        OrderingReply::replied(zxid, Requester { to: Some((cnxn, 0)), before: None }, &Outcome::Done, session)
    }

    /// The reply to a request without a place in the order. Panics if no connection waits for it.
    pub fn replied(zxid: Zxid, requester: Requester, outcome: &Outcome<'_>, session: SessionChange) -> OrderingReply {
        let (cnxn, _) = requester.to.expect("a request comes over a connection");
        let mut results = Results::default();
        results.push(zxid, None, requester, outcome, session);
        OrderingReply::Replied(cnxn, Arc::new(results))
    }

    /// Reports a handshake with a local session, and closes the session's previous connection.
    pub fn attached(
        cnxn: CnxnId,
        session: SessionId,
        attached: Result<Option<CnxnId>, SessionError>,
    ) -> impl Iterator<Item = OrderingReply> {
        let before = attached.ok().flatten().map(OrderingReply::Close);
        let attached = OrderingReply::Attached { cnxn, session: attached.is_ok().then_some(session) };
        before.into_iter().chain([attached])
    }
}
