//! The sizes that the scan varies. Each builds a server with that size, and leaves everything else small.
//! In a pair, a second size is large too, which shows costs that are a product of both.

use ringkeeper_core::proto::client::{Acl, AclList, Id, perms};
use ringkeeper_core::random::SplitMix64;
use ringkeeper_core::tree::{QUOTA, Tree};
use ringkeeper_core::types::{CnxnId, Zxid};
use ringkeeper_testkit::*;

use crate::operations::{self as op, Operation};
use crate::server::{LONG_TIMEOUT_MS, Server};

/// A server, and what the operations work on.
pub struct Fixture {
    pub server: Server,
    /// The size of the dimension.
    pub size: usize,
    pub client: CnxnId,
    /// Requests create znodes below this one, and list it.
    pub parent: String,
    /// A child of `parent`, which requests read and write.
    pub znode: String,
    pub value: Vec<u8>,
    pub acl: AclList,
    /// The other clients of the dimension.
    pub crowd: Vec<CnxnId>,
    /// The paths that each of them watches.
    pub watched: Vec<String>,
    /// What a client that reconnects has seen.
    pub seen: Option<Zxid>,
    pinned: Vec<Tree>,
}

pub struct Dimension {
    pub name: &'static str,
    /// N of the short form.
    pub size: usize,
    /// Limits 10 N of the long form, if the server accepts no more, or if building more would take minutes.
    pub size_max: usize,
    build: fn(&mut Fixture),
    /// Operations on all that the dimension has built. They run once, in this order, after the common ones.
    pub operations: &'static [Operation],
    /// Whether four-letter words or the console show what the dimension has built.
    pub is_shown: bool,
}

const fn dimension(
    name: &'static str,
    size: usize,
    build: fn(&mut Fixture),
    operations: &'static [Operation],
) -> Dimension {
    Dimension { name, size, size_max: usize::MAX, build, operations, is_shown: false }
}

const fn shown(dimension: Dimension) -> Dimension {
    Dimension { is_shown: true, ..dimension }
}

const OUTSTANDING: &str = "outstanding requests";
/// The second sizes of pairs.
const PAIRED_DEPTH: usize = 30;
const PAIRED_VERSIONS: usize = 300;
const DAY_MS: i64 = 86_400_000;

pub const DIMENSIONS: &[Dimension] = &[
    shown(dimension("children", 500, children, &[op::SNAPSHOT, op::CATCH_UP])),
    dimension("deleted children", 1000, deleted_children, &[]),
    Dimension { size_max: 2000, ..dimension("depth", 100, depth, &[op::SNAPSHOT, op::CATCH_UP]) },
    dimension("name length", 300, name_length, &[op::SNAPSHOT, op::CATCH_UP]),
    dimension("value length", 3000, |it| it.value = vec![7; it.size], &[op::SNAPSHOT, op::CATCH_UP]),
    dimension("parts of a multi", 100, |_| (), &[op::LONG_MULTI, op::FAILED_MULTI, op::LONG_MULTI_READ]),
    shown(dimension("connections", 500, connections, &[op::SNAPSHOT, op::CATCH_UP, op::DISCONNECT_ALL])),
    shown(dimension("watches of a client", 500, watches_of_a_client, &[op::DISCONNECT_ALL, op::RESTORE_ALL])),
    shown(dimension(
        "watchers of a path",
        1500,
        watchers_of_a_path,
        &[op::DISCONNECT_ALL, op::RESTORE_ALL, op::NOTIFY_ALL],
    )),
    dimension("recent changes", 3000, recent_changes, &[op::REPLAY_ALL]),
    dimension("unread events", 1000, |_| (), &[op::PAUSED_WATCHER]),
    shown(dimension("ephemerals", 500, ephemerals, &[op::SNAPSHOT, op::CATCH_UP, op::CLOSE_ALL])),
    dimension("TTL znodes", 500, |it| others(it, |path, _| op::create_ttl(path, DAY_MS)), &[op::CATCH_UP]),
    dimension("containers", 500, |it| others(it, |path, _| op::create_container(path)), &[op::CATCH_UP]),
    dimension("ACL entries", 20, acl_entries, &[op::SNAPSHOT, op::CATCH_UP]),
    dimension("distinct ACLs", 300, distinct_acls, &[op::SNAPSHOT, op::CATCH_UP]),
    shown(dimension("quotas", 100, |it| quotas(it, "count=1000000,bytes=-1"), &[op::CATCH_UP])),
    Dimension {
        size_max: 1000,
        ..dimension("rate limits", 100, |it| quotas(it, "count=-1,bytes=-1,writesPerSecond=100000000"), &[])
    },
    dimension(OUTSTANDING, 1000, |_| (), &[op::WRITES_AND_READS, op::MANY_MULTIS]),
    dimension("pinned versions", 300, pinned_versions, &[op::SNAPSHOT]),
    shown(dimension("journal entries", 300, journal_entries, &[])),
    dimension("outstanding requests x depth", 200, deep_and_pinned, &[op::WRITES_AND_READS, op::MANY_MULTIS]),
    dimension("parts of a multi x depth", 50, deep_and_pinned, &[op::LONG_MULTI, op::FAILED_MULTI]),
    dimension("pinned versions x depth", 100, |it| pair(it, (depth, PAIRED_DEPTH), pinned_creates), &[]),
    dimension("children x pinned versions", 300, |it| pair(it, (pinned_creates, PAIRED_VERSIONS), children), &[]),
];

impl Dimension {
    pub fn build(&self, size: usize) -> Fixture {
        let mut server = Server::new(if self.name.starts_with(OUTSTANDING) { size } else { 1000 });
        let client = server.connect(1, LONG_TIMEOUT_MS)[0];
        // With any recursive watch, each change looks at the watches of its ancestors.
        server.call(client, [create("/parent", None), create("/other", None), add_watch("/unchanged", op::RECURSIVE)]);
        let mut it = Fixture {
            server,
            size,
            client,
            parent: "/parent".to_owned(),
            znode: String::new(),
            value: vec![7; 10],
            acl: AclList::OPEN,
            crowd: Vec::new(),
            watched: Vec::new(),
            seen: None,
            pinned: Vec::new(),
        };
        (self.build)(&mut it);
        it.znode = format!("{}/znode", it.parent);
        it.server.call(client, [create_as(1, &it.znode, Some(&it.value), &it.acl, PERSISTENT)]);
        it
    }
}

/// Builds one dimension with a fixed size, and then the one that varies.
fn pair(it: &mut Fixture, (fixed, size): (fn(&mut Fixture), usize), varied: fn(&mut Fixture)) {
    let size = std::mem::replace(&mut it.size, size);
    fixed(it);
    it.size = size;
    varied(it);
}

/// A deep parent, during a snapshot.
fn deep_and_pinned(it: &mut Fixture) {
    pair(it, (depth, PAIRED_DEPTH), |it| it.pinned.push(it.server.cnxns.tree().clone()));
}

/// Each version has other counts in all ancestors of the parent.
fn pinned_creates(it: &mut Fixture) {
    it.server.call(it.client, [create(&format!("{}/queue", it.parent), None)]);
    for _ in 0..it.size {
        it.server.call(it.client, [create_sequential(&format!("{}/queue/", it.parent))]);
        it.pinned.push(it.server.cnxns.tree().clone());
    }
}

fn children(it: &mut Fixture) {
    it.server.call(it.client, (0..it.size).map(|_| create_sequential("/parent/child-")));
}

/// A snapshot still shows them.
fn deleted_children(it: &mut Fixture) {
    let owner = it.server.connect(1, LONG_TIMEOUT_MS)[0];
    it.server.call(owner, (0..it.size).map(|number| create_ephemeral(&format!("/parent/{number}"))));
    it.pinned.push(it.server.cnxns.tree().clone());
    it.server.call(owner, [CLOSE_SESSION]);
}

fn depth(it: &mut Fixture) {
    for _ in 0..it.size {
        it.parent.push_str("/d");
        it.server.call(it.client, [create(&it.parent, None)]);
    }
}

fn name_length(it: &mut Fixture) {
    it.parent = format!("/{}", "n".repeat(it.size));
    it.server.call(it.client, [create(&it.parent, None)]);
}

/// Each has an ephemeral znode.
fn connections(it: &mut Fixture) {
    it.crowd = it.server.connect(it.size, LONG_TIMEOUT_MS);
    it.server.call_all(&it.crowd, &[create_as(1, "/other/", None, &AclList::OPEN, EPHEMERAL | SEQUENTIAL)]);
}

fn watches_of_a_client(it: &mut Fixture) {
    it.crowd = it.server.connect(1, LONG_TIMEOUT_MS);
    it.watched = (0..it.size).map(|number| format!("/other/{number}")).collect();
    it.server.call(it.client, it.watched.iter().map(|path| create(path, None)));
    op::restore_watches(&mut it.server, &it.crowd, &it.watched);
}

/// The parent is one of the paths. The clients disconnect and return in a random order.
fn watchers_of_a_path(it: &mut Fixture) {
    it.crowd = it.server.connect(it.size, LONG_TIMEOUT_MS);
    it.watched = (0..5).map(|number| format!("/other/{number}")).collect();
    it.server.call(it.client, it.watched.iter().map(|path| create(path, None)));
    it.watched.push(it.parent.clone());
    op::restore_watches(&mut it.server, &it.crowd, &it.watched);
    let mut random = SplitMix64(1);
    it.crowd.sort_by_cached_key(|_| random.next_u64());
}

fn recent_changes(it: &mut Fixture) {
    it.server.call(it.client, (0..100).map(|number| create(&format!("/other/{number}"), None)));
    it.seen = Some(it.server.cnxns.tree().zxid());
    it.server.call(it.client, (0..it.size).map(|number| set(&format!("/other/{}", number % 100), None)));
}

fn ephemerals(it: &mut Fixture) {
    others(it, |path, _| create_ephemeral(path));
}

/// Creates znodes that no common operation touches.
fn others(it: &mut Fixture, create: impl Fn(&str, usize) -> Request) {
    it.server.call(it.client, (0..it.size).map(|number| create(&format!("/other/{number}"), number)));
}

/// Only the last entry matches the clients.
fn acl_of(users: std::ops::Range<usize>) -> AclList {
    let ids = users.map(|user| Id::new("digest", format!("user{user}:hash"))).chain([Id::new("world", "anyone")]);
    AclList::new(ids.map(|id| Acl { perms: perms::ALL, id }).collect())
}

fn acl_entries(it: &mut Fixture) {
    it.acl = acl_of(0..it.size);
    it.server.call(it.client, [set_acl(&it.parent, &it.acl)]);
}

fn distinct_acls(it: &mut Fixture) {
    it.acl = acl_of(0..1);
    others(it, |path, number| create_as(1, path, None, &acl_of(number..number + 1), PERSISTENT));
}

/// The parent has one of them.
fn quotas(it: &mut Fixture, limits: &str) {
    others(it, |path, _| create(path, None));
    it.server.call(it.client, [create(&format!("{QUOTA}/other"), None)]);
    for path in (1..it.size).map(|number| format!("/other/{number}")).chain([it.parent.clone()]) {
        let znodes = [("", ""), ("/zookeeper_limits", limits), ("/zookeeper_stats", "count=0,bytes=0")];
        let creates = znodes.map(|(name, data)| create(&format!("{QUOTA}{path}{name}"), Some(data.as_bytes())));
        it.server.call(it.client, creates);
    }
}

/// Each shows another body of the parent, as for clients that do not read their long replies.
fn pinned_versions(it: &mut Fixture) {
    for _ in 0..it.size {
        it.server.call(it.client, [set(&it.parent, None)]);
        it.pinned.push(it.server.cnxns.tree().clone());
    }
}

/// The deletes of each connection wait for the journal.
fn journal_entries(it: &mut Fixture) {
    it.crowd = it.server.connect(it.size, LONG_TIMEOUT_MS);
    it.server.call_all(&it.crowd, &[multi(&[create("/other/gone", None), delete("/other/gone", -1)])]);
}
