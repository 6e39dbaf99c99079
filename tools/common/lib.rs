//! What the tools share: connection strings, TLS and SASL for clients, requests to the AdminServer, and output for
//! terminals.

pub mod acl;
pub mod address;
pub mod admin_server;
pub mod offline;
pub mod path;
pub mod print;
pub mod secured;
pub mod text;

pub use ringkeeper_common::{counted, size, terminal};
