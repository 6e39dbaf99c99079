//! Limits the work that connections cause in one round of the runtime.
//!
//! The runtime serves its rings only when all ready tasks have run. If 10,000 clients ping at once, that takes 100 ms,
//! and a write would wait so long at each of its stages: the read, the flush and the reply. And if one round ordered
//! the multis of all clients, the shard would then be idle until the end of their flush. With the quota, connections
//! wait for their read in a FIFO queue, and flushes and replies pass them after each round.
//!
//! Plain writes are not counted. They are so cheap that the smaller flushes would cost more than they save.
//!
//! The more connections wait, the less each reads at first, down to [`SHORT_READ_BYTES`]. The rest of a longer request
//! waits for a second quota. So a small request does not wait until the long requests of a thousand clients are read.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use futures_lite::future::yield_now;
use ringkeeper_core::request::messages::OrderingRequest;

use crate::runtime::Rounds;
use crate::shard::mesh::Notify;

/// The cost of a read. That of a part of a short multi is 1.
const READ_COST: usize = 6;
/// So many bytes of input add 1 to it.
const BYTES_PER_COST: usize = 4 << 10;
/// The cost of one round, which then takes 1 to 2 ms. Further connections wait for a later one.
const ROUND_COST_MAX: usize = 128 * READ_COST;

/// To read so much costs about as much as the system call.
pub(super) const SHORT_READ_BYTES: usize = 8 << 10;
/// The waiting connections share this for their first reads. A read that ends within a pipelined request costs a copy
/// and a further system call, which a short queue avoids.
const SHARED_READ_BYTES: usize = 1 << 20;

/// A longer multi counts only in the second quota, or each small request of another client would wait for all of them.
const SHORT_MULTI_PARTS_MAX: usize = 32;
/// To decode so many parts of a longer multi costs 1. The ordering shard's [budget](ringkeeper_core::work) limits the
/// rest of its work.
const DECODED_PARTS_PER_COST: usize = 4;

/// A place in the order of all connections that have waited.
pub(super) type ReadTicket = u64;

#[derive(Default)]
pub(super) struct ReadQuota {
    used: Cell<usize>,
    /// Earlier tickets may read.
    first_waiting: Cell<ReadTicket>,
    /// The tasks with the tickets from there on. A connection has at most one ticket.
    waiting: RefCell<VecDeque<Waker>>,
    /// Notified when half of a quota is used, so that a shard with little input never reaches the limit.
    running_low: Notify,
}

impl ReadQuota {
    /// Whether a connection may read now. If not, it keeps its place in `ticket`, and its task is woken later.
    #[inline]
    pub(super) fn poll_acquire(&self, ticket: &mut Option<ReadTicket>, cx: &Context<'_>) -> Poll<()> {
        let mut waiting = self.waiting.borrow_mut();
        match *ticket {
            None if waiting.is_empty() && self.has_room() => self.charge(READ_COST),
            None => {
                *ticket = Some(self.first_waiting.get() + waiting.len() as u64);
                waiting.push_back(cx.waker().clone());
                return Poll::Pending;
            }
            Some(own) if own < self.first_waiting.get() => *ticket = None,
            Some(_) => return Poll::Pending,
        }
        Poll::Ready(())
    }

    /// How much a connection that has waited may read at first.
    pub(super) fn first_read_bytes(&self) -> usize {
        (SHARED_READ_BYTES / (self.waiting.borrow().len() + 1)).max(SHORT_READ_BYTES)
    }

    /// Adds to the cost of this round.
    #[inline]
    fn charge(&self, cost: usize) {
        self.used.set(self.used.get() + cost);
        if self.used.get() >= ROUND_COST_MAX / 2 {
            self.running_low.notify();
        }
    }

    /// Adds the cost of the bytes of a read.
    #[inline]
    pub(super) fn charge_bytes(&self, bytes: usize) {
        if bytes >= BYTES_PER_COST {
            self.charge(bytes / BYTES_PER_COST);
        }
    }

    /// Adds the cost of ordering the short multis among these requests.
    #[inline]
    pub(super) fn charge_short_multis(&self, requests: &[OrderingRequest]) {
        self.charge(requests.iter().map(|request| request.multi_parts(..=SHORT_MULTI_PARTS_MAX)).sum());
    }

    /// Adds the cost of decoding the other multis.
    #[inline]
    pub(super) fn charge_long_multis(&self, requests: &[OrderingRequest]) {
        let parts: usize = requests.iter().map(|request| request.multi_parts(SHORT_MULTI_PARTS_MAX + 1..)).sum();
        if parts > 0 {
            self.charge(parts / DECODED_PARTS_PER_COST);
        }
    }

    /// Renews the quota after each round in which it runs low. Never returns.
    pub(super) async fn renew_forever(&self, rounds: &Rounds) {
        loop {
            self.running_low.notified().await;
            rounds.pass().await;
            self.used.set(0);
            while self.has_room() {
                let Some(first) = self.waiting.borrow_mut().pop_front() else { break };
                self.first_waiting.set(self.first_waiting.get() + 1);
                self.charge(READ_COST);
                first.wake();
                // Its read decides whether the next one has room.
                yield_now().await;
            }
        }
    }

    fn has_room(&self) -> bool {
        self.used.get() < ROUND_COST_MAX
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::rc::Rc;

    use super::*;
    use crate::runtime;

    #[test]
    fn first_reads_get_shorter_as_more_connections_wait() {
        let quota = ReadQuota::default();
        let cx = Context::from_waker(Waker::noop());
        quota.charge(ROUND_COST_MAX);
        let after_another = |_| {
            assert!(quota.poll_acquire(&mut None, &cx).is_pending());
            quota.first_read_bytes()
        };
        let bytes: Vec<usize> = (0..1000).map(after_another).collect();
        assert_eq!([bytes[30], bytes[126], bytes[999]], [32 << 10, SHORT_READ_BYTES, SHORT_READ_BYTES]);
    }

    #[test]
    fn a_burst_reads_in_order_and_other_work_passes_it() {
        for (runtime, cost) in runtime::available().flat_map(|runtime| [(runtime, 0), (runtime, ROUND_COST_MAX / 4)]) {
            let burst = (20 * ROUND_COST_MAX / (READ_COST + cost)) as u64;
            runtime::choose(runtime);
            let (order, passed_after) = runtime::run(async {
                let quota = Rc::<ReadQuota>::default();
                let order = Rc::<RefCell<Vec<u64>>>::default();
                let renewed = Rc::clone(&quota);
                let renewing = runtime::spawn(async move { renewed.renew_forever(&Rounds::default()).await });
                let read = |number| {
                    let quota = Rc::clone(&quota);
                    let order = Rc::clone(&order);
                    let mut ticket = None;
                    runtime::spawn(async move {
                        poll_fn(|cx| quota.poll_acquire(&mut ticket, cx)).await;
                        quota.charge(cost);
                        order.borrow_mut().push(number);
                    })
                };
                let readers: Vec<_> = (0..burst).map(read).collect();
                let flush = Rc::clone(&order);
                let flush = runtime::spawn(async move {
                    Rounds::default().pass().await;
                    flush.borrow().len() as u64
                });
                for reader in readers {
                    reader.await;
                }
                renewing.cancel();
                let order = order.take();
                let passed_after = flush.await.expect("it runs to its end");
                (order, passed_after)
            });
            assert!(order.into_iter().eq(0..burst), "{runtime:?}");
            assert!(passed_after <= burst / 4, "{runtime:?}: after {passed_after} reads");
        }
    }
}
