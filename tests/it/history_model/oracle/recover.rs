//! `ringkeeper recover`: what the servers have, and what they have lost.

use std::path::{Path, PathBuf};

use super::Oracle;
use crate::history_model::tool::{self, Answer, hex_after, text};
use crate::history_model::truth::Truth;

const ALARMS: [&str; 6] =
    ["Something is broken", "no complete tree", "does not accept", "in doubt", "Loses the writes", "May lose"];
/// These are true of the history before a restore.
const ALARMS_WITHOUT_RESTORE: [&str; 3] = ["nothing in common", "Loses all", "including committed"];

impl Oracle {
    /// `configs` are those of healthy servers that have all transactions.
    pub fn check_recover(&mut self, truth: &Truth, configs: &[PathBuf]) {
        let arguments: Vec<&str> = ["recover"].into_iter().chain(configs.iter().map(|path| text(path))).collect();
        let answer = tool::run("ringkeeper", &arguments);
        // Later choices would return to a kept history.
        let advice: String = answer.out.split("To continue with").take(2).collect();
        let mut alarms = ALARMS.iter().chain(ALARMS_WITHOUT_RESTORE.iter().filter(|_| truth.last_restore().is_none()));
        if !answer.is_success() {
            self.check_refusal("recover", &answer, true);
        } else if let Some(alarm) = alarms.find(|alarm| advice.contains(**alarm)) {
            self.fault(format!("recover raises a false alarm: {alarm}"), &answer);
        } else if !truth.tree().is_empty() && !reaches_the_end(&answer, truth) {
            self.fault("recover overlooks the last transactions", &answer);
        }
    }

    pub fn check_recover_after_mishap(&mut self, truth: &Truth, config: &Path, hides_loss: bool) {
        let answer = tool::run("ringkeeper", &["recover", text(config)]);
        let is_excused = hides_loss && answer.out.contains("cannot show");
        if answer.out.contains("Loses nothing") && !reaches_the_end(&answer, truth) {
            self.fault("recover says \"Loses nothing\", although writes are lost", &answer);
        } else if answer.is_success() && !reaches_the_end(&answer, truth) && !is_excused {
            self.fault("recover exits with 0, although writes are lost", &answer);
        } else if !answer.is_success() && answer.out.is_empty() {
            self.check_refusal("recover", &answer, false);
        }
    }
}

/// Whether the first history has the last transaction.
fn reaches_the_end(answer: &Answer, truth: &Truth) -> bool {
    hex_after(&answer.out, "ends at 0x").is_some_and(|last| last >= truth.zxid().0)
}
