//! What an assessment of health consists of. A *problem* needs a person now. A *remark* does not.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// A problem or a remark in words, with a remedy.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Finding {
    #[serde(rename = "urgent")]
    pub is_problem: bool,
    #[serde(default)]
    pub kind: Concern,
    pub what: String,
    pub remedy: String,
    /// Whether each member finds it out by itself, from the status of all.
    #[serde(default)]
    pub is_common: bool,
    /// Whether it only says that the state of a member is unknown.
    #[serde(default, rename = "unknown")]
    pub is_unknown: bool,
}

/// What a finding is about, the worst first. The names appear in `memb` and in metrics.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Concern {
    NewerData,
    DataGuard,
    Quorum,
    Hang,
    NotServing,
    DigestMismatch,
    CrashLoop,
    NotConnected,
    DiskSpace,
    Lag,
    Redundancy,
    Certificate,
    Settings,
    ClockSkew,
    LargeReply,
    Watches,
    OpenFiles,
    SlowDisk,
    /// Also any kind of a later release.
    #[default]
    #[serde(other)]
    Other,
}

impl Concern {
    pub fn name(self) -> String {
        serde_json::json!(self).as_str().unwrap_or_default().to_owned()
    }
}

impl Finding {
    pub(super) fn problem(kind: Concern, what: impl Into<String>, remedy: &str) -> Finding {
        let what = what.into();
        let remedy = remedy.to_owned();
        Finding { is_problem: true, kind, what, remedy, is_common: false, is_unknown: false }
    }

    pub(super) fn remark(kind: Concern, what: impl Into<String>, remedy: &str) -> Finding {
        Finding::problem(kind, what, remedy).problem_if(false)
    }

    pub(super) fn problem_if(self, is_problem: bool) -> Finding {
        Finding { is_problem, ..self }
    }

    pub(super) fn common(self) -> Finding {
        Finding { is_common: true, ..self }
    }

    /// The same finding, for a reader who is not at that server.
    pub(super) fn of_server(self, id: i64) -> Finding {
        let what = match self.what.strip_prefix("This server ") {
            Some(rest) => format!("Server {id} {rest}"),
            None if self.kind == Concern::DataGuard => self.what,
            None => format!("Server {id}: {}", self.what),
        };
        Finding { what, ..self }
    }
}

/// The problems and the remarks, each with the worst first.
pub(super) fn split(mut findings: Vec<Finding>) -> (Vec<Finding>, Vec<Finding>) {
    findings.sort_by_key(|finding| finding.kind);
    // Several members may report the same.
    let mut seen = BTreeSet::new();
    findings.retain(|finding| seen.insert(finding.what.clone()));
    findings.into_iter().partition(|finding| finding.is_problem)
}

/// A time in its largest unit.
pub(super) fn span(seconds: u64) -> String {
    match seconds {
        ..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", (seconds + 30) / 60),
        7200..172_800 => format!("{} h", (seconds + 1800) / 3600),
        _ => format!("{} days", (seconds + 43_200) / 86_400),
    }
}
