//! `dump -f`: prints new transactions as they are logged, across files.

use std::error::Error;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use ringkeeper_core::types::Zxid;
use ringkeeper_storage::readers::{Entry, LogFile, LogReader, find_logs};

use crate::printer::Printer;

/// Time between two looks for new records.
const PAUSE: Duration = Duration::from_millis(100);
/// Time between two searches for a new file, which read the beginning of each file.
const SEARCH_PAUSE: Duration = Duration::from_secs(1);

/// Prints all existing transactions, then new ones, until the process is interrupted or the reader closes the output.
pub fn run(path: &Path, files: Vec<LogFile>, printer: &mut Printer<'_>) -> Result<(), Box<dyn Error>> {
    // If `path` is a file, continues with later files of its directory.
    let dir =
        if path.is_dir() { path } else { path.parent().filter(|dir| *dir != Path::new("")).unwrap_or(Path::new(".")) };
    let mut files: std::collections::VecDeque<LogFile> = files.into();
    let mut last = Zxid::ZERO;
    let mut current: Option<(LogFile, LogReader)> = None;
    let mut searched: Option<Instant> = None;
    while !printer.out.is_closed() {
        if let Some((file, reader)) = &mut current {
            while let Some(entry) = reader.next_written()? {
                print(&file.path, &entry, &mut last, printer)?;
            }
        }
        if let Some(file) = files.pop_front() {
            // An unused segment may not be the next one.
            if let Some(mut reader) = LogReader::open(&file)?
                && let Some(entry) = reader.next_written()?
            {
                print(&file.path, &entry, &mut last, printer)?;
                current = Some((file, reader));
            }
            continue;
        }
        printer.out.flush()?;
        if searched.is_some_and(|at| at.elapsed() < SEARCH_PAUSE) {
            thread::sleep(PAUSE);
            continue;
        }
        match successor(dir, current.as_ref().map(|(file, _)| file), last)? {
            Some(file) => {
                // Transactions logged between the last look and the first record of the new file come first.
                files.push_back(file);
            }
            None => searched = Some(Instant::now()),
        }
    }
    Ok(())
}

fn print(path: &Path, entry: &Entry, last: &mut Zxid, printer: &mut Printer<'_>) -> Result<(), Box<dyn Error>> {
    if entry.zxid > *last {
        *last = entry.zxid;
        printer.entry(path, entry)?;
    }
    Ok(())
}

/// Another file that continues after `last`.
fn successor(dir: &Path, current: Option<&LogFile>, last: Zxid) -> Result<Option<LogFile>, Box<dyn Error>> {
    let is_current = |file: &LogFile| current.is_some_and(|current| current.path == file.path);
    let mut later = Vec::new();
    for file in find_logs(dir)? {
        if is_current(&file) || file.after < last {
            continue;
        }
        let Some(mut reader) = LogReader::open(&file)? else { continue };
        if reader.next_written()?.is_some() {
            later.push(file);
        }
    }
    if let Some(file) = later.first()
        && file.after > last
        && last > Zxid::ZERO
        && !file.after.follows(last)
        && file.after.epoch() == last.epoch()
    {
        let (path, after) = (file.path.display(), file.after);
        return Err(format!(
            "the log was purged faster than it was read: {path} begins after {after}, but {last} was the last one read"
        )
        .into());
    }
    Ok(later.into_iter().next())
}
