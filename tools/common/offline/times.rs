//! Formats times.

use std::fmt;

use jiff::Timestamp;
pub use ringkeeper_common::time::{format_local as local, zoned};
use ringkeeper_core::types::Zxid;

/// A transaction with its time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Point {
    pub zxid: Zxid,
    /// In ms since 1970.
    pub time_ms: i64,
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.zxid, zoned(self.time_ms))
    }
}

/// Returns `2026-11-21T22:53:54.123Z`, or the number if it is outside the calendar.
pub fn rfc3339(ms: i64) -> String {
    match Timestamp::from_millisecond(ms) {
        Ok(time) => format!("{time:.3}"),
        Err(_) => format!("{ms}ms"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_written() {
        assert_eq!(rfc3339(1_795_301_634_123), "2026-11-21T22:53:54.123Z");
        assert_eq!(rfc3339(i64::MAX), format!("{}ms", i64::MAX));
    }
}
