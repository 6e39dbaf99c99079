//! Reads a snapshot znode by znode. `snapshot_format` describes the layout.

use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Read, Seek as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use ringkeeper_core::proto::client::AclList;
use ringkeeper_core::tree::snapshot_format::{Decoder, Framing, Sections, ZnodeRecord};
use ringkeeper_core::tree::{self, CharsetDigests, Meta};
use ringkeeper_core::types::{SessionId, Zxid};

use super::RECORD_BYTES_MAX;
use super::log::{FileKind, is_gzipped_log, kind_of, wrong_kind};
use super::window::WINDOW_BYTES;
use crate::error::StorageError;
use crate::snapshot::compression::Compression;
use crate::snapshot::{self, SnapshotFile};

/// A znode in a snapshot.
#[derive(Clone, PartialEq, Debug)]
pub struct SnapshotZnode {
    /// "/" for the root.
    pub path: String,
    /// Null and empty are different.
    pub data: Option<Bytes>,
    /// `None` if the ACL is missing from the table: Apache writes the ACLs first, so that of a znode created meanwhile
    /// may be missing.
    pub acl: Option<AclList>,
    pub meta: Meta,
}

impl SnapshotZnode {
    /// Adds the znode to the digests of the tree.
    pub fn add_to(&self, sum: &mut u64, charsets: &mut CharsetDigests) {
        let digest = tree::digest(&self.path, self.data.as_deref(), &self.meta);
        *sum = sum.wrapping_add(digest.into());
        charsets.add(&self.path, (digest, self.data.as_deref().map_or(0, <[u8]>::len)));
    }
}

/// Checks a snapshot as a start does: its seals, and the digest if the file has one. Returns the digest of the tree.
/// Errors: `Corrupt`, or `Io`.
pub fn check_snapshot(file: &SnapshotFile) -> Result<u64, StorageError> {
    let mut reader = SnapshotReader::open(&file.path)?;
    let mut digest = 0;
    let mut charsets = CharsetDigests::default();
    while let Some(znode) = reader.read()? {
        znode.add_to(&mut digest, &mut charsets);
    }
    if let Some((offset, recorded)) = reader.sections.digest {
        charsets.check(digest, recorded).map_err(|what| reader.corrupt(offset, what))?;
    }
    Ok(digest)
}

/// Keeps the sessions, the ACLs and a window of the content in memory.
pub struct SnapshotReader {
    file_path: PathBuf,
    /// Shares its offset with the file behind `content`.
    file: File,
    compression: Compression,
    content: Box<dyn Read>,
    /// The content from `offset` on. The decoder has consumed its first `consumed` bytes.
    window: Vec<u8>,
    offset: u64,
    consumed: usize,
    /// Why the content ends after the window.
    failure: Option<io::Error>,
    decoder: Decoder,
    /// Path of the last znode. `None` before the root, whose path is empty here.
    path: Option<String>,
    /// Empty before the end.
    pub sections: Sections,
}

impl SnapshotReader {
    /// Opens a snapshot, compressed or not. Errors: `Unsupported` for other files.
    pub fn open(path: &Path) -> Result<SnapshotReader, StorageError> {
        let compression = match kind_of(path)? {
            FileKind::Snapshot => Compression::None,
            FileKind::Gzip if !is_gzipped_log(path) => Compression::Gzip,
            FileKind::Snappy => Compression::Snappy,
            kind => return Err(wrong_kind(path, &kind, "a snapshot", "Name a file snapshot.*")),
        };
        let file = File::open(path).map_err(StorageError::io("open", path))?;
        Ok(SnapshotReader {
            file_path: path.to_owned(),
            file: file.try_clone().map_err(StorageError::io("open", path))?,
            compression,
            content: compression.reader(BufReader::new(file)),
            window: Vec::new(),
            offset: 0,
            consumed: 0,
            failure: None,
            decoder: Decoder::new(Framing::File, snapshot::of_name(path).map_or(Zxid::ZERO, |(zxid, _)| zxid)),
            path: None,
            sections: Sections::default(),
        })
    }

    pub fn bytes(&self) -> u64 {
        self.file.metadata().map_or(0, |file| file.len())
    }

    /// Offset in the file.
    pub fn position(&self) -> u64 {
        if self.compression == Compression::None { self.offset } else { (&self.file).stream_position().unwrap_or(0) }
    }

    pub fn compression(&self) -> Compression {
        self.compression
    }

    /// The sessions with their timeouts in ms. They come before the first znode.
    pub fn sessions(&self) -> &[(SessionId, i32)] {
        self.decoder.sessions()
    }

    /// The next znode, or `None` at the end if all seals are right. Errors: `Corrupt`; later znodes cannot be read.
    pub fn read(&mut self) -> Result<Option<SnapshotZnode>, StorageError> {
        while self.sections.seals.is_empty() {
            let position = self.offset + self.consumed as u64;
            let read = self.decoder.read_znode(&self.window[self.consumed..]);
            let (consumed, record) = read.map_err(|error| self.corrupt(error.offset, error.what))?;
            self.consumed += consumed;
            if let Some(ZnodeRecord { path, data, acl, meta }) = record {
                self.check_place(position, &path)?;
                self.path = Some(path.to_string());
                let path = if path.is_empty() { "/".to_owned() } else { path.into_owned() };
                return Ok(Some(SnapshotZnode { path, data: data.map(Bytes::copy_from_slice), acl, meta }));
            }
            if consumed == 0 && !self.fill()? {
                let sections = self.decoder.finish_without_tree(&self.window);
                self.sections = sections.map_err(|error| self.corrupt(error.offset, error.what))?;
            }
        }
        Ok(None)
    }

    /// Checks that a znode follows its parent, with only other descendants of the parent in between.
    fn check_place(&self, position: u64, path: &str) -> Result<(), StorageError> {
        let follows = match &self.path {
            None => path.is_empty(),
            Some(last) => path.rsplit_once('/').is_some_and(|(parent, name)| {
                let rest = last.strip_prefix(parent);
                !name.is_empty() && rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            }),
        };
        match follows {
            true => Ok(()),
            false => Err(self.corrupt(position, format!("the znode {path:?} does not follow its parent"))),
        }
    }

    /// Replaces the consumed part of the window by more content. False at its end.
    fn fill(&mut self) -> Result<bool, StorageError> {
        const UNDECODABLE: [ErrorKind; 3] = [ErrorKind::InvalidData, ErrorKind::InvalidInput, ErrorKind::UnexpectedEof];
        self.offset += self.window.drain(..std::mem::take(&mut self.consumed)).len() as u64;
        let left = self.window.len();
        match self.failure.take() {
            Some(error) if self.compression != Compression::None && UNDECODABLE.contains(&error.kind()) => {
                Err(self.corrupt(self.offset, format!("cannot decompress the file: {error}")))
            }
            Some(error) => Err(StorageError::io("read", &self.file_path)(error)),
            None if left as u64 > RECORD_BYTES_MAX => Err(self.corrupt(self.offset, "a record is too long".to_owned())),
            None => {
                self.failure = (&mut self.content).take(WINDOW_BYTES as u64).read_to_end(&mut self.window).err();
                Ok(self.window.len() > left || self.failure.is_some())
            }
        }
    }

    fn corrupt(&self, offset: u64, what: String) -> StorageError {
        let remedy = "An older snapshot and the log are used at start-up if they are there";
        StorageError::corrupt(&self.file_path, offset, what, remedy)
    }
}
