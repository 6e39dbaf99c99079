//! Opens sessions, and provides a simple blocking client for requests outside the load.

use std::fmt;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use ringkeeper_core::jute::Write;
use ringkeeper_core::proto::client::{AclList, ConnectRequest, ConnectResponse, Password};
use ringkeeper_core::proto::frame;
use ringkeeper_core::proto::op::{CreateMode, OpCode};
use ringkeeper_core::types::SessionId;
use ringkeeper_tools::address::{self, CONNECTION_LIMIT, is_closed_by_server};
use ringkeeper_tools::secured::settings::Access;
use ringkeeper_tools::secured::socket::Socket;

use crate::handshake::{Next, SessionHandshake, is_refusal};
use crate::interrupt;
use crate::options::{Target, server_name};
use crate::request::put_request;

/// Most simultaneous handshakes. The listen backlog of a Java server is 50, and TCP retries further connections only
/// after a second.
const HANDSHAKES_AT_ONCE: usize = 32;
/// Time limit for connecting by TCP.
const CONNECT_WAIT: Duration = Duration::from_secs(1);
/// Time limit for the answer to the first handshake. A starting Apache server may accept a connection and never answer.
const ANSWER_WAIT: Duration = Duration::from_millis(300);
/// The limit doubles with each dial up to this value, because the server may only be slow.
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(5);
/// Pause after a refused dial.
const REDIAL_PAUSE: Duration = Duration::from_millis(50);
/// After this long without a new session, a server that has answered before counts as lost. Before the first answer,
/// the session timeout applies.
const DIAL_LIMIT: Duration = Duration::from_secs(30);
/// The same after Ctrl-C.
const INTERRUPTED_DIAL_LIMIT: Duration = Duration::from_secs(3);
/// After this long without a new session, servers that have opened some and close all further connections count as
/// full.
const FULL_WAIT: Duration = Duration::from_secs(1);
/// Size of a read.
const READ_BYTES: usize = 512;
/// Time limit for a blocking call.
const CALL_WAIT: Duration = Duration::from_secs(30);

/// A non-blocking socket.
pub type Stream = Socket<mio::net::TcpStream>;

/// A connection after its handshake.
pub struct Session {
    /// Blocking, with TCP_NODELAY.
    stream: Socket<TcpStream>,
    /// Index of the server in the list.
    pub server: usize,
    pub id: SessionId,
    pub password: Password,
    /// The negotiated timeout.
    pub timeout_ms: u64,
}

impl Session {
    /// Makes the connection non-blocking.
    pub fn into_stream(self) -> io::Result<Stream> {
        self.stream.tcp().set_nonblocking(true)?;
        Ok(self.stream.map(mio::net::TcpStream::from_std))
    }
}

/// A server: its name, its addresses, and how to connect.
#[derive(Clone, Debug)]
pub struct Server {
    /// `host:port`.
    pub name: String,
    /// The resolved addresses. `localhost` often has two, and a server may listen on only one of them.
    addresses: Vec<SocketAddr>,
    /// The address that has answered.
    answered: OnceLock<SocketAddr>,
    access: Access,
}

#[derive(Debug)]
enum DialFailure {
    /// No server listens.
    Absent,
    /// The server does not trust this program, or the other way round.
    Refused,
    /// No server has answered for this long.
    Silent(Duration),
    /// The servers close further connections after this many sessions.
    Full(usize),
}

/// The error if no server opens a session.
#[derive(Debug)]
pub struct DialError {
    /// The names of all servers that were tried.
    servers: String,
    why: DialFailure,
    /// The error of the last dial, or after a timeout that of the dial before.
    last: io::Error,
}

impl fmt::Display for DialError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let DialError { servers, why, last } = self;
        let last = match last.kind() {
            // An expired timeout of a socket has the text of EAGAIN.
            io::ErrorKind::WouldBlock => "no answer in time".into(),
            kind if is_closed_by_server(kind) => format!(
                "the server has closed the connection. It may be waiting for a leader (see ringkeeper-cli status), \
                 {CONNECTION_LIMIT}, or this port needs TLS"
            ),
            _ => last.to_string(),
        };
        match why {
            DialFailure::Absent => write!(f, "there is no server at {servers}: {last}"),
            DialFailure::Refused => write!(f, "no session with {servers}: {last}"),
            DialFailure::Full(sessions) => write!(
                f,
                "{servers} accepted {sessions} connections, and closes further ones. Use fewer, or raise maxClientCnxns \
                 in zoo.cfg: it limits the connections from one address, by default to 60"
            ),
            DialFailure::Silent(tried_for) => {
                write!(f, "no session with {servers} within {} s: {last}", tried_for.as_secs_f64())
            }
        }
    }
}

impl std::error::Error for DialError {}

impl Server {
    /// Resolves all servers of the options.
    pub fn resolve_all(target: &Target) -> Result<Arc<[Server]>, String> {
        target.address()?.servers.iter().map(|server| Server::resolve(server, target.access.clone())).collect()
    }

    fn resolve(server: &address::Server, access: Access) -> Result<Server, String> {
        let name = server_name(server);
        let addresses = server.resolve().map_err(|error| format!("{name}: {error}"))?;
        Ok(Server { name, addresses, answered: OnceLock::new(), access })
    }

    /// The version in the answer to `srvr`, without the time of the build. `None` if the server does not tell it.
    pub fn version(&self) -> Option<String> {
        let line = self.four_letter_word("srvr")?.next()?;
        Some(line.split_once(" version: ")?.1.split(',').next()?.trim().to_owned())
    }

    /// The lines of the answer to a four-letter word.
    pub fn four_letter_word(&self, word: &str) -> Option<impl Iterator<Item = String>> {
        const ANSWER_BYTES_MAX: u64 = 1 << 20;
        let stream = self.addresses.iter().find_map(|at| TcpStream::connect_timeout(at, CONNECT_WAIT).ok())?;
        stream.set_read_timeout(Some(CONNECT_WAIT)).ok()?;
        let mut stream = self.secure(stream).ok()?;
        stream.write_all(word.as_bytes()).ok()?;
        Some(BufReader::new(stream.take(ANSWER_BYTES_MAX)).lines().map_while(Result::ok))
    }

    /// Adds TLS to a connection, if it is enabled.
    pub fn secure<S>(&self, stream: S) -> io::Result<Socket<S>> {
        Socket::new(stream, self.access.tls.as_ref(), self.host())
    }

    /// The name without the port.
    pub fn host(&self) -> &str {
        self.name.rsplit_once(':').map_or(self.name.as_str(), |(host, _)| host).trim_matches(['[', ']'])
    }

    /// Also returns the first bytes to send.
    pub fn begin_handshake(&self, request: &ConnectRequest) -> (SessionHandshake, Vec<u8>) {
        SessionHandshake::begin(request, self.host(), self.access.login.as_ref())
    }

    /// The address to dial after `failures` failed dials: the one that has answered before, or else each in turn.
    pub fn address(&self, failures: usize) -> SocketAddr {
        self.answered.get().copied().unwrap_or(self.addresses[failures % self.addresses.len()])
    }

    /// How many dials it takes to try every possible address.
    pub fn tries(&self) -> usize {
        if self.answered.get().is_some() { 1 } else { self.addresses.len() }
    }

    /// Remembers the address that has answered a handshake.
    pub fn remember_address(&self, address: SocketAddr) {
        // Another connection may have set it already.
        let _ = self.answered.set(address);
    }
}

/// Opens `count` sessions, with the servers in turn. If one does not answer, the next replaces it. Does not wait for
/// servers that refuse connections, if none has answered yet.
pub fn open_sessions(servers: &[Server], count: usize, timeout_ms: u32) -> Result<Vec<Session>, DialError> {
    let mut sessions: Vec<Option<Session>> = (0..count).map(|_| None).collect();
    let mut answer_wait = ANSWER_WAIT;
    let mut failed_rounds = 0;
    let mut previous_error = None;
    let mut progress = Instant::now();
    let addresses = servers.iter().map(|server| server.addresses.len()).max().unwrap_or(1);
    let mut is_any_listening = servers.iter().any(|server| server.answered.get().is_some());
    let session_timeout = Duration::from_millis(timeout_ms.into());
    let mut limit = if is_any_listening || session_timeout.is_zero() { DIAL_LIMIT } else { session_timeout };
    loop {
        let missing: Vec<usize> = (0..count).filter(|&i| sessions[i].is_none()).take(HANDSHAKES_AT_ONCE).collect();
        if missing.is_empty() {
            return Ok(sessions.into_iter().flatten().collect());
        }
        let dialled = send_handshakes(servers, &missing, failed_rounds, timeout_ms);
        let deadline = (Instant::now() + answer_wait).min(progress + limit);
        let mut failed = None;
        let mut closed = false;
        let mut late = false;
        for (i, server, begun) in dialled {
            match begun.and_then(|(stream, handshake)| receive_handshake(stream, handshake, server, deadline)) {
                Ok(session) => {
                    if let Ok(address) = session.stream.tcp().peer_addr() {
                        servers[server].remember_address(address);
                    }
                    sessions[i] = Some(session);
                    progress = Instant::now();
                    is_any_listening = true;
                    limit = DIAL_LIMIT;
                }
                Err(last) => {
                    is_any_listening |= !is_unreachable(last.kind());
                    closed |= is_closed_by_server(last.kind());
                    late |= !is_closed_by_server(last.kind()) && !is_unreachable(last.kind());
                    failed = Some(last);
                }
            }
        }
        let Some(last) = failed else { continue };
        failed_rounds += 1;
        // Something else listens there, and will not change.
        let opened = sessions.iter().flatten().count();
        let is_other = last.kind() == io::ErrorKind::InvalidData && opened == 0;
        if interrupt::is_requested() {
            limit = limit.min(INTERRUPTED_DIAL_LIMIT);
        }
        let why = if last.kind() == io::ErrorKind::PermissionDenied || is_other {
            DialFailure::Refused
        } else if !is_any_listening && failed_rounds >= servers.len() * addresses {
            DialFailure::Absent
        } else if opened > 0 && closed && !late && progress.elapsed() >= FULL_WAIT {
            DialFailure::Full(opened)
        } else {
            DialFailure::Silent(limit)
        };
        if !matches!(why, DialFailure::Silent(_)) || progress.elapsed() >= limit {
            // The limit may have left the last dial no time, so its timeout says nothing about the server.
            let is_timeout = last.kind() == io::ErrorKind::WouldBlock;
            let last = if is_timeout { previous_error.unwrap_or(last) } else { last };
            let names: Vec<&str> = servers.iter().map(|server| server.name.as_str()).collect();
            return Err(DialError { servers: names.join(", "), why, last });
        }
        previous_error = Some(last);
        thread::sleep(REDIAL_PAUSE);
        answer_wait = (answer_wait * 2).min(ANSWER_WAIT_MAX);
    }
}

type BegunHandshake = (Socket<TcpStream>, SessionHandshake);

/// Begins a handshake for each of the `missing` sessions. Returns them with the indexes of session and server. All
/// requests precede the first reply, because the server makes the sessions durable together.
fn send_handshakes(
    servers: &[Server],
    missing: &[usize],
    failed_rounds: usize,
    timeout_ms: u32,
) -> Vec<(usize, usize, io::Result<BegunHandshake>)> {
    let mut dialled = Vec::new();
    for &i in missing {
        let server = (i + failed_rounds) % servers.len();
        let address = servers[server].address(failed_rounds / servers.len());
        dialled.push((i, server, send_handshake(&servers[server], address, timeout_ms)));
    }
    dialled
}

/// Whether such an error means that no server listens.
fn is_unreachable(kind: io::ErrorKind) -> bool {
    use io::ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable};
    matches!(kind, ConnectionRefused | HostUnreachable | NetworkUnreachable)
}

fn send_handshake(server: &Server, address: SocketAddr, timeout_ms: u32) -> io::Result<BegunHandshake> {
    let stream = TcpStream::connect_timeout(&address, CONNECT_WAIT)?;
    stream.set_nodelay(true)?;
    let mut stream = server.secure(stream)?;
    let (handshake, bytes) = server.begin_handshake(&ConnectRequest::new_session(timeout_ms as i32));
    stream.write_all(&bytes)?;
    Ok((stream, handshake))
}

fn receive_handshake(
    mut stream: Socket<TcpStream>,
    mut handshake: SessionHandshake,
    server: usize,
    deadline: Instant,
) -> io::Result<Session> {
    let mut bytes = [0; READ_BYTES];
    let response = loop {
        // A read timeout of 0 would mean none.
        let wait = deadline.saturating_duration_since(Instant::now()).max(Duration::from_millis(1));
        stream.tcp().set_read_timeout(Some(wait))?;
        let next = match stream.read(&mut bytes) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(len) => handshake.take(&bytes[..len])?,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(error),
        };
        match next {
            Next::Receive => {}
            Next::Send(bytes) => stream.write_all(&bytes)?,
            Next::Over(response) => break response,
        }
    };
    if is_refusal(&response) {
        return Err(invalid("the server refused a new session".to_owned()));
    }
    stream.tcp().set_read_timeout(Some(CALL_WAIT))?;
    stream.tcp().set_write_timeout(Some(CALL_WAIT))?;
    let ConnectResponse { timeout_ms, session: id, password, .. } = response;
    Ok(Session { stream, server, id, password, timeout_ms: timeout_ms as u64 })
}

fn receive_frame(stream: &mut Socket<TcpStream>) -> io::Result<Vec<u8>> {
    let mut len = [0; 4];
    stream.read_exact(&mut len)?;
    let len = i32::from_be_bytes(len);
    if !(0..=frame::JUTE_MAXBUFFER_DEFAULT as i32).contains(&len) {
        return Err(invalid(format!("a frame of {len} bytes")));
    }
    let mut payload = vec![0; len as usize];
    stream.read_exact(&mut payload)?;
    Ok(payload)
}

fn invalid(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// A session for single requests, which create and remove the top of the subtree.
pub struct Control {
    session: Session,
    xid: i32,
}

impl Control {
    /// Opens a session with the first server that answers.
    pub fn open(servers: &[Server], timeout_ms: u32) -> Result<Control, DialError> {
        let mut sessions = open_sessions(servers, 1, timeout_ms)?;
        let session = sessions.pop().expect("one session was asked for");
        Ok(Control { session, xid: 0 })
    }

    /// Creates a persistent znode without data. Returns the error code of the reply.
    pub fn create(&mut self, path: &str) -> io::Result<i32> {
        self.call(OpCode::Create, |out| {
            out.put_string(path);
            out.put_buffer(Some(&[]));
            AclList::OPEN.encode(out);
            out.put_int(CreateMode::Persistent as i32);
        })
    }

    /// Deletes any version of a znode. Returns the error code of the reply.
    pub fn delete(&mut self, path: &str) -> io::Result<i32> {
        self.call(OpCode::Delete, |out| {
            out.put_string(path);
            out.put_int(-1);
        })
    }

    pub fn close(mut self) -> io::Result<()> {
        self.call(OpCode::CloseSession, |_| {}).map(drop)
    }

    fn call(&mut self, op: OpCode, body: impl FnOnce(&mut Vec<u8>)) -> io::Result<i32> {
        self.xid += 1;
        let mut request = Vec::new();
        put_request(&mut request, self.xid, op, body);
        self.session.stream.write_all(&request)?;
        let reply = receive_frame(&mut self.session.stream)?;
        let header =
            ringkeeper_core::proto::client::ReplyHeader::decode(&mut ringkeeper_core::jute::Reader::new(&reply))
                .map_err(|error| invalid(error.to_string()))?;
        if header.xid != self.xid {
            return Err(invalid(format!("a reply with xid {} to request {}", header.xid, self.xid)));
        }
        Ok(header.err)
    }
}

#[cfg(test)]
mod tests {
    use ringkeeper_core::types::Zxid;

    use super::*;
    use crate::clock::now_ns;
    use crate::fake_server::{Misbehaviour, start};
    use crate::link::{Dialled, Link};

    #[test]
    fn every_address_of_a_name_is_tried() {
        /// Only ends a test that would hang.
        const TIMEOUT_MS: u32 = 120_000;
        // Nothing listens on this port any more.
        let closed = std::net::TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr());
        let addresses = vec![closed.expect("a free port"), start(Misbehaviour::Fair, 10)];
        let server = || Server {
            name: "two".to_owned(),
            addresses: addresses.clone(),
            answered: OnceLock::new(),
            access: Access::default(),
        };
        let servers = [server()];
        assert_eq!(open_sessions(&servers, 2, TIMEOUT_MS).expect("the second address answers").len(), 2);
        assert_eq!(servers[0].address(0), addresses[1], "it is used at once from now on");

        let mut link = Link::without_session(Arc::new([server()]), 0, TIMEOUT_MS.into());
        link.dial_again(now_ns());
        let mut stream = None;
        let begin = Instant::now();
        while begin.elapsed() < Duration::from_millis(TIMEOUT_MS.into()) && !link.is_up() {
            if let Some(dialled) = link.dial_if_due(now_ns()) {
                stream = Some(dialled.expect("a socket"));
            }
            match stream.as_mut().map(|stream| link.on_ready(stream, Zxid::ZERO)) {
                Some(Err(_)) => link.lose(now_ns()),
                None | Some(Ok(Dialled::NotYet | Dialled::Resumed | Dialled::Expired)) => {}
            }
            thread::sleep(Duration::from_millis(1));
        }
        assert!(link.is_up());
    }
}
