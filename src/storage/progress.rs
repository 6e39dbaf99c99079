//! The pace of log lines about a slow start.

use std::time::{Duration, Instant};

/// Limits how often a slow operation reports its progress.
pub(crate) struct ProgressThrottle {
    last: Instant,
}

/// Time between two reports.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

impl Default for ProgressThrottle {
    fn default() -> ProgressThrottle {
        ProgressThrottle { last: Instant::now() }
    }
}

impl ProgressThrottle {
    /// Whether a report is due.
    pub(crate) fn is_due(&mut self) -> bool {
        let is_due = self.last.elapsed() >= PROGRESS_INTERVAL;
        if is_due {
            self.last = Instant::now();
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_replay_reports_its_progress() {
        let mut pace = ProgressThrottle::default();
        assert!(!pace.is_due());
        pace.last -= PROGRESS_INTERVAL;
        assert!(pace.is_due() && !pace.is_due());
    }
}
