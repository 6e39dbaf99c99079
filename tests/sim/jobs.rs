//! Faults that meet a job: a read that takes several turns.
//!
//! Each round lets a client begin a job, suspends the jobs of its shard between two steps, and injects a fault. The
//! jobs resume during the fault, or seconds later. Meanwhile, the znodes that the client watches change. The clients
//! check all replies and events as in any other run.
//!
//! The option `jobs` is the number of rounds. They need a healthy ensemble, so it also sets the [`options`].

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::{AsyncReadExt as _, AsyncWriteExt as _};
use ringkeeper::runtime;
use ringkeeper::runtime::simulated::Host;
use ringkeeper::shard::client::ToClients;
use ringkeeper_core::cnxn::{Cnxns, DeferredBytes, JobKind};
use ringkeeper_core::jute::Write as _;
use ringkeeper_core::proto::client::ConnectRequest;
use ringkeeper_core::proto::frame;
use ringkeeper_core::proto::op::OpCode;
use ringkeeper_core::random::SplitMix64;
use ringkeeper_core::tree::DataTree;
use ringkeeper_core::types::{SessionId, Zxid};
use ringkeeper_core::zab::peer::{Event, restore};
use ringkeeper_testkit::Random;

use crate::faults::Fault;
use crate::world::{World, note};
use crate::{final_fault, sockets};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum JobFault {
    /// The job's server is paused until it needs a snapshot.
    Snapshot,
    /// It leads, and logs a write that the next leader lacks.
    Truncation,
    /// The leader restores the backup of a new ensemble.
    Restore,
    Election,
    Shedding,
    /// Another client takes over the job's session, and closes it.
    SessionCloses,
    /// Another client takes it over for a second.
    SessionMoves,
    /// The job's server and its client are paused until the session has expired.
    SessionExpires,
}

impl JobFault {
    pub const ALL: [JobFault; 8] = {
        use JobFault::*;
        [Snapshot, Truncation, Restore, Election, Shedding, SessionCloses, SessionMoves, SessionExpires]
    };
}

/// A job that is suspended.
#[derive(Clone, Copy)]
struct Target {
    server: usize,
    client: usize,
    session: SessionId,
}

/// The client with a persistent watch, which has the replays.
const WATCHER: usize = 0;
/// The client with all other jobs.
const READER: usize = 1;
/// The client that changes the watched znodes.
const WRITER: usize = 2;
/// The host of the client that takes over a session.
const INTRUDER_HOST: Host = 200;
/// A learner that lacks more transactions gets a snapshot.
const HISTORY: u64 = 50;
/// A write changes so many of the watched znodes.
const CHANGES: usize = 8;
/// The limit for each wait. It exceeds an election and a session timeout.
const WAIT_US_MAX: u64 = 60_000_000;
/// Enough for a reconnect and a whole job.
const JOB_US_MAX: u64 = 1_000_000;
const POLL_INTERVAL_US: u64 = 500;

/// The options of a run with suspended jobs, besides the absence of other faults.
pub fn options(seed: u64) -> [(&'static str, u64); 14] {
    [
        ("blow", final_fault::NONE),
        ("mishap", 0),
        ("alone", 0),
        ("voters", 3),
        ("seconds", 1),
        ("clients", 5),
        ("watchers", 1),
        ("think_ms", 200),
        ("tick_ms", 1000),
        ("delay_us", 300),
        ("flush_us", 500),
        ("history", HISTORY),
        ("stored_percent", 1),
        ("turn", Random::new(seed ^ u64::from_le_bytes(*b"jobs....")).pick(&[1, 3, 20])),
    ]
}

impl World {
    /// Runs as many rounds as the option `jobs` says. Consecutive seeds continue each other's pairs of job and fault.
    pub fn strike_suspended_jobs(&mut self) {
        let rounds = self.options.jobs();
        for round in 0..rounds {
            let pair = self.options.seed.wrapping_mul(rounds).wrapping_add(round) as usize;
            let kind = JobKind::ALL[pair % JobKind::ALL.len()];
            let fault = JobFault::ALL[pair / JobKind::ALL.len() % JobFault::ALL.len()];
            if self.checker.violation.is_none() {
                self.run_round(kind, fault);
            }
        }
    }

    /// The property `DeferredWork`. The clients must be silent.
    pub fn check_deferred_work_ends(&mut self) {
        for server in 0..self.servers.len() {
            let charged = |world: &World| world.find_in_shards(server, charged_bytes);
            if !self.poll(WAIT_US_MAX, |world| charged(world).is_none()) {
                let what = format!("server {} is idle, and has charged {:?}", server + 1, charged(self));
                self.checker.violated("DeferredWork", what);
            }
        }
    }

    fn run_round(&mut self, kind: JobKind, fault: JobFault) {
        let leader = self.leader().expect("all servers serve");
        let follower = (leader + 1 + self.chance.below(2)) % 3;
        let server = match fault {
            JobFault::Snapshot => follower,
            JobFault::Truncation => leader,
            _ => self.chance.below(self.servers.len()),
        };
        let other = (0..3).find(|it| ![server, leader].contains(it)).expect("there are three voters");
        let client = if kind == JobKind::Replay { WATCHER } else { READER };
        note!(self, "the next round: a job of the kind {kind:?} at server {} meets {fault:?}", server + 1);
        self.assign(WRITER, if fault == JobFault::Truncation { server } else { other });
        self.client_creates_directory(WRITER);
        self.await_replies(WRITER);
        self.assign(client, server);
        let Some(handshake) = self.clients[client].handshake() else { return };
        let target = Target { server, client, session: handshake.session };
        self.suspend_job(kind, target);
        self.client_changes_directory(WRITER, CHANGES);
        self.run_for_up_to(2_000_000);
        self.checker.disturbed_us = self.now_us;
        if let Some(met) = self.inject(fault, target, leader, other) {
            note!(self, "{fault:?} meets the job");
            self.counts.met_jobs[met as usize][fault as usize] += 1;
        }
        self.client_changes_directory(WRITER, CHANGES);
        self.run_for_up_to(3_000_000);
        self.resume(server);
        note!(self, "the jobs resume");
        self.for_each_shard(server, Cnxns::resume_jobs);
        self.run_for(JOB_US_MAX);
        self.recover(target);
    }

    /// Gives a client a new session at this server, and stops its random requests.
    fn assign(&mut self, client: usize, server: usize) {
        self.clients[client].silent = true;
        self.client_reads_at(client, server);
        self.clients[client].stays_at(server);
        self.await_reply_to_sync(client);
    }

    /// Begins a job, and suspends it after a random number of steps. If it has fewer, begins another one.
    fn suspend_job(&mut self, kind: JobKind, Target { server, client, session }: Target) {
        let steps_max = self.chance.pick(&[4, 30, 200]);
        let mut steps = self.chance.below(steps_max);
        while self.checker.violation.is_none() {
            self.for_each_shard(server, Cnxns::resume_jobs);
            self.prepare_job(kind, client);
            note!(self, "the job is suspended after {steps} steps");
            self.for_each_shard(server, |cnxns| cnxns.suspend_jobs(session, steps));
            match kind {
                JobKind::List => self.client_lists_directory(client),
                JobKind::Read => self.client_reads_directory(client),
                JobKind::Replay | JobKind::Restore => self.clients[client].is_frozen = false,
            }
            if self.poll(JOB_US_MAX, |world| world.suspended_job(server).is_some()) || steps == 0 {
                return;
            }
            steps /= 3;
        }
    }

    /// Lets the client watch its znodes. For the jobs of a reconnect, it then misses some of their changes.
    fn prepare_job(&mut self, kind: JobKind, client: usize) {
        if client != WATCHER {
            self.client_watches_children(client);
        }
        self.await_reply_to_sync(client);
        let missed_writes = match kind {
            JobKind::List | JobKind::Read => return,
            JobKind::Replay => 16,
            JobKind::Restore => 1,
        };
        self.clients[client].is_frozen = true;
        self.client_hangs_up(client);
        for _ in 0..missed_writes {
            self.client_changes_directory(WRITER, CHANGES);
        }
        self.await_replies(WRITER);
    }

    /// Returns when the fault takes effect, with the job that was suspended until then. `other` is a follower, and not
    /// the job's server.
    fn inject(&mut self, fault: JobFault, target: Target, leader: usize, other: usize) -> Option<JobKind> {
        let Target { server, client, session } = target;
        let before = self.counts;
        let epoch = self.checker.last_epoch();
        let has_elected = |world: &World| world.checker.last_epoch() > epoch;
        let has_ended = |world: &World| !world.checker.model.is_open(session);
        match fault {
            JobFault::Snapshot => {
                self.suspend(server);
                self.run_for((self.options.sync_limit() + 2) * self.options.tick_ms() * 1000);
                for _ in 0..2 * HISTORY {
                    self.client_changes_directory(WRITER, 1);
                }
                self.run_for(self.travel_us());
                self.resume(server);
                self.job_until(server, |world| world.counts.snapshots_sent > before.snapshots_sent)
            }
            JobFault::Truncation => {
                self.silence_clients();
                let cuts = self.isolate(server);
                self.client_changes_directory(WRITER, CHANGES);
                self.run_for(self.travel_us());
                self.suspend(server);
                self.await_that("an election", has_elected);
                self.run_for(self.travel_us());
                self.strike(Fault::Heal(cuts));
                self.resume(server);
                self.job_until(server, |world| world.counts.truncations > before.truncations)
            }
            JobFault::Restore => {
                self.silence_clients();
                self.run_for(self.travel_us());
                self.await_that("an idle leader", |world| world.restore_zxid(leader).is_some());
                let job = self.suspended_job(server);
                self.restore_empty_backup(leader, self.restore_zxid(leader)?);
                job
            }
            JobFault::Election => {
                if server == leader {
                    self.isolate(leader);
                } else {
                    self.kill(leader);
                }
                self.job_until(server, has_elected)
            }
            JobFault::Shedding => {
                let job = self.suspended_job(server);
                self.for_each_shard(server, |cnxns| {
                    cnxns.shed(100, &mut SplitMix64(0));
                });
                job
            }
            JobFault::SessionCloses => {
                self.start_intruder(other, client, true)?;
                self.job_until(server, has_ended)
            }
            JobFault::SessionMoves => {
                let new_server = self.chance.pick(&[other, other, other, server]);
                let has_moved = self.start_intruder(new_server, client, false)?;
                self.job_until(server, |_| has_moved.get())
            }
            JobFault::SessionExpires => {
                self.clients[client].is_frozen = true;
                self.suspend(server);
                self.job_until(server, has_ended)
            }
        }
    }

    /// Ends the fault. The job's client must then get a reply, which shows whether it has missed an event.
    fn recover(&mut self, Target { server, client, .. }: Target) {
        self.clients[client].is_frozen = true;
        self.repair();
        self.clients[client].stays_at(server);
        self.clients[client].is_frozen = false;
        self.await_reply_to_sync(client);
        self.clients[client].keeps_members();
        for client in &mut self.clients {
            client.silent = false;
        }
        // A server that has lost its leader may still serve.
        self.run_for(JOB_US_MAX);
        let committed = self.checker.last_committed();
        self.await_that("all servers", |world| world.servers.iter().all(|it| it.serves() && it.shown >= committed));
    }

    /// The zxid that a restored state gets, if the leader can restore one, and has committed all its transactions.
    fn restore_zxid(&self, leader: usize) -> Option<Zxid> {
        let process = self.servers[leader].process.as_ref()?;
        let epoch = process.peer()?.check_restore().ok()?;
        (process.appended == self.servers[leader].shown).then(|| restore::last_of(epoch))
    }

    /// Gives the leader the same event as the AdminServer's command `restore`.
    fn restore_empty_backup(&mut self, leader: usize, zxid: Zxid) {
        self.checker.restores_empty(zxid);
        let backup = Box::new(DataTree::new().begin_at(zxid));
        self.drive(leader, |drivers| drivers.ordering_shard.handle_events([Event::RestoreBackup(backup)]));
    }

    /// Lets another client use the session of this one. The result tells whether it has got the session.
    fn start_intruder(&mut self, server: usize, client: usize, closes: bool) -> Option<Rc<Cell<bool>>> {
        let has_session = Rc::<Cell<bool>>::default();
        let intruder = take_over(server, self.clients[client].handshake()?, closes, Rc::clone(&has_session));
        let process = self.runtime.start(INTRUDER_HOST);
        self.runtime.run_as(process, || drop(runtime::spawn(intruder)));
        Some(has_session)
    }

    /// Cuts a server off from the others. Returns the cuts.
    fn isolate(&mut self, server: usize) -> Vec<(Host, Host)> {
        let others = (0..self.servers.len()).filter(|other| *other != server);
        let cuts: Vec<(Host, Host)> = others.flat_map(|other| [(server, other), (other, server)]).collect();
        self.faults().cuts.extend(cuts.iter().copied());
        self.runtime.faults_changed();
        cuts
    }

    /// Waits for a fault to take effect. Returns the job that was suspended at the last look before that.
    fn job_until(&mut self, server: usize, has_struck: impl Fn(&World) -> bool) -> Option<JobKind> {
        let job = Cell::new(None);
        let has_struck = self.poll(WAIT_US_MAX, |world| {
            if has_struck(world) {
                return true;
            }
            job.set(world.suspended_job(server));
            // The fault may be over without its effect.
            job.get().is_none()
        });
        if has_struck { job.get() } else { None }
    }

    fn suspended_job(&self, server: usize) -> Option<JobKind> {
        self.find_in_shards(server, Cnxns::suspended_job)
    }

    fn find_in_shards<T>(&self, server: usize, find: impl Fn(&Cnxns) -> Option<T>) -> Option<T> {
        let shards = &self.servers[server].process.as_ref()?.drivers.client_shards;
        shards.iter().find_map(|shard| find(&shard.cnxns().borrow()))
    }

    fn for_each_shard(&mut self, server: usize, change: impl Fn(&mut Cnxns)) {
        self.drive(server, |drivers| {
            for shard in &drivers.client_shards {
                change(&mut shard.cnxns().borrow_mut());
                // After any message, the driver looks for work. This one is harmless.
                shard.handle_message(&ToClients::NextBatch);
            }
        });
    }

    fn await_reply_to_sync(&mut self, client: usize) {
        self.await_replies(client);
        self.client_syncs(client);
        self.await_replies(client);
    }

    fn await_replies(&mut self, client: usize) {
        self.await_that("the replies to a client", |world| world.client_is_ready(client));
    }

    fn await_that(&mut self, what: &str, is_done: impl Fn(&World) -> bool) {
        if !self.poll(WAIT_US_MAX, is_done) {
            let servers = self.describe_servers();
            self.checker.violated("Liveness", format!("a round of `jobs` waits in vain for {what}: {servers}"));
        }
    }

    /// Runs for at most this time, until the condition holds. Returns whether it does.
    fn poll(&mut self, limit_us: u64, is_done: impl Fn(&World) -> bool) -> bool {
        let end_us = self.now_us + limit_us;
        while !is_done(self) {
            if self.now_us >= end_us || self.checker.violation.is_some() {
                return false;
            }
            self.run_for(POLL_INTERVAL_US);
        }
        true
    }

    /// Short times are as likely as long ones.
    fn run_for_up_to(&mut self, limit_us: u64) {
        let limit_us = limit_us / self.chance.pick(&[1, 1, 100, 1000]);
        let time_us = self.chance.below(limit_us);
        self.run_for(time_us);
    }
}

fn charged_bytes(cnxns: &Cnxns) -> Option<DeferredBytes> {
    Some(cnxns.deferred_bytes()).filter(|bytes| bytes.sum() > 0)
}

/// Resumes a session at this server, and leaves after a second.
async fn take_over(
    server: usize,
    handshake: ConnectRequest,
    closes: bool,
    has_session: Rc<Cell<bool>>,
) -> io::Result<()> {
    let mut requests = Vec::new();
    let start = frame::begin(&mut requests);
    handshake.encode(&mut requests);
    frame::end(&mut requests, start);
    if closes {
        let start = frame::begin(&mut requests);
        // This xid follows all those of the session's first client.
        requests.put_int(i32::MAX);
        requests.put_int(OpCode::CloseSession as i32);
        frame::end(&mut requests, start);
    }
    let mut stream = sockets::connect_to(server).await?;
    stream.write_all(&requests).await?;
    stream.read_exact(&mut [0; 4]).await?;
    has_session.set(true);
    runtime::sleep(Duration::from_secs(1)).await;
    Ok(())
}
