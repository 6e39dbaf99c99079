//! Writes that wait, because their client or their subtree has reached its limit of rate (`tree/rate.rs`).
//!
//! Such a write stays in the buffer of its connection until its turn, and so does everything behind it. The server goes
//! on reading, but only to answer the client's pings: so the client keeps its connection and its session. Reads of
//! other connections, and writes that no limit concerns, do not wait.

use std::fmt;
use std::sync::Arc;

use bytes::{Buf as _, BytesMut};

use super::Cnxns;
use super::namespaces;
use super::state::{Cnxn, Phase};
use crate::proto::client::{Id, XID_PING};
use crate::proto::frame::{self, Request};
use crate::proto::op::{OpCode, WriteOp};
use crate::tree::acl;
use crate::tree::rate::{Rate, Rates};
use crate::types::{CnxnId, Instant};

/// Most bytes behind a waiting write that the server reads to look for pings. After that, the client's requests stay in
/// its socket, and it is served as long as one of them has its turn within the session timeout.
pub const AHEAD_BYTES_MAX: usize = 256 << 10;

/// A limit for clients: `ringkeeper.writesPerSecond.*`.
#[derive(Clone, Debug)]
pub struct ClientRate {
    /// The clients that share the limit, in the form of an ACL's entry.
    pub who: Id,
    pub rate: Arc<Rate>,
}

impl ClientRate {
    /// Whether the limit is for a client with these identities.
    fn is_for(&self, ids: &[Id]) -> bool {
        let Id { scheme, id: name } = &self.who;
        let is_anyone = *scheme == "world" && *name == "anyone";
        is_anyone
            || ids.iter().filter(|id| id.scheme == *scheme).any(|id| match scheme.as_str() {
                "ip" => acl::ip_matches(name, &id.id),
                // The hash of the password may follow.
                "digest" => {
                    id.id.strip_prefix(name.as_str()).is_some_and(|rest| rest.is_empty() || rest.starts_with(':'))
                }
                _ => id.id == *name,
            })
    }
}

impl fmt::Display for ClientRate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.who.scheme, self.who.id)
    }
}

/// What becomes of the next request.
pub(super) enum Turn {
    Now,
    /// It was a ping that is answered already, and is removed.
    Over,
    /// Pings may follow, so the server should read on.
    Later,
    /// There is so much behind it that the server should not read on.
    LaterAndFull,
}

impl Cnxns {
    /// Whether there are any limits.
    pub(super) fn limits_rates(&self) -> bool {
        self.tree.rates().is_some() || !self.settings.client_rates.is_empty()
    }

    /// Number of connections with a write that waits for its turn.
    pub fn slowed(&self) -> usize {
        self.slowed
    }

    /// Lets the first request in the buffer go on, or makes it wait for its turn.
    pub(super) fn next_in_turn(&mut self, now: Instant, id: CnxnId, bytes: &mut BytesMut) -> Turn {
        let Some(cnxn) = self.get(id).filter(|_| frame::is_whole(bytes)) else { return Turn::Now };
        let (op, length) = first(bytes);
        let turn = cnxn.slowed.turn.unwrap_or_else(|| self.turn(now, cnxn, bytes));
        let was_waiting = cnxn.slowed.turn.is_some();
        let cnxn = self.slots[id.slot as usize].as_mut().expect("looked up just now");
        if turn <= now {
            self.slowed -= usize::from(was_waiting);
            cnxn.slowed.turn = None;
            let is_answered = cnxn.slowed.looked_at >= length && op == Some(OpCode::Ping);
            cnxn.slowed.looked_at = cnxn.slowed.looked_at.saturating_sub(length);
            if is_answered {
                bytes.advance(length);
                return Turn::Over;
            }
            return Turn::Now;
        }
        if self.slowed == 0 {
            self.rates_before = self.tree.rates().cloned();
        }
        self.slowed += usize::from(!was_waiting);
        self.counters.slowed += u64::from(!was_waiting);
        cnxn.slowed.turn = Some(turn);
        let mut pings = 0;
        while let Some(rest) = bytes.get(cnxn.slowed.looked_at..).filter(|rest| frame::is_whole(rest)) {
            let (op, length) = first(rest);
            cnxn.heard = now;
            pings += u64::from(op == Some(OpCode::Ping));
            cnxn.slowed.looked_at += length;
        }
        cnxn.counts.received += pings;
        self.counters.received += pings;
        (0..pings).for_each(|_| self.answer_ping(now, id, XID_PING));
        if bytes.len() - length < AHEAD_BYTES_MAX { Turn::Later } else { Turn::LaterAndFull }
    }

    /// When the first request in the buffer may go on.
    fn turn(&self, now: Instant, cnxn: &Cnxn, bytes: &[u8]) -> Instant {
        let (op, length) = first(bytes);
        let is_limited = |op: &OpCode| {
            use OpCode::{CheckMissing, CheckStat, CloseSession, GetEphemerals};
            op.is_write() && !matches!(op, CheckMissing | CheckStat | CloseSession | GetEphemerals)
        };
        let Some(op) = op.filter(is_limited).filter(|_| matches!(cnxn.phase, Phase::Established { .. })) else {
            return now;
        };
        let body = &bytes[Request::HEAD_BYTES..length];
        let mut counted = Counted { rates: self.tree.rates().map(Arc::as_ref), all: 0, below: Vec::new() };
        match op {
            OpCode::Multi => counted.add(&WriteOp::decode_as(cnxn.dialect, op, body)),
            _ => counted.add_path(namespaces::path(op, body).and_then(|path| std::str::from_utf8(path).ok())),
        }
        let of_client = self.settings.client_rates.iter().filter(|limit| limit.is_for(&cnxn.ids));
        let all = of_client.map(|limit| (&limit.rate, counted.all)).chain(counted.below);
        all.filter(|(_, writes)| *writes > 0).map(|(rate, writes)| rate.turn(now, writes)).max().unwrap_or(now)
    }

    /// Lets writes go on whose turn has come. Each connection looks for itself.
    pub(super) fn let_slowed_go(&mut self, now: Instant) {
        if self.slowed == 0 {
            return;
        }
        let is_same = match (&self.rates_before, self.tree.rates()) {
            (None, None) => true,
            (Some(before), Some(rates)) => Arc::ptr_eq(before, rates),
            _ => false,
        };
        self.rates_before = self.tree.rates().cloned();
        for cnxn in self.slots.iter_mut().flatten() {
            let Some(turn) = &mut cnxn.slowed.turn else { continue };
            if !is_same {
                // A turn may be far away, and the limit may be gone.
                *turn = now;
            }
            if *turn <= now {
                self.ready.push(cnxn.id.slot);
            }
        }
    }
}

/// The writes of a request.
struct Counted<'a> {
    rates: Option<&'a Rates>,
    all: u32,
    /// Writes below each subtree with a limit.
    below: Vec<(&'a Arc<Rate>, u32)>,
}

impl Counted<'_> {
    fn add(&mut self, op: &WriteOp<'_>) {
        match op {
            WriteOp::Multi(parts) => parts.iter().for_each(|part| self.add(part)),
            WriteOp::Create { path, .. }
            | WriteOp::Delete { path, .. }
            | WriteOp::SetData { path, .. }
            | WriteOp::SetAcl { path, .. }
            | WriteOp::TryDelete { path, .. }
            | WriteOp::DeleteTree { path, .. } => self.add_path(Some(path)),
            WriteOp::Check { .. }
            | WriteOp::CheckMissing { .. }
            | WriteOp::CheckStat { .. }
            | WriteOp::Reconfig(_)
            | WriteOp::Configure(_)
            | WriteOp::KeeperFeatures(_)
            | WriteOp::GetEphemerals { .. }
            | WriteOp::CloseSession
            | WriteOp::Refused(_) => {}
        }
    }

    fn add_path(&mut self, path: Option<&str>) {
        self.all += 1;
        let Some(rate) = path.and_then(|path| self.rates?.above(path)) else { return };
        match self.below.iter_mut().find(|(known, _)| Arc::ptr_eq(known, rate)) {
            Some((_, writes)) => *writes += 1,
            None => self.below.push((rate, 1)),
        }
    }
}

/// The operation of the complete frame at the start of the buffer, if it is known, and the frame's length.
fn first(bytes: &[u8]) -> (Option<OpCode>, usize) {
    let length = 4 + bytes.first_chunk::<4>().map_or(0, |length| i32::from_be_bytes(*length) as usize);
    let op = bytes[..length].get(Request::HEAD_BYTES - 4..).and_then(<[u8]>::first_chunk::<4>);
    (op.and_then(|op| OpCode::from_wire(i32::from_be_bytes(*op))), length)
}
