//! Records a benchmark run: latencies by kind, a timeline, and counters.

use std::sync::Arc;

use hdrhistogram::Histogram;

use crate::clock::{SECOND_NS, now_ns, process_cpu_ns, thread_cpu_ns};
use crate::interrupt;
use crate::live::Live;
use crate::request::Kind;
use crate::timeline::Timeline;

/// Shorter latencies are recorded as this value.
const LATENCY_LOW_NS: u64 = 100;
/// Longer latencies are recorded as this value.
const LATENCY_HIGH_NS: u64 = 600 * SECOND_NS;

/// A histogram in nanoseconds with three significant digits.
pub fn latency_histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(LATENCY_LOW_NS, LATENCY_HIGH_NS, 3).expect("the bounds are valid")
}

/// Decides which completions count. Throughput counts those in the window. Latency also counts all later ones, because
/// their operations were in flight at its end, and may be the slowest.
#[derive(Clone, Copy, Debug)]
pub struct Window {
    /// The first instant of the window.
    pub from_ns: u64,
    /// The first instant after the window. `u64::MAX` means until the work is done.
    pub until_ns: u64,
    /// Whether latencies count only if their operations were due after the warm-up, as in an open loop.
    pub by_due_time: bool,
}

/// The record of one thread in one phase.
pub struct Recorder {
    window: Window,
    /// Whether Ctrl-C closes the window.
    is_interruptible: bool,
    latencies: [Histogram<u64>; Kind::MEASURED],
    /// See [`Summary`].
    servers: Vec<ServerRecord>,
    /// How late requests were passed to the socket, compared with their due time. Empty in a closed loop.
    lag: Histogram<u64>,
    timeline: Timeline,
    /// Shared by all threads.
    live: Arc<Live>,
    /// The longest latency since the last [`Recorder::batch`].
    batch_max_ns: u64,
    longest_gap: Gap,
    /// Number of operations completed in the window, whenever they were due. Throughput is based on it.
    completed: u64,
    last_completion_ns: u64,
    /// Servers whose CPU time is measured.
    server_pids: Vec<u32>,
    opened: Option<Mark>,
    closed: Option<Mark>,
}

/// What one server has answered.
pub struct ServerRecord {
    /// Number of operations completed in the window.
    pub completed: u64,
    /// Of all kinds together.
    pub latency: Histogram<u64>,
}

/// A time without completions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct Gap {
    pub length_ns: u64,
    /// When it began, from the start of the window.
    pub began_ns: u64,
}

/// The values of growing counters at one end of the window.
#[derive(Clone, Copy)]
struct Mark {
    at_ns: u64,
    cpu_ns: u64,
    server_cpu_ns: Option<u64>,
    wire: Wire,
}

/// Bytes that a worker's sockets sent and received.
#[derive(Clone, Copy, Default, Debug)]
pub struct Wire {
    /// Payload of TCP, including the frames' length fields.
    pub sent_bytes: u64,
    /// Payload of TCP, including the frames' length fields.
    pub received_bytes: u64,
}

/// The sum of the threads' records.
pub struct Summary {
    /// By the discriminant of [`Kind`].
    pub latencies: [Histogram<u64>; Kind::MEASURED],
    /// In the order of `--servers`, up to the last one that has answered.
    pub servers: Vec<ServerRecord>,
    /// See [`Recorder`].
    pub lag: Histogram<u64>,
    /// From the start of the window.
    pub timeline: Timeline,
    /// The longest time in the window without a completion.
    pub longest_gap: Gap,
    /// Number of operations completed in the window.
    pub completed: u64,
    /// Length of the window, or of the work if that decided its end.
    pub window_ns: u64,
    /// CPU time of this program's load threads in the window.
    pub cpu_ns: u64,
    /// CPU time of the servers in the window, if their process ids are known.
    pub server_cpu_ns: Option<u64>,
    /// Bytes in the window.
    pub wire: Wire,
}

impl Recorder {
    pub fn new(window: Window, live: Arc<Live>, server_pids: &[u32]) -> Recorder {
        Recorder {
            window,
            is_interruptible: true,
            servers: Vec::new(),
            latencies: std::array::from_fn(|_| latency_histogram()),
            lag: latency_histogram(),
            timeline: Timeline::new(),
            live,
            batch_max_ns: 0,
            longest_gap: Gap::default(),
            completed: 0,
            last_completion_ns: 0,
            server_pids: server_pids.to_vec(),
            opened: None,
            closed: None,
        }
    }

    /// A record that ignores everything, for a phase that prepares the benchmark.
    pub fn preparing(live: Arc<Live>) -> Recorder {
        Recorder::new(Window { from_ns: u64::MAX, until_ns: u64::MAX, by_due_time: false }, live, &[])
    }

    /// The same for a phase that continues after Ctrl-C, such as the clean-up.
    pub fn idle(live: Arc<Live>) -> Recorder {
        Recorder { is_interruptible: false, ..Recorder::preparing(live) }
    }

    /// Records an answer at `at_ns`, from the server with this index, to an operation that was due at `due_ns`. In a
    /// closed loop, that is when it was sent.
    pub fn complete(&mut self, server: usize, kind: Kind, due_ns: u64, at_ns: u64) {
        let Window { from_ns, until_ns, by_due_time } = self.window;
        if at_ns < from_ns {
            return;
        }
        let of_server = ServerRecord::at(&mut self.servers, server);
        if at_ns < until_ns {
            self.completed += u64::from(kind.is_operation());
            of_server.completed += u64::from(kind.is_operation());
            self.last_completion_ns = at_ns;
        }
        if by_due_time && due_ns < from_ns {
            return;
        }
        let latency_ns = at_ns.saturating_sub(due_ns);
        if let Some(histogram) = self.latencies.get_mut(kind as usize) {
            histogram.saturating_record(latency_ns);
            of_server.latency.saturating_record(latency_ns);
        }
        self.batch_max_ns = self.batch_max_ns.max(latency_ns);
        self.timeline.record(at_ns - from_ns, latency_ns);
    }

    /// Must be called after one or more [`Recorder::complete`] with the same `at_ns`. `operations` is the number of
    /// operations that they ended.
    pub fn batch(&mut self, operations: usize, at_ns: u64) {
        self.live.completed(operations as u64, std::mem::take(&mut self.batch_max_ns));
        if at_ns >= self.window.from_ns {
            self.record_gap(at_ns);
        }
    }

    /// Records the time without a completion that ends at `at_ns`, or with the window.
    fn record_gap(&mut self, at_ns: u64) {
        let Window { from_ns, until_ns, .. } = self.window;
        let began_ns = self.live.completion_before(at_ns).max(from_ns);
        let length_ns = at_ns.min(until_ns).saturating_sub(began_ns);
        self.longest_gap = self.longest_gap.max(Gap { length_ns, began_ns: began_ns - from_ns });
    }

    /// Records a request that was due at `due_ns` and passed to its socket at `at_ns`.
    pub fn sent(&mut self, due_ns: u64, at_ns: u64) {
        if due_ns >= self.window.from_ns && due_ns < self.window.until_ns {
            self.lag.saturating_record(at_ns.saturating_sub(due_ns));
        }
    }

    /// Reads the counters when the window opens or closes. Must be called often. Returns the end of the window, after
    /// which no operation is due.
    pub fn tick(&mut self, now_ns: u64, wire: Wire) -> u64 {
        if self.is_interruptible && interrupt::is_requested() {
            self.window.until_ns = self.window.until_ns.min(now_ns);
        }
        if self.opened.is_none() && self.closed.is_none() && now_ns >= self.window.from_ns {
            self.opened = Some(self.mark(wire));
        }
        if self.closed.is_none() && now_ns >= self.window.until_ns {
            self.closed = Some(self.mark(wire));
        }
        self.window.until_ns
    }

    /// Ends the phase, and closes the window if it is still open.
    pub fn finish(&mut self, wire: Wire) {
        let closed = self.closed.unwrap_or_else(|| self.mark(wire));
        self.closed = Some(closed);
        // If the work ends before the window does, nothing is missing after the last completion.
        if closed.at_ns >= self.window.until_ns {
            self.record_gap(self.window.until_ns);
        }
    }

    /// Adds up the records of the threads in one phase.
    pub fn summarize(recorders: Vec<Recorder>) -> Summary {
        let mut summary = Summary {
            servers: Vec::new(),
            latencies: std::array::from_fn(|_| latency_histogram()),
            lag: latency_histogram(),
            timeline: Timeline::new(),
            longest_gap: Gap::default(),
            completed: 0,
            window_ns: 0,
            cpu_ns: 0,
            server_cpu_ns: None,
            wire: Wire::default(),
        };
        for recorder in recorders {
            summary.add(recorder);
        }
        summary
    }

    fn mark(&self, wire: Wire) -> Mark {
        // `None` also if one of the processes is gone.
        let of_all = || self.server_pids.iter().map(|pid| process_cpu_ns(*pid)).sum::<Option<u64>>();
        let server_cpu_ns = if self.server_pids.is_empty() { None } else { of_all() };
        Mark { at_ns: now_ns(), cpu_ns: thread_cpu_ns(), server_cpu_ns, wire }
    }

    /// The actual length. If the work ended early, the window ends with the last completion.
    fn window_ns(&self) -> u64 {
        let is_cut = self.closed.is_some_and(|closed| closed.at_ns < self.window.until_ns);
        let end_ns = if is_cut { self.last_completion_ns } else { self.window.until_ns };
        end_ns.saturating_sub(self.window.from_ns)
    }
}

impl ServerRecord {
    /// The record with this index, which is added if necessary.
    fn at(records: &mut Vec<ServerRecord>, index: usize) -> &mut ServerRecord {
        while records.len() <= index {
            records.push(ServerRecord { completed: 0, latency: latency_histogram() });
        }
        &mut records[index]
    }
}

impl Summary {
    fn add(&mut self, recorder: Recorder) {
        self.window_ns = self.window_ns.max(recorder.window_ns());
        for (sum, one) in self.latencies.iter_mut().zip(&recorder.latencies) {
            *sum += one;
        }
        for (index, one) in recorder.servers.iter().enumerate() {
            let sum = ServerRecord::at(&mut self.servers, index);
            sum.completed += one.completed;
            sum.latency += &one.latency;
        }
        self.lag += &recorder.lag;
        self.completed += recorder.completed;
        if let Some(opened) = recorder.opened
            && let Some(closed) = recorder.closed
        {
            self.cpu_ns += closed.cpu_ns - opened.cpu_ns;
            self.wire.sent_bytes += closed.wire.sent_bytes - opened.wire.sent_bytes;
            self.wire.received_bytes += closed.wire.received_bytes - opened.wire.received_bytes;
            let server = closed.server_cpu_ns.zip(opened.server_cpu_ns).map(|(closed, opened)| closed - opened);
            self.server_cpu_ns = self.server_cpu_ns.or(server);
        }
        self.timeline.add(recorder.timeline);
        self.longest_gap = self.longest_gap.max(recorder.longest_gap);
    }

    /// The latencies of all kinds together.
    pub fn total(&self) -> Histogram<u64> {
        let mut total = latency_histogram();
        for histogram in &self.latencies {
            total += histogram;
        }
        total
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_in_flight_at_the_end_count_for_latency_but_not_for_throughput() {
        for (by_due_time, recorded) in [(false, 3), (true, 2)] {
            let window = Window { from_ns: 1_000_000, until_ns: 2_000_000, by_due_time };
            let mut recorder = Recorder::new(window, Arc::default(), &[]);
            recorder.complete(0, Kind::Set, 500_000, 900_000); // before the window
            recorder.complete(0, Kind::Set, 900_000, 1_100_000); // due before, completed inside
            recorder.complete(0, Kind::Set, 1_200_000, 1_300_000); // inside
            recorder.complete(0, Kind::Set, 1_900_000, 2_600_000); // due inside, completed after
            recorder.finish(Wire::default());
            let summary = Recorder::summarize(vec![recorder]);
            assert_eq!(summary.completed, 2);
            assert_eq!(summary.latencies[Kind::Set as usize].len(), recorded);
            let longest = summary.total().max();
            assert!(longest.abs_diff(700_000) < 700, "{longest} ns");
        }
    }

    #[test]
    fn a_gap_covers_all_threads_and_the_ends_of_the_window() {
        let window = Window { from_ns: 1_000, until_ns: 2_000, by_due_time: false };
        let longest = |completions: &[(usize, u64)]| {
            let live = Arc::<Live>::default();
            let mut threads = [(); 2].map(|()| Recorder::new(window, Arc::clone(&live), &[]));
            for &(thread, at_ns) in completions {
                threads[thread].complete(0, Kind::Set, at_ns, at_ns);
                threads[thread].batch(1, at_ns);
            }
            for recorder in &mut threads {
                recorder.finish(Wire::default());
            }
            let gap = Recorder::summarize(threads.into()).longest_gap;
            (gap.began_ns, gap.length_ns)
        };
        assert_eq!(longest(&[(0, 1_100), (1, 1_500), (0, 1_800)]), (100, 400), "not 700, for one thread alone");
        assert_eq!(longest(&[(0, 1_600), (1, 1_900)]), (0, 600), "from the beginning");
        assert_eq!(longest(&[(0, 500), (1, 1_100), (0, 2_700)]), (100, 900), "to the end and no further");
        assert_eq!(longest(&[]), (0, 1_000), "all of it");
    }

    #[test]
    fn work_that_ends_early_leaves_no_gap_and_hides_none() {
        let from_ns = now_ns();
        let window = Window { from_ns, until_ns: from_ns + 3_600 * SECOND_NS, by_due_time: false };
        let live = Arc::<Live>::default();
        let threads = [(100, 200), (300, 5_000)].map(|completions| {
            let mut recorder = Recorder::new(window, Arc::clone(&live), &[]);
            for after_ns in [completions.0, completions.1] {
                recorder.complete(0, Kind::Set, from_ns, from_ns + after_ns);
                recorder.batch(1, from_ns + after_ns);
            }
            recorder.finish(Wire::default());
            recorder
        });
        let gap = Recorder::summarize(threads.into()).longest_gap;
        assert_eq!((gap.began_ns, gap.length_ns), (300, 4_700));
    }
}
