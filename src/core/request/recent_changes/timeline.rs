//! Tells which changes are so old that a client with a session has received them, unless only failed handshakes have
//! kept its session alive.
//!
//! A client closes a connection on which it hears nothing for two thirds of its session timeout, and the leader expires
//! the session one timeout after its last request. But a new leader renews all sessions. So a client has received a
//! change only if one *term*, a time with the same leader, has lasted for [`AWAY_MAX_TIMEOUTS`] after that change.

use std::collections::VecDeque;

use crate::planted::{self, Bug};
use crate::types::{Instant, WallMs, Zxid};

/// A session does not survive so many timeouts of one term without a connection.
pub const AWAY_MAX_TIMEOUTS: u64 = 2;
/// Marks are about so far apart.
const MARK_MS: u64 = 100;
/// With more marks, the oldest is dropped. A client with a timeout of minutes may then get more events twice.
const MARKS_MAX: usize = 4096;
/// Most time that counts between two logged transactions. The rest may be a restart of a standalone server, or a step
/// of the wall clock.
const LOGGED_STEP_MS_MAX: u64 = 1000;

/// See the module.
#[derive(Default, Debug)]
pub(super) struct Timeline {
    /// Oldest first.
    marks: VecDeque<Mark>,
    /// Whether the server serves clients in the last term now.
    is_live: bool,
    /// The time of the last mark by the leader's clock, if it is from the log.
    logged_at: Option<WallMs>,
}

/// At this time, the term had not ended, and had all transactions up to this one.
#[derive(Clone, Copy, Debug)]
struct Mark {
    zxid: Zxid,
    /// Comparable only within a term.
    at_ms: u64,
    begins_term: bool,
}

impl Timeline {
    /// The server begins to serve the state after `zxid`.
    pub(super) fn begin_term(&mut self, now: Instant, zxid: Zxid) {
        self.push(Mark { zxid, at_ms: now.0, begins_term: true });
        self.is_live = true;
        self.logged_at = None;
    }

    /// The server has no leader any more. The term lasted at least until `until`.
    pub(super) fn end_term(&mut self, until: Instant) {
        if std::mem::take(&mut self.is_live)
            && let Some(last) = self.marks.back().filter(|last| last.at_ms < until.0)
        {
            self.push(Mark { zxid: last.zxid, at_ms: until.0, begins_term: false });
        }
    }

    /// Clients see the transactions up to `zxid` now.
    pub(super) fn published(&mut self, now: Instant, zxid: Zxid) {
        if self.is_live {
            self.push(Mark { zxid, at_ms: now.0, begins_term: false });
        }
    }

    /// Adds a transaction that its leader accepted at `time`.
    pub(super) fn logged(&mut self, zxid: Zxid, time: WallMs) {
        let last = self.marks.back().filter(|last| last.zxid.epoch() == zxid.epoch());
        let at_ms = last.zip(self.logged_at.replace(time)).map(|(last, before)| {
            last.at_ms + time.0.saturating_sub(before.0).clamp(0, LOGGED_STEP_MS_MAX as i64) as u64
        });
        self.push(Mark { zxid, at_ms: at_ms.unwrap_or(0), begins_term: at_ms.is_none() });
    }

    /// Adds later terms.
    pub(super) fn append(&mut self, later: Timeline) {
        for mark in later.marks {
            self.push(mark);
        }
        self.is_live = false;
        self.logged_at = None;
    }

    /// Removes the marks of transactions after `last`.
    pub(super) fn truncate(&mut self, last: Zxid) {
        self.marks.truncate(self.marks.partition_point(|mark| mark.zxid <= last));
        self.logged_at = None;
    }

    /// The last transaction that a client with this session timeout has received, if it returns now.
    pub(super) fn received(&self, now: Instant, timeout_ms: u64) -> Option<Zxid> {
        let mut term_end_ms = self.is_live.then_some(now.0);
        for mark in self.marks.iter().rev() {
            if mark.at_ms + AWAY_MAX_TIMEOUTS * timeout_ms < *term_end_ms.get_or_insert(mark.at_ms) {
                return Some(mark.zxid);
            }
            let mut begins_term = mark.begins_term;
            if planted::is(Bug::LeaderlessTimeCounted) {
                begins_term = false;
            }
            if begins_term {
                term_end_ms = None;
            }
        }
        None
    }

    fn push(&mut self, mark: Mark) {
        let is_replaced = |last: &Mark| !last.begins_term && last.at_ms / MARK_MS == mark.at_ms / MARK_MS;
        if !mark.begins_term && self.marks.back().is_some_and(is_replaced) {
            self.marks.pop_back();
        } else if self.marks.len() == MARKS_MAX {
            self.marks.pop_front();
        }
        self.marks.push_back(mark);
    }
}
