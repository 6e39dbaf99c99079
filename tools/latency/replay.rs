//! `replay`: sends the writes of a data directory to a server.
//!
//! ```text
//! <prefix>/run-<time>-<pid>/copy-1/…      the snapshot's tree, without /zookeeper
//!                          /copy-2/…
//! ```
//!
//! Each copy has one connection, which keeps the order of the log. The log is read once for all copies, so they advance
//! together. Each phase has its own sessions, because loading a tree may take longer than their timeout.

mod recording;
mod redaction;
mod writes;

use std::error::Error;
use std::ops::ControlFlow;
use std::sync::Arc;

use ringkeeper_core::proto::txn::LoggedTxn;
use ringkeeper_core::tree::{DataTree, Tree, Znode};
use ringkeeper_core::types::Zxid;

use self::recording::Recording;
use self::redaction::Redaction;
use self::writes::{Writes, is_internal};
use crate::clock::{MS_NS, SECOND_NS, now_ns};
use crate::dial::{Control, Server};
use crate::faults::Faults;
use crate::interrupt;
use crate::live::Live;
use crate::numbers::thousands;
use crate::options::{ReplayOptions, Speed};
use crate::pipeline::{BULK_OUTSTANDING, Lost, Pipeline, Request};
use crate::progress::Progress;
use crate::recorder::{Recorder, Window};
use crate::results::{Outcome, Replayed, Run};
use crate::schedule::Backlog;
use crate::subtree::SubtreeRoot;
use crate::worker::Recovery;

/// Most unanswered requests of a paced replay. Later ones are sent late. Latencies count from the due times.
const BACKLOG_MAX: usize = 100_000;
const NOT_REPRODUCED: &str = "reads, watches, ACLs, protected values and names, versions, sessions and their concurrency; all znodes are persistent";

/// Errors mean that nothing was measured.
pub fn run(options: &ReplayOptions) -> Result<(Run, Outcome), Box<dyn Error>> {
    let target = &options.target;
    let servers = Server::resolve_all(&options.target)?;
    // Reading the directory may take long, so check first whether there is a server.
    Control::open(&servers, target.session_timeout)?.close()?;
    let (recording, base) = Recording::open(options)?;
    let redaction = redaction_for(&recording, base.tree())?;
    let Recording { first, last, transactions, .. } = &recording;
    let seconds = (last.time_ms - first.time_ms) / 1000;
    eprintln!("Replaying {} transactions of {seconds} s, from {first} to {last}", thousands(*transactions as f64));
    let top = SubtreeRoot::make(&servers, target, 0)?;
    let roots = (1..=options.copies).map(|copy| format!("{}/copy-{copy}", top.root)).collect();
    let mut replayed = Replay { options, servers: &servers, roots, recording, redaction }.run(base);
    top.end(&servers, target, replayed.as_mut().ok().map(|(outcome, _)| outcome));
    let (outcome, replay) = replayed?;
    let run = Run {
        op: "replay".to_owned(),
        connections: options.copies,
        outstanding: (options.speed == Speed::Max).then_some(options.outstanding),
        threads: 1,
        keys: replay.znodes as u32,
        replay: Some(replay),
        ..Run::measured(target, &outcome)
    };
    Ok((run, outcome))
}

/// Reads all ACLs before the first value is sent, also those beyond `--duration`.
fn redaction_for(recording: &Recording, base: &Tree) -> Result<Redaction, Box<dyn Error>> {
    let mut redaction = Redaction::default();
    redaction.add_tree(base);
    recording.each(|logged| {
        redaction.add_transaction(&logged.txn);
        if interrupt::is_requested() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    if interrupt::is_requested() { Err(interrupt::TOO_EARLY.into()) } else { Ok(redaction) }
}

struct Replay<'a> {
    options: &'a ReplayOptions,
    servers: &'a [Server],
    roots: Vec<String>,
    recording: Recording,
    redaction: Redaction,
}

/// The timed phase.
struct Sender<'a> {
    options: &'a ReplayOptions,
    pipeline: Pipeline,
    start_ns: u64,
    /// The last transaction that was sent or left out, and its time.
    last: (Zxid, i64),
    /// The time from the first transaction to that one. A clock that went back counts as no time.
    recorded_ms: u64,
    writes: u64,
    left_out: u64,
    backlog: Backlog,
}

impl Replay<'_> {
    fn run(&self, base: DataTree) -> Result<(Outcome, Replayed), Box<dyn Error>> {
        let prepare_start_ns = now_ns();
        let create = |path, value, _: Znode<'_>| Request::Create(path, value);
        let (znodes, faults) =
            self.for_each_znode("making the tree", base.tree(), create, || !interrupt::is_requested())?;
        if !faults.is_empty() {
            return Err(format!("making the tree: {}", faults.describe()).into());
        }
        let mut writes = Writes::after(base.tree(), &self.redaction, self.roots.last().map_or(0, String::len));
        drop(base);
        let prepare_ns = now_ns() - prepare_start_ns;

        let (mut sender, progress) = self.begin()?;
        let mut sent = Ok(());
        let mut invalid = Ok(());
        let read = self.recording.each(|logged| {
            let flow = writes.of(logged).map_err(|why| invalid = Err(why));
            let flow = flow.and_then(|requests| sender.send(logged, requests).map_err(|lost| sent = Err(lost)));
            flow.unwrap_or(ControlFlow::Break(()))
        });
        let summary = Recorder::summarize(vec![sender.pipeline.finish(sent)]);
        drop(progress);
        let Sender { pipeline, last: (last, _), recorded_ms, writes, left_out, backlog, .. } = sender;
        let backlog = Backlog { peak: pipeline.outstanding_peak, ..backlog };
        let mut faults = pipeline.close()?;
        read.and(invalid.map_err(Box::from))?;
        if summary.completed == 0 && faults.is_empty() {
            let why = if interrupt::is_requested() { interrupt::TOO_EARLY } else { "the log has no writes to replay" };
            return Err(why.into());
        }

        let (compared, source_error) = match faults.is_empty().then(|| self.recording.state_after(last)) {
            Some(Ok(expected)) => (self.compare(expected.tree(), &mut faults), None),
            Some(Err(error)) => (None, Some(error.to_string())),
            None => (None, None),
        };
        let speed = if let Speed::Times(factor) = self.options.speed { Some(factor) } else { None };
        let replayed = Replayed {
            directory: self.options.directory.display().to_string(),
            first: self.recording.first.zxid.to_string(),
            last: last.to_string(),
            recorded_seconds: recorded_ms as f64 / 1e3,
            speed,
            writes,
            left_out,
            znodes,
            compared,
            source_error,
            not_reproduced: NOT_REPRODUCED.to_owned(),
        };
        let backlog = speed.map(|_| backlog);
        let recovery = Recovery::default();
        Ok((
            Outcome { summary, backlog, faults, recovery, during: None, kept: None, prepare_ns, clean_up_ns: 0 },
            replayed,
        ))
    }

    fn begin(&self) -> Result<(Sender<'_>, Progress), Box<dyn Error>> {
        let Replay { options, recording, .. } = self;
        let mut pipeline = Pipeline::open(self.servers, &options.target, &self.roots)?;
        let live = Arc::<Live>::default();
        let start_ns = now_ns();
        let until_ns = options.duration.map_or(u64::MAX, |seconds| start_ns + (seconds * SECOND_NS as f64) as u64);
        let window = Window { from_ns: start_ns, until_ns, by_due_time: options.speed != Speed::Max };
        pipeline.recorder = Recorder::new(window, Arc::clone(&live), &options.target.server_pid);
        let progress = Progress::of_bulk("replay", live, recording.transactions * u64::from(options.copies));
        let last = (recording.begin, recording.first.time_ms);
        let backlog = Backlog { limit: BACKLOG_MAX, ..Backlog::default() };
        Ok((Sender { options, pipeline, start_ns, last, recorded_ms: 0, writes: 0, left_out: 0, backlog }, progress))
    }

    /// Compares each copy with the source's tree. If each expected znode exists and has as many children as expected,
    /// there is no other. Returns the number of znodes, if all were compared.
    fn compare(&self, expected: &Tree, faults: &mut Faults) -> Option<u64> {
        let verify = |path: String, value: Option<Vec<u8>>, znode: Znode<'_>| {
            let is_replayed = |child: &Znode<'_>| !path.is_empty() || child.name() != b"zookeeper";
            let children = znode.unsorted_children().filter(is_replayed).count();
            Request::Verify(path, value.unwrap_or_default(), children)
        };
        match self.for_each_znode("comparing", expected, verify, || true) {
            Ok((znodes, found)) => {
                faults.add(found);
                Some(znodes)
            }
            Err(error) => {
                faults.unanswered += 1;
                faults.add_message(format!("the final state was not compared: {error}"));
                None
            }
        }
    }

    /// Sends a request for each znode to all copies, parents first. `request` gets its redacted path and value.
    /// Returns the number of znodes.
    fn for_each_znode(
        &self,
        label: &str,
        tree: &Tree,
        request: impl Fn(String, Option<Vec<u8>>, Znode<'_>) -> Request,
        should_continue: impl Fn() -> bool,
    ) -> Result<(u64, Faults), Box<dyn Error>> {
        let live = Arc::default();
        let mut pipeline = Pipeline::open(self.servers, &self.options.target, &self.roots)?;
        pipeline.recorder = Recorder::idle(Arc::clone(&live));
        let _progress = Progress::of_bulk(label, live, (tree.node_count() as u64) * self.roots.len() as u64);
        // Another server of an ensemble may be behind.
        pipeline.send_to_all(Request::Sync, 1, None)?;
        let mut walk = tree.walk();
        let mut znodes = 0;
        while let Some((path, znode)) = walk.next()
            && should_continue()
        {
            let path = String::from_utf8_lossy(path);
            if !is_internal(&path) {
                let value = self.redaction.value(&path, znode.data(), znode.meta().mzxid);
                pipeline.send_to_all(request(self.redaction.path(&path), value, znode), BULK_OUTSTANDING, None)?;
                znodes += 1;
            }
        }
        let faults = pipeline.close()?;
        if should_continue() { Ok((znodes, faults)) } else { Err(interrupt::TOO_EARLY.into()) }
    }
}

impl Sender<'_> {
    /// Sends the requests of a transaction when it is due. Breaks if the benchmark ends before that.
    fn send(&mut self, logged: &LoggedTxn<'_>, requests: Vec<Request>) -> Result<ControlFlow<()>, Lost> {
        let zxid = logged.header.zxid;
        let time_ms = logged.header.time.0;
        let recorded_ms = self.recorded_ms.saturating_add(time_ms.saturating_sub(self.last.1).max(0) as u64);
        let (due_ns, outstanding) = match self.options.speed {
            Speed::Times(factor) => {
                let due_ns = self.start_ns.saturating_add((recorded_ms as f64 * MS_NS as f64 / factor) as u64);
                (Some(due_ns), BACKLOG_MAX.div_ceil(self.options.copies as usize))
            }
            Speed::Max => (None, self.options.outstanding as usize),
        };
        loop {
            let now = now_ns();
            if now >= self.pipeline.tick(now) {
                return Ok(ControlFlow::Break(()));
            }
            match due_ns.filter(|due_ns| *due_ns > now) {
                Some(due_ns) => self.pipeline.wait(due_ns)?,
                None => break,
            }
        }
        self.left_out += u64::from(requests.is_empty());
        for request in requests {
            let has_waited = self.pipeline.send_to_all(request, outstanding, due_ns)?;
            if let Some(due_ns) = due_ns {
                self.pipeline.recorder.sent(due_ns, now_ns());
                self.backlog.held_back += u64::from(has_waited) * u64::from(self.options.copies);
            }
            self.writes += 1;
        }
        self.last = (zxid, time_ms);
        self.recorded_ms = recorded_ms;
        Ok(ControlFlow::Continue(()))
    }
}
