//! Reads the transaction log of an Apache server, when ringkeeper takes over its directory.
//!
//! Apache treats any incomplete record as the end of its file, and continues with the next file. So it starts without a
//! warning when transactions in the middle are missing. [`History`] instead returns transactions without gaps, or
//! reports the gap. Bytes that are not a complete record are a *break*, which is acceptable in two cases. Either the
//! very next transaction follows: an Apache server crashed while it wrote a record, and began a new file with another
//! transaction in its place. Or no record follows, and the bytes look like the beginning of one: it was being written
//! when the machine stopped (a torn write), and was not acknowledged.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use ringkeeper_core::proto::txn::LoggedTxn;
use ringkeeper_core::types::Zxid;
use tracing::{info, warn};

use crate::error::StorageError;
use crate::log::apache_log::{self, FILE_HEADER_BYTES, LogFile, MAGIC};
use crate::log::replay::{Continuity, Replay};
use crate::readers::{ApacheReader, Break, BreakKind, Entry, Item, Window};

/// A logged transaction.
#[derive(Clone, PartialEq, Debug)]
pub struct Record {
    /// Its original bytes, which can be decoded.
    payload: Bytes,
}

impl Record {
    pub fn logged(&self) -> LoggedTxn<'_> {
        LoggedTxn::decode(&self.payload).expect("it was decoded when it was read")
    }
}

/// The next step through a log.
enum Step {
    /// A file begins.
    File(LogFile),
    Txn(Record),
}

/// The transactions of a log directory after a given one, oldest first and without gaps.
///
/// An iterator that uses constant memory, and cannot be used after an error. The first transaction must be the one
/// after `after`, or the first of a later epoch. Missing transactions at the end of an epoch show only in the digests,
/// not in the log.
///
/// Errors: `Io`, and `Corrupt` as described in [the module](self).
pub struct History {
    files: VecDeque<LogFile>,
    current: Option<(LogFile, ApacheReader)>,
    last: Zxid,
    /// The first break since the last transaction, and its file.
    broken: Option<(PathBuf, Break)>,
    report: ReplayReport,
}

impl History {
    /// The transactions in `dir` after `after`.
    pub fn open(dir: &Path, after: Zxid) -> Result<History, StorageError> {
        let files = apache_log::later_than(dir, after)?.into();
        Ok(History { files, current: None, last: after, broken: None, report: ReplayReport::default() })
    }

    /// Continues after this transaction, because the ones up to it are in another log.
    fn go_on_after(&mut self, zxid: Zxid) {
        if zxid > self.last {
            (self.last, self.broken) = (zxid, None);
        }
    }

    fn step(&mut self) -> Result<Option<Step>, StorageError> {
        loop {
            let Some((file, reader)) = &mut self.current else {
                let Some(file) = self.files.pop_front() else { return self.end().map(|()| None) };
                info!("Reading transaction log {}", file.path.display());
                self.current = self.begin(&file.path)?.map(|reader| (file.clone(), reader));
                return Ok(Some(Step::File(file)));
            };
            match reader.read()? {
                // Transactions lost before this one would be older still, and are not needed.
                Item::Txn(entry) if entry.zxid <= self.last => {
                    self.broken = None;
                    self.report.skipped += 1;
                }
                Item::Txn(entry) => {
                    let file = file.clone();
                    return self.check(&file, entry).map(|record| Some(Step::Txn(record)));
                }
                Item::Break(found) => drop(self.broken.get_or_insert((file.path.clone(), found))),
                Item::End => self.current = None,
            }
        }
    }

    /// Opens a file. `None` if it ends inside its header.
    fn begin(&mut self, path: &Path) -> Result<Option<ApacheReader>, StorageError> {
        let mut window = Window::open(path)?;
        // A new file may be empty, or contain only zeros.
        if !window.at(0, MAGIC.len())?.starts_with(MAGIC) && window.data_end()? >= MAGIC.len() as u64 {
            self.broken.get_or_insert((path.to_owned(), BreakKind::NotALog.at(0)));
        }
        let is_long = window.bytes() >= FILE_HEADER_BYTES as u64;
        is_long.then(|| ApacheReader::open(path)).transpose()
    }

    /// Checks the place of a record after the last one.
    fn check(&mut self, file: &LogFile, entry: Entry) -> Result<Record, StorageError> {
        let Entry { position, payload, .. } = entry;
        let LoggedTxn { header, .. } = LoggedTxn::decode(&payload)
            .map_err(|error| corrupt(&file.path, position, format!("the record is not a transaction: {error}")))?;
        let (last, zxid) = (self.last, header.zxid);
        // Apache's standalone server continues counting after the end of an epoch.
        let is_next = last.0 + 1 == zxid.0;
        if let (false, Some((path, broken))) = (is_next, self.broken.take()) {
            let what = format!("{}; the log ends here with {last} and continues with {zxid}", broken.what);
            return Err(corrupt(&path, broken.position, what));
        }
        let begins_epoch = zxid.epoch() > last.epoch() && zxid.counter() == 1;
        if !is_next && !begins_epoch {
            // Apache names a file after its first transaction.
            if position == FILE_HEADER_BYTES as u64 && file.zxid == zxid {
                let name = file.path.file_name().unwrap_or_default().display();
                let next = format!("{name} begins with {zxid}");
                return Err(apache_log::missing(&file.path, last, Zxid(zxid.0 - 1), &next));
            }
            let what = format!("{zxid} follows {last} here, so the transactions between them are missing");
            return Err(corrupt(&file.path, position, what));
        }
        self.last = zxid;
        Ok(Record { payload })
    }

    fn end(&mut self) -> Result<(), StorageError> {
        match self.broken.take() {
            None => Ok(()),
            Some((path, Break { position: offset, is_torn: true, .. })) => {
                // The first four words are Apache's.
                warn!("Last transaction was partial. Ignoring it, at byte {offset} of {}", path.display());
                self.report.is_torn = true;
                Ok(())
            }
            Some((path, broken)) => {
                let what = format!("{}; the last transaction before it is {}", broken.what, self.last);
                Err(corrupt(&path, broken.position, what))
            }
        }
    }
}

impl Iterator for History {
    type Item = Result<Record, StorageError>;

    fn next(&mut self) -> Option<Result<Record, StorageError>> {
        loop {
            match self.step().transpose()? {
                Ok(Step::File(_)) => {}
                Ok(Step::Txn(record)) => return Some(Ok(record)),
                Err(error) => return Some(Err(error)),
            }
        }
    }
}

/// The first transaction of a file, if it can be read.
pub(crate) fn first_of(path: &Path) -> Result<Option<Record>, StorageError> {
    let item = match ApacheReader::open(path) {
        Err(StorageError::Corrupt { .. }) => return Ok(None),
        reader => reader?.read()?,
    };
    let Item::Txn(Entry { payload, .. }) = item else { return Ok(None) };
    Ok(LoggedTxn::decode(&payload).is_ok().then(|| Record { payload: payload.clone() }))
}

fn corrupt(path: &Path, offset: u64, what: String) -> StorageError {
    StorageError::corrupt(path, offset, what, "A standalone server needs a backup of the directory, or a repair")
}

/// Result of [`replay`].
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ReplayReport {
    pub applied: u64,
    /// Number of skipped records: older than the start, or than an earlier record.
    pub skipped: u64,
    /// Whether the log ends with the beginning of a record, which was being written when the server stopped.
    pub is_torn: bool,
}

/// Applies the transactions in `dir` after those of `replay`. Before each file, calls `fill` to apply earlier
/// transactions from another log. After an error, the tree contains the transactions before the fault.
pub fn replay(
    dir: &Path,
    replay: &mut Replay<'_>,
    mut fill: impl FnMut(&mut Replay<'_>, &LogFile) -> Result<(), StorageError>,
) -> Result<ReplayReport, StorageError> {
    let mut history = History::open(dir, replay.last())?;
    while let Some(step) = history.step()? {
        let record = match step {
            Step::Txn(record) => record,
            Step::File(file) if replay.leaves_out(file.zxid) => break,
            Step::File(file) => {
                fill(replay, &file)?;
                replay.files.push(file.path);
                history.go_on_after(replay.last());
                continue;
            }
        };
        let (logged, last) = (record.logged(), replay.last());
        if replay.leaves_out(logged.header.zxid) {
            break;
        }
        if logged.header.zxid.epoch() > last.epoch().max(1) && replay.continuity == Continuity::Proven {
            replay.continuity = Continuity::NewEpoch(last);
        }
        replay.apply(&logged, &record.payload, &[])?;
        history.report.applied += 1;
    }
    // Mismatches before a match are normal if the snapshot was taken during writes.
    if let Continuity::Mismatch { since, .. } = replay.continuity {
        // Apache's words.
        warn!("Digests are not matching. Value is Zxid. Value:{}", since.0);
    }
    Ok(history.report)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use ringkeeper_core::proto::txn::{Txn, TxnHeader};
    use ringkeeper_core::types::{SessionId, WallMs};
    use ringkeeper_testkit::TempDir;

    use super::*;
    use crate::log::apache_log::RECORD_END;

    const EPOCH_2: i64 = 2 << 32;

    fn record(zxid: i64) -> Vec<u8> {
        let header = TxnHeader { session: SessionId(1), cxid: 2, zxid: Zxid(zxid), time: WallMs(3) };
        let mut payload = Vec::new();
        LoggedTxn::encode_parts(&mut payload, &header, &Txn::CreateSession { timeout_ms: 4 }, None);
        let mut record = i64::from(simd_adler32::adler32(&&payload[..])).to_be_bytes().to_vec();
        record.extend((payload.len() as i32).to_be_bytes());
        record.extend(payload);
        record.push(RECORD_END);
        record
    }

    /// Builds a log file from its records.
    #[derive(Clone)]
    struct Log(Vec<u8>);

    fn log(zxids: impl IntoIterator<Item = i64>) -> Log {
        let mut bytes = b"ZKLG\0\0\0\x02\0\0\0\0\0\0\0\0".to_vec();
        zxids.into_iter().for_each(|zxid| bytes.extend(record(zxid)));
        Log(bytes)
    }

    impl Log {
        fn without_the_last(mut self, bytes: usize) -> Log {
            self.0.truncate(self.0.len() - bytes);
            self
        }

        fn padded(mut self) -> Log {
            self.0.resize(self.0.len() + 20_000, 0);
            self
        }

        fn then(mut self, bytes: &[u8]) -> Log {
            self.0.extend(bytes);
            self
        }
    }

    /// Reads a directory with these files from `after` on. Returns all zxids in hex, with a `+` for an incomplete
    /// record at the end, or the place and the description of the damage.
    fn read(test: &str, after: i64, files: &[(i64, Log)]) -> String {
        let dir = TempDir::named(&format!("apache-log-{test}"));
        for (zxid, log) in files {
            fs::write(dir.path().join(format!("log.{zxid:x}")), &log.0).unwrap();
        }
        let mut history = History::open(dir.path(), Zxid(after)).unwrap();
        let mut zxids = Vec::new();
        for record in &mut history {
            match record {
                Ok(record) => zxids.push(format!("{:x}", record.logged().header.zxid.0)),
                Err(StorageError::Corrupt { path, offset, what, .. }) => {
                    return format!("{} at {offset}: {what}", path.file_name().unwrap().display());
                }
                Err(StorageError::Missing { path, what, .. }) => {
                    return format!("{} is missing: {what}", path.file_name().unwrap().display());
                }
                Err(error) => panic!("{error}"),
            }
        }
        if history.report.is_torn {
            zxids.push("+".to_owned());
        }
        zxids.join(" ")
    }

    #[test]
    fn transactions_after_the_snapshot_are_read_from_where_they_begin() {
        let files = [(1, log(1..=3)), (4, log(4..=6).padded()), (7, log(7..=8).padded())];
        let read = |after| read("after", after, &files);
        assert_eq!(read(0), "1 2 3 4 5 6 7 8");
        assert_eq!(read(3), "4 5 6 7 8");
        assert_eq!(read(5), "6 7 8");
        assert_eq!(read(8), "");
        assert_eq!(read(9), "");
    }

    #[test]
    fn a_file_whose_transactions_are_all_in_the_snapshot_is_not_read() {
        let dir = TempDir::named("apache-log-skip");
        for (zxid, log) in [(1, log(1..=3)), (4, log(4..=6))] {
            fs::write(dir.path().join(format!("log.{zxid:x}")), &log.0).unwrap();
        }
        for (after, skipped) in [(2, 2), (3, 0), (5, 2), (6, 3)] {
            let mut history = History::open(dir.path(), Zxid(after)).unwrap();
            assert_eq!(history.by_ref().count() as i64, 6 - after);
            assert_eq!(history.report.skipped, skipped, "after {after}");
        }
    }

    /// The server keeps the newest transactions for learners, and they must not keep whole files in memory.
    #[test]
    fn a_record_shares_its_memory_with_no_other() {
        let dir = TempDir::named("apache-log-memory");
        fs::write(dir.path().join("log.1"), log(1..=3).padded().0).unwrap();
        let records: Vec<Record> = History::open(dir.path(), Zxid::ZERO).unwrap().map(Result::unwrap).collect();
        assert!(records.len() == 3 && records.iter().all(|record| record.payload.is_unique()));
    }

    #[test]
    fn a_directory_without_logs_has_no_history() {
        assert_eq!(read("none", 7, &[]), "");
    }

    #[test]
    fn missing_transactions_are_reported() {
        let gap = read("gap-file", 0, &[(1, log(1..=3)), (7, log(7..=8))]);
        assert_eq!(gap, "log.* is missing: transactions 0x4 to 0x6 are in no file here, and log.7 begins with 0x7.");
        let gap = read("gap-begin", 0, &[(1, log(1..=3)), (4, log([6]))]);
        assert_eq!(gap, "log.4 at 16: 0x6 follows 0x3 here, so the transactions between them are missing");
        let gap = read("gap-inside", 0, &[(1, log([1, 2, 4]))]);
        assert!(gap.starts_with("log.1 at 114: 0x4 follows 0x2 here"), "{gap}");
        let gap = read("gap-snapshot", 5, &[(0x20, log([0x20]))]);
        assert!(
            gap.starts_with("log.* is missing: transactions 0x6 to 0x1f are in no file here, and log.20 begins"),
            "{gap}"
        );
        let gap = read("gap-epoch", 5, &[(EPOCH_2 + 3, log([EPOCH_2 + 3]))]);
        assert!(gap.starts_with("log.* is missing: transactions 0x6 to 0x200000002 are in no file here"), "{gap}");
    }

    #[test]
    fn an_epoch_begins_with_its_first_transaction() {
        let later = log([EPOCH_2 + 1, EPOCH_2 + 2]);
        assert_eq!(read("epoch", 0, &[(1, log(1..=2)), (EPOCH_2 + 1, later)]), "1 2 200000001 200000002");
    }

    #[test]
    fn an_incomplete_record_is_cut_off_the_newest_file() {
        // The first 4 bytes of a record are zeros, so they are invisible.
        for cut in 1..record(3).len() - 4 {
            let torn = log(1..=3).without_the_last(cut);
            assert_eq!(read("torn", 0, &[(1, torn.clone())]), "1 2 +", "{cut} bytes cut");
            assert_eq!(read("torn", 0, &[(1, torn.padded())]), "1 2 +", "{cut} bytes zero");
        }
        assert_eq!(read("torn-new", 0, &[(1, log(1..=2)), (3, log([3]).without_the_last(9))]), "1 2 +");
        assert_eq!(read("torn-empty", 0, &[(1, log(1..=2)), (3, Log(Vec::new()))]), "1 2");
        assert_eq!(read("torn-header", 0, &[(1, log(1..=2)), (3, log([]).without_the_last(5))]), "1 2");
        assert_eq!(read("torn-zeros", 0, &[(1, log(1..=2)), (3, Log(Vec::new()).padded())]), "1 2");
    }

    #[test]
    fn an_incomplete_record_is_accepted_if_its_transaction_follows() {
        let torn = log(1..=3).without_the_last(20).padded();
        // The Apache server crashed, restarted, and gave zxid 3 to another transaction.
        assert_eq!(read("again", 0, &[(1, torn.clone()), (3, log(3..=4))]), "1 2 3 4");
        // The lost transaction is older than the snapshot.
        assert_eq!(read("again-old", 5, &[(1, torn.clone()), (5, log(5..=6))]), "6");
        // The lost transaction may have been the last of its epoch, or not.
        let lost = read("again-lost", 0, &[(1, torn.clone()), (EPOCH_2 + 1, log([EPOCH_2 + 1]))]);
        assert_eq!(
            lost,
            "log.1 at 114: an incomplete record begins here; the log ends here with 0x2 and continues with 0x200000001"
        );
        let lost = read("again-lost", 0, &[(1, torn), (4, log(4..=5))]);
        assert!(lost.starts_with("log.1 at 114: an incomplete record begins here;"), "{lost}");
    }

    #[test]
    fn corruption_in_the_middle_of_a_file_differs_from_its_end() {
        let corrupt = |change: fn(&mut [u8])| {
            let mut files = [(1, log(1..=4).padded())];
            // The third record.
            change(&mut files[0].1.0[114..]);
            read("middle", 0, &files)
        };
        let at = |what: &str| format!("log.1 at 114: {what}; the log ends here with 0x2 and continues with 0x4");
        assert_eq!(corrupt(|record| record[20] ^= 1), at("CRC check failed, the bytes of a record have changed"));
        assert_eq!(corrupt(|record| record[3] = 1), at("CRC check failed, the bytes of a record have changed"));
        assert_eq!(corrupt(|record| record[9] = 1), at("an incomplete record begins here"));
        assert_eq!(corrupt(|record| record[8] = 0x80), at("the length of a record cannot be -2147483612"));
        assert_eq!(corrupt(|record| record[..49].fill(0)), at("the length of a record cannot be 0"));
        assert_eq!(corrupt(|record| record[48] = 0), at("a record does not end with the byte that marks its end"));
    }

    #[test]
    fn corruption_to_the_last_record_differs_from_an_incomplete_one() {
        let corrupt = |at: usize, value: u8| {
            let mut files = [(1, log(1..=3).padded())];
            files[0].1.0[114 + at] = value;
            read("last", 0, &files)
        };
        for (at, value) in [(20, 1), (3, 1), (9, 1), (11, 35), (11, 37), (8, 0x80), (48, b'C')] {
            let what = corrupt(at, value);
            assert!(what.starts_with("log.1 at 114: ") && what.ends_with("before it is 0x2"), "{at}: {what}");
        }
    }

    #[test]
    fn records_that_overlap_are_read_once() {
        assert_eq!(read("overlap", 0, &[(1, log(1..=4)), (3, log(3..=6)), (5, log(5..=7))]), "1 2 3 4 5 6 7");
        let torn = log(1..=4).without_the_last(1);
        assert_eq!(read("overlap-torn", 0, &[(1, torn), (3, log(3..=6))]), "1 2 3 4 5 6");
    }

    #[test]
    fn another_file_is_corruption_only_if_transactions_are_missing() {
        let foreign = Log(b"something else altogether".to_vec());
        let what = read("foreign", 0, &[(1, log(1..=2)), (3, foreign.clone())]);
        assert!(what.starts_with("log.3 at 0: a transaction log begins with \"ZKLG\""), "{what}");
        assert_eq!(read("foreign-old", 5, &[(1, foreign), (6, log([6]))]), "6");
        let strange = log([1]).then(&{
            let mut record = record(2);
            record[12..16].fill(0xff);
            record
        });
        assert!(read("strange", 0, &[(1, strange)]).starts_with("log.1 at 65: CRC check failed"));
    }
}
