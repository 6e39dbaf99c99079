//! Selects the server that an observer learns from, and the delay before it connects.
//!
//! Without observer masters, an observer learns from the leader. With them (`observerMasterPort`), it tries the
//! participants round-robin, in random order, so that observers spread over the followers. The leader does not serve
//! that port and is left out. So is the leader that it has just replaced, which may be silent. If there is no other
//! participant, or if none has served the observer for a while, it follows the leader as usual. A leader may even need
//! it: followers serve nobody before there is a quorum, and a pending reconfiguration may give the observer a vote.
//!
//! The delays have random jitter, so that the observers of a lost follower do not all reconnect at once.
//!
//! Source: `QuorumPeer.updateObserverMasterList`, `nextObserverMaster`, `Observer.waitForReconnectDelay`.

use std::collections::BTreeSet;

use super::quorum::QuorumVerifier;
use crate::random::SplitMix64;
use crate::types::{Instant, ServerId};

/// After a round that ended this long after the loss of its master, an observer tries the leader. Usually, the
/// followers serve again long before.
const WITHOUT_MASTER_MS: u64 = 1000;

/// Pauses between attempts to connect to a leader that refuses connections: it opens its port only once it knows that
/// it leads. The successor of a leader that stops does so within a ms.
const DIAL_PAUSES_MS: [u64; 11] = [1, 2, 5, 10, 20, 40, 80, 100, 100, 100, 100];
/// Attempts to connect to an observer master. There are fewer, because other masters are available.
const MASTER_DIALS_MAX: usize = 5;

/// Settings for observers. By default there are no observer masters and no pauses.
#[derive(Clone, Copy, Default, Debug)]
pub struct ObserverSettings {
    /// Whether `observerMasterPort` is set, so that followers serve observers.
    pub masters: bool,
    /// `enableEagerACLCheck`: an observer learns only from the leader. With that key, a forwarded write without
    /// permission ends a thread of Apache's observer master, and an observer cannot tell whose master it has.
    pub leader_only: bool,
    /// `observer.reconnectDelayMs`: the longest pause before a round, or before connecting to the leader.
    pub reconnect_delay_ms: u64,
    /// `observer.election.DelayMs`: the longest pause between losing a master and looking for the leader.
    pub election_delay_ms: u64,
    /// Seed of the random order and pauses.
    pub seed: u64,
}

/// A port that learners connect to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MasterPort {
    /// The leader's: the first port of a `server.N` line.
    Quorum,
    /// A follower's, for observers only: `observerMasterPort`, the same on all servers.
    ObserverMaster,
}

impl MasterPort {
    /// The pause after each refused attempt to connect, in ms. After one more refusal, the server is unreachable.
    pub fn retry_pauses_ms(self) -> &'static [u64] {
        match self {
            MasterPort::Quorum => &DIAL_PAUSES_MS,
            MasterPort::ObserverMaster => &DIAL_PAUSES_MS[..MASTER_DIALS_MAX - 1],
        }
    }
}

/// The server to connect to next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Master {
    pub server: ServerId,
    pub port: MasterPort,
    /// How long to wait before connecting, in ms.
    pub pause_ms: u64,
}

#[derive(Debug)]
pub struct Masters {
    observing: ObserverSettings,
    random: SplitMix64,
    order: Vec<ServerId>,
    /// Index of the next server in `order`.
    next: usize,
    /// Since when no server has served this observer.
    alone_since: Option<Instant>,
    /// Whether the last round has ended late.
    is_late: bool,
    /// The leader under which this observer was last served.
    last_leader: Option<ServerId>,
}

impl Masters {
    pub fn new(observing: ObserverSettings) -> Masters {
        Masters {
            observing,
            random: SplitMix64(observing.seed),
            order: Vec::new(),
            next: 0,
            alone_since: None,
            is_late: false,
            last_leader: None,
        }
    }

    /// A server serves this observer, while `leader` leads.
    pub fn found(&mut self, leader: ServerId) {
        self.alone_since = None;
        self.is_late = false;
        self.last_leader = Some(leader);
    }

    /// The next server to try. `leader` leads, and `config` is in force.
    pub fn next(&mut self, now: Instant, config: &QuorumVerifier, leader: ServerId) -> Master {
        self.follow(config);
        self.alone_since.get_or_insert(now);
        if !self.observing.masters
            || self.observing.leader_only
            || self.order.iter().all(|server| self.is_left_out(*server, leader))
            || std::mem::take(&mut self.is_late)
        {
            let pause_ms = self.below(self.observing.reconnect_delay_ms);
            return Master { server: leader, port: MasterPort::Quorum, pause_ms };
        }
        let mut pause_ms = 0;
        if self.round_is_over(leader) {
            self.next = 0;
            pause_ms = self.below(self.observing.reconnect_delay_ms);
        }
        while self.is_left_out(self.order[self.next], leader) {
            self.next += 1;
        }
        let server = self.order[self.next];
        self.next += 1;
        Master { server, port: MasterPort::ObserverMaster, pause_ms }
    }

    /// The last server did not serve this observer. Returns whether the round is over.
    pub fn failed(&mut self, now: Instant, leader: ServerId) -> bool {
        let is_over = self.round_is_over(leader);
        self.is_late = is_over && self.alone_since.is_some_and(|since| now.since_ms(since) >= WITHOUT_MASTER_MS);
        is_over
    }

    /// Whether all servers in the list were tried, except those that are left out.
    pub fn round_is_over(&self, leader: ServerId) -> bool {
        self.order[self.next..].iter().all(|server| self.is_left_out(*server, leader))
    }

    fn is_left_out(&self, server: ServerId, leader: ServerId) -> bool {
        server == leader || Some(server) == self.last_leader
    }

    /// How long to wait before looking for the leader again, in ms.
    pub fn election_pause_ms(&mut self) -> u64 {
        self.below(self.observing.election_delay_ms)
    }

    /// Makes a new list if the participants have changed.
    fn follow(&mut self, config: &QuorumVerifier) {
        let voters = config.members().filter(|member| member.votes()).map(|member| member.id);
        let voters: BTreeSet<ServerId> = voters.collect();
        if voters == self.order.iter().copied().collect() {
            return;
        }
        self.order = voters.into_iter().collect();
        self.next = 0;
        for last in (1..self.order.len()).rev() {
            let other = self.below(last as u64 + 1) as usize;
            self.order.swap(last, other);
        }
    }

    /// A random number below `limit`, or 0.
    fn below(&mut self, limit: u64) -> u64 {
        self.random.below(limit.max(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant(1);

    fn config(text: &str) -> QuorumVerifier {
        QuorumVerifier::parse(&format!("{text}\nversion=0")).unwrap()
    }

    const FOUR: &str = "server.1=h:1:2:participant\nserver.2=h:3:4:participant\nserver.3=h:5:6:participant\n\
                        server.4=h:7:8:observer";

    fn masters(seed: u64) -> Masters {
        Masters::new(ObserverSettings {
            masters: true,
            leader_only: false,
            reconnect_delay_ms: 1000,
            election_delay_ms: 200,
            seed,
        })
    }

    #[test]
    fn each_round_tries_every_follower_but_not_the_leader() {
        let config = config(FOUR);
        let mut first = BTreeSet::new();
        for seed in 0..20 {
            let mut masters = masters(seed);
            let mut pauses = 0;
            for round in 0..10 {
                let found = [masters.next(NOW, &config, ServerId(2)), masters.next(NOW, &config, ServerId(2))];
                assert!(masters.round_is_over(ServerId(2)));
                assert_eq!(found.map(|master| master.port), [MasterPort::ObserverMaster; 2]);
                let servers: BTreeSet<i64> = found.iter().map(|master| master.server.0).collect();
                assert_eq!(servers, BTreeSet::from([1, 3]));
                assert_eq!(found[1].pause_ms, 0, "no pause within a round");
                assert!(found[0].pause_ms < 1000);
                assert!(round > 0 || found[0].pause_ms == 0, "no pause before the first round");
                pauses += found[0].pause_ms;
                first.insert(found[0].server.0);
            }
            assert!(pauses > 0);
            assert!((0..50).all(|_| masters.election_pause_ms() < 200));
        }
        assert_eq!(first, BTreeSet::from([1, 3]), "the first master is random");
    }

    #[test]
    fn without_another_server_or_without_the_setting_the_leader_is_followed() {
        let leader = Master { server: ServerId(1), port: MasterPort::Quorum, pause_ms: 0 };
        let alone = config("server.1=h:1:2:participant\nserver.4=h:7:8:observer");
        let mut masters = Masters::new(ObserverSettings { masters: true, ..ObserverSettings::default() });
        assert_eq!(masters.next(NOW, &alone, ServerId(1)), leader);
        assert_eq!(Masters::new(ObserverSettings::default()).next(NOW, &config(FOUR), ServerId(1)), leader);
    }

    #[test]
    fn a_replaced_leader_is_no_master_until_another_one_has_served() {
        let config = config(FOUR);
        let former = ServerId(3);
        let leader = ServerId(2);
        for seed in 0..20 {
            let mut masters = masters(seed);
            let two_choices =
                |masters: &mut Masters| BTreeSet::from([(); 2].map(|()| masters.next(NOW, &config, leader).server));
            masters.found(former);
            assert_eq!(two_choices(&mut masters), BTreeSet::from([ServerId(1)]));
            masters.found(leader);
            assert_eq!(two_choices(&mut masters), BTreeSet::from([ServerId(1), former]));
        }
    }

    #[test]
    fn a_new_configuration_brings_new_masters() {
        let mut masters = masters(1);
        masters.next(NOW, &config(FOUR), ServerId(1));
        let other = config("server.1=h:1:2:participant\nserver.5=h:3:4:participant\nserver.4=h:7:8:observer");
        assert_eq!(masters.next(NOW, &other, ServerId(1)).server, ServerId(5));
    }

    #[test]
    fn an_observer_that_no_follower_serves_tries_the_leader() {
        let config = config(FOUR);
        let leader = ServerId(2);
        let mut masters = masters(1);
        let mut port_at = |ms| {
            let master = masters.next(Instant(ms), &config, leader);
            (master.port, masters.failed(Instant(ms), leader))
        };
        let followers = MasterPort::ObserverMaster;
        let leaders = MasterPort::Quorum;
        assert_eq!([port_at(1), port_at(2)], [(followers, false), (followers, true)]);
        assert_eq!([port_at(900), port_at(1001)], [(followers, false), (followers, true)]);
        assert_eq!(port_at(1002).0, leaders);
        masters.found(leader);
        assert_eq!(masters.next(Instant(5000), &config, leader).port, followers);
    }
}
