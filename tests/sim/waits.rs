//! Two properties of lock holders, while flushes hang for up to three session timeouts, and while slow flushes
//! saturate the throttle:
//!
//! * `KeptAlive`: a live client keeps its lock. It also keeps its connection, and its handshakes are answered, unless
//!   the leader is lost or the server sees no ping behind its rate-limited or throttled requests.
//! * `Released`: a dead client's lock is released within the bound of `docs/failover.md`.
//!
//! The option `waits` is the number of stalls. They need a healthy ensemble, so it also sets [`OPTIONS`].

mod holder;

use std::rc::Rc;
use std::sync::Arc;

use ringkeeper::runtime;
use ringkeeper::runtime::simulated::Host;
use ringkeeper_core::cnxn::{ClientRateLimit, FourLetter, Settings};
use ringkeeper_core::proto::client::Id;
use ringkeeper_core::tree::rate_limit::RateLimit;

use self::holder::{Death, Holder, Library, Load, Stage};
use crate::options::Options;
use crate::world::{World, note};

/// The options of a run with stalls, besides the absence of other faults. No stall lasts for `syncLimit`.
pub const OPTIONS: [(&str, u64); 11] = [
    ("blow", crate::final_fault::NONE),
    ("mishap", 0),
    ("seconds", 1),
    ("clients", 2),
    ("think_ms", 200),
    ("tick_ms", 500),
    ("sync_limit", 44),
    ("delay_us", 300),
    ("flush_us", 500),
    ("history", 1_000_000),
    ("snap_count", 100_000),
];

/// The lock holders of each stall.
const HOLDERS: usize = 10;
const HOST: Host = 200;
/// Clients on this host share a rate limit.
const LIMITED_HOST: Host = 201;
const WRITES_PER_SECOND: u32 = 5;
/// The time for the backlog of a stall, for touches to reach the leader, and until the end of its tick.
const SLACK_MS: u64 = 1500;
const SLOW_FLUSH_MS: u64 = 400;
const POLL_INTERVAL_MS: u64 = 100;

/// Adds the limits that let connections wait.
pub fn limit(settings: &mut Settings, options: &Options) {
    let identity = Id::new("ip", format!("10.0.0.{}", LIMITED_HOST + 1));
    settings.client_rates.push(ClientRateLimit { identity, rate: Arc::new(RateLimit::new(WRITES_PER_SECOND)) });
    settings.four_letter_words.push(FourLetter::Dirs);
    if has_throttle(options) {
        settings.throttle.requests_max = 20;
    } else if options.seed % 4 == 1 {
        settings.outstanding_max = 20;
    } else if has_little_memory(options) {
        settings.deferred_bytes_max = 64 << 10;
    }
}

fn has_throttle(options: &Options) -> bool {
    options.seed % 4 == 2
}

fn has_little_memory(options: &Options) -> bool {
    options.seed % 4 == 3
}

impl World {
    /// Lets flushes hang as often as the option `waits` says, each time with new lock holders.
    pub fn keep_clients_waiting(&mut self) {
        let loads: &[Load] =
            if has_little_memory(&self.options) { &Load::WITH_LITTLE_MEMORY } else { &Load::IN_STALLS };
        for stall in 0..self.options.waits() {
            let timeout_ms = self.chance.pick(&[4000, 6000]);
            let holders = (0..HOLDERS).map(|number| {
                let library = self.chance.pick(&Library::ALL);
                let load = self.chance.pick(loads);
                self.start_holder(format!("/lock-{stall}-{number}"), library, load, timeout_ms)
            });
            let holders: Vec<Rc<Holder>> = holders.collect();
            self.run_for(3_000_000);
            self.stall(&holders, timeout_ms);
            holders.iter().for_each(|holder| holder.stage.set(Stage::Dead(Death::Exits)));
        }
        if self.options.waits() > 0 && has_throttle(&self.options) && self.checker.violation.is_none() {
            self.saturate_throttle();
        }
    }

    /// Records why the connections of a server wait.
    pub fn watch_waits(&mut self, server: usize) {
        let Some(process) = self.servers[server].process.as_ref().filter(|_| self.options.waits() > 0) else { return };
        for shard in &process.drivers.client_shards {
            let cnxns = shard.cnxns().borrow();
            let waits = cnxns.infos_from(0, usize::MAX).0.filter_map(|info| info.wait);
            waits.for_each(|wait| self.counts.waits[wait as usize] += 1);
        }
    }

    fn start_holder(&mut self, lock: String, library: Library, load: Load, timeout_ms: u64) -> Rc<Holder> {
        let holder = Rc::new(Holder::new(lock, library, load, timeout_ms));
        let process = self.runtime.start(if load.is_limited() { LIMITED_HOST } else { HOST });
        let runs = Rc::clone(&holder).run(self.servers.len(), self.chance.below(u64::from(u32::MAX)));
        self.runtime.run_as(process, || drop(runtime::spawn(runs)));
        holder
    }

    fn stall(&mut self, holders: &[Rc<Holder>], timeout_ms: u64) {
        let Some(leader) = self.leader().filter(|_| self.checker.violation.is_none()) else { return };
        let (live, dead) = holders.split_at(HOLDERS * 3 / 5);
        let stall_ms = timeout_ms * self.chance.pick(&[0, 1, 2, 3, 3]);
        let only = self.chance.chance(20).then(|| self.chance.below(self.servers.len()));
        let loses_leader = self.options.voters() > 2 && self.chance.chance(25);
        note!(self, "flushes hang for {stall_ms} ms, only at {only:?}; the leader is lost: {loses_leader}");
        let mut end_us = self.now_us + 1000 * stall_ms;
        for host in self.servers.iter().filter(|host| only.is_none_or(|only| only == host.index)) {
            host.disk.drive.conditions().hangs_until_us = end_us;
        }
        holders.iter().for_each(|holder| holder.stage.set(Stage::Busy));
        let busy_ms = 500 + self.chance.below(timeout_ms);
        self.run_for(1000 * busy_ms);
        dead.iter().for_each(|holder| holder.stage.set(Stage::Dead(self.chance.pick(&Death::ALL))));
        let mut died_us = self.now_us;
        if loses_leader {
            self.checker.disturbed_us = self.now_us;
            self.kill(leader);
            self.repair();
            // The next leader gives each session its full timeout.
            (died_us, end_us) = (self.now_us, end_us.max(self.now_us));
        }
        self.run_for(end_us.saturating_sub(self.now_us));
        live.iter().for_each(|holder| holder.stage.set(Stage::Idle));
        for _ in 0..(2 * timeout_ms + SLACK_MS) / POLL_INTERVAL_MS {
            self.run_for(1000 * POLL_INTERVAL_MS);
            dead.iter().for_each(|holder| self.check_released(holder, died_us, end_us));
        }
        self.check_kept_alive(live, loses_leader);
    }

    /// Each holder has a backlog that outlasts its timeout, and one of them freezes.
    fn saturate_throttle(&mut self) {
        let timeout_ms = 6000;
        let live = Library::ALL.map(|it| self.start_holder(format!("/lock-{it:?}"), it, Load::Burst, timeout_ms));
        let frozen = self.start_holder("/lock-frozen".to_owned(), Library::Java, Load::Burst, timeout_ms);
        self.run_for(3_000_000);
        note!(self, "each flush takes {SLOW_FLUSH_MS} ms");
        live.iter().chain([&frozen]).for_each(|holder| holder.stage.set(Stage::Busy));
        self.run_slow_flush();
        frozen.stage.set(Stage::Dead(Death::Freezes));
        let died_us = self.now_us;
        for _ in 0..3 * timeout_ms / SLOW_FLUSH_MS {
            self.run_slow_flush();
            self.check_released(&frozen, died_us, died_us + 2 * 1000 * SLOW_FLUSH_MS);
        }
        self.check_kept_alive(&live, false);
        live.iter().chain([&frozen]).for_each(|holder| holder.stage.set(Stage::Dead(Death::Exits)));
    }

    fn run_slow_flush(&mut self) {
        for host in &self.servers {
            host.disk.drive.conditions().hangs_until_us = self.now_us + 1000 * SLOW_FLUSH_MS;
        }
        self.run_for(1000 * SLOW_FLUSH_MS);
    }

    fn check_kept_alive(&mut self, live: &[Rc<Holder>], loses_leader: bool) {
        for holder in live {
            if self.checker.model.now(&holder.lock).is_none() {
                self.checker.violated("KeptAlive", format!("{holder} loses its lock"));
            } else if let Some(complaint) = holder.complaint.get().filter(|_| !loses_leader) {
                self.checker.violated("KeptAlive", format!("{holder} {complaint}"));
            }
        }
    }

    /// `end_us` is the end of the stall.
    fn check_released(&mut self, holder: &Holder, died_us: u64, end_us: u64) {
        let timeout_us = 1000 * holder.timeout_ms;
        let due_us = match holder.load {
            // It waits for nothing, so this is Apache's bound.
            Load::None => end_us.max(died_us + timeout_us),
            Load::Burst | Load::LimitedFlood => end_us.max(died_us) + timeout_us * 7 / 4,
            Load::Trickle | Load::LongTrickle | Load::Flood | Load::Reads | Load::LimitedBurst => {
                end_us.max(died_us) + timeout_us
            }
        };
        if self.now_us > due_us + 1000 * SLACK_MS && self.checker.model.now(&holder.lock).is_some() {
            let dead_ms = (self.now_us - died_us) / 1000;
            self.checker.violated("Released", format!("{holder} still has its lock after {dead_ms} ms"));
        }
    }
}
