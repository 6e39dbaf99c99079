//! Returns to an earlier content of the znodes: after a failed multi, or to a pinned version.
//!
//! A multi pins no version, because then none of its changes could happen in place. Instead, an *undo log* has what
//! each changed cell contained before. While it is open, nothing that a version shows is freed, and deleted znodes keep
//! their cells. So its ids stay valid.

use super::{Replaced, Store, View, load};
use crate::tree::body::{Body, Content, Counts, OwnedBody};
use crate::tree::index::Id;

/// Most entries whose memory is kept for the next multi.
const ENTRIES_KEPT: usize = 256;

#[derive(Default)]
pub(super) struct UndoLog {
    pub(super) is_open: bool,
    /// One for each change, in their order.
    entries: Vec<(Id, Before)>,
    /// The znodes that were deleted, which leave the tree at the end.
    pub(super) deleted: Vec<Id>,
}

enum Before {
    Missing,
    /// The body of this version, which stays in the cell, because a pinned version shows it.
    Shown(u64),
    Copy(OwnedBody),
}

impl UndoLog {
    /// Must precede each change of a cell. `body` is its newest one, if it has one.
    #[inline(always)]
    pub(super) fn note(&mut self, id: Id, body: Option<Body<'_>>, newest_pinned: u64) {
        if self.is_open {
            self.push(id, body, newest_pinned);
        }
    }

    fn push(&mut self, id: Id, body: Option<Body<'_>>, newest_pinned: u64) {
        let before = match body.filter(|body| !body.is_deleted()) {
            None => Before::Missing,
            Some(body) if body.version() <= newest_pinned => Before::Shown(body.version()),
            Some(body) => Before::Copy(OwnedBody::new(&body.content())),
        };
        self.entries.push((id, before));
    }
}

impl Store {
    /// Opens the undo log. [`Store::keep`] or [`Store::undo`] must follow, in the same transaction.
    pub(in crate::tree) fn record(&mut self) {
        assert!(!std::mem::replace(&mut self.undo.is_open, true), "a multi contains no other one");
    }

    /// Closes the undo log.
    pub(in crate::tree) fn keep(&mut self, view: &View) {
        self.undo.is_open = false;
        self.undo.entries.clear();
        self.undo.entries.shrink_to(ENTRIES_KEPT);
        let mut deleted = std::mem::take(&mut self.undo.deleted);
        deleted.drain(..).for_each(|id| self.leave_soon(view, id));
        deleted.shrink_to(ENTRIES_KEPT);
        self.undo.deleted = deleted;
    }

    /// Undoes all changes since [`Store::record`], and closes the undo log.
    pub(in crate::tree) fn undo(&mut self, view: &mut View) {
        self.undo.is_open = false;
        let mut entries = std::mem::take(&mut self.undo.entries);
        // The sort is stable, so the first entry of each cell remains.
        entries.sort_by_key(|(id, _)| *id);
        entries.dedup_by_key(|(id, _)| *id);
        let earlier = entries.into_iter().map(|(id, before)| {
            let body = match &before {
                Before::Missing => None,
                Before::Shown(version) => {
                    let mut bodies = std::iter::successors(Some(view.newest_body(id)), |body| load(body.older()));
                    Some(bodies.find(|body| body.version() == *version).expect("nothing was freed"))
                }
                Before::Copy(copy) => Some(copy.body()),
            };
            Earlier::new(view, id, body)
        });
        let earlier = earlier.collect();
        self.restore(view, earlier);
        self.keep(view);
    }

    /// Puts the content of a pinned version back into these cells, each of which may occur once.
    pub(in crate::tree) fn revert(&mut self, view: &mut View, before: &View, cells: impl Iterator<Item = Id>) {
        self.assert_is_mine(before);
        let earlier = cells.map(|id| Earlier::new(view, id, before.body(id))).collect();
        self.restore(view, earlier);
    }

    /// The znodes of a pinned version that have changed or were deleted since, some more than once. Their replaced
    /// bodies wait in the queue of that version or of a later one.
    pub(in crate::tree) fn changed_since(&self, before: &View) -> impl Iterator<Item = Id> {
        let pinned = self.pins.iter().map(|ended| (ended.version, &ended.shown));
        let queues = pinned.chain(self.unused.iter().map(|(version, shown)| (*version, shown)));
        let later = queues.filter(|(version, _)| *version >= before.pin.version);
        let replaced = later.flat_map(|(_, queue)| queue.iter());
        replaced.map(|(Replaced::Body(_, id, _) | Replaced::Znode(id))| *id).filter(|id| before.body(*id).is_some())
    }

    /// The znodes that have changed since a pinned version, including the new ones. Visits every cell.
    pub(in crate::tree) fn all_changed_since(&self, view: &View, before: &View) -> Vec<Id> {
        let is_later = |id: &Id| load(&view.cell(*id).body).is_some_and(|body| body.version() > before.pin.version);
        (super::ROOT..self.cells).filter(is_later).collect()
    }

    /// These are new changes, which no pinned version sees.
    fn restore(&mut self, view: &mut View, earlier: Vec<Earlier>) {
        let (mut revived, mut created) = (Vec::new(), Vec::new());
        for Earlier { id, body } in earlier {
            let exists = !view.newest_body(id).is_deleted();
            match body {
                Some(body) => {
                    revived.extend((!exists).then_some(id));
                    self.replace(view, id, body);
                }
                None => created.extend(exists.then(|| (view.path(id), id))),
            }
        }
        revived.into_iter().for_each(|id| self.count_in_ancestors(view, id, 1));
        // Each znode goes before its parent.
        created.sort_unstable_by_key(|(path, _)| std::cmp::Reverse(path.len()));
        created.into_iter().for_each(|(path, id)| self.delete(view, id, view.hash(&path)));
    }
}

/// What a cell must contain again.
struct Earlier {
    id: Id,
    /// `None` if the znode did not exist.
    body: Option<OwnedBody>,
}

impl Earlier {
    /// The number of descendants stays, because only [`Store::count_in_ancestors`] may change it.
    fn new(view: &View, id: Id, body: Option<Body<'_>>) -> Earlier {
        let body = body.map(Body::content).map(|content| {
            let counts = Counts { descendants: view.newest_body(id).counts().descendants, ..content.counts };
            // A client may repeat its failed multi, and each copy would stay for a grace period.
            OwnedBody::sharing_long_data(&Content { counts, ..content })
        });
        Earlier { id, body }
    }
}
