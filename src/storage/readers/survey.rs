//! Checks the whole chain of a log: each file, and whether it continues the previous one.

use std::path::{Path, PathBuf};

use ringkeeper_core::log::format::SegmentLink;
use ringkeeper_core::proto::txn::LoggedTxn;
use ringkeeper_core::types::Zxid;

use super::{Break, Entry, FileKind, Item, LogFile, LogReader};
use crate::error::StorageError;

/// Further findings are only counted.
const FINDINGS_MAX: usize = 1000;

/// Severity and text for a break in Apache's log that hides lost transactions.
const LOST: (Severity, &str) = (Severity::Corruption, "transactions are lost here");

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Severity {
    /// Information. A server starts in spite of it, without losing acknowledged transactions.
    Note,
    /// Transactions are damaged or missing.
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
    pub path: PathBuf,
    pub kind: FileKind,
    pub bytes: u64,
    /// Number of transactions before the first break.
    pub transactions: u64,
    /// The first of these transactions.
    pub first: Option<Zxid>,
    /// The last of these transactions.
    pub last: Option<Zxid>,
    /// Offset of their end.
    pub end: u64,
    pub broken: Option<Break>,
    /// Complete records after the break.
    pub beyond: Option<RecordsAfterBreak>,
    /// Whether the break is certainly damage, because the bytes were durable.
    pub is_corrupt: bool,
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

/// A break in a segment.
struct SegmentBreak {
    at: Break,
    /// The end of the records before it; `None` if the first record is damaged.
    link: Option<SegmentLink>,
    /// The transaction of the first record behind it.
    before: Option<Zxid>,
}

/// The meaning of a gap between two transactions.
#[derive(Clone, Copy)]
enum GapKind {
    /// The file begins after the gap. A snapshot may have the missing transactions: their segments were recycled, and
    /// the rest was converted.
    InSnapshot,
    /// The gap is at a break in a segment, which is reported after the whole segment.
    Told,
    /// Transactions are missing.
    Lost,
}

/// Checks one log, file by file, oldest first.
#[derive(Default)]
pub struct Survey {
    /// A start has everything up to this transaction from a snapshot. `None` if that is unknown.
    start: Option<Zxid>,
    result: SurveyEnd,
    /// A break at the end of an Apache file. The next file may explain it.
    open: Option<(PathBuf, Break)>,
    /// The end of the previous segment.
    link: Option<(PathBuf, SegmentLink)>,
}

impl Survey {
    pub fn new() -> Survey {
        Survey::default()
    }

    /// For the part of a log that a start from a snapshot of this transaction reads. Findings before it count only if
    /// they prevent the start.
    pub fn after(start: Zxid) -> Survey {
        let result = SurveyEnd { last: Some(start), ..SurveyEnd::default() };
        Survey { start: Some(start), result, ..Survey::default() }
    }

    /// Checks all files of a log. Errors: see [`Survey::file`].
    pub fn files(mut self, files: &[LogFile]) -> Result<(Vec<FileSurvey>, SurveyEnd), StorageError> {
        let surveys = files.iter().map(|file| self.file(file, |_| {})).collect::<Result<_, _>>()?;
        Ok((surveys, self.finish()))
    }

    /// Checks the next file. Calls `progress` regularly with the current offset.
    ///
    /// Errors only if the file cannot be read at all. Damage in it becomes a finding.
    pub fn file(&mut self, file: &LogFile, mut progress: impl FnMut(u64)) -> Result<FileSurvey, StorageError> {
        let mut survey = FileSurvey { path: file.path.clone(), kind: file.kind.clone(), ..FileSurvey::default() };
        let mut reader = match LogReader::open(file) {
            Ok(Some(reader)) => reader,
            Ok(None) => {
                let is_gone = file.kind != FileKind::Empty;
                let what = if is_gone { "the server has recycled the file meanwhile" } else { "the file is empty" };
                self.add(&file.path, 0, Severity::Note, what.to_owned());
                return Ok(survey);
            }
            Err(StorageError::Corrupt { offset, what, .. }) => {
                survey.is_corrupt = true;
                self.add(&file.path, offset, Severity::Corruption, what);
                return Ok(survey);
            }
            Err(error) => return Err(error),
        };
        survey.bytes = reader.bytes();
        self.records(file, &mut reader, &mut survey, &mut progress)?;
        Ok(survey)
    }

    fn records(
        &mut self,
        file: &LogFile,
        reader: &mut LogReader,
        survey: &mut FileSurvey,
        progress: &mut impl FnMut(u64),
    ) -> Result<(), StorageError> {
        let (mut older, mut is_first, mut durable_beyond) = (0u64, true, 0);
        let mut begins = file.kind == FileKind::ApacheLog;
        let mut breaks: Vec<SegmentBreak> = Vec::new();
        loop {
            let item = reader.read()?;
            if std::mem::take(&mut is_first) {
                self.check_link(file, reader.previous());
            }
            if survey.broken.is_none() {
                survey.end = reader.end();
            }
            match item {
                Item::Txn(entry) => {
                    progress(entry.end);
                    if let Some(last) = breaks.last_mut() {
                        last.before.get_or_insert(entry.zxid);
                        durable_beyond = durable_beyond.max(entry.durable.unwrap_or_default());
                    }
                    let leap = match file.kind {
                        FileKind::ApacheLog if begins => GapKind::InSnapshot,
                        FileKind::NativeLog if survey.broken.is_some() => GapKind::Told,
                        _ => GapKind::Lost,
                    };
                    let is_later = self.entry(file, &entry, leap);
                    begins &= !is_later;
                    older += u64::from(!is_later && self.start.is_none_or(|start| entry.zxid > start));
                    survey.count(&entry);
                }
                Item::Break(at) => {
                    survey.end = survey.end.min(at.position);
                    survey.broken.get_or_insert_with(|| at.clone());
                    if let LogReader::Native(native) = reader {
                        // The search for later records does not change the end.
                        breaks.push(SegmentBreak { at, link: native.previous().and(Some(native.end())), before: None });
                    } else {
                        self.open.get_or_insert((file.path.clone(), at));
                    }
                }
                Item::End => break,
            }
        }
        progress(survey.bytes);
        if older > 0 {
            let what = format!("{older} records are older than an earlier one, and are ignored by a start");
            self.add(&file.path, 0, Severity::Note, what);
        }
        // A start passes over damage if it knows the transaction behind it.
        let is_passed = |found: &SegmentBreak| {
            let is_known = found.before.is_some_and(|before| self.start >= Some(before));
            durable_beyond > found.at.position && found.link.is_some() && is_known
        };
        let passed = breaks.iter().take_while(|found| is_passed(found)).count();
        let end = breaks.split_off(passed).into_iter().next();
        for SegmentBreak { at, .. } in breaks {
            let what = format!("{}; harmless: the snapshot has the transactions that are corrupt", at.what);
            self.add(&file.path, at.position, Severity::Note, what);
        }
        if passed > 0 {
            survey.broken = end.as_ref().map(|end| end.at.clone());
            survey.end = end.as_ref().map_or(reader.end(), |end| end.at.position);
        }
        if let Some(SegmentBreak { at, .. }) = &end {
            survey.is_corrupt = durable_beyond > at.position;
            self.native_break(file, survey, at);
        }
        if let LogReader::Native(native) = reader
            && native.previous().is_some()
        {
            // The part that was not durable is cut off, and the next segment continues from there.
            let cut = end.and_then(|end| end.link).filter(|_| !survey.is_corrupt);
            self.link = Some((file.path.clone(), cut.unwrap_or(native.end())));
        }
        Ok(())
    }

    /// Ends the check. Returns the findings.
    pub fn finish(mut self) -> SurveyEnd {
        if let Some((path, broken)) = self.open.take() {
            let (severity, why) = match broken.is_torn {
                true => (Severity::Note, ": it was being written when the server stopped, and is ignored by a start"),
                false => (Severity::Corruption, ""),
            };
            self.add(&path, broken.position, severity, format!("{}{why}", broken.what));
        }
        self.result
    }

    /// Checks the place of a transaction. Returns whether it is later than all before it.
    fn entry(&mut self, file: &LogFile, entry: &Entry, leap: GapKind) -> bool {
        let zxid = entry.zxid;
        if let Err(error) = LoggedTxn::decode(&entry.payload) {
            let what = format!("the record of {zxid} is complete, but not a transaction: {error}");
            self.add(&file.path, entry.position, Severity::Corruption, what);
        }
        // A break before the first transaction may hide another one.
        let Some(last) = self.result.last.or(self.open.as_ref().map(|_| file.after)) else {
            self.result.last = Some(zxid);
            return true;
        };
        // A start reads Apache's files on their own, and ends with them if more than the last record is incomplete.
        let explains = |broken: &Break| file.kind == FileKind::ApacheLog || broken.is_torn;
        if zxid <= last {
            // Transactions lost before this one would be older still, and are not needed.
            self.open.take_if(|(_, broken)| explains(broken));
            return false;
        }
        self.result.last = Some(zxid);
        if let Some((path, broken)) = self.open.take() {
            let (severity, then) = match (zxid == last.next(), explains(&broken)) {
                (false, _) => LOST,
                (true, false) => (Severity::Corruption, "no start gets past this place"),
                (true, true) => (Severity::Note, "a server crashed here, and the next transaction follows"),
            };
            let what = format!("{}; {last} comes before it and {zxid} after it: {then}", broken.what);
            self.add(&path, broken.position, severity, what);
            if severity == Severity::Corruption {
                return true;
            }
        }
        match leap {
            _ if zxid.follows(last) => {}
            GapKind::Told => {}
            GapKind::InSnapshot => self.begins_later(file, Zxid(zxid.0 - 1), last),
            GapKind::Lost => {
                let what = format!("{zxid} follows {last} here, so the transactions between them are missing");
                self.add(&file.path, entry.position, Severity::Corruption, what);
            }
        }
        true
    }

    fn check_link(&mut self, file: &LogFile, link: Option<SegmentLink>) {
        let Some(link) = link else { return };
        match &self.link {
            Some((path, end)) if *end != link => {
                let what = format!(
                    "{} continues from byte {} with {}, but this file ends at byte {} with {}",
                    file.path.file_name().unwrap_or_default().display(),
                    link.end,
                    link.zxid,
                    end.end,
                    end.zxid
                );
                let (path, offset) = (path.clone(), end.end);
                self.add(&path, offset, Severity::Corruption, what);
            }
            // Apache's log remains until it is purged, while segments that snapshots cover are recycled.
            None => {
                if let Some(last) = self.result.last.filter(|last| link.zxid > *last) {
                    match self.open.take_if(|_| self.start.is_some()) {
                        Some((path, broken)) => {
                            let (severity, then) = LOST;
                            let what = format!("{}; {last} comes before it: {then}", broken.what);
                            self.add(&path, broken.position, severity, what);
                        }
                        None => self.begins_later(file, link.zxid, last),
                    }
                    self.result.last = Some(link.zxid);
                }
            }
            Some(_) => {}
        }
    }

    /// A snapshot may have all transactions between two files.
    fn begins_later(&mut self, file: &LogFile, after: Zxid, last: Zxid) {
        self.result.needs_snapshot = Some(after);
        let (severity, before) = match self.start {
            None => (Severity::Note, "Apache's log before it ends"),
            Some(_) => (Severity::Corruption, "the part of the log before it ends"),
        };
        let what =
            format!("it begins after {after}, and {before} with {last}: a start needs a snapshot of {after} or later");
        self.add(&file.path, 0, severity, what);
    }

    fn native_break(&mut self, file: &LogFile, survey: &FileSurvey, broken: &Break) {
        let beyond = match &survey.beyond {
            None => String::new(),
            Some(beyond) => format!(
                "; {} complete records follow, from byte {}: {} to {}",
                beyond.transactions, beyond.position, beyond.first, beyond.last
            ),
        };
        let (severity, why) = match survey.is_corrupt {
            true => (Severity::Corruption, "this place was durable, so acknowledged transactions are corrupt"),
            false => {
                (Severity::Note, "it was being written when the server stopped, was not acknowledged, and is ignored")
            }
        };
        let what = format!("{}{beyond}; {why}", broken.what);
        self.add(&file.path, broken.position, severity, what);
    }

    fn add(&mut self, path: &Path, offset: u64, severity: Severity, what: String) {
        self.result.is_corrupt |= severity == Severity::Corruption;
        if self.result.findings.len() < FINDINGS_MAX {
            self.result.findings.push(Finding { path: path.to_owned(), offset, severity, what });
        } else {
            self.result.findings_left_out += 1;
        }
    }
}

/// Result of a [`Survey`].
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct SurveyEnd {
    pub findings: Vec<Finding>,
    /// Number of further findings.
    pub findings_left_out: u64,
    /// Whether any finding is damage.
    pub is_corrupt: bool,
    pub last: Option<Zxid>,
    /// Set if transactions before a file are missing, so that a start needs a snapshot of this transaction or a later
    /// one.
    pub needs_snapshot: Option<Zxid>,
}

impl FileSurvey {
    fn count(&mut self, entry: &Entry) {
        if self.broken.is_none() {
            self.transactions += 1;
            self.first.get_or_insert(entry.zxid);
            self.last = Some(entry.zxid);
            return;
        }
        let position = entry.position;
        let none = RecordsAfterBreak { position, transactions: 0, first: entry.zxid, last: entry.zxid };
        let beyond = self.beyond.get_or_insert(none);
        beyond.transactions += 1;
        beyond.last = entry.zxid;
    }
}
