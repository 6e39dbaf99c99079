//! Samples what the transaction log does not show: reads, and the paths of failed writes. Another thread counts them by
//! session and path. Each client shard has a small buffer, drained every 100 ms, so that samples never take memory or
//! time from replies.

use crate::request::failures::FailureSamples;
use crate::types::SessionId;

/// Bytes of notes between two ticks of a client shard. They hold about 150 reads, the first ones of each tenth of a
/// second.
const SAMPLES_BYTES_MAX: usize = 8 << 10;
/// Bytes of a path that are noted.
const PATH_BYTES_MAX: usize = 200;
/// Bytes of the session, of the length of the reply, and of the length of the path.
const HEAD_BYTES: usize = 8 + 4 + 1;

/// Notes since the last tick.
#[derive(Default)]
pub struct ReadSamples {
    notes: Vec<u8>,
    /// All reads, noted or not.
    count: u64,
    pub failures: FailureSamples,
}

/// A read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadSample<'a> {
    /// The session that has read.
    pub session: SessionId,
    /// The path of the znode. The end of a long path is missing.
    pub path: &'a [u8],
    /// Bytes of the reply.
    pub bytes: u32,
}

impl ReadSamples {
    /// Counts a read, and notes it if there is room.
    pub fn note(&mut self, read: ReadSample<'_>) {
        self.count += 1;
        let path = &read.path[..read.path.len().min(PATH_BYTES_MAX)];
        // There is no room before a thread takes notes for the first time.
        if self.notes.capacity() - self.notes.len() >= HEAD_BYTES + path.len() {
            self.notes.extend_from_slice(&read.session.0.to_ne_bytes());
            self.notes.extend_from_slice(&read.bytes.to_ne_bytes());
            self.notes.push(path.len() as u8);
            self.notes.extend_from_slice(path);
        }
    }

    /// Hands the notes over, and makes room for new ones.
    pub fn take(&mut self) -> ReadSamples {
        std::mem::replace(self, ReadSamples { notes: Vec::with_capacity(SAMPLES_BYTES_MAX), ..ReadSamples::default() })
    }

    /// The number of reads, with those that were not noted.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// The reads that were noted.
    pub fn iter(&self) -> impl Iterator<Item = ReadSample<'_>> {
        let mut rest = &self.notes[..];
        std::iter::from_fn(move || {
            let (session, after) = rest.split_first_chunk()?;
            let (bytes, after) = after.split_first_chunk()?;
            let (length, after) = after.split_first()?;
            let (path, after) = after.split_at_checked((*length).into())?;
            rest = after;
            Some(ReadSample {
                session: SessionId(i64::from_ne_bytes(*session)),
                path,
                bytes: u32::from_ne_bytes(*bytes),
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_are_taken_while_there_is_room_and_all_reads_count() {
        let mut reads = ReadSamples::default();
        let read = |number: usize| ReadSample { session: SessionId(number as i64), path: b"/app/node", bytes: 7 };
        reads.note(read(0));
        assert_eq!((reads.count(), reads.iter().count()), (1, 0), "nobody has asked for them");
        reads.take();
        for number in 0..5000 {
            reads.note(read(number));
        }
        let taken = reads.take();
        assert_eq!(taken.count(), 5000);
        let noted: Vec<ReadSample> = taken.iter().collect();
        assert_eq!(noted.len(), SAMPLES_BYTES_MAX / (HEAD_BYTES + 9));
        assert_eq!((noted[0], noted[99]), (read(0), read(99)));
        let long = [b'x'; 300];
        reads.note(ReadSample { path: &long, ..read(1) });
        assert_eq!(reads.take().iter().next().map(|read| read.path.len()), Some(PATH_BYTES_MAX));
    }
}
