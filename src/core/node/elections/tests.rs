//! The failure detector, among servers that exchange bytes over a network with delays and cuts.

use std::collections::BTreeMap;

use super::*;
use crate::proto::heartbeat::Heartbeat;
use crate::types::Zxid;

const TIMEOUT_MS: u64 = 750;
/// The timeout, one interval, and the election.
const FAILOVER_MS: u64 = 870;
const HANG_TIMEOUT_MS: u64 = 5000;
const STEP_MS: u64 = 5;

struct Server {
    elections: Elections,
    /// The other end and the received bytes of each connection.
    links: BTreeMap<ElectionLinkId, (i64, FrameDecoder)>,
    is_paused: bool,
    is_hung: bool,
    /// Whether the leader replies on this learner's link.
    has_link: bool,
    /// How often it has left a suspected leader.
    departures: u32,
    heartbeats_received: u32,
    granted: Option<Token>,
}

type Segment = (Instant, ElectionLinkId, Vec<u8>);

struct Ensemble {
    now: Instant,
    servers: BTreeMap<i64, Server>,
    /// Bytes from one server to another, with their time of arrival.
    network: BTreeMap<(i64, i64), VecDeque<Segment>>,
    cuts: BTreeSet<(i64, i64)>,
    delay_ms: u64,
    links: u64,
}

impl Ensemble {
    /// Participants 1 to `voters`, whose last one leads, and one observer. Server `without` has no detector.
    fn new(voters: i64, without: Option<i64>) -> Ensemble {
        let role = |id| if id <= voters { "participant" } else { "observer" };
        let lines: String = (1..=voters + 1).map(|id| format!("server.{id}=h{id}:1:2:{}\n", role(id))).collect();
        let view = QuorumView::new(QuorumVerifier::parse(&format!("{lines}version=0")).unwrap());
        let server = |id| {
            let settings = Settings {
                my_id: ServerId(id),
                timing: Timing::default(),
                reconfig: false,
                multi_address: false,
                hello_timeout_ms: 10_000,
                listen_on_all_ips: false,
                leader_timeout_ms: (without != Some(id)).then_some(TIMEOUT_MS),
                hang_timeout_ms: HANG_TIMEOUT_MS,
            };
            let elections = Elections::new(settings, &view);
            let links = BTreeMap::new();
            Server {
                elections,
                links,
                is_paused: false,
                is_hung: false,
                has_link: false,
                departures: 0,
                heartbeats_received: 0,
                granted: None,
            }
        };
        let servers = (1..=voters + 1).map(|id| (id, server(id))).collect();
        let (network, cuts) = Default::default();
        let mut ensemble = Ensemble { now: Instant(1), servers, network, cuts, delay_ms: 0, links: 0 };
        for id in 1..=voters + 1 {
            ensemble.look(id);
        }
        ensemble.run(2000);
        assert!((1..=voters + 1).all(|id| ensemble.leader_of(id) == Some(voters)));
        ensemble
    }

    fn server(&mut self, id: i64) -> &mut Server {
        self.servers.get_mut(&id).unwrap()
    }

    fn leader_of(&self, id: i64) -> Option<i64> {
        self.servers[&id].elections.election().result().map(|result| result.vote.leader.0)
    }

    fn departures(&self) -> u32 {
        self.servers.values().map(|server| server.departures).sum()
    }

    fn look(&mut self, id: i64) {
        let look = election::Event::Look { last_zxid: Zxid::ZERO, current_epoch: 0, avoided: BTreeMap::new() };
        self.handle(id, Event::Role(look));
    }

    fn pause(&mut self, ids: &[i64], ms: u64) {
        for id in ids {
            self.server(*id).is_paused = true;
        }
        self.run(ms);
        for id in ids {
            self.server(*id).is_paused = false;
        }
    }

    fn run(&mut self, ms: u64) {
        for _ in 0..ms / STEP_MS {
            self.now = self.now.after_ms(STEP_MS);
            for id in 1..=self.servers.len() as i64 {
                if !self.servers[&id].is_paused {
                    self.step(id);
                }
            }
        }
    }

    /// Timers come first, which is the worse order after a pause.
    fn step(&mut self, id: i64) {
        let now = self.now;
        if self.servers[&id].elections.wake_at().is_some_and(|at| at <= now) {
            self.handle(id, Event::Timer);
        }
        if !self.servers[&id].is_hung {
            self.handle(id, Event::Progress);
        }
        for from in 1..=self.servers.len() as i64 {
            while !self.cuts.contains(&(from, id))
                && let Some(queue) = self.network.get_mut(&(from, id))
                && let Some((_, link, bytes)) = queue.pop_front_if(|(at, ..)| *at <= now)
            {
                let Some((_, incoming)) = self.server(id).links.get_mut(&link) else { continue };
                incoming.bytes.extend_from_slice(&bytes);
                let event = incoming.next_event(link).unwrap().expect("each write is one message");
                if matches!(&event, links::Event::Frame { payload, .. } if Heartbeat::decode(payload).is_some()) {
                    self.server(id).heartbeats_received += 1;
                }
                self.handle(id, Event::Port(event));
            }
        }
    }

    fn handle(&mut self, id: i64, event: Event) {
        let now = self.now;
        let mut actions = Vec::new();
        self.server(id).elections.handle(now, event, &mut actions);
        let mut written = Vec::new();
        for action in actions {
            match action {
                // Nudges are not needed, because the larger id always dials a participant.
                Action::Dial(peer, _) if peer.0 < id => self.connect(id, peer.0),
                Action::Write(link, bytes) => {
                    let to = self.servers[&id].links[&link].0;
                    self.network.entry((id, to)).or_default().push_back((now.after_ms(self.delay_ms), link, bytes));
                    written.push(link);
                }
                Action::Report(Report::Elected(_)) => {
                    self.handle(id, Event::Role(election::Event::Established { epoch: 1 }));
                }
                Action::Report(Report::LeaderSuspected(_)) => {
                    self.server(id).departures += 1;
                    if !self.servers[&id].is_hung {
                        self.look(id);
                    }
                }
                Action::Report(Report::LeaderSilent) if self.servers[&id].has_link => {
                    self.handle(id, Event::LeaderReplied);
                }
                Action::Report(Report::LeaseGranted(token)) => self.server(id).granted = Some(token),
                _ => {}
            }
        }
        for link in written {
            self.handle(id, Event::Port(links::Event::Written { link }));
        }
    }

    fn connect(&mut self, from: i64, to: i64) {
        self.links += 1;
        let link = ElectionLinkId(self.links);
        self.server(from).links.insert(link, (to, FrameDecoder::new(false)));
        self.server(to).links.insert(link, (from, FrameDecoder::new(true)));
        self.handle(to, Event::Port(links::Event::Accepted { link }));
        self.handle(from, Event::Port(links::Event::Dialled { peer: ServerId(to), link }));
    }

    /// Checks that all others, the observer too, have replaced this leader in this time.
    #[track_caller]
    fn assert_replaced(&mut self, leader: i64, within_ms: u64) {
        self.run(within_ms);
        for id in (1..=self.servers.len() as i64).filter(|id| *id != leader) {
            assert_eq!(self.leader_of(id), Some(leader - 1), "server {id}");
        }
    }
}

#[test]
fn a_leader_hears_of_broken_connections_when_a_voter_looks() {
    let mut ensemble = Ensemble::new(3, None);
    let now = ensemble.now;
    let mut actions = Vec::new();
    let leader = &mut ensemble.server(3).elections;
    let (link, _) = leader.links().owners().find(|(_, peer)| *peer == ServerId(1)).unwrap();
    leader.handle(now, Event::Port(links::Event::Closed { link, why: "reset".to_owned() }), &mut actions);
    let mut notification = leader.election().result().unwrap();
    notification.state = ServerState::Looking;
    notification.vote.leader = ServerId(2);
    leader.drive(now, Input::Election(election::Event::Received { from: ServerId(2), notification }), &mut actions);
    let expected = Report::VoterLooking(ServerId(2), Some(Epoch(1)), [ServerId(1)].into());
    assert!(actions.iter().any(|it| matches!(it, Action::Report(report) if *report == expected)), "{actions:?}");
}

#[test]
fn a_leader_that_is_silent_in_either_direction_is_replaced() {
    for leader in [3, 5] {
        for (is_deaf, is_mute) in [(true, true), (true, false), (false, true)] {
            let mut ensemble = Ensemble::new(leader, None);
            for other in 1..=leader + 1 {
                if is_deaf {
                    ensemble.cuts.insert((other, leader));
                }
                if is_mute {
                    ensemble.cuts.insert((leader, other));
                }
            }
            ensemble.run(TIMEOUT_MS - 2 * STEP_MS);
            assert_eq!(ensemble.departures(), 0);
            ensemble.assert_replaced(leader, FAILOVER_MS - TIMEOUT_MS);
        }
    }
}

#[test]
fn a_minority_does_not_leave() {
    let mut ensemble = Ensemble::new(5, None);
    ensemble.cuts.extend([(5, 1), (5, 2)]);
    ensemble.run(10_000);
    // An earlier suspicion does not add to a later one.
    ensemble.cuts = [(5, 3), (5, 4)].into();
    ensemble.run(10_000);
    assert_eq!(ensemble.departures(), 0);
}

/// The connections to the leader resume last, as after TCP's backoff.
#[test]
fn a_blackout_that_is_over_causes_no_election() {
    for voters in [3, 5] {
        for blackout_ms in [700, 1000, 3000] {
            let mut ensemble = Ensemble::new(voters, None);
            ensemble.cuts = (1..=voters).flat_map(|from| (1..=voters).map(move |to| (from, to))).collect();
            ensemble.run(blackout_ms);
            ensemble.cuts.retain(|(from, to)| *from == voters || *to == voters);
            ensemble.run(blackout_ms);
            ensemble.cuts.clear();
            ensemble.run(2000);
            assert_eq!(ensemble.departures(), 0, "{voters} voters, {blackout_ms} ms");
            ensemble.server(voters).is_paused = true;
            ensemble.assert_replaced(voters, FAILOVER_MS);
        }
    }
}

#[test]
fn a_leader_that_stays_silent_after_a_blackout_is_replaced() {
    let mut ensemble = Ensemble::new(3, None);
    ensemble.server(3).is_paused = true;
    ensemble.cuts.extend([(1, 2), (2, 1)]);
    ensemble.run(1000);
    ensemble.cuts.clear();
    ensemble.assert_replaced(3, 1000 + FAILOVER_MS);
}

#[test]
fn a_replaced_leader_follows_as_soon_as_it_returns() {
    let mut ensemble = Ensemble::new(3, None);
    ensemble.pause(&[3], 1000);
    ensemble.run(50);
    assert_eq!(ensemble.leader_of(3), Some(2));
}

#[test]
fn a_server_without_a_leader_counts_for_the_quorum() {
    let mut ensemble = Ensemble::new(3, None);
    ensemble.server(3).is_paused = true;
    ensemble.look(2);
    // Server 2 has no suspicion of its own, so it waits for the vote of server 3.
    ensemble.assert_replaced(3, FAILOVER_MS + Timing::default().finalize_wait_ms);
}

#[test]
fn slow_links_and_short_pauses_cause_no_election() {
    let mut ensemble = Ensemble::new(3, None);
    ensemble.delay_ms = 150;
    for paused in [&[3][..], &[1, 2], &[3], &[1, 2, 3]] {
        ensemble.pause(paused, 250);
        ensemble.run(100);
    }
    ensemble.run(2000);
    assert_eq!(ensemble.departures(), 0);
}

#[test]
fn a_pause_of_the_followers_is_no_silence_of_the_leader() {
    let mut ensemble = Ensemble::new(3, None);
    for paused in [&[1, 2][..], &[1, 2, 3, 4]] {
        ensemble.pause(paused, 3000);
        ensemble.run(1000);
    }
    assert_eq!(ensemble.departures(), 0);
}

#[test]
fn false_suspicions_double_the_timeout_for_a_while() {
    let mut ensemble = Ensemble::new(3, None);
    for follower in [1, 2] {
        ensemble.cuts.insert((3, follower));
        ensemble.run(1000);
        ensemble.cuts.clear();
        ensemble.run(1000);
    }
    ensemble.pause(&[3], 1400);
    ensemble.run(601_000);
    assert_eq!(ensemble.departures(), 0);
    ensemble.server(3).is_paused = true;
    ensemble.assert_replaced(3, FAILOVER_MS);
}

#[test]
fn a_replaced_leader_that_returns_within_the_longest_timeout_was_falsely_suspected() {
    for (pause_ms, factor) in [(1200, 2), (2500, 4), (5700, 8), (6300, 1), (60_000, 1)] {
        let mut ensemble = Ensemble::new(3, None);
        ensemble.pause(&[3], pause_ms);
        ensemble.assert_replaced(3, 200);
        assert_eq!(ensemble.servers[&1].elections.leader_timeout_ms(), Some(factor * TIMEOUT_MS), "{pause_ms}");
    }
}

/// Each new leader gives the sessions their full timeout, so a dead client would keep its lock.
#[test]
fn leaders_that_pause_in_turn_cause_one_election() {
    let mut ensemble = Ensemble::new(3, None);
    for _ in 0..8 {
        let leader = ensemble.leader_of(1).unwrap();
        ensemble.pause(&[leader], 2500);
        ensemble.run(5000);
        assert_eq!(ensemble.leader_of(1), Some(2));
    }
}

#[test]
fn a_paused_leader_stays_while_an_election_would_be_slow() {
    let mut ensemble = Ensemble::new(3, None);
    ensemble.handle(3, Event::ElectionEstimate(1200));
    ensemble.run(200);
    ensemble.pause(&[3], 3000);
    ensemble.run(200);
    assert_eq!(ensemble.departures(), 0);
    ensemble.handle(3, Event::ElectionEstimate(1000));
    ensemble.run(200);
    ensemble.server(3).is_paused = true;
    ensemble.assert_replaced(3, FAILOVER_MS);
}

#[test]
fn a_leader_stays_if_only_its_election_port_is_cut_off() {
    let mut ensemble = Ensemble::new(3, None);
    ensemble.cuts.extend([(1, 3), (3, 1), (2, 3), (3, 2)]);
    for id in 1..=2 {
        ensemble.server(id).has_link = true;
    }
    ensemble.run(5000);
    assert_eq!(ensemble.departures(), 0);
    for id in 1..=2 {
        ensemble.server(id).has_link = false;
    }
    ensemble.run(FAILOVER_MS);
    assert_eq!([1, 2].map(|id| ensemble.leader_of(id)), [Some(2); 2]);
}

#[test]
fn a_busy_leader_stays_and_a_hung_one_is_replaced() {
    let mut ensemble = Ensemble::new(3, None);
    ensemble.server(3).is_hung = true;
    ensemble.run(HANG_TIMEOUT_MS);
    assert_eq!(ensemble.departures(), 0);
    ensemble.assert_replaced(3, FAILOVER_MS);
}

#[test]
fn after_a_long_pause_a_leader_hears_of_its_replacement_before_its_ordering_shard_runs() {
    let mut ensemble = Ensemble::new(3, None);
    ensemble.pause(&[3], HANG_TIMEOUT_MS + FAILOVER_MS);
    ensemble.server(3).is_hung = true;
    ensemble.run(STEP_MS);
    assert!(ensemble.servers[&3].departures > 0);
}

#[test]
fn a_leader_that_has_stepped_down_is_not_chosen_again_while_it_waits_for_its_disk() {
    let mut ensemble = Ensemble::new(3, None);
    ensemble.handle(3, Event::Resign);
    // Server 2 still follows it.
    ensemble.look(1);
    ensemble.run(50);
    assert_eq!(ensemble.leader_of(1), None);
    ensemble.look(2);
    ensemble.run(1000);
    assert_eq!([1, 2].map(|id| ensemble.leader_of(id)), [Some(2); 2]);
    ensemble.look(3);
    ensemble.run(1000);
    assert_eq!(ensemble.leader_of(3), Some(2));
}

#[test]
fn a_member_without_the_detector_gets_no_heartbeats_and_disables_it() {
    for without in [1, 5, 6] {
        let mut ensemble = Ensemble::new(5, Some(without));
        ensemble.pause(&[5], 10_000);
        assert_eq!((ensemble.departures(), ensemble.servers[&without].heartbeats_received), (0, 0));
    }
}

#[test]
fn heartbeats_continue_over_a_new_connection() {
    let mut ensemble = Ensemble::new(3, None);
    let ends = ensemble.servers.iter().flat_map(|(id, server)| server.links.keys().map(|link| (*id, *link)));
    for (id, link) in ends.collect::<Vec<_>>() {
        ensemble.handle(id, Event::Port(links::Event::Closed { link, why: "reset".to_owned() }));
    }
    ensemble.run(5000);
    assert_eq!(ensemble.departures(), 0);
    ensemble.server(3).is_paused = true;
    ensemble.assert_replaced(3, FAILOVER_MS);
}

#[test]
fn a_grant_reaches_an_observer() {
    let mut ensemble = Ensemble::new(3, None);
    ensemble.handle(3, Event::Port(links::Event::SendGrant(ServerId(4), Token(-7))));
    ensemble.run(STEP_MS);
    assert_eq!(ensemble.servers[&4].granted, Some(Token(-7)));
}

#[test]
fn followers_relay_a_grant() {
    let mut ensemble = Ensemble::new(3, None);
    ensemble.cuts.insert((3, 4));
    ensemble.handle(3, Event::Port(links::Event::RelayGrant(ServerId(4), Token(7))));
    ensemble.run(2 * STEP_MS);
    assert_eq!([1, 2, 4].map(|id| ensemble.servers[&id].granted), [None, None, Some(Token(7))]);
}

/// The observer has no message for them, so it would never restore these connections.
#[test]
fn participants_connect_to_an_observer_with_a_smaller_id() {
    let members = "server.1=h1:1:2:observer\nserver.2=h2:1:2\nserver.3=h3:1:2\nversion=0";
    let view = QuorumView::new(QuorumVerifier::parse(members).unwrap());
    let settings = Ensemble::new(3, None).servers[&2].elections.settings;
    let mut actions = Vec::new();
    Elections::new(settings, &view).handle(Instant(1), Event::Timer, &mut actions);
    assert!(matches!(actions[..], [Action::Dial(ServerId(1), _)]), "{actions:?}");
}
