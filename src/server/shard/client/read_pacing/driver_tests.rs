//! Read pacing in a real client shard, with a simulated network and clock. The test orders and commits the writes.

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_lite::{AsyncReadExt as _, AsyncWriteExt as _};
use ringkeeper_core::cnxn::{Cnxns, Settings};
use ringkeeper_core::request::pipeline::Pipeline;
use ringkeeper_core::request::prepare::Rules;
use ringkeeper_core::session::Sessions;
use ringkeeper_core::tree::DataTree;
use ringkeeper_core::types::{Epoch, SessionId, Zxid};
use ringkeeper_testkit::{encoded, exists, framed, new_session, set};

use super::super::budget_wakers::BudgetWakers;
use super::super::distributor::{Distributor, Recipient, ShardLoad};
use super::super::{ClientShard, ToClients, Uplink};
use super::PAUSE_MAX;
use crate::config::Config;
use crate::monitoring::Monitor;
use crate::runtime::simulated::{self, Simulation};
use crate::runtime::{self, ListeningSocket, TcpStream};
use crate::shard::clock::Clock;
use crate::shard::mesh::Outbox;

/// The usual delay of a packet.
const PACKET_US: u64 = 5;
/// The time between two requests of a stream. A request is ordered within twice this time.
const INTERVAL: Duration = Duration::from_micros(100);

/// A shard with one client.
struct Setup {
    shard: Rc<ClientShard>,
    pipeline: Rc<RefCell<Pipeline>>,
    /// The number of messages from the shard, each with the requests of one read.
    messages: Rc<Cell<usize>>,
    client: TcpStream,
}

impl Setup {
    async fn new() -> Setup {
        let config = Config::parse(b"dataDir=/nowhere\nclientPort=2181\n", Path::new("zoo.cfg")).unwrap().config;
        let clock = Clock::start();
        let data_tree = DataTree::new();
        let mut cnxns = Cnxns::new(Settings::default(), data_tree.tree().clone());
        cnxns.serve("standalone", data_tree.tree().clone(), Epoch::default());
        let sessions = Sessions::new(2000, 0, SessionId(1));
        let pipeline = Pipeline::new(data_tree, sessions, Rules::default(), config.containers, true, clock.now());
        let pipeline = Rc::new(RefCell::new(pipeline));

        let (sender, receiver) = runtime::channel(1000);
        let messages = Rc::new(Cell::new(0));
        let ordering = Rc::clone(&pipeline);
        let count = Rc::clone(&messages);
        let outbox = Rc::new(Outbox::new(sender.connect().await));
        runtime::spawn(async move {
            let mut receiver = receiver.connect().await;
            while let Some(requests) = receiver.recv().await {
                count.set(count.get() + 1);
                for request in requests {
                    ordering.borrow_mut().handle(clock.now(), clock.wall(), request);
                }
            }
        });

        let load = Arc::<ShardLoad>::default();
        let distributor = Distributor::new(vec![Recipient::new(None, true, Arc::clone(&load))]);
        let monitor = Arc::new(Monitor::new(&config, 1, Arc::default()));
        let shard =
            Rc::new(ClientShard::new(cnxns, Uplink::Remote(outbox), load, BudgetWakers::new(1), clock, &monitor, 0));
        let address = simulated::addresses_of("h1", 1).unwrap()[0];
        shard.start();
        shard.begin_accepting(Some(ListeningSocket::open(address, None).unwrap()), None, distributor);
        let client = TcpStream::connect_timeout(address, Duration::from_secs(1)).await.unwrap();
        Setup { shard, pipeline, messages, client }
    }

    /// Sends the same frame several times in one packet.
    async fn send(&mut self, payload: &[u8], count: usize) {
        self.client.write_all(&framed(payload).repeat(count)).await.unwrap();
        runtime::sleep(INTERVAL).await;
    }

    /// Commits all writes that the shard has read.
    fn commit(&self) {
        let mut pipeline = self.pipeline.borrow_mut();
        pipeline.take_proposals(Default::default());
        let batch = pipeline.commit(Zxid(i64::MAX)).expect("there are writes");
        self.shard.handle_message(&ToClients::Committed(Arc::new(batch)));
    }

    async fn receive(&mut self, replies: usize) {
        for _ in 0..replies {
            let mut length = [0; 4];
            self.client.read_exact(&mut length).await.unwrap();
            self.client.read_exact(&mut vec![0; u32::from_be_bytes(length) as usize]).await.unwrap();
        }
    }
}

#[test]
fn a_lone_request_after_a_stream_does_not_wait_for_a_pause() {
    for seed in 1..=10 {
        check_lone_requests_after_a_stream(seed);
    }
}

fn check_lone_requests_after_a_stream(seed: u64) {
    const WINDOW: usize = 400;
    const STREAM: usize = 300;
    let simulation = Simulation::new(seed, PACKET_US).without_stalls();
    simulation.complete(simulation.start(0), async {
        let mut setup = Setup::new().await;
        let write = set("/", None).encoded(1);
        for (payload, count) in [(&encoded(&new_session(30_000)), 1), (&write, WINDOW)] {
            setup.send(payload, count).await;
            runtime::sleep(PAUSE_MAX).await;
            setup.commit();
            setup.receive(count).await;
        }

        let before = setup.messages.get();
        for _ in 0..STREAM {
            setup.send(&write, 1).await;
        }
        runtime::sleep(PAUSE_MAX).await;
        assert!(setup.messages.get() - before < STREAM * 3 / 4, "the end of the stream is read in batches");
        setup.commit();
        setup.receive(STREAM).await;

        // The write begins a pause, which its reply must end.
        runtime::sleep(PAUSE_MAX).await;
        let begin = runtime::now();
        setup.send(&write, 1).await;
        runtime::sleep(INTERVAL).await;
        setup.commit();
        setup.receive(1).await;
        setup.send(&exists("/", false).encoded(2), 1).await;
        setup.receive(1).await;
        let took = runtime::now() - begin;
        assert!(took < PAUSE_MAX / 2, "{took:?}");
    });
}
