//! Lets a server's only thread leave its core while it is busy.
//!
//! The kernel often handles the interrupts of a disk on one core, with all work that follows them. For few writes, this
//! is the fastest core, because a finished flush wakes up no other one. For many, this work interrupts the thread again
//! and again, while another core is free. The thread cannot know which core that is, or what else runs there, but the
//! kernel does.

use std::io;
use std::time::Duration;

use rustix::thread::{CpuSet, sched_setaffinity};

/// How often the thread looks back. More often would wake up an idle server too often.
const PERIOD: Duration = Duration::from_secs(1);
/// A thread that was busy for this part of a period may run on any core.
const LEAVES_FROM: f64 = 0.85;
/// Once it was busy for less than this, it returns.
const RETURNS_BELOW: f64 = 0.7;
/// The kernel's account of the thread that reads it.
const ACCOUNT: &str = "/proc/thread-self/schedstat";

/// Keeps the thread on `home` while it has little work, and lets it run on all of `cores` while it has much. Ends only
/// if the kernel does not tell how busy the thread is.
pub(super) async fn roam(home: usize, cores: Vec<usize>) {
    roam_by(busy_time, home, cores).await;
}

async fn roam_by(busy_time: impl Fn() -> io::Result<Duration>, home: usize, cores: Vec<usize>) {
    let mut roams = false;
    let Ok(mut before) = busy_time() else { return };
    let mut since = super::now();
    loop {
        super::sleep(PERIOD).await;
        let Ok(busy) = busy_time() else { return };
        let now = super::now();
        let part = busy.saturating_sub(before).as_secs_f64() / (now - since).as_secs_f64();
        (before, since) = (busy, now);
        let may_roam = part >= if roams { RETURNS_BELOW } else { LEAVES_FROM };
        if may_roam != roams && allow(if may_roam { &cores } else { std::slice::from_ref(&home) }).is_ok() {
            roams = may_roam;
        }
    }
}

/// Lets this thread run on these cores.
pub(super) fn allow(cores: &[usize]) -> io::Result<()> {
    let mut set = CpuSet::new();
    cores.iter().for_each(|core| set.set(*core));
    Ok(sched_setaffinity(None, &set)?)
}

/// How long this thread has worked, or waited for its core, since it began.
fn busy_time() -> io::Result<Duration> {
    let account = std::fs::read_to_string(ACCOUNT)?;
    let times = account.split_ascii_whitespace().take(2).map(str::parse::<u64>);
    let busy_ns: Result<u64, _> = times.sum();
    busy_ns.map(Duration::from_nanos).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;
    use std::time::Instant;

    use rustix::thread::sched_getaffinity;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(120);

    #[test]
    fn work_counts_as_busy_time_and_sleep_does_not() {
        let busy = || busy_time().expect("the kernel tells");
        let (before, patience) = (busy(), Instant::now() + PATIENCE);
        while busy() < before + PERIOD / 20 {
            assert!(Instant::now() < patience, "the time does not grow");
        }
        let is_not_counted = |_| {
            let before = busy();
            std::thread::sleep(PERIOD / 5);
            busy() < before + PERIOD / 10
        };
        // After its sleep, the thread may have to wait for its core.
        assert!((0..100).any(is_not_counted));
    }

    /// The test says how busy the thread is. The host of a virtual machine may take so much time that no thread is.
    #[test]
    fn a_busy_thread_leaves_its_core_and_returns() {
        let cores = || {
            let set = sched_getaffinity(None).expect("the kernel tells");
            (0..CpuSet::MAX_CPU).filter(|core| set.is_set(*core)).collect::<Vec<usize>>()
        };
        let all = cores();
        let (home, expected) = (all[0], all.clone());
        std::thread::spawn(move || {
            allow(&[home]).expect("it is one of the allowed cores");
            crate::runtime::run(async move {
                let (begin, rests_since) = (Instant::now(), Rc::new(Cell::new(None)));
                let rests = Rc::clone(&rests_since);
                let busy_time = move || Ok(rests.get().unwrap_or_else(Instant::now) - begin);
                crate::runtime::spawn(roam_by(busy_time, home, all));
                let patience = begin + PATIENCE;
                while cores() != expected {
                    assert!(Instant::now() < patience, "it stays on {:?}", cores());
                    crate::runtime::sleep(PERIOD / 20).await;
                }
                rests_since.set(Some(Instant::now()));
                while cores() != [home] {
                    assert!(Instant::now() < patience, "it runs on {:?}", cores());
                    crate::runtime::sleep(PERIOD / 20).await;
                }
            });
        })
        .join()
        .expect("it does not panic");
    }
}
