//! Znode changes that may trigger watches.
//!
//! Every write makes a change, and most trigger no watch. So a list keeps its paths in one string, and adding to it
//! allocates nothing.

use super::path;
use crate::proto::client::AclList;
use crate::types::Zxid;

static OPEN: AclList = AclList::OPEN;

/// A change that may trigger watches.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Change<'a> {
    pub zxid: Zxid,
    pub kind: ChangeKind,
    pub path: &'a str,
    /// The znode's ACL. Only clients that may read it get the event (CVE-2024-23944).
    pub acl: &'a AclList,
    /// The parent's ACL, for the event on the parent. Unused for `Data`.
    pub parent_acl: &'a AclList,
}

impl<'a> Change<'a> {
    /// A change of a znode that is open to everybody, like its parent.
    pub fn open(zxid: Zxid, kind: ChangeKind, path: &'a str) -> Change<'a> {
        Change { zxid, kind, path, acl: &OPEN, parent_acl: &OPEN }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChangeKind {
    /// The znode is new, and so is an entry in its parent's list of children.
    Created,
    /// The znode was deleted, also from its parent's list of children.
    Deleted,
    /// The data of the znode changed.
    Data,
}

/// Changes in the order in which they were made.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct Changes {
    entries: Vec<ChangeEntry>,
    /// The paths of the entries, one after the other.
    paths: String,
    /// ACL and parent's ACL of the guarded entries.
    acls: Vec<(AclList, AclList)>,
}

#[derive(Clone, Copy, PartialEq, Debug)]
struct ChangeEntry {
    zxid: Zxid,
    path_bytes: u32,
    kind: ChangeKind,
    /// Whether the list has the ACLs of this change. Otherwise both are open.
    is_guarded: bool,
}

impl Changes {
    #[inline(always)]
    pub fn push(&mut self, change: Change<'_>) {
        let Change { zxid, kind, path, acl, parent_acl } = change;
        let is_guarded = !acl.is_open() || !parent_acl.is_open();
        if is_guarded {
            self.acls.push((acl.clone(), parent_acl.clone()));
        }
        self.paths.push_str(path);
        let path_bytes = u32::try_from(path.len()).expect("a path is shorter than a packet");
        self.entries.push(ChangeEntry { zxid, path_bytes, kind, is_guarded });
    }

    /// Makes room for so many more changes, whose paths have this length together.
    pub fn reserve(&mut self, count: usize, path_bytes: usize) {
        self.entries.reserve(count);
        self.paths.reserve(path_bytes);
    }

    /// Adds later changes.
    pub fn append(&mut self, later: &Changes) {
        self.entries.extend_from_slice(&later.entries);
        self.paths.push_str(&later.paths);
        self.acls.extend_from_slice(&later.acls);
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    #[inline]
    pub fn has_deletes(&self) -> bool {
        self.entries.iter().any(|entry| entry.kind == ChangeKind::Deleted)
    }

    /// The length of all paths together.
    pub fn path_bytes(&self) -> usize {
        self.paths.len()
    }

    /// The transaction of the last change.
    pub fn last_zxid(&self) -> Option<Zxid> {
        self.entries.last().map(|entry| entry.zxid)
    }

    pub fn iter(&self) -> ChangesIter<'_> {
        ChangesIter { entries: &self.entries, paths: &self.paths, acls: &self.acls }
    }

    /// Number of changes of this transaction and of earlier ones.
    pub fn count_through(&self, last: Zxid) -> usize {
        self.entries.partition_point(|entry| entry.zxid <= last)
    }

    /// Removes the changes of this transaction and of later ones, and returns them.
    pub fn split_off(&mut self, first: Zxid) -> Changes {
        let entries = self.entries.split_off(self.entries.partition_point(|entry| entry.zxid < first));
        let path_bytes: usize = entries.iter().map(|entry| entry.path_bytes as usize).sum();
        let guarded = entries.iter().filter(|entry| entry.is_guarded).count();
        let paths = self.paths.split_off(self.paths.len() - path_bytes);
        Changes { entries, paths, acls: self.acls.split_off(self.acls.len() - guarded) }
    }

    /// Removes all changes. Keeps memory for at most so many with usual paths.
    pub fn clear(&mut self, kept: usize) {
        const USUAL_PATH_BYTES: usize = 128;
        self.entries.clear();
        self.entries.shrink_to(kept);
        self.paths.clear();
        self.paths.shrink_to(kept * USUAL_PATH_BYTES);
        self.acls.clear();
        self.acls.shrink_to(kept);
    }
}

/// The remaining changes of a list.
///
/// One transaction can have a million changes. To take or skip them together is much cheaper than to look at each.
#[derive(Clone, Default)]
pub struct ChangesIter<'a> {
    entries: &'a [ChangeEntry],
    paths: &'a str,
    acls: &'a [(AclList, AclList)],
}

impl<'a> ChangesIter<'a> {
    /// Takes the changes of the transactions through `last`.
    #[inline]
    pub fn take_through(&mut self, last: Zxid) -> ChangesIter<'a> {
        if self.entries.last().is_none_or(|entry| entry.zxid <= last) {
            return std::mem::take(self);
        }
        self.take_first(|entry, _| entry.zxid <= last)
    }

    /// Takes the changes of one transaction, and skips earlier ones.
    #[inline]
    pub fn take_of(&mut self, zxid: Zxid) -> ChangesIter<'a> {
        self.take_first(|entry, _| entry.zxid < zxid);
        self.take_through(zxid)
    }

    /// Skips the next changes while they are deletes below this znode. Returns their number, and the last one's
    /// transaction.
    pub fn skip_deletes_below(&mut self, ancestor: &str) -> Option<(u64, Zxid)> {
        let prefix = if ancestor == "/" { &[] } else { ancestor.as_bytes() };
        let is_below = |path: &[u8]| matches!(path.strip_prefix(prefix), Some([b'/', ..]));
        let skipped = self.take_first(|entry, path| entry.kind == ChangeKind::Deleted && is_below(path));
        skipped.entries.last().map(|entry| (skipped.entries.len() as u64, entry.zxid))
    }

    /// Skips the next changes while they are of children of this znode.
    pub fn skip_children_of(&mut self, parent: &str) {
        let prefix = if parent == "/" { &[] } else { parent.as_bytes() };
        self.take_first(|_, path| path::last_slash(path) == Some(prefix.len()) && path.starts_with(prefix));
    }

    pub fn count_deletes(&self) -> usize {
        self.entries.iter().filter(|entry| entry.kind == ChangeKind::Deleted).count()
    }

    /// Takes the next changes while a condition holds for their entries and paths.
    #[inline]
    fn take_first(&mut self, holds: impl Fn(&ChangeEntry, &[u8]) -> bool) -> ChangesIter<'a> {
        let mut count = 0;
        let mut path_bytes = 0;
        let mut guarded = 0;
        for entry in self.entries {
            let end = path_bytes + entry.path_bytes as usize;
            if !holds(entry, &self.paths.as_bytes()[path_bytes..end]) {
                break;
            }
            count += 1;
            path_bytes = end;
            guarded += usize::from(entry.is_guarded);
        }
        let (entries, later_entries) = self.entries.split_at(count);
        let (paths, later_paths) = self.paths.split_at(path_bytes);
        let (acls, later_acls) = self.acls.split_at(guarded);
        *self = ChangesIter { entries: later_entries, paths: later_paths, acls: later_acls };
        ChangesIter { entries, paths, acls }
    }
}

impl<'a> Iterator for ChangesIter<'a> {
    type Item = Change<'a>;

    #[inline]
    fn next(&mut self) -> Option<Change<'a>> {
        let entry = self.entries.split_off_first()?;
        let (path, rest) = self.paths.split_at(entry.path_bytes as usize);
        self.paths = rest;
        let open = Change::open(entry.zxid, entry.kind, path);
        let acls = if entry.is_guarded { self.acls.split_off_first() } else { None };
        Some(match acls {
            Some((acl, parent_acl)) => Change { acl, parent_acl, ..open },
            None => open,
        })
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.entries.len(), Some(self.entries.len()))
    }
}

impl ExactSizeIterator for ChangesIter<'_> {}

#[cfg(test)]
mod tests {
    use super::*;

    fn list_of<'a>(all: impl IntoIterator<Item = Change<'a>>) -> Changes {
        let mut changes = Changes::default();
        for change in all {
            changes.push(change);
        }
        changes
    }

    fn deleted(zxid: i64, path: &str) -> Change<'_> {
        Change::open(Zxid(zxid), ChangeKind::Deleted, path)
    }

    #[test]
    fn skipping_deletes_stops_at_another_znode_or_kind() {
        let guarded = AclList::read_only();
        for stopper in [deleted(3, "/ab/c"), deleted(3, "/a"), Change::open(Zxid(3), ChangeKind::Created, "/a/c")] {
            let stopper = Change { parent_acl: &guarded, ..stopper };
            let first = Change { acl: &guarded, ..deleted(1, "/a/b/c") };
            let changes = list_of([first, deleted(2, "/a/b"), stopper, deleted(4, "/z")]);
            let mut rest = changes.iter();
            assert_eq!(rest.skip_deletes_below("/a"), Some((2, Zxid(2))));
            assert_eq!(rest.skip_deletes_below("/a"), None);
            assert_eq!(rest.next(), Some(stopper));
        }
    }

    #[test]
    fn skipping_children_stops_at_any_other_znode() {
        let cases =
            [("/a", "/a/1", ["/a", "/a/1/x", "/ab/1", "/b/1"]), ("/", "/1", ["/1/x", "/a/1", "/a/b/c", "/ab/1"])];
        for (parent, child, stoppers) in cases {
            for stopper in stoppers {
                let changes = list_of([child, child, stopper, child].map(|path| deleted(1, path)));
                let mut rest = changes.iter();
                rest.skip_children_of(parent);
                assert_eq!(rest.map(|change| change.path).collect::<Vec<_>>(), [stopper, child]);
            }
        }
    }

    #[test]
    fn the_changes_of_a_transaction_are_taken_with_their_paths_and_acls() {
        let guarded = AclList::read_only();
        let all = [
            Change { acl: &guarded, ..deleted(1, "/skipped") },
            Change::open(Zxid(3), ChangeKind::Data, "/\u{e4}"),
            Change { parent_acl: &guarded, ..deleted(3, "/b/c") },
            Change { acl: &guarded, ..deleted(5, "/last") },
        ];
        let changes = list_of(all);
        let mut rest = changes.iter();
        let taken = rest.take_of(Zxid(3));
        assert_eq!(taken.count_deletes(), 1);
        assert_eq!(taken.collect::<Vec<_>>(), all[1..3]);
        assert_eq!(rest.take_of(Zxid(4)).len(), 0);
        assert_eq!(rest.take_of(Zxid(5)).collect::<Vec<_>>(), all[3..]);
        assert_eq!(rest.next(), None);
    }

    #[test]
    fn changes_keep_their_paths_and_acls_when_lists_are_joined_and_split() {
        let guarded = AclList::read_only();
        let all = [
            Change { acl: &guarded, ..Change::open(Zxid(1), ChangeKind::Created, "/a") },
            Change::open(Zxid(2), ChangeKind::Data, "/\u{e4}/long"),
            Change { parent_acl: &guarded, ..Change::open(Zxid(3), ChangeKind::Deleted, "/b/c") },
            Change::open(Zxid(3), ChangeKind::Deleted, "/b"),
        ];
        let mut first = Changes::default();
        let mut second = Changes::default();
        first.push(all[0]);
        for change in &all[1..] {
            second.push(*change);
        }
        first.append(&second);
        assert_eq!(first.iter().collect::<Vec<_>>(), all);
        let later = first.split_off(Zxid(3));
        assert_eq!(first.iter().collect::<Vec<_>>(), all[..2]);
        assert_eq!(later.iter().collect::<Vec<_>>(), all[2..]);
    }
}
