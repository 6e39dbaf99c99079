//! A rolling restart at the end of a run. Each voter stops in good order, and is back within milliseconds, while its
//! last messages are still in flight. After each restart, the property `Availability` demands a leader, and that no
//! elected server waits for its followers until `initLimit`.
//!
//! The operator may also shrink the ensemble this way: some voters stop for good, and the others restart with a shorter
//! list. Until all have restarted, they count different quorums, and the data guard lets some abstain.

use std::fs;
use std::sync::Arc;

use ringkeeper_core::proto::election::ServerState;
use ringkeeper_core::zab::quorum::QuorumVerifier;

use crate::faults::Fault;
use crate::members::member_line;
use crate::world::{World, WorldEvent, note};

/// The values of the option `rolling_restart`, besides 0.
pub const SAME_VOTERS: u64 = 1;
pub const FEWER_VOTERS: u64 = 2;

/// The longest time from the end of a process to the start of the next one.
const DOWN_US_MAX: u64 = 100_000;
/// The longest delay of a stopping server's last messages to another server.
const DELAY_US_MAX: u64 = 50_000;
/// The limit for each wait, besides the time of packets and flushes. It covers two elections that fail: their voters
/// try to connect for up to 2 s, and then avoid the elected server for 2.5 s.
const WAIT_US_MAX: u64 = 10_000_000;
/// The same for an elected leader that does not serve. A voter that has chosen another server returns within this time.
const ELECTED_US_MAX: u64 = 4_000_000;
const STEP_US: u64 = 200;

impl World {
    pub fn restart_one_by_one(&mut self) {
        if self.options.rolling_restart() == 0 || self.options.is_alone() || self.checker.violation.is_some() {
            return;
        }
        self.repair();
        // A slow disk can outlast the time of faults. A server on it needs its whole shutdown timeout.
        while self.checker.violation.is_none() && self.servers.iter().any(|host| host.disk.is_slow(self.now_us)) {
            self.run_for(1_000_000);
        }
        let mut voters: Vec<usize> = self.members().into_iter().filter(|(_, votes)| *votes).map(|(it, _)| it).collect();
        for at in 1..voters.len() {
            voters.swap(at, self.chance.below(at + 1));
        }
        let has_plain_list = self.options.reconfigs() == 0 && self.options.hierarchy() == 0;
        if self.options.rolling_restart() == FEWER_VOTERS && has_plain_list && voters.len() > 2 {
            self.remove_voters(&mut voters);
        }
        for (at, server) in voters.iter().copied().enumerate() {
            self.restart_quickly(server);
            // A hasty operator goes on as soon as the server has found its leader.
            if at + 1 < voters.len() && self.chance.chance(30) {
                self.wait_for("an election", |world| world.has_found_leader(server));
            } else {
                self.wait_for("a leader", |world| world.leader().is_some());
                self.wait_for("the restarted server", |world| world.servers[server].serves());
            }
        }
    }

    /// Stops a minority of the followers for good, and removes them from the others' files.
    fn remove_voters(&mut self, voters: &mut Vec<usize>) {
        let leader = self.leader();
        let count = 1 + self.chance.below((voters.len() - 1) / 2);
        let removed: Vec<usize> = voters.iter().copied().filter(|it| Some(*it) != leader).take(count).collect();
        note!(self, "the operator removes the servers {:?}", removed.iter().map(|it| it + 1).collect::<Vec<_>>());
        voters.retain(|server| !removed.contains(server));
        removed.iter().for_each(|server| self.take_away(*server));
        let is_kept = |line: &&str| !removed.iter().any(|server| *line == member_line(*server, true, 0));
        for host in &self.servers {
            let path = host.disk.dirs.snapshots.with_file_name("zoo.cfg");
            let text = fs::read_to_string(&path).expect("it was written");
            let kept: Vec<&str> = text.lines().filter(is_kept).collect();
            fs::write(&path, kept.join("\n")).expect("the scratch directory can be written to");
        }
        let kept = (0..self.servers.len()).filter(|server| !removed.contains(server));
        let lines: String = kept.map(|server| member_line(server, voters.contains(&server), 0) + "\n").collect();
        self.first_config = Arc::new(QuorumVerifier::parse(&(lines + "version=0")).expect("an ensemble"));
    }

    fn restart_quickly(&mut self, server: usize) {
        note!(self, "the operator restarts server {}", server + 1);
        for other in (0..self.servers.len()).filter(|other| *other != server) {
            if self.chance.chance(30) {
                let delay_us = self.chance.below(DELAY_US_MAX);
                self.faults().cuts.insert((server, other));
                self.after(delay_us, WorldEvent::Fault(Fault::Heal(vec![(server, other)])));
            }
        }
        self.runtime.faults_changed();
        self.stop(server);
        let has_stopped = |world: &World| {
            let process = world.servers[server].process.as_ref();
            process.is_none_or(|process| !process.stops || process.drivers.closing.is_done())
        };
        self.wait_for("the end of a process", has_stopped);
        self.kill(server);
        let down_us = self.chance.below(DOWN_US_MAX);
        self.run_for(down_us);
        self.start(server);
    }

    fn has_found_leader(&self, server: usize) -> bool {
        self.servers[server].process.as_ref().is_some_and(|it| it.elections.state() != ServerState::Looking)
    }

    fn waits_for_followers(&self, server: usize) -> bool {
        let host = &self.servers[server];
        host.process.as_ref().is_some_and(|it| it.elections.state() == ServerState::Leading) && !host.serves()
    }

    fn wait_for(&mut self, what: &str, is_done: impl Fn(&World) -> bool) {
        let began_us = self.now_us;
        let mut elected_us = vec![began_us; self.servers.len()];
        while self.checker.violation.is_none() && !is_done(self) {
            for (server, since_us) in elected_us.iter_mut().enumerate() {
                if !self.waits_for_followers(server) {
                    *since_us = self.now_us;
                }
            }
            let exceeds = |since_us: u64, limit_us: u64| self.now_us - since_us > limit_us + self.travel_us();
            if exceeds(began_us, WAIT_US_MAX) || elected_us.iter().any(|since_us| exceeds(*since_us, ELECTED_US_MAX)) {
                let ms = (self.now_us - began_us) / 1000;
                let servers = self.describe_servers();
                self.checker.violated("Availability", format!("a rolling restart waits {ms} ms for {what}: {servers}"));
            }
            self.checker.disturbed_us = self.now_us;
            self.run_for(STEP_US);
        }
    }
}
