//! The part of a data directory that is replayed: a snapshot, and the log after it. Changes no file.

use std::error::Error;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::{fs, io};

use ringkeeper_core::proto::txn::LoggedTxn;
use ringkeeper_core::tree::DataTree;
use ringkeeper_core::types::Zxid;
use ringkeeper_snapshot::state::{PointInTime, logs_of, state, wanted};
use ringkeeper_storage::apache::convert::{self, Step};
use ringkeeper_storage::error::StorageError;
use ringkeeper_storage::history::fork;
use ringkeeper_storage::readers::{Entry, LogFile, Severity, Survey, directory};
use ringkeeper_storage::snapshot::{self, SnapshotFile};
use ringkeeper_tools::offline::coverage::{Coverage, Point};
use ringkeeper_tools::offline::progress::Progress;
use ringkeeper_tools::offline::word;

use crate::interrupt;
use crate::options::ReplayOptions;

pub struct Recording {
    dir: PathBuf,
    log_dir: Option<PathBuf>,
    files: Vec<LogFile>,
    /// The transaction before the first one.
    pub begin: Zxid,
    pub first: Point,
    pub last: Point,
    pub transactions: u64,
}

/// An error, and the first transaction whose snapshot avoids it.
type Defect = (Box<dyn Error>, Zxid);

impl Recording {
    /// Checks the whole log, so that no replay stops in the middle. Returns also the state at the beginning.
    pub fn open(options: &ReplayOptions) -> Result<(Recording, DataTree), Box<dyn Error>> {
        let (dir, log_dir) = (options.directory.clone(), options.log.clone());
        fs::read_dir(&dir).map_err(|error| format!("cannot read the data directory {}: {error}", dir.display()))?;
        let no_log =
            |error: StorageError| format!("{}. Name the dataDir, and a dataLogDir with --log", error.without_remedy());
        let (logs, snapshots) = (logs_of(&dir, log_dir.as_deref()).map_err(no_log)?, snapshot::list(&directory(&dir))?);
        fork::refuse(&logs)?;
        let base = match &options.snapshot {
            Some(name) => Some(named(&snapshots, name)?),
            // ZooKeeper 3.4 begins without one.
            None if snapshots.is_empty() && matches!(logs[0].after.0, 0 | 0x1_0000_0000) => None,
            None => Some(oldest_with_log(&snapshots, &logs[0])?),
        };
        let load = |file| snapshot::load(file).map_err(|error| with_advice(error, &snapshots, file.zxid.next()));
        let (data_tree, base, last_recorded) = match base.map(load).transpose()? {
            Some(loaded) => (loaded.data_tree, loaded.file.zxid, loaded.last_recorded),
            None => (DataTree::new(), Zxid::ZERO, None),
        };
        // Apache takes snapshots during writes. The state is consistent only after the last of them.
        let begin = base.max(last_recorded.unwrap_or(base)).max(last_change(&data_tree));
        let files = wanted(&logs, base, Zxid(i64::MAX));
        let checked = check(&files, (base, begin), &snapshots);
        let (first, last, transactions) = checked.map_err(|(error, good)| with_advice(error, &snapshots, good))?;
        let recording = Recording { dir, log_dir, files, begin, first, last, transactions };
        let data_tree = Some(data_tree).filter(|_| begin == base);
        let data_tree = data_tree.map_or_else(|| recording.state_after(begin), Ok)?;
        Ok((recording, data_tree))
    }

    pub fn state_after(&self, zxid: Zxid) -> Result<DataTree, Box<dyn Error>> {
        state(&self.dir, self.log_dir.as_deref(), PointInTime::After(zxid))
    }

    /// Passes the transactions to `take`, until it breaks.
    pub fn each(&self, mut take: impl FnMut(&LoggedTxn<'_>) -> ControlFlow<()>) -> Result<(), Box<dyn Error>> {
        let (mut last, mut is_over) = (self.begin, false);
        let read = each_entry(&self.files, self.begin, |_, entry| {
            let Some(logged) = LoggedTxn::decode(&entry.payload).ok().filter(|_| entry.zxid.follows(last)) else {
                return ControlFlow::Break(());
            };
            last = entry.zxid;
            is_over = take(&logged).is_break() || last == self.last.zxid;
            if is_over { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        let advice = "If its server runs, replay a backup";
        match read {
            Ok(()) if is_over => Ok(()),
            Ok(()) => Err(format!("the log has lost the transactions after {last} during the replay. {advice}").into()),
            Err(error) => {
                Err(format!("the log has changed during the replay: {}. {advice}", error.without_remedy()).into())
            }
        }
    }
}

fn named<'a>(snapshots: &'a [SnapshotFile], name: &Path) -> Result<&'a SnapshotFile, String> {
    let found = snapshots.iter().find(|file| file.path.file_name() == name.file_name());
    found.ok_or_else(|| format!("the data directory has no complete snapshot {}", name.display()))
}

/// `snapshots` are the newest first.
fn oldest_with_log<'a>(snapshots: &'a [SnapshotFile], first: &LogFile) -> Result<&'a SnapshotFile, String> {
    // A file of Apache's that begins an epoch continues the last snapshot before it.
    let begins_epoch = first.sequence.is_none() && first.after.counter() == 0;
    let before = snapshots.iter().find(|file| begins_epoch && file.zxid <= first.after);
    before.or(snapshots.iter().rfind(|file| file.zxid >= first.after)).ok_or_else(|| match snapshots.first() {
        Some(newest) => {
            format!(
                "the log is incomplete: it begins after {}, but the newest snapshot ends with {}",
                first.after, newest.zxid
            )
        }
        None => {
            "there is no snapshot in the data directory: name the dataDir, and the dataLogDir with --log".to_owned()
        }
    })
}

/// The last transaction that shows in the tree. Apache records it in a snapshot only since 3.6, and only with digests.
fn last_change(data_tree: &DataTree) -> Zxid {
    let (mut walk, mut last) = (data_tree.tree().walk(), Zxid::ZERO);
    while let Some((path, znode)) = walk.next() {
        // A new configuration is not a transaction if an ensemble has no dynamic one.
        if !path.starts_with(b"/zookeeper/") {
            last = last.max(znode.meta().mzxid).max(znode.meta().pzxid);
        }
    }
    last
}

/// The first and the last transaction after `begin`, and their number. The files continue the snapshot of `base`.
fn check(
    files: &[LogFile],
    (base, begin): (Zxid, Zxid),
    snapshots: &[SnapshotFile],
) -> Result<(Point, Point, u64), Defect> {
    let (never, size) = (Zxid(i64::MAX), |file: &LogFile| fs::metadata(&file.path).map_or(0, |file| file.len()));
    let mut progress = Progress::new(files.iter().map(size).sum(), false).named("Checking the log");
    let mut survey = Survey::after(base);
    for file in files.iter().take_while(|_| !interrupt::is_requested()) {
        let found = survey.file(file, |position| progress.at(position)).map_err(|error| (error.into(), never))?;
        progress.file_done(found.bytes);
    }
    drop(progress);
    for finding in survey.finish().findings.iter().filter(|_| !interrupt::is_requested()) {
        let what = format!("{} at byte {}: {}", finding.path.display(), finding.offset, finding.what);
        if finding.severity == Severity::Corruption {
            let corrupt = files.iter().find(|file| file.path == finding.path).map_or(never, |file| file.after);
            let good = files.iter().map(|file| file.after).find(|after| *after > corrupt).unwrap_or(never);
            return Err((format!("the log is corrupt or incomplete: {what}").into(), good));
        }
        eprintln!("{what}");
    }
    let (mut coverage, mut current) = (Coverage::new(snapshots.iter().map(|file| file.zxid)), PathBuf::new());
    let mut transactions = 0;
    let read = each_entry(files, begin, |file, entry| {
        if current != file.path {
            current.clone_from(&file.path);
            coverage.begin_file(file);
        }
        coverage.add(entry);
        transactions += 1;
        if interrupt::is_requested() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    read.map_err(|error| (error.into(), never))?;
    let incomplete = |what: String, good| Err((format!("the log is incomplete: {what}").into(), good));
    // Apache names a snapshot at the beginning of an epoch after that epoch.
    let newest = snapshots.iter().map(|file| file.zxid).find(|zxid| zxid.counter() > 0).unwrap_or_default().max(begin);
    match (coverage.first().zip(coverage.last()), coverage.gaps().last()) {
        _ if interrupt::is_requested() => Err((interrupt::TOO_EARLY.into(), never)),
        (_, Some(gap)) => incomplete(gap.to_string(), Zxid(gap.after.zxid.0 - 1)),
        (Some((first, _)), _) if !first.zxid.follows(begin) => {
            incomplete(format!("it begins with {first}, but the snapshot ends with {begin}"), Zxid(first.zxid.0 - 1))
        }
        (Some((_, last)), _) if last.zxid < newest => {
            incomplete(format!("it ends with {last}, but a snapshot has {newest}"), never)
        }
        (Some((first, last)), _) => Ok((first, last, transactions)),
        (None, _) => {
            Err((format!("the log has no transactions after the snapshot, which ends with {begin}").into(), never))
        }
    }
}

/// Like [`convert::each`], until `take` breaks.
fn each_entry(
    files: &[LogFile],
    after: Zxid,
    mut take: impl FnMut(&LogFile, &Entry) -> ControlFlow<()>,
) -> Result<(), StorageError> {
    let mut is_over = false;
    let read = convert::each(files, after, |file, step| match step {
        Step::Txn(entry) if take(file, entry).is_break() => {
            is_over = true;
            Err(StorageError::io("read", &file.path)(io::ErrorKind::Interrupted.into()))
        }
        _ => Ok(()),
    });
    if is_over { Ok(()) } else { read }
}

/// Adds the oldest snapshot of `good` or later, from which a replay can begin instead.
fn with_advice(error: impl Into<Box<dyn Error>>, snapshots: &[SnapshotFile], good: Zxid) -> Box<dyn Error> {
    let error = error.into();
    match snapshots.iter().rfind(|file| file.zxid >= good) {
        Some(later) => format!("{error}. To begin later, add `--snapshot {}`", word(&later.path)).into(),
        None => error,
    }
}
