//! The writing side of the write-ahead log: puts transactions into records, records into segments, and the new parts of
//! segments into batches to flush.
//!
//! This module does no I/O. The driver provides prepared segments, writes each batch to its position, and reports when
//! it is durable.

use std::collections::VecDeque;
use std::time::Duration;

mod batch_limit;
mod checksum;
pub mod format;
pub mod group_commit;
mod overlap;
pub mod records;

pub use self::batch_limit::BYTES_MAX as BATCH_BYTES_MAX;
use self::batch_limit::BatchLimit;
use self::format::{BLOCK_BYTES, FIRST_RECORD, Kind, RecordPosition, SegmentLink};
use self::group_commit::{Batch, GroupCommit};
use self::overlap::Overlap;
use self::records::Allocate;
use crate::types::Zxid;

/// A prepared segment: its file is allocated, and its header is durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SpareSegment {
    pub sequence: u64,
    /// The salt in its header.
    pub salt: u64,
    pub bytes: u64,
}

pub struct Log {
    group: GroupCommit,
    batch_limit: BatchLimit,
    /// `None` if small flushes never overlap.
    overlap: Option<Overlap>,
    /// The segment for new records; `None` before the first transaction since the start.
    current: Option<Segment>,
    /// Prepared segments, ordered by number.
    spares: VecDeque<SpareSegment>,
    /// The end of the log at the start, and later of each filled segment.
    end: SegmentLink,
    filled: Vec<SealedSegment>,
    /// Whether a flush makes its batch durable.
    force_sync: bool,
}

/// A segment with transactions that accepts no more.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SealedSegment {
    pub sequence: u64,
    /// The transaction before its first one.
    pub before: Zxid,
    /// Its last transaction, or `before` if it has none.
    pub last: Zxid,
    pub bytes: u64,
}

struct Segment {
    spare: SpareSegment,
    /// Position of the next record: `end`, or the beginning of the next block.
    position: u64,
    /// End of the last record.
    end: u64,
    /// Checksum of the last record.
    crc: u32,
    zxid: Zxid,
    /// The segment is durable up to this position.
    durable: u64,
}

impl Log {
    /// A log that continues after `end`. It needs a prepared segment before the first record, because every start
    /// begins a new segment: nothing is ever written after an incomplete record.
    ///
    /// `flushes_max` limits the number of parallel flushes.
    pub fn new(end: SegmentLink, flushes_max: usize) -> Log {
        Log {
            group: GroupCommit::new(flushes_max),
            batch_limit: BatchLimit::default(),
            overlap: None,
            current: None,
            spares: VecDeque::new(),
            end,
            filled: Vec::new(),
            force_sync: true,
        }
    }

    /// Sets `forceSync`. Without it, a power failure can lose any flushed bytes. So records call nothing before them
    /// durable, and a start takes a gap for the end of the log, not for damage.
    pub fn with_force_sync(self, force_sync: bool) -> Log {
        Log { force_sync, ..self }
    }

    /// Sets whether small flushes may overlap on a slow disk. Each of those takes a block of the segment.
    pub fn with_overlap(self, overlaps: bool) -> Log {
        Log { overlap: overlaps.then(Overlap::default), ..self }
    }

    /// A log with the same settings that begins after `zxid`.
    pub fn restarted_after(&self, zxid: Zxid) -> Log {
        let end = SegmentLink { zxid, ..SegmentLink::default() };
        Log::new(end, self.group.flushes_max()).with_force_sync(self.force_sync).with_overlap(self.overlap.is_some())
    }

    /// The files were cut, and end here now. The next record begins a prepared segment. Returns the number of that.
    pub fn cut(&mut self, end: SegmentLink) -> Option<u64> {
        assert!(self.group.oldest_segment().is_none(), "only a durable log is cut");
        self.current = None;
        self.end = end;
        self.spares.front().map(|spare| spare.sequence)
    }

    /// Adds a prepared segment. Segments are used in this order.
    pub fn add_spare(&mut self, spare: SpareSegment) {
        assert!(
            self.last_segment().is_none_or(|last| last.sequence < spare.sequence),
            "segments are used in the order of their numbers"
        );
        self.spares.push_back(spare);
    }

    /// Puts the records of further batches into such memory.
    pub fn allocate_with(&mut self, allocate: Allocate) {
        self.group.allocate_with(allocate);
    }

    /// Number of prepared segments.
    pub fn spares(&self) -> usize {
        self.spares.len()
    }

    /// Number of the current segment.
    pub fn current_sequence(&self) -> Option<u64> {
        self.current.as_ref().map(|segment| segment.spare.sequence)
    }

    /// The last appended transaction, or the last one found at the start.
    pub fn last_zxid(&self) -> Zxid {
        self.current.as_ref().map_or(self.end.zxid, |segment| segment.zxid)
    }

    /// Whether [`Log::append`] can take a payload of this size now. If not, add a large enough segment first.
    #[inline]
    pub fn fits(&self, payload_bytes: usize) -> bool {
        self.current.as_ref().is_some_and(|segment| segment.fits(payload_bytes)) || self.fits_spare(payload_bytes)
    }

    #[cold]
    fn fits_spare(&self, payload_bytes: usize) -> bool {
        self.spares.front().is_some_and(|spare| format::segment_bytes_for(payload_bytes) <= spare.bytes)
    }

    /// Whether less than this fraction of the last segment is left after `bytes` more bytes. See [`Log::room`].
    pub fn is_nearly_full(&self, part: u64, bytes: usize) -> bool {
        self.last_segment().is_none_or(|last| self.room() < bytes as u64 + last.bytes / part)
    }

    /// The size of the last segment, prepared or current; 0 without one.
    pub fn last_segment_bytes(&self) -> u64 {
        self.last_segment().map_or(0, |last| last.bytes)
    }

    fn last_segment(&self) -> Option<&SpareSegment> {
        self.spares.back().or(self.current.as_ref().map(|segment| &segment.spare))
    }

    /// The bytes that fit into the log without another segment, however they are divided into records. Only the last
    /// segment counts, because a record that does not fit leaves the rest of an earlier one unused.
    pub fn room(&self) -> u64 {
        match (self.spares.back(), &self.current) {
            (Some(spare), _) => spare.bytes.saturating_sub(format::HEAD_BYTES as u64),
            (None, Some(segment)) => segment.spare.bytes.saturating_sub(segment.position),
            (None, None) => 0,
        }
    }

    /// Removes and returns a prepared segment that is too small for the next record, so that a larger one can follow.
    pub fn skip_spare(&mut self) -> Option<SpareSegment> {
        self.spares.pop_front()
    }

    /// Stops using these segments, because their files were deleted. The next record begins another one. Returns those
    /// that were prepared and not used yet.
    pub fn abandon(&mut self, deleted: &[u64]) -> Vec<u64> {
        let is_deleted = |spare: &SpareSegment| deleted.contains(&spare.sequence);
        if let Some(segment) = self.current.as_mut().filter(|segment| is_deleted(&segment.spare)) {
            // It counts as full.
            segment.spare.bytes = segment.position;
        }
        let unused = self.spares.iter().filter(|spare| is_deleted(spare)).map(|spare| spare.sequence).collect();
        self.spares.retain(|spare| !is_deleted(spare));
        unused
    }

    /// Appends a transaction. It is durable once its batch is reported as flushed.
    ///
    /// Panics if it does not fit.
    #[inline(always)]
    pub fn append(&mut self, zxid: Zxid, payload: &[u8]) {
        if !self.current.as_ref().is_some_and(|segment| segment.fits(payload.len())) {
            self.roll();
        }
        let segment = self.current.as_mut().expect("rolled if there was none");
        assert!(zxid > segment.zxid, "{zxid} after {}", segment.zxid);
        // Without a spare, the disk may be full, and the rest of the segment is promised to accepted writes.
        if self.group.may_overlap() && !self.spares.is_empty() {
            let block = segment.position.next_multiple_of(BLOCK_BYTES as u64);
            if block + format::record_bytes(payload.len()) as u64 <= segment.spare.bytes {
                segment.position = block;
            }
        }
        let place = RecordPosition {
            salt: segment.spare.salt,
            position: segment.position,
            previous_crc: segment.crc,
            durable: segment.durable,
        };
        let bytes = format::record_bytes(payload.len());
        let out = self.group.add(segment.spare.sequence, segment.position, bytes, Some(zxid));
        segment.crc = format::write_record(out, place, Kind::Txn, zxid, payload);
        segment.position += out.len() as u64;
        segment.end = segment.position;
        segment.zxid = zxid;
    }

    /// See [`GroupCommit::note_single_writes`].
    pub fn note_single_writes(&mut self, writes: u32) {
        self.group.note_single_writes(writes);
    }

    /// Returns the next batch if its flush can begin now.
    pub fn start_flush(&mut self) -> Option<Batch> {
        let batch = self.group.start_flush()?;
        if let Some(segment) = &mut self.current
            && batch.ends_block()
            && self.group.nothing_waits()
            && segment.spare.sequence == batch.segment
        {
            segment.position = segment.position.next_multiple_of(BLOCK_BYTES as u64);
        }
        Some(batch)
    }

    /// Handles the end of a batch's flush. Returns the last durable transaction if it has changed.
    pub fn flushed(&mut self, batch: Batch) -> Option<Zxid> {
        let durable = self.group.flushed(batch)?;
        if let Some(segment) = &mut self.current
            && segment.spare.sequence == durable.segment
            && self.force_sync
        {
            segment.durable = durable.position;
        }
        Some(durable.zxid)
    }

    /// The flush of a batch has taken so long. [`Log::batch_bytes_full`] depends on it, and whether small flushes
    /// overlap. Call this before [`Log::flushed`].
    pub fn record_flush_time(&mut self, batch: &Batch, took: Duration) {
        self.batch_limit.flushed(took);
        let Some(overlap) = &mut self.overlap else { return };
        if !batch.ends_block() {
            overlap.flushed(took, self.group.began_alone(batch));
        }
        self.group.overlap_small(overlap.flushes_max(self.batch_limit.quickest()));
    }

    /// A batch with this many bytes is full. It still takes writes of clients that have few in it.
    pub fn batch_bytes_full(&self) -> usize {
        self.batch_limit.bytes()
    }

    /// Removes and returns the segments that were filled since the last call.
    pub fn take_filled(&mut self) -> Vec<SealedSegment> {
        std::mem::take(&mut self.filled)
    }

    /// The oldest segment that is still written. The caller can close earlier ones.
    pub fn oldest_segment_in_use(&self) -> Option<u64> {
        self.group.oldest_segment().or(self.current_sequence())
    }

    /// Bytes that wait for their flush to begin.
    pub fn waiting_bytes(&self) -> usize {
        self.group.waiting_bytes()
    }

    /// Ends the current segment, and begins the next one with a link to it.
    fn roll(&mut self) {
        if let Some(segment) = &self.current {
            let SpareSegment { sequence, bytes, .. } = segment.spare;
            self.filled.push(SealedSegment { sequence, before: self.end.zxid, last: segment.zxid, bytes });
            self.end = SegmentLink { end: segment.end, crc: segment.crc, zxid: segment.zxid };
        }
        let spare = self.spares.pop_front().expect("the caller has checked that it fits");
        let mut link = Vec::new();
        let crc = format::encode_link(&mut link, spare.salt, self.end);
        self.group.add(spare.sequence, FIRST_RECORD, link.len(), None).copy_from_slice(&link);
        let position = FIRST_RECORD + link.len() as u64;
        self.current =
            Some(Segment { spare, position, end: position, crc, zxid: self.end.zxid, durable: FIRST_RECORD });
    }
}

impl Segment {
    fn fits(&self, payload_bytes: usize) -> bool {
        self.position + format::record_bytes(payload_bytes) as u64 <= self.spare.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::format::{End, SegmentHeader};

    /// Writes transactions to segments of two blocks, and reads them back from the resulting files.
    #[test]
    fn appended_transactions_are_read_back_from_all_segments() {
        const SEGMENT_BYTES: u64 = 2 * BLOCK_BYTES as u64;
        let mut log = Log::new(SegmentLink { end: 5, crc: 6, zxid: Zxid(7) }, 2);
        let mut files: Vec<Vec<u8>> = Vec::new();
        for zxid in 8..40 {
            let payload = vec![zxid as u8; 500];
            if !log.fits(payload.len()) {
                let sequence = files.len() as u64 + 1;
                log.add_spare(SpareSegment { sequence, salt: sequence * 99, bytes: SEGMENT_BYTES });
                let mut file = SegmentHeader::new(sequence, sequence * 99).to_block().to_vec();
                file.resize(SEGMENT_BYTES as usize, 0);
                files.push(file);
            }
            log.append(Zxid(zxid), &payload);
            while let Some(batch) = log.start_flush() {
                let at = batch.position as usize;
                files[batch.segment as usize - 1][at..at + batch.bytes.len()].copy_from_slice(&batch.bytes);
                assert_eq!(log.flushed(batch), Some(Zxid(zxid)));
            }
        }
        assert!(files.len() > 3);
        let mut link = SegmentLink { end: 5, crc: 6, zxid: Zxid(7) };
        let mut seen = Vec::new();
        for file in &files {
            let header = SegmentHeader::read(file).unwrap();
            let walk = format::walk(file, &header, |record| {
                assert!(record.payload.iter().all(|b| *b == record.zxid.0 as u8));
                seen.push(record.zxid.0);
                Ok::<(), ()>(())
            })
            .unwrap();
            assert_eq!(walk.previous, Some(link));
            let End::Clean(end) = walk.end else { panic!("{walk:?}") };
            link = end;
        }
        assert_eq!(seen, (8..40).collect::<Vec<_>>());
    }

    #[test]
    fn without_force_sync_a_lost_block_is_the_end_of_the_log() {
        const BLOCKS: usize = 4;
        for force_sync in [true, false] {
            let mut log = Log::new(SegmentLink::default(), 1).with_force_sync(force_sync).restarted_after(Zxid(0));
            log.add_spare(SpareSegment { sequence: 1, salt: 9, bytes: (BLOCKS * BLOCK_BYTES) as u64 });
            let header = SegmentHeader::new(1, 9);
            let mut file = header.to_block().to_vec();
            file.resize(BLOCKS * BLOCK_BYTES, 0);
            for zxid in 1..=20 {
                log.append(Zxid(zxid), &[7; 500]);
                let batch = log.start_flush().unwrap();
                file[batch.position as usize..batch.end() as usize].copy_from_slice(&batch.bytes);
                log.flushed(batch);
            }
            // The device had only cached it when the power failed.
            file[2 * BLOCK_BYTES..3 * BLOCK_BYTES].fill(0);
            let end = format::walk(&file, &header, |_| Ok::<(), ()>(())).unwrap().end;
            assert_eq!(matches!(end, End::Corrupt { .. }), force_sync, "{end:?}");
        }
    }

    #[test]
    fn the_log_continues_after_a_deleted_segment() {
        let spare = |sequence| SpareSegment { sequence, salt: 1, bytes: 64 * BLOCK_BYTES as u64 };
        let mut log = Log::new(SegmentLink::default(), 1);
        for sequence in 1..=2 {
            log.add_spare(spare(sequence));
        }
        log.append(Zxid(1), &[7; 500]);
        assert_eq!(log.abandon(&[1, 2]), [2]);
        assert!(!log.fits(0));
        log.add_spare(spare(3));
        // The flush of the deleted file may end later.
        let batch = log.start_flush().unwrap();
        log.append(Zxid(2), &[7; 500]);
        assert_eq!((log.current_sequence(), log.flushed(batch)), (Some(3), Some(Zxid(1))));
        assert_eq!(log.take_filled()[0].last, Zxid(1));
        assert_eq!(log.start_flush().map(|batch| batch.segment), Some(3));
    }

    #[test]
    fn a_record_larger_than_the_spare_does_not_fit() {
        let mut log = Log::new(SegmentLink::default(), 1);
        assert!(!log.fits(1));
        log.add_spare(SpareSegment { sequence: 1, salt: 1, bytes: 2 * BLOCK_BYTES as u64 });
        assert!(log.fits(3000) && !log.fits(2 * BLOCK_BYTES));
    }
}
