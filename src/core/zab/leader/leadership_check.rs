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

use super::{Leader, LeaderOutput, Learner, Stage, send};
use crate::planted::{self, Bug};
use crate::proto::quorum::{Packet, PacketKind};
use crate::request::messages::OrderingReply;
use crate::types::{ServerId, SessionId, Zxid};
use crate::zab::effect::LearnerLinkId;

/// Most open questions. Only leases open more than one: between distant servers, they cannot afford another round trip.
const OPEN_MAX: u64 = 32;

/// Questions have numbers: `answered <= asked <= needed`. An answer also counts for all earlier questions.
#[derive(Default, Debug)]
pub(super) struct LeadershipChecks {
    /// The last question that was asked.
    asked: u64,
    /// The last question whose answer somebody needs.
    needed: u64,
    /// The last question that a quorum has answered.
    answered: u64,
}

/// What an answer to a request waits for.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReplyBarrier {
    /// The commit of this transaction.
    pub(super) behind: Zxid,
    /// The answer to this question, or the commit of a later transaction. 0 if it needs neither.
    question: u64,
}

/// How many PINGs a learner has got and answered.
#[derive(Default, Debug)]
pub(super) struct Pings {
    sent: u64,
    answered: u64,
    /// The unanswered PINGs that ask a question, each with that question. Beyond [`OPEN_MAX`], the last is replaced.
    asks: VecDeque<(u64, u64)>,
    /// The last question that the learner has answered.
    confirmed: u64,
}

impl Leader {
    /// The conditions for the answer to a request that has arrived after the transaction `behind`.
    pub(super) fn due(&mut self, behind: Zxid, answer: &OrderingReply) -> ReplyBarrier {
        let mut needs_check = match answer {
            OrderingReply::Synced(_) => true,
            OrderingReply::Attached { session, .. } => session.is_none(),
            OrderingReply::Revalidated { session, valid, .. } => !valid && *session != SessionId::NONE,
            _ => false,
        };
        if planted::is(Bug::SyncWithoutQuorum) && matches!(answer, OrderingReply::Synced(_)) {
            needs_check = false;
        }
        ReplyBarrier { behind, question: if needs_check { self.need_answer() } else { 0 } }
    }

    /// The number of the next question, which [`Leader::ask`] asks.
    pub fn need_answer(&mut self) -> u64 {
        self.questions.needed = self.questions.asked + 1;
        self.questions.needed
    }

    /// Asks the next question, if somebody needs it and it need not wait for an open one.
    pub fn ask(&mut self, out: &mut LeaderOutput) {
        let LeadershipChecks { asked, needed, answered } = self.questions;
        let open_max = || if self.leases.questions().any(|it| it == needed) { OPEN_MAX } else { 1 };
        if needed == asked || asked - answered >= open_max() {
            return;
        }
        self.questions.asked += 1;
        let serving: Vec<LearnerLinkId> = self.at_stage(|stage| stage == Stage::Serving).collect();
        for link in serving {
            self.ask_learner(link, out);
        }
        self.count_answers(self.questions.asked, out);
    }

    /// Asks a learner the last question, if it is open.
    pub(super) fn ask_learner(&mut self, link: LearnerLinkId, out: &mut LeaderOutput) {
        let LeadershipChecks { asked, answered, .. } = self.questions;
        let Learner { observer, pings, .. } = self.learner(link);
        if answered < asked && !*observer {
            pings.asks.truncate(OPEN_MAX as usize - 1);
            pings.asks.push_back((pings.sent + 1, asked));
            self.ping(link, out);
        }
    }

    pub(super) fn ping(&mut self, link: LearnerLinkId, out: &mut LeaderOutput) {
        let ping = Packet { data: self.news_for(link), ..Packet::bare(PacketKind::Ping, self.last_proposed) };
        let learner = self.learner(link);
        if !learner.kind.is_apache() || learner.stage == Stage::Serving {
            learner.pings.sent += 1;
        }
        send(link, &ping, out);
    }

    pub(super) fn ping_answered(&mut self, link: LearnerLinkId, out: &mut LeaderOutput) {
        let pings = &mut self.learner(link).pings;
        pings.answered += 1;
        if let Some((_, question)) = pings.asks.pop_front_if(|(ping, _)| *ping <= pings.answered) {
            pings.confirmed = question;
            self.count_answers(question, out);
        }
    }

    fn count_answers(&mut self, question: u64, out: &mut LeaderOutput) {
        if self.questions.answered < question && self.view.contains_quorum(&self.answered_by(question)) {
            self.questions.answered = question;
            self.release_answers(self.committed, out);
            self.grant_leases(question, out);
            self.ask(out);
        }
    }

    pub(super) fn assert_checks_are_in_order(&self) {
        let LeadershipChecks { asked, needed, answered } = self.questions;
        assert!((answered..=answered + OPEN_MAX).contains(&asked), "too many open checks: {:?}", self.questions);
        assert!(asked <= needed, "{:?}", self.questions);
        assert!(self.leases.questions().all(|it| answered < it && it <= needed), "{:?}", self.leases);
    }

    /// The servers that have answered this question or a later one, this one included.
    pub fn answered_by(&self, question: u64) -> BTreeSet<ServerId> {
        let me = (self.questions.asked >= question).then_some(self.settings.id);
        self.learners.values().filter(|it| it.pings.confirmed >= question).map(|it| it.sid).chain(me).collect()
    }

    /// Sends all answers that are due. A quorum has the transactions up to `agreed`, which may be committed next.
    pub fn release_answers(&mut self, agreed: Zxid, out: &mut LeaderOutput) {
        for (link, learner) in &mut self.learners {
            while let Some((due, _)) = learner.answers.front()
                && due.is_met(self.committed, agreed, self.questions.answered)
            {
                let (_, packet) = learner.answers.pop_front().expect("looked at just now");
                send(*link, &packet, out);
            }
        }
        while let Some((due, _)) = self.own_answers.front()
            && due.is_met(self.committed, agreed, self.questions.answered)
        {
            out.answers.extend(self.own_answers.pop_front().map(|(_, answer)| answer));
        }
    }
}

impl Pings {
    /// Whether several PINGs have no reply. There is at least one every half tick.
    pub(super) fn is_lagging(&self) -> bool {
        self.sent > self.answered + 1
    }
}

impl ReplyBarrier {
    fn is_met(self, committed: Zxid, agreed: Zxid, answered: u64) -> bool {
        self.behind <= committed && (self.question <= answered || self.behind < agreed)
    }
}
