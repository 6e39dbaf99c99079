//! Requests that are queued in their connections.
//!
//! The metrics are those of Apache's commit processor. Source: `CommitProcessor.run`.

use super::Cnxns;
use super::counters::{Latency, Summary};
use super::state::{Cnxn, Pending};
use crate::types::{CnxnId, Instant};

/// A write behind a waiting read pins the version of the tree before it, and a read passes one body of its znode for
/// each later version. With so many such writes in a shard, connections whose last request is a waiting read are not
/// read.
pub(super) const PINNING_WRITES_MAX: usize = 512;

/// The requests of one connection.
#[derive(Clone, Copy, Default, Debug)]
pub struct RequestCounts {
    /// Since its beginning, or since an operator has reset its statistics.
    pub received: u64,
    /// Writes, and the requests that wait behind them.
    pub unanswered: usize,
}

impl Cnxns {
    /// Both counts are 0 if the connection is closed.
    #[inline]
    pub fn request_counts(&self, id: CnxnId) -> RequestCounts {
        let of = |cnxn: &Cnxn| RequestCounts { received: cnxn.counts.received, unanswered: cnxn.pending.len() };
        self.slots.get(id).map(of).unwrap_or_default()
    }
}

impl Cnxn {
    #[inline(always)]
    fn next_write_pins(&self) -> bool {
        self.pending.back().is_some_and(|last| !matches!(last, Pending::Write { .. }))
    }
}

/// Sums over the requests that wait now, in all connections of a shard. Requests enter and leave the queue of a
/// connection only through these functions, so the sums are always right.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) struct QueuedTotals {
    writes: u64,
    /// All other requests. They wait for earlier writes.
    reads: u64,
    /// Connections with waiting requests.
    cnxns: u64,
    outstanding: usize,
    large_bytes: usize,
    memory_bytes: usize,
    /// Writes directly behind another kind of request.
    pinning_writes: usize,
}

impl QueuedTotals {
    pub(super) fn cnxns(&self) -> u64 {
        self.cnxns
    }

    /// The requests that [count](Pending::counts).
    pub(super) fn outstanding(&self) -> usize {
        self.outstanding
    }

    /// The size of all large requests.
    pub(super) fn large_bytes(&self) -> usize {
        self.large_bytes
    }

    /// See [`Pending::memory_bytes`].
    #[inline(always)]
    pub(super) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Whether the next write of this connection would pin a version too many.
    #[inline(always)]
    pub(super) fn pins_too_many(&self, cnxn: &Cnxn) -> bool {
        self.pinning_writes >= PINNING_WRITES_MAX && cnxn.next_write_pins()
    }

    /// Must precede [`QueuedTotals::add`] of one or more writes. Returns whether the first pins a version.
    #[inline(always)]
    pub(super) fn begin_writes(&mut self, cnxn: &Cnxn) -> bool {
        let pins = cnxn.next_write_pins();
        self.pinning_writes += usize::from(pins);
        pins
    }

    /// A request begins to wait, behind all others of its connection.
    #[inline(always)]
    pub(super) fn add(&mut self, cnxn: &mut Cnxn, pending: Pending) {
        *self.of(&pending) += 1;
        self.cnxns += u64::from(cnxn.pending.is_empty());
        self.outstanding += usize::from(pending.counts());
        self.large_bytes += pending.large_bytes();
        self.memory_bytes += pending.memory_bytes();
        cnxn.awaited_bytes += pending.reply_bytes();
        cnxn.pending.push_back(pending);
    }

    /// Takes the oldest request of a connection.
    #[inline(always)]
    pub(super) fn remove(&mut self, cnxn: &mut Cnxn) -> Option<Pending> {
        let pending = cnxn.pending.pop_front()?;
        *self.of(&pending) -= 1;
        if !matches!(pending, Pending::Write { .. }) && matches!(cnxn.pending.front(), Some(Pending::Write { .. })) {
            self.pinning_writes -= 1;
        }
        self.cnxns -= u64::from(cnxn.pending.is_empty());
        self.outstanding -= usize::from(pending.counts());
        self.large_bytes -= pending.large_bytes();
        self.memory_bytes -= pending.memory_bytes();
        cnxn.awaited_bytes -= pending.reply_bytes();
        Some(pending)
    }

    /// Drops all requests of a connection that is closed.
    pub(super) fn forget(&mut self, cnxn: &mut Cnxn) {
        while self.remove(cnxn).is_some() {}
    }

    #[inline(always)]
    fn of(&mut self, pending: &Pending) -> &mut u64 {
        if matches!(pending, Pending::Write { .. }) { &mut self.writes } else { &mut self.reads }
    }
}

/// Figures of the queues at each batch of commits, since the start or `srst`.
#[derive(Clone, Default, Debug)]
pub struct QueueMetrics {
    /// Transactions in the batch.
    pub commits: Summary,
    /// Writes that waited.
    pub writes: Summary,
    /// Other requests that waited.
    pub reads: Summary,
    /// Connections with waiting requests.
    pub cnxns: Latency,
    /// Reads since the last batch that did not have to wait.
    pub reads_at_once: Summary,
    /// Connections with a write that the batch has answered.
    pub answered: Summary,
    /// Requests behind these writes, in each of these connections.
    pub behind: Summary,
    /// Requests behind these writes that could be answered too, in each of these connections.
    pub released: Summary,
    /// The same in all connections together.
    pub released_in_all: Summary,
    /// Reads since the last batch that did not have to wait.
    at_once: u64,
}

impl QueueMetrics {
    pub(super) fn read_at_once(&mut self) {
        self.at_once += 1;
    }

    /// A batch of commits arrives.
    pub(super) fn batch(&mut self, commits: usize, waiting: &QueuedTotals) {
        self.commits.add(commits as u64);
        self.writes.add(waiting.writes);
        self.reads.add(waiting.reads);
        self.cnxns.add(waiting.cnxns);
        self.reads_at_once.add(std::mem::take(&mut self.at_once));
    }

    /// The batch has answered writes of a connection. `behind` requests waited behind these writes, and `left` still
    /// wait. Returns how many requests no longer wait.
    pub(super) fn drained(&mut self, behind: usize, left: usize) -> u64 {
        let released = behind.saturating_sub(left) as u64;
        self.behind.add(behind as u64);
        self.released.add(released);
        released
    }

    /// The batch has answered writes of `answered` connections, and `released` requests behind these writes.
    pub(super) fn batch_done(&mut self, answered: usize, released: u64) {
        self.answered.add(answered as u64);
        self.released_in_all.add(released);
    }

    pub(super) fn turn(&mut self, now: Instant) {
        self.cnxns.turn(now);
    }

    pub(super) fn merge(&mut self, other: &QueueMetrics) {
        self.cnxns.merge(&other.cnxns);
        for (mine, theirs) in [
            (&mut self.commits, &other.commits),
            (&mut self.writes, &other.writes),
            (&mut self.reads, &other.reads),
            (&mut self.reads_at_once, &other.reads_at_once),
            (&mut self.answered, &other.answered),
            (&mut self.behind, &other.behind),
            (&mut self.released, &other.released),
            (&mut self.released_in_all, &other.released_in_all),
        ] {
            mine.merge(theirs);
        }
    }
}
