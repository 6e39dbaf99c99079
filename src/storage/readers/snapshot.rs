//! Reads a snapshot piece by piece. `snapshot_format` describes the layout.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, Cursor, ErrorKind, Read, Seek as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use ringkeeper_core::proto::client::{Acl, AclList, Id};
use ringkeeper_core::tree::snapshot_format::{STAT_BYTES, decode_stat};
use ringkeeper_core::tree::{self, CharsetDigests, Meta};
use ringkeeper_core::types::{SessionId, Zxid};
use simd_adler32::Adler32;

use super::RECORD_BYTES_MAX;
use super::log::{FileKind, is_gzipped_log, kind_of, wrong_kind};
use super::window::WINDOW_BYTES;
use crate::error::StorageError;
use crate::snapshot::SnapshotFile;
use crate::snapshot::compression::Compression;

const MAGIC: &[u8] = b"ZKSN";
const FILE_HEADER_BYTES: usize = 16;
/// Adler-32 and the ustring "/".
const SEAL_BYTES: u64 = 13;
/// The shortest section at the place of the longer of the last two: zxid, version, and an empty text.
const SECTION_BYTES_MIN: u64 = 8 + 4 + 4;

/// The next piece of a snapshot.
#[derive(Clone, PartialEq, Debug)]
pub enum Piece {
    /// A session and its timeout in ms.
    Session(SessionId, i32),
    Znode(SnapshotZnode),
    /// The digest of the tree after this transaction, with the version of the algorithm.
    Digest(Zxid, i32, u64),
    /// The last transaction, in files since 3.9.
    LastZxid(Zxid),
    /// The end. All seals were right.
    End,
}

/// A znode in a snapshot.
#[derive(Clone, PartialEq, Debug)]
pub struct SnapshotZnode {
    /// Offset in the content.
    pub position: u64,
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

/// Checks a snapshot as a start does: its seals, and the digest of the tree if the file has one. Errors: `Corrupt`, or
/// `Io`.
pub fn check_snapshot(file: &SnapshotFile) -> Result<(), StorageError> {
    let mut reader = SnapshotReader::open(&file.path)?;
    let (mut digest, mut charsets) = (0, CharsetDigests::default());
    loop {
        match reader.read()? {
            Piece::Znode(znode) => znode.add_to(&mut digest, &mut charsets),
            // The digest of another moment says nothing about this tree.
            Piece::Digest(zxid, 2, recorded) if zxid == file.zxid && zxid > Zxid::ZERO => {
                charsets.check(digest, recorded).map_err(|what| reader.corrupt(0, what))?;
            }
            Piece::End => return Ok(()),
            _ => {}
        }
    }
}

/// Keeps the table of ACLs and the current znode in memory.
pub struct SnapshotReader {
    file_path: PathBuf,
    /// Shares its offset with the file behind `content`.
    file: File,
    compression: Compression,
    content: Box<dyn Read>,
    /// Number of bytes that were taken from the content.
    offset: u64,
    sum: Adler32,
    stage: Stage,
    acls: BTreeMap<i64, AclList>,
    /// Path of the last znode. `None` before the root, whose path is empty here.
    path: Option<String>,
    seals: Vec<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Sessions(i32),
    Znodes,
    Sections(u8),
    End,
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
        let mut reader = SnapshotReader {
            file_path: path.to_owned(),
            file: file.try_clone().map_err(StorageError::io("open", path))?,
            compression,
            content: compression.reader(BufReader::with_capacity(WINDOW_BYTES, file)),
            offset: 0,
            sum: Adler32::new(),
            stage: Stage::Znodes,
            acls: BTreeMap::new(),
            path: None,
            seals: Vec::new(),
        };
        let header = reader.take(FILE_HEADER_BYTES as u64, "the header")?;
        if !header.starts_with(MAGIC) {
            return Err(
                reader.corrupt(0, "a snapshot begins with \"ZKSN\", but the compressed data here does not".to_owned())
            );
        }
        let version = i32::from_be_bytes(header[4..8].try_into().expect("4 bytes"));
        if version != 2 {
            return Err(reader.corrupt(0, format!("version {version} of the format is unknown, only 2 is supported")));
        }
        let sessions = reader.count("the number of sessions")?;
        reader.stage = Stage::Sessions(sessions);
        Ok(reader)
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

    /// The end of each part that was read, including its seal, as an offset in the content. The parts are: sessions,
    /// ACLs and znodes; the digest; the last transaction.
    pub fn seals(&self) -> &[u64] {
        &self.seals
    }

    /// The next piece. Errors: `Corrupt` at the first damage; later pieces cannot be read.
    pub fn read(&mut self) -> Result<Piece, StorageError> {
        match self.stage {
            Stage::Sessions(0) => {
                self.read_acls()?;
                self.stage = Stage::Znodes;
                self.read()
            }
            Stage::Sessions(left) => {
                self.stage = Stage::Sessions(left - 1);
                Ok(Piece::Session(SessionId(self.long("a session")?), self.int("a session")?))
            }
            Stage::Znodes => self.read_znode(),
            Stage::Sections(number) => self.read_section(number),
            Stage::End => Ok(Piece::End),
        }
    }

    fn read_acls(&mut self) -> Result<(), StorageError> {
        for _ in 0..self.count("the number of ACLs")? {
            let id = self.long("an ACL")?;
            let mut entries = Vec::new();
            for _ in 0..self.int("an ACL")?.max(0) {
                let perms = self.int("an ACL")?;
                entries.push(Acl { perms, id: Id::new(self.string("an ACL")?, self.string("an ACL")?) });
            }
            self.acls.insert(id, AclList::new(entries));
        }
        Ok(())
    }

    fn read_znode(&mut self) -> Result<Piece, StorageError> {
        let position = self.offset;
        let path = self.string("the path of a znode")?;
        if path == "/" {
            self.check_seal()?;
            self.stage = Stage::Sections(0);
            return self.read();
        }
        self.check_place(position, &path)?;
        let data = self.buffer("the data of a znode")?;
        let acl_id = self.long("a znode")?;
        let acl = if acl_id == -1 { Some(AclList::OPEN) } else { self.acls.get(&acl_id).cloned() };
        let stat = self.take(STAT_BYTES as u64, "the stat of a znode")?;
        let meta = decode_stat(stat.first_chunk().expect("taken with this length"));
        self.path = Some(path.clone());
        let path = if path.is_empty() { "/".to_owned() } else { path };
        Ok(Piece::Znode(SnapshotZnode { position, path, data, acl, meta }))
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

    fn read_section(&mut self, number: u8) -> Result<Piece, StorageError> {
        // The length of the rest tells the sections apart, so its beginning is read and put back.
        let ahead = self.read_up_to(SECTION_BYTES_MIN + SEAL_BYTES, "after the znodes")?;
        let (left, rest) = (ahead.len() as u64, std::mem::replace(&mut self.content, Box::new(std::io::empty())));
        self.content = Box::new(Cursor::new(ahead).chain(rest));
        if left == 0 {
            self.stage = Stage::End;
            return Ok(Piece::End);
        }
        // Without digests, 3.9 writes the last section without the previous, longer one.
        if number == 0 && left != 8 + SEAL_BYTES {
            let (zxid, version) = (Zxid(self.long("the digest")?), self.int("the digest")?);
            let digest = match version {
                2.. => self.long("the digest")? as u64,
                // An old digest in hex, which is no longer used.
                _ => self.buffer("the digest").map(|_| 0)?,
            };
            self.check_seal()?;
            self.stage = Stage::Sections(1);
            return Ok(Piece::Digest(zxid, version, digest));
        }
        if number < 2 {
            let zxid = Zxid(self.long("the last transaction")?);
            self.check_seal()?;
            self.stage = Stage::Sections(2);
            return Ok(Piece::LastZxid(zxid));
        }
        Err(self.corrupt(self.offset, "more data follows the last seal".to_owned()))
    }

    fn check_seal(&mut self) -> Result<(), StorageError> {
        let position = self.offset;
        let found = i64::from(self.sum.finish());
        let recorded = self.long("a seal")?;
        if recorded != found {
            let what = format!("CRC corruption: the checksum is {found:#x}, but the file says {recorded:#x}");
            return Err(self.corrupt(position, what));
        }
        match self.string("a seal")? {
            end if end == "/" => {
                self.seals.push(self.offset);
                Ok(())
            }
            end => Err(self.corrupt(position, format!("a seal ends with \"/\", this one with {end:?}"))),
        }
    }

    fn int(&mut self, what: &str) -> Result<i32, StorageError> {
        Ok(i32::from_be_bytes(self.take(4, what)?[..].try_into().expect("4 bytes")))
    }

    fn long(&mut self, what: &str) -> Result<i64, StorageError> {
        Ok(i64::from_be_bytes(self.take(8, what)?[..].try_into().expect("8 bytes")))
    }

    fn count(&mut self, what: &str) -> Result<i32, StorageError> {
        let position = self.offset;
        match self.int(what)? {
            count @ 0.. => Ok(count),
            count => Err(self.corrupt(position, format!("{what} cannot be {count}"))),
        }
    }

    fn string(&mut self, what: &str) -> Result<String, StorageError> {
        let position = self.offset;
        match self.buffer(what)? {
            Some(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
            None => Err(self.corrupt(position, format!("{what} is null"))),
        }
    }

    fn buffer(&mut self, what: &str) -> Result<Option<Bytes>, StorageError> {
        let position = self.offset;
        match self.int(what)? {
            -1 => Ok(None),
            len @ 0.. if len as u64 <= RECORD_BYTES_MAX => self.take(len as u64, what).map(Some),
            len => Err(self.corrupt(position, format!("{what} cannot have a length of {len}"))),
        }
    }

    fn take(&mut self, len: u64, what: &str) -> Result<Bytes, StorageError> {
        let bytes = self.read_up_to(len, what)?;
        self.offset += bytes.len() as u64;
        if (bytes.len() as u64) < len {
            return Err(self.corrupt(self.offset, format!("the file ends inside {what}")));
        }
        self.sum.write(&bytes);
        Ok(bytes.into())
    }

    /// Reserves memory only for bytes that exist.
    fn read_up_to(&mut self, len: u64, what: &str) -> Result<Vec<u8>, StorageError> {
        const UNDECODABLE: [ErrorKind; 3] = [ErrorKind::InvalidData, ErrorKind::InvalidInput, ErrorKind::UnexpectedEof];
        let mut bytes = Vec::new();
        match (&mut self.content).take(len).read_to_end(&mut bytes) {
            Err(error) if self.compression != Compression::None && UNDECODABLE.contains(&error.kind()) => {
                Err(self.corrupt(self.offset, format!("cannot decompress {what}: {error}")))
            }
            read => read.map(|_| bytes).map_err(StorageError::io("read", &self.file_path)),
        }
    }

    fn corrupt(&self, offset: u64, what: String) -> StorageError {
        let remedy = "An older snapshot and the log are used at start-up if they are there";
        StorageError::corrupt(&self.file_path, offset, what, remedy)
    }
}
