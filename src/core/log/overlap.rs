//! Decides how many small flushes may run at the same time.
//!
//! A write that arrives during a flush waits for it, and then for its own. On a cloud volume, that takes milliseconds,
//! although the volume could do both at once. So flushes overlap on a slow disk, as far as a budget of IOPS allows.
//!
//! A disk that works on one request at a time, or is at its limit of IOPS, would only queue them. There, overlapping
//! flushes take longer than others, which suspends the overlap for a while.

use std::time::Duration;

/// Each flush at a time needs this much of the duration of the quickest flush. So they stay below 1,500 IOPS, half of
/// what a gp3 volume allows.
const TIME_PER_FLUSH: Duration = Duration::from_micros(667);
/// Number of overlapping flushes that are judged together, and the weight of the mean of the others.
const SAMPLES: u32 = 32;
/// Overlapping flushes may take this percentage of the time of others. Waiting for a flush costs 150 on average.
const PERCENT_MAX: u32 = 133;
/// After they took longer, this many flushes run one at a time.
const SUSPENDED_FLUSHES: u32 = 4096;

#[derive(Clone, Default, Debug)]
pub struct Overlap {
    /// Moving average of the small flushes that began alone.
    alone: Option<Duration>,
    /// Total duration and number of the overlapping flushes that were not judged yet.
    overlapping: (Duration, u32),
    /// Number of flushes until the suspension ends.
    suspended: u32,
}

impl Overlap {
    /// A small flush has ended. `began_alone`: no other one was running when it began.
    pub fn flushed(&mut self, took: Duration, began_alone: bool) {
        self.suspended = self.suspended.saturating_sub(1);
        if began_alone {
            // A single stall must not hide a disk that queues.
            let average = |alone: Duration| (alone * (SAMPLES - 1) + took.min(2 * alone)) / SAMPLES;
            self.alone = Some(self.alone.filter(|alone| 2 * took >= *alone).map_or(took, average));
            return;
        }
        self.overlapping = (self.overlapping.0 + took, self.overlapping.1 + 1);
        if self.overlapping.1 == SAMPLES {
            let (total, _) = std::mem::take(&mut self.overlapping);
            if self.alone.is_none_or(|alone| total / SAMPLES > alone * PERCENT_MAX / 100) {
                self.suspended = SUSPENDED_FLUSHES;
            }
        }
    }

    /// The limit on small flushes at a time, at least 1, if the quickest recent flush took so long.
    pub fn flushes_max(&self, quickest: Duration) -> usize {
        if self.suspended > 0 || self.alone.is_none() || quickest < 2 * TIME_PER_FLUSH {
            return 1;
        }
        usize::try_from(quickest.as_micros() / TIME_PER_FLUSH.as_micros()).unwrap_or(usize::MAX)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;
    use crate::log::format::{self, BLOCK_BYTES, End, SegmentHeader, SegmentLink};
    use crate::log::group_commit::Batch;
    use crate::log::{Log, SpareSegment};
    use crate::types::Zxid;

    const WRITES: u64 = 3000;

    /// Writes at a fixed interval, on a disk that begins a flush at most every `gap_us`. Returns the mean latency in µs
    /// and the IOPS.
    fn run(overlaps: bool, interval_us: u64, flush_us: u64, gap_us: u64) -> (u64, u64) {
        let mut log = Log::new(SegmentLink::default(), 3).with_overlap(overlaps);
        let header = SegmentHeader::new(1, 1);
        let mut file = header.to_block().to_vec();
        file.resize((WRITES as usize + 2) * BLOCK_BYTES, 0);
        for sequence in 1..=2 {
            log.add_spare(SpareSegment { sequence, salt: 1, bytes: file.len() as u64 });
        }
        // With the times of their beginning and their end.
        let mut running: VecDeque<(u64, u64, Batch)> = VecDeque::new();
        let mut now = 0;
        let mut disk_free = 0;
        let mut sent = 0;
        let mut durable = 0;
        let mut flushes = 0;
        let mut waited = 0;
        while durable < WRITES {
            let next_write = if sent < WRITES { (sent + 1) * interval_us } else { u64::MAX };
            if running.front().is_some_and(|(_, end, _)| *end <= next_write) {
                let (begin, end, batch) = running.pop_front().unwrap();
                now = end;
                file[batch.position as usize..batch.end() as usize].copy_from_slice(&batch.bytes);
                log.record_flush_time(&batch, Duration::from_micros(end - begin));
                let last = log.flushed(batch).expect("they end in order").0 as u64;
                waited += (durable + 1..=last).map(|write| now - write * interval_us).sum::<u64>();
                durable = last;
            } else {
                now = next_write;
                sent += 1;
                log.append(Zxid(sent as i64), &[7; 100]);
            }
            if let Some(batch) = log.start_flush() {
                let block = batch.position - batch.position % BLOCK_BYTES as u64;
                assert!(running.iter().all(|(_, _, other)| other.end() <= block), "two flushes write one block");
                let begin = disk_free.max(now);
                disk_free = begin + gap_us;
                flushes += 1;
                running.push_back((now, begin + flush_us, batch));
            }
        }
        let end = format::walk(&file, &header, |_| Ok::<(), ()>(())).unwrap().end;
        assert!(matches!(end, End::Clean(end) if end.zxid == Zxid(WRITES as i64)), "{end:?}");
        (waited / WRITES, flushes * 1_000_000 / now)
    }

    #[test]
    fn on_a_cloud_volume_a_write_does_not_wait_for_another_flush() {
        assert!(run(false, 1000, 2200, 0).0 > 3000);
        let (latency_us, iops) = run(true, 1000, 2200, 0);
        assert!(latency_us < 2210 && iops <= 1000, "{latency_us} µs, {iops} IOPS");
    }

    #[test]
    fn overlapping_flushes_stay_within_their_budget() {
        for flush_us in [1400, 2000, 2200, 9000] {
            let (_, iops) = run(true, 100, flush_us, 0);
            assert!(iops <= 1500, "{iops} IOPS with {flush_us} µs");
        }
        assert_eq!(run(true, 100, 1200, 0), run(false, 100, 1200, 0), "a faster disk needs them for one at a time");
    }

    #[test]
    fn a_disk_that_queues_flushes_gets_one_at_a_time() {
        for (interval_us, flush_us, gap_us) in [(1000, 2200, 2200), (5000, 8000, 8000), (1000, 2200, 2000)] {
            let [without, with] = [false, true].map(|overlaps| run(overlaps, interval_us, flush_us, gap_us).0);
            assert!(with <= without * 105 / 100, "{with} µs against {without}, with a flush every {gap_us} µs");
        }
    }
}
