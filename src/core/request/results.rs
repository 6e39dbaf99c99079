//! The results of writes, on their way from the shard that orders them to the client shards.
//!
//! The results of a batch share a few lists: a short record for each write, the encoded replies, and the changes for
//! watches. So a write needs no allocation of its own, and a client shard reads only what it needs.

use super::failures::FailedWrite;
use super::reply::{self, Reply};
use crate::proto::ErrorCode;
use crate::tree::{Changes, ChangesIter, Outcome, Tree};
use crate::types::{CnxnId, SessionId, WallMs, Zxid};

/// Most results whose memory is kept for the next batch.
const RESULTS_KEPT: usize = 4096;
/// The same in bytes, for their replies.
const REPLY_BYTES_KEPT: usize = 128 * RESULTS_KEPT;

/// Writes that become visible together, with the version of the tree that contains all of them.
#[derive(Debug)]
pub struct CommitBatch {
    pub results: Results,
    pub tree: Tree,
}

/// The results of writes, in their order.
#[derive(Default, Debug)]
pub struct Results {
    records: Vec<Record>,
    replies: Vec<u8>,
    /// For the records that have one.
    extras: Vec<Extra>,
    pub changes: Changes,
    /// Only for operators.
    pub failures: Vec<FailedWrite>,
}

#[derive(Clone, Copy, Debug)]
struct Record {
    zxid: Zxid,
    /// Unused without a transaction.
    time: WallMs,
    to: Option<(CnxnId, i32)>,
    reply_bytes: u32,
    is_transaction: bool,
    has_moved: bool,
    has_extra: bool,
}

/// What few results have.
#[derive(Debug)]
struct Extra {
    before: Option<Box<Tree>>,
    session: SessionChange,
}

/// The client that waits for the result of a write. By default, there is none.
#[derive(Default, Debug)]
pub struct Requester {
    /// The connection, and the xid of its request.
    pub to: Option<(CnxnId, i32)>,
    /// The version of the tree before the write, if [reads wait for it](super::writes::Writes::capture).
    pub before: Option<Box<Tree>>,
}

impl Requester {
    /// `tree` is the version before the write.
    #[inline]
    pub fn new(cnxn: CnxnId, xid: i32, capture: bool, tree: &Tree) -> Requester {
        Requester { to: Some((cnxn, xid)), before: capture.then(|| Box::new(tree.clone())) }
    }
}

/// The effect of a write on sessions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SessionChange {
    None,
    /// The session belongs to the connection that waits for the result.
    Opened {
        session: SessionId,
        timeout_ms: i32,
    },
    /// Connections with this session must be closed.
    Closed(SessionId, EndedBy),
}

/// Why a session has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EndedBy {
    Client,
    Expiry,
}

impl EndedBy {
    /// From the xid of the transaction. A leader of either kind expires a session with xid 0.
    pub fn of_xid(xid: i32) -> EndedBy {
        if xid == 0 { EndedBy::Expiry } else { EndedBy::Client }
    }
}

/// One of [`Results`].
#[derive(Clone, Copy, Debug)]
pub struct Committed<'a> {
    /// Of its transaction, or of the last one before a request that needs none.
    pub zxid: Zxid,
    /// See [`Requester`].
    pub to: Option<(CnxnId, i32)>,
    pub before: Option<&'a Tree>,
    /// Empty unless a client of this server waits for it.
    pub reply: Reply<'a>,
    /// Whether the leader refused the request because the session belongs to another connection.
    pub has_moved: bool,
    pub session: &'a SessionChange,
    is_transaction: bool,
}

/// See [`Results::runs`].
#[derive(Clone, Copy, Debug)]
pub struct ResultRun<'a> {
    /// The connection that waits for the results.
    pub cnxn: Option<CnxnId>,
    /// The zxid of the last one.
    pub last: Zxid,
    pub session: &'a SessionChange,
}

impl Committed<'_> {
    /// Takes its changes from those of all results, and passes over earlier ones.
    #[inline]
    pub fn changes<'a>(&self, all: &mut ChangesIter<'a>) -> ChangesIter<'a> {
        if self.is_transaction { all.take_of(self.zxid) } else { ChangesIter::default() }
    }
}

/// The client shard that records the end of a session to which no shard of the server has a connection.
pub const JOURNAL_SHARD: usize = 0;

/// See [`Results::destinations`].
pub struct Destinations {
    with_replies: u64,
    ends_session: bool,
}

impl Destinations {
    /// Whether the shard gets a reply, or may have to act on the end of a session. May also hold for other shards.
    pub fn include(&self, shard: usize, has_cnxns: impl FnOnce() -> bool) -> bool {
        self.with_replies & Destinations::bit(shard) != 0
            || self.ends_session && (shard == JOURNAL_SHARD || has_cnxns())
    }

    fn bit(shard: usize) -> u64 {
        1 << (shard % 64)
    }
}

impl Results {
    /// Adds the result of a write whose changes are in `changes` already. `time` is when the leader accepted it, by its
    /// clock, or `None` if there is no transaction.
    #[inline]
    pub fn push(
        &mut self,
        zxid: Zxid,
        time: Option<WallMs>,
        requester: Requester,
        outcome: &Outcome<'_>,
        session: SessionChange,
    ) {
        let encode = |out: &mut Vec<u8>, xid| reply::encode(out, xid, zxid, outcome);
        self.push_with(zxid, time, requester, has_moved(outcome), session, encode);
    }

    /// Like [`Results::push`], for a transaction on znodes that has succeeded. `body` appends the body of its reply.
    #[inline(always)]
    pub fn push_success(&mut self, zxid: Zxid, time: WallMs, requester: Requester, body: impl FnOnce(&mut Vec<u8>)) {
        let encode = |out: &mut Vec<u8>, xid| reply::encode_success(out, xid, zxid, body);
        self.push_with(zxid, Some(time), requester, false, SessionChange::None, encode);
    }

    /// `encode` appends the reply for an xid.
    #[inline(always)]
    fn push_with(
        &mut self,
        zxid: Zxid,
        time: Option<WallMs>,
        requester: Requester,
        has_moved: bool,
        session: SessionChange,
        encode: impl FnOnce(&mut Vec<u8>, i32),
    ) {
        let Requester { to, before } = requester;
        let start = self.replies.len();
        // A learner makes the replies for its clients from the transactions.
        if let Some((_, xid)) = to.filter(|(cnxn, _)| !cnxn.is_learner()) {
            encode(&mut self.replies, xid);
        }
        let has_extra = before.is_some() || !matches!(session, SessionChange::None);
        if has_extra {
            self.extras.push(Extra { before, session });
        }
        self.records.push(Record {
            zxid,
            time: time.unwrap_or_default(),
            to,
            reply_bytes: u32::try_from(self.replies.len() - start).expect("a frame tells its length in 4 bytes"),
            is_transaction: time.is_some(),
            has_moved,
            has_extra,
        });
    }

    /// Makes room for all of these later results at once.
    pub fn reserve_for<'a>(&mut self, later: impl Iterator<Item = &'a Results> + Clone) {
        self.records.reserve(later.clone().map(Results::len).sum());
        self.replies.reserve(later.clone().map(|results| results.replies.len()).sum());
        let changes = later.map(|results| &results.changes);
        self.changes.reserve(changes.clone().map(Changes::len).sum(), changes.map(Changes::path_bytes).sum());
    }

    /// No results, with room for as many as these, unless they are unusually many. The next batch is probably alike.
    pub fn empty_like(&self) -> Results {
        let mut empty = Results::default();
        if self.len().max(self.changes.len()) <= RESULTS_KEPT
            && self.replies.len() + self.changes.path_bytes() <= REPLY_BYTES_KEPT
        {
            empty.reserve_for(std::iter::once(self));
        }
        empty
    }

    /// Moves later results to the end of these.
    pub fn append(&mut self, later: &mut Results) {
        self.records.append(&mut later.records);
        self.replies.append(&mut later.replies);
        self.extras.append(&mut later.extras);
        self.changes.append(&later.changes);
        self.failures.append(&mut later.failures);
        later.clear();
    }

    pub fn len(&self) -> usize {
        self.records.len()
    }

    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    pub fn last_zxid(&self) -> Option<Zxid> {
        self.records.last().map(|record| record.zxid)
    }

    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = Committed<'_>> {
        let mut replies = &self.replies[..];
        let mut extras = self.extras.iter();
        self.records.iter().map(
            move |&Record { zxid, to, reply_bytes, is_transaction, has_moved, has_extra, .. }| {
                let reply;
                (reply, replies) = replies.split_at(reply_bytes as usize);
                let extra = if has_extra { extras.next() } else { None };
                let before = extra.and_then(|extra| extra.before.as_deref());
                let session = extra.map_or(&SessionChange::None, |extra| &extra.session);
                Committed { zxid, to, before, reply: Reply(reply), has_moved, session, is_transaction }
            },
        )
    }

    /// Joins neighbouring results for the same connection. One that ends a session stays by itself.
    #[inline]
    pub fn runs(&self) -> impl Iterator<Item = ResultRun<'_>> {
        let cnxn = |record: &Record| record.to.map(|(cnxn, _)| cnxn);
        let mut extras = self.extras.iter();
        let runs = self.records.chunk_by(move |a, b| !a.has_extra && !b.has_extra && cnxn(a) == cnxn(b));
        runs.filter_map(<[Record]>::last).map(move |last| {
            let extra = if last.has_extra { extras.next() } else { None };
            let session = extra.map_or(&SessionChange::None, |extra| &extra.session);
            ResultRun { cnxn: cnxn(last), last: last.zxid, session }
        })
    }

    /// When the leader accepted each transaction.
    pub fn times(&self) -> impl Iterator<Item = WallMs> {
        self.records.iter().filter(|record| record.is_transaction).map(|record| record.time)
    }

    pub fn has_transaction(&self, zxid: Zxid) -> bool {
        let record = self.records.get(self.records.partition_point(|record| record.zxid < zxid));
        record.is_some_and(|record| record.zxid == zxid && record.is_transaction)
    }

    /// The effects of all writes on sessions, perhaps without those that have none.
    pub fn session_changes(&self) -> impl Iterator<Item = SessionChange> {
        self.extras.iter().map(|extra| extra.session)
    }

    /// The client shards that need these results even without watches.
    pub fn destinations(&self) -> Destinations {
        let clients = self.records.iter().filter_map(|record| record.to).filter(|(cnxn, _)| !cnxn.is_learner());
        Destinations {
            with_replies: clients.fold(0, |shards, (cnxn, _)| shards | Destinations::bit(cnxn.shard.into())),
            ends_session: self.session_changes().any(|change| matches!(change, SessionChange::Closed(..))),
        }
    }

    /// Removes the results after those of this transaction, and returns them.
    pub fn split_after(&mut self, last: Zxid) -> Results {
        let records = self.records.split_off(self.records.partition_point(|record| record.zxid <= last));
        let reply_bytes: usize = records.iter().map(|record| record.reply_bytes as usize).sum();
        let extras = records.iter().filter(|record| record.has_extra).count();
        Results {
            records,
            replies: self.replies.split_off(self.replies.len() - reply_bytes),
            extras: self.extras.split_off(self.extras.len() - extras),
            changes: self.changes.split_off(last.next()),
            failures: self.failures.split_off(self.failures.partition_point(|failure| failure.zxid <= last)),
        }
    }

    /// Removes all results. Keeps the memory of a usual batch.
    pub fn clear(&mut self) {
        self.records.clear();
        self.records.shrink_to(RESULTS_KEPT);
        self.replies.clear();
        self.replies.shrink_to(REPLY_BYTES_KEPT);
        self.extras.clear();
        self.extras.shrink_to(RESULTS_KEPT);
        self.changes.clear(RESULTS_KEPT);
        self.failures.clear();
        self.failures.shrink_to(RESULTS_KEPT);
    }
}

/// See [`Committed::has_moved`]. Apache's leader refuses each part of a multi.
#[inline]
fn has_moved(outcome: &Outcome<'_>) -> bool {
    let is_moved =
        |outcome: &Outcome<'_>| matches!(outcome, Outcome::Failed(err) if *err == ErrorCode::SessionMoved.code());
    is_moved(outcome) || matches!(outcome, Outcome::Multi(parts) if parts.iter().any(is_moved))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::{Change, ChangeKind, DataTree};

    /// A delete by a client, by a learner's client, and by a client with waiting reads that ends its session.
    fn three(first: i64) -> Results {
        let mut results = Results::default();
        let tree = DataTree::new().tree().clone();
        let client = CnxnId { shard: 0, slot: 0, generation: 0 };
        let writes = [(client, false), (CnxnId::of_learner(1), false), (client, true)];
        for (zxid, (cnxn, is_last)) in (first..).zip(writes) {
            results.changes.push(Change::open(Zxid(zxid), ChangeKind::Deleted, &format!("/{zxid}")));
            let session =
                if is_last { SessionChange::Closed(SessionId(zxid), EndedBy::Client) } else { SessionChange::None };
            let requester = Requester::new(cnxn, zxid as i32, is_last, &tree);
            results.push(Zxid(zxid), Some(WallMs(zxid)), requester, &Outcome::Deleted, session);
        }
        results
    }

    fn check(results: &Results, zxids: std::ops::Range<i64>) {
        assert!(results.times().eq(zxids.clone().map(WallMs)));
        assert!(results.changes.iter().map(|change| change.path).eq(zxids.clone().map(|zxid| format!("/{zxid}"))));
        for (result, zxid) in results.iter().zip(zxids) {
            let reply = (!result.reply.0.is_empty()).then(|| result.reply.header().zxid);
            assert_eq!(reply, (zxid % 3 != 2).then_some(Zxid(zxid)), "only clients of this server get replies");
            assert_eq!(result.before.is_some(), zxid % 3 == 0);
            assert_eq!(*result.session == SessionChange::Closed(SessionId(zxid), EndedBy::Client), zxid % 3 == 0);
        }
    }

    #[test]
    fn results_keep_their_parts_when_lists_are_joined_and_split() {
        for last in 0..=6 {
            let mut results = three(1);
            let mut later = three(4);
            results.append(&mut later);
            check(&later, 0..0);
            check(&results.split_after(Zxid(last)), last + 1..7);
            check(&results, 1..last + 1);
        }
    }
}
