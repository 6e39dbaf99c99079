//! Writes the file `openSegments`. It is beside the snapshots, and a stall of their volume must not stop the log.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future;
use ringkeeper_storage::directory::DataDirs;
use ringkeeper_storage::meta::open_segments;

use crate::runtime;
use crate::shard::mesh::Notify;

/// A segment is used after this time, even if the note is not durable yet.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct SegmentNote {
    dirs: DataDirs,
    /// The newest numbers that are not being written yet.
    next: Cell<Option<Vec<u64>>>,
    is_writing: Cell<bool>,
    written: Notify,
}

impl SegmentNote {
    pub(super) fn new(dirs: DataDirs) -> Rc<SegmentNote> {
        Rc::new(SegmentNote { dirs, next: Cell::default(), is_writing: Cell::default(), written: Notify::default() })
    }

    /// Returns once the note is durable, has failed, or is late. It does not wait behind a late one.
    pub(super) async fn write(self: &Rc<Self>, sequences: Vec<u64>) {
        self.next.set(Some(sequences));
        if self.is_writing.replace(true) {
            return;
        }
        runtime::spawn(Rc::clone(self).write_pending());
        future::or(self.finished(), runtime::sleep(WRITE_TIMEOUT)).await;
        if self.is_writing.get() {
            let dir = self.dirs.snapshots.display();
            tracing::warn!(
                "Writes to {dir} are slow. Meanwhile, a start may not notice if the end of the log is deleted"
            );
        }
    }

    /// Returns once no note is being written.
    pub(super) async fn finished(&self) {
        while self.is_writing.get() {
            self.written.notified().await;
        }
    }

    async fn write_pending(self: Rc<Self>) {
        while let Some(sequences) = self.next.take() {
            let dirs = self.dirs.clone();
            if let Err(error) = runtime::file_io(move || open_segments::record(&dirs, &sequences)).await {
                tracing::warn!("{error}. A start may not notice if the end of the log is deleted");
            }
        }
        self.is_writing.set(false);
        self.written.notify();
    }
}
