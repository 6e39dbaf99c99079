//! Reads log files in order, for `dump` and `stats`, and reports what is missing.

use std::error::Error;
use std::fs;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use ringkeeper_core::types::Zxid;
use ringkeeper_storage::directory::DataDirs;
use ringkeeper_storage::error::StorageError;
use ringkeeper_storage::log::segments;
use ringkeeper_storage::readers::{FileKind, Item, LogFile, LogReader, find_logs};
use ringkeeper_storage::timeline::{END, Timeline};
use ringkeeper_tools::offline::Verdict;
use ringkeeper_tools::offline::progress::Progress;

use crate::coverage::Coverage;
use crate::omissions::{Omissions, Rest};
use crate::options::FilterOptions;

/// A file that is being read. Each of its transactions must be added to `coverage`.
pub struct OpenLog<'a> {
    pub file: &'a LogFile,
    pub reader: &'a mut LogReader,
    /// Later transactions of the file do not count.
    pub through: Zxid,
    pub coverage: &'a mut Coverage,
    pub progress: &'a mut Progress,
}

/// Passes each file that may have wanted transactions to `read`, until that breaks. Consecutive files of a directory
/// count as one log.
pub fn each_file(
    paths: &[PathBuf],
    filter: &FilterOptions,
    hides_progress: bool,
    mut read: impl FnMut(OpenLog<'_>) -> Result<ControlFlow<()>, Box<dyn Error>>,
) -> Result<Verdict, Box<dyn Error>> {
    let mut verdict = Verdict::Fine;
    for paths in paths.chunk_by(|one, next| !one.is_dir() && !next.is_dir() && one.parent() == next.parent()) {
        let files = paths.iter().map(|path| logs_at(path)).collect::<Result<Vec<_>, _>>()?.concat();
        let (files, ends): (Vec<_>, Vec<_>) = files.into_iter().unzip();
        let mut omissions = Omissions::new(&paths[0], filter);
        let size = |file: &LogFile| fs::metadata(&file.path).map_or(0, |metadata| metadata.len());
        let mut progress = Progress::new(files.iter().map(size).sum(), hides_progress);
        // The log ends with the segment that is in use now. Later ones would follow an end that has moved since.
        let unused = files.iter().rev().take_while(|file| is_unused(file)).count();
        for (i, file) in files.iter().enumerate() {
            let (bytes, was_unused) = (size(file), i >= files.len() - unused);
            let last = omissions.coverage.last();
            if filter.ends_before(file) {
                let is_next = last.is_none_or(|last| file.after >= last.zxid) && !was_unused;
                omissions.rest = omissions.rest.or(Some(Rest::Skipped(file.after)).filter(|_| is_next));
            } else if !filter.begins_after(file, files.get(i + 1)) {
                let reader = if was_unused { open_unused(file)? } else { LogReader::open(file)? };
                // A removed file of Apache's stays readable. A recycled segment is overwritten.
                let may_be_lost = if reader.is_some() { file.sequence.is_some() } else { file.kind != FileKind::Empty };
                if let Some(mut reader) = reader {
                    omissions.coverage.begin_file(file);
                    let (coverage, progress) = (&mut omissions.coverage, &mut progress);
                    if read(OpenLog { file, reader: &mut reader, through: ends[i], coverage, progress })?.is_break() {
                        return Ok(verdict.max(omissions.report_gaps()));
                    }
                    if ends[i] == END
                        && matches!(&reader, LogReader::Native(it) if it.ends_elsewhere())
                        && file.path.exists()
                    {
                        omissions.say(format_args!("the next segment does not continue {}", file.path.display()));
                        verdict = Verdict::Found;
                    }
                }
                if may_be_lost && !was_unused && !file.path.exists() {
                    omissions.rest = Some(Rest::Recycled);
                } else if omissions.coverage.last() != last {
                    omissions.rest = None;
                }
            }
            progress.file_done(bytes);
        }
        drop(progress);
        verdict = verdict.max(omissions.report());
    }
    Ok(verdict)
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
