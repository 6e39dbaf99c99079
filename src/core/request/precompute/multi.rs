//! A multi that is decoded before it is ordered, with all that its parts need and that does not depend on the tree.

use std::fmt;

use bytes::Bytes;
use self_cell::self_cell;

use crate::jute::is_ascii;
use crate::proto::keeper::Dialect;
use crate::proto::op::{CreateMode, OpCode, WriteOp};
use crate::request::prepare::{self, Checked};
use crate::tree::{LookupHint, PartHint, PartialDigester, PathHasher};

/// What is known about a part before it is ordered. By default, that is nothing.
#[derive(Clone, Copy, Default, Debug)]
pub struct PrecomputedPart {
    pub hint: PartHint,
    pub checked: Checked,
}

/// The same for all parts of a multi.
#[derive(Debug)]
pub struct PrecomputedParts {
    pub each: Vec<PrecomputedPart>,
    /// The transaction's parts are no longer than this. `None` if that depends on the client's identities.
    pub bytes_max: Option<usize>,
}

struct Decoded<'a> {
    /// A multi, unless it cannot be decoded.
    op: WriteOp<'a>,
    parts: PrecomputedParts,
}

self_cell!(
    /// Owns the body of its request, so that it can move to the ordering shard.
    pub struct DecodedMulti {
        owner: (Dialect, Bytes),
        #[covariant]
        dependent: Decoded,
    }
);

impl PrecomputedParts {
    pub fn of(parts: &[WriteOp<'_>]) -> PrecomputedParts {
        let hasher = PathHasher::default();
        let digester = PartialDigester::default();
        let each: Vec<_> = parts.iter().map(|part| PrecomputedPart::of(part, hasher, &digester)).collect();
        // No character needs twice its bytes in the log.
        let bytes_max =
            each.iter().all(|part| part.checked.acl).then(|| 2 * parts.iter().map(WriteOp::bytes).sum::<usize>());
        PrecomputedParts { each, bytes_max }
    }
}

impl PrecomputedPart {
    #[inline]
    fn of(part: &WriteOp<'_>, hasher: PathHasher, digester: &PartialDigester) -> PrecomputedPart {
        let partial = |path: &str, data| if is_ascii(path.as_bytes()) { digester.of(path, data) } else { None };
        let (lookup, partial) = match part {
            WriteOp::Create { path, flags, .. }
                if CreateMode::from_wire(*flags).is_some_and(CreateMode::is_sequential) =>
            {
                (LookupHint::of_parent(hasher, path), None)
            }
            WriteOp::Create { path, data, .. } => (LookupHint::of(hasher, path, true), partial(path, data.as_deref())),
            WriteOp::SetData { path, data, .. } => {
                (LookupHint::of(hasher, path, false), partial(path, data.as_deref()))
            }
            part => (part.path().map_or(LookupHint::Unknown, |path| LookupHint::of(hasher, path, false)), None),
        };
        PrecomputedPart { hint: PartHint { lookup, partial }, checked: prepare::check_form(part) }
    }
}

impl DecodedMulti {
    pub fn of(dialect: Dialect, body: Bytes) -> DecodedMulti {
        DecodedMulti::new((dialect, body), |(dialect, body)| {
            let op = WriteOp::decode_as(*dialect, OpCode::Multi, body);
            let parts = PrecomputedParts::of(if let WriteOp::Multi(parts) = &op { parts } else { &[] });
            Decoded { op, parts }
        })
    }

    pub fn op(&self) -> &WriteOp<'_> {
        &self.borrow_dependent().op
    }

    pub fn parts(&self) -> &[PrecomputedPart] {
        &self.borrow_dependent().parts.each
    }

    /// Passes the content to `take`.
    #[inline]
    pub fn consume(mut self, take: impl FnOnce(WriteOp<'_>, &PrecomputedParts)) {
        self.with_dependent_mut(|_, Decoded { op, parts }| {
            take(std::mem::replace(op, WriteOp::Multi(Vec::new())), parts)
        });
    }
}

impl Clone for DecodedMulti {
    fn clone(&self) -> DecodedMulti {
        let (dialect, body) = self.borrow_owner();
        DecodedMulti::of(*dialect, body.clone())
    }
}

impl fmt::Debug for DecodedMulti {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.op().fmt(f)
    }
}
