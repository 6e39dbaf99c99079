//! Mutation testing of the simulator: it must find planted bugs.

use std::{iter, thread};

use ringkeeper_core::planted::{self, Bug};

use crate::options::Options;
use crate::{run, scenarios};

/// Most seeds to try for each bug.
const WITHIN: u64 = 450;

/// The bug with this name.
pub fn named(name: &str) -> Option<Bug> {
    Bug::ALL.into_iter().find(|bug| format!("{bug:?}") == name)
}

/// The options of the first run that finds a bug, and the failure. Runs each seed in two versions at the same time:
/// unchanged, and without faults that wait for critical moments. `with` changes options of both, as `--with` does.
fn find(bug: Bug, with: &str, mut seeds: impl Iterator<Item = u64>) -> Option<(Options, String)> {
    planted::plant(Some(bug));
    let found = seeds.find_map(|seed| {
        let both = [Options::of(seed), Options::unhurried(seed)];
        let both = both.map(|options| Options::parse(&format!("{options} {with}")).expect("these are options"));
        let failures = thread::scope(|scope| {
            let runs = both.each_ref().map(|options| scope.spawn(|| run::run(options, None).failure));
            runs.map(|run| run.join().expect("a panic is a failure like any other"))
        });
        both.into_iter().zip(failures).find_map(|(options, failure)| failure.map(|failure| (options, failure)))
    });
    planted::plant(None);
    found
}

/// If a scene is about this bug: the property that it checks, and the first seed that finds the bug.
fn find_in_scene(bug: Bug, seeds: u64) -> Option<(&'static str, u64)> {
    let (property, play, _) = scenarios::ALL.into_iter().find(|(_, _, about)| *about == bug)?;
    planted::plant(Some(bug));
    let seed = scenarios::first_failure(play, 0..seeds);
    planted::plant(None);
    Some((property, seed?))
}

/// Searches for each bug with the same seeds, and prints the lines of `tests/sim/planted`.
pub fn print_table(bugs: &[Bug], with: &str, seeds: u64) {
    for bug in bugs {
        if let Some((property, seed)) = find_in_scene(*bug, seeds) {
            println!("{bug:?} {seed} # {property}");
            continue;
        }
        match find(*bug, with, 0..seeds) {
            Some((options, failure)) => {
                let violated = failure.split([':', ' ']).next().unwrap_or_default();
                println!("{} # {violated}", format!("{bug:?} {} {with}", options.seed).trim_end());
            }
            None => println!("# {bug:?} is not found in {seeds} seeds"),
        }
    }
}

/// Each bug with the seed that last found it, and the options that it needs, if few seeds have them.
fn recorded() -> impl Iterator<Item = (Bug, u64, String)> {
    include_str!("planted").lines().filter(|line| !line.starts_with('#')).map(|line| {
        let mut words = line.split(' ');
        let bug = words.next().and_then(named).unwrap_or_else(|| panic!("{line} names no bug"));
        let seed = words.next().and_then(|seed| seed.parse().ok()).unwrap_or_else(|| panic!("{line} has no seed"));
        (bug, seed, words.take_while(|word| *word != "#").collect::<Vec<_>>().join(" "))
    })
}

/// Whether each of the bugs is found by a run that passes without it. Prints a line for each.
pub fn check_all(bugs: &[Bug]) -> bool {
    let mut failures = 0;
    for &bug in bugs {
        let (_, seed, with) = recorded().find(|row| row.0 == bug).unwrap_or((bug, 0, String::new()));
        match check(bug, seed, &with) {
            Ok(found) if found == seed => println!("{bug:?} is found"),
            Ok(found) => println!("{bug:?} is found by seed {found}, not {seed}: update tests/sim/planted"),
            Err(why) => {
                println!("FAILED {bug:?}: {why}");
                failures += 1;
            }
        }
    }
    println!("{} planted bugs; {failures} failures", bugs.len());
    failures == 0
}

/// The seed that finds a bug. After a change of the code, a seed leads to another run, so `first` is only a hint.
fn check(bug: Bug, first: u64, with: &str) -> Result<u64, String> {
    let not_found = || format!("it is not found within {WITHIN} seeds");
    if let Some((property, play, _)) = scenarios::ALL.into_iter().find(|(_, _, about)| *about == bug) {
        return match scenarios::first_failure(play, 0..WITHIN) {
            Some(seed) => Err(format!("seed {seed} violates {property} without it too")),
            None => find_in_scene(bug, WITHIN).map(|(_, seed)| seed).ok_or_else(not_found),
        };
    }
    let (options, _) = find(bug, with, iter::once(first).chain(0..WITHIN)).ok_or_else(not_found)?;
    match run::run(&options, None).failure {
        Some(failure) => Err(format!("sim --options '{options}' fails without it too: {failure}")),
        None => Ok(options.seed),
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;
    use crate::world::Lines;

    #[test]
    fn the_table_has_valid_options() {
        assert!(recorded().count() >= 20);
        for (bug, seed, with) in recorded() {
            assert!(seed < WITHIN && Options::parse(&format!("seed={seed} {with}")).is_ok(), "{bug:?}");
        }
    }

    #[test]
    fn the_scenes_pass_with_a_few_seeds() {
        let _no_bug = run::without_bugs();
        for (property, play, _) in scenarios::ALL {
            assert_eq!(scenarios::first_failure(play, 0..20), None, "{property}");
        }
    }

    #[test]
    #[ignore = "slow without optimization; `cargo test-sim` runs it, in the suite `sim`"]
    fn unnecessary_options_of_a_failure_are_removed() {
        let _alone = run::alone();
        run::keep_panics_quiet();
        planted::plant(Some(Bug::ReplyBeforeEvent));
        let options = Options::of(0);
        let failure = run::run(&options, None).failure.expect("the reply comes first");
        let (least, failure) = run::shrink(&options, failure);
        let again = run::run(&least, None).failure;
        planted::plant(None);
        assert_eq!(again.as_ref(), Some(&failure), "{least}");
        // The failure needs a client with a watch, but no fault.
        for name in ["kills", "powers", "groups", "pauses", "blackouts", "damages"] {
            assert_eq!(least.get(name), 0, "{least}");
        }
        assert_eq!((least.get("voters"), least.get("clients")), (1, 1), "{least}");
    }

    /// A failed assertion of the server counts as a failure, and is reported with its place and the events before it.
    #[test]
    fn a_panic_is_reported_with_its_log() {
        let _alone = run::alone();
        run::keep_panics_quiet();
        planted::plant(Some(Bug::TailDroppedAtEnd));
        let runs = (0..WITHIN).map(|seed| {
            let lines = Lines::default();
            let failure = run::run(&Options::of(seed), Some(Rc::clone(&lines))).failure;
            (failure.unwrap_or_default(), lines.take())
        });
        let found = runs.into_iter().find(|(failure, _)| failure.starts_with("Assertion at src/"));
        planted::plant(None);
        let (failure, lines) = found.expect("the mistake breaks an assertion");
        assert!(failure.contains("has applied exactly the transactions of its log"), "{failure}");
        assert!(lines.iter().any(|line| line.contains("looks for a leader")), "{} lines", lines.len());
    }
}
