//! Answers reads from a version of the tree.

use std::sync::Arc;

use super::close_reason::CloseReason;
use super::long_reply::{Content, ListReply, LongReply, listed_at_once_max};
use super::read_samples::ReadSample;
use super::state::{Cnxn, JobClass, Pending};
use super::{Cnxns, Counters, Recorder, large_replies, long_work, namespaces};
use crate::proto::ErrorCode;
use crate::proto::client::{Id, ReplyHeader};
use crate::proto::keeper::Dialect;
use crate::proto::op::{OpCode, ReadOp};
use crate::request::long_read::LongRead;
use crate::request::recent_changes::HistoryLost;
use crate::request::set_watches::LongRestore;
use crate::request::{read, reply};
use crate::tree::Tree;
use crate::tree::watch::{Slot, WatchUnit};
use crate::types::{Instant, Zxid};
use crate::work::{self, Job, WorkBudget};

/// Length and header of a reply, without a body.
const ERROR_REPLY_BYTES: usize = 4 + 16;
/// A replay gets this fraction of a turn with its request. That completes one without events, once the index is there.
const REPLAY_FRACTION_AT_ONCE: usize = 8;

/// A read that is not decoded yet.
#[derive(Clone, Copy)]
pub(super) struct ReadRequest<'a> {
    /// When it arrived.
    pub(super) since: Instant,
    pub(super) xid: i32,
    pub(super) op: OpCode,
    pub(super) body: &'a [u8],
    /// The client's identities at that time.
    pub(super) ids: &'a [Id],
}

impl Cnxns {
    /// Answers the reads at the start of a connection's queue, from `tree` or from the newest version. With `tree`,
    /// later requests are committed, so their syncs need no answer of the leader.
    pub(super) fn answer_reads(&mut self, now: Instant, slot: Slot, tree: Option<&Tree>) {
        self.deliver_events_to(slot);
        while let Some(cnxn) = self.slots.at_mut(slot)
            && cnxn.close.is_none()
            && cnxn.pending.front().is_some_and(|pending| pending.is_ready(tree.is_some()))
            && let Some(pending) = self.flow.queued.remove(cnxn)
        {
            let (xid, op, body, ids, since) = match pending {
                Pending::Read { xid, op, body, ids, since, .. } => (xid, op, body, ids, since),
                Pending::Sync { xid, body, synced, since, .. } => {
                    cnxn.overtaken_syncs += u32::from(!synced);
                    (xid, OpCode::Sync, body, Arc::clone(&cnxn.ids), since)
                }
                Pending::Ping { xid, .. } => {
                    self.answer_ping_in_order(now, slot, xid, tree.unwrap_or(&self.tree).zxid());
                    continue;
                }
                Pending::Refused { xid, code } => {
                    cnxn.put_header(xid, tree.unwrap_or(&self.tree).zxid(), code.code(), &mut self.counters);
                    self.ready.push(slot);
                    continue;
                }
                Pending::Unknown { xid, op } => {
                    cnxn.put_header(xid, Zxid(-1), ErrorCode::Unimplemented.code(), &mut self.counters);
                    self.ready.push(slot);
                    return cnxn.close_in_order(CloseReason::UnknownOperation(op));
                }
                Pending::Write { .. } => unreachable!("it is not ready"),
            };
            self.answer_read(now, slot, ReadRequest { since, xid, op, body: &body, ids: &ids }, tree);
        }
    }

    /// Answers one read, from `tree` or from the newest version. A long reply is continued in later turns.
    pub(super) fn answer_read(&mut self, now: Instant, slot: Slot, request: ReadRequest<'_>, tree: Option<&Tree>) {
        let ReadRequest { since, xid, op, body, ids } = request;
        let Cnxns { tree: newest, watches, slots, settings, ready, counters, recent, lists, .. } = self;
        let Some(cnxn) = slots.at_mut(slot) else { return };
        if cnxn.is_overfull() {
            // The requested data has grown since: see `awaited_bytes`.
            ready.push(slot);
            return cnxn.abort(CloseReason::NotReading);
        }
        let tree = tree.unwrap_or(newest);
        let before = cnxn.out.len();
        let rules = &settings.rules;
        let request_bytes_max =
            (cnxn.dialect == Dialect::Keeper).then_some(Dialect::Keeper.frame_bytes_max(settings.frame_bytes_max));
        let restores_from = (JobClass::of(op) == JobClass::SetWatches).then(|| watches.added(WatchUnit::Count));
        let reader = read::Reader { tree, watches, lists, recent, slot, ids, rules, request_bytes_max, exceeded: None };
        let rest = begin_reply(now, cnxn, reader, request, settings.watch_replay, counters);
        if let Some(from) = restores_from {
            self.flow.jobs.pause_restores(watches.added(WatchUnit::Count) - from);
        }
        match rest {
            Ok(None) => {}
            Ok(Some(content)) => {
                let subject = if cnxn.dialect == Dialect::Keeper {
                    None
                } else {
                    large_replies::subject(op, body).map(Box::from)
                };
                self.work.spend(long_work::read_units(tree, op, body, 0));
                let at = cnxn.out.len();
                let header = ReplyHeader { xid, zxid: tree.zxid(), err: 0 };
                cnxn.long_replies.push_back(LongReply {
                    subject,
                    request_bytes: body.len(),
                    ..LongReply::new(at, op, header, since, content)
                });
                self.flow.jobs.enqueue(cnxn);
                self.limits.deferred.recount_jobs(cnxn);
                self.count_deferred();
                return self.check_watch_limit();
            }
            Err(HistoryLost) => {
                ready.push(slot);
                return cnxn.close(CloseReason::HistoryLost);
            }
        }
        if let Some(restoring) = &mut cnxn.restoring {
            restoring.finish_reply(&mut cnxn.out);
        }
        self.recorder.answered(cnxn, op, xid, tree.zxid(), since, now);
        let bytes = cnxn.out.len() - before;
        cnxn.out_largest = cnxn.out_largest.max(bytes);
        if long_work::is_charged(op, body.len(), bytes) {
            let path = || namespaces::path(op, body).map(|path| String::from_utf8_lossy(path).into_owned());
            let job = || Job::Read(cnxn.session().unwrap_or_default(), path());
            self.work.spend_on(long_work::read_units(tree, op, body, bytes), job);
        }
        self.recorder.record_read(now, cnxn, request, bytes);
        // A reply without a body is an error, for example about a missing znode.
        if bytes > ERROR_REPLY_BYTES {
            counters.namespaces.read(op, body, bytes, |path| tree.get(path).is_some());
        }
        counters.ops.add(op, 1);
        counters.read(now.since_ms(since), bytes);
        ready.push(slot);
        self.check_watch_limit();
    }
}

/// Appends the reply to the connection's output. Returns the rest of it instead, if it takes several steps.
#[inline(always)]
fn begin_reply(
    now: Instant,
    cnxn: &mut Cnxn,
    mut reader: read::Reader<'_>,
    request: ReadRequest<'_>,
    watch_replay: bool,
    counters: &mut Counters,
) -> Result<Option<Content>, HistoryLost> {
    let ReadRequest { xid, op, body, ids, .. } = request;
    let zxid = reader.tree.zxid();
    let decoded = ReadOp::decode_as(cnxn.dialect, op, body);
    let Ok(read) = &decoded else {
        reply::encode_header(&mut cnxn.out, xid, zxid, ErrorCode::MarshallingError.code());
        return Ok(None);
    };
    if let ReadOp::SetWatches(watches) = read {
        if watches.is_persistent() && watch_replay {
            let mut replay = reader.replay(now, xid, watches, cnxn.timeout_ms());
            let mut budget = WorkBudget::of(work::turn_units() / REPLAY_FRACTION_AT_ONCE);
            let is_complete = replay.step(reader.recent, &mut budget, &mut cnxn.out)?;
            if !is_complete {
                return Ok(Some(Content::Replay(Box::new(replay))));
            }
            cnxn.report_gap(&replay, counters);
            return Ok(None);
        }
        // Later requests of the connection must find all these watches.
        if cnxn.pending.is_empty()
            && cnxn.long_replies.is_empty()
            && let Some(restore) = LongRestore::new(&reader, xid, watches)
        {
            return Ok(Some(Content::Restore(Box::new(restore))));
        }
    }
    if let Some(list) = reader.long_list(read, listed_at_once_max()) {
        let reply = ListReply::new(ReplyHeader { xid, zxid, err: 0 }, list, ids, reader.rules);
        return Ok(Some(Content::List(Some(Box::new(reply)))));
    }
    if !reader.answer(xid, read, &mut cnxn.out) {
        return Ok(Some(Content::Read(Box::new(LongRead::new(&reader, xid, cnxn.dialect, op, body)))));
    }
    cnxn.report_limit(reader.exceeded);
    Ok(None)
}

impl Recorder {
    /// Samples a read whose reply has `bytes`, and records the reply if it is large.
    #[inline(always)]
    fn record_read(&mut self, now: Instant, cnxn: &Cnxn, request: ReadRequest<'_>, bytes: usize) {
        let ReadRequest { op, body, .. } = request;
        if bytes >= large_replies::LARGE_REPLY_BYTES
            && cnxn.dialect != Dialect::Keeper
            && let Some(path) = large_replies::subject(op, body)
        {
            self.large_replies.record(now, cnxn.peer, op, path, bytes);
        }
        if let Some(path) = namespaces::path(op, body) {
            self.reads.note(ReadSample { session: cnxn.session().unwrap_or_default(), path, bytes: bytes as u32 });
        }
    }
}
