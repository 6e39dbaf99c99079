//! `dump -f`: prints new transactions as they are logged, across files.

use std::collections::VecDeque;
use std::error::Error;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use ringkeeper_core::types::Zxid;
use ringkeeper_storage::directory::DataDirs;
use ringkeeper_storage::fs::files;
use ringkeeper_storage::readers::{LogFile, LogReader, find_logs};
use ringkeeper_tools::offline::Verdict;

use crate::omissions::Omissions;
use crate::options::FilterOptions;
use crate::printer::Printer;

/// Time between two looks for new records.
const PAUSE: Duration = Duration::from_millis(100);
/// Time between two searches for a new file, which read the beginning of each file.
const SEARCH_PAUSE: Duration = Duration::from_secs(1);

/// Prints all existing transactions, then new ones, until the process is interrupted or the reader closes the output.
/// Continues after a gap in the files. It is an error if the server overtakes the reader.
pub fn run(path: &Path, filter: &FilterOptions, printer: &mut Printer<'_>) -> Result<Verdict, Box<dyn Error>> {
    let (omissions, path) = (Omissions::new(path, filter), &*DataDirs::at(path, None).log);
    // If `path` is a file, continues with later files of its directory.
    let dir = if path.is_dir() { path } else { files::parent(path) };
    let mut files: VecDeque<LogFile> = find_logs(path)?.into();
    let mut follower = Follower { printer, omissions, current: None, last: Zxid::ZERO, gaps: 0 };
    let mut searched: Option<Instant> = None;
    while !follower.printer.out.is_closed() {
        follower.print_written()?;
        if let Some(file) = files.pop_front() {
            follower.continue_in(file)?;
            continue;
        }
        follower.printer.out.flush()?;
        if searched.is_some_and(|at| at.elapsed() < SEARCH_PAUSE) {
            thread::sleep(PAUSE);
            continue;
        }
        match follower.successor(dir)? {
            Some(file) => follower.continue_in(file)?,
            None => searched = Some(Instant::now()),
        }
    }
    Ok(if follower.gaps > 0 { Verdict::Found } else { Verdict::Fine })
}

struct Follower<'a, 'b> {
    printer: &'a mut Printer<'b>,
    omissions: Omissions<'a>,
    current: Option<(LogFile, LogReader)>,
    last: Zxid,
    /// Number of reported gaps.
    gaps: usize,
}

impl Follower<'_, '_> {
    /// Prints the new transactions of the current file.
    fn print_written(&mut self) -> Result<(), Box<dyn Error>> {
        while let Some((file, reader)) = &mut self.current
            && !self.printer.out.is_closed()
            && let Some(entry) = reader.next_written()?
        {
            self.omissions.coverage.add(&entry);
            if entry.zxid > self.last {
                self.last = entry.zxid;
                self.printer.entry(&file.path, &entry)?;
            }
        }
        Ok(())
    }

    /// Makes this the current file, unless it has no transaction: an unused segment may not be the next one.
    fn continue_in(&mut self, mut file: LogFile) -> Result<(), Box<dyn Error>> {
        let Some(mut reader) = LogReader::open(&file)? else { return Ok(()) };
        let Some(first) = reader.next_written()? else { return Ok(()) };
        // The server may have logged more before it began this file.
        self.print_written()?;
        if self.printer.out.is_closed() {
            return Ok(());
        }
        file.after = reader.previous().map_or(file.after, |link| link.zxid);
        self.omissions.coverage.begin_file(&file);
        self.omissions.coverage.add(&first);
        self.printer.out.flush()?;
        let previous = self.current.take().map(|(previous, _)| previous.path);
        if previous.is_none() {
            self.omissions.report_beginning();
        }
        for gap in self.omissions.gaps().into_iter().skip(self.gaps) {
            // Files are recycled and purged from the oldest on.
            if previous.as_ref().is_some_and(|previous| !previous.exists()) {
                return Err(format!("the log was purged faster than it was read: {gap}").into());
            }
            self.omissions.say(gap);
            self.gaps += 1;
        }
        if first.zxid > self.last {
            self.last = first.zxid;
            self.printer.entry(&file.path, &first)?;
        }
        self.current = Some((file, reader));
        Ok(())
    }

    /// Another file that continues after the last transaction.
    fn successor(&self, dir: &Path) -> Result<Option<LogFile>, Box<dyn Error>> {
        let is_current = |file: &LogFile| self.current.as_ref().is_some_and(|(current, _)| current.path == file.path);
        for file in find_logs(dir)?.into_iter().filter(|file| !is_current(file) && file.after >= self.last) {
            if let Some(mut reader) = LogReader::open(&file)?
                && reader.next_written()?.is_some()
            {
                return Ok(Some(file));
            }
        }
        Ok(None)
    }
}
