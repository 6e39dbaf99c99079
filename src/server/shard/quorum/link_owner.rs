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
    fn happened(self: &Rc<Self>, events: impl IntoIterator<Item = Event>);

    /// Whether the learner's disk or a client shard is behind, so that links are left unread.
    fn is_busy(&self) -> bool;

    /// Ends the process.
    fn fail(&self, why: String);

    /// Sees each message before it is sent, and may change it.
    fn to_send(&self, link: LearnerLinkId, message: Bytes) -> Bytes;

    /// Sees each packet before the server gets it, and may change it.
    fn received(&self, link: LearnerLinkId, packet: &mut Packet);

    /// Keeps the log after this transaction until [`LinkOwner::needs_log_no_more`] for this link.
    fn keep_log(&self, link: LearnerLinkId, after: Zxid);

    fn needs_log_no_more(&self, link: LearnerLinkId);

    /// The log up to this transaction is unreadable, and was to be sent over this link. Learners get snapshots instead.
    fn log_is_unread(&self, link: LearnerLinkId, through: Zxid);

    /// A link begins. `remote` is the address of its other end.
    fn link_begins(&self, link: LearnerLinkId, remote: String);

    fn link_is_gone(&self, link: LearnerLinkId);

    /// Reports for monitoring how many messages wait to be sent.
    fn messages_wait(&self, link: LearnerLinkId, messages: usize);

    /// Reports for monitoring how long a message has waited.
    fn message_waited(&self, link: LearnerLinkId, waited: Duration);
}

/// The server, as the links on the core of its ordering shard see it.
pub struct LinkedServer {
    pub ordering_shard: Rc<OrderingShard>,
    pub upkeep: Rc<Upkeep>,
}

impl LinkOwner for LinkedServer {
    fn happened(self: &Rc<Self>, events: impl IntoIterator<Item = Event>) {
        self.ordering_shard.happened(events);
    }

    fn is_busy(&self) -> bool {
        self.ordering_shard.is_busy()
    }

    fn fail(&self, why: String) {
        self.ordering_shard.fail(why);
    }

    fn to_send(&self, link: LearnerLinkId, message: Bytes) -> Bytes {
        self.ordering_shard.gossip.add_to(link, message)
    }

    fn received(&self, link: LearnerLinkId, packet: &mut Packet) {
        self.ordering_shard.gossip.take_from(link, packet);
    }

    fn keep_log(&self, link: LearnerLinkId, after: Zxid) {
        self.upkeep.keep_log(link, after);
    }

    fn needs_log_no_more(&self, link: LearnerLinkId) {
        self.upkeep.needs_log_no_more(link);
    }

    fn log_is_unread(&self, _: LearnerLinkId, through: Zxid) {
        self.upkeep.distrust_log(through);
    }

    fn link_begins(&self, link: LearnerLinkId, remote: String) {
        self.ordering_shard.learner_connected(link, remote);
    }

    fn link_is_gone(&self, link: LearnerLinkId) {
        self.ordering_shard.learner_gone(link);
    }

    fn messages_wait(&self, link: LearnerLinkId, messages: usize) {
        self.ordering_shard.learner_queue(link, messages);
    }

    fn message_waited(&self, link: LearnerLinkId, waited: Duration) {
        self.ordering_shard.learner_waited(link, waited);
    }
}
