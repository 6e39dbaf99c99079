//! Apache's logs: read after a move, and written for the way back.

pub mod apache_guard;
pub mod apache_history;
pub mod apache_log;
pub mod convert;
pub mod interleaved_logs;
