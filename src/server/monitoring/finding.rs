//! Sorts findings, and formats the times in them.

use std::collections::BTreeSet;

use ringkeeper_common::status::Finding;

/// The problems and the remarks, each with the worst first.
pub(super) fn split(mut findings: Vec<Finding>) -> (Vec<Finding>, Vec<Finding>) {
    findings.sort_by_key(Finding::rank);
    // Several members may report the same.
    let mut seen = BTreeSet::new();
    findings.retain(|finding| seen.insert(finding.what.clone()));
    findings.into_iter().partition(|finding| finding.is_problem)
}

/// A time in its largest unit.
pub(super) fn span(seconds: u64) -> String {
    match seconds {
        ..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", (seconds + 30) / 60),
        7200..172_800 => format!("{} h", (seconds + 1800) / 3600),
        _ => format!("{} days", (seconds + 43_200) / 86_400),
    }
}
