//! Adds errors to the answers of a server, to check that the comparison finds them.

use clap::ValueEnum;

use crate::records::{Decoder, PING};
use crate::run::{Entry, Trace, What};

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Plant {
    /// The version in the reply to a set is one too high.
    Version,
    /// A missing node is reported as one without permission.
    Error,
    /// mtime is a millisecond too late.
    Time,
    /// ephemeralOwner is another session.
    Owner,
    /// pzxid is one too low.
    Pzxid,
    /// The deletion of a node leads to no event.
    NoEvent,
    /// An event comes after the reply that it must precede.
    LateEvent,
    /// The reply to a ping comes before the reply to the previous request.
    EarlyPing,
    /// A list of children lacks a name.
    Name,
    /// Null data becomes empty.
    Null,
    /// A connection stays open although it must be closed.
    StaysOpen,
    /// The handshake grants a millisecond too much.
    Timeout,
    /// A reply has an extra byte.
    Trailing,
    /// Like `timeout`, but only in the first run of the first script.
    Once,
}

impl Plant {
    /// Adds the error wherever it is possible.
    pub fn apply(self, trace: &mut Trace, is_first_run: bool) {
        match self {
            Plant::Once if is_first_run => Plant::Timeout.apply(trace, is_first_run),
            Plant::NoEvent => trace.entries.retain(|entry| !is_deletion(&entry.what)),
            Plant::StaysOpen => trace.entries.retain(|entry| entry.what != What::Closed),
            Plant::LateEvent => late_events(&mut trace.entries),
            Plant::EarlyPing => early_pings(&mut trace.entries),
            _ => trace.entries.iter_mut().for_each(|entry| self.alter(&mut entry.what)),
        }
    }

    fn alter(self, what: &mut What) {
        match (self, what) {
            (Plant::Version, What::Reply { code: Some(5), err: 0, body, .. }) => body[35] = body[35].wrapping_add(1),
            (Plant::Time, What::Reply { code: Some(5), err: 0, body, .. }) => body[31] = body[31].wrapping_add(1),
            (Plant::Owner, What::Reply { code: Some(3), err: 0, body, .. }) => body[51] ^= 1,
            (Plant::Pzxid, What::Reply { code: Some(3), err: 0, body, .. }) => body[67] = body[67].wrapping_sub(1),
            (Plant::Error, What::Reply { code: Some(4), err: err @ -101, .. }) => *err = -102,
            (Plant::Name, What::Reply { code: Some(8), err: 0, body, .. }) => drop_last_name(body),
            (Plant::Null, What::Reply { code: Some(4), err: 0, body, .. }) if body.starts_with(&[0xff; 4]) => {
                body[..4].fill(0);
            }
            (Plant::Timeout, What::Connected(reply)) if reply.len() > 7 => reply[7] = reply[7].wrapping_add(1),
            (Plant::Trailing, What::Reply { code: Some(2), err: 0, body, .. }) => body.push(0),
            _ => {}
        }
    }
}

fn is_deletion(what: &What) -> bool {
    matches!(what, What::Event { body, .. } if body.starts_with(&[0, 0, 0, 2]))
}

fn late_events(entries: &mut [Entry]) {
    for at in 1..entries.len() {
        let (before, after) = (&entries[at - 1], &entries[at]);
        let belongs = matches!((&before.what, &after.what),
            (What::Event { zxid: event, .. }, What::Reply { zxid: reply, .. }) if event == reply);
        if belongs && (before.step, before.cnxn) == (after.step, after.cnxn) {
            entries.swap(at - 1, at);
        }
    }
}

fn early_pings(entries: &mut [Entry]) {
    for at in 1..entries.len() {
        let (before, after) = (&entries[at - 1], &entries[at]);
        let is_ping = matches!(after.what, What::Reply { code: Some(PING), .. });
        let follows_reply = matches!(before.what, What::Reply { .. });
        if is_ping && follows_reply && (before.step, before.cnxn) == (after.step, after.cnxn) {
            entries.swap(at - 1, at);
        }
    }
}

fn drop_last_name(body: &mut Vec<u8>) {
    let mut fields = Decoder(body);
    let count = fields.int().unwrap_or(0);
    for _ in 1..count {
        let _ = fields.buffer();
    }
    if count > 0 {
        let kept = body.len() - fields.0.len();
        body.truncate(kept);
        body[..4].copy_from_slice(&(count - 1).to_be_bytes());
    }
}
