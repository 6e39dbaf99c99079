//! An inverted index of the history: which blocks of changes may trigger a persistent watch.
//!
//! A change has a key for its path, for its parent's list of children, and for the subtree of each ancestor. A watch
//! has two keys. Keys are hashes, so a block may turn out to have no event. Replays extend the index in steps, and all
//! client shards share the result. It is divided into volumes, which are dropped whole.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use crate::lock::{Mutex, MutexGuard, level};
use crate::tree::watch::hashed_prefixes;
use crate::tree::{Change, ChangeKind};

/// Changes in a block. A replay looks at all of them if one may have an event.
pub(super) const BLOCK: u64 = 32;
/// Changes in a volume. Dropping one takes less than a millisecond.
pub(super) const VOLUME: u64 = if cfg!(test) { 1 << 12 } else { 1 << 16 };
/// Usual memory for the keys of a change. Most of its ancestors are those of its neighbours too.
pub(super) const BYTES_PER_CHANGE: usize = 24;
/// Only so many levels of the tree have keys for their subtrees. A deeper watch uses the key of its ancestor.
const SUBTREE_LEVELS_MAX: usize = 12;

/// These are added to the hash of a path.
const CHILDREN: u32 = 1;
const SUBTREE: u32 = 2;

#[derive(Clone, Default, Debug)]
pub(super) struct SharedIndex(Arc<Mutex<BTreeMap<u64, Volume>, { level::OUTER }>>);

#[derive(Default, Debug)]
pub(super) struct Volume {
    /// The number of the first change that is not indexed yet, or 0.
    pub(super) end: u64,
    /// Keys, each with a block of this volume that has it.
    postings: BTreeSet<(u32, u16)>,
}

impl SharedIndex {
    pub(super) fn is(&self, other: &SharedIndex) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// The volumes by the number of their first change. Must not be called with the lock of the history.
    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Volume>, { level::OUTER }> {
        self.0.lock()
    }

    /// Drops a volume that ends before this change, unless a replay is using the index.
    pub(super) fn forget_before(&self, number: u64) {
        if let Some(mut volumes) = self.0.try_lock()
            && let Some(oldest) = volumes.first_entry().filter(|oldest| oldest.key() + VOLUME <= number)
        {
            oldest.remove();
        }
    }
}

impl Volume {
    /// Adds the changes with these numbers, which are of one block.
    pub(super) fn add<'a>(&mut self, numbers: Range<u64>, changes: impl Iterator<Item = Change<'a>>) {
        let mut keys = Vec::with_capacity(8 * BLOCK as usize);
        for change in changes {
            let mut prefixes = hashed_prefixes(change.path).map(|(_, hash)| hash);
            let mut parent = None;
            let mut own = prefixes.next().expect("a path is its own last prefix");
            for (level, next) in prefixes.enumerate() {
                if level < SUBTREE_LEVELS_MAX {
                    keys.push(own.wrapping_add(SUBTREE));
                }
                parent = Some(own);
                own = next;
            }
            keys.push(own);
            if change.kind != ChangeKind::Data
                && let Some(parent) = parent
            {
                keys.push(parent.wrapping_add(CHILDREN));
            }
        }
        keys.sort_unstable();
        keys.dedup();
        self.postings.extend(keys.into_iter().map(|key| (key, block_of(numbers.start))));
        self.end = numbers.end;
    }

    /// The blocks with one of these keys, from that of the change `from` on. Each is the number of its first change.
    pub(super) fn blocks(&self, keys: &[u32], from: u64) -> BTreeSet<u64> {
        let postings = keys.iter().flat_map(|key| self.postings.range((*key, block_of(from))..=(*key, u16::MAX)));
        postings.map(|(_, block)| from - from % VOLUME + u64::from(*block) * BLOCK).collect()
    }
}

fn block_of(number: u64) -> u16 {
    (number % VOLUME / BLOCK) as u16
}

/// Each change that triggers such a watch has one of these keys.
pub(super) fn keys_of_watch(path: &str, is_recursive: bool) -> [u32; 2] {
    let mut own = 0;
    let mut subtree = 0;
    for (level, (_, hash)) in hashed_prefixes(path).enumerate() {
        own = hash;
        subtree = if level < SUBTREE_LEVELS_MAX { hash } else { subtree };
    }
    [own, if is_recursive { subtree.wrapping_add(SUBTREE) } else { own.wrapping_add(CHILDREN) }]
}
