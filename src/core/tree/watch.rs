//! Watches: which connections of a shard get events about which znodes.
//!
//! Watches belong to a connection and end with it. There are two tables, for data and for children. addWatch puts a
//! persistent watch into both, and a recursive one only into the data table. Source: `WatchManager.java`,
//! `DataTree.setWatches`.

mod grow;
mod recipients;
mod siblings;
mod watchers;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::Hasher;

use siphasher::sip::SipHasher13;

use self::grow::{Chunks, Numbers};
pub use self::recipients::Recipients;
pub use self::siblings::SiblingFilter;
use self::watchers::{SharedWatchers, Watchers};
use super::{Change, ChangeKind, path};
use crate::proto::client::{AclList, EventType};
use crate::proto::op::WatcherType;

/// A connection's slot in its shard's table.
pub type Slot = u32;

/// How long a watch lasts, and how much it covers. A connection may have several watches on one path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Mode {
    /// Removed after its first event.
    Standard = 1,
    /// Stays until the client removes it.
    Persistent = 2,
    /// Stays, and covers everything below its path.
    PersistentRecursive = 4,
}

const STANDARD: u8 = Mode::Standard as u8;
const PERSISTENT: u8 = Mode::Persistent as u8;
const RECURSIVE: u8 = Mode::PersistentRecursive as u8;

/// All watches of one shard.
#[derive(Default)]
pub struct Watches {
    data: Table,
    child: Table,
}

/// How much watches count towards their limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WatchUnit {
    Count,
    /// An estimate of their memory.
    Bytes,
}

/// The memory of a watched path besides its text: its entry, its place in the index, and the allocator's rounding.
const PATH_BYTES: usize = 40;
/// The memory of a watch, in the sets of its connection and of its path.
const WATCH_BYTES: usize = 24;
/// Further memory of a path with two or more watchers.
const SHARED_PATH_BYTES: usize = 128;

/// Some watches, as if each had a path of its own.
#[derive(Clone, Copy, Default)]
struct WatchTotals {
    count: usize,
    /// The length of all paths.
    text_bytes: usize,
}

impl WatchTotals {
    fn size(self, unit: WatchUnit) -> usize {
        match unit {
            WatchUnit::Count => self.count,
            WatchUnit::Bytes => self.count * (PATH_BYTES + WATCH_BYTES) + self.text_bytes,
        }
    }
}

/// The entries of one connection in a table.
#[derive(Default)]
struct Watched {
    ids: BTreeSet<EntryId>,
    /// The length of their paths.
    text_bytes: usize,
}

impl Watched {
    fn size(&self, unit: WatchUnit) -> usize {
        WatchTotals { count: self.ids.len(), text_bytes: self.text_bytes }.size(unit)
    }
}

/// The entries that still contain a closed connection.
struct Leaving {
    ids: std::collections::btree_set::IntoIter<EntryId>,
    /// The most memory that the removal of all its entries frees, without that of the watches.
    path_bytes: usize,
}

/// A place in [`Table::entries`].
type EntryId = u32;

/// The place from which a list of all watches continues. The default is the beginning.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct WatchCursor {
    pub(crate) slot: Slot,
    entry: EntryId,
}

/// Designed for a million watches: a path with one watcher takes 32 bytes here, about 9 in `by_slot`, and 5 to 10 in
/// `index`, plus its text.
#[derive(Default)]
struct Table {
    /// Finds entries by the hash of their path.
    index: Numbers,
    entries: Chunks<Entry>,
    /// Entries of each connection, for removing them when it closes.
    by_slot: BTreeMap<Slot, Watched>,
    recursive: usize,
    total: usize,
    /// The length of the paths of all entries.
    text_bytes: usize,
    /// Entries with two or more watchers.
    shared: usize,
    /// All watches that were ever added.
    added: WatchTotals,
    /// Entries whose one-shot watches have fired, and that `by_slot` still contains.
    spent: VecDeque<Spent>,
    /// Closed connections, with entries that still contain them.
    leaving: BTreeMap<Slot, Leaving>,
    /// The sum of their `path_bytes`.
    leaving_bytes: usize,
    /// The number of watches in `spent` and `leaving`.
    pending_removals: usize,
    /// Watches that were removed with their connections since the last batch.
    removed_at_once: usize,
}

/// An entry without watchers.
struct Spent {
    id: EntryId,
    /// Its former watchers. Those from `next` on still list it.
    watchers: SharedWatchers,
    next: Slot,
}

/// Larger numbers of watches are removed in batches, also if they are of many connections that close together.
const AT_ONCE_MAX: usize = 1024;

struct Entry {
    path: Box<str>,
    watchers: Watchers,
}

impl Watches {
    /// A one-shot watch for data changes, creation and deletion.
    pub fn watch_data(&mut self, path: &str, slot: Slot) {
        self.data.add(path, slot, Mode::Standard);
    }

    /// A one-shot watch for changes of the set of children, and deletion.
    pub fn watch_children(&mut self, path: &str, slot: Slot) {
        self.child.add(path, slot, Mode::Standard);
    }

    /// A persistent watch (`addWatch`).
    pub fn watch_persistently(&mut self, path: &str, slot: Slot, recursive: bool) {
        if recursive {
            self.data.add(path, slot, Mode::PersistentRecursive);
        } else {
            self.data.add(path, slot, Mode::Persistent);
            self.child.add(path, slot, Mode::Persistent);
        }
    }

    /// Whether the connection has such a watch at exactly this path (`checkWatches`).
    pub fn has(&self, path: &str, slot: Slot, which: WatcherType) -> bool {
        let (data, child) = modes_of(which);
        self.data.modes(path, slot) & data != 0 || self.child.modes(path, slot) & child != 0
    }

    /// Removes such watches. False if there were none (`removeWatches`).
    pub fn remove(&mut self, path: &str, slot: Slot, which: WatcherType) -> bool {
        let (data, child) = modes_of(which);
        let in_data = self.data.remove(path, slot, data);
        self.child.remove(path, slot, child) || in_data
    }

    /// Removes all watches of a closed connection. Many watches are removed in batches: false means that the slot must
    /// not be reused before [`Watches::remove_pending`] returns it.
    pub fn remove_all(&mut self, slot: Slot) -> bool {
        self.data.remove_all(slot);
        self.child.remove_all(slot);
        !self.is_leaving(slot)
    }

    /// Whether removals are pending.
    pub fn has_pending_removals(&self) -> bool {
        self.data.has_pending_removals() || self.child.has_pending_removals()
    }

    /// An upper bound for the memory that the pending removals free.
    #[inline]
    pub fn pending_removal_bytes(&self) -> usize {
        self.data.pending_removal_bytes() + self.child.pending_removal_bytes()
    }

    /// Continues pending removals, up to `max` watches. Returns slots that may be reused.
    pub fn remove_pending(&mut self, max: usize) -> Vec<Slot> {
        let mut done = Vec::new();
        for table in [&mut self.data, &mut self.child] {
            table.remove_pending(max, &mut done);
        }
        done.retain(|slot| !self.is_leaving(*slot));
        // Both tables may have finished the same connection.
        done.sort_unstable();
        done.dedup();
        done
    }

    fn is_leaving(&self, slot: Slot) -> bool {
        [&self.data, &self.child].iter().any(|table| table.leaving.contains_key(&slot))
    }

    /// The size of all watches. A path with several watchers counts once. Closed connections do not count, even if the
    /// removal of their watches is pending.
    pub fn size(&self, unit: WatchUnit) -> usize {
        match unit {
            WatchUnit::Count => self.count(),
            WatchUnit::Bytes => self.data.bytes() + self.child.bytes(),
        }
    }

    /// The connection whose watches have the greatest size, and that size. Here a path counts for each of its watchers.
    /// Looks at every watching connection.
    pub fn largest(&self, unit: WatchUnit) -> Option<(Slot, usize)> {
        let size = |table: &Table, slot: &Slot| table.by_slot.get(slot).map_or(0, |watched| watched.size(unit));
        let slots = self.data.by_slot.keys().chain(self.child.by_slot.keys());
        slots.map(|slot| (*slot, size(&self.data, slot) + size(&self.child, slot))).max_by_key(|(_, size)| *size)
    }

    /// The size of all watches that were ever added, as [`Watches::largest`] counts it. No connection grows faster.
    #[inline]
    pub fn added(&self, unit: WatchUnit) -> usize {
        self.data.added.size(unit) + self.child.added.size(unit)
    }

    /// Numbers of watching connections, watched paths and watches in the data table (`wchs`).
    pub fn data_summary(&self) -> (usize, usize, usize) {
        (self.data.by_slot.len(), self.data.index.len(), self.data.total)
    }

    /// Lists watches of the data table from a place on, each with its place and path, and returns the place to
    /// continue. Looks at no more than `max` of them.
    pub fn data_watches(&self, from: WatchCursor, max: usize) -> (Vec<(WatchCursor, &str)>, Option<WatchCursor>) {
        let mut found = Vec::new();
        let mut left = max;
        for (slot, Watched { ids, .. }) in self.data.by_slot.range(from.slot..) {
            let first = if *slot == from.slot { from.entry } else { 0 };
            for id in ids.range(first..) {
                if left == 0 {
                    return (found, Some(WatchCursor { slot: *slot, entry: *id }));
                }
                left -= 1;
                let entry = &self.data.entries[*id];
                if entry.watchers.modes(*slot) != 0 {
                    found.push((WatchCursor { slot: *slot, entry: *id }, &*entry.path));
                }
            }
        }
        (found, None)
    }

    /// How many paths a connection watches, those for data and those for children.
    pub fn watched_paths(&self, slot: Slot) -> usize {
        let tables = [&self.data, &self.child];
        tables.iter().filter_map(|table| table.by_slot.get(&slot)).map(|watched| watched.ids.len()).sum()
    }

    /// Paths that a connection watches: at most `max` for data and as many for children. The flag is true for children.
    pub fn paths_of(&self, slot: Slot, max: usize) -> impl Iterator<Item = (&str, bool)> {
        [(&self.data, false), (&self.child, true)].into_iter().flat_map(move |(table, of_children)| {
            let ids = table.by_slot.get(&slot).into_iter().flat_map(|watched| &watched.ids).take(max);
            let entries = ids.map(|id| &table.entries[*id]).filter(move |entry| entry.watchers.modes(slot) != 0);
            entries.map(move |entry| (&*entry.path, of_children))
        })
    }

    /// Connections with a watch at exactly this path, at most `max` for data and as many for children.
    pub fn watchers(&self, path: &str, max: usize) -> BTreeSet<Slot> {
        let found = [&self.data, &self.child].into_iter().filter_map(|table| Some((table, table.find(path)?)));
        found.flat_map(|(table, id)| table.entries[id].watchers.slots().take(max)).collect()
    }

    /// Number of watches in both tables (`zk_watch_count`).
    pub fn count(&self) -> usize {
        self.data.total + self.child.total
    }

    pub fn is_empty(&self) -> bool {
        self.count() == 0
    }

    /// Finds the watches that a change triggers, in the order of the events, and removes the one-shot ones. `event`
    /// gets the connections, the type and the path of the event, and the ACL that a client must be able to read.
    pub fn trigger(&mut self, change: Change<'_>, mut event: impl FnMut(Recipients, EventType, &str, &AclList)) {
        let path = change.path;
        let kind = match change.kind {
            ChangeKind::Created => EventType::NodeCreated,
            ChangeKind::Deleted => EventType::NodeDeleted,
            ChangeKind::Data => EventType::NodeDataChanged,
        };
        let mut recipients = Recipients::default();
        self.data.fire(path, true, &mut recipients);
        if change.kind == ChangeKind::Deleted {
            self.child.fire(path, false, &mut recipients);
        }
        if !recipients.is_empty() {
            event(recipients.complete(), kind, path, change.acl);
        }
        if change.kind != ChangeKind::Data
            && let Some((parent, _)) = path::split(path)
        {
            let mut recipients = Recipients::default();
            self.child.fire(parent, false, &mut recipients);
            if !recipients.is_empty() {
                event(recipients.complete(), EventType::NodeChildrenChanged, parent, change.parent_acl);
            }
        }
    }
}

/// The modes that `which` means in the data table and in the child table.
fn modes_of(which: WatcherType) -> (u8, u8) {
    match which {
        WatcherType::Children => (0, STANDARD),
        WatcherType::Data => (STANDARD, 0),
        WatcherType::Any => (u8::MAX, u8::MAX),
        WatcherType::Persistent => (PERSISTENT, PERSISTENT),
        WatcherType::PersistentRecursive => (RECURSIVE, 0),
    }
}

/// The key is fixed, because the order of events must be the same in every run.
fn hash(path: &str) -> u32 {
    let mut hasher = SipHasher13::new();
    hasher.write(path.as_bytes());
    hasher.finish() as u32
}

/// The root, the further ancestors of a path, and the path itself, each with its hash. Reads each byte only once.
pub fn hashed_prefixes(path: &str) -> impl Iterator<Item = (&str, u32)> {
    let mut hasher = SipHasher13::new();
    let mut hashed = None;
    std::iter::from_fn(move || {
        let (start, end) = match hashed {
            None => (0, usize::from(path.starts_with('/'))),
            Some(start) => {
                let name = path.as_bytes().get(start + 1..)?;
                (start, start + 1 + name.iter().position(|byte| *byte == b'/').unwrap_or(name.len()))
            }
        };
        hasher.write(&path.as_bytes()[start..end]);
        hashed = Some(end);
        Some((&path[..end], hasher.finish() as u32))
    })
}

/// Spreads a hash over the bits that the index uses.
fn spread(hash: u32) -> u64 {
    u64::from(hash).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

impl Table {
    fn bytes(&self) -> usize {
        let of_paths = self.entries.len() * PATH_BYTES + self.text_bytes + self.shared * SHARED_PATH_BYTES;
        of_paths.saturating_sub(self.leaving_bytes) + self.total * WATCH_BYTES
    }

    /// The only way to change the watchers of an entry.
    #[inline]
    fn change_watchers<T>(&mut self, id: EntryId, change: impl FnOnce(&mut Watchers) -> T) -> T {
        let watchers = &mut self.entries[id].watchers;
        self.shared -= usize::from(watchers.are_many());
        let result = change(watchers);
        self.shared += usize::from(watchers.are_many());
        result
    }

    fn find(&self, path: &str) -> Option<EntryId> {
        if self.index.len() == 0 {
            return None;
        }
        self.find_hashed(path, hash(path))
    }

    fn find_hashed(&self, path: &str, wanted: u32) -> Option<EntryId> {
        self.index.find(spread(wanted), |id| {
            let entry = &self.entries[id];
            entry.watchers.hash == wanted && &*entry.path == path
        })
    }

    fn modes(&self, path: &str, slot: Slot) -> u8 {
        self.find(path).map_or(0, |id| self.entries[id].watchers.modes(slot))
    }

    fn add(&mut self, path: &str, slot: Slot, mode: Mode) {
        let id = self.find(path).unwrap_or_else(|| self.insert(path));
        let modes = self.change_watchers(id, |watchers| {
            let modes = watchers.modes(slot);
            watchers.set(slot, modes | mode as u8);
            modes
        });
        if modes == 0 {
            self.total += 1;
            self.added.count += 1;
            self.added.text_bytes += path.len();
            let watched = self.by_slot.entry(slot).or_default();
            watched.ids.insert(id);
            watched.text_bytes += path.len();
        }
        if mode == Mode::PersistentRecursive && modes & RECURSIVE == 0 {
            self.recursive += 1;
        }
    }

    fn insert(&mut self, path: &str) -> EntryId {
        let entry = Entry { path: path.into(), watchers: Watchers::none(hash(path)) };
        let at = spread(entry.watchers.hash);
        let id = self.entries.insert(entry);
        self.text_bytes += path.len();
        let entries = &self.entries;
        self.index.insert(at, id, |id| spread(entries[id].watchers.hash));
        id
    }

    /// Frees an entry without watchers.
    fn release(&mut self, id: EntryId) {
        if self.entries[id].watchers.is_empty() {
            self.unlist(id);
            self.free_entry(id);
        }
    }

    /// Removes an entry from the index.
    fn unlist(&mut self, id: EntryId) {
        let hash_of = |id: EntryId| spread(self.entries[id].watchers.hash);
        self.index.remove(hash_of(id), id, hash_of);
    }

    /// Frees an entry that is not in the index.
    fn free_entry(&mut self, id: EntryId) {
        self.text_bytes -= self.entries.remove(id).path.len();
    }

    /// Frees unused memory once there are no watches.
    fn shrink_if_empty(&mut self) {
        if self.total == 0 && !self.has_pending_removals() && !self.entries.is_unused() {
            self.index = Numbers::default();
            self.entries = Chunks::default();
        }
    }

    fn has_pending_removals(&self) -> bool {
        !self.spent.is_empty() || !self.leaving.is_empty()
    }

    #[inline]
    fn pending_removal_bytes(&self) -> usize {
        self.pending_removals * WATCH_BYTES + self.leaving_bytes
    }

    /// Continues pending removals. `done` gets connections that are completely removed.
    fn remove_pending(&mut self, max: usize, done: &mut Vec<Slot>) {
        let mut left = max;
        self.removed_at_once = 0;
        while left > 0
            && let Some(spent) = self.spent.front_mut()
        {
            let id = spent.id;
            let mut some = Vec::new();
            spent.watchers.list(spent.next, left, &mut some);
            spent.next = some.last().map_or(spent.next, |last| last + 1);
            let is_complete = some.len() < left;
            self.pending_removals -= some.len();
            left -= some.len();
            for slot in some {
                self.forget(id, slot);
            }
            if is_complete {
                self.spent.pop_front();
                self.free_entry(id);
            }
        }
        while left > 0
            && let Some(mut first) = self.leaving.first_entry()
        {
            let slot = *first.key();
            let some: Vec<EntryId> = first.get_mut().ids.by_ref().take(left).collect();
            let ended = some.len() < left;
            self.pending_removals -= some.len();
            left -= some.len();
            if ended {
                self.leaving_bytes -= first.remove().path_bytes;
                done.push(slot);
            }
            for id in some {
                self.remove_watcher(id, slot);
            }
        }
        self.shrink_if_empty();
    }

    /// Removes a closed connection from an entry. It no longer counts already.
    fn remove_watcher(&mut self, id: EntryId, slot: Slot) {
        let modes = self.entries.get(id).map_or(0, |entry| entry.watchers.modes(slot));
        if modes == 0 {
            // The entry has triggered meanwhile.
            return;
        }
        self.change_watchers(id, |watchers| watchers.set(slot, 0));
        self.recursive -= usize::from(modes & RECURSIVE != 0);
        self.release(id);
    }

    /// Removes the modes in `mask`, and with the last mode the watch.
    fn remove(&mut self, path: &str, slot: Slot, mask: u8) -> bool {
        let Some(id) = self.find(path) else { return false };
        let modes = self.entries[id].watchers.modes(slot);
        if modes & mask == 0 {
            return false;
        }
        self.recursive -= usize::from(modes & mask & RECURSIVE != 0);
        self.change_watchers(id, |watchers| watchers.set(slot, modes & !mask));
        if modes & !mask == 0 {
            self.total -= 1;
            self.forget(id, slot);
            self.release(id);
            self.shrink_if_empty();
        }
        true
    }

    /// Removes the entry from a connection that no longer watches it.
    fn forget(&mut self, id: EntryId, slot: Slot) {
        if let Some(watched) = self.by_slot.get_mut(&slot)
            && watched.ids.remove(&id)
        {
            watched.text_bytes -= self.entries[id].path.len();
            if watched.ids.is_empty() {
                self.by_slot.remove(&slot);
            }
        }
    }

    fn remove_all(&mut self, slot: Slot) {
        let Some(Watched { ids, text_bytes }) = self.by_slot.remove(&slot) else { return };
        let spent = |id: &&EntryId| self.entries[**id].watchers.modes(slot) == 0;
        if self.removed_at_once + ids.len() > AT_ONCE_MAX {
            let spent = if self.spent.is_empty() { 0 } else { ids.iter().filter(spent).count() };
            self.total -= ids.len() - spent;
            let path_bytes = ids.len() * PATH_BYTES + text_bytes + ids.len().min(self.shared) * SHARED_PATH_BYTES;
            self.leaving_bytes += path_bytes;
            self.pending_removals += ids.len();
            self.leaving.insert(slot, Leaving { ids: ids.into_iter(), path_bytes });
            return;
        }
        self.removed_at_once += ids.len();
        self.total -= ids.len() - ids.iter().filter(spent).count();
        for id in ids {
            self.remove_watcher(id, slot);
        }
        self.shrink_if_empty();
    }

    /// The watchers of this path and of its ancestors.
    fn watchers_above(&self, path: &str) -> impl Iterator<Item = &Watchers> {
        let entries = hashed_prefixes(path).filter_map(|(prefix, hash)| self.find_hashed(prefix, hash));
        entries.map(|id| &self.entries[id].watchers)
    }

    /// The connections with a recursive watch on this path or above it. One may come several times.
    fn recursive_watchers(&self, path: &str) -> impl Iterator<Item = Slot> {
        self.watchers_above(path).flat_map(Watchers::recursive_slots)
    }

    /// How many of these connections are closed, so that their watches do not count.
    fn count_leaving(&self, slots: &[Slot]) -> usize {
        slots.iter().filter(|slot| self.leaving.contains_key(slot)).count()
    }

    /// Adds the connections that get an event about `path`, and removes one-shot watches there. With `ancestors`,
    /// recursive watches on ancestors count too.
    fn fire(&mut self, path: &str, ancestors: bool, recipients: &mut Recipients) {
        if let Some(id) = self.find(path) {
            recipients.add(&self.entries[id].watchers, false);
            self.remove_one_shots(id);
        }
        // The watchers of the path itself are there already.
        if ancestors
            && self.recursive > 0
            && let Some((parent, _)) = path::split(path)
        {
            for watchers in self.watchers_above(parent) {
                recipients.add(watchers, true);
            }
        }
    }

    /// Removes the one-shot watches of an entry.
    fn remove_one_shots(&mut self, id: EntryId) {
        if let Some(watchers) = self.change_watchers(id, |watchers| watchers.take_one_shots(recipients::listed_max())) {
            let closed = self.leaving.keys().filter(|slot| watchers.contains(**slot)).count();
            self.total -= watchers.count() - closed;
            self.unlist(id);
            self.pending_removals += watchers.count();
            self.spent.push_back(Spent { id, watchers, next: 0 });
            return;
        }
        let gone = self.change_watchers(id, Watchers::remove_one_shots);
        self.total -= gone.len() - self.count_leaving(&gone);
        for slot in gone {
            self.forget(id, slot);
        }
        self.release(id);
        self.shrink_if_empty();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn events(watches: &mut Watches, kind: ChangeKind, path: &str) -> Vec<(Slot, i32, String)> {
        let mut seen = Vec::new();
        watches.trigger(Change::open(Default::default(), kind, path), |slots, kind, path, _| {
            seen.extend(slots.list(0, usize::MAX).iter().map(|slot| (*slot, kind as i32, path.to_owned())));
        });
        seen
    }

    #[test]
    fn each_prefix_has_the_hash_of_its_whole_path() {
        for (path, expected) in
            [("/", &["/"][..]), ("/a", &["/", "/a"]), ("/\u{e4}/b/cd", &["/", "/\u{e4}", "/\u{e4}/b", "/\u{e4}/b/cd"])]
        {
            assert!(hashed_prefixes(path).eq(expected.iter().map(|prefix| (*prefix, hash(prefix)))), "{path}");
        }
    }

    #[test]
    fn a_standard_watch_fires_once() {
        let mut w = Watches::default();
        w.watch_data("/a", 1);
        w.watch_data("/a", 1);
        assert_eq!(events(&mut w, ChangeKind::Data, "/a"), [(1, 3, "/a".into())]);
        assert_eq!(events(&mut w, ChangeKind::Data, "/a"), []);
        assert!(w.is_empty());
    }

    #[test]
    fn a_deletion_sends_one_event_to_a_connection_with_both_watches() {
        let mut w = Watches::default();
        w.watch_data("/a", 1);
        w.watch_children("/a", 1);
        w.watch_children("/a", 2);
        w.watch_children("/", 3);
        let expected = [(1, 2, "/a".into()), (2, 2, "/a".into()), (3, 4, "/".into())];
        assert_eq!(events(&mut w, ChangeKind::Deleted, "/a"), expected);
        assert!(w.is_empty(), "the child watch is removed without an event");
    }

    #[test]
    fn recursive_watches_get_events_below_but_no_children_events() {
        let mut w = Watches::default();
        w.watch_persistently("/", 1, true);
        w.watch_persistently("/a", 2, true);
        w.watch_persistently("/a", 3, false);
        assert_eq!(
            events(&mut w, ChangeKind::Created, "/a/b"),
            [(1, 1, "/a/b".into()), (2, 1, "/a/b".into()), (3, 4, "/a".into())]
        );
        assert_eq!(events(&mut w, ChangeKind::Data, "/ab"), [(1, 3, "/ab".into())]);
        assert!(w.has("/a", 3, WatcherType::Persistent) && !w.has("/a", 3, WatcherType::Data));
        assert!(w.remove("/a", 3, WatcherType::Any) && !w.remove("/a", 3, WatcherType::Any));
        assert!(w.remove("/a", 2, WatcherType::PersistentRecursive));
        w.remove_all(1);
        assert!(w.is_empty() && w.data.entries.is_unused() && w.child.by_slot.is_empty());
    }

    /// A simple implementation to compare the table with.
    #[derive(Default)]
    struct Naive(BTreeMap<(String, Slot), u8>);

    impl Naive {
        fn add(&mut self, path: &str, slot: Slot, mode: Mode) {
            *self.0.entry((path.to_owned(), slot)).or_default() |= mode as u8;
        }

        fn fire(&mut self, path: &str) -> Vec<Slot> {
            let notified = self.0.iter().filter(|((at, _), modes)| {
                let above = *at == "/" || path.strip_prefix(at.as_str()).is_some_and(|rest| rest.starts_with('/'));
                at == path || (above && **modes & RECURSIVE != 0)
            });
            let mut slots: Vec<Slot> = notified.map(|((_, slot), _)| *slot).collect();
            for (_, modes) in self.0.iter_mut().filter(|((at, _), _)| at == path) {
                *modes &= !STANDARD;
            }
            self.0.retain(|_, modes| *modes != 0);
            slots.sort_unstable();
            slots.dedup();
            slots
        }
    }

    /// Compares the totals, and the entries of one path and one connection.
    fn assert_same(table: &Table, naive: &Naive, path: &str, slot: Slot) {
        assert_eq!(table.total, naive.0.len());
        assert_eq!(table.recursive, naive.0.values().filter(|modes| **modes & RECURSIVE != 0).count());
        assert_eq!(table.by_slot.values().map(|watched| watched.ids.len()).sum::<usize>(), table.total);
        let mut watchers_by_path = BTreeMap::<&str, usize>::new();
        for (path, _) in naive.0.keys() {
            *watchers_by_path.entry(path).or_default() += 1;
        }
        let bytes_of = |(path, watchers): (&str, usize)| {
            PATH_BYTES + path.len() + watchers * WATCH_BYTES + if watchers > 1 { SHARED_PATH_BYTES } else { 0 }
        };
        assert_eq!(table.bytes(), watchers_by_path.into_iter().map(bytes_of).sum::<usize>());
        let own_text_bytes: usize = naive.0.keys().filter(|(_, of)| *of == slot).map(|(path, _)| path.len()).sum();
        assert_eq!(table.by_slot.get(&slot).map_or(0, |watched| watched.text_bytes), own_text_bytes);
        assert_eq!(table.modes(path, slot), naive.0.get(&(path.to_owned(), slot)).copied().unwrap_or(0));
    }

    #[test]
    fn the_table_matches_a_simple_implementation() {
        let mut table = Table::default();
        let mut naive = Naive::default();
        let mut undelivered = VecDeque::new();
        // Three watchers of a path are many.
        crate::work::shorten_turns(Some(128));
        let mut random = 7u64;
        let mut below = |limit: u64| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (random >> 33) % limit
        };
        for _ in 0..20_000 {
            let path = ["/", "/a", "/a/b", "/a/b/c", "/ab", "/d"][below(6) as usize];
            let slot = below(9) as Slot;
            match below(10) {
                0..=5 => {
                    let mode = [Mode::Standard, Mode::Persistent, Mode::PersistentRecursive][below(3) as usize];
                    table.add(path, slot, mode);
                    naive.add(path, slot, mode);
                }
                6..=7 => {
                    let mut recipients = Recipients::default();
                    table.fire(path, true, &mut recipients);
                    table.remove_pending(usize::MAX, &mut Vec::new());
                    undelivered.push_back((recipients.complete(), naive.fire(path)));
                    // Later changes of the watches do not change who gets an earlier event.
                    if undelivered.len() > 3
                        && let Some((recipients, expected)) = undelivered.pop_front()
                    {
                        assert!((0..9).all(|slot| recipients.contains(slot) == expected.contains(&slot)));
                        assert_eq!(recipients.list(0, usize::MAX), expected);
                        assert!(recipients.list(slot, 2).iter().eq(expected.iter().filter(|it| **it >= slot).take(2)));
                    }
                }
                8 => {
                    let mask = below(8) as u8;
                    let key = (path.to_owned(), slot);
                    let had = naive.0.get(&key).is_some_and(|modes| modes & mask != 0);
                    assert_eq!(table.remove(path, slot, mask), had);
                    naive.0.entry(key).and_modify(|modes| *modes &= !mask);
                    naive.0.retain(|_, modes| *modes != 0);
                }
                _ => {
                    table.remove_all(slot);
                    table.remove_pending(usize::MAX, &mut Vec::new());
                    naive.0.retain(|(_, of), _| *of != slot);
                }
            }
            assert_same(&table, &naive, path, slot);
        }
    }

    #[test]
    fn many_watches_are_removed_in_batches() {
        let mut w = Watches::default();
        const MANY: usize = 3 * AT_ONCE_MAX;
        // One connection has many watches, another a few of the same.
        for i in 0..MANY {
            w.watch_data(&format!("/a{i}"), 1);
        }
        for i in 0..10 {
            w.watch_data(&format!("/a{i}"), 2);
        }
        w.watch_children("/", 1);
        assert!(!w.remove_all(1), "it takes several batches");
        assert_eq!(w.count(), 10, "closed connections do not count");
        assert_eq!(events(&mut w, ChangeKind::Data, "/a0").iter().filter(|(slot, ..)| *slot == 2).count(), 1);
        assert_eq!(w.count(), 9);
        let mut done = Vec::new();
        let mut steps = 0;
        while w.has_pending_removals() {
            done.extend(w.remove_pending(100));
            steps += 1;
        }
        assert_eq!(done, [1]);
        assert!(steps >= MANY / 100, "{steps}");
        assert_eq!(events(&mut w, ChangeKind::Data, "/a1"), [(2, 3, "/a1".into())]);

        // Many connections watch one path, and some of them watch it again before the removals are finished.
        for slot in 0..MANY {
            w.watch_data("/b", slot as Slot);
        }
        assert_eq!(events(&mut w, ChangeKind::Data, "/b").len(), MANY);
        assert_eq!((w.count(), w.has_pending_removals()), (8, true));
        for slot in 0..5 {
            w.watch_data("/b", slot);
        }
        assert!(w.remove_all(3) && w.remove_all(7));
        while w.has_pending_removals() {
            w.remove_pending(100);
        }
        assert_eq!(w.count(), 8 + 4);
        let notified: Vec<Slot> = events(&mut w, ChangeKind::Data, "/b").iter().map(|(slot, ..)| *slot).collect();
        assert_eq!(notified, [0, 1, 2, 4]);
        assert!(w.remove_all(2));
        assert!(w.is_empty() && w.data.entries.is_unused() && w.data.by_slot.is_empty());
    }

    #[test]
    fn long_paths_count_more_and_closed_connections_nothing() {
        let mut w = Watches::default();
        for i in 0..3 * AT_ONCE_MAX {
            w.watch_data(&format!("/short/{i}"), 1);
        }
        let of_first = w.size(WatchUnit::Bytes);
        for i in 0..2 * AT_ONCE_MAX {
            w.watch_children(&format!("/{i:0299}"), 2);
        }
        let of_second = 2 * AT_ONCE_MAX * (300 + PATH_BYTES + WATCH_BYTES);
        assert_eq!(w.size(WatchUnit::Bytes), of_first + of_second);
        assert_eq!(w.added(WatchUnit::Bytes), of_first + of_second);
        assert_eq!(w.largest(WatchUnit::Count), Some((1, 3 * AT_ONCE_MAX)));
        assert_eq!(w.largest(WatchUnit::Bytes), Some((2, of_second)));
        assert!(!w.remove_all(2));
        while w.has_pending_removals() {
            assert!(w.size(WatchUnit::Bytes) <= of_first);
            w.remove_pending(100);
        }
        assert_eq!(w.size(WatchUnit::Bytes), of_first);
    }

    #[test]
    fn the_watches_of_many_connections_are_removed_in_batches() {
        let mut w = Watches::default();
        let slots = 0..AT_ONCE_MAX as Slot;
        for slot in slots.clone() {
            for path in ["/a", "/b", "/c", "/d"] {
                w.watch_data(path, slot);
            }
        }
        let deferred: Vec<Slot> = slots.filter(|slot| !w.remove_all(*slot)).collect();
        assert_eq!((deferred.len(), w.count()), (AT_ONCE_MAX / 4 * 3, 0));
        events(&mut w, ChangeKind::Data, "/a");
        assert_eq!(w.remove_pending(usize::MAX), deferred);
        assert!(w.is_empty() && w.data.entries.is_unused());
    }

    /// Otherwise, two connections would get its slot.
    #[test]
    fn a_slot_is_returned_once_for_both_tables() {
        let mut w = Watches::default();
        for i in 0..=AT_ONCE_MAX {
            w.watch_persistently(&format!("/a{i}"), 1, false);
        }
        assert!(!w.remove_all(1));
        assert_eq!(w.remove_pending(2 * AT_ONCE_MAX), [1]);
        assert!(!w.has_pending_removals());
    }

    #[test]
    fn watches_are_listed_in_batches() {
        let mut w = Watches::default();
        let mut all = Vec::new();
        for slot in [1, 2, 7] {
            for i in 0..20 {
                w.watch_data(&format!("/a{i}"), slot);
                all.push((slot, format!("/a{i}")));
            }
        }
        w.watch_children("/a0", 3);
        for max in [1, 7, 20, 1000] {
            let mut listed = Vec::new();
            let mut place = Some(WatchCursor::default());
            while let Some(from) = place {
                let (some, next) = w.data_watches(from, max);
                assert!(some.len() <= max);
                listed.extend(some.into_iter().map(|(place, path)| (place.slot, path.to_owned())));
                place = next;
            }
            assert_eq!(listed, all, "{max} at a time");
        }
    }

    #[test]
    fn an_entry_stays_within_its_budget() {
        assert_eq!(size_of::<Option<Entry>>(), 32);
    }
}
