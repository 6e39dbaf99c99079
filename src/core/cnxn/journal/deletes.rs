//! Joins the deletes of one connection into a few records. The delete of a znode absorbs those below it, so a recursive
//! delete becomes one record with a count. If there are too many records, the closest ones become a sum for their
//! common ancestor.

use crate::proto::client::{AclList, perms};
use crate::tree::path::is_within;
use crate::tree::{Change, ChangeKind, ChangesIter, Meta, Tree, Znode, acl};
use crate::types::{Instant, Zxid};

/// Records of one connection.
const RECORDS_MAX: usize = 8;

/// A changed znode, with what the tree may no longer know later.
#[derive(Clone, Debug)]
pub struct ZnodeRecord {
    pub path: String,
    /// The length of the part of the path whose names everybody could list.
    pub public_bytes: usize,
    /// Before the change. `None` if the znode was created in the same batch.
    pub meta: Option<Meta>,
    /// The same for its parent.
    pub parent: Option<Meta>,
}

#[derive(Debug)]
pub struct Deletion {
    pub znode: ZnodeRecord,
    /// Whether only znodes below it were deleted.
    pub is_below: bool,
    pub count: u64,
    /// Of the last delete.
    pub at: Instant,
    pub zxid: Zxid,
}

/// In the order of their first deletes.
#[derive(Default)]
pub(super) struct Deletes(Vec<Deletion>);

impl ZnodeRecord {
    /// `before` is a version of the tree shortly before the change.
    pub(super) fn of(before: &Tree, change: &Change<'_>) -> ZnodeRecord {
        let is_public = |list: &AclList| acl::check(list, perms::READ, &[]).is_ok();
        let mut descent = before.nodes_along(change.path).into_iter();
        let mut znode = descent.next();
        let mut parent = None;
        let mut end = 0;
        let mut public_bytes = 0;
        for name in change.path.split('/').skip(1) {
            let next = end + 1 + name.len();
            let is_listed = match znode {
                Some(parent) if !is_public(parent.acl()) => false,
                _ if next == change.path.len() => is_public(change.parent_acl),
                parent => parent.is_some(),
            };
            if is_listed && public_bytes == end {
                public_bytes = next;
            }
            if !name.is_empty() {
                parent = znode;
                znode = descent.next();
            }
            end = next;
        }
        ZnodeRecord {
            path: change.path.to_owned(),
            public_bytes,
            meta: znode.map(Znode::meta),
            parent: parent.map(Znode::meta),
        }
    }
}

impl Deletes {
    /// Adds the delete `first`, and the deletes among the `later` changes.
    pub(super) fn add_run<'a>(&mut self, now: Instant, before: &Tree, first: Change<'a>, mut later: ChangesIter<'a>) {
        let mut next = Some(first);
        while let Some(change) = next {
            let covers = |sum: &&mut Deletion| {
                sum.is_below && change.path.len() > sum.znode.path.len() && is_within(change.path, &sum.znode.path)
            };
            match self.0.iter_mut().find(covers) {
                Some(sum) => {
                    let (more, zxid) = later.skip_deletes_below(&sum.znode.path).unwrap_or((0, change.zxid));
                    sum.count = sum.count + 1 + more;
                    sum.at = now;
                    sum.zxid = zxid;
                }
                None => self.add_record(now, before, &change),
            }
            next = later.find(|change| change.kind == ChangeKind::Deleted);
        }
    }

    fn add_record(&mut self, now: Instant, before: &Tree, change: &Change<'_>) {
        // An earlier znode of the same name keeps its record.
        let is_below = |it: &mut Deletion| {
            is_within(&it.znode.path, change.path) && (it.is_below || it.znode.path.len() > change.path.len())
        };
        let count = 1 + self.0.extract_if(.., is_below).map(|it| it.count).sum::<u64>();
        let znode = ZnodeRecord::of(before, change);
        self.0.push(Deletion { znode, is_below: false, count, at: now, zxid: change.zxid });
        if self.0.len() > RECORDS_MAX {
            self.join_closest();
        }
    }

    fn join_closest(&mut self) {
        // Most neighbours have the same container, and need no comparison with all others.
        let mut containers: Vec<&str> = self.0.iter().map(Deletion::container).collect();
        let shared =
            containers.windows(2).filter(|pair| pair[0] == pair[1]).map(|pair| pair[0]).max_by_key(|it| it.len());
        containers.dedup();
        let pairs = containers.iter().enumerate().flat_map(|(at, a)| containers[..at].iter().map(move |b| (a, b)));
        let ancestors = pairs.map(|(a, b)| common_ancestor(a, b)).chain(shared);
        let path = ancestors.max_by_key(|path| path.len()).unwrap_or("/").to_owned();
        let joined: Vec<Deletion> = self.0.extract_if(.., |it| is_within(it.container(), &path)).collect();
        let Some(last) = joined.iter().max_by_key(|it| it.zxid) else { return };
        let public_bytes = joined.iter().map(|it| it.znode.public_bytes).fold(path.len(), usize::min);
        let znode = ZnodeRecord { path, public_bytes, meta: None, parent: None };
        let count = joined.iter().map(|it| it.count).sum();
        self.0.push(Deletion { znode, is_below: true, count, at: last.at, zxid: last.zxid });
    }
}

impl IntoIterator for Deletes {
    type Item = Deletion;
    type IntoIter = std::vec::IntoIter<Deletion>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

impl Deletion {
    /// The deepest znode that all deleted ones are below.
    fn container(&self) -> &str {
        if self.is_below { &self.znode.path } else { parent(&self.znode.path) }
    }
}

fn parent(path: &str) -> &str {
    crate::tree::path::split(path).map_or("/", |(parent, _)| parent)
}

fn common_ancestor<'a>(a: &'a str, b: &str) -> &'a str {
    if is_within(b, a) {
        return a;
    }
    // Each path counts with a slash at its end.
    let same = a.bytes().zip(b.bytes().chain(*b"/")).take_while(|(a, b)| a == b).count();
    let slash = a.as_bytes()[..same].iter().rposition(|byte| *byte == b'/');
    slash.filter(|slash| *slash > 0).map_or("/", |slash| &a[..slash])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::{Changes, DataTree};

    #[track_caller]
    fn check(paths: impl IntoIterator<Item = String>, expected: &[(&str, bool, u64)]) {
        let mut deletes = Deletes::default();
        let tree = DataTree::new();
        let mut changes = Changes::default();
        for (zxid, path) in (1..).zip(paths) {
            changes.push(Change::open(Zxid(zxid), ChangeKind::Deleted, &path));
        }
        let mut later = changes.iter();
        while let Some(first) = later.next() {
            deletes.add_run(Instant(1), tree.tree(), first, later.take_through(Zxid(first.zxid.0 + 15)));
        }
        let found: Vec<_> = deletes.0.iter().map(|it| (it.znode.path.as_str(), it.is_below, it.count)).collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn the_common_ancestor_ends_with_a_whole_name() {
        for (a, b, expected) in
            [("/a/b", "/a", "/a"), ("/a/bc", "/a/b", "/a"), ("/a/b/c", "/a/b/d", "/a/b"), ("/ab", "/a", "/")]
        {
            assert_eq!([common_ancestor(a, b), common_ancestor(b, a)], [expected; 2]);
        }
    }

    #[test]
    fn deletes_are_joined_and_unrelated_ones_keep_their_paths() {
        let one = |path: &str| std::iter::once(path.to_owned());
        let leaves = || (0..100).map(|at| format!("/app/{}/leaf{at}", at % 20));
        let dirs = || (0..20).map(|at| format!("/app/{at}"));
        check(one("/apple").chain(leaves()), &[("/apple", false, 1), ("/app", true, 100)]);
        let subtree = one("/apple").chain(leaves()).chain(dirs()).chain(one("/app"));
        check(subtree, &[("/apple", false, 1), ("/app", false, 121)]);
        check(one("/a").chain(one("/a")), &[("/a", false, 1), ("/a", false, 1)]);
        check((0..50).map(|at| format!("/{at}")), &[("/", true, 50)]);
    }
}
