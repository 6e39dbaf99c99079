//! What a run remembers of a state, in place of its tree.

use std::collections::{BTreeMap, BTreeSet};

use ringkeeper_core::tree::DataTree;
use ringkeeper_core::types::{SessionId, Zxid};

pub struct Fingerprint {
    pub zxid: Zxid,
    pub digest: u64,
    sessions: BTreeMap<SessionId, i32>,
}

impl Fingerprint {
    pub fn of(state: &DataTree) -> Fingerprint {
        Fingerprint { zxid: state.tree().zxid(), digest: state.tree().digest(), sessions: state.sessions().clone() }
    }

    /// Ignores the zxids, because Apache names the state at the beginning of an epoch after that epoch.
    pub fn has_same_data(&self, other: &Fingerprint) -> bool {
        self.digest == other.digest && self.sessions == other.sessions
    }
}

/// The zxids and times at which top-level znodes were created. No two ensembles have one in common.
pub type Creations = BTreeSet<(Zxid, i64)>;

pub fn creations(state: &DataTree) -> Creations {
    let all = state.tree().root().unsorted_children().map(|znode| (znode.meta().czxid, znode.meta().ctime.0));
    all.filter(|(zxid, _)| *zxid > Zxid::ZERO).collect()
}
