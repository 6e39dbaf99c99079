//! The drivers of a simulated server are those of `src/server/shard`. They run in the simulated runtime, and the world
//! sees what they do.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use futures_lite::future::block_on;
use ringkeeper::config::{Config, FlushEngine};
use ringkeeper::monitoring::Monitor;
use ringkeeper::runtime::{self, ListeningSocket, simulated};
use ringkeeper::shard::assembly::Parts;
use ringkeeper::shard::client::ClientShard;
use ringkeeper::shard::clock::Clock;
use ringkeeper::shard::disk::Disk;
use ringkeeper::shard::disk::upkeep::Upkeep;
use ringkeeper::shard::ordering::OrderingShard;
use ringkeeper::shard::ordering::shutdown::GracefulShutdown;
use ringkeeper::shard::quorum::Member;
use ringkeeper::shard::quorum::broadcast_shard::BroadcastShard;
use ringkeeper::shard::quorum::election_links::{self, ElectionDriver, ElectionPort};
use ringkeeper::shard::quorum::election_shard::ElectionShard;
use ringkeeper::shard::quorum::resolver::{KnownHosts, Resolver};
use ringkeeper::shard::test_hook::DriverEvent;
use ringkeeper::shard::wiring::{Layout, RemoteEnds, Wiring};
use ringkeeper_core::cnxn::Cnxns;
use ringkeeper_core::log::SpareSegment;
use ringkeeper_core::node::actions::{Action, Serving};
use ringkeeper_core::node::disk_work::Step;
use ringkeeper_core::node::elections;
use ringkeeper_core::node::ordering::{Engine, OrderingState};
use ringkeeper_core::node::upkeep::RecoveredFiles;
use ringkeeper_core::proto::election::ServerState;
use ringkeeper_core::request::recent_changes::{RecentChanges, SharedRecent};
use ringkeeper_core::tree::Tree;
use ringkeeper_core::types::{ServerId, Zxid};
use ringkeeper_core::zab::effect::{Epochs, Mode};
use ringkeeper_core::zab::election;
use ringkeeper_core::zab::leader::Leader;
use ringkeeper_core::zab::peer::Event;
use ringkeeper_storage::log::segments;

use crate::ensemble::ObservedAction;
use crate::faults::CrashPoint;
use crate::links::Owner;
use crate::log_capture;
use crate::sockets::CLIENT_PORT;
use crate::world::{World, note};

/// Lookups of names that run at the same time.
const LOOK_UPS: usize = 3;
/// What a server says when it cannot keep its files in order.
const STORAGE_WARNINGS: [&str; 4] = [
    "Cannot prepare a log segment",
    "The snapshot at",
    "Could not purge old snapshots",
    "Could not remove unused log segments",
];

/// The drivers of one process.
pub struct Drivers {
    pub ordering_shard: Rc<OrderingShard>,
    pub upkeep: Rc<Upkeep>,
    pub peers: Rc<ElectionDriver>,
    pub links: Rc<Owner>,
    pub closing: Arc<GracefulShutdown>,
    pub client_shards: Vec<Rc<ClientShard>>,
    ledger: Rc<DriverEvents>,
}

/// Something that the drivers have done, or that they want.
enum Told {
    /// Transactions for the log, each with the one before. The flag says whether the server orders writes.
    Logs(Vec<(Zxid, Bytes, Zxid)>, bool),
    Serves(Option<Serving>),
    Holds,
    /// Clients see these transactions, and this state.
    Publishes(Vec<Zxid>, Tree),
    /// The server serves in this epoch.
    Established(u32),
    Leads(u32),
    /// With the place in the log that is durable, if it is the end of a flush: the segment and the offset.
    Durable(Zxid, Option<(u64, u64)>),
    Spare,
    Snapshot(Zxid),
    OlderLogReleased(Zxid),
    DiskStep(DiskStep),
    Elected(ServerState, ServerId),
    Deed(ObservedAction),
    Fails(String),
}

/// A step of the disk work.
pub enum DiskStep {
    SavesEpochs(Epochs),
    ReadsBack(Option<Zxid>),
    Replaces(Zxid),
    Cuts(Zxid),
    KeepsFiles,
    SetsAside,
    /// The work is done. The flag says whether a leader has saved the epoch after a full one.
    Ends(bool, Option<Zxid>),
}

/// What the drivers have told. The world gets it as soon as the task waits that tells it.
#[derive(Default)]
struct DriverEvents {
    told: RefCell<VecDeque<Told>>,
    /// The last transaction handed to the log.
    appended: Cell<Zxid>,
    /// The ends of flushes, with their last transactions.
    flushed: RefCell<Vec<(Zxid, (u64, u64))>>,
}

impl DriverEvents {
    fn tell(&self, told: Told) {
        self.told.borrow_mut().push_back(told);
    }

    fn see(&self, seen: DriverEvent<'_>) {
        self.tell(match seen {
            DriverEvent::Output(ordering) => return self.see_log(&ordering.borrow()),
            DriverEvent::Action(Action::Elect(elections::Event::Role(election::Event::Established { epoch }))) => {
                Told::Established(*epoch as u32)
            }
            DriverEvent::Action(Action::Announce(Mode::Leading, epoch)) => Told::Leads(epoch.0),
            DriverEvent::Action(action) => match ObservedAction::of(action) {
                Some(deed) => Told::Deed(deed),
                None => return,
            },
            DriverEvent::Elected(elected) => Told::Elected(elected.state, elected.vote.leader),
            DriverEvent::Serve(serving) => Told::Serves(serving.cloned()),
            DriverEvent::Hold => Told::Holds,
            DriverEvent::Publish(batch) => {
                Told::Publishes(batch.results.iter().map(|commit| commit.zxid).collect(), batch.tree.clone())
            }
            DriverEvent::Flushed(batch) => {
                return self.flushed.borrow_mut().push((batch.last_zxid, (batch.segment, batch.end())));
            }
            DriverEvent::Durable(zxid) => {
                let mut flushed = self.flushed.borrow_mut();
                let place = flushed.iter().find(|(last, _)| *last == zxid).map(|(_, place)| *place);
                flushed.retain(|(last, _)| *last > zxid);
                Told::Durable(zxid, place)
            }
            DriverEvent::Spare => Told::Spare,
            DriverEvent::Snapshot(zxid) => Told::Snapshot(zxid),
            DriverEvent::OlderLogReleased(zxid) => Told::OlderLogReleased(zxid),
            DriverEvent::DiskStep(ordering, step) => Told::DiskStep(match step {
                Step::SaveEpochs(epochs) | Step::SaveEpochsLater(epochs, _) => DiskStep::SavesEpochs(*epochs),
                Step::ReadBack(until) => DiskStep::ReadsBack(*until),
                Step::Replace(source) => {
                    self.appended.set(source.tree.zxid());
                    DiskStep::Replaces(source.tree.zxid())
                }
                Step::Cut(zxid, _) => {
                    self.appended.set(*zxid);
                    DiskStep::Cuts(*zxid)
                }
                Step::Emit(Event::Truncated) => DiskStep::Ends(false, Some(self.appended.get())),
                Step::KeepFiles => DiskStep::KeepsFiles,
                Step::SetAside => {
                    self.appended.set(Zxid::ZERO);
                    DiskStep::SetsAside
                }
                Step::Emit(Event::EpochsSaved) => {
                    let is_next = match &ordering.borrow().engine {
                        Engine::Ensemble(peer) => peer.leader().is_some_and(Leader::is_between_epochs),
                        Engine::Standalone(_) => false,
                    };
                    DiskStep::Ends(is_next, None)
                }
                Step::Emit(Event::Reloaded(data_tree, _)) => {
                    self.appended.set(data_tree.tree().zxid());
                    DiskStep::Ends(false, Some(data_tree.tree().zxid()))
                }
                Step::Emit(_) => DiskStep::Ends(false, None),
                // The server ends, and nobody knows which files it has changed.
                Step::Fail(_) => return,
            }),
        });
    }

    /// Notes the transactions that the log has not got yet.
    fn see_log(&self, ordering: &OrderingState) {
        let mut new = Vec::new();
        for (zxid, payload) in ordering.unlogged().filter(|(zxid, _)| *zxid > self.appended.get()) {
            new.push((zxid, Bytes::copy_from_slice(payload), self.appended.replace(zxid)));
        }
        if !new.is_empty() {
            let leads = match &ordering.engine {
                Engine::Ensemble(peer) => peer.leader().is_some(),
                Engine::Standalone(_) => true,
            };
            self.tell(Told::Logs(new, leads));
        }
    }
}

impl World {
    /// Starts the drivers of a process.
    pub fn begin_drivers(
        &mut self,
        server: usize,
        config: &Config,
        (tasks, clock): (simulated::Process, Clock),
        ordering: OrderingState,
        (spares, found): (Vec<SpareSegment>, RecoveredFiles),
        mut cnxns: Vec<Cnxns>,
    ) -> Drivers {
        let flushes = self.options.flushes() as usize;
        let ensemble = config.ensemble.as_ref().expect("it has server lines");
        let (strangers, has_broadcast_shard) = (self.options.strangers() as usize, self.options.broadcast() > 0);
        let ledger = Rc::new(DriverEvents { appended: Cell::new(found.last), ..DriverEvents::default() });
        let start = || {
            let address = SocketAddr::from((Ipv4Addr::UNSPECIFIED, CLIENT_PORT));
            let wiring = Wiring::new(Layout {
                shards: cnxns.len(),
                local: Some(0),
                // It would get all clients of a run.
                favours_local: false,
                socket: Some(ListeningSocket::open(address, None).expect("its port is free")),
                secured: None,
                is_audited: false,
                keys: None,
                recent: SharedRecent::new(RecentChanges::new(found.last)),
            });
            let (metrics, fails, sees) = (Arc::default(), Rc::clone(&ledger), Rc::clone(&ledger));
            let monitor = Arc::new(Monitor::new(config, cnxns.len(), Arc::clone(&metrics)));
            let local = cnxns.remove(0);
            // Simulated channels connect without a wait.
            let start = |(ends, cnxns): (RemoteEnds, Cnxns)| block_on(ends.start(cnxns, &monitor, clock));
            let mut client_shards: Vec<Rc<ClientShard>> = wiring.remote.into_iter().zip(cnxns).map(start).collect();
            let disk = Disk::new(&config.log_dir(), Some(FlushEngine::Thread), true, flushes);
            let fatal = Box::new(move |why| fails.tell(Told::Fails(why)));
            let parts =
                Parts { ordering, disk, found, ends: wiring.ordering, monitor: monitor.clone(), metrics, clock, fatal };
            let assembly = block_on(parts.connect(config, |_| local));
            client_shards.extend(assembly.local.iter().map(|local| Rc::clone(&local.shard)));
            let whole = Rc::clone(&assembly.server);
            let (ordering_shard, upkeep) = (Rc::clone(&whole.ordering_shard), Rc::clone(&whole.upkeep));
            ordering_shard.test_hook.install(move |seen| sees.see(seen));
            let links = Rc::new(Owner::new(server, strangers, whole));
            let sockets = election_links::bind(ensemble).expect("its ports are free");
            let (election_shard, elections) = ElectionShard::new(ElectionPort { sockets, login: None });
            let known = KnownHosts::default();
            let names = || Resolver::sharing(known.clone(), LOOK_UPS);
            let peers = block_on(election_shard.start(ensemble, config.reconfig_enabled, names(), clock));
            let broadcast = has_broadcast_shard.then(|| {
                let (shard, channels) = BroadcastShard::new();
                let (config, ensemble, names) = (config.clone(), ensemble.clone(), names());
                runtime::spawn(async move { shard.run(&config, &ensemble, None, names, monitor, clock).await });
                channels
            });
            let (owner, names) = (Rc::clone(&links), Rc::new(names()));
            let member = Some(Member { owner, elections, broadcast, login: None, names });
            let closing = Arc::<GracefulShutdown>::default();
            let (config, closes) = (config.clone(), Arc::clone(&closing));
            runtime::spawn(async move { assembly.start(&config, spares, &[], member, closes).await });
            let ledger = Rc::clone(&ledger);
            Drivers { ordering_shard, upkeep, peers, links, closing, client_shards, ledger }
        };
        self.runtime.run_as(tasks, start)
    }

    /// Lets the drivers do something, and passes on what they tell.
    pub fn drive(&mut self, server: usize, work: impl FnOnce(&Drivers)) {
        let Some(process) = self.servers[server].process.as_ref() else { return };
        self.runtime.run_as(process.tasks, || work(&process.drivers));
        self.hear_drivers(server);
    }

    /// Checks what the drivers of a server have done.
    pub fn hear_drivers(&mut self, server: usize) {
        for line in log_capture::take() {
            if let Some(what) = line.strip_prefix(" INFO ") {
                self.watch_note(server, what);
            }
            let is_full = self.servers[server].disk.is_or_was_full(self.now_us);
            if !is_full && STORAGE_WARNINGS.iter().any(|complaint| line.contains(complaint)) {
                self.checker.violated("Effects", format!("server {} says {line}", server + 1));
            }
        }
        while let Some(process) = self.process(server) {
            let told = process.drivers.ledger.told.borrow_mut().pop_front();
            let Some(told) = told else { return };
            match told {
                Told::Logs(transactions, leads) => self.watch_log(server, transactions, leads),
                Told::Serves(serving) => self.serve(server, serving),
                Told::Holds => self.hold(server),
                Told::Publishes(zxids, tree) => self.publish(server, zxids, &tree),
                Told::Established(epoch) => self.watch_next_epoch(server, epoch),
                Told::Leads(epoch) => self.watch_epoch(server, epoch),
                Told::Durable(zxid, place) => {
                    // Two flushes may be reported in the other order.
                    process.durable = process.durable.max(zxid);
                    if let Some((segment, end)) = place {
                        self.servers[server].disk.health().is_durable(segment, end);
                    }
                }
                Told::Spare => self.offers_its_log(server),
                Told::Snapshot(zxid) => {
                    let durable = process.durable;
                    self.is_flushed(server, "writes a snapshot with", zxid, durable);
                    if !self.checker.is_committed(zxid) {
                        let what = format!("server {} writes one at {zxid}, which is not committed", server + 1);
                        self.checker.violated("SafeSnapshots", what);
                    }
                    note!(self, "{} writes a snapshot at {zxid}", server + 1);
                }
                Told::OlderLogReleased(zxid) => {
                    let disk = &mut self.servers[server].disk;
                    disk.log_kept_from = disk.log_kept_from.max(zxid);
                    if !disk.has_been_full() {
                        let what = format!("server {} releases its log before {zxid}, but has space", server + 1);
                        self.checker.violated("Recovery", what);
                    }
                    note!(self, "{} keeps its log only from {zxid} on", server + 1);
                }
                Told::DiskStep(DiskStep::Ends(is_next_epoch, read)) => {
                    if is_next_epoch {
                        self.at_moment(CrashPoint::NextEpochSaved, server, self.options.delay_us());
                    }
                    self.disk_work_ends(server, read);
                }
                Told::DiskStep(step) => self.disk_step_begins(server, step),
                Told::Elected(state, leader) => self.elected(server, state, leader),
                Told::Deed(deed) => self.watch_deed(server, deed),
                Told::Fails(why) => {
                    note!(self, "{} fails: {why}", server + 1);
                    self.process_fails(server);
                }
            }
        }
    }

    /// A leader offers no transactions whose segments are gone.
    fn offers_its_log(&mut self, server: usize) {
        let Some(process) = self.process(server) else { return };
        let offered = process.drivers.upkeep.stored().after;
        let disk = &self.servers[server].disk;
        if let Ok(Some((_, first))) = segments::first_link(&disk.dirs.log)
            && first.zxid > offered
            && !disk.health().is_hurt()
        {
            let begin = first.zxid;
            let what = format!("server {} offers its log after {offered}, which begins after {begin}", server + 1);
            self.checker.violated("OfferedLog", what);
        }
    }
}
