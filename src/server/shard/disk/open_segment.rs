//! A segment that the log may write to, and the zeros that it gets late.
//!
//! A burst may leave no time for all zeros of a new segment, so its end is only allocated. A flush into such blocks
//! also commits the file system's journal, which slows small flushes. So after the burst, a segment is filled with
//! zeros, from its end towards the records:
//!
//! ```text
//! | records | unwritten                  | zeros in flight | zeros |
//!           ^ `flushed_to`               ^ `zeroed_from`
//! ```
//!
//! Zeros never overwrite a record: they stay behind all flushes that have begun, and a later flush waits for them.

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use ringkeeper_core::log::format::BLOCK_BYTES;
use ringkeeper_core::log::records::Blocks;
use ringkeeper_storage::log::segments::ZEROS_BYTES;

use super::segment_file::SegmentFile;
use crate::runtime;

/// Interval in which a flush checks whether the zeros are written. That happens at most once in a segment.
const ZEROS_POLL_INTERVAL: Duration = Duration::from_millis(1);

pub(super) struct OpenSegment {
    pub(super) file: SegmentFile,
    /// A second handle, which shows the file's extents, and whether it was deleted.
    pub(super) watched: Arc<File>,
    /// No block before this position needs zeros.
    flushed_to: Cell<u64>,
    /// Neither does one from this position on.
    zeroed_from: Cell<u64>,
    is_zeroing: Cell<bool>,
}

impl OpenSegment {
    /// The blocks in `unwritten` will get zeros.
    pub(super) fn new(file: SegmentFile, watched: File, unwritten: std::ops::Range<u64>) -> OpenSegment {
        let block = BLOCK_BYTES as u64;
        OpenSegment {
            file,
            watched: Arc::new(watched),
            // The first block is the header.
            flushed_to: Cell::new(unwritten.start.max(block).next_multiple_of(block)),
            zeroed_from: Cell::new(unwritten.end / block * block),
            is_zeroing: Cell::new(false),
        }
    }

    /// See [`SegmentFile::write_durably`].
    pub(super) async fn flush(&self, blocks: Blocks, at: u64, force_sync: bool) -> io::Result<usize> {
        let end = at + blocks.bytes as u64;
        self.flushed_to.set(self.flushed_to.get().max(end));
        while self.is_zeroing.get() && end > self.zeroed_from.get() {
            runtime::sleep(ZEROS_POLL_INTERVAL).await;
        }
        self.file.write_durably(blocks, at, force_sync).await
    }

    pub(super) fn needs_zeros(&self) -> bool {
        self.flushed_to.get() < self.zeroed_from.get()
    }

    /// Writes the next zeros, which it must need. After an error, it needs no more.
    pub(super) async fn write_zeros(&self) -> io::Result<()> {
        assert!(self.needs_zeros());
        assert!(!self.is_zeroing.replace(true), "zeros are written one piece at a time");
        let end = self.zeroed_from.get();
        let at = end.saturating_sub(ZEROS_BYTES as u64).max(self.flushed_to.get());
        self.zeroed_from.set(at);
        let bytes = (end - at) as usize;
        let mut memory = self.file.allocator()(bytes);
        (*memory).as_mut().fill(0);
        let written = self.file.write_durably(Blocks { memory, bytes }, at, true).await;
        self.is_zeroing.set(false);
        let checked = match written {
            Ok(_) => self.file.check_extents(&self.watched, at).await,
            Err(error) => Err(error),
        };
        checked.inspect_err(|_| self.zeroed_from.set(0))
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::future;
    use ringkeeper_testkit::TempDir;

    use super::*;
    use crate::config::FlushEngine;
    use crate::shard::disk::engine_choice::choose_engine;

    const BYTES: usize = 2 * ZEROS_BYTES;

    async fn flush(segment: &OpenSegment, block: usize) {
        let mut memory = segment.file.allocator()(BLOCK_BYTES);
        (*memory).as_mut().fill(1);
        segment.flush(Blocks { memory, bytes: BLOCK_BYTES }, (block * BLOCK_BYTES) as u64, true).await.unwrap();
    }

    #[test]
    fn zeros_overwrite_neither_the_header_nor_an_earlier_or_later_flush() {
        let dir = TempDir::named("open-segment-zeros");
        let path = dir.path().join("segment");
        std::fs::write(&path, vec![7; BYTES]).unwrap();
        runtime::run(async move {
            for engine in [choose_engine(&path, None).await, FlushEngine::Thread, FlushEngine::Mmap] {
                std::fs::write(&path, vec![7; BYTES]).unwrap();
                let file = SegmentFile::open(&path, engine, true, 2).await.unwrap();
                let segment = OpenSegment::new(file, File::open(&path).unwrap(), 0..BYTES as u64);
                future::zip(flush(&segment, 1), segment.write_zeros()).await.1.unwrap();

                // These zeros stay in flight until they are polled again.
                let mut zeros = Box::pin(segment.write_zeros());
                let mut later = Box::pin(flush(&segment, 2));
                if future::poll_once(&mut zeros).await.is_none() {
                    if segment.is_zeroing.get() {
                        let overtakes = async {
                            (&mut later).await;
                            panic!("{engine:?}: the flush has not waited");
                        };
                        future::or(runtime::sleep(Duration::from_millis(100)), overtakes).await;
                    }
                    (&mut zeros).await.unwrap();
                }
                later.await;
                drop(zeros);
                assert!(!segment.needs_zeros());
                segment.file.close().await;
                let expected = [vec![7; BLOCK_BYTES], vec![1; 2 * BLOCK_BYTES], vec![0; BYTES - 3 * BLOCK_BYTES]];
                assert!(std::fs::read(&path).unwrap() == expected.concat(), "{engine:?}");
            }
        });
    }
}
