//! Restores a backup in a running ensemble.
//!
//! ```text
//! leader     everything up to (e, n) ──RestoreBackup──> installs the state as (e, 2^32 - 1) ──> leads epoch e + 1
//! followers  everything up to (e, n) ──HANDOVER───────────────────────────────────────────────> get it as a SNAP
//! ```
//!
//! For Zab, the restored state is one more transaction of the leader, the last of its epoch. No other transaction has
//! that zxid, because leaders leave an epoch long before. So the usual rules apply: if the leader fails before a quorum
//! has the state, the others continue with their data, and the old leader adopts that when it returns. If it leads the
//! next epoch, all servers get the restored state. No server ever has a mixture.
//!
//! The leader names itself as its successor, so that the others wait for it instead of voting.
//!
//! Apache's servers cannot take part. When such a server has the restored state and must replace it by that of another
//! leader, it truncates its log but keeps the snapshot (ZOOKEEPER-1549).

use super::{DataTree, Effect, History, LeaderState, Leading, Peer, Replica, Role, SnapshotSource, leader};
use crate::types::{Epoch, Zxid};

/// The reason for the end of the leader's role.
const RESTORE_REASON: &str = "the ensemble starts again with a restored state";
const SKIPS_EPOCHS: &str = "a restored state needs a later epoch";

impl Peer {
    /// The epoch at whose end a restored state may replace all data, or the reason why that is not possible now.
    pub fn check_restore(&self) -> Result<Epoch, String> {
        let Role::Leading(leading) = &self.role else {
            return Err(match self.master() {
                Some(leader) => format!("this server does not lead: ask server {leader}"),
                None => "there is no leader now".to_owned(),
            });
        };
        let Leading { leader, state, full, .. } = leading.as_ref();
        let is_steady = leader.is_established()
            && matches!(state, LeaderState::Ordering(_))
            && full.is_none()
            && !leader.is_between_epochs()
            && !leader.has_resigned()
            && self.view.pending().is_none()
            && self.unconfigured == 0
            && self.leaving.is_none();
        if !is_steady {
            return Err("the leader is changing its role or the members: try again".to_owned());
        }
        if leader.serves_apache() {
            return Err("an Apache server is in the ensemble, and cannot take part".to_owned());
        }
        Ok(leader.epoch())
    }

    /// See [`Event::SkipEpochs`](super::Event::SkipEpochs).
    ///
    /// The leader accepts the epoch before, and begins again. So a quorum accepts the new epoch before this server
    /// votes with it. Otherwise this server could stop, and later win an election over servers that have gone on.
    pub(super) fn skip_epochs(&mut self, epoch: Epoch) {
        let Ok(current) = self.check_restore() else { return };
        if current >= epoch {
            return;
        }
        self.transfer_to_self();
        self.epochs.accepted = self.epochs.accepted.max(Epoch(epoch.0 - 1));
        self.disk_work.emit(Effect::SaveEpochs(self.epochs), &mut self.output.effects);
        self.end_role(SKIPS_EPOCHS);
    }

    /// The others wait for this leader, which ends its role.
    fn transfer_to_self(&mut self) {
        let Role::Leading(leading) = &self.role else { return };
        let transfer = leading.leader.own_succession();
        let mut out = leader::LeaderOutput::default();
        leading.leader.transfer_leadership(&transfer, &mut out);
        self.output.effects.append(&mut out.effects);
        self.succession.transfer_sent(Some(transfer));
    }

    /// See [`Event::RestoreBackup`](super::Event::RestoreBackup).
    pub(super) fn restore_backup(&mut self, data_tree: Box<DataTree>) {
        let zxid = data_tree.tree().zxid();
        if self.check_restore().ok().map(last_of) != Some(zxid) {
            tracing::info!(
                "Discarding the restored state at {zxid}: this server no longer leads, or leads in another epoch"
            );
            return;
        }
        self.transfer_to_self();
        self.succession.restore(data_tree);
        self.end_role(RESTORE_REASON);
    }

    /// The log is durable, and the restored state replaces it.
    pub(super) fn install(&mut self, data_tree: DataTree) {
        self.history = History::new(data_tree.tree().zxid(), self.settings.history);
        let source = SnapshotSource::of(&data_tree, self.ordering.digests);
        self.disk_work.emit(Effect::Install(Box::new(source)), &mut self.output.effects);
        self.role = Role::Settling(Box::new(Replica::new(data_tree, self.ordering.digests)));
    }
}

/// The zxid of a restored state: the last of its epoch, which no transaction ever has.
pub fn last_of(epoch: Epoch) -> Zxid {
    Zxid(epoch.zxid().0 | i64::from(u32::MAX))
}

/// The first epoch whose last zxid is later than `zxid`.
pub fn epoch_after(zxid: Zxid) -> Epoch {
    let epoch = Epoch(zxid.epoch());
    if zxid < last_of(epoch) { epoch } else { epoch.next() }
}
