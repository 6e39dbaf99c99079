//! Renews the [session leases](crate::request::lease) of a shard's connections, and closes those whose lease has
//! expired. The client shard does this itself, so that it also happens while the ordering shard hangs.

use std::collections::VecDeque;

use super::Cnxns;
use super::close_reason::CloseReason;
use super::contact::Contact;
use super::slots::Slots;
use super::state::{Cnxn, Lease, Phase};
use crate::planted::{self, Bug};
use crate::request::lease::{Grantor, LeaseGrant, LeaseRequest, TIMEOUT_MS_MIN};
use crate::request::messages::OrderingRequest;
use crate::tree::watch::Slot;
use crate::types::{CnxnId, Instant, SessionId};

/// A touch waits at most this fraction of its session's timeout for the next request, so that one request covers many.
const RENEWAL_FRACTION: u64 = 16;
/// With so many requests without a grant, the shard makes no further one.
const REQUESTS_MAX: usize = 32;

/// The lease requests of a shard.
#[derive(Default)]
pub(super) struct Leases {
    /// Requests without a grant, oldest first, each with the touches that no earlier one covers.
    requests: VecDeque<(Instant, Vec<(CnxnId, Instant)>)>,
    requested_at: Instant,
    /// The time of the last granted request.
    granted_at: Instant,
    grantor: Grantor,
    pub(super) contact: Contact,
}

impl Leases {
    /// Begins the lease of a valid reconnect before its fence is committed. This leader does not expire the session
    /// within a timeout after the handshake, nor a successor within a timeout after the last granted request. So the
    /// lease begins at the earlier of the two. Returns false unless half of it is left.
    pub(super) fn begin_early(&self, now: Instant, cnxn: &mut Cnxn) -> bool {
        let confirmed = cnxn.lease.confirmed.min(self.granted_at);
        let is_recent = self.contact.is_confirmed() && now.since_ms(confirmed) < cnxn.timeout_ms() / 2;
        if is_recent {
            cnxn.lease.confirmed = confirmed;
        }
        is_recent
    }

    /// The server has a new role or a new link. Returns the unconfirmed touches, which may have been lost.
    pub(super) fn restart(&mut self, slots: &mut Slots) -> Vec<(SessionId, Instant)> {
        *self = Leases { granted_at: self.granted_at, grantor: self.grantor, ..Leases::default() };
        let mut touches = Vec::new();
        for cnxn in slots.iter_mut() {
            if let Phase::Handshake(handshake) = &mut cnxn.phase {
                handshake.is_valid = false;
            } else if cnxn.lease.confirmed < cnxn.alive() {
                cnxn.lease.requested = cnxn.lease.confirmed;
                touches.extend(cnxn.session().map(|session| (session, cnxn.alive())));
            }
        }
        touches
    }

    /// Records a request, if one is due. Returns whether it was.
    fn request(&mut self, now: Instant, slots: &mut Slots) -> bool {
        let is_open = |cnxn: &Cnxn| cnxn.session().is_some() && !cnxn.abort;
        // The grant ends a slow handshake. Without any request, a server would not notice that it is cut off.
        let needs_request = |cnxn: &Cnxn| is_open(cnxn) && self.is_due(now, cnxn) || cnxn.has_slow_handshake(now);
        if self.requests.len() >= REQUESTS_MAX || !slots.iter().any(needs_request) {
            return false;
        }
        let mut touches = Vec::new();
        for cnxn in slots.iter_mut().filter(|cnxn| is_open(cnxn) && cnxn.alive() > cnxn.lease.requested) {
            cnxn.lease.requested = cnxn.alive();
            touches.push((cnxn.id, cnxn.alive()));
        }
        self.requests.push_back((now, touches));
        self.requested_at = now;
        true
    }

    /// Confirms the touches of this request, and of earlier ones.
    fn confirm(&mut self, request: LeaseRequest, slots: &mut Slots) {
        while let Some((at, touches)) = self.requests.pop_front_if(|(at, _)| *at <= request.at) {
            self.granted_at = at;
            for (id, touched) in touches {
                if let Some(Cnxn { lease, .. }) = slots.get_mut(id).filter(|cnxn| !cnxn.lease.is_last) {
                    assert!(touched <= lease.requested, "a grant confirms only what was requested: {lease:?}");
                    assert!(touched <= at, "a grant confirms only touches before its request");
                    lease.confirmed = touched;
                }
            }
        }
    }

    fn reason_to_close(&self, now: Instant, cnxn: &Cnxn, is_held: bool) -> Option<CloseReason> {
        if cnxn.session().is_none() || cnxn.abort {
            return None;
        }
        if planted::is(Bug::LeaseIgnored) {
            return None;
        }
        let must_move = self.contact.releases(now, cnxn) || self.exceeds_legacy_limit(now, cnxn, is_held);
        self.expiry(now, cnxn).or(must_move.then_some(CloseReason::LeaseExpired))
    }

    /// The safety rule: a connection is closed before its session can expire. Returns the reason if that is now.
    fn expiry(&self, now: Instant, cnxn: &Cnxn) -> Option<CloseReason> {
        let Lease { confirmed, is_last, .. } = cnxn.lease;
        let reason = || match is_last {
            true => CloseReason::SessionMoved,
            false if cnxn.alive() > confirmed => CloseReason::LeaseExpired,
            false => CloseReason::Silent,
        };
        (now.since_ms(confirmed) >= self.grantor.lease_ms(cnxn.timeout_ms())).then(reason)
    }

    /// The further limits under a leader without leases, such as Apache's. `is_held`: the server has lost that leader.
    fn exceeds_legacy_limit(&self, now: Instant, cnxn: &Cnxn, is_held: bool) -> bool {
        let doubt_ms = if let Grantor::Legacy { doubt_ms, .. } = self.grantor { doubt_ms } else { 0 };
        if doubt_ms == 0 && cnxn.lease.first_timeout_ms.is_none() {
            return false;
        }
        // Its successor knows only the session's first timeout, and may have begun before its last reply.
        let timeout_ms = cnxn.lease.first_timeout_ms.map_or(cnxn.timeout_ms(), u64::from);
        let elapsed_ms = now.since_ms(cnxn.lease.confirmed.max(self.granted_at)) + if is_held { doubt_ms } else { 0 };
        // It may reply without a quorum. At Apache's servers, a client then leaves because pings wait behind its write.
        let has_timed_out = |since| now.since_ms(since) >= cnxn.timeout_ms().max(TIMEOUT_MS_MIN) * 2 / 3;
        elapsed_ms >= self.grantor.lease_ms(timeout_ms) || doubt_ms > 0 && cnxn.waits_since().is_some_and(has_timed_out)
    }

    /// Whether a connection needs a request now.
    fn is_due(&self, now: Instant, cnxn: &Cnxn) -> bool {
        let has_waited = |timeout_ms: u64| now.since_ms(self.requested_at) >= timeout_ms / RENEWAL_FRACTION;
        let is_urgent = now.since_ms(cnxn.lease.confirmed) >= cnxn.timeout_ms() / 2;
        cnxn.alive() > cnxn.lease.requested && (is_urgent || has_waited(cnxn.timeout_ms()))
            || cnxn.lease.first_timeout_ms.is_some_and(|ms| has_waited(ms.into()))
    }
}

impl Cnxns {
    /// Closes the connection if its lease has expired. Must be called before its requests are answered, because the
    /// process may have been suspended since the last tick.
    #[inline]
    pub(super) fn check_lease(&mut self, now: Instant, slot: Slot) {
        if self.needs_leases()
            && let Some(cnxn) = self.slots.at_mut(slot)
            && let Some(reason) = self.leases.reason_to_close(now, cnxn, self.admission.is_held())
        {
            self.counters.closed_without_leader += u64::from(reason == CloseReason::LeaseExpired);
            cnxn.abort(reason);
            self.ready.push(slot);
        }
    }

    /// Closes the connections whose lease has expired, and requests a renewal if one is due. The touches up to `now`
    /// must have been sent.
    pub(super) fn renew_leases(&mut self, now: Instant) {
        self.leases.contact.tick(now, self.leases.requests.front().map(|(at, _)| *at), self.liveness.woke);
        self.check_leases(now);
        if !self.admission.is_held() && self.leases.request(now, &mut self.slots) {
            self.ordering_requests.push(OrderingRequest::Lease(LeaseRequest { shard: self.settings.shard, at: now }));
        }
    }

    pub(super) fn lease_granted(&mut self, now: Instant, grant: LeaseGrant) {
        // A late grant revives nothing: the leader may have expired the session before it got the touch.
        self.check_leases(now);
        self.leases.grantor = grant.grantor;
        if !self.admission.is_held() {
            self.leases.contact = if grant.is_lagging { Contact::Lagging(now) } else { Contact::Confirmed(now) };
        }
        self.leases.confirm(grant.request, &mut self.slots);
        self.end_slow_handshakes(now);
    }

    fn check_leases(&mut self, now: Instant) {
        for slot in 0..self.slots.end() as Slot {
            self.check_lease(now, slot);
        }
    }

    /// A standalone or read-only server expires its sessions itself.
    pub(super) fn needs_leases(&self) -> bool {
        self.settings.forwards && !self.admission.read_only
    }
}
