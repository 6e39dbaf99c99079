//! Detects reactor stalls: work that keeps a shard from polling for too long. For tests and for analysing latency.
//!
//! glommio's detector measures wall-clock time. So on a busy machine, it also reports shards that only waited for their
//! core. This one measures the CPU time of the shard's thread. After the first stall, it also enables glommio's
//! detector for its backtraces. It does not do so earlier, because creating a backtrace takes longer than a stall.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use glommio::{LocalExecutorBuilder, StallDetectionHandler, TaskQueueHandle};
use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::Builder;

/// Longer work without polling the ring is a stall.
const STALL: Duration = Duration::from_millis(10);
/// The same as [`TURN_MAX`](super::TURN_MAX), with the detector. glommio measures a stall from there.
pub const TURN_MAX_OF_DETECTOR: Duration = Duration::from_millis(5);

/// Logs stalls of the shard in lines with `[stall-detector`, from the second one on with a backtrace.
pub fn detect_on_ring(builder: LocalExecutorBuilder) -> LocalExecutorBuilder {
    watch_ring(builder, Stalls::new(warn))
}

fn watch_ring(builder: LocalExecutorBuilder, stalls: Stalls) -> LocalExecutorBuilder {
    builder.preempt_timer(TURN_MAX_OF_DETECTOR).detect_stalls(Some(Box::new(stalls)))
}

/// Like [`detect_on_ring`] without backtraces, for an executor that this thread is about to create. tokio only reports
/// that the shard has run out of tasks, so many short tasks in a row count as one stall.
pub fn detect_on_epoll(builder: &mut Builder) {
    watch_epoll(builder, Stalls::new(warn));
}

fn watch_epoll(builder: &mut Builder, stalls: Stalls) {
    stalls.turn();
    let ends = Arc::new(stalls);
    let begins = Arc::clone(&ends);
    builder.on_thread_park(move || ends.check());
    builder.on_thread_unpark(move || {
        begins.turn();
    });
}

fn warn(worked: Duration) {
    tracing::warn!("[stall-detector] a shard was busy for {worked:?} without a pause");
}

struct Stalls {
    /// CPU time of the thread when its current turn began. Only that thread uses it.
    begin_ns: AtomicU64,
    /// Whether there was any stall.
    stalled: AtomicBool,
    report: Box<dyn Fn(Duration) + Send + Sync>,
}

impl Stalls {
    fn new(report: impl Fn(Duration) + Send + Sync + 'static) -> Stalls {
        let begin_ns = AtomicU64::new(u64::MAX);
        let stalled = AtomicBool::new(false);
        Stalls { begin_ns, stalled, report: Box::new(report) }
    }

    /// CPU time of the thread since the last turn.
    fn turn(&self) -> Duration {
        let now = clock_gettime(ClockId::ThreadCPUTime);
        let now_ns = now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64;
        let begin_ns = self.begin_ns.swap(now_ns, Ordering::Relaxed);
        Duration::from_nanos(now_ns.saturating_sub(begin_ns))
    }

    /// Reports the last turn if it was a stall.
    fn check(&self) {
        let worked = self.turn();
        if worked >= STALL {
            self.stalled.store(true, Ordering::Relaxed);
            (self.report)(worked);
        }
    }
}

impl fmt::Debug for Stalls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Stalls")
    }
}

impl StallDetectionHandler for Stalls {
    /// Called at the beginning of each turn. Since the previous one, the shard has run its tasks, polled its ring, and
    /// waited there, which takes no CPU time.
    fn threshold(&self, _queue: TaskQueueHandle, expected: Duration) -> Option<Duration> {
        self.check();
        self.stalled.load(Ordering::Relaxed).then(|| STALL.saturating_sub(expected))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;
    use std::time::Instant;

    use glommio::Placement;
    use tokio::runtime::LocalOptions;

    use super::*;
    use crate::config::Runtime;
    use crate::runtime::{choose, sleep, spawn};

    const ENOUGH: Duration = Duration::from_millis(50);

    /// The stalls that are reported for a shard that runs `work`.
    fn stalls_of(runtime: Runtime, work: fn()) -> Vec<Duration> {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let sink = Arc::clone(&seen);
        let stalls = Stalls::new(move |worked| sink.lock().unwrap().push(worked));
        choose(runtime);
        let shard = async move {
            // glommio may sleep although a task can run. The ticks of a shard wake it.
            let ticks = spawn(async {
                loop {
                    sleep(Duration::from_millis(50)).await;
                }
            });
            work();
            // The next turn reports a stall. On a busy machine, a sleep may end within the same turn.
            for _ in 0..3 {
                sleep(ENOUGH).await;
            }
            ticks.cancel();
        };
        match runtime {
            Runtime::IoUring => {
                let builder = LocalExecutorBuilder::new(Placement::Unbound).io_memory(4096).ring_depth(8);
                watch_ring(builder, stalls).make().unwrap().run(shard);
            }
            Runtime::Epoll => {
                let mut builder = Builder::new_current_thread();
                watch_epoll(builder.enable_time(), stalls);
                builder.build_local(LocalOptions::default()).unwrap().block_on(shard);
            }
        }
        seen.lock().unwrap().clone()
    }

    #[test]
    fn a_shard_that_works_for_too_long_is_found_out() {
        for runtime in crate::runtime::available() {
            let stalls = stalls_of(runtime, || {
                let cpu = || clock_gettime(ClockId::ThreadCPUTime);
                let begin = cpu();
                while Duration::try_from(cpu() - begin).unwrap() < ENOUGH {}
            });
            assert!(stalls.iter().any(|worked| *worked >= ENOUGH), "{runtime:?}: {stalls:?}");
        }
    }

    #[test]
    fn a_shard_without_a_core_has_not_stalled() {
        for runtime in crate::runtime::available() {
            // The thread sleeps or has no core, so time passes without CPU time.
            let begin = Instant::now();
            let stalls = stalls_of(runtime, || std::thread::sleep(ENOUGH));
            assert!(begin.elapsed() >= ENOUGH && stalls.is_empty(), "{runtime:?}: {stalls:?}");
        }
    }
}
