//! The records of a batch, in the block-aligned buffer that is written to disk.
//!
//! ```text
//! | end of the batch before | records ...                  | zeros |
//! ^ start of a block        ^ position of the batch                ^ end of a block
//! ```

use std::any::Any;
use std::fmt;
use std::ops::Deref;

use super::format::BLOCK_BYTES;

/// Memory that the driver can give to its disk.
pub trait Memory: Any + AsRef<[u8]> + AsMut<[u8]> {}

impl<T: Any + AsRef<[u8]> + AsMut<[u8]>> Memory for T {}

/// Returns memory for at least so many bytes, which are whole blocks. It may have any content.
pub type Allocate = fn(usize) -> Box<dyn Memory>;

/// Allocates a `Vec<u8>`.
pub fn heap_memory(bytes: usize) -> Box<dyn Memory> {
    Box::new(vec![0_u8; bytes])
}

/// Complete records that follow each other in a segment.
pub struct Records {
    /// `None` once the disk has it.
    memory: Option<Box<dyn Memory>>,
    /// The length of the memory.
    capacity: usize,
    allocate: Allocate,
    /// Where the records begin in their first block.
    start: usize,
    len: usize,
}

/// The blocks that contain some [`Records`].
pub struct Blocks {
    /// It may be longer than the blocks.
    pub memory: Box<dyn Memory>,
    pub bytes: usize,
}

impl Records {
    /// No records yet, for this position in a segment, with room for `expected` bytes.
    pub fn new(allocate: Allocate, position: u64, expected: usize) -> Records {
        let start = position as usize % BLOCK_BYTES;
        let memory = allocate((start + expected.max(1)).next_multiple_of(BLOCK_BYTES));
        Records { capacity: (*memory).as_ref().len(), memory: Some(memory), allocate, start, len: 0 }
    }

    /// Their length in bytes, also after [`Records::take_blocks`].
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Adds so many bytes. The caller must write all of them.
    #[inline(always)]
    pub fn add(&mut self, bytes: usize) -> &mut [u8] {
        let at = self.start + self.len;
        if at + bytes > self.capacity {
            self.grow(at + bytes);
        }
        self.len += bytes;
        &mut self.memory_mut()[at..at + bytes]
    }

    #[cold]
    fn grow(&mut self, needed: usize) {
        let mut larger = (self.allocate)(needed.max(2 * self.capacity).next_multiple_of(BLOCK_BYTES));
        (*larger).as_mut()[self.start..self.start + self.len].copy_from_slice(self);
        self.capacity = (*larger).as_ref().len();
        self.memory = Some(larger);
    }

    /// Completes the first and the last block, and gives up the memory. If the records begin inside a block, `tail`
    /// must be the bytes before them. Afterwards, it has the bytes of the last block, unless that is full.
    pub fn take_blocks(&mut self, tail: &mut Vec<u8>) -> Blocks {
        let start = self.start;
        let end = self.start + self.len;
        let memory = self.memory_mut();
        let bytes = end.next_multiple_of(BLOCK_BYTES);
        if start > 0 {
            memory[..start].copy_from_slice(tail);
        }
        memory[end..bytes].fill(0);
        tail.clear();
        tail.extend_from_slice(&memory[end - end % BLOCK_BYTES..end]);
        Blocks { memory: self.memory.take().expect("it was used just now"), bytes }
    }

    #[inline]
    fn memory(&self) -> &[u8] {
        self.memory.as_deref().expect("the disk has these records").as_ref()
    }

    #[inline]
    fn memory_mut(&mut self) -> &mut [u8] {
        self.memory.as_deref_mut().expect("the disk has these records").as_mut()
    }
}

impl Deref for Records {
    type Target = [u8];

    /// Panics after [`Records::take_blocks`].
    fn deref(&self) -> &[u8] {
        &self.memory()[self.start..self.start + self.len]
    }
}

impl fmt::Debug for Records {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes of records", self.len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Memory for the ring comes with whatever was in it.
    fn used_memory(bytes: usize) -> Box<dyn Memory> {
        Box::new(vec![0xee_u8; bytes])
    }

    #[test]
    fn blocks_have_the_batch_before_the_records_and_zeros() {
        let mut file = vec![0; 8 * BLOCK_BYTES];
        let mut expected = Vec::new();
        let mut tail = Vec::new();
        // The second batch outgrows its memory, and the third one ends with its block.
        for (value, pieces) in [(1, vec![100]), (2, vec![3000, 3000, 9000]), (3, vec![1284]), (4, vec![8])] {
            let position = expected.len();
            let mut records = Records::new(used_memory, position as u64, 100);
            for bytes in &pieces {
                records.add(*bytes).fill(value);
            }
            expected.resize(position + pieces.iter().sum::<usize>(), value);
            assert_eq!(*records, expected[position..]);
            let Blocks { memory, bytes } = records.take_blocks(&mut tail);
            file[position - position % BLOCK_BYTES..][..bytes].copy_from_slice(&(*memory).as_ref()[..bytes]);
            assert_eq!(file[..expected.len()], expected);
            assert!(file[expected.len()..].iter().all(|byte| *byte == 0));
            assert_eq!(tail, expected[expected.len() - expected.len() % BLOCK_BYTES..]);
        }
    }
}
