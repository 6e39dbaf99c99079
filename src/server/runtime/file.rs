//! Files that are read and written through io_uring.

#![allow(unsafe_code)]

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd};

pub use glommio::allocate_dma_buffer;
pub use glommio::io::{DmaBuffer, DmaFile, OpenOptions};

thread_local! {
    /// The number of this thread's calls of [`write_at`] that have not ended.
    static WRITES_IN_FLIGHT: Cell<usize> = const { Cell::new(0) };
}

/// Writes the buffer at this position, followed by `fdatasync` if `syncs`. Returns the number of written bytes.
pub async fn write_at(file: &DmaFile, buffer: DmaBuffer, at: u64, syncs: bool) -> io::Result<usize> {
    struct InFlight;
    impl Drop for InFlight {
        fn drop(&mut self) {
            WRITES_IN_FLIGHT.set(WRITES_IN_FLIGHT.get() - 1);
        }
    }
    WRITES_IN_FLIGHT.set(WRITES_IN_FLIGHT.get() + 1);
    let _in_flight = InFlight;
    // glommio's text has the path by which the file was opened, which may be one in /proc.
    let plain =
        |error: glommio::GlommioError<()>| error.raw_os_error().map_or(error.into(), io::Error::from_raw_os_error);
    let written = file.write_at(buffer, at).await.map_err(plain)?;
    if syncs {
        file.fdatasync().await.map_err(plain)?;
    }
    Ok(written)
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

/// How far a write can overwrite the file from `start` on without a change of metadata: up to the first hole, unwritten
/// extent or shared extent. It is `start` if the file system does not report them. Blocks.
pub fn overwritable_until(file: &File, start: u64) -> u64 {
    /// `struct fiemap` with one `struct fiemap_extent`, from `linux/fiemap.h`.
    #[derive(Default)]
    #[repr(C)]
    struct Fiemap {
        start: u64,
        length: u64,
        flags: u32,
        mapped_extents: u32,
        extent_count: u32,
        reserved: u32,
        extent_logical: u64,
        extent_physical: u64,
        extent_length: u64,
        extent_reserved64: [u64; 2],
        extent_flags: u32,
        extent_reserved: [u32; 3],
    }
    const FS_IOC_FIEMAP: libc::Ioctl = libc::_IOWR::<[u64; 4]>(b'f' as u32, 11);
    /// `FIEMAP_EXTENT_LAST` and `FIEMAP_EXTENT_MERGED`.
    const HARMLESS_FLAGS: u32 = 0x1 | 0x1000;

    let mut end = start;
    loop {
        let mut map = Fiemap { start: end, length: u64::MAX - end, extent_count: 1, ..Fiemap::default() };
        // SAFETY: the kernel writes the header and at most `extent_count` extents, for which `map` has room.
        let is_mapped = unsafe { libc::ioctl(file.as_raw_fd(), FS_IOC_FIEMAP, &raw mut map) } == 0;
        let extent = map.extent_logical..map.extent_logical + map.extent_length;
        if !is_mapped || !extent.contains(&end) || map.extent_flags & !HARMLESS_FLAGS != 0 {
            return end;
        }
        end = extent.end;
    }
}
