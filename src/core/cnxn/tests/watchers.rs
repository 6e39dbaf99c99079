//! Clients that get very many events: in a replay, or while they do not read.

use super::*;
use crate::proto::client::EventType;

/// The lists are those of data, exist, child, persistent and recursive watches.
fn restore(world: &mut World, id: CnxnId, seen: Zxid, lists: [&[&str]; 5]) {
    world.request(id, -8, OpCode::SetWatches2, |body| {
        body.put_long(seen.0);
        for paths in lists {
            body.put_vector(paths, |out, path| out.put_string(path));
        }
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
    let kind = r.int().unwrap();
    let _state = r.int().unwrap();
    (kind, r.required_string().unwrap().into_owned())
}

#[test]
fn a_change_that_two_watches_have_missed_gives_one_event() {
    let mut world = World::new(Settings::default());
    let writer = world.client();
    let watcher = world.client();
    for path in ["/app", "/app/a", "/other"] {
        world.create(writer, 1, path);
    }
    world.settle();
    let seen = world.cnxns.tree().zxid();
    world.create(writer, 1, "/app/b");
    for path in ["/app/a", "/other"] {
        set(&mut world, writer, path, 1);
    }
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
    let writer = world.client();
    let watcher = world.client();
    world.create(writer, 1, "/a");
    world.settle();
    let seen = world.cnxns.tree().zxid();
    for _ in 0..2 {
        set(&mut world, writer, "/a", MISSED / 2);
    }
    restore(&mut world, watcher, seen, [&[], &[], &[], &[], &["/"]]);
    world.create(writer, 1, "/later");
    world.settle();
    assert_eq!(world.replies(writer), [(1, 0)]);
    while world.cnxns.has_deferred_work() {
        world.cnxns.run_deferred();
    }
    assert!((1..OUTPUT_PAUSE_BYTES / 2).contains(&world.cnxns.slots.get(watcher).unwrap().unsent()));
    let paths: Vec<String> = world.frames(watcher, MISSED + 2).iter().map(|frame| event(frame).1).collect();
    assert!(paths.iter().eq(std::iter::repeat_n("/a", MISSED).chain(["", "/later"])));
    assert_eq!(world.cnxns.counters().replay_gaps, 0);
}

/// A crowd that watches "/a", and a writer that has changed it more often than one turn can deliver.
fn with_queued_events() -> (World, Vec<CnxnId>, CnxnId) {
    let mut world = World::new(Settings::default());
    let crowd: Vec<CnxnId> = (0..100).map(|_| world.client()).collect();
    let writer = world.client();
    world.create(writer, 1, "/a");
    world.settle();
    for id in &crowd {
        world.cnxns.watches.watch_persistently("/a", id.slot, false);
    }
    set(&mut world, writer, "/a", QUEUED);
    (world, crowd, writer)
}

const QUEUED: usize = 2000;

#[test]
fn events_for_many_watchers_are_delivered_in_turns_and_others_pass_them() {
    let (mut world, crowd, writer) = with_queued_events();
    assert!(world.cnxns.has_event_backlog());
    get(&mut world, writer, 2, false);
    world.look();
    assert_eq!(world.replies(writer), [(2, 0)]);
    // A later watcher gets none of them, also in the slot of one that has left.
    world.cnxns.disconnected(crowd[0]);
    let newcomer = world.cnxns.accept(world.now, "127.0.0.1:2".parse().unwrap());
    assert_eq!(newcomer.slot, crowd[0].slot);
    world.cnxns.watches.watch_persistently("/a", writer.slot, false);
    let mut turns = 0;
    while world.cnxns.has_deferred_work() {
        let sent = world.cnxns.counters().sent;
        world.cnxns.run_deferred();
        assert!(world.cnxns.counters().sent - sent <= 2 * work::turn_units() as u64);
        turns += 1;
    }
    assert!(turns > 10 && !world.cnxns.has_event_backlog());
    assert!(world.replies(writer).is_empty() && world.cnxns.slots.get(newcomer).unwrap().out.is_empty());
    for id in &crowd[1..] {
        assert_eq!(world.replies(*id), [EVENT; QUEUED]);
    }
    assert_eq!(world.cnxns.counters().changed_watches.sum, (QUEUED * crowd.len()) as u64);
}

#[test]
fn nothing_passes_the_queued_events_of_its_own_connection() {
    let (mut world, crowd, writer) = with_queued_events();
    let [reads, pings, writes, watches_more] = [96, 97, 98, 99].map(|at| crowd[at]);
    world.cnxns.watches.watch_data("/b", watches_more.slot);
    get(&mut world, reads, 2, false);
    world.request(pings, -2, OpCode::Ping, |_| {});
    world.create(writes, 2, "/c");
    world.create(writer, 2, "/b");
    world.settle();
    assert!(!world.cnxns.events.is_empty(), "the others still wait for events");
    for (id, last) in [(reads, (2, 0)), (pings, (-2, 0)), (writes, (2, 0))] {
        assert_eq!(world.replies(id), [&[EVENT; QUEUED][..], &[last]].concat());
    }
    let paths: Vec<String> = world.frames(watches_more, QUEUED + 1).iter().map(|frame| event(frame).1).collect();
    assert!(paths.iter().eq(std::iter::repeat_n("/a", QUEUED).chain(["/b"])));
}

#[test]
fn waiting_readers_get_their_events_out_of_turn_only_before_a_ping_reply() {
    let (mut world, crowd, _) = with_queued_events();
    for id in &crowd {
        get(&mut world, *id, 2, false);
    }
    world.look_once();
    let sent = world.cnxns.counters().sent;
    world.pass(look_ahead::STALLED_MS);
    world.look_once();
    assert!(crowd.iter().all(|id| world.cnxns.slots.get(*id).unwrap().looked_ahead > 0));
    assert_eq!(world.cnxns.counters().sent, sent);

    let pings = crowd[99];
    let timeout_ms = world.cnxns.slots.get(pings).unwrap().timeout_ms();
    world.request(pings, -2, OpCode::Ping, |_| {});
    world.look_once();
    world.pass(timeout_ms / 3);
    world.look_once();
    assert_eq!(world.replies(pings), [&[EVENT; QUEUED][..], &[(-2, 0)]].concat());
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
    for id in [first, second] {
        world.cnxns.watches.watch_persistently("/", id.slot, true);
    }
    let write = |world: &mut World, rounds| {
        for _ in 0..rounds {
            set(world, writer, &path, EVENTS_EACH);
        }
        world.pass(1);
        [first, second].map(|id| world.cnxns.aborted(id))
    };
    assert_eq!(write(&mut world, rounds), [None; 2]);
    assert!(world.cnxns.slots.get(second).unwrap().out.len() < 2 * OUTPUT_PAUSE_BYTES, "no buffer grows without limit");
    assert_eq!(write(&mut world, rounds / 2), [Some(CloseReason::NotReading), None]);
    assert_eq!(world.replies(second), vec![EVENT; (rounds + rounds / 2) * EVENTS_EACH]);
}
