//! The one way to open a data directory, for the server, the tools and the simulator.
//!
//! ```text
//! inspect   records ──> sources ──> the newest snapshot ──> both logs ──> Plan     changes nothing
//! apply     repairs ──> set aside, or the guard's judgement ──> Recovery
//! ```
//!
//! An Apache server's directory needs no conversion: its snapshot and log are read, and the native log continues after
//! them. Apache's files remain until they are purged.

mod apply;
pub mod empty_dir;
pub mod interleaved_logs;
pub(crate) mod load;
pub(crate) mod missing_files;
pub mod put_back;
pub(crate) mod recent_changes;
mod records;
mod sources;
#[cfg(test)]
mod tests;
mod verdict;

use std::fs;
use std::path::Path;
use std::time::SystemTime;

use ringkeeper_core::types::{ServerId, Zxid};
use ringkeeper_core::zab::guard::{Acceptance, Evidence, Judgement};
use ringkeeper_core::zab::history::Limits;
use ringkeeper_core::zab::identity::Identity;

pub use self::load::{Recovery, RecoveryTimes};
use self::records::Records;
pub use self::sources::Sources;
pub use self::verdict::{Flaw, Verdict};
use crate::directory::{DataDirs, MY_ID, OPEN_SEGMENTS, is_marker_for_apache};
use crate::error::StorageError;
use crate::fs::files;
use crate::history::fork::Side;
use crate::history::restore;
use crate::log::{apache_blocker, segments};
use crate::meta::accepted_loss::{self, AcceptedLoss};
use crate::meta::snapshot_marker::{self, SnapshotId};
use crate::meta::{epoch, member_data};
use crate::readers::{LogFile, list_logs};
use crate::remedy;
use crate::snapshot::SnapshotFile;

/// So often a running server's directory is read, while what it changes meanwhile looks like corruption.
const ATTEMPTS_MAX: usize = 5;

#[derive(Clone, Copy, Default, Debug)]
pub struct Options {
    /// The caller has locked the directories, and will use the data. Otherwise a server may run there.
    pub is_locked: bool,
    /// `snapshot.trust.empty`: accept a log without a snapshot.
    pub trust_empty: bool,
    /// Ignore later transactions, and snapshots that may contain any.
    pub until: Option<Zxid>,
    /// Keep this much of the newest history for other servers of the ensemble.
    pub keep_history: Option<Limits>,
    /// Accept a log whose digests differ from those of the tree, see [`Recovery::differs_since`]. A learner logs the
    /// digests of its leader, whose tree may be the wrong one.
    pub ignores_digests: bool,
    /// Let [`Recovery::recent`] begin before the snapshot, as far as the log allows.
    pub reads_before_snapshot: bool,
    /// Leave the tree empty. That needs the memory of one segment, and checks no digest of the log.
    pub skips_tree: bool,
}

/// The server that starts.
#[derive(Clone, Copy, Debug)]
pub enum Role {
    /// With a random number.
    Standalone(u64),
    Member {
        id: ServerId,
        has_guard: bool,
        may_begin_empty: bool,
    },
}

/// What a start would find in the directories.
pub struct Plan {
    /// As far as it loads.
    pub state: Recovery,
    pub verdict: Verdict,
    /// Why a start does not accept that state.
    fault: Option<StorageError>,
    /// Why later snapshots were skipped.
    pub skipped: Vec<StorageError>,
    pub sources: Sources,
    evidence: Evidence,
    dirs: DataDirs,
    options: Options,
}

/// What a start does.
#[derive(Debug)]
pub enum Outcome {
    /// It exits, with this message.
    Refuses(String),
    /// It sets the data aside for this reason, and copies the leader's.
    SetsAside(String),
    /// It loads [`Plan::state`]. With the data guard, the server judges it.
    Loads(Option<Box<Judgement>>),
}

/// Loads what a start would load, and changes nothing. Corrupt and missing files are no errors: see [`Verdict`].
pub fn inspect(dirs: &DataDirs, options: &Options) -> Result<Plan, StorageError> {
    inspect_watched(dirs, options, &mut |_, _| {})
}

/// Is called regularly with the snapshot that is being read, and the bytes that were read of it.
pub type Watch<'a> = dyn FnMut(&SnapshotFile, u64) + 'a;

/// Like [`inspect`], with progress.
pub fn inspect_watched(dirs: &DataDirs, options: &Options, watch: &mut Watch<'_>) -> Result<Plan, StorageError> {
    for _ in 1..if options.is_locked { 1 } else { ATTEMPTS_MAX } {
        let before = last_change(dirs);
        match inspect_once(dirs, options, watch) {
            Ok(plan) if plan.verdict.at_least(Flaw::Doubted).is_none() => return Ok(plan),
            plan if last_change(dirs) == before => return plan,
            _ => {}
        }
    }
    inspect_once(dirs, options, watch)
}

/// Like [`inspect`], with [`Options::skips_tree`].
pub fn inspect_without_tree(dirs: &DataDirs) -> Result<Plan, StorageError> {
    inspect(dirs, &Options { skips_tree: true, ..Options::default() })
}

/// Whether ringkeeper has used this directory as its `dataDir`, or it has a copy of such files.
pub fn is_data_dir(dir: &Path) -> bool {
    snapshot_marker::is_recorded(dir) || dir.join(OPEN_SEGMENTS).exists() || apache_blocker::is_set(dir)
}

/// Whether the directory has what a script gets that copies only `snapshot.*` and `log.*` from ringkeeper.
pub fn is_script_copy(dir: &Path) -> bool {
    let is_marked = files::list(dir).is_ok_and(|paths| paths.iter().any(|path| is_marker_for_apache(path)));
    is_marked && !snapshot_marker::is_recorded(dir)
}

/// Whether a standalone server must not use the data by mistake. That includes a restored state of an ensemble beside
/// `myid`, which would get an epoch that outranks the whole ensemble.
pub fn belongs_to_member(dirs: &DataDirs) -> bool {
    let has_id = dirs.snapshots.with_file_name(MY_ID).exists();
    member_data::is_members(dirs) || has_id && restore::is_seed(dirs).unwrap_or(false)
}

/// Inspects locked directories, and repairs what a crash has left. It judges nothing.
pub fn recover(dirs: &DataDirs, options: &Options) -> Result<Recovery, StorageError> {
    inspect(dirs, &Options { is_locked: true, ..*options })?.repair()
}

fn inspect_once(dirs: &DataDirs, options: &Options, watch: &mut Watch<'_>) -> Result<Plan, StorageError> {
    // These come first, so that they are never ahead of a running server's log.
    let records = Records::read(dirs)?;
    let marked = snapshot_marker::recorded(&dirs.snapshots).first().map(|noted| noted.zxid);
    let mut sources = Sources::find(dirs)?;
    let attempt = load::load(dirs, &mut sources, options, watch)?;
    let mut evidence = records.evidence(dirs, &sources, &attempt.state)?;
    let marked = if sources.has_marker() { marked } else { None };
    let verdict = Verdict::of(dirs, &sources, &attempt, &evidence, marked, records.open_segments.as_ref())?;
    if evidence.identity == Identity::default() && !evidence.awaits_copy {
        evidence.loss = verdict.loss().map(str::to_owned);
    }
    let load::Attempt { state, refusal, failure, skipped } = attempt;
    let fault = refusal.or(failure);
    Ok(Plan { state, verdict, fault, skipped, sources, evidence, dirs: dirs.clone(), options: *options })
}

/// The time of the last write to the log, or to a directory.
fn last_change(dirs: &DataDirs) -> Option<SystemTime> {
    let segments = segments::list(&dirs.log).unwrap_or_default().into_iter().map(|(_, path)| path);
    let paths = segments.chain([dirs.log.clone(), dirs.snapshots.clone()]);
    paths.filter_map(|path| fs::metadata(path).and_then(|file| file.modified()).ok()).max()
}

impl Plan {
    pub fn outcome(&self, role: Role) -> Outcome {
        match (&self.fault, role) {
            (Some(fault), Role::Member { .. }) if fault.is_corruption() => Outcome::SetsAside(fault.without_remedy()),
            (Some(fault), _) => Outcome::Refuses(fault.to_string()),
            (None, Role::Standalone(_)) => self.standalone_refusal().map_or(Outcome::Loads(None), Outcome::Refuses),
            (None, Role::Member { id, has_guard, .. }) => match epoch::load(&self.dirs.snapshots, self.state.last()) {
                Err(error) => Outcome::Refuses(error.to_string()),
                Ok(_) => Outcome::Loads(has_guard.then(|| Box::new(self.evidence.judge(id)))),
            },
        }
    }

    /// Why the state loads, but may not be the last one that clients have seen.
    pub fn loss(&self) -> Option<&str> {
        let fork = self.sources.fork().and(self.verdict.get(Flaw::Forked));
        fork.or(self.verdict.loss())
    }

    /// Lets the next start use this state as it is. Errors: also why no start loads it.
    pub fn accept(self, acceptance: Acceptance) -> Result<(), StorageError> {
        if let Some(fault) = self.fault {
            return Err(fault);
        }
        let state = SnapshotId::of(self.state.data_tree.tree());
        let epoch = self.evidence.position.epoch;
        accepted_loss::save(&self.dirs.snapshots, AcceptedLoss { state, epoch, acceptance })
    }

    /// A standalone server has nobody to copy lost writes from.
    fn standalone_refusal(&self) -> Option<String> {
        if self.evidence.acceptance.is_some() {
            return None;
        }
        // The check of the directories has left this to the state.
        if accepted_loss::has_split(&self.dirs.snapshots) && belongs_to_member(&self.dirs) {
            return Some(member_data::refusal(&self.dirs));
        }
        let is_empty = self.sources.snapshots.is_empty() && self.state.last() == Zxid::ZERO;
        if is_empty && empty_dir::is_initialized(&self.dirs) {
            return None;
        }
        let mut why = self.loss()?.to_owned();
        if remedy::may_be_torn_copy(&self.dirs) {
            why = format!("{why}. {}", remedy::TORN_COPY);
        }
        Some(format!(
            "{why}. The server does not start without acknowledged writes. Put the missing files back, or restore a \
             backup. To continue with the state after {}, run: {}",
            self.state.last(),
            accepted_loss::command(&self.dirs)
        ))
    }

    /// The newest intact snapshot, from which the start begins.
    pub fn snapshot(&self) -> Option<&SnapshotFile> {
        self.sources.snapshots.iter().find(|file| self.state.begun.as_ref().is_some_and(|(path, _)| *path == file.path))
    }

    /// The log files that the start reads, in its order, also after a fault. A snapshot covers the others.
    pub fn needed_logs(&self) -> Result<Vec<LogFile>, StorageError> {
        let mut logs = list_logs(&self.dirs.log)?;
        let last = self.state.last();
        let covered = segments::covered_by(&self.dirs.log, last)?.last().map(|segment| segment.sequence);
        let turn = |file: &LogFile| self.state.files.iter().position(|path| *path == file.path);
        logs.retain(|file| match file.sequence {
            _ if turn(file).is_some() => true,
            Some(_) => self.sources.has_log(Side::Native) && file.sequence > covered,
            None => self.sources.has_log(Side::Apache) && file.after >= last,
        });
        logs.sort_by_key(|file| turn(file).unwrap_or(usize::MAX));
        Ok(logs)
    }

    pub fn evidence(&self) -> &Evidence {
        &self.evidence
    }
}
