//! Tells two servers with the same `myid` from one that has restarted.
//!
//! A new connection replaces the old one of its server id. A process that was replaced returns only if it still runs.
//! The leader then keeps that one, and refuses the other for as long as it is connected.

use std::collections::BTreeMap;

use super::Leader;
use crate::types::{Instant, ServerId};
use crate::zab::effect::Reason;
use crate::zab::problem::Problem;

/// By the ids of members.
pub(super) type Processes = BTreeMap<ServerId, Claims>;

#[derive(Default, Debug)]
pub(super) struct Claims {
    /// The process that has connected last, and the one before it.
    current: Option<u64>,
    replaced: Option<u64>,
    /// When both were last seen running.
    conflict_at: Option<Instant>,
}

impl Leader {
    /// Members whose id two processes have used lately.
    pub fn duplicate_ids(&self, now: Instant) -> impl Iterator<Item = ServerId> {
        let is_recent = move |at: Instant| now.since_ms(at) < Problem::DUPLICATE_ID_MS;
        self.processes.iter().filter(move |(_, claims)| claims.conflict_at.is_some_and(is_recent)).map(|(sid, _)| *sid)
    }

    pub(super) fn admit_process(&mut self, now: Instant, sid: ServerId, process: u64) -> Result<(), Reason> {
        if self.view.current().member(sid).is_none() {
            return Ok(());
        }
        let is_connected = self.has_learner(sid);
        let claims = self.processes.entry(sid).or_default();
        if claims.current == Some(process) {
            return Ok(());
        }
        if claims.replaced != Some(process) || !is_connected {
            claims.conflict_at = None;
        } else if claims.conflict_at.replace(now).is_some() {
            return Err(format!("another server with myid {sid} is connected"));
        } else {
            let problem = Problem::DuplicateId(sid);
            tracing::error!("{problem} {}", problem.remedy());
        }
        claims.replaced = claims.current;
        claims.current = Some(process);
        Ok(())
    }
}
