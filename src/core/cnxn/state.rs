//! The state of a connection.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;

use super::charges::Charge;
use super::close_reason::CloseReason;
use super::counters::Summary;
use super::listing::Listing;
use super::sasl::Exchange;
use crate::proto::client::Id;
use crate::proto::keeper::Dialect;
use crate::proto::op::OpCode;
use crate::proto::{ErrorCode, frame};
use crate::request::keeper::KeeperReplyFormat;
use crate::request::read::ReadLimit;
use crate::types::{self, CnxnId, Instant, SessionId, Zxid};

pub(super) struct Cnxn {
    pub(super) id: CnxnId,
    pub(super) peer: SocketAddr,
    pub(super) phase: Phase,
    /// The client's identities. Permissions depend on those at the arrival of a request.
    pub(super) ids: Arc<Vec<Id>>,
    /// The requests and answers that the client expects.
    pub(super) dialect: Dialect,
    /// `None` before the first step of a SASL login.
    pub(super) sasl: Option<Box<Exchange>>,
    /// Unanswered requests, oldest first. The first is never a read, because that would be answered already.
    pub(super) pending: VecDeque<Pending>,
    /// Estimated size of the replies to the reads among them.
    pub(super) awaited_bytes: usize,
    /// How many writes in a row came when the client waited for nothing else.
    pub(super) single_writes: u8,
    /// Whether the server reads the connection only after further replies.
    pub(super) is_held_up: bool,
    /// Whether it waits for the next batch of writes.
    pub(super) awaits_batch: bool,
    /// Requests that depend on the state wait for this transaction.
    pub(super) must_see: Zxid,
    /// Number of syncs that were answered because a later write was committed. Their own answers are still to come.
    pub(super) overtaken_syncs: u32,
    /// Frames to send.
    pub(super) out: Vec<u8>,
    /// Earlier output, in parts, oldest first. One buffer for all events of a paused client would be copied to grow.
    pub(super) spilled: VecDeque<Vec<u8>>,
    pub(super) spilled_bytes: usize,
    /// Size of the largest reply in `out`.
    pub(super) out_largest: usize,
    /// Set once, when the connection must be closed after its output.
    pub(super) close: Option<CloseReason>,
    /// Whether the connection must be closed at once.
    pub(super) abort: bool,
    /// Output that the driver has, and that the client may not have read yet.
    pub(super) in_flight: usize,
    /// The replies that are built in steps, in order. Only the first makes progress.
    pub(super) listings: VecDeque<Listing>,
    /// When the client last read output, as far as known.
    pub(super) output_read_at: Instant,
    /// Whether the connection is in the queue of those that take turns to send events.
    pub(super) awaits_turn: bool,
    /// Number of events that wait for this turn.
    pub(super) deferred_events: u8,
    /// Since when the throttle has delayed the first request in the buffer.
    pub(super) throttled: Option<Instant>,
    /// Whether the connection is in the queue of the throttle.
    pub(super) in_throttle: bool,
    /// Set while the first request in the buffer waits because of a rate limit.
    pub(super) slowed: Option<Box<Charge>>,
    /// Bytes at the start of the buffer whose pings are answered: see `pings.rs`.
    pub(super) looked_ahead: usize,
    /// When bytes last arrived.
    pub(super) heard: Instant,
    pub(super) lease: Lease,
    pub(super) reconnect: Reconnect,
    /// When the connection was accepted.
    pub(super) accepted: Instant,
    pub(super) counts: CnxnStats,
    /// Whether the connection uses TLS.
    pub(super) secured: bool,
    /// The last limit that a read has exceeded. It is logged only once.
    exceeded: Option<ReadLimit>,
}

/// The figures of a connection in `cons`, since its start or the last `crst`.
#[derive(Clone, Copy, Default, Debug)]
pub struct CnxnStats {
    /// Number of frames received.
    pub received: u64,
    /// Number of frames sent.
    pub sent: u64,
    /// Times from request to reply in ms.
    pub latency: Summary,
    pub last: Option<LastReply>,
}

#[derive(Clone, Copy, Debug)]
pub struct LastReply {
    /// Apache's short name of the request.
    pub op: &'static str,
    /// The xid of the last request with a normal one.
    pub cxid: Option<i32>,
    /// The zxid in the reply's header.
    pub zxid: Zxid,
    pub at: Instant,
    pub latency_ms: u64,
}

impl CnxnStats {
    pub(super) fn answered(&mut self, op: OpCode, xid: i32, zxid: Zxid, since: Instant, now: Instant) {
        let latency_ms = now.since_ms(since);
        let cxid = if xid >= 0 { Some(xid) } else { self.last.and_then(|last| last.cxid) };
        self.latency.add(latency_ms);
        self.last = Some(LastReply { op: op.short_name(), cxid, zxid, at: now, latency_ms });
    }

    pub(super) fn opened(&mut self, zxid: Zxid, now: Instant) {
        self.latency.add(0);
        self.last = Some(LastReply { op: "SESS", cxid: Some(0), zxid, at: now, latency_ms: 0 });
    }
}

/// The state of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    /// No bytes have arrived yet.
    New,
    /// Waiting for the answer to a four-letter word.
    Asked,
    /// The handshake waits for the session. The server reads no further requests.
    Shaking { timeout_ms: i32, read_only: Option<bool> },
    /// Open, with a session.
    Established { session: SessionId, timeout_ms: i32 },
}

/// The progress of a reconnect in an ensemble: see `reconnects.rs`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) enum Reconnect {
    #[default]
    None,
    /// The handshake is on its way to the leader.
    Asked,
    /// The present leader has said that the session exists.
    Valid(SessionId),
    /// The handshake is answered, and requests wait for the fence.
    Fencing,
}

/// An unanswered request.
#[derive(Debug)]
pub(super) enum Pending {
    Write {
        xid: i32,
        op: OpCode,
        /// Size of a large request, otherwise 0. The same below.
        large: u32,
        since: Instant,
        /// Set if the answer is not in Apache's form.
        form: Option<Box<KeeperReplyFormat>>,
        /// Set if a rate limit applies.
        charge: Option<Box<Charge>>,
    },
    /// Waits for earlier writes.
    Read {
        xid: i32,
        op: OpCode,
        body: Bytes,
        ids: Arc<Vec<Id>>,
        large: u32,
        /// Estimated size of the reply.
        reply_bytes: usize,
        since: Instant,
    },
    /// Waits for earlier writes, and for the ordering shard's message that all earlier commits have been sent to this
    /// shard.
    Sync { xid: i32, body: Bytes, synced: bool, large: u32, since: Instant },
    /// Waits for its turn to fail.
    Refused { xid: i32, code: ErrorCode },
    /// An unknown opcode. Waits for its turn, and then ends the connection.
    Unknown { xid: i32, op: i32 },
}

impl Pending {
    /// Whether the request counts in the limit of outstanding requests. Like Apache, excludes special xids.
    pub(super) fn counts(&self) -> bool {
        let (Pending::Write { xid, .. }
        | Pending::Read { xid, .. }
        | Pending::Sync { xid, .. }
        | Pending::Refused { xid, .. }
        | Pending::Unknown { xid, .. }) = self;
        *xid > 0
    }

    /// The size that counts in the limit of large requests.
    pub(super) fn large_bytes(&self) -> usize {
        match self {
            Pending::Write { large, .. } | Pending::Read { large, .. } | Pending::Sync { large, .. } => *large as usize,
            Pending::Refused { .. } | Pending::Unknown { .. } => 0,
        }
    }

    /// Estimated size of the reply, if the request is a read.
    pub(super) fn reply_bytes(&self) -> usize {
        if let Pending::Read { reply_bytes, .. } = self { *reply_bytes } else { 0 }
    }

    /// Whether the request can be answered when it is the first in the queue. `passed` means that later requests are
    /// committed, so that a sync need not wait any more.
    pub(super) fn is_ready(&self, passed: bool) -> bool {
        match self {
            Pending::Write { .. } => false,
            Pending::Read { .. } | Pending::Refused { .. } | Pending::Unknown { .. } => true,
            Pending::Sync { synced, .. } => *synced || passed,
        }
    }
}

/// A connection in the output of `stat` and `cons`.
#[derive(Clone, Debug)]
pub struct CnxnInfo {
    pub peer: SocketAddr,
    /// Number of unanswered requests.
    pub queued: usize,
    pub counts: CnxnStats,
    /// 0 before the handshake.
    pub session: SessionId,
    /// The negotiated timeout. `None` before the handshake.
    pub timeout_ms: Option<i32>,
    /// When the connection was accepted.
    pub accepted: Instant,
    /// When bytes last arrived.
    pub heard: Instant,
    /// Whether the connection waits for the answer to a four-letter word.
    pub asked: bool,
    /// Whether the connection uses TLS.
    pub secured: bool,
    /// Whether a write waits because of a limit of rate.
    pub slowed: bool,
}

impl Cnxn {
    pub(super) fn new(id: CnxnId, peer: SocketAddr, now: Instant) -> Cnxn {
        let ids = Arc::new(vec![Id::new("ip", types::java_address(peer.ip()))]);
        Cnxn {
            id,
            peer,
            phase: Phase::New,
            ids,
            dialect: Dialect::default(),
            sasl: None,
            pending: VecDeque::new(),
            awaited_bytes: 0,
            single_writes: 0,
            is_held_up: false,
            awaits_batch: false,
            must_see: Zxid::ZERO,
            overtaken_syncs: 0,
            out: Vec::new(),
            spilled: VecDeque::new(),
            spilled_bytes: 0,
            out_largest: 0,
            close: None,
            abort: false,
            in_flight: 0,
            listings: VecDeque::new(),
            output_read_at: now,
            awaits_turn: false,
            deferred_events: 0,
            throttled: None,
            in_throttle: false,
            slowed: None,
            looked_ahead: 0,
            heard: now,
            lease: Lease::default(),
            reconnect: Reconnect::None,
            accepted: now,
            counts: CnxnStats::default(),
            secured: false,
            exceeded: None,
        }
    }

    pub(super) fn session(&self) -> Option<SessionId> {
        match self.phase {
            Phase::Established { session, .. } => Some(session),
            _ => None,
        }
    }

    /// The session and the time of its last sign of life, if that was not before `since`.
    pub(super) fn heard_since(&self, since: Instant) -> Option<(SessionId, Instant)> {
        self.session().filter(|_| self.heard >= since).map(|session| (session, self.heard))
    }

    /// The session timeout, or 0 without a session.
    pub(super) fn timeout_ms(&self) -> u64 {
        if let Phase::Established { timeout_ms, .. } = self.phase { timeout_ms.max(0) as u64 } else { 0 }
    }

    #[inline]
    pub(super) fn report_limit(&mut self, exceeded: Option<ReadLimit>) {
        if let Some(limit) = exceeded
            && self.exceeded.replace(limit) != exceeded
        {
            tracing::warn!("Refused a multiRead of {}: {limit}", self.peer);
        }
    }

    /// Only the first reason counts.
    pub(super) fn close(&mut self, reason: CloseReason) {
        self.close.get_or_insert(reason);
    }

    /// Closes the connection even if the client does not read its output.
    pub(super) fn abort(&mut self, reason: CloseReason) {
        self.close(reason);
        self.abort = true;
    }

    /// Whether a reply is being built in steps that must still be sent. Nothing after it is sent.
    pub(super) fn is_listing(&self) -> bool {
        !self.listings.is_empty() && !self.abort
    }

    /// Number of bytes that the client has not read.
    pub(super) fn unsent(&self) -> usize {
        self.queued() + self.in_flight
    }

    /// Number of bytes that the driver has not taken.
    pub(super) fn queued(&self) -> usize {
        self.spilled_bytes + self.out.len()
    }

    pub(super) fn put_frame(&mut self, encode: impl FnOnce(&mut Vec<u8>)) {
        let start = frame::begin(&mut self.out);
        encode(&mut self.out);
        frame::end(&mut self.out, start);
    }

    pub(super) fn info(&self) -> CnxnInfo {
        CnxnInfo {
            peer: self.peer,
            queued: self.pending.len(),
            counts: self.counts,
            session: self.session().unwrap_or_default(),
            timeout_ms: match self.phase {
                Phase::Established { timeout_ms, .. } => Some(timeout_ms),
                _ => None,
            },
            accepted: self.accepted,
            heard: self.heard,
            asked: self.phase == Phase::Asked,
            secured: self.secured,
            slowed: self.slowed.is_some(),
        }
    }
}

/// The lease of one connection. Invariant: `confirmed <= requested <= heard`.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Lease {
    /// The last touch that a grant covers. At first the handshake, whose commit proves as much as a grant.
    pub(super) confirmed: Instant,
    /// The last touch that a request covers.
    pub(super) requested: Instant,
    /// The timeout in ms that the session was opened with, if it is shorter than that of this connection. A new leader
    /// knows only this one.
    pub(super) first_timeout_ms: Option<u32>,
    /// The session has moved to another server, so no grant renews this lease.
    pub(super) is_last: bool,
}

impl Lease {
    /// The lease of a connection whose handshake goes to the leader after `now`.
    pub(super) fn starting(now: Instant) -> Lease {
        Lease { confirmed: now, requested: now, ..Lease::default() }
    }
}
