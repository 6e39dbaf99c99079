//! Reads a log as one chain of transactions, and judges its breaks and gaps. It needs no tree and no snapshot.
//!
//! Apache treats any incomplete record as the end of its file, so it starts without a warning when transactions in the
//! middle are missing. Here, a break in its log is acceptable in two cases. Either the very next transaction follows:
//! the server crashed while it wrote a record, and began a new file with another transaction in its place. Or no record
//! follows, and the bytes look like the beginning of one: that is a torn write, which was not acknowledged.

use std::ops::ControlFlow::{self, Continue};
use std::path::{Path, PathBuf};

use ringkeeper_core::log::format::SegmentLink;
use ringkeeper_core::proto::txn::LoggedTxn;
use ringkeeper_core::types::Zxid;

use super::{Break, Entry, Item, LogFile, LogReader, NativeReader, apache_logs_after};
use crate::error::StorageError;
use crate::log::apache_log;

/// Further findings are only counted.
const FINDINGS_MAX: usize = 1000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Severity {
    /// Information. A server starts in spite of it, without losing acknowledged transactions.
    Note,
    /// Transactions are corrupt or missing.
    Corruption,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Finding {
    pub path: PathBuf,
    /// Offset in the file.
    pub offset: u64,
    pub severity: Severity,
    /// The text, without path and offset.
    pub what: String,
}

/// Content of one file.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct FileSurvey {
    /// Number of transactions before the first break.
    pub transactions: u64,
    /// The first of these transactions.
    pub first: Option<Zxid>,
    /// The last of these transactions.
    pub last: Option<Zxid>,
    /// Offset of their end.
    pub end: u64,
    /// Complete records after the break.
    pub beyond: Option<RecordsAfterBreak>,
}

/// Complete records after a break.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecordsAfterBreak {
    /// Offset of the first one.
    pub position: u64,
    pub transactions: u64,
    pub first: Zxid,
    pub last: Zxid,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Purpose {
    /// Corruption becomes a finding, and the survey continues.
    #[default]
    Verify,
    /// Corruption is an error.
    Start,
    /// Corruption is an error too, but a gap between two files is none: a snapshot may have its transactions.
    Convert,
}

/// Gets each transaction of the chain once, although files may overlap.
type Visitor<'a> = dyn FnMut(&Entry, &LoggedTxn<'_>) -> Result<ControlFlow<()>, StorageError> + 'a;

/// Checks one log, file by file, oldest first.
#[derive(Default, Debug)]
pub struct Survey {
    purpose: Purpose,
    /// The transactions up to this one are not needed.
    start: Option<Zxid>,
    /// A break in Apache's log since the last transaction. The next one may explain it.
    open: Option<(PathBuf, Break)>,
    /// The end of the previous segment.
    link: Option<(PathBuf, SegmentLink)>,
    /// The segment that was read last, also an unused one.
    segment: Option<PathBuf>,
    pub last: Option<Zxid>,
    pub findings: Vec<Finding>,
    /// Number of further findings.
    pub findings_left_out: u64,
    /// Whether any finding is corruption.
    pub is_corrupt: bool,
    /// Set if transactions before a file are missing, so that a start needs a snapshot of this transaction or a later
    /// one.
    pub needs_snapshot: Option<Zxid>,
}

/// Whether Apache's log has anything after this transaction, even if it is corrupt.
pub(crate) fn has_apache_log_after(dir: &Path, zxid: Zxid) -> Result<bool, StorageError> {
    let mut survey = Survey::new(Purpose::Start, Some(zxid));
    let is_over = |file: &LogFile| matches!(survey.file(file, &mut |_, _| Ok(ControlFlow::Break(()))), Ok(Some(_)));
    Ok(!apache_logs_after(dir, zxid)?.iter().all(is_over) || survey.finish().is_err())
}

impl Survey {
    /// With `start`, the chain must continue that transaction. Earlier breaks count only if they prevent a start.
    pub fn new(purpose: Purpose, start: Option<Zxid>) -> Survey {
        Survey { purpose, start, last: start, ..Survey::default() }
    }

    /// Verifies all files of a log.
    pub fn of(files: &[LogFile], start: Option<Zxid>) -> Result<Survey, StorageError> {
        let mut survey = Survey::new(Purpose::Verify, start);
        for file in files {
            survey.file(file, &mut |_, _| Ok(Continue(())))?;
        }
        survey.finish()?;
        Ok(survey)
    }

    /// Continues after this transaction, because the ones up to it are in another log.
    pub(crate) fn skip_to(&mut self, zxid: Zxid) {
        if Some(zxid) > self.last {
            self.last = Some(zxid);
            self.open = None;
        }
    }

    /// Reads the next file. Returns `None` if `visit` breaks. Errors: `Io`, those of `visit`, and see [`Purpose`].
    pub fn file(&mut self, file: &LogFile, visit: &mut Visitor<'_>) -> Result<Option<FileSurvey>, StorageError> {
        let (severity, what) = match LogReader::open(file) {
            Ok(Some(mut reader)) => return self.records(file, &mut reader, visit),
            Ok(None) if file.path.exists() => (Severity::Note, "the file is empty".to_owned()),
            Ok(None) => (Severity::Note, "the server has recycled the file meanwhile".to_owned()),
            Err(StorageError::Corrupt { what, .. }) => (Severity::Corruption, what),
            Err(error) => return Err(error),
        };
        self.add(&file.path, 0, severity, what).map(|()| Some(FileSurvey::default()))
    }

    /// Judges a break at the end of the log.
    pub fn finish(&mut self) -> Result<(), StorageError> {
        let Some((path, Break { position, what, is_torn })) = self.open.take() else { return Ok(()) };
        if !is_torn {
            return self.add(&path, position, Severity::Corruption, what);
        }
        // The first four words are Apache's.
        tracing::warn!("Last transaction was partial. Ignoring it, at byte {position} of {}", path.display());
        let what = format!("{what}: it was being written when the server stopped, and is ignored by a start");
        self.add(&path, position, Severity::Note, what)
    }

    /// Adds a finding. Errors: see [`Purpose`].
    pub fn add(&mut self, path: &Path, offset: u64, severity: Severity, what: String) -> Result<(), StorageError> {
        self.is_corrupt |= severity == Severity::Corruption;
        if self.is_corrupt && self.purpose != Purpose::Verify {
            let remedy = "Check the log with ringkeeper-log verify, and restore a backup or repair a copy";
            return Err(StorageError::corrupt(path, offset, what, remedy));
        } else if self.findings.len() < FINDINGS_MAX {
            self.findings.push(Finding { path: path.to_owned(), offset, severity, what });
        } else {
            self.findings_left_out += 1;
        }
        Ok(())
    }

    fn records(
        &mut self,
        file: &LogFile,
        reader: &mut LogReader,
        visit: &mut Visitor<'_>,
    ) -> Result<Option<FileSurvey>, StorageError> {
        let mut item = reader.read()?;
        let mut older = 0;
        let mut is_broken = false;
        let mut found = FileSurvey { end: reader.end(), ..FileSurvey::default() };
        if let Some(link) = reader.previous() {
            self.check_link(file, link)?;
        }
        self.segment = file.sequence.map(|_| file.path.clone());
        loop {
            match (item, &mut *reader) {
                (Item::Txn(entry), _) => {
                    found.count(&entry, is_broken);
                    match self.check_place(file, &entry)?.then(|| entry.logged()) {
                        Some(Ok(logged)) if visit(&entry, &logged)?.is_break() => return Ok(None),
                        Some(Ok(_)) => {}
                        Some(Err(what)) => self.add(&file.path, entry.position, Severity::Corruption, what)?,
                        None => older += u64::from(Some(entry.zxid) > self.start),
                    }
                }
                (Item::Break(at), LogReader::Native(native)) => {
                    if self.segment_break(file, native, at, &mut found)?.is_break() {
                        break;
                    }
                }
                (Item::Break(at), LogReader::Apache(_)) => {
                    is_broken = true;
                    self.open.get_or_insert((file.path.clone(), at));
                }
                (Item::End, LogReader::Native(native)) => break self.end_segment(file, native),
                (Item::End, LogReader::Apache(_)) => break,
            }
            item = reader.read()?;
        }
        if older > 0 {
            let what = format!("{older} records are older than an earlier one, and are ignored by a start");
            self.add(&file.path, 0, Severity::Note, what)?;
        }
        Ok(Some(found))
    }

    /// Checks the place of a transaction. Returns whether it is later than all before it.
    fn check_place(&mut self, file: &LogFile, entry: &Entry) -> Result<bool, StorageError> {
        let zxid = entry.zxid;
        let before = Zxid(entry.zxid.0.saturating_sub(1));
        // A break before the first transaction may hide another one.
        let last = self.last.unwrap_or(if self.open.is_some() { file.after } else { before });
        self.last = Some(zxid.max(last));
        // A start reads Apache's files on their own, and ends with them if more than the last record is incomplete.
        let explains = |broken: &Break| file.sequence.is_none() || broken.is_torn;
        if zxid <= last {
            // Transactions lost before this one would be older still, and are not needed.
            self.open.take_if(|(_, broken)| explains(broken));
            return Ok(false);
        }
        // Apache's standalone server continues counting after the end of an epoch.
        let follows = last == before || zxid.follows(last);
        if let Some((path, broken)) = self.open.take() {
            let is_next = last == before || follows && broken.is_torn && self.purpose == Purpose::Convert;
            let (severity, then) = match (is_next || zxid == last.next(), explains(&broken)) {
                (false, _) => (Severity::Corruption, "transactions are lost here"),
                (true, false) => (Severity::Corruption, "no start gets past this place"),
                (true, true) => (Severity::Note, "a server crashed here, and the next transaction follows"),
            };
            let what = format!("{}; {last} comes before it and {zxid} after it: {then}", broken.what);
            self.add(&path, broken.position, severity, what)?;
        } else if !follows && file.sequence.is_none() && file.after == before {
            self.begins_later(file, before, last)?;
        } else if !follows {
            let what = format!("{zxid} follows {last} here, so the transactions between them are missing");
            self.add(&file.path, entry.position, Severity::Corruption, what)?;
        }
        Ok(true)
    }

    fn check_link(&mut self, file: &LogFile, link: SegmentLink) -> Result<(), StorageError> {
        if let Some(path) = self.grown_segment(link) {
            self.link = None;
            self.last = self.last.max(Some(link.zxid));
            return self.add(&path, link.end, Severity::Note, "the server has filled the file meanwhile".to_owned());
        }
        // A conversion skips the segments whose transactions it has from Apache's log.
        let known = if self.purpose == Purpose::Convert { self.last } else { self.start };
        match (self.link.take(), self.last) {
            (Some((path, end)), _) if end != link && Some(link.zxid) > known => {
                let name = file.path.file_name().unwrap_or_default().display();
                let [link_at, end_at] = [link, end].map(|it| format!("byte {} with {}", it.end, it.zxid));
                let what = format!("{name} continues from {link_at}, but this file ends at {end_at}");
                self.add(&path, end.end, Severity::Corruption, what)
            }
            // Apache's log remains until it is purged, while segments that snapshots cover are recycled. If it ends
            // with a break, the next transaction shows the loss.
            (None, Some(last)) if link.zxid > last && (self.open.is_none() || !self.needs_all()) => {
                self.last = Some(link.zxid);
                self.begins_later(file, link.zxid, last)
            }
            _ => Ok(()),
        }
    }

    /// The previous segment, if it ends at `link` now, but did not when it was read. A running server has continued.
    fn grown_segment(&self, link: SegmentLink) -> Option<PathBuf> {
        if self.purpose != Purpose::Verify || self.link.as_ref().is_some_and(|(_, end)| *end == link) {
            return None;
        }
        let path = self.segment.clone()?;
        let mut reader = NativeReader::open(&path).ok()?;
        while reader.next_written().ok()?.is_some() {}
        (reader.end() == link).then_some(path)
    }

    /// Otherwise a snapshot may have the transactions between two files.
    fn needs_all(&self) -> bool {
        self.start.is_some() && self.purpose != Purpose::Convert
    }

    fn begins_later(&mut self, file: &LogFile, after: Zxid, last: Zxid) -> Result<(), StorageError> {
        if self.purpose == Purpose::Start {
            let name = file.path.file_name().unwrap_or_default().display();
            return Err(apache_log::missing(&file.path, last, after, &format!("{name} begins with {}", after.next())));
        }
        self.needs_snapshot = Some(after);
        let (severity, before) = match self.needs_all() {
            false => (Severity::Note, "Apache's log before it ends"),
            true => (Severity::Corruption, "the part of the log before it ends"),
        };
        let what =
            format!("it begins after {after}, and {before} with {last}: a start needs a snapshot of {after} or later");
        self.add(&file.path, 0, severity, what)
    }

    /// A start passes over corruption if it knows the transaction after it. Any other break ends the segment.
    fn segment_break(
        &mut self,
        file: &LogFile,
        reader: &mut NativeReader,
        Break { position, mut what, is_torn }: Break,
        found: &mut FileSurvey,
    ) -> Result<ControlFlow<()>, StorageError> {
        // A torn write is cut off, and the next segment continues from here.
        self.end_segment(file, reader);
        let may_pass = !is_torn && reader.previous().is_some() || self.purpose == Purpose::Convert;
        loop {
            match reader.read()? {
                Item::Txn(entry) if may_pass && Some(entry.zxid) <= self.start => {
                    what += "; harmless: the snapshot has the transactions that are corrupt";
                    return self.add(&file.path, position, Severity::Note, what).map(Continue);
                }
                Item::Txn(entry) => found.count(&entry, true),
                Item::Break(_) => {}
                Item::End => break,
            }
        }
        if let Some(RecordsAfterBreak { position, transactions, first, last }) = &found.beyond {
            what += &format!("; {transactions} complete records follow, from byte {position}: {first} to {last}");
        }
        let (severity, why) = if is_torn {
            (Severity::Note, "it was being written when the server stopped, was not acknowledged, and is ignored")
        } else {
            self.end_segment(file, reader);
            self.last = self.last.max(Some(reader.end().zxid));
            (Severity::Corruption, "this place was durable, so acknowledged transactions are corrupt")
        };
        self.add(&file.path, position, severity, format!("{what}; {why}")).map(ControlFlow::Break)
    }

    /// Notes where the next segment must continue, unless this one is unused.
    fn end_segment(&mut self, file: &LogFile, reader: &NativeReader) {
        if reader.previous().is_some() {
            self.link = Some((file.path.clone(), reader.end()));
        }
    }
}

impl FileSurvey {
    fn count(&mut self, &Entry { position, end, zxid, .. }: &Entry, follows_break: bool) {
        if follows_break {
            let none = RecordsAfterBreak { position, transactions: 0, first: zxid, last: zxid };
            let beyond = self.beyond.get_or_insert(none);
            beyond.transactions += 1;
            beyond.last = zxid;
        } else {
            self.transactions += 1;
            self.first.get_or_insert(zxid);
            self.last = Some(zxid);
            self.end = end;
        }
    }
}

#[cfg(test)]
mod tests;
