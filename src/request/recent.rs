//! The last changes of the tree, for clients that come back with persistent watches.
//!
//! A client that has lost its connection sends its watches again (`setWatches2`), with the last transaction that it has
//! seen. Persistent watches are for each change, not only for the last one. So the server sends the events of all
//! changes since then, where other watches only tell whether the znode is still the same.
//!
//! For the client, only replies count as seen. If it has sent no request for long, the transaction that it names is
//! old, and it already has nearly all events since then. But a client whose session has not expired was connected not
//! long ago: see [`AWAY_MAX_TIMEOUTS`]. It gets again only the events between that time and the loss of its connection.

use std::collections::VecDeque;

use crate::proto::client::{AclList, EventType};
use crate::tree::Changes;
use crate::tree::watch::Watches;
use crate::types::{Instant, Zxid};

/// So many changes are kept, unless their paths are very long. At 1,000 changes a second, this is half a minute.
const CHANGES_MIN: usize = 1 << 15;
/// A part ends with the batch of writes that brings it to so many changes. The oldest part is forgotten as a whole.
const PART: usize = 1 << 10;
/// A part also ends when its paths take this much.
const PATHS_BYTES_MAX: usize = 1 << 20;
/// A returning client has received everything that is older than so many session timeouts. It closes a connection on
/// which it hears nothing for two thirds of the timeout, and its session expires one timeout after its last request.
pub const AWAY_MAX_TIMEOUTS: u64 = 2;
/// With at most so many watches, paths are compared before the watches are searched, which is faster.
const COMPARED_MAX: usize = 8;

/// What a returning client has certainly seen.
#[derive(Clone, Copy, Debug)]
pub struct Seen {
    /// All events up to this transaction.
    pub zxid: Zxid,
    /// All events before this time.
    pub before: Instant,
}

/// Neighbouring changes.
#[derive(Default)]
struct Part {
    changes: Changes,
    /// The changes up to each of these transactions became visible at that time. In order.
    times: Vec<(Zxid, Instant)>,
}

impl Part {
    fn is_full(&self) -> bool {
        self.changes.len() >= PART || self.changes.path_bytes() >= PATHS_BYTES_MAX
    }

    /// The transaction up to which a client has seen these changes, or an earlier one.
    fn seen_up_to(&self, seen: Seen) -> Zxid {
        let earlier = &self.times[..self.times.partition_point(|(_, at)| *at < seen.before)];
        earlier.last().map_or(seen.zxid, |(zxid, _)| seen.zxid.max(*zxid))
    }
}

/// The last changes of the tree, without a gap.
pub struct Recent {
    /// Oldest first. All but the last are full.
    parts: VecDeque<Part>,
    /// The last transaction whose changes may be missing, and a time at which it was already committed.
    forgotten: (Zxid, Instant),
    /// The last transaction, perhaps without changes.
    newest: Zxid,
}

impl Recent {
    /// Knows no changes up to this transaction.
    pub fn new(newest: Zxid, now: Instant) -> Recent {
        Recent { parts: VecDeque::new(), forgotten: (newest, now), newest }
    }

    /// Adds the changes of the next transactions, up to `last`.
    pub fn add(&mut self, now: Instant, last: Zxid, changes: &Changes) {
        self.newest = self.newest.max(last);
        let Some(changed) = changes.last_zxid() else { return };
        if self.parts.back().is_none_or(Part::is_full) {
            self.begin_part();
        }
        let Part { changes: known, times } = self.parts.back_mut().expect("it is there now");
        known.append(changes);
        times.pop_if(|(_, at)| *at == now);
        times.push((changed, now));
    }

    /// Forgets the parts that are not needed, and uses the memory of one for the next changes.
    fn begin_part(&mut self) {
        let weight = |part: &Part| part.changes.len().max(PART);
        let (mut kept, mut next) = (self.parts.iter().map(weight).sum::<usize>(), Part::default());
        while self.parts.front().is_some_and(|oldest| kept - weight(oldest) >= CHANGES_MIN) {
            next = self.parts.pop_front().expect("looked at just now");
            kept -= weight(&next);
            self.forgotten = *next.times.last().expect("a part has changes");
        }
        next.changes.clear(2 * PART);
        next.times.clear();
        self.parts.push_back(next);
    }

    /// The state is now that after `zxid`. Forgets everything if transactions before it were not added, or if some that
    /// were added are not part of it.
    pub fn arrive_at(&mut self, now: Instant, zxid: Zxid) {
        if zxid != self.newest {
            *self = Recent::new(zxid, now);
        }
    }

    /// Whether no change is missing that the client may not have seen.
    pub fn reaches(&self, seen: Seen) -> bool {
        self.forgotten.0 <= seen.zxid || self.forgotten.1 < seen.before
    }

    /// Finds the events of `watches` that the client may not have seen, up to the transaction `last`. `paths` are those
    /// of the watches. `event` gets the transaction, the type and the path of the event, and the ACL that a client must
    /// be able to read.
    pub fn missed(
        &self,
        seen: Seen,
        last: Zxid,
        (paths, watches): (&[&str], &mut Watches),
        mut event: impl FnMut(Zxid, EventType, &str, &AclList),
    ) {
        if paths.is_empty() {
            return;
        }
        let may_concern =
            |changed: &str| paths.len() > COMPARED_MAX || paths.iter().any(|path| changed.starts_with(path));
        for part in &self.parts {
            let seen_up_to = part.seen_up_to(seen);
            if part.changes.last_zxid() <= Some(seen_up_to) {
                continue;
            }
            for change in part.changes.iter().take_while(|change| change.zxid <= last) {
                if change.zxid > seen_up_to && may_concern(change.path) {
                    watches.trigger(change, |_, kind, path, acl| event(change.zxid, kind, path, acl));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::{Change, ChangeKind};

    fn add(recent: &mut Recent, now: Instant, zxid: Zxid, made: &[(ChangeKind, &str)]) {
        let mut changes = Changes::default();
        made.iter().for_each(|(kind, path)| changes.push(Change::open(zxid, *kind, path)));
        recent.add(now, zxid, &changes);
    }

    fn seen(zxid: i64, before: u64) -> Seen {
        Seen { zxid: Zxid(zxid), before: Instant(before) }
    }

    fn events(recent: &Recent, seen: Seen, last: i64) -> Vec<(i64, EventType, String)> {
        let (mut watches, mut found) = (Watches::default(), Vec::new());
        watches.watch_persistently("/a", 0, true);
        watches.watch_persistently("/b", 0, false);
        recent.missed(seen, Zxid(last), (&["/a", "/b"], &mut watches), |zxid, kind, path, _| {
            found.push((zxid.0, kind, path.to_owned()));
        });
        found
    }

    #[test]
    fn events_come_in_order_and_only_those_that_may_be_new() {
        let mut recent = Recent::new(Zxid(10), Instant(0));
        add(&mut recent, Instant(1), Zxid(11), &[(ChangeKind::Created, "/a/x"), (ChangeKind::Created, "/b/y")]);
        add(&mut recent, Instant(2), Zxid(12), &[]);
        add(&mut recent, Instant(3), Zxid(13), &[(ChangeKind::Deleted, "/a/x"), (ChangeKind::Data, "/b/y")]);
        add(&mut recent, Instant(4), Zxid(14), &[(ChangeKind::Data, "/b"), (ChangeKind::Data, "/c")]);
        let all = [
            (11, EventType::NodeCreated, "/a/x".to_owned()),
            (11, EventType::NodeChildrenChanged, "/b".to_owned()),
            (13, EventType::NodeDeleted, "/a/x".to_owned()),
            (14, EventType::NodeDataChanged, "/b".to_owned()),
        ];
        assert_eq!(events(&recent, seen(10, 0), 14), all);
        assert_eq!(events(&recent, seen(11, 0), 13), all[2..3]);
        assert_eq!(events(&recent, seen(1, 3), 14), all[2..]);
    }

    #[test]
    fn a_gap_counts_unless_the_client_was_connected_then() {
        let mut recent = Recent::new(Zxid(1), Instant(5));
        add(&mut recent, Instant(6), Zxid(2), &[(ChangeKind::Data, "/b")]);
        recent.arrive_at(Instant(7), Zxid(2));
        assert!(recent.reaches(seen(1, 0)) && !recent.reaches(seen(0, 5)) && recent.reaches(seen(0, 6)));
        recent.arrive_at(Instant(8), Zxid(4));
        assert!(!recent.reaches(seen(3, 8)) && recent.reaches(seen(4, 8)) && recent.reaches(seen(3, 9)));
        let kept = (CHANGES_MIN + PART) as i64;
        for zxid in 5..=kept + 5 {
            assert!(recent.reaches(seen(4, 9)));
            add(&mut recent, Instant(zxid as u64 + 4), Zxid(zxid), &[(ChangeKind::Data, "/b")]);
        }
        let forgotten = 4 + PART as i64;
        let time = forgotten as u64 + 4;
        assert!(!recent.reaches(seen(forgotten - 1, time)) && recent.reaches(seen(forgotten, time)));
        assert!(recent.reaches(seen(4, time + 1)));
        assert_eq!(events(&recent, seen(kept, 0), kept + 3).len(), 3);
    }
}
