//! The queue of requests for the ordering shard.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};
use std::vec;

use ringkeeper_core::node::ordering::OrderingState;
use ringkeeper_core::request::messages::OrderingRequest;

use crate::runtime;
use crate::shard::clock::Clock;
use crate::shard::mesh::Queue;
use crate::telemetry::metrics::BatchCounters;

/// The time to order requests is measured once in this many times, because measuring it takes a part of that time.
const TIMING_SAMPLE_INTERVAL: u32 = 16;

/// The way of requests to [`OrderingState`], on its own core.
///
/// Requests that a connection has just read are ordered at once, while their bytes are in the cache. Other requests
/// wait for the next turn of the ordering shard, and so do all requests that come after them. The core decides how many
/// of them fit into a turn.
pub struct RequestQueue {
    pub(in crate::shard) ordering: Rc<RefCell<OrderingState>>,
    pub(in crate::shard) clock: Clock,
    pub(in crate::shard) waiting: Queue<OrderingRequest>,
    /// Memory for the waiting requests of a turn. Empty between turns.
    taken: Cell<Vec<OrderingRequest>>,
    /// The time at which the first waiting request came.
    since: Cell<Option<Instant>>,
    /// Requests of clients since the last turn.
    requests: Cell<u64>,
    /// How often requests were ordered.
    times: Cell<u32>,
    pub(in crate::shard) turns: RefCell<BatchCounters>,
}

impl RequestQueue {
    pub fn new(ordering: OrderingState, clock: Clock) -> RequestQueue {
        RequestQueue {
            ordering: Rc::new(RefCell::new(ordering)),
            clock,
            waiting: Queue::default(),
            taken: Cell::default(),
            since: Cell::new(None),
            requests: Cell::new(0),
            times: Cell::new(0),
            turns: RefCell::default(),
        }
    }

    /// Adds requests that wait for the next turn.
    pub fn extend(&self, requests: impl IntoIterator<Item = OrderingRequest>) {
        if self.since.get().is_none() {
            self.since.set(Some(runtime::now()));
        }
        self.waiting.extend(requests);
    }

    /// Orders requests at once, if no others wait before them. Not to be called in a turn.
    pub fn order(&self, requests: vec::Drain<'_, OrderingRequest>) {
        if self.waiting.waiting() > 0 {
            return self.extend(requests);
        }
        self.order_now(requests);
        self.waiting.notify();
    }

    fn order_now(&self, requests: vec::Drain<'_, OrderingRequest>) {
        self.times.set(self.times.get().wrapping_add(1));
        let begin = self.times.get().is_multiple_of(TIMING_SAMPLE_INTERVAL).then(runtime::now);
        let counted = requests
            .as_slice()
            .iter()
            .filter(|request| !matches!(request, OrderingRequest::Touch(_) | OrderingRequest::Lease(_)));
        let count: usize = counted.map(OrderingRequest::requests).sum();
        self.requests.set(self.requests.get() + count as u64);
        self.ordering.borrow_mut().order(self.clock.now(), self.clock.wall(), requests);
        if let Some(begin) = begin {
            self.turns.borrow_mut().ordered_in(runtime::now() - begin);
        }
    }

    /// Waits for requests, and orders those that wait.
    pub(in crate::shard) async fn turn(&self) {
        self.waiting.arrived().await;
        let waited = self.since.take().map_or(Duration::ZERO, |since| runtime::now() - since);
        let mut requests = self.taken.take();
        requests.extend(std::iter::from_fn(|| self.waiting.pop()));
        if !requests.is_empty() {
            self.order_now(requests.drain(..));
        }
        self.taken.set(requests);
        match self.requests.take() {
            0 => {}
            count => self.turns.borrow_mut().add(count, waited),
        }
    }
}
