//! The work of one connection in a load of single requests: which request is next, and what its reply must be.

use ringkeeper_core::proto::ErrorCode;
use ringkeeper_core::proto::client::ReplyHeader;

use crate::event_loop::EventLoop;
use crate::options::Spread;
use crate::request::{Kind, ParentContext, Payloads, RepliedRequest, Template, Versions};

/// The work of a connection in a phase: operations on the children of one parent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Lane {
    pub parent: u32,
    pub mix: Mix,
    /// The first sequence number.
    pub first: u32,
    /// Sequence numbers go from 0 up to this and then start again. `None` if they only grow.
    pub around: Option<u32>,
    /// How often each sequence number below `around` is used.
    pub spread: Spread,
    /// Whether no other connection writes these children.
    pub is_exclusive: bool,
    /// Number of operations. `u64::MAX` means until the phase ends.
    pub operations: u64,
}

/// The types of the operations.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mix {
    /// All of one kind.
    Only(Kind),
    /// This percentage of gets. The others are sets.
    Reads(u32),
}

impl Lane {
    /// No operations.
    pub fn idle() -> Lane {
        Lane::growing(0, Kind::Sync, 0, 0)
    }

    /// `operations` operations of one kind, each on the next child.
    pub fn growing(parent: u32, kind: Kind, first: u32, operations: u64) -> Lane {
        let mix = Mix::Only(kind);
        let spread = Spread::Turns;
        Lane { parent, mix, first, around: None, spread, is_exclusive: false, operations }
    }
}

/// A fast random number generator (xorshift).
struct Random(u32);

impl Random {
    fn next(&mut self) -> u32 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 17;
        self.0 ^= self.0 << 5;
        self.0
    }

    /// A random number below `limit`.
    fn pick(&mut self, spread: Spread, limit: u32) -> u32 {
        let share = f64::from(self.next()) / (f64::from(u32::MAX) + 1.0);
        let picked = match spread {
            // The density of limit^x falls like 1/x.
            Spread::Skewed => f64::from(limit).powf(share) - 1.0,
            Spread::Even | Spread::Turns => f64::from(limit) * share,
        };
        (picked as u32).min(limit - 1)
    }
}

/// An unanswered request.
#[derive(Clone, Copy)]
pub struct Pending {
    /// When the request was due. In a closed loop, when it was made.
    pub due_ns: u64,
    sequence: u32,
    pub kind: Kind,
    /// Whether the request was also sent on a lost connection, so that it may have been executed already.
    pub is_repeated: bool,
}

/// The position of a connection in its lane.
pub struct Cursor {
    /// The remaining work.
    pub lane: Lane,
    /// The sequence number of the next request.
    pub next_sequence: u32,
    /// The versions of children that only this connection writes.
    pub versions: Versions,
    /// In the order of [`REQUESTS`].
    templates: Vec<Template>,
    /// Only for the mix and the spread. Never 0.
    random: Random,
}

impl Cursor {
    pub fn idle() -> Cursor {
        let lane = Lane::idle();
        let versions = Versions::default();
        Cursor { lane, next_sequence: 0, versions, templates: Vec::new(), random: Random(1) }
    }

    pub fn assign(&mut self, lane: Lane, below: ParentContext<'_>) {
        self.templates = REQUESTS.map(|kind| Template::new(kind, below)).into();
        self.next_sequence = lane.first;
        self.random = Random(lane.parent.wrapping_mul(0x9e37_79b9) | 1);
        // During a sweep, the children and their known versions stay, even over a step without work.
        if lane.is_exclusive && self.versions.is_empty() {
            self.versions = Versions::new(lane.around.unwrap_or(0));
        }
        self.lane = lane;
    }

    /// Chooses the next request of the lane, which must not be finished.
    pub fn advance(&mut self, due_ns: u64) -> Pending {
        assert!(self.lane.operations > 0, "a request beyond the end of the lane");
        if self.lane.operations != u64::MAX {
            self.lane.operations -= 1;
        }
        let kind = match self.lane.mix {
            Mix::Only(kind) => kind,
            Mix::Reads(percent) => {
                if self.random.next() % 100 < percent {
                    Kind::Get
                } else {
                    Kind::Set
                }
            }
        };
        let around = self.lane.around;
        let sequence = match (self.lane.spread, around) {
            (Spread::Turns, _) | (_, None) => {
                let sequence = self.next_sequence;
                self.next_sequence += if kind == Kind::Multi { self.templates[place(kind)].parts() } else { 1 };
                if let Some(around) = around
                    && self.next_sequence >= around
                {
                    self.next_sequence -= around;
                }
                sequence
            }
            (spread, Some(around)) => self.random.pick(spread, around),
        };
        Pending { due_ns, sequence, kind, is_repeated: false }
    }

    /// Queues a request on connection `i`.
    pub fn send(&mut self, io: &mut EventLoop<Pending>, i: usize, pending: Pending, payloads: &Payloads) {
        let template = &mut self.templates[place(pending.kind)];
        io.send(i, pending, |out, xid| template.append(out, xid, pending.sequence, self.lane.around, payloads));
    }

    /// Checks a reply on connection `i`, and records its faults.
    pub fn check(
        &mut self,
        io: &mut EventLoop<Pending>,
        i: usize,
        pending: Pending,
        header: ReplyHeader,
        body: &[u8],
        payloads: &Payloads,
    ) {
        let Pending { kind, sequence, is_repeated, .. } = pending;
        let zxid = header.zxid.0;
        let is_done_before =
            is_repeated && matches!((kind, header.err), (Kind::Create, NODE_EXISTS) | (Kind::Delete, NO_NODE));
        if header.err != 0 && !is_done_before {
            return io.faults.refused(kind, header.err);
        }
        let connection = &mut io.connections[i];
        if zxid < connection.zxid.0 {
            io.faults
                .wrong(|| format!("{}: zxid 0x{zxid:x} after 0x{:x}", connection.link.server(), connection.zxid.0));
        }
        connection.zxid = header.zxid;
        let template = &self.templates[place(kind)];
        let replied = RepliedRequest { sequence, around: self.lane.around, zxid };
        if !is_done_before && let Err(what) = template.check(body, replied, payloads, &mut self.versions) {
            let server = connection.link.server();
            let kind = kind.name();
            let parent = self.lane.parent;
            io.faults.wrong(|| format!("{server}: {kind} of p{parent:05}/n{sequence:010}: {what}"));
        }
    }

    /// Whether only the reply to closeSession is missing, so that the server may close the connection.
    pub fn is_closing(&self) -> bool {
        self.lane.mix == Mix::Only(Kind::Close)
    }
}

const NODE_EXISTS: i32 = ErrorCode::NodeExists as i32;
const NO_NODE: i32 = ErrorCode::NoNode as i32;

/// The requests that a lane can make.
const REQUESTS: [Kind; 7] = [Kind::Set, Kind::Create, Kind::Get, Kind::Delete, Kind::Multi, Kind::Close, Kind::Sync];

/// The index of its template.
fn place(kind: Kind) -> usize {
    match kind {
        Kind::Close => 5,
        Kind::Sync => 6,
        // The first kinds have the same order in both lists.
        kind => kind as usize,
    }
}
