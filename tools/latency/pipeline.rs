//! Pipelined requests on any path, for loads whose znodes do not fit the templates of [`crate::request`].
//!
//! Each connection has its own root. The caller sends requests, and waits for room, for a time, or for all replies.
//! Meanwhile, replies are checked and recorded. A lost connection is an error, because it is unknown which of its
//! writes were applied.

mod request;

use std::error::Error;
use std::rc::Rc;
use std::sync::Arc;

use ringkeeper_core::jute::Reader;
use ringkeeper_core::proto::client::ReplyHeader;
use ringkeeper_core::proto::frame;
use ringkeeper_tools::terminal::one_line;

use self::request::Mismatch;
pub use self::request::Request;
use crate::clock::Timer;
use crate::connection::{Connection, Disconnect};
use crate::dial::{Server, open_sessions};
use crate::event_loop::{Completed, EventLoop, Workload};
use crate::faults::Faults;
pub use crate::faults::Lost;
use crate::options::{LoadOptions, Target};
use crate::phase::{Phase, Room};
use crate::recorder::Recorder;
use crate::request::{Kind, put_request};

/// Unanswered requests per connection while znodes are created, compared or deleted.
pub const BULK_OUTSTANDING: usize = 256;
/// With more bytes in unanswered requests, there is no room for another.
const UNANSWERED_BYTES_MAX: usize = 64 << 20;
/// Longest accepted reply. A list of children may be very long.
const REPLY_BYTES_MAX: usize = 1 << 30;
/// Most unanswered requests of an open loop. Later ones are sent late.
const BACKLOG_MAX: usize = 100_000;
/// Znodes that are listed at once, and deleted by one multi.
const REMOVAL_BATCH: usize = 500;

/// An unanswered request, with its due time.
type Pending = (Rc<Request>, u64);
type Io = EventLoop<Pending>;

pub struct Pipeline {
    io: Io,
    requests: Requests,
    pub recorder: Recorder,
    /// The greatest number of unanswered requests after [`Pipeline::send_to_all`].
    pub outstanding_peak: usize,
    polled_ns: u64,
}

/// Encodes the requests, and checks their replies.
struct Requests {
    /// By connection.
    roots: Vec<String>,
    unanswered_bytes: usize,
    /// The paths that [`Request::List`] has found.
    listed: Vec<String>,
}

impl Pipeline {
    /// Opens a session for each root. Replies are not recorded until the caller replaces the recorder.
    pub fn open(servers: &[Server], target: &Target, roots: &[String]) -> Result<Pipeline, Box<dyn Error>> {
        let mut io = EventLoop::new(servers, open_sessions(servers, roots.len(), target.session_timeout)?)?;
        io.reply_bytes_max = REPLY_BYTES_MAX;
        let requests = Requests { roots: roots.to_vec(), unanswered_bytes: 0, listed: Vec::new() };
        Ok(Pipeline { io, requests, recorder: Recorder::idle(Arc::default()), outstanding_peak: 0, polled_ns: 0 })
    }

    /// Sends a request on one connection, and waits for all replies.
    pub fn call(&mut self, connection: usize, request: Request) -> Result<(), Lost> {
        let now = self.io.read_clock();
        self.requests.send(&mut self.io, connection, &Rc::new(request), now);
        self.drain()
    }

    /// Sends a request on each connection, once all have fewer than `outstanding` unanswered ones. Without a due time,
    /// it is due then. Returns whether it had to wait.
    pub fn send_to_all(&mut self, request: Request, outstanding: usize, due_ns: Option<u64>) -> Result<bool, Lost> {
        let mut has_waited = false;
        let all = 0..self.io.connections.len();
        while !all.clone().all(|i| self.requests.has_room(&self.io, i, outstanding)) {
            has_waited = true;
            self.wait(u64::MAX)?;
        }
        let request = Rc::new(request);
        let now = self.io.read_clock();
        for i in all {
            self.requests.send(&mut self.io, i, &request, due_ns.unwrap_or(now));
        }
        self.outstanding_peak = self.outstanding_peak.max(self.io.outstanding);
        // A caller that always has room must not keep requests and replies waiting.
        if now - self.polled_ns >= Timer::NS_MIN {
            self.wait(0)?;
        }
        Ok(has_waited)
    }

    /// Runs a benchmark of the requests that `next` makes for a connection. A lost connection becomes a fault.
    pub fn measure(&mut self, options: &LoadOptions, mut next: impl FnMut(usize) -> Request) -> Phase {
        let connections = self.io.connections.len();
        let is_open = options.rate.is_some();
        let mut turn = 0;
        let outstanding = if is_open { BACKLOG_MAX.div_ceil(connections) } else { options.outstanding as usize };
        let begin = |requests: &mut Requests, io: &mut Io, due_ns| {
            // An open loop uses the connections in turn. A closed loop fills each that has room.
            let mut candidates = (turn..connections).chain(0..turn).take(if is_open { 1 } else { connections });
            let Some(i) = candidates.find(|i| requests.has_room(io, *i, outstanding)) else { return false };
            requests.send(io, i, &Rc::new(next(i)), due_ns);
            if !requests.has_room(io, i, outstanding) {
                // The server has work while further requests are made.
                io.flush(i);
            }
            turn = if is_open { (i + 1) % connections } else { i };
            true
        };
        let (phase, ended) =
            Phase::measure(options, &mut self.io, &mut self.requests, Room::Requests(BACKLOG_MAX), begin);
        self.io.faults.record_end(ended, self.io.outstanding);
        phase
    }

    /// See [`Recorder::tick`].
    pub fn tick(&mut self, now_ns: u64) -> u64 {
        self.recorder.tick(now_ns, self.io.wire)
    }

    /// See [`EventLoop::turn`].
    pub fn wait(&mut self, until_ns: u64) -> Result<(), Lost> {
        self.io.read_clock();
        self.io.turn(&mut self.requests, &mut self.recorder, until_ns)?;
        self.polled_ns = self.io.now_ns;
        Ok(())
    }

    /// Waits for all replies.
    pub fn drain(&mut self) -> Result<(), Lost> {
        self.io.drain(&mut self.requests, &mut self.recorder)
    }

    /// Ends a benchmark whose sending has ended like this. Returns its record. A lost connection becomes a fault.
    pub fn finish(&mut self, sent: Result<(), Lost>) -> Recorder {
        let ended = sent.and_then(|()| self.drain());
        self.io.faults.record_end(ended, self.io.outstanding);
        self.recorder.finish(self.io.wire);
        std::mem::replace(&mut self.recorder, Recorder::idle(Arc::default()))
    }

    /// False after a benchmark that has lost a connection.
    pub fn is_connected(&self) -> bool {
        self.io.faults.lost == 0
    }

    /// Waits for all replies, and closes the sessions. Returns the faults.
    pub fn close(mut self) -> Result<Faults, Lost> {
        if self.is_connected() {
            self.send_to_all(Request::Close, 1, None)?;
            self.drain()?;
        }
        Ok(self.io.faults)
    }

    /// The paths of the children of these znodes. For a single connection.
    pub fn list(&mut self, parents: &[String]) -> Result<Vec<String>, Lost> {
        for path in parents {
            self.send_to_all(Request::List(path.clone()), BULK_OUTSTANDING, None)?;
        }
        self.drain()?;
        Ok(std::mem::take(&mut self.requests.listed))
    }

    /// Deletes all znodes below the root, whichever there are. For a single connection.
    pub fn delete_all(&mut self) -> Result<(), Lost> {
        self.send_to_all(Request::Sync, 1, None)?;
        // For each level: the znodes that are not listed yet, and those whose descendants are on the next level.
        let mut levels = vec![(self.list(&[String::new()])?, Vec::new())];
        while let Some((unlisted, emptied)) = levels.last_mut() {
            for multi in Request::multis(emptied.drain(..).map(Request::Delete), self.requests.roots[0].len()) {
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
}

impl Requests {
    fn has_room(&self, io: &Io, i: usize, outstanding: usize) -> bool {
        io.connections[i].pending.len() < outstanding && self.unanswered_bytes < UNANSWERED_BYTES_MAX
    }

    fn send(&mut self, io: &mut Io, i: usize, request: &Rc<Request>, due_ns: u64) {
        let root = &self.roots[i];
        self.unanswered_bytes += request.bytes(root.len());
        let body = |out: &mut Vec<u8>| request.encode(root, out);
        io.send(i, (Rc::clone(request), due_ns), |out, xid| put_request(out, xid, request.op(), body));
    }
}

impl Workload<Pending> for Requests {
    fn on_reply(&mut self, io: &mut Io, i: usize, pending: Pending, header: ReplyHeader, body: &[u8]) -> Completed {
        let (request, due_ns) = pending;
        let root = &self.roots[i];
        let seen = &mut io.connections[i].zxid;
        self.unanswered_bytes -= request.bytes(root.len());
        let checked = match header.err {
            0 if header.zxid < *seen => Err(Mismatch::Wrong(format!("zxid {} after {seen}", header.zxid))),
            0 => request.check(root, &mut Reader::new(body), &mut self.listed),
            err => Err(Mismatch::Refused(err)),
        };
        *seen = header.zxid.max(*seen);
        let described = || one_line(&format!("{request} in {root}")).into_owned();
        match checked {
            Ok(()) => {}
            Err(Mismatch::Refused(err)) => io.faults.refused_request(request.kind(), err, described),
            Err(Mismatch::Wrong(what)) => io.faults.wrong(|| format!("{}: {what}", described())),
        }
        if request.kind() == Kind::Close {
            io.disconnect(i);
        }
        Some((request.kind(), due_ns))
    }

    fn on_lost(&mut self, io: &mut Io, i: usize, why: Disconnect) -> Result<(), Lost> {
        let Connection { pending, link, .. } = &io.connections[i];
        let longest = pending.iter().map(|(request, _)| request.bytes(self.roots[i].len())).max();
        let too_long = longest.filter(|bytes| *bytes > frame::JUTE_MAXBUFFER_DEFAULT);
        let hint =
            too_long.map(|bytes| format!(". Its jute.maxbuffer may be too small for a request of {bytes} bytes"));
        Err(Lost(format!("{}: {why}{}", link.server(), hint.unwrap_or_default())))
    }
}
