//! A load thread with its connections, which answers each reply with the next request.
//!
//! A wake-up of a connection costs one `read`, one pass over the replies in place, and one `write` of as many requests
//! as were answered. The clock is read once for all of this.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use hdrhistogram::Histogram;
use mio::{Events, Interest, Poll, Token};

use crate::clock::{MS_NS, SECOND_NS, Ticker, now_ns};
use crate::connection::{Connection, Disconnect};
use crate::dial::{Server, Session};
use crate::faults::Faults;
use crate::link::Dialled;
use crate::recorder::{Recorder, Wire, latency_histogram};
use crate::request::{Kind, ParentContext, Payloads, Template, reply_bytes_max};
use crate::schedule::Schedule;

/// Size of the buffer for replies: more than 32 connections with 16 outstanding gets of 1 KB need.
const READ_BYTES: usize = 256 << 10;
/// The poll reports both readiness for reading and writing.
const INTEREST: Interest = Interest::READABLE.add(Interest::WRITABLE);
/// Time between two checks for pings and stalls, and the longest sleep.
const SWEEP_NS: u64 = 100 * MS_NS;
/// The same while connections are being dialled.
const SWEEP_NS_DIALLING: u64 = 5 * MS_NS;
/// Time limit for the last answers of a phase.
const DRAIN_NS_MAX: u64 = 30 * SECOND_NS;
/// Most unanswered requests of an open loop in one thread. At the limit, the schedule stays as it is: later requests
/// are sent late, their latencies count from when they were due, and the report mentions them.
const BACKLOG_MAX: usize = 100_000;
/// The same limit in bytes, for large payloads.
const BACKLOG_BYTES_MAX: usize = 256 << 20;

/// How requests are timed.
pub enum Pacing {
    /// Always this number of unanswered requests per connection.
    Closed { outstanding: usize },
    /// At their due times, whatever the server does.
    Open(Schedule),
}

/// How well an open loop kept its schedule.
#[derive(Clone, Copy, Default, Debug)]
pub struct Backlog {
    /// Greatest number of unanswered requests.
    pub peak: usize,
    pub limit: usize,
    /// Requests that were sent late because of the limit.
    pub held_back: u64,
    /// Requests that were due and never sent, because the phase ended.
    pub never_sent: u64,
}

/// The connections and the memory of a thread.
pub struct Worker {
    poll: Poll,
    ticker: Ticker,
    /// In the order in which they were opened.
    pub connections: Vec<Connection>,
    payloads: Payloads,
    reply_bytes_max: usize,
    request_bytes_max: usize,
    root: String,
    multi_parts: u32,
    /// Whether each request is written at once, without waiting for others that are ready.
    pub is_unbatched: bool,
    /// See [`ParentContext::has_acl`].
    pub has_acl: bool,
    /// Replies are read into this buffer and checked in place.
    inbox: Vec<u8>,
    /// Memory for requests, lent to the current connection.
    spare: Vec<u8>,
    wire: Wire,
    /// Number of unanswered requests over all connections.
    outstanding: usize,
    /// Number of connections with remaining requests in this phase.
    busy: usize,
    /// Number of connections to restore.
    down: usize,
    /// The faults since they were last taken.
    pub faults: Faults,
    /// The reconnections since they were last taken.
    pub recovery: Recovery,
}

/// The effects of lost connections.
#[derive(Clone, Debug)]
pub struct Recovery {
    /// Number of restored connections.
    pub reconnects: u64,
    /// Number of sessions that had expired.
    pub expired: u64,
    /// Number of requests that were sent again, because they had no answer.
    pub repeated: u64,
    /// From the loss of each connection to the first answer on the new one.
    pub outage: Histogram<u64>,
}

impl Default for Recovery {
    fn default() -> Recovery {
        Recovery { reconnects: 0, expired: 0, repeated: 0, outage: latency_histogram() }
    }
}

impl Recovery {
    /// Adds the figures of another thread.
    pub fn add(&mut self, other: &Recovery) {
        self.reconnects += other.reconnects;
        self.expired += other.expired;
        self.repeated += other.repeated;
        self.outage += &other.outage;
    }
}

impl Worker {
    /// The part of a thread in the load on the subtree at `root`.
    pub fn new(
        servers: &Arc<[Server]>,
        sessions: Vec<Session>,
        root: &str,
        payload_bytes: usize,
        multi_parts: u32,
    ) -> io::Result<Worker> {
        let poll = Poll::new()?;
        let ticker = Ticker::new(&poll)?;
        let mut connections = Vec::with_capacity(sessions.len());
        for (i, session) in sessions.into_iter().enumerate() {
            let mut connection = Connection::new(servers, session, now_ns())?;
            poll.registry().register(connection.stream.tcp_mut(), Token(i), INTEREST)?;
            connections.push(connection);
        }
        let below = ParentContext { root, parent: 0, payload_bytes, multi_parts, has_acl: false };
        let reply_bytes_max = reply_bytes_max(below);
        let request_bytes = [Kind::Create, Kind::Multi].map(|kind| Template::new(kind, below).request_bytes());
        Ok(Worker {
            poll,
            ticker,
            connections,
            payloads: Payloads::new(payload_bytes),
            reply_bytes_max,
            request_bytes_max: request_bytes[0].max(request_bytes[1]),
            root: root.to_owned(),
            multi_parts,
            is_unbatched: false,
            has_acl: false,
            inbox: vec![0; READ_BYTES.max(2 * reply_bytes_max)],
            spare: Vec::with_capacity(READ_BYTES),
            wire: Wire::default(),
            outstanding: 0,
            busy: 0,
            down: 0,
            faults: Faults::default(),
            recovery: Recovery::default(),
        })
    }

    /// Assigns a connection its work for the next phase.
    pub fn assign(&mut self, connection: usize, lane: crate::connection::Lane) {
        let (payload_bytes, multi_parts, has_acl) = (self.payloads.size_bytes(), self.multi_parts, self.has_acl);
        let below = ParentContext { root: &self.root, parent: lane.parent, payload_bytes, multi_parts, has_acl };
        self.connections[connection].assign(lane, below);
    }

    /// Works until the end of the recorder's window or until all work is done, and waits for the answers.
    pub fn run(&mut self, mut pacing: Pacing, recorder: &mut Recorder) -> io::Result<Backlog> {
        let mut events = Events::with_capacity(1024);
        let backlog_limit = BACKLOG_MAX.min(BACKLOG_BYTES_MAX / self.request_bytes_max).max(1);
        let mut open =
            OpenLoop { turn: 0, held_until_ns: 0, backlog: Backlog { limit: backlog_limit, ..Backlog::default() } };
        let mut drain_until_ns = None;
        self.busy = self.connections.iter().filter(|connection| connection.lane().operations > 0).count();
        let mut sweep_ns = now_ns() + SWEEP_NS;
        match &pacing {
            Pacing::Closed { outstanding } => self.fill(*outstanding),
            Pacing::Open(schedule) => self.start_ticks(schedule)?,
        }
        loop {
            let now = now_ns();
            let end_ns = recorder.tick(now, self.wire);
            let is_sweep = now >= sweep_ns;
            if is_sweep {
                self.sweep(now);
                sweep_ns = now + if self.down > 0 { SWEEP_NS_DIALLING } else { SWEEP_NS };
            }
            if drain_until_ns.is_none() {
                if let Pacing::Open(schedule) = &mut pacing {
                    self.send_due(schedule, now, end_ns, &mut open, recorder);
                    if is_sweep {
                        // The interval is rounded up, so ticks fall behind the schedule over time.
                        self.start_ticks(schedule)?;
                    }
                }
                if now >= end_ns || self.busy == 0 {
                    drain_until_ns = Some(now + DRAIN_NS_MAX);
                    if let Pacing::Open(schedule) = &pacing {
                        self.ticker.stop()?;
                        if now >= end_ns {
                            open.backlog.never_sent = schedule.left_before(end_ns);
                        }
                    }
                }
            }
            if let Some(limit_ns) = drain_until_ns
                && (self.outstanding == 0 || now >= limit_ns)
            {
                break;
            }
            let wake_ns = if drain_until_ns.is_none() { sweep_ns.min(end_ns) } else { sweep_ns };
            match self.poll.poll(&mut events, Some(Duration::from_nanos(wake_ns.saturating_sub(now)))) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                other => other?,
            }
            let refill = drain_until_ns.is_none() && matches!(pacing, Pacing::Closed { .. });
            for event in &events {
                match event.token() {
                    Ticker::TOKEN => self.ticker.acknowledge()?,
                    Token(i) => self.serve(i, event.is_writable(), refill.then_some(end_ns), recorder),
                }
            }
            if self.down > 0 {
                sweep_ns = sweep_ns.min(now_ns() + SWEEP_NS_DIALLING);
            }
        }
        recorder.finish(self.wire);
        self.abandon();
        Ok(open.backlog)
    }

    /// From now on, the timer ticks whenever a request is due.
    fn start_ticks(&self, schedule: &Schedule) -> io::Result<()> {
        self.ticker.start(schedule.next_due_ns(), schedule.interval_ns().max(Ticker::NS_MIN))
    }

    /// Sends the first requests of a closed loop.
    fn fill(&mut self, outstanding: usize) {
        for i in 0..self.connections.len() {
            let now = now_ns();
            self.issue(i, outstanding, now);
            self.flush(i, now);
        }
    }

    /// Handles an event of one connection. Until `refill_until_ns`, a closed loop makes a new request for each reply.
    fn serve(&mut self, i: usize, is_writable: bool, refill_until_ns: Option<u64>, recorder: &mut Recorder) {
        if !self.connections[i].link.is_up() {
            return self.dial_on(i);
        }
        let mut now = 0;
        loop {
            let connection = &mut self.connections[i];
            let (received, filled) = match connection.read(&mut self.inbox) {
                Ok(read) => read,
                Err(ended) => return self.end(i, ended),
            };
            if received == 0 {
                break;
            }
            now = now_ns();
            self.wire.received_bytes += received as u64;
            let before = connection.outstanding();
            let result = connection.on_bytes(
                &self.inbox[..filled],
                now,
                &self.payloads,
                self.reply_bytes_max,
                &mut self.faults,
                |kind, due_ns| recorder.complete(kind, due_ns, now),
            );
            let answered = before - connection.outstanding();
            self.outstanding -= answered;
            if answered > 0 {
                recorder.batch(answered, now);
                if let Some(lost_ns) = connection.link.answered() {
                    self.recovery.outage.saturating_record(now.saturating_sub(lost_ns));
                }
            }
            if let Err(ended) = result {
                return self.end(i, ended);
            }
            if refill_until_ns.is_some_and(|until_ns| now < until_ns) {
                self.issue(i, answered, now);
            }
            // An unbatched write may have lost the connection.
            if filled < self.inbox.len() || !self.connections[i].link.is_up() {
                break;
            }
        }
        if now != 0 || is_writable {
            self.flush(i, if now != 0 { now } else { now_ns() });
        }
    }

    /// Makes up to `requests` requests on a connection. They are due now.
    fn issue(&mut self, i: usize, requests: usize, now: u64) {
        for _ in 0..requests {
            if !self.issue_one(i, now, now) {
                break;
            }
        }
    }

    /// Makes one request on a connection. False if it has no work left.
    fn issue_one(&mut self, i: usize, due_ns: u64, now: u64) -> bool {
        let connection = &mut self.connections[i];
        if connection.lane().operations == 0 {
            return false;
        }
        connection.lend(&mut self.spare);
        connection.issue(due_ns, now, &self.payloads);
        self.outstanding += 1;
        self.busy -= usize::from(connection.lane().operations == 0);
        if self.is_unbatched {
            self.flush(i, now);
        }
        true
    }

    /// Makes and writes the requests that are due by `now` and before `end_ns`, on the connections in turn.
    fn send_due(
        &mut self,
        schedule: &mut Schedule,
        now: u64,
        end_ns: u64,
        open: &mut OpenLoop,
        recorder: &mut Recorder,
    ) {
        let connections = self.connections.len();
        // Each connection with new requests is written to once at the end.
        let first = open.turn;
        let mut turns = 0;
        while self.busy > 0 {
            let due_ns = schedule.next_due_ns();
            if due_ns > now || due_ns >= end_ns {
                break;
            }
            if self.outstanding >= open.backlog.limit {
                open.held_until_ns = now;
                break;
            }
            if self.issue_one(open.turn, due_ns, now) {
                open.backlog.held_back += u64::from(due_ns <= open.held_until_ns);
                recorder.sent(due_ns, now);
                schedule.advance();
            }
            turns += 1;
            open.turn = (open.turn + 1) % connections;
        }
        for turn in 0..turns.min(connections) {
            self.flush((first + turn) % connections, now);
        }
        open.backlog.peak = open.backlog.peak.max(self.outstanding);
    }

    fn flush(&mut self, i: usize, now: u64) {
        let connection = &mut self.connections[i];
        if !connection.link.is_up() {
            return;
        }
        match connection.flush(now, &mut self.spare) {
            Ok(written) => self.wire.sent_bytes += written,
            Err(ended) => self.end(i, ended),
        }
    }

    /// Sends pings for quiet sessions, ends connections with a silent server, and dials lost ones again.
    fn sweep(&mut self, now: u64) {
        for i in 0..self.connections.len() {
            let connection = &mut self.connections[i];
            if connection.link.is_up() {
                if let Err(ended) = connection.check_progress(now) {
                    self.end(i, ended);
                } else if connection.ping_if_due(now) {
                    self.flush(i, now);
                }
            } else if connection.link.is_hopeless(now) {
                self.give_up(i);
            } else if connection.link.is_dial_late(now) {
                self.lose(i, now);
            } else {
                self.dial(i, now);
            }
        }
    }

    /// Handles the end of a connection. After closeSession it is expected. Otherwise, the connection is restored.
    fn end(&mut self, i: usize, ended: Disconnect) {
        let connection = &mut self.connections[i];
        if connection.is_closing() {
            if !matches!(ended, Disconnect::ByServer | Disconnect::Socket(_)) {
                self.faults.lost(|| format!("{}: {ended}", connection.link.server()));
            }
            return self.give_up(i);
        }
        self.faults.lost(|| format!("{}: {ended}", connection.link.server()));
        self.down += 1;
        let now = now_ns();
        self.lose(i, now);
        self.dial(i, now);
    }

    /// Handles a lost connection or a failed dial.
    fn lose(&mut self, i: usize, now: u64) {
        let connection = &mut self.connections[i];
        // It may be deregistered already.
        let _ = self.poll.registry().deregister(connection.stream.tcp_mut());
        connection.lose(now);
    }

    /// Begins a dial if it is due.
    fn dial(&mut self, i: usize, now: u64) {
        let connection = &mut self.connections[i];
        let Some(dialled) = connection.link.dial_if_due(now) else { return };
        let registered = dialled.and_then(|stream| {
            connection.stream = stream;
            self.poll.registry().register(connection.stream.tcp_mut(), Token(i), INTEREST)
        });
        if registered.is_err() {
            self.lose(i, now);
        }
    }

    /// Continues a dial.
    fn dial_on(&mut self, i: usize) {
        let now = now_ns();
        match self.connections[i].on_dial_ready(now, &self.payloads) {
            Ok((Dialled::NotYet, _)) => {}
            Ok((Dialled::Expired, _)) => {
                self.recovery.expired += 1;
                self.lose(i, now);
            }
            Ok((Dialled::Resumed, repeated)) => {
                self.down -= 1;
                self.recovery.reconnects += 1;
                self.recovery.repeated += repeated as u64;
                self.flush(i, now);
            }
            Err(_) => self.lose(i, now),
        }
    }

    /// Stops using a connection for good.
    fn give_up(&mut self, i: usize) {
        let connection = &mut self.connections[i];
        if connection.link.is_over() {
            return;
        }
        self.down -= usize::from(!connection.link.is_up());
        self.busy -= usize::from(connection.lane().operations > 0);
        let unanswered = if connection.is_closing() { 0 } else { connection.outstanding() };
        self.outstanding -= connection.outstanding();
        self.faults.unanswered += unanswered as u64;
        connection.give_up();
        // It may be deregistered already.
        let _ = self.poll.registry().deregister(connection.stream.tcp_mut());
    }

    /// Gives up connections that still wait for answers at the end.
    fn abandon(&mut self) {
        for i in 0..self.connections.len() {
            let connection = &self.connections[i];
            if connection.outstanding() > 0 {
                let ended = Disconnect::Undrained(DRAIN_NS_MAX / MS_NS);
                self.faults.lost(|| format!("{}: {ended}", connection.link.server()));
                self.give_up(i);
            }
        }
    }
}

/// The state of an open loop.
struct OpenLoop {
    /// The connection whose turn it is.
    turn: usize,
    /// Requests due up to this time were held back by the limit.
    held_until_ns: u64,
    backlog: Backlog,
}
