//! Clients, as bytes on their connections. Each write is a sequential create whose name identifies it, so every time
//! that it is applied leaves a znode.
//!
//! Like kazoo, a client restarts its xids on each connection. The requests of a connection that it has left still
//! arrive.

use std::collections::VecDeque;

use bytes::BytesMut;
use ringkeeper_core::cnxn::{CloseReason, Cnxns, Progress};
use ringkeeper_core::jute::{Reader, Write as _};
use ringkeeper_core::proto::client::{ConnectRequest, ConnectResponse, ReplyHeader};
use ringkeeper_core::proto::frame::{self, Next};
use ringkeeper_core::proto::op::OpCode;
use ringkeeper_core::types::{CnxnId, Instant, ServerId, SessionId, Zxid};
use ringkeeper_testkit::{Request, create_sequential};

use crate::properties::{Violation, ensure};

/// Longer than any run, so clients need no pings.
const SESSION_TIMEOUT_MS: i32 = 40_000;

/// An index of [`Clients::connections`].
pub type ConnectionId = usize;

#[derive(Default, Hash)]
pub struct Clients {
    /// For each client: its session and password, once it has them.
    sessions: [Option<(SessionId, Vec<u8>)>; 2],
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
    /// The last transaction that the server showed when it answered the handshake.
    pub established_at: Option<Zxid>,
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
    pub fn connect(&mut self, client: usize, server: ServerId, cnxn: CnxnId) {
        let mut request = ConnectRequest::new_session(SESSION_TIMEOUT_MS);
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
            established_at: None,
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
                match self.connections[id].established_at {
                    None => self.on_handshake_reply(id, reply, cnxns.tree().zxid())?,
                    Some(_) => acknowledged.extend(self.on_reply(id, reply)?),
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

    fn on_handshake_reply(&mut self, id: ConnectionId, reply: &[u8], shown: Zxid) -> Result<(), Violation> {
        let ConnectResponse { session, password, .. } = ConnectResponse::decode(reply).expect("a handshake reply");
        ensure!(session != SessionId::NONE, "SessionLife", "connection {id} is told that its session has expired");
        self.connections[id].established_at = Some(shown);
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
        self.established_at.is_none() || !self.unanswered.is_empty()
    }

    fn close(&mut self) {
        self.is_open = false;
        self.in_flight.clear();
    }
}
