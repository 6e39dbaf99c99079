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
mod load;
mod outline;
mod records;
mod skim;
mod sources;
#[cfg(test)]
mod tests;

use std::fs;
use std::path::PathBuf;
use std::time::SystemTime;

use ringkeeper_core::proto::standing::Trust;
use ringkeeper_core::types::{ServerId, Zxid};
use ringkeeper_core::zab::guard::{Evidence, Judgement};
use ringkeeper_core::zab::history::Limits;

pub use self::load::{Recovery, RecoveryTimes};
pub use self::outline::Outline;
use self::records::Records;
pub use self::sources::Sources;
use crate::directory::{DataDirs, OPEN_SEGMENTS};
use crate::error::StorageError;
use crate::log::segments;
use crate::meta::{epoch, snapshot_marker};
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
    /// Why a start does not accept that state.
    pub fault: Option<StorageError>,
    /// Whether the state has all transactions of the files. With a fault, `snapshot.trust.empty` accepts it then.
    pub is_whole: bool,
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

/// Loads what a start would load, and changes nothing. Corrupt and missing files are no errors: see [`Plan::fault`].
pub fn inspect(dirs: &DataDirs, options: &Options) -> Result<Plan, StorageError> {
    inspect_watched(dirs, options, &mut |_, _| {})
}

/// Like [`inspect`]. Calls `watch` regularly with the snapshot that it reads, and the bytes that it has read of it.
pub fn inspect_watched(
    dirs: &DataDirs,
    options: &Options,
    watch: &mut dyn FnMut(&SnapshotFile, u64),
) -> Result<Plan, StorageError> {
    inspect_with(dirs, options, &mut |sources| load::load(dirs, sources, options, watch))
}

/// Like [`inspect`], for the tools that read only the log. The tree of the plan is empty, so nothing checks the digests
/// or the content of the snapshot. `None` unless ringkeeper has used `dirs.snapshots` as its `dataDir`.
pub fn inspect_without_tree(dirs: &DataDirs) -> Result<Option<Plan>, StorageError> {
    let is_data_dir = snapshot_marker::is_noted(&dirs.snapshots) || dirs.snapshots.join(OPEN_SEGMENTS).exists();
    is_data_dir.then(|| inspect_with(dirs, &Options::default(), &mut |sources| skim::skim(dirs, sources))).transpose()
}

type Loader<'a> = dyn FnMut(&mut Sources) -> Result<load::Attempt, StorageError> + 'a;

fn inspect_with(dirs: &DataDirs, options: &Options, load: &mut Loader<'_>) -> Result<Plan, StorageError> {
    for _ in 1..if options.is_locked { 1 } else { ATTEMPTS_MAX } {
        let before = last_change(dirs);
        match inspect_once(dirs, options, load) {
            Ok(plan) if plan.is_whole && plan.shortfall().is_none() => return Ok(plan),
            plan if last_change(dirs) == before => return plan,
            _ => {}
        }
    }
    inspect_once(dirs, options, load)
}

/// Inspects locked directories, and repairs what a crash has left. It judges nothing.
pub fn recover(dirs: &DataDirs, options: &Options) -> Result<Recovery, StorageError> {
    inspect(dirs, &Options { is_locked: true, ..*options })?.repair()
}

fn inspect_once(dirs: &DataDirs, options: &Options, load: &mut Loader<'_>) -> Result<Plan, StorageError> {
    // These come first, so that they are never ahead of a running server's log.
    let records = Records::read(dirs)?;
    let mut sources = Sources::find(dirs)?;
    let load::Attempt { state, refusal, failure, skipped } = load(&mut sources)?;
    let evidence = records.evidence(dirs, &sources, &state)?;
    let is_whole = failure.is_none();
    // An earlier state may come from the log alone, so the log's fault says more.
    let fault = if options.until.is_some() { failure.or(refusal) } else { refusal.or(failure) };
    Ok(Plan { state, fault, is_whole, skipped, sources, evidence, dirs: dirs.clone(), options: *options })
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
            (None, Role::Standalone(_)) => Outcome::Loads(None),
            (None, Role::Member { id, has_guard, .. }) => match epoch::load(&self.dirs.snapshots, self.state.last()) {
                Err(error) => Outcome::Refuses(error.to_string()),
                Ok(_) => Outcome::Loads(has_guard.then(|| Box::new(self.evidence.judge(id)))),
            },
        }
    }

    /// Why the state lacks something that its server may have acknowledged.
    pub fn shortfall(&self) -> Option<String> {
        if self.evidence.awaits_copy {
            return Some("The server has lost its data, and waits for a copy from the leader".to_owned());
        }
        self.evidence.shortfall().or(self.gap().map(|path| format!("{} is missing", path.display())))
    }

    /// Whether the [shortfall](Plan::shortfall) is in the log, and not only in the small files.
    pub fn lacks_end_of_log(&self) -> bool {
        let Evidence { position, positions, missing_file, .. } = &self.evidence;
        let lacks_segment = missing_file.as_ref().is_some_and(|file| segments::sequence_of(file.as_ref()).is_some());
        self.is_whole && (position.zxid < positions.own.zxid || lacks_segment || self.gap().is_some())
    }

    /// A standalone server has no record of its segments.
    fn gap(&self) -> Option<PathBuf> {
        self.state.log.gap_at_end(&self.dirs.log).filter(|_| !self.evidence.has_joined)
    }

    /// The fault or the [doubt](Plan::doubt). With one, no tool may call the data complete.
    pub fn objection(&self) -> Option<String> {
        self.fault.as_ref().map(StorageError::without_remedy).or_else(|| self.doubt())
    }

    /// Why the member that owns the data would not vote with it, whatever the others have.
    pub fn doubt(&self) -> Option<String> {
        let evidence = Evidence { is_confirmed: false, ..self.evidence.clone() };
        let Judgement { identity, why, .. } = evidence.judge(evidence.identity.owner.unwrap_or(ServerId::NOBODY));
        let is_doubted = evidence.has_joined && !identity.trust.is_trusted() && identity.trust != Trust::New;
        self.shortfall().or(why).or(is_doubted.then(|| format!("The data is in doubt ({})", identity.trust.word())))
    }

    pub fn evidence(&self) -> &Evidence {
        &self.evidence
    }
}
