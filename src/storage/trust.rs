//! Decides at a member's start whether its directory has all that it has acknowledged, as far as the directory shows.
//! The result is durable before the server changes any evidence.

use ringkeeper_core::planted::{self, Bug};
use ringkeeper_core::proto::standing::{EnsembleId, Position, Trust};
use ringkeeper_core::types::{Epoch, ServerId, Zxid};
use ringkeeper_core::zab::guard::{Identity, Positions};
use ringkeeper_core::zab::quorum::QuorumVerifier;

use super::directory::DataDirs;
use super::error::StorageError;
use super::recovery::Recovery;
use super::{empty_dir, epoch, identity, open_segments, replace};

/// Updates the file `identity` of the server `me`. Must precede [`empty_dir::judge`], which removes `initialize`.
pub fn judge(dirs: &DataDirs, found: &Recovery, me: ServerId, members: &QuorumVerifier) -> Result<(), StorageError> {
    let (dir, tree) = (&dirs.snapshots, found.data_tree.tree());
    let (before, positions_before) = (identity::load(dir)?.unwrap_or_default(), identity::load_positions(dir)?);
    let (mut identity, mut positions) = (before.clone(), positions_before.clone());
    let position = Position { epoch: epoch::load(dir, tree.zxid())?.current, zxid: tree.zxid() };
    let has_joined = epoch::noted_current(dir)? > Epoch::default();
    let is_empty = found.begun.is_none() && tree.zxid() == Zxid::ZERO && found.log.spares.is_empty();

    if !has_joined && (before == Identity::default() || before.trust == Trust::New) {
        identity.trust = Trust::New;
        // The znodes of a standalone server or of a backup are committed. Those of an interrupted DIFF may not be.
        if tree.root().child_count() > 1
            && (before.trust != Trust::New || tree.zxid().epoch() == 0)
            && positions.own.epoch == Epoch::default()
        {
            positions.own.zxid = tree.zxid();
        }
    } else if replace::is_in_doubt(dir) {
        // It copies everything from a leader anyway.
    } else if is_empty && !planted::is(Bug::LostFilesIgnored) {
        (identity, positions) = (Identity { trust: Trust::Incomplete, ..Identity::default() }, Positions::default());
    } else if let Some(why) =
        lost(dirs, found, position, positions.own)?.filter(|_| has_joined || before.owner.is_some())
    {
        tracing::warn!("{why}. This server does not vote until it has caught up");
        identity.trust = Trust::Incomplete;
    } else if before.trust == Trust::New && position.epoch.0 > tree.zxid().epoch() {
        // Only a complete synchronization saves an epoch beyond that of the data.
        identity.trust = Trust::Intact;
    }
    if let Some(why) = misplaced(&identity, me, members) {
        tracing::warn!("The data in {} {why}. This server does not vote until it has caught up", dir.display());
        identity.members = None;
        if identity.trust.is_trusted() {
            identity.trust = Trust::Misplaced;
        }
    }
    if identity.trust == Trust::Incomplete {
        // With the epoch of data that is gone, its vote would outrank servers that have that data.
        epoch::lower_current(dir, Epoch(tree.zxid().epoch()))?;
    }
    if !empty_dir::initialize_files(dirs).is_empty() {
        confirm(&mut identity, &mut positions, me, members);
    }
    if identity != before {
        identity::save(dir, &identity)?;
    }
    let current = epoch::load(dir, tree.zxid())?.current;
    positions.own = Position { epoch: positions.own.epoch.min(current), zxid: positions.own.zxid.min(tree.zxid()) };
    if positions != positions_before { identity::save_positions(dir, &positions, true) } else { Ok(()) }
}

/// Why a member would not vote with this data, whatever the others have. Changes nothing.
pub(crate) fn doubt(dirs: &DataDirs, found: &Recovery) -> Result<Option<String>, StorageError> {
    let (dir, zxid) = (&dirs.snapshots, found.data_tree.tree().zxid());
    match identity::load(dir)?.map(|identity| identity.trust) {
        None | Some(Trust::New) => Ok(None),
        Some(trust) if trust.is_trusted() => {
            let position = Position { epoch: epoch::load(dir, zxid)?.current, zxid };
            lost(dirs, found, position, identity::load_positions(dir)?.own)
        }
        Some(trust) => Ok(Some(format!("the data is in doubt ({})", trust.word()))),
    }
}

/// The operator accepts the data as it is. The only member begins another ensemble, in case the old one still exists.
fn confirm(identity: &mut Identity, positions: &mut Positions, me: ServerId, members: &QuorumVerifier) {
    if members.members().count() == 1 && identity.members.as_ref().is_some_and(|it| it.members().count() > 1) {
        identity.ensemble = EnsembleId::default();
        positions.others.clear();
    }
    (identity.trust, identity.members) = (Trust::Confirmed, None);
    identity.owner = identity.owner.and(Some(me));
}

/// Why data must be missing.
fn lost(dirs: &DataDirs, found: &Recovery, now: Position, was: Position) -> Result<Option<String>, StorageError> {
    let last_used = found.log.filled.last().map(|segment| segment.sequence);
    let missing =
        open_segments::missing(dirs, last_used)?.map(|path| format!("{} is missing, or was replaced", path.display()));
    let shorter = now.has_lost(was).then(|| {
        format!(
            "The data ends at {} in epoch {}, but had reached {} in epoch {}",
            now.zxid, now.epoch, was.zxid, was.epoch
        )
    });
    Ok(missing.or(shorter).filter(|_| !planted::is(Bug::LostFilesIgnored)))
}

/// Why the directory must be another server's. A copy of an ensemble has the same ids, but other addresses.
fn misplaced(identity: &Identity, me: ServerId, members: &QuorumVerifier) -> Option<String> {
    let addresses = |it: &QuorumVerifier| {
        let all = it.members().flat_map(|member| member.addresses.clone());
        all.filter(|address| !address.host.is_wildcard()).collect::<Vec<_>>()
    };
    let (former, now) = (identity.members.as_deref().map(addresses).unwrap_or_default(), addresses(members));
    let has_moved = !former.is_empty() && !now.is_empty() && !former.iter().any(|address| now.contains(address));
    match identity.owner.filter(|_| !planted::is(Bug::OwnerIgnored))? {
        owner if owner != me => Some(format!("is that of server {owner}")),
        _ => has_moved.then(|| "is from servers at other addresses".to_owned()),
    }
}
