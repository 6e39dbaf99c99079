//! Whole ensembles in one thread, with FIFO links, disks that finish at once or on request, and an election that picks
//! the server with the newest history. Each module below covers one topic.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::*;
use crate::jute::Reader;
use crate::node::actions::{Action, Outgoing};
use crate::node::disk_work::{DiskWork, Step};
use crate::node::elections;
use crate::node::links::Incoming;
use crate::node::ordering::Engine;
use crate::node::testing::{Disk, Node, encode, received};
use crate::proto::client::AclList;
use crate::proto::client::{Id, Stat};
use crate::proto::frame::Request;
use crate::proto::keeper::Dialect;
use crate::proto::op::{OpCode, WriteOp};
use crate::proto::quorum::{self, Features, LeaderTransfer, PacketKind};
use crate::proto::txn::LoggedTxn;
use crate::request::reply::{OpResult, Reply};
use crate::request::results::SessionChange;
use crate::request::writes::{Writer, Writes};
use crate::tree::{Outcome, Tree};
use crate::types::{CnxnId, Epoch, SessionId};
use crate::zab::effect::{LAST_COUNTER, StateSummary, StoredDiff};
use crate::zab::history::Limits;
use crate::zab::masters::ObserverSettings;
use crate::zab::quorum::QuorumVerifier;
use crate::zab::{election, links};

mod apache_3_4;
mod batches;
mod durability;
mod elected;
mod epoch_rollover;
mod exactly_once;
mod failover;
mod hazards;
mod history;
mod keeper;
mod leader_transfer;
mod leadership_check;
mod leases;
mod local_sessions;
mod observer_masters;
mod proxy;
mod reconfig;
mod reply_order;
mod restore;
mod sessions;
mod wire_rules;
mod writes;

const TICK_MS: u64 = 2000;
const HOLD_MS: u64 = 1000;
const THREE: &str = "server.1=h:1:2:participant\nserver.2=h:3:4:participant\nserver.3=h:5:6:participant\nversion=0";
const CNXN: CnxnId = CnxnId { shard: 0, slot: 7, generation: 0 };

enum Sent {
    Bytes(Bytes),
    Snapshot(Box<SnapshotSource>),
}

struct Server {
    node: Option<Node>,
    disk: Disk,
    /// While set, flushes wait.
    disk_stuck: bool,
    /// While set, epochs are not saved, and wait here.
    epochs_stuck: bool,
    /// While set, there is no room for epochs.
    is_full: bool,
    unsaved: Option<(DiskWork, Step)>,
    /// The configurations on disk, and whether the server may write others.
    view: QuorumView,
    config_stuck: bool,
    /// The leader that a reconfiguration has named.
    appointed: Option<ServerId>,
    looking: Option<StateSummary>,
    /// Until when its vote avoids these servers.
    avoided: BTreeMap<i64, Instant>,
    /// The leader transfer that a stopping leader has sent.
    named: Option<LeaderTransfer>,
    listening: Option<MasterPort>,
    serving: Option<(Mode, Tree)>,
    /// The version of the tree that clients see while they wait for a leader.
    held: Option<Tree>,
    /// An earlier end of their reads.
    reads_end: Option<Instant>,
    /// How often all clients have lost their connections.
    unserved: usize,
    /// The epoch that the server's election answers with.
    voted_epoch: Epoch,
    /// How often the server has told its election to answer no votes as the leader.
    resignations: usize,
    /// How long it has last said that its replacement would take.
    election_ms: u64,
    /// How often it has told the failure detector of a reply on its link.
    leader_replies: usize,
    replies: Vec<(i32, Outcome<'static>)>,
    /// The operation of the last request with each xid.
    ops: BTreeMap<i32, OpCode>,
    opened: Vec<SessionId>,
    /// Sessions that ended because their clients closed them.
    closed: Vec<SessionChange>,
    ordering_replies: Vec<OrderingReply>,
    /// How many handshakes have heard that their session exists. These are not among the `ordering_replies`.
    revalidated: usize,
    /// Grants on their way to this server over election connections. Only a test delivers them.
    early_grants: Vec<Token>,
    relayed_grants: usize,
}

impl Server {
    /// The state machine of a running server.
    fn peer(&self) -> &Peer {
        self.node.as_ref().expect("it runs").peer()
    }

    fn unflushed(&self) -> &[(Zxid, Bytes)] {
        self.node.as_ref().map_or(&[], Node::unflushed)
    }
}

/// A link, with the packets under way in both directions: to the leader, and to the learner.
struct Link {
    learner: i64,
    leader: i64,
    up: VecDeque<Sent>,
    down: VecDeque<Sent>,
    /// Input that has arrived at the learner, and at the leader.
    incoming: [Incoming; 2],
    open: bool,
    /// When the snapshot on this link has arrived.
    busy_until: Option<Instant>,
}

impl Link {
    fn new(id: LearnerLinkId, learner: i64, leader: i64, packet_bytes_max: usize) -> Link {
        let incoming = [(); 2].map(|()| Incoming::new(id, packet_bytes_max));
        Link { learner, leader, up: VecDeque::new(), down: VecDeque::new(), incoming, open: true, busy_until: None }
    }
}

struct Cluster {
    servers: BTreeMap<i64, Server>,
    links: BTreeMap<LearnerLinkId, Link>,
    now: Instant,
    cut: BTreeSet<(i64, i64)>,
    /// Whether a connection to a closed port is accepted, and ends with the next [`Cluster::hang_up`].
    has_proxies: bool,
    /// Whether a learner has connected again at once, so that more messages are under way.
    has_redialled: bool,
    /// Whether a server counts only its own vote and the leader's, and hears of the others just after the election.
    votes_are_late: bool,
    /// Servers whose wall clocks always show the same time.
    stopped_clocks: BTreeMap<i64, WallMs>,
    /// The newest configurations of any server.
    view: QuorumView,
    last_counter: u32,
    reconfig: bool,
    history: Limits,
    snapshot_size_factor: f64,
    txn_bytes_max: usize,
    extended_types: ExtendedTypes,
    /// How long a snapshot takes to arrive.
    snapshot_ms: u64,
    observing: ObserverSettings,
    /// How many elections servers have started.
    elections: usize,
    local_sessions: Option<local::LocalRules>,
    read_only_after_ms: Option<u64>,
    throttle: throttle::Settings,
    /// Servers that know and announce only the features of Apache's.
    strangers: BTreeSet<i64>,
    /// The strangers that look like Apache 3.4.
    of_3_4: BTreeSet<i64>,
    /// Leaders see this timeout in each REVALIDATE, so that like Apache's they log no longer one.
    revalidated_ms: Option<i32>,
    /// Parts of logs that were sent to learners: the transaction before, and the last one.
    logs_sent: Vec<(Zxid, Zxid)>,
    /// Accepted epochs that servers report to their leader in place of the true ones.
    said_accepted: BTreeMap<i64, Epoch>,
}

impl Cluster {
    fn new(config: &str) -> Cluster {
        let view = QuorumView::new(QuorumVerifier::parse(config).unwrap());
        let mut cluster = Cluster {
            servers: BTreeMap::new(),
            links: BTreeMap::new(),
            now: Instant(1_000_000),
            cut: BTreeSet::new(),
            has_proxies: false,
            has_redialled: false,
            votes_are_late: false,
            stopped_clocks: BTreeMap::new(),
            view,
            last_counter: LAST_COUNTER,
            local_sessions: None,
            read_only_after_ms: None,
            throttle: throttle::Settings::default(),
            strangers: BTreeSet::new(),
            of_3_4: BTreeSet::new(),
            revalidated_ms: None,
            logs_sent: Vec::new(),
            said_accepted: BTreeMap::new(),
            reconfig: false,
            history: Limits::default(),
            snapshot_size_factor: 0.0,
            txn_bytes_max: Rules::default().txn_bytes_max,
            extended_types: ExtendedTypes::Off,
            snapshot_ms: 0,
            observing: ObserverSettings::default(),
            elections: 0,
        };
        // A test that fails shows what the servers have said. Another test may have set this up already.
        drop(tracing_subscriber::fmt().without_time().with_test_writer().try_init());
        let ids: Vec<i64> = cluster.view.current().members().map(|member| member.id.0).collect();
        for id in ids {
            cluster.add(id, cluster.view.clone());
        }
        cluster
    }

    /// Adds a server that has never run.
    fn add(&mut self, id: i64, view: QuorumView) {
        let server = Server {
            node: None,
            ops: BTreeMap::new(),
            disk: Disk::default(),
            disk_stuck: false,
            epochs_stuck: false,
            is_full: false,
            unsaved: None,
            view,
            config_stuck: false,
            appointed: None,
            looking: None,
            avoided: BTreeMap::new(),
            named: None,
            listening: None,
            serving: None,
            held: None,
            reads_end: None,
            unserved: 0,
            voted_epoch: Epoch::default(),
            resignations: 0,
            election_ms: 0,
            leader_replies: 0,
            replies: Vec::new(),
            opened: Vec::new(),
            closed: Vec::new(),
            ordering_replies: Vec::new(),
            revalidated: 0,
            early_grants: Vec::new(),
            relayed_grants: 0,
        };
        self.servers.insert(id, server);
    }

    fn three() -> Cluster {
        Cluster::three_with(LAST_COUNTER)
    }

    fn three_with(last_counter: u32) -> Cluster {
        let mut cluster = Cluster::new(THREE);
        cluster.last_counter = last_counter;
        for id in 1..=3 {
            cluster.start(id);
        }
        cluster
    }

    fn settings(&self, id: i64) -> Settings {
        Settings {
            id: ServerId(id),
            tick_ms: TICK_MS,
            init_limit: 10,
            sync_limit: 5,
            last_counter: self.last_counter,
            history: self.history,
            snapshot_size_factor: self.snapshot_size_factor,
            reconfig: self.reconfig,
            new_configs: crate::zab::reconfig::Rules::default(),
            observing: ObserverSettings { seed: id as u64, ..self.observing },
        }
    }

    fn start(&mut self, id: i64) {
        let settings = self.settings(id);
        let server = self.servers.get_mut(&id).unwrap();
        let (data_tree, history) = server.disk.recover(self.history);
        let rules = Rules { reconfig: self.reconfig, txn_bytes_max: self.txn_bytes_max, ..Rules::default() };
        let ordering = OrderingSettings {
            rules,
            containers: containers::Settings::default(),
            digests: true,
            grace_ms: 200,
            local_sessions: self.local_sessions,
            hold_ms: HOLD_MS,
            read_only_after_ms: self.read_only_after_ms,
            throttle: self.throttle,
            extended_types: self.extended_types,
        };
        let view = server.view.clone();
        let last = data_tree.tree().zxid();
        let epochs = server.disk.epochs;
        let condition = server.disk.condition;
        let peer = Peer::new(settings, ordering, view, epochs, data_tree, history, condition);
        server.node = Some(Node::new(Engine::Ensemble(Box::new(peer)), last));
        self.events(id, []);
    }

    /// Kills the process. Unflushed data is lost.
    fn kill(&mut self, id: i64) {
        let server = self.servers.get_mut(&id).unwrap();
        server.node = None;
        server.unsaved = None;
        server.looking = None;
        server.named = None;
        server.listening = None;
        server.serving = None;
        server.held = None;
        server.appointed = None;
        for link in self.links.values_mut().filter(|link| link.learner == id || link.leader == id) {
            link.open = false;
        }
        self.hang_up();
    }

    /// Reports closed links to the other ends.
    fn hang_up(&mut self) {
        let closed: Vec<LearnerLinkId> = self.links.iter().filter(|(_, link)| !link.open).map(|(id, _)| *id).collect();
        for id in closed {
            for end in [self.links[&id].learner, self.links[&id].leader] {
                self.event(end, Event::LinkLost(id, "closed".to_owned()));
            }
            // Only now, so that a learner that connects again at once gets another id.
            self.links.remove(&id);
        }
    }

    fn event(&mut self, id: i64, event: Event) {
        self.events(id, [event]);
    }

    fn events(&mut self, id: i64, events: impl IntoIterator<Item = Event>) {
        let (now, wall) = self.clocks(id);
        if let Some(node) = &mut self.server(id).node {
            let actions = node.handle_events(now, wall, events);
            self.carry_out(id, actions);
        }
    }

    fn clocks(&self, id: i64) -> (Instant, WallMs) {
        let wall = WallMs(1_700_000_000_000 + self.now.0 as i64);
        (self.now, self.stopped_clocks.get(&id).copied().unwrap_or(wall))
    }

    fn carry_out(&mut self, id: i64, actions: Vec<Action>) {
        let mut then = Vec::new();
        for action in actions {
            then.extend(self.perform(id, action));
        }
        for event in then {
            self.event(id, event);
        }
    }

    /// Returns the next event for the server.
    fn perform(&mut self, id: i64, action: Action) -> Option<Event> {
        match action {
            Action::Serve(serving) => {
                self.server(id).held = None;
                self.server(id).unserved += usize::from(serving.is_none());
                self.server(id).serving = serving.map(|serving| (serving.mode, serving.tree));
            }
            Action::Hold(until) if self.server(id).held.is_some() => self.server(id).reads_end = Some(until),
            Action::Hold(_) => {
                let (_, tree) = self.server(id).serving.take().expect("only serving servers hold clients");
                self.server(id).held = Some(tree);
            }
            Action::Publish(batch) => self.show(id, *batch),
            Action::Reply(_, OrderingReply::Revalidated { .. }) => self.server(id).revalidated += 1,
            Action::Reply(_, reply) => self.server(id).ordering_replies.push(reply),
            Action::Elect(elections::Event::Role(event)) => self.note_vote(id, event),
            Action::Elect(elections::Event::LeaderReplied) => self.server(id).leader_replies += 1,
            Action::Elect(elections::Event::Resign) => self.server(id).resignations += 1,
            Action::Elect(elections::Event::ElectionEstimate(ms)) => self.server(id).election_ms = ms,
            Action::Elect(elections::Event::Port(links::Event::SendGrant(to, token))) => {
                self.server(to.0).early_grants.push(token);
            }
            Action::Elect(elections::Event::Port(links::Event::RelayGrant(to, _))) => {
                self.server(to.0).relayed_grants += 1;
            }
            Action::Send(link, outgoing) => self.send_outgoing(id, link, outgoing),
            Action::Close(link, _) => {
                if let Some(link) = self.links.get_mut(&link) {
                    link.open = false;
                }
            }
            Action::Disk(work) => {
                let server = self.server(id);
                if !matches!(work.1, Step::SaveEpochs(..)) || !server.epochs_stuck && !server.is_full {
                    return Some(self.work(id, *work));
                }
                server.unsaved = Some(*work);
                return (!server.epochs_stuck).then_some(Event::EpochsUnsaved);
            }
            Action::Configure(view) => {
                let server = self.server(id);
                if !server.config_stuck {
                    server.view = view;
                    return Some(Event::Configured);
                }
            }
            Action::Dial(master, at) => return Some(self.dial(id, master.0, at)),
            Action::Redial(master, at, _) => {
                self.has_redialled = true;
                return Some(self.dial(id, master.0, at));
            }
            Action::Listen(at) => self.server(id).listening = Some(at),
            Action::Unlisten => self.server(id).listening = None,
            Action::Leave => return Some(Event::Left),
            Action::Elect(_) | Action::Announce(..) | Action::Backfill(_) | Action::DropTree => {}
        }
        None
    }

    fn send_outgoing(&mut self, id: i64, link: LearnerLinkId, outgoing: Outgoing) {
        match outgoing {
            Outgoing::Bytes(bytes) => self.send(id, link, Sent::Bytes(bytes)),
            Outgoing::Snapshot(source) => self.send(id, link, Sent::Snapshot(source)),
            Outgoing::Log(StoredDiff { packet, after, through, .. }) => {
                let log = &self.servers[&id].disk.log;
                assert!(log.iter().any(|(zxid, _)| *zxid == after), "{after} is not in the log");
                let mut packets = packet.to_vec();
                for (zxid, payload) in log.iter().filter(|(zxid, _)| *zxid > after && *zxid <= through) {
                    quorum::put_committed(&mut packets, *zxid, payload);
                }
                self.logs_sent.push((after, through));
                self.send(id, link, Sent::Bytes(packets.into()));
            }
            Outgoing::Committed(transactions) => {
                let mut packets = Vec::new();
                for (zxid, payload) in &transactions {
                    quorum::put_committed(&mut packets, *zxid, payload);
                }
                self.send(id, link, Sent::Bytes(packets.into()));
            }
        }
    }

    fn work(&mut self, id: i64, work: (DiskWork, Step)) -> Event {
        let server = self.server(id);
        server.node.as_mut().expect("it runs").work(&mut server.disk, work)
    }

    /// Keeps the server's message to its election, for [`Cluster::elect`].
    fn note_vote(&mut self, id: i64, event: election::Event) {
        let now = self.now;
        let server = self.servers.get_mut(&id).unwrap();
        match event {
            election::Event::Look { last_zxid, current_epoch, avoided } => {
                self.elections += 1;
                server.looking = Some(StateSummary { epoch: Epoch(current_epoch as u32), zxid: last_zxid });
                server.avoided = avoided.into_iter().map(|(server, ms)| (server.0, now.after_ms(ms))).collect();
            }
            election::Event::Appointed { leader, .. } => server.appointed = Some(leader),
            election::Event::Succeed { leader: successor, supporters, .. } => {
                server.named = Some(LeaderTransfer { successor, supporters });
            }
            election::Event::Established { epoch } => server.voted_epoch = Epoch(epoch as u32),
            election::Event::View(view) if view.current().version() > self.view.current().version() => self.view = view,
            _ => {}
        }
    }

    fn show(&mut self, id: i64, batch: CommitBatch) {
        let server = self.server(id);
        for commit in batch.results.iter() {
            if commit.to.is_some() && matches!(commit.session, SessionChange::Closed(..)) {
                server.closed.push(*commit.session);
            }
            match (commit.to, *commit.session) {
                (Some((CNXN, _)), SessionChange::Opened { session, .. }) => server.opened.push(session),
                (Some((CNXN, xid)), _) => server.replies.push((xid, outcome(server.ops[&xid], commit.reply))),
                _ => {}
            }
        }
        let shown = server.serving.as_mut().map(|(_, tree)| tree).or(server.held.as_mut());
        let shown = shown.expect("only servers with clients show transactions");
        assert!(shown.zxid() <= batch.tree.zxid(), "clients see {} after {}", batch.tree.zxid(), shown.zxid());
        *shown = batch.tree;
    }

    fn epochs(&self, id: i64) -> (Epoch, Epoch) {
        let Epochs { accepted, current, .. } = self.servers[&id].disk.epochs;
        (accepted, current)
    }

    /// Lets the disk save epochs again, including the waiting ones.
    fn save_epochs(&mut self, id: i64) {
        let server = self.server(id);
        server.epochs_stuck = false;
        if let Some(work) = server.unsaved.take() {
            let event = self.work(id, work);
            self.event(id, event);
        }
    }

    fn server(&mut self, id: i64) -> &mut Server {
        self.servers.get_mut(&id).unwrap()
    }

    fn send(&mut self, from: i64, id: LearnerLinkId, sent: Sent) {
        let Some(link) = self.links.get_mut(&id) else { return };
        if link.learner == from { link.up.push_back(sent) } else { link.down.push_back(sent) }
    }

    fn dial(&mut self, learner: i64, leader: i64, at: MasterPort) -> Event {
        let open = self.servers[&leader].listening == Some(at);
        if !open && !self.has_proxies || self.cut.contains(&(learner, leader)) {
            return Event::LeaderUnreachable("refused".to_owned());
        }
        let id = self.links.keys().last().map_or(0, |last| last + 1);
        self.links.insert(id, Link { open, ..Link::new(id, learner, leader, self.txn_bytes_max) });
        if open {
            self.event(leader, Event::LearnerConnected(id));
        }
        Event::LeaderConnected(id)
    }

    /// Repeats `steps` times: everything under way arrives, then some time passes.
    fn run(&mut self, steps: usize) {
        for _ in 0..steps {
            self.elect();
            self.deliver_all();
            self.now = self.now.after_ms(TICK_MS / 4);
            let ids: Vec<i64> = self.servers.keys().copied().collect();
            for id in ids {
                self.event(id, Event::Tick);
            }
            self.deliver_all();
        }
    }

    /// Gives each looking server a leader: one that serves already, or the server with the newest history if a quorum
    /// looks.
    fn elect(&mut self) {
        self.report_looking_voters();
        self.install_named_leaders();
        let leader =
            self.servers.iter().find(|(_, s)| matches!(s.serving, Some((Mode::Leading, _)))).map(|(id, _)| *id);
        let looking: BTreeMap<i64, StateSummary> =
            self.servers.iter().filter_map(|(id, server)| Some((*id, server.looking?))).collect();
        let voters: BTreeSet<ServerId> =
            looking.keys().map(|id| ServerId(*id)).filter(|id| self.view.is_voter(*id)).collect();
        let avoids =
            |voter: i64, server| self.servers[&voter].avoided.get(&server).is_some_and(|until| self.now < *until);
        // The servers that vote for this one: their history is no newer, and they do not avoid it.
        let supporters = |candidate: i64| {
            let voters = looking.iter().filter(|(id, s)| **s <= looking[&candidate] && !avoids(**id, candidate));
            voters.map(|(id, _)| ServerId(*id)).collect()
        };
        let is_candidate = |id: i64| {
            let stands = self.view.is_voter(ServerId(id)) && !avoids(id, id);
            stands && self.view.contains_quorum(&supporters(id))
        };
        let best = looking.iter().filter(|(id, _)| is_candidate(**id)).max_by_key(|(id, s)| (**s, **id));
        let elected = match (leader, best) {
            (Some(leader), _) => leader,
            (None, Some((best, _))) => *best,
            _ => return,
        };
        let mut ids: Vec<i64> = looking.into_keys().collect();
        // The leader opens its port before the others connect.
        ids.sort_by_key(|id| *id != elected);
        for id in ids {
            self.server(id).looking = None;
            let (heard, late): (BTreeSet<ServerId>, BTreeSet<ServerId>) =
                voters.iter().partition(|voter| !self.votes_are_late || [id, elected].contains(&voter.0));
            self.event(id, Event::Elected(ServerId(elected), if id == elected { voters.clone() } else { heard }));
            if id == elected {
                continue;
            }
            for voter in late {
                self.event(id, Event::VoterLooking(voter, None, BTreeSet::new()));
            }
        }
    }

    /// Ends the elections that a reconfiguration or a leader transfer has decided, and spreads the newest
    /// configuration.
    fn install_named_leaders(&mut self) {
        let appointed: BTreeMap<i64, ServerId> =
            self.servers.iter_mut().filter_map(|(id, server)| Some((*id, server.appointed.take()?))).collect();
        let mut ids: Vec<i64> = appointed.keys().copied().collect();
        ids.sort_by_key(|id| appointed[id].0 != *id);
        for id in ids {
            self.event(id, Event::Elected(appointed[&id], self.view.voters()));
        }
        let newest = (**self.view.current()).clone();
        for (id, version) in self.looking_with_versions() {
            if self.reconfig && version < newest.version() {
                // As real servers learn it from each other's notifications.
                self.event(id, Event::Adopted(newest.clone()));
            }
        }
        let named: BTreeMap<i64, LeaderTransfer> =
            self.servers.iter_mut().filter_map(|(id, server)| Some((*id, server.named.take()?))).collect();
        let mut ids: Vec<i64> = named.keys().copied().collect();
        ids.sort_by_key(|id| ServerId(*id) != named[id].successor);
        for id in ids {
            let LeaderTransfer { successor, supporters } = named[&id].clone();
            self.event(id, Event::Elected(successor, supporters));
        }
    }

    /// Reports to each leader the voters that look for another one.
    fn report_looking_voters(&mut self) {
        let looking = self.servers.iter().filter_map(|(id, server)| Some((ServerId(*id), server.looking?.epoch)));
        let voters: Vec<(ServerId, Epoch)> = looking.filter(|(id, _)| self.view.is_voter(*id)).collect();
        let others: Vec<i64> =
            self.servers.iter().filter(|(_, server)| server.looking.is_none()).map(|(id, _)| *id).collect();
        for (voter, epoch) in voters {
            for id in &others {
                self.event(*id, Event::VoterLooking(voter, Some(epoch), BTreeSet::new()));
            }
        }
    }

    fn looking_with_versions(&self) -> Vec<(i64, i64)> {
        let looking = self.servers.iter().filter(|(_, server)| server.looking.is_some());
        looking.filter_map(|(id, s)| Some((*id, s.node.as_ref()?.peer().view().current().version()))).collect()
    }

    fn deliver_all(&mut self) {
        while self.flush() | self.deliver() {}
        self.hang_up();
        if std::mem::take(&mut self.has_redialled) {
            self.deliver_all();
        }
    }

    fn flush(&mut self) -> bool {
        let ids: Vec<i64> = self.servers.keys().copied().collect();
        let mut any = false;
        for id in ids {
            let (now, wall) = self.clocks(id);
            let Server { node: Some(node), disk, disk_stuck: false, .. } = self.server(id) else { continue };
            if let Some(actions) = node.flush(now, wall, disk) {
                any = true;
                self.carry_out(id, actions);
            }
        }
        any
    }

    fn deliver(&mut self) -> bool {
        let ends: Vec<(LearnerLinkId, bool)> = self.links.keys().flat_map(|id| [(*id, true), (*id, false)]).collect();
        ends.into_iter().fold(false, |any, (id, up)| self.deliver_one(id, up) | any)
    }

    /// Delivers the first packet under way to the leader (`up`) or the learner.
    fn deliver_one(&mut self, id: LearnerLinkId, up: bool) -> bool {
        let Some(link) = self.links.get_mut(&id) else { return false };
        let (from, to) = if up { (link.learner, link.leader) } else { (link.leader, link.learner) };
        if self.cut.contains(&(from, to)) {
            return false;
        }
        let Some(sent) = (if up { link.up.pop_front() } else { link.down.pop_front() }) else { return false };
        let incoming = &mut link.incoming[usize::from(up)];
        match sent {
            Sent::Bytes(bytes) => incoming.bytes.extend_from_slice(&bytes),
            Sent::Snapshot(source)
                if self.now < *link.busy_until.get_or_insert(self.now.after_ms(self.snapshot_ms)) =>
            {
                link.down.push_front(Sent::Snapshot(source));
                for end in [from, to] {
                    self.event(end, Event::Progress(id));
                }
                return false;
            }
            Sent::Snapshot(source) => {
                for chunk in &encode(&source) {
                    incoming.bytes.extend_from_slice(chunk);
                }
            }
        }
        while let Some(link) = self.links.get_mut(&id) {
            let mut events = Vec::new();
            link.incoming[usize::from(up)].take_events(&mut events).unwrap();
            if events.is_empty() {
                break;
            }
            // Handles events that arrive together in one batch, like the driver.
            for event in &mut events {
                self.disguise(from, to, event);
            }
            events.retain(|event| !self.is_withheld(from, event));
            self.events(to, events);
        }
        true
    }

    /// Changes a message between two servers as `strangers`, `revalidated_ms` and `said_accepted` ask.
    fn disguise(&self, from: i64, to: i64, event: &mut Event) {
        let Event::Packet(_, packet) = event else { return };
        let is_strange = self.strangers.contains(&from) || self.strangers.contains(&to);
        let is_first_word = matches!(packet.kind, PacketKind::FollowerInfo | PacketKind::ObserverInfo);
        if is_first_word && is_strange {
            packet.data =
                packet.data.take().map(|data| data.slice(..if self.of_3_4.contains(&from) { 12 } else { 20 }));
        }
        if packet.kind == PacketKind::NewLeader && self.of_3_4.contains(&from) {
            packet.data = None;
        }
        if is_strange && Features::decode(packet.data.as_deref()).is_some() {
            packet.data = None;
        }
        if packet.kind == PacketKind::Revalidate
            && let Some(data) = &packet.data
            && let Some(ms) = self.revalidated_ms
            && data.len() >= 12
            && data[..8] != [0; 8]
        {
            packet.data = Some([&data[..8], &ms.to_be_bytes(), &data[12..]].concat().into());
        }
        if packet.kind == PacketKind::FollowerInfo {
            packet.zxid = self.said_accepted.get(&from).map_or(packet.zxid, |epoch| epoch.zxid());
        }
    }

    /// Apache's learners answer no ping until they serve.
    fn is_withheld(&self, from: i64, event: &Event) -> bool {
        let is_ping = matches!(event, Event::Packet(_, Packet { kind: PacketKind::Ping, .. }));
        is_ping && self.strangers.contains(&from) && self.servers[&from].serving.is_none()
    }

    fn modes(&self) -> Vec<(i64, Option<Mode>)> {
        self.servers.iter().map(|(id, s)| (*id, s.serving.as_ref().map(|(mode, _)| *mode))).collect()
    }

    fn leader(&self) -> i64 {
        let leads = |s: &Server| matches!(s.serving, Some((Mode::Leading, _)));
        *self.servers.iter().find(|(_, s)| leads(s)).expect("there is a leader").0
    }

    fn open_session(&mut self, at: i64) -> SessionId {
        self.event(at, Event::Request(OrderingRequest::OpenSession { cnxn: CNXN, timeout_ms: 30_000, session: None }));
        self.deliver_all();
        *self.servers[&at].opened.last().expect("a session was opened")
    }

    fn write(&mut self, at: i64, path: &str) {
        let session = self.open_session(at);
        self.create(at, session, 1, path);
        self.deliver_all();
    }

    fn create(&mut self, at: i64, session: SessionId, xid: i32, path: &str) {
        self.create_as(at, session, xid, path, 0);
    }

    fn create_as(&mut self, at: i64, session: SessionId, xid: i32, path: &str, flags: i32) {
        let body: Bytes = {
            use crate::jute::Write as _;
            let mut body = Vec::new();
            body.put_string(path);
            body.put_buffer(Some(b"data"));
            body.put_vector(&[()], |body, ()| {
                body.put_int(31);
                body.put_string("world");
                body.put_string("anyone");
            });
            body.put_int(flags);
            body.into()
        };
        let op = WriteOp::decode(OpCode::Create, &body);
        assert!(matches!(&op, WriteOp::Create { acl: Some(acl), .. } if *acl == AclList::OPEN), "{op:?}");
        self.submit(at, session, xid, OpCode::Create, &body);
    }

    fn submit(&mut self, at: i64, session: SessionId, xid: i32, op: OpCode, body: &[u8]) {
        self.submit_as(at, session, Vec::new(), Request { xid, op: op as i32, body });
    }

    fn submit_as(&mut self, at: i64, session: SessionId, ids: Vec<Id>, request: Request<'_>) {
        let writer = Writer { cnxn: CNXN, session, ids: Arc::new(ids), dialect: Dialect::Keeper };
        self.server(at).ops.insert(request.xid, OpCode::from_wire(request.op).expect("it is known"));
        self.event(at, Event::Request(OrderingRequest::Writes(Writes::one(writer, request))));
    }

    /// Checks that all serving servers show the same tree.
    #[track_caller]
    fn assert_agreement(&self) {
        let trees: BTreeSet<(Zxid, u64)> =
            self.servers.values().filter_map(|s| s.serving.as_ref()).map(|(_, t)| (t.zxid(), t.digest())).collect();
        assert_eq!(trees.len(), 1, "{trees:?}");
    }

    #[track_caller]
    fn assert_everywhere(&self, path: &str, there: bool) {
        for (id, server) in &self.servers {
            if let Some((_, tree)) = &server.serving {
                assert_eq!(tree.get(path).is_some(), there, "{path} on {id}");
            }
        }
    }
}

/// What a client reads from the reply to a request with this operation.
fn outcome(op: OpCode, reply: Reply<'_>) -> Outcome<'static> {
    let of_part = |part: OpResult<'_>| {
        let mut r = Reader::new(part.body);
        if part.err != 0 {
            return Outcome::Failed(part.err);
        }
        let Some(op) = part.op else { return Outcome::Failed(part.err) };
        match op {
            OpCode::Create | OpCode::Create2 | OpCode::CreateTtl => {
                let path = r.required_string().unwrap().into_owned().into();
                let stat = Stat::decode(&mut r);
                Outcome::Created { path, with_stat: stat.is_ok(), stat: stat.unwrap_or_default() }
            }
            OpCode::Reconfig => {
                let data = r.buffer().unwrap().map(|data| data.to_vec().into());
                Outcome::Reconfigured { data, stat: Stat::decode(&mut r).unwrap() }
            }
            OpCode::GetData => Outcome::Features(r.buffer().unwrap().unwrap().to_vec()),
            OpCode::Delete => Outcome::Deleted,
            OpCode::CloseSession => Outcome::Done,
            op => panic!("no test reads the reply to {op:?}"),
        }
    };
    match op {
        OpCode::Multi | OpCode::DeleteTree if reply.header().err == 0 => {
            Outcome::Multi(reply.parts().map(of_part).collect())
        }
        op => of_part(reply.whole(op)),
    }
}
