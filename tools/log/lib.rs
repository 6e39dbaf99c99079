//! `ringkeeper-log`: reads and repairs transaction logs of ringkeeper and Apache.

mod apache;
mod convert;
mod coverage;
mod dump;
mod ephemerals;
mod filter;
mod logged;
mod options;
mod reading;
mod repair;
mod stats;
mod text;
mod verify;

use std::error::Error;
use std::process::ExitCode;

use options::{Command, DumpOptions, Options, StatsOptions};
use ringkeeper_common::{arguments, private_files};
use ringkeeper_storage::fs::files;
use ringkeeper_storage::log::{apache_blocker, apache_log};
use ringkeeper_tools::offline::{Verdict, shell_quoted};

/// Runs the program.
pub fn main() -> ExitCode {
    let mut options: Options = arguments::parse(|word| arguments::tip_for_path(word, "ringkeeper-log dump"));
    private_files::restrict_umask();
    ringkeeper_tools::offline::finish("ringkeeper-log", run(&mut options))
}

/// The shell's pattern `log.*` matches that file too, but not the segments with the latest writes.
fn skip_apache_blocker(command: &mut Command) -> Result<(), String> {
    let (name, paths) = match command {
        Command::Dump(options) => ("dump", &mut options.paths),
        Command::Stats(options) => ("stats", &mut options.paths),
        Command::Verify(options) => ("verify", &mut options.paths),
        Command::Repair(_) | Command::Convert(_) => return Ok(()),
    };
    let Some(guard) = paths.iter().find(|path| apache_blocker::is_blocker(path)) else { return Ok(()) };
    let dir = shell_quoted(files::parent(guard));
    let advice =
        format!("ringkeeper's own log is in ringlog.*, not in log.*. `ringkeeper-log {name} {dir}` reads both");
    paths.retain(|path| !apache_blocker::is_blocker(path));
    if paths.is_empty() {
        return Err(advice);
    }
    if paths.iter().all(|path| apache_log::is_log(path)) {
        eprintln!("{advice}");
    }
    Ok(())
}

fn run(options: &mut Options) -> Result<Verdict, Box<dyn Error>> {
    skip_apache_blocker(&mut options.command)?;
    if let Command::Dump(DumpOptions { filter, .. }) | Command::Stats(StatsOptions { filter, .. }) =
        &mut options.command
    {
        filter.parse_times()?;
        filter.find_patterns();
    }
    match &options.command {
        Command::Dump(options) => dump::run(options),
        Command::Verify(options) => verify::run(options),
        Command::Stats(options) => stats::run(options),
        Command::Repair(options) => repair::run(options),
        Command::Convert(options) => convert::run(options),
    }
}
