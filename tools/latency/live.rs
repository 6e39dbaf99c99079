//! Counters that the threads of a load share.

use std::sync::atomic::{AtomicU64, Ordering};

/// All load threads update these at each wake-up. They order no other memory accesses, hence `Relaxed`.
#[derive(Default, Debug)]
pub struct Live {
    completed: AtomicU64,
    /// The longest latency since the last look.
    slowest_ns: AtomicU64,
    last_completion_ns: AtomicU64,
}

impl Live {
    /// Adds completions, the slowest of which took `slowest_ns`.
    pub fn completed(&self, completions: u64, slowest_ns: u64) {
        self.completed.fetch_add(completions, Ordering::Relaxed);
        self.slowest_ns.fetch_max(slowest_ns, Ordering::Relaxed);
    }

    /// Records a completion in any thread at `at_ns`. Returns the time of the previous one, or 0.
    pub fn completion_before(&self, at_ns: u64) -> u64 {
        self.last_completion_ns.fetch_max(at_ns, Ordering::Relaxed)
    }

    /// The number of completions so far, and the longest latency since the last call.
    pub fn sample(&self) -> (u64, u64) {
        (self.completed.load(Ordering::Relaxed), self.slowest_ns.swap(0, Ordering::Relaxed))
    }
}
