//! For a learner's catch-up, reads the transactions that it lacks from the log on disk: in order and without gaps, from
//! the learner's last transaction to a committed and durable one.
//!
//! Each record is checked as in recovery: its checksum, the checksum of the previous record, and the links between
//! segments. Only a part of the log is in memory. Meanwhile, the server may write after the part that is read, and add
//! segments.
//!
//! All functions here block, so they run on a helper thread. Source: `ZKDatabase.getProposalsFromTxnLog`.

use std::path::{Path, PathBuf};

use ringkeeper_common::terminal::shell_word;
use ringkeeper_core::planted::{self, Bug};
use ringkeeper_core::proto::quorum;
use ringkeeper_core::types::Zxid;

use crate::error::StorageError;
use crate::fs::files;
use crate::log::segments;
use crate::readers::{Entry, NativeReader};

/// The length of a piece. The last transaction may exceed it.
pub const PIECE_BYTES: usize = 256 << 10;

pub struct CatchUp {
    reader: NativeReader,
    path: PathBuf,
    sequence: u64,
    /// An entry that was read and not returned yet.
    next: Option<Entry>,
    /// The last transaction that was skipped or returned.
    last: Zxid,
    /// The last transaction to return.
    through: Zxid,
}

impl CatchUp {
    /// Finds `after` in the log of a directory: the record of that transaction, or a segment that continues after it.
    ///
    /// Errors: `Corrupt` if `after` is not there, or if the log before it cannot be read, and `Io`.
    pub fn open(dir: &Path, after: Zxid, through: Zxid) -> Result<CatchUp, StorageError> {
        // Segments that no snapshot needs may be renamed at any time, but those are not needed here either.
        let begins = |(sequence, path): &(u64, PathBuf)| {
            segments::link_of(*sequence, path).ok().flatten().is_some_and(|link| link.zxid <= after)
        };
        let Some((sequence, path)) = segments::list(dir)?.into_iter().rev().find(begins) else {
            return Err(corrupt(dir, 0, format!("no segment has the transactions after {after}")));
        };
        let mut reader = NativeReader::open(&path)?;
        let next = reader.next_written()?;
        let mut last = reader.previous().map_or(Zxid::ZERO, |link| link.zxid);
        // The transactions before the first one are in Apache's log, if its server ran here meanwhile.
        let before = next.as_ref().map_or(last, |first| Zxid(first.zxid.0.saturating_sub(1)));
        if before.counter() > 0 && (last..=after).contains(&before) {
            last = before;
        }
        let mut found = CatchUp { reader, path, sequence, next, last, through };
        while found.last < after {
            let entry = found.read()?;
            if entry.zxid > after {
                found.next = Some(entry);
                break;
            }
            found.last = entry.zxid;
        }
        let mut is_in_log = found.last == after;
        if planted::is(Bug::StoredDiffUnchecked) {
            is_in_log = true;
        }
        if !is_in_log {
            let what = format!("{after} is not in the log, although {} and a later one are", found.last);
            return Err(found.corrupt(what));
        }
        if planted::is(Bug::StoredDiffBeginsLate) {
            found.last = found.read()?.zxid;
        }
        Ok(found)
    }

    /// Appends the next transactions to `packets`, each as PROPOSAL and COMMIT, until the piece is full. Returns
    /// whether there are more.
    ///
    /// Errors: `Corrupt` if the next transaction is missing or incomplete, and `Io`. Transactions appended before are
    /// valid.
    pub fn next_piece(&mut self, packets: &mut Vec<u8>) -> Result<bool, StorageError> {
        while packets.len() < PIECE_BYTES
            && let Some(entry) = self.next_entry()?
        {
            quorum::put_committed(packets, entry.zxid, &entry.payload);
        }
        if self.last == self.through {
            self.reader.evict_from_page_cache();
        }
        Ok(self.last < self.through)
    }

    /// The next transaction, or `None` after the last one. Errors: as [`CatchUp::next_piece`].
    pub fn next_entry(&mut self) -> Result<Option<Entry>, StorageError> {
        if self.last >= self.through {
            return Ok(None);
        }
        let entry = self.read()?;
        if entry.zxid > self.through {
            return Err(self.corrupt(format!("{} is not in the log, but {} is", self.through, entry.zxid)));
        }
        self.last = entry.zxid;
        Ok(Some(entry))
    }

    /// The next transaction, from the next segment after the end of this one.
    fn read(&mut self) -> Result<Entry, StorageError> {
        loop {
            let entry = match self.next.take() {
                None => self.reader.next_written()?,
                entry => entry,
            };
            match entry {
                Some(entry) if entry.zxid.follows(self.last) => return Ok(entry),
                Some(entry) => return Err(self.corrupt(format!("{} comes after {}", entry.zxid, self.last))),
                None => self.begin_next_segment()?,
            }
        }
    }

    fn begin_next_segment(&mut self) -> Result<(), StorageError> {
        let end = self.reader.end();
        self.reader.evict_from_page_cache();
        // A segment that was skipped, because it was too small for a record, has no link.
        let is_next = |(sequence, path): &(u64, PathBuf)| {
            *sequence > self.sequence && segments::link_of(*sequence, path).is_ok_and(|link| link.is_some())
        };
        let Some((sequence, path)) = segments::list(files::parent(&self.path))?.into_iter().find(is_next) else {
            return Err(self.corrupt(format!("nothing after {} can be read", self.last)));
        };
        let mut reader = NativeReader::open(&path)?;
        self.next = reader.next_written()?;
        if reader.previous() != Some(end) {
            return Err(self.corrupt(format!("after {}, segment {sequence:x} does not continue the log", self.last)));
        }
        self.reader = reader;
        self.path = path;
        self.sequence = sequence;
        Ok(())
    }

    fn corrupt(&self, what: String) -> StorageError {
        corrupt(&self.path, self.reader.end().end, what)
    }
}

fn corrupt(path: &Path, offset: u64, what: String) -> StorageError {
    let file = path.to_string_lossy();
    let remedy =
        format!("Check it with `ringkeeper-log verify {}`. Learners get a snapshot instead", shell_word(&file));
    StorageError::Corrupt { path: path.to_owned(), offset, what, remedy }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use bytes::BytesMut;
    use ringkeeper_core::proto::quorum::{Packet, PacketKind};
    use ringkeeper_testkit::TempDir;

    use super::*;
    use crate::testing::{continue_log, directory_of, payload};

    const EPOCH: i64 = 1 << 32;

    /// The zxids that a learner gets, and the number of pieces.
    fn sent(dir: &TempDir, after: i64, through: i64) -> Result<(Vec<i64>, usize), String> {
        let mut catch_up = CatchUp::open(dir.path(), Zxid(after), Zxid(through)).map_err(|error| error.to_string())?;
        let mut zxids = Vec::new();
        let mut pieces = 0;
        let mut more = true;
        while more {
            let mut packets = Vec::new();
            more = catch_up.next_piece(&mut packets).map_err(|error| format!("{error} after {zxids:?}"))?;
            assert!(packets.len() < PIECE_BYTES + 8192, "{} bytes", packets.len());
            let mut packets = BytesMut::from(&packets[..]);
            while let Some(proposal) = Packet::parse(&mut packets, 1 << 20).unwrap() {
                let commit = Packet::parse(&mut packets, 1 << 20).unwrap().expect("each is committed");
                assert_eq!((proposal.kind, commit.kind), (PacketKind::Proposal, PacketKind::Commit));
                assert_eq!(proposal.zxid, commit.zxid);
                let payload = proposal.data.expect("a transaction");
                let logged = ringkeeper_core::proto::txn::LoggedTxn::decode(&payload).unwrap();
                assert_eq!(logged.header.zxid, proposal.zxid);
                zxids.push(proposal.zxid.0);
            }
            pieces += 1;
        }
        Ok((zxids, pieces))
    }

    /// 300 transactions in about ten segments, read from every position.
    #[test]
    fn a_learner_gets_exactly_the_transactions_after_its_last() {
        let dir = directory_of("catch-up", 1..=300, &[]);
        assert!(segments::list(dir.path()).unwrap().len() > 5);
        for after in 0..300 {
            for through in [after + 1, 300] {
                let (zxids, _) = sent(&dir, after, through).unwrap();
                assert!(zxids.iter().copied().eq(after + 1..=through), "after {after}: {zxids:?}");
            }
        }
        let error = sent(&dir, 100, 301).unwrap_err();
        assert!(error.contains("nothing after 0x12c can be read"), "{error}");
    }

    /// The transactions between the two parts are in Apache's log.
    #[test]
    fn a_learner_may_have_the_last_transaction_of_apaches_log() {
        for (test, first) in [("same", 151), ("next", EPOCH + 51)] {
            let dir = directory_of(&format!("catch-up-turns-{test}"), 1..=100, &[]);
            let end = first + 99;
            continue_log(dir.path(), (first..=end).map(|zxid| (Zxid(zxid), payload(zxid))));
            for after in [first - 1, first, first + 50] {
                let (zxids, _) = sent(&dir, after, end).unwrap();
                assert!(
                    zxids.iter().copied().eq((first..=end).filter(|zxid| *zxid > after)),
                    "{test}, after {after:x}"
                );
            }
            assert!(sent(&dir, 100, end).unwrap_err().contains("comes after 0x64"), "{test}");
        }
    }

    #[test]
    fn nothing_is_sent_after_a_transaction_that_is_not_in_the_log() {
        let all: Vec<i64> = (1..=100).chain(EPOCH + 1..=EPOCH + 100).chain(3 * EPOCH + 1..=3 * EPOCH + 100).collect();
        let dir = directory_of("catch-up-epochs", all.iter().copied(), &[]);
        let end = 3 * EPOCH + 100;
        for after in [1, 100, EPOCH + 1, EPOCH + 100, 3 * EPOCH + 1] {
            let (zxids, _) = sent(&dir, after, end).unwrap();
            assert!(zxids.iter().eq(all.iter().filter(|zxid| **zxid > after)), "after {after:x}: {zxids:x?}");
        }
        for after in [101, EPOCH, EPOCH + 101, 2 * EPOCH + 1, 3 * EPOCH] {
            let error = sent(&dir, after, end).unwrap_err();
            assert!(error.contains("is not in the log, although"), "after {after:x}: {error}");
        }
        let error = sent(&dir, EPOCH + 5, 2 * EPOCH + 7).unwrap_err();
        assert!(error.contains("0x200000007 is not in the log"), "{error}");
        assert!(sent(&dir, end + 1, end + 2).is_err());
    }

    /// No transaction after the damage is sent; those before it may be.
    #[test]
    fn nothing_is_sent_after_corruption() {
        let dir = directory_of("catch-up-damage", 1..=300, &[]);
        let (_, path) = segments::list(dir.path()).unwrap().swap_remove(3);
        let whole = fs::read(&path).unwrap();
        let mut broken = 0;
        for at in (0..whole.len()).step_by(61).filter(|at| whole[*at] != 0) {
            let mut corrupted = whole.clone();
            corrupted[at] ^= 4;
            fs::write(&path, &corrupted).unwrap();
            match sent(&dir, 1, 300) {
                Ok((zxids, _)) => assert!(zxids.into_iter().eq(2..=300), "byte {at}"),
                Err(error) => {
                    broken += 1;
                    assert!(error.contains("ringlog."), "{error}");
                }
            }
        }
        assert!(broken > 20, "{broken} times");
        fs::remove_file(&path).unwrap();
        assert!(sent(&dir, 1, 300).unwrap_err().contains("does not continue the log"));
        for (sequence, path) in segments::list(dir.path()).unwrap() {
            if sequence < 3 {
                fs::remove_file(path).unwrap();
            }
        }
        assert!(sent(&dir, 1, 300).unwrap_err().contains("no segment has the transactions after 0x1"));
    }
}
