//! The table of a shard's connections: a slab with a generation for each slot.
//!
//! Watches and queues name a connection by its slot alone. A [`CnxnId`] also has the generation, so it never finds a
//! later connection in the same slot.

use std::ops::{Index, IndexMut};

use super::state::Cnxn;
use crate::tree::watch::Slot;
use crate::types::{BySession, CnxnId, SessionId};

#[derive(Default)]
pub(super) struct Slots {
    cnxns: Vec<Option<Cnxn>>,
    /// How often each slot was used.
    generations: Vec<u32>,
    /// Empty slots that no watch names any more.
    free: Vec<Slot>,
    /// The newest connection of each session.
    pub(super) by_session: BySession<Slot>,
}

impl Slots {
    /// Adds the connection that `new` makes for a slot and its generation.
    pub(super) fn insert(&mut self, new: impl FnOnce(Slot, u32) -> Cnxn) -> CnxnId {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.cnxns.push(None);
            self.generations.push(0);
            (self.cnxns.len() - 1) as Slot
        });
        let place = &mut self.cnxns[slot as usize];
        assert!(place.is_none(), "a free slot has no connection");
        place.insert(new(slot, self.generations[slot as usize])).id
    }

    /// Drops a connection. Its slot is not used again before [`Slots::release`].
    pub(super) fn remove(&mut self, slot: Slot) {
        if let Some(session) = self.cnxns[slot as usize].take().and_then(|cnxn| cnxn.session())
            && self.by_session.get(&session) == Some(&slot)
        {
            self.by_session.remove(&session);
        }
        self.generations[slot as usize] += 1;
    }

    /// The watches of a slot are gone. If the slot is in use again, it becomes free when its new connection ends.
    pub(super) fn release(&mut self, slot: Slot) {
        if self.at(slot).is_none() {
            self.free.push(slot);
        }
    }

    /// Number of slots that are not free.
    pub(super) fn used(&self) -> usize {
        self.cnxns.len() - self.free.len()
    }

    /// All slots are below this number.
    pub(super) fn end(&self) -> usize {
        self.cnxns.len()
    }

    #[inline]
    pub(super) fn at(&self, slot: Slot) -> Option<&Cnxn> {
        self.cnxns.get(slot as usize)?.as_ref()
    }

    #[inline]
    pub(super) fn at_mut(&mut self, slot: Slot) -> Option<&mut Cnxn> {
        self.cnxns.get_mut(slot as usize)?.as_mut()
    }

    #[inline]
    pub(super) fn get(&self, id: CnxnId) -> Option<&Cnxn> {
        self.at(id.slot).filter(|cnxn| cnxn.id == id)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, id: CnxnId) -> Option<&mut Cnxn> {
        self.at_mut(id.slot).filter(|cnxn| cnxn.id == id)
    }

    pub(super) fn of_session(&self, session: SessionId) -> Option<&Cnxn> {
        self.at(*self.by_session.get(&session)?)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Cnxn> {
        self.cnxns.iter().flatten()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Cnxn> {
        self.cnxns.iter_mut().flatten()
    }
}

impl Index<Slot> for Slots {
    type Output = Cnxn;

    #[inline]
    fn index(&self, slot: Slot) -> &Cnxn {
        self.at(slot).expect("looked up by the caller")
    }
}

impl IndexMut<Slot> for Slots {
    #[inline]
    fn index_mut(&mut self, slot: Slot) -> &mut Cnxn {
        self.at_mut(slot).expect("looked up by the caller")
    }
}
