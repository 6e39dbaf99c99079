//! Rate limits: how many writes a second may proceed. Further ones wait in a queue.
//!
//! The limit of a subtree stands in its quota, as `writesPerSecond`. Apache's servers keep this field and do not use
//! it.
//!
//! A limit is a token bucket, stored as a mark on the clock. Each write moves the mark ahead by its cost: by 10 ms if
//! 100 a second are allowed. While the mark is more than [`BURST_MS`] ahead of the clock, requests wait in the order of
//! their arrival. A request is charged only when it leaves the queue, and is refunded if it is not applied.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::path;
use crate::lock::{Mutex, MutexGuard};
use crate::types::Instant;

/// The field in the limits of a quota.
pub const FIELD: &str = "writesPerSecond";
/// So long a client may write without limit after a pause. More than the time between two looks at waiting writes
/// (`shard::client::TICK_MS`), or else a client that waits for each reply would not reach its limit.
pub const BURST_MS: u64 = 200;
/// The mark is at most so far beyond the burst. A multi with a higher cost is charged only this much, because all other
/// writers wait for it.
pub const DEBT_MS_MAX: u64 = 5000;
/// So long after the last wait a limit counts as reached.
const REACHED_MS: u64 = 1000;
/// Most subtrees with a limit. Further limits have no effect. Each change of a limit copies the list.
const SUBTREES_MAX: usize = 1000;

const NS_PER_MS: u64 = 1_000_000;
const NS_PER_SECOND: u64 = 1_000_000_000;

/// A limit. All threads that serve clients share it.
#[derive(Debug)]
pub struct RateLimit {
    per_second: u32,
    bucket: Mutex<Bucket>,
}

#[derive(Default, Debug)]
struct Bucket {
    /// The mark, in ns on the clock of [`Instant`].
    mark_ns: u64,
    /// The cost in ns of each waiting request, by its number. A connection has at most one.
    queue: BTreeMap<u64, u64>,
    /// Number of requests so far.
    requests: u64,
    /// When a request last had to wait.
    waited_at: Option<Instant>,
}

/// The place of a request in the queue of a limit, and later its charge. If it is dropped before [`Permit::spend`], it
/// costs nothing.
#[derive(Debug)]
pub struct Permit {
    rate: Arc<RateLimit>,
    number: u64,
    cost_ns: u64,
    is_spent: bool,
}

impl RateLimit {
    /// `per_second` must not be 0.
    pub fn new(per_second: u32) -> RateLimit {
        assert!(per_second > 0, "nobody could ever write");
        RateLimit { per_second, bucket: Mutex::default() }
    }

    pub fn per_second(&self) -> u32 {
        self.per_second
    }

    /// Whether requests wait, or had to wait a moment ago.
    pub fn is_reached(&self, now: Instant) -> bool {
        self.bucket().waited_at.is_some_and(|at| now < at.after_ms(REACHED_MS))
    }

    /// Queues a request with so many writes.
    pub fn enqueue(self: &Arc<RateLimit>, writes: u32) -> Permit {
        let cost_ns = self.cost_ns(writes);
        let mut bucket = self.bucket();
        bucket.requests += 1;
        let number = bucket.requests;
        bucket.queue.insert(number, cost_ns);
        Permit { rate: Arc::clone(self), number, cost_ns, is_spent: false }
    }

    fn cost_ns(&self, writes: u32) -> u64 {
        (u64::from(writes) * NS_PER_SECOND / u64::from(self.per_second)).min(DEBT_MS_MAX * NS_PER_MS)
    }

    fn bucket(&self) -> MutexGuard<'_, Bucket> {
        self.bucket.lock()
    }
}

impl Bucket {
    fn charge(&mut self, now: Instant, cost_ns: u64) {
        let mark_max_ns = now.after_ms(BURST_MS + DEBT_MS_MAX).0 * NS_PER_MS;
        self.mark_ns = (self.mark_ns.max(now.0 * NS_PER_MS) + cost_ns).min(mark_max_ns);
    }
}

impl Permit {
    /// Whether the request may proceed. Grants and charges all permits that are due, also those of other threads.
    pub fn is_granted(&self, now: Instant) -> bool {
        let mut bucket = self.rate.bucket();
        while bucket.mark_ns <= now.after_ms(BURST_MS).0 * NS_PER_MS
            && let Some((_, cost_ns)) = bucket.queue.pop_first()
        {
            bucket.charge(now, cost_ns);
        }
        let waits = bucket.queue.contains_key(&self.number);
        if waits {
            bucket.waited_at = Some(now);
        }
        !waits
    }

    /// The request proceeds. The charge stays if its result never becomes known.
    pub fn spend(&mut self) {
        self.is_spent = true;
    }

    /// The request has applied so many writes. Charges or refunds the difference.
    pub fn settle(self, now: Instant, writes: u32) {
        let cost_ns = self.rate.cost_ns(writes);
        if cost_ns > self.cost_ns {
            self.rate.bucket().charge(now, cost_ns - self.cost_ns);
        } else if cost_ns < self.cost_ns {
            let mut bucket = self.rate.bucket();
            bucket.mark_ns = bucket.mark_ns.saturating_sub(self.cost_ns - cost_ns);
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if self.is_spent {
            return;
        }
        let mut bucket = self.rate.bucket();
        if bucket.queue.remove(&self.number).is_none() {
            bucket.mark_ns = bucket.mark_ns.saturating_sub(self.cost_ns);
        }
    }
}

/// The subtrees with a limit, by path.
#[derive(Clone, Default, Debug)]
pub struct RateLimits(BTreeMap<Box<str>, Arc<RateLimit>>);

impl RateLimits {
    /// The limit of the nearest subtree that contains `path`.
    pub fn above(&self, path: &str) -> Option<&Arc<RateLimit>> {
        let mut at = path;
        loop {
            if let Some(rate) = self.0.get(at) {
                return Some(rate);
            }
            at = path::split(at).map(|(parent, _)| parent).filter(|parent| *parent != at)?;
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &Arc<RateLimit>)> {
        self.0.iter().map(|(path, rate)| (&**path, rate))
    }

    /// The limits after a change of one, or `None` if this is the same.
    pub(super) fn with(&self, path: &str, per_second: Option<u32>) -> Option<RateLimits> {
        let before = self.0.get(path).map(|rate| rate.per_second);
        if before == per_second || (before.is_none() && self.0.len() >= SUBTREES_MAX) {
            return None;
        }
        let mut rates = self.clone();
        match per_second {
            Some(per_second) => drop(rates.0.insert(path.into(), Arc::new(RateLimit::new(per_second)))),
            None => drop(rates.0.remove(path)),
        }
        Some(rates)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant(1_000_000);

    /// The spent permit of a request, if it need not wait.
    fn proceed(rate: &Arc<RateLimit>, now: Instant, writes: u32) -> Option<Permit> {
        let mut permit = Some(rate.enqueue(writes)).filter(|permit| permit.is_granted(now))?;
        permit.spend();
        Some(permit)
    }

    /// How many writes proceed at `now`, of those that come one after the other.
    fn at_once(rate: &Arc<RateLimit>, now: Instant) -> u64 {
        std::iter::from_fn(|| proceed(rate, now, 1)).count() as u64
    }

    /// How long the request of a permit waits, in ms.
    fn wait_ms(permit: &Permit) -> Option<u64> {
        (0..2 * DEBT_MS_MAX).find(|ms| permit.is_granted(NOW.after_ms(*ms)))
    }

    #[test]
    fn writes_beyond_the_limit_proceed_in_order_at_its_rate() {
        let rate = Arc::new(RateLimit::new(100));
        // The last of these moves the mark beyond the burst.
        assert_eq!(at_once(&rate, NOW), BURST_MS / 10 + 1);
        let permits = [1, 1, 1].map(|writes| rate.enqueue(writes));
        assert_eq!(wait_ms(&permits[2]), Some(30), "the others come first, even if nobody polls them");
        assert!(rate.is_reached(NOW.after_ms(REACHED_MS)));
        let later = NOW.after_ms(60_000);
        assert!(!rate.is_reached(later) && !RateLimit::new(100).is_reached(Instant(5)));
        assert_eq!(at_once(&rate, later), BURST_MS / 10 + 1, "a pause gives no more than the burst");
    }

    #[test]
    fn a_slow_and_a_fast_limit_are_kept_exactly() {
        for per_second in [1, 3, 1000, 30_000] {
            let rate = Arc::new(RateLimit::new(per_second));
            // A client that always writes, and polls every 100 ms.
            let writes: u64 = (0..200).map(|tick| at_once(&rate, NOW.after_ms(100 * tick))).sum();
            let allowed = 20 * u64::from(per_second);
            let burst = BURST_MS * u64::from(per_second) / 1000 + 2;
            assert!((allowed..=allowed + burst).contains(&writes), "{per_second}: {writes}");
        }
    }

    #[test]
    fn a_request_with_many_writes_counts_for_all_up_to_the_debt_limit() {
        for (writes, debt_ms) in [(30, 3000), (30_000, DEBT_MS_MAX)] {
            let rate = Arc::new(RateLimit::new(10));
            proceed(&rate, NOW, writes).expect("it proceeds as a whole").settle(NOW, writes);
            assert_eq!(wait_ms(&rate.enqueue(1)), Some(debt_ms - BURST_MS));
        }
        let rate = Arc::new(RateLimit::new(10));
        let free: Vec<Permit> = (0..10).filter_map(|_| proceed(&rate, NOW, 0)).collect();
        for permit in free {
            permit.settle(NOW, 30);
        }
        assert_eq!(wait_ms(&rate.enqueue(1)), Some(DEBT_MS_MAX));
    }

    #[test]
    fn requests_that_are_refused_or_abandoned_cost_nothing() {
        let rate = Arc::new(RateLimit::new(10));
        let granted = rate.enqueue(30);
        assert!(granted.is_granted(NOW));
        drop(granted);
        let refused = proceed(&rate, NOW, 30).unwrap();
        let abandoned = rate.enqueue(30);
        let next = rate.enqueue(1);
        assert!(!next.is_granted(NOW));
        drop(abandoned);
        refused.settle(NOW, 0);
        assert!(next.is_granted(NOW));
    }

    #[test]
    fn the_nearest_limit_counts() {
        let rates = RateLimits::default().with("/a", Some(5)).unwrap().with("/a/b", Some(7)).unwrap();
        let found = |path: &str| rates.above(path).map(|rate| rate.per_second);
        assert_eq!(["/a", "/a/x/y", "/a/b", "/a/b/c", "/a/bc"].map(found), [5, 5, 7, 7, 5].map(Some));
        assert_eq!(["/", "/b", "/ab", "", "a"].map(found), [None; 5]);
        assert!(rates.with("/a", Some(5)).is_none(), "nothing has changed");
        let without = rates.with("/a/b", None).unwrap();
        assert_eq!(without.above("/a/b").map(|rate| rate.per_second), Some(5));
        assert!(without.with("/a", None).unwrap().is_empty());
    }

    #[test]
    fn the_number_of_limits_is_limited() {
        let mut rates = RateLimits::default();
        for number in 0..=SUBTREES_MAX {
            rates = rates.with(&format!("/{number}"), Some(1)).unwrap_or(rates);
        }
        assert_eq!(rates.iter().count(), SUBTREES_MAX);
    }
}
