//! The property `Lease`: once the expiry of a session is committed, no running server has a connection of it, and no
//! later request of it gets a reply.
//!
//! In a mixed ensemble, this holds where `docs/failover.md` promises it. The client's server must be ringkeeper. So
//! must its leader and its observer master, unless it is a follower in an ensemble of three.

use ringkeeper::shard::client::TICK_MS;
use ringkeeper_core::cnxn::CnxnInfo;
use ringkeeper_core::node::actions::Serving;
use ringkeeper_core::zab::effect::Mode;

use crate::host::Server;
use crate::world::World;

impl World {
    /// Records whether the promise holds in the role that a server begins.
    pub fn watch_grantor(&mut self, server: usize, Serving { mode, epoch, .. }: &Serving) {
        let (options, now_us) = (&self.options, self.now_us);
        let Some(process) = &mut self.servers[server].process else { return };
        let is_apache = |server: usize| server < options.strangers() as usize;
        let is_of_three = options.voters() <= 3 && options.hierarchy() == 0 && options.reconfigs() == 0;
        let grantors = [self.checker.leader_of(epoch.0), process.links.owner.master.get()];
        let has_safe_grantor = *mode == Mode::Leading
            || *mode == Mode::Following && is_of_three
            || !grantors.into_iter().flatten().any(is_apache);
        process.unleased_until_us = if has_safe_grantor && !is_apache(server) {
            process.unleased_until_us.map(|until_us| until_us.min(now_us))
        } else {
            Some(u64::MAX)
        };
    }

    /// Whether the promise holds for a client of this server. A lease from an earlier role lasts for one timeout.
    pub fn has_leases(&self, server: usize, timeout_ms: i32) -> bool {
        let is_over = |until_us: u64| self.now_us.saturating_sub(until_us) > 1000 * timeout_ms as u64;
        let of_process = self.servers[server].process.as_ref().map(|process| process.unleased_until_us);
        of_process.map_or(self.options.strangers() == 0, |until_us| until_us.is_none_or(is_over))
    }

    /// Checks the sessions whose expiry was committed since the last call.
    pub fn check_leases(&mut self) {
        let expired = std::mem::take(&mut self.checker.newly_expired);
        if self.options.is_alone() {
            return;
        }
        for session in expired {
            self.checker.expired_us.insert(session, self.now_us);
            // A suspended process closes the connection at its next tick.
            let runs = |host: &&Server| host.paused.is_none() && self.now_us > host.resumed_us + 2000 * TICK_MS;
            let is_connected = |host: &&Server| {
                let is_leased =
                    |it: CnxnInfo| it.session == session && self.has_leases(host.index, it.timeout_ms.unwrap_or(0));
                let mut shards = host.process.iter().flat_map(|process| &process.drivers.client_shards);
                shards.any(|shard| shard.cnxns().borrow().infos_from(0, usize::MAX).0.any(is_leased))
            };
            if let Some(host) = self.servers.iter().filter(runs).find(is_connected) {
                let what = format!("session {session} has expired, and is connected to server {}", host.index + 1);
                self.checker.violated("Lease", what);
            }
        }
    }
}
