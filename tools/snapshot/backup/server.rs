//! The server's side of a run: its newest state, and whether that state is known to be current.

use std::fs::File;
use std::path::Path;
use std::thread;
use std::time::Duration;

use jiff::Timestamp;
use ringkeeper_core::tree::DataTree;
use ringkeeper_core::types::Zxid;
use ringkeeper_storage::directory::{DataDirs, MY_ID};
use ringkeeper_storage::error::StorageError;
use ringkeeper_storage::journal;
use ringkeeper_storage::log::segments;
use ringkeeper_storage::open::{Flaw, Verdict};
use ringkeeper_storage::timeline::Timeline;
use ringkeeper_tools::offline::progress;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::fingerprint::{Creations, Fingerprint, creations};

/// In this time, a server that has just started or replaced its data prepares its segments.
const SETTLE_PAUSE: Duration = Duration::from_secs(2);

/// What a start of the server would load, without the tree.
pub struct ServerData {
    pub timeline: Timeline,
    pub last: Fingerprint,
    pub top_level: Creations,
    pub znodes: usize,
    /// The snapshot that the last state is built from.
    pub snapshot: Zxid,
    pub has_digests: bool,
    pub verdict: Verdict,
    /// A time at which the last state had all acknowledged writes, in ms since 1970, if the run has proved that.
    ///
    /// A standalone server logs each write before it replies, so it only has to run at that time. A member's files
    /// prove nothing: without a quorum, or behind its leader, it also shows no new write.
    pub current_at_ms: Option<i64>,
    has_used_segment: bool,
    /// The least flaw that fails the run.
    intolerable: Flaw,
}

impl ServerData {
    /// Errors: these are no directories of a server.
    pub fn check(dirs: &DataDirs) -> Result<(), StorageError> {
        Timeline::open(dirs).map(drop)
    }

    pub fn read(dirs: &DataDirs) -> Result<ServerData, StorageError> {
        let first = ServerData::read_once(dirs)?;
        if first.verdict.get(Flaw::Suspect).or(first.verdict.get(Flaw::Truncated)).is_none() {
            return Ok(first);
        }
        thread::sleep(SETTLE_PAUSE);
        let mut second = ServerData::read_once(dirs)?;
        // A log that grows has its end, even if a busy server has no spare segment.
        if second.last.zxid > first.last.zxid && second.has_used_segment {
            second.intolerable = Flaw::Blocked;
        }
        Ok(second)
    }

    fn read_once(dirs: &DataDirs) -> Result<ServerData, StorageError> {
        // A write may still follow within this millisecond.
        let before_ms = Timestamp::now().as_millisecond() - 1;
        let is_running = has_open_segment(&dirs.log);
        let timeline = Timeline::open(dirs)?;
        let plan = timeline.plan(&mut progress::of_snapshot())?;
        let has_joined = plan.evidence().has_joined || plan.evidence().identity.owner.is_some();
        let is_standalone = !has_joined && !may_run_as_member(dirs);
        let is_current = is_running && is_standalone && plan.verdict.at_least(Flaw::Suspect).is_none();
        Ok(ServerData {
            timeline,
            last: Fingerprint::of(&plan.state.data_tree),
            top_level: creations(&plan.state.data_tree),
            znodes: plan.state.data_tree.tree().node_count(),
            snapshot: plan.state.snapshot,
            has_digests: plan.state.has_digests,
            verdict: plan.verdict,
            current_at_ms: is_current.then_some(before_ms),
            has_used_segment: !plan.state.log.filled.is_empty(),
            intolerable: Flaw::Suspect,
        })
    }

    /// Why a backup of this data may be incomplete.
    pub fn fault(&self) -> Option<&str> {
        self.verdict.at_least(self.intolerable)
    }

    /// Builds the tree of the last state again.
    pub fn last_state(&self) -> Result<DataTree, StorageError> {
        let state = self.timeline.planned_state(self.last.zxid, &mut progress::of_snapshot())?;
        if state.tree().zxid() != self.last.zxid || !Fingerprint::of(&state).has_same_data(&self.last) {
            let why = format!("the server has replaced its state of {} during the backup. Try again", self.last.zxid);
            return Err(StorageError::NoState(why));
        }
        Ok(state)
    }
}

/// Before its first join, a member has the files of a standalone server. But it needs a `myid`, and the events of its
/// journal have that number.
fn may_run_as_member(dirs: &DataDirs) -> bool {
    let filter = journal::Filter { incidents: true, limit: 1, ..journal::Filter::default() };
    let newest = journal::read(&dirs.snapshots, &filter, |_| {}).events.into_iter().max_by_key(|event| event.time);
    dirs.snapshots.with_file_name(MY_ID).exists() && newest.is_none_or(|event| event.server.is_some())
}

/// Whether a process of ringkeeper writes this log. It locks each segment from the current one on.
///
/// The lock on the directory would show that too, but testing it could make the start of a server fail. A start waits
/// for the lock on a segment.
fn has_open_segment(log_dir: &Path) -> bool {
    let last_used = segments::last_used(log_dir).ok().flatten();
    let is_locked = |file: File| flock(&file, FlockOperation::NonBlockingLockExclusive) == Err(Errno::WOULDBLOCK);
    let all = segments::list(log_dir).unwrap_or_default().into_iter().map(|(_, path)| path);
    all.filter(|path| Some(path) >= last_used.as_ref()).any(|path| File::open(path).is_ok_and(is_locked))
}
