//! The final fault of a run. What breaks stays broken, and the others must have a leader within a time limit that
//! depends on the fault. Other faults are repaired, so they do not show how long an outage lasts.

use std::collections::BTreeSet;

use ringkeeper_core::node::links::{DIAL_MS_MAX, MASTER_DIAL_MS_MAX};
use ringkeeper_core::types::{ServerId, Zxid};

use crate::faults::{CrashPoint, Fault};
use crate::members::{OBSERVER_MASTER_PORT, PORTS};
use crate::world::{World, note};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum FinalFault {
    /// The leader's process ends.
    Killed,
    /// The leader loses its power, so that only its silence tells.
    Dark,
    /// The leader's process ends, and nobody can connect to the next one: a firewall blocks its learner port.
    Deaf,
    /// The leader's process ends, and the server with the best vote reaches only one other.
    Remote,
    /// The leader stops, and its successor has no room for its epoch.
    Full,
    /// A server is lost while an observer gets a vote.
    Promotes,
    /// A follower loses its power, and a client asks for an ensemble that needs it.
    Shrinks,
    /// All servers start again, and the one with the best vote has another tree.
    WrongTree,
    /// The leader's process is suspended. It continues when another leads, and a client asks it for the newest state.
    Suspended,
}

/// The blows by the numbers of the option. One number stands for none.
const FINAL_FAULTS: [Option<FinalFault>; 10] = [
    Some(FinalFault::Killed),
    Some(FinalFault::Dark),
    Some(FinalFault::Deaf),
    Some(FinalFault::Remote),
    Some(FinalFault::Full),
    Some(FinalFault::Promotes),
    Some(FinalFault::Shrinks),
    Some(FinalFault::WrongTree),
    None,
    Some(FinalFault::Suspended),
];
/// The option for no last fault.
pub const NONE: u64 = 8;
/// The option for [`FinalFault::Suspended`].
pub const SUSPENDED: u64 = 9;

/// The option for a fault during a change of the members: [`FinalFault::Promotes`] or [`FinalFault::Shrinks`].
pub const PROMOTES: u64 = FinalFault::Promotes as u64;
pub const SHRINKS: u64 = FinalFault::Shrinks as u64;

/// How long the leader may take to propose other members, in ms.
const PROPOSAL_MS: u64 = 10_000;

impl World {
    /// Strikes, waits for a leader, and repairs everything.
    pub fn strike_last_blow(&mut self) {
        let blow = FINAL_FAULTS[self.options.blow() as usize % FINAL_FAULTS.len()];
        let Some((blow, leader)) = blow.zip(self.leader()).filter(|_| !self.options.is_alone()) else { return };
        let voters: Vec<usize> =
            self.members().into_iter().filter(|(_, votes)| *votes).map(|(server, _)| server).collect();
        // Elections choose the last one.
        let others = voters.iter().copied().filter(|server| *server != leader && !self.lost.contains(server));
        let others: Vec<usize> = others.collect();
        let without = |missing: &[usize]| missing.iter().chain(&self.lost).copied().collect::<BTreeSet<usize>>();
        let Some(next) = others.last().copied().filter(|_| self.is_enough_left(&without(&[leader]))) else { return };
        let before = self.checker.last_epoch();
        let usual_ms = 1000 + self.travel_us() / 1000;
        let silence_ms = (self.options.sync_limit() + 1) * self.options.tick_ms();
        let detected_ms = self.detection_ms(&others).map_or(silence_ms, |ms| ms.min(silence_ms));
        let limit_ms = match blow {
            FinalFault::Killed => usual_ms,
            FinalFault::Dark => usual_ms + detected_ms,
            // The other clients write to the next leader.
            FinalFault::Suspended if self.clients.len() > 1 => usual_ms + detected_ms,
            FinalFault::Deaf => usual_ms + DIAL_MS_MAX + 500,
            FinalFault::Remote if others.len() >= 4 && self.is_enough_left(&without(&[leader, next])) => {
                usual_ms + DIAL_MS_MAX + 1000
            }
            // The leader may have to return, after up to 3 s. A server with a full disk cannot vote.
            FinalFault::Full if self.is_enough_left(&without(&[next])) => usual_ms + 5000,
            // The observer may first look for an observer master at the lost server, twice.
            FinalFault::Promotes if self.options.reconfigs() > 0 => {
                let master_ms = 2 * self.options.masters() * MASTER_DIAL_MS_MAX;
                usual_ms + silence_ms + 2 * self.options.tick_ms() + master_ms + 1000
            }
            FinalFault::Shrinks if self.options.reconfigs() > 0 && others.len() == 2 => 2 * usual_ms + 2000,
            FinalFault::WrongTree
                if self.options.strangers() == 0 && self.is_enough_left(&without(&voters[voters.len() - 1..])) =>
            {
                2 * usual_ms + 1500
            }
            FinalFault::Remote
            | FinalFault::Full
            | FinalFault::Promotes
            | FinalFault::Shrinks
            | FinalFault::WrongTree
            | FinalFault::Suspended => return,
        };
        note!(self, "the last blow: {blow:?}, server {} leads, server {} may be next", leader + 1, next + 1);
        self.checker.disturbed_us = self.now_us;
        match blow {
            FinalFault::Killed => self.take_away(leader),
            FinalFault::Dark => self.switch_off(leader),
            FinalFault::Suspended => {
                self.client_reads_at(0, leader);
                let until_us = self.now_us + usual_ms * 1000;
                while !self.client_is_ready(0) {
                    if self.now_us > until_us || self.checker.violation.is_some() {
                        return self.repair();
                    }
                    self.run_for(1_000);
                }
                self.asleep = Some(leader);
                self.suspend(leader);
            }
            FinalFault::Deaf => {
                self.block_learner_ports(next);
                self.take_away(leader);
            }
            FinalFault::Remote => {
                let apart = others.iter().copied().filter(|other| *other != next).skip(1);
                self.faults().cuts.extend(apart.flat_map(|other| [(next, other), (other, next)]));
                self.runtime.faults_changed();
                self.take_away(leader);
            }
            FinalFault::Full => {
                self.servers[next].disk.set_full(self.now_us, true, true);
                self.stop(leader);
            }
            FinalFault::Promotes => {
                let Some(observer) = self.members().into_iter().find(|(_, votes)| !votes).map(|(server, _)| server)
                else {
                    return;
                };
                let lost = self.chance.pick(&[leader, others[0]]);
                self.doomed = vec![CrashPoint::Reconfigures(lost)];
                let moves = self.moves_of(observer);
                self.clients[0].reconfigures(Ok((observer, true, moves)));
                let until_us = self.now_us + PROPOSAL_MS * 1000;
                while !self.lost.contains(&lost) {
                    if self.now_us > until_us || self.checker.violation.is_some() {
                        return self.repair();
                    }
                    self.run_for(1_000);
                }
                // Those of the lost server would wait for it. If there are no others, nobody would write.
                self.disconnect_clients();
            }
            FinalFault::Shrinks => {
                self.switch_off(next);
                self.disconnect_clients();
                self.clients[0].reconfigures(Err(others[0]));
            }
            FinalFault::WrongTree => {
                let wrong = *voters.last().expect("there are some");
                voters.iter().for_each(|server| self.kill(*server));
                voters.iter().for_each(|server| self.start(*server));
                if !self.can_contradict(wrong) {
                    return self.repair();
                }
                self.kill(wrong);
                self.wrong_tree = Some(wrong);
                self.start(wrong);
            }
        }
        let (begin_us, committed) = (self.now_us, self.checker.last_committed());
        // If only a follower was lost, the same server leads, and goes on committing.
        let goes_on = |world: &World| {
            blow == FinalFault::Promotes && !world.lost.contains(&leader) && world.checker.last_committed() > committed
        };
        if blow == FinalFault::Shrinks {
            // The same server leads, and must go on committing.
            self.run_for(limit_ms * 1000);
            let last = self.checker.last_committed();
            self.run_for(limit_ms * 1000);
            if self.checker.last_committed() == last && self.checker.last_epoch() == before {
                self.checker.violated("Availability", format!("{blow:?}: nothing is committed any more after {last}"));
            }
        }
        while blow != FinalFault::Shrinks
            && self.checker.last_epoch() == before
            && self.checker.violation.is_none()
            && !goes_on(self)
        {
            if self.now_us > begin_us + limit_ms * 1000 {
                if matches!(blow, FinalFault::Deaf | FinalFault::Remote) && self.has_what_others_lack(next) {
                    break;
                }
                let what = format!("{blow:?}: there is no leader after {limit_ms} ms: {}", self.describe_servers());
                self.checker.violated("Availability", what);
            }
            self.run_for(5_000);
        }
        note!(self, "there was no leader for {} ms", (self.now_us - begin_us) / 1000);
        if blow == FinalFault::Suspended {
            self.run_for(usual_ms * 1000);
            self.client_syncs(0);
            self.run_for(self.travel_us());
            self.asleep = None;
            self.resume(leader);
            self.run_for(usual_ms * 1000);
        }
        self.repair();
    }

    /// How long these followers need to suspect a silent leader. `None` if one of them relies on `syncLimit`.
    fn detection_ms(&self, followers: &[usize]) -> Option<u64> {
        let timeout_ms = |server: &usize| self.servers[*server].process.as_ref()?.elections.leader_timeout_ms();
        let longest_ms = followers.iter().map(timeout_ms).try_fold(0, |longest, ms| Some(ms?.max(longest)))?;
        // The first unanswered ping may be one interval later. After an epoch rollover, monitoring begins again.
        (self.options.epoch() == 0).then_some(longest_ms + longest_ms / 10)
    }

    /// Whether all other servers lack transactions or an epoch of this one, so that no other may lead.
    fn has_what_others_lack(&self, server: usize) -> bool {
        let standing = |server: usize| {
            let epoch = self.servers[server].process.as_ref()?.peer()?.epochs().current;
            Some((epoch, self.end_of_log(server)))
        };
        (0..self.servers.len()).all(|other| other == server || standing(other) < standing(server))
    }

    /// Whether a quorum without this server has all its transactions. The others would copy its tree.
    fn can_contradict(&self, server: usize) -> bool {
        let lacks_some = |other: &usize| *other == server || self.end_of_log(*other) < self.end_of_log(server);
        self.is_enough_left(&(0..self.servers.len()).filter(lacks_some).collect())
    }

    fn end_of_log(&self, server: usize) -> Option<Zxid> {
        self.servers[server].process.as_ref().map(|process| process.ordering().log.last_zxid())
    }

    /// Ends a process for good.
    pub fn take_away(&mut self, server: usize) {
        self.lost.insert(server);
        self.kill(server);
    }

    /// Lets nobody connect to the learner ports of a server.
    fn block_learner_ports(&mut self, server: usize) {
        let quorum = PORTS[0] + 10 * self.moves_of(server);
        self.faults().filtered.extend([quorum, OBSERVER_MASTER_PORT].map(|port| (server, port)));
    }

    fn switch_off(&mut self, server: usize) {
        self.faults().down.insert(server);
        self.take_away(server);
        self.runtime.faults_changed();
    }

    /// Brings everything back, and waits until all servers serve.
    pub fn repair(&mut self) {
        self.clients.iter_mut().for_each(|client| client.keeps_members());
        self.lost.clear();
        self.doomed.clear();
        self.wrong_tree = None;
        self.faults().filtered.clear();
        self.faults().cuts.clear();
        self.faults().down.clear();
        self.runtime.faults_changed();
        for server in 0..self.servers.len() {
            self.servers[server].disk.set_full(self.now_us, false, false);
            self.strike(Fault::Start(server));
        }
        let until_us = self.now_us + crate::world::RECOVERY_MS * 1000;
        while self.checker.violation.is_none() && !self.members().keys().all(|server| self.servers[*server].serves()) {
            if self.now_us > until_us {
                self.complain_of_standstill();
            }
            self.run_for(100_000);
        }
    }
}

impl World {
    /// Whether the servers that are not missing are a quorum of the last committed configuration, and of one that is
    /// proposed. Servers that may have lost their data do not count.
    pub fn is_enough_left(&self, missing: &BTreeSet<usize>) -> bool {
        let hurt = self.hurt().filter(|_| self.options.damages() + self.options.wipes() > 0 && !self.calm);
        let is_trusted = |server: &usize| hurt != Some(*server) && self.servers[*server].disk.is_trusted();
        let left = (0..self.servers.len()).filter(|server| !missing.contains(server) && is_trusted(server));
        let left = left.map(|server| ServerId(server as i64 + 1)).collect();
        let mut peers = self.servers.iter().filter_map(|server| server.process.as_ref()?.peer());
        self.ensemble().contains_quorum(&left) && peers.all(|peer| peer.view().contains_quorum(&left))
    }
}
