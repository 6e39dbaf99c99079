//! An open segment, with one of the engines that make its bytes durable.
//!
//! All engines write whole blocks over blocks that were allocated earlier, so a flush never changes the file's size.
//! `docs/internals/decisions/0003-flush-engine.md` compares them, and `benches/engines` measures them.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::Arc;

use ringkeeper_core::log::records::{Allocate, Blocks, Memory, heap_memory};
use ringkeeper_storage::fs::mmap::MappedWriter;
use rustix::fs::{FlockOperation, flock};
use tracing::Dispatch;
use tracing::instrument::WithSubscriber as _;

use crate::config::FlushEngine;
use crate::runtime;
use crate::runtime::file::{self, DmaBuffer, DmaFile, OpenOptions, allocate_dma_buffer};
#[cfg(any(test, feature = "sim"))]
use crate::runtime::simulated::{self, LogFile};

/// An open segment with its engine.
pub enum SegmentFile {
    Direct(DmaFile, Option<Box<ExplicitSync>>),
    Thread(Opened<File>),
    Mmap(Opened<MappedWriter>),
    #[cfg(any(test, feature = "sim"))]
    Simulated(LogFile),
}

/// For the part of a segment in which a direct flush changes the file's metadata, and so needs `fdatasync`.
pub struct ExplicitSync {
    /// Where that part begins.
    from: u64,
    /// Where it ends.
    until: Cell<u64>,
    /// It lacks `O_DSYNC`, with which each flush would sync twice.
    file: DmaFile,
}

/// A file that helper threads write. It is opened once for each flush at a time.
///
/// If the kernel cannot write cached pages, it reports that once for each time that the file was opened. With a shared
/// `File`, the first flush to end would get the error of another one, which would then seem to have succeeded.
///
/// All are opened in advance: a flush that finds too many open files would count as failed, and end the server.
pub struct Opened<F> {
    /// Those that no flush uses.
    free: RefCell<Vec<F>>,
}

impl<F: Send + 'static> Opened<F> {
    /// Opens the file with these flags, and passes each handle to `wrap`.
    async fn new(
        path: &Path,
        flags: i32,
        flushes_max: usize,
        wrap: fn(File) -> io::Result<F>,
    ) -> io::Result<Opened<F>> {
        let path = path.to_owned();
        let open = move |_| {
            let file = File::options().read(true).write(true).custom_flags(flags).open(&path)?;
            lock(&file);
            wrap(file)
        };
        let files = runtime::blocking(move || (0..flushes_max).map(open).collect::<io::Result<_>>()).await?;
        Ok(Opened { free: RefCell::new(files) })
    }

    /// Calls `write` on a helper thread, with a handle that no other flush uses. Returns the number of written bytes.
    async fn flush(
        &self,
        blocks: Blocks,
        write: impl FnOnce(&mut F, &[u8]) -> io::Result<()> + Send + 'static,
    ) -> io::Result<usize> {
        let mut file = self.free.borrow_mut().pop().expect("no more flushes run than were announced");
        let bytes = blocks.bytes;
        let buffer = unpack::<Vec<u8>>(blocks, |_, _| {});
        let (file, buffer) =
            runtime::blocking(move || write(&mut file, &buffer[..bytes]).map(|()| (file, buffer))).await?;
        self.free.borrow_mut().push(file);
        keep_buffer(buffer);
        Ok(bytes)
    }
}

/// Most buffers that are kept for further batches, and the greatest size of one. Others are freed.
const SPARE_BUFFERS_MAX: usize = 4;
const SPARE_BUFFER_BYTES_MAX: usize = 2 << 20;

thread_local! {
    /// Buffers that helper threads have written. A new one must first be filled with zeros.
    static SPARE_BUFFERS: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

fn keep_buffer(buffer: Vec<u8>) {
    SPARE_BUFFERS.with_borrow_mut(|spare| {
        if spare.len() < SPARE_BUFFERS_MAX && buffer.len() <= SPARE_BUFFER_BYTES_MAX {
            spare.push(buffer);
        }
    });
}

fn spare_or_new_buffer(bytes: usize) -> Box<dyn Memory> {
    match SPARE_BUFFERS.with_borrow_mut(Vec::pop) {
        Some(spare) if spare.len() >= bytes => Box::new(spare),
        _ => heap_memory(bytes),
    }
}

impl SegmentFile {
    /// Opens a prepared segment for at most `flushes_max` flushes at a time. `force_sync` as for
    /// [`SegmentFile::write_durably`].
    pub async fn open(
        path: &Path,
        engine: FlushEngine,
        force_sync: bool,
        flushes_max: usize,
    ) -> io::Result<SegmentFile> {
        #[cfg(any(test, feature = "sim"))]
        if simulated::is_running() {
            return LogFile::open(path).map(SegmentFile::Simulated);
        }
        match engine {
            FlushEngine::Direct => {
                let file = open_direct(path, if force_sync { libc::O_DSYNC } else { 0 }).await?;
                let owned = path.to_owned();
                let from = runtime::blocking(move || untrusted_from(&File::open(owned)?, 0)).await?;
                let until = Cell::new(u64::MAX);
                let explicit = match from {
                    Some(from) if force_sync => {
                        Some(Box::new(ExplicitSync { from, until, file: open_direct(path, 0).await? }))
                    }
                    _ => None,
                };
                Ok(SegmentFile::Direct(file, explicit))
            }
            FlushEngine::Thread => {
                // With O_DSYNC, a write is durable when it ends, without `fdatasync`.
                let flags = if force_sync { libc::O_DSYNC } else { 0 };
                Opened::new(path, flags, flushes_max, Ok).await.map(SegmentFile::Thread)
            }
            FlushEngine::Mmap => Opened::new(path, 0, flushes_max, MappedWriter::new).await.map(SegmentFile::Mmap),
        }
    }

    /// Where blocks for this file get their memory.
    pub fn allocator(&self) -> Allocate {
        match self {
            // Aligned, and registered with the ring if possible.
            SegmentFile::Direct(..) => |bytes| Box::new(allocate_dma_buffer(bytes)),
            _ => spare_or_new_buffer,
        }
    }

    /// Writes blocks at `at`, a multiple of the block size, and waits until they are durable; without `force_sync`,
    /// until the kernel or the device has cached them. Returns the number of written bytes.
    ///
    /// Panics if the blocks are not from [`SegmentFile::allocator`], or if more flushes run than [`SegmentFile::open`]
    /// allows.
    pub async fn write_durably(&self, blocks: Blocks, at: u64, force_sync: bool) -> io::Result<usize> {
        match self {
            SegmentFile::Direct(file, explicit) => {
                let explicit = explicit.as_ref().filter(|it| at + blocks.bytes as u64 > it.from && at < it.until.get());
                let (file, syncs) = explicit.map_or((file, false), |explicit| (&explicit.file, true));
                file::write_at(file, unpack(blocks, DmaBuffer::trim_to_size), at, syncs).await
            }
            SegmentFile::Thread(opened) => opened.flush(blocks, move |file, bytes| file.write_all_at(bytes, at)).await,
            SegmentFile::Mmap(opened) => opened.flush(blocks, move |map, bytes| map.write(at, bytes, force_sync)).await,
            #[cfg(any(test, feature = "sim"))]
            SegmentFile::Simulated(file) => file.write_durably(unpack(blocks, Vec::<u8>::truncate), at).await,
        }
    }

    /// Ends explicit syncs from `at` on, if the extents of `file` allow that now. It must be this segment.
    pub async fn check_extents(&self, file: &Arc<File>, at: u64) -> io::Result<()> {
        let SegmentFile::Direct(_, Some(explicit)) = self else { return Ok(()) };
        let file = Arc::clone(file);
        if runtime::blocking(move || untrusted_from(&file, at)).await?.is_none() {
            explicit.until.set(at);
        }
        Ok(())
    }

    /// Whether its writes go to a file system, and not to the simulator.
    pub fn is_real(&self) -> bool {
        matches!(self, SegmentFile::Direct(..) | SegmentFile::Thread(_) | SegmentFile::Mmap(_))
    }

    /// Closes the file without blocking the shard.
    pub async fn close(self) {
        match self {
            SegmentFile::Direct(file, explicit) => {
                for file in [file].into_iter().chain(explicit.map(|explicit| explicit.file)) {
                    drop(file.close().await);
                }
            }
            SegmentFile::Thread(opened) => drop(opened),
            // Unmapping visits each page.
            SegmentFile::Mmap(opened) => runtime::blocking(move || drop(opened)).await,
            #[cfg(any(test, feature = "sim"))]
            SegmentFile::Simulated(file) => drop(file),
        }
    }
}

async fn open_direct(path: &Path, flags: i32) -> io::Result<DmaFile> {
    let mut options = OpenOptions::new();
    // Write-only, so that glommio's probe for polled I/O fails. Linux 6.1 accepts the probe on every device, and the
    // shard would then busy-poll during each flush.
    options.write(true).custom_flags(flags);
    // glommio would log the failed probe as an error.
    let open = async |path: &Path| options.dma_open(path).with_subscriber(Dispatch::none()).await;
    // glommio looks up the path twice, and panics if the file was deleted in between. That of a descriptor stays valid.
    let owned = path.to_owned();
    let held = runtime::blocking(move || File::open(owned)).await?;
    let file = match open(format!("/proc/self/fd/{}", held.as_raw_fd()).as_ref()).await {
        Ok(file) => file,
        // A sandbox may lack /proc, and so may io_uring before Linux 5.12.
        Err(_) => open(path).await?,
    };
    lock(file::descriptor(&file));
    Ok(file)
}

/// From where on `O_DSYNC` alone may not make a direct write durable. The kernel must then also sync the extent map,
/// which Linux 6.15 to 6.16.3 omit. Those kernels get no trust at all, because a reflink can make an extent shared
/// after this check. It begins at `start`.
fn untrusted_from(file: &File, start: u64) -> io::Result<Option<u64>> {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let omits_sync = ["6.15.", "6.16."].iter().any(|series| release.starts_with(series));
    let from = if omits_sync { start } else { file::overwritable_until(file, start) };
    Ok((from < file.metadata()?.len()).then_some(from))
}

/// The memory of blocks as its engine knows it, without what lies behind them.
fn unpack<T: Any>(Blocks { memory, bytes }: Blocks, shorten: fn(&mut T, usize)) -> T {
    let memory: Box<dyn Any> = memory;
    let mut buffer = *memory.downcast().expect("blocks go to the engine that gave the memory");
    shorten(&mut buffer, bytes);
    buffer
}

/// Locks an open segment, together with others who write it. The kernel may finish a write after the process has ended.
/// Until then it keeps the file open, and so the lock, for which the next start waits (`segments::wait_for_writes`).
fn lock(file: impl AsFd) {
    if let Err(error) = flock(file, FlockOperation::NonBlockingLockShared) {
        tracing::debug!("Cannot lock a log segment, so the next start cannot wait for its last write: {error}");
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::pin;
    use std::rc::Rc;
    use std::time::Duration;

    use ringkeeper_storage::log::segments;
    use ringkeeper_testkit::TempDir;

    use super::*;
    use crate::shard::disk::engine_choice::{choose_engine, default_engine};

    #[test]
    fn a_start_waits_while_a_segment_is_open_for_writing() {
        let dir = TempDir::named("segment-file-locked");
        let path = segments::path(dir.path(), 1);
        std::fs::write(&path, [0; 2 * 4096]).unwrap();
        let dir = dir.path().to_owned();
        runtime::run(async move {
            let fastest = choose_engine(&path, None).await;
            for engine in [fastest, FlushEngine::Thread, FlushEngine::Mmap] {
                let file = SegmentFile::open(&path, engine, true, 2).await.unwrap();
                let other = SegmentFile::open(&path, engine, true, 2).await.unwrap();
                let dir = dir.clone();
                let start = std::thread::spawn(move || segments::wait_for_writes(&dir).unwrap());
                file.close().await;
                runtime::sleep(Duration::from_millis(100)).await;
                assert!(!start.is_finished(), "{engine:?}: one is still open");
                other.close().await;
                runtime::blocking(move || start.join().unwrap()).await;
            }
        });
    }

    #[test]
    fn a_segment_may_be_deleted_at_each_step_of_its_opening() {
        let dir = TempDir::named("segment-file-deleted");
        let path = segments::path(dir.path(), 1);
        runtime::run(async move {
            for step in 1.. {
                std::fs::write(&path, [0; 2 * 4096]).unwrap();
                let mut opening = pin!(SegmentFile::open(&path, choose_engine(&path, None).await, true, 2));
                let mut polls = 0;
                let opened = poll_fn(|cx| {
                    polls += 1;
                    if polls == step {
                        std::fs::remove_file(&path).unwrap();
                    }
                    opening.as_mut().poll(cx)
                });
                match opened.await {
                    Ok(file) => file.close().await,
                    Err(error) => assert_eq!(error.kind(), io::ErrorKind::NotFound, "step {step}"),
                }
                if polls < step {
                    break;
                }
            }
        });
    }

    #[test]
    fn flushes_at_the_same_time_have_their_own_open_files_in_advance() {
        const FLUSHES: usize = 3;
        let dir = TempDir::named("segment-file-opened");
        let path = dir.path().join("segment");
        for engine in [FlushEngine::Thread, FlushEngine::Mmap] {
            std::fs::write(&path, [0; FLUSHES * 4096]).unwrap();
            let path = path.clone();
            let opened = runtime::run(async move {
                let file = Rc::new(SegmentFile::open(&path, engine, true, FLUSHES).await.unwrap());
                // Opening it again would fail, as with too many open files.
                std::fs::remove_file(&path).unwrap();
                let flush = |at: usize| {
                    let file = Rc::clone(&file);
                    let blocks = Blocks { memory: file.allocator()(4096), bytes: 4096 };
                    runtime::spawn(async move { file.write_durably(blocks, at as u64 * 4096, true).await })
                };
                let flushes: Vec<_> = (0..FLUSHES).map(flush).collect();
                for flush in flushes {
                    assert_eq!(flush.await.expect("it runs to its end").unwrap(), 4096);
                }
                let file = Rc::into_inner(file).expect("the flushes have ended");
                let opened = match &file {
                    SegmentFile::Mmap(opened) => opened.free.borrow().len(),
                    SegmentFile::Thread(opened) => opened.free.borrow().len(),
                    SegmentFile::Direct(..) | SegmentFile::Simulated(_) => unreachable!("it was not asked for"),
                };
                file.close().await;
                opened
            });
            assert_eq!(opened, FLUSHES, "{engine:?}");
        }
    }

    #[test]
    fn holes_and_unwritten_extents_need_an_explicit_sync() {
        const WRITTEN: u64 = 1 << 16;
        let dir = TempDir::named("segment-file-extents");
        let segment = File::create(dir.path().join("segment")).unwrap();
        for at in [0, 2 * WRITTEN] {
            segment.write_all_at(&[1; WRITTEN as usize], at).unwrap();
        }
        let check = |expected| {
            segment.sync_all().unwrap();
            let found = file::overwritable_until(&segment, 0);
            assert!(found == expected || found == 0 && default_engine(dir.path()) != FlushEngine::Direct, "{found}");
        };
        check(WRITTEN);
        // Without support, the hole stays.
        let _ = rustix::fs::fallocate(&segment, rustix::fs::FallocateFlags::empty(), WRITTEN, WRITTEN);
        check(WRITTEN);
        segment.write_all_at(&[1; WRITTEN as usize], WRITTEN).unwrap();
        check(3 * WRITTEN);
    }
}
