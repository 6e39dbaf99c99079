//! Watches the elections of the simulated servers, and the connections between their election ports.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;

use ringkeeper::runtime::simulated::{self, Host, TappedWrite, Wiretap};
use ringkeeper::shard::quorum::election_links::ElectionDriver;
use ringkeeper_core::node::elections;
use ringkeeper_core::proto::election::{Hello, ServerState};
use ringkeeper_core::types::ServerId;
use ringkeeper_testkit::Random;

use crate::host::Process;
use crate::members;
use crate::world::{World, note};

/// How long a server may look for another one only at old addresses: the time in which a configuration reaches it.
const OLD_ADDRESS_US: u64 = 10_000_000;
/// Longest time to move the election port: the next attempt to open it, which waits a while for a port in use.
const MOVE_US: u64 = 5_000_000;

/// The elections of one process.
pub struct Elections {
    peers: Rc<ElectionDriver>,
    /// The servers that it looks for at old addresses, with the time of the first attempt.
    misses: BTreeMap<usize, u64>,
    /// Since when the port is open at other addresses than the configuration says.
    misplaced_us: Option<u64>,
}

impl Elections {
    pub fn new(peers: Rc<ElectionDriver>) -> Elections {
        Elections { peers, misses: BTreeMap::new(), misplaced_us: None }
    }

    pub fn state(&self) -> ServerState {
        self.look(|elections| elections.election().state())
    }

    /// The timeout of the failure detector, if that monitors a leader.
    pub fn leader_timeout_ms(&self) -> Option<u64> {
        self.look(elections::Elections::leader_timeout_ms)
    }

    fn look<T>(&self, look: impl FnOnce(&elections::Elections) -> T) -> T {
        self.peers.inspect(look)
    }
}

/// Sees what servers send to election ports.
pub struct Tap {
    chance: Random,
    /// Percentage of connections that begin with an old notification, like Apache's.
    echoes: usize,
    /// The last notification from the first host to the second.
    told: BTreeMap<(Host, Host), Vec<u8>>,
    /// The connections that were requested since the last look.
    dialled: Vec<(Host, SocketAddr)>,
}

impl Tap {
    pub fn new(seed: u64, echoes: u64) -> Tap {
        let chance = Random::new(seed ^ u64::from_le_bytes(*b"wiretap."));
        Tap { chance, echoes: echoes as usize, told: BTreeMap::new(), dialled: Vec::new() }
    }
}

impl Wiretap for Tap {
    fn dials(&mut self, from: Host, to: SocketAddr) {
        if members::is_for_votes(to.port()) {
            self.dialled.push((from, to));
        }
    }

    /// An Apache server begins a connection with its last message to that server. Source:
    /// `QuorumCnxManager.SendWorker.run`.
    fn writes(&mut self, TappedWrite { from, to, port, has_dialled, is_first, bytes }: TappedWrite<'_>) {
        if !members::is_for_votes(port) {
            return;
        }
        let hello = if has_dialled && is_first { Hello::decode(bytes).ok().flatten() } else { None };
        let begin = hello.map_or(0, |(_, len)| len);
        let told = self.told.get(&(from, to)).cloned();
        // One frame is written at a time.
        if bytes.get(begin + 4..).is_some_and(|payload| !payload.starts_with(b"ring")) {
            self.told.insert((from, to), bytes[begin..].to_vec());
        }
        if is_first
            && let Some(told) = told
            && self.echoes > 0
            && self.chance.chance(self.echoes)
        {
            bytes.splice(begin..begin, told);
        }
    }
}

impl World {
    /// Prepares the start of a process: nobody else uses its election ports, and it has sent the others nothing.
    pub fn free_ports(&mut self, server: usize) {
        self.faults().taken.retain(|(host, port)| *host != server || !members::is_for_votes(*port));
        self.tap.borrow_mut().told.retain(|(from, _), _| *from != server);
    }

    /// Lets the simulated runtime have the same clocks as the rest of the server.
    pub fn set_clocks(&mut self, server: usize) {
        let host = &self.servers[server];
        self.runtime.set_clocks(server, host.drift_ppm, host.wall_offset_ms);
    }

    /// Checks the connections of a process for elections.
    pub fn watch_elections(&mut self, server: usize) {
        self.watch_addresses(server);
        let Some(Process { elections, .. }) = self.process(server) else { return };
        if let Some(peer) = elections.peers.lost_peer() {
            let what = format!("server {} takes a connection to server {peer} for open that has ended", server + 1);
            self.checker.violated("Links", what);
        }
    }

    /// An election has ended for this server.
    pub fn elected(&mut self, server: usize, state: ServerState, leader: ServerId) {
        note!(self, "{} is {state} under {leader}", server + 1);
        if state == ServerState::Leading {
            self.checker.elected(server, self.now_us);
        }
    }

    /// A server must look for others where its configuration says.
    fn watch_addresses(&mut self, server: usize) {
        let dialled = std::mem::take(&mut self.tap.borrow_mut().dialled);
        for (_, address) in dialled.into_iter().filter(|(from, _)| *from == server) {
            let Some(peer) = simulated::host_at(address) else { continue };
            let id = ServerId(peer as i64 + 1);
            let now_us = self.now_us;
            let is_there = self.listening(peer).contains(&address);
            let Some(process) = self.process(server) else { return };
            let known = process.elections.look(|elections| {
                let member = elections.election().view().current().member(id)?;
                Some(member.addresses[0].election().port)
            });
            if is_there || known.is_none_or(|port| port == address.port()) {
                process.elections.misses.remove(&peer);
            } else if now_us > *process.elections.misses.entry(peer).or_insert(now_us) + OLD_ADDRESS_US {
                let what = format!("server {} looks for server {} at the old address {address}", server + 1, peer + 1);
                self.checker.violated("Addresses", what);
            }
        }
    }

    /// Where the election port of a server is open.
    fn listening(&self, server: usize) -> Vec<SocketAddr> {
        let process = self.servers[server].process.as_ref();
        let open = process.map_or_else(Vec::new, |process| self.runtime.listening(process.tasks));
        open.into_iter().filter(|address| members::is_for_votes(address.port())).collect()
    }

    /// The election port must soon be open where the configuration says, and nowhere else.
    pub fn watch_port(&mut self, server: usize) {
        let id = ServerId(server as i64 + 1);
        let host = &self.servers[server];
        let peer = host.process.as_ref().and_then(|process| process.peer()).filter(|_| !host.is_leaving());
        let Some(me) = peer.and_then(|peer| peer.view().current().member(id).cloned()) else { return };
        let mut wanted: Vec<u16> = elections::addresses(&me, false).iter().map(|address| address.port).collect();
        wanted.sort();
        let open: Vec<u16> = self.listening(server).iter().map(SocketAddr::port).collect();
        let can_move = self.faults().taken.is_empty() && self.servers[server].paused.is_none();
        let now_us = self.now_us;
        let misplaced_us = &mut self.process(server).expect("it runs").elections.misplaced_us;
        if open == wanted || !can_move {
            *misplaced_us = None;
        } else if now_us > *misplaced_us.get_or_insert(now_us) + MOVE_US {
            let what = format!("the election port of server {id} is open at {open:?}, and should be at {wanted:?}");
            self.checker.violated("Ports", what);
        }
    }
}
