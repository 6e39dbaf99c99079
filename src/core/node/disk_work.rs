//! Disk work of an ensemble's server, besides appending to the log: saving epochs, truncating the history, reading it
//! back, and replacing it by a leader's state. At most one [`DiskWork`] is in progress.
//!
//! ```text
//! save_epochs: SaveEpochs -> EpochsSaved        (a full disk: the server is notified; retried every second)
//! install:     Replace    -> Installed
//!              KeepFiles  -> Replace -> Installed      (the files contradict the quorum's tree)
//! reload:      ReadBack   -> Reloaded
//! truncate:    Cut        -> Truncated          (the tree was rolled back in memory)
//!              Cut        -> reload
//!              Cut fails  -> ReadBack -> Replace -> Reloaded      (other files have later transactions)
//!                                  `--> SetAside -> HistoryLost      (corruption, or another history)
//! ```
//!
//! The driver carries out each [`Step`] and passes its result to [`DiskWork::next`], which returns the next step. Any
//! other failure stops the server, because the content of the disk is unknown.

use std::fmt;

use crate::planted::{self, Bug};
use crate::tree::DataTree;
use crate::tree::snapshot_format::SnapshotSource;
use crate::types::Zxid;
use crate::zab::effect::Epochs;
use crate::zab::peer::Event;

/// Pause before the next attempt while the disk is full.
const FULL_PAUSE_MS: u64 = 1000;

/// One step for the driver.
#[derive(Debug)]
pub enum Step {
    /// Make the epochs durable.
    SaveEpochs(Epochs),
    /// The disk is full: pass [`Event::EpochsUnsaved`] to the server, wait for this many ms, and try again.
    SaveEpochsLater(Epochs, u64),
    /// Read the state back from disk, up to this transaction or to the end.
    ReadBack(Option<Zxid>),
    /// Cut the log after this transaction, if possible. If the flag is set, this process has logged all later ones, and
    /// no snapshot has them.
    Cut(Zxid, bool),
    /// Keep the files unless this state contains them, make it durable as the only one, and begin the log after it.
    Replace(SnapshotSource),
    /// Keep all files for good.
    KeepFiles,
    /// Move all files to subdirectories.
    SetAside,
    /// Pass this event to the server. The work is done.
    Emit(Event),
    /// End the server with this reason.
    Fail(String),
}

/// The result of a step.
#[derive(Debug)]
pub enum StepResult {
    /// The epochs are saved, or the files are replaced.
    Written,
    /// The state that was read back, and whether it differs from the digests in the log.
    Read(Box<DataTree>, bool),
    /// Whether the log could be cut.
    Cut(bool),
    /// The new places of the files, for the log.
    Moved(String),
}

/// Why a step has failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    /// For the log.
    pub why: String,
    /// The disk was full.
    pub is_full: bool,
    /// Data on disk is damaged, missing or unreadable, so that a copy of it may help.
    pub is_corruption: bool,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.why)
    }
}

#[derive(Debug)]
pub enum DiskWork {
    /// Saving epochs. `is_full`: the log already reports the full disk.
    Saving {
        epochs: Epochs,
        is_full: bool,
    },
    /// Cutting the log. See [`DiskWork::truncate`].
    Cutting {
        zxid: Zxid,
        digests: bool,
        is_rolled_back: bool,
    },
    /// Reading the state back.
    Reading {
        /// The transaction after which the history is truncated, if any.
        until: Option<Zxid>,
        /// Whether snapshots contain the digest of the tree.
        digests: bool,
    },
    /// Keeping all files, before this state replaces them.
    Keeping {
        replacement: SnapshotSource,
    },
    /// Replacing all files.
    Replacing {
        /// The beginning of the error, if this fails.
        what: String,
        /// The event for the server afterwards.
        then: Event,
    },
    /// Moving all files to another directory.
    SettingAside {
        /// The reason why they cannot be used.
        why: String,
    },
    Over,
}

impl DiskWork {
    pub fn save_epochs(epochs: Epochs) -> (DiskWork, Step) {
        (DiskWork::Saving { epochs, is_full: false }, Step::SaveEpochs(epochs))
    }

    /// Truncates the history after a transaction. Reads the tree back, unless it `is_rolled_back` in memory.
    pub fn truncate(zxid: Zxid, digests: bool, is_rolled_back: bool) -> (DiskWork, Step) {
        tracing::info!("Truncating log to get in sync with the leader {zxid}");
        (DiskWork::Cutting { zxid, digests, is_rolled_back }, Step::Cut(zxid, is_rolled_back))
    }

    pub fn reload() -> (DiskWork, Step) {
        (DiskWork::Reading { until: None, digests: false }, Step::ReadBack(None))
    }

    /// Replaces the history by a leader's state.
    pub fn install(source: SnapshotSource) -> (DiskWork, Step) {
        let what = format!("the leader's state at {} could not be made durable", source.tree.zxid());
        (DiskWork::Replacing { what, then: Event::Installed }, Step::Replace(source))
    }

    /// Handles the result of a step, and returns the next one.
    pub fn next(&mut self, done: Result<StepResult, Failure>) -> Step {
        match (std::mem::replace(self, DiskWork::Over), done) {
            (DiskWork::Saving { .. }, Ok(StepResult::Written)) => Step::Emit(Event::EpochsSaved),
            (DiskWork::Saving { epochs, is_full }, Err(error)) => self.on_save_failed(epochs, is_full, &error),
            (DiskWork::Cutting { is_rolled_back: true, .. }, Ok(StepResult::Cut(true))) => Step::Emit(Event::Truncated),
            (DiskWork::Cutting { zxid, digests, .. }, Ok(StepResult::Cut(is_cut))) => {
                let until = (!is_cut).then_some(zxid);
                *self = DiskWork::Reading { until, digests };
                Step::ReadBack(until)
            }
            (DiskWork::Cutting { zxid, .. }, Err(error)) => {
                Step::Fail(format!("the log could not be cut after {zxid}: {error}"))
            }
            (DiskWork::Reading { until: None, .. }, Ok(StepResult::Read(data_tree, differs))) => {
                Step::Emit(Event::Reloaded(data_tree, differs))
            }
            (DiskWork::Reading { until: Some(zxid), digests }, Ok(StepResult::Read(data_tree, differs))) => {
                self.truncate_by_replacing(zxid, digests, data_tree, differs)
            }
            (DiskWork::Reading { .. }, Err(error)) if error.is_corruption => self.set_aside(error.to_string()),
            // The files may be intact, and the next start reads them.
            (DiskWork::Reading { .. }, Err(error)) => {
                Step::Fail(format!("the state could not be read back from disk: {error}"))
            }
            (DiskWork::Keeping { replacement }, Ok(StepResult::Moved(place))) => {
                tracing::error!(
                    "The leader's data replaces this server's, which differs. The old files are kept in {place}. If the \
                     other servers have lost their data, these files may be the only copy"
                );
                let (work, step) = DiskWork::install(replacement);
                *self = work;
                step
            }
            (DiskWork::Keeping { .. }, Err(error)) => {
                Step::Fail(format!("the data differs from the leader's, and could not be kept: {error}"))
            }
            (DiskWork::Replacing { then, .. }, Ok(StepResult::Written)) => Step::Emit(then),
            (DiskWork::Replacing { what, .. }, Err(error)) => Step::Fail(format!("{what}: {error}")),
            (DiskWork::SettingAside { why }, Ok(StepResult::Moved(aside))) => {
                tracing::error!(
                    "The history on disk cannot be used: {why}. It is set aside in {aside}. This server copies everything \
                     from the leader, and does not vote until then"
                );
                Step::Emit(Event::HistoryLost)
            }
            (DiskWork::SettingAside { why }, Err(error)) => {
                Step::Fail(format!("{why}; and it could not be set aside: {error}"))
            }
            (work, done) => unreachable!("{work:?} does not lead to {done:?}"),
        }
    }

    /// `was_full`: an earlier attempt has found the disk full.
    fn on_save_failed(&mut self, epochs: Epochs, was_full: bool, error: &Failure) -> Step {
        if planted::is(Bug::EpochsLostOnFullDisk) {
            return Step::Emit(Event::EpochsSaved);
        }
        if !error.is_full {
            return Step::Fail(format!("the epochs {epochs:?} could not be saved: {error}"));
        }
        if !was_full {
            tracing::error!(
                "The epochs cannot be saved: {error}. Until there is room, this server neither leads nor follows. \
                 Trying again every second"
            );
        }
        *self = DiskWork::Saving { epochs, is_full: true };
        Step::SaveEpochsLater(epochs, FULL_PAUSE_MS)
    }

    /// Replaces all files by the state that was read back up to `zxid`, because the log could not be cut there.
    fn truncate_by_replacing(&mut self, zxid: Zxid, digests: bool, data_tree: Box<DataTree>, differs: bool) -> Step {
        let found = data_tree.tree().zxid();
        if found != zxid {
            return self.set_aside(format!(
                "the leader asks to truncate the log to {zxid}, which is not in it; the \
                         last transaction before that is {found}"
            ));
        }
        let source = SnapshotSource::of(&data_tree, digests);
        let what = format!("the log could not be cut after {zxid}");
        *self = DiskWork::Replacing { what, then: Event::Reloaded(data_tree, differs) };
        Step::Replace(source)
    }

    /// Moves unusable files to another directory. The server starts empty, and does not vote until it has a leader's
    /// state.
    fn set_aside(&mut self, why: String) -> Step {
        *self = DiskWork::SettingAside { why };
        Step::SetAside
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DENIED: Failure = Failure { why: String::new(), is_full: false, is_corruption: false };
    const FULL: Failure = Failure { why: String::new(), is_full: true, is_corruption: false };
    const CORRUPT: Failure = Failure { why: String::new(), is_full: false, is_corruption: true };

    #[test]
    fn epochs_wait_for_room_and_any_other_failure_ends_the_server() {
        let epochs = Epochs::default();
        let (mut work, step) = DiskWork::save_epochs(epochs);
        assert!(matches!(step, Step::SaveEpochs(_)));
        for _ in 0..2 {
            assert!(matches!(work.next(Err(FULL)), Step::SaveEpochsLater(_, FULL_PAUSE_MS)));
        }
        assert!(matches!(work.next(Ok(StepResult::Written)), Step::Emit(Event::EpochsSaved)));
        let (mut work, _) = DiskWork::save_epochs(epochs);
        assert!(matches!(work.next(Err(DENIED)), Step::Fail(_)));
    }

    #[test]
    fn a_history_is_cut_only_where_the_leader_says() {
        let (mut work, _) = DiskWork::truncate(Zxid::ZERO, true, false);
        assert!(matches!(work.next(Ok(StepResult::Cut(false))), Step::ReadBack(Some(Zxid::ZERO))));
        let Step::Replace(source) = work.next(Ok(StepResult::Read(Box::default(), false))) else { panic!("{work:?}") };
        assert_eq!(source.tree.zxid(), Zxid::ZERO);
        assert!(matches!(work.next(Ok(StepResult::Written)), Step::Emit(Event::Reloaded(..))));

        let (mut work, _) = DiskWork::truncate(Zxid(5), true, false);
        work.next(Ok(StepResult::Cut(false)));
        assert!(matches!(work.next(Ok(StepResult::Read(Box::default(), false))), Step::SetAside));
        assert!(matches!(work.next(Ok(StepResult::Moved("/y".to_owned()))), Step::Emit(Event::HistoryLost)));
    }

    #[test]
    fn only_corruption_takes_a_history_away_that_cannot_be_read() {
        assert!(matches!(DiskWork::reload().0.next(Err(CORRUPT)), Step::SetAside));
        assert!(matches!(DiskWork::reload().0.next(Err(DENIED)), Step::Fail(_)));
    }
}
