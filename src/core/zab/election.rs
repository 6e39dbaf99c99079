//! Fast leader election: the servers agree on the one among them that has the newest history.
//!
//! Each server first votes for itself. A server that receives a better vote adopts it and tells all others, so the best
//! vote spreads. Once a quorum agrees, a server waits a moment for a still better vote, then leads or follows. Votes
//! are ordered by epoch, then by last logged zxid, then by server id. A server that already has a leader answers with
//! the vote that decided its last election; a late server follows a leader if a quorum names it and the leader itself
//! says that it leads.
//!
//! ```text
//! 1: votes 1                 2: votes 2                    3 is not there
//!         ---- vote for 1 ---->  (not better)
//!         <--- vote for 2 -----
//! (better: votes 2)
//!         ---- vote for 2 ---->
//! a quorum for 2: FOLLOWING  a quorum for 2: LEADING
//! ```
//!
//! # How to drive it
//!
//! [`Election`] lives as long as the process. Pass every [`Event`] to [`Election::handle`] with the time, carry out the
//! [`Effect`]s in order, and send [`Event::Timer`] at [`Election::wake_at`], which may change with every event.
//!
//! * [`Event::Look`] starts an election with the server's state on disk: its current epoch and the zxid of its last
//!   *logged* transaction, committed or not (a vote with less could lead to committed transactions being cut,
//!   ZOOKEEPER-2845). The election ends with [`Effect::Elected`] and has no time limit.
//! * Until the next [`Event::Look`] the server has the role that [`Effect::Elected`] gave it, and answers others with
//!   that vote. The driver reports when the leader is established ([`Event::Established`]: for a leader, when a quorum
//!   acknowledges NEWLEADER; for a learner, at UPTODATE), and when a reconfiguration names a leader without an election
//!   ([`Event::Appointed`]).
//! * [`Event::View`] reports a configuration that was activated or proposed.
//! * [`Event::LinkUp`], [`Event::Refused`] and [`Event::Received`] come from the links to the other servers
//!   ([`super::links`]), and [`Effect::Send`] goes to them.
//!
//! # Where it departs from Apache
//!
//! * The wait for better votes ends early when every participant has voted in this round, has declared that it
//!   abstains, or has a host that refuses connections.
//! * If a server received a vote while it still followed and looks for a leader now, it gets the vote again at once.
//!   Apache's server waits for the next periodic notification, 200 ms later.
//! * A connection that comes up during an election carries the current vote, never an old one. A settled server does
//!   not repeat its last message, but may send [`Election::result`].
//! * A change of the configuration does not reset the round to 0. Other implementations may reset theirs.
//! * After a leader has failed before it served, its voters and the server itself give the others the first chance
//!   ([`Avoided`]). If they did not, they would elect a server again and again that nobody can reach.
//! * A quorum may agree on another server than this one's proposal, because it avoids that. This server then joins it.
//! * A follower reports that its leader looks for a leader again ([`Effect::VoterLooking`]), and a server's answer as
//!   follower or leader no longer counts once it looks again.
//! * An observer chooses only a server that it has heard from in this election, and asks more often at first.
//!
//! Source: `FastLeaderElection`, `Vote`.

use std::collections::{BTreeMap, BTreeSet};

use super::quorum::{PeerType, QuorumVerifier, QuorumView};
use crate::planted::{self, Bug};
use crate::proto::election::{Notification, ServerState, Vote};
use crate::proto::standing::Position;
use crate::types::{Epoch, Instant, ServerId, Zxid};

/// Input of an election.
#[derive(Clone, Debug)]
pub enum Event {
    /// This server looks for a leader.
    Look {
        /// Zxid of the last transaction in the log; -1 if the server must not vote because its history is in doubt.
        last_zxid: Zxid,
        current_epoch: i64,
        avoided: Avoided,
    },
    /// From now on, this server helps to elect only one that has reached this position.
    Floor(Option<Position>),
    /// A message from another server.
    Received {
        /// The sender, as its hello says.
        from: ServerId,
        notification: Notification,
    },
    /// A connection to this server is up.
    LinkUp(ServerId),
    /// This server's host refuses connections to its election port, so the server does not run.
    Refused(ServerId),
    /// The time of [`Election::wake_at`] has come.
    Timer,
    /// The elected leader is established in this epoch.
    Established { epoch: i64 },
    /// A reconfiguration names the leader, and the election ends at once.
    Appointed {
        leader: ServerId,
        /// Zxid of the reconfiguration.
        zxid: Zxid,
    },
    /// The leader stops and has named its successor. The result of [`Event::Look`] is known without asking anyone.
    Succeed {
        leader: ServerId,
        /// The last transaction in this server's log.
        zxid: Zxid,
        /// Participants that got the same message.
        supporters: BTreeSet<ServerId>,
    },
    /// Another configuration is in force or was proposed. An election under way starts again.
    View(QuorumView),
}

/// Servers that one does not vote for at the beginning of an election, each with that time in ms. While a server avoids
/// itself, it votes for the best of the others that has at least its transactions.
pub type Avoided = BTreeMap<ServerId, u64>;

/// Output of an election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Send this message. It replaces an unsent one to the same server.
    Send {
        /// A participant, or a server that asked.
        to: ServerId,
        notification: Notification,
    },
    /// The election is over.
    Elected(Elected),
    /// Another server sent a newer configuration. The election already uses it, and the driver must store it.
    Adopt(QuorumVerifier),
    /// A participant looks for a leader, and this server has found one. If this server leads, that one looks for
    /// another leader: if it had voted for this server, it has left it. Otherwise it may also have voted late.
    /// If it is this server's leader, it has stepped down or restarted since it was elected. A leader also
    /// reports a participant that has found another leader.
    ///
    /// With the current epoch of its data, if it votes for itself.
    VoterLooking(ServerId, Option<Epoch>),
}

/// Result of an election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Elected {
    /// The new role of this server: leading, following or observing.
    pub state: ServerState,
    /// The vote that won.
    pub vote: Vote,
    /// Servers known to agree with the vote, including this one if it has a vote.
    pub supporters: BTreeSet<ServerId>,
    pub took_ms: u64,
}

/// Times of an election, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// `fastleader.minNotificationInterval`: the vote is sent again after this time without a result.
    pub resend_min_ms: u64,
    /// `fastleader.maxNotificationInterval`: the interval doubles up to this value.
    pub resend_max_ms: u64,
    /// How long a server with a quorum waits for better votes.
    pub finalize_wait_ms: u64,
}

impl Default for Timing {
    fn default() -> Timing {
        Timing { resend_min_ms: 200, resend_max_ms: 60_000, finalize_wait_ms: 200 }
    }
}

/// The part of one server in electing leaders.
#[derive(Clone, Debug)]
pub struct Election {
    my_id: ServerId,
    timing: Timing,
    /// Whether to adopt newer configurations from other servers.
    reconfig_enabled: bool,
    view: QuorumView,
    /// The configuration in force as text, as messages carry it.
    config: String,
    state: ServerState,
    /// The vote that decided the last election. Before the first one, a vote for this server.
    current: Vote,
    /// Whether the last election joined a leader that said that it leads.
    has_joined: bool,
    /// Whether this server has told its leader, which looks again, that it still follows it.
    has_reassured_leader: bool,
    /// Counts elections. A higher count from another server replaces it.
    round: i64,
    looking: Option<Looking>,
    /// See [`Event::Floor`].
    floor: Option<Position>,
}

/// State while an election is under way.
#[derive(Clone, Debug)]
struct Looking {
    started: Instant,
    /// Until when this server votes for none of these: see [`Avoided`].
    avoided: BTreeMap<ServerId, Instant>,
    /// The vote for this server itself. It names nobody while the server may not lead.
    own: Candidate,
    /// The best vote so far.
    proposal: Candidate,
    /// Votes of this round, by voter.
    received: BTreeMap<ServerId, Ballot>,
    /// Votes of servers that are not looking, from any round.
    settled: BTreeMap<ServerId, Ballot>,
    /// Participants that cast no vote: their hosts refuse connections, or they do not trust their history.
    abstaining: BTreeSet<ServerId>,
    /// Servers without a vote that asked for the result. They get it as soon as it is known, because they ask again
    /// only late.
    pollers: BTreeSet<ServerId>,
    resend_ms: u64,
    resend_at: Instant,
    /// Set while a quorum agrees on a vote: when that wins.
    decision: Option<(Vote, Instant)>,
}

/// A vote without its round. The greater of two is the better one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    peer_epoch: i64,
    zxid: Zxid,
    leader: ServerId,
}

impl Candidate {
    fn of(vote: &Vote) -> Candidate {
        Candidate { peer_epoch: vote.peer_epoch, zxid: vote.zxid, leader: vote.leader }
    }

    fn reaches(self, floor: Option<Position>) -> bool {
        floor.is_none_or(|floor| (self.peer_epoch, self.zxid) >= (floor.epoch.0.into(), floor.zxid))
    }

    fn in_round(self, round: i64) -> Vote {
        Vote { leader: self.leader, zxid: self.zxid, round, peer_epoch: self.peer_epoch }
    }
}

/// A vote and the state of the server that cast it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Ballot {
    vote: Vote,
    state: ServerState,
    /// Whether the message had a version. Servers before 3.4.6 send none, and may name another epoch.
    versioned: bool,
}

impl Ballot {
    /// Whether two votes are for the same leader. Between servers that are not looking only leader and epoch count,
    /// because servers that followed at different times may have kept different zxids and rounds. Source:
    /// `Vote.equals`.
    fn agrees(&self, other: &Ballot) -> bool {
        if self.state == ServerState::Looking || other.state == ServerState::Looking {
            return self.vote == other.vote;
        }
        let same_epoch = self.vote.peer_epoch == other.vote.peer_epoch || self.versioned != other.versioned;
        self.vote.leader == other.vote.leader && same_epoch
    }
}

/// The zxid in the vote of a server that does not trust its history.
pub(super) const IN_DOUBT_ZXID: Zxid = Zxid(-1);
/// Epoch, zxid and round of a server without a vote.
const NOTHING: i64 = i64::MIN;
const NO_ROUND: i64 = -1;
/// After this time, a server follows even a leader that it avoids, if that has a quorum.
const AVOID_TIMEOUT_MS: u64 = 1000;
/// For this time, an observer asks for the result without backoff. Apache's servers do not notify it when they have
/// elected, and its clients wait for about this long.
const OBSERVER_POLLS_MS: u64 = 1000;

impl Election {
    pub fn new(my_id: ServerId, view: QuorumView, timing: Timing, reconfig_enabled: bool) -> Election {
        let current = Vote { leader: my_id, zxid: Zxid::ZERO, round: NO_ROUND, peer_epoch: 0 };
        let config = view.current().to_string();
        let state = ServerState::Looking;
        Election {
            my_id,
            timing,
            reconfig_enabled,
            view,
            config,
            state,
            current,
            has_joined: false,
            has_reassured_leader: false,
            round: 0,
            looking: None,
            floor: None,
        }
    }

    pub fn state(&self) -> ServerState {
        self.state
    }

    /// The vote that decided the last election. Before the first one, a vote for this server.
    pub fn vote(&self) -> Vote {
        self.current
    }

    /// The notification of a server that has a leader or leads. `None` during an election.
    pub fn result(&self) -> Option<Notification> {
        (self.state != ServerState::Looking).then(|| Notification::new(self.state, self.current, self.config.clone()))
    }

    /// The configuration in force, as messages carry it.
    pub fn config(&self) -> &str {
        &self.config
    }

    /// The configurations whose quorums count.
    pub fn view(&self) -> &QuorumView {
        &self.view
    }

    /// When [`Event::Timer`] is due.
    pub fn wake_at(&self) -> Option<Instant> {
        let looking = self.looking.as_ref()?;
        let decide_at = looking.decision.map(|(_, at)| at);
        looking.avoided.values().copied().chain(decide_at).chain([looking.resend_at]).min()
    }

    /// Handles an event and appends the resulting effects.
    pub fn handle(&mut self, now: Instant, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::Look { last_zxid, current_epoch, avoided } => {
                let avoided = avoided.into_iter().map(|(server, ms)| (server, now.after_ms(ms))).collect();
                self.look(now, (last_zxid, current_epoch), avoided, effects);
            }
            Event::Received { from, notification } => self.received(now, from, &notification, effects),
            Event::Floor(floor) => self.floor = floor,
            Event::LinkUp(peer) => {
                if let Some(looking) = &mut self.looking {
                    looking.abstaining.remove(&peer);
                    if self.view.is_voter(peer) {
                        effects.push(self.proposal_to(peer));
                    }
                }
            }
            Event::Refused(peer) => {
                if let Some(looking) = &mut self.looking
                    && self.view.is_voter(peer)
                {
                    looking.abstaining.insert(peer);
                    self.count(now, effects);
                }
            }
            Event::Timer => self.timer(now, effects),
            Event::Established { epoch } => self.current.peer_epoch = epoch,
            Event::Appointed { leader, zxid } => self.on_appointed(leader, zxid, effects),
            Event::Succeed { leader, zxid, supporters } => self.on_succeed(leader, zxid, supporters, effects),
            Event::View(view) => self.on_view(now, view, effects),
        }
    }

    fn on_appointed(&mut self, leader: ServerId, zxid: Zxid, effects: &mut Vec<Effect>) {
        self.current = Vote { leader, zxid, round: NO_ROUND, peer_epoch: NO_ROUND };
        self.state = self.state_under(leader);
        self.has_joined = false;
        self.looking = None;
        // A quorum of the new configuration has the transaction that brings it.
        let supporters = self.view.voters();
        effects.push(Effect::Elected(Elected { state: self.state, vote: self.current, supporters, took_ms: 0 }));
    }

    fn on_succeed(&mut self, leader: ServerId, zxid: Zxid, supporters: BTreeSet<ServerId>, effects: &mut Vec<Effect>) {
        // All servers that got the message vote the same. The epoch stays the old one until the new leader is
        // established.
        let vote = Vote { leader, zxid, round: self.round, peer_epoch: self.current.peer_epoch };
        let old_leader = std::mem::replace(&mut self.current, vote).leader;
        self.state = self.state_under(leader);
        self.has_joined = false;
        self.looking = None;
        // The old leader has restarted before its last packet arrived, and may count on the earlier answer.
        if std::mem::take(&mut self.has_reassured_leader) {
            effects.push(self.notification_to(old_leader, vote));
        }
        effects.push(Effect::Elected(Elected { state: self.state, vote, supporters, took_ms: 0 }));
    }

    fn on_view(&mut self, now: Instant, view: QuorumView, effects: &mut Vec<Effect>) {
        if view.current().version() < self.view.current().version() {
            // Outdated: another server has sent a newer configuration since, see [`Effect::Adopt`].
            return;
        }
        let same = self.view.same_content(&view);
        self.config = view.current().to_string();
        self.view = view;
        if !same {
            self.restart(now, effects);
        }
    }

    fn look(
        &mut self,
        now: Instant,
        last: (Zxid, i64),
        avoided: BTreeMap<ServerId, Instant>,
        effects: &mut Vec<Effect>,
    ) {
        let (last_zxid, current_epoch) = last;
        let own = match self.peer_type() {
            PeerType::Observer => Candidate { peer_epoch: NOTHING, zxid: Zxid(NOTHING), leader: ServerId::NOBODY },
            PeerType::Participant => {
                let own = Candidate { peer_epoch: current_epoch, zxid: last_zxid, leader: self.my_candidate() };
                let may_lead = !avoided.contains_key(&self.my_id) && own.reaches(self.floor);
                if may_lead { own } else { Candidate { leader: ServerId::NOBODY, ..own } }
            }
        };
        if self.current.round == NO_ROUND && self.state == ServerState::Looking {
            self.current = Vote { leader: self.my_id, zxid: last_zxid, round: NO_ROUND, peer_epoch: current_epoch };
        }
        self.state = ServerState::Looking;
        self.has_joined = false;
        self.has_reassured_leader = false;
        self.round = self.round.wrapping_add(1);
        tracing::info!("LOOKING");
        tracing::info!("New election. My id = {}, proposed zxid={}", self.my_id, own.zxid);
        self.looking = Some(Looking {
            started: now,
            avoided,
            own,
            proposal: own,
            received: BTreeMap::new(),
            settled: BTreeMap::new(),
            abstaining: BTreeSet::new(),
            pollers: BTreeSet::new(),
            resend_ms: self.timing.resend_min_ms,
            resend_at: now.after_ms(self.timing.resend_min_ms),
            decision: None,
        });
        self.announce(now, effects);
    }

    /// Whom a participant names that votes for itself. A server outside the configuration in force hopes to join, and
    /// cannot be elected.
    fn my_candidate(&self) -> ServerId {
        if self.view.current().is_voter(self.my_id) { self.my_id } else { ServerId::NOBODY }
    }

    /// Starts a new round with the same own vote, under another configuration.
    fn restart(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let Some(Looking { own, started, avoided, .. }) = self.looking.take() else { return };
        tracing::info!("restarting leader election");
        self.look(now, (own.zxid, own.peer_epoch), avoided, effects);
        if let Some(looking) = &mut self.looking {
            looking.started = started;
        }
    }

    fn timer(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let Some(looking) = &mut self.looking else { return };
        if let Some((winner, _)) = looking.decision.filter(|(_, at)| *at <= now) {
            let supporters = supporters(&looking.received, &looking_ballot(winner));
            self.elect(now, winner, supporters, effects);
            return;
        }
        let avoided = looking.avoided.len();
        looking.avoided.retain(|_, until| *until > now);
        if looking.avoided.len() < avoided {
            self.reconsider(now, effects);
        }
        let Some(looking) = &mut self.looking else { return };
        if looking.resend_at <= now {
            if self.view.is_voter(self.my_id) || now.since_ms(looking.started) >= OBSERVER_POLLS_MS {
                looking.resend_ms = (looking.resend_ms * 2).min(self.timing.resend_max_ms);
            }
            looking.resend_at = now.after_ms(looking.resend_ms);
            tracing::info!("Notification time out: {} ms", looking.resend_ms);
            self.send_to_all(effects);
        }
    }

    /// Votes again, because a server is not avoided any more.
    fn reconsider(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let my_candidate = self.my_candidate();
        let Some(looking) = &mut self.looking else { return };
        let may_lead = !looking.avoided.contains_key(&self.my_id) && looking.own.reaches(self.floor);
        if looking.own.zxid != Zxid(NOTHING) && may_lead {
            looking.own.leader = my_candidate;
        }
        let heard = looking.received.values().map(|ballot| Candidate::of(&ballot.vote));
        let known = heard.filter(|it| may_win(&self.view, looking, it.leader) && it.reaches(self.floor));
        looking.proposal = known.chain([looking.own, looking.proposal]).max().expect("its own is one of them");
        looking.decision = None;
        self.announce(now, effects);
    }

    fn received(&mut self, now: Instant, from: ServerId, notification: &Notification, effects: &mut Vec<Effect>) {
        if self.looking.is_some() && self.adopt_config(now, notification, effects) {
            return;
        }
        if !self.view.is_voter(from) {
            self.on_non_voter_notification(from, notification, effects);
            return;
        }
        let Notification { state, vote, version, .. } = *notification;
        tracing::info!(
            "Notification: my state:{}; n.sid:{from}, n.state:{state}, n.leader:{}, n.round:0x{:x}, \
             n.peerEpoch:0x{:x}, n.zxid:{}, message format version:0x{version:x}, n.config version:0x{:x}",
            self.state,
            vote.leader,
            vote.round,
            vote.peer_epoch,
            vote.zxid,
            notification.config.as_deref().and_then(config_version).unwrap_or(0),
        );
        let Some(looking) = &mut self.looking else {
            self.vote_after_election(from, state, vote, effects);
            return;
        };
        looking.abstaining.remove(&from);
        // The role that the sender has named before is over.
        let was_settled = state == ServerState::Looking && looking.settled.remove(&from).is_some();
        if state == ServerState::Looking && vote.zxid == IN_DOUBT_ZXID {
            looking.pollers.insert(from);
        }
        if state == ServerState::Looking && vote.round < self.round {
            self.vote_of_earlier_round(now, from, vote, effects);
            return;
        }
        if !self.view.is_voter(vote.leader) {
            let has_vote = self.view.is_voter(self.my_id) && self.view.is_voter(looking.proposal.leader);
            if state == ServerState::Looking && has_vote {
                // It has no candidate: it avoids itself, or still is an observer. It votes once it knows one.
                let proposal = looking.proposal.in_round(self.round.max(vote.round));
                effects.push(self.notification_to(from, proposal));
                return;
            }
            if vote.leader != ServerId::NOBODY {
                tracing::warn!("Ignoring notification for non-cluster member sid {} from sid {from}", vote.leader);
            }
            return;
        }
        let ballot = Ballot { vote, state, versioned: version > 0 };
        match state {
            ServerState::Looking => self.vote_of_looking(now, from, ballot, was_settled, effects),
            ServerState::Following | ServerState::Leading => self.vote_of_settled(now, from, ballot, effects),
            ServerState::Observing => {}
        }
    }

    /// Handles a vote while this server leads or has a leader.
    fn vote_after_election(&mut self, from: ServerId, state: ServerState, vote: Vote, effects: &mut Vec<Effect>) {
        if state == ServerState::Looking {
            if !self.is_of_last_election(from, vote) {
                let epoch = Epoch(u32::try_from(vote.peer_epoch).unwrap_or(0));
                let own_epoch = (vote.leader == from).then_some(epoch);
                effects.push(Effect::VoterLooking(from, own_epoch));
            }
            self.has_reassured_leader |= from == self.current.leader;
            effects.push(self.notification_to(from, self.current));
        } else if self.state == ServerState::Leading && vote.leader != self.my_id {
            effects.push(Effect::VoterLooking(from, None));
        }
    }

    /// Handles the vote of a looking server whose round is earlier than this server's.
    fn vote_of_earlier_round(&mut self, now: Instant, from: ServerId, vote: Vote, effects: &mut Vec<Effect>) {
        let Some(looking) = &mut self.looking else { return };
        let candidate = Candidate::of(&vote);
        let own = looking.own;
        let may_vote = own.zxid != IN_DOUBT_ZXID && own.zxid != Zxid(NOTHING);
        let is_electable = vote.zxid != IN_DOUBT_ZXID && may_win(&self.view, looking, candidate.leader);
        let is_better = candidate > looking.proposal && candidate.reaches(self.floor);
        if own.leader == ServerId::NOBODY && may_vote && is_electable && is_better {
            // The others ignore a vote without a candidate, so this server joins their round.
            looking.proposal = candidate;
            looking.decision = None;
            self.announce(now, effects);
            return;
        }
        // A server without a vote must not send one: the others would answer it.
        if self.view.is_voter(self.my_id) {
            effects.push(self.proposal_to(from));
        }
    }

    /// Whether the vote of a looking server may be a late one from the election that has given this server its role.
    fn is_of_last_election(&self, from: ServerId, vote: Vote) -> bool {
        if self.state == ServerState::Leading {
            return (vote.leader, vote.round) == (self.current.leader, self.current.round);
        }
        // After LEADING, a leader has no votes in flight. Before that, an earlier round also shows a restart.
        from == self.current.leader && !self.has_joined && vote.round == self.current.round
    }

    /// An observer or a joining server asks for the result. It gets an answer at once, and another when there is a
    /// leader. Two servers that know nothing do not ask each other, and only requests get replies, so that they do not
    /// exchange messages forever.
    fn on_non_voter_notification(&mut self, from: ServerId, notification: &Notification, effects: &mut Vec<Effect>) {
        if notification.state != ServerState::Looking {
            return;
        }
        let vote = match &mut self.looking {
            None => Vote { round: self.round, ..self.current },
            Some(_) if !self.view.is_voter(self.my_id) => return,
            Some(looking) => {
                looking.pollers.insert(from);
                if looking.proposal.leader == ServerId::NOBODY {
                    // A sender that takes itself for a participant would reply with its candidate, and so ask again.
                    return;
                }
                // With the sender's round, or else the answer would say that this server is behind.
                looking.proposal.in_round(self.round.max(notification.vote.round))
            }
        };
        effects.push(self.notification_to(from, vote));
    }

    /// Handles a vote of this round or a later one. `was_settled`: the sender has answered in its old role, so
    /// it ignored the vote that it got then.
    fn vote_of_looking(
        &mut self,
        now: Instant,
        from: ServerId,
        ballot: Ballot,
        was_settled: bool,
        effects: &mut Vec<Effect>,
    ) {
        let Some(looking) = &mut self.looking else { return };
        if looking.own.zxid == IN_DOUBT_ZXID {
            return;
        }
        if ballot.vote.zxid == IN_DOUBT_ZXID {
            looking.abstaining.insert(from);
            self.count(now, effects);
            return;
        }
        let candidate = Candidate::of(&ballot.vote);
        // The others count this server's vote, and do not know its floor.
        let electable = may_win(&self.view, looking, candidate.leader) && candidate.reaches(self.floor);
        let has_new_proposal = if ballot.vote.round > self.round {
            self.round = ballot.vote.round;
            looking.received.clear();
            looking.proposal = if electable { candidate.max(looking.own) } else { looking.own };
            true
        } else if electable && candidate > looking.proposal {
            looking.proposal = candidate;
            true
        } else {
            false
        };
        let previous = looking.received.insert(from, ballot);
        if planted::is(Bug::StaleVoteKept)
            && let Some(previous) = previous
        {
            looking.received.insert(from, previous);
        }
        if has_new_proposal {
            looking.decision = None;
            self.announce(now, effects);
        } else {
            if was_settled && candidate != looking.proposal {
                effects.push(self.proposal_to(from));
            }
            self.count(now, effects);
        }
    }

    /// Handles a vote of a server that follows or leads. This server joins the leader if enough servers of its round
    /// agree, or enough of those that are not looking.
    fn vote_of_settled(&mut self, now: Instant, from: ServerId, ballot: Ballot, effects: &mut Vec<Effect>) {
        let Some(looking) = &mut self.looking else { return };
        let vote = ballot.vote;
        let may_lead = looking.own.zxid != IN_DOUBT_ZXID && looking.own.reaches(self.floor);
        if vote.leader == self.my_id && !may_lead {
            // This server led before it lost its history, and the others have not noticed yet.
            return;
        }
        let is_avoided = looking.avoided.contains_key(&vote.leader) && now < looking.started.after_ms(AVOID_TIMEOUT_MS);
        if vote.round == self.round {
            // Without the version, only the leaders of these votes are compared.
            looking.received.insert(from, Ballot { versioned: false, ..ballot });
            let supporters = supporters(&looking.received, &ballot);
            if self.view.contains_quorum(&supporters)
                && leads(&looking.received, self.my_id, self.round, &vote)
                && !is_avoided
                && Candidate::of(&vote).reaches(self.floor)
            {
                self.has_joined = true;
                self.elect(now, vote, supporters, effects);
                return;
            }
        }
        looking.settled.insert(from, ballot);
        let supporters = supporters(&looking.settled, &ballot);
        // The others already have a leader. A quorum of either configuration is enough to follow it, because it does
        // not need the vote of this server.
        let is_ensemble = self.view.contains_quorum_of_either(&supporters);
        if is_ensemble && leads(&looking.settled, self.my_id, self.round, &vote) && !is_avoided {
            self.round = vote.round;
            self.has_joined = true;
            self.elect(now, vote, supporters, effects);
            return;
        }
        self.count(now, effects);
    }

    /// Decides the election, or starts or stops the wait for better votes.
    fn count(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let Some(looking) = &mut self.looking else { return };
        let proposal = looking.proposal.in_round(self.round);
        let votes = looking.received.values().map(|ballot| ballot.vote).filter(|vote| vote.round == self.round);
        let agreed = [proposal].into_iter().chain(votes).find_map(|vote| {
            let supporters = supporters(&looking.received, &looking_ballot(vote));
            // An observer gets no real votes from Apache's servers: while they look, they reply with their last leader.
            let is_alive = self.view.is_voter(self.my_id) || supporters.contains(&vote.leader);
            let wins = is_alive && self.view.contains_quorum(&supporters) && may_win(&self.view, looking, vote.leader);
            (wins && Candidate::of(&vote).reaches(self.floor)).then_some((vote, supporters))
        });
        let Some((vote, supporters)) = agreed else {
            looking.decision = None;
            return;
        };
        let is_heard = |id: &ServerId| looking.received.contains_key(id) || looking.abstaining.contains(id);
        if vote == proposal && self.view.voters().iter().all(is_heard) {
            self.elect(now, vote, supporters, effects);
            return;
        }
        if looking.decision.is_none_or(|(agreed, _)| agreed != vote) {
            looking.decision = Some((vote, now.after_ms(self.timing.finalize_wait_ms)));
        }
    }

    fn elect(&mut self, now: Instant, vote: Vote, supporters: BTreeSet<ServerId>, effects: &mut Vec<Effect>) {
        let Some(looking) = self.looking.take() else { return };
        self.current = vote;
        self.state = self.state_under(vote.leader);
        let took_ms = now.since_ms(looking.started);
        effects.push(Effect::Elected(Elected { state: self.state, vote, supporters, took_ms }));
        effects.extend(looking.pollers.into_iter().map(|peer| self.notification_to(peer, vote)));
    }

    /// Sends the proposal to all participants, including this server.
    fn announce(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        self.send_to_all(effects);
        let Some(looking) = &mut self.looking else { return };
        let vote = looking.proposal.in_round(self.round);
        if self.view.is_voter(self.my_id) && self.view.is_voter(vote.leader) && looking.own.zxid != IN_DOUBT_ZXID {
            looking.received.insert(self.my_id, looking_ballot(vote));
        }
        self.count(now, effects);
    }

    fn send_to_all(&self, effects: &mut Vec<Effect>) {
        let others = self.view.voters().into_iter().filter(|id| *id != self.my_id);
        effects.extend(others.map(|peer| self.proposal_to(peer)));
    }

    fn proposal_to(&self, peer: ServerId) -> Effect {
        let proposal = self.looking.as_ref().map(|looking| looking.proposal.in_round(self.round));
        self.notification_to(peer, proposal.unwrap_or(self.current))
    }

    fn notification_to(&self, to: ServerId, vote: Vote) -> Effect {
        Effect::Send { to, notification: Notification::new(self.state, vote, self.config.clone()) }
    }

    /// Adopts a configuration that is newer than the one in force. Returns whether that restarted the election.
    fn adopt_config(&mut self, now: Instant, notification: &Notification, effects: &mut Vec<Effect>) -> bool {
        let Some(text) = notification.config.as_deref() else { return false };
        let newer = |version| self.reconfig_enabled && version > self.view.current().version();
        if !config_version(text).is_some_and(newer) {
            return false;
        }
        let verifier = match QuorumVerifier::parse(text) {
            Ok(verifier) => verifier,
            Err(error) => {
                tracing::error!("Cannot read the configuration in a notification: {error}");
                return false;
            }
        };
        let same = verifier.same_content(self.view.current());
        effects.push(Effect::Adopt(verifier.clone()));
        self.view.activate(verifier);
        self.config = self.view.current().to_string();
        if !same {
            self.restart(now, effects);
        }
        !same
    }

    /// This server's type in the configuration. A server that is not in it considers itself a participant.
    fn peer_type(&self) -> PeerType {
        self.view.current().member(self.my_id).map_or(PeerType::Participant, |member| member.peer_type)
    }

    fn state_under(&self, leader: ServerId) -> ServerState {
        match self.peer_type() {
            _ if leader == self.my_id => ServerState::Leading,
            PeerType::Participant => ServerState::Following,
            PeerType::Observer => ServerState::Observing,
        }
    }
}

/// Whether the server may be elected by this one.
fn may_win(view: &QuorumView, looking: &Looking, leader: ServerId) -> bool {
    view.is_voter(leader) && view.current().weight(leader) > 0 && !looking.avoided.contains_key(&leader)
}

fn looking_ballot(vote: Vote) -> Ballot {
    Ballot { vote, state: ServerState::Looking, versioned: false }
}

fn supporters(ballots: &BTreeMap<ServerId, Ballot>, wanted: &Ballot) -> BTreeSet<ServerId> {
    ballots.iter().filter(|(_, ballot)| wanted.agrees(ballot)).map(|(id, _)| *id).collect()
}

/// Whether the leader that the vote names says itself that it leads. If that is this server, only its own round counts.
/// Without this check servers would keep electing a leader that has just crashed.
fn leads(ballots: &BTreeMap<ServerId, Ballot>, my_id: ServerId, my_round: i64, vote: &Vote) -> bool {
    if vote.leader == my_id {
        return vote.round == my_round;
    }
    ballots.get(&vote.leader).is_some_and(|ballot| ballot.state == ServerState::Leading)
}

/// Reads only the version of a configuration.
fn config_version(text: &str) -> Option<i64> {
    let version = text.lines().rev().find_map(|line| line.trim().strip_prefix("version="))?;
    i64::from_str_radix(version, 16).ok()
}
