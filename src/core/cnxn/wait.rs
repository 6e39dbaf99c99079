//! Why a connection waits. `Cnxns::wait_of` finds the reason, and a match on it decides each consequence:
//!
//! | consequence | function |
//! | --- | --- |
//! | whether the server reads on, and looks for pings | `Cnxns::pause` |
//! | whether the session is touched | `liveness::is_excused` |
//! | when the connection times out | `liveness::timeout` |
//! | how its input counts in the memory for deferred work | `Cnxns::recount_input` |
//! | what wakes the connection | `FlowControl::set_wait`, `FlowControl::tick`, `Cnxns::find_room` |

/// What a connection waits for. If there are several reasons, the first one counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Wait {
    /// The reply to its four-letter word.
    Command,
    /// The reply to its handshake.
    Handshake,
    /// The end of a reply that is built in steps.
    LongReply,
    /// Its client, which must read its output first.
    Output,
    /// The verification of its Kerberos token. As with Apache, later requests have the identity that it proves.
    Login,
    /// The commit of the writes of its session's earlier connections.
    Fence,
    /// The turn of its next write in a rate limit.
    RateLimit,
    /// Replies, because it or the server has too many unanswered requests.
    Outstanding,
    /// The next batch of writes, because it has its share in the full one.
    Batch,
    /// The next leader.
    Leader,
    /// A version of the tree that a client of another shard may have seen.
    Tree,
    /// The turn of its long read in the queue of jobs.
    Job,
    /// A turn of the shard that has room for its large read.
    Turn,
    /// Memory for the rest of its long request.
    Memory,
    /// Its turn in the request throttle.
    Throttle,
    /// Only the commit of its requests. The server takes further ones.
    Commit,
}
