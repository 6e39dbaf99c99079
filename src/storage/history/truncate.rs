//! Cuts the log in place after a TRUNC. The cost depends on the discarded transactions and on one segment.
//!
//! 1. The discarded transactions are copied into an [archive].
//! 2. Each used segment behind the cut is atomically replaced by an unused one, the newest first. No name disappears,
//!    so a missing segment always means a mishap.
//! 3. The segment with the cut loses its later blocks. Then the rest of its last block is zeroed, sector by sector from
//!    the end, because an intact record behind a torn one would look like corruption.
//!
//! Each step is durable before the next. So a crash leaves a prefix of the old log that reaches at least the cut, and
//! the next leader truncates it again. The server accepts the leader's epoch only afterwards.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use ringkeeper_core::log::SealedSegment;
use ringkeeper_core::log::format::{self, BLOCK_BYTES, SegmentLink};
use ringkeeper_core::planted::{self, Bug};
use ringkeeper_core::types::Zxid;

use crate::apache::convert::NativeLogWriter;
use crate::directory::{CONVERTING, DataDirs};
use crate::error::StorageError;
use crate::fs::files;
use crate::history::archive::{self, Archive, Reason};
use crate::log::segments;
use crate::readers::{Entry, NativeReader, has_apache_log_after};
use crate::snapshot;

/// The unit that a device writes atomically.
const SECTOR_BYTES: usize = 512;

/// A log that was cut.
#[derive(Debug)]
pub struct Cut {
    pub end: SegmentLink,
    /// The segments that have changed, in order.
    pub segments: Vec<SealedSegment>,
}

/// Whether no snapshot and no log of Apache's has a transaction after `zxid`.
pub fn is_only_in_segments(dirs: &DataDirs, zxid: Zxid) -> Result<bool, StorageError> {
    Ok(snapshot::list_by_name(&dirs.snapshots)?.iter().all(|file| file.zxid <= zxid)
        && !has_apache_log_after(&dirs.log, zxid)?)
}

/// Removes the transactions after `zxid`, which must be [only in segments](is_only_in_segments). No flush may run.
/// Returns `None`, with an unchanged log, if the log does not lead to `zxid` or is corrupt.
pub fn cut(dirs: &DataDirs, zxid: Zxid, salt: fn() -> u64) -> Result<Option<Cut>, StorageError> {
    let (cut, discarded) = match plan(&dirs.log, zxid) {
        Ok(Some(planned)) => planned,
        Err(error) if !error.is_corruption() => return Err(error),
        _ => return Ok(None),
    };
    let (first, later) = cut.segments.split_first().expect("one segment has the cut");
    let archive = unless_full(keep(dirs, first.sequence, cut.end, &discarded, salt))?;
    for segment in later.iter().rev() {
        segments::prepare(&dirs.log, segment.sequence, segment.bytes, salt(), None)?;
    }
    let path = segments::path(&dirs.log, first.sequence);
    if segments::has_hard_link(&path) {
        unshare(&path, first.bytes)?;
        files::sync_dir(&dirs.log)?;
    }
    shorten(&path, cut.end.end, first.bytes).map_err(StorageError::io("truncate", &path))?;
    if let Some(archive) = archive {
        unless_full(archive.add(&[path]))?;
        tracing::info!("Keeping the transactions after {zxid} in {archive}");
    }
    Ok(Some(cut))
}

/// The result of a cut, and the transactions that it discards.
fn plan(dir: &Path, zxid: Zxid) -> Result<Option<(Cut, Vec<Entry>)>, StorageError> {
    let mut changed = Vec::new();
    let mut discarded = Vec::new();
    let mut end = None;
    for (sequence, path) in segments::list(dir)?.into_iter().skip(segments::covered_by(dir, zxid)?.len()) {
        let Some(link) = segments::link_of(sequence, &path)? else { continue };
        let mut reader = NativeReader::open(&path)?;
        let mut segment = SealedSegment { sequence, before: zxid, last: zxid, bytes: segments::file_bytes(0) };
        if end.is_none() {
            let crc = format::encode_link(&mut Vec::new(), reader.header().salt(), link);
            let mut last = SegmentLink { end: format::HEAD_BYTES as u64, crc, zxid: link.zxid };
            while last.zxid < zxid && reader.next_written()?.is_some() {
                last = reader.end();
            }
            if last.zxid != zxid {
                return Ok(None);
            }
            segment.before = link.zxid;
            segment.bytes = last.end.next_multiple_of(BLOCK_BYTES as u64);
            end = Some(last);
        }
        while let Some(entry) = reader.next_written()? {
            if !entry.zxid.follows(discarded.last().map_or(zxid, |last: &Entry| last.zxid)) {
                return Ok(None);
            }
            discarded.push(entry);
        }
        changed.push(segment);
    }
    Ok(end.map(|end| (Cut { end, segments: changed }, discarded)))
}

/// Keeps the history without the segment `sequence`, which is about to change.
fn keep(
    dirs: &DataDirs,
    sequence: u64,
    end: SegmentLink,
    discarded: &[Entry],
    salt: fn() -> u64,
) -> Result<Archive, StorageError> {
    let archive = Archive::create(dirs, Reason::Truncation, Some(sequence + 1))?;
    let record_bytes = discarded.iter().map(|entry| format::record_bytes(entry.payload.len())).sum::<usize>();
    let bytes = (format::HEAD_BYTES + record_bytes) as u64;
    let mut tail = NativeLogWriter::new(&archive.dirs.log, sequence + 1, bytes, salt).after(end);
    for entry in discarded.iter() {
        tail.append(entry.zxid, &entry.payload)?;
    }
    tail.finish()?;
    let mut earlier = archive::needed_files(dirs)?;
    earlier.retain(|file| segments::sequence_of(file) < Some(sequence));
    archive.add(&earlier).map(|()| archive)
}

/// A full disk must not keep the server out of the ensemble, because a TRUNC usually discards nothing of value.
fn unless_full<T>(archive: Result<T, StorageError>) -> Result<Option<T>, StorageError> {
    match archive {
        Err(error) if error.is_full() => {
            tracing::warn!("The history before the truncation is not kept completely: {error}");
            Ok(None)
        }
        archive => archive.map(Some),
    }
}

/// Replaces a segment by a copy of its beginning, so that its other hard links keep their content.
fn unshare(path: &Path, bytes: u64) -> Result<(), StorageError> {
    let temp = path.with_file_name(format!("{CONVERTING}segment"));
    files::write(&temp, File::open(path).map_err(StorageError::io("open", path))?.take(bytes))?;
    files::rename(&temp, path)
}

/// Truncates a segment to `bytes`, and zeroes it from `end` on.
fn shorten(path: &Path, end: u64, bytes: u64) -> io::Result<()> {
    let file = files::open(path, OpenOptions::new().read(true).write(true))?;
    let sync = || {
        if planted::is(Bug::CutNotDurable) {
            return Ok(());
        }
        files::sync_data(&file, path)
    };
    file.set_len(bytes)?;
    sync()?;
    let mut rest = vec![0; (bytes - end) as usize];
    let mut at = bytes;
    file.read_exact_at(&mut rest, end)?;
    for sector in rest.rchunks(SECTOR_BYTES) {
        at -= sector.len() as u64;
        if sector.iter().any(|byte| *byte != 0) {
            file.write_all_at(&[0; SECTOR_BYTES][..sector.len()], at)?;
            sync()?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{directory_of, last_of, payload};

    #[test]
    fn a_crash_leaves_a_prefix_of_the_log_and_the_next_cut_finishes() {
        for steps in 0.. {
            let dir = directory_of("truncate-crash", 1..=100, &[10]);
            let dirs = DataDirs::same(dir.path());
            let mut left = steps;
            let crash = move |_: files::Step<'_>| {
                left = usize::checked_sub(left, 1).ok_or(io::ErrorKind::Interrupted)?;
                Ok(())
            };
            let is_done = files::observe(Box::new(crash), || cut(&dirs, Zxid(40), || 9)).is_ok();
            let last = last_of(&dirs);
            assert!((40..=100).contains(&last), "{last} after {steps} steps");
            assert!(last == 100 || segments::path(&dir.path().join("older-history.1"), 3).exists());
            cut(&dirs, Zxid(40), || 11).unwrap().unwrap();
            assert_eq!(last_of(&dirs), 40, "after {steps} steps");
            if is_done {
                return assert!(steps > 15, "{steps} steps");
            }
        }
    }

    #[test]
    fn the_log_continues_after_any_cut_and_the_old_history_stays_whole() {
        let dir = directory_of("truncate-any", 1..=62, &[]);
        let dirs = DataDirs::same(dir.path());
        let mut lasts = vec![62];
        // The first segment ends with 29.
        for (zxid, epoch) in [61, 31, 30, 29, 28, 0].into_iter().zip(1..) {
            let end = cut(&dirs, Zxid(zxid), || 9).unwrap().unwrap().end;
            assert_eq!(last_of(&dirs), zxid);
            let next = epoch << 32 | 1;
            let sequence = segments::list(dir.path()).unwrap().len() as u64 + 1;
            let mut log = NativeLogWriter::new(dir.path(), sequence, 0, || 13).after(end);
            log.append(Zxid(next), &payload(next)).unwrap();
            log.finish().unwrap();
            assert_eq!(last_of(&dirs), next);
            assert!(cut(&dirs, Zxid(zxid + 1), || 9).unwrap().is_none(), "that is not in the log");
            assert_eq!(
                archive::list(&dirs).unwrap().iter().map(|archive| last_of(&archive.dirs)).collect::<Vec<_>>(),
                lasts
            );
            lasts.push(next);
        }
    }
}
