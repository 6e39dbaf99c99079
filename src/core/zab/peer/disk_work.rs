//! Whether an effect that changes the disk is under way. The next election waits for its end.

use crate::zab::effect::Effect;

#[derive(Default, Debug)]
pub(super) struct DiskActivity {
    is_under_way: bool,
}

impl DiskActivity {
    /// Passes an effect to the driver, and notes it if it changes the disk.
    pub(super) fn emit(&mut self, effect: Effect, effects: &mut Vec<Effect>) {
        use Effect::{Install, InstallAndKeep, Reload, SaveEpochs, Truncate};
        self.is_under_way |=
            matches!(effect, SaveEpochs(_) | Truncate { .. } | Install(_) | InstallAndKeep(_) | Reload);
        effects.push(effect);
    }

    /// The driver has reported the end of the effect.
    pub(super) fn end(&mut self) {
        self.is_under_way = false;
    }

    pub(super) fn is_under_way(&self) -> bool {
        self.is_under_way
    }
}
