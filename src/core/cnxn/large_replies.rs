//! Replies about one znode that approach what a client accepts. Apache's client closes its connection if a reply is
//! larger than its `jute.maxbuffer`. It then reconnects, and usually repeats the request for ever.

use std::net::SocketAddr;

use super::{Cnxns, namespaces};
use crate::jute::Reader;
use crate::proto::op::OpCode;
use crate::request::reply::Reply;
use crate::types::Instant;

/// The default of `jute.maxbuffer` in Apache's client.
pub const CLIENT_REPLY_BYTES_MAX: usize = 0xf_ffff;
/// Smaller replies are not recorded.
pub const LARGE_REPLY_BYTES: usize = CLIENT_REPLY_BYTES_MAX / 2;
/// Znodes that a shard remembers. Those with the smallest replies are forgotten.
const RECORDED_MAX: usize = 4;
/// How long a reply is remembered.
const RECORDED_MS: u64 = 30_000;

/// The last large reply about a znode.
#[derive(Clone, Debug)]
pub struct LargeReply {
    pub path: String,
    pub kind: ReplyKind,
    /// Without the length of the frame.
    pub bytes: usize,
    pub client: SocketAddr,
    at: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplyKind {
    Data,
    Children,
    /// The path is that of its first part.
    MultiRead,
    /// The path is the first one in the reply.
    Ephemerals,
}

#[derive(Default)]
pub(super) struct LargeReplies(Vec<LargeReply>);

/// The znode of a read whose reply can be large.
pub(super) fn subject(op: OpCode, body: &[u8]) -> Option<&[u8]> {
    kind(op).and_then(|_| namespaces::path(op, body))
}

fn kind(op: OpCode) -> Option<ReplyKind> {
    match op {
        OpCode::GetData => Some(ReplyKind::Data),
        OpCode::GetChildren | OpCode::GetChildren2 => Some(ReplyKind::Children),
        OpCode::MultiRead => Some(ReplyKind::MultiRead),
        OpCode::GetEphemerals => Some(ReplyKind::Ephemerals),
        _ => None,
    }
}

/// The first path in the reply to a `getEphemerals`.
pub(super) fn first_ephemeral(reply: Reply<'_>) -> &[u8] {
    let mut r = Reader::new(reply.whole(OpCode::GetEphemerals).body);
    r.int().and_then(|_count| r.buffer()).ok().flatten().unwrap_or_default()
}

impl LargeReplies {
    pub(super) fn record(&mut self, at: Instant, client: SocketAddr, op: OpCode, path: &[u8], frame_bytes: usize) {
        if frame_bytes < LARGE_REPLY_BYTES {
            return;
        }
        let Some(kind) = kind(op) else { return };
        let path = String::from_utf8_lossy(path).into_owned();
        self.0.retain(|known| at.since_ms(known.at) < RECORDED_MS && (&known.path, known.kind) != (&path, kind));
        self.0.push(LargeReply { path, kind, bytes: frame_bytes - 4, client, at });
        self.0.sort_by_key(|reply| std::cmp::Reverse(reply.bytes));
        self.0.truncate(RECORDED_MAX);
    }
}

impl Cnxns {
    /// The largest replies of the last seconds.
    pub fn large_replies(&self) -> Vec<LargeReply> {
        self.recorder
            .large_replies
            .0
            .iter()
            .filter(|reply| self.now.since_ms(reply.at) < RECORDED_MS)
            .cloned()
            .collect()
    }
}
