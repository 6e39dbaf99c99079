//! Detects a SNAP that takes back committed writes, so that the learner keeps its old files.
//!
//! Zab never does that. But Apache's servers do if they have started without `prepare-apache`: they lack the end of
//! ringkeeper's log. Once they have logged a transaction, recovery finds the two histories. Until then, they leave only
//! a later `currentEpoch`, and their leader's SNAP has the first zxid of an epoch.

use crate::tree::{CONFIG, Tree};
use crate::types::{Epoch, Zxid};

/// A tree without uncommitted transactions, because the leader of a later epoch has accepted all of them.
#[derive(Clone, Copy, Debug)]
pub(super) struct CommittedTree {
    zxid: Zxid,
    digest: u64,
}

impl CommittedTree {
    /// `None` if the server's tree may have uncommitted transactions, or has none at all.
    pub(super) fn of(tree: &Tree, current: Epoch) -> Option<CommittedTree> {
        let zxid = tree.zxid();
        (zxid > Zxid::ZERO && Epoch(zxid.epoch()) < current).then(|| CommittedTree { zxid, digest: tree.digest() })
    }

    /// Whether the leader's tree differs, although none of its znodes shows a later write.
    pub(super) fn is_rolled_back_by(self, leaders: &Tree) -> bool {
        if leaders.zxid().counter() != 0 || leaders.digest() == self.digest {
            return false;
        }
        let mut walk = leaders.walk();
        while let Some((path, znode)) = walk.next() {
            let meta = znode.meta();
            // An election changes the configuration's znode.
            if meta.mzxid.max(meta.pzxid) > self.zxid && path != CONFIG.as_bytes() {
                return false;
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::client::AclList;
    use crate::tree::{Loader, Meta, Owner};
    use crate::types::WallMs;

    /// The tree at `zxid`, with one znode from each of these transactions.
    fn tree(zxid: i64, created: &[i64]) -> Tree {
        let mut loader = Loader::default();
        let meta = |zxid| Meta::created(Zxid(zxid), WallMs(1), Owner::NONE);
        loader.znode("", None, AclList::OPEN, meta(0)).unwrap();
        for at in created {
            loader.znode(&format!("/{at}"), None, AclList::OPEN, meta(*at)).unwrap();
        }
        loader.finish(Zxid(zxid)).unwrap().tree().clone()
    }

    #[test]
    fn only_a_tree_without_later_writes_is_a_rollback() {
        let own = CommittedTree::of(&tree(9, &[5, 9]), Epoch(1)).unwrap();
        assert!(own.is_rolled_back_by(&tree(2 << 32, &[5])));
        assert!(!own.is_rolled_back_by(&tree(2 << 32, &[5, 9])));
        assert!(!own.is_rolled_back_by(&tree(2 << 32, &[5, (1 << 32) + 1])));
        assert!(!own.is_rolled_back_by(&tree((2 << 32) - 1, &[5])), "that is a restore");
    }

    #[test]
    fn a_leader_may_discard_transactions_of_the_current_epoch() {
        assert!(CommittedTree::of(&tree(9, &[5, 9]), Epoch(0)).is_none());
    }
}
