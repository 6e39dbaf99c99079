//! A minimal server for the ZooKeeper client protocol. It shows the lowest latency and CPU time of a durable write on a
//! machine, and what each feature of io_uring is worth. It trusts its input, and nothing reads its log: keep no data in
//! it.
//!
//! `benches/beside_floor` runs it.

#![allow(unsafe_code)]

mod log;
mod net;
mod relay;
mod ring;
mod tree;
use log::Log;
use net::Net;
use relay::{Doorbell, Inbox, Msg};
use ring::{Kind, Ring};
use std::collections::VecDeque;
use tree::{Packet, Tree};

const USAGE: &str = "floor [name=value ..]
  port=25100 file=floor.log   cores=    e.g. 0 or 0,1: where the threads run (the first has the connections)
  ring=defer|coop|plain            SINGLE_ISSUER+DEFER_TASKRUN, COOP_TASKRUN, or neither
  recv=multi|single|poll           multishot with provided buffers, one receive at a time, poll and recvfrom
  buffers=64 buffer=32768          provided buffers (a power of two) and the bytes of each
  send=quiet|ring|call             through the ring without and with a completion each, sendto
  fixed=1|0                        registered files and log buffers
  flights=1 batch=1                most flushes at once; records that are worth a flush beside another
  spin=0                           microseconds to look at the ring before sleeping
  cut=none|log|tree                one thread; log on the second; tree and log on the second
  wake=ring|eventfd|futex          how one thread wakes the other";

#[derive(Clone)]
pub struct Options {
    port: u16,
    file: String,
    cores: Vec<usize>,
    ring: String,
    recv: String,
    buffers: usize,
    buffer: usize,
    send: String,
    fixed: bool,
    flights: usize,
    batch: usize,
    spin: u64,
    cut: String,
    wake: String,
}

fn options() -> Options {
    let mut o = Options {
        port: 25100,
        file: "floor.log".into(),
        cores: vec![],
        ring: "defer".into(),
        recv: "multi".into(),
        buffers: 64,
        buffer: 32768,
        send: "quiet".into(),
        fixed: true,
        flights: 1,
        batch: 1,
        spin: 0,
        cut: "none".into(),
        wake: "ring".into(),
    };
    for a in std::env::args().skip(1) {
        let Some((k, v)) = a.split_once('=') else {
            println!("{USAGE}");
            std::process::exit(2)
        };
        let n = || v.parse::<usize>().unwrap_or_else(|_| panic!("{a}: not a number"));
        match k {
            "port" => o.port = n() as u16,
            "file" => o.file = v.into(),
            "cores" => o.cores = v.split(',').filter_map(|c| c.parse().ok()).collect(),
            "ring" => o.ring = v.into(),
            "recv" => o.recv = v.into(),
            "buffers" => o.buffers = n(),
            "buffer" => o.buffer = n(),
            "send" => o.send = v.into(),
            "fixed" => o.fixed = n() != 0,
            "flights" => o.flights = n(),
            "batch" => o.batch = n(),
            "spin" => o.spin = n() as u64,
            "cut" => o.cut = v.into(),
            "wake" => o.wake = v.into(),
            _ => {
                println!("{USAGE}");
                std::process::exit(2)
            }
        }
    }
    o
}

fn pin(o: &Options, thread: usize) {
    let Some(&core) = o.cores.get(thread) else { return };
    // SAFETY: an all-zero set is an empty one.
    unsafe {
        let mut s: libc::cpu_set_t = std::mem::zeroed();
        libc::CPU_SET(core, &mut s);
        libc::sched_setaffinity(0, size_of::<libc::cpu_set_t>(), &s);
    }
}
fn now() -> i64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_millis() as i64
}

/// Where log records go: a log of this thread, or the other thread.
enum Journal<'a> {
    Here(Log),
    Away { to: &'a Inbox, records: Packet, given: u64, durable: u64 },
}

/// The tree, the log, and the replies that wait for it.
struct Core<'a> {
    tree: Tree,
    journal: Journal<'a>,
    held: Packet,
    flights: VecDeque<Msg>,
    spare: Vec<Packet>,
}
impl<'a> Core<'a> {
    fn new(journal: Journal<'a>) -> Self {
        Core { tree: Tree::new(), journal, held: Packet::default(), flights: VecDeque::new(), spare: vec![] }
    }

    fn request(&mut self, conn: u32, frame: &[u8]) {
        if !self.tree.serve(conn, frame, &mut self.held) {
            return;
        }
        match &mut self.journal {
            Journal::Here(log) => log.append(self.tree.zxid, frame),
            Journal::Away { records, .. } => records.push(conn, self.tree.zxid, frame),
        }
    }

    /// Starts a flush if one is due, and gives the replies that may leave to `out`. Reads wait for the writes before
    /// them.
    fn end_of_turn(&mut self, ring: &mut Ring, mut out: impl FnMut(&mut Ring, &mut Packet)) {
        let (started, durable) = match &mut self.journal {
            Journal::Here(log) => (log.flush(ring), log.durable),
            Journal::Away { to, records, given, durable } => (
                (!records.is_empty()).then(|| {
                    *given += 1;
                    to.give(ring, (*given, std::mem::replace(records, self.spare.pop().unwrap_or_default())));
                    *given
                }),
                *durable,
            ),
        };
        if let Some(seq) = started {
            self.flights.push_back((seq, std::mem::replace(&mut self.held, self.spare.pop().unwrap_or_default())));
        }
        while self.flights.front().is_some_and(|f| f.0 <= durable) {
            let mut p = self.flights.pop_front().unwrap().1;
            out(ring, &mut p);
            self.keep(p);
        }
        let idle = self.flights.is_empty()
            && match &self.journal {
                Journal::Here(log) => log.idle(),
                Journal::Away { records, .. } => records.is_empty(),
            };
        if idle && !self.held.is_empty() {
            out(ring, &mut self.held);
            self.held.clear();
        }
    }
    fn keep(&mut self, mut p: Packet) {
        if self.spare.len() < 8 {
            p.clear();
            self.spare.push(p);
        }
    }
}

/// The thread with the connections. `away`: the other thread's inbox and this one's.
fn front(o: &Options, away: Option<(&Inbox, &Inbox)>) {
    pin(o, 0);
    let mut ring = Ring::new(o);
    let mut net = Net::new(o, &mut ring);
    let mut bell = away.map(|(_, mine)| Doorbell::new(mine, &ring));
    let mut core = match (&away, o.cut.as_str()) {
        (Some((to, _)), "log") => {
            Some(Core::new(Journal::Away { to, records: Packet::default(), given: 0, durable: 0 }))
        }
        (None, _) => Some(Core::new(Journal::Here(Log::new(o, &ring)))),
        _ => None, // requests go to the other thread as they are
    };
    let (mut requests, mut spare) = (Packet::default(), Vec::<Packet>::new());
    loop {
        let wait = bell.as_mut().is_none_or(|b| b.may_sleep(&mut ring));
        let done = ring.turn(wait);
        let all_out = ring.io.submission().is_empty();
        if let Some(b) = &bell {
            b.awake();
        }
        if let Some(c) = &mut core {
            c.tree.now = now();
        }
        for d in &done {
            match d.kind {
                Kind::Accept => net.accepted(&mut ring, d),
                Kind::Recv => match &mut core {
                    Some(c) => net.received(&mut ring, d, &mut |id, f| c.request(id, f)),
                    None => net.received(&mut ring, d, &mut |id, f| requests.push(id, 0, f)),
                },
                Kind::Send => net.sent(&mut ring, d),
                Kind::Flush => {
                    if let Some(Core { journal: Journal::Here(log), .. }) = &mut core {
                        log.written(d.id, d.res)
                    }
                }
                Kind::Wake => {
                    if let Some(b) = &mut bell {
                        b.rang()
                    }
                }
            }
        }
        ring.recycle(done);
        if all_out {
            net.settle();
        }
        if let Some((to, mine)) = away {
            for (seq, p) in mine.take() {
                match &mut core {
                    Some(c) => {
                        c.keep(p);
                        if let Journal::Away { durable, .. } = &mut c.journal {
                            *durable = seq
                        }
                    }
                    None => {
                        net.reply(&p);
                        if spare.len() < 8 {
                            spare.push(p)
                        }
                    }
                }
            }
            if !requests.is_empty() {
                let mut next = spare.pop().unwrap_or_default();
                next.clear();
                to.give(&mut ring, (0, std::mem::replace(&mut requests, next)));
            }
        }
        if let Some(c) = &mut core {
            c.end_of_turn(&mut ring, |_, p| net.reply(p));
        }
        net.send(&mut ring);
    }
}

/// The thread behind: the log, with the tree or without.
fn back(o: &Options, to: &Inbox, mine: &Inbox) {
    pin(o, 1);
    let mut ring = Ring::new(o);
    let mut bell = Doorbell::new(mine, &ring);
    let mut core = Core::new(Journal::Here(Log::new(o, &ring)));
    let (mut last, mut flights, mut spare) = (0, VecDeque::new(), Vec::<Packet>::new());
    loop {
        let wait = bell.may_sleep(&mut ring);
        let done = ring.turn(wait);
        bell.awake();
        core.tree.now = now();
        let Journal::Here(log) = &mut core.journal else { unreachable!() };
        for d in &done {
            if d.kind == Kind::Flush { log.written(d.id, d.res) } else { bell.rang() }
        }
        ring.recycle(done);
        if o.cut == "tree" {
            for (_, p) in mine.take() {
                p.each(|id, _, f| core.request(id, f));
                core.keep(p);
            }
            let mut replies = spare.pop().unwrap_or_default();
            core.end_of_turn(&mut ring, |_, p| {
                if replies.is_empty() {
                    std::mem::swap(&mut replies, p)
                } else {
                    p.each(|c, z, b| replies.push(c, z, b))
                }
            });
            if replies.is_empty() {
                spare.push(replies)
            } else {
                to.give(&mut ring, (0, replies));
                if let Some(p) = core.spare.pop() {
                    spare.push(p)
                }
            }
        } else {
            for (seq, p) in mine.take() {
                p.each(|_, z, f| log.append(z, f));
                last = seq;
                core.spare.push(p);
            }
            if let Some(s) = log.flush(&mut ring) {
                flights.push_back((s, last));
            }
            let mut durable = None;
            while flights.front().is_some_and(|f| f.0 <= log.durable) {
                durable = flights.pop_front().map(|f| f.1);
            }
            if let Some(seq) = durable {
                to.give(&mut ring, (seq, core.spare.pop().unwrap_or_default()));
            }
        }
    }
}

fn main() {
    let o = options();
    if o.cut == "none" {
        return front(&o, None);
    }
    let (a, b) = (Inbox::new(&o.wake), Inbox::new(&o.wake));
    std::thread::scope(|s| {
        s.spawn(|| back(&o, &a, &b));
        front(&o, Some((&b, &a)));
    });
}
