//! Connections of a session that moves within an ensemble: the new one until its [fence](crate::request::fence) is
//! committed, and the old one afterwards.
//!
//! Usually the commit of the fence ends the handshake. But a client gives each server only a part of its timeout, and a
//! slow disk or link may need longer. So after [`STALLED_MS`], a lease is enough to end the handshake. Then pings are
//! answered, and all other requests wait for the commit.
//!
//! ```text
//! Asked ──the session exists──> Valid ──a recent grant──> Fencing
//!   └─────────────────────────────┴─the fence is committed──┴──> None
//! ```

use super::Cnxns;
use super::close_reason::CloseReason;
use super::pings::STALLED_MS;
use super::state::{Cnxn, Pending, Phase, Reconnect};
use crate::proto::client::{ConnectRequest, ConnectResponse};
use crate::proto::frame::{self, Next};
use crate::session;
use crate::types::{CnxnId, Instant, SessionId};

impl Cnxn {
    pub(super) fn has_slow_handshake(&self, now: Instant) -> bool {
        matches!(self.phase, Phase::Shaking { .. }) && self.close.is_none() && now.since_ms(self.heard) >= STALLED_MS
    }
}

impl Cnxns {
    /// Whether `bytes` are only the handshake of a reconnect. The driver must then look for the end of the stream
    /// first: a client that has given up this server would lose its session on the next one.
    pub fn begins_reconnect(&self, id: CnxnId, bytes: &[u8]) -> bool {
        self.settings.forwards
            && self.get(id).is_some_and(|cnxn| cnxn.phase == Phase::New)
            && matches!(frame::peek(bytes, self.settings.frame_bytes_max), Next::Frame(frame)
                if bytes.len() == 4 + frame.len()
                    && ConnectRequest::decode(frame).is_ok_and(|request| request.session != SessionId::NONE))
    }

    /// The leader has touched the session, and has given it to this connection.
    pub(super) fn revalidated(&mut self, id: CnxnId, session: SessionId) {
        if let Some(cnxn) = self.get_mut(id).filter(|cnxn| cnxn.reconnect == Reconnect::Asked) {
            cnxn.reconnect = Reconnect::Valid(session);
        }
    }

    /// Answers the slow handshakes of sessions that the leader has touched since. This leader expires none of them
    /// within a timeout after its handshake, and a successor none within a timeout after the last granted request. So
    /// the lease begins at the earlier of the two, if half of it is left.
    pub(super) fn end_slow_handshakes(&mut self, now: Instant) {
        let Some(led_at) = self.contact.is_confirmed().then_some(self.leases.granted_at) else { return };
        let slow: Vec<CnxnId> = self.slots.iter().filter(|it| it.has_slow_handshake(now)).map(|it| it.id).collect();
        for id in slow {
            let cnxn = self.get_mut(id).expect("found just now");
            let confirmed = cnxn.lease.confirmed.min(led_at);
            if let (Reconnect::Valid(session), Phase::Shaking { timeout_ms, read_only }) = (cnxn.reconnect, cnxn.phase)
                && now.since_ms(confirmed) < timeout_ms.max(0) as u64 / 2
            {
                (cnxn.reconnect, cnxn.lease.confirmed) = (Reconnect::Fencing, confirmed);
                self.establish(now, id, session, session::password(session), timeout_ms, read_only);
                self.journal_established(now, id, false);
            }
        }
    }

    /// The fence is committed, or the session does not exist.
    pub(super) fn attached(&mut self, now: Instant, id: CnxnId, session: Option<SessionId>) {
        let Some(cnxn) = self.get_mut(id) else { return };
        let is_answered = std::mem::take(&mut cnxn.reconnect) == Reconnect::Fencing;
        match (cnxn.phase, session) {
            (Phase::Shaking { timeout_ms, read_only }, Some(session)) => {
                self.establish(now, id, session, session::password(session), timeout_ms, read_only);
                self.journal_established(now, id, false);
            }
            (Phase::Shaking { read_only, .. }, None) => {
                cnxn.put_frame(|out| ConnectResponse::invalid(read_only).encode(out));
                self.close(id, CloseReason::InvalidSession);
            }
            (_, Some(_)) if is_answered => self.ready.push(id.slot),
            (_, None) if is_answered => self.close(id, CloseReason::SessionClosed),
            _ => {}
        }
    }

    /// The session has moved to another server. An idle connection stays until its next write, as with Apache, but no
    /// longer than its lease. If it were closed, its client would take the session back at once. Tests rely on that
    /// time: they expire a session by opening it a second time and closing it.
    pub(super) fn moved(&mut self, id: CnxnId) {
        let Some(cnxn) = self.get_mut(id) else { return };
        let awaits_write = cnxn.pending.iter().any(|pending| matches!(pending, Pending::Write { .. }));
        if cnxn.session().is_some() && cnxn.reconnect == Reconnect::None && !awaits_write {
            cnxn.lease.is_last = true;
        } else {
            self.close(id, CloseReason::SessionMoved);
        }
    }
}
