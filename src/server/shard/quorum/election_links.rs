//! Drives [`Elections`]: the sockets of election ports, and the timer.
//!
//! [`ElectionDriver::start`] runs it on the current executor. It never waits for another server, so a slow, silent or
//! invalid connection delays no other.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::{Future, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::BytesMut;
use futures_lite::{AsyncRead, AsyncWrite, AsyncWriteExt as _, future};
use ringkeeper_core::node::elections::{self, Action, Elections, Event, FrameDecoder, Report, Settings};
use ringkeeper_core::node::moving_port::MovingPort;
use ringkeeper_core::planted::{self, Bug};
use ringkeeper_core::proto::election::Hello;
use ringkeeper_core::types::ServerId;
use ringkeeper_core::zab::links::{self, ElectionLinkId};
use ringkeeper_core::zab::quorum::HostPort;
use ringkeeper_security::tls::channel::BUFFER_MIN;

use crate::config::EnsembleConfig;
use crate::runtime::{self, ListeningSocket, TcpStream};
use crate::shard::clock::Clock;
use crate::shard::listener::{self, Port};
use crate::shard::mesh::{Notify, Queue};
use crate::shard::moving_port::{self, PortOwner};
use crate::shard::quorum::admission::Admission;
use crate::shard::quorum::dial::{Unreachable, dial, is_closed_early};
use crate::shard::quorum::resolver::Resolver;
use crate::shard::quorum::server_login::QuorumAuth;
use crate::shard::secured::Stream;

/// Frames of one connection that are handled before other connections get their turn.
const FRAMES_PER_TURN_MAX: usize = 16;
/// Attempts to bind one address before the next one has its turn, if the number of attempts has no limit.
const BIND_TRIES_PER_ADDRESS: u32 = 3;
/// The shortest limit that Linux allows.
const RETRANSMIT_MS_MAX: i32 = 1000;

/// The election port cannot be opened.
#[derive(Debug)]
pub struct BindError {
    pub address: HostPort,
    /// The number of attempts.
    pub tries: u32,
    pub source: io::Error,
}

impl BindError {
    /// Exit code for this error, the same as Apache's.
    pub const EXIT_CODE: u8 = 14;
}

impl fmt::Display for BindError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let BindError { address, tries, source } = self;
        write!(f, "cannot listen on the election port {address}: {source}")?;
        if *tries > 1 {
            write!(f, " (tried {tries} times)")?;
        }
        Ok(())
    }
}

impl std::error::Error for BindError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.source)
    }
}

/// Opens the election port, on all addresses of this server or on every interface. Blocks for up to some seconds.
///
/// Errors: no address can be bound after the configured number of attempts, because it is in use or its name does not
/// resolve.
pub fn bind(ensemble: &EnsembleConfig) -> Result<Sockets, BindError> {
    let mut sockets = Sockets::new();
    loop {
        let mut failure = None;
        for address in elections::addresses(ensemble.me(), ensemble.listen_on_all_ips) {
            let tries = ensemble.port_bind_tries.unwrap_or(BIND_TRIES_PER_ADDRESS);
            match bind_with_retries(address, ensemble.my_id, tries) {
                Ok((address, socket)) => drop(sockets.insert(address, socket)),
                Err(error) => {
                    tracing::error!("{error}");
                    failure = Some(error);
                }
            }
        }
        // Some addresses are enough: one of several networks may be down.
        match failure {
            Some(error) if sockets.is_empty() && ensemble.port_bind_tries.is_some() => return Err(error),
            Some(_) if sockets.is_empty() => {}
            _ => return Ok(sockets),
        }
    }
}

/// The sockets of the election port, by their addresses.
pub type Sockets = BTreeMap<HostPort, ListeningSocket>;

/// The initial state of an election port.
pub struct ElectionPort {
    pub sockets: Sockets,
    /// `None` if servers do not log in to each other.
    pub login: Option<QuorumAuth>,
}

fn bind_with_retries(
    address: HostPort,
    id: ServerId,
    tries_max: u32,
) -> Result<(HostPort, ListeningSocket), BindError> {
    let mut tries = 0;
    loop {
        tries += 1;
        match listener::open_at(&address, None) {
            Ok((socket, addr)) => {
                tracing::info!("{id} is accepting connections now, my election bind port: {addr}");
                return Ok((address, socket));
            }
            Err(source) if tries >= tries_max => return Err(BindError { address, tries, source }),
            Err(source) => tracing::warn!("Exception while listening to address {address}: {source}"),
        }
        runtime::block_for(moving_port::RETRY);
    }
}

/// The elections on one executor.
pub struct ElectionDriver {
    elections: RefCell<Elections>,
    wires: RefCell<BTreeMap<ElectionLinkId, Rc<Wire>>>,
    admission: Admission,
    /// Read buffer, shared by all connections.
    inbox: Rc<RefCell<Vec<u8>>>,
    next_link: Cell<u64>,
    connect_timeout: Duration,
    my_id: ServerId,
    port: RefCell<MovingPort>,
    /// The open ports, by their addresses.
    accepting: RefCell<BTreeMap<HostPort, Rc<Port>>>,
    reports: Rc<Queue<Report>>,
    names: Rc<Resolver>,
    clock: Clock,
    /// Notified when the time of the next timer may have changed.
    rearm: Notify,
}

/// Output for a socket, and whether to close it afterwards.
#[derive(Default)]
struct Wire {
    output: RefCell<Vec<u8>>,
    closing: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

impl Wire {
    fn wake(&self) {
        if let Some(waker) = &*self.waker.borrow() {
            waker.wake_by_ref();
        }
    }

    /// Waits until it must be closed.
    async fn closed(&self) {
        poll_fn(|cx| {
            *self.waker.borrow_mut() = Some(cx.waker().clone());
            if self.closing.get() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// Waits for this server's hello on an outgoing connection, and removes it from the output. Empty if the connection
    /// closes first.
    async fn hello(&self) -> Vec<u8> {
        poll_fn(|cx| {
            *self.waker.borrow_mut() = Some(cx.waker().clone());
            let mut output = self.output.borrow_mut();
            match Hello::decode(&output) {
                Ok(Some((_, len))) => Poll::Ready(output.drain(..len).collect()),
                _ if self.closing.get() => Poll::Ready(Vec::new()),
                _ => Poll::Pending,
            }
        })
        .await
    }
}

impl ElectionDriver {
    /// Starts elections on this executor. They accept from the sockets of the port (see [`bind`]), take `events`,
    /// and answer in `reports`. The first event must be [`ringkeeper_core::zab::election::Event::Look`]. Names are
    /// resolved on the executor's helper threads, at most one for each peer.
    pub fn start(
        ensemble: &EnsembleConfig,
        reconfig_enabled: bool,
        ElectionPort { sockets, login }: ElectionPort,
        events: Rc<Queue<Event>>,
        reports: Rc<Queue<Report>>,
        names: Rc<Resolver>,
        clock: Clock,
    ) -> Rc<ElectionDriver> {
        let settings = Settings {
            my_id: ensemble.my_id,
            timing: ensemble.election,
            reconfig: reconfig_enabled,
            multi_address: ensemble.multi_address,
            hello_timeout_ms: ensemble.hello_timeout.as_millis() as u64,
            listen_on_all_ips: ensemble.listen_on_all_ips,
            leader_timeout_ms: ensemble.leader_timeout.map(|timeout| timeout.as_millis() as u64),
            hang_timeout_ms: ensemble.hang_timeout.as_millis() as u64,
        };
        let driver = Rc::new(ElectionDriver {
            elections: RefCell::new(Elections::new(settings, &ensemble.view)),
            wires: RefCell::default(),
            admission: Admission::new(ensemble, login, Rc::clone(&names), ensemble.hello_timeout),
            inbox: Rc::new(RefCell::new(vec![0; BUFFER_MIN])),
            next_link: Cell::new(0),
            connect_timeout: ensemble.connect_timeout,
            my_id: ensemble.my_id,
            port: RefCell::new(MovingPort::new(sockets.keys().cloned().collect(), ensemble.port_bind_tries)),
            accepting: RefCell::default(),
            reports,
            names,
            clock,
            rearm: Notify::default(),
        });
        let wanted = elections::addresses(ensemble.me(), ensemble.listen_on_all_ips);
        runtime::spawn(Rc::clone(&driver).run(sockets, wanted, events));
        driver
    }

    async fn run(self: Rc<Self>, sockets: Sockets, wanted: BTreeSet<HostPort>, events: Rc<Queue<Event>>) {
        // Before its first role, this server has no vote, and answers no other server.
        loop {
            let event = events.next().await;
            let has_role = !matches!(event, Event::Progress | Event::StartGuard(_) | Event::Guard(_));
            self.handle(event);
            if has_role {
                break;
            }
        }
        for (address, socket) in sockets {
            self.accept_at(address, socket);
        }
        // One of several networks may be down.
        moving_port::follow(&self, wanted);
        runtime::spawn(Rc::clone(&self).run_timer());
        while !self.has_left() {
            self.handle(events.next().await);
        }
        moving_port::follow(&self, BTreeSet::new());
        for wire in self.wires.take().into_values() {
            wire.closing.set(true);
            wire.wake();
        }
    }

    /// Lets a test look at the state of the elections.
    pub fn inspect<T>(&self, f: impl FnOnce(&Elections) -> T) -> T {
        f(&self.elections.borrow())
    }

    /// A server whose connection has ended without the elections knowing it. There should never be one.
    pub fn lost_peer(&self) -> Option<ServerId> {
        let elections = self.elections.borrow();
        if elections.has_left() {
            return None;
        }
        let wires = self.wires.borrow();
        elections.links().owners().find(|(link, _)| !wires.contains_key(link)).map(|(_, peer)| peer)
    }

    fn has_left(&self) -> bool {
        self.elections.borrow().has_left()
    }

    fn accept_at(self: &Rc<Self>, address: HostPort, socket: ListeningSocket) {
        let port = Rc::<Port>::default();
        self.accepting.borrow_mut().insert(address, Rc::clone(&port));
        runtime::spawn(Rc::clone(self).accept(port, socket));
    }

    async fn accept(self: Rc<Self>, port: Rc<Port>, socket: ListeningSocket) {
        let listener = port.adopt(socket);
        loop {
            match listener.accept().await {
                _ if port.is_closed() => return,
                Ok(stream) => {
                    if let Ok(peer) = stream.peer_addr() {
                        tracing::info!("Received connection request from {peer}");
                    }
                    let (link, wire) = self.new_link();
                    let driver = Rc::clone(&self);
                    keep_alive(&stream);
                    // The hello may have arrived already, and is read at once.
                    self.handle(Event::Port(links::Event::Accepted { link }));
                    self.serve(link, wire, None, async move {
                        let peer = stream.peer_addr();
                        driver.admission.accept(stream).await.inspect_err(|error| refuse(peer, error))
                    });
                }
                Err(error) => {
                    tracing::warn!("Error accepting a connection to the election port: {error}");
                    runtime::sleep(listener::ACCEPT_RETRY).await;
                }
            }
        }
    }

    /// Passes timer events to the elections.
    async fn run_timer(self: Rc<Self>) {
        while !self.has_left() {
            let now = self.clock.now();
            let at = self.elections.borrow().wake_at();
            let rearmed = self.rearm.notified();
            match at {
                Some(at) if at <= now => self.handle(Event::Timer),
                Some(at) => {
                    let wait = Duration::from_millis(at.since_ms(now));
                    future::or(rearmed, runtime::sleep(wait)).await;
                }
                None => rearmed.await,
            }
        }
    }

    /// Handles an event, and executes the resulting actions.
    fn handle(self: &Rc<Self>, event: Event) {
        let mut actions = Vec::new();
        self.elections.borrow_mut().handle(self.clock.now(), event, &mut actions);
        for action in actions {
            match action {
                Action::Dial(peer, addresses) => drop(runtime::spawn(Rc::clone(self).dial(peer, addresses))),
                Action::Write(link, bytes) => {
                    if let Some(wire) = self.wires.borrow().get(&link) {
                        wire.output.borrow_mut().extend_from_slice(&bytes);
                        wire.wake();
                    }
                }
                Action::Close(link) => {
                    if let Some(wire) = self.wires.borrow_mut().remove(&link) {
                        wire.closing.set(true);
                        wire.wake();
                    }
                }
                Action::Listen(addresses) => moving_port::follow(self, addresses),
                Action::Report(report) => self.reports.push(report),
            }
        }
        self.rearm.notify();
    }

    /// A number for a new connection. Its output waits in the wire until it is served.
    fn new_link(&self) -> (ElectionLinkId, Rc<Wire>) {
        self.next_link.set(self.next_link.get() + 1);
        let link = ElectionLinkId(self.next_link.get());
        let wire = Rc::default();
        self.wires.borrow_mut().insert(link, Rc::clone(&wire));
        (link, wire)
    }

    async fn dial(self: Rc<Self>, peer: ServerId, addresses: Vec<HostPort>) {
        let event = match dial(&self.names, addresses.clone(), self.connect_timeout).await {
            Ok(stream) => {
                keep_alive(&stream);
                match self.admission.connect(stream, &addresses).await {
                    Ok(stream) => {
                        let (link, wire) = self.new_link();
                        let dialled = Event::Port(links::Event::Dialled { peer, link });
                        if planted::is(Bug::EndBeforeBeginning) {
                            self.serve(link, wire, Some(addresses), async { Ok(stream) });
                            return self.handle(dialled);
                        }
                        // First, because the connection may have ended already.
                        self.handle(dialled);
                        return self.serve(link, wire, Some(addresses), async { Ok(stream) });
                    }
                    Err(error) => links::Event::DialFailed {
                        peer,
                        refused: is_closed_early(&error),
                        why: format!("by TLS: {error}"),
                    },
                }
            }
            Err(Unreachable { refused, why }) => links::Event::DialFailed { peer, refused, why },
        };
        self.handle(Event::Port(event));
    }

    /// Serves a connection in its own task, once it is open. `dialled` contains the addresses of the other server if
    /// this one has connected.
    fn serve(
        self: &Rc<Self>,
        link: ElectionLinkId,
        wire: Rc<Wire>,
        dialled: Option<Vec<HostPort>>,
        opening: impl Future<Output = io::Result<Stream>> + 'static,
    ) {
        if self.has_left() {
            return;
        }
        let driver = Rc::clone(self);
        runtime::spawn(async move {
            let closed = async {
                wire.closed().await;
                Err(io::Error::other("closed"))
            };
            let end = match future::or(opening, closed).await {
                Ok(stream) => ElectionBuffers::run(&driver, link, &wire, stream, dialled).await,
                Err(error) => Err(error),
            };
            driver.wires.borrow_mut().remove(&link);
            if let Err(error) = end {
                let why = error.to_string();
                driver.handle(Event::Port(links::Event::Closed { link, why }));
            }
        });
    }
}

impl PortOwner for ElectionDriver {
    fn port(&self) -> &RefCell<MovingPort> {
        &self.port
    }

    fn listen(self: &Rc<Self>, address: HostPort, bound: SocketAddr, socket: ListeningSocket) {
        tracing::info!("{} is accepting connections now, my election bind port: {bound}", self.my_id);
        self.accept_at(address, socket);
    }

    fn close(&self, address: &HostPort) {
        let Some(port) = self.accepting.borrow_mut().remove(address) else { return };
        if planted::is(Bug::ClosedAfterLookUp) {
            let host = address.host.clone();
            let look_up = runtime::blocking(move || runtime::addresses_of(host.as_str(), 0));
            return drop(runtime::spawn(async move { look_up.await.map(|_| port.close()) }));
        }
        port.close();
    }

    fn failed(&self, address: &HostPort, why: &io::Error, tries: u32, is_last: bool) {
        let error = format!("cannot listen on the election port {address}: {why}");
        if is_last {
            tracing::error!("{error}, after {tries} attempts. Other servers cannot use this address");
        } else if tries == 1 {
            tracing::warn!("{error}. Trying again every second");
        }
    }
}

/// Buffers between a socket and the state machines.
#[derive(Default)]
struct ElectionBuffers {
    input: FrameDecoder,
    /// Shared by all connections.
    inbox: Rc<RefCell<Vec<u8>>>,
    output: Vec<u8>,
    sent: usize,
}

impl ElectionBuffers {
    /// Runs a connection from the hello to its end.
    async fn run(
        driver: &Rc<ElectionDriver>,
        link: ElectionLinkId,
        wire: &Wire,
        mut stream: Stream,
        dialled: Option<Vec<HostPort>>,
    ) -> io::Result<()> {
        let input = FrameDecoder::new(dialled.is_none());
        let inbox = Rc::clone(&driver.inbox);
        let mut buffers = ElectionBuffers { input, inbox, ..ElectionBuffers::default() };
        let begun = match dialled {
            None => buffers.accept_hello(driver, link, wire, &mut stream).await,
            Some(addresses) => buffers.send_hello(driver, wire, &mut stream, &addresses).await,
        };
        let end = match begun {
            Ok(()) => poll_fn(|cx| buffers.turn(driver, link, wire, &mut stream, cx)).await,
            Err(error) => Err(error),
        };
        drop(stream.tcp().shutdown(std::net::Shutdown::Write).await);
        end
    }

    /// Sends the hello, and logs in if configured. Other output waits.
    async fn send_hello(
        &mut self,
        driver: &ElectionDriver,
        wire: &Wire,
        stream: &mut Stream,
        addresses: &[HostPort],
    ) -> io::Result<()> {
        if !driver.admission.logs_in() {
            return Ok(());
        }
        let hello = wire.hello().await;
        if hello.is_empty() {
            return Ok(());
        }
        stream.write_all(&hello).await?;
        driver.admission.log_in(stream, &mut self.input.bytes, addresses).await
    }

    /// Reads the hello of a connecting server, and authenticates it if configured.
    async fn accept_hello(
        &mut self,
        driver: &Rc<ElectionDriver>,
        link: ElectionLinkId,
        wire: &Wire,
        stream: &mut Stream,
    ) -> io::Result<()> {
        let admission = &driver.admission;
        if !admission.accepts_logins() {
            return Ok(());
        }
        let peer = stream.tcp().peer_addr();
        let read_hello = async {
            let hello = self.receive_hello(link, stream).await?;
            if admission.is_strict() {
                admission.accept_login(stream, &mut self.input.bytes).await.inspect_err(|error| refuse(peer, error))?;
            }
            Ok::<_, io::Error>(Some(hello))
        };
        let closed = async {
            wire.closed().await;
            Ok(None)
        };
        let Some(hello) = future::or(closed, read_hello).await? else { return Ok(()) };
        driver.handle(Event::Port(hello));
        if !admission.is_strict() {
            // A server that does not log in may wait for our first message, which is only sent once that is clear.
            admission.accept_login(stream, &mut self.input.bytes).await?;
        }
        Ok(())
    }

    async fn receive_hello(&mut self, link: ElectionLinkId, stream: &mut Stream) -> io::Result<links::Event> {
        loop {
            if let Some(hello) = self.input.next_event(link).map_err(malformed)? {
                return Ok(hello);
            }
            poll_fn(|cx| match self.read(stream, cx) {
                Ok(polled) => polled.map(Ok),
                Err(error) => Poll::Ready(Err(error)),
            })
            .await?;
        }
    }

    /// Writes, reads and handles messages until the socket is blocked. Ready without an error if this side has closed
    /// the connection.
    fn turn(
        &mut self,
        driver: &Rc<ElectionDriver>,
        link: ElectionLinkId,
        wire: &Wire,
        stream: &mut Stream,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        *wire.waker.borrow_mut() = Some(cx.waker().clone());
        loop {
            let written = self.write(wire, stream, cx)?;
            if wire.closing.get() {
                // Remaining output is dropped if the socket does not take it at once.
                return Poll::Ready(Ok(()));
            }
            if let ElectionSendResult::All = written {
                driver.handle(Event::Port(links::Event::Written { link }));
                continue;
            }
            for _ in 0..FRAMES_PER_TURN_MAX {
                match self.input.next_event(link).map_err(malformed)? {
                    Some(event) => driver.handle(Event::Port(event)),
                    None if self.read(stream, cx)?.is_pending() => {
                        // The last messages may have produced output.
                        if wire.closing.get() || !wire.output.borrow().is_empty() {
                            cx.waker().wake_by_ref();
                        }
                        return Poll::Pending;
                    }
                    None => {}
                }
            }
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
    }

    fn write(&mut self, wire: &Wire, stream: &mut Stream, cx: &mut Context<'_>) -> io::Result<ElectionSendResult> {
        if self.output.is_empty() {
            std::mem::swap(&mut self.output, &mut wire.output.borrow_mut());
        }
        if self.output.is_empty() {
            return Ok(ElectionSendResult::Nothing);
        }
        loop {
            match Pin::new(&mut *stream).poll_write(cx, &self.output[self.sent..])? {
                Poll::Ready(written) => self.sent += written,
                Poll::Pending => return Ok(ElectionSendResult::Blocked),
            }
            if self.sent < self.output.len() {
                continue;
            }
            self.output.clear();
            self.sent = 0;
            if wire.output.borrow().is_empty() {
                return Ok(ElectionSendResult::All);
            }
            std::mem::swap(&mut self.output, &mut wire.output.borrow_mut());
        }
    }

    /// Reads once. The end of the stream is an error.
    fn read(&mut self, stream: &mut Stream, cx: &mut Context<'_>) -> io::Result<Poll<()>> {
        let mut inbox = self.inbox.borrow_mut();
        let polled = Pin::new(&mut *stream).poll_read(cx, &mut inbox);
        let input = &mut self.input.bytes;
        match polled {
            Poll::Pending => {
                if input.is_empty() {
                    // An idle connection keeps no buffer.
                    *input = BytesMut::new();
                }
                Ok(Poll::Pending)
            }
            Poll::Ready(Err(error)) => Err(error),
            Poll::Ready(Ok(0)) => {
                Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the other end closed the connection"))
            }
            Poll::Ready(Ok(got)) => {
                input.extend_from_slice(&inbox[..got]);
                Ok(Poll::Ready(()))
            }
        }
    }
}

fn malformed(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

fn keep_alive(stream: &TcpStream) {
    stream.limit_backoff(RETRANSMIT_MS_MAX);
    if let Err(error) = listener::keep_alive(stream) {
        tracing::warn!("Cannot set options of a connection between servers: {error}");
    }
}

/// Logs a refused connection.
fn refuse(peer: io::Result<SocketAddr>, error: &io::Error) {
    let peer = peer.map_or_else(|error| error.to_string(), |addr| addr.to_string());
    tracing::warn!("Refused the connection of {peer} to the election port: {error}");
}

/// The result of sending output.
enum ElectionSendResult {
    /// There was no output.
    Nothing,
    All,
    Blocked,
}
