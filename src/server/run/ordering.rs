//! Starts the shard that orders writes, with its log, its part in the ensemble, and the client shard on the same core.

use std::rc::Rc;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use super::clients::{Access, Ends, cnxns, outbox, start_clients};
use super::{Stop, flush_engine, flushes_in_flight, look_up_threads};
use crate::admin::announce::{self, TakesWrites};
use crate::admin::metrics::LogMetrics;
use crate::admin::{Admin, ShardQueries};
use crate::cnxn::Settings;
use crate::config::Config;
use crate::config::placement::Plan;
use crate::log::Log;
use crate::node::ordering;
#[cfg(feature = "jemalloc")]
use crate::process::memory_ahead;
use crate::request::messages::Ask;
use crate::runtime::{self, Roaming};
use crate::shard::backups::Backups;
use crate::shard::clients::{self, ClientShard, Uplink};
use crate::shard::clock::Clock;
use crate::shard::closing::{self, CleanStop};
use crate::shard::disk::Disk;
use crate::shard::engine;
use crate::shard::ensemble::join;
use crate::shard::link_owner::LinkedServer;
use crate::shard::mesh;
use crate::shard::names::Names;
use crate::shard::ordering::{Downlink, OrderingShard};
use crate::shard::peers;
use crate::shard::request_queue::RequestQueue;
use crate::shard::tls_setup::follow_stores;
use crate::shard::upkeep::Upkeep;
use crate::storage::recovery::Recovery;

/// The parts of the ordering shard.
pub(super) struct OrderingParts {
    pub(super) config: Config,
    pub(super) plan: Plan,
    /// The client shard on the same core.
    pub(super) local: Option<(Settings, Access)>,
    pub(super) ends: Vec<Ends>,
    /// The sockets and the login of the election port.
    pub(super) elections: peers::ElectionPort,
    pub(super) recovery: Recovery,
    pub(super) shared: Arc<ShardQueries>,
    pub(super) metrics: Arc<LogMetrics>,
    pub(super) clock: Clock,
    pub(super) fatal: mpsc::Sender<Stop>,
    pub(super) closing: Arc<CleanStop>,
}

impl OrderingParts {
    pub(super) async fn run(self) {
        let OrderingParts { config, plan, local, ends, elections, mut recovery, .. } = self;
        let OrderingParts { shared, metrics, clock, fatal, closing, .. } = self;
        let found = recovery.take_found();
        let Recovery { data_tree, log: recovered, borrowed, history, differs_since, .. } = recovery;
        let tree = data_tree.tree().clone();
        let engine = match &config.ensemble {
            None => engine::standalone(&config, data_tree, clock),
            Some(ensemble) => match engine::member(&config, ensemble, data_tree, (history, differs_since), clock) {
                Ok(engine) => engine,
                Err(error) => return drop(fatal.send(Stop::Fatal(error.to_string()))),
            },
        };
        if config.ensemble.is_none() {
            // A server of an ensemble has to wake up soon after each message, also on a busy machine.
            runtime::give_way_to_flushes();
        }
        let log = Log::new(recovered.end, flushes_in_flight(&config)).with_force_sync(config.log.force_sync);
        let requests = Rc::new(RequestQueue::new(ordering::OrderingState::new(engine, log), clock));
        let local = local.map(|(settings, access)| {
            let admin = Rc::new(Admin::new(Arc::clone(&shared), usize::from(settings.shard)));
            let cnxns = cnxns(&config, settings, tree);
            (
                Rc::new(ClientShard::new(
                    cnxns,
                    Uplink::Local(Rc::clone(&requests)),
                    Arc::clone(&access.presence),
                    clock,
                    admin,
                )),
                access,
            )
        });
        let mut downlinks = Vec::new();
        for end in ends {
            let Some((receiver, sender, presence)) = end else {
                let (shard, _) = local.as_ref().expect("a shard without ends is the local one");
                downlinks.push(Downlink::Local(Rc::clone(shard)));
                continue;
            };
            let (receiver, sender) = (receiver.connect().await, sender.connect().await);
            downlinks.push(Downlink::Remote(outbox(sender), presence));
            let requests = Rc::clone(&requests);
            runtime::spawn(mesh::pump_in(receiver, move |mut asks: Vec<Ask>| requests.order(asks.drain(..))));
        }
        let questions = Arc::clone(&shared);
        let ordering_shard = Rc::new(OrderingShard::new(
            requests,
            Disk::new(&config.log_dir(), flush_engine(&config), config.log.force_sync, flushes_in_flight(&config)),
            downlinks,
            config.log.flush_warning_threshold,
            metrics,
            shared,
            Box::new(move |what| drop(fatal.send(Stop::Fatal(what)))),
        ));
        ordering_shard.metrics().ordering_runs_here();
        if !plan.cores_if_busy.is_empty() {
            match Roaming::new(plan.broadcast.0, plan.cores_if_busy.iter().map(|core| core.0).collect()) {
                Ok(roaming) => ordering_shard.let_roam(roaming),
                Err(error) => tracing::debug!("The thread stays on its core, because its load is unknown: {error}"),
            }
        }
        #[cfg(feature = "jemalloc")]
        if let Err(error) = memory_ahead::begin() {
            tracing::warn!("The tree grows more slowly, because its memory cannot be prepared in advance: {error}");
        }
        let upkeep = Rc::new(Upkeep::new(Rc::clone(&ordering_shard), &config, found));
        if !upkeep.start(recovered.spares, &borrowed).await {
            return;
        }
        let begins = config.clone();
        let begin_alone = Box::new(move |data_tree| engine::standalone(&begins, data_tree, clock));
        let backups =
            Backups::new(Rc::clone(&ordering_shard), Rc::clone(&upkeep), questions, config.clone(), begin_alone);
        runtime::spawn(backups.run());
        if let Some(ensemble) = &config.ensemble {
            if let Some(tls) = &ensemble.tls {
                let source = Arc::clone(&tls.source);
                let names = ["The stores for TLS between servers", "The revocation lists for servers"];
                runtime::spawn(follow_stores(move || source.refresh(), tls.revocation.clone(), names));
            }
            let server = LinkedServer { ordering_shard: Rc::clone(&ordering_shard), upkeep: Rc::clone(&upkeep) };
            let (server, names) = (Rc::new(server), Rc::new(Names::new(look_up_threads(ensemble))));
            join(&server, Rc::clone(&server), &config, ensemble, elections, names, clock);
        }
        let closes = Rc::clone(&ordering_shard);
        runtime::spawn(async move { closing::close_when_asked(&closing, closes, upkeep).await });
        if let Some((shard, access)) = local {
            start_clients(&shard, access).await;
        }
        if config.ensemble.is_none() {
            // A new session needs room in the log, which a first start has to make.
            while !ordering_shard.ordering().borrow().log.fits(0) {
                runtime::sleep(Duration::from_millis(clients::TICK_MS / 10)).await;
            }
            TakesWrites::new(&config).tell();
        }
        announce::complete(&config);
        std::future::pending::<()>().await;
    }
}
