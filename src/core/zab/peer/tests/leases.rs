//! Lease requests travel to the leader, which grants them only with a quorum.

use super::observer_masters::{FIVE, master, started};
use super::reconfig::P;
use super::*;
use crate::request::lease::{Grantor, LeaseRequest};

const FIVE_VOTERS: &str = "server.1=h:1:2:participant\nserver.2=h:3:4:participant\nserver.3=h:5:6:participant\n\
                           server.4=h:7:8:participant\nserver.5=h:9:10:participant\nversion=0";

impl Cluster {
    /// Touches a session and requests a lease, as a client shard does. Returns the time.
    fn renew(&mut self, at: i64, session: SessionId) -> Instant {
        self.event(at, Event::Request(OrderingRequest::Touch(vec![(session, self.now)])));
        self.event(at, Event::Request(OrderingRequest::Lease(LeaseRequest { shard: 1, at: self.now })));
        self.deliver_all();
        self.now
    }

    /// The last grant since the last call.
    fn granted(&mut self, at: i64) -> Option<(Instant, Grantor)> {
        std::mem::take(&mut self.server(at).ordering_replies).into_iter().rev().find_map(|answer| match answer {
            OrderingReply::Lease(grant) => Some((grant.request.at, grant.grantor)),
            _ => None,
        })
    }

    /// When the leader expires a session.
    fn deadline(&self, session: SessionId) -> Instant {
        let mut buckets = self.servers[&self.leader()].peer().pipeline().unwrap().sessions().buckets();
        buckets.find(|(_, sessions)| sessions.contains(&session)).unwrap().0
    }
}

fn five_with_observers(masters: bool) -> Cluster {
    started(Cluster { observing: ObserverSettings { masters, ..ObserverSettings::default() }, ..Cluster::new(FIVE) })
}

#[test]
fn a_grant_follows_the_touch_at_the_leader() {
    for (masters, at) in [(false, 1), (false, 3), (false, 4), (true, 4)] {
        let mut c = five_with_observers(masters);
        let session = c.open_session(at);
        for _ in 0..2 {
            c.run(10);
            let now = c.renew(at, session);
            assert_eq!(c.granted(at), Some((now, Grantor::Quorum)), "server {at}");
            assert!(c.deadline(session) >= now.after_ms(30_000), "server {at}");
        }
    }
}

#[test]
fn a_cut_in_either_direction_stops_grants() {
    for (masters, at) in [(false, 1), (false, 4), (true, 4)] {
        for is_up in [false, true] {
            let mut c = five_with_observers(masters);
            let session = c.open_session(at);
            // Behind an observer master, this is the master's link.
            let learner = if masters { master(&c, at) } else { at };
            c.cut.insert(if is_up { (learner, 3) } else { (3, learner) });
            c.renew(at, session);
            c.run(4);
            assert_eq!(c.granted(at), None, "server {at}");
        }
    }
}

#[test]
fn a_grant_overtakes_the_transactions_on_the_link() {
    let mut c = five_with_observers(false);
    let session = c.open_session(4);
    c.renew(4, session);
    let earlier = std::mem::take(&mut c.server(4).early_grants);
    c.cut.insert((3, 4));
    c.run(1);
    c.granted(4);
    let now = c.renew(4, session);
    c.events(4, earlier.into_iter().map(Event::LeaseGranted));
    assert_eq!(c.granted(4), None, "those grants are for earlier requests");
    let token = c.server(4).early_grants.pop().unwrap();
    c.event(4, Event::LeaseGranted(token));
    assert_eq!(c.granted(4), Some((now, Grantor::Quorum)));
    // The late reply on the link must not count for the next request.
    c.cut = BTreeSet::from([(4, 3)]);
    c.renew(4, session);
    assert_eq!(c.granted(4), None);
}

#[test]
fn grants_show_a_lag_until_the_link_has_caught_up() {
    let mut c = five_with_observers(false);
    let session = c.open_session(4);
    let is_lagging = |c: &mut Cluster| {
        c.renew(4, session);
        let token = c.server(4).early_grants.pop().unwrap();
        c.event(4, Event::LeaseGranted(token));
        matches!(c.server(4).ordering_replies.last(), Some(OrderingReply::Lease(grant)) if grant.is_lagging)
    };
    assert!(!is_lagging(&mut c));
    c.cut.insert((3, 4));
    assert!(!is_lagging(&mut c), "either connection may be a little faster");
    c.now = c.now.after_ms(500);
    assert!(is_lagging(&mut c));
    c.cut.clear();
    c.deliver_all();
    assert!(!is_lagging(&mut c));
}

#[test]
fn a_grant_for_an_earlier_link_does_not_count() {
    let mut c = five_with_observers(false);
    let session = c.open_session(4);
    c.renew(4, session);
    super::failover::hang_up_on(&mut c, 4);
    c.cut.insert((4, 3));
    c.granted(4);
    c.renew(4, session);
    let earlier = std::mem::take(&mut c.server(4).early_grants);
    c.events(4, earlier.into_iter().map(Event::LeaseGranted));
    assert_eq!((c.modes()[3].1, c.granted(4)), (Some(Mode::Observing), None));
}

#[test]
fn a_silent_leader_does_not_prolong_sessions() {
    let mut c = Cluster::three();
    c.run(2);
    let session = c.open_session(3);
    for id in [1, 2] {
        c.event(id, Event::LeaderSuspected(ServerId(3)));
    }
    c.kill(3);
    super::failover::settle(&mut c);
    assert!(c.deadline(session) <= c.now.after_ms(30_000 + TICK_MS));
}

#[test]
fn the_grants_of_a_lagging_observer_also_take_other_paths() {
    let mut c = five_with_observers(false);
    let session = c.open_session(4);
    c.renew(4, session);
    assert_eq!(c.server(4).relayed_grants, 0);
    c.cut.insert((3, 4));
    c.run(4);
    c.renew(4, session);
    assert!(c.server(4).relayed_grants > 0);
}

#[test]
fn the_grant_of_an_observer_master_overtakes_its_transactions() {
    let mut c = five_with_observers(true);
    let session = c.open_session(4);
    c.renew(4, session);
    c.cut.insert((master(&c, 4), 4));
    c.run(1);
    c.granted(4);
    let now = c.renew(4, session);
    let token = c.server(4).early_grants.pop().unwrap();
    c.event(4, Event::LeaseGranted(token));
    assert_eq!(c.granted(4), Some((now, Grantor::Quorum)));
}

#[test]
fn a_leader_in_a_minority_grants_nothing() {
    let mut c = Cluster::new(FIVE_VOTERS);
    for id in 1..=5 {
        c.start(id);
    }
    c.run(2);
    let session = c.open_session(1);
    c.cut.extend([(2, 5), (3, 5), (4, 5)]);
    let now = c.renew(1, session);
    c.renew(5, session);
    assert_eq!((c.leader(), c.granted(1), c.granted(5)), (5, None, None));
    c.cut.remove(&(2, 5));
    c.deliver_all();
    assert_eq!([c.granted(1), c.granted(5)], [Some((now, Grantor::Quorum)); 2]);
}

#[test]
fn an_observer_and_the_leader_are_no_quorum() {
    let mut c = five_with_observers(false);
    let session = c.open_session(4);
    c.cut.extend([(1, 3), (2, 3)]);
    c.renew(4, session);
    assert_eq!(c.granted(4), None);
    planted::plant(Some(Bug::LeaseWithoutQuorum));
    c.renew(4, session);
    assert!(c.granted(4).is_some(), "the planted bug is not found");
}

#[test]
fn apaches_leader_gets_touches_without_its_ping() {
    let mut c = Cluster::new(THREE);
    c.strangers.insert(3);
    for id in 1..=3 {
        c.start(id);
    }
    c.run(2);
    let session = c.open_session(1);
    c.run(10);
    let now = c.renew(1, session);
    let legacy = Grantor::Legacy { tick_ms: TICK_MS, doubt_ms: 0 };
    assert_eq!(c.granted(1), Some((now, legacy)));
    assert!(c.deadline(session) >= now.after_ms(30_000));
}

#[test]
fn apaches_leader_and_one_of_four_followers_prove_no_quorum() {
    let mut c = Cluster::new(FIVE_VOTERS);
    c.strangers.insert(5);
    for id in 1..=5 {
        c.start(id);
    }
    c.run(2);
    let session = c.open_session(1);
    c.renew(1, session);
    let granted = c.granted(1);
    assert!(matches!(granted, Some((_, Grantor::Legacy { doubt_ms, .. })) if doubt_ms > 5 * TICK_MS), "{granted:?}");
}

/// They close the link if a REVALIDATE has room for two sessions.
#[test]
fn earlier_releases_get_no_touches_in_a_request() {
    let mut c = Cluster::three();
    c.run(2);
    let session = c.open_session(1);
    c.cut.insert((1, 3));
    c.renew(1, session);
    assert_eq!(c.on_the_way(1, true).pop().and_then(|request| request.data).map(|data| data.len()), Some(16));
}

#[test]
fn a_connection_learns_of_a_shorter_first_timeout() {
    for (timeout_ms, revalidated_ms, is_reported) in
        [(40_000, Some(30_000), true), (40_000, None, false), (20_000, None, false)]
    {
        let mut c = Cluster { revalidated_ms, ..Cluster::three() };
        let at = 1;
        c.run(2);
        let session = c.open_session(2);
        let password = session::password(session).to_vec();
        c.event(at, Event::Request(OrderingRequest::Attach { cnxn: CNXN, session, timeout_ms, password }));
        c.deliver_all();
        let first = c.servers[&at].ordering_replies.first();
        assert_eq!(matches!(first, Some(OrderingReply::FirstTimeout(CNXN, 30_000))), is_reported, "{first:?}");
    }
}

#[test]
fn a_session_outlives_the_shortest_lease() {
    let mut c = Cluster::three();
    c.run(2);
    c.now = Instant(c.now.0.next_multiple_of(TICK_MS) + TICK_MS - 500);
    c.event(3, Event::Request(OrderingRequest::OpenSession { cnxn: CNXN, timeout_ms: 100, session: None }));
    c.deliver_all();
    assert!(c.deadline(c.servers[&3].opened[0]) > c.now.after_ms(Grantor::Quorum.lease_ms(100)));
}

/// Leases need leadership checks all the time, which must not hide the slow reply of a future member.
#[test]
fn a_reconfiguration_counts_replies_after_later_checks() {
    let mut c = Cluster::reconfigurable(&[(1, P), (2, P), (3, P)]);
    let session = c.open_session(3);
    c.cut.insert((2, 3));
    assert_eq!(c.reconfigure(3, session, 1, "", "1"), None, "the leader waits for server 2");
    let now = c.renew(3, session);
    assert_eq!(c.granted(3), Some((now, Grantor::Quorum)));
    c.cut.clear();
    c.run(3);
    assert_eq!(c.members(), "2p 3p");
}

/// Otherwise a request could wait for two round trips between the leader and its followers.
#[test]
fn a_lease_request_does_not_wait_for_an_earlier_check() {
    let mut c = five_with_observers(false);
    let session = c.open_session(3);
    c.cut.extend([(1, 3), (2, 3)]);
    let first = c.renew(3, session);
    c.now = c.now.after_ms(100);
    let second = c.renew(3, session);
    // Only the replies that are on their way arrive.
    c.cut = BTreeSet::from([(3, 1), (3, 2)]);
    c.now = c.now.after_ms(100);
    c.renew(3, session);
    assert!(first < second);
    assert_eq!(c.granted(3), Some((second, Grantor::Quorum)));
}

#[test]
fn a_touch_that_a_lease_request_reports_early_lasts_as_long_as_with_apache() {
    for phase in 0..4 {
        let mut c = Cluster::three();
        c.run(2 + phase);
        c.event(1, Event::Request(OrderingRequest::OpenSession { cnxn: CNXN, timeout_ms: 4_000, session: None }));
        c.deliver_all();
        let sessions = |c: &Cluster| Vec::from_iter(c.servers[&3].peer().state().unwrap().0.sessions().keys().copied());
        let session = sessions(&c)[0];
        // Requests carry touches after the first grant.
        c.renew(1, session);
        c.renew(1, session);
        c.run(10);
        assert_eq!(sessions(&c), [session], "it lives for its timeout and half a tick, in phase {phase}");
        c.run(3);
        assert_eq!(sessions(&c), [], "and no longer than with Apache, in phase {phase}");
    }
}

#[test]
fn the_failure_detector_hears_only_of_the_reply_to_its_own_request() {
    let mut c = Cluster::three();
    c.run(2);
    let session = c.open_session(1);
    c.event(1, Event::LeaderSilent);
    c.deliver_all();
    c.renew(1, session);
    assert_eq!(c.servers[&1].leader_replies, 1);
    c.cut.insert((1, 3));
    c.event(1, Event::LeaderSilent);
    c.run(4);
    assert_eq!(c.servers[&1].leader_replies, 1);
}
