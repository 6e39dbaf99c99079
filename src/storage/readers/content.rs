//! Reads the content of a snapshot, compressed or not.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use bytes::Bytes;

use super::log::{is_gzipped_log, wrong_kind};
use super::{FileKind, WINDOW_BYTES, kind_of};
use crate::error::StorageError;
use crate::snapshot::compression::Compression;

/// The content of a snapshot. Uses [`WINDOW_BYTES`] of memory, besides the requested bytes and the decompressor.
pub struct Content {
    path: PathBuf,
    compression: Compression,
    from: Box<dyn Read>,
    /// Bytes that were read and not returned yet.
    ahead: Vec<u8>,
    /// Number of returned bytes.
    position: u64,
    file_bytes: u64,
    file_position: Rc<Cell<u64>>,
}

/// Why a part of the content cannot be read.
pub enum ContentError {
    /// The content ends at this offset.
    Ends(u64),
    /// The compressed data is damaged.
    Compression(io::Error),
    Io(StorageError),
}

impl Content {
    /// Opens a snapshot. Its first bytes show whether it is compressed. Errors: `Unsupported` for other files.
    pub fn open(path: &Path) -> Result<Content, StorageError> {
        let kind = kind_of(path)?;
        let compression = match kind {
            FileKind::Snapshot => Compression::None,
            FileKind::Gzip if !is_gzipped_log(path) => Compression::Gzip,
            FileKind::Snappy => Compression::Snappy,
            _ => return Err(wrong_kind(path, &kind, "a snapshot", "Name a file snapshot.*")),
        };
        let file = File::open(path).map_err(StorageError::io("open", path))?;
        let file_bytes = file.metadata().map_err(StorageError::io("look at", path))?.len();
        let file_position = Rc::new(Cell::new(0));
        let counted = Counted { file, position: Rc::clone(&file_position) };
        Ok(Content {
            path: path.to_owned(),
            compression,
            from: compression.reader(BufReader::with_capacity(WINDOW_BYTES, counted)),
            ahead: Vec::new(),
            position: 0,
            file_bytes,
            file_position,
        })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn compression(&self) -> Compression {
        self.compression
    }

    /// Number of bytes of the content that were returned.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Number of bytes of the file that were read.
    pub fn file_position(&self) -> u64 {
        self.file_position.get()
    }

    /// Size of the file when it was opened.
    pub fn file_bytes(&self) -> u64 {
        self.file_bytes
    }

    /// The next `len` bytes. Reserves memory only for bytes that exist.
    pub fn take(&mut self, len: u64) -> Result<Bytes, ContentError> {
        self.look_ahead(len)?;
        if (self.ahead.len() as u64) < len {
            return Err(ContentError::Ends(self.position + self.ahead.len() as u64));
        }
        self.position += len;
        let rest = self.ahead.split_off(len as usize);
        Ok(std::mem::replace(&mut self.ahead, rest).into())
    }

    /// How many of the next `len` bytes exist.
    pub fn left_of(&mut self, len: u64) -> Result<u64, ContentError> {
        self.look_ahead(len)?;
        Ok((self.ahead.len() as u64).min(len))
    }

    fn look_ahead(&mut self, len: u64) -> Result<(), ContentError> {
        let missing = len.saturating_sub(self.ahead.len() as u64);
        if missing == 0 {
            return Ok(());
        }
        let read = (&mut self.from).take(missing).read_to_end(&mut self.ahead);
        read.map(drop).map_err(|error| match (self.compression, error.kind()) {
            (Compression::Gzip | Compression::Snappy, kind) if is_of_the_bytes(kind) => {
                ContentError::Compression(error)
            }
            _ => ContentError::Io(StorageError::io("read", &self.path)(error)),
        })
    }
}

/// Whether an error of a decompressor means damaged data, not a failed read.
fn is_of_the_bytes(kind: io::ErrorKind) -> bool {
    matches!(kind, io::ErrorKind::InvalidData | io::ErrorKind::InvalidInput | io::ErrorKind::UnexpectedEof)
}

struct Counted {
    file: File,
    position: Rc<Cell<u64>>,
}

impl Read for Counted {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read(buffer)?;
        self.position.set(self.position.get() + read as u64);
        Ok(read)
    }
}
