//! The ensemble's protocol as pure state machines: election, discovery, synchronization and broadcast.
//!
//! Each takes events with the time at which they happen, and returns effects for a driver to carry out in order.

pub(crate) mod detector;
pub mod effect;
pub mod election;
pub(crate) mod flush_lag;
pub mod guard;
pub mod history;
pub mod identity;
pub mod leader;
pub(crate) mod learner;
pub mod links;
pub mod masters;
pub mod member;
pub(crate) mod observer_master;
pub mod peer;
pub mod problem;
pub mod quorum;
pub mod reconfig;
mod rollback;
