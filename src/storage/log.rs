//! The write-ahead log: its segments, and their replay.

pub mod catch_up;
pub(crate) mod missing_files;
pub(crate) mod recent_changes;
pub mod replay;
pub mod segments;
