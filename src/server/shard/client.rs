//! The driver of a client shard: sockets to [`Cnxns`] and back.

pub mod budget_wakers;
pub mod distributor;
pub mod handshakes;
pub mod inbox;
mod lingering;
pub mod logins;
pub mod port;
mod read_pacing;
mod read_quota;
pub mod stream;
mod words;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::BytesMut;
use ringkeeper_core::auth::{AuthError, gssapi};
use ringkeeper_core::cnxn::logins::Ticket;
use ringkeeper_core::cnxn::{CloseReason, Cnxns, OUTPUT_PAUSE_BYTES, Progress};
use ringkeeper_core::lock::Mutex;
use ringkeeper_core::node::actions::Serving;
use ringkeeper_core::planted::{self, Bug};
use ringkeeper_core::request::messages::{OrderingReply, OrderingRequest};
use ringkeeper_core::request::results::CommitBatch;
use ringkeeper_core::tree::Tree;
use ringkeeper_core::types::{CnxnId, Instant, Zxid};
use ringkeeper_core::zab::effect::Mode;

use self::budget_wakers::BudgetWakers;
use self::distributor::{ConnectionGuard, Distributor, NewCnxn, Protocol, ShardLoad};
use self::handshakes::{Failure, Security};
use self::inbox::Inbox;
use self::lingering::Lingering;
use self::read_pacing::ReadPacer;
use self::read_quota::{ReadQuota, ReadTicket, SHORT_READ_BYTES};
use self::stream::ClientStream;
use self::words::Words;
use crate::config::PortKind;
use crate::control::{ClientQuery, InProcessClient};
use crate::monitoring::Monitor;
use crate::process::limits::{self, ACCEPT_PAUSE};
use crate::process::memory;
use crate::runtime::{self, ListeningSocket, Rounds, TcpStream};
use crate::shard::clock::Clock;
use crate::shard::listener::Port;
use crate::shard::mesh::{Notify, Outbox, Queue};
use crate::shard::ordering::request_queue::RequestQueue;
use crate::shard::secured::Stream;
use crate::shard::tls_setup::reload_stores;
use crate::telemetry::Shard;

/// Interval of [`Cnxns::tick`], in ms. Touches of sessions wait at most this long before they are sent on.
pub const TICK_MS: u64 = 100;
/// After this many reads and writes in a row, other connections get their turn.
const TURNS_MAX: usize = 4;
/// With so many requests, a message to the ordering shard leaves at once, so that both cores work at the same time.
/// With fewer, it leaves when all connections with input have had their turn.
const REQUESTS_PER_MESSAGE: usize = 64;

/// Messages from the ordering shard to a client shard.
pub enum ToClients {
    /// These writes are visible now.
    Committed(Arc<CommitBatch>),
    Reply(OrderingReply),
    /// The server now serves in this role, or does not serve.
    Serving(Option<Serving>),
    /// There is no leader: see [`Cnxns::hold`].
    Hold(Instant),
    /// See [`Cnxns::drop_tree`].
    DropTree,
    /// A batch of writes was full, and the next one begins.
    NextBatch,
    /// Clients now connect to this socket, or to none. The shard that accepts connections takes the socket.
    Listen(PortKind, Arc<Mutex<Option<ListeningSocket>>>),
}

/// The connection to the ordering shard.
pub enum Uplink {
    /// On the same core.
    Local(Rc<RequestQueue>),
    /// On another core.
    Remote(Rc<Outbox<Vec<OrderingRequest>>>),
}

pub struct ClientShard {
    cnxns: RefCell<Cnxns>,
    /// The task that serves each slot.
    wakers: RefCell<Vec<Option<Waker>>>,
    uplink: Uplink,
    load: Arc<ShardLoad>,
    budget_wakers: BudgetWakers,
    /// Whether a connection was served since the last message from another core. If so, the shard stays awake.
    was_active: Cell<bool>,
    clock: Clock,
    monitor: Arc<Monitor>,
    /// Its index among the client shards.
    number: usize,
    /// Operators' queries that need further steps, oldest first.
    queries: RefCell<VecDeque<ClientQuery>>,
    words: Words,
    lingering: Lingering,
    /// Tokens for the task `logins`.
    tickets: Queue<Ticket>,
    inbox: RefCell<Inbox>,
    /// Notified when there is more long work.
    deferred_work: Notify,
    /// Notified when requests wait for the next message to the ordering shard.
    requests_waiting: Notify,
    rounds: Rounds,
    read_quota: ReadQuota,
    /// For the rest of requests that are longer than [`SHORT_READ_BYTES`].
    long_read_quota: ReadQuota,
    security: Option<Rc<Security>>,
    accepting: RefCell<Option<Accepting>>,
}

/// The state of the shard that accepts connections.
struct Accepting {
    distributor: Rc<Distributor>,
    /// The open ports, by [`PortKind`].
    ports: [Option<Rc<Port>>; 2],
}

impl ClientShard {
    pub fn new(
        cnxns: Cnxns,
        uplink: Uplink,
        load: Arc<ShardLoad>,
        budget_wakers: BudgetWakers,
        clock: Clock,
        monitor: &Arc<Monitor>,
        number: usize,
    ) -> ClientShard {
        let security = monitor.config.client_tls.as_ref().map(|tls| Rc::new(Security::new(tls)));
        ClientShard {
            cnxns: RefCell::new(cnxns),
            wakers: RefCell::default(),
            uplink,
            load,
            budget_wakers,
            was_active: Cell::new(false),
            clock,
            monitor: Arc::clone(monitor),
            number,
            queries: RefCell::default(),
            words: Words::default(),
            lingering: Lingering::default(),
            tickets: Queue::default(),
            inbox: RefCell::default(),
            deferred_work: Notify::default(),
            requests_waiting: Notify::default(),
            rounds: Rounds::default(),
            read_quota: ReadQuota::default(),
            long_read_quota: ReadQuota::default(),
            security,
            accepting: RefCell::default(),
        }
    }

    /// Starts the tasks of the shard. Connections come only after [`ClientShard::begin_accepting`] or
    /// [`ClientShard::admit`].
    pub fn start(self: &Rc<Self>) {
        let weak = Rc::downgrade(self);
        runtime::name_long_turns(move || weak.upgrade()?.cnxns.borrow_mut().take_long_job());
        runtime::spawn(Rc::clone(self).tick());
        runtime::spawn(Rc::clone(self).send_slow_replies());
        runtime::spawn(Rc::clone(self).run_deferred_work());
        let shard = Rc::clone(self);
        runtime::spawn(async move { shard.read_quota.renew_forever(&shard.rounds).await });
        let shard = Rc::clone(self);
        runtime::spawn(async move { shard.long_read_quota.renew_forever(&shard.rounds).await });
        if self.budget_wakers.shards() > 1 {
            runtime::spawn(Rc::clone(self).watch_budgets());
        }
        if let Uplink::Remote(_) = self.uplink {
            runtime::spawn(Rc::clone(self).send_requests());
        }
    }

    pub fn cnxns(&self) -> &RefCell<Cnxns> {
        &self.cnxns
    }

    /// Whether further commits must wait until this shard has delivered more events.
    pub fn has_event_backlog(&self) -> bool {
        self.load.has_event_backlog()
    }

    /// Tokens that wait for verification.
    pub fn tickets(&self) -> &Queue<Ticket> {
        &self.tickets
    }

    /// Handles the result of a token's verification.
    pub fn on_gssapi_step(&self, cnxn: CnxnId, step: Result<gssapi::Step, AuthError>) {
        self.cnxns.borrow_mut().on_gssapi_step(cnxn, step);
        self.dispatch_output(None);
    }

    /// Handles a message from the ordering shard on another core.
    pub fn handle_remote_message(self: &Rc<Self>, message: &ToClients) {
        self.catch_up(self.load.wake());
        self.handle_message(message);
        self.load.record_handled(!self.was_active.take() && !self.cnxns.borrow().needs_all_commits());
    }

    /// Handles a message from the ordering shard.
    pub fn handle_message(self: &Rc<Self>, message: &ToClients) {
        if let ToClients::Listen(kind, socket) = message {
            return self.listen(*kind, socket);
        }
        {
            let mut cnxns = self.cnxns.borrow_mut();
            let now = self.read_clock(&mut cnxns);
            match message {
                ToClients::Committed(batch) => {
                    cnxns.committed(now, batch);
                    self.load.set_event_backlog(cnxns.has_event_backlog());
                }
                ToClients::Reply(reply) => cnxns.on_ordering_reply(now, reply),
                ToClients::Serving(Some(Serving { mode: Mode::ReadOnly, tree, .. })) => {
                    cnxns.serve_read_only(Mode::ReadOnly.name(), tree.clone());
                }
                ToClients::Serving(Some(Serving { mode, tree, epoch })) => {
                    cnxns.serve(mode.name(), tree.clone(), *epoch)
                }
                ToClients::Serving(None) => cnxns.stop_serving(),
                ToClients::Hold(reads_until) => cnxns.hold(*reads_until),
                ToClients::DropTree => {
                    cnxns.drop_tree();
                    memory::release_unused();
                }
                ToClients::NextBatch => cnxns.begin_batch(),
                ToClients::Listen(..) => unreachable!("taken above"),
            }
            if matches!(message, ToClients::Serving(_)) {
                // Health checks show it from now on, not from the next tick.
                self.report(&mut cnxns);
            }
        }
        self.dispatch_output(None);
    }

    /// Reads the clock once, for the protocol and for the samples of writes.
    #[inline]
    fn read_clock(&self, cnxns: &mut Cnxns) -> Instant {
        let now_ns = self.clock.now_ns();
        cnxns.set_time_ns(now_ns);
        Instant::of_ns(now_ns)
    }

    /// A new batch of writes begins.
    pub fn begin_batch(&self) {
        if self.cnxns.borrow().awaits_batch() {
            self.cnxns.borrow_mut().begin_batch();
            self.dispatch_output(None);
        }
    }

    /// Begins to accept connections for all shards. Without a socket, there is no client port until
    /// [`ToClients::Listen`]. `secured` is the socket for TLS only.
    pub fn begin_accepting(
        self: &Rc<Self>,
        socket: Option<ListeningSocket>,
        secured: Option<ListeningSocket>,
        distributor: Distributor,
    ) {
        if let Some(tls) = self.monitor.config.client_tls.as_ref() {
            let source = Arc::clone(&tls.source);
            let names = ["Key store and trust store", "The revocation lists"];
            runtime::spawn(reload_stores(move || source.refresh(), tls.revocation.clone(), names));
        }
        *self.accepting.borrow_mut() = Some(Accepting { distributor: Rc::new(distributor), ports: [None, None] });
        self.listen(PortKind::Secure, &Mutex::new(secured));
        self.listen(PortKind::Plain, &Mutex::new(socket));
    }

    /// Replaces the listening socket. Accepted connections stay.
    fn listen(self: &Rc<Self>, kind: PortKind, socket: &Mutex<Option<ListeningSocket>>) {
        let mut accepting = self.accepting.borrow_mut();
        let Some(Accepting { distributor, ports }) = &mut *accepting else { return };
        let port = &mut ports[kind as usize];
        if let Some(before) = port.take() {
            before.close();
        }
        let socket = socket.lock().take();
        if let Some(socket) = socket {
            let takes_tls = self.monitor.config.client_tls.as_ref().is_some_and(|tls| tls.on_client_port);
            let protocol = match kind {
                PortKind::Secure => Protocol::Tls,
                PortKind::Plain if takes_tls => Protocol::Either,
                PortKind::Plain => Protocol::Plain,
            };
            let open = Rc::clone(port.insert(Rc::default()));
            runtime::spawn(Rc::clone(self).accept(open, socket, Rc::clone(distributor), protocol));
        }
    }

    async fn accept(
        self: Rc<Self>,
        port: Rc<Port>,
        socket: ListeningSocket,
        distributor: Rc<Distributor>,
        protocol: Protocol,
    ) {
        let listener = port.adopt(socket);
        while !port.is_closed() {
            match listener.shared_accept().await {
                // Also if the port was closed meanwhile.
                Ok(stream) => {
                    if planted::is(Bug::AcceptCancelled) && port.is_closed() {
                        std::mem::forget(stream);
                        return;
                    }
                    if let Some(new_cnxn) = distributor.send(stream, protocol) {
                        self.admit(new_cnxn);
                    }
                }
                Err(_) if port.is_closed() => {}
                Err(error) => {
                    tracing::warn!("Error accepting new connection: {error}");
                    runtime::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Runs the periodic work of this shard, every [`TICK_MS`].
    async fn tick(self: Rc<Self>) {
        loop {
            runtime::sleep(Duration::from_millis(TICK_MS)).await;
            // An old version keeps memory.
            self.catch_up(self.load.take_newest());
            self.cnxns.borrow_mut().tick(self.clock.now());
            self.report(&mut self.cnxns.borrow_mut());
            self.dispatch_output(None);
            if self.number == 0 {
                for client in self.monitor.control.take_in_process_clients() {
                    self.serve_in_process(client);
                }
            }
        }
    }

    /// Records the metrics of this shard, and runs the queries to it.
    fn report(&self, cnxns: &mut Cnxns) {
        self.monitor.telemetry.clients_ticked(self.number, cnxns);
        self.monitor.telemetry.set_longest_turn(Shard::Clients(self.number), runtime::longest_recent_turn());
        self.monitor.telemetry.stages.worked_on(runtime::take_long_jobs());
        self.queries.borrow_mut().extend(self.monitor.control.serve_clients(self.number, cnxns));
    }

    /// Does long work in steps, so that it delays no other work. After each step, the runtime serves flushes and
    /// sockets.
    async fn run_deferred_work(self: Rc<Self>) {
        loop {
            self.deferred_work.notified().await;
            while self.has_deferred_work() || self.has_event_backlog() {
                self.cnxns.borrow_mut().run_deferred();
                self.load.set_event_backlog(self.cnxns.borrow().has_event_backlog());
                self.queries.borrow_mut().pop_front_if(|query| query(&mut self.cnxns.borrow_mut()));
                self.dispatch_output(None);
                self.rounds.pass().await;
            }
        }
    }

    /// Reacts to other shards' changes of the server's budgets. Never returns.
    async fn watch_budgets(self: Rc<Self>) {
        loop {
            self.budget_wakers.wait(self.number).await;
            self.cnxns.borrow_mut().on_wakeup();
            self.dispatch_output(None);
        }
    }

    /// Sends the requests of each turn to the ordering shard on another core, in one message. Never returns.
    async fn send_requests(self: Rc<Self>) {
        let Uplink::Remote(outbox) = &self.uplink else { unreachable!("a shard on the same core sends no messages") };
        loop {
            self.requests_waiting.notified().await;
            let requests = self.cnxns.borrow_mut().pack_ordering_requests();
            if !requests.is_empty() {
                outbox.send(requests);
            }
        }
    }

    fn has_deferred_work(&self) -> bool {
        self.cnxns.borrow().has_deferred_work() || !self.queries.borrow().is_empty()
    }

    /// Applies the state that was committed while the shard was dormant.
    fn catch_up(&self, newest: Option<Tree>) {
        if let Some(tree) = newest {
            self.cnxns.borrow_mut().catch_up(tree);
        }
    }

    /// Serves an accepted connection, if the limits allow it.
    pub fn admit(self: &Rc<Self>, NewCnxn { stream, protocol, guard }: NewCnxn) {
        // If the client has already disconnected, there is nothing to log.
        let Ok((stream, peer)) =
            stream.bind_to_executor().and_then(|stream| stream.peer_addr().map(|peer| (stream, peer)))
        else {
            return;
        };
        let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
        let permit = match self.monitor.control.limits.admit(peer.ip()) {
            Ok(permit) => permit,
            Err(refusal) => {
                self.monitor.control.limits.log_refusal(&refusal);
                return;
            }
        };
        drop(stream.set_nodelay(true));
        match &self.security {
            Some(security) if protocol != Protocol::Plain => {
                runtime::spawn(Rc::clone(self).handshake_and_serve(
                    Rc::clone(security),
                    stream,
                    peer,
                    (permit, guard),
                    protocol,
                ));
            }
            _ => self.serve_socket(Stream::Plain(stream), peer, (permit, guard)),
        }
    }

    /// Runs the handshake, if the port has TLS, and then serves the connection.
    async fn handshake_and_serve(
        self: Rc<Self>,
        security: Rc<Security>,
        stream: TcpStream,
        peer: SocketAddr,
        guards: (limits::ConnectionPermit, ConnectionGuard),
        protocol: Protocol,
    ) {
        let Some(guard) = security.begin(&guards.0) else {
            return tracing::warn!(
                "Refused the connection of {peer}: netty.server.outstandingHandshake.limit handshakes are in progress"
            );
        };
        let secured = {
            let is_serving = || self.cnxns.borrow().accepts_clients();
            security.secure(stream, peer, protocol, is_serving).await
        };
        drop(guard);
        match secured {
            Ok(stream) => self.serve_socket(stream, peer, guards),
            Err(failure) => {
                let mut cnxns = self.cnxns.borrow_mut();
                cnxns.counters_mut().handshakes_failed += 1;
                cnxns.counters_mut().auth_failed += 1;
                match failure {
                    Failure::Probe => tracing::debug!("{peer} closed its connection without sending anything"),
                    Failure::Reason(why) => tracing::warn!("Unsuccessful handshake with {peer}: {why}"),
                }
            }
        }
    }

    /// Serves a connection after its handshake. Keeps `guards` until the connection ends.
    fn serve_socket(
        self: &Rc<Self>,
        mut stream: Stream,
        peer: SocketAddr,
        guards: (limits::ConnectionPermit, ConnectionGuard),
    ) {
        let id = {
            let mut cnxns = self.cnxns.borrow_mut();
            let id = cnxns.accept(self.clock.now(), peer);
            match &mut stream {
                Stream::Secured(secured) => cnxns.secured(id, secured.client.take()),
                Stream::Plain(_) if self.security.is_none() => {}
                Stream::Plain(_) if peer.ip().is_loopback() => cnxns.counters_mut().plain_local += 1,
                Stream::Plain(_) => cnxns.counters_mut().plain_remote += 1,
            }
            id
        };
        self.serve_to_the_end(ClientStream::Socket(stream), id, peer, guards);
    }

    /// Serves a client inside the server, as if it came from the address that it names.
    fn serve_in_process(self: &Rc<Self>, client: InProcessClient) {
        let guard = ConnectionGuard::new(&self.load);
        let peer = SocketAddr::new(client.ip, 0);
        match self.monitor.control.limits.admit(peer.ip()) {
            Ok(permit) => {
                let id = self.cnxns.borrow_mut().accept(self.clock.now(), peer);
                self.cnxns.borrow_mut().allow_keeper_requests(id);
                self.serve_to_the_end(ClientStream::InProcess(client), id, peer, (permit, guard));
            }
            Err(refusal) => self.monitor.control.limits.log_refusal(&refusal),
        }
    }

    fn serve_to_the_end(
        self: &Rc<Self>,
        stream: ClientStream,
        id: CnxnId,
        peer: SocketAddr,
        guards: (limits::ConnectionPermit, ConnectionGuard),
    ) {
        let shard = Rc::clone(self);
        runtime::spawn(async move {
            let why = shard.serve(stream, id).await;
            shard.cnxns.borrow_mut().disconnected(id);
            // Its room in the limits may have gone to connections that wait.
            shard.wake_waiting(None);
            drop(guards);
            match why {
                Ok(CloseReason::FourLetter | CloseReason::SessionClosed) => {}
                Ok(reason) if reason.is_limit() => tracing::warn!("Closed the connection of {peer}: {reason}"),
                Ok(reason) => tracing::info!("Closed the connection of {peer}: {reason}"),
                Err(error) => {
                    shard.cnxns.borrow_mut().counters_mut().dropped += 1;
                    tracing::debug!("Lost the connection of {peer}: {error}");
                }
            }
        });
    }

    /// Serves one connection to its end. Returns an error if the client or the network ends it.
    async fn serve(&self, mut stream: ClientStream, id: CnxnId) -> io::Result<CloseReason> {
        let mut buffers = ClientBuffers::default();
        let why = loop {
            let turn = poll_fn(|cx| {
                self.set_waker(id, cx.waker());
                let turn = buffers.turn(self, &mut stream, id, cx);
                buffers.leave_inbox();
                turn
            });
            match turn.await {
                Ok(Some(why)) => break Ok(why),
                Err(error) => break Err(error),
                // Let the runtime poll its ring, because new data of other connections is only seen there.
                Ok(None) => self.rounds.pass().await,
            }
        };
        self.wakers.borrow_mut()[id.slot as usize] = None;
        match (&why, stream) {
            (Ok(CloseReason::FourLetter), ClientStream::Socket(stream)) => self.lingering.close(stream),
            (Ok(_), mut stream) => drop(stream.close().await),
            (Err(_), _) => {}
        }
        why
    }

    /// See [`OrderingState::is_batch_full`](ringkeeper_core::node::ordering::OrderingState::is_batch_full).
    fn is_batch_full(&self) -> bool {
        match &self.uplink {
            Uplink::Local(queue) => queue.ordering.borrow().is_batch_full(),
            Uplink::Remote(_) => self.load.is_batch_full(),
        }
    }

    fn set_waker(&self, id: CnxnId, waker: &Waker) {
        let mut wakers = self.wakers.borrow_mut();
        let slot = id.slot as usize;
        if wakers.len() <= slot {
            wakers.resize(slot + 1, None);
        }
        match &mut wakers[slot] {
            Some(known) => known.clone_from(waker),
            none => *none = Some(waker.clone()),
        }
    }

    /// Passes on the output of the connections: requests to the ordering shard, wake-ups to tasks with output, and
    /// four-letter words to the task that answers them. `me` is the connection being served, which needs no wake-up.
    fn dispatch_output(&self, me: Option<CnxnId>) {
        self.handle_words();
        if self.has_deferred_work() {
            self.deferred_work.notify();
        }
        let mut cnxns = self.cnxns.borrow_mut();
        if cnxns.ordering_request_count() > 0 {
            match &self.uplink {
                Uplink::Local(queue) if me.is_some() => {
                    let requests = cnxns.take_ordering_requests();
                    self.read_quota.charge_short_multis(requests.as_slice());
                    queue.order(requests);
                }
                Uplink::Local(queue) => queue.extend(cnxns.take_ordering_requests()),
                Uplink::Remote(outbox) if cnxns.ordering_request_count() >= REQUESTS_PER_MESSAGE => {
                    outbox.send(cnxns.pack_ordering_requests())
                }
                Uplink::Remote(_) => self.requests_waiting.notify(),
            }
        }
        if cnxns.has_tickets() {
            self.tickets.extend(cnxns.take_tickets());
        }
        drop(cnxns);
        self.wake_waiting(me);
    }

    /// Wakes the connections and the other shards that can continue. `me` is as for [`ClientShard::dispatch_output`].
    #[inline(always)]
    fn wake_waiting(&self, me: Option<CnxnId>) {
        let mut cnxns = self.cnxns.borrow_mut();
        if cnxns.has_wakeups() {
            self.budget_wakers.wake(cnxns.take_wakeups());
        }
        let wakers = self.wakers.borrow();
        for slot in cnxns.take_ready() {
            if me.is_none_or(|me| me.slot != slot)
                && let Some(Some(waker)) = wakers.get(slot as usize)
            {
                waker.wake_by_ref();
            }
        }
    }
}

/// Buffers between a socket and its connection.
#[derive(Default)]
struct ClientBuffers {
    input: BytesMut,
    /// Whether the input is still in the memory of the [`Inbox`].
    is_in_inbox: bool,
    output: Vec<u8>,
    sent: usize,
    /// Set while the connection waits for one of the shard's two [`ReadQuota`]s.
    ticket: Option<ReadTicket>,
    long_ticket: Option<ReadTicket>,
    pacer: ReadPacer,
}

impl ClientBuffers {
    /// Reads, handles and writes until the socket is blocked, or until other connections should get their turn. Returns
    /// a reason when the connection must be closed.
    fn turn(
        &mut self,
        shard: &ClientShard,
        stream: &mut ClientStream,
        id: CnxnId,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<Option<CloseReason>>> {
        let mut has_read = false;
        for _ in 0..TURNS_MAX {
            if let Some(reason) = shard.cnxns.borrow().aborted(id) {
                return Poll::Ready(Ok(Some(reason)));
            }
            // Replies first: the connection may not read on until they are sent.
            let blocked = match self.write(shard, stream, id, cx)? {
                ClientSendResult::Closed(reason) => return Poll::Ready(Ok(Some(reason))),
                ClientSendResult::All => false,
                ClientSendResult::Blocked => true,
            };
            if !shard.was_active.replace(true) {
                shard.catch_up(shard.load.wake());
            }
            if shard.cnxns.borrow().is_reconnect_handshake(id, &self.input) && stream.has_ended() {
                let why = "the client has given up its handshake";
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::UnexpectedEof, why)));
            }
            let progress = {
                let mut cnxns = shard.cnxns.borrow_mut();
                cnxns.batch_is_full(shard.is_batch_full());
                let now = shard.read_clock(&mut cnxns);
                let earlier = cnxns.ordering_requests().len();
                let progress = cnxns.received(now, id, &mut self.input);
                shard.long_read_quota.charge_long_multis(&cnxns.ordering_requests()[earlier..]);
                progress
            };
            if blocked {
                shard.cnxns.borrow_mut().count_output(id);
            }
            shard.dispatch_output(Some(id));
            match progress {
                Progress::Closing | Progress::Paused | Progress::Full if blocked => return Poll::Pending,
                // The last requests have produced output that must be sent first.
                Progress::Closing | Progress::Full => continue,
                Progress::Again => break,
                Progress::Paused => {
                    // The last requests may have produced output. This task is woken for later results.
                    if let ClientSendResult::Closed(reason) = self.write(shard, stream, id, cx)? {
                        return Poll::Ready(Ok(Some(reason)));
                    }
                    return Poll::Pending;
                }
                Progress::Need(frame_bytes) => {
                    if !blocked && let ClientSendResult::Closed(reason) = self.write(shard, stream, id, cx)? {
                        return Poll::Ready(Ok(Some(reason)));
                    }
                    ready!(self.read_paced(shard, stream, id, frame_bytes, has_read, cx))?;
                    has_read = true;
                }
            }
        }
        Poll::Ready(Ok(None))
    }

    /// Reads a part of a frame of `frame_bytes`, once the pacer and the quota allow it. `has_read`: in this turn.
    #[inline(always)]
    fn read_paced(
        &mut self,
        shard: &ClientShard,
        stream: &mut ClientStream,
        id: CnxnId,
        frame_bytes: usize,
        has_read: bool,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let cnxns = shard.cnxns.borrow();
        let counts = cnxns.request_counts(id);
        let mut bytes_max = cnxns.read_bytes_max(frame_bytes - self.input.len());
        drop(cnxns);
        ready!(self.pacer.poll_resume(counts, cx));
        let is_long = frame_bytes > SHORT_READ_BYTES;
        let (quota, ticket) = if is_long {
            (&shard.long_read_quota, &mut self.long_ticket)
        } else {
            (&shard.read_quota, &mut self.ticket)
        };
        if ticket.is_some() && !is_long {
            bytes_max = bytes_max.min(quota.first_read_bytes());
        }
        if is_long || !has_read {
            ready!(quota.poll_acquire(ticket, cx));
        }
        quota.charge_bytes(ready!(self.read(shard, stream, bytes_max, cx))?);
        let visible_zxid = shard.load.visible_zxid();
        if visible_zxid > Zxid::ZERO {
            shard.cnxns.borrow_mut().require_zxid(id, visible_zxid);
        }
        Poll::Ready(Ok(()))
    }

    /// Sends output until there is none or the socket is blocked.
    fn write(
        &mut self,
        shard: &ClientShard,
        stream: &mut ClientStream,
        id: CnxnId,
        cx: &mut Context<'_>,
    ) -> io::Result<ClientSendResult> {
        loop {
            if self.sent == self.output.len() {
                self.output.clear();
                if self.output.capacity() > OUTPUT_PAUSE_BYTES {
                    // Free the memory of a large reply.
                    self.output = Vec::new();
                }
                self.sent = 0;
                let close = shard.cnxns.borrow_mut().take_output(id, &mut self.output);
                if shard.cnxns.borrow().has_runnable_reads() {
                    shard.deferred_work.notify();
                }
                if self.output.is_empty() {
                    return Ok(close.map_or(ClientSendResult::All, ClientSendResult::Closed));
                }
            }
            match stream.poll_write(cx, &self.output[self.sent..])? {
                Poll::Ready(written) => {
                    self.sent += written;
                    if self.sent < self.output.len() {
                        shard.cnxns.borrow_mut().progressed(id);
                    }
                }
                Poll::Pending => {
                    shard.cnxns.borrow_mut().count_output(id);
                    return Ok(ClientSendResult::Blocked);
                }
            }
        }
    }

    /// Reads once, and returns the number of bytes. An error also ends the stream.
    fn read(
        &mut self,
        shard: &ClientShard,
        stream: &mut ClientStream,
        bytes_max: usize,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        self.leave_inbox();
        let mut inbox = shard.inbox.borrow_mut();
        let room = inbox.room();
        let wanted = room.len().min(bytes_max.max(stream.read_bytes_min()));
        match stream.poll_read(cx, &mut room[..wanted]) {
            Poll::Pending => {
                if self.input.is_empty() {
                    self.input = BytesMut::new();
                }
                Poll::Pending
            }
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Ready(Ok(0)) => {
                Poll::Ready(Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the client closed the connection")))
            }
            Poll::Ready(Ok(got)) => {
                self.pacer.has_read(got);
                if self.input.is_empty() {
                    self.input = inbox.take(got);
                    self.is_in_inbox = true;
                } else {
                    // A buffer that unanswered writes share does not double by itself, so each read would copy it.
                    if self.input.capacity() - self.input.len() < got {
                        self.input.reserve(got.max(self.input.len()));
                    }
                    self.input.extend_from_slice(&room[..got]);
                }
                Poll::Ready(Ok(got))
            }
        }
    }

    /// Copies the unhandled input out of the inbox, so that the next read can use that memory.
    fn leave_inbox(&mut self) {
        if std::mem::take(&mut self.is_in_inbox) {
            self.input = BytesMut::from(&self.input[..]);
        }
    }
}

/// The result of sending output.
enum ClientSendResult {
    All,
    Blocked,
    /// All output is sent, and the connection must be closed.
    Closed(CloseReason),
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net;
    use std::os::fd::OwnedFd;
    use std::path::Path;

    use ringkeeper_core::cnxn::Settings;
    use ringkeeper_core::log::Log;
    use ringkeeper_core::log::format::SegmentLink;
    use ringkeeper_core::node::ordering::{Engine, OrderingState};
    use ringkeeper_core::proto::client::ConnectRequest;
    use ringkeeper_core::proto::frame;
    use ringkeeper_core::request::pipeline::Pipeline;
    use ringkeeper_core::request::prepare::Rules;
    use ringkeeper_core::session::Sessions;
    use ringkeeper_core::tree::DataTree;
    use ringkeeper_core::types::{Epoch, SessionId};

    use self::distributor::Recipient;
    use super::*;
    use crate::config::Config;

    /// The client shard of an idle server, which accepts connections itself.
    fn shard() -> (Rc<ClientShard>, Distributor) {
        let load = Arc::<ShardLoad>::default();
        let distributor = Distributor::new(vec![Recipient::new(None, true, Arc::clone(&load))]);
        (shard_with(load, None), distributor)
    }

    /// A client shard with this way to the ordering shard, or with an ordering shard of its own.
    fn shard_with(load: Arc<ShardLoad>, outbox: Option<Rc<Outbox<Vec<OrderingRequest>>>>) -> Rc<ClientShard> {
        let config = Config::parse(b"dataDir=/nowhere\nclientPort=2181\n", Path::new("zoo.cfg")).unwrap().config;
        let clock = Clock::start();
        let sessions = Sessions::new(2000, 0, SessionId(1));
        let data_tree = DataTree::new();
        let cnxns = Cnxns::new(Settings::default(), data_tree.tree().clone());
        let pipeline = Pipeline::new(data_tree, sessions, Rules::default(), config.containers, true, clock.now());
        let ordering = OrderingState::new(Engine::Standalone(Box::new(pipeline)), Log::new(SegmentLink::default(), 1));
        let uplink = outbox.map_or_else(|| Uplink::Local(Rc::new(RequestQueue::new(ordering, clock))), Uplink::Remote);
        let monitor = Arc::new(Monitor::new(&config, 1, Arc::default()));
        Rc::new(ClientShard::new(cnxns, uplink, load, BudgetWakers::new(1), clock, &monitor, 0))
    }

    /// Each message costs both cores some time, and may have to wake the other one.
    #[test]
    fn one_message_has_the_requests_of_all_connections_of_a_turn() {
        let messages = runtime::run(async {
            let (sender, receiver) = runtime::channel(4);
            let receiver = runtime::spawn(receiver.connect());
            let outbox = Rc::new(Outbox::new(sender.connect().await));
            let mut receiver = receiver.await.expect("it runs to its end");
            let shard = shard_with(Arc::default(), Some(outbox));
            shard.cnxns.borrow_mut().serve("standalone", DataTree::new().tree().clone(), Epoch::default());
            runtime::spawn(Rc::clone(&shard).send_requests());
            let connect = || {
                let mut hello = Vec::new();
                let start = frame::begin(&mut hello);
                ConnectRequest::new_session(10_000).encode(&mut hello);
                frame::end(&mut hello, start);
                let now = shard.clock.now();
                let id = shard.cnxns.borrow_mut().accept(now, "127.0.0.1:1".parse().expect("an address"));
                shard.cnxns.borrow_mut().received(now, id, &mut BytesMut::from(&hello[..]));
                shard.dispatch_output(Some(id));
            };
            let mut lengths = Vec::new();
            for connections in [3, REQUESTS_PER_MESSAGE + 1] {
                for _ in 0..connections {
                    connect();
                }
                lengths.push(receiver.recv().await.map(|requests| requests.len()));
            }
            lengths.push(receiver.recv().await.map(|requests| requests.len()));
            lengths
        });
        assert_eq!(messages, [Some(3), Some(REQUESTS_PER_MESSAGE), Some(1)], "many leave at once");
    }

    #[test]
    fn a_client_that_connects_while_the_port_moves_is_served_or_refused() {
        for runtime in runtime::available() {
            runtime::choose(runtime);
            let socket = net::TcpListener::bind("127.0.0.1:0").unwrap();
            let addr = socket.local_addr().unwrap();
            let reply = runtime::run(async move {
                let (shard, distributor) = shard();
                shard.begin_accepting(Some(OwnedFd::from(socket).into()), None, distributor);
                // The kernel now accepts the next connection by itself.
                shard.rounds.pass().await;
                let mut client = net::TcpStream::connect(addr).unwrap();
                shard.handle_message(&ToClients::Listen(PortKind::Plain, Arc::default()));
                let request = move || {
                    client.set_read_timeout(Some(ringkeeper_testkit::WAIT_TIMEOUT))?;
                    client.write_all(b"srvr")?;
                    client.read_to_string(&mut String::new())
                };
                runtime::blocking(request).await
            });
            let is_ignored = reply.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
            assert!(!is_ignored, "{runtime:?}: the connection is open and gets no answer");
        }
    }
}
