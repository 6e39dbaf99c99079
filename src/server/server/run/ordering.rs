//! Runs the shard that orders writes: makes its parts from the data on disk, and adds to its
//! [assembly](crate::shard::assembly) what needs a real machine or an operator.

use std::rc::Rc;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use ringkeeper_core::cnxn::Settings;
use ringkeeper_core::log::Log;
use ringkeeper_core::node::ordering::OrderingState;
use ringkeeper_storage::open::Recovery;

use super::clients::cnxns;
use super::member::MemberEnds;
use super::{StopReason, flushes_in_flight};
use crate::config::Config;
use crate::config::placement::Plan;
use crate::monitoring::Monitor;
#[cfg(feature = "jemalloc")]
use crate::process::prefault;
use crate::runtime::{self, AdaptiveAffinity};
use crate::shard::assembly::Parts;
use crate::shard::client;
use crate::shard::clock::Clock;
use crate::shard::disk::Disk;
use crate::shard::ordering::OrderingShard;
use crate::shard::ordering::backups::Backups;
use crate::shard::ordering::engine;
use crate::shard::ordering::shutdown::GracefulShutdown;
use crate::shard::quorum::link_owner::LinkedServer;
use crate::shard::tls_setup::reload_stores;
use crate::shard::wiring::OrderingEnds;
use crate::telemetry::announce::{self, WritableAnnouncer};
use crate::telemetry::metrics::LogMetrics;

/// What the thread of the ordering shard gets.
pub(super) struct OrderingThread {
    pub(super) config: Config,
    pub(super) plan: Plan,
    /// Of all client shards, by their numbers.
    pub(super) settings: Vec<Settings>,
    pub(super) ends: OrderingEnds,
    /// `None` for a standalone server.
    pub(super) member: Option<MemberEnds>,
    pub(super) recovery: Recovery,
    pub(super) monitor: Arc<Monitor>,
    pub(super) metrics: Arc<LogMetrics>,
    pub(super) clock: Clock,
    pub(super) fatal: mpsc::Sender<StopReason>,
    pub(super) closing: Arc<GracefulShutdown>,
}

impl OrderingThread {
    pub(super) async fn run(self) {
        let OrderingThread { config, plan, mut settings, ends, member, mut recovery, .. } = self;
        let OrderingThread { monitor, metrics, clock, fatal, closing, .. } = self;
        let found = recovery.take_recovered_files();
        let Recovery { data_tree, log: recovered, borrowed, history, differs_since, .. } = recovery;
        let tree = data_tree.tree().clone();
        let engine = match &config.ensemble {
            None => engine::standalone(&config, data_tree, clock),
            Some(ensemble) => match engine::member(&config, ensemble, data_tree, (history, differs_since), clock) {
                Ok(engine) => engine,
                Err(error) => return drop(fatal.send(StopReason::Storage(error))),
            },
        };
        let flushes = flushes_in_flight(&config);
        let force_sync = config.log.force_sync;
        let parts = Parts {
            ordering: OrderingState::new(
                engine,
                Log::new(recovered.end, flushes).with_force_sync(force_sync).with_overlap(true),
            ),
            disk: Disk::new(&config.log_dir(), config.log.flush_engine, force_sync, flushes),
            found,
            ends,
            monitor: Arc::clone(&monitor),
            metrics,
            clock,
            fatal: Box::new(move |what| drop(fatal.send(StopReason::Fatal(what)))),
        };
        let assembly = parts.connect(&config, |number| cnxns(&config, settings.swap_remove(number), tree)).await;
        let server = Rc::clone(&assembly.server);
        prepare_thread(&plan, &server.ordering_shard).await;
        let member = member.map(|ends| ends.into_member(Rc::clone(&server)));
        if assembly.start(&config, recovered.spares, &borrowed, member, closing).await {
            serve_operators(&config, &server, &monitor, clock);
            announce_start(&config, &server.ordering_shard).await;
            std::future::pending::<()>().await;
        }
    }
}

/// Sets up the CPU affinity and the allocator for this thread.
async fn prepare_thread(plan: &Plan, ordering_shard: &OrderingShard) {
    ordering_shard.metrics().register_ordering_thread();
    if !plan.cores_if_busy.is_empty() {
        match AdaptiveAffinity::new(plan.ordering.0, plan.cores_if_busy.iter().map(|core| core.0).collect()) {
            Ok(affinity) => ordering_shard.adapt_affinity(affinity),
            Err(error) => tracing::debug!("The thread stays on its core, because its load is unknown: {error}"),
        }
    }
    #[cfg(feature = "jemalloc")]
    if let Err(error) = runtime::blocking(prefault::start_helper).await.and_then(|()| prefault::begin()) {
        tracing::warn!("The tree grows more slowly, because its memory cannot be prepared in advance: {error}");
    }
}

/// Starts the tasks for backups, restores and renewed certificates.
fn serve_operators(config: &Config, server: &LinkedServer, monitor: &Monitor, clock: Clock) {
    let ordering_shard = Rc::clone(&server.ordering_shard);
    let upkeep = Rc::clone(&server.upkeep);
    let begins = config.clone();
    let standalone_engine = Box::new(move |data_tree| engine::standalone(&begins, data_tree, clock));
    runtime::spawn(
        Backups::new(ordering_shard, upkeep, monitor.control.clone(), config.clone(), standalone_engine).run(),
    );
    if let Some(tls) = config.ensemble.as_ref().and_then(|ensemble| ensemble.tls.as_ref()) {
        let source = Arc::clone(&tls.source);
        let names = ["The stores for TLS between servers", "The revocation lists for servers"];
        runtime::spawn(reload_stores(move || source.refresh(), tls.revocation.clone(), names));
    }
}

async fn announce_start(config: &Config, ordering_shard: &OrderingShard) {
    if config.ensemble.is_none() {
        // A new session needs room in the log, which a first start has to make.
        while !ordering_shard.ordering().borrow().log.fits(0) {
            runtime::sleep(Duration::from_millis(client::TICK_MS / 10)).await;
        }
        WritableAnnouncer::new(config).announce();
    }
    announce::started(config);
}
