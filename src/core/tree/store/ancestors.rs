//! Keeps the number of descendants in all ancestors of a znode that is created or deleted.
//!
//! The parts of a multi share most ancestors, and their changes often cancel out. So within a multi, each change waits
//! at the znode's parent. At the end, all of them move up together, one level at a time, and merge where they meet.

use std::sync::atomic::Ordering::Relaxed;

use super::{Cells, GROUP_CELLS, NONE, Store, View, load};
use crate::tree::body::OwnedBody;
use crate::tree::descendants::Descendants;
use crate::tree::index::Id;

/// With so many waiting changes, all are counted before the multi goes on. Merging takes the square of their number.
const UNCOUNTED_MAX: usize = 8;

/// A change of the number of descendants, which this znode and its ancestors do not have yet.
#[derive(Clone, Copy)]
pub(super) struct Uncounted {
    id: Id,
    more: i32,
}

impl View {
    /// The sum of the waiting changes at and below a znode. Only the owner's view has any, during a multi.
    pub(super) fn uncounted_below(&self, top: Id) -> i32 {
        let upwards = |id| std::iter::successors(Some(id), |id| Some(self.parent(*id)).filter(|id| *id != NONE));
        self.uncounted.iter().filter(|change| upwards(change.id).any(|id| id == top)).map(|change| change.more).sum()
    }
}

impl Store {
    /// Adds to the number of descendants of all znodes above this one. Its parent must count it as a child already if
    /// it is new. Nothing else may change that number while a version is pinned.
    #[inline]
    pub(in crate::tree) fn count_in_ancestors(&mut self, view: &mut View, id: Id, more: i32) {
        let change = Uncounted { id: view.parent(id), more };
        if !self.undo.is_open {
            return self.count_upwards(view, change);
        }
        match view.uncounted.iter_mut().find(|other| other.id == change.id) {
            Some(other) => other.more += more,
            None => view.uncounted.push(change),
        }
        if view.uncounted.len() == UNCOUNTED_MAX {
            self.count_all(view);
        }
    }

    /// Must precede the deletion of a znode, because no change can move through it afterwards.
    #[inline]
    pub(super) fn count_before_deletion(&mut self, view: &mut View, id: Id) {
        // Those below it were deleted before, so their changes have arrived here.
        if view.uncounted.iter().any(|change| change.id == id) {
            self.count_all(view);
        }
    }

    /// Counts all waiting changes.
    pub(super) fn count_all(&mut self, view: &mut View) {
        let mut changes = std::mem::take(&mut view.uncounted);
        changes.retain(|change| change.more != 0);
        while changes.len() > 1 {
            self.count_one_level(view, &mut changes);
            merge(&mut changes);
        }
        if let Some(last) = changes.pop() {
            self.count_upwards(view, last);
        }
        view.uncounted = changes;
    }

    /// Counts each change in its znode, and moves it to the parent.
    #[inline(always)]
    fn count_one_level(&mut self, view: &mut View, mut changes: &mut [Uncounted]) {
        self.begin_version_if_pinned(view);
        loop {
            let cells = &*view.cells;
            let behind = self.newest_behind_log;
            let counted = view.descendants.add(changes.iter_mut().map_while(|change| change.step(cells, behind)));
            changes = &mut changes[counted..];
            let Some(next) = changes.first() else { return };
            self.make_countable(view, next.id);
        }
    }

    fn count_upwards(&mut self, view: &mut View, mut change: Uncounted) {
        self.begin_version_if_pinned(view);
        loop {
            let cells = &*view.cells;
            let behind = self.newest_behind_log;
            view.descendants.add(std::iter::from_fn(|| change.step(cells, behind)));
            if change.id == NONE {
                return;
            }
            self.make_countable(view, change.id);
        }
    }

    /// Removes one reason why the number in this znode's newest body cannot change.
    #[cold]
    fn make_countable(&mut self, view: &mut View, id: Id) {
        if view.descendants.is_full() {
            view.descendants.begin_part();
            let behind = self.pins.partition_point(|ended| ended.log_end <= view.descendants.position());
            self.newest_behind_log = behind.checked_sub(1).map_or(0, |at| self.pins[at].version);
        } else {
            let copy = OwnedBody::new(&view.newest_body(id).content());
            self.replace(view, id, copy);
        }
    }
}

impl Uncounted {
    /// Moves to the parent, and returns what the log must add. `None` above the root, and if the body is not later than
    /// the version `behind`, which cannot read the log's next entries.
    #[inline(always)]
    fn step<'a>(&mut self, cells: &'a Cells, behind: u64) -> Option<(Id, &'a Descendants, i32)> {
        // The cell of `NONE` has no body.
        let cell = &cells[self.id as usize / GROUP_CELLS][self.id as usize % GROUP_CELLS];
        let body = load(&cell.body).filter(|body| body.version() > behind)?;
        let of_body = body.descendants().expect("an ancestor has counts");
        Some((std::mem::replace(&mut self.id, cell.parent.load(Relaxed)), of_body, self.more))
    }
}

/// Joins the changes at the same znode. Drops those that cancel out, or have passed the root.
#[inline(always)]
fn merge(changes: &mut Vec<Uncounted>) {
    for at in (0..changes.len()).rev() {
        let Uncounted { id, more } = changes[at];
        match changes[..at].iter_mut().find(|earlier| earlier.id == id) {
            Some(earlier) => earlier.more += more,
            None if id != NONE && more != 0 => continue,
            None => {}
        }
        changes.swap_remove(at);
    }
}
