//! Group commit: decides which records share a flush, and how many flushes run at the same time.
//!
//! Records that arrive during a flush are written by the next one. Without a running flush, a record is written at
//! once. There is no timer: a single writer never waits for others, and many writers share flushes.
//!
//! With many writers, further flushes may begin before the first has ended, so that the device is never idle. None may
//! write a block of another: after a batch that [ends its block](Batch::ends_block), the caller leaves the rest unused.
//! Only a batch that begins a block gets a parallel flush.
//!
//! Beside a client that sends many writes at once, a client that sends one at a time would wait for a large flush, and
//! then for its own. So its write may also begin a parallel flush. On a slow disk, any small batch may (`overlap`).
//!
//! A batch never spans two segments, and the first flush of a segment waits for the last one of the previous segment.
//! So a segment's link is never durable before the records that it refers to.

use std::collections::VecDeque;

use super::format::BLOCK_BYTES;
use super::records::{Allocate, Records, heap_memory};
use crate::types::Zxid;

/// Records that are flushed together.
#[derive(Debug)]
pub struct Batch {
    pub segment: u64,
    /// Position of the bytes in the segment.
    pub position: u64,
    pub bytes: Records,
    pub records: u32,
    /// How many of them come from clients that send one write at a time.
    pub single: u32,
    /// The last transaction in the batch.
    pub last_zxid: Zxid,
    /// It is small, and was flushed in parallel to a large batch, because a single write is in it.
    pub is_urgent: bool,
}

impl Batch {
    /// Position of its end in the segment.
    pub fn end(&self) -> u64 {
        self.position + self.bytes.len() as u64
    }

    /// Whether the next record begins a new block, so that its flush need not wait for this one.
    pub fn ends_block(&self) -> bool {
        self.is_large() || self.is_urgent
    }

    fn is_large(&self) -> bool {
        self.bytes.len() >= PIPELINE_BYTES_MIN
    }
}

/// The durable part of the log: up to a transaction, and up to a position in a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Durable {
    /// The last durable transaction.
    pub zxid: Zxid,
    /// Its segment.
    pub segment: u64,
    /// Position of its end in the segment.
    pub position: u64,
}

/// The state of group commit. Waiting records are later than those that are being flushed.
#[derive(Debug)]
pub struct GroupCommit {
    flushes_max: usize,
    /// A small batch may join fewer flushes than this. From 1 to `flushes_max`.
    small_flushes_max: usize,
    /// Batches that are not being flushed yet, oldest first. New records go to the last one.
    waiting: VecDeque<Batch>,
    /// Running flushes in the order in which they began.
    flushing: VecDeque<InFlight>,
    allocate: Allocate,
    /// The size of the large ones among the last batches.
    usual_bytes: usize,
}

#[derive(Debug)]
struct InFlight {
    /// The log is durable so far when this flush and all before it have ended.
    durable: Durable,
    has_ended: bool,
    /// No other flush was running when it began.
    began_alone: bool,
    /// Single writes need not wait for it: it is large, and most of its records come from clients with many writes.
    is_crowded: bool,
}

/// A batch of this size accepts no more records, so that the first of many writers does not wait for megabytes.
pub const BATCH_BYTES_MAX: usize = 1 << 20;
/// A batch of at least this size may be flushed in parallel to others. Smaller ones cost more CPU time than they save.
pub const PIPELINE_BYTES_MIN: usize = 64 << 10;

impl GroupCommit {
    /// `flushes_max` limits the number of parallel flushes.
    pub fn new(flushes_max: usize) -> GroupCommit {
        assert!(flushes_max > 0);
        let waiting = VecDeque::new();
        let flushing = VecDeque::new();
        GroupCommit { flushes_max, small_flushes_max: 1, waiting, flushing, allocate: heap_memory, usual_bytes: 0 }
    }

    /// Puts the records of further batches into such memory.
    pub fn allocate_with(&mut self, allocate: Allocate) {
        self.allocate = allocate;
    }

    pub fn flushes_max(&self) -> usize {
        self.flushes_max
    }

    /// Lets so many small batches be flushed at a time, unless recent batches were large.
    pub fn overlap_small(&mut self, flushes: usize) {
        self.small_flushes_max = if self.usual_bytes < PIPELINE_BYTES_MIN { flushes.min(self.flushes_max) } else { 1 };
    }

    /// Whether the next record begins a batch that may join a running flush, provided that it begins a block.
    #[inline]
    pub fn may_overlap(&self) -> bool {
        self.small_flushes_max > 1 && self.waiting.is_empty() && !self.flushing.is_empty()
    }

    /// Whether no other flush was running when the flush of this batch began. Ask before [`GroupCommit::flushed`].
    pub fn began_alone(&self, batch: &Batch) -> bool {
        self.flushing.front().is_some_and(|first| first.began_alone && first.durable.zxid == batch.last_zxid)
    }

    /// Returns the memory for the next record, which has so many bytes. The caller writes all of them. `zxid` is set if
    /// the record is a transaction.
    #[inline(always)]
    pub fn add(&mut self, segment: u64, position: u64, bytes: usize, zxid: Option<Zxid>) -> &mut [u8] {
        let fits =
            |batch: &Batch| batch.segment == segment && batch.end() == position && batch.bytes.len() < BATCH_BYTES_MAX;
        if !self.waiting.back().is_some_and(fits) {
            self.begin_batch(segment, position, bytes);
        }
        let batch = self.waiting.back_mut().expect("begun if there was none");
        if let Some(zxid) = zxid {
            batch.records += 1;
            batch.last_zxid = zxid;
        }
        batch.bytes.add(bytes)
    }

    /// A batch that outgrows its memory is copied, so it gets more than the last ones needed.
    #[cold]
    fn begin_batch(&mut self, segment: u64, position: u64, first_bytes: usize) {
        let expected = (self.usual_bytes + self.usual_bytes / 2).min(BATCH_BYTES_MAX) + first_bytes;
        let bytes = Records::new(self.allocate, position, expected);
        let last_zxid = Zxid::ZERO;
        self.waiting.push_back(Batch { segment, position, bytes, records: 0, single: 0, last_zxid, is_urgent: false });
    }

    /// So many of the last records come from clients that send one write at a time.
    pub fn note_single_writes(&mut self, writes: u32) {
        if let Some(batch) = self.waiting.back_mut() {
            batch.single = (batch.single + writes).min(batch.records);
        }
    }

    /// Returns the next batch if its flush can begin now.
    pub fn start_flush(&mut self) -> Option<Batch> {
        let next = self.waiting.front_mut()?;
        let last = self.flushing.back();
        next.is_urgent = !next.is_large() && next.single > 0 && last.is_some_and(|last| last.is_crowded);
        if let Some(InFlight { durable: last, .. }) = last {
            let flushes_max = if next.ends_block() { self.flushes_max } else { self.small_flushes_max };
            let may_join = self.flushing.len() < flushes_max
                && next.segment == last.segment
                && next.position >= last.position.next_multiple_of(BLOCK_BYTES as u64);
            if !may_join {
                return None;
            }
        }
        let batch = self.waiting.pop_front()?;
        self.usual_bytes = batch.bytes.len().max(self.usual_bytes - self.usual_bytes / 8);
        self.flushing.push_back(InFlight {
            durable: Durable { zxid: batch.last_zxid, segment: batch.segment, position: batch.end() },
            has_ended: false,
            began_alone: self.flushing.is_empty(),
            is_crowded: batch.is_large() && 2 * batch.single < batch.records,
        });
        Some(batch)
    }

    /// Whether there is no waiting batch, so that the next record begins a new one.
    pub fn nothing_waits(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Handles the end of a batch's flush. Returns the durable part of the log if it has grown: a flush only counts
    /// after all earlier ones have ended.
    pub fn flushed(&mut self, batch: Batch) -> Option<Durable> {
        let of_batch = self.flushing.iter_mut().find(|running| running.durable.zxid == batch.last_zxid);
        of_batch.expect("a flush that ends has begun").has_ended = true;
        let mut reached = None;
        while self.flushing.front().is_some_and(|running| running.has_ended) {
            reached = self.flushing.pop_front().map(|running| running.durable);
        }
        reached
    }

    /// The oldest segment with records that are not durable.
    pub fn oldest_segment(&self) -> Option<u64> {
        let flushing = self.flushing.front().map(|running| running.durable.segment);
        flushing.or(self.waiting.front().map(|batch| batch.segment))
    }

    /// Bytes that wait for their flush to begin.
    pub fn waiting_bytes(&self) -> usize {
        self.waiting.iter().map(|batch| batch.bytes.len()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append(group: &mut GroupCommit, segment: u64, position: u64, zxid: i64, bytes: usize) {
        group.add(segment, position, bytes, Some(Zxid(zxid))).fill(7);
    }

    #[test]
    fn records_during_a_flush_share_the_next_one() {
        let mut group = GroupCommit::new(2);
        append(&mut group, 1, 100, 1, 10);
        let first = group.start_flush().unwrap();
        assert_eq!((first.position, first.records, first.last_zxid), (100, 1, Zxid(1)));
        append(&mut group, 1, 110, 2, 10);
        append(&mut group, 1, 120, 3, 10);
        assert!(group.start_flush().is_none(), "small ones go one at a time");
        assert_eq!(group.flushed(first), Some(Durable { zxid: Zxid(1), segment: 1, position: 110 }));
        let second = group.start_flush().unwrap();
        assert_eq!((second.position, second.bytes.len(), second.records), (110, 20, 2));
        assert_eq!(group.flushed(second).unwrap().zxid, Zxid(3));
        assert!(group.start_flush().is_none());
    }

    #[test]
    fn large_ones_go_two_at_a_time_and_count_in_order() {
        let mut group = GroupCommit::new(2);
        let large = PIPELINE_BYTES_MIN;
        append(&mut group, 1, 4096, 1, large);
        let first = group.start_flush().unwrap();
        append(&mut group, 1, 4096 + large as u64, 2, large);
        let second = group.start_flush().unwrap();
        append(&mut group, 1, 4096 + 2 * large as u64, 3, large);
        assert!(group.start_flush().is_none(), "not a third");
        assert_eq!(group.flushed(second), None, "the first has not ended");
        assert_eq!(group.flushed(first).unwrap().zxid, Zxid(2));
    }

    #[test]
    fn a_flush_never_joins_one_that_shares_its_block_or_is_in_another_segment() {
        let large = PIPELINE_BYTES_MIN + 8;
        let mut group = GroupCommit::new(2);
        append(&mut group, 1, 4096, 1, large);
        let first = group.start_flush().unwrap();
        append(&mut group, 1, 4096 + large as u64, 2, large);
        assert!(group.start_flush().is_none());
        group.flushed(first);
        let second = group.start_flush().unwrap();
        append(&mut group, 2, 4096, 3, large);
        assert!(group.start_flush().is_none());
        group.flushed(second);
        assert_eq!(group.start_flush().unwrap().segment, 2);
    }

    #[test]
    fn a_single_write_need_not_wait_for_a_large_flush() {
        let position = |blocks: usize| (blocks * BLOCK_BYTES) as u64;
        let large = PIPELINE_BYTES_MIN / BLOCK_BYTES;
        for crowd in [1, 3] {
            let mut group = GroupCommit::new(3);
            for zxid in 1..=crowd {
                append(&mut group, 1, position(large * zxid), zxid as i64, PIPELINE_BYTES_MIN);
            }
            group.note_single_writes(1);
            let first = group.start_flush().unwrap();
            let next = position(large * (crowd + 1));
            append(&mut group, 1, next, 10, 10);
            assert!(group.start_flush().is_none(), "it may be one of many of its client");
            group.note_single_writes(1);
            let second = group.start_flush();
            if crowd == 1 {
                assert!(second.is_none(), "the flush under way is large because of one large single write");
                continue;
            }
            let second = second.expect("it begins at once");
            assert!(second.is_urgent && second.ends_block() && !first.is_urgent);
            append(&mut group, 1, next + BLOCK_BYTES as u64, 11, 10);
            group.note_single_writes(1);
            assert!(group.start_flush().is_none(), "single writes share flushes too");
            assert_eq!(group.flushed(second), None, "the first has not ended");
            assert_eq!(group.flushed(first).unwrap().zxid, Zxid(10));
            assert!(!group.start_flush().unwrap().is_urgent, "nothing else is written");
        }
    }

    #[test]
    fn a_single_write_that_had_to_wait_is_not_urgent() {
        let mut group = GroupCommit::new(1);
        append(&mut group, 1, 4096, 1, PIPELINE_BYTES_MIN);
        let first = group.start_flush().unwrap();
        append(&mut group, 1, 4096 + PIPELINE_BYTES_MIN as u64, 2, 10);
        group.note_single_writes(1);
        assert!(group.start_flush().is_none(), "only one at a time");
        group.flushed(first);
        let second = group.start_flush().unwrap();
        assert!(!second.is_urgent && !second.ends_block(), "it begins alone");
    }

    /// Several segments are filled before the first flush ends, as on a learner that receives much history at once.
    #[test]
    fn segments_are_in_use_until_all_of_them_is_durable() {
        let mut group = GroupCommit::new(2);
        assert_eq!(group.oldest_segment(), None);
        for (segment, zxid) in [(1, 1), (2, 2), (3, 3)] {
            append(&mut group, segment, 4096, zxid, 10);
        }
        for segment in 1..=3 {
            assert_eq!(group.oldest_segment(), Some(segment), "waiting");
            let batch = group.start_flush().unwrap();
            assert_eq!(group.oldest_segment(), Some(segment), "under way");
            group.flushed(batch);
        }
        assert_eq!(group.oldest_segment(), None);
    }

    #[test]
    fn a_batch_gets_the_memory_that_the_last_ones_needed() {
        let mut group = GroupCommit::new(1);
        let mut memory_after = |zxid: i64, bytes: usize| {
            append(&mut group, zxid as u64, 0, zxid, bytes);
            let mut batch = group.start_flush().unwrap();
            let memory = batch.bytes.take_blocks(&mut Vec::new()).memory;
            group.flushed(batch);
            (*memory).as_ref().len()
        };
        memory_after(1, 100_000);
        assert!((100_000..200_000).contains(&memory_after(2, 10)));
        assert_eq!((3..100).map(|zxid| memory_after(zxid, 10)).last(), Some(BLOCK_BYTES));
    }

    #[test]
    fn a_batch_is_bounded() {
        let mut group = GroupCommit::new(1);
        let mut position = 0;
        for zxid in 0..3 {
            append(&mut group, 1, position, zxid, BATCH_BYTES_MAX);
            position += BATCH_BYTES_MAX as u64;
        }
        assert_eq!(group.start_flush().unwrap().records, 1);
        assert_eq!(group.waiting_bytes(), 2 * BATCH_BYTES_MAX);
    }
}
