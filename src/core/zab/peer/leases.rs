//! Passes the requests for [session leases](crate::request::lease) to the leader, and its replies back. A learner
//! combines those of its client shards and of its observers.
//!
//! Requests carry touches only after the first grant on a link, because a server without leases ignores them. Until
//! then, touches travel only in the replies to PINGs, and a reply confirms those up to the last PING. Apache's
//! servers take a PING at any time, so they get one before each request.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{Following, Peer, Role};
use crate::proto::quorum::lease::{self, Token};
use crate::proto::quorum::{Packet, PacketKind};
use crate::request::lease::{Grantor, LeaseGrant, LeaseRequest};
use crate::request::messages::OrderingReply;
use crate::types::{Instant, ServerId, SessionId};
use crate::zab::effect::{Effect, LearnerLinkId, Settings};
use crate::zab::learner::Learner;

/// With so many requests without a reply, the next one waits.
const IN_FLIGHT_MAX: usize = 64;
/// A link lags if it has been behind the election connection for this long.
const LAG_MS: u64 = 500;

/// The lease requests on one link to a leader or an observer master.
pub(super) struct Renewals {
    next: Renewal,
    is_due: bool,
    /// Requests without a reply, oldest first.
    in_flight: VecDeque<Renewal>,
    /// So many replies on the link are obsolete, because their grants have come over the election connection.
    overtaken: usize,
    /// When `overtaken` was last zero.
    overtaken_since: Instant,
}

impl Renewals {
    /// Tokens count from the role's first session id, because no other role of this server has that range.
    pub(super) fn new(first_session: SessionId) -> Renewals {
        let next = Renewal { token: Token(first_session.0), ..Renewal::default() };
        Renewals { next, is_due: false, in_flight: VecDeque::new(), overtaken: 0, overtaken_since: Instant(0) }
    }
}

/// What the reply to a request confirms.
#[derive(Clone, Default)]
struct Renewal {
    token: Token,
    /// The last request of each client shard.
    requested: BTreeMap<u16, Instant>,
    /// The same at the time of the last reply to a PING.
    pinged: BTreeMap<u16, Instant>,
    /// The number of requests of each observer, and the token of the last one.
    observers: BTreeMap<LearnerLinkId, (usize, Token)>,
    /// Whether the request carries touches.
    has_touches: bool,
    /// Whether the failure detector waits for the reply.
    is_probe: bool,
}

/// A leader without leases notices a lost quorum after `syncLimit`, and an observer master notices a lost leader after
/// the same time. There is no doubt if the leader and this server are a quorum.
fn legacy_grantor(learner: &Learner, master: ServerId, settings: &Settings) -> Grantor {
    let hops = if master != learner.leader() {
        2
    } else {
        u64::from(!learner.view().contains_quorum(&BTreeSet::from([master, settings.id])))
    };
    Grantor::Legacy { tick_ms: settings.tick_ms, doubt_ms: hops * (settings.sync_ms() + settings.tick_ms) }
}

impl Peer {
    /// A server without a leader drops the request. The shard repeats it when the server serves again.
    pub(super) fn request_lease(&mut self, request: LeaseRequest) {
        match &mut self.role {
            Role::Leading(leading) if leading.leader.is_established() => leading.leader.request_lease(request),
            Role::Following(following) if following.learner.is_established() => {
                following.renewals.next.requested.insert(request.shard, request.at);
                following.renewals.is_due = true;
            }
            _ => {}
        }
    }

    /// Makes a request whose reply shows that the leader works, although its election port may not.
    pub(super) fn probe_leader(&mut self) {
        if let Role::Following(following) = &mut self.role
            && following.learner.is_established()
        {
            following.renewals.next.is_probe = true;
            following.renewals.is_due = true;
        }
    }

    /// Looks at a packet that a learner has received. Returns whether it was about leases, and needs no more handling.
    pub(super) fn takes_lease_packet(&mut self, link: LearnerLinkId, packet: &Packet) -> bool {
        let Role::Following(following) = &mut self.role else { return false };
        let Following { learner, replica, observers, renewals, .. } = following.as_mut();
        if !matches!(packet.kind, PacketKind::Ping | PacketKind::Revalidate) || !learner.is_established() {
            return false;
        }
        let is_observer = |link| observers.as_ref().is_some_and(|observers| observers.serves(link).is_some());
        if link != learner.link() {
            if !is_observer(link) {
                return false;
            }
            let Some(touches) = lease::decode_request(packet) else { return false };
            replica.relay_touches(touches);
            let (count, last) = renewals.next.observers.entry(link).or_default();
            *count += 1;
            *last = lease::token(packet);
            renewals.is_due = true;
            return true;
        }
        if packet.kind == PacketKind::Ping {
            // The learner replies at once, with all touches.
            renewals.is_due |= !renewals.next.has_touches && renewals.next.pinged != renewals.next.requested;
            renewals.next.pinged.clone_from(&renewals.next.requested);
            return false;
        }
        let Some(is_granted) = lease::decode_reply(packet) else { return false };
        match renewals.overtaken.checked_sub(1) {
            Some(rest) => renewals.overtaken = rest,
            None => self.on_lease_reply(is_granted),
        }
        true
    }

    /// A grant has arrived over the election connection. It counts if its request has had no reply on the link yet.
    pub(super) fn on_early_grant(&mut self, token: Token) {
        let Role::Following(following) = &mut self.role else { return };
        let renewals = &mut following.renewals;
        let Some(last) = renewals.in_flight.iter().position(|renewal| renewal.token == token) else { return };
        if renewals.overtaken == 0 {
            renewals.overtaken_since = self.at.0;
        }
        renewals.overtaken += last + 1;
        for _ in 0..=last {
            self.on_lease_reply(true);
        }
    }

    /// Passes on the reply to the oldest request.
    fn on_lease_reply(&mut self, is_granted: bool) {
        let Role::Following(following) = &mut self.role else { return };
        let Following { learner, master, observers, renewals, .. } = following.as_mut();
        let Some(replied) = renewals.in_flight.pop_front() else { return };
        if replied.is_probe {
            self.output.effects.push(Effect::LeaderReplied);
        }
        let grantor = if is_granted { Grantor::Quorum } else { legacy_grantor(learner, *master, &self.settings) };
        let is_lagging = renewals.overtaken > 0 && self.at.0.since_ms(renewals.overtaken_since) >= LAG_MS;
        for (shard, at) in replied.requested {
            let at = if replied.has_touches { at } else { replied.pinged.get(&shard).copied().unwrap_or_default() };
            let grant = LeaseGrant { request: LeaseRequest { shard, at }, grantor, is_lagging };
            self.output.replies.push(OrderingReply::Lease(grant));
        }
        let must_repeat = is_granted && !replied.has_touches;
        renewals.is_due |= must_repeat;
        renewals.next.has_touches = is_granted;
        for (link, (count, last)) in replied.observers {
            let Some(observer) = observers.as_ref().and_then(|observers| observers.serves(link)) else { continue };
            if must_repeat {
                renewals.next.observers.entry(link).or_insert((0, last)).0 += count;
            } else {
                self.output.effects.extend((0..count).map(|_| Effect::packet(link, &lease::reply(is_granted))));
                if is_granted {
                    self.output.effects.push(Effect::SendGrant(observer, last));
                }
            }
        }
    }

    /// Sends a learner's next request, if one is due.
    pub(super) fn forward_lease_requests(&mut self) {
        let Role::Following(following) = &mut self.role else { return };
        let Following { learner, replica, renewals, .. } = following.as_mut();
        if !renewals.is_due || renewals.in_flight.len() >= IN_FLIGHT_MAX {
            return;
        }
        renewals.is_due = false;
        // A ringkeeper leader with features counts the replies to its PINGs, and one without does not.
        if replica.follows_apache() && !renewals.next.has_touches {
            renewals.next.pinged.clone_from(&renewals.next.requested);
            self.output.effects.push(Effect::packet(learner.link(), &lease::unsolicited_ping(replica.take_touched())));
        }
        let token = renewals.next.token;
        renewals.in_flight.push_back(renewals.next.clone());
        renewals.next.token = Token(token.0.wrapping_add(1));
        renewals.next.observers.clear();
        renewals.next.is_probe = false;
        let touches = if renewals.next.has_touches { replica.take_touched() } else { BTreeMap::new() };
        self.output.effects.push(Effect::packet(learner.link(), &lease::request(token, touches)));
    }
}
