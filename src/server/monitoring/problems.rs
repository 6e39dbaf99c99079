//! The problems that a server can find in itself, each with a remedy. `ensemble.rs` joins those of all members.

use std::path::PathBuf;

use ringkeeper_common::open_files::open_files;

use super::members::{Disk, Problem};
use super::{Monitor, Sample, dir_bytes};

/// A disk is a problem if a smaller part of it is free.
const FREE_LOW: f64 = 0.1;
/// It is none if this much is free, and as much again as the server's files take.
const FREE_AMPLE_BYTES: u64 = 5 << 30;
/// The problem is urgent if a smaller part of the disk is free.
const FREE_SHORT: f64 = 0.03;
/// Slower flushes are a problem, because every write waits for one.
const FLUSH_SLOW_US: f32 = 100_000.0;
/// Open files are a problem if a larger part of the allowed number is in use.
const OPEN_FILES_WARNING: f64 = 0.8;
const DAY_SECONDS: i64 = 24 * 3600;
/// A certificate that expires sooner is a problem. `monitoring/alerts.yml` has the same limit.
const CERTIFICATE_SECONDS_MIN: i64 = 14 * DAY_SECONDS;

impl Problem {
    pub(super) fn new(is_urgent: bool, what: String, remedy: &str) -> Problem {
        Problem { is_urgent, what, remedy: remedy.to_owned(), is_common: false, is_unknown: false }
    }

    /// The same problem, for a reader who is not at that server.
    pub(super) fn of_server(self, id: i64) -> Problem {
        let what = match self.what.strip_prefix("This server ") {
            Some(rest) => format!("Server {id} {rest}"),
            None => format!("Server {id}: {}", self.what),
        };
        Problem { what, ..self }
    }
}

impl Disk {
    /// Whether it has no room for another segment of the log.
    pub(super) fn is_full(&self, segment_bytes: u64) -> bool {
        self.free < segment_bytes
    }
}

impl Monitor {
    /// Current and imminent problems of this server, the urgent ones first.
    pub(super) fn own_problems(&self, Sample { order, total, error }: &Sample, disks: &[Disk]) -> Vec<Problem> {
        let mut problems = Vec::new();
        let mut put =
            |is_urgent: bool, what: String, remedy: &str| problems.push(Problem::new(is_urgent, what, remedy));
        if let Some(error) = error {
            put(true, format!("This server hangs: {error}."), "Check its disk and its CPU. Restart it if that lasts.");
        }
        match self.certificate_seconds_left() {
            Some(..=0) => {
                let what = "This server has an expired certificate.".to_owned();
                put(
                    true,
                    what,
                    "Connections that check it fail. Replace the file that `ringkeeper check-config` names.",
                );
            }
            Some(seconds @ ..CERTIFICATE_SECONDS_MIN) => {
                let what = format!("This server has a certificate that expires within {} h.", (seconds + 3599) / 3600);
                put(false, what, "Replace the file that `ringkeeper check-config` names. No restart is needed.");
            }
            _ => {}
        }
        let without_leader = "It looks for a leader, and its log says why it finds none. If most servers have lost \
                              their data, see \"When a majority is lost\" in docs/ensembles.md before you start them.";
        match total.role {
            None if self.config.ensemble.is_none() => {
                put(true, "This server serves no clients.".into(), "See its log.")
            }
            None => put(true, "This server serves no clients.".into(), without_leader),
            Some("read-only") => put(true, "This server answers reads only.".into(), without_leader),
            Some(_) => {}
        }
        if order.counts.digest_mismatches > 0 {
            let what = "The tree differed from the leader's after a transaction.".to_owned();
            put(true, what, "Compare all servers first: see \"Digest mismatch\" in docs/troubleshooting.md.");
        }
        for disk in disks {
            let free = disk.free as f64 / disk.size.max(1) as f64;
            let remedy =
                "Run `ringkeeper purge`, or enlarge the disk: on a full one writes fail. Never delete ringlog.*.";
            if disk.is_full(self.config.log.segment_bytes) {
                put(true, format!("{} is full.", disk.dir), remedy);
            } else if free < FREE_LOW && disk.free < FREE_AMPLE_BYTES + disk.used {
                put(free < FREE_SHORT, format!("{} has {:.0} % free.", disk.dir, 100.0 * free), remedy);
            }
        }
        if let Some(p99) = self.telemetry.history.last_minute("flush_p99_us").filter(|p99| *p99 > FLUSH_SLOW_US) {
            let what = format!("The slowest flush of the last minute took {:.0} ms.", p99 / 1000.0);
            put(false, what, "Every write waits for one. Look who else uses the disk.");
        }
        let (open, open_max) = open_files();
        if open as f64 > OPEN_FILES_WARNING * open_max as f64 {
            let what = format!("{open} of {open_max} files are open.");
            put(false, what, "Each connection takes one. Raise LimitNOFILE or ulimit -n.");
        }
        problems.sort_by_key(|problem| !problem.is_urgent);
        problems
    }

    pub(crate) fn disks(&self) -> Vec<Disk> {
        let mut dirs = vec![self.config.snapshot_dir(), self.config.log_dir()];
        dirs.dedup();
        let disk = |dir: PathBuf| {
            let system = rustix::fs::statvfs(&dir).ok()?;
            let [free, size] = [system.f_bavail, system.f_blocks].map(|blocks| blocks * system.f_frsize);
            let used = dir_bytes(&dir);
            Some(Disk { dir: std::path::absolute(&dir).unwrap_or(dir).display().to_string(), used, free, size })
        };
        dirs.into_iter().filter_map(disk).collect()
    }
}
