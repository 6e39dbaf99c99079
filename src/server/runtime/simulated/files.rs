//! The files of simulated hosts. They are real files, in a directory of the test. The test decides how long each
//! operation takes, and which part of it survives a crash.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use super::{blocking, measured, running, sleep, spawn, with, work_time};

/// The disk of a host.
pub trait Disk {
    /// How long the next work takes: a flush of the log, or other work on files.
    fn time(&self, now_us: u64, is_flush: bool) -> Duration;
    /// Does work on files. With `is_cut`, the process ends before the work does.
    fn work(&self, is_cut: bool, work: &mut dyn FnMut());
    /// Writes blocks of the log, and makes them durable. With `is_cut`, the process ends before the write does.
    fn write(&self, log: (&Path, &File), at: u64, blocks: &[u8], is_cut: bool) -> io::Result<()>;
}

/// The disk of the running process, if its host has one.
fn disk() -> Option<Rc<dyn Disk>> {
    with(|state| state.disks.get(&state.host_of(running())).cloned()).flatten()
}

/// Waits as long as the disk needs.
async fn wait_for(disk: &dyn Disk, is_flush: bool) {
    let now_us = with(|state| state.now_us).unwrap_or_default();
    sleep(disk.time(now_us, is_flush)).await;
}

/// Something that happens at its end. If the process ends before, only a part of it happens.
struct PendingIo<F: FnMut(bool)>(Option<F>);

impl<F: FnMut(bool)> PendingIo<F> {
    fn finish(mut self) {
        if let Some(mut finish) = self.0.take() {
            finish(false);
        }
    }
}

impl<F: FnMut(bool)> Drop for PendingIo<F> {
    fn drop(&mut self) {
        // Without a simulation, the test has ended.
        if let Some(mut finish) = self.0.take()
            && with(|_| ()).is_some()
        {
            finish(true);
        }
    }
}

/// Runs work that changes files on a helper thread.
pub async fn file_io<T: 'static>(work: impl FnOnce() -> T + 'static) -> Option<T> {
    let Some(disk) = disk() else { return blocking(work).await };
    let run = async move {
        let mut done = None;
        let mut work = Some(work);
        let at = Rc::clone(&disk);
        let unfinished = PendingIo(Some(|is_cut| {
            at.work(is_cut, &mut || {
                let result = work.take().map(measured);
                if !is_cut {
                    done = result;
                }
            });
        }));
        wait_for(&*disk, false).await;
        unfinished.finish();
        let (done, slept) = done.expect("the disk has done it");
        sleep(slept + work_time()).await;
        done
    };
    spawn(run).await
}

/// An open segment of the log.
pub struct LogFile {
    path: PathBuf,
    file: File,
    disk: Rc<dyn Disk>,
}

impl LogFile {
    pub fn open(path: &Path) -> io::Result<LogFile> {
        let file = File::options().read(true).write(true).open(path)?;
        Ok(LogFile { path: path.to_owned(), file, disk: disk().expect("whoever has a log has a disk") })
    }

    /// Writes blocks, and waits until they are durable. Returns the number of bytes.
    pub async fn write_durably(&self, blocks: Vec<u8>, at: u64) -> io::Result<usize> {
        let bytes = blocks.len();
        let mut written = Ok(());
        let unfinished =
            PendingIo(Some(|is_cut| written = self.disk.write((&self.path, &self.file), at, &blocks, is_cut)));
        wait_for(&*self.disk, true).await;
        unfinished.finish();
        written.map(|()| bytes)
    }
}
