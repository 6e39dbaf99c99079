//! Finds out whether the leader's history has the committed writes of a replaced one. It reads no log, because a quorum
//! may wait for this server.

use ringkeeper_core::tree::{CONFIG, Tree};
use ringkeeper_core::types::Zxid;

use super::Reason;
use crate::directory::DataDirs;
use crate::error::StorageError;
use crate::meta::identity;
use crate::readers::{Piece, SnapshotReader};
use crate::snapshot::{self, SnapshotFile};

/// Only so many znodes are searched for evidence, so that a large tree does not delay the catch-up.
const ZNODES_MAX: usize = 10_000;

/// Why the history in `dirs`, which ends with `last`, must be kept. `None` if `tree` contains all of it.
pub(super) fn reason(dirs: &DataDirs, last: Zxid, tree: &Tree) -> Result<Option<Reason>, StorageError> {
    let is_member = identity::load(&dirs.snapshots)?.is_some_and(|identity| identity.ensemble.is_bound);
    // An epoch has one leader and no gaps.
    let reaches = |zxid: Zxid, wanted: Zxid| zxid.epoch() == wanted.epoch() && zxid >= wanted;
    if last == Zxid::ZERO || is_member && reaches(tree.zxid(), last) {
        return Ok(None);
    }
    let newest = snapshot::list_by_name(&dirs.snapshots)?.into_iter().next();
    let committed = identity::load_positions(&dirs.snapshots)?.own.zxid.min(last);
    let mut walk = tree.walk();
    let zxids =
        std::iter::from_fn(|| walk.next().map(|(_, znode)| znode.meta()).map(|it| [it.czxid, it.mzxid, it.pzxid]));
    let mut zxids = zxids.take(ZNODES_MAX).flatten().chain([tree.zxid()]);
    let is_confirmed = (committed == Zxid::ZERO || zxids.any(|zxid| reaches(zxid, committed)))
        && newest.is_none_or(|file| file.zxid <= tree.zxid() && (is_member || is_related(&file, tree)));
    Ok(Some(if is_confirmed { Reason::CatchUp } else { Reason::Replacement }))
}

/// Whether the history in `current` has what the one in `kept` knew as committed. `None` if that is not recorded.
pub(super) fn is_confirmed(kept: &DataDirs, current: &DataDirs) -> Result<Option<bool>, StorageError> {
    let committed = identity::load_positions(&kept.snapshots)?.own.zxid;
    let (Some(old), Some(now)) = (identity::load(&kept.snapshots)?, identity::load(&current.snapshots)?) else {
        return Ok(None);
    };
    let reached = identity::load_positions(&current.snapshots)?.own.zxid;
    let is_in_epoch = now.trust.is_trusted() && reached.epoch() == committed.epoch() && reached > committed;
    let is_confirmed = old.ensemble.is_same(&now.ensemble) && (is_in_epoch || now.lineage.confirms(committed));
    Ok((committed > Zxid::ZERO).then_some(is_confirmed))
}

/// Whether the tree has a znode of the snapshot, or the snapshot has none.
fn is_related(file: &SnapshotFile, tree: &Tree) -> bool {
    let (Ok(mut reader), mut znodes) = (SnapshotReader::open(&file.path), 0) else { return false };
    while znodes < ZNODES_MAX {
        match reader.read() {
            Ok(Piece::Znode(old)) if old.meta.czxid > Zxid::ZERO && old.path != CONFIG => {
                let created = tree.get(&old.path).map(|znode| znode.meta()).map(|meta| (meta.czxid, meta.ctime));
                if created == Some((old.meta.czxid, old.meta.ctime)) {
                    return true;
                }
                znodes += 1;
            }
            Ok(Piece::End) => return znodes == 0,
            Ok(_) => {}
            Err(_) => break,
        }
    }
    false
}
