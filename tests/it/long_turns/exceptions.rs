//! The jobs that may exceed a limit, and why.

use super::bystanders::Quantity::{self, *};

struct Exception {
    jobs: &'static [&'static str],
    quantities: &'static [Quantity],
    reason: &'static str,
}

const EXCEPTIONS: &[Exception] = &[
    Exception {
        jobs: &["a session with many ephemerals closes", "Multi with many children"],
        quantities: &[OrderingRead, Write],
        reason: "one transaction is applied at once, as in Apache",
    },
    Exception {
        jobs: &["a quota is set"],
        quantities: &[Write],
        reason: "later writes change the counts, which must be the same on all members at each zxid",
    },
    Exception {
        jobs: &["Multi of all sessions", "DeleteTree of all sessions"],
        quantities: &[Write],
        reason: "writes are ordered as they arrive, and `globalOutstandingLimit` limits those ahead of one",
    },
    Exception {
        jobs: &["MultiRead with many children", "SetWatches2 with many children"],
        quantities: &[Read, OrderingRead, Write],
        reason: "the watches of such a request are set on one version of the tree, and its size has a limit",
    },
    Exception {
        jobs: &["GetEphemerals with many children"],
        quantities: &[Read, OrderingRead, Write],
        reason: "the index of a session's ephemerals has no versions, so it is listed in one step",
    },
    Exception {
        jobs: &["command restore"],
        quantities: &[ExtraMemory],
        reason: "the server keeps its tree until it has loaded and checked the new one",
    },
];

/// Whether this quantity of the job is not judged. If so, prints the reason.
pub fn allows(job: &str, quantity: Quantity) -> bool {
    let exception = EXCEPTIONS.iter().find(|it| it.jobs.contains(&job) && it.quantities.contains(&quantity));
    exception.inspect(|it| println!("{job}: {quantity:?} is not judged, because {}", it.reason)).is_some()
}
