//! Adaptive CPU affinity: unpins a server's only thread from its core while it is busy.
//!
//! The kernel often handles the interrupts of a disk on one core, with all work that follows them. At a low write rate,
//! this is the fastest core, because a finished flush wakes up no other one. At a high rate, this work interrupts the
//! thread again and again, while another core is free. The thread cannot know which core that is, or what else runs
//! there, but the kernel does.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::time::{Duration, Instant};

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// The shortest time that the thread looks back on. The kernel counts its work in steps of some milliseconds.
const PERIOD: Duration = Duration::from_millis(90);
/// A thread that was busy for this part of a period may run on any core.
const UNPIN_FROM: f64 = 0.85;
/// It returns once it was busy for less than this in each period of [`PIN_DELAY`].
const PIN_BELOW: f64 = 0.7;
/// Longer than a slow flush, during which the thread has little to do.
const PIN_DELAY: Duration = Duration::from_secs(1);
/// The kernel's account of the thread that opens it.
const SCHEDSTAT: &str = "/proc/thread-self/schedstat";
/// It has three numbers of at most 20 digits.
const SCHEDSTAT_BYTES_MAX: usize = 64;

/// Keeps a thread on its own core while it has little work, and lets it run on others while it has much.
pub struct AdaptiveAffinity {
    home: usize,
    cores: Vec<usize>,
    account: File,
    load: Load,
}

impl AdaptiveAffinity {
    /// For this thread, which runs on `home`. Errors: the kernel does not report how busy a thread is.
    pub fn new(home: usize, cores: Vec<usize>) -> io::Result<AdaptiveAffinity> {
        let account = File::open(SCHEDSTAT)?;
        let load = Load { since: super::now(), busy: busy_time(&account)?, calm_at: None };
        Ok(AdaptiveAffinity { home, cores, account, load })
    }

    /// To be called by the same thread, several times a second.
    pub fn update(&mut self) {
        let now = super::now();
        if now - self.load.since >= PERIOD
            && let Ok(busy) = busy_time(&self.account)
        {
            self.follow(now, busy);
        }
    }

    fn follow(&mut self, now: Instant, busy: Duration) {
        let was_high = self.load.is_high();
        self.load.end_period(now, busy);
        if self.load.is_high() != was_high {
            // If the kernel refuses these cores, the thread keeps those that it has.
            let _ = allow(if was_high { std::slice::from_ref(&self.home) } else { &self.cores });
        }
    }
}

/// How busy a thread was lately.
struct Load {
    /// The beginning of the period, and the thread's busy time until then.
    since: Instant,
    busy: Duration,
    /// A high load counts as over from then on, unless it continues.
    calm_at: Option<Instant>,
}

impl Load {
    fn is_high(&self) -> bool {
        self.calm_at.is_some()
    }

    fn end_period(&mut self, now: Instant, busy: Duration) {
        let part = busy.saturating_sub(self.busy).as_secs_f64() / (now - self.since).as_secs_f64();
        let is_high = part >= if self.is_high() { PIN_BELOW } else { UNPIN_FROM };
        let calm_at = if is_high { Some(now + PIN_DELAY) } else { self.calm_at.filter(|calm_at| now < *calm_at) };
        *self = Load { since: now, busy, calm_at };
    }
}

/// Lets this thread run on these cores.
pub fn allow(cores: &[usize]) -> io::Result<()> {
    let mut set = CpuSet::new();
    for core in cores {
        set.set(*core);
    }
    Ok(sched_setaffinity(None, &set)?)
}

/// Whether this thread may run on this core. If the kernel does not report that, it counts as allowed.
pub(super) fn is_allowed(core: usize) -> bool {
    sched_getaffinity(None).map_or(true, |cores| cores.is_set(core))
}

/// How long a thread has worked, or waited for its core, since it began.
fn busy_time(account: &File) -> io::Result<Duration> {
    let mut bytes = [0; SCHEDSTAT_BYTES_MAX];
    let len = account.read_at(&mut bytes, 0)?;
    let numbers = str::from_utf8(&bytes[..len]).map_err(io::Error::other)?.split_ascii_whitespace();
    let busy_ns: Result<u64, _> = numbers.take(2).map(str::parse::<u64>).sum();
    busy_ns.map(Duration::from_nanos).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(120);

    #[test]
    fn work_counts_as_busy_time_and_sleep_does_not() {
        let account = File::open(SCHEDSTAT).expect("the kernel has one");
        let busy = || busy_time(&account).expect("the kernel tells");
        let before = busy();
        let deadline = Instant::now() + TIMEOUT;
        while busy() < before + PERIOD {
            assert!(Instant::now() < deadline, "the time does not grow");
        }
        let is_not_counted = |_| {
            let before = busy();
            std::thread::sleep(2 * PERIOD);
            busy() < before + PERIOD
        };
        // After its sleep, the thread may have to wait for its core.
        assert!((0..100).any(is_not_counted));
    }

    /// The test says how busy the thread is. The host of a virtual machine may take so much time that no thread is.
    #[test]
    fn a_busy_thread_leaves_its_core_at_once_and_returns_after_a_calm_second() {
        let cores = || {
            let set = sched_getaffinity(None).expect("the kernel tells");
            (0..CpuSet::MAX_CPU).filter(|core| set.is_set(*core)).collect::<Vec<usize>>()
        };
        let test = move || {
            let all = cores();
            let home = vec![all[0]];
            allow(&home).expect("it is one of the allowed cores");
            let mut affinity = AdaptiveAffinity::new(all[0], all.clone()).expect("the kernel tells");
            let mut cores_after = |tenths_of_a_second: u32, busy_ms_of_each: u64| {
                for _ in 0..tenths_of_a_second {
                    let Load { since, busy, .. } = affinity.load;
                    affinity.follow(since + Duration::from_millis(100), busy + Duration::from_millis(busy_ms_of_each));
                }
                cores()
            };
            assert_eq!(cores_after(20, 80), home);
            assert_eq!(cores_after(1, 90), all);
            assert_eq!(cores_after(20, 80), all);
            assert_eq!(cores_after(9, 0), all, "that may be one slow flush");
            assert_eq!(cores_after(1, 80), all);
            assert_eq!(cores_after(9, 60), all);
            assert_eq!(cores_after(1, 60), home);
        };
        std::thread::spawn(test).join().expect("it does not panic");
    }
}
