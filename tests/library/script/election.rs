//! Elections among servers on a network whose messages the story delivers, delays and loses.
//!
//! ```text
//! ensemble 1 2 3 4:observer version=0x5 group.1=1:2   set the configuration for the servers that start later
//! start 1 zxid=0x100000005 epoch=1     start server 1, which looks for a leader
//! look 1 zxid=0x100000005 epoch=1      server 1 already runs, and looks for a leader again
//! look 1 avoiding 1 3                  the same, and it votes for neither 1 nor 3 for a second
//! deliver [1 2]                        deliver all messages and their answers, or only messages from 1 to 2
//! hold 1 2 / release 1 2               hold back messages from 1 to 2 / allow them again
//! cut 1 2 / heal 1 2                   break the link between 1 and 2, and lose its messages / restore the link
//! crash 3                              stop server 3. Its host refuses connections
//! vanish 3                             stop server 3. Its host does not answer, and messages to it are lost
//! elapse 200                           200 ms pass, and timers run
//! say 3 1 FOLLOWING leader=2 …         send a message from 3 to 1 (zxid, round, epoch, version, config=ensemble)
//! established 1 epoch=2                the leader of server 1 is established
//! appoint 1 leader=2 zxid=0x…          a reconfiguration names the leader of server 1
//! succeed 1 leader=2 zxid=0x… with 1 2   server 1 learns the successor of a leader that stops. Servers 1 and 2 know it
//! propose 1 / activate 1               server 1 learns the last `ensemble` as a proposal / as its new configuration
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use ringkeeper_core::proto::election::{Notification, ServerState, Vote};
use ringkeeper_core::types::{Instant, ServerId, Zxid};
use ringkeeper_core::zab::election::{Effect, Election, Event, Timing};
use ringkeeper_core::zab::quorum::{QuorumVerifier, QuorumView};

use super::story;

#[test]
fn elections() {
    story::check("election", Stage::default, Stage::command);
}

/// The sender and the receiver of a message.
type Way = (ServerId, ServerId);

#[derive(Default)]
struct Stage {
    ensemble: String,
    servers: BTreeMap<ServerId, Election>,
    messages: Vec<(Way, Notification)>,
    held: BTreeSet<Way>,
    cut: BTreeSet<Way>,
    /// Stopped servers whose hosts do not refuse connections.
    silent: BTreeSet<ServerId>,
    now: u64,
}

impl Stage {
    fn command(&mut self, line: &str, trace: &mut String) {
        let words: Vec<&str> = line.split_whitespace().collect();
        let id = |at: usize| ServerId(story::parse(words[at]));
        let number = |key: &str| story::number(&words, key);
        match words[0] {
            "ensemble" => self.ensemble = ensemble(&words[1..]),
            "start" => {
                let view = QuorumView::new(self.verifier());
                let election = Election::new(id(1), view, Timing::default(), true);
                self.silent.remove(&id(1));
                self.servers.insert(id(1), election);
                self.connect(id(1), trace);
                self.look(&words, trace);
            }
            "look" => self.look(&words, trace),
            "deliver" => {
                let only = (words.len() > 1).then(|| (id(1), id(2)));
                self.deliver(only, trace);
            }
            "hold" => drop(self.held.insert((id(1), id(2)))),
            "release" => drop(self.held.remove(&(id(1), id(2)))),
            "cut" => {
                let both = [(id(1), id(2)), (id(2), id(1))];
                self.cut.extend(both);
                self.messages.retain(|(way, _)| !both.contains(way));
            }
            "heal" => {
                for (me, peer) in [(id(1), id(2)), (id(2), id(1))] {
                    self.cut.remove(&(me, peer));
                    self.handle(me, Event::LinkUp(peer), trace);
                }
            }
            "crash" | "vanish" => {
                self.servers.remove(&id(1)).expect("it runs");
                self.messages.retain(|((from, to), _)| *from != id(1) && *to != id(1));
                if words[0] == "vanish" {
                    self.silent.insert(id(1));
                }
            }
            "elapse" => self.elapse(story::parse(words[1]) as u64, trace),
            "say" => {
                self.silent.insert(id(1));
                let notification = said(&words, &self.ensemble);
                self.messages.push(((id(1), id(2)), notification));
            }
            "established" => self.handle(id(1), Event::Established { epoch: number("epoch").expect("epoch=") }, trace),
            "appoint" => {
                let leader = ServerId(number("leader").expect("leader="));
                let zxid = Zxid(number("zxid").expect("zxid="));
                self.handle(id(1), Event::Appointed { leader, zxid }, trace);
            }
            "succeed" => {
                let leader = ServerId(number("leader").expect("leader="));
                let zxid = Zxid(number("zxid").expect("zxid="));
                let told = words.iter().skip_while(|word| **word != "with").skip(1);
                let supporters = told.map(|word| ServerId(story::parse(word))).collect();
                self.handle(id(1), Event::Succeed { leader, zxid, supporters }, trace);
            }
            "propose" | "activate" => {
                let mut view = self.servers[&id(1)].view().clone();
                let verifier = self.verifier();
                if words[0] == "propose" {
                    view.see(verifier);
                } else {
                    assert!(view.activate(verifier), "the configuration is not newer");
                }
                self.handle(id(1), Event::View(view), trace);
            }
            other => panic!("{other} is no command"),
        }
    }

    fn verifier(&self) -> QuorumVerifier {
        QuorumVerifier::parse(&self.ensemble).unwrap_or_else(|error| panic!("{}: {error}", self.ensemble))
    }

    fn look(&mut self, words: &[&str], trace: &mut String) {
        let last_zxid = Zxid(story::number(words, "zxid").unwrap_or(0));
        let current_epoch = story::number(words, "epoch").unwrap_or(0);
        let avoided = words.iter().skip_while(|word| **word != "avoiding").skip(1);
        let avoided = avoided.map(|word| (ServerId(story::parse(word)), 1000)).collect();
        let event = Event::Look { last_zxid, current_epoch, avoided };
        self.handle(ServerId(story::parse(words[1])), event, trace);
    }

    /// Connects all running servers with the new one, except over links that are cut.
    fn connect(&mut self, new: ServerId, trace: &mut String) {
        let others: Vec<ServerId> = self.servers.keys().copied().filter(|id| *id != new).collect();
        for other in others {
            if !self.cut.contains(&(other, new)) {
                self.handle(other, Event::LinkUp(new), trace);
            }
        }
    }

    fn handle(&mut self, id: ServerId, event: Event, trace: &mut String) {
        let mut effects = Vec::new();
        let election = self.servers.get_mut(&id).unwrap_or_else(|| panic!("{id} does not run"));
        election.handle(Instant(self.now), event, &mut effects);
        for effect in effects {
            match effect {
                Effect::Send { to, notification } => {
                    let is_there = self.servers.contains_key(&to) || self.silent.contains(&to);
                    if !is_there {
                        self.handle(id, Event::Refused(to), trace);
                    } else if !self.cut.contains(&(id, to)) {
                        self.messages.push(((id, to), notification));
                    }
                }
                Effect::Elected(elected) => {
                    let by: Vec<String> = elected.supporters.iter().map(ServerId::to_string).collect();
                    let (state, took, by) = (elected.state, elected.took_ms, by.join(" "));
                    writeln!(trace, "{id} is {state} under {}, after {took} ms, with {by}", vote(&elected.vote))
                }
                .expect("a string takes it"),
                Effect::Adopt(verifier) => {
                    writeln!(trace, "{id} adopts configuration {:x}", verifier.version()).expect("a string takes it");
                }
                Effect::VoterLooking(voter, _) => writeln!(trace, "{id} sees {voter} look").expect("a string takes it"),
            }
        }
    }

    fn deliver(&mut self, only: Option<Way>, trace: &mut String) {
        // The number of messages is limited, because an election must end.
        for _ in 0..1000 {
            let may_go = |way: &Way| only.is_none_or(|only| only == *way) && !self.held.contains(way);
            let Some(at) = self.messages.iter().position(|(way, _)| may_go(way)) else { return };
            let ((from, to), notification) = self.messages.remove(at);
            writeln!(trace, "{from} -> {to}: {} {}", notification.state, vote(&notification.vote))
                .expect("a string takes it");
            if !self.servers.contains_key(&to) {
                continue;
            }
            // The message is encoded and decoded, so that it contains only what the protocol can transport.
            let mut bytes = Vec::new();
            notification.encode(&mut bytes);
            let notification = Notification::decode(&bytes).expect("what was encoded can be decoded");
            self.handle(to, Event::Received { from, notification }, trace);
        }
        panic!("the servers do not stop talking:\n{trace}");
    }

    fn elapse(&mut self, ms: u64, trace: &mut String) {
        let end = self.now + ms;
        while let Some((at, id)) = self.servers.iter().filter_map(|(id, server)| Some((server.wake_at()?, *id))).min()
            && at.0 <= end
        {
            self.now = self.now.max(at.0);
            self.handle(id, Event::Timer, trace);
        }
        self.now = end;
    }
}

/// A configuration: `1 2 3:observer version=0x5 group.1=1:2`.
fn ensemble(words: &[&str]) -> String {
    let line = |word: &&str| match word.split_once('=') {
        Some(("version", version)) => format!("version={}", version.trim_start_matches("0x")),
        Some(_) => (*word).to_owned(),
        None => match word.split_once(':') {
            Some((id, role)) => format!("server.{id}=h{id}:1:2:{role}"),
            None => format!("server.{word}=h{word}:1:2"),
        },
    };
    words.iter().map(line).collect::<Vec<_>>().join("\n")
}

fn said(words: &[&str], ensemble: &str) -> Notification {
    let number = |key: &str| story::number(words, key).unwrap_or(0);
    let states = [ServerState::Looking, ServerState::Following, ServerState::Leading, ServerState::Observing];
    let state = states.into_iter().find(|state| state.word() == words[3]).expect("a state");
    let vote = Vote {
        leader: ServerId(number("leader")),
        zxid: Zxid(number("zxid")),
        round: number("round"),
        peer_epoch: number("epoch"),
    };
    let version = story::number(words, "version").unwrap_or(2) as i32;
    let config = match words.contains(&"config=ensemble") {
        true => ensemble.to_owned(),
        false => "version=0".to_owned(),
    };
    Notification { state, vote, version, config: (version >= 2).then_some(config) }
}

/// `2 (epoch 1, zxid 0x100000005) in round 3`. The values of a server without a vote are printed as `-`.
fn vote(vote: &Vote) -> String {
    let or_none = |number: i64, text: String| if number == i64::MIN { "-".to_owned() } else { text };
    let leader = or_none(vote.leader.0, vote.leader.to_string());
    let epoch = or_none(vote.peer_epoch, vote.peer_epoch.to_string());
    let zxid = or_none(vote.zxid.0, vote.zxid.to_string());
    format!("{leader} (epoch {epoch}, zxid {zxid}) in round {}", vote.round)
}
