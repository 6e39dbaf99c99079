//! A connection with its session during the load: its work, its pending requests, and its bytes.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::sync::Arc;

use ringkeeper_core::proto::ErrorCode;
use ringkeeper_core::proto::client::{RequestHeader, XID_NOTIFICATION, XID_PING};
use ringkeeper_core::proto::op::OpCode;
use ringkeeper_core::types::Zxid;

use crate::dial::{Server, Session, Stream};
use crate::faults::Faults;
use crate::link::{Dialled, Link};
use crate::options::Spread;
use crate::request::{Kind, ParentContext, Payloads, RepliedRequest, Template, Versions};

const REPLY_HEADER_BYTES: usize = 16;

/// The work of a connection in a phase: operations on the children of one parent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Lane {
    pub parent: u32,
    pub mix: Mix,
    /// The first sequence number.
    pub first: u32,
    /// Sequence numbers go from 0 up to this and then start again. `None` if they only grow.
    pub around: Option<u32>,
    /// How often each sequence number below `around` is used.
    pub spread: Spread,
    /// Whether no other connection writes these children.
    pub is_exclusive: bool,
    /// Number of operations. `u64::MAX` means until the phase ends.
    pub operations: u64,
}

/// The types of the operations.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mix {
    /// All of one kind.
    Only(Kind),
    /// This percentage of gets. The others are sets.
    Reads(u32),
}

impl Lane {
    /// No operations.
    pub fn idle() -> Lane {
        Lane::growing(0, Kind::Sync, 0, 0)
    }

    /// `operations` operations of one kind, each on the next child.
    pub fn growing(parent: u32, kind: Kind, first: u32, operations: u64) -> Lane {
        let (mix, spread) = (Mix::Only(kind), Spread::Turns);
        Lane { parent, mix, first, around: None, spread, is_exclusive: false, operations }
    }
}

/// A fast random number generator (xorshift).
struct Random(u32);

impl Random {
    fn next(&mut self) -> u32 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 17;
        self.0 ^= self.0 << 5;
        self.0
    }

    /// A random number below `limit`.
    fn pick(&mut self, spread: Spread, limit: u32) -> u32 {
        let share = f64::from(self.next()) / (f64::from(u32::MAX) + 1.0);
        let picked = match spread {
            // The density of limit^x falls like 1/x.
            Spread::Skewed => f64::from(limit).powf(share) - 1.0,
            Spread::Even | Spread::Turns => f64::from(limit) * share,
        };
        (picked as u32).min(limit - 1)
    }
}

/// A request that was written, or waits for that.
struct Pending {
    /// When the request was due. In a closed loop, when it was made.
    due_ns: u64,
    sequence: u32,
    kind: Kind,
    /// Whether the request was also sent on a lost connection, so that it may have been executed already.
    is_repeated: bool,
}

#[derive(Debug)]
pub enum Disconnect {
    ByServer,
    Socket(io::Error),
    /// The server sent an invalid reply, so no later byte can be trusted.
    Garbled(String),
    /// Requests were pending, but the server sent nothing for this many milliseconds.
    Stalled(u64),
    /// This many milliseconds after the end of the phase, there were still requests without an answer.
    Undrained(u64),
}

impl std::fmt::Display for Disconnect {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Disconnect::ByServer => write!(f, "closed by the server"),
            Disconnect::Socket(error) => write!(f, "{error}"),
            Disconnect::Garbled(what) => write!(f, "garbled: {what}"),
            Disconnect::Stalled(ms) => write!(f, "requests are pending, but the server sent nothing for {ms} ms"),
            Disconnect::Undrained(ms) => write!(f, "requests without an answer {ms} ms after the end of the load"),
        }
    }
}

pub struct Connection {
    /// Registered with the worker's poll while it is in use.
    pub stream: Stream,
    /// The server and the session.
    pub link: Link,
    /// In the order of [`REQUESTS`].
    templates: Vec<Template>,
    lane: Lane,
    next_sequence: u32,
    /// Only for the mix and the spread. Never 0.
    random: Random,
    /// The versions of children that only this connection writes.
    versions: Versions,
    next_xid: i32,
    /// The expected xid of the next reply.
    awaited_xid: i32,
    pending: VecDeque<Pending>,
    pings: u32,
    /// Requests that are not written yet, from `unsent_at` on. The worker lends the memory while there are any.
    unsent: Vec<u8>,
    unsent_at: usize,
    /// The beginning of an incomplete reply.
    partial: Vec<u8>,
    /// The zxid of the last reply without an error. Must not decrease.
    zxid: i64,
    /// When bytes were last written. A quiet connection needs pings.
    sent_ns: u64,
    /// When bytes were last received, or when the first request after a quiet time was made.
    heard_ns: u64,
}

impl Connection {
    /// `session` gets a connection of its own.
    pub fn new(servers: &Arc<[Server]>, session: Session, now_ns: u64) -> io::Result<Connection> {
        Ok(Connection {
            link: Link::new(Arc::clone(servers), &session),
            stream: session.into_stream()?,
            templates: Vec::new(),
            lane: Lane::idle(),
            next_sequence: 0,
            random: Random(1),
            versions: Versions::default(),
            next_xid: 1,
            awaited_xid: 1,
            pending: VecDeque::new(),
            pings: 0,
            unsent: Vec::new(),
            unsent_at: 0,
            partial: Vec::new(),
            zxid: 0,
            sent_ns: now_ns,
            heard_ns: now_ns,
        })
    }

    /// Assigns work. Panics if earlier requests are unanswered.
    pub fn assign(&mut self, lane: Lane, below: ParentContext<'_>) {
        assert!(self.pending.is_empty(), "a lane is changed under {} requests", self.pending.len());
        self.templates = REQUESTS.map(|kind| Template::new(kind, below)).into();
        self.next_sequence = lane.first;
        self.random = Random(lane.parent.wrapping_mul(0x9e37_79b9) | 1);
        // During a sweep, the children and their known versions stay, even over a step without work.
        if lane.is_exclusive && self.versions.is_empty() {
            self.versions = Versions::new(lane.around.unwrap_or(0));
        }
        self.lane = lane;
    }

    /// The remaining work.
    pub fn lane(&self) -> &Lane {
        &self.lane
    }

    /// The sequence number of the next request.
    pub fn next_sequence(&self) -> u32 {
        self.next_sequence
    }

    /// Number of unanswered requests.
    pub fn outstanding(&self) -> usize {
        self.pending.len()
    }

    /// Makes the next request of the lane, which must not be finished. [`Connection::flush`] sends it.
    pub fn issue(&mut self, due_ns: u64, now_ns: u64, payloads: &Payloads) {
        assert!(self.lane.operations > 0, "a request beyond the end of the lane");
        if self.lane.operations != u64::MAX {
            self.lane.operations -= 1;
        }
        let kind = match self.lane.mix {
            Mix::Only(kind) => kind,
            Mix::Reads(percent) => {
                if self.random.next() % 100 < percent {
                    Kind::Get
                } else {
                    Kind::Set
                }
            }
        };
        let around = self.lane.around;
        let sequence = match (self.lane.spread, around) {
            (Spread::Turns, _) | (_, None) => {
                let sequence = self.next_sequence;
                self.next_sequence += if kind == Kind::Multi { self.templates[place(kind)].parts() } else { 1 };
                if let Some(around) = around
                    && self.next_sequence >= around
                {
                    self.next_sequence -= around;
                }
                sequence
            }
            (spread, Some(around)) => self.random.pick(spread, around),
        };
        if self.pending.is_empty() {
            self.heard_ns = now_ns;
        }
        if self.link.is_up() {
            self.templates[place(kind)].append(&mut self.unsent, self.next_xid, sequence, around, payloads);
            self.next_xid = xid_after(self.next_xid);
        }
        self.pending.push_back(Pending { due_ns, sequence, kind, is_repeated: false });
    }

    /// Handles a lost connection or a failed dial.
    pub fn lose(&mut self, now_ns: u64) {
        self.link.lose(now_ns);
        self.partial.clear();
        self.unsent = Vec::new();
        self.unsent_at = 0;
    }

    /// Continues a dial. Once there is a session again, prepares all unanswered requests for sending again, in order
    /// and with their due times, and returns their number.
    pub fn on_dial_ready(&mut self, now_ns: u64, payloads: &Payloads) -> io::Result<(Dialled, usize)> {
        let dialled = self.link.on_ready(&mut self.stream, Zxid(self.zxid))?;
        let mut repeated = 0;
        if dialled == Dialled::Resumed {
            self.awaited_xid = self.next_xid;
            (self.pings, self.sent_ns, self.heard_ns) = (0, now_ns, now_ns);
            for pending in &mut self.pending {
                pending.is_repeated = true;
                let template = &mut self.templates[place(pending.kind)];
                template.append(&mut self.unsent, self.next_xid, pending.sequence, self.lane.around, payloads);
                self.next_xid = xid_after(self.next_xid);
                self.versions.allow_more();
                repeated += 1;
            }
            if repeated == 0 {
                // Nothing is pending, so there will be no answer that ends the outage.
                self.link.answered();
            }
        }
        Ok((dialled, repeated))
    }

    /// Lends memory for requests, unless some is in use.
    pub fn lend(&mut self, spare: &mut Vec<u8>) {
        if self.unsent.is_empty() && self.unsent.capacity() < spare.capacity() {
            std::mem::swap(&mut self.unsent, spare);
        }
    }

    /// Writes as much as the socket accepts. Returns the number of bytes, and returns lent memory after the last byte.
    pub fn flush(&mut self, now_ns: u64, spare: &mut Vec<u8>) -> Result<u64, Disconnect> {
        let mut written = 0;
        while self.unsent_at < self.unsent.len() {
            match self.stream.write(&self.unsent[self.unsent_at..]) {
                Ok(0) => return Err(Disconnect::ByServer),
                Ok(n) => {
                    self.unsent_at += n;
                    written += n as u64;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(Disconnect::Socket(error)),
            }
        }
        if written > 0 {
            self.sent_ns = now_ns;
        }
        if self.unsent_at == self.unsent.len() {
            self.unsent.clear();
            self.unsent_at = 0;
            if spare.capacity() < self.unsent.capacity() {
                std::mem::swap(&mut self.unsent, spare);
            }
        }
        Ok(written)
    }

    /// Reads into `buffer`, after the incomplete reply from the last time. Returns the number of bytes read, and the
    /// total in the buffer. If the buffer is full, the socket may have more.
    pub fn read(&mut self, buffer: &mut [u8]) -> Result<(usize, usize), Disconnect> {
        let kept = self.partial.len();
        buffer[..kept].copy_from_slice(&self.partial);
        let mut filled = kept;
        loop {
            match self.stream.read(&mut buffer[filled..]) {
                Ok(0) if filled == kept => return Err(Disconnect::ByServer),
                Ok(n) => {
                    filled += n;
                    // One read empties a plain socket, while TLS returns record after record.
                    if n == 0 || filled == buffer.len() || matches!(self.stream, Stream::Plain(_)) {
                        break;
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(Disconnect::Socket(error)),
            }
        }
        if filled > kept {
            self.partial.clear();
        }
        Ok((filled - kept, filled))
    }

    /// Checks the replies in `bytes`, which were received at `now_ns`, and passes each to `done` with its due time.
    /// Keeps an incomplete reply at the end for the next [`Connection::read`].
    pub fn on_bytes(
        &mut self,
        bytes: &[u8],
        now_ns: u64,
        payloads: &Payloads,
        reply_bytes_max: usize,
        faults: &mut Faults,
        mut done: impl FnMut(Kind, u64),
    ) -> Result<(), Disconnect> {
        self.heard_ns = now_ns;
        let mut bytes = bytes;
        while let Some((head, rest)) = bytes.split_first_chunk::<4>() {
            let len = i32::from_be_bytes(*head);
            if len < REPLY_HEADER_BYTES as i32 || len as usize > REPLY_HEADER_BYTES + reply_bytes_max {
                return Err(Disconnect::Garbled(format!("a reply of {len} bytes")));
            }
            let Some((reply, next)) = rest.split_at_checked(len as usize) else { break };
            self.on_reply(reply, payloads, faults, &mut done)?;
            bytes = next;
        }
        self.partial.extend_from_slice(bytes);
        Ok(())
    }

    fn on_reply(
        &mut self,
        reply: &[u8],
        payloads: &Payloads,
        faults: &mut Faults,
        done: &mut impl FnMut(Kind, u64),
    ) -> Result<(), Disconnect> {
        let (header, body) = reply.split_at(REPLY_HEADER_BYTES);
        let int = |at: usize| i32::from_be_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
        let (xid, err) = (int(0), int(12));
        let zxid = i64::from(int(4)) << 32 | i64::from(int(8) as u32);
        if xid == XID_PING && self.pings > 0 {
            self.pings -= 1;
            return Ok(());
        }
        if xid == XID_NOTIFICATION {
            return Err(Disconnect::Garbled("a watch event without a watch".to_owned()));
        }
        if xid != self.awaited_xid {
            return Err(Disconnect::Garbled(format!("a reply with xid {xid} instead of {}", self.awaited_xid)));
        }
        let Some(pending) = self.pending.pop_front() else {
            return Err(Disconnect::Garbled(format!("a reply with xid {xid} without a request")));
        };
        self.awaited_xid = xid_after(xid);
        let is_done_before =
            pending.is_repeated && matches!((pending.kind, err), (Kind::Create, NODE_EXISTS) | (Kind::Delete, NO_NODE));
        if err != 0 && !is_done_before {
            faults.refused(pending.kind, err);
            done(pending.kind, pending.due_ns);
            return Ok(());
        }
        if zxid < self.zxid {
            faults.wrong(|| format!("{}: zxid 0x{zxid:x} after 0x{:x}", self.link.server(), self.zxid));
        }
        self.zxid = zxid;
        let template = &self.templates[place(pending.kind)];
        let asked = RepliedRequest { sequence: pending.sequence, around: self.lane.around, zxid };
        if !is_done_before && let Err(what) = template.check(body, asked, payloads, &mut self.versions) {
            faults.wrong(|| {
                let (kind, parent, sequence) = (pending.kind.name(), self.lane.parent, pending.sequence);
                format!("{}: {kind} of p{parent:05}/n{sequence:010}: {what}", self.link.server())
            });
        }
        done(pending.kind, pending.due_ns);
        Ok(())
    }

    /// Makes a ping if the connection was quiet for too long. Returns whether it must be flushed.
    pub fn ping_if_due(&mut self, now_ns: u64) -> bool {
        let due = now_ns.saturating_sub(self.sent_ns) > self.link.timeout_ms() * crate::clock::MS_NS / 3;
        if due && self.unsent.is_empty() {
            self.pings += 1;
            let mut ping = Vec::with_capacity(4 + RequestHeader::LEN);
            for field in [RequestHeader::LEN as i32, XID_PING, OpCode::Ping as i32] {
                ping.extend_from_slice(&field.to_be_bytes());
            }
            self.unsent.extend_from_slice(&ping);
        }
        due
    }

    /// Errors if requests are pending, and the server has sent nothing for two thirds of the session timeout. Real
    /// clients give up such a connection too.
    pub fn check_progress(&self, now_ns: u64) -> Result<(), Disconnect> {
        let quiet_ms = now_ns.saturating_sub(self.heard_ns) / crate::clock::MS_NS;
        if !self.pending.is_empty() && quiet_ms > self.link.timeout_ms() * 2 / 3 {
            Err(Disconnect::Stalled(quiet_ms))
        } else {
            Ok(())
        }
    }

    /// Ends the connection for good, and drops its pending requests.
    pub fn give_up(&mut self) {
        self.link.give_up();
        self.versions.allow_more();
        self.pending.clear();
        self.unsent = Vec::new();
        self.unsent_at = 0;
        self.lane.operations = 0;
    }

    /// Whether only the reply to closeSession is missing, so that the server may close the connection.
    pub fn is_closing(&self) -> bool {
        self.lane.mix == Mix::Only(Kind::Close)
    }
}

const NODE_EXISTS: i32 = ErrorCode::NodeExists as i32;
const NO_NODE: i32 = ErrorCode::NoNode as i32;

/// The requests that a lane can make.
const REQUESTS: [Kind; 7] = [Kind::Set, Kind::Create, Kind::Get, Kind::Delete, Kind::Multi, Kind::Close, Kind::Sync];

/// The index of its template.
fn place(kind: Kind) -> usize {
    match kind {
        Kind::Close => 5,
        Kind::Sync => 6,
        // The first kinds have the same order in both lists.
        kind => kind as usize,
    }
}

/// Stays positive, because other xids have special meanings.
fn xid_after(xid: i32) -> i32 {
    if xid == i32::MAX { 1 } else { xid + 1 }
}
