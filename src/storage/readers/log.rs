//! Finds and sorts log files, and reads both kinds.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use ringkeeper_common::terminal::shell_word;
use ringkeeper_core::log::format::{self, SegmentLink};
use ringkeeper_core::proto::txn::Txn;
use ringkeeper_core::types::Zxid;

use super::{ApacheReader, Entry, Item, NativeReader, Window};
use crate::directory::is_marker_for_apache;
use crate::error::{StorageError, if_there};
use crate::log::apache_log::{self, FILE_HEADER_BYTES};
use crate::log::segments;
use crate::snapshot::compression::Compression;

/// The type of a file, from its first bytes.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub enum FileKind {
    /// A segment of this server's log. Begins with "RINGKLOG".
    NativeLog,
    /// An Apache log. Begins with "ZKLG".
    ApacheLog,
    /// A snapshot. Begins with "ZKSN".
    Snapshot,
    /// A gzip file, which may be a snapshot.
    Gzip,
    /// A snappy file, which may be a snapshot.
    Snappy,
    /// An empty file, only zeros, or the beginning of a log's header, as after a crash or on a full disk directly after
    /// its creation.
    #[default]
    Empty,
    /// Another file, with its first bytes, at most 8.
    Unknown(Vec<u8>),
}

impl FileKind {
    /// The description for messages.
    pub fn describe(&self) -> String {
        match self {
            FileKind::NativeLog => "a segment of ringkeeper's log".to_owned(),
            FileKind::ApacheLog => "a transaction log of Apache ZooKeeper".to_owned(),
            FileKind::Snapshot => "a snapshot".to_owned(),
            FileKind::Gzip => "compressed with gzip, as a snapshot may be".to_owned(),
            FileKind::Snappy => "compressed with snappy, as a snapshot may be".to_owned(),
            FileKind::Empty => "empty, or holds nothing but zeros or a part of a header".to_owned(),
            FileKind::Unknown(bytes) => {
                format!("neither a log nor a snapshot: it begins with \"{}\"", bytes.escape_ascii())
            }
        }
    }
}

/// Reads the first bytes of a file, and more if they are zeros.
pub(crate) fn kind_of(path: &Path) -> Result<FileKind, StorageError> {
    let mut window = Window::open(path)?;
    let head = window.at(0, 8)?.to_vec();
    Ok(match &head[..] {
        head if window.bytes() < FILE_HEADER_BYTES as u64 && b"ZKLG\0\0\0\x02".starts_with(head) => FileKind::Empty,
        head if head == format::MAGIC => FileKind::NativeLog,
        head if head.starts_with(apache_log::MAGIC) => FileKind::ApacheLog,
        head if head.starts_with(b"ZKSN") => FileKind::Snapshot,
        head if head.starts_with(b"\x1f\x8b") => FileKind::Gzip,
        b"\x82SNAPPY\0" => FileKind::Snappy,
        head if head.iter().all(|byte| *byte == 0) && window.data_end()? == 0 => FileKind::Empty,
        _ => FileKind::Unknown(head),
    })
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogFile {
    pub path: PathBuf,
    pub kind: FileKind,
    /// The transaction before the first one. For an unused or unreadable segment, that of the previous segment.
    pub after: Zxid,
    /// The number of a segment.
    pub sequence: Option<u64>,
}

impl LogFile {
    pub(crate) fn of_apache(file: &apache_log::LogFile) -> Result<LogFile, StorageError> {
        let kind = kind_of(&file.path)?;
        let after = Zxid(file.zxid.0.saturating_sub(1));
        Ok(LogFile { path: file.path.clone(), kind, after, sequence: None })
    }

    /// The present size, or 0 if the file is gone.
    pub fn bytes(&self) -> u64 {
        self.path.metadata().map_or(0, |file| file.len())
    }

    /// Its first transaction, if that can be read.
    pub fn first(&self) -> Option<Entry> {
        self.entries().next()?.ok()
    }

    /// Its transactions up to the first break or error. None if its header is corrupt, which a recovery reports.
    pub(crate) fn entries(&self) -> impl Iterator<Item = Result<Entry, StorageError>> + use<> {
        let (mut reader, error) = LogReader::open(self).map_or_else(|error| (None, Some(error)), |it| (it, None));
        let next = move || reader.as_mut()?.next_written().inspect_err(|_| reader = None).transpose();
        error.filter(StorageError::is_denial).map(Err).into_iter().chain(std::iter::from_fn(next))
    }

    /// All its readable transactions, also those after a break.
    pub fn all_entries(&self) -> impl Iterator<Item = Entry> + use<> {
        let mut reader = LogReader::open(self).ok().flatten();
        let items = std::iter::from_fn(move || reader.as_mut()?.read().ok().filter(|item| *item != Item::End));
        items.filter_map(|item| if let Item::Txn(entry) = item { Some(entry) } else { None })
    }
}

/// The last transaction in the logs of that kind, in a directory or one file, as far as they can be read.
pub fn last_logged(path: &Path, kind: FileKind) -> Option<Zxid> {
    let files = find_logs(path).ok()?;
    let logs = files.iter().rev().filter(|file| file.kind == kind);
    logs.filter_map(|file| LogReader::open(file).ok().flatten()).find_map(|mut reader| {
        let mut last = None;
        while let Ok(Item::Txn(entry)) = reader.read() {
            last = Some(entry.zxid);
        }
        // An empty segment still names the transaction before it.
        last.or_else(|| Some(reader.previous()?.zxid))
    })
}

/// The last transaction of these files up to `zxid`.
pub(crate) fn last_until(files: &[LogFile], zxid: Zxid) -> Result<Option<Entry>, StorageError> {
    let last = |file: &LogFile| file.entries().take_while(|it| !it.as_ref().is_ok_and(|it| it.zxid > zxid)).last();
    files.iter().rev().filter(|file| file.after < zxid).find_map(last).transpose()
}

/// The transaction `zxid`, if these files have it. A failed write has no digest, so those before it in its file come
/// first, from the last successful one on.
pub(crate) fn last_change(files: &[LogFile], zxid: Zxid) -> Vec<Entry> {
    let of_file = |file: &LogFile| {
        let mut found = Vec::new();
        for entry in file.entries().flatten().take_while(|entry| entry.zxid <= zxid) {
            if !entry.logged().is_ok_and(|logged| matches!(logged.txn, Txn::Error { .. })) {
                found.clear();
            }
            found.push(entry);
        }
        found.last().map(|last| last.zxid == zxid).map(|is_there| is_there.then_some(found))
    };
    files.iter().rev().filter(|file| file.after < zxid).find_map(of_file).flatten().unwrap_or_default()
}

/// Apache's files that may have transactions after this one, oldest first.
pub(crate) fn apache_logs_after(dir: &Path, after: Zxid) -> Result<Vec<LogFile>, StorageError> {
    apache_log::later_than(dir, after)?.iter().map(LogFile::of_apache).collect()
}

/// The logs at `path`, oldest first: the file itself, or all in a directory or its `version-2`.
///
/// Errors: `Unsupported` for another file, or for a directory without logs.
pub fn find_logs(path: &Path) -> Result<Vec<LogFile>, StorageError> {
    if !path.is_dir() {
        return Ok(vec![inspect_file(path)?.0]);
    }
    let dir = crate::directory::version_dir(path);
    let what = "there is no transaction log in it: neither ringlog.* nor log.*";
    let remedy = "Name a log file, a directory version-2, or the directory above it";
    Some(list_logs(&dir)?).filter(|logs| !logs.is_empty()).ok_or_else(|| StorageError::unsupported(&dir, what, remedy))
}

/// The logs of both kinds in a directory, oldest first.
pub(crate) fn list_logs(dir: &Path) -> Result<Vec<LogFile>, StorageError> {
    // Each with the place of its first transaction.
    let mut found = Vec::new();
    for file in apache_log::list(dir)? {
        found.extend(if_there(LogFile::of_apache(&file))?.map(|file| (file.after, file)));
    }
    let mut after = Zxid::ZERO;
    let mut before = Zxid::ZERO;
    for (sequence, path) in segments::list(dir)? {
        let Some(kind) = if_there(kind_of(&path))? else { continue };
        // An unreadable file is sorted by its number. Reading it reports the error.
        let (file, begin) =
            inspect_file(&path).unwrap_or((LogFile { path, kind, after, sequence: Some(sequence) }, before));
        after = after.max(file.after);
        before = before.max(begin);
        found.push((before, LogFile { after, ..file }));
    }
    found.sort_by_key(|(before, file)| (*before, file.sequence));
    Ok(found.into_iter().map(|(_, file)| file).collect())
}

/// Returns also the zxid before the first transaction. It is later than `after` if Apache's server has logged others
/// before this segment.
fn inspect_file(path: &Path) -> Result<(LogFile, Zxid), StorageError> {
    let kind = kind_of(path)?;
    match kind {
        FileKind::NativeLog => {
            let mut reader = NativeReader::open(path)?;
            let sequence = Some(reader.header().sequence());
            // Reading a record also reads the link. In an unused segment, this does not search for later records.
            let first = reader.next_written()?;
            let after = reader.previous().unwrap_or_default().zxid;
            let before = first.map_or(after, |entry| after.max(Zxid(entry.zxid.0.saturating_sub(1))));
            Ok((LogFile { path: path.to_owned(), kind, after, sequence }, before))
        }
        FileKind::ApacheLog => {
            let after =
                ApacheReader::open(path)?.next_written()?.map_or(Zxid::ZERO, |it| Zxid(it.zxid.0.saturating_sub(1)));
            Ok((LogFile { path: path.to_owned(), kind, after, sequence: None }, after))
        }
        kind => Err(wrong_kind(path, &kind, "a transaction log", "Name a file log.* or ringlog.*, or their directory")),
    }
}

/// The error for a file that is not `wanted`. It advises the command that reads the file, or else `otherwise`.
pub(super) fn wrong_kind(path: &Path, kind: &FileKind, wanted: &str, otherwise: &str) -> StorageError {
    let file = shell_word(&path.to_string_lossy()).into_owned();
    let (what, remedy) = match kind {
        _ if is_marker_for_apache(path) => ("only a marker for Apache".to_owned(), "Name its directory".to_owned()),
        FileKind::Gzip if is_gzipped_log(path) => {
            let unpacked =
                Some(path.with_extension("")).filter(|it| path.extension() == Some("gz".as_ref()) && !it.exists());
            let unpacked = unpacked.unwrap_or_else(|| path.with_added_extension("unpacked"));
            let unpacked = shell_word(&unpacked.to_string_lossy()).into_owned();
            let remedy = format!("Unpack it, and name the result: `gunzip <{file} >{unpacked}`");
            return StorageError::unsupported(path, "this log is compressed", &remedy);
        }
        FileKind::NativeLog | FileKind::ApacheLog => {
            (kind.describe(), format!("`ringkeeper-log dump {file}` reads it"))
        }
        FileKind::Snapshot | FileKind::Gzip | FileKind::Snappy => {
            (kind.describe(), format!("`ringkeeper-snapshot dump {file}` reads it"))
        }
        FileKind::Empty | FileKind::Unknown(_) => (kind.describe(), otherwise.to_owned()),
    };
    StorageError::Unsupported { path: path.to_owned(), what: format!("this file is {what}, not {wanted}"), remedy }
}

pub(super) fn is_gzipped_log(path: &Path) -> bool {
    let mut head = [0; 8];
    let read = File::open(path).and_then(|file| Compression::Gzip.reader(file).read_exact(&mut head));
    read.is_ok() && (head[..] == format::MAGIC[..] || head.starts_with(apache_log::MAGIC))
}

pub enum LogReader {
    Native(NativeReader),
    /// A file of Apache's.
    Apache(ApacheReader),
}

impl LogReader {
    /// Opens a file from [`find_logs`]. `None` if it is empty or was deleted meanwhile; its transactions are in a
    /// snapshot then.
    pub fn open(file: &LogFile) -> Result<Option<LogReader>, StorageError> {
        match file.kind {
            FileKind::Empty => Ok(None),
            _ if file.sequence.is_some() => if_there(NativeReader::open(&file.path).map(LogReader::Native)),
            _ => if_there(ApacheReader::open(&file.path).map(LogReader::Apache)),
        }
    }

    /// The next record or break.
    pub fn read(&mut self) -> Result<Item, StorageError> {
        match self {
            LogReader::Native(reader) => reader.read(),
            LogReader::Apache(reader) => reader.read(),
        }
    }

    /// The next record of a log that is being written, if it is there.
    pub fn next_written(&mut self) -> Result<Option<Entry>, StorageError> {
        match self {
            LogReader::Native(reader) => reader.next_written(),
            LogReader::Apache(reader) => reader.next_written(),
        }
    }

    /// The end of the last record.
    pub fn end(&self) -> u64 {
        match self {
            LogReader::Native(reader) => reader.end().end,
            LogReader::Apache(reader) => reader.end(),
        }
    }

    /// For a segment: the end of the previous one.
    pub fn previous(&self) -> Option<SegmentLink> {
        match self {
            LogReader::Native(reader) => reader.previous(),
            LogReader::Apache(_) => None,
        }
    }
}
