//! Runs the observer of a trial in this process, measures it, and stops before it could burden the ensemble.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use ringkeeper_common::counted::counted;
use ringkeeper_common::signals;
use ringkeeper_common::size::human_bytes;
use ringkeeper_core::cnxn::Summary;
use ringkeeper_core::lock::{Mutex, level};
use ringkeeper_core::tree::Tree;
use ringkeeper_storage::history::purge::{self, Purger};
use ringkeeper_storage::readers::Tail;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGTSTP};
use tracing_subscriber::filter::LevelFilter;

use super::traffic::Traffic;
use crate::config::Config;
use crate::control::queries::OrderingReport;
use crate::monitoring::Monitor;
use crate::process::log_output::LogOutput;
use crate::process::memory;
use crate::server::run::{self, RunError};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(60);
/// The trial ends if it finds no leader for this time: at its start, and later.
const FIRST_LEADER_TIMEOUT: Duration = Duration::from_secs(15);
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);
/// Each attempt to join may cost the leader a snapshot. The trial ends after this many: at its start, and in total.
const FIRST_ATTEMPTS_MAX: u64 = 3;
const ATTEMPTS_MAX: u64 = 20;
/// Apache's leader queues transactions for a slow observer without a limit, so the trial ends if its lag grows by this.
const LAG_GROWTH_MAX_MS: u64 = 10_000;
/// How long the trial waits for a digest mismatch to pass, also beyond its duration. After that, the next mismatch ends
/// it early.
const MISMATCH_TIMEOUT: Duration = Duration::from_secs(30);
/// The trial ends if the machine has less memory available.
const MEMORY_RESERVE_BYTES: u64 = 256 << 20;
/// It also ends if the disk has less space than this and twice the data, because a member may use the same disk.
const DISK_RESERVE_BYTES: u64 = 512 << 20;
/// Snapshots that stay in the scratch directory. With fewer, the observer keeps more of its log.
const SNAPSHOTS_KEPT: usize = 3;
/// Warnings of the observer that are kept, to explain a failure. The oldest is dropped.
const WARNINGS_MAX: usize = 4;

/// What the observer has seen since it joined.
#[derive(Default)]
pub(super) struct Observation {
    pub(super) duration: Duration,
    pub(super) traffic: Traffic,
    pub(super) digest_mismatches: u64,
    /// Those that no matching digest has followed.
    pub(super) lasting_mismatches: u64,
    /// Since when there are such mismatches.
    mismatch_since: Option<Instant>,
    /// How often it has looked for a leader again.
    pub(super) leader_losses: u64,
    lookings_at_start: Option<u64>,
    /// The age of transactions when they were applied, by the leader's clock, in ms.
    pub(super) lag_ms: Summary,
    pub(super) resident_bytes: u64,
    /// The data at the end.
    pub(super) tree: Option<Tree>,
    /// Why the trial stopped by itself.
    pub(super) stopped: Option<String>,
}

/// Follows the ensemble for `duration`, or until a signal. The observer runs until the process ends.
///
/// Errors: it could not join.
pub(super) fn observe(
    config: Config,
    duration: Option<Duration>,
    is_verbose: bool,
    remarks: &mut dyn io::Write,
) -> Result<Observation, String> {
    let mut observer = RunningObserver::start(config, is_verbose).map_err(|error| error.to_string())?;
    let tree = observer.join()?;
    let znodes = counted(tree.node_count(), "znode");
    let bytes = human_bytes(tree.approximate_data_bytes());
    let _ = writeln!(remarks, "Joined at {}, with {znodes} and {bytes}.", tree.zxid());
    let mut tail = Tail::new(observer.config.log_dir(), tree.zxid());
    // Otherwise it would keep the old content of each znode that changes.
    drop(tree);
    let began = Instant::now();
    let mut reported_at = began;
    let mut seen = Observation::default();
    let mut mismatches_before = 0;
    while seen.stopped.is_none() && !observer.is_interrupted() {
        let overtime = duration.and_then(|duration| began.elapsed().checked_sub(duration));
        let has_new_mismatch = seen.digest_mismatches > mismatches_before;
        let is_over = match seen.mismatch_since {
            Some(since) => {
                overtime >= Some(MISMATCH_TIMEOUT) || has_new_mismatch && since.elapsed() >= MISMATCH_TIMEOUT
            }
            None => overtime.is_some(),
        };
        if is_over {
            break;
        }
        mismatches_before = seen.digest_mismatches;
        thread::sleep(POLL_INTERVAL);
        // The observer may be replacing its files. The next read tries again.
        let _ = tail.search();
        while let Ok(Some((_, entry))) = tail.read() {
            if let Ok(logged) = entry.logged() {
                seen.traffic.add(&logged);
            }
        }
        seen.stopped = observer.measure(&mut seen).err();
        if reported_at.elapsed() >= PROGRESS_INTERVAL {
            reported_at = Instant::now();
            let _ = writeln!(remarks, "{} so far.", counted(seen.traffic.transactions, "transaction"));
        }
    }
    let tree = observer.monitor.get().and_then(|monitor| monitor.control.tree().ok());
    Ok(Observation { duration: began.elapsed(), resident_bytes: memory::bytes_used()[1], tree, ..seen })
}

struct RunningObserver {
    config: Config,
    /// `None` after it has ended.
    thread: Option<JoinHandle<Result<(), RunError>>>,
    monitor: Arc<OnceLock<Arc<Monitor>>>,
    warnings: Arc<Warnings>,
    interrupted: Arc<AtomicBool>,
    /// When it last had a leader, or started.
    led_at: Instant,
    /// The least mean lag between two polls, in ms. It includes the offset between the clocks.
    lag_ms_min: u64,
}

impl RunningObserver {
    fn start(config: Config, is_verbose: bool) -> io::Result<RunningObserver> {
        let warnings = Arc::new(Warnings::default());
        let interrupted = Arc::new(AtomicBool::new(false));
        // Ctrl-Z ends the trial too, because Apache's leader would queue all writes for a suspended observer.
        for signal in
            [SIGINT, SIGTERM, SIGTSTP, SIGHUP].into_iter().filter(|it| *it != SIGHUP || !signals::is_ignored(SIGHUP))
        {
            signal_hook::flag::register(signal, Arc::clone(&interrupted))?;
        }
        let log = tracing_subscriber::fmt().with_target(false).with_ansi(false);
        match is_verbose {
            // A terminal or a pager that stops reading must not stop the observer.
            true => log.with_writer(LogOutput::start(io::stderr())?).init(),
            false => log.with_max_level(LevelFilter::WARN).without_time().with_writer(Arc::clone(&warnings)).init(),
        }
        let report_panic = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            report_panic(panic);
            std::process::exit(super::EXIT_NO_TRIAL.into());
        }));
        // If memory runs out, the kernel ends the trial and not a member. Some sandboxes lack this file.
        let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
        memory::choose_page_size()?;
        let monitor = Arc::new(OnceLock::new());
        let own = config.clone();
        let started = Arc::clone(&monitor);
        let thread = thread::Builder::new().name("observer".to_owned()).spawn(move || {
            let (stopper, stop) = mpsc::channel();
            run::run_observed(&own, &stop, &stopper, &AtomicBool::new(false), |monitor| drop(started.set(monitor)))
        })?;
        let thread = Some(thread);
        let led_at = Instant::now();
        Ok(RunningObserver { config, thread, monitor, warnings, interrupted, led_at, lag_ms_min: u64::MAX })
    }

    fn is_interrupted(&self) -> bool {
        self.interrupted.load(Ordering::Relaxed)
    }

    /// Waits until the observer has the leader's data, and returns it.
    fn join(&mut self) -> Result<Tree, String> {
        while !self.is_interrupted() {
            let order = self.poll(FIRST_LEADER_TIMEOUT, FIRST_ATTEMPTS_MAX)?;
            let monitor =
                self.monitor.get().filter(|it| order.status.is_some() && it.telemetry.total(0).role.is_some());
            if let Some(tree) = monitor.and_then(|monitor| monitor.control.tree().ok()) {
                return Ok(tree);
            }
            thread::sleep(POLL_INTERVAL / 5);
        }
        Err(self.explained("it was interrupted before it had joined"))
    }

    /// Updates `seen`. Errors say why the trial must stop.
    fn measure(&mut self, seen: &mut Observation) -> Result<(), String> {
        let order = self.poll(LEADER_TIMEOUT, ATTEMPTS_MAX)?;
        // The report is empty if the observer has not answered in time.
        let Some(times) = order.times else { return Ok(()) };
        seen.leader_losses = order.counts.lookings - *seen.lookings_at_start.get_or_insert(order.counts.lookings);
        let have_passed = order.counts.passed_digest_mismatches > seen.digest_mismatches - seen.lasting_mismatches;
        let since = match seen.mismatch_since {
            Some(since) if !have_passed => since,
            _ => Instant::now(),
        };
        seen.digest_mismatches = order.counts.digest_mismatches;
        seen.lasting_mismatches = order.counts.lasting_digest_mismatches();
        seen.mismatch_since = (seen.lasting_mismatches > 0).then_some(since);
        let before = std::mem::replace(&mut seen.lag_ms, times.commits.summary);
        let now = times.commits.summary;
        if let Some(mean_ms) = now.sum.saturating_sub(before.sum).checked_div(now.count.saturating_sub(before.count)) {
            self.lag_ms_min = self.lag_ms_min.min(mean_ms);
            if mean_ms - self.lag_ms_min > LAG_GROWTH_MAX_MS {
                return Err(format!("it fell {} s behind the leader", mean_ms / 1000));
            }
        }
        // A failure only leaves more files, and the free space is checked.
        if let Ok(old) = purge::find_purgeable(&self.config.data_dirs(), SNAPSHOTS_KEPT, Purger::Server) {
            let _ = purge::remove(&old.files);
        }
        Ok(())
    }

    /// The state of the observer. Errors say why the trial must stop.
    fn poll(&mut self, leader_timeout: Duration, attempts_max: u64) -> Result<OrderingReport, String> {
        if let Some(ended) = self.thread.take_if(|thread| thread.is_finished()) {
            let error = ended.join().ok().and_then(Result::err);
            return Err(error.map_or_else(|| "the observer has ended".to_owned(), |error| error.to_string()));
        }
        let monitor = self.monitor.get();
        let order = monitor.and_then(|it| it.control.ordering_report().ok()).unwrap_or_default();
        self.check_reserves(monitor.map_or(0, |monitor| monitor.telemetry.total(0).data_bytes))?;
        if order.phase.is_some_and(|phase| phase != "election") {
            self.led_at = Instant::now();
        }
        if order.phase.is_some() && self.led_at.elapsed() > leader_timeout {
            return Err(self.explained(&format!(
                "it found no leader for {} s. The ensemble must run, and accept this machine at its election and quorum \
                 ports, with the same TLS and SASL settings",
                leader_timeout.as_secs()
            )));
        }
        if order.counts.lookings > attempts_max {
            return Err(self.explained(&format!("it lost the connection to the leader {attempts_max} times")));
        }
        Ok(order)
    }

    fn check_reserves(&self, data_bytes: u64) -> Result<(), String> {
        let dir = &self.config.data_dir;
        let free = rustix::fs::statvfs(dir).map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize));
        let reserve = DISK_RESERVE_BYTES + 2 * data_bytes;
        if free < reserve {
            let dir = dir.parent().unwrap_or(dir).display();
            let free = human_bytes(free);
            let reserve = human_bytes(reserve);
            return Err(format!(
                "{dir} has {free} free, and the trial leaves {reserve}. Choose another disk with --dir"
            ));
        }
        match memory::bytes_available() {
            Some(available @ ..MEMORY_RESERVE_BYTES) => {
                Err(format!("only {} of memory are available. Use another machine", human_bytes(available)))
            }
            _ => Ok(()),
        }
    }

    /// A reason with the last warnings of the observer.
    fn explained(&self, reason: &str) -> String {
        let warnings = self.warnings.0.lock();
        let lines: String = warnings.iter().map(|line| format!("\n    {line}")).collect();
        if lines.is_empty() { reason.to_owned() } else { format!("{reason}. The observer's last warnings:{lines}") }
    }
}

/// The last different lines of the log.
#[derive(Default)]
struct Warnings(Mutex<VecDeque<String>, { level::LOG }>);

impl io::Write for &Warnings {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let line = String::from_utf8_lossy(bytes).trim().to_owned();
        let mut lines = self.0.lock();
        // These are about the observer's own settings.
        let is_expected = ["forceSync=no", "Every machine that can reach"].iter().any(|text| line.contains(text));
        if !is_expected && !lines.contains(&line) {
            if lines.len() == WARNINGS_MAX {
                lines.pop_front();
            }
            lines.push_back(line);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
