//! The part of a data directory that is replayed: a state, and the complete log after it. Changes no file.

use std::collections::HashSet;
use std::error::Error;
use std::ops::ControlFlow;
use std::path::Path;

use ringkeeper_core::proto::txn::{LoggedTxn, Txn};
use ringkeeper_core::tree::{DataTree, Tree};
use ringkeeper_core::types::Zxid;
use ringkeeper_storage::directory::DataDirs;
use ringkeeper_storage::error::StorageError;
use ringkeeper_storage::open::Flaw;
use ringkeeper_storage::timeline::{PointInTime, Range, Timeline};
use ringkeeper_tools::offline::progress;
use ringkeeper_tools::offline::times::Point;

use crate::interrupt;
use crate::options::ReplayOptions;

pub struct Recording {
    dirs: DataDirs,
    timeline: Timeline,
    /// The transaction before the first one.
    pub begin: Zxid,
    pub first: Point,
    pub last: Point,
    pub transactions: u64,
}

impl Recording {
    /// Checks the whole log, so that no replay stops in the middle. Returns also the state at the beginning.
    pub fn open(options: &ReplayOptions) -> Result<(Recording, DataTree), Box<dyn Error>> {
        let dirs = DataDirs::at(&options.directory, options.log.as_deref());
        let timeline = Timeline::open(&dirs)?;
        let range = complete_range(&timeline, options.snapshot.as_deref())?;
        let mut data_tree = state_after(&timeline, range.first)?;
        let (begin, skipped) = end_of_fuzzy_snapshot(&timeline, &range, data_tree.tree())?;
        if begin > range.first {
            drop(data_tree);
            data_tree = state_after(&timeline, begin)?;
        }
        let mut first = None;
        timeline.transactions(begin, range.last, &mut |logged| {
            first = Some(Point { zxid: logged.header.zxid, time_ms: logged.header.time.0 });
            ControlFlow::Break(())
        })?;
        let first = first.ok_or(format!("the log has no transactions after the snapshot, which ends with {begin}"))?;
        let last = Point { zxid: range.last, time_ms: timeline.time_of(range.last).unwrap_or(first.time_ms) };
        Ok((Recording { dirs, timeline, begin, first, last, transactions: range.transactions - skipped }, data_tree))
    }

    /// Lists the files again, because a running server may have replaced some.
    pub fn state_after(&self, zxid: Zxid) -> Result<DataTree, Box<dyn Error>> {
        Timeline::open(&self.dirs).and_then(|timeline| state_after(&timeline, zxid)).map_err(source_changed)
    }

    /// Passes the transactions to `take`, until it breaks.
    pub fn each(&self, mut take: impl FnMut(&LoggedTxn<'_>) -> ControlFlow<()>) -> Result<(), Box<dyn Error>> {
        self.timeline.transactions(self.begin, self.last.zxid, &mut take).map_err(source_changed)
    }
}

/// The range that leads to the newest state. In an earlier one, a value may be public that an ACL protects by now.
fn complete_range(timeline: &Timeline, snapshot: Option<&Path>) -> Result<Range, Box<dyn Error>> {
    if timeline.logs().next().is_none() {
        return Err("the source has no log. Name the dataDir, and a dataLogDir with --log".into());
    }
    let from = snapshot.map(|name| zxid_of_snapshot(timeline, name)).transpose()?;
    let should_continue =
        &mut |_| if interrupt::is_requested() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) };
    let mut ranges = timeline.ranges(from.unwrap_or_default(), should_continue)?;
    let range = ranges.pop();
    let verdict = timeline.verdict()?;
    if let Some(why) = range.as_ref().and_then(|range| range.gap.as_deref()).or(verdict.at_least(Flaw::Incomplete)) {
        return Err(format!("the log is corrupt or incomplete: {why}").into());
    }
    let range = range.ok_or("the source has no intact snapshot that its log continues")?;
    if let Some(from) = from.filter(|from| timeline.snapshots().any(|it| *from < it.zxid && it.zxid <= range.first)) {
        let why = format!("the snapshot of {from} is corrupt, or the log after it is incomplete");
        return Err(format!("{why}. To begin after {}, omit --snapshot", range.first).into());
    }
    if let Some(gap) = ranges.pop().and_then(|earlier| earlier.gap) {
        eprintln!("{gap}. So the replay begins after {}", range.first);
    }
    Ok(range)
}

fn zxid_of_snapshot(timeline: &Timeline, name: &Path) -> Result<Zxid, String> {
    let found = timeline.snapshots().find(|file| file.path.file_name() == name.file_name());
    found.map(|file| file.zxid).ok_or_else(|| format!("the data directory has no snapshot {}", name.display()))
}

/// Apache writes a snapshot while znodes are deleted, and before 3.6 does not record its end. So `tree`, the first
/// state of the range, may lack znodes that later transactions use. Returns the last of those, and its number.
fn end_of_fuzzy_snapshot(timeline: &Timeline, range: &Range, tree: &Tree) -> Result<(Zxid, u64), StorageError> {
    let mut end = (range.first, 0);
    let mut count = 0;
    let mut created = HashSet::new();
    timeline.transactions(range.first, range.exact_from.unwrap_or(range.last), &mut |logged| {
        count += 1;
        for part in logged.txn.applied_parts() {
            let Some(path) = part.path() else { continue };
            if matches!(part, Txn::Create { .. }) {
                created.insert(path.to_owned());
            } else if !created.contains(path) && tree.get(path).is_none() {
                end = (logged.header.zxid, count);
            }
        }
        ControlFlow::Continue(())
    })?;
    Ok(end)
}

fn state_after(timeline: &Timeline, zxid: Zxid) -> Result<DataTree, StorageError> {
    Ok(timeline.state(PointInTime::After(zxid), &mut progress::of_snapshot())?.data_tree)
}

fn source_changed(error: StorageError) -> Box<dyn Error> {
    let why = error.without_remedy();
    format!("the source has changed during the replay: {why}. If its server runs, replay a backup").into()
}
