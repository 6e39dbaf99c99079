//! Memory reclamation beside readers. The stress test is meant for ThreadSanitizer, which reports a free that is not
//! ordered after a read, whatever their timing. Without a sanitizer, it checks snapshot isolation.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;

use super::{OwnedBody, PASSED_BODIES, ROOT, Store, View};
use crate::proto::ErrorCode;
use crate::proto::client::{Acl, AclList, Id};
use crate::proto::txn::{CreateKind, Txn, TxnHeader};
use crate::random::SplitMix64;
use crate::tree::body::BODY_BYTES;
use crate::tree::{Changes, DataTree, Tree, digest, packed};
use crate::types::{SessionId, WallMs};

const READERS: u64 = 3;
/// The stress test ends when the readers have checked this many versions.
const VERSIONS: usize = 1500;
/// Number of children of `/queue`. Few, so that the index is small and often rebuilt.
const QUEUE_LEN: u64 = 12;

fn create(path: &str, data_len: usize) -> Txn<'static> {
    Txn::Create {
        path: path.to_owned().into(),
        data: Some(vec![7; data_len].into()),
        acl: AclList::OPEN,
        kind: CreateKind::Plain { ephemeral: false },
        with_stat: false,
        parent_cversion: -1,
    }
}

fn delete(path: &str) -> Txn<'static> {
    Txn::Delete { path: path.to_owned().into(), by_server: false }
}

fn next_header(data_tree: &DataTree) -> TxnHeader {
    let zxid = data_tree.tree().zxid().next();
    TxnHeader { session: SessionId(1), cxid: 0, zxid, time: WallMs(zxid.0) }
}

fn apply(data_tree: &mut DataTree, txn: &Txn<'_>) {
    data_tree.apply(&next_header(data_tree), txn);
}

#[test]
fn a_stale_index_entry_does_not_lead_to_a_body_that_waits_to_be_freed() {
    let mut data_tree = DataTree::new();
    let old = data_tree.tree().clone();
    apply(&mut data_tree, &create("/gone", 0));
    let id = old.view.find(b"/gone").expect("both versions share the index");
    // The owner outgrows that index, and removes the entry only from its new one.
    for number in 0..100 {
        apply(&mut data_tree, &create(&format!("/{number}"), 0));
    }
    apply(&mut data_tree, &delete("/gone"));
    assert!(old.view.index.candidates(old.view.hash(b"/gone")).any(|stale| stale == id));
    assert_eq!(old.view.find(b"/gone"), None, "the lookup has read the name in a retired body");
}

/// As beside a snapshot, while a read waits behind each write of one znode.
#[test]
fn a_body_is_freed_without_a_search_behind_each_pinned_version() {
    const WRITES: usize = 5000;
    let mut data_tree = DataTree::new();
    apply(&mut data_tree, &create("/hot", 0));
    let snapshot = data_tree.tree().clone();
    let mut waiting = VecDeque::new();
    let before = PASSED_BODIES.get();
    for version in 1..=WRITES as i32 {
        apply(&mut data_tree, &Txn::SetData { path: "/hot".into(), data: None, version });
        waiting.push_back((data_tree.tree().clone(), version));
        if waiting.len() > WRITES / 10
            && let Some((tree, version)) = waiting.pop_front()
        {
            assert_eq!(tree.get("/hot").unwrap().version(), version);
        }
    }
    assert_eq!(snapshot.get("/hot").unwrap().version(), 0);
    let passed = PASSED_BODIES.get() - before;
    assert!((WRITES..10 * WRITES).contains(&passed), "searches have passed {passed} bodies");
}

/// Many small znodes are deleted during a snapshot. Afterwards, a client overwrites a large one again and again.
#[test]
fn large_garbage_does_not_wait_behind_small_garbage() {
    const BYTES: usize = 100_000;
    let mut data_tree = DataTree::new();
    apply(&mut data_tree, &create("/large", BYTES));
    for number in 0..10_000 {
        apply(&mut data_tree, &create(&format!("/{number}"), 0));
    }
    let snapshot = data_tree.tree().clone();
    for number in 0..10_000 {
        apply(&mut data_tree, &delete(&format!("/{number}")));
    }
    drop(snapshot);
    let before = BODY_BYTES.get();
    for version in 1..=200 {
        let _committed = data_tree.tree().clone();
        apply(&mut data_tree, &Txn::SetData { path: "/large".into(), data: Some(vec![1; BYTES].into()), version });
    }
    let kept = (BODY_BYTES.get() - before) / BYTES as isize;
    assert!(kept < 5, "{kept} overwritten values are in memory");
}

#[test]
fn only_the_first_failed_multi_copies_the_data_that_it_would_delete() {
    let mut data_tree = DataTree::new();
    apply(&mut data_tree, &create("/large", 100_000));
    let versions = [(); 2].map(|()| {
        apply_multi(&mut data_tree, &[Some(delete("/large")), None]);
        data_tree.tree().clone()
    });
    let [first, second] = versions.each_ref().map(|tree| tree.get("/large").unwrap().data().unwrap());
    assert_eq!(first.as_ptr(), second.as_ptr());
    assert_eq!(second, [7; 100_000]);
}

fn store_with_root() -> (Store, View) {
    let (mut store, mut view) = Store::new();
    store.add(&mut view, None, 0, OwnedBody::new(&OwnedBody::deleted(b"", 0).body().content()));
    (store, view)
}

#[test]
#[should_panic = "the owner may change or free the newest body"]
fn a_reader_cannot_get_the_newest_body() {
    let (_store, view) = store_with_root();
    view.clone().newest_body(ROOT);
}

#[test]
#[should_panic = "the view of a reader"]
fn a_store_refuses_the_view_of_a_reader() {
    let (mut store, view) = store_with_root();
    store.begin(&mut view.clone());
}

#[test]
#[should_panic = "the view of another store"]
fn a_store_refuses_the_view_of_another_one() {
    store_with_root().0.begin(&mut store_with_root().1);
}

#[test]
#[should_panic = "the length of the metadata"]
fn a_body_refuses_metadata_that_announces_another_length() {
    let (mut store, mut view) = store_with_root();
    let mut meta = packed::NOTHING.to_vec();
    meta[0] = 1;
    assert!(packed::length(meta[0]) > meta.len());
    store.change(&mut view, ROOT, 0, &meta, 0, None);
}

#[test]
fn stress_readers_look_up_znodes_while_they_are_freed() {
    stress();
}

/// Shows that the sanitizer can find a use after free with this test.
#[test]
#[ignore = "plants a use after free; the suite `sanitizers` expects a report of ThreadSanitizer"]
fn planted_use_after_free() {
    crate::planted::plant(Some(crate::planted::Bug::StaleIndexReachesFreedBody));
    stress();
}

/// A version for the readers. `/queue` has the [`QUEUE_LEN`] numbers before `tail`.
#[derive(Clone)]
struct Published {
    tree: Tree,
    tail: u64,
}

/// The writer moves a queue, as the waiters of a lock do. Its names never repeat, so the index is rebuilt all the time.
/// Below `/mixed`, names do repeat, with every kind of change.
fn stress() {
    // The tree outlives the readers, because ThreadSanitizer does not model the fence in triomphe's last drop.
    let mut data_tree = DataTree::new();
    for path in ["/queue", "/mixed"] {
        apply(&mut data_tree, &create(path, 300));
    }
    let published = Mutex::new(Published { tree: data_tree.tree().clone(), tail: 0 });
    let checked = AtomicUsize::new(0);
    let read = |seed| {
        let mut random = SplitMix64(seed);
        let mut old = None;
        while checked.fetch_add(1, Relaxed) < VERSIONS {
            let version = published.lock().unwrap().clone();
            for _ in 0..1 << random.below(6) {
                check_queue(&version);
            }
            check_all(&version.tree);
            // Like a snapshot, which pins its version for long.
            if random.chance(5) {
                old = old.xor(Some(version));
            }
            if let Some(old) = &old {
                if random.chance(10) {
                    check_all(&old.tree);
                }
                check_queue(old);
            }
        }
    };
    thread::scope(|scope| {
        let readers: Vec<_> = (1..=READERS).map(|seed| scope.spawn(move || read(seed))).collect();
        let mut random = SplitMix64(0);
        let mut tail = 0u64;
        while !readers.iter().all(|reader| reader.is_finished()) {
            for _ in 0..=random.below(4) {
                apply(&mut data_tree, &create(&format!("/queue/{tail}"), 8));
                if let Some(head) = tail.checked_sub(QUEUE_LEN) {
                    apply(&mut data_tree, &delete(&format!("/queue/{head}")));
                }
                tail += 1;
                change_mixed(&mut data_tree, &mut random);
            }
            *published.lock().unwrap() = Published { tree: data_tree.tree().clone(), tail };
        }
    });
}

/// Applies a transaction, or a multi that may be rolled back.
fn change_mixed(data_tree: &mut DataTree, random: &mut SplitMix64) {
    if random.chance(90) {
        return apply(data_tree, &random_txn(random));
    }
    let parts = [(); 3].map(|()| random.chance(80).then(|| random_txn(random)));
    apply_multi(data_tree, &parts);
}

/// A part that is `None` fails.
fn apply_multi(data_tree: &mut DataTree, parts: &[Option<Txn<'static>>]) {
    data_tree.apply_multi(&next_header(data_tree), parts, &mut Changes::default(), |_, part, txns| {
        txns.push(part.clone().ok_or(ErrorCode::BadVersion)?);
        Ok(crate::tree::LookupHint::Unknown)
    });
}

/// The tree skips it if it is impossible.
fn random_txn(random: &mut SplitMix64) -> Txn<'static> {
    let below: String = (0..=random.below(3)).map(|_| format!("/{}", random.below(3))).collect();
    let path = format!("/mixed{below}");
    // Equal lengths are overwritten in place, and long data is shared between bodies.
    let data_len = if random.chance(70) { 8 } else { 300 };
    match random.below(7) {
        0..3 => create(&path, data_len),
        3..5 => {
            let data = Some(vec![random.next_u64() as u8; data_len].into());
            Txn::SetData { path: path.into(), data, version: 1 }
        }
        5 => {
            let id = Id::new("digest", format!("user{}:hash", random.below(3)));
            Txn::SetAcl { path: path.into(), acl: AclList::new(vec![Acl { perms: 1, id }]), version: 1 }
        }
        _ => delete(&path),
    }
}

/// Also looks up the znodes that were deleted just before this version, and those that are created just after it.
fn check_queue(Published { tree, tail }: &Published) {
    let queue = tail.saturating_sub(QUEUE_LEN)..*tail;
    assert_eq!(tree.get("/queue").unwrap().descendant_count() as u64, queue.end - queue.start);
    for number in queue.start.saturating_sub(QUEUE_LEN)..queue.end + QUEUE_LEN {
        assert_eq!(tree.get(&format!("/queue/{number}")).is_some(), queue.contains(&number), "{number} in {queue:?}");
    }
}

/// Reads every part of every znode.
fn check_all(tree: &Tree) {
    let mut walk = tree.walk();
    let mut znodes = 0;
    let mut digest_sum = 0u64;
    assert_eq!(tree.root().descendant_count() + 1, tree.znodes);
    while let Some((path, znode)) = walk.next() {
        let path = str::from_utf8(path).unwrap();
        assert_eq!(tree.get(path).map(|same| (same.id, same.acl())), Some((znode.id, znode.acl())), "{path}");
        assert_eq!(znode.children().count(), znode.child_count(), "{path}");
        let below: usize = znode.unsorted_children().map(|child| 1 + child.descendant_count()).sum();
        assert_eq!(znode.descendant_count(), below, "{path}");
        digest_sum = digest_sum.wrapping_add(digest(path, znode.data(), &znode.meta()).into());
        znodes += 1;
    }
    assert_eq!((znodes, digest_sum), (tree.znodes, tree.digest()));
}
