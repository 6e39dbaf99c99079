//! Rebuilds a past state of a server from its snapshots and logs.

use std::error::Error;
use std::fs;
use std::path::Path;

use ringkeeper_core::proto::txn::LoggedTxn;
use ringkeeper_core::tree::DataTree;
use ringkeeper_core::types::Zxid;
use ringkeeper_storage::convert::{self, Step};
use ringkeeper_storage::directory::noted_log_dir;
use ringkeeper_storage::error::StorageError;
use ringkeeper_storage::fork;
use ringkeeper_storage::readers::{Entry, LogFile, directory, find_logs};
use ringkeeper_storage::snapshot::{self, SnapshotFile};
use ringkeeper_tools::offline::progress::Progress;
use ringkeeper_tools::offline::times::zoned;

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

/// The logs at `log`. Without it, the logs beside the snapshots, or else in the `dataLogDir` that the server has noted
/// there.
pub fn logs_of(snapshots: &Path, log: Option<&Path>) -> Result<Vec<LogFile>, StorageError> {
    let found = find_logs(log.unwrap_or(snapshots));
    match noted_log_dir(&directory(snapshots)) {
        Some(noted) if log.is_none() && matches!(found, Err(StorageError::Unsupported { .. })) => find_logs(&noted),
        _ => found,
    }
}

/// Rebuilds a past state of a server from its snapshots and logs.
pub fn state(snapshots: &Path, log: Option<&Path>, at: PointInTime) -> Result<DataTree, Box<dyn Error>> {
    let logs = logs_of(snapshots, log);
    // Snapshots may belong to either history too.
    if let Ok(files) = &logs {
        fork::refuse(files)?;
    }
    let until = match (at, &logs) {
        (PointInTime::After(zxid), _) => Some(zxid),
        (PointInTime::Last, _) => None,
        (PointInTime::At(ms), Ok(files)) => Some(last_at(files, &snapshot::list(&directory(snapshots))?, ms)?),
        (PointInTime::At(_), Err(_)) => return Err("only a log contains times: name a transaction, or last".into()),
    };
    let base = base(&directory(snapshots), until)?;
    let logs = match logs {
        // A restored snapshot has no log beside it.
        Err(StorageError::Unsupported { .. }) if base.has_snapshot => Vec::new(),
        logs => logs?,
    };
    replay(base, &logs, until)
}

/// The last transaction up to a time in ms since 1970.
fn last_at(logs: &[LogFile], snapshots: &[SnapshotFile], ms: i64) -> Result<Zxid, Box<dyn Error>> {
    // Each with its time.
    let (mut first, mut last, mut next) = (None, None, None);
    convert::each(logs, Zxid::ZERO, |_, step| {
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

/// The state before the log is applied.
struct Base {
    data_tree: DataTree,
    /// If false, the tree is empty, and the log must begin with the very first transaction.
    has_snapshot: bool,
    /// The last transaction of which the tree may contain a part.
    last: Zxid,
}

/// The newest snapshot without transactions after `until`.
fn base(dir: &Path, until: Option<Zxid>) -> Result<Base, Box<dyn Error>> {
    fs::read_dir(dir).map_err(|error| format!("cannot read {}: {error}", dir.display()))?;
    let is_early = |zxid: Zxid| until.is_none_or(|until| zxid <= until);
    for file in snapshot::list(dir)?.into_iter().filter(|file| is_early(file.zxid)) {
        let mut progress = Progress::new(file.bytes, false).named("Reading the snapshot");
        match snapshot::load_watched(&file, |bytes| progress.at(bytes)) {
            // Apache takes snapshots during writes, which must not be later than `until`.
            Ok(loaded) if loaded.last_recorded.is_none_or(is_early) => {
                let last = loaded.last_recorded.unwrap_or(loaded.zxid);
                return Ok(Base { data_tree: loaded.data_tree, has_snapshot: true, last });
            }
            Ok(_) => {}
            Err(error) => eprintln!("{error}"),
        }
    }
    Ok(Base { data_tree: DataTree::new(), has_snapshot: false, last: Zxid::ZERO })
}

/// Applies the log up to `until`, or all of it.
fn replay(base: Base, logs: &[LogFile], until: Option<Zxid>) -> Result<DataTree, Box<dyn Error>> {
    let Base { mut data_tree, has_snapshot, last: shown } = base;
    let (from, end) = (data_tree.tree().zxid(), until.unwrap_or(Zxid(i64::MAX)));
    let wanted = wanted(logs, from, end);
    let size = |file: &LogFile| fs::metadata(&file.path).map_or(0, |metadata| metadata.len());
    let mut progress = Progress::new(wanted.iter().map(size).sum(), false).named("Reading the log");
    let read = convert::each(&wanted, from, |file, step| match step {
        Step::Txn(entry) if entry.zxid > data_tree.tree().zxid() && entry.zxid <= end => {
            progress.at(entry.position);
            apply(&mut data_tree, has_snapshot, file, entry)
        }
        Step::FileEnds(_) => {
            progress.file_done(size(file));
            Ok(())
        }
        _ => Ok(()),
    });
    drop(progress);
    let last = data_tree.tree().zxid();
    if until != Some(last) {
        // If the wanted transactions are complete, later damage does not matter.
        read?;
    }
    match until {
        Some(until) if last != until => {
            // Files that were skipped because all their transactions are later.
            let later = logs.iter().filter(|file| file.after > last).min_by_key(|file| file.after);
            Err(match later {
                Some(file) => gap(&file.path, last, file.after).into(),
                None => format!("the log ends at {last}, and does not contain {until}").into(),
            })
        }
        None if last < shown => {
            Err(format!("the newest snapshot contains Apache's changes up to {shown}, but the log ends at {last}")
                .into())
        }
        _ => Ok(data_tree),
    }
}

fn apply(data_tree: &mut DataTree, has_snapshot: bool, file: &LogFile, entry: &Entry) -> Result<(), StorageError> {
    let (last, zxid, path) = (data_tree.tree().zxid(), entry.zxid, file.path.clone());
    let corrupt = |what: String| StorageError::Corrupt {
        path: path.clone(),
        offset: entry.position,
        what,
        remedy: "Check it with ringkeeper-log verify".to_owned(),
    };
    let is_first = last == Zxid::ZERO && !has_snapshot;
    // An epoch may begin after any transaction, so a gap shows only before the first file of a later epoch.
    let is_gap = !zxid.follows(last) || (is_first && file.after.epoch() > 1);
    if !is_gap {
        let logged =
            LoggedTxn::decode(&entry.payload).map_err(|error| corrupt(format!("{zxid} cannot be read: {error}")))?;
        data_tree.apply(&logged.header, &logged.txn);
        // Apache's snapshots may contain parts of later transactions, so digests may differ for a while.
        let is_exact = file.sequence.is_some();
        let found = data_tree.tree().digest();
        return match logged.digest.filter(|digest| is_exact && !data_tree.accept_digest(*digest)) {
            // A member logs the leader's DIFF before it notices that its own history differs.
            Some(digest) => Err(StorageError::Corrupt {
                path,
                offset: entry.position,
                what: format!("{zxid} leads to digest {found:x}, but {digest:x} was logged"),
                remedy: format!(
                    "The log may continue with another history here, as in older-history.N. The last state before \
                     that is {last}: name it with --at"
                ),
            }),
            None => Ok(()),
        };
    }
    Err(gap(&path, last, Zxid(zxid.0 - 1)))
}

/// The error if a log begins after `after`, but everything before it ends at `last`.
fn gap(path: &Path, last: Zxid, after: Zxid) -> StorageError {
    StorageError::Unsupported {
        path: path.to_owned(),
        what: format!(
            "it begins after {after}, but the transactions {} to {after} are in no file here",
            Zxid(last.0 + 1)
        ),
        remedy: format!("Restore the log files with them, or a snapshot of {after} or slightly later"),
    }
}
