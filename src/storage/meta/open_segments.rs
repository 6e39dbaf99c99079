//! The file `openSegments`: the segments that a member may write to.
//!
//! Each used segment links to the one before, so recovery finds a gap. Only this file shows that the end of the log is
//! missing. It is beside the snapshots, so that it survives the loss of `dataLogDir`.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use ringkeeper_core::log::format::{BLOCK_BYTES, SegmentHeader};

use crate::directory::{DataDirs, IDENTITY, OPEN_SEGMENTS};
use crate::error::StorageError;
use crate::fs::checked_text;
use crate::log::segments;

/// So many fit into a sector. Of more, the oldest are left out.
const NOTED_MAX: usize = 10;

/// Makes the ascending numbers durable. Must precede the first write to each of these segments.
pub fn record(dirs: &DataDirs, sequences: &[u64]) -> Result<(), StorageError> {
    let newest = &sequences[sequences.len().saturating_sub(NOTED_MAX)..];
    let line = |sequence: &u64| format!("segment={sequence:x} {:x}\n", salt(&dirs.log, *sequence).unwrap_or(0));
    let body: String = newest.iter().map(line).collect();
    checked_text::overwrite(&dirs.snapshots, OPEN_SEGMENTS, &body, true)
}

/// A missing file that may have had transactions after those of the last used segment. Another server's segment of the
/// same number does not count. Also returns the last used segment, if the log has none of the noted ones.
pub fn compare(dirs: &DataDirs) -> Result<(Option<PathBuf>, Option<PathBuf>), StorageError> {
    let note = dirs.snapshots.join(OPEN_SEGMENTS);
    let Some(body) = checked_text::read(&note)? else {
        return Ok((dirs.snapshots.join(IDENTITY).exists().then_some(note), None));
    };
    let hex = |digits| u64::from_str_radix(digits, 16).ok();
    let values =
        checked_text::pairs(&body).filter(|(key, _)| *key == "segment").filter_map(|(_, it)| it.split_once(' '));
    let noted: Vec<(u64, u64)> = values.filter_map(|(sequence, salt)| hex(sequence).zip(hex(salt))).collect();
    // A truncation replaces some segments.
    let is_own = noted.iter().any(|(sequence, noted)| salt(&dirs.log, *sequence) == Some(*noted));
    let last_used = segments::last_used(&dirs.log)?.as_deref().and_then(segments::sequence_of);
    let path = |sequence| segments::path(&dirs.log, sequence);
    let is_missing = |sequence: &u64| !is_own || Some(*sequence) > last_used && !path(*sequence).exists();
    let missing = noted.iter().map(|(sequence, _)| *sequence).find(is_missing);
    let foreign = if missing.is_some() && !is_own { last_used } else { None };
    Ok((missing.map(path), foreign.map(path)))
}

/// The random number in a segment's header.
fn salt(log_dir: &Path, sequence: u64) -> Option<u64> {
    let mut block = [0; BLOCK_BYTES];
    File::open(segments::path(log_dir, sequence)).ok()?.read_exact(&mut block).ok()?;
    Some(SegmentHeader::read(&block).ok()?.salt())
}
