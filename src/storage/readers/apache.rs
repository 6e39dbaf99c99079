//! Reads an Apache log file record by record, and finds complete records after a break.

use std::path::Path;

use ringkeeper_core::jute::Reader;
use ringkeeper_core::proto::txn::LoggedTxn;
use ringkeeper_core::types::Zxid;
use simd_adler32::Adler32;

use super::window::{WINDOW_BYTES, Window};
use super::{Break, Entry, Item, RECORD_BYTES_MAX};
use crate::error::StorageError;
use crate::log::apache_log::{FILE_HEADER_BYTES, PAYLOAD_BYTES_MIN, RECORD_END, RECORD_HEADER_BYTES};

/// Reads one log file; see `apache_log` for the format.
pub struct ApacheReader {
    pub(super) window: Window,
    /// The database id in the header. Always 0.
    pub dbid: i64,
    /// The version in the header. Always 2.
    pub version: i32,
    /// The end of the last record.
    at: u64,
    /// A break was reported at `at`. Next, search for later records.
    is_broken: bool,
}

/// The header of a record.
struct Frame {
    start: u64,
    len: u64,
}

/// Why bytes are not a complete record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BreakKind {
    /// They are the beginning of a record, and only zeros follow.
    Torn,
    /// The file does not begin like a log.
    NotALog,
    /// The length is impossible.
    Length(i32),
    /// The checksum does not match the bytes.
    Checksum,
    /// The end byte is not where the length says.
    EndByte,
}

impl BreakKind {
    pub(crate) fn at(self, position: u64) -> Break {
        let what = match self {
            BreakKind::Torn => "an incomplete record begins here".to_owned(),
            BreakKind::NotALog => "a transaction log begins with \"ZKLG\", but this file does not".to_owned(),
            BreakKind::Length(length) => format!("the length of a record cannot be {length}"),
            // Apache's words first.
            BreakKind::Checksum => "CRC check failed, the bytes of a record have changed".to_owned(),
            BreakKind::EndByte => "a record does not end with the byte that marks its end".to_owned(),
        };
        Break { position, what, is_torn: self == BreakKind::Torn, is_checksum: self == BreakKind::Checksum }
    }
}

impl ApacheReader {
    /// Opens a log that begins with "ZKLG". Errors: `Corrupt` if it is shorter than its header.
    pub fn open(path: &Path) -> Result<ApacheReader, StorageError> {
        let mut window = Window::open(path)?;
        let head = window.at(0, FILE_HEADER_BYTES)?;
        let Some(header) = head.first_chunk::<FILE_HEADER_BYTES>() else {
            let what = "the file ends inside its header of 16 bytes";
            return Err(StorageError::corrupt(path, head.len() as u64, what, "It contains no transaction"));
        };
        let version = i32::from_be_bytes(header[4..8].try_into().expect("4 bytes"));
        let dbid = i64::from_be_bytes(header[8..].try_into().expect("8 bytes"));
        Ok(ApacheReader { window, dbid, version, at: FILE_HEADER_BYTES as u64, is_broken: false })
    }

    /// The end of the last record.
    pub fn end(&self) -> u64 {
        self.at
    }

    /// The next record or break.
    pub fn read(&mut self) -> Result<Item, StorageError> {
        let frame = if std::mem::take(&mut self.is_broken) {
            let Some(frame) = self.search(self.at + 1)? else {
                self.at = self.window.bytes();
                return Ok(Item::End);
            };
            frame
        } else {
            match self.frame_at(self.at)? {
                Ok(frame) => frame,
                Err(kind) => return self.broken(kind),
            }
        };
        self.take(frame).map(Item::Txn)
    }

    /// The next record of a file that is being written, or `None` if it is not there or not complete yet. May be called
    /// again then.
    pub fn next_written(&mut self) -> Result<Option<Entry>, StorageError> {
        if let Ok(frame) = self.frame_at(self.at)? {
            return self.take(frame).map(Some);
        }
        self.window.refresh()?;
        self.frame_at(self.at)?.ok().map(|frame| self.take(frame)).transpose()
    }

    fn take(&mut self, frame: Frame) -> Result<Entry, StorageError> {
        let payload = self.window.copy(frame.start, frame.len)?;
        self.at = frame.start + frame.len + 1;
        let position = frame.start - RECORD_HEADER_BYTES as u64;
        let zxid = payload[12..20].try_into().expect("a payload is longer than its header");
        Ok(Entry { position, end: self.at, zxid: Zxid(i64::from_be_bytes(zxid)), payload, durable: None })
    }

    /// The record at the break that was just read, if only its checksum is wrong. The next read continues after it.
    pub fn take_broken(&mut self) -> Result<Option<Entry>, StorageError> {
        let len = self.header_at(self.at)?.map_or(0, |(_, length)| length as u64);
        let start = self.at + RECORD_HEADER_BYTES as u64;
        if !(PAYLOAD_BYTES_MIN as u64..=RECORD_BYTES_MAX).contains(&len) || start + len >= self.window.bytes() {
            return Ok(None);
        }
        self.is_broken = false;
        self.take(Frame { start, len }).map(Some)
    }

    fn broken(&mut self, kind: BreakKind) -> Result<Item, StorageError> {
        let position = self.at;
        let data_end = self.window.data_end()?;
        if data_end <= position {
            return Ok(Item::End);
        }
        self.is_broken = true;
        let is_cut_header = data_end <= position + RECORD_HEADER_BYTES as u64;
        let kind = if is_cut_header { BreakKind::Torn } else { kind };
        let kind = if kind == BreakKind::Torn { self.torn_or_length(data_end)? } else { kind };
        Ok(Item::Break(kind.at(position)))
    }

    /// Tells an incomplete record at the end of the data from one with a wrong length, which is complete up to that
    /// end.
    fn torn_or_length(&mut self, data_end: u64) -> Result<BreakKind, StorageError> {
        let start = self.at + RECORD_HEADER_BYTES as u64;
        let Some((checksum, length)) = self.header_at(self.at)? else { return Ok(BreakKind::Torn) };
        let Some(len) = data_end.checked_sub(start + 1).filter(|len| *len <= RECORD_BYTES_MAX) else {
            return Ok(BreakKind::Torn);
        };
        let is_right = self.adler(start, len)? == Some(checksum);
        let is_ended = self.window.byte(data_end - 1)? == Some(RECORD_END);
        Ok(if is_right && is_ended { BreakKind::Length(length) } else { BreakKind::Torn })
    }

    fn frame_at(&mut self, position: u64) -> Result<Result<Frame, BreakKind>, StorageError> {
        let start = position + RECORD_HEADER_BYTES as u64;
        let Some((checksum, length)) = self.header_at(position)? else { return Ok(Err(BreakKind::Torn)) };
        let len = match u64::try_from(length) {
            Ok(len) if (PAYLOAD_BYTES_MIN as u64..=RECORD_BYTES_MAX).contains(&len) => len,
            _ => return Ok(Err(BreakKind::Length(length))),
        };
        Ok(match self.window.byte(start + len)? {
            Some(RECORD_END) if self.adler(start, len)? == Some(checksum) => Ok(Frame { start, len }),
            Some(RECORD_END) => Err(BreakKind::Checksum),
            // The end byte is missing, because it was not written yet or was cut off.
            Some(0) | None if self.window.data_end()? <= start + len => Err(BreakKind::Torn),
            _ => Err(BreakKind::EndByte),
        })
    }

    /// The checksum and the length of a record.
    fn header_at(&mut self, position: u64) -> Result<Option<(i64, i32)>, StorageError> {
        let mut header = Reader::new(self.window.at(position, RECORD_HEADER_BYTES)?);
        Ok(header.long().ok().zip(header.int().ok()))
    }

    fn adler(&mut self, start: u64, len: u64) -> Result<Option<i64>, StorageError> {
        let mut sum = Adler32::new();
        let is_there = self.window.each(start, len, |bytes| sum.write(bytes))?;
        Ok(is_there.then(|| i64::from(sum.finish())))
    }

    /// The first complete transaction at or after `from`.
    fn search(&mut self, from: u64) -> Result<Option<Frame>, StorageError> {
        let mut position = from;
        while position < self.window.bytes() {
            let data = self.window.next_data(position);
            if data > position + WINDOW_BYTES as u64 {
                // The hole may contain the zeros at the beginning of a record.
                position = data - RECORD_HEADER_BYTES as u64;
            }
            for candidate in self.candidates(position)? {
                let Ok(frame) = self.frame_at(candidate)? else { continue };
                if LoggedTxn::decode(&self.window.copy(frame.start, frame.len)?).is_ok() {
                    return Ok(Some(frame));
                }
            }
            position += WINDOW_BYTES as u64 / 2;
        }
        Ok(None)
    }

    /// Possible positions of records in the next half window: the upper half of the checksum is 0, and the length is
    /// plausible.
    fn candidates(&mut self, position: u64) -> Result<Vec<u64>, StorageError> {
        let file_bytes = self.window.bytes();
        let bytes = self.window.at(position, WINDOW_BYTES / 2 + RECORD_HEADER_BYTES - 1)?;
        let mut found = Vec::new();
        for (at, head) in bytes.windows(RECORD_HEADER_BYTES).enumerate() {
            let length = u32::from_be_bytes(head[8..].try_into().expect("4 bytes"));
            let end = position + (at + RECORD_HEADER_BYTES) as u64 + u64::from(length);
            if head[..4] == [0; 4] && length as usize >= PAYLOAD_BYTES_MIN && end < file_bytes {
                found.push(position + at as u64);
            }
        }
        Ok(found)
    }
}
