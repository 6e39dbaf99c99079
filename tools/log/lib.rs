//! `ringkeeper-log`: reads and repairs transaction logs of ringkeeper and Apache.

mod apache;
mod convert;
mod dump;
mod filter;
mod follow;
mod logged;
mod options;
mod printer;
mod repair;
mod stats;
mod text;
mod verify;

use std::error::Error;
use std::process::ExitCode;
use std::slice;

use options::{Command, DumpOptions, Options, StatsOptions};
use ringkeeper_common::arguments;
use ringkeeper_storage::apache_guard;
use ringkeeper_storage::directory::noted_log_dir;
use ringkeeper_storage::readers::{directory, find_logs};
use ringkeeper_tools::offline::Verdict;

/// Runs the program.
pub fn main() -> ExitCode {
    let mut options: Options = arguments::parse(|word| arguments::before_path(word, "ringkeeper-log dump"));
    skip_apache_guard(&mut options.command);
    find_data_log_dir(&mut options.command);
    ringkeeper_tools::offline::finish("ringkeeper-log", run(&mut options))
}

/// The shell's pattern `log.*` matches that file too.
fn skip_apache_guard(command: &mut Command) {
    let paths = match command {
        Command::Dump(options) => &mut options.paths,
        Command::Stats(options) => &mut options.paths,
        Command::Verify(options) => &mut options.paths,
        Command::Repair(_) | Command::Convert(_) => return,
    };
    if !paths.iter().all(|path| apache_guard::is_guard(path)) {
        paths.retain(|path| !apache_guard::is_guard(path));
    }
}

/// Replaces a `dataDir` without a log by the `dataLogDir` that the server has noted there. Not for `repair`: in a copy
/// of a `dataDir`, the note leads to the log of the original server.
fn find_data_log_dir(command: &mut Command) {
    let (paths, mut snapshots) = match command {
        Command::Dump(options) => (&mut options.paths[..], None),
        Command::Stats(options) => (&mut options.paths[..], None),
        Command::Verify(options) => (&mut options.paths[..], Some(&mut options.snapshots)),
        Command::Repair(_) => return,
        Command::Convert(options) => (slice::from_mut(&mut options.path), None),
    };
    let is_only = paths.len() == 1;
    for path in paths.iter_mut().filter(|path| path.is_dir()) {
        if find_logs(path).is_err()
            && let Some(noted) = noted_log_dir(&directory(path))
        {
            eprintln!("The log of {} is in {}", path.display(), noted.display());
            let data_dir = std::mem::replace(path, noted);
            if let Some(snapshots) = snapshots.as_deref_mut().filter(|_| is_only) {
                snapshots.get_or_insert(data_dir);
            }
        }
    }
}

fn run(options: &mut Options) -> Result<Verdict, Box<dyn Error>> {
    if let Command::Dump(DumpOptions { filter, .. }) | Command::Stats(StatsOptions { filter, .. }) =
        &mut options.command
    {
        filter.parse_times()?;
    }
    match &options.command {
        Command::Dump(options) => dump::run(options),
        Command::Verify(options) => verify::run(options),
        Command::Stats(options) => stats::run(options),
        Command::Repair(options) => repair::run(options),
        Command::Convert(options) => convert::run(options),
    }
}
