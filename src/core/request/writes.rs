//! Writes on their way from a client's connection to the shard that orders them.
//!
//! Many clients send several writes at once. These travel together, in the bytes that the client has sent: the client's
//! shard adds what it can [precompute](super::precompute), and the ordering shard reads them in place. So only a multi
//! needs allocations of its own, and a reference count that two cores change.

use std::ops::RangeBounds;
use std::sync::Arc;

use bytes::Bytes;

use super::precompute::Precomputed;
use crate::proto::ErrorCode;
use crate::proto::client::Id;
use crate::proto::frame::Request;
use crate::proto::keeper::{Dialect, FeatureQuery};
use crate::proto::op::{OpCode, Target, WriteOp};
use crate::tree::{Prefetch, Tree};
use crate::types::{CnxnId, SessionId};

/// The sender of some writes.
#[derive(Clone, Debug)]
pub struct Writer {
    /// The connection that waits for the replies.
    pub cnxn: CnxnId,
    pub session: SessionId,
    /// The identities of the connection when the requests arrived.
    pub ids: Arc<Vec<Id>>,
    pub dialect: Dialect,
}

/// Writes that a session has sent one after the other, at least one. If there are several, each of them
/// [writes znodes](OpCode::writes_znodes).
#[derive(Clone, Debug)]
pub struct Writes {
    pub writer: Writer,
    /// Set if reads of the same session came between its previous write and the first of these. They need the version
    /// of the tree before it.
    pub capture: bool,
    /// Whether the client sends one write at a time.
    pub is_single: bool,
    /// Complete requests.
    frames: Bytes,
    count: usize,
    /// One for each request after [`Writes::precompute`]. Empty before.
    precomputed: Vec<Precomputed>,
}

/// One of [`Writes`].
#[derive(Debug)]
pub struct WriteRequest<'a> {
    pub writer: &'a Writer,
    /// As the client sent it.
    pub sent: Request<'a>,
    pub op: WriteOp<'a>,
    /// See [`Writes::capture`].
    pub capture: bool,
}

impl Writes {
    /// `frames` must be exactly `count` requests.
    pub fn new(writer: Writer, frames: Bytes, count: usize) -> Writes {
        debug_assert_eq!(Request::all(&frames).count(), count);
        Writes { writer, capture: false, is_single: false, frames, count, precomputed: Vec::new() }
    }

    /// A single request, which may have any operation.
    pub fn one(writer: Writer, request: Request<'_>) -> Writes {
        let mut frame = Vec::with_capacity(request.frame_bytes());
        request.put(&mut frame);
        Writes::new(writer, frame.into(), 1)
    }

    /// Frames from another server. `None` unless they are complete requests that write znodes.
    pub fn checked(writer: Writer, frames: Bytes) -> Option<Writes> {
        let writes_znodes = |request: &Request<'_>| OpCode::from_wire(request.op).is_some_and(OpCode::writes_znodes);
        let valid = Request::all(&frames).take_while(writes_znodes);
        let (count, bytes) = valid.fold((0, 0), |(count, bytes), request| (count + 1, bytes + request.frame_bytes()));
        (count > 0 && bytes == frames.len()).then(|| Writes::new(writer, frames, count))
    }

    /// Number of requests.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Number of parts in the precomputed multis whose number of parts is in `sizes`. A learner only forwards them, and
    /// so has none.
    pub fn multi_parts(&self, sizes: impl RangeBounds<usize>) -> usize {
        self.precomputed.iter().map(Precomputed::parts).filter(|parts| sizes.contains(parts)).sum()
    }

    /// Whether one of the requests may create a quota.
    #[inline]
    pub fn creates_in_quotas(&mut self) -> bool {
        self.precompute();
        self.precomputed.iter().any(|it| matches!(it, Precomputed::InQuotas))
    }

    /// Size of the requests on the wire.
    pub fn bytes(&self) -> usize {
        self.frames.len()
    }

    /// The operation of the first request, if it is known.
    pub fn first_op(&self) -> Option<OpCode> {
        Request::all(&self.frames).next().and_then(|first| OpCode::from_wire(first.op))
    }

    pub fn first(&self) -> WriteRequest<'_> {
        self.iter().next().expect("there is at least one")
    }

    /// Decodes the requests.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = WriteRequest<'_>> {
        let writer = &self.writer;
        let mut capture = self.capture;
        Request::all(&self.frames).map(move |sent| writer.request(sent, std::mem::take(&mut capture)))
    }

    /// Does the work that needs no order, unless it is done.
    pub fn precompute(&mut self) {
        if self.precomputed.is_empty() {
            self.precomputed = Precomputed::of_all(&self.frames, self.count, self.writer.dialect);
        }
    }

    /// Sets the result of that work, which must be of the same frames.
    pub fn set_precomputed(&mut self, precomputed: Vec<Precomputed>) {
        self.precomputed = precomputed;
    }

    /// Takes the result of that work, one for each request. Does the work if no shard has done it, as for the requests
    /// that Apache's learners forward.
    pub fn take_precomputed(&mut self) -> Vec<Precomputed> {
        self.precompute();
        assert_eq!(self.precomputed.len(), self.count);
        std::mem::take(&mut self.precomputed)
    }

    /// The requests, undecoded.
    #[inline]
    pub fn requests(&self) -> impl Iterator<Item = Request<'_>> {
        Request::all(&self.frames)
    }

    /// Adds the znodes that the requests are about to a prefetch of `tree`.
    #[inline]
    pub fn prefetch(&self, tree: &Tree, prefetch: &mut Prefetch<'_>) {
        if self.precomputed.is_empty() {
            for target in self.targets() {
                prefetch.add(tree.hash(target.path), target.is_new);
            }
            return;
        }
        for precomputed in &self.precomputed {
            precomputed.prefetch(prefetch);
        }
    }

    /// The znodes that the requests are about, without decoding them.
    fn targets(&self) -> impl Iterator<Item = Target<'_>> {
        Request::all(&self.frames).filter_map(|request| Target::of(request.op, request.body))
    }

    /// The body of one of these requests, which keeps the memory of all.
    pub fn keep(&self, body: &[u8]) -> Bytes {
        self.frames.slice_ref(body)
    }

    /// Each request alone.
    pub fn split(&self) -> impl Iterator<Item = Writes> {
        let mut rest = self.frames.clone();
        let mut capture = self.capture;
        Request::all(&self.frames).map(move |request| Writes {
            capture: std::mem::take(&mut capture),
            is_single: self.is_single,
            ..Writes::new(self.writer.clone(), rest.split_to(request.frame_bytes()), 1)
        })
    }
}

impl Writer {
    /// The writer of requests that a learner has got. It has checked that the client may use Keeper's requests.
    pub fn forwarded(cnxn: CnxnId, session: SessionId, ids: Arc<Vec<Id>>) -> Writer {
        Writer { cnxn, session, ids, dialect: Dialect::Keeper }
    }

    /// Decodes one of its requests.
    #[inline(always)]
    pub fn request<'a>(&'a self, sent: Request<'a>, capture: bool) -> WriteRequest<'a> {
        WriteRequest { writer: self, sent, op: self.decode(sent), capture }
    }

    #[inline(always)]
    fn decode<'a>(&self, request: Request<'a>) -> WriteOp<'a> {
        const UNKNOWN: WriteOp<'static> = WriteOp::Refused(ErrorCode::Unimplemented);
        match OpCode::from_wire(request.op) {
            Some(op) if op.is_write() => WriteOp::decode_as(self.dialect, op, request.body),
            // A learner answers this by itself.
            Some(OpCode::GetData) if !self.cnxn.is_learner() => {
                FeatureQuery::from_body(request.body).map_or(UNKNOWN, WriteOp::KeeperFeatures)
            }
            // A learner's client has invented this opcode, or sent a `check` alone, whose transaction no Apache server
            // can read. Without a transaction, no later request of that server would be answered.
            _ => UNKNOWN,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jute::Write as _;

    fn writer() -> Writer {
        Writer { cnxn: CnxnId::of_learner(1), session: SessionId(7), ids: Arc::default(), dialect: Dialect::Keeper }
    }

    /// Requests with these operations and the body of a delete.
    fn frames(ops: &[OpCode]) -> Bytes {
        let mut frames = Vec::new();
        for (xid, op) in (1..).zip(ops) {
            let mut body = Vec::new();
            body.put_string(&format!("/{xid}"));
            body.put_int(-1);
            Request { xid, op: *op as i32, body: &body }.put(&mut frames);
        }
        frames.into()
    }

    #[test]
    fn only_the_first_write_follows_the_reads() {
        let mut writes = Writes::checked(writer(), frames(&[OpCode::Delete; 3])).unwrap();
        writes.capture = true;
        let describe = |request: WriteRequest<'_>| format!("{} {:?} {}", request.sent.xid, request.op, request.capture);
        let expected = [(1, true), (2, false), (3, false)]
            .map(|(xid, capture)| format!("{xid} Delete {{ path: \"/{xid}\", version: -1 }} {capture}"));
        assert_eq!(writes.iter().map(describe).collect::<Vec<_>>(), expected);
        assert_eq!(writes.split().map(|alone| describe(alone.first())).collect::<Vec<_>>(), expected);
        assert_eq!(writes.targets().map(|target| target.path).collect::<Vec<_>>(), [b"/1", b"/2", b"/3"]);
    }

    #[test]
    fn frames_of_another_server_must_be_whole_writes_of_znodes() {
        let two = frames(&[OpCode::Delete; 2]);
        for len in 0..=two.len() {
            let count = Writes::checked(writer(), two.slice(..len)).map(|writes| writes.count());
            assert_eq!(count, [1, 2].into_iter().find(|count| count * two.len() / 2 == len), "{len} bytes");
        }
        for op in [OpCode::Reconfig, OpCode::CloseSession, OpCode::GetData, OpCode::Sync] {
            assert!(Writes::checked(writer(), frames(&[OpCode::Delete, op])).is_none(), "{op:?}");
        }
        for len in [i32::MIN, -1, 0, 7, i32::MAX] {
            let frame = [len, 1, OpCode::Delete as i32].map(i32::to_be_bytes).concat();
            assert!(Writes::checked(writer(), frame.into()).is_none(), "length {len}");
        }
    }
}
