//! Reads a file of any size with constant memory.

use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rustix::fs::SeekFrom;

use crate::error::StorageError;

/// The size of a window.
pub(crate) const WINDOW_BYTES: usize = 256 << 10;
/// The first read of a file has this size, because a listing needs only its header. Each further read is eight times as
/// large, up to the size of a window.
const FIRST_READ_BYTES: usize = 64;
/// A search looks at so many positions at a time.
const SEARCH_BYTES: usize = 32 << 10;

/// Random access to a file, with one window of it in memory.
pub struct Window {
    path: PathBuf,
    file: File,
    bytes: u64,
    start: u64,
    buffer: Vec<u8>,
    /// The least size of the next read.
    read_bytes: usize,
    /// Result of [`Window::data_end`], once it was called.
    data_end: Option<u64>,
}

impl Window {
    /// Errors: `Io`, and `Unsupported` for anything but a regular file.
    pub fn open(path: &Path) -> Result<Window, StorageError> {
        let file = File::open(path).map_err(StorageError::io("open", path))?;
        let metadata = file.metadata().map_err(StorageError::io("look at", path))?;
        if !metadata.is_file() {
            let what = if metadata.is_dir() { "it is a directory" } else { "it is not a regular file" };
            return Err(StorageError::unsupported(path, what, "Name a file"));
        }
        Ok(Window {
            path: path.to_owned(),
            file,
            bytes: metadata.len(),
            start: 0,
            buffer: Vec::new(),
            read_bytes: FIRST_READ_BYTES,
            data_end: None,
        })
    }

    /// The size when the file was opened or last refreshed.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Reads the size again and drops the window, for a file that is being written.
    pub(crate) fn refresh(&mut self) -> Result<(), StorageError> {
        let metadata = self.file.metadata().map_err(StorageError::io("look at", &self.path))?;
        self.bytes = metadata.len();
        self.buffer.clear();
        Ok(())
    }

    /// `len` bytes from `position`, or fewer at the end of the file. `len` is at most `WINDOW_BYTES`.
    pub(crate) fn at(&mut self, position: u64, len: usize) -> Result<&[u8], StorageError> {
        assert!(len <= WINDOW_BYTES, "a request fits into the window");
        let end = position.saturating_add(len as u64).min(self.bytes);
        if position >= end {
            return Ok(&[]);
        }
        if position < self.start || end > self.start + self.buffer.len() as u64 {
            self.fill(position, len).map_err(StorageError::io("read", &self.path))?;
        }
        let from = (position - self.start) as usize;
        let until = ((end - self.start) as usize).min(self.buffer.len());
        // Empty if the file has become shorter.
        Ok(self.buffer.get(from..until).unwrap_or_default())
    }

    /// One byte, without moving the window. `None` after the end of the file.
    pub(crate) fn byte(&self, position: u64) -> Result<Option<u8>, StorageError> {
        let in_window = position.checked_sub(self.start).and_then(|at| self.buffer.get(at as usize));
        if let Some(byte) = in_window {
            return Ok(Some(*byte));
        }
        let mut byte = [0];
        let read = self.file.read_at(&mut byte, position).map_err(StorageError::io("read", &self.path))?;
        Ok((read == 1).then_some(byte[0]))
    }

    /// Passes `len` bytes from `position` to `take`, a window at a time. False if the file ends before.
    pub(crate) fn each(&mut self, position: u64, len: u64, mut take: impl FnMut(&[u8])) -> Result<bool, StorageError> {
        let mut done = 0;
        while done < len {
            let now = (len - done).min(WINDOW_BYTES as u64) as usize;
            let bytes = self.at(position + done, now)?;
            take(bytes);
            if bytes.len() < now {
                return Ok(false);
            }
            done += now as u64;
        }
        Ok(true)
    }

    /// A copy of `len` bytes from `position`. Check them with [`Window::each`] first, because this reserves memory for
    /// all of them.
    pub(crate) fn copy(&mut self, position: u64, len: u64) -> Result<Bytes, StorageError> {
        let mut copy = Vec::with_capacity(len as usize);
        self.each(position, len, |bytes| copy.extend_from_slice(bytes))?;
        Ok(copy.into())
    }

    /// The first multiple of `align` from `from` on at which `is_header` accepts `len` bytes. No header has only zeros.
    pub(crate) fn find(
        &mut self,
        mut from: u64,
        (align, len): (usize, usize),
        is_header: impl Fn(&[u8], u64) -> bool,
    ) -> Result<Option<u64>, StorageError> {
        while from < self.bytes {
            // A header may begin with zeros, which are in a hole.
            from = from.max(self.next_data(from).saturating_sub(len as u64)).next_multiple_of(align as u64);
            let bytes = self.at(from, SEARCH_BYTES + len - 1)?;
            let mut places = bytes.windows(len).step_by(align).zip((from..).step_by(align));
            if last_nonzero(bytes).is_some()
                && let Some((_, at)) = places.find(|(head, at)| is_header(head, *at))
            {
                return Ok(Some(at));
            }
            from += SEARCH_BYTES as u64;
        }
        Ok(None)
    }

    /// The first position from `position` on that is not in a hole of the file, if the file system reports holes.
    fn next_data(&self, position: u64) -> u64 {
        match rustix::fs::seek(&self.file, SeekFrom::Data(position)) {
            Ok(data) => data,
            Err(rustix::io::Errno::NXIO) => self.bytes,
            Err(_) => position,
        }
    }

    /// The offset from which only zeros followed at the first call.
    pub fn data_end(&mut self) -> Result<u64, StorageError> {
        let mut end = self.bytes;
        while self.data_end.is_none() && end > 0 {
            let start = (end - 1) / WINDOW_BYTES as u64 * WINDOW_BYTES as u64;
            if self.next_data(start) < end {
                let last = last_nonzero(self.at(start, (end - start) as usize)?);
                self.data_end = last.map(|last| start + last as u64 + 1);
            }
            end = start;
        }
        Ok(*self.data_end.get_or_insert(0))
    }

    /// Asks the kernel to drop its cached pages of the file, which is written with direct I/O. Only a hint.
    pub(crate) fn evict_from_page_cache(&self) {
        let _ = rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::DontNeed);
    }

    fn fill(&mut self, position: u64, len: usize) -> io::Result<()> {
        let bytes = self.read_bytes.max(len);
        self.read_bytes = WINDOW_BYTES.min(8 * self.read_bytes);
        self.buffer.clear();
        self.buffer.reserve(bytes);
        self.start = self.file.seek(io::SeekFrom::Start(position))?;
        (&self.file).take(bytes as u64).read_to_end(&mut self.buffer).map(drop)
    }
}

fn last_nonzero(bytes: &[u8]) -> Option<usize> {
    const ZEROS: [u8; 4096] = [0; 4096];
    let pages = bytes.rchunks(ZEROS.len()).take_while(|page| **page == ZEROS[..page.len()]).count();
    let left = bytes.len().saturating_sub(pages * ZEROS.len());
    bytes[..left].iter().rposition(|byte| *byte != 0)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use ringkeeper_testkit::TempDir;

    use super::*;

    #[test]
    fn a_window_shows_the_bytes_of_the_file() {
        let dir = TempDir::named("window");
        let path = dir.path().join("file");
        let bytes: Vec<u8> = (0..3 * WINDOW_BYTES + 5).map(|i| (i / 7) as u8 | 1).collect();
        fs::write(&path, &bytes).unwrap();
        let mut window = Window::open(&path).unwrap();
        for position in [0, 5, WINDOW_BYTES - 1, 2 * WINDOW_BYTES, 3, 3 * WINDOW_BYTES, 3 * WINDOW_BYTES + 5] {
            for len in [0, 1, 4096, WINDOW_BYTES] {
                let expected = &bytes[position..(position + len).min(bytes.len())];
                assert_eq!(window.at(position as u64, len).unwrap(), expected);
            }
        }
        assert_eq!(window.at(u64::MAX, 4).unwrap(), [0u8; 0]);
        assert_eq!(window.copy(3, 2 * WINDOW_BYTES as u64).unwrap(), bytes[3..2 * WINDOW_BYTES + 3]);
        assert!(!window.each(0, 1 << 40, |_| {}).unwrap());
        assert!(Window::open(dir.path()).is_err());
    }

    #[test]
    fn the_end_of_the_data_is_found_across_holes() {
        let dir = TempDir::named("window-holes");
        let path = dir.path().join("file");
        for (data, size) in [(0, 0), (0, 10 << 30), (1, 1), (5, 10 << 30), (WINDOW_BYTES + 1, 3 * WINDOW_BYTES)] {
            fs::write(&path, vec![1; data]).unwrap();
            File::options().write(true).open(&path).unwrap().set_len(size as u64).unwrap();
            assert_eq!(Window::open(&path).unwrap().data_end().unwrap(), data as u64);
        }
    }
}
