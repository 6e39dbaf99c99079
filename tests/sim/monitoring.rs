//! What a server logs, shows and does with its clients: the checks of that, and the reports to the checker.

use std::collections::BTreeSet;

use bytes::Bytes;
use ringkeeper::telemetry::ORDER_TICK_MS;
use ringkeeper_core::node::actions::Serving;
use ringkeeper_core::proto::txn::{LoggedTxn, Txn};
use ringkeeper_core::tree::Tree;
use ringkeeper_core::types::{ServerId, Zxid};
use ringkeeper_core::zab::effect::Mode;

use crate::faults::CrashPoint;
use crate::host::{Process, Server};
use crate::options::Options;
use crate::world::{World, note};

/// Time between two ticks of the ordering shard.
const TICK_US: u64 = 1000 * ORDER_TICK_MS;

impl World {
    /// Watches what a server says.
    pub fn watch_note(&mut self, server: usize, what: &str) {
        self.checker.heard(server, what);
        if let Some(process) = self.process(server) {
            // After a snapshot, or if its disk is damaged.
            process.has_lost_track |= what.contains("nobody knows") || what.contains("is unusable");
        }
        note!(self, "{} says: {what}", server + 1);
    }

    /// Watches a server that keeps serving in another epoch than before.
    pub fn watch_next_epoch(&mut self, server: usize, epoch: u32) {
        let Some(process) = self.process(server) else { return };
        if std::mem::replace(&mut process.epoch, epoch) == epoch {
            return;
        }
        let leads = process.serving == Some(Mode::Leading);
        note!(self, "{} goes on in epoch {epoch}", server + 1);
        if leads {
            self.counts.epochs += 1;
            self.watch_epoch(server, epoch);
        }
    }

    /// The clients of a server wait for a leader.
    pub fn hold(&mut self, server: usize) {
        note!(self, "{} waits for a leader with its clients", server + 1);
        let now_us = self.now_us;
        let Some(process) = self.process(server) else { return };
        process.serving = None;
        process.held_us.get_or_insert(now_us);
    }

    /// A server without a leader must let its clients go in time.
    pub fn check_held(&mut self, server: usize) {
        // After a suspicion, they stay as long as they would have without the failure detector.
        let suspected_ms = self.options.detector() * self.options.sync_limit() * self.options.tick_ms();
        let (now_us, hold_us) = (self.now_us, hold_ms(&self.options).max(suspected_ms) * 1000);
        let held_us = self.process(server).and_then(|process| process.held_us);
        // A process that was suspended until just now lets them go at its next tick.
        let is_late = |since_us: &u64| now_us > since_us + hold_us * 11 / 10 + 2 * TICK_US;
        let is_awake = now_us > self.servers[server].resumed_us + 2 * TICK_US;
        if let Some(since_us) = held_us.filter(is_late).filter(|_| is_awake) {
            let waited_ms = (now_us - since_us) / 1000;
            let what = format!("server {} has had no leader for {waited_ms} ms, and keeps its clients", server + 1);
            self.checker.violated("Holding", what);
        }
    }

    /// The clients of a server without a leader go on, or lose their connections. They must not lose them without need.
    fn held_no_longer(&mut self, server: usize, goes_on: bool) {
        let (now_us, hold_us) = (self.now_us, hold_ms(&self.options) * 1000);
        let Some(process) = self.process(server) else { return };
        let clients: usize = process.drivers.client_shards.iter().map(|shard| shard.cnxns().borrow().len()).sum();
        let learns = matches!(process.serving, Some(Mode::Following | Mode::Observing));
        let has_cause = process.stops || std::mem::take(&mut process.has_lost_track);
        match process.held_us.take() {
            Some(_) if goes_on => self.counts.kept += clients as u64,
            None if goes_on || !learns => {}
            Some(since_us) if has_cause || now_us >= since_us + hold_us * 9 / 10 => {}
            None if has_cause => {}
            _ => {
                let what = format!("server {} has lost its leader, and its clients their connections", server + 1);
                self.checker.violated("Holding", what);
            }
        }
    }

    /// A server begins or stops to serve clients.
    pub fn serve(&mut self, server: usize, serving: Option<Serving>) {
        if let Some(Serving { mode, tree, .. }) = &serving {
            note!(self, "{} is {} at {}", server + 1, mode.name(), tree.zxid());
            self.is_agreed(server, tree.zxid());
            self.checker.shown(server, tree.zxid(), tree.digest());
            self.checker.check_quotas(server, tree);
            self.check_leases();
            self.servers[server].shown = tree.zxid();
        } else {
            note!(self, "{} serves nobody any more", server + 1);
        }
        serving.iter().for_each(|serving| self.watch_grantor(server, serving));
        self.held_no_longer(server, serving.is_some());
        let Some(process) = self.process(server) else { return };
        process.serving = serving.as_ref().map(|serving| serving.mode);
        process.epoch = serving.as_ref().map_or(process.epoch, |serving| serving.epoch.0);
        process.departures += u64::from(serving.is_none());
        if serving.as_ref().is_some_and(|serving| serving.mode == Mode::Leading) {
            self.counts.elections += 1;
        }
    }

    /// Reports the transactions that the server has proposed or received.
    pub fn watch_log(&mut self, server: usize, transactions: Vec<(Zxid, Bytes, Zxid)>, leads: bool) {
        let tick_ms = self.options.tick_ms();
        for (zxid, payload, before) in transactions {
            let Some(process) = self.process(server) else { return };
            process.appended = zxid;
            self.checker.logged(server, zxid, &payload, before);
            let changes = || LoggedTxn::decode(&payload).is_ok_and(|logged| matches!(logged.txn, Txn::Reconfig { .. }));
            if leads && !self.doomed.is_empty() && changes() {
                let span_us = 2 * self.options.delay_us() + 2 * self.options.flush_us();
                self.at_moment(CrashPoint::Reconfigures(server), server, span_us);
            }
            if leads {
                self.is_disturbed();
                self.checker.proposed(server, self.now_us, tick_ms, &payload);
            }
        }
    }

    /// A server does this with a transaction, and its log is flushed up to `durable`.
    pub fn is_flushed(&mut self, server: usize, does: &str, zxid: Zxid, durable: Zxid) {
        if zxid > durable {
            let what = format!("server {} {does} {zxid}, and its log is flushed up to {durable}", server + 1);
            self.checker.violated("FlushOrder", what);
        }
    }

    /// A server shows this transaction to clients, so a quorum must have flushed it.
    fn is_agreed(&mut self, server: usize, zxid: Zxid) {
        if self.options.is_alone() || zxid <= self.checker.last_committed() {
            return;
        }
        // This server may have lost it since.
        let hurt = self.hurt().filter(|_| self.options.damages() + self.options.wipes() > 0);
        let has = |host: &Server| {
            let flushed = host.process.as_ref().map_or(host.flushed, |process| process.durable);
            flushed >= zxid || hurt == Some(host.index)
        };
        let holders: BTreeSet<ServerId> =
            self.servers.iter().filter(|host| has(host)).map(|host| ServerId(host.index as i64 + 1)).collect();
        let peer = self.servers[server].process.as_ref().and_then(Process::peer);
        let in_force = peer.is_some_and(|peer| peer.view().current().contains_quorum(&holders));
        if !in_force && !self.ensemble().contains_quorum(&holders) {
            let what = format!("server {} shows {zxid}, and only {holders:?} have flushed it", server + 1);
            self.checker.violated("Majority", what);
        }
    }

    /// Reports that the server leads this epoch.
    pub fn watch_epoch(&mut self, server: usize, epoch: u32) {
        self.checker.leads(server, epoch);
        let span_us = 20 * self.options.delay_us() + 20 * self.options.flush_us();
        self.at_moment(CrashPoint::Leads, server, span_us);
    }

    /// A server shows its clients these transactions, and then this state.
    pub fn publish(&mut self, server: usize, zxids: Vec<Zxid>, tree: &Tree) {
        let (before, zxid, digest) = (self.servers[server].shown, tree.zxid(), tree.digest());
        self.is_agreed(server, zxid);
        self.checker.visible(server, before, zxids.into_iter());
        if self.options.is_alone() {
            let durable = self.process(server).map_or(Zxid::ZERO, |process| process.durable);
            self.is_flushed(server, "answers", zxid, durable);
        }
        self.checker.shown(server, zxid, digest);
        self.checker.check_quotas(server, tree);
        if let Some(peer) = self.servers[server].process.as_ref().and_then(Process::peer)
            && let Some((state, _)) = peer.state().filter(|(state, _)| state.tree().zxid() == zxid)
        {
            self.checker.has_sessions(server, zxid, state.sessions());
        }
        self.check_leases();
        self.servers[server].shown = zxid;
        note!(self, "{} shows {zxid}, digest {digest:x}", server + 1);
    }
}

/// How long clients wait for a leader: a third of the shortest session timeout, which is two ticks, and at most a
/// second.
fn hold_ms(options: &Options) -> u64 {
    (2 * options.tick_ms() / 3).min(1000)
}
