//! Fault injection: selects the faults of a run and their times. Each kind has its own random numbers, so that leaving
//! out one kind does not change the others.

use ringkeeper::runtime::simulated::Host;
use ringkeeper_core::types::ServerId;
use ringkeeper_testkit::Random;

use crate::client::Client;
use crate::host::{Process, Server};
use crate::members::PORTS;
use crate::world::{World, WorldEvent, note};

/// A fault of a host, process, disk or the network, or its end.
#[derive(Clone, Debug)]
pub enum Fault {
    /// Starts a process, unless it runs.
    Start(usize),
    Kill(usize),
    PowerOff(usize),
    PowerOn(usize),
    /// Drops packets from the first host of each pair to the second.
    Cut(Vec<(Host, Host)>),
    Heal(Vec<(Host, Host)>),
    /// Another program uses the ports to which this server may move, and its learner port. A leader has that open
    /// already. `FreePorts` ends this.
    TakePorts(usize),
    /// Another program uses only the learner port. `FreePorts` ends this too.
    TakeLearnerPort(usize),
    FreePorts(usize),
    /// Lets a client ask for other ports of the server that moves.
    Move,
    SlowLink(Host, Host),
    FastLink(Host, Host),
    SlowDisk(usize, u64),
    FlushFails(usize),
    /// A server's disk is full. `Roomy` ends this.
    Full(usize),
    Roomy(usize),
    /// Asks a process to stop.
    Stop(usize),
    /// Kills the process, if it runs, and damages its files.
    Corruption(usize),
    /// Kills the process, if it runs, and damages one of its epoch files.
    CorruptEpochs(usize),
    Pause(usize),
    Resume(usize),
    Jump(usize, i64),
    Storm,
    /// Lets this client request a reconfiguration.
    Reconfig(usize),
    Blackout,
    Light,
    /// Disconnects the current leader from the other servers for the first time, in µs. With the flag, all clients stay
    /// with it. The other servers' disks are slow for the last time, in µs.
    Isolate(u64, bool, u64),
    /// Makes only the current leader's disk slow, for this time in µs.
    SlowLeader(u64),
    Ambush(CrashTrigger),
    /// A server never comes back.
    Lose(usize),
    LoseLeader,
    /// A server is lost for good at the next such moment.
    Doom(CrashPoint),
    /// Kills the process, and removes all its files. It starts with `db.autocreate=false`.
    Wipe(usize),
    /// Somebody asks a server for a snapshot.
    Snapshot(usize),
    /// The end of all faults.
    Calm,
}

/// A loss of power that waits for a certain moment.
#[derive(Clone, Debug)]
pub struct CrashTrigger {
    moment: CrashPoint,
    /// Whether all servers lose power, and return one by one.
    whole: bool,
    lasting_us: u64,
}

/// Short moments in which the order of disk operations matters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CrashPoint {
    /// A server begins to save its epochs, and loses power during that or soon after.
    Saves,
    /// The same while a server truncates its log or replaces its state.
    Replaces,
    /// A server has become leader, and loses power.
    Leads,
    /// A learner has received a snapshot, and the leader loses power.
    SnapshotIn,
    /// A leader has saved the epoch after a full one, and no other server knows it yet.
    NextEpochSaved,
    /// A leader has proposed another configuration, and this server is concerned.
    Reconfigures(usize),
}

/// At how many of a server's next moves another program has its ports.
const PORTS_TAKEN: u16 = 8;
/// How long another program uses a learner port: longer than an election, but not as long as a leader tries to open it.
const BUSY_PORT_US: u64 = 1_200_000;

impl World {
    pub fn plan_faults(&mut self) {
        if self.options.proxied() > 0 {
            let proxied = self.moving_server();
            self.faults().proxied.insert(proxied);
        }
        let span_ms = self.options.seconds() as usize * 1000;
        let servers = self.options.servers();
        let kinds = [
            "kills",
            "powers",
            "groups",
            "oneways",
            "slow_links",
            "slow_disks",
            "eio",
            "pauses",
            "jumps",
            "storms",
            "blackouts",
            "isolations",
            "ambushes",
            "last_stands",
            "stops",
            "damages",
            "full",
            "reconfigs",
            "epoch_damages",
            "hand_overs",
            "losses",
            "wipes",
            "taken",
            "busy_ports",
        ];
        let hurt = self.hurt();
        for (kind, name) in kinds.into_iter().enumerate() {
            let mut r = Random::new(self.options.seed ^ (kind as u64 + 1) << 56);
            let mut slow = Random::new(self.options.seed ^ 0x736c_6f77);
            for _ in 0..self.options.get(name) {
                let at_us = (500 + r.below(span_ms.max(1_000) - 500)) as u64 * 1000;
                let mut lasting_us = self.lasting_us(&mut r);
                if name == "full" && self.options.is_alone() {
                    // Longer than writes wait for space.
                    lasting_us += 12_000_000;
                }
                let server = r.below(servers);
                let other = (server + 1 + r.below(servers.max(2) - 1)) % servers;
                let (fault, end) = match name {
                    "kills" => (Fault::Kill(server), Some(Fault::Start(server))),
                    "powers" => (Fault::PowerOff(server), Some(Fault::PowerOn(server))),
                    "groups" => {
                        let pairs = split(&mut r, servers, self.options.clients() as usize);
                        (Fault::Cut(pairs.clone()), Some(Fault::Heal(pairs)))
                    }
                    "oneways" => {
                        let pairs = vec![(server, other)];
                        (Fault::Cut(pairs.clone()), Some(Fault::Heal(pairs)))
                    }
                    "slow_links" => (Fault::SlowLink(server, other), Some(Fault::FastLink(server, other))),
                    "slow_disks" => (Fault::SlowDisk(server, lasting_us), None),
                    "eio" => (Fault::FlushFails(server), None),
                    "stops" => (Fault::Stop(server), None),
                    "full" => (Fault::Full(server), Some(Fault::Roomy(server))),
                    "damages" => match hurt {
                        Some(hurt) => (Fault::Corruption(hurt), Some(Fault::Start(hurt))),
                        None => continue,
                    },
                    "epoch_damages" => (Fault::CorruptEpochs(server), Some(Fault::Start(server))),
                    "pauses" => (Fault::Pause(server), Some(Fault::Resume(server))),
                    "jumps" => (Fault::Jump(server, r.below(7_200_000) as i64 - 3_600_000), None),
                    "reconfigs" => (Fault::Reconfig(r.below(self.options.clients() as usize)), None),
                    "blackouts" => (Fault::Blackout, Some(Fault::Light)),
                    "isolations" => {
                        // About as long as the others need to elect a new leader.
                        let tick_us = self.options.tick_ms() as usize * 1000;
                        let alone_us =
                            if r.chance(50) { 5 * tick_us + r.below(4 * tick_us) } else { lasting_us as usize };
                        (Fault::Isolate(alone_us as u64, r.chance(50), 0), None)
                    }
                    "last_stands" => {
                        // Long enough for writes, but too short for another leader.
                        let alone_us = 1 + r.below(3 * self.options.tick_ms() as usize * 1000) as u64;
                        // The next followers then have the leader's history in memory long before it is durable.
                        let slow_us =
                            if slow.below(100) < self.options.slow_stands() as usize { 20_000_000 } else { 0 };
                        self.after(at_us, WorldEvent::Fault(Fault::Isolate(alone_us + 1, true, slow_us)));
                        self.after(at_us + alone_us + lasting_us, WorldEvent::Fault(Fault::Light));
                        let moment = r.pick(&[CrashPoint::Saves, CrashPoint::Leads, CrashPoint::Leads]);
                        let ambush = CrashTrigger { moment, whole: r.chance(50), lasting_us: self.lasting_us(&mut r) };
                        self.after(at_us + alone_us, WorldEvent::Fault(Fault::Ambush(ambush)));
                        self.after(at_us + alone_us, WorldEvent::Fault(Fault::Blackout));
                        continue;
                    }
                    "losses" => match r.below(4) {
                        0 => (Fault::Lose(server), None),
                        1 => (Fault::LoseLeader, None),
                        _ => {
                            let mut moments = vec![
                                CrashPoint::Saves,
                                CrashPoint::Leads,
                                CrashPoint::Replaces,
                                CrashPoint::SnapshotIn,
                            ];
                            if self.options.reconfigs() > 0 {
                                moments.extend([CrashPoint::Reconfigures(server); 8]);
                            }
                            if self.options.epoch() > 0 {
                                moments.push(CrashPoint::NextEpochSaved);
                            }
                            (Fault::Doom(r.pick(&moments)), None)
                        }
                    },
                    "wipes" => match hurt {
                        Some(hurt) => (Fault::Wipe(hurt), Some(Fault::Start(hurt))),
                        None => continue,
                    },
                    "taken" => {
                        let moved = self.moving_server();
                        self.after(at_us, WorldEvent::Fault(Fault::TakePorts(moved)));
                        self.after(at_us, WorldEvent::Fault(Fault::Move));
                        let again_us = r.below(4_000_000) as u64;
                        self.after(at_us + again_us, WorldEvent::Fault(Fault::Move));
                        let free_us = again_us + r.below(4_000_000) as u64;
                        self.after(at_us + free_us, WorldEvent::Fault(Fault::FreePorts(moved)));
                        // The next leader may be the server that cannot open its learner port.
                        if self.options.restarts() > 0 && r.chance(self.options.restarts() as usize) {
                            let restart_us = r.below(free_us as usize + 1) as u64;
                            for server in 0..self.servers.len() {
                                self.after(at_us + restart_us, WorldEvent::Fault(Fault::Kill(server)));
                                self.after(at_us + restart_us + 100_000, WorldEvent::Fault(Fault::Start(server)));
                            }
                        }
                        continue;
                    }
                    "busy_ports" => {
                        for server in 0..self.servers.len() {
                            self.after(at_us, WorldEvent::Fault(Fault::Kill(server)));
                            self.after(at_us, WorldEvent::Fault(Fault::TakeLearnerPort(server)));
                            self.after(at_us + 100_000, WorldEvent::Fault(Fault::Start(server)));
                            self.after(at_us + BUSY_PORT_US, WorldEvent::Fault(Fault::FreePorts(server)));
                        }
                        continue;
                    }
                    "hand_overs" => {
                        // The others have then committed transactions that are not in the leader's own log.
                        let ambush = CrashTrigger { moment: CrashPoint::NextEpochSaved, whole: true, lasting_us };
                        self.after(at_us, WorldEvent::Fault(Fault::Ambush(ambush)));
                        (Fault::SlowLeader(20_000_000), None)
                    }
                    "ambushes" => {
                        let moment = r.pick(&[
                            CrashPoint::Saves,
                            CrashPoint::Replaces,
                            CrashPoint::Leads,
                            CrashPoint::SnapshotIn,
                        ]);
                        (Fault::Ambush(CrashTrigger { moment, whole: r.chance(50), lasting_us }), None)
                    }
                    _ => (Fault::Storm, None),
                };
                self.after(at_us, WorldEvent::Fault(fault));
                if let Some(end) = end {
                    self.after(at_us + lasting_us, WorldEvent::Fault(end));
                }
            }
        }
        self.after(span_ms as u64 * 1000, WorldEvent::Fault(Fault::Calm));
    }

    /// The server whose files are damaged, if the others are a quorum without it. It may need all data from them.
    /// There is none with reconfigurations, because they can make any server necessary for a quorum.
    pub fn hurt(&self) -> Option<usize> {
        let hurt = Random::new(self.options.seed ^ 0x6461_6d61_6765_733f).below(self.options.servers());
        let others = (0..self.options.servers()).filter(|server| *server != hurt);
        let others = others.map(|server| ServerId(server as i64 + 1)).collect();
        (self.options.reconfigs() == 0 && crate::members::first(&self.options).contains_quorum(&others)).then_some(hurt)
    }

    /// Some faults are very short, others longer than any timeout.
    fn lasting_us(&self, r: &mut Random) -> u64 {
        let tick_us = self.options.tick_ms() as usize * 1000;
        let most = r.pick(&[10_000, tick_us, 6 * tick_us, 25 * tick_us]);
        1 + r.below(most) as u64
    }

    pub fn strike(&mut self, fault: Fault) {
        let is_an_end = matches!(
            fault,
            // The last blow may lose a server.
            Fault::Lose(_)
                | Fault::Start(_)
                | Fault::PowerOn(_)
                | Fault::Heal(_)
                | Fault::FastLink(..)
                | Fault::FreePorts(_)
                | Fault::Resume(_)
                | Fault::Roomy(_)
                | Fault::Light
        );
        if self.calm && !is_an_end {
            return;
        }
        self.checker.disturbed_us = self.now_us;
        note!(self, "fault: {fault:?}");
        match fault {
            Fault::Start(server) => self.start(server),
            Fault::Kill(server) => self.kill(server),
            Fault::PowerOff(server) => {
                self.faults().down.insert(server);
                self.kill(server);
                let torn = self.options.torn() as usize;
                let torn = torn > 0 && self.chance.chance(torn);
                self.servers[server].disk.lose_power(torn, &mut self.chance);
                self.runtime.faults_changed();
            }
            Fault::PowerOn(server) if self.lost.contains(&server) => {}
            Fault::PowerOn(server) => {
                self.faults().down.remove(&server);
                self.runtime.faults_changed();
                self.start(server);
            }
            Fault::Cut(pairs) => {
                self.faults().cuts.extend(pairs);
                self.runtime.faults_changed();
            }
            Fault::Heal(pairs) => {
                for pair in pairs {
                    self.faults().cuts.remove(&pair);
                }
                self.runtime.faults_changed();
            }
            Fault::SlowLink(one, other) => self.faults().slow.push((one, other)),
            Fault::FastLink(one, other) => self.faults().slow.retain(|pair| *pair != (one, other)),
            Fault::TakePorts(server) => {
                let next = self.moves_of(server) + 1;
                let taken = (next..next + PORTS_TAKEN).flat_map(|moves| PORTS.map(|port| (server, port + 10 * moves)));
                self.faults().taken.extend(taken.chain([(server, PORTS[0] + 10 * (next - 1))]));
            }
            Fault::TakeLearnerPort(server) => {
                let port = PORTS[0] + 10 * self.moves_of(server);
                self.faults().taken.insert((server, port));
            }
            Fault::Move => {
                self.ask_for_move(0);
            }
            Fault::FreePorts(server) => self.faults().taken.retain(|(host, _)| *host != server),
            Fault::SlowDisk(server, lasting_us) => {
                self.servers[server].disk.set_slow(self.now_us + lasting_us);
            }
            Fault::FlushFails(server) => self.servers[server].disk.set_failing(true),
            Fault::Full(server) => {
                let copies = self.chance.chance(50);
                self.servers[server].disk.set_full(self.now_us, true, copies);
            }
            Fault::Roomy(server) => self.servers[server].disk.set_full(self.now_us, false, false),
            Fault::Stop(server) => self.stop(server),
            Fault::Corruption(server) | Fault::CorruptEpochs(server) => {
                self.kill(server);
                let disk = &mut self.servers[server].disk;
                let what = match fault {
                    Fault::CorruptEpochs(_) => disk.corrupt_epochs(&mut self.chance),
                    _ => disk.corrupt(&mut self.chance),
                };
                if let Some(what) = what {
                    note!(self, "{}: {what}", server + 1);
                    self.counts.corruptions += 1;
                }
            }
            Fault::Pause(server) if self.servers[server].process.is_some() => self.suspend(server),
            Fault::Pause(_) => {}
            // The last fault suspends a process for longer.
            Fault::Resume(server) if self.asleep == Some(server) => {}
            Fault::Resume(server) => self.resume(server),
            Fault::Jump(server, ms) => {
                self.servers[server].wall_offset_ms += ms;
                self.set_clocks(server);
            }
            Fault::Blackout => (0..self.servers.len()).for_each(|server| self.strike(Fault::PowerOff(server))),
            Fault::Light => {
                for server in 0..self.servers.len() {
                    // Some servers are missing for a while, and the others must continue alone.
                    let most = if self.chance.chance(25) { 15_000_000 } else { 1_000_000 };
                    let delay = self.chance.below(most) as u64;
                    self.after(delay, WorldEvent::Fault(Fault::PowerOn(server)));
                }
            }
            Fault::Isolate(lasting_us, with_clients, slow_us) => {
                self.isolate_leader(lasting_us, with_clients, slow_us);
            }
            Fault::SlowLeader(lasting_us) => {
                if let Some(leader) = self.leader() {
                    self.servers[leader].disk.set_slow(self.now_us + lasting_us);
                }
            }
            Fault::Ambush(ambush) => self.ambushes.push(ambush),
            Fault::Lose(server) => self.lose(server),
            Fault::LoseLeader => {
                if let Some(leader) = self.leader() {
                    self.lose(leader);
                }
            }
            Fault::Doom(moment) => self.doomed.push(moment),
            Fault::Wipe(server) => {
                self.kill(server);
                self.servers[server].disk.wipe();
                self.counts.corruptions += 1;
            }
            Fault::Reconfig(client) => self.ask_for_reconfig(client),
            Fault::Snapshot(server) => {
                self.drive(server, |drivers| drivers.upkeep.request_snapshot());
            }
            Fault::Storm => self.disconnect_clients(),
            Fault::Calm => self.calm_down(),
        }
    }

    /// Loses a server for good, if the others are a quorum.
    fn lose(&mut self, server: usize) {
        let lost = self.lost.iter().copied().chain([server]).collect();
        if !self.is_enough_left(&lost) {
            return;
        }
        note!(self, "{} is lost for good", server + 1);
        self.lost = lost;
        self.faults().down.insert(server);
        self.kill(server);
        self.runtime.faults_changed();
    }

    pub fn leader(&self) -> Option<usize> {
        self.servers.iter().position(|server| server.process.as_ref().is_some_and(Process::leads))
    }

    /// From now on, the leader's proposals are not committed, and stay only in its log.
    fn isolate_leader(&mut self, lasting_us: u64, with_clients: bool, slow_us: u64) {
        let Some(leader) = self.leader() else { return };
        let others: Vec<Host> = (0..self.servers.len()).filter(|other| *other != leader).collect();
        for other in others.iter().filter(|_| slow_us > 0) {
            self.servers[*other].disk.set_slow(self.now_us + slow_us);
        }
        let cut_off = |host: Host| others.iter().flat_map(move |other| [(host, *other), (*other, host)]).collect();
        let pairs: Vec<(Host, Host)> = cut_off(leader);
        self.faults().cuts.extend(pairs.iter().copied());
        self.after(lasting_us, WorldEvent::Fault(Fault::Heal(pairs)));
        if with_clients {
            // The snapshot would contain transactions that may be lost.
            let mut r = Random::new(self.options.seed ^ self.now_us);
            let delay_us = r.below(lasting_us.min(1_000_000) as usize) as u64;
            self.after(delay_us, WorldEvent::Fault(Fault::Snapshot(leader)));
        }
        for client in (0..self.clients.len()).filter(|_| with_clients).map(World::client_host) {
            let pairs: Vec<(Host, Host)> = cut_off(client);
            self.faults().cuts.extend(pairs.iter().copied());
            // Keeps clients from the next leader for a while, so that the old one finds no new transactions there.
            self.after(lasting_us + 2_000_000, WorldEvent::Fault(Fault::Heal(pairs)));
        }
        self.runtime.faults_changed();
    }

    /// Triggers a fault that waits for this moment. `server` is the server concerned, and `span_us` the duration of the
    /// moment.
    pub fn at_moment(&mut self, moment: CrashPoint, server: usize, span_us: u64) {
        let is_now = |doomed: &CrashPoint| match (doomed, moment) {
            (CrashPoint::Reconfigures(_), CrashPoint::Reconfigures(_)) => true,
            (doomed, moment) => *doomed == moment,
        };
        if let Some(at) = self.doomed.iter().position(is_now) {
            let lost = if let CrashPoint::Reconfigures(lost) = self.doomed.remove(at) { lost } else { server };
            let delay_us = self.chance.below(span_us as usize + 1) as u64;
            self.after(delay_us, WorldEvent::Fault(Fault::Lose(lost)));
        }
        let Some(at) = self.ambushes.iter().position(|ambush| ambush.moment == moment) else { return };
        let CrashTrigger { whole, lasting_us, .. } = self.ambushes.remove(at);
        note!(self, "{}: {moment:?}, and somebody has waited for it", server + 1);
        let span_us = span_us / self.chance.pick(&[1, 10, 100]);
        let delay_us = self.chance.below(span_us as usize + 1) as u64;
        let servers = self.servers.len();
        // One server is missing for long, and the others must continue alone.
        let missed = match moment {
            CrashPoint::NextEpochSaved => (server + 1 + self.chance.below(servers - 1)) % servers,
            _ if self.chance.chance(50) => server,
            _ => self.chance.below(servers),
        };
        for host in (0..servers).filter(|host| whole || *host == server) {
            let most = if host == missed { 15_000_000 } else { 500_000 };
            let off_us = lasting_us + self.chance.below(most) as u64;
            // Makes the disks of returning servers fast, so that they finish before the missing one returns.
            self.after(delay_us, WorldEvent::Fault(Fault::SlowDisk(host, 0)));
            self.after(delay_us, WorldEvent::Fault(Fault::PowerOff(host)));
            self.after(delay_us + off_us, WorldEvent::Fault(Fault::PowerOn(host)));
        }
    }

    /// Kills the process. Its kernel closes the connections, if the host still runs.
    pub fn kill(&mut self, server: usize) {
        let Some(process) = &mut self.servers[server].process else { return };
        let (is_certain, flushed) = (!process.ensemble.is_at_work() && !process.failed, process.durable);
        self.servers[server].held = is_certain.then_some(process.appended);
        self.servers[server].flushed = flushed;
        self.counts.crashes += 1;
        let has_power = !self.faults().down.contains(&server);
        if let Some(process) = self.servers[server].process.take() {
            self.runtime.end(process.tasks, has_power);
        }
        self.resume(server);
    }

    /// Suspends a process, which must run.
    pub fn suspend(&mut self, server: usize) {
        self.servers[server].paused.get_or_insert_default();
        if let Some(process) = &self.servers[server].process {
            self.runtime.suspend(process.tasks);
        }
    }

    /// Continues a suspended process.
    pub fn resume(&mut self, server: usize) {
        if let Some(paused) = self.servers[server].paused.take() {
            self.servers[server].resumed_us = self.now_us;
            paused.into_iter().for_each(|happening| self.after(0, happening));
        }
        if let Some(process) = &self.servers[server].process {
            self.runtime.resume(process.tasks);
        }
    }

    /// Whether a fault is active, or was so recently that a server may not know its end.
    pub fn is_disturbed(&mut self) -> bool {
        let now_us = self.now_us;
        let afflicted = |host: &Server| {
            host.is_leaving() || host.disk.is_full() || host.disk.is_slow(now_us) || host.paused.is_some()
        };
        let in_force = !self.faults().cuts.is_empty()
            || !self.faults().down.is_empty()
            || !self.faults().slow.is_empty()
            || !self.faults().taken.is_empty()
            || self.servers.iter().any(afflicted);
        if in_force {
            self.checker.disturbed_us = now_us;
        }
        in_force
    }

    /// Lets a random server leave or join the ensemble, get or lose its vote, or move to other ports.
    ///
    /// Only one server ever moves. A server that missed the change finds the others at their old ports, and learns it
    /// from them. If two had moved, it might find no one, as with Apache.
    fn ask_for_reconfig(&mut self, client: usize) {
        let ensemble = self.ensemble();
        let member = |server: usize| ensemble.member(ServerId(server as i64 + 1));
        let moves = |server: usize| member(server).map_or(0, |member| member.addresses[0].quorum().port / 10);
        if self.chance.chance(self.options.moves() as usize) && self.ask_for_move(client) {
            return;
        }
        let server = self.chance.below(self.servers.len());
        let votes = self.chance.chance(50);
        let change = match member(server) {
            Some(_) if self.chance.chance(50) => Err(server),
            Some(was) => Ok((server, !was.votes(), moves(server))),
            None => Ok((server, votes, 0)),
        };
        self.clients[client].reconfigures(change);
    }

    /// Returns whether the server that moves can do so.
    fn ask_for_move(&mut self, client: usize) -> bool {
        let moved = self.moving_server();
        let votes = self.members().get(&moved).copied().filter(|_| self.servers[moved].serves());
        if let Some(votes) = votes {
            let moves = self.moves_of(moved) + 1;
            self.clients[client].reconfigures(Ok((moved, votes, moves)));
        }
        votes.is_some()
    }

    /// The only server that moves.
    fn moving_server(&self) -> usize {
        self.options.seed as usize % self.servers.len()
    }

    /// How often a server has moved to other ports.
    pub fn moves_of(&self, server: usize) -> u16 {
        let ensemble = self.ensemble();
        ensemble.member(ServerId(server as i64 + 1)).map_or(0, |member| member.addresses[0].quorum().port / 10)
    }

    fn calm_down(&mut self) {
        self.calm = true;
        self.clients.iter_mut().for_each(Client::keeps_members);
        self.faults().cuts.clear();
        self.faults().slow.clear();
        self.faults().taken.clear();
        self.faults().proxied.clear();
        self.ambushes.clear();
        self.doomed.clear();
        if !self.is_enough_left(&self.lost.clone()) {
            note!(self, "the lost servers are needed");
            self.lost.clear();
        }
        self.faults().down = self.lost.clone();
        self.runtime.faults_changed();
        for server in 0..self.servers.len() {
            let host = &mut self.servers[server];
            host.disk.set_failing(false);
            host.disk.set_slow(0);
            host.disk.set_full(self.now_us, false, false);
            self.resume(server);
            self.start(server);
        }
    }
}

/// Divides the hosts into two groups. Returns all pairs from one to the other.
fn split(r: &mut Random, servers: usize, clients: usize) -> Vec<(Host, Host)> {
    let hosts: Vec<(Host, bool)> =
        (0..servers).chain((0..clients).map(World::client_host)).map(|host| (host, r.chance(50))).collect();
    let mut pairs = Vec::new();
    for (one, left) in &hosts {
        for (other, _) in hosts.iter().filter(|(_, other_left)| other_left != left) {
            pairs.push((*one, *other));
        }
    }
    pairs
}
