//! Metrics of a shard's connections and requests.

use std::sync::Arc;

use hdrhistogram::Histogram;

use super::{Namespaces, OpCounts, QueueMetrics};
use crate::types::{Instant, WallMs};

/// The number of values, their sum, the smallest and the largest.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Summary {
    /// The number of values.
    pub count: u64,
    /// The sum of the values.
    pub sum: u64,
    /// The smallest value, or 0 if there are none.
    pub min: u64,
    /// The largest value, or 0 if there are none.
    pub max: u64,
}

impl Summary {
    /// Adds a value.
    pub fn add(&mut self, value: u64) {
        self.add_many(value, 1);
    }

    /// Adds the same value `count` times.
    pub fn add_many(&mut self, value: u64, count: u64) {
        self.merge(&Summary { count, sum: value * count, min: value, max: value });
    }

    /// Adds the values of another summary.
    pub fn merge(&mut self, other: &Summary) {
        if other.count > 0 {
            self.min = if self.count == 0 { other.min } else { self.min.min(other.min) };
        }
        self.max = self.max.max(other.max);
        self.count += other.count;
        self.sum += other.sum;
    }

    /// The mean, or 0 if there are no values.
    pub fn average(&self) -> f64 {
        if self.count == 0 { 0.0 } else { self.sum as f64 / self.count as f64 }
    }
}

/// Times, with quantiles of the last minutes.
///
/// Times are counted in one histogram for each period. The last histogram is kept too, so quantiles cover the last one
/// to two periods.
#[derive(Clone, Debug)]
pub struct Latency {
    /// All times since the start or `srst`.
    pub summary: Summary,
    /// The times of this period.
    recent: Histogram<u64>,
    /// When the period began.
    since: Instant,
    past: Option<Arc<PastHistograms>>,
}

/// Histograms that do not change any more. All copies share them, because operators get a copy several times a second.
#[derive(Clone, Debug)]
struct PastHistograms {
    /// The times of the last period.
    last: Histogram<u64>,
    /// The times of all earlier periods.
    all: Histogram<u64>,
}

/// Half of the ten minutes that Apache's summaries cover.
const PERIOD_MS: u64 = 300_000;
/// Quantiles count longer times as this long: ten minutes in ms, or one minute in us.
const LATENCY_MAX: [u64; 2] = [600_000, 60_000_000];

impl Default for Latency {
    /// For times in ms.
    fn default() -> Latency {
        Latency::up_to(LATENCY_MAX[0])
    }
}

impl Latency {
    /// For times in us.
    pub fn in_us() -> Latency {
        Latency::up_to(LATENCY_MAX[1])
    }

    fn up_to(max: u64) -> Latency {
        let recent = Histogram::new_with_bounds(1, max, 2).expect("constant bounds");
        Latency { summary: Summary::default(), recent, since: Instant::default(), past: None }
    }

    /// Converts times in us to ms.
    pub fn of_us(us: &Latency) -> Latency {
        let in_ms = |us: &Histogram<u64>| {
            let mut ms = Latency::default().recent;
            for step in us.iter_recorded() {
                ms.saturating_record_n(step.value_iterated_to() / 1000, step.count_at_value());
            }
            ms
        };
        let Summary { count, sum, min, max } = us.summary;
        Latency {
            summary: Summary { count, sum: sum / 1000, min: min / 1000, max: max / 1000 },
            recent: in_ms(&us.recent),
            since: us.since,
            past: us
                .past
                .as_ref()
                .map(|past| Arc::new(PastHistograms { last: in_ms(&past.last), all: in_ms(&past.all) })),
        }
    }

    /// Adds a time.
    pub fn add(&mut self, time: u64) {
        self.add_many(time, 1);
    }

    fn add_many(&mut self, time: u64, count: u64) {
        self.summary.add_many(time, count);
        self.recent.saturating_record_n(time, count);
    }

    /// Adds the times that have passed from each moment in `since` to `now`. The moments can be by the clock of another
    /// server. Moments after `now` are not counted. Most transactions of a batch have the same ms, and are added
    /// together.
    pub fn add_since(&mut self, since: impl IntoIterator<Item = WallMs>, now: WallMs) {
        let mut add = |(time, count): (WallMs, u64)| {
            if let Ok(ms) = u64::try_from(now.0 - time.0)
                && count > 0
            {
                self.add_many(ms, count);
            }
        };
        let last = since.into_iter().fold((now, 0), |run, time| {
            if time == run.0 {
                return (time, run.1 + 1);
            }
            add(run);
            (time, 1)
        });
        add(last);
    }

    /// Begins a new period if the current one is over. To be called now and then.
    pub fn turn(&mut self, now: Instant) {
        if now.since_ms(self.since) < PERIOD_MS {
            return;
        }
        self.since = now;
        let empty = Histogram::new_from(&self.recent);
        let last = std::mem::replace(&mut self.recent, empty);
        let mut all = last.clone();
        if let Some(past) = &self.past {
            add_histogram(&mut all, &past.all);
        }
        self.past = Some(Arc::new(PastHistograms { last, all }));
    }

    /// Adds the times of another shard.
    pub fn merge(&mut self, other: &Latency) {
        self.summary.merge(&other.summary);
        add_histogram(&mut self.recent, &other.recent);
        if let Some(theirs) = &other.past {
            let Some(mine) = &mut self.past else {
                self.past = Some(Arc::clone(theirs));
                return;
            };
            let mine = Arc::make_mut(mine);
            add_histogram(&mut mine.last, &theirs.last);
            add_histogram(&mut mine.all, &theirs.all);
        }
    }

    /// The quantiles `parts` of the last minutes. `None` if there were no times.
    pub fn quantiles<const N: usize>(&self, parts: [f64; N]) -> Option<[u64; N]> {
        let mut last = self.recent.clone();
        if let Some(past) = &self.past {
            add_histogram(&mut last, &past.last);
        }
        (!last.is_empty()).then(|| parts.map(|part| last.value_at_quantile(part)))
    }

    /// The number of times since the start or `srst` that are not longer than `time`, which is accurate to 1 %.
    pub fn count_within(&self, time: u64) -> u64 {
        let past = self.past.as_ref().map_or(0, |past| past.all.count_between(0, time));
        self.recent.count_between(0, time) + past
    }
}

fn add_histogram(histogram: &mut Histogram<u64>, other: &Histogram<u64>) {
    histogram.add(other).expect("the same bounds");
}

/// Counters of a shard, since its start or `srst`.
#[derive(Clone, Default, Debug)]
pub struct Counters {
    /// Frames and four-letter words received.
    pub received: u64,
    /// Bytes of these frames and words.
    pub received_bytes: u64,
    /// Replies, events and texts sent.
    pub sent: u64,
    /// Sizes of replies and events.
    pub reply_bytes: Summary,
    /// Size of the last reply or event.
    pub last_reply_bytes: Option<u64>,
    /// Bytes of events.
    pub event_bytes: u64,
    /// Times from request to reply in ms.
    pub latency: Summary,
    /// Times of reads in ms.
    pub reads: Latency,
    /// Times of writes in ms.
    pub writes: Latency,
    /// Watches that a created znode triggered, if there were any.
    pub created_watches: Summary,
    /// Watches that a deleted znode triggered, if there were any.
    pub deleted_watches: Summary,
    /// Watches that a change of data triggered, if there were any.
    pub changed_watches: Summary,
    /// Watches that a change of the children triggered, if there were any.
    pub children_watches: Summary,
    /// Connect requests that were not refused at once.
    pub connects: u64,
    /// Connect requests for an existing session.
    pub renewals: u64,
    /// Connections that never sent a connect request in time.
    pub sessionless_expired: u64,
    /// Auth packets and logins that were refused.
    pub auth_failed: u64,
    /// Clients that named this ensemble.
    pub ensemble_auth_success: u64,
    /// Clients that had to name this ensemble, but named none.
    pub ensemble_auth_skip: u64,
    /// Clients that named another ensemble.
    pub ensemble_auth_fail: u64,
    /// Handshakes of TLS that failed.
    pub handshakes_failed: u64,
    /// If clients can use TLS: connections without it from this machine.
    pub plain_local: u64,
    /// If clients can use TLS: connections without it from other machines.
    pub plain_remote: u64,
    /// How often the throttle has stopped a connection.
    pub throttle_waits: u64,
    /// Requests that the throttle has refused.
    pub throttled: u64,
    /// Large requests that were refused.
    pub large_rejected: u64,
    /// Connections that were closed because the server served no clients.
    pub closed_unserved: u64,
    /// Clients that stayed connected from one leader to the next.
    pub kept: u64,
    /// Clients with a session whose connections were closed because there was no leader.
    pub closed_without_leader: u64,
    /// Requests that restored persistent watches, for which the server did not know all changes.
    pub replay_gaps: u64,
    /// Connections that were closed because a request waited for longer than their session timeout.
    pub stale_dropped: u64,
    /// Requests that waited for longer than the session timeout, whether their connections were closed or not.
    pub stale: u64,
    /// Replies to clients that were gone.
    pub stale_replies: u64,
    /// Writes that had to wait because of a limit of rate.
    pub slowed: u64,
    /// How long the throttle has delayed requests, in ms.
    pub throttle_ms: Latency,
    /// Closed connections with too many watches to remove them at once.
    pub dead_watchers: u64,
    /// Such connections whose watches are removed.
    pub dead_watchers_cleared: u64,
    /// Connections that the client or the network ended.
    pub dropped: u64,
    /// Requests that wait behind writes.
    pub queues: QueueMetrics,
    /// Reads and writes by top-level znode.
    pub namespaces: Namespaces,
    pub ops: OpCounts,
}

impl Counters {
    /// Counts the reply to a read.
    pub(super) fn read(&mut self, ms: u64, frame_bytes: usize) {
        self.replied(frame_bytes);
        self.latency.add(ms);
        self.reads.add(ms);
    }

    /// Counts reads that were received and answered at once. Their frames have so many bytes together.
    pub(super) fn received_reads(&mut self, count: u64, bytes: u64) {
        self.received += count;
        self.received_bytes += bytes;
        self.latency.add_many(0, count);
        self.reads.add_many(0, count);
    }

    /// Counts replies to writes that are alike.
    pub(super) fn wrote(&mut self, ms: u64, frame_bytes: usize, count: u64) {
        let bytes = frame_bytes as u64 - 4;
        self.sent += count;
        self.reply_bytes.add_many(bytes, count);
        self.last_reply_bytes = Some(bytes);
        self.latency.add_many(ms, count);
        self.writes.add_many(ms, count);
    }

    /// Counts a frame that is sent. As with Apache, its length of 4 bytes does not count.
    pub(super) fn replied(&mut self, frame_bytes: usize) {
        let bytes = frame_bytes as u64 - 4;
        self.sent += 1;
        self.reply_bytes.add(bytes);
        self.last_reply_bytes = Some(bytes);
    }

    /// Counts an event that is sent.
    pub(super) fn sent_event(&mut self, frame_bytes: usize) {
        self.replied(frame_bytes);
        self.event_bytes += frame_bytes as u64 - 4;
    }

    /// To be called at each tick.
    pub(super) fn tick(&mut self, now: Instant) {
        self.namespaces.tick();
        self.queues.turn(now);
        self.throttle_ms.turn(now);
        self.reads.turn(now);
        self.writes.turn(now);
    }

    /// Adds the counters of another shard.
    pub fn merge(&mut self, other: &Counters) {
        macro_rules! merge_fields {
            ($($number:ident),*; $($summary:ident),*) => {
                // With all fields named here, the compiler reports a new one that is not added.
                let Counters { $($number,)* $($summary,)* last_reply_bytes } = self;
                $(*$number += other.$number;)*
                $($summary.merge(&other.$summary);)*
                *last_reply_bytes = other.last_reply_bytes.or(*last_reply_bytes);
            };
        }
        merge_fields! {
            received, received_bytes, sent, connects, renewals, sessionless_expired, auth_failed,
            ensemble_auth_success, ensemble_auth_skip, ensemble_auth_fail, handshakes_failed, plain_local,
            plain_remote, throttle_waits, throttled, large_rejected, closed_unserved, kept, closed_without_leader,
            replay_gaps, stale_dropped, stale, stale_replies, slowed, dead_watchers, dead_watchers_cleared, dropped,
            event_bytes;
            reply_bytes, latency, created_watches, deleted_watches, changed_watches, children_watches, reads, writes,
            throttle_ms, queues, namespaces, ops
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_shards_together_are_as_one() {
        let mut one = Latency::default();
        let mut other = Latency::default();
        let mut both = Latency::default();
        for ms in [3, 1, 2, 100, 0, 7, 7] {
            if ms % 2 == 0 {
                one.add(ms)
            } else {
                other.add(ms)
            }
            both.add(ms);
        }
        one.merge(&other);
        assert_eq!(one.summary, both.summary);
        assert_eq!(one.summary, Summary { count: 7, sum: 120, min: 0, max: 100 });
        assert_eq!(one.quantiles([0.5, 0.99]), both.quantiles([0.5, 0.99]));
        assert_eq!((one.quantiles([0.5]), Latency::default().quantiles([0.5])), (Some([3]), None));
        let mut none = Summary::default();
        none.merge(&Summary { count: 1, sum: 5, min: 5, max: 5 });
        none.merge(&Summary::default());
        assert_eq!((none.min, none.average()), (5, 5.0));
    }

    #[test]
    fn times_since_are_counted_each_though_taken_in_together() {
        let mut latency = Latency::default();
        // The last is ahead of this server's clock.
        latency.add_since([5, 5, 5, 7, 5, 11].map(WallMs), WallMs(10));
        assert_eq!(latency.summary, Summary { count: 5, sum: 23, min: 3, max: 5 });
        assert_eq!(latency.quantiles([0.2, 0.5]), Some([3, 5]));
    }

    #[test]
    fn times_in_us_are_read_in_ms() {
        let mut us = Latency::in_us();
        assert_eq!(Latency::of_us(&us).summary, Summary::default());
        for time in [400, 1_600, 20_000] {
            us.add(time);
        }
        let latency = Latency::of_us(&us);
        assert_eq!(latency.summary, Summary { count: 3, sum: 22, min: 0, max: 20 });
        assert_eq!(latency.quantiles([0.3, 0.6, 1.0]), Some([0, 1, 20]));
    }

    /// Otherwise, a month of fast requests would hide an hour of slow ones, and no alert on a quantile would fire.
    #[test]
    fn quantiles_cover_the_last_minutes() {
        let mut latency = Latency::default();
        let minute = |minute: u64| Instant(minute * 60_000);
        for _ in 0..1_000_000 {
            latency.add(1);
        }
        for (now, expected) in [(4, 1), (5, 1), (9, 1), (10, 100), (14, 100)] {
            latency.turn(minute(now));
            for _ in 0..10 {
                latency.add(100);
            }
            assert_eq!(latency.quantiles([0.99]), Some([expected]), "after {now} minutes");
        }
        let mut shards = Latency::default();
        shards.merge(&latency);
        shards.merge(&latency);
        for (latency, times) in [(&latency, 1), (&shards, 2)] {
            assert_eq!(latency.summary.count, times * 1_000_050);
            assert_eq!(
                [1, 99, 100].map(|ms| latency.count_within(ms)),
                [1_000_000, 1_000_000, 1_000_050].map(|n| n * times)
            );
        }
        for now in [20, 25] {
            latency.turn(minute(now));
        }
        assert_eq!((latency.quantiles([0.99]), latency.summary.count), (None, 1_000_050));
        assert_eq!(latency.count_within(100), 1_000_050);
    }
}
