//! All changes of files and directories, whose order matters after a crash.
//!
//! Each function only calls the standard library. With the feature `sim`, a thread can also `observe` its own steps,
//! and make all fail from some step on. So the simulator can crash between any two steps, and knows what a
//! power loss may undo. Flushes of the log are not here, because they use io_uring (`shard::disk`).

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::path::Path;

use ringkeeper_core::planted::{self, Bug};

/// A change to a file. Each variant says whether it is durable at once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step<'a> {
    /// Opens a file for writing, and creates it if it does not exist. The name is not durable.
    Open(&'a Path),
    /// Renames a file, and replaces any file with the new name. Not durable.
    Rename(&'a Path, &'a Path),
    /// Gives a file a second name. Not durable.
    Link(&'a Path, &'a Path),
    /// Not durable.
    CreateDir(&'a Path),
    /// Removes a file, or an empty directory. Not durable.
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

/// Creates a file with durable content. Its name is not durable.
pub fn write(path: &Path, mut content: impl Read) -> io::Result<()> {
    let mut file = open(path, OpenOptions::new().write(true).create(true).truncate(true))?;
    io::copy(&mut content, &mut file)?;
    sync(&file, path)
}

/// Like [`write()`], atomically.
pub(crate) fn replace(path: &Path, content: impl Read) -> io::Result<()> {
    let temp = path.with_extension("tmp");
    write(&temp, content)?;
    rename(&temp, path)
}

/// Unlike `fs::copy`, this sets no permissions, which SMB shares refuse.
pub fn copy(from: &Path, to: &Path) -> io::Result<()> {
    write(to, File::open(from)?)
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

pub(crate) fn link(from: &Path, to: &Path) -> io::Result<()> {
    observer::tell(Step::Link(from, to))?;
    fs::hard_link(from, to)
}

/// The simulator makes none, so it has no step.
pub(crate) fn symlink(target: &Path, link: &Path) -> io::Result<()> {
    std::os::unix::fs::symlink(target, link)
}

/// Creates a directory, unless it exists.
pub(crate) fn create_dir(dir: &Path) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    observer::tell(Step::CreateDir(dir))?;
    fs::create_dir(dir)
}

/// Removes a file, a symbolic link, or a directory with its content.
pub(crate) fn remove_all(path: &Path) -> io::Result<()> {
    if !path.symlink_metadata()?.is_dir() {
        return remove(path);
    }
    let mut inside = fs::read_dir(path)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    inside.sort();
    inside.iter().try_for_each(|path| remove_all(path))?;
    observer::tell(Step::Remove(path))?;
    fs::remove_dir(path)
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
