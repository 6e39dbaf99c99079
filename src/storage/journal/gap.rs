//! Reasons why the answer to a query may lack events. A filter hides none of them.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::event::PATH_BYTES_MAX;

/// One reason, for one server. Times are ms since 1970.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Gap {
    pub cause: GapCause,
    /// `None` for a standalone server, and if the server is unknown.
    pub server: Option<i64>,
    /// See the causes.
    pub count: u64,
    /// The time that is affected, as far as it is known.
    pub from: Option<i64>,
    pub until: Option<i64>,
    /// How far the server's clock is ahead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ahead_ms: Option<i64>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GapCause {
    /// `count` events exceeded a rate limit or a queue.
    Dropped,
    /// `count` incidents exceeded their rate limit, so that they are at most routine events.
    DroppedIncidents,
    /// A full file has replaced its predecessor.
    Rotated,
    /// `count` lines cannot be read.
    Corrupt,
    /// `count` events match only as far as their paths were recorded.
    CutPaths,
    ClockSkew,
    /// `count` members could not be asked.
    OnlyCopies,
    /// The server's report cannot be read, or has a cause of a later release.
    #[default]
    #[serde(other)]
    Unknown,
}

impl Gap {
    pub fn new(cause: GapCause, server: Option<i64>) -> Gap {
        Gap { cause, server, ..Gap::default() }
    }

    /// Adds up the gaps that one query has found, to one for each cause and server.
    pub(super) fn sum(mut gaps: Vec<Gap>) -> Vec<Gap> {
        gaps.sort_by_key(|gap| (gap.cause, gap.server, gap.until));
        // An event that was just written is found both in memory and in its file.
        gaps.dedup_by(|later, first| later == first && later.until.is_some());
        gaps.dedup_by(|later, first| {
            let is_same = (later.cause, later.server) == (first.cause, first.server);
            if is_same {
                first.count = first.count.saturating_add(later.count);
                first.until = later.until;
            }
            is_same
        });
        gaps
    }

    /// Joins the gaps in the answers of several members. These have copies of each other's events, so the largest
    /// count stays.
    pub fn merge(mut gaps: Vec<Gap>) -> Vec<Gap> {
        gaps.sort_by_key(|gap| (gap.cause, gap.server, Reverse((gap.count, gap.until))));
        gaps.dedup_by_key(|gap| (gap.cause, gap.server));
        gaps
    }

    /// The fields, and the `message`.
    pub fn json(&self) -> Value {
        let mut json = serde_json::to_value(self).expect("it has only texts as keys");
        json["message"] = self.message().into();
        json
    }

    /// Describes what is missing, without the times.
    pub fn message(&self) -> String {
        let server = self.server.map_or_else(|| "the server".to_owned(), |id| format!("server {id}"));
        let counted = |noun: &str| format!("{} {noun}{}", self.count, if self.count == 1 { "" } else { "s" });
        match self.cause {
            GapCause::Dropped => format!(
                "{server} dropped {} beyond the journal's limits, so matching ones may be missing. \
                 `ringkeeper-log dump` shows all writes.",
                counted("event")
            ),
            GapCause::DroppedIncidents => format!(
                "{server} dropped {} beyond the journal's limits. Some may be among the routine events.",
                counted("incident")
            ),
            GapCause::Rotated => {
                format!("the journal of {server} keeps only its newest events, so older ones may be missing.")
            }
            GapCause::Corrupt => format!("the journal of {server} has {}.", counted("corrupt line")),
            GapCause::CutPaths => format!(
                "paths are cut at {PATH_BYTES_MAX} bytes, so {} of {server} may be about other znodes.",
                counted("event")
            ),
            GapCause::ClockSkew => {
                let ahead_ms = self.ahead_ms.unwrap_or(0);
                let seconds = ahead_ms.abs_diff(0).div_ceil(1000);
                let way = if ahead_ms > 0 { "ahead of" } else { "behind" };
                format!(
                    "the clock of {server} is {seconds} s {way} this machine's. Its events have skewed times, so they \
                     may be out of order or missing."
                )
            }
            GapCause::OnlyCopies => {
                format!("the events of {} on other machines are copies, and some may be missing.", counted("member"))
            }
            GapCause::Unknown => format!("events of {server} may be missing."),
        }
    }
}
