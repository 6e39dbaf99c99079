//! The queue of jobs: reads that take several turns, such as a long list or the restore of thousands of watches.
//!
//! If all jobs took turns, a herd of clients would finish together at the end, with all their replies in memory at
//! once. Clients that time out before then would begin again, and none would ever finish. So only the first few jobs
//! run, in the order of their arrival. The request of any other one stays undecoded in its connection's input, where
//! the server answers the pings behind it, and notices if the client leaves.
//!
//! Each class of jobs has its own order. So a list does not wait for a herd that restores its watches.
//!
//! A job gives up its place while its client does not read, and then gets it back. So a slow reader delays nobody.

use std::collections::BTreeMap;

use super::Cnxns;
use super::close_reason::CloseReason;
use super::long_reply::{Content, LongReply};
use super::restoring::Restoring;
use super::state::{Cnxn, Grant, JobClass, JobTicket};
#[cfg(feature = "sim")]
use super::suspension::Suspension;
use super::wait::Wait;
use crate::proto::op::OpCode;
use crate::request::long_read::{ShardState, bytes_per_step};
use crate::types::CnxnId;
use crate::work::{self, cost};

/// So many jobs of a class take turns, so that one very long job does not delay all others. Further ones wait.
pub(super) const RUNNING_MAX: usize = 4;

/// The connections whose job can continue or begin. Each has at most one entry.
#[derive(Default)]
pub(super) struct JobQueue {
    cnxns: BTreeMap<JobTicket, CnxnId>,
    next_number: u64,
    /// The running job with the next ticket after this one has the next step.
    last_step: Option<JobTicket>,
    /// The turns until the next `setWatches` may begin.
    restore_pause_turns: usize,
    #[cfg(feature = "sim")]
    pub(super) suspension: Suspension,
}

/// What the queue can do with an entry.
#[derive(PartialEq)]
enum JobState {
    /// Its request waits in the input.
    Waiting,
    /// Its connection is about to read the request.
    Admitted,
    Running,
    /// It is complete, or waits for something else. Then it is queued again.
    Inactive,
}

impl JobClass {
    const ALL: [JobClass; 3] = [JobClass::SetWatches, JobClass::List, JobClass::MultiRead];

    pub(super) fn of(op: OpCode) -> JobClass {
        match op {
            OpCode::SetWatches | OpCode::SetWatches2 => JobClass::SetWatches,
            OpCode::MultiRead => JobClass::MultiRead,
            _ => JobClass::List,
        }
    }
}

impl JobQueue {
    #[inline(always)]
    pub(super) fn is_empty(&self) -> bool {
        self.cnxns.is_empty()
    }

    /// Queues a connection, at its old place if it still has a ticket.
    pub(super) fn enqueue(&mut self, cnxn: &mut Cnxn) {
        let class = cnxn.long_replies.front().map_or(cnxn.large_read_class, |reply| JobClass::of(reply.op));
        let ticket = *cnxn.job_ticket.get_or_insert(JobTicket { class, number: self.next_number });
        self.next_number += 1;
        self.cnxns.insert(ticket, cnxn.id);
    }

    /// The connection's job has ended, so its next one goes to the end of the queue. But all requests that restore the
    /// watches of a client count as one job, because the client starts again with the first if it reconnects.
    pub(super) fn finish(&mut self, cnxn: &mut Cnxn) {
        let Some(ticket) = cnxn.job_ticket else { return };
        self.cnxns.remove(&ticket);
        if !cnxn.restoring.is_some_and(Restoring::keeps_job_ticket) {
            cnxn.job_ticket = None;
        }
    }

    /// A `setWatches` has set so many watches in one step, as it must if one of them is persistent. The next one waits
    /// for as many turns as that work is worth. Otherwise each turn could have such a step, and a small request that
    /// needs ten turns would wait for ten of them.
    pub(super) fn pause_restores(&mut self, watches: usize) {
        let turns = watches * cost::RESTORE_WATCH / work::turn_units();
        self.restore_pause_turns = self.restore_pause_turns.max(turns);
    }

    /// A pause ends early if no job waits, because turns are counted only while there is deferred work.
    fn count_turn(&mut self) {
        self.restore_pause_turns = if self.is_empty() { 0 } else { self.restore_pause_turns.saturating_sub(1) };
    }

    /// The jobs of a class, in order.
    fn of_class(&self, class: JobClass) -> impl Iterator<Item = (JobTicket, CnxnId)> {
        let tickets = JobTicket { class, number: 0 }..JobTicket { class, number: u64::MAX };
        self.cnxns.range(tickets).map(|(ticket, id)| (*ticket, *id))
    }
}

impl Cnxn {
    fn job_state(&self) -> JobState {
        match self.long_replies.front() {
            Some(reply) if reply.is_parked => JobState::Inactive,
            Some(_) => JobState::Running,
            None if self.close.is_some() => JobState::Inactive,
            None if self.wait == Some(Wait::Job) => JobState::Waiting,
            None if self.wait.is_none() && self.grant == Grant::Job => JobState::Admitted,
            None => JobState::Inactive,
        }
    }
}

impl Cnxns {
    /// Whether [`Cnxns::run_jobs`] can do anything.
    #[inline]
    pub(super) fn has_runnable_jobs(&self) -> bool {
        #[cfg(feature = "sim")]
        if self.flow.jobs.suspension.has_begun() {
            return false;
        }
        let is_runnable = |(_, id)| self.job_state(id) != JobState::Waiting;
        !self.flow.jobs.is_empty() && (!self.flow.output_is_full || self.first_jobs().any(is_runnable))
    }

    /// Gives each of the first jobs a step, while the turn lasts.
    pub(super) fn run_jobs(&mut self) {
        self.flow.jobs.count_turn();
        let mut first: Vec<(JobTicket, CnxnId)> = self.first_jobs().collect();
        let earlier = first.partition_point(|(ticket, _)| Some(*ticket) <= self.flow.jobs.last_step);
        first.rotate_left(earlier);
        for (ticket, id) in first {
            if self.work.is_spent() {
                break;
            }
            #[cfg(feature = "sim")]
            if self.flow.jobs.suspension.prevents_step(self.slots.get(id)) {
                break;
            }
            self.flow.jobs.last_step = Some(ticket);
            match self.job_state(id) {
                JobState::Waiting if self.may_admit(ticket) => self.admit_job(id),
                JobState::Running if !self.awaits_same_list(ticket, id) => {
                    self.continue_long_reply(id);
                    self.work.spend(cost::SEND);
                }
                JobState::Waiting | JobState::Admitted | JobState::Running => {}
                JobState::Inactive => self.remove_job(ticket, id),
            }
        }
        self.check_watch_limit();
    }

    /// The jobs that may run now.
    fn first_jobs(&self) -> impl Iterator<Item = (JobTicket, CnxnId)> {
        let count = if self.limits.deferred.holds_jobs() { 1 } else { RUNNING_MAX };
        JobClass::ALL.into_iter().flat_map(move |class| self.flow.jobs.of_class(class).take(count))
    }

    fn job_state(&self, id: CnxnId) -> JobState {
        self.slots.get(id).map_or(JobState::Inactive, Cnxn::job_state)
    }

    /// Whether a waiting job may begin now. After a pause, the oldest one is first.
    fn may_admit(&self, ticket: JobTicket) -> bool {
        let is_paused = ticket.class == JobClass::SetWatches && self.flow.jobs.restore_pause_turns > 0;
        let mut earlier = self.flow.jobs.of_class(ticket.class).take_while(|(other, _)| *other < ticket);
        !self.flow.output_is_full && !is_paused && earlier.all(|(_, other)| self.job_state(other) != JobState::Waiting)
    }

    fn admit_job(&mut self, id: CnxnId) {
        let cnxn = &mut self.slots[id.slot];
        cnxn.wait = None;
        cnxn.grant = Grant::Job;
        self.work.spend(cnxn.large_read_units);
        self.ready.push(id.slot);
    }

    fn remove_job(&mut self, ticket: JobTicket, id: CnxnId) {
        self.flow.jobs.cnxns.remove(&ticket);
        // The throttle comes after this queue. A request that had to pass both at the same time might never do so.
        if let Some(cnxn) = self.slots.get_mut(id)
            && cnxn.grant == Grant::Job
            && cnxn.wait != Some(Wait::Throttle)
        {
            cnxn.grant = Grant::None;
        }
    }

    /// Whether an earlier job builds the list that this one will then find in the cache.
    fn awaits_same_list(&self, ticket: JobTicket, id: CnxnId) -> bool {
        let path_of = |id| self.slots.get(id)?.long_replies.front()?.shared_list();
        let Some(path) = path_of(id) else { return false };
        let mut earlier = self.flow.jobs.of_class(ticket.class).take_while(|(other, _)| *other < ticket);
        earlier.any(|(_, other)| path_of(other) == Some(path))
    }

    /// Does one step of the first long reply of a connection.
    fn continue_long_reply(&mut self, id: CnxnId) {
        self.deliver_events_to(id.slot);
        let cnxn = &mut self.slots[id.slot];
        let Some(reply) = cnxn.long_replies.front_mut() else { return };
        if matches!(reply.content, Content::Read(_) | Content::Replay(_)) {
            reply.is_parked = reply.at >= bytes_per_step();
            if reply.is_parked {
                return;
            }
            // The client keeps up.
            cnxn.heard = self.now;
        }
        if reply.follows_newest_version() {
            // Its connection has no other request. So all later output is events, which must come first.
            reply.at = cnxn.out.len();
        }
        let shard =
            ShardState { tree: &self.tree, watches: &mut self.watches, lists: &mut self.lists, recent: &self.recent };
        let Ok((mut next, is_complete)) = reply.step(shard, &mut self.work) else {
            return self.close(id, CloseReason::HistoryLost);
        };
        reply.bytes += next.len();
        if is_complete && let Some(restoring) = &mut cnxn.restoring {
            restoring.finish_reply(&mut next);
        }
        if !next.is_empty() {
            cnxn.insert_before_long_replies(next);
            self.ready.push(id.slot);
        }
        if is_complete && let Some(complete) = cnxn.long_replies.pop_front() {
            self.complete_long_reply(id, complete);
        }
        self.limits.deferred.recount_jobs(&mut self.slots[id.slot]);
    }

    fn complete_long_reply(&mut self, id: CnxnId, reply: LongReply) {
        let LongReply { op, header, since, bytes, content, subject, .. } = reply;
        let now = self.now;
        let cnxn = &mut self.slots[id.slot];
        self.flow.jobs.finish(cnxn);
        if cnxn.has_long_reply() {
            self.flow.jobs.enqueue(cnxn);
        }
        if let Some(path) = subject {
            self.recorder.large_replies.record(now, cnxn.peer, op, &path, bytes);
        }
        match content {
            Content::List(_) | Content::Restore(_) => {}
            Content::Read(read) => {
                cnxn.report_limit(read.exceeded());
                self.counters.namespaces.read(op, read.body(), bytes, |path| self.tree.get(path).is_some())
            }
            Content::Replay(replay) => cnxn.report_gap(&replay, &mut self.counters),
        }
        self.recorder.answered(cnxn, op, header.xid, header.zxid, since, now);
        self.counters.ops.add(op, 1);
        self.counters.read(now.since_ms(since), bytes);
        self.ready.push(id.slot);
    }
}
