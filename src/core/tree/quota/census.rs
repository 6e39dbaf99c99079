//! Counts the subtree of a new quota in steps, ahead of the transaction that needs the result.
//!
//! The transaction that creates `zookeeper_stats` gets the counts of the state that it is applied to, on every server.
//! A census only prepares them: its result is used if the subtree is still as it was counted. Otherwise the transaction
//! counts by itself. So the counts never depend on whether or when a server has taken a census.

use super::super::index::Id;
use super::super::store::FETCHED_AT_ONCE;
use super::super::{Tree, Znode};
use crate::types::Zxid;
use crate::work::{WorkBudget, cost};

/// The number of znodes and bytes of one subtree, including its root.
#[derive(Clone)]
pub(super) struct Census {
    /// The state that is counted.
    pub(super) zxid: Zxid,
    pub(super) znodes: i64,
    pub(super) bytes: i64,
    /// `None` once the census is complete, so that it keeps no old version in memory.
    walk: Option<CensusWalk>,
}

#[derive(Clone)]
struct CensusWalk {
    tree: Tree,
    /// The znodes whose children are being counted, from the top down.
    open: Vec<OpenParent>,
}

#[derive(Clone)]
struct OpenParent {
    id: Id,
    last_child: Option<Id>,
    children: usize,
}

impl Census {
    pub(super) fn new(tree: &Tree, quota_path: &str) -> Census {
        let mut census = Census { zxid: tree.zxid(), znodes: 0, bytes: 0, walk: None };
        if let Some(top) = tree.get(quota_path) {
            census.znodes = 1;
            census.bytes = top.data_len() as i64;
            census.walk = Some(CensusWalk { tree: tree.clone(), open: vec![OpenParent::of(top)] });
        }
        census
    }

    /// Counts further znodes. Returns whether the census is complete.
    pub(super) fn step(&mut self, budget: &mut WorkBudget) -> bool {
        let Some(CensusWalk { tree, open }) = &mut self.walk else { return true };
        let _guard = tree.read_guard();
        while let Some(parent) = open.last_mut() {
            if budget.is_spent() {
                return false;
            }
            let Some(child) = tree.child_after(parent.id, parent.last_child) else {
                open.pop();
                continue;
            };
            if parent.children.is_multiple_of(FETCHED_AT_ONCE) {
                tree.view.fetch_siblings(child.id);
            }
            parent.last_child = Some(child.id);
            parent.children += 1;
            budget.spend(cost::VISIT);
            self.znodes += 1;
            self.bytes += child.data_len() as i64;
            if child.child_count() > 0 {
                open.push(OpenParent::of(child));
            }
        }
        self.walk = None;
        true
    }
}

impl OpenParent {
    fn of(znode: Znode<'_>) -> OpenParent {
        OpenParent { id: znode.id, last_child: None, children: 0 }
    }
}
