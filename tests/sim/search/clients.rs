//! Clients, as bytes on their connections. Each write is a sequential create whose name identifies it, so every time
//! that it is applied leaves a znode.
//!
//! Like kazoo, a client restarts its xids on each connection. The requests of a connection that it has left still
//! arrive.

use std::collections::VecDeque;

use bytes::BytesMut;
use ringkeeper_core::cnxn::{CloseReason, Cnxns, Progress};
use ringkeeper_core::jute::{Reader, Write as _};
use ringkeeper_core::proto::client::{ConnectRequest, ConnectResponse, ReplyHeader, XID_PING};
use ringkeeper_core::proto::frame::{self, Next};
use ringkeeper_core::proto::op::OpCode;
use ringkeeper_core::types::{CnxnId, Instant, ServerId, SessionId, Zxid};
use ringkeeper_testkit::{Request, create_sequential};

use crate::properties::{Violation, ensure};

/// After this time, a server may answer a handshake before its fence is committed.
const SLOW_HANDSHAKE_MS: u64 = 200;

/// An index of [`Clients::connections`].
pub type ConnectionId = usize;

#[derive(Default, Hash)]
pub struct Clients {
    /// For each client: its session and password, once it has them.
    sessions: [Option<(SessionId, Vec<u8>)>; 2],
    /// The sessions whose expiry is committed.
    expired: Vec<SessionId>,
    /// In the order in which they were opened.
    pub connections: Vec<Connection>,
    /// In the order in which they were sent.
    pub writes: Vec<ClientWrite>,
}

#[derive(Hash)]
pub struct Connection {
    pub client: usize,
    pub server: ServerId,
    cnxn: CnxnId,
    pub is_open: bool,
    /// Whether the server has taken its session, although the client gave no reason.
    pub is_displaced: bool,
    opened_ms: u64,
    /// Set once the handshake is answered.
    pub session: Option<SessionId>,
    /// The last transaction that the server showed at that time, or with the first reply after a slow handshake.
    pub fenced_at: Option<Zxid>,
    /// Frames. `None` is the end of the connection.
    in_flight: VecDeque<Option<Vec<u8>>>,
    /// Bytes that have arrived, and that the server has not read.
    unread: BytesMut,
    last_xid: i32,
    /// The xids that wait for a reply, each with its index in [`Clients::writes`]. A reconfiguration has none.
    unanswered: VecDeque<(i32, Option<usize>)>,
}

#[derive(Hash)]
pub struct ClientWrite {
    pub connection: ConnectionId,
    /// The name of its znode, without the sequence number.
    pub prefix: String,
    /// The zxid and the path in the reply.
    pub acknowledged: Option<(Zxid, String)>,
}

impl Clients {
    /// The newest connection of a client.
    pub fn current(&self, client: usize) -> Option<&Connection> {
        self.connections.iter().rfind(|connection| connection.client == client)
    }

    /// Opens a connection, and sends the handshake.
    pub fn connect(&mut self, now: Instant, client: usize, server: ServerId, cnxn: CnxnId, timeouts_ms: [i32; 2]) {
        let mut request = ConnectRequest::new_session(timeouts_ms[usize::from(self.current(client).is_some())]);
        if let Some((session, password)) = self.sessions[client].clone() {
            (request.session, request.password) = (session, password);
        }
        let mut handshake = Vec::new();
        request.encode(&mut handshake);
        self.connections.push(Connection {
            client,
            server,
            cnxn,
            is_open: true,
            is_displaced: false,
            opened_ms: now.0,
            session: None,
            fenced_at: None,
            in_flight: VecDeque::from([Some(handshake)]),
            unread: BytesMut::new(),
            last_xid: 0,
            unanswered: VecDeque::new(),
        });
    }

    /// Closes a client's connection, behind its requests.
    pub fn hang_up(&mut self, client: usize) {
        if let Some(connection) = self.connections.iter_mut().rfind(|it| it.client == client).filter(|it| it.is_open) {
            connection.in_flight.push_back(None);
        }
    }

    /// Sends a ping on each established connection.
    pub fn ping(&mut self) {
        let ping = Request::new(OpCode::Ping as i32, |_| {}).encoded(XID_PING);
        let established = self.connections.iter_mut().filter(|it| it.is_open && it.session.is_some());
        established.for_each(|connection| connection.in_flight.push_back(Some(ping.clone())));
    }

    /// The expiry of a session is committed.
    pub fn expire(&mut self, session: SessionId) -> Result<(), Violation> {
        let holder = self.connections.iter().position(|it| it.is_open && it.session == Some(session));
        ensure!(holder.is_none(), "Lease", "session {session} has expired, and connection {holder:?} is open");
        self.expired.push(session);
        Ok(())
    }

    pub fn write(&mut self, client: usize) {
        let prefix = format!("w{}-", self.writes.len());
        let connection = self.send(client, &create_sequential(&format!("/{prefix}")), Some(self.writes.len()));
        self.writes.push(ClientWrite { connection, prefix, acknowledged: None });
    }

    pub fn reconfigure(&mut self, client: usize, members: &str) {
        let request = Request::new(OpCode::Reconfig as i32, |body| {
            // No joining and no leaving servers, and any version.
            body.put_buffer(None);
            body.put_buffer(None);
            body.put_string(members);
            body.put_long(-1);
        });
        self.send(client, &request, None);
    }

    fn send(&mut self, client: usize, request: &Request, write: Option<usize>) -> ConnectionId {
        let id = self.connections.iter().rposition(|it| it.client == client).expect("the client has connected");
        let connection = &mut self.connections[id];
        connection.last_xid += 1;
        connection.in_flight.push_back(Some(request.encoded(connection.last_xid)));
        connection.unanswered.push_back((connection.last_xid, write));
        id
    }

    /// The connections with a request to deliver.
    pub fn busy(&self) -> impl Iterator<Item = ConnectionId> {
        (0..self.connections.len()).filter(|id| !self.connections[*id].in_flight.is_empty())
    }

    /// The next request of a connection arrives at its server, or its end. Returns the request.
    pub fn deliver(&mut self, id: ConnectionId, cnxns: &mut Cnxns) -> Option<Vec<u8>> {
        let connection = &mut self.connections[id];
        let payload = connection.in_flight.pop_front().expect("the connection is busy");
        if let Some(payload) = &payload {
            connection.unread.extend_from_slice(&(payload.len() as i32).to_be_bytes());
            connection.unread.extend_from_slice(payload);
        } else {
            cnxns.disconnected(connection.cnxn);
            connection.close();
        }
        payload
    }

    /// Whether an open connection waits for its server.
    pub fn wait(&self) -> bool {
        self.connections.iter().any(|it| it.is_open && it.lacks_reply())
    }

    /// Closes the connections to a server that has crashed.
    pub fn lose(&mut self, server: ServerId) {
        self.connections.iter_mut().filter(|connection| connection.server == server).for_each(Connection::close);
    }

    /// Lets a server read its connections, and takes its replies. Returns the writes that are acknowledged now.
    pub fn exchange(&mut self, now: Instant, server: ServerId, cnxns: &mut Cnxns) -> Result<Vec<usize>, Violation> {
        let mut acknowledged = Vec::new();
        cnxns.take_ready().for_each(drop);
        for id in 0..self.connections.len() {
            let connection = &mut self.connections[id];
            if connection.server != server || !connection.is_open {
                continue;
            }
            let (cnxn, mut output) = (connection.cnxn, Vec::new());
            while !connection.unread.is_empty() && cnxns.received(now, cnxn, &mut connection.unread) == Progress::Again
            {
            }
            let closed = cnxns.take_output(cnxn, &mut output);
            let mut rest = &output[..];
            while let Next::Frame(reply) = frame::peek(rest, output.len()) {
                rest = &rest[4 + reply.len()..];
                let connection = &mut self.connections[id];
                let is_handshake = connection.session.is_none();
                if !is_handshake && reply.starts_with(&XID_PING.to_be_bytes()) {
                    continue;
                }
                if !is_handshake || now.0 < connection.opened_ms + SLOW_HANDSHAKE_MS {
                    connection.fenced_at.get_or_insert(cnxns.tree().zxid());
                }
                match is_handshake {
                    true => self.on_handshake_reply(id, reply)?,
                    false => acknowledged.extend(self.on_reply(id, reply)?),
                }
            }
            if let Some(reason) = closed {
                self.connections[id].is_displaced |= reason == CloseReason::SessionMoved && !self.may_have_moved(id);
                cnxns.disconnected(cnxn);
                self.connections[id].close();
            }
        }
        Ok(acknowledged)
    }

    /// A server takes the session from one of its connections, which may stay open.
    pub fn note_move(&mut self, server: ServerId, cnxn: CnxnId) {
        if let Some(id) = self.connections.iter().position(|it| it.is_open && (it.server, it.cnxn) == (server, cnxn)) {
            self.connections[id].is_displaced |= !self.may_have_moved(id);
        }
    }

    /// Whether the session has a later connection, or a request without a reply, which may look like a move.
    fn may_have_moved(&self, id: ConnectionId) -> bool {
        let mut of_session =
            self.connections.iter().enumerate().filter(|(_, it)| it.client == self.connections[id].client);
        of_session.any(|(other, connection)| other > id || connection.lacks_reply())
    }

    fn on_handshake_reply(&mut self, id: ConnectionId, reply: &[u8]) -> Result<(), Violation> {
        let ConnectResponse { session, password, .. } = ConnectResponse::decode(reply).expect("a handshake reply");
        if session == SessionId::NONE {
            let before = self.sessions[self.connections[id].client].take();
            let has_expired = before.is_some_and(|(session, _)| self.expired.contains(&session));
            ensure!(has_expired, "SessionLife", "connection {id} is told that its session has expired");
            return Ok(());
        }
        self.connections[id].session = Some(session);
        self.sessions[self.connections[id].client] = Some((session, password.to_vec()));
        Ok(())
    }

    fn on_reply(&mut self, id: ConnectionId, reply: &[u8]) -> Result<Option<usize>, Violation> {
        let mut reader = Reader::new(reply);
        let ReplyHeader { xid, zxid, err } = ReplyHeader::decode(&mut reader).expect("a reply");
        let request = self.connections[id].unanswered.pop_front();
        ensure!(request.is_some_and(|it| it.0 == xid), "OwnResult", "connection {id} gets a reply with xid {xid}");
        // A reconfiguration may be refused.
        let Some((_, Some(index))) = request else { return Ok(None) };
        let write = &mut self.writes[index];
        ensure!(err == 0, "OwnResult", "the valid write {index} gets the error {err}");
        let path = reader.required_string().expect("a path").into_owned();
        ensure!(path[1..].starts_with(&write.prefix), "OwnResult", "write {index} gets the result {path}");
        write.acknowledged = Some((zxid, path));
        Ok(Some(index))
    }
}

impl Connection {
    fn lacks_reply(&self) -> bool {
        self.session.is_none() || !self.unanswered.is_empty()
    }

    fn close(&mut self) {
        self.is_open = false;
        self.in_flight.clear();
    }
}
