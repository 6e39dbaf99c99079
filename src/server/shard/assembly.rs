//! Wires up the drivers on the core that orders writes, and starts their tasks. The server and the simulator both use
//! this code.

use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;

use ringkeeper_core::cnxn::Cnxns;
use ringkeeper_core::log::SpareSegment;
use ringkeeper_core::node::ordering::OrderingState;
use ringkeeper_core::node::upkeep::RecoveredFiles;

use crate::config::Config;
use crate::monitoring::Monitor;
use crate::runtime;
use crate::shard::clock::Clock;
use crate::shard::disk::Disk;
use crate::shard::disk::upkeep::Upkeep;
use crate::shard::ordering::OrderingShard;
use crate::shard::ordering::request_queue::RequestQueue;
use crate::shard::ordering::shutdown::{self, GracefulShutdown};
use crate::shard::quorum::link_owner::{LinkOwner, LinkedServer};
use crate::shard::quorum::{Member, join};
use crate::shard::wiring::{OrderingEnds, UnstartedShard};
use crate::telemetry::metrics::LogMetrics;

/// What the drivers are made of.
pub struct Parts {
    pub ordering: OrderingState,
    pub disk: Disk,
    /// The files that the start has found.
    pub found: RecoveredFiles,
    pub ends: OrderingEnds,
    pub monitor: Arc<Monitor>,
    pub metrics: Arc<LogMetrics>,
    pub clock: Clock,
    /// Ends the process.
    pub fatal: Box<dyn Fn(String)>,
}

/// The drivers, connected to each other and to the client shards.
pub struct Assembly {
    pub server: Rc<LinkedServer>,
    /// The client shard on the same core.
    pub local: Option<UnstartedShard>,
}

impl Parts {
    /// `cnxns` makes the connections of the local client shard from its number.
    pub async fn connect(self, config: &Config, cnxns: impl FnOnce(usize) -> Cnxns) -> Assembly {
        let Parts { ordering, disk, found, ends, monitor, metrics, clock, fatal } = self;
        let requests = Rc::new(RequestQueue::new(ordering, clock));
        let recent = ends.recent.clone();
        let (downlinks, local) = ends.connect(&requests, cnxns, &monitor).await;
        let ordering_shard =
            Rc::new(OrderingShard::new(requests, disk, downlinks, recent, config, metrics, &monitor, fatal));
        let upkeep = Rc::new(Upkeep::new(Rc::clone(&ordering_shard), config, found));
        Assembly { server: Rc::new(LinkedServer { ordering_shard, upkeep }), local }
    }
}

impl Assembly {
    /// Opens the log, joins the ensemble, and lets clients in. `spares` and `borrowed` are for [`Upkeep::start`].
    /// Returns `false` if the server has failed.
    pub async fn start<S: LinkOwner>(
        self,
        config: &Config,
        spares: Vec<SpareSegment>,
        borrowed: &[PathBuf],
        member: Option<Member<S>>,
        closing: Arc<GracefulShutdown>,
    ) -> bool {
        let Assembly { server, local } = self;
        if !server.upkeep.start(spares, borrowed).await {
            return false;
        }
        if let Some((ensemble, member)) = config.ensemble.as_ref().zip(member) {
            join(&server, config, ensemble, member).await;
        }
        let ordering_shard = Rc::clone(&server.ordering_shard);
        let upkeep = Rc::clone(&server.upkeep);
        runtime::spawn(async move { shutdown::shut_down_on_request(&closing, ordering_shard, upkeep).await });
        if let Some(local) = local {
            local.start().await;
        }
        true
    }
}
