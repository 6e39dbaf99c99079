//! Benchmarks many sessions that are opened and closed, or resumed on a new connection, as after a failover.
//!
//! Each slot has at most one session. A closed loop keeps all slots busy, so if there are as many operations as slots,
//! all begin at once. An open loop begins an operation when it is due and a slot is free. Waiting for a slot counts in
//! the latency.

use std::collections::{HashSet, VecDeque};
use std::error::Error;
use std::sync::Arc;

use ringkeeper_core::proto::client::ReplyHeader;
use ringkeeper_core::proto::op::OpCode;
use ringkeeper_core::types::SessionId;

use crate::clock::{SECOND_NS, now_ns};
use crate::connection::{Connection, Disconnect};
use crate::dial::{Control, Server, open_sessions};
use crate::event_loop::{Completed, EventLoop, Workload};
use crate::faults::Lost;
use crate::link::Link;
use crate::options::{LoadOptions, Op};
use crate::phase::{Phase, Room};
use crate::recorder::Recorder;
use crate::request::{Kind, put_request};
use crate::results::Outcome;

/// Time limit for opening, resuming or closing a session.
const OPERATION_NS_MAX: u64 = 30 * SECOND_NS;
/// After the end of a session, the server has this long to close the connection. Then this program closes it.
const ENDING_NS_MAX: u64 = SECOND_NS;

/// The only request is closeSession. The loop keeps the time when it was made.
type Io = EventLoop<u64>;

/// A place for a session. It has the index of its connection.
#[derive(Clone, Copy)]
struct Slot {
    state: SlotState,
    /// When the current operation was due, and when it must have ended.
    due_ns: u64,
    until_ns: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SlotState {
    Free,
    /// Opening or resuming a session.
    Dialling,
    /// Waiting for the answer to closeSession.
    Closing,
    /// Waiting for the server to close the connection.
    Ending,
}

struct Storm {
    slots: Vec<Slot>,
    /// Free slots, the longest waiting first, because a session that is not resumed for long expires.
    free: VecDeque<usize>,
    /// Whether sessions are resumed, instead of being opened and closed.
    resumes: bool,
    /// Whether the load is over, and the remaining sessions are being closed.
    is_cleaning_up: bool,
    /// The open sessions, which must all be different.
    open: HashSet<SessionId>,
}

/// Runs the load.
pub fn run(options: &LoadOptions) -> Result<Outcome, Box<dyn Error>> {
    let servers: Arc<[Server]> = Server::resolve_all(&options.target)?;
    // A run waits for a slow server, so check first whether there is one at all.
    Control::open(&servers, options.target.session_timeout)?.close()?;
    let begin_ns = now_ns();
    let resumes = options.op == Op::Resume;
    let count = options.connections as usize;
    let timeout_ms = options.target.session_timeout;
    let sessions = if resumes { open_sessions(&servers, count, timeout_ms)? } else { Vec::new() };
    let mut storm = Storm {
        slots: vec![Slot { state: SlotState::Free, due_ns: 0, until_ns: 0 }; count],
        free: (0..count).collect(),
        resumes,
        is_cleaning_up: false,
        open: sessions.iter().map(|session| session.id).collect(),
    };
    let mut io = EventLoop::new(&servers, sessions)?;
    for i in 0..count {
        if resumes {
            // The server keeps the session.
            io.disconnect(i);
        } else {
            let link = Link::without_session(Arc::clone(&servers), i % servers.len(), timeout_ms.into());
            io.connections.push(Connection::new(link, io.now_ns));
        }
    }
    let prepare_ns = now_ns() - begin_ns;

    let (phase, ended) = Phase::measure(options, &mut io, &mut storm, Room::Slots(count), Storm::begin);
    ended?;

    let clean_up_start_ns = io.read_clock();
    if resumes {
        // Each session is resumed once more, and then closed.
        storm.resumes = false;
        storm.is_cleaning_up = true;
        storm.open.clear();
        while storm.begin(&mut io, clean_up_start_ns) {}
        io.drain(&mut storm, &mut Recorder::idle(Arc::default()))?;
    }
    Ok(Outcome::new(vec![phase], io.faults, prepare_ns, now_ns() - clean_up_start_ns))
}

impl Storm {
    /// Begins an operation, if a slot is free. Failed dials count in its latency.
    fn begin(&mut self, io: &mut Io, due_ns: u64) -> bool {
        let Some(i) = self.free.pop_front() else { return false };
        self.slots[i] = Slot { state: SlotState::Dialling, due_ns, until_ns: io.now_ns + OPERATION_NS_MAX };
        io.connections[i].link.dial_again(io.now_ns);
        io.dial(i);
        true
    }

    /// Frees a slot after its operation.
    fn free(&mut self, io: &mut Io, i: usize) {
        io.disconnect(i);
        if !self.resumes {
            self.open.remove(&io.connections[i].link.session());
            io.connections[i].link.forget_session();
        }
        self.slots[i].state = SlotState::Free;
        self.free.push_back(i);
    }
}

impl Workload<u64> for Storm {
    fn on_dialled(&mut self, io: &mut Io, i: usize, has_session: bool) -> Completed {
        let server = io.connections[i].link.server();
        let id = io.connections[i].link.session();
        if !has_session {
            if !self.is_cleaning_up {
                io.faults.wrong(|| format!("{server}: a session was refused"));
            }
            self.free(io, i);
            return None;
        }
        if self.resumes {
            if self.open.insert(id) {
                io.faults.wrong(|| format!("{server}: another session, 0x{:x}", id.0));
            }
            self.free(io, i);
            return Some((Kind::Resume, self.slots[i].due_ns));
        }
        if !self.open.insert(id) {
            io.faults.wrong(|| format!("{server}: session 0x{:x} is open twice", id.0));
        }
        self.slots[i].state = SlotState::Closing;
        io.send(i, io.now_ns, |out, xid| put_request(out, xid, OpCode::CloseSession, |_| {}));
        Some((Kind::Open, self.slots[i].due_ns))
    }

    fn on_reply(&mut self, io: &mut Io, i: usize, due_ns: u64, header: ReplyHeader, body: &[u8]) -> Completed {
        self.slots[i] = Slot { state: SlotState::Ending, due_ns, until_ns: io.now_ns + ENDING_NS_MAX };
        if header.err != 0 || !body.is_empty() {
            let server = io.connections[i].link.server();
            let frame = [&header.to_bytes(), body].concat();
            io.faults.wrong(|| format!("{server}: not the answer to closeSession: {frame:02x?}"));
            return None;
        }
        Some((Kind::Close, due_ns))
    }

    fn on_lost(&mut self, io: &mut Io, i: usize, why: Disconnect) -> Result<(), Lost> {
        let server = io.connections[i].link.server();
        match (self.slots[i].state, &why) {
            (_, Disconnect::Garbled(what)) => io.faults.wrong(|| format!("{server}: {what}")),
            (SlotState::Ending, _) => {}
            (_, Disconnect::ByServer) => io.faults.lost(|| format!("{server}: {why} before closeSession was answered")),
            _ => io.faults.lost(|| format!("{server}: {why}")),
        }
        self.free(io, i);
        Ok(())
    }

    fn check_progress(&mut self, io: &mut Io) -> Result<(), Lost> {
        for i in 0..self.slots.len() {
            let Slot { state, until_ns, .. } = self.slots[i];
            if state != SlotState::Free && io.now_ns >= until_ns {
                io.faults.unanswered += u64::from(state != SlotState::Ending);
                self.on_lost(io, i, Disconnect::Late(format!("{state:?} for {} s", OPERATION_NS_MAX / SECOND_NS)))?;
            }
        }
        Ok(())
    }

    fn running(&self, _: &Io) -> usize {
        self.slots.len() - self.free.len()
    }
}
