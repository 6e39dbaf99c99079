//! Reads an Apache log file record by record, and finds complete records after a break.

use std::path::Path;

use ringkeeper_core::jute::Reader;
use ringkeeper_core::proto::txn::LoggedTxn;
use ringkeeper_core::types::Zxid;
use simd_adler32::Adler32;

use super::window::Window;
use super::{Break, Entry, Item, RECORD_BYTES_MAX};
use crate::error::StorageError;
use crate::log::apache_log::{FILE_HEADER_BYTES, MAGIC, PAYLOAD_BYTES_MIN, RECORD_END, RECORD_HEADER_BYTES};

/// Reads one log file; see `apache_log` for the format.
pub struct ApacheReader {
    window: Window,
    /// The database id in the header. Always 0.
    pub dbid: i64,
    /// The version in the header. Always 2.
    pub version: i32,
    /// The end of the last record.
    at: u64,
    /// A break was reported at `at`. Next, search for later records.
    is_broken: bool,
    /// The first bytes are wrong, and that was not reported yet. The records may still be intact.
    lacks_magic: bool,
}

/// Why bytes are not a complete record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum BreakKind {
    /// They are the beginning of a record, and only zeros follow.
    Torn,
    /// The file does not begin like a log.
    NotALog,
    /// The length is impossible.
    Length(i32),
    /// The checksum does not match the payload, which has this length.
    Checksum(u64),
    /// The end byte is not where the length says.
    EndByte,
}

impl BreakKind {
    fn at(self, position: u64) -> Break {
        let what = match self {
            BreakKind::Torn => "an incomplete record begins here".to_owned(),
            BreakKind::NotALog => "a transaction log begins with \"ZKLG\", but this file does not".to_owned(),
            BreakKind::Length(length) => format!("the length of a record cannot be {length}"),
            // Apache's words first.
            BreakKind::Checksum(_) => "CRC check failed, the bytes of a record have changed".to_owned(),
            BreakKind::EndByte => "a record does not end with the byte that marks its end".to_owned(),
        };
        Break { position, what, is_torn: self == BreakKind::Torn }
    }
}

impl ApacheReader {
    pub fn open(path: &Path) -> Result<ApacheReader, StorageError> {
        let mut window = Window::open(path)?;
        // A new file may end inside its header.
        let lacks_magic = window.at(0, MAGIC.len())? != MAGIC && window.data_end()? >= MAGIC.len() as u64;
        let mut header = Reader::new(window.at(MAGIC.len() as u64, FILE_HEADER_BYTES - MAGIC.len())?);
        let version = header.int().unwrap_or_default();
        let dbid = header.long().unwrap_or_default();
        Ok(ApacheReader { window, dbid, version, at: FILE_HEADER_BYTES as u64, is_broken: false, lacks_magic })
    }

    /// The end of the last record.
    pub fn end(&self) -> u64 {
        self.at
    }

    /// The next record or break.
    pub fn read(&mut self) -> Result<Item, StorageError> {
        if std::mem::take(&mut self.lacks_magic) {
            return Ok(Item::Break(BreakKind::NotALog.at(0)));
        } else if std::mem::take(&mut self.is_broken) {
            self.at = self.search(self.at + 1)?;
        }
        if let Ok(entry) = self.next_record()? {
            return Ok(Item::Txn(entry));
        }
        let data_end = self.window.data_end()?;
        if data_end <= self.at {
            return Ok(Item::End);
        }
        // A running server may have written the record since the window was read.
        self.window.refresh()?;
        let kind = match self.next_record()? {
            Ok(entry) => return Ok(Item::Txn(entry)),
            Err(_) if data_end <= self.at + RECORD_HEADER_BYTES as u64 => BreakKind::Torn,
            Err(BreakKind::Torn) => self.torn_or_length(data_end)?,
            Err(kind) => kind,
        };
        self.is_broken = true;
        Ok(Item::Break(kind.at(self.at)))
    }

    /// The next record of a file that is being written, or `None` if it is not there or not complete yet. May be called
    /// again then.
    pub fn next_written(&mut self) -> Result<Option<Entry>, StorageError> {
        if let Ok(entry) = self.next_record()? {
            return Ok(Some(entry));
        }
        self.window.refresh()?;
        Ok(self.next_record()?.ok())
    }

    /// The record at the break that was just read, if only its checksum is wrong. The next read continues after it.
    pub fn take_broken(&mut self) -> Result<Option<Entry>, StorageError> {
        let Err(BreakKind::Checksum(len)) = self.record_at(self.at)? else { return Ok(None) };
        let entry = self.copy(self.at, len)?;
        self.at = entry.end;
        self.is_broken = false;
        Ok(Some(entry))
    }

    fn next_record(&mut self) -> Result<Result<Entry, BreakKind>, StorageError> {
        let record = self.record_at(self.at)?;
        if let Ok(entry) = &record {
            self.at = entry.end;
        }
        Ok(record)
    }

    /// The record at this position, whose payload has `len` bytes.
    fn copy(&mut self, position: u64, len: u64) -> Result<Entry, StorageError> {
        let start = position + RECORD_HEADER_BYTES as u64;
        let payload = self.window.copy(start, len)?;
        let zxid = payload[12..20].try_into().expect("a payload is longer than its header");
        Ok(Entry { position, end: start + len + 1, zxid: Zxid(i64::from_be_bytes(zxid)), payload, durable: None })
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

    fn record_at(&mut self, position: u64) -> Result<Result<Entry, BreakKind>, StorageError> {
        let start = position + RECORD_HEADER_BYTES as u64;
        let Some((checksum, length)) = self.header_at(position)? else { return Ok(Err(BreakKind::Torn)) };
        let len = match u64::try_from(length) {
            Ok(len) if (PAYLOAD_BYTES_MIN as u64..=RECORD_BYTES_MAX).contains(&len) => len,
            _ => return Ok(Err(BreakKind::Length(length))),
        };
        Ok(match self.window.byte(start + len)? {
            Some(RECORD_END) if self.adler(start, len)? == Some(checksum) => Ok(self.copy(position, len)?),
            Some(RECORD_END) => Err(BreakKind::Checksum(len)),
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

    /// The position of the first complete transaction at or after `from`, or else the end of the data.
    fn search(&mut self, mut from: u64) -> Result<u64, StorageError> {
        let end = self.window.data_end()?;
        // The upper half of the checksum is 0, and the length is plausible.
        let is_header = |head: &[u8], at: u64| {
            let length = u32::from_be_bytes(head[8..].try_into().expect("4 bytes"));
            head[..4] == [0; 4] && length as usize >= PAYLOAD_BYTES_MIN && at + u64::from(length) < end
        };
        while let Some(position) = self.window.find(from, (1, RECORD_HEADER_BYTES), is_header)? {
            match self.record_at(position)? {
                Ok(entry) if LoggedTxn::decode(&entry.payload).is_ok() => return Ok(position),
                _ => from = position + 1,
            }
        }
        Ok(end)
    }
}
