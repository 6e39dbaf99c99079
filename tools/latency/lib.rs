//! `ringkeeper-latency`: a load generator that benchmarks the throughput and latency of any server with ZooKeeper's
//! client protocol.
//!
//! One thread drives all connections, to leave the other cores to the server. `event_loop` does the I/O, and `phase`
//! decides when operations begin. Five workloads make the requests and check the replies: `worker` (single requests
//! from templates), `pipeline` (requests on any path), `fanout`, `sessions` and `applications`. `load` runs everything
//! from beginning to end. `replay` sends recorded writes instead, through `pipeline`. `sweep` and `repetition` run a
//! load several times.

mod applications;
#[cfg(test)]
mod behaviour;
mod clock;
mod compare;
mod connection;
mod dial;
pub mod embedded;
mod event_loop;
#[cfg(test)]
mod fake_server;
mod fanout;
mod faults;
mod handshake;
mod interrupt;
mod lane;
mod link;
mod live;
mod load;
mod numbers;
mod options;
mod parts;
mod phase;
mod pipeline;
mod plot;
mod probe;
mod progress;
mod recorder;
mod repetition;
mod replay;
mod report;
mod request;
mod results;
mod schedule;
mod sessions;
mod side_command;
mod statistics;
mod subtree;
mod sweep;
mod thresholds;
mod timeline;
mod worker;

use std::collections::BTreeSet;
use std::error::Error;
use std::fs;
use std::path::Path;
use std::process::{self, ExitCode};
use std::time::UNIX_EPOCH;

use dial::Server;
use options::{
    Command, CompareOptions, LoadOptions, Options, PlotOptions, ProbeOptions, ReplayOptions, Reporting, Target,
};
use report::Units;
use results::{Outcome, Results, Run};
use ringkeeper_common::arguments;
use ringkeeper_common::open_files::raise_open_files_max;
use ringkeeper_tools::offline::times;
use ringkeeper_tools::print::print_line;

/// Exit code after a measurement with wrong replies or lost connections.
const EXIT_FAULTS: u8 = 1;
/// Exit code if nothing was measured, or if a file cannot be read or written.
const EXIT_ERROR: u8 = 2;
/// Exit code if the results miss a threshold.
const EXIT_THRESHOLD: u8 = 3;

/// Runs the program.
pub fn main() -> ExitCode {
    let is_server = |word: &str| word.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let tip = |word: &str| format!("the servers stand behind their option: ringkeeper-latency --servers {word}");
    let mut options: Options = arguments::parse(|word| is_server(word).then(|| tip(word)));
    raise_open_files_max();
    let result = match &mut options.command {
        Some(Command::Replay(options)) => replay(options),
        Some(Command::Probe(options)) => probe(options),
        Some(Command::Plot(options)) => plot(options),
        Some(Command::Compare(options)) => compare(options),
        None => load(&mut options.load),
    };
    let code = result.unwrap_or_else(|error| {
        eprintln!("ringkeeper-latency: {error}");
        ExitCode::from(EXIT_ERROR)
    });
    interrupt::exit_code().map_or(code, ExitCode::from)
}

fn load(options: &mut LoadOptions) -> Result<ExitCode, Box<dyn Error>> {
    options.check()?;
    let date = begin(&mut options.target)?;
    if options.acl && !options.target.has_identity() {
        return Err("--acl needs an identity: use --cert or --login-file".into());
    }
    if let Some(root) = &options.reuse {
        options.keys = Some(parts::keys_of(root, options)?);
    }
    benchmark((&options.target, &options.reporting), &date, || match options.sweep {
        Some(by) => Ok((Results::Sweep(sweep::run(options, by)?), None)),
        None => {
            let outcome = load::run(options)?;
            Ok((Results::Run(Box::new(Run::new(options, &outcome))), Some(outcome)))
        }
    })
}

fn replay(options: &mut ReplayOptions) -> Result<ExitCode, Box<dyn Error>> {
    options.reporting.check()?;
    let date = begin(&mut options.target)?;
    benchmark((&options.target, &options.reporting), &date, || {
        let (run, outcome) = replay::run(options)?;
        Ok((Results::Run(Box::new(run)), Some(outcome)))
    })
}

/// Runs a benchmark as often as `--repeat` says, and reports it. `once` also returns the outcome of a single run.
fn benchmark(
    (target, reporting): (&Target, &Reporting),
    date: &str,
    once: impl Fn() -> Result<(Results, Option<Outcome>), Box<dyn Error>>,
) -> Result<ExitCode, Box<dyn Error>> {
    let (first, outcome) = once()?;
    let (results, ended) = repetition::complete(first, reporting.repeat, || Ok(once()?.0));
    let source_error = results.source_error().map(|error| format!("the final state was not compared: {error}"));
    let code = finish(results, outcome.as_ref(), (target, reporting), date)?;
    ended?;
    source_error.map_or(Ok(code), |error| Err(error.into()))
}

/// Prepares a benchmark. Returns its date.
fn begin(target: &mut Target) -> Result<String, Box<dyn Error>> {
    target.read_access()?;
    interrupt::listen(format!("the znodes in {}/run-*-{}", target.prefix, process::id()))?;
    Ok(times::rfc3339(UNIX_EPOCH.elapsed()?.as_millis() as i64))
}

/// Prints and writes the results. `outcome` is that of a single run.
fn finish(
    mut results: Results,
    outcome: Option<&Outcome>,
    (target, reporting): (&Target, &Reporting),
    date: &str,
) -> Result<ExitCode, Box<dyn Error>> {
    if let Some(outcome) = outcome.filter(|outcome| interrupt::is_requested() && outcome.summary.window_ns == 0) {
        let kept = outcome.kept.as_ref().map(|root| format!("; {root} is kept")).unwrap_or_default();
        return Err(format!("{}{kept}", interrupt::TOO_EARLY).into());
    }
    let servers = Server::resolve_all(target).unwrap_or_default();
    let versions: BTreeSet<String> = servers.iter().filter_map(Server::version).collect();
    for run in results.runs_mut() {
        run.server_versions = versions.iter().cloned().collect();
        run.date = Some(date.to_owned());
        run.interrupted = interrupt::is_requested();
    }
    // An error is reported after the table, which may be all that is left of the measurement.
    let mut written = write(reporting.json.as_deref(), || results::to_json(&results));
    let units = Units::chosen(reporting.human);
    match &results {
        Results::Sweep(sweep) => print_line(report::sweep_text(sweep, units).trim_end()),
        Results::Run(run) => print_line(report::text(run, units).trim_end()),
    }
    if let Results::Run(run) = &results
        && let Some(outcome) = outcome
    {
        written = written
            .and(write(reporting.hgrm.as_deref(), || report::hgrm(&outcome.summary.total())))
            .and(write(reporting.timeseries.as_deref(), || report::timeseries(run)));
    }
    written?;
    let is_clean = results.is_clean();
    if let Err(error) = results.check_measured() {
        eprintln!("ringkeeper-latency: {error}");
        return Ok(ExitCode::from(if is_clean { EXIT_ERROR } else { EXIT_FAULTS }));
    }
    Ok(verdict(is_clean, &results.missed(&reporting.thresholds)))
}

fn compare(options: &CompareOptions) -> Result<ExitCode, Box<dyn Error>> {
    let comparison = compare::run(options)?;
    print_line(&comparison.text);
    Ok(verdict(comparison.is_clean, &comparison.missed))
}

/// Reports faults and missed thresholds. Returns the exit code.
fn verdict(is_clean: bool, missed: &[String]) -> ExitCode {
    for line in missed {
        eprintln!("ringkeeper-latency: threshold missed: {line}");
    }
    if !is_clean {
        eprintln!("ringkeeper-latency: replies were wrong or connections were lost: see faults");
        return ExitCode::from(EXIT_FAULTS);
    }
    if missed.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(EXIT_THRESHOLD) }
}

fn plot(options: &PlotOptions) -> Result<ExitCode, Box<dyn Error>> {
    for file in plot::run(options)? {
        print_line(file.display());
    }
    Ok(ExitCode::SUCCESS)
}

fn probe(options: &ProbeOptions) -> Result<ExitCode, Box<dyn Error>> {
    interrupt::listen(format!("{}/ringkeeper-latency-probe-{}", options.dir.display(), process::id()))?;
    let floor = probe::run(options)?;
    let written = write(options.json.as_deref(), || probe::json(options, &floor));
    print_line(probe::text(options, &floor).trim_end());
    written?;
    Ok(ExitCode::SUCCESS)
}

fn write(file: Option<&Path>, text: impl FnOnce() -> String) -> Result<(), String> {
    file.map_or(Ok(()), |file| fs::write(file, text()).map_err(|error| format!("{}: {error}", file.display())))
}
