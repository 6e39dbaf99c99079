//! The work on a write that needs no order. The shard that received the write does it, so that the ordering shard has
//! less to do: a client shard, or the broadcast shard for the writes of a learner's clients.
//!
//! Every write of one znode gets the hash of its path. The two most frequent kinds of writes, [`PlainSet`] and
//! [`PlainCreate`], also get the checks of their form and the digest of their path and data. The pipeline has a fast
//! path for those. A multi is [decoded](DecodedMulti), and each of its parts gets all of that.

mod multi;

use bytes::Bytes;

pub use self::multi::{DecodedMulti, PrecomputedPart, PrecomputedParts};
use crate::jute::Reader;
use crate::proto::client::AclList;
use crate::proto::frame::Request;
use crate::proto::keeper::Dialect;
use crate::proto::op::{CreateMode, OpCode, Target, WriteOp};
use crate::tree::{
    LookupHint, PREFETCH_BATCH, PartialDigest, PartialDigester, PathHash, PathHasher, Prefetch, QUOTA, path,
};

/// A longer multi is decoded again when it is ordered, so that it takes no more memory than the longest request.
const DECODED_BYTES_MAX: usize = 128 << 10;
/// With its decoded form, a request of many short parts takes so many times its length.
pub const DECODED_FACTOR: usize = 8;

/// The most memory that a write of this length takes while it waits to be ordered, on this server or on the leader.
#[inline(always)]
pub fn memory_bytes(op: OpCode, length: usize) -> usize {
    if op == OpCode::Multi && length <= DECODED_BYTES_MAX { DECODED_FACTOR * length } else { length }
}

/// What is known about a write before it is ordered.
#[derive(Clone, Debug)]
pub enum Precomputed {
    /// A [`PlainSet`] whose path does not begin with `/zookeeper`.
    Set(PathHash, PartialDigest),
    /// The same for a [`PlainCreate`]. Its path is valid.
    Create(LookupHint, PartialDigest),
    Multi(DecodedMulti),
    /// One that is longer than `DECODED_BYTES_MAX`.
    LongMulti {
        parts: usize,
    },
    /// Another write of one znode.
    Target {
        hash: PathHash,
        is_new: bool,
    },
    /// A create or a multi that may create a quota, whose subtree must be counted first.
    InQuotas,
    Nothing,
}

/// A setData whose path is ASCII.
pub struct PlainSet<'a> {
    pub path: &'a str,
    pub data: Option<&'a [u8]>,
    /// The expected version.
    pub version: i32,
    /// The bytes of path and data, with which the record of its transaction begins too.
    pub fields: &'a [u8],
}

/// A create of a persistent or ephemeral znode, with an ASCII path, the open ACL and no sequence number.
pub struct PlainCreate<'a> {
    pub path: &'a str,
    pub data: Option<&'a [u8]>,
    pub is_ephemeral: bool,
    /// The bytes of path, data and ACL, with which the record of its transaction begins too.
    pub fields: &'a [u8],
}

impl Precomputed {
    /// One for each of the `count` requests in `frames`.
    pub fn of_all(frames: &Bytes, count: usize, dialect: Dialect) -> Vec<Precomputed> {
        let hasher = PathHasher::default();
        let digester = PartialDigester::default();
        let mut all = Vec::with_capacity(count);
        for request in Request::all(frames) {
            all.push(if request.op == OpCode::Multi as i32 {
                Precomputed::of_multi(frames.slice_ref(request.body), dialect)
            } else {
                Precomputed::of(request, hasher, &digester)
            });
        }
        all
    }

    #[inline]
    fn of(request: Request<'_>, hasher: PathHasher, digester: &PartialDigester) -> Precomputed {
        if request.op == OpCode::SetData as i32
            && let Some(PlainSet { path, data, .. }) = PlainSet::decode(request.body)
            && let Some(digest) = digester.of(path, data)
        {
            return Precomputed::Set(hasher.hash(path.as_bytes()), digest);
        }
        if (request.op == OpCode::Create as i32 || request.op == OpCode::Create2 as i32)
            && let Some(PlainCreate { path, data, .. }) = PlainCreate::decode(request.body)
            && path::validate(path).is_ok()
            && let Some(digest) = digester.of(path, data)
        {
            return Precomputed::Create(LookupHint::of(hasher, path, true), digest);
        }
        match Target::of(request.op, request.body) {
            Some(Target { path, is_new: true }) if path.starts_with(QUOTA.as_bytes()) => Precomputed::InQuotas,
            Some(Target { path, is_new }) => Precomputed::Target { hash: hasher.hash(path), is_new },
            None => Precomputed::Nothing,
        }
    }

    #[inline(never)]
    fn of_multi(body: Bytes, dialect: Dialect) -> Precomputed {
        if body.len() > DECODED_BYTES_MAX {
            let op = WriteOp::decode_as(dialect, OpCode::Multi, &body);
            let parts = if let WriteOp::Multi(parts) = &op { parts.len() } else { 0 };
            return if creates_in_quotas(&op) { Precomputed::InQuotas } else { Precomputed::LongMulti { parts } };
        }
        let multi = DecodedMulti::of(dialect, body);
        if creates_in_quotas(multi.op()) { Precomputed::InQuotas } else { Precomputed::Multi(multi) }
    }

    /// Number of parts of a multi, or 0.
    pub fn parts(&self) -> usize {
        match self {
            Precomputed::Multi(multi) => multi.parts().len(),
            Precomputed::LongMulti { parts } => *parts,
            _ => 0,
        }
    }

    /// Adds the znodes that the write will look up first.
    #[inline]
    pub fn prefetch(&self, prefetch: &mut Prefetch<'_>) {
        match self {
            Precomputed::Set(hash, ..) => prefetch.add(*hash, false),
            Precomputed::Create(hint, _) => hint.prefetch(prefetch),
            Precomputed::Multi(multi) => {
                for part in multi.parts().iter().take(PREFETCH_BATCH) {
                    part.hint.lookup.prefetch(prefetch);
                }
            }
            Precomputed::Target { hash, is_new } => prefetch.add(*hash, *is_new),
            Precomputed::LongMulti { .. } | Precomputed::InQuotas | Precomputed::Nothing => {}
        }
    }
}

fn creates_in_quotas(multi: &WriteOp<'_>) -> bool {
    let is_in_quotas = |part: &WriteOp<'_>| matches!(part, WriteOp::Create { path, .. } if path.starts_with(QUOTA));
    matches!(multi, WriteOp::Multi(parts) if parts.iter().any(is_in_quotas))
}

impl<'a> PlainSet<'a> {
    /// `None` unless the body of a setData has this form.
    #[inline(always)]
    pub fn decode(body: &'a [u8]) -> Option<PlainSet<'a>> {
        let mut r = Reader::new(body);
        let path = r.ascii_string()?;
        let data = r.buffer().ok()?;
        let fields = &body[..r.position()];
        Some(PlainSet { path, data, version: r.int().ok()?, fields })
    }
}

impl<'a> PlainCreate<'a> {
    /// `None` unless the body of a create has this form.
    #[inline(always)]
    pub fn decode(body: &'a [u8]) -> Option<PlainCreate<'a>> {
        let mut r = Reader::new(body);
        let path = r.ascii_string()?;
        let data = r.buffer().ok()?;
        let fields = AclList::skip_open(&mut r).then(|| &body[..r.position()])?;
        let is_ephemeral = match CreateMode::from_wire(r.int().ok()?)? {
            CreateMode::Persistent => false,
            CreateMode::Ephemeral => true,
            _ => return None,
        };
        Some(PlainCreate { path, data, is_ephemeral, fields })
    }
}
