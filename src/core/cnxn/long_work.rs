//! The [work](crate::work) that a client shard spreads over turns: long replies, events for many connections, the
//! removal of many watches, and large reads.
//!
//! A large read takes a good part of a turn, such as a `setWatches` with hundreds of paths. It is answered at once if
//! the turn has room, and the server has memory for output. Otherwise its connection waits for a later turn, in the
//! order of arrival, and small requests of other connections pass it. So a thousand clients that restore their watches
//! delay only each other. Reads that may take several turns have [a queue of their own](super::jobs).

use super::long_reply::listed_at_once_max;
use super::state::{Cnxn, Grant};
use super::wait::Wait;
use super::{Cnxns, namespaces};
use crate::proto::frame::{self, Next, Request};
use crate::proto::op::OpCode;
use crate::request::read;
use crate::tree::Tree;
use crate::work::{self, Job, cost};

/// A read is large from this fraction of a turn on.
const LARGE_READ_FRACTION: usize = 32;
/// Only the ordering shard knows the reply to a `getEphemerals`. It counts as this fraction of a turn.
const EPHEMERALS_FRACTION: usize = 4;
/// Bytes of a `setWatches` or a multiRead for one unit: a usual path takes [`cost::RESTORE_WATCH`].
const WATCH_BYTES_PER_UNIT: usize = 8;
/// The same for the data of a znode, which is copied only once.
const DATA_BYTES_PER_UNIT: usize = 256;

/// A `setWatches` or a multiRead is a job from so many bytes for each unit of a turn on.
const JOB_REQUEST_BYTES_PER_UNIT: usize = 4;
/// A longer multiRead is a job without a look at its parts, because no turn is charged for that look.
const ESTIMATED_REQUEST_BYTES_MAX: usize = 1 << 10;

/// The kinds of long work. They take turns to be first, so none starves.
const KINDS: [fn(&mut Cnxns); 5] =
    [Cnxns::run_jobs, Cnxns::remove_watches, Cnxns::deliver_queued, Cnxns::send_deferred, Cnxns::admit_large_reads];

/// A read that takes a good part of a turn, or more.
pub(super) struct LargeRead {
    /// Its estimated work.
    pub(super) units: usize,
    /// Whether it may take several turns.
    is_job: bool,
}

impl LargeRead {
    /// The queue that it must still pass while the shard is contended.
    pub(super) fn wait_after(&self, grant: Grant) -> Option<Wait> {
        let (needed, wait) = if self.is_job { (Grant::Job, Wait::Job) } else { (Grant::Turn, Wait::Turn) };
        (grant < needed).then_some(wait)
    }
}

impl Cnxns {
    /// Whether [`Cnxns::run_deferred`] has work. It also renews a budget that is spent.
    #[inline]
    pub fn has_deferred_work(&self) -> bool {
        let has_cleanup = self.events.has_work() || self.watches.has_pending_removals();
        self.work.is_spent() || has_cleanup || self.has_runnable_reads() || self.may_admit_long_requests()
    }

    /// Whether a job or a large read can continue. [`Cnxns::take_output`] may cause that.
    #[inline]
    pub fn has_runnable_reads(&self) -> bool {
        self.has_runnable_jobs() || !self.flow.for_turn.is_empty() && !self.flow.output_is_full
    }

    /// Begins a turn, and continues the work that earlier ones have left.
    pub fn run_deferred(&mut self) {
        self.work.renew();
        self.events.begin_turn();
        if self.limits.deferred.must_send_events() {
            self.send_deferred();
        }
        if self.limits.deferred.must_remove_watches() && !self.work.is_spent() {
            self.remove_watches();
        }
        if !self.work.is_spent() {
            self.first_kind = (self.first_kind + 1) % KINDS.len();
        }
        for run in KINDS.iter().cycle().skip(self.first_kind).take(KINDS.len()) {
            if !self.work.is_spent() {
                run(self);
            }
        }
        self.admit_long_requests();
        self.count_deferred();
    }

    /// See [`WorkBudget::take_long_job`](work::WorkBudget::take_long_job).
    pub fn take_long_job(&mut self) -> Option<Job> {
        self.work.take_long_job()
    }

    /// Whether a large read may have to wait.
    #[inline(always)]
    pub(super) fn is_contended(&self) -> bool {
        self.work.is_spent() || !self.flow.for_turn.is_empty() || !self.flow.jobs.is_empty() || self.flow.output_is_full
    }

    /// The first request in `bytes`, if it is a large read.
    #[inline(never)]
    pub(super) fn large_read(&self, cnxn: &Cnxn, bytes: &[u8]) -> Option<LargeRead> {
        let Next::Frame(frame) = frame::peek(bytes, cnxn.dialect.frame_bytes_max(self.settings.frame_bytes_max)) else {
            return None;
        };
        let request = Request::all(&bytes[..size_of::<i32>() + frame.len()]).next()?;
        let op = OpCode::from_client(request.op, cnxn.dialect)?;
        let mut read = self.estimate(cnxn, op, request.body);
        // The connection's queued events come before the reply.
        read.units += self.events.units_for(cnxn);
        (read.is_job || read.units >= (work::turn_units() / LARGE_READ_FRACTION).max(1)).then_some(read)
    }

    fn estimate(&self, cnxn: &Cnxn, op: OpCode, body: &[u8]) -> LargeRead {
        let is_long = body.len() >= JOB_REQUEST_BYTES_PER_UNIT * work::turn_units();
        let reply_bytes = || read::reply_bytes(&self.tree, cnxn.dialect, op, body);
        let has_many_children = || child_count(&self.tree, op, body) > listed_at_once_max();
        let (reply_bytes, is_job) = match op {
            OpCode::GetEphemerals => return LargeRead { units: ephemerals_units(), is_job: false },
            OpCode::GetData => (reply_bytes(), false),
            OpCode::GetChildren | OpCode::GetChildren2 | OpCode::ListFiltered | OpCode::ListDetailed => {
                (reply_bytes(), has_many_children())
            }
            OpCode::GetChildrenPage => (0, has_many_children()),
            OpCode::MultiRead if body.len() <= ESTIMATED_REQUEST_BYTES_MAX && !is_long => {
                let bytes = reply_bytes();
                (bytes, bytes >= read::long_reply_bytes_min())
            }
            // To estimate their replies would cost as much as to make them.
            OpCode::MultiRead => (0, true),
            OpCode::SetWatches | OpCode::SetWatches2 => (0, is_long),
            _ => return LargeRead { units: 0, is_job: false },
        };
        LargeRead { units: read_units(&self.tree, op, body, reply_bytes), is_job }
    }

    fn remove_watches(&mut self) {
        let freed_slots = self.watches.remove_pending(self.work.left().div_ceil(cost::WATCH));
        if self.watches.has_pending_removals() {
            self.work.spend(self.work.left());
        }
        self.counters.dead_watchers_cleared += freed_slots.len() as u64;
        for slot in freed_slots {
            self.slots.release(slot);
        }
    }

    /// Wakes the connections whose large reads fit into this turn.
    fn admit_large_reads(&mut self) {
        while !self.work.is_spent() && !self.flow.output_is_full {
            let Some(slot) = self.flow.for_turn.wake(&mut self.slots).next() else { return };
            let cnxn = &mut self.slots[slot];
            cnxn.grant = Grant::Turn;
            self.work.spend(cnxn.large_read_units);
            self.ready.push(slot);
        }
    }
}

/// Whether a read spends from the budget. The driver's quota of reads limits the others.
#[inline]
pub(super) fn is_charged(op: OpCode, request_bytes: usize, reply_bytes: usize) -> bool {
    WATCH_BYTES_PER_UNIT * request_bytes + reply_bytes >= work::turn_units() || visits_children(op)
}

/// Whether a read visits all children of a znode, however short its reply is. A plain list is often cached.
#[inline]
fn visits_children(op: OpCode) -> bool {
    matches!(op, OpCode::ListFiltered | OpCode::ListDetailed | OpCode::GetChildrenPage)
}

/// The work of a read with a reply of this length.
pub(super) fn read_units(tree: &Tree, op: OpCode, body: &[u8], reply_bytes: usize) -> usize {
    let of_reply = reply_bytes / cost::BYTES_PER_UNIT;
    match op {
        OpCode::SetWatches | OpCode::SetWatches2 | OpCode::MultiRead => body.len() / WATCH_BYTES_PER_UNIT + of_reply,
        OpCode::GetData => reply_bytes / DATA_BYTES_PER_UNIT,
        op if visits_children(op) => {
            // Each child is collected, and then shown. A longer list is made in steps, which spend their own units.
            let visits = 2 * child_count(tree, op, body);
            (cost::VISIT * visits).min(work::turn_units()) + of_reply
        }
        _ => body.len() / cost::BYTES_PER_UNIT + of_reply,
    }
}

/// The number of children of the znode that a request names.
fn child_count(tree: &Tree, op: OpCode, body: &[u8]) -> usize {
    let parent = namespaces::path(op, body).and_then(|path| tree.get(str::from_utf8(path).ok()?));
    parent.map_or(0, |parent| parent.child_count())
}

pub(super) fn ephemerals_units() -> usize {
    work::turn_units() / EPHEMERALS_FRACTION
}
