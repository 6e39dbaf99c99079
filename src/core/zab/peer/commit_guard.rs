//! The role's part of the [data guard](crate::zab::guard): a learner refuses a history that lacks committed writes.

use super::{Peer, Role};
use crate::planted::{self, Bug};
use crate::proto::quorum::{Packet, PacketKind};
use crate::proto::standing::Trust;
use crate::types::{Instant, Zxid};
use crate::zab::effect::Effect;
use crate::zab::guard::{self, Verdict};
use crate::zab::learner::REJECTED_BACKOFF_TICKS;
use crate::zab::problem::Problem;

/// After so many refusals in a row, the histories have diverged. One may be of a leader that was just replaced.
const REFUSALS_MAX: u32 = 2;

#[derive(Default)]
pub(super) struct CommitGuard {
    is_enabled: bool,
    /// The last transaction that was committed and durable here when a role ended, or before the start.
    committed: Zxid,
    refusals: u32,
    /// The transaction at which this server began to serve, and the end of its log then, until that is durable.
    catching_up: Option<(Zxid, Zxid)>,
    pub(super) verdict: Verdict,
}

impl CommitGuard {
    /// The history is lost, so there is nothing to protect.
    pub(super) fn forget(&mut self) {
        self.committed = Zxid::ZERO;
        self.refusals = 0;
        self.catching_up = None;
    }
}

impl Peer {
    /// From now on, this server gives up no transaction that it knows as committed.
    pub fn guard_commits(&mut self, committed: Zxid, trust: Trust) {
        let refusals = if trust == Trust::Diverged { REFUSALS_MAX } else { 0 };
        let committed = committed.min(self.appended);
        self.guard = CommitGuard { is_enabled: true, committed, refusals, ..CommitGuard::default() };
        if self.integrity.is_lost() {
            self.guard.forget();
        }
    }

    pub fn guard_tick(&self) -> guard::Event {
        guard::Event::Tick { committed: self.known_committed(), has_diverged: self.has_diverged() }
    }

    /// The last durable transaction that is known to be committed. `None` without the guard.
    pub fn guarded_zxid(&self) -> Option<Zxid> {
        self.guard.is_enabled.then(|| self.known_committed())
    }

    /// What the guard and the leader have found.
    pub fn problems(&self, now: Instant) -> Vec<Problem> {
        let known = &self.guard.verdict.problems;
        let duplicates =
            self.leader().into_iter().flat_map(|leader| leader.duplicate_ids(now)).map(Problem::DuplicateId);
        known.iter().cloned().chain(duplicates.filter(|problem| !known.contains(problem))).collect()
    }

    /// Whether this server's ACKEPOCH must not count.
    pub(super) fn abstains(&self) -> bool {
        if self.guard.is_enabled { self.guard.verdict.abstains } else { self.integrity.is_lost() }
    }

    /// This server begins to serve an epoch at `zxid`. It has appended all that its leader has proposed so far.
    pub(super) fn catch_up_from(&mut self, zxid: Zxid) {
        self.guard.catching_up = self.guard.is_enabled.then_some((zxid, self.appended));
        self.report_if_caught_up();
    }

    pub(super) fn report_if_caught_up(&mut self) {
        if let Some((zxid, _)) = self.guard.catching_up.take_if(|(_, end)| *end <= self.durable) {
            self.output.effects.push(Effect::CaughtUp(zxid));
        }
    }

    /// Must precede the end of a role, which applies uncommitted transactions.
    pub(super) fn note_committed(&mut self) {
        if self.mode().is_some() {
            self.guard.committed = self.known_committed();
            self.guard.refusals = 0;
        }
    }

    /// Checks a packet of a leader that this server does not follow yet. Returns whether that has ended the role.
    pub(super) fn refuses_history(&mut self, now: Instant, packet: &Packet) -> bool {
        let Role::Following(following) = &self.role else { return false };
        let learner = &following.learner;
        let committed = self.guard.committed;
        let mut is_guarded = self.guard.is_enabled && committed != Zxid::ZERO;
        if planted::is(Bug::CommittedWritesDiscarded) {
            is_guarded = false;
        }
        if !is_guarded {
            return false;
        }
        let lacks_some = match packet.kind {
            // The learner refuses this leader by itself.
            PacketKind::LeaderInfo if packet.zxid.epoch() < self.epochs.current.0 && !learner.is_observer() => {
                self.guard.refusals = self.guard.refusals.saturating_add(1);
                false
            }
            // A later snapshot does not show what it lacks.
            PacketKind::Snap => packet.zxid < committed || self.has_diverged(),
            PacketKind::Trunc => packet.zxid < committed,
            PacketKind::Diff => packet.zxid < committed && self.integrity.differs(),
            _ => false,
        };
        if !lacks_some {
            return false;
        }
        // An observer may be ahead of its master, and accepts replaced leaders.
        let may_only_lag = learner.is_observer() && learner.epoch().0 <= committed.epoch();
        let why = format!("server {} lacks committed transactions up to {committed}", following.master);
        self.guard.refusals = self.guard.refusals.saturating_add(u32::from(!may_only_lag));
        self.backoff.delay_until(Some(now.after_ms(REJECTED_BACKOFF_TICKS * self.settings.tick_ms)));
        self.end_role(&why);
        true
    }

    fn has_diverged(&self) -> bool {
        self.guard.refusals >= REFUSALS_MAX && self.mode().is_none()
    }

    fn known_committed(&self) -> Zxid {
        let served = self.mode().and(self.state()).map(|(_, committed)| committed.min(self.durable));
        // Apache names a snapshot after the beginning of an epoch, which is no transaction.
        served.filter(|zxid| zxid.counter() > 0).unwrap_or(self.guard.committed)
    }
}
