//! The operations that the scan counts. Each calls [`Server::measure`] once, and checks that it has had its effect.

use ringkeeper_core::jute::Write as _;
use ringkeeper_core::proto::client::AclList;
use ringkeeper_core::proto::op::OpCode;
use ringkeeper_core::tree::snapshot_format::{Decoder, Encoder, Framing, SnapshotSource};
use ringkeeper_core::tree::{ExtendedTypes, Tree};
use ringkeeper_core::types::{CnxnId, SessionId, Zxid};
use ringkeeper_testkit::*;

use crate::dimensions::Fixture;
use crate::server::{LONG_TIMEOUT_MS, Server, TICK_MS, UNIT_BYTES};

pub struct Operation {
    pub name: &'static str,
    pub run: fn(&mut Fixture),
    /// A run counts as at least so many instructions.
    pub instructions_min: u64,
}

const fn operation(name: &'static str, run: fn(&mut Fixture)) -> Operation {
    Operation { name, run, instructions_min: 0 }
}

/// The mode of `addWatch`.
pub const RECURSIVE: i32 = 1;
/// The type of `removeWatches`.
const ANY_WATCHER: i32 = 3;
/// Requests or clients of a common operation.
const COUNT: usize = 8;
/// A learner receives a snapshot in chunks of this size.
const CHUNK_BYTES: usize = 64 << 10;

/// These run in every dimension, and leave the server as they found it.
pub const COMMON: &[Operation] = &[
    operation("exists", |it| repeat(it, exists(&it.znode, false))),
    operation("getData", |it| repeat(it, get(&it.znode, true))),
    operation("getChildren", |it| repeat(it, children(&it.parent, false))),
    operation("getACL", |it| repeat(it, of_path(OpCode::GetAcl, &it.znode))),
    operation("getAllChildrenNumber", |it| repeat(it, of_path(OpCode::GetAllChildrenNumber, &it.parent))),
    operation("getEphemerals", |it| repeat(it, of_path(OpCode::GetEphemerals, &it.parent))),
    operation("multiRead", |it| repeat(it, multi_read(&[get(&it.znode, false), get(&it.parent, false)]))),
    operation("sync", |it| repeat(it, sync(&it.znode))),
    operation("addWatch, removeWatches", add_and_remove_watches),
    operation("setData", |it| repeat(it, set(&it.znode, Some(&it.value)))),
    operation("setACL", |it| repeat(it, set_acl(&it.znode, &it.acl))),
    operation("multi", |it| repeat(it, multi(&[check(&it.znode, -1), set(&it.znode, Some(&it.value))]))),
    operation("multi that creates, deletes", replace_in_multis),
    operation("creates between reads", creates_between_reads),
    operation("create", |it| create_and_delete(it, true)),
    operation("delete", |it| create_and_delete(it, false)),
    operation("connect", connect),
    operation("reconnect", reconnect),
    operation("closeSession", close_sessions),
    operation("expiry", expire_sessions),
    operation("sweep", sweep),
    operation("tick", |it| it.server.measure(it.server.cnxns.len(), Server::tick_clients)),
];

pub const SNAPSHOT: Operation = operation("snapshot", |it| {
    let bytes = snapshot(&mut it.server).concat().len();
    it.server.measure(bytes / UNIT_BYTES, snapshot);
});
pub const CATCH_UP: Operation = operation("catch-up", catch_up);
pub const LONG_MULTI: Operation = operation("long multi", |it| long_multi(it, -1));
pub const FAILED_MULTI: Operation = operation("failed multi", |it| long_multi(it, i32::MAX));
pub const LONG_MULTI_READ: Operation =
    operation("long multiRead", |it| call(it, vec![multi_read(&vec![get(&it.znode, false); it.size])]));
pub const DISCONNECT_ALL: Operation = operation("disconnect of all", disconnect_all);
pub const RESTORE_ALL: Operation = operation("setWatches of all", restore_all);
pub const NOTIFY_ALL: Operation = operation("event for all", notify_all);
pub const REPLAY_ALL: Operation = operation("replay of all", replay_all);
pub const PAUSED_WATCHER: Operation = operation("paused watcher", paused_watcher);
pub const CLOSE_ALL: Operation =
    operation("end of the session", |it| it.server.measure(it.size, |server| server.call(it.client, [CLOSE_SESSION])));
pub const MANY_MULTIS: Operation = operation("multis in one flush", many_multis);
pub const WRITES_AND_READS: Operation = operation("writes with reads behind them", writes_and_reads);

pub fn create_ttl(path: &str, ttl_ms: i64) -> Request {
    let mut request = create_as(OpCode::CreateTtl as i32, path, None, &AclList::OPEN, WITH_TTL);
    request.body.put_long(ttl_ms);
    request
}

pub fn create_container(path: &str) -> Request {
    create_as(OpCode::CreateContainer as i32, path, None, &AclList::OPEN, CONTAINER)
}

/// Sets data watches as Java's client does after a reconnect, in requests of at most 128 KiB.
pub fn restore_watches(server: &mut Server, clients: &[CnxnId], paths: &[String]) {
    let (seen, paths) = (server.cnxns.tree().zxid(), paths.iter().map(String::as_str).collect::<Vec<_>>());
    paths.chunks(4096).for_each(|some| server.call_all(clients, &[set_watches(seen.0, some, &[], &[])]));
}

fn restore_recursive_watches(seen: Zxid, paths: &[String]) -> Request {
    Request::new(OpCode::SetWatches2 as i32, |body| {
        body.put_long(seen.0);
        for paths in [&[][..], &[], &[], &[], paths] {
            body.put_vector(paths, |body, path| body.put_string(path));
        }
    })
}

fn of_path(op: OpCode, path: &str) -> Request {
    Request::new(op as i32, |body| body.put_string(path))
}

fn multi_read(parts: &[Request]) -> Request {
    Request { op: OpCode::MultiRead as i32, ..multi(parts) }
}

fn call(it: &mut Fixture, requests: Vec<Request>) {
    it.server.measure(0, |server| server.call(it.client, requests));
}

fn repeat(it: &mut Fixture, request: Request) {
    call(it, vec![request; COUNT]);
}

fn add_and_remove_watches(it: &mut Fixture) {
    let mut remove = of_path(OpCode::RemoveWatches, &it.parent);
    remove.body.put_int(ANY_WATCHER);
    call(it, (0..COUNT).flat_map(|_| [add_watch(&it.parent, RECURSIVE), remove.clone()]).collect());
}

fn create_and_delete(it: &mut Fixture, counts_creates: bool) {
    let paths: Vec<String> = (0..COUNT).map(|number| format!("{}-{number}", it.znode)).collect();
    let creates = paths.iter().map(|path| create_as(1, path, Some(&it.value), &it.acl, PERSISTENT)).collect();
    let deletes = paths.iter().map(|path| delete(path, -1)).collect();
    // The journal joins further deletes of a connection, which is cheaper.
    let client = it.server.connect(1, LONG_TIMEOUT_MS)[0];
    for (requests, is_counted) in [(creates, counts_creates), (deletes, !counts_creates)] {
        let requests: Vec<Request> = requests;
        match is_counted {
            true => it.server.measure(0, |server| server.call(client, requests)),
            false => it.server.call(client, requests),
        }
    }
    close(&mut it.server, &[client]);
}

/// Each multi deletes the znode that the one before it has created.
fn replace_in_multis(it: &mut Fixture) {
    let paths: Vec<String> = (0..=COUNT).map(|number| format!("{}-{number}", it.znode)).collect();
    let new = |path| create_as(1, path, Some(&it.value), &it.acl, PERSISTENT);
    let multis = paths.windows(2).map(|pair| multi(&[new(&pair[1]), delete(&pair[0], -1)])).collect();
    it.server.call(it.client, [create(&paths[0], None)]);
    call(it, multis);
    it.server.call(it.client, [delete(&paths[COUNT], -1)]);
}

/// Each read pins a version.
fn creates_between_reads(it: &mut Fixture) {
    let paths: Vec<String> = (0..COUNT).map(|number| format!("{}-{number}", it.znode)).collect();
    call(it, paths.iter().flat_map(|path| [create(path, None), get(path, false)]).collect());
    it.server.call(it.client, paths.iter().map(|path| delete(path, -1)));
}

fn close(server: &mut Server, clients: &[CnxnId]) {
    server.call_all(clients, &[CLOSE_SESSION]);
    server.disconnect(clients);
}

fn connect(it: &mut Fixture) {
    let clients = it.server.measure(0, |server| server.connect(COUNT, LONG_TIMEOUT_MS));
    close(&mut it.server, &clients);
}

/// The clients have persistent watches, for which no event is due.
fn reconnect(it: &mut Fixture) {
    let paths: Vec<String> = (0..10).map(|number| format!("{}-{number}", it.znode)).collect();
    let clients = it.server.connect(COUNT, LONG_TIMEOUT_MS);
    it.server.call_all(&clients, &paths.iter().map(|path| add_watch(path, RECURSIVE)).collect::<Vec<_>>());
    let restore = restore_recursive_watches(it.seen.unwrap_or(it.server.cnxns.tree().zxid()), &paths);
    let clients = it.server.measure(0, |server| {
        let sessions = server.disconnect(&clients);
        let clients = server.reconnect(&sessions);
        server.call_all(&clients, &[restore]);
        clients
    });
    close(&mut it.server, &clients);
}

/// A client with an ephemeral znode, and the work that its path adds to the end of the session.
fn owner(it: &mut Fixture, timeout_ms: i32) -> (Vec<CnxnId>, String, usize) {
    let (clients, path) = (it.server.connect(1, timeout_ms), format!("{}-ephemeral", it.znode));
    it.server.call_all(&clients, &[create_ephemeral(&path)]);
    let work = path_units(&path);
    (clients, path, work)
}

fn path_units(path: &str) -> usize {
    1 + path.len() / UNIT_BYTES
}

fn close_sessions(it: &mut Fixture) {
    let (clients, _, work) = owner(it, LONG_TIMEOUT_MS);
    it.server.measure(work, |server| close(server, &clients));
}

fn expire_sessions(it: &mut Fixture) {
    let (clients, path, work) = owner(it, TICK_MS as i32);
    it.server.disconnect(&clients);
    it.server.measure(work, |server| tick_until_deleted(server, &path));
}

fn sweep(it: &mut Fixture) {
    let path = format!("{}-ttl", it.znode);
    it.server.call(it.client, [create_ttl(&path, 1)]);
    it.server.measure(path_units(&path), |server| tick_until_deleted(server, &path));
}

fn tick_until_deleted(server: &mut Server, path: &str) {
    for _ in 0..10_000 {
        server.tick_ordering();
        if server.cnxns.tree().get(path).is_none() {
            return;
        }
    }
    panic!("{path} is never deleted");
}

fn snapshot(server: &mut Server) -> Vec<Vec<u8>> {
    let source = server.turn(|server| SnapshotSource::of(server.pipeline.head(), true));
    let mut encoder = server.turn(|_| Encoder::new(&source, Framing::Stream));
    let next = || {
        let mut chunk = Vec::new();
        server.turn(|_| encoder.next_chunk(&mut chunk)).then_some(chunk)
    };
    std::iter::from_fn(next).collect()
}

/// A learner loads the snapshot.
fn catch_up(it: &mut Fixture) {
    let (chunks, tree): (_, Tree) = (snapshot(&mut it.server).concat(), it.server.cnxns.tree().clone());
    let loaded = it.server.measure(chunks.len() / UNIT_BYTES, |server| {
        let mut decoder = Decoder::new(Framing::Stream, tree.zxid());
        let mut fed = 0;
        for end in (CHUNK_BYTES..chunks.len()).step_by(CHUNK_BYTES).chain([chunks.len()]) {
            fed += server.turn(|_| decoder.feed(&chunks[fed..end])).expect("the snapshot is valid");
        }
        server.turn(|_| {
            let mut loaded = decoder.finish(&[]).expect("the snapshot is valid").data_tree;
            loaded.set_extended_types(ExtendedTypes::On);
            loaded
        })
    });
    assert_eq!(loaded.tree().digest(), tree.digest());
}

/// Creates znodes, and then checks for a `version`.
fn long_multi(it: &mut Fixture, version: i32) {
    let creates = (0..it.size).map(|_| create_sequential(&format!("{}/part-", it.znode)));
    call(it, vec![multi(&creates.chain([check(&it.znode, version)]).collect::<Vec<_>>())]);
    assert_eq!(it.server.cnxns.tree().get(&it.znode).map(|parent| parent.child_count()), Some(it.size));
}

fn disconnect_all(it: &mut Fixture) {
    let work = it.crowd.len() * (1 + it.watched.len());
    let sessions: Vec<SessionId> = it.server.measure(work, |server| server.disconnect(&it.crowd));
    if !it.watched.is_empty() {
        it.crowd = it.server.reconnect(&sessions);
    }
}

fn restore_all(it: &mut Fixture) {
    let watches = it.server.cnxns.watches().count();
    it.server.measure(0, |server| restore_watches(server, &it.crowd, &it.watched));
    assert_eq!(it.server.cnxns.watches().count() - watches, it.crowd.len() * it.watched.len());
}

fn notify_all(it: &mut Fixture) {
    let events = it.server.events;
    call(it, vec![set(&it.parent, None)]);
    assert_eq!(it.server.events - events, it.crowd.len());
}

fn replay_all(it: &mut Fixture) {
    let (events, seen) = (it.server.events, it.seen.expect("the dimension has changes"));
    call(it, vec![restore_recursive_watches(seen, &["/other".to_owned()])]);
    assert_eq!(it.server.events - events, it.size);
}

fn paused_watcher(it: &mut Fixture) {
    let (watcher, path) = (it.server.connect(1, LONG_TIMEOUT_MS)[0], format!("/{}", "w".repeat(1000)));
    it.server.call(watcher, [create(&path, None), add_watch(&path, RECURSIVE)]);
    let events = it.server.events;
    it.server.measure(0, |server| {
        server.pause(watcher, true);
        (0..it.size / 100).for_each(|_| server.call(it.client, [multi(&vec![set(&path, None); 100])]));
        server.pause(watcher, false);
    });
    assert_eq!(it.server.events - events, it.size);
}

/// Each write pins the version before it, for the read that waits there.
fn writes_and_reads(it: &mut Fixture) {
    let clients = it.server.connect(20, LONG_TIMEOUT_MS);
    let pair = [create_sequential(&format!("{}/queue-", it.znode)), get(&it.znode, false)];
    let requests: Vec<Request> = pair.into_iter().cycle().take(it.size / clients.len()).collect();
    it.server.measure(0, |server| server.call_all(&clients, &requests));
}

fn many_multis(it: &mut Fixture) {
    let (clients, path) = (it.server.connect(20, LONG_TIMEOUT_MS), format!("{}/gone", it.znode));
    let parts = [create(&path, None), create_sequential(&format!("{}/part-", it.znode)), delete(&path, -1)];
    let (each, before) = (it.size / clients.len(), it.server.cnxns.tree().node_count());
    // Those of the second round free what the first has replaced.
    it.server.measure(0, |server| (0..2).for_each(|_| server.call_all(&clients, &vec![multi(&parts); each])));
    assert_eq!(it.server.cnxns.tree().node_count() - before, 2 * each * clients.len());
}
