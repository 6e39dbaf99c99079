//! `at`, `export` and `restore -o`: the state at a moment.

use super::Oracle;
use crate::history_model::source::Source;
use crate::history_model::tool::{self, Answer, text};
use crate::history_model::truth::{Tree, Truth, Znode, difference};

const PROGRAM: &str = "ringkeeper-snapshot";
/// No answer about healthy data has these words.
const ALARMS: [&str; 6] = ["corrupt", "damaged", "incomplete", "may lack", "differs", "was replaced"];

impl Oracle {
    pub fn check_newest_state(&mut self, truth: &Truth, source: &Source) {
        self.check_tree(truth, source, "last", &[&truth.moments[source.last()].tree], !source.has_mishap);
    }

    /// For a source whose end is unknown, so that a time or `last` has no true answer.
    pub fn check_a_zxid(&mut self, truth: &Truth, source: &Source) {
        let moment = &truth.moments[self.pick_moment(truth, source)];
        self.check_tree(truth, source, &moment.zxid.to_string(), &[&moment.tree], false);
    }

    /// Asks for a promised moment by its zxid.
    pub fn check_zxid(&mut self, truth: &Truth, source: &Source, index: usize) {
        let moment = &truth.moments[index];
        self.check_tree(truth, source, &moment.zxid.to_string(), &[&moment.tree], true);
    }

    /// Asks a backup for a time at which its last state held, although no later transaction shows that.
    pub fn check_proven_time(&mut self, truth: &Truth, backup: &Source, ms: i64) {
        self.check_tree(truth, backup, &format!("@{ms}"), &[&truth.moments[backup.last()].tree], true);
    }

    /// Asks a backup for a time that it cannot know. Only `at` may give the last state, with a warning.
    pub fn check_time_after_end(&mut self, truth: &Truth, backup: &Source, ms: i64) {
        let tool = self.random.pick(&["at", "export", "restore"]);
        let (answer, _) = self.ask_for_tree(tool, backup, &format!("@{ms}"));
        let advice = format!("--at {}", truth.moments[backup.last()].zxid);
        if tool == "at" && !answer.err.contains("cannot show") {
            self.fault("at does not warn of a time after the backup's end", &answer);
        } else if tool != "at" && answer.code != Some(2) {
            self.fault(format!("{tool} accepts a time after the backup's end"), &answer);
        } else if tool != "at" && !backup.is_apaches && !backup.is_forked && !answer.err.trim_end().ends_with(&advice) {
            self.fault(format!("{tool} does not advise {advice}"), &answer);
        }
    }

    /// Asks for a moment by its zxid or its time.
    pub fn check_state(&mut self, truth: &Truth, source: &Source, index: usize) {
        let (moment, is_promised) = (&truth.moments[index], source.promised.contains(&index));
        let mut trees = vec![&moment.tree];
        if source.is_forked && !is_promised {
            // The zxid may name a moment of the other branch.
            let all = truth.moments.iter().chain(&truth.discarded);
            trees.extend(all.filter(|other| other.zxid == moment.zxid).map(|other| &other.tree));
        } else if let Some(ms) = moment.during_ms.filter(|_| index < source.last() && self.random.chance(40)) {
            // Only the log has times, and only the next transaction shows how long a state has lasted.
            return self.check_tree(truth, source, &format!("@{ms}"), &trees, source.promises(index - 1..=index + 1));
        }
        self.check_tree(truth, source, &moment.zxid.to_string(), &trees, is_promised);
    }

    /// A random tool must give one of `trees`, or refuse.
    fn check_tree(&mut self, truth: &Truth, source: &Source, at: &str, trees: &[&Tree], is_promised: bool) {
        let tool = self.random.pick(&["at", "at", "export", "restore"]);
        let (answer, found) = self.ask_for_tree(tool, source, at);
        match answer.code {
            Some(0) => {}
            _ if is_promised => self.check_refusal(tool, &answer, true),
            _ => self.check_refused_state(tool, &answer, truth, source),
        }
        let Some(found) = found else { return };
        let visible = |tree: &Tree| if tool == "export" { exported(tree) } else { tree.clone() };
        if !answer.is_success() {
            // What is left is an earlier state, unless the tool says that it may never have existed.
            let has_existed = truth.moments.iter().chain(&truth.discarded).any(|it| visible(&it.tree) == found);
            if !has_existed && !found.is_empty() && !answer.err.contains("differs from the digests") {
                self.fault(format!("{tool} exits with 1, and gives a tree that never existed"), &answer);
            }
            return;
        }
        let differences: Option<Vec<String>> = trees.iter().map(|tree| difference(&found, &visible(tree))).collect();
        match differences {
            Some(_) if source.hides_loss && answer.err.contains("cannot show") => {}
            Some(differences) => self.fault(format!("{tool} gives a wrong tree: {}", differences[0]), &answer),
            None if is_promised && !source.is_apaches && ALARMS.iter().any(|word| answer.err.contains(word)) => {
                self.fault(format!("{tool} raises a false alarm"), &answer);
            }
            None => {}
        }
    }

    /// There is a tree if the tool has exited with 0 or 1.
    fn ask_for_tree(&mut self, tool: &str, source: &Source, at: &str) -> (Answer, Option<Tree>) {
        let output = self.new_path(tool);
        let answer = match tool {
            "at" => source.ask(PROGRAM, &["at", at, "--json"]),
            "export" => source.ask(PROGRAM, &["export", "--at", at, "--path", "/", "-o", text(&output)]),
            _ => source.ask(PROGRAM, &["restore", "--at", at, "-o", text(&output)]),
        };
        if answer.code == Some(2) && output.exists() {
            self.fault(format!("a refused {tool} leaves its output"), &answer);
        }
        let tree = matches!(answer.code, Some(0 | 1)).then(|| match tool {
            "at" => answer.tree(),
            "export" => tool::exported_tree(&output),
            _ => tool::run(PROGRAM, &["dump", "--json", text(&output)]).tree(),
        });
        (answer, tree)
    }
}

/// An export has no ephemerals and no versions.
fn exported(tree: &Tree) -> Tree {
    let persistent = tree.iter().filter(|(_, znode)| znode.owner.is_none());
    persistent.map(|(path, znode)| (path.clone(), Znode { version: 0, ..znode.clone() })).collect()
}
