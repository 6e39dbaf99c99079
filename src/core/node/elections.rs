//! One server's part in elections: drives [`Election`], [`Guard`], `Detector` and [`Links`] together.
//!
//! ```text
//! sockets <--bytes--> Links <--notifications--> Election <--events, reports--> the role that this server plays
//!                       ^-------heartbeats----> Detector <------------------------'
//! ```
//!
//! The driver passes each [`Event`], carries out the [`Action`]s in order, and passes [`Event::Timer`] at
//! [`Elections::wake_at`]. [`FrameDecoder`] decodes received bytes into events.

use std::collections::{BTreeSet, VecDeque};

use bytes::{Buf as _, BytesMut};

use crate::planted::{self, Bug};
use crate::proto::election::{FRAME_BYTES_MAX, Hello, ServerState};
use crate::proto::frame;
use crate::proto::heartbeat::{HeartbeatKind, Leadership};
use crate::proto::quorum::lease::Token;
use crate::types::{Epoch, Instant, ServerId};
use crate::zab::detector::{self, Detector};
use crate::zab::election::{self, Elected, Election, Timing};
use crate::zab::guard::{self, Guard};
use crate::zab::links::{self, ElectionLinkId, Links};
use crate::zab::peer;
use crate::zab::quorum::{Host, HostPort, Member, PeerAddress, QuorumVerifier, QuorumView};

/// An election that takes longer than this, and longer than the timeout of the failure detector, is too slow for it.
const SLOW_ELECTION_MS: u64 = 1000;

/// Events for a server's elections.
#[derive(Clone, Debug)]
pub enum Event {
    /// A change of the server's role. The first such event is [`election::Event::Look`].
    Role(election::Event),
    /// From now on, this guard screens the events of the election. Comes before the first role.
    StartGuard(Box<Guard>),
    Guard(guard::Event),
    /// An event on the election port.
    Port(links::Event),
    /// [`Elections::wake_at`] has come.
    Timer,
    /// The ordering shard runs. Must come several times in [`Settings::hang_timeout_ms`].
    Progress,
    /// The leader has stepped down, and has no new role yet. Until then, it is as silent as one that hangs.
    Resign,
    /// The followers of this leader would need so many ms to replace it.
    ElectionEstimate(u64),
    /// The leader has replied on the learner's link, after [`Report::LeaderSilent`].
    LeaderReplied,
    /// The server stops: it closes its election port, so that others do not wait for its vote.
    Leave,
}

/// Actions for the driver.
#[derive(Debug)]
pub enum Action {
    Dial(ServerId, Vec<HostPort>),
    Write(ElectionLinkId, Vec<u8>),
    Close(ElectionLinkId),
    /// Listen on these addresses. Open connections stay.
    Listen(BTreeSet<HostPort>),
    /// Report to the server.
    Report(Report),
}

/// Reports to the server. They come from [`election::Effect`] and `detector::Effect`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Report {
    Elected(Elected),
    /// The server learned a newer configuration, which is now in force and must be saved.
    Adopt(QuorumVerifier),
    /// That participant is looking for a leader, and this server has found one. With the epoch of its data, if known,
    /// and [`Links::lost`].
    VoterLooking(ServerId, Option<Epoch>, BTreeSet<ServerId>),
    /// The leader has missed some heartbeats.
    LeaderSilent,
    /// A quorum suspects this leader.
    LeaderSuspected(ServerId),
    /// The leader has granted this lease request.
    LeaseGranted(Token),
    Verdict(guard::Verdict),
    Save(guard::Save),
}

impl Report {
    /// `None` if the report does not concern the server's role.
    pub fn into_event(self) -> Option<peer::Event> {
        Some(match self {
            Report::Elected(elected) => peer::Event::Elected(elected.vote.leader, elected.supporters),
            Report::Adopt(config) => peer::Event::Adopted(config),
            Report::VoterLooking(voter, epoch, lost) => peer::Event::VoterLooking(voter, epoch, lost),
            Report::LeaderSilent => peer::Event::LeaderSilent,
            Report::LeaderSuspected(leader) => peer::Event::LeaderSuspected(leader),
            Report::LeaseGranted(token) => peer::Event::LeaseGranted(token),
            Report::Verdict(verdict) => peer::Event::Verdict(verdict),
            Report::Save(_) => return None,
        })
    }
}

/// The configuration of elections.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    pub my_id: ServerId,
    pub timing: Timing,
    /// `reconfigEnabled`: adopt newer configurations of other servers.
    pub reconfig: bool,
    pub multi_address: bool,
    pub hello_timeout_ms: u64,
    /// `quorumListenOnAllIPs`.
    pub listen_on_all_ips: bool,
    /// The timeout of the failure detector, or `None` to disable it.
    pub leader_timeout_ms: Option<u64>,
    /// After this time without [`Event::Progress`], a leader replies to no message. Otherwise it would lead the
    /// others back to a server that does not work.
    pub hang_timeout_ms: u64,
}

#[derive(Debug)]
pub struct Elections {
    settings: Settings,
    election: Election,
    links: Links,
    detector: Option<Detector>,
    guard: Option<Box<Guard>>,
    /// The leader that a quorum suspects, until the next election. That does not wait for its vote.
    suspected: Option<ServerId>,
    /// The time of the last [`Event::Progress`].
    progress_at: Option<Instant>,
    /// From [`Event::Resign`] until the next election.
    has_resigned: bool,
    /// See [`SLOW_ELECTION_MS`].
    is_election_slow: bool,
    has_left: bool,
}

/// An event for one of the state machines.
enum Input {
    Election(election::Event),
    Guard(guard::Event),
    Links(links::Event),
    Detector(detector::Event),
}

impl Elections {
    /// The first event starts the elections.
    pub fn new(settings: Settings, view: &QuorumView) -> Elections {
        let Settings { my_id, timing, reconfig, multi_address, hello_timeout_ms, leader_timeout_ms, .. } = settings;
        Elections {
            settings,
            election: Election::new(my_id, view.clone(), timing, reconfig),
            links: Links::new(my_id, view.clone(), multi_address, hello_timeout_ms)
                .with_detector(leader_timeout_ms.is_some()),
            detector: leader_timeout_ms.map(|timeout_ms| Detector::new(my_id, timeout_ms)),
            guard: None,
            suspected: None,
            progress_at: None,
            has_resigned: false,
            is_election_slow: false,
            has_left: false,
        }
    }

    /// The state of the election, with the server's vote.
    pub fn election(&self) -> &Election {
        &self.election
    }

    /// The state of the connections.
    pub fn links(&self) -> &Links {
        &self.links
    }

    /// See `Detector::active_timeout_ms`.
    pub fn leader_timeout_ms(&self) -> Option<u64> {
        self.detector.as_ref()?.active_timeout_ms()
    }

    /// Whether [`Event::Leave`] has come. Later events have no effect.
    pub fn has_left(&self) -> bool {
        self.has_left
    }

    /// The time of the next [`Event::Timer`]. It may change with every event.
    pub fn wake_at(&self) -> Option<Instant> {
        [self.election.wake_at(), self.links.wake_at(), self.detector_wake_at()].into_iter().flatten().min()
    }

    /// Handles an event, and appends the resulting actions.
    pub fn handle(&mut self, now: Instant, event: Event, actions: &mut Vec<Action>) {
        match event {
            _ if self.has_left => {}
            Event::Role(event) => {
                if let election::Event::View(view) = &event
                    && view.current().version() >= self.election.view().current().version()
                {
                    if !planted::is(Bug::MovedPeersForgotten) {
                        self.drive(now, Input::Links(links::Event::View(view.clone())), actions);
                    }
                    if let Some(me) = view.current().member(self.settings.my_id) {
                        actions.push(Action::Listen(addresses(me, self.settings.listen_on_all_ips)));
                    }
                }
                self.on_role(now, event, actions);
            }
            Event::StartGuard(guard) => self.guard = Some(guard),
            Event::Guard(event) => self.drive(now, Input::Guard(event), actions),
            Event::Port(event) => self.drive(now, Input::Links(event), actions),
            Event::Timer => {
                let is_due = |at: Option<Instant>| at.is_some_and(|at| at <= now);
                let election = is_due(self.election.wake_at());
                let links = is_due(self.links.wake_at());
                if election {
                    self.drive(now, Input::Election(election::Event::Timer), actions);
                }
                if links {
                    self.drive(now, Input::Links(links::Event::Timer), actions);
                }
                if is_due(self.detector_wake_at()) {
                    self.drive(now, Input::Detector(detector::Event::Timer), actions);
                }
            }
            Event::Progress => self.progress_at = Some(now),
            Event::Resign => self.has_resigned = true,
            Event::ElectionEstimate(ms) => {
                self.is_election_slow = ms > self.settings.leader_timeout_ms.unwrap_or(0).max(SLOW_ELECTION_MS);
            }
            Event::LeaderReplied => self.drive(now, Input::Detector(detector::Event::LinkReplied), actions),
            Event::Leave => self.has_left = true,
        }
    }

    /// Passes a change of the role to the election and to the detector.
    fn on_role(&mut self, now: Instant, event: election::Event, actions: &mut Vec<Action>) {
        let mut suspected = None;
        match event {
            election::Event::Established { epoch } if self.election.state() != ServerState::Leading => {
                let leadership = Leadership { leader: self.election.vote().leader, epoch: Epoch(epoch as u32) };
                self.drive(now, Input::Detector(detector::Event::Follow(leadership)), actions);
            }
            election::Event::Look { .. } | election::Event::Appointed { .. } | election::Event::Succeed { .. } => {
                suspected = self.suspected.take();
                self.has_resigned = false;
                self.is_election_slow = false;
                self.drive(now, Input::Detector(detector::Event::Unfollow), actions);
            }
            _ => {}
        }
        self.drive(now, Input::Election(event), actions);
        if let Some(leader) = suspected {
            self.drive(now, Input::Election(election::Event::Refused(leader)), actions);
        }
    }

    fn detector_wake_at(&self) -> Option<Instant> {
        self.detector.as_ref()?.wake_at()
    }

    /// See [`Settings::hang_timeout_ms`].
    fn is_hung_leader(&self, now: Instant) -> bool {
        let hangs = || self.progress_at.is_some_and(|at| now.since_ms(at) > self.settings.hang_timeout_ms);
        self.election.state() == ServerState::Leading && (self.has_resigned || hangs())
    }

    /// Passes an event to its state machine, and each resulting event to another one, until there are none left.
    fn drive(&mut self, now: Instant, first: Input, actions: &mut Vec<Action>) {
        let mut inputs = VecDeque::from([first]);
        while let Some(input) = inputs.pop_front() {
            match input {
                Input::Election(event) if self.guard.is_none() => self.drive_election(now, event, &mut inputs, actions),
                Input::Election(event) => self.drive_guard(now, guard::Event::Election(event), &mut inputs, actions),
                Input::Guard(event) => self.drive_guard(now, event, &mut inputs, actions),
                Input::Links(event) => {
                    if let Some(guard) = &self.guard
                        && let links::Event::Send { to, .. } | links::Event::SendStanding(to) = &event
                    {
                        self.links.set_standing(*to, guard.standing_for(*to));
                    }
                    let mut effects = Vec::new();
                    self.links.handle(now, event, &mut effects);
                    for effect in effects {
                        self.act_for_links(now, effect, &mut inputs, actions);
                    }
                }
                Input::Detector(event) => {
                    let Some(detector) = &mut self.detector else { continue };
                    let context = detector::Context {
                        view: self.election.view(),
                        leader: (self.election.state() != ServerState::Looking).then(|| self.election.vote().leader),
                        epoch: Epoch(self.election.vote().peer_epoch as u32),
                        is_harmless: self.links.is_detector_everywhere() && !self.is_election_slow,
                    };
                    let mut effects = Vec::new();
                    detector.handle(now, event, context, &mut effects);
                    for effect in effects {
                        self.act_for_detector(effect, &mut inputs, actions);
                    }
                }
            }
        }
    }

    fn drive_election(
        &mut self,
        now: Instant,
        event: election::Event,
        inputs: &mut VecDeque<Input>,
        actions: &mut Vec<Action>,
    ) {
        let mut effects = Vec::new();
        self.election.handle(now, event, &mut effects);
        for effect in effects {
            self.act_for_election(effect, inputs, actions);
        }
    }

    fn drive_guard(
        &mut self,
        now: Instant,
        event: guard::Event,
        inputs: &mut VecDeque<Input>,
        actions: &mut Vec<Action>,
    ) {
        let Some(guard) = &mut self.guard else { return };
        let mut effects = Vec::new();
        guard.retain_peers(|peer| self.links.connected().any(|connected| connected == peer));
        guard.handle(now, event, &self.election, &mut effects);
        for effect in effects {
            match effect {
                guard::Effect::Election(event) => self.drive_election(now, event, inputs, actions),
                guard::Effect::Announce => {
                    inputs.extend(self.links.connected().map(links::Event::SendStanding).map(Input::Links))
                }
                guard::Effect::Save(save) => actions.push(Action::Report(Report::Save(save))),
                guard::Effect::Report(verdict) => actions.push(Action::Report(Report::Verdict(verdict))),
            }
        }
    }

    fn act_for_election(&self, effect: election::Effect, inputs: &mut VecDeque<Input>, actions: &mut Vec<Action>) {
        let report = match effect {
            election::Effect::Send { to, notification } => {
                inputs.push_back(Input::Links(links::Event::Send { to, notification }));
                return;
            }
            election::Effect::Elected(elected) => {
                inputs.push_back(Input::Links(links::Event::Settled));
                tracing::info!("{} - LEADER ELECTION TOOK - {} MS", elected.state, elected.took_ms);
                Report::Elected(elected)
            }
            election::Effect::Adopt(verifier) => {
                inputs.push_back(Input::Links(links::Event::View(self.election.view().clone())));
                Report::Adopt(verifier)
            }
            election::Effect::VoterLooking(voter, epoch) => {
                Report::VoterLooking(voter, epoch, self.links.lost().collect())
            }
        };
        actions.push(Action::Report(report));
    }

    fn act_for_detector(&mut self, effect: detector::Effect, inputs: &mut VecDeque<Input>, actions: &mut Vec<Action>) {
        let send = |to, heartbeat| Input::Links(links::Event::SendHeartbeat(to, heartbeat));
        match effect {
            detector::Effect::Send(to, heartbeat) => inputs.push_back(send(to, heartbeat)),
            detector::Effect::Broadcast(heartbeat) => {
                inputs.extend(self.links.connected().map(|to| send(to, heartbeat)));
            }
            detector::Effect::ProbeLink => actions.push(Action::Report(Report::LeaderSilent)),
            detector::Effect::Leave(leader) => {
                self.suspected = Some(leader).filter(|leader| *leader != self.settings.my_id);
                actions.push(Action::Report(Report::LeaderSuspected(leader)));
            }
        }
    }

    fn act_for_links(
        &mut self,
        now: Instant,
        effect: links::Effect,
        inputs: &mut VecDeque<Input>,
        actions: &mut Vec<Action>,
    ) {
        match effect {
            links::Effect::Dial { peer, addresses } => actions.push(Action::Dial(peer, addresses)),
            links::Effect::Write { link, bytes } => actions.push(Action::Write(link, bytes)),
            links::Effect::Close { link } => actions.push(Action::Close(link)),
            links::Effect::Up(peer) => {
                // A leader does not speak first. A looking peer could join it, and the vote with the epoch of that
                // peer's data could be lost with the connection.
                if self.election.state() != ServerState::Leading {
                    self.announce_features(peer, inputs);
                }
                inputs.push_back(Input::Election(election::Event::LinkUp(peer)));
            }
            links::Effect::ReceivedGrant(token) => actions.push(Action::Report(Report::LeaseGranted(token))),
            links::Effect::ReceivedStanding(from, standing) => {
                inputs.push_back(Input::Guard(guard::Event::Received(from, standing)));
            }
            links::Effect::ReceivedHeartbeat(from, _) if self.guard.as_ref().is_some_and(|it| it.is_foreign(from)) => {}
            links::Effect::Refused(peer) => inputs.push_back(Input::Election(election::Event::Refused(peer))),
            links::Effect::Received { .. } if self.is_hung_leader(now) => {}
            // After a pause of the process, its replacement may be known before the ordering shard has run again.
            links::Effect::ReceivedHeartbeat(_, it)
                if self.is_hung_leader(now) && it.kind != HeartbeatKind::Replace => {}
            links::Effect::ReceivedHeartbeat(from, heartbeat) => {
                inputs.push_back(Input::Detector(detector::Event::Received(from, heartbeat)));
            }
            links::Effect::Received { from, notification } => {
                let is_learner = matches!(notification.state, ServerState::Following | ServerState::Observing);
                if is_learner && self.election.state() == ServerState::Leading {
                    self.announce_features(from, inputs);
                }
                inputs.push_back(Input::Election(election::Event::Received { from, notification }));
            }
        }
    }

    /// Sends the result of the election, because only a notification can announce the detector and the guard.
    fn announce_features(&self, to: ServerId, inputs: &mut VecDeque<Input>) {
        let has_features = self.detector.is_some() || self.guard.is_some();
        if has_features && let Some(notification) = self.election.result() {
            inputs.push_back(Input::Links(links::Event::Send { to, notification }));
        }
    }
}

/// The addresses of the election port.
pub fn addresses(me: &Member, all_interfaces: bool) -> BTreeSet<HostPort> {
    let on_all = |address: HostPort| HostPort { host: Host::new("0.0.0.0"), ..address };
    let addresses = me.addresses.iter().map(PeerAddress::election);
    addresses.map(|address| if all_interfaces { on_all(address) } else { address }).collect()
}

/// Received bytes of an election connection that are not decoded yet.
#[derive(Default, Debug)]
pub struct FrameDecoder {
    /// The driver appends received bytes here.
    pub bytes: BytesMut,
    /// Whether the other end has not sent its hello yet.
    expects_hello: bool,
}

impl FrameDecoder {
    /// `is_accepted`: the other end has opened the connection.
    pub fn new(is_accepted: bool) -> FrameDecoder {
        FrameDecoder { bytes: BytesMut::new(), expects_hello: is_accepted }
    }

    /// The next complete message. An error says why the bytes are invalid.
    pub fn next_event(&mut self, link: ElectionLinkId) -> Result<Option<links::Event>, String> {
        if self.expects_hello {
            let Some((hello, len)) = Hello::decode(&self.bytes).map_err(|error| error.to_string())? else {
                return Ok(None);
            };
            self.bytes.advance(len);
            self.expects_hello = false;
            return Ok(Some(links::Event::Hello { link, hello }));
        }
        match frame::next(&mut self.bytes, FRAME_BYTES_MAX) {
            frame::Next::Need(_) => Ok(None),
            frame::Next::Frame(payload) if payload.is_empty() => Err("a frame of 0 bytes".to_owned()),
            frame::Next::Frame(payload) => Ok(Some(links::Event::Frame { link, payload: payload.to_vec() })),
            frame::Next::BadLength(length) => Err(format!("Received packet with invalid packet: {length}")),
        }
    }
}

#[cfg(test)]
mod tests;
