//! Fences: the transactions that record in the history that a session has moved to another connection.
//!
//! A fence is an `error` transaction of the session with a reserved xid, so every server can log and apply it, also
//! Apache's. A learner gets one from any leader by sending a request that is always refused.
//! `docs/internals/decisions/0005-leader-transfer.md` has the safety argument.
//!
//! ```text
//! xid:  1 0 | server: 8 bits | number: 22 bits
//! ```

use crate::jute::Write as _;
use crate::proto::ErrorCode;
use crate::proto::op::OpCode;
use crate::proto::quorum::ForwardedRequest;
use crate::proto::txn::{LoggedTxn, Txn};
use crate::types::SessionId;

const NUMBER_BITS: u32 = 22;
const NUMBER_MAX: u32 = (1 << NUMBER_BITS) - 1;

/// The xid of a fence that names no server. It has the number 0.
pub const ANONYMOUS: i32 = i32::MIN;

/// The xid of a fence for a connection at `server`, the top byte of its session ids. `count` tells the fences of one
/// server apart.
pub fn xid(server: u8, count: u32) -> i32 {
    ANONYMOUS | i32::from(server) << NUMBER_BITS | (count % NUMBER_MAX + 1) as i32
}

/// Whether fences use this xid. Clients count from 0 or 1, and their special xids are just below 0.
pub fn is_xid(xid: i32) -> bool {
    xid < ANONYMOUS / 2
}

/// The server that the fence with this xid names.
pub fn server(xid: i32) -> Option<u8> {
    (xid != ANONYMOUS).then_some((xid >> NUMBER_BITS) as u8)
}

/// A request that every leader turns into an `error` transaction (`BadArguments`) with this session and xid.
pub fn refused_request(session: SessionId, cxid: i32) -> ForwardedRequest {
    let mut body = Vec::new();
    body.put_string("/");
    body.put_int(-1);
    ForwardedRequest { session, cxid, op: OpCode::Delete as i32, body: body.into() }
}

/// The same for a fence that comes too late: every leader refuses it with another error (`InvalidAcl`).
pub fn denied_request(session: SessionId, cxid: i32) -> ForwardedRequest {
    let mut body = Vec::new();
    body.put_string("/");
    for int in [0, -1] {
        body.put_int(int);
    }
    ForwardedRequest { session, cxid, op: OpCode::SetAcl as i32, body: body.into() }
}

/// Whether a learner asks for a fence with this request.
pub fn is_request(request: &ForwardedRequest) -> bool {
    is_xid(request.cxid) && *request == refused_request(request.session, request.cxid)
}

/// Whether this transaction is a fence that the leader has accepted from the session's owner.
pub fn is_granted(logged: &LoggedTxn<'_>) -> bool {
    is_xid(logged.header.cxid) && matches!(logged.txn, Txn::Error { err } if err == ErrorCode::BadArguments.code())
}

/// Whether the leader refused the request because another server owns the session. Apache's leader refuses each part
/// of a multi.
pub fn is_fenced_off(txn: &Txn<'_>) -> bool {
    match txn {
        Txn::Error { err } => *err == ErrorCode::SessionMoved.code(),
        Txn::Multi(parts) => parts.iter().any(is_fenced_off),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_xid_of_a_fence_names_its_server_and_is_no_xid_of_a_client() {
        for id in [0, 1, 255] {
            for count in [0, NUMBER_MAX - 1, NUMBER_MAX, u32::MAX] {
                assert!(is_xid(xid(id, count)));
                assert_eq!(server(xid(id, count)), Some(id));
            }
        }
        assert_eq!((is_xid(ANONYMOUS), server(ANONYMOUS)), (true, None));
        assert!(![-8, -2, 0, 1, i32::MAX].into_iter().any(is_xid));
    }
}
