//! Recovers a deleted znode, with the subtree that was deleted with it.
//!
//! The newest snapshots and the log still have it. The server replays them as at startup, but keeps only the requested
//! subtree. Then the znodes are created again, as writes of the viewer.

use std::collections::BTreeMap;
use std::time::{Duration, Instant as Timer};

use bytes::Bytes;
use ringkeeper_core::proto::client::{Acl, AclList, Id};
use ringkeeper_core::proto::txn::{CreateKind, LoggedTxn, Txn, TxnHeader};
use ringkeeper_core::tree::{ExtendedTypes, OwnerKind, Tree};
use ringkeeper_core::types::{SessionId, Zxid};
use ringkeeper_storage::error::StorageError;
use ringkeeper_storage::log::segments;
use ringkeeper_storage::offline::subtree::FILLER;
use ringkeeper_storage::readers::{NativeReader, SnapshotReader};
use ringkeeper_storage::snapshot::{self, SnapshotFile};
use serde_json::json;

use super::guard::Viewer;
use super::subtree::{BYTES_MAX, SavedZnode, ZNODES_MAX};
use super::{ApiResult, Console, Refusal};
use crate::admin::commands::object;
use crate::admin::http::HttpRequest as Request;

/// The search ends after this time.
const SEARCH_TIME: Duration = Duration::from_secs(10);
/// Records between two looks at the clock.
const RECORDS_PER_CLOCK_CHECK: usize = 4096;

/// Deletes in a row by one session, with nothing else below the znode in between. `deleteall` makes many transactions.
#[derive(Debug)]
struct DeleteSequence {
    session: SessionId,
    removed: BTreeMap<String, SavedZnode>,
    /// Whether it began before any other change that was read. Then it may have begun earlier.
    is_open: bool,
}

/// A znode and all below it, while the log is read. Without ephemerals, which belong to their session.
struct Subtree<'a> {
    path: &'a str,
    znodes: BTreeMap<String, SavedZnode>,
    bytes: usize,
    has_changed: bool,
    run: Option<DeleteSequence>,
    /// The last run that also deleted the znode itself.
    deleted: Option<DeleteSequence>,
}

impl<'a> Subtree<'a> {
    fn new(path: &'a str) -> Subtree<'a> {
        Subtree { path, znodes: BTreeMap::new(), bytes: 0, has_changed: false, run: None, deleted: None }
    }

    fn has(&self, path: &str) -> bool {
        ringkeeper_core::tree::path::is_within(path, self.path)
    }

    fn put(&mut self, path: &str, saved: SavedZnode) {
        self.bytes += path.len() + saved.data.as_ref().map_or(0, Bytes::len);
        self.znodes.insert(path.to_owned(), saved);
    }

    /// Whether more is there than can be brought back.
    fn is_too_large(&self) -> bool {
        self.bytes > BYTES_MAX
    }

    fn change(&mut self) {
        self.has_changed = true;
        self.run = None;
    }

    fn apply(&mut self, header: &TxnHeader, txn: &Txn<'_>) {
        match txn {
            Txn::Multi(parts) if !Txn::is_failed_multi(parts) => {
                for part in parts {
                    self.apply(header, part);
                }
            }
            Txn::Create { path, data, acl, kind, parent_cversion, .. } if self.has(path) => {
                let (parent, name) = path.rsplit_once('/').unwrap_or_default();
                if let Some(SavedZnode { counter, .. }) = self.znodes.get_mut(parent) {
                    *counter = if *parent_cversion == -1 { counter.wrapping_add(1) } else { *parent_cversion };
                }
                // A filler is deleted at once, which is no part of a later deletion.
                if !is_ephemeral(*kind) && name != FILLER {
                    self.change();
                    let data = data.as_deref().map(Bytes::copy_from_slice);
                    self.put(path, SavedZnode { data, acl: acl.clone(), kind: *kind, counter: 0 });
                }
            }
            Txn::SetData { path, data, .. } => {
                if let Some(known) = self.znodes.get_mut(&**path) {
                    let length = |data: &Option<Bytes>| data.as_ref().map_or(0, Bytes::len);
                    let before = std::mem::replace(&mut known.data, data.as_deref().map(Bytes::copy_from_slice));
                    self.bytes = self.bytes - length(&before) + length(&known.data);
                    self.change();
                }
            }
            Txn::SetAcl { path, acl, .. } => {
                if let Some(known) = self.znodes.get_mut(&**path) {
                    known.acl = acl.clone();
                    self.change();
                }
            }
            Txn::Delete { path, .. } => {
                let Some(saved) = self.znodes.remove(&**path) else { return };
                self.bytes -= path.len() + saved.data.as_ref().map_or(0, Bytes::len);
                let is_open = !self.has_changed;
                let begin = || DeleteSequence { session: header.session, removed: BTreeMap::new(), is_open };
                let mut run = self.run.take().filter(|run| run.session == header.session).unwrap_or_else(begin);
                run.removed.insert(path.to_string(), saved);
                self.has_changed = true;
                if **path == *self.path {
                    self.deleted = Some(run);
                } else {
                    self.run = Some(run);
                }
            }
            _ => {}
        }
    }
}

fn is_ephemeral(kind: CreateKind) -> bool {
    kind == CreateKind::Plain { ephemeral: true }
}

/// Why a search has ended without a result.
enum SearchFailure {
    Storage(StorageError),
    TooLarge,
    Late,
}

impl From<StorageError> for SearchFailure {
    fn from(error: StorageError) -> SearchFailure {
        SearchFailure::Storage(error)
    }
}

/// Ends a search that takes too much time or memory.
struct SearchLimit {
    began: Timer,
    records: usize,
}

impl SearchLimit {
    /// To be called after each record.
    fn check(&mut self, subtree: &Subtree<'_>) -> Result<(), SearchFailure> {
        self.records += 1;
        if subtree.is_too_large() {
            Err(SearchFailure::TooLarge)
        } else if self.records.is_multiple_of(RECORDS_PER_CLOCK_CHECK) && self.began.elapsed() > SEARCH_TIME {
            Err(SearchFailure::Late)
        } else {
            Ok(())
        }
    }
}

fn load_snapshot(subtree: &mut Subtree<'_>, file: &SnapshotFile, limit: &mut SearchLimit) -> Result<(), SearchFailure> {
    let mut reader = SnapshotReader::open(&file.path)?;
    while let Some(znode) = reader.read()? {
        if subtree.has(&znode.path) {
            // Whether or not the server had extended types.
            let kind = match znode.meta.owner.kind(ExtendedTypes::On) {
                OwnerKind::None => CreateKind::Plain { ephemeral: false },
                OwnerKind::Container => CreateKind::Container,
                OwnerKind::Ttl(ms) => CreateKind::Ttl(ms),
                OwnerKind::Session(_) => continue,
            };
            // As in recovery, an ACL that the snapshot lacks permits nothing.
            let acl = znode.acl.unwrap_or_else(|| AclList::new(vec![Acl { perms: 0, id: Id::new("world", "anyone") }]));
            subtree.put(&znode.path, SavedZnode { data: znode.data, acl, kind, counter: znode.meta.cversion });
        }
        limit.check(subtree)?;
    }
    Ok(())
}

/// Reads the log from this snapshot up to `until`, and returns the last run that deleted the znode.
fn deleted_since(
    snapshot: Option<&SnapshotFile>,
    log_dir: &std::path::Path,
    path: &str,
    until: Zxid,
    began: Timer,
) -> Result<Option<DeleteSequence>, SearchFailure> {
    let mut subtree = Subtree::new(path);
    let mut limit = SearchLimit { began, records: 0 };
    if let Some(snapshot) = snapshot {
        load_snapshot(&mut subtree, snapshot, &mut limit)?;
    }
    let from = snapshot.map_or(Zxid::ZERO, |snapshot| snapshot.zxid);
    let files = segments::list(log_dir)?;
    let begins: Vec<Option<Zxid>> = files
        .iter()
        .map(|(sequence, file)| segments::link_of(*sequence, file).ok().flatten().map(|link| link.zxid))
        .collect();
    if begins.iter().flatten().min().is_none_or(|begin| *begin > from) {
        // The log does not continue this snapshot any more.
        return Ok(None);
    }
    for (at, (_, file)) in files.iter().enumerate() {
        // A segment that was prepared for later has no link yet. One that the next continues before `from` is too old.
        let is_over = begins.get(at + 1).copied().flatten().is_some_and(|next| next <= from);
        if begins[at].is_none() || is_over {
            continue;
        }
        let mut reader = match NativeReader::open(file) {
            // The segment was used again after it was listed.
            Err(error) if error.is_not_found() => continue,
            reader => reader?,
        };
        while let Some(entry) = reader.next_written()?.filter(|entry| entry.zxid <= until) {
            if entry.zxid > from
                && let Ok(logged) = LoggedTxn::decode(&entry.payload)
            {
                subtree.apply(&logged.header, &logged.txn);
            }
            limit.check(&subtree)?;
        }
        // The server writes the log without the page cache.
        reader.evict_from_page_cache();
    }
    Ok(subtree.deleted)
}

impl Console {
    /// The znodes that were deleted when this one was last deleted, by path.
    fn deleted(&self, path: &str, until: Zxid) -> Result<BTreeMap<String, SavedZnode>, Refusal> {
        let began = Timer::now();
        let log_dir = self.config.log_dir();
        let snapshots = snapshot::list(&self.config.snapshot_dir()).map_err(|error| Refusal(500, error.to_string()))?;
        // The newest first. Without any, the log has everything.
        let starts = snapshots.iter().map(Some).chain(snapshots.is_empty().then_some(None));
        let mut found = None;
        for start in starts {
            let run = deleted_since(start, &log_dir, path, until, began).map_err(|error| match error {
                SearchFailure::Storage(error) => Refusal(500, format!("The log cannot be read: {error}")),
                SearchFailure::TooLarge => too_much_deleted(path),
                SearchFailure::Late => Refusal(
                    504,
                    format!("The search for {path} in the log takes too long for the console. Use ringkeeper-snapshot export."),
                ),
            })?;
            let Some(run) = run else {
                // An older snapshot cannot have more of the same deletion.
                if found.is_some() {
                    break;
                }
                continue;
            };
            // As long as an older snapshot leads to more, the deletion had begun before this one.
            let is_whole =
                !run.is_open || found.as_ref().is_some_and(|found: &BTreeMap<_, _>| found.len() == run.removed.len());
            found = Some(run.removed);
            if is_whole {
                break;
            }
        }
        found.ok_or_else(|| {
            Refusal(
                404,
                format!("The log and the snapshots of this server do not have {path} any more. Look into a backup."),
            )
        })
    }

    /// Creates a deleted znode again, with all that was deleted with it.
    pub(super) fn restore_deleted(&self, viewer: &Viewer, request: &Request, path: &str, tree: &Tree) -> ApiResult {
        if tree.get(path).is_some() {
            return Err(Refusal(409, format!("{path} exists.")));
        }
        let znodes = self.deleted(path, tree.zxid())?;
        if znodes.len() > ZNODES_MAX {
            return Err(too_much_deleted(path));
        }
        let created = || znodes.iter().map(|(path, saved)| (path.clone(), saved));
        let last = self.create_all(viewer, request, created()).map_err(|failed| {
            let why = failed.explain("The znode above it is gone too. Restore that first.");
            Refusal(409, format!("{why} {} of {} znodes were restored.", failed.created, znodes.len()))
        })?;
        let notes = self.restore_counters(viewer, request, created());
        Ok(object(json!({"path": path, "zxid": last.to_string(), "znodes": znodes.len(), "notes": notes})))
    }
}

/// The refusal to bring back too much at once.
fn too_much_deleted(path: &str) -> Refusal {
    let why = format!(
        "More than {ZNODES_MAX} znodes or {} MiB were deleted with {path}. Use `ringkeeper-snapshot export` and \
         `ringkeeper-cli import`.",
        BYTES_MAX >> 20
    );
    Refusal(413, why)
}

#[cfg(test)]
mod tests {
    use ringkeeper_core::types::WallMs;

    use super::*;

    fn txn(subtree: &mut Subtree<'_>, session: i64, txn: Txn) {
        let header = TxnHeader { session: SessionId(session), cxid: 1, zxid: Zxid(1), time: WallMs(0) };
        subtree.apply(&header, &txn);
    }

    fn create(path: &str, ephemeral: bool) -> Txn<'_> {
        let data = Some(path.as_bytes().into());
        let kind = CreateKind::Plain { ephemeral };
        Txn::Create { path: path.into(), data, acl: AclList::OPEN, kind, with_stat: false, parent_cversion: -1 }
    }

    fn delete(path: &str) -> Txn<'_> {
        Txn::Delete { path: path.into(), by_server: false }
    }

    #[test]
    fn the_last_run_of_deletes_comes_back() {
        let mut subtree = Subtree::new("/a");
        for path in ["/a", "/a/old", "/a/b", "/a/b/c", "/ab"] {
            txn(&mut subtree, 1, create(path, false));
        }
        txn(&mut subtree, 1, create("/a/lock", true));
        txn(&mut subtree, 1, delete("/a/old"));
        txn(&mut subtree, 1, Txn::SetData { path: "/a/b".into(), data: None, version: 1 });
        // Two transactions of one `deleteall`, with a write elsewhere in between.
        txn(&mut subtree, 2, Txn::Multi(vec![delete("/a/lock"), delete("/a/b/c")]));
        txn(&mut subtree, 3, delete("/ab"));
        txn(&mut subtree, 2, Txn::Multi(vec![delete("/a/b"), delete("/a")]));
        let run = subtree.deleted.expect("it was deleted");
        assert_eq!(run.removed.keys().collect::<Vec<_>>(), ["/a", "/a/b", "/a/b/c"]);
        assert_eq!((run.removed["/a/b"].data.as_deref(), run.is_open), (None, false));
        assert_eq!(run.removed["/a"].data.as_deref(), Some(&b"/a"[..]));
        assert_eq!(subtree.bytes, 0);
    }
}
