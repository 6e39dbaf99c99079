//! The packets of session leases. A request is a REVALIDATE of session 0, followed by "ring" and touches as in a PING.
//! The reply "valid" is a grant. A server that does not know leases replies "not valid".
//!
//! The zxid of a request is its [`Token`]. The leader also sends that over the election connection, where it does not
//! wait behind transactions.

use super::{Packet, PacketKind, Revalidation, decode_revalidated, decode_touches, encode_revalidated, encode_touches};
use crate::types::{SessionId, Zxid};

const HEAD: Revalidation = Revalidation { session: SessionId::NONE, timeout_ms: 0, sends_fence: true };
/// The zxid of a PING that is no reply.
const NO_ZXID: Zxid = Zxid(-1);

/// Identifies a request. A learner never uses one twice, not even after a restart.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Token(pub i64);

/// A request with these active sessions and their timeouts in ms.
pub fn request(token: Token, touches: impl IntoIterator<Item = (SessionId, i32)>) -> Packet {
    Packet::with(PacketKind::Revalidate, Zxid(token.0), [HEAD.encode(), encode_touches(touches)].concat())
}

/// The token of a request.
pub fn token(request: &Packet) -> Token {
    Token(request.zxid.0)
}

/// A PING that carries touches, and answers no PING.
pub fn unsolicited_ping(touches: impl IntoIterator<Item = (SessionId, i32)>) -> Packet {
    Packet::with(PacketKind::Ping, NO_ZXID, encode_touches(touches))
}

pub fn is_unsolicited(ping: &Packet) -> bool {
    ping.zxid == NO_ZXID
}

pub fn is_request(packet: &Packet) -> bool {
    encoded_touches(packet).is_some()
}

/// The touches of a request. `None` for any other packet of a learner.
pub fn decode_request(packet: &Packet) -> Option<Vec<(SessionId, i32)>> {
    encoded_touches(packet).map(decode_touches)
}

fn encoded_touches(packet: &Packet) -> Option<&[u8]> {
    revalidate_data(packet)?.strip_prefix(&HEAD.encode()[..])
}

fn revalidate_data(packet: &Packet) -> Option<&[u8]> {
    if packet.kind == PacketKind::Revalidate { packet.data.as_deref() } else { None }
}

pub fn reply(is_granted: bool) -> Packet {
    Packet::with(PacketKind::Revalidate, Zxid(-1), encode_revalidated(SessionId::NONE, is_granted))
}

/// Whether a reply is a grant. `None` for any other packet of a leader.
pub fn decode_reply(packet: &Packet) -> Option<bool> {
    let (session, valid) = decode_revalidated(revalidate_data(packet)?).ok()?;
    (session == SessionId::NONE).then_some(valid)
}
