//! Containers for the table of watches that grow and shrink incrementally. Setting a watch never has to move a million
//! others, and a shard does not keep the memory of removed watches, which another shard may need next.

use std::ops::{Index, IndexMut};

use hashbrown::HashTable;

/// Values per chunk. They move only while their chunk grows.
const CHUNK: usize = 1024;
/// Number of hash tables in an index.
const PARTS: usize = 256;
/// A hash table with more memory than this for each number shrinks. It needs 6 to 12 bytes.
const INDEX_BYTES_PER_NUMBER_MAX: usize = 48;
/// A smaller one never does.
const INDEX_BYTES_KEPT: usize = 256;

/// A slab: values with small numbers, which are reused. A chunk without values has no memory.
pub(super) struct Chunks<T> {
    chunks: Vec<Chunk<T>>,
    /// The chunks that are not full. New values go to the last one.
    with_room: Vec<usize>,
    len: usize,
}

struct Chunk<T> {
    values: Vec<Option<T>>,
    /// The places in `values` that are `None`.
    free: Vec<u16>,
}

impl<T> Default for Chunks<T> {
    fn default() -> Chunks<T> {
        Chunks { chunks: Vec::new(), with_room: Vec::new(), len: 0 }
    }
}

impl<T> Chunks<T> {
    /// Adds a value and returns its number.
    pub(super) fn insert(&mut self, value: T) -> u32 {
        if self.with_room.is_empty() {
            self.with_room.push(self.chunks.len());
            self.chunks.push(Chunk::new());
        }
        let at = self.with_room[self.with_room.len() - 1];
        let chunk = &mut self.chunks[at];
        let place = chunk.free.pop().map_or(chunk.values.len(), usize::from);
        match chunk.values.get_mut(place) {
            Some(free) => *free = Some(value),
            None => chunk.values.push(Some(value)),
        }
        if chunk.len() == CHUNK {
            self.with_room.pop();
        }
        self.len += 1;
        u32::try_from(at * CHUNK + place).expect("memory runs out first")
    }

    /// Panics if the number has no value.
    pub(super) fn remove(&mut self, number: u32) -> T {
        let at = number as usize / CHUNK;
        let chunk = &mut self.chunks[at];
        if chunk.len() == CHUNK {
            self.with_room.push(at);
        }
        let place = number as usize % CHUNK;
        let value = chunk.values[place].take().expect("the number is in use");
        if chunk.len() == 1 {
            *chunk = Chunk::new();
        } else {
            chunk.free.push(place as u16);
        }
        self.len -= 1;
        value
    }

    pub(super) fn get(&self, number: u32) -> Option<&T> {
        self.chunks.get(number as usize / CHUNK)?.values.get(number as usize % CHUNK)?.as_ref()
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &T> {
        self.chunks.iter().flat_map(|chunk| chunk.values.iter().flatten())
    }

    /// Whether no value was ever added.
    pub(super) fn is_unused(&self) -> bool {
        self.chunks.is_empty()
    }
}

impl<T> Chunk<T> {
    fn new() -> Chunk<T> {
        Chunk { values: Vec::new(), free: Vec::new() }
    }

    fn len(&self) -> usize {
        self.values.len() - self.free.len()
    }
}

impl<T> Index<u32> for Chunks<T> {
    type Output = T;

    fn index(&self, number: u32) -> &T {
        self.get(number).expect("the number is in use")
    }
}

impl<T> IndexMut<u32> for Chunks<T> {
    fn index_mut(&mut self, number: u32) -> &mut T {
        self.chunks[number as usize / CHUNK].values[number as usize % CHUNK].as_mut().expect("the number is in use")
    }
}

/// Finds numbers by a hash. Never iterated, because the order of hash tables is not defined.
#[derive(Default)]
pub(super) struct Numbers {
    /// Empty, or [`PARTS`] tables.
    parts: Vec<HashTable<u32>>,
    len: usize,
}

impl Numbers {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The number with this hash for which `is_it` returns true.
    pub(super) fn find(&self, hash: u64, mut is_it: impl FnMut(u32) -> bool) -> Option<u32> {
        self.parts.get(part_of(hash))?.find(hash, |number| is_it(*number)).copied()
    }

    /// Adds a number. `hash_of` returns the hash of any number in the index.
    pub(super) fn insert(&mut self, hash: u64, number: u32, hash_of: impl Fn(u32) -> u64) {
        self.parts.resize_with(PARTS, HashTable::new);
        self.parts[part_of(hash)].insert_unique(hash, number, |number| hash_of(*number));
        self.len += 1;
    }

    /// Removes a number if it exists. `hash_of` is as for [`Numbers::insert`].
    pub(super) fn remove(&mut self, hash: u64, number: u32, hash_of: impl Fn(u32) -> u64) {
        let Some(part) = self.parts.get_mut(part_of(hash)) else { return };
        if let Ok(found) = part.find_entry(hash, |found| *found == number) {
            found.remove();
            self.len -= 1;
        }
        if part.allocation_size() > INDEX_BYTES_KEPT + part.len() * INDEX_BYTES_PER_NUMBER_MAX {
            part.shrink_to(2 * part.len(), |number| hash_of(*number));
        }
    }
}

/// Uses bits from the middle, because the hash table uses those at both ends.
fn part_of(hash: u64) -> usize {
    (hash >> 32) as usize % PARTS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_stay_where_they_are_and_numbers_are_found() {
        const COUNT: u32 = 10 * CHUNK as u32 + 1;
        let hash_of = |number: u32| u64::from(number / 3).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut chunks = Chunks::default();
        let mut numbers = Numbers::default();
        let mut place = None;
        for number in 0..COUNT {
            assert_eq!(chunks.insert(number.to_string()), number);
            numbers.insert(hash_of(number), number, hash_of);
            if number as usize >= CHUNK {
                assert_eq!(*place.get_or_insert(&raw const chunks[5]), &raw const chunks[5]);
            }
        }
        chunks[7].push('x');
        assert_eq!((&*chunks[7], &*chunks[COUNT - 1]), ("7x", &*(COUNT - 1).to_string()));
        for number in (0..COUNT).step_by(2) {
            numbers.remove(hash_of(number), number, hash_of);
            numbers.remove(hash_of(number), number, hash_of);
        }
        assert_eq!(numbers.len(), COUNT as usize / 2);
        for number in 0..COUNT {
            let found = numbers.find(hash_of(number), |found| found == number);
            assert_eq!(found, (number % 2 == 1).then_some(number));
        }
    }

    #[test]
    fn one_remaining_value_does_not_keep_the_memory_of_the_others() {
        const COUNT: u32 = 100 * CHUNK as u32;
        let hash_of = |number: u32| u64::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut chunks = Chunks::default();
        let mut numbers = Numbers::default();
        let kept = chunks.insert(0);
        for _ in 0..2 {
            let added: Vec<u32> = (1..COUNT).map(|value| chunks.insert(value)).collect();
            assert!(added.iter().all(|number| *number < COUNT), "numbers are reused");
            for number in &added {
                numbers.insert(hash_of(*number), *number, hash_of);
            }
            for (value, number) in (1..).zip(added) {
                numbers.remove(hash_of(number), number, hash_of);
                assert_eq!(chunks.remove(number), value);
                assert_eq!(chunks.get(number), None);
            }
            assert_eq!((chunks.len(), chunks[kept]), (1, 0));
            assert_eq!(chunks.chunks.iter().map(|chunk| chunk.values.capacity()).sum::<usize>(), CHUNK);
            assert!(numbers.parts.iter().all(|part| part.allocation_size() <= INDEX_BYTES_KEPT));
        }
    }
}
