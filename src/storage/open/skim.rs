//! Follows the log like a start, but builds no tree. It needs the memory of one segment.

use ringkeeper_core::tree::DataTree;
use ringkeeper_core::types::Zxid;

use super::load::{Attempt, Recovery};
use super::sources::Sources;
use crate::apache::apache_log;
use crate::directory::DataDirs;
use crate::error::StorageError;
use crate::history::fork::Side;
use crate::log::missing_files;
use crate::log::replay::Replay;
use crate::log::segments::{self, Recovered};
use crate::meta::snapshot_marker::{self, SnapshotId};
use crate::readers::{LogFile, last_until};
use crate::snapshot;

/// Takes the newest snapshot that looks complete for intact, and Apache's log too.
pub(super) fn skim(dirs: &DataDirs, sources: &Sources) -> Result<Attempt, StorageError> {
    let noted = snapshot_marker::noted(&dirs.snapshots);
    let id_of = |zxid| noted.iter().copied().find(|id| id.zxid == zxid).unwrap_or(SnapshotId { zxid, digest: 0 });
    let begun = snapshot::complete(sources.snapshots.clone()).into_iter().next().map(|it| (it.path, id_of(it.zxid)));
    let snapshot = begun.as_ref().map_or(Zxid::ZERO, |(_, id)| id.zxid);
    let apache = apache_log::later_than(&dirs.log, snapshot)?.into_iter().filter(|_| sources.has_log(Side::Apache));
    let apache = apache.map(|file| LogFile::of_apache(&file)).collect::<Result<Vec<_>, _>>()?;
    let from = last_until(&apache, Zxid(i64::MAX))?.map_or(snapshot, |entry| entry.zxid.max(snapshot));

    // This replay leaves out every transaction.
    let mut replay = Replay::new(DataTree::new().begin_at(from), None, Some(from));
    replay.is_locked = false;
    let walk = || segments::recover_through(&dirs.log, &mut replay, Zxid(i64::MAX));
    let (log, failure) = match sources.has_log(Side::Native).then(walk).transpose() {
        Ok(log) => (log.unwrap_or(Recovered::nothing(from)), None),
        Err(error) => (Recovered::nothing(from), Some(missing_files::explain(error, dirs, from))),
    };
    let refusal = match &begun {
        None => missing_files::check_log_alone(dirs).err(),
        Some(_) if log.end.zxid <= from || !sources.has_marker() => None,
        Some((path, id)) => snapshot_marker::check(dirs, &sources.snapshots, path, *id).err(),
    };
    let data_tree = replay.data_tree.begin_at(from.max(log.end.zxid));
    let state = Recovery { data_tree, log, snapshot, begun, ..Recovery::default() };
    Ok(Attempt { state, refusal, failure, skipped: Vec::new() })
}
