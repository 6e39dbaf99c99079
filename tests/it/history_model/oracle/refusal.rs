//! A refusal must give a known reason, and what it says about the files must be true.

use ringkeeper_core::types::Zxid;

use super::Oracle;
use crate::history_model::source::Source;
use crate::history_model::tool::{Answer, hex_after};
use crate::history_model::truth::Truth;

/// Words that say what the files lack.
const ABSENCES: [&str; 13] = [
    " is missing",
    " are missing",
    "log begins after",
    "log ends",
    "has no log",
    "has no transactions",
    "no transaction log in it",
    "no writes to replay",
    "there was a snapshot of",
    "does not continue",
    "has another state at",
    "no znode in common",
    "differs from the digests",
];
/// Words that say what is wrong with a file.
const FAULTS: [&str; 6] = [
    "Not able to find valid snapshots",
    "No snapshot found",
    "has not written",
    "corrupt",
    "is damaged",
    "no data directory",
];

impl Oracle {
    /// Checks a command that has not exited with 0.
    pub fn check_refusal(&mut self, tool: &str, answer: &Answer, is_promised: bool) {
        let has_reason =
            ABSENCES.iter().chain(&FAULTS).any(|words| answer.err.contains(words) || answer.out.contains(words));
        if is_promised {
            self.fault(format!("{tool} refuses what the source must have"), answer);
        } else if !matches!(answer.code, Some(1 | 2)) || !has_reason {
            self.fault(format!("{tool} does not name what is missing"), answer);
        }
    }

    /// Checks the refusal of a state that the source need not have.
    pub(super) fn check_refused_state(&mut self, tool: &str, answer: &Answer, truth: &Truth, source: &Source) {
        self.check_refusal(tool, answer, false);
        if source.is_forked {
            return;
        }
        let zxid_after = |words| hex_after(&answer.err, words).map(Zxid);
        let gap = zxid_after("between 0x").zip(zxid_after(" and 0x"));
        let oldest = zxid_after("The oldest state is 0x");
        let is_denied =
            |zxid: &Zxid| gap.is_some_and(|(last, next)| last < *zxid && *zxid < next) || Some(*zxid) < oldest;
        if let Some(zxid) = source.promised.iter().map(|at| truth.moments[*at].zxid).find(is_denied) {
            self.fault(format!("{tool} says that {zxid} is missing, which the source must have"), answer);
        }
    }
}
