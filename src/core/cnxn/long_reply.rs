//! Long replies, which are built in steps, so that other connections are served in between.
//!
//! Later messages on the connection wait behind the reply, and the connection's next requests wait until it is
//! complete.
//!
//! Such a [job](super::jobs) belongs to one open connection, and to one generation of the tree. The server closes all
//! connections before it replaces the tree, and `Cnxn::close` ends their jobs. So no kind of job has to check either.

use crate::proto::ErrorCode;
use crate::proto::client::{Id, ReplyHeader};
use crate::proto::frame;
use crate::proto::op::OpCode;
use crate::request::list_cache::{ListCache, ListKey};
use crate::request::lists::{List, ListFormat};
use crate::request::long_read::{LongRead, ShardState};
use crate::request::precompute::DECODED_FACTOR;
use crate::request::prepare::Rules;
use crate::request::recent_changes::{HistoryLost, Replay};
use crate::request::reply;
use crate::request::set_watches::LongRestore;
use crate::tree::LongList;
use crate::types::Instant;
use crate::work::{self, WorkBudget};

/// Lists with more children than this are built in steps.
#[inline(always)]
pub(super) fn listed_at_once_max() -> usize {
    2 * work::turn_units()
}

/// A reply under construction.
pub(super) struct LongReply {
    /// The place of its next bytes in the output of the connection. Earlier output may already be sent.
    pub(super) at: usize,
    /// The opcode of the request.
    pub(super) op: OpCode,
    /// The reply's header, for the counters.
    pub(super) header: ReplyHeader,
    /// When the request arrived.
    pub(super) since: Instant,
    /// Its bytes in the output so far.
    pub(super) bytes: usize,
    /// The length of its request.
    pub(super) request_bytes: usize,
    /// Whether it waits until the client has read earlier output.
    pub(super) is_parked: bool,
    pub(super) content: Content,
    /// See [`large_replies::subject`](super::large_replies::subject).
    pub(super) subject: Option<Box<[u8]>>,
}

pub(super) enum Content {
    /// Reaches the output when it is complete. `None` after that.
    List(Option<Box<ListReply>>),
    /// Reaches the output step by step.
    Read(Box<LongRead>),
    /// Events that reach the output step by step, and then the reply.
    Replay(Box<Replay>),
    /// The same for the missed events of very many one-shot watches.
    Restore(Box<LongRestore>),
}

/// A reply with very many children.
pub(super) struct ListReply {
    /// Start of the frame's payload.
    start: usize,
    list: List,
    /// The place of the first name in the frame, unless this is a page.
    names_at: Option<usize>,
    /// Set if the names, or the index of a page, are to be cached.
    key: Option<ListKey>,
    /// The client's identities at the time of the request.
    ids: Vec<Id>,
    rules: Rules,
    failed: Option<ErrorCode>,
}

impl LongReply {
    pub(super) fn new(at: usize, op: OpCode, header: ReplyHeader, since: Instant, content: Content) -> LongReply {
        LongReply { at, op, header, since, bytes: 0, request_bytes: 0, is_parked: false, content, subject: None }
    }

    /// Whether the reply will show later versions of the tree than that of its request.
    pub(super) fn follows_newest_version(&self) -> bool {
        match self.content {
            Content::Restore(_) => true,
            Content::List(_) | Content::Read(_) | Content::Replay(_) => false,
        }
    }

    /// Whether the output so far ends within a frame of this reply, so that no other frame can come next.
    pub(super) fn is_within_frame(&self) -> bool {
        match self.content {
            Content::Read(_) => self.bytes > 0,
            Content::List(_) | Content::Replay(_) | Content::Restore(_) => false,
        }
    }

    /// The path of the list that it builds, if other clients can then get that from the cache.
    pub(super) fn shared_list(&self) -> Option<&str> {
        let Content::List(Some(list)) = &self.content else { return None };
        list.key.as_ref().map(ListKey::path)
    }

    /// An estimate of its memory, without its output.
    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<LongReply>()
            + match &self.content {
                Content::List(list) => list.as_ref().map_or(0, |reply| reply.list.memory_bytes()),
                Content::Read(read) => read.memory_bytes(),
                Content::Replay(_) | Content::Restore(_) => DECODED_FACTOR * self.request_bytes,
            }
    }

    /// Returns the next bytes, which may be none, and whether the reply is complete.
    pub(super) fn step(
        &mut self,
        mut shard: ShardState<'_>,
        budget: &mut WorkBudget,
    ) -> Result<(Vec<u8>, bool), HistoryLost> {
        let mut out = Vec::new();
        let is_complete = match &mut self.content {
            Content::Replay(replay) => replay.step(shard.recent, budget, &mut out)?,
            Content::Restore(restore) => restore.step(shard, budget, &mut out),
            Content::Read(read) => read.step(shard, budget, &mut out),
            Content::List(list) => match list.take_if(|list| list.step(&mut shard, budget)) {
                Some(complete) => return Ok((complete.into_frame(self.header, shard.lists), true)),
                None => false,
            },
        };
        Ok((out, is_complete))
    }
}

impl ListReply {
    /// Contains no names yet.
    pub(super) fn new(
        header: ReplyHeader,
        (children, form, key): (LongList, ListFormat, Option<ListKey>),
        ids: &[Id],
        rules: &Rules,
    ) -> ListReply {
        let mut out = Vec::new();
        let start = frame::begin(&mut out);
        header.encode(&mut out);
        let names_at = (!matches!(form, ListFormat::Page(_))).then_some(out.len() + size_of::<i32>());
        let list = List::new(out, children, form);
        ListReply { start, list, names_at, key, ids: ids.to_vec(), rules: *rules, failed: None }
    }

    /// Returns whether the reply is complete.
    fn step(&mut self, shard: &mut ShardState<'_>, budget: &mut WorkBudget) -> bool {
        if let Some(key) = &self.key
            && self.list.reuse_cached(key, shard.lists, shard.recent, budget)
        {
            self.key = None;
            return true;
        }
        self.list.step(budget, &self.ids, &self.rules).unwrap_or_else(|error| {
            self.failed = Some(error);
            true
        })
    }

    /// The complete frame.
    fn into_frame(self, header: ReplyHeader, cache: &mut ListCache) -> Vec<u8> {
        if let Some(error) = self.failed {
            let mut out = Vec::new();
            reply::encode_header(&mut out, header.xid, header.zxid, error.code());
            return out;
        }
        let index = self.list.index_for_next();
        let (mut out, _) = self.list.finish();
        frame::end(&mut out, self.start);
        match (self.key, self.names_at) {
            (Some(key), Some(names_at)) => cache.insert(key, &out[names_at..]),
            (Some(key), None) => cache.set_age_index(key, index),
            (None, _) => {}
        }
        out
    }
}
