//! The number of znodes below each znode, exact in every version.
//!
//! A create or a delete changes this number in all ancestors. To copy their bodies for that would cost more than the
//! change itself. So the number is the one part of a body that changes in place while pinned versions show it. Before
//! each change, the owner appends the old number to a log:
//!
//! ```text
//! log:   ... (/a, 6) (/, 9) │ (/a/b, 2) (/a, 7) (/, 10) (/a, 8) (/, 11)        body of /a: 9
//!                           └ the end of the log in a pinned version, which therefore has 7 below /a
//! ```
//!
//! A version has the number of the znode's first later entry, or without one, the number in the body.
//!
//! The log has *parts*. A version keeps only the part that it ends in, and the next one. This limits its memory, and
//! the search. When the log has grown beyond them, the bodies of that version must no longer change: the store then
//! copies them, once.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};

use super::index::Id;

/// Each part is twice as long as the one before, so that a small tree takes little memory.
const FIRST_PART_ENTRIES: usize = 16;
/// Enough for the uncommitted writes of a busy server. With more of them, ancestors are copied once for each part.
const PART_ENTRIES_MAX: usize = if cfg!(test) { 32 } else { 1 << 15 };
/// An entry that is not written yet. No znode has the id 0.
const UNWRITTEN: u64 = 0;

/// The number in a body, and the lower bits of the log's position at its last change in place.
#[repr(transparent)]
pub(super) struct Descendants(AtomicU64);

/// The log as one version has it.
#[derive(Clone)]
pub(super) struct DescendantLog {
    /// An entry is the id of a znode and its old number.
    parts: Arc<[Arc<[AtomicU64]>; 2]>,
    /// The position of the first part in the whole log.
    start: u64,
    /// The entries of the first part that precede this version.
    len: usize,
}

fn pair(high: u32, low: u32) -> u64 {
    u64::from(high) << 32 | u64::from(low)
}

fn halves(pair: u64) -> (u32, u32) {
    ((pair >> 32) as u32, pair as u32)
}

fn new_part(entries: usize) -> Arc<[AtomicU64]> {
    (0..entries.min(PART_ENTRIES_MAX)).map(|_| AtomicU64::new(UNWRITTEN)).collect()
}

impl Descendants {
    #[inline]
    pub(super) fn new(count: u32) -> Descendants {
        Descendants(AtomicU64::new(count.into()))
    }

    /// The number in the newest version that shows this body.
    #[inline]
    pub(super) fn last(&self) -> u32 {
        self.0.load(Relaxed) as u32
    }
}

impl Default for DescendantLog {
    fn default() -> DescendantLog {
        let parts = Arc::new([FIRST_PART_ENTRIES, 2 * FIRST_PART_ENTRIES].map(new_part));
        DescendantLog { parts, start: 0, len: 0 }
    }
}

impl DescendantLog {
    /// The number below a znode in this version. `of_body` is from the body that this version shows.
    pub(super) fn count(&self, id: Id, of_body: &Descendants) -> u32 {
        // The entries up to that change are visible from here on.
        let (changed_at, count) = halves(of_body.0.load(Acquire));
        // This saves most searches. If the position has wrapped around, the search is needless, but still correct.
        if u64::from(changed_at.wrapping_sub(self.position() as u32)) >= self.end() - self.position() {
            return count;
        }
        let later = self.parts[0][self.len..].iter().chain(&*self.parts[1]).map(|entry| entry.load(Relaxed));
        let mut written = later.take_while(|entry| *entry != UNWRITTEN).map(halves);
        written.find(|(changed, _)| *changed == id).map_or(count, |(_, old)| old)
    }

    /// Adds to the numbers in the newest bodies of these znodes, until the log is full. Every pinned version that shows
    /// one of the bodies must [reach](DescendantLog::end) beyond the position. Returns how many it has changed.
    #[inline(always)]
    pub(super) fn add<'a>(&mut self, mut znodes: impl Iterator<Item = (Id, &'a Descendants, i32)>) -> usize {
        let mut position = self.position();
        for entry in &self.parts[0][self.len..] {
            let Some((id, of_body, more)) = znodes.next() else { break };
            let old = of_body.last();
            entry.store(pair(id, old), Relaxed);
            of_body.0.store(pair(position as u32, old.wrapping_add_signed(more)), Release);
            position += 1;
        }
        let changed = (position - self.position()) as usize;
        self.len += changed;
        changed
    }

    /// Number of all earlier entries.
    #[inline]
    pub(super) fn position(&self) -> u64 {
        self.start + self.len as u64
    }

    /// The position of the first entry that this version cannot read.
    pub(super) fn end(&self) -> u64 {
        self.start + (self.parts[0].len() + self.parts[1].len()) as u64
    }

    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.len == self.parts[0].len()
    }

    /// Continues a full log.
    pub(super) fn begin_part(&mut self) {
        let next = Arc::clone(&self.parts[1]);
        let after = new_part(2 * next.len());
        *self = DescendantLog { parts: Arc::new([next, after]), start: self.position(), len: 0 };
    }
}
