//! Decides when an elected server exits because it cannot bind its learner port.
//!
//! Some addresses are enough, because one of several networks may be down. But a server without any would be elected
//! again and again. The count carries over from one election to the next, because the others may give up on this leader
//! before its attempt ends.

use std::collections::BTreeSet;

use crate::planted::{self, Bug};
use crate::zab::quorum::HostPort;

/// The server ends after so many failures in a row.
const FAILURES_MAX: u32 = 3;

#[derive(Default, Debug)]
pub struct BindFailures {
    /// The addresses that are open, or have not failed since the election.
    usable: BTreeSet<HostPort>,
    /// Failures that left no usable address, since the port was last open.
    failures: u32,
}

impl BindFailures {
    /// The server was elected, and has these addresses.
    pub fn elected(&mut self, addresses: BTreeSet<HostPort>) {
        self.usable = addresses;
    }

    pub fn opened(&mut self, address: HostPort) {
        self.usable.insert(address);
        self.failures = 0;
    }

    /// The kernel has refused this address. Returns whether the server must end.
    pub fn failed(&mut self, address: &HostPort) -> bool {
        self.usable.remove(address);
        let mut has_failed = self.usable.is_empty();
        if planted::is(Bug::LearnerPortNeedsAllAddresses) {
            has_failed = true;
        }
        self.failures += u32::from(has_failed);
        let mut must_exit = self.failures >= FAILURES_MAX;
        if planted::is(Bug::LearnerPortTriedOnce) {
            must_exit = self.failures >= 1;
        }
        if planted::is(Bug::LearnerPortTriedForEver) {
            must_exit = false;
        }
        must_exit
    }
}
