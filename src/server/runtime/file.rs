//! Files that are read and written through io_uring.

#![allow(unsafe_code)]

use std::cell::Cell;
use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd};

pub use glommio::allocate_dma_buffer;
pub use glommio::io::{DmaBuffer, DmaFile, OpenOptions};

thread_local! {
    /// The number of this thread's calls of [`write_at`] that have not ended.
    static WRITES_IN_FLIGHT: Cell<usize> = const { Cell::new(0) };
}

/// Writes the buffer at this position. Returns the number of written bytes.
pub async fn write_at(file: &DmaFile, buffer: DmaBuffer, at: u64) -> io::Result<usize> {
    struct InFlight;
    impl Drop for InFlight {
        fn drop(&mut self) {
            WRITES_IN_FLIGHT.set(WRITES_IN_FLIGHT.get() - 1);
        }
    }
    WRITES_IN_FLIGHT.set(WRITES_IN_FLIGHT.get() + 1);
    let _in_flight = InFlight;
    Ok(file.write_at(buffer, at).await?)
}

/// Whether this thread's ring has a write to a disk in flight.
pub fn is_writing() -> bool {
    WRITES_IN_FLIGHT.get() > 0
}

/// The descriptor of a file. glommio itself gives only its number.
pub fn descriptor(file: &DmaFile) -> BorrowedFd<'_> {
    // SAFETY: the file owns the descriptor, and the result borrows the file.
    unsafe { BorrowedFd::borrow_raw(file.as_raw_fd()) }
}
