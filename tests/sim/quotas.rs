//! The property `QuotaCounts`: at each zxid, every server shows the counts that the model's subtree has then. The
//! digest does not cover them, and each server counts by itself, in steps.

use ringkeeper_core::tree::Tree;

use crate::checker::Checker;

/// The znodes that get quotas. Their children have no children.
pub const SUBTREES: [&str; 2] = ["/e", "/q"];

/// The znode of a subtree's quota, and those of its limits and its counts.
pub fn paths(subtree: &str) -> [String; 3] {
    ["", "/zookeeper_limits", "/zookeeper_stats"].map(|name| format!("/zookeeper/quota{subtree}{name}"))
}

impl Checker {
    /// A server shows this committed tree.
    pub fn check_quotas(&mut self, server: usize, tree: &Tree) {
        for subtree in SUBTREES {
            let [_, limits, stats] = paths(subtree);
            let (Some(limits), Some(stats)) = (tree.get(&limits), tree.get(&stats)) else { continue };
            // Counts are kept up to date only while there are limits.
            if limits.meta().czxid > stats.meta().czxid {
                continue;
            }
            let at = |path: &str| self.model.at(path, tree.zxid());
            let top = at(subtree).into_iter();
            let children =
                top.clone().flat_map(|top| &top.children).filter_map(|name| at(&format!("{subtree}/{name}")));
            let sizes: Vec<usize> = top.chain(children).map(|node| node.data.as_ref().map_or(0, Vec::len)).collect();
            let expected = format!("count={},bytes={}", sizes.len(), sizes.iter().sum::<usize>());
            let shown = String::from_utf8_lossy(stats.data().unwrap_or_default());
            if shown != expected {
                let what =
                    format!("server {} has {shown} for {subtree} at {}, not {expected}", server + 1, tree.zxid());
                self.violated("QuotaCounts", what);
            }
        }
    }
}
