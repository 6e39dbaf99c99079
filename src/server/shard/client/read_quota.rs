//! Limits how many connections read in one round of the runtime.
//!
//! The runtime serves its rings only when all ready tasks have run. If 10,000 clients ping at once, that takes 100 ms,
//! and a write would wait so long at each of its stages: the read, the flush and the reply. With the quota, connections
//! wait for their read in a FIFO queue, and flushes and replies pass them after each round.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use crate::runtime::Rounds;
use crate::shard::mesh::Notify;

/// Connections that may read in one round, which then takes about 1 ms. The others wait for a later one.
const READS_PER_ROUND_MAX: u64 = 128;

/// A place in the order of all reads of a shard.
pub(super) type ReadTicket = u64;

pub(super) struct ReadQuota {
    next: Cell<ReadTicket>,
    /// Earlier tickets may read.
    limit: Cell<ReadTicket>,
    /// The tasks with the tickets from `limit` to `next`. A connection has at most one ticket.
    waiting: RefCell<VecDeque<Waker>>,
    /// Notified when half of a quota is used, so that a shard with few ready connections never reaches the limit.
    running_low: Notify,
}

impl Default for ReadQuota {
    fn default() -> ReadQuota {
        ReadQuota {
            next: Cell::new(0),
            limit: Cell::new(READS_PER_ROUND_MAX),
            waiting: RefCell::default(),
            running_low: Notify::default(),
        }
    }
}

impl ReadQuota {
    /// Whether a connection may read now. If not, it keeps its place in `ticket`, and its task is woken later.
    #[inline]
    pub(super) fn poll_acquire(&self, ticket: &mut Option<ReadTicket>, cx: &Context<'_>) -> Poll<()> {
        let limit = self.limit.get();
        let own = *ticket.get_or_insert_with(|| {
            let own = self.next.replace(self.next.get() + 1);
            if own + READS_PER_ROUND_MAX / 2 >= limit {
                self.running_low.notify();
            }
            if own >= limit {
                self.waiting.borrow_mut().push_back(cx.waker().clone());
            }
            own
        });
        if own >= limit {
            return Poll::Pending;
        }
        *ticket = None;
        Poll::Ready(())
    }

    /// Renews the quota after each round in which it runs low. Never returns.
    pub(super) async fn renew_forever(&self, rounds: &Rounds) {
        loop {
            self.running_low.notified().await;
            rounds.pass().await;
            self.renew();
        }
    }

    fn renew(&self) {
        self.limit.set(self.limit.get().min(self.next.get()) + READS_PER_ROUND_MAX);
        let mut waiting = self.waiting.borrow_mut();
        if !waiting.is_empty() {
            self.running_low.notify();
        }
        let admitted = waiting.len().min(READS_PER_ROUND_MAX as usize);
        waiting.drain(..admitted).for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::rc::Rc;

    use super::*;
    use crate::runtime;

    #[test]
    fn a_burst_reads_in_order_and_other_work_passes_it() {
        const BURST: u64 = 20 * READS_PER_ROUND_MAX;
        for runtime in runtime::available() {
            runtime::choose(runtime);
            let (order, passed_after) = runtime::run(async {
                let (quota, order) = (Rc::<ReadQuota>::default(), Rc::<RefCell<Vec<u64>>>::default());
                let renewed = Rc::clone(&quota);
                let renewing = runtime::spawn(async move { renewed.renew_forever(&Rounds::default()).await });
                let read = |number| {
                    let (quota, order, mut ticket) = (Rc::clone(&quota), Rc::clone(&order), None);
                    runtime::spawn(async move {
                        poll_fn(|cx| quota.poll_acquire(&mut ticket, cx)).await;
                        order.borrow_mut().push(number);
                    })
                };
                let readers: Vec<_> = (0..BURST).map(read).collect();
                let flush = Rc::clone(&order);
                let flush = runtime::spawn(async move {
                    Rounds::default().pass().await;
                    flush.borrow().len() as u64
                });
                for reader in readers {
                    reader.await;
                }
                renewing.cancel();
                (order.take(), flush.await.expect("it runs to its end"))
            });
            assert!(order.into_iter().eq(0..BURST), "{runtime:?}");
            assert!(passed_after <= BURST / 4, "{runtime:?}: after {passed_after} reads");
        }
    }
}
