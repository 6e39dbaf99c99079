//! Multi-version (MVCC) storage of the znodes. The writer, their *owner*, changes them in place, while other threads
//! read older versions.
//!
//! A znode has a *cell*, with its place in the tree, and *bodies* with its content, the newest first:
//!
//! ```text
//! cell ──> body of version 7 ──> body of version 3 ──> body of version 2
//! ```
//!
//! A version is a number. It shows of each znode the first body that is not later. A deleted znode has a body that says
//! so. Whoever holds a [`View`] has *pinned* its version: it stays as it is. The owner changes a body in place if it is
//! newer than all pinned versions. Otherwise, it puts a new body before the old one. The one exception is the number of
//! descendants, which has its own versions: see `tree/descendants.rs`.
//!
//! **Reclamation.** A replaced body belongs to the newest pinned version that shows it. When that version
//! is not pinned any more, the body goes to the next older one that shows it. If there is none, it is unlinked from its
//! cell. So however long somebody holds an old version, a znode has at most one body for each pinned version. A deleted
//! znode leaves the index and the list of its siblings as soon as no pinned version shows it.
//!
//! These rules make all unsafe code here correct:
//!
//! - A body that a pinned version shows is neither freed nor changed, except for that number, which is atomic.
//! - On the way to it, readers pass newer bodies and other cells. They look only at those parts that never change:
//!   version, label, and pointers. They hold a guard of `crossbeam-epoch` meanwhile (epoch-based reclamation). Whatever
//!   was unlinked is freed only after all guards of that time are gone: the *grace period*.
//! - A body is unreachable before its grace period begins. A cell is not: a reader's copy of the index may keep its
//!   entry. So a cell gives up its last body when it leaves the tree. A reader that follows a stale entry finds no
//!   body, or that of a later znode, which its version does not show.

#![allow(unsafe_code)]

mod ancestors;
mod queue;
mod undo;

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::ptr::{NonNull, null_mut};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicU32};

use crossbeam_epoch::{self as epoch, Guard};

use self::ancestors::Uncounted;
use self::queue::{Part, Queue, Replaced};
use self::undo::UndoLog;
use super::body::{Body, Content, Counts, Head, OwnedBody};
use super::descendants::DescendantLog;
use super::index::{Id, Index, PathHash, PathHasher, Unindexed};
use crate::lock::Mutex;
use crate::planted::{self, Bug};

pub(super) const ROOT: Id = 1;
const NONE: Id = 0;

/// The body that a pointer of the tree leads to.
#[inline]
fn load(pointer: &AtomicPtr<Head>) -> Option<Body<'_>> {
    // SAFETY: the owner takes a body out of the tree before it frees it. Then it waits for all readers that may have
    // passed it: see the head of this file.
    NonNull::new(pointer.load(Acquire)).map(|head| unsafe { Body::at(head) })
}

/// The place of a znode in the tree, and its newest body. Deleted znodes keep theirs until no pinned version has them.
/// A znode that is created again meanwhile gets the same cell.
#[derive(Default)]
struct Cell {
    body: AtomicPtr<Head>,
    parent: AtomicU32,
    first_child: AtomicU32,
    /// Siblings are in the order of their creation.
    next: AtomicU32,
    /// For the first child, this is the last one. Only the owner uses it.
    previous: AtomicU32,
}

/// Each znode has one.
const _: () = assert!(size_of::<Cell>() == 24);

impl Cell {
    /// The newest body, which must be there.
    #[inline]
    fn newest(&self) -> Body<'_> {
        load(&self.body).expect("a znode has a body")
    }

    /// Removes the newest body.
    // SAFETY: the caller is the only writer, and drops the body only after all readers that may hold it are gone.
    unsafe fn take_body(&self) -> Option<OwnedBody> {
        let head = NonNull::new(self.body.load(Relaxed))?;
        self.body.store(null_mut(), Relaxed);
        // SAFETY: no other cell has this body, and the caller waits for its readers.
        Some(unsafe { OwnedBody::from_tree(head) })
    }
}

impl Drop for Cell {
    fn drop(&mut self) {
        // The older bodies are in the queues of the owner.
        // SAFETY: no view has this cell any more.
        drop(unsafe { self.take_body() });
    }
}

/// Cells in groups, which never move.
type Cells = Vec<Arc<[Cell; GROUP_CELLS]>>;

/// Groups are small in tests, which make many small trees, and should have several groups all the same.
const GROUP_CELLS: usize = if cfg!(any(test, feature = "sim")) { 1 << 9 } else { 1 << 14 };

/// Lookups whose memory is on its way at the same time.
pub(super) const FETCHED_AT_ONCE: usize = 32;
const LINE_BYTES: usize = 64;
/// Most cache lines of a body that are fetched. For a longer one, the processor soon fetches ahead by itself.
const BODY_LINES_MAX: usize = 20;
/// The cache lines of a body that usually contain everything but the data.
const HEAD_LINES: usize = 2;
/// The same for a body whose label is its whole path.
const PARENT_LINES: usize = 4;
/// In a tree up to this size, parents are usually in the processor's cache.
const CACHED_CELLS_MAX: usize = 1 << 16;
/// The cache lines of the index that a search usually passes if the path is not there.
const MISSING_LINES: usize = 4;

/// Asks for cache lines from `at` on.
#[inline]
fn prefetch<T>(at: *const T, lines: usize) {
    for line in 0..lines {
        let address = at.cast::<i8>().wrapping_add(LINE_BYTES * line);
        #[cfg(target_arch = "x86_64")]
        // SAFETY: a hint, which any address may have.
        unsafe {
            std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(address);
        }
        #[cfg(target_arch = "aarch64")]
        // SAFETY: a hint too. Its intrinsic is not stable.
        unsafe {
            std::arch::asm!("prfm pldl1keep, [{}]", in(reg) address, options(readonly, nostack, preserves_flags));
        }
        // Other processors get no hint.
        let _ = address;
    }
}

/// The cache lines to fetch for a whole body.
#[inline]
fn lines_of(body: Body<'_>) -> usize {
    (body.size() / LINE_BYTES + 2).min(BODY_LINES_MAX)
}

/// A pinned version.
struct Pin {
    version: u64,
    /// What the owner left behind when it ended. The last pin frees it.
    _left: Arc<Mutex<Vec<OwnedBody>>>,
}

/// The cells and bodies at one version.
pub(super) struct View {
    cells: Arc<Cells>,
    index: Arc<Index>,
    descendants: DescendantLog,
    /// Empty except during a multi.
    uncounted: Vec<Uncounted>,
    pin: triomphe::Arc<Pin>,
    hasher: PathHasher,
    /// The owner frees nothing while it reads, so its view needs no guards.
    is_owners: bool,
}

/// Keeps everything in memory that a reader may pass. That of the owner is empty.
pub(super) struct ReadGuard {
    _epoch: Option<Guard>,
}

impl Clone for View {
    /// Pins the version once more, for a reader.
    fn clone(&self) -> View {
        let View { cells, index, descendants, pin, hasher, .. } = self;
        View {
            cells: Arc::clone(cells),
            index: Arc::clone(index),
            descendants: descendants.clone(),
            uncounted: Vec::new(),
            pin: triomphe::Arc::clone(pin),
            hasher: *hasher,
            is_owners: false,
        }
    }
}

impl View {
    /// A cell that this view knows. It may find the numbers of later ones.
    #[inline]
    fn known(&self, id: Id) -> Option<&Cell> {
        Some(&self.cells.get(id as usize / GROUP_CELLS)?[id as usize % GROUP_CELLS])
    }

    #[inline]
    fn cell(&self, id: Id) -> &Cell {
        self.known(id).expect("the cells of a version do not go away")
    }

    /// A guard within another one costs little.
    #[inline]
    pub(super) fn guard(&self) -> ReadGuard {
        ReadGuard { _epoch: (!self.is_owners).then(epoch::pin) }
    }

    /// The content of a znode, if this version has it.
    #[inline]
    pub(super) fn body(&self, id: Id) -> Option<Body<'_>> {
        self.shown_body(id, &self.guard())
    }

    /// Like [`View::body`]. The result outlives the guard, because this version shows it.
    #[inline(always)]
    fn shown_body(&self, id: Id, _: &ReadGuard) -> Option<Body<'_>> {
        let mut next = load(&self.known(id)?.body);
        while let Some(body) = next {
            if body.version() <= self.pin.version {
                return (!body.is_deleted()).then_some(body);
            }
            // This body is newer than a pinned version, so the pointer is valid.
            next = load(body.older());
        }
        None
    }

    /// The content of a znode in the newest version, which must have it. Only for the owner.
    #[inline]
    pub(super) fn newest_body(&self, id: Id) -> Body<'_> {
        assert!(self.is_owners, "the owner may change or free the newest body");
        self.cell(id).newest()
    }

    /// The content of a znode that this version has.
    #[inline]
    pub(super) fn known_body(&self, id: Id) -> Body<'_> {
        self.body(id).expect("this version has the znode")
    }

    /// Number of znodes below a znode, of which this version shows `body`.
    pub(super) fn descendants(&self, id: Id, body: Body<'_>) -> u32 {
        let counted = body.descendants().map_or(0, |of_body| self.descendants.count(id, of_body));
        counted.wrapping_add_signed(self.uncounted_below(id))
    }

    /// The znode at a path, if this version has it. The empty path is the root's too.
    #[inline]
    pub(super) fn get(&self, path: &[u8]) -> Option<(Id, Body<'_>)> {
        let guard = self.guard();
        let id = self.lookup(path, &guard)?;
        self.shown_body(id, &guard).map(|body| (id, body))
    }

    /// Like [`View::find`], with the hash of the path. It does not find the root.
    #[inline]
    pub(super) fn find_hashed(&self, path: &[u8], hash: u32) -> Option<Id> {
        self.search(path, hash, &self.guard())
    }

    /// The cell for a path, in whatever version its znode exists.
    #[inline]
    pub(super) fn find(&self, path: &[u8]) -> Option<Id> {
        self.lookup(path, &self.guard())
    }

    #[inline]
    fn lookup(&self, path: &[u8], guard: &ReadGuard) -> Option<Id> {
        match path {
            b"" | b"/" => Some(ROOT),
            [b'/', ..] => self.search(path, self.hash(path), guard),
            _ => None,
        }
    }

    /// Like [`View::get`], with the hash of the path. It does not find the root.
    #[inline(always)]
    pub(super) fn get_hashed(&self, path: &[u8], hash: u32) -> Option<(Id, Body<'_>)> {
        let guard = self.guard();
        let id = self.search(path, hash, &guard)?;
        self.shown_body(id, &guard).map(|body| (id, body))
    }

    #[inline(always)]
    #[allow(clippy::manual_find)] // The compiler does not inline `find` here.
    fn search(&self, path: &[u8], hash: u32, guard: &ReadGuard) -> Option<Id> {
        for id in self.index.candidates(hash) {
            if self.is_at(id, path, guard) {
                return Some(id);
            }
        }
        None
    }

    #[inline]
    pub(super) fn prefetch(&self) -> Prefetch<'_> {
        Prefetch { view: self, hashes: [0; FETCHED_AT_ONCE], count: 0 }
    }

    #[inline]
    pub(super) fn hash(&self, path: &[u8]) -> u32 {
        self.hasher.hash(path).0
    }

    /// Gives a tree its index. All its znodes must be in `cells`, except for the root. Returns a path that two of them
    /// have, if there is one.
    pub(super) fn index(&mut self, cells: Unindexed) -> Option<Vec<u8>> {
        let mut twice = None;
        let index = Index::of(cells, |same| {
            let mut paths: Vec<Vec<u8>> = same.iter().map(|id| self.path(*id)).collect();
            paths.sort_unstable();
            twice =
                twice.take().or_else(|| paths.windows(2).find(|pair| pair[0] == pair[1]).map(|pair| pair[0].clone()));
        });
        self.index = Arc::new(index);
        twice
    }

    /// Compares the names up to the root, or up to a znode whose label is its whole path.
    #[inline(always)]
    fn is_at(&self, mut id: Id, path: &[u8], _: &ReadGuard) -> bool {
        let mut left = path;
        while !left.is_empty() {
            let Some(cell) = self.known(id) else { return false };
            let Some(name) = load(&cell.body).map(Body::label) else { return false };
            if name.first() == Some(&b'/') {
                return name.len() == left.len() && is_same(left, name);
            }
            let Some(slash) = left.len().checked_sub(name.len() + 1) else { return false };
            let (above, last) = left.split_at(slash);
            if last[0] != b'/' || !is_same(&last[1..], name) {
                return false;
            }
            id = cell.parent.load(Relaxed);
            if id == NONE {
                return false;
            }
            left = above;
        }
        id == ROOT
    }

    #[inline]
    pub(super) fn parent(&self, id: Id) -> Id {
        self.cell(id).parent.load(Relaxed)
    }

    /// The child behind `last`, or the first one, in the order of creation. Adds to `skipped` the siblings on the way
    /// that this version does not show.
    #[inline]
    pub(super) fn next_child(&self, parent: Id, last: Option<Id>, skipped: &mut usize) -> Option<(Id, Body<'_>)> {
        let guard = self.guard();
        let mut id = match last {
            Some(last) => self.cell(last).next.load(Acquire),
            None => self.cell(parent).first_child.load(Acquire),
        };
        loop {
            if id == NONE {
                return None;
            }
            // Behind a cell that is later than this view are only later ones.
            let cell = self.known(id)?;
            if let Some(body) = self.shown_body(id, &guard) {
                self.fetch_behind(cell);
                return Some((id, body));
            }
            *skipped += 1;
            id = cell.next.load(Acquire);
        }
    }

    /// Fetches the whole bodies that this version shows of a znode and its next siblings, [`FETCHED_AT_ONCE`] in all.
    /// Under random writes, each of them is on another page.
    pub(super) fn fetch_siblings(&self, first: Id) {
        let guard = self.guard();
        let ids = std::iter::successors(Some(first), |id| Some(self.known(*id)?.next.load(Acquire)));
        let ids = ids.take_while(|id| *id != NONE).take(FETCHED_AT_ONCE);
        let newest = ids.clone().filter_map(|id| load(&self.known(id)?.body));
        for body in newest.clone() {
            prefetch(body.head(), HEAD_LINES);
        }
        let later = newest.filter(|body| body.version() > self.pin.version);
        for body in later {
            prefetch(body.older().load(Relaxed), HEAD_LINES);
        }
        for body in ids.filter_map(|id| self.shown_body(id, &guard)) {
            prefetch(body.head(), lines_of(body));
        }
    }

    /// Fetches the body of the next sibling, and the cell behind that. Most of the time of a list is the wait for them.
    #[inline]
    fn fetch_behind(&self, cell: &Cell) {
        let Some(next) = self.known(cell.next.load(Relaxed)) else { return };
        prefetch(next.body.load(Relaxed), HEAD_LINES);
        self.known(next.next.load(Relaxed)).inspect(|behind| prefetch(*behind, 1));
    }
}

/// Fetches the cache lines that some lookups need: all entries of the index, then all cells, then all bodies. Most of
/// the time of a lookup is the wait for these.
pub struct Prefetch<'a> {
    view: &'a View,
    /// The first `count` are of existing znodes whose entries are on their way.
    hashes: [u32; FETCHED_AT_ONCE],
    count: usize,
}

impl Prefetch<'_> {
    /// A new znode needs only the index.
    #[inline(always)]
    pub fn add(&mut self, PathHash(hash): PathHash, is_new: bool) {
        let place = self.view.index.place_of(hash);
        if is_new {
            return prefetch(place, MISSING_LINES);
        }
        prefetch(place, 1);
        self.hashes[self.count] = hash;
        self.count += 1;
        if self.count == FETCHED_AT_ONCE {
            self.finish();
        }
    }

    /// Fetches the cells and bodies of the znodes that were added.
    pub fn finish(&mut self) {
        // Each hash is replaced by its first cell.
        let view = self.view;
        let ids = &mut self.hashes[..std::mem::take(&mut self.count)];
        for id in ids.iter_mut() {
            *id = view.index.candidates(*id).next().unwrap_or(NONE);
            view.known(*id).inspect(|cell| prefetch(*cell, 1));
        }
        for cell in ids.iter().filter_map(|id| view.known(*id)) {
            prefetch(cell.body.load(Relaxed), HEAD_LINES);
        }
        // A lookup also compares the parent's label.
        if view.cells.len() * GROUP_CELLS > CACHED_CELLS_MAX {
            let parents = ids.iter().filter_map(|id| view.known(view.known(*id)?.parent.load(Relaxed)));
            for parent in parents.clone() {
                prefetch(parent, 1);
            }
            for parent in parents {
                prefetch(parent.body.load(Relaxed), PARENT_LINES);
            }
        }
    }
}

/// Compares names of equal length. Most are short, and then this takes less time than a call of `memcmp`.
#[inline(always)]
fn is_same(a: &[u8], b: &[u8]) -> bool {
    /// The first and the last bytes may overlap.
    #[inline(always)]
    fn ends_are_same<const LEN: usize>(a: &[u8], b: &[u8]) -> bool {
        a.first_chunk::<LEN>() == b.first_chunk() && a.last_chunk::<LEN>() == b.last_chunk()
    }
    match a.len() {
        4..8 => ends_are_same::<4>(a, b),
        8..16 => ends_are_same::<8>(a, b),
        16..=32 => ends_are_same::<16>(a, b),
        _ => a == b,
    }
}

/// An ended version, which somebody may use.
struct RetiredVersion {
    version: u64,
    pin: triomphe::Arc<Pin>,
    /// What the next newer pinned version does not show.
    shown: Queue,
    /// See [`DescendantLog::end`].
    log_end: u64,
}

/// Something that was taken out, and that readers may still pass.
enum Garbage {
    Body(OwnedBody),
    /// It has no body. Readers may still follow it to its next sibling.
    Cell(Id),
}

/// The owner's part. All changes need the view of the newest version, which only the owner has as `&mut`.
pub(super) struct Store {
    /// Oldest first.
    pins: VecDeque<RetiredVersion>,
    /// The version of the last one, or 0.
    newest_pinned: u64,
    /// The newest one that cannot read the next entries of the [`DescendantLog`], or 0. It may be unused by now.
    newest_behind_log: u64,
    /// The next one of these to look at: whether somebody still uses it.
    next_pin: usize,
    /// Number of versions that were ended since the last transaction.
    ended: usize,
    /// Versions that nobody uses any more, with what they have shown. The last one is freed first. Otherwise large new
    /// garbage would pile up behind the many small bodies that a snapshot leaves.
    unused: Vec<(u64, Queue)>,
    /// Empty parts for these queues.
    spare: Vec<Part>,
    /// Number of things that were replaced since the last transaction.
    replaced: usize,
    /// Number of things that earlier transactions have replaced, and that later ones free in parts.
    deferred: usize,
    /// Bodies that no version shows, far back in the chains of their cells. One search of a chain takes out all.
    buried: Vec<(Id, OwnedBody)>,
    /// They wait until they are as many as the other bodies that the last such searches have passed. So each costs a
    /// constant time, however many versions are pinned.
    buried_max: usize,
    /// What was taken out since the last grace period began. Neither this list nor the next gets longer than the list
    /// of all changes during one lookup of a reader.
    passed: Vec<Garbage>,
    /// What was taken out before, and whether the grace period is over.
    grace: Option<(Arc<AtomicBool>, Vec<Garbage>)>,
    transactions: u32,
    /// The first free cell. Each has the next one in `next`.
    free: Id,
    /// Number of cells, used or free.
    cells: u32,
    undo: UndoLog,
    left: Arc<Mutex<Vec<OwnedBody>>>,
}

/// Each transaction frees as much as the last one has replaced, because new bodies get that memory while it is in the
/// cache. If much waits, it frees this many things more. So the end of a long snapshot causes no pause.
const FREED_AT_ONCE: usize = 4;
/// Much waits if there are more unused versions than this, or a large one.
const UNUSED_USUAL: usize = 3;
/// Between transactions, a tick frees at most this many things, which takes less than a millisecond.
const FREED_AT_REST: usize = 2048;
/// For each version that was ended, the next transactions look at this many pinned ones, so these cannot become more
/// and more.
const PINS_FOR_EACH: usize = 2;
/// Only every so many transactions look after grace periods and pinned versions, because that takes time.
const RECLAIM_INTERVAL: u32 = 16;
/// Each of those transactions also frees one of so many parts of what was deferred.
const DEFERRED_PARTS: usize = 256;
/// A body behind more newer ones than this is [buried](Store::buried).
const SEARCHED_MAX: usize = 4;

#[cfg(test)]
thread_local! {
    /// Number of bodies that [`Store::unlink_bodies`] has passed on this thread.
    static PASSED_BODIES: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

impl Store {
    /// An empty store, which needs a root first.
    pub(super) fn new() -> (Store, View) {
        let left = Arc::<Mutex<Vec<OwnedBody>>>::default();
        let pin = triomphe::Arc::new(Pin { version: 1, _left: Arc::clone(&left) });
        let (cells, index, descendants, hasher) = Default::default();
        let view = View { cells, index, descendants, uncounted: Vec::new(), pin, hasher, is_owners: true };
        let store = Store {
            pins: VecDeque::new(),
            newest_pinned: 0,
            newest_behind_log: 0,
            next_pin: 0,
            ended: 0,
            unused: Vec::new(),
            spare: Vec::new(),
            replaced: 0,
            deferred: 0,
            buried: Vec::new(),
            buried_max: 0,
            passed: Vec::new(),
            grace: None,
            transactions: 0,
            free: NONE,
            cells: ROOT,
            undo: UndoLog::default(),
            left,
        };
        (store, view)
    }

    /// Prepares for a transaction: frees some of what was replaced. Ids of deleted znodes are not valid afterwards.
    pub(super) fn begin(&mut self, view: &mut View) {
        assert!(!self.undo.is_open, "the undo log needs what this would free");
        self.begin_version_if_pinned(view);
        self.transactions = self.transactions.wrapping_add(1);
        let is_due = self.transactions.is_multiple_of(RECLAIM_INTERVAL);
        if is_due || self.ended > 0 {
            self.release_unused_pins();
        }
        let is_large = |(_, shown): &(u64, Queue)| shown.is_large();
        let is_much = self.replaced == 0 || self.unused.len() > UNUSED_USUAL || self.unused.iter().any(is_large);
        for _ in 0..std::mem::take(&mut self.replaced) + if is_much { FREED_AT_ONCE } else { 0 } {
            if !self.free_one(view) {
                break;
            }
        }
        if is_due && self.deferred > 0 {
            self.free_deferred(view);
        }
        if is_due && (self.grace.is_some() || !self.passed.is_empty()) {
            self.advance_grace_period(view);
        }
    }

    /// Lets many transactions free what this one has replaced, if that is much. Otherwise the next one would cause a
    /// second pause.
    pub(super) fn defer_reclamation(&mut self) {
        if self.replaced > FREED_AT_REST {
            self.deferred += std::mem::take(&mut self.replaced);
        }
    }

    #[cold]
    fn free_deferred(&mut self, view: &View) {
        let part = (self.deferred / DEFERRED_PARTS).max(FREED_AT_REST).min(self.deferred);
        self.deferred -= part;
        for _ in 0..part {
            if !self.free_one(view) {
                break;
            }
        }
    }

    /// Frees some of what was replaced, for times without transactions. Ids of deleted znodes are not valid afterwards.
    pub(super) fn rest(&mut self, view: &mut View) {
        assert!(!self.undo.is_open, "the undo log needs what this would free");
        let has_garbage = !self.buried.is_empty() || !self.passed.is_empty() || self.grace.is_some();
        if self.pins.is_empty() && self.unused.is_empty() && !has_garbage {
            return;
        }
        self.begin_version_if_pinned(view);
        self.release_unused_pins();
        for _ in 0..FREED_AT_REST {
            if !self.free_one(view) {
                break;
            }
        }
        self.unlink_buried(view);
        if self.grace.is_some() || !self.passed.is_empty() {
            self.advance_grace_period(view);
        }
    }

    /// Finds versions that nobody uses any more.
    fn release_unused_pins(&mut self) {
        // Most are given up in their order, and then their bodies need not be taken out of their cells.
        while let Some(ended) = self.pins.pop_front_if(|ended| ended.pin.is_unique()) {
            self.unused.push((ended.version, ended.shown));
            self.next_pin = self.next_pin.saturating_sub(1);
        }
        for _ in 0..(1 + PINS_FOR_EACH * std::mem::take(&mut self.ended)).min(self.pins.len()) {
            if self.next_pin >= self.pins.len() {
                self.next_pin = 0;
            }
            if self.pins[self.next_pin].pin.is_unique() {
                let ended = self.pins.remove(self.next_pin).expect("looked at just now");
                self.unused.push((ended.version, ended.shown));
            } else {
                self.next_pin += 1;
            }
        }
        self.newest_pinned = self.pins.back().map_or(0, |ended| ended.version);
    }

    /// Frees one thing that an unused version has shown, or gives it to an older version. Returns whether there was
    /// one.
    #[inline(always)]
    fn free_one(&mut self, view: &View) -> bool {
        let Some((version, shown)) = self.unused.last_mut() else { return false };
        let version = *version;
        let Some(what) = shown.pop(&mut self.spare) else {
            self.unused.pop();
            return true;
        };
        match what {
            // The usual case. No reader gets past the newer body.
            Replaced::Body(body, ..) if self.oldest() > version => drop(body),
            what => self.free_if_unseen(view, version, what),
        }
        true
    }

    /// Like [`Store::free_one`], for a deleted znode, or while a version before `version` is pinned.
    fn free_if_unseen(&mut self, view: &View, version: u64, what: Replaced) {
        let older = self.pins.partition_point(|ended| ended.version < version).checked_sub(1);
        match (what, older.map(|at| &mut self.pins[at])) {
            (Replaced::Body(body, id, lines), Some(older)) if body.body().version() <= older.version => {
                older.shown.push(Replaced::Body(body, id, lines), &mut self.spare);
            }
            (Replaced::Body(body, id, _), _) => {
                if self.unlink_bodies(view, id, [body.body()].into_iter(), SEARCHED_MAX) < SEARCHED_MAX {
                    self.retire(view, Garbage::Body(body));
                    self.remove_deleted(view, id);
                } else {
                    self.buried.push((id, body));
                    if self.buried.len() > self.buried_max {
                        self.unlink_buried(view);
                    }
                }
            }
            (Replaced::Znode(id), _) => {
                if !self.remove_deleted(view, id)
                    && let Some(at) = older
                {
                    self.pins[at].shown.push(Replaced::Znode(id), &mut self.spare);
                }
            }
        }
    }

    /// Takes bodies that no version shows out of their cell, if they are still there. The newest must come first.
    /// Returns how many others it has passed, and gives up when these are `passed_max`.
    #[inline(always)]
    fn unlink_bodies<'a>(
        &self,
        view: &View,
        id: Id,
        bodies: impl Iterator<Item = Body<'a>>,
        passed_max: usize,
    ) -> usize {
        let oldest = self.oldest();
        let mut next = load(&view.cell(id).body);
        let mut passed = 0;
        for body in bodies {
            // Nobody gets past a body that is as old as the oldest version, so those behind it may be freed already.
            while let Some(newer) = next.filter(|newer| newer.version() > oldest.max(body.version())) {
                if newer.older().load(Relaxed) == body.head() {
                    newer.older().store(body.older().load(Relaxed), Release);
                    break;
                }
                passed += 1;
                #[cfg(test)]
                PASSED_BODIES.set(PASSED_BODIES.get() + 1);
                if passed == passed_max {
                    return passed;
                }
                next = load(newer.older());
            }
        }
        passed
    }

    #[cold]
    fn unlink_buried(&mut self, view: &View) {
        let mut buried = std::mem::take(&mut self.buried);
        buried.sort_unstable_by_key(|(id, body)| (*id, Reverse(body.body().version())));
        let of_cells = buried.chunk_by(|(one, _), (next, _)| one == next);
        let unlink_bodies = |of_cell: &[(Id, OwnedBody)]| {
            self.unlink_bodies(view, of_cell[0].0, of_cell.iter().map(|(_, body)| body.body()), usize::MAX)
        };
        self.buried_max = of_cells.map(unlink_bodies).sum();
        for (id, body) in buried {
            self.retire(view, Garbage::Body(body));
            self.remove_deleted(view, id);
        }
    }

    /// The oldest pinned version.
    #[inline]
    fn oldest(&self) -> u64 {
        self.pins.front().map_or(u64::MAX, |ended| ended.version)
    }

    /// Whether no pinned version shows a body that is the newest of its cell.
    #[inline]
    fn is_unseen(&self, body: Body<'_>) -> bool {
        self.newest_pinned < body.version()
    }

    /// Frees something as soon as no reader can pass it.
    fn retire(&mut self, view: &View, what: Garbage) {
        if self.pins.is_empty() { self.free(view, what) } else { self.passed.push(what) }
    }

    fn free(&mut self, view: &View, what: Garbage) {
        match what {
            Garbage::Body(body) => drop(body),
            Garbage::Cell(id) => {
                let cell = view.cell(id);
                if planted::is(Bug::StaleIndexReachesFreedBody) {
                    // SAFETY: none. This is a use after free for a reader with a stale entry of the index.
                    drop(unsafe { cell.take_body() });
                }
                cell.next.store(self.free, Relaxed);
                self.free = id;
            }
        }
    }

    /// Begins or ends a grace period.
    #[cold]
    fn advance_grace_period(&mut self, view: &View) {
        if self.grace.as_ref().is_some_and(|(is_over, _)| is_over.load(Acquire)) {
            let (_, passed) = self.grace.take().expect("looked at just now");
            for what in passed {
                self.free(view, what);
            }
        }
        let guard = epoch::pin();
        if self.grace.is_none() && !self.passed.is_empty() {
            let is_over = Arc::<AtomicBool>::default();
            self.grace = Some((Arc::clone(&is_over), std::mem::take(&mut self.passed)));
            guard.defer(move || is_over.store(true, Release));
        }
        // Otherwise, the end would wait until this thread has deferred more.
        guard.flush();
    }

    /// Begins another version if somebody has pinned the newest one.
    #[inline]
    fn begin_version_if_pinned(&mut self, view: &mut View) {
        assert!(view.is_owners, "the view of a reader");
        self.assert_owns(view);
        if !view.pin.is_unique() {
            self.end_version(view);
        }
    }

    #[inline]
    fn assert_owns(&self, view: &View) {
        assert!(Arc::ptr_eq(&self.left, &view.pin._left), "the view of another store");
    }

    #[cold]
    fn end_version(&mut self, view: &mut View) {
        let next = Pin { version: view.pin.version + 1, _left: Arc::clone(&self.left) };
        let pin = std::mem::replace(&mut view.pin, triomphe::Arc::new(next));
        self.newest_pinned = pin.version;
        let shown = Queue::default();
        let log_end = view.descendants.end();
        self.pins.push_back(RetiredVersion { version: pin.version, pin, shown, log_end });
        self.ended += 1;
    }

    /// Adds a znode behind the other children of `parent`. Its path has this hash, and must have no cell.
    /// Without a parent, it is the root, which must come first.
    pub(super) fn add(&mut self, view: &mut View, parent: Option<Id>, hash: u32, body: OwnedBody) -> Id {
        let id = self.add_unindexed(view, parent, body);
        if parent.is_some() {
            Index::insert(&mut view.index, hash, id, self.cells as usize);
        }
        id
    }

    /// Like [`Store::add`], but no lookup finds the znode until it is in the index.
    pub(super) fn add_unindexed(&mut self, view: &mut View, parent: Option<Id>, body: OwnedBody) -> Id {
        self.begin_version_if_pinned(view);
        let id = self.take_cell(view);
        let cell = view.cell(id);
        cell.parent.store(parent.unwrap_or(NONE), Relaxed);
        cell.first_child.store(NONE, Relaxed);
        cell.next.store(NONE, Relaxed);
        cell.previous.store(id, Relaxed);
        cell.body.store(body.into_version(view.pin.version, null_mut()), Release);
        if let Some(parent) = parent {
            let above = view.cell(parent);
            match above.first_child.load(Relaxed) {
                NONE => above.first_child.store(id, Release),
                first => {
                    let first = view.cell(first);
                    // An atomic swap would wait until all of the new znode is in the processor's cache.
                    let last = first.previous.load(Relaxed);
                    first.previous.store(id, Relaxed);
                    cell.previous.store(last, Relaxed);
                    view.cell(last).next.store(id, Release);
                }
            }
        } else {
            assert!(id == ROOT, "only the root has no parent");
        }
        self.undo.note(id, None, self.newest_pinned);
        id
    }

    fn take_cell(&mut self, view: &mut View) -> Id {
        if self.free != NONE {
            let id = self.free;
            self.free = view.cell(id).next.load(Relaxed);
            return id;
        }
        let id = self.cells;
        self.cells = id.checked_add(1).expect("memory ends before 4 billion znodes");
        if id as usize / GROUP_CELLS == view.cells.len() {
            let group: Arc<[Cell]> = (0..GROUP_CELLS).map(|_| Cell::default()).collect();
            Arc::make_mut(&mut view.cells)
                .push(group.try_into().unwrap_or_else(|_| unreachable!("it has that length")));
        }
        id
    }

    /// Takes a znode out of the index and the list of its siblings, if it is deleted and no pinned version shows it.
    /// Returns `false` if this must wait.
    fn remove_deleted(&mut self, view: &View, id: Id) -> bool {
        let mut next = id;
        loop {
            let cell = view.cell(next);
            let Some(body) = load(&cell.body) else { return true };
            // It may have left already, or may have been created again.
            if !body.is_deleted() || cell.parent.load(Relaxed) == NONE {
                return true;
            }
            let is_shown = self.oldest() < body.version() && !body.older().load(Relaxed).is_null();
            if is_shown || cell.first_child.load(Relaxed) != NONE {
                return next != id;
            }
            view.index.remove(body.hash_of_deleted(), next);
            let parent = self.unlink(view, next);
            if !planted::is(Bug::StaleIndexReachesFreedBody) {
                // SAFETY: this is the owner, and `retire` waits for the readers.
                let last = unsafe { cell.take_body() }.expect("loaded just now");
                self.retire(view, Garbage::Body(last));
            }
            self.retire(view, Garbage::Cell(next));
            // The parent may have waited for its last child.
            next = parent;
        }
    }

    /// Removes a cell from the list of its siblings. Readers that stand on it still get from there to the next ones.
    /// Returns the parent.
    fn unlink(&mut self, view: &View, id: Id) -> Id {
        let cell = view.cell(id);
        let [next, previous, parent_id] = [&cell.next, &cell.previous, &cell.parent].map(|it| it.load(Relaxed));
        cell.parent.store(NONE, Relaxed);
        let parent = view.cell(parent_id);
        let is_first = parent.first_child.load(Relaxed) == id;
        if is_first {
            parent.first_child.store(next, Release);
        } else {
            view.cell(previous).next.store(next, Release);
        }
        match (next, parent.first_child.load(Relaxed)) {
            (NONE, NONE) => {}
            (NONE, first) => view.cell(first).previous.store(previous, Relaxed),
            (next, _) => view.cell(next).previous.store(previous, Relaxed),
        }
        parent_id
    }

    /// Puts another body into a cell.
    pub(super) fn replace(&mut self, view: &mut View, id: Id, body: OwnedBody) {
        self.begin_version_if_pinned(view);
        self.replace_unpinned(view, id, body);
    }

    /// Like [`Store::replace`], after [`Store::begin_version_if_pinned`].
    #[inline(always)]
    fn replace_unpinned(&mut self, view: &mut View, id: Id, body: OwnedBody) {
        let cell = view.cell(id);
        let last = cell.newest();
        self.undo.note(id, Some(last), self.newest_pinned);
        let is_unseen = self.is_unseen(last);
        let head = last.head();
        let lines = lines_of(last) as u8;
        let older = if is_unseen { last.older().load(Relaxed) } else { head };
        cell.body.store(body.into_version(view.pin.version, older), Release);
        // SAFETY: the cell has another body now. Below, this one waits for those who may still read it.
        let last = unsafe { OwnedBody::from_tree(NonNull::new_unchecked(head)) };
        self.replaced += 1;
        match self.pins.back_mut() {
            Some(newest) if !is_unseen => newest.shown.push(Replaced::Body(last, id, lines), &mut self.spare),
            _ => self.retire(view, Garbage::Body(last)),
        }
    }

    /// Changes a znode, in place if possible. `data` stays if it is `None`.
    #[inline(always)]
    pub(super) fn change(
        &mut self,
        view: &mut View,
        id: Id,
        digest: u32,
        meta: &[u8],
        children: u32,
        data: Option<&[u8]>,
    ) {
        self.begin_version_if_pinned(view);
        let body = view.cell(id).newest();
        if !self.is_unseen(body) || !body.fits(meta, children, data) {
            let old = body.content();
            let (data, shared) = data.map_or((old.data, old.shared), |data| (data, None));
            let counts = Counts { children, ..old.counts };
            let new = OwnedBody::new(&Content { digest, meta, counts, data, shared, ..old });
            return self.replace_unpinned(view, id, new);
        }
        match data {
            Some(_) => self.undo.note(id, Some(body), self.newest_pinned),
            None => self.undo.note_metadata(id, body),
        }
        // SAFETY: it fits, and nobody else reads these parts: no pinned version shows the body, `view` is borrowed as
        // `&mut`, and who passes the body on the way to an older one reads only version, label and pointer.
        unsafe { body.overwrite(digest, meta, children, data) };
    }

    /// Deletes a znode, whose path has this hash. Those below it must be deleted already.
    pub(super) fn delete(&mut self, view: &mut View, id: Id, hash: u32) {
        self.count_before_deletion(view, id);
        self.count_in_ancestors(view, id, -1);
        let deleted = OwnedBody::deleted(view.newest_body(id).name(), hash);
        self.replace(view, id, deleted);
        if self.undo.is_open { self.undo.deleted.push(id) } else { self.remove_when_unseen(view, id) }
    }

    /// Like [`Store::remove_deleted`], now or when no version shows the znode any more.
    fn remove_when_unseen(&mut self, view: &View, id: Id) {
        if !self.remove_deleted(view, id)
            && let Some(newest) = self.pins.back_mut()
        {
            self.replaced += 1;
            newest.shown.push(Replaced::Znode(id), &mut self.spare);
        }
    }
}

impl View {
    /// The path of a znode. That of the root is empty.
    pub(super) fn path(&self, id: Id) -> Vec<u8> {
        let _guard = self.guard();
        let mut ids = Vec::new();
        let mut at = id;
        while at != ROOT {
            ids.push(at);
            at = self.parent(at);
        }
        let mut path = Vec::new();
        for id in ids.into_iter().rev() {
            path.push(b'/');
            path.extend_from_slice(self.cell(id).newest().name());
        }
        path
    }
}

impl Drop for Store {
    /// Others may still use pinned versions.
    fn drop(&mut self) {
        let pins = std::mem::take(&mut self.pins).into_iter().map(|ended| ended.shown);
        let shown = pins.chain(std::mem::take(&mut self.unused).into_iter().map(|(_, shown)| shown));
        let buried = std::mem::take(&mut self.buried).into_iter().map(|(_, body)| body);
        let bodies = shown.flat_map(Queue::into_bodies).chain(buried);
        let grace = self.grace.take().into_iter().flat_map(|(_, passed)| passed);
        let passed = std::mem::take(&mut self.passed).into_iter().chain(grace);
        let passed = passed.filter_map(|what| if let Garbage::Body(body) = what { Some(body) } else { None });
        self.left.lock().extend(bodies.chain(passed));
    }
}

#[cfg(test)]
mod tests;
