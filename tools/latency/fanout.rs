//! Watch fan-out: one session changes a znode that all others watch.
//!
//! A round belongs to one key. The set is sent and answered, and each watcher gets the event and sets its watch again,
//! because a watch triggers only once. Only then may the key change again. Several keys have rounds at the same time.
//! The latencies of a round count from when the set was due, because that is how long watchers wait; only setting the
//! watch again counts from its own request.

use std::collections::VecDeque;
use std::error::Error;
use std::sync::Arc;

use ringkeeper_core::proto::client::{EventType, ReplyHeader};

use crate::connection::Disconnect;
use crate::dial::{Server, Session};
use crate::event_loop::{Completed, EventLoop, Workload};
use crate::options::LoadOptions;
use crate::phase::{Phase, Room};
use crate::recorder::Recorder;
use crate::request::{Kind, ParentContext, Payloads, RepliedRequest, Template, Versions, child_path};
use crate::results::Outcome;

/// Index of the session that changes the znodes. The others watch.
const WRITER: usize = 0;

/// The key and the due time of an unanswered request.
type Pending = (u32, u64);
type Io = EventLoop<Pending>;

/// A key with its current round.
#[derive(Clone, Copy)]
struct Round {
    /// When the set was due.
    due_ns: u64,
    /// Answers, events and watches that are still missing. 0 between rounds.
    missing: usize,
}

struct Fanout {
    keys: Vec<Round>,
    /// The paths of the keys, as events contain them.
    paths: Vec<String>,
    /// Keys without a round, the longest waiting first.
    free: VecDeque<u32>,
    /// Whether there is a watch, by connection and key.
    watches: Vec<Vec<bool>>,
    set: Template,
    watch: Template,
    payloads: Payloads,
    versions: Versions,
}

/// Runs the load with `sessions` on the children of parent 0 below `root`.
pub fn run(
    options: &LoadOptions,
    servers: &[Server],
    sessions: Vec<Session>,
    root: &str,
) -> Result<Outcome, Box<dyn Error>> {
    let keys = options.keys();
    let payload_bytes = options.size as usize;
    let below = ParentContext { root, parent: 0, payload_bytes, multi_parts: 1, has_acl: false };
    let mut fanout = Fanout {
        // The first round of each key only sets the watches.
        keys: vec![Round { due_ns: 0, missing: sessions.len() - 1 }; keys as usize],
        paths: (0..keys).map(|key| child_path(root, 0, key)).collect(),
        free: VecDeque::new(),
        watches: vec![vec![false; keys as usize]; sessions.len()],
        set: Template::new(Kind::Set, below),
        watch: Template::new(Kind::Watch, below),
        payloads: Payloads::new(payload_bytes),
        versions: Versions::new(keys),
    };
    let mut io = EventLoop::new(servers, sessions)?;
    for watcher in WRITER + 1..io.connections.len() {
        for key in 0..keys {
            fanout.send(&mut io, watcher, key, 0);
        }
        io.flush(watcher);
    }
    let watched = io.drain(&mut fanout, &mut Recorder::idle(Arc::default()));
    io.faults.record_end(watched, fanout.missing());
    if !io.faults.is_empty() {
        let failed = io.faults.unanswered + io.faults.refused_total() + io.faults.wrong;
        return Err(format!("{failed} watches could not be set: {}", io.faults.describe()).into());
    }
    let (phase, ended) = Phase::measure(options, &mut io, &mut fanout, Room::Slots(keys as usize), Fanout::begin);
    io.faults.record_end(ended, fanout.missing());
    Ok(Outcome::new(vec![phase], io.faults, 0, 0))
}

impl Fanout {
    /// Begins a round, if a key is free.
    fn begin(&mut self, io: &mut Io, due_ns: u64) -> bool {
        let Some(key) = self.free.pop_front() else { return false };
        let watchers = io.connections.len() - 1;
        self.keys[key as usize] = Round { due_ns, missing: 1 + 2 * watchers };
        self.send(io, WRITER, key, due_ns);
        true
    }

    /// The writer sets the key, and any other session watches it.
    fn send(&mut self, io: &mut Io, i: usize, key: u32, due_ns: u64) {
        let template = if i == WRITER { &mut self.set } else { &mut self.watch };
        io.send(i, (key, due_ns), |out, xid| template.append(out, xid, key, None, &self.payloads));
    }

    /// Records one of the missing parts of a round.
    fn record_arrival(&mut self, key: u32) {
        let of_key = &mut self.keys[key as usize];
        if of_key.missing == 1 {
            self.free.push_back(key);
        }
        of_key.missing = of_key.missing.saturating_sub(1);
    }

    fn missing(&self) -> usize {
        self.keys.iter().map(|key| key.missing).sum()
    }
}

impl Workload<Pending> for Fanout {
    fn on_reply(&mut self, io: &mut Io, i: usize, pending: Pending, header: ReplyHeader, body: &[u8]) -> Completed {
        let (key, due_ns) = pending;
        // The server has set the watch before this answer, so events may follow.
        self.watches[i][key as usize] = i != WRITER;
        let (kind, template, versions) = match i {
            WRITER => (Kind::Set, &self.set, &mut self.versions),
            // A watcher may be ahead of the writer's own answer, so only the writer checks versions.
            _ => (Kind::Watch, &self.watch, &mut Versions::default()),
        };
        let replied = RepliedRequest { sequence: key, around: None, zxid: header.zxid.0 };
        if header.err != 0 {
            io.faults.refused(kind, header.err);
        } else if let Err(what) = template.check(body, replied, &self.payloads, versions) {
            io.faults.wrong(|| format!("{}: {what}", io.connections[i].link.server()));
        }
        self.record_arrival(key);
        Some((kind, due_ns))
    }

    fn on_event(&mut self, io: &mut Io, i: usize, kind: i32, path: &str) -> Result<Completed, Disconnect> {
        let what = match self.paths.binary_search_by(|known| known.as_str().cmp(path)) {
            Ok(key) if kind == EventType::NodeDataChanged as i32 && self.watches[i][key] => {
                self.watches[i][key] = false;
                self.record_arrival(key as u32);
                self.send(io, i, key as u32, io.now_ns);
                return Ok(Some((Kind::Event, self.keys[key].due_ns)));
            }
            Ok(_) => format!("event {kind} of {path} without a watch"),
            Err(_) => format!("an event of {path}"),
        };
        io.faults.wrong(|| format!("{}: {what}", io.connections[i].link.server()));
        Ok(None)
    }

    fn running(&self, _: &Io) -> usize {
        self.keys.len() - self.free.len()
    }
}
