//! Runs a script against a server and records the answers.
//!
//! The answers must not depend on chance, or else servers could not be compared. So after each batch of requests, a run
//! waits for everything that the batch causes: it sends its own `sync` after the batch on the same connection, then one
//! on every other open connection of the run. Their replies come after all earlier events. Both servers answer auth
//! packets and SASL requests without waiting for earlier requests, so these are alone in their batch. Then the order of
//! all replies can be compared.
//!
//! Bytes that are not a request leave a connection in one of three states. The run follows its own frames, so it knows
//! which: at the end of a frame, where it can send a `sync`; after an invalid length, where only the end can follow; or
//! within a frame, which the run then fills with zeros.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

use crate::records::{self, AUTH, CLOSE_SESSION, Decoder, Encoder, PING, SASL};
use crate::rename::MARSHALLING_ERROR;
use crate::script::{Meaning, Step};

/// Time limit for any expected answer. After it, the run records that there was none.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// The server refuses longer frames (`jute.maxbuffer`).
const FRAME_MAX: i32 = 0xf_ffff;
/// The answer to an unknown opcode, with a zxid of -1, before the server closes the connection.
const UNIMPLEMENTED: i32 = -6;
/// The first xid of the run's own requests. Scripts use lower ones.
const BARRIER_XID: i32 = 0x7e00_0000;
/// The credentials of the run's own session. Both servers know the digest as the super user's.
const SUPER: &[u8] = b"super:admin";
/// The number of the run's own connection in a trace.
pub const KEEPER: usize = 99;

/// An answer of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Index of the last step of the batch that caused the answer. For answers at the end, the number of steps.
    pub step: usize,
    pub cnxn: usize,
    pub what: What,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum What {
    /// The server's answer to the handshake.
    Connected(Vec<u8>),
    /// A reply: the opcode of its request, if that is known, and the bytes after the header.
    Reply {
        code: Option<i32>,
        xid: i32,
        zxid: i64,
        err: i32,
        body: Vec<u8>,
    },
    Event {
        zxid: i64,
        err: i32,
        body: Vec<u8>,
    },
    /// A frame without a complete header.
    Short(Vec<u8>),
    Text(Vec<u8>),
    Closed,
    /// An expected answer did not come.
    Silent,
}

/// All answers, in order for each connection.
#[derive(Default)]
pub struct Trace {
    pub entries: Vec<Entry>,
    /// The zxids of the run's own writes, with the opcodes of those that were answered.
    pub writes: BTreeMap<i64, Option<i32>>,
    /// Number of requests.
    pub requests: usize,
}

/// Runs the steps below `root`, which it creates and removes.
pub fn run(server: SocketAddr, steps: &[Step], root: &str) -> io::Result<Trace> {
    let mut keeper = Keeper::new(server)?;
    let mut run = Run {
        server,
        steps,
        root,
        step: 0,
        cnxns: BTreeMap::new(),
        sessions: BTreeMap::new(),
        zxids: Vec::new(),
        trace: Trace::default(),
    };
    run.own_write(keeper.create(root)?, None);
    run.steps()?;
    run.step = steps.len();
    let quota = format!("/zookeeper/quota{root}");
    let mut found = Vec::new();
    for top in [root, &quota] {
        keeper.dump(top, &mut found, &mut run.trace.entries, steps.len())?;
    }
    run.close_all()?;
    keeper.delete(&found)?;
    Ok(run.trace)
}

struct Run<'a> {
    server: SocketAddr,
    steps: &'a [Step],
    root: &'a str,
    step: usize,
    cnxns: BTreeMap<usize, Cnxn>,
    /// The last session and password of each connection.
    sessions: BTreeMap<usize, (i64, [u8; 16])>,
    zxids: Vec<i64>,
    trace: Trace,
}

impl Run<'_> {
    fn steps(&mut self) -> io::Result<()> {
        let steps = self.steps;
        // The connection with pending requests, and whether they may affect other connections.
        let mut batch: Option<(usize, bool)> = None;
        for (index, step) in steps.iter().enumerate() {
            let another = batch.is_some_and(|(cnxn, _)| cnxn != step.cnxn);
            if (another || step.is_settle() || step.wants_quiet())
                && let Some((cnxn, wide)) = batch.take()
            {
                self.settle(cnxn, wide)?;
            }
            if step.is_settle() {
                // The event belongs to the previous step.
                continue;
            }
            self.step = index;
            self.take_step(step)?;
            let reads = records::by_name(&step.name).is_some_and(|operation| !operation.writes);
            let wide = !reads || step.wants_quiet() || batch.is_some_and(|(_, wide)| wide);
            batch = Some((step.cnxn, wide));
            // A request that may end the connection must not be followed by others. A plain handshake may.
            if step.may_end() {
                self.settle(step.cnxn, true)?;
                batch = None;
            }
        }
        match batch {
            Some((cnxn, wide)) => self.settle(cnxn, wide),
            None => Ok(()),
        }
    }

    fn take_step(&mut self, step: &Step) -> io::Result<()> {
        match step.name.as_str() {
            "drop" => {
                if let Some(cnxn) = self.cnxns.remove(&step.cnxn) {
                    let _ = cnxn.stream.shutdown(Shutdown::Both);
                }
                return Ok(());
            }
            "await" => return self.await_event(step.cnxn),
            _ => {}
        }
        if step.opens() {
            self.cnxns.insert(step.cnxn, Cnxn::open(self.server)?);
        } else if !self.cnxns.contains_key(&step.cnxn) {
            self.connect(step.cnxn)?;
        }
        let sessions = &self.sessions;
        let session = |cnxn| sessions.get(&cnxn).copied();
        let meaning = Meaning { root: self.root, session: &session, zxids: &self.zxids };
        // The server may have refused the connection.
        let Some(cnxn) = self.cnxns.get_mut(&step.cnxn) else { return Ok(()) };
        cnxn.next_xid += 1;
        let bytes = step.encode(&meaning, cnxn.next_xid);
        self.trace.requests += 1;
        let mut rest = bytes.as_slice();
        loop {
            // An invalid length that ends the connection, or a frame after one that may end it. Everything before must
            // be answered first.
            let (frame, more) = rest.split_at(first_frame_len(rest));
            if is_refused(frame) {
                self.settle(step.cnxn, true)?;
            }
            let Some(cnxn) = self.cnxns.get_mut(&step.cnxn) else { return Ok(()) };
            cnxn.careful |= step.may_end();
            cnxn.send(frame, step.drips());
            rest = more;
            if rest.is_empty() {
                return Ok(());
            }
            self.settle(step.cnxn, true)?;
        }
    }

    /// Opens a new session like most clients.
    fn connect(&mut self, number: usize) -> io::Result<()> {
        let mut cnxn = Cnxn::open(self.server)?;
        cnxn.send(&usual_handshake(), false);
        self.cnxns.insert(number, cnxn);
        self.trace.requests += 1;
        self.settle(number, false)
    }

    /// Waits until all requests on the connection are answered. With `wide`, also until all other connections have
    /// their events.
    fn settle(&mut self, number: usize, wide: bool) -> io::Result<()> {
        self.barrier(&[number])?;
        if wide {
            let others: Vec<usize> = self.cnxns.keys().copied().filter(|other| *other != number).collect();
            self.barrier(&others)?;
        }
        self.cnxns.retain(|_, cnxn| !cnxn.ended);
        Ok(())
    }

    fn barrier(&mut self, numbers: &[usize]) -> io::Result<()> {
        for number in numbers {
            // The replies show whether the server will close the connection. After such a reply, further requests may
            // or may not be answered, so the run sends none.
            while let Some(cnxn) = self.cnxns.get_mut(number)
                && cnxn.careful
                && cnxn.phase == Phase::Established
                && !(cnxn.ended || cnxn.due.is_empty() || cnxn.to_end || cnxn.sent.broken)
            {
                cnxn.fill_frame();
                let what = cnxn.next()?;
                self.note(*number, what);
            }
            let Some(cnxn) = self.cnxns.get_mut(number) else { continue };
            cnxn.careful = false;
            cnxn.fill_frame();
            cnxn.send_barrier();
        }
        for number in numbers {
            while let Some(cnxn) = self.cnxns.get_mut(number)
                && !cnxn.ended
                && !cnxn.is_quiet()
            {
                let was_shaking = cnxn.phase == Phase::Shaking;
                let what = cnxn.next()?;
                // With its session, the connection can now send a `sync` after the requests that followed the
                // handshake.
                if was_shaking {
                    cnxn.send_barrier();
                }
                self.note(*number, what);
            }
        }
        Ok(())
    }

    fn await_event(&mut self, number: usize) -> io::Result<()> {
        while let Some(cnxn) = self.cnxns.get_mut(&number)
            && !cnxn.ended
        {
            let what = cnxn.next()?;
            let stop = matches!(what, Some(What::Event { .. }));
            self.note(number, what);
            if stop {
                break;
            }
        }
        Ok(())
    }

    fn note(&mut self, number: usize, what: Option<What>) {
        let Some(what) = what else { return };
        match &what {
            What::Connected(reply) => {
                let mut fields = Decoder(reply);
                let session = fields.int().and(fields.int()).and_then(|_| fields.long());
                let password = fields.buffer().flatten().and_then(|bytes| bytes.try_into().ok());
                if let (Some(session), Some(password)) = (session, password)
                    && session != 0
                {
                    self.sessions.insert(number, (session, password));
                }
            }
            What::Reply { code: Some(code), zxid, err, .. }
                if *err != MARSHALLING_ERROR && records::by_code(*code).is_some_and(|op| op.writes) =>
            {
                self.own_write(*zxid, Some(*code));
            }
            What::Event { zxid, .. } => self.own_write(*zxid, None),
            _ => {}
        }
        self.trace.entries.push(Entry { step: self.step, cnxn: number, what });
    }

    fn own_write(&mut self, zxid: i64, code: Option<i32>) {
        if zxid <= 0 {
            return;
        }
        let known = self.trace.writes.entry(zxid).or_insert(code);
        *known = known.or(code);
        if let Err(at) = self.zxids.binary_search(&zxid) {
            self.zxids.insert(at, zxid);
        }
    }

    fn close_all(&mut self) -> io::Result<()> {
        let numbers: Vec<usize> = self.cnxns.keys().copied().collect();
        for number in numbers {
            // The end of a session may close another connection.
            let Some(cnxn) = self.cnxns.get_mut(&number) else { continue };
            cnxn.next_xid += 1;
            cnxn.careful = true;
            let mut close = Encoder::default();
            close.int(cnxn.next_xid);
            close.int(CLOSE_SESSION);
            cnxn.send(&framed(&close.0), false);
            self.settle(number, true)?;
        }
        Ok(())
    }
}

/// The state of a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Shaking,
    Established,
    /// The connection began with a four-letter word.
    Text,
}

struct Cnxn {
    stream: TcpStream,
    phase: Phase,
    sent: Framing,
    received: Vec<u8>,
    /// Xid and opcode of each unanswered request.
    due: VecDeque<(i32, i32)>,
    next_xid: i32,
    barriers_sent: i32,
    barriers_answered: i32,
    /// Whether a pending request may end the connection.
    careful: bool,
    /// Whether the last reply ends the connection.
    to_end: bool,
    ended: bool,
}

impl Cnxn {
    fn open(server: SocketAddr) -> io::Result<Cnxn> {
        let stream = TcpStream::connect_timeout(&server, REPLY_TIMEOUT)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
        stream.set_write_timeout(Some(REPLY_TIMEOUT))?;
        Ok(Cnxn {
            stream,
            phase: Phase::Shaking,
            sent: Framing::default(),
            received: Vec::new(),
            due: VecDeque::new(),
            next_xid: 0,
            barriers_sent: 0,
            barriers_answered: 0,
            careful: false,
            to_end: false,
            ended: false,
        })
    }

    fn send(&mut self, bytes: &[u8], drip: bool) {
        if self.phase == Phase::Shaking && self.sent == Framing::default() && bytes.starts_with_word() {
            self.phase = Phase::Text;
        }
        let first = self.sent.frames == 0;
        let heads = self.sent.follow(bytes);
        // The first frame is the handshake, which has no header.
        self.due.extend(heads.into_iter().skip(usize::from(first)).flatten());
        // Reading shows whether the server still accepts requests.
        let pieces = if drip { 1 } else { bytes.len().max(1) };
        for piece in bytes.chunks(pieces) {
            let _ = self.stream.write_all(piece);
        }
    }

    /// Completes an unfinished frame with zeros.
    fn fill_frame(&mut self) {
        while self.phase != Phase::Text && !self.sent.broken && self.sent.missing() > 0 {
            let zeros = vec![0; self.sent.missing()];
            self.send(&zeros, false);
        }
    }

    /// Sends a `sync`, if the state of the connection allows it.
    fn send_barrier(&mut self) {
        if self.phase != Phase::Established || self.sent.broken || self.to_end || self.ended {
            return;
        }
        let mut sync = Encoder::default();
        sync.int(BARRIER_XID + self.barriers_sent);
        sync.int(9);
        sync.buffer(Some(b"/"));
        self.barriers_sent += 1;
        let _ = self.stream.write_all(&framed(&sync.0));
    }

    /// Whether no answer is expected.
    fn is_quiet(&self) -> bool {
        match self.phase {
            Phase::Shaking => self.sent == Framing::default(),
            Phase::Established => self.barriers_answered == self.barriers_sent && !self.sent.broken && !self.to_end,
            Phase::Text => false,
        }
    }

    /// The next answer. `None` for the reply to one of the run's own requests.
    fn next(&mut self) -> io::Result<Option<What>> {
        loop {
            if self.phase != Phase::Text
                && let Some((head, rest)) = self.received.split_first_chunk::<4>()
                && let Some(frame) =
                    usize::try_from(i32::from_be_bytes(*head)).ok().and_then(|length| rest.get(..length))
            {
                let frame = frame.to_vec();
                self.received.drain(..4 + frame.len());
                return Ok(self.take_frame(frame));
            }
            let mut buffer = [0; 1 << 16];
            let ended = match self.stream.read(&mut buffer) {
                Ok(0) => What::Closed,
                Ok(count) => {
                    self.received.extend_from_slice(&buffer[..count]);
                    continue;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                // The server closed the connection with unread data. Which error a client then sees depends on chance.
                Err(error) if matches!(error.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe) => {
                    What::Closed
                }
                Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {
                    What::Silent
                }
                Err(error) => return Err(error),
            };
            if !self.received.is_empty() {
                return Ok(Some(What::Text(std::mem::take(&mut self.received))));
            }
            self.ended = true;
            return Ok(Some(ended));
        }
    }

    fn take_frame(&mut self, frame: Vec<u8>) -> Option<What> {
        if self.phase == Phase::Shaking {
            let mut fields = Decoder(&frame);
            let timeout = fields.int().and_then(|_| fields.int());
            if timeout.is_some_and(|timeout| timeout > 0) {
                self.phase = Phase::Established;
            }
            return Some(What::Connected(frame));
        }
        let mut fields = Decoder(&frame);
        let (Some(xid), Some(zxid), Some(err)) = (fields.int(), fields.long(), fields.int()) else {
            return Some(What::Short(frame));
        };
        let body = fields.0.to_vec();
        if xid == BARRIER_XID + self.barriers_answered && self.barriers_answered < self.barriers_sent {
            self.barriers_answered += 1;
            return None;
        }
        let is_due = |(sent, code): &(i32, i32)| *sent == xid || (*code == PING && xid == -2);
        let code = self.due.iter().position(is_due).and_then(|at| self.due.remove(at)).map(|(_, code)| code);
        if xid == -1 && code.is_none() {
            return Some(What::Event { zxid, err, body });
        }
        self.to_end |= match code {
            Some(CLOSE_SESSION) => true,
            Some(AUTH | SASL) => err != 0,
            _ => (zxid, err) == (-1, UNIMPLEMENTED),
        };
        Some(What::Reply { code, xid, zxid, err, body })
    }
}

/// Length up to the end of the first frame, or of everything if that frame is invalid or incomplete.
fn first_frame_len(bytes: &[u8]) -> usize {
    let length = bytes.first_chunk::<4>().map(|head| i32::from_be_bytes(*head));
    match length {
        Some(length @ 0..=FRAME_MAX) => bytes.len().min(4 + length as usize),
        _ => bytes.len(),
    }
}

fn is_refused(frame: &[u8]) -> bool {
    frame.first_chunk::<4>().is_some_and(|head| !(0..=FRAME_MAX).contains(&i32::from_be_bytes(*head)))
}

trait StartsWithWord {
    fn starts_with_word(&self) -> bool;
}

impl StartsWithWord for [u8] {
    fn starts_with_word(&self) -> bool {
        self.first_chunk::<4>().is_some_and(|head| head.iter().all(u8::is_ascii_lowercase))
    }
}

/// The position of a connection in the sent frames.
#[derive(Default, PartialEq, Eq)]
struct Framing {
    /// The beginning of the length or, after that, of the payload.
    head: Vec<u8>,
    /// Remaining bytes of the payload. `None` while the length is incomplete.
    to_come: Option<usize>,
    /// Whether an invalid length was sent.
    broken: bool,
    frames: usize,
}

impl Framing {
    /// Follows the sent bytes. Returns xid and opcode of each completed frame, if it contains them.
    fn follow(&mut self, mut bytes: &[u8]) -> Vec<Option<(i32, i32)>> {
        let mut heads = Vec::new();
        while !bytes.is_empty() && !self.broken {
            match self.to_come {
                None => {
                    let (part, rest) = bytes.split_at(bytes.len().min(4 - self.head.len()));
                    self.head.extend_from_slice(part);
                    bytes = rest;
                    if let Ok(length) = <[u8; 4]>::try_from(self.head.as_slice()) {
                        let length = i32::from_be_bytes(length);
                        self.broken = !(0..=FRAME_MAX).contains(&length);
                        self.to_come = Some(length.max(0) as usize);
                        self.head.clear();
                    }
                }
                Some(count) => {
                    let (part, rest) = bytes.split_at(bytes.len().min(count));
                    let wanted = part.len().min(8 - self.head.len());
                    self.head.extend_from_slice(&part[..wanted]);
                    self.to_come = Some(count - part.len());
                    bytes = rest;
                }
            }
            if self.to_come == Some(0) && !self.broken {
                let mut fields = Decoder(&self.head);
                heads.push(fields.int().zip(fields.int()));
                self.frames += 1;
                self.head.clear();
                self.to_come = None;
            }
        }
        heads
    }

    /// Number of missing bytes up to the end of a length or a frame.
    fn missing(&self) -> usize {
        match self.to_come {
            Some(count) => count,
            None if self.head.is_empty() => 0,
            None => 4 - self.head.len(),
        }
    }
}

fn framed(payload: &[u8]) -> Vec<u8> {
    [(payload.len() as i32).to_be_bytes().as_slice(), payload].concat()
}

fn usual_handshake() -> Vec<u8> {
    let mut connect = Encoder::default();
    connect.int(0);
    connect.long(0);
    connect.int(30_000);
    connect.long(0);
    connect.buffer(Some(&[0; 16]));
    connect.byte(0);
    framed(&connect.0)
}

/// The run's own connection: creates its root, and at the end reads and removes everything below it.
struct Keeper {
    cnxn: Cnxn,
}

impl Keeper {
    fn new(server: SocketAddr) -> io::Result<Keeper> {
        let mut cnxn = Cnxn::open(server)?;
        cnxn.send(&usual_handshake(), false);
        cnxn.next()?;
        let mut keeper = Keeper { cnxn };
        keeper.ask(AUTH, |body| {
            body.int(0);
            body.buffer(Some(b"digest"));
            body.buffer(Some(SUPER));
        })?;
        Ok(keeper)
    }

    fn send(&mut self, code: i32, body: impl FnOnce(&mut Encoder)) {
        self.cnxn.next_xid += 1;
        let mut request = Encoder::default();
        request.int(self.cnxn.next_xid);
        request.int(code);
        body(&mut request);
        self.cnxn.send(&framed(&request.0), false);
    }

    fn ask(&mut self, code: i32, body: impl FnOnce(&mut Encoder)) -> io::Result<What> {
        self.send(code, body);
        self.cnxn.next()?.ok_or_else(|| io::Error::other("the reply to no request"))
    }

    fn create(&mut self, root: &str) -> io::Result<i64> {
        let reply = self.ask(records::CREATE, |body| {
            body.buffer(Some(root.as_bytes()));
            body.buffer(Some(b""));
            body.int(1);
            body.int(31);
            body.buffer(Some(b"world"));
            body.buffer(Some(b"anyone"));
            body.int(0);
        })?;
        match reply {
            What::Reply { zxid, err: 0, .. } => Ok(zxid),
            other => Err(io::Error::other(format!("{root} cannot be made: {other:?}"))),
        }
    }

    /// Reads data, ACL and children of everything from `top` on, parents first.
    fn dump(&mut self, top: &str, found: &mut Vec<Vec<u8>>, entries: &mut Vec<Entry>, step: usize) -> io::Result<()> {
        let mut next = vec![top.as_bytes().to_vec()];
        while let Some(path) = next.pop() {
            let ask = |body: &mut Encoder| {
                body.buffer(Some(&path));
                body.byte(0);
            };
            let replies = [self.ask(4, ask)?, self.ask(6, |body| body.buffer(Some(&path)))?, self.ask(12, ask)?];
            if let What::Reply { err: 0, body, .. } = &replies[2] {
                let mut fields = Decoder(body);
                for _ in 0..fields.int().unwrap_or(0) {
                    let Some(Some(name)) = fields.buffer() else { break };
                    next.push([&path, b"/".as_slice(), name].concat());
                }
                found.push(path);
                // Sorted, because servers may return children in different orders.
                next.sort();
            }
            entries.extend(replies.map(|what| Entry { step, cnxn: KEEPER, what }));
        }
        Ok(())
    }

    fn delete(&mut self, found: &[Vec<u8>]) -> io::Result<()> {
        let mut paths: Vec<&Vec<u8>> = found.iter().collect();
        // Deletes children before their parents.
        paths.sort_by(|a, b| b.cmp(a));
        for path in &paths {
            self.send(records::DELETE, |body| {
                body.buffer(Some(path));
                body.int(-1);
            });
        }
        self.send(CLOSE_SESSION, |_| {});
        while !self.cnxn.ended {
            self.cnxn.next()?;
        }
        Ok(())
    }
}
