//! Per-namespace metrics: requests and bytes for each top-level znode.
//!
//! Finding the name takes longer than all other counting. So every request is counted while a shard has few. With many,
//! they are sampled.
//!
//! Source: `DataTree.updateReadStat`, `updateWriteStat`.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Summary;
use crate::proto::op::OpCode;

/// Most namespaces with separate counts. Others count as [`OTHERS`].
const NAMESPACES_MAX: usize = 100;
/// Up to this many requests between two ticks, all are counted.
const COUNTED_EACH: u32 = 1000;
/// Of further requests, one in this many is counted. A prime, because requests often come in regular patterns.
const COUNTED_ONE_OF: u32 = 17;
/// Ticks for which a top-level create waits to be confirmed.
const UNCONFIRMED_TICKS: u32 = 50;
/// Contains a slash, so no znode has this name.
pub const OTHERS: &str = "/others";

/// The counts of one shard, or of all.
#[derive(Clone, Default, Debug)]
pub struct Namespaces {
    found: Vec<Namespace>,
    places: BTreeMap<Arc<str>, usize>,
    /// Index of the last namespace, which is usually also the next.
    last: usize,
    /// Requests since the last tick.
    since_tick: u32,
    /// Top-level creates that may still be refused, the oldest first. Beyond [`NAMESPACES_MAX`], they are not counted.
    unconfirmed: Vec<UnconfirmedCreate>,
}

#[derive(Clone, Debug)]
struct UnconfirmedCreate {
    path: String,
    bytes: u64,
    times: u64,
    ticks_left: u32,
}

/// A top-level znode with everything below it.
#[derive(Clone, Debug)]
pub struct Namespace {
    /// The name without a slash.
    pub name: Arc<str>,
    /// Number of reads, and the sizes of their replies.
    pub reads: Summary,
    /// Number of writes, and their sizes.
    pub writes: Summary,
}

impl Namespaces {
    /// `exists` says whether there is a znode with a path. Other top-level names get no namespace.
    pub(super) fn read(&mut self, op: OpCode, body: &[u8], bytes: usize, exists: impl Fn(&str) -> bool) {
        if let Some(times) = self.counts()
            && let Some(namespace) = self.of_request(op, body, exists)
        {
            namespace.reads.add_many(bytes as u64, times);
        }
    }

    pub(super) fn write(&mut self, op: OpCode, body: &[u8], exists: impl Fn(&str) -> bool) {
        let Some(times) = self.counts() else { return };
        let bytes = body.len() as u64;
        if let Some(namespace) = self.of_request(op, body, exists) {
            namespace.writes.add_many(bytes, times);
        } else if self.unconfirmed.len() < NAMESPACES_MAX
            && creates(op, body)
            && let Some(path) = path(op, body).and_then(|path| std::str::from_utf8(path).ok())
            && path.strip_prefix('/').is_some_and(|name| !name.is_empty() && !name.contains('/'))
        {
            let path = path.to_owned();
            self.unconfirmed.push(UnconfirmedCreate { path, bytes, times, ticks_left: UNCONFIRMED_TICKS });
        }
    }

    /// Counts the top-level creates whose znodes exist now. Call this after commits.
    pub(super) fn confirm(&mut self, exists: impl Fn(&str) -> bool) {
        while let Some(at) = self.unconfirmed.iter().position(|create| exists(&create.path)) {
            let UnconfirmedCreate { path, bytes, times, .. } = self.unconfirmed.remove(at);
            self.named(&path[1..]).writes.add_many(bytes, times);
        }
    }

    /// Frees the namespaces of deleted znodes. `exists` gets a name without a slash.
    pub(super) fn remove_deleted(&mut self, exists: impl Fn(&str) -> bool) {
        let before = self.found.len();
        self.found.retain(|namespace| &*namespace.name == OTHERS || exists(&namespace.name));
        if self.found.len() < before {
            self.places = self.found.iter().map(|namespace| Arc::clone(&namespace.name)).zip(0..).collect();
        }
    }

    /// Must be called every tenth of a second.
    pub(super) fn tick(&mut self) {
        self.since_tick = 0;
        for create in &mut self.unconfirmed {
            create.ticks_left -= 1;
        }
        self.unconfirmed.retain(|create| create.ticks_left > 0);
    }

    /// The number of requests for which this one counts, or `None`.
    fn counts(&mut self) -> Option<u64> {
        self.since_tick += 1;
        match self.since_tick {
            ..=COUNTED_EACH => Some(1),
            further => (further % COUNTED_ONE_OF == 0).then_some(COUNTED_ONE_OF.into()),
        }
    }

    /// In the order of their first request.
    pub fn iter(&self) -> impl Iterator<Item = &Namespace> {
        self.found.iter()
    }

    /// Adds the counts of another shard.
    pub fn merge(&mut self, other: &Namespaces) {
        for theirs in &other.found {
            let mine = self.named(&theirs.name);
            mine.reads.merge(&theirs.reads);
            mine.writes.merge(&theirs.writes);
        }
    }

    fn of_request(&mut self, op: OpCode, body: &[u8], exists: impl Fn(&str) -> bool) -> Option<&mut Namespace> {
        let path = path(op, body)?;
        let below_root = path.strip_prefix(b"/")?;
        let is_last = self.found.get(self.last).is_some_and(|last| {
            below_root.strip_prefix(last.name.as_bytes()).is_some_and(|rest| matches!(rest.first(), None | Some(b'/')))
        });
        if is_last {
            return self.found.get_mut(self.last);
        }
        let name = below_root.split(|byte| *byte == b'/').next().filter(|name| !name.is_empty())?;
        let top = std::str::from_utf8(&path[..=name.len()]).ok()?;
        let name = &top[1..];
        (self.places.contains_key(name) || exists(top)).then(|| self.named(name))
    }

    fn named(&mut self, name: &str) -> &mut Namespace {
        let name = if self.found.len() >= NAMESPACES_MAX && !self.places.contains_key(name) { OTHERS } else { name };
        self.last = match self.places.get(name) {
            Some(place) => *place,
            None => {
                let name = Arc::<str>::from(name);
                self.places.insert(Arc::clone(&name), self.found.len());
                self.found.push(Namespace { name, reads: Summary::default(), writes: Summary::default() });
                self.found.len() - 1
            }
        };
        &mut self.found[self.last]
    }
}

/// Whether a request, or the first part of a transaction, creates a znode.
fn creates(op: OpCode, body: &[u8]) -> bool {
    use OpCode::{Create, Create2, CreateContainer, CreateIfMissing, CreateTtl};
    let first_part = || OpCode::from_wire(i32::from_be_bytes(*body.first_chunk()?));
    let op = if op == OpCode::Multi { first_part() } else { Some(op) };
    matches!(op, Some(Create | Create2 | CreateContainer | CreateIfMissing | CreateTtl))
}

/// The znode that a request is about, or the first of those of a transaction.
pub(super) fn path(op: OpCode, body: &[u8]) -> Option<&[u8]> {
    let body = match op {
        OpCode::SetWatches | OpCode::SetWatches2 | OpCode::WhoAmI | OpCode::Reconfig => return None,
        // The path follows the header of the first part.
        OpCode::Multi | OpCode::MultiRead => body.get(9..)?,
        _ => body,
    };
    let (length, rest) = body.split_first_chunk::<4>()?;
    rest.get(..usize::try_from(i32::from_be_bytes(*length)).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jute::Write as _;

    fn body(path: &str) -> Vec<u8> {
        let mut body = Vec::new();
        body.put_string(path);
        body.put_int(7);
        body
    }

    fn totals(namespaces: &Namespaces) -> Vec<(&str, [u64; 4])> {
        let counts = |n: &Namespace| [n.reads.count, n.reads.sum, n.writes.count, n.writes.sum];
        namespaces.iter().map(|namespace| (&*namespace.name, counts(namespace))).collect()
    }

    #[test]
    fn requests_count_for_the_top_level_znode() {
        let mut namespaces = Namespaces::default();
        for (path, bytes) in [("/app", 1), ("/app/a/b", 10), ("/apple/a", 100), ("/app/a", 1000), ("/", 5), ("", 5)] {
            namespaces.read(OpCode::GetData, &body(path), bytes, |_| true);
        }
        namespaces.write(OpCode::SetData, &body("/apple"), |_| true);
        let mut several = vec![0; 9];
        several.extend(body("/app/x"));
        namespaces.write(OpCode::Multi, &several, |_| true);
        namespaces.read(OpCode::SetWatches, &body("/app"), 5, |_| true);
        namespaces.read(OpCode::GetData, &[0, 0, 1], 5, |_| true);
        namespaces.read(OpCode::GetData, &(-1i32).to_be_bytes(), 5, |_| true);
        let mut both = namespaces.clone();
        both.merge(&namespaces);
        assert_eq!(totals(&namespaces), [("app", [3, 1011, 1, 23]), ("apple", [1, 100, 1, 14])]);
        assert_eq!(totals(&both), [("app", [6, 2022, 2, 46]), ("apple", [2, 200, 2, 28])]);
    }

    #[test]
    fn a_name_that_is_no_znode_gets_no_namespace() {
        let mut namespaces = Namespaces::default();
        let create = OpCode::Create;
        let others = [(OpCode::SetData, "/b"), (OpCode::Delete, "/old/x")];
        for (op, path) in [(create, "/a/x"), (create, "/refused"), (create, "/new")].into_iter().chain(others) {
            namespaces.write(op, &body(path), |path| path == "/old");
        }
        namespaces.confirm(|path| path == "/new");
        assert_eq!(totals(&namespaces), [("old", [0, 0, 1, 14]), ("new", [0, 0, 1, 12])]);
        namespaces.remove_deleted(|name| name == "new");
        namespaces.write(OpCode::SetData, &body("/new"), |_| true);
        assert_eq!(totals(&namespaces), [("new", [0, 0, 2, 24])]);
        for _ in 0..UNCONFIRMED_TICKS {
            namespaces.tick();
        }
        assert!(namespaces.unconfirmed.is_empty());
    }

    #[test]
    fn the_number_of_namespaces_is_limited() {
        let mut namespaces = Namespaces::default();
        for number in 0..1000 {
            namespaces.read(OpCode::GetData, &body(&format!("/{number}")), 1, |_| true);
        }
        let totals = totals(&namespaces);
        assert_eq!((totals.len(), totals[NAMESPACES_MAX]), (NAMESPACES_MAX + 1, (OTHERS, [900, 900, 0, 0])));
    }

    #[test]
    fn some_of_many_requests_count_for_all() {
        let mut namespaces = Namespaces::default();
        for _ in 0..2 {
            for _ in 0..100_000 {
                namespaces.read(OpCode::GetData, &body("/app"), 10, |_| true);
            }
            namespaces.tick();
        }
        let [count, bytes, ..] = totals(&namespaces)[0].1;
        assert!(count.abs_diff(200_000) < 100 && bytes == 10 * count, "{count}, {bytes}");
    }
}
