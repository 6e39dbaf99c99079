//! `convert`: writes the same transactions in the other format.

use std::error::Error;
use std::fs;
use std::hash::{BuildHasher as _, RandomState};
use std::ops::ControlFlow;

use ringkeeper_core::types::Zxid;
use ringkeeper_storage::apache::convert::{self, ApacheLogsWriter, NativeLogWriter, WrittenLog};
use ringkeeper_storage::directory::DataDirs;
use ringkeeper_storage::error::StorageError;
use ringkeeper_storage::fs::files;
use ringkeeper_storage::history::fork;
use ringkeeper_storage::log::apache_blocker;
use ringkeeper_storage::readers::{Entry, LogFile, Purpose, Survey, find_logs};
use ringkeeper_tools::counted::counted;
use ringkeeper_tools::offline::progress::Progress;
use ringkeeper_tools::offline::{Verdict, print_line};

use crate::coverage::Coverage;
use crate::options::{ConvertOptions, FilterOptions, Format};

pub fn run(options: &ConvertOptions) -> Result<Verdict, Box<dyn Error>> {
    let log = DataDirs::at(&options.path, None).log;
    let files = find_logs(&log)?;
    fork::refuse(&files)?;
    let is_file =
        options.to == Format::Apache && files.len() == 1 && !options.output.is_dir() && options.path.is_file();
    let dir = match is_file {
        true => files::parent(&options.output),
        false => &options.output,
    };
    fs::create_dir_all(dir).map_err(|error| format!("cannot create {}: {error}", dir.display()))?;
    // Written first, so that the log never exists without it.
    if options.to == Format::Apache
        && !is_file
        && options.from.is_none()
        && let Some(path) = convert::write_initial_snapshot(&files, dir)?
    {
        print_line(format_args!("{}: the empty snapshot before the log, which Apache needs to start", path.display()));
    }
    let range = FilterOptions::between(options.from, options.until);
    // A conversion may begin anywhere: the snapshot beside it has the earlier transactions.
    let wanted = FilterOptions::between(None, options.until);
    let mut coverage = Coverage::new(&options.path, &wanted);
    let written = match options.to {
        Format::Apache => {
            let mut writer = ApacheLogsWriter::new(dir);
            writer.next_path = is_file.then(|| options.output.clone());
            read(&files, &range, &mut coverage, |entry| match entry {
                Some(entry) => writer.append(entry.zxid, &entry.payload),
                None => writer.end_file(),
            })?;
            writer.finish()?
        }
        Format::Native => {
            let mut writer = NativeLogWriter::new(dir, options.sequence, options.segment_bytes, salt);
            read(&files, &range, &mut coverage, |it| it.map_or(Ok(()), |it| writer.append(it.zxid, &it.payload)))?;
            writer.finish()?
        }
    };
    for WrittenLog { path, first, last, transactions } in &written {
        print_line(format_args!("{}: {}, {first} to {last}", path.display(), counted(*transactions, "transaction")));
    }
    if written.is_empty() {
        return Err("there are no transactions to write".into());
    }
    if options.from.is_some_and(|from| !written[0].first.follows(Zxid((from.0 - 1).max(0)))) {
        eprintln!("The log begins with {}. Earlier transactions are missing", written[0].first);
    }
    let is_in_place = log.canonicalize().ok() == dir.canonicalize().ok();
    if options.to == Format::Apache && is_in_place && options.until.is_none() {
        apache_blocker::remove(dir)?;
    }
    Ok(coverage.report())
}

/// Passes each transaction of the range to `write`, and `None` after each file. Other corruption does not matter.
fn read(
    files: &[LogFile],
    range: &FilterOptions,
    coverage: &mut Coverage<'_>,
    mut write: impl FnMut(Option<&Entry>) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let mut progress = Progress::new(files.iter().map(LogFile::bytes).sum(), false);
    let mut survey = Survey::new(Purpose::Convert, range.from.filter(|from| from.0 > 1).map(|from| Zxid(from.0 - 1)));
    for file in files {
        let read = survey.file(file, &mut |entry, logged| {
            coverage.add(file, entry);
            progress.at(entry.end);
            if range.wants(logged) {
                write(Some(entry))?;
            }
            let is_over = range.to.is_some_and(|to| entry.zxid >= to);
            Ok(if is_over { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        if read.is_none() {
            return Ok(());
        }
        progress.file_done(file.bytes());
        write(None)?;
    }
    survey.finish()
}

/// A random number for the checksums of a segment. Each `RandomState` has new keys.
fn salt() -> u64 {
    RandomState::new().hash_one(0)
}
