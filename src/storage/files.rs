//! The file operations whose order matters after a crash: create, flush, rename, remove, and flush the directory.
//!
//! Each function only calls the standard library. With the feature `sim`, a thread can also `observe` its own steps,
//! and make all fail from some step on. So the simulator can crash between any two steps, and knows what a
//! power loss may undo. Flushes of the log are not here, because they use io_uring (`shard::disk`).

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::Path;

use ringkeeper_core::planted::{self, Bug};

/// A change to a file. Each variant says whether it is durable at once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step<'a> {
    /// Opens a file for writing, and creates it if it does not exist. The name is not durable.
    Open(&'a Path),
    /// Renames a file, and replaces any file with the new name. Not durable.
    Rename(&'a Path, &'a Path),
    /// Removes a file. Not durable.
    Remove(&'a Path),
    /// Makes the content of a file durable.
    Sync(&'a Path),
    /// Makes the names in a directory durable.
    SyncDir(&'a Path),
}

/// Opens a file for writing.
pub fn open(path: &Path, options: &OpenOptions) -> io::Result<File> {
    observer::tell(Step::Open(path))?;
    options.open(path)
}

/// Creates an empty file. Its name is not durable.
pub fn create_empty(path: &Path) -> io::Result<()> {
    let file = open(path, OpenOptions::new().write(true).create(true).truncate(true))?;
    sync(&file, path)
}

/// Makes the content of a file durable. `path` is its name.
pub fn sync(file: &File, path: &Path) -> io::Result<()> {
    if planted::is(Bug::FileNotFlushed) {
        return Ok(());
    }
    file.sync_all()?;
    observer::tell(Step::Sync(path))
}

/// Like [`sync`], without the times of the file: so a file that was overwritten in place takes one write to the device.
pub fn sync_data(file: &File, path: &Path) -> io::Result<()> {
    if planted::is(Bug::FileNotFlushed) {
        return Ok(());
    }
    file.sync_data()?;
    observer::tell(Step::Sync(path))
}

/// Flushes a file that another process may have written without a flush, and removes it from the page cache, so that
/// the next read comes from the device. After a failed flush, the page cache may show data that is not on the disk.
pub fn settle(path: &Path) -> io::Result<()> {
    let file = File::open(path)?;
    sync(&file, path)?;
    let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
    Ok(())
}

pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    observer::tell(Step::Rename(from, to))?;
    fs::rename(from, to)
}

pub fn remove(path: &Path) -> io::Result<()> {
    observer::tell(Step::Remove(path))?;
    fs::remove_file(path)
}

/// Makes the names in a directory durable.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    if planted::is(Bug::DirectoryNotFlushed) {
        return Ok(());
    }
    File::open(dir)?.sync_all()?;
    observer::tell(Step::SyncDir(dir))
}

#[cfg(any(test, feature = "sim"))]
mod observer {
    use std::cell::RefCell;
    use std::io;

    use super::Step;

    type Observer = Box<dyn FnMut(Step<'_>) -> io::Result<()>>;

    thread_local! {
        static OBSERVER: RefCell<Option<Observer>> = const { RefCell::new(None) };
    }

    /// Calls `observer` for each step of this thread during `work`. If it returns an error, the step fails with that.
    pub fn observe<T>(observer: Observer, work: impl FnOnce() -> T) -> T {
        OBSERVER.set(Some(observer));
        let done = work();
        OBSERVER.set(None);
        done
    }

    pub(super) fn tell(step: Step<'_>) -> io::Result<()> {
        OBSERVER.with_borrow_mut(|observer| observer.as_mut().map_or(Ok(()), |observer| observer(step)))
    }
}

#[cfg(not(any(test, feature = "sim")))]
mod observer {
    use std::io;

    use super::Step;

    #[inline(always)]
    pub(super) fn tell(_: Step<'_>) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(any(test, feature = "sim"))]
pub use observer::observe;
