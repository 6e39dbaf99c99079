//! The core of ringkeeper: the protocols, the tree, the sessions and the log's format, as deterministic state machines.
//!
//! It has no I/O, clock, randomness, threads or async: time, bytes and random numbers are arguments. It depends on no
//! runtime, and `clippy.toml` forbids those parts of the standard library. A module may use only those above it here.

// Tests may use files and threads.
#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod planted;
pub mod random;
pub mod types;
pub mod work;

pub mod lock;

pub mod auth;
pub mod jute;
pub mod log;
pub mod proto;
pub mod tree;

pub mod session;

pub mod request;

pub mod cnxn;

pub mod zab;

pub mod node;
