//! Pipelined requests on any path, for loads whose znodes do not fit the templates of [`crate::request`].
//!
//! Each connection has its own root. The caller sends requests, and waits for room, for a time, or for all replies.
//! Meanwhile, replies are checked and recorded. A lost connection is an error, because it is unknown which of its
//! writes were applied.

mod request;

use std::collections::VecDeque;
use std::error::Error;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use mio::{Events, Interest, Poll, Token};
use ringkeeper_core::jute::{Reader, Write as _};
use ringkeeper_core::proto::client::{ReplyHeader, XID_PING};
use ringkeeper_core::proto::frame;
use ringkeeper_core::proto::op::OpCode;
use ringkeeper_core::types::Zxid;
use ringkeeper_tools::terminal::one_line;

use self::request::Mismatch;
pub use self::request::Request;
use crate::clock::{MS_NS, SECOND_NS, Ticker, now_ns};
use crate::dial::{Server, open_sessions};
use crate::faults::Faults;
use crate::options::Target;
use crate::pipe::Pipe;
use crate::recorder::{Recorder, Wire};

/// Unanswered requests per connection while znodes are created, compared or deleted.
pub const BULK_OUTSTANDING: usize = 256;
/// With more bytes in unanswered requests, there is no room for another.
const UNANSWERED_BYTES_MAX: usize = 64 << 20;
/// Longest accepted reply. A list of children may be very long.
const REPLY_BYTES_MAX: usize = 1 << 30;
/// A connection without a reply for this long counts as lost.
const STALL_NS_MAX: u64 = 30 * SECOND_NS;
/// The longest sleep.
const SLEEP_NS: u64 = 20 * MS_NS;
/// Idle sessions send so many pings in their timeout.
const PINGS_PER_TIMEOUT: u64 = 4;
/// Znodes that are listed at once, and deleted by one multi.
const REMOVAL_BATCH: usize = 500;

/// Why a connection was lost.
#[derive(Debug)]
pub struct Lost(pub String);

pub struct Pipeline {
    poll: Poll,
    events: Events,
    ticker: Ticker,
    peers: Vec<Peer>,
    pub recorder: Recorder,
    pub faults: Faults,
    /// The greatest number of unanswered requests.
    pub outstanding_peak: usize,
    outstanding: usize,
    unanswered_bytes: usize,
    /// The paths that [`Request::List`] has found.
    listed: Vec<String>,
    wire: Wire,
    polled_ns: u64,
}

struct Peer {
    pipe: Pipe,
    server: String,
    root: String,
    /// Unanswered requests, with their due times.
    pending: VecDeque<(Rc<Request>, u64)>,
    sent_xid: i32,
    replied_xid: i32,
    /// The highest of its replies.
    zxid: Zxid,
    ping_interval_ns: u64,
    sent_ns: u64,
    /// When it last got a reply, or began to wait for one.
    progress_ns: u64,
    is_closing: bool,
}

impl Pipeline {
    /// Opens a session for each root. Replies are not recorded until the caller replaces the recorder.
    pub fn open(servers: &[Server], target: &Target, roots: &[String]) -> Result<Pipeline, Box<dyn Error>> {
        let (poll, mut peers) = (Poll::new()?, Vec::new());
        for (session, root) in open_sessions(servers, roots.len(), target.session_timeout)?.into_iter().zip(roots) {
            let (server, timeout_ms) = (servers[session.server].name.clone(), session.timeout_ms);
            let mut pipe = Pipe::new(session.into_stream()?);
            pipe.frame_bytes_max = REPLY_BYTES_MAX;
            poll.registry().register(
                pipe.stream.tcp_mut(),
                Token(peers.len()),
                Interest::READABLE | Interest::WRITABLE,
            )?;
            peers.push(Peer {
                pipe,
                server,
                root: root.clone(),
                pending: VecDeque::new(),
                sent_xid: 0,
                replied_xid: 0,
                zxid: Zxid::ZERO,
                ping_interval_ns: timeout_ms * MS_NS / PINGS_PER_TIMEOUT,
                sent_ns: now_ns(),
                progress_ns: 0,
                is_closing: false,
            });
        }
        Ok(Pipeline {
            ticker: Ticker::new(&poll)?,
            poll,
            events: Events::with_capacity(1024),
            peers,
            recorder: Recorder::idle(Arc::default()),
            faults: Faults::default(),
            outstanding_peak: 0,
            outstanding: 0,
            unanswered_bytes: 0,
            listed: Vec::new(),
            wire: Wire::default(),
            polled_ns: 0,
        })
    }

    /// Queues a request on one connection. The next wait sends it.
    pub fn send(&mut self, connection: usize, request: Rc<Request>, due_ns: u64) {
        let peer = &mut self.peers[connection];
        peer.sent_xid = next_xid(peer.sent_xid);
        put_frame(&mut peer.pipe.unsent, peer.sent_xid, request.op(), |out| request.encode(&peer.root, out));
        if peer.pending.is_empty() {
            peer.progress_ns = now_ns();
        }
        self.unanswered_bytes += request.bytes(peer.root.len());
        self.outstanding += 1;
        self.outstanding_peak = self.outstanding_peak.max(self.outstanding);
        peer.pending.push_back((request, due_ns));
    }

    /// Sends the queued requests of one connection, so that the server has work while the caller makes further ones.
    pub fn flush(&mut self, connection: usize, now_ns: u64) -> Result<(), Lost> {
        let peer = &mut self.peers[connection];
        self.wire.sent_bytes += peer.flush(now_ns).map_err(|why| peer.lost(&why))?;
        Ok(())
    }

    /// Sends a request on each connection, once all have fewer than `outstanding` unanswered ones. Without a due time,
    /// it is due then. Returns whether it had to wait.
    pub fn send_to_all(&mut self, request: Request, outstanding: usize, due_ns: Option<u64>) -> Result<bool, Lost> {
        let mut has_waited = false;
        while !(0..self.peers.len()).all(|connection| self.has_room(connection, outstanding)) {
            has_waited = true;
            self.wait(u64::MAX)?;
        }
        let (request, now) = (Rc::new(request), now_ns());
        (0..self.peers.len()).for_each(|connection| self.send(connection, Rc::clone(&request), due_ns.unwrap_or(now)));
        // A caller that always has room must not keep requests and replies waiting.
        if now - self.polled_ns >= Ticker::NS_MIN {
            self.wait(0)?;
        }
        Ok(has_waited)
    }

    pub fn has_room(&self, connection: usize, outstanding: usize) -> bool {
        self.peers[connection].pending.len() < outstanding && self.unanswered_bytes < UNANSWERED_BYTES_MAX
    }

    /// See [`Recorder::tick`].
    pub fn tick(&mut self, now_ns: u64) -> u64 {
        self.recorder.tick(now_ns, self.wire)
    }

    /// Sends what is queued, and handles replies. Returns when there were any, at `until_ns`, or after a short time.
    pub fn wait(&mut self, until_ns: u64) -> Result<(), Lost> {
        let now = now_ns();
        (0..self.peers.len()).try_for_each(|connection| self.flush(connection, now))?;
        if (now + 1..now + SLEEP_NS).contains(&until_ns) {
            self.ticker.once(until_ns.max(now + Ticker::NS_MIN))?;
        }
        match self.poll.poll(&mut self.events, Some(Duration::from_nanos(if until_ns > now { SLEEP_NS } else { 0 }))) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(()),
            polled => polled?,
        }
        for token in self.events.iter().map(|event| event.token()).collect::<Vec<_>>() {
            match token {
                Ticker::TOKEN => self.ticker.acknowledge()?,
                Token(connection) => self.receive(connection).map_err(|why| self.peers[connection].lost(&why))?,
            }
        }
        self.polled_ns = now_ns();
        Ok(())
    }

    /// Waits for all replies.
    pub fn drain(&mut self) -> Result<(), Lost> {
        while self.outstanding > 0 {
            self.wait(u64::MAX)?;
        }
        Ok(())
    }

    /// Ends a benchmark whose sending has ended like this. Returns its record. A lost connection becomes a fault.
    pub fn finish(&mut self, sent: Result<(), Lost>) -> Recorder {
        if let Err(Lost(why)) = sent.and_then(|()| self.drain()) {
            self.faults.lost(|| why);
            self.faults.unanswered += self.outstanding as u64;
        }
        self.recorder.finish(self.wire);
        std::mem::replace(&mut self.recorder, Recorder::idle(Arc::default()))
    }

    /// Waits for all replies, and closes the sessions. Returns the faults.
    pub fn close(mut self) -> Result<Faults, Lost> {
        if self.faults.lost == 0 {
            self.drain()?;
            self.recorder = Recorder::idle(Arc::default());
            self.peers.iter_mut().for_each(|peer| peer.is_closing = true);
            let (close, now) = (Rc::new(Request::Close), now_ns());
            (0..self.peers.len()).for_each(|connection| self.send(connection, Rc::clone(&close), now));
            self.drain()?;
        }
        Ok(self.faults)
    }

    /// The paths of the children of these znodes. For a single connection.
    pub fn list(&mut self, parents: &[String]) -> Result<Vec<String>, Lost> {
        for path in parents {
            self.send_to_all(Request::List(path.clone()), BULK_OUTSTANDING, None)?;
        }
        self.drain()?;
        Ok(std::mem::take(&mut self.listed))
    }

    /// Deletes all znodes below the root, whichever there are. For a single connection.
    pub fn delete_all(&mut self) -> Result<(), Lost> {
        self.send_to_all(Request::Sync, 1, None)?;
        // For each level: the znodes that are not listed yet, and those whose descendants are on the next level.
        let mut levels = vec![(self.list(&[String::new()])?, Vec::new())];
        while let Some((unlisted, emptied)) = levels.last_mut() {
            for multi in Request::multis(emptied.drain(..).map(Request::Delete), self.peers[0].root.len()) {
                self.send_to_all(multi, BULK_OUTSTANDING, None)?;
            }
            *emptied = unlisted.split_off(unlisted.len().saturating_sub(REMOVAL_BATCH));
            if emptied.is_empty() {
                levels.pop();
            } else {
                let children = self.list(emptied)?;
                levels.push((children, Vec::new()));
            }
        }
        self.drain()
    }

    fn receive(&mut self, connection: usize) -> io::Result<()> {
        let (peer, mut frames) = (&mut self.peers[connection], Vec::new());
        if peer.is_closing && peer.pending.is_empty() {
            return Ok(());
        }
        let (bytes, is_end) = peer.pipe.receive(&mut frames)?;
        self.wire.received_bytes += bytes;
        let (now, before) = (now_ns(), peer.pending.len());
        for frame in frames {
            let mut body = Reader::new(&frame);
            let header = ReplyHeader::decode(&mut body).map_err(|error| io::Error::other(error.to_string()))?;
            if header.xid == XID_PING {
                continue;
            }
            peer.replied_xid = next_xid(peer.replied_xid);
            let Some((request, due_ns)) = peer.pending.pop_front_if(|_| header.xid == peer.replied_xid) else {
                return Err(io::Error::other(format!("an unexpected reply with xid {}", header.xid)));
            };
            self.outstanding -= 1;
            self.unanswered_bytes -= request.bytes(peer.root.len());
            self.recorder.complete(request.kind(), due_ns, now);
            let checked = match header.err {
                0 if header.zxid < peer.zxid => {
                    Err(Mismatch::Wrong(format!("zxid {} after {}", header.zxid, peer.zxid)))
                }
                0 => request.check(&peer.root, &mut body, &mut self.listed),
                err => Err(Mismatch::Refused(err)),
            };
            (peer.zxid, peer.progress_ns) = (peer.zxid.max(header.zxid), now);
            let described = || one_line(&format!("{request} in {}", peer.root)).into_owned();
            match checked {
                Ok(()) => {}
                Err(Mismatch::Refused(err)) => self.faults.refused_request(request.kind(), err, described),
                Err(Mismatch::Wrong(what)) => self.faults.wrong(|| format!("{}: {what}", described())),
            }
        }
        if peer.pending.len() < before {
            self.recorder.batch(before - peer.pending.len(), now);
        }
        if is_end && !(peer.is_closing && peer.pending.is_empty()) {
            return Err(io::Error::other("closed by the server"));
        }
        Ok(())
    }
}

impl Peer {
    /// Returns the number of bytes that were sent.
    fn flush(&mut self, now_ns: u64) -> io::Result<u64> {
        if !self.pending.is_empty() && now_ns.saturating_sub(self.progress_ns) > STALL_NS_MAX {
            return Err(io::Error::other(format!("no reply for {} s", STALL_NS_MAX / SECOND_NS)));
        }
        if self.pipe.unsent.is_empty() && !self.is_closing && now_ns - self.sent_ns >= self.ping_interval_ns {
            put_frame(&mut self.pipe.unsent, XID_PING, OpCode::Ping, |_| {});
        }
        if !self.pipe.unsent.is_empty() {
            self.sent_ns = now_ns;
        }
        self.pipe.flush()
    }

    fn lost(&self, why: &io::Error) -> Lost {
        let longest = self.pending.iter().map(|(request, _)| request.bytes(self.root.len())).max();
        let too_long = longest.filter(|bytes| *bytes > frame::JUTE_MAXBUFFER_DEFAULT);
        let hint =
            too_long.map(|bytes| format!(". Its jute.maxbuffer may be too small for a request of {bytes} bytes"));
        Lost(format!("{}: {why}{}", self.server, hint.unwrap_or_default()))
    }
}

impl From<io::Error> for Lost {
    fn from(error: io::Error) -> Lost {
        Lost(error.to_string())
    }
}

impl From<Lost> for Box<dyn Error> {
    fn from(Lost(why): Lost) -> Box<dyn Error> {
        format!("connection lost: {why}").into()
    }
}

fn next_xid(xid: i32) -> i32 {
    xid.wrapping_add(1).max(1)
}

fn put_frame(out: &mut Vec<u8>, xid: i32, op: OpCode, body: impl FnOnce(&mut Vec<u8>)) {
    let start = frame::begin(out);
    out.put_int(xid);
    out.put_int(op as i32);
    body(out);
    frame::end(out, start);
}
