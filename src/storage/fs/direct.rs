//! Direct I/O: reads and writes files without the page cache, if the file system supports it (`O_DIRECT`).

use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use ringkeeper_core::log::format::BLOCK_BYTES;
use rustix::fs::OFlags;

/// Opens a file for direct I/O. An error may only mean that the file system does not support it.
pub fn open(path: &Path, options: &OpenOptions) -> io::Result<File> {
    options.clone().custom_flags(OFlags::DIRECT.bits() as i32).open(path)
}

/// Zeroed memory at the start of a block, as direct I/O requires it.
pub struct Aligned {
    memory: Vec<u8>,
    start: usize,
    len: usize,
}

impl Aligned {
    /// `len` must be a multiple of the block size.
    pub fn new(len: usize) -> Aligned {
        let memory = vec![0; len.next_multiple_of(BLOCK_BYTES) + BLOCK_BYTES];
        let start = memory.as_ptr().align_offset(BLOCK_BYTES);
        Aligned { memory, start, len: len.next_multiple_of(BLOCK_BYTES) }
    }

    pub fn bytes(&self) -> &[u8] {
        &self.memory[self.start..][..self.len]
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.start..][..self.len]
    }
}

/// Reads a file from its beginning, directly from the disk.
pub struct DirectReader {
    file: File,
    memory: Aligned,
    /// The unread part of the last piece.
    rest: std::ops::Range<usize>,
}

impl DirectReader {
    /// Reads about `piece_bytes` at a time.
    pub fn open(path: &Path, piece_bytes: usize) -> io::Result<DirectReader> {
        let file = open(path, OpenOptions::new().read(true))?;
        Ok(DirectReader { file, memory: Aligned::new(piece_bytes), rest: 0..0 })
    }
}

impl Read for DirectReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.rest.is_empty() {
            // All pieces except the last consist of whole blocks, so each begins with one.
            self.rest = 0..self.file.read(self.memory.bytes_mut())?;
        }
        let len = self.rest.len().min(into.len());
        into[..len].copy_from_slice(&self.memory.bytes()[self.rest.start..][..len]);
        self.rest.start += len;
        Ok(len)
    }
}

#[cfg(test)]
mod tests {
    use ringkeeper_testkit::TempDir;

    use super::*;

    #[test]
    fn files_of_any_length_are_read_completely() {
        let dir = TempDir::named("direct");
        for len in [0, 1, BLOCK_BYTES, 3 * BLOCK_BYTES + 5] {
            let path = dir.path().join("file");
            let bytes: Vec<u8> = (0..len).map(|at| (at / 7) as u8).collect();
            std::fs::write(&path, &bytes).unwrap();
            let mut found = Vec::new();
            match DirectReader::open(&path, 2 * BLOCK_BYTES) {
                Ok(mut reader) => reader.read_to_end(&mut found).unwrap(),
                // The file system of the tests' directory does not support it.
                Err(error) => return assert_eq!(error.kind(), io::ErrorKind::InvalidInput, "{error}"),
            };
            assert_eq!(found, bytes);
        }
    }
}
