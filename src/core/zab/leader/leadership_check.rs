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

use std::collections::BTreeSet;

use super::{Leader, LeaderOutput, Learner, Stage, send};
use crate::planted::{self, Bug};
use crate::proto::quorum::{Packet, PacketKind};
use crate::request::messages::OrderingReply;
use crate::types::{ServerId, SessionId, Zxid};
use crate::zab::effect::LearnerLinkId;

/// Questions have numbers. Only one is open at a time: `answered <= asked <= answered + 1` and `asked <= needed`.
#[derive(Default, Debug)]
pub(super) struct LeadershipChecks {
    /// The last question that was asked.
    asked: u64,
    /// The last question whose answer somebody needs.
    needed: u64,
    /// The last question that a quorum has answered.
    answered: u64,
    /// The servers that have answered the last question, this one included.
    by: BTreeSet<ServerId>,
    /// The last question of [`Leader::poll_members`].
    poll: u64,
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
    /// The PING that asks the last question, until the learner answers it.
    asks: Option<u64>,
    /// The last poll that the learner was asked, and the PING that asked it.
    polled: (u64, u64),
}

impl Leader {
    /// The conditions for the answer to a request that has arrived after the transaction `behind`.
    pub(super) fn due(&mut self, behind: Zxid, answer: &OrderingReply) -> ReplyBarrier {
        let needs_check = match answer {
            OrderingReply::Synced(_) => !planted::is(Bug::SyncWithoutQuorum),
            OrderingReply::Attached { session, .. } => session.is_none(),
            OrderingReply::Revalidated { session, valid, .. } => !valid && *session != SessionId::NONE,
            _ => false,
        };
        ReplyBarrier { behind, question: if needs_check { self.need_answer() } else { 0 } }
    }

    /// The number of the next question, which is asked as soon as the last one is answered.
    pub(super) fn need_answer(&mut self) -> u64 {
        self.questions.needed = self.questions.asked + 1;
        self.questions.needed
    }

    /// Like `need_answer`, for [`Leader::answered_by`].
    pub fn poll_members(&mut self) -> u64 {
        self.questions.poll = self.need_answer();
        self.questions.poll
    }

    /// Asks the next question, if somebody needs it and no other is open.
    pub fn ask(&mut self, out: &mut LeaderOutput) {
        let LeadershipChecks { asked, needed, answered, .. } = self.questions;
        if needed == asked || answered < asked {
            return;
        }
        self.questions.asked += 1;
        self.questions.by = BTreeSet::from([self.settings.id]);
        let serving: Vec<LearnerLinkId> = self.at_stage(|stage| stage == Stage::Serving).collect();
        for link in serving {
            self.ask_learner(link, out);
        }
        self.count_answers(out);
    }

    /// Asks a learner the open question, if there is one.
    pub(super) fn ask_learner(&mut self, link: LearnerLinkId, out: &mut LeaderOutput) {
        let LeadershipChecks { asked, answered, poll, .. } = self.questions;
        let learner = self.learner(link);
        if answered < asked && !learner.observer {
            learner.pings.asks = Some(learner.pings.sent + 1);
            if asked == poll {
                learner.pings.polled = (poll, learner.pings.sent + 1);
            }
            self.ping(link, out);
        }
    }

    pub(super) fn ping(&mut self, link: LearnerLinkId, out: &mut LeaderOutput) {
        let ping = Packet { data: self.news_for(link), ..Packet::bare(PacketKind::Ping, self.last_proposed) };
        let learner = self.learner(link);
        if learner.knows_handover || learner.stage == Stage::Serving {
            learner.pings.sent += 1;
        }
        send(link, &ping, out);
    }

    pub(super) fn ping_answered(&mut self, link: LearnerLinkId, out: &mut LeaderOutput) {
        let Learner { sid, pings, .. } = self.learner(link);
        pings.answered += 1;
        if pings.asks.is_some_and(|asks| asks <= pings.answered) {
            pings.asks = None;
            let sid = *sid;
            self.questions.by.insert(sid);
            self.count_answers(out);
        }
    }

    fn count_answers(&mut self, out: &mut LeaderOutput) {
        if self.questions.answered < self.questions.asked && self.view.contains_quorum(&self.questions.by) {
            self.questions.answered = self.questions.asked;
            self.release_answers(self.committed, out);
            self.grant_leases(self.questions.answered, out);
            self.ask(out);
        }
    }

    pub(super) fn assert_checks_are_in_order(&self) {
        let LeadershipChecks { asked, needed, answered, .. } = self.questions;
        assert!((answered..=answered + 1).contains(&asked), "one check is open at most: {:?}", self.questions);
        assert!(asked <= needed, "{:?}", self.questions);
        assert!(self.leases.questions().all(|it| answered < it && it <= needed), "{:?}", self.leases);
    }

    /// The servers that have answered this poll, this one included. Later questions may have been asked since.
    pub fn answered_by(&self, poll: u64) -> BTreeSet<ServerId> {
        let has_answered = |it: &&Learner| it.pings.polled.0 == poll && it.pings.polled.1 <= it.pings.answered;
        let me = (self.questions.asked >= poll).then_some(self.settings.id);
        self.learners.values().filter(has_answered).map(|learner| learner.sid).chain(me).collect()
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
