//! Which connection may write for a session, as far as a learner knows.
//!
//! A connection acquires its session in two steps. REVALIDATE makes this server the owner at the leader. Then a
//! [fence](crate::request::fence) records the move in the history, where all other servers see it. Only after the
//! commit of its own fence does the connection get its handshake answered and its writes forwarded.
//!
//! ```text
//! handshake ──> Revalidating ──valid──> Fencing ──own fence──> Confirmed
//!                    ^                                             │ the leader may have another owner on record
//!                    └──────────next write────── Unconfirmed <─────┘
//! ```
//!
//! A transaction of the session that no request here explains was asked for elsewhere, so the connection loses it. A
//! connection in its handshake is exempt: everything before its fence belongs to earlier connections. That does not
//! hold for a handshake that is repeated on a new link. It may have been answered, and its client may have moved on.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use super::{Forward, Replica, Revalidating, Waiting};
use crate::planted::{self, Bug};
use crate::proto::quorum::{ForwardedRequest, Revalidation};
use crate::proto::txn::{LoggedTxn, Txn};
use crate::request::fence;
use crate::request::messages::OrderingReply;
use crate::types::{BySession, CnxnId, SessionId};

/// The last connection that asked for each global session here. The leader cannot tell them apart, because all their
/// requests reach it over one link.
#[derive(Default)]
pub(super) struct Owners {
    /// An entry stays until its session ends, so that late requests of earlier connections are still refused. Never
    /// iterated.
    by_session: BySession<Owner>,
    /// The sessions of this server's clients, without those in [`State::Closed`].
    open: BTreeMap<CnxnId, SessionId>,
    /// The sessions whose connection has had to repeat its handshake.
    repeated: BTreeSet<SessionId>,
    /// Counts the fences of this server.
    fences: u32,
    /// Whether the last link led to an observer master.
    was_relayed: bool,
}

#[derive(Clone, Copy)]
struct Owner {
    /// A client's connection, or the link of an observer.
    cnxn: CnxnId,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// The reply to REVALIDATE is outstanding.
    Revalidating {
        is_handshake: bool,
    },
    /// The fence with this xid is outstanding.
    Fencing {
        xid: i32,
        is_handshake: bool,
    },
    /// Writes are forwarded. Observers are always in this state: they wait for their fences themselves.
    Confirmed,
    /// The connection must acquire the session again before its next write.
    Unconfirmed,
    Closed,
}

impl State {
    fn is_handshake(self) -> bool {
        matches!(self, State::Revalidating { is_handshake: true } | State::Fencing { is_handshake: true, .. })
    }
}

impl Owners {
    /// Gives a session to a connection that needs no fence: the session is new, or this server was the leader.
    pub(super) fn insert(&mut self, session: SessionId, cnxn: CnxnId) {
        self.replace(session, Owner { cnxn, state: State::Confirmed });
    }

    /// Whether this is the session's connection, and still open.
    pub(super) fn is_owner(&self, session: SessionId, cnxn: CnxnId) -> bool {
        self.by_session.get(&session).is_some_and(|owner| owner.cnxn == cnxn && owner.state != State::Closed)
    }

    /// Whether the session was last used here over another connection than this one.
    pub(super) fn has_other_owner(&self, session: SessionId, cnxn: CnxnId) -> bool {
        self.by_session.get(&session).is_some_and(|owner| owner.cnxn != cnxn || owner.state == State::Closed)
    }

    /// The session's last connection here, open or not.
    pub(super) fn cnxn(&self, session: SessionId) -> Option<CnxnId> {
        self.by_session.get(&session).map(|owner| owner.cnxn)
    }

    /// Whether the session's writes must wait until its connection has acquired it.
    pub(super) fn holds_back(&self, session: SessionId) -> bool {
        self.state(session).is_some_and(|state| !matches!(state, State::Confirmed | State::Closed))
    }

    /// The open connections of this server's clients, with their sessions.
    pub(super) fn open(&self) -> impl Iterator<Item = (CnxnId, SessionId)> {
        self.open.iter().map(|(cnxn, session)| (*cnxn, *session))
    }

    /// Lets the numbers of fences differ from those of an earlier process, whose fences may still be outstanding.
    pub(super) fn seed(&mut self, seed: u32) {
        self.fences = self.fences.wrapping_add(seed);
    }

    /// Marks a client's connection as closed. Returns its session, if it had one.
    fn close(&mut self, cnxn: CnxnId) -> Option<SessionId> {
        let session = self.open.remove(&cnxn)?;
        self.set_state(session, State::Closed);
        Some(session)
    }

    /// Returns the session's previous connection, if that is another open one of a client.
    fn replace(&mut self, session: SessionId, owner: Owner) -> Option<CnxnId> {
        let before = self.remove(session).map(|before| before.cnxn);
        self.by_session.insert(session, owner);
        if !owner.cnxn.is_learner() {
            self.open.insert(owner.cnxn, session);
        }
        before.filter(|before| *before != owner.cnxn)
    }

    /// Returns the owner, if it is an open connection of a client.
    fn remove(&mut self, session: SessionId) -> Option<Owner> {
        let owner = self.by_session.remove(&session)?;
        self.repeated.remove(&session);
        if self.open.get(&owner.cnxn) == Some(&session) {
            self.open.remove(&owner.cnxn);
        }
        Some(owner).filter(|owner| !owner.cnxn.is_learner() && owner.state != State::Closed)
    }

    fn state(&self, session: SessionId) -> Option<State> {
        self.by_session.get(&session).map(|owner| owner.state)
    }

    fn set_state(&mut self, session: SessionId, state: State) {
        if let Some(owner) = self.by_session.get_mut(&session) {
            owner.state = state;
        }
    }
}

impl Replica {
    /// This server has a new link to its master. Must be called before [`Replica::resend_requests`].
    ///
    /// `is_relayed`: the master is an observer master, so the leader knows the sessions here under that server's name.
    /// `is_bound`: the leader binds them to the lost link, as Apache's does. In both cases, it would refuse their
    /// writes.
    pub fn link_changed(&mut self, is_relayed: bool, is_bound: bool) {
        let was_relayed = std::mem::replace(&mut self.owners.was_relayed, is_relayed);
        if !is_relayed && !was_relayed && !is_bound {
            return;
        }
        if planted::is(Bug::ClosedSessionsClaimed) {
            self.claim_closed_sessions();
        }
        let Owners { by_session, open, .. } = &mut self.owners;
        // A session that is still being created goes to the link that asks for it.
        for session in open.values().filter(|session| self.data_tree.sessions().contains_key(session)) {
            if let Some(owner) = by_session.get_mut(session).filter(|owner| owner.state == State::Confirmed) {
                owner.state = State::Unconfirmed;
            }
        }
    }

    /// Only for [`Bug::ClosedSessionsClaimed`].
    fn claim_closed_sessions(&mut self) {
        for (session, timeout_ms) in self.data_tree.sessions().clone() {
            if let Some(&Owner { cnxn, state: State::Closed }) = self.owners.by_session.get(&session) {
                self.revalidate(cnxn, Revalidation { session, timeout_ms, sends_fence: true }, false);
            }
        }
    }

    /// The leader has reported whether a session exists.
    pub fn revalidated(&mut self, session: SessionId, valid: bool) {
        let Some(queue) = self.revalidating.get_mut(&session) else { return };
        let Some(Revalidating { cnxn, revalidation, is_handshake, has_ended, .. }) = queue.pop_front() else { return };
        let valid = valid && !has_ended;
        if queue.is_empty() {
            self.revalidating.remove(&session);
        }
        if valid {
            self.renegotiated.insert(session, revalidation.timeout_ms);
            self.touched.insert(session, revalidation.timeout_ms);
            let first_ms = self.data_tree.sessions().get(&session);
            self.replies.extend(OrderingReply::first_timeout(cnxn, revalidation.timeout_ms, first_ms));
        }
        let is_owner = self.owners.is_owner(session, cnxn);
        if !valid && is_owner {
            self.owners.remove(session);
            self.waiting.remove(&session);
        }
        if cnxn.is_learner() {
            self.learner_replies.push((self.committed(), OrderingReply::Revalidated { cnxn, session, valid }));
        } else if !valid {
            self.replies.push(if is_handshake {
                OrderingReply::Attached { cnxn, session: None }
            } else {
                OrderingReply::Ended(cnxn)
            });
        } else if is_owner {
            let xid = self.next_fence();
            self.owners.set_state(session, State::Fencing { xid, is_handshake });
            if is_handshake {
                self.replies.push(OrderingReply::Revalidated { cnxn, session, valid });
            }
            self.send_to_leader(Forward::Request(fence::refused_request(session, xid), Arc::default()));
        }
    }

    /// A client of this server continues its session.
    pub(super) fn attach(&mut self, cnxn: CnxnId, session: SessionId, timeout_ms: i32) {
        self.revalidate(cnxn, Revalidation { session, timeout_ms, sends_fence: true }, true);
    }

    /// The fence of a handshake may be lost with the last leader, so the next one is asked.
    pub(super) fn attach_again(&mut self, cnxn: CnxnId, session: SessionId, timeout_ms: i32) {
        self.attach(cnxn, session, timeout_ms);
        self.owners.repeated.insert(session);
    }

    /// Asks the leader whether a client's session exists. The session belongs to the new connection at once, because
    /// later requests of the old one would reach the leader after this question.
    pub(super) fn revalidate(&mut self, cnxn: CnxnId, revalidation: Revalidation, is_handshake: bool) {
        let state = if cnxn.is_learner() { State::Confirmed } else { State::Revalidating { is_handshake } };
        self.take_session(revalidation.session, Owner { cnxn, state });
        let sequence = self.next_sequence();
        let revalidating = Revalidating { sequence, cnxn, revalidation, is_handshake, has_ended: false };
        self.revalidating.entry(revalidation.session).or_default().push_back(revalidating);
        self.send_to_leader(Forward::Revalidate(revalidation));
    }

    /// The session has writes to forward: its connection acquires it again, if that is necessary.
    pub(super) fn reacquire(&mut self, session: SessionId) {
        if self.serves()
            && self.owners.state(session) == Some(State::Unconfirmed)
            && let Some((cnxn, timeout_ms)) = self.owners.cnxn(session).zip(self.timeout_ms(session))
        {
            self.revalidate(cnxn, Revalidation { session, timeout_ms, sends_fence: true }, false);
        }
    }

    /// An observer asks for a fence. The owners here must change in the same order as in the history.
    pub(super) fn relay_fence(&mut self, link: CnxnId, request: ForwardedRequest) {
        if self.data_tree.sessions().contains_key(&request.session) {
            self.take_session(request.session, Owner { cnxn: link, state: State::Confirmed });
        }
        self.forwards.push(Forward::Request(request, Arc::default()));
    }

    /// Follows the moves of a session through a transaction that answers no request of a client here.
    pub(super) fn note_unrequested(&mut self, logged: &LoggedTxn<'_>) {
        let session = logged.header.session;
        let cxid = logged.header.cxid;
        let is_granted = fence::is_granted(logged);

        let Some(&Owner { cnxn, state }) = self.owners.by_session.get(&session) else { return };
        let has_moved = is_granted && fence::server(cxid) != Some(SessionId(self.next_session).server());
        match state {
            State::Fencing { xid, is_handshake } if xid == cxid && is_granted => {
                self.confirm(session, cnxn, is_handshake);
            }
            State::Fencing { xid, .. } if xid == cxid => self.evict(session),
            _ if matches!(logged.txn, Txn::CreateSession { .. } | Txn::CloseSession { .. }) => {}
            // The request of another server came too late.
            _ if fence::is_fenced_off(&logged.txn) || fence::is_xid(cxid) && !is_granted => {}
            _ if state.is_handshake() && !(has_moved && self.owners.repeated.contains(&session)) => {
                self.drop_forwarded(session);
            }
            _ => {
                if planted::is(Bug::FenceIgnored) {
                    return;
                }
                self.evict(session);
            }
        }
    }

    /// The session is used elsewhere. Takes it from its connection here, and forgets its requests: the leader
    /// refuses them, and later transactions with their xids may belong to the new connection.
    fn evict(&mut self, session: SessionId) {
        let Some(&Owner { cnxn, state }) = self.owners.by_session.get(&session) else { return };
        if state != State::Closed && !cnxn.is_learner() {
            self.owners.close(cnxn);
            self.replies.push(OrderingReply::Moved(cnxn));
        }
        self.waiting.remove(&session);
        self.renegotiated.remove(&session);
    }

    /// The leader has refused a write from here. If the session is in a handshake, that was an earlier connection's.
    pub(super) fn evict_confirmed(&mut self, session: SessionId) {
        if !self.owners.state(session).is_some_and(State::is_handshake) {
            self.evict(session);
        }
    }

    /// A client's connection is closed, or about to be. The leader gets no more of its writes.
    pub(super) fn disown(&mut self, cnxn: CnxnId) {
        if let Some(session) = self.owners.close(cnxn) {
            self.drop_unforwarded(session);
        }
    }

    /// The session has ended.
    pub(super) fn forget_owner(&mut self, session: SessionId) {
        if let Some(Owner { cnxn, state: State::Fencing { is_handshake: true, .. } }) = self.owners.remove(session) {
            self.replies.push(OrderingReply::Attached { cnxn, session: None });
        }
    }

    /// The link to the master is lost, and with it all attempts to acquire a session. Handshakes start again.
    pub(super) fn abort_acquisitions(&mut self) {
        self.owners.by_session.retain(|_, owner| !owner.cnxn.is_learner());
        self.revalidating.retain(|_, queue| {
            queue.retain(|entry| entry.is_handshake);
            !queue.is_empty()
        });
        let open: Vec<(CnxnId, SessionId)> = self.owners.open().collect();
        for (cnxn, session) in open {
            match self.owners.state(session) {
                Some(State::Fencing { is_handshake: true, .. }) => {
                    self.attach_again(cnxn, session, self.timeout_ms(session).unwrap_or_default());
                }
                Some(State::Fencing { .. } | State::Revalidating { is_handshake: false }) => {
                    self.owners.set_state(session, State::Unconfirmed);
                }
                _ => {}
            }
        }
    }

    /// The xid for another fence of this server.
    pub(super) fn next_fence(&mut self) -> i32 {
        self.owners.fences = self.owners.fences.wrapping_add(1);
        fence::xid(SessionId(self.next_session).server(), self.owners.fences)
    }

    fn take_session(&mut self, session: SessionId, owner: Owner) {
        if let Some(before) = self.owners.replace(session, owner) {
            let is_here = !owner.cnxn.is_learner();
            self.replies.push(if is_here { OrderingReply::Close(before) } else { OrderingReply::Moved(before) });
            self.drop_unforwarded(session);
        }
    }

    /// The connection's fence is committed, so everything that was forwarded before has got its transaction.
    fn confirm(&mut self, session: SessionId, cnxn: CnxnId, is_handshake: bool) {
        self.owners.set_state(session, State::Confirmed);
        self.drop_forwarded(session);
        if is_handshake {
            self.replies.push(OrderingReply::Attached { cnxn, session: Some(session) });
        }
        let held_back = self.waiting.get_mut(&session).into_iter().flat_map(VecDeque::iter_mut);
        for waiting in held_back.filter(|waiting| waiting.own.is_none()) {
            waiting.is_forwarded = true;
            self.forwards.push(Forward::Request(waiting.request.clone(), Arc::clone(&waiting.ids)));
        }
        self.reply_locally(session);
    }

    /// Forgets the requests that the leader has got, and those before them.
    fn drop_forwarded(&mut self, session: SessionId) {
        if let Some(queue) = self.waiting.get_mut(&session) {
            queue.drain(..forwarded_end(queue));
        }
        self.drop_if_empty(session);
    }

    /// The session's connection is closed, so its writes that the leader has not got yet must never reach it.
    fn drop_unforwarded(&mut self, session: SessionId) {
        if let Some(queue) = self.waiting.get_mut(&session) {
            queue.truncate(forwarded_end(queue));
        }
        self.drop_if_empty(session);
    }
}

/// The index after the last forwarded request. A queue is cut there, because a connection's replies must have no gap.
fn forwarded_end(queue: &VecDeque<Waiting>) -> usize {
    queue.iter().rposition(|waiting| waiting.is_forwarded).map_or(0, |last| last + 1)
}
