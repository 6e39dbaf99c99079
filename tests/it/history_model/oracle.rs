//! Asks the tools about a [`Source`], and compares their answers with the [`Truth`].

mod backup;
mod dump;
mod recover;
mod refusal;
mod replay;
mod state;

use std::path::PathBuf;

use ringkeeper_testkit::*;

use super::source::Source;
use super::tool::Answer;
use super::truth::Truth;
use crate::admin_snapshots::ADMIN;

pub struct Oracle {
    /// Separate from that of the events, because the questions depend on timing.
    random: Random,
    scratch: Dir,
    outputs: usize,
    /// The server that gets the replays.
    pub target: Server,
    /// A life continues after a fault, so that one fault hides no other.
    pub faults: Vec<String>,
}

impl Oracle {
    pub fn new(random: Random) -> Oracle {
        let mut target = Server::new(&format!("{ADMIN}admin.rateLimiterIntervalInMS=0\nforceSync=no\n"));
        target.use_default_placement();
        target.start();
        Oracle { random, scratch: Dir::new(), outputs: 0, target, faults: Vec::new() }
    }

    /// Asks random questions about a source.
    pub fn examine(&mut self, truth: &Truth, source: &Source) {
        self.check_newest_state(truth, source);
        for _ in 0..2 {
            let moment = self.pick_moment(truth, source);
            self.check_state(truth, source, moment);
        }
        if !source.is_forked {
            self.check_dump(truth, source);
        }
        if self.random.chance(25) {
            self.check_replay(truth, source);
        }
    }

    /// Asks some of the questions that only a backup gets. It cannot know the time `later_ms`.
    pub fn examine_backup(&mut self, truth: &Truth, backup: &Source, later_ms: i64) {
        self.check_time_after_end(truth, backup, later_ms);
        self.check_verify(truth, backup, true);
        match self.random.below(4) {
            _ if backup.is_forked => {}
            0 | 1 => self.check_harm(backup),
            2 => self.check_pruning(backup),
            _ => {}
        }
    }

    /// A path that does not exist yet.
    pub fn new_path(&mut self, name: &str) -> PathBuf {
        self.outputs += 1;
        self.scratch.path().join(format!("{name}-{}", self.outputs))
    }

    pub fn fault(&mut self, what: impl Into<String>, answer: &Answer) {
        let what = what.into();
        trace!("    FAULT: {what}\n{answer}");
        self.faults.push(format!("{what}\n{answer}"));
    }

    /// Prefers the edges of gaps and epochs, and otherwise the varied writes to the many uniform ones.
    fn pick_moment(&mut self, truth: &Truth, source: &Source) -> usize {
        let kind = |at: usize| (source.promised.contains(&at), truth.moments.get(at).map(|it| it.zxid.epoch()));
        let weight = |at: usize| match () {
            () if at == source.span.start || kind(at - 1) != kind(at) || kind(at) != kind(at + 1) => 100,
            () if truth.moments[at].during_ms.is_some() => 30,
            () => 1,
        };
        self.random.weighted(&source.span.clone().map(|at| (weight(at), at)).collect::<Vec<_>>())
    }
}
