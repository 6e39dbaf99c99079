//! Limits on client connections, in total and per address. All client shards share them.
//!
//! The process raises its limit on open files as far as it may, as Java does. Clients can use all but
//! [`OPEN_FILES_RESERVED`] of them: the log needs files for new segments, and other servers need connections.
//!
//! Source: `NIOServerCnxnFactory`.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use ringkeeper_common::open_files::open_files_max;
use ringkeeper_core::lock::Mutex;

use crate::config::Config;

/// Open files that clients cannot use: for rings, segments, snapshots, other servers and HTTP. If the process may open
/// fewer than twice as many, half of its files are kept.
pub const OPEN_FILES_RESERVED: u64 = 128;

/// Pause after a connection could not be accepted. Most likely the whole system has no free file descriptors.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Time between two log lines about refused connections.
const REFUSAL_INTERVAL: Duration = Duration::from_secs(5);

/// The open connections and their limits.
pub struct Limits {
    per_address_max: Option<u32>,
    total_max: Option<u32>,
    /// The result of [`open_files_max`], and how many of these files clients cannot use.
    open_files: (u64, u64),
    open: Mutex<(u32, HashMap<IpAddr, u32>)>,
    /// When a refused connection was logged, and how many were refused since.
    last_refusal: Mutex<(Option<Instant>, u64)>,
    rejected: AtomicU64,
    /// Handshakes of TLS in progress.
    handshakes: AtomicU32,
    /// Connections that were closed because too many handshakes were in progress.
    handshakes_exceeded: AtomicU64,
}

/// A handshake in progress; dropping it ends it.
pub struct Handshake(Arc<Limits>);

impl Drop for Handshake {
    fn drop(&mut self) {
        self.0.handshakes.fetch_sub(1, Relaxed);
    }
}

/// The place of an admitted connection. Dropping it frees the place.
pub struct ConnectionPermit {
    limits: Arc<Limits>,
    address: IpAddr,
}

impl Limits {
    /// The limits of the configuration and of the system.
    pub fn new(config: &Config) -> Limits {
        let open_files_max = open_files_max();
        Limits {
            per_address_max: config.max_client_cnxns,
            total_max: config.max_cnxns,
            open_files: (open_files_max, OPEN_FILES_RESERVED.min(open_files_max / 2)),
            open: Mutex::default(),
            last_refusal: Mutex::default(),
            rejected: AtomicU64::default(),
            handshakes: AtomicU32::default(),
            handshakes_exceeded: AtomicU64::default(),
        }
    }

    /// Connections that were not admitted, since the start or `srst`.
    pub fn rejected(&self) -> u64 {
        self.rejected.load(Relaxed)
    }

    /// Handshakes of TLS: those in progress, and those that were refused since the start or `srst`.
    pub fn handshakes(&self) -> (u32, u64) {
        (self.handshakes.load(Relaxed), self.handshakes_exceeded.load(Relaxed))
    }

    /// Resets the counters of refused connections and handshakes.
    pub fn reset_rejected(&self) {
        self.rejected.store(0, Relaxed);
        self.handshakes_exceeded.store(0, Relaxed);
    }

    /// Logs a refused connection. After that, only counts further ones for `REFUSAL_INTERVAL`.
    pub fn log_refusal(&self, refusal: &str) {
        let mut last_refusal = self.last_refusal.lock();
        let (at, silent) = &mut *last_refusal;
        if at.is_some_and(|at: Instant| at.elapsed() < REFUSAL_INTERVAL) {
            *silent += 1;
            return;
        }
        *at = Some(Instant::now());
        let others = match std::mem::take(silent) {
            0 => String::new(),
            silent => format!(" ({silent} more since the last such line)"),
        };
        tracing::warn!("Error accepting new connection: {refusal}{others}");
    }

    /// Admits a connection from that address, or says in Apache's words why not.
    pub fn admit(self: &Arc<Self>, address: IpAddr) -> Result<ConnectionPermit, String> {
        let mut open = self.open.lock();
        let (total, by_address) = &mut *open;
        if let Some(max) = self.total_max.filter(|max| *total >= *max) {
            self.rejected.fetch_add(1, Relaxed);
            return Err(format!("Too many connections max allowed is {max}"));
        }
        let (open_files_max, kept) = self.open_files;
        if u64::from(*total) >= open_files_max - kept {
            self.rejected.fetch_add(1, Relaxed);
            return Err(format!(
                "Too many connections for {open_files_max} open files, {kept} of which are kept for other things. \
                 Raise it with: ulimit -n 65536, or LimitNOFILE=65536 in the systemd unit"
            ));
        }
        let count = by_address.entry(address).or_insert(0);
        if let Some(max) = self.per_address_max.filter(|max| *count >= *max) {
            self.rejected.fetch_add(1, Relaxed);
            return Err(format!("Too many connections from /{address} - max is {max}"));
        }
        *count += 1;
        *total += 1;
        Ok(ConnectionPermit { limits: Arc::clone(self), address })
    }
}

impl ConnectionPermit {
    /// Begins a handshake of TLS, if there are fewer than `max` in progress.
    pub fn begin_handshake(&self, max: Option<u32>) -> Option<Handshake> {
        let limits = &self.limits;
        let before = limits.handshakes.fetch_add(1, Relaxed);
        let handshake = Handshake(Arc::clone(limits));
        if max.is_some_and(|max| before >= max) {
            limits.handshakes_exceeded.fetch_add(1, Relaxed);
            return None;
        }
        Some(handshake)
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut open = self.limits.open.lock();
        let (total, by_address) = &mut *open;
        *total -= 1;
        if let Some(count) = by_address.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                by_address.remove(&self.address);
            }
        }
    }
}
