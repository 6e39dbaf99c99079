//! The index of the znodes that the server may delete by itself: containers and TTL znodes without children.
//!
//! An entry depends only on its znode. The tree removes it before a change of the znode's data or number of children,
//! and adds it afterwards.

use std::collections::BTreeSet;
use std::ops::Bound;

use super::{Owner, Znode};
use crate::types::WallMs;

/// Why a znode without children may be deleted, and from when on.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Expiry {
    /// A container that never had a child, with the time of its last change.
    Unused(WallMs),
    /// A container that has had children.
    Emptied,
    /// A TTL znode, with the last time at which it lives.
    Ttl(WallMs),
}

/// With the path of the znode.
pub type Expiring = (Expiry, Box<str>);

#[derive(Clone, Default, PartialEq, Debug)]
pub struct Expiries(BTreeSet<Expiring>);

impl Expiry {
    fn of(znode: Znode<'_>) -> Option<Expiry> {
        if znode.child_count() > 0 || !znode.body.is_ttl() && znode.owner() != Owner::CONTAINER {
            return None;
        }
        let meta = znode.meta();
        match meta.owner {
            Owner::CONTAINER if meta.cversion > 0 => Some(Expiry::Emptied),
            Owner::CONTAINER => Some(Expiry::Unused(meta.mtime)),
            Owner(owner) => {
                let ttl_ms = owner & Owner::TTL_MS_MAX;
                (ttl_ms != 0).then_some(Expiry::Ttl(WallMs(meta.mtime.0.saturating_add(ttl_ms))))
            }
        }
    }
}

impl Expiries {
    /// The first entry behind this one, which need not exist.
    pub fn after(&self, last: &Expiring) -> Option<&Expiring> {
        self.0.range((Bound::Excluded(last), Bound::Unbounded)).next()
    }

    /// Does nothing for other znodes.
    #[inline(never)]
    pub(super) fn insert(&mut self, path: &str, znode: Option<Znode<'_>>) {
        if let Some(expiry) = znode.and_then(Expiry::of) {
            self.0.insert((expiry, path.into()));
        }
    }

    #[inline(never)]
    pub(super) fn remove(&mut self, path: &str, znode: Option<Znode<'_>>) {
        if let Some(expiry) = znode.and_then(Expiry::of) {
            self.0.remove(&(expiry, path.into()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::ErrorCode;
    use crate::proto::client::AclList;
    use crate::proto::txn::{CreateKind, Txn, TxnHeader};
    use crate::random::SplitMix64;
    use crate::tree::{Changes, DataTree, ExtendedTypes};
    use crate::types::{SessionId, Zxid};

    /// It may be impossible, or delete a znode with children, as in a replay.
    fn random_txn(random: &mut SplitMix64) -> Txn<'static> {
        let path: String = (0..=random.below(3)).map(|_| format!("/{}", random.below(2))).collect();
        let plain = |ephemeral| CreateKind::Plain { ephemeral };
        let kinds = [CreateKind::Container, CreateKind::Ttl(50), plain(false), plain(path.len() == 6)];
        let path = path.into();
        let kind = kinds[random.below(4) as usize];
        let acl = AclList::OPEN;
        match random.below(8) {
            0..4 => Txn::Create { path, data: None, acl, kind, with_stat: false, parent_cversion: -1 },
            4 => Txn::SetData { path, data: None, version: 1 },
            _ => Txn::Delete { path, by_server: false },
        }
    }

    #[test]
    fn the_index_follows_every_change_and_its_undoing() {
        let mut tree = DataTree::with_types(ExtendedTypes::On);
        let mut random = SplitMix64(1);
        let mut entries = 0;
        for zxid in 1..5000 {
            let header = TxnHeader { session: SessionId(1), cxid: 0, zxid: Zxid(zxid), time: WallMs(zxid) };
            match random.below(10) {
                0 => drop(tree.apply(&header, &Txn::CloseSession { paths: None })),
                1..4 => {
                    // No request deletes a znode with children.
                    let parts = [(); 4].map(|()| random.chance(85).then(|| random_txn(&mut random)));
                    tree.apply_multi(&header, &parts, &mut Changes::default(), |tree, part, txns| {
                        let is_parent = |path: &str| tree.get(path).is_some_and(|znode| znode.child_count() > 0);
                        let is_valid = |txn: &Txn<'_>| !matches!(txn, Txn::Delete { path, .. } if is_parent(path));
                        txns.push(part.clone().filter(is_valid).ok_or(ErrorCode::BadVersion)?);
                        Ok(crate::tree::LookupHint::Unknown)
                    });
                }
                _ => drop(tree.apply(&header, &random_txn(&mut random))),
            }
            let mut expected = Expiries::default();
            let mut walk = tree.tree().walk();
            while let Some((path, znode)) = walk.next() {
                expected.insert(str::from_utf8(path).unwrap(), Some(znode));
            }
            assert_eq!(*tree.expiries(), expected, "after {zxid}");
            assert_eq!(tree.ephemeral_count(), tree.ephemerals_of(SessionId(1)).count());
            entries += expected.0.len();
        }
        assert!(entries > 1000, "{entries}");
    }
}
