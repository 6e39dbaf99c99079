//! Iterates over all znodes of a tree in the order of snapshots.

use super::index::Id;
use super::store::FETCHED_AT_ONCE;
use super::{Tree, Znode};

/// Walks a tree depth first, each znode after its parent, and builds the paths.
///
/// This is not an `Iterator`, because the next znode reuses the memory of the path. It needs one small record per level
/// instead of recursion, so a tree may be deeper than the stack.
pub struct Walk<'a> {
    tree: &'a Tree,
    top: Option<Id>,
    /// Path of the last znode.
    path: Vec<u8>,
    /// The last znode and its ancestors, if they have children.
    open: Vec<Level>,
}

struct Level {
    parent: Id,
    path_len: usize,
    /// The last of the `visited` children.
    last: Option<Id>,
    visited: usize,
}

impl Tree {
    /// All znodes, each after its parent.
    pub fn walk(&self) -> Walk<'_> {
        Walk::from(self.root(), "")
    }
}

impl<'a> Walk<'a> {
    /// Starts at the znode at `path`. The path of the root is empty.
    pub(super) fn from(top: Znode<'a>, path: &str) -> Walk<'a> {
        Walk { tree: top.tree, top: Some(top.id), path: path.into(), open: Vec::new() }
    }

    /// The next znode and the bytes of its path. The root comes first, and its path is empty.
    #[allow(clippy::should_implement_trait)] // The path is borrowed: see the type.
    pub fn next(&mut self) -> Option<(&[u8], Znode<'a>)> {
        let znode = match self.top.take() {
            Some(top) => self.tree.znode(top),
            None => loop {
                let Level { parent, path_len, last, visited } = self.open.last_mut()?;
                if let Some(child) = self.tree.child_after(*parent, *last) {
                    if visited.is_multiple_of(FETCHED_AT_ONCE) {
                        self.tree.view.fetch_siblings(child.id);
                    }
                    *last = Some(child.id);
                    *visited += 1;
                    self.path.truncate(*path_len);
                    self.path.push(b'/');
                    self.path.extend_from_slice(child.name());
                    break child;
                }
                self.open.pop();
            },
        };
        if znode.child_count() > 0 {
            self.open.push(Level { parent: znode.id, path_len: self.path.len(), last: None, visited: 0 });
        }
        Some((&self.path, znode))
    }
}
