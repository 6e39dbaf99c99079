//! How long histories are kept. Each reason has its own limits, so routine events never evict the history of another.

use std::collections::BTreeSet;
use std::path::PathBuf;

use ringkeeper_core::types::Zxid;

use super::{Archive, Note, Reason, confirmation, files_from, list, now};
use crate::directory::DataDirs;
use crate::error::{StorageError, if_there};
use crate::fs::files;
use crate::log::segments;
use crate::snapshot;

pub(super) const DAY_SECONDS: u64 = 24 * 3600;
/// Older truncations than so many keep only the segments with discarded transactions. So do all if space is low.
const WHOLE_TRUNCATIONS_MAX: usize = 3;
/// The oldest truncations are removed while all those segments take more than this. The newest always stays.
const TAIL_BYTES_MAX: u64 = 1 << 30;
const LOW_SPACE_TAIL_BYTES_MAX: u64 = 16 << 20;

/// What the present history leaves for the states before it. A kept snapshot stays, with its log, if either part
/// allows that.
#[derive(Clone, Copy, Default, Debug)]
pub struct RetentionBudget {
    /// So many of the newest snapshots stay.
    pub snapshots: usize,
    /// The newest snapshots stay as long as they and their logs fit into this.
    pub bytes: u64,
}

impl Note {
    /// When the history is removed at the latest, if its committed writes are confirmed. In seconds since 1970.
    pub fn expires(self) -> Option<u64> {
        let days = match self.reason {
            Reason::CatchUp | Reason::Truncation => 7,
            Reason::Corruption => 30,
            Reason::Replacement | Reason::Restore | Reason::Conflict => return None,
        };
        Some(self.time.saturating_add(days * DAY_SECONDS))
    }
}

/// With more histories of this reason, the oldest are removed.
fn count_max(reason: Reason) -> usize {
    match reason {
        Reason::Restore => 2,
        Reason::CatchUp | Reason::Truncation => 100,
        Reason::Replacement | Reason::Corruption | Reason::Conflict => usize::MAX,
    }
}

/// Removes the archives, or their parts, that exceed a limit. Returns whether there were any.
pub fn expire(dirs: &DataDirs, allowance: RetentionBudget, is_space_low: bool) -> Result<bool, StorageError> {
    let mut expired = surplus(dirs, if is_space_low { RetentionBudget::default() } else { allowance })?;
    let mut newer = Vec::new();
    let mut tail_bytes = 0;
    let tail_bytes_max = if is_space_low { LOW_SPACE_TAIL_BYTES_MAX } else { TAIL_BYTES_MAX };
    for mut archive in list(dirs)?.into_iter().rev() {
        let Some(noted) = archive.note else { continue };
        let note = Note { reason: confirmation::present_reason(noted.reason, &archive.dirs, dirs)?, ..noted };
        if note != noted {
            // The next call comes to the same result, unless the lineage has moved on.
            let _ = archive.write_note(note);
        }
        if note.reason == Reason::Corruption && confirmation::is_confirmed(&archive.dirs, dirs)? == Some(false) {
            continue;
        }
        let rank = newer.iter().filter(|reason| **reason == note.reason).count();
        newer.push(note.reason);
        let first = if note.reason == Reason::Truncation { note.tail_segment } else { None };
        let is_tail = |file: &PathBuf| first.is_some() && segments::sequence_of(file) >= first;
        let (tail, earlier): (Vec<_>, Vec<_>) = archive.files(None)?.into_iter().partition(is_tail);
        tail_bytes += bytes(&tail);
        if rank >= count_max(note.reason)
            || note.expires().is_some_and(|time| time <= now())
            || first.is_some() && rank > 0 && tail_bytes > tail_bytes_max
        {
            expired.extend(archive.all_paths()?);
        } else if first.is_some() && (is_space_low || rank >= WHOLE_TRUNCATIONS_MAX) {
            expired.extend(earlier);
        }
    }
    for path in &expired {
        if path.is_dir() {
            tracing::info!("Removing {}, which has reached a limit for kept histories", path.display());
        }
        if_there(files::remove_all(path))?;
    }
    Ok(!expired.is_empty())
}

/// The files and directories beyond the allowance, in the order of their removal. Only a catch-up loses its last state.
pub(crate) fn surplus(dirs: &DataDirs, mut left: RetentionBudget) -> Result<Vec<PathBuf>, StorageError> {
    let mut surplus = Vec::new();
    for archive in list(dirs)?.into_iter().rev() {
        let Some(note) = archive.note else { continue };
        let base = match (confirmation::present_reason(note.reason, &archive.dirs, dirs)?, note.base) {
            (Reason::CatchUp, _) => None,
            (_, Some(base)) => Some(Zxid(base)),
            (_, None) => continue,
        };
        let all = archive.files(None)?;
        let snapshots: Vec<Zxid> = all.iter().filter_map(|file| Some(snapshot::of_name(file)?.0)).collect();
        let fits = |zxid: &Zxid| archive.files(Some(*zxid)).is_ok_and(|files| bytes(&files) <= left.bytes);
        let allowed = snapshots.partition_point(fits).max(left.snapshots);
        left.snapshots = left.snapshots.saturating_sub(snapshots.len());
        left.bytes = left.bytes.saturating_sub(bytes(&all));
        match snapshots.into_iter().take(allowed).chain(base).min() {
            None => surplus.extend(archive.all_paths()?),
            oldest => {
                let staying = BTreeSet::from_iter(archive.files(oldest)?);
                surplus.extend(all.into_iter().filter(|file| !staying.contains(file)));
            }
        }
    }
    Ok(surplus)
}

impl Archive {
    /// See [`files_from`]. There are none if a purge has removed the directory meanwhile.
    fn files(&self, snapshot: Option<Zxid>) -> Result<Vec<PathBuf>, StorageError> {
        Ok(if_there(files_from(&self.dirs, snapshot))?.unwrap_or_default())
    }

    /// The directory with the note comes last, so that the next call finishes an interrupted removal.
    fn all_paths(&self) -> Result<impl Iterator<Item = PathBuf>, StorageError> {
        Ok(self.files(None)?.into_iter().chain(self.parts().cloned()))
    }
}

fn bytes(files: &[PathBuf]) -> u64 {
    files.iter().flat_map(|file| file.metadata()).map(|file| file.len()).sum()
}
