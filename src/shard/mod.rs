//! The shards: executors, each pinned to a core, that connect the core modules to sockets and files.
//!
//! ```text
//! sockets <-> clients (Cnxns) --Ask--> ordering (Pipeline, Log) --flush--> disk
//!                  ^------- commits, answers -----------'
//! ```
//!
//! Shards share nothing but messages over bounded channels ([`mesh`]). If two roles share a core, the messages are
//! function calls. After start-up, shards never block: files are flushed through the ring, and blocking work, such as
//! preparing segments and writing snapshots, runs on helper threads.

pub mod admission;
pub mod assembly;
pub mod backups;
pub mod client_port;
pub mod client_stream;
pub mod clients;
pub mod clock;
pub mod closing;
pub mod dial;
pub mod disk;
pub mod disk_worker;
pub mod distributor;
pub mod engine;
pub mod ensemble;
pub mod gssapi;
pub mod handshakes;
pub mod inbox;
pub mod learner_links;
pub mod learner_port;
pub mod learner_stream;
pub mod link_owner;
pub mod listener;
pub mod logins;
pub mod mesh;
pub mod moving_port;
pub mod names;
pub mod ordering;
pub mod peers;
pub mod request_queue;
pub mod secured;
pub mod segment_file;
pub mod server_login;
pub mod tls_setup;
pub mod upkeep;
pub mod wiring;
pub mod witness;
