//! `ringkeeper-latency`: a load generator that benchmarks the throughput and latency of any server with ZooKeeper's
//! client protocol.
//!
//! One thread drives all connections, to leave the other cores to the server. Requests are templates that are patched
//! in place (`request`), replies are checked where they were read (`connection`), and one wake-up of a connection
//! costs one read and one write (`worker`). `load` runs everything from beginning to end.

mod applications;
#[cfg(test)]
mod behaviour;
mod clock;
mod compare;
mod connection;
mod dial;
#[cfg(test)]
mod fake_server;
mod fanout;
mod faults;
mod handshake;
mod link;
mod live;
mod load;
mod numbers;
mod options;
mod pipe;
mod plot;
mod probe;
mod progress;
mod recorder;
mod report;
mod request;
mod results;
mod schedule;
mod sessions;
mod side_command;
mod sweep;
mod thresholds;
mod timeline;
mod worker;

use std::error::Error;
use std::fs;
use std::path::Path;
use std::process::ExitCode;

use options::{Command, CompareOptions, LoadOptions, Options, PlotOptions, ProbeOptions};
use report::Units;
use results::{Results, Run};
use ringkeeper_common::arguments;
use ringkeeper_common::open_files::raise_open_files_max;
use ringkeeper_tools::say::say;

/// Exit code after a measurement with wrong replies or lost connections.
const EXIT_FAULTS: u8 = 1;
/// Exit code if nothing was measured.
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
        Some(Command::Probe(options)) => probe(options),
        Some(Command::Plot(options)) => plot(options),
        Some(Command::Compare(options)) => compare(options),
        None => load(&mut options.load),
    };
    result.unwrap_or_else(|error| {
        eprintln!("ringkeeper-latency: {error}");
        ExitCode::from(EXIT_ERROR)
    })
}

fn load(options: &mut LoadOptions) -> Result<ExitCode, Box<dyn Error>> {
    options.check()?;
    options.read_access()?;
    // An error is reported after the table, which may be all that is left of the measurement.
    let mut written = Ok(());
    let (units, mut missed) = (Units::chosen(options.human), Vec::new());
    let (results, text, is_clean) = match options.sweep {
        Some(by) => {
            let sweep = sweep::run(options, by)?;
            let (text, is_clean) = (report::sweep_text(&sweep, units), sweep.steps.iter().all(Run::is_clean));
            (Results::Sweep(sweep), text, is_clean)
        }
        None => {
            let outcome = load::run(options)?;
            let run = Run::new(options, &outcome);
            written = write(options.hgrm.as_deref(), || report::hgrm(&outcome.summary.total()))
                .and_then(|()| write(options.timeseries.as_deref(), || report::timeseries(&run)));
            missed = run.missed(&options.thresholds);
            let (text, is_clean) = (report::text(&run, units), run.is_clean());
            (Results::Run(Box::new(run)), text, is_clean)
        }
    };
    written = written.and_then(|()| write(options.json.as_deref(), || results::to_json(&results)));
    say(text.trim_end());
    written?;
    Ok(verdict(is_clean, &missed))
}

fn compare(options: &CompareOptions) -> Result<ExitCode, Box<dyn Error>> {
    let comparison = compare::run(options)?;
    say(&comparison.text);
    Ok(verdict(comparison.is_clean, &comparison.missed))
}

/// Reports faults and missed thresholds. Returns the exit code.
fn verdict(is_clean: bool, missed: &[String]) -> ExitCode {
    missed.iter().for_each(|line| eprintln!("ringkeeper-latency: threshold missed: {line}"));
    if !is_clean {
        eprintln!("ringkeeper-latency: replies were wrong or connections were lost: see faults");
        return ExitCode::from(EXIT_FAULTS);
    }
    if missed.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(EXIT_THRESHOLD) }
}

fn plot(options: &PlotOptions) -> Result<ExitCode, Box<dyn Error>> {
    for file in plot::run(options)? {
        say(file.display());
    }
    Ok(ExitCode::SUCCESS)
}

fn probe(options: &ProbeOptions) -> Result<ExitCode, Box<dyn Error>> {
    let floor = probe::run(options)?;
    let written = write(options.json.as_deref(), || probe::json(options, &floor));
    say(probe::text(options, &floor).trim_end());
    written?;
    Ok(ExitCode::SUCCESS)
}

fn write(file: Option<&Path>, text: impl FnOnce() -> String) -> Result<(), String> {
    file.map_or(Ok(()), |file| fs::write(file, text()).map_err(|error| format!("{}: {error}", file.display())))
}
