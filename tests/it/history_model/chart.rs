//! The backup Job of the Helm chart, which uses a directory for each day.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use ringkeeper_testkit::*;

use super::oracle::Oracle;
use super::source::Source;
use super::tool;
use super::truth::Truth;

pub struct Chart {
    volume: PathBuf,
    day: u32,
    /// The number of moments when a Job last copied something.
    end: usize,
}

impl Chart {
    pub fn new(oracle: &mut Oracle) -> Chart {
        let volume = oracle.new_path("chart");
        fs::create_dir(&volume).expect("it can be made");
        Chart { volume, day: 1, end: 0 }
    }

    /// A Job that succeeds promises each moment since the previous one, in any directory.
    pub fn run_job(&mut self, oracle: &mut Oracle, truth: &Truth, server: &Source, is_next_day: bool) {
        self.day += u32::from(is_next_day);
        let mut command = isolated_command("bash");
        command.args(["-c", r#"date() { echo "$TODAY"; }; . "$0""#]);
        command.arg(repository().join("packaging/chart/files/backup.sh"));
        command.env("TODAY", name_of(self.day)).env("KEEP_DAYS", "2").env("PATH", search_path());
        command.env("BACKUP_DIR", &self.volume).env("DATA_DIR", &server.dir);
        let answer = tool::answer_of(command, format!("backup.sh on {}", name_of(self.day)));
        trace!("{answer}");
        if !answer.is_success() {
            oracle.check_refusal("the Job", &answer, server.promises(self.end.saturating_sub(1)..server.span.end));
        } else if self.end > 0 {
            // A night's gap would begin with the first of them.
            let first = self.end.max(truth.last_restore().unwrap_or(0));
            if first < server.span.end && !self.check_moment(oracle, truth, server, first) {
                oracle.fault(format!("the Job succeeds, but no day has {}", truth.moments[first].zxid), &answer);
            }
        }
        if answer.code != Some(2) {
            self.end = server.span.end;
        }
    }

    /// Returns whether a day has the moment.
    fn check_moment(&self, oracle: &mut Oracle, truth: &Truth, server: &Source, moment: usize) -> bool {
        let zxid = truth.moments[moment].zxid.to_string();
        let source = |day| Source {
            dir: self.volume.join(name_of(day)),
            span: server.span.clone(),
            promised: BTreeSet::from([moment]),
            ..Source::default()
        };
        let has_moment = |day: &Source| day.ask("ringkeeper-snapshot", &["at", &zxid]).is_success();
        let Some(day) = [self.day, self.day - 1].map(source).into_iter().find(has_moment) else { return false };
        oracle.check_zxid(truth, &day, moment);
        true
    }
}

fn name_of(day: u32) -> String {
    format!("2027-{:02}-{:02}", 1 + day / 28, 1 + day % 28)
}
