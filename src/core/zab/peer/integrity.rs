//! The faults of this server's log and tree, and how they are repaired. Whether the server may have forgotten an
//! acknowledgement is a matter of the [data guard](crate::zab::guard).
//!
//! | fault | votes | writes snapshots | repair |
//! | --- | --- | --- | --- |
//! | the history is lost | only if the guard lets it | yes | a SNAP from the leader |
//! | the log contradicts its digests | yes, but avoids leading | no | a SNAP from the leader, or leading |
//! | the tree has diverged from the log | after the repair | no | a matching digest, or reading the tree from disk |

use super::status::Counts;
use crate::proto::digest_check::DigestCheck;
use crate::types::ServerId;

/// The condition of the data on disk at a start.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum DataCondition {
    #[default]
    Good,
    /// The tree differs from the digests at the end of the log.
    Differs,
    /// Data was lost.
    Lost,
}

/// The known faults of the data. [`Integrity::reset`] clears them when the data is replaced.
#[derive(Default)]
pub(super) struct Integrity {
    /// The history was lost. The server has no vote of its own until a leader's state is durable here.
    lost: bool,
    /// The tree differs from the digests that a leader had sent: either that leader's tree was wrong, or the log lacks
    /// transactions. This server votes, because the others may need it, and copies everything from the leader.
    differs: bool,
    /// The comparisons of the tree with the leader's digests. If they show a wrong tree, the log is still right,
    /// because it has the leader's transactions. A match never clears `differs`, which is a fault of the log.
    digests: DigestCheck,
    /// The leader that left out a transaction, as an Apache leader with an old log may do. This server asks it once for
    /// everything.
    gap_of: Option<ServerId>,
}

impl Integrity {
    /// The tree was loaded or replaced.
    pub(super) fn reset(&mut self, condition: DataCondition) {
        self.lost = condition == DataCondition::Lost;
        self.differs = condition == DataCondition::Differs;
        self.digests = DigestCheck::default();
    }

    pub(super) fn is_lost(&self) -> bool {
        self.lost
    }

    pub(super) fn differs(&self) -> bool {
        self.differs
    }

    pub(super) fn is_tree_wrong(&self) -> bool {
        self.digests.is_tree_wrong()
    }

    /// Whether the log is complete, as far as this server knows.
    pub(super) fn is_log_intact(&self) -> bool {
        !self.lost && !self.differs
    }

    pub(super) fn may_snapshot(&self) -> bool {
        !self.is_tree_wrong() && !self.differs
    }

    /// Records the result of comparing the tree's digest with those in the leader's transactions.
    pub(super) fn note_digests(&mut self, check: DigestCheck, counts: &mut Counts) {
        let passed_before = self.digests.passed;
        self.digests.append(check);
        counts.digest_mismatches += check.mismatches();
        counts.passed_digest_mismatches += self.digests.passed - passed_before;
    }

    /// Records the result of comparing the data with that of other servers, during synchronization.
    pub(super) fn note_difference(&mut self, differs: bool) {
        self.differs |= differs;
    }

    /// This server leads, so its tree is the one that counts.
    pub(super) fn become_authoritative(&mut self) {
        self.differs = false;
    }

    /// The leader that left out a transaction.
    pub(super) fn gap_of(&self) -> Option<ServerId> {
        self.gap_of
    }

    pub(super) fn set_gap_of(&mut self, leader: Option<ServerId>) {
        self.gap_of = leader;
    }

    /// A connection to `master` is up. Returns whether to ask for a SNAP: after a gap, a DIFF would leave out the same
    /// transaction again.
    pub(super) fn begin_sync(&mut self, master: ServerId) -> bool {
        self.gap_of.take() == Some(master) || !self.is_log_intact()
    }
}
