//! Watches the links between simulated leaders and learners, and lets some servers behave like Apache's.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use ringkeeper::runtime::simulated::{self, Host};
use ringkeeper::shard::quorum::link_owner::{LinkOwner, LinkedServer};
use ringkeeper_core::proto::quorum::Packet;
use ringkeeper_core::types::Zxid;
use ringkeeper_core::zab::effect::LearnerLinkId;
use ringkeeper_core::zab::peer::Event;

use crate::faults::CrashPoint;
use crate::strict::{RequestId, StrictLearner};
use crate::world::{World, note};

/// A server that cannot open its learner port ends, but not before this time.
const OPENING_US: u64 = 4_000_000;

/// The links of one process.
pub struct Links {
    pub owner: Rc<Owner>,
    /// When the server first led while another program used its ports.
    obstructed_us: Option<u64>,
}

impl Links {
    pub fn new(owner: Rc<Owner>) -> Links {
        Links { owner, obstructed_us: None }
    }
}

/// Something that the world learns of the links.
enum LinkEvent {
    /// A learner has a snapshot from this host.
    SnapshotReceived(Option<Host>),
    Unreadable(String),
    Failed(String),
    /// The learner acknowledges a proposal.
    Acknowledges(Zxid),
    /// The log up to this transaction cannot be read. The flag says whether the server had begun to remove it before.
    LogIsUnread(Zxid, bool),
    /// An Apache leader would not understand a message to it.
    Unclear(String),
    /// An Apache learner would not understand the answer to this request.
    WrongAnswer(RequestId, String),
}

/// The server as its links see it. The world gets what they tell as soon as the task waits that tells it.
pub struct Owner {
    index: usize,
    /// So many servers behave like Apache's, beginning with the first.
    strangers: usize,
    server: Rc<LinkedServer>,
    /// The leader or observer master to which it has last connected.
    pub master: Cell<Option<Host>>,
    told: RefCell<VecDeque<LinkEvent>>,
    links: RefCell<BTreeMap<LearnerLinkId, Link>>,
    /// Links over which the log was to be sent although the server had begun to remove it.
    released: RefCell<BTreeSet<LearnerLinkId>>,
}

struct Link {
    /// The host at the other end.
    peer: Option<Host>,
    /// Set at the learner's end.
    strict: Option<StrictLearner>,
}

impl Owner {
    pub fn new(index: usize, strangers: usize, server: Rc<LinkedServer>) -> Owner {
        let (master, told, links, released) = Default::default();
        Owner { index, strangers, server, master, told, links, released }
    }

    fn tell(&self, told: LinkEvent) {
        self.told.borrow_mut().push_back(told);
    }

    /// This server has connected to a leader.
    fn begins_to_learn(&self, link: LearnerLinkId) {
        if let Some(link) = self.links.borrow_mut().get_mut(&link) {
            let is_apache = link.peer.into_iter().chain([self.index]).any(|end| end < self.strangers);
            self.master.set(link.peer);
            link.strict = Some(StrictLearner::new(is_apache));
        }
    }
}

impl LinkOwner for Owner {
    fn handle_events(self: &Rc<Self>, events: impl IntoIterator<Item = Event>) {
        let events = events.into_iter().inspect(|event| match event {
            Event::LeaderConnected(link) => self.begins_to_learn(*link),
            Event::SnapshotReceived(link, _) => {
                let leader = self.links.borrow().get(link).and_then(|link| link.peer);
                self.tell(LinkEvent::SnapshotReceived(leader));
            }
            Event::LinkLost(_, why) if why.contains("invalid packet") || why.contains("snapshot cannot be read") => {
                self.tell(LinkEvent::Unreadable(why.clone()));
            }
            _ => {}
        });
        self.server.handle_events(events);
    }

    fn is_busy(&self) -> bool {
        self.server.is_busy()
    }

    fn fail(&self, why: String) {
        self.tell(LinkEvent::Failed(why));
    }

    fn before_send(&self, link: LearnerLinkId, message: Bytes) -> Bytes {
        let mut links = self.links.borrow_mut();
        let Some(strict) = links.get_mut(&link).and_then(|link| link.strict.as_mut()) else { return message };
        let before = strict.acked;
        let sent = strict.sent(message.to_vec());
        if strict.acked > before {
            self.tell(LinkEvent::Acknowledges(strict.acked));
        }
        sent.map_or_else(
            |why| {
                self.tell(LinkEvent::Unclear(why));
                message
            },
            Bytes::from,
        )
    }

    fn after_receive(&self, link: LearnerLinkId, packet: &mut Packet) {
        let mut links = self.links.borrow_mut();
        let strict = links.get_mut(&link).and_then(|link| link.strict.as_mut());
        if let Some(Err((asked, why))) = strict.map(|strict| strict.received(packet)) {
            self.tell(LinkEvent::WrongAnswer(asked, why));
        }
    }

    fn pin_log(&self, link: LearnerLinkId, after: Zxid) {
        // It offers only what it keeps, but may have gone on since.
        if self.server.upkeep.stored().after > after {
            self.released.borrow_mut().insert(link);
        }
        self.server.pin_log(link, after);
    }

    fn unpin_log(&self, link: LearnerLinkId) {
        self.server.unpin_log(link);
    }

    fn on_log_unreadable(&self, link: LearnerLinkId, through: Zxid) {
        self.tell(LinkEvent::LogIsUnread(through, self.released.borrow().contains(&link)));
        self.server.on_log_unreadable(link, through);
    }

    fn on_link_opened(&self, link: LearnerLinkId, remote: String) {
        let peer = remote.parse().ok().and_then(simulated::host_at);
        self.links.borrow_mut().insert(link, Link { peer, strict: None });
    }

    fn on_link_closed(&self, link: LearnerLinkId) {
        self.links.borrow_mut().remove(&link);
    }

    fn record_queue_length(&self, _: LearnerLinkId, _: usize) {}

    fn record_queue_time(&self, _: LearnerLinkId, _: Duration) {}
}

impl World {
    /// The server opens its learner port.
    pub fn watch_opening(&mut self, server: usize) {
        let is_obstructed = self.faults().taken.iter().any(|(host, _)| *host == server);
        let now_us = self.now_us;
        if let Some(process) = self.process(server).filter(|_| is_obstructed) {
            process.links.obstructed_us.get_or_insert(now_us);
        }
    }

    /// Checks what the links of a server have told.
    pub fn hear_links(&mut self, server: usize) {
        let id = server + 1;
        while let Some(process) = self.process(server) {
            let told = process.links.owner.told.borrow_mut().pop_front();
            let Some(told) = told else { return };
            match told {
                LinkEvent::SnapshotReceived(leader) => {
                    leader.into_iter().for_each(|leader| self.at_moment(CrashPoint::SnapshotIn, leader, 0));
                }
                LinkEvent::Unreadable(why) => {
                    self.checker.violated("Protocol", format!("server {id} cannot read its link: {why}"));
                }
                LinkEvent::Failed(why) => {
                    let obstructed_us = process.links.obstructed_us;
                    note!(self, "{id} fails: {why}");
                    if obstructed_us.is_some_and(|since_us| self.now_us < since_us + OPENING_US) {
                        self.checker.violated("Patience", format!("server {id} ends too soon: {why}"));
                    }
                    self.process_fails(server);
                }
                LinkEvent::Acknowledges(zxid) => {
                    let durable = process.durable;
                    self.is_flushed(server, "acknowledges", zxid, durable);
                }
                LinkEvent::LogIsUnread(through, was_released) => {
                    note!(self, "{id} cannot send its log up to {through}");
                    if !was_released && !self.servers[server].disk.health().is_hurt() {
                        self.checker.violated("Effects", format!("server {id} cannot read its log up to {through}"));
                    }
                }
                LinkEvent::Unclear(why) => {
                    self.checker.violated("Protocol", format!("server {id} sends an Apache leader {why}"));
                }
                LinkEvent::WrongAnswer(asked, _) if self.checker.is_from_two_servers(asked) => {}
                LinkEvent::WrongAnswer(_, why) => {
                    let what = format!("an Apache server in place of server {id} would answer nobody any more: {why}");
                    self.checker.violated("AnswerOrder", what);
                }
            }
        }
    }
}
