//! One server: the real state machines for elections, ordering and client connections, on a disk in memory.

use std::collections::VecDeque;
use std::hash::{Hash, Hasher};

use ringkeeper_core::cnxn::{self, Cnxns};
use ringkeeper_core::node::disk_work::{DiskWork, Step};
use ringkeeper_core::node::ordering::Engine;
use ringkeeper_core::node::testing::{Disk, Node};
use ringkeeper_core::request::prepare::Rules;
use ringkeeper_core::request::{containers, throttle};
use ringkeeper_core::tree::{ExtendedTypes, Tree};
use ringkeeper_core::types::{ServerId, Zxid};
use ringkeeper_core::zab::effect::Settings;
use ringkeeper_core::zab::election::{Election, Timing};
use ringkeeper_core::zab::masters::{MasterPort, ObserverSettings};
use ringkeeper_core::zab::peer::{Event, OrderingSettings, Peer};
use ringkeeper_core::zab::quorum::QuorumView;
use ringkeeper_core::zab::reconfig;

use crate::configurations::{Configuration, SHORT_TIMEOUT_MS};
use crate::fingerprint;

pub const TICK_MS: u64 = 200;

pub struct Server {
    pub id: ServerId,
    pub disk: Disk,
    /// The members on disk.
    pub view: QuorumView,
    /// `None` after a crash.
    pub process: Option<Process>,
    /// A hash of all inputs so far, in order. The state machines are deterministic, so it stands for their state.
    inputs: u64,
}

pub struct Process {
    pub node: Node,
    pub election: Election,
    pub cnxns: Cnxns,
    pub listens: Option<MasterPort>,
    pub dials: Option<(ServerId, MasterPort)>,
    /// Its attempts to connect to masters since time last passed.
    pub recent_dials: usize,
    pub disk_work: Option<(DiskWork, Step)>,
    pub unsaved_views: VecDeque<QuorumView>,
}

impl Server {
    pub fn new(id: ServerId, view: QuorumView) -> Server {
        Server { id, disk: Disk::default(), view, process: None, inputs: 0 }
    }

    /// Starts a process on the data that is durable.
    pub fn start(&mut self, configuration: &Configuration) {
        let reconfig = configuration.has_reconfiguration();
        let settings = Settings {
            id: self.id,
            tick_ms: TICK_MS,
            init_limit: 10,
            // As with the usual settings, the failure detector acts long before it.
            sync_limit: if configuration.partition_ms.is_some() { 25 } else { 5 },
            last_counter: configuration.epoch_transactions,
            history: configuration.history,
            snapshot_size_factor: -1.0,
            reconfig,
            new_configs: reconfig::Rules::default(),
            observing: ObserverSettings { masters: configuration.observer_masters, ..ObserverSettings::default() },
        };
        let rules = Rules { reconfig, skip_acl: true, ..Rules::default() };
        let ordering = OrderingSettings {
            rules,
            containers: containers::Settings::default(),
            digests: true,
            grace_ms: 200,
            local_sessions: None,
            hold_ms: 1000,
            read_only_after_ms: None,
            throttle: throttle::Settings::default(),
            extended_types: ExtendedTypes::Off,
        };
        let (data_tree, history) = self.disk.recover(configuration.history);
        let (tree, view, disk) = (data_tree.tree().clone(), self.view.clone(), &self.disk);
        let peer = Peer::new(settings, ordering, view.clone(), disk.epochs, data_tree, history, disk.condition);
        let cnxn_settings =
            cnxn::Settings { rules, forwards: true, timeout_min_ms: SHORT_TIMEOUT_MS, ..cnxn::Settings::default() };
        self.process = Some(Process {
            node: Node::new(Engine::Ensemble(Box::new(peer)), tree.zxid()),
            election: Election::new(self.id, view, Timing::default(), reconfig),
            cnxns: Cnxns::new(cnxn_settings, tree),
            listens: None,
            dials: None,
            recent_dials: 0,
            disk_work: None,
            unsaved_views: VecDeque::new(),
        });
    }

    /// Panics after a crash.
    pub fn running(&mut self) -> &mut Process {
        self.process.as_mut().expect("the server runs")
    }

    /// The tree that clients see, if this server has a leader or leads.
    pub fn served_tree(&self) -> Option<&Tree> {
        self.process.as_ref().filter(|process| process.cnxns.role().is_some()).map(|process| process.cnxns.tree())
    }

    /// Whether the transaction that created this znode is durable here.
    pub fn has_durable(&self, zxid: Zxid, path: &str) -> bool {
        self.disk.log.iter().any(|(logged, _)| *logged == zxid) || self.disk.base.get(path).is_some()
    }

    /// Must be called with everything that can change this server's state.
    pub fn record(&mut self, input: impl Hash) {
        self.inputs = fingerprint::of((self.inputs, input));
    }

    /// Records an input from the network.
    pub fn record_event(&mut self, event: &Event) {
        match event {
            Event::Packet(link, packet) | Event::Writes(link, packet, _) => {
                self.record((link, packet.kind as i32, packet.zxid, &packet.data))
            }
            Event::SnapshotReceived(link, state) => self.record((link, state.tree().zxid(), state.tree().digest())),
            Event::LinkLost(link, _) => self.record(link),
            _ => unreachable!("a link carries no {event:?}"),
        }
    }
}

impl Hash for Server {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.inputs.hash(state);
    }
}
