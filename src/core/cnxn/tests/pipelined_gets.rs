use super::*;
use crate::proto::client::Id;

/// Paths, each with the flag for a watch.
const GETS: [(&str, bool); 8] = [
    ("/a", false),
    ("/a/b", false),
    ("/a", false),
    ("/a/b", true),
    ("/missing", false),
    ("/secret", false),
    ("/", false),
    ("/a", false),
];

/// Sends two plain requests and all of `GETS` from `first` on. Returns the replies, and what the server has counted.
fn replies_and_counts(first: usize, is_pipelined: bool) -> (Vec<u8>, String) {
    let mut world = World::new(Settings::default());
    let id = world.client();
    world.create(id, 1, "/a");
    world.create(id, 2, "/a/b");
    world.request(id, 3, OpCode::Create, |body| {
        body.put_string("/secret");
        body.put_buffer(Some(b"data"));
        AclList::new(vec![Acl { perms: perms::WRITE, id: Id::new("world", "anyone") }]).encode(body);
        body.put_int(0);
    });
    world.settle();
    assert_eq!(world.replies(id), [(1, 0), (2, 0), (3, 0)]);
    for (xid, (path, watch)) in (4..).zip(GETS[..2].iter().chain(&GETS[first..])) {
        world.request(id, xid, OpCode::GetData, |body| {
            body.put_string(path);
            body.put_bool(*watch);
        });
        if !is_pipelined {
            world.look();
        }
    }
    world.look();
    let Cnxns { counters, watches, recorder: Recorder { reads, .. }, .. } = &world.cnxns;
    let counts = &world.cnxns.slots.get(id).unwrap().counts;
    let counted = format!("{counters:?} {counts:?} {} {}", watches.count(), reads.count());
    (world.taken(id), counted)
}

#[test]
fn pipelined_gets_have_the_replies_and_metrics_of_single_ones() {
    for (first, get) in GETS.iter().enumerate() {
        assert!(replies_and_counts(first, true) == replies_and_counts(first, false), "from {get:?} on");
    }
}
