//! The simulated world: hosts, network and time. Events happen one after the other, in an order that depends only on
//! the seed.

use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use ringkeeper::runtime::simulated::{self, Simulation, Wiretap};
use ringkeeper_core::cnxn::{JobKind, Wait};
use ringkeeper_core::zab::effect::Mode;
use ringkeeper_core::zab::quorum::QuorumVerifier;
use ringkeeper_testkit::Random;

use crate::checker::Checker;
use crate::client::Client;
use crate::elections::Tap;
use crate::faults::{CrashPoint, CrashTrigger, Fault};
use crate::host::Server;
use crate::jobs::JobFault;
use crate::members;
use crate::options::Options;
use crate::sockets::{ConnId, Sockets};

/// A planned event.
pub enum WorldEvent {
    /// Time to look at a process.
    Look {
        server: usize,
        incarnation: u32,
    },
    Client {
        client: usize,
    },
    Fault(Fault),
}

/// The lines of a trace. The caller has them even after a panic.
pub type Lines = Rc<RefCell<Vec<String>>>;

/// The hash of all events, and their lines if they are requested.
pub struct Trace {
    hash: u64,
    /// The directory with the disks, which differs between runs and is removed from lines.
    scratch: String,
    lines: Option<Lines>,
    buffer: String,
}

impl Trace {
    fn new(scratch: &Path, lines: Option<Lines>) -> Trace {
        let scratch = scratch.to_string_lossy().into_owned();
        Trace { hash: 0xcbf2_9ce4_8422_2325, scratch, lines, buffer: String::new() }
    }

    pub fn add(&mut self, now_us: u64, what: fmt::Arguments<'_>) {
        use fmt::Write as _;
        self.buffer.clear();
        write!(self.buffer, "{:>10.3} ms  {what}", now_us as f64 / 1000.0).expect("a string takes it");
        while let Some(at) = self.buffer.find(&self.scratch) {
            self.buffer.replace_range(at..at + self.scratch.len(), "");
        }
        for byte in self.buffer.bytes() {
            self.hash = (self.hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        }
        if let Some(lines) = &self.lines {
            lines.borrow_mut().push(self.buffer.clone());
        }
    }
}

/// Adds a line to the trace.
macro_rules! note {
    ($world:expr, $($what:tt)*) => { $world.trace.add($world.now_us, format_args!($($what)*)) };
}
pub(crate) use note;

pub struct World {
    pub options: Options,
    pub now_us: u64,
    agenda: BTreeMap<(u64, u64), WorldEvent>,
    planned: u64,
    /// Random numbers for durations.
    pub chance: Random,
    faults: Rc<RefCell<simulated::Faults>>,
    /// The last connection of a client.
    pub last_conn: ConnId,
    /// Runs the drivers of the servers, and the network.
    pub runtime: Simulation,
    pub tap: Rc<RefCell<Tap>>,
    /// Faults that wait for a certain moment.
    pub ambushes: Vec<CrashTrigger>,
    /// Moments at which a server is lost for good.
    pub doomed: Vec<CrashPoint>,
    /// Servers that do not return.
    pub lost: BTreeSet<usize>,
    /// A server whose next start finds another tree than the others have.
    pub wrong_tree: Option<usize>,
    /// The server that the last fault has suspended.
    pub asleep: Option<usize>,
    /// The configuration of the ensemble in `zoo.cfg`.
    pub first_config: Arc<QuorumVerifier>,
    /// The text of the last committed configuration, and what it says.
    committed_config: RefCell<(Vec<u8>, Option<Arc<QuorumVerifier>>)>,
    pub servers: Vec<Server>,
    pub clients: Vec<Client>,
    pub checker: Checker,
    pub trace: Trace,
    /// Whether all faults have ended.
    pub calm: bool,
    /// Whether no client may lose its connection.
    pub in_hiccup: bool,
    pub counts: Counts,
}

/// Counts of events in a run.
#[derive(Clone, Copy, Default, Debug)]
pub struct Counts {
    pub happenings: u64,
    pub crashes: u64,
    pub corruptions: u64,
    /// Logs that were converted, completely or partly.
    pub converts: u64,
    /// Logs whose newest part was moved to Apache's.
    pub turns: u64,
    /// Starts that found the history damaged, and set it aside.
    pub set_aside: u64,
    /// Mishaps that happened, and those that the run did not allow.
    pub mishaps: u64,
    pub skipped_mishaps: u64,
    /// Processes that ended on request.
    pub stops: u64,
    pub elections: u64,
    /// Hiccups that have led to an election.
    pub false_suspicions: u64,
    /// Clients that stayed connected from one leader to the next.
    pub kept: u64,
    /// Epochs that followed a full one under the same leader.
    pub epochs: u64,
    /// Snapshots from leaders to learners.
    pub snapshots_sent: u64,
    /// Times that a learner got transactions from the log on disk.
    pub logs_sent: u64,
    /// Logs that were truncated to follow a leader.
    pub truncations: u64,
    /// How often each kind of job has met each fault, with the option `jobs`.
    pub met_jobs: [[u64; JobFault::ALL.len()]; JobKind::ALL.len()],
    pub replies: u64,
    /// Clients that have logged in by SASL.
    pub logins: u64,
    /// Writes that failed because of a full disk.
    pub declined: u64,
    /// Events that a persistent watch has missed, and got after a reconnect.
    pub replayed: u64,
    /// Times that a write was seen waiting for a rate limit.
    pub rate_limited: u64,
    /// How often each `Wait` was seen, with the option `waits`. `Commit` is the last one.
    pub waits: [u64; Wait::Commit as usize + 1],
    pub committed: u64,
    /// Configurations that came into force.
    pub reconfigs: u64,
    pub simulated_ms: u64,
}

impl Counts {
    pub fn add(&mut self, other: &Counts) {
        self.happenings += other.happenings;
        self.crashes += other.crashes;
        self.corruptions += other.corruptions;
        self.converts += other.converts;
        self.turns += other.turns;
        self.set_aside += other.set_aside;
        self.mishaps += other.mishaps;
        self.skipped_mishaps += other.skipped_mishaps;
        self.stops += other.stops;
        self.elections += other.elections;
        self.false_suspicions += other.false_suspicions;
        self.kept += other.kept;
        self.epochs += other.epochs;
        self.snapshots_sent += other.snapshots_sent;
        self.logs_sent += other.logs_sent;
        self.truncations += other.truncations;
        for (mine, theirs) in self.met_jobs.as_flattened_mut().iter_mut().zip(other.met_jobs.as_flattened()) {
            *mine += theirs;
        }
        self.replies += other.replies;
        self.logins += other.logins;
        self.declined += other.declined;
        self.replayed += other.replayed;
        self.rate_limited += other.rate_limited;
        self.waits.iter_mut().zip(other.waits).for_each(|(mine, theirs)| *mine += theirs);
        self.committed += other.committed;
        self.reconfigs += other.reconfigs;
        self.simulated_ms += other.simulated_ms;
    }
}

/// The result of a run.
pub struct Outcome {
    pub hash: u64,
    pub failure: Option<String>,
    pub counts: Counts,
}

/// Simulated time limit for serving all clients again after the last fault. Allows several failed elections with the
/// longest pauses.
pub const RECOVERY_MS: u64 = 120_000;

/// Most expired sessions to wait for before all servers must show the same state.
const SETTLING_MAX: usize = 50;
/// More events mean that a run makes no progress.
const EVENTS_MAX: u64 = 20_000_000;

impl World {
    pub fn new(options: &Options, scratch: PathBuf, lines: Option<Lines>) -> World {
        let runtime = Simulation::new(options.seed ^ u64::from_le_bytes(*b"runtime."), options.delay_us());
        let tap = Rc::new(RefCell::new(Tap::new(options.seed, options.echoes())));
        runtime.set_tap(Rc::clone(&tap) as Rc<RefCell<dyn Wiretap>>);
        let mut world = World {
            options: options.clone(),
            now_us: 0,
            agenda: BTreeMap::new(),
            planned: 0,
            chance: Random::new(options.seed ^ 0x6368_616e_6365),
            faults: runtime.faults(),
            last_conn: 0,
            runtime,
            tap,
            ambushes: Vec::new(),
            doomed: Vec::new(),
            lost: BTreeSet::new(),
            wrong_tree: None,
            asleep: None,
            first_config: Arc::new(members::first(options)),
            committed_config: RefCell::default(),
            servers: Vec::new(),
            clients: Vec::new(),
            checker: Checker::new(),
            trace: Trace::new(&scratch, lines),
            calm: false,
            in_hiccup: false,
            counts: Counts::default(),
        };
        for index in 0..options.servers() {
            let dir = scratch.join(format!("{}", index + 1));
            let server = Server::new(index, options, &dir);
            members::write_files(&dir, index, options);
            world.runtime.set_disk(index, Rc::clone(&server.disk.drive) as Rc<dyn simulated::Disk>);
            world.servers.push(server);
        }
        for index in 0..options.clients() as usize {
            let sockets = Sockets::new(world.runtime.start(World::client_host(index)));
            world.clients.push(Client::new(index, options, sockets));
        }
        world
    }

    /// Runs the simulation to its end.
    pub fn run(mut self) -> Outcome {
        self.plan_faults();
        for server in 0..self.servers.len() {
            let delay_us = self.chance.below(300_000) as u64;
            self.after(delay_us, WorldEvent::Fault(Fault::Start(server)));
        }
        for client in 0..self.clients.len() {
            let delay_us = self.chance.below(2_000_000) as u64;
            self.after(delay_us, WorldEvent::Client { client });
        }
        let faults_end_us = self.options.seconds() * 1_000_000;
        let deadline_us = faults_end_us + RECOVERY_MS * 1000;
        let mut served_since = None;
        while self.checker.violation.is_none() && self.step(u64::MAX) {
            if !self.calm {
                continue;
            }
            // Then a time without faults, until every client has a reply to a write.
            let behind = self.clients.iter().any(|client| client.wrote_us <= faults_end_us);
            let serves = |server: &usize| self.lost.contains(server) || self.servers[*server].serves();
            let served = self.members().keys().all(serves) && !behind;
            served_since = served.then(|| served_since.unwrap_or((self.now_us, self.checker.last_committed())));
            // A follower that has not yet noticed the loss of an earlier leader serves too, but shows nothing new.
            let all_show = |zxid| {
                self.members().keys().all(|server| self.lost.contains(server) || self.servers[*server].shown >= zxid)
            };
            if served_since.is_some_and(|(since, committed)| self.now_us > since + 500_000 && all_show(committed)) {
                self.ride_out_hiccups();
                self.keep_clients_waiting();
                self.strike_suspended_jobs();
                self.strike_last_blow();
                self.suffer_mishap();
                self.restart_one_by_one();
                self.settle();
                break;
            }
            if self.now_us > deadline_us || self.counts.happenings > EVENTS_MAX {
                self.complain_of_standstill();
            }
        }
        self.outcome()
    }

    /// Continues for this time, or until a violation.
    pub fn run_for(&mut self, us: u64) {
        let end_us = self.now_us + us;
        while self.checker.violation.is_none() && self.step(end_us) {}
        if self.checker.violation.is_none() {
            self.now_us = self.now_us.max(end_us);
            self.runtime.wait_until(self.now_us);
        }
    }

    /// Lets the next event happen, if it comes until then.
    fn step(&mut self, until_us: u64) -> bool {
        let own_us = self.agenda.first_key_value().map_or(u64::MAX, |((at, _), _)| *at);
        let of_runtime_us = self.runtime.next_us().unwrap_or(u64::MAX);
        let next_us = own_us.min(of_runtime_us);
        if next_us == u64::MAX || next_us > until_us {
            return false;
        }
        self.now_us = next_us;
        self.counts.happenings += 1;
        if of_runtime_us <= own_us {
            if let Some(process) = self.runtime.step() {
                self.hear(process);
            }
        } else {
            self.runtime.wait_until(next_us);
            let (_, happening) = self.agenda.pop_first().expect("looked up just now");
            self.happen(happening);
        }
        true
    }

    /// Passes on what a task has told its server.
    fn hear(&mut self, tasks: simulated::Process) {
        let is_its = |host: &Server| host.process.as_ref().is_some_and(|process| process.tasks == tasks);
        if let Some(server) = self.servers.iter().position(is_its) {
            self.watch_elections(server);
            self.hear_links(server);
            self.hear_drivers(server);
            self.watch_waits(server);
        } else if let Some(client) = self.clients.iter().position(|client| client.sockets.tasks == tasks) {
            self.hear_client(client);
        }
    }

    /// Enough time for several round trips and flushes.
    pub fn travel_us(&self) -> u64 {
        let flush_us = self.options.flush_us() * if self.options.stalls() > 0 { 200 } else { 40 };
        40 * self.options.delay_us() + flush_us
    }

    /// From now on, the clients only keep their sessions alive.
    pub fn silence_clients(&mut self) {
        for client in &mut self.clients {
            client.silent = true;
        }
    }

    /// Stops the clients' requests. All servers must then have the same state.
    fn settle(&mut self) {
        self.silence_clients();
        let travel_us = self.travel_us();
        // After the leader has lost power, a follower still serves for this time. It may be the only one left of its
        // epoch.
        let unnoticed_us = 2 * self.options.sync_limit() * self.options.tick_ms() * 1000;
        self.run_for(3_000_000 + travel_us + unnoticed_us);
        // An abandoned session may expire at any time, and that transaction must reach all servers.
        for _ in 0..SETTLING_MAX {
            let last = self.checker.last_committed();
            self.run_for(travel_us);
            if self.checker.last_committed() == last {
                break;
            }
        }
        let last = self.checker.last_committed();
        for server in self.members().into_keys() {
            let found = self.servers[server].shown;
            if self.servers[server].serves() && found != last && self.checker.violation.is_none() {
                let what = format!("server {} shows {found} long after {last} was committed", server + 1);
                self.checker.violated("Liveness", what);
            }
        }
        self.check_deferred_work_ends();
        self.restart_all();
    }

    /// When everything is committed and durable, a start must find it, whatever crashes, truncations and conversions
    /// have left.
    fn restart_all(&mut self) {
        let last = self.checker.last_committed();
        for server in 0..self.servers.len() {
            let knows_all = self.servers[server].serves() && self.servers[server].shown == last;
            if !knows_all || self.checker.violation.is_some() {
                continue;
            }
            self.kill(server);
            self.start(server);
            let found = self.servers[server].process.as_ref().map(|process| process.appended);
            if found.is_some_and(|found| found < last) && self.checker.violation.is_none() {
                let what = format!("server {} starts at {found:?} long after {last} was committed", server + 1);
                self.checker.violated("Recovery", what);
            }
        }
    }

    /// The last committed configuration, or a newer one that a leader has found in its dynamic files. That was
    /// proposed, but no server has its transaction. As with Apache, the next leader still activates it.
    pub fn ensemble(&self) -> Arc<QuorumVerifier> {
        let text = self.checker.model.now(ringkeeper_core::tree::CONFIG).and_then(|node| node.data.as_deref());
        let mut known = self.committed_config.borrow_mut();
        if let Some(text) = text.filter(|text| !text.is_empty() && *text != known.0) {
            let config = std::str::from_utf8(text).ok().and_then(|text| QuorumVerifier::parse(text).ok());
            *known = (text.to_vec(), config.map(Arc::new));
        }
        let committed = known.1.clone();
        let processes = self.servers.iter().filter_map(|server| server.process.as_ref());
        let leaders = processes.filter(|process| process.serving == Some(Mode::Leading));
        let in_force = leaders.filter_map(|process| process.peer()).map(|peer| Arc::clone(peer.view().current()));
        let newest = committed.into_iter().chain(in_force).max_by_key(|config| config.version());
        newest.unwrap_or_else(|| Arc::clone(&self.first_config))
    }

    /// The servers in the ensemble, with whether they vote.
    pub fn members(&self) -> BTreeMap<usize, bool> {
        self.ensemble().members().map(|member| (member.id.0 as usize - 1, member.votes())).collect()
    }

    pub fn describe_servers(&self) -> String {
        self.servers.iter().map(Server::describe).collect::<Vec<_>>().join(", ")
    }

    pub fn complain_of_standstill(&mut self) {
        let clients: Vec<String> = self.clients.iter().map(Client::describe).collect();
        let what = format!(
            "not all clients are served {RECOVERY_MS} ms after the last fault: {}; {}",
            self.describe_servers(),
            clients.join(", ")
        );
        self.checker.violated("Liveness", what);
    }

    fn outcome(mut self) -> Outcome {
        self.counts.committed = self.checker.committed_count() as u64;
        self.counts.reconfigs = self.checker.model.states(ringkeeper_core::tree::CONFIG).saturating_sub(1) as u64;
        self.counts.simulated_ms = self.now_us / 1000;
        let failure = self.checker.violation.take().map(|violation| violation.0);
        if let Some(failure) = &failure {
            note!(self, "VIOLATION {failure}");
        }
        Outcome { hash: self.trace.hash, failure, counts: self.counts }
    }

    /// Plans an event.
    pub fn after(&mut self, delay_us: u64, happening: WorldEvent) {
        self.planned += 1;
        self.agenda.insert((self.now_us + delay_us, self.planned), happening);
    }

    /// The server whose suspended process this event concerns.
    fn paused(&self, happening: &WorldEvent) -> Option<usize> {
        let WorldEvent::Look { server, .. } = happening else { return None };
        self.servers.get(*server)?.paused.is_some().then_some(*server)
    }

    fn happen(&mut self, happening: WorldEvent) {
        if let Some(server) = self.paused(&happening) {
            return self.servers[server].paused.as_mut().expect("it is paused").push(happening);
        }
        match happening {
            WorldEvent::Look { server, incarnation } => self.look_at(server, incarnation),
            WorldEvent::Client { client } => self.wake_client(client),
            WorldEvent::Fault(fault) => self.strike(fault),
        }
    }

    pub fn faults(&self) -> RefMut<'_, simulated::Faults> {
        self.faults.borrow_mut()
    }
}
