//! Replies that are streamed.

use super::*;
use crate::cnxn::output::STREAMED_MS_MAX;
use crate::proto::keeper::Dialect;
use crate::request::long_read::bytes_per_step;

const DATA_BYTES: usize = 400_000;

/// `/big` has three children with data.
fn world() -> (World, CnxnId) {
    let mut world = World::new(Settings::default());
    let writer = world.client();
    for (xid, path) in (1..).zip(["/big", "/big/a", "/big/b", "/big/c"]) {
        world.create(writer, xid, path);
        set(&mut world, writer, path, xid as u8, DATA_BYTES);
    }
    (world, writer)
}

fn set(world: &mut World, id: CnxnId, path: &str, byte: u8, bytes: usize) {
    world.request(id, 9, OpCode::SetData, |body| {
        body.put_string(path);
        body.put_buffer(Some(&vec![byte; bytes]));
        body.put_int(-1);
    });
    world.settle();
    world.settle();
}

fn clickhouse(world: &mut World) -> CnxnId {
    let id = world.client();
    world.cnxns.slots.get_mut(id).unwrap().dialect = Dialect::Keeper;
    id
}

fn put_read(body: &mut Vec<u8>, op: OpCode, path: &str, watch: bool) {
    body.put_string(path);
    body.put_bool(watch);
    if op == OpCode::ListDetailed {
        // All children, with `Stat`s and data.
        body.put_raw(&[0, 1, 1]);
    }
}

fn multi_read(world: &mut World, id: CnxnId, xid: i32, parts: &[(OpCode, &str)], watch: bool) {
    world.request(id, xid, OpCode::MultiRead, |body| {
        for (op, path) in parts {
            MultiHeader { op: *op as i32, done: false, err: -1 }.encode(body);
            put_read(body, *op, path, watch);
        }
        MultiHeader::END.encode(body);
    });
}

#[test]
fn a_streamed_reply_shows_one_version_and_comes_before_the_events_of_its_watches() {
    use OpCode::{Exists, GetChildren, GetData, ListDetailed};
    let (mut world, writer) = world();
    let reader = clickhouse(&mut world);
    let data = [(GetData, "/big/a"); 4];
    let others = [(GetData, "/no"), (GetChildren, "/no"), (Exists, "/big"), (GetChildren, "/big")];
    let parts = [&data[..], &others, &[(ListDetailed, "/big"), (GetData, "/big/c")]].concat();
    let mut expected = Vec::new();
    for (op, path) in &parts {
        world.request(reader, 1, *op, |body| put_read(body, *op, path, false));
        let frame = world.frames(reader, 1).remove(0);
        let mut r = JuteReader::new(&frame);
        MultiHeader { op: *op as i32, done: false, err: ReplyHeader::decode(&mut r).unwrap().err }
            .encode(&mut expected);
        expected.put_raw(r.rest());
    }
    MultiHeader::END.encode(&mut expected);
    assert!(expected.len() > 8 * DATA_BYTES);

    // Both wait for the write, and so are answered together.
    world.create(reader, 1, "/first");
    multi_read(&mut world, reader, 2, &[(ListDetailed, "/big")], false);
    multi_read(&mut world, reader, 3, &parts, true);
    world.settle();
    assert_eq!(world.cnxns.slots.get(reader).unwrap().long_replies.len(), 2);
    set(&mut world, writer, "/big/c", 0, 1);
    let frames = world.frames(reader, 4);
    let xids: Vec<i32> = frames.iter().map(|it| ReplyHeader::decode(&mut JuteReader::new(it)).unwrap().xid).collect();
    assert_eq!(xids, [1, 2, 3, -1]);
    assert!(frames[2][ReplyHeader::LEN..] == expected);
}

#[test]
fn clients_that_do_not_read_long_replies_take_little_memory_and_are_closed() {
    let (mut world, _) = world();
    let readers = [(); 4].map(|()| clickhouse(&mut world));
    for id in readers {
        multi_read(&mut world, id, 1, &[(OpCode::GetData, "/big"); 100], false);
    }
    world.look();
    while world.cnxns.has_deferred_work() {
        world.cnxns.run_deferred();
    }
    for id in readers {
        assert!((1..bytes_per_step() + 2 * DATA_BYTES).contains(&world.cnxns.slots.get(id).unwrap().unsent()));
    }
    let [whole, slow, silent, _] = readers;
    assert!(world.frames(whole, 1)[0].len() > 100 * DATA_BYTES);
    for _ in 0..STREAMED_MS_MAX / 100 {
        world.cnxns.progressed(slow);
        world.pass(100);
    }
    assert_eq!((world.cnxns.aborted(slow), world.cnxns.aborted(silent)), (None, Some(CloseReason::Silent)));
    world.cnxns.progressed(slow);
    world.pass(100);
    assert_eq!(world.cnxns.aborted(slow), Some(CloseReason::NotReading));
}
