//! A backup directory, and what each run of `backup` promises for it.

use std::path::Path;

use super::oracle::Oracle;
use super::source::Source;
use super::tool::{Answer, contents, text};
use super::truth::{Cause, Truth};

pub struct Backup {
    pub source: Source,
    /// Whether the servers' history may no longer continue this one. The next run may then refuse.
    has_diverged: bool,
}

impl Backup {
    pub fn new(oracle: &mut Oracle) -> Backup {
        Backup { source: Source { dir: oracle.new_path("backup"), ..Source::default() }, has_diverged: false }
    }

    /// Notes that the servers give up transactions that the backup may have.
    pub fn diverge(&mut self) {
        self.has_diverged = true;
        self.source.is_forked = true;
    }

    /// Backs up a server, and examines the result.
    pub fn update(&mut self, oracle: &mut Oracle, truth: &Truth, server: &Source) {
        self.examine(oracle, truth, server, Run::of(server, &self.source.dir));
    }

    /// After a refusal, the next run gets a new directory.
    pub fn examine(&mut self, oracle: &mut Oracle, truth: &Truth, server: &Source, run: Run) {
        let (is_first, news) = (self.source.span.is_empty(), self.source.span.end..server.span.end);
        // After a restore of the empty tree, the servers have no znode in common with an earlier backup.
        let was_emptied = truth.moments.iter().any(|it| it.cause == Cause::Restore && it.tree.is_empty());
        let may_refuse = server.has_mishap || self.has_diverged || was_emptied && !is_first;
        let has_gap = !is_first && !server.promises(news.start - 1..news.end);
        let answer = run.check(oracle);
        self.source.is_forked |= server.is_forked;
        if !answer.is_success() {
            oracle.check_refusal("backup", &answer, !(may_refuse || has_gap && answer.code == Some(1)));
            if server.has_mishap || answer.code != Some(1) {
                // Earlier promises still hold.
                if let Some(moment) = self.source.promised.last() {
                    oracle.check_state(truth, &self.source, *moment);
                }
                if answer.code == Some(1) {
                    // What it has copied is incomplete, but not wrong.
                    let copy = Source { span: server.span.clone(), ..self.source.after_mishap() };
                    oracle.check_a_zxid(truth, &copy);
                }
                *self = Backup::new(oracle);
                return;
            }
        }
        // Exit code 0 promises every moment since the previous run, except those that a restore has removed.
        let is_complete = answer.is_success() && !is_first;
        let begin = if is_complete { truth.last_restore().unwrap_or(0) } else { server.window().start };
        let added = begin.max(news.start)..news.end;
        self.source.promised.extend(added.clone());
        self.source.span = if is_first { server.span.clone() } else { self.source.span.start..news.end };
        self.has_diverged = false;

        let faults = oracle.faults.len();
        // A wrong continuation shows only until the next snapshot.
        for moment in added.step_by(2).take(2) {
            oracle.check_state(truth, &self.source, moment);
        }
        oracle.examine(truth, &self.source);
        if oracle.faults.len() > faults {
            oracle.fault("backup has accepted a copy with these faults", &answer);
            // The life continues with what is left.
            self.source.promised.retain(|moment| *moment == server.last());
        }
    }
}

/// One run of the command.
pub struct Run {
    pub answer: Answer,
    has_changed: bool,
}

impl Run {
    pub fn of(server: &Source, dir: &Path) -> Run {
        let before = contents(dir);
        let answer = server.ask("ringkeeper-snapshot", &["backup", "-o", text(dir)]);
        Run { has_changed: contents(dir) != before, answer }
    }

    /// Checks that a refusal has changed nothing.
    pub fn check(self, oracle: &mut Oracle) -> Answer {
        trace!("{}", self.answer);
        if self.answer.code == Some(2) && self.has_changed {
            oracle.fault("a refused backup changes its directory", &self.answer);
        }
        self.answer
    }
}
