//! Apache's log, as a start reads it.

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
    for zxid in zxids {
        bytes.extend(record(zxid));
    }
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
/// record at the end, or the place and the description of the corruption.
fn read(test: &str, after: i64, files: &[(i64, Log)]) -> String {
    let dir = TempDir::named(&format!("apache-log-{test}"));
    for (zxid, log) in files {
        fs::write(dir.path().join(format!("log.{zxid:x}")), &log.0).unwrap();
    }
    let mut survey = Survey::new(Purpose::Start, Some(Zxid(after)));
    let mut zxids = Vec::new();
    let mut visit = |entry: &Entry, _: &LoggedTxn<'_>| {
        zxids.push(format!("{:x}", entry.zxid.0));
        Ok(Continue(()))
    };
    let files = apache_logs_after(dir.path(), Zxid(after)).unwrap();
    let read = files.iter().try_for_each(|file| survey.file(file, &mut visit).map(drop));
    let is_torn = survey.open.is_some();
    match read.and_then(|()| survey.finish()) {
        Err(StorageError::Corrupt { path, offset, what, .. }) => {
            return format!("{} at {offset}: {what}", path.file_name().unwrap().display());
        }
        Err(StorageError::Missing { path, what, .. }) => {
            return format!("{} is missing: {what}", path.file_name().unwrap().display());
        }
        result => result.unwrap(),
    }
    if is_torn {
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
    for (after, files) in [(2, 2), (3, 1), (5, 1), (6, 1)] {
        assert_eq!(apache_logs_after(dir.path(), Zxid(after)).unwrap().len(), files, "after {after}");
        assert_eq!(has_apache_log_after(dir.path(), Zxid(after)).unwrap(), after < 6);
    }
}

/// The server writes beyond the part that the reader has in memory.
#[test]
fn writes_during_the_reading_of_a_file_are_not_corruption() {
    let dir = TempDir::named("apache-log-written");
    let write = |last| fs::write(dir.path().join("log.1"), log(1..=last).then(&vec![0; 1 << 20]).0).unwrap();
    write(1);
    let mut survey = Survey::new(Purpose::Start, Some(Zxid::ZERO));
    let read = survey.file(&apache_logs_after(dir.path(), Zxid::ZERO).unwrap()[0], &mut |_, _| {
        write(5);
        Ok(Continue(()))
    });
    assert_eq!(read.unwrap().unwrap().transactions, 5);
}

#[test]
fn a_standalone_server_counts_beyond_the_end_of_an_epoch() {
    let files = [(EPOCH_2 - 1, log(EPOCH_2 - 1..=EPOCH_2 + 1))];
    assert_eq!(read("overflow", EPOCH_2 - 2, &files), "1ffffffff 200000000 200000001");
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
        "log.1 at 114: an incomplete record begins here; 0x2 comes before it and 0x200000001 after it: transactions are lost here"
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
    let at =
        |what: &str| format!("log.1 at 114: {what}; 0x2 comes before it and 0x4 after it: transactions are lost here");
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
        assert!(what.starts_with("log.1 at 114: "), "{at}: {what}");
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
