//! The shards: executors, each pinned to a core, that connect the core modules to sockets and files.
//!
//! ```text
//! sockets <-> clients (Cnxns) -writes-> ordering (Pipeline, Log) --flush--> disk
//!                  ^------- commits, replies -----------'
//! ```
//!
//! Requests and commits travel between shards as messages over bounded channels ([`mesh`]). If two roles share a core,
//! the messages are function calls. Behind locks, shards share the history for persistent watches, `telemetry`,
//! `gossip` and the mailboxes of `control`. After start-up, shards never block: files are flushed through io_uring, and
//! blocking work, such as preallocating segments and writing snapshots, runs on helper threads.

pub mod assembly;
pub mod client;
pub mod clock;
pub mod disk;
pub mod listener;
pub mod machine_defaults;
pub mod mesh;
pub mod moving_port;
pub mod ordering;
pub mod quorum;
pub mod secured;
pub mod test_hook;
pub mod tls_setup;
pub mod wiring;
