//! Request processing: writes become transactions, and reads become replies.

pub mod containers;
pub mod failures;
pub mod fence;
pub mod keeper;
pub mod lease;
pub mod list_cache;
pub mod lists;
pub mod local;
pub mod long_read;
pub mod messages;
pub mod pages;
pub mod pipeline;
pub mod precompute;
pub mod prepare;
mod quota_access;
pub mod quota_log;
pub mod read;
pub mod recent_changes;
pub mod replica;
pub mod reply;
pub mod results;
pub mod set_watches;
pub mod throttle;
pub mod writes;
