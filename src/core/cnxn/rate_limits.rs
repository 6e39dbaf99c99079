//! What a write costs in the rate limits that apply to it (`tree/rate_limit.rs`).
//!
//! A write stays in the buffer of its connection until its turn, and so does everything behind it except pings
//! (`pings.rs`). Reads of other connections, and writes that no limit concerns, do not wait.
//!
//! A write is charged when it proceeds, and refunded if it is refused. Until the refund, it delays others. So a write
//! that the ACLs of the shard's tree forbid is not charged in advance, but only if it is applied after all.

use std::fmt;
use std::sync::Arc;

use super::{Settings, namespaces};
use crate::planted::{self, Bug};
use crate::proto::client::{Id, perms};
use crate::proto::frame::Request;
use crate::proto::keeper::Dialect;
use crate::proto::op::{OpCode, WriteOp};
use crate::request::reply::Reply;
use crate::tree::rate_limit::{Permit, RateLimit};
use crate::tree::{CONFIG, Tree, acl, path};
use crate::types::Instant;

/// A limit for clients: `ringkeeper.writesPerSecond.*`.
#[derive(Clone, Debug)]
pub struct ClientRateLimit {
    /// The clients that share the limit, in the form of an ACL's entry.
    pub identity: Id,
    pub rate: Arc<RateLimit>,
}

impl ClientRateLimit {
    /// Whether the limit is for a client with these identities.
    fn is_for(&self, ids: &[Id]) -> bool {
        let Id { scheme, id: name } = &self.identity;
        let is_anyone = *scheme == "world" && *name == "anyone";
        is_anyone
            || ids.iter().filter(|id| id.scheme == *scheme).any(|id| match scheme.as_str() {
                "ip" => acl::ip_matches(name, &id.id),
                // The hash of the password may follow.
                "digest" => {
                    id.id.strip_prefix(name.as_str()).is_some_and(|rest| rest.is_empty() || rest.starts_with(':'))
                }
                _ => id.id == *name,
            })
    }
}

impl fmt::Display for ClientRateLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Id { scheme, id } = &self.identity;
        match id.split_once(':') {
            // The hash of the password follows.
            Some((user, _)) if *scheme == "digest" => write!(f, "{scheme}:{user}"),
            _ => write!(f, "{scheme}:{id}"),
        }
    }
}

/// The charge of one request.
#[derive(Debug)]
pub(super) struct Charge {
    /// A permit of each limit, with the number of writes that count there.
    permits: Vec<(Permit, u32)>,
    /// Whether the client seems to lack a permission for it.
    is_forbidden: bool,
}

impl Charge {
    /// Whether the request may proceed. If it is not charged in advance, it must be the only one of its connection:
    /// otherwise a client could exceed the limit by changing an ACL before and after many writes.
    pub(super) fn is_granted(&self, now: Instant, is_alone: bool) -> bool {
        (is_alone || !self.is_forbidden) && self.permits.iter().all(|(permit, _)| permit.is_granted(now))
    }

    /// The request goes to the ordering shard.
    pub(super) fn spend(&mut self) {
        for (permit, _) in &mut self.permits {
            permit.spend();
        }
    }

    /// The request has this result.
    pub(super) fn settle(self, now: Instant, op: OpCode, reply: Reply<'_>) {
        let mut is_applied =
            if op == OpCode::Multi { reply.failure_of_multi().is_none() } else { reply.header().err == 0 };
        if planted::is(Bug::ForbiddenWritesCharged) {
            is_applied = true;
        }
        for (permit, writes) in self.permits {
            permit.settle(now, if is_applied { writes } else { 0 });
        }
    }

    /// Queues the first request of a client with these identities in all limits that apply to it, if there are any.
    pub(super) fn enqueue(
        frames: &[u8],
        ids: &[Id],
        dialect: Dialect,
        tree: &Tree,
        settings: &Settings,
    ) -> Option<Box<Charge>> {
        use OpCode::{CheckMissing, CheckStat, CloseSession, GetEphemerals};
        let Request { op, body, .. } = Request::all(frames).next()?;
        let op = OpCode::from_wire(op)?;
        if !op.is_write() || matches!(op, CheckMissing | CheckStat | CloseSession | GetEphemerals) {
            return None;
        }
        let of_client = || settings.client_rates.iter().filter(|limit| limit.is_for(ids));
        let path = || std::str::from_utf8(namespaces::path(op, body)?).ok();
        let of_subtree = || tree.rates()?.above(path()?);
        if op != OpCode::Multi && of_client().next().is_none() && of_subtree().is_none() {
            return None;
        }
        let mut counted = WriteUsage { tree, settings, ids, all: 0, below: Vec::new(), is_forbidden: false };
        counted.add(&WriteOp::decode_as(dialect, op, body));
        let WriteUsage { all, below, mut is_forbidden, .. } = counted;
        if planted::is(Bug::ForbiddenWritesCharged) {
            is_forbidden = false;
        }
        let limits = of_client().map(|limit| (&limit.rate, all)).chain(below).filter(|(_, writes)| *writes > 0);
        let permits: Vec<(Permit, u32)> =
            limits.map(|(rate, writes)| (rate.enqueue(if is_forbidden { 0 } else { writes }), writes)).collect();
        (!permits.is_empty()).then(|| Box::new(Charge { permits, is_forbidden }))
    }
}

/// The writes of a request.
struct WriteUsage<'a> {
    tree: &'a Tree,
    settings: &'a Settings,
    ids: &'a [Id],
    all: u32,
    /// Writes below each subtree with a limit.
    below: Vec<(&'a Arc<RateLimit>, u32)>,
    is_forbidden: bool,
}

impl WriteUsage<'_> {
    fn add(&mut self, op: &WriteOp<'_>) {
        match op {
            WriteOp::Multi(parts) => {
                for part in parts {
                    self.add(part);
                }
            }
            WriteOp::Create { path, .. } => self.add_write(path, parent(path), perms::CREATE),
            WriteOp::Delete { path, .. } => self.add_write(path, parent(path), perms::DELETE),
            WriteOp::SetData { path, .. } => self.add_write(path, path, perms::WRITE),
            WriteOp::SetAcl { path, .. } => self.add_write(path, path, perms::ADMIN),
            WriteOp::TryDelete { path, .. } | WriteOp::DeleteTree { path, .. } => {
                // Without a parent, these succeed for everybody, and change nothing.
                if self.tree.get(parent(path)).is_some() {
                    self.add_write(path, parent(path), perms::DELETE);
                }
            }
            WriteOp::Reconfig(_) => self.add_write(CONFIG, CONFIG, perms::WRITE),
            WriteOp::Check { .. }
            | WriteOp::CheckMissing { .. }
            | WriteOp::CheckStat { .. }
            | WriteOp::Configure(_)
            | WriteOp::KeeperFeatures(_)
            | WriteOp::GetEphemerals { .. }
            | WriteOp::CloseSession
            | WriteOp::Refused(_) => {}
        }
    }

    /// Counts a write of `path` that needs the permission `perm` on the znode `guard`.
    fn add_write(&mut self, path: &str, guard: &str, perm: i32) {
        self.all += 1;
        self.is_forbidden = self.is_forbidden || !self.is_permitted(guard, perm);
        let Some(rate) = self.tree.rates().and_then(|rates| rates.above(path)) else { return };
        match self.below.iter_mut().find(|(known, _)| Arc::ptr_eq(known, rate)) {
            Some((_, writes)) => *writes += 1,
            None => self.below.push((rate, 1)),
        }
    }

    /// An earlier write may create a missing znode. So the permission to create it counts instead.
    fn is_permitted(&self, guard: &str, perm: i32) -> bool {
        let WriteUsage { tree, settings, .. } = self;
        let found = tree.get(guard).map(|znode| (znode, perm)).or_else(|| {
            // A binary search, because a path can have very many names.
            let ancestors: Vec<&str> = guard.match_indices('/').map(|(at, _)| &guard[..at.max(1)]).collect();
            let existing = &ancestors[..ancestors.partition_point(|ancestor| tree.get(ancestor).is_some())];
            Some((tree.get(existing.last()?)?, perms::CREATE))
        });
        found.is_some_and(|(znode, perm)| settings.rules.check_acl(znode, perm, self.ids).is_ok())
    }
}

fn parent(path: &str) -> &str {
    path::split(path).map_or(path, |(parent, _)| parent)
}
