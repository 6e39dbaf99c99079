//! Finds the cell of a znode by a hash of its path.
//!
//! The index has *pieces* of at most some thousand entries. An entry is 32 bits of the hash and the number of the cell.
//! A full piece is copied into a larger one, or into two. So no write waits for a copy of the whole index. A clone of
//! the index keeps the pieces that it has. The owner adds to those and removes from them until it replaces them, so
//! a clone may have later entries, and stale ones whose cells are free or reused. A lookup therefore compares the path,
//! and the bodies tell whether its version has the znode.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::{Arc, LazyLock};

/// The number of a cell. 0 means none.
pub type Id = u32;

/// A piece with more entries is divided. Building one takes about 0.1 ms.
const ENTRIES_MAX: usize = 1 << 14;
const EMPTY: u64 = 0;
/// Was removed. Searches go on behind it. Its cell is that of no znode, so they need not tell it from other entries.
const REMOVED: u64 = 1 << 32;

/// The first number of a piece counts the others that are not empty.
type Piece = Arc<[AtomicU64]>;

#[derive(Clone)]
pub(super) struct Index {
    /// A power of two. The highest bits of a hash choose one. Equal neighbours are one piece that is not divided yet.
    pieces: Vec<Piece>,
}

impl Default for Index {
    fn default() -> Index {
        Index { pieces: vec![build(&[])] }
    }
}

/// The hash of a path in the index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PathHash(pub(super) u32);

/// Hashes paths. All trees of a process use the same key, so a shard without a tree can do that too.
#[derive(Clone, Copy)]
pub struct PathHasher {
    /// Clients must not know it, or they could choose many paths with the same hash.
    key: u64,
}

impl Default for PathHasher {
    #[inline]
    fn default() -> PathHasher {
        // Linux chooses addresses at random, so no client can know this one.
        static KEY: LazyLock<u64> =
            LazyLock::new(|| (Arc::as_ptr(&Arc::new(0_u8)).addr() as u64).wrapping_mul(0xa076_1d64_78bd_642f));
        PathHasher { key: *KEY }
    }
}

impl PathHasher {
    #[inline]
    pub fn hash(self, path: &[u8]) -> PathHash {
        PathHash(hash(self.key, path))
    }
}

/// Multiplies, and mixes both halves of the product.
fn mix(a: u64, b: u64) -> u64 {
    let product = u128::from(a) * u128::from(b);
    product as u64 ^ (product >> 64) as u64
}

#[inline]
fn hash(key: u64, path: &[u8]) -> u32 {
    const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
    let fold = |hash: u64, words: u128| mix(hash ^ words as u64, (words >> 64) as u64 ^ key.rotate_left(32) ^ ODD);
    let mut hash = key ^ path.len() as u64;
    // The last words may contain bytes of those before them. This takes less time than to copy the rest.
    let last = if let Some(last) = path.last_chunk() {
        let words = path[..path.len() - 1].as_chunks().0;
        hash = words.iter().fold(hash, |hash, words| fold(hash, u128::from_le_bytes(*words)));
        u128::from_le_bytes(*last)
    } else if let Some(first) = path.first_chunk()
        && let Some(last) = path.last_chunk()
    {
        u128::from(u64::from_le_bytes(*first)) << 64 | u128::from(u64::from_le_bytes(*last))
    } else {
        path.iter().fold(0, |last: u64, byte| last << 8 | u64::from(*byte)).into()
    };
    (mix(fold(hash, last), ODD) >> 32) as u32
}

fn entry(hash: u32, id: Id) -> u64 {
    u64::from(hash) << 32 | u64::from(id)
}

fn hash_of(entry: u64) -> u32 {
    (entry >> 32) as u32
}

/// Which of so many pieces has a hash.
#[inline]
fn piece_of(hash: u32, pieces: usize) -> usize {
    ((u64::from(hash) * pieces as u64) >> 32) as usize
}

/// Cells that get their index only when all of them are known. This takes a fraction of the time.
#[derive(Default)]
pub(super) struct Unindexed(Vec<u64>);

impl Unindexed {
    pub(super) fn push(&mut self, hash: u32, id: Id) {
        self.0.push(entry(hash, id));
    }
}

/// Where the search for a hash begins. Pieces have any length, so this scales the hash. The multiplication moves its
/// lower bits up, because the highest ones are the same in the whole piece.
#[inline]
fn start(piece: &[AtomicU64], hash: u32) -> usize {
    let spread = u64::from(hash.wrapping_mul(0x9e37_79b1));
    1 + ((spread * (piece.len() - 1) as u64) >> 32) as usize
}

/// Makes a piece of these entries, with half as much room again.
fn build(entries: &[u64]) -> Piece {
    let piece: Piece = (0..1 + entries.len() + entries.len() / 2 + 15).map(|_| AtomicU64::new(EMPTY)).collect();
    piece[0].store(entries.len() as u64, Relaxed);
    for entry in entries {
        let mut at = start(&piece, hash_of(*entry));
        while piece[at].load(Relaxed) != EMPTY {
            at = after(at, piece.len());
        }
        piece[at].store(*entry, Relaxed);
    }
    piece
}

#[inline]
fn after(at: usize, len: usize) -> usize {
    if at + 1 == len { 1 } else { at + 1 }
}

impl Index {
    /// An index of these cells. `same` gets each group of cells whose hashes are the same, because two of them may have
    /// the same path.
    pub(super) fn of(cells: Unindexed, mut same: impl FnMut(&[Id])) -> Index {
        let Unindexed(mut entries) = cells;
        entries.sort_unstable();
        for group in entries.chunk_by(|one, next| hash_of(*one) == hash_of(*next)).filter(|group| group.len() > 1) {
            same(&group.iter().map(|entry| *entry as Id).collect::<Vec<Id>>());
        }
        let pieces = entries.len().div_ceil(ENTRIES_MAX).next_power_of_two();
        let mut rest = &entries[..];
        let next = |piece| {
            let end = rest.partition_point(|entry| piece_of(hash_of(*entry), pieces) <= piece);
            build(rest.split_off(..end).expect("it is within the rest"))
        };
        Index { pieces: (0..pieces).map(next).collect() }
    }

    #[inline]
    fn place(&self, hash: u32) -> usize {
        piece_of(hash, self.pieces.len())
    }

    /// Where a search for this hash begins.
    #[inline]
    pub(super) fn place_of(&self, hash: u32) -> &AtomicU64 {
        let piece = &self.pieces[self.place(hash)];
        &piece[start(piece, hash)]
    }

    /// The cells whose paths may have this hash. The cell 0 may be among them.
    #[inline(always)]
    pub(super) fn candidates(&self, hash: u32) -> impl Iterator<Item = Id> {
        let piece = &self.pieces[self.place(hash)][..];
        let mut at = start(piece, hash);
        std::iter::from_fn(move || {
            loop {
                let Some(found) = piece.get(at).map(|entry| entry.load(Acquire)) else {
                    at = 1;
                    continue;
                };
                at += 1;
                match found {
                    EMPTY => return None,
                    _ if hash_of(found) != hash => {}
                    _ => return Some(found as Id),
                }
            }
        })
    }

    /// Adds a cell. `cells` is the number of all cells.
    pub(super) fn insert(this: &mut Arc<Index>, hash: u32, id: Id, cells: usize) {
        loop {
            let piece = &this.pieces[this.place(hash)];
            let used = piece[0].load(Relaxed);
            // An eighth stays empty, so that searches end soon.
            if used as usize >= (piece.len() - 1) / 8 * 7 {
                Index::make_room(this, hash, cells);
                continue;
            }
            let mut at = start(piece, hash);
            loop {
                let found = piece[at].load(Relaxed);
                if matches!(found, EMPTY | REMOVED) {
                    piece[0].store(used + u64::from(found == EMPTY), Relaxed);
                    // Whoever finds the entry also sees the cell.
                    return piece[at].store(entry(hash, id), Release);
                }
                at = after(at, piece.len());
            }
        }
    }

    /// Removes a cell, which must be there.
    pub(super) fn remove(&self, hash: u32, id: Id) {
        let piece = &self.pieces[self.place(hash)];
        let mut at = start(piece, hash);
        loop {
            let found = piece[at].load(Relaxed);
            assert!(found != EMPTY, "a cell is not in the index");
            if found == entry(hash, id) {
                return piece[at].store(REMOVED, Relaxed);
            }
            at = after(at, piece.len());
        }
    }

    /// Builds the piece for this hash anew.
    #[cold]
    fn make_room(this: &mut Arc<Index>, hash: u32, cells: usize) {
        let index = Arc::make_mut(this);
        let at = index.place(hash);
        let piece = Arc::clone(&index.pieces[at]);
        let numbers = piece[1..].iter().map(|number| number.load(Relaxed));
        let entries: Vec<u64> = numbers.filter(|number| !matches!(*number, EMPTY | REMOVED)).collect();
        let is_same = |other: &Piece| Arc::ptr_eq(other, &piece);
        let mut from = at - index.pieces[..at].iter().rev().take_while(|other| is_same(other)).count();
        let mut to = at + index.pieces[at..].iter().take_while(|other| is_same(other)).count();
        // With evenly spread hashes, there are about as many pieces as needed. If many hashes begin alike, their piece
        // grows instead.
        let may_double = index.pieces.len() * ENTRIES_MAX <= 4 * cells;
        if entries.len() <= ENTRIES_MAX || (to - from == 1 && !may_double) {
            return index.pieces[from..to].fill(build(&entries));
        }
        if to - from == 1 {
            index.pieces = index.pieces.iter().flat_map(|piece| [Arc::clone(piece), Arc::clone(piece)]).collect();
            from *= 2;
            to *= 2;
        }
        let middle = (from + to) / 2;
        let is_left = |entry: &u64| index.place(hash_of(*entry)) < middle;
        let (left, right): (Vec<u64>, Vec<u64>) = entries.into_iter().partition(is_left);
        index.pieces[from..middle].fill(build(&left));
        index.pieces[middle..to].fill(build(&right));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn check(hashes: impl Fn(u32) -> u32, count: u32) {
        let mut index = Arc::new(Index::default());
        let mut there: BTreeSet<Id> = BTreeSet::new();
        let mut old = Arc::clone(&index);
        let mut old_ids = there.clone();
        for id in 1..=count {
            Index::insert(&mut index, hashes(id), id, id as usize);
            there.insert(id);
            if id % 3 == 0 {
                index.remove(hashes(id / 3), id / 3);
                there.remove(&(id / 3));
                old_ids.remove(&(id / 3));
            }
            if id == count / 2 {
                old = Arc::clone(&index);
                old_ids = there.clone();
            }
        }
        for id in 1..=count {
            let is_found = index.candidates(hashes(id)).any(|found| found == id);
            assert_eq!(is_found, there.contains(&id), "{id}");
            assert!(!old_ids.contains(&id) || old.candidates(hashes(id)).any(|found| found == id), "{id} before");
        }
        let slots: usize = index.pieces.chunk_by(Arc::ptr_eq).map(|same| same[0].len()).sum();
        assert!(slots <= 2 * there.len() + 100, "{slots} slots for {} entries", there.len());
    }

    #[test]
    fn entries_are_found_while_pieces_are_divided() {
        check(|id| hash(7, &id.to_be_bytes()), 200_000);
    }

    #[test]
    fn an_index_of_known_cells_finds_the_same() {
        for count in [0, 1, 100_000] {
            let mut cells = Unindexed::default();
            for id in 1..=count {
                cells.push(hash(7, &Id::to_be_bytes(id / 2)), id);
            }
            let mut same = BTreeSet::new();
            let mut index = Arc::new(Index::of(cells, |group| same.extend(group.to_vec())));
            assert!((2..count).all(|id| same.contains(&id)));
            Index::insert(&mut index, 5, count + 1, count as usize + 1);
            assert!(index.candidates(5).any(|found| found == count + 1));
            for id in 1..=count {
                assert!(index.candidates(hash(7, &(id / 2).to_be_bytes())).any(|found| found == id), "{id}");
            }
        }
    }

    #[test]
    fn equal_hashes_and_hashes_that_begin_alike_do_no_harm() {
        check(|_| 5, 400);
        check(|id| id, 60_000);
    }
}
