//! The [work](crate::work) that a client shard spreads over turns: long replies, events for many connections, the
//! removal of many watches, and large reads.
//!
//! A large read takes a good part of a turn, such as a `setWatches` with hundreds of paths. It is answered at once if
//! the turn has room. Otherwise its connection waits for a later turn, in the order of arrival, and small requests of
//! other connections pass it. So a thousand clients that restore their watches delay only each other.

use super::state::Cnxn;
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

/// The kinds of long work. They take turns to be first, so none starves.
const JOBS: [fn(&mut Cnxns); 5] = [
    Cnxns::continue_replies,
    Cnxns::remove_watches,
    Cnxns::deliver_queued,
    Cnxns::send_deferred,
    Cnxns::admit_large_reads,
];

impl Cnxns {
    /// Whether [`Cnxns::run_deferred`] has work. It also renews a budget that is spent.
    #[inline]
    pub fn has_deferred_work(&self) -> bool {
        let has_events = !self.events.is_empty() || !self.deferred_sends.is_empty();
        self.is_contended() || has_events || !self.long_replies.is_empty() || self.watches.has_pending_removals()
    }

    /// Whether a long reply can continue. [`Cnxns::take_output`] may cause that.
    pub fn has_long_replies(&self) -> bool {
        !self.long_replies.is_empty()
    }

    /// Begins a turn, and continues the work that earlier ones have left.
    pub fn run_deferred(&mut self) {
        self.work.renew();
        self.first_job = (self.first_job + 1) % JOBS.len();
        for job in JOBS.iter().cycle().skip(self.first_job).take(JOBS.len()) {
            if !self.work.is_spent() {
                job(self);
            }
        }
    }

    /// See [`WorkBudget::take_long_job`](work::WorkBudget::take_long_job).
    pub fn take_long_job(&mut self) -> Option<Job> {
        self.work.take_long_job()
    }

    /// Whether a large read must wait for a later turn.
    #[inline(always)]
    pub(super) fn is_contended(&self) -> bool {
        self.work.is_spent() || !self.flow.for_turn.is_empty()
    }

    /// The estimated work of the first request in `bytes`, if it is a large read.
    #[inline(never)]
    pub(super) fn large_read_units(&self, cnxn: &Cnxn, bytes: &[u8]) -> Option<usize> {
        let Next::Frame(frame) = frame::peek(bytes, cnxn.dialect.frame_bytes_max(self.settings.frame_bytes_max)) else {
            return None;
        };
        let request = Request::all(&bytes[..size_of::<i32>() + frame.len()]).next()?;
        let op = OpCode::from_client(request.op, cnxn.dialect)?;
        // The connection's queued events come before the reply.
        let units = self.events.units_for(cnxn) + self.estimated_units(cnxn, op, request.body);
        Some(units).filter(|units| *units >= (work::turn_units() / LARGE_READ_FRACTION).max(1))
    }

    fn estimated_units(&self, cnxn: &Cnxn, op: OpCode, body: &[u8]) -> usize {
        let reply_bytes = match op {
            OpCode::GetEphemerals => return ephemerals_units(),
            // To estimate their replies would cost as much as to make them.
            OpCode::SetWatches | OpCode::SetWatches2 | OpCode::MultiRead | OpCode::GetChildrenPage => 0,
            OpCode::GetData
            | OpCode::GetChildren
            | OpCode::GetChildren2
            | OpCode::ListFiltered
            | OpCode::ListDetailed => read::reply_bytes(&self.tree, cnxn.dialect, op, body),
            _ => return 0,
        };
        read_units(&self.tree, op, body, reply_bytes)
    }

    fn continue_replies(&mut self) {
        while !self.work.is_spent()
            && let Some(id) = self.long_replies.pop_front()
        {
            self.continue_long_reply(id);
            self.work.spend(cost::SEND);
        }
        self.check_watch_limit();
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
        while !self.work.is_spent() {
            let Some(slot) = self.flow.for_turn.wake(&mut self.slots).next() else { return };
            let cnxn = &mut self.slots[slot];
            cnxn.has_turn = true;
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
            let parent = namespaces::path(op, body).and_then(|path| tree.get(str::from_utf8(path).ok()?));
            // Each child is collected, and then shown. A longer list is made in steps, which spend their own units.
            let visits = 2 * parent.map_or(0, |parent| parent.child_count());
            (cost::VISIT * visits).min(work::turn_units()) + of_reply
        }
        _ => body.len() / cost::BYTES_PER_UNIT + of_reply,
    }
}

pub(super) fn ephemerals_units() -> usize {
    work::turn_units() / EPHEMERALS_FRACTION
}
