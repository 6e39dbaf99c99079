//! Records on the wire and in the log, with a file for each protocol.

pub mod client;
pub mod create2;
pub mod digest_check;
pub mod election;
pub mod error;
pub mod frame;
pub mod gossip;
pub mod heartbeat;
pub mod keeper;
pub mod lineage;
pub mod op;
pub mod quorum;
pub mod standing;
pub mod txn;

pub use error::ErrorCode;

/// Ends each message about a peer whose release is too old for this one.
pub const UPGRADE_STEP: &str = "Upgrade the whole ensemble to ringkeeper 0.7.0 first, and then to this release";
