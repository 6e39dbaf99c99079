//! The file `openSegments`: the segments that a member may write to.
//!
//! Each used segment links to the one before, so recovery finds a gap. Only this file shows that the end of the log is
//! missing. It is beside the snapshots, so that it survives the loss of `dataLogDir`.

use std::path::{Path, PathBuf};

use super::directory::{DataDirs, IDENTITY, OPEN_SEGMENTS};
use super::error::StorageError;
use super::{checked_text, segments};

/// So many fit into a sector. Of more, the oldest are left out.
const NOTED_MAX: usize = 16;

/// Makes the ascending numbers durable. Must precede the first write to each of these segments.
pub fn note(snapshot_dir: &Path, sequences: &[u64]) -> Result<(), StorageError> {
    let newest = &sequences[sequences.len().saturating_sub(NOTED_MAX)..];
    let body: String = newest.iter().map(|sequence| format!("segment={sequence:x}\n")).collect();
    checked_text::overwrite(snapshot_dir, OPEN_SEGMENTS, &body, true)
}

/// A missing file that may have had transactions after those of the segment `last_used`.
pub fn missing(dirs: &DataDirs, last_used: Option<u64>) -> Result<Option<PathBuf>, StorageError> {
    let note = dirs.snapshots.join(OPEN_SEGMENTS);
    let Some(body) = checked_text::read(&note)? else {
        return Ok(dirs.snapshots.join(IDENTITY).exists().then_some(note));
    };
    let noted = checked_text::pairs(&body).filter(|(key, _)| *key == "segment");
    let later = noted.filter_map(|(_, digits)| u64::from_str_radix(digits, 16).ok()).filter(|it| Some(*it) > last_used);
    Ok(later.map(|sequence| segments::path(&dirs.log, sequence)).find(|path| !path.exists()))
}
