//! Systematic search: runs small ensembles of the real state machines under every schedule within a bound.
//!
//! A schedule is the default order of deliveries and flushes (`world.rs`) with a few deviations: a delay, a broken
//! link, a crash or a partition. `configurations.rs` lists the ensembles with their bounds, and `properties.rs` the
//! checked properties. Nothing is random, so the same command fails in the same way.
//!
//! Exit code 0: no violation, or each planted bug is found; 1: otherwise.

mod bound;
mod clients;
mod configurations;
mod explorer;
mod fingerprint;
mod guard;
mod network;
mod properties;
mod server;
mod world;

use std::fmt;
use std::process::ExitCode;

use clap::Parser;
use clap::builder::PossibleValuesParser;
use ringkeeper_core::planted::{self, Bug};

use crate::bound::Bound;
use crate::configurations::Configuration;
use crate::explorer::{Explorer, Schedule};
use crate::properties::Violation;

/// The bugs that the short search must find, each with the property that it violates.
const PLANTED: [(Bug, &str); 6] = [
    (Bug::AcknowledgedTailTruncated, "Durability"),
    (Bug::FenceIgnored, "OwnResult"),
    (Bug::RolloverTakenForFailover, "ExactlyOnce"),
    (Bug::ClosedSessionsClaimed, "Ownership"),
    (Bug::LeaseIgnored, "Lease"),
    (Bug::SnapshotHasFirstTimeout, "Lease"),
];

#[derive(Parser)]
#[command(about = "Runs small ensembles under every schedule within a bound, and checks what they promise")]
struct Arguments {
    /// Use the larger bounds
    #[arg(long)]
    long: bool,
    /// Search all schedules with up to this many deviations, instead of the usual bounds
    #[arg(long, conflicts_with = "long")]
    deviations: Option<usize>,
    /// Search only this configuration
    #[arg(long, value_parser = PossibleValuesParser::new(Configuration::all().iter().map(|it| it.name)))]
    only: Vec<String>,
    /// Search the states of the data guard after mishaps instead: in these scenarios, or in all
    #[arg(long, value_name = "SCENARIO", num_args = 0.., conflicts_with_all = ["long", "deviations", "only", "log"])]
    guard: Option<Vec<String>>,
    /// Plant each bug that the search must find, and search for it
    #[arg(long)]
    planted: bool,
    /// Print the servers' log lines with the steps of a schedule that fails, or that finds a planted bug
    #[arg(long)]
    log: bool,
}

/// A schedule that violates a property.
struct Failure<'a> {
    configuration: &'a Configuration,
    schedule: Schedule,
    violation: Violation,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let mut configurations = Configuration::all();
    configurations.retain(|it| arguments.only.is_empty() || arguments.only.iter().any(|name| name == it.name));
    let explorers = || {
        let usual = |it: &Configuration| if arguments.long { it.long } else { it.short };
        let bound = |it| arguments.deviations.map_or(usual(it), Bound::any);
        configurations.iter().map(|it| Explorer::new(it, bound(it))).collect()
    };
    let has_passed = if let Some(names) = &arguments.guard {
        if arguments.planted { guard::find_planted() } else { guard::verify(names) }
    } else if arguments.planted {
        PLANTED.into_iter().filter(|(bug, property)| !find(*bug, property, explorers(), arguments.log)).count() == 0
    } else {
        verify(explorers(), arguments.log)
    };
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Returns whether all schedules pass.
fn verify(mut explorers: Vec<Explorer<'_>>, log: bool) -> bool {
    if let Err(failure) = search(&mut explorers) {
        failure.print_trace(log);
        println!("FAILED {failure}");
        return false;
    }
    println!("{:20} {:>9} {:>7}  bound", "configuration", "schedules", "pruned");
    for Explorer { configuration, schedules, pruned, bound, .. } in &explorers {
        println!("{:20} {schedules:9} {pruned:7}  {bound}", configuration.name);
    }
    println!("no violation in {} schedules", count(&explorers));
    true
}

/// Returns whether the search finds the bug, as a violation of this property.
fn find(bug: Bug, property: &str, mut explorers: Vec<Explorer<'_>>, log: bool) -> bool {
    planted::plant(Some(bug));
    let Err(failure) = search(&mut explorers) else {
        println!("FAILED {bug:?} is not found in {} schedules", count(&explorers));
        return false;
    };
    if log {
        failure.print_trace(log);
    }
    println!("{bug:?} is found after {} schedules: {failure}", count(&explorers));
    if failure.violation.property != property {
        println!("FAILED {bug:?} must violate {property}");
    }
    failure.violation.property == property
}

/// Searches the configurations side by side, so the first failure has the fewest deviations.
fn search<'a>(explorers: &mut [Explorer<'a>]) -> Result<(), Failure<'a>> {
    while !explorers.iter().all(Explorer::is_done) {
        for explorer in &mut *explorers {
            let configuration = explorer.configuration;
            explorer.next_level().map_err(|(schedule, violation)| Failure { configuration, schedule, violation })?;
        }
    }
    Ok(())
}

fn count(explorers: &[Explorer<'_>]) -> u64 {
    explorers.iter().map(|explorer| explorer.schedules).sum()
}

impl Failure<'_> {
    fn print_trace(&self, log: bool) {
        let _logs = log.then(|| {
            tracing::subscriber::set_default(tracing_subscriber::fmt().without_time().with_ansi(false).finish())
        });
        explorer::print_trace(self.configuration, &self.schedule);
    }
}

impl fmt::Display for Failure<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Violation { property, details } = &self.violation;
        write!(f, "{property}: {details} ({}, {:?})", self.configuration.name, self.schedule)
    }
}
