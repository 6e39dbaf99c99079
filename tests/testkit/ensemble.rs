//! An ensemble of real servers, on loopback or in network namespaces, as its clients see it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ringkeeper_core::proto::client::Stat;

use super::*;

/// Time limit for an ensemble to recover after the last fault, with an election and a synchronization on a busy
/// machine.
pub const RECOVERY_MAX: Duration = Duration::from_secs(60);
/// Most time that one look at the servers counts. A longer one means that this process was suspended.
const LOOK_MAX: Duration = Duration::from_secs(20);
const NO_AUTH: i32 = -102;

/// All znodes of a server, by path.
pub type Znodes = BTreeMap<String, (Option<Vec<u8>>, Stat)>;

/// Servers 1 to n, with the indexes 0 to n - 1. `tickTime` is 500 ms.
pub struct Ensemble {
    pub servers: Vec<Server>,
    network: Option<Network>,
    /// The quorum port and the election port of each server, reserved while this value exists.
    ports: Vec<[Port; 2]>,
    timeouts: Timeouts,
}

#[derive(Clone, Copy)]
struct Timeouts {
    /// `initLimit`.
    init_ticks: u32,
    /// `syncLimit`.
    sync_ticks: u32,
    /// For [`Ensemble::wait_for`].
    wait: Duration,
    /// A server without an answer within this time counts as not serving.
    answer: Duration,
}

/// A busy machine causes no election. A test that waits for `syncLimit` sets a lower one.
const USUAL: Timeouts = Timeouts { init_ticks: 60, sync_ticks: 60, wait: WAIT_TIMEOUT, answer: WAIT_TIMEOUT };
/// Failures are noticed sooner, and a recovery has a time limit.
const FOR_FAULTS: Timeouts =
    Timeouts { init_ticks: 20, sync_ticks: 4, wait: RECOVERY_MAX, answer: Duration::from_secs(2) };

/// Setting up. Only `run` and `started` start servers.
impl Ensemble {
    /// Servers on loopback. The observers are the last ones.
    pub fn new(participants: usize, observers: usize, settings: &str) -> Ensemble {
        Ensemble::at(loopback, participants, observers, settings)
    }

    /// `host` returns the address under which the others know a server, by its number.
    pub fn at(host: impl Fn(usize) -> String, participants: usize, observers: usize, settings: &str) -> Ensemble {
        Ensemble::of((0..participants + observers).map(|_| Server::new(""))).listed(host, participants, settings)
    }

    /// Starts servers on loopback, and waits until all serve.
    pub fn run(participants: usize, observers: usize, settings: &str) -> Ensemble {
        Ensemble::new(participants, observers, settings).started()
    }

    /// Participants on loopback, with the timeouts for fault injection.
    pub fn for_faults(count: usize, settings: &str) -> Ensemble {
        let ensemble = Ensemble::of((0..count).map(|_| Server::new("")));
        Ensemble { timeouts: FOR_FAULTS, ..ensemble }.listed(loopback, count, settings)
    }

    /// Like [`Ensemble::for_faults`], with a network namespace for each server.
    pub fn in_networks(count: usize, settings: &str) -> Ensemble {
        let network = Network::new(count);
        let ensemble =
            Ensemble::of((1..=count).map(|id| Server::place(&network.host(id), Some(network.namespace(id)), "")));
        let ensemble = Ensemble { timeouts: FOR_FAULTS, ..ensemble }.listed(|id| network.host(id), count, settings);
        Ensemble { network: Some(network), ..ensemble }
    }

    /// Gives these servers their ids and ports. The caller configures them.
    pub fn of(servers: impl IntoIterator<Item = Server>) -> Ensemble {
        let mut ensemble = Ensemble { servers: Vec::new(), network: None, ports: Vec::new(), timeouts: USUAL };
        servers.into_iter().for_each(|server| ensemble.add(server));
        ensemble
    }

    /// Gives a server the next id, and its ports.
    pub fn add(&mut self, server: Server) {
        server.dir.write("data/myid", &format!("{}\n", self.servers.len() + 1));
        self.servers.push(server);
        self.ports.push([Port::free(), Port::free()]);
    }

    /// The server's `server.N` line, without a role and a client address.
    pub fn line(&self, index: usize, host: &str) -> String {
        let [quorum, election] = &self.ports[index];
        format!("server.{}={host}:{}:{}", index + 1, quorum.number, election.number)
    }

    /// Replaces a server's configuration. `settings` must list the members.
    pub fn configure(&self, index: usize, settings: &str) {
        let Timeouts { init_ticks, sync_ticks, .. } = self.timeouts;
        self.servers[index]
            .configure(&format!("tickTime=500\ninitLimit={init_ticks}\nsyncLimit={sync_ticks}\n{settings}"));
    }

    /// For tests that move hundreds of megabytes, which takes an unoptimized server long on a busy machine.
    pub fn with_long_waits(mut self) -> Ensemble {
        self.timeouts.wait = 3 * WAIT_TIMEOUT;
        self
    }

    /// Configures all servers with the same list of members.
    pub fn listed(self, host: impl Fn(usize) -> String, participants: usize, settings: &str) -> Ensemble {
        let role = |index| if index < participants { "participant" } else { "observer" };
        let line = |index| format!("{}:{}\n", self.line(index, &host(index + 1)), role(index));
        let lines: String = (0..self.servers.len()).map(line).collect();
        for index in 0..self.servers.len() {
            let peer_type = if index < participants { "" } else { "peerType=observer\n" };
            self.configure(index, &format!("{settings}{lines}{peer_type}"));
        }
        self
    }

    /// Starts all servers, and waits until they serve.
    #[track_caller]
    pub fn started(mut self) -> Ensemble {
        self.servers.iter_mut().for_each(Server::spawn);
        self.wait_until_all_serve();
        self
    }
}

/// Observing.
impl Ensemble {
    pub fn network(&self) -> &Network {
        self.network.as_ref().expect("the servers are in network namespaces")
    }

    pub fn addresses(&self) -> Vec<String> {
        self.servers.iter().map(Server::address).collect()
    }

    /// The server's port for learners while it leads.
    pub fn quorum_port(&self, index: usize) -> u16 {
        self.ports[index][0].number
    }

    pub fn election_port(&self, index: usize) -> u16 {
        self.ports[index][1].number
    }

    pub fn others(&self, index: usize) -> Vec<usize> {
        (0..self.servers.len()).filter(|other| *other != index).collect()
    }

    /// The server's mode, or `None` if it does not serve. Fails the test if the server has ended.
    pub fn mode(&mut self, index: usize) -> Option<String> {
        let server = &mut self.servers[index];
        if let Some(code) = server.exit_code() {
            panic!("server {} ended with {code:?}:\n{}", index + 1, server.printed());
        }
        self.try_mode(index)
    }

    /// Like `mode`, for a server that may have ended.
    pub fn try_mode(&self, index: usize) -> Option<String> {
        let answer = try_ask_for(&self.servers[index].address(), "srvr", self.timeouts.answer)?;
        answer.lines().find_map(|line| line.strip_prefix("Mode: ")).map(str::to_owned)
    }

    #[track_caller]
    pub fn wait_for_mode(&mut self, index: usize, what: &str, is: impl Fn(&str) -> bool) {
        let what = format!("server {} to be {what}", index + 1);
        self.wait_for(&what, |ensemble| ensemble.mode(index).filter(|mode| is(mode)));
    }

    /// Waits until one of these servers leads.
    #[track_caller]
    pub fn wait_for_leader_among(&mut self, indexes: &[usize]) -> usize {
        self.wait_for("a leader", |ensemble| {
            indexes.iter().copied().find(|index| ensemble.mode(*index).as_deref() == Some("leader"))
        })
    }

    #[track_caller]
    pub fn leader(&mut self) -> usize {
        let all: Vec<usize> = (0..self.servers.len()).collect();
        self.wait_for_leader_among(&all)
    }

    /// Waits until all servers serve and exactly one leads. A suspended leader may still believe that it leads.
    #[track_caller]
    pub fn wait_until_all_serve(&mut self) {
        self.wait_for("all to serve", |ensemble| {
            let modes: Option<Vec<String>> = (0..ensemble.servers.len()).map(|index| ensemble.mode(index)).collect();
            let leads = |mode: &&String| ["leader", "standalone"].contains(&mode.as_str());
            (modes?.iter().filter(leads).count() == 1).then_some(())
        });
    }

    /// Waits until `look` returns a value.
    #[track_caller]
    pub fn wait_for<T>(&mut self, what: &str, mut look: impl FnMut(&mut Ensemble) -> Option<T>) -> T {
        let (mut waited, mut last) = (Duration::ZERO, Instant::now());
        loop {
            if let Some(found) = look(self) {
                return found;
            }
            assert!(waited < self.timeouts.wait, "waited {:?} for {what}", self.timeouts.wait);
            std::thread::sleep(Duration::from_millis(10));
            // The time limit does not count while this process was suspended.
            waited += last.elapsed().min(LOOK_MAX);
            last = Instant::now();
        }
    }

    /// Checks that the znode has this data on each running server, after a `sync`.
    #[track_caller]
    pub fn assert_everywhere(&self, path: &str, data: Option<&[u8]>) {
        for server in self.servers.iter().filter(|server| server.is_running()) {
            let mut client = server.client();
            client.call(&sync(path));
            let reply = client.call(&get(path, false));
            let found = (reply.err == 0).then(|| reply.data().0.unwrap_or_default());
            assert_eq!(found.as_deref(), data, "{path} on {}", server.address());
        }
    }

    /// The tree of all servers. Fails the test if they do not become equal. There must be no writes, and all must
    /// serve.
    #[track_caller]
    pub fn common_tree(&mut self) -> Znodes {
        self.wait_for("trees to be read", |ensemble| {
            let mut trees: Vec<Znodes> = ensemble.servers.iter().map(try_tree).collect::<Option<_>>()?;
            // Ephemerals of sessions that end meanwhile disappear on one server before the other.
            trees.dedup();
            trees.pop().filter(|_| trees.is_empty())
        })
    }
}

fn loopback(_: usize) -> String {
    "127.0.0.1".to_owned()
}

/// All znodes of a server after it has caught up with its leader. `None` if it does not serve.
pub fn try_tree(server: &Server) -> Option<Znodes> {
    /// Pipelined requests cost an unoptimized server much less than single ones.
    const PIPELINED_ZNODES: usize = 100;
    let wire = Wire::try_dial(&server.address())?;
    let mut client = Client::shake_hands(wire, &new_session(SESSION_TIMEOUT_MS))?;
    (client.try_call(&sync("/"))?.err == 0).then_some(())?;
    let mut tree = Znodes::new();
    let mut paths = vec!["/".to_owned()];
    while !paths.is_empty() {
        let batch = paths.split_off(paths.len().saturating_sub(PIPELINED_ZNODES));
        let requests: Vec<Request> = batch.iter().flat_map(|path| [get(path, false), children(path, false)]).collect();
        client.pipeline(&requests);
        for path in batch {
            let Frame::Reply(node) = client.try_next()? else { panic!("an event, but nothing is watched") };
            let Frame::Reply(names) = client.try_next()? else { panic!("an event, but nothing is watched") };
            // Znodes without permission to read them exist too. Only deleted ones are skipped.
            if [&node, &names].iter().any(|reply| ![0, NO_AUTH].contains(&reply.err)) {
                return None;
            }
            let above = if path == "/" { "" } else { &path };
            if names.err == 0 {
                paths.extend(names.children().0.into_iter().map(|name| format!("{above}/{name}")));
            }
            let (data, mut stat) = if node.err == 0 { node.data() } else { (None, Stat::default()) };
            if path == "/zookeeper/config" {
                // Like Apache's, each server writes this znode itself.
                stat.mtime_ms = 0;
            }
            tree.insert(path, (data, stat));
        }
    }
    client.try_call(&CLOSE_SESSION);
    Some(tree)
}
