//! Writes that wait, because their client or their subtree has reached its rate limit (`tree/rate_limit.rs`).
//!
//! Such a write stays in the buffer of its connection until its turn, and so does everything behind it except pings
//! (`pings.rs`). Reads of other connections, and writes that no limit concerns, do not wait.

use std::fmt;
use std::sync::Arc;

use super::charges::Charge;
use super::slots::Slots;
use super::state::{Cnxn, Phase};
use super::{Cnxns, pings};
use crate::proto::client::Id;
use crate::proto::frame::Request;
use crate::tree::acl;
use crate::tree::rate_limit::{RateLimit, RateLimits};
use crate::tree::watch::Slot;
use crate::types::{CnxnId, Instant};

/// A limit for clients: `ringkeeper.writesPerSecond.*`.
#[derive(Clone, Debug)]
pub struct ClientRateLimit {
    /// The clients that share the limit, in the form of an ACL's entry.
    pub who: Id,
    pub rate: Arc<RateLimit>,
}

impl ClientRateLimit {
    /// Whether the limit is for a client with these identities.
    pub(super) fn is_for(&self, ids: &[Id]) -> bool {
        let Id { scheme, id: name } = &self.who;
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
        let Id { scheme, id } = &self.who;
        // The hash of the password may follow.
        let user = id.split_once(':').filter(|_| *scheme == "digest").map(|(user, _)| user);
        write!(f, "{scheme}:{}", user.unwrap_or(id))
    }
}

/// What becomes of the next request.
pub(super) enum RateDecision {
    /// With its charge, if a limit applies.
    Now(Option<Box<Charge>>),
    Later,
}

/// The writes that wait for their turn. Each connection keeps the charge of its own.
#[derive(Default)]
pub(super) struct SlowedWrites {
    /// Number of connections with such a write.
    count: usize,
    /// The limits of subtrees when these writes were last looked at.
    limits: Option<Arc<RateLimits>>,
}

impl SlowedWrites {
    fn put(&mut self, cnxn: &mut Cnxn, charge: Option<Box<Charge>>) {
        self.count += usize::from(charge.is_some());
        cnxn.slowed = charge;
    }

    /// Takes the charge of the connection's waiting write, if it has one.
    pub(super) fn take(&mut self, cnxn: &mut Cnxn) -> Option<Box<Charge>> {
        self.count -= usize::from(cnxn.slowed.is_some());
        cnxn.slowed.take()
    }

    fn resume(&mut self, now: Instant, limits: Option<&Arc<RateLimits>>, slots: &mut Slots, ready: &mut Vec<Slot>) {
        if self.count == 0 {
            return;
        }
        let is_same = self.limits.as_ref().map(Arc::as_ptr) == limits.map(Arc::as_ptr);
        self.limits = limits.cloned();
        for cnxn in slots.iter_mut() {
            let Some(charge) = &cnxn.slowed else { continue };
            if !is_same {
                // Its limit may be gone. It is queued again in those that apply now.
                self.take(cnxn);
            } else if !charge.is_granted(now, cnxn.pending.is_empty()) {
                continue;
            }
            ready.push(cnxn.id.slot);
        }
    }
}

impl Cnxns {
    /// Whether there are any limits.
    pub(super) fn limits_rates(&self) -> bool {
        self.tree.rates().is_some() || !self.settings.client_rates.is_empty()
    }

    /// Number of connections with a write that waits for its turn.
    pub fn slowed(&self) -> usize {
        self.slowed.count
    }

    /// Lets the first request in the buffer go on, or makes it wait for its turn.
    pub(super) fn next_in_turn(&mut self, now: Instant, id: CnxnId, bytes: &[u8]) -> RateDecision {
        let cnxn = self.slots.get_mut(id).expect("looked up by the caller");
        let (Phase::Established { .. }, Some((Some(op), length))) = (cnxn.phase, pings::first(bytes)) else {
            return RateDecision::Now(None);
        };
        let (queued, is_alone) = (self.slowed.take(cnxn), cnxn.pending.is_empty());
        let was_waiting = queued.is_some();
        let cnxn = self.get(id).expect("looked up above");
        let charge = queued.or_else(|| self.enqueue(&cnxn.ids, cnxn.dialect, op, &bytes[Request::HEAD_BYTES..length]));
        if charge.as_ref().is_none_or(|charge| charge.is_granted(now, is_alone)) {
            return RateDecision::Now(charge);
        }
        if self.slowed.count == 0 && !was_waiting {
            self.slowed.limits = self.tree.rates().cloned();
        }
        self.counters.slowed += u64::from(!was_waiting);
        self.slowed.put(self.slots.get_mut(id).expect("looked up above"), charge);
        RateDecision::Later
    }

    /// Lets writes go on whose turn has come.
    pub(super) fn let_slowed_go(&mut self, now: Instant) {
        self.slowed.resume(now, self.tree.rates(), &mut self.slots, &mut self.ready);
    }
}
