//! Whether a learner has returned to the leadership that it lost.
//!
//! If so, that leader may still commit requests from the last link, and sending them again could apply them twice. A
//! later epoch does not prove a new leadership, because a leader continues when its epoch is full. In doubt, the
//! answer is yes: that only closes the connections of clients with undecided writes.

use super::{Following, Peer, Role};
use crate::planted::{self, Bug};
use crate::types::{Epoch, ServerId};
use crate::zab::history::History;
use crate::zab::learner::Learner;

/// The leader to which this server has last forwarded requests.
#[derive(Clone, Copy)]
pub(super) struct LostLeader {
    pub(super) id: ServerId,
    pub(super) epoch: Epoch,
    /// Whether an observer master relayed the requests. It may still have some, so no proposal shows them yet.
    pub(super) was_relayed: bool,
}

impl Peer {
    /// Sets [`Peer::lost_leader`]. Must be called whenever a learner has saved its epochs: after the last time, its
    /// epoch and history are those with which it begins to serve.
    pub(super) fn recognize_lost_leader(&mut self) {
        let Role::Following(following) = &mut self.role else { return };
        let Following { learner, replica, .. } = following.as_mut();
        if learner.is_established() {
            return;
        }
        let continued =
            self.forwarded_to.filter(|lost| lost.may_continue(learner, &self.history, self.settings.last_counter));
        self.lost_leader = continued.map(|_| (learner.leader(), learner.epoch()));
        // An observer has become a follower. Unlike for other followers, the proposals do not show all of its requests.
        if continued.is_some_and(|lost| lost.was_relayed) && !learner.is_observer() {
            replica.close_undecided(&learner.proposed());
        }
    }
}

impl LostLeader {
    /// Whether the leader of this learner may be the lost one, without an election in between. Epochs are
    /// full at `last_counter`.
    fn may_continue(self, learner: &Learner, history: &History, last_counter: u32) -> bool {
        // Ids are not enough: an observer master may follow another leader than the observer's election has named.
        let was_full = history.last_of(self.epoch).is_some_and(|last| last.counter() >= last_counter);
        let mut may_continue = self.id == learner.leader() || learner.epoch() <= self.epoch || was_full;
        if planted::is(Bug::RolloverTakenForFailover) {
            may_continue = (self.id, self.epoch) == (learner.leader(), learner.epoch());
        }
        may_continue
    }
}
