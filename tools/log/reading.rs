//! Reads log files in order, for `dump` and `stats`, and reports what is missing.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{io, thread};

use ringkeeper_core::proto::txn::LoggedTxn;
use ringkeeper_core::types::Zxid;
use ringkeeper_storage::directory::DataDirs;
use ringkeeper_storage::error::StorageError;
use ringkeeper_storage::log::segments;
use ringkeeper_storage::readers::{Break, Entry, Item, LogFile, LogReader, Tail, find_logs};
use ringkeeper_storage::timeline::{END, Timeline};
use ringkeeper_tools::offline::Verdict;
use ringkeeper_tools::offline::output::Out;
use ringkeeper_tools::offline::progress::Progress;

use crate::coverage::Coverage;
use crate::options::FilterOptions;

/// Time between two looks for new records.
const PAUSE: Duration = Duration::from_millis(100);
/// So many pauses lie between two searches for a new file.
const PAUSES_PER_SEARCH: u64 = 10;

pub enum Step<'a> {
    FileBegins(&'a LogReader),
    Txn {
        file: &'a Path,
        entry: &'a Entry,
        logged: &'a LoggedTxn<'a>,
        is_checksum_wrong: bool,
    },
    /// With the number of transactions before the first break.
    FileEnds(u64),
}

type Visitor<'a> = dyn FnMut(Step<'_>, &mut Out) -> io::Result<()> + 'a;

/// Passes the transactions to a visitor, until the reader of the output closes it.
pub struct Reading<'a> {
    filter: &'a FilterOptions,
    visit: &'a mut Visitor<'a>,
    /// Whether to visit the records after a break.
    pub goes_beyond: bool,
    /// Whether to visit records with a wrong checksum, as Apache's tool does.
    pub trusts_bytes: bool,
    pub out: Out,
    pub verdict: Verdict,
}

impl<'a> Reading<'a> {
    pub fn new(filter: &'a FilterOptions, visit: &'a mut Visitor<'a>) -> Reading<'a> {
        Reading { filter, visit, goes_beyond: false, trusts_bytes: false, out: Out::stdout(), verdict: Verdict::Fine }
    }

    /// Reads each file that may have wanted transactions. Consecutive files of a directory count as one log.
    pub fn read(&mut self, paths: &[PathBuf], hides_progress: bool) -> Result<(), Box<dyn Error>> {
        for paths in paths.chunk_by(|one, next| !one.is_dir() && !next.is_dir() && one.parent() == next.parent()) {
            let mut coverage = Coverage::new(&paths[0], self.filter);
            let files = paths.iter().map(|path| logs_at(path)).collect::<Result<Vec<_>, _>>()?.concat();
            let mut progress = Progress::new(files.iter().map(|(file, _)| file.bytes()).sum(), hides_progress);
            // The log ends with the segment that is in use now. Later ones would follow an end that has moved since.
            let used = files.len() - files.iter().rev().take_while(|(file, _)| is_unused(file)).count();
            for (i, (file, through)) in files.iter().enumerate() {
                if self.filter.ends_before(file) {
                    if let Some(first) = file.first() {
                        coverage.add(file, &first);
                    }
                } else if !self.filter.begins_after(file, files.get(i + 1).map(|(next, _)| next)) {
                    let reader = if i < used { LogReader::open(file)? } else { open_unused(file)? };
                    // A removed file of Apache's stays readable. A recycled segment is overwritten.
                    let may_be_lost = i < used && (reader.is_none() || file.sequence.is_some());
                    if let Some(reader) = reader {
                        self.file(file, reader, *through, &mut coverage, &mut progress)?;
                    }
                    coverage.is_overtaken |= may_be_lost && !file.path.exists();
                }
                if self.out.is_closed() {
                    self.verdict = self.verdict.max(coverage.print(coverage.gaps()));
                    return Ok(());
                }
                progress.file_done(file.bytes());
            }
            drop(progress);
            self.verdict = self.verdict.max(coverage.report());
        }
        self.filter.warn_of_unmatched_patterns();
        Ok(())
    }

    /// Reads all existing transactions, and then new ones. Continues after a gap in the files. It is an error if the
    /// server overtakes the reader.
    pub fn follow(&mut self, path: &Path) -> Result<(), Box<dyn Error>> {
        let mut tail = Tail::new(DataDirs::at(path, None).log, Zxid::ZERO);
        let mut coverage = Coverage::new(path, self.filter);
        let mut current = None;
        let mut reported = 0;
        let mut pauses = 0;
        while !self.out.is_closed() {
            let Some((file, entry)) = tail.read()? else {
                self.out.flush()?;
                if pauses % PAUSES_PER_SEARCH > 0 || !tail.search()? {
                    self.filter.warn_of_unmatched_patterns();
                    thread::sleep(PAUSE);
                    pauses += 1;
                }
                continue;
            };
            coverage.add(file, &entry);
            if current.as_ref() != Some(&file.path) {
                self.out.flush()?;
                let new_gaps: Vec<_> = coverage.gaps().into_iter().skip(reported).collect();
                reported += new_gaps.len();
                let found = coverage.print(new_gaps);
                self.verdict = self.verdict.max(found);
                // Files are recycled and purged from the oldest on.
                if current.replace(file.path.clone()).is_some_and(|it| !it.exists()) && found == Verdict::Found {
                    return Err("the log was purged faster than it was read".into());
                }
            }
            self.entry(file, &entry, false)?;
        }
        Ok(())
    }

    /// Transactions after `through` do not count.
    fn file(
        &mut self,
        file: &LogFile,
        mut reader: LogReader,
        through: Zxid,
        coverage: &mut Coverage<'_>,
        progress: &mut Progress,
    ) -> Result<(), Box<dyn Error>> {
        (self.visit)(Step::FileBegins(&reader), &mut self.out)?;
        let mut broken = None;
        let mut before = 0;
        let mut beyond = 0;
        while !self.out.is_closed() {
            let (entry, is_checksum_wrong) = match (reader.read()?, &mut reader) {
                (Item::Txn(entry), _) if entry.zxid <= through => (entry, false),
                (Item::Break(at), reader) => {
                    if self.trusts_bytes
                        && broken.is_none()
                        && let LogReader::Apache(reader) = reader
                        && let Some(entry) = reader.take_broken()?
                    {
                        self.verdict = Verdict::Found;
                        (entry, true)
                    } else {
                        broken.get_or_insert(at);
                        continue;
                    }
                }
                (Item::End, LogReader::Native(it)) if broken.is_none() && it.ends_elsewhere(&file.path) => {
                    self.report(file, it.end().end, true, "the next segment does not continue this one")?;
                    break;
                }
                _ => break,
            };
            progress.at(entry.end);
            if broken.is_none() {
                before += 1
            } else {
                beyond += 1
            }
            if broken.is_none() || self.goes_beyond {
                coverage.add(file, &entry);
                self.entry(file, &entry, is_checksum_wrong)?;
            }
        }
        if let Some(Break { position, mut what, is_torn }) = broken {
            // Apache writes one record after the other.
            let is_corrupt = !is_torn || file.sequence.is_none() && beyond > 0;
            what += match is_corrupt {
                true => ": the log is corrupt here",
                false => ": it is being written, or was when the server stopped",
            };
            let hint = if self.goes_beyond { "are printed" } else { "are not printed (dump --beyond prints them)" };
            if beyond > 0 {
                what += &format!("; {beyond} complete records after it {hint}");
            }
            self.report(file, position, is_corrupt, &what)?;
        }
        (self.visit)(Step::FileEnds(before), &mut self.out)?;
        Ok(self.out.flush()?)
    }

    fn entry(&mut self, file: &LogFile, entry: &Entry, is_checksum_wrong: bool) -> io::Result<()> {
        match &entry.logged() {
            Ok(logged) => (self.visit)(Step::Txn { file: &file.path, entry, logged, is_checksum_wrong }, &mut self.out),
            Err(what) => self.report(file, entry.position, true, what),
        }
    }

    /// Prints what is wrong, after the transactions before it.
    fn report(&mut self, file: &LogFile, position: u64, is_corrupt: bool, what: &str) -> io::Result<()> {
        if is_corrupt {
            self.verdict = Verdict::Found;
        }
        self.out.flush().map(|()| eprintln!("{} at byte {position}: {what}", file.path.display()))
    }
}

/// The logs at a path, after those of the histories that it continues. Each has the last zxid that counts.
fn logs_at(path: &Path) -> Result<Vec<(LogFile, Zxid)>, StorageError> {
    let dirs = DataDirs::at(path, None);
    // A single file, or a directory with two histories, has no timeline.
    let timeline = Timeline::open(&dirs).ok();
    let older = timeline.iter().flat_map(Timeline::logs).filter(|(_, through)| *through < END);
    let present = find_logs(&dirs.log)?.into_iter().map(|file| (file, END));
    Ok(older.map(|(file, through)| (file.clone(), through)).chain(present).collect())
}

/// Opens a segment that had no link, which may be corrupt. Yields nothing that a running server has written since.
fn open_unused(file: &LogFile) -> Result<Option<LogReader>, StorageError> {
    let Some(mut reader) = LogReader::open(file)? else { return Ok(None) };
    match reader.read()? {
        // A reader stays at its end.
        Item::End => Ok(Some(reader)),
        _ if is_unused(file) => LogReader::open(file),
        _ => Ok(None),
    }
}

/// Whether this is an existing segment without a link.
fn is_unused(file: &LogFile) -> bool {
    let has_no_link = |sequence| matches!(segments::link_of(sequence, &file.path), Ok(None));
    file.sequence.is_some_and(has_no_link) && file.path.exists()
}
