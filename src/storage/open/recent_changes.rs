//! Reads the changes just before a snapshot from the log, for persistent watches. A clean stop takes a snapshot, so
//! without them a restarted server could replay no event.

use std::path::Path;

use ringkeeper_core::proto::txn::LoggedTxn;
use ringkeeper_core::request::recent_changes::{BeforeSnapshot, RecentChanges};
use ringkeeper_core::tree::DataTree;
use ringkeeper_core::types::Zxid;

use crate::log::segments;
use crate::readers::catch_up::CatchUp;

/// The most segments that a start reads for this.
const SEGMENTS_MAX: usize = 2;

/// The history up to `snapshot`. It is empty if the log does not have these transactions, which the snapshot replaces.
///
/// `snapshot` also learns the charset of the logged digests, which it does not record itself.
pub fn before(snapshot: &mut DataTree, log_dir: &Path) -> RecentChanges {
    read(snapshot, log_dir).unwrap_or_else(|| RecentChanges::new(snapshot.tree().zxid()))
}

fn read(snapshot: &mut DataTree, log_dir: &Path) -> Option<RecentChanges> {
    let last = snapshot.tree().zxid();
    let links = segments::list(log_dir).ok()?.into_iter().rev();
    let begins = links.filter_map(|(sequence, path)| segments::link_of(sequence, &path).ok()?).map(|link| link.zxid);
    let mut after = last;
    for begin in begins.filter(|begin| *begin < last).take(SEGMENTS_MAX) {
        if !is_enough(after, last) {
            after = begin;
        }
    }
    let mut log = CatchUp::open(log_dir, after, last).ok()?;
    let mut changes = BeforeSnapshot::new(after);
    let mut digest = None;
    while let Some(entry) = log.next_entry().ok()? {
        let logged = LoggedTxn::decode(&entry.payload).ok()?;
        changes.add(&logged);
        digest = logged.digest.or(digest);
    }
    if let Some(digest) = digest {
        snapshot.accept_digest(digest);
    }
    Some(changes.finish(snapshot.tree()))
}

/// Whether there are certainly enough transactions between these.
fn is_enough(after: Zxid, last: Zxid) -> bool {
    let first = if after.epoch() == last.epoch() { after.counter() } else { 0 };
    u64::from(last.counter() - first) >= BeforeSnapshot::TRANSACTIONS
}
