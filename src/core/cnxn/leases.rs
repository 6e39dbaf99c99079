//! Renews the [session leases](crate::request::lease) of a shard's connections, and closes those whose lease has
//! expired. The client shard does this itself, so that it also happens while the ordering shard hangs.

use std::collections::VecDeque;

use super::Cnxns;
use super::close_reason::CloseReason;
use super::state::{Cnxn, Lease, Pending, Reconnect};
use crate::planted::{self, Bug};
use crate::request::lease::{Grantor, LeaseGrant, LeaseRequest, TIMEOUT_MS_MIN};
use crate::request::messages::OrderingRequest;
use crate::types::{CnxnId, Instant};

/// A touch waits at most this fraction of its session's timeout for the next request, so that one request covers many.
const RENEWAL_FRACTION: u64 = 16;
/// With so many requests without a grant, the shard makes no further one.
const REQUESTS_MAX: usize = 32;
/// A server without a leader or without replies for this long refuses handshakes, so that clients try another one. A
/// stall of one second must not count. Reconnects [may wait instead](Leases::defers_reconnect).
const CUT_OFF_MS: u64 = 1200;
/// Such a server releases no client earlier than this, because a silent leader may still be replaced. If nobody
/// replaces that leader, no other server is better, so it refuses no handshake earlier either.
const RELEASE_MS_MIN: u64 = 2000;
/// When a cut ends, reconnects wait so much longer. A handshake that the client has abandoned at another server may
/// still be on its way to the leader, and must arrive first.
const RESUME_MS: u64 = 100;

/// The lease requests of a shard.
#[derive(Default)]
pub(super) struct Leases {
    /// Requests without a grant, oldest first, each with the touches that no earlier one covers.
    requests: VecDeque<(Instant, Vec<(CnxnId, Instant)>)>,
    requested_at: Instant,
    /// The time of the last granted request.
    granted_at: Instant,
    grantor: Grantor,
    /// See [`LeaseGrant::stays_leader`].
    stays_leader: bool,
    /// See [`LeaseGrant::is_lagging`].
    is_lagging: bool,
    /// When the last reply arrived.
    replied_at: Instant,
    /// When the server last lost its leader.
    pub(super) held_at: Instant,
    /// For how long the server had waited in vain for a leader or a reply, at the last tick.
    silent_ms: u64,
    /// Whether `granted_at` is from the present role and link.
    is_granted_here: bool,
    /// See [`RESUME_MS`].
    resumes_at: Option<Instant>,
}

impl Leases {
    /// See [`CUT_OFF_MS`].
    pub(super) fn is_cut_off(&self) -> bool {
        self.silent_ms >= if self.is_leader_kept() { RELEASE_MS_MIN } else { CUT_OFF_MS }
    }

    /// Whether the handshake of a reconnect stays unread until the link works again. In a blackout, no other server is
    /// better. But a minority releases a client after more than half of its timeout, and must refuse it from then on.
    pub(super) fn defers_reconnect(&self, now: Instant, arrived: Instant, timeout_ms: u64) -> bool {
        let silent_ms_at_arrival = self.silent_ms.saturating_sub(now.since_ms(arrived));
        self.resumes_at.is_some() || self.is_cut_off() && silent_ms_at_arrival < timeout_ms / 2
    }

    /// Whether the ensemble waits for a silent leader until `syncLimit`, as Apache's servers do.
    fn is_leader_kept(&self) -> bool {
        self.grantor != Grantor::Quorum || self.stays_leader
    }

    /// No successor of the present leader had begun at this time.
    pub(super) fn led_at(&self) -> Option<Instant> {
        self.is_granted_here.then_some(self.granted_at)
    }

    /// Why a connection must be closed, if it must. `is_held`: the server has lost its leader.
    fn expiry(&self, now: Instant, cnxn: &Cnxn, is_held: bool) -> Option<CloseReason> {
        if cnxn.session().is_none() || cnxn.abort || planted::is(Bug::LeaseIgnored) {
            return None;
        }
        let Lease { confirmed, assumed, first_timeout_ms, is_last, may_hold_lock, .. } = cnxn.lease;
        // The silence may end, and Apache's servers keep their clients until then. Only a lock is worth a disconnect.
        let waits_for_leader = self.is_leader_kept() && self.is_granted_here && !is_held;
        if waits_for_leader && !is_last && !may_hold_lock {
            return self.would_time_out_at_apache(now, cnxn).then_some(CloseReason::LeaseExpired);
        }
        let is_over = |since: Instant, timeout_ms: u64| now.since_ms(since) >= self.grantor.lease_ms(timeout_ms);
        let touched = if self.grantor == Grantor::Quorum { confirmed } else { confirmed.max(assumed) };
        if is_over(touched, cnxn.timeout_ms()) {
            let reason = if cnxn.heard > confirmed { CloseReason::LeaseExpired } else { CloseReason::Silent };
            return Some(if is_last { CloseReason::SessionMoved } else { reason });
        }
        let may_have_new_leader = first_timeout_ms.is_some_and(|ms| is_over(confirmed.max(self.granted_at), ms.into()));
        let must_move = match self.grantor {
            // A client would leave a frozen server now. It needs the rest of its timeout to find the quorum.
            Grantor::Quorum => !waits_for_leader && self.silent_ms >= RELEASE_MS_MIN.max(cnxn.timeout_ms() * 2 / 3),
            // Apache's server closes all connections when it loses its leader. Here one stays if even a leader that
            // began before the last reply cannot have expired its session.
            Grantor::Legacy { doubt_ms, .. } => {
                let timeout_ms = first_timeout_ms.map_or(cnxn.timeout_ms(), u64::from).min(cnxn.timeout_ms());
                let may_be_expired =
                    now.since_ms(confirmed.max(self.granted_at)) + doubt_ms >= self.grantor.lease_ms(timeout_ms);
                is_held && may_be_expired || self.would_time_out_at_apache(now, cnxn)
            }
        };
        (may_have_new_leader || must_move).then_some(CloseReason::LeaseExpired)
    }

    /// Whether a connection needs a request now.
    fn is_due(&self, now: Instant, cnxn: &Cnxn) -> bool {
        let has_waited = |timeout_ms: u64| now.since_ms(self.requested_at) >= timeout_ms / RENEWAL_FRACTION;
        let is_urgent = now.since_ms(cnxn.lease.confirmed) >= cnxn.timeout_ms() / 2;
        // The grant must show before the client's next ping whether this server lags.
        let may_lag = self.grantor == Grantor::Quorum && self.requests.is_empty() && cnxn.is_stalled(now);
        cnxn.heard > cnxn.lease.requested && (is_urgent || has_waited(cnxn.timeout_ms()))
            || may_lag && has_waited(cnxn.timeout_ms())
            || cnxn.lease.first_timeout_ms.is_some_and(|ms| has_waited(ms.into()))
    }

    /// At Apache's servers, pings wait behind a write, and the client gives up after two thirds of its timeout. That
    /// protects it from a leader that replies but has no quorum, if there can be one.
    fn would_time_out_at_apache(&self, now: Instant, cnxn: &Cnxn) -> bool {
        let timeout_ms = cnxn.timeout_ms().max(TIMEOUT_MS_MIN) * 2 / 3;
        matches!(self.grantor, Grantor::Legacy { doubt_ms: 1.., .. })
            && matches!(cnxn.pending.front(), Some(Pending::Write { since, .. } | Pending::Sync { since, .. })
                if now.since_ms(*since) >= timeout_ms)
    }
}

impl Cnxn {
    /// Under a leader that does not know leases, a client that pings late gets as much time for the confirmation as one
    /// that pings after a third of its timeout. Otherwise it would not survive a short pause of that leader.
    pub(super) fn allow_late_ping(&mut self, now: Instant) {
        let Lease { confirmed, silence_ms, late_ping, .. } = self.lease;
        let is_late = silence_ms > self.timeout_ms() / 2 && self.pending.is_empty();
        self.lease.late_ping = is_late.then_some(now);
        // The network may have delayed a single ping.
        if is_late && late_ping.is_some_and(|before| before <= confirmed) {
            self.lease.assumed = Instant(now.0.saturating_sub(self.timeout_ms() / 3));
        }
    }
}

impl Cnxns {
    /// Closes the connection if its lease has expired. Must be called before its requests are answered, because the
    /// process may have been suspended since the last tick.
    pub(super) fn check_lease(&mut self, now: Instant, id: CnxnId) {
        let leased = self.get(id).filter(|_| self.needs_leases());
        let expiry = leased.and_then(|cnxn| self.leases.expiry(now, cnxn, self.held.is_some()));
        if let Some(reason) = expiry {
            self.counters.let_go += u64::from(reason == CloseReason::LeaseExpired);
            self.get_mut(id).expect("looked up just now").abort(reason);
            self.ready.push(id.slot);
        }
    }

    /// Closes the connections whose lease has expired, and requests a renewal if one is due. The touches up to `now`
    /// must have been sent.
    pub(super) fn renew_leases(&mut self, now: Instant) {
        if !self.needs_leases() {
            return;
        }
        let was_cut_off = self.leases.is_cut_off();
        let waits_since = self.leases.requests.front().map(|(at, _)| *at).or(self.held.map(|_| self.leases.held_at));
        self.leases.silent_ms = waits_since.map_or(0, |at| now.since_ms(self.leases.replied_at.max(self.woke).max(at)));
        if was_cut_off || self.leases.resumes_at.take_if(|at| now >= *at).is_some() {
            // A deferred reconnect may continue, or its client may have given up.
            self.backpressure.resume_behind(&mut self.ready);
        }
        self.check_leases(now);
        self.end_slow_handshakes(now);
        let is_open = |cnxn: &Cnxn| cnxn.session().is_some() && !cnxn.abort;
        let is_due = |cnxn: &Cnxn| is_open(cnxn) && self.leases.is_due(now, cnxn);
        // The grant ends a slow handshake. Without any request, a server would not notice that it is cut off.
        let needs_request =
            |cnxn: &Cnxn| is_due(cnxn) || cnxn.has_slow_handshake(now) && self.leases.requested_at < cnxn.heard;
        if self.held.is_some() || self.leases.requests.len() >= REQUESTS_MAX || !self.slots.iter().any(needs_request) {
            return;
        }
        let mut touches = Vec::new();
        for cnxn in self.slots.iter_mut().filter(|cnxn| is_open(cnxn) && cnxn.heard > cnxn.lease.requested) {
            cnxn.lease.requested = cnxn.heard;
            touches.push((cnxn.id, cnxn.heard));
        }
        self.leases.requests.push_back((now, touches));
        self.leases.requested_at = now;
        self.asks.push(OrderingRequest::Lease(LeaseRequest { shard: self.settings.shard, at: now }));
    }

    pub(super) fn lease_granted(&mut self, now: Instant, grant: LeaseGrant) {
        let LeaseGrant { request, grantor, stays_leader, is_lagging } = grant;
        // A late grant revives nothing: the leader may have expired the session before it got the touch.
        self.check_leases(now);
        if self.leases.is_cut_off() {
            self.leases.resumes_at = Some(now.after_ms(RESUME_MS));
        }
        (self.leases.grantor, self.leases.stays_leader, self.leases.is_lagging) = (grantor, stays_leader, is_lagging);
        (self.leases.replied_at, self.leases.silent_ms) = (now, 0);
        while let Some((at, touches)) = self.leases.requests.pop_front_if(|(at, _)| *at <= request.at) {
            (self.leases.granted_at, self.leases.is_granted_here) = (at, true);
            for (id, heard) in touches {
                if let Some(Cnxn { lease, .. }) = self.get_mut(id).filter(|cnxn| !cnxn.lease.is_last) {
                    assert!(heard <= lease.requested, "a grant confirms only what was requested: {lease:?}");
                    assert!(heard <= at, "a grant confirms only touches before its request");
                    lease.confirmed = heard;
                }
            }
        }
        self.end_slow_handshakes(now);
    }

    /// The server has a new role or a new link. Unconfirmed touches may have been lost, so they are sent again.
    pub(super) fn restart_leases(&mut self) {
        self.leases.requests.clear();
        (self.leases.requested_at, self.leases.silent_ms, self.leases.is_granted_here) = (Instant(0), 0, false);
        for cnxn in self.slots.iter_mut().filter(|it| matches!(it.reconnect, Reconnect::Valid(_))) {
            cnxn.reconnect = Reconnect::Asked;
        }
        let mut touches = Vec::new();
        for cnxn in self.slots.iter_mut().filter(|cnxn| cnxn.lease.confirmed < cnxn.heard) {
            cnxn.lease.requested = cnxn.lease.confirmed;
            touches.extend(cnxn.session().map(|session| (session, cnxn.heard)));
        }
        if self.needs_leases() && !touches.is_empty() {
            self.asks.push(OrderingRequest::Touch(touches));
        }
    }

    fn check_leases(&mut self, now: Instant) {
        let is_held = self.held.is_some();
        let expired = self.slots.iter().filter(|cnxn| self.leases.expiry(now, cnxn, is_held).is_some());
        let expired: Vec<CnxnId> = expired.map(|cnxn| cnxn.id).collect();
        expired.into_iter().for_each(|id| self.check_lease(now, id));
    }

    /// Whether the last grant on the present link has shown a lag.
    pub(super) fn is_lagging(&self) -> bool {
        self.leases.is_lagging && self.leases.is_granted_here && self.held.is_none()
    }

    /// A standalone or read-only server expires its sessions itself.
    pub(super) fn needs_leases(&self) -> bool {
        self.settings.forwards && !self.read_only
    }
}
