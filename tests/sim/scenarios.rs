//! Scenarios: one driver alone in the simulated runtime, with a fault that a run of a whole ensemble does not have, or
//! recovers from without a trace. The seed decides the order of the tasks, and how long everything takes.

use std::cell::Cell;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_lite::{AsyncReadExt as _, AsyncWriteExt as _, future};
use ringkeeper::config::{Config, PortKind};
use ringkeeper::monitoring::Monitor;
use ringkeeper::runtime::simulated::{self, Process, Simulation};
use ringkeeper::runtime::{self, ListeningSocket, Rounds, TcpListener, TcpStream};
use ringkeeper::shard::client::ToClients;
use ringkeeper::shard::clock::Clock;
use ringkeeper::shard::mesh::Queue;
use ringkeeper::shard::quorum::admission::Admission;
use ringkeeper::shard::quorum::election_links::{self, ElectionDriver, ElectionPort};
use ringkeeper::shard::quorum::learner_links::{LearnerLinks, LinkIds};
use ringkeeper::shard::quorum::learner_port::{Command, LearnerPort};
use ringkeeper::shard::quorum::learner_stream::LearnerStream;
use ringkeeper::shard::quorum::link_owner::LinkOwner;
use ringkeeper::shard::quorum::resolver::Resolver;
use ringkeeper::shard::secured::Stream;
use ringkeeper::shard::wiring::{Layout, Wiring};
use ringkeeper_core::cnxn::{Cnxns, Settings};
use ringkeeper_core::node::elections;
use ringkeeper_core::planted::Bug;
use ringkeeper_core::proto::quorum::Packet;
use ringkeeper_core::tree::DataTree;
use ringkeeper_core::types::Zxid;
use ringkeeper_core::zab::effect::LearnerLinkId;
use ringkeeper_core::zab::election;
use ringkeeper_core::zab::masters::MasterPort;
use ringkeeper_core::zab::peer::Event;
use ringkeeper_core::zab::quorum::HostPort;
use ringkeeper_testkit::Random;

use crate::run::Scratch;

/// The usual duration of a packet.
const DELAY_US: u64 = 200;
/// Far longer than anything takes without a fault.
const SOON: Duration = Duration::from_secs(1);

/// Returns whether the driver did what it must.
type Scenario = fn(&Fixture) -> bool;

/// Each scene with the property that it checks, and the planted bug that violates it.
pub const ALL: [(&str, Scenario, Bug); 6] = [
    ("ServedOrRefused", a_client_connects_while_its_port_closes, Bug::AcceptCancelled),
    ("ClosesWithoutNames", the_election_port_closes_without_a_name_server, Bug::ClosedAfterLookUp),
    ("EndsWithoutPort", a_leader_without_a_learner_port_ends, Bug::LearnerPortTriedForEver),
    ("OneAddressIsEnough", a_leader_goes_on_with_one_address, Bug::LearnerPortNeedsAllAddresses),
    ("TakesTurns", the_reader_of_a_link_takes_turns, Bug::ReadWithoutPause),
    ("HelpersStayFree", look_ups_leave_a_helper_thread_free, Bug::LookUpsNotShared),
];

/// The first of these seeds with which the scene fails.
pub fn first_failure(play: Scenario, mut seeds: impl Iterator<Item = u64>) -> Option<u64> {
    seeds.find(|seed| !play(&Fixture::new(*seed)))
}

/// The server `h1` of an ensemble, and a process on another host.
pub struct Fixture {
    seed: u64,
    simulation: Simulation,
    server: Process,
    other: Process,
    config: Config,
    _dir: Scratch,
}

impl Fixture {
    fn new(seed: u64) -> Fixture {
        let (simulation, dir) = (Simulation::new(seed, DELAY_US), Scratch::new());
        std::fs::write(dir.0.join("myid"), "1").expect("the scratch directory can be written to");
        let text = format!(
            "dataDir={}\ninitLimit=10\nsyncLimit=5\nmultiAddress.enabled=true\n\
             server.1=h1:1:2|h1:11:12;5\nserver.2=h2:1:2;5\nserver.3=h3:1:2;5\n",
            dir.0.display()
        );
        let config = Config::parse(text.as_bytes(), &dir.0.join("zoo.cfg")).expect("it is complete").config;
        Fixture { seed, server: simulation.start(0), other: simulation.start(1), simulation, config, _dir: dir }
    }

    fn at_server<T: 'static>(&self, task: impl Future<Output = T> + 'static) -> T {
        self.simulation.complete(self.server, task)
    }

    fn open_ports(&self) -> Vec<u16> {
        self.simulation.listening(self.server).iter().map(SocketAddr::port).collect()
    }

    fn stop_name_server(&self) {
        self.simulation.faults().borrow_mut().without_names.insert(0);
    }

    /// Lets the server lead for a minute, while other programs use these ports. Returns whether it has ended.
    fn lead_without(&self, ports: &[u16]) -> bool {
        self.simulation.faults().borrow_mut().taken.extend(ports.iter().map(|port| (0, *port)));
        let config = self.config.clone();
        self.at_server(async move {
            let ensemble = config.ensemble.as_ref().expect("it has server lines");
            let links = LearnerLinks::start(Rc::<Leader>::default(), PathBuf::new(), false, LinkIds::default());
            let names = Rc::new(Resolver::new(1));
            let admission = Rc::new(Admission::of_learner_port(&config, ensemble, None, Rc::clone(&names)));
            let port = Rc::new(LearnerPort::new(Rc::clone(&links), &config, ensemble, names, admission));
            port.execute(Command::Listen(MasterPort::Quorum, Vec::new()));
            runtime::sleep(60 * SOON).await;
            links.server.has_ended.get()
        })
    }
}

fn port_of_server(port: u16) -> SocketAddr {
    simulated::addresses_of("h1", port).expect("it is a host")[0]
}

async fn ends_soon(task: impl Future) -> bool {
    let late = async {
        runtime::sleep(SOON).await;
        None
    };
    future::or(async { Some(task.await) }, late).await.is_some()
}

fn a_client_connects_while_its_port_closes(stage: &Fixture) -> bool {
    let monitor = Arc::new(Monitor::new(&stage.config, 1, Arc::default()));
    let (shard, _ordering) = stage.at_server(async move {
        let socket = Some(ListeningSocket::open(port_of_server(5), None).expect("the port is free"));
        let layout = Layout {
            shards: 1,
            local: None,
            favours_local: false,
            socket,
            secured: None,
            is_audited: false,
            keys: None,
            recent: Default::default(),
        };
        let Wiring { ordering, mut remote } = Wiring::new(layout);
        let cnxns = Cnxns::new(Settings::default(), DataTree::new().tree().clone());
        (remote.remove(0).start(cnxns, &monitor, Clock::start()).await, ordering)
    });
    let pause = Duration::from_micros(Random::new(stage.seed).below(2 * DELAY_US));
    let closes = async move {
        runtime::sleep(pause).await;
        shard.handle_message(&ToClients::Listen(PortKind::Plain, Arc::default()));
    };
    stage.simulation.run_as(stage.server, || runtime::spawn(closes));
    let asks = async {
        let mut stream = TcpStream::connect_timeout(port_of_server(5), 2 * SOON).await?;
        stream.write_all(b"srvr").await?;
        stream.read_to_end(&mut Vec::new()).await
    };
    stage.simulation.complete(stage.other, ends_soon(asks))
}

fn the_election_port_closes_without_a_name_server(stage: &Fixture) -> bool {
    let ensemble = stage.config.ensemble.clone().expect("it has server lines");
    let events = Rc::new(Queue::default());
    let look = election::Event::Look { last_zxid: Zxid::ZERO, current_epoch: 0, avoided: Default::default() };
    events.push(elections::Event::Role(look));
    let taken = Rc::clone(&events);
    stage.at_server(async move {
        let port = ElectionPort { sockets: election_links::bind(&ensemble).expect("its ports are free"), login: None };
        ElectionDriver::start(&ensemble, false, port, taken, Rc::default(), Rc::new(Resolver::new(1)), Clock::start());
        runtime::sleep(SOON).await;
    });
    assert_eq!(stage.open_ports(), [2, 12]);
    stage.stop_name_server();
    events.push(elections::Event::Leave);
    stage.at_server(runtime::sleep(SOON));
    stage.open_ports().is_empty()
}

fn a_leader_without_a_learner_port_ends(stage: &Fixture) -> bool {
    stage.lead_without(&[1, 11])
}

fn a_leader_goes_on_with_one_address(stage: &Fixture) -> bool {
    !stage.lead_without(&[11]) && stage.open_ports() == [1]
}

/// Simulated tasks take no time, so this counts the reads of a turn: one that it has waited for, and one more.
fn the_reader_of_a_link_takes_turns(stage: &Fixture) -> bool {
    const SNAPSHOT_BYTES: usize = 1 << 20;
    let open = async { TcpListener::adopt(ListeningSocket::open(port_of_server(1), None).expect("the port is free")) };
    let listener = stage.at_server(open);
    let sends = async move { listener.accept().await?.write_all(&vec![7; SNAPSHOT_BYTES]).await };
    stage.simulation.run_as(stage.server, || runtime::spawn(sends));
    stage.simulation.complete(stage.other, async {
        let stream = TcpStream::connect_timeout(port_of_server(1), SOON).await.expect("the leader listens");
        let (stream, reads, mut reads_max) = (LearnerStream::new(Stream::Plain(stream)), Cell::new(0), 0);
        let mut copies = pin!(async {
            let (rounds, mut room, mut bytes) = (Rounds::default(), BytesMut::new(), BytesMut::new());
            while stream.fill(&rounds, &mut room, &mut bytes).await.is_ok() {
                reads.set(reads.get() + 1);
            }
            bytes.len()
        });
        let turns = poll_fn(|cx| {
            let polled = copies.as_mut().poll(cx);
            reads_max = reads.take().max(reads_max);
            polled
        });
        turns.await == SNAPSHOT_BYTES && reads_max <= 2
    })
}

fn look_ups_leave_a_helper_thread_free(stage: &Fixture) -> bool {
    stage.stop_name_server();
    stage.at_server(async {
        let names = Rc::new(Resolver::new(2));
        // The attempts to connect to two servers.
        for host in ["h2:1", "h3:1"].repeat(5) {
            ends_soon(names.look_up(&HostPort::parse(host).expect("an address"))).await;
        }
        ends_soon(runtime::blocking(|| {})).await
    })
}

/// A leader to which nobody connects.
#[derive(Default)]
struct Leader {
    has_ended: Cell<bool>,
}

impl LinkOwner for Leader {
    fn fail(&self, _: String) {
        self.has_ended.set(true);
    }

    fn is_busy(&self) -> bool {
        false
    }

    fn before_send(&self, _: LearnerLinkId, message: Bytes) -> Bytes {
        message
    }

    fn handle_events(self: &Rc<Self>, _: impl IntoIterator<Item = Event>) {}
    fn after_receive(&self, _: LearnerLinkId, _: &mut Packet) {}
    fn pin_log(&self, _: LearnerLinkId, _: Zxid) {}
    fn unpin_log(&self, _: LearnerLinkId) {}
    fn on_log_unreadable(&self, _: LearnerLinkId, _: Zxid) {}
    fn on_link_opened(&self, _: LearnerLinkId, _: String) {}
    fn on_link_closed(&self, _: LearnerLinkId) {}
    fn record_queue_length(&self, _: LearnerLinkId, _: usize) {}
    fn record_queue_time(&self, _: LearnerLinkId, _: Duration) {}
}
