//! One server in memory, for unit tests and fuzzers. Its disk works only on request, and the test carries out actions
//! for other servers and clients.

use bytes::Bytes;

use super::actions::{Action, for_each_action};
use super::disk_work::{DiskWork, Step, StepResult};
use super::ordering::{Engine, OrderingState};
use crate::log::format::SegmentLink;
use crate::log::{Log, SpareSegment};
use crate::proto::txn::LoggedTxn;
use crate::request::messages::OrderingRequest;
use crate::tree::DataTree;
use crate::tree::snapshot_format::{Decoder, Encoder, Framing, SnapshotSource};
use crate::types::{Instant, WallMs, Zxid};
use crate::zab::effect::Epochs;
use crate::zab::history::{History, Limits};
use crate::zab::peer::{DataCondition, Event, Peer};

/// Size of a log segment, unless a transaction needs more.
const SEGMENT_BYTES: u64 = 1 << 20;

/// The data that survives the end of a server's process.
#[derive(Clone, Default)]
pub struct Disk {
    /// The epochs that were saved last.
    pub epochs: Epochs,
    /// The state of the only snapshot.
    pub base: DataTree,
    /// The durable transactions after it.
    pub log: Vec<(Zxid, Bytes)>,
    pub condition: DataCondition,
    /// Whether a server has ever found its history unusable.
    pub was_set_aside: bool,
}

impl Disk {
    /// The state and history that a start finds.
    pub fn recover(&self, limits: Limits) -> (DataTree, History) {
        let mut history = History::new(self.base.tree().zxid(), limits);
        let data_tree = self.replay(None, |zxid, payload| history.push(zxid, payload));
        (data_tree, history)
    }

    /// The newest state on disk.
    pub fn state(&self) -> DataTree {
        self.replay(None, |_, _| {})
    }

    fn replay(&self, until: Option<Zxid>, mut seen: impl FnMut(Zxid, Bytes)) -> DataTree {
        let mut data_tree = self.base.clone();
        for (zxid, payload) in self.log.iter().take_while(|(zxid, _)| until.is_none_or(|until| *zxid <= until)) {
            let logged = LoggedTxn::decode(payload).expect("what is logged can be read");
            assert!(zxid.follows(data_tree.tree().zxid()), "{zxid} after {}", data_tree.tree().zxid());
            data_tree.apply(&logged.header, &logged.txn);
            seen(*zxid, payload.clone());
        }
        data_tree
    }

    /// Loses everything but the epochs and the fact that data was lost.
    pub fn lose_history(&mut self) {
        self.base = DataTree::new();
        self.log = Vec::new();
        self.condition = DataCondition::Lost;
    }
}

pub struct Node {
    ordering: OrderingState,
    /// Transactions in the log that are not durable, oldest first.
    unflushed: Vec<(Zxid, Bytes)>,
    segment: u64,
}

impl Node {
    /// A server that has just started, with a log up to `last`.
    pub fn new(engine: Engine, last: Zxid) -> Node {
        let log = Log::new(SegmentLink { zxid: last, ..SegmentLink::default() }, 1);
        Node { ordering: OrderingState::new(engine, log), unflushed: Vec::new(), segment: 0 }
    }

    /// The server's peer. Panics on a standalone server.
    pub fn peer(&self) -> &Peer {
        let Engine::Ensemble(peer) = &self.ordering.engine else { panic!("a standalone server has no peers") };
        peer
    }

    /// See [`Node::peer`].
    pub fn peer_mut(&mut self) -> &mut Peer {
        let Engine::Ensemble(peer) = &mut self.ordering.engine else { panic!("a standalone server has no peers") };
        peer
    }

    /// Transactions in the log that are not durable, oldest first.
    pub fn unflushed(&self) -> &[(Zxid, Bytes)] {
        &self.unflushed
    }

    /// Passes events to the server of an ensemble, and takes one turn: appends to the log, and returns the remaining
    /// actions.
    pub fn handle_events(
        &mut self,
        now: Instant,
        wall: WallMs,
        events: impl IntoIterator<Item = Event>,
    ) -> Vec<Action> {
        self.ordering.handle_events(now, wall, events);
        self.turns(now, wall)
    }

    /// Orders requests, and takes one turn.
    pub fn order(
        &mut self,
        now: Instant,
        wall: WallMs,
        requests: impl Iterator<Item = OrderingRequest>,
    ) -> Vec<Action> {
        self.ordering.order(now, wall, requests.collect::<Vec<_>>().drain(..));
        self.turns(now, wall)
    }

    /// Handles timeouts, and takes one turn.
    pub fn tick(&mut self, now: Instant, wall: WallMs) -> Vec<Action> {
        self.ordering.tick(now, wall);
        self.turns(now, wall)
    }

    /// Takes one turn, and further ones while work is left.
    fn turns(&mut self, now: Instant, wall: WallMs) -> Vec<Action> {
        let mut actions = self.turn(now);
        while self.ordering.has_deferred_work() {
            self.ordering.run_deferred(now, wall);
            actions.extend(self.turn(now));
        }
        actions
    }

    fn turn(&mut self, now: Instant) -> Vec<Action> {
        let output = self.ordering.pump(now);
        let logged = self.ordering.unlogged().map(|(zxid, payload)| (zxid, Bytes::copy_from_slice(payload)));
        self.unflushed.extend(logged);
        let mut actions = Vec::new();
        for_each_action(output, |action| actions.push(action));
        self.ordering.write_log();
        while self.ordering.is_stalled() {
            self.segment += 1;
            let bytes = SEGMENT_BYTES.max(self.ordering.wanted_segment_bytes());
            self.ordering.log.add_spare(SpareSegment { sequence: self.segment, salt: self.segment, bytes });
            self.ordering.write_log();
        }
        actions
    }

    /// Makes the log durable. Returns the resulting actions; `None` if it was already durable.
    pub fn flush(&mut self, now: Instant, wall: WallMs, disk: &mut Disk) -> Option<Vec<Action>> {
        let mut durable = None;
        while let Some(batch) = self.ordering.log.start_flush() {
            durable = self.ordering.log.flushed(batch).or(durable);
        }
        let durable = durable?;
        let count = self.unflushed.partition_point(|(zxid, _)| *zxid <= durable);
        disk.log.extend(self.unflushed.drain(..count));
        let committed = self.ordering.commit(now, wall, durable).map(Box::new).map(Action::Publish);
        Some(committed.into_iter().chain(self.turns(now, wall)).collect())
    }

    /// Completes disk work. Returns the event for the server.
    pub fn work(&mut self, disk: &mut Disk, (mut work, mut step): (DiskWork, Step)) -> Event {
        loop {
            let done = match step {
                Step::SaveEpochs(epochs) | Step::SaveEpochsLater(epochs, _) => {
                    disk.epochs = epochs;
                    StepResult::Written
                }
                Step::ReadBack(until) => StepResult::Read(Box::new(disk.replay(until, |_, _| {})), false),
                Step::Cut(zxid, _) => {
                    let is_there = disk.base.tree().zxid() == zxid || disk.log.iter().any(|(at, _)| *at == zxid);
                    if is_there {
                        self.ordering.restart_log(zxid);
                        disk.log.retain(|(at, _)| *at <= zxid);
                    }
                    StepResult::Cut(is_there)
                }
                Step::Replace(source) => {
                    self.ordering.restart_log(source.tree.zxid());
                    disk.base = received(&source, source.tree.zxid());
                    disk.log = Vec::new();
                    disk.condition = DataCondition::Good;
                    StepResult::Written
                }
                Step::KeepFiles => StepResult::Moved(String::new()),
                Step::SetAside => {
                    self.ordering.restart_log(Zxid::ZERO);
                    disk.lose_history();
                    disk.was_set_aside = true;
                    StepResult::Moved(String::new())
                }
                Step::Emit(event) => return event,
                Step::Fail(why) => panic!("{why}"),
            };
            step = work.next(Ok(done));
        }
    }
}

/// The state of a learner that receives this snapshot after a SNAP packet with that zxid.
pub fn received(source: &SnapshotSource, zxid: Zxid) -> DataTree {
    let mut decoder = Decoder::new(Framing::Stream, zxid);
    for chunk in encode(source) {
        assert_eq!(decoder.feed(&chunk).expect("it was written"), chunk.len(), "the stream is one piece");
    }
    decoder.finish(&[]).expect("it was written").data_tree
}

/// The stream of a snapshot, in chunks.
pub fn encode(source: &SnapshotSource) -> Vec<Vec<u8>> {
    let mut encoder = Encoder::new(source, Framing::Stream);
    let next = || {
        let mut chunk = Vec::new();
        encoder.next_chunk(&mut chunk).then_some(chunk)
    };
    std::iter::from_fn(next).collect()
}
