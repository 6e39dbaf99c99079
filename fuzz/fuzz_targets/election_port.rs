//! The election port of server 2 of three, with its links and its election. The input is the data that other servers
//! send on accepted and on dialled connections.
#![no_main]

use std::collections::{BTreeMap, VecDeque};

use libfuzzer_sys::fuzz_target;
use ringkeeper_core::node::elections::{Action, Elections, Event, FrameDecoder, Settings};
use ringkeeper_core::types::{Instant, ServerId, Zxid};
use ringkeeper_core::zab::election::{self, Timing};
use ringkeeper_core::zab::links::{self, ElectionLinkId};
use ringkeeper_core::zab::quorum::{QuorumVerifier, QuorumView};

const THREE: &str = "server.1=h:1:2:participant\nserver.2=h:3:4:participant\nserver.3=h:5:6:observer\nversion=0";
const ME: ServerId = ServerId(2);
/// Events that one message may cause. More of them mean an endless loop.
const EVENTS_MAX: usize = 10_000;
const CONNECTIONS_MAX: usize = 8;

// The first byte of each step selects a connection and an action. If the action sends data, a length byte and the data
// follow.
fuzz_target!(|data: &[u8]| {
    let Some((first, mut rest)) = data.split_first() else { return };
    let mut port = Port::new(first & 1 == 1);
    while let Some((step, behind)) = rest.split_first() {
        rest = behind;
        match step & 7 {
            0 | 1 => port.accept(),
            2..=4 => {
                let len = rest.first().map_or(0, |len| usize::from(*len));
                rest = rest.get(1..).unwrap_or_default();
                let (bytes, behind) = rest.split_at(rest.len().min(len));
                rest = behind;
                port.receive(usize::from(step >> 4), bytes, step & 8 != 0);
            }
            5 => port.pass(u64::from(step >> 3) * 50),
            6 => port.lose(usize::from(step >> 4)),
            _ => port.look(),
        }
    }
});

struct Port {
    elections: Elections,
    now: Instant,
    next_link: u64,
    connections: BTreeMap<ElectionLinkId, FrameDecoder>,
}

impl Port {
    fn new(reconfig: bool) -> Port {
        let view = QuorumView::new(QuorumVerifier::parse(THREE).expect("it is right"));
        let settings = Settings {
            my_id: ME,
            timing: Timing::default(),
            reconfig,
            multi_address: true,
            hello_timeout_ms: 1000,
            listen_on_all_ips: false,
            leader_timeout_ms: Some(750),
            hang_timeout_ms: 5000,
        };
        let mut port = Port {
            elections: Elections::new(settings, &view),
            now: Instant(1_000_000),
            next_link: 0,
            connections: BTreeMap::new(),
        };
        port.look();
        port
    }

    fn look(&mut self) {
        let avoided = election::Avoided::default();
        self.handle(Event::Role(election::Event::Look { last_zxid: Zxid(7), current_epoch: 0, avoided }));
    }

    fn new_link(&mut self, is_accepted: bool) -> ElectionLinkId {
        let link = ElectionLinkId(self.next_link);
        self.next_link += 1;
        self.connections.insert(link, FrameDecoder::new(is_accepted));
        link
    }

    fn accept(&mut self) {
        if self.connections.len() < CONNECTIONS_MAX {
            let link = self.new_link(true);
            self.handle(Event::Port(links::Event::Accepted { link }));
        }
    }

    fn nth(&self, index: usize) -> Option<ElectionLinkId> {
        self.connections.keys().nth(index % self.connections.len().max(1)).copied()
    }

    fn receive(&mut self, index: usize, bytes: &[u8], framed: bool) {
        let Some(link) = self.nth(index) else { return };
        let connection = self.connections.get_mut(&link).expect("it was looked up");
        if framed {
            connection.bytes.extend_from_slice(&(bytes.len() as i32).to_be_bytes());
        }
        connection.bytes.extend_from_slice(bytes);
        while let Some(connection) = self.connections.get_mut(&link) {
            match connection.next_event(link) {
                Ok(Some(event)) => self.handle(Event::Port(event)),
                Ok(None) => return,
                Err(why) => {
                    self.connections.remove(&link);
                    self.handle(Event::Port(links::Event::Closed { link, why }));
                }
            }
        }
    }

    fn pass(&mut self, ms: u64) {
        self.now = self.now.after_ms(ms);
        self.handle(Event::Timer);
    }

    fn lose(&mut self, index: usize) {
        let Some(link) = self.nth(index) else { return };
        self.connections.remove(&link);
        self.handle(Event::Port(links::Event::Closed { link, why: "lost".to_owned() }));
    }

    fn handle(&mut self, event: Event) {
        let mut events = VecDeque::from([event]);
        let mut handled = 0;
        while let Some(event) = events.pop_front() {
            handled += 1;
            assert!(handled < EVENTS_MAX, "one message leads to endless work");
            let mut actions = Vec::new();
            self.elections.handle(self.now, event, &mut actions);
            events.extend(actions.into_iter().filter_map(|action| self.carry_out(action)).map(Event::Port));
        }
    }

    fn carry_out(&mut self, action: Action) -> Option<links::Event> {
        match action {
            Action::Dial(peer, _) if self.connections.len() < CONNECTIONS_MAX => {
                let link = self.new_link(false);
                Some(links::Event::Dialled { peer, link })
            }
            Action::Dial(peer, _) => Some(links::Event::DialFailed { peer, refused: true, why: "refused".to_owned() }),
            Action::Write(link, _) => self.connections.contains_key(&link).then_some(links::Event::Written { link }),
            Action::Close(link) => {
                self.connections.remove(&link);
                None
            }
            Action::Listen(_) | Action::Report(_) => None,
        }
    }
}
