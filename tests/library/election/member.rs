//! A server that takes part in elections and does nothing else.

use std::collections::BTreeMap;
use std::fs;
use std::rc::Rc;
use std::sync::mpsc::{self, Receiver, Sender, TryRecvError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use ringkeeper::config::{Config, EnsembleConfig, Runtime};
use ringkeeper::runtime;
use ringkeeper::shard::clock::Clock;
use ringkeeper::shard::mesh::Queue;
use ringkeeper::shard::quorum::election_links::{self, ElectionDriver, ElectionPort, Sockets};
use ringkeeper::shard::quorum::resolver::Resolver;
use ringkeeper_core::node::elections::{Event, Report};
use ringkeeper_core::proto::election::ServerState;
use ringkeeper_core::types::{ServerId, Zxid};
use ringkeeper_core::zab::election::{self, Elected};
use ringkeeper_testkit::{Ensemble, Need, WAIT_TIMEOUT, is_locked_memory_scarce};

/// The time between two checks for new events.
const INTERVAL: Duration = Duration::from_millis(2);

/// The configuration of server `id`, after `edit` has changed its zoo.cfg.
pub fn config(ensemble: &Ensemble, id: usize, edit: impl FnOnce(String) -> String) -> EnsembleConfig {
    let path = ensemble.servers[id - 1].config_path();
    let text = edit(fs::read_to_string(&path).expect("it is written"));
    let loaded = Config::parse(text.as_bytes(), &path).unwrap_or_else(|error| panic!("{error}"));
    loaded.config.ensemble.expect("it is one")
}

/// One running server. When the value is dropped, the server's sockets close, as if its process were killed.
pub struct Member {
    pub id: ServerId,
    events: Sender<Event>,
    reports: Receiver<Report>,
    thread: Option<JoinHandle<()>>,
}

impl Member {
    /// Starts server `id` in a thread of this process.
    pub fn start(ensemble: &Ensemble, id: usize) -> Member {
        Member::start_with(config(ensemble, id, |text| text))
    }

    pub fn start_with(config: EnsembleConfig) -> Member {
        let id = config.my_id;
        let sockets = election_links::bind(&config).unwrap_or_else(|error| panic!("{error}"));
        let (events, event_receiver) = mpsc::channel();
        let (report_sender, reports) = mpsc::channel();
        let thread = thread::spawn(move || {
            let has_ring = Need::IoUring.is_met() && !is_locked_memory_scarce();
            runtime::choose(if has_ring { Runtime::IoUring } else { Runtime::Epoll });
            runtime::run(serve(config, sockets, event_receiver, report_sender));
        });
        Member { id, events, reports, thread: Some(thread) }
    }

    /// Sends an event to the server's election.
    pub fn tell(&self, event: election::Event) {
        self.events.send(Event::Role(event)).expect("it runs");
    }

    /// Starts an election. The arguments are the state of the server's log.
    pub fn look(&self, last_zxid: i64, current_epoch: i64) {
        self.tell(election::Event::Look { last_zxid: Zxid(last_zxid), current_epoch, avoided: BTreeMap::new() });
    }

    /// Waits for the end of the election.
    #[track_caller]
    pub fn elected(&self) -> Elected {
        loop {
            let report = self.reports.recv_timeout(WAIT_TIMEOUT);
            match report.unwrap_or_else(|_| panic!("server {} elects nobody in {WAIT_TIMEOUT:?}", self.id)) {
                Report::Elected(elected) => return elected,
                Report::Adopt(_)
                | Report::VoterLooking(..)
                | Report::LeaderSilent
                | Report::LeaderSuspected(_)
                | Report::LeaseGranted(_)
                | Report::Verdict(_)
                | Report::Save(_) => {}
            }
        }
    }

    /// Waits for the end of the election, and checks its result.
    #[track_caller]
    pub fn expect(&self, state: ServerState, leader: i64) -> Elected {
        let elected = self.elected();
        assert_eq!((elected.state, elected.vote.leader), (state, ServerId(leader)), "server {}: {elected:?}", self.id);
        elected
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // `serve` ends when the sender of events is dropped.
        self.events = mpsc::channel().0;
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
            && !thread::panicking()
        {
            panic!("server {} has panicked", self.id);
        }
    }
}

/// Runs the server's connections. Passes on events and reports until the sender of events is dropped.
async fn serve(config: EnsembleConfig, sockets: Sockets, events: Receiver<Event>, reports: Sender<Report>) {
    let (event_queue, report_queue) = (Rc::new(Queue::default()), Rc::new(Queue::default()));
    let _peers = ElectionDriver::start(
        &config,
        false,
        ElectionPort { sockets, login: None },
        Rc::clone(&event_queue),
        Rc::clone(&report_queue),
        Rc::new(Resolver::new(1)),
        Clock::start(),
    );
    loop {
        match events.try_recv() {
            Ok(event) => event_queue.push(event),
            Err(TryRecvError::Disconnected) => return,
            Err(TryRecvError::Empty) => runtime::sleep(INTERVAL).await,
        }
        while let Some(report) = report_queue.pop() {
            // An error only means that the test does not receive reports any more.
            let _ = reports.send(report);
        }
    }
}
