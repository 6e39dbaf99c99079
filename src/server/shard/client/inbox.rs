//! The receive buffer that all connections of a client shard share.
//!
//! A connection gets the bytes of a read without a copy, and its writes keep them until they are ordered. So it needs
//! no buffer of its own, unless a request is incomplete or must wait.

#![allow(unsafe_code)]

use bytes::BytesMut;
use ringkeeper_security::tls::channel::BUFFER_MIN;

/// Greatest size of one read.
const ROOM_BYTES: usize = 256 << 10;
const _: () = assert!(ROOM_BYTES >= BUFFER_MIN);
/// Reads fill the first half of a block. The second half is room for the last of them.
const BLOCK_BYTES: usize = 2 * ROOM_BYTES;
/// One short write that waits keeps a whole block. While so many blocks are in use, further reads are copied.
const BLOCKS_MAX: usize = 4;

/// See the module.
pub struct Inbox {
    current: Block,
    /// Blocks with too little room, until their bytes are no longer in use.
    full: Vec<Block>,
}

/// The unused end of a block.
struct Block(BytesMut);

impl Block {
    fn new() -> Block {
        Block(BytesMut::zeroed(BLOCK_BYTES))
    }

    /// Makes the whole block unused again. Returns `false` if some of its bytes are still in use.
    fn rewind(&mut self) -> bool {
        let unused = self.0.len();
        self.0.clear();
        let is_free = self.0.try_reclaim(BLOCK_BYTES);
        // SAFETY: these are the same bytes as before, or the whole block, which `new` has filled. Its memory is
        // exactly as long as the block, so `try_reclaim` finds no other bytes.
        unsafe { self.0.set_len(if is_free { BLOCK_BYTES } else { unused }) };
        is_free
    }
}

impl Default for Inbox {
    fn default() -> Inbox {
        Inbox { current: Block::new(), full: Vec::new() }
    }
}

impl Inbox {
    /// The place for the next read. If possible, it is that of the last one, which is in the processor's cache.
    pub fn room(&mut self) -> &mut [u8] {
        self.current.rewind();
        &mut self.current.0[..ROOM_BYTES]
    }

    /// Takes the bytes that a read has put at the start of the room.
    pub fn take(&mut self, bytes: usize) -> BytesMut {
        if self.current.0.len() - bytes >= ROOM_BYTES {
            return self.current.0.split_to(bytes);
        }
        let next = match self.full.iter_mut().position(Block::rewind) {
            Some(free) => self.full.swap_remove(free),
            None if self.full.len() + 1 < BLOCKS_MAX => Block::new(),
            None => return BytesMut::from(&self.current.0[..bytes]),
        };
        let taken = self.current.0.split_to(bytes);
        self.full.push(std::mem::replace(&mut self.current, next));
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the bytes, and whether they are where the read has put them.
    fn read(inbox: &mut Inbox, value: u8, bytes: usize) -> (BytesMut, bool) {
        let room = inbox.room();
        room[..bytes].fill(value);
        let place = room.as_ptr();
        let taken = inbox.take(bytes);
        let is_in_place = taken.as_ptr() == place;
        (taken, is_in_place)
    }

    #[test]
    fn a_read_gets_the_place_of_the_last_one_only_if_that_is_free() {
        let mut inbox = Inbox::default();
        let (first, is_in_place) = read(&mut inbox, 1, 100);
        let place = first.as_ptr();
        let kept = first.freeze();
        let (second, _) = read(&mut inbox, 2, 100);
        assert!(is_in_place && kept == [1; 100][..] && second == [2; 100][..]);
        drop((kept, second));
        assert_eq!(inbox.room().as_ptr(), place);
    }

    #[test]
    fn bytes_that_wait_stay_as_they_are_and_keep_a_limited_number_of_blocks() {
        let mut inbox = Inbox::default();
        for _ in 0..2 {
            let reads: Vec<_> = (0..20).map(|value| read(&mut inbox, value, ROOM_BYTES)).collect();
            assert!((0..).zip(&reads).all(|(value, (bytes, _))| bytes[..] == [value; ROOM_BYTES]));
            // The last block keeps its room.
            let in_place = reads.iter().filter(|(_, is_in_place)| *is_in_place).count();
            assert_eq!(in_place, BLOCKS_MAX * BLOCK_BYTES / ROOM_BYTES - 1);
            assert_eq!(inbox.full.len() + 1, BLOCKS_MAX);
        }
    }
}
