//! `events` and `bundle`, which read the journals of all members. They need no session, so they also work without a
//! quorum.

pub mod bundle;
pub mod events;
