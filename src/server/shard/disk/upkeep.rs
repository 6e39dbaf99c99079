//! Carries out the decisions of [`node::upkeep`](ringkeeper_core::node::upkeep): preallocates and recycles segments,
//! and writes snapshots.

mod history;
mod late_zeros;
mod segment_note;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_lite::future;
use ringkeeper_core::log::SpareSegment;
use ringkeeper_core::node::ordering::Engine;
use ringkeeper_core::node::upkeep::{self, RecoveredFiles, SEGMENT_RETRY_MS, SNAPSHOTS_COVERED, Settings};
use ringkeeper_core::tree::snapshot_format::SnapshotSource;
use ringkeeper_core::types::Zxid;
use ringkeeper_core::zab::effect::LearnerLinkId;
use ringkeeper_core::zab::peer::{Event, Stored};
use ringkeeper_storage::directory::DataDirs;
use ringkeeper_storage::error::StorageError;
use ringkeeper_storage::history::replace::StagedSnapshot;
use ringkeeper_storage::history::{mtime, purge};
use ringkeeper_storage::log::{apache_guard, apache_log, segments};
use ringkeeper_storage::meta::identity;
use ringkeeper_storage::meta::snapshot_marker::{self, SnapshotId};
use ringkeeper_storage::snapshot::compression::Compression;
use ringkeeper_storage::snapshot::{self, SnapshotFile};

use self::late_zeros::QuietChecks;
use self::segment_note::SegmentNote;
use super::pacing::{leave_disk_to_flushes, spread_zeros};
use crate::config::Config;
use crate::runtime::{self, Semaphore};
use crate::shard::machine_defaults;
use crate::shard::mesh::Notify;
use crate::shard::ordering::OrderingShard;
use crate::shard::test_hook::DriverEvent;

/// Interval of checks for old files.
const AGE_CHECK_INTERVAL: Duration = Duration::from_secs(3600);

/// Interval of checks for free space and for deleted log files. A crash within this time, and before the next snapshot,
/// loses the transactions in those.
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// After a snapshot has failed on a full disk, the next attempt comes early if the free space has doubled, and has
/// grown by this much.
const FREED_BYTES_MIN: u64 = 1 << 20;

/// Pause after removing a segment, for each MiB of the usual size. Freeing the blocks of a file needs a flush of the
/// file system's journal, which delays flushes of the log: by 280 ms after removing 30 segments of 64 MiB at once, on a
/// disk with `discard`, and by up to 80 ms with pauses.
const REMOVAL_PAUSE_PER_MIB: Duration = Duration::from_millis(12);

/// How long a requested snapshot may wait until its transactions are committed and durable, and the interval of checks.
const DURABLE_TIMEOUT: Duration = Duration::from_secs(10);
const DURABLE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Interval of checks whether a new segment has time for more zeros.
const ZEROS_CHECK_INTERVAL: Duration = Duration::from_millis(2);

const NEVER_CLOSED: &str = "it is never closed";

pub struct Upkeep {
    ordering_shard: Rc<OrderingShard>,
    dirs: DataDirs,
    snapshots_kept: usize,
    purge_interval: Option<Duration>,
    /// Whether snapshots contain the digest of the tree.
    digests: bool,
    compression: Compression,
    /// `snapshot.trust.empty`.
    trust_empty: bool,
    /// Set if the data guard needs the file `openSegments`.
    segment_note: Option<Rc<SegmentNote>>,
    /// The prepared snapshot for the next [`Upkeep::replace`].
    prepared: Cell<Option<StagedSnapshot>>,
    /// Whether the files that the next [`Upkeep::replace`] removes are kept already.
    is_history_kept: Cell<bool>,
    /// Whether kept histories may exceed their limits.
    is_expiry_due: Cell<bool>,
    /// Set once the log gets no more transactions.
    is_stopped: Cell<bool>,
    rules: RefCell<upkeep::Upkeep>,
    has_warned_of_space: Cell<bool>,
    /// Segments whose files somebody has deleted, and which are still in use.
    deleted: RefCell<BTreeSet<u64>>,
    /// Wakes [`Upkeep::remove_surplus`].
    released: Notify,
    removal_pause: Duration,
    /// Cleared to make the helper thread finish the segment that it prepares.
    has_time_for_zeros: Arc<AtomicBool>,
    /// Locked to write, remove or replace snapshots. The three locks are taken in this order.
    snapshot_files: Semaphore,
    /// Locked to create or expire kept histories. That may be slow, so new segments do not wait for it.
    kept_files: Semaphore,
    /// Locked to create, remove or replace segments.
    segment_files: Semaphore,
}

impl Upkeep {
    /// `found` is the result of the start, with [`RecoveredFiles::snapshot_bytes`] not yet set.
    pub fn new(ordering_shard: Rc<OrderingShard>, config: &Config, found: RecoveredFiles) -> Upkeep {
        let settings = Settings {
            segment_bytes: segments::file_bytes(config.log.segment_bytes),
            first_segment_bytes: segments::file_bytes(config.first_segment_bytes()),
            snap_count: config.snapshot.transactions.into(),
            snap_bytes: config.snapshot.log_bytes,
            snapshots_retained: config.snapshot.retain as usize,
            retention_bytes: machine_defaults::log_retention_bytes(config),
            digests: config.digest_enabled,
        };
        let found = RecoveredFiles { snapshot_bytes: newest_bytes(&config.snapshot_dir()), ..found };
        let mut rules = upkeep::Upkeep::new(settings, found, salt());
        rules.set_free_bytes(segments::free_bytes(&config.log_dir()));
        let device = |dir: PathBuf| dir.metadata().map(|metadata| metadata.dev()).ok();
        rules.has_own_disk = device(config.log_dir()) != device(config.snapshot_dir());
        Upkeep {
            ordering_shard,
            dirs: config.data_dirs(),
            snapshots_kept: config.snapshot.retain as usize,
            purge_interval: config.snapshot.purge_interval,
            digests: config.digest_enabled,
            compression: config.snapshot.compression,
            trust_empty: config.snapshot.trust_empty,
            segment_note: config
                .ensemble
                .as_ref()
                .filter(|it| it.data_guard)
                .map(|_| SegmentNote::new(config.data_dirs())),
            prepared: Cell::default(),
            is_history_kept: Cell::new(false),
            is_expiry_due: Cell::new(false),
            is_stopped: Cell::new(false),
            removal_pause: REMOVAL_PAUSE_PER_MIB * (settings.segment_bytes >> 20) as u32,
            rules: RefCell::new(rules),
            has_warned_of_space: Cell::new(false),
            deleted: RefCell::default(),
            released: Notify::default(),
            has_time_for_zeros: Arc::default(),
            snapshot_files: Semaphore::new(1),
            kept_files: Semaphore::new(1),
            segment_files: Semaphore::new(1),
        }
    }

    /// The start has read the state from these files of other programs: take a snapshot at once, which replaces them.
    fn depends_on(&self, borrowed: &[PathBuf]) {
        if borrowed.is_empty() {
            return;
        }
        apache_log::note_needed(borrowed);
        let files: Vec<String> = borrowed.iter().map(|path| path.display().to_string()).collect();
        tracing::warn!(
            "Until this log says \"Snapshot taken\", do not remove {}: this server has no snapshot of its own yet",
            files.join(", ")
        );
        self.want_snapshot();
    }

    /// Takes a snapshot as soon as its transactions are safe.
    pub fn want_snapshot(&self) {
        self.rules.borrow_mut().want_snapshot();
        self.ordering_shard.safe_some.notify();
    }

    /// Opens the prepared segments, and starts the tasks that order writes and keep the files in order. Returns `false`
    /// if the server has failed. `borrowed`: see [`Recovery`](ringkeeper_storage::open::Recovery).
    pub async fn start(self: &Rc<Self>, spares: Vec<SpareSegment>, borrowed: &[PathBuf]) -> bool {
        if let Err(error) = self.guard_against_apache().await {
            tracing::warn!("Apache could start here without the latest writes: {error}. Trying again every second");
        }
        for spare in spares {
            if let Err(error) = self.ordering_shard.add_spare(spare).await {
                self.ordering_shard.fail(format!("cannot open log segment {:x}: {error}", spare.sequence));
                return false;
            }
        }
        self.note_segments(None).await;
        self.tell_stored();
        self.depends_on(borrowed);
        runtime::spawn(Rc::clone(&self.ordering_shard).run());
        runtime::spawn(Rc::clone(&self.ordering_shard).tick());
        runtime::spawn(Rc::clone(self).keep_segments_ready());
        runtime::spawn(Rc::clone(self).remove_surplus());
        runtime::spawn(Rc::clone(self).purge());
        runtime::spawn(Rc::clone(self).take_snapshots());
        runtime::spawn(Rc::clone(self).stay_fresh());
        runtime::spawn(Rc::clone(self).watch_disk());
        true
    }

    /// Keeps segments prepared. Never returns.
    async fn keep_segments_ready(self: Rc<Self>) {
        // Segments that the snapshot of the last stop has made unnecessary.
        self.release_covered().await;
        loop {
            loop {
                // For each segment: writers may use them as fast as they are prepared, and then this loop never ends.
                self.note_filled().await;
                self.make_room_if_low().await;
                match self.prepare_one().await {
                    Ok(is_made) => {
                        if self.set_out_of_segments(false) {
                            tracing::info!("The log has room again: writes continue");
                        }
                        if !is_made {
                            break;
                        }
                    }
                    Err(error) => {
                        if !self.set_out_of_segments(true) {
                            tracing::error!(
                                "Cannot prepare a log segment: {error}. Writes will wait once the current segment is \
                                 full; reads continue. Trying again four times a second"
                            );
                        }
                        // Kept histories are older than the log, so they go first.
                        if !(error.is_full() && self.expire_kept(true).await) {
                            self.make_room(error.is_full()).await;
                        }
                        runtime::sleep(Duration::from_millis(SEGMENT_RETRY_MS)).await;
                    }
                }
            }
            self.ordering_shard.segment_wanted.notified().await;
        }
    }

    /// Returns the previous value.
    fn set_out_of_segments(&self, is_out: bool) -> bool {
        std::mem::replace(&mut self.ordering_shard.ordering().borrow_mut().out_of_segments, is_out)
    }

    /// Takes each snapshot that is due. Never returns.
    async fn take_snapshots(self: Rc<Self>) {
        loop {
            self.ordering_shard.safe_some.notified().await;
            let Some(source) = self.next_snapshot() else { continue };
            let (last, tree_bytes) = (source.tree.zxid(), source.tree.approximate_snapshot_bytes());
            if self.purge_interval.is_some() && self.rules.borrow().is_space_low() {
                self.purge_now().await;
            }
            if let Err(error) = self.snapshot(source).await {
                self.ordering_shard.metrics().snapshot_failed();
                if error.is_full() && self.make_room_for_snapshot().await {
                    tracing::warn!("The snapshot at {last} failed: {error}. Trying again, with old files removed");
                } else {
                    self.pause_after(&error, last, tree_bytes).await;
                }
                self.rules.borrow_mut().retry_snapshot();
                self.ordering_shard.safe_some.notify();
            }
        }
    }

    /// Frees space after the disk has refused a snapshot. Returns whether it has removed files.
    async fn make_room_for_snapshot(&self) -> bool {
        let is_beside_log = !self.rules.borrow().has_own_disk;
        self.expire_kept(true).await
            || self.purge_interval.is_some() && self.purge_now().await
            || is_beside_log && self.make_room(true).await
    }

    /// Reports that the snapshot at `last` has failed, and waits until another attempt is due.
    async fn pause_after(&self, error: &StorageError, last: Zxid, tree_bytes: u64) {
        // Before the report, because space that is freed in reply to it must count.
        let free_bytes = self.free_for_snapshots().await;
        let retry = Duration::from_millis(self.rules.borrow_mut().snapshot_failed());
        tracing::error!("The snapshot at {last} failed: {error}. The log is kept; the next attempt is in {retry:?}");
        match error.is_full() {
            true => self.wait_for_space(retry, free_bytes, tree_bytes).await,
            false => runtime::sleep(retry).await,
        }
    }

    /// Waits until snapshots have much more space than `free_bytes`, or deletes have halved a tree of `tree_bytes`, or
    /// until the timeout.
    async fn wait_for_space(&self, timeout: Duration, free_bytes: u64, tree_bytes: u64) {
        let has_shrunk = || {
            let ordering = self.ordering_shard.ordering().borrow();
            ordering.safe_state().is_some_and(|(it, _)| it.tree().approximate_snapshot_bytes() < tree_bytes / 2)
        };
        let (begin, enough) = (runtime::now(), free_bytes.saturating_mul(2).saturating_add(FREED_BYTES_MIN));
        while runtime::now() - begin < timeout && self.free_for_snapshots().await <= enough && !has_shrunk() {
            runtime::sleep(DISK_CHECK_INTERVAL).await;
        }
    }

    async fn free_for_snapshots(&self) -> u64 {
        let dir = self.dirs.snapshots.clone();
        runtime::blocking(move || segments::free_bytes(&dir)).await
    }

    fn next_snapshot(&self) -> Option<SnapshotSource> {
        let ordering = self.ordering_shard.ordering().borrow();
        let serving_changes = self.ordering_shard.serving_changes();
        self.rules.borrow_mut().next_snapshot(ordering.safe_state(), ordering.logged(), serving_changes)
    }

    /// Ensures that there is a snapshot from the last day, for backups that copy only snapshots, and that needed files
    /// do not look old, because clean-up jobs would remove them. Never returns.
    async fn stay_fresh(self: Rc<Self>) {
        loop {
            let alone = self.snapshot_files.acquire_permit(1).await.expect(NEVER_CLOSED);
            self.find_snapshots().await;
            let dirs = self.dirs.clone();
            let newest =
                self.ordering_shard.ordering().borrow().safe_state().map(|(data_tree, _)| data_tree.tree().zxid());
            let is_current = newest.is_some_and(|zxid| self.rules.borrow().is_newest(zxid));
            let look = move || {
                mtime::renew_all(&dirs.snapshots)?;
                mtime::renew_all(&dirs.log)?;
                match mtime::old_snapshot(&dirs.snapshots)? {
                    Some(newest) if is_current => mtime::renew(&newest.path).map(|()| false),
                    old => Ok(old.is_some()),
                }
            };
            match runtime::blocking(look).await {
                Ok(is_stale) => self.rules.borrow_mut().set_stale(is_stale),
                Err(error) => tracing::warn!(
                    "Cannot renew the times of data files, so clean-up jobs of the system may remove files in use: \
                     {error}"
                ),
            }
            drop(alone);
            self.ordering_shard.safe_some.notify();
            // A server without a leader may wait for an operator, who needs those histories.
            self.is_expiry_due.set(self.is_expiry_due.get() || newest.is_some());
            runtime::sleep(AGE_CHECK_INTERVAL).await;
        }
    }

    /// Replaces log files that somebody has deleted, frees space if others have used it up, and writes the zeros that a
    /// burst has left out. Never returns.
    async fn watch_disk(self: Rc<Self>) {
        let mut quiet = QuietChecks::default();
        loop {
            runtime::sleep(DISK_CHECK_INTERVAL).await;
            self.check_kept(self.stored().snapshot_bytes).await;
            // A clean-up job may have removed the file.
            let _ = self.guard_against_apache().await;
            self.look_for_deleted().await;
            self.make_room_if_low().await;
            if quiet.is_burst_over(self.ordering_shard.disk().record_bytes()) {
                self.write_late_zeros().await;
            }
        }
    }

    /// The transactions of deleted log files are still in memory. So takes a snapshot of them, and continues the log in
    /// new files. Also notes the free space.
    async fn look_for_deleted(&self) {
        let alone = self.segment_files.acquire_permit(1).await.expect(NEVER_CLOSED);
        let mut in_use: BTreeMap<u64, Option<Arc<File>>> =
            self.rules.borrow().needed_segments().map(|sequence| (sequence, None)).collect();
        in_use.extend(self.ordering_shard.disk().open_segments().into_iter().map(|(open, file)| (open, Some(file))));
        self.deleted.borrow_mut().retain(|known| in_use.contains_key(known));
        if self.needs_deleted() {
            self.want_snapshot();
        }
        in_use.retain(|sequence, _| !self.deleted.borrow().contains(sequence));
        let dir = self.dirs.log.clone();
        let look = move || (segments::deleted(&dir, &in_use), segments::free_bytes(&dir));
        let (deleted, free_bytes) = runtime::blocking(look).await;
        self.rules.borrow_mut().set_free_bytes(free_bytes);
        if deleted.is_empty() {
            return;
        }
        let names: Vec<String> =
            deleted.iter().map(|sequence| segments::path(&self.dirs.log, *sequence).display().to_string()).collect();
        tracing::error!(
            "Files of the log were deleted while this server uses them: {}. It still has the data, and writes it to a new \
             snapshot and a new log. Do not stop it before this log says \"Snapshot taken\"",
            names.join(", ")
        );
        let unused = self.ordering_shard.ordering().borrow_mut().log.abandon(&deleted);
        for sequence in unused {
            self.ordering_shard.disk().close(sequence).await;
        }
        self.deleted.borrow_mut().extend(deleted);
        drop(alone);
        self.ordering_shard.segment_wanted.notify();
        self.want_snapshot();
    }

    /// Whether transactions in deleted files are in no snapshot yet. Some may have been on their way to the disk when
    /// the last snapshot began.
    fn needs_deleted(&self) -> bool {
        let (deleted, rules) = (self.deleted.borrow(), self.rules.borrow());
        let ordering = self.ordering_shard.ordering().borrow();
        let is_current = ordering.log.current_sequence().is_some_and(|current| deleted.contains(&current));
        let newest = ordering.safe_state().map(|(data_tree, _)| data_tree.tree().zxid());
        rules.needed_segments().any(|segment| deleted.contains(&segment))
            || is_current && newest.is_some_and(|newest| !rules.is_newest(newest))
    }

    /// Removes old snapshots, and old log files of Apache, now and then if the configuration says so.
    async fn purge(self: Rc<Self>) {
        let Some(interval) = self.purge_interval else { return };
        loop {
            self.purge_now().await;
            runtime::sleep(interval).await;
        }
    }

    /// Returns whether it has removed files.
    async fn purge_now(&self) -> bool {
        let _nobody_else = self.snapshot_files.acquire_permit(1).await.expect(NEVER_CLOSED);
        let (dirs, keep) = (self.dirs.clone(), self.snapshots_kept);
        let purged = runtime::at_files(move || purge_once(&dirs, keep)).await;
        purged.inspect_err(|error| tracing::warn!("Could not purge old snapshots: {error}")).unwrap_or(false)
    }

    /// The part of the history that learners can get from files.
    pub fn stored(&self) -> Stored {
        self.rules.borrow().stored()
    }

    /// Tells the ensemble's server which part that is.
    pub fn tell_stored(&self) {
        if self.ordering_shard.is_of_ensemble() {
            self.ordering_shard.happened([Event::Stored(self.stored())]);
        }
    }

    /// Keeps the log after this transaction until [`Upkeep::needs_log_no_more`] for this link.
    pub fn keep_log(&self, link: LearnerLinkId, after: Zxid) {
        self.rules.borrow_mut().keep_log(link, after);
    }

    /// Ends [`Upkeep::keep_log`] for this link.
    pub fn needs_log_no_more(&self, link: LearnerLinkId) {
        self.rules.borrow_mut().needs_log_no_more(link);
    }

    /// Learners get nothing from the log up to this transaction, because it is damaged.
    pub fn distrust_log(&self, through: Zxid) {
        self.rules.borrow_mut().distrust_log(through);
        self.tell_stored();
    }

    /// Writes a snapshot of everything ordered so far, once it is committed and durable, unless there is one already.
    pub async fn snapshot_now(&self) -> Result<SnapshotFile, String> {
        let serving_changes = self.ordering_shard.serving_changes();
        let source = {
            let ordering = self.ordering_shard.ordering().borrow();
            let (data_tree, _) = ordering
                .safe_state()
                .ok_or("the server serves no clients at the moment, or its tree differs from the leader's")?;
            SnapshotSource::of(data_tree, self.digests)
        };
        let zxid = source.tree.zxid();
        let begin = runtime::now();
        let safe = || self.ordering_shard.ordering().borrow().safe_state().map(|(_, safe)| safe);
        while safe().is_none_or(|safe| safe < zxid) {
            if self.ordering_shard.serving_changes() != serving_changes || runtime::now() - begin > DURABLE_TIMEOUT {
                return Err("the last logged transaction is not committed yet".to_owned());
            }
            runtime::sleep(DURABLE_POLL_INTERVAL).await;
        }
        if let Some(found) = self.snapshot_at(zxid).await {
            return Ok(found);
        }
        self.snapshot(source).await.map_err(|error| error.to_string())?;
        self.snapshot_at(zxid).await.ok_or_else(|| "the snapshot was removed right after it was written".to_owned())
    }

    async fn snapshot_at(&self, zxid: Zxid) -> Option<SnapshotFile> {
        let dir = self.dirs.snapshots.clone();
        let is_wanted = move |file: &SnapshotFile| file.zxid == zxid && snapshot::looks_complete(file);
        runtime::blocking(move || snapshot::list_by_name(&dir).ok()?.into_iter().find(is_wanted)).await
    }

    async fn snapshot(&self, source: SnapshotSource) -> Result<(), StorageError> {
        let _nobody_else = self.snapshot_files.acquire_permit(1).await.expect(NEVER_CLOSED);
        let dir = self.dirs.snapshots.clone();
        let metrics = Arc::clone(self.ordering_shard.metrics());
        let compression = self.compression;
        let begin = runtime::now();
        self.ordering_shard.test_hook.tell(DriverEvent::Snapshot(source.tree.zxid()));
        let write = move || {
            let taken = SnapshotId::of(&source.tree);
            snapshot_marker::expect(&dir, taken)?;
            let pace = leave_disk_to_flushes(&metrics, runtime::block_for);
            let written = snapshot::write_as(&dir, source, compression, pace)?;
            snapshot_marker::note(&dir, taken).map(|()| written)
        };
        let written = runtime::in_background(write)
            .await
            .map_err(StorageError::io("write snapshots to", &self.dirs.snapshots))??;
        self.ordering_shard.metrics().snapshot_written(runtime::now() - begin);
        self.rules.borrow_mut().snapshot_written(written.zxid, written.bytes, salt());
        self.tell_stored();
        self.release_covered().await;
        self.is_expiry_due.set(true);
        Ok(())
    }

    /// Releases segments that no covered snapshot needs.
    async fn release_covered(&self) {
        let snapshots = self.list_snapshots().await;
        let _nobody_else = self.segment_files.acquire_permit(1).await.expect(NEVER_CLOSED);
        self.release(&snapshots).await;
    }

    /// See [`snapshot_zxids`]. There are none after an error, so no segment is released.
    async fn list_snapshots(&self) -> Vec<Zxid> {
        let dir = self.dirs.snapshots.clone();
        let found = runtime::blocking(move || snapshot_zxids(&dir)).await;
        // Each attempt to prepare a segment would repeat the warning.
        if let (Err(error), false) = (&found, self.ordering_shard.ordering().borrow().out_of_segments) {
            tracing::warn!("Could not remove unused log segments: {error}");
        }
        found.unwrap_or_default()
    }

    /// The caller must have locked the segments.
    async fn release(&self, snapshots: &[Zxid]) {
        self.note_filled().await;
        let oldest_with_log = self.rules.borrow_mut().release(&self.ordering_shard.ordering().borrow().log, snapshots);
        if let Some(zxid) = oldest_with_log {
            self.ordering_shard.test_hook.tell(DriverEvent::OlderLogReleased(zxid));
        }
        if let Some(zxid) = oldest_with_log.filter(|_| !self.has_warned_of_space.replace(true)) {
            tracing::warn!(
                "Space is low in {}, so the log is kept only from the snapshot at {zxid} on. Until there is more space, \
                 a start cannot fall back to an older snapshot, and a restore cannot reach the moments between those",
                self.dirs.log.display()
            );
        }
        // Before any of them is removed.
        self.tell_stored();
        self.released.notify();
    }

    /// Removes surplus segments, one after the other. Never returns.
    async fn remove_surplus(self: Rc<Self>) {
        loop {
            self.released.notified().await;
            loop {
                let alone = self.segment_files.acquire_permit(1).await.expect(NEVER_CLOSED);
                let Some(oldest) = self.rules.borrow_mut().next_surplus() else { break };
                self.remove_segments(vec![oldest]).await;
                drop(alone);
                runtime::sleep(self.removal_pause).await;
            }
        }
    }

    /// While space is low, removes old segments, or lets a snapshot make them unnecessary.
    async fn make_room_if_low(&self) {
        if self.rules.borrow().can_make_room() {
            self.make_room(false).await;
        }
        if self.rules.borrow().is_space_low() {
            self.ordering_shard.safe_some.notify();
        }
    }

    /// Frees space by removing old segments. Returns whether there were any. `is_full`: the disk has refused a file.
    async fn make_room(&self, is_full: bool) -> bool {
        let snapshots = self.list_snapshots().await;
        let _nobody_else = self.segment_files.acquire_permit(1).await.expect(NEVER_CLOSED);
        // The free space does not show a quota.
        if is_full {
            self.rules.borrow_mut().set_free_bytes(0);
        }
        self.release(&snapshots).await;
        let bytes_min = self.ordering_shard.ordering().borrow().wanted_segment_bytes();
        let gone = self.rules.borrow_mut().make_room(bytes_min);
        let is_any = !gone.is_empty();
        self.remove_segments(gone).await;
        is_any
    }

    async fn remove_segments(&self, sequences: Vec<u64>) {
        let dir = self.dirs.log.clone();
        if !sequences.is_empty()
            && let Err(error) = runtime::at_files(move || segments::remove(&dir, &sequences)).await
        {
            tracing::warn!("Could not remove unused log segments: {error}");
        }
    }

    /// Takes a snapshot of the committed state, unless there is one already. Runs when the log needs the disk no more.
    pub async fn snapshot_at_stop(&self) -> Result<(), StorageError> {
        let _nobody_else = self.snapshot_files.acquire_permit(1).await.expect(NEVER_CLOSED);
        self.find_snapshots().await;
        let source = {
            let ordering = self.ordering_shard.ordering().borrow();
            ordering.safe_state().and_then(|(data_tree, _)| self.rules.borrow().snapshot_at_stop(data_tree))
        };
        let Some(source) = source else { return Ok(()) };
        let dir = self.dirs.snapshots.clone();
        let compression = self.compression;
        let write = move || {
            snapshot_marker::expect(&dir, SnapshotId::of(&source.tree))?;
            snapshot::write_as(&dir, &source, compression, |_| {})?;
            snapshot_marker::note(&dir, SnapshotId::of(&source.tree))
        };
        runtime::at_files(write).await
    }

    async fn guard_against_apache(&self) -> Result<(), StorageError> {
        let _nobody_else = self.segment_files.acquire_permit(1).await.expect(NEVER_CLOSED);
        let (dir, to_look_at) = (self.dirs.log.clone(), self.dirs.log.clone());
        if self.is_stopped.get() || runtime::blocking(move || apache_guard::is_set(&to_look_at)).await {
            return Ok(());
        }
        runtime::at_files(move || apache_guard::set(&dir)).await
    }

    /// At the end of a stop: lets the data guard protect the last commits too.
    pub async fn note_committed(&self) {
        let zxid = match &self.ordering_shard.ordering().borrow().engine {
            Engine::Ensemble(peer) => peer.guarded_zxid(),
            Engine::Standalone(_) => None,
        };
        let (Some(zxid), dir) = (zxid, self.dirs.snapshots.clone()) else { return };
        if let Err(error) = runtime::at_files(move || identity::note_committed(&dir, zxid)).await {
            tracing::warn!("{error}");
        }
    }

    /// At the end of a stop: lets Apache start here, if a snapshot has all transactions.
    pub async fn admit_apache(&self) {
        self.is_stopped.set(true);
        let _nobody_else = self.segment_files.acquire_permit(1).await.expect(NEVER_CLOSED);
        let (dirs, last) = (self.dirs.clone(), self.ordering_shard.ordering().borrow().log.last_zxid());
        if let Err(error) = runtime::at_files(move || apache_guard::remove_if_covered(&dirs, last)).await {
            tracing::warn!("{error}. Before you start Apache here, run `ringkeeper prepare-apache`");
        }
    }

    /// Notes which snapshots are on disk. The caller must have locked them.
    async fn find_snapshots(&self) {
        let dir = self.dirs.snapshots.clone();
        // Whoever needs the directory next reports an error.
        if let Ok(found) = runtime::blocking(move || snapshot_zxids(&dir)).await {
            self.rules.borrow_mut().found_snapshots(&found);
        }
    }

    async fn note_filled(&self) {
        let passed_over = self.ordering_shard.ordering().borrow_mut().take_passed_over();
        for spare in passed_over {
            // An open file keeps its disk space after it is removed.
            self.ordering_shard.disk().close(spare.sequence).await;
            self.rules.borrow_mut().give_back(spare);
        }
        let in_use = self.rules.borrow_mut().note_filled(&mut self.ordering_shard.ordering().borrow_mut().log);
        if let Some(in_use) = in_use {
            self.ordering_shard.disk().close_before(in_use).await;
        }
    }

    /// Records the open segments, and one that is about to be opened.
    async fn note_segments(&self, next: Option<u64>) {
        let Some(note) = &self.segment_note else { return };
        let open = self.ordering_shard.disk().open_segments().into_iter().map(|(sequence, _)| sequence);
        note.write(open.chain(next).collect()).await;
    }

    /// Prepares one segment. Returns false if there are enough.
    async fn prepare_one(&self) -> Result<bool, StorageError> {
        let _nobody_else = self.segment_files.acquire_permit(1).await.expect(NEVER_CLOSED);
        let wanted = {
            let ordering = self.ordering_shard.ordering().borrow();
            self.rules.borrow_mut().next_segment(&ordering.log, ordering.wanted_segment_bytes())
        };
        let Some(segment) = wanted else { return Ok(false) };
        let (dirs, salt) = (self.dirs.clone(), salt());
        let (metrics, has_time) = (Arc::clone(self.ordering_shard.metrics()), Arc::clone(&self.has_time_for_zeros));
        has_time.store(true, Relaxed);
        let has_backlog = Arc::<AtomicBool>::default();
        let control = self.control_zeros(Arc::clone(&has_backlog));
        let make = move || {
            let mut pause =
                spread_zeros(&metrics, || has_backlog.load(Relaxed) && has_time.load(Relaxed), runtime::block_for);
            let made = segments::make(&dirs, segment, salt, &mut || has_time.load(Relaxed).then(&mut pause).is_some());
            (made, segments::free_bytes(&dirs.log))
        };
        let ((made, is_old_there), free_bytes) = future::or(control, runtime::at_files(make)).await;
        self.rules.borrow_mut().set_free_bytes(free_bytes);
        if made.is_err() {
            self.rules.borrow_mut().segment_failed(segment, is_old_there);
        }
        let spare = made?;
        self.note_segments(Some(spare.sequence)).await;
        self.rules.borrow_mut().segment_made(segment);
        self.ordering_shard.add_spare(spare).await.map(|()| true).map_err(|source| {
            // Keep it for the next attempt. Otherwise each attempt would leave a file.
            self.rules.borrow_mut().give_back(spare);
            StorageError::Io { operation: "open", path: segments::path(&self.dirs.log, segment.sequence), source }
        })
    }

    /// Pauses and ends the zeros of the segment that is being prepared, so that no writer waits for them. Never
    /// returns.
    async fn control_zeros<T>(&self, has_backlog: Arc<AtomicBool>) -> T {
        let has_time = || {
            let ordering = self.ordering_shard.ordering().borrow();
            has_backlog.store(ordering.log.waiting_bytes() >= ordering.log.batch_bytes_full(), Relaxed);
            upkeep::has_time_for_zeros(&ordering.log, ordering.waits_for_room())
        };
        while has_time() {
            runtime::sleep(ZEROS_CHECK_INTERVAL).await;
        }
        self.has_time_for_zeros.store(false, Relaxed);
        future::pending().await
    }
}

/// Size of the newest snapshot that looks complete; 0 without one.
fn newest_bytes(snapshot_dir: &Path) -> u64 {
    snapshot::newest(snapshot_dir).ok().flatten().map_or(0, |newest| newest.bytes)
}

/// The snapshots on disk, newest first. Those that a start falls back to must look complete. The older ones are not
/// read, because there may be thousands.
fn snapshot_zxids(snapshot_dir: &Path) -> Result<Vec<Zxid>, StorageError> {
    let mut files = snapshot::list_by_name(snapshot_dir)?.into_iter();
    let newest: Vec<_> = files.by_ref().filter(snapshot::looks_complete).take(SNAPSHOTS_COVERED).collect();
    Ok(newest.into_iter().chain(files).map(|file| file.zxid).collect())
}

/// Removes files that the newest `keep` snapshots make unnecessary. Segments of the native log are reused separately.
/// Returns whether there were any.
fn purge_once(dirs: &DataDirs, keep: usize) -> Result<bool, StorageError> {
    tracing::info!("Purge task started.");
    let found = purge::superfluous(dirs, keep, purge::Purger::Server)?;
    for path in &found.files {
        tracing::info!("Removing file: {}", path.display());
    }
    purge::remove(&found.files)?;
    tracing::info!("Purge task completed.");
    Ok(!found.files.is_empty())
}

/// A random number for the checksums of a file.
pub fn salt() -> u64 {
    u64::from_ne_bytes(runtime::random())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use ringkeeper_core::log::Log;
    use ringkeeper_core::log::format::SegmentLink;
    use ringkeeper_core::node::ordering::OrderingState;
    use ringkeeper_core::request::pipeline::Pipeline;
    use ringkeeper_core::request::prepare::Rules;
    use ringkeeper_core::session::Sessions;
    use ringkeeper_core::tree::DataTree;
    use ringkeeper_core::types::SessionId;
    use ringkeeper_testkit::TempDir;

    use super::*;
    use crate::monitoring::Monitor;
    use crate::shard::clock::Clock;
    use crate::shard::disk::Disk;
    use crate::shard::ordering::request_queue::RequestQueue;
    use crate::telemetry::metrics::LogMetrics;

    /// The upkeep of an idle standalone server.
    fn upkeep(dir: &Path) -> Upkeep {
        let text = format!("dataDir={}\nclientPort=2181\n", dir.display());
        let config = Config::parse(text.as_bytes(), &dir.join("zoo.cfg")).expect("it is complete").config;
        fs::create_dir_all(config.log_dir()).expect("it can be made");
        let clock = Clock::start();
        let rules = Rules::default();
        let sessions = Sessions::new(2000, 0, SessionId(1));
        let pipeline = Pipeline::new(DataTree::new(), sessions, rules, config.containers, true, clock.now());
        let metrics = Arc::new(LogMetrics::default());
        let ordering = OrderingState::new(Engine::Standalone(Box::new(pipeline)), Log::new(SegmentLink::default(), 1));
        let ordering_shard = OrderingShard::new(
            Rc::new(RequestQueue::new(ordering, clock)),
            Disk::new(&config.log_dir(), config.log.flush_engine, true, 1),
            Vec::new(),
            Default::default(),
            &config,
            Arc::clone(&metrics),
            &Monitor::new(&config, 0, metrics),
            Box::new(|why| panic!("{why}")),
        );
        let (end, last, snapshot) = (Zxid::ZERO, Zxid::ZERO, None);
        let found = RecoveredFiles {
            next_sequence: 1,
            filled: Vec::new(),
            end,
            last,
            snapshot,
            snapshot_bytes: 0,
            replayed: 0,
        };
        Upkeep::new(Rc::new(ordering_shard), &config, found)
    }

    #[test]
    fn a_snapshot_that_failed_is_still_due() {
        let dir = TempDir::named("upkeep-failed");
        let shard = async {
            let upkeep = Rc::new(upkeep(dir.path()));
            fs::remove_dir_all(&upkeep.dirs.snapshots).unwrap();
            let taking = runtime::spawn(Rc::clone(&upkeep).take_snapshots());
            while upkeep.ordering_shard.metrics().read().snapshot_errors == 0 {
                upkeep.ordering_shard.safe_some.notify();
                runtime::sleep(Duration::from_millis(1)).await;
            }
            taking.cancel();
            taking.await;
            upkeep.rules.borrow_mut().retry_snapshot();
            assert!(upkeep.next_snapshot().is_some());
        };
        runtime::run(shard);
    }

    #[test]
    fn a_segment_gets_zeros_only_while_the_log_has_room_and_the_rest_later() {
        let dir = TempDir::named("upkeep-zeros");
        runtime::run(async {
            let upkeep = upkeep(dir.path());
            let (ordering, disk) = (upkeep.ordering_shard.ordering(), upkeep.ordering_shard.disk());
            upkeep.prepare_one().await.unwrap();
            assert!(disk.unwritten_segment().is_none());
            ordering.borrow_mut().log.append(Zxid(1), &vec![0; 1 << 20]);
            upkeep.prepare_one().await.unwrap();
            let kind = rustix::fs::statfs(dir.path()).unwrap().f_type;
            let can_allocate = [libc::EXT4_SUPER_MAGIC, libc::XFS_SUPER_MAGIC].contains(&kind);
            assert_eq!(disk.unwritten_segment().is_some(), can_allocate);
            while disk.unwritten_segment().is_some() {
                upkeep.write_late_zeros().await;
            }
        });
    }

    /// Reading the state back removes unfinished snapshots, as after a crash.
    #[test]
    fn reading_the_state_back_waits_for_a_running_snapshot() {
        let dir = TempDir::named("upkeep-read-back");
        let shard = async {
            let upkeep = Rc::new(upkeep(dir.path()));
            let unfinished = upkeep.dirs.snapshots.join("ringkeeper-snapshot-1.tmp");
            fs::write(&unfinished, "ZKSN").unwrap();
            let writing = upkeep.snapshot_files.acquire_permit(1).await.unwrap();
            let reader = Rc::clone(&upkeep);
            let reading = runtime::spawn(async move { reader.read_back(None).await });
            // Much longer than it would take without the lock.
            runtime::sleep(Duration::from_millis(100)).await;
            assert!(unfinished.exists(), "it is being written");
            drop(writing);
            let data_tree = reading.await.expect("nobody cancels it").unwrap().0;
            assert_eq!((data_tree.tree().zxid(), unfinished.exists()), (Zxid::ZERO, false));
        };
        runtime::run(shard);
    }
}
