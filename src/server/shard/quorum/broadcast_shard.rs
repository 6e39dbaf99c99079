//! The broadcast shard: serves the learner port of a leader or an observer master, and the links that begin there. With
//! a core of its own, it relieves the ordering shard of their system calls, TLS, DIFFs and snapshots.
//!
//! ```text
//! ordering shard --commands--> broadcast shard <--> followers, observers
//!        ^---------reports------------'
//! ```
//!
//! Both directions keep their order, so to the protocol the channels are a part of the network. A learner's own link to
//! its leader stays on the ordering shard: for a single link, the two hops would cost more than they save.
//!
//! The simulator runs both ends as tasks of one executor.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future;
use ringkeeper_core::node::actions::Outgoing;
use ringkeeper_core::proto::quorum::Packet;
use ringkeeper_core::types::Zxid;
use ringkeeper_core::zab::effect::LearnerLinkId;
use ringkeeper_core::zab::peer::Event;

use super::admission::Admission;
use super::learner_links::{BUSY_PAUSE, DRAIN_TIMEOUT, LearnerLinks, LinkIds};
use super::learner_port::{Command, LearnerPort};
use super::link_owner::LinkOwner;
use super::resolver::Resolver;
use super::server_login::QuorumAuth;
use crate::config::{Config, EnsembleConfig};
use crate::gossip::Gossip;
use crate::monitoring::Monitor;
use crate::runtime::{self, Receiver, Sender};
use crate::shard::clock::Clock;
use crate::shard::mesh::{CHANNEL_MESSAGES_MAX, Notify, Outbox, Queue, receive_all};
use crate::telemetry::Telemetry;

/// Received bytes that wait for the ordering shard. Above this, the links are not read.
const REPORTED_BYTES_MAX: usize = 1 << 20;

enum ToBroadcast {
    /// The commands of one turn, with their size.
    Commands(Vec<Command>, usize),
    /// Requests [`Report::Drained`].
    Drain,
}

/// The calls of [`LinkOwner`] that need the ordering shard.
enum Report {
    /// Events, with their size.
    Events(Vec<Event>, usize),
    UnpinLog(LearnerLinkId),
    LogUnreadable(LearnerLinkId, Zxid),
    Failed(String),
    /// The links have sent their last messages, or have timed out.
    Drained,
}

/// The ordering shard's ends of the channels.
pub struct BroadcastChannels {
    commands: Sender<ToBroadcast>,
    reports: Receiver<Report>,
    backlogs: Backlogs,
    link_ids: LinkIds,
}

/// The bytes that one shard has sent and the other has not handled yet.
#[derive(Clone, Default)]
struct Backlogs {
    commanded: Arc<AtomicUsize>,
    reported: Arc<AtomicUsize>,
}

/// A broadcast shard for a core of its own, before it has an executor.
pub struct BroadcastShard {
    commands: Receiver<ToBroadcast>,
    reports: Sender<Report>,
    backlogs: Backlogs,
    link_ids: LinkIds,
}

impl BroadcastShard {
    pub fn new() -> (BroadcastShard, BroadcastChannels) {
        let (command_sender, commands) = runtime::channel(CHANNEL_MESSAGES_MAX);
        let (reports, report_receiver) = runtime::channel(CHANNEL_MESSAGES_MAX);
        let backlogs = Backlogs::default();
        let link_ids = LinkIds::default();
        let shard = BroadcastShard { commands, reports, backlogs: backlogs.clone(), link_ids: link_ids.clone() };
        (shard, BroadcastChannels { commands: command_sender, reports: report_receiver, backlogs, link_ids })
    }

    /// Runs the shard on this executor, from [`BroadcastChannels::connect`] until the ordering shard is gone.
    pub async fn run(
        self,
        config: &Config,
        ensemble: &EnsembleConfig,
        login: Option<QuorumAuth>,
        names: Resolver,
        monitor: Arc<Monitor>,
        clock: Clock,
    ) {
        let BroadcastShard { commands, reports, backlogs: Backlogs { commanded, reported }, link_ids } = self;
        let commands = commands.connect().await;
        let reports = Rc::new(Outbox::new(reports.connect().await));
        runtime::spawn(Rc::clone(&reports).deliver());
        let telemetry = Arc::clone(&monitor.telemetry);
        let gossip = Arc::clone(&monitor.gossip);
        let owner = Rc::new(RemoteOwner {
            reports,
            reported,
            events: RefCell::default(),
            arrived: Notify::default(),
            telemetry,
            gossip,
            clock,
        });
        runtime::spawn(Rc::clone(&owner).report_events());
        let links = LearnerLinks::start(owner, config.log_dir(), ensemble.sends_create2_in_multi, link_ids);
        let names = Rc::new(names);
        let admission = Rc::new(Admission::of_learner_port(config, ensemble, login, Rc::clone(&names)));
        let port = Rc::new(LearnerPort::new(Rc::clone(&links), config, ensemble, names, admission));
        receive_all(commands, move |message| match message {
            ToBroadcast::Commands(commands, bytes) => {
                for command in commands {
                    port.execute(command);
                }
                commanded.fetch_sub(bytes, Relaxed);
            }
            ToBroadcast::Drain => {
                let links = Rc::clone(&links);
                runtime::spawn(async move {
                    links.drain().await;
                    links.server.report(Report::Drained);
                });
            }
        })
        .await;
    }
}

/// The server, as the links on the broadcast shard's core see it.
struct RemoteOwner {
    reports: Rc<Outbox<Report>>,
    reported: Arc<AtomicUsize>,
    /// The events of all links in this turn, with their size. They travel in one message.
    events: RefCell<(Vec<Event>, usize)>,
    arrived: Notify,
    telemetry: Arc<Telemetry>,
    gossip: Arc<Gossip>,
    clock: Clock,
}

impl RemoteOwner {
    /// Never returns.
    async fn report_events(self: Rc<Self>) {
        loop {
            self.arrived.notified().await;
            self.send_events();
        }
    }

    fn send_events(&self) {
        let (events, bytes) = self.events.take();
        if !events.is_empty() {
            self.reports.send(Report::Events(events, bytes));
        }
    }

    fn report(&self, report: Report) {
        self.send_events();
        self.reports.send(report);
    }
}

impl LinkOwner for RemoteOwner {
    fn handle_events(self: &Rc<Self>, events: impl IntoIterator<Item = Event>) {
        let (waiting, waiting_bytes) = &mut *self.events.borrow_mut();
        let before = waiting.len();
        waiting.extend(events);
        let bytes: usize = waiting[before..].iter().map(size_of_event).sum();
        *waiting_bytes += bytes;
        self.reported.fetch_add(bytes, Relaxed);
        self.arrived.notify();
    }

    fn is_busy(&self) -> bool {
        self.reported.load(Relaxed) > REPORTED_BYTES_MAX
    }

    fn fail(&self, why: String) {
        self.report(Report::Failed(why));
    }

    fn before_send(&self, link: LearnerLinkId, message: Bytes) -> Bytes {
        self.gossip.attach_to(link, message)
    }

    fn after_receive(&self, link: LearnerLinkId, packet: &mut Packet) {
        self.gossip.detach_from(link, packet);
    }

    /// [`RemoteBroadcast::execute`] has done so, before the segments could be reused.
    fn pin_log(&self, _: LearnerLinkId, _: Zxid) {}

    fn unpin_log(&self, link: LearnerLinkId) {
        self.report(Report::UnpinLog(link));
    }

    fn on_log_unreadable(&self, link: LearnerLinkId, through: Zxid) {
        self.report(Report::LogUnreadable(link, through));
    }

    fn on_link_opened(&self, link: LearnerLinkId, remote: String) {
        self.telemetry.learner_connected(link, remote, self.clock.wall());
    }

    fn on_link_closed(&self, link: LearnerLinkId) {
        self.telemetry.learner_disconnected(link);
        self.gossip.forget(link);
    }

    fn record_queue_length(&self, link: LearnerLinkId, messages: usize) {
        self.telemetry.learner_queue(link, messages);
    }

    fn record_queue_time(&self, link: LearnerLinkId, waited: Duration) {
        self.telemetry.learner_waited(link, waited);
    }
}

fn size_of_event(event: &Event) -> usize {
    let (Event::Packet(_, packet) | Event::Writes(_, packet, _)) = event else { return size_of::<Event>() };
    size_of::<Event>() + packet.data.as_ref().map_or(0, Bytes::len)
}

/// The ordering shard's way to a broadcast shard on another core. `S` is [the server](LinkOwner).
pub struct RemoteBroadcast<S> {
    server: Rc<S>,
    outbox: Rc<Outbox<ToBroadcast>>,
    backlogs: Backlogs,
    /// The commands of this turn, with their size.
    commands: RefCell<(Vec<Command>, usize)>,
    /// Reported bytes that the server has handled while it was busy. They count until that ends, as backpressure.
    handled: Queue<usize>,
    drained: Notify,
}

impl BroadcastChannels {
    /// The numbers for the links of both shards.
    pub fn link_ids(&self) -> LinkIds {
        self.link_ids.clone()
    }

    /// The size of the commands that the broadcast shard has not taken yet.
    pub fn backlog(&self) -> Arc<AtomicUsize> {
        Arc::clone(&self.backlogs.commanded)
    }

    /// Connects the ordering shard, whose executor this is.
    pub async fn connect<S: LinkOwner>(self, server: Rc<S>) -> Rc<RemoteBroadcast<S>> {
        let outbox = Rc::new(Outbox::new(self.commands.connect().await));
        runtime::spawn(Rc::clone(&outbox).deliver());
        let remote = Rc::new(RemoteBroadcast {
            server,
            outbox,
            backlogs: self.backlogs,
            commands: RefCell::default(),
            handled: Queue::default(),
            drained: Notify::default(),
        });
        let receiver = Rc::clone(&remote);
        runtime::spawn(receive_all(self.reports.connect().await, move |report| receiver.handle_report(report)));
        runtime::spawn(Rc::clone(&remote).release_handled());
        remote
    }
}

impl<S: LinkOwner> RemoteBroadcast<S> {
    /// Adds a command to the next message.
    pub fn execute(&self, command: Command) {
        let (commands, bytes) = &mut *self.commands.borrow_mut();
        *bytes += size_of::<Command>();
        match &command {
            Command::Send(_, Outgoing::Bytes(message)) => *bytes += message.len(),
            Command::Send(link, Outgoing::Log(diff)) => self.server.pin_log(*link, diff.after),
            _ => {}
        }
        commands.push(command);
    }

    /// Sends the commands of this turn.
    pub fn end_turn(&self) {
        let (commands, bytes) = self.commands.take();
        if !commands.is_empty() {
            self.backlogs.commanded.fetch_add(bytes, Relaxed);
            self.outbox.send(ToBroadcast::Commands(commands, bytes));
        }
    }

    /// See [`LearnerLinks::drain`].
    pub async fn drain(&self) {
        self.end_turn();
        self.outbox.send(ToBroadcast::Drain);
        future::or(self.drained.notified(), runtime::sleep(DRAIN_TIMEOUT)).await;
    }

    fn handle_report(&self, report: Report) {
        match report {
            Report::Events(events, bytes) => {
                self.server.handle_events(events);
                if self.server.is_busy() {
                    self.handled.push(bytes);
                } else {
                    self.backlogs.reported.fetch_sub(bytes, Relaxed);
                }
            }
            Report::UnpinLog(link) => self.server.unpin_log(link),
            Report::LogUnreadable(link, through) => self.server.on_log_unreadable(link, through),
            Report::Failed(why) => self.server.fail(why),
            Report::Drained => self.drained.notify(),
        }
    }

    /// Never returns.
    async fn release_handled(self: Rc<Self>) {
        loop {
            let bytes = self.handled.next().await;
            while self.server.is_busy() {
                runtime::sleep(BUSY_PAUSE).await;
            }
            self.backlogs.reported.fetch_sub(bytes, Relaxed);
        }
    }
}
