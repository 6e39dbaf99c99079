//! Measures how much work a server does while a bystander waits for a reply.
//!
//! The measure is the CPU time of the shards that serve the bystander, so a server that has to wait for a core is not
//! charged. But this process may have to wait too, and notice a reply late. So each wait is a pair of bounds:
//!
//! ```text
//! look   send   look   look, no reply yet   reply arrives   look, reply   send   look, reply
//!               |<------- at least ------>|
//! |<------------------------ no pause of the shard is longer ------------------------------>|
//! ```
//!
//! An overloaded machine moves the bounds apart, and [`verdict`](super::verdict) always uses the more lenient one.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use ringkeeper_core::types::Zxid;
use ringkeeper_testkit::*;

use super::requests::{call_all, wait_until};
use crate::stalls;

/// The pause between two looks at the clocks and the sockets.
const LOOK_INTERVAL: Duration = Duration::from_millis(2);
const MIB: f64 = (1 << 20) as f64;
/// The znode that the bystanders read and write.
pub const ZNODE: &str = "/bystander";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Quantity {
    /// The longest wait of a read on a client shard with its own thread, in ms of CPU time.
    Read,
    /// The same on the thread that also orders the writes.
    OrderingRead,
    /// The longest wait of a write, in ms of CPU time of its client shard or of the ordering shard.
    Write,
    /// The CPU time of all shards for the whole job, in ms.
    CpuTime,
    /// How far the peak of memory is above the memory before and after the job, in MiB.
    ExtraMemory,
    /// The peak of memory in MiB.
    Memory,
    Elections,
}

#[derive(Clone, Copy, Default, Debug)]
pub struct Bounds {
    pub lower: f64,
    pub upper: f64,
}

impl Bounds {
    fn exactly(value: f64) -> Bounds {
        Bounds { lower: value, upper: value }
    }
}

pub type Measurement = BTreeMap<Quantity, Bounds>;

/// The thread of a shard.
pub struct Shard {
    name: String,
    task: PathBuf,
    schedstat: File,
}

impl Shard {
    pub fn all_of(server: &Server) -> Vec<Shard> {
        let open = |(name, task): (String, PathBuf)| {
            let schedstat = File::open(task.join("schedstat")).expect("the kernel counts the CPU time of threads");
            Shard { name, task, schedstat }
        };
        stalls::shards(server).into_iter().map(open).collect()
    }

    /// While the thread runs, the kernel updates this only at each timer tick, which comes every 1 to 10 ms.
    fn cpu_ms(&self) -> f64 {
        number_in(&self.schedstat, 0) / 1e6
    }

    fn orders(&self) -> bool {
        self.name == "ordering"
    }

    /// A shard sleeps only when no job has further steps.
    fn is_asleep(&self) -> bool {
        let stat = fs::read_to_string(self.task.join("stat")).expect("the server runs");
        stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('S'))
    }
}

/// The field with this index in a file of `/proc`.
fn number_in(file: &File, index: usize) -> f64 {
    let mut bytes = [0; 128];
    let length = file.read_at(&mut bytes, 0).expect("the server runs");
    let text = str::from_utf8(&bytes[..length]).expect("it is ASCII");
    text.split(' ').nth(index).and_then(|field| field.parse().ok()).expect("it is a number")
}

/// The index of the shard that serves a client: the one that is busy while only this client sends requests.
pub fn shard_of(client: &mut Client, shards: &[Shard]) -> usize {
    const BUSY_MS: f64 = 2.0;
    if shards.len() == 1 {
        return 0;
    }
    wait_until("the shards to sleep", || shards.iter().all(Shard::is_asleep));
    let reads = vec![exists(ZNODE, false); 500];
    let mut busiest = 0;
    let mut rounds = 0;
    wait_until("one shard to be the busiest", || {
        // The other shards have periodic work, which grows with their connections.
        rounds += 1;
        let before: Vec<f64> = shards.iter().map(Shard::cpu_ms).collect();
        (0..rounds).for_each(|_| call_all(client, &reads));
        let mut spent: Vec<(f64, usize)> = (0..shards.len()).map(|at| (shards[at].cpu_ms() - before[at], at)).collect();
        spent.sort_by(|a, b| b.0.total_cmp(&a.0));
        busiest = spent[0].1;
        spent[0].0 > BUSY_MS + 2.0 * spent[1].0
    });
    busiest
}

/// The CPU time that a shard needs for one read of its client.
pub fn small_request_ms(client: &mut Client, shard: &Shard) -> f64 {
    const REQUESTS: u32 = 300;
    let before_ms = shard.cpu_ms();
    (0..REQUESTS).for_each(|_| _ = client.call(&exists(ZNODE, false)));
    (shard.cpu_ms() - before_ms) / f64::from(REQUESTS)
}

/// A client that sends one small request after the other.
pub struct Bystander {
    client: Client,
    request: Request,
    quantity: Quantity,
    /// The indexes of the shards for which it waits.
    shards: Vec<usize>,
    /// The epoch in its last reply.
    epoch: u32,
}

impl Bystander {
    pub fn reader(client: Client, shard: usize, shards: &[Shard]) -> Bystander {
        let quantity = if shards[shard].orders() { Quantity::OrderingRead } else { Quantity::Read };
        Bystander::new(client, exists(ZNODE, false), quantity, vec![shard])
    }

    pub fn writer(client: Client, shard: usize, shards: &[Shard]) -> Bystander {
        let ordering = shards.iter().position(Shard::orders).expect("a shard orders the writes");
        Bystander::new(client, set(ZNODE, Some(b"x")), Quantity::Write, vec![shard, ordering])
    }

    fn new(mut client: Client, request: Request, quantity: Quantity, shards: Vec<usize>) -> Bystander {
        let epoch = Zxid(client.call(&request).zxid).epoch();
        Bystander { client, request, quantity, shards, epoch }
    }

    /// The most CPU time that one of its shards has spent between two looks at the clocks.
    fn spent_ms(&self, earlier: &[f64], later: &[f64]) -> f64 {
        self.shards.iter().map(|shard| later[*shard] - earlier[*shard]).fold(0.0, f64::max)
    }

    /// Whether a reply has arrived, or the connection has ended.
    fn is_readable(&self) -> bool {
        let socket = self.client.wire.socket();
        socket.set_nonblocking(true).expect("it is a socket");
        let peeked = socket.peek(&mut [0]);
        socket.set_nonblocking(false).expect("it is a socket");
        !peeked.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    }
}

/// The waits of one bystander during a job. Each vector has the CPU times of all shards at one look.
struct Waits<'a> {
    bystander: &'a mut Bystander,
    longest: Bounds,
    before_previous_request: Vec<f64>,
    before_request: Vec<f64>,
    /// `None` while it has no request.
    after_request: Option<Vec<f64>>,
    is_connected: bool,
}

impl Waits<'_> {
    fn send(&mut self, shards: &[Shard]) {
        self.before_previous_request = std::mem::replace(&mut self.before_request, cpu_times(shards));
        self.bystander.client.send(&self.bystander.request);
        self.after_request = Some(cpu_times(shards));
    }

    /// Takes the reply if it has arrived.
    fn look(&mut self, shards: &[Shard]) {
        let Some(after_request) = &self.after_request else { return };
        // The order matters: these times count only if the reply is still missing afterwards.
        let times = cpu_times(shards);
        if !self.bystander.is_readable() {
            self.longest.lower = self.longest.lower.max(self.bystander.spent_ms(after_request, &times));
            return;
        }
        let upper = self.bystander.spent_ms(&self.before_previous_request, &cpu_times(shards));
        self.longest.upper = self.longest.upper.max(upper);
        self.after_request = None;
        match self.bystander.client.try_next() {
            Some(Frame::Reply(reply)) => {
                reply.ok();
                self.bystander.epoch = Zxid(reply.zxid).epoch();
            }
            Some(Frame::Event(event)) => panic!("a bystander has no watch, but gets {event:?}"),
            None => self.is_connected = false,
        }
    }
}

fn cpu_times(shards: &[Shard]) -> Vec<f64> {
    shards.iter().map(Shard::cpu_ms).collect()
}

/// The memory of a server without its mapped files.
pub struct Memory(File);

impl Memory {
    pub fn of(server: &Server) -> Memory {
        let path = Path::new("/proc").join(server.pid().as_raw_nonzero().to_string()).join("statm");
        Memory(File::open(path).expect("the server runs"))
    }

    pub fn mib(&self) -> f64 {
        (number_in(&self.0, 1) - number_in(&self.0, 2)).max(0.0) * rustix::param::page_size() as f64 / MIB
    }
}

/// Runs a job in another thread, until the shards have nothing left to do for it. Returns the measurement, and whether
/// all bystanders are still connected.
pub fn measure(
    bystanders: &mut [Bystander],
    shards: &[Shard],
    memory: &Memory,
    job: impl FnOnce() + Send,
) -> (Measurement, bool) {
    let settle = || shards.iter().for_each(|shard| wait_until("a shard to sleep", || shard.is_asleep()));
    settle();
    let newest_epoch = |waits: &[Waits<'_>]| waits.iter().map(|it| it.bystander.epoch).max().unwrap_or_default();
    let begin = cpu_times(shards);
    let mut all_waits = Vec::new();
    for bystander in bystanders {
        all_waits.push(Waits {
            bystander,
            longest: Bounds::default(),
            before_previous_request: begin.clone(),
            before_request: begin.clone(),
            after_request: None,
            is_connected: true,
        });
    }
    let first_epoch = newest_epoch(&all_waits);
    let before_mib = memory.mib();
    let mut peak_mib = before_mib;
    thread::scope(|scope| {
        let job = scope.spawn(|| {
            job();
            settle();
        });
        while !job.is_finished() {
            let idle = all_waits.iter_mut().filter(|waits| waits.is_connected && waits.after_request.is_none());
            idle.for_each(|waits| waits.send(shards));
            thread::sleep(LOOK_INTERVAL);
            all_waits.iter_mut().for_each(|waits| waits.look(shards));
            peak_mib = peak_mib.max(memory.mib());
        }
    });
    wait_until("the last replies to the bystanders", || {
        all_waits.iter_mut().for_each(|waits| waits.look(shards));
        all_waits.iter().all(|waits| waits.after_request.is_none())
    });

    let cpu_ms = cpu_times(shards).iter().sum::<f64>() - begin.iter().sum::<f64>();
    let mut measurement = Measurement::from([
        (Quantity::CpuTime, Bounds::exactly(cpu_ms)),
        (Quantity::ExtraMemory, Bounds::exactly((peak_mib - before_mib.max(memory.mib())).max(0.0))),
        (Quantity::Memory, Bounds::exactly(peak_mib)),
        (Quantity::Elections, Bounds::exactly((newest_epoch(&all_waits) - first_epoch).into())),
    ]);
    measurement.extend(all_waits.iter().map(|waits| (waits.bystander.quantity, waits.longest)));
    (measurement, all_waits.iter().all(|waits| waits.is_connected))
}
