//! The digest check: a new leader detects that its tree has diverged, before it serves clients.
//!
//! When a learner has the leader's history, both have applied the same transactions, so their trees must be equal. The
//! learner sends the digest of its tree with the ACK of NEWLEADER:
//!
//! - If a quorum agrees on a different tree, this server steps down, and copies everything from the next leader.
//! - If a quorum has the tree of this server, the others copy it: they get the digest with UPTODATE.
//! - Otherwise nobody can tell who is right, for example when one of three servers is missing. After a moment, this
//!   server leads, and all trees stay as they are. Digests of later transactions then show the difference.
//! - If a later learner completes a quorum for the tree of this server, those with another tree must synchronize again.
//!
//! Apache's servers send no digest, and count as if they agreed.

use std::collections::{BTreeMap, BTreeSet};

use super::{HandlerStage, Leader, LeaderOutput, Phase};
use crate::planted::{self, Bug};
use crate::proto::quorum::TreeDigest;
use crate::types::{Instant, ServerId};
use crate::zab::effect::LearnerLinkId;

/// How long a new leader waits for more replies if some followers have another tree.
const DIGEST_TIMEOUT_MS: u64 = 1000;

/// The digests that learners have reported.
#[derive(Default, Debug)]
pub(super) struct LearnerDigests {
    /// Servers with the same tree as this one.
    same: BTreeSet<ServerId>,
    /// Followers with another tree, by its digest.
    other: BTreeMap<u64, BTreeSet<ServerId>>,
    /// All learners with another tree, until a quorum has that of this server.
    doubtful: BTreeSet<ServerId>,
    /// When a tie ends.
    until: Option<Instant>,
    /// Nobody else can lead, so this server leads whatever the others say.
    pub(super) must_lead: bool,
}

impl Leader {
    /// No other server has led for too long, so this one leads whatever tree the others have.
    pub fn must_lead(&mut self) {
        self.trees.must_lead = true;
    }

    /// Whether the learner may have the same tree as this server.
    pub(super) fn compare_trees(&mut self, now: Instant, link: LearnerLinkId, reported: Option<TreeDigest>) -> bool {
        let learner = self.learner(link);
        let sid = learner.sid;
        let observer = learner.observer;
        let Some((reported, mine)) = reported.zip(learner.tree) else { return true };
        if !reported.contradicts(&mine) {
            if reported == mine {
                self.trees.same.insert(sid);
                self.trees.doubtful.remove(&sid);
            }
            return true;
        }
        tracing::error!(
            "Server {sid} has another tree than this one after {}: {:x}, here {:x}",
            reported.zxid,
            reported.digest,
            mine.digest
        );
        self.trees.doubtful.insert(sid);
        let mut may_object = !observer && self.phase == Phase::NewLeaderAcks;
        if planted::is(Bug::WrongTreeLeads) {
            may_object = false;
        }
        if !may_object {
            return true;
        }
        self.trees.other.entry(reported.digest).or_default().insert(sid);
        self.trees.until.get_or_insert(now.after_ms(DIGEST_TIMEOUT_MS));
        false
    }

    /// Whether a quorum has one tree, which differs from that of this server.
    pub(super) fn is_contradicted(&self) -> bool {
        !self.trees.must_lead && self.trees.other.values().any(|servers| self.view.contains_quorum(servers))
    }

    /// Ends a tie.
    pub(super) fn accept_other_trees(&mut self, now: Instant, out: &mut LeaderOutput) {
        if self.phase == Phase::NewLeaderAcks && self.trees.until.is_some_and(|until| now >= until) {
            self.synced.extend(self.trees.other.values().flatten());
            self.establish_with_quorum(now, out);
        }
    }

    /// The digest that a learner must have, if a quorum has it.
    pub(super) fn confirmed_digest(&mut self, link: LearnerLinkId) -> Option<TreeDigest> {
        if self.has_confirmed_tree() { self.learner(link).tree } else { None }
    }

    /// Disconnects the learners that serve another tree than a quorum has. They get its digest when they return.
    pub(super) fn disconnect_other_trees(&mut self, out: &mut LeaderOutput) {
        if self.trees.doubtful.is_empty() || !self.has_confirmed_tree() {
            return;
        }
        let doubtful = std::mem::take(&mut self.trees.doubtful);
        let serving =
            self.learners.iter().filter(|(_, it)| it.stage == HandlerStage::Serving && doubtful.contains(&it.sid));
        for link in serving.map(|(link, _)| *link).collect::<Vec<_>>() {
            self.refuse(link, "a quorum has another tree".to_owned(), out);
        }
    }

    fn has_confirmed_tree(&self) -> bool {
        self.view.contains_quorum(&self.trees.same.iter().copied().chain([self.settings.id]).collect())
    }
}
