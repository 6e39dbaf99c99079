//! Reconnects a lost session to the next server of the list, without blocking the load on other connections.

use std::io::{self, Read, Write as _};
use std::sync::Arc;

use mio::net::TcpStream;
use ringkeeper_core::proto::client::{ConnectRequest, PASSWORD_LEN, Password};
use ringkeeper_core::types::{SessionId, Zxid};

use crate::clock::{MS_NS, SECOND_NS};
use crate::dial::{Server, Session, Stream};
use crate::handshake::{Next, SessionHandshake, is_refusal};

/// Time limit of the first dial, up to the handshake's answer. A starting Apache server may accept a connection and
/// never answer.
const DIAL_NS: u64 = 300 * MS_NS;
/// The limit doubles with each dial up to this value, because the server may only be slow.
const DIAL_NS_MAX: u64 = 5 * SECOND_NS;
/// Pause after all servers of the list have failed.
const REDIAL_PAUSE_NS: u64 = 50 * MS_NS;
/// A connection without an answer for this long is given up for good.
const WITHOUT_ANSWER_NS_MAX: u64 = 30 * SECOND_NS;
/// Size of a read.
const READ_BYTES: usize = 512;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// Connected, with a session.
    Up,
    /// Waiting for the next dial at this time.
    Waiting(u64),
    /// Dialling until this time. The flag says whether the handshake was sent.
    Dialling(u64, bool),
    /// Given up for good.
    Over,
}

/// The server and the session of a connection, and the state of its reconnection.
pub struct Link {
    state: State,
    servers: Arc<[Server]>,
    /// Index of the current server, or of the last one dialled.
    server: usize,
    session: SessionId,
    password: Password,
    timeout_ms: u64,
    /// Time limit of the first dial.
    dial_ns: u64,
    /// Number of dials since the connection was lost.
    dials: u32,
    /// When the connection was lost, until the first answer after that.
    lost_ns: Option<u64>,
    /// The handshake on the new connection.
    handshake: SessionHandshake,
}

/// The result of a dial so far.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Dialled {
    NotYet,
    /// The session continues.
    Resumed,
    /// The session has expired. The next dial opens a new one.
    Expired,
}

impl Link {
    /// For an open session.
    pub fn new(servers: Arc<[Server]>, session: &Session) -> Link {
        let link = Link::without_session(servers, session.server, session.timeout_ms);
        Link { state: State::Up, session: session.id, password: session.password, ..link }
    }

    /// For a session that is not open yet.
    pub fn without_session(servers: Arc<[Server]>, server: usize, timeout_ms: u64) -> Link {
        Link {
            state: State::Over,
            servers,
            server,
            session: SessionId::NONE,
            password: [0; PASSWORD_LEN],
            timeout_ms,
            dial_ns: DIAL_NS,
            dials: 0,
            lost_ns: None,
            handshake: SessionHandshake::default(),
        }
    }

    /// Dials the server again, with the session if there is one. From now on, it waits long for each answer, because
    /// the caller keeps the server busy with handshakes.
    pub fn dial_again(&mut self, now_ns: u64) {
        self.state = State::Waiting(now_ns);
        self.dials = 0;
        self.lost_ns = None;
        self.dial_ns = DIAL_NS_MAX;
    }

    /// Drops the session, so that the next dial opens a new one.
    pub fn forget_session(&mut self) {
        self.session = SessionId::NONE;
    }

    /// The session, or [`SessionId::NONE`].
    pub fn session(&self) -> SessionId {
        self.session
    }

    /// Whether requests can be sent.
    pub fn is_up(&self) -> bool {
        matches!(self.state, State::Up)
    }

    /// Whether the connection was given up for good.
    pub fn is_over(&self) -> bool {
        self.state == State::Over
    }

    /// The name of the current or last server.
    pub fn server(&self) -> &str {
        &self.servers[self.server].name
    }

    /// The index of that server in the list.
    pub fn server_index(&self) -> usize {
        self.server
    }

    /// The negotiated session timeout.
    pub fn timeout_ms(&self) -> u64 {
        self.timeout_ms
    }

    /// Stops reconnecting.
    pub fn give_up(&mut self) {
        self.state = State::Over;
    }

    /// Whether the connection was without an answer for so long that it must be given up.
    pub fn is_timed_out(&self, now_ns: u64) -> bool {
        self.lost_ns.is_some_and(|lost_ns| now_ns.saturating_sub(lost_ns) > WITHOUT_ANSWER_NS_MAX)
    }

    /// Handles a lost connection or a failed dial. The next dial goes to the next server, and at once if there is
    /// another server or address.
    pub fn lose(&mut self, now_ns: u64) {
        self.lost_ns.get_or_insert(now_ns);
        self.dials += 1;
        self.server = (self.server + 1) % self.servers.len();
        let tries = self.servers.iter().map(Server::tries).max().unwrap_or(1);
        let is_round = self.dials.is_multiple_of((self.servers.len() * tries) as u32);
        self.state = State::Waiting(if is_round { now_ns + REDIAL_PAUSE_NS } else { now_ns });
    }

    /// Records an answer to a request. If it is the first after an outage, returns when the connection was lost.
    pub fn answered(&mut self) -> Option<u64> {
        self.dials = 0;
        self.lost_ns.take()
    }

    /// Begins a dial if it is due. The stream must be registered with the poll.
    pub fn dial_if_due(&mut self, now_ns: u64) -> Option<io::Result<Stream>> {
        let State::Waiting(until_ns) = self.state else { return None };
        if now_ns < until_ns {
            return None;
        }
        let rounds = self.dials / self.servers.len() as u32;
        let limit_ns = self.dial_ns.saturating_mul(1 << rounds.min(10)).min(DIAL_NS_MAX);
        self.state = State::Dialling(now_ns + limit_ns, false);
        let server = &self.servers[self.server];
        Some(TcpStream::connect(server.address(rounds as usize)).and_then(|stream| server.secure(stream)))
    }

    pub fn is_dial_late(&self, now_ns: u64) -> bool {
        matches!(self.state, State::Dialling(until_ns, _) if now_ns >= until_ns)
    }

    /// Continues a dial after an event of its stream. `seen` is the newest zxid that the session has seen.
    pub fn on_ready(&mut self, stream: &mut Stream, seen: Zxid) -> io::Result<Dialled> {
        let State::Dialling(until_ns, is_sent) = self.state else { return Ok(Dialled::NotYet) };
        if let Some(error) = stream.tcp().take_error()? {
            return Err(error);
        }
        if !is_sent {
            match stream.tcp().peer_addr() {
                Err(error) if error.kind() == io::ErrorKind::NotConnected => return Ok(Dialled::NotYet),
                other => other?,
            };
            stream.tcp().set_nodelay(true)?;
            let (handshake, bytes) = self.servers[self.server].begin_handshake(&self.handshake(seen));
            self.handshake = handshake;
            // A new socket accepts these few bytes at once.
            stream.write_all(&bytes)?;
            self.state = State::Dialling(until_ns, true);
        }
        let mut bytes = [0; READ_BYTES];
        let answer = loop {
            let len = match stream.read(&mut bytes) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(len) => len,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(Dialled::NotYet),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            match self.handshake.take(&bytes[..len])? {
                Next::Receive => {}
                Next::Send(bytes) => stream.write_all(&bytes)?,
                Next::Over(answer) => break answer,
            }
        };
        if is_refusal(&answer) {
            self.forget_session();
            return Ok(Dialled::Expired);
        }
        self.servers[self.server].remember_address(stream.tcp().peer_addr()?);
        self.session = answer.session;
        self.password = answer.password;
        self.timeout_ms = answer.timeout_ms as u64;
        self.state = State::Up;
        Ok(Dialled::Resumed)
    }

    fn handshake(&self, seen: Zxid) -> ConnectRequest {
        ConnectRequest {
            last_zxid_seen: seen,
            timeout_ms: self.timeout_ms as i32,
            session: self.session,
            password: if self.session == SessionId::NONE { vec![0; PASSWORD_LEN] } else { self.password.to_vec() },
            read_only: Some(false),
        }
    }
}
