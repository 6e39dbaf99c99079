//! The connections that get an event.
//!
//! A path may have thousands of watchers, and one commit may change thousands of such paths. So an event does not list
//! them: it shares the set of its path, which is copied if it changes before the event is delivered (copy on write).

use super::Slot;
use super::watchers::{SharedWatchers, Watchers};
use crate::work;

/// Up to this fraction of a turn's units, the watchers of a path are listed. They then get their event at once.
const LISTED_FRACTION: usize = 64;

/// A union of sets of connections.
#[derive(Default)]
pub struct Recipients {
    /// Sorted, once the union is complete.
    listed: Vec<Slot>,
    shared: Vec<SharedWatchers>,
}

impl Recipients {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.listed.is_empty() && self.shared.is_empty()
    }

    /// All connections in order, if they are few.
    pub fn few(&self) -> Option<&[Slot]> {
        self.shared.is_empty().then_some(&self.listed)
    }

    /// An upper bound of their number. A connection with several matching watches may count for each.
    pub fn count_max(&self) -> usize {
        self.listed.len() + self.shared.iter().map(SharedWatchers::count).sum::<usize>()
    }

    pub fn contains(&self, slot: Slot) -> bool {
        self.shared.iter().any(|shared| shared.contains(slot)) || self.listed.binary_search(&slot).is_ok()
    }

    /// The first `max` connections from this slot on, in order.
    pub fn list(&self, first: Slot, max: usize) -> Vec<Slot> {
        let mut slots = self.listed[self.listed.partition_point(|slot| *slot < first)..].to_vec();
        for shared in &self.shared {
            shared.list(first, max, &mut slots);
        }
        slots.sort();
        slots.dedup();
        slots.truncate(max);
        slots
    }

    /// Adds the watchers of a path, or only those with a recursive watch.
    pub(super) fn add(&mut self, watchers: &Watchers, only_recursive: bool) {
        match watchers.share(only_recursive, listed_max()) {
            Some(shared) => self.shared.push(shared),
            None if only_recursive => self.listed.extend(watchers.recursive_slots()),
            None => self.listed.extend(watchers.slots()),
        }
    }

    /// To be called after the last [`Recipients::add`].
    pub(super) fn complete(mut self) -> Recipients {
        self.listed.sort_unstable();
        self.listed.dedup();
        self
    }
}

/// A path with more watchers shares them with its events.
pub(super) fn listed_max() -> usize {
    work::turn_units() / LISTED_FRACTION
}
