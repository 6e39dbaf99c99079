//! Read-only mode without a leader, for clients that accept it (`readonlymode.enabled`).
//!
//! It begins when the server has looked for a leader for some time, and ends with the election. Nothing is written to
//! disk, and all sessions are local. Clients may see stale data, and the log's last transactions may never have been
//! committed.
//!
//! Source: `ReadOnlyZooKeeperServer`, `ReadOnlyRequestProcessor`, `QuorumPeer.run`.

use super::{DataTree, Effect, Instant, Peer, Role, SessionId, WallMs};
use crate::proto::ErrorCode;
use crate::proto::op::WriteOp;
use crate::request::local::{self, LocalSessions};
use crate::request::messages::{OrderingReply, OrderingRequest};
use crate::request::results::{EndedBy, Requester, SessionChange};
use crate::request::writes::{WriteRequest, Writer};
use crate::session::{self, SessionError, Sessions};
use crate::tree::Outcome;
use crate::types::Zxid;

impl Peer {
    /// Starts read-only service once the search for a leader takes too long. A server whose data is in doubt does not
    /// serve it.
    pub(super) fn tick_read_only(&mut self, now: Instant, wall: WallMs) {
        let since = *self.looking_since.get_or_insert(now);
        let Role::Looking(replica) = &self.role else { return };
        if let Some(sessions) = &mut self.read_only {
            self.output.replies.extend(sessions.expire(now).into_iter().map(OrderingReply::Ended));
            return;
        }
        let is_due = |after_ms| now.since_ms(since) >= after_ms;
        let is_free = self.held_until.is_none() && self.leaving.is_none();
        if self.ordering.read_only_after_ms.is_some_and(is_due) && !self.integrity.is_lost() && is_free {
            tracing::info!("Read-only server started");
            self.output.effects.push(Effect::ServeReadOnly(replica.tree().clone()));
            let rules = local::LocalRules { upgrading: false };
            // These sessions end with this service. The next role reserves its ids from here on, so that it does not
            // use theirs.
            let first_session = self.first_session(wall);
            self.epochs = self.reserving(first_session);
            self.read_only = Some(self.new_local_sessions(rules, first_session));
        }
    }

    pub(super) fn end_read_only(&mut self) {
        self.looking_since = None;
        if self.read_only.take().is_some() {
            tracing::info!("Read-only server ended");
            self.output.effects.push(Effect::Unserve);
        }
    }

    pub(super) fn new_local_sessions(&self, rules: local::LocalRules, first_session: SessionId) -> LocalSessions {
        let sessions = Sessions::new(self.settings.tick_ms, self.ordering.grace_ms, first_session);
        LocalSessions::new(sessions, rules)
    }
}

/// Answers a request in read-only mode. Most writes were refused before.
pub(super) fn handle_read_only(
    sessions: &mut LocalSessions,
    data_tree: &DataTree,
    now: Instant,
    request: OrderingRequest,
) -> Vec<OrderingReply> {
    let zxid = data_tree.tree().zxid();
    match request {
        OrderingRequest::OpenSession { cnxn, timeout_ms, .. } => {
            vec![OrderingReply::opened(cnxn, sessions.open(now, cnxn, timeout_ms), timeout_ms, zxid)]
        }
        OrderingRequest::Attach { cnxn, session, timeout_ms, password } => {
            if !sessions.contains(session) {
                return vec![OrderingReply::SessionUnknown(cnxn)];
            }
            let attached = if password == session::password(session) {
                sessions.attach(now, cnxn, session, timeout_ms)
            } else {
                Err(SessionError::Expired)
            };
            OrderingReply::attached(cnxn, session, attached).collect()
        }
        OrderingRequest::Touch(touched) => {
            for (session, heard) in touched {
                sessions.touch(session, heard);
            }
            Vec::new()
        }
        OrderingRequest::Writes(writes) if sessions.check(writes.writer.session, writes.writer.cnxn).is_err() => {
            vec![OrderingReply::Close(writes.writer.cnxn)]
        }
        OrderingRequest::Writes(writes) => {
            writes.iter().map(|write| handle_read_only_write(sessions, zxid, &write)).collect()
        }
        OrderingRequest::Sync { .. }
        | OrderingRequest::Revalidate { .. }
        | OrderingRequest::TouchedAtLearner(..)
        | OrderingRequest::Lease(_)
        | OrderingRequest::Disconnected(_) => Vec::new(),
    }
}

fn handle_read_only_write(sessions: &mut LocalSessions, zxid: Zxid, request: &WriteRequest<'_>) -> OrderingReply {
    let Writer { cnxn, session, .. } = *request.writer;
    let failed = |code: ErrorCode| (Outcome::Failed(code.code()), SessionChange::None);
    let (outcome, change) = match request.op {
        WriteOp::CloseSession => {
            sessions.close(session);
            (Outcome::Done, SessionChange::Closed(session, EndedBy::Client))
        }
        // There are no ephemeral znodes of local sessions.
        WriteOp::GetEphemerals { prefix: Some(_) } => (Outcome::Paths(Vec::new()), SessionChange::None),
        WriteOp::GetEphemerals { prefix: None } => failed(ErrorCode::MarshallingError),
        WriteOp::KeeperFeatures(_) => failed(ErrorCode::NoNode),
        _ => failed(ErrorCode::NotReadOnly),
    };
    OrderingReply::replied(zxid, Requester { to: Some((cnxn, request.sent.xid)), before: None }, &outcome, change)
}
