//! Failover: keeps client connections open while there is no leader. `docs/internals/decisions/0005-leader-transfer.md`
//! has the reasons.
//!
//! The [`Replica`] knows what the clients wait for, and is carried from one role to the next. Their connections are
//! closed if there is no leader in time, because another server may have one, and if the next leader sends a snapshot,
//! because that does not show what happened to their requests.

use super::{LeaderState, Peer, Role};
use crate::planted::{self, Bug};
use crate::request::replica::Replica;
use crate::types::Instant;
use crate::zab::effect::Effect;

impl Peer {
    /// The state of this server and what its clients wait for, unless it orders writes.
    pub(super) fn replica(&self) -> Option<&Replica> {
        match &self.role {
            Role::Settling(replica) | Role::Looking(replica) | Role::Dialing(replica, _) => Some(replica),
            Role::Following(following) => Some(&following.replica),
            Role::Leading(leading) => match &leading.state {
                LeaderState::Waiting(replica) => Some(replica),
                LeaderState::Ordering(_) => None,
            },
            Role::Changing => None,
        }
    }

    pub(super) fn replica_mut(&mut self) -> Option<&mut Replica> {
        match &mut self.role {
            Role::Settling(replica) | Role::Looking(replica) | Role::Dialing(replica, _) => Some(replica),
            Role::Following(following) => Some(&mut following.replica),
            Role::Leading(leading) => match &mut leading.state {
                LeaderState::Waiting(replica) => Some(replica),
                LeaderState::Ordering(_) => None,
            },
            Role::Changing => None,
        }
    }

    /// This server has lost its leader or does not lead any more, and its clients wait for the next leader. If it
    /// stops, or if its tree is wrong, they do not.
    pub(super) fn hold_clients(&mut self, replica: &mut Replica, reads_until: Instant) {
        let mut may_hold = self.leaving.is_none() && !self.integrity.is_tree_wrong();
        if planted::is(Bug::ClientsNotHeld) {
            may_hold = false;
        }
        if !may_hold {
            replica.drop_clients();
            self.output.effects.push(Effect::Unserve);
            return;
        }
        // Without the failure detector, the clients would stay until `syncLimit`. Their leases protect them meanwhile.
        // A replaced leader may have lost its links before it hears of that, and then `reads_until` has passed.
        let until = self.at.0.after_ms(self.ordering.hold_ms);
        let after_suspicion = reads_until.max(self.at.0.after_ms(self.settings.sync_ms() / 2));
        self.held_until = Some(if self.is_after_suspicion { until.max(after_suspicion) } else { until });
        self.output.effects.push(Effect::Hold(reads_until));
    }

    /// Closes the connections of clients that wait for a leader.
    pub(super) fn close_held_clients(&mut self, why: &str) {
        if self.held_until.take().is_some() {
            tracing::info!("Closing the connections of all clients: {why}");
            self.output.effects.push(Effect::Unserve);
            if let Some(replica) = self.replica_mut() {
                replica.drop_clients();
            }
        }
    }

    /// Must be called before clients are served again.
    pub(super) fn check_held_clients(&mut self) {
        if self.held_until.is_some() && !self.replica().is_some_and(Replica::holds_clients) {
            self.close_held_clients("nobody knows what happened to their requests");
        }
    }

    /// Handles timeouts of clients that wait for a leader.
    pub(super) fn check_hold_timeout(&mut self, now: Instant) {
        let mut is_late = self.held_until.is_some_and(|until| now >= until);
        if planted::is(Bug::HeldForEver) {
            is_late = false;
        }
        if is_late {
            self.close_held_clients("there is no leader in time");
        }
    }
}
