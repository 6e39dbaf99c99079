//! A learner's log lines about [digest mismatches](crate::proto::digest_check): one when a mismatch begins, and one if
//! it passes.

use crate::types::{Instant, ServerId, Zxid};

/// A client can cause passing mismatches without end. A mismatch that begins sooner than this after the last logged
/// one is logged only if it lasts until then.
const INTERVAL_MS: u64 = 60_000;

#[derive(Default)]
pub(super) struct MismatchLog {
    /// When the last mismatch was logged.
    logged_at: Option<Instant>,
    /// Whether no digest has matched since.
    is_open: bool,
}

impl MismatchLog {
    /// After `zxid`, the tree has the digest `found`, and that of the leader has `expected`.
    #[cold]
    pub(super) fn differs(&mut self, now: Instant, leader: ServerId, zxid: Zxid, expected: u64, found: u64) {
        if self.is_open || self.logged_at.is_some_and(|at| now.since_ms(at) < INTERVAL_MS) {
            return;
        }
        self.logged_at = Some(now);
        self.is_open = true;
        tracing::error!(
            "Digests are not matching. Value is Zxid. {zxid}: this server's tree has {found:x}, that of the leader, \
             server {leader}, has {expected:x}. Unless the digests match again soon, run `hash` on all servers, and \
             restart the one that differs. Until then this server takes no snapshot, so that its next start can repair \
             the tree from the log"
        );
    }

    /// The tree has the leader's digest after `zxid`.
    #[inline]
    pub(super) fn matches(&mut self, zxid: Zxid) {
        if self.is_open {
            self.is_open = false;
            tracing::warn!("The digests match again at {zxid}. This server's tree is correct, and needs no repair");
        }
    }
}
