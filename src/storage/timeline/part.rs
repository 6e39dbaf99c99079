//! One directory of a timeline: its snapshots, and the replay of its log from any of them.

use ringkeeper_core::proto::txn::LoggedTxn;
use ringkeeper_core::tree::DataTree;
use ringkeeper_core::types::Zxid;

use super::{END, Past, shows_gap};
use crate::directory::DataDirs;
use crate::error::StorageError::{self, NoState};
use crate::history::fork;
use crate::log::replay::{Continuity, Observer, Replay};
use crate::meta::identity;
use crate::open::{Flaw, Sources, Verdict, Watch, load};
use crate::readers::{LogFile, last_until, list_logs};
use crate::snapshot::{self, SnapshotFile};

/// A state is tried from so many intact snapshots. The newest may be fuzzy or foreign. Apache begins no snapshot before
/// the previous one is complete.
const BASES_MAX: usize = 2;

pub(super) struct Part {
    pub dirs: DataDirs,
    pub sources: Sources,
    pub logs: Vec<LogFile>,
    /// Later transactions do not belong to the timeline.
    pub through: Zxid,
}

/// Where a replay begins.
pub(super) struct Base {
    pub replay: Replay<'static>,
    /// The states before this one never existed, because the snapshot has changes up to it.
    pub first: Zxid,
}

/// Where a replay has ended.
pub(super) struct End {
    pub data_tree: DataTree,
    pub last: Zxid,
    pub continuity: Continuity,
    /// Why the log goes no further.
    pub error: Option<StorageError>,
}

impl Part {
    pub fn open(dirs: DataDirs, through: Zxid) -> Result<Part, StorageError> {
        let mut sources = Sources::find(&dirs)?;
        let mut logs = list_logs(&dirs.log)?;
        // Snapshots may belong to either history too.
        fork::refuse(&logs)?;
        sources.snapshots.retain(|file| file.zxid <= through);
        logs.retain(|file| file.after < through && !sources.is_replacement());
        Ok(Part { dirs, sources, logs, through })
    }

    /// The history that the state `restored` has replaced.
    pub fn before_restore(dirs: DataDirs, restored: Zxid) -> Result<Part, StorageError> {
        // If a member has missed an election, the end of its log may never have been committed.
        let own = identity::load_positions(&dirs.snapshots)?.own;
        Part::open(dirs, if (1..restored.epoch()).contains(&own.epoch.0) { own.zxid } else { restored })
    }

    /// The snapshots that a log may continue, and the newest one, oldest first. Without a purge, there are thousands of
    /// others. `None` is the empty tree before the very first transaction.
    pub fn bases(&self) -> impl DoubleEndedIterator<Item = Option<&SnapshotFile>> {
        let (native, apache): (Vec<_>, Vec<_>) = self.logs.iter().cloned().partition(|file| file.sequence.is_some());
        let snapshots = &self.sources.snapshots;
        // A file of Apache's that begins an epoch continues the last snapshot before it.
        let begin = |file: &LogFile| {
            let before = snapshots.iter().find(|it| file.after.counter() == 0 && it.zxid <= file.after);
            before.map_or(file.after, |it| it.zxid)
        };
        let apache = apache.first().map(begin).zip(last_until(&apache, END).ok().flatten());
        let from = native.first().map_or(END, |file| file.after).min(snapshots.first().map_or(END, |file| file.zxid));
        let is_continued = move |file: &&SnapshotFile| {
            file.zxid >= from || apache.as_ref().is_some_and(|(begin, last)| (*begin..=last.zxid).contains(&file.zxid))
        };
        let first = self.logs.first().filter(|file| file.after.counter() == 0 && file.after.epoch() <= 1);
        let first = first.and_then(LogFile::first);
        let origin = first.filter(|first| snapshots.iter().all(|file| file.zxid >= first.zxid));
        origin.map(|_| None).into_iter().chain(snapshots.iter().rev().filter(is_continued).map(Some))
    }

    pub fn load(&self, file: Option<&SnapshotFile>, watch: &mut Watch<'_>) -> Result<Base, StorageError> {
        let Some(file) = file else { return Ok(Base { replay: Replay::on(DataTree::new()), first: Zxid::ZERO }) };
        let mut loaded = snapshot::load_watched(file, |bytes| watch(file, bytes))?;
        if load::is_without_log(&loaded, &self.dirs.log, &self.sources)? {
            loaded = load::load_as_recorded(loaded, false)?;
        }
        let mut replay = Replay::on(loaded.data_tree);
        let mut first = loaded.last_recorded.unwrap_or(file.zxid);
        if !loaded.has_digest && file.zxid > Zxid::ZERO && self.logs.iter().any(|log| log.sequence.is_none()) {
            // Apache records the end of a snapshot only since 3.6, and not that of one from its leader.
            first = first.max(last_change(&replay.data_tree));
            replay.continuity = Continuity::Fuzzy(file.zxid);
        }
        load::check_against_log(&mut replay, &self.logs);
        Ok(Base { replay, first })
    }

    /// Continues a replay up to `until`. Corruption after that does not matter.
    pub fn replay(&self, from: Replay<'static>, until: Zxid, observer: &mut Observer<'_>) -> End {
        let mut last = from.last();
        let until = until.min(self.through);
        let mut checked = |replay: &Replay<'_>, logged: &LoggedTxn<'_>, payload: &[u8]| {
            let zxid = logged.header.zxid;
            if zxid != last.next()
                && let Some(file) = self.sources.snapshots.iter().find(|file| shows_gap(file.zxid, last, zxid))
            {
                return Err(NoState(format!("The transactions between {last} and {} are missing", file.zxid)));
            }
            observer(replay, logged, payload).map(|()| last = zxid)
        };
        let mut replay = Replay::on(from.data_tree);
        replay.continuity = from.continuity;
        replay.skimmed = from.skimmed;
        replay.until = Some(until);
        replay.ignores_digests = true;
        replay.is_locked = false;
        replay.observer = Some(&mut checked);
        let error = match self.logs.first().filter(|first| first.sequence.is_some() && first.after > replay.last()) {
            _ if replay.last() >= until => None,
            // That is normal after a purge or a catch-up, so no file is to blame.
            Some(first) => Some(NoState(format!("The log begins after {}", first.after))),
            None => self.sources.replay(&self.dirs, &mut replay).err(),
        };
        let Replay { data_tree, continuity, .. } = replay;
        let error = if last < until { error } else { None };
        End { data_tree, last, continuity: self.settle(continuity, last), error }
    }

    /// A snapshot has no changes from after the beginning of the next one.
    pub fn settle(&self, continuity: Continuity, last: Zxid) -> Continuity {
        match continuity {
            Continuity::Fuzzy(base) if self.snapshot_after(base) <= last => Continuity::Proven,
            continuity => continuity,
        }
    }

    pub fn snapshot_after(&self, zxid: Zxid) -> Zxid {
        self.sources.snapshots.iter().rfind(|file| file.zxid > zxid).map_or(END, |file| file.zxid)
    }

    /// The last state up to `until`. `None` if this part begins later.
    pub fn state_until(&self, until: Zxid, watch: &mut Watch<'_>) -> Option<Result<Past, StorageError>> {
        let exact = self.sources.snapshots.iter().filter(|file| file.zxid == until).map(Some);
        let earlier = self.bases().rev().filter(|file| file.is_none_or(|file| file.zxid < until));
        let mut files = exact.chain(earlier).peekable();
        // The first file that gives an unproven state, or else the first error.
        let mut best: Option<Result<Option<&SnapshotFile>, StorageError>> = None;
        let mut tried = 0;
        while tried < BASES_MAX
            && let Some(file) = files.next()
        {
            let base = self.load(file, watch);
            if base.is_ok() {
                tried += 1;
            }
            let is_last = tried == BASES_MAX || files.peek().is_none();
            match base.and_then(|base| self.state_from(base, until)) {
                // An older snapshot only helps if its log reaches the wanted state.
                Ok(past) if best.is_some() && past.data_tree.tree().zxid() < until => {}
                Ok(past) if past.verdict.at_least(Flaw::Unproven).is_none() => return Some(Ok(past)),
                Ok(_) if matches!(best, Some(Ok(_))) => {}
                Ok(past) if is_last => return Some(Ok(past)),
                // Keeping the tree during the next attempt would double the memory.
                Ok(_) => best = Some(Ok(file)),
                Err(error) => best = best.or(Some(Err(error))),
            }
        }
        let rebuilt = best?.and_then(|file| self.state_from(self.load(file, watch)?, until));
        Some(rebuilt.map_err(|error| NoState(error.without_remedy())))
    }

    fn state_from(&self, Base { replay, first }: Base, until: Zxid) -> Result<Past, StorageError> {
        let End { data_tree, last, continuity, error } = self.replay(replay, until, &mut |_, _, _| Ok(()));
        let mut verdict = Verdict::default();
        verdict.add_continuity(continuity);
        match (error, verdict.get(Flaw::Forked)) {
            (Some(error), _) => Err(error),
            _ if last.min(until) < first => Err(NoState(format!(
                "the state at {until} is missing: the snapshot before it has changes up to {first}"
            ))),
            (None, Some(why)) => Err(NoState(why.to_owned())),
            (None, None) => Ok(Past { data_tree, verdict }),
        }
    }

    /// How the log continues this state up to `next`. `None` if it does not. Leaves the tree unchanged.
    pub fn leads_to(&self, data_tree: &mut DataTree, next: Zxid) -> Option<Continuity> {
        data_tree.speculate(|data_tree| {
            let end = self.replay(Replay::on(std::mem::take(data_tree)), next, &mut |_, _, _| Ok(()));
            *data_tree = end.data_tree;
            (end.last == next).then_some(end.continuity)
        })
    }
}

/// The last transaction that shows in the tree.
fn last_change(data_tree: &DataTree) -> Zxid {
    let mut walk = data_tree.tree().walk();
    let mut last = Zxid::ZERO;
    while let Some((path, znode)) = walk.next() {
        // A new configuration is not a transaction if an ensemble has no dynamic one.
        if !path.starts_with(b"/zookeeper/") {
            last = last.max(znode.meta().mzxid).max(znode.meta().pzxid);
        }
    }
    last
}
