//! A host with its disk and its process: how that starts and ends.

use std::cell::{Ref, RefMut};
use std::fmt::Display;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use ringkeeper::config::Config;
use ringkeeper::runtime::simulated;
use ringkeeper::shard::clock::Clock;
use ringkeeper::shard::ordering::engine;
use ringkeeper_core::auth::principal::NameRules;
use ringkeeper_core::cnxn::{Cnxns, Settings, auth};
use ringkeeper_core::log::Log;
use ringkeeper_core::node::ordering::{Engine, OrderingState};
use ringkeeper_core::proto::client::AclList;
use ringkeeper_core::proto::txn::{CreateKind, Txn, TxnHeader};
use ringkeeper_core::tree::{DataTree, Tree};
use ringkeeper_core::types::{Epoch, SessionId, WallMs, Zxid};
use ringkeeper_core::zab::effect::Mode;
use ringkeeper_core::zab::peer::Peer;
use ringkeeper_storage::history::archive;
use ringkeeper_testkit::Random;

use crate::checker::ServingPeriod;
use crate::client;
use crate::disk::{Disk, Refusal, StartResult, is_about_lost_files};
use crate::drivers::Drivers;
use crate::elections::Elections;
use crate::ensemble::EnsembleWork;
use crate::links::Links;
use crate::options::Options;
use crate::world::{World, WorldEvent, note};
use crate::{rate_limit, waits};

/// Time between two looks at a process.
const POLL_INTERVAL_US: u64 = 100_000;

/// The state that a process loses when it is killed.
pub struct Process {
    pub drivers: Drivers,
    pub serving: Option<Mode>,
    /// The epoch in which it serves clients.
    pub epoch: u32,
    /// Set while its clients wait for a leader: since when.
    pub held_us: Option<u64>,
    /// Whether it cannot know what happened to its clients' requests.
    pub has_lost_track: bool,
    /// The end of its last role in which the property `Lease` did not apply.
    pub unleased_until_us: Option<u64>,
    /// How often it has closed the connections of all clients.
    pub departures: u64,
    /// The last transaction handed to the log.
    pub appended: Zxid,
    /// The last transaction that its log has flushed.
    pub durable: Zxid,
    /// Whether a flush has failed, so that nothing more is acknowledged.
    pub failed: bool,
    /// Its part in the simulated runtime.
    pub tasks: simulated::Process,
    pub elections: Elections,
    pub links: Links,
    pub ensemble: EnsembleWork,
    started_us: u64,
    /// Whether the process was asked to stop.
    pub stops: bool,
}

impl Process {
    /// The order of transactions, and the log.
    pub fn ordering(&self) -> RefMut<'_, OrderingState> {
        self.drivers.ordering_shard.ordering().borrow_mut()
    }

    /// Its part in the ensemble, if there is one.
    pub fn peer(&self) -> Option<Ref<'_, Peer>> {
        let peer =
            Ref::filter_map(self.drivers.ordering_shard.ordering().borrow(), |ordering| match &ordering.engine {
                Engine::Ensemble(peer) => Some(&**peer),
                Engine::Standalone(_) => None,
            });
        peer.ok()
    }

    pub fn place(&self, server: usize) -> ServingPeriod {
        (server, self.started_us, self.departures)
    }

    /// Whether it orders all writes.
    pub fn leads(&self) -> bool {
        self.peer().is_none_or(|peer| peer.leader().is_some())
    }
}

/// A host with its disk, and its process if that runs.
pub struct Server {
    pub index: usize,
    pub disk: Disk,
    pub process: Option<Process>,
    pub incarnation: u32,
    /// Error of its clocks' rate, in millionths.
    pub drift_ppm: i64,
    pub wall_offset_ms: i64,
    /// Set while the process is suspended: events that it will handle later, in order.
    pub paused: Option<Vec<WorldEvent>>,
    /// When the process last continued.
    pub resumed_us: u64,
    /// The last transaction that its clients can see.
    pub shown: Zxid,
    /// The last transaction that the last process has flushed.
    pub flushed: Zxid,
    /// The end of the log when the last process ended. `None` if the log was being truncated or replaced, or could not
    /// be.
    pub held: Option<Zxid>,
    /// It must be able to replay the events of all transactions after this one.
    pub history_after: Zxid,
    /// The zxid of a snapshot beyond its log, while that is replacing its files.
    pub replacing: Option<Zxid>,
    /// The successful writes of its clients.
    pub applied_writes: u64,
}

impl Server {
    pub fn new(index: usize, options: &Options, dir: &Path) -> Server {
        let drift = options.drift_ppm() as i64;
        // Every other server has a fast clock.
        let drift_ppm = if index.is_multiple_of(2) { drift } else { -drift };
        Server {
            index,
            disk: Disk::new(dir, index, options),
            process: None,
            incarnation: 0,
            drift_ppm,
            wall_offset_ms: 0,
            paused: None,
            resumed_us: 0,
            shown: Zxid::ZERO,
            flushed: Zxid::ZERO,
            held: None,
            history_after: Zxid::ZERO,
            replacing: None,
            applied_writes: 0,
        }
    }

    /// Whether the process is ending or has ended.
    pub fn is_leaving(&self) -> bool {
        self.process.as_ref().is_none_or(|process| process.stops)
    }

    pub fn serves(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.serving.is_some())
    }

    pub fn describe(&self) -> String {
        let id = self.index + 1;
        match &self.process {
            None => format!("server {id} is down"),
            Some(process) => match process.serving {
                Some(mode) => format!("server {id} is {} at {}", mode.name(), self.shown),
                None => format!("server {id} serves nobody, {:?}", process.elections.state()),
            },
        }
    }
}

impl World {
    fn look_after(&mut self, server: usize, delay_us: u64) {
        let incarnation = self.servers[server].incarnation;
        self.after(delay_us, WorldEvent::Look { server, incarnation });
    }

    pub fn process(&mut self, server: usize) -> Option<&mut Process> {
        self.servers[server].process.as_mut()
    }

    /// Starts a server's process from its disk.
    pub fn start(&mut self, server: usize) {
        let is_away = self.faults().down.contains(&server) || self.lost.contains(&server);
        if self.servers[server].process.is_some() || is_away {
            return;
        }
        let id = server + 1;
        self.check_interrupted_replacement(server);
        let converts = self.options.converts() as usize;
        if converts > 0 && self.chance.chance(converts) {
            self.convert(server);
        }
        let turns = self.options.turns() as usize;
        if turns > 0 && self.chance.chance(turns) {
            self.take_turn(server);
        }
        self.servers[server].incarnation += 1;
        let config = self.read_config(server);
        let disk = &mut self.servers[server].disk;
        let may_be_lost = disk.may_be_lost();
        let mut found = match disk.start(&config) {
            Ok(found) => found,
            Err(Refusal::Unpredicted(what)) => return self.checker.violated("Plan", format!("server {id}: {what}")),
            Err(Refusal::Error(why)) if disk.is_full() && why.is_full() => {
                note!(self, "{id} does not start: {why}");
                return self.after(1_000_000, WorldEvent::Fault(crate::faults::Fault::Start(server)));
            }
            // The operator replaces a server that refuses the rest of its files.
            Err(Refusal::Error(why)) if disk.has_had_mishap && is_about_lost_files(&why) => {
                disk.has_had_mishap = false;
                disk.put_files(&Default::default());
                note!(self, "{id} does not start, and is wiped: {why}");
                return self.start(server);
            }
            Err(Refusal::Error(why)) => {
                return self.checker.violated("Recovery", format!("server {id} does not start: {why}"));
            }
        };
        if let Some(corruption) = &found.corruption {
            note!(self, "{id} finds damage: {corruption}");
            self.counts.set_aside += 1;
            if !may_be_lost {
                self.checker
                    .violated("Recovery", format!("server {id} finds damage where there is none: {corruption}"));
            }
        }
        let zxid = found.data_tree.tree().zxid();
        self.looks_whole(server, &found);
        if self.wrong_tree.take_if(|wrong| *wrong == server).is_some() {
            found.data_tree = another_tree(found.data_tree);
        }
        note!(self, "{id} starts at {zxid}, {:?}{}", found.epochs, if found.in_doubt { ", in doubt" } else { "" });
        let tree = found.data_tree.tree().clone();
        let view = config.ensemble.as_ref().expect("it has server lines").view.clone();
        let shards = 0..self.options.shards() as u16;
        let settings = shard_settings(&config, &self.options);
        let mut cnxns: Vec<Cnxns> =
            shards.map(|shard| Cnxns::new(Settings { shard, ..settings.clone() }, tree.clone())).collect();
        self.servers[server].history_after = self.servers[server].history_after.max(zxid);
        if self.options.is_alone() {
            cnxns.iter_mut().for_each(|cnxns| cnxns.serve("standalone", tree.clone(), Epoch::default()));
        }
        self.set_clocks(server);
        self.free_ports(server);
        let tasks = self.runtime.start(server);
        let clock = self.runtime.run_as(tasks, Clock::start);
        let begin = || match &config.ensemble {
            Some(ensemble) if !self.options.is_alone() => {
                let past = (Some(found.history), found.differs_since);
                engine::member(&config, ensemble, found.data_tree, past, clock).expect("its epochs were read before")
            }
            _ => self.servers[server].disk.file_io(|| engine::standalone(&config, found.data_tree, clock)),
        };
        let engine = self.runtime.run_as(tasks, begin);
        let ordering = OrderingState::new(engine, Log::new(found.end, self.options.flushes() as usize));
        let drivers = self.begin_drivers(server, &config, (tasks, clock), ordering, (found.spares, found.files), cnxns);
        let (elections, links) = (Elections::new(Rc::clone(&drivers.peers)), Links::new(Rc::clone(&drivers.links)));
        let process = Process {
            drivers,
            serving: None,
            epoch: 0,
            held_us: None,
            has_lost_track: false,
            unleased_until_us: None,
            departures: 0,
            appended: zxid,
            durable: zxid,
            failed: false,
            tasks,
            elections,
            links,
            ensemble: EnsembleWork::new(view),
            started_us: self.now_us,
            stops: false,
        };
        self.servers[server].process = Some(process);
        if self.options.is_alone() {
            self.serve_alone(server, tree);
        }
        let phase = self.chance.below(POLL_INTERVAL_US as usize) as u64;
        self.look_after(server, phase);
    }

    /// A standalone server serves from the start. Exactly the transactions in its log are committed.
    fn serve_alone(&mut self, server: usize, tree: Tree) {
        self.checker.begins_alone(server, self.now_us, tree.zxid());
        self.checker.shown(server, tree.zxid(), tree.digest());
        self.servers[server].shown = tree.zxid();
        let Some(process) = self.process(server) else { return };
        process.serving = Some(Mode::Leading);
    }

    /// Converts the log, as an operator would with `tools/log/convert.rs`.
    fn convert(&mut self, server: usize) {
        let converted = self.write_for_apache(server, "converted", Disk::convert);
        self.counts.converts += u64::from(converted);
    }

    /// Lets Apache's log have the newest transactions, as if its server had continued on this directory.
    fn take_turn(&mut self, server: usize) {
        let taken = self.write_for_apache(server, "taken over", Disk::take_turn);
        self.counts.turns += u64::from(taken);
    }

    /// Returns whether there was something to write. A damaged log is left as it is.
    fn write_for_apache<E: Display>(
        &mut self,
        server: usize,
        what: &str,
        write: impl FnOnce(&mut Disk, &mut Random) -> Result<Option<String>, E>,
    ) -> bool {
        let disk = &mut self.servers[server].disk;
        if disk.health().is_hurt() || disk.has_had_mishap {
            return false;
        }
        let written = write(disk, &mut self.chance);
        match &written {
            Ok(None) => {}
            Ok(Some(written)) => note!(self, "{}: {written}", server + 1),
            Err(why) if self.servers[server].disk.is_full() => note!(self, "{} is not {what}: {why}", server + 1),
            Err(why) => self.checker.violated("Recovery", format!("server {} cannot be {what}: {why}", server + 1)),
        }
        matches!(written, Ok(Some(_)))
    }

    /// Checks that a start found one history: no truncated transaction has returned, and each snapshot leads to the
    /// same state with the log after it.
    fn looks_whole(&mut self, server: usize, found: &StartResult) {
        let tree = found.data_tree.tree();
        let Server { held, disk, .. } = &self.servers[server];
        let what = match held.filter(|held| *held < tree.zxid()) {
            Some(held) => Some(format!("its log ended at {held}")),
            None => {
                let other = self.checker.differs(tree.zxid(), tree.digest());
                other.or_else(|| disk.parts_from(tree.zxid(), tree.digest())).or_else(|| self.false_past(disk))
            }
        };
        if let Some(what) = what {
            let what = format!("server {} starts at {}, and {what}", server + 1, tree.zxid());
            self.checker.violated("Recovery", what);
        }
    }

    /// Describes an uncommitted state that the tools would restore from the history before a catch-up.
    fn false_past(&self, disk: &Disk) -> Option<String> {
        let predecessors = archive::predecessors(&disk.dirs).expect("the scratch directory can be read");
        let wrong = predecessors.iter().find(|it| !self.checker.is_committed(it.through))?;
        Some(format!("a kept history counts up to {}, which is not committed", wrong.through))
    }

    /// Looks at a process, if it still runs.
    pub fn look_at(&mut self, server: usize, incarnation: u32) {
        if self.servers[server].incarnation != incarnation || self.servers[server].process.is_none() {
            return;
        }
        self.look_after(server, POLL_INTERVAL_US);
        self.check_held(server);
        self.watch_port(server);
        if self.process(server).is_some_and(|process| process.drivers.closing.is_done()) {
            self.has_stopped(server);
        }
    }

    /// Asks the process to stop.
    pub fn stop(&mut self, server: usize) {
        if let Some(process) = self.process(server) {
            process.stops = true;
            process.drivers.closing.request();
        }
    }

    fn has_stopped(&mut self, server: usize) {
        note!(self, "{} has stopped", server + 1);
        self.counts.stops += 1;
        self.kill(server);
        let delay = 1 + self.chance.below(3_000_000) as u64;
        self.after(delay, WorldEvent::Fault(crate::faults::Fault::Start(server)));
    }

    /// The process ends because it cannot continue safely.
    pub fn process_fails(&mut self, server: usize) {
        if let Some(process) = self.process(server) {
            process.failed = true;
        }
        self.kill(server);
        let delay = 500_000 + self.chance.below(1_500_000) as u64;
        self.after(delay, WorldEvent::Fault(crate::faults::Fault::Start(server)));
    }
}

/// A state that lacks a znode, or has one too many, as after a mistake of the memory or the server.
fn another_tree(mut data_tree: DataTree) -> DataTree {
    let zxid = data_tree.tree().zxid();
    let header = TxnHeader { session: SessionId(1), cxid: 0, zxid, time: WallMs(0) };
    let (path, kind) = ("/wrong".into(), CreateKind::Plain { ephemeral: false });
    let create = Txn::Create { path, data: None, acl: AclList::OPEN, kind, with_stat: false, parent_cversion: -1 };
    data_tree.apply(&header, &create);
    data_tree
}

fn shard_settings(config: &Config, options: &Options) -> Settings {
    let tick_ms = options.tick_ms() as i32;
    let login = auth::Login {
        users: Some(client::users(options.clients())),
        names: NameRules::default(),
        super_users: Vec::new(),
        allows_failed_clients: false,
    };
    let mut settings = Settings {
        client_rates: rate_limit::limits(options),
        timeout_min_ms: 2 * tick_ms,
        timeout_max_ms: 20 * tick_ms,
        rules: engine::rules(config),
        forwards: !options.is_alone(),
        auth: auth::Settings { sasl: Some(Arc::new(login)), ..auth::Settings::default() },
        ..Settings::default()
    };
    if options.waits() > 0 {
        waits::limit(&mut settings, options);
    }
    settings
}
