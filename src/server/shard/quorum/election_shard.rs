//! The election shard: runs the elections and the failure detector on an executor of their own, so that a busy ordering
//! shard delays no vote and no heartbeat.
//!
//! ```text
//! ordering shard --events--> election shard <--> election ports
//!        ^-------reports-----------'
//! ```
//!
//! The simulator runs both ends as tasks of one executor.

use std::rc::Rc;
use std::time::Duration;

use ringkeeper_core::node::elections::{Event, Report};

use super::election_links::{ElectionDriver, ElectionPort};
use super::resolver::Resolver;
use crate::config::EnsembleConfig;
use crate::runtime::{self, Receiver, Sender};
use crate::shard::clock::Clock;
use crate::shard::mesh::{CHANNEL_MESSAGES_MAX, Outbox, Queue, receive_all};

/// How often the ordering shard reports that it runs, within the time after which it counts as hung.
const PROGRESS_REPORTS: u32 = 4;

/// The ordering shard's ends of the channels.
pub struct ElectionChannels {
    events: Sender<Event>,
    reports: Receiver<Report>,
}

/// The election shard, before it has an executor.
pub struct ElectionShard {
    port: ElectionPort,
    events: Receiver<Event>,
    reports: Sender<Report>,
}

impl ElectionShard {
    pub fn new(port: ElectionPort) -> (ElectionShard, ElectionChannels) {
        let (event_sender, events) = runtime::channel(CHANNEL_MESSAGES_MAX);
        let (reports, report_receiver) = runtime::channel(CHANNEL_MESSAGES_MAX);
        (ElectionShard { port, events, reports }, ElectionChannels { events: event_sender, reports: report_receiver })
    }

    /// Starts the shard's tasks on this executor. Waits for [`ElectionChannels::connect`].
    pub async fn start(
        self,
        ensemble: &EnsembleConfig,
        reconfig_enabled: bool,
        names: Resolver,
        clock: Clock,
    ) -> Rc<ElectionDriver> {
        let receiver = self.events.connect().await;
        let sender = self.reports.connect().await;
        let events = Rc::new(Queue::default());
        let reports = Rc::new(Queue::default());
        let received = Rc::clone(&events);
        let reported = Rc::clone(&reports);
        runtime::spawn(receive_all(receiver, move |event| received.push(event)));
        runtime::spawn(async move { while sender.send(reported.next().await).await {} });
        ElectionDriver::start(ensemble, reconfig_enabled, self.port, events, reports, Rc::new(names), clock)
    }
}

impl ElectionChannels {
    /// Connects the ordering shard, whose executor this is. `take` gets the reports. Returns the outbox for events.
    pub async fn connect(self, take: impl FnMut(Report) + 'static) -> Rc<Outbox<Event>> {
        let events = Rc::new(Outbox::new(self.events.connect().await));
        runtime::spawn(receive_all(self.reports.connect().await, take));
        runtime::spawn(Rc::clone(&events).deliver());
        events
    }
}

/// Reports regularly that this executor runs. Never returns.
pub async fn report_progress(events: Rc<Outbox<Event>>, hang_timeout: Duration) {
    loop {
        events.send(Event::Progress);
        runtime::sleep(hang_timeout / PROGRESS_REPORTS).await;
    }
}
