//! The options of a run. All follow from the seed, and each can be set by name, so that a failure can be repeated with
//! fewer faults.

use std::fmt;

use ringkeeper_core::zab::history::Limits;
use ringkeeper_testkit::Random;

use crate::{final_fault, jobs, mishaps, rolling_restart, waits};

/// For each kind of fault, an option contains the number of times that it happens.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Options {
    pub seed: u64,
    values: [u64; NAMES.len()],
}

macro_rules! options {
    ($($name:ident: $doc:literal,)*) => {
        const NAMES: &[&str] = &[$(stringify!($name)),*];
        // Only the names of faults matter here.
        #[allow(non_camel_case_types, dead_code)]
        enum At { $($name),* }
        #[allow(dead_code)]
        impl Options {
            $(#[doc = $doc] pub fn $name(&self) -> u64 { self.values[At::$name as usize] })*
        }
    };
}

options! {
    voters: "Participants.",
    observers: "Observers.",
    masters: "Whether followers serve the observers (`observerMasterPort`).",
    clients: "Clients.",
    seconds: "Simulated seconds with faults.",
    tick_ms: "`tickTime`.",
    sync_limit: "`syncLimit`.",
    shards: "Client shards of each server; the first is on the ordering shard's core.",
    broadcast: "Whether the broadcast shard is apart from the ordering shard.",
    flushes: "`ringkeeper.flushesInFlight`.",
    snap_count: "`snapCount`.",
    delay_us: "Average time of a packet.",
    flush_us: "Average time of a flush.",
    drift_ppm: "Greatest error of a server's clock rate.",
    think_ms: "Average pause between two requests of a client.",
    depth: "Simultaneous requests of a client.",
    history: "Committed transactions in memory. Learners that lack more get a snapshot.",
    stored_percent: "`snapshotSizeFactor`, in hundredths.",
    kills: "Killed processes. Their kernel and its page cache survive.",
    powers: "Hosts that lose power, with all unflushed writes.",
    groups: "Times that the network splits into two groups.",
    oneways: "Times that packets between two servers are lost in one direction.",
    slow_links: "Times that packets between two servers are slow.",
    slow_disks: "Times that the flushes of one server are slow.",
    eio: "Flushes that fail.",
    pauses: "Processes that are suspended for a while.",
    jumps: "Times that a server's wall clock jumps.",
    blackouts: "Times that all servers lose power at once.",
    storms: "Times that all clients lose their connections at once.",
    isolations: "Times that the leader loses all other servers, but not its clients.",
    ambushes: "Losses of power at critical moments: see `faults::Moment`.",
    last_stands: "Times that the leader is alone with all clients until all servers lose power.",
    stalls: "Percentage of flushes that are very slow.",
    stops: "Processes that are asked to stop.",
    full: "Times that a server's disk is full.",
    purge: "Snapshots that are kept when older ones are purged (`autopurge.snapRetainCount`), or 0 for all.",
    slow_stands: "Percentage of last stands after which the other servers' disks are slow.",
    reconfigs: "Times that a client asks for another configuration of the ensemble.",
    moves: "Percentage of such changes that move a server to other ports, always the same one.",
    hierarchy: "Groups of participants (`group.N`), or 0 for none.",
    damages: "Times that a server's files are damaged while it is down, always the same server's.",
    epoch_damages: "Times that an epoch file is damaged while its server is down.",
    epoch: "Transactions per epoch, or 0 for the greatest number.",
    converts: "Percentage of starts with a log that was converted to Apache's format.",
    echoes: "Percentage of new election connections that begin with an old notification, like Apache's.",
    alone: "Whether there is only a standalone server.",
    torn: "Percentage of losses of power after which any unflushed sectors remain, not only the first ones.",
    logins: "Whether clients log in by SASL.",
    hand_overs: "Times that the leader's disk is slow until it has saved the epoch after a full one, and all servers lose power.",
    turns: "Percentage of starts at which Apache's log has the newest transactions, as if its server had continued.",
    losses: "Servers that are lost for good, at random or critical moments, while the others are a quorum.",
    wipes: "Times that a server returns with an empty disk, always the same one.",
    strangers: "Participants that behave like Apache's towards their leader and their followers.",
    readers: "Percentage of connections over which clients only read before the faults end.",
    hasty: "Percentage of closed sessions whose clients still ask for an ephemeral znode at once.",
    taken: "Times that a server moves twice while another program uses its next election ports.",
    restarts: "Percentage of these times at which all servers restart.",
    busy_ports: "Times that all servers restart while other programs use their learner ports for a moment.",
    proxied: "Whether one server is behind a proxy, which accepts the connections that the server refuses.",
    leavers: "Requests in a thousand at which a client moves instead, and a write on its old connection is delayed.",
    detector: "Whether the failure detector is enabled. Servers that behave like Apache's never have it.",
    watchers: "Clients with a persistent watch on the whole tree. No seed has any.",
    rate: "`ringkeeper.writesPerSecond.*` for all clients of a server together, or 0 for no limit, as with every seed.",
    pings: "Percentage of requests that a ping follows at once. No seed has any.",
    hiccups: "Short disturbances after the other faults: see `hiccups.rs`. No seed has any.",
    waits: "Times that flushes hang under lock holders, instead of all other faults: see `waits.rs`. No seed has any.",
    jobs: "Faults that meet a suspended job, instead of all other faults: see `jobs.rs`. No seed has any.",
    turn: "Units of work in a turn, so that small jobs are done in steps too. 0 stands for the usual number.",
    quotas: "Percentage of requests that set up or remove a quota: see `quotas.rs`.",
    log_dir: "Whether the log has a `dataLogDir`, on another file system.",
    mishap: "A mishap to one server after all other faults: see `mishaps::MISHAPS`. 0 stands for none.",
    rolling_restart: "A rolling restart at the end, with the same voters (1) or with fewer (2): see `rolling_restart.rs`.",
    blow: "The last fault, during which the others must have a leader: see `final_fault::FINAL_FAULTS`. 8 stands for none.",
}

/// Options that need a healthy ensemble, and so remove all other faults.
pub const SCENARIOS: [&str; 2] = ["waits", "jobs"];

/// How long an epoch must last at least with servers that behave like Apache's.
const APACHE_EPOCH_MIN_MS: u64 = 1_000;

/// Options that are reduced for a failing run, with their least useful value.
pub const SHRINKABLE: &[(&str, u64)] = &[
    ("rolling_restart", 0),
    ("pings", 0),
    ("rate", 0),
    ("log_dir", 0),
    ("quotas", 0),
    ("turn", 0),
    ("watchers", 0),
    ("readers", 0),
    ("hasty", 0),
    ("leavers", 0),
    ("losses", 0),
    ("wipes", 0),
    ("strangers", 0),
    ("turns", 0),
    ("hand_overs", 0),
    ("logins", 0),
    ("echoes", 0),
    ("torn", 0),
    ("epoch", 0),
    ("converts", 0),
    ("damages", 0),
    ("epoch_damages", 0),
    ("restarts", 0),
    ("taken", 0),
    ("busy_ports", 0),
    ("proxied", 0),
    ("detector", 0),
    ("moves", 0),
    ("reconfigs", 0),
    ("hierarchy", 0),
    ("stops", 0),
    ("full", 0),
    ("purge", 0),
    ("slow_stands", 0),
    ("last_stands", 0),
    ("ambushes", 0),
    ("isolations", 0),
    ("stalls", 0),
    ("blackouts", 0),
    ("storms", 0),
    ("jumps", 0),
    ("pauses", 0),
    ("eio", 0),
    ("slow_disks", 0),
    ("slow_links", 0),
    ("oneways", 0),
    ("groups", 0),
    ("powers", 0),
    ("kills", 0),
    ("clients", 1),
    ("masters", 0),
    ("observers", 0),
    ("voters", 1),
    ("alone", 0),
    ("shards", 1),
    ("broadcast", 0),
    ("drift_ppm", 0),
    ("flushes", 1),
    ("depth", 1),
    ("seconds", 1),
];

impl Options {
    /// The options for a seed.
    pub fn of(seed: u64) -> Options {
        let (mut options, mut r) = Options::draw(seed);
        if seed % 4 == 3 {
            options.concentrate(&mut r);
        }
        options
    }

    fn draw(seed: u64) -> (Options, Random) {
        let mut r = Random::new(seed ^ 0x6f70_7469_6f6e_7321);
        let mut options = Options { seed, values: [0; NAMES.len()] };
        let mut set = |name, value| options.set(name, value).expect("it is one of the names");
        set("voters", r.weighted(&[(2, 1), (3, 2), (14, 3), (3, 4), (6, 5), (1, 7)]));
        set("observers", r.weighted(&[(6, 0), (2, 1), (1, 2)]));
        set("clients", 1 + r.below(6) as u64);
        set("seconds", 10 + r.below(40) as u64);
        set("tick_ms", r.pick(&[200, 500, 1000]));
        set("sync_limit", 5);
        set("shards", r.weighted(&[(2, 1), (1, 2), (1, 3)]));
        set("flushes", r.pick(&[1, 2, 4]));
        set("snap_count", r.pick(&[20, 60, 200, 100_000]));
        set("delay_us", r.pick(&[50, 300, 2_000, 10_000]));
        set("flush_us", r.pick(&[50, 500, 3_000, 12_000]));
        set("drift_ppm", r.pick(&[0, 100, 5_000]));
        set("think_ms", r.pick(&[5, 20, 50, 200]));
        set("depth", r.pick(&[1, 1, 3, 10]));
        if options.think_ms() < 10 {
            // More faults in less time.
            options.set("seconds", options.seconds().min(12)).expect("it is one of the names");
        }
        let mut set = |name, value| options.set(name, value).expect("it is one of the names");
        // A kind of fault may be missing completely, so that some runs have only one kind.
        for (name, most) in [
            ("kills", 8),
            ("powers", 8),
            ("groups", 5),
            ("oneways", 4),
            ("slow_links", 3),
            ("slow_disks", 3),
            ("eio", 3),
            ("pauses", 4),
            ("jumps", 3),
            ("storms", 3),
            ("blackouts", 3),
        ] {
            let count = if r.chance(45) { 1 + r.below(most) as u64 } else { 0 };
            set(name, count);
        }
        // With separate random numbers, so that older options do not change for a seed.
        let masters = Random::new(seed ^ 0x6d61_7374_6572_733f).below(2) as u64;
        options.set("masters", masters.min(options.observers())).expect("it is one of the names");
        let mut set = |name, value| options.set(name, value).expect("it is one of the names");
        // New options come last, so that older ones do not change for a seed.
        set("history", r.pick(&[3, 20, 100, 1_000_000]));
        for (name, most) in [("isolations", 5), ("ambushes", 8), ("last_stands", 4)] {
            let count = if r.chance(45) { 1 + r.below(most) as u64 } else { 0 };
            set(name, count);
        }
        set("stalls", r.pick(&[0, 0, 2, 10]));
        // With separate random numbers, so that older options do not change for a seed.
        for (name, most, salt) in [
            ("stops", 6, b"stops..."),
            ("full", 3, b"full...."),
            ("damages", 5, b"damages."),
            ("epoch_damages", 4, b"epochs.."),
        ] {
            let mut r = Random::new(seed ^ u64::from_le_bytes(*salt));
            let count = if r.chance(35) { 1 + r.below(most) as u64 } else { 0 };
            set(name, count);
        }
        let mut r_reconfigs = Random::new(seed ^ 0x7265_636f_6e66_6967);
        if r_reconfigs.chance(25) && options.voters() > 2 {
            // The remaining servers need all their files.
            options.set("damages", 0).expect("it is one of the names");
            options.set("reconfigs", 1 + r_reconfigs.below(8) as u64).expect("it is one of the names");
        }
        // A configuration with groups can only be replaced as a whole.
        let hierarchy = Random::new(seed ^ 0x6772_6f75_7073_2e2e).pick(&[0, 0, 0, 0, 2, 3]);
        let in_groups = options.voters() > 2 && options.reconfigs() == 0;
        let mut set = |name, value| options.set(name, value).expect("it is one of the names");
        set("broadcast", Random::new(seed ^ u64::from_le_bytes(*b"broadcst")).pick(&[0, 1]));
        set("moves", Random::new(seed ^ 0x6d6f_7665_732e_2e2e).pick(&[0, 30, 60]));
        set("hierarchy", if in_groups { hierarchy } else { 0 });
        set("purge", Random::new(seed ^ 0x7075_7267_6573_2e2e).pick(&[0, 3, 3]));
        set("converts", Random::new(seed ^ 0x636f_6e76_6572_7473).pick(&[0, 0, 0, 30]));
        set("slow_stands", Random::new(seed ^ 0x736c_6f77_7374_616e).pick(&[0, 50, 100]));
        set("epoch", Random::new(seed ^ 0x6570_6f63_682e_2e2e).pick(&[0, 0, 0, 0, 7, 40, 200]));
        set("echoes", Random::new(seed ^ 0x6563_686f_6573_2e2e).pick(&[0, 0, 30, 100]));
        set("torn", Random::new(seed ^ 0x746f_726e_2e2e_2e2e).pick(&[0, 50, 100]));
        let mut r_alone = Random::new(seed ^ 0x616c_6f6e_652e_2e2e);
        if r_alone.chance(10) {
            ["observers", "masters", "reconfigs", "hierarchy"].into_iter().for_each(|name| set(name, 0));
            set("alone", 1);
            set("voters", 1);
            set("full", 1 + r_alone.below(6) as u64);
        }
        set("stored_percent", Random::new(seed ^ 0x7374_6f72_6564_2e2e).pick(&[0, 0, 33, 100]));
        let logs_in = Random::new(seed ^ u64::from_le_bytes(*b"auth....")).chance(8);
        set("logins", u64::from(logs_in));
        let mut r_hand_overs = Random::new(seed ^ u64::from_le_bytes(*b"handover"));
        if r_hand_overs.chance(15) && options.voters() > 2 {
            let mut set = |name, value| options.set(name, value).expect("it is one of the names");
            set("hand_overs", 1 + r_hand_overs.below(4) as u64);
            // The fault needs full epochs.
            set("epoch", r_hand_overs.pick(&[7, 20, 40]));
        }
        let turns = Random::new(seed ^ u64::from_le_bytes(*b"turns...")).pick(&[0, 0, 0, 30]);
        options.set("turns", turns).expect("it is one of the names");
        let mut r_habits = Random::new(seed ^ u64::from_le_bytes(*b"habits.."));
        options.set("readers", r_habits.pick(&[0, 0, 50])).expect("it is one of the names");
        options.set("hasty", r_habits.pick(&[0, 50])).expect("it is one of the names");
        let leavers = Random::new(seed ^ u64::from_le_bytes(*b"leavers.")).pick(&[0, 0, 20]);
        options.set("leavers", leavers).expect("it is one of the names");
        if options.reconfigs() > 0 && options.moves() > 0 {
            let taken = Random::new(seed ^ u64::from_le_bytes(*b"taken...")).below(4) as u64;
            options.set("taken", taken).expect("it is one of the names");
        }
        let has_busy_ports = Random::new(seed ^ u64::from_le_bytes(*b"busyport")).chance(10);
        options.set("busy_ports", u64::from(has_busy_ports && !options.is_alone())).expect("it is one of the names");
        let mut r_turn = Random::new(seed ^ u64::from_le_bytes(*b"turn...."));
        options.set("turn", r_turn.pick(&[0, 0, 0, 1, 3, 20])).expect("it is one of the names");
        options.set("quotas", r_turn.pick(&[0, 0, 0, 10])).expect("it is one of the names");
        let proxied = Random::new(seed ^ u64::from_le_bytes(*b"proxied.")).chance(15);
        options.set("proxied", u64::from(proxied)).expect("it is one of the names");
        let detector = Random::new(seed ^ u64::from_le_bytes(*b"detector")).chance(70);
        options.set("detector", u64::from(detector)).expect("it is one of the names");
        let mut r_last = Random::new(seed ^ u64::from_le_bytes(*b"lastblow"));
        let mut blow = r_last.below(9) as u64;
        if options.reconfigs() > 0 && r_habits.chance(50) {
            // Only these ensembles can change their members during it.
            blow = if options.observers() > 0 && r_habits.chance(50) {
                final_fault::PROMOTES
            } else {
                final_fault::SHRINKS
            };
        }
        // Few seeds have what this fault needs.
        if options.reconfigs() > 0 && Random::new(seed ^ u64::from_le_bytes(*b"promotes")).chance(25) {
            let observers = options.observers().max(1);
            options.set("observers", observers).expect("it is one of the names");
            blow = final_fault::PROMOTES;
        }
        if blow == final_fault::NONE && Random::new(seed ^ u64::from_le_bytes(*b"suspends")).chance(70) {
            blow = final_fault::SUSPENDED;
        }
        options.set("blow", blow).expect("it is one of the names");
        // An observer falls behind if each epoch ends before it has saved it. Real epochs have 4 billion transactions.
        let epoch_min = 2 * options.flush_us() * options.clients() / (1000 * options.think_ms());
        if options.epoch() > 0 {
            options.set("epoch", options.epoch().max(epoch_min)).expect("it is one of the names");
        }
        // With Apache's servers, each full epoch ends in an election. In a short epoch, not all servers serve before
        // the next one.
        let epoch_ms = options.epoch() * options.think_ms() / options.clients();
        let is_short = options.epoch() > 0 && (options.epoch() < 200 || epoch_ms < APACHE_EPOCH_MIN_MS);
        let strangers = if is_short { 0 } else { r_last.pick(&[0, 0, 0, 1, 2]) };
        options.set("strangers", strangers).expect("it is one of the names");
        if r_last.chance(15) && options.voters() > 2 {
            options.set("losses", 1).expect("it is one of the names");
        }
        if r_last.chance(15) && options.voters() > 2 && options.reconfigs() == 0 {
            options.set("wipes", 1 + r_last.below(2) as u64).expect("it is one of the names");
            // The used session ids are lost too, so the clock must not go back.
            options.set("jumps", 0).expect("it is one of the names");
        }
        if options.taken() > 0 {
            options.set("moves", 100).expect("it is one of the names");
            options.set("taken", 4).expect("it is one of the names");
            let restarts = Random::new(seed ^ u64::from_le_bytes(*b"restarts")).pick(&[0, 50]);
            options.set("restarts", restarts).expect("it is one of the names");
            if Random::new(seed ^ u64::from_le_bytes(*b"moves...")).chance(50) {
                options.leave_moves_alone();
            }
        }
        let mishap = Random::new(seed ^ u64::from_le_bytes(*b"mishaps.")).below(2 * mishaps::MISHAPS.len());
        options.set("mishap", mishaps::MISHAPS.len().saturating_sub(mishap) as u64).expect("it is one of the names");
        options.set("log_dir", seed % 2).expect("it is one of the names");
        let kinds = [0, rolling_restart::SAME_VOTERS, rolling_restart::FEWER_VOTERS, rolling_restart::FEWER_VOTERS];
        let kind = Random::new(seed ^ u64::from_le_bytes(*b"rolling.")).pick(&kinds);
        options.set("rolling_restart", kind).expect("it is one of the names");
        (options, r)
    }

    /// Removes the faults that would often prevent that a server moves twice.
    fn leave_moves_alone(&mut self) {
        let mut set = |name, value| self.set(name, value).expect("it is one of the names");
        for name in ["kills", "powers", "groups", "oneways", "eio", "pauses", "storms", "blackouts"] {
            set(name, 0);
        }
        for name in ["isolations", "ambushes", "last_stands", "stops", "hand_overs", "strangers", "losses"] {
            set(name, 0);
        }
        set("seconds", 40);
    }

    /// The same options without faults that wait for critical moments, because they may prevent others.
    pub fn unhurried(seed: u64) -> Options {
        let (mut options, _) = Options::draw(seed);
        options.set("history", 1_000_000).expect("it is one of the names");
        for name in [
            "isolations",
            "ambushes",
            "last_stands",
            "stalls",
            "stops",
            "full",
            "purge",
            "damages",
            "epoch_damages",
            "reconfigs",
            "taken",
            "busy_ports",
            "proxied",
            "hierarchy",
            "converts",
            "epoch",
            "echoes",
            "torn",
            "hand_overs",
            "turns",
            "losses",
            "wipes",
            "strangers",
        ] {
            options.set(name, 0).expect("it is one of the names");
        }
        options
    }

    /// One run in four has only faults at critical moments. Their effects are rare, and other faults would disturb
    /// them.
    fn concentrate(&mut self, r: &mut Random) {
        let seed = self.seed;
        let mut set = |name, value| self.set(name, value).expect("it is one of the names");
        for name in
            ["kills", "powers", "groups", "oneways", "slow_links", "slow_disks", "eio", "pauses", "jumps", "storms"]
        {
            set(name, 0);
        }
        for name in [
            "blackouts",
            "stops",
            "full",
            "damages",
            "epoch_damages",
            "reconfigs",
            "taken",
            "hierarchy",
            "losses",
            "wipes",
        ] {
            set(name, 0);
        }
        set("voters", r.weighted(&[(3, 3), (1, 5)]));
        set("clients", 2 + r.below(3) as u64);
        set("tick_ms", r.pick(&[200, 500]));
        set("snap_count", r.pick(&[20, 60]));
        set("seconds", 20 + r.below(20) as u64);
        set("isolations", r.below(7) as u64);
        set("ambushes", 1 + r.below(8) as u64);
        set("last_stands", r.below(7) as u64);
        set("stalls", r.pick(&[0, 10, 30]));
        // A start soon afterwards finds errors in a log that was converted and must be truncated.
        set("converts", Random::new(seed ^ u64::from_le_bytes(*b"converts")).pick(&[0, 60]));
    }

    /// Sets an option by its name.
    pub fn set(&mut self, name: &str, value: u64) -> Result<(), String> {
        if name == "seed" {
            *self = Options::of(value);
            return Ok(());
        }
        if SCENARIOS.contains(&name) && value > 0 && self.get(name) == 0 {
            let own = if name == "waits" { &waits::OPTIONS[..] } else { &jobs::options(self.seed) };
            let shape = ["alone", "observers", "masters", "broadcast", "detector", "logins"];
            let faults = SHRINKABLE.iter().filter(|(name, least)| *least == 0 && !shape.contains(name));
            faults.chain(own).try_for_each(|(name, value)| self.set(name, *value))?;
        }
        let at = NAMES.iter().position(|known| *known == name);
        self.values[at.ok_or_else(|| format!("{name} is no option: {}", NAMES.join(", ")))?] = value;
        Ok(())
    }

    pub fn get(&self, name: &str) -> u64 {
        NAMES.iter().position(|known| *known == name).map_or(0, |at| self.values[at])
    }

    /// Reads `seed=7 voters=3 kills=0`, as a failure prints it. The seed comes first, and decides all other options.
    pub fn parse(text: &str) -> Result<Options, String> {
        let mut options = Options::of(0);
        for word in text.split_whitespace() {
            let (name, value) = word.split_once('=').ok_or_else(|| format!("{word} is no name=number"))?;
            options.set(name, value.parse().map_err(|_| format!("{word}: no number"))?)?;
        }
        if options.servers() == 0 || options.voters() == 0 || options.voters() > 9 {
            return Err(format!("{} voters are no ensemble", options.voters()));
        }
        Ok(options)
    }

    pub fn history_limits(&self) -> Limits {
        Limits { count_min: self.history() as usize, bytes_max: 0 }
    }

    /// Whether there is only a standalone server.
    pub fn is_alone(&self) -> bool {
        self.alone() > 0 && self.servers() == 1
    }

    pub fn servers(&self) -> usize {
        (self.voters() + self.observers()) as usize
    }
}

/// The seed, and options that differ from its own.
impl fmt::Display for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed={}", self.seed)?;
        let mut usual = Options::of(self.seed);
        for name in SCENARIOS.into_iter().filter(|name| self.get(name) > 0) {
            // It changes other options, so it comes first.
            usual.set(name, self.get(name)).expect("it is one of the names");
            write!(f, " {name}={}", self.get(name))?;
        }
        for (at, name) in NAMES.iter().enumerate().filter(|(at, _)| self.values[*at] != usual.values[*at]) {
            write!(f, " {name}={}", self.values[at])?;
        }
        Ok(())
    }
}
