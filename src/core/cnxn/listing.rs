//! Long replies, which are built in steps, so that other connections are served in between.
//!
//! Later messages on the connection wait behind the reply, and the connection's next requests wait until it is
//! complete.

use crate::proto::ErrorCode;
use crate::proto::client::{Id, ReplyHeader};
use crate::proto::frame;
use crate::proto::op::OpCode;
use crate::request::list_cache::{ListCache, ListKey};
use crate::request::lists::{List, ListFormat};
use crate::request::long_read::{LongRead, ShardState};
use crate::request::prepare::Rules;
use crate::request::recent_changes::Replay;
use crate::request::reply;
use crate::tree::LongList;
use crate::types::Instant;

/// Children per step.
pub(super) const LISTED_PER_STEP: usize = 4096;

/// A reply under construction.
pub(super) struct Listing {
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
}

/// A reply with very many children.
pub(super) struct ListReply {
    /// Start of the frame's payload.
    start: usize,
    list: List,
    /// Set if the complete list is to be cached, with the place of its first name in the frame.
    key: Option<(ListKey, usize)>,
    /// The client's identities at the time of the request.
    ids: Vec<Id>,
    rules: Rules,
    failed: Option<ErrorCode>,
}

impl Listing {
    pub(super) fn new(at: usize, op: OpCode, header: ReplyHeader, since: Instant, content: Content) -> Listing {
        Listing { at, op, header, since, bytes: 0, is_parked: false, content, subject: None }
    }

    /// Returns the next bytes, which may be none, and whether the reply is complete. A replay takes some of the `work`
    /// of the shard's step, and other replies take all.
    pub(super) fn step(&mut self, shard: ShardState<'_>, work: &mut usize) -> (Vec<u8>, bool) {
        if !matches!(self.content, Content::Replay(_)) {
            *work = 0;
        }
        match &mut self.content {
            Content::Replay(replay) => {
                let mut out = Vec::new();
                let is_complete = replay.step(shard.recent, work, &mut out);
                (out, is_complete)
            }
            Content::List(list) => match list.take_if(|list| list.step()) {
                Some(complete) => (complete.into_frame(self.header, shard.lists), true),
                None => (Vec::new(), false),
            },
            Content::Read(read) => {
                let mut out = Vec::new();
                let is_complete = read.step(shard, &mut out);
                (out, is_complete)
            }
        }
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
        let key = key.map(|key| (key, out.len() + size_of::<i32>()));
        let list = List::new(out, children, form);
        ListReply { start, list, key, ids: ids.to_vec(), rules: *rules, failed: None }
    }

    /// Returns whether the reply is complete.
    fn step(&mut self) -> bool {
        self.list.step(LISTED_PER_STEP, &self.ids, &self.rules).unwrap_or_else(|error| {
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
        let (mut out, _) = self.list.finish();
        frame::end(&mut out, self.start);
        if let Some((key, names_at)) = self.key {
            cache.insert(key, &out[names_at..]);
        }
        out
    }
}
