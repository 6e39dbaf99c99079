//! Handles the output of the ordering shard: commits, with their watch events and replies, and replies outside the
//! commit order.

use super::close_reason::CloseReason;
use super::state::Pending;
use super::{Cnxns, Counters, large_replies};
use crate::planted::{self, Bug};
use crate::proto::keeper::Dialect;
use crate::proto::op::OpCode;
use crate::request::messages::OrderingReply;
use crate::request::results::{CommitBatch, Committed, Results, SessionChange};
use crate::tree::watch::Slot;
use crate::tree::{ChangesIter, Tree};
use crate::types::{CnxnId, Instant, Zxid};
use crate::work::{Job, cost};

/// The replies of a batch of commits.
#[derive(Default)]
pub(super) struct ReplyCounts {
    /// Connections that have got one, some of them several times.
    slots: Vec<Slot>,
    /// The time in ms and the length of the last replies, which are not counted yet. Most neighbours are alike.
    alike: (u64, usize),
    uncounted: u64,
}

impl ReplyCounts {
    fn add(&mut self, ms: u64, frame_bytes: usize, counters: &mut Counters) {
        if self.alike != (ms, frame_bytes) {
            self.count(counters);
            self.alike = (ms, frame_bytes);
        }
        self.uncounted += 1;
    }

    fn count(&mut self, counters: &mut Counters) {
        if self.uncounted > 0 {
            counters.wrote(self.alike.0, self.alike.1, std::mem::take(&mut self.uncounted));
        }
    }
}

impl Cnxns {
    /// Answers reads from this version from now on, unless a newer one is known.
    pub fn catch_up(&mut self, tree: Tree) {
        if tree.zxid() > self.tree.zxid() {
            self.set_tree(tree);
        }
    }

    /// Whether the shard needs every commit. Otherwise it needs only those with a reply to it or with the end of a
    /// session, provided that it catches up before it handles input.
    pub fn needs_all_commits(&self) -> bool {
        // A long reply may be about to restore watches.
        let may_watch = !self.watches.is_empty() || !self.flow.jobs.is_empty();
        may_watch || !self.flow.for_tree.is_empty() || self.recorder.audit.is_some()
    }

    /// The next answers on this connection include this transaction. A client of another shard may have seen it, and
    /// the client of this connection may know that.
    pub fn require_zxid(&mut self, id: CnxnId, shown: Zxid) {
        let mut is_behind = shown > self.tree.zxid() && self.admission.role.is_some();
        if planted::is(Bug::ReadBehindOthers) {
            is_behind = false;
        }
        if is_behind && let Some(cnxn) = self.slots.get_mut(id) {
            cnxn.min_zxid = shown;
        }
    }

    /// Handles writes that have become visible.
    pub fn committed(&mut self, now: Instant, batch: &CommitBatch) {
        self.now = now;
        let results = &batch.results;
        self.journal_commits(now, results);
        if self.is_empty() && self.recorder.audit.is_none() {
            return self.catch_up(batch.tree.clone());
        }
        self.counters.queues.batch(results.len(), &self.flow.queued);
        let mut replied = std::mem::take(&mut self.recorder.replied);
        let has_watches = !self.watches.is_empty();
        let sent_before = self.counters.sent;
        self.deliver_results(now, results, &mut replied);
        if has_watches {
            let steps = results.changes.len() + (self.counters.sent - sent_before) as usize;
            let first_path = || results.changes.iter().next().map(|change| change.path.to_owned());
            self.work.spend_on(cost::WATCH * steps, || Job::Events(first_path().unwrap_or_default()));
        }
        self.catch_up(batch.tree.clone());
        self.counters.namespaces.confirm(|path| self.tree.get(path).is_some());
        replied.slots.sort_unstable();
        replied.slots.dedup();
        let cnxns = replied.slots.len();
        let mut released = 0;
        for slot in replied.slots.drain(..) {
            let behind = self.waiting_at(slot);
            self.answer_reads(now, slot, None);
            released += self.counters.queues.drained(behind, self.waiting_at(slot));
        }
        self.counters.queues.batch_done(cnxns, released);
        self.recorder.replied = replied;
        self.balance();
    }

    /// Number of unanswered requests of a connection.
    fn waiting_at(&self, slot: Slot) -> usize {
        self.slots.at(slot).map_or(0, |cnxn| cnxn.pending.len())
    }

    /// Handles a reply of the ordering shard outside the order of commits.
    pub fn on_ordering_reply(&mut self, now: Instant, reply: &OrderingReply) {
        match reply {
            OrderingReply::Attached { cnxn, session } => self.attached(now, *cnxn, *session),
            OrderingReply::Synced(cnxn) => {
                let Some(found) = self.slots.get_mut(*cnxn) else { return };
                if let Some(rest) = found.overtaken_syncs.checked_sub(1) {
                    found.overtaken_syncs = rest;
                    return;
                }
                let waiting = found.pending.iter_mut().find_map(|pending| match pending {
                    Pending::Sync { synced: synced @ false, .. } => Some(synced),
                    _ => None,
                });
                *waiting.expect("each sync is answered once") = true;
                self.answer_reads(now, cnxn.slot, None);
            }
            OrderingReply::Replied(_, results) => {
                let mut replied = ReplyCounts::default();
                self.journal_commits(now, results);
                self.deliver_results(now, results, &mut replied);
                for slot in replied.slots {
                    self.answer_reads(now, slot, None);
                }
            }
            OrderingReply::Throttled(cnxn) => self.close(*cnxn, CloseReason::Throttled),
            OrderingReply::Close(cnxn) => self.close(*cnxn, CloseReason::SessionMoved),
            OrderingReply::Moved(cnxn) => self.moved(*cnxn),
            OrderingReply::Undecided(cnxn) => self.close(*cnxn, CloseReason::Undecided),
            OrderingReply::Ended(cnxn) => self.close(*cnxn, CloseReason::SessionClosed),
            OrderingReply::SessionUnknown(cnxn) => self.close(*cnxn, CloseReason::SessionInReadOnlyMode),
            OrderingReply::NoSpace(cnxn) => self.close(*cnxn, CloseReason::NoAnswer),
            OrderingReply::Lease(grant) => self.lease_granted(now, *grant),
            OrderingReply::FirstTimeout(cnxn, timeout_ms) => {
                let timeout_ms = u32::try_from(*timeout_ms).ok();
                if let Some(cnxn) = self.slots.get_mut(*cnxn) {
                    cnxn.lease.first_timeout_ms = timeout_ms;
                }
            }
            OrderingReply::Revalidated { cnxn, valid: true, .. } => self.revalidated(*cnxn),
            OrderingReply::Revalidated { .. } => {}
        }
        self.balance();
    }

    /// Sends the events and the replies of writes.
    fn deliver_results(&mut self, now: Instant, results: &Results, replied: &mut ReplyCounts) {
        let mut watched = results.changes.iter();
        let mut audited = results.changes.iter();
        for commit in results.iter() {
            if let Some(audit) = &mut self.recorder.audit {
                audit.committed(&commit, commit.changes(&mut audited));
            }
            self.commit(now, &commit, &mut watched, replied);
        }
        replied.count(&mut self.counters);
        self.recorder.reads.failures.note(&results.failures, self.settings.shard);
        self.recorder.journal.replied(results, &self.tree);
    }

    /// Sends the events of a commit, then its reply. `changes` are those of the batch that nobody has taken yet.
    fn commit(
        &mut self,
        now: Instant,
        commit: &Committed<'_>,
        changes: &mut ChangesIter<'_>,
        replied: &mut ReplyCounts,
    ) {
        let mut own = commit.to.filter(|(cnxn, _)| cnxn.shard == self.settings.shard);
        if own.is_some_and(|(cnxn, _)| self.slots.get(cnxn).is_none()) {
            self.counters.stale_replies += 1;
            own = None;
        }
        if let Some((cnxn, _)) = own
            && commit.has_moved
        {
            // For the leader, the client uses another connection. So this one is closed without a reply. If the client
            // is still here, it reconnects, which corrects the leader.
            return self.close(cnxn, CloseReason::SessionMoved);
        }
        if let Some((cnxn, _)) = own
            && let Some(before) = commit.before
        {
            self.answer_reads(now, cnxn.slot, Some(before));
        }
        if planted::is(Bug::ReplyBeforeEvent)
            && let Some((cnxn, xid)) = own.take()
        {
            self.reply(now, cnxn, xid, commit, replied);
        }
        if !self.watches.is_empty() {
            let changes = commit.changes(changes);
            match commit.session {
                SessionChange::Closed(..) => self.fire_deletions(changes),
                _ => {
                    for change in changes {
                        self.fire(change);
                    }
                }
            }
        }
        if let Some((cnxn, xid)) = own {
            self.reply(now, cnxn, xid, commit, replied);
        }
        if let SessionChange::Closed(session, _) = *commit.session
            && let Some(slot) = self.slots.by_session.remove(&session)
            && let Some(cnxn) = self.slots.at_mut(slot)
        {
            if own.is_some_and(|(requester, _)| requester == cnxn.id) {
                cnxn.close_in_order(CloseReason::SessionClosed);
            } else {
                cnxn.close(CloseReason::SessionClosed);
            }
            self.ready.push(slot);
        }
    }

    fn reply(&mut self, now: Instant, id: CnxnId, xid: i32, commit: &Committed<'_>, replied: &mut ReplyCounts) {
        if replied.slots.last() != Some(&id.slot) {
            replied.slots.push(id.slot);
            self.ready.push(id.slot);
        }
        self.deliver_events_to(id.slot);
        let cnxn = &mut self.slots[id.slot];
        if let SessionChange::Opened { session, .. } = *commit.session {
            self.counters.ops.add_session();
            cnxn.counts.opened(commit.zxid, now);
            return self.establish(now, id, session);
        }
        if cnxn.close.is_some() {
            // A connection that is being closed gets no further replies.
            return;
        }
        let front = self.flow.queued.remove(cnxn);
        let Some(Pending::Write { xid: expected, op, since, is_timed, form, charge, .. }) = front else {
            panic!("the next reply of {id:?} belongs to {front:?}, not to a write");
        };
        assert_eq!(expected, xid, "replies of {id:?} must have the order of its requests");
        if is_timed {
            self.recorder.writes.answered(id, commit.zxid);
        }
        if let Some(charge) = charge {
            charge.settle(now, op, commit.reply);
        }
        let before = cnxn.out.len();
        match form {
            Some(form) => form.encode(&mut cnxn.out, commit.reply),
            None => cnxn.out.extend_from_slice(commit.reply.0),
        }
        if op == OpCode::GetData && commit.reply.header().err == 0 {
            // The client knows the features of ClickHouse's Keeper now.
            cnxn.dialect = Dialect::Keeper;
        }
        let bytes = cnxn.out.len() - before;
        if op == OpCode::GetEphemerals {
            self.recorder.large_replies.record(now, cnxn.peer, op, large_replies::first_ephemeral(commit.reply), bytes);
        }
        self.recorder.answered(cnxn, op, xid, commit.zxid, since, now);
        self.counters.ops.add(op, 1);
        if op.is_write() {
            replied.add(now.since_ms(since), bytes, &mut self.counters);
        } else {
            self.counters.read(now.since_ms(since), bytes);
        }
    }
}
