//! Both ends of the learner port: one server leads, follows or observes, and the input is the data that the other
//! servers send. Its disk finishes each flush at once. Some packets are raw bytes. Others are built from a few bytes of
//! the input, because random bytes seldom contain a kind, an epoch and a counter that fit each other.
#![no_main]

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use ringkeeper_core::node::actions::Action;
use ringkeeper_core::node::elections;
use ringkeeper_core::node::links::Incoming;
use ringkeeper_core::node::ordering::Engine;
use ringkeeper_core::node::testing::{Disk, Node, encode};
use ringkeeper_core::proto::client::AclList;
use ringkeeper_core::proto::op::OpCode;
use ringkeeper_core::proto::quorum::{self, LeaderTransfer, LearnerInfo, Packet, PacketKind, PeerKind};
use ringkeeper_core::proto::txn::{CreateKind, LoggedTxn, Txn, TxnHeader};
use ringkeeper_core::request::prepare::Rules;
use ringkeeper_core::request::{containers, throttle};
use ringkeeper_core::tree::snapshot_format::SnapshotSource;
use ringkeeper_core::tree::{DataTree, ExtendedTypes};
use ringkeeper_core::types::{Instant, ServerId, SessionId, WallMs, Zxid};
use ringkeeper_core::zab::effect::{LAST_COUNTER, LearnerLinkId, Settings};
use ringkeeper_core::zab::election;
use ringkeeper_core::zab::history::Limits;
use ringkeeper_core::zab::masters::ObserverSettings;
use ringkeeper_core::zab::peer::{Event, OrderingSettings, Peer};
use ringkeeper_core::zab::quorum::{QuorumVerifier, QuorumView};
use ringkeeper_core::zab::reconfig;

const THREE: &str = "server.1=h:1:2:participant\nserver.2=h:3:4:participant\nserver.3=h:5:6:participant\n\
                     server.4=h:7:8:observer\nversion=0";
const ME: ServerId = ServerId(2);
const OTHER: ServerId = ServerId(3);
const WALL: WallMs = WallMs(1_700_000_000_000);
const TICK_MS: u64 = 2000;
const PACKET_BYTES_MAX: usize = 1 << 20;
const LINKS_MAX: usize = 6;
/// Actions that one step may cause. More of them mean an endless loop.
const ACTIONS_MAX: usize = 10_000;

// The first byte selects the role and the settings of the server. The first byte of each step selects an action and a
// link.
fuzz_target!(|data: &[u8]| {
    let Some((first, mut rest)) = data.split_first() else { return };
    let mut world = World::new(first & 1 == 1, first & 2 == 2, first & 4 == 4);
    while let Some((step, behind)) = rest.split_first() {
        rest = behind;
        let index = usize::from(step >> 4 & 3);
        match step & 7 {
            0 => world.bytes(index, &take(&mut rest)),
            1..=3 => {
                let mut bytes = Vec::new();
                packet(&mut rest).encode(&mut bytes);
                world.bytes(index, &bytes);
            }
            4 => world.pass(u64::from(step >> 3) * 200),
            5 => world.lose(index),
            6 => world.connect(),
            _ => world.elect(step & 8 != 0),
        }
    }
    // The server must not hang: when it has lost all links, it looks for a leader.
    for _ in 0..3 {
        world.links.keys().copied().collect::<Vec<_>>().into_iter().for_each(|link| world.lose_link(link));
        world.pass(20 * TICK_MS);
    }
    assert!(world.looking || world.dialling, "nobody else is there, and it does not look for a leader");
});

fn take(rest: &mut &[u8]) -> Vec<u8> {
    let len = usize::from(byte(rest));
    let (taken, behind) = rest.split_at(rest.len().min(len));
    *rest = behind;
    taken.to_vec()
}

fn byte(rest: &mut &[u8]) -> u8 {
    let Some((byte, behind)) = rest.split_first() else { return 0 };
    *rest = behind;
    *byte
}

/// A packet with a valid frame. The input selects its fields.
fn packet(rest: &mut &[u8]) -> Packet {
    const LAST_KIND: u8 = 19;
    let kind = byte(rest) % (LAST_KIND + 2);
    let kind = PacketKind::from_wire(i32::from(kind)).unwrap_or(PacketKind::HandOver);
    let (epoch, counter, shape) = (byte(rest), byte(rest), byte(rest));
    let zxid = match epoch {
        0xff => Zxid(-1 - i64::from(counter)),
        0xfe => Zxid(i64::MAX - i64::from(counter)),
        _ => Zxid(i64::from(epoch & 7) << 32 | i64::from(counter)),
    };
    let session = SessionId(i64::from(shape >> 4) + 1);
    let data: Option<Bytes> = match shape & 15 {
        0 => None,
        1 => Some(take(rest).into()),
        2 => Some(logged(zxid, session, create(rest))),
        3 => Some(logged(zxid, session, Txn::CreateSession { timeout_ms: 4000 })),
        4 => Some(logged(zxid, session, Txn::CloseSession { paths: None })),
        5 => Some(logged(zxid, session, Txn::Error { err: -110 })),
        6 => Some(logged(zxid, session, reconfig(byte(rest)))),
        7 => {
            let info = LearnerInfo {
                sid: i64::from(byte(rest)),
                protocol_version: 0x10000,
                config_version: 0,
                kind: match shape & 48 {
                    0 => PeerKind::Apache,
                    16 => PeerKind::Apache3_4,
                    _ => PeerKind::Ringkeeper,
                },
                knows_batches: shape & 128 == 128,
                process: u64::from(shape & 64),
            };
            Some(info.encode())
        }
        8 => Some(i32::from(byte(rest)).to_be_bytes().to_vec().into()),
        9 => Some(0x10000_i32.to_be_bytes().to_vec().into()),
        10 => Some(config(byte(rest)).into_bytes().into()),
        11 => Some(quorum::encode_touches([(session, 4000)])),
        12 => Some(quorum::encode_revalidated(session, shape & 16 == 16)),
        13 => {
            let successor = ServerId(i64::from(byte(rest) & 7));
            Some(LeaderTransfer { successor, supporters: BTreeSet::from([ME, OTHER]) }.encode())
        }
        14 => {
            let op =
                [OpCode::Create as i32, OpCode::CloseSession as i32, OpCode::Sync as i32, quorum::OP_CREATE_SESSION];
            let op = op[usize::from(byte(rest) & 3)];
            Some([&session.0.to_be_bytes()[..], &1_i32.to_be_bytes(), &op.to_be_bytes(), &take(rest)].concat().into())
        }
        _ => Some(encode(&SnapshotSource::of(&DataTree::new(), true)).concat().into()),
    };
    Packet { kind, zxid, data, auth: Vec::new() }
}

fn create(rest: &mut &[u8]) -> Txn<'static> {
    let path = format!("/{}", byte(rest) & 3).into();
    let kind = CreateKind::Plain { ephemeral: byte(rest) & 1 == 1 };
    Txn::Create { path, data: None, acl: AclList::OPEN, kind, with_stat: false, parent_cversion: -1 }
}

fn config(version: u8) -> String {
    format!("{}{:x}", THREE.trim_end_matches('0'), u64::from(version & 1) << 32 | u64::from(version))
}

fn reconfig(version: u8) -> Txn<'static> {
    Txn::Reconfig { path: "/zookeeper/config".into(), data: Some(config(version).into_bytes().into()), version: -1 }
}

fn logged(zxid: Zxid, session: SessionId, txn: Txn) -> Bytes {
    let header = TxnHeader { session, cxid: 1, zxid, time: WALL };
    let mut bytes = Vec::new();
    LoggedTxn::encode_parts(&mut bytes, &header, &txn, None);
    bytes.into()
}

struct World {
    node: Node,
    disk: Disk,
    now: Instant,
    links: BTreeMap<LearnerLinkId, Incoming>,
    next_link: LearnerLinkId,
    looking: bool,
    dialling: bool,
}

impl World {
    fn new(leads: bool, reconfig: bool, observes: bool) -> World {
        let settings = Settings {
            id: if observes { ServerId(4) } else { ME },
            tick_ms: TICK_MS,
            init_limit: 10,
            sync_limit: 5,
            last_counter: LAST_COUNTER,
            history: Limits { count_min: 3, bytes_max: 1000 },
            snapshot_size_factor: 0.33,
            reconfig,
            new_configs: reconfig::Rules::default(),
            observing: ObserverSettings { masters: true, seed: 7, ..ObserverSettings::default() },
        };
        let ordering = OrderingSettings {
            rules: Rules { reconfig, ..Rules::default() },
            containers: containers::Settings::default(),
            digests: true,
            grace_ms: 200,
            local_sessions: None,
            hold_ms: 1000,
            read_only_after_ms: None,
            throttle: throttle::Settings::default(),
            extended_types: ExtendedTypes::Off,
        };
        let view = QuorumView::new(QuorumVerifier::parse(THREE).expect("it is right"));
        let disk = Disk::default();
        let (data_tree, history) = disk.recover(settings.history);
        let peer = Peer::new(settings, ordering, view, disk.epochs, data_tree, history, disk.condition);
        let mut world = World {
            node: Node::new(Engine::Ensemble(Box::new(peer)), Zxid::ZERO),
            disk,
            now: Instant(1_000_000),
            links: BTreeMap::new(),
            next_link: 0,
            looking: false,
            dialling: false,
        };
        world.handle_events(None);
        world.elect(leads);
        if leads {
            world.connect();
        }
        world
    }

    /// The election ends: with this server, or with another one.
    fn elect(&mut self, leads: bool) {
        if std::mem::take(&mut self.looking) {
            let leader = if leads && self.node.peer().view().is_voter(ME) { ME } else { OTHER };
            self.handle_events([Event::Elected(leader, BTreeSet::from([ME, OTHER]))]);
        }
    }

    fn new_link(&mut self) -> LearnerLinkId {
        let link = self.next_link;
        self.next_link += 1;
        self.links.insert(link, Incoming::new(link, PACKET_BYTES_MAX));
        link
    }

    /// Connects this server to the leader if it is dialling one, and else a learner to this server.
    fn connect(&mut self) {
        if self.links.len() >= LINKS_MAX {
            return;
        }
        let link = self.new_link();
        let event = if std::mem::take(&mut self.dialling) {
            Event::LeaderConnected(link)
        } else {
            Event::LearnerConnected(link)
        };
        self.handle_events([event]);
    }

    fn lose(&mut self, index: usize) {
        if let Some(link) = self.links.keys().nth(index).copied() {
            self.lose_link(link);
        }
    }

    fn lose_link(&mut self, link: LearnerLinkId) {
        if self.links.remove(&link).is_some() {
            self.handle_events([Event::LinkLost(link, "lost".to_owned())]);
        }
    }

    fn pass(&mut self, ms: u64) {
        self.now = self.now.after_ms(ms);
        self.handle_events([Event::Tick]);
        if std::mem::take(&mut self.dialling) {
            self.handle_events([Event::LeaderUnreachable("refused".to_owned())]);
        }
    }

    fn bytes(&mut self, index: usize, bytes: &[u8]) {
        let Some(id) = self.links.keys().nth(index).copied() else { return };
        self.links.get_mut(&id).expect("it was looked up").bytes.extend_from_slice(bytes);
        while let Some(incoming) = self.links.get_mut(&id) {
            let mut events = Vec::new();
            let taken = incoming.take_events(&mut events);
            let is_more_wanted = events.is_empty();
            self.handle_events(events);
            if taken.is_err() {
                return self.lose_link(id);
            }
            if is_more_wanted {
                return;
            }
        }
    }

    /// Passes the events to the server and performs its actions, until there are no more events and flushes.
    fn handle_events(&mut self, events: impl IntoIterator<Item = Event>) {
        let mut actions = self.node.handle_events(self.now, WALL, events);
        let mut performed = 0;
        loop {
            let mut then = Vec::new();
            for action in actions {
                performed += 1;
                assert!(performed < ACTIONS_MAX, "one step leads to endless work");
                then.extend(self.perform(action));
            }
            actions = match self.node.flush(self.now, WALL, &mut self.disk) {
                Some(mut actions) => {
                    actions.extend(self.node.handle_events(self.now, WALL, then));
                    actions
                }
                None if then.is_empty() => return,
                None => self.node.handle_events(self.now, WALL, then),
            };
        }
    }

    /// Performs an action. Returns the event that the server gets as its result.
    fn perform(&mut self, action: Action) -> Option<Event> {
        match action {
            Action::Elect(elections::Event::Role(event)) => match event {
                election::Event::Look { .. } => self.looking = true,
                election::Event::Appointed { leader, .. } => {
                    return Some(Event::Elected(leader, BTreeSet::from([ME, OTHER])));
                }
                election::Event::Succeed { leader, supporters, .. } => return Some(Event::Elected(leader, supporters)),
                _ => {}
            },
            Action::Disk(work) => return Some(self.node.work(&mut self.disk, *work)),
            Action::Close(link, _) => drop(self.links.remove(&link)),
            Action::Configure(_) => return Some(Event::Configured),
            Action::Leave => return Some(Event::Left),
            Action::Dial(..) | Action::Redial(..) => self.dialling = true,
            _ => {}
        }
        None
    }
}
