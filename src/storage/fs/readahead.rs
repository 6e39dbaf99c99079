//! Readahead: requests parts of files before they are read, so that the device can work on several requests at once.
//!
//! The kernel also reads ahead, but often only 128 KiB, so that a start from a cold disk would wait again and again.
//! Data in the page cache costs nothing here, which is why these reads use it.

use std::fs::File;
use std::io::{self, Read};
use std::num::NonZero;

use rustix::fs::{Advice, fadvise};

/// How far ahead of the reader to request data. A flush on the same volume may wait for all of it: 17 ms at 125 MB/s.
const AHEAD_BYTES: u64 = 2 << 20;
/// The kernel shortens each request to its own read-ahead, so larger requests are useless.
const REQUEST_BYTES: u64 = 128 << 10;

/// Requests a part of a file without waiting for it. Errors appear when it is read.
pub fn prefetch(file: &File, from: u64, to: u64) {
    for at in (from..to).step_by(REQUEST_BYTES as usize) {
        let _ = fadvise(file, at, NonZero::new((to - at).min(REQUEST_BYTES)), Advice::WillNeed);
    }
}

/// Reads a file from its beginning, and requests the next part ahead.
pub struct Reader {
    file: File,
    len: u64,
    at: u64,
    requested: u64,
}

impl Reader {
    /// `file` must be at its beginning.
    pub fn new(file: File) -> io::Result<Reader> {
        let len = file.metadata()?.len();
        let _ = fadvise(&file, 0, None, Advice::Sequential);
        Ok(Reader { file, len, at: 0, requested: 0 })
    }
}

impl Read for Reader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let to = (self.at + AHEAD_BYTES).min(self.len);
        // Requests at least half of the distance at once, except at the end.
        if to - self.requested.min(to) >= AHEAD_BYTES / 2 || (to == self.len && self.requested < to) {
            prefetch(&self.file, self.requested, to);
            self.requested = to;
        }
        let len = self.file.read(into)?;
        self.at += len as u64;
        Ok(len)
    }
}

#[cfg(test)]
mod tests {
    use ringkeeper_testkit::TempDir;

    use super::*;

    #[test]
    fn a_file_is_read_completely_and_requested_once() {
        let dir = TempDir::named("ahead");
        let path = dir.path().join("file");
        for len in [0, 1, AHEAD_BYTES / 2, 2 * AHEAD_BYTES + 5] {
            let bytes: Vec<u8> = (0..len).map(|at| (at / 7) as u8).collect();
            std::fs::write(&path, &bytes).unwrap();
            let mut reader = Reader::new(File::open(&path).unwrap()).unwrap();
            let mut found = Vec::new();
            let mut requested = 0;
            let mut piece = vec![0; 1 << 20];
            loop {
                let before = (reader.at, reader.requested);
                let read = reader.read(&mut piece).unwrap();
                assert!(reader.requested >= before.1 && reader.requested <= (before.0 + AHEAD_BYTES).min(len));
                requested += u64::from(reader.requested > before.1);
                if read == 0 {
                    break;
                }
                found.extend_from_slice(&piece[..read]);
            }
            assert!(found == bytes, "other bytes, of {len}");
            assert_eq!(reader.requested, len);
            assert!(requested <= 2 + len / (AHEAD_BYTES / 2), "{requested} times for {len} bytes");
        }
    }
}
