//! Servers that are killed under load.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use ringkeeper_core::proto::client::Password;
use ringkeeper_core::types::SessionId;
use ringkeeper_storage::log::segments;
use ringkeeper_storage::snapshot;
use ringkeeper_testkit::*;

const WORKERS: usize = 3;
const KEYS: u64 = 4;
/// Greatest number of unanswered requests of a worker.
const OUTSTANDING_MAX: u64 = 8;

/// The state that one worker has written.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
struct State {
    /// The value of each key, which only increases.
    values: BTreeMap<u64, u64>,
    nodes: BTreeSet<u64>,
    ephemerals: BTreeSet<u64>,
    numbered: BTreeSet<i32>,
    /// The number of all creations so far in the parent of the numbered znodes, which determines the next name.
    creations: i32,
}

#[derive(Clone, Copy, Debug)]
enum Op {
    Set { key: u64, value: u64, padding: usize },
    Create(u64),
    Delete(u64),
    CreateEphemeral(u64),
    DeleteEphemeral(u64),
    CreateNumbered,
    DeleteNumbered(i32),
}

impl State {
    fn apply(&mut self, op: Op) {
        match op {
            Op::Set { key, value, .. } => drop(self.values.insert(key, value)),
            Op::Create(node) => assert!(self.nodes.insert(node)),
            Op::Delete(node) => assert!(self.nodes.remove(&node)),
            Op::CreateEphemeral(node) => assert!(self.ephemerals.insert(node)),
            Op::DeleteEphemeral(node) => assert!(self.ephemerals.remove(&node)),
            Op::CreateNumbered => {
                self.numbered.insert(self.creations);
                self.creations += 1;
            }
            Op::DeleteNumbered(number) => assert!(self.numbered.remove(&number)),
        }
    }
}

/// An additional session that the worker may close before the kill.
struct Side {
    session: SessionId,
    password: Password,
    path: String,
    created: bool,
    closed: Known,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Known {
    No,
    /// Requested, but not acknowledged.
    Maybe,
    Yes,
}

struct Worker {
    root: String,
    random: Random,
    client: Client,
    /// After all acknowledged requests.
    acknowledged: State,
    /// After all requests that were sent.
    sent: State,
    /// Unacknowledged requests with their xids.
    waiting: VecDeque<(i32, Op)>,
    sides: Vec<Side>,
    next: u64,
    acknowledgements: u64,
}

impl Worker {
    fn new(server: &Server, number: usize, random: Random) -> Worker {
        let root = format!("/w{number}");
        let mut client = server.client();
        client.call(&create(&root, None)).ok();
        for part in ["values", "nodes", "ephemerals", "numbered"] {
            client.call(&create(&format!("{root}/{part}"), None)).ok();
        }
        let mut worker = Worker {
            root,
            random,
            client,
            acknowledged: State::default(),
            sent: State::default(),
            waiting: VecDeque::new(),
            sides: Vec::new(),
            next: 1,
            acknowledgements: 0,
        };
        for key in 0..KEYS {
            worker.client.call(&create(&worker.value_path(key), Some(b"0"))).ok();
            worker.acknowledged.values.insert(key, 0);
        }
        worker.sent = worker.acknowledged.clone();
        worker
    }

    fn value_path(&self, key: u64) -> String {
        format!("{}/values/{key}", self.root)
    }

    fn choose(&mut self) -> Op {
        self.next += 1;
        let some = |random: &mut Random, set: &BTreeSet<u64>| {
            set.iter().nth(random.below(set.len().max(1) as u64) as usize).copied()
        };
        match self.random.below(16) {
            0 | 1 => Op::Create(self.next),
            2 => some(&mut self.random, &self.sent.nodes).map_or(Op::Create(self.next), Op::Delete),
            3 if self.sent.ephemerals.len() < 10 => Op::CreateEphemeral(self.next),
            3 | 4 => some(&mut self.random, &self.sent.ephemerals)
                .map_or(Op::CreateEphemeral(self.next), Op::DeleteEphemeral),
            5 | 6 => Op::CreateNumbered,
            // The newest one, because its number must not be reused.
            7 => self.sent.numbered.last().copied().map_or(Op::CreateNumbered, Op::DeleteNumbered),
            kind => {
                let padding = if kind == 15 { self.random.below(150_000) } else { self.random.below(200) };
                Op::Set { key: self.random.below(KEYS), value: self.next, padding: padding as usize }
            }
        }
    }

    fn request(&self, op: Op) -> Request {
        let root = &self.root;
        match op {
            Op::Set { key, value, padding } => {
                let mut data = value.to_string().into_bytes();
                data.resize(data.len() + padding, b' ');
                set(&self.value_path(key), Some(&data))
            }
            Op::Create(node) => create(&format!("{root}/nodes/{node}"), Some(b"node")),
            Op::Delete(node) => delete(&format!("{root}/nodes/{node}"), -1),
            Op::CreateEphemeral(node) => create_ephemeral(&format!("{root}/ephemerals/{node}")),
            Op::DeleteEphemeral(node) => delete(&format!("{root}/ephemerals/{node}"), -1),
            Op::CreateNumbered => create_sequential(&format!("{root}/numbered/")),
            Op::DeleteNumbered(number) => delete(&format!("{root}/numbered/{number:010}"), -1),
        }
    }

    /// Writes until the connection ends. Adds the acknowledged writes to `total`.
    fn load(&mut self, address: &str, total: &AtomicU64) {
        if self.open_side(address).is_none() {
            return;
        }
        loop {
            let room = OUTSTANDING_MAX - self.waiting.len() as u64;
            let ops: Vec<Op> = (0..self.random.below(room) + 1)
                .map(|_| {
                    let op = self.choose();
                    self.sent.apply(op);
                    op
                })
                .collect();
            let requests: Vec<Request> = ops.iter().map(|op| self.request(*op)).collect();
            let xids = self.client.pipeline(&requests);
            self.waiting.extend(xids.into_iter().zip(ops));
            let rest = self.random.below(OUTSTANDING_MAX - 1);
            while self.waiting.len() as u64 > rest {
                let Some(frame) = self.client.try_next() else { return };
                let Frame::Reply(reply) = frame else { panic!("{frame:?}, but nothing is watched") };
                let (xid, op) = self.waiting.pop_front().expect("something waits");
                assert_eq!((reply.xid, reply.err), (xid, 0), "{op:?}");
                if let Op::CreateNumbered = op {
                    let expected = format!("{}/numbered/{:010}", self.root, self.acknowledged.creations);
                    assert_eq!(reply.path(), expected, "numbers go up by one and are never used again");
                }
                self.acknowledged.apply(op);
                self.acknowledgements += 1;
                total.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Opens a session, creates an ephemeral in it, and closes or abandons it. `None` if the server is gone.
    fn open_side(&mut self, address: &str) -> Option<()> {
        // The server may already be gone, so connecting or reading can fail.
        let mut client = Client::shake_hands(Wire::try_dial(address)?, &new_session(SESSION_TIMEOUT_MS))?;
        let path = format!("{}/side-{}", self.root, self.next);
        let (session, password) = (client.session, client.password);
        self.sides.push(Side { session, password, path: path.clone(), created: false, closed: Known::No });
        let side = self.sides.last_mut().expect("just pushed");
        client.send(&create_ephemeral(&path));
        client.try_next()?;
        side.created = true;
        if self.random.below(2) == 0 {
            side.closed = Known::Maybe;
            client.send(&CLOSE_SESSION);
            client.try_next()?;
            side.closed = Known::Yes;
        }
        Some(())
    }

    /// Compares the server's state after a restart with the acknowledged and the sent requests.
    fn verify(&mut self, server: &Server) {
        let (session, password) = (self.client.session, self.client.password);
        self.client = Client::attach(&server.address(), session, &password)
            .unwrap_or_else(|| panic!("the session of {} is lost", self.root));
        let found = self.read();
        // A session's requests are executed in order, so the state contains all acknowledged requests and then the
        // first few of the others.
        let mut state = self.acknowledged.clone();
        let mut candidates = self.waiting.drain(..);
        while state != found {
            let Some((_, op)) = candidates.next() else {
                drop(candidates);
                panic!(
                    "{}: found {found:?}, which is no state between what was acknowledged, {:?}, and what was sent, {:?}",
                    self.root, self.acknowledged, self.sent
                )
            };
            state.apply(op);
        }
        drop(candidates);
        self.acknowledged = found.clone();
        self.sent = found;
        for side in std::mem::take(&mut self.sides) {
            self.verify_side(server, &side);
        }
    }

    fn verify_side(&mut self, server: &Server, side: &Side) {
        let found = self.client.call(&exists(&side.path, false)).err == 0;
        let attached = Client::attach(&server.address(), side.session, &side.password);
        match (side.closed, &attached) {
            (Known::Yes, Some(_)) => panic!("session {} was closed and is there", side.session),
            (Known::No, None) => panic!("session {} is lost", side.session),
            (_, None) => assert!(!found, "{} outlived its session", side.path),
            (_, Some(_)) => assert!(found || !side.created, "{} is lost, its session is not", side.path),
        }
        if let Some(mut client) = attached {
            client.call(&CLOSE_SESSION).ok();
            self.client.call(&sync("/")).ok();
            assert_eq!(self.client.call(&exists(&side.path, false)).err, -101);
        }
    }

    fn read(&mut self) -> State {
        let mut state = State::default();
        for key in 0..KEYS {
            let (data, _) = self.client.call(&get(&self.value_path(key), false)).data();
            let text = String::from_utf8(data.expect("not null")).expect("digits");
            state.values.insert(key, text.trim_end().parse().expect("a number"));
        }
        let mut names = |part: &str| {
            let (names, stat) = self.client.call(&children(&format!("{}/{part}", self.root), false)).children();
            (names.into_iter().map(|name| name.parse::<u64>().expect("a number")).collect::<BTreeSet<_>>(), stat)
        };
        state.nodes = names("nodes").0;
        let (numbered, stat) = names("numbered");
        state.numbered = numbered.into_iter().map(|number| number as i32).collect();
        state.creations = (stat.cversion + stat.num_children) / 2;
        state.ephemerals = names("ephemerals").0;
        for node in &state.ephemerals {
            let stat = self.client.call(&exists(&format!("{}/ephemerals/{node}", self.root), false)).stat();
            assert_eq!(stat.ephemeral_owner, self.client.session.0);
        }
        state
    }
}

#[test]
fn acknowledged_writes_survive_10_kills() {
    kill_under_load(10);
}

#[test]
#[ignore = "slow; part of the suite `processes-short`"]
fn acknowledged_writes_survive_200_kills() {
    kill_under_load(200);
}

fn kill_under_load(kills_min: u64) {
    let mut random = Random::from_environment();
    // Small segments and many snapshots, so that kills interrupt those too. One shard, because on two cores several
    // write too little between two kills.
    let mut server = Server::run("ringkeeper.segmentBytes=1048576\nsnapCount=400\nringkeeper.clientShards=1\n");
    let mut workers: Vec<Worker> =
        (0..WORKERS).map(|number| Worker::new(&server, number, random.fork(number as u64))).collect();
    let begin = Instant::now();
    let mut starting = Duration::ZERO;
    let mut kills = 0;
    // Every start begins a segment, so there must be more of them than starts. That may take more kills.
    let is_enough = |server: &Server, kills: u64| {
        let last = segments::list(&server.log_dir()).expect("it can be read").pop().expect("there is a log").0;
        let snapshots = snapshot::list(&server.log_dir()).expect("it can be read").len();
        kills >= kills_min && last > kills + kills_min * 3 / 20 && snapshots >= 3
    };
    while kills < kills_min || !is_enough(&server, kills) {
        assert!(kills < 5 * kills_min, "no further segments or snapshots: the load cannot have been one");
        let address = server.address();
        // About 200 writes fill a segment.
        let writes = random.below(400);
        let total = AtomicU64::new(0);
        thread::scope(|scope| {
            let loads: Vec<_> =
                workers.iter_mut().map(|worker| scope.spawn(|| worker.load(&address, &total))).collect();
            while total.load(Ordering::Relaxed) < writes && !loads.iter().any(|load| load.is_finished()) {
                thread::sleep(Duration::from_millis(1));
            }
            server.kill();
        });
        if random.below(10) == 0 {
            // Kill it again during the start.
            server.spawn();
            thread::sleep(Duration::from_micros(random.below(30_000)));
            server.kill();
        }
        let start = Instant::now();
        server.start();
        starting += start.elapsed();
        for worker in &mut workers {
            worker.verify(&server);
        }
        kills += 1;
        if kills % 50 == 0 {
            println!("{kills} kills in {:?}", begin.elapsed());
        }
    }
    let acknowledged: u64 = workers.iter().map(|worker| worker.acknowledgements).sum();
    println!("{acknowledged} writes; a start takes {:?} on average", starting / kills as u32);
    server.stop();
    server.start();
    for worker in &mut workers {
        worker.verify(&server);
    }
}

#[test]
fn segments_are_used_again_and_the_log_stays_in_one_piece() {
    let mut server = Server::run("ringkeeper.segmentBytes=1048576\nsnapCount=60\n");
    let mut client = server.client();
    client.call(&create("/a", None)).ok();
    let data = vec![b'x'; 100_000];
    let mut version = 0;
    // A segment has room for ten of these writes. It is reused only after three snapshots.
    for round in 0..12 {
        for _ in 0..60 {
            version = client.call(&set("/a", Some(&data))).stat().version;
        }
        if round % 2 == 1 {
            let (session, password) = (client.session, client.password);
            server.kill();
            server.start();
            client = Client::attach(&server.address(), session, &password).expect("the session is there");
            assert_eq!(client.call(&exists("/a", false)).stat().version, version, "round {round}");
        }
    }
    assert!(snapshot::list(&server.log_dir()).expect("it can be read").len() >= 3);
    // Each start begins another segment, and segments from before the start are reused once snapshots cover them.
    assert!(segment_numbers(&server)[0] > 1, "{:?}", segment_numbers(&server));
}

#[test]
fn a_crash_loop_does_not_leave_a_whole_segment_each_time() {
    const SEGMENT_BYTES: u64 = 4 << 20;
    let mut server = Server::run(&format!("ringkeeper.segmentBytes={SEGMENT_BYTES}\n"));
    for round in 0..15 {
        server.client().call(&create(&format!("/{round}"), None)).ok();
        server.kill();
        server.start();
    }
    assert_eq!(server.client().call(&exists("/", false)).stat().num_children, 1 + 15);
    server.kill();
    let files = segments::list(&server.log_dir()).expect("it can be listed");
    let bytes: u64 = files.iter().map(|(_, path)| path.metadata().expect("it is there").len()).sum();
    // The last two that were used, and two prepared ones.
    assert!(bytes < 5 * SEGMENT_BYTES, "{bytes} bytes in {} files", files.len());
}

fn segment_numbers(server: &Server) -> Vec<u64> {
    segments::list(&server.log_dir()).expect("it can be listed").into_iter().map(|(number, _)| number).collect()
}

#[test]
fn a_used_segment_is_not_forgotten_when_it_cannot_be_made_ready() {
    let server = Server::run("ringkeeper.segmentBytes=1048576\nsnapCount=20\n");
    let mut client = server.client();
    client.call(&create("/a", None)).ok();
    let data = vec![b'x'; 100_000];
    // Write until there are segments to reuse.
    wait_for("the first segment to be used again", || {
        client.call(&set("/a", Some(&data))).ok();
        (segment_numbers(&server)[0] > 1).then_some(())
    });
    // A file cannot be renamed to a directory. The next few segments may already exist, but not this one.
    let blocked = segment_numbers(&server).last().expect("there is one") + 4;
    let obstacle = server.log_dir().join(format!("ringlog.{blocked:016x}.tmp"));
    fs::create_dir(&obstacle).expect("it can be made");
    // More writes than the existing segments have room for, so some wait.
    let requests = vec![set("/a", Some(&data)); 70];
    client.pipeline(&requests);
    wait_for("a failure", || server.printed().contains("Cannot prepare a log segment").then_some(()));
    fs::remove_dir(&obstacle).expect("it can be removed");
    for _ in &requests {
        client.next_reply().ok();
    }
    assert!(server.printed().contains("The log has room again"));
    wait_for("all to be used again", || {
        client.call(&set("/a", Some(&data))).ok();
        (segment_numbers(&server)[0] > blocked).then_some(())
    });
}

#[test]
fn old_snapshots_are_purged_beside_new_ones() {
    let mut server = Server::run("snapCount=20\nautopurge.purgeInterval=1\n");
    let mut client = server.client();
    client.call(&create("/a", None)).ok();
    let snapshots = |server: &Server| snapshot::list(&server.log_dir()).expect("it can be read");
    wait_for("more snapshots than are kept", || {
        client.call(&set("/a", Some(b"data"))).ok();
        (snapshots(&server).len() > 4).then_some(())
    });
    server.stop();
    server.start();
    // The first hourly purge runs at the start.
    let kept = wait_for("a purge", || Some(snapshots(&server)).filter(|kept| kept.len() == 3));
    let (version, last) = (server.client().call(&exists("/a", false)).stat().version, kept[0].zxid);
    assert!(version > 20);
    let mut client = server.client();
    wait_for("a snapshot after a purge", || {
        client.call(&set("/a", Some(b"data"))).ok();
        (snapshots(&server)[0].zxid > last).then_some(())
    });
}

/// Otherwise a server with much data would write more snapshot data than its clients write.
#[test]
fn a_large_snapshot_is_not_repeated_for_a_few_small_writes() {
    let mut server = Server::run("");
    let mut client = server.client();
    let data = vec![b'x'; 1_000_000];
    for number in 0..20 {
        client.call(&create(&format!("/{number}"), Some(&data))).ok();
    }
    server.stop();
    let newest = |server: &Server| snapshot::list(&server.log_dir()).expect("it can be read")[0].zxid;
    let large = newest(&server);

    server.configure("snapCount=20\n");
    server.start();
    let mut client = server.client();
    let mut last_small = 0;
    for _ in 0..300 {
        last_small = client.call(&set("/0", Some(b"small"))).zxid;
    }
    // The next one is due when the log is as large as the snapshot.
    for _ in 0..21 {
        client.call(&set("/0", Some(&data))).ok();
    }
    wait_for("the next snapshot", || {
        client.call(&set("/0", Some(b"small"))).ok();
        Some(newest(&server)).filter(|zxid| *zxid > large)
    });
    let snapshots = snapshot::list(&server.log_dir()).expect("it can be read");
    let early = snapshots.iter().find(|snapshot| snapshot.zxid > large && snapshot.zxid.0 <= last_small);
    assert!(early.is_none(), "small writes have caused a snapshot after {large}");
}

#[test]
fn a_record_larger_than_a_segment_survives_a_restart() {
    let mut server = Server::run("ringkeeper.segmentBytes=1048576\n");
    let mut client = server.client();
    client.call(&create("/a", None)).ok();
    let data = vec![b'x'; 1_048_575 - set("/a", Some(b"")).encoded(0).len()];
    client.call(&set("/a", Some(&data))).ok();
    client.call(&set("/a", Some(b"small"))).ok();
    server.kill();
    server.start();
    let (data, stat) = server.client().call(&get("/a", false)).data();
    assert_eq!((data.as_deref(), stat.version), (Some(&b"small"[..]), 2));
}
