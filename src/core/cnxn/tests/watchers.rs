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
    assert!((1..OUTPUT_PAUSE_BYTES / 2).contains(&world.cnxns.slots.get(watcher).unwrap().unsent()));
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
    assert!(world.cnxns.slots.get(second).unwrap().out.len() < 2 * OUTPUT_PAUSE_BYTES, "no buffer grows without limit");
    assert_eq!(write(&mut world, rounds / 2), [Some(CloseReason::NotReading), None]);
    assert_eq!(world.replies(second), vec![EVENT; (rounds + rounds / 2) * EVENTS_EACH]);
}
