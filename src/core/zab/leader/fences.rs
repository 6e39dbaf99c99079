//! Lets clients read after a reconnect, although slow disks delay the commit of their [fences](crate::request::fence).
//!
//! ```text
//! PROPOSAL of a fence ──a tick without its commit──> PING to all ──all replies──> PING with "received"
//! ```
//!
//! Any server may have the old connection of a session, so all must reply. Apache's followers need not, because they
//! resend no write after a failover. Observers get no proposals. While there may be one, reads wait for the commit.

use super::{Leader, LeaderOutput, Learner, Stage};
use crate::jute::Reader;
use crate::proto::quorum;
use crate::proto::txn::{LoggedTxn, TxnHeader};
use crate::request::fence;
use crate::types::{Instant, Zxid};

/// A handshake at a learner of Apache waits for its fence between this time and twice this time, at most.
const HANDSHAKE_WAIT_MS: u64 = 200;

#[derive(Default, Debug)]
pub(super) struct SlowFences {
    /// The last proposal at the previous tick.
    proposed: Zxid,
    /// Fences up to this proposal need no further poll.
    polled: Zxid,
    /// The question that has followed `polled`, until all have answered it.
    question: Option<u64>,
    /// When the handshakes up to this proposal have waited long enough.
    overdue: (Instant, Zxid),
}

impl Leader {
    /// Polls the followers if a fence has waited since the last tick.
    pub(super) fn poll_slow_fences(&mut self) {
        let proposed = std::mem::replace(&mut self.fences.proposed, self.last_proposed);
        self.poll_fences(proposed);
    }

    /// Ends slow handshakes at Apache's learners also without a poll. Their clients could not reconnect otherwise.
    pub(super) fn end_overdue_handshakes(&mut self, now: Instant, out: &mut LeaderOutput) {
        if now < self.fences.overdue.0 {
            return;
        }
        let next = (now.after_ms(HANDSHAKE_WAIT_MS), self.last_proposed);
        let (_, overdue) = std::mem::replace(&mut self.fences.overdue, next);
        if overdue > self.committed && self.learners.values().any(|it| !it.knows_handover && !it.answers.is_empty()) {
            self.end_handshakes(overdue, out);
        }
    }

    /// Polls the followers if there is an uncommitted fence up to `proposed`, unless a poll is under way.
    pub(super) fn poll_fences(&mut self, proposed: Zxid) {
        let SlowFences { polled, question, .. } = self.fences;
        if question.is_some() && polled > self.committed {
            return;
        }
        let slow = self.outstanding.iter().rev().skip_while(|it| it.0 > proposed).take_while(|it| it.0 > polled);
        let mut headers = slow.flat_map(|(_, payload)| TxnHeader::decode(&mut Reader::new(payload)));
        let has_fence = headers.any(|header| fence::is_xid(header.cxid));
        self.fences.question = has_fence.then(|| self.need_answer());
        self.fences.polled = if has_fence { self.last_proposed } else { proposed.max(polled) };
    }

    /// Tells the followers once all have answered the poll. Returns the fences whose connections may read.
    pub fn announce_fences(&mut self, out: &mut LeaderOutput) -> Vec<TxnHeader> {
        let SlowFences { polled, question: Some(question), .. } = self.fences else { return Vec::new() };
        let mut answered = self.answered_by(question);
        let of_apache = self.learners.values().filter(|it| it.is_apaches_follower());
        answered.extend(of_apache.map(|it| it.sid).chain([self.settings.id]));
        // Between two epochs, a follower answers PINGs before it looks at proposals.
        let is_in_epoch = |it: &Learner| self.acked.get(&it.sid).is_some_and(|acked| acked.epoch() == self.epoch.0);
        // Observer masters take no batches.
        let is_follower = |it: &Learner| {
            it.is_apaches_follower() || answered.contains(&it.sid) && it.knows_batches && is_in_epoch(it)
        };
        let members = || self.view.current().members().chain(self.view.last_seen().members());
        if !members().all(|member| answered.contains(&member.id)) || !self.learners.values().all(is_follower) {
            return Vec::new();
        }
        self.fences.question = None;
        for link in self.at_stage(|stage| stage == Stage::Serving).collect::<Vec<_>>() {
            self.ping(link, Some(polled), out);
        }
        self.end_handshakes(polled, out)
    }

    /// Apache's learners serve reads from the reply to REVALIDATE on. That no longer waits for the fences up to `last`
    /// that follow no uncommitted write of their session. Returns these fences.
    fn end_handshakes(&mut self, last: Zxid, out: &mut LeaderOutput) -> Vec<TxnHeader> {
        let uncommitted = self.outstanding.iter().take_while(|(zxid, _)| *zxid <= last);
        let fences =
            fence::without_writes(uncommitted.map(|(_, txn)| LoggedTxn::decode(txn).expect("it was encoded here")));
        for (due, packet) in self.learners.values_mut().flat_map(|learner| &mut learner.answers) {
            if let Ok(at) = fences.binary_search_by_key(&due.behind, |fence| fence.zxid)
                && packet.data == Some(quorum::encode_revalidated(fences[at].session, true))
            {
                due.behind = self.committed;
            }
        }
        self.release_answers(self.committed, out);
        fences
    }
}
