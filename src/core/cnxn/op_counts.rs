//! Answered requests by operation: the metrics `op_count_*` of Apache 3.10.
//!
//! Source: `FinalRequestProcessor.incrementOpCount`.

use crate::proto::op::OpCode;

/// The names of the metrics, after `op_count_`. [`index`] has the same order.
const NAMES: [&str; 23] = [
    "create_session",
    "add_watch",
    "check",
    "check_watches",
    "close_session",
    "create",
    "delete",
    "exists",
    "get_acl",
    "get_all_children_number",
    "get_children",
    "get_data",
    "get_ephemerals",
    "multi",
    "multi_read",
    "ping",
    "reconfig",
    "remove_watches",
    "set_acl",
    "set_data",
    "set_watches",
    "sync",
    "who_am_i",
];

#[derive(Clone, Default, Debug)]
pub struct OpCounts([u64; NAMES.len()]);

impl OpCounts {
    /// The name and the count of each operation.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> {
        NAMES.into_iter().zip(self.0)
    }

    #[inline(always)]
    pub(super) fn add(&mut self, op: OpCode, count: u64) {
        if let Some(at) = index(op) {
            self.0[at] += count;
        }
    }

    pub(super) fn add_session(&mut self) {
        self.0[0] += 1;
    }

    pub(super) fn merge(&mut self, other: &OpCounts) {
        for (mine, theirs) in self.0.iter_mut().zip(other.0) {
            *mine += theirs;
        }
    }
}

#[inline(always)]
fn index(op: OpCode) -> Option<usize> {
    use OpCode::*;
    Some(match op {
        AddWatch => 1,
        Check | CheckMissing | CheckStat => 2,
        CheckWatches => 3,
        CloseSession => 4,
        Create | Create2 | CreateContainer | CreateTtl | CreateIfMissing => 5,
        Delete | DeleteTree | TryDelete => 6,
        Exists => 7,
        GetAcl => 8,
        GetAllChildrenNumber => 9,
        GetChildren | GetChildren2 | GetChildrenPage | ListFiltered | ListDetailed => 10,
        GetData => 11,
        GetEphemerals => 12,
        Multi => 13,
        MultiRead => 14,
        Ping => 15,
        Reconfig => 16,
        RemoveWatches => 17,
        SetAcl => 18,
        SetData => 19,
        SetWatches | SetWatches2 => 20,
        Sync => 21,
        WhoAmI => 22,
        Auth | Sasl => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_is_that_of_its_operation() {
        for (at, name) in NAMES.iter().enumerate().skip(1) {
            let is_named = |op: &OpCode| format!("{op:?}").eq_ignore_ascii_case(&name.replace('_', ""));
            assert_eq!((-11..200).filter_map(OpCode::from_wire).find(is_named).and_then(index), Some(at), "{name}");
        }
    }
}
