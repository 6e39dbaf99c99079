//! A client that holds a lock, with the timeouts of a real client library. It does not check the content of replies.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};
use std::{fmt, io};

use bytes::BytesMut;
use futures_lite::future::poll_once;
use futures_lite::{AsyncReadExt as _, AsyncWriteExt as _};
use ringkeeper::runtime::{self, TcpStream};
use ringkeeper_core::jute::{Reader, Write as _};
use ringkeeper_core::proto::client::{AclList, ConnectRequest, ConnectResponse, XID_PING};
use ringkeeper_core::proto::frame::{self, Next};
use ringkeeper_core::proto::op::{MultiHeader, OpCode};
use ringkeeper_core::types::SessionId;
use ringkeeper_testkit::Random;

use crate::sockets;

/// A client looks at its socket so often.
const STEP: Duration = Duration::from_millis(20);
/// With so many bytes that the socket has not taken, it makes no further request.
const UNSENT_BYTES_MAX: usize = 256 << 10;
const PING_BYTES: usize = 12;
const DATA: [u8; 8 << 10] = [7; _];
const XID_AUTH: i32 = -4;

/// Each pings after a third of its timeout without a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Library {
    /// Gives up a connection after two thirds of its timeout without a reply, and its session after four thirds. It
    /// pauses for 1 to 2 s before a reconnect.
    Java,
    /// Stays.
    Kazoo,
    /// Stays, and does not ping while a request is unanswered.
    Blocking,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Load {
    None,
    /// Two writes a second.
    Trickle,
    /// One long write a second. The first comes after a flood has taken the server's memory.
    LongTrickle,
    /// More writes than a batch and the server's look-ahead take.
    Flood,
    /// Reads with long replies.
    Reads,
    /// Writes for a minute of the throttle on a slow disk, at once.
    Burst,
    /// Writes for a minute of the rate limit, at once.
    LimitedBurst,
    /// As many writes as the server reads, under the rate limit.
    LimitedFlood,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Death {
    /// Its socket stays open.
    Freezes,
    Exits,
    /// It exits, and another client tries its session with a wrong password.
    IsImpersonated,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stage {
    Idle,
    /// It sends its load.
    Busy,
    Dead(Death),
}

impl Library {
    pub const ALL: [Library; 3] = [Library::Java, Library::Kazoo, Library::Blocking];
}

impl Load {
    pub const IN_STALLS: [Load; 6] =
        [Load::None, Load::Trickle, Load::Flood, Load::Reads, Load::LimitedBurst, Load::LimitedFlood];
    /// Only a connection without unanswered requests waits for memory, and only if a flood shares its shard.
    pub const WITH_LITTLE_MEMORY: [Load; 7] = [
        Load::Trickle,
        Load::LongTrickle,
        Load::LongTrickle,
        Load::Flood,
        Load::Flood,
        Load::Reads,
        Load::LimitedFlood,
    ];

    pub fn is_limited(self) -> bool {
        matches!(self, Load::LimitedBurst | Load::LimitedFlood)
    }
}

impl Death {
    pub const ALL: [Death; 4] = [Death::Freezes, Death::Freezes, Death::Exits, Death::IsImpersonated];
}

pub struct Holder {
    /// The path of its ephemeral znode.
    pub lock: String,
    library: Library,
    pub load: Load,
    pub timeout_ms: u64,
    pub stage: Cell<Stage>,
    /// What the server should not have done to it.
    pub complaint: Cell<Option<&'static str>>,
}

/// What a client keeps from one connection to the next.
struct Session {
    handshake: ConnectRequest,
    last_xid: i32,
    /// The number of steps with its load.
    steps: u64,
    /// The time of the last reply, other than to a handshake.
    heard: Instant,
}

struct Connection {
    stream: TcpStream,
    unsent: Vec<u8>,
    input: BytesMut,
    sent: Instant,
    /// Without pings.
    unanswered: usize,
    /// The time of the first ping since the last reply.
    pinged: Option<Instant>,
}

impl Holder {
    pub fn new(lock: String, library: Library, load: Load, timeout_ms: u64) -> Holder {
        Holder { lock, library, load, timeout_ms, stage: Cell::new(Stage::Idle), complaint: Cell::new(None) }
    }

    /// Connects to one server after the other, until the client exits.
    pub async fn run(self: Rc<Self>, servers: usize, seed: u64) {
        let mut chance = Random::new(seed);
        let handshake = ConnectRequest::new_session(self.timeout_ms as i32);
        let mut session = Session { handshake, last_xid: 0, steps: 0, heard: runtime::now() };
        for server in (0..servers).cycle().skip(chance.below(servers)) {
            match self.stage.get() {
                Stage::Idle | Stage::Busy => {}
                Stage::Dead(Death::IsImpersonated) => session.handshake.password.fill(0),
                Stage::Dead(Death::Freezes | Death::Exits) => return,
            }
            // A four-letter word that needs a helper thread.
            if let Ok(mut check) = Connection::open(server).await {
                drop(check.stream.write_all(b"dirs").await);
            }
            if self.converse(server, &mut session).await.is_err() && !self.looks_dead() {
                self.complaint.set(Some("loses its connection"));
            }
            let pause_ms = if self.library == Library::Java { 1000 + chance.below(1000) } else { 100 };
            runtime::sleep(Duration::from_millis(pause_ms)).await;
        }
    }

    /// Whether the server gets no ping while its writes wait for the rate limit or the throttle.
    fn looks_dead(&self) -> bool {
        let is_burst = matches!(self.load, Load::Burst | Load::LimitedBurst);
        self.load == Load::LimitedFlood || is_burst && self.library == Library::Blocking
    }

    /// Uses one connection. Returns an error if the server ends it.
    async fn converse(&self, server: usize, session: &mut Session) -> io::Result<()> {
        let timeout = Duration::from_millis(self.timeout_ms);
        let mut connection = Connection::open(server).await?;
        connection.put_frame(|out| session.handshake.encode(out));
        let (began, first_stage, mut replies) = (runtime::now(), self.stage.get(), 0);
        loop {
            runtime::sleep(STEP).await;
            match self.stage.get() {
                Stage::Dead(Death::Freezes) => continue,
                stage @ Stage::Dead(_) if stage != first_stage => return Ok(()),
                _ => connection.transfer().await?,
            }
            let now = runtime::now();
            if self.library == Library::Java && now - session.heard > timeout * 4 / 3 && !self.looks_dead() {
                self.complaint.set(Some("gets no reply for so long that it gives up its session"));
            }
            while let Next::Frame(reply) = frame::next(&mut connection.input, usize::MAX) {
                if replies == 0 {
                    self.log_in(&reply, &mut connection, session)?;
                } else {
                    connection.unanswered -= usize::from(Reader::new(&reply).int() != Ok(XID_PING));
                    connection.pinged = None;
                    session.heard = now;
                }
                replies += 1;
            }
            if connection.pinged.is_some_and(|pinged| now - pinged > timeout / 3) && !self.looks_dead() {
                self.complaint.set(Some("hears nothing for a third of its timeout after a ping"));
            }
            let silence_max = if replies == 0 { timeout } else { timeout * 2 / 3 };
            if self.library == Library::Java && now - session.heard.max(began) > silence_max {
                return Ok(());
            }
            let is_logged_in = replies >= 2;
            if is_logged_in && self.stage.get() == Stage::Busy && connection.unsent.len() < UNSENT_BYTES_MAX {
                self.send_load(&mut connection, session);
            }
            let is_blocked = self.library == Library::Blocking && connection.unanswered > 0;
            if is_logged_in && !is_blocked && now - connection.sent > timeout / 3 {
                connection.request(XID_PING, OpCode::Ping, |_| {});
                // Otherwise the ping is behind requests that the server does not read.
                if connection.unsent.len() == PING_BYTES {
                    connection.pinged.get_or_insert(now);
                }
            }
        }
    }

    /// Handles the reply to the handshake. A new session takes the lock.
    fn log_in(&self, reply: &[u8], connection: &mut Connection, session: &mut Session) -> io::Result<()> {
        let response = ConnectResponse::decode(reply).expect("the first reply ends the handshake");
        if response.session == SessionId::NONE {
            return Err(io::Error::other("the session has expired"));
        }
        connection.request(XID_AUTH, OpCode::Auth, |out| {
            out.put_int(0);
            out.put_string("digest");
            out.put_string("holder:secret");
        });
        if session.handshake.session == SessionId::NONE {
            (session.handshake.session, session.handshake.password) = (response.session, response.password.to_vec());
            session.last_xid += 1;
            connection.request(session.last_xid, OpCode::Create, |out| {
                out.put_string(&self.lock);
                out.put_buffer(Some(&DATA));
                AclList::OPEN.encode(out);
                out.put_int(1);
            });
        }
        Ok(())
    }

    fn send_load(&self, connection: &mut Connection, session: &mut Session) {
        let set = |bytes: usize, out: &mut Vec<u8>| {
            out.put_string(&self.lock);
            out.put_buffer(Some(&DATA[..bytes]));
            out.put_int(-1);
        };
        let get = |out: &mut Vec<u8>| {
            out.put_string(&self.lock);
            out.put_bool(false);
        };
        let long_read = |out: &mut Vec<u8>| {
            for _ in 0..200 {
                MultiHeader { op: OpCode::GetData as i32, done: false, err: -1 }.encode(out);
                get(out);
            }
            MultiHeader::END.encode(out);
        };
        let mut send = |count: usize, op: OpCode, body: &dyn Fn(&mut Vec<u8>)| {
            for _ in 0..count {
                session.last_xid += 1;
                connection.request(session.last_xid, op, body);
            }
        };
        match (self.load, session.steps % 50) {
            (Load::Trickle, 0 | 25) => send(1, OpCode::SetData, &|out| set(1, out)),
            (Load::LongTrickle, 25) | (Load::Flood, _) => send(1, OpCode::SetData, &|out| set(DATA.len(), out)),
            (Load::Reads, 0) => send(300, OpCode::GetData, &get),
            (Load::Reads, 25) => send(3, OpCode::MultiRead, &long_read),
            (Load::Burst, _) if session.steps == 0 => send(3000, OpCode::SetData, &|out| set(1, out)),
            (Load::LimitedBurst, _) if session.steps == 0 => send(300, OpCode::SetData, &|out| set(1, out)),
            (Load::LimitedFlood, _) => send(32, OpCode::SetData, &|out| set(DATA.len(), out)),
            _ => {}
        }
        session.steps += 1;
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Holder { lock, library, load, timeout_ms, stage, .. } = self;
        write!(f, "the holder of {lock} ({library:?}, {load:?}, {timeout_ms} ms, {:?})", stage.get())
    }
}

impl Connection {
    async fn open(server: usize) -> io::Result<Connection> {
        let stream = sockets::connect_to(server).await?;
        Ok(Connection {
            stream,
            unsent: Vec::new(),
            input: BytesMut::new(),
            sent: runtime::now(),
            unanswered: 0,
            pinged: None,
        })
    }

    fn request(&mut self, xid: i32, op: OpCode, body: impl FnOnce(&mut Vec<u8>)) {
        self.unanswered += usize::from(op != OpCode::Ping);
        self.put_frame(|out| {
            out.put_int(xid);
            out.put_int(op as i32);
            body(out);
        });
    }

    fn put_frame(&mut self, encode: impl FnOnce(&mut Vec<u8>)) {
        let start = frame::begin(&mut self.unsent);
        encode(&mut self.unsent);
        frame::end(&mut self.unsent, start);
        self.sent = runtime::now();
    }

    /// Writes and reads as much as the socket allows now.
    async fn transfer(&mut self) -> io::Result<()> {
        if !self.unsent.is_empty()
            && let Some(written) = poll_once(self.stream.write(&self.unsent)).await
        {
            self.unsent.drain(..written?);
        }
        let mut buffer = [0; 32 << 10];
        while let Some(read) = poll_once(self.stream.read(&mut buffer)).await {
            match read? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                bytes => self.input.extend_from_slice(&buffer[..bytes]),
            }
        }
        Ok(())
    }
}
