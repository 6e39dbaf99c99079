//! Metrics of a server's part in its ensemble.

use super::{Instant, LeaderState, LearnerLinkId, Mode, Peer, Role, ServerId};
use crate::cnxn::Latency;
use crate::jute::Reader;
use crate::proto::quorum::{Packet, PacketKind, lease};
use crate::proto::txn::TxnHeader;
use crate::request::results::CommitBatch;
use crate::types::{WallMs, Zxid};

/// State of a serving member of an ensemble. Source: `dumpMonitorValues` and `registerMetrics` of Apache's four kinds
/// of servers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Status {
    pub mode: Mode,
    /// Number of participants in the configuration in force.
    pub quorum_size: usize,
    /// The server that an observer learns from.
    pub observer_master: Option<ServerId>,
    /// Observers that learn from this server, with their links. `None` if it does not serve observers.
    pub observers: Option<Vec<(ServerId, LearnerLinkId)>>,
    /// Set for a leader.
    pub leading: Option<LeaderMetrics>,
}

/// Counts since the start of the server, over all roles.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Counts {
    /// Transactions proposed as the leader.
    pub proposals: u64,
    /// Transactions committed as the leader.
    pub commits: u64,
    /// Proposals received from a leader while serving.
    pub received_proposals: u64,
    /// Commits and INFORMs received.
    pub received_commits: u64,
    /// Searches for a leader.
    pub lookings: u64,
    /// Learners synchronised by a snapshot.
    pub snapshots: u64,
    /// Learners synchronised without a snapshot.
    pub diffs: u64,
    /// Sessions looked up for learners.
    pub revalidations: u64,
    /// Transactions after which the digest of the tree differed from the leader's.
    pub digest_mismatches: u64,
    /// Those of them after which a digest has matched again, without a repair.
    pub passed_digest_mismatches: u64,
    /// Times that this leader stepped down because a voter looked for another leader.
    pub disloyal_voters: u64,
    /// Sessions that expired while this server led.
    pub expired_sessions: u64,
}

impl Counts {
    /// The digest mismatches that still last, or have needed a repair.
    pub fn lasting_digest_mismatches(&self) -> u64 {
        self.digest_mismatches - self.passed_digest_mismatches
    }
}

/// Durations since the start of the server, over all roles, in ms.
#[derive(Clone, Default, Debug)]
pub struct Times {
    /// From the start of the search for a leader until the server served clients.
    pub unavailable: Latency,
    /// The same, for searches after which this server led.
    pub leader_unavailable: Latency,
    /// From learning the leader's epoch until serving clients, as a follower.
    pub follower_syncs: Latency,
    /// The same, as an observer.
    pub observer_syncs: Latency,
    /// Follower: age of transactions when their proposals arrived, by the leader's clock.
    pub proposals: Latency,
    /// Learner: age of transactions when they were applied.
    pub commits: Latency,
    /// Leader: age of transactions when a quorum had them.
    pub quorum_acks: Latency,
    /// When the server stopped serving.
    away_since: Option<Instant>,
    /// When a learner that does not serve yet learned the leader's epoch.
    sync_since: Option<Instant>,
    /// The last transaction that a ping named, and the time of that ping, until it is committed here.
    awaited: Option<(Zxid, Instant)>,
}

impl Times {
    /// Must be called regularly: see [`Latency::turn`].
    pub(super) fn turn(&mut self, now: Instant) {
        let searches = [&mut self.unavailable, &mut self.leader_unavailable];
        let syncs = [&mut self.follower_syncs, &mut self.observer_syncs];
        let txns = [&mut self.proposals, &mut self.commits, &mut self.quorum_acks];
        for latency in searches.into_iter().chain(syncs).chain(txns) {
            latency.turn(now);
        }
    }

    /// The server stopped serving clients at `now`.
    pub(super) fn away(&mut self, now: Instant) {
        self.away_since.get_or_insert(now);
    }

    /// The server follows a leader, and does not serve yet.
    pub(super) fn learning(&mut self, now: Instant, has_epoch: bool) {
        if has_epoch {
            self.sync_since.get_or_insert(now);
        }
    }

    pub(super) fn role_ended(&mut self) {
        self.sync_since = None;
        self.awaited = None;
    }

    /// The server started serving clients at `now`.
    pub(super) fn serves(&mut self, now: Instant, mode: Mode) {
        if let Some(since) = self.sync_since.take() {
            let syncs = if mode == Mode::Observing { &mut self.observer_syncs } else { &mut self.follower_syncs };
            syncs.add(now.since_ms(since));
        }
        if let Some(since) = self.away_since.take() {
            let ms = now.since_ms(since);
            self.unavailable.add(ms);
            if mode == Mode::Leading {
                self.leader_unavailable.add(ms);
            }
        }
    }

    /// Compares the last transaction that a ping of the leader named with the last one committed here.
    pub(super) fn compared(&mut self, now: Instant, proposed: Zxid, committed: Zxid) {
        if self.awaited.is_none_or(|(awaited, _)| awaited <= committed) {
            // Counter 0 means an epoch without transactions.
            self.awaited = (proposed > committed && proposed.counter() > 0).then_some((proposed, now));
        }
    }

    /// A packet from the leader.
    pub(super) fn packet(&mut self, wall: WallMs, packet: &Packet, mode: Option<Mode>) {
        if (packet.kind, mode) != (PacketKind::Proposal, Some(Mode::Following)) {
            return;
        }
        let header = packet.data.as_ref().and_then(|data| TxnHeader::decode(&mut Reader::new(data)).ok());
        self.proposals.add_since(header.map(|header| header.time), wall);
    }

    /// Transactions were committed.
    pub(super) fn committed(&mut self, wall: WallMs, batch: &CommitBatch, mode: Mode) {
        let latency = if mode == Mode::Leading { &mut self.quorum_acks } else { &mut self.commits };
        latency.add_since(batch.results.times(), wall);
    }
}

impl Counts {
    /// A packet from a leader or a learner.
    pub(super) fn packet(&mut self, packet: &Packet, mode: Option<Mode>) {
        use PacketKind::*;
        match (packet.kind, mode) {
            (Proposal, Some(Mode::Following)) => self.received_proposals += 1,
            (Revalidate, Some(Mode::Leading)) if !lease::is_request(packet) => self.revalidations += 1,
            _ => {}
        }
    }
}

/// Metrics that only a leader has.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeaderMetrics {
    /// Connections of learners, including those that are still being synchronised.
    pub learners: usize,
    /// Followers that are up to date, with and without a vote.
    pub followers: usize,
    /// Up-to-date followers without a vote, which may join the ensemble.
    pub non_voting: usize,
    /// `sync` requests that wait for a commit.
    pub pending_syncs: usize,
    /// How long this server has led, in ms.
    pub uptime_ms: u64,
    /// Sizes of the last, the smallest and the largest proposal, in bytes.
    pub proposal_bytes: Option<[usize; 3]>,
}

impl Peer {
    /// See [`Pipeline::connect_throttle`](crate::request::pipeline::Pipeline::connect_throttle).
    pub fn connect_throttle(&self) -> (f64, u64) {
        (self.throttle.drop_chance(), self.throttle.missing())
    }

    pub fn reset_metrics(&mut self) {
        self.counts = Counts::default();
        let Times { away_since, sync_since, awaited, .. } = self.times;
        self.times = Times { away_since, sync_since, awaited, ..Times::default() };
        if let Role::Leading(leading) = &mut self.role {
            leading.leader.reset_metrics();
            if let LeaderState::Ordering(pipeline) = &mut leading.state {
                pipeline.reset_metrics();
            }
        }
    }

    /// How long this learner has been behind its leader, in ms.
    pub fn behind_ms(&self, now: Instant) -> u64 {
        let committed = self.state().map_or(Zxid::ZERO, |(_, committed)| committed);
        self.times.awaited.filter(|(awaited, _)| *awaited > committed).map_or(0, |(_, since)| now.since_ms(since))
    }

    pub fn times(&self) -> &Times {
        &self.times
    }

    /// Whether the tree differs from a leader's digests, and has not been repaired since.
    pub fn has_digest_mismatch(&self) -> bool {
        self.integrity.is_tree_wrong() || self.integrity.differs()
    }

    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// The phase of the protocol, in Apache's words. Source: `QuorumPeer.ZabState`.
    pub fn phase(&self) -> &'static str {
        let (has_epoch, is_established) = match &self.role {
            Role::Dialing(..) => (false, false),
            Role::Following(following) => (following.learner.has_epoch(), following.learner.is_established()),
            Role::Leading(leading) => (leading.leader.has_epoch(), leading.leader.is_established()),
            Role::Settling(_) | Role::Looking(_) | Role::Changing => return "election",
        };
        match (has_epoch, is_established) {
            (_, true) => "broadcast",
            (true, false) => "synchronization",
            (false, false) => "discovery",
        }
    }

    /// `None` while the server serves no clients, or only reads.
    pub fn status(&self, now: Instant) -> Option<Status> {
        let mode = self.mode()?;
        let quorum_size = self.view.current().members().filter(|member| member.votes()).count();
        let mut status = Status { mode, quorum_size, observer_master: None, observers: None, leading: None };
        match &self.role {
            Role::Following(following) if mode == Mode::Observing => status.observer_master = Some(following.master),
            Role::Following(_) => status.observers = self.observers(),
            Role::Leading(leading) => {
                let (followers, _) = leading.leader.serving();
                status.observers = Some(leading.leader.observers());
                let LeaderState::Ordering(pipeline) = &leading.state else { return None };
                status.leading = Some(LeaderMetrics {
                    learners: leading.leader.links().count(),
                    followers,
                    non_voting: leading.leader.non_voting(),
                    pending_syncs: pipeline.pending_syncs() + leading.leader.pending_syncs(),
                    uptime_ms: now.since_ms(leading.since),
                    proposal_bytes: leading.leader.proposal_bytes(),
                });
            }
            _ => return None,
        }
        Some(status)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Alerts look for changes of the median.
    #[test]
    fn each_search_for_a_leader_changes_the_median_for_some_minutes() {
        let mut times = Times::default();
        let median = |times: &Times| times.leader_unavailable.quantiles([0.5]);
        let mut now = Instant::default();
        assert_eq!(median(&times), None);
        for (ms, expected) in [(10, 10), (30, 10), (30, 30), (20, 20)] {
            times.away(now);
            now = now.after_ms(ms);
            times.serves(now, Mode::Leading);
            assert_eq!(median(&times), Some([expected]), "after {ms} ms");
        }
        for _ in 0..2 {
            now = now.after_ms(300_000);
            times.turn(now);
        }
        assert_eq!((median(&times), times.leader_unavailable.summary.count), (None, 4));
    }

    #[test]
    fn a_learner_is_behind_until_it_has_the_transaction_of_a_ping() {
        let mut times = Times::default();
        let since = |times: &Times| times.awaited.map(|(_, since)| since.0);
        for (now, proposed, committed, expected) in [
            (1, 7, 7, None),
            (2, 9, 7, Some(2)),
            // A later proposal does not restart the time.
            (3, 12, 8, Some(2)),
            (4, 12, 9, Some(4)),
            (5, 12, 12, None),
            // A new epoch without a transaction.
            (6, 1 << 32, 12, None),
        ] {
            times.compared(Instant(now), Zxid(proposed), Zxid(committed));
            assert_eq!(since(&times), expected, "at {now}");
        }
    }
}
