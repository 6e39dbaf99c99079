//! Data on disk: the log, the snapshots, and the recovery of a state from them.

pub mod apache;
pub mod directory;
pub mod error;
pub mod fs;
pub mod history;
pub mod journal;
pub mod log;
pub mod meta;
pub mod offline;
pub mod open;
mod progress;
pub mod readers;
mod remedy;
pub mod snapshot;
pub mod timeline;

#[cfg(test)]
pub(crate) mod testing;
