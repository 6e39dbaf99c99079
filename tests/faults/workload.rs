//! Clients that read and write a few znodes, move between servers like real clients, and record a history.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use ringkeeper_core::proto::client::Password;
use ringkeeper_core::types::{SessionId, Zxid};
use ringkeeper_testkit::*;

use super::checker::{self, Summary};
use super::history::{Action, Answer, History, NEVER, Nanos, Operation};

/// Number of znodes. All clients write to them.
const KEYS: usize = 4;
/// After this time without an answer, a client gives up its connection.
pub const ANSWER_MAX: Duration = Duration::from_secs(1);
/// Pause after a failed attempt to connect.
const RETRY: Duration = Duration::from_millis(20);
/// Pause after an answer, so that the history contains many faults instead of many writes.
const THINK: Duration = Duration::from_millis(2);
/// Default size limit of a value, in bytes.
const VALUE_BYTES_MAX: u64 = 600;
/// Fewest answers within the timeout of a wait.
const ANSWERS_PER_TIMEOUT: usize = 500;
/// Number of the session for the reads at the end.
const AT_THE_END: usize = usize::MAX;
const BAD_VERSION: i32 = -103;
const SESSION_MOVED: i32 = -118;
const OPERATION_TIMEOUT: i32 = -7;
pub const NODE_EXISTS: i32 = -110;

/// The requested session timeout in ms. Longer than finding another server takes.
pub const SESSION_MS: i32 = 4000;

/// Running clients.
pub struct Load {
    begin: Instant,
    created: Vec<i64>,
    workers: Vec<JoinHandle<Record>>,
    stop: Arc<AtomicBool>,
    answers: Arc<AtomicUsize>,
}

/// The results of a client.
struct Record {
    operations: Vec<Operation>,
    /// Its sessions, including lost ones. Each has created an ephemeral.
    sessions: Vec<Session>,
    moves: usize,
    /// Violations that the client has noticed.
    wrong: Vec<String>,
}

struct Session {
    /// Unique in the history.
    number: usize,
    id: SessionId,
    password: Password,
    timeout_ms: i32,
    /// Time before the last answered write was sent. The leader must have seen the session after that.
    heard: Instant,
    is_over: bool,
    has_ephemeral: bool,
}

/// Results of a [`Load`].
#[derive(Debug, Default)]
pub struct Outcome {
    pub summary: Summary,
    pub sessions: usize,
    /// Number of sessions that the ensemble has expired.
    pub expired: usize,
    /// Number of connections after the first one of each client.
    pub moves: usize,
}

impl Load {
    /// Creates the znodes and starts clients.
    pub fn start(cluster: &Ensemble, clients: u64, random: &mut Random) -> Load {
        Load::start_with(cluster, clients, VALUE_BYTES_MAX, random)
    }

    /// Like `start`, with another size limit for values.
    pub fn start_with(cluster: &Ensemble, clients: u64, value_bytes_max: u64, random: &mut Random) -> Load {
        let begin = Instant::now();
        let mut client = cluster.servers[0].client();
        // Removes the znodes of an earlier load.
        client.call(&create("/sessions", None));
        let created = (0..KEYS).map(|key| {
            client.call(&delete(&path(key), -1));
            client.call(&create(&path(key), Some(&0_u64.to_be_bytes()))).ok();
            client.call(&exists(&path(key), false)).stat().czxid
        });
        let created = created.collect();
        let stop = Arc::new(AtomicBool::new(false));
        let answers = Arc::new(AtomicUsize::new(0));
        let sessions = Arc::new(AtomicUsize::new(0));
        let workers = (1..=clients).map(|number| {
            let worker = Worker {
                begin,
                addresses: cluster.addresses().iter().map(|address| address.parse().expect("numbers")).collect(),
                random: random.fork(number),
                number,
                value_bytes_max,
                values: 0,
                versions: BTreeMap::new(),
                last_zxid: Zxid::ZERO,
                sessions_ever: Arc::clone(&sessions),
                answers: Arc::clone(&answers),
                record: Record { operations: Vec::new(), sessions: Vec::new(), moves: 0, wrong: Vec::new() },
            };
            let stop = Arc::clone(&stop);
            thread::spawn(move || worker.run(&stop))
        });
        let workers = workers.collect();
        Load { begin, created, workers, stop, answers }
    }

    /// Waits for `count` more answers, which show that the ensemble serves.
    #[track_caller]
    pub fn wait_for_answers(&self, cluster: &mut Ensemble, count: usize) {
        let before = self.answers.load(Ordering::Relaxed);
        let answers = &self.answers;
        // The timeout is for a stall. An emulated processor needs longer than that for thousands of answers.
        for step in 1..=count.div_ceil(ANSWERS_PER_TIMEOUT) {
            let wanted = before + count.min(step * ANSWERS_PER_TIMEOUT);
            cluster.wait_for("answers", |_| (answers.load(Ordering::Relaxed) >= wanted).then_some(()));
        }
    }

    /// Stops the clients, reads all znodes from each server, and checks the history. All servers must serve.
    #[track_caller]
    pub fn check(mut self, cluster: &mut Ensemble) -> Outcome {
        self.stop.store(true, Ordering::Relaxed);
        let join = |worker: JoinHandle<Record>| worker.join().expect("it does not panic");
        let records: Vec<Record> = self.workers.drain(..).map(join).collect();
        let mut history = History { created: self.created.clone(), operations: Vec::new() };
        let mut outcome = Outcome::default();
        for record in &records {
            assert!(record.wrong.is_empty(), "{}", record.wrong.join("\n"));
            history.operations.extend(&record.operations);
            outcome.moves += record.moves;
            outcome.sessions += record.sessions.len();
            outcome.expired += record.sessions.iter().filter(|session| session.is_over).count();
        }
        // The reads are sequential, so each must return at least the state of the one before.
        for index in 0..cluster.servers.len() {
            let read = cluster.wait_for("znodes to be read", |cluster| self.read_all(&cluster.servers[index]));
            history.operations.extend(read);
        }
        history.save();
        outcome.summary = checker::check(&history).unwrap_or_else(|violation| panic!("{violation}"));
        check_newest_at_end(&history);
        check_ephemerals(&records, &cluster.common_tree());
        println!("{outcome:?}");
        outcome
    }
}

impl Load {
    /// Reads each znode in a new session. Opening it is a write with a quorum, so the server has all earlier
    /// acknowledged writes. `None` if the server does not serve.
    fn read_all(&self, server: &Server) -> Option<Vec<Operation>> {
        let now = || self.begin.elapsed().as_nanos() as Nanos;
        let mut client = Client::shake_hands(Wire::try_dial(&server.address())?, &new_session(SESSION_MS))?;
        let read = |key| {
            let called = now();
            let reply = client.try_call(&get(&path(key), false))?;
            let answer = read_answer(&reply).expect("the znode is there");
            Some(Operation { session: AT_THE_END, key, action: Action::Read, called, answered: now(), answer })
        };
        let read = (0..KEYS).map(read).collect();
        client.try_call(&CLOSE_SESSION);
        read
    }
}

/// Checks that the final reads on each server are not older than any acknowledged write.
#[track_caller]
fn check_newest_at_end(history: &History) {
    let mut newest = [0; KEYS];
    for operation in &history.operations {
        if let Answer::Written { zxid, .. } = operation.answer {
            newest[operation.key] = zxid.max(newest[operation.key]);
        }
    }
    for operation in history.operations.iter().filter(|operation| operation.session == AT_THE_END) {
        let Answer::Read { mzxid, .. } = operation.answer else { continue };
        assert!(mzxid >= newest[operation.key], "an acknowledged write is lost: {operation:?}");
    }
}

/// Checks that each session's ephemeral exists exactly as long as the session.
#[track_caller]
fn check_ephemerals(records: &[Record], tree: &Znodes) {
    for session in records.iter().flat_map(|record| &record.sessions) {
        let is_there = tree.contains_key(&ephemeral(session.id));
        // A session without recent answers may have expired without its client knowing.
        let may_be_over = session.is_over || session.heard.elapsed() >= timeout(session);
        let name = format!("the ephemeral of session {:x}", session.id.0);
        assert!(!(session.is_over && is_there), "{name} is there, and the session is not");
        assert!(!session.has_ephemeral || may_be_over || is_there, "{name} is gone, and the session is not");
    }
}

fn timeout(session: &Session) -> Duration {
    Duration::from_millis(session.timeout_ms as u64)
}

fn path(key: usize) -> String {
    format!("/key{key}")
}

fn ephemeral(session: SessionId) -> String {
    format!("/sessions/{:016x}", session.0)
}

/// `None` if the reply is an error.
fn read_answer(reply: &Reply) -> Option<Answer> {
    if reply.err != 0 {
        return None;
    }
    let (data, stat) = reply.data();
    let value = u64::from_be_bytes(data?.get(..8)?.try_into().ok()?);
    Some(Answer::Read { value, version: stat.version, mzxid: stat.mzxid, zxid: reply.zxid })
}

struct Worker {
    begin: Instant,
    addresses: Vec<SocketAddr>,
    random: Random,
    number: u64,
    value_bytes_max: u64,
    /// Number of values so far.
    values: u64,
    /// The last known version of each znode.
    versions: BTreeMap<usize, i32>,
    last_zxid: Zxid,
    sessions_ever: Arc<AtomicUsize>,
    answers: Arc<AtomicUsize>,
    record: Record,
}

impl Worker {
    fn run(mut self, stop: &AtomicBool) -> Record {
        while !stop.load(Ordering::Relaxed) {
            match self.connect() {
                Ok(Some(mut client)) => {
                    self.record.moves += 1;
                    while !stop.load(Ordering::Relaxed) && self.ask(&mut client).is_ok() {
                        thread::sleep(THINK);
                    }
                }
                Ok(None) => {}
                Err(_) => thread::sleep(RETRY),
            }
        }
        self.record.moves = self.record.moves.saturating_sub(1);
        self.record
    }

    /// Connects to a random server with its session, or with a new one. `None` if the session has expired.
    fn connect(&mut self) -> io::Result<Option<Client>> {
        let address = self.addresses[self.random.below(self.addresses.len() as u64) as usize];
        let session = self.record.sessions.last_mut().filter(|session| !session.is_over);
        let mut request = new_session(SESSION_MS);
        request.last_zxid_seen = self.last_zxid;
        if let Some(session) = &session {
            request.session = session.id;
            request.password = session.password.to_vec();
        }
        let asked = Instant::now();
        let mut client = Wire::open(address, &request, ANSWER_MAX)?.into_client()?;
        match session {
            Some(session) if client.session == SessionId::NONE => {
                session.is_over = true;
                let silent = session.heard.elapsed();
                if silent < timeout(session) {
                    let id = session.id.0;
                    let line = format!("session {id:x} is over {silent:?} after a write of it was sent and done");
                    self.record.wrong.push(line);
                }
                return Ok(None);
            }
            Some(session) if client.session != session.id => {
                let wrong = format!("session {:x} instead of {:x}", client.session.0, session.id.0);
                self.record.wrong.push(wrong);
            }
            Some(session) if session.has_ephemeral => return Ok(Some(client)),
            Some(_) => {}
            None if client.session == SessionId::NONE => return Err(io::ErrorKind::ConnectionRefused.into()),
            None => self.record.sessions.push(Session {
                number: self.sessions_ever.fetch_add(1, Ordering::Relaxed),
                id: client.session,
                password: client.password,
                timeout_ms: client.timeout_ms,
                heard: asked,
                is_over: false,
                has_ephemeral: false,
            }),
        }
        let session = self.record.sessions.last_mut().expect("there is one now");
        let asked = Instant::now();
        let reply = client.exchange(&[create_ephemeral(&ephemeral(session.id))])?;
        session.has_ephemeral = reply.err == 0 || reply.err == NODE_EXISTS;
        session.heard = asked;
        if !session.has_ephemeral {
            return Err(io::Error::other("refused"));
        }
        Ok(Some(client))
    }

    /// Sends one request and reads its answer. The connection is unusable after an error.
    fn ask(&mut self, client: &mut Client) -> io::Result<()> {
        let key = self.random.below(KEYS as u64) as usize;
        let action = match self.random.below(10) {
            0..=2 => Action::Read,
            3..=4 => Action::SyncedRead,
            5..=7 => Action::Write { value: self.next_value(), expected: None },
            _ => Action::Write { value: self.next_value(), expected: self.versions.get(&key).copied() },
        };
        let request = match action {
            Action::Read | Action::SyncedRead => get(&path(key), false),
            Action::Write { value, expected } => {
                let mut data = value.to_be_bytes().to_vec();
                data.resize(8 + self.random.below(self.value_bytes_max - 8) as usize, 0);
                set_version(&path(key), Some(&data), expected.unwrap_or(-1))
            }
        };
        let sent = Instant::now();
        let called = self.begin.elapsed().as_nanos() as Nanos;
        // A server that was suspended may later accept a connection that this client has given up. The session then
        // belongs to that connection, this request was not executed, and the client has to reconnect.
        let synced = if action == Action::SyncedRead { client.exchange(&[sync(&path(key))]).map(drop) } else { Ok(()) };
        let reply = synced.and_then(|()| client.exchange(&[request])).and_then(|reply| match reply.err {
            SESSION_MOVED => Err(io::Error::other("the session has moved")),
            OPERATION_TIMEOUT => Err(io::Error::other("there was no room for it on the disk")),
            _ => Ok(reply),
        });
        let answered = self.begin.elapsed().as_nanos() as Nanos;
        let answer = match &reply {
            Ok(reply) => self.answer(action, reply).inspect_err(|error| self.record.wrong.push(error.to_string()))?,
            Err(_) => Answer::Nothing,
        };
        let session = self.record.sessions.last_mut().expect("connected");
        let is_answered = answer != Answer::Nothing;
        let answered = if is_answered { answered } else { NEVER };
        let number = session.number;
        if is_answered && matches!(action, Action::Write { .. }) {
            session.heard = sent;
        }
        self.record.operations.push(Operation { session: number, key, action, called, answered, answer });
        let reply = reply?;
        self.answers.fetch_add(1, Ordering::Relaxed);
        self.last_zxid = Zxid(reply.zxid.max(self.last_zxid.0));
        if let Answer::Read { version, .. } | Answer::Written { version, .. } = answer {
            self.versions.insert(key, version);
        }
        Ok(())
    }

    fn answer(&self, action: Action, reply: &Reply) -> io::Result<Answer> {
        let unexpected = || io::Error::other(format!("{action:?} is answered by {reply:?}"));
        match action {
            Action::Read | Action::SyncedRead => read_answer(reply).ok_or_else(unexpected),
            Action::Write { .. } if reply.err == BAD_VERSION => Ok(Answer::WrongVersion { zxid: reply.zxid }),
            Action::Write { .. } if reply.err != 0 => Err(unexpected()),
            Action::Write { .. } => {
                let stat = reply.stat();
                let is_own = stat.mzxid == reply.zxid;
                if is_own { Ok(Answer::Written { version: stat.version, zxid: reply.zxid }) } else { Err(unexpected()) }
            }
        }
    }

    fn next_value(&mut self) -> u64 {
        self.values += 1;
        self.number << 40 | self.values
    }
}
