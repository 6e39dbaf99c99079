//! Keeps newer kinds of transactions from learners that run Apache 3.4. Such a server could neither apply them, nor
//! start again with them in its log.

use bytes::Bytes;

use super::{Leader, SyncSources};
use crate::proto::txn::LoggedTxn;
use crate::types::{ServerId, Zxid};
use crate::zab::history::SyncPlan;

impl Leader {
    /// Whether only the transactions of Apache 3.4 may be proposed.
    pub fn serves_3_4(&self) -> bool {
        !self.apache.of_3_4.is_empty()
    }

    /// A learner has connected, and has shown its release.
    pub(super) fn note_release(&mut self, sid: ServerId, is_3_4: bool) {
        if is_3_4 {
            tracing::info!("Server {sid} runs Apache 3.4, so newer requests fail with Unimplemented");
            self.apache.of_3_4.insert(sid);
        } else {
            self.apache.of_3_4.remove(&sid);
        }
    }

    /// Forgets the servers that are neither participants nor connected. An observer's successor may connect to an
    /// observer master, so that this server would never see it.
    pub(super) fn forget_absent_3_4(&mut self) {
        let is_present = |id| self.view.is_voter(id) || self.learners.values().any(|it| it.sid == id);
        self.apache.of_3_4.retain(|id| is_present(*id));
    }

    /// The plan for this learner instead of `plan`. Newer transactions from before it was known come as a snapshot.
    /// `None` while a snapshot would not contain them all.
    pub(super) fn readable_plan(&self, sid: ServerId, plan: SyncPlan, sources: SyncSources<'_>) -> Option<SyncPlan> {
        if !self.apache.of_3_4.contains(&sid) {
            return Some(plan);
        }
        if sources.history.after(sources.visible).into_iter().flatten().chain(&self.outstanding).any(is_newer) {
            return None;
        }
        Some(match plan {
            SyncPlan::Diff { from } | SyncPlan::Trunc { from, .. } if !sources.history.from(from).any(is_newer) => plan,
            _ => SyncPlan::Snap,
        })
    }
}

fn is_newer((_, payload): &(Zxid, Bytes)) -> bool {
    LoggedTxn::decode(payload).is_ok_and(|logged| logged.txn.is_newer_than_3_4())
}
