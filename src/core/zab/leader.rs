//! The leader's side of discovery, synchronisation and broadcast.
//!
//! ```text
//! Discovery ──quorum of FOLLOWERINFO──> EpochAcks ──quorum of ACKEPOCH──> NewLeaderAcks ──quorum of ACK(epoch, 0)──>
//!   Broadcast
//! ```
//!
//! The leader saves the accepted epoch during EpochAcks and the current one during NewLeaderAcks, at the same time as
//! its learners. Neither phase ends before its own epoch is durable. So if it crashes earlier, no quorum follows this
//! epoch, and it may use the number again.
//!
//! Each learner takes the same steps on its own, and may join in any phase of the leader. It gets every proposal that
//! is made after its synchronisation was put together.
//!
//! Acknowledgements are cumulative: links are FIFO and learners acknowledge in order, so only the highest one counts.
//! The leader's own acknowledgement comes from its own flush.
//!
//! `reconfig` changes the configuration, and `leader_transfer` names a successor. A leader whose zxid counter is
//! exhausted starts the next one: see `epoch_rollover`. `leadership_check` confirms that this server still leads.
//!
//! Source: `Leader.java`, `LearnerHandler.java`; Zab phases 1 to 3.

mod apache_3_4;
mod digest_check;
mod discovery;
mod duplicates;
mod election_time;
mod epoch_rollover;
mod keeper;
mod leader_transfer;
mod leadership_check;
mod leases;
mod reconfig;
mod sync;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use self::digest_check::LearnerDigests;
use self::leadership_check::{LeadershipChecks, Pings, ReplyBarrier};
use self::leases::LeaseRequests;
use self::reconfig::ReconfigProgress;
use super::effect::{self, Effect, Epochs, LearnerLinkId, Reason, Settings};
use super::flush_lag::FlushLag;
use super::history::{History, StoredLog};
use super::quorum::QuorumView;
use crate::cnxn::Latency;
use crate::planted::{self, Bug};
use crate::proto::quorum::{
    self, Features, ForwardedRequest, Packet, PacketKind, PeerKind, Revalidation, TreeDigest, WritesPacket, lease,
};
use crate::request::keeper::KeeperSupport;
use crate::request::messages::{OrderingReply, OrderingRequest, SharedProposals};
use crate::request::writes::{Writer, Writes};
use crate::types::{CnxnId, Epoch, Instant, ServerId, Zxid};

/// What a leader knows about members whose data may not be a prefix of its own history.
#[derive(Default)]
struct DivergedMembers {
    /// The current epochs of participants that looked for a leader, from their votes.
    epochs_of_data: BTreeMap<ServerId, Epoch>,
    /// Members whose last transaction is of this epoch, but not from this leader. The leader refuses them even after it
    /// has reached that zxid.
    foreign_histories: BTreeMap<ServerId, Zxid>,
}

/// The servers that limit which requests a leader accepts, because they may run Apache.
#[derive(Default)]
struct ApacheServers {
    /// Members that may be Apache's servers, whether they are connected or not: see [`Leader::keeper_support`].
    without_keeper: BTreeSet<ServerId>,
    /// The learners that run Apache 3.4. Participants also count while they are away.
    of_3_4: BTreeSet<ServerId>,
}

/// The sources of a learner's synchronisation.
#[derive(Clone, Copy)]
pub struct SyncSources<'a> {
    /// The newest committed transactions.
    pub history: &'a History,
    /// The last transaction in the tree that a snapshot would contain. The rest of the history follows it.
    pub visible: Zxid,
    /// The digest of that tree.
    pub digest: u64,
    /// Its approximate size as a snapshot.
    pub snapshot_bytes: u64,
    /// The usable part of the log on disk, if any.
    pub stored: Option<StoredLog>,
}

/// Output of a step of the leader.
#[derive(Default, Debug)]
pub struct LeaderOutput {
    pub effects: Vec<Effect>,
    /// Requests of learners, for the pipeline.
    pub requests: Vec<OrderingRequest>,
    /// Replies for this server's own clients.
    pub replies: Vec<OrderingReply>,
    /// Learners that get a snapshot of the committed state, each with its position among the effects.
    pub snapshots: Vec<(usize, LearnerLinkId)>,
    /// Number of learners that were synchronised without a snapshot.
    pub diffs: u64,
    /// The leader has its quorum and serves, or has started the next epoch.
    pub established: bool,
    /// Configurations to make durable before the call of [`Leader::config_saved`].
    pub view: Option<QuorumView>,
    /// The leader gives up, for this reason.
    pub failed: Option<Reason>,
    /// Set with `failed` if a quorum has another tree than this server.
    pub is_contradicted: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Phase {
    /// Learners report their accepted epochs; the new epoch is higher than those of a quorum.
    Discovery { heard: BTreeSet<ServerId> },
    /// The leader has announced the epoch and waits for a quorum to accept it, this server included.
    EpochAcks { acked: BTreeSet<ServerId> },
    /// A quorum takes over the history, this server included.
    NewLeaderAcks,
    /// A quorum has the history. The leader makes a configuration durable that was only proposed before.
    SavingConfig,
    /// A quorum has the history, and the leader proposes transactions.
    Broadcast,
    /// The epoch is full and everything in it is committed. The leader makes the next epoch durable.
    SavingNext,
    /// The leader has announced the next epoch to the serving learners and waits for a quorum to accept it.
    NextEpochAcks { acked: BTreeSet<ServerId> },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum HandlerStage {
    /// The learner has sent nothing yet.
    Connected,
    /// The learner's accepted epoch is known.
    WaitsForEpoch,
    /// LEADERINFO was sent.
    Asked,
    /// The learner's last zxid is known. Synchronisation starts as soon as the leader's history is fixed.
    WaitsForHistory { last: Zxid },
    /// NEWLEADER was sent.
    Syncing,
    /// The learner has the history, and waits until a quorum has it.
    Synced,
    /// UPTODATE was sent.
    Serving,
}

/// State of a leader that another server replaces.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Resigned {
    /// The next leader. `None` leaves the choice to an election.
    successor: Option<ServerId>,
    /// When the followers must have left. Set at the next tick.
    until: Option<Instant>,
}

#[derive(Debug)]
struct LearnerHandler {
    sid: ServerId,
    observer: bool,
    stage: HandlerStage,
    /// The link ends if no packet arrives before this time.
    deadline: Instant,
    /// Time beyond `initLimit` in which the learner may save the snapshot that it gets, in ms.
    install_ms: u64,
    /// The oldest proposal that the learner has not acknowledged, and when it was sent.
    unacked: Option<(Zxid, Instant)>,
    /// How long the last two of these proposals have waited.
    ack_ms: [u64; 2],
    /// The last transaction that the learner has once it acknowledges the history. It gets no commits up to this one,
    /// and serves once that is committed.
    synced_to: Zxid,
    /// This server's tree when it sent the history.
    tree: Option<TreeDigest>,
    kind: PeerKind,
    /// Whether one COMMIT is enough for all transactions up to it, once the learner serves.
    knows_batches: bool,
    /// Whether the learner has sent requests since the last proposal.
    has_new_requests: bool,
    /// The last transaction that may be a reply to one of its requests.
    awaits: Zxid,
    /// What it knows to be durable here: see [`Leader::share_durable`].
    knows_durable: Zxid,
    /// When it last reported touches, even none.
    reported: Instant,
    /// Replies to the learner's requests, in order.
    replies: VecDeque<(ReplyBarrier, Packet)>,
    pings: Pings,
}

/// Which packets tell a learner that transactions are committed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum CommitStyle {
    /// COMMIT for each transaction: Apache's followers, and those that do not serve yet.
    Each,
    /// One COMMIT for all of them.
    Whole,
    /// INFORM for each transaction: observers, which have not got the proposals.
    Informs,
}

/// Packets about the same commits, for learners that want different ones.
#[derive(Default)]
struct Commits {
    each: Vec<u8>,
    whole: Vec<u8>,
    informs: Vec<u8>,
}

pub struct Leader {
    settings: Settings,
    view: QuorumView,
    epochs: Epochs,
    /// Epoch and last transaction at the time of the election.
    started_with: (Epoch, Zxid),
    epoch: Epoch,
    phase: Phase,
    /// When the current phase must be over.
    deadline: Instant,
    /// See [`Leader::expect_quorum_by`].
    alone_until: Option<Instant>,
    learners: BTreeMap<LearnerLinkId, LearnerHandler>,
    /// See [`Leader::take_transfers`].
    transfers: Vec<(CnxnId, CnxnId)>,
    /// Servers that have the history of this epoch durable.
    synced: BTreeSet<ServerId>,
    /// The last proposal that each server has durable, this one included.
    acked: BTreeMap<ServerId, Zxid>,
    /// How long each follower takes to acknowledge proposals, in ms. Measures one proposal at a time.
    ack_times: BTreeMap<ServerId, Latency>,
    /// See [`Leader::estimate_election`].
    election_ms: u64,
    /// Transactions that are proposed and not committed.
    outstanding: VecDeque<(Zxid, Bytes)>,
    own_log: FlushLag,
    last_proposed: Zxid,
    /// Sizes of the last, the smallest and the largest proposal, in bytes.
    proposal_bytes: Option<[usize; 3]>,
    committed: Zxid,
    trees: LearnerDigests,
    checks: LeadershipChecks,
    leases: LeaseRequests,
    /// Replies for clients of this server that wait for a leadership check.
    own_replies: VecDeque<(ReplyBarrier, OrderingReply)>,
    next_ping: Instant,
    /// Toggles with each ping: two pings are one tick.
    is_tick: bool,
    /// Progress of the pending configuration.
    change: ReconfigProgress,
    resigned: Option<Resigned>,
    diverged: DivergedMembers,
    apache: ApacheServers,
    /// The version of a configuration that only has another name for this server's address.
    renamed_in: Option<i64>,
    processes: duplicates::Processes,
}

impl Leader {
    /// A newly elected leader, whose history ends at `last` and is durable.
    pub fn new(
        settings: Settings,
        view: QuorumView,
        epochs: Epochs,
        last: Zxid,
        now: Instant,
        out: &mut LeaderOutput,
    ) -> Leader {
        let mut epoch = epochs.accepted.next();
        if planted::is(Bug::EpochReused) {
            epoch = epochs.accepted;
        }
        let mut leader = Leader {
            settings,
            view,
            epochs,
            started_with: (epochs.current, last),
            epoch,
            phase: Phase::Discovery { heard: BTreeSet::from([settings.id]) },
            deadline: now.after_ms(settings.init_ms()),
            alone_until: None,
            learners: BTreeMap::new(),
            transfers: Vec::new(),
            synced: BTreeSet::new(),
            acked: BTreeMap::new(),
            ack_times: BTreeMap::new(),
            election_ms: 0,
            outstanding: VecDeque::new(),
            own_log: FlushLag::default(),
            last_proposed: last,
            proposal_bytes: None,
            committed: last,
            trees: LearnerDigests::default(),
            checks: LeadershipChecks::default(),
            leases: LeaseRequests::default(),
            own_replies: VecDeque::new(),
            next_ping: now.after_ms(settings.tick_ms / 2),
            is_tick: false,
            change: ReconfigProgress::Proposed,
            resigned: None,
            diverged: DivergedMembers::default(),
            apache: ApacheServers::default(),
            renamed_in: None,
            processes: BTreeMap::new(),
        };
        leader.end_discovery_with_quorum(out);
        leader
    }

    /// The epoch that this server leads, or is about to lead.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Whether a quorum has accepted the epoch.
    pub fn has_epoch(&self) -> bool {
        !matches!(self.phase, Phase::Discovery { .. } | Phase::EpochAcks { .. })
    }

    /// Whether the leader proposes transactions.
    pub fn is_established(&self) -> bool {
        let serves = self.phase == Phase::Broadcast || self.is_between_epochs();
        serves && self.resigned.is_none_or(|resigned| resigned.successor.is_some())
    }

    /// Whether another server takes over, so that this one accepts no requests.
    pub fn has_resigned(&self) -> bool {
        self.resigned.is_some()
    }

    /// Whether this leader has resigned and its followers know it.
    pub fn have_followers_left(&self) -> bool {
        self.has_resigned() && self.learners.values().all(|learner| learner.observer)
    }

    /// The next leader after the last reconfiguration and the zxid of that, if another server is to lead.
    pub fn appointed(&self) -> Option<(ServerId, Zxid)> {
        let zxid = Zxid(self.view.current().version());
        self.resigned.and_then(|resigned| resigned.successor).map(|successor| (successor, zxid))
    }

    pub fn view(&self) -> &QuorumView {
        &self.view
    }

    pub fn last_proposed(&self) -> Zxid {
        self.last_proposed
    }

    pub fn committed(&self) -> Zxid {
        self.committed
    }

    /// Numbers of followers and observers that serve.
    pub fn serving(&self) -> (usize, usize) {
        let serving = self.learners.values().filter(|learner| learner.stage == HandlerStage::Serving);
        let observers = serving.clone().filter(|learner| learner.observer).count();
        (serving.count() - observers, observers)
    }

    /// The followers and observers that serve, with their links.
    pub fn learners(&self) -> Vec<(ServerId, LearnerLinkId)> {
        let serving = self.learners.iter().filter(|(_, learner)| learner.stage == HandlerStage::Serving);
        serving.map(|(link, learner)| (learner.sid, *link)).collect()
    }

    /// The observers that serve, with their links.
    pub fn observers(&self) -> Vec<(ServerId, LearnerLinkId)> {
        let serving =
            self.learners.iter().filter(|(_, learner)| learner.stage == HandlerStage::Serving && learner.observer);
        serving.map(|(link, learner)| (learner.sid, *link)).collect()
    }

    /// The number of serving followers without a vote.
    pub fn non_voting(&self) -> usize {
        let is_one = |learner: &&LearnerHandler| {
            learner.stage == HandlerStage::Serving && !learner.observer && !self.view.current().is_voter(learner.sid)
        };
        self.learners.values().filter(is_one).count()
    }

    /// The data of UPTODATE and PING for a learner, if it understands them.
    fn features_for(&self, link: LearnerLinkId) -> Option<Bytes> {
        let keeper_everywhere = self.keeper_support() == KeeperSupport::Everywhere;
        let is_ringkeeper = self.learners.get(&link).is_some_and(|learner| !learner.kind.is_apache());
        is_ringkeeper.then(|| Features { keeper_everywhere }.encode())
    }

    /// Sizes of the last, the smallest and the largest proposal since the election, in bytes.
    pub fn proposal_bytes(&self) -> Option<[usize; 3]> {
        self.proposal_bytes
    }

    /// How long each follower takes to acknowledge proposals, in ms.
    pub fn ack_times(&self) -> &BTreeMap<ServerId, Latency> {
        &self.ack_times
    }

    /// The last zxid that each server has acknowledged. Omits followers that have become observers, which send no ACKs.
    pub fn acked(&self) -> BTreeMap<ServerId, Zxid> {
        let acked = self.acked.iter().map(|(sid, zxid)| (*sid, *zxid));
        acked.filter(|(sid, _)| !self.view.current().is_observer(*sid)).collect()
    }

    /// Resets the sizes of proposals and the times of acknowledgements.
    pub fn reset_metrics(&mut self) {
        self.proposal_bytes = None;
        self.ack_times.clear();
    }

    /// A participant that looks for a leader has data of this epoch.
    pub fn note_data_epoch(&mut self, sid: ServerId, epoch: Epoch) {
        self.diverged.epochs_of_data.insert(sid, epoch);
    }

    pub fn has_learner(&self, sid: ServerId) -> bool {
        self.learners.values().any(|learner| learner.sid == sid)
    }

    /// All links, for closing them when the role ends.
    pub fn links(&self) -> impl Iterator<Item = LearnerLinkId> {
        self.learners.keys().copied()
    }

    /// Ends the role. Returns the transactions that were proposed and not committed, in order.
    pub fn into_outstanding(self) -> VecDeque<(Zxid, Bytes)> {
        self.outstanding
    }

    /// Whether a request that had to wait must still be ordered. A learner that has lost its connection sends it again
    /// over the next one.
    pub fn awaits_reply(&self, start_check: &OrderingRequest) -> bool {
        start_check.cnxn().is_none_or(|cnxn| !cnxn.is_learner() || self.learners.contains_key(&cnxn.slot))
    }

    pub fn connected(&mut self, now: Instant, link: LearnerLinkId) {
        let deadline = now.after_ms(self.settings.init_ms());
        let nobody = ServerId::NOBODY;
        let learner = LearnerHandler {
            sid: nobody,
            observer: true,
            stage: HandlerStage::Connected,
            deadline,
            unacked: None,
            ack_ms: [0; 2],
            synced_to: Zxid::ZERO,
            tree: None,
            kind: PeerKind::Apache,
            knows_batches: false,
            has_new_requests: false,
            awaits: Zxid::ZERO,
            knows_durable: Zxid::ZERO,
            install_ms: 0,
            reported: now,
            replies: VecDeque::new(),
            pings: Pings::default(),
        };
        self.learners.insert(link, learner);
    }

    pub fn lost(&mut self, link: LearnerLinkId) {
        self.warn_of_leaving(link, "its connection has ended");
        self.remove(link);
    }

    /// The changes of links since the last call, in order, as the old and the new owner of a learner's sessions. A
    /// learner keeps its sessions from one link to the next, so that no other server can use them in between.
    pub fn take_transfers(&mut self) -> Vec<(CnxnId, CnxnId)> {
        std::mem::take(&mut self.transfers)
    }

    /// A learner has received another part of its synchronisation, so its timeout starts again.
    pub fn progressed(&mut self, now: Instant, link: LearnerLinkId) {
        let Some(learner) = self.learners.get_mut(&link).filter(|learner| learner.stage == HandlerStage::Syncing)
        else {
            return;
        };
        let deadline = now.after_ms(self.settings.init_ms() + learner.install_ms);
        learner.deadline = deadline;
        // If the followers that are still here would be a quorum, the phase gets more time too.
        let sid = learner.sid;
        let observer = learner.observer;
        if self.phase == Phase::NewLeaderAcks && self.counts(sid, observer) {
            let is_here = |learner: &&LearnerHandler| {
                self.counts(learner.sid, learner.observer)
                    && matches!(learner.stage, HandlerStage::Syncing | HandlerStage::Synced)
            };
            let here = self.learners.values().filter(is_here).map(|learner| learner.sid);
            if self.view.contains_quorum(&here.chain([self.settings.id]).collect()) {
                self.deadline = deadline;
            }
        }
    }

    pub fn received(
        &mut self,
        now: Instant,
        link: LearnerLinkId,
        packet: &Packet,
        sources: SyncSources<'_>,
        out: &mut LeaderOutput,
    ) {
        let Some(learner) = self.learners.get_mut(&link) else { return };
        if matches!(learner.stage, HandlerStage::Synced | HandlerStage::Serving) {
            learner.deadline = now.after_ms(self.settings.sync_ms());
        }
        let result = match (learner.stage, packet.kind) {
            (HandlerStage::Connected, PacketKind::FollowerInfo | PacketKind::ObserverInfo) => {
                self.on_learner_info(now, link, packet, out)
            }
            (HandlerStage::Asked, PacketKind::AckEpoch) => self.on_ack_epoch(now, link, packet, sources, out),
            (HandlerStage::Syncing | HandlerStage::Synced | HandlerStage::Serving, PacketKind::Ack) => {
                self.on_ack(now, link, packet, out);
                Ok(())
            }
            (HandlerStage::Synced | HandlerStage::Serving, PacketKind::Ping) => {
                let touched = quorum::decode_touches(packet.data.as_deref().unwrap_or_default());
                self.on_touches(now, link, touched, out);
                if !lease::is_unsolicited(packet) {
                    self.on_ping_reply(link, out);
                }
                Ok(())
            }
            // Apache's observer master forwards the lease requests of its observers, and needs all replies in order.
            (HandlerStage::Serving, PacketKind::Revalidate) => match lease::decode_request(packet) {
                Some(touches) if !learner.kind.is_apache() => {
                    self.on_touches(now, link, touches, out);
                    self.on_lease_request(link, lease::token(packet), out);
                    Ok(())
                }
                _ => Self::on_revalidate(link, packet, out),
            },
            (HandlerStage::Serving, PacketKind::Request) => {
                learner.has_new_requests = true;
                Self::on_request(link, packet, out)
            }
            (HandlerStage::Serving, PacketKind::Writes) => {
                learner.has_new_requests = true;
                Self::on_writes(link, packet, out)
            }
            (stage, kind) => Err(format!("unexpected {kind:?} at stage {stage:?}")),
        };
        if let Err(why) = result {
            self.refuse(link, why, out);
        }
    }

    /// The numbers of the last [`Effect::SaveEpochs`] are durable.
    pub fn epochs_saved(&mut self, now: Instant, sources: SyncSources<'_>, out: &mut LeaderOutput) {
        match &mut self.phase {
            Phase::EpochAcks { acked } => {
                acked.insert(self.settings.id);
                let current = self.view.current();
                if self.settings.reconfig && current.version() == 0 && self.view.pending().is_none() {
                    // This version outranks configurations without a quorum, such as that of a joining server
                    // (ZOOKEEPER-1783).
                    let named = (**current).clone().with_version(self.epoch.zxid().0);
                    self.view.see(named);
                    out.view = Some(self.view.clone());
                }
                self.deadline = now.after_ms(self.settings.init_ms());
                self.end_epoch_acks_with_quorum(now, sources, out);
            }
            Phase::SavingNext => self.announce_next_epoch(now, out),
            Phase::NewLeaderAcks => {
                // The history that this server was elected with is durable.
                self.synced.insert(self.settings.id);
                self.establish_with_quorum(now, out);
            }
            phase => unreachable!("epochs are saved in three phases only, not in {phase:?}"),
        }
    }

    pub fn propose(&mut self, now: Instant, proposals: &SharedProposals, out: &mut LeaderOutput) {
        let Some(first) = proposals.spans.first() else { return };
        let last = proposals.spans.last().unwrap_or(first);
        assert!(first.zxid.follows(self.last_proposed), "{} is proposed after {}", first.zxid, self.last_proposed);
        assert_eq!(
            [first.zxid.epoch(), last.zxid.epoch()],
            [self.epoch.0; 2],
            "a leader proposes only in its own epoch"
        );
        let [_, mut least, mut most] = self.proposal_bytes.unwrap_or([first.range.len(); 3]);
        for (expected, place) in (first.zxid.0..).zip(&proposals.spans) {
            assert!(place.zxid.0 == expected, "proposals have no gaps");
            least = least.min(place.range.len());
            most = most.max(place.range.len());
        }
        self.proposal_bytes = Some([last.range.len(), least, most]);
        self.outstanding.extend(proposals.transactions());
        self.last_proposed = last.zxid;
        for (link, learner) in &mut self.learners {
            if !learner.observer && learner.is_forwarded_to() {
                // A learner acknowledges no proposal before it has the history.
                if learner.stage != HandlerStage::Syncing {
                    learner.unacked.get_or_insert((self.last_proposed, now));
                }
                out.effects.push(Effect::Send(*link, proposals.packets.clone()));
                if std::mem::take(&mut learner.has_new_requests) {
                    learner.awaits = self.last_proposed;
                }
            }
        }
    }

    /// Whether the local log has made no progress for too long while the other servers are a quorum without this one.
    /// One of them can then lead better. Without such a quorum, giving up would not help.
    fn is_log_stalled(&mut self, now: Instant) -> bool {
        let durable = self.acked.get(&self.settings.id).copied().unwrap_or(self.started_with.1);
        let behind_ms = self.own_log.behind_ms(now, self.last_proposed, durable);
        let others =
            self.learners.values().filter(|learner| !learner.observer && learner.stage == HandlerStage::Serving);
        let others: BTreeSet<ServerId> = others.map(|learner| learner.sid).collect();
        behind_ms > self.settings.sync_ms() && self.view.contains_quorum(&others)
    }

    /// The local log is durable up to `zxid`.
    pub fn durable(&mut self, zxid: Zxid) {
        let acked = self.acked.entry(self.settings.id).or_default();
        *acked = zxid.max(*acked);
    }

    /// Sets when the quorum that was told to follow this server must have connected. Servers that abstain do not
    /// count. After that, there is an election.
    pub fn expect_quorum_by(&mut self, deadline: Instant) {
        self.alone_until = Some(deadline);
    }

    /// Commits the transactions that a quorum has. Returns the last committed transaction if there is a new one.
    pub fn commit(&mut self, now: Instant, history: &mut History, out: &mut LeaderOutput) -> Option<Zxid> {
        if self.phase != Phase::Broadcast || self.has_resigned() {
            return None;
        }
        let before = self.committed;
        self.commit_agreed(history, out);
        self.share_durable(out);
        if self.committed == before {
            return None;
        }
        let ready =
            |learner: &LearnerHandler| learner.stage == HandlerStage::Synced && learner.synced_to <= self.committed;
        let ready: Vec<LearnerLinkId> =
            self.learners.iter().filter(|(_, learner)| ready(learner)).map(|(link, _)| *link).collect();
        for link in ready {
            self.bring_up_to_date(link, now, out);
        }
        Some(self.committed)
    }

    /// Reports what is durable here to followers with waiting clients, if that makes a quorum with their own
    /// logs. Then they need not wait until their acknowledgement has led to a COMMIT.
    fn share_durable(&mut self, out: &mut LeaderOutput) {
        let me = self.settings.id;
        let committed = self.committed;
        let durable = self.acked.get(&me).copied().unwrap_or_default();
        if durable <= committed || self.view.pending().is_some() || self.has_resigned() {
            return;
        }
        for (link, learner) in &mut self.learners {
            let waits = learner.awaits > committed && learner.knows_durable < durable;
            if waits
                && learner.commit_style() == CommitStyle::Whole
                && self.view.current().contains_quorum(&BTreeSet::from([me, learner.sid]))
            {
                learner.knows_durable = durable;
                send(*link, &Packet::bare(PacketKind::Ack, durable), out);
            }
        }
    }

    fn commit_agreed(&mut self, history: &mut History, out: &mut LeaderOutput) {
        if let Some(pending) = self.view.pending().map(Arc::clone) {
            let change = Zxid(pending.version());
            let by_old = self.agreed(|holders| self.view.current().contains_quorum(holders));
            self.commit_up_to(by_old.min(Zxid(change.0 - 1)), history, out);
            if self.agreed(|holders| self.view.contains_quorum(holders)) < change {
                return;
            }
            match self.change {
                ReconfigProgress::Proposed => {
                    self.change = ReconfigProgress::Saving;
                    let mut view = self.view.clone();
                    view.activate((*pending).clone());
                    out.view = Some(view);
                }
                ReconfigProgress::Saving => {}
                ReconfigProgress::Saved => self.commit_change(change, history, out),
            }
        }
        if self.view.pending().is_none() && !self.has_resigned() {
            let zxid = self.agreed(|holders| self.view.current().contains_quorum(holders));
            self.commit_up_to(zxid, history, out);
        }
    }

    /// Whether the promises of a server count. Those of an observer count for a pending configuration that gives it a
    /// vote: it keeps them when it becomes a participant. Without it, such a configuration might have no quorum.
    fn counts(&self, sid: ServerId, observer: bool) -> bool {
        let mut gets_vote = !self.view.current().is_voter(sid);
        if planted::is(Bug::PromotedObserverIgnored) {
            gets_vote = false;
        }
        self.view.is_voter(sid) && (!observer || gets_vote)
    }

    /// The last transaction that a quorum has made durable, or the last committed one if there is no later one.
    fn agreed(&self, is_quorum: impl Fn(&BTreeSet<ServerId>) -> bool) -> Zxid {
        let has_quorum = |zxid: Zxid| {
            // `collect` would sort them in a list first.
            let mut holders = BTreeSet::new();
            holders.extend(self.holders(zxid));
            let mut has_quorum = is_quorum(&holders);
            if planted::is(Bug::CommitWithoutQuorum) {
                has_quorum = true;
            }
            has_quorum
        };
        let later = |agreed, acked: &Zxid| if *acked > agreed && has_quorum(*acked) { *acked } else { agreed };
        self.acked.values().fold(self.committed, later)
    }

    /// The servers that have a transaction durable.
    fn holders(&self, zxid: Zxid) -> impl Iterator<Item = ServerId> {
        self.acked.iter().filter(move |(_, acked)| **acked >= zxid).map(|(sid, _)| *sid)
    }

    /// Sends the commits in one piece, except where a reply to a learner belongs between two of them.
    fn commit_up_to(&mut self, zxid: Zxid, history: &mut History, out: &mut LeaderOutput) {
        if self.outstanding.front().is_none_or(|(next, _)| *next > zxid) {
            return;
        }
        self.release_replies(zxid, out);
        let any = |wanted| self.learners.values().any(|it| it.is_forwarded_to() && it.commit_style() == wanted);
        let some_want_each = any(CommitStyle::Each);
        let some_want_informs = any(CommitStyle::Informs);
        while self.outstanding.front().is_some_and(|(next, _)| *next <= zxid) {
            let last = self.next_break().map_or(zxid, |after| after.min(zxid));
            let count = self.outstanding.partition_point(|(it, _)| *it <= last).max(1);
            let mut commits = Commits::default();
            let piece = || self.outstanding.range(..count);
            if some_want_each {
                for (it, _) in piece() {
                    quorum::put(&mut commits.each, PacketKind::Commit, *it, None, &[]);
                }
            }
            if some_want_informs {
                let informs = &mut commits.informs;
                informs.reserve(piece().map(|(_, payload)| quorum::PACKET_BYTES_MIN + payload.len()).sum());
                for (it, payload) in piece() {
                    quorum::put(informs, PacketKind::Inform, *it, Some(payload), &[]);
                }
            }
            self.committed = self.outstanding[count - 1].0;
            history.push_consecutive(self.outstanding.drain(..count));
            quorum::put(&mut commits.whole, PacketKind::Commit, self.committed, None, &[]);
            self.send_commits(commits, zxid, out);
        }
    }

    /// The transaction after which some learner gets something else than the others: a reply, or its first commit.
    fn next_break(&self) -> Option<Zxid> {
        let replies =
            self.learners.values().filter_map(|learner| learner.replies.front()).map(|(barrier, _)| barrier.behind);

        let synced_to = self.learners.values().map(|learner| learner.synced_to);
        let is_ahead = |zxid: &Zxid| *zxid > self.committed;
        let mut next = replies.chain(synced_to.clone()).filter(is_ahead).min();
        if planted::is(Bug::RepliesAfterBatch) {
            next = synced_to.filter(is_ahead).min();
        }
        next
    }

    /// Sends learners the last commits, and the replies that belong after them. A quorum has the transactions up to
    /// `agreed`.
    fn send_commits(&mut self, commits: Commits, agreed: Zxid, out: &mut LeaderOutput) {
        let committed = self.committed;
        let [each, whole, informs] = [commits.each, commits.whole, commits.informs].map(Bytes::from);
        let knows = |learner: &LearnerHandler| {
            // It has committed them by itself: see `share_durable`.
            let durable = self.acked.get(&learner.sid).copied().unwrap_or_default();
            durable.min(learner.knows_durable) >= committed
        };
        let lacks =
            |learner: &LearnerHandler| learner.is_forwarded_to() && learner.synced_to < committed && !knows(learner);
        for (link, learner) in self.learners.iter().filter(|(_, learner)| lacks(learner)) {
            let packets = match learner.commit_style() {
                CommitStyle::Each => &each,
                CommitStyle::Whole => &whole,
                CommitStyle::Informs => &informs,
            };
            if !packets.is_empty() {
                out.effects.push(Effect::Send(*link, packets.clone()));
            }
        }
        self.release_replies(agreed, out);
    }

    /// The connected servers that have the history of this epoch, this one included.
    pub fn heard(&self) -> BTreeSet<ServerId> {
        let followers = self.learners.values().filter(|learner| !learner.observer);
        let heard = followers.filter(|learner| matches!(learner.stage, HandlerStage::Synced | HandlerStage::Serving));
        heard.map(|learner| learner.sid).chain([self.settings.id]).collect()
    }

    /// Whether a quorum was heard within the last tick, or within a second if that is longer.
    pub fn hears_quorum(&self, now: Instant) -> bool {
        let silence_ms_max = self.settings.tick_ms.max(1000);
        let renewed = now.after_ms(self.settings.sync_ms());
        let followers = self.learners.values().filter(|it| !it.observer && it.stage == HandlerStage::Serving);
        let heard = followers.filter(|it| it.deadline.after_ms(silence_ms_max) >= renewed).map(|it| it.sid);
        self.view.current().contains_quorum(&heard.chain([self.settings.id]).collect())
    }

    /// Sends a learner the pipeline's reply: after the commit of the transaction `behind`, before any later commit,
    /// and in the order of the requests. Apache's learners match every reply with the oldest request of all their
    /// clients. Replies that need a leadership check wait for it, also those for own clients. Must be called before
    /// [`Leader::start_check`] and [`Leader::commit`].
    pub fn queue_reply(&mut self, behind: Zxid, reply: OrderingReply) {
        let barrier = self.reply_barrier(behind, &reply);
        if !reply.to().is_learner() {
            self.own_replies.push_back((barrier, reply));
        } else if let Some((link, packet)) = effect::reply_packet(&reply)
            && let Some(learner) = self.learners.get_mut(&link)
        {
            learner.replies.push_back((barrier, packet));
        }
    }

    /// Ends the wait of this server's clients for a leadership check. Returns their unconfirmed replies, in order.
    pub fn take_own_replies(&mut self) -> Vec<OrderingReply> {
        self.own_replies.drain(..).map(|(_, reply)| reply).collect()
    }

    /// Until when clients may read if this server steps down now. A follower may serve them for `syncLimit` after its
    /// leader was last heard, so this is `syncLimit` after a quorum was last heard.
    pub fn reads_until(&self, now: Instant) -> Instant {
        let is_heard = |learner: &&LearnerHandler| !learner.observer && learner.stage == HandlerStage::Serving;
        let mut deadlines: Vec<(Instant, ServerId)> =
            self.learners.values().filter(is_heard).map(|learner| (learner.deadline, learner.sid)).collect();
        deadlines.sort_unstable_by(|a, b| b.cmp(a));
        let mut heard = BTreeSet::from([self.settings.id]);
        let agreed = deadlines.into_iter().find(|(_, sid)| {
            heard.insert(*sid);
            self.view.contains_quorum(&heard)
        });
        agreed.map_or(now, |(deadline, _)| deadline.min(now.after_ms(self.settings.sync_ms())))
    }

    /// Number of `sync` requests that wait for a commit or for a quorum.
    pub fn pending_syncs(&self) -> usize {
        let replies = self.learners.values().flat_map(|learner| &learner.replies);
        let own = self.own_replies.iter().filter(|(_, reply)| matches!(reply, OrderingReply::Synced(_)));
        replies.filter(|(_, packet)| packet.kind == PacketKind::Sync).count() + own.count()
    }

    /// Panics unless the state is consistent. Packets are validated before they change any of it.
    pub fn assert_invariants(&self) {
        let committed = self.committed;
        let last_proposed = self.last_proposed;
        let end = self.outstanding.back().map_or(committed, |(zxid, _)| *zxid);
        assert_eq!(end, last_proposed, "each proposal is outstanding or committed");
        assert!(self.outstanding.front().is_none_or(|(zxid, _)| zxid.follows(committed)), "a gap after {committed}");
        assert!(self.epochs.current <= self.epochs.accepted, "{:?}", self.epochs);
        let durable = self.acked.get(&self.settings.id).copied().unwrap_or_default();
        for LearnerHandler { sid, stage, synced_to, knows_durable, .. } in self.learners.values() {
            assert!(*synced_to <= last_proposed, "server {sid} got {synced_to}, which was never proposed");
            assert!(
                *stage != HandlerStage::Serving || *synced_to <= committed,
                "server {sid} serves before {synced_to} is committed"
            );
            assert!(*knows_durable <= durable, "server {sid} was told that {knows_durable} is durable here");
            assert!(self.acked.get(sid).is_none_or(|acked| *acked <= last_proposed), "server {sid} is ahead");
        }
        self.assert_checks_are_in_order();
    }

    /// Handles timeouts. Must be called several times a tick.
    pub fn tick(&mut self, now: Instant, out: &mut LeaderOutput) {
        for times in self.ack_times.values_mut() {
            times.turn(now);
        }
        let is_alone = self.alone_until.is_some_and(|at| now > at) && self.waits_for_absent_voters();
        if is_alone || (self.phase != Phase::Broadcast && now > self.deadline) {
            out.failed = Some(format!("no quorum in time: {:?}", self.phase));
            return;
        }
        self.accept_other_trees(now, out);
        self.forget_absent_3_4();
        self.estimate_election(now, out);
        let sync_ms = self.settings.sync_ms();
        let late = |learner: &LearnerHandler| {
            // Apache's learners answer no ping before UPTODATE. Until then, the phase has a deadline.
            let is_waiting = learner.stage == HandlerStage::Synced && self.phase != Phase::Broadcast;
            now > learner.deadline && !is_waiting
                || learner.unacked.is_some_and(|(_, since)| now.since_ms(since) > sync_ms)
        };
        let late: Vec<LearnerLinkId> =
            self.learners.iter().filter(|(_, learner)| late(learner)).map(|(link, _)| *link).collect();
        for link in late {
            self.warn_of_leaving(link, "it did not answer in time");
            self.refuse(link, "it did not answer in time".to_owned(), out);
        }
        if let Some(resigned) = &mut self.resigned
            && now > *resigned.until.get_or_insert(now.after_ms(sync_ms))
        {
            out.failed = Some("another server takes over".to_owned());
            return;
        }
        if now < self.next_ping {
            return;
        }
        self.next_ping = now.after_ms(self.settings.tick_ms / 2);
        let links: Vec<LearnerLinkId> =
            self.at_stage(|stage| matches!(stage, HandlerStage::Synced | HandlerStage::Serving)).collect();
        for link in links {
            self.ping(link, out);
        }
        if self.phase == Phase::Broadcast && self.is_log_stalled(now) {
            out.failed = Some(format!("the local log is more than {sync_ms} ms behind"));
            return;
        }
        self.is_tick = !self.is_tick;
        if self.is_tick && self.phase == Phase::Broadcast {
            let heard = self.heard();
            let mut has_quorum = self.view.contains_quorum(&heard);
            if planted::is(Bug::LonelyLeaderStays) {
                has_quorum = true;
            }
            if !has_quorum {
                out.failed = Some(format!("not sufficient followers synced, only synced with sids: {heard:?}"));
            }
        }
    }

    fn on_ack(&mut self, now: Instant, link: LearnerLinkId, packet: &Packet, out: &mut LeaderOutput) {
        let zxid = packet.zxid;
        let last_proposed = self.last_proposed;
        let epoch = self.epoch;
        let sync_ms = self.settings.sync_ms();
        let establishing = self.phase == Phase::NewLeaderAcks;
        let sid = self.learner(link).sid;
        let observer = self.learner(link).observer;
        let counts = self.counts(sid, observer);
        let learner = self.learner(link);
        if zxid.counter() == 0 {
            // The acknowledgement of the history. A second one follows UPTODATE.
            if learner.stage == HandlerStage::Syncing && zxid == epoch.zxid() {
                learner.stage = HandlerStage::Synced;
                learner.deadline = now.after_ms(sync_ms);
                let synced_to = learner.synced_to;
                self.transfers.push((CnxnId::of_absent_learner(sid.0 as u8), CnxnId::of_learner(link)));
                let reported = TreeDigest::decode(packet.data.as_deref());
                let agrees = self.compare_trees(now, link, reported);
                self.disconnect_other_trees(out);
                if counts || !observer {
                    if agrees {
                        self.synced.insert(sid);
                    }
                    let acked = self.acked.entry(sid).or_default();
                    *acked = synced_to.max(*acked);
                }
                if establishing {
                    self.establish_with_quorum(now, out);
                } else if synced_to <= self.committed {
                    self.bring_up_to_date(link, now, out);
                }
            } else if learner.stage == HandlerStage::Serving && !learner.observer && zxid == epoch.zxid() {
                self.on_next_epoch_ack(now, sid, out);
            }
            return;
        }
        if learner.observer || zxid > last_proposed {
            return;
        }
        // Some learners acknowledge proposals before the history (ZOOKEEPER-4685). This counts, because the proposals
        // are durable there.
        if let Some((_, since)) = learner.unacked.filter(|(oldest, _)| *oldest <= zxid) {
            learner.unacked = (zxid < last_proposed).then_some((last_proposed, now));
            learner.ack_ms = [now.since_ms(since), learner.ack_ms[0]];
            self.ack_times.entry(sid).or_default().add(now.since_ms(since));
        }
        let acked = self.acked.entry(sid).or_default();
        *acked = zxid.max(*acked);
    }

    fn on_revalidate(link: LearnerLinkId, packet: &Packet, out: &mut LeaderOutput) -> Result<(), Reason> {
        let data = packet.data.as_deref().unwrap_or_default();
        let revalidation = Revalidation::decode(data).map_err(|_| "its REVALIDATE names no session")?;
        out.requests.push(OrderingRequest::Revalidate { cnxn: CnxnId::of_learner(link), revalidation });
        Ok(())
    }

    fn on_request(link: LearnerLinkId, packet: &Packet, out: &mut LeaderOutput) -> Result<(), Reason> {
        let unreadable = |error| format!("its REQUEST cannot be read: {error}");
        let data = packet.data.clone().unwrap_or_default();
        let request = ForwardedRequest::decode(&data).map_err(unreadable)?;
        out.requests.push(OrderingRequest::of_request(
            CnxnId::of_learner(link),
            request,
            Arc::new(packet.auth.clone()),
            false,
        ));
        Ok(())
    }

    fn on_writes(link: LearnerLinkId, packet: &Packet, out: &mut LeaderOutput) -> Result<(), Reason> {
        let data = packet.data.clone().unwrap_or_default();
        let (session, frames) =
            WritesPacket::decode(&data).map_err(|error| format!("its WRITES cannot be read: {error}"))?;
        let writer = Writer::forwarded(CnxnId::of_learner(link), session, Arc::new(packet.auth.clone()));
        let writes = Writes::checked(writer, frames).ok_or("its WRITES has something else than writes of znodes")?;
        out.requests.push(OrderingRequest::Writes(writes));
        Ok(())
    }

    /// Closes a link because of an error of its learner.
    fn refuse(&mut self, link: LearnerLinkId, why: Reason, out: &mut LeaderOutput) {
        if let Some(learner) = self.remove(link) {
            let is_known = learner.sid != ServerId::NOBODY;
            out.effects
                .push(Effect::Close(link, if is_known { format!("learner {}: {why}", learner.sid) } else { why }));
        }
    }

    /// Logs that a serving member is about to be removed. After a resignation, all leave.
    fn warn_of_leaving(&self, link: LearnerLinkId, why: &str) {
        let serving =
            self.learners.get(&link).filter(|it| it.stage == HandlerStage::Serving && self.resigned.is_none());
        if let Some(member) = serving.and_then(|learner| self.view.current().member(learner.sid)) {
            tracing::warn!("Server {} has left the ensemble: {why}", member.id);
        }
    }

    fn remove(&mut self, link: LearnerLinkId) -> Option<LearnerHandler> {
        let learner = self.learners.remove(&link)?;
        if matches!(learner.stage, HandlerStage::Synced | HandlerStage::Serving) {
            self.transfers.push((CnxnId::of_learner(link), CnxnId::of_absent_learner(learner.sid.0 as u8)));
        }
        Some(learner)
    }

    fn learner(&mut self, link: LearnerLinkId) -> &mut LearnerHandler {
        self.learners.get_mut(&link).expect("a link of this leader's")
    }

    fn at_stage(&self, is: impl Fn(HandlerStage) -> bool) -> impl Iterator<Item = LearnerLinkId> {
        self.learners.iter().filter(move |(_, learner)| is(learner.stage)).map(|(link, _)| *link)
    }
}

impl LearnerHandler {
    fn commit_style(&self) -> CommitStyle {
        let mut in_batches = self.knows_batches && self.stage == HandlerStage::Serving;
        if planted::is(Bug::OneCommitForApache) {
            in_batches = true;
        }
        match self.observer {
            true => CommitStyle::Informs,
            false if in_batches => CommitStyle::Whole,
            false => CommitStyle::Each,
        }
    }

    /// Whether the learner gets proposals and commits: from the moment at which its synchronisation was put together.
    fn is_forwarded_to(&self) -> bool {
        let mut is_forwarded_to =
            matches!(self.stage, HandlerStage::Syncing | HandlerStage::Synced | HandlerStage::Serving);
        if planted::is(Bug::ProposalsForwardedLate) {
            is_forwarded_to = matches!(self.stage, HandlerStage::Synced | HandlerStage::Serving);
        }
        is_forwarded_to
    }
}

fn send(link: LearnerLinkId, packet: &Packet, out: &mut LeaderOutput) {
    out.effects.push(Effect::packet(link, packet));
}
