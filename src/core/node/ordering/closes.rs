//! Paces the `closeSession` requests of this server's clients.
//!
//! When a fleet of clients stops, each close may delete hundreds of ephemerals. In the order of their arrival, the next
//! write of any other client would wait for all of them. So a close waits here while earlier ones are not committed,
//! and the requests of other sessions pass it. The server of the client does this, because a leader must keep the
//! order of all requests of an Apache learner.

use std::collections::{BTreeMap, VecDeque};

use crate::proto::op::OpCode;
use crate::request::messages::{OrderingReply, OrderingRequest};
use crate::request::pipeline::UncommittedEnds;
use crate::tree::DataTree;
use crate::types::{Instant, SessionId};

/// The work of uncommitted closes is limited to this many turns: about 8,000 ephemerals. Expiries get more, because
/// they are proposed between other requests, whereas the next write waits for all closes that were passed on.
const UNCOMMITTED_TURNS_MAX: usize = 8;
/// After this time, a close no longer counts as uncommitted. It may have been lost with its connection or its leader.
const COMMIT_TIMEOUT_MS: u64 = 1000;

#[derive(Default)]
pub(super) struct Closes {
    /// The closes that were passed on, each with the time of that.
    uncommitted: UncommittedEnds<(SessionId, Instant)>,
    /// The closes that wait, and later writes and reconnects of their sessions. Each connection has a limit for its
    /// requests.
    waiting: VecDeque<OrderingRequest>,
    /// How many of those each session has.
    sessions: BTreeMap<SessionId, usize>,
}

impl Closes {
    /// Whether a request may be passed on now. Otherwise it must go to [`Closes::defer`].
    #[inline]
    pub(super) fn admits(&self, request: &OrderingRequest) -> bool {
        if self.waiting.is_empty() && self.uncommitted.has_room(UNCOMMITTED_TURNS_MAX) {
            return true;
        }
        let Some(session) = request.session() else { return true };
        closed_by(request).is_none() && !self.sessions.contains_key(&session)
    }

    pub(super) fn defer(&mut self, request: OrderingRequest) {
        *self.sessions.entry(request.session().expect("only requests of sessions wait")).or_default() += 1;
        self.waiting.push_back(request);
    }

    /// Drops the waiting requests of sessions that have moved to another server. Their connections are closed without
    /// a reply, and a later close would overtake the requests that the client has sent there.
    #[inline]
    pub(super) fn drop_moved(&mut self, replies: &[OrderingReply]) {
        if self.waiting.is_empty() {
            return;
        }
        for reply in replies {
            let (OrderingReply::Moved(cnxn) | OrderingReply::Close(cnxn)) = reply else { continue };
            let first = self.waiting.iter().find(|request| request.cnxn() == Some(*cnxn));
            if let Some(session) = first.and_then(OrderingRequest::session) {
                self.sessions.remove(&session);
                self.waiting.retain(|request| request.session() != Some(session));
            }
        }
    }

    /// A close is passed on. `data_tree` has its session.
    pub(super) fn record_forwarded(&mut self, now: Instant, session: SessionId, data_tree: &DataTree) {
        self.uncommitted.add((session, now), data_tree.close_session_work(session));
    }

    /// Forgets the closes of sessions that no longer exist.
    #[inline]
    pub(super) fn settle(&mut self, now: Instant, exists: impl Fn(SessionId) -> bool) {
        self.uncommitted
            .remove_while(|(session, since)| !exists(*session) || now.since_ms(*since) >= COMMIT_TIMEOUT_MS);
    }

    /// Whether [`Closes::next_admitted`] has a request.
    #[inline]
    pub(super) fn has_admitted(&self) -> bool {
        !self.waiting.is_empty() && self.uncommitted.has_room(UNCOMMITTED_TURNS_MAX)
    }

    /// The oldest waiting request, if it may be passed on now.
    pub(super) fn next_admitted(&mut self) -> Option<OrderingRequest> {
        if !self.has_admitted() {
            return None;
        }
        let request = self.waiting.pop_front()?;
        let session = request.session().expect("only requests of sessions wait");
        let waiting = self.sessions.get_mut(&session).expect("it was counted");
        *waiting -= 1;
        if *waiting == 0 {
            self.sessions.remove(&session);
        }
        Some(request)
    }
}

/// The session that a request closes.
#[inline]
pub(super) fn closed_by(request: &OrderingRequest) -> Option<SessionId> {
    let OrderingRequest::Writes(writes) = request else { return None };
    (writes.count() == 1 && writes.first_op() == Some(OpCode::CloseSession)).then_some(writes.writer.session)
}
