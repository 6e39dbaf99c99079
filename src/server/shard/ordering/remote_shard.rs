//! The ordering shard's end of the channel to a client shard on another core: which commits the shard gets, and whether
//! it is so far behind that writers must wait (backpressure).

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringkeeper_core::request::results::CommitBatch;

use crate::shard::client::ToClients;
use crate::shard::client::distributor::ShardLoad;
use crate::shard::mesh::Outbox;

/// While a commit has waited longer for a client shard, the server commits no more. Each waiting commit keeps a version
/// of the tree, and delays the reads of that shard.
const LAG_MAX: Duration = Duration::from_millis(20);
/// The same in transactions. With many watchers, a shard needs far longer for them than the writers do.
const LAG_TRANSACTIONS_MAX: usize = 2048;

pub struct RemoteShard {
    outbox: Rc<Outbox<ToClients>>,
    pub load: Arc<ShardLoad>,
    /// Number of messages so far.
    sent: Cell<u64>,
    lag: RefCell<ShardLag>,
}

/// The commits that a shard may not have handled yet.
#[derive(Default)]
struct ShardLag {
    /// Oldest first: the number of its message, counted from 1, when it was sent, and its number of transactions.
    commits: VecDeque<(u64, Instant, usize)>,
    /// Their sum.
    transactions: usize,
}

impl RemoteShard {
    pub fn new(outbox: Rc<Outbox<ToClients>>, load: Arc<ShardLoad>) -> RemoteShard {
        RemoteShard { outbox, load, sent: Cell::new(0), lag: RefCell::default() }
    }

    pub fn send(&self, message: ToClients) {
        self.sent.set(self.sent.get() + 1);
        self.outbox.send(message);
    }

    /// Passes on a commit. A dormant shard is woken only if it `is_addressed`.
    pub fn publish(&self, now: Instant, batch: &Arc<CommitBatch>, is_addressed: bool) {
        if is_addressed || !self.load.store_if_dormant(&batch.tree, self.sent.get()) {
            self.send(ToClients::Committed(Arc::clone(batch)));
            self.lag.borrow_mut().push(self.sent.get(), now, batch.results.len());
        }
    }

    /// Whether further commits must wait for this shard.
    pub fn is_behind(&self, now: Instant) -> bool {
        self.lag.borrow_mut().is_excessive(now, || self.load.handled())
    }
}

impl ShardLag {
    fn push(&mut self, message: u64, now: Instant, transactions: usize) {
        self.commits.push_back((message, now, transactions));
        self.transactions += transactions;
    }

    /// `handled` counts the shard's messages. It is called only at a limit, because it reads memory of another core.
    fn is_excessive(&mut self, now: Instant, handled: impl FnOnce() -> u64) -> bool {
        if !self.exceeds_limits(now) {
            return false;
        }
        let handled = handled();
        let done = self.commits.partition_point(|(message, ..)| *message <= handled);
        self.transactions -= self.commits.drain(..done).map(|(.., transactions)| transactions).sum::<usize>();
        self.exceeds_limits(now)
    }

    fn exceeds_limits(&self, now: Instant) -> bool {
        self.transactions > LAG_TRANSACTIONS_MAX
            || self.commits.front().is_some_and(|(_, sent, _)| now - *sent > LAG_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_is_behind_by_the_age_or_the_number_of_unhandled_transactions() {
        let mut lag = ShardLag::default();
        let begin = Instant::now();
        let late = begin + 2 * LAG_MAX;
        lag.push(1, begin, 1);
        assert!(!lag.is_excessive(begin + LAG_MAX, || unreachable!("no limit is reached")));
        assert!(lag.is_excessive(late, || 0));
        lag.push(3, late, LAG_TRANSACTIONS_MAX);
        assert!(!lag.is_excessive(late, || 1));
        lag.push(4, late, 1);
        assert!(lag.is_excessive(late, || 2));
        assert!(!lag.is_excessive(late, || 3));
        assert_eq!((lag.commits.len(), lag.transactions), (1, 1));
    }
}
