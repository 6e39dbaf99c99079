//! Distributes new connections over the client shards, and shares their state with the ordering shard.
//!
//! On the core that orders writes, a write needs no cross-core message. So the first few connections go to the client
//! shard there. Further ones would slow down ordering, and go to the other shards.
//!
//! A shard that has no use for commits is *dormant*. The ordering shard does not wake it, but leaves the newest version
//! of the tree, which the shard takes before it handles input or a message. It does so only while the shard has handled
//! all messages, so versions arrive in order.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};

use ringkeeper_core::lock::Mutex;
use ringkeeper_core::tree::Tree;
use ringkeeper_core::types::Zxid;

use crate::runtime::AcceptedTcpStream;
use crate::shard::mesh::Outbox;

/// Greatest number of connections on the core that orders writes, if there are other client shards.
const CNXNS_WHERE_ORDERED_MAX: usize = 16;
/// In the place of a number of messages: the shard is not dormant.
const AWAKE: u64 = u64::MAX;

/// The state of a client shard that all cores can read.
#[derive(Default)]
pub struct ShardLoad {
    /// Connections of the shard, including those on their way.
    cnxns: AtomicUsize,
    /// Number of messages from the ordering shard that the shard has handled.
    handled: AtomicU64,
    /// That number when the shard became dormant, or [`AWAKE`].
    dormant_after: AtomicU64,
    /// The newest state, committed while the shard was dormant.
    newest: Mutex<Option<Tree>>,
    /// The last transaction that any client of this server may have seen. See
    /// [`Cnxns::require_zxid`](ringkeeper_core::cnxn::Cnxns::require_zxid).
    visible_zxid: AtomicI64,
    /// Whether the next batch of writes is full. Only the ordering shard changes it.
    batch_is_full: AtomicBool,
    /// See [`Cnxns::has_event_backlog`](ringkeeper_core::cnxn::Cnxns::has_event_backlog). Only the shard changes it.
    has_event_backlog: AtomicBool,
}

impl ShardLoad {
    /// A client shard without connections. `gets_all_commits`: it is never dormant, because it writes the audit log.
    pub fn new(gets_all_commits: bool) -> ShardLoad {
        ShardLoad { dormant_after: AtomicU64::new(if gets_all_commits { AWAKE } else { 0 }), ..ShardLoad::default() }
    }

    /// Call this before clients of any shard see the transaction, and before the server serves another state.
    pub fn set_visible_zxid(&self, zxid: Zxid) {
        self.visible_zxid.store(zxid.0, Ordering::Release);
    }

    /// The last transaction that any client of this server may have seen. 0 on the core that orders writes, whose shard
    /// is never behind.
    pub fn visible_zxid(&self) -> Zxid {
        Zxid(self.visible_zxid.load(Ordering::Acquire))
    }

    /// Sets whether the next batch of writes is full. Returns whether it was.
    pub fn set_batch_full(&self, is_full: bool) -> bool {
        let was_full = self.is_batch_full();
        if was_full != is_full {
            self.batch_is_full.store(is_full, Ordering::Relaxed);
        }
        was_full
    }

    pub fn is_batch_full(&self) -> bool {
        self.batch_is_full.load(Ordering::Relaxed)
    }

    pub fn set_event_backlog(&self, has_backlog: bool) {
        if self.has_event_backlog() != has_backlog {
            self.has_event_backlog.store(has_backlog, Ordering::Relaxed);
        }
    }

    pub fn has_event_backlog(&self) -> bool {
        self.has_event_backlog.load(Ordering::Relaxed)
    }

    pub fn has_cnxns(&self) -> bool {
        self.cnxns.load(Ordering::Relaxed) > 0
    }

    /// Number of messages that the shard has handled.
    pub fn handled(&self) -> u64 {
        self.handled.load(Ordering::Relaxed)
    }

    /// The shard has handled another message, and may become dormant. Only the shard calls this.
    pub fn record_handled(&self, is_dormant: bool) {
        let handled = self.handled() + 1;
        self.handled.store(handled, Ordering::Relaxed);
        if is_dormant {
            self.dormant_after.store(handled, Ordering::Release);
        }
    }

    /// Stores the newest state for a dormant shard that was `sent` so many messages. Returns false if the shard must
    /// get the commit itself.
    pub fn store_if_dormant(&self, tree: &Tree, sent: u64) -> bool {
        let is_dormant = || self.dormant_after.load(Ordering::Acquire) == sent;
        if !is_dormant() {
            return false;
        }
        // A shard that wakes up says so before it takes the lock: either it finds the state, or that is seen here.
        let mut newest = self.newest.lock();
        let is_stored = is_dormant();
        if is_stored {
            *newest = Some(tree.clone());
        }
        is_stored
    }

    /// The shard gets all commits from now on. Returns the newest state that it has missed. Only the shard calls this.
    pub fn wake(&self) -> Option<Tree> {
        if self.dormant_after.load(Ordering::Relaxed) == AWAKE {
            return None;
        }
        self.dormant_after.store(AWAKE, Ordering::Relaxed);
        self.take_newest()
    }

    /// Takes the stored state. The shard stays dormant.
    pub fn take_newest(&self) -> Option<Tree> {
        self.newest.lock().take()
    }
}

/// Sends each new connection to one of the client shards.
pub struct Distributor(Vec<Recipient>);

/// A client shard that gets new connections.
pub struct Recipient {
    /// The queue to it; `None` for the shard that accepts connections.
    outbox: Option<Rc<Outbox<NewCnxn>>>,
    /// Whether writes are ordered on the same core.
    orders: bool,
    load: Arc<ShardLoad>,
}

/// The protocol of a port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Protocol {
    Plain,
    /// TLS only.
    Tls,
    /// Both. The first byte of the client shows which one it uses.
    Either,
}

/// An accepted connection on its way to its shard.
pub struct NewCnxn {
    pub stream: AcceptedTcpStream,
    /// The protocol of the port.
    pub protocol: Protocol,
    /// Must be kept while the connection is served.
    pub guard: ConnectionGuard,
}

/// Counts a connection for its shard until it is dropped.
pub struct ConnectionGuard(Arc<ShardLoad>);

impl ConnectionGuard {
    /// For a connection that comes to this shard.
    pub fn new(load: &Arc<ShardLoad>) -> ConnectionGuard {
        load.cnxns.fetch_add(1, Ordering::Relaxed);
        ConnectionGuard(Arc::clone(load))
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.0.cnxns.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Recipient {
    /// `outbox` is `None` for the shard that accepts; `orders`: writes are ordered on the shard's core.
    pub fn new(outbox: Option<Rc<Outbox<NewCnxn>>>, orders: bool, load: Arc<ShardLoad>) -> Recipient {
        Recipient { outbox, orders, load }
    }
}

impl Distributor {
    pub fn new(recipients: Vec<Recipient>) -> Distributor {
        Distributor(recipients)
    }

    /// Sends a connection to its shard. Returns it if that is the shard that accepts.
    pub fn send(&self, stream: AcceptedTcpStream, protocol: Protocol) -> Option<NewCnxn> {
        let recipient = self.next();
        let new_cnxn = NewCnxn { stream, protocol, guard: ConnectionGuard::new(&recipient.load) };
        match &recipient.outbox {
            Some(outbox) => outbox.send(new_cnxn),
            None => return Some(new_cnxn),
        }
        None
    }

    /// The shard for the next connection: the one on the core that orders writes, until it has
    /// [`CNXNS_WHERE_ORDERED_MAX`], then the other shard with the fewest connections.
    fn next(&self) -> &Recipient {
        let count = |recipient: &&Recipient| recipient.load.cnxns.load(Ordering::Relaxed);
        let ordering = self.0.iter().find(|recipient| recipient.orders);
        let other = self.0.iter().filter(|recipient| !recipient.orders).min_by_key(count);
        match (ordering, other) {
            (Some(ordering), Some(_)) if count(&ordering) < CNXNS_WHERE_ORDERED_MAX => ordering,
            (ordering, other) => other.or(ordering).expect("a server has a client shard"),
        }
    }
}

#[cfg(test)]
mod tests {
    use ringkeeper_core::tree::DataTree;

    use super::*;

    /// Adds connections to three shards, one of which may order writes, and returns how many each gets.
    fn shares(ordering: Option<usize>, cnxns: usize) -> Vec<usize> {
        let distributor = Distributor::new(
            (0..3).map(|shard| Recipient::new(None, ordering == Some(shard), Arc::default())).collect(),
        );
        let guards: Vec<ConnectionGuard> = (0..cnxns).map(|_| ConnectionGuard::new(&distributor.next().load)).collect();
        let counts = distributor.0.iter().map(|recipient| recipient.load.cnxns.load(Ordering::Relaxed)).collect();
        drop(guards);
        counts
    }

    #[test]
    fn few_connections_are_served_where_writes_are_ordered() {
        assert_eq!(shares(Some(1), 1), [0, 1, 0]);
        assert_eq!(shares(Some(1), 16), [0, 16, 0]);
        assert_eq!(shares(Some(1), 116), [50, 16, 50]);
        assert_eq!(shares(None, 9), [3, 3, 3]);
    }

    #[test]
    fn a_connection_that_ends_makes_room() {
        let distributor = Distributor::new(vec![
            Recipient::new(None, true, Arc::default()),
            Recipient::new(None, false, Arc::default()),
        ]);
        let connect = || {
            let recipient = distributor.next();
            (recipient.orders, ConnectionGuard::new(&recipient.load))
        };
        let mut cnxns: Vec<(bool, ConnectionGuard)> = (0..17).map(|_| connect()).collect();
        assert!(cnxns[..16].iter().all(|(orders, _)| *orders) && !cnxns[16].0);
        drop(cnxns.remove(3));
        assert!(connect().0);
    }

    #[test]
    fn a_dormant_shard_finds_the_newest_state_later() {
        let load = ShardLoad::new(false);
        let tree = DataTree::new().tree().clone();
        assert!(load.store_if_dormant(&tree, 0) && load.take_newest().is_some());
        assert!(!load.store_if_dormant(&tree, 1), "the state would overtake a message");
        assert!(load.store_if_dormant(&tree, 0) && load.wake().is_some());
        assert!(!load.store_if_dormant(&tree, 0), "it is awake");
        load.record_handled(false);
        assert!(!load.store_if_dormant(&tree, 1) && load.take_newest().is_none());
        load.record_handled(true);
        assert!(load.store_if_dormant(&tree, 2));
        assert!(!ShardLoad::new(true).store_if_dormant(&tree, 0), "it gets all commits");
    }
}
