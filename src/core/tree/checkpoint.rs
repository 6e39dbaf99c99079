//! Rollback in memory. A server that loses its leader or its leadership has uncommitted transactions in its tree. It
//! pins the committed version, and can return to that at a cost that depends on the changes since, and on the sessions.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{DataTree, Tree};
use crate::planted::{self, Bug};
use crate::proto::txn::{LoggedTxn, Txn};
use crate::types::{SessionId, Zxid};

/// An earlier version, with its sessions.
#[derive(Default)]
pub(super) struct Checkpoint(Option<Box<(Tree, BTreeMap<SessionId, i32>)>>);

impl Clone for Checkpoint {
    /// A copy of a tree has none of its earlier versions.
    fn clone(&self) -> Checkpoint {
        Checkpoint(None)
    }
}

impl DataTree {
    /// Pins a version of this tree, with its sessions, for [`DataTree::roll_back`].
    pub fn set_checkpoint(&mut self, tree: Tree, sessions: BTreeMap<SessionId, i32>) {
        self.checkpoint = Checkpoint(Some(Box::new((tree, sessions))));
    }

    pub fn clear_checkpoint(&mut self) {
        self.checkpoint = Checkpoint(None);
    }

    /// Returns to the state after `last`. `history` gives all applied transactions after a zxid, if it still has them.
    /// Returns `false` and changes nothing unless `last` is the checkpoint or one of the transactions after it.
    pub fn roll_back<'a, Txns>(&mut self, last: Zxid, history: impl FnOnce(Zxid) -> Option<Txns>) -> bool
    where
        Txns: Iterator<Item = &'a (Zxid, Bytes)>,
    {
        let Some((before, sessions)) = self.checkpoint.0.as_deref().cloned() else { return false };
        let Some(txns) = history(before.zxid) else { return false };
        let txns: Vec<_> = txns.map(|(_, payload)| LoggedTxn::decode(payload).expect("it was applied")).collect();
        if last != before.zxid && txns.iter().all(|logged| logged.header.zxid != last) {
            return false;
        }
        let named = txns.iter().flat_map(|logged| logged.txn.applied_parts()).filter_map(Txn::path);
        self.revert_znodes(&before, named);
        let replaced = std::mem::replace(&mut self.sessions, sessions);
        if planted::is(Bug::SessionsNotRolledBack) {
            self.sessions = replaced;
        }
        self.digest_log.retain(|(zxid, _)| *zxid <= before.zxid);
        for logged in txns.iter().take_while(|logged| logged.header.zxid <= last) {
            self.apply(&logged.header, &logged.txn);
        }
        true
    }

    /// Makes the znodes and their indexes those of `before`. `named` must include all paths that were created since.
    fn revert_znodes<'a>(&mut self, before: &Tree, named: impl Iterator<Item = &'a str>) {
        let mut ids: BTreeSet<_> = self.newest.changed_since(before).collect();
        ids.extend(named.filter_map(|path| Some(self.get(path)?.id)));
        let path_of = |id: &_| String::from_utf8_lossy(&self.tree().view.path(*id)).into_owned();
        let paths: Vec<String> = ids.iter().map(path_of).collect();
        for path in &paths {
            if let Some((id, owner)) = self.get(path).map(|znode| (znode.id, znode.owner())) {
                self.unindex_expiry(path, id);
                self.unindex(path, owner.kind(self.types));
            }
        }
        self.newest.revert(before, ids);
        for path in &paths {
            if let Some((id, owner)) = self.get(path).map(|znode| (znode.id, znode.owner())) {
                self.index_expiry(path, id);
                self.index(path, owner);
            }
            self.quotas.changed(path, &self.newest.tree);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::proto::client::AclList;
    use crate::proto::txn::{CreateKind, TxnHeader};
    use crate::tree::ExtendedTypes;
    use crate::types::WallMs;

    const PATHS: [&str; 8] = [
        "/a",
        "/zookeeper/quota/a",
        "/zookeeper/quota/a/zookeeper_limits",
        "/zookeeper/quota/a/zookeeper_stats",
        "/a/b",
        "/a/b/c",
        "/a/d",
        "/e",
    ];

    fn a_txn() -> impl Strategy<Value = Txn<'static>> {
        let path = || prop::sample::select(&PATHS[..]).prop_map(Into::into);
        let plain = |ephemeral| CreateKind::Plain { ephemeral };
        let kind = prop::sample::select(vec![plain(false), plain(true), CreateKind::Container, CreateKind::Ttl(9)]);
        let data = || Some(b"count=1"[..].into());
        let write = prop_oneof![
            5 => (path(), kind).prop_map(move |(path, kind)| {
                Txn::Create { path, data: data(), acl: AclList::OPEN, kind, with_stat: true, parent_cversion: -1 }
            }),
            1 => path().prop_map(|path| Txn::Delete { path, by_server: false }),
            1 => path().prop_map(|path| Txn::SetData { path, data: Some(b"count=10"[..].into()), version: 3 }),
        ];
        prop_oneof![
            8 => write.clone(),
            2 => prop::collection::vec(write, 1..4).prop_map(Txn::Multi),
            1 => Just(Txn::CreateSession { timeout_ms: 5 }),
            1 => Just(Txn::CloseSession { paths: None }),
        ]
    }

    fn state(it: &DataTree) -> String {
        let znodes = PATHS.map(|path| it.get(path).map(|znode| (znode.stat(), znode.data(), znode.descendant_count())));
        let exceeded: Vec<_> = it.exceeded_quotas("/a/x", None, 0).collect();
        let indexes = (&it.sessions, &it.ephemerals, it.ephemeral_count, &it.expiries, &it.digest_log);
        format!("{:?}", (it, it.tree().root().stat(), it.tree().data_bytes, znodes, exceeded, indexes))
    }

    proptest! {
        #[test]
        fn a_rollback_gives_the_earlier_state(
            txns in prop::collection::vec((a_txn(), any::<bool>()), 60),
            mut points in prop::array::uniform3(1usize..60),
        ) {
            points.sort_unstable();
            let zxid = |at: usize| Zxid(100 + at as i64);
            let mut data_tree = DataTree::with_types(ExtendedTypes::On);
            let mut log = Vec::new();
            let mut states = Vec::new();
            let mut _reader = None;
            for (at, (txn, is_read)) in txns.iter().enumerate() {
                let session = SessionId(1 + at as i64 % 2);
                let mut payload = Vec::new();
                let header = TxnHeader { session, cxid: 0, zxid: zxid(at), time: WallMs(at as i64) };
                LoggedTxn::encode_parts(&mut payload, &header, txn, None);
                data_tree.apply(&header, txn);
                log.push((header.zxid, Bytes::from(payload)));
                states.push(state(&data_tree));
                if at == points[0] {
                    data_tree.set_checkpoint(data_tree.tree().clone(), data_tree.sessions().clone());
                } else if *is_read {
                    _reader = Some(data_tree.tree().clone());
                }
            }
            for at in points.into_iter().rev() {
                let history = |_| Some(log[points[0] + 1..].iter());
                prop_assert!(!data_tree.roll_back(zxid(0), history));
                prop_assert!(data_tree.roll_back(zxid(at), history));
                prop_assert_eq!(&state(&data_tree), &states[at]);
                log.truncate(at + 1);
            }
        }
    }
}
