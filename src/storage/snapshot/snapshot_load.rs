//! Loads a snapshot with several threads.
//!
//! Most of the work is making a znode from its record: allocating it, and computing its digest and the hash of its
//! name. This needs only the record. So the calling thread reads the file, computes the checksum, and cuts the data
//! into batches of complete records. Worker threads make the znodes, and the calling thread adds them to the tree in
//! order. If the workers are busy, it also makes znodes, so that with two cores neither waits for the other.
//!
//! ```text
//! caller    read, checksum, cut ──batch──▶ worker 0: make znodes ──▶ caller: into the tree
//!                               ──batch──▶ worker 1: make znodes ──▶ in the order in which they were cut
//!                               ──batch──▶ caller:   make znodes ──▶
//! ```

use std::collections::VecDeque;
use std::io::{self, Read};
use std::num::NonZero;
use std::sync::mpsc::{self, Receiver, SyncSender, TryRecvError, TrySendError};
use std::thread::{self, Scope};

use ringkeeper_core::tree::snapshot_format::{Decoded, Decoder, FormatError, Framing, ZnodeParser, Znodes};
use ringkeeper_core::types::Zxid;

/// Size of a batch. A longer znode makes the buffer grow.
const BATCH_BYTES: usize = 1 << 20;
/// Most helper threads. With more, the calling thread would be the bottleneck.
const HELPERS_MAX: usize = 4;
/// Most batches per thread that are waiting or finished.
const BATCHES_AHEAD: usize = 3;

/// Why loading a snapshot failed.
#[derive(Debug)]
pub enum LoadError {
    /// The file cannot be read.
    Io(io::Error),
    /// The data is not a valid snapshot.
    Format(FormatError),
}

impl From<io::Error> for LoadError {
    fn from(error: io::Error) -> LoadError {
        LoadError::Io(error)
    }
}

impl From<FormatError> for LoadError {
    fn from(error: FormatError) -> LoadError {
        LoadError::Format(error)
    }
}

/// Reads the state after `zxid` from a file. Calls `progress` regularly with the number of bytes read.
pub fn load(mut from: impl Read, zxid: Zxid, mut progress: impl FnMut(u64)) -> Result<Decoded, LoadError> {
    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    let helpers = (cores - 1).clamp(1, HELPERS_MAX);
    let mut decoder = Decoder::new(Framing::File, zxid);
    let rest = thread::scope(|scope| {
        let mut pool: Option<WorkerPool> = None;
        let mut buffer = vec![0; BATCH_BYTES];
        let mut filled = 0;
        let mut bytes = 0;
        loop {
            let is_end = fill(&mut from, &mut buffer, &mut filled, &mut bytes)?;
            progress(bytes);
            let mut consumed = decoder.feed_tables(&buffer[..filled])?;
            if decoder.is_at_znodes() {
                let pool = pool.get_or_insert_with(|| WorkerPool::start(scope, helpers, decoder.parser()));
                let taken = match decoder.take_znodes(&buffer[consumed..filled]) {
                    Ok(taken) => taken,
                    Err(error) => {
                        // Reports damage in earlier batches first.
                        while pool.collect(&mut decoder, true)? {}
                        return Err(error.into());
                    }
                };
                let start = consumed;
                let end = consumed + taken.records;
                consumed += taken.consumed;
                let mut next = pool.spare.pop().unwrap_or_default();
                // A reused buffer has the right length, and need not be cleared.
                let rest = filled - consumed;
                next.resize(BATCH_BYTES.max(2 * rest).max(next.len()), 0);
                next[..rest].copy_from_slice(&buffer[consumed..filled]);
                filled = rest;
                let bytes = std::mem::replace(&mut buffer, next);
                pool.dispatch(Batch { bytes, start, end, offset: taken.offset }, &mut decoder)?;
            } else {
                buffer.copy_within(consumed..filled, 0);
                filled -= consumed;
                buffer.resize(BATCH_BYTES.max(2 * filled), 0);
            }
            if is_end {
                while let Some(pool) = &mut pool
                    && pool.collect(&mut decoder, true)?
                {}
                buffer.truncate(filled);
                return Ok::<_, LoadError>(buffer);
            }
        }
    })?;
    Ok(decoder.finish(&rest)?)
}

/// Reads until the buffer is full. True at the end of the file.
fn fill(from: &mut impl Read, buffer: &mut [u8], filled: &mut usize, bytes: &mut u64) -> io::Result<bool> {
    while *filled < buffer.len() {
        match from.read(&mut buffer[*filled..]) {
            Ok(0) => return Ok(true),
            Ok(len) => {
                *filled += len;
                *bytes += len as u64;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(false)
}

/// Complete records of znodes.
struct Batch {
    bytes: Vec<u8>,
    /// Range of the records in `bytes`.
    start: usize,
    end: usize,
    /// Offset of the records in the snapshot.
    offset: u64,
}

impl Batch {
    fn records(&self) -> &[u8] {
        &self.bytes[self.start..self.end]
    }
}

type ParsedBatch = (Batch, Result<Znodes, FormatError>);

/// The place of a batch.
enum PendingBatch {
    /// At this helper.
    With(usize),
    /// Finished by the calling thread.
    Done(ParsedBatch),
}

/// The helper threads. They end with the scope, once this is dropped.
struct WorkerPool {
    helpers: Vec<(SyncSender<Batch>, Receiver<ParsedBatch>)>,
    parser: ZnodeParser,
    /// Batches that were not collected yet, oldest first.
    out: VecDeque<PendingBatch>,
    next: usize,
    /// Buffers for reuse.
    spare: Vec<Vec<u8>>,
}

impl WorkerPool {
    fn start<'scope>(scope: &'scope Scope<'scope, '_>, helpers: usize, parser: &ZnodeParser) -> WorkerPool {
        let start_one = |_| {
            let (batches, take) = mpsc::sync_channel::<Batch>(BATCHES_AHEAD);
            let (give, made) = mpsc::sync_channel::<ParsedBatch>(BATCHES_AHEAD);
            let parser = parser.clone();
            scope.spawn(move || {
                // A channel is closed when loading ends or fails.
                for batch in take {
                    let znodes = parser.parse(batch.records(), batch.offset);
                    if give.send((batch, znodes)).is_err() {
                        return;
                    }
                }
            });
            (batches, made)
        };
        let helpers = (0..helpers).map(start_one).collect();
        WorkerPool { helpers, parser: parser.clone(), out: VecDeque::new(), next: 0, spare: Vec::new() }
    }

    /// Gives a batch to a helper, or processes it here if the helper is busy. Then collects finished batches.
    fn dispatch(&mut self, batch: Batch, decoder: &mut Decoder) -> Result<(), FormatError> {
        while self.out.len() >= (self.helpers.len() + 1) * BATCHES_AHEAD && self.collect(decoder, true)? {}
        match self.helpers[self.next].0.try_send(batch) {
            Ok(()) => self.out.push_back(PendingBatch::With(self.next)),
            Err(TrySendError::Full(batch)) => {
                let znodes = self.parser.parse(batch.records(), batch.offset);
                self.out.push_back(PendingBatch::Done((batch, znodes)));
            }
            // The helper has panicked. The end of the scope reports it.
            Err(TrySendError::Disconnected(_)) => {}
        }
        self.next = (self.next + 1) % self.helpers.len();
        while self.collect(decoder, false)? {}
        Ok(())
    }

    /// Adds the znodes of the oldest batch to the tree. False if there is none, or if it is unfinished and `waits` is
    /// false.
    fn collect(&mut self, decoder: &mut Decoder, waits: bool) -> Result<bool, FormatError> {
        let (batch, znodes) = match self.out.pop_front() {
            None => return Ok(false),
            Some(PendingBatch::Done(made)) => made,
            Some(PendingBatch::With(helper)) => {
                let made = &self.helpers[helper].1;
                match if waits { made.recv().map_err(TryRecvError::from) } else { made.try_recv() } {
                    Ok(made) => made,
                    Err(TryRecvError::Empty) => {
                        self.out.push_front(PendingBatch::With(helper));
                        return Ok(false);
                    }
                    // The helper has panicked, as above.
                    Err(TryRecvError::Disconnected) => return Ok(true),
                }
            }
        };
        decoder.link(batch.records(), znodes?)?;
        self.spare.push(batch.bytes);
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use ringkeeper_core::proto::client::AclList;
    use ringkeeper_core::tree::snapshot_format::{Encoder, SnapshotSource};
    use ringkeeper_core::tree::{DataTree, Loader, Meta, Owner};
    use ringkeeper_core::types::WallMs;

    use super::*;

    /// A state whose snapshot has several batches, with a znode longer than a batch.
    fn state() -> DataTree {
        let mut loader = Loader::default();
        let meta = Meta::created(Zxid(1), WallMs(1), Owner::NONE);
        let long = vec![b'x'; BATCH_BYTES + BATCH_BYTES / 2];
        loader.znode("", None, AclList::OPEN, meta).unwrap();
        for parent in 0..40 {
            loader.znode(&format!("/{parent}"), None, AclList::OPEN, meta).unwrap();
            for child in 0..200 {
                let path = format!("/{parent}/{child}");
                let data = if (parent, child) == (17, 5) { &long[..] } else { &long[..600] };
                loader.znode(&path, Some(data), AclList::OPEN, meta).unwrap();
            }
        }
        loader.finish(Zxid(9)).unwrap()
    }

    fn encode(data_tree: &DataTree) -> Vec<u8> {
        let source = SnapshotSource::of(data_tree, true);
        let mut encoder = Encoder::new(&source, Framing::File);
        let mut bytes = Vec::new();
        let mut chunk = Vec::new();
        while encoder.next_chunk(&mut chunk) {
            bytes.extend_from_slice(&chunk);
        }
        bytes
    }

    /// Returns a few bytes at a time.
    struct Trickle<'a>(&'a [u8], usize);

    impl Read for Trickle<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let len = buffer.len().min(self.1);
            self.0.read(&mut buffer[..len])
        }
    }

    #[test]
    fn loading_in_batches_gives_the_same_tree() {
        let data_tree = state();
        let bytes = encode(&data_tree);
        assert!(bytes.len() > 5 * BATCH_BYTES);
        for piece in [usize::MAX, 10_007] {
            let mut seen = 0;
            let loaded = load(Trickle(&bytes, piece), Zxid(9), |bytes| seen = bytes).unwrap().data_tree;
            assert_eq!(seen, bytes.len() as u64);
            assert!(encode(&loaded) == bytes, "another tree");
        }
    }

    #[test]
    fn corruption_in_any_batch_is_reported_with_its_position() {
        let bytes = encode(&state());
        let error = |bytes: &[u8]| match load(bytes, Zxid(9), |_| {}) {
            Err(LoadError::Format(error)) => error,
            Err(LoadError::Io(error)) => panic!("{error}"),
            Ok(_) => panic!("it was loaded"),
        };
        for at in (100..bytes.len()).step_by(bytes.len() / 50) {
            let mut corrupt = bytes.clone();
            corrupt[at] ^= 1;
            error(&corrupt);
            let cut = error(&bytes[..at]);
            assert!(cut.offset <= at as u64, "{cut} where {at} bytes are left");
        }
        // The last znode has no parent.
        let name = bytes.windows(7).rposition(|window| window == b"/39/199").unwrap();
        let mut orphan = bytes.clone();
        orphan[name..name + 7].copy_from_slice(b"/no/199");
        let orphan = error(&orphan);
        assert_eq!(
            (orphan.offset, orphan.what.as_str()),
            (name as u64 - 4, "the znode \"/no/199\" does not follow its parent")
        );
    }
}
