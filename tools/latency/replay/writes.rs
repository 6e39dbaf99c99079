//! Turns logged transactions into requests with the same effect on paths and data.
//!
//! All znodes become persistent, with their logged names. So the log decides when each one is deleted, and not the
//! target's sessions and timers.

use std::collections::{BTreeSet, HashMap};

use ringkeeper_core::proto::txn::{CreateKind, LoggedTxn, Txn, TxnHeader};
use ringkeeper_core::tree::Tree;
use ringkeeper_core::types::SessionId;

use super::redaction::Redaction;
use crate::pipeline::Request;

/// Whether this is `/zookeeper` or below it. The server changes these znodes without transactions.
pub fn is_internal(path: &str) -> bool {
    path.strip_prefix("/zookeeper").is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

pub struct Writes<'a> {
    redaction: &'a Redaction,
    root_bytes: usize,
    /// The existing ephemerals, by their paths on the target. The end of a session does not list them in every log.
    ephemerals: HashMap<SessionId, BTreeSet<String>>,
    owners: HashMap<String, SessionId>,
}

impl<'a> Writes<'a> {
    /// For the transactions after this state. `root_bytes` is the length of the longest root.
    pub fn after(tree: &Tree, redaction: &'a Redaction, root_bytes: usize) -> Writes<'a> {
        let mut writes = Writes { redaction, root_bytes, ephemerals: HashMap::new(), owners: HashMap::new() };
        let mut walk = tree.walk();
        while let Some((path, znode)) = walk.next() {
            let path = String::from_utf8_lossy(path);
            let owner = znode.meta().owner.0;
            // The owners of containers and TTL znodes are no sessions, so they never end.
            if owner != 0 && !is_internal(&path) {
                writes.add_ephemeral(&redaction.path(&path), SessionId(owner));
            }
        }
        writes
    }

    /// Usually one request. None for a transaction that has failed or changes no znode. Errors: a path that would lead
    /// out of the root.
    pub fn of(&mut self, logged: &LoggedTxn<'_>) -> Result<Vec<Request>, String> {
        if let Txn::CloseSession { .. } = logged.txn {
            let paths = self.ephemerals.remove(&logged.header.session).unwrap_or_default();
            for path in &paths {
                self.owners.remove(path);
            }
            return Ok(Request::multis(paths.into_iter().map(Request::Delete), self.root_bytes));
        }
        let mut parts = Vec::new();
        for part in logged.txn.applied_parts() {
            let Some(path) = part.path().filter(|path| !is_internal(path)) else { continue };
            if !path.starts_with('/') || path.split('/').any(|name| name == "..") {
                return Err(format!("the transaction {} has the invalid path {path:?}", logged.header.zxid));
            }
            parts.extend(self.request(part, if path == "/" { "" } else { path }, &logged.header));
        }
        let is_multi = matches!(logged.txn, Txn::Multi(_) | Txn::Check { .. });
        Ok(if is_multi { Request::multis(parts, self.root_bytes) } else { parts })
    }

    fn request(&mut self, txn: &Txn<'_>, path: &str, header: &TxnHeader) -> Option<Request> {
        let owned = self.redaction.path(path);
        Some(match txn {
            Txn::Create { data, kind, .. } => {
                if *kind == (CreateKind::Plain { ephemeral: true }) {
                    self.add_ephemeral(&owned, header.session);
                }
                Request::Create(owned, self.redaction.value(path, data.as_deref(), header.zxid))
            }
            Txn::Delete { .. } => {
                self.remove_ephemeral(&owned);
                Request::Delete(owned)
            }
            Txn::SetData { data, .. } => Request::Set(owned, self.redaction.value(path, data.as_deref(), header.zxid)),
            Txn::SetAcl { .. } => Request::SetAcl(owned),
            // ClickHouse Keeper's check that a znode does not exist is logged like this. Other servers lack it.
            Txn::Check { version: ..=0, .. } => Request::Check(String::new()),
            Txn::Check { .. } => Request::Check(owned),
            _ => return None,
        })
    }

    fn add_ephemeral(&mut self, path: &str, session: SessionId) {
        self.owners.insert(path.to_owned(), session);
        self.ephemerals.entry(session).or_default().insert(path.to_owned());
    }

    fn remove_ephemeral(&mut self, path: &str) {
        let Some(session) = self.owners.remove(path) else { return };
        let paths = self.ephemerals.entry(session).or_default();
        paths.remove(path);
        if paths.is_empty() {
            self.ephemerals.remove(&session);
        }
    }
}

#[cfg(test)]
mod tests {
    use ringkeeper_core::proto::client::AclList;
    use ringkeeper_core::tree::DataTree;
    use ringkeeper_core::types::{WallMs, Zxid};

    use super::*;

    fn requests(writes: &mut Writes<'_>, session: i64, txn: Txn<'_>) -> Result<Vec<Request>, String> {
        let header = TxnHeader { session: SessionId(session), cxid: 0, zxid: Zxid(1), time: WallMs(1) };
        writes.of(&LoggedTxn { header, txn, digest: None })
    }

    fn ephemeral(path: &str) -> Txn<'_> {
        let kind = CreateKind::Plain { ephemeral: true };
        Txn::Create { path: path.into(), data: None, acl: AclList::OPEN, kind, with_stat: false, parent_cversion: 1 }
    }

    #[test]
    fn the_end_of_a_session_deletes_the_ephemerals_that_it_still_owns() {
        let redaction = Redaction::default();
        let writes = &mut Writes::after(DataTree::new().tree(), &redaction, 10);
        let taken_over = Txn::Multi(vec![Txn::Delete { path: "/b".into(), by_server: false }, ephemeral("/b")]);
        for (session, txn) in [(1, ephemeral("/a")), (1, ephemeral("/b")), (2, taken_over)] {
            assert_eq!(requests(writes, session, txn).unwrap().len(), 1);
        }
        for (session, path) in [(1, "/a"), (2, "/b")] {
            let deletes = vec![Request::Multi(vec![Request::Delete(path.to_owned())])];
            assert_eq!(requests(writes, session, Txn::CloseSession { paths: None }), Ok(deletes));
        }
        assert!(writes.ephemerals.is_empty() && writes.owners.is_empty());
    }

    #[test]
    fn no_request_leads_out_of_the_root() {
        let redaction = Redaction::default();
        let writes = &mut Writes::after(DataTree::new().tree(), &redaction, 10);
        for path in ["-sibling", "/../sibling"] {
            assert!(requests(writes, 1, ephemeral(path)).is_err(), "{path}");
        }
    }
}
