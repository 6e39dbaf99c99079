//! Measures how long the server's own code works on a request at full load, without sockets and disk.
//!
//! ```text
//! cargo bench --bench requests -- [set|create|get] [ZNODES] [ROUNDS] [BYTES]
//! ```
//!
//! 32 connections each send 16 requests at once, with 100 bytes of data. The connections take turns in two halves:
//! while one half waits for its flush, the server orders the requests of the other half. A flush writes nothing, and
//! ends when the other half is ordered. Prints the median nanoseconds per request in all and in each part, without the
//! time to encode the requests. The part "order" includes all changes of the tree.
//!
//! The number of instructions does not depend on other load on the machine. This command counts them:
//!
//! ```text
//! valgrind --tool=callgrind --toggle-collect=requests::Server::serve BINARY set 100000 200
//! ```

use std::hint::black_box;
use std::sync::Arc;
use std::time::{Duration, Instant as Clock};

use bytes::BytesMut;
use ringkeeper_core::cnxn::{Cnxns, Progress, Settings};
use ringkeeper_core::jute::Write;
use ringkeeper_core::log::format::SegmentLink;
use ringkeeper_core::log::group_commit::Batch;
use ringkeeper_core::log::{Log, SpareSegment};
use ringkeeper_core::proto::client::{AclList, ConnectRequest};
use ringkeeper_core::proto::frame;
use ringkeeper_core::proto::op::OpCode;
use ringkeeper_core::proto::txn::{CreateKind, Txn, TxnHeader};
use ringkeeper_core::request::containers;
use ringkeeper_core::request::messages::Proposals;
use ringkeeper_core::request::pipeline::Pipeline;
use ringkeeper_core::request::prepare::Rules;
use ringkeeper_core::request::results::CommitBatch;
use ringkeeper_core::session::{self, Sessions};
use ringkeeper_core::tree::DataTree;
use ringkeeper_core::types::{CnxnId, Epoch, Instant, SessionId, WallMs, Zxid};

/// The same allocator as in the server.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const CONNECTIONS: usize = 32;
const REQUESTS_EACH: usize = 16;
const DATA_BYTES: usize = 100;
const PARENTS: usize = 32;
const SEGMENT_BYTES: u64 = 64 << 20;
const NOW: Instant = Instant(1_000_000);
const WALL: WallMs = WallMs(1_795_323_840_140);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Set,
    Create,
    Get,
}

/// A server without sockets and disk.
struct Server {
    cnxns: Cnxns,
    pipeline: Pipeline,
    log: Log,
    segments: u64,
    proposals: Proposals,
    flushing: Option<Batch>,
    output: Vec<u8>,
    /// Time in each of [`PARTS`].
    took: [Duration; PARTS.len()],
}

const PARTS: [&str; 5] = ["receive", "order", "log", "commit", "reply"];

fn path(i: usize) -> String {
    format!("/bench/p{:05}/n{i:010}", i % PARENTS)
}

fn filled(znodes: usize, bytes: usize) -> DataTree {
    let mut tree = DataTree::new();
    let parents = ["/bench".to_owned()].into_iter().chain((0..PARENTS).map(|i| format!("/bench/p{i:05}")));
    let data = vec![7; bytes];
    for (zxid, path) in (1..).zip(parents.chain((0..znodes).map(path))) {
        let header = TxnHeader { session: SessionId(1), cxid: 0, zxid: Zxid(zxid), time: WALL };
        let create = Txn::Create {
            path: path.into(),
            data: Some(data.as_slice().into()),
            acl: AclList::OPEN,
            kind: CreateKind::Plain { ephemeral: false },
            with_stat: false,
            parent_cversion: -1,
        };
        tree.apply(&header, &create);
    }
    tree
}

impl Server {
    fn new(tree: DataTree) -> Server {
        let mut cnxns = Cnxns::new(Settings::default(), tree.tree().clone());
        cnxns.serve("standalone", tree.tree().clone(), Epoch::default());
        let log = Log::new(SegmentLink { zxid: tree.tree().zxid(), ..SegmentLink::default() }, 2);
        let sessions = Sessions::new(2_000, 0, session::first_id(1, WALL, 0));
        let pipeline = Pipeline::new(tree, sessions, Rules::default(), containers::Settings::default(), true, NOW);
        let proposals = Proposals::default();
        let took = Default::default();
        Server { cnxns, pipeline, log, segments: 0, proposals, flushing: None, output: Vec::new(), took }
    }

    fn connect(&mut self) -> CnxnId {
        let id = self.cnxns.accept(NOW, "127.0.0.1:1".parse().expect("an address"));
        let mut hello = Vec::new();
        let start = frame::begin(&mut hello);
        ConnectRequest::new_session(10_000).encode(&mut hello);
        frame::end(&mut hello, start);
        assert_eq!(self.serve(&mut [(id, BytesMut::from(&hello[..]))]), 0);
        assert_eq!(self.serve(&mut []), 1);
        id
    }

    /// Handles the received requests, and ends the flush of the previous call. Returns the number of replies.
    #[inline(never)]
    fn serve(&mut self, received: &mut [(CnxnId, BytesMut)]) -> usize {
        let mut replies = 0;
        let mut since = Clock::now();
        let mut end = |took: &mut Duration| *took += std::mem::replace(&mut since, Clock::now()).elapsed();
        let [receive, order, log, commit, reply] = &mut self.took;
        for (id, input) in received {
            while self.cnxns.received(NOW, *id, input) == Progress::Again {}
            end(receive);
            let asks = self.cnxns.take_asks();
            self.pipeline.expect(asks.as_slice());
            for ask in asks {
                self.pipeline.handle(NOW, WALL, ask);
            }
            end(order);
        }
        let proposals = self.pipeline.take_proposals(std::mem::take(&mut self.proposals));
        for place in &proposals.places {
            let payload = &proposals.bytes[place.range.clone()];
            if !self.log.fits(payload.len()) {
                self.segments += 1;
                self.log.add_spare(SpareSegment { sequence: self.segments, salt: 1, bytes: SEGMENT_BYTES });
            }
            self.log.append_summed(place.zxid, payload, place.checksum);
        }
        self.proposals = proposals;
        self.proposals.bytes.clear();
        self.proposals.places.clear();
        let durable = self.flushing.take().and_then(|batch| self.log.flushed(batch));
        self.flushing = self.log.start_flush();
        end(log);
        if let Some(batch) = durable.and_then(|zxid| self.pipeline.commit(zxid)) {
            let batch: Arc<CommitBatch> = Arc::new(batch);
            end(commit);
            self.cnxns.committed(NOW, &batch);
            self.pipeline.reuse(Arc::into_inner(batch).expect("nobody else has it").results);
        }
        let mut ready: Vec<u32> = self.cnxns.take_ready().collect();
        ready.dedup();
        for slot in ready {
            self.output.clear();
            self.cnxns.take_output(CnxnId { shard: 0, slot, generation: 0 }, &mut self.output);
            replies += count(&self.output);
        }
        end(reply);
        replies
    }
}

/// Counts replies. Panics if one of them is an error.
fn count(mut replies: &[u8]) -> usize {
    let mut count = 0;
    while let Some(head) = replies.first_chunk::<4>() {
        let (reply, rest) = replies[4..].split_at(i32::from_be_bytes(*head) as usize);
        // The error code, except in the answer to a handshake, which has 37 bytes.
        assert!(reply[12..16] == [0; 4] || reply.len() == 37, "a request was refused: {reply:?}");
        count += 1;
        replies = rest;
    }
    count
}

/// The n-th number of a fixed pseudo-random sequence.
fn scattered(n: u64) -> usize {
    ((n ^ 0x9e37_79b9).wrapping_mul(0x2545_f491_4f6c_dd1d) >> 20) as usize
}

fn put_request(out: &mut BytesMut, scratch: &mut Vec<u8>, xid: i32, kind: Kind, path: &str, data: &[u8]) {
    scratch.clear();
    let start = frame::begin(scratch);
    scratch.put_int(xid);
    match kind {
        Kind::Set => {
            scratch.put_int(OpCode::SetData as i32);
            scratch.put_string(path);
            scratch.put_buffer(Some(data));
            scratch.put_int(-1);
        }
        Kind::Create => {
            scratch.put_int(OpCode::Create as i32);
            scratch.put_string(path);
            scratch.put_buffer(Some(data));
            AclList::OPEN.encode(scratch);
            scratch.put_int(0);
        }
        Kind::Get => {
            scratch.put_int(OpCode::GetData as i32);
            scratch.put_string(path);
            scratch.put_bool(false);
        }
    }
    frame::end(scratch, start);
    out.extend_from_slice(scratch);
}

fn run(kind: Kind, znodes: usize, rounds: usize, bytes: usize) {
    let mut server = Server::new(filled(znodes, bytes));
    let cnxns: Vec<CnxnId> = (0..CONNECTIONS).map(|_| server.connect()).collect();
    let (mut sent, mut answered) = (0u64, 0);
    let (mut took, mut parts) = (Vec::with_capacity(rounds), Vec::with_capacity(rounds));
    let mut scratch = Vec::new();
    server.took = Default::default();
    for round in 0..rounds {
        let half = &cnxns[round % 2 * CONNECTIONS / 2..][..CONNECTIONS / 2];
        let mut received: Vec<(CnxnId, BytesMut)> = Vec::new();
        for id in half {
            let mut input = BytesMut::with_capacity(REQUESTS_EACH * (bytes + 100));
            for _ in 0..REQUESTS_EACH {
                sent += 1;
                let number = if kind == Kind::Create { znodes + sent as usize } else { scattered(sent) % znodes };
                put_request(&mut input, &mut scratch, sent as i32, kind, &path(number), &vec![round as u8; bytes]);
            }
            received.push((*id, input));
        }
        let begin = Clock::now();
        answered += black_box(server.serve(&mut received));
        took.push(begin.elapsed());
        parts.push(std::mem::take(&mut server.took));
    }
    answered += server.serve(&mut []);
    assert_eq!(answered as u64, sent, "each request is answered once");
    let each = (CONNECTIONS / 2 * REQUESTS_EACH) as f64;
    took.sort_unstable();
    let ns = |at: usize| took[at].as_nanos() as f64 / each;
    println!(
        "{kind:?} of {znodes:>7} znodes: {:>6.0} ns a request, {:>6.0} in the best tenth",
        ns(rounds / 2),
        ns(rounds / 10)
    );
    let medians = PARTS.iter().enumerate().map(|(at, part)| {
        let (_, median, _) = parts.select_nth_unstable_by_key(rounds / 2, |took| took[at]);
        format!("{part} {:.0}", median[at].as_nanos() as f64 / each)
    });
    println!("  each part: {}", medians.collect::<Vec<_>>().join(", "));
}

/// `args` are the arguments after `requests`.
fn main() {
    // `cargo bench` adds --bench.
    let args: Vec<String> = std::env::args().skip(1).filter(|arg| !arg.starts_with("--")).collect();
    let number = |at: usize| args.get(at).map(|arg| arg.parse::<usize>().expect("a number"));
    let kinds = [(Kind::Set, "set"), (Kind::Create, "create"), (Kind::Get, "get")];
    let asked = |name: &str| args.first().is_none_or(|arg| arg == name);
    for (kind, _) in kinds.into_iter().filter(|(_, name)| asked(name)) {
        for znodes in number(1).map_or_else(|| vec![1_000, 1_000_000], |znodes| vec![znodes]) {
            run(kind, znodes, number(2).unwrap_or(2_000), number(3).unwrap_or(DATA_BYTES));
        }
    }
}
