//! The true history, as the client has seen it. Nothing in it comes from a server's files.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::thread;
use std::time::Duration;

use ringkeeper_core::types::{SessionId, Zxid};

/// All writes go to this znode, or below it.
pub const TOP: &str = "/app";

/// The znodes from [`TOP`] down, by path.
pub type Tree = BTreeMap<Rc<str>, Znode>;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Znode {
    pub data: Rc<str>,
    pub version: i32,
    /// Whether its ACL denies reads to `world:anyone`.
    pub is_protected: bool,
    /// The session of an ephemeral.
    pub owner: Option<SessionId>,
}

/// The state after a transaction.
pub struct Moment {
    pub zxid: Zxid,
    pub tree: Tree,
    pub cause: Cause,
    /// A time before the transaction, in ms since 1970.
    pub before_ms: i64,
    /// A time after the transaction and before the next one, if the client has paused there.
    pub during_ms: Option<i64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    NewSession,
    Request {
        session: SessionId,
        xid: i32,
    },
    /// No log has this moment.
    Restore,
}

#[derive(Default)]
pub struct Truth {
    /// In the order of time. An offline restore reuses zxids, so only its index identifies a moment.
    pub moments: Vec<Moment>,
    /// Unacknowledged writes that did not survive a crash. A backup from before the crash may have them.
    pub discarded: Vec<Moment>,
}

impl Truth {
    pub fn last(&self) -> usize {
        self.moments.len() - 1
    }

    pub fn tree(&self) -> Tree {
        self.moments.last().map(|moment| moment.tree.clone()).unwrap_or_default()
    }

    pub fn zxid(&self) -> Zxid {
        self.moments.last().map_or(Zxid::ZERO, |moment| moment.zxid)
    }

    pub fn last_restore(&self) -> Option<usize> {
        self.moments.iter().rposition(|moment| moment.cause == Cause::Restore)
    }

    pub fn restore(&mut self, zxid: Zxid, tree: Tree) {
        let before_ms = self.moments[self.last()].before_ms;
        self.moments.push(Moment { zxid, tree, cause: Cause::Restore, before_ms, during_ms: None });
    }
}

/// The first difference between two trees, in words.
pub fn difference(found: &Tree, expected: &Tree) -> Option<String> {
    let path = found.keys().chain(expected.keys()).find(|path| found.get(*path) != expected.get(*path))?;
    let [is, should_be] = [found, expected].map(|tree| format!("{:?}", tree.get(path)));
    Some(format!("{} znodes for {}; {path} is {is:.120}, not {should_be:.120}", found.len(), expected.len()))
}

/// Waits until this time is over, and returns it.
pub fn past_ms(ms: i64) -> i64 {
    while now_ms() <= ms {
        thread::sleep(Duration::from_millis(1));
    }
    ms
}

pub fn now_ms() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}
