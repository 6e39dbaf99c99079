//! The connections that watch one path, sorted by slot, each with its modes.

use std::collections::{BTreeMap, BTreeSet};

use super::{RECURSIVE, STANDARD, Slot};

/// Most paths have one watcher, which needs no allocation.
#[derive(Default)]
pub(super) struct Watchers {
    /// The hash of the path. It is here because it fills the padding.
    pub(super) hash: u32,
    /// The only watcher's slot above its modes, or 0.
    one: u32,
    /// Two or more watchers.
    many: Option<Box<Many>>,
}

#[derive(Default)]
struct Many {
    modes: BTreeMap<Slot, u8>,
    /// Those with a recursive watch. A change below the path looks at no others.
    recursive: BTreeSet<Slot>,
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
                many.set(slot, modes);
                self.shrink();
            }
            (None, None) => self.set_only(slot, modes),
            (None, Some(_)) if modes == 0 => {}
            (None, Some((other, other_modes))) => {
                let many = self.many.insert(Box::default());
                many.set(other, other_modes);
                many.set(slot, modes);
                self.one = 0;
            }
        }
    }

    /// Removes one-shot watches. Returns the connections without any other.
    pub(super) fn use_up(&mut self) -> Vec<Slot> {
        let mut gone = Vec::new();
        let mut use_up = |slot: Slot, modes: &mut u8| {
            *modes &= !STANDARD;
            if *modes == 0 {
                gone.push(slot);
            }
        };
        if let Some((slot, mut modes)) = self.only() {
            use_up(slot, &mut modes);
            self.set_only(slot, modes);
        } else if let Some(many) = &mut self.many {
            many.modes.iter_mut().for_each(|(slot, modes)| use_up(*slot, modes));
            if !gone.is_empty() {
                // This is several times faster than removing them one by one.
                many.modes = std::mem::take(&mut many.modes).into_iter().filter(|(_, modes)| *modes != 0).collect();
                self.shrink();
            }
        }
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
        if let Some(mut few) = self.many.take_if(|many| many.modes.len() < 2)
            && let Some((slot, modes)) = few.modes.pop_first()
        {
            self.set_only(slot, modes);
        }
    }
}

impl Many {
    fn set(&mut self, slot: Slot, modes: u8) {
        let before = if modes == 0 { self.modes.remove(&slot) } else { self.modes.insert(slot, modes) };
        if modes & RECURSIVE != 0 {
            self.recursive.insert(slot);
        } else if before.is_some_and(|before| before & RECURSIVE != 0) {
            self.recursive.remove(&slot);
        }
    }
}
