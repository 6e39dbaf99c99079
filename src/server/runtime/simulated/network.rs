//! The simulated network. The two directions of a connection are streams, like in TCP.
//!
//! Data that meets a network partition waits until it heals, because TCP retransmits it. A host that loses power sends
//! nothing: the other side notices only when its next bytes reach the restarted host, which does not know the
//! connection, or by keep-alive probes.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Shutdown, SocketAddr};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_lite::{AsyncRead, AsyncWrite, future};

use super::{Process, State, running, with};

/// Unread bytes in one direction of a connection. With more, the sender waits.
const UNREAD_BYTES_MAX: usize = 256 << 10;
/// Requests for connections that a port keeps until the process accepts them. Further ones are ignored, and sent again.
const BACKLOG_MAX: usize = 128;
/// How often a kernel repeats a request for a connection. The pauses grow from one second.
const RETRANSMITS_MAX: u32 = 6;
/// How long a lookup waits for a name server that does not answer.
const LOOK_UP_MAX: Duration = Duration::from_secs(30);

/// A machine. The first one is `h1` with the address 10.0.0.1.
pub type Host = usize;

type Id = u64;

/// The faults of the network.
#[derive(Default)]
pub struct Faults {
    /// Packets from the first host to the second are lost.
    pub cuts: BTreeSet<(Host, Host)>,
    /// Hosts without power.
    pub down: BTreeSet<Host>,
    /// Pairs of hosts with slow packets.
    pub slow: Vec<(Host, Host)>,
    /// Ports that another program uses.
    pub taken: BTreeSet<(Host, u16)>,
    /// Ports behind a firewall, which drops all requests for connections.
    pub filtered: BTreeSet<(Host, u16)>,
    /// Hosts behind a proxy. It accepts each connection, and closes those that the host refuses.
    pub proxied: BTreeSet<Host>,
    /// Hosts whose name server does not answer.
    pub without_names: BTreeSet<Host>,
}

impl Faults {
    pub fn is_blocked(&self, from: Host, to: Host) -> bool {
        self.cuts.contains(&(from, to)) || self.down.contains(&from) || self.down.contains(&to)
    }

    pub fn is_slow(&self, one: Host, other: Host) -> bool {
        self.slow.contains(&(one, other)) || self.slow.contains(&(other, one))
    }
}

/// Lets a test see what hosts send, and change it.
pub trait Wiretap {
    /// A host requests a connection.
    fn dials(&mut self, from: Host, to: SocketAddr);
    /// A process has written to a connection.
    fn writes(&mut self, written: TappedWrite<'_>);
}

pub struct TappedWrite<'a> {
    pub from: Host,
    pub to: Host,
    /// The port to which the connection was opened.
    pub port: u16,
    /// Whether the writer has opened the connection.
    pub has_dialled: bool,
    /// Whether it has written nothing before.
    pub is_first: bool,
    pub bytes: &'a mut Vec<u8>,
}

pub(super) struct Network {
    delay_us: u64,
    pub faults: Rc<RefCell<Faults>>,
    pub tap: Option<Rc<RefCell<dyn Wiretap>>>,
    next: Id,
    listeners: BTreeMap<Id, ListenerState>,
    connections: BTreeMap<Id, Connection>,
}

struct ListenerState {
    address: SocketAddr,
    process: Process,
    /// The sockets that share the port.
    handles: usize,
    is_shut: bool,
    backlog: VecDeque<Id>,
    waiting: Option<Waker>,
}

/// The first end has opened the connection.
struct Connection {
    port: u16,
    ends: [End; 2],
}

struct End {
    host: Host,
    /// `None` if the end is closed.
    owner: Option<Process>,
    is_connected: bool,
    /// Bytes that the process can read.
    input: Vec<u8>,
    /// Whether the other side has closed its direction.
    has_ended: bool,
    failure: Option<io::ErrorKind>,
    reader: Option<Waker>,
    writer: Option<Waker>,
    /// Data that this end has sent and the other one has not got yet, with the time of its arrival.
    sent: VecDeque<(u64, Piece)>,
    last_us: u64,
    /// Whether an arrival is scheduled.
    is_due: bool,
    /// Bytes from this end that the other process has not read.
    unread: usize,
    has_written: bool,
    is_shut: bool,
    /// The kernel ends the connection if it gets no answer for this time.
    gone_after: Option<Duration>,
}

impl End {
    fn new(host: Host, owner: Option<Process>) -> End {
        End {
            host,
            owner,
            is_connected: false,
            input: Vec::new(),
            has_ended: false,
            failure: None,
            reader: None,
            writer: None,
            sent: VecDeque::new(),
            last_us: 0,
            is_due: false,
            unread: 0,
            has_written: false,
            is_shut: false,
            gone_after: None,
        }
    }

    fn wake(&mut self) {
        wake(&mut self.reader);
        wake(&mut self.writer);
    }

    fn fail(&mut self, failure: io::ErrorKind) {
        self.failure.get_or_insert(failure);
        self.wake();
    }
}

/// Wakes the task that waits, if there is one.
fn wake(waiting: &mut Option<Waker>) {
    if let Some(waker) = waiting.take() {
        waker.wake();
    }
}

enum Piece {
    /// The other host has accepted the connection.
    Connected,
    Refused,
    Bytes(Vec<u8>),
    End,
    /// The other host does not know the connection, or has closed it with unread data.
    Reset,
}

pub(super) enum NetworkEvent {
    /// A request for a connection arrives. The kernel has sent it so many times before.
    Request(Id, SocketAddr, u32),
    /// A piece from this side may have arrived at the other end.
    Arrival(Id, usize),
    /// A kernel has probed the connection without an answer.
    Probed(Id),
}

pub(super) fn addresses_of(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = host.parse() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let has_no_names =
        |state: &mut State| state.network.faults.borrow().without_names.contains(&state.host_of(running()));
    if super::is_running() && with(has_no_names) == Some(true) {
        super::block_for(LOOK_UP_MAX);
        return Err(io::ErrorKind::TimedOut.into());
    }
    let number = host.strip_prefix('h').and_then(|number| number.parse::<u8>().ok()).filter(|number| *number > 0);
    let number = number.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "no simulated host has this name"))?;
    Ok(vec![SocketAddr::new(ip_of(usize::from(number) - 1), port)])
}

fn ip_of(host: Host) -> IpAddr {
    Ipv4Addr::new(10, 0, 0, host as u8 + 1).into()
}

/// The host with this address.
pub fn host_at(address: SocketAddr) -> Option<Host> {
    match address.ip() {
        IpAddr::V4(ip) if ip.octets()[..3] == [10, 0, 0] => usize::from(ip.octets()[3]).checked_sub(1),
        _ => None,
    }
}

fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    one.port() == other.port() && (one.ip() == other.ip() || one.ip().is_unspecified() || other.ip().is_unspecified())
}

impl Network {
    pub fn new(delay_us: u64) -> Network {
        Network {
            delay_us,
            faults: Rc::default(),
            tap: None,
            next: 0,
            listeners: BTreeMap::new(),
            connections: BTreeMap::new(),
        }
    }

    pub fn listening(&self, process: Process) -> Vec<SocketAddr> {
        let own = self.listeners.values().filter(|listener| listener.process == process && !listener.is_shut);
        let mut addresses: Vec<SocketAddr> = own.map(|listener| listener.address).collect();
        addresses.sort();
        addresses
    }

    fn end(&mut self, id: Id, side: usize) -> Option<&mut End> {
        Some(&mut self.connections.get_mut(&id)?.ends[side])
    }
}

impl State {
    fn packet_us(&mut self, from: Host, to: Host) -> u64 {
        let usual = self.network.delay_us;
        let mut delay = usual / 2 + self.random.below(usual + 1);
        if self.random.chance(2) {
            delay += self.random.below(10 * usual + 1);
        }
        if self.network.faults.borrow().is_slow(from, to) {
            delay += 100_000 + self.random.below(400_000);
        }
        delay
    }

    fn schedule_network(&mut self, delay_us: u64, event: NetworkEvent) {
        self.schedule(delay_us, super::SimEvent::Network(event));
    }

    fn send(&mut self, id: Id, side: usize, piece: Piece) {
        let Some(connection) = self.network.connections.get(&id) else { return };
        let at = self.now_us + self.packet_us(connection.ends[side].host, connection.ends[1 - side].host);
        let end = self.network.end(id, side).expect("found just now");
        end.last_us = end.last_us.max(at);
        end.sent.push_back((end.last_us, piece));
        let delay_us = end.last_us - self.now_us;
        if !std::mem::replace(&mut end.is_due, true) {
            self.schedule_network(delay_us, NetworkEvent::Arrival(id, side));
        }
    }

    pub(super) fn handle_network_event(&mut self, event: NetworkEvent) {
        match event {
            NetworkEvent::Request(id, address, repeats) => self.request_arrives(id, address, repeats),
            NetworkEvent::Arrival(id, side) => self.arrive(id, side),
            NetworkEvent::Probed(id) => self.give_up(id),
        }
    }

    fn request_arrives(&mut self, id: Id, address: SocketAddr, repeats: u32) {
        let Some(caller) = self.network.end(id, 0) else { return };
        let from = caller.host;
        if caller.owner.is_none() {
            self.network.connections.remove(&id);
            return;
        }
        let to = host_at(address);
        let is_lost = to.is_none_or(|to| {
            let faults = self.network.faults.borrow();
            faults.is_blocked(from, to)
                || faults.is_blocked(to, from)
                || faults.filtered.contains(&(to, address.port()))
        });
        let mut listeners = self.network.listeners.values_mut();
        let listener = listeners.find(|listener| {
            let host = self.processes.get(&listener.process).map(|process| process.host);
            !listener.is_shut && host == to && overlap(listener.address, address)
        });
        if is_lost || listener.as_ref().is_some_and(|listener| listener.backlog.len() >= BACKLOG_MAX) {
            if repeats < RETRANSMITS_MAX {
                self.schedule_network(1_000_000 << repeats, NetworkEvent::Request(id, address, repeats + 1));
            }
            return;
        }
        let reply = match listener {
            None if to.is_some_and(|to| self.network.faults.borrow().proxied.contains(&to)) => {
                self.send(id, 1, Piece::Connected);
                Piece::End
            }
            None => Piece::Refused,
            Some(listener) => {
                listener.backlog.push_back(id);
                wake(&mut listener.waiting);
                let callee = &mut self.network.connections.get_mut(&id).expect("found above").ends[1];
                callee.owner = Some(listener.process);
                callee.is_connected = true;
                Piece::Connected
            }
        };
        self.send(id, 1, reply);
    }

    /// Delivers the next piece from this side, if nothing blocks it.
    fn arrive(&mut self, id: Id, side: usize) {
        let now_us = self.now_us;
        let Some(Connection { ends, .. }) = self.network.connections.get_mut(&id) else { return };
        ends[side].is_due = false;
        if self.network.faults.borrow().is_blocked(ends[side].host, ends[1 - side].host) {
            return;
        }
        let Some((_, piece)) = ends[side].sent.pop_front() else { return };
        if let Some((at, _)) = ends[side].sent.front() {
            let delay_us = at.saturating_sub(now_us);
            ends[side].is_due = true;
            self.schedule_network(delay_us, NetworkEvent::Arrival(id, side));
        }
        let to = self.network.end(id, 1 - side).expect("found above");
        let is_known = to.owner.is_some();
        match piece {
            Piece::Connected => to.is_connected = true,
            Piece::Refused => to.failure = Some(io::ErrorKind::ConnectionRefused),
            Piece::Bytes(bytes) if is_known => to.input.extend(bytes),
            Piece::Bytes(_) => self.send(id, 1 - side, Piece::Reset),
            Piece::End => to.has_ended = true,
            Piece::Reset => to.failure = Some(io::ErrorKind::ConnectionReset),
        }
        self.network.end(id, 1 - side).expect("found above").wake();
        self.forget_ended(id);
    }

    fn forget_ended(&mut self, id: Id) {
        let has_ended = |end: &End| end.owner.is_none() && end.sent.is_empty();
        if self.network.connections.get(&id).is_some_and(|connection| connection.ends.iter().all(has_ended)) {
            self.network.connections.remove(&id);
        }
    }

    /// Closes one end. Earlier bytes still arrive.
    fn close(&mut self, id: Id, side: usize) {
        let Some(end) = self.network.end(id, side).filter(|end| end.owner.is_some()) else { return };
        end.owner = None;
        let piece = if !end.input.is_empty() {
            Piece::Reset
        } else if !std::mem::replace(&mut end.is_shut, true) {
            Piece::End
        } else {
            return self.forget_ended(id);
        };
        self.send(id, side, piece);
    }

    fn stop_listening(&mut self, id: Id) {
        let backlog = self.network.listeners.remove(&id).map(|listener| listener.backlog);
        for connection in backlog.into_iter().flatten() {
            self.close(connection, 1);
        }
    }

    /// Closes everything that a process has opened.
    pub(super) fn end_sockets(&mut self, process: Process, closes_connections: bool) {
        let listeners = self.network.listeners.iter().filter(|(_, listener)| listener.process == process);
        for id in listeners.map(|(id, _)| *id).collect::<Vec<Id>>() {
            self.network.listeners.remove(&id);
        }
        let connections = self.network.connections.iter();
        let own = connections.flat_map(|(id, Connection { ends, .. })| {
            (0..2).filter(|side| ends[*side].owner == Some(process)).map(|side| (*id, side))
        });
        for (id, side) in own.collect::<Vec<_>>() {
            if closes_connections {
                self.close(id, side);
                continue;
            }
            // Bytes on their way may be lost from some piece on.
            let end = self.network.end(id, side).expect("found just now");
            end.owner = None;
            let kept = self.random.below(end.sent.len() as u64 + 1);
            end.sent.truncate(kept as usize);
        }
    }

    /// Continues what a cut has held up, and lets kernels probe connections that do not answer.
    pub(super) fn faults_changed(&mut self) {
        let faults = Rc::clone(&self.network.faults);
        let faults = faults.borrow();
        let mut scheduled = Vec::new();
        for (id, Connection { ends, .. }) in &mut self.network.connections {
            let [one, other] = [0, 1].map(|side| ends[side].host);
            let is_silent = faults.is_blocked(one, other) || faults.is_blocked(other, one);
            let is_half = ends[0].owner.is_some() != ends[1].owner.is_some() && ends[1].is_connected;
            if (is_silent || is_half)
                && let Some(gone_after) = ends.iter().find_map(|end| end.gone_after)
            {
                scheduled.push((gone_after.as_micros() as u64, NetworkEvent::Probed(*id)));
            }
            for (side, end) in ends.iter_mut().enumerate() {
                if !end.sent.is_empty() && !std::mem::replace(&mut end.is_due, true) {
                    scheduled.push((self.random.below(1_000_000), NetworkEvent::Arrival(*id, side)));
                }
            }
        }
        for (delay_us, event) in scheduled {
            self.schedule_network(delay_us, event);
        }
    }

    fn give_up(&mut self, id: Id) {
        let Some(Connection { ends, .. }) = self.network.connections.get_mut(&id) else { return };
        let [one, other] = [0, 1].map(|side| ends[side].host);
        let faults = self.network.faults.borrow();
        if faults.is_blocked(one, other) || faults.is_blocked(other, one) {
            for end in ends.iter_mut().filter(|end| end.gone_after.is_some()) {
                end.fail(io::ErrorKind::TimedOut);
            }
        } else if let Some(gone) = ends.iter().position(|end| end.owner.is_none()) {
            // The restarted host does not know the connection.
            ends[1 - gone].fail(io::ErrorKind::ConnectionReset);
        }
    }
}

/// A listening socket.
#[derive(Debug)]
pub struct ListeningSocket(Id);

impl ListeningSocket {
    pub fn open(address: SocketAddr) -> io::Result<ListeningSocket> {
        let opened = with(|state| {
            let process = running();
            let host = state.host_of(running());
            if !address.ip().is_unspecified() && host_at(address) != Some(host) {
                return Err(io::ErrorKind::AddrNotAvailable);
            }
            let is_own = |listener: &&ListenerState| {
                state.processes.get(&listener.process).is_some_and(|process| process.host == host)
            };
            let mut others = state.network.listeners.values().filter(is_own).filter(|other| !other.is_shut);
            if others.any(|other| overlap(other.address, address))
                || state.network.faults.borrow().taken.contains(&(host, address.port()))
            {
                return Err(io::ErrorKind::AddrInUse);
            }
            state.network.next += 1;
            let listener =
                ListenerState { address, process, handles: 1, is_shut: false, backlog: VecDeque::new(), waiting: None };
            state.network.listeners.insert(state.network.next, listener);
            Ok(ListeningSocket(state.network.next))
        });
        Ok(opened.expect("it has not ended")?)
    }

    pub fn address(&self) -> io::Result<SocketAddr> {
        let address = with(|state| state.network.listeners.get(&self.0).map(|listener| listener.address));
        address.flatten().ok_or_else(|| io::ErrorKind::NotConnected.into())
    }

    /// Refuses connections from now on.
    pub fn shut(&self) {
        with(|state| {
            if let Some(listener) = state.network.listeners.get_mut(&self.0) {
                listener.is_shut = true;
                wake(&mut listener.waiting);
            }
        });
    }
}

impl Clone for ListeningSocket {
    fn clone(&self) -> ListeningSocket {
        with(|state| state.network.listeners.get_mut(&self.0).map(|listener| listener.handles += 1));
        ListeningSocket(self.0)
    }
}

impl Drop for ListeningSocket {
    fn drop(&mut self) {
        with(|state| {
            let Some(listener) = state.network.listeners.get_mut(&self.0) else { return };
            listener.handles -= 1;
            if listener.handles == 0 {
                state.stop_listening(self.0);
            }
        });
    }
}

pub struct TcpListener(pub ListeningSocket);

impl TcpListener {
    pub async fn accept(&self) -> io::Result<TcpStream> {
        let mut has_waited = false;
        let accepted = poll_fn(|cx| {
            // As on io_uring, a waiting call gets its connection even if the port closes before the task runs.
            let has_waited = std::mem::replace(&mut has_waited, true);
            let is_usable =
                |listener: &&mut ListenerState| !listener.is_shut || has_waited && !listener.backlog.is_empty();
            let polled = with(|state| {
                let Some(listener) = state.network.listeners.get_mut(&self.0.0).filter(is_usable) else {
                    return Poll::Ready(Err(io::ErrorKind::InvalidInput));
                };
                match listener.backlog.pop_front() {
                    Some(id) => Poll::Ready(Ok(TcpStream { id, side: 1 })),
                    None => {
                        listener.waiting = Some(cx.waker().clone());
                        Poll::Pending
                    }
                }
            });
            polled.unwrap_or(Poll::Pending)
        });
        Ok(accepted.await?)
    }
}

/// One end of a connection.
pub struct TcpStream {
    id: Id,
    side: usize,
}

impl TcpStream {
    pub async fn connect_timeout(address: SocketAddr, timeout: Duration) -> io::Result<TcpStream> {
        let stream = with(|state| {
            let process = running();
            let from = state.host_of(running());
            let to = host_at(address).unwrap_or(from);
            if let Some(tap) = &state.network.tap {
                tap.borrow_mut().dials(from, address);
            }
            state.network.next += 1;
            let id = state.network.next;
            let ends = [End::new(from, Some(process)), End::new(to, None)];
            state.network.connections.insert(id, Connection { port: address.port(), ends });
            let delay_us = state.packet_us(from, to);
            state.schedule_network(delay_us, NetworkEvent::Request(id, address, 0));
            TcpStream { id, side: 0 }
        });
        let stream = stream.expect("it has not ended");
        let connected = poll_fn(|cx| {
            stream.poll(|end| match end.failure {
                Some(failure) => Poll::Ready(Err(failure.into())),
                None if end.is_connected => Poll::Ready(Ok(())),
                None => {
                    end.reader = Some(cx.waker().clone());
                    Poll::Pending
                }
            })
        });
        let late = async {
            super::sleep(timeout).await;
            Err(io::ErrorKind::TimedOut.into())
        };
        future::or(connected, late).await?;
        Ok(stream)
    }

    pub fn closer(&self) -> Closer {
        Closer(self.id, self.side)
    }

    fn poll<T>(&self, f: impl FnOnce(&mut End) -> Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        let polled = with(|state| match state.network.end(self.id, self.side) {
            Some(end) => f(end),
            None => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        });
        polled.unwrap_or(Poll::Pending)
    }

    /// The address of the other end. Its port is 0 if that end has opened the connection.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        let host = with(|state| state.network.end(self.id, 1 - self.side).map(|end| end.host)).flatten();
        Ok(SocketAddr::new(ip_of(host.ok_or(io::ErrorKind::NotConnected)?), 0))
    }

    /// The kernel ends the connection if the other host does not answer for this time.
    pub fn keep_alive(&self, gone_after: Duration) {
        with(|state| state.network.end(self.id, self.side).map(|end| end.gone_after = Some(gone_after)));
    }

    fn poll_input(&self, cx: &mut Context<'_>, buffer: &mut [u8], takes: bool) -> Poll<io::Result<usize>> {
        let polled = with(|state| {
            // TCP does not keep the boundaries of writes.
            let is_split = state.random.chance(10);
            let split_at = state.random.next_u64() as usize;
            let Some(end) = state.network.end(self.id, self.side) else {
                return Poll::Ready(Err(io::ErrorKind::NotConnected.into()));
            };
            let mut got = end.input.len().min(buffer.len());
            if got == 0 {
                return match end.failure {
                    Some(failure) => Poll::Ready(Err(failure.into())),
                    None if end.has_ended || buffer.is_empty() => Poll::Ready(Ok(0)),
                    None => {
                        end.reader = Some(cx.waker().clone());
                        Poll::Pending
                    }
                };
            }
            if is_split {
                got = 1 + split_at % got;
            }
            buffer[..got].copy_from_slice(&end.input[..got]);
            if takes {
                end.input.drain(..got);
                let other = state.network.end(self.id, 1 - self.side).expect("both ends are there");
                other.unread -= got;
                wake(&mut other.writer);
            }
            Poll::Ready(Ok(got))
        });
        polled.unwrap_or(Poll::Pending)
    }

    /// Waits for data, and reads it without removing it.
    pub async fn peek(&self, buffer: &mut [u8]) -> io::Result<usize> {
        poll_fn(|cx| self.poll_input(cx, buffer, false)).await
    }

    pub fn shutdown(&self, how: Shutdown) {
        shut(self.id, self.side, how);
    }
}

fn shut(id: Id, side: usize, how: Shutdown) {
    with(|state| {
        let Some(end) = state.network.end(id, side) else { return };
        if how != Shutdown::Write {
            end.has_ended = true;
            end.wake();
        }
        if how != Shutdown::Read && !std::mem::replace(&mut end.is_shut, true) {
            state.send(id, side, Piece::End);
        }
    });
}

/// Closes a connection that another task serves.
pub struct Closer(Id, usize);

impl Closer {
    pub fn close(&self) {
        shut(self.0, self.1, Shutdown::Both);
    }
}

impl Drop for TcpStream {
    fn drop(&mut self) {
        with(|state| state.close(self.id, self.side));
    }
}

impl AsyncRead for TcpStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        self.poll_input(cx, buffer, true)
    }
}

impl AsyncWrite for TcpStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let polled = with(|state| {
            let Some(Connection { ends, port }) = state.network.connections.get_mut(&self.id) else {
                return Poll::Ready(Err(io::ErrorKind::NotConnected.into()));
            };
            let to = ends[1 - self.side].host;
            let port = *port;
            let end = &mut ends[self.side];
            if end.failure.is_some() || end.is_shut {
                return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
            }
            let got = bytes.len().min(UNREAD_BYTES_MAX.saturating_sub(end.unread));
            if got == 0 && !bytes.is_empty() {
                end.writer = Some(cx.waker().clone());
                return Poll::Pending;
            }
            let from = end.host;
            let is_first = !std::mem::replace(&mut end.has_written, true);
            let mut sent = bytes[..got].to_vec();
            if let Some(tap) = &state.network.tap {
                let has_dialled = self.side == 0;
                let bytes = &mut sent;
                tap.borrow_mut().writes(TappedWrite { from, to, port, has_dialled, is_first, bytes });
            }
            state.network.end(self.id, self.side).expect("found above").unread += sent.len();
            state.send(self.id, self.side, Piece::Bytes(sent));
            Poll::Ready(Ok(got))
        });
        polled.unwrap_or(Poll::Pending)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.shutdown(Shutdown::Write);
        Poll::Ready(Ok(()))
    }
}
