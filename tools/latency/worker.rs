//! A thread of a load of single requests. It restores lost connections, and repeats their unanswered requests.

use std::io;

use hdrhistogram::Histogram;
use ringkeeper_core::proto::client::ReplyHeader;

use crate::clock::{MS_NS, SECOND_NS};
use crate::connection::{Connection, Disconnect};
use crate::dial::{Server, Session};
use crate::event_loop::{Completed, EventLoop, Workload};
use crate::faults::Lost;
use crate::lane::{Cursor, Lane, Pending};
use crate::options::LoadOptions;
use crate::phase::{Phase, Room};
use crate::recorder::latency_histogram;
use crate::request::{Kind, ParentContext, Payloads, Template, reply_bytes_max};

/// Time limit for the last answers of a phase.
const DRAIN_NS_MAX: u64 = 30 * SECOND_NS;
/// Most unanswered requests of an open loop in one thread. Later ones are sent late, and the report mentions them.
const BACKLOG_MAX: usize = 100_000;
/// The same limit in bytes, for large payloads.
const BACKLOG_BYTES_MAX: usize = 256 << 20;

type Io = EventLoop<Pending>;

pub struct Worker {
    pub io: Io,
    pub lanes: Lanes,
    root: String,
    /// What the requests of all lanes have in common, without the root.
    below: ParentContext<'static>,
    backlog_max: usize,
}

/// The work of all connections of a thread.
pub struct Lanes {
    /// By connection.
    pub cursors: Vec<Cursor>,
    /// The reconnections since they were last taken.
    pub recovery: Recovery,
    payloads: Payloads,
    /// Whether each request is written at once, without waiting for others that are ready.
    is_unbatched: bool,
    /// Whether each reply causes the next request on its connection.
    is_closed_loop: bool,
    /// Number of connections with remaining requests in this phase.
    busy: usize,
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
    pub fn new(options: &LoadOptions, servers: &[Server], sessions: Vec<Session>, root: &str) -> io::Result<Worker> {
        let payload_bytes = options.size as usize;
        let multi_parts = options.multi;
        let below = ParentContext { root, parent: 0, payload_bytes, multi_parts, has_acl: false };
        let request_bytes = [Kind::Create, Kind::Multi].map(|kind| Template::new(kind, below).request_bytes());
        let backlog_max = (BACKLOG_BYTES_MAX / request_bytes[0].max(request_bytes[1])).clamp(1, BACKLOG_MAX);
        let lanes = Lanes {
            cursors: sessions.iter().map(|_| Cursor::idle()).collect(),
            recovery: Recovery::default(),
            payloads: Payloads::new(payload_bytes),
            is_unbatched: options.unbatched,
            is_closed_loop: true,
            busy: 0,
        };
        let mut io = EventLoop::new(servers, sessions)?;
        io.expect_replies_of(reply_bytes_max(below));
        let below = ParentContext { root: "", parent: 0, payload_bytes, multi_parts, has_acl: options.acl };
        Ok(Worker { io, lanes, root: root.to_owned(), below, backlog_max })
    }

    /// Assigns a connection its work for the next phase. Panics if earlier requests are unanswered.
    pub fn assign(&mut self, i: usize, lane: Lane) {
        assert!(self.io.connections[i].pending.is_empty(), "a lane is changed under its requests");
        let below = ParentContext { root: &self.root, parent: lane.parent, ..self.below };
        self.lanes.cursors[i].assign(lane, below);
    }

    /// Runs a phase. If it is a closed loop, each connection has `outstanding` unanswered requests.
    pub fn run(&mut self, mut phase: Phase, outstanding: usize) -> Result<Phase, Lost> {
        let Worker { io, lanes, backlog_max, .. } = self;
        lanes.busy = lanes.cursors.iter().filter(|cursor| cursor.lane.operations > 0).count();
        lanes.is_closed_loop = phase.schedule.is_none();
        phase.drain_ns_max = DRAIN_NS_MAX;
        let all = 0..lanes.cursors.len();
        let mut unfilled = all.clone();
        let mut in_turn = all.clone().cycle();
        phase.run(io, lanes, Room::Requests(*backlog_max), |lanes, io, due_ns| {
            if lanes.is_closed_loop {
                let Some(i) = unfilled.next() else { return false };
                lanes.fill(io, i, outstanding);
                true
            } else {
                // The phase asks only while some connection has work.
                io.outstanding < *backlog_max && in_turn.any(|i| lanes.issue(io, i, due_ns))
            }
        })?;
        for i in all {
            if !io.connections[i].pending.is_empty() {
                let server = io.connections[i].link.server();
                let ms = DRAIN_NS_MAX / MS_NS;
                io.faults.lost(|| format!("{server}: requests without an answer {ms} ms after the end of the load"));
                lanes.give_up(io, i);
            }
        }
        Ok(phase)
    }
}

impl Lanes {
    /// Sends the first requests of a closed loop.
    fn fill(&mut self, io: &mut Io, i: usize, outstanding: usize) {
        let now = io.read_clock();
        while io.connections[i].pending.len() < outstanding && self.issue(io, i, now) {}
        io.flush(i);
    }

    /// Makes one request on a connection. False if it has no work left.
    fn issue(&mut self, io: &mut Io, i: usize, due_ns: u64) -> bool {
        let cursor = &mut self.cursors[i];
        if cursor.lane.operations == 0 {
            return false;
        }
        let pending = cursor.advance(due_ns);
        cursor.send(io, i, pending, &self.payloads);
        self.busy -= usize::from(cursor.lane.operations == 0);
        if self.is_unbatched {
            io.flush(i);
        }
        true
    }

    /// Stops using a connection for good.
    fn give_up(&mut self, io: &mut Io, i: usize) {
        let cursor = &mut self.cursors[i];
        let unanswered = io.disconnect(i);
        if !cursor.is_closing() {
            io.faults.unanswered += unanswered as u64;
        }
        self.busy -= usize::from(cursor.lane.operations > 0);
        cursor.lane.operations = 0;
    }
}

impl Workload<Pending> for Lanes {
    fn on_reply(&mut self, io: &mut Io, i: usize, pending: Pending, header: ReplyHeader, body: &[u8]) -> Completed {
        self.cursors[i].check(io, i, pending, header, body, &self.payloads);
        // The first answer after an outage is to a repeated request.
        if pending.is_repeated
            && let Some(lost_ns) = io.connections[i].link.answered()
        {
            self.recovery.outage.saturating_record(io.now_ns - lost_ns);
        }
        if self.is_closed_loop && io.now_ns < io.end_ns {
            self.issue(io, i, io.now_ns);
        }
        Some((pending.kind, pending.due_ns))
    }

    /// After closeSession, the end is expected. Otherwise, the connection is restored.
    fn on_lost(&mut self, io: &mut Io, i: usize, why: Disconnect) -> Result<(), Lost> {
        let is_closing = self.cursors[i].is_closing();
        if !(is_closing && matches!(why, Disconnect::ByServer | Disconnect::Socket(_))) {
            io.faults.lost(|| format!("{}: {why}", io.connections[i].link.server()));
        }
        if is_closing {
            self.give_up(io, i)
        } else {
            io.redial(i)
        }
        Ok(())
    }

    /// Sends all unanswered requests again, in order and with their due times.
    fn on_dialled(&mut self, io: &mut Io, i: usize, has_session: bool) -> Completed {
        if !has_session {
            self.recovery.expired += 1;
            io.redial(i);
            return None;
        }
        self.recovery.reconnects += 1;
        if io.connections[i].pending.is_empty() {
            // There will be no answer that ends the outage.
            io.connections[i].link.answered();
        }
        for mut pending in io.take_pending(i) {
            pending.is_repeated = true;
            self.cursors[i].versions.allow_more();
            self.cursors[i].send(io, i, pending, &self.payloads);
            self.recovery.repeated += 1;
        }
        None
    }

    /// Like real clients, leaves a server that has sent nothing for two thirds of the session timeout.
    fn check_progress(&mut self, io: &mut Io) -> Result<(), Lost> {
        for i in 0..io.connections.len() {
            let Connection { link, pending, heard_ns, .. } = &io.connections[i];
            let quiet_ms = (io.now_ns - heard_ns) / MS_NS;
            if link.is_up() && !pending.is_empty() && quiet_ms > link.timeout_ms() * 2 / 3 {
                let why = format!("requests are pending, but the server sent nothing for {quiet_ms} ms");
                self.on_lost(io, i, Disconnect::Late(why))?;
            } else if !link.is_up() && link.is_timed_out(io.now_ns) {
                self.give_up(io, i);
            }
        }
        Ok(())
    }

    fn has_work(&self) -> bool {
        self.busy > 0
    }
}
