//! What a pinned version keeps in memory.

use std::collections::VecDeque;

use super::prefetch;
use crate::tree::body::OwnedBody;
use crate::tree::index::Id;

/// Something that a pinned version may show, and no later one.
pub(super) enum Replaced {
    /// With its cell, and its length in cache lines.
    Body(OwnedBody, Id, u8),
    /// A deleted znode, which is still in the index and in the list of its siblings.
    Znode(Id),
}

/// A queue in parts, which takes no pause to grow. Its length is limited by the znodes that its version shows, and by
/// the changes of one batch.
#[derive(Default)]
pub(super) struct Queue {
    /// The older things, usually none.
    full: VecDeque<Part>,
    last: Part,
}

pub(super) type Part = VecDeque<Replaced>;

const QUEUE_PART: usize = 4096;
/// Most empty parts that are kept. Their memory is in the processor's cache, unlike new memory.
const SPARE_PARTS_MAX: usize = 16;
const FETCHED_AHEAD: usize = 8;

impl Queue {
    #[inline(always)]
    pub(super) fn push(&mut self, what: Replaced, spare: &mut Vec<Part>) {
        if self.last.len() == self.last.capacity().min(QUEUE_PART) {
            self.make_room(spare);
        }
        self.last.push_back(what);
    }

    #[cold]
    fn make_room(&mut self, spare: &mut Vec<Part>) {
        if self.last.len() == QUEUE_PART {
            self.full.push_back(std::mem::take(&mut self.last));
        }
        if self.last.is_empty() {
            self.last = spare.pop().unwrap_or_default();
        }
    }

    /// Also fetches a body behind it, because the next new body gets its memory.
    #[inline(always)]
    pub(super) fn pop(&mut self, spare: &mut Vec<Part>) -> Option<Replaced> {
        let part = self.full.front_mut().unwrap_or(&mut self.last);
        let first = part.pop_front();
        if let Some(Replaced::Body(body, _, lines)) = part.get(FETCHED_AHEAD) {
            prefetch(body.body().head(), usize::from(*lines));
        }
        if part.is_empty() {
            self.recycle_first_part(spare);
        }
        first
    }

    pub(super) fn is_large(&self) -> bool {
        !self.full.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Replaced> {
        self.full.iter().flatten().chain(&self.last)
    }

    pub(super) fn into_bodies(self) -> impl Iterator<Item = OwnedBody> {
        let all = self.full.into_iter().flatten().chain(self.last);
        all.filter_map(|what| if let Replaced::Body(body, ..) = what { Some(body) } else { None })
    }

    #[cold]
    fn recycle_first_part(&mut self, spare: &mut Vec<Part>) {
        let empty = self.full.pop_front().unwrap_or_else(|| std::mem::take(&mut self.last));
        if spare.len() < SPARE_PARTS_MAX && empty.capacity() > 0 {
            spare.push(empty);
        }
    }
}
