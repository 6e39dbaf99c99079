//! The event loop of every load: it dials, writes, reads, pairs replies with requests, and sends pings.
//!
//! A [`Workload`] makes the requests and checks the replies. A wake-up of a connection costs one `read`, one pass over
//! the replies in place, and one `write` of the requests that they have caused. The clock is read once for all of this.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use std::{io, mem};

use mio::{Events, Interest, Poll, Token};
use ringkeeper_core::jute::Reader;
use ringkeeper_core::proto::client::{ReplyHeader, XID_NOTIFICATION};

use crate::clock::{MS_NS, SECOND_NS, Timer, now_ns};
use crate::connection::{Connection, Disconnect, each_frame};
use crate::dial::{Server, Session, Stream};
use crate::faults::{Faults, Lost};
use crate::link::{Dialled, Link};
use crate::recorder::{Recorder, Wire};
use crate::request::Kind;

/// Size of the buffer for replies: more than 32 connections with 16 outstanding gets of 1 KB need.
const READ_BYTES: usize = 256 << 10;
/// The default of [`EventLoop::reply_bytes_max`].
const REPLY_BYTES_MAX: usize = 2 << 20;
/// Most ready connections in one turn. The others are served in the next.
const EVENTS_MAX: usize = 1024;
/// Time between two checks for pings and time limits, and the longest sleep.
const SWEEP_NS: u64 = 100 * MS_NS;
/// The same while connections are being dialled.
const SWEEP_NS_DIALLING: u64 = 5 * MS_NS;
/// By default, a load fails if all its operations wait for this long.
const STALL_NS_MAX: u64 = 30 * SECOND_NS;

/// What an input has completed, if anything, and when that was due. The loop records its latency.
pub type Completed = Option<(Kind, u64)>;

/// One kind of load. `R` is what it remembers of a request, and `i` is the index of a connection.
pub trait Workload<R> {
    fn on_reply(&mut self, io: &mut EventLoop<R>, i: usize, request: R, header: ReplyHeader, body: &[u8]) -> Completed;

    /// Handles the event of a watch.
    fn on_event(&mut self, _: &mut EventLoop<R>, _i: usize, _kind: i32, _path: &str) -> Result<Completed, Disconnect> {
        Err(Disconnect::Garbled("a watch event without a watch".to_owned()))
    }

    /// Handles the end of a connection. It must redial, hang up, or end the load with an error.
    fn on_lost(&mut self, io: &mut EventLoop<R>, i: usize, why: Disconnect) -> Result<(), Lost> {
        Err(Lost(format!("{}: {why}", io.connections[i].link.server())))
    }

    /// Handles the answer to a dial that it has asked for. Without a session, it must redial or hang up.
    fn on_dialled(&mut self, _: &mut EventLoop<R>, _i: usize, _has_session: bool) -> Completed {
        None
    }

    /// Enforces the time limits, at each sweep.
    fn check_progress(&mut self, io: &mut EventLoop<R>) -> Result<(), Lost> {
        if self.running(io) == 0 || io.now_ns - io.progress_ns <= STALL_NS_MAX {
            return Ok(());
        }
        let waiting = io.connections.iter().position(|connection| !connection.pending.is_empty()).unwrap_or(0);
        self.on_lost(io, waiting, Disconnect::Late(format!("no reply or event for {} s", STALL_NS_MAX / SECOND_NS)))
    }

    /// Number of operations that have begun and not ended.
    fn running(&self, io: &EventLoop<R>) -> usize {
        io.outstanding
    }

    /// Whether further operations can begin, now or later.
    fn has_work(&self) -> bool {
        true
    }
}

/// The connections and the memory of a thread.
pub struct EventLoop<R> {
    pub connections: Vec<Connection<R>>,
    /// The last reading of the clock.
    pub now_ns: u64,
    /// From this time on, no operation is due.
    pub end_ns: u64,
    /// Number of unanswered requests over all connections.
    pub outstanding: usize,
    /// A longer frame ends its connection.
    pub reply_bytes_max: usize,
    pub wire: Wire,
    /// The faults since they were last taken.
    pub faults: Faults,
    poll: Poll,
    /// `None` while they are served.
    events: Option<Events>,
    timer: Timer,
    /// Replies are read into this buffer and checked in place.
    inbox: Vec<u8>,
    /// See [`Connection::put`].
    spare: Vec<u8>,
    /// The connections that have got requests since the last turn.
    unflushed: VecDeque<usize>,
    /// When the next sweep is due.
    sweep_ns: u64,
    /// When a reply or an event last came, or a connection began to wait for one.
    progress_ns: u64,
}

impl<R> EventLoop<R> {
    /// With a connection for each open session.
    pub fn new(servers: &[Server], sessions: Vec<Session>) -> io::Result<EventLoop<R>> {
        let servers = Arc::from(servers);
        let poll = Poll::new()?;
        let now_ns = now_ns();
        let connection = |session| Connection::new(Link::new(Arc::clone(&servers), session), now_ns);
        let mut io = EventLoop {
            connections: sessions.iter().map(connection).collect(),
            now_ns,
            end_ns: u64::MAX,
            outstanding: 0,
            reply_bytes_max: REPLY_BYTES_MAX,
            wire: Wire::default(),
            faults: Faults::default(),
            timer: Timer::new(&poll)?,
            poll,
            events: None,
            inbox: vec![0; READ_BYTES],
            spare: Vec::with_capacity(READ_BYTES),
            unflushed: VecDeque::new(),
            sweep_ns: now_ns,
            progress_ns: now_ns,
        };
        for (i, session) in sessions.into_iter().enumerate() {
            io.register(i, session.into_stream()?)?;
        }
        Ok(io)
    }

    /// For a load that knows its longest reply. One read can then hold two of them.
    pub fn expect_replies_of(&mut self, body_bytes: usize) {
        self.reply_bytes_max = ReplyHeader::LEN + body_bytes;
        self.inbox = vec![0; READ_BYTES.max(2 * body_bytes)];
    }

    pub fn read_clock(&mut self) -> u64 {
        self.now_ns = now_ns();
        self.now_ns
    }

    /// Queues a request, which the next turn writes. `encode` appends its frame with the given xid. While the
    /// connection is down, the request is only remembered.
    pub fn send(&mut self, i: usize, request: R, encode: impl FnOnce(&mut Vec<u8>, i32)) {
        let connection = &mut self.connections[i];
        if connection.link.is_up() && connection.put(&mut self.spare, encode) {
            self.unflushed.push_back(i);
        }
        if connection.pending.is_empty() {
            connection.heard_ns = self.now_ns;
            self.progress_ns = self.now_ns;
        }
        connection.pending.push_back(request);
        self.outstanding += 1;
    }

    /// Writes the queued requests of one connection at once.
    pub fn flush(&mut self, i: usize) {
        self.wire.sent_bytes += self.connections[i].flush(self.now_ns, &mut self.spare) as u64;
    }

    /// Writes what is queued, and handles the input. Returns when there was any, at `until_ns`, or after a sweep.
    pub fn turn(&mut self, load: &mut impl Workload<R>, recorder: &mut Recorder, until_ns: u64) -> Result<(), Lost> {
        while let Some(i) = self.unflushed.pop_front() {
            self.flush(i);
        }
        let sleep_ns = if until_ns > self.now_ns { self.sweep_ns.saturating_sub(self.now_ns) } else { 0 };
        // The poll rounds its timeout up to milliseconds.
        if sleep_ns > 0 && until_ns < self.sweep_ns + MS_NS {
            self.timer.wake_at(until_ns, self.now_ns)?;
        }
        let mut events = self.events.take().unwrap_or_else(|| Events::with_capacity(EVENTS_MAX));
        match self.poll.poll(&mut events, Some(Duration::from_nanos(sleep_ns))) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            polled => polled?,
        }
        for event in &events {
            match event.token() {
                Timer::TOKEN => {}
                Token(i) if !self.connections[i].link.is_up() => self.continue_dial(load, recorder, i),
                Token(i) => match self.receive(load, recorder, i, event.is_read_closed()) {
                    Ok(()) => self.flush(i),
                    Err(why) => load.on_lost(self, i, why)?,
                },
            }
        }
        self.events = Some(events);
        if self.read_clock() >= self.sweep_ns {
            load.check_progress(self)?;
            self.sweep();
        }
        Ok(())
    }

    /// Waits for the ends of all running operations.
    pub fn drain(&mut self, load: &mut impl Workload<R>, recorder: &mut Recorder) -> Result<(), Lost> {
        while load.running(self) > 0 {
            self.turn(load, recorder, u64::MAX)?;
        }
        Ok(())
    }

    /// Begins a dial if the link says that it is due. Failed dials are repeated until the workload hangs up.
    pub fn dial(&mut self, i: usize) {
        self.sweep_ns = self.sweep_ns.min(self.now_ns + SWEEP_NS_DIALLING);
        let Some(dialled) = self.connections[i].link.dial_if_due(self.now_ns) else { return };
        if dialled.and_then(|stream| self.register(i, stream)).is_err() {
            self.connections[i].link.lose(self.now_ns);
        }
    }

    /// Closes a connection, and dials the next server.
    pub fn redial(&mut self, i: usize) {
        self.connections[i].close_stream();
        self.connections[i].link.lose(self.now_ns);
        self.dial(i);
    }

    /// Closes a connection, and drops its unanswered requests. Returns their number.
    pub fn disconnect(&mut self, i: usize) -> usize {
        self.connections[i].close_stream();
        self.connections[i].link.give_up();
        self.take_pending(i).len()
    }

    /// Removes the requests that an earlier stream has left unanswered.
    pub fn take_pending(&mut self, i: usize) -> VecDeque<R> {
        self.outstanding -= self.connections[i].pending.len();
        mem::take(&mut self.connections[i].pending)
    }

    fn register(&mut self, i: usize, mut stream: Stream) -> io::Result<()> {
        self.poll.registry().register(stream.tcp_mut(), Token(i), Interest::READABLE | Interest::WRITABLE)?;
        self.connections[i].stream = Some(stream);
        Ok(())
    }

    fn continue_dial(&mut self, load: &mut impl Workload<R>, recorder: &mut Recorder, i: usize) {
        let now = self.read_clock();
        let Connection { link, stream: Some(stream), zxid, sent_ns, .. } = &mut self.connections[i] else { return };
        match link.on_ready(stream, *zxid) {
            Ok(Dialled::NotYet) => {}
            Ok(dialled) => {
                *sent_ns = now;
                let server = link.server_index();
                if let Some((kind, due_ns)) = load.on_dialled(self, i, dialled == Dialled::Resumed) {
                    recorder.complete(server, kind, due_ns, now);
                    recorder.batch(1, now);
                }
                self.flush(i);
            }
            Err(_) => self.redial(i),
        }
    }

    /// Handles all received bytes. If the server has closed the connection, reads up to its end, because the poll does
    /// not report that again.
    fn receive(
        &mut self,
        load: &mut impl Workload<R>,
        recorder: &mut Recorder,
        i: usize,
        is_closed: bool,
    ) -> Result<(), Disconnect> {
        loop {
            let read = self.connections[i].read(&mut self.inbox);
            let now = self.read_clock();
            let received @ 1.. = read? else { return Ok(()) };
            let connection = &mut self.connections[i];
            connection.heard_ns = now;
            let server = connection.link.server_index();
            self.wire.received_bytes += received as u64;
            let inbox = mem::take(&mut self.inbox);
            let mut partial = mem::take(&mut connection.traffic.partial);
            let mut completions = 0;
            let mut operations = 0;
            let handled = each_frame(&mut partial, &inbox[..received], self.reply_bytes_max, |frame| {
                if let Some((kind, due_ns)) = self.on_frame(load, i, frame)? {
                    recorder.complete(server, kind, due_ns, now);
                    completions += 1;
                    operations += usize::from(kind.is_operation());
                }
                Ok(())
            });
            self.inbox = inbox;
            self.connections[i].traffic.partial = partial;
            if completions > 0 {
                recorder.batch(operations, now);
            }
            if handled.is_err() || (received < self.inbox.len() && !is_closed) {
                return handled;
            }
        }
    }

    fn on_frame(&mut self, load: &mut impl Workload<R>, i: usize, frame: &[u8]) -> Result<Completed, Disconnect> {
        let mut body = Reader::new(frame);
        let header = ReplyHeader::decode(&mut body)?;
        if header.xid == XID_NOTIFICATION {
            let kind = body.int()?;
            let _state = body.int()?;
            let path = body.required_string()?;
            self.progress_ns = self.now_ns;
            return load.on_event(self, i, kind, &path);
        }
        let Some(request) = self.connections[i].answered(header.xid)? else { return Ok(None) };
        self.outstanding -= 1;
        self.progress_ns = self.now_ns;
        Ok(load.on_reply(self, i, request, header, body.rest()))
    }

    /// Sends pings for quiet sessions, and repeats dials.
    fn sweep(&mut self) {
        self.sweep_ns = self.now_ns + SWEEP_NS;
        for i in 0..self.connections.len() {
            let connection = &mut self.connections[i];
            if connection.link.is_up() {
                connection.ping_if_due(self.now_ns);
                self.flush(i);
            } else if connection.link.is_dial_late(self.now_ns) {
                self.redial(i);
            } else if !connection.link.is_over() {
                self.dial(i);
            }
        }
    }
}
