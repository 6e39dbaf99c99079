//! Builds a tree from znodes in the order of a snapshot.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;

use super::body::Counts;
use super::expiry::Expiries;
use super::index::{Id, Unindexed};
use super::newest::{NewZnode, Newest};
use super::node::Digester;
use super::quota::Quotas;
use super::{CONFIG, DataTree, ExtendedTypes, Meta, Owner, OwnerKind, ZOOKEEPER, acl, path};
use crate::proto::client::AclList;
use crate::types::{SessionId, WallMs, Zxid};

/// Builds a [`DataTree`] from znodes in depth-first order, starting with the root. Apache's snapshots have this order.
///
/// ```
/// use ringkeeper_core::proto::client::AclList;
/// use ringkeeper_core::tree::{Loader, Meta, Owner};
/// use ringkeeper_core::types::{WallMs, Zxid};
/// let mut loader = Loader::default();
/// let meta = Meta::created(Zxid(1), WallMs(1), Owner::NONE);
/// for path in ["", "/a", "/a/b", "/c"] {
///     loader.znode(path, None, AclList::OPEN, meta).unwrap();
/// }
/// assert!(loader.znode("/a/late", None, AclList::OPEN, meta).is_err());
/// ```
#[derive(Default)]
pub struct Loader {
    sessions: BTreeMap<SessionId, i32>,
    ephemerals: BTreeMap<SessionId, BTreeSet<Arc<str>>>,
    containers: Vec<Box<str>>,
    acls: acl::AclTable,
    newest: Newest,
    /// The index of `newest` follows at the end.
    cells: Unindexed,
    /// The last znode and its ancestors, the root first.
    open: Vec<Open>,
    /// Path of the last znode.
    path: String,
}

/// A znode that may get more children.
struct Open {
    id: Id,
    path_bytes: usize,
    /// Counted here, because a change of the znode for each child would take longer.
    counts: Counts,
}

/// An error in the order or the paths of znodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LoadError {
    /// The first znode is not the root, or there are no znodes.
    NoRoot,
    NotAPath(String),
    /// The parent is missing, or znodes outside it came in between.
    NoParent(String),
    Twice(String),
}

impl fmt::Display for LoadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LoadError::NoRoot => write!(f, "the root is not the first znode"),
            LoadError::NotAPath(path) => write!(f, "{path:?} is not the path of a znode"),
            LoadError::NoParent(path) => write!(f, "the znode {path:?} does not follow its parent"),
            LoadError::Twice(path) => write!(f, "the znode {path:?} occurs twice"),
        }
    }
}

impl std::error::Error for LoadError {}

impl Loader {
    pub fn session(&mut self, session: SessionId, timeout_ms: i32) {
        self.sessions.insert(session, timeout_ms);
    }

    /// An equal list that shares the memory of the tree's table.
    pub fn intern(&mut self, list: &AclList) -> AclList {
        self.acls.intern(list)
    }

    /// Adds the next znode. `acl` must come from [`Loader::intern`]. The path of the root is empty.
    ///
    /// The loader cannot be used after an error.
    pub fn znode(&mut self, path: &str, data: Option<&[u8]>, acl: AclList, meta: Meta) -> Result<(), LoadError> {
        self.link(path, Loader::make(path, data, acl, meta))
    }

    /// The first and larger part of [`Loader::znode`]: makes the znode. Any thread may do this, in any order.
    pub fn make(path: &str, data: Option<&[u8]>, acl: AclList, meta: Meta) -> NewZnode {
        NewZnode::new(path, data, &acl, &meta, &mut Digester::default())
    }

    /// The second part of [`Loader::znode`]: adds a znode made for this path.
    pub fn link(&mut self, path: &str, znode: NewZnode) -> Result<(), LoadError> {
        let parent = match self.open.is_empty() {
            true if path.is_empty() => "",
            true => return Err(LoadError::NoRoot),
            false => match path.rsplit_once('/') {
                Some((parent, name)) if !name.is_empty() => parent,
                _ => return Err(LoadError::NotAPath(path.to_owned())),
            },
        };
        while self.open.last().is_some_and(|last| last.path_bytes > parent.len()) {
            self.close_last();
        }
        if self.path != parent {
            return Err(LoadError::NoParent(path.to_owned()));
        }
        // `DataTree::set_extended_types` later finds the znodes with a time to live.
        match znode.owner().kind(ExtendedTypes::Off) {
            OwnerKind::Container => self.containers.push(path.into()),
            OwnerKind::Session(session) => drop(self.ephemerals.entry(session).or_default().insert(path.into())),
            OwnerKind::None | OwnerKind::Ttl(_) => {}
        }
        self.path.push_str(&path[parent.len()..]);
        let parent = self.open.last().map(|parent| parent.id);
        let id = self.newest.add_unindexed(parent, path, znode, &mut self.cells);
        self.open.push(Open { id, path_bytes: path.len(), counts: Counts::default() });
        Ok(())
    }

    /// Finishes the tree. `zxid` is the last transaction in it. Recomputes the counts of quotas, and adds
    /// `/zookeeper/config` if it is missing, as in data of servers before 3.5.
    pub fn finish(mut self, zxid: Zxid) -> Result<DataTree, LoadError> {
        if self.open.is_empty() {
            return Err(LoadError::NoRoot);
        }
        while !self.open.is_empty() {
            self.close_last();
        }
        let Loader { sessions, ephemerals, containers, mut acls, mut newest, cells, .. } = self;
        if let Some(twice) = newest.index(cells) {
            return Err(LoadError::Twice(String::from_utf8_lossy(&twice).into_owned()));
        }
        newest.tree.zxid = zxid;
        // The path of the root counts as "/".
        newest.tree.data_bytes += 1;
        if newest.tree.get(CONFIG).is_none()
            && let Some(parent) = newest.tree.get(ZOOKEEPER).map(|znode| znode.id)
        {
            let (_, name) = path::split(CONFIG).expect("a constant");
            let mut meta = Meta::created(Zxid::ZERO, WallMs(0), Owner::NONE);
            meta.aversion = -1;
            let acl = acls.intern(&AclList::read_only());
            let digest = newest.next_digest(None, CONFIG, Some(b""), &meta, None);
            let unchanged = newest.tree.znode(parent).children_meta();
            let vacancy = newest.tree.vacancy(newest.tree.znode(parent), CONFIG, newest.tree.hash(CONFIG.as_bytes()));
            newest.count_child(ZOOKEEPER, parent, 1, unchanged);
            newest.create(vacancy.expect("it is missing"), (CONFIG, name), Some(b""), &acl, &meta, digest);
        }
        let mut quotas = Quotas::default();
        quotas.rebuild(&mut newest);
        let mut expiries = Expiries::default();
        for path in &containers {
            expiries.insert(path, newest.tree.get(path));
        }
        let types = ExtendedTypes::Off;
        let digest_log = VecDeque::new();
        let scratch_changes = Default::default();
        let ephemeral_count = ephemerals.values().map(BTreeSet::len).sum();
        Ok(DataTree {
            newest,
            sessions,
            ephemerals,
            ephemeral_count,
            expiries,
            types,
            acls,
            quotas,
            digest_log,
            scratch_changes,
            checkpoint: Default::default(),
        })
    }

    /// The last znode gets no more children. There must be one.
    fn close_last(&mut self) {
        let last = self.open.pop().expect("the caller has looked");
        if last.counts.children > 0 {
            self.newest.make_parent(&self.path, last.id, last.counts);
        }
        if let Some(parent) = self.open.last_mut() {
            self.path.truncate(parent.path_bytes);
            parent.counts.children += 1;
            parent.counts.descendants += 1 + last.counts.descendants;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(paths: &[&str]) -> Result<DataTree, LoadError> {
        let mut loader = Loader::default();
        for path in paths {
            loader.znode(path, Some(b"x"), AclList::OPEN, Meta::created(Zxid(1), WallMs(1), Owner::NONE))?;
        }
        loader.finish(Zxid(7))
    }

    #[test]
    fn loaded_znodes_are_found_and_the_sums_are_right() {
        let data_tree = load(&["", "/a", "/a/b", "/a/b/c", "/a/d", "/ab", "/ab/b"]).unwrap();
        let tree = data_tree.tree();
        for path in ["/", "/a", "/a/b", "/a/b/c", "/a/d", "/ab", "/ab/b"] {
            assert_eq!(tree.get(path).unwrap().data(), Some(&b"x"[..]), "{path}");
        }
        assert_eq!(tree.get("/a").unwrap().stat().num_children, 2);
        assert_eq!((tree.zxid(), tree.node_count()), (Zxid(7), 8));
        assert_eq!(tree.approximate_data_bytes(), 7 + (1 + 2 + 4 + 6 + 4 + 3 + 5));
        let mut sum = 0u64;
        let mut walk = tree.walk();
        while let Some((path, znode)) = walk.next() {
            let path = std::str::from_utf8(path).unwrap();
            sum += u64::from(crate::tree::digest(path, znode.data(), &znode.meta()));
        }
        assert_eq!(tree.digest(), sum);
    }

    #[test]
    fn znodes_in_a_wrong_place_are_refused() {
        let error = |paths: &[&str]| load(paths).err().unwrap();
        assert_eq!(error(&[]), LoadError::NoRoot);
        assert_eq!(error(&["/a"]), LoadError::NoRoot);
        assert_eq!(error(&["", ""]), LoadError::NotAPath("".into()));
        assert_eq!(error(&["", "a"]), LoadError::NotAPath("a".into()));
        assert_eq!(error(&["", "/"]), LoadError::NotAPath("/".into()));
        assert_eq!(error(&["", "/a", "/a/"]), LoadError::NotAPath("/a/".into()));
        assert_eq!(error(&["", "/b/c"]), LoadError::NoParent("/b/c".into()));
        assert_eq!(error(&["", "/a", "/b", "/a/c"]), LoadError::NoParent("/a/c".into()));
        assert_eq!(error(&["", "/a", "//b"]), LoadError::NoParent("//b".into()));
        assert_eq!(error(&["", "/a", "/b", "/a"]), LoadError::Twice("/a".into()));
        assert_eq!(error(&["", "/a", "/a/x", "/a/x", "/b"]), LoadError::Twice("/a/x".into()));
    }

    #[test]
    fn a_snapshot_without_a_configuration_gets_one() {
        let data_tree = load(&["", "/zookeeper", "/zookeeper/quota"]).unwrap();
        assert_eq!(data_tree.tree().get(CONFIG).unwrap().acl().clone(), AclList::read_only());
        assert!(load(&["", "/a"]).unwrap().tree().get(CONFIG).is_none());
    }
}
