//! Deterministic simulation of a whole ensemble, or of a standalone server, in one thread and from one seed: the
//! server's real core with simulated time, network, disks and clients, and with all kinds of faults. `checker.rs` lists
//! the checked properties.
//!
//! ```text
//! sim --seed 7                       one run; --log prints all events
//! sim --options 'seed=7 kills=0'     the same with other options; a failure prints them
//! sim --seeds 1000                   this many runs from a random seed on (or --from), on all cores
//! sim --minutes 4                    as many runs as possible in that time
//! sim --seed 7 --shrink              a failing run without unnecessary faults
//! sim --seeds 9 --with 'losses=1'    the same options for all seeds
//! ```
//!
//! A run that fails among several is repeated at once. If the second run differs, both logs are kept.
//!
//! Exit code 0: no violation; 1: a violation.

mod checker;
mod client;
mod corruption;
mod disk;
mod drive;
mod drivers;
mod elections;
mod ensemble;
mod faults;
mod final_fault;
mod hiccups;
mod host;
mod jobs;
mod leases;
mod links;
mod log_capture;
mod members;
mod mishaps;
mod model;
mod monitoring;
mod options;
mod planting;
mod power;
mod quotas;
mod rate_limit;
mod rolling_restart;
mod run;
mod scenarios;
mod sockets;
mod strict;
mod waits;
mod world;

use std::process::ExitCode;
use std::rc::Rc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use clap::Parser;

use crate::options::Options;
use crate::world::{Counts, Lines};

/// Most reported failures. Further ones most likely have the same cause.
const REPORTS_MAX: u64 = 5;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Parser)]
#[command(about = "Simulates ensembles with faults, and checks what they promise")]
struct Arguments {
    /// Run this seed
    #[arg(long)]
    seed: Option<u64>,
    /// Run with these options, such as 'seed=7 voters=3 kills=0'
    #[arg(long)]
    options: Option<String>,
    /// Change these options of every seed, such as 'losses=1 kills=0'
    #[arg(long, default_value = "")]
    with: String,
    /// Run this many seeds
    #[arg(long)]
    seeds: Option<u64>,
    /// The first seed. The default is random
    #[arg(long)]
    from: Option<u64>,
    /// Run seeds for this time
    #[arg(long)]
    minutes: Option<f64>,
    /// Reduce the options of a failing run
    #[arg(long)]
    shrink: bool,
    /// Print all events
    #[arg(long)]
    log: bool,
    /// Plant each bug, or only those of --plant, and search for it with this many seeds
    #[arg(long)]
    planted: Option<u64>,
    /// Fail unless each bug, or each of --plant, is found. Begins with the seeds of tests/sim/planted
    #[arg(long)]
    check_planted: bool,
    /// Plant this bug
    #[arg(long)]
    plant: Vec<String>,
    /// Number of simultaneous runs. The default is the number of cores
    #[arg(long)]
    jobs: Option<usize>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    run::keep_panics_quiet();
    if let Err(error) = Options::parse(&format!("seed=0 {}", arguments.with)) {
        eprintln!("sim: {error}");
        return ExitCode::from(2);
    }
    let one = match (&arguments.options, arguments.seed) {
        (Some(text), _) => match Options::parse(text) {
            Ok(options) => Some(options),
            Err(error) => {
                eprintln!("sim: {error}");
                return ExitCode::from(2);
            }
        },
        (None, Some(seed)) => Some(Options::of(seed)),
        (None, None) => None,
    };
    {
        let mut bugs = Vec::new();
        for name in &arguments.plant {
            let Some(bug) = planting::named(name) else {
                eprintln!("sim: {name} is none of {:?}", ringkeeper_core::planted::Bug::ALL);
                return ExitCode::from(2);
            };
            bugs.push(bug);
        }
        let selected = if bugs.is_empty() { &ringkeeper_core::planted::Bug::ALL[..] } else { &bugs };
        if arguments.check_planted {
            return if planting::check_all(selected) { ExitCode::SUCCESS } else { ExitCode::FAILURE };
        }
        if let Some(seeds) = arguments.planted {
            planting::print_table(selected, &arguments.with, seeds);
            return ExitCode::SUCCESS;
        }
        ringkeeper_core::planted::plant(bugs.first().copied());
    }
    match one {
        Some(options) => run_one(&options, &arguments),
        None => run_many(&arguments),
    }
}

fn run_one(options: &Options, arguments: &Arguments) -> ExitCode {
    let lines = Lines::default();
    let outcome = run::run(options, arguments.log.then(|| Rc::clone(&lines)));
    for line in lines.take() {
        println!("{line}");
    }
    println!("{options}: trace {:016x}, {}", outcome.hash, summary(1, &outcome.counts));
    let Some(failure) = outcome.failure else { return ExitCode::SUCCESS };
    println!("FAILED {failure}");
    if arguments.shrink {
        let (least, failure) = run::shrink(options, failure);
        println!("shrunk to '{least}': {failure}");
    }
    ExitCode::FAILURE
}

fn run_many(arguments: &Arguments) -> ExitCode {
    let begin = Instant::now();
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
    let first = arguments.from.unwrap_or(since_1970.as_nanos() as u64 >> 10 & 0xffff_ffff);
    let count = arguments.seeds.unwrap_or(if arguments.minutes.is_some() { u64::MAX } else { 100 });
    let end = arguments.minutes.map(|minutes| begin + Duration::from_secs_f64(minutes * 60.0));
    let jobs = arguments.jobs.unwrap_or_else(|| thread::available_parallelism().map_or(1, usize::from));
    let (next, failures, done) = (AtomicU64::new(0), AtomicU64::new(0), AtomicBool::new(false));
    let total = Mutex::new((0u64, Counts::default(), begin));
    println!("seeds from {first} on, {jobs} at a time");
    let work = || {
        while !done.load(Ordering::Relaxed) {
            let at = next.fetch_add(1, Ordering::Relaxed);
            if at >= count || end.is_some_and(|end| Instant::now() > end) {
                break;
            }
            let text = format!("seed={} {}", first.wrapping_add(at), arguments.with);
            let options = Options::parse(&text).expect("looked at before");
            let lines = Lines::default();
            let outcome = run::run(&options, Some(Rc::clone(&lines)));
            if let Some(failure) = outcome.failure {
                println!("FAILED sim --options '{options}' : {failure}");
                if let Some(logs) = run::differs_again(&options, outcome.hash, &lines.take()) {
                    println!("It does not run the same way again. Compare {logs}");
                }
                if arguments.shrink {
                    let (least, failure) = run::shrink(&options, failure);
                    println!("shrunk to sim --options '{least}' : {failure}");
                }
                if failures.fetch_add(1, Ordering::Relaxed) + 1 >= REPORTS_MAX {
                    done.store(true, Ordering::Relaxed);
                }
            }
            let mut total = total.lock().expect("no thread panics while it holds the lock");
            total.0 += 1;
            total.1.add(&outcome.counts);
            if total.2.elapsed() > PROGRESS_INTERVAL {
                total.2 = Instant::now();
                println!("{:.0} s: {}", begin.elapsed().as_secs_f64(), summary(total.0, &total.1));
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(work);
        }
    });
    let (runs, counts, _) = total.into_inner().expect("no thread panics while it holds the lock");
    let failures = failures.into_inner();
    println!("{:.0} s: {}; {failures} failures", begin.elapsed().as_secs_f64(), summary(runs, &counts));
    if failures == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn summary(runs: u64, counts: &Counts) -> String {
    format!(
        "{runs} runs, {:.1} simulated hours, {} crashes, {} stops, {} damages, {} of them found, {} logs converted, \
         {} leaders, {} clients kept, {} epochs more, {} snapshots sent, {} times the log, {} configurations, {} transactions, \
         {} replies checked, {} logins, {} writes declined, {} mishaps, {} more skipped, {} faults have met a job",
        counts.simulated_ms as f64 / 3_600_000.0,
        counts.crashes,
        counts.stops,
        counts.corruptions,
        counts.set_aside,
        counts.converts,
        counts.elections,
        counts.kept,
        counts.epochs,
        counts.snapshots_sent,
        counts.logs_sent,
        counts.reconfigs,
        counts.committed,
        counts.replies,
        counts.logins,
        counts.declined,
        counts.mishaps,
        counts.skipped_mishaps,
        counts.met_jobs.as_flattened().iter().sum::<u64>()
    )
}

#[cfg(test)]
mod tests {
    use ringkeeper_core::cnxn::{JobKind, Wait};

    use super::*;
    use crate::jobs::JobFault;
    use crate::options::{SCENARIOS, SHRINKABLE};

    /// Runs that have failed before, one per line: the options from the failure, with a description after `#`.
    const REGRESSIONS: &str = include_str!("regressions");

    fn check(options: &Options) -> u64 {
        let _no_bug = run::without_bugs();
        let outcome = run::run(options, None);
        if let Some(failure) = outcome.failure {
            panic!("sim --options '{options}' --log: {failure}");
        }
        outcome.hash
    }

    #[test]
    #[ignore = "slow without optimization; `cargo test-sim` runs it, in the suite `sim`"]
    fn runs_that_have_failed_before_succeed() {
        run::keep_panics_quiet();
        for line in REGRESSIONS.lines() {
            let options = line.split('#').next().unwrap_or_default().trim();
            if !options.is_empty() {
                check(&Options::parse(options).unwrap_or_else(|error| panic!("{line}: {error}")));
            }
        }
    }

    #[test]
    fn a_few_seeds_succeed() {
        run::keep_panics_quiet();
        for seed in 0..5 {
            check(&Options::of(seed));
        }
    }

    /// Damage must be detected or harmless, and stopping a server is not a fault.
    #[test]
    #[ignore = "slow without optimization; `cargo test-sim` runs it, in the suite `sim`"]
    fn corrupt_servers_recover_and_servers_can_stop() {
        run::keep_panics_quiet();
        let _no_bug = run::without_bugs();
        let mut counts = Counts::default();
        for seed in 0..10 {
            let options =
                Options::parse(&format!("seed={seed} voters=3 damages=4 epoch_damages=3 stops=3 reconfigs=0"))
                    .expect("options");
            let outcome = run::run(&options, None);
            assert_eq!(outcome.failure, None, "{options}");
            if outcome.counts.set_aside > 0 {
                assert_eq!(run::run(&options, None).hash, outcome.hash, "{options}: what is damaged is told alike");
            }
            counts.add(&outcome.counts);
        }
        assert!(counts.set_aside > 0 && counts.set_aside < counts.corruptions && counts.stops > 0, "{counts:?}");
    }

    /// Servers are killed, and nothing else happens.
    #[test]
    #[ignore = "slow without optimization; `cargo test-sim` runs it, in the suite `sim`"]
    fn clients_stay_connected_when_leaders_die() {
        let none: String =
            SHRINKABLE.iter().filter(|(_, least)| *least == 0).map(|(name, _)| format!("{name}=0 ")).collect();
        let counts = ten_runs(&format!("{none} blow=8 voters=3 clients=6 kills=8 history=1000000"));
        assert!(counts.kept > 50, "{counts:?}");
    }

    #[test]
    #[ignore = "slow without optimization; `cargo test-sim` runs it, in the suite `sim`"]
    fn a_short_disturbance_closes_no_connection() {
        let none: String =
            SHRINKABLE.iter().filter(|(_, least)| *least == 0).map(|(name, _)| format!("{name}=0 ")).collect();
        let healthy = "blow=8 seconds=3 tick_ms=2000 history=1000000 detector=1 delay_us=300 flush_us=500 think_ms=50";
        for members in ["voters=3", "voters=5 observers=1"] {
            let counts = ten_runs(&format!("{none} {healthy} {members} clients=6 hiccups=5"));
            assert!(counts.false_suspicions > 0, "{counts:?}");
        }
    }

    #[test]
    #[ignore = "slow without optimization; `cargo test-sim` runs it, in the suite `sim`"]
    fn waiting_clients_keep_their_locks_and_dead_ones_lose_them() {
        let standalone = ten_runs("waits=2 alone=1 voters=1 observers=0 masters=0 shards=3 turn=3").waits;
        let ensemble = ten_runs("waits=2 alone=0 voters=3 observers=1 shards=3 turn=3").waits;
        for (wait, (alone, in_ensemble)) in standalone.into_iter().zip(ensemble).enumerate() {
            if wait == Wait::Login as usize {
                // Kerberos is not simulated.
                continue;
            }
            // Only ensembles wait for a leader, and a wait for the tree is a rare race.
            let is_rare = [Wait::Leader as usize, Wait::Tree as usize].contains(&wait);
            let seen = if is_rare { alone + in_ensemble } else { alone.min(in_ensemble) };
            assert!(seen > 0, "wait {wait} is not reached: {standalone:?}, {ensemble:?}");
        }
    }

    #[test]
    #[ignore = "slow without optimization; `cargo test-sim` runs it, in the suite `sim`"]
    fn each_kind_of_job_meets_each_fault() {
        let met = ten_runs("jobs=10").met_jobs;
        for kind in JobKind::ALL {
            for fault in JobFault::ALL {
                assert!(met[kind as usize][fault as usize] > 0, "{kind:?} never meets {fault:?}: {met:?}");
            }
        }
    }

    /// Runs ten seeds with these options, which must succeed.
    fn ten_runs(options: &str) -> Counts {
        run::keep_panics_quiet();
        let _no_bug = run::without_bugs();
        let mut counts = Counts::default();
        for seed in 0..10 {
            let options = Options::parse(&format!("seed={seed} {options}")).expect("options");
            let outcome = run::run(&options, None);
            assert_eq!(outcome.failure, None, "{options}");
            counts.add(&outcome.counts);
        }
        counts
    }

    /// Apache's log leads to the same state, alone or beside the native one.
    #[test]
    #[ignore = "slow without optimization; `cargo test-sim` runs it, in the suite `sim`"]
    fn converted_logs_lead_to_the_same_state() {
        let counts = ten_runs("damages=0 converts=60");
        assert!(counts.converts > 10, "{counts:?}");
    }

    /// A start needs ringkeeper's log before Apache's if the snapshot between them is damaged.
    #[test]
    #[ignore = "slow without optimization; `cargo test-sim` runs it, in the suite `sim`"]
    fn no_transaction_is_lost_when_apache_takes_turns() {
        let counts = ten_runs("turns=60");
        assert!(counts.turns > 10, "{counts:?}");
    }

    #[test]
    #[ignore = "slow without optimization; `cargo test-sim` runs it, in the suite `sim`"]
    fn persistent_watches_get_all_events_and_rate_limits_hold() {
        let counts = ten_runs("watchers=3 rate=20 seconds=10");
        assert!(counts.replayed > 10 && counts.rate_limited > 10, "{counts:?}");
    }

    #[test]
    #[ignore = "slow without optimization; `cargo test-sim` runs it, in the suite `sim`"]
    fn pings_keep_their_place_among_the_replies() {
        ten_runs("pings=30 seconds=10");
        ten_runs("pings=30 seconds=10 rate=20 depth=10");
    }

    #[test]
    fn the_same_seed_is_the_same_run() {
        run::keep_panics_quiet();
        let hashes = [3, 1_000_003].map(|seed| {
            let options = Options::of(seed);
            let hash = check(&options);
            assert_eq!(check(&options), hash, "{options}");
            hash
        });
        assert_ne!(hashes[0], hashes[1]);
    }

    #[test]
    #[ignore = "slow without optimization; `cargo test-sim` runs it, in the suite `sim`"]
    fn the_same_seed_is_the_same_run_in_each_scenario() {
        run::keep_panics_quiet();
        for scenario in SCENARIOS {
            for seed in 0..3 {
                let options = Options::parse(&format!("seed={seed} {scenario}=1 shards=3")).expect("options");
                assert_eq!(check(&options), check(&options), "{options}");
            }
        }
    }
}
