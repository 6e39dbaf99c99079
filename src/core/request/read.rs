//! Replies to reads from one version of the tree. Reads change nothing except watches.
//!
//! Source: `FinalRequestProcessor.processRequest`.

use std::fmt;

use super::list_cache::{ListCache, ListKey};
use super::lists::{List, ListFormat, REPLY_BYTES_MAX};
use super::prepare::Rules;
use super::recent_changes::SharedRecent;
use super::reply;
use crate::jute::Write;
use crate::proto::client::{Acl, AclList, Id, ReplyHeader, Stat, perms};
use crate::proto::keeper::{self, Dialect, ListDetails};
use crate::proto::op::{MultiHeader, OpCode, ReadOp, ReadParts};
use crate::proto::{ErrorCode, frame};
use crate::tree::watch::{Slot, Watches};
use crate::tree::{LongList, Outcome, Tree, Znode};
use crate::work::{self, WorkBudget};

/// Most watches in a multiRead, which fails with more. They are set in one step.
const MULTI_READ_WATCHES_MAX: usize = 100_000;
/// Most children in all lists of a multiRead, which fails with more. A filtered list may be short and take long.
pub(super) const MULTI_READ_CHILDREN_MAX: usize = 1 << 24;
/// Average length of a name in a list, for reserving memory.
const USUAL_NAME_BYTES: usize = 20;
/// Usual length of a reply without its data: the header and a `Stat`.
const HEAD_BYTES: usize = 88;

/// The data for answering reads of one connection.
pub struct Reader<'a> {
    pub tree: &'a Tree,
    pub watches: &'a mut Watches,
    pub lists: &'a mut ListCache,
    pub recent: &'a SharedRecent,
    /// The client's connection.
    pub slot: Slot,
    pub ids: &'a [Id],
    /// Decides whether ACLs count.
    pub rules: &'a Rules,
    /// The longest request, for a client that uses the features of ClickHouse's Keeper.
    pub request_bytes_max: Option<usize>,
    /// Set when a read fails because of a limit.
    pub exceeded: Option<ReadLimit>,
}

/// A limit on a read of several znodes. Its text names the key, if it has one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadLimit {
    Reads,
    ReplyBytes,
    FrameBytes,
    Watches,
    Children,
}

impl fmt::Display for ReadLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReadLimit::Reads => write!(f, "it has more reads than multiRead.maxOps"),
            ReadLimit::ReplyBytes => write!(f, "its reply is longer than multiRead.maxResponseBytes"),
            ReadLimit::FrameBytes => write!(f, "its reply is longer than {} MiB", REPLY_BYTES_MAX >> 20),
            ReadLimit::Watches => write!(f, "it sets more than {MULTI_READ_WATCHES_MAX} watches"),
            ReadLimit::Children => write!(f, "it lists more than {MULTI_READ_CHILDREN_MAX} children"),
        }
    }
}

/// Most znodes that a read of several looks at in one step. With more, it becomes a [long read](super::long_read).
fn at_once_znodes_max() -> usize {
    2 * work::turn_units()
}

/// The same for the bytes of its reply: 1 MiB.
pub(super) fn at_once_bytes_max() -> usize {
    256 * work::turn_units()
}

/// A multiRead whose reply is estimated to be shorter is no long read, unless it has very many parts.
pub fn long_reply_bytes_min() -> usize {
    USUAL_NAME_BYTES * at_once_znodes_max()
}

/// An estimate of the length of a reply, for the current state.
pub fn reply_bytes(tree: &Tree, dialect: Dialect, op: OpCode, body: &[u8]) -> usize {
    fn of(tree: &Tree, op: &ReadOp<'_>) -> usize {
        match op {
            ReadOp::GetData { path, .. } => tree.get(path).map_or(0, |node| node.data_len()),
            ReadOp::GetChildren { path, .. } => tree.get(path).map_or(0, |node| USUAL_NAME_BYTES * node.child_count()),
            ReadOp::ListChildren { path, details, .. } => tree.get(path).map_or(0, |node| {
                let details_bytes = if details.is_some() { Stat::LEN } else { 0 };
                (USUAL_NAME_BYTES + details_bytes) * node.child_count()
            }),
            ReadOp::MultiRead(parts) if parts.count > at_once_znodes_max() => at_once_bytes_max(),
            ReadOp::MultiRead(parts) => parts.iter().map(|(_, op)| of(tree, &op)).sum(),
            _ => 0,
        }
    }
    HEAD_BYTES + ReadOp::decode_as(dialect, op, body).map_or(0, |op| of(tree, &op))
}

impl Reader<'_> {
    /// Appends the complete reply to `out`, with its frame. Missed events from `setWatches` come before it. Returns
    /// false if the reply needs a [long read](super::long_read). Then it has only set the watches. Persistent watches
    /// need [`Reader::replay`] instead.
    pub fn answer(&mut self, xid: i32, op: &ReadOp<'_>, out: &mut Vec<u8>) -> bool {
        let refused = match op {
            ReadOp::SetWatches(request) => self.restore_all(request, out),
            _ => Ok(()),
        };
        let start = frame::begin(out);
        let header = |err: i32| ReplyHeader { xid, zxid: self.tree.zxid(), err };
        header(0).encode(out);
        let is_complete = refused.and_then(|()| match op {
            ReadOp::MultiRead(parts) => self.multi_read(parts, out),
            ReadOp::ListChildren { .. } if self.has_much_data(op) => {
                self.set_watch(op);
                Ok(false)
            }
            _ => self.body(op, out).map(|()| true),
        });
        match is_complete {
            Ok(true) => {}
            Ok(false) => {
                out.truncate(start - size_of::<i32>());
                return false;
            }
            Err(code) => {
                out.truncate(start);
                header(code.code()).encode(out);
            }
        }
        frame::end(out, start);
        true
    }

    /// Returns whether the reply is complete. All watches are set in any case.
    fn multi_read(&mut self, parts: &ReadParts<'_>, out: &mut Vec<u8>) -> Result<bool, ErrorCode> {
        let has_too_many = parts.dialect != Dialect::Keeper && parts.count > self.rules.multi_read_ops_max as usize;
        if has_too_many || parts.watches > MULTI_READ_WATCHES_MAX {
            self.exceeded = Some(if has_too_many { ReadLimit::Reads } else { ReadLimit::Watches });
            return Err(ErrorCode::BadArguments);
        }
        let begin = out.len();
        let mut znodes = parts.count;
        for (code, op) in parts.iter() {
            if let ReadOp::GetChildren { path, .. } | ReadOp::ListChildren { path, .. } = &op {
                znodes += self.tree.get(path).map_or(0, Znode::child_count);
            }
            if znodes > at_once_znodes_max() || out.len() - begin > at_once_bytes_max() || self.has_much_data(&op) {
                if parts.watches > 0 {
                    for (_, op) in parts.iter() {
                        self.set_watch(&op);
                    }
                }
                return Ok(false);
            }
            self.part(parts.dialect, code, &op, out);
            self.exceeded = exceeded_by_reply(out.len() - begin, parts.dialect, self.rules);
            if self.exceeded.is_some() {
                return Err(ErrorCode::BadArguments);
            }
        }
        MultiHeader::END.encode(out);
        Ok(true)
    }

    /// Appends the result of one part of a multiRead.
    pub(super) fn part(&mut self, dialect: Dialect, code: OpCode, op: &ReadOp<'_>, out: &mut Vec<u8>) {
        let start = out.len();
        MultiHeader { op: code as i32, done: false, err: 0 }.encode(out);
        if let Err(error) = self.body(op, out) {
            out.truncate(start);
            put_failed_part(dialect, code, error, out);
        }
    }

    /// Whether this is a list with more data than one step may copy.
    fn has_much_data(&self, op: &ReadOp<'_>) -> bool {
        let ReadOp::ListChildren { path, details: Some(ListDetails { data: true, .. }), .. } = op else { return false };
        self.tree.get(path).is_some_and(|parent| {
            parent.child_count() > at_once_znodes_max()
                || parent.unsorted_children().map(Znode::data_len).sum::<usize>() > at_once_bytes_max()
        })
    }

    /// Sets the watch of a read that is answered later, from this version of the tree.
    fn set_watch(&mut self, op: &ReadOp<'_>) {
        let may_read = |path| readable(self.tree, path, self.ids, self.rules);
        match op {
            ReadOp::Exists { path, watch: true } if may_read(path).err() != Some(ErrorCode::NoAuth) => {
                self.watches.watch_data(path, self.slot);
            }
            ReadOp::GetData { path, watch: true } if may_read(path).is_ok() => {
                self.watches.watch_data(path, self.slot);
            }
            ReadOp::GetChildren { path, watch: true, .. } | ReadOp::ListChildren { path, watch: true, .. }
                if may_read(path).is_ok() =>
            {
                self.watches.watch_children(path, self.slot);
            }
            _ => {}
        }
    }

    /// The children and form of a requested list, if there are more than `max`, they are not cached, and the client may
    /// read them. Also sets the watch.
    ///
    /// A page leaves its watch only if it is the last one, which is not known yet. But a change meanwhile must not get
    /// lost, so each page of a long list leaves one.
    pub fn long_list(&mut self, op: &ReadOp<'_>, max: usize) -> Option<(LongList, ListFormat, Option<ListKey>)> {
        let (path, watch, form) = ListFormat::of(op).ok()??;
        if self.has_much_data(op) {
            return None;
        }
        let parent =
            readable(self.tree, path, self.ids, self.rules).ok().filter(|parent| parent.child_count() > max)?;
        let is_names = matches!(form, ListFormat::Names { .. });
        if is_names && self.lists.get(path, parent, self.tree.zxid(), self.recent).is_some() {
            return None;
        }
        if watch {
            self.watches.watch_children(path, self.slot);
        }
        let key = match form {
            ListFormat::Detailed { .. } => None,
            _ => self.lists.key(path, parent, self.tree.zxid(), parent.child_count()),
        };
        Some((parent.long_list(), form, key))
    }

    fn body(&mut self, op: &ReadOp<'_>, out: &mut Vec<u8>) -> Result<(), ErrorCode> {
        match op {
            ReadOp::Exists { path, watch } => self.exists(path, *watch, out)?,
            ReadOp::GetData { path, watch } => self.get_data(path, *watch, out)?,
            ReadOp::GetChildren { path, watch, with_stat } => self.get_children(path, *watch, *with_stat, out)?,
            ReadOp::ListChildren { .. } | ReadOp::GetChildrenPage(_) => self.list_children(op, out)?,
            ReadOp::GetAcl { path } => self.get_acl(path, out)?,
            ReadOp::Sync { path: Some(path) } => out.put_string(path),
            ReadOp::Sync { path: None } => out.put_buffer(None),
            ReadOp::MultiRead(_) => unreachable!("it is no part of another read"),
            ReadOp::GetAllChildrenNumber { path } => {
                let node = readable(self.tree, path, self.ids, self.rules)?;
                // Apache also stores the root under the empty path, and counts it there.
                out.put_int((node.descendant_count() + usize::from(path.is_empty())) as i32);
            }
            ReadOp::SetWatches(_) => {}
            ReadOp::AddWatch { path, recursive } => {
                self.watches.watch_persistently(path, self.slot, *recursive);
                // An ErrorResponse with 0, although there is no error.
                out.put_int(0);
            }
            ReadOp::Watches { path, which, remove } => {
                let found = if *remove {
                    self.watches.remove(path, self.slot, *which)
                } else {
                    self.watches.has(path, self.slot, *which)
                };
                if !found {
                    return Err(ErrorCode::NoWatcher);
                }
            }
            ReadOp::WhoAmI => out.put_vector(self.ids, |out, id| {
                out.put_string(&id.scheme);
                out.put_string(shown_user(id));
            }),
        }
        Ok(())
    }

    #[inline(always)]
    fn exists(&mut self, path: &str, watch: bool, out: &mut Vec<u8>) -> Result<(), ErrorCode> {
        if path.contains('\0') {
            return Err(ErrorCode::BadArguments);
        }
        let node = self.tree.get(path);
        if let Some(node) = node {
            self.rules.check_acl(node, perms::READ, self.ids)?;
        }
        if watch {
            self.watches.watch_data(path, self.slot);
        }
        node.ok_or(ErrorCode::NoNode)?.stat().encode(out);
        Ok(())
    }

    #[inline(always)]
    fn get_data(&mut self, path: &str, watch: bool, out: &mut Vec<u8>) -> Result<(), ErrorCode> {
        if let Some(bytes) = self.request_bytes_max
            && path == keeper::REQUEST_BYTES_MAX
            && self.tree.get(path).is_none()
        {
            reply::encode_body(out, &Outcome::Features(bytes.to_string().into()));
            return Ok(());
        }
        let node = readable(self.tree, path, self.ids, self.rules)?;
        if watch {
            self.watches.watch_data(path, self.slot);
        }
        // At once, or the Stat would double the buffer of large data.
        out.reserve(size_of::<i32>() + node.data_len() + Stat::LEN);
        out.put_buffer(node.data());
        node.stat().encode(out);
        Ok(())
    }

    #[inline(always)]
    fn get_children(&mut self, path: &str, watch: bool, with_stat: bool, out: &mut Vec<u8>) -> Result<(), ErrorCode> {
        let node = readable(self.tree, path, self.ids, self.rules)?;
        if watch {
            self.watches.watch_children(path, self.slot);
        }
        self.put_children(path, node, out);
        if with_stat {
            node.stat().encode(out);
        }
        Ok(())
    }

    /// Appends a filtered or detailed list, or a page, in one step.
    fn list_children(&mut self, op: &ReadOp<'_>, out: &mut Vec<u8>) -> Result<(), ErrorCode> {
        let Some((path, watch, form)) = ListFormat::of(op)? else { unreachable!("these ask for lists") };
        if let ListFormat::Names { with_stat } = form {
            return self.get_children(path, watch, with_stat, out);
        }
        let children = readable(self.tree, path, self.ids, self.rules)?.long_list();
        let mut list = List::new(std::mem::take(out), children, form);
        let result = loop {
            match list.step(&mut WorkBudget::unlimited(), self.ids, self.rules) {
                Ok(false) => {}
                Ok(true) => break Ok(()),
                Err(error) => break Err(error),
            }
        };
        let (reply, is_last) = list.finish();
        *out = reply;
        result?;
        if watch && is_last {
            self.watches.watch_children(path, self.slot);
        }
        Ok(())
    }

    fn get_acl(&self, path: &str, out: &mut Vec<u8>) -> Result<(), ErrorCode> {
        let node = self.tree.get(path).ok_or(ErrorCode::NoNode)?;
        self.rules.check_acl(node, perms::READ | perms::ADMIN, self.ids)?;
        match self.rules.check_acl(node, perms::ADMIN, self.ids) {
            Ok(()) => node.acl().encode(out),
            Err(_) => masked(node.acl()).encode(out),
        }
        node.stat().encode(out);
        Ok(())
    }

    fn put_children(&mut self, path: &str, node: Znode<'_>, out: &mut Vec<u8>) {
        out.put_int(node.child_count() as i32);
        if let Some(names) = self.lists.get(path, node, self.tree.zxid(), self.recent) {
            out.reserve(names.len() + Stat::LEN);
            return out.put_raw(names);
        }
        let start = out.len();
        let (children, cost) = node.children_and_cost();
        for child in children {
            out.put_buffer(Some(child.name()));
        }
        if let Some(key) = self.lists.key(path, node, self.tree.zxid(), cost) {
            self.lists.insert(key, &out[start..]);
        }
    }
}

pub(super) fn readable<'a>(tree: &'a Tree, path: &str, ids: &[Id], rules: &Rules) -> Result<Znode<'a>, ErrorCode> {
    let node = tree.get(path).ok_or(ErrorCode::NoNode)?;
    rules.check_acl(node, perms::READ, ids)?;
    Ok(node)
}

/// The limit that results of this length exceed.
pub(super) fn exceeded_by_reply(bytes: usize, dialect: Dialect, rules: &Rules) -> Option<ReadLimit> {
    if dialect == Dialect::Zookeeper && bytes > rules.multi_read_reply_bytes_max as usize {
        return Some(ReadLimit::ReplyBytes);
    }
    (bytes > REPLY_BYTES_MAX).then_some(ReadLimit::FrameBytes)
}

pub(super) fn put_failed_part(dialect: Dialect, code: OpCode, error: ErrorCode, out: &mut Vec<u8>) {
    match dialect {
        // Unlike with Apache, a failed read keeps its opcode and has no body.
        Dialect::Keeper => MultiHeader { op: code as i32, done: false, err: error.code() }.encode(out),
        Dialect::Zookeeper => {
            MultiHeader { op: -1, done: false, err: error.code() }.encode(out);
            out.put_int(error.code());
        }
    }
}

/// The user that `whoAmI` returns. For `digest`, that is the name without the hash.
fn shown_user(id: &Id) -> &str {
    if id.scheme == "digest" { id.id.split(':').next().unwrap_or_default() } else { &id.id }
}

/// Hides the password hashes of `digest` entries from clients without the ADMIN permission.
fn masked(list: &AclList) -> AclList {
    let mask = |acl: &Acl| {
        let mut acl = acl.clone();
        if acl.id.scheme == "digest"
            && let Some(colon) = acl.id.id.find(':')
        {
            acl.id.id.truncate(colon);
            acl.id.id.push_str(":x");
        }
        acl
    };
    match list.entries() {
        None => AclList::OPEN,
        Some(entries) => AclList::new(entries.iter().map(mask).collect()),
    }
}
