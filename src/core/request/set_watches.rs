//! Restores the watches of a client that has reconnected, and sends the events that it has missed.
//!
//! Each watch is compared with the version of the tree on which it is then set: it fires if its znode has changed since
//! the last transaction that the client has seen, and otherwise at the next change. So a long request can be handled in
//! steps, each on the newest version, and still misses nothing.
//!
//! Source: `DataTree.setWatches`.

use std::borrow::Cow;

use super::long_read::ShardState;
use super::prepare::Rules;
use super::read::Reader;
use super::recent_changes::{Replay, ReplayRequest, WatchKind};
use super::reply;
use crate::planted::{self, Bug};
use crate::proto::client::{EventType, Id, ReplyHeader, encode_event, perms};
use crate::proto::op::{NO_PATH, Paths, SetWatches};
use crate::proto::{ErrorCode, frame};
use crate::tree::watch::Slot;
use crate::types::{Instant, Zxid};
use crate::work::{self, WorkBudget, cost};

/// A `setWatches` that is handled in steps.
pub struct LongRestore {
    request: SetWatches<'static>,
    next: Position,
    xid: i32,
    slot: Slot,
    ids: Vec<Id>,
    rules: Rules,
}

/// A place among the paths of a request.
#[derive(Default)]
struct Position {
    list: usize,
    path: usize,
}

/// What a list of the request asks for.
#[derive(Clone, Copy)]
enum ListKind {
    OneShot(WatchKind),
    Persistent { is_recursive: bool },
}

/// What the caller must do about a path.
enum Restored<'a> {
    /// The client has missed this event, and gets it in place of the watch.
    Missed(WatchKind, EventType, &'a str),
    /// A persistent watch is set, and whether it is recursive.
    Persistent(&'a str, bool),
}

impl LongRestore {
    /// `None` if the request is short enough to be handled at once.
    pub fn new(reader: &Reader<'_>, xid: i32, request: &SetWatches<'_>) -> Option<LongRestore> {
        let watches: usize = lists(request).iter().filter_map(|(_, paths)| paths.as_ref()).map(Vec::len).sum();
        if watches <= work::turn_units() {
            return None;
        }
        let own = |paths: &Paths<'_>| {
            let own_path = |path: &Option<Cow<'_, str>>| path.as_deref().map(|path| Cow::Owned(path.to_owned()));
            paths.as_ref().map(|paths| paths.iter().map(own_path).collect())
        };
        let request = SetWatches {
            relative_zxid: request.relative_zxid,
            data: own(&request.data),
            exist: own(&request.exist),
            child: own(&request.child),
            persistent: own(&request.persistent),
            recursive: own(&request.recursive),
        };
        let slot = reader.slot;
        let rules = *reader.rules;
        Some(LongRestore { request, next: Position::default(), xid, slot, ids: reader.ids.to_vec(), rules })
    }

    /// Appends the next missed events, and after the last watch the reply. Returns whether it has done that. The
    /// reply shows the newest version, so the events that restored watches have had meanwhile must precede it.
    pub fn step(&mut self, shard: ShardState<'_>, budget: &mut WorkBudget, out: &mut Vec<u8>) -> bool {
        let ShardState { tree, watches, lists, recent } = shard;
        let LongRestore { request, next, xid, slot, ids, rules } = self;
        let mut reader =
            Reader { tree, watches, lists, recent, slot: *slot, ids, rules, request_bytes_max: None, exceeded: None };
        let err = match reader.restore_some(request, next, budget, |restored| put_missed(out, restored)) {
            Ok(false) => return false,
            Ok(true) => 0,
            Err(error) => error.code(),
        };
        reply::encode_header(out, *xid, tree.zxid(), err);
        true
    }
}

impl Reader<'_> {
    /// Restores all watches, and appends the missed events of the one-shot ones.
    pub(super) fn restore_all(&mut self, request: &SetWatches<'_>, out: &mut Vec<u8>) -> Result<(), ErrorCode> {
        let budget = &mut WorkBudget::unlimited();
        self.restore_some(request, &mut Position::default(), budget, |restored| put_missed(out, restored)).map(drop)
    }

    /// Restores the watches of a client that has persistent ones. They are all set on one version, up to which the
    /// result replays their events. It then sends the reply.
    pub fn replay(&mut self, now: Instant, xid: i32, request: &SetWatches<'_>, timeout_ms: u64) -> Replay {
        let mut watches = Vec::new();
        let mut one_shots = Vec::new();
        let collect = |restored| match restored {
            Restored::Missed(watch, event, path) => one_shots.push((watch, event, path)),
            Restored::Persistent(path, is_recursive) => watches.push((path, is_recursive)),
        };
        let result = self.restore_some(request, &mut Position::default(), &mut WorkBudget::unlimited(), collect);
        let reply = ReplyHeader { xid, zxid: self.tree.zxid(), err: result.err().map_or(0, ErrorCode::code) };
        let seen = request.relative_zxid;
        let ids = (!self.rules.skip_acl).then_some(self.ids);
        Replay::new(now, self.recent, self.tree, ReplayRequest { reply, seen, timeout_ms, watches, one_shots, ids })
    }

    /// Restores watches from `next` on, while the budget lasts. Returns whether all are restored. Fails at a null,
    /// which no real client sends, without undoing earlier watches.
    fn restore_some<'p>(
        &mut self,
        request: &'p SetWatches<'_>,
        next: &mut Position,
        budget: &mut WorkBudget,
        mut report: impl FnMut(Restored<'p>),
    ) -> Result<bool, ErrorCode> {
        for (kind, paths) in &lists(request)[next.list..] {
            for path in &paths.as_ref().ok_or(ErrorCode::MarshallingError)?[next.path..] {
                if budget.is_spent() {
                    return Ok(false);
                }
                budget.spend(cost::RESTORE_WATCH);
                next.path += 1;
                match *kind {
                    ListKind::OneShot(watch) => {
                        let path = path.as_deref().ok_or(ErrorCode::MarshallingError)?;
                        if let Some(event) = self.restore_one_shot(watch, path, request.relative_zxid) {
                            report(Restored::Missed(watch, event, path));
                        }
                    }
                    ListKind::Persistent { is_recursive } => {
                        // A null here means a watch that never triggers.
                        let path = path.as_deref().unwrap_or(NO_PATH);
                        self.watches.watch_persistently(path, self.slot, is_recursive);
                        report(Restored::Persistent(path, is_recursive));
                    }
                }
            }
            *next = Position { list: next.list + 1, path: 0 };
        }
        Ok(true)
    }

    /// Sets a watch, unless it would have fired after `seen`. Then returns its event, if the client may read the znode.
    fn restore_one_shot(&mut self, watch: WatchKind, path: &str, seen: Zxid) -> Option<EventType> {
        let znode = self.tree.get(path);
        let mut data_seen = seen;
        if planted::is(Bug::WatchLostOnReconnect) {
            data_seen = Zxid(i64::MAX);
        }
        let missed = match (watch, znode.map(|znode| znode.meta())) {
            (WatchKind::Data | WatchKind::Child, None) => EventType::NodeDeleted,
            (WatchKind::Exist, Some(_)) => EventType::NodeCreated,
            (WatchKind::Data, Some(meta)) if meta.mzxid > data_seen => EventType::NodeDataChanged,
            (WatchKind::Child, Some(meta)) if meta.pzxid > seen => EventType::NodeChildrenChanged,
            (WatchKind::Data | WatchKind::Exist, _) => {
                self.watches.watch_data(path, self.slot);
                return None;
            }
            (WatchKind::Child, Some(_)) => {
                self.watches.watch_children(path, self.slot);
                return None;
            }
        };
        znode.is_none_or(|znode| self.rules.check_acl(znode, perms::READ, self.ids).is_ok()).then_some(missed)
    }
}

/// The lists of a request, in the order in which they are handled.
fn lists<'p, 'a>(request: &'p SetWatches<'a>) -> [(ListKind, &'p Paths<'a>); 5] {
    [
        (ListKind::OneShot(WatchKind::Data), &request.data),
        (ListKind::OneShot(WatchKind::Exist), &request.exist),
        (ListKind::OneShot(WatchKind::Child), &request.child),
        (ListKind::Persistent { is_recursive: false }, &request.persistent),
        (ListKind::Persistent { is_recursive: true }, &request.recursive),
    ]
}

fn put_missed(out: &mut Vec<u8>, restored: Restored<'_>) {
    if let Restored::Missed(_, event, path) = restored {
        let start = frame::begin(out);
        encode_event(out, Zxid(-1), event, path);
        frame::end(out, start);
    }
}
