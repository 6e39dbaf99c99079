//! Renews the [session leases](crate::request::lease) of a shard's connections, and closes those whose lease has
//! expired. The client shard does this itself, so that it also happens while the ordering shard hangs.

use std::collections::VecDeque;

use super::Cnxns;
use super::close_reason::CloseReason;
use super::contact::Contact;
use super::state::{Cnxn, Lease, Reconnect};
use crate::planted::{self, Bug};
use crate::request::lease::{Grantor, LeaseGrant, LeaseRequest, TIMEOUT_MS_MIN};
use crate::request::messages::OrderingRequest;
use crate::types::{CnxnId, Instant};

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
    pub(super) granted_at: Instant,
    grantor: Grantor,
}

impl Leases {
    /// The safety rule: a connection is closed before its session can expire. Returns the reason if that is now.
    fn expiry(&self, now: Instant, cnxn: &Cnxn) -> Option<CloseReason> {
        let Lease { confirmed, is_last, .. } = cnxn.lease;
        let reason = || match is_last {
            true => CloseReason::SessionMoved,
            false if cnxn.heard > confirmed => CloseReason::LeaseExpired,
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
        cnxn.heard > cnxn.lease.requested && (is_urgent || has_waited(cnxn.timeout_ms()))
            || cnxn.lease.first_timeout_ms.is_some_and(|ms| has_waited(ms.into()))
    }
}

impl Cnxns {
    /// Closes the connection if its lease has expired. Must be called before its requests are answered, because the
    /// process may have been suspended since the last tick.
    pub(super) fn check_lease(&mut self, now: Instant, id: CnxnId) {
        let leased = self.get(id).filter(|_| self.needs_leases());
        if let Some(reason) = leased.and_then(|cnxn| self.reason_to_close(now, cnxn)) {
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
        self.contact.tick(now, self.leases.requests.front().map(|(at, _)| *at), self.woke);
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
        let LeaseGrant { request, grantor, is_lagging } = grant;
        // A late grant revives nothing: the leader may have expired the session before it got the touch.
        self.check_leases(now);
        self.leases.grantor = grantor;
        if self.held.is_none() {
            self.contact = if is_lagging { Contact::Lagging(now) } else { Contact::Confirmed(now) };
        }
        while let Some((at, touches)) = self.leases.requests.pop_front_if(|(at, _)| *at <= request.at) {
            self.leases.granted_at = at;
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
        self.leases.requested_at = Instant(0);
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
        let expired = self.slots.iter().filter(|cnxn| self.reason_to_close(now, cnxn).is_some());
        let expired: Vec<CnxnId> = expired.map(|cnxn| cnxn.id).collect();
        expired.into_iter().for_each(|id| self.check_lease(now, id));
    }

    fn reason_to_close(&self, now: Instant, cnxn: &Cnxn) -> Option<CloseReason> {
        if cnxn.session().is_none() || cnxn.abort || planted::is(Bug::LeaseIgnored) {
            return None;
        }
        let must_move =
            self.contact.releases(now, cnxn) || self.leases.exceeds_legacy_limit(now, cnxn, self.held.is_some());
        self.leases.expiry(now, cnxn).or(must_move.then_some(CloseReason::LeaseExpired))
    }

    /// A standalone or read-only server expires its sessions itself.
    pub(super) fn needs_leases(&self) -> bool {
        self.settings.forwards && !self.read_only
    }
}
