//! Formats times.

use jiff::Timestamp;
use jiff::tz::TimeZone;

/// Returns `2026-11-21T22:53:54.123Z`, or the number if it is outside the calendar.
pub fn rfc3339(ms: i64) -> String {
    match Timestamp::from_millisecond(ms) {
        Ok(time) => format!("{time:.3}"),
        Err(_) => format!("{ms}ms"),
    }
}

/// Formats a time in the local zone with a format of [`jiff::fmt::strtime`].
pub fn local(ms: i64, format: &str) -> String {
    match Timestamp::from_millisecond(ms) {
        Ok(time) => time.to_zoned(TimeZone::system()).strftime(format).to_string(),
        Err(_) => format!("{ms}ms"),
    }
}

/// Returns the local time with its offset, such as `2026-11-21 23:53:54.123 +01:00`.
pub fn zoned(ms: i64) -> String {
    local(ms, "%Y-%m-%d %H:%M:%S%.3f %:z")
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
