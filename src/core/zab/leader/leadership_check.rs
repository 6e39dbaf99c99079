//! The leadership check: a leader confirms with a quorum that it still leads, before it answers a `sync`, grants a
//! lease, reports that a session does not exist, or proposes a reconfiguration.
//!
//! ```text
//! sync, sync ──> PING to all followers ──replies of a quorum──> SYNC, SYNC
//!       sync ───────────────────────────────────────────────> the next check
//! ```
//!
//! A leader that was suspended or partitioned does not know that the others have elected another one. But a follower
//! answers a PING only while it follows this leader, and a new leader needs a quorum. So if a quorum answers a PING
//! that was sent after a request, no other leader had committed anything before that request. A quorum that
//! acknowledges a later transaction proves the same.
//!
//! Each learner answers every PING once and in order, so it is enough to count them. Apache's learners answer none
//! before UPTODATE.

use std::collections::{BTreeSet, VecDeque};

use super::{HandlerStage, Leader, LeaderOutput, LearnerHandler, send};
use crate::planted::{self, Bug};
use crate::proto::quorum::{Packet, PacketKind};
use crate::request::messages::OrderingReply;
use crate::types::{ServerId, SessionId, Zxid};
use crate::zab::effect::LearnerLinkId;

/// Most open checks. Only leases open more than one: between distant servers, they cannot afford another round trip.
const OPEN_MAX: u64 = 32;

/// Checks have numbers: `confirmed <= started <= needed`. A confirmation also counts for all earlier checks.
#[derive(Default, Debug)]
pub(super) struct LeadershipChecks {
    /// The last check that was started.
    started: u64,
    /// The last check that somebody waits for.
    needed: u64,
    /// The last check that a quorum has confirmed.
    confirmed: u64,
}

/// What the reply to a request waits for.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReplyBarrier {
    /// The commit of this transaction.
    pub(super) behind: Zxid,
    /// The confirmation of this check, or the commit of a later transaction. 0 if it needs neither.
    check: u64,
}

/// How many PINGs a learner has got and answered.
#[derive(Default, Debug)]
pub(super) struct Pings {
    sent: u64,
    replies: u64,
    /// The unanswered PINGs that belong to a check, each with that check. Beyond [`OPEN_MAX`], the last is replaced.
    checks: VecDeque<(u64, u64)>,
    /// The last check that the learner has confirmed.
    confirmed: u64,
}

impl Leader {
    /// The conditions for the reply to a request that has arrived after the transaction `behind`.
    pub(super) fn reply_barrier(&mut self, behind: Zxid, reply: &OrderingReply) -> ReplyBarrier {
        let mut needs_check = match reply {
            OrderingReply::Synced(_) => true,
            OrderingReply::Attached { session, .. } => session.is_none(),
            OrderingReply::Revalidated { session, valid, .. } => !valid && *session != SessionId::NONE,
            _ => false,
        };
        if planted::is(Bug::SyncWithoutQuorum) && matches!(reply, OrderingReply::Synced(_)) {
            needs_check = false;
        }
        ReplyBarrier { behind, check: if needs_check { self.require_check() } else { 0 } }
    }

    /// The number of the next check, which [`Leader::start_check`] starts.
    pub fn require_check(&mut self) -> u64 {
        self.checks.needed = self.checks.started + 1;
        self.checks.needed
    }

    /// Starts the next check, if somebody needs it and it need not wait for an open one.
    pub fn start_check(&mut self, out: &mut LeaderOutput) {
        let LeadershipChecks { started, needed, confirmed } = self.checks;
        let open_max = || if self.leases.checks().any(|it| it == needed) { OPEN_MAX } else { 1 };
        if needed == started || started - confirmed >= open_max() {
            return;
        }
        self.checks.started += 1;
        let serving: Vec<LearnerLinkId> = self.at_stage(|stage| stage == HandlerStage::Serving).collect();
        for link in serving {
            self.send_check(link, out);
        }
        self.confirm_if_quorum(self.checks.started, out);
    }

    /// Sends a learner the PING of the last check, if that is open.
    pub(super) fn send_check(&mut self, link: LearnerLinkId, out: &mut LeaderOutput) {
        let LeadershipChecks { started, confirmed, .. } = self.checks;
        let LearnerHandler { observer, pings, .. } = self.learner(link);
        if confirmed < started && !*observer {
            pings.checks.truncate(OPEN_MAX as usize - 1);
            pings.checks.push_back((pings.sent + 1, started));
            self.ping(link, out);
        }
    }

    pub(super) fn ping(&mut self, link: LearnerLinkId, out: &mut LeaderOutput) {
        let ping = Packet { data: self.features_for(link), ..Packet::bare(PacketKind::Ping, self.last_proposed) };
        let learner = self.learner(link);
        if !learner.kind.is_apache() || learner.stage == HandlerStage::Serving {
            learner.pings.sent += 1;
        }
        send(link, &ping, out);
    }

    pub(super) fn on_ping_reply(&mut self, link: LearnerLinkId, out: &mut LeaderOutput) {
        let pings = &mut self.learner(link).pings;
        pings.replies += 1;
        if let Some((_, check)) = pings.checks.pop_front_if(|(ping, _)| *ping <= pings.replies) {
            pings.confirmed = check;
            self.confirm_if_quorum(check, out);
        }
    }

    fn confirm_if_quorum(&mut self, check: u64, out: &mut LeaderOutput) {
        if self.checks.confirmed < check && self.view.contains_quorum(&self.confirmed_by(check)) {
            self.checks.confirmed = check;
            self.release_replies(self.committed, out);
            self.grant_leases(check, out);
            self.start_check(out);
        }
    }

    pub(super) fn assert_checks_are_in_order(&self) {
        let LeadershipChecks { started, needed, confirmed } = self.checks;
        assert!((confirmed..=confirmed + OPEN_MAX).contains(&started), "too many open checks: {:?}", self.checks);
        assert!(started <= needed, "{:?}", self.checks);
        assert!(self.leases.checks().all(|it| confirmed < it && it <= needed), "{:?}", self.leases);
    }

    /// The servers that have confirmed this check or a later one, this one included.
    pub fn confirmed_by(&self, check: u64) -> BTreeSet<ServerId> {
        let me = (self.checks.started >= check).then_some(self.settings.id);
        self.learners.values().filter(|it| it.pings.confirmed >= check).map(|it| it.sid).chain(me).collect()
    }

    /// Sends all replies that are due. A quorum has the transactions up to `agreed`, which may be committed next.
    pub fn release_replies(&mut self, agreed: Zxid, out: &mut LeaderOutput) {
        for (link, learner) in &mut self.learners {
            while let Some((barrier, _)) = learner.replies.front()
                && barrier.is_met(self.committed, agreed, self.checks.confirmed)
            {
                let (_, packet) = learner.replies.pop_front().expect("looked at just now");
                send(*link, &packet, out);
            }
        }
        while let Some((barrier, _)) = self.own_replies.front()
            && barrier.is_met(self.committed, agreed, self.checks.confirmed)
        {
            out.replies.extend(self.own_replies.pop_front().map(|(_, reply)| reply));
        }
    }
}

impl Pings {
    /// Whether several PINGs have no reply. There is at least one every half tick.
    pub(super) fn is_lagging(&self) -> bool {
        self.sent > self.replies + 1
    }
}

impl ReplyBarrier {
    fn is_met(self, committed: Zxid, agreed: Zxid, confirmed: u64) -> bool {
        self.behind <= committed && (self.check <= confirmed || self.behind < agreed)
    }
}
