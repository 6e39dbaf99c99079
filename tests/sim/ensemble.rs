//! Watches what a server does for its ensemble: its disk work, and its actions for other servers. The links between
//! leaders and learners are in `links.rs`.

use ringkeeper_core::node::actions::{Action, Outgoing};
use ringkeeper_core::node::disk_work::DiskWork;
use ringkeeper_core::node::elections;
use ringkeeper_core::types::{Epoch, ServerId, Zxid};
use ringkeeper_core::zab::effect::LearnerLinkId;
use ringkeeper_core::zab::election;
use ringkeeper_core::zab::quorum::QuorumView;
use ringkeeper_storage::log::{apache_log, segments};
use ringkeeper_storage::meta::epoch;
use ringkeeper_storage::snapshot;
use ringkeeper_testkit::Random;

use crate::drivers::DiskStep;
use crate::faults::{CrashPoint, Fault};
use crate::world::{World, WorldEvent, note};

/// An action that the world watches.
pub enum ObservedAction {
    LooksForLeader(String),
    /// It begins disk work besides appending to the log.
    Works(CrashPoint),
    SendsSnapshot(LearnerLinkId, Zxid),
    /// It sends the transactions behind the first one, up to the second one.
    SendsLog(LearnerLinkId, Zxid, Zxid),
    Closes(LearnerLinkId, String),
    Configures(QuorumView),
    Listens,
}

impl ObservedAction {
    pub fn of(action: &Action) -> Option<ObservedAction> {
        Some(match action {
            Action::Elect(elections::Event::Role(event @ election::Event::Look { .. })) => {
                ObservedAction::LooksForLeader(format!("{event:?}"))
            }
            Action::Disk(work) if matches!(work.0, DiskWork::Saving { .. }) => ObservedAction::Works(CrashPoint::Saves),
            Action::Disk(_) => ObservedAction::Works(CrashPoint::Replaces),
            Action::Send(link, Outgoing::Snapshot(source)) => ObservedAction::SendsSnapshot(*link, source.tree.zxid()),
            Action::Send(link, Outgoing::Log(diff)) => ObservedAction::SendsLog(*link, diff.after, diff.through),
            Action::Close(link, why) => ObservedAction::Closes(*link, why.clone()),
            Action::Configure(view) => ObservedAction::Configures(view.clone()),
            Action::Listen(_) => ObservedAction::Listens,
            _ => return None,
        })
    }
}

/// What the world knows of a process in its ensemble, besides elections and links.
pub struct EnsembleWork {
    /// Whether there is disk work besides appending to the log.
    is_at_work: bool,
    /// The transaction up to which that has read the history, if not to its end.
    reads_until: Option<Zxid>,
    /// The zxid of the state with which it has replaced all files.
    replaced_at: Option<Zxid>,
    /// The newest configuration that it knows.
    view: QuorumView,
}

impl EnsembleWork {
    pub fn new(view: QuorumView) -> EnsembleWork {
        EnsembleWork { is_at_work: false, reads_until: None, replaced_at: None, view }
    }

    /// Whether the disk is working, so that a crash may interrupt it.
    pub fn is_at_work(&self) -> bool {
        self.is_at_work
    }
}

impl World {
    pub fn watch_deed(&mut self, server: usize, deed: ObservedAction) {
        let id = server + 1;
        match deed {
            ObservedAction::LooksForLeader(with) => note!(self, "{id} looks for a leader: {with}"),
            ObservedAction::Works(moment) => {
                let Some(process) = self.process(server) else { return };
                if std::mem::replace(&mut process.ensemble.is_at_work, true) {
                    return self.checker.violated("Effects", format!("server {id} has two works for its disk"));
                }
                // As long as most work takes.
                self.at_moment(moment, server, 8 * self.options.flush_us());
            }
            ObservedAction::SendsSnapshot(link, zxid) => {
                self.counts.snapshots_sent += 1;
                note!(self, "{id} sends a snapshot at {zxid} over its link {link}");
            }
            ObservedAction::SendsLog(link, after, through) => {
                self.counts.logs_sent += 1;
                note!(self, "{id} sends its log behind {after}, up to {through}, over its link {link}");
            }
            ObservedAction::Closes(link, why) => {
                note!(self, "{id} closes its link {link}: {why}");
                self.checker.heard(server, &why);
            }
            ObservedAction::Configures(view) => self.may_restart(server, view),
            ObservedAction::Listens => self.watch_opening(server),
        }
    }

    pub fn disk_step_begins(&mut self, server: usize, step: DiskStep) {
        let id = server + 1;
        match step {
            DiskStep::SavesEpochs(epochs) => {
                self.keeps_order_on_disk(server, epochs.current);
                note!(self, "{id} saves {epochs:?}");
            }
            DiskStep::ReadsBack(until) => {
                let Some(process) = self.process(server) else { return };
                process.ensemble.reads_until = until;
            }
            DiskStep::Replaces(zxid) => {
                note!(self, "{id} replaces its files by a snapshot at {zxid}");
                self.servers[server].history_after = self.servers[server].history_after.max(zxid);
                let is_beyond_log = self.process(server).is_some_and(|process| process.appended < zxid);
                self.servers[server].replacing = is_beyond_log.then_some(zxid);
                self.log_ends(server, zxid);
            }
            DiskStep::Cuts(zxid) => {
                note!(self, "{id} cuts its log after {zxid}");
                self.counts.truncations += 1;
                self.servers[server].disk.health().log_ends();
            }
            DiskStep::SetsAside => {
                note!(self, "{id} gives its history up");
                self.may_give_up(server);
                self.log_ends(server, Zxid::ZERO);
            }
            DiskStep::KeepsFiles | DiskStep::Ends(..) => {}
        }
    }

    /// The disk work is done, and has read the history back up to this transaction.
    pub fn disk_work_ends(&mut self, server: usize, read: Option<Zxid>) {
        let Some(process) = self.process(server) else { return };
        process.ensemble.is_at_work = false;
        if let Some(zxid) = process.ensemble.replaced_at.take() {
            self.servers[server].replacing = None;
            self.servers[server].disk.health().begins_again();
            self.check_old_log_is_gone(server, zxid);
        }
        if let Some(zxid) = read {
            note!(self, "{} has the state after {zxid}", server + 1);
            self.set_appended(server, zxid);
        }
    }

    /// The log ends, and another one will begin after `zxid`.
    fn log_ends(&mut self, server: usize, zxid: Zxid) {
        self.set_appended(server, zxid);
        self.servers[server].disk.health().log_ends();
        if let Some(process) = self.process(server) {
            process.ensemble.replaced_at = Some(zxid);
        }
    }

    /// Once the new snapshot has its final name, no start continues the replacement. So the old log must be gone.
    pub fn check_interrupted_replacement(&mut self, server: usize) {
        let Some(zxid) = self.servers[server].replacing.take() else { return };
        let snapshots = snapshot::list_by_name(&self.servers[server].disk.dirs.snapshots);
        if snapshots.is_ok_and(|snapshots| snapshots.iter().any(|file| file.zxid == zxid)) {
            self.check_old_log_is_gone(server, zxid);
        }
    }

    /// All files were replaced by the state at `zxid`.
    fn check_old_log_is_gone(&mut self, server: usize, zxid: Zxid) {
        let dir = &self.servers[server].disk.dirs.log;
        let converted = apache_log::list(dir).expect("the scratch directory can be read");
        let native = segments::list(dir).expect("the scratch directory can be read");
        let links = native.iter().filter_map(|(sequence, path)| segments::link_of(*sequence, path).ok()?);
        let older = links.map(|link| link.zxid).find(|start| *start < zxid);
        if let Some(start) = older.or(converted.first().map(|file| file.zxid)) {
            let what = format!("server {} keeps a log from {start} on, and all files were replaced", server + 1);
            self.checker.violated("Recovery", what);
        }
    }

    /// An operator may restart a server that gets other ports. The others must then find it there.
    fn may_restart(&mut self, server: usize, next: QuorumView) {
        let id = ServerId(server as i64 + 1);
        let Some(process) = self.process(server) else { return };
        let before = std::mem::replace(&mut process.ensemble.view, next.clone());
        let is_known = |view: &QuorumView| view.current().member(id).is_some();
        let moves = is_known(&before)
            && is_known(&next)
            && before.learner_addresses(id).first().map(|address| address.port)
                != next.learner_addresses(id).first().map(|address| address.port);
        let mut r = Random::new(self.options.seed ^ self.now_us);
        if moves && r.chance(50) {
            let delay_us = r.below(2_000_000) as u64;
            self.after(delay_us, WorldEvent::Fault(Fault::Kill(server)));
            self.after(delay_us + r.below(1_000_000) as u64, WorldEvent::Fault(Fault::Start(server)));
        }
    }

    /// A server may discard its history only if that was damaged, or if it installed a whole state of which the leader
    /// knows only a part.
    fn may_give_up(&mut self, server: usize) {
        let until = self.process(server).and_then(|process| process.ensemble.reads_until);
        let disk = &self.servers[server].disk;
        let snapshots = snapshot::list(&disk.dirs.snapshots).unwrap_or_default();
        let cannot_go_back = until.is_some_and(|until| snapshots.iter().all(|snapshot| snapshot.zxid > until));
        if !disk.health().is_hurt() && !cannot_go_back {
            self.checker.violated("Recovery", format!("server {} gives its history up", server + 1));
        }
    }

    /// A server saves the epoch of a history only after the history.
    fn keeps_order_on_disk(&mut self, server: usize, current: Epoch) {
        let before = epoch::load(&self.servers[server].disk.dirs.snapshots, Zxid::ZERO).map(|epochs| epochs.current);
        let Some(process) = self.servers[server].process.as_ref() else { return };
        let is_flushed = {
            let ordering = process.ordering();
            ordering.log.last_zxid() <= process.durable && ordering.unlogged().next().is_none()
        };
        if before.is_ok_and(|before| current > before) && !is_flushed {
            let what = format!("server {} saves epoch {current} before it has flushed its log", server + 1);
            self.checker.violated("DiskOrder", what);
        }
    }

    fn set_appended(&mut self, server: usize, zxid: Zxid) {
        if let Some(process) = self.process(server) {
            (process.appended, process.durable) = (zxid, zxid);
        }
    }
}
