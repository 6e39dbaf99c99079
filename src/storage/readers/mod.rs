//! Streaming readers of log files and snapshots, which use constant memory. The tools use them, and so does the server
//! for Apache's logs, for learners that catch up, and for the console.
//!
//! A reader reports corruption, and can search for later records. Its caller decides whether to continue: the tools do,
//! and the server does not trust later data. Readers never change files. They reserve no memory for an unchecked
//! length: they compute the checksum of a record in the file, and read the record into memory only if it matches.

mod apache;
pub mod catch_up;
mod log;
mod native;
mod restore_window;
mod snapshot;
mod survey;
mod tail;
#[cfg(test)]
mod tests;
mod window;

pub use crate::directory::version_dir as directory;
pub use apache::ApacheReader;
pub use log::{FileKind, LogFile, LogReader, find_logs, last_logged};
pub(crate) use log::{apache_logs_after, last_change, last_until, list_logs};
pub use native::NativeReader;
pub use restore_window::{restore_window, window_begin};
pub use snapshot::{SnapshotReader, SnapshotZnode, check_snapshot};
pub(crate) use survey::has_apache_log_after;
pub use survey::{FileSurvey, Finding, Purpose, RecordsAfterBreak, Severity, Survey};
pub use tail::Tail;
pub use window::Window;

use bytes::Bytes;

use ringkeeper_core::jute::Reader;
use ringkeeper_core::proto::txn::{LoggedTxn, TxnHeader};
use ringkeeper_core::types::Zxid;

/// Greatest length of a record, far beyond any useful `jute.maxbuffer`.
pub(crate) const RECORD_BYTES_MAX: u64 = 256 << 20;

/// The next item in a log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Item {
    Txn(Entry),
    /// Bytes that are not a complete record, unless they are only free space at the end.
    Break(Break),
    /// The end of the log.
    End,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// Offset in the file.
    pub position: u64,
    /// End of the record, including padding.
    pub end: u64,
    pub zxid: Zxid,
    pub payload: Bytes,
    /// Native logs: how far the file was durable when the record was written.
    pub durable: Option<u64>,
}

impl Entry {
    /// The error says why the record is no transaction.
    pub fn logged(&self) -> Result<LoggedTxn<'_>, String> {
        let why = |error| format!("the record of {} is complete, but not a transaction: {error}", self.zxid);
        LoggedTxn::decode(&self.payload).map_err(why)
    }

    /// The time of the transaction, in ms since 1970.
    pub fn time_ms(&self) -> i64 {
        TxnHeader::decode(&mut Reader::new(&self.payload)).map_or(0, |header| header.time.0)
    }
}

/// Bytes that are not a complete record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Break {
    /// The expected offset of the record.
    pub position: u64,
    /// A description of the bytes.
    pub what: String,
    /// Whether a crash can explain it. In a segment, no later record proves that this place was durable.
    pub is_torn: bool,
}
