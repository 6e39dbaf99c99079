//! Data on disk: the log, the snapshots, and the recovery of a state from them.

pub mod apache_guard;
pub mod apache_history;
pub mod apache_log;
pub mod catch_up;
mod checked_text;
pub mod compression;
pub mod convert;
pub mod direct;
pub mod directory;
pub mod dropped_tail;
pub mod empty_dir;
pub mod epoch;
pub mod error;
pub mod files;
pub mod for_apache;
pub mod fork;
pub mod identity;
pub mod interleaved_logs;
pub mod journal;
pub mod kept;
pub mod member_data;
pub mod missing_files;
pub mod mmap;
pub mod mtime;
pub mod open;
pub mod open_segments;
pub mod purge;
pub mod readahead;
pub mod readers;
pub mod recent_changes;
mod remedy;
pub mod replace;
pub mod replay;
pub mod segments;
pub mod snapshot;
pub mod snapshot_load;
pub mod snapshot_marker;
pub mod subtree;
pub mod summary;
pub mod truncate;

#[cfg(test)]
pub(crate) mod testing;
