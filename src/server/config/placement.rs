//! Assigns shards to cores: a pure function from the cores of a process to a plan.
//!
//! A shard is a thread on one core, with one or more roles. *Ordering* owns the tree and the log, and *clients* owns
//! client connections. A member of an ensemble has two more: *broadcast* owns the links to its learners, and *election*
//! the votes and heartbeats. The rules:
//!
//! * One core: one shard with all roles but the election, which always has its own thread.
//! * Two cores: the same, on the last one; the servers of an ensemble alternate by their ids. With few clients, a
//!   second shard makes writes slower. `ringkeeper.clientShards=2` and named cores use both.
//! * A shard that is alone may run on any core while it is busy, unless the operator has named its core.
//! * More cores: the same on the first core, clients on the others, with at most [`CLIENT_SHARDS_MAX`] client shards.
//!   The first few connections go to the first core, where a write needs no cross-core message, and all further ones to
//!   the others. A shard without work sleeps.
//! * The broadcast, and then the election, get a core that no client shard has. By default, the client shards leave one
//!   from `BROADCAST_CORES_MIN` cores on, and two from `ELECTION_CORES_MIN`. If only the cores of single roles are
//!   named, no others are taken.
//! * These cores are of one NUMA node, because all shards read the tree. Physical cores come before SMT siblings, and
//!   the sibling of the first core comes last.
//! * Several shards are not pinned if other programs are likely to share their cores, unless the operator has named
//!   them. A pinned shard could not leave a neighbour's busy core.
//! * With more client shards than cores, every role gets an unpinned thread. That is slower, but it runs the plan of a
//!   large machine on a small one.
//!
//! The first core differs from server to server, so that several servers on one machine do not all order their writes
//! on the same core. A CPU quota, as containers have it, counts as that many cores: with more threads, all of them
//! would be throttled for the rest of each period once the quota is used up.
//!
//! ```text
//! placement: core 0: ordering+clients; core 1: clients; core 2: clients; core 3: clients
//! placement: core 1 (0-1 while busy): ordering+broadcast+clients; any core: election
//! placement: core 0: ordering; core 1: clients; core 2: broadcast; core 3: election
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Greatest number of client shards. With more, the ordering shard is the bottleneck.
pub const CLIENT_SHARDS_MAX: usize = 16;
/// With fewer cores, a client shard serves more requests than a broadcast shard would gain.
const BROADCAST_CORES_MIN: usize = 6;
/// With fewer cores, the election shard, which is mostly idle, takes none from the clients.
const ELECTION_CORES_MIN: usize = 8;
/// Greatest core number in a list, and in the kernel's masks.
const CORE_MAX: usize = 8191;
/// A server spans NUMA nodes if none has this many of its cores.
const NODE_CORES_MIN: usize = 4;

/// A core by the kernel's number. Numbers above `CORE_MAX` identify shards that have no core of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CoreId(pub usize);

impl CoreId {
    /// The kernel's number, unless the shard runs on any core.
    pub fn number(self) -> Option<usize> {
        (self.0 <= CORE_MAX).then_some(self.0)
    }
}

impl fmt::Display for CoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The cores that a process may use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cores {
    /// Ascending, without duplicates.
    pub allowed: Vec<CoreId>,
    /// The CPU quota in cores: 1 to all of them.
    pub quota: usize,
    /// A number that differs between machines, and between containers.
    pub host: usize,
    /// The location of the allowed cores. Empty if it is unknown.
    pub topology: BTreeMap<CoreId, CoreLocation>,
    /// Whether the process is in a container without cores of its own.
    pub is_in_shared_pool: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CoreLocation {
    /// The NUMA node.
    pub node: usize,
    /// The first of the SMT siblings on its physical core.
    pub physical: CoreId,
}

impl Cores {
    /// A sentence for the log, if there is a quota.
    pub fn quota_notice(&self) -> Option<String> {
        let cores = self.allowed.len();
        (self.quota < cores)
            .then(|| format!("A CPU quota lets this process use {} of {cores} cores at a time", self.quota))
    }

    fn location(&self, core: CoreId) -> CoreLocation {
        self.topology.get(&core).copied().unwrap_or(CoreLocation { node: 0, physical: core })
    }

    /// Number of allowed cores in the NUMA node of this one.
    fn node_size(&self, core: CoreId) -> usize {
        self.allowed.iter().filter(|other| self.location(**other).node == self.location(core).node).count()
    }
}

/// The operator's settings; `None` leaves the choice to the rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Overrides {
    /// `ringkeeper.cores`: use only these of the allowed cores. Ascending, not empty, without duplicates.
    pub cores: Option<Vec<CoreId>>,
    /// `ringkeeper.clientShards`: number of shards that own client connections.
    pub client_shards: Option<u32>,
    /// `ringkeeper.broadcastCore`
    pub ordering: Option<CoreId>,
    /// `ringkeeper.clientCores`: ascending, not empty, without duplicates.
    pub clients: Option<Vec<CoreId>>,
    /// The id of a member of an ensemble, so that several servers on one machine use different cores; 0 for others.
    pub turn: usize,
    /// The client port, which distinguishes standalone servers.
    pub port: usize,
    /// Whether the server is a member of an ensemble.
    pub is_member: bool,
}

/// Roles of one shard; at least one is set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Roles {
    /// Owns the tree and the log.
    pub ordering: bool,
    /// Owns the links to learners.
    pub broadcast: bool,
    /// Owns the votes and the heartbeats.
    pub election: bool,
    /// Owns client connections.
    pub clients: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardPlan {
    /// No other shard has the same core.
    pub core: CoreId,
    pub roles: Roles,
}

/// A complete plan: every role has a thread, and every shard has a role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// Core of the shard that orders writes.
    pub ordering: CoreId,
    /// The roles that only a member of an ensemble has.
    pub member: Option<MemberPlan>,
    /// Cores of the shards that own client connections: ascending, 1 to [`CLIENT_SHARDS_MAX`] of them.
    pub clients: Vec<CoreId>,
    /// The shards, by core.
    pub shards: Vec<ShardPlan>,
    /// While the only shard is busy, it may run on any of these cores. Empty if it has to stay, or is not alone.
    pub cores_if_busy: Vec<CoreId>,
    /// If not empty, the shards are not pinned: they start on their cores, and may then run on any of these.
    pub cores_if_unpinned: Vec<CoreId>,
}

/// The cores that the roles of a member have to themselves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberPlan {
    /// Without one, the ordering shard has this role too.
    pub broadcast: Option<CoreId>,
    /// Without one, its thread runs on any core, so that it does not wait for a busy one.
    pub election: Option<CoreId>,
}

/// Settings that no plan satisfies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlacementError {
    /// The process has no allowed core.
    NoCores,
    /// A key names a core that the process may not use.
    NotAllowed {
        key: &'static str,
        core: CoreId,
        /// The allowed cores, as a list.
        allowed: String,
    },
    /// More client shards than [`CLIENT_SHARDS_MAX`], or than cores if the ordering shard's core is named.
    TooManyClients {
        key: &'static str,
        /// The requested number.
        wanted: usize,
        /// The greatest possible number.
        most: usize,
    },
    /// `ringkeeper.clientShards` and the length of `ringkeeper.clientCores` differ.
    Contradiction { shards: u32, cores: String },
}

impl fmt::Display for PlacementError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PlacementError::NoCores => f.write_str("the process may not run on any core"),
            PlacementError::NotAllowed { key, core, allowed } => {
                write!(f, "{key}: core {core} is not among those the process may use; allowed: {allowed}")
            }
            PlacementError::TooManyClients { key, wanted, most } => {
                write!(f, "{key}: {wanted} client shards are too many; allowed: 1 to {most}")?;
                let has_few_cores = *most < CLIENT_SHARDS_MAX;
                f.write_str(if has_few_cores { ", because ringkeeper.broadcastCore pins them to cores" } else { "" })
            }
            PlacementError::Contradiction { shards, cores } => write!(
                f,
                "ringkeeper.clientShards = {shards} contradicts ringkeeper.clientCores = {cores}; \
                 allowed: one of the two, or as many cores as shards"
            ),
        }
    }
}

impl std::error::Error for PlacementError {}

/// Assigns the shards to cores.
///
/// Errors: every variant of [`PlacementError`].
pub fn plan(machine: &Cores, overrides: &Overrides) -> Result<Plan, PlacementError> {
    let allowed = &machine.allowed;
    let within = |key, cores: &[CoreId], allowed: &[CoreId]| match cores.iter().find(|core| !allowed.contains(core)) {
        None => Ok(()),
        Some(core) => Err(PlacementError::NotAllowed { key, core: *core, allowed: format_cores(allowed) }),
    };
    let cores = overrides.cores.as_ref().unwrap_or(allowed);
    within("ringkeeper.cores", cores, allowed)?;
    if cores.is_empty() {
        return Err(PlacementError::NoCores);
    }
    within("ringkeeper.broadcastCore", overrides.ordering.as_slice(), cores)?;
    let named_clients = overrides.clients.as_deref().unwrap_or_default();
    within("ringkeeper.clientCores", named_clients, cores)?;

    if let Overrides { client_shards: Some(shards), ordering: None, clients: None, .. } = *overrides
        && shards as usize > cores.len()
    {
        return oversubscribed(cores, shards as usize, overrides.is_member);
    }
    let cores = match overrides.cores {
        None => share(machine, overrides),
        Some(_) => cores.clone(),
    };
    let ordering = overrides.ordering.unwrap_or_else(|| default_ordering(&cores, overrides));
    let clients = clients(&cores, overrides, ordering)?;
    let is_named = overrides.cores.is_some() || overrides.ordering.is_some() || overrides.clients.is_some();
    let may_take = (cores.len() > 2 || overrides.clients.is_some()) && (overrides.cores.is_some() || !is_named);
    let mut spare = cores.iter().copied().filter(|core| may_take && *core != ordering && !clients.contains(core));
    let member = overrides.is_member.then(|| MemberPlan { broadcast: spare.next(), election: spare.next_back() });
    let mut plan = Plan::new(ordering, member, clients, if is_named { &[] } else { allowed });
    if !is_named && plan.shards.len() > 1 && (machine.is_in_shared_pool || machine.quota < allowed.len()) {
        let nodes: BTreeSet<usize> = plan.shards.iter().map(|shard| machine.location(shard.core).node).collect();
        plan.cores_if_unpinned =
            allowed.iter().copied().filter(|core| nodes.contains(&machine.location(*core).node)).collect();
    }
    Ok(plan)
}

/// A plan in which every role has its own thread, and all threads share these cores.
fn oversubscribed(cores: &[CoreId], shards: usize, is_member: bool) -> Result<Plan, PlacementError> {
    if shards > CLIENT_SHARDS_MAX {
        let key = "ringkeeper.clientShards";
        return Err(PlacementError::TooManyClients { key, wanted: shards, most: CLIENT_SHARDS_MAX });
    }
    let shard = |index| CoreId(CORE_MAX + 1 + index);
    let member = is_member.then(|| MemberPlan { broadcast: Some(shard(shards + 1)), election: None });
    let plan = Plan::new(shard(0), member, (1..=shards).map(shard).collect(), &[]);
    Ok(Plan { cores_if_unpinned: cores.to_vec(), ..plan })
}

/// The cores that a server uses, first core first. Cores that the operator names or requests may exceed the quota.
fn share(machine: &Cores, overrides: &Overrides) -> Vec<CoreId> {
    let Cores { allowed, quota, host, .. } = machine;
    let mut cores = allowed.to_vec();
    if cores.len() <= 2 {
        // With two cores, the servers take turns in `default_ordering`.
        return cores;
    }
    let server = if overrides.turn > 0 { overrides.turn } else { overrides.port };
    // Only a core of a largest node can be the first one. If the servers were spread over all cores, those that begin
    // in a smaller node would all move on to the same core.
    let largest = cores.iter().map(|core| machine.node_size(*core)).max().unwrap_or(0);
    let eligible: Vec<usize> = (0..cores.len()).filter(|at| machine.node_size(cores[*at]) == largest).collect();
    cores.rotate_left(eligible[spread(host.wrapping_add(server), eligible.len())]);
    let named = |core: &CoreId| {
        overrides.ordering == Some(*core) || overrides.clients.as_ref().is_some_and(|clients| clients.contains(core))
    };
    let first = overrides.ordering.unwrap_or(cores[0]);
    let home = machine.location(first);
    let mut in_use = BTreeSet::new();
    cores.sort_by_key(|core| (!named(core), *core != first));
    let mut ranked: Vec<_> = cores
        .into_iter()
        .map(|core| {
            let CoreLocation { node, physical } = machine.location(core);
            let is_sibling = !in_use.insert(physical);
            ((!named(&core), node != home.node, is_sibling, is_sibling && physical == home.physical), core)
        })
        .collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    let mut cores: Vec<CoreId> = ranked.into_iter().map(|(_, core)| core).collect();
    let usable = Some(machine.node_size(first)).filter(|size| *size >= NODE_CORES_MIN).unwrap_or(cores.len());
    let requested = cores.iter().filter(|core| named(core)).count().max(overrides.client_shards.unwrap_or(0) as usize);
    cores.truncate(usable.min(*quota).max(requested));
    cores
}

/// A place below `places`. Consecutive numbers get places that are far apart, by the golden section.
fn spread(number: usize, places: usize) -> usize {
    const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;
    ((u128::from((number as u64).wrapping_mul(GOLDEN)) * places as u128) >> 64) as usize
}

/// The default core of the ordering shard: the first one, or with only two cores the last one. Prefers a core that
/// `ringkeeper.clientCores` does not name.
fn default_ordering(cores: &[CoreId], overrides: &Overrides) -> CoreId {
    let taken = |core: &CoreId| overrides.clients.as_deref().unwrap_or_default().contains(core);
    let folded = cores.len() <= 2;
    let mut by_preference: Vec<CoreId> = cores.to_vec();
    if folded {
        by_preference.reverse();
        by_preference.rotate_left(overrides.turn % cores.len());
    }
    let free = by_preference.iter().find(|core| !taken(core));
    *free.unwrap_or(&by_preference[0])
}

/// Cores of client shards, ascending.
fn clients(cores: &[CoreId], overrides: &Overrides, ordering: CoreId) -> Result<Vec<CoreId>, PlacementError> {
    let too_many = |key, wanted, most| Err(PlacementError::TooManyClients { key, wanted, most });
    if let Some(named) = &overrides.clients {
        return match overrides.client_shards {
            Some(shards) if shards as usize != named.len() => {
                Err(PlacementError::Contradiction { shards, cores: format_cores(named) })
            }
            _ if named.len() > CLIENT_SHARDS_MAX => too_many("ringkeeper.clientCores", named.len(), CLIENT_SHARDS_MAX),
            _ => Ok(named.clone()),
        };
    }
    // The core of the ordering shard comes last.
    let mut by_preference: Vec<CoreId> = cores.to_vec();
    by_preference.sort_by_key(|core| *core == ordering);
    let most = cores.len().min(CLIENT_SHARDS_MAX);
    let mut clients = match overrides.client_shards {
        Some(wanted) if wanted == 0 || wanted as usize > most => {
            return too_many("ringkeeper.clientShards", wanted as usize, most);
        }
        Some(1) | None if cores.len() <= 2 => vec![ordering],
        Some(wanted) => by_preference[..wanted as usize].to_vec(),
        None => {
            by_preference.pop();
            let may_spare = overrides.is_member && (overrides.cores.is_some() || overrides.ordering.is_none());
            if may_spare && cores.len() >= BROADCAST_CORES_MIN {
                by_preference.remove(0);
            }
            if may_spare && cores.len() >= ELECTION_CORES_MIN {
                by_preference.pop();
            }
            by_preference.truncate(CLIENT_SHARDS_MAX - 1);
            by_preference.push(ordering);
            by_preference
        }
    };
    clients.sort();
    Ok(clients)
}

impl Plan {
    /// `free`: the cores that no setting forbids.
    fn new(ordering: CoreId, member: Option<MemberPlan>, clients: Vec<CoreId>, free: &[CoreId]) -> Plan {
        let broadcast = member.map(|member| member.broadcast.unwrap_or(ordering));
        let election = member.and_then(|member| member.election);
        let cores: BTreeSet<CoreId> =
            clients.iter().copied().chain([ordering]).chain(broadcast).chain(election).collect();
        let roles = |core| Roles {
            ordering: core == ordering,
            broadcast: Some(core) == broadcast,
            election: Some(core) == election,
            clients: clients.contains(&core),
        };
        let shards: Vec<ShardPlan> = cores.into_iter().map(|core| ShardPlan { core, roles: roles(core) }).collect();
        let cores_if_busy = if shards.len() == 1 && free.len() > 1 { free.to_vec() } else { Vec::new() };
        Plan { ordering, member, clients, shards, cores_if_busy, cores_if_unpinned: Vec::new() }
    }

    /// The number of executors, including an election shard without a core.
    pub fn executors(&self) -> usize {
        self.shards.len() + usize::from(self.has_unpinned_election())
    }

    fn has_unpinned_election(&self) -> bool {
        self.member.is_some_and(|member| member.election.is_none())
    }
}

/// `ordering+clients`
impl fmt::Display for Roles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Roles { ordering, broadcast, election, clients } = *self;
        let names = [(ordering, "ordering"), (broadcast, "broadcast"), (election, "election"), (clients, "clients")];
        let set: Vec<&str> = names.iter().filter_map(|(is_set, name)| is_set.then_some(*name)).collect();
        f.write_str(&set.join("+"))
    }
}

/// One line: `placement: core 1: ordering; core 2: clients; core 3: clients`.
impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let busy = match &self.cores_if_busy[..] {
            [] if self.cores_if_unpinned.is_empty() => String::new(),
            [] => format!(" (unpinned, {})", format_cores(&self.cores_if_unpinned)),
            cores => format!(" ({} while busy)", format_cores(cores)),
        };
        let describe = |shard: &ShardPlan| match shard.core.number() {
            Some(core) => format!("core {core}{busy}: {}", shard.roles),
            None => format!("any core: {}", shard.roles),
        };
        let shards: Vec<String> = self.shards.iter().map(describe).collect();
        let election = if self.has_unpinned_election() { "; any core: election" } else { "" };
        write!(f, "placement: {}{election}", shards.join("; "))
    }
}

/// Reads a list such as `0-1,3`: ascending, without duplicates. The error is a text for operators.
pub fn parse_cores(text: &str) -> Result<Vec<CoreId>, String> {
    let mut cores = Vec::new();
    for part in text.split(',').map(str::trim) {
        let bad = || format!("{part:?} is neither a core number nor a range");
        let number = |text: &str| text.trim().parse::<usize>().map_err(|_| bad());
        let (first, last) = match part.split_once('-') {
            Some((first, last)) => (number(first)?, number(last)?),
            None => (number(part)?, number(part)?),
        };
        if first > last || last > CORE_MAX {
            return Err(bad());
        }
        cores.extend((first..=last).map(CoreId));
    }
    let named = cores.len();
    cores.sort();
    cores.dedup();
    match cores.len() == named {
        true => Ok(cores),
        false => Err(format!("{text:?} names a core twice")),
    }
}

/// The shortest list of ascending cores, such as `0-1,3`.
pub fn format_cores(cores: &[CoreId]) -> String {
    let mut runs: Vec<(usize, usize)> = Vec::new();
    for CoreId(core) in cores.iter().copied() {
        match runs.last_mut() {
            Some((_, last)) if *last + 1 == core => *last = core,
            _ => runs.push((core, core)),
        }
    }
    let runs: Vec<String> = runs
        .into_iter()
        .map(|(first, last)| match first == last {
            true => format!("{first}"),
            false => format!("{first}-{last}"),
        })
        .collect();
    runs.join(",")
}

#[cfg(test)]
mod tests;
