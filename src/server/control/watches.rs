//! Lists all data watches in order, without a copy of all of them.
//!
//! Shards keep watches in no useful order. So the list is made in passes. Each pass scans all watches, and keeps a
//! window: the first ones after those of the previous pass. The shards only filter and copy, and the caller sorts.
//!
//! A watch that exists during all passes is listed exactly once. Others may be missing.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use ringkeeper_core::cnxn::Cnxns;
use ringkeeper_core::tree::Tree;
use ringkeeper_core::tree::watch::WatchCursor;
use ringkeeper_core::types::SessionId;

use super::lists::{HiddenCounts, LISTED_PER_STEP};
use super::{Control, QueryError};
use crate::access::Access;

/// The memory for a window. The shards may copy as much again before the caller shrinks it.
const WINDOW_BYTES_MIN: usize = 16 << 20;
/// The window of a longer list is this part of it, so that the time for the list grows only linearly.
const PASSES_MAX: usize = 16;
/// Bytes that a shard copies in one step, and one more path.
const COPIED_PER_STEP: usize = 256 << 10;
/// A shard returns what it has found after this time, so that its query does not time out.
const SCAN_TIME_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WatchOrder {
    /// The watches of each connection follow each other.
    Connection,
    Session,
    Path,
}

#[derive(Clone)]
struct Watch {
    shard: usize,
    place: WatchCursor,
    session: SessionId,
    path: Box<str>,
}

/// No two watches have the same one.
type Key<'a> = (SessionId, &'a str, usize, WatchCursor);

impl WatchOrder {
    fn key(self, shard: usize, place: WatchCursor, session: SessionId, path: &str) -> Key<'_> {
        match self {
            WatchOrder::Connection => (SessionId::NONE, "", shard, place),
            WatchOrder::Session => (session, "", shard, place),
            WatchOrder::Path => (SessionId::NONE, path, shard, place),
        }
    }

    fn key_of(self, watch: &Watch) -> Key<'_> {
        self.key(watch.shard, watch.place, watch.session, &watch.path)
    }
}

/// The memory of a [`Watch`] with this path.
fn bytes(path: &str) -> usize {
    size_of::<Watch>() + path.len()
}

/// The watches from `start` on, and before `end`.
#[derive(Clone)]
struct Range {
    order: WatchOrder,
    start: Option<Watch>,
    end: Option<Watch>,
}

/// What a shard has found in one query.
#[derive(Default)]
struct Part {
    steps: Vec<Vec<Watch>>,
    /// The [`bytes`] of all watches that it has looked at.
    seen_bytes: usize,
    /// `None` after the last watch of the shard.
    next: Option<WatchCursor>,
}

/// A query to all shards.
struct Scan {
    range: Range,
    copied_bytes: AtomicUsize,
    bytes_max: usize,
    deadline: Instant,
}

impl Control {
    /// Calls `visit` for each data watch whose path the caller may list, with its session and its path. Blocks.
    pub(crate) fn each_watch<E: From<QueryError>>(
        &self,
        order: WatchOrder,
        access: &Access,
        mut visit: impl FnMut(SessionId, &str) -> Result<(), E>,
    ) -> Result<HiddenCounts, E> {
        let mut hidden = HiddenCounts::new();
        let mut window_bytes = WINDOW_BYTES_MIN;
        let mut range = Range { order, start: None, end: None };
        loop {
            // A protected znode may be deleted or created during the pass. So the trees before and after it count.
            let before = self.tree_with_acls(access)?;
            let mut window = self.pass(&mut range, &mut window_bytes)?;
            let after = self.tree_with_acls(access)?;
            for tree in before.into_iter().chain(after) {
                for watch in window.extract_if(.., |watch| !access.may_list(&tree, &watch.path)) {
                    *hidden.entry(watch.session).or_default() += 1;
                }
            }
            window.sort_unstable_by(|a, b| order.key_of(a).cmp(&order.key_of(b)));
            for watch in window {
                visit(watch.session, &watch.path)?;
            }
            range.start = range.end.take();
            if range.start.is_none() {
                return Ok(hidden);
            }
        }
    }

    /// `None` if no ACL applies to the caller.
    fn tree_with_acls(&self, access: &Access) -> Result<Option<Tree>, QueryError> {
        if access.is_unrestricted() { Ok(None) } else { self.head_tree().map(Some) }
    }

    /// Returns the watches of the range, after it has moved the end so that they fit into the window.
    fn pass(&self, range: &mut Range, window_bytes: &mut usize) -> Result<Vec<Watch>, QueryError> {
        let mut cursors = vec![Some(WatchCursor::default()); self.client_queries.len()];
        let mut window = Vec::new();
        let mut seen_bytes = 0;
        while cursors.iter().any(Option::is_some) {
            let scan = Arc::new(Scan {
                range: range.clone(),
                copied_bytes: AtomicUsize::new(0),
                bytes_max: *window_bytes,
                deadline: Instant::now() + SCAN_TIME_MAX,
            });
            let send = |(shard, next): (usize, &Option<WatchCursor>)| {
                let mut part = Part { next: Some((*next)?), ..Part::default() };
                let scan = Arc::clone(&scan);
                let query =
                    move |cnxns: &mut Cnxns| scan.step(shard, cnxns, &mut part).then(|| std::mem::take(&mut part));
                Some((shard, self.send(shard, query)))
            };
            for (shard, pending) in cursors.iter().enumerate().filter_map(send).collect::<Vec<_>>() {
                let part = pending.wait()?;
                cursors[shard] = part.next;
                seen_bytes += part.seen_bytes;
                window.extend(part.steps.into_iter().flatten());
            }
            *window_bytes = (*window_bytes).max(seen_bytes / PASSES_MAX);
            range.shrink(&mut window, *window_bytes);
        }
        Ok(window)
    }
}

impl Scan {
    /// Runs on a shard. Returns whether its part is complete.
    fn step(&self, shard: usize, cnxns: &Cnxns, part: &mut Part) -> bool {
        let Range { order, start, end } = &self.range;
        let [start, end] = [start, end].map(|bound| bound.as_ref().map(|watch| order.key_of(watch)));
        let (watches, mut next) = cnxns.data_watches(part.next.unwrap_or_default(), LISTED_PER_STEP);
        let room = self.bytes_max.saturating_sub(self.copied_bytes.load(Relaxed)).min(COPIED_PER_STEP);
        let mut found = Vec::new();
        let mut copied = 0;
        for (place, session, path) in watches {
            if copied > room {
                next = Some(place);
                break;
            }
            part.seen_bytes += bytes(path);
            let key = order.key(shard, place, session, path);
            if start.is_none_or(|start| start <= key) && end.is_none_or(|end| key < end) {
                copied += bytes(path);
                found.push(Watch { shard, place, session, path: path.into() });
            }
        }
        if !found.is_empty() {
            part.steps.push(found);
        }
        part.next = next;
        let is_full = self.copied_bytes.fetch_add(copied, Relaxed) + copied >= self.bytes_max;
        next.is_none() || is_full || Instant::now() >= self.deadline
    }
}

impl Range {
    /// Drops the last watches until the others fit, and ends the range before them. At least one stays.
    fn shrink(&mut self, window: &mut Vec<Watch>, bytes_max: usize) {
        let order = self.order;
        loop {
            let all: usize = window.iter().map(|watch| bytes(&watch.path)).sum();
            if all <= bytes_max || window.len() == 1 {
                return;
            }
            // A little less than the share, because paths differ in length.
            let kept = (window.len() * (bytes_max / 16 * 15) / all).max(1);
            window.select_nth_unstable_by(kept, |a, b| order.key_of(a).cmp(&order.key_of(b)));
            window.truncate(kept + 1);
            self.end = window.pop();
        }
    }
}
