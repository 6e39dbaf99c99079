//! An ensemble with its clients, which takes one [`Step`] at a time.
//!
//! The default schedule takes the least of the possible steps, in the order of that type. So the network is faster than
//! the disks, clients continue when the servers are idle, and time passes only if nothing else can happen. A
//! [`Deviation`] changes that.
//!
//! Votes and replies to clients arrive at once. A broken link can be opened again. During a partition, the packets of
//! one server wait, and its votes are lost. Its clients still reach it. If it leads, the others soon suspect it.

use std::collections::VecDeque;
use std::net::SocketAddr;

use ringkeeper_core::node::actions::Action;
use ringkeeper_core::node::elections::{self, Report};
use ringkeeper_core::proto::election::Vote;
use ringkeeper_core::request::messages::OrderingReply;
use ringkeeper_core::request::results::{EndedBy, SessionChange};
use ringkeeper_core::tree::Tree;
use ringkeeper_core::types::{Instant, ServerId, WallMs};
use ringkeeper_core::zab::effect::LearnerLinkId;
use ringkeeper_core::zab::election;
use ringkeeper_core::zab::peer::Event;

use crate::bound::DeviationKind;
use crate::clients::{Clients, ConnectionId};
use crate::configurations::{Configuration, LONG_TIMEOUT_MS, Operation};
use crate::fingerprint;
use crate::network::{Channel, Network};
use crate::properties::{self, Violation, ensure};
use crate::server::{Server, TICK_MS};

const START: Instant = Instant(1_000_000);
/// A run that has not ended after this time, or after so many steps, violates `Liveness`.
const RUN_MS_MAX: u64 = 20_000;
const STEPS_MAX: usize = 5_000;
/// So does a step that causes more election messages.
const VOTES_MAX: usize = 500;
/// After so many attempts to connect, a learner waits until time passes, as it does between its retries in a server.
/// Otherwise they could starve the flush that they need.
const DIALS_AT_ONCE_MAX: usize = 4;
/// The timeout of the failure detector.
const SUSPICION_MS: u64 = 800;
/// Clients with a short timeout ping at this interval.
const PING_MS: u64 = 300;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Step {
    /// A client's next request arrives.
    Request(ConnectionId),
    /// The next packet of a link arrives, or its end.
    Receive(Channel),
    /// A learner connects, or finds that its master has crashed.
    Dial(ServerId),
    SaveMembers(ServerId),
    /// A server saves its epochs, or truncates or replaces its history.
    DiskWork(ServerId),
    Flush(ServerId),
    /// The next operation of the configuration.
    Client,
    /// A server that has crashed starts again. This step is delayed from the beginning.
    Restart(ServerId),
    /// Half a tick passes.
    Time,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Deviation {
    /// The next step waits until no other is possible, and behind those that were delayed earlier.
    Delay,
    /// The packets in flight are lost.
    Break(LearnerLinkId),
    /// The server loses what is not durable, and the packets that it has sent.
    Crash(ServerId),
    /// The server is cut off from all others, for the time in the configuration.
    Partition(ServerId),
}

#[derive(Clone, Copy, Hash)]
struct Partition {
    server: ServerId,
    lasted_ms: u64,
    /// Whether the others have left it as their leader.
    is_replaced: bool,
}

pub struct World<'a> {
    configuration: &'a Configuration,
    servers: Vec<Server>,
    network: Network,
    clients: Clients,
    /// The operations that the clients have not begun.
    operations: &'a [Operation],
    delayed: Vec<Step>,
    partition: Option<Partition>,
    /// Events for the elections of servers. Empty between steps.
    votes: VecDeque<(ServerId, election::Event)>,
    now: Instant,
    steps: usize,
    /// The possible steps but [`Step::Time`], the next one first.
    possible: Vec<Step>,
}

impl<'a> World<'a> {
    /// An ensemble that serves, and whose clients have their sessions.
    pub fn new(configuration: &'a Configuration) -> Result<World<'a>, Violation> {
        let mut world = World {
            configuration,
            servers: configuration.servers.iter().map(|(id, view)| Server::new(*id, view.clone())).collect(),
            network: Network::default(),
            clients: Clients::default(),
            operations: &[],
            delayed: Vec::new(),
            partition: None,
            votes: VecDeque::new(),
            now: START,
            steps: 0,
            possible: Vec::new(),
        };
        let is_early = |server: &Server| Some(server.id) != configuration.latecomer;
        world.servers.iter_mut().filter(|it| is_early(it)).for_each(|server| server.start(configuration));
        for id in world.running() {
            world.handle(id, None)?;
        }
        // Only the latecomer's start is left out.
        let next = |world: &World<'_>| world.possible.iter().copied().find(|step| !matches!(step, Step::Restart(_)));
        world.end_step()?;
        while next(&world).is_some() || world.servers.iter().any(|it| is_early(it) && it.served_tree().is_none()) {
            world.take(next(&world).unwrap_or(Step::Time))?;
        }
        for (client, server) in configuration.clients.iter().enumerate() {
            world.connect(client, ServerId(*server));
        }
        world.end_step()?;
        while next(&world).is_some() || world.clients.wait() {
            world.take(next(&world).unwrap_or(Step::Time))?;
        }
        world.operations = &configuration.operations;
        world.end_step()?;
        Ok(world)
    }

    /// The step of the default schedule. `None` at the end of the run.
    pub fn next_step(&self) -> Option<Step> {
        let is_done = self.operations.is_empty() && self.partition.is_none();
        let is_over = || is_done && !self.clients.wait() && self.common_tree().is_some();
        self.possible.first().copied().or_else(|| (!is_over()).then_some(Step::Time))
    }

    /// The deviations that are possible instead of `next`.
    ///
    /// While packets are in flight, these are the faults that lose the next one. When only delayed packets are left,
    /// any link may break, and any server may crash or be cut off.
    pub fn deviations(&self, next: Step) -> Vec<Deviation> {
        let mut deviations = Vec::from_iter((self.possible.len() > 1).then_some(Deviation::Delay));
        let running = self.servers.iter().filter(|server| server.process.is_some()).map(|server| server.id);
        match next {
            // The state differs only by the clocks from one in which the faults were possible.
            Step::Time => {}
            Step::Request(_) | Step::Dial(_) if !self.delayed.contains(&next) => {}
            Step::Receive(channel) if !self.delayed.contains(&next) => {
                if self.network.open().any(|open| open.link == channel.link) {
                    deviations.extend([Deviation::Break(channel.link), Deviation::Crash(channel.from)]);
                    deviations.push(Deviation::Partition(channel.from));
                }
            }
            _ => {
                deviations.extend(self.network.open().map(|open| Deviation::Break(open.link)));
                deviations.extend(running.flat_map(|id| [Deviation::Crash(id), Deviation::Partition(id)]));
            }
        }
        if self.configuration.partition_ms.is_none() || self.partition.is_some() {
            deviations.retain(|deviation| !matches!(deviation, Deviation::Partition(_)));
        }
        deviations
    }

    pub fn kind_of(&self, deviation: Deviation) -> DeviationKind {
        let is_delayed = |link| self.delayed.iter().any(|step| matches!(step, Step::Receive(it) if it.link == link));
        match deviation {
            Deviation::Delay => DeviationKind::Delay,
            Deviation::Break(link) if is_delayed(link) => DeviationKind::Loss,
            Deviation::Break(_) => DeviationKind::Break,
            Deviation::Crash(_) => DeviationKind::Crash,
            Deviation::Partition(_) => DeviationKind::Partition,
        }
    }

    /// Equal for two runs if each server has had the same inputs in the same order, and the same steps are to come.
    pub fn fingerprint(&self) -> u64 {
        fingerprint::of((
            &self.servers,
            &self.network,
            &self.clients,
            self.operations.len(),
            &self.delayed,
            self.partition,
        ))
    }

    pub fn take(&mut self, step: Step) -> Result<(), Violation> {
        self.steps += 1;
        let is_in_time = self.steps < STEPS_MAX && self.now.since_ms(START) < RUN_MS_MAX;
        ensure!(is_in_time, "Liveness", "the run does not end, {} ms after its start", self.now.since_ms(START));
        self.delayed.retain(|delayed| *delayed != step);
        match step {
            Step::Request(connection) => {
                let id = self.clients.connections[connection].server;
                let request = self.clients.deliver(connection, &mut self.servers[index(id)].running().cnxns);
                self.server(id).record((step, request));
                self.serve_clients(id)?;
            }
            Step::Receive(channel) => {
                let event = self.network.receive(channel);
                self.server(channel.to).record_event(&event);
                self.handle(channel.to, Some(event))?;
            }
            Step::Dial(id) => self.dial(id)?,
            Step::SaveMembers(id) => {
                let server = self.server(id);
                server.record(step);
                server.view = server.running().unsaved_views.pop_front().expect("the step is possible");
                self.handle(id, Some(Event::Configured))?;
            }
            Step::DiskWork(id) => self.work_on_disk(id)?,
            Step::Flush(id) => {
                let (now, wall, server) = (self.now, self.wall(), self.server(id));
                server.record(step);
                let process = server.process.as_mut().expect("the step is possible");
                let actions = process.node.flush(now, wall, &mut server.disk).expect("the step is possible");
                self.carry_out(id, actions)?;
            }
            Step::Client => self.operate(),
            Step::Restart(id) => {
                let (now, configuration, server) = (self.now, self.configuration, self.server(id));
                server.record((step, now.0));
                server.start(configuration);
                self.handle(id, None)?;
                for other in self.running().into_iter().filter(|other| *other != id) {
                    self.server(other).record(step);
                    self.votes.push_back((other, election::Event::LinkUp(id)));
                }
            }
            Step::Time => self.pass_time()?,
        }
        self.end_step()
    }

    pub fn deviate(&mut self, deviation: Deviation) -> Result<(), Violation> {
        let broken = match deviation {
            Deviation::Delay => {
                self.delayed.retain(|delayed| *delayed != self.possible[0]);
                self.delayed.push(self.possible[0]);
                Vec::new()
            }
            Deviation::Break(link) => {
                self.network.break_link(link);
                vec![link]
            }
            Deviation::Crash(id) => {
                self.server(id).record("crash");
                self.server(id).process = None;
                self.clients.lose(id);
                self.delayed.push(Step::Restart(id));
                for other in self.running() {
                    self.server(other).record(("refused", id));
                    self.votes.push_back((other, election::Event::Refused(id)));
                }
                self.network.remove(id)
            }
            Deviation::Partition(server) => {
                self.partition = Some(Partition { server, lasted_ms: 0, is_replaced: false });
                Vec::new()
            }
        };
        self.delayed.retain(|step| !matches!(step, Step::Receive(channel) if broken.contains(&channel.link)));
        self.end_step()
    }

    /// Must be called at the end of a run.
    pub fn check_history(&self) -> Result<(), Violation> {
        properties::check_history(&self.clients, self.common_tree().expect("the run has ended"))
    }

    /// A line for the trace of a run.
    pub fn describe(&self, step: Step) -> String {
        match step {
            Step::Receive(channel @ Channel { to, from, link }) => match self.network.peek(channel) {
                Some(Event::Packet(_, it) | Event::Writes(_, it, _)) => {
                    format!("{from} -> {to} (link {link}): {:?} {}", it.kind, it.zxid)
                }
                Some(Event::LinkLost(..)) => format!("{from} -> {to} (link {link}): closed"),
                _ => format!("{from} -> {to} (link {link}): snapshot"),
            },
            Step::Request(id) => format!("connection {id} -> {}: request", self.clients.connections[id].server),
            Step::Client => format!("{:?}", self.operations[0]),
            step => format!("{step:?}"),
        }
    }

    /// Delivers the votes, and finds the steps that are possible now.
    fn end_step(&mut self) -> Result<(), Violation> {
        for _ in 0..VOTES_MAX {
            let Some((id, event)) = self.votes.pop_front() else { break };
            self.vote(id, event)?;
        }
        ensure!(self.votes.is_empty(), "Liveness", "servers exchange votes without end");
        let mut possible = std::mem::take(&mut self.possible);
        possible.clear();
        let deliverable = self.network.busy().filter(|channel| !self.is_cut(channel.from, channel.to));
        possible.extend(self.clients.busy().map(Step::Request).chain(deliverable.map(Step::Receive)));
        for Server { id, process, .. } in &self.servers {
            let Some(process) = process else {
                possible.push(Step::Restart(*id));
                continue;
            };
            let has_answer = |(master, port): (ServerId, _)| {
                let process = self.servers[index(master)].process.as_ref();
                !self.is_cut(*id, master) && process.is_none_or(|master| master.listens == Some(port))
            };
            let may_dial = process.dials.is_some_and(has_answer) && process.recent_dials < DIALS_AT_ONCE_MAX;
            possible.extend(may_dial.then_some(Step::Dial(*id)));
            possible.extend((!process.unsaved_views.is_empty()).then_some(Step::SaveMembers(*id)));
            possible.extend(process.disk_work.is_some().then_some(Step::DiskWork(*id)));
            possible.extend((!process.node.unflushed().is_empty()).then_some(Step::Flush(*id)));
        }
        possible.extend(self.operations.first().is_some_and(|next| self.can_begin(next)).then_some(Step::Client));
        self.delayed.retain(|step| possible.contains(step));
        possible.retain(|step| !self.delayed.contains(step));
        possible.sort_unstable();
        possible.extend(&self.delayed);
        self.possible = possible;
        Ok(())
    }

    /// The tree that all members serve. Servers outside the newest configuration may serve nobody.
    fn common_tree(&self) -> Option<&Tree> {
        let members = self.servers.iter().map(|server| server.view.current()).max_by_key(|it| it.version())?;
        let mut trees = self.servers.iter().filter(|it| members.member(it.id).is_some()).map(Server::served_tree);
        let first = trees.next()??;
        trees.all(|it| it.is_some_and(|it| (it.zxid(), it.digest()) == (first.zxid(), first.digest()))).then_some(first)
    }

    fn can_begin(&self, operation: &Operation) -> bool {
        let connection = self.clients.current(operation.client()).expect("all clients connect first");
        match self.destination(operation) {
            Some(first) => self.first_to_accept(first).is_some(),
            None => connection.session.is_some(),
        }
    }

    /// The server that a client tries first, if the operation needs a new connection.
    fn destination(&self, operation: &Operation) -> Option<ServerId> {
        let connection = self.clients.current(operation.client())?;
        match operation {
            // A client gives up no handshake.
            Operation::Move { to, .. } if !connection.is_open || connection.session.is_some() => Some(ServerId(*to)),
            _ => (!connection.is_open).then_some(ServerId(connection.server.0 + 1)),
        }
    }

    fn first_to_accept(&self, first: ServerId) -> Option<ServerId> {
        let mut round = self.servers.iter().cycle().skip(index(first)).take(self.servers.len());
        round
            .find(|server| server.process.as_ref().is_some_and(|it| it.cnxns.accepts_clients()))
            .map(|server| server.id)
    }

    /// Begins the next operation. A client that has lost its connection only opens another one.
    fn operate(&mut self) {
        let operation = &self.operations[0];
        let destination = self.destination(operation).and_then(|first| self.first_to_accept(first));
        match (operation, destination) {
            (Operation::Move { client, hangs_up, .. }, Some(server)) => {
                if *hangs_up {
                    self.clients.hang_up(*client);
                }
                self.connect(*client, server);
            }
            (_, Some(server)) => return self.connect(operation.client(), server),
            (Operation::Write { client, count }, None) => (0..*count).for_each(|_| self.clients.write(*client)),
            (Operation::Reconfigure { client, members }, None) => self.clients.reconfigure(*client, members),
            (Operation::Move { .. }, None) => unreachable!("the step is possible"),
        }
        self.operations = &self.operations[1..];
    }

    fn connect(&mut self, client: usize, id: ServerId) {
        let (now, server) = (self.now, self.server(id));
        server.record("accept");
        let cnxn = server.running().cnxns.accept(now, SocketAddr::from(([127, 0, 0, 1], 1)));
        self.clients.connect(now, client, id, cnxn, self.configuration.timeouts_ms);
    }

    /// Ends a learner's attempts to connect, if it makes any.
    fn dial(&mut self, id: ServerId) -> Result<(), Violation> {
        let Some((master, port)) = self.server(id).running().dials.take() else { return Ok(()) };
        self.server(id).running().recent_dials += 1;
        if self.is_cut(id, master)
            || self.server(master).process.as_ref().is_none_or(|process| process.listens != Some(port))
        {
            self.server(id).record("unreachable");
            return self.handle(id, Some(Event::LeaderUnreachable("refused".to_owned())));
        }
        let link = self.network.connect(id, master);
        for (end, event) in [(master, Event::LearnerConnected(link)), (id, Event::LeaderConnected(link))] {
            self.server(end).record(("connected", link));
            self.handle(end, Some(event))?;
        }
        Ok(())
    }

    fn work_on_disk(&mut self, id: ServerId) -> Result<(), Violation> {
        let server = &mut self.servers[index(id)];
        server.record(Step::DiskWork(id));
        let writes = properties::must_keep(server, &self.clients);
        let process = server.process.as_mut().expect("the step is possible");
        let event = process.node.work(&mut server.disk, process.disk_work.take().expect("the step is possible"));
        properties::check_kept(server, &writes)?;
        self.handle(id, Some(event))
    }

    fn pass_time(&mut self) -> Result<(), Violation> {
        self.now = self.now.after_ms(TICK_MS / 2);
        for id in self.running() {
            let (now, server) = (self.now, self.server(id));
            server.record(Step::Time);
            let process = server.running();
            process.recent_dials = 0;
            process.cnxns.tick(now);
            if process.election.wake_at().is_some_and(|at| at <= now) {
                self.votes.push_back((id, election::Event::Timer));
            }
            self.dial(id)?;
            self.handle(id, Some(Event::Tick))?;
        }
        if self.configuration.timeouts_ms[1] < LONG_TIMEOUT_MS && self.now.0.is_multiple_of(PING_MS) {
            self.clients.ping();
        }
        self.continue_partition()
    }

    /// Half a tick has passed. Does what the failure detector would, and ends the partition in time.
    fn continue_partition(&mut self) -> Result<(), Violation> {
        let Some(Partition { server, lasted_ms, mut is_replaced }) = self.partition else { return Ok(()) };
        let lasted_ms = lasted_ms + TICK_MS / 2;
        let leads = self.server(server).process.as_ref().is_some_and(|it| it.node.peer().leader().is_some());
        let others: Vec<ServerId> = self.running().into_iter().filter(|id| *id != server).collect();
        if leads && lasted_ms == SUSPICION_MS {
            is_replaced = true;
            others.iter().try_for_each(|id| self.suspect(*id, server))?;
        }
        let goes_on = self.configuration.partition_ms.is_some_and(|ms| lasted_ms < ms);
        self.partition = goes_on.then_some(Partition { server, lasted_ms, is_replaced });
        if goes_on || self.server(server).process.is_none() {
            return Ok(());
        }
        for (id, peer) in others.into_iter().flat_map(|other| [(server, other), (other, server)]) {
            self.server(id).record(("healed", peer));
            self.votes.push_back((id, election::Event::LinkUp(peer)));
        }
        if is_replaced { self.suspect(server, server) } else { Ok(()) }
    }

    fn suspect(&mut self, id: ServerId, leader: ServerId) -> Result<(), Violation> {
        self.server(id).record(("suspected", leader));
        self.handle(id, Some(Event::LeaderSuspected(leader)))
    }

    fn is_cut(&self, from: ServerId, to: ServerId) -> bool {
        self.partition.is_some_and(|partition| [from, to].contains(&partition.server))
    }

    fn vote(&mut self, id: ServerId, event: election::Event) -> Result<(), Violation> {
        let (now, server) = (self.now, self.server(id));
        if let election::Event::Received { from, notification: it } = &event {
            let Vote { leader, zxid, round, peer_epoch } = it.vote;
            server.record((from, it.state as i32, leader, zxid, round, peer_epoch, &it.config));
        }
        let mut effects = Vec::new();
        server.running().election.handle(now, event, &mut effects);
        for effect in effects {
            let report = match effect {
                election::Effect::Send { to, .. } if self.is_cut(id, to) => continue,
                election::Effect::Send { to, .. } if self.server(to).process.is_none() => {
                    self.server(id).record(("refused", to));
                    self.votes.push_back((id, election::Event::Refused(to)));
                    continue;
                }
                election::Effect::Send { to, notification } => {
                    self.votes.push_back((to, election::Event::Received { from: id, notification }));
                    continue;
                }
                election::Effect::Elected(elected) => Report::Elected(elected),
                election::Effect::Adopt(members) => Report::Adopt(members),
                election::Effect::VoterLooking(voter, epoch) => Report::VoterLooking(voter, epoch, Default::default()),
            };
            self.handle(id, report.into_event())?;
        }
        Ok(())
    }

    fn handle(&mut self, id: ServerId, event: Option<Event>) -> Result<(), Violation> {
        let (now, wall) = (self.now, self.wall());
        let actions = self.server(id).running().node.handle_events(now, wall, event);
        self.carry_out(id, actions)
    }

    fn carry_out(&mut self, id: ServerId, actions: Vec<Action>) -> Result<(), Violation> {
        let process = self.servers[index(id)].running();
        for action in actions {
            match action {
                Action::Serve(Some(it)) => process.cnxns.serve(it.mode.name(), it.tree, it.epoch),
                Action::Serve(None) => process.cnxns.stop_serving(),
                Action::DropTree => process.cnxns.drop_tree(),
                Action::Hold(reads_until) => process.cnxns.hold(reads_until),
                Action::Publish(batch) => {
                    for change in batch.results.session_changes() {
                        if let SessionChange::Closed(session, EndedBy::Expiry) = change {
                            self.clients.expire(session)?;
                        }
                    }
                    process.cnxns.committed(self.now, &batch);
                }
                Action::Reply(_, answer) => {
                    if let OrderingReply::Moved(cnxn) = answer {
                        self.clients.note_move(id, cnxn);
                    }
                    process.cnxns.on_ordering_reply(self.now, &answer);
                }
                Action::Elect(elections::Event::Role(event)) => self.votes.push_back((id, event)),
                Action::Disk(work) => assert!(process.disk_work.replace(*work).is_none(), "one at a time"),
                Action::Configure(view) => process.unsaved_views.push_back(view),
                Action::Send(link, outgoing) => self.network.send(id, link, outgoing),
                Action::Close(link, _) => self.network.close(id, link),
                Action::Dial(master, port) | Action::Redial(master, port, _) => process.dials = Some((master, port)),
                Action::Listen(port) => process.listens = Some(port),
                Action::Unlisten => process.listens = None,
                Action::Backfill(_) | Action::Announce(..) => {}
                // Grants arrive on the link too.
                Action::Elect(elections::Event::Resign | elections::Event::Port(_)) => {}
                Action::Elect(elections::Event::ElectionEstimate(_)) => {}
                Action::Elect(_) | Action::Leave => unreachable!("no server is asked to stop"),
            }
        }
        self.serve_clients(id)
    }

    /// Runs the client shard, and passes its requests on.
    fn serve_clients(&mut self, id: ServerId) -> Result<(), Violation> {
        let (now, wall) = (self.now, self.wall());
        for write in self.clients.exchange(now, id, &mut self.servers[index(id)].running().cnxns)? {
            let process = self.servers[index(id)].process.as_ref().expect("it has replied");
            properties::check_acknowledged(&self.clients.writes[write], process.node.peer().view(), &self.servers)?;
        }
        let process = self.server(id).running();
        if process.cnxns.ordering_request_count() == 0 {
            return Ok(());
        }
        let actions = process.node.handle_events(now, wall, process.cnxns.take_ordering_requests().map(Event::Request));
        self.carry_out(id, actions)
    }

    fn running(&self) -> Vec<ServerId> {
        self.servers.iter().filter(|server| server.process.is_some()).map(|server| server.id).collect()
    }

    fn server(&mut self, id: ServerId) -> &mut Server {
        &mut self.servers[index(id)]
    }

    fn wall(&self) -> WallMs {
        WallMs(1_700_000_000_000 + self.now.0 as i64)
    }
}

/// Ids count from 1.
fn index(id: ServerId) -> usize {
    id.0 as usize - 1
}
