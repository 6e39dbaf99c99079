//! Clients that get very many events: in a replay, or while they do not read.

use super::*;
use crate::proto::client::EventType;

/// The lists are those of data, exist, child, persistent and recursive watches.
fn restore(world: &mut World, id: CnxnId, seen: Zxid, lists: [&[&str]; 5]) {
    world.request(id, -8, OpCode::SetWatches2, |body| {
        body.put_long(seen.0);
        lists.into_iter().for_each(|paths| body.put_vector(paths, |out, path| out.put_string(path)));
    });
    world.look();
}

/// One multi that sets a znode so many times.
fn set(world: &mut World, id: CnxnId, path: &str, times: usize) {
    world.request(id, 1, OpCode::Multi, |body| {
        for _ in 0..times {
            MultiHeader { op: OpCode::SetData as i32, done: false, err: -1 }.encode(body);
            body.put_string(path);
            body.put_buffer(None);
            body.put_int(-1);
        }
        MultiHeader::END.encode(body);
    });
    world.settle();
    world.taken(id);
}

/// The type and the path of an event, or 0 for a reply.
fn event(frame: &[u8]) -> (i32, String) {
    let mut r = JuteReader::new(frame);
    if ReplyHeader::decode(&mut r).unwrap().xid != EVENT.0 {
        return (0, String::new());
    }
    let (kind, _state) = (r.int().unwrap(), r.int().unwrap());
    (kind, r.required_string().unwrap().into_owned())
}

#[test]
fn a_change_that_two_watches_have_missed_gives_one_event() {
    let mut world = World::new(Settings::default());
    let (writer, watcher) = (world.client(), world.client());
    ["/app", "/app/a", "/other"].into_iter().for_each(|path| world.create(writer, 1, path));
    world.settle();
    let seen = world.cnxns.tree().zxid();
    world.create(writer, 1, "/app/b");
    ["/app/a", "/other"].into_iter().for_each(|path| set(&mut world, writer, path, 1));
    restore(&mut world, watcher, seen, [&["/app/a", "/other"], &["/app/b"], &["/app"], &[], &["/app"]]);
    let expected = [
        (EventType::NodeCreated as i32, "/app/b"),
        (EventType::NodeDataChanged as i32, "/app/a"),
        // The recursive watch has no event for these. As with Apache, data watches come first.
        (EventType::NodeDataChanged as i32, "/other"),
        (EventType::NodeChildrenChanged as i32, "/app"),
        (0, ""),
    ];
    let events: Vec<_> = world.frames(watcher, expected.len()).iter().map(|frame| event(frame)).collect();
    assert_eq!(events, expected.map(|(kind, path)| (kind, path.to_owned())));
}

#[test]
fn a_long_replay_takes_steps_waits_for_its_client_and_precedes_later_events() {
    const MISSED: usize = 40_000;
    let mut world = World::new(Settings::default());
    let (writer, watcher) = (world.client(), world.client());
    world.create(writer, 1, "/a");
    world.settle();
    let seen = world.cnxns.tree().zxid();
    (0..2).for_each(|_| set(&mut world, writer, "/a", MISSED / 2));
    restore(&mut world, watcher, seen, [&[], &[], &[], &[], &["/"]]);
    world.create(writer, 1, "/later");
    world.settle();
    assert_eq!(world.replies(writer), [(1, 0)]);
    while world.cnxns.has_more() {
        world.cnxns.do_some();
    }
    assert!((1..OUTPUT_PAUSE_BYTES / 2).contains(&world.cnxns.get(watcher).unwrap().unsent()));
    let paths: Vec<String> = world.frames(watcher, MISSED + 2).iter().map(|frame| event(frame).1).collect();
    assert!(paths.iter().eq(std::iter::repeat_n("/a", MISSED).chain(["", "/later"])));
    assert_eq!(world.cnxns.counters().replay_gaps, 0);
}

#[test]
fn a_paused_watcher_misses_nothing_while_the_memory_for_output_lasts() {
    const EVENTS_EACH: usize = 10;
    let path = format!("/{}", "p".repeat(100_000));
    let rounds = OUTPUT_MAX_BYTES / (EVENTS_EACH * path.len()) + 2;
    let mut world = World::new(Settings { output_bytes_max: OUTPUT_MAX_BYTES / 2 * 5, ..Settings::default() });
    let [writer, first, second] = [(); 3].map(|()| world.client());
    world.create(writer, 1, &path);
    world.settle();
    [first, second].into_iter().for_each(|id| world.cnxns.watches.watch_persistently("/", id.slot, true));
    let write = |world: &mut World, rounds| {
        (0..rounds).for_each(|_| set(world, writer, &path, EVENTS_EACH));
        world.pass(1);
        [first, second].map(|id| world.cnxns.aborted(id))
    };
    assert_eq!(write(&mut world, rounds), [None; 2]);
    assert!(world.cnxns.get(second).unwrap().out.len() < 2 * OUTPUT_PAUSE_BYTES, "no buffer grows without limit");
    assert_eq!(write(&mut world, rounds / 2), [Some(CloseReason::NotReading), None]);
    assert_eq!(world.replies(second), vec![EVENT; (rounds + rounds / 2) * EVENTS_EACH]);
}

/// A watcher that only listens, and pings after each of these pauses. A change precedes each ping. Returns the number
/// of replayed events, and of reported gaps.
fn replay_after_pings(pauses_ms: &[u64], unacknowledged: usize) -> (usize, u64) {
    let mut world = World::new(Settings::default());
    let (writer, watcher) = (world.client(), world.client());
    world.create(writer, 1, "/a");
    world.settle();
    let (seen, watches) = (world.cnxns.tree().zxid(), [&[][..], &[], &[], &[], &["/a"]]);
    restore(&mut world, watcher, seen, watches);
    for pause_ms in pauses_ms {
        world.pass(*pause_ms);
        set(&mut world, writer, "/a", 1);
        world.taken(watcher);
        world.request(watcher, -2, OpCode::Ping, |_| {});
        world.cnxns.check_backlog(watcher, &world.sockets[&watcher.slot].input, || Some(unacknowledged));
        world.look();
    }
    world.taken(watcher);
    restore(&mut world, watcher, seen, watches);
    (world.replies(watcher).len() - 1, world.cnxns.counters().replay_gaps)
}

#[test]
fn a_replay_leaves_out_the_events_that_later_pings_confirm() {
    assert_eq!(replay_after_pings(&[3_400; 10], 0), (3, 0));
    assert_eq!(replay_after_pings(&[3_400; 4], 0), (3, 0));
}

#[test]
fn pings_confirm_nothing_if_the_client_may_have_stopped_reading() {
    assert_eq!(replay_after_pings(&[2_000; 4], 0), (4, 0), "it would not have given up yet");
    assert_eq!(replay_after_pings(&[3_400; 3], 0), (3, 0), "it may have read an event just after the first ping");
    assert_eq!(replay_after_pings(&[3_400, 3_400, 9_000], 0), (3, 0), "the network may have delayed the last ping");
    assert_eq!(replay_after_pings(&[3_400; 5], 100_000), (5, 0), "it may read a backlog");
}

#[test]
fn pings_confirm_nothing_after_a_burst_that_a_proxy_may_buffer() {
    let mut world = World::new(Settings::default());
    let (writer, watcher) = (world.client(), world.client());
    world.create(writer, 1, "/a");
    world.settle();
    let (seen, session) = (world.cnxns.tree().zxid(), world.cnxns.get(watcher).unwrap().session().unwrap());
    restore(&mut world, watcher, seen, [&[], &[], &[], &[], &["/a"]]);
    set(&mut world, writer, "/a", 10_000);
    world.taken(watcher);
    for _ in 0..5 {
        world.pass(3_400);
        assert!(world.ping(watcher));
    }
    assert_eq!(world.cnxns.recent.receipts().of(session), Zxid::ZERO);
}
