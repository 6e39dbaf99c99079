//! A test hook that suspends a shard's [jobs](super::jobs) between two steps.
//!
//! A small job ends within a millisecond, so a fault would hardly ever meet one. A suspended job is in the same state
//! as one that takes seconds.

use super::Cnxns;
use super::long_reply::Content;
use super::state::Cnxn;
use crate::types::{CnxnId, SessionId};

/// The kinds of job. The simulator lets each of them meet each of its faults.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum JobKind {
    List,
    Read,
    Replay,
    Restore,
}

#[derive(Clone, Copy, Default)]
pub(super) enum Suspension {
    #[default]
    None,
    /// It begins after so many more steps of this session's jobs.
    Planned(SessionId, usize),
    /// No job has a step, since this connection's job was due.
    Begun(CnxnId),
}

impl JobKind {
    pub const ALL: [JobKind; 4] = [JobKind::List, JobKind::Read, JobKind::Replay, JobKind::Restore];

    /// Takes its result from [`JobKind::ALL`], so that a new kind of content cannot be missing there.
    fn of(content: &Content) -> JobKind {
        let [list, read, replay, restore] = JobKind::ALL;
        match content {
            Content::List(_) => list,
            Content::Read(_) => read,
            Content::Replay(_) => replay,
            Content::Restore(_) => restore,
        }
    }
}

impl Suspension {
    pub(super) fn has_begun(self) -> bool {
        matches!(self, Suspension::Begun(_))
    }

    /// It is the turn of this connection in the queue of jobs.
    pub(super) fn prevents_step(&mut self, cnxn: Option<&Cnxn>) -> bool {
        if let Suspension::Planned(session, steps) = *self
            && let Some(cnxn) = cnxn
            && cnxn.session() == Some(session)
            && cnxn.has_long_reply()
        {
            *self = if steps == 0 { Suspension::Begun(cnxn.id) } else { Suspension::Planned(session, steps - 1) };
        }
        self.has_begun()
    }
}

impl Cnxns {
    /// Suspends all jobs, once those of this session have had so many steps.
    pub fn suspend_jobs(&mut self, session: SessionId, steps: usize) {
        self.flow.jobs.suspension = Suspension::Planned(session, steps);
    }

    pub fn resume_jobs(&mut self) {
        self.flow.jobs.suspension = Suspension::None;
    }

    /// The job at which the suspension has begun, unless it has ended since.
    pub fn suspended_job(&self) -> Option<JobKind> {
        let Suspension::Begun(id) = self.flow.jobs.suspension else { return None };
        Some(JobKind::of(&self.slots.get(id)?.long_replies.front()?.content))
    }
}
