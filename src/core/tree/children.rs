//! Lists of children.
//!
//! The tree has children in the order of their creation, which may differ between servers: a snapshot or an undone
//! deletion changes it. Clients get them in an order that depends only on their names.

use std::cmp::Ordering;
use std::hash::Hasher;

use siphasher::sip::SipHasher13;

use super::index::Id;
use super::{Tree, Znode};
use crate::types::Zxid;
use crate::work::{WorkBudget, cost};

/// Names whose trailing numbers have the same `number / RUN` are neighbours. A power of two.
const RUN: u32 = 256;
/// At most this many trailing digits count as the number. Earlier digits belong to the rest of the name.
const DIGITS_MAX: usize = 9;
/// Hashing longer names is slightly slower.
const USUAL_NAME_BYTES: usize = 59;

/// The hash that orders a name among its siblings. The key is fixed, because the order of children must be the same
/// in every run.
///
/// Names that end in a number keep their order in runs of `RUN`.
pub fn child_order(name: &[u8]) -> u32 {
    let mut digits = 0;
    while digits < name.len().min(DIGITS_MAX) && name[name.len() - 1 - digits].is_ascii_digit() {
        digits += 1;
    }
    if digits == 0 {
        return SipHasher13::new().hash(name) as u32;
    }
    let (stem, number) = name.split_at(name.len() - digits);
    let number = number.iter().fold(0, |number, digit| number * 10 + u32::from(digit - b'0'));
    let run = (number / RUN).to_le_bytes();
    // Hashing the name in one piece takes half the time.
    let mut bytes = [0; USUAL_NAME_BYTES + 5];
    let hash = if stem.len() <= USUAL_NAME_BYTES {
        let end = stem.len() + 5;
        bytes[..stem.len()].copy_from_slice(stem);
        bytes[stem.len()] = digits as u8;
        bytes[stem.len() + 1..end].copy_from_slice(&run);
        SipHasher13::new().hash(&bytes[..end])
    } else {
        let mut hasher = SipHasher13::new();
        hasher.write(stem);
        hasher.write_u8(digits as u8);
        hasher.write(&run);
        hasher.finish()
    };
    (hash as u32 & !(RUN - 1)) | (number % RUN)
}

/// A child, with its place among its siblings.
#[derive(Clone, Copy)]
struct OrderedChild {
    order: u32,
    id: Id,
}

impl OrderedChild {
    fn of(child: Znode<'_>) -> OrderedChild {
        OrderedChild { order: child_order(child.name()), id: child.id }
    }
}

fn sort(tree: &Tree, children: &mut [OrderedChild]) {
    let name = |placed: &OrderedChild| tree.znode(placed.id).name();
    children.sort_unstable_by(|a, b| match a.order.cmp(&b.order) {
        Ordering::Equal => name(a).cmp(name(b)),
        other => other,
    });
}

impl<'a> Znode<'a> {
    /// The children, in an order that depends only on their names.
    pub fn children(self) -> impl Iterator<Item = Znode<'a>> {
        self.children_and_cost().0
    }

    /// Also returns how many znodes that has visited. Deleted children count while an older version shows them, and
    /// until they are reclaimed.
    pub fn children_and_cost(self) -> (impl Iterator<Item = Znode<'a>>, usize) {
        let guard = self.tree.view.guard();
        let count = self.child_count();
        let mut children = Vec::<OrderedChild>::with_capacity(count);
        let mut skipped = 0;
        while children.len() < count
            && let Some((id, body)) = self.tree.view.next_child(self.id, children.last().map(|it| it.id), &mut skipped)
        {
            children.push(OrderedChild::of(Znode { tree: self.tree, id, body }));
        }
        sort(self.tree, &mut children);
        let children = children.into_iter().map(move |placed| {
            let _within = &guard;
            self.tree.znode(placed.id)
        });
        (children, count + skipped)
    }

    /// The children in the order of this server. Needs no memory.
    pub fn unsorted_children(self) -> impl Iterator<Item = Znode<'a>> {
        let mut last = None;
        let guard = self.tree.view.guard();
        std::iter::from_fn(move || {
            let _within = &guard;
            let next = self.tree.child_after(self.id, last)?;
            last = Some(next.id);
            Some(next)
        })
        .take(self.child_count())
    }

    /// The same children as a list that can be read in steps.
    pub fn long_list(self) -> LongList {
        // Two parts of the usual length, so that few become much longer.
        let parts = (2 * self.child_count() / PART).next_power_of_two();
        let tree = self.tree.clone();
        let parts = vec![Vec::new(); parts];
        LongList { tree, parent: self.id, last: None, uncollected: self.child_count(), parts, shown: None }
    }
}

/// Sorting as many names takes less than 1 ms.
const PART: usize = 4096;

/// The children of a znode in one version of the tree, in the order of [`Znode::children`]. It is made in steps, so
/// that other work can be done in between. The first ones collect the children in parts, by the beginning of their
/// order, and the others sort one part after the other.
pub struct LongList {
    tree: Tree,
    parent: Id,
    /// The last child that was collected.
    last: Option<Id>,
    uncollected: usize,
    parts: Vec<Vec<OrderedChild>>,
    /// Once all are collected, the place of the next child: its part, and the index there.
    shown: Option<(usize, usize)>,
}

impl LongList {
    pub fn parent(&self) -> Znode<'_> {
        self.tree.znode(self.parent)
    }

    /// The child with this id, which `step` has shown.
    pub fn child(&self, id: Id) -> Znode<'_> {
        self.tree.znode(id)
    }

    /// The last transaction in this version.
    pub fn zxid(&self) -> Zxid {
        self.tree.zxid()
    }

    /// The child that the transaction `created` has made, if it still exists. `id` is from an earlier version.
    pub fn surviving_child(&self, id: Id, created: Zxid) -> Option<Znode<'_>> {
        let znode = Znode { tree: &self.tree, id, body: self.tree.view.body(id)? };
        (znode.meta().czxid == created && self.tree.view.parent(id) == self.parent).then_some(znode)
    }

    /// Calls `visit` for the children behind `last`, in the order of this server, while the budget lasts. Returns
    /// whether it has reached the end.
    pub fn visit_some(&self, last: &mut Option<Id>, budget: &mut WorkBudget, mut visit: impl FnMut(Znode<'_>)) -> bool {
        let _guard = self.tree.view.guard();
        while !budget.is_spent() {
            let Some(child) = self.tree.child_after(self.parent, *last) else { return true };
            budget.spend(cost::VISIT);
            *last = Some(child.id);
            visit(child);
        }
        false
    }

    /// Does the next step, with about `max` children. Calls `show` for the next ones, if all are collected already.
    /// Returns false after the last one.
    pub fn step(&mut self, max: usize, mut show: impl FnMut(Znode<'_>)) -> bool {
        let _guard = self.tree.view.guard();
        let mut left = max;
        let (mut part, mut at) = loop {
            if let Some(shown) = self.shown {
                break shown;
            }
            if left == 0 {
                return true;
            }
            left -= 1;
            if self.uncollected > 0
                && let Some(child) = self.tree.child_after(self.parent, self.last)
            {
                self.uncollected -= 1;
                let placed = OrderedChild::of(child);
                self.last = Some(child.id);
                let part = (u64::from(placed.order) * self.parts.len() as u64) >> 32;
                self.parts[part as usize].push(placed);
            } else {
                self.shown = Some((0, 0));
            }
        };
        while left > 0 && part < self.parts.len() {
            let children = &mut self.parts[part];
            if at == 0 {
                sort(&self.tree, children);
            }
            let end = children.len().min(at.saturating_add(left));
            for placed in &children[at..end] {
                show(self.tree.znode(placed.id));
            }
            left -= end - at;
            at = end;
            if at == children.len() {
                *children = Vec::new();
                part += 1;
                at = 0;
            }
        }
        self.shown = Some((part, at));
        part < self.parts.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::client::AclList;
    use crate::tree::{Loader, Meta, Owner};
    use crate::types::{WallMs, Zxid};

    /// Clients see children in this order, so no release may change it.
    #[test]
    fn the_order_of_names_never_changes() {
        let long = "x".repeat(60);
        for (name, place) in [
            ("config", 0x7d1e_aa20),
            ("p00007", 0xbb00_4c07),
            ("lock-0000000300", 0x3d02_5e2c),
            ("12", 0xee0e_c00c),
            ("a-very-long-name", 0x7dec_6cfa),
            (&format!("{long}7"), 0xaad5_5307),
        ] {
            assert_eq!(child_order(name.as_bytes()), place, "{name}");
        }
    }

    #[test]
    fn a_long_list_has_the_same_order_in_steps() {
        let count = 20_000;
        let tree = |numbers: &mut dyn Iterator<Item = u32>| {
            let mut loader = Loader::default();
            let meta = Meta::created(Zxid(1), WallMs(1), Owner::NONE);
            loader.znode("", None, AclList::OPEN, meta).unwrap();
            for n in numbers {
                loader.znode(&format!("/{n}"), None, AclList::OPEN, meta).unwrap();
            }
            loader.finish(Zxid(1)).unwrap()
        };
        let up = tree(&mut (0..count));
        let down = tree(&mut (0..count).rev());
        let names = |znodes: &mut dyn Iterator<Item = Znode<'_>>| -> Vec<Vec<u8>> {
            znodes.map(|znode| znode.name().to_vec()).collect()
        };
        let expected = names(&mut up.tree().root().children());
        assert_eq!(expected.len(), count as usize);
        assert_eq!(names(&mut down.tree().root().children()), expected, "the order of creation does not count");
        assert_ne!(names(&mut down.tree().root().unsorted_children()), expected);
        for max in [7, 3000, 100_000] {
            let mut list = down.tree().root().long_list();
            let mut found = Vec::new();
            let mut steps = 1;
            while list.step(max, |child| found.push(child.name().to_vec())) {
                steps += 1;
            }
            assert_eq!(found, expected);
            assert!(steps <= 2 * (count as usize / max) + 4, "{steps} steps");
        }
    }
}
