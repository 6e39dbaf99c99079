//! Skips the watch lookups when many unwatched siblings change, as at the end of a session with a million
//! ephemerals. Each client shard would otherwise hash all their paths several times before it serves anybody.

use std::collections::BTreeSet;

use super::{Watches, path};
use crate::tree::{Change, ChangesIter};

/// To collect the parents of so many watched paths costs about as much as the lookups for one change.
const PATHS_PER_CHANGE: usize = 4;

/// Filters the changes of one transaction. No watch may be added meanwhile.
pub struct SiblingFilter<'a> {
    changes: ChangesIter<'a>,
    /// Whether the transaction has enough changes to pay for `watched_parents`. Otherwise all pass.
    is_active: bool,
    /// The parents of all watched paths.
    watched_parents: Option<BTreeSet<Box<str>>>,
    /// Of the last change.
    parent: &'a str,
    /// Whether a watch may cover more children of `parent`. Unknown until its first child has used up one-shot watches.
    is_watched: Option<bool>,
}

impl<'a> SiblingFilter<'a> {
    pub fn new(watches: &Watches, changes: ChangesIter<'a>) -> SiblingFilter<'a> {
        let is_active = changes.len() * PATHS_PER_CHANGE >= watches.data.entries.len() + watches.child.entries.len();
        SiblingFilter { changes, is_active, watched_parents: None, parent: "", is_watched: None }
    }

    /// The next change that may trigger a watch. The caller must trigger it before the next call.
    pub fn next(&mut self, watches: &Watches) -> Option<Change<'a>> {
        loop {
            let change = self.changes.next()?;
            if self.passes(watches, change.path) {
                return Some(change);
            }
            self.changes.skip_children_of(self.parent);
        }
    }

    fn passes(&mut self, watches: &Watches, path: &'a str) -> bool {
        if !self.is_active {
            return true;
        }
        let Some((parent, _)) = path::split(path) else { return true };
        if parent != self.parent {
            self.parent = parent;
            self.is_watched = None;
            return true;
        }
        *self.is_watched.get_or_insert_with(|| {
            self.watched_parents.get_or_insert_with(|| watched_parents(watches)).contains(parent)
                || watches.child.find(parent).is_some()
                || watches.data.recursive_watchers(parent).next().is_some()
        })
    }
}

fn watched_parents(watches: &Watches) -> BTreeSet<Box<str>> {
    let entries = watches.data.entries.values().chain(watches.child.entries.values());
    let mut parents = BTreeSet::new();
    let mut last = "";
    for entry in entries {
        // Siblings are usually neighbours here.
        if let Some((parent, _)) = path::split(&entry.path)
            && parent != last
        {
            parents.insert(parent);
            last = parent;
        }
    }
    parents.into_iter().map(Box::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::SplitMix64;
    use crate::tree::{ChangeKind, Changes};
    use crate::types::Zxid;

    const PARENTS: [&str; 5] = ["", "/a", "/a/b", "/a/b/c", "/ab"];
    const SIBLINGS: u64 = 40;

    fn deletes_of(paths: impl Iterator<Item = String>) -> Changes {
        let mut changes = Changes::default();
        for path in paths {
            changes.push(Change::open(Zxid(1), ChangeKind::Deleted, &path));
        }
        changes
    }

    /// Deletes all children of all parents. Returns the events, and the number of lookups.
    fn delete_all(mut watches: Watches, is_filtered: bool) -> (Vec<String>, usize) {
        let changes = deletes_of(PARENTS.iter().flat_map(|parent| (0..SIBLINGS).map(move |n| format!("{parent}/{n}"))));
        let mut filter = SiblingFilter::new(&watches, changes.iter());
        let mut all = changes.iter();
        let mut events = Vec::new();
        let mut lookups = 0;
        while let Some(change) = if is_filtered { filter.next(&watches) } else { all.next() } {
            lookups += 1;
            watches.trigger(change, |slots, kind, path, _| {
                events.push(format!("{:?} {kind:?} {path}", slots.list(0, usize::MAX)));
            });
        }
        (events, lookups)
    }

    fn random_watches(seed: u64) -> Watches {
        let mut watches = Watches::default();
        let mut random = SplitMix64(seed);
        for slot in 0..3 {
            let parent = PARENTS[random.below(PARENTS.len() as u64) as usize];
            let path = match random.below(2) {
                0 => format!("{parent}/{}", random.below(SIBLINGS)),
                _ => format!("/{}", parent.trim_start_matches('/')),
            };
            match random.below(4) {
                0 => watches.watch_data(&path, slot),
                1 => watches.watch_children(&path, slot),
                mode => watches.watch_persistently(&path, slot, mode == 2),
            }
        }
        watches
    }

    #[test]
    fn no_event_is_lost() {
        for seed in 0..300 {
            assert_eq!(delete_all(random_watches(seed), true).0, delete_all(random_watches(seed), false).0, "{seed}");
        }
    }

    #[test]
    fn unwatched_siblings_cost_one_lookup() {
        let mut watches = Watches::default();
        for slot in 0..100 {
            watches.watch_data("/other/znode", slot);
        }
        watches.watch_persistently("/other/tree", 1, true);
        let (events, lookups) = delete_all(watches, true);
        assert_eq!((events.len(), lookups), (0, PARENTS.len()));
    }

    #[test]
    fn few_changes_do_not_visit_many_watched_paths() {
        let mut watches = Watches::default();
        for number in 0..100 {
            watches.watch_data(&format!("/other/{number}"), 1);
        }
        let changes = deletes_of((0..3).map(|number| format!("/a/{number}")));
        let mut filter = SiblingFilter::new(&watches, changes.iter());
        assert_eq!(std::iter::from_fn(|| filter.next(&watches)).count(), 3);
        assert!(filter.watched_parents.is_none());
    }
}
