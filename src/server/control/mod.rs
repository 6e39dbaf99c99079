//! Queries and commands to the shards. Each blocks its caller, and fails if a shard does not reply in time.
//!
//! A query is a function that waits in the mailbox of a shard. The shard runs it at its next tick, and the caller joins
//! the results, so that a long reply delays no client.

use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use ringkeeper_core::cnxn::Cnxns;
use ringkeeper_core::lock::Mutex;
use ringkeeper_core::node::ordering::Engine;
use ringkeeper_core::request::pipeline::Pipeline;
use ringkeeper_core::tree::DataTree;
use ringkeeper_core::types::{self, Zxid};
use ringkeeper_core::zab::peer::Peer;

pub use self::backups::BackupRequest;
pub use self::in_process_client::InProcessClient;
use crate::process::limits::Limits;
use crate::telemetry::{BEAT_INTERVAL, Shard, Telemetry};

pub(crate) mod backups;
pub(crate) mod in_process_client;
pub(crate) mod lists;
pub(crate) mod queries;
pub(crate) mod watches;

/// How long a query waits for a shard.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The same for a shard that has not started, or has already been silent for [`QUERY_TIMEOUT`].
const SILENT_SHARD_TIMEOUT: Duration = Duration::from_millis(500);
/// Queries that wait for one shard. A further one makes the oldest fail.
const MAILBOX_MAX: usize = 256;
/// Apache's default trace mask. It has no effect here.
const TRACE_MASK: i64 = 306;

/// A query to a client shard. It is called again, between other work, until it returns true.
pub type ClientQuery = Box<dyn FnMut(&mut Cnxns) -> bool + Send>;
type OrderingQuery = Box<dyn FnOnce(&OrderingView<'_>) + Send>;

/// See the module.
pub struct Control {
    telemetry: Arc<Telemetry>,
    pub(crate) limits: Arc<Limits>,
    pub(crate) trace_mask: AtomicI64,
    query_timeout: Duration,
    client_queries: Vec<Mutex<VecDeque<ClientQuery>>>,
    ordering_queries: Mutex<VecDeque<OrderingQuery>>,
    /// Set if the ordering shard must reset its counters.
    is_reset_due: AtomicBool,
    /// Snapshots and restores that the ordering shard has to do, in order.
    backup_requests: Mutex<VecDeque<BackupRequest>>,
    /// In-process clients that wait for the first client shard.
    in_process_clients: Mutex<Vec<InProcessClient>>,
}

/// Why a query has no reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum QueryError {
    Loading,
    Timeout(Shard),
}

impl fmt::Display for QueryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            QueryError::Loading => f.write_str("the server loads its data"),
            QueryError::Timeout(shard) => write!(f, "{shard} does not answer"),
        }
    }
}

impl std::error::Error for QueryError {}

/// The state of the ordering shard at a tick.
pub struct OrderingView<'a> {
    pub now: types::Instant,
    pub head: &'a DataTree,
    pub committed: Zxid,
    /// On a standalone server and on a leader.
    pub pipeline: Option<&'a Pipeline>,
    pub peer: Option<&'a Peer>,
}

impl OrderingView<'_> {
    /// `None` while a member changes its role.
    pub fn of(engine: &Engine, now: types::Instant) -> Option<OrderingView<'_>> {
        match engine {
            Engine::Standalone(pipeline) => Some(OrderingView {
                now,
                head: pipeline.head(),
                committed: pipeline.committed(),
                pipeline: Some(pipeline),
                peer: None,
            }),
            Engine::Ensemble(peer) => {
                let (head, committed) = peer.state()?;
                Some(OrderingView { now, head, committed, pipeline: peer.pipeline(), peer: Some(peer) })
            }
        }
    }
}

/// The reply that a shard is going to send.
struct Pending<T> {
    reply: mpsc::Receiver<T>,
    deadline: Instant,
    error: QueryError,
}

impl<T> Pending<T> {
    fn wait(self) -> Result<T, QueryError> {
        self.reply.recv_timeout(self.deadline.saturating_duration_since(Instant::now())).map_err(|_| self.error)
    }
}

impl Control {
    pub fn new(telemetry: Arc<Telemetry>, limits: Arc<Limits>) -> Control {
        Control {
            client_queries: telemetry.reports.iter().map(|_| Mutex::default()).collect(),
            telemetry,
            limits,
            trace_mask: AtomicI64::new(TRACE_MASK),
            query_timeout: QUERY_TIMEOUT,
            ordering_queries: Mutex::default(),
            is_reset_due: AtomicBool::default(),
            backup_requests: Mutex::default(),
            in_process_clients: Mutex::default(),
        }
    }

    /// Runs the queries to the ordering shard, which calls this at each tick.
    pub fn serve_ordering(&self, view: &OrderingView<'_>) {
        let queries = std::mem::take(&mut *self.ordering_queries.lock());
        for query in queries {
            query(view);
        }
    }

    /// Runs the queries to a client shard, which calls this at each tick. Returns the unfinished ones.
    pub fn serve_clients(&self, shard: usize, cnxns: &mut Cnxns) -> VecDeque<ClientQuery> {
        let mut queries = std::mem::take(&mut *self.client_queries[shard].lock());
        queries.retain_mut(|query| !query(cnxns));
        queries
    }

    /// Replaces `QUERY_TIMEOUT`, for shards that run under a profiler.
    #[cfg(feature = "sim")]
    pub fn set_query_timeout(&mut self, timeout: Duration) {
        self.query_timeout = timeout;
    }

    /// Whether a query waits for this shard.
    #[cfg(feature = "sim")]
    pub fn has_queries(&self, shard: Shard) -> bool {
        match shard {
            Shard::Clients(shard) => !self.client_queries[shard].lock().is_empty(),
            Shard::Ordering => !self.ordering_queries.lock().is_empty(),
            Shard::Broadcast | Shard::Election => false,
        }
    }

    /// Whether the ordering shard must reset its counters. True once after each request. To be called before
    /// [`Control::serve_ordering`], so that its replies contain only later events.
    pub fn take_reset(&self) -> bool {
        self.is_reset_due.swap(false, Relaxed)
    }

    /// Resets all counters except those of connections. Source: `ServerStats.reset`.
    pub(crate) fn reset_stats(&self) -> Result<(), QueryError> {
        self.is_reset_due.store(true, Relaxed);
        self.query_clients(|shard| {
            let telemetry = Arc::clone(&self.telemetry);
            move |cnxns| {
                *cnxns.counters_mut() = Default::default();
                telemetry.publish(shard, cnxns);
                Some(())
            }
        })?;
        self.limits.reset_rejected();
        self.telemetry.reset();
        Ok(())
    }

    /// Fails if a shard has been silent for [`QUERY_TIMEOUT`], and still is. The whole process may have been paused.
    pub(crate) fn check_shards(&self) -> Result<(), QueryError> {
        let silent = self.telemetry.silences().filter(|(_, silence)| *silence > Some(self.query_timeout));
        for (shard, _) in silent {
            match shard {
                Shard::Clients(shard) => self.send(shard, |_| Some(())).wait()?,
                Shard::Ordering => self.query_ordering(|_| ())?,
                Shard::Broadcast | Shard::Election => self.await_heartbeat(shard)?,
            }
        }
        Ok(())
    }

    /// Gives a silent shard that takes no queries as much time for a sign of life as the others get for a reply.
    fn await_heartbeat(&self, shard: Shard) -> Result<(), QueryError> {
        let deadline = Instant::now() + SILENT_SHARD_TIMEOUT;
        while self.telemetry.silence(shard) > Some(self.query_timeout) {
            if Instant::now() >= deadline {
                return Err(QueryError::Timeout(shard));
            }
            std::thread::sleep(BEAT_INTERVAL);
        }
        Ok(())
    }

    fn query_ordering<T: Send + 'static>(
        &self,
        query: impl FnOnce(&OrderingView<'_>) -> T + Send + 'static,
    ) -> Result<T, QueryError> {
        let (sender, reply) = mpsc::channel();
        // Sending fails if the caller no longer waits.
        let query: OrderingQuery = Box::new(move |view| drop(sender.send(query(view))));
        self.post(Shard::Ordering, &self.ordering_queries, query, reply).wait()
    }

    /// `make` makes the query for each client shard: see [`Control::send`].
    fn query_clients<T: Send + 'static, Q>(&self, make: impl Fn(usize) -> Q) -> Result<Vec<T>, QueryError>
    where
        Q: FnMut(&mut Cnxns) -> Option<T> + Send + 'static,
    {
        let pending: Vec<_> = (0..self.client_queries.len()).map(|shard| self.send(shard, make(shard))).collect();
        pending.into_iter().map(Pending::wait).collect()
    }

    /// Sends a query to a client shard, which repeats it until it has a result.
    fn send<T: Send + 'static>(
        &self,
        shard: usize,
        mut query: impl FnMut(&mut Cnxns) -> Option<T> + Send + 'static,
    ) -> Pending<T> {
        let (sender, reply) = mpsc::channel();
        let query: ClientQuery = Box::new(move |cnxns| query(cnxns).map(|result| sender.send(result)).is_some());
        self.post(Shard::Clients(shard), &self.client_queries[shard], query, reply)
    }

    fn post<Q, T>(&self, shard: Shard, mailbox: &Mutex<VecDeque<Q>>, query: Q, reply: mpsc::Receiver<T>) -> Pending<T> {
        let mailbox = &mut *mailbox.lock();
        mailbox.drain(..(mailbox.len() + 1).saturating_sub(MAILBOX_MAX));
        mailbox.push_back(query);
        let (timeout, error) = match self.telemetry.silence(shard) {
            None => (SILENT_SHARD_TIMEOUT, QueryError::Loading),
            Some(silence) if silence > self.query_timeout => (SILENT_SHARD_TIMEOUT, QueryError::Timeout(shard)),
            Some(_) => (self.query_timeout, QueryError::Timeout(shard)),
        };
        Pending { reply, deadline: Instant::now() + timeout, error }
    }
}
