//! The time after a reconnect in which a client restores its watches.
//!
//! A client with many watches sends several `setWatches`, and takes the zxid of each reply for the last one that it has
//! seen. If it lost its connection between two replies, the next server would find no missed event for the remaining
//! watches. The server cannot know whether a further `setWatches` follows. So until the client sends another kind of
//! request, these replies repeat the zxid of its handshake.

use crate::planted::{self, Bug};
use crate::proto::op::OpCode;
use crate::request::reply;
use crate::types::Zxid;

/// So many `setWatches` in a row keep one place in the queue of jobs. That is 32 MiB from Java's client. Each further
/// one goes to the end of the queue.
const REQUESTS_PER_TICKET_MAX: u32 = 256;

/// A resumed connection has sent nothing but logins and `setWatches`.
#[derive(Clone, Copy)]
pub(super) struct Restoring {
    /// The zxid of its handshake.
    seen: Zxid,
    /// The number of `setWatches` that have a reply.
    requests: u32,
}

impl Restoring {
    pub(super) fn new(seen: Zxid) -> Restoring {
        Restoring { seen, requests: 0 }
    }

    pub(super) fn keeps_job_ticket(self) -> bool {
        self.requests < REQUESTS_PER_TICKET_MAX
    }

    /// `output` ends with the reply to a `setWatches`, which is the only read in this state.
    pub(super) fn finish_reply(&mut self, output: &mut [u8]) {
        self.requests = self.requests.saturating_add(1);
        let mut repeats_zxid = true;
        if planted::is(Bug::BatchReplyShowsNewest) {
            repeats_zxid = false;
        }
        if repeats_zxid {
            reply::replace_last_zxid(output, self.seen);
        }
    }
}

/// Whether a client that sends this request may still have watches to restore.
pub(super) fn continues_with(op: Option<OpCode>) -> bool {
    matches!(op, Some(OpCode::SetWatches | OpCode::SetWatches2 | OpCode::Auth | OpCode::Sasl))
}
