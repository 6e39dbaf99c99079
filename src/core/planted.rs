//! Bugs that can be switched on for tests. A test of the simulator plants each one and checks that the simulator finds
//! it.
//!
//! The code states the real rule first. A statement of its own then calls [`is`], and overrides the result:
//!
//! ```text
//! let mut has_quorum = self.view.contains_quorum(acked);
//! if planted::is(Bug::NextEpochAlone) {
//!     has_quorum = true;
//! }
//! ```
//!
//! Without the feature `sim`, `is` is a constant `false`, and `plant` does not exist. With it, `is` reads one byte,
//! which only tests set. Copies of the state machines with bugs would not be the shipped code.

/// Whether this build has test hooks.
pub const HAS_TEST_HOOKS: bool = cfg!(feature = "sim");

/// A planted bug. The simulator finds those in [`Bug::ALL`]: `tests/sim/planted` lists the seeds. The systematic search
/// (`tests/sim/search`) or a unit test finds each other one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Bug {
    /// A follower acknowledges a proposal before it has flushed it.
    AckBeforeFlush = 1,
    /// A follower saves its leader's epoch before it has flushed the leader's history (ZOOKEEPER-4643).
    EpochBeforeHistory,
    /// A follower acknowledges NEWLEADER before it has flushed the leader's history (ZOOKEEPER-4646).
    NewLeaderAckBeforeFlush,
    /// Votes ignore how far a log goes in its epoch, and a leader accepts followers with newer logs.
    VoteIgnoresLog,
    /// A follower shows its clients transactions that are not committed.
    FollowerShowsProposals,
    /// A leader commits transactions that no quorum has acknowledged.
    CommitWithoutQuorum,
    /// A leader serves clients before a quorum has its history.
    LeaderBeforeQuorumHasHistory,
    /// A learner gets new proposals only after it has acknowledged NEWLEADER.
    ProposalsForwardedLate,
    /// A learner forgets the proposals that arrived before UPTODATE.
    PendingLostAtUpToDate,
    /// A learner keeps no synchronised transactions in memory, so a later DIFF has a gap (ZOOKEEPER-4925).
    HoleInHistory,
    /// A learner keeps a leader's snapshot although the leader was lost before NEWLEADER.
    PartialSnapshotKept,
    /// Old log segments stay when a server's state is replaced, and bring back what was cut.
    StaleLogKept,
    /// A server that takes over a leader's state does not write it to disk.
    ReplaceNotDurable,
    /// The cut of a segment is not flushed.
    CutNotDurable,
    /// A rollback in memory keeps the sessions of the discarded transactions.
    SessionsNotRolledBack,
    /// A server still serves a session on its old connection after the session has moved.
    MovedSessionWrites,
    /// A session that is being closed can still create ephemerals (ZOOKEEPER-1208).
    EphemeralAfterClose,
    /// Learners do not tell the leader which sessions are alive.
    TouchesLost,
    /// A server gives out the same session ids each time it begins to serve.
    SessionIdReused,
    /// A data watch that a client sets again after a reconnection misses the changes in between.
    WatchLostOnReconnect,
    /// The reply to a write leaves before the event that the write causes.
    ReplyBeforeEvent,
    /// A read is answered before an earlier write of the same connection.
    ReadOvertakesWrite,
    /// Recovery accepts log records with a wrong checksum.
    ChecksumIgnored,
    /// A server does not start if its epoch file is older than its log.
    EpochBehindRefused,
    /// New files get their names without a flush of their content.
    FileNotFlushed,
    /// Directories are not flushed after a file is created, renamed or removed.
    DirectoryNotFlushed,
    /// The marker of a replacement is removed before the files of the old state.
    MarkerRemovedFirst,
    /// A failed flush of the log counts as a successful one.
    FlushErrorIgnored,
    /// Log segments are reused while an older snapshot still needs them.
    SegmentsReleasedTooEarly,
    /// A new leader uses the epoch of the last one.
    EpochReused,
    /// A leader without a quorum continues to lead.
    LonelyLeaderStays,
    /// A learner that loses its leader forgets its uncommitted transactions.
    TailDroppedAtEnd,
    /// Logs in Apache's format stay when a server's state is replaced, and bring back what was cut.
    ConvertedLogKept,
    /// A learner gets a DIFF from the log on disk although the log does not have its last transaction.
    StoredDiffUnchecked,
    /// A DIFF from the log on disk lacks its first transaction.
    StoredDiffBeginsLate,
    /// A leader whose epoch is full begins the next one before a quorum has accepted it.
    NextEpochAlone,
    /// A leader saves the next epoch before it has flushed all transactions of the last one.
    NextEpochBeforeHistory,
    /// Other snapshots stay when a server's state is replaced, and bring back what was cut (ZOOKEEPER-1549).
    NewerSnapshotKept,
    /// The purge also removes the newest snapshots, which the log needs.
    SnapshotsPurgedTooEarly,
    /// In an election, only the first vote of each server counts.
    StaleVoteKept,
    /// A leader answers learners only after the whole batch of commits, not after their transaction.
    RepliesAfterBatch,
    /// A standalone server answers writes before it has flushed them.
    StandaloneAckBeforeFlush,
    /// While requests wait for room on the disk, later ones of the same connection overtake them.
    HeldOvertaken,
    /// Requests that waited for room on the disk continue in reverse order.
    HeldReversed,
    /// A server writes a snapshot with transactions that its log has not flushed.
    SnapshotBeforeSafe,
    /// If the disk is full, a server continues as if its epochs were saved.
    EpochsLostOnFullDisk,
    /// A learner never gives up connecting to a leader that it cannot reach.
    DialledForEver,
    /// After a reconfiguration, a server still uses the old election addresses of the others.
    MovedPeersForgotten,
    /// A leader offers learners transactions from log segments that it has released.
    ReleasedLogOffered,
    /// A server writes a snapshot that it planned under a leader that it has lost since.
    LostLeadersSnapshot,
    /// A client continues its session before the session's earlier writes are committed.
    AttachedTooEarly,
    /// A read lacks a write that another client of the same server has seen.
    ReadBehindOthers,
    /// The fast path for getData answers although an earlier write of the connection has no reply.
    BatchedReadOvertakesWrite,
    /// A server does not look for its clients' writes in the history of the next leader, and repeats them.
    WritesRepeated,
    /// Clients stay connected although the next leader has sent a snapshot, which hides what they have missed.
    HeldAfterSnapshot,
    /// Requests that were lost with the leader are not sent to the next one.
    LostRequestsForgotten,
    /// Requests go to the next leader in reverse order.
    ResentInReverse,
    /// A server closes the connections of its clients as soon as it loses its leader.
    ClientsNotHeld,
    /// A server without a leader keeps its clients for ever.
    HeldForEver,
    /// Servers vote again for a leader that nobody could reach.
    UnreachableElectedAgain,
    /// A leader without room for its epoch keeps the role until `initLimit` ends.
    LeaderWithoutRoomStays,
    /// A new leader does not count an observer that gets a vote.
    PromotedObserverIgnored,
    /// A leader proposes members that it has not heard of for `syncLimit`.
    MembersNotPinged,
    /// A leader answers a `sync` without asking whether it still leads (ZOOKEEPER-1675).
    SyncWithoutQuorum,
    /// A server with another tree than the others may lead.
    WrongTreeLeads,
    /// A follower's acknowledgement of a flush also covers transactions that are not flushed yet.
    AckBeyondFlush,
    /// A follower commits what its leader has flushed, before it has flushed that itself.
    CommitWithLeaderAlone,
    /// A follower sends an Apache leader one acknowledgement for several transactions.
    OneAckForApache,
    /// A leader sends Apache's followers one commit for several transactions.
    OneCommitForApache,
    /// The end of a connection between servers may be reported before its beginning.
    EndBeforeBeginning,
    /// After two reconfigurations, the election port may be open where the older one says.
    OldPortOpened,
    /// An elected server ends after one failure to open its learner port.
    LearnerPortTriedOnce,
    /// An elected server that cannot open its learner port never ends.
    LearnerPortTriedForEver,
    /// An elected server ends if one of several addresses of its learner port cannot be opened.
    LearnerPortNeedsAllAddresses,
    /// A connection that arrives while the client port closes stays open, and nobody serves it.
    AcceptCancelled,
    /// The election port closes only after the server has resolved its own name.
    ClosedAfterLookUp,
    /// A link is read as long as it has data, and other tasks wait.
    ReadWithoutPause,
    /// Each task begins a lookup of its own, on any helper thread.
    LookUpsNotShared,
    /// A deleted znode's last body stays reachable through an old copy of the index until it is freed. It takes threads
    /// and a sanitizer to find this: see `tree/store/tests.rs`.
    StaleIndexReachesFreedBody,
    /// During a reconfiguration, a leader truncates proposals that a follower may have acknowledged to its clients.
    AcknowledgedTailTruncated,
    /// A learner takes the next epoch of its leader for a new leadership, and sends its requests again.
    RolloverTakenForFailover,
    /// A server keeps a connection open although its session has a later transaction from elsewhere.
    FenceIgnored,
    /// A connection stays open after its lease has expired.
    LeaseIgnored,
    /// A leader grants leases to learners without checking that it still leads.
    LeaseWithoutQuorum,
    /// A rate limit charges for writes that the client has no permission for.
    ForbiddenWritesCharged,
    /// After a change of its link, a learner acquires the sessions of closed connections too.
    ClosedSessionsClaimed,
    /// The history for persistent watches lacks the transactions that were applied while no clients were served.
    BackfillSkipped,
    /// The replay for persistent watches counts the time without a leader, in which no session expires.
    LeaderlessTimeCounted,
    /// A new leader does not learn the timeouts that kept sessions have negotiated since they were opened.
    RenegotiatedTimeoutLost,
    /// Pings behind requests that wait because of backpressure get no reply.
    PingsWaitUnderBackpressure,
    /// A client that waits for the server counts as silent, unless it has too many unanswered requests.
    WaitCountsAsSilence,
    /// A standalone server answers a reconnect only after its next flush.
    HandshakeWaitsForFlush,
    /// A write that waits for a rate limit keeps its session alive.
    RateLimitExcusesSilence,
    /// A silent connection stays open for as long as its requests wait for the throttle.
    ThrottleKeepsDeadClient,
    /// A server that becomes the leader forgets which sessions its own clients have.
    OwnersLostOnPromotion,
    /// A leader's snapshot has the timeout that a session was opened with, not the longer one that was logged later.
    SnapshotHasFirstTimeout,
    /// A server with a new directory votes beside members of an ensemble.
    WipedServerVotes,
    /// A server that has never served counts as wiped.
    FirstStartCountsAsWipe,
    /// A server that has lost its records takes the members that it has not seen since for strangers.
    MembersForgotten,
    /// A server votes although some of its files are missing.
    LostFilesIgnored,
    /// A server votes with another server's directory.
    OwnerIgnored,
    /// A server votes although others have seen it with later data.
    OldVolumeVotes,
    /// Servers of different ensembles elect and follow each other.
    ForeignVotesCounted,
    /// A server votes at once after its list of voters was edited.
    EditedMembersTrusted,
    /// The id of an ensemble excludes others before a quorum has stored it.
    IdBoundWithoutQuorum,
    /// A server in doubt abstains even if all voters are there, and it is needed.
    DoubtNeverEnds,
    /// A learner lets a leader remove transactions that it knows as committed.
    CommittedWritesDiscarded,
    /// Doubt ends with the leader's epoch, before the outstanding proposals are logged.
    DoubtEndsWithEpoch,
    /// The directory of the snapshots is flushed instead of that of the log.
    WrongDirectoryFlushed,
    /// A ping is answered at once, ahead of the earlier requests of its connection.
    PingOvertakesRequest,
    /// A ping waits for the earlier requests of its connection, however long they take.
    PingWaitsForEver,
    /// A stopping leader still answers votes, and a follower that has joined it stays with it after its restart.
    StoppedLeaderFollowed,
    /// A job continues after the server has dropped its tree, and reports existing znodes as deleted.
    JobOutlivesTree,
    /// A job continues on a closing connection, and its reply covers the events that were dropped meanwhile.
    JobOutlivesConnection,
    /// A replay continues after a snapshot has replaced the history, skips the lost changes, and replies.
    ReplaySkipsLostHistory,
    /// The reply to a `setWatches` has the newest zxid, although the client may have further watches to restore.
    BatchReplyShowsNewest,
}

impl Bug {
    /// The bugs that the simulator searches for.
    pub const ALL: [Bug; 101] = [
        Bug::AckBeforeFlush,
        Bug::EpochBeforeHistory,
        Bug::NewLeaderAckBeforeFlush,
        Bug::VoteIgnoresLog,
        Bug::FollowerShowsProposals,
        Bug::CommitWithoutQuorum,
        Bug::LeaderBeforeQuorumHasHistory,
        Bug::ProposalsForwardedLate,
        Bug::PendingLostAtUpToDate,
        Bug::HoleInHistory,
        Bug::PartialSnapshotKept,
        Bug::StaleLogKept,
        Bug::ReplaceNotDurable,
        Bug::CutNotDurable,
        Bug::SessionsNotRolledBack,
        Bug::MovedSessionWrites,
        Bug::EphemeralAfterClose,
        Bug::TouchesLost,
        Bug::SessionIdReused,
        Bug::WatchLostOnReconnect,
        Bug::ReplyBeforeEvent,
        Bug::ReadOvertakesWrite,
        Bug::ChecksumIgnored,
        Bug::EpochBehindRefused,
        Bug::FileNotFlushed,
        Bug::DirectoryNotFlushed,
        Bug::MarkerRemovedFirst,
        Bug::FlushErrorIgnored,
        Bug::SegmentsReleasedTooEarly,
        Bug::EpochReused,
        Bug::LonelyLeaderStays,
        Bug::TailDroppedAtEnd,
        Bug::ConvertedLogKept,
        Bug::StoredDiffUnchecked,
        Bug::StoredDiffBeginsLate,
        Bug::NextEpochAlone,
        Bug::NextEpochBeforeHistory,
        Bug::NewerSnapshotKept,
        Bug::SnapshotsPurgedTooEarly,
        Bug::StaleVoteKept,
        Bug::RepliesAfterBatch,
        Bug::StandaloneAckBeforeFlush,
        Bug::HeldOvertaken,
        Bug::HeldReversed,
        Bug::SnapshotBeforeSafe,
        Bug::EpochsLostOnFullDisk,
        Bug::DialledForEver,
        Bug::MovedPeersForgotten,
        Bug::ReleasedLogOffered,
        Bug::LostLeadersSnapshot,
        Bug::AttachedTooEarly,
        Bug::ReadBehindOthers,
        Bug::BatchedReadOvertakesWrite,
        Bug::WritesRepeated,
        Bug::HeldAfterSnapshot,
        Bug::LostRequestsForgotten,
        Bug::ResentInReverse,
        Bug::ClientsNotHeld,
        Bug::HeldForEver,
        Bug::UnreachableElectedAgain,
        Bug::LeaderWithoutRoomStays,
        Bug::PromotedObserverIgnored,
        Bug::MembersNotPinged,
        Bug::SyncWithoutQuorum,
        Bug::WrongTreeLeads,
        Bug::AckBeyondFlush,
        Bug::CommitWithLeaderAlone,
        Bug::OneAckForApache,
        Bug::OneCommitForApache,
        Bug::EndBeforeBeginning,
        Bug::OldPortOpened,
        Bug::LearnerPortTriedOnce,
        Bug::LearnerPortTriedForEver,
        Bug::LearnerPortNeedsAllAddresses,
        Bug::AcceptCancelled,
        Bug::ClosedAfterLookUp,
        Bug::ReadWithoutPause,
        Bug::LookUpsNotShared,
        Bug::LeaseIgnored,
        Bug::WaitCountsAsSilence,
        Bug::HandshakeWaitsForFlush,
        Bug::RateLimitExcusesSilence,
        Bug::ThrottleKeepsDeadClient,
        Bug::BackfillSkipped,
        Bug::WipedServerVotes,
        Bug::LostFilesIgnored,
        Bug::OwnerIgnored,
        Bug::OldVolumeVotes,
        Bug::ForeignVotesCounted,
        Bug::EditedMembersTrusted,
        Bug::IdBoundWithoutQuorum,
        Bug::DoubtNeverEnds,
        Bug::CommittedWritesDiscarded,
        Bug::WrongDirectoryFlushed,
        Bug::PingOvertakesRequest,
        Bug::PingWaitsForEver,
        Bug::StoppedLeaderFollowed,
        Bug::JobOutlivesTree,
        Bug::JobOutlivesConnection,
        Bug::ReplaySkipsLostHistory,
        Bug::BatchReplyShowsNewest,
    ];
}

pub use switch::is;
#[cfg(any(test, feature = "sim"))]
pub use switch::plant;

/// Unit tests run in parallel, so each has its own switch.
#[cfg(test)]
mod switch {
    use std::cell::Cell;

    use super::Bug;

    thread_local! {
        static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
    }

    /// Switches this bug on and all others off, in this thread.
    pub fn plant(bug: Option<Bug>) {
        PLANTED.set(bug);
    }

    /// Whether this bug is switched on.
    pub fn is(bug: Bug) -> bool {
        PLANTED.get() == Some(bug)
    }
}

#[cfg(all(feature = "sim", not(test)))]
mod switch {
    use std::sync::atomic::{AtomicU8, Ordering};

    use super::Bug;

    static PLANTED: AtomicU8 = AtomicU8::new(0);

    /// Switches this bug on and all others off, in the whole process.
    pub fn plant(bug: Option<Bug>) {
        PLANTED.store(bug.map_or(0, |bug| bug as u8), Ordering::Relaxed);
    }

    /// Whether this bug is switched on.
    pub fn is(bug: Bug) -> bool {
        PLANTED.load(Ordering::Relaxed) == bug as u8
    }
}

#[cfg(not(any(test, feature = "sim")))]
mod switch {
    use super::Bug;

    /// There are no planted bugs without the feature `sim`.
    #[inline(always)]
    pub const fn is(_: Bug) -> bool {
        false
    }
}
