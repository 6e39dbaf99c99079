//! Local sessions: one server of an ensemble opens, keeps and ends them by itself.
//!
//! They need no transactions, so they cost the ensemble nothing. No other server knows them: a client that moves to
//! another server loses its session. They have no ephemerals. Before a local session creates its first one, it is
//! *upgraded*: the server lets the leader create a global session with the same id, and drops the local one.
//!
//! On a read-only server, all sessions are local.
//!
//! Source: `LocalSessionTracker`, `UpgradeableSessionTracker`, `QuorumZooKeeperServer.checkUpgradeSession`.

use std::collections::BTreeSet;

use crate::proto::op::{CreateMode, OpCode, WriteOp};
use crate::session::{SessionError, Sessions};
use crate::types::{CnxnId, Instant, SessionId};
use crate::work::{WorkBudget, cost};

/// Settings for local sessions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LocalRules {
    /// `localSessionsUpgradingEnabled`: whether a local session may become global.
    pub upgrading: bool,
}

/// How to handle a write of a local session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Admission {
    /// Like a write of any other session.
    Plain,
    /// First make the session global, with this timeout in ms. It is no longer in this table.
    Upgraded(i32),
    /// The write creates an ephemeral, and the session may not become global.
    Refused,
}

pub struct LocalSessions {
    sessions: Sessions,
    rules: LocalRules,
}

impl LocalSessions {
    /// An empty table. `sessions` creates the ids.
    pub fn new(sessions: Sessions, rules: LocalRules) -> LocalSessions {
        LocalSessions { sessions, rules }
    }

    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    pub fn contains(&self, session: SessionId) -> bool {
        self.sessions.contains(session)
    }

    /// Whether the id has this server's top byte.
    pub fn is_own_id(&self, session: SessionId) -> bool {
        self.sessions.is_own_id(session)
    }

    /// Opens a session for a new connection.
    pub fn open(&mut self, now: Instant, cnxn: CnxnId, timeout_ms: i32) -> SessionId {
        let session = self.sessions.allocate();
        self.sessions.insert(session, timeout_ms, Some(cnxn), now);
        session
    }

    /// Gives a session to another connection of this server. Returns its previous connection.
    pub fn attach(
        &mut self,
        now: Instant,
        cnxn: CnxnId,
        session: SessionId,
        timeout_ms: i32,
    ) -> Result<Option<CnxnId>, SessionError> {
        self.sessions.attach(session, timeout_ms, cnxn, now)
    }

    /// Whether this connection may use the session.
    pub fn check(&mut self, session: SessionId, cnxn: CnxnId) -> Result<(), SessionError> {
        self.sessions.check(session, cnxn)
    }

    /// Refuses further requests of these connections, which are being closed.
    pub fn disown(&mut self, cnxns: &BTreeSet<CnxnId>) {
        if !cnxns.is_empty() {
            self.sessions.transfer(|owner| cnxns.contains(&owner), None);
        }
    }

    /// Records a sign of life at `heard`. Ignores sessions that are not local.
    pub fn touch(&mut self, session: SessionId, heard: Instant) {
        self.sessions.touch(session, heard);
    }

    /// Removes a session. The caller still answers its pending requests.
    pub fn close(&mut self, session: SessionId) {
        self.sessions.remove(session);
    }

    /// Removes as many expired sessions as fit into a turn. The others follow at the next ticks. Returns their
    /// connections, which must be closed.
    pub fn expire(&mut self, now: Instant) -> Vec<CnxnId> {
        let mut owners = Vec::new();
        let mut budget = WorkBudget::default();
        self.sessions.advance_to(now);
        while !budget.is_spent()
            && let Some((session, timeout_ms)) = self.sessions.next_expired()
        {
            budget.spend(cost::SESSION);
            tracing::info!("Expiring local session {session}, timeout of {timeout_ms}ms exceeded");
            owners.extend(self.sessions.owner(session));
            self.sessions.remove(session);
        }
        owners
    }

    /// Decides how to handle a write. Removes the session if it must become global.
    pub fn admit(&mut self, session: SessionId, op: &WriteOp<'_>) -> Admission {
        match self.sessions.timeout_ms(session) {
            Some(_) if makes_ephemeral(op) && !self.rules.upgrading => Admission::Refused,
            Some(timeout_ms) if makes_ephemeral(op) => {
                self.sessions.remove(session);
                Admission::Upgraded(timeout_ms)
            }
            _ => Admission::Plain,
        }
    }
}

/// Whether a write would create an ephemeral.
pub fn makes_ephemeral(op: &WriteOp<'_>) -> bool {
    match op {
        WriteOp::Create { op: OpCode::Create | OpCode::Create2 | OpCode::CreateIfMissing, flags, .. } => {
            CreateMode::from_wire(*flags).is_some_and(CreateMode::is_ephemeral)
        }
        WriteOp::Multi(parts) => parts.iter().any(makes_ephemeral),
        _ => false,
    }
}
