//! Creates the channels between the shards of a server, and starts the client shards.
//!
//! ```text
//! first client shard --new connections--> other client shards
//! each client shard  <-requests/commits-> ordering shard         (function calls on the same core)
//! each client shard  -----wake-ups------> other client shards    (about the budgets that they share)
//! ```

use std::rc::Rc;
use std::sync::Arc;

use ringkeeper_core::cnxn::{Budgets, Cnxns};
use ringkeeper_core::request::messages::OrderingRequest;
use ringkeeper_core::request::recent_changes::SharedRecent;
use ringkeeper_security::gssapi;

use crate::monitoring::Monitor;
use crate::runtime::{self, ListeningSocket, Receiver, Sender};
use crate::shard::client::budget_wakers::BudgetWakers;
use crate::shard::client::distributor::{Distributor, NewCnxn, Recipient, ShardLoad};
use crate::shard::client::logins;
use crate::shard::client::{ClientShard, ToClients, Uplink};
use crate::shard::clock::Clock;
use crate::shard::mesh::{self, CHANNEL_MESSAGES_MAX, Outbox};
use crate::shard::ordering::Downlink;
use crate::shard::ordering::remote_shard::RemoteShard;
use crate::shard::ordering::request_queue::RequestQueue;

/// The client shards of a server, which have the numbers from 0 on.
pub struct Layout {
    pub shards: usize,
    /// The one on the core of the ordering shard.
    pub local: Option<usize>,
    /// Whether that one gets the first few connections, whose writes then need no other core.
    pub favours_local: bool,
    pub socket: Option<ListeningSocket>,
    /// The socket that accepts only TLS.
    pub secured: Option<ListeningSocket>,
    pub is_audited: bool,
    /// Set if clients log in by Kerberos.
    pub keys: Option<Arc<gssapi::Credential>>,
    /// The history for persistent watches.
    pub recent: SharedRecent,
}

/// The ends of all channels.
pub struct Wiring {
    pub ordering: OrderingEnds,
    pub remote: Vec<RemoteEnds>,
}

/// The ends of the ordering shard's core.
pub struct OrderingEnds {
    /// By the number of the client shard. `None` for the local one.
    to_clients: Vec<Option<ToRemote>>,
    local: Option<Access>,
    pub(super) recent: SharedRecent,
}

/// The ordering shard's ends of the channels to a client shard on another core.
type ToRemote = (Receiver<Vec<OrderingRequest>>, Sender<ToClients>, Arc<ShardLoad>);

/// The ends of a client shard on a core of its own.
pub struct RemoteEnds {
    asks: Sender<Vec<OrderingRequest>>,
    messages: Receiver<ToClients>,
    access: Access,
}

/// The sources of the connections of a client shard.
struct Access {
    number: usize,
    presence: Arc<ShardLoad>,
    budgets: Budgets,
    budget_wakers: BudgetWakers,
    /// Set for the shard that accepts connections.
    sockets: Option<ClientSockets>,
    /// Set for the other shards.
    handed_over: Option<Receiver<NewCnxn>>,
    keys: Option<Arc<gssapi::Credential>>,
    recent: SharedRecent,
}

struct ClientSockets {
    socket: Option<ListeningSocket>,
    secured: Option<ListeningSocket>,
    /// For each client shard: the way there (`None` for the shard that accepts), whether it is favoured, and its
    /// presence.
    recipients: Vec<(Option<Sender<NewCnxn>>, bool, Arc<ShardLoad>)>,
}

/// A client shard that has no tasks and no connections yet.
pub struct UnstartedShard {
    pub shard: Rc<ClientShard>,
    access: Access,
}

impl Wiring {
    pub fn new(Layout { shards, local, favours_local, socket, secured, is_audited, keys, recent }: Layout) -> Wiring {
        let mut accesses = Vec::new();
        let mut recipients = Vec::new();
        let budgets = Budgets::new(shards);
        let budget_wakers = BudgetWakers::new(shards);
        for number in 0..shards {
            let presence = Arc::new(ShardLoad::new(is_audited));
            let channel = (number > 0).then(|| runtime::channel(CHANNEL_MESSAGES_MAX));
            let (sender, handed_over) = channel.unzip();
            recipients.push((sender, favours_local && local == Some(number), Arc::clone(&presence)));
            accesses.push(Access {
                number,
                presence,
                budgets: budgets.clone(),
                budget_wakers: budget_wakers.clone(),
                sockets: None,
                handed_over,
                keys: keys.clone(),
                recent: recent.clone(),
            });
        }
        accesses[0].sockets = Some(ClientSockets { socket, secured, recipients });
        let mut ordering = OrderingEnds { to_clients: Vec::new(), local: None, recent };
        let mut remote = Vec::new();
        for access in accesses {
            if local == Some(access.number) {
                ordering.to_clients.push(None);
                ordering.local = Some(access);
                continue;
            }
            let (asks, asked) = runtime::channel(CHANNEL_MESSAGES_MAX);
            let (to_shard, messages) = runtime::channel(CHANNEL_MESSAGES_MAX);
            ordering.to_clients.push(Some((asked, to_shard, Arc::clone(&access.presence))));
            remote.push(RemoteEnds { asks, messages, access });
        }
        Wiring { ordering, remote }
    }
}

impl OrderingEnds {
    /// Connects the ordering shard to all client shards, and waits for those on other cores. Returns the ways to them,
    /// and the local one if there is one. `cnxns` makes its connections from its number.
    pub async fn connect(
        self,
        requests: &Rc<RequestQueue>,
        cnxns: impl FnOnce(usize) -> Cnxns,
        monitor: &Arc<Monitor>,
    ) -> (Vec<Downlink>, Option<UnstartedShard>) {
        let local = self.local.map(|access| {
            let uplink = Uplink::Local(Rc::clone(requests));
            UnstartedShard::new(cnxns(access.number), uplink, access, monitor, requests.clock)
        });
        let mut downlinks = Vec::new();
        for ends in self.to_clients {
            let Some((asked, to_shard, presence)) = ends else {
                let local = local.as_ref().expect("a shard without ends is the local one");
                downlinks.push(Downlink::Local(Rc::clone(&local.shard)));
                continue;
            };
            let asked = asked.connect().await;
            let requests = Rc::clone(requests);
            downlinks.push(Downlink::Remote(RemoteShard::new(outbox(to_shard).await, presence)));
            runtime::spawn(mesh::pump_in(asked, move |mut asks: Vec<OrderingRequest>| requests.order(asks.drain(..))));
        }
        (downlinks, local)
    }
}

impl RemoteEnds {
    /// The number of the client shard.
    pub fn number(&self) -> usize {
        self.access.number
    }

    /// Starts the client shard on this core, and waits until it is connected to the other shards.
    pub async fn start(self, cnxns: Cnxns, monitor: &Arc<Monitor>, clock: Clock) -> Rc<ClientShard> {
        let uplink = Uplink::Remote(outbox(self.asks).await);
        let unstarted = UnstartedShard::new(cnxns, uplink, self.access, monitor, clock);
        let shard = Rc::clone(&unstarted.shard);
        let taker = Rc::clone(&unstarted.shard);
        runtime::spawn(mesh::pump_in(self.messages.connect().await, move |message| taker.take_remote(&message)));
        unstarted.start().await;
        shard
    }
}

impl UnstartedShard {
    fn new(mut cnxns: Cnxns, uplink: Uplink, access: Access, monitor: &Arc<Monitor>, clock: Clock) -> UnstartedShard {
        cnxns.replay_from(access.recent.clone());
        cnxns.share_budgets(&access.budgets);
        let presence = Arc::clone(&access.presence);
        let wakers = access.budget_wakers.clone();
        let shard = Rc::new(ClientShard::new(cnxns, uplink, presence, wakers, clock, monitor, access.number));
        UnstartedShard { shard, access }
    }

    /// Starts its tasks, and lets connections in.
    pub async fn start(self) {
        let UnstartedShard { shard, access } = self;
        shard.start();
        if let Some(keys) = access.keys {
            runtime::spawn(logins::judge(Rc::clone(&shard), keys));
        }
        if let Some(receiver) = access.handed_over {
            let taker = Rc::clone(&shard);
            runtime::spawn(mesh::pump_in(receiver.connect().await, move |new_cnxn| taker.admit(new_cnxn)));
        }
        if let Some(ClientSockets { socket, secured, recipients }) = access.sockets {
            let mut connected = Vec::new();
            for (sender, is_favoured, presence) in recipients {
                let outbox = match sender {
                    Some(sender) => Some(outbox(sender).await),
                    None => None,
                };
                connected.push(Recipient::new(outbox, is_favoured, presence));
            }
            shard.begin_accepting(socket, secured, Distributor::new(connected));
        }
    }
}

/// An outbox to another core, with a task that delivers the messages.
async fn outbox<T: Send + 'static>(sender: Sender<T>) -> Rc<Outbox<T>> {
    let outbox = Rc::new(Outbox::new(sender.connect().await));
    runtime::spawn(Rc::clone(&outbox).deliver());
    outbox
}
