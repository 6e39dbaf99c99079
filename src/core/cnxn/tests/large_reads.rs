//! Reads that take a good part of a turn, or more.

use super::*;

pub(super) fn restore(world: &mut World, id: CnxnId, seen: Zxid, paths: &[String]) {
    world.request(id, -8, OpCode::SetWatches, |body| {
        body.put_long(seen.0);
        for list in [paths, &[], &[]] {
            body.put_vector(list, |out, path| out.put_string(path));
        }
    });
}

/// Creates so many znodes, and returns their paths.
pub(super) fn create_many(world: &mut World, id: CnxnId, count: usize) -> Vec<String> {
    let paths: Vec<String> = (0..count).map(|number| format!("/a-setting-of-the-service-{number:08}")).collect();
    for some in paths.chunks(500) {
        for path in some {
            world.create(id, 1, path);
        }
        world.settle();
        world.taken(id);
    }
    paths
}

#[test]
fn large_reads_take_turns_in_order_and_small_ones_pass_them() {
    let mut world = World::new(Settings::default());
    let crowd: Vec<CnxnId> = (0..5).map(|_| world.client()).collect();
    let bystander = world.client();
    let paths = create_many(&mut world, bystander, 1000);
    let seen = world.cnxns.tree().zxid();
    for id in &crowd {
        restore(&mut world, *id, seen, &paths);
    }
    restore(&mut world, bystander, seen, &paths[..3]);
    world.look_once();
    assert_eq!(world.replies(bystander), [(-8, 0)]);
    for (turn, id) in crowd.iter().enumerate() {
        assert_eq!(world.cnxns.watches().count(), 3 + (turn + 1) * paths.len());
        assert_eq!(world.replies(*id), [(-8, 0)]);
        world.cnxns.run_deferred();
        world.look_once();
    }
    assert!(!world.cnxns.has_deferred_work());
}

#[test]
fn reads_that_visit_many_znodes_take_turns_although_they_are_short() {
    let page = |body: &mut Vec<u8>| {
        body.put_string("/");
        body.put_int(1);
        body.put_long(0);
        body.put_int(0);
        body.put_bool(false);
    };
    let ephemerals = |body: &mut Vec<u8>| body.put_string("/");
    for (op, body) in [(OpCode::GetChildrenPage, page as fn(&mut Vec<u8>)), (OpCode::GetEphemerals, ephemerals)] {
        let mut world = World::new(Settings::default());
        let crowd: Vec<CnxnId> = (0..20).map(|_| world.client()).collect();
        create_many(&mut world, crowd[0], 500);
        for id in &crowd {
            world.request(*id, 1, op, body);
        }
        let mut answered = 0;
        while answered < crowd.len() {
            world.look_once();
            let in_turn: usize = crowd.iter().map(|id| world.replies(*id).len()).sum();
            assert!((1..=5).contains(&in_turn), "{op:?}: {in_turn} in one turn");
            answered += in_turn;
            world.cnxns.run_deferred();
        }
    }
}

#[test]
fn watches_that_are_restored_in_steps_miss_no_change_in_between() {
    let mut world = World::new(Settings::default());
    let writer = world.client();
    let watcher = world.client();
    let paths = create_many(&mut world, writer, work::turn_units() + 1);
    let seen = world.cnxns.tree().zxid();
    restore(&mut world, watcher, seen, &paths);
    world.look_once();
    assert!(world.cnxns.needs_all_commits(), "a dormant shard would set the watches on an old version");
    world.cnxns.run_deferred();
    assert!((1..paths.len() / 4).contains(&world.cnxns.watches().count()));

    // The first one has its watch by now, and the last one has not.
    let changed = [&paths[0], &paths[paths.len() - 1]];
    for path in changed {
        world.request(writer, 2, OpCode::Delete, |body| {
            body.put_string(path);
            body.put_int(-1);
        });
    }
    world.settle();
    let frames = world.frames(watcher, 3);
    assert!(frames.iter().zip(changed).all(|(frame, path)| frame.ends_with(path.as_bytes())));
    let reply = ReplyHeader::decode(&mut JuteReader::new(&frames[2])).unwrap();
    assert_eq!((reply.xid, reply.zxid, reply.err), (-8, world.cnxns.tree().zxid(), 0));
    assert_eq!(world.cnxns.watches().count(), paths.len() - 2);
}
