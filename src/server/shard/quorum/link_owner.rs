//! What the learner port and its links need from their server. The simulator has a server of its own.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use ringkeeper_core::proto::quorum::Packet;
use ringkeeper_core::types::Zxid;
use ringkeeper_core::zab::effect::LearnerLinkId;
use ringkeeper_core::zab::peer::Event;

use crate::shard::disk::upkeep::Upkeep;
use crate::shard::ordering::OrderingShard;

/// The server at this end of learner links.
pub trait LinkOwner: 'static {
    /// Passes events to the server, in order.
    fn handle_events(self: &Rc<Self>, events: impl IntoIterator<Item = Event>);

    /// Whether the learner's disk or a client shard is behind, so that links are left unread.
    fn is_busy(&self) -> bool;

    /// Ends the process.
    fn fail(&self, why: String);

    /// Sees each message before it is sent, and may change it.
    fn before_send(&self, link: LearnerLinkId, message: Bytes) -> Bytes;

    /// Sees each packet before the server gets it, and may change it.
    fn after_receive(&self, link: LearnerLinkId, packet: &mut Packet);

    /// Keeps the log after this transaction until [`LinkOwner::unpin_log`] for this link.
    fn pin_log(&self, link: LearnerLinkId, after: Zxid);

    fn unpin_log(&self, link: LearnerLinkId);

    /// The log up to this transaction is unreadable, and was to be sent over this link. Learners get snapshots instead.
    fn on_log_unreadable(&self, link: LearnerLinkId, through: Zxid);

    /// A link begins. `remote` is the address of its other end.
    fn on_link_opened(&self, link: LearnerLinkId, remote: String);

    fn on_link_closed(&self, link: LearnerLinkId);

    /// Reports for monitoring how many messages wait to be sent.
    fn record_queue_length(&self, link: LearnerLinkId, messages: usize);

    /// Reports for monitoring how long a message has waited.
    fn record_queue_time(&self, link: LearnerLinkId, waited: Duration);
}

/// The server, as the links on the core of its ordering shard see it.
pub struct LinkedServer {
    pub ordering_shard: Rc<OrderingShard>,
    pub upkeep: Rc<Upkeep>,
}

impl LinkOwner for LinkedServer {
    fn handle_events(self: &Rc<Self>, events: impl IntoIterator<Item = Event>) {
        self.ordering_shard.handle_events(events);
    }

    fn is_busy(&self) -> bool {
        self.ordering_shard.is_busy()
    }

    fn fail(&self, why: String) {
        self.ordering_shard.fail(why);
    }

    fn before_send(&self, link: LearnerLinkId, message: Bytes) -> Bytes {
        self.ordering_shard.gossip.attach_to(link, message)
    }

    fn after_receive(&self, link: LearnerLinkId, packet: &mut Packet) {
        self.ordering_shard.gossip.detach_from(link, packet);
    }

    fn pin_log(&self, link: LearnerLinkId, after: Zxid) {
        self.upkeep.pin_log(link, after);
    }

    fn unpin_log(&self, link: LearnerLinkId) {
        self.upkeep.unpin_log(link);
    }

    fn on_log_unreadable(&self, _: LearnerLinkId, through: Zxid) {
        self.upkeep.mark_log_unreadable(through);
    }

    fn on_link_opened(&self, link: LearnerLinkId, remote: String) {
        self.ordering_shard.learner_connected(link, remote);
    }

    fn on_link_closed(&self, link: LearnerLinkId) {
        self.ordering_shard.learner_disconnected(link);
    }

    fn record_queue_length(&self, link: LearnerLinkId, messages: usize) {
        self.ordering_shard.learner_queue(link, messages);
    }

    fn record_queue_time(&self, link: LearnerLinkId, waited: Duration) {
        self.ordering_shard.learner_waited(link, waited);
    }
}
