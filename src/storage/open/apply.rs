//! The changes of a start to its directories.

use ringkeeper_core::zab::guard::Judgement;

use super::{Outcome, Plan, Recovery, Role, recover};
use crate::error::StorageError;
use crate::history::replace;
use crate::log::segments;
use crate::meta::{epoch, identity, member_data, snapshot_marker};
use crate::open::empty_dir;

impl Plan {
    /// Does what [`Plan::outcome`] says. `digests` is `digest.enabled`.
    pub fn apply(self, role: Role, digests: bool) -> Result<Recovery, StorageError> {
        let outcome = self.outcome(role);
        let dirs = self.dirs.clone();
        let options = self.options;
        let dir = &dirs.snapshots;
        let before = self.evidence.clone();
        let mut state = match (self.repair(), &outcome) {
            (Err(error), Outcome::SetsAside(why)) if error.is_corruption() => {
                let aside = replace::set_aside(&dirs)?;
                tracing::error!(
                    "{why}. The data on disk is set aside in {aside}. This server copies everything from the leader, and \
                     does not vote until then"
                );
                // The file `initialize` must not confirm the empty directory.
                return recover(&dirs, &options);
            }
            (repaired, _) => repaired?,
        };
        match role {
            Role::Standalone(random) => {
                member_data::remove_obsolete_mark(&dirs)?;
                identity::detach(dir, random, state.last())?;
            }
            Role::Member { has_guard, .. } => {
                epoch::load(dir, state.last())?;
                epoch::settle(dir)?;
                if !has_guard {
                    identity::remove(dir)?;
                }
            }
        }
        // The judgement is durable before the evidence for it changes.
        if let Outcome::Loads(Some(judgement)) = outcome {
            let Judgement { identity, positions, epoch, why } = *judgement;
            if let Some(why) = why {
                tracing::warn!("{why}. This server does not vote until it has caught up");
            }
            if identity != before.identity {
                identity::save(dir, &identity)?;
            }
            if positions != before.positions {
                identity::save_positions(dir, &positions, true)?;
            }
            if epoch < before.position.epoch {
                epoch::lower_current(dir, epoch)?;
            }
        }
        let may_begin = !matches!(role, Role::Member { may_begin_empty: false, .. });
        empty_dir::check(&dirs, state.last(), may_begin, digests)?;
        if let Some((_, begun)) = state.begun {
            snapshot_marker::record_loaded(dir, begun)?;
        }
        segments::trim(&dirs.log, &mut state.log);
        Ok(state)
    }

    /// Leaves only the files of [`Plan::sources`]. Errors: also why a start does not accept the state.
    pub fn repair(self) -> Result<Recovery, StorageError> {
        assert!(self.options.is_locked, "only the owner of the directories changes them");
        self.sources.repair(&self.dirs)?;
        self.fault.map_or(Ok(self.state), Err)
    }
}
