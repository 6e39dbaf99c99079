//! How long histories are kept. Each reason has its own limits, so routine events never evict the history of another.

use super::{KeptHistory, Note, Reason, confirmation, list, now};
use crate::directory::{DataDirs, KEPT_NOTE};
use crate::error::StorageError;
use crate::fs::files;
use crate::log::segments;

pub(super) const DAY_SECONDS: u64 = 24 * 3600;
/// Older truncations than so many keep only the segments with discarded transactions. So do all if space is low.
const WHOLE_TRUNCATIONS_MAX: usize = 3;
/// The oldest truncations are removed while all those segments take more than this. The newest always stays.
const TAIL_BYTES_MAX: u64 = 1 << 30;
const LOW_SPACE_TAIL_BYTES_MAX: u64 = 16 << 20;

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
fn count_max(reason: Reason, is_space_low: bool) -> usize {
    match reason {
        Reason::CatchUp if is_space_low => 0,
        Reason::CatchUp | Reason::Restore => 2,
        Reason::Truncation => 100,
        Reason::Replacement | Reason::Corruption | Reason::Conflict => usize::MAX,
    }
}

/// Removes the kept histories, or their parts, that exceed a limit.
pub fn expire(dirs: &DataDirs, is_space_low: bool) -> Result<(), StorageError> {
    let (mut newer, mut tail_bytes) = (Vec::new(), 0);
    let tail_bytes_max = if is_space_low { LOW_SPACE_TAIL_BYTES_MAX } else { TAIL_BYTES_MAX };
    for mut kept in list(dirs)?.into_iter().rev() {
        let Some(mut note) = kept.note else { continue };
        if matches!(note.reason, Reason::Replacement | Reason::Corruption) {
            match (confirmation::is_confirmed(&kept.dirs, dirs)?, note.reason) {
                (Some(true), Reason::Replacement) => {
                    note.reason = Reason::CatchUp;
                    // The next call comes to the same result, unless the lineage has moved on.
                    let _ = kept.write_note(note);
                }
                (Some(false), _) => continue,
                _ => {}
            }
        }
        let rank = newer.iter().filter(|reason| **reason == note.reason).count();
        newer.push(note.reason);
        let tail = note.tail_segment.filter(|_| note.reason == Reason::Truncation);
        if let Some(first) = tail {
            let segments = segments::list(&kept.dirs.log)?.into_iter().filter(|(sequence, _)| *sequence >= first);
            tail_bytes += segments.filter_map(|(_, path)| path.metadata().ok()).map(|file| file.len()).sum::<u64>();
        }
        if rank >= count_max(note.reason, is_space_low)
            || note.expires().is_some_and(|time| time <= now())
            || tail.is_some() && rank > 0 && tail_bytes > tail_bytes_max
        {
            tracing::info!("Removing {kept}, which has reached a limit for kept histories");
            // The note goes last, so that the next call finishes an interrupted removal.
            remove_before(&kept, u64::MAX)?;
            kept.parts().try_for_each(|dir| files::remove_all(dir))?;
        } else if let Some(first) = tail.filter(|_| is_space_low || rank >= WHOLE_TRUNCATIONS_MAX) {
            remove_before(&kept, first)?;
        }
    }
    Ok(())
}

/// Removes all files except the note and the segments from this one on.
fn remove_before(kept: &KeptHistory, segment: u64) -> Result<(), StorageError> {
    for dir in kept.parts() {
        for path in files::list(dir)? {
            if path.is_file() && !path.ends_with(KEPT_NOTE) && segments::sequence_of(&path) < Some(segment) {
                files::remove(&path)?;
            }
        }
    }
    Ok(())
}
