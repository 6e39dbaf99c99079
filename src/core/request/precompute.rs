//! The work on a write that needs no order. The shard that received the write does it, so that the ordering shard has
//! less to do: a client shard, or the broadcast shard for the writes of a learner's clients.
//!
//! Every write of one znode, and every part of a multi, gets the hash of its path. The two most frequent kinds of
//! writes, [`PlainSet`] and [`PlainCreate`], also get the checks of their form and the digest of their path and data.
//! The pipeline has a fast path for those.

use crate::jute::Reader;
use crate::proto::client::{AclList, Stat};
use crate::proto::frame::Request;
use crate::proto::op::{CreateMode, MultiHeader, OpCode, Target};
use crate::tree::{
    EXPECTED_AT_ONCE, LookupHint, PartialDigest, PartialDigester, PathHash, PathHasher, Prefetch, QUOTA, path,
};

/// What is known about a write before it is ordered.
#[derive(Clone, Debug)]
pub enum Precomputed {
    /// A [`PlainSet`] whose path does not begin with `/zookeeper`.
    Set(PathHash, PartialDigest),
    /// The same for a [`PlainCreate`]. Its path is valid.
    Create(LookupHint, PartialDigest),
    /// One for each part, as far as they can be read. A create has hashes only if its path is valid and complete.
    Multi(Box<[LookupHint]>),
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
    pub fn of_all(frames: &[u8], count: usize) -> Vec<Precomputed> {
        let (hasher, digester) = (PathHasher::default(), PartialDigester::default());
        let mut all = Vec::with_capacity(count);
        for request in Request::all(frames) {
            all.push(Precomputed::of(request, hasher, &digester));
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
        if request.op == OpCode::Multi as i32 {
            return Precomputed::of_multi(request.body, hasher);
        }
        match Target::of(request.op, request.body) {
            Some(Target { path, is_new: true }) if path.starts_with(QUOTA.as_bytes()) => Precomputed::InQuotas,
            Some(Target { path, is_new }) => Precomputed::Target { hash: hasher.hash(path), is_new },
            None => Precomputed::Nothing,
        }
    }

    #[inline(never)]
    fn of_multi(body: &[u8], hasher: PathHasher) -> Precomputed {
        let mut r = Reader::new(body);
        let mut is_in_quotas = false;
        let mut next = || hint_for_part(&mut r, hasher, &mut is_in_quotas);
        // A short list is copied once, to memory of its final size.
        let (mut first, mut count) = ([LookupHint::Unknown; EXPECTED_AT_ONCE], 0);
        while count < first.len()
            && let Some(hint) = next()
        {
            first[count] = hint;
            count += 1;
        }
        let hints = if count < first.len() {
            first[..count].into()
        } else {
            first.into_iter().chain(std::iter::from_fn(next)).collect()
        };
        if is_in_quotas { Precomputed::InQuotas } else { Precomputed::Multi(hints) }
    }

    /// Adds the znodes that the write will look up first.
    #[inline]
    pub fn prefetch(&self, prefetch: &mut Prefetch<'_>) {
        match self {
            Precomputed::Set(hash, ..) => prefetch.add(*hash, false),
            Precomputed::Create(hint, _) => hint.prefetch(prefetch),
            Precomputed::Multi(hints) => hints.iter().take(EXPECTED_AT_ONCE).for_each(|hint| hint.prefetch(prefetch)),
            Precomputed::Target { hash, is_new } => prefetch.add(*hash, *is_new),
            Precomputed::InQuotas | Precomputed::Nothing => {}
        }
    }
}

/// Passes over the next part of a multi, which has the fields that `WriteOp::decode` reads. `None` at the end, and for
/// anything that is no such part. Sets `is_in_quotas` at a create below `/zookeeper/quota`.
#[inline(always)]
fn hint_for_part(r: &mut Reader<'_>, hasher: PathHasher, is_in_quotas: &mut bool) -> Option<LookupHint> {
    use OpCode::*;
    let op = OpCode::from_wire(MultiHeader::decode(r).ok().filter(|header| !header.done)?.op)?;
    // Decoding may change other paths.
    let path = r.ascii_string()?;
    let rest_bytes = match op {
        Create | Create2 | CreateContainer | CreateTtl | CreateIfMissing => {
            *is_in_quotas |= path.starts_with(QUOTA);
            r.buffer().ok()?;
            AclList::skip(r).ok()?;
            let mode = CreateMode::from_wire(r.int().ok()?)?;
            r.skip(if op == CreateTtl { size_of::<i64>() } else { 0 }).ok()?;
            let is_final = !mode.is_sequential() && path::validate(path).is_ok();
            return Some(if is_final { LookupHint::of(hasher, path, true) } else { LookupHint::Unknown });
        }
        SetData => r.buffer().ok().map(|_| size_of::<i32>())?,
        Delete | Check | CheckMissing | TryDelete | DeleteTree => size_of::<i32>(),
        CheckStat => size_of::<i32>() + Stat::LEN,
        _ => return None,
    };
    r.skip(rest_bytes).ok().map(|()| LookupHint::of(hasher, path, false))
}

impl<'a> PlainSet<'a> {
    /// `None` unless the body of a setData has this form.
    #[inline(always)]
    pub fn decode(body: &'a [u8]) -> Option<PlainSet<'a>> {
        let mut r = Reader::new(body);
        let (path, data) = (r.ascii_string()?, r.buffer().ok()?);
        let fields = &body[..r.position()];
        Some(PlainSet { path, data, version: r.int().ok()?, fields })
    }
}

impl<'a> PlainCreate<'a> {
    /// `None` unless the body of a create has this form.
    #[inline(always)]
    pub fn decode(body: &'a [u8]) -> Option<PlainCreate<'a>> {
        let mut r = Reader::new(body);
        let (path, data) = (r.ascii_string()?, r.buffer().ok()?);
        let fields = AclList::skip_open(&mut r).then(|| &body[..r.position()])?;
        let is_ephemeral = match CreateMode::from_wire(r.int().ok()?)? {
            CreateMode::Persistent => false,
            CreateMode::Ephemeral => true,
            _ => return None,
        };
        Some(PlainCreate { path, data, is_ephemeral, fields })
    }
}
