//! Paginated getChildren, oldest first, as in LinkedIn's fork of ZooKeeper.
//!
//! The tree does not keep children by age, so a page needs an [`AgeIndex`], for which it visits all of them. The shard
//! keeps the index of a long list for the next page. It stays usable while the parent changes: deleted children are
//! skipped, and new ones are younger than all that it has.
//!
//! Source: `DataTree.getPaginatedChildren` in LinkedIn's branch 3.6.3.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

use super::prepare::Rules;
use crate::jute::Write as _;
use crate::tree::{LongList, Znode, ZnodeId};
use crate::types::Zxid;
use crate::work::{WorkBudget, cost};

/// Bytes of a page besides the names: the header of the reply, the count, a `Stat`, and the place of the next page.
const PAGE_BYTES: usize = 16 + 4 + 68 + 12;
/// Bytes before each name: its length.
const NAME_HEAD_BYTES: usize = 4;
/// Most children in an index, which then takes about 32 MiB. A longer list needs one pass for each such part.
pub(super) const INDEXED_MAX: usize = if cfg!(test) { 20_000 } else { 1 << 20 };
/// See [`keep_first`].
const SPARE_ITEMS: usize = 4096;

/// Which children a client wants.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Page {
    pub names_max: usize,
    /// The first transaction whose children are wanted.
    pub from: i64,
    /// How many children of exactly that transaction to leave out.
    pub skipped: usize,
}

/// All children of one version of a parent that some consecutive transactions have created.
pub struct AgeIndex {
    /// Each with the transaction that created it.
    children: BTreeSet<(i64, ZnodeId)>,
    /// The first and the last of these transactions. `until` is `i64::MAX` if no child is younger.
    from: i64,
    until: i64,
    /// The last transaction in that version.
    zxid: Zxid,
    parent_czxid: Zxid,
    /// The parent's `pzxid` and its number of children, one of which changes with each change of the list.
    list_version: (Zxid, usize),
}

/// A page under construction.
pub struct Pager {
    page: Page,
    /// The next transaction whose children are to be listed.
    at: i64,
    /// An index from `at` on, and the last transaction up to which it is complete in the version of this page.
    index: Option<(Arc<AgeIndex>, i64)>,
    /// The index that is being built, and the last child that it has visited.
    unfinished: Option<(AgeIndex, Option<ZnodeId>)>,
    bytes: usize,
    next: Option<(i64, i32)>,
}

impl AgeIndex {
    fn new(children: &LongList, from: i64) -> AgeIndex {
        let parent = children.parent();
        AgeIndex {
            children: BTreeSet::new(),
            from,
            until: i64::MAX,
            zxid: children.zxid(),
            parent_czxid: parent.meta().czxid,
            list_version: (parent.meta().pzxid, parent.child_count()),
        }
    }

    /// Number of children.
    pub(super) fn size(&self) -> usize {
        self.children.len()
    }

    /// Adds a child if it is among the `max` oldest. Those of one transaction stay together.
    fn offer(&mut self, child: Znode<'_>, max: usize) {
        let created = child.meta().czxid.0;
        if !(self.from..=self.until).contains(&created) {
            return;
        }
        self.children.insert((created, child.id()));
        if self.children.len() > max
            && let Some(&(oldest, _)) = self.children.first()
            && let Some(&(youngest, _)) = self.children.last()
            && oldest < youngest
        {
            self.children.split_off(&(youngest, 0));
            self.until = youngest - 1;
        }
    }

    /// The last transaction up to which it has all children of this version. `None` if it is of no use there.
    fn complete_until(&self, children: &LongList) -> Option<i64> {
        let parent = children.parent();
        if parent.meta().czxid != self.parent_czxid || children.zxid() < self.zxid {
            return None;
        }
        let is_unchanged = (parent.meta().pzxid, parent.child_count()) == self.list_version;
        Some(if is_unchanged { self.until } else { self.until.min(self.zxid.0) })
    }
}

impl Pager {
    pub fn new(page: Page) -> Pager {
        Pager { page, at: page.from, index: None, unfinished: None, bytes: PAGE_BYTES, next: None }
    }

    /// Uses the index of an earlier page, if it fits. It must be of the same history as `children`.
    pub fn reuse(&mut self, index: Arc<AgeIndex>, children: &LongList) {
        let until = if index.from <= self.at { index.complete_until(children) } else { None };
        self.index = until.map(|until| (index, until));
    }

    /// The index for the next page, if there is one.
    pub fn index_for_next(&self) -> Option<Arc<AgeIndex>> {
        self.next.and(self.index.as_ref()).map(|(index, _)| Arc::clone(index))
    }

    /// The place of the next page: its first transaction, and how many children of that to leave out. `None` after the
    /// last one.
    pub fn next(&self) -> Option<(i64, i32)> {
        self.next
    }

    /// Adds some names to `out`, and their number to `count`. Returns whether the page is complete.
    pub fn step(
        &mut self,
        children: &LongList,
        (out, count): (&mut Vec<u8>, &mut i32),
        rules: &Rules,
        budget: &mut WorkBudget,
    ) -> bool {
        while !budget.is_spent() {
            let Some((index, until)) = self.index.clone().filter(|(_, until)| self.at <= *until) else {
                self.index_some(children, budget);
                continue;
            };
            let mut indexed = index.children.range((self.at, 0)..=(until, ZnodeId::MAX)).peekable();
            let mut names = Vec::new();
            while let Some(&&(created, _)) = indexed.peek() {
                if budget.is_spent() {
                    self.at = created;
                    return false;
                }
                names.clear();
                while let Some((_, id)) = indexed.next_if(|(next, _)| *next == created) {
                    budget.spend(cost::VISIT);
                    names.extend(children.surviving_child(*id, Zxid(created)).map(Znode::name));
                }
                names.sort_unstable();
                if !self.put_names(created, &names, (out, count), rules) {
                    return true;
                }
            }
            match until.checked_add(1) {
                Some(next) => self.at = next,
                None => return true,
            }
        }
        false
    }

    /// Continues to build an index from `at` on.
    fn index_some(&mut self, children: &LongList, budget: &mut WorkBudget) {
        // Many clients read only the first page, such as the head of a queue. They get no larger index than they need.
        let is_first_page = self.page.from <= 0;
        let max = if is_first_page { self.page.names_max.saturating_add(1).min(INDEXED_MAX) } else { INDEXED_MAX };
        let (index, last) = self.unfinished.get_or_insert_with(|| (AgeIndex::new(children, self.at), None));
        if children.visit_some(last, budget, |child| index.offer(child, max)) {
            let (index, _) = self.unfinished.take().expect("it was set just now");
            let until = index.until;
            self.index = Some((Arc::new(index), until));
        }
    }

    /// Adds the sorted names of one transaction's children. Returns false if the page is full.
    fn put_names(
        &mut self,
        created: i64,
        names: &[&[u8]],
        (out, count): (&mut Vec<u8>, &mut i32),
        rules: &Rules,
    ) -> bool {
        let skipped = if created == self.page.from { self.page.skipped } else { 0 };
        for (known, name) in names.iter().enumerate().skip(skipped) {
            self.bytes += NAME_HEAD_BYTES + name.len();
            // A page without any name would never end.
            let is_full = self.bytes > rules.page_bytes_max() && *count > 0;
            if is_full || *count as usize == self.page.names_max {
                self.next = Some((created, known as i32));
                return false;
            }
            out.put_buffer(Some(name));
            *count += 1;
        }
        true
    }
}

/// Once there are more than twice as many items as `max`, keeps only the first `max` in an order, the next one, and all
/// equal to that. Returns the next one. So a page of a long list needs little memory, and no sorting of the rest.
pub fn keep_first<T: Copy>(items: &mut Vec<T>, max: usize, order: impl Fn(&T, &T) -> Ordering) -> Option<T> {
    if items.len() <= max.saturating_mul(2).saturating_add(SPARE_ITEMS) {
        return None;
    }
    let next = *items.select_nth_unstable_by(max, &order).1;
    items.retain(|item| order(item, &next).is_le());
    Some(next)
}
