//! Maps files for reading and writing. No other code uses mapped files.
//!
//! A page that the kernel cannot read or allocate raises SIGBUS, and so does one after the end of a truncated file. The
//! first mapping installs a handler. It makes a [`MappedWriter`] return an error, and ends the process with a message
//! for any other mapping.
//!
//! Do not use `MADV_POPULATE_*` on files. Linux before 5.14 lacks it, and 6.1 hangs in it at an unreadable page.

#![allow(unsafe_code)]

mod sigbus;

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::ops::Deref;
use std::path::Path;

use memmap2::{Advice, MmapOptions};

use self::sigbus::GuardedMap;
use crate::fs::readahead;

/// A [`MappedWriter`] requests pages this far ahead, because a write to a page that is not cached reads it first.
const AHEAD_BYTES: u64 = 2 << 20;
/// It requests so many bytes at a time.
const AHEAD_STEP_BYTES: u64 = 256 << 10;
/// A [`MappedFile`] reads its pages into the cache in steps of this size.
const READ_BYTES: usize = 128 << 10;

/// The beginning of a file that does not change, or all of it, mapped for reading.
pub struct MappedFile(memmap2::Mmap);

/// Overwrites a preallocated file, from its beginning to its end.
pub struct MappedWriter {
    file: File,
    map: GuardedMap,
    /// The pages up to this offset were requested from the disk.
    requested: u64,
}

impl MappedFile {
    /// Maps the file, or its first `most` bytes. It must not be shortened while it is mapped. Reads all pages at once,
    /// so that a page that the device cannot read gives an error here, instead of ending the process later.
    pub fn open(path: &Path, most: u64) -> io::Result<MappedFile> {
        sigbus::install_handler();
        let file = File::open(path)?;
        let len = file.metadata()?.len().min(most);
        // SAFETY: a mapping is unsound if the file changes. The data directory is locked for this process. Segments are
        // mapped during recovery, before the first write, or once they are full. Only a start shortens them, after
        // its recovery.
        let map = unsafe { MmapOptions::new().len(len as usize).map(&file)? };
        io::copy(&mut BufReader::with_capacity(READ_BYTES, file.take(len)), &mut io::sink())?;
        Ok(MappedFile(map))
    }
}

impl Deref for MappedFile {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl MappedWriter {
    /// Maps a file that is open for reading and writing.
    ///
    /// The kernel writes a dirty folio as a whole, and its readahead makes folios of up to 2 MiB. So this drops the
    /// cached pages and disables readahead. Pages that are requested explicitly get the smallest folios.
    pub fn new(file: File) -> io::Result<MappedWriter> {
        let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
        let map = MmapOptions::new().map_raw(&file)?;
        map.advise(Advice::Random)?;
        Ok(MappedWriter { file, map: GuardedMap::new(map), requested: 0 })
    }

    /// Copies bytes to this offset. With `sync`, waits until they are durable (`msync`).
    ///
    /// Errors: they are not within the file, or cannot be written. The content of the file is then unknown.
    pub fn write(&mut self, at: u64, bytes: &[u8], sync: bool) -> io::Result<()> {
        let offset = usize::try_from(at).unwrap_or(usize::MAX);
        let len = bytes.len();
        if offset.checked_add(len).is_none_or(|end| end > self.map.raw().len()) {
            let why = format!("the file ends before the {len} bytes at byte {at}");
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, why));
        }
        let ahead = (at + len as u64 + AHEAD_BYTES).next_multiple_of(AHEAD_STEP_BYTES).min(self.map.raw().len() as u64);
        readahead::prefetch(&self.file, self.requested.max(at), ahead);
        self.requested = self.requested.max(ahead);
        // SAFETY: the range is within the mapping, which is writable, and `bytes` is other memory.
        self.map.access(|map| unsafe { map.add(offset).copy_from_nonoverlapping(bytes.as_ptr(), len) })?;
        if sync { self.map.raw().flush_range(offset, len) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use ringkeeper_testkit::TempDir;

    use super::*;

    /// A multiple of any page size.
    const PIECE: usize = 64 << 10;

    fn file_of(path: &Path, bytes: &[u8]) -> File {
        fs::write(path, bytes).unwrap();
        File::options().read(true).write(true).open(path).unwrap()
    }

    #[test]
    fn written_bytes_are_read_back() {
        let dir = TempDir::named("mmap-copies");
        let path = dir.path().join("file");
        let bytes: Vec<u8> = (0..2 * PIECE + 5).map(|at| (at / 7) as u8).collect();
        let file = file_of(&path, &vec![0; bytes.len()]);
        let mut writer = MappedWriter::new(file).unwrap();
        for (from, to) in [(0, 10), (10, PIECE + 1), (PIECE + 1, bytes.len()), (0, 10)] {
            writer.write(from as u64, &bytes[from..to], from > 0).unwrap();
        }
        assert!(fs::read(&path).unwrap() == bytes);
        for at in [bytes.len() as u64 - 1, u64::MAX] {
            assert_eq!(writer.write(at, &[0; 2], true).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        }
    }

    #[test]
    fn a_failed_page_is_an_error_and_so_is_every_later_access() {
        let dir = TempDir::named("mmap-failed");
        let file = file_of(&dir.path().join("file"), &[1; 4 * PIECE]);
        let writer = || MappedWriter::new(file.try_clone().unwrap()).unwrap();
        let mut failing = writer();
        let mut other = writer();
        file.set_len(2 * PIECE as u64).unwrap();
        for at in [PIECE as u64, 0] {
            assert!(failing.write(at, &[2; 2 * PIECE], true).is_err());
        }
        other.write(0, &[3; PIECE], true).expect("another mapping is not affected");
    }

    #[test]
    fn a_failed_page_of_a_mapped_file_ends_the_process_with_a_message() {
        const FILE: &str = "RINGKEEPER_TEST_MAPPED_FILE";
        if let Some(path) = std::env::var_os(FILE) {
            let file = file_of(path.as_ref(), &[1; PIECE]);
            let map = MappedFile::open(path.as_ref(), u64::MAX).unwrap();
            file.set_len(0).unwrap();
            panic!("{} was read", map[0]);
        }
        let dir = TempDir::named("mmap-exit");
        let test = std::thread::current().name().unwrap().to_owned();
        let mut again = Command::new(std::env::current_exe().unwrap());
        let output = again.args(["--exact", &test]).env(FILE, dir.path().join("file")).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(1) && stderr.contains("a mapped file cannot be read"), "{output:?}");
    }
}
