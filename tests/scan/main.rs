//! Finds operations whose cost grows faster than their work: see `docs/internals/testing.md`.
//!
//! The scan runs each operation on the core at the sizes N and 10 N of each dimension, and counts the instructions of
//! each turn. The program starts itself under callgrind for that, once for each core.

mod callgrind;
mod dimensions;
mod exceptions;
mod operations;
mod operator;
mod server;

use std::error::Error;
use std::process::{ExitCode, Stdio};

use clap::Parser;
use ringkeeper_testkit::TempDir;

use self::dimensions::{DIMENSIONS, Dimension};
use self::exceptions::Limit;
use self::operations::{COMMON, Operation};

/// The same allocator as in the server.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// From N to 10 N, the instructions for a unit of work may grow by this factor.
const GROWTH_MAX: f64 = 1.5;
/// About 5 ms of a release build. The scan counts a dev build, which needs two to three times the instructions.
const TURN_INSTRUCTIONS_MAX: u64 = 25_000_000;
/// Without `--all`, the table has this many pairs besides those that exceed a limit.
const WORST_SHOWN: usize = 10;

#[derive(Parser)]
struct Options {
    /// Only these dimensions.
    dimensions: Vec<String>,
    /// Multiplies all sizes by ten.
    #[arg(long)]
    long: bool,
    /// Shows all pairs.
    #[arg(long)]
    all: bool,
    /// Runs the operations, and prints the turns and the work of each.
    #[arg(long, hide = true)]
    counted: bool,
}

/// The cost of an operation at one size.
#[derive(Clone, Copy)]
struct Cost {
    per_unit: f64,
    longest_turn: u64,
}

struct Pair {
    dimension: &'static Dimension,
    operation: &'static Operation,
    /// At N and at 10 N.
    costs: [Cost; 2],
}

impl Pair {
    fn growth(&self) -> f64 {
        self.costs[1].per_unit / self.costs[0].per_unit
    }

    fn longest_turn(&self) -> u64 {
        self.costs[0].longest_turn.max(self.costs[1].longest_turn)
    }

    /// The limits that it exceeds, each with the reason if that is an exception.
    fn exceeded(&self) -> Vec<(Limit, Option<&'static str>)> {
        let limits =
            [(Limit::Growth, self.growth() > GROWTH_MAX), (Limit::Turn, self.longest_turn() > TURN_INSTRUCTIONS_MAX)];
        let exceeded = limits.into_iter().filter(|(_, is_exceeded)| *is_exceeded);
        exceeded
            .map(|(limit, _)| (limit, exceptions::reason(self.dimension.name, self.operation.name, limit)))
            .collect()
    }
}

fn main() -> Result<ExitCode, Box<dyn Error>> {
    let options = Options::parse();
    let names: Vec<&str> = DIMENSIONS.iter().map(|dimension| dimension.name).collect();
    if let Some(unknown) = options.dimensions.iter().find(|name| !names.contains(&name.as_str())) {
        return Err(format!("{unknown} is none of the dimensions: {}", names.join(", ")).into());
    }
    let is_chosen = |it: &&Dimension| options.dimensions.is_empty() || options.dimensions.contains(&it.name.to_owned());
    let mut chosen: Vec<&Dimension> = DIMENSIONS.iter().filter(is_chosen).collect();
    // The operator's operations take most of the time. In this order, each process gets its share of them.
    chosen.sort_by_key(|dimension| !dimension.is_shown);
    if options.counted {
        run(&chosen, options.long);
        return Ok(ExitCode::SUCCESS);
    }
    Ok(if report(count(&chosen, options.long)?, &options) { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn sizes(dimension: &Dimension, is_long: bool) -> [usize; 2] {
    let large = (dimension.size * if is_long { 100 } else { 10 }).min(dimension.size_max);
    [large / 10, large]
}

/// The operations of a dimension, and how often each runs. The cheaper run counts for the growth, because amortized
/// work, such as the resizing of a table, may fall into the other.
fn schedule(dimension: &'static Dimension) -> impl Iterator<Item = (&'static Operation, usize)> {
    let of_operators = operator::WORDS.iter().chain(operator::ROUTES).filter(|_| dimension.is_shown);
    let once = of_operators.chain(dimension.operations).map(|operation| (operation, 1));
    COMMON.iter().map(|operation| (operation, 2)).chain(once)
}

/// The part that runs under callgrind.
fn run(chosen: &[&'static Dimension], is_long: bool) {
    let build = |dimension: &&'static Dimension| sizes(dimension, is_long).map(|size| dimension.build(size));
    let mut fixtures: Vec<_> = chosen.iter().map(build).collect();
    callgrind::start();
    for (dimension, fixtures) in chosen.iter().zip(&mut fixtures) {
        for (operation, runs) in schedule(dimension) {
            for fixture in &mut *fixtures {
                (0..runs).for_each(|_| (operation.run)(fixture));
                assert_eq!(fixture.server.measurements.len(), runs, "{} is measured once", operation.name);
                fixture.server.measurements.drain(..).for_each(|it| println!("{} {}", it.turns, it.work));
            }
        }
    }
    // To free them under callgrind would take seconds.
    std::mem::forget(fixtures);
}

fn count(chosen: &[&'static Dimension], is_long: bool) -> Result<Vec<Pair>, Box<dyn Error>> {
    let (directory, processes) = (TempDir::new(), std::thread::available_parallelism()?.get().min(chosen.len()));
    let mut children = Vec::new();
    for number in 0..processes {
        let share: Vec<&Dimension> = chosen.iter().copied().skip(number).step_by(processes).collect();
        let (profile, lines) =
            (directory.path().join(format!("{number}.out")), directory.path().join(number.to_string()));
        let mut command = callgrind::command(&std::env::current_exe()?, &profile);
        command.arg("--counted").args(is_long.then_some("--long")).args(share.iter().map(|it| it.name));
        command.stdout(Stdio::from(std::fs::File::create(&lines)?));
        children.push((
            command.spawn().map_err(|error| format!("cannot start valgrind: {error}"))?,
            share,
            profile,
            lines,
        ));
    }
    let statuses = children.iter_mut().map(|(child, ..)| child.wait()).collect::<Result<Vec<_>, _>>()?;
    if let Some(status) = statuses.iter().find(|status| !status.success()) {
        return Err(format!("the operations have failed: {status}").into());
    }
    let mut pairs = Vec::new();
    for (_, share, profile, lines) in children {
        let (mut counts, lines) = (callgrind::counts(&profile)?.into_iter(), std::fs::read_to_string(lines)?);
        let mut numbers = lines.split_whitespace().map(|number| number.parse::<usize>().expect("a number"));
        let mut next_run = |operation: &Operation| {
            let [turns, work] = [(); 2].map(|()| numbers.next().expect("each run prints a line"));
            let turns: Vec<u64> = (0..turns).map(|_| counts.next().expect("each turn has a count")).collect();
            let longest_turn = turns.iter().copied().max().filter(|count| *count > 0).expect("callgrind has counted");
            let instructions = turns.iter().sum::<u64>().max(operation.instructions_min);
            Cost { per_unit: instructions as f64 / work as f64, longest_turn }
        };
        let join = |a: Cost, b: Cost| Cost {
            per_unit: a.per_unit.min(b.per_unit),
            longest_turn: a.longest_turn.max(b.longest_turn),
        };
        for dimension in share {
            for (operation, runs) in schedule(dimension) {
                let costs = [(); 2].map(|()| (0..runs).map(|_| next_run(operation)).reduce(join).expect("it runs"));
                pairs.push(Pair { dimension, operation, costs });
            }
        }
    }
    Ok(pairs)
}

/// Prints the pairs with the greatest growth. Returns whether only exceptions exceed a limit.
fn report(mut pairs: Vec<Pair>, options: &Options) -> bool {
    pairs.sort_by(|a, b| b.growth().total_cmp(&a.growth()));
    println!("Instructions for a unit of work at N and 10 N, and of the longest turn:\n");
    println!(
        "{:<28} {:<30} {:>6} {:>9} {:>9} {:>6} {:>11}",
        "dimension", "operation", "N", "at N", "at 10 N", "growth", "turn"
    );
    let (mut failed, mut within) = (0, 0);
    for pair in &pairs {
        let exceeded = pair.exceeded();
        within += usize::from(exceeded.is_empty());
        failed += usize::from(exceeded.iter().any(|(_, reason)| reason.is_none()));
        if exceeded.is_empty() && within > WORST_SHOWN && !options.all {
            continue;
        }
        let Pair { dimension, operation, costs: [small, large] } = pair;
        print!("{:<28} {:<30} {:>6}", dimension.name, operation.name, sizes(dimension, options.long)[0]);
        print!(" {:>9.0} {:>9.0} {:>6.2} {:>11}", small.per_unit, large.per_unit, pair.growth(), pair.longest_turn());
        for (limit, reason) in exceeded {
            print!("  {limit:?}: {}", reason.unwrap_or("FAILED"));
        }
        println!();
    }
    println!(
        "\n{} pairs: {within} within the limits, {} exceptions, {failed} failed",
        pairs.len(),
        pairs.len() - within - failed
    );
    failed == 0
}
