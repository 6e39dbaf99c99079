//! Who may change a quota.
//!
//! A quota can delay or refuse the writes to its subtree, and its counts reveal the subtree's size. But its two znodes
//! are below `/zookeeper/quota`, which is open by default. Apache checks only the ACLs there. Here the subtree's ACL
//! must allow the change too.

use crate::proto::client::perms;
use crate::tree::{DataTree, Znode};

/// The znode whose ACL decides about the quota on `subtree`, and the permissions of which it must grant one.
///
/// That is WRITE or ADMIN on the top of the subtree: many ACLs give ADMIN to nobody. If the top is missing, it is
/// CREATE on the nearest ancestor, because whoever creates the top chooses its ACL.
#[cold]
pub(super) fn required<'a>(head: &'a DataTree, subtree: &str) -> (Znode<'a>, i32) {
    match head.get(subtree) {
        Some(top) => (top, perms::WRITE | perms::ADMIN),
        None => (head.tree().nodes_along(subtree).pop().expect("the root exists"), perms::CREATE),
    }
}
