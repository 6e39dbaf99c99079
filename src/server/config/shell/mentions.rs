//! Searches a sourced file that cannot be evaluated, such as `/etc/profile`, for the variables of the server.

use std::fs;
use std::path::{Path, PathBuf};

use ringkeeper_common::properties;

use super::Evaluator;
use super::syntax::is_name_char;
use crate::config::variable_names::is_ours;

/// More files count as a mention.
const FILES_MAX: usize = 256;

impl Evaluator {
    /// Whether this file, or one that it visibly sources, names a variable of the server other than `TZ`.
    pub(super) fn mentions_ours(&self, file: &Path) -> bool {
        let mut files = vec![file.to_owned()];
        for at in 0..FILES_MAX {
            let Some(file) = files.get(at) else { break };
            let text = properties::text(&fs::read(file).unwrap_or_default()).replace(['"', '\''], "");
            for line in text.split(['\n', '\r']).filter(|line| !line.trim_start().starts_with('#')) {
                if line.split(|c| !is_name_char(c)).any(|name| name != "TZ" && is_ours(name)) {
                    return true;
                }
                let words = line.split([' ', '\t', ';']).skip_while(|word| !matches!(*word, "." | "source" | "for"));
                for file in words.filter_map(|word| self.files_named_by(word)).flatten() {
                    if files.len() <= FILES_MAX && file.is_file() && !files.contains(&file) {
                        files.push(file);
                    }
                }
            }
        }
        files.len() > FILES_MAX
    }

    /// The path may begin with a variable. A pattern stands for its whole directory.
    fn files_named_by(&self, word: &str) -> Option<Vec<PathBuf>> {
        let word = word.replace("~/", "$HOME/").replace(['{', '}'], "");
        let (first, rest) = word.split_at(word.find('/').unwrap_or(word.len()));
        let first = first.strip_prefix('$').map_or(Some(first.into()), |name| self.value(name))?;
        let path = self.working_dir.join(first.text + rest);
        if !rest.contains('*') {
            return Some(vec![path]);
        }
        Some(fs::read_dir(path.parent()?).ok()?.flatten().map(|entry| entry.path()).collect())
    }
}
