//! `backup`: copies the states that a server's files can rebuild, and that the backup lacks.
//!
//! ```text
//! BACKUP/snapshot.<zxid>    the first state of each range, and the last state if the server has taken a snapshot
//! BACKUP/log.<zxid>         the transactions, in Apache's format
//! BACKUP/copying/           the files of this run, until they are checked
//! ```
//!
//! Both servers can start on such a directory. `at`, `restore` and `export` can read it.

use std::collections::BTreeSet;
use std::error::Error;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use ringkeeper_core::tree::DataTree;
use ringkeeper_core::tree::snapshot_format::SnapshotSource;
use ringkeeper_core::types::Zxid;
use ringkeeper_storage::apache::convert::{ApacheLogsWriter, WrittenLog};
use ringkeeper_storage::directory::DataDirs;
use ringkeeper_storage::error::StorageError;
use ringkeeper_storage::fs::files;
use ringkeeper_storage::open::{Flaw, Plan};
use ringkeeper_storage::readers::{Survey, check_snapshot, find_logs, window_begin};
use ringkeeper_storage::snapshot;
use ringkeeper_storage::snapshot::compression::Compression;
use ringkeeper_storage::timeline::{END, Past, PointInTime, Range, Step, Timeline};
use ringkeeper_tools::counted::counted;
use ringkeeper_tools::offline::{Verdict, progress, say};
use rustix::fs::{FlockOperation, flock};

use crate::options::BackupOptions;

/// In this time, a server that has just started or replaced its data prepares its segments.
const SETTLE_PAUSE: Duration = Duration::from_secs(2);
const NEW_DIRECTORY: &str = "Nothing was changed. After a restore, or for other data, back up to a new directory";

pub fn run(options: &BackupOptions) -> Result<Verdict, Box<dyn Error>> {
    let (dirs, output) = (DataDirs::at(&options.directory, options.log.as_deref()), &options.output);
    if output.join("version-2").exists() {
        return Err(format!("{} has the data of a server: choose another directory", output.display()).into());
    }
    let mut source = Timeline::open(&dirs)?;
    let mut staging = Staging::create(output)?;
    let own = last_state(output)?;
    let (end, top_level) = own.as_ref().map(|(_, state)| (state.tree().zxid(), creations(state))).unzip();
    let known = own.map(|(backup, state)| common_state(&source, &backup, state, output)).transpose()?;
    let own_fault = end.map_or(Ok(()), |end| check_newest_files(&source, output, end)).err();
    let (mut plan, mut intolerable) = (source.plan(&mut progress::of_snapshot())?, Flaw::Suspect);
    if plan.verdict.get(Flaw::Suspect).or(plan.verdict.get(Flaw::Truncated)).is_some() {
        let before = plan.state.last();
        drop(plan);
        thread::sleep(SETTLE_PAUSE);
        source = Timeline::open(&dirs)?;
        plan = source.plan(&mut progress::of_snapshot())?;
        // A log that grows has its end, even if a busy server has no spare segment.
        if plan.state.last() > before && !plan.state.log.filled.is_empty() {
            intolerable = Flaw::Blocked;
        }
    }
    let mut ranges = staging.copy(&source, &plan, end.unwrap_or_default(), end, known);
    let is_too_small = end.is_none() && ranges.as_ref().is_err_and(StorageError::is_full);
    if is_too_small && let Err(error) = &ranges {
        eprintln!("{error}. The restore window does not fit, so the states before the newest snapshot are missing");
        staging.clear()?;
        ranges = staging.copy(&source, &plan, plan.state.snapshot, None, None);
    }
    let ranges = ranges?;
    // Across a gap, only a common znode shows that this is the same ensemble.
    let continues = ranges.first().is_none_or(|range| Some(range.first) <= end && Some(range.last) > end);
    if !continues && top_level.is_some_and(|own| !own.is_empty() && own.is_disjoint(&creations(&plan.state.data_tree)))
    {
        return Err(format!("{} has no znode in common with the server. {NEW_DIRECTORY}", output.display()).into());
    }
    let Some(last) = ranges.last().map(|range| range.last) else {
        let other = format!("the server's data ends at {}, and does not continue the backup", plan.state.last());
        return Err(format!("{}. {NEW_DIRECTORY}", plan.verdict.at_least(Flaw::Suspect).unwrap_or(&other)).into());
    };
    staging.commit()?;
    let wanted = end.or(window_begin(&dirs).map(|(zxid, _)| zxid)).unwrap_or_default();
    let verdict = report_gaps(&ranges, end, wanted);
    if let Some(why) = &own_fault {
        eprintln!("{why}. So earlier states of the backup may be lost. Back up to a new directory");
    }
    if let Some(why) = plan.verdict.at_least(intolerable) {
        let output = output.display();
        eprintln!("{why}. So {output} may be incomplete: it ends with {last}. In an ensemble, back up another member");
        return Ok(Verdict::Found);
    }
    plan.verdict.get(Flaw::Unproven).inspect(|why| eprintln!("{why}"));
    let znodes = counted(plan.state.data_tree.tree().node_count(), "znode");
    let verdict = if own_fault.is_some() || is_too_small { Verdict::Found } else { verdict };
    let result = if verdict == Verdict::Fine { "checked" } else { "copied with a gap" };
    say(format_args!("{}: {result}, up to {last}, {znodes}", output.display()));
    Ok(verdict)
}

/// The backup with its last state. `None` for a first backup.
fn last_state(output: &Path) -> Result<Option<(Timeline, DataTree)>, Box<dyn Error>> {
    if snapshot::list_by_name(output)?.is_empty() && find_logs(output).is_err() {
        return Ok(None);
    }
    let backup = Timeline::open(&DataDirs::same(output))?;
    let own = backup.state(PointInTime::Last, &mut progress::of_snapshot());
    let own = own.map_err(|error| format!("{}: {error}. Back up to a new directory", output.display()))?.data_tree;
    Ok(Some((backup, own)))
}

/// The zxids and times at which the top-level znodes were created.
fn creations(state: &DataTree) -> BTreeSet<(Zxid, i64)> {
    let all = state.tree().root().unsorted_children().map(|znode| (znode.meta().czxid, znode.meta().ctime.0));
    all.filter(|(zxid, _)| *zxid > Zxid::ZERO).collect()
}

/// The state from which the server's log continues at the end of the backup, whose last state is `own`.
fn common_state(
    source: &Timeline,
    backup: &Timeline,
    own: DataTree,
    output: &Path,
) -> Result<DataTree, Box<dyn Error>> {
    let end = own.tree().zxid();
    // If the server cannot rebuild that state, the digest of its next transaction decides.
    let Ok(Past { data_tree: theirs, verdict }) = source.state_until(end, &mut progress::of_snapshot()) else {
        return Ok(own);
    };
    if verdict.at_least(Flaw::Unproven).is_some() {
        // Apache rewrites a restored snapshot without its digest. The backup that it came from still proves it.
        let zxid = theirs.tree().zxid();
        if zxid == end || !proven_state(backup, zxid).is_some_and(|state| is_same(&state, &theirs)) {
            return Ok(own);
        }
    }
    let conflict = |at| format!("{} has another state at {at} than the server. {NEW_DIRECTORY}", output.display());
    if theirs.tree().zxid() < end && end.counter() > 0 {
        drop(own);
        return match reused_zxid(&theirs, source, backup) {
            Some(zxid) => Err(conflict(zxid).into()),
            None => Ok(theirs),
        };
    }
    if is_same(&theirs, &own) { Ok(own) } else { Err(conflict(end).into()) }
}

/// Checks the newest log and snapshot of a backup. Its last state, `end`, needs only one of them.
fn check_newest_files(source: &Timeline, output: &Path, end: Zxid) -> Result<(), Box<dyn Error>> {
    let snapshots = snapshot::list_by_name(output)?;
    if let Some(newest) = snapshots.first() {
        check_snapshot(newest).map_err(|error| error.without_remedy())?;
    }
    match find_logs(output).unwrap_or_default().pop() {
        Some(log) => match Survey::of(&[log], None)?.findings.first() {
            Some(it) => Err(format!("{} is damaged at byte {}: {}", it.path.display(), it.offset, it.what).into()),
            None => Ok(()),
        },
        // A backup of one snapshot has no log.
        None if snapshots.len() > 1 && source.time_of(end).is_some() => {
            Err(format!("The log in {} is missing", output.display()).into())
        }
        None => Ok(()),
    }
}

/// The last zxid that both timelines have, up to this state of the first, if their states differ there. After a restore
/// without a running server, the ensemble uses zxids again. One backup cannot have both histories.
fn reused_zxid(state: &DataTree, first: &Timeline, second: &Timeline) -> Option<Zxid> {
    let zxid = state.tree().zxid();
    let other = proven_state(second, zxid)?;
    if other.tree().zxid() < zxid {
        return reused_zxid(&other, second, first);
    }
    (!is_same(state, &other)).then_some(zxid)
}

/// The last state up to `zxid`, if the files leave no doubt about it.
fn proven_state(timeline: &Timeline, zxid: Zxid) -> Option<DataTree> {
    let past = timeline.state_until(zxid, &mut progress::of_snapshot()).ok()?;
    past.verdict.at_least(Flaw::Unproven).is_none().then_some(past.data_tree)
}

fn is_same(left: &DataTree, right: &DataTree) -> bool {
    (left.tree().digest(), left.sessions()) == (right.tree().digest(), right.sessions())
}

/// Names the states that the backup lacks. Only those after `wanted` are a failure. `end` is its previous end.
fn report_gaps(ranges: &[Range], end: Option<Zxid>, wanted: Zxid) -> Verdict {
    let fork = end.filter(|end| ranges[0].first > *end).map(|end| {
        (end, format!("The server's log does not contain {end}, as after a restore or a truncation"), &ranges[0])
    });
    let gaps = ranges
        .windows(2)
        .map(|pair| (pair[0].last, pair[0].gap.clone().unwrap_or("The log has a gap".to_owned()), &pair[1]));
    let mut verdict = Verdict::Fine;
    for (last, why, Range { first, .. }) in fork.into_iter().chain(gaps) {
        if first.counter() == u32::MAX && ranges[0].first <= last {
            eprintln!("{first} is a restored state. The files cannot show whether {last} was the last one before it");
            continue;
        }
        eprintln!("{why}. The states between {last} and {first} are missing, and cannot be restored");
        if *first > wanted {
            verdict = Verdict::Found;
        }
    }
    verdict
}

/// The new files of a backup. Dropping the value removes those that were not committed.
struct Staging {
    dir: PathBuf,
    logs: Vec<WrittenLog>,
    /// Whether this run has created the backup's directory.
    is_new: bool,
    _lock: File,
}

impl Staging {
    fn create(output: &Path) -> Result<Staging, Box<dyn Error>> {
        let (dir, is_new) = (output.join("copying"), !output.exists());
        let failed = |error| format!("cannot write to {}: {error}", output.display());
        let lock = fs::create_dir_all(output).and_then(|()| File::open(output)).map_err(failed)?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive)
            .map_err(|_| format!("{} is in use by another backup, or by a server", output.display()))?;
        let staging = Staging { dir, logs: Vec::new(), is_new, _lock: lock };
        // A run that was killed leaves files behind.
        staging.clear()?;
        Ok(staging)
    }

    fn clear(&self) -> Result<(), StorageError> {
        let _ = fs::remove_dir_all(&self.dir);
        fs::create_dir(&self.dir).map_err(StorageError::io("create", &self.dir))
    }

    /// Writes the states from `from` on that follow the backup's `end`, up to that of the plan. Returns their ranges:
    /// none if the server has nothing that continues the backup.
    fn copy(
        &mut self,
        source: &Timeline,
        Plan { state, verdict, .. }: &Plan,
        from: Zxid,
        end: Option<Zxid>,
        known: Option<DataTree>,
    ) -> Result<Vec<Range>, StorageError> {
        let (last, digest) = (state.last(), state.data_tree.tree().digest());
        let is_sound = verdict.at_least(Flaw::Refused).is_none();
        if is_sound && end > Some(last) {
            return Ok(Vec::new());
        }
        let save = |data_tree: &DataTree| self.save(source, SnapshotSource::of(data_tree, state.has_digests));
        let (mut writer, mut is_first) = (ApacheLogsWriter::new(&self.dir), end.is_none());
        let wanted = (from, if is_sound { last } else { END });
        let mut ranges = source.walk(known, wanted, &mut |step| match step {
            Step::Txn(zxid, payload) => writer.append(zxid, payload),
            Step::State(data_tree) if Some(data_tree.tree().zxid()) == end => Ok(()),
            Step::State(data_tree) => {
                writer.file_ends()?;
                // This transaction tells since when the state holds. After a gap, it would seem to continue the log.
                if let Some(entry) = source.last_change(data_tree.tree().zxid()).last().filter(|_| is_first) {
                    writer.append(entry.zxid, &entry.payload)?;
                }
                is_first = false;
                save(data_tree)
            }
        })?;
        let is_loadable = verdict.get(Flaw::Mismatched).is_some() && verdict.at_least(Flaw::Incomplete).is_none();
        if is_loadable && end.max(ranges.last().map(|range| range.last)) < Some(last) {
            // The logged digest goes with the state, so that a restore from the backup warns too.
            writer.file_ends()?;
            source.last_change(last).iter().try_for_each(|entry| writer.append(entry.zxid, &entry.payload))?;
            save(&state.data_tree)?;
            ranges.push(Range { first: last, last, ..Range::default() });
        }
        let mut logs = writer.finish()?;
        let is_reached = ranges.last().is_some_and(|range| range.digest == digest && range.gap.is_none());
        if is_sound && !is_reached {
            // Without logged digests, a gap or a fork shows only now, and may be anywhere in the range.
            if let Some(range) = ranges.last_mut().filter(|range| range.last == last) {
                if range.first == last {
                    return Ok(Vec::new());
                }
                logs.retain(|log| log.last < last);
                (range.last, range.gap) = (range.first, Some("The log leads to another state".to_owned()));
            }
            ranges.push(Range { first: last, last, ..Range::default() });
        }
        let saved = [snapshot::list(&self.dir)?, snapshot::list(files::parent(&self.dir))?].concat();
        if is_sound && (!is_reached || saved.iter().all(|file| file.zxid < state.snapshot)) {
            save(&state.data_tree)?;
        }
        self.logs = logs;
        Ok(ranges)
    }

    /// Writes a snapshot as the server would. The time of its file tells since when the state holds.
    fn save(&self, source: &Timeline, state: SnapshotSource) -> Result<(), StorageError> {
        let compression = source.snapshots().last().map_or(Compression::None, |newest| newest.compression);
        let written = snapshot::write_as(&self.dir, state, compression, |_| {})?;
        let original = source.snapshots().find(|file| file.zxid == written.zxid);
        if let Some(time) = original.and_then(|file| file.path.metadata().ok()?.modified().ok()) {
            // A later time only makes a restore refuse more.
            let _ = File::open(&written.path).and_then(|file| file.set_modified(time));
        }
        Ok(())
    }

    /// Reads the logs back, and moves all files into the backup. The oldest goes first, so a crash leaves a valid one.
    fn commit(&self) -> Result<(), Box<dyn Error>> {
        let snapshots = snapshot::list_by_name(&self.dir)?.into_iter();
        let mut new: Vec<_> = snapshots.map(|file| (file.zxid, file.path, "new".to_owned())).collect();
        for WrittenLog { path, first, last, transactions } in &self.logs {
            if find_logs(path)?[0].all_entries().count() as u64 != *transactions {
                return Err(format!("{} differs from what was written: check the disk", path.display()).into());
            }
            new.insert(
                0,
                (*last, path.clone(), format!("{}, {first} to {last}", counted(*transactions, "transaction"))),
            );
        }
        new.sort_by_key(|(zxid, ..)| *zxid);
        for (_, path, what) in new {
            let target = self.dir.with_file_name(path.file_name().unwrap_or_default());
            files::rename(&path, &target)?;
            files::sync_dir(files::parent(&target))?;
            say(format_args!("{}: {what}", target.display()));
        }
        Ok(())
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.dir);
        if self.is_new {
            // This fails unless it is empty.
            let _ = fs::remove_dir(files::parent(&self.dir));
        }
    }
}
