//! Follows a log that a server writes, across its files.

use std::collections::VecDeque;
use std::path::PathBuf;

use ringkeeper_core::types::Zxid;

use super::{Entry, LogFile, LogReader, find_logs};
use crate::error::StorageError;
use crate::fs::files;

pub struct Tail {
    path: PathBuf,
    /// Transactions up to this one are skipped.
    last: Zxid,
    current: Option<(LogFile, LogReader)>,
    /// The server has begun these files, so the current one is complete if there are any.
    later: VecDeque<LogFile>,
}

impl Tail {
    /// `path` is a directory, or the file to begin with.
    pub fn new(path: PathBuf, after: Zxid) -> Tail {
        Tail { path, last: after, current: None, later: VecDeque::new() }
    }

    /// Looks for further files, which reads the beginning of each. Returns whether there are any.
    pub fn search(&mut self) -> Result<bool, StorageError> {
        let path = self.current.as_ref().map_or(&*self.path, |(file, _)| files::parent(&file.path));
        let is_later = |file: &LogFile| file.first().is_some_and(|it| self.current.is_none() || it.zxid > self.last);
        self.later = find_logs(path)?.into_iter().filter(is_later).collect();
        Ok(!self.later.is_empty())
    }

    /// The next transaction in the files that [`Tail::search`] has found, if it is written yet.
    pub fn read(&mut self) -> Result<Option<(&LogFile, Entry)>, StorageError> {
        loop {
            match self.current.as_mut().map_or(Ok(None), |(_, reader)| reader.next_written())? {
                Some(entry) if entry.zxid <= self.last => {}
                Some(entry) => {
                    self.last = entry.zxid;
                    return Ok(self.current.as_ref().map(|(file, _)| (file, entry)));
                }
                None => {
                    let Some(file) = self.later.pop_front() else { return Ok(None) };
                    self.current = LogReader::open(&file)?.map(|reader| (file, reader)).or(self.current.take());
                }
            }
        }
    }
}
