//! Counts exceeded quotas, and rate-limits the log lines about them, because a client may exceed one with every
//! request.
//!
//! Each quota gets a line at once, and another after `INTERVAL_MS`, with the number of times in between.
//!
//! Source: `RateLogger.java`, which handles only one message at a time, and treats another count as another message.

use std::collections::BTreeMap;

use crate::tree::quota::{Measure, QuotaExceeded};
use crate::types::Instant;

/// Time between two lines about the same quota, as with Apache.
const INTERVAL_MS: u64 = 15 * 60 * 1000;
/// Most quotas that are remembered. Others get no line until one of these is dropped, `INTERVAL_MS` after its line.
pub const QUOTAS_MAX: usize = 1000;

#[derive(Default)]
pub struct QuotaLog {
    /// When each quota had its last line, and how often it was exceeded since.
    logged: BTreeMap<(String, Measure), (Instant, u64)>,
    /// How many writes were refused, by top-level znode. At most `QUOTAS_MAX` are counted.
    refused: BTreeMap<String, u64>,
}

impl QuotaLog {
    pub fn refused(&self) -> &BTreeMap<String, u64> {
        &self.refused
    }

    pub fn reset_metrics(&mut self) {
        self.refused.clear();
    }

    /// Records that a quota is exceeded. Returns the line to log, if one is due.
    pub fn line(&mut self, now: Instant, exceeded: &QuotaExceeded) -> Option<String> {
        let top = exceeded.quota_path.split('/').nth(1).unwrap_or_default();
        if exceeded.hard {
            if let Some(count) = self.refused.get_mut(top) {
                *count += 1;
            } else if self.refused.len() < QUOTAS_MAX {
                self.refused.insert(top.to_owned(), 1);
            }
        }
        let key = (exceeded.quota_path.clone(), exceeded.measure);
        let is_over = |at: Instant| now.since_ms(at) >= INTERVAL_MS;
        if let Some((at, silent)) = self.logged.get_mut(&key) {
            if !is_over(*at) {
                *silent += 1;
                return None;
            }
            *at = now;
            return Some(match std::mem::take(silent) {
                0 => format!("Message:{exceeded}"),
                silent => format!("[{} times] Message: {exceeded}", silent + 1),
            });
        }
        if self.logged.len() >= QUOTAS_MAX {
            self.logged.retain(|_, (at, _)| !is_over(*at));
            if self.logged.len() >= QUOTAS_MAX {
                return None;
            }
        }
        self.logged.insert(key, (now, 0));
        Some(format!("Message:{exceeded}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exceeded(quota_path: &str, measure: Measure, current: i64) -> QuotaExceeded {
        QuotaExceeded { quota_path: quota_path.to_owned(), measure, hard: false, current, limit: 2 }
    }

    #[test]
    fn an_exceeded_quota_is_logged_at_once_and_then_rarely() {
        let mut log = QuotaLog::default();
        let now = Instant(5);
        let expected = "Message:Quota exceeded: /a [current count=3, softCountLimit=2]";
        assert_eq!(log.line(now, &exceeded("/a", Measure::Count, 3)).as_deref(), Some(expected));
        for current in 4..10 {
            assert_eq!(log.line(now.after_ms(INTERVAL_MS - 1), &exceeded("/a", Measure::Count, current)), None);
        }
        assert!(log.line(now, &exceeded("/a", Measure::Bytes, 4)).is_some(), "another limit");
        assert!(log.line(now, &exceeded("/b", Measure::Count, 4)).is_some(), "another path");
        let later = now.after_ms(INTERVAL_MS);
        let expected = "[7 times] Message: Quota exceeded: /a [current count=10, softCountLimit=2]";
        assert_eq!(log.line(later, &exceeded("/a", Measure::Count, 10)).as_deref(), Some(expected));
        assert_eq!(log.line(later, &exceeded("/a", Measure::Count, 11)), None);
    }

    #[test]
    fn refused_writes_are_counted_by_top_level_znode() {
        let mut log = QuotaLog::default();
        for (path, hard) in [("/a/b", true), ("/a/c", true), ("/a/b", true), ("/a", false), ("/d", true)] {
            log.line(Instant(0), &QuotaExceeded { hard, ..exceeded(path, Measure::Count, 3) });
        }
        assert_eq!(log.refused(), &BTreeMap::from([("a".to_owned(), 3), ("d".to_owned(), 1)]));
        for number in 0..QUOTAS_MAX {
            log.line(Instant(0), &QuotaExceeded { hard: true, ..exceeded(&format!("/{number}"), Measure::Count, 3) });
        }
        assert_eq!(log.refused().len(), QUOTAS_MAX);
        log.reset_metrics();
        assert!(log.refused().is_empty());
    }

    #[test]
    fn the_number_of_remembered_quotas_is_limited() {
        let mut log = QuotaLog::default();
        let is_logged =
            |log: &mut QuotaLog, now, path: &str| log.line(now, &exceeded(path, Measure::Count, 3)).is_some();
        for number in 0..QUOTAS_MAX {
            assert!(is_logged(&mut log, Instant(0), &format!("/{number}")));
        }
        assert!(!is_logged(&mut log, Instant(1), "/more"));
        assert!(is_logged(&mut log, Instant(INTERVAL_MS), "/more"), "the others are forgotten");
        assert_eq!(log.logged.len(), 1);
    }
}
