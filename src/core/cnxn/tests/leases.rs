//! A shard of an ensemble's server renews the leases of its connections, and closes them in time.

use super::*;
use crate::request::lease::{Grantor, LeaseGrant, LeaseRequest};

/// The lease for the timeout of 10 s that [`World::client`] negotiates.
const LEASE_MS: u64 = 9_500;
const LEGACY: Grantor = Grantor::Legacy { tick_ms: 2_000, doubt_ms: 0 };

pub(super) fn member() -> (World, CnxnId) {
    let mut world = World::new(Settings { forwards: true, ..Settings::default() });
    let client = world.client();
    (world, client)
}

impl World {
    /// Runs the ticks of so many ms. Returns the lease requests, which `grantor` grants at once if there is one.
    pub(super) fn run(&mut self, ms: u64, grantor: Option<Grantor>) -> Vec<LeaseRequest> {
        let mut requests = Vec::new();
        for _ in 0..ms / 100 {
            self.pass(100);
            for sent in self.cnxns.take_ordering_requests().collect::<Vec<_>>() {
                let OrderingRequest::Lease(request) = sent else { continue };
                requests.push(request);
                if let Some(grantor) = grantor {
                    self.grant(request, grantor);
                }
            }
        }
        requests
    }

    pub(super) fn grant(&mut self, request: LeaseRequest, grantor: Grantor) {
        let grant = LeaseGrant { request, grantor, is_lagging: false };
        self.cnxns.on_ordering_reply(self.now, &OrderingReply::Lease(grant));
    }

    /// Runs the ticks of a second, with the grants of a lagging link.
    fn lag(&mut self) {
        for request in self.run(1_000, None) {
            let grant = LeaseGrant { request, grantor: Grantor::Quorum, is_lagging: true };
            self.cnxns.on_ordering_reply(self.now, &OrderingReply::Lease(grant));
        }
    }

    /// Returns whether the ping is answered.
    pub(super) fn ping(&mut self, id: CnxnId) -> bool {
        self.request(id, -2, OpCode::Ping, |_| {});
        self.look();
        self.replies(id) == [(-2, 0)]
    }
}

#[test]
fn a_client_that_pings_is_disconnected_without_a_grant() {
    let (mut world, client) = member();
    for _ in 0..3 {
        world.run(3_000, None);
        assert!(world.ping(client));
    }
    world.run(LEASE_MS - 9_100, None);
    assert_eq!(world.cnxns.aborted(client), None);
    world.run(100, None);
    assert_eq!(
        (world.cnxns.aborted(client), world.cnxns.counters().closed_without_leader),
        (Some(CloseReason::LeaseExpired), 1)
    );
}

#[test]
fn a_server_without_a_quorum_releases_its_clients_after_two_thirds_of_their_timeout() {
    let (mut world, client) = member();
    world.run(100, None);
    world.ping(client);
    world.run(6_700, None);
    assert_eq!(world.cnxns.aborted(client), None);
    world.run(100, None);
    assert_eq!(world.cnxns.aborted(client), Some(CloseReason::LeaseExpired));
}

#[test]
fn a_lease_also_ends_under_apaches_leader() {
    let (mut world, client) = member();
    for grantor in [Some(LEGACY), Some(LEGACY), None, None] {
        world.run(3_000, grantor);
        assert!(world.ping(client));
    }
    world.run(LEASE_MS - 9_000, None);
    assert_eq!(world.cnxns.aborted(client), Some(CloseReason::LeaseExpired));
}

#[test]
fn grants_keep_a_client_that_pings_late() {
    let (mut world, client) = member();
    for _ in 0..10 {
        assert!(world.run(9_000, Some(Grantor::Quorum)).len() <= 1, "only a touch needs a request");
        assert!(world.ping(client));
    }
}

#[test]
fn a_busy_client_needs_few_requests() {
    let (mut world, client) = member();
    let mut requests = 0;
    for _ in 0..100 {
        assert!(world.ping(client));
        requests += world.run(100, Some(Grantor::Quorum)).len();
    }
    assert!((1..=16).contains(&requests), "{requests} requests within one timeout");
}

#[test]
fn a_grant_covers_only_the_touches_before_its_request() {
    let (mut world, client) = member();
    world.run(1_000, None);
    world.ping(client);
    let first = world.run(3_000, None)[0];
    world.ping(client);
    world.run(3_000, None);
    world.grant(first, Grantor::Quorum);
    world.run(LEASE_MS - 6_100, None);
    assert_eq!(world.cnxns.aborted(client), None);
    world.run(100, None);
    assert_eq!(world.cnxns.aborted(client), Some(CloseReason::LeaseExpired));
}

#[test]
fn a_suspended_server_neither_answers_nor_takes_a_late_grant() {
    for is_granted in [false, true] {
        let (mut world, client) = member();
        world.run(3_000, None);
        world.ping(client);
        let request = world.run(100, None)[0];
        world.now = world.now.after_ms(LEASE_MS - 3_100);
        if is_granted {
            world.grant(request, Grantor::Quorum);
        }
        assert!(!world.ping(client));
    }
}

#[test]
fn unconfirmed_touches_are_sent_again_after_a_failover() {
    let (mut world, client) = member();
    world.run(3_000, None);
    world.ping(client);
    let heard = world.now;
    let lost = world.run(100, None)[0];
    world.cnxns.hold(world.now);
    assert_eq!(world.run(1_000, None), []);
    world.cnxns.serve("follower", world.cnxns.tree().clone(), Epoch(2));
    let requests: Vec<OrderingRequest> = world.cnxns.take_ordering_requests().collect();
    assert!(matches!(&requests[..], [OrderingRequest::Touch(touches)] if touches[0].1 == heard), "{requests:?}");
    world.grant(lost, Grantor::Quorum);
    assert_eq!(world.run(100, Some(Grantor::Quorum)).len(), 1, "the old request does not count");
    world.run(LEASE_MS - 1_300, None);
    assert!(world.ping(client));
}

#[test]
fn a_lease_is_no_longer_than_the_timeout_that_a_new_leader_knows() {
    let (mut world, client) = member();
    world.cnxns.on_ordering_reply(world.now, &OrderingReply::FirstTimeout(client, 4_000));
    world.run(5_000, Some(Grantor::Quorum));
    assert_eq!(world.cnxns.aborted(client), None, "it is renewed without a touch");
    world.run(3_800, None);
    assert_eq!(world.cnxns.aborted(client), Some(CloseReason::LeaseExpired));
}

#[test]
fn a_hanging_write_disconnects_as_at_apache_if_the_leader_may_lack_a_quorum() {
    let in_doubt = Grantor::Legacy { tick_ms: 2_000, doubt_ms: 12_000 };
    for (grantor, closed) in [(Grantor::Quorum, None), (LEGACY, None), (in_doubt, Some(CloseReason::LeaseExpired))] {
        let (mut world, client) = member();
        world.create(client, 1, "/a");
        for _ in 0..2 {
            world.request(client, -2, OpCode::Ping, |_| {});
            world.look();
            world.run(3_400, Some(grantor));
            assert_eq!(world.replies(client), [(-2, 0)]);
        }
        assert_eq!(world.cnxns.aborted(client), closed);
    }
}

#[test]
fn after_apaches_leader_a_client_stays_only_if_its_session_cannot_have_expired() {
    for (doubt_ms, closed) in [(0, None), (6_000, None), (12_000, Some(CloseReason::LeaseExpired))] {
        let (mut world, client) = member();
        for _ in 0..10 {
            world.run(3_000, Some(Grantor::Legacy { tick_ms: 2_000, doubt_ms }));
            assert!(world.ping(client), "the doubt does not count while there is a leader");
        }
        world.cnxns.hold(world.now);
        world.run(100, None);
        assert_eq!(world.cnxns.aborted(client), closed, "{doubt_ms}");
    }
}

#[test]
fn standalone_and_read_only_servers_need_no_lease() {
    let (mut read_only, client) = member();
    read_only.cnxns.serve_read_only("read-only", read_only.cnxns.tree().clone());
    let mut standalone = World::new(Settings::default());
    assert_eq!(standalone.client(), client);
    for world in [&mut standalone, &mut read_only] {
        for _ in 0..10 {
            assert_eq!(world.run(3_000, None), []);
            assert!(world.ping(client));
        }
    }
}

#[test]
fn a_lagging_server_releases_only_a_client_whose_write_waits() {
    let (mut world, idle) = member();
    let writer = world.client();
    world.create(writer, 1, "/a");
    for _ in 0..7 {
        assert!(world.ping(idle));
        world.ping(writer);
        world.lag();
    }
    assert_eq!([idle, writer].map(|id| world.cnxns.aborted(id)), [None, Some(CloseReason::LeaseExpired)]);
}
