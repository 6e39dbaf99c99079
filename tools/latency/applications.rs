//! Loads in the shapes of applications: see [`recipes`].
//!
//! An operation has several requests. It runs on one session, or on all of them if they watch what one writes. Its
//! latency ends when all of them are done. The first fault ends the load, because sessions wait for each other.

mod client;
mod recipes;

use std::collections::VecDeque;
use std::error::Error;
use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Context, Waker};
use std::time::Duration;

use mio::{Events, Interest, Poll, Token};

use self::client::{Client, Failure, Request};
use self::recipes::{Recipe, WRITER};
use crate::clock::{MS_NS, SECOND_NS, Ticker, now_ns};
use crate::dial::{Server, Session, open_sessions};
use crate::faults::Faults;
use crate::live::Live;
use crate::options::LoadOptions;
use crate::pipe::Pipe;
use crate::progress::Progress;
use crate::recorder::{Recorder, Window, Wire};
use crate::request::Kind;
use crate::results::Outcome;
use crate::schedule::Schedule;
use crate::worker::{Backlog, Recovery};

/// If all running tasks wait for this long, the load fails.
const STALL_NS_MAX: u64 = 30 * SECOND_NS;
/// The longest sleep.
const SLEEP_NS: u64 = 20 * MS_NS;
/// Idle sessions send so many pings in their timeout.
const PINGS_PER_TIMEOUT: u64 = 4;

/// Runs the load below `base`, which is empty. It is empty again after a load without faults or `--keep`.
pub fn run(options: &LoadOptions, servers: &[Server], base: &str) -> Result<Outcome, Box<dyn Error>> {
    let prepare_start_ns = now_ns();
    let sessions = open_sessions(servers, options.connections as usize, options.target.session_timeout)?;
    let (all, writer) = (0..sessions.len(), WRITER..WRITER + 1);
    let recipe = Recipe::new(options, base);
    let clients: Vec<Client> = all.clone().map(|_| Client::default()).collect();
    let mut driver = Driver::new(servers, sessions, &clients)?;
    driver
        .run_on(writer.clone(), |_, client| recipe.prepare(client))
        .and_then(|()| driver.run_on(all.clone(), |session, client| recipe.join(session, client)))
        .map_err(|failure| format!("making the keys: {failure}"))?;

    let start_ns = now_ns();
    let from_ns = start_ns + options.warmup_ns();
    let until_ns = options.duration_ns().map_or(u64::MAX, |duration_ns| from_ns + duration_ns);
    let live = Arc::<Live>::default();
    let window = Window { from_ns, until_ns, by_due_time: options.rate.is_some() };
    let mut recorder = Recorder::new(window, Arc::clone(&live), &options.target.server_pid);
    let progress = Progress::of_measurement("", live, options);
    let measured = driver.load(&recipe, options, start_ns, &mut recorder);
    recorder.finish(driver.wire);
    drop(progress);

    let clean_up_start_ns = now_ns();
    let backlog = options.rate.and(measured.as_ref().ok().copied());
    let ended = measured.and_then(|_| {
        // The watchers first, so that the deletions trigger no events.
        driver.close(WRITER + 1..all.end)?;
        if !options.target.keep {
            driver.run_on(writer.clone(), |_, client| recipe.clean_up(client))?;
        }
        driver.close(writer)
    });
    Ok(Outcome {
        summary: Recorder::summarize(vec![recorder]),
        backlog,
        faults: ended.err().map(faults_of).unwrap_or_default(),
        recovery: Recovery::default(),
        during: None,
        kept: None,
        prepare_ns: start_ns - prepare_start_ns,
        clean_up_ns: now_ns() - clean_up_start_ns,
    })
}

fn faults_of(failure: Failure) -> Faults {
    let mut faults = Faults::default();
    match &failure {
        Failure::Refused(err, _) => {
            faults.refused(Kind::Recipe, *err);
            faults.say(failure.to_string());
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

/// A session with its connection and its task.
struct Peer<'a> {
    client: &'a Client,
    pipe: Pipe,
    server: &'a str,
    task: Option<Task<'a>>,
    /// Whether it has sent a request since the last pings.
    is_active: bool,
    /// Whether the server may close the connection.
    is_closing: bool,
}

/// Does the I/O of all sessions, and polls their tasks.
struct Driver<'a> {
    poll: Poll,
    events: Events,
    ticker: Ticker,
    peers: Vec<Peer<'a>>,
    /// The sessions whose tasks have ended.
    ended: Vec<usize>,
    /// When a task last began or sent a request.
    progress_ns: u64,
    pinged_ns: u64,
    ping_interval_ns: u64,
    wire: Wire,
}

impl<'a> Driver<'a> {
    fn new(servers: &'a [Server], sessions: Vec<Session>, clients: &'a [Client]) -> io::Result<Driver<'a>> {
        let poll = Poll::new()?;
        let timeout_ms = sessions.iter().map(|session| session.timeout_ms).min().unwrap_or_default();
        let mut peers = Vec::with_capacity(sessions.len());
        for (i, (session, client)) in sessions.into_iter().zip(clients).enumerate() {
            let server = &servers[session.server].name;
            let mut pipe = Pipe::new(session.into_stream()?);
            poll.registry().register(pipe.stream.tcp_mut(), Token(i), Interest::READABLE | Interest::WRITABLE)?;
            peers.push(Peer { client, pipe, server, task: None, is_active: false, is_closing: false });
        }
        Ok(Driver {
            ticker: Ticker::new(&poll)?,
            poll,
            events: Events::with_capacity(1024),
            peers,
            ended: Vec::new(),
            progress_ns: now_ns(),
            pinged_ns: now_ns(),
            ping_interval_ns: timeout_ms * MS_NS / PINGS_PER_TIMEOUT,
            wire: Wire::default(),
        })
    }

    /// Begins operations until the end of the recorder's window, and waits for their ends.
    fn load(
        &mut self,
        recipe: &'a Recipe,
        options: &LoadOptions,
        start_ns: u64,
        recorder: &mut Recorder,
    ) -> Result<Backlog, Failure> {
        // A group of sessions has one operation at a time: when it was due, and how many of its tasks run.
        let width = if options.op.has_watchers() { self.peers.len() } else { 1 };
        let mut groups = vec![(0, 0); self.peers.len() / width];
        let mut free: VecDeque<usize> = (0..groups.len()).collect();
        let mut schedule = options.rate.map(|rate| Schedule::new(start_ns, rate, 0, 1));
        let mut backlog = Backlog { limit: groups.len(), ..Backlog::default() };
        let (mut begun, count) = (0, options.count.unwrap_or(u64::MAX));
        let mut end_ns;
        loop {
            let now = now_ns();
            end_ns = recorder.tick(now, self.wire);
            for session in self.ended.drain(..) {
                let (due_ns, running) = &mut groups[session / width];
                *running -= 1;
                if *running == 0 {
                    recorder.complete(Kind::Recipe, *due_ns, now);
                    recorder.batch(1, now);
                    free.push_back(session / width);
                }
            }
            while let Some(&group) = free.front().filter(|_| begun < count && now < end_ns) {
                let due_ns = schedule.as_ref().map_or(now, Schedule::next_due_ns);
                if due_ns > now {
                    self.ticker.once(due_ns.max(now + Ticker::NS_MIN)).map_err(lost)?;
                    break;
                }
                free.pop_front();
                groups[group] = (due_ns, width);
                // The writer last, so that the watchers wait when its request leaves.
                for session in (group * width..(group + 1) * width).rev() {
                    self.start(session, Box::pin(recipe.operate(begun, session, self.peers[session].client)))?;
                }
                begun += 1;
                if let Some(schedule) = &mut schedule {
                    recorder.sent(due_ns, now);
                    backlog.held_back += u64::from(now - due_ns > SLEEP_NS);
                    schedule.advance();
                }
            }
            backlog.peak = backlog.peak.max(groups.len() - free.len());
            if free.len() == groups.len() {
                if begun == count || now >= end_ns {
                    break;
                }
                self.progress_ns = now;
            }
            self.turn()?;
        }
        backlog.never_sent = schedule.map_or(0, |schedule| schedule.left_before(end_ns)).min(count - begun);
        Ok(backlog)
    }

    /// Runs a task on each of these sessions, and waits for their ends.
    fn run_on<T: Future<Output = Result<(), Failure>> + 'a>(
        &mut self,
        sessions: Range<usize>,
        task: impl Fn(usize, &'a Client) -> T,
    ) -> Result<(), Failure> {
        for session in sessions.clone() {
            self.start(session, Box::pin(task(session, self.peers[session].client)))?;
        }
        while self.ended.len() < sessions.len() {
            self.turn()?;
        }
        self.ended.clear();
        Ok(())
    }

    fn close(&mut self, sessions: Range<usize>) -> Result<(), Failure> {
        self.peers[sessions.clone()].iter_mut().for_each(|peer| peer.is_closing = true);
        self.run_on(sessions, |_, client| async move { client.call(Request::Close).await.map(drop) })
    }

    fn start(&mut self, session: usize, task: Task<'a>) -> Result<(), Failure> {
        self.peers[session].task = Some(task);
        self.progress_ns = now_ns();
        self.advance(session)
    }

    /// Waits for input or a timeout, and continues the tasks that have input.
    fn turn(&mut self) -> Result<(), Failure> {
        match self.poll.poll(&mut self.events, Some(Duration::from_nanos(SLEEP_NS))) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(()),
            other => other.map_err(lost)?,
        }
        for token in self.events.iter().map(|event| event.token()).collect::<Vec<_>>() {
            match token {
                Ticker::TOKEN => self.ticker.acknowledge().map_err(lost)?,
                Token(session) => self.serve(session)?,
            }
        }
        let now = now_ns();
        if now - self.progress_ns > STALL_NS_MAX {
            return Err(Failure::Lost(format!("no reply or event for {} s", STALL_NS_MAX / SECOND_NS)));
        }
        if now - self.pinged_ns >= self.ping_interval_ns {
            self.pinged_ns = now;
            for session in 0..self.peers.len() {
                let peer = &mut self.peers[session];
                if !std::mem::take(&mut peer.is_active) && !peer.is_closing {
                    peer.client.ping();
                    self.flush(session)?;
                }
            }
        }
        Ok(())
    }

    fn serve(&mut self, session: usize) -> Result<(), Failure> {
        let (peer, mut frames) = (&mut self.peers[session], Vec::new());
        if peer.is_closing && peer.task.is_none() {
            return Ok(());
        }
        let server = peer.server;
        let (bytes, is_end) = peer.pipe.receive(&mut frames).map_err(|error| lost(format!("{server}: {error}")))?;
        self.wire.received_bytes += bytes;
        frames.into_iter().try_for_each(|frame| peer.client.received(frame))?;
        self.advance(session)?;
        let peer = &self.peers[session];
        if is_end && !(peer.is_closing && peer.task.is_none()) {
            return Err(lost(format!("{server}: closed by the server")));
        }
        Ok(())
    }

    /// Polls the task of a session, and sends its requests.
    fn advance(&mut self, session: usize) -> Result<(), Failure> {
        let peer = &mut self.peers[session];
        if let Some(running) = &mut peer.task
            && let task::Poll::Ready(result) = running.as_mut().poll(&mut Context::from_waker(Waker::noop()))
        {
            result?;
            peer.task = None;
            self.ended.push(session);
        }
        if !peer.client.unsent.borrow().is_empty() {
            (peer.is_active, self.progress_ns) = (true, now_ns());
        }
        self.flush(session)
    }

    fn flush(&mut self, session: usize) -> Result<(), Failure> {
        let Peer { client, pipe, server, .. } = &mut self.peers[session];
        pipe.unsent.append(&mut client.unsent.borrow_mut());
        self.wire.sent_bytes += pipe.flush().map_err(|error| lost(format!("{server}: {error}")))?;
        Ok(())
    }
}

fn lost(why: impl ToString) -> Failure {
    Failure::Lost(why.to_string())
}
