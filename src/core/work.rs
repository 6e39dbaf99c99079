//! The budget that keeps each turn of a shard short.
//!
//! A shard serves nobody else while it works, so each turn has one [`WorkBudget`]. Whatever can be large spends from
//! it, and stops when it is used up. The state machine then reports `has_deferred_work`. Its driver lets the runtime
//! serve sockets, flushes and timers, and calls `run_deferred`, which continues with a new budget.
//!
//! Work that cannot be divided, such as one transaction, may overdraw the budget. It then ends the turn.
//!
//! A unit is about a quarter of a microsecond: the visit of one znode.

use std::fmt;

use crate::types::SessionId;

/// The units of one turn, which then takes one to a few milliseconds.
const TURN_UNITS: usize = 4096;
/// A step of more turns' units than this may be long enough to be logged, so its job is remembered.
const LONG_STEP_TURNS: usize = 4;

/// The costs of steps, in units.
pub mod cost {
    /// Reads a znode, or its name.
    pub const VISIT: usize = 1;
    /// Orders or applies a write. It takes longer, but shorter turns would mean smaller flushes and less throughput.
    pub const WRITE: usize = 1;
    /// The same for a part of a multi.
    pub const MULTI_PART: usize = 2;
    /// Deletes a znode on the server's own initiative.
    pub const DELETE: usize = 4;
    /// Opens, moves or ends a session, without its ephemerals.
    pub const SESSION: usize = 16;
    /// Removes a watch, or matches a change against the watches of one client.
    pub const WATCH: usize = 2;
    /// Looks up a znode, and sets a watch on it.
    pub const RESTORE_WATCH: usize = 8;
    /// Wakes a connection, which then sends. So a turn has 64 sends: with 20,000 watchers, another client's write then
    /// takes 7 ms at p99, against 12 ms with 256.
    pub const SEND: usize = 64;
    /// So many bytes that are copied a few times are one unit.
    pub const BYTES_PER_UNIT: usize = 64;
}

/// The work that a shard may still do in this turn.
#[derive(Debug)]
pub struct WorkBudget {
    left: usize,
    /// The job of the last long step.
    long_job: Option<Job>,
}

/// What a shard has worked on, for the server log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Job {
    /// The transaction that ends a session, and deletes its ephemerals.
    SessionEnd(SessionId),
    Multi(SessionId),
    /// The reply to a read, with its path if it has one.
    Read(SessionId, Option<String>),
    /// The watch events of a transaction, with the path of its first change.
    Events(String),
}

impl Default for WorkBudget {
    /// The budget of one turn.
    fn default() -> WorkBudget {
        WorkBudget::of(turn_units())
    }
}

impl WorkBudget {
    pub fn of(units: usize) -> WorkBudget {
        WorkBudget { left: units, long_job: None }
    }

    /// For a job that must be completed now.
    pub fn unlimited() -> WorkBudget {
        WorkBudget::of(usize::MAX)
    }

    /// Begins the next turn.
    #[inline]
    pub fn renew(&mut self) {
        self.left = turn_units();
    }

    #[inline]
    pub fn left(&self) -> usize {
        self.left
    }

    #[inline]
    pub fn is_spent(&self) -> bool {
        self.left == 0
    }

    #[inline]
    pub fn spend(&mut self, units: usize) {
        self.left = self.left.saturating_sub(units);
    }

    /// Like [`WorkBudget::spend`], for a step that cannot be divided.
    #[inline]
    pub fn spend_on(&mut self, units: usize, job: impl FnOnce() -> Job) {
        self.spend(units);
        if units > LONG_STEP_TURNS * TURN_UNITS {
            self.long_job = Some(job());
        }
    }

    /// The job of the last long step since the previous call.
    pub fn take_long_job(&mut self) -> Option<Job> {
        self.long_job.take()
    }
}

impl fmt::Display for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Job::SessionEnd(session) => write!(f, "the end of session {session}"),
            Job::Multi(session) => write!(f, "a multi of session {session}"),
            Job::Read(session, None) => write!(f, "a read of session {session}"),
            Job::Read(session, Some(path)) => write!(f, "a read of {path:?} by session {session}"),
            Job::Events(path) => write!(f, "the watch events of a transaction that changes {path:?}"),
        }
    }
}

/// The units of one turn. All limits of long work are multiples of this.
#[inline(always)]
pub fn turn_units() -> usize {
    #[cfg(any(test, feature = "sim"))]
    return SHORTENED_TURN_UNITS.get().unwrap_or(TURN_UNITS);
    #[cfg(not(any(test, feature = "sim")))]
    TURN_UNITS
}

#[cfg(any(test, feature = "sim"))]
thread_local! {
    static SHORTENED_TURN_UNITS: std::cell::Cell<Option<usize>> = const { std::cell::Cell::new(None) };
}

/// Gives the turns on this thread fewer units, so that the small jobs of a test are done in steps too.
#[cfg(any(test, feature = "sim"))]
pub fn shorten_turns(units: Option<usize>) {
    SHORTENED_TURN_UNITS.set(units);
}
