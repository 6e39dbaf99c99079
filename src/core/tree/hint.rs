//! What the steps of a write pass on about its path, so that it is hashed once and looked up once.

use super::index::{Id, PathHash, PathHasher};
use super::store::{FETCHED_AT_ONCE, Prefetch};
use super::{PartialDigest, PartialDigester, Tree, Znode, path};
use crate::proto::txn::Txn;

/// The hashes hold for any tree. An id holds only for the newest version, until its next change.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum LookupHint {
    /// Nothing is known.
    #[default]
    Unknown,
    /// The hash of a path whose znode probably exists.
    Hashed(PathHash),
    /// The hashes of a path to create, and of its parent's.
    HashedNew { own: PathHash, parent: PathHash },
    /// The hash of the parent's path, for a path that will get a sequence number.
    HashedParent(PathHash),
    /// The znode at the path, and the hash of the path.
    Znode(Id, PathHash),
    /// There is none.
    Vacant(Vacancy),
}

/// The place for a new znode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Vacancy {
    pub(super) parent: Id,
    /// Of the new path.
    pub(super) hash: PathHash,
    /// Whether the path may still have the cell of a deleted znode.
    pub(super) has_cell: bool,
}

impl Tree {
    /// The place for a child of `parent` at this path, which has this hash. `None` if a znode is there.
    #[inline]
    pub fn vacancy(&self, parent: Znode<'_>, path: &str, hash: PathHash) -> Option<Vacancy> {
        // The root is not in the index.
        let cell = if path.len() <= 1 {
            self.view.find(path.as_bytes())
        } else {
            self.view.find_hashed(path.as_bytes(), hash.0)
        };
        let is_vacant = cell.is_none_or(|id| self.view.body(id).is_none());
        is_vacant.then_some(Vacancy { parent: parent.id, hash, has_cell: cell.is_some() })
    }
}

/// What is known about a part of a transaction before it is applied.
#[derive(Clone, Copy, Default, Debug)]
pub struct PartHint {
    pub lookup: LookupHint,
    pub partial: Option<PartialDigest>,
}

/// The work on logged transactions that needs no tree, so that another thread can do it.
#[derive(Default)]
pub struct TxnHints {
    hasher: PathHasher,
    digester: PartialDigester,
    parts: Vec<PartHint>,
    /// The end of each transaction in `parts`.
    ends: Vec<usize>,
}

impl PartHint {
    /// Only hashes the path.
    #[inline]
    pub(super) fn hashed(hasher: PathHasher, part: &Txn<'_>) -> PartHint {
        let is_new = matches!(part, Txn::Create { .. });
        part.path().map_or(LookupHint::Unknown, |path| LookupHint::of(hasher, path, is_new)).into()
    }
}

impl From<LookupHint> for PartHint {
    #[inline]
    fn from(lookup: LookupHint) -> PartHint {
        PartHint { lookup, partial: None }
    }
}

impl TxnHints {
    pub fn push(&mut self, txn: &Txn<'_>) {
        self.parts.extend(txn.applied_parts().iter().map(|part| {
            let partial = match part {
                Txn::Create { path, data, .. } | Txn::SetData { path, data, .. } if path.is_ascii() => {
                    self.digester.of(path, data.as_deref())
                }
                _ => None,
            };
            PartHint { partial, ..PartHint::hashed(self.hasher, part) }
        }));
        self.ends.push(self.parts.len());
    }

    /// The hints for the transaction with this index, which is the next one for `tree`. Fetches the znodes of its
    /// parts, in whole groups.
    pub fn fetch(&self, index: usize, tree: &Tree) -> &[PartHint] {
        let start = index.checked_sub(1).map_or(0, |before| self.ends[before]);
        let end = self.ends[index];
        let [from, to] = [start, end].map(|at| at.next_multiple_of(FETCHED_AT_ONCE).min(self.parts.len()));
        if from < to {
            tree.fetch_hinted(self.parts[from..to].iter().map(|part| part.lookup));
        }
        &self.parts[start..end]
    }
}

impl LookupHint {
    /// Hashes a path. Any shard can do that.
    #[inline]
    pub fn of(hasher: PathHasher, path: &str, is_new: bool) -> LookupHint {
        let own = hasher.hash(path.as_bytes());
        if is_new && let Some((parent, _)) = path::split(path) {
            LookupHint::HashedNew { own, parent: hasher.hash(parent.as_bytes()) }
        } else {
            LookupHint::Hashed(own)
        }
    }

    /// Like [`LookupHint::of`], for a sequential create.
    pub fn of_parent(hasher: PathHasher, path: &str) -> LookupHint {
        path::split(path)
            .map_or(LookupHint::Unknown, |(parent, _)| LookupHint::HashedParent(hasher.hash(parent.as_bytes())))
    }

    /// The hash of `path`, which the hint must be about.
    #[inline]
    pub fn hash(self, tree: &Tree, path: &str) -> PathHash {
        use LookupHint::*;
        let (Hashed(hash) | HashedNew { own: hash, .. } | Znode(_, hash) | Vacant(Vacancy { hash, .. })) = self else {
            return tree.hash(path.as_bytes());
        };
        debug_assert_eq!(hash, tree.hash(path.as_bytes()), "the hint is about another path than {path}");
        hash
    }

    /// The znode at `parent_path`, which must be the parent of the hint's path.
    #[inline(always)]
    pub fn parent<'a>(self, tree: &'a Tree, parent_path: &str) -> Option<Znode<'a>> {
        match self {
            LookupHint::HashedNew { parent, .. } | LookupHint::HashedParent(parent) => tree.lookup(parent_path, parent),
            LookupHint::Vacant(vacancy) => Some(tree.znode(vacancy.parent)),
            _ => tree.get(parent_path),
        }
    }

    /// Adds the znodes that the write will look up.
    #[inline(always)]
    pub fn prefetch(self, prefetch: &mut Prefetch<'_>) {
        match self {
            LookupHint::Hashed(hash) | LookupHint::HashedParent(hash) => prefetch.add(hash, false),
            LookupHint::HashedNew { own, parent } => {
                prefetch.add(own, true);
                prefetch.add(parent, false);
            }
            LookupHint::Unknown | LookupHint::Znode(..) | LookupHint::Vacant(_) => {}
        }
    }
}
