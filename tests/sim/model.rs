//! The znodes after each committed transaction, according to ZooKeeper's documentation. This is a second, slow and
//! simple interpretation of transactions, which shares no code with the server's tree. It remembers all past states, so
//! that any reply can be compared with the state that it claims to show.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ringkeeper_core::proto::client::EventType;
use ringkeeper_core::proto::txn::{CreateKind, LoggedTxn, Txn};
use ringkeeper_core::types::{SessionId, Zxid};

/// A znode at a certain time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Node {
    pub data: Option<Vec<u8>>,
    pub version: i32,
    pub owner: i64,
    pub czxid: Zxid,
    pub mzxid: Zxid,
    pub pzxid: Zxid,
    pub children: BTreeSet<Arc<str>>,
}

/// ZooKeeper's error codes in replies.
pub mod code {
    pub const BAD_ARGUMENTS: i32 = -8;
    pub const NEW_CONFIG_NO_QUORUM: i32 = -13;
    pub const OPERATION_TIMEOUT: i32 = -7;
    pub const RECONFIG_IN_PROGRESS: i32 = -14;
    pub const NO_NODE: i32 = -101;
    pub const BAD_VERSION: i32 = -103;
    pub const NODE_EXISTS: i32 = -110;
    pub const NOT_EMPTY: i32 = -111;
    pub const SESSION_EXPIRED: i32 = -112;
    pub const SESSION_MOVED: i32 = -118;
}

#[derive(Default)]
pub struct Model {
    /// The states of each path, with the zxids from which they were valid.
    paths: BTreeMap<Arc<str>, Vec<(Zxid, Option<Node>)>>,
    sessions: BTreeMap<SessionId, i32>,
    /// The zxid at which each closed session ended.
    closed: BTreeMap<SessionId, Zxid>,
    /// The events of a recursive watch on the root, in order, except those of `/zookeeper`.
    pub events: Vec<(Zxid, EventType, Arc<str>)>,
}

impl Model {
    /// Contains `/` and its initial children.
    pub fn new() -> Model {
        let mut model = Model::default();
        let children = |names: &[&str]| names.iter().map(|name| Arc::from(*name)).collect();
        for (path, names) in [
            ("/", &["zookeeper"][..]),
            ("/zookeeper", &["config", "quota"]),
            ("/zookeeper/quota", &[]),
            ("/zookeeper/config", &[]),
        ] {
            let node = Node {
                data: Some(Vec::new()),
                version: 0,
                owner: 0,
                czxid: Zxid::ZERO,
                mzxid: Zxid::ZERO,
                pzxid: Zxid::ZERO,
                children: children(names),
            };
            model.paths.insert(path.into(), vec![(Zxid::ZERO, Some(node))]);
        }
        model
    }

    /// The znode after a transaction.
    pub fn at(&self, path: &str, zxid: Zxid) -> Option<&Node> {
        let past = self.paths.get(path)?;
        past[..past.partition_point(|(since, _)| *since <= zxid)].last()?.1.as_ref()
    }

    /// Number of states that the znode has had.
    pub fn states(&self, path: &str) -> usize {
        self.paths.get(path).map_or(0, Vec::len)
    }

    /// The first transaction after `after` and up to `upto` that changed the znode: its data and existence, or with
    /// `children` its children.
    pub fn changed(&self, path: &str, children: bool, after: Zxid, upto: Zxid) -> Option<Zxid> {
        let past = self.paths.get(path)?;
        let from = past.partition_point(|(since, _)| *since <= after);
        let mut before = from.checked_sub(1).and_then(|at| past[at].1.as_ref());
        for (zxid, node) in &past[from..] {
            if *zxid > upto {
                return None;
            }
            let differs = match (before, node) {
                (Some(before), Some(node)) if children => {
                    before.children != node.children || before.czxid != node.czxid
                }
                (Some(before), Some(node)) => before.mzxid != node.mzxid || before.czxid != node.czxid,
                (None, None) => false,
                // There are no child watches on missing znodes.
                (None, Some(_)) => !children,
                (Some(_), None) => true,
            };
            if differs {
                return Some(*zxid);
            }
            before = node.as_ref();
        }
        None
    }

    /// Whether a transaction after `after` and up to `upto` has deleted the znode.
    pub fn is_deleted(&self, path: &str, after: Zxid, upto: Zxid) -> bool {
        let czxid = |zxid| self.at(path, zxid).map(|node| node.czxid);
        czxid(after).is_some() && czxid(after) != czxid(upto)
    }

    /// The backup of a new ensemble replaces all znodes, and ends all sessions.
    pub fn restore_empty(&mut self, zxid: Zxid) {
        let empty = Model::new();
        for path in self.paths.keys().cloned().collect::<Vec<_>>() {
            if self.now(&path) != empty.now(&path) {
                self.put(zxid, &path, empty.now(&path).cloned());
            }
        }
        self.closed.extend(std::mem::take(&mut self.sessions).into_keys().map(|session| (session, zxid)));
    }

    pub fn is_open(&self, session: SessionId) -> bool {
        self.sessions.contains_key(&session)
    }

    /// Applies the next committed transaction. Errors if it violates the rules.
    pub fn apply(&mut self, zxid: Zxid, logged: &LoggedTxn) -> Result<(), String> {
        let session = logged.header.session;
        match &logged.txn {
            Txn::CreateSession { timeout_ms } => {
                if let Some(closed) = self.closed.get(&session) {
                    return Err(format!("session {session} is opened by {zxid}, and {closed} had closed it"));
                }
                self.sessions.insert(session, *timeout_ms);
            }
            Txn::CloseSession { paths } => return self.close(zxid, session, paths.as_deref().unwrap_or_default()),
            Txn::Error { .. } => {}
            Txn::Multi(parts) if Txn::is_failed_multi(parts) => {}
            Txn::Multi(parts) => {
                for part in parts {
                    self.change(zxid, session, part)?;
                }
            }
            txn => self.change(zxid, session, txn)?,
        }
        Ok(())
    }

    fn change(&mut self, zxid: Zxid, session: SessionId, txn: &Txn) -> Result<(), String> {
        let wrong = |what: &str| Err(format!("{zxid} {what}: {txn:?}"));
        match txn {
            Txn::Create { path, data, kind, .. } => {
                let ephemeral = matches!(kind, CreateKind::Plain { ephemeral: true });
                let (parent, name) = split(path);
                if self.now(path).is_some() {
                    return wrong("creates what is there already");
                }
                if ephemeral && !self.is_open(session) {
                    return wrong("creates an ephemeral of a session that is not open");
                }
                let Some(above) = self.now(parent).cloned() else { return wrong("creates a child of nothing") };
                if above.owner != 0 {
                    return wrong("creates a child of an ephemeral");
                }
                let mut children = above.children.clone();
                children.insert(name.into());
                self.put(zxid, parent, Some(Node { children, pzxid: zxid, ..above }));
                let node = Node {
                    data: data.as_ref().map(|data| data.to_vec()),
                    version: 0,
                    owner: if ephemeral { session.0 } else { 0 },
                    czxid: zxid,
                    mzxid: zxid,
                    pzxid: zxid,
                    children: BTreeSet::new(),
                };
                self.put(zxid, path, Some(node));
                self.record_event(zxid, EventType::NodeCreated, path);
            }
            Txn::Delete { path, .. } => {
                let Some(node) = self.now(path) else { return wrong("deletes what is not there") };
                if !node.children.is_empty() {
                    return wrong("deletes what has children");
                }
                self.remove(zxid, path);
            }
            Txn::SetData { path, data, version } => {
                let Some(node) = self.now(path).cloned() else { return wrong("changes what is not there") };
                if *version != node.version + 1 {
                    return wrong(&format!("changes version {}", node.version));
                }
                let data = data.as_ref().map(|data| data.to_vec());
                self.put(zxid, path, Some(Node { data, version: *version, mzxid: zxid, ..node }));
                self.record_event(zxid, EventType::NodeDataChanged, path);
            }
            Txn::Reconfig { path, data, version } => {
                let Some(node) = self.now(path).cloned() else { return wrong("changes what is not there") };
                let data = data.as_ref().map(|data| data.to_vec());
                self.put(zxid, path, Some(Node { data, version: *version, mzxid: zxid, ..node }));
            }
            Txn::Check { path, .. } if self.now(path).is_none() => return wrong("checks what is not there"),
            Txn::Check { .. } => {}
            _ => return wrong("is none of the kinds that were asked for"),
        }
        Ok(())
    }

    /// The ephemerals of a session are deleted with it, and no other znodes.
    fn close(&mut self, zxid: Zxid, session: SessionId, paths: &[Cow<'_, str>]) -> Result<(), String> {
        if self.sessions.remove(&session).is_none() {
            // A session can be closed twice, by its client and by its timeout. The second time, it has no ephemerals.
            return if paths.is_empty() {
                Ok(())
            } else {
                Err(format!("{zxid} closes {session} again, and {paths:?}"))
            };
        }
        self.closed.insert(session, zxid);
        let owned: BTreeSet<Arc<str>> = self.owned_by(session).collect();
        let listed: BTreeSet<Arc<str>> = paths.iter().map(|path| Arc::from(&**path)).collect();
        if owned != listed {
            return Err(format!("{zxid} closes session {session} with {listed:?}, but its ephemerals are {owned:?}"));
        }
        for path in owned {
            self.remove(zxid, &path);
        }
        Ok(())
    }

    fn owned_by(&self, session: SessionId) -> impl Iterator<Item = Arc<str>> {
        let is_owned = move |past: &[(Zxid, Option<Node>)]| {
            past.last().is_some_and(|(_, node)| node.as_ref().is_some_and(|node| node.owner == session.0))
        };
        self.paths.iter().filter(move |(_, past)| is_owned(past)).map(|(path, _)| Arc::clone(path))
    }

    fn remove(&mut self, zxid: Zxid, path: &str) {
        let (parent, name) = split(path);
        self.put(zxid, path, None);
        self.record_event(zxid, EventType::NodeDeleted, path);
        if let Some(above) = self.now(parent).cloned() {
            let mut children = above.children.clone();
            children.remove(name);
            self.put(zxid, parent, Some(Node { children, pzxid: zxid, ..above }));
        }
    }

    fn record_event(&mut self, zxid: Zxid, kind: EventType, path: &str) {
        if !path.starts_with("/zookeeper") {
            self.events.push((zxid, kind, path.into()));
        }
    }

    pub fn now(&self, path: &str) -> Option<&Node> {
        self.paths.get(path)?.last()?.1.as_ref()
    }

    fn put(&mut self, zxid: Zxid, path: &str, node: Option<Node>) {
        let past = self.paths.entry(path.into()).or_default();
        match past.last_mut() {
            Some((last, there)) if *last == zxid => *there = node,
            _ => past.push((zxid, node)),
        }
    }
}

fn split(path: &str) -> (&str, &str) {
    match path.rsplit_once('/') {
        Some(("", name)) => ("/", name),
        Some((parent, name)) => (parent, name),
        None => ("/", path),
    }
}
