//! Starts the shards that only a member of an ensemble has: the election shard and the broadcast shard.

use std::rc::Rc;
use std::sync::Arc;

use super::{CLIENT_RING_BYTES, RunError, executor, start};
use crate::config::placement::Plan;
use crate::config::{Config, EnsembleConfig};
use crate::monitoring::Monitor;
use crate::runtime::ring_check::ReservedRings;
use crate::runtime::{self, Executor};
use crate::shard::clock::Clock;
use crate::shard::quorum::Member;
use crate::shard::quorum::broadcast_shard::{BroadcastChannels, BroadcastShard};
use crate::shard::quorum::election_links::{self, ElectionPort};
use crate::shard::quorum::election_shard::{ElectionChannels, ElectionShard};
use crate::shard::quorum::resolver::{KnownHosts, Resolver};
use crate::shard::quorum::server_login::QuorumAuth;
use crate::telemetry::{BEAT_INTERVAL, Shard, Telemetry};

/// Least number of helper threads that resolve names. A small ensemble may get more members later.
const LOOK_UP_THREADS_MIN: usize = 3;
/// Helper threads of the broadcast shard that encode snapshots and read the log for learners.
const TRANSFER_THREADS: usize = 2;

/// What the ordering shard needs to work with these shards.
pub(super) struct MemberEnds {
    elections: ElectionChannels,
    broadcast: Option<BroadcastChannels>,
    login: Option<QuorumAuth>,
    known: KnownHosts,
    look_up_threads: usize,
}

impl MemberEnds {
    /// Call this on the ordering shard.
    pub(super) fn into_member<S>(self, owner: Rc<S>) -> Member<S> {
        let MemberEnds { elections, broadcast, login, known, look_up_threads } = self;
        Member { owner, elections, broadcast, login, names: Rc::new(Resolver::sharing(known, look_up_threads)) }
    }
}

pub(super) fn start_shards(
    (config, ensemble): (&Config, &EnsembleConfig),
    plan: &Plan,
    rings: &mut ReservedRings,
    sockets: election_links::Sockets,
    login: Option<QuorumAuth>,
    (monitor, clock): (Arc<Monitor>, Clock),
) -> Result<MemberEnds, RunError> {
    let cores = plan.member.unwrap_or_default();
    let known = KnownHosts::default();
    let look_up_threads = look_up_threads(ensemble);
    let port_threads = port_threads(ensemble, login.as_ref());

    let (shard, elections) = ElectionShard::new(ElectionPort { sockets, login: login.clone() });
    let election_executor = Executor {
        name: "election".to_owned(),
        core: cores.election.map(|core| core.0),
        ring_bytes: CLIENT_RING_BYTES,
        // One more opens the port when it moves.
        helpers: port_threads + 1,
        spin_before_park: None,
        stall_detector: config.stall_detector,
    };
    let own = (ensemble.clone(), known.clone());
    let reconfig_enabled = config.reconfig_enabled;
    let telemetry = Arc::clone(&monitor.telemetry);
    start(election_executor, plan, rings, move || async move {
        runtime::spawn(beat_forever(Shard::Election, telemetry));
        let (ensemble, known) = own;
        let _peers = shard.start(&ensemble, reconfig_enabled, Resolver::sharing(known, look_up_threads), clock).await;
        std::future::pending::<()>().await;
    })?;

    let mut broadcast = None;
    if let Some(core) = cores.broadcast {
        let (shard, channels) = BroadcastShard::new();
        let helpers = port_threads + TRANSFER_THREADS;
        let executor = executor(core, "broadcast".to_owned(), CLIENT_RING_BYTES, helpers, config);
        let own = (config.clone(), ensemble.clone(), login.clone(), known.clone());
        start(executor, plan, rings, move || async move {
            runtime::spawn(beat_forever(Shard::Broadcast, Arc::clone(&monitor.telemetry)));
            let (config, ensemble, login, known) = own;
            shard.run(&config, &ensemble, login, Resolver::sharing(known, look_up_threads), monitor, clock).await;
        })?;
        broadcast = Some(channels);
    }
    Ok(MemberEnds { elections, broadcast, login, known, look_up_threads })
}

/// Reports to the probes that the executor of a shard runs. The other shards do so at their ticks.
async fn beat_forever(shard: Shard, telemetry: Arc<Telemetry>) {
    loop {
        telemetry.beat(shard);
        telemetry.set_longest_turn(shard, runtime::longest_recent_turn());
        runtime::sleep(BEAT_INTERVAL).await;
    }
}

/// Helper threads for the election port, and as many for the learner port: for names, Kerberos and TLS handshakes.
pub(super) fn port_threads(ensemble: &EnsembleConfig, login: Option<&QuorumAuth>) -> usize {
    look_up_threads(ensemble) + login.map_or(0, QuorumAuth::helper_threads) + usize::from(ensemble.tls.is_some())
}

/// Helper threads that resolve names: one for each address of each member, so that a dead name server delays only the
/// look-ups that need it.
fn look_up_threads(ensemble: &EnsembleConfig) -> usize {
    let addresses = ensemble.view.current().members().map(|member| member.addresses.len()).sum();
    LOOK_UP_THREADS_MIN.max(addresses)
}
