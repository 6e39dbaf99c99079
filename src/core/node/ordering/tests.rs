use std::sync::Arc;

use super::*;
use crate::jute::Write as _;
use crate::log::BATCH_BYTES_MAX;
use crate::log::format::SegmentLink;
use crate::proto::client::AclList;
use crate::proto::frame::Request;
use crate::proto::keeper::Dialect;
use crate::proto::op::CreateMode;
use crate::request::containers;
use crate::request::messages::OrderingReply;
use crate::request::prepare::Rules;
use crate::request::writes::{Writer, Writes};
use crate::session::Sessions;
use crate::types::SessionId;

mod long_work;

const SEGMENT_BYTES: u64 = 8192;
/// With this, less than a sixteenth of the segment is left.
const FILLER_BYTES: usize = 3600;
const CNXN: CnxnId = CnxnId { shard: 0, slot: 0, generation: 0 };
const OTHER_CNXN: CnxnId = CnxnId { slot: 1, ..CNXN };

/// An operation with its body.
type Write = (OpCode, Vec<u8>);

fn write(session: SessionId, xid: i32, op: Write) -> OrderingRequest {
    writes(CNXN, session, xid, vec![op])
}

fn writes(cnxn: CnxnId, session: SessionId, first_xid: i32, ops: Vec<Write>) -> OrderingRequest {
    let mut frames = Vec::new();
    for (xid, (op, body)) in (first_xid..).zip(&ops) {
        Request { xid, op: *op as i32, body }.put(&mut frames);
    }
    let writer = Writer { cnxn, session, ids: Arc::default(), dialect: Dialect::Zookeeper };
    OrderingRequest::Writes(Writes::new(writer, frames.into(), ops.len()))
}

fn create(path: &str, bytes: usize) -> Write {
    create_as(path, bytes, CreateMode::Persistent)
}

fn create_as(path: &str, bytes: usize, mode: CreateMode) -> Write {
    let mut body = Vec::new();
    body.put_string(path);
    body.put_buffer(Some(&vec![0; bytes]));
    AclList::OPEN.encode(&mut body);
    body.put_int(mode as i32);
    (OpCode::Create, body)
}

fn delete(path: &str) -> Write {
    let mut body = Vec::new();
    body.put_string(path);
    body.put_int(-1);
    (OpCode::Delete, body)
}

fn reconnect(cnxn: CnxnId, session: SessionId) -> OrderingRequest {
    let password = crate::session::password(session).to_vec();
    OrderingRequest::Attach { cnxn, session, timeout_ms: 10_000, password }
}

fn close() -> Write {
    (OpCode::CloseSession, Vec::new())
}

/// A standalone server with one session, on a full disk: its last segment has room only for deletes.
fn on_a_full_disk() -> (OrderingState, SessionId) {
    let (ordering, session) = on_a_full_disk_after(create("/filler", FILLER_BYTES));
    assert!(ordering.is_short_of_room(RESERVED_FOR_DELETES, 0, 0));
    (ordering, session)
}

/// The same, and `filler` has filled the segment.
fn on_a_full_disk_after(filler: Write) -> (OrderingState, SessionId) {
    let sessions = Sessions::new(500, 0, SessionId(1 << 56));
    let settings = containers::Settings::default();
    let pipeline = Pipeline::new(DataTree::new(), sessions, Rules::default(), settings, false, Instant(0));
    let mut log = Log::new(SegmentLink::default(), 1);
    log.add_spare(SpareSegment { sequence: 1, bytes: SEGMENT_BYTES, salt: 7 });
    let mut ordering = OrderingState::new(Engine::Standalone(Box::new(pipeline)), log);
    let session = open_session(&mut ordering, CNXN);
    ordering.order(Instant(0), WallMs(0), vec![write(session, 0, filler)].drain(..));
    take_turn(&mut ordering);
    ordering.out_of_segments = true;
    let last = ordering.log.last_zxid();
    ordering.commit(Instant(0), WallMs(0), last);
    assert!(!ordering.is_short_of_room(RESERVED_FOR_EXPIRY, 0, 0));
    (ordering, session)
}

fn open_session(ordering: &mut OrderingState, cnxn: CnxnId) -> SessionId {
    let open = OrderingRequest::OpenSession { cnxn, timeout_ms: 30_000, session: None };
    ordering.order(Instant(0), WallMs(0), vec![open].drain(..));
    take_turn(ordering);
    *ordering.safe_state().unwrap().0.sessions().keys().max().expect("it was opened")
}

fn has(ordering: &OrderingState, path: &str) -> bool {
    ordering.safe_state().unwrap().0.tree().get(path).is_some()
}

fn take_turn(ordering: &mut OrderingState) -> Output {
    let output = ordering.pump(Instant(0));
    ordering.write_log();
    output
}

#[test]
fn a_batch_is_full_only_for_several_clients() {
    let (mut ordering, session) = on_a_full_disk();
    ordering.out_of_segments = false;
    ordering.log.add_spare(SpareSegment { sequence: 2, bytes: 16 * BATCH_BYTES_MAX as u64, salt: 7 });
    let set = |slot, bytes| {
        let mut body = Vec::new();
        body.put_string("/filler");
        body.put_buffer(Some(&vec![0; bytes]));
        body.put_int(-1);
        writes(CnxnId { slot, ..CNXN }, session, 1, vec![(OpCode::SetData, body)])
    };
    let alone = Instant(SINGLE_WRITER_MS);
    ordering.order(alone, WallMs(0), vec![set(0, BATCH_BYTES_MAX)].drain(..));
    assert!(!ordering.is_batch_full(), "there is one client");
    ordering.order(alone, WallMs(0), vec![set(1, 1)].drain(..));
    assert!(ordering.is_batch_full());
    ordering.pump(alone);
    ordering.write_log();
    assert!(ordering.is_batch_full(), "it is in the log, and no flush has begun");
    while let Some(batch) = ordering.log.start_flush() {
        ordering.log.flushed(batch);
    }
    assert!(!ordering.is_batch_full());
}

#[test]
fn ephemeral_znodes_can_be_listed_on_a_full_disk() {
    let (mut ordering, session) = on_a_full_disk();
    let list = |xid| write(session, xid, (OpCode::GetEphemerals, b"\0\0\0\x01/".to_vec()));
    ordering.order(Instant(0), WallMs(0), vec![list(1)].drain(..));
    assert_eq!(ordering.blocked.requests.len(), 0);
    ordering.order(Instant(0), WallMs(0), vec![write(session, 2, create("/a", 0)), list(3)].drain(..));
    assert_eq!(ordering.blocked.requests.len(), 2, "replies keep their order");
}

#[test]
fn a_session_can_end_on_a_full_disk_and_replies_keep_their_order() {
    let (mut ordering, session) = on_a_full_disk();
    let ops = [create("/a", 0), close(), create("/b", 0)];
    let requests = ops.into_iter().zip(1..).map(|(op, xid)| write(session, xid, op));
    ordering.order(Instant(0), WallMs(0), requests.collect::<Vec<_>>().drain(..));
    assert_eq!(ordering.blocked.requests.len(), 3);
    ordering.tick(Instant(LOG_SPACE_TIMEOUT_MS), WallMs(0));
    assert_eq!(ordering.blocked.requests.len(), 3, "they wait for room");
    ordering.tick(Instant(LOG_SPACE_TIMEOUT_MS + 1), WallMs(0));
    assert_eq!(ordering.blocked.requests.len(), 0);
    let mut replied: Vec<i32> = Vec::new();
    let replies = take_turn(&mut ordering).replies;
    replied.extend(replies.iter().filter_map(|answer| match answer {
        OrderingReply::Replied(_, results) => results.iter().next()?.to.map(|(_, xid)| xid),
        _ => None,
    }));
    let last = ordering.log.last_zxid();
    let batch = ordering.commit(Instant(0), WallMs(0), last).expect("the session has ended");
    replied.extend(batch.results.iter().filter_map(|commit| commit.to.map(|(_, xid)| xid)));
    assert_eq!(replied, [1, 2, 3]);
    assert!(ordering.safe_state().unwrap().0.sessions().is_empty());
}

#[test]
fn on_a_full_disk_a_reconnect_passes_writes_but_not_a_close() {
    for (ops, waiting) in [(vec![create("/a", 0)], 1), (vec![create("/a", 0), close()], 3)] {
        let (mut ordering, session) = on_a_full_disk();
        let mut requests: Vec<_> = ops.into_iter().zip(1..).map(|(op, xid)| write(session, xid, op)).collect();
        requests.push(reconnect(CnxnId { shard: 0, slot: 9, generation: 0 }, session));
        ordering.order(Instant(0), WallMs(0), requests.drain(..));
        assert_eq!(ordering.blocked.requests.len(), waiting);
        ordering.tick(Instant(LOG_SPACE_TIMEOUT_MS + 1), WallMs(0));
        assert_eq!(ordering.blocked.requests.len(), 0);
    }
}

/// Otherwise it would wait for a segment, and nothing else could be logged.
#[test]
fn a_large_write_waits_on_a_full_disk_while_small_ones_continue() {
    let (mut ordering, session) = on_a_full_disk_after(create("/filler", FILLER_BYTES / 4));
    let other = OrderingRequest::OpenSession { cnxn: OTHER_CNXN, timeout_ms: 30_000, session: None };
    ordering.order(Instant(0), WallMs(0), vec![write(session, 1, create("/a", FILLER_BYTES)), other].drain(..));
    take_turn(&mut ordering);
    assert!(ordering.blocked.requests.len() == 1 && !ordering.is_stalled());
    assert_eq!(ordering.safe_state().unwrap().0.sessions().len(), 2);
    assert!(ordering.take_released().is_none());
    ordering.tick(Instant(LOG_SPACE_TIMEOUT_MS + 1), WallMs(0));
    assert_eq!(ordering.blocked.requests.len(), 0, "it gets an error");
    // A segment on the way counts as room.
    ordering.out_of_segments = false;
    ordering.order(Instant(0), WallMs(0), vec![write(session, 3, create("/a", FILLER_BYTES))].drain(..));
    assert!(take_turn(&mut ordering).replies.is_empty() && ordering.blocked.requests.len() == 1);
    ordering.log.add_spare(SpareSegment { sequence: 2, bytes: SEGMENT_BYTES, salt: 7 });
    let released = ordering.take_released().expect("there is room");
    ordering.order(Instant(0), WallMs(0), Vec::from(released).drain(..));
    take_turn(&mut ordering);
    assert!(ordering.blocked.requests.is_empty() && ordering.safe_state().unwrap().0.tree().get("/a").is_some());
}

/// The disk may be full, although the server has all its segments.
#[test]
fn a_write_larger_than_a_segment_is_accepted_only_once_its_segment_exists() {
    let (mut ordering, session) = on_a_full_disk_after(create("/lock", 0));
    let other = open_session(&mut ordering, OTHER_CNXN);
    ordering.out_of_segments = false;
    for sequence in [2, 3] {
        ordering.log.add_spare(SpareSegment { sequence, bytes: SEGMENT_BYTES, salt: 7 });
    }
    let large = write(session, 1, create("/large", 3 * SEGMENT_BYTES as usize));
    ordering.order(Instant(0), WallMs(0), vec![large].drain(..));
    ordering.pump(Instant(0));
    assert!(ordering.write_log() && !ordering.is_stalled(), "it asks for a segment");
    ordering.order(Instant(0), WallMs(0), vec![writes(OTHER_CNXN, other, 1, vec![delete("/lock")])].drain(..));
    take_turn(&mut ordering);
    assert!(!has(&ordering, "/lock") && !has(&ordering, "/large") && ordering.take_released().is_none());

    let bytes = ordering.wanted_segment_bytes();
    ordering.log.add_spare(SpareSegment { sequence: 4, bytes, salt: 7 });
    assert_eq!(ordering.wanted_segment_bytes(), 0);
    let released = ordering.take_released().expect("there is room");
    ordering.order(Instant(0), WallMs(0), Vec::from(released).drain(..));
    take_turn(&mut ordering);
    assert!(has(&ordering, "/large") && !ordering.is_stalled());
    assert_eq!((ordering.log.current_sequence(), ordering.take_skipped_spares().len()), (Some(4), 2));
    assert!(!ordering.is_short_of_room(RESERVED_FOR_DELETES, 0, 0));
}

#[test]
fn of_writes_that_come_together_only_those_wait_that_lack_room() {
    let (mut ordering, session) = on_a_full_disk_after(create("/filler", FILLER_BYTES / 4));
    let together = vec![create("/a", 0), create("/b", FILLER_BYTES), create("/c", 0)];
    ordering.order(Instant(0), WallMs(0), vec![writes(CNXN, session, 1, together)].drain(..));
    take_turn(&mut ordering);
    let tree = ordering.safe_state().unwrap().0.tree();
    assert_eq!(["/a", "/b", "/c"].map(|path| tree.get(path).is_some()), [true, false, false]);
    assert!(ordering.blocked.requests.len() == 2 && !ordering.is_stalled());
}

/// The disk can be full before the server knows it, and a burst can be larger than the prepared segments.
#[test]
fn a_burst_of_writes_leaves_room_for_deletes() {
    let disks = (0..=2).flat_map(|spares| [(spares, false), (spares, true)]);
    for ((spares, is_known), bytes) in disks.flat_map(|disk| [(disk, 0), (disk, 900)]) {
        let (mut ordering, session) = on_a_full_disk_after(create("/lock", 0));
        let other = open_session(&mut ordering, OTHER_CNXN);
        ordering.out_of_segments = is_known;
        for spare in 0..spares {
            ordering.log.add_spare(SpareSegment { sequence: 2 + spare, bytes: SEGMENT_BYTES, salt: 7 });
        }
        let burst = (0..200).map(|number| create(&format!("/{number}"), bytes)).collect();
        let mut requests = Some(VecDeque::from([writes(CNXN, session, 1, burst)]));
        while let Some(released) = requests {
            ordering.order(Instant(0), WallMs(0), Vec::from(released).drain(..));
            take_turn(&mut ordering);
            requests = ordering.take_released();
        }
        let case = format!("{spares} spares, known: {is_known}, {bytes} bytes");
        assert!(!ordering.is_stalled() && !ordering.blocked.requests.is_empty(), "{case}");
        assert_eq!(ordering.log.spares(), 0, "{case}");
        let unlock = writes(OTHER_CNXN, other, 1, vec![delete("/lock")]);
        ordering.order(Instant(0), WallMs(0), vec![unlock].drain(..));
        take_turn(&mut ordering);
        assert!(!ordering.is_stalled() && !has(&ordering, "/lock"), "{case}");
    }
}

#[test]
fn a_delete_does_not_wait_behind_a_write_of_another_connection() {
    let (mut ordering, session) = on_a_full_disk_after(create("/lock", 0));
    let other = open_session(&mut ordering, OTHER_CNXN);
    // As after a turn in which neither had room.
    ordering.blocked.push(Instant(0), write(session, 1, create("/a", 2 * FILLER_BYTES)));
    ordering.blocked.push(Instant(0), writes(OTHER_CNXN, other, 1, vec![delete("/lock")]));
    assert!(ordering.take_released().is_none());
    ordering.tick(Instant(1), WallMs(0));
    take_turn(&mut ordering);
    assert!(ordering.blocked.requests.len() == 1 && !has(&ordering, "/lock"));
}

/// Otherwise its end would wait for a segment, and nothing else could be logged.
#[test]
fn a_session_whose_end_does_not_fit_waits_on_a_full_disk() {
    let path = format!("/{}", "x".repeat(FILLER_BYTES / 2));
    let filler = create_as(&path, FILLER_BYTES / 2, CreateMode::Ephemeral);
    let (mut ordering, session) = on_a_full_disk_after(filler);
    ordering.order(Instant(0), WallMs(0), vec![write(session, 1, close())].drain(..));
    take_turn(&mut ordering);
    assert!(ordering.blocked.requests.len() == 1 && !ordering.is_stalled());
}
