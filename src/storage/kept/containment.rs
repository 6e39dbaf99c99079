//! Finds out whether a leader's tree contains the history in this server's files.
//!
//! A tree *shows* a write if a znode has that zxid and time. It then contains all earlier writes too. It *lacks* a
//! write if the znode is older, or is absent although its parent has lost no child since. A later write can hide both.

use std::path::{Path, PathBuf};

use ringkeeper_core::proto::txn::{LoggedTxn, Txn};
use ringkeeper_core::tree::{CONFIG, Tree};
use ringkeeper_core::types::{WallMs, Zxid};

use super::Reason;
use crate::error::StorageError;
use crate::readers::{FileKind, Item, LogReader, Piece, SnapshotReader, find_logs, kind_of};
use crate::{segments, snapshot};

/// Only so many znodes of the snapshot are compared, so that a large tree does not delay the catch-up.
const ZNODES_MAX: usize = 10_000;

#[derive(Default)]
struct Evidence {
    last_write: Zxid,
    last_shown: Zxid,
    /// The first file with a write that the tree lacks.
    lacking: Option<PathBuf>,
}

/// Why `files` must be kept, and the first segment with a write that `tree` lacks. `None` if it contains them all.
pub(super) fn judge(files: &[PathBuf], tree: &Tree) -> Option<(Reason, Option<u64>)> {
    let mut evidence = Evidence::default();
    let (snapshots, logs): (Vec<_>, Vec<_>) = files.iter().partition(|file| snapshot::of_name(file).is_some());
    let is_read = snapshots.first().is_none_or(|file| evidence.read_snapshot(file, tree).is_ok())
        && logs.iter().all(|file| evidence.read_log(file, tree).is_ok());
    let is_related = is_read && evidence.last_shown > Zxid::ZERO;
    match evidence.lacking.as_deref().map(segments::sequence_of) {
        None if is_read && evidence.last_shown == evidence.last_write => None,
        None if is_related => Some((Reason::CatchUp, None)),
        Some(Some(segment)) if is_related => Some((Reason::Truncation, Some(segment))),
        _ => Some((Reason::Replacement, None)),
    }
}

impl Evidence {
    fn read_snapshot(&mut self, file: &Path, tree: &Tree) -> Result<(), StorageError> {
        let (mut reader, mut znodes) = (SnapshotReader::open(file)?, 0);
        while znodes < ZNODES_MAX {
            match reader.read()? {
                Piece::Znode(znode) => {
                    self.compare(file, tree, &znode.path, (znode.meta.czxid, znode.meta.ctime));
                    self.compare(file, tree, &znode.path, (znode.meta.mzxid, znode.meta.mtime));
                    znodes += 1;
                }
                Piece::End => break,
                _ => {}
            }
        }
        // Its last transaction may be a write that no znode shows.
        if self.last_write > Zxid::ZERO || znodes == ZNODES_MAX {
            self.last_write = snapshot::of_name(file).map_or(Zxid::ZERO, |(zxid, _)| zxid).max(self.last_write);
        }
        Ok(())
    }

    fn read_log(&mut self, file: &Path, tree: &Tree) -> Result<(), StorageError> {
        if kind_of(file)? == FileKind::Empty {
            return Ok(());
        }
        let Some(mut reader) = LogReader::open(&find_logs(file)?[0])? else { return Ok(()) };
        loop {
            let payload = match reader.read()? {
                Item::Txn(entry) => entry.payload,
                Item::Break(_) => continue,
                Item::End => return Ok(()),
            };
            let Ok(LoggedTxn { header, txn, .. }) = LoggedTxn::decode(&payload) else { continue };
            for part in txn.applied_parts() {
                match part {
                    Txn::Create { path, .. } | Txn::SetData { path, .. } | Txn::Delete { path, .. } => {
                        self.compare(file, tree, path, (header.zxid, header.time));
                    }
                    Txn::SetAcl { .. } => self.last_write = self.last_write.max(header.zxid),
                    _ => {}
                }
            }
        }
    }

    fn compare(&mut self, file: &Path, tree: &Tree, path: &str, write @ (zxid, _): (Zxid, WallMs)) {
        // An election changes the configuration's znode without a transaction.
        if zxid == Zxid::ZERO || path == CONFIG {
            return;
        }
        self.last_write = self.last_write.max(zxid);
        let is_lacking = match tree.get(path).map(|znode| znode.meta()) {
            Some(meta) if [(meta.czxid, meta.ctime), (meta.mzxid, meta.mtime)].contains(&write) => {
                self.last_shown = self.last_shown.max(zxid);
                false
            }
            Some(meta) => meta.mzxid <= zxid,
            None => tree.descent(path).last().is_some_and(|ancestor| ancestor.meta().pzxid < zxid),
        };
        if is_lacking {
            self.lacking.get_or_insert_with(|| file.to_owned());
        }
    }
}
