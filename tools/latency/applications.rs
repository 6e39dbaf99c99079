//! Loads in the shapes of applications: see [`recipes`].
//!
//! An operation has several requests. It runs on one session, or on all of them if they watch what one writes. Its
//! latency ends when all of them are done. The first fault ends the load, because sessions wait for each other.

mod client;
mod recipes;

use std::collections::VecDeque;
use std::error::Error;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use ringkeeper_core::proto::client::ReplyHeader;
use ringkeeper_core::proto::frame;
use ringkeeper_core::proto::op::OpCode;

use self::client::{Client, Failure, RecipeRequest};
use self::recipes::{Recipe, WRITER};
use crate::clock::now_ns;
use crate::connection::Disconnect;
use crate::dial::{Server, open_sessions};
use crate::event_loop::{Completed, EventLoop, Workload};
use crate::faults::{Faults, Lost};
use crate::options::LoadOptions;
use crate::phase::{Phase, Room};
use crate::recorder::Recorder;
use crate::request::Kind;
use crate::results::Outcome;

/// Runs the load below `base`, which is empty. It is empty again after a load without faults or `--keep`.
pub fn run(options: &LoadOptions, servers: &[Server], base: &str) -> Result<Outcome, Box<dyn Error>> {
    let prepare_start_ns = now_ns();
    let sessions = open_sessions(servers, options.connections as usize, options.target.session_timeout)?;
    let all = 0..sessions.len();
    let writer = WRITER..WRITER + 1;
    let recipe = Recipe::new(options, base);
    let clients: Vec<Client> = all.clone().map(|_| Client::default()).collect();
    let io = &mut EventLoop::new(servers, sessions)?;
    let width = if options.op.has_watchers() { clients.len() } else { 1 };
    let groups = clients.len() / width;
    let mut tasks = Tasks {
        tasks: all.clone().map(|_| None).collect(),
        clients: &clients,
        width,
        groups: vec![(0, 0); groups],
        free: VecDeque::new(),
        busy: 0,
        failure: None,
    };
    tasks
        .run_on(io, writer.clone(), |session| recipe.prepare(&clients[session]))
        .and_then(|()| tasks.run_on(io, all.clone(), |session| recipe.join(session, &clients[session])))
        .map_err(|failure| format!("making the keys: {failure}"))?;
    let prepare_ns = now_ns() - prepare_start_ns;

    tasks.free = (0..groups).collect();
    let mut begun = 0;
    let (phase, ended) = Phase::measure(options, io, &mut tasks, Room::Slots(groups), |tasks, io, due_ns| {
        let Some(group) = tasks.free.pop_front() else { return false };
        let sessions = group * width..(group + 1) * width;
        tasks.start(io, sessions, due_ns, |session| recipe.operate(begun, session, &clients[session]));
        begun += 1;
        true
    });
    let measured = tasks.result(ended);
    let is_measured = measured.is_ok();

    let clean_up_start_ns = now_ns();
    let ended = measured.and_then(|()| {
        // The watchers first, so that the deletions trigger no events.
        tasks.run_on(io, WRITER + 1..all.end, |session| close(&clients[session]))?;
        if !options.target.keep {
            tasks.run_on(io, writer.clone(), |session| recipe.clean_up(&clients[session]))?;
        }
        tasks.run_on(io, writer, |session| close(&clients[session]))
    });
    let faults = ended.err().map(faults_of).unwrap_or_default();
    let mut outcome = Outcome::new(vec![phase], faults, prepare_ns, now_ns() - clean_up_start_ns);
    if !is_measured {
        outcome.backlog = None;
    }
    Ok(outcome)
}

async fn close(client: &Client) -> Result<(), Failure> {
    client.call(RecipeRequest::Close).await.map(drop)
}

fn faults_of(failure: Failure) -> Faults {
    let mut faults = Faults::default();
    match &failure {
        Failure::Refused(err, _) => {
            faults.refused(Kind::Recipe, *err);
            faults.add_message(failure.to_string());
        }
        Failure::Wrong(_) => faults.wrong(|| failure.to_string()),
        Failure::Lost(_) => {
            faults.lost(|| failure.to_string());
            faults.unanswered += 1;
        }
    }
    faults
}

type Task<'a> = Pin<Box<dyn Future<Output = Result<(), Failure>> + 'a>>;
/// The loop keeps the opcode of each request.
type Io = EventLoop<i32>;

/// Polls the task of a session whenever that session has input.
struct Tasks<'a> {
    /// By session.
    tasks: Vec<Option<Task<'a>>>,
    clients: &'a [Client],
    /// Number of sessions in a group, which has one operation at a time.
    width: usize,
    /// For each group: when its operation was due, and how many of its tasks run.
    groups: Vec<(u64, usize)>,
    /// Groups whose tasks have ended, the longest waiting first.
    free: VecDeque<usize>,
    /// Number of groups with running tasks.
    busy: usize,
    /// The first failure of a task.
    failure: Option<Failure>,
}

impl<'a> Tasks<'a> {
    /// Runs a task on each of these sessions, and waits for their ends.
    fn run_on<T>(&mut self, io: &mut Io, sessions: Range<usize>, task: impl Fn(usize) -> T) -> Result<(), Failure>
    where
        T: Future<Output = Result<(), Failure>> + 'a,
    {
        self.start(io, sessions, io.now_ns, task);
        let ended = io.drain(self, &mut Recorder::idle(Arc::default()));
        self.result(ended)
    }

    /// The first failure of a task or of a connection.
    fn result(&mut self, ended: Result<(), Lost>) -> Result<(), Failure> {
        self.failure.take().map_or(ended.map_err(|Lost(why)| Failure::Lost(why)), Err)
    }

    fn start<T>(&mut self, io: &mut Io, sessions: Range<usize>, due_ns: u64, task: impl Fn(usize) -> T)
    where
        T: Future<Output = Result<(), Failure>> + 'a,
    {
        for session in sessions.clone() {
            self.tasks[session] = Some(Box::pin(task(session)));
            let (_, running) = self.groups[session / self.width];
            self.groups[session / self.width] = (due_ns, running + 1);
            self.busy += usize::from(running == 0);
        }
        // The writer last, so that the watchers wait when its request leaves.
        for session in sessions.rev() {
            self.advance(io, session);
            io.flush(session);
        }
    }

    /// Polls the task of a session, and queues its requests.
    fn advance(&mut self, io: &mut Io, session: usize) -> Completed {
        let polled = self.tasks[session].as_mut()?.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        let mut unsent = self.clients[session].unsent.borrow_mut();
        for request in frame::Request::all(&unsent) {
            io.send(session, request.op, |out, xid| frame::Request { xid, ..request }.put(out));
        }
        unsent.clear();
        let Poll::Ready(result) = polled else { return None };
        self.tasks[session] = None;
        if let Err(failure) = result {
            self.failure.get_or_insert(failure);
            return None;
        }
        let (due_ns, running) = &mut self.groups[session / self.width];
        *running -= 1;
        if *running > 0 {
            return None;
        }
        self.busy -= 1;
        self.free.push_back(session / self.width);
        Some((Kind::Recipe, *due_ns))
    }
}

impl Workload<i32> for Tasks<'_> {
    fn on_reply(&mut self, io: &mut Io, i: usize, op: i32, header: ReplyHeader, body: &[u8]) -> Completed {
        if op == OpCode::CloseSession as i32 {
            io.disconnect(i);
        }
        self.clients[i].on_reply(header.err, body);
        self.advance(io, i)
    }

    fn on_event(&mut self, io: &mut Io, i: usize, kind: i32, path: &str) -> Result<Completed, Disconnect> {
        if let Err(failure) = self.clients[i].on_event(kind, path) {
            self.failure.get_or_insert(failure);
        }
        Ok(self.advance(io, i))
    }

    /// After a failure, the other tasks may never end.
    fn running(&self, _: &Io) -> usize {
        if self.failure.is_some() { 0 } else { self.busy }
    }

    fn has_work(&self) -> bool {
        self.failure.is_none()
    }
}
