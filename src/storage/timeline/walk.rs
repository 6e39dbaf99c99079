//! Walks through all states of a timeline, and finds its ranges.

use std::ops::ControlFlow;

use ringkeeper_core::tree::DataTree;
use ringkeeper_core::types::Zxid;

use super::part::{Base, Part};
use super::{END, Timeline};
use crate::error::StorageError::{self, NoState};
use crate::log::replay::{Continuity, Replay};
use crate::open::{self, Flaw, Verdict};

/// A leader may log a few wrong digests for a tree that is right. After so many bytes without a match, the range ends.
const UNCONFIRMED_BYTES_MAX: usize = 16 << 20;

/// States that follow each other without a gap.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Range {
    pub first: Zxid,
    pub last: Zxid,
    /// The digest of the last state.
    pub digest: u64,
    /// Number of transactions after the first state.
    pub transactions: u64,
    /// The first state that is certainly not [fuzzy](Continuity::Fuzzy).
    pub exact_from: Option<Zxid>,
    /// The first and the last state of each passing digest mismatch. These states cannot be restored.
    pub mismatches: Vec<(Zxid, Zxid)>,
    /// Why the range ends before the files do, as a sentence without its end.
    pub gap: Option<String>,
}

pub enum Step<'a> {
    /// A range begins with this state.
    State(&'a DataTree),
    /// Its next transaction, with the logged bytes.
    Txn(Zxid, &'a [u8]),
    /// The replay has ended with this tree, which is dropped next. After a fork, it is no state of the range.
    End(&'a DataTree),
}

type Visitor<'a> = dyn FnMut(Step<'_>) -> Result<(), StorageError> + 'a;

impl Timeline {
    /// The ranges from the snapshots of `from` or later on, oldest first. It fails if `progress` breaks.
    pub fn ranges(
        &self,
        from: Zxid,
        progress: &mut dyn FnMut(Zxid) -> ControlFlow<()>,
    ) -> Result<Vec<Range>, StorageError> {
        // What a running server is writing may look corrupt.
        let plan = open::inspect_without_tree(&self.part_after(END).dirs)?;
        let through = plan.verdict.at_least(Flaw::Incomplete).map_or(plan.state.last(), |_| END);
        self.walk(None, (from, through), &mut |step| match step {
            Step::Txn(zxid, _) if progress(zxid).is_break() => Err(NoState("interrupted".to_owned())),
            _ => Ok(()),
        })
    }

    /// The ranges of all files, oldest first, whatever a start would say about them.
    pub fn all_ranges(&self) -> Result<Vec<Range>, StorageError> {
        let origin = self.parts[0].bases().next().filter(Option::is_none).map(|_| DataTree::new());
        self.walk(origin, (Zxid::ZERO, END), &mut |_| Ok(()))
    }

    /// Visits the states `from` to `through`, and returns their ranges. It continues `known`, and then the snapshots of
    /// `from` or later. Errors: those of `visit`, and denied access.
    pub fn walk(
        &self,
        known: Option<DataTree>,
        (from, through): (Zxid, Zxid),
        visit: &mut Visitor<'_>,
    ) -> Result<Vec<Range>, StorageError> {
        let mut walk = Walk { ranges: Vec::new(), through, visit, has_failed: false };
        if let Some(replay) = known.map(Replay::on) {
            walk.follow(self.part_after(replay.last()), Base { replay, first: from })?;
        }
        for part in &self.parts {
            let bases = part.bases().filter(|file| file.is_some() || part.sources.snapshots.is_empty());
            for (index, file) in bases.enumerate() {
                let zxid = file.map_or(Zxid::ZERO, |file| file.zxid);
                // A part may begin with the state at which the one before it ends.
                let is_new = |range: &Range| zxid > range.last || zxid == range.last && index == 0 && zxid < through;
                if (from..=through).contains(&zxid) && walk.ranges.last().is_none_or(is_new) {
                    match part.load(file, &mut |_, _| {}) {
                        Ok(base) => walk.follow(part, base)?,
                        Err(error) => walk.end_with_error(error)?,
                    }
                }
            }
        }
        Ok(walk.ranges)
    }
}

struct Walk<'a> {
    ranges: Vec<Range>,
    through: Zxid,
    visit: &'a mut Visitor<'a>,
    /// Whether the visitor has returned an error.
    has_failed: bool,
}

impl Walk<'_> {
    /// Follows the log from a base. Its range begins with the first state that has existed.
    fn follow(&mut self, part: &Part, Base { replay, first }: Base) -> Result<(), StorageError> {
        let base = replay.last();
        let next_base = part.snapshot_after(first);
        let has_existed = |replay: &Replay<'_>| replay.last() >= first && !replay.differs();
        let mut has_begun = has_existed(&replay);
        if has_begun {
            self.begin(part, &replay)?;
        }
        let mut unconfirmed = Vec::new();
        let mut bytes = 0;
        let mut last = base;
        let end = part.replay(replay, self.through, &mut |replay, logged, payload| {
            let zxid = logged.header.zxid;
            let before = std::mem::replace(&mut last, logged.header.zxid);
            let gives_up = match (has_begun, replay.continuity) {
                (false, _) if has_existed(replay) => {
                    has_begun = true;
                    return self.begin(part, replay);
                }
                (false, _) => zxid >= next_base,
                (true, Continuity::Mismatch { before, .. }) => {
                    unconfirmed.push((zxid, payload.to_vec()));
                    bytes += payload.len();
                    // Histories part at an election, and their trees may become equal again.
                    before.epoch() != zxid.epoch() || bytes > UNCONFIRMED_BYTES_MAX
                }
                // Only the snapshot that is named after this epoch shows whether its leader has sent more.
                (true, _) if logged.digest.is_none() && zxid != before.next() && part.snapshot_after(before) < zxid => {
                    true
                }
                (true, _) => {
                    bytes = 0;
                    let mismatch = unconfirmed.first().map(|(first, _)| (*first, before));
                    self.ranges.last_mut().expect("one has begun").mismatches.extend(mismatch);
                    for (zxid, payload) in unconfirmed.drain(..) {
                        self.visit(Step::Txn(zxid, &payload))?;
                    }
                    self.visit(Step::Txn(zxid, payload))?;
                    self.extend_range(part, replay);
                    return Ok(());
                }
            };
            if gives_up { Err(NoState(format!("The log does not continue the state of {before}"))) } else { Ok(()) }
        });
        if has_begun && !self.has_failed {
            self.visit(Step::End(&end.data_tree))?;
        }
        let mut verdict = Verdict::default();
        verdict.add_continuity(end.continuity);
        if !unconfirmed.is_empty()
            && let Some(why) = verdict.get(Flaw::Forked)
        {
            return self.end_with_error(NoState(why.to_owned()));
        }
        end.error.map_or(Ok(()), |error| self.end_with_error(error))
    }

    fn begin(&mut self, part: &Part, replay: &Replay<'_>) -> Result<(), StorageError> {
        let first = replay.last();
        let digest = replay.data_tree.tree().digest();
        if let Some(range) = self.ranges.last_mut() {
            // Apache names a snapshot at the beginning of an epoch after that epoch.
            if range.digest == digest && (range.last == first || first.counter() == 0) {
                range.gap = None;
                return Ok(());
            }
            range.gap.get_or_insert(format!("The transactions between {} and {first} are missing", range.last));
        }
        self.ranges.push(Range { first, ..Range::default() });
        self.extend_range(part, replay);
        self.visit(Step::State(&replay.data_tree))
    }

    /// Extends the last range to the state of the replay.
    fn extend_range(&mut self, part: &Part, replay: &Replay<'_>) {
        let range = self.ranges.last_mut().expect("one has begun");
        range.last = replay.last();
        range.digest = replay.data_tree.tree().digest();
        if range.exact_from.is_none() && !matches!(part.settle(replay.continuity, range.last), Continuity::Fuzzy(_)) {
            range.exact_from = Some(range.last);
        }
    }

    fn visit(&mut self, step: Step<'_>) -> Result<(), StorageError> {
        self.ranges.last_mut().expect("one has begun").transactions += u64::from(matches!(step, Step::Txn(..)));
        (self.visit)(step).inspect_err(|_| self.has_failed = true)
    }

    /// Takes an error of the files as the reason why the last range ends.
    fn end_with_error(&mut self, error: StorageError) -> Result<(), StorageError> {
        if self.has_failed || error.is_denial() {
            return Err(error);
        }
        if let Some(range) = self.ranges.last_mut() {
            range.gap.get_or_insert(error.without_remedy());
        }
        Ok(())
    }
}
