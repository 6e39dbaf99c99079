//! Replies about one znode that approach what a client accepts. Apache's client closes its connection if a reply is
//! larger than its `jute.maxbuffer`. It then reconnects, and usually repeats the request for ever.

use std::net::SocketAddr;

use super::{Cnxns, namespaces};
use crate::proto::op::OpCode;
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
    /// Whether it lists znodes. Otherwise it has the data of one.
    pub is_list: bool,
    /// Without the length of the frame.
    pub bytes: usize,
    pub client: SocketAddr,
    at: Instant,
}

#[derive(Default)]
pub(super) struct LargeReplies(Vec<LargeReply>);

/// The znode of a read whose reply the client cannot split or limit.
pub(super) fn subject(op: OpCode, body: &[u8]) -> Option<&[u8]> {
    let is_whole = matches!(op, OpCode::GetData | OpCode::GetChildren | OpCode::GetChildren2 | OpCode::GetEphemerals);
    namespaces::path(op, body).filter(|_| is_whole)
}

impl LargeReplies {
    pub(super) fn record(&mut self, at: Instant, client: SocketAddr, op: OpCode, path: &[u8], frame_bytes: usize) {
        if frame_bytes < LARGE_REPLY_BYTES {
            return;
        }
        let (path, is_list) = (String::from_utf8_lossy(path).into_owned(), op != OpCode::GetData);
        self.0.retain(|known| at.since_ms(known.at) < RECORDED_MS && (&known.path, known.is_list) != (&path, is_list));
        self.0.push(LargeReply { path, is_list, bytes: frame_bytes - 4, client, at });
        self.0.sort_by_key(|reply| std::cmp::Reverse(reply.bytes));
        self.0.truncate(RECORDED_MAX);
    }
}

impl Cnxns {
    /// The largest replies of the last seconds.
    pub fn large_replies(&self) -> Vec<LargeReply> {
        self.large_replies.0.iter().filter(|reply| self.now.since_ms(reply.at) < RECORDED_MS).cloned().collect()
    }
}
