//! What the tools share: TLS and SASL for clients, requests to the AdminServer, and output for terminals.

pub mod admin_server;
pub mod offline;
pub mod say;
pub mod secured;
pub mod text;

pub use ringkeeper_common::{counted, size, terminal};
