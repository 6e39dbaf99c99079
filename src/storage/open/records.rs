//! The small files of a member, and the evidence that they give for the data guard.

use std::path::PathBuf;

use ringkeeper_core::proto::standing::Position;
use ringkeeper_core::types::{Epoch, Zxid};
use ringkeeper_core::zab::guard::Evidence;

use super::load::Recovery;
use super::sources::Sources;
use crate::directory::{ACCEPTED_EPOCH, DataDirs};
use crate::error::StorageError;
use crate::history::fork::Side;
use crate::history::{archive, replace};
use crate::log::apache_log;
use crate::meta::{epoch, identity, open_segments, snapshot_marker};
use crate::open::empty_dir;

/// What the files say before the snapshot and the log are read.
pub(super) struct Records(Evidence);

impl Records {
    pub(super) fn read(dirs: &DataDirs) -> Result<Records, StorageError> {
        let dir = &dirs.snapshots;
        if archive::is_archive(dir) {
            // It has copies of only some of these files.
            return Ok(Records(Evidence::default()));
        }
        let identity = identity::load(dir)?.unwrap_or_default();
        // Without its promise, a member could follow an older epoch.
        let promise = Some(dir.join(ACCEPTED_EPOCH)).filter(|file| identity.owner.is_some() && !file.exists());
        // A start reports a corrupt epoch when it loads both.
        let epoch = epoch::recorded_current(dir).unwrap_or_default();
        let (missing, unknown) = open_segments::compare(dirs)?;
        Ok(Records(Evidence {
            identity,
            positions: identity::load_positions(dir)?,
            position: Position { epoch, zxid: Zxid::ZERO },
            has_joined: epoch > Epoch::default(),
            awaits_copy: replace::is_in_doubt(dir),
            missing_file: missing.or(promise).map(name),
            foreign_file: unknown.map(name),
            is_confirmed: empty_dir::is_confirmed(dirs),
            ..Evidence::default()
        }))
    }

    pub(super) fn evidence(self, dirs: &DataDirs, from: &Sources, state: &Recovery) -> Result<Evidence, StorageError> {
        let Records(mut evidence) = self;
        let zxid = state.last().max(state.log.end.zxid);
        evidence.position = Position { epoch: evidence.position.epoch.max(Epoch(zxid.epoch())), zxid };
        // A shorter log may be the beginning of the server's own, and cannot outrank the writes that it lacks.
        if zxid < evidence.positions.own.zxid {
            evidence.foreign_file = None;
        }
        evidence.has_files = state.begun.is_some() || state.last() > Zxid::ZERO || !state.log.spares.is_empty();
        evidence.has_znodes = state.data_tree.tree().root().child_count() > 1;
        evidence.awaits_copy &= !from.is_replacement();
        if !from.has_log(Side::Native) && !from.is_replacement() && evidence.identity.owner.is_some() {
            evidence.missing_file.get_or_insert_with(|| "ringkeeper's log".to_owned());
        }
        let noted = if from.has_marker() { snapshot_marker::recorded(&dirs.snapshots) } else { Vec::new() };
        if let Some((path, begun)) = &state.begun
            && let Some(last) = noted.first()
        {
            let is_logged = state.log.filled.last().is_some_and(|segment| segment.last >= begun.zxid);
            let is_unknown =
                !noted.contains(begun) && (begun.zxid == last.zxid || begun.zxid > last.zxid && !is_logged);
            // Apache's server writes snapshots too.
            let has_apache_run = apache_log::list(&dirs.log)?.last().is_some_and(|log| log.zxid > last.zxid);
            evidence.foreign_file =
                (is_unknown && !has_apache_run).then(|| name(path.clone())).or(evidence.foreign_file);
        }
        Ok(evidence)
    }
}

fn name(path: PathBuf) -> String {
    path.display().to_string()
}
