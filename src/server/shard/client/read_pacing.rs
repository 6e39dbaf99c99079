//! Coalesces the reads of a connection that sends a steady stream of writes, each in a packet of its own.
//!
//! Apache's Java client does that. If each packet is read at once, it wakes this server, then the leader, then every
//! follower, only to wait for a running flush. So while earlier writes of such a connection are unanswered, new ones
//! stay in the socket, as in Nagle's algorithm. The pause ends with the last reply, so a client that waits for all its
//! replies is never delayed.
//!
//! A client that sends only when it gets a reply loses throughput by any delay. Its *window* is the most requests that
//! it recently had unanswered. A pause lasts only until the client would have filled a fraction of the window that it
//! usually leaves unused.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use ringkeeper_core::cnxn::RequestCounts;

use crate::runtime;

/// The longest pause.
const PAUSE_MAX: Duration = Duration::from_millis(2);
/// A connection with a smaller window is read at once, and has no statistics.
const WINDOW_MIN: usize = 32;
/// A pause may fill this fraction of the unused window.
const WINDOW_SHARE: f64 = 0.25;
/// Time constant with which the window shrinks, unless the client uses it again.
const WINDOW_DECAY: Duration = Duration::from_secs(2);
/// A pause that would collect fewer requests is not worth its timer.
const REQUESTS_PER_PAUSE_MIN: f64 = 4.0;
/// A pause collects about this much at most, which fits into any socket's buffer. There is none after a larger read.
const BYTES_PER_PAUSE_MAX: usize = 32 << 10;
/// The length of pauses follows the statistics of this time.
const PERIOD: Duration = Duration::from_millis(20);

/// Decides when a connection is read again.
#[derive(Default)]
pub(super) struct ReadPacer {
    /// Bytes that were read since the last [`ReadPacer::poll_resume`].
    new_bytes: usize,
    stream: Option<Box<StreamStatistics>>,
    pause: Option<Pin<Box<dyn Future<Output = ()>>>>,
}

impl ReadPacer {
    pub(super) fn has_read(&mut self, bytes: usize) {
        self.new_bytes += bytes;
    }

    /// Whether the connection may be read now. Call it when all complete requests in the input were handled, and again
    /// after each reply.
    #[inline]
    pub(super) fn poll_resume(&mut self, counts: RequestCounts, cx: &mut Context<'_>) -> Poll<()> {
        let bytes = std::mem::take(&mut self.new_bytes);
        if self.stream.is_none() && counts.unanswered < WINDOW_MIN {
            return Poll::Ready(());
        }
        if bytes > 0 {
            self.plan_pause(bytes, counts);
        }
        if counts.unanswered > 0
            && let Some(pause) = &mut self.pause
        {
            ready!(pause.as_mut().poll(cx));
        }
        self.pause = None;
        Poll::Ready(())
    }

    fn plan_pause(&mut self, bytes: usize, counts: RequestCounts) {
        let now = runtime::now();
        let stream = self.stream.get_or_insert_with(|| Box::new(StreamStatistics::new(now, counts)));
        let pause = stream.pause_after_read(now, bytes, counts);
        if stream.window < WINDOW_MIN as f64 {
            self.stream = None;
        } else if counts.unanswered > 0 && pause > runtime::timer_resolution() {
            self.pause = Some(Box::pin(runtime::sleep(pause)));
        }
    }
}

/// How a client has sent its requests lately.
struct StreamStatistics {
    /// In requests.
    window: f64,
    /// The result of the last period.
    pause: Duration,
    /// The beginning of this period, and the number of requests until then.
    since: Instant,
    received_before: u64,
    /// Sums over the reads of this period.
    reads: usize,
    bytes: usize,
    unanswered: usize,
}

impl StreamStatistics {
    fn new(since: Instant, counts: RequestCounts) -> StreamStatistics {
        let window = counts.unanswered as f64;
        let pause = Duration::ZERO;
        StreamStatistics { window, pause, since, received_before: counts.received, reads: 0, bytes: 0, unanswered: 0 }
    }

    fn pause_after_read(&mut self, now: Instant, bytes: usize, counts: RequestCounts) -> Duration {
        self.reads += 1;
        self.bytes += bytes;
        self.unanswered += counts.unanswered;
        if now - self.since >= PERIOD {
            let elapsed = now - self.since;
            let window = self.window * (1.0 - elapsed.div_duration_f64(WINDOW_DECAY));
            // An operator may have reset the count.
            let pause = self.best_pause(elapsed, counts.received.saturating_sub(self.received_before));
            *self = StreamStatistics { window, pause, ..StreamStatistics::new(now, counts) };
        }
        self.window = self.window.max(counts.unanswered as f64);
        if bytes > BYTES_PER_PAUSE_MAX { Duration::ZERO } else { self.pause }
    }

    /// For a period of this length, in which so many requests have arrived.
    fn best_pause(&self, elapsed: Duration, requests: u64) -> Duration {
        let requests = requests as f64;
        let unused = self.window - self.unanswered as f64 / self.reads as f64;
        let collected = (unused * WINDOW_SHARE)
            .min(requests * PAUSE_MAX.div_duration_f64(elapsed))
            .min(requests * BYTES_PER_PAUSE_MAX as f64 / self.bytes as f64);
        if collected < REQUESTS_PER_PAUSE_MIN { Duration::ZERO } else { elapsed.mul_f64(collected / requests) }
    }
}

#[cfg(test)]
mod driver_tests;

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures_lite::future::poll_once;

    use super::*;

    /// The pause in µs after 200 ms of single requests with this interval and size. The client began with a burst of
    /// `window` requests, and then has `unanswered`.
    fn pause_us(interval_us: u64, bytes: usize, window: usize, unanswered: usize) -> u128 {
        let start = Instant::now();
        let mut stream = StreamStatistics::new(start, RequestCounts { received: 0, unanswered: window });
        let read = |received| {
            let now = start + Duration::from_micros(received * interval_us);
            stream.pause_after_read(now, bytes, RequestCounts { received, unanswered })
        };
        (1..=200_000 / interval_us).map(read).last().expect("there are reads").as_micros()
    }

    #[test]
    fn only_a_fast_stream_of_small_requests_with_an_unused_window_is_paused() {
        assert!((1999..=2000).contains(&pause_us(100, 100, 256, 20)));
        assert!((200..300).contains(&pause_us(10, 100, 256, 128)), "a quarter of the unused half, which shrinks");
        assert!((300..330).contains(&pause_us(10, 1024, 10_000, 100)), "32 KiB");
        assert_eq!(pause_us(10, 100, 256, 250), 0, "the client waits for replies");
        assert_eq!(pause_us(1000, 100, 256, 2), 0, "a pause would collect two requests");
        assert_eq!(pause_us(10, 100_000, 256, 20), 0, "the requests are large");
    }

    #[test]
    fn a_pause_ends_with_the_last_reply_or_with_its_timer() {
        runtime::run(async {
            let paused = |pause| {
                let counts = RequestCounts { received: 0, unanswered: 256 };
                // The period never ends.
                let since = runtime::now() + Duration::from_secs(3600);
                let stream = Some(Box::new(StreamStatistics { pause, ..StreamStatistics::new(since, counts) }));
                ReadPacer { new_bytes: 100, stream, pause: None }
            };
            let counts = |unanswered| RequestCounts { received: 1, unanswered };
            let mut pacer = paused(Duration::from_secs(3600));
            for (unanswered, resumes) in [(2, false), (1, false), (0, true)] {
                let polled = poll_once(poll_fn(|cx| pacer.poll_resume(counts(unanswered), cx))).await;
                assert_eq!(polled.is_some(), resumes, "with {unanswered} unanswered");
            }
            let mut pacer = paused(PAUSE_MAX);
            let start = runtime::now();
            poll_fn(|cx| pacer.poll_resume(counts(2), cx)).await;
            assert!(runtime::now() - start >= PAUSE_MAX);
        });
    }
}
