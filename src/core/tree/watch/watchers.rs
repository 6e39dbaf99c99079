//! The connections that watch one path, sorted by slot, each with its modes.

use std::collections::{BTreeMap, BTreeSet};

use triomphe::Arc;

use super::{RECURSIVE, STANDARD, Slot};

/// Most paths have one watcher, which needs no allocation.
#[derive(Default)]
pub(super) struct Watchers {
    /// The hash of the path. It is here because it fills the padding.
    pub(super) hash: u32,
    /// The only watcher's slot above its modes, or 0.
    one: u32,
    /// Two or more watchers. Events that are not delivered yet may share them.
    many: Option<Arc<Many>>,
}

/// The watchers that a path had at one moment.
pub(super) struct SharedWatchers {
    many: Arc<Many>,
    /// Whether only those with a recursive watch count.
    only_recursive: bool,
}

#[derive(Clone, Default)]
struct Many {
    modes: BTreeMap<Slot, u8>,
    /// Those with a recursive watch. A change below the path looks at no others.
    recursive: BTreeSet<Slot>,
    /// How many have a one-shot watch, and how many have another one.
    one_shot: u32,
    lasting: u32,
}

const MODE_BITS: u32 = 3;

impl Watchers {
    pub(super) fn none(hash: u32) -> Watchers {
        Watchers { hash, ..Watchers::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.one == 0 && self.many.is_none()
    }

    /// Whether there are two or more.
    pub(super) fn are_many(&self) -> bool {
        self.many.is_some()
    }

    pub(super) fn slots(&self) -> impl Iterator<Item = Slot> {
        let many = self.many.as_ref().map(|many| many.modes.keys()).unwrap_or_default();
        self.only().map(|(slot, _)| slot).into_iter().chain(many.copied())
    }

    pub(super) fn recursive_slots(&self) -> impl Iterator<Item = Slot> {
        let many = self.many.as_ref().map(|many| many.recursive.iter()).unwrap_or_default();
        self.only().filter(|(_, modes)| modes & RECURSIVE != 0).map(|(slot, _)| slot).into_iter().chain(many.copied())
    }

    /// 0 if the connection does not watch the path.
    pub(super) fn modes(&self, slot: Slot) -> u8 {
        match &self.many {
            Some(many) => many.modes.get(&slot).copied().unwrap_or(0),
            None => self.only().filter(|(only, _)| *only == slot).map_or(0, |(_, modes)| modes),
        }
    }

    /// Sets a connection's modes. 0 removes it.
    pub(super) fn set(&mut self, slot: Slot, modes: u8) {
        let other = self.only().filter(|(only, _)| *only != slot);
        match (&mut self.many, other) {
            (Some(many), _) => {
                Arc::make_mut(many).set(slot, modes);
                self.shrink();
            }
            (None, None) => self.set_only(slot, modes),
            (None, Some(_)) if modes == 0 => {}
            (None, Some((other, other_modes))) => {
                let mut many = Many::default();
                many.set(other, other_modes);
                many.set(slot, modes);
                self.many = Some(Arc::new(many));
                self.one = 0;
            }
        }
    }

    /// All watchers, or only those with a recursive watch, if they are more than `max`.
    pub(super) fn share(&self, only_recursive: bool, max: usize) -> Option<SharedWatchers> {
        let many = self.many.as_ref().filter(|many| many.count(only_recursive) > max)?;
        Some(SharedWatchers { many: Arc::clone(many), only_recursive })
    }

    /// Removes all watchers in one step, if they are more than `max` and have only one-shot watches.
    pub(super) fn take_one_shots(&mut self, max: usize) -> Option<SharedWatchers> {
        let many = self.many.take_if(|many| many.lasting == 0 && many.modes.len() > max)?;
        Some(SharedWatchers { many, only_recursive: false })
    }

    /// Removes one-shot watches. Returns the connections without any other.
    pub(super) fn remove_one_shots(&mut self) -> Vec<Slot> {
        if let Some((slot, modes)) = self.only() {
            self.set_only(slot, modes & !STANDARD);
            return if modes == STANDARD { vec![slot] } else { Vec::new() };
        }
        let Some(many) = self.many.as_mut().filter(|many| many.one_shot > 0) else { return Vec::new() };
        let gone = many.modes.iter().filter(|(_, modes)| **modes == STANDARD).map(|(slot, _)| *slot).collect();
        // This is several times faster than removing them one by one.
        let lasting = many.modes.iter().filter(|(_, modes)| **modes != STANDARD);
        let modes = lasting.map(|(slot, modes)| (*slot, modes & !STANDARD)).collect();
        *many = Arc::new(Many { modes, recursive: many.recursive.clone(), one_shot: 0, lasting: many.lasting });
        self.shrink();
        gone
    }

    fn only(&self) -> Option<(Slot, u8)> {
        (self.one != 0).then_some((self.one >> MODE_BITS, (self.one & ((1 << MODE_BITS) - 1)) as u8))
    }

    fn set_only(&mut self, slot: Slot, modes: u8) {
        assert!(slot <= Slot::MAX >> MODE_BITS, "a shard has fewer connections");
        self.one = if modes == 0 { 0 } else { slot << MODE_BITS | u32::from(modes) };
    }

    fn shrink(&mut self) {
        if let Some(few) = self.many.take_if(|many| many.modes.len() < 2)
            && let Some((&slot, &modes)) = few.modes.first_key_value()
        {
            self.set_only(slot, modes);
        }
    }
}

impl SharedWatchers {
    pub(super) fn count(&self) -> usize {
        self.many.count(self.only_recursive)
    }

    pub(super) fn contains(&self, slot: Slot) -> bool {
        if self.only_recursive { self.many.recursive.contains(&slot) } else { self.many.modes.contains_key(&slot) }
    }

    /// Appends the first `max` from this slot on, in order.
    pub(super) fn list(&self, first: Slot, max: usize, slots: &mut Vec<Slot>) {
        if self.only_recursive {
            slots.extend(self.many.recursive.range(first..).take(max));
        } else {
            slots.extend(self.many.modes.range(first..).take(max).map(|(slot, _)| slot));
        }
    }
}

impl Many {
    fn count(&self, only_recursive: bool) -> usize {
        if only_recursive { self.recursive.len() } else { self.modes.len() }
    }

    fn set(&mut self, slot: Slot, modes: u8) {
        let before = if modes == 0 { self.modes.remove(&slot) } else { self.modes.insert(slot, modes) };
        let before = before.unwrap_or(0);
        let recount = |count: u32, mask: u8| count + u32::from(modes & mask != 0) - u32::from(before & mask != 0);
        self.one_shot = recount(self.one_shot, STANDARD);
        self.lasting = recount(self.lasting, !STANDARD);
        if modes & RECURSIVE != 0 {
            self.recursive.insert(slot);
        } else if before & RECURSIVE != 0 {
            self.recursive.remove(&slot);
        }
    }
}
