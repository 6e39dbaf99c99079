//! What an assessment of health consists of. A *problem* needs a person now. A *remark* does not.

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
    /// Whether it only says that something is unknown, such as the state of a member.
    #[serde(default, rename = "unknown")]
    pub is_unknown: bool,
}

/// What a finding is about, the worst first. The names appear in `memb` and in metrics.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Concern {
    /// Only the shell can find this, so it has no metric.
    #[value(skip)]
    ServesAlone,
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

    pub fn from_name(name: &str) -> Concern {
        serde_json::from_value(name.into()).unwrap_or_default()
    }
}

/// How the text of [`Finding::full_disk`] ends. Its kind is also that of a disk with little space.
const IS_FULL: &str = " is full.";

impl Finding {
    pub fn problem(kind: Concern, what: impl Into<String>, remedy: &str) -> Finding {
        Finding {
            is_problem: true,
            kind,
            what: what.into(),
            remedy: remedy.to_owned(),
            is_common: false,
            is_unknown: false,
        }
    }

    pub fn remark(kind: Concern, what: impl Into<String>, remedy: &str) -> Finding {
        Finding::problem(kind, what, remedy).problem_if(false)
    }

    /// The remark that something could not be found out.
    pub fn unknown(what: impl Into<String>, remedy: &str) -> Finding {
        Finding { is_unknown: true, ..Finding::remark(Concern::Other, what, remedy) }
    }

    /// The problem that the disk of a directory has no room for another segment.
    pub fn full_disk(dir: &str, remedy: &str) -> Finding {
        Finding::problem(Concern::DiskSpace, format!("{dir}{IS_FULL}"), remedy)
    }

    /// The key that sorts findings by kind, the worst first. A full disk precedes the outages that it causes, so only
    /// a danger to data comes before it.
    pub fn rank(&self) -> impl Ord + use<> {
        let is_full_disk = self.kind == Concern::DiskSpace && self.what.ends_with(IS_FULL);
        if is_full_disk { (Concern::DataGuard, 1) } else { (self.kind, 0) }
    }

    pub fn problem_if(self, is_problem: bool) -> Finding {
        Finding { is_problem, ..self }
    }

    pub fn common(self) -> Finding {
        Finding { is_common: true, ..self }
    }

    /// The same finding, for a reader who is not at that server.
    pub fn of_server(self, id: i64) -> Finding {
        let what = match self.what.strip_prefix("This server ") {
            Some(rest) => format!("Server {id} {rest}"),
            None if self.kind == Concern::DataGuard => self.what,
            None => format!("Server {id}: {}", self.what),
        };
        Finding { what, ..self }
    }
}
