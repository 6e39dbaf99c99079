//! Servers behind a proxy, which accepts a connection first, and closes it if the port behind it is not open.

use super::observer_masters::{FIVE, master, started};
use super::*;

impl Cluster {
    /// Ends the election at one server.
    pub(super) fn elect_at(&mut self, id: i64, leader: i64) {
        assert!(self.server(id).looking.take().is_some(), "server {id} does not look for a leader");
        self.event(id, Event::Elected(ServerId(leader), self.view.voters()));
    }
}

/// The leader has died, and server 1 has connected to the next one, which does not know yet that it leads.
fn a_follower_is_too_early() -> Cluster {
    let mut c = Cluster { has_proxies: true, ..Cluster::new(THREE) };
    for id in 1..=3 {
        c.start(id);
    }
    c.run(2);
    c.open_session(1);
    c.kill(3);
    c.elect_at(1, 2);
    c
}

#[test]
fn a_follower_that_is_too_early_connects_again_without_an_election() {
    let mut c = a_follower_is_too_early();
    let elections = c.elections;
    for _ in 0..3 {
        c.hang_up();
    }
    c.elect_at(2, 2);
    c.hang_up();
    c.deliver_all();
    assert_eq!(c.modes()[..2], [(1, Some(Mode::Following)), (2, Some(Mode::Leading))]);
    assert_eq!((c.elections, c.servers[&1].unserved), (elections, 0));
}

#[test]
fn a_leader_that_closes_each_connection_is_avoided() {
    let mut c = a_follower_is_too_early();
    for _ in 0..=MasterPort::Quorum.retry_pauses_ms().len() {
        assert!(c.servers[&1].looking.is_none());
        c.hang_up();
    }
    assert!(c.servers[&1].looking.is_some() && c.servers[&1].avoided.contains_key(&2));
}

#[test]
fn an_observer_tries_the_next_master_without_an_election() {
    let observing = ObserverSettings { masters: true, ..ObserverSettings::default() };
    let mut c = started(Cluster { observing, has_proxies: true, ..Cluster::new(FIVE) });
    // Its next master is the dead one.
    let alive = master(&c, 4);
    c.kill(3 - alive);
    for link in c.links.values_mut().filter(|link| link.learner == 4) {
        link.open = false;
    }
    c.hang_up();
    let mut looks = 0;
    for _ in 0..20 {
        if c.servers[&4].looking.is_some() {
            looks += 1;
            c.elect_at(4, 3);
        }
        c.deliver_all();
    }
    assert_eq!((c.modes()[3], master(&c, 4)), ((4, Some(Mode::Observing)), alive));
    assert!(looks <= 2, "one for the broken link, and one at the end of a round, not {looks}");
    assert!(c.servers[&4].avoided.is_empty());
}
