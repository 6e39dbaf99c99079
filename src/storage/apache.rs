//! Apache's logs: read after a move, and written for the way back.

pub mod apache_history;
pub mod convert;
