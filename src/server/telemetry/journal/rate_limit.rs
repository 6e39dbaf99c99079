//! Limits the rate of events with token buckets. Each kind has its own, so a flood of one kind hides no other.
//! Incidents beyond their limit become routine events. Routine events beyond theirs are only counted.

use std::collections::BTreeMap;

use ringkeeper_storage::journal::{DROPPED_INTERVAL_MS, Event, Kind};

/// The burst, and the ms for each further event: of incidents, and of routine events.
const LIMITS: [(i64, i64); 2] = [(200, 5000), (2000, 100)];

#[derive(Default)]
pub struct RateLimit {
    /// By kind and whether it is routine: when the bucket is full again.
    full_at: BTreeMap<(Kind, bool), i64>,
    /// By kind or queue: the incidents that were not recorded as such, and the events that were not recorded at all.
    dropped: [BTreeMap<Source, u64>; 2],
    reported_at: i64,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Kind(Kind),
    /// The name of a queue that was full.
    Queue(&'static str),
}

impl RateLimit {
    /// Returns whether the event is recorded as routine, or `None` if it is dropped.
    pub fn admit(&mut self, now: i64, kind: Kind, is_incident: bool) -> Option<bool> {
        for is_routine in [false, true].into_iter().filter(|is_routine| *is_routine || is_incident) {
            if self.take_token(now, kind, is_routine) {
                return Some(is_routine);
            }
            *self.dropped[usize::from(is_routine)].entry(Source::Kind(kind)).or_default() += 1;
        }
        None
    }

    /// Any of these events may have been an incident.
    pub fn count_dropped(&mut self, queue: &'static str, count: u64) {
        if count == 0 {
            return;
        }
        for dropped in &mut self.dropped {
            *dropped.entry(Source::Queue(queue)).or_default() += count;
        }
    }

    /// The reports of dropped events, if they are due, or if the server stops.
    pub fn take_reports(&mut self, now: i64, is_stopping: bool) -> Vec<Event> {
        if !is_stopping && (self.reported_at..self.reported_at + DROPPED_INTERVAL_MS).contains(&now) {
            return Vec::new();
        }
        let reports = self.reports(now);
        if !reports.is_empty() {
            self.reported_at = now;
            self.dropped = Default::default();
        }
        reports
    }

    /// The reports of the events that were dropped since the last ones.
    pub fn reports(&self, now: i64) -> Vec<Event> {
        let part = |(source, count): (&Source, &u64)| match source {
            Source::Kind(kind) => format!("{count} {}", kind.name()),
            Source::Queue(name) => format!("{count} {name} events"),
        };
        let report = |(dropped, routine): (&BTreeMap<Source, u64>, bool)| {
            let count = dropped.values().sum();
            let text = dropped.iter().map(part).collect::<Vec<_>>().join(", ");
            (count > 0).then(|| Event { routine, count, text, ..Event::new(now, Kind::Dropped) })
        };
        self.dropped.iter().zip([false, true]).filter_map(report).collect()
    }

    fn take_token(&mut self, now: i64, kind: Kind, is_routine: bool) -> bool {
        let (burst, each_ms) = LIMITS[usize::from(is_routine)];
        let full_at = self.full_at.entry((kind, is_routine)).or_default();
        // The upper bound matters after the clock was set back.
        *full_at = (*full_at).clamp(now, now + burst * each_ms);
        let has_token = *full_at + each_ms <= now + burst * each_ms;
        if has_token {
            *full_at += each_ms;
        }
        has_token
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_counted_and_hides_no_other_kind() {
        let mut rates = RateLimit::default();
        let now = 1_000_000;
        let admitted: Vec<_> = (0..3000).map(|_| rates.admit(now, Kind::Warning, true)).collect();
        let count = |wanted| admitted.iter().filter(|it| **it == wanted).count();
        assert_eq!([Some(false), Some(true), None].map(count), [200, 2000, 800]);
        assert_eq!(rates.admit(now, Kind::Election, true), Some(false));
        let reports = rates.take_reports(now, false);
        let reports: Vec<_> = reports.iter().map(|event| (event.routine, event.count, &*event.text)).collect();
        assert_eq!(reports, [(false, 2800, "2800 warning"), (true, 800, "800 warning")]);
        assert_eq!(
            [100, 101, 5000].map(|ms| rates.admit(now + ms, Kind::Warning, true)),
            [Some(true), None, Some(false)]
        );
        assert_eq!([false, true].map(|is_stopping| rates.take_reports(now + 5000, is_stopping).len()), [0, 2]);
    }
}
