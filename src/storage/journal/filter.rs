//! Selects events, and merges those of several servers into one timeline.

use std::collections::BTreeMap;

use ringkeeper_core::tree::path::is_within;

use super::Found;
use super::event::{DROPPED_INTERVAL_MS, Event, Kind, ZnodeEntry};
use super::gap::{Gap, GapCause};

/// How much earlier than their report events may have been dropped. The recorder runs once a second.
const DROPPED_AGE_MS_MAX: i64 = DROPPED_INTERVAL_MS + 2000;

/// An event matches if it meets all conditions.
#[derive(Clone, Debug)]
pub struct Filter {
    /// In ms since 1970, both inclusive.
    pub since: Option<i64>,
    pub until: Option<i64>,
    /// As it is printed.
    pub session: Option<String>,
    /// Events of this znode and of those below it, and those that may have deleted it without naming it.
    pub path: Option<String>,
    /// Events about this member, and its own events except those of clients.
    pub member: Option<i64>,
    /// No routine events.
    pub incidents: bool,
    /// Only the newest so many.
    pub limit: usize,
}

impl Default for Filter {
    fn default() -> Filter {
        Filter {
            since: None,
            until: None,
            session: None,
            path: None,
            member: None,
            incidents: false,
            limit: usize::MAX,
        }
    }
}

impl Filter {
    pub fn matches(&self, event: &Event) -> bool {
        let is_of_session = |wanted: &String| {
            let mut sessions = event.session.iter().chain(event.znodes.iter().flat_map(|znode| &znode.owner));
            sessions.any(|session| session == wanted)
        };
        let is_of_member = |id| event.member == Some(id) || event.server == Some(id) && event.session.is_none();
        let has_unnamed = event.kind.ends_session() && event.count > event.znodes.len() as u64;
        self.has_time(event.time)
            && !(self.incidents && event.routine)
            && self.session.as_ref().is_none_or(is_of_session)
            && self.member.is_none_or(is_of_member)
            && (self.path.is_none() || has_unnamed || event.znodes.iter().any(|znode| self.has_znode(event, znode)))
    }

    /// Sorts the events by time, joins duplicates, and keeps the newest. Returns them, and whether there were more.
    /// Matching znodes come first in each event, so that its message names them.
    pub fn finish(&self, events: Vec<Event>) -> (Vec<Event>, bool) {
        let mut events = merge(events);
        let surplus = events.len().saturating_sub(self.limit);
        events.drain(..surplus);
        for event in &mut events {
            let mut znodes = std::mem::take(&mut event.znodes);
            znodes.sort_by_key(|znode| !self.has_znode(event, znode));
            event.znodes = znodes;
        }
        (events, surplus > 0)
    }

    /// Like [`Filter::finish`], for all that was found in the journal of `server`. Also sums up its gaps.
    pub fn finish_query(&self, found: Found, server: Option<i64>) -> Found {
        let (events, is_cut) = self.finish(found.events);
        let mut gaps = found.gaps;
        let is_cut = is_cut || found.is_cut;
        // Then the limit ends the answer, and not the journal.
        gaps.retain(|gap| !(is_cut && gap.cause == GapCause::Rotated));
        for gap in gaps.iter_mut().filter(|gap| matches!(gap.cause, GapCause::Rotated | GapCause::Corrupt)) {
            gap.server = server;
        }
        let is_uncertain = |event: &&Event| event.znodes.iter().any(|znode| self.may_have_cut_znode(znode));
        let uncertain = events.iter().filter(is_uncertain);
        gaps.extend(uncertain.map(|event| Gap { count: 1, ..Gap::new(GapCause::CutPaths, event.server) }));
        Found { events, is_cut, gaps: Gap::sum(gaps), ..found }
    }

    /// The gap that this event reports, if matching events may be in it.
    pub fn gap(&self, event: &Event) -> Option<Gap> {
        let from = event.time.saturating_sub(DROPPED_AGE_MS_MAX);
        let overlaps =
            self.since.is_none_or(|since| since <= event.time) && self.until.is_none_or(|until| from <= until);
        let cause = if self.incidents { GapCause::DroppedIncidents } else { GapCause::Dropped };
        let gap =
            Gap { count: event.count, from: Some(from), until: Some(event.time), ..Gap::new(cause, event.server) };
        (event.kind == Kind::Dropped && event.routine != self.incidents && overlaps).then_some(gap)
    }

    fn may_have_cut_znode(&self, znode: &ZnodeEntry) -> bool {
        self.path.as_ref().zip(znode.cut_path()).is_some_and(|(wanted, kept)| wanted.starts_with(kept))
    }

    fn has_znode(&self, event: &Event, znode: &ZnodeEntry) -> bool {
        let is_subtree = matches!(event.kind, Kind::Deleted | Kind::DeletedBelow) && event.count > 1;
        let has = |wanted: &String| is_within(&znode.path, wanted) || is_subtree && is_within(wanted, &znode.path);
        self.path.as_ref().is_none_or(has) || self.may_have_cut_znode(znode)
    }

    pub(super) fn has_time(&self, time: i64) -> bool {
        self.since.is_none_or(|since| since <= time) && self.until.is_none_or(|until| time <= until)
    }

    /// A text that each matching line contains.
    pub(super) fn needle(&self) -> String {
        self.session.clone().or(self.path.as_ref().map(|_| "\"znodes\"".to_owned())).unwrap_or_default()
    }
}

/// Sorts events by time, and joins duplicates: members keep copies of each other's events, and several of them record
/// the end of a session. Of these, the event that knows most about the client stays.
pub fn merge(mut events: Vec<Event>) -> Vec<Event> {
    let key = |event: &Event| (event.time, event.server, event.seq);
    events.sort_by_key(key);
    events.dedup_by_key(|event| key(event));
    let mut ends: BTreeMap<(Option<String>, Option<i64>), usize> = BTreeMap::new();
    let mut merged: Vec<Event> = Vec::with_capacity(events.len());
    for event in events {
        let first = match event.kind.ends_session() {
            true => *ends.entry((event.session.clone(), event.zxid)).or_insert(merged.len()),
            false => merged.len(),
        };
        let knows = |event: &Event| (event.last_packet, event.address.is_some());
        match merged.get_mut(first) {
            Some(first) if knows(&event) > knows(first) => *first = event,
            Some(_) => {}
            None => merged.push(event),
        }
    }
    merged.sort_by_key(key);
    merged
}
