//! The property `Undisturbed`: a short disturbance of a healthy ensemble closes no connection, and needs no snapshot. A
//! blackout of the whole network causes no election either.
//!
//! There is no promise for a client that waits for a reply of an observer. If the same server is elected again, the
//! observer cannot tell that from an epoch rollover, and closes the connection.
//!
//! It needs session timeouts of at least 4 s, a history in memory, and no other faults: see `runner.rs`.

use ringkeeper::runtime::simulated::Host;

use crate::faults::Fault;
use crate::world::{World, note};

/// Longer than the failure detector's timeout, and shorter than the margin of any lease.
const LASTING_US_MAX: usize = 1_500_000;
/// After this time, a disturbance has no more effects.
const AFTERMATH_US: u64 = 3_000_000;

impl World {
    /// Disturbs the ensemble as often as the option `hiccups` says, one time after the other.
    pub fn ride_out_hiccups(&mut self) {
        for _ in 0..self.options.hiccups() {
            let Some(leader) = self.leader().filter(|_| self.checker.violation.is_none()) else { return };
            let servers = self.servers.len();
            let any = self.chance.below(servers);
            let (victim, lasting_us) = (self.chance.pick(&[leader, any]), self.chance.below(LASTING_US_MAX) as u64);
            let links = (0..servers).flat_map(|from| (0..servers).map(move |to| (from, to)));
            let links = links.filter(|(from, to)| from != to);
            let cuts: Vec<(Host, Host)> = match self.chance.below(5) {
                0 => links.collect(),
                1 => links.filter(|(from, to)| [*from, *to].contains(&victim)).collect(),
                2 => links.filter(|(from, _)| *from == victim).collect(),
                3 => links.filter(|(_, to)| *to == victim).collect(),
                _ => Vec::new(),
            };
            let is_blackout = cuts.len() == servers * (servers - 1);
            note!(self, "a hiccup of {lasting_us} µs at server {}, with the cuts {cuts:?}", victim + 1);
            let (epoch, snapshots) = (self.checker.last_epoch(), self.counts.snapshots_sent);
            (self.in_hiccup, self.checker.disturbed_us) = (true, self.now_us);
            if cuts.is_empty() {
                self.suspend(victim);
            }
            self.faults().cuts.extend(cuts.iter().copied());
            self.runtime.faults_changed();
            self.run_for(lasting_us);
            self.strike(Fault::Heal(cuts));
            self.strike(Fault::Resume(victim));
            self.run_for(AFTERMATH_US);
            self.in_hiccup = false;
            let has_elected = self.checker.last_epoch() != epoch;
            self.counts.false_suspicions += u64::from(has_elected);
            if is_blackout && has_elected {
                self.checker.violated("Undisturbed", format!("a blackout of {lasting_us} µs causes an election"));
            }
            if self.counts.snapshots_sent > snapshots {
                self.checker.violated("Undisturbed", format!("a hiccup of {lasting_us} µs causes a SNAP"));
            }
        }
    }
}
