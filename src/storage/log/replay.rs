//! Log replay: applies the transactions of a log to a tree, and keeps the newest for other servers.

use std::time::{Duration, Instant};

use bytes::Bytes;
use ringkeeper_core::proto::txn::LoggedTxn;
use ringkeeper_core::request::recent_changes::RecentChanges;
use ringkeeper_core::tree::{DataTree, PartHint};
use ringkeeper_core::types::Zxid;
use ringkeeper_core::zab::history::History;

/// The state of a replay.
pub struct Replay {
    /// The tree with all transactions so far.
    pub data_tree: DataTree,
    /// The newest transactions, if they are needed.
    pub history: Option<History>,
    /// The newest changes, for persistent watches, if they are needed.
    pub recent: Option<RecentChanges>,
    /// The last transaction to apply. `None` means all.
    pub until: Option<Zxid>,
    /// Whether to go on although a logged digest differs from that of the tree.
    pub ignores_digests: bool,
    /// From this transaction to the last, no digest in ringkeeper's log matches the tree.
    pub differs_since: Option<Zxid>,
    /// The transaction before that one.
    pub agrees_until: Zxid,
    /// Whether no other process changes the log.
    pub is_locked: bool,
    applied: u64,
    pace: ProgressThrottle,
}

/// Limits how often a slow operation reports its progress.
pub(crate) struct ProgressThrottle {
    last: Instant,
}

/// Time between two reports.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Transactions between two looks at the clock.
const TXNS_PER_CLOCK_CHECK: u64 = 1024;

impl ProgressThrottle {
    pub(crate) fn new() -> ProgressThrottle {
        ProgressThrottle { last: Instant::now() }
    }

    /// Whether a report is due.
    pub(crate) fn is_due(&mut self) -> bool {
        let is_due = self.last.elapsed() >= PROGRESS_INTERVAL;
        if is_due {
            self.last = Instant::now();
        }
        is_due
    }
}

impl Replay {
    /// A replay of all transactions after `data_tree`, without a history.
    pub fn on(data_tree: DataTree) -> Replay {
        Replay::new(data_tree, None, None)
    }

    /// A replay of the transactions after `data_tree`, up to `until`.
    pub fn new(data_tree: DataTree, history: Option<History>, until: Option<Zxid>) -> Replay {
        Replay {
            data_tree,
            history,
            recent: None,
            until,
            ignores_digests: false,
            differs_since: None,
            agrees_until: Zxid::ZERO,
            is_locked: true,
            applied: 0,
            pace: ProgressThrottle::new(),
        }
    }

    pub fn last(&self) -> Zxid {
        self.data_tree.tree().zxid()
    }

    /// Whether to skip this transaction.
    pub fn leaves_out(&self, zxid: Zxid) -> bool {
        self.until.is_some_and(|until| zxid > until)
    }

    /// Applies the next transaction. `payload` contains its original bytes.
    pub fn apply(&mut self, logged: &LoggedTxn<'_>, payload: &[u8], hints: &[PartHint]) {
        match &mut self.recent {
            Some(recent) => recent.apply(&mut self.data_tree, logged, hints),
            None => drop(self.data_tree.apply_hinted(&logged.header, &logged.txn, hints)),
        }
        if let Some(history) = &mut self.history {
            history.push(logged.header.zxid, Bytes::copy_from_slice(payload));
        }
        self.applied += 1;
        if self.applied.is_multiple_of(TXNS_PER_CLOCK_CHECK) && self.pace.is_due() {
            tracing::info!("Replaying the log: {} transactions so far, up to {}", self.applied, logged.header.zxid);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_replay_reports_its_progress() {
        let mut pace = ProgressThrottle::new();
        assert!(!pace.is_due());
        pace.last -= PROGRESS_INTERVAL;
        assert!(pace.is_due() && !pace.is_due());
    }
}
