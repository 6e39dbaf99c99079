//! The tree beside a naive model, and with readers on other threads.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;

use proptest::prelude::*;

use super::*;
use crate::proto::client::{Acl, Id as AclId};
use crate::types::WallMs;

/// Data and number of changes of each znode, by path. The root has the empty path.
type Model = BTreeMap<String, (Option<Vec<u8>>, i32)>;

#[derive(Clone, Debug)]
enum Step {
    Create(String, Option<Vec<u8>>, bool),
    Set(String, Option<Vec<u8>>),
    SetAcl(String, u8),
    Delete(String),
    /// The session with the ephemerals ends.
    Close,
    /// Whether the multi fails behind these parts.
    Multi(Vec<Step>, bool),
    /// Writes that are undone, also if the session with the ephemerals ends.
    Speculate(Vec<Step>, bool),
    /// Keeps the newest version.
    Pin,
    /// Lets go of a kept version.
    Unpin(usize),
    /// Time passes without transactions.
    Rest,
}

const SESSION: SessionId = SessionId(5);

fn a_path() -> impl Strategy<Value = String> {
    // Few names, so that znodes are often deleted and created again.
    let names = prop_oneof![prop::collection::vec(0u8..4, 1..4), prop::collection::vec(0u8..2, 1..6)];
    names.prop_map(|names| names.iter().map(|name| format!("/n{name}")).collect())
}

fn some_data() -> impl Strategy<Value = Option<Vec<u8>>> {
    prop_oneof![Just(None), prop::collection::vec(any::<u8>(), 0..3).prop_map(Some), Just(Some(vec![7; 300]))]
}

fn a_write() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (a_path(), some_data(), prop::bool::weighted(0.2)).prop_map(|(path, data, ephemeral)| {
            Step::Create(path, data, ephemeral)
        }),
        3 => (a_path(), some_data()).prop_map(|(path, data)| Step::Set(path, data)),
        1 => (a_path(), 0u8..3).prop_map(|(path, user)| Step::SetAcl(path, user)),
        3 => a_path().prop_map(Step::Delete),
    ]
}

fn a_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        10 => a_write(),
        1 => Just(Step::Close),
        4 => (prop::collection::vec(a_write(), 1..24), any::<bool>()).prop_map(|(parts, fails)| Step::Multi(parts, fails)),
        1 => (prop::collection::vec(a_write(), 1..20), any::<bool>())
            .prop_map(|(writes, closes)| Step::Speculate(writes, closes)),
        3 => Just(Step::Pin),
        2 => (0usize..8).prop_map(Step::Unpin),
        1 => Just(Step::Rest),
    ]
}

/// What clients can ask for: the same checks as in `request/prepare.rs`, in short.
fn txn(tree: &Tree, step: &Step) -> Option<Txn<'static>> {
    match step {
        Step::Create(path, data, ephemeral) => {
            let parent = tree.get(path::split(path)?.0)?;
            let data = data.clone().map(Cow::from);
            (!parent.is_ephemeral() && tree.get(path).is_none()).then(|| Txn::Create {
                path: path.clone().into(),
                data,
                acl: AclList::OPEN,
                kind: CreateKind::Plain { ephemeral: *ephemeral },
                with_stat: false,
                parent_cversion: -1,
            })
        }
        Step::Set(path, data) => {
            let version = tree.get(path)?.meta().version + 1;
            Some(Txn::SetData { path: path.clone().into(), data: data.clone().map(Cow::from), version })
        }
        Step::SetAcl(path, user) => {
            let entry = Acl { perms: 1, id: AclId::new("digest", format!("u{user}:h")) };
            let acl = if *user == 0 { AclList::OPEN } else { AclList::new(vec![entry]) };
            let version = tree.get(path)?.meta().aversion + 1;
            Some(Txn::SetAcl { path: path.clone().into(), acl, version })
        }
        Step::Delete(path) => {
            let is_empty = tree.get(path)?.child_count() == 0;
            is_empty.then(|| Txn::Delete { path: path.clone().into(), by_server: false })
        }
        _ => None,
    }
}

fn apply_to_model(model: &mut Model, txn: &Txn) {
    match txn {
        Txn::Create { path, data, .. } => {
            assert!(model.insert(path.to_string(), (data.as_ref().map(|data| data.to_vec()), 0)).is_none());
        }
        Txn::SetData { path, data, version } => {
            model.insert(path.to_string(), (data.as_ref().map(|data| data.to_vec()), *version));
        }
        Txn::Delete { path, .. } => assert!(model.remove(&**path).is_some()),
        _ => {}
    }
}

/// Checks that the sums of a version fit its znodes.
fn check_sums(tree: &Tree) {
    let mut znodes = 0;
    let mut bytes = 0;
    let mut digest_sum = 0u64;
    let mut walk = tree.walk();
    while let Some((path, znode)) = walk.next() {
        let path = std::str::from_utf8(path).unwrap();
        znodes += 1;
        bytes += path.len().max(1) + znode.data_len();
        digest_sum = digest_sum.wrapping_add(digest(path, znode.data(), &znode.meta()).into());
    }
    assert_eq!((tree.node_count(), tree.approximate_data_bytes()), (znodes + 1, bytes as u64));
    assert_eq!(tree.digest(), digest_sum);
    assert_eq!(tree.root().descendant_count() + 1, znodes);
}

fn check(tree: &Tree, model: &Model) {
    check_sums(tree);
    let mut found = Model::new();
    let mut walk = tree.walk();
    while let Some((path, znode)) = walk.next() {
        let path = String::from_utf8(path.to_vec()).unwrap();
        assert_eq!(tree.get(&path).map(|same| same.id), Some(znode.id));
        let below = |other: &&String| {
            other.len() > path.len() && path::is_within(other, if path.is_empty() { "/" } else { &path })
        };
        let names: Vec<&[u8]> = znode.children().map(Znode::name).collect();
        let children = model.keys().filter(below).filter(|other| !other[path.len() + 1..].contains('/'));
        assert_eq!(znode.descendant_count(), model.keys().filter(below).count(), "{path}");
        assert_eq!((znode.child_count(), names.len()), (children.clone().count(), children.count()), "{path}");
        assert!(names.iter().all(|name| znode.child(std::str::from_utf8(name).unwrap()).is_some()));
        found.insert(path, (znode.data().map(<[u8]>::to_vec), znode.meta().version));
    }
    assert_eq!(found, *model);
    for path in ["/n0", "/n1/n2", "/n3/n3/n3", "/n2/n1", "/n0/n0/n0"] {
        assert_eq!(tree.get(path).is_some(), model.contains_key(path), "{path}");
    }
}

fn header(data_tree: &DataTree) -> TxnHeader {
    let zxid = data_tree.tree().zxid().next();
    TxnHeader { session: SESSION, cxid: 0, zxid, time: WallMs(zxid.0 * 1000) }
}

fn new_tree() -> (DataTree, Model) {
    let mut loader = Loader::default();
    loader.znode("", None, AclList::OPEN, Meta::created(Zxid::ZERO, WallMs(0), Owner::NONE)).unwrap();
    (loader.finish(Zxid::ZERO).unwrap(), Model::from([(String::new(), (None, 0))]))
}

/// Everything about the znodes that a client can see, and the ephemerals.
fn state(data_tree: &DataTree) -> String {
    let mut walk = data_tree.tree().walk();
    let mut znodes = BTreeMap::new();
    while let Some((path, znode)) = walk.next() {
        znodes.insert(path.to_vec(), (znode.stat(), znode.data(), znode.acl(), znode.descendant_count()));
    }
    format!("{znodes:?} {:?} {}", data_tree.ephemerals(), data_tree.tree().digest())
}

/// Another thread checks each version that the steps give up, while the next steps run.
fn run(steps: Vec<Step>) {
    let (unpinned, to_check) = mpsc::sync_channel::<(Tree, Model)>(2);
    let (data_tree, pinned) = std::thread::scope(|scope| {
        scope.spawn(|| {
            for (tree, model) in to_check {
                check(&tree, &model);
            }
        });
        write(steps, unpinned)
    });
    // Old versions outlive the writer, on any thread.
    drop(data_tree);
    std::thread::scope(|scope| {
        scope
            .spawn(|| {
                for (tree, model) in &pinned {
                    check(tree, model);
                }
            })
            .join()
    })
    .unwrap();
}

/// Also returns the versions that are still pinned.
fn write(steps: Vec<Step>, unpinned: mpsc::SyncSender<(Tree, Model)>) -> (DataTree, Vec<(Tree, Model)>) {
    let (mut data_tree, mut model) = new_tree();
    let mut pinned: Vec<(Tree, Model)> = Vec::new();
    for step in steps {
        match step {
            Step::Pin => pinned.push((data_tree.tree().clone(), model.clone())),
            Step::Unpin(at) if at < pinned.len() => unpinned.send(pinned.swap_remove(at)).unwrap(),
            Step::Unpin(_) => {}
            Step::Rest => data_tree.rest(),
            Step::Close => {
                let owned: Vec<String> = data_tree.ephemerals_of(SESSION).map(|path| path.to_string()).collect();
                data_tree.apply(&header(&data_tree), &Txn::CloseSession { paths: None });
                for path in &owned {
                    drop(model.remove(path).expect("it was there"));
                }
            }
            Step::Multi(parts, fails) => write_multi(&mut data_tree, &mut model, parts, fails),
            Step::Speculate(writes, closes) => {
                let before = state(&data_tree);
                data_tree.speculate(|data_tree| {
                    for write in writes {
                        if let Some(txn) = txn(data_tree.tree(), &write) {
                            data_tree.apply(&header(data_tree), &txn);
                        }
                    }
                    if closes {
                        data_tree.apply(&header(data_tree), &Txn::CloseSession { paths: None });
                    }
                });
                assert_eq!(state(&data_tree), before);
            }
            write => {
                if let Some(txn) = txn(data_tree.tree(), &write) {
                    apply_to_model(&mut model, &txn);
                    data_tree.apply(&header(&data_tree), &txn);
                }
            }
        }
    }
    check(data_tree.tree(), &model);
    check(data_tree.clone().tree(), &model);
    for (tree, model) in &pinned {
        check(tree, model);
    }
    (data_tree, pinned)
}

/// If the multi `fails`, it does so in an additional last part.
fn write_multi(data_tree: &mut DataTree, model: &mut Model, parts: Vec<Step>, fails: bool) {
    let mut parts: Vec<Option<Step>> = parts.into_iter().map(Some).collect();
    if fails {
        parts.push(None);
    }
    let mut changed = model.clone();
    let before = state(data_tree);
    let (result, _) = data_tree.apply_multi(&header(data_tree), &parts, &mut Changes::default(), |head, part, txns| {
        // A recursive delete reads these numbers before the multi has ended.
        for top in head.tree().root().children() {
            let below = format!("/{}/", str::from_utf8(top.name()).unwrap());
            let expected = changed.keys().filter(|path| path.starts_with(&below)).count();
            assert_eq!(top.descendant_count(), expected, "{below}");
        }
        let part = part.as_ref().ok_or(ErrorCode::BadVersion)?;
        let txn = txn(head.tree(), part).unwrap_or(Txn::Check { path: "/".into(), version: 0 });
        apply_to_model(&mut changed, &txn);
        txns.push(txn);
        Ok(crate::tree::LookupHint::Unknown)
    });
    if fails {
        assert_eq!(state(data_tree), before);
    } else {
        *model = changed;
    }
    assert_eq!(fails, matches!(&result, Txn::Multi(parts) if Txn::is_failed_multi(parts)));
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn versions_are_like_copies_of_a_naive_tree(
        steps in prop::collection::vec(a_step(), 1..300)
    ) {
        run(steps);
    }
}

#[test]
fn a_failed_multi_may_have_created_many_znodes() {
    let create = |i| Step::Create(format!("/n{i}"), None, false);
    run(vec![create(0), Step::Multi((1..200).map(create).collect(), true), create(1)]);
}

/// Each write has its own version, as if a read waited behind it.
#[test]
fn a_write_copies_no_ancestor_above_the_parent() {
    let (mut data_tree, _) = new_tree();
    let create = |path: &str| Step::Create(path.to_owned(), None, false);
    let apply = |data_tree: &mut DataTree, parts: &[Step]| {
        data_tree.apply_multi(&header(data_tree), parts, &mut Changes::default(), |head, part, txns| {
            txns.push(txn(head.tree(), part).ok_or(ErrorCode::NoNode)?);
            Ok(LookupHint::Unknown)
        });
    };
    let body = |data_tree: &DataTree, path| data_tree.get(path).unwrap().body.head();
    apply(&mut data_tree, &["/a", "/a/b", "/a/b/c", "/a/b/c/first"].map(create));
    let ancestors = ["/", "/a", "/a/b"].map(|path| body(&data_tree, path));
    for number in 1..100 {
        let before = data_tree.tree().clone();
        let new = create(&format!("/a/b/c/{number}"));
        apply(&mut data_tree, &[new, create("/a/b/c/brief"), Step::Delete("/a/b/c/brief".to_owned())]);
        assert_eq!(["/", "/a", "/a/b"].map(|path| body(&data_tree, path)), ancestors);
        let counts = [&before, data_tree.tree()].map(|tree| tree.get("/a").unwrap().descendant_count());
        assert_eq!(counts, [number + 2, number + 3]);
    }
    // Without a reader, a multi changes the parent in place too.
    apply(&mut data_tree, &[create("/a/b/c/x")]);
    let parent = body(&data_tree, "/a/b/c");
    apply(&mut data_tree, &[create("/a/b/c/y")]);
    assert_eq!(body(&data_tree, "/a/b/c"), parent);
}

/// A writer changes the tree without a pause, while readers look at whole versions.
#[test]
fn readers_on_other_threads_see_whole_versions() {
    let rounds = 20_000;
    let (mut data_tree, _) = new_tree();
    let newest = Mutex::new(data_tree.tree().clone());
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                let mut kept: Vec<Tree> = Vec::new();
                while !is_done.load(Ordering::Relaxed) {
                    let tree = newest.lock().unwrap().clone();
                    check_sums(&tree);
                    assert_eq!(
                        tree.get("/a").map(Znode::data),
                        tree.get("/b").map(Znode::data),
                        "they change together"
                    );
                    kept.push(tree);
                    if kept.len() > 7 {
                        // An old version is still whole.
                        check_sums(&kept.swap_remove(0));
                    }
                }
            });
        }
        for round in 0..rounds {
            let child = |parent: &str| format!("{parent}/{}", round % 10);
            let data = Some(vec![round as u8; round % 40]);
            let steps = match round % 50 {
                0 => ["/a", "/b"].map(|path| Step::Create(path.to_owned(), data.clone(), false)),
                49 => ["/a", "/b"].map(|path| Step::Delete(path.to_owned())),
                _ => ["/a", "/b"].map(|path| Step::Set(path.to_owned(), data.clone())),
            };
            for step in steps {
                if let Some(txn) = txn(data_tree.tree(), &step) {
                    data_tree.apply(&header(&data_tree), &txn);
                }
            }
            for parent in ["/a", "/b"] {
                let step = match (round / 10) % 5 {
                    1 | 3 => Step::Create(child(parent), None, false),
                    _ => Step::Delete(child(parent)),
                };
                if let Some(txn) = txn(data_tree.tree(), &step) {
                    data_tree.apply(&header(&data_tree), &txn);
                }
            }
            *newest.lock().unwrap() = data_tree.tree().clone();
        }
        is_done.store(true, Ordering::Relaxed);
    });
}

/// Znodes that come and go need no more memory than the largest number of them.
#[test]
fn the_memory_of_deleted_znodes_is_used_again() {
    let (mut data_tree, _) = new_tree();
    let mut apply = |step: Step| {
        let txn = txn(data_tree.tree(), &step).unwrap();
        data_tree.apply(&header(&data_tree), &txn);
        data_tree.tree().clone()
    };
    let mut cells = 0;
    for number in 0..2000 {
        let made = apply(Step::Create(format!("/n{number}"), None, false));
        cells = cells.max(made.get(&format!("/n{number}")).unwrap().id);
        drop(made);
        drop(apply(Step::Delete(format!("/n{number}"))));
    }
    assert!(cells < 20, "{cells} cells for one znode");
}

#[test]
fn many_transactions_free_the_ephemerals_of_a_session() {
    const EPHEMERALS: isize = 10_000;
    let (mut data_tree, _) = new_tree();
    let apply = |data_tree: &mut DataTree, step: Step| {
        let txn = txn(data_tree.tree(), &step).unwrap();
        data_tree.apply(&header(data_tree), &txn);
    };
    apply(&mut data_tree, Step::Create("/set".into(), None, false));
    let before = body::BODY_BYTES.get();
    for n in 0..EPHEMERALS {
        apply(&mut data_tree, Step::Create(format!("/n{n}"), Some(vec![1; 1000]), true));
    }
    let committed = data_tree.tree().clone();
    data_tree.apply(&header(&data_tree), &Txn::CloseSession { paths: None });
    assert_eq!((data_tree.tree().znodes, data_tree.ephemeral_count()), (2, 0));
    drop(committed);
    // Without the deferral, later transactions free four bodies each, or the next one frees all.
    for _ in 0..EPHEMERALS / 20 + 20 {
        let bytes = body::BODY_BYTES.get();
        apply(&mut data_tree, Step::Set("/set".into(), None));
        assert!(bytes - body::BODY_BYTES.get() < 3_000_000, "one transaction has freed too much");
    }
    assert!(body::BODY_BYTES.get() - before < 1000, "{} bytes are in use", body::BODY_BYTES.get() - before);
}

#[test]
fn a_descent_ends_at_the_last_znode_that_exists() {
    let data_tree = DataTree::new();
    let names =
        |path| data_tree.tree().nodes_along(path).iter().map(|znode| znode.name()).collect::<Vec<_>>().join(&b'/');
    for (path, expected) in
        [("/", ""), ("/no/no", ""), (QUOTA, QUOTA), ("/zookeeper/no", ZOOKEEPER), ("/zookeeper/quota/a/b/c", QUOTA)]
    {
        assert_eq!(names(path), expected.as_bytes(), "{path}");
    }
}

/// Such as after a snapshot during which much was deleted.
#[test]
fn memory_becomes_free_without_transactions() {
    let (mut data_tree, _) = new_tree();
    let before = body::BODY_BYTES.get();
    let mut apply = |step: Step| {
        let txn = txn(data_tree.tree(), &step).unwrap();
        data_tree.apply(&header(&data_tree), &txn);
        data_tree.tree().clone()
    };
    let mut held = Vec::new();
    for number in 0..500 {
        held.push(apply(Step::Create(format!("/n{number}"), Some(vec![1; 1000]), false)));
    }
    let committed = (0..500).map(|number| apply(Step::Delete(format!("/n{number}")))).last();
    assert!(body::BODY_BYTES.get() - before > 500 * 1000, "older versions have the znodes");
    drop(held);
    // Another test may be interrupted while it looks up a znode, and hold up a grace period.
    let mut ticks = 0;
    while body::BODY_BYTES.get() - before > 1000 {
        assert!(ticks < 100_000, "{} bytes are in use", body::BODY_BYTES.get() - before);
        data_tree.rest();
        std::thread::yield_now();
        ticks += 1;
    }
    assert_eq!(committed.map(|tree| tree.znodes), Some(data_tree.tree().znodes));
}

/// Somebody holds an old version, such as a snapshot or a slow learner, while znodes change again and again, and others
/// come and go. Clients always have some newer versions.
#[track_caller]
fn check_memory_beside_an_old_version(newer: usize, data_len: impl Fn(usize) -> usize) {
    const ZNODES: usize = 10;
    const DATA_BYTES_MAX: usize = 1000;
    let rounds = 2000;
    // For each version, a body of each znode that has changed in it. And those of some grace periods.
    let bytes_max = ((ZNODES + 2) * (newer + 2) + 200) * (DATA_BYTES_MAX + 100);

    let (mut data_tree, mut model) = new_tree();
    let before = body::BODY_BYTES.get();
    let mut held: VecDeque<Tree> = VecDeque::new();
    let mut apply = |step: Step| {
        let txn = txn(data_tree.tree(), &step).unwrap();
        data_tree.apply(&header(&data_tree), &txn);
        held.push_back(data_tree.tree().clone());
        held.drain(..held.len().saturating_sub(newer));
        data_tree.tree().clone()
    };
    for i in 0..ZNODES {
        let path = format!("/n{i}");
        let data = vec![7; DATA_BYTES_MAX];
        model.insert(path.clone(), (Some(data.clone()), 0));
        apply(Step::Create(path, Some(data), false));
    }
    let old = apply(Step::Set("/n0".to_owned(), None));
    model.insert("/n0".to_owned(), (None, 1));

    let mut cells = 0;
    for round in 0..rounds {
        for i in 0..ZNODES {
            apply(Step::Set(format!("/n{i}"), Some(vec![round as u8; data_len(round + i)])));
        }
        let passing = format!("/n1/passing{round}");
        cells = cells.max(apply(Step::Create(passing.clone(), Some(vec![1; 1000]), false)).get(&passing).unwrap().id);
        apply(Step::Delete(passing));
    }
    // On a busy machine, another test may be interrupted while it looks up a znode, and hold up a grace period.
    let mut more = 0;
    while body::BODY_BYTES.get() - before > bytes_max as isize {
        assert!(more < 100_000, "{} bytes are in use", body::BODY_BYTES.get() - before);
        apply(Step::Set("/n0".to_owned(), Some(vec![1; data_len(more)])));
        std::thread::yield_now();
        more += 1;
    }
    assert!((cells as usize) < rounds, "{cells} cells for {ZNODES} znodes and one that comes and goes");
    check(&old, &model);
}

#[test]
fn an_old_version_keeps_no_later_ones_in_memory() {
    for newer in [0, 1, 5] {
        check_memory_beside_an_old_version(newer, |_| 1000);
        check_memory_beside_an_old_version(newer, |step| 900 + step * 7 % 100);
    }
}

/// Otherwise each batch with such a change would copy the data of the parent.
#[test]
fn a_change_below_a_znode_does_not_copy_its_data() {
    const BYTES: usize = 100_000;
    let (mut data_tree, _) = new_tree();
    let mut apply = |step: Step| {
        let txn = txn(data_tree.tree(), &step).unwrap();
        data_tree.apply(&header(&data_tree), &txn);
        data_tree.tree().clone()
    };
    apply(Step::Create("/n0".to_owned(), Some(vec![7; BYTES]), false));
    apply(Step::Create("/n0/a".to_owned(), None, false));
    let before = apply(Step::Create("/n0/a/b".to_owned(), None, false));
    let after = [
        apply(Step::Create("/n0/c".to_owned(), None, false)),
        apply(Step::Delete("/n0/c".to_owned())),
        apply(Step::SetAcl("/n0".to_owned(), 1)),
    ];
    let data = |tree: &Tree| tree.get("/n0").and_then(Znode::data).map(<[u8]>::as_ptr);
    for tree in &after {
        check_sums(tree);
        assert_eq!(data(tree), data(&before));
    }
    let set = apply(Step::Set("/n0".to_owned(), Some(vec![8; BYTES])));
    check_sums(&set);
    assert_eq!(set.get("/n0").unwrap().data(), Some(&[8; BYTES][..]));
    assert_eq!(before.get("/n0").unwrap().data(), Some(&[7; BYTES][..]));
}

#[test]
fn a_new_znode_takes_few_bytes_beside_its_name_and_data() {
    let (mut data_tree, _) = new_tree();
    let unchanged = data_tree.tree().root().children_meta();
    let hash = data_tree.tree().hash(b"/name");
    data_tree.newest.count_child("/", store::ROOT, 1, unchanged);
    let before = body::BODY_BYTES.get();
    let created = Meta::created(Zxid(3 << 32 | 1_000_000), WallMs(1_795_323_840_140), Owner::NONE);
    let vacancy = data_tree.tree().vacancy(data_tree.tree().root(), "/name", hash).unwrap();
    data_tree.newest.create(vacancy, ("/name", "name"), Some(&[7; 100]), &AclList::OPEN, &created, 0);
    assert_eq!(body::BODY_BYTES.get() - before, 4 + 100 + 61);
}

/// A client can make such a tree (CVE-2026-115448).
#[test]
fn a_tree_deeper_than_the_stack_is_walked_and_dropped() {
    const DEPTH: usize = 5000;
    let mut loader = Loader::default();
    for depth in 0..=DEPTH {
        let created = Meta::created(Zxid(1), WallMs(1), Owner::NONE);
        loader.znode(&"/n".repeat(depth), None, AclList::OPEN, created).unwrap();
    }
    let data_tree = loader.finish(Zxid(1)).unwrap();
    let walk_and_drop = move || {
        let mut walk = data_tree.tree().walk();
        for depth in 0..=DEPTH {
            let (path, znode) = walk.next().unwrap();
            assert_eq!((path.len(), znode.descendant_count()), (2 * depth, DEPTH - depth));
        }
        assert!(walk.next().is_none());
    };
    // Even a function without variables could not call itself 5000 times there.
    let small_stack = std::thread::Builder::new().stack_size(64 << 10);
    small_stack.spawn(walk_and_drop).unwrap().join().unwrap();
}

proptest! {
    #[test]
    fn hints_do_not_change_a_replay(multis in prop::collection::vec(prop::collection::vec(a_write(), 1..60), 1..6)) {
        let header = |at: usize| TxnHeader { session: SESSION, cxid: 0, zxid: Zxid(at as i64 + 1), time: WallMs(1) };
        let mut scratch = DataTree::new();
        let mut txns = Vec::new();
        for (at, mut steps) in multis.into_iter().enumerate() {
            steps.push(Step::Create(format!("/\u{e4}{at}"), None, false));
            let valid = |step| txn(scratch.tree(), step).inspect(|part| drop(scratch.apply(&header(at), part)));
            let parts: Vec<Txn<'_>> = steps.iter().filter_map(valid).collect();
            txns.push(Txn::Multi([&parts[..], &[Txn::Error { err: -1 }]].concat()));
            txns.extend(if at % 2 == 0 { vec![Txn::Multi(parts)] } else { parts });
        }
        let mut hints = TxnHints::default();
        let mut with = DataTree::new();
        let mut without = DataTree::new();
        for txn in &txns {
            hints.push(txn);
        }
        for (at, txn) in txns.iter().enumerate() {
            let hints = hints.fetch(at, with.tree());
            assert_eq!(hints.len(), txn.applied_parts().len());
            assert_eq!(with.apply_hinted(&header(at), txn, hints), without.apply(&header(at), txn));
        }
        assert_eq!(state(&with), state(&without));
        let in_ascii = |it: &DataTree| it.tree().charsets.convert(it.tree().digest, Charset::Ascii);
        assert_eq!(in_ascii(&with), in_ascii(&without));
    }
}
