//! The failure detector: replaces a silent leader long before `syncLimit`.
//!
//! A follower pings its leader ten times per timeout, over the election connection. After ten pings without a reply it
//! suspects the leader, and notifies the others. A round trip shows a failure in either direction. The follower counts
//! pings, not time, so its own pause counts as one ping.
//!
//! ```text
//! follower 1          follower 2          leader 3
//!     ---- Ping, ten times -------------------> (silent)
//!     ---- Suspect ---->  (still waits)
//!     <--- Suspect -----  (ten pings too)
//! a quorum: Replace to all, and an election
//! ```
//!
//! A server leaves only when a quorum suspects the leader or does not follow it. Observers send no pings, and leave
//! with the others, and the leader steps down.
//!
//! Silence says something about the leader only while the network works. So a follower that misses replies also pings
//! the other participants. If no quorum of them replies either, it is cut off itself, and suspects nobody. Afterwards
//! the leader gets as long again, because TCP doubles its pauses and each connection resumes at another time.
//!
//! It also makes a request on its link to the leader. A reply counts like that to a ping, so a leader stays if only its
//! election port is cut off.
//!
//! A suspicion was false if the leader replies within one more timeout. So was its replacement, if it replies within
//! the longest timeout. The timeout then doubles for a while, until it exceeds that silence.
//!
//! The detector only ends a role, as a broken connection may at any time. So no error here can lose a transaction.

use std::collections::{BTreeMap, BTreeSet};

use super::quorum::QuorumView;
use crate::proto::heartbeat::{Heartbeat, HeartbeatKind, Leadership};
use crate::types::{Epoch, Instant, ServerId};

const PINGS_PER_TIMEOUT: u64 = 10;
/// From this unanswered ping on, a follower pings the other participants too.
const PROBE_FROM_PING: u64 = 3;
/// A participant that has not replied during so many pings is unreachable. With [`PROBE_FROM_PING`], that is known
/// before the timeout ends.
const UNREACHABLE_PINGS: u64 = 6;
/// Shortest interval of pings. A shorter timeout is raised to ten of them.
const INTERVAL_MS_MIN: u64 = 10;
/// The suspicion of another server counts for this many intervals. It is repeated in each.
const SUSPICION_INTERVALS: u64 = 3;
/// False suspicions double the timeout at most this often.
const DOUBLINGS_MAX: u32 = 3;
/// After this time without a false suspicion, one doubling is undone.
const DOUBLING_MS: u64 = 600_000;

/// Input of the detector.
#[derive(Clone, Copy, Debug)]
pub enum Event {
    /// This server is an up-to-date follower or observer of this leader.
    Follow(Leadership),
    /// Its role has ended.
    Unfollow,
    Received(ServerId, Heartbeat),
    /// The reply to [`Effect::ProbeLink`].
    LinkReplied,
    /// The time of [`Detector::wake_at`] has come.
    Timer,
}

/// Output of the detector.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    Send(ServerId, Heartbeat),
    /// Send this to all connected servers.
    Broadcast(Heartbeat),
    /// Request a reply from the leader on the learner's link.
    ProbeLink,
    /// A quorum suspects this leader, so this server must look for another one. It may be this server.
    Leave(ServerId),
}

/// What the server knows about its ensemble at the time of an event.
#[derive(Clone, Copy, Debug)]
pub struct Context<'a> {
    pub view: &'a QuorumView,
    /// The result of the last election, or `None` during one.
    pub leader: Option<ServerId>,
    /// The epoch of that leader, once it is established.
    pub epoch: Epoch,
    /// Whether a false suspicion would do no harm. It would if a server lacks the detector: that one would stay with a
    /// replaced leader for `syncLimit`, and the sessions of its connected clients could expire meanwhile. It also would
    /// if an election is slow, because writes would wait longer for it than for a leader that is only paused.
    pub is_harmless: bool,
}

/// The failure detector of one server.
#[derive(Debug)]
pub struct Detector {
    my_id: ServerId,
    interval_ms: u64,
    /// How often false suspicions have doubled the timeout.
    doublings: u32,
    /// When one doubling is undone.
    halve_at: Instant,
    suspected: Option<Suspicion>,
    monitor: Option<Monitor>,
}

/// The last suspicion of this server.
#[derive(Clone, Copy, Debug)]
struct Suspicion {
    about: Leadership,
    /// When it arose, and how long the leader had been silent then.
    at: Instant,
    silent_ms: u64,
    /// A reply after no longer a silence than this proves it false.
    silent_ms_max: u64,
}

/// State while this server has a leader.
#[derive(Debug)]
struct Monitor {
    leadership: Leadership,
    ping_at: Instant,
    /// The kind of the leader's last reply.
    last_reply: Option<HeartbeatKind>,
    /// Pings since the last reply. `None` unless that was [`HeartbeatKind::Pong`].
    unanswered: Option<u64>,
    /// The value of `unanswered` at the last reply of each other participant.
    reached: BTreeMap<ServerId, u64>,
    /// So many unanswered pings prove nothing, because this server was cut off.
    excused: u64,
    /// The other participants that suspect the leader or do not follow it, and until when that counts.
    suspicions: BTreeMap<ServerId, Instant>,
}

impl Detector {
    pub fn new(my_id: ServerId, timeout_ms: u64) -> Detector {
        let interval_ms = (timeout_ms / PINGS_PER_TIMEOUT).max(INTERVAL_MS_MIN);
        Detector { my_id, interval_ms, doublings: 0, halve_at: Instant::default(), suspected: None, monitor: None }
    }

    /// When [`Event::Timer`] is due.
    pub fn wake_at(&self) -> Option<Instant> {
        self.monitor.as_ref().map(|monitor| monitor.ping_at)
    }

    /// The silence after which this server suspects its leader. `None` if it relies on `syncLimit`.
    pub fn active_timeout_ms(&self) -> Option<u64> {
        self.monitor.as_ref()?.unanswered.map(|_| self.timeout_ms())
    }

    /// Handles an event and appends the resulting effects.
    pub fn handle(&mut self, now: Instant, event: Event, context: Context<'_>, effects: &mut Vec<Effect>) {
        match event {
            Event::Follow(leadership) => {
                self.monitor = Some(Monitor {
                    leadership,
                    ping_at: now,
                    last_reply: None,
                    unanswered: None,
                    reached: BTreeMap::new(),
                    excused: 0,
                    suspicions: BTreeMap::new(),
                });
            }
            Event::Unfollow => self.monitor = None,
            Event::Received(from, heartbeat) => self.on_received(now, from, heartbeat, context, effects),
            Event::LinkReplied => {
                if let Some(monitor) = &mut self.monitor
                    && monitor.unanswered.is_some()
                {
                    monitor.on_reply(HeartbeatKind::Pong);
                }
            }
            Event::Timer => self.on_timer(now, context.view, effects),
        }
    }

    fn on_timer(&mut self, now: Instant, view: &QuorumView, effects: &mut Vec<Effect>) {
        if self.doublings > 0 && now >= self.halve_at {
            self.doublings -= 1;
            self.halve_at = now.after_ms(DOUBLING_MS);
        }
        let pings_max = self.pings_max();
        let timeout_ms = self.timeout_ms();
        let Some(monitor) = &mut self.monitor else { return };
        monitor.ping_at = now.after_ms(self.interval_ms);
        if !view.is_voter(self.my_id) {
            monitor.unanswered = None;
            return;
        }
        let about = monitor.leadership;
        effects.push(Effect::Send(about.leader, Heartbeat { kind: HeartbeatKind::Ping, about }));
        let Some(unanswered) = monitor.unanswered.map(|before| before + 1) else { return };
        monitor.unanswered = Some(unanswered);
        if unanswered == PROBE_FROM_PING {
            effects.push(Effect::ProbeLink);
        }
        if unanswered >= PROBE_FROM_PING {
            let others: Vec<ServerId> = view.voters().into_iter().filter(|id| *id != about.leader).collect();
            let is_reachable = |id: &ServerId| {
                *id == self.my_id
                    || unanswered - monitor.reached.get(id).unwrap_or(&PROBE_FROM_PING) < UNREACHABLE_PINGS
            };
            if !view.contains_quorum(&others.iter().copied().filter(is_reachable).collect()) {
                monitor.excused = 2 * unanswered + PROBE_FROM_PING;
            }
            let probe = |id| Effect::Send(id, Heartbeat { kind: HeartbeatKind::Ping, about });
            effects.extend(others.into_iter().filter(|id| *id != self.my_id).map(probe));
        }
        let pings_max = pings_max.max(monitor.excused);
        if unanswered == pings_max + 1 {
            tracing::warn!("The leader, server {}, has not replied to heartbeats for {timeout_ms} ms", about.leader);
            self.suspected = Some(Suspicion { about, at: now, silent_ms: timeout_ms, silent_ms_max: 2 * timeout_ms });
        }
        if unanswered > pings_max {
            effects.push(Effect::Broadcast(Heartbeat { kind: HeartbeatKind::Suspect, about }));
            self.leave_if_agreed(now, view, effects);
        }
    }

    fn on_received(
        &mut self,
        now: Instant,
        from: ServerId,
        Heartbeat { kind, about }: Heartbeat,
        Context { view, leader, epoch, is_harmless }: Context<'_>,
        effects: &mut Vec<Effect>,
    ) {
        let monitor = self.monitor.as_mut().filter(|monitor| monitor.leadership == about && view.is_voter(from));
        match (kind, monitor) {
            (HeartbeatKind::Ping, _) => {
                let kind = if is_harmless { HeartbeatKind::Pong } else { HeartbeatKind::PongDisabled };
                effects.push(Effect::Send(from, Heartbeat { kind, about }));
            }
            (HeartbeatKind::Pong | HeartbeatKind::PongDisabled, monitor) if from == about.leader => {
                if let Some(monitor) = monitor {
                    monitor.on_reply(kind);
                }
                self.adapt_timeout(now, about);
            }
            (HeartbeatKind::Pong | HeartbeatKind::PongDisabled, Some(monitor)) => {
                if let Some(unanswered) = monitor.unanswered {
                    monitor.reached.insert(from, unanswered);
                }
            }
            (HeartbeatKind::Suspect | HeartbeatKind::NotFollowing, Some(monitor)) => {
                monitor.suspicions.insert(from, now.after_ms(SUSPICION_INTERVALS * self.interval_ms));
                self.leave_if_agreed(now, view, effects);
            }
            (HeartbeatKind::Suspect, None) if leader != Some(about.leader) => {
                effects.push(Effect::Send(from, Heartbeat { kind: HeartbeatKind::NotFollowing, about }));
            }
            (HeartbeatKind::Replace, Some(_)) => self.leave(about, effects),
            (HeartbeatKind::Replace, None) => {
                let is_about_me = leader == Some(self.my_id) && about == Leadership { leader: self.my_id, epoch };
                if is_about_me && view.is_voter(from) {
                    effects.push(Effect::Leave(self.my_id));
                }
            }
            _ => {}
        }
    }

    /// The leader has replied. Raises the timeout if it was suspected in vain.
    fn adapt_timeout(&mut self, now: Instant, leadership: Leadership) {
        let Some(suspicion) = self.suspected.take_if(|it| it.about == leadership) else { return };
        let silent_ms = suspicion.silent_ms + now.since_ms(suspicion.at);
        if silent_ms <= suspicion.silent_ms_max {
            while self.doublings < DOUBLINGS_MAX && self.timeout_ms() <= silent_ms {
                self.doublings += 1;
            }
            self.halve_at = now.after_ms(DOUBLING_MS);
            let leader = leadership.leader;
            let timeout_ms = self.timeout_ms();
            tracing::warn!("Server {leader} was only slow. The timeout for heartbeats is now {timeout_ms} ms");
        }
    }

    fn leave_if_agreed(&mut self, now: Instant, view: &QuorumView, effects: &mut Vec<Effect>) {
        let Some(monitor) = &self.monitor else { return };
        let others = monitor.suspicions.iter().filter(|(_, until)| now <= **until).map(|(id, _)| *id);
        let own =
            monitor.unanswered.is_some_and(|pings| pings > self.pings_max().max(monitor.excused)).then_some(self.my_id);
        if view.contains_quorum(&others.chain(own).collect::<BTreeSet<_>>()) {
            self.leave(monitor.leadership, effects);
        }
    }

    fn leave(&mut self, about: Leadership, effects: &mut Vec<Effect>) {
        self.monitor = None;
        let longest_ms = (PINGS_PER_TIMEOUT << DOUBLINGS_MAX) * self.interval_ms;
        if let Some(suspicion) = &mut self.suspected
            && suspicion.about == about
        {
            suspicion.silent_ms_max = longest_ms;
        }
        effects.push(Effect::Broadcast(Heartbeat { kind: HeartbeatKind::Replace, about }));
        effects.push(Effect::Leave(about.leader));
    }

    /// The number of unanswered pings that are tolerated.
    fn pings_max(&self) -> u64 {
        PINGS_PER_TIMEOUT << self.doublings
    }

    fn timeout_ms(&self) -> u64 {
        self.pings_max() * self.interval_ms
    }
}

impl Monitor {
    fn on_reply(&mut self, kind: HeartbeatKind) {
        self.unanswered = (kind == HeartbeatKind::Pong).then_some(0);
        self.reached.clear();
        self.excused = 0;
        if self.last_reply.replace(kind) == Some(kind) {
            return;
        }
        if kind == HeartbeatKind::Pong {
            tracing::info!("The failure detector monitors the leader, server {}", self.leadership.leader);
        } else {
            tracing::info!(
                "The failure detector is off, because a member lacks it or is slow to acknowledge. Only syncLimit applies"
            );
        }
    }
}
