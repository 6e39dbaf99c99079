//! A standalone server without sockets, disk and clock. It calls the core as the drivers do, in turns.

use std::collections::VecDeque;

use bytes::{Buf as _, BytesMut};
use ringkeeper_core::cnxn::{Cnxns, Progress, Settings};
use ringkeeper_core::proto::client::ConnectRequest;
use ringkeeper_core::proto::frame;
use ringkeeper_core::request::containers;
use ringkeeper_core::request::messages::Proposals;
use ringkeeper_core::request::pipeline::Pipeline;
use ringkeeper_core::request::recent_changes::SharedRecent;
use ringkeeper_core::session::{self, Sessions};
use ringkeeper_core::tree::{DataTree, ExtendedTypes};
use ringkeeper_core::types::{CnxnId, Epoch, Instant, SessionId, WallMs};
use ringkeeper_testkit::Request;

use crate::callgrind;

pub const TICK_MS: u64 = 50;
/// No session with this timeout expires during a scan.
pub const LONG_TIMEOUT_MS: i32 = 3_600_000;
/// A turn serves further connections until it has handled this many requests or bytes.
const TURN_REQUESTS: u64 = 64;
const TURN_BYTES: u64 = 16 << 10;
/// This many bytes of a frame or a snapshot are one unit of work.
pub const UNIT_BYTES: usize = 32;

pub struct Server {
    pub cnxns: Cnxns,
    pub pipeline: Pipeline,
    recent: SharedRecent,
    pub now: Instant,
    /// By slot.
    sockets: Vec<Option<Socket>>,
    /// Slots of the sockets to serve.
    ready: VecDeque<u32>,
    /// Requests and handshakes without a reply.
    unanswered: usize,
    pub events: usize,
    /// Set while instructions are counted.
    measurement: Option<Measurement>,
    pub measurements: Vec<Measurement>,
}

#[derive(Clone, Copy, Default)]
pub struct Measurement {
    pub turns: usize,
    /// Units of work: one for each frame, one for each [`UNIT_BYTES`] of it, and what the operation adds.
    pub work: usize,
}

struct Socket {
    id: CnxnId,
    input: BytesMut,
    output: BytesMut,
    /// Whether it is in the queue of sockets to serve, or paused.
    is_ready: bool,
    /// From the reply to the handshake.
    session: Option<SessionId>,
}

impl Server {
    pub fn new(outstanding_max: usize) -> Server {
        let (tree, now) = (DataTree::with_types(ExtendedTypes::On), Instant(1_000_000));
        let (timeout_min_ms, timeout_max_ms) = (TICK_MS as i32, LONG_TIMEOUT_MS);
        let watches_max = usize::MAX;
        let mut settings =
            Settings { timeout_min_ms, timeout_max_ms, outstanding_max, watches_max, ..Settings::default() };
        settings.rules.enforce_quota = true;
        let (rules, recent) = (settings.rules, SharedRecent::default());
        recent.lock().begin_term(now, tree.tree().zxid());
        let mut cnxns = Cnxns::new(settings, tree.tree().clone());
        cnxns.replay_from(recent.clone());
        cnxns.serve("standalone", tree.tree().clone(), Epoch::default());
        let sessions = Sessions::new(TICK_MS, 0, session::first_id(1, WallMs(1), 0));
        let sweep = containers::Settings { check_interval_ms: TICK_MS, per_minute_max: 1 << 30, never_used_ms: 0 };
        Server {
            cnxns,
            pipeline: Pipeline::new(tree, sessions, rules, sweep, true, now),
            recent,
            now,
            sockets: Vec::new(),
            ready: VecDeque::new(),
            unanswered: 0,
            events: 0,
            measurement: None,
            measurements: Vec::new(),
        }
    }

    /// Counts the turns of `operation`, which has `work` units besides its frames.
    pub fn measure<T>(&mut self, work: usize, operation: impl FnOnce(&mut Server) -> T) -> T {
        self.measurement = Some(Measurement { turns: 0, work });
        let result = operation(self);
        self.measurements.extend(self.measurement.take());
        result
    }

    /// Work during which a shard serves nobody else.
    pub fn turn<T>(&mut self, work: impl FnOnce(&mut Server) -> T) -> T {
        self.pipeline.end_turn();
        let Some(measurement) = &mut self.measurement else { return work(self) };
        measurement.turns += 1;
        callgrind::count(|| work(self))
    }

    /// Opens a connection with a new session for each of `count` clients.
    pub fn connect(&mut self, count: usize, timeout_ms: i32) -> Vec<CnxnId> {
        self.shake_hands((0..count).map(|_| ConnectRequest::new_session(timeout_ms)))
    }

    pub fn reconnect(&mut self, sessions: &[SessionId]) -> Vec<CnxnId> {
        self.shake_hands(sessions.iter().map(|&session| ConnectRequest {
            session,
            password: session::password(session).to_vec(),
            ..ConnectRequest::new_session(LONG_TIMEOUT_MS)
        }))
    }

    /// The clients close their sockets. Returns their sessions.
    pub fn disconnect(&mut self, clients: &[CnxnId]) -> Vec<SessionId> {
        let sessions = clients.iter().filter_map(|id| self.sockets[id.slot as usize].take()?.session).collect();
        for some in clients.chunks(TURN_REQUESTS as usize) {
            self.turn(|server| some.iter().for_each(|id| server.cnxns.disconnected(*id)));
        }
        self.run();
        sessions
    }

    /// The client stops reading, or reads again.
    pub fn pause(&mut self, client: CnxnId, is_paused: bool) {
        self.sockets[client.slot as usize].as_mut().expect("the client is connected").is_ready = is_paused;
        self.wake(client.slot);
        self.run();
    }

    /// Sends the requests at once, and waits for their replies.
    pub fn call(&mut self, client: CnxnId, requests: impl IntoIterator<Item = Request>) {
        self.call_all(&[client], &requests.into_iter().collect::<Vec<_>>());
    }

    /// Like [`Server::call`], with the same requests from each client.
    pub fn call_all(&mut self, clients: &[CnxnId], requests: &[Request]) {
        for client in clients {
            requests.iter().for_each(|request| self.send(*client, &request.encoded(1)));
        }
        self.run();
    }

    /// Lets a tick of the ordering shard pass: expiry of sessions, the sweep, and reclamation.
    pub fn tick_ordering(&mut self) {
        self.now = self.now.after_ms(TICK_MS);
        self.turn(|server| server.pipeline.tick(server.now, server.wall(), None));
        self.run();
    }

    pub fn tick_clients(&mut self) {
        self.turn(|server| {
            server.cnxns.tick(server.now);
            server.order();
        });
        self.cnxns.take_events();
        self.run();
    }

    pub fn session(&self, client: CnxnId) -> SessionId {
        self.sockets[client.slot as usize].as_ref().and_then(|socket| socket.session).expect("the client is connected")
    }

    pub fn add_work(&mut self, units: usize) {
        self.measurement.iter_mut().for_each(|measurement| measurement.work += units);
    }

    pub fn wall(&self) -> WallMs {
        WallMs(self.now.0 as i64)
    }

    fn shake_hands(&mut self, requests: impl Iterator<Item = ConnectRequest>) -> Vec<CnxnId> {
        let accept = |request: ConnectRequest| {
            let id = self.cnxns.accept(self.now, ([127, 0, 0, 1], 1).into());
            self.sockets.resize_with(self.sockets.len().max(id.slot as usize + 1), || None);
            let (input, output) = Default::default();
            self.sockets[id.slot as usize] = Some(Socket { id, input, output, is_ready: false, session: None });
            let mut payload = Vec::new();
            request.encode(&mut payload);
            self.send(id, &payload);
            id
        };
        let clients = requests.map(accept).collect();
        self.run();
        clients
    }

    fn send(&mut self, client: CnxnId, payload: &[u8]) {
        let socket = self.sockets[client.slot as usize].as_mut().expect("the client is connected");
        socket.input.extend_from_slice(&(payload.len() as i32).to_be_bytes());
        socket.input.extend_from_slice(payload);
        self.unanswered += 1;
        self.add_frame(payload.len());
        self.wake(client.slot);
    }

    fn add_frame(&mut self, bytes: usize) {
        self.add_work(1 + bytes / UNIT_BYTES);
    }

    fn wake(&mut self, slot: u32) {
        if let Some(socket) = &mut self.sockets[slot as usize]
            && !std::mem::replace(&mut socket.is_ready, true)
        {
            self.ready.push_back(slot);
        }
    }

    /// Takes turns until nothing is left to do. A flush lasts until no connection can send more.
    fn run(&mut self) {
        loop {
            self.cnxns.take_ready().collect::<Vec<_>>().into_iter().for_each(|slot| self.wake(slot));
            if !self.ready.is_empty() {
                self.serve_some();
            } else if self.pipeline.has_deferred() || self.pipeline.has_expired() {
                self.turn(Server::order_deferred);
            } else if self.pipeline.has_proposals() {
                self.turn(Server::commit);
            } else if self.cnxns.has_deferred_work() {
                self.turn(|server| server.cnxns.run_deferred());
            } else {
                return assert_eq!(self.unanswered, 0, "every request gets a reply");
            }
        }
    }

    fn serve_some(&mut self) {
        let served = self.turn(|server| {
            let handled = |cnxns: &Cnxns| (cnxns.counters().received, cnxns.counters().received_bytes);
            let ((requests, bytes), mut served) = (handled(&server.cnxns), Vec::new());
            while handled(&server.cnxns).0 - requests < TURN_REQUESTS
                && handled(&server.cnxns).1 - bytes < TURN_BYTES
                && let Some(slot) = server.ready.pop_front()
            {
                let Some(socket) = &mut server.sockets[slot as usize] else { continue };
                let progress = server.cnxns.received(server.now, socket.id, &mut socket.input);
                let mut output = Vec::new();
                server.cnxns.take_output(socket.id, &mut output);
                served.push((slot, progress, output));
            }
            server.order();
            served
        });
        for (slot, progress, output) in served {
            self.read(slot, output);
            if matches!(progress, Progress::Again | Progress::Full) {
                self.wake(slot);
            }
        }
    }

    /// The client reads its output.
    fn read(&mut self, slot: u32, mut output: Vec<u8>) {
        let mut socket = self.sockets[slot as usize].take().expect("it was served");
        while !output.is_empty() {
            socket.output.extend_from_slice(&output);
            output.clear();
            self.cnxns.take_output(socket.id, &mut output);
        }
        while frame::is_whole(&socket.output) {
            let bytes = socket.output.get_i32() as usize;
            let mut payload = socket.output.split_to(bytes);
            self.add_frame(bytes);
            if socket.session.is_none() {
                payload.advance(8);
                socket.session = Some(SessionId(payload.get_i64()));
                assert_ne!(socket.session, Some(SessionId::NONE), "the handshake succeeds");
            } else if payload.get_i32() == -1 {
                self.events += 1;
                continue;
            } else {
                let (_zxid, error) = (payload.get_i64(), payload.get_i32());
                assert_eq!(error, 0, "every request succeeds");
            }
            self.unanswered -= 1;
        }
        socket.is_ready = false;
        self.sockets[slot as usize] = Some(socket);
    }

    fn order(&mut self) {
        let wall = self.wall();
        for mut ask in self.cnxns.take_ordering_requests() {
            let admitted = if self.pipeline.admits(&mut ask) { Some(ask) } else { self.pipeline.defer(ask) };
            if let Some(ask) = admitted {
                self.pipeline.handle(self.now, wall, ask);
            }
        }
        self.pipeline.take_replies().iter().for_each(|answer| self.cnxns.on_ordering_reply(self.now, answer));
    }

    /// Continues the work that earlier turns of the ordering shard have left.
    fn order_deferred(&mut self) {
        let wall = self.wall();
        while let Some(ask) = self.pipeline.next_admitted() {
            self.pipeline.handle(self.now, wall, ask);
        }
        self.pipeline.expire_batch(self.now, wall, None);
        self.order();
    }

    fn commit(&mut self) {
        self.pipeline.take_proposals(Proposals::default());
        let batch = self.pipeline.commit(self.pipeline.head().tree().zxid()).expect("there are proposals");
        self.recent.lock().add(self.now, batch.tree.zxid(), &batch.results.changes);
        self.cnxns.committed(self.now, &batch);
        self.pipeline.reuse(batch.results);
        self.order();
    }
}
