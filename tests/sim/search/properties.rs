//! The checked properties. They look only at replies, disks and served trees.
//!
//! | property | what it says | checked |
//! | --- | --- | --- |
//! | `Durability` | an acknowledged write is durable on a quorum, and no participant ever removes it | in each step |
//! | `OwnResult` | a reply has the xid, the path and the zxid of its own request | in each step |
//! | `SessionLife` | no client is told that its session has expired, unless it has | in each step |
//! | `Lease` | no session expires while one of its connections is established | in each step |
//! | `Assertion` | no server panics | in each step |
//! | `Liveness` | all requests are answered or disconnected, and all members serve the same tree | at the end |
//! | `ExactlyOnce` | an acknowledged write is applied once, and any other at most once | at the end |
//! | `SessionOrder` | a session's writes are applied in order, and those of one connection without a gap | at the end |
//! | `Fencing` | once a session has a new connection, no write of an earlier one is applied | at the end |
//! | `Ownership` | no other connection takes the session of an idle client | at the end |
//!
//! `Durability` holds in each state, so it also covers a power failure of all servers in that state.

use std::collections::BTreeSet;

use ringkeeper_core::tree::Tree;
use ringkeeper_core::types::{ServerId, Zxid};
use ringkeeper_core::zab::quorum::QuorumView;

use crate::clients::{ClientWrite, Clients};
use crate::server::Server;

pub struct Violation {
    pub property: &'static str,
    pub details: String,
}

/// Returns a violation of the property unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $property:literal, $($details:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err($crate::properties::Violation { property: $property, details: format!($($details)+) });
        }
    };
}
pub(crate) use ensure;

/// A server with this view has just acknowledged the write.
pub fn check_acknowledged(write: &ClientWrite, view: &QuorumView, servers: &[Server]) -> Result<(), Violation> {
    let Some((zxid, path)) = &write.acknowledged else { return Ok(()) };
    let holders: BTreeSet<ServerId> = servers.iter().filter(|it| it.has_durable(*zxid, path)).map(|it| it.id).collect();
    let is_durable = view.contains_quorum_of_either(&holders);
    ensure!(is_durable, "Durability", "{path} is acknowledged, but durable only on {holders:?}");
    Ok(())
}

/// The acknowledged writes that a participant must keep. No quorum counts an observer's log.
pub fn must_keep<'a>(server: &Server, clients: &'a Clients) -> Vec<&'a (Zxid, String)> {
    let acknowledged = clients.writes.iter().filter_map(|write| write.acknowledged.as_ref());
    acknowledged.filter(|(zxid, path)| server.view.is_voter(server.id) && server.has_durable(*zxid, path)).collect()
}

/// The server has worked on its disk since [`must_keep`].
pub fn check_kept(server: &Server, writes: &[&(Zxid, String)]) -> Result<(), Violation> {
    for (zxid, path) in writes {
        let is_kept = server.has_durable(*zxid, path);
        ensure!(is_kept, "Durability", "server {} removes {path}, which is acknowledged", server.id);
    }
    Ok(())
}

/// Compares what the clients did with the tree that all servers have at the end.
pub fn check_history(clients: &Clients, tree: &Tree) -> Result<(), Violation> {
    let mut earlier: Vec<(&ClientWrite, Option<Zxid>)> = Vec::new();
    for (index, write) in clients.writes.iter().enumerate() {
        let znodes = tree.root().unsorted_children().filter(|znode| znode.name().starts_with(write.prefix.as_bytes()));
        let zxids: Vec<Zxid> = znodes.map(|znode| znode.meta().czxid).collect();
        ensure!(zxids.len() <= 1, "ExactlyOnce", "write {index} is applied at {zxids:?}");
        if let Some((zxid, path)) = &write.acknowledged {
            ensure!(tree.get(path).is_some(), "Durability", "{path} is acknowledged and lost");
            ensure!(zxids == [*zxid], "OwnResult", "{path} is acknowledged with {zxid}, and applied at {zxids:?}");
        }
        if let Some(&zxid) = zxids.first() {
            let client = clients.connections[write.connection].client;
            for (before, applied) in
                earlier.iter().filter(|(it, _)| clients.connections[it.connection].client == client)
            {
                let is_ordered = applied.map_or(before.connection != write.connection, |applied| applied < zxid);
                ensure!(
                    is_ordered,
                    "SessionOrder",
                    "write {index} is applied at {zxid}, an earlier one at {applied:?}"
                );
            }
            let later = clients.connections[write.connection + 1..].iter().filter(|it| it.client == client);
            for moved in later.filter_map(|connection| connection.fenced_at) {
                ensure!(zxid <= moved, "Fencing", "write {index} is applied at {zxid}, after a move at {moved}");
            }
        }
        earlier.push((write, zxids.first().copied()));
    }
    for (id, connection) in clients.connections.iter().enumerate() {
        ensure!(!connection.is_displaced, "Ownership", "connection {id} is closed as moved");
    }
    Ok(())
}
