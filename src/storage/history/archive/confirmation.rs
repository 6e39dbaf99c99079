//! Finds out whether the leader's history has the committed writes of a replaced one. It reads no log, because a quorum
//! may wait for this server.

use ringkeeper_core::tree::{CONFIG, Tree};
use ringkeeper_core::types::Zxid;

use super::{Note, Reason, is_restored, list};
use crate::directory::DataDirs;
use crate::error::StorageError;
use crate::meta::identity;
use crate::readers::SnapshotReader;
use crate::snapshot::{self, SnapshotFile};

/// Only so many znodes are searched for evidence, so that a large tree does not delay the catch-up.
const ZNODES_MAX: usize = 10_000;

/// An archive that the present history continues, usually after a gap.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Predecessor {
    pub dirs: DataDirs,
    /// Its last transaction that is known to be committed. Its log and snapshots may have later ones.
    pub through: Zxid,
}

/// The histories before this server's catch-ups, oldest first. The evidence is the data guard's, so there are none
/// without it.
pub fn predecessors(dirs: &DataDirs) -> Result<Vec<Predecessor>, StorageError> {
    let mut found = Vec::new();
    for archive in list(dirs)? {
        let Some(Note { reason, last: Some(last), .. }) = archive.note else { continue };
        if present_reason(reason, &archive.dirs, dirs)? == Reason::CatchUp
            && let Some(through) = committed_through(&archive.dirs, Zxid(last), dirs)?
        {
            found.push(Predecessor { dirs: archive.dirs, through });
        }
    }
    Ok(found)
}

/// How far the history in `archive`, which ends with `last`, is a committed part of that in `current`.
fn committed_through(archive: &DataDirs, last: Zxid, current: &DataDirs) -> Result<Option<Zxid>, StorageError> {
    let old = identity::load(&archive.snapshots)?;
    let now = identity::load(&current.snapshots)?;
    let Some((old, now)) = old.zip(now) else { return Ok(None) };
    let known_then = identity::load_positions(&archive.snapshots)?.own.zxid;
    let known_now = identity::load_positions(&current.snapshots)?.own.zxid;
    // A commit proves those before it in its epoch. It says nothing about the end of an earlier epoch.
    let commits = now.lineage.starts().iter().map(|start| start.after).chain([known_now]);
    let proven = commits.filter(|zxid| zxid.epoch() == last.epoch() && !is_restored(*zxid)).map(|zxid| zxid.min(last));
    let through = proven.chain((known_then <= last).then_some(known_then)).max();
    let is_own = old.trust.is_trusted() && old.ensemble.is_same(&now.ensemble);
    Ok(through.filter(|zxid| is_own && *zxid > Zxid::ZERO && now.lineage.fork(&old.lineage, *zxid).is_none()))
}

/// A replacement counts as a catch-up once it is confirmed.
pub(super) fn present_reason(noted: Reason, archive: &DataDirs, current: &DataDirs) -> Result<Reason, StorageError> {
    let is_catch_up = noted == Reason::Replacement && is_confirmed(archive, current)? == Some(true);
    Ok(if is_catch_up { Reason::CatchUp } else { noted })
}

/// Why the history in `dirs`, which ends with `last`, is kept when `tree` replaces it.
pub(super) fn reason(dirs: &DataDirs, last: Zxid, tree: &Tree) -> Result<Reason, StorageError> {
    let is_member = identity::load(&dirs.snapshots)?.is_some_and(|identity| identity.ensemble.is_bound);
    // An epoch has one leader and no gaps.
    let reaches = |zxid: Zxid, wanted: Zxid| zxid.epoch() == wanted.epoch() && zxid >= wanted;
    if is_member && reaches(tree.zxid(), last) {
        return Ok(Reason::CatchUp);
    }
    let newest = snapshot::list_by_name(&dirs.snapshots)?.into_iter().next();
    let committed = identity::load_positions(&dirs.snapshots)?.own.zxid.min(last);
    let mut walk = tree.walk();
    let zxids =
        std::iter::from_fn(|| walk.next().map(|(_, znode)| znode.meta()).map(|it| [it.czxid, it.mzxid, it.pzxid]));
    let mut zxids = zxids.take(ZNODES_MAX).flatten().chain([tree.zxid()]);
    let is_confirmed = (committed == Zxid::ZERO || zxids.any(|zxid| reaches(zxid, committed)))
        && newest.is_none_or(|file| file.zxid <= tree.zxid() && (is_member || is_related(&file, tree)));
    Ok(if is_confirmed { Reason::CatchUp } else { Reason::Replacement })
}

/// Whether the history in `current` has what the one in `archive` knew as committed. `None` if that is not recorded.
pub(super) fn is_confirmed(archive: &DataDirs, current: &DataDirs) -> Result<Option<bool>, StorageError> {
    let committed = identity::load_positions(&archive.snapshots)?.own.zxid;
    let old = identity::load(&archive.snapshots)?;
    let now = identity::load(&current.snapshots)?;
    let Some((old, now)) = old.zip(now) else { return Ok(None) };
    let reached = identity::load_positions(&current.snapshots)?.own.zxid;
    let is_in_epoch = now.trust.is_trusted() && reached.epoch() == committed.epoch() && reached > committed;
    let is_confirmed = old.ensemble.is_same(&now.ensemble) && (is_in_epoch || now.lineage.confirms(committed));
    Ok((committed > Zxid::ZERO).then_some(is_confirmed))
}

/// Whether the tree has a znode of the snapshot, or the snapshot has none.
fn is_related(file: &SnapshotFile, tree: &Tree) -> bool {
    let Ok(mut reader) = SnapshotReader::open(&file.path) else { return false };
    let mut znodes = 0;
    while znodes < ZNODES_MAX {
        match reader.read() {
            Ok(Some(old)) if old.meta.czxid > Zxid::ZERO && old.path != CONFIG => {
                let created = tree.get(&old.path).map(|znode| znode.meta()).map(|meta| (meta.czxid, meta.ctime));
                if created == Some((old.meta.czxid, old.meta.ctime)) {
                    return true;
                }
                znodes += 1;
            }
            Ok(None) => return znodes == 0,
            Ok(_) => {}
            Err(_) => break,
        }
    }
    false
}
