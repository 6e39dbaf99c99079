//! Recovery at startup: the newest snapshot, then the later transactions of Apache's log and of the native log.
//!
//! An Apache server's directory needs no conversion: its snapshot and log are read, and the native log continues after
//! them. Apache's files remain until they are purged.

use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use ringkeeper_core::node::upkeep::RecoveredFiles;
use ringkeeper_core::request::recent_changes::RecentChanges;
use ringkeeper_core::tree::DataTree;
use ringkeeper_core::types::Zxid;
use ringkeeper_core::zab::history::{History, Limits};

use super::apache_history;
use super::apache_log;
use super::compression::Compression;
use super::directory::{DataDirs, SEGMENT};
use super::dropped_tail::{self, DroppedTail};
use super::error::StorageError;
use super::files;
use super::fork::{self, Fork, Logs};
use super::interleaved_logs::{self, Replayed};
use super::missing_files;
use super::recent_changes;
use super::remedy;
use super::replace;
use super::replay::Replay;
use super::segments::{self, Recovered};
use super::snapshot::{self, Loaded, SnapshotFile};
use super::snapshot_marker::{self, SnapshotId};

pub struct Recovery {
    /// Contains all transactions on disk.
    pub data_tree: DataTree,
    pub log: Recovered,
    /// The last transaction in the snapshot that recovery began with.
    pub snapshot: Zxid,
    /// That snapshot, if there was one.
    pub begun: Option<SnapshotId>,
    /// Files that the state depends on until there is a later snapshot, and that operators may delete because they know
    /// the names, such as Apache's logs.
    pub borrowed: Vec<PathBuf>,
    /// The newest transactions, if they were requested.
    pub history: Option<History>,
    /// The newest changes, for persistent watches.
    pub recent: RecentChanges,
    /// See [`Replay::differs_since`].
    pub differs_since: Option<Zxid>,
    pub took: RecoveryTimes,
}

impl Recovery {
    /// What the upkeep of the files has to know. Takes the segments with transactions out of the log.
    pub fn take_found(&mut self) -> RecoveredFiles {
        let Recovered { filled, spares, end, .. } = &mut self.log;
        let last = spares.last().map(|spare| spare.sequence).or(filled.last().map(|segment| segment.sequence));
        RecoveredFiles {
            next_sequence: last.unwrap_or(0) + 1,
            filled: std::mem::take(filled),
            end: end.zxid,
            last: self.data_tree.tree().zxid(),
            snapshot: (self.snapshot > Zxid::ZERO).then_some(self.snapshot),
            snapshot_bytes: 0,
            replayed: self.took.txns,
        }
    }
}

/// Durations of the recovery.
#[derive(Clone, Copy, Default, Debug)]
pub struct RecoveryTimes {
    pub all: Duration,
    pub snapshot: Duration,
    pub logs: Duration,
    /// Number of transactions from the logs.
    pub txns: u64,
}

#[derive(Clone, Copy, Default, Debug)]
pub struct Options {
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

/// Recovers the state. First finishes changes to the directory that a crash has interrupted.
pub fn recover(dirs: &DataDirs, options: &Options) -> Result<Recovery, StorageError> {
    let begin = Instant::now();
    let Options { trust_empty, until, keep_history, ignores_digests, reads_before_snapshot } = *options;
    replace::finish(dirs)?;
    choose_history(dirs)?.inspect(|warning| tracing::warn!("{warning}"));
    settle_logs(&dirs.log)?;
    let snapshot_begin = Instant::now();
    let loaded = thread::scope(|scope| {
        // Requests the log from the disk while the processor works on the snapshot.
        scope.spawn(|| ask_for_log(dirs));
        snapshot::load_newest(&dirs.snapshots, until)
    })?;
    let snapshot_took = snapshot_begin.elapsed();
    let apache_logs = apache_log::list(&dirs.log)?;
    if loaded.is_none() && !trust_empty {
        missing_files::check_log_alone(dirs)?;
    }
    let mut borrowed = Vec::new();
    let loaded = match loaded {
        Some(loaded) if is_without_log(&loaded, &dirs.log)? => {
            borrowed.push(loaded.path.clone());
            Some(at_its_word(loaded, trust_empty)?)
        }
        loaded => loaded,
    };
    let fuzzy = loaded.as_ref().and_then(|loaded| Some((loaded.last_recorded?, loaded.path.clone())));
    let begun = loaded.as_ref().map(|loaded| (loaded.path.clone(), SnapshotId::of(loaded.data_tree.tree())));
    let mut data_tree = loaded.map_or_else(DataTree::new, |loaded| loaded.data_tree);
    let from = data_tree.tree().zxid();
    let recent = match reads_before_snapshot {
        true => recent_changes::before(&mut data_tree, &dirs.log),
        false => RecentChanges::new(from),
    };
    let mut replay = Replay::new(data_tree, keep_history.map(|limits| History::new(from, limits)), until);
    (replay.ignores_digests, replay.recent) = (ignores_digests, Some(recent));
    let logs_begin = Instant::now();
    let replayed = interleaved_logs::replay(dirs, &mut replay);
    let log_goes_on = match &replayed {
        Ok(replayed) => replayed.applied > replayed.apache.applied,
        Err(StorageError::Missing { path, .. }) if apache_log::is_log(path) => false,
        Err(error) => error.is_corruption(),
    };
    if let Some((path, begun)) = begun.as_ref().filter(|_| log_goes_on && !trust_empty) {
        snapshot_marker::check(dirs, path, *begun)?;
    }
    let Replayed { apache, native: log, applied } = replayed.map_err(|error| remedy::advise(error, dirs))?;
    if apache.applied > 0 {
        borrowed.extend(apache_log::later_than(&dirs.log, from)?.into_iter().map(|log| log.path));
    }
    if let Some(tail) = apache.torn_tail {
        tracing::warn!("Apache's log ends with an incomplete transaction, which is ignored: {tail:?}");
    }
    let Replay { mut data_tree, history, recent, differs_since, .. } = replay;
    let mut recent = recent.expect("it was set above");
    // The replay skips changes that a snapshot of Apache's already contains.
    fuzzy.iter().filter(|(last, _)| *last > from).for_each(|(last, _)| recent.distrust(*last));
    data_tree.forget_digests();
    let logs = logs_begin.elapsed();
    if let Some((path, byte, zxid)) = &log.torn {
        tracing::warn!(
            "{} ends with an incomplete transaction, {zxid} at byte {byte}. The server stopped while it was written, so it was \
             never acknowledged, and is ignored",
            path.display()
        );
    }
    let zxid = data_tree.tree().zxid();
    if let Some(path) = log.gap_at_end(&dirs.log) {
        tracing::warn!(
            "{} is missing: if it was the current segment, the writes after {zxid} are lost. To get them back, stop the \
             server before a client connects, and put the file back",
            path.display()
        );
    }
    if let Some((last, path)) = fuzzy.filter(|(last, _)| *last > zxid && !trust_empty) {
        return Err(unreached(path, last, zxid));
    }
    if begun.is_none() && log.applied > 0 {
        tracing::warn!(
            "There is no snapshot in {}: all data came from ringkeeper's own log, {}*. If you removed the snapshots to start \
             without data, stop the server and remove those files too",
            dirs.snapshots.display(),
            dirs.log.join(SEGMENT).display()
        );
    } else if from > Zxid::ZERO && apache_logs.is_empty() && log.filled.is_empty() && log.spares.is_empty() {
        tracing::warn!(
            "There is no log in {}: writes after the snapshot at {from}, if there were any, are missing",
            dirs.log.display()
        );
    }
    let took = RecoveryTimes { all: begin.elapsed(), snapshot: snapshot_took, logs, txns: applied };
    tracing::info!(
        "Snapshot loaded in {} ms, highest zxid is {zxid}, digest is {}; {applied} transactions after {from} came from the log",
        took.all.as_millis(),
        data_tree.tree().digest(),
    );
    let begun = begun.map(|(_, begun)| begun);
    Ok(Recovery { data_tree, log, snapshot: from, begun, borrowed, history, recent, differs_since, took })
}

/// Whether a snapshot contains later transactions than its name says, and no log has them. It was renamed, or Apache
/// took it during writes and only this file was copied.
fn is_without_log(loaded: &Loaded, log_dir: &Path) -> Result<bool, StorageError> {
    if loaded.last_recorded.is_none_or(|last| last <= loaded.zxid) {
        return Ok(false);
    }
    let has_apache = apache_history::History::open(log_dir, loaded.zxid)?.next().is_some();
    let has_native = segments::first_link(log_dir)?.is_some_and(|(_, link)| link.zxid <= loaded.zxid);
    Ok(!has_apache && !has_native)
}

/// Loads such a snapshot as the state after its last recorded transaction, if the digest confirms that. With `trust`,
/// accepts it in any case.
fn at_its_word(loaded: Loaded, trust: bool) -> Result<Loaded, StorageError> {
    let Loaded { data_tree, zxid, last_recorded, path, bytes, .. } = loaded;
    // Frees the memory before loading it again.
    drop(data_tree);
    let compression = snapshot::of_name(&path).map_or(Compression::None, |(_, compression)| compression);
    let named = SnapshotFile { zxid, path, bytes, compression };
    let last = last_recorded.unwrap_or(zxid);
    match snapshot::load(&SnapshotFile { zxid: last, ..named.clone() }) {
        Ok(loaded) => {
            tracing::warn!("{} contains the state after {last}, which is not its name", named.path.display());
            Ok(loaded)
        }
        Err(error) if error.is_corruption() && trust => {
            tracing::warn!(
                "{} may contain parts of transactions up to {last}, because their log is missing",
                named.path.display()
            );
            snapshot::load(&named)
        }
        Err(error) if error.is_corruption() => Err(unreached(named.path, last, zxid)),
        Err(error) => Err(error),
    }
}

fn unreached(path: PathBuf, last: Zxid, end: Zxid) -> StorageError {
    StorageError::Corrupt {
        path,
        offset: 0,
        what: format!("the snapshot contains changes up to {last}, but the log ends at {end}"),
        remedy: "Restore the missing log files, or move this snapshot away to start from the previous one. If neither exists, \
                 set snapshot.trust.empty=true for one start, which accepts it as it is"
            .to_owned(),
    }
}

/// Requests the log after the newest snapshot from the disk. Ignores errors, which the recovery reports.
fn ask_for_log(dirs: &DataDirs) {
    let Ok(snapshots) = snapshot::list_by_name(&dirs.snapshots) else { return };
    let newest = snapshots.first().map_or(Zxid::ZERO, |snapshot| snapshot.zxid);
    let _ = segments::ask_for(&dirs.log, newest);
}

/// Makes the logs and their names durable before they are read, because the server serves their transactions and
/// continues the log after them.
fn settle_logs(log_dir: &Path) -> Result<(), StorageError> {
    // Apache begins a new file before it has flushed the last one.
    let apache = apache_log::list(log_dir)?.into_iter().rev().take(2).map(|log| log.path);
    for path in segments::last_used(log_dir)?.into_iter().chain(apache) {
        files::settle(&path).map_err(StorageError::io("fsync", &path))?;
    }
    segments::sync_dir(log_dir)
}

/// If an Apache server and this one have logged different transactions, keeps only the newer history. Returns the
/// warning for that.
fn choose_history(dirs: &DataDirs) -> Result<Option<String>, StorageError> {
    let received = dropped_tail::snapshot_of_idle_leader(dirs)?;
    let Some(logs) = Logs::list(&dirs.log, received.is_some())? else { return Ok(None) };
    let dir = dirs.log.display();
    if let Some(fork @ Fork { first, apache, native, newer }) = fork::find(&logs)? {
        return Ok(Some(format!(
            "There are two histories in {dir}, which differ from {first} on: Apache's log goes on to {apache}, ringkeeper's to \
             {native}. This server uses the newer one, {newer}, and keeps the files of the other in {}",
            fork::resolve(&fork, dirs)?
        )));
    }
    let Some(tail @ DroppedTail { first, last, .. }) = dropped_tail::find(&logs, received, dirs)? else {
        return Ok(None);
    };
    Ok(Some(format!(
        "There may be two histories in {dir}, which differ from {first} on: Apache's server has started without prepare-apache, \
         and its files lack ringkeeper's transactions up to {last}. This server uses Apache's data, and keeps those \
         transactions in {}",
        dropped_tail::keep(&tail, dirs)?
    )))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use ringkeeper_core::jute::Write as _;
    use ringkeeper_core::proto::txn::{LoggedTxn, Txn, TxnHeader};
    use ringkeeper_core::tree::snapshot_format::{Encoder, Framing, SnapshotSource};
    use ringkeeper_core::types::{SessionId, WallMs};
    use ringkeeper_testkit::TempDir;

    use super::*;
    use crate::convert::{ApacheLogWriter, NativeLogWriter};
    use crate::testing::{create, directory_of};

    fn up_to(until: Option<i64>) -> Options {
        Options { until: until.map(Zxid), ..Options::default() }
    }

    /// The leader requests a cut of the log, but the server has a later snapshot.
    #[test]
    fn h10_h10b_truncated_transactions_do_not_come_back() {
        let dir = directory_of("recovery-cut", 1..=120, &[50, 100, 110]);
        for (until, snapshot) in [(None, 110), (Some(105), 100), (Some(100), 100), (Some(99), 50)] {
            let recovery = recover(&DataDirs::same(dir.path()), &up_to(until)).unwrap();
            let (last, tree) = (until.unwrap_or(120), recovery.data_tree.tree());
            assert_eq!((tree.zxid().0, recovery.snapshot.0), (last, snapshot));
            assert!(tree.get(&format!("/n{last}")).is_some() && tree.get(&format!("/n{}", last + 1)).is_none());
        }
        assert!(recover(&DataDirs::same(dir.path()), &up_to(Some(7))).is_err(), "there is no snapshot to go back to");
        let cut = recover(&DataDirs::same(dir.path()), &up_to(Some(105))).unwrap().data_tree;
        replace::replace(&DataDirs::same(dir.path()), &SnapshotSource::of(&cut, true), Compression::None).unwrap();
        assert_eq!(dir.names(), ["snapshot.69"], "the state after 105, and no other file");
        assert_eq!(recover(&DataDirs::same(dir.path()), &up_to(None)).unwrap().data_tree.tree().zxid(), Zxid(105));
    }

    /// A directory that contains only the state after transaction 20, in the file `name`.
    fn snapshot_alone(test: &str, name: &str) -> TempDir {
        let dir = directory_of(test, 1..=20, &[20]);
        for (_, path) in segments::list(dir.path()).unwrap() {
            fs::remove_file(path).unwrap();
        }
        fs::rename(dir.path().join("snapshot.14"), dir.path().join(name)).unwrap();
        dir
    }

    /// Scripts restore backups as `snapshot.0`.
    #[test]
    fn a_renamed_snapshot_counts_as_the_state_that_it_contains() {
        let dir = snapshot_alone("recovery-renamed", "snapshot.0");
        let recovery = recover(&DataDirs::same(dir.path()), &up_to(None)).unwrap();
        assert_eq!((recovery.data_tree.tree().zxid(), recovery.snapshot), (Zxid(20), Zxid(20)));
        assert_eq!(recovery.borrowed, [dir.path().join("snapshot.0")], "a new snapshot must replace it soon");
        // A log that continues after it does not change that.
        let mut log = NativeLogWriter::new(dir.path(), 1, segments::file_bytes(0), || 7);
        let header = TxnHeader { session: SessionId(1), cxid: 0, zxid: Zxid(21), time: WallMs(1) };
        let mut payload = Vec::new();
        LoggedTxn::encode_parts(&mut payload, &header, &Txn::CreateSession { timeout_ms: 1 }, None);
        log.append(Zxid(21), &payload).unwrap();
        log.finish().unwrap();
        assert_eq!(recover(&DataDirs::same(dir.path()), &up_to(None)).unwrap().data_tree.tree().zxid(), Zxid(21));
    }

    /// ZooKeeper 3.4 has no snapshot until it has logged many transactions. Later releases always have one.
    #[test]
    fn a_log_of_zookeeper_3_4_needs_no_snapshot() {
        for (first, digest, is_enough) in
            [(1, None, true), (1 << 32 | 1, None, true), (2, None, false), (1, Some(7), false)]
        {
            let dir = TempDir::named("recovery-3.4");
            let mut log = ApacheLogWriter::create(dir.path(), Zxid(first)).unwrap();
            for zxid in first..first + 5 {
                let (header, txn) = create(zxid);
                let mut payload = Vec::new();
                LoggedTxn::encode_parts(&mut payload, &header, &txn, digest);
                log.append(Zxid(zxid), &payload).unwrap();
            }
            log.finish().unwrap();
            let recovered = recover(&DataDirs::same(dir.path()), &up_to(None));
            assert_eq!(recovered.is_ok(), is_enough, "{first:x} {digest:?}");
            let last = recovered.map_or(first + 4, |recovery| recovery.data_tree.tree().zxid().0);
            assert_eq!(last, first + 4);
        }
    }

    /// Apache's server took it during writes, so it is not a consistent state.
    #[test]
    fn a_snapshot_without_its_log_needs_trust_empty() {
        let dir = snapshot_alone("recovery-unreached", "snapshot.14");
        let path = dir.path().join("snapshot.14");
        let data_tree = snapshot::load(&snapshot::list(dir.path()).unwrap()[0]).unwrap().data_tree;
        let (mut bytes, mut chunk) = (Vec::new(), Vec::new());
        let source = SnapshotSource::of(&data_tree, false);
        let mut encoder = Encoder::new(&source, Framing::File);
        while encoder.next_chunk(&mut chunk) {
            bytes.extend_from_slice(&chunk);
        }
        bytes.put_long(22);
        bytes.put_int(2);
        bytes.put_long(0x1234);
        bytes.put_long(simd_adler32::adler32(&&bytes[..]).into());
        bytes.put_string("/");
        fs::write(&path, bytes).unwrap();
        let error = recover(&DataDirs::same(dir.path()), &up_to(None)).err().expect("its log is missing").to_string();
        assert!(error.contains("contains changes up to 0x16, but the log ends at 0x14"), "{error}");
        let trusting = Options { trust_empty: true, ..Options::default() };
        let recovery = recover(&DataDirs::same(dir.path()), &trusting).unwrap();
        assert_eq!((recovery.data_tree.tree().zxid(), recovery.borrowed), (Zxid(20), vec![path]));
    }

    /// The previous process may have crashed between a write and its flush.
    #[test]
    fn the_log_is_made_durable_before_it_is_read() {
        use std::cell::RefCell;
        use std::rc::Rc;

        let dir = directory_of("recovery-settle", 1..=120, &[50]);
        let synced = Rc::new(RefCell::new(Vec::new()));
        let seen = Rc::clone(&synced);
        let observer = move |step: files::Step<'_>| {
            if let files::Step::Sync(path) = step {
                seen.borrow_mut().push(path.to_owned());
            }
            Ok(())
        };
        files::observe(Box::new(observer), || recover(&DataDirs::same(dir.path()), &up_to(None))).unwrap();
        assert_eq!(*synced.borrow(), [segments::last_used(dir.path()).unwrap().expect("it was written to")]);
    }

    /// The leader requests a cut at a transaction that is not here, so the last transaction found is another one.
    #[test]
    fn h9_a_cut_at_a_missing_transaction_ends_before_it() {
        let second = 2 << 32;
        let dir = directory_of("recovery-inexact", (1..=5).chain(second + 1..=second + 3), &[]);
        for (until, found) in [(9, 5), (second, 5), (second + 2, second + 2), (second + 9, second + 3)] {
            let recovery = recover(&DataDirs::same(dir.path()), &up_to(Some(until))).unwrap();
            assert_eq!(recovery.data_tree.tree().zxid(), Zxid(found), "cut at {:x}", until);
        }
    }
}
