//! Why the server closes a connection.

use std::fmt;

use super::auth;
use crate::types::Zxid;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CloseReason {
    /// The frame length is below 0 or above `jute.maxbuffer`.
    BadLength(i32),
    /// The first frame was not a handshake.
    BadHandshake,
    /// The client is a ClickHouse server with `use_xid_64`.
    Xid64,
    /// The request has no complete header, or the auth packet is invalid.
    BadRequest,
    /// The client has seen a newer state than this server's.
    ClientAhead {
        /// The newest zxid that the client has seen.
        seen: Zxid,
        /// The newest zxid of this server.
        newest: Zxid,
    },
    /// The session does not exist, or the password was wrong.
    InvalidSession,
    /// Another connection has taken over the session.
    SessionMoved,
    /// A request was lost with the leader, and cannot be repeated.
    Undecided,
    /// The session was closed or has expired.
    SessionClosed,
    /// The server is read-only, and the client does not accept that.
    ReadOnlyMode,
    /// The server is read-only, and does not know the session.
    SessionInReadOnlyMode,
    UnknownOperation(i32),
    AuthFailed,
    /// The client expects an ensemble with another name (`ensembleAuthName`).
    OtherEnsemble,
    /// The client has too many identities.
    TooManyIdentities,
    /// The client sent a request before the authentication that `enforce.auth.enabled` requires.
    AuthRequired,
    /// The four-letter word was answered.
    FourLetter,
    /// No bytes arrived within the session timeout.
    Silent,
    /// Its requests wait for a rate limit or the throttle, and the server cannot tell whether the client is alive.
    RateLimited,
    /// No leader has confirmed in time that the session is alive.
    LeaseExpired,
    /// No handshake arrived in time.
    NoSession,
    /// The handshake could not be answered in time, because nothing can be committed.
    NoAnswer,
    /// The client does not read its data.
    NotReading,
    /// The server is not part of an ensemble with a leader.
    NotServing,
    /// There are too many new connections (`connection_throttle_tokens`).
    Throttled,
    /// A request waited for longer than its session timeout (`request_throttle_drop_stale`).
    Stale,
    /// Large requests without a reply have too many bytes (`largeRequestMaxBytes`).
    LargeRequest,
    /// There are too many watches, and this connection has the most (`ringkeeper.maxWatches`).
    TooManyWatches,
    /// An operator has asked for it (`shed_connections`).
    Shed,
    /// The server has dropped changes whose events it was replaying. Another server may still have them.
    HistoryLost,
}

impl CloseReason {
    /// Whether the client has reached a limit of the server, which an operator should know.
    pub fn is_limit(self) -> bool {
        use CloseReason::{LargeRequest, NotReading, RateLimited, Stale, TooManyIdentities, TooManyWatches};
        matches!(self, LargeRequest | NotReading | RateLimited | Stale | TooManyIdentities | TooManyWatches)
    }
}

impl fmt::Display for CloseReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // The first bytes of a TLS handshake, read as a length.
            CloseReason::BadLength(0x1603_0100..=0x1603_03ff) => write!(f, "it speaks TLS, but this port does not"),
            CloseReason::BadLength(len) => write!(
                f,
                "a message with advertised length of {len} is either a malformed message or too large to process \
                 (length is greater than jute.maxbuffer)"
            ),
            CloseReason::Xid64 => write!(f, "64-bit request ids are not supported: disable use_xid_64 in ClickHouse"),
            CloseReason::BadHandshake => write!(f, "the first message is not a connect request"),
            CloseReason::BadRequest => write!(f, "a request cannot be decoded"),
            CloseReason::ClientAhead { seen, newest } => {
                write!(f, "it has seen zxid {seen}, our last zxid is {newest}; the client must try another server")
            }
            CloseReason::InvalidSession => write!(f, "the session is invalid, probably expired"),
            CloseReason::SessionMoved => write!(f, "the session has moved to another connection"),
            CloseReason::Undecided => write!(f, "the leader was lost during a request that cannot be repeated"),
            CloseReason::SessionClosed => write!(f, "the session is closed"),
            CloseReason::ReadOnlyMode => write!(f, "Refusing session request for not-read-only client"),
            CloseReason::SessionInReadOnlyMode => write!(f, "Refusing global session reconnection in RO mode"),
            CloseReason::UnknownOperation(op) => write!(f, "unknown operation {op}"),
            CloseReason::AuthFailed => write!(f, "authentication failed"),
            CloseReason::OtherEnsemble => {
                write!(f, "the client expects an ensemble that ensembleAuthName does not list")
            }
            CloseReason::TooManyIdentities => write!(
                f,
                "more than {} users on one connection, or names of more than {} bytes",
                auth::IDENTITIES_MAX,
                auth::IDENTITIES_BYTES_MAX
            ),
            CloseReason::AuthRequired => write!(f, "the client has not authenticated as enforce.auth.schemes demands"),
            CloseReason::FourLetter => write!(f, "the four-letter word was answered"),
            CloseReason::Silent => write!(f, "no message for the whole session timeout"),
            CloseReason::RateLimited => write!(f, "no ping was seen behind its rate-limited or throttled requests"),
            CloseReason::LeaseExpired => write!(f, "no leader has renewed its lease, so the session may expire"),
            CloseReason::NoSession => write!(f, "no connect request in time"),
            CloseReason::NoAnswer => write!(f, "the connect request could not be answered in time"),
            CloseReason::NotReading => write!(
                f,
                "the client reads its replies too slowly: the memory for unread output is used up, or a long reply \
                 has timed out (\"Limits and quotas\" in docs/compat.md)"
            ),
            CloseReason::Shed => write!(f, "the AdminServer's command shed_connections has chosen it"),
            CloseReason::HistoryLost => write!(f, "the changes for the replay of its persistent watches are gone"),
            CloseReason::NotServing => write!(f, "ZooKeeperServer not running"),
            CloseReason::Throttled => write!(f, "too many new connections (connection_throttle_tokens)"),
            CloseReason::Stale => {
                write!(f, "a request waited for longer than the session timeout (request_throttle_drop_stale)")
            }
            CloseReason::LargeRequest => {
                write!(f, "waiting large requests exceed largeRequestMaxBytes")
            }
            CloseReason::TooManyWatches => {
                write!(f, "too many watches (ringkeeper.maxWatches), and this connection has the most")
            }
        }
    }
}
