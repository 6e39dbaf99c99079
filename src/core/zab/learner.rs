//! The learner's side of discovery, synchronisation and broadcast: a follower's or an observer's.
//!
//! ```text
//! AwaitsEpoch ──LEADERINFO──> saving the accepted epoch ──ACKEPOCH──> AwaitsHistory ──DIFF | TRUNC | SNAP──> Syncing
//!   ──NEWLEADER──> the history is made durable ──> saving the current epoch ──ACK──> AwaitsUpToDate
//!   ──UPTODATE──> Serving
//! ```
//!
//! Safety depends on the order on disk (ZOOKEEPER-4643, -4646): history, then current epoch, then the ACK of NEWLEADER.
//! ACKs of proposals follow that (ZOOKEEPER-4685). While the disk works, packets wait in `deferred`.
//!
//! After DIFF and TRUNC, committed transactions are logged as they arrive. After SNAP, they are applied only in memory,
//! until NEWLEADER makes the whole state durable at once. Proposals without a commit stay in `pending`, and are logged
//! once this server serves clients.
//!
//! # Long commits
//!
//! A serving learner applies commits within the [budget](crate::work) of each turn. While it is behind, later packets
//! wait in `deferred` too, except for pings. To the protocol, that is a slow link.
//!
//! # Epoch rollover
//!
//! A second NEWLEADER means that the leader starts another epoch. The learner makes its log durable, then both epochs,
//! then acknowledges. Clients can read meanwhile; packets from the leader wait, except for pings.
//!
//! ```text
//! Serving ──NEWLEADER──> EndingEpoch ──the log is durable──> SavingNext ──ACK──> Serving
//! ```
//!
//! Before UPTODATE, a second NEWLEADER only ends the sync again, and is handled like the first.
//!
//! # Reconfiguration
//!
//! The learner remembers a proposed configuration as the last seen one; COMMITANDACTIVATE or INFORMANDACTIVATE
//! activates it. If that gives this server another role or another leader, it disconnects: see
//! [`LearnerOutput::appointed`]. Without `reconfigEnabled` such transactions are like any other.
//!
//! Source: `Learner.syncWithLeader`, `Follower.processPacket`, `Observer.processPacket`.

mod mismatch_log;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use self::mismatch_log::MismatchLog;
use super::effect::{Effect, Epochs, LearnerLinkId, Reason, Settings};
use super::flush_lag::FlushLag;
use super::history::History;
use super::quorum::{PeerAddress, QuorumVerifier, QuorumView};
use super::rollback::CommittedTree;
use crate::jute::Write as _;
use crate::planted::{self, Bug};
use crate::proto::quorum::{
    self, Features, LeaderTransfer, LearnerInfo, Packet, PacketKind, PeerKind, TreeDigest, WritesPacket,
};
use crate::proto::txn::{LoggedTxn, Txn};
use crate::request::fence;
use crate::request::keeper::KeeperSupport;
use crate::request::replica::{Forward, Replica};
use crate::tree::snapshot_format::SnapshotSource;
use crate::tree::{DataTree, PREFETCH_BATCH};
use crate::types::{Epoch, Instant, ServerId, SessionId, Zxid};
use crate::work::{Job, WorkBudget};

/// Most packets of the leader that may wait for the disk. With more, the learner gives up.
pub const DEFERRED_MAX: usize = 1 << 20;
/// Greatest size of the packets that wait for the disk. With more, the learner gives up.
const DEFERRED_BYTES_MAX: usize = 256 << 20;
/// With more bytes that wait behind unapplied commits, the link is not read (backpressure).
const BEHIND_BYTES_MAX: usize = 4 << 20;
/// Ticks to wait before looking for a leader again, after the same leader refused this server twice, or had an older
/// epoch than this server has accepted. Only an election among the others can change that.
pub const REJECTED_BACKOFF_TICKS: u64 = 2;

/// Output of a step of the learner.
#[derive(Default, Debug)]
pub struct LearnerOutput {
    pub effects: Vec<Effect>,
    /// Transactions to log, in order.
    pub log: Vec<(Zxid, Bytes)>,
    /// The learner has taken over the leader's history, and serves clients.
    pub established: bool,
    /// The leader has started another epoch, and this server follows it.
    pub rolled_over: bool,
    /// The configuration in force or the last seen one has changed.
    pub reconfigured: bool,
    /// Committed reconfigurations, each with the leader that it names, for observers of this server.
    pub activated: Vec<(Zxid, ServerId)>,
    /// The leader named by a reconfiguration, and the zxid of that. The learner ends, to follow that server or to lead.
    pub appointed: Option<(ServerId, Zxid)>,
    /// The leader stops and names its successor.
    pub leader_transfer: Option<LeaderTransfer>,
    /// The learner gives up, for this reason.
    pub failed: Option<Reason>,
    /// Set with `failed` if the leader left out a transaction.
    pub has_gap: bool,
    /// Set with `failed` if a quorum has another tree than this server.
    pub differs: bool,
    /// Set with `failed` if looking for a leader earlier would be useless.
    pub look_again_at: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// FOLLOWERINFO or OBSERVERINFO was sent.
    AwaitsEpoch,
    SavingAccepted,
    /// ACKEPOCH was sent.
    AwaitsHistory,
    /// The log is being cut.
    Truncating,
    ReceivingSnapshot,
    /// The transactions that this server lacks are arriving.
    Syncing {
        from_snapshot: bool,
    },
    /// NEWLEADER has arrived, and the log is being made durable.
    Flushing,
    /// NEWLEADER has arrived after SNAP, and the state is being made durable.
    Installing,
    SavingCurrent,
    /// The learner has acknowledged the history.
    AwaitsUpToDate,
    /// The learner is up to date, and gets new transactions.
    Serving,
    /// The leader starts the next epoch, and the log is being made durable first.
    EndingEpoch {
        next: Epoch,
    },
    SavingNext,
}

pub struct Learner {
    settings: Settings,
    observer: bool,
    link: LearnerLinkId,
    leader: ServerId,
    /// Whether the leader's whole history replaces the own one.
    wants_all: bool,
    in_doubt: bool,
    view: QuorumView,
    epochs: Epochs,
    epoch: Epoch,
    stage: Stage,
    /// The last transaction that was handed over to the log, or is in the snapshot taken over.
    logged: Zxid,
    durable: Zxid,
    /// Proposals without a commit, in order. Those up to `logged` are in the log.
    pending: VecDeque<Proposal>,
    /// Transactions that are in the log and not acknowledged.
    unacked: VecDeque<Zxid>,
    /// Whether one ACK or COMMIT covers all transactions up to it. Otherwise each needs its own, as with Apache's
    /// leader. Known from UPTODATE on.
    in_batches: bool,
    /// Whether the leader takes several writes in one packet. Known from UPTODATE on.
    takes_writes: bool,
    /// Whether NEWLEADER came without a configuration, as from Apache 3.4.
    follows_3_4: bool,
    /// What the leader has durable, if this server and the leader are a quorum. So these transactions are committed
    /// once they are durable here too.
    leader_has: Zxid,
    /// Transactions committed between NEWLEADER and UPTODATE, with the leader that a reconfiguration names.
    committed_early: VecDeque<(Zxid, Option<ServerId>)>,
    /// The last transaction that a serving learner knows to be committed. Those in `pending` wait for a later turn.
    committed: Zxid,
    /// What is left of this turn.
    work: WorkBudget,
    /// Packets that wait for the disk, or behind commits that are not applied.
    deferred: VecDeque<Packet>,
    /// Size of their data.
    deferred_bytes: usize,
    /// The configuration that NEWLEADER brought.
    config: Option<QuorumVerifier>,
    heard: Instant,
    own_log: FlushLag,
    /// See [`Learner::leave`].
    leaving: bool,
    mismatch_log: MismatchLog,
    /// The tree that a SNAP replaces.
    replaced: Option<CommittedTree>,
}

/// A transaction as the leader sent it.
#[derive(Clone, Debug)]
pub struct Proposal {
    pub zxid: Zxid,
    pub payload: Bytes,
}

impl Proposal {
    pub fn decode(&self) -> LoggedTxn<'_> {
        LoggedTxn::decode(&self.payload).expect("it was read when it arrived")
    }
}

/// State outside the learner that it changes.
pub struct State<'a> {
    pub replica: &'a mut Replica,
    pub history: &'a mut History,
}

impl Learner {
    /// A learner that has connected to its leader. The log is durable and applied up to `last`. With `None` the learner
    /// asks for the whole history. If its own is in doubt, it acknowledges no epoch.
    #[allow(clippy::too_many_arguments)] // Each is one thing that only the caller knows.
    pub fn new(
        settings: Settings,
        observer: bool,
        link: LearnerLinkId,
        leader: ServerId,
        view: QuorumView,
        epochs: Epochs,
        last: Option<Zxid>,
        in_doubt: bool,
        now: Instant,
        out: &mut LearnerOutput,
    ) -> Learner {
        let learner = Learner {
            settings,
            observer,
            link,
            leader,
            view,
            epochs,
            epoch: Epoch::default(),
            stage: Stage::AwaitsEpoch,
            wants_all: last.is_none(),
            in_doubt,
            logged: last.unwrap_or_default(),
            durable: last.unwrap_or_default(),
            pending: VecDeque::new(),
            unacked: VecDeque::new(),
            in_batches: false,
            takes_writes: false,
            follows_3_4: false,
            leader_has: Zxid::ZERO,
            committed_early: VecDeque::new(),
            committed: Zxid::ZERO,
            work: WorkBudget::default(),
            deferred: VecDeque::new(),
            deferred_bytes: 0,
            config: None,
            heard: now,
            own_log: FlushLag::default(),
            leaving: false,
            mismatch_log: MismatchLog::default(),
            replaced: None,
        };
        let kind = if observer { PacketKind::ObserverInfo } else { PacketKind::FollowerInfo };
        let info = LearnerInfo {
            sid: settings.id.0,
            protocol_version: quorum::PROTOCOL_VERSION,
            config_version: learner.view.current().version(),
            kind: PeerKind::Ringkeeper,
            knows_batches: learner.knows_batches(),
            process: settings.observing.seed,
        };
        learner.send(&Packet::with(kind, epochs.accepted.zxid(), info.encode()), out);
        learner
    }

    /// Apache's observers wait for the replies to their writes and syncs in the order in which the leader gave them.
    /// One COMMIT for a batch does not tell where a sync was, so a follower that may have observers needs them all.
    fn knows_batches(&self) -> bool {
        !self.settings.observing.masters
    }

    pub fn link(&self) -> LearnerLinkId {
        self.link
    }

    pub fn leader(&self) -> ServerId {
        self.leader
    }

    /// The requests of proposals without a commit, by session and xid. A refusal because the session has moved does not
    /// count: it may belong to another server's request with the same xid.
    pub fn proposed(&self) -> BTreeSet<(SessionId, i32)> {
        let accepted = self.pending.iter().map(Proposal::decode).filter(|logged| !fence::is_fenced_off(&logged.txn));
        accepted.map(|logged| (logged.header.session, logged.header.cxid)).collect()
    }

    /// The leader's epoch, once it is known.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Whether the leader's epoch is known and accepted.
    pub fn has_epoch(&self) -> bool {
        !matches!(self.stage, Stage::AwaitsEpoch | Stage::SavingAccepted)
    }

    pub fn is_established(&self) -> bool {
        self.stage == Stage::Serving || self.is_between_epochs()
    }

    fn is_between_epochs(&self) -> bool {
        matches!(self.stage, Stage::EndingEpoch { .. } | Stage::SavingNext)
    }

    /// Whether the leader has sent nothing yet.
    pub fn awaits_epoch(&self) -> bool {
        self.stage == Stage::AwaitsEpoch
    }

    /// Whether the leader knows this server's last zxid, and has not answered yet.
    pub fn awaits_history(&self) -> bool {
        self.stage == Stage::AwaitsHistory
    }

    /// For how many ms the leader has been silent since this server connected.
    pub fn silent_ms(&self, now: Instant) -> u64 {
        if self.awaits_epoch() { now.since_ms(self.heard) } else { 0 }
    }

    /// Whether this server has no vote.
    pub fn is_observer(&self) -> bool {
        self.observer
    }

    pub fn view(&self) -> &QuorumView {
        &self.view
    }

    /// Until when clients may read, if the leader sends nothing more.
    pub fn reads_until(&self) -> Instant {
        self.heard.after_ms(self.settings.sync_ms())
    }

    /// Whether the driver may stop reading the link for a while.
    pub fn wants_no_packets(&self) -> bool {
        self.is_busy() || self.deferred_bytes > BEHIND_BYTES_MAX && self.is_behind()
    }

    /// Whether committed transactions wait for [`Learner::run_deferred`].
    #[inline]
    pub fn is_behind(&self) -> bool {
        self.pending.front().is_some_and(|oldest| oldest.zxid <= self.committed)
    }

    /// Applies further commits, and handles the packets behind them.
    pub fn run_deferred(&mut self, state: &mut State<'_>, out: &mut LearnerOutput) {
        if self.is_behind() {
            self.apply_committed(state);
            self.process_deferred(state, out);
        }
    }

    /// Like [`Learner::run_deferred`], without a limit, because the link has ended.
    pub fn finish_work(&mut self, state: &mut State<'_>, out: &mut LearnerOutput) {
        self.work = WorkBudget::unlimited();
        self.run_deferred(state, out);
    }

    /// Gives the next turn its budget.
    #[inline]
    pub fn end_turn(&mut self) {
        self.work.renew();
    }

    /// See [`WorkBudget::take_long_job`].
    pub fn take_long_job(&mut self) -> Option<Job> {
        self.work.take_long_job()
    }

    /// Whether the disk is busy.
    fn is_busy(&self) -> bool {
        use Stage::*;
        matches!(self.stage, SavingAccepted | Truncating | Flushing | Installing | SavingCurrent)
    }

    /// Whether the tree in memory was dropped for a snapshot, or comes from one that is not durable yet.
    pub fn differs_from_disk(&self) -> bool {
        let mut is_unsaved = self.stage == Stage::Syncing { from_snapshot: true };
        if planted::is(Bug::PartialSnapshotKept) {
            is_unsaved = false;
        }
        self.stage == Stage::ReceivingSnapshot || is_unsaved
    }

    /// Accepts no further proposals. The server still keeps those that it has acknowledged, for the leader to commit.
    pub fn leave(&mut self) {
        if !self.leaving {
            self.leaving = true;
            self.pending.retain(|proposal| proposal.zxid <= self.logged);
        }
    }

    /// Whether everything in the log is durable and committed, and nothing more will follow.
    pub fn has_left(&self) -> bool {
        self.leaving && self.has_all_committed() && self.durable >= self.logged
    }

    pub fn has_all_committed(&self) -> bool {
        self.is_established() && self.pending.front().is_none_or(|oldest| oldest.zxid > self.logged)
    }

    /// Transactions that are in the log and not committed, to apply when the role ends.
    pub fn take_uncommitted(&mut self) -> impl Iterator<Item = Proposal> + '_ {
        let mut last = self.logged;
        if planted::is(Bug::TailDroppedAtEnd) {
            last = Zxid::ZERO;
        }
        self.pending.drain(..).take_while(move |proposal| proposal.zxid <= last)
    }

    pub fn received(&mut self, now: Instant, packet: Packet, state: &mut State<'_>, out: &mut LearnerOutput) {
        self.heard = now;
        let is_sign_of_life = packet.kind == PacketKind::Ping && self.is_established();
        if self.defers() && !is_sign_of_life {
            self.deferred_bytes += data_bytes(&packet);
            if self.deferred.len() >= DEFERRED_MAX || self.deferred_bytes > DEFERRED_BYTES_MAX {
                let packets = self.deferred.len();
                let bytes = self.deferred_bytes;
                self.fail(out, format!("{packets} packets of {bytes} bytes arrived while the disk was busy"));
                return;
            }
            self.deferred.push_back(packet);
            return;
        }
        self.packet(packet, state, out);
    }

    /// Another part of the snapshot has arrived.
    pub fn progressed(&mut self, now: Instant) {
        self.heard = now;
    }

    /// The snapshot has arrived completely. `data_tree` is the leader's state.
    pub fn snapshot_received(
        &mut self,
        now: Instant,
        data_tree: DataTree,
        state: &mut State<'_>,
        out: &mut LearnerOutput,
    ) {
        self.heard = now;
        if self.stage != Stage::ReceivingSnapshot {
            // The SNAP packet still waits for the disk, so this snapshot is unexpected.
            self.fail(out, format!("unexpected snapshot at stage {:?}", self.stage));
            return;
        }
        self.take_over(data_tree, state);
        self.stage = Stage::Syncing { from_snapshot: true };
        self.process_deferred(state, out);
    }

    /// The log was cut, and the replica has the resulting state.
    pub fn truncated(&mut self, now: Instant, state: &mut State<'_>, out: &mut LearnerOutput) {
        self.heard = now;
        assert_eq!(self.stage, Stage::Truncating, "the log is cut because of TRUNC");
        self.logged = state.replica.committed();
        self.durable = self.logged;
        self.stage = Stage::Syncing { from_snapshot: false };
        self.process_deferred(state, out);
    }

    /// The state from the snapshot is durable.
    pub fn installed(&mut self, state: &mut State<'_>, out: &mut LearnerOutput) {
        assert_eq!(self.stage, Stage::Installing, "a state is installed at NEWLEADER");
        self.durable = self.logged;
        self.save_current(out);
        self.process_deferred(state, out);
    }

    /// The numbers of the last [`Effect::SaveEpochs`] are durable.
    pub fn epochs_saved(&mut self, now: Instant, state: &mut State<'_>, out: &mut LearnerOutput) {
        self.heard = now;
        match self.stage {
            Stage::SavingAccepted => self.ack_epoch(Some(self.epochs.current), out),
            Stage::SavingCurrent => {
                self.send(&Packet::with(PacketKind::Ack, self.epoch.zxid(), tree_digest(state).encode()), out);
                self.stage = Stage::AwaitsUpToDate;
            }
            Stage::SavingNext => {
                self.epoch = self.epochs.current;
                self.send(&Packet::bare(PacketKind::Ack, self.epoch.zxid()), out);
                self.stage = Stage::Serving;
                out.rolled_over = true;
            }
            stage => unreachable!("epochs are saved at three stages only, not at {stage:?}"),
        }
        self.process_deferred(state, out);
    }

    pub fn durable(&mut self, zxid: Zxid, state: &mut State<'_>, out: &mut LearnerOutput) {
        self.durable = zxid.max(self.durable);
        if self.stage == Stage::Flushing && self.durable >= self.logged {
            self.save_current(out);
            self.process_deferred(state, out);
            return;
        }
        self.acknowledge(out);
        self.commit_with_leader(state);
        self.save_next_if_durable(out);
    }

    /// Acknowledges the transactions that are durable.
    fn acknowledge(&mut self, out: &mut LearnerOutput) {
        let count = self.unacked.partition_point(|zxid| *zxid <= self.durable);
        let mut acks = Vec::new();
        let mut put = |zxid| quorum::put(&mut acks, PacketKind::Ack, zxid, None, &[]);
        let mut durable = self.unacked.drain(..count);
        let mut in_batches = self.in_batches;
        if planted::is(Bug::OneAckForApache) {
            in_batches = true;
        }
        if in_batches && let Some(mut last) = durable.next_back() {
            if planted::is(Bug::AckBeyondFlush) {
                last = self.logged;
            }
            put(last);
        } else {
            for zxid in durable {
                put(zxid);
            }
        }
        if !acks.is_empty() {
            out.effects.push(Effect::Send(self.link, acks.into()));
        }
    }

    /// Forwards requests of clients to the leader.
    pub fn forward(&mut self, forwards: Vec<Forward>, out: &mut LearnerOutput) {
        // There are few REVALIDATEs, so they need no limit.
        let room =
            |forward: &Forward| if let Forward::Request(request, _) = forward { request.packet_bytes() } else { 0 };
        let mut packets = Vec::with_capacity(forwards.iter().map(room).sum());
        let mut forwards = forwards.iter().peekable();
        while let Some(forward) = forwards.next() {
            match forward {
                Forward::Request(first, ids) if self.takes_writes && WritesPacket::may_have(first) => {
                    let packet = WritesPacket::begin(&mut packets, first);
                    while let Some(Forward::Request(next, next_ids)) = forwards.peek()
                        && next.session == first.session
                        && Arc::ptr_eq(next_ids, ids)
                        && packet.add(&mut packets, next)
                    {
                        forwards.next();
                    }
                    packet.end(&mut packets, ids);
                }
                Forward::Request(request, ids) => request.put(&mut packets, ids),
                Forward::Revalidate(revalidation) => {
                    quorum::put(&mut packets, PacketKind::Revalidate, Zxid(-1), Some(&revalidation.encode()), &[]);
                }
            }
        }
        if !packets.is_empty() {
            out.effects.push(Effect::Send(self.link, packets.into()));
        }
    }

    /// Panics unless the state of an established learner is consistent. Packets are validated before they change it.
    pub fn assert_invariants(&self, replica: &Replica, history: &History) {
        let applied = replica.committed();
        let logged = self.logged;
        assert!(applied <= logged, "{applied} is applied, but the log ends at {logged}");
        assert_eq!(history.newest(), applied, "the history ends where the tree does");
        assert!(self.pending.front().is_none_or(|oldest| oldest.zxid > applied), "{applied} is applied and pending");
        assert!(self.unacked.back().is_none_or(|newest| *newest <= logged), "only logged proposals get an ACK");
        assert!(!self.observer || self.unacked.is_empty(), "an observer acknowledges nothing");
        assert!(self.epoch <= self.epochs.current, "epoch {} is saved before it is served", self.epoch);
        assert!(self.epochs.current <= self.epochs.accepted, "{:?}", self.epochs);
    }

    /// Handles timeouts.
    pub fn tick(&mut self, now: Instant, out: &mut LearnerOutput) {
        let limit_ms = match self.stage {
            _ if self.is_established() => self.settings.sync_ms(),
            _ => self.settings.init_ms(),
        };
        if !self.wants_no_packets() && now.since_ms(self.heard) > limit_ms {
            self.fail(out, format!("no packet from the leader for {limit_ms} ms, at stage {:?}", self.stage));
        }
        // While this disk hangs, transactions fill the memory here. The leader drops such a follower, but not an
        // observer. So the learner gives up by itself.
        let sync_ms = self.settings.sync_ms();
        if self.is_established() && self.own_log.behind_ms(now, self.logged, self.durable) > sync_ms {
            self.fail(out, format!("the local log is more than {sync_ms} ms behind"));
        }
    }

    /// Whether packets must wait.
    fn defers(&self) -> bool {
        self.is_busy() || self.is_between_epochs() || self.is_behind()
    }

    fn process_deferred(&mut self, state: &mut State<'_>, out: &mut LearnerOutput) {
        while !self.defers()
            && out.failed.is_none()
            && let Some(packet) = self.deferred.pop_front()
        {
            self.deferred_bytes -= data_bytes(&packet);
            self.packet(packet, state, out);
        }
    }

    fn packet(&mut self, packet: Packet, state: &mut State<'_>, out: &mut LearnerOutput) {
        let result = match self.stage {
            Stage::AwaitsEpoch if packet.kind == PacketKind::LeaderInfo => self.on_leader_info(&packet, out),
            Stage::AwaitsHistory => self.begin_sync(&packet, state, out),
            Stage::Syncing { from_snapshot } => self.packet_while_syncing(packet, from_snapshot, state, out),
            Stage::AwaitsUpToDate => self.packet_before_up_to_date(packet, state, out),
            Stage::Serving => self.packet_while_serving(packet, state, out),
            Stage::EndingEpoch { .. } | Stage::SavingNext if packet.kind == PacketKind::Ping => {
                self.on_ping(&packet, state, out);
                Ok(())
            }
            _ => Err(self.unexpected(&packet)),
        };
        if let Err(why) = result {
            self.fail(out, why);
        }
    }

    /// Handles the first packet of the leader's history.
    fn begin_sync(&mut self, packet: &Packet, state: &mut State<'_>, out: &mut LearnerOutput) -> Result<(), Reason> {
        match packet.kind {
            PacketKind::Diff => {
                // A full history from the first transaction on replaces the own one like a snapshot.
                if self.wants_all {
                    self.drop_tree(state, out);
                }
                self.stage = Stage::Syncing { from_snapshot: self.wants_all };
            }
            PacketKind::Trunc => {
                self.stage = Stage::Truncating;
                let zxid = packet.zxid;
                let digests = state.replica.digests();
                let is_rolled_back = state.replica.roll_back_to(zxid, |from| state.history.after(from));
                out.effects.push(Effect::Truncate { zxid, digests, is_rolled_back });
            }
            PacketKind::Snap => {
                self.check_epoch(packet.zxid)?;
                self.stage = Stage::ReceivingSnapshot;
                self.replaced = CommittedTree::of(state.replica.tree(), self.epochs.current);
                self.drop_tree(state, out);
            }
            _ => return Err(self.unexpected(packet)),
        }
        Ok(())
    }

    fn packet_while_syncing(
        &mut self,
        packet: Packet,
        from_snapshot: bool,
        state: &mut State<'_>,
        out: &mut LearnerOutput,
    ) -> Result<(), Reason> {
        use PacketKind::*;
        let zxid = packet.zxid;
        match packet.kind {
            Proposal => self.on_proposal(packet, out),
            Commit => self.commit_while_syncing(zxid, from_snapshot, state, out),
            Inform => {
                self.on_proposal(packet, out)?;
                self.commit_while_syncing(zxid, from_snapshot, state, out)
            }
            CommitAndActivate | InformAndActivate => {
                let leader = self.activation(packet, out)?;
                self.activate_pending(zxid, leader, out);
                self.commit_while_syncing(zxid, from_snapshot, state, out)
            }
            NewLeader => self.on_new_leader(&packet, from_snapshot, state, out),
            Ping => {
                self.on_ping(&packet, state, out);
                Ok(())
            }
            _ => Err(self.unexpected(&packet)),
        }
    }

    fn packet_before_up_to_date(
        &mut self,
        packet: Packet,
        state: &mut State<'_>,
        out: &mut LearnerOutput,
    ) -> Result<(), Reason> {
        use PacketKind::*;
        let zxid = packet.zxid;
        match packet.kind {
            Proposal => self.on_proposal(packet, out)?,
            Commit => self.committed_early.push_back((zxid, None)),
            Inform => {
                self.committed_early.push_back((zxid, None));
                self.on_proposal(packet, out)?;
            }
            CommitAndActivate | InformAndActivate => {
                let leader = self.activation(packet, out)?;
                self.committed_early.push_back((zxid, Some(leader)));
            }
            NewLeader => self.on_next_epoch_early(zxid, state, out)?,
            UpToDate => {
                state.replica.support_keeper(keeper_support(&packet));
                self.on_up_to_date(&packet, state, out)?;
            }
            Ping => self.on_ping(&packet, state, out),
            _ => return Err(self.unexpected(&packet)),
        }
        Ok(())
    }

    #[inline]
    fn packet_while_serving(
        &mut self,
        packet: Packet,
        state: &mut State<'_>,
        out: &mut LearnerOutput,
    ) -> Result<(), Reason> {
        use PacketKind::*;
        let zxid = packet.zxid;
        let is_after_leaving = self.leaving && zxid > self.logged;
        match packet.kind {
            // The COMMIT of a batch also covers the earlier proposals, which a stopping server waits for.
            Commit if is_after_leaving && self.in_batches && !self.observer => self.commit_up_to(self.logged, state),
            // This server keeps no further transactions. If it accepted the epoch without them, its vote would claim
            // too much.
            Proposal | Commit | Inform | CommitAndActivate | InformAndActivate | NewLeader if is_after_leaving => {}
            // An observer ignores the packets for followers.
            Proposal | Commit | CommitAndActivate if self.observer => {}
            Proposal => {
                self.on_proposal(packet, out)?;
                if planted::is(Bug::FollowerShowsProposals) && self.pending.len() == 1 {
                    self.commit(zxid, state)?;
                }
            }
            Commit => {
                if planted::is(Bug::FollowerShowsProposals) && zxid <= state.replica.committed() {
                    return Ok(());
                }
                self.on_commit(zxid, state)?;
            }
            Ack if self.in_batches && !self.observer => {
                self.leader_has = zxid.max(self.leader_has);
                self.commit_with_leader(state);
            }
            Inform => {
                self.on_proposal(packet, out)?;
                self.commit_oldest(zxid, state)?;
            }
            CommitAndActivate | InformAndActivate => {
                let leader = self.activation(packet, out)?;
                out.activated.push((zxid, leader));
                self.activate_pending(zxid, leader, out);
                self.commit(zxid, state)?;
            }
            NewLeader => self.on_next_epoch(zxid, out)?,
            HandOver => {
                let transfer = LeaderTransfer::decode(packet.data.as_deref().unwrap_or_default())
                    .map_err(|error| format!("HANDOVER cannot be read: {error}"))?;
                out.leader_transfer = Some(transfer);
            }
            Sync if state.replica.synced() => {}
            Revalidate => {
                let (session, valid) = quorum::decode_revalidated(packet.data.as_deref().unwrap_or_default())
                    .map_err(|error| format!("REVALIDATE cannot be read: {error}"))?;
                state.replica.revalidated(session, valid);
            }
            Ping => self.on_ping(&packet, state, out),
            _ => return Err(self.unexpected(&packet)),
        }
        Ok(())
    }

    #[cold]
    fn unexpected(&self, packet: &Packet) -> Reason {
        format!("unexpected {:?} {} at stage {:?}", packet.kind, packet.zxid, self.stage)
    }

    fn on_ping(&self, packet: &Packet, state: &mut State<'_>, out: &mut LearnerOutput) {
        state.replica.support_keeper(keeper_support(packet));
        let data = quorum::encode_touches(state.replica.take_touched());
        self.send(&Packet::with(PacketKind::Ping, packet.zxid, data), out);
    }

    fn on_leader_info(&mut self, packet: &Packet, out: &mut LearnerOutput) -> Result<(), Reason> {
        let epoch = Epoch(packet.zxid.epoch());
        let accepted = self.epochs.accepted;
        if epoch >= Epoch::MAX {
            return Err(format!("epoch {epoch} is out of range"));
        }
        // The promise of an observer does not count, and observers may learn from servers that cannot change the epoch.
        if epoch < accepted && !self.observer {
            // Following would break a promise that another leader may rely on, even if no server here knows of it.
            if self.epochs.current > epoch {
                tracing::error!(
                    "Cannot follow server {}: it leads in epoch {epoch}, and the data here is of epoch {}. If the other \
                     servers have lost their data, this server may have the only copy. Stop it now, and copy its data \
                     directories. Then see \"A server stays out\" in docs/troubleshooting.md",
                    self.leader,
                    self.epochs.current
                );
                out.look_again_at = Some(self.heard.after_ms(REJECTED_BACKOFF_TICKS * self.settings.tick_ms));
                return Err(format!("the leader's epoch {epoch} is older than that of the data here"));
            }
            tracing::warn!(
                "Cannot follow server {}: it leads in epoch {epoch}, and this server has accepted epoch {accepted} (file \
                 acceptedEpoch). If this line comes again and again, restart server {} while this one runs: the election \
                 begins a later epoch",
                self.leader,
                self.leader,
            );
            out.look_again_at = Some(self.heard.after_ms(REJECTED_BACKOFF_TICKS * self.settings.tick_ms));
            return Err(format!("the leader's epoch {epoch} is older than the accepted one, {accepted}"));
        }
        self.epoch = epoch;
        if epoch > self.epochs.accepted {
            self.epochs.accepted = epoch;
            self.stage = Stage::SavingAccepted;
            out.effects.push(Effect::SaveEpochs(self.epochs));
        } else {
            // This server has accepted the epoch before, and must not count twice.
            self.ack_epoch(None, out);
        }
        Ok(())
    }

    fn ack_epoch(&mut self, current: Option<Epoch>, out: &mut LearnerOutput) {
        let mut data = Vec::with_capacity(4);
        // A server in doubt must not count as one that has a history.
        let current = if self.in_doubt { None } else { current };
        data.put_int(current.map_or(-1, |epoch| epoch.0 as i32));
        self.send(&Packet::with(PacketKind::AckEpoch, self.logged, data), out);
        self.stage = Stage::AwaitsHistory;
    }

    /// Keeps a proposal until its commit. A serving learner also logs it at once.
    fn on_proposal(&mut self, packet: Packet, out: &mut LearnerOutput) -> Result<(), Reason> {
        let zxid = packet.zxid;
        let payload = packet.data.ok_or("a proposal without a transaction")?;
        let last = self.pending.back().map_or(self.logged, |proposal| proposal.zxid);
        if zxid <= last {
            // The leader sent it twice: in the history, and again as an outstanding proposal.
            return Ok(());
        }
        self.check_epoch(zxid)?;
        if !zxid.follows(last) {
            // A log with a gap would be rejected at every start.
            out.has_gap = true;
            return Err(format!("proposal {zxid} comes after {last}: there is a gap"));
        }
        let logged = LoggedTxn::decode(&payload).map_err(|error| format!("{zxid} cannot be read: {error}"))?;
        if logged.header.zxid != zxid {
            return Err(format!("the transaction in proposal {zxid} has the zxid {}", logged.header.zxid));
        }
        if let Txn::Reconfig { data, .. } = &logged.txn
            && self.settings.reconfig
        {
            self.view.see(config(data.as_deref())?);
            out.reconfigured = true;
        }
        drop(logged);
        if self.stage == Stage::Serving {
            self.log(zxid, &payload, out);
        }
        self.pending.push_back(Proposal { zxid, payload });
        Ok(())
    }

    /// A leader has no transactions of a later epoch than its own.
    fn check_epoch(&self, zxid: Zxid) -> Result<(), Reason> {
        let is_later = zxid.epoch() > self.epoch.0;
        if is_later {
            Err(format!("{zxid} belongs to a later epoch than the leader's, {}", self.epoch))
        } else {
            Ok(())
        }
    }

    fn log(&mut self, zxid: Zxid, payload: &Bytes, out: &mut LearnerOutput) {
        out.log.push((zxid, payload.clone()));
        self.logged = zxid;
        if self.stage == Stage::Serving && !self.observer {
            self.unacked.push_back(zxid);
            if planted::is(Bug::AckBeforeFlush) {
                self.send(&Packet::bare(PacketKind::Ack, zxid), out);
            }
        }
    }

    fn commit_while_syncing(
        &mut self,
        zxid: Zxid,
        from_snapshot: bool,
        state: &mut State<'_>,
        out: &mut LearnerOutput,
    ) -> Result<(), Reason> {
        if zxid <= self.logged {
            return Ok(());
        }
        if let Some(oldest) = self.pending.front().filter(|oldest| oldest.zxid == zxid) {
            if from_snapshot {
                self.logged = zxid;
            } else {
                let payload = oldest.payload.clone();
                self.log(zxid, &payload, out);
            }
        }
        self.commit(zxid, state)
    }

    /// Applies the pending proposals up to this one. Without batches, that must be the oldest one.
    fn on_commit(&mut self, last: Zxid, state: &mut State<'_>) -> Result<(), Reason> {
        let is_pending = self.pending.back().is_some_and(|newest| newest.zxid >= last);
        if !self.in_batches || !is_pending && last > state.replica.committed() {
            return self.commit_oldest(last, state);
        }
        self.commit_up_to(last, state);
        Ok(())
    }

    /// Applies the transactions that this server and the leader have flushed. See [`Learner::leader_has`].
    fn commit_with_leader(&mut self, state: &mut State<'_>) {
        let mut durable = self.durable;
        if planted::is(Bug::CommitWithLeaderAlone) {
            durable = self.logged;
        }
        if self.stage == Stage::Serving {
            self.commit_up_to(durable.min(self.leader_has), state);
        }
    }

    /// Like [`Learner::commit`], now or in a later turn.
    fn commit_oldest(&mut self, zxid: Zxid, state: &mut State<'_>) -> Result<(), Reason> {
        self.check_oldest(zxid)?;
        self.commit_up_to(zxid, state);
        Ok(())
    }

    /// Applies the pending proposals up to this one, now or in later turns.
    fn commit_up_to(&mut self, last: Zxid, state: &mut State<'_>) {
        // Then only `run_deferred` may catch up, because it also handles the packets that have waited.
        let was_behind = self.is_behind();
        self.committed = self.committed.max(last);
        if !was_behind {
            self.apply_committed(state);
        }
    }

    /// Applies committed proposals while the budget lasts.
    fn apply_committed(&mut self, state: &mut State<'_>) {
        let mut applied = 0;
        while self.is_behind() && !self.work.is_spent() {
            if applied % PREFETCH_BATCH == 0 && self.pending[0].zxid < self.committed {
                let next = self.pending.iter().take(PREFETCH_BATCH);
                state.replica.tree().fetch(next.filter_map(|proposal| LoggedTxn::target(&proposal.payload)));
            }
            let proposal = self.pending.pop_front().expect("it is behind");
            let logged = proposal.decode();
            if !state.replica.prepare_commit(&logged, &mut self.work) {
                drop(logged);
                self.pending.push_front(proposal);
                return;
            }
            self.apply(logged, state);
            state.history.add(proposal.zxid, proposal.payload);
            applied += 1;
        }
    }

    fn check_oldest(&self, zxid: Zxid) -> Result<(), Reason> {
        let oldest = self.pending.front().map(|oldest| oldest.zxid);
        if oldest != Some(zxid) {
            // Pending proposals stay, because they may be in the log.
            return Err(format!("{zxid} is committed, but the oldest pending proposal is {oldest:?}"));
        }
        Ok(())
    }

    /// Applies the oldest pending proposal at once.
    fn commit(&mut self, zxid: Zxid, state: &mut State<'_>) -> Result<(), Reason> {
        self.check_oldest(zxid)?;
        let proposal = self.pending.pop_front().expect("looked at just now");
        self.apply(proposal.decode(), state);
        if planted::is(Bug::HoleInHistory) && matches!(self.stage, Stage::Syncing { .. }) {
            return Ok(());
        }
        state.history.add(zxid, proposal.payload);
        Ok(())
    }

    #[inline]
    fn apply(&mut self, mut logged: LoggedTxn<'_>, state: &mut State<'_>) {
        let zxid = logged.header.zxid;
        if self.stage == (Stage::Syncing { from_snapshot: true }) {
            // Apache's leader keeps working while it sends its state, so the snapshot may contain some of these
            // transactions, or parts of them. The state equals the leader's tree again once all of them are applied.
            // They all arrive before NEWLEADER.
            logged.digest = None;
        }
        match state.replica.commit(&logged) {
            Some((expected, found)) => self.mismatch_log.differs(self.heard, self.leader, zxid, expected, found),
            None if logged.digest.is_some() => self.mismatch_log.matches(zxid),
            None => {}
        }
    }

    fn on_new_leader(
        &mut self,
        packet: &Packet,
        from_snapshot: bool,
        state: &mut State<'_>,
        out: &mut LearnerOutput,
    ) -> Result<(), Reason> {
        if packet.zxid != self.epoch.zxid() {
            return Err(format!("NEWLEADER {} in epoch {}", packet.zxid, self.epoch));
        }
        self.follows_3_4 = data_bytes(packet) == 0;
        if let Some(text) = packet.data.as_deref().filter(|text| !text.is_empty() && self.settings.reconfig) {
            let config = config(Some(text))?;
            let is_pending = self.pending.iter().any(|proposal| proposal.zxid.0 == config.version());
            let before = self.view.clone();
            self.view.follow(config.clone());
            // Apache's leader also sends a configuration that is only proposed. That takes effect with its transaction.
            self.config = if is_pending { None } else { Some(config) };
            out.reconfigured |= before != self.view;
        }
        if planted::is(Bug::NewLeaderAckBeforeFlush) {
            self.send(&Packet::bare(PacketKind::Ack, self.epoch.zxid()), out);
        }
        if from_snapshot {
            state.replica.forget_digests();
            self.stage = Stage::Installing;
            let source = Box::new(SnapshotSource::of(state.replica.data_tree(), state.replica.digests()));
            let is_rollback = self.replaced.is_some_and(|own| own.is_rolled_back_by(&source.tree));
            out.effects.push(if is_rollback { Effect::InstallAndKeep(source) } else { Effect::Install(source) });
        } else {
            self.save_current_when_durable(out);
        }
        Ok(())
    }

    /// Whether the log is durable, which must precede saving the current epoch.
    fn may_save_epoch(&self) -> bool {
        let mut is_durable = self.durable >= self.logged;
        if planted::is(Bug::EpochBeforeHistory) {
            is_durable = true;
        }
        is_durable
    }

    fn save_current_when_durable(&mut self, out: &mut LearnerOutput) {
        if self.may_save_epoch() {
            self.save_current(out);
        } else {
            self.stage = Stage::Flushing;
        }
    }

    fn save_current(&mut self, out: &mut LearnerOutput) {
        self.stage = Stage::SavingCurrent;
        self.epochs.accepted = self.epoch.max(self.epochs.accepted);
        self.epochs.current = self.epoch;
        out.effects.push(Effect::SaveEpochs(self.epochs));
    }

    /// The leader has sent the last transaction of its epoch, and all of them are here.
    fn on_next_epoch(&mut self, zxid: Zxid, out: &mut LearnerOutput) -> Result<(), Reason> {
        let next = self.later_epoch(zxid)?;
        self.stage = Stage::EndingEpoch { next };
        self.save_next_if_durable(out);
        Ok(())
    }

    /// The same before this server serves clients. Transactions that were proposed meanwhile are committed now, and
    /// part of the history.
    fn on_next_epoch_early(
        &mut self,
        zxid: Zxid,
        state: &mut State<'_>,
        out: &mut LearnerOutput,
    ) -> Result<(), Reason> {
        let next = self.later_epoch(zxid)?;
        if let Some(config) = self.config.take() {
            self.activate(config, None, out);
        }
        while let Some((zxid, leader)) = self.committed_early.pop_front() {
            if let Some(leader) = leader {
                self.activate_pending(zxid, leader, out);
            }
            self.commit_while_syncing(zxid, false, state, out)?;
        }
        self.epoch = next;
        self.save_current_when_durable(out);
        Ok(())
    }

    /// The epoch of this NEWLEADER, which must be later than the current one.
    fn later_epoch(&self, zxid: Zxid) -> Result<Epoch, Reason> {
        let next = Epoch(zxid.epoch());
        let is_later = zxid == next.zxid() && next > self.epoch && next < Epoch::MAX;
        if is_later { Ok(next) } else { Err(format!("NEWLEADER {zxid} does not follow epoch {}", self.epoch)) }
    }

    fn save_next_if_durable(&mut self, out: &mut LearnerOutput) {
        if let Stage::EndingEpoch { next } = self.stage
            && self.may_save_epoch()
        {
            self.stage = Stage::SavingNext;
            self.epochs.accepted = next.max(self.epochs.accepted);
            self.epochs.current = next;
            out.effects.push(Effect::SaveEpochs(self.epochs));
        }
    }

    fn on_up_to_date(&mut self, packet: &Packet, state: &mut State<'_>, out: &mut LearnerOutput) -> Result<(), Reason> {
        let leaders = TreeDigest::decode(packet.data.as_deref());
        if leaders.is_some_and(|leaders| leaders.contradicts(&tree_digest(state))) && !self.wants_all {
            out.differs = true;
            return Err("a quorum has another tree than this server, which copies it now".to_owned());
        }
        if let Some(config) = self.config.take() {
            self.activate(config, None, out);
        }
        self.send(&Packet::bare(PacketKind::Ack, self.epoch.zxid()), out);
        self.stage = Stage::Serving;
        let has_features = Features::decode(packet.data.as_deref()).is_some();
        self.in_batches = has_features && self.knows_batches();
        self.takes_writes = has_features;
        state.replica.follows_3_4 = self.follows_3_4;
        out.established = true;
        if planted::is(Bug::PendingLostAtUpToDate) {
            self.pending.clear();
        }
        let pending: Vec<(Zxid, Bytes)> =
            self.pending.iter().map(|proposal| (proposal.zxid, proposal.payload.clone())).collect();
        for (zxid, payload) in &pending {
            self.log(*zxid, payload, out);
        }
        self.own_log = FlushLag::with_backlog(pending.iter().map(|(_, payload)| payload.len() as u64).sum());
        while let Some((zxid, leader)) = self.committed_early.pop_front() {
            if let Some(leader) = leader {
                self.activate_pending(zxid, leader, out);
            }
            self.commit(zxid, state)?;
        }
        Ok(())
    }

    /// Reads the leader that COMMITANDACTIVATE or INFORMANDACTIVATE names. The second one also carries its transaction.
    fn activation(&mut self, mut packet: Packet, out: &mut LearnerOutput) -> Result<ServerId, Reason> {
        let data = packet.data.take().filter(|data| data.len() >= 8).ok_or("its activation names no leader")?;
        let leader = i64::from_be_bytes(*data.first_chunk().expect("there are 8 bytes"));
        if packet.kind == PacketKind::InformAndActivate {
            packet.data = Some(data.slice(8..));
            self.on_proposal(packet, out)?;
        }
        Ok(ServerId(leader))
    }

    /// Puts the configuration of a pending proposal in force.
    fn activate_pending(&mut self, zxid: Zxid, leader: ServerId, out: &mut LearnerOutput) {
        let config = self.pending.iter().find(|proposal| proposal.zxid == zxid).and_then(|proposal| {
            let Txn::Reconfig { data, .. } = proposal.decode().txn else { return None };
            config(data.as_deref()).ok()
        });
        if let Some(config) = config {
            self.activate(config, Some(leader), out);
        }
    }

    /// Puts a configuration in force. `named` is the leader that the activation names.
    fn activate(&mut self, config: QuorumVerifier, named: Option<ServerId>, out: &mut LearnerOutput) {
        let before = self.view.current().clone();
        if !self.settings.reconfig || !self.view.activate(config) {
            return;
        }
        out.reconfigured = true;
        let after = self.view.current();
        if before.same_content(after) {
            return;
        }
        let address = |config: &QuorumVerifier| {
            let leader = config.member(self.leader).filter(|leader| leader.votes());
            leader.map(|leader| leader.addresses.iter().map(PeerAddress::quorum).collect::<Vec<_>>())
        };
        let leader_changes = match named {
            Some(named) => named != self.leader,
            None => address(after).is_none() || address(&before) != address(after),
        };
        if leader_changes || after.is_observer(self.settings.id) != self.observer {
            out.appointed = named.map(|leader| (leader, Zxid(after.version())));
            self.fail(out, "changes proposed in reconfig".to_owned());
        }
    }

    fn take_over(&mut self, data_tree: DataTree, state: &mut State<'_>) {
        self.logged = data_tree.tree().zxid();
        state.history.truncate(self.logged);
        state.replica.replace(data_tree);
    }

    /// Makes room for the leader's state. If that does not arrive, the own one is read back from disk.
    fn drop_tree(&mut self, state: &mut State<'_>, out: &mut LearnerOutput) {
        self.take_over(DataTree::with_types(state.replica.data_tree().extended_types()), state);
        out.effects.push(Effect::DropTree);
    }

    fn send(&self, packet: &Packet, out: &mut LearnerOutput) {
        out.effects.push(Effect::packet(self.link, packet));
    }

    fn fail(&mut self, out: &mut LearnerOutput, why: Reason) {
        out.failed.get_or_insert(why);
    }
}

/// Reads a configuration from the leader.
fn config(text: Option<&[u8]>) -> Result<QuorumVerifier, Reason> {
    let text = std::str::from_utf8(text.unwrap_or_default());
    let text = text.map_err(|error| format!("its configuration is not text: {error}"))?;
    QuorumVerifier::parse(text).map_err(|error| format!("its configuration: {error}"))
}

/// What the leader says about the requests of ClickHouse's Keeper. Apache's leader says nothing.
fn keeper_support(packet: &Packet) -> KeeperSupport {
    match Features::decode(packet.data.as_deref()) {
        Some(Features { keeper_everywhere: true }) => KeeperSupport::Everywhere,
        Some(_) => KeeperSupport::Leader,
        None => KeeperSupport::Nowhere,
    }
}

fn tree_digest(state: &State<'_>) -> TreeDigest {
    let tree = state.replica.tree();
    TreeDigest { zxid: tree.zxid(), digest: tree.digest() }
}

fn data_bytes(packet: &Packet) -> usize {
    packet.data.as_ref().map_or(0, Bytes::len)
}
