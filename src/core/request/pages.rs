//! Paginated getChildren, oldest first, as in LinkedIn's fork of ZooKeeper.
//!
//! The tree does not keep children by age. So each page looks at all of them, and keeps the oldest. This happens in
//! steps, like the rest of a [`List`](super::lists::List).
//!
//! Source: `DataTree.getPaginatedChildren` in LinkedIn's branch 3.6.3.

use std::cmp::Ordering;

use super::prepare::Rules;
use crate::jute::Write as _;
use crate::tree::{LongList, Znode, ZnodeId};

/// Bytes of a page besides the names: the header of the reply, the count, a `Stat`, and the place of the next page.
const PAGE_BYTES: usize = 16 + 4 + 68 + 12;
/// Bytes before each name: its length.
const NAME_HEAD_BYTES: usize = 4;
/// Children that are sorted in one step.
const SORTED_AT_ONCE: usize = 4096;

/// Which children a client wants.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Page {
    pub names_max: usize,
    /// The first transaction whose children are wanted.
    pub from: i64,
    /// How many children of exactly that transaction to leave out.
    pub skipped: usize,
}

/// A page under construction.
pub struct Pager {
    page: Page,
    /// Each with the transaction that created it. Those up to `sorted` are in order. Those up to `grouped` are older
    /// than all others.
    found: Vec<(i64, ZnodeId)>,
    sorted: usize,
    grouped: usize,
    /// Number of children that are on the page, or left out before it.
    done: usize,
    /// Later children cannot be on the page.
    latest: i64,
    /// Length of the shortest name so far.
    shortest: usize,
    bytes: usize,
    is_full: bool,
    next: Option<(i64, i32)>,
}

impl Pager {
    pub fn new(page: Page) -> Pager {
        let (found, latest, shortest) = (Vec::new(), i64::MAX, usize::MAX);
        let (bytes, is_full, next) = (PAGE_BYTES, false, None);
        Pager { page, found, sorted: 0, grouped: 0, done: 0, latest, shortest, bytes, is_full, next }
    }

    /// The page may contain this child.
    pub fn offer(&mut self, child: Znode<'_>) {
        let created = child.meta().czxid.0;
        if (self.page.from..=self.latest).contains(&created) {
            self.shortest = child.name().len().min(self.shortest);
            self.found.push((created, child.id()));
        }
    }

    /// Keeps only the children that the page may need: those on it, those before it, the one behind it, and all others
    /// of the same transaction.
    pub fn drop_later(&mut self, rules: &Rules) {
        let fitting = rules.page_bytes_max() / self.shortest.saturating_add(NAME_HEAD_BYTES) + 1;
        let max = self.page.names_max.min(fitting).saturating_add(self.page.skipped);
        if let Some((created, _)) = keep_first(&mut self.found, max, |a, b| a.0.cmp(&b.0)) {
            self.latest = created;
        }
    }

    /// After all children were offered: adds some names to `out`, and their number to `count`. Returns whether the page
    /// is complete.
    pub fn put_some(&mut self, children: &LongList, out: &mut Vec<u8>, count: &mut i32, rules: &Rules) -> bool {
        if self.is_full || self.done == self.found.len() {
            return true;
        }
        self.sort_some(children);
        while self.done < self.sorted {
            let (created, id) = &self.found[self.done];
            let child = children.child(*id);
            if self.done >= self.page.skipped || *created != self.page.from {
                self.bytes += NAME_HEAD_BYTES + child.name().len();
                // A page without any name would never end.
                let is_full = self.bytes > rules.page_bytes_max() && *count > 0;
                if is_full || *count as usize == self.page.names_max {
                    let before = self.found[..self.done].iter().rev();
                    let known = before.take_while(|(before, _)| before == created).count();
                    self.next = Some((*created, known as i32));
                    self.is_full = true;
                    break;
                }
                out.put_buffer(Some(child.name()));
                *count += 1;
            }
            self.done += 1;
        }
        false
    }

    /// Sorts the next children. A look at a name takes long, so it compares only names of the oldest ones.
    fn sort_some(&mut self, children: &LongList) {
        if self.sorted == self.grouped {
            let rest = &mut self.found[self.grouped..];
            let mut more = rest.len().min(SORTED_AT_ONCE);
            if more < rest.len() {
                let last = rest.select_nth_unstable_by_key(more, |(created, _)| *created).1.0;
                // Children of one transaction stay together.
                let behind = more..rest.len();
                for at in behind {
                    if rest[at].0 == last {
                        rest.swap(at, more);
                        more += 1;
                    }
                }
            }
            self.grouped += more;
        }
        let group = &mut self.found[self.sorted..self.grouped];
        let more = group.len().min(SORTED_AT_ONCE);
        if more < group.len() {
            group.select_nth_unstable_by(more, by_age(children));
        }
        group[..more].sort_unstable_by(by_age(children));
        self.sorted += more;
    }

    /// The place of the next page: its first transaction, and how many children of that to leave out. `None` after the
    /// last one.
    pub fn next(&self) -> Option<(i64, i32)> {
        self.next
    }
}

/// Once there are more than twice as many items as `max`, keeps only the first `max` in an order, the next one, and all
/// equal to that. Returns the next one. So a page of a long list needs little memory, and no sorting of the rest.
pub fn keep_first<T: Copy>(items: &mut Vec<T>, max: usize, order: impl Fn(&T, &T) -> Ordering) -> Option<T> {
    if items.len() <= max.saturating_mul(2).saturating_add(SORTED_AT_ONCE) {
        return None;
    }
    let next = *items.select_nth_unstable_by(max, &order).1;
    items.retain(|item| order(item, &next).is_le());
    Some(next)
}

/// The oldest child first, and those of one transaction by name.
fn by_age(children: &LongList) -> impl Fn(&(i64, ZnodeId), &(i64, ZnodeId)) -> Ordering {
    |a, b| a.0.cmp(&b.0).then_with(|| children.child(a.1).name().cmp(children.child(b.1).name()))
}
