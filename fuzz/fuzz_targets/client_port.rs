//! A client shard and the pipeline that orders its writes. Four connections send handshakes, requests, four-letter
//! words and invalid bytes. Commits come late, time passes, and connections break. Two of the connections have a
//! session from the start.
#![no_main]

use std::net::SocketAddr;

use bytes::BytesMut;
use libfuzzer_sys::fuzz_target;
use ringkeeper_core::cnxn::{Cnxns, FourLetter, Progress, RequestThrottle, Settings, auth};
use ringkeeper_core::node::actions::Action;
use ringkeeper_core::node::ordering::Engine;
use ringkeeper_core::node::testing::{Disk, Node};
use ringkeeper_core::proto::client::ConnectRequest;
use ringkeeper_core::request::containers;
use ringkeeper_core::request::pipeline::Pipeline;
use ringkeeper_core::request::prepare::Rules;
use ringkeeper_core::session::{self, Sessions};
use ringkeeper_core::tree::DataTree;
use ringkeeper_core::types::{CnxnId, Epoch, Instant, WallMs, Zxid};

const WALL: WallMs = WallMs(1_700_000_000_000);

// The first byte of each step selects a connection and an action. If the action sends data, a length byte and the data
// follow.
fuzz_target!(|data: &[u8]| {
    let mut world = World::new();
    let mut rest = data;
    while let Some((step, behind)) = rest.split_first() {
        rest = behind;
        let index = usize::from(step & 3);
        match step >> 2 & 7 {
            0..=3 => {
                let payload = take(&mut rest);
                world.send(index, &(payload.len() as i32).to_be_bytes());
                world.send(index, payload);
            }
            4 => world.send(index, take(&mut rest)),
            5 => world.commit(),
            6 => world.pass(u64::from(step >> 5) * 1000 + 100),
            _ => world.reconnect(index),
        }
        world.look();
    }
    world.commit();
    world.pass(100_000);
    world.look();
});

fn take<'a>(rest: &mut &'a [u8]) -> &'a [u8] {
    let Some((len, behind)) = rest.split_first() else { return &[] };
    let (taken, behind) = behind.split_at(behind.len().min(usize::from(*len)));
    *rest = behind;
    taken
}

struct World {
    cnxns: Cnxns,
    node: Node,
    disk: Disk,
    now: Instant,
    sockets: Vec<(CnxnId, BytesMut)>,
}

impl World {
    fn new() -> World {
        let (tree, now) = (DataTree::new(), Instant(1_000_000));
        let rules = Rules { enforce_quota: true, ..Rules::default() };
        let settings = Settings {
            throttle: RequestThrottle { requests_max: 8, stall_ms: 100, stale_dropped: true, wait_ms_max: Some(5000) },
            large_request_bytes: 200,
            large_requests_bytes_max: 600,
            watches_max: 16,
            rules,
            auth: auth::Settings {
                super_digest: Some("super:D/InIHSb7yEEbrWz8b9l71RjZJU=".to_owned()),
                ..auth::Settings::default()
            },
            four_letter_words: FourLetter::all().collect(),
            ..Settings::default()
        };
        let mut cnxns = Cnxns::new(settings, tree.tree().clone());
        cnxns.serve("standalone", tree.tree().clone(), Epoch::default());
        let sessions = Sessions::new(2_000, 0, session::first_id(1, WALL, 0));
        let pipeline = Pipeline::new(tree, sessions, rules, containers::Settings::default(), true, now);
        let node = Node::new(Engine::Standalone(Box::new(pipeline)), Zxid::ZERO);
        let mut world = World { cnxns, node, disk: Disk::default(), now, sockets: Vec::new() };
        for index in 0..4 {
            let id = world.cnxns.accept(now, peer());
            world.sockets.push((id, BytesMut::new()));
            if index < 2 {
                world.shake_hands(index);
            }
        }
        world.look();
        world.commit();
        world
    }

    fn shake_hands(&mut self, index: usize) {
        let request = ConnectRequest::new_session(10_000);
        let mut payload = Vec::new();
        request.encode(&mut payload);
        self.send(index, &(payload.len() as i32).to_be_bytes());
        self.send(index, &payload);
    }

    fn send(&mut self, index: usize, bytes: &[u8]) {
        self.sockets[index].1.extend_from_slice(bytes);
    }

    /// Processes received data, as the driver in `shard::client` does.
    fn look(&mut self) {
        for index in 0..self.sockets.len() {
            let (id, input) = &mut self.sockets[index];
            while self.cnxns.received(self.now, *id, input) == Progress::Again {}
            let mut output = Vec::new();
            let closed = self.cnxns.take_output(*id, &mut output);
            if closed.or_else(|| self.cnxns.aborted(self.sockets[index].0)).is_some() {
                self.reconnect(index);
            }
        }
        for asked in self.cnxns.take_commands() {
            self.cnxns.finish_text(asked.cnxn, asked.word.word().as_bytes());
        }
        while self.cnxns.has_deferred_work() {
            self.cnxns.run_deferred();
        }
        let actions = self.node.order(self.now, WALL, self.cnxns.take_ordering_requests());
        self.carry_out(actions);
        self.cnxns.take_ready();
    }

    fn commit(&mut self) {
        while let Some(actions) = self.node.flush(self.now, WALL, &mut self.disk) {
            self.carry_out(actions);
        }
    }

    fn carry_out(&mut self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Reply(_, answer) => self.cnxns.on_ordering_reply(self.now, &answer),
                Action::Publish(batch) => self.cnxns.committed(self.now, &batch),
                action => panic!("a standalone server does not want {action:?}"),
            }
        }
    }

    fn pass(&mut self, ms: u64) {
        self.now = self.now.after_ms(ms);
        self.cnxns.tick(self.now);
        let actions = self.node.tick(self.now, WALL);
        self.carry_out(actions);
    }

    fn reconnect(&mut self, index: usize) {
        self.cnxns.disconnected(self.sockets[index].0);
        self.sockets[index] = (self.cnxns.accept(self.now, peer()), BytesMut::new());
    }
}

fn peer() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 1))
}
