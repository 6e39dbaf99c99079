//! A whole run: creates the subtree, applies the load, and removes the subtree.
//!
//! ```text
//! <prefix>/run-<time>-<pid>      the root: new for every run
//!     /p00000                    one parent per connection, so that no znode has too many children
//!         /n0000000000 …         the keys, or what the creates made
//! ```

use std::error::Error;
use std::ops::Range;
use std::sync::Arc;
use std::thread;

use ringkeeper_core::proto::ErrorCode;

use crate::applications;
use crate::clock::now_ns;
use crate::dial::{Server, open_sessions};
use crate::fanout;
use crate::faults::{Faults, Lost};
use crate::interrupt;
use crate::lane::{Lane, Mix};
use crate::live::Live;
use crate::options::{LoadOptions, Op};
use crate::parts;
use crate::phase::{Phase, START_DELAY_NS};
use crate::progress::Progress;
use crate::recorder::Recorder;
use crate::request::{Kind, parent_path};
use crate::results::Outcome;
use crate::sessions;
use crate::side_command::Runner;
use crate::subtree::SubtreeRoot;
use crate::worker::{Recovery, Worker};

/// Unanswered requests per connection while the subtree is created and removed.
const BULK_OUTSTANDING: usize = 32;

/// Runs the load. Errors mean that nothing was measured.
pub fn run(options: &LoadOptions) -> Result<Outcome, Box<dyn Error>> {
    if matches!(options.op, Op::Session | Op::Resume) {
        return sessions::run(options);
    }
    if options.op == Op::Parts || options.reuse.is_some() {
        return parts::run(options);
    }
    if options.op.is_recipe() {
        return run_recipe(options);
    }
    // The keys of a fan-out have the same parent.
    let around = match options.op {
        Op::Watch => LoadOptions { connections: 1, threads: 1, ..options.clone() },
        _ => options.clone(),
    };
    let mut trial = Trial::open(&around)?;
    let mut outcome = match options.op {
        Op::Watch => trial.measure_fan_out(options, &around)?,
        _ => trial.measure(options, "")?,
    };
    trial.close(&around, &mut outcome)?;
    Ok(outcome)
}

fn run_recipe(options: &LoadOptions) -> Result<Outcome, Box<dyn Error>> {
    let servers = Server::resolve_all(&options.target)?;
    let top = SubtreeRoot::make(&servers, &options.target, 1)?;
    let outcome = applications::run(options, &servers, &parent_path(&top.root, 0));
    let mut outcome = outcome.inspect_err(|_| top.discard(&servers, &options.target))?;
    if options.target.keep || !outcome.faults.is_empty() {
        outcome.kept = Some(top.name);
    } else {
        top.remove(&servers, &options.target)?;
    }
    Ok(outcome)
}

/// Runs several loads with the same sessions and znodes. `next` gets the results so far, and returns the options of the
/// next run, or `None` after the last.
pub fn run_steps(
    options: &LoadOptions,
    mut next: impl FnMut(&[(LoadOptions, Outcome)]) -> Option<LoadOptions>,
) -> Result<Vec<(LoadOptions, Outcome)>, Box<dyn Error>> {
    let mut trial = Trial::open(options)?;
    let mut steps = Vec::new();
    while let Some(step) = next(&steps) {
        let outcome = trial.measure(&step, &format!("step {}: ", steps.len() + 1))?;
        let is_broken = outcome.faults.lost > 0;
        steps.push((step, outcome));
        if is_broken || interrupt::is_requested() {
            break;
        }
    }
    if let Some((_, last)) = steps.last_mut() {
        trial.close(options, last)?;
    }
    if interrupt::is_requested() {
        // The step was in its warm-up.
        let unmeasured = steps.pop_if(|(_, last)| last.summary.window_ns == 0);
        let (_, last) = steps.last_mut().ok_or(interrupt::TOO_EARLY)?;
        if let Some((_, unmeasured)) = unmeasured {
            last.faults.add(unmeasured.faults);
            last.kept = unmeasured.kept;
        }
    }
    Ok(steps)
}

/// A subtree with its keys, and the sessions for the load.
struct Trial {
    servers: Arc<[Server]>,
    top: SubtreeRoot,
    load: Load,
    prepare_ns: u64,
}

impl Trial {
    fn open(options: &LoadOptions) -> Result<Trial, Box<dyn Error>> {
        let servers: Arc<[Server]> = Server::resolve_all(&options.target)?;
        let top = SubtreeRoot::make(&servers, &options.target, options.connections)?;
        let prepare_start_ns = now_ns();
        let load = Load::open(options, &servers, &top.root, Shares::new(options));
        let load = load.inspect_err(|_| top.discard(&servers, &options.target))?;
        let mut trial = Trial { servers, top, load, prepare_ns: 0 };
        trial.load.prepare().inspect_err(|_| trial.discard(options))?;
        trial.prepare_ns = now_ns() - prepare_start_ns;
        Ok(trial)
    }

    /// Removes the subtree after an error.
    fn discard(&mut self, options: &LoadOptions) {
        // If one of these fails, so does the removal of the root, which reports it.
        let _ = self.load.clean_up(&mut Faults::default()).and_then(|()| self.load.close());
        self.top.discard(&self.servers, &options.target);
    }

    /// Runs one measurement. `label` begins the progress line.
    fn measure(&mut self, options: &LoadOptions, label: &str) -> Result<Outcome, Box<dyn Error>> {
        Ok(Outcome { prepare_ns: self.prepare_ns, ..self.load.measure(options, label)? })
    }

    /// Runs the measurement of a fan-out, which has its own sessions.
    fn measure_fan_out(&mut self, options: &LoadOptions, around: &LoadOptions) -> Result<Outcome, Box<dyn Error>> {
        // The other sessions would expire meanwhile.
        self.load.close()?;
        let sessions = open_sessions(&self.servers, options.connections as usize, options.target.session_timeout);
        let fan_out = |sessions| fanout::run(options, &self.servers, sessions, &self.top.root);
        let fanned_out = sessions.map_err(Box::from).and_then(fan_out);
        let present = std::mem::take(&mut self.load.present);
        self.load = Load::open(around, &self.servers, &self.top.root, self.load.shares)?;
        self.load.present = present;
        Ok(Outcome { prepare_ns: self.prepare_ns, ..fanned_out.inspect_err(|_| self.discard(around))? })
    }

    /// Removes the subtree and closes the sessions. Adds faults to the last outcome.
    fn close(mut self, options: &LoadOptions, outcome: &mut Outcome) -> Result<(), Box<dyn Error>> {
        let clean_up_start_ns = now_ns();
        let Outcome { faults, kept, .. } = outcome;
        if !options.target.keep {
            self.load.clean_up(faults)?;
        }
        let is_connected = self.load.is_connected();
        // Before the next connection, because these may be as many as `maxClientCnxns` allows.
        self.load.close()?;
        if options.target.keep {
            *kept = Some(self.top.name);
        } else if !is_connected {
            // Lost connections may leave unknown znodes. The faults already mention them.
            faults.add_message(format!("{} was not deleted: all connections are closed", self.top.name));
        } else if let Err(error) = self.top.remove(&self.servers, &options.target) {
            if faults.is_empty() {
                return Err(error);
            }
            faults.add_message(error.to_string());
        }
        outcome.clean_up_ns = now_ns() - clean_up_start_ns;
        Ok(())
    }
}

/// How keys and operations are divided among connections.
#[derive(Clone, Copy)]
struct Shares {
    connections: u32,
    keys: u32,
    count: Option<u64>,
}

impl Shares {
    fn new(options: &LoadOptions) -> Shares {
        Shares { connections: options.connections, keys: options.keys(), count: options.count }
    }

    /// Number of keys below the connection's own parent.
    fn keys(self, connection: u32) -> u32 {
        self.keys / self.connections + u32::from(connection < self.keys % self.connections)
    }

    /// The parent of the connection's keys: its own, unless there are fewer keys than connections.
    fn parent(self, connection: u32) -> u32 {
        if self.keys > 0 && self.keys < self.connections { connection % self.keys } else { connection }
    }

    /// Number of operations of the connection in the measurement.
    fn operations(self, connection: u32) -> u64 {
        let connections = u64::from(self.connections);
        match self.count {
            Some(count) => count / connections + u64::from(u64::from(connection) < count % connections),
            None => u64::MAX,
        }
    }

    /// The work of a connection in a measurement. `present` are the children of its own parent.
    fn lane(self, connection: u32, options: &LoadOptions, present: &Range<u32>) -> Lane {
        if connection >= options.connections {
            return Lane::idle();
        }
        let parent = self.parent(connection);
        let operations = self.operations(connection);
        // Steps of a sweep with fewer connections leave out the last ones, and so their parents.
        let is_exclusive = self.keys >= self.connections;
        let around = |mix| {
            let around = Some(self.keys(parent));
            Lane { parent, mix, first: 0, around, spread: options.spread, is_exclusive, operations }
        };
        match options.op {
            Op::Set => around(Mix::Only(Kind::Set)),
            Op::Get => around(Mix::Only(Kind::Get)),
            Op::Multi => around(Mix::Only(Kind::Multi)),
            Op::Mixed => around(Mix::Reads(options.reads)),
            Op::Watch
            | Op::Session
            | Op::Resume
            | Op::Lock
            | Op::Queue
            | Op::Discovery
            | Op::Poll
            | Op::Cache
            | Op::Parts => {
                unreachable!("they have workloads of their own")
            }
            Op::Create => Lane::growing(connection, Kind::Create, present.end, operations),
            Op::Delete => Lane::growing(connection, Kind::Delete, present.start, operations.min(present.len() as u64)),
        }
    }
}

/// The workers, one per thread. Connection `i` of the run is connection `i / threads` of worker `i % threads`.
struct Load {
    workers: Vec<Worker>,
    shares: Shares,
    /// The existing sequence numbers below each parent.
    present: Vec<Range<u32>>,
}

impl Load {
    fn open(options: &LoadOptions, servers: &[Server], root: &str, shares: Shares) -> Result<Load, Box<dyn Error>> {
        let threads = options.threads.min(options.connections) as usize;
        let sessions = open_sessions(servers, options.connections as usize, options.target.session_timeout)?;
        let mut by_worker: Vec<Vec<_>> = (0..threads).map(|_| Vec::new()).collect();
        for (i, session) in sessions.into_iter().enumerate() {
            by_worker[i % threads].push(session);
        }
        let worker = |sessions| Worker::new(options, servers, sessions, root);
        let workers = by_worker.into_iter().map(worker).collect::<Result<_, _>>()?;
        Ok(Load { workers, shares, present: vec![0..0; options.connections as usize] })
    }

    /// Creates the keys, and waits until every connection can see them.
    fn prepare(&mut self) -> Result<(), Box<dyn Error>> {
        let shares = self.shares;
        let create = |connection| Lane::growing(connection, Kind::Create, 0, shares.keys(connection).into());
        self.assign(create);
        self.run_bulk("making the keys", Recorder::preparing)?;
        self.record_present_children(Op::Create);
        if interrupt::is_requested() {
            return Err(interrupt::TOO_EARLY.into());
        }
        // Another server of an ensemble may be behind.
        self.bulk(Kind::Sync)?;
        let faults = self.take_faults();
        if faults.is_empty() { Ok(()) } else { Err(format!("making the keys: {}", faults.describe()).into()) }
    }

    fn measure(&mut self, options: &LoadOptions, label: &str) -> Result<Outcome, Box<dyn Error>> {
        let shares = self.shares;
        let present = self.present.clone();
        self.assign(|connection| shares.lane(connection, options, &present[connection as usize]));
        let start_ns = now_ns() + START_DELAY_NS;
        let from_ns = start_ns + options.warmup_ns();
        let threads = self.workers.len();
        let live = Arc::<Live>::default();
        let _progress = Progress::of_measurement(label, Arc::clone(&live), options);
        let at_ns = options.during_at_ns();
        let command = options.during.as_deref().map(|command| Runner::start(command, from_ns, at_ns));
        let phases = self.each_worker(|thread, worker| {
            worker.run(Phase::of_thread(options, start_ns, &live, thread, threads), options.outstanding as usize)
        })?;
        let during = command.map(Runner::finish);
        self.record_present_children(options.op);
        Ok(Outcome { during, recovery: self.take_recovery(), ..Outcome::new(phases, self.take_faults(), 0, 0) })
    }

    /// Records the children that creates have added and deletes have left.
    fn record_present_children(&mut self, op: Op) {
        let threads = self.workers.len();
        for (i, present) in self.present.iter_mut().enumerate() {
            let next = self.workers[i % threads].lanes.cursors[i / threads].next_sequence;
            match op {
                Op::Create => present.end = next,
                Op::Delete => present.start = next,
                _ => {}
            }
        }
    }

    fn clean_up(&mut self, faults: &mut Faults) -> Result<(), Box<dyn Error>> {
        let any_lost = !faults.is_empty();
        let mut left: Vec<_> = (0..).zip(std::mem::take(&mut self.present)).filter(|(_, p)| !p.is_empty()).collect();
        // There is one round, unless connections were lost. Then the others take over their parents.
        while !left.is_empty() && self.is_connected() {
            let threads = self.workers.len();
            for i in 0..self.shares.connections as usize {
                let worker = &mut self.workers[i % threads];
                if worker.io.connections[i / threads].link.is_over() {
                    continue;
                }
                let lane = left.pop().map_or(Lane::idle(), |(parent, present)| {
                    Lane::growing(parent, Kind::Delete, present.start, present.len() as u64)
                });
                worker.assign(i / threads, lane);
            }
            self.run_bulk("cleaning up", Recorder::idle)?;
        }
        let mut of_clean_up = self.take_faults();
        if any_lost {
            // Creates without an answer may not have been executed.
            of_clean_up.refused.remove(&(Kind::Delete.name(), ErrorCode::NoNode.code()));
        }
        faults.add(of_clean_up);
        Ok(())
    }

    fn is_connected(&self) -> bool {
        self.workers.iter().flat_map(|worker| &worker.io.connections).any(|connection| !connection.link.is_over())
    }

    fn close(&mut self) -> Result<(), Box<dyn Error>> {
        self.bulk(Kind::Close)
    }

    /// Sends one such request on each connection.
    fn bulk(&mut self, kind: Kind) -> Result<(), Box<dyn Error>> {
        self.assign(|connection| Lane::growing(connection, kind, 0, 1));
        self.run_bulk("", Recorder::idle)
    }

    fn run_bulk(&mut self, label: &str, recorder: fn(Arc<Live>) -> Recorder) -> Result<(), Box<dyn Error>> {
        let live = Arc::<Live>::default();
        let operations = self.workers.iter().flat_map(|worker| &worker.lanes.cursors).map(|c| c.lane.operations).sum();
        let _progress = Progress::of_bulk(label, Arc::clone(&live), operations);
        self.each_worker(|_, worker| worker.run(Phase::new(recorder(Arc::clone(&live))), BULK_OUTSTANDING)).map(drop)
    }

    /// Assigns work to all remaining connections.
    fn assign(&mut self, lane: impl Fn(u32) -> Lane) {
        let threads = self.workers.len();
        for connection in 0..self.shares.connections {
            let i = connection as usize;
            if !self.workers[i % threads].io.connections[i / threads].link.is_over() {
                self.workers[i % threads].assign(i / threads, lane(connection));
            }
        }
    }

    /// Runs each worker on its own thread, or on this one if it is the only one.
    fn each_worker<T: Send>(
        &mut self,
        work: impl Fn(usize, &mut Worker) -> Result<T, Lost> + Sync,
    ) -> Result<Vec<T>, Box<dyn Error>> {
        if let [worker] = &mut self.workers[..] {
            return Ok(vec![work(0, worker)?]);
        }
        let work = &work;
        thread::scope(|scope| {
            let threads: Vec<_> = (0..)
                .zip(&mut self.workers)
                .map(|(thread, worker)| scope.spawn(move || work(thread, worker)))
                .collect();
            let mut results = Vec::new();
            for thread in threads {
                results.push(thread.join().map_err(|_| "a load thread panicked")??);
            }
            Ok(results)
        })
    }

    fn take_recovery(&mut self) -> Recovery {
        let mut recovery = Recovery::default();
        for worker in &mut self.workers {
            recovery.add(&std::mem::take(&mut worker.lanes.recovery));
        }
        recovery
    }

    fn take_faults(&mut self) -> Faults {
        let mut faults = Faults::default();
        for worker in &mut self.workers {
            faults.add(std::mem::take(&mut worker.io.faults));
        }
        faults
    }
}
