//! Rebuilds a past state of a server from its snapshots and logs.

use std::error::Error;
use std::fs;
use std::path::Path;

use ringkeeper_core::proto::txn::LoggedTxn;
use ringkeeper_core::tree::DataTree;
use ringkeeper_core::types::Zxid;
use ringkeeper_storage::apache::convert::{self, Step};
use ringkeeper_storage::directory::DataDirs;
use ringkeeper_storage::error::StorageError;
use ringkeeper_storage::history::fork;
use ringkeeper_storage::open::{self, Options, Plan, Sources};
use ringkeeper_storage::readers::{Item, LogFile, LogReader, find_logs};
use ringkeeper_storage::snapshot::{self, SnapshotFile};
use ringkeeper_tools::offline::progress::Progress;
use ringkeeper_tools::offline::times::zoned;
use ringkeeper_tools::offline::word;

/// A state of the server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PointInTime {
    /// The state after this transaction.
    After(Zxid),
    /// The newest state on disk.
    Last,
    /// The state at this time, in ms since 1970.
    At(i64),
}

/// The logs of [`DataDirs::at`].
pub fn logs_of(snapshots: &Path, log: Option<&Path>) -> Result<Vec<LogFile>, StorageError> {
    find_logs(&DataDirs::at(snapshots, log).log)
}

/// Rebuilds a past state of a server from its snapshots and logs.
pub fn state(snapshots: &Path, log: Option<&Path>, at: PointInTime) -> Result<DataTree, Box<dyn Error>> {
    let plan = inspect(snapshots, log, at)?;
    if let Some(why) = plan.shortfall().filter(|_| at == PointInTime::Last) {
        eprintln!("{why}. The result may lack acknowledged writes");
    }
    Ok(plan.state.data_tree)
}

/// The plan of a start that would end at this state. The start may still refuse it.
pub fn inspect(snapshots: &Path, log: Option<&Path>, at: PointInTime) -> Result<Plan, Box<dyn Error>> {
    let dirs = DataDirs::at(snapshots, log);
    fs::read_dir(&dirs.snapshots).map_err(|error| format!("cannot read {}: {error}", dirs.snapshots.display()))?;
    let logs = match find_logs(&dirs.log) {
        // A restored snapshot has no log beside it.
        Err(StorageError::Unsupported { .. }) if !Sources::find(&dirs)?.snapshots.is_empty() => Vec::new(),
        logs => logs?,
    };
    // Snapshots may belong to either history too.
    fork::refuse(&logs)?;
    let until = match at {
        PointInTime::After(zxid) => Some(zxid),
        PointInTime::Last => None,
        PointInTime::At(_) if logs.is_empty() => {
            return Err("only a log contains times: name a transaction, or last".into());
        }
        PointInTime::At(ms) => Some(last_at(&logs, &snapshot::list(&dirs.snapshots)?, ms)?),
    };
    let mut progress = None;
    let mut watch = |file: &SnapshotFile, bytes| {
        progress.get_or_insert_with(|| Progress::new(file.bytes, false).named("Reading the snapshot")).at(bytes);
    };
    let plan =
        open::inspect_watched(&dirs, &Options { until, ignores_digests: true, ..Options::default() }, &mut watch)?;
    drop(progress);
    plan.skipped.iter().for_each(|error| eprintln!("{error}"));
    let (last, log) = (plan.state.last(), dirs.log.display());
    // A member logs the leader's DIFF before it notices that its own history differs.
    if let Some(zxid) = plan.state.differs_since {
        let before = plan.state.agrees_until;
        return Err(format!(
            "the tree differs from the digests in {log} since {zxid}. The log may continue with another history there, as \
             in older-history.N. The last state before that is {before}: name it with --at"
        )
        .into());
    }
    match (&plan.fault, until) {
        // If the wanted transactions are complete, later corruption does not matter.
        (_, Some(until)) if last == until => Ok(plan),
        (Some(fault), _) if !plan.is_whole => {
            Err(format!("{}. Check it with `ringkeeper-log verify {}`", fault.without_remedy(), word(&dirs.log)).into())
        }
        (_, Some(until)) => Err(format!("the log ends at {last}, and does not contain {until}").into()),
        (_, None) => Ok(plan),
    }
}

/// The last transaction up to a time in ms since 1970.
fn last_at(logs: &[LogFile], snapshots: &[SnapshotFile], ms: i64) -> Result<Zxid, Box<dyn Error>> {
    // Each with its time.
    let (mut first, mut last, mut next) = (None, None, None);
    // Older files only take time, and a running server recycles them first.
    let from =
        logs.iter().rfind(|file| first_time(file).is_some_and(|time| time <= ms)).map_or(Zxid::ZERO, |it| it.after);
    convert::each(&wanted(logs, from, Zxid(i64::MAX)), from, |_, step| {
        if let Step::Txn(entry) = step
            && let Ok(logged) = LoggedTxn::decode(&entry.payload)
        {
            let time = logged.header.time.0;
            first.get_or_insert(time);
            if time <= ms {
                (last, next) = (Some((entry.zxid, time)), None);
            } else {
                next.get_or_insert(entry.zxid);
            }
        }
        Ok(())
    })?;
    // The first transaction of an epoch follows any other one, but a snapshot between them has more. One that Apache
    // made before that first transaction is named after the epoch alone.
    let is_gap = |last: Zxid, next: Zxid| {
        let is_between = |zxid: Zxid| last < zxid && zxid < next && zxid.counter() > 0;
        !next.follows(last) || snapshots.iter().any(|snapshot| is_between(snapshot.zxid))
    };
    match (last, next, first) {
        (Some((last, _)), Some(next), _) if is_gap(last, next) => {
            Err(format!("the transactions between {last} and {next} are missing, so the state at that time is unknown")
                .into())
        }
        (Some((last, time)), None, _) => {
            eprintln!("The log ends at {}, before the wanted time. Later changes are not in the result", zoned(time));
            Ok(last)
        }
        (Some((last, time)), ..) => {
            eprintln!("The last transaction until then is {last}, of {}", zoned(time));
            Ok(last)
        }
        (None, _, Some(first)) => Err(format!("the log begins later, at {}", zoned(first)).into()),
        (None, ..) => Err("the log has no transactions".into()),
    }
}

fn first_time(file: &LogFile) -> Option<i64> {
    let mut reader = LogReader::open(file).ok()??;
    let Item::Txn(entry) = reader.read().ok()? else { return None };
    Some(LoggedTxn::decode(&entry.payload).ok()?.header.time.0)
}

/// The files that have transactions after `from`, up to `end`.
pub fn wanted(logs: &[LogFile], from: Zxid, end: Zxid) -> Vec<LogFile> {
    // A file that the next of its kind continues before `from` has no later transactions.
    let is_over = |at: usize, file: &LogFile| {
        // Unused segments have no link, and count as beginning like this one.
        let is_next = |next: &&LogFile| next.sequence.is_some() == file.sequence.is_some() && next.after > file.after;
        let next = logs[at + 1..].iter().find(is_next);
        next.is_some_and(|next| next.after <= from)
    };
    let wanted = logs.iter().enumerate().filter(|(at, file)| file.after < end && !is_over(*at, file));
    wanted.map(|(_, file)| file.clone()).collect()
}
