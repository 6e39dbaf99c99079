//! ringkeeper: a ZooKeeper-compatible coordination server for write-heavy workloads.
//!
//! This crate is the server: it connects `ringkeeper_core` to sockets, files and clocks.
//! A module may use only those above it in this list.

pub mod config;

pub mod access;

pub mod process;

pub mod telemetry;

pub mod gossip;

pub mod control;

pub mod monitoring;

pub mod runtime;

pub mod shard;

pub mod admin;

pub mod server;
