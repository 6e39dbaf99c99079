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
    requests: Sender<Vec<OrderingRequest>>,
    messages: Receiver<ToClients>,
    access: Access,
}

/// The sources of the connections of a client shard.
struct Access {
    number: usize,
    load: Arc<ShardLoad>,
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
    /// load.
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
            let load = Arc::new(ShardLoad::new(is_audited));
            let channel = (number > 0).then(|| runtime::channel(CHANNEL_MESSAGES_MAX));
            let (sender, handed_over) = channel.unzip();
            recipients.push((sender, favours_local && local == Some(number), Arc::clone(&load)));
            accesses.push(Access {
                number,
                load,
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
            let (requests, receiver) = runtime::channel(CHANNEL_MESSAGES_MAX);
            let (to_shard, messages) = runtime::channel(CHANNEL_MESSAGES_MAX);
            ordering.to_clients.push(Some((receiver, to_shard, Arc::clone(&access.load))));
            remote.push(RemoteEnds { requests, messages, access });
        }
        Wiring { ordering, remote }
    }
}

impl OrderingEnds {
    /// Connects the ordering shard to all client shards, and waits for those on other cores. Returns the ways to them,
    /// and the local one if there is one. `cnxns` makes its connections from its number.
    pub async fn connect(
        self,
        queue: &Rc<RequestQueue>,
        cnxns: impl FnOnce(usize) -> Cnxns,
        monitor: &Arc<Monitor>,
    ) -> (Vec<Downlink>, Option<UnstartedShard>) {
        let local = self.local.map(|access| {
            let uplink = Uplink::Local(Rc::clone(queue));
            UnstartedShard::new(cnxns(access.number), uplink, access, monitor, queue.clock)
        });
        let mut downlinks = Vec::new();
        for ends in self.to_clients {
            let Some((receiver, to_shard, load)) = ends else {
                let local = local.as_ref().expect("a shard without ends is the local one");
                downlinks.push(Downlink::Local(Rc::clone(&local.shard)));
                continue;
            };
            let receiver = receiver.connect().await;
            let queue = Rc::clone(queue);
            downlinks.push(Downlink::Remote(RemoteShard::new(outbox(to_shard).await, load)));
            runtime::spawn(mesh::receive_all(receiver, move |mut requests: Vec<OrderingRequest>| {
                queue.order(requests.drain(..))
            }));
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
        let uplink = Uplink::Remote(outbox(self.requests).await);
        let unstarted = UnstartedShard::new(cnxns, uplink, self.access, monitor, clock);
        let shard = Rc::clone(&unstarted.shard);
        let target = Rc::clone(&unstarted.shard);
        runtime::spawn(mesh::receive_all(self.messages.connect().await, move |message| {
            target.handle_remote_message(&message)
        }));
        unstarted.start().await;
        shard
    }
}

impl UnstartedShard {
    fn new(mut cnxns: Cnxns, uplink: Uplink, access: Access, monitor: &Arc<Monitor>, clock: Clock) -> UnstartedShard {
        cnxns.replay_from(access.recent.clone());
        cnxns.share_budgets(&access.budgets);
        let load = Arc::clone(&access.load);
        let wakers = access.budget_wakers.clone();
        let shard = Rc::new(ClientShard::new(cnxns, uplink, load, wakers, clock, monitor, access.number));
        UnstartedShard { shard, access }
    }

    /// Starts its tasks, and lets connections in.
    pub async fn start(self) {
        let UnstartedShard { shard, access } = self;
        shard.start();
        if let Some(keys) = access.keys {
            runtime::spawn(logins::verify_tokens(Rc::clone(&shard), keys));
        }
        if let Some(receiver) = access.handed_over {
            let target = Rc::clone(&shard);
            runtime::spawn(mesh::receive_all(receiver.connect().await, move |new_cnxn| target.admit(new_cnxn)));
        }
        if let Some(ClientSockets { socket, secured, recipients }) = access.sockets {
            let mut connected = Vec::new();
            for (sender, is_favoured, load) in recipients {
                let outbox = match sender {
                    Some(sender) => Some(outbox(sender).await),
                    None => None,
                };
                connected.push(Recipient::new(outbox, is_favoured, load));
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
