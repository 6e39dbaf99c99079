//! Runs a simulation, and shrinks the options of a failing one.

use std::cell::RefCell;
use std::fs;
use std::panic::{self, AssertUnwindSafe};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};

use ringkeeper_core::work;

use crate::log_capture;
use crate::options::{Options, SHRINKABLE};
use crate::world::{Counts, Lines, Outcome, World};

thread_local! {
    /// The message of this thread's last panic.
    static PANIC: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Turns panics into failures of their run, without printing them. Listens to the logs of the servers.
pub fn keep_panics_quiet() {
    log_capture::listen();
    panic::set_hook(Box::new(|info| {
        if cfg!(test) {
            // The test harness shows it only if the test fails.
            eprintln!("{info}");
        }
        PANIC.set(info.to_string());
    }));
}

/// A planted bug affects the whole process.
#[cfg(test)]
static PLANTING: std::sync::RwLock<()> = std::sync::RwLock::new(());

/// The lock for a test that plants a bug.
#[cfg(test)]
pub fn alone() -> impl Drop {
    PLANTING.write().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// The lock for all other tests, which run in parallel.
#[cfg(test)]
pub fn without_bugs() -> impl Drop {
    PLANTING.read().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// The directory with the disks of a run, in memory if possible.
pub struct Scratch(pub PathBuf);

impl Scratch {
    pub fn new() -> Scratch {
        static RUNS: AtomicU64 = AtomicU64::new(0);
        let memory = PathBuf::from("/dev/shm");
        let parent = if memory.is_dir() { memory } else { std::env::temp_dir() };
        let run = RUNS.fetch_add(1, Ordering::Relaxed);
        // Servers send their directory to each other, so its length must not differ between runs.
        let path = parent.join(format!("ringkeeper-sim-{:08}-{run:09}", std::process::id()));
        fs::create_dir_all(&path).expect("the scratch directory can be written to");
        Scratch(path)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Runs a simulation to its end. `lines` receives the log, even if there is a panic.
pub fn run(options: &Options, lines: Option<Lines>) -> Outcome {
    let scratch = Scratch::new();
    // The last lines of the run before.
    log_capture::take();
    work::shorten_turns(Some(options.turn() as usize).filter(|units| *units > 0));
    let world = AssertUnwindSafe(|| World::new(options, scratch.0.clone(), lines).run());
    panic::catch_unwind(world).unwrap_or_else(|payload| {
        let said = PANIC.with(RefCell::take);
        let said = if said.is_empty() { format!("{:?}", payload.downcast_ref::<String>()) } else { said };
        // `panicked at src/file.rs:1:2:`, and the message on another line.
        let said = said.trim_start_matches("panicked at ").replacen(":\n", ": ", 1);
        Outcome { hash: 0, failure: Some(format!("Assertion at {said}")), counts: Counts::default() }
    })
}

/// Repeats a run that has failed. If it differs, writes both logs, and returns their names.
pub fn differs_again(options: &Options, hash: u64, lines: &[String]) -> Option<String> {
    let again = Lines::default();
    // After a panic there is no hash.
    if run(options, Some(Rc::clone(&again))).hash == hash && again.borrow()[..] == *lines {
        return None;
    }
    let write = |which: &str, lines: &[String]| {
        let path = std::env::temp_dir().join(format!("sim-{}-{which}.log", options.seed));
        fs::write(&path, lines.join("\n")).expect("the directory for temporary files can be written to");
        path.display().to_string()
    };
    Some(format!("{} and {}", write("first", lines), write("again", &again.borrow())))
}

/// The violated property: the first word of a failure, or the file of a panic.
fn property(failure: &str) -> &str {
    failure.split(':').next().unwrap_or_default()
}

/// Options with a lower value of one option, if they violate the same property.
fn with_less(options: &Options, name: &str, floor: u64, violated: &str) -> Option<(Options, String)> {
    let now = options.get(name);
    let mut less = vec![floor, floor + now.saturating_sub(floor) / 2, now.saturating_sub(1)];
    less.retain(|less| (floor..now).contains(less));
    less.dedup();
    less.into_iter().find_map(|less| {
        let mut candidate = options.clone();
        candidate.set(name, less).expect("it is one of the names");
        let found = run(&candidate, None).failure?;
        (property(&found) == violated).then_some((candidate, found))
    })
}

/// Removes everything that the failure does not need.
pub fn shrink(options: &Options, failure: String) -> (Options, String) {
    let (mut least, mut failure) = (options.clone(), failure);
    loop {
        let before = least.clone();
        for (name, floor) in SHRINKABLE {
            while let Some(less) = with_less(&least, name, *floor, property(&failure)) {
                (least, failure) = less;
            }
        }
        if least == before {
            return (least, failure);
        }
    }
}
