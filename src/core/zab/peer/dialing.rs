//! Connections to a leader or an observer master that end before their first packet.
//!
//! A leader opens its port only once it knows that it leads, so learners are often too early, and the driver retries
//! after a refusal. A proxy accepts such a connection and closes it. That counts as a refusal too. If the learner
//! looked for another leader instead, the elected one would lose its voters and step down.

use super::{Dialing, Following, Peer, Role};
use crate::types::{Instant, ServerId};
use crate::zab::effect::Effect;
use crate::zab::masters::{Master, MasterPort};

/// How long connections to one server may stay open without a packet, in total. After that, there is no more attempt.
const SILENT_MS_MAX: u64 = 1500;

/// The connections to one server that have ended without a packet.
#[derive(Clone, Copy, Default)]
pub(super) struct Redials {
    count: usize,
    silent_ms: u64,
    /// The leader that had left out a transaction before the first of them, which has used it up.
    gap_of: Option<ServerId>,
}

impl Redials {
    pub(super) fn new(gap_of: Option<ServerId>) -> Redials {
        Redials { gap_of, ..Redials::default() }
    }
}

impl Peer {
    /// The link to the leader or the observer master has ended.
    pub(super) fn on_master_link_lost(&mut self, now: Instant, why: &str) {
        let Role::Following(following) = &self.role else { return };
        let Following { learner, master, .. } = following.as_ref();
        if !learner.awaits_epoch() || self.leaving.is_some() {
            self.on_leader_lost(now, why);
            return;
        }
        let leader = learner.leader();
        let server = *master;
        let port = if server == leader { MasterPort::Quorum } else { MasterPort::ObserverMaster };
        let Redials { count, silent_ms, gap_of } = self.redials;
        let silent_ms = silent_ms + learner.silent_ms(now);
        let pause_ms = if silent_ms < SILENT_MS_MAX { port.retry_pauses_ms().get(count).copied() } else { None };
        let is_expected_back = self.succession.expects_back(now, leader);
        self.integrity.set_gap_of(gap_of);
        if pause_ms.is_none() && port == MasterPort::Quorum && !is_expected_back {
            self.on_leader_lost(now, why);
            return;
        }
        if let Role::Following(following) = std::mem::replace(&mut self.role, Role::Changing) {
            let master = Master { server, port, pause_ms: 0 };
            let dialing = Dialing { leader, master, at: None, is_obsolete: false };
            self.role = Role::Dialing(following.replica, dialing);
        }
        match pause_ms {
            Some(pause_ms) => {
                self.redials = Redials { count: count + 1, silent_ms, gap_of };
                self.output.effects.push(Effect::Redial(server, port, pause_ms));
            }
            None => self.on_dial_failed(now, &format!("server {server} closes each connection: {why}")),
        }
    }

    /// The attempts to connect to one server have failed.
    pub(super) fn on_dial_failed(&mut self, now: Instant, why: &str) {
        self.redials = Redials::new(self.integrity.gap_of());
        self.on_master_unreachable(now, why);
    }
}
