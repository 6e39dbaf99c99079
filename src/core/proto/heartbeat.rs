//! ringkeeper's own messages on the election port: those of the failure detector, grants of
//! leases, and the [`Standing`] for the data guard.
//!
//! ```text
//! announcement  after a notification: int "ring"  int features  the standing, if any
//! message       int "ring"  int kind  long leader  int epoch
//! grant         int "ring"  int 7     long token  long learner
//! standing      int "ring"  int 9     the standing
//! ```
//!
//! A message is a frame of its own, and is sent only over a connection on which the other end has announced its
//! feature. No notification begins with "ring", because that is no server state.

use super::quorum::lease::Token;
use super::standing::Standing;
use crate::jute::{Reader, Write};
use crate::types::{Epoch, ServerId};

const RINGKEEPER: i32 = i32::from_be_bytes(*b"ring");
/// The feature bit of the failure detector.
const DETECTOR: i32 = 1;
/// The feature bit of a server that relays grants. Every server with the detector does.
const RELAY: i32 = 2;
/// The feature bit of the data guard.
const GUARD: i32 = 4;
const STANDING: i32 = 9;
/// The kind of a frame that grants a lease.
const GRANT: i32 = 7;

/// A leader, and the epoch in which it is established.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leadership {
    pub leader: ServerId,
    pub epoch: Epoch,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(i32)]
pub enum HeartbeatKind {
    /// From a follower to its leader, and to the other participants while the leader does not reply.
    Ping = 1,
    /// The reply to a ping, if all members have the detector, and an election would be fast.
    Pong = 2,
    /// The reply to a ping otherwise. The follower then relies on `syncLimit`.
    PongDisabled = 3,
    /// The sender gets no replies from the leader.
    Suspect = 4,
    /// A reply to [`HeartbeatKind::Suspect`]: the sender has no leader, or another one.
    NotFollowing = 5,
    /// A quorum suspects the leader, and the sender leaves it.
    Replace = 6,
}

/// A message of the failure detector.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    pub kind: HeartbeatKind,
    /// The leadership that the message is about. A reply repeats it.
    pub about: Leadership,
}

impl Heartbeat {
    /// Appends the payload of a frame.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_int(RINGKEEPER);
        out.put_int(self.kind as i32);
        out.put_long(self.about.leader.0);
        out.put_int(self.about.epoch.0 as i32);
    }

    /// Reads the payload of a frame, and ignores bytes after the message. `None` if it is no known message.
    pub fn decode(frame: &[u8]) -> Option<Heartbeat> {
        use HeartbeatKind::{NotFollowing, Ping, Pong, PongDisabled, Replace, Suspect};
        let mut reader = Reader::new(frame.strip_prefix(&RINGKEEPER.to_be_bytes())?);
        let code = reader.int().ok()?;
        let kinds = [Ping, Pong, PongDisabled, Suspect, NotFollowing, Replace];
        let kind = kinds.into_iter().find(|kind| *kind as i32 == code)?;
        let about = Leadership { leader: ServerId(reader.long().ok()?), epoch: Epoch(reader.int().ok()? as u32) };
        Some(Heartbeat { kind, about })
    }
}

/// Appends the payload of a frame that grants this lease request of a learner, and the earlier ones on its link.
pub fn encode_grant(learner: ServerId, token: Token, out: &mut Vec<u8>) {
    out.put_int(RINGKEEPER);
    out.put_int(GRANT);
    out.put_long(token.0);
    out.put_long(learner.0);
}

/// `None` for any other frame.
pub fn decode_grant(frame: &[u8]) -> Option<(ServerId, Token)> {
    let mut reader = body(frame, GRANT)?;
    let token = Token(reader.long().ok()?);
    Some((ServerId(reader.long().ok()?), token))
}

/// Whether this frame is one of ringkeeper's own, of any kind.
pub fn is_own_frame(frame: &[u8]) -> bool {
    frame.starts_with(&RINGKEEPER.to_be_bytes())
}

/// The rest of a frame of this kind.
fn body(frame: &[u8], kind: i32) -> Option<Reader<'_>> {
    let mut reader = Reader::new(frame);
    (reader.int() == Ok(RINGKEEPER) && reader.int() == Ok(kind)).then_some(reader)
}

/// Appends the announcement of these features to a notification.
pub fn announce(has_detector: bool, standing: Option<&Standing>, out: &mut Vec<u8>) {
    let features = standing.map_or(0, |_| GUARD) | if has_detector { DETECTOR | RELAY } else { 0 };
    if features != 0 {
        out.put_int(RINGKEEPER);
        out.put_int(features);
        if let Some(standing) = &standing {
            standing.encode(out);
        }
    }
}

/// The standing in the bytes after a notification.
pub fn announced_standing(trailer: &[u8]) -> Option<Standing> {
    if !announces_guard(trailer) {
        return None;
    }
    Standing::decode(trailer.get(8..)?)
}

/// Appends the payload of a frame.
pub fn encode_standing(standing: &Standing, out: &mut Vec<u8>) {
    out.put_int(RINGKEEPER);
    out.put_int(STANDING);
    standing.encode(out);
}

/// `None` for any other frame.
pub fn decode_standing(frame: &[u8]) -> Option<Standing> {
    Standing::decode(body(frame, STANDING)?.rest())
}

/// Whether the bytes after a notification announce the detector.
pub fn is_announced(trailer: &[u8]) -> bool {
    has_feature(trailer, DETECTOR)
}

/// Whether they announce the data guard.
pub fn announces_guard(trailer: &[u8]) -> bool {
    has_feature(trailer, GUARD)
}

fn has_feature(trailer: &[u8], feature: i32) -> bool {
    let mut reader = Reader::new(trailer);
    reader.int() == Ok(RINGKEEPER) && reader.int().is_ok_and(|features| features & feature != 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::election::{Notification, ServerState, Vote};
    use crate::types::Zxid;

    #[test]
    fn a_heartbeat_has_a_fixed_layout_and_is_no_notification() {
        let about = Leadership { leader: ServerId(3), epoch: Epoch(0x8000_0007) };
        let heartbeat = Heartbeat { kind: HeartbeatKind::Suspect, about };
        let mut frame = Vec::new();
        heartbeat.encode(&mut frame);
        assert_eq!(frame, b"ring\0\0\0\x04\0\0\0\0\0\0\0\x03\x80\0\0\x07");
        assert_eq!(Heartbeat::decode(&frame), Some(heartbeat));
        assert!((0..frame.len()).all(|end| Heartbeat::decode(&frame[..end]).is_none()));
        assert!(Notification::decode(&frame).is_err());
    }

    #[test]
    fn the_announcement_does_not_change_a_notification() {
        let vote = Vote { leader: ServerId(2), zxid: Zxid(5), round: 1, peer_epoch: 0 };
        let notification = Notification::new(ServerState::Looking, vote, "version=0".to_owned());
        let mut frame = Vec::new();
        notification.encode(&mut frame);
        let check = |frame: &[u8], expected: bool| {
            let (decoded, trailer) = Notification::decode_with_trailer(frame).unwrap();
            assert_eq!((&decoded, is_announced(trailer)), (&notification, expected));
            assert_eq!(Heartbeat::decode(frame), None);
        };
        check(&frame, false);
        announce(true, None, &mut frame);
        assert!(frame.ends_with(b"ring\0\0\0\x03"));
        check(&frame, true);
    }
}
