//! Budgets: limits that hold for the whole server, although each client shard counts only its own connections.
//!
//! A budget is a ledger behind a lock. Each shard has a [`Share`] of it, and *holds* a little more than it *uses*:
//! it borrows a chunk at a time, and counts within that chunk alone. So the usual request takes no lock. A shard
//! returns what it does not use at each tick, and at once if the budget is exhausted.
//!
//! The ledger also settles the two cases in which shards compete:
//!
//! * **Backpressure.** A shard that needs room [requests](Share::request) it, and joins a queue. Returned room goes to
//!   the shards in that queue, in order, and nobody borrows past them.
//! * **Overdraft.** Memory is counted after it has been taken, so the shards may use more than the limit. The shard
//!   with the largest consumer must then [release](Share::must_release) it.
//!
//! A shard never waits for another one. It only notes [which shards to wake](Wakeups), and a woken shard
//! [reports](Share::report). No wake-up is lost, because each of these changes of the ledger causes one:
//!
//! | change | wakes |
//! | --- | --- |
//! | room is granted | the shard that gets it |
//! | the queue gets its first entry | each shard that holds anything. From then on they see the exhausted budget |
//! | a shard finds an overdraft, and has not the largest consumer | each shard that may have a larger one |
//!
//! The result depends only on the order of the calls, so the simulator repeats it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use crate::lock::Mutex;

/// The budgets of a server. A clone refers to the same ones.
#[derive(Clone)]
pub struct Budgets {
    /// `globalOutstandingLimit`.
    pub(super) outstanding: Arc<Budget>,
    /// `request_throttle_max_requests`.
    pub(super) throttle: Arc<Budget>,
    /// `largeRequestMaxBytes`.
    pub(super) large_requests: Arc<Budget>,
    pub(super) watches: Arc<Budget>,
    pub(super) unsent_output: Arc<Budget>,
    /// Input that was read in search of pings, behind a rate limit or the throttle.
    pub(super) read_ahead: Arc<Budget>,
    pub(super) cached_lists: Arc<Budget>,
    pub(super) deferred_work: Arc<Budget>,
}

impl Budgets {
    /// For so many client shards, at most 64.
    pub fn new(shards: usize) -> Budgets {
        Budgets {
            outstanding: Budget::new(shards),
            throttle: Budget::new(shards),
            large_requests: Budget::new(shards),
            watches: Budget::new(shards),
            unsent_output: Budget::new(shards),
            read_ahead: Budget::new(shards),
            cached_lists: Budget::new(shards),
            deferred_work: Budget::new(shards),
        }
    }
}

pub(super) struct Budget {
    shards: usize,
    ledger: Mutex<Ledger>,
    /// Whether nothing is left to borrow. Written under the lock, and only when it changes.
    is_exhausted: OwnCacheLine<AtomicBool>,
}

#[repr(align(128))]
struct OwnCacheLine<T>(T);

struct Ledger {
    /// By the number of the shard.
    accounts: Vec<Account>,
    /// The shards that wait for room, each at most once, with the amount that it still gets. If there are any, nothing
    /// can be borrowed.
    queue: VecDeque<(usize, usize)>,
}

/// What a shard has reported last.
#[derive(Clone, Copy, Default)]
struct Account {
    used: usize,
    /// At least `used`.
    held: usize,
    /// Further room from the queue, which the shard has not collected yet.
    granted: usize,
    /// No consumer that the shard could release is larger.
    largest: usize,
}

/// One shard's part of a budget. Its owner counts what it uses, and passes that number to each call.
pub(super) struct Share {
    budget: Arc<Budget>,
    wakeups: Wakeups,
    /// Of the whole server. All shares of a budget have the same.
    limit: usize,
    chunk: usize,
    held: usize,
    /// What the other shards had reported when this one last did.
    used_by_others: usize,
    /// The room that this shard waits for.
    wanted: usize,
    /// The queue grants room only in multiples of this.
    step: usize,
    /// See [`Account::largest`].
    largest: usize,
}

/// The other shards that one shard must wake. All its shares add to the same set.
#[derive(Clone)]
pub(super) struct Wakeups {
    own_shard: usize,
    /// A bit for each shard. Only one thread uses it.
    shards: Arc<AtomicU64>,
}

/// How much a shard borrows at once.
#[derive(Clone, Copy)]
pub(super) struct ChunkSize {
    /// The chunks of all shards together are at most the limit divided by this.
    pub(super) divisor: usize,
    pub(super) max: usize,
}

impl ChunkSize {
    /// For an amount of memory, in bytes.
    pub(super) const MEMORY: ChunkSize = ChunkSize { divisor: 64, max: 256 << 10 };
    /// Every change is reported.
    pub(super) const EXACT: ChunkSize = ChunkSize { divisor: 1, max: 0 };
}

impl Budget {
    pub(super) fn new(shards: usize) -> Arc<Budget> {
        assert!(shards <= u64::BITS as usize, "`Wakeups` has a bit for each shard");
        let ledger = Ledger { accounts: vec![Account::default(); shards], queue: VecDeque::new() };
        Arc::new(Budget { shards, ledger: Mutex::new(ledger), is_exhausted: OwnCacheLine(AtomicBool::new(false)) })
    }
}

impl Share {
    /// The share of the shard that owns `wakeups`. It holds nothing yet.
    pub(super) fn new(budget: &Arc<Budget>, wakeups: &Wakeups, limit: usize, chunk: ChunkSize) -> Share {
        Share {
            budget: Arc::clone(budget),
            wakeups: wakeups.clone(),
            limit,
            chunk: chunk.max.min(limit / chunk.divisor / budget.shards),
            held: 0,
            used_by_others: 0,
            wanted: 0,
            step: 1,
            largest: 0,
        }
    }

    /// Lets returned room accumulate until the queue can grant `step` at once. Requests must be multiples of it.
    pub(super) fn granting_in(self, step: usize) -> Share {
        Share { step, ..self }
    }

    pub(super) fn limit(&self) -> usize {
        self.limit
    }

    /// The limit divided by the number of shards.
    pub(super) fn fair_part(&self) -> usize {
        self.limit / self.budget.shards
    }

    pub(super) fn chunk(&self) -> usize {
        self.chunk
    }

    /// So much the shard may use without another call.
    pub(super) fn held(&self) -> usize {
        self.held
    }

    /// What the whole server uses, as far as this shard knows.
    pub(super) fn total(&self, used: usize) -> usize {
        self.used_by_others + used
    }

    /// Reports `used` if it has outgrown what the shard holds, or if the shard holds too much. Must follow each
    /// decrease, or other shards wait until the next tick.
    #[inline]
    pub(super) fn update(&mut self, used: usize) {
        // After an overdraft, this wraps around to a large number.
        let unused = self.held.wrapping_sub(used);
        if unused > 2 * self.chunk || unused > 0 && self.is_exhausted() {
            self.exchange(used, self.chunk, |_, _| ());
        }
    }

    /// Reports `used`, returns all unused room, and collects the room that was granted.
    pub(super) fn report(&mut self, used: usize) {
        self.exchange(used, 0, |_, _| ());
    }

    /// Tries to hold `more` besides `used`, without waiting for it.
    pub(super) fn borrow(&mut self, used: usize, more: usize) {
        if !self.is_exhausted() {
            self.exchange(used, self.chunk.max(more), |_, _| ());
        }
    }

    /// Asks for `wanted` besides `used`. The shard gets what is free if no other one waits, and waits in the queue for
    /// the rest. It keeps its place there, and leaves it by asking for 0.
    pub(super) fn request(&mut self, used: usize, wanted: usize) {
        self.wanted = wanted;
        self.exchange(used, self.chunk, |_, _| ());
    }

    /// Whether the last [`Share::request`] has asked for something.
    pub(super) fn is_requesting(&self) -> bool {
        self.wanted > 0
    }

    /// Sets an upper bound for the shard's largest consumer. Other shards see it after the next report.
    pub(super) fn set_largest(&mut self, largest: usize) {
        self.largest = largest;
    }

    /// Reports `used`. Returns true if the server uses more than its limit, and no other shard has a consumer larger
    /// than `largest`. If one may have, it is woken to decide in the same way.
    ///
    /// After true, the shard must release its consumer, or find that it is smaller, and call this again. Until then,
    /// `largest` counts as released, so that no other shard releases a consumer for the same overdraft.
    pub(super) fn must_release(&mut self, used: usize, largest: usize) -> bool {
        self.largest = largest;
        self.exchange(used, 0, |share, ledger| {
            if share.total(used) <= share.limit {
                return false;
            }
            let mut is_largest = largest > 0;
            for (shard, _) in ledger.accounts.iter().enumerate().filter(|(_, other)| other.largest > largest) {
                share.wakeups.add(shard);
                is_largest = false;
            }
            if is_largest {
                ledger.accounts[share.wakeups.own_shard].used = used.saturating_sub(largest);
            }
            is_largest
        })
    }

    #[inline]
    fn is_exhausted(&self) -> bool {
        self.budget.is_exhausted.0.load(Relaxed)
    }

    /// The only function that takes the lock. Reports, serves the queue, and borrows up to `spare` if room is left.
    /// Then it runs `decide`, still under the lock.
    #[cold]
    fn exchange<T>(&mut self, used: usize, spare: usize, decide: impl FnOnce(&Share, &mut Ledger) -> T) -> T {
        let own = self.wakeups.own_shard;
        let ledger = &mut *self.budget.ledger.lock();
        let had_queue = !ledger.queue.is_empty();
        let collected = ledger.accounts[own].granted.min(self.wanted);
        ledger.accounts[own] = Account { used, held: used + collected, granted: 0, largest: self.largest };
        ledger.enqueue(own, self.wanted - collected);

        let free = ledger.serve_queue(self.limit, self.step, &self.wakeups);
        if !had_queue && !ledger.queue.is_empty() {
            let holders = ledger.accounts.iter().enumerate().filter(|(_, account)| account.held > 0);
            for (shard, _) in holders {
                self.wakeups.add(shard);
            }
        }
        let borrowed = spare.min(free);
        let account = &mut ledger.accounts[own];
        account.held += std::mem::take(&mut account.granted) + borrowed;
        self.held = account.held;
        self.used_by_others = ledger.accounts.iter().map(|account| account.used).sum::<usize>() - used;
        if self.is_exhausted() != (borrowed == free) {
            self.budget.is_exhausted.0.store(borrowed == free, Relaxed);
        }
        decide(self, ledger)
    }
}

impl Ledger {
    /// A shard that is in the queue keeps its place, but can only lower its amount. Otherwise it could stay first.
    fn enqueue(&mut self, shard: usize, amount: usize) {
        match (self.queue.iter().position(|(queued, _)| *queued == shard), amount) {
            (None, 0) => {}
            (None, _) => self.queue.push_back((shard, amount)),
            (Some(place), 0) => drop(self.queue.remove(place)),
            (Some(place), _) => self.queue[place].1 = self.queue[place].1.min(amount),
        }
    }

    /// Grants the free room to the shards in the queue. Returns what is left to borrow.
    fn serve_queue(&mut self, limit: usize, step: usize, wakeups: &Wakeups) -> usize {
        let mut free = limit.saturating_sub(self.accounts.iter().map(|account| account.held + account.granted).sum());
        while free >= step
            && let Some((shard, amount)) = self.queue.front_mut()
        {
            let part = (free - free % step).min(*amount);
            free -= part;
            *amount -= part;
            self.accounts[*shard].granted += part;
            wakeups.add(*shard);
            if *amount == 0 {
                self.queue.pop_front();
            }
        }
        if self.queue.is_empty() { free } else { 0 }
    }
}

impl Wakeups {
    pub(super) fn of_shard(own_shard: usize) -> Wakeups {
        Wakeups { own_shard, shards: Arc::default() }
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.shards.load(Relaxed) == 0
    }

    /// Takes the numbers of the shards.
    pub(super) fn take(&self) -> impl Iterator<Item = usize> + use<> {
        let bits = self.shards.swap(0, Relaxed);
        (0..(u64::BITS - bits.leading_zeros()) as usize).filter(move |shard| bits & (1 << shard) != 0)
    }

    fn add(&self, shard: usize) {
        if shard != self.own_shard {
            self.shards.fetch_or(1 << shard, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::SplitMix64;

    fn shares<const SHARDS: usize>(limit: usize, chunk_max: usize) -> [Share; SHARDS] {
        let budget = Budget::new(SHARDS);
        let chunk = ChunkSize { divisor: 2, max: chunk_max };
        std::array::from_fn(|shard| Share::new(&budget, &Wakeups::of_shard(shard), limit, chunk))
    }

    fn woken_by(share: &Share) -> Vec<usize> {
        share.wakeups.take().collect()
    }

    #[test]
    fn changes_within_a_chunk_take_no_lock() {
        let [mut share, _] = shares(1000, 64);
        share.borrow(0, 1);
        let budget = Arc::clone(&share.budget);
        // Another call of `lock` on this thread would never return.
        let _locked = budget.ledger.lock();
        for used in (0..=64).chain((0..64).rev()) {
            share.update(used);
        }
        assert_eq!(share.held(), 64);
    }

    #[test]
    fn a_busy_shard_gets_the_chunks_of_idle_ones() {
        let [mut busy, mut idle, _unused] = shares(1000, 64);
        idle.borrow(0, 1);
        busy.request(0, 1000);
        assert_eq!((busy.held(), woken_by(&busy)), (936, vec![1]));
        idle.report(0);
        assert_eq!((idle.held(), woken_by(&idle)), (0, vec![0]));
        busy.request(936, 64);
        assert_eq!(busy.held(), 1000);
    }

    #[test]
    fn returned_room_goes_to_the_waiting_shards_in_order() {
        let [mut first, mut second, mut third] = shares(10, 64);
        first.borrow(0, 10);
        third.request(0, 2);
        second.request(0, 2);
        // It has got three replies, and has many more requests.
        first.request(7, 100);
        assert_eq!((first.held(), woken_by(&first)), (7, vec![1, 2]));
        third.request(0, 2);
        second.request(0, 50);
        assert_eq!((third.held(), second.held()), (2, 1));
        first.request(4, 100);
        second.request(1, 49);
        assert_eq!((second.held(), first.held()), (2, 6), "a larger request does not extend a turn");
    }

    #[test]
    fn only_the_largest_consumer_is_released() {
        let [mut small, mut large, mut equal] = shares(100, 0);
        assert!(!large.must_release(45, 40) && !equal.must_release(45, 40) && !small.must_release(10, 10));
        assert!(!small.must_release(11, 11));
        assert_eq!(woken_by(&small), [1, 2]);
        assert!(large.must_release(45, 40));
        assert!(!equal.must_release(45, 40), "one is enough");
    }

    /// Shards take requests and finish them in a random order. They act only on their own events and on wake-ups.
    #[test]
    fn no_wake_up_is_lost_and_the_limit_holds() {
        const SHARDS: usize = 5;
        for seed in 0..300 {
            let random = &mut SplitMix64(seed);
            let limit = [1, 3, 20, 200][seed as usize % 4];
            let mut shares: [Share; SHARDS] = shares(limit, 8);
            let mut used = [0; SHARDS];
            let mut waiting = [0; SHARDS];
            let mut is_woken = [false; SHARDS];
            for step in 0..2000 {
                let shard = random.below(SHARDS as u64) as usize;
                let share = &mut shares[shard];
                match random.below(3) {
                    0 if step < 150 => waiting[shard] += random.below(10) as usize,
                    1 if used[shard] > 0 && step < 1000 => used[shard] -= 1 + random.below(used[shard] as u64) as usize,
                    _ if std::mem::take(&mut is_woken[shard]) => share.report(used[shard]),
                    _ => continue,
                }
                while waiting[shard] > 0 {
                    share.request(used[shard], waiting[shard]);
                    let room = waiting[shard].min(share.held() - used[shard]);
                    if room == 0 {
                        break;
                    }
                    used[shard] += room;
                    waiting[shard] -= room;
                }
                if waiting[shard] == 0 && share.is_requesting() {
                    share.request(used[shard], 0);
                }
                share.update(used[shard]);
                for other in woken_by(share) {
                    is_woken[other] = true;
                }
                let total: usize = used.iter().sum();
                assert!(total <= limit, "seed {seed}: {used:?}");
                let is_quiet = !is_woken.contains(&true);
                assert!(!is_quiet || total == limit || waiting == [0; SHARDS], "seed {seed}: {used:?}, {waiting:?}");
            }
        }
    }
}
