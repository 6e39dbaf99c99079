//! What the shards record for operators: metrics, activity, health, the journal and the audit log. The four-letter
//! words are answered here. The AdminServer and the console, in `admin`, only read it.
//!
//! Each client shard reports its counters a few times a second. Quick words are answered from these reports. The other
//! answers need lists of the shards, or files. For them, a question goes into the box of each shard. Each shard answers
//! at its next tick, and a helper thread joins the parts, so that a long answer delays no client.
//!
//! Source: `org.apache.zookeeper.server.command`, `ServerStats`.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

use ringkeeper_common::open_files::open_files_max;
use ringkeeper_core::cnxn::{Counters, Latency, Summary, audit};
use ringkeeper_core::types::{Instant, ServerId, WallMs, Zxid};
use ringkeeper_core::zab::effect::LearnerLinkId;
use ringkeeper_core::zab::quorum::QuorumVerifier;

use self::activity::Activity;
use self::charts::Charts;
use self::history::MetricsHistory;
use self::journal::Journal;
use self::metrics::LogMetrics;
use self::monitor::MetricsSnapshot;
use self::notices::Notices;
use self::prometheus::{Exposition, Process};
use self::queries::{Query, Sessions, Subject};
use self::quotas::Quotas;
use crate::config::without_secrets;
use crate::config::{Config, EnsembleConfig};
use crate::process::limits::Limits;

pub mod activity;
pub mod announce;
pub mod audit_log;
mod backups;
mod charts;
pub mod ensemble;
pub mod health;
mod history;
pub(crate) mod inner_client;
pub mod journal;
mod lag;
pub(crate) mod lists;
mod members;
mod metric_help;
pub mod metrics;
pub mod monitor;
pub mod notices;
mod problems;
pub mod prometheus;
pub(crate) mod queries;
mod quotas;
pub(crate) mod words;

pub use backups::{BackupCounters, BackupCounts, BackupRequest};
pub use inner_client::InProcessClient;
pub use queries::ShardTelemetry;

/// The version, in the format of Apache's version line. Clients and exporters parse the number.
pub const VERSION: &str = env!("RINGKEEPER_VERSION_LINE");

/// Apache's default trace mask. It has no effect here.
const TRACE_MASK: i64 = 306;
/// Time between two records of activity and figures.
const RECORD_PAUSE: Duration = Duration::from_secs(1);
/// Time between two ticks of the ordering shard, if nothing delays them.
pub const ORDER_TICK_MS: u64 = 50;

/// The state that all shards share with the threads that answer operators.
pub struct Telemetry {
    pub(crate) config: Config,
    pub(crate) start: std::time::Instant,
    /// Since 1970.
    start_seconds: f64,
    limits: Arc<Limits>,
    pub(crate) log: Arc<LogMetrics>,
    pub(crate) reports: Vec<Mutex<Report>>,
    /// When each client shard last did its work, in ms since the start, or 0 before it runs. The last entry belongs to
    /// the ordering shard.
    heartbeats: Vec<AtomicU64>,
    /// Questions to each client shard. The last box belongs to the ordering shard.
    boxes: Vec<Mutex<Vec<Query>>>,
    pub(crate) trace_mask: AtomicI64,
    /// The configuration file as it was read, without its secrets.
    pub(crate) initial_configuration: String,
    /// The last leader that this server knows, or -1.
    pub(crate) leader: AtomicI64,
    /// How long elections took, in ms.
    pub(crate) elections: Mutex<Latency>,
    /// The last tick of the ordering shard, and how late its ticks were, in ms.
    pauses: Mutex<(Instant, Latency)>,
    /// Missing tokens for connects, at each tick of the ordering shard.
    token_deficits: Mutex<Summary>,
    /// On a leader: bytes of the last, the smallest and the largest proposal.
    proposal_bytes: Mutex<Option<[usize; 3]>>,
    /// On a leader: when its transactions were proposed.
    proposal_times: Mutex<lag::ProposalTimes>,
    /// Connections of the learner port: to the learners of this server, and to the server that it learns from.
    pub(crate) learner_links: Mutex<BTreeMap<LearnerLinkId, LearnerLink>>,
    /// Set if the ordering shard must reset its counters of the ensemble.
    ensemble_reset_due: AtomicBool,
    /// Snapshots and restores that the ordering shard has to do, in order.
    pub(crate) backup_requests: Mutex<VecDeque<BackupRequest>>,
    pub(crate) backups: BackupCounters,
    /// Clients inside the server that wait for the first client shard.
    inner_clients: Mutex<Vec<InProcessClient>>,
    pub(crate) activity: Activity,
    pub(crate) history: MetricsHistory,
    journal: Journal,
    /// What the members of the ensemble tell each other.
    notices: Notices,
    search: Mutex<members::SessionLookups>,
    /// Set if there is an audit log.
    pub(crate) audit: OnceLock<audit::Settings>,
}

/// A connection of the learner port.
#[derive(Clone, Debug)]
pub(crate) struct LearnerLink {
    /// The other end.
    pub(crate) remote: String,
    /// When the connection was made.
    pub(crate) since: WallMs,
    /// Packets that wait to be sent, measured now and then.
    queued: Summary,
    /// How long some of them waited, in ms.
    waited_ms: Latency,
}

/// Figures that a client shard publishes a few times a second.
#[derive(Clone, Default)]
pub(crate) struct Report {
    /// The role of the server, such as `leader`. `None` while it serves no clients.
    pub(crate) role: Option<&'static str>,
    pub(crate) counters: Counters,
    pub(crate) connections: usize,
    pub(crate) outstanding: usize,
    /// Clients with a write that waits because of a limit of rate.
    pub(crate) slowed: usize,
    pub(crate) watches: usize,
    /// Watches for data: connections that have some, watched paths, and watches.
    pub(crate) data_watches: (usize, usize, usize),
    pub(crate) zxid: Zxid,
    pub(crate) znodes: usize,
    pub(crate) data_bytes: u64,
}

impl Telemetry {
    /// `shards` is the number of client shards.
    pub fn new(config: &Config, shards: usize, log: Arc<LogMetrics>) -> Telemetry {
        Telemetry {
            config: config.clone(),
            start: std::time::Instant::now(),
            start_seconds: UNIX_EPOCH.elapsed().map_or(0.0, |elapsed| elapsed.as_secs_f64()),
            limits: Arc::new(Limits::new(config)),
            log,
            reports: (0..shards).map(|_| Mutex::default()).collect(),
            heartbeats: (0..=shards).map(|_| AtomicU64::default()).collect(),
            boxes: (0..=shards).map(|_| Mutex::default()).collect(),
            trace_mask: AtomicI64::new(TRACE_MASK),
            initial_configuration: without_secrets(&std::fs::read(&config.path).unwrap_or_default()),
            leader: AtomicI64::new(-1),
            elections: Mutex::default(),
            pauses: Mutex::default(),
            token_deficits: Mutex::default(),
            proposal_bytes: Mutex::default(),
            proposal_times: Mutex::default(),
            learner_links: Mutex::default(),
            ensemble_reset_due: AtomicBool::default(),
            backup_requests: Mutex::default(),
            backups: BackupCounters::default(),
            inner_clients: Mutex::default(),
            activity: Activity::default(),
            history: MetricsHistory::default(),
            journal: Journal::new(config),
            notices: Notices::new(config.tick_time, config.max_buffer_bytes as usize),
            search: Mutex::default(),
            audit: OnceLock::new(),
        }
    }

    /// The counter of connections without TLS to an AdminServer that also accepts TLS.
    pub fn insecure_connections(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.backups.insecure)
    }

    /// Sets the audit log for the commands of operators. To be called once, before the first request.
    pub fn tell_audit_log(&self, audit: audit::Settings) {
        drop(self.audit.set(audit));
    }

    /// Reads and writes by path and client.
    pub fn activity(&self) -> &Activity {
        &self.activity
    }

    /// The notices for and from the other members of the ensemble.
    pub fn notices(&self) -> &Notices {
        &self.notices
    }

    /// Starts threads that record activity and metrics once a second, until the process ends. `each_second` runs with
    /// each record.
    pub fn record(self: &Arc<Telemetry>, each_second: impl Fn() + Send + 'static) -> std::io::Result<()> {
        let shared = Arc::clone(self);
        let work = move || {
            loop {
                std::thread::sleep(RECORD_PAUSE);
                shared.activity.count();
                each_second();
                shared.record_second();
            }
        };
        std::thread::Builder::new().name("recorder".to_owned()).spawn(work)?;
        self.keep_charts()
    }

    /// Reads the figures of earlier runs. Then a thread of its own writes the new ones, because the disk may hang.
    fn keep_charts(self: &Arc<Telemetry>) -> std::io::Result<()> {
        let (charts, kept) = match Charts::open(&self.config.snapshot_dir()) {
            Ok(opened) => opened,
            Err(error) => {
                tracing::warn!("The console's charts will be empty after a restart: {error}");
                return Ok(());
            }
        };
        let second = UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_secs() as i64);
        self.history.resume(charts::SECONDS.read(&kept, second), charts::MINUTES.read(&kept, second / 60));
        let shared = Arc::clone(self);
        let work = move || {
            loop {
                std::thread::sleep(charts::PAUSE);
                // Some are written twice, in the same place.
                let (seconds, minute) = shared.history.newest(2 * charts::PAUSE.as_secs() as usize);
                let written = charts.write(charts::SECONDS, seconds).and(charts.write(charts::MINUTES, minute));
                if let Err(error) = written {
                    tracing::debug!("The console's charts cannot be written: {error}");
                }
            }
        };
        std::thread::Builder::new().name("charts".to_owned()).spawn(work).map(drop)
    }

    fn record_second(&self) {
        let now = WallMs(UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_millis() as i64));
        let total = self.total(0);
        let leader = Some(ServerId(self.leader.load(Relaxed))).filter(|leader| leader.0 >= 0);
        self.history.note(now, total.role, leader);
        let sizes = [total.connections, total.outstanding, total.watches, total.znodes].map(|size| size as u64);
        let sizes = [sizes[0], sizes[1], sizes[2], sizes[3], total.data_bytes];
        self.history.take_in(now, history::Reading { counters: total.counters, log: self.log.read(), sizes });
    }

    /// A connection of the learner port was made.
    pub fn learner_connected(&self, link: LearnerLinkId, remote: String, since: WallMs) {
        locked(&self.learner_links)
            .insert(link, LearnerLink { remote, since, queued: Summary::default(), waited_ms: Latency::default() });
    }

    /// Notes how many packets wait to be sent over a connection of the learner port.
    pub fn learner_queue(&self, link: LearnerLinkId, packets: usize) {
        if let Some(link) = locked(&self.learner_links).get_mut(&link) {
            link.queued.add(packets as u64);
        }
    }

    /// Notes how long a packet waited until it was sent over a connection of the learner port.
    pub fn learner_waited(&self, link: LearnerLinkId, waited: Duration) {
        if let Some(link) = locked(&self.learner_links).get_mut(&link) {
            link.waited_ms.add(waited.as_millis() as u64);
        }
    }

    /// A connection of the learner port has ended.
    pub fn learner_gone(&self, link: LearnerLinkId) {
        locked(&self.learner_links).remove(&link);
        self.notices.forget(link);
    }

    /// An election has ended. `took_ms` is `None` if this server is an observer, which takes no part in elections.
    pub fn elected(&self, leader: ServerId, took_ms: Option<u64>) {
        self.leader.store(leader.0, Relaxed);
        if let Some(ms) = took_ms {
            locked(&self.elections).add(ms);
            self.journal.elected(leader, ms);
        }
    }

    /// Resets all counters except those of connections. Blocks. Source: `ServerStats.reset`.
    pub(crate) fn reset_stats(&self) {
        self.ensemble_reset_due.store(true, Relaxed);
        self.ask(Subject::ResetCounters).collect();
        self.log.reset();
        self.limits.reset_rejected();
        self.backups.reset();
        *locked(&self.elections) = Latency::default();
        *locked(&self.proposal_bytes) = None;
        locked(&self.pauses).1 = Latency::default();
        *locked(&self.token_deficits) = Summary::default();
        for link in locked(&self.learner_links).values_mut() {
            (link.queued, link.waited_ms) = (Summary::default(), Latency::default());
        }
    }

    /// Whether the ordering shard must reset its counters of the ensemble. True once after each request. To be called
    /// before [`Telemetry::answer_for_order`], so that its answers contain only later events.
    pub fn take_ensemble_reset(&self) -> bool {
        self.ensemble_reset_due.swap(false, Relaxed)
    }

    /// The figures of `mntr` for Prometheus. Blocks. `wanted` contains the names of series; if it is empty, the text
    /// has all.
    pub fn metrics(&self, wanted: Vec<String>, of_process: bool) -> String {
        let mut out = Exposition::new(wanted);
        self.with_metrics(0, |metrics| {
            metrics.tell(&mut out);
            if of_process {
                out.process(&Process::read(metrics.open_files, metrics.open_files_max, self.start_seconds));
            }
        });
        out.into_text()
    }

    pub(crate) fn total(&self, newest: usize) -> Report {
        let mut total = Report::default();
        for (i, report) in self.reports.iter().enumerate() {
            total.add(&locked(report), i == newest);
        }
        total
    }
}

/// Never waits long: whoever has the lock only counts or copies.
pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Telemetry {
    pub(crate) fn with_metrics<T>(&self, shard: usize, tell: impl FnOnce(&MetricsSnapshot<'_>) -> T) -> T {
        let (order, tree) = (self.ask(Subject::Order), self.ask(Subject::Tree));
        let order = order.order();
        let quotas = tree.tree().map_or_else(Quotas::default, |tree| Quotas::of(&tree));
        let total = self.total(shard);
        let queued = |link: &LearnerLinkId| {
            locked(&self.learner_links).get(link).map(|link| (link.queued, link.waited_ms.clone()))
        };
        let queues = order.learners.iter().filter_map(|(sid, link)| Some((*sid, queued(link)?))).collect();
        tell(&MetricsSnapshot {
            health: &self.assess(&order, &total),
            version: VERSION,
            role: total.role.unwrap_or_default(),
            status: order.status.as_ref(),
            counts: order.counts,
            times: order.times.as_ref(),
            ack_times: &order.ack_times,
            queues: &queues,
            elections: locked(&self.elections).clone(),
            counters: &total.counters,
            connections: total.connections,
            outstanding: total.outstanding,
            slowed: total.slowed,
            znodes: total.znodes,
            watches: total.watches,
            ephemerals: order.ephemerals,
            data_bytes: total.data_bytes,
            sessions: order.sessions,
            local_sessions: order.local_sessions,
            uptime_ms: self.start.elapsed().as_millis(),
            open_files: std::fs::read_dir("/proc/self/fd").map_or(0, |entries| entries.count() as u64),
            open_files_max: open_files_max(),
            rejected: self.limits.rejected(),
            handshakes: self.limits.handshakes(),
            backups: self.backups.read(),
            drop_chance: order.drop_chance,
            token_deficits: *locked(&self.token_deficits),
            accepted: order.accepted,
            behind_ms: order.behind_ms,
            certificate_seconds_left: self.certificate_seconds_left(),
            admin: self.admin_place().map(|place| (place.port, place.secured)),
            pauses: locked(&self.pauses).1.clone(),
            log: self.log.read(),
            quotas: &quotas,
            quota_refusals: &order.quota_refusals,
            free: [self.config.snapshot_dir(), self.config.log_dir()].map(|dir| free_bytes(&dir)),
        })
    }

    fn certificate_seconds_left(&self) -> Option<i64> {
        let first = self.config.identities().into_iter().map(|identity| identity.end).min()?;
        Some(first - UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_secs() as i64))
    }

    pub(crate) fn dir_sizes(&self) -> DirSizes {
        DirSizes { snapshots: dir_bytes(&self.config.snapshot_dir()), logs: dir_bytes(&self.config.log_dir()) }
    }

    /// The directories of snapshots and of the log, as absolute paths.
    pub(crate) fn dirs(&self) -> (String, String) {
        // This fails only for an empty path, or if the working directory was deleted.
        let path = |dir: PathBuf| std::path::absolute(&dir).unwrap_or(dir).display().to_string();
        (path(self.config.snapshot_dir()), path(self.config.log_dir()))
    }

    /// The port for clients, which a reconfiguration can change, or -1 if there is none.
    pub(crate) fn client_port(&self) -> i32 {
        let configured = self.config.client_addr.as_ref().map(|addr| addr.port);
        let moved = self.config.ensemble.as_ref().and_then(|ensemble| {
            let membership = self.membership(ensemble);
            Some(membership.member(ensemble.my_id)?.client.as_ref()?.port)
        });
        moved.or(configured).map_or(-1, i32::from)
    }

    /// The configuration of the ensemble in force. If the ordering shard does not answer, the configuration at the
    /// start.
    pub(crate) fn membership(&self, ensemble: &EnsembleConfig) -> Arc<QuorumVerifier> {
        let membership = self.ask(Subject::Order).order().membership;
        membership.unwrap_or_else(|| Arc::clone(ensemble.view.current()))
    }
}

/// Bytes of all files in the data directories.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct DirSizes {
    pub(crate) snapshots: u64,
    pub(crate) logs: u64,
}

impl Report {
    fn add(&mut self, other: &Report, newest: bool) {
        self.role = self.role.or(other.role);
        self.counters.merge(&other.counters);
        self.connections += other.connections;
        self.outstanding += other.outstanding;
        self.slowed += other.slowed;
        self.watches += other.watches;
        self.data_watches.0 += other.data_watches.0;
        self.data_watches.1 += other.data_watches.1;
        self.data_watches.2 += other.data_watches.2;
        if newest {
            (self.zxid, self.znodes, self.data_bytes) = (other.zxid, other.znodes, other.data_bytes);
        }
    }
}

/// Free bytes of the file system that this process may use.
fn free_bytes(dir: &std::path::Path) -> Option<u64> {
    let system = rustix::fs::statvfs(dir).ok()?;
    Some(system.f_bavail * system.f_frsize)
}

fn dir_bytes(dir: &std::path::Path) -> u64 {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.metadata().ok()).map(|metadata| metadata.len()).sum()
}
