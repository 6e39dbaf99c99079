//! Returns to an earlier content of the znodes: after a failed multi, or to a pinned version.
//!
//! A multi pins no version, because then none of its changes could happen in place. Instead, an *undo log* has what
//! each changed cell contained before. While it is open, nothing that a version shows is freed, and deleted znodes keep
//! their cells. So its ids stay valid.

use super::{Replaced, Store, View, load};
use crate::tree::body::{Body, Content, Counts, OwnedBody};
use crate::tree::index::Id;
use crate::tree::packed::Packed;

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
    /// Only these fields were changed. The cell's next other entry has the rest, or else its newest body.
    Metadata {
        digest: u32,
        children: u32,
        meta: Packed,
    },
}

impl Before {
    /// `later` are the further entries of the cell. `None` if the znode did not exist.
    fn content<'a>(&'a self, later: &'a [(Id, Before)], newest: Body<'a>) -> Option<Content<'a>> {
        match self {
            Before::Missing => None,
            Before::Shown(version) => {
                let mut bodies = std::iter::successors(Some(newest), |body| load(body.older()));
                Some(bodies.find(|body| body.version() == *version).expect("nothing was freed").content())
            }
            Before::Copy(copy) => Some(copy.body().content()),
            Before::Metadata { digest, children, meta } => {
                let whole = later.iter().find(|(_, before)| !matches!(before, Before::Metadata { .. }));
                let rest = match whole {
                    Some((_, whole)) => whole.content(&[], newest).expect("the znode has existed since"),
                    None => newest.content(),
                };
                let counts = Counts { children: *children, ..rest.counts };
                Some(Content { digest: *digest, counts, meta: meta.as_bytes(), ..rest })
            }
        }
    }
}

impl UndoLog {
    /// Must precede each change of a cell. `body` is its newest one, if it has one.
    #[inline(always)]
    pub(super) fn note(&mut self, id: Id, body: Option<Body<'_>>, newest_pinned: u64) {
        if self.is_open {
            self.push(id, body, newest_pinned);
        }
    }

    /// Like [`UndoLog::note`], before a change in place that keeps the data. A parent has one for each of its new or
    /// deleted children, so this copies no body.
    #[inline(always)]
    pub(super) fn note_metadata(&mut self, id: Id, body: Body<'_>) {
        if self.is_open {
            let meta = Packed::copy_of(body.meta());
            self.entries.push((id, Before::Metadata { digest: body.digest(), children: body.children(), meta }));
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
    pub(in crate::tree) fn keep(&mut self, view: &mut View) {
        self.undo.is_open = false;
        self.count_all(view);
        self.undo.entries.clear();
        self.undo.entries.shrink_to(ENTRIES_KEPT);
        let mut deleted = std::mem::take(&mut self.undo.deleted);
        for id in deleted.drain(..) {
            self.remove_when_unseen(view, id);
        }
        deleted.shrink_to(ENTRIES_KEPT);
        self.undo.deleted = deleted;
    }

    /// Undoes all changes since [`Store::record`], and closes the undo log.
    pub(in crate::tree) fn undo(&mut self, view: &mut View) {
        self.undo.is_open = false;
        self.count_all(view);
        let mut entries = std::mem::take(&mut self.undo.entries);
        // The sort is stable, so the entries of each cell keep their order.
        entries.sort_by_key(|(id, _)| *id);
        let earlier = entries.chunk_by(|(one, _), (next, _)| one == next).map(|of_cell| {
            let ((id, first), later) = of_cell.split_first().expect("a chunk is not empty");
            Earlier::new(view, *id, first.content(later, view.newest_body(*id)))
        });
        let earlier = earlier.collect();
        self.restore(view, earlier);
        self.keep(view);
    }

    /// Puts the content of a pinned version back into these cells, each of which may occur once.
    pub(in crate::tree) fn revert(&mut self, view: &mut View, before: &View, cells: impl Iterator<Item = Id>) {
        self.assert_owns(before);
        let earlier = cells.map(|id| Earlier::new(view, id, before.body(id).map(Body::content))).collect();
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
        let mut revived = Vec::new();
        let mut created = Vec::new();
        for Earlier { id, body } in earlier {
            let exists = !view.newest_body(id).is_deleted();
            match body {
                Some(body) => {
                    if !exists {
                        revived.push(id);
                    }
                    self.replace(view, id, body);
                }
                None if exists => created.push((view.path(id), id)),
                None => {}
            }
        }
        for id in revived {
            self.count_in_ancestors(view, id, 1);
        }
        // Each znode goes before its parent.
        created.sort_unstable_by_key(|(path, _)| std::cmp::Reverse(path.len()));
        for (path, id) in created {
            self.delete(view, id, view.hash(&path));
        }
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
    fn new(view: &View, id: Id, content: Option<Content<'_>>) -> Earlier {
        let body = content.map(|content| {
            let counts = Counts { descendants: view.newest_body(id).counts().descendants, ..content.counts };
            // A client may repeat its failed multi, and each copy would stay for a grace period.
            OwnedBody::sharing_long_data(&Content { counts, ..content })
        });
        Earlier { id, body }
    }
}
