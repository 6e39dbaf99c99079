//! A client for tests that sends and receives the bytes of the protocol.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write as _};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

use ringkeeper_core::jute::Reader;
use ringkeeper_core::proto::client::{ConnectRequest, ConnectResponse, Password, ReplyHeader, Stat};
use ringkeeper_core::types::SessionId;

use super::{PING, Request, SESSION_TIMEOUT_MS, WAIT_TIMEOUT, create, delete, read_frame, wait_for};

/// A connection that sends and receives bytes and frames.
pub struct Wire(TcpStream);

impl Wire {
    /// Connects. Waits if the server is still starting.
    #[track_caller]
    pub fn dial(address: &str) -> Wire {
        wait_for("a connection", || Wire::try_dial(address))
    }

    /// Connects. `None` if nothing listens at the address.
    pub fn try_dial(address: &str) -> Option<Wire> {
        let stream = TcpStream::connect(address).ok()?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("not zero");
        stream.set_nodelay(true).expect("it is TCP");
        Some(Wire(stream))
    }

    /// The socket, for a test that reads more than it wants to keep.
    pub fn socket(&self) -> &TcpStream {
        &self.0
    }

    /// Whether bytes have arrived. Does not wait.
    pub fn has_input(&self) -> bool {
        self.0.set_nonblocking(true).expect("it is a socket");
        let peeked = self.0.peek(&mut [0]);
        self.0.set_nonblocking(false).expect("it is a socket");
        peeked.is_ok_and(|bytes| bytes > 0)
    }

    /// Sends bytes without changes. Ignores a closed connection, which the next read reports.
    pub fn send_bytes(&mut self, bytes: &[u8]) {
        match self.0.write_all(bytes) {
            Err(error) if !is_gone(error.kind()) => panic!("cannot send: {error}"),
            _ => {}
        }
    }

    /// Sends one frame.
    pub fn send(&mut self, payload: &[u8]) {
        self.send_bytes(&framed(payload));
    }

    /// The next frame, including its length. `None` if the connection ends before the frame is complete.
    #[track_caller]
    pub fn receive_bytes(&mut self) -> Option<Vec<u8>> {
        match read_frame(&self.0) {
            Ok(frame) => Some(frame),
            Err(error) if error.kind() == ErrorKind::UnexpectedEof || is_gone(error.kind()) => None,
            Err(error) => panic!("no answer: {error}"),
        }
    }

    /// The next frame's payload; see [`Wire::receive_bytes`].
    #[track_caller]
    pub fn receive(&mut self) -> Option<Vec<u8>> {
        self.receive_bytes().map(|frame| frame[4..].to_vec())
    }

    /// Checks that the server closes the connection without sending anything more.
    #[track_caller]
    pub fn assert_closed(&mut self) {
        let mut byte = [0];
        match self.0.read(&mut byte) {
            Ok(0) => {}
            Ok(_) => panic!("a byte {:02x} came instead of the end", byte[0]),
            Err(error) if is_gone(error.kind()) => {}
            Err(error) => panic!("the server does not close the connection: {error}"),
        }
    }

    /// Everything that the server sends before it closes the connection.
    #[track_caller]
    pub fn rest(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.0.read_to_end(&mut bytes).expect("the server closes it in order");
        bytes
    }

    /// Closes the connection without closing the session.
    pub fn hang_up(self) {
        let _ = self.0.shutdown(Shutdown::Both);
    }
}

/// For tests with faults, in which a timeout is no failure.
impl Wire {
    /// Connects, and sends the connect request. `timeout` also applies to each later read and write.
    pub fn open(address: SocketAddr, request: &ConnectRequest, timeout: Duration) -> io::Result<Wire> {
        let mut stream = TcpStream::connect_timeout(&address, timeout)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        stream.write_all(&framed(&encoded(request)))?;
        Ok(Wire(stream))
    }

    /// Waits for the connect response. If the server refuses the session, the client has [`SessionId::NONE`].
    pub fn into_client(self) -> io::Result<Client> {
        let response = ConnectResponse::decode(&read_frame(&self.0)?[4..]).map_err(io::Error::other)?;
        Ok(Client::new(self, response))
    }
}

fn is_gone(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::BrokenPipe | ErrorKind::ConnectionReset | ErrorKind::ConnectionAborted)
}

/// A frame: the length of the payload, and the payload.
pub fn framed(payload: &[u8]) -> Vec<u8> {
    let mut frame = (payload.len() as i32).to_be_bytes().to_vec();
    frame.extend_from_slice(payload);
    frame
}

/// A request for a new session, as the Java client sends it.
pub fn new_session(timeout_ms: i32) -> ConnectRequest {
    ConnectRequest::new_session(timeout_ms)
}

/// The payload of a connect request.
pub fn encoded(request: &ConnectRequest) -> Vec<u8> {
    let mut payload = Vec::new();
    request.encode(&mut payload);
    payload
}

/// A client with a session.
pub struct Client {
    pub wire: Wire,
    pub session: SessionId,
    pub password: Password,
    pub timeout_ms: i32,
    /// The xid of the last request.
    pub xid: i32,
    /// Events that arrived before a reply.
    pub events: VecDeque<Event>,
}

/// A frame that a server sends after the handshake.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Frame {
    Event(Event),
    Reply(Reply),
}

/// A watch event.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    pub zxid: i64,
    pub kind: i32,
    pub state: i32,
    pub path: String,
}

/// The header of a reply, and its body as bytes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reply {
    pub xid: i32,
    pub zxid: i64,
    pub err: i32,
    pub body: Vec<u8>,
}

impl Client {
    #[track_caller]
    pub fn connect(address: &str) -> Client {
        Client::connect_with(address, &new_session(SESSION_TIMEOUT_MS)).expect("the server gives a session")
    }

    #[track_caller]
    pub fn connect_for(address: &str, timeout_ms: i32) -> Client {
        Client::connect_with(address, &new_session(timeout_ms)).expect("the server gives a session")
    }

    /// Resumes a session. `None` if the server refuses the session, or ends before it answers.
    #[track_caller]
    pub fn attach(address: &str, session: SessionId, password: &[u8]) -> Option<Client> {
        let request = ConnectRequest { session, password: password.to_vec(), ..new_session(SESSION_TIMEOUT_MS) };
        Client::connect_with(address, &request)
    }

    /// Connects, and opens or resumes a session. `None` if the server refuses the session.
    #[track_caller]
    pub fn connect_with(address: &str, request: &ConnectRequest) -> Option<Client> {
        Client::shake_hands(Wire::dial(address), request)
    }

    /// Opens or resumes a session on this connection. `None` if the server refuses the session.
    #[track_caller]
    pub fn shake_hands(mut wire: Wire, request: &ConnectRequest) -> Option<Client> {
        wire.send(&encoded(request));
        let response = ConnectResponse::decode(&wire.receive()?).expect("a connect response");
        (response.session != SessionId::NONE).then(|| Client::new(wire, response))
    }

    fn new(wire: Wire, ConnectResponse { timeout_ms, session, password, .. }: ConnectResponse) -> Client {
        Client { wire, session, password, timeout_ms, xid: 0, events: VecDeque::new() }
    }

    /// Sends a request with the next xid, which it returns.
    pub fn send(&mut self, request: &Request) -> i32 {
        self.xid += 1;
        self.send_as(self.xid, request);
        self.xid
    }

    /// Sends a request with that xid.
    pub fn send_as(&mut self, xid: i32, request: &Request) {
        self.wire.send(&request.encoded(xid));
    }

    /// Sends several requests with one write. Returns their xids.
    pub fn pipeline(&mut self, requests: &[Request]) -> Vec<i32> {
        let (bytes, xids) = self.encode(requests);
        self.wire.send_bytes(&bytes);
        xids
    }

    /// Sends requests with one write, and returns the last reply. Unlike [`Client::call`], it returns each I/O error.
    pub fn exchange(&mut self, requests: &[Request]) -> io::Result<Reply> {
        let (bytes, xids) = self.encode(requests);
        self.wire.0.write_all(&bytes)?;
        let mut xids = xids.into_iter();
        loop {
            match Frame::decode(&read_frame(&self.wire.0)?[4..]) {
                Frame::Event(event) => self.events.push_back(event),
                Frame::Reply(reply) => {
                    assert_eq!(Some(reply.xid), xids.next(), "replies come in the order of requests");
                    if reply.xid == self.xid {
                        return Ok(reply);
                    }
                }
            }
        }
    }

    /// The frames of these requests, and their xids.
    fn encode(&mut self, requests: &[Request]) -> (Vec<u8>, Vec<i32>) {
        let mut bytes = Vec::new();
        let mut xids = Vec::new();
        for request in requests {
            self.xid += 1;
            xids.push(self.xid);
            bytes.extend(framed(&request.encoded(self.xid)));
        }
        (bytes, xids)
    }

    /// The next event or reply; `None` if the connection is closed.
    #[track_caller]
    pub fn try_next(&mut self) -> Option<Frame> {
        Some(Frame::decode(&self.wire.receive()?))
    }

    /// The next event or reply, in the order in which the server sent them.
    #[track_caller]
    #[expect(clippy::should_implement_trait, reason = "it panics at the end")]
    pub fn next(&mut self) -> Frame {
        self.try_next().expect("the server keeps the connection")
    }

    /// The next reply. Events before it go to `events`.
    #[track_caller]
    pub fn next_reply(&mut self) -> Reply {
        loop {
            match self.next() {
                Frame::Reply(reply) => return reply,
                Frame::Event(event) => self.events.push_back(event),
            }
        }
    }

    /// The next event: the first in `events`, or else the next frame. Panics if that frame is a reply.
    #[track_caller]
    pub fn next_event(&mut self) -> Event {
        if let Some(event) = self.events.pop_front() {
            return event;
        }
        match self.next() {
            Frame::Event(event) => event,
            Frame::Reply(reply) => panic!("{reply:?} instead of an event"),
        }
    }

    /// Sends a request and waits for its reply, which must be the next one. Events before it go to `events`.
    #[track_caller]
    pub fn call(&mut self, request: &Request) -> Reply {
        self.try_call(request).expect("the server keeps the connection")
    }

    /// Like [`Client::call`], but returns `None` if the server closes the connection first.
    #[track_caller]
    pub fn try_call(&mut self, request: &Request) -> Option<Reply> {
        let xid = self.send(request);
        loop {
            match self.try_next()? {
                Frame::Reply(reply) => {
                    assert_eq!(reply.xid, xid, "replies come in the order of requests");
                    return Some(reply);
                }
                Frame::Event(event) => self.events.push_back(event),
            }
        }
    }

    /// Creates the quota of a znode, as Apache's command line does, and returns the path of the quota.
    #[track_caller]
    pub fn set_quota(&mut self, path: &str, limits: &[u8]) -> String {
        let quota = format!("/zookeeper/quota{path}");
        self.call(&create(&quota, None)).ok();
        self.call(&create(&format!("{quota}/zookeeper_limits"), Some(limits))).ok();
        self.call(&create(&format!("{quota}/zookeeper_stats"), Some(b"count=0,bytes=0"))).ok();
        quota
    }

    /// Waits for the events of all answered writes. Returns all events that the test has not taken yet.
    ///
    /// For that, the client sends a write: the server sends the effects of writes in their order.
    #[track_caller]
    pub fn events_so_far(&mut self) -> Vec<Event> {
        // The znode does not exist, so the write fails, but it has its place in the order too.
        assert_eq!(self.call(&delete("/zookeeper/none", -1)).err, -101);
        self.events.drain(..).collect()
    }

    /// Checks with a ping that the connection is open.
    #[track_caller]
    pub fn assert_alive(&mut self) {
        self.send_as(-2, &PING);
        let reply = self.next_reply();
        assert_eq!((reply.xid, reply.err, reply.body.len()), (-2, 0, 0));
    }
}

impl Frame {
    #[track_caller]
    fn decode(payload: &[u8]) -> Frame {
        let mut r = Reader::new(payload);
        let header = ReplyHeader::decode(&mut r).expect("a reply header");
        if header.xid != -1 {
            let ReplyHeader { xid, zxid, err } = header;
            return Frame::Reply(Reply { xid, zxid: zxid.0, err, body: r.rest().to_vec() });
        }
        let event = Event {
            zxid: header.zxid.0,
            kind: r.int().expect("a type"),
            state: r.int().expect("a state"),
            path: r.required_string().expect("a path").into_owned(),
        };
        assert!(r.rest().is_empty(), "bytes behind an event");
        Frame::Event(event)
    }
}

impl Reply {
    /// The body of a reply without an error.
    #[track_caller]
    pub fn ok(&self) -> &[u8] {
        assert_eq!(self.err, 0, "{self:?}");
        &self.body
    }

    /// Decodes a body that contains only a `Stat`.
    #[track_caller]
    pub fn stat(&self) -> Stat {
        assert_eq!(self.ok().len(), Stat::LEN);
        Stat::decode(&mut Reader::new(self.ok())).expect("68 bytes")
    }

    /// Decodes a body that contains only data and a `Stat`.
    #[track_caller]
    pub fn data(&self) -> (Option<Vec<u8>>, Stat) {
        let mut r = Reader::new(self.ok());
        let data = r.buffer().expect("a buffer").map(<[u8]>::to_vec);
        let stat = Stat::decode(&mut r).expect("a Stat");
        assert!(r.rest().is_empty());
        (data, stat)
    }

    /// Decodes a body that contains only a path.
    #[track_caller]
    pub fn path(&self) -> String {
        let mut r = Reader::new(self.ok());
        let path = r.required_string().expect("a path").into_owned();
        assert!(r.rest().is_empty());
        path
    }

    /// Decodes a body that contains only a path and a `Stat`.
    #[track_caller]
    pub fn path_and_stat(&self) -> (String, Stat) {
        let mut r = Reader::new(self.ok());
        let path = r.required_string().expect("a path").into_owned();
        let stat = Stat::decode(&mut r).expect("a Stat");
        assert!(r.rest().is_empty());
        (path, stat)
    }

    /// Decodes a body that contains only names and a `Stat`. Sorts the names.
    #[track_caller]
    pub fn children(&self) -> (Vec<String>, Stat) {
        let mut r = Reader::new(self.ok());
        let names = r.vector(|r| Ok(r.required_string()?.into_owned())).expect("a vector");
        let mut names = names.expect("not null");
        names.sort();
        let stat = Stat::decode(&mut r).expect("a Stat");
        assert!(r.rest().is_empty());
        (names, stat)
    }
}

/// The bytes as lower-case hexadecimal digits, without blanks.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The bytes that hexadecimal digits stand for. Blanks and `|` between the digits are ignored.
pub fn unhex(text: &str) -> Vec<u8> {
    let digits: Vec<u8> = text.chars().filter_map(|c| c.to_digit(16)).map(|digit| digit as u8).collect();
    digits.chunks(2).map(|pair| pair[0] << 4 | pair[1]).collect()
}
