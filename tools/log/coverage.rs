//! Which transactions a tool has read from a log, and which of the wanted ones are missing.
//!
//! Files may be read in any order, and may overlap.

use std::fmt;

use ringkeeper_core::types::Zxid;
use ringkeeper_storage::readers::{Entry, LogFile};
use ringkeeper_storage::timeline::shows_gap;
use ringkeeper_tools::offline::times::Point;

/// Transactions are missing between these two.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Gap {
    pub before: Point,
    pub after: Point,
}

#[derive(Default)]
pub struct Coverage {
    /// One for each file, and one more for each gap or epoch within a file.
    spans: Vec<Span>,
    /// Set at the beginning of a file: the transaction that a segment names as the one before it, or else zero.
    link: Option<Zxid>,
    /// The first transaction of an epoch follows any other. Only a link or a snapshot shows a gap before it.
    snapshots: Vec<Zxid>,
    /// Those that may follow a gap unnoticed: after a restore, or in Apache's log, which has no links.
    pub unproven: Vec<Point>,
}

/// Transactions without a gap.
#[derive(Clone, Copy)]
struct Span {
    link: Zxid,
    first: Point,
    last: Point,
}

impl Coverage {
    /// `snapshots` are those of the same server, as far as they are known.
    pub fn new(snapshots: impl IntoIterator<Item = Zxid>) -> Coverage {
        Coverage { snapshots: snapshots.into_iter().collect(), ..Coverage::default() }
    }

    /// The next transactions are from this file.
    pub fn begin_file(&mut self, file: &LogFile) {
        self.link = Some(if file.sequence.is_some() { file.after } else { Zxid::ZERO });
    }

    pub fn add(&mut self, entry: &Entry) {
        let point = Point { zxid: entry.zxid, time_ms: entry.time_ms() };
        if let Some(last) = self.spans.last().map(|span| span.last.zxid).filter(|it| it.epoch() < entry.zxid.epoch()) {
            // A leader's snapshot, or a lost file, may have had more transactions.
            let is_received = |zxid: &Zxid| last < *zxid && *zxid < entry.zxid;
            let may_hide = self.link.is_some() || self.snapshots.is_empty() || self.snapshots.iter().any(is_received);
            let is_restored = self.link.is_some_and(|link| link.counter() == u32::MAX);
            self.unproven.extend((may_hide && entry.durable.is_none() || is_restored).then_some(point));
        }
        match (self.link.take(), self.spans.last_mut()) {
            (None, Some(span)) if point.zxid == span.last.zxid.next() => span.last = point,
            (link, _) => self.spans.push(Span { link: link.unwrap_or_default(), first: point, last: point }),
        }
    }

    pub fn first(&self) -> Option<Point> {
        self.spans.iter().map(|span| span.first).min_by_key(|point| point.zxid)
    }

    pub fn last(&self) -> Option<Point> {
        self.spans.iter().map(|span| span.last).max_by_key(|point| point.zxid)
    }

    /// Whether the first transaction is also the first one of the server's history.
    pub fn has_origin(&self) -> bool {
        let origin = Point { zxid: Zxid::ZERO, time_ms: 0 };
        let first = self.spans.iter().min_by_key(|span| span.first.zxid);
        first
            .is_some_and(|span| span.link == Zxid::ZERO && span.first.zxid.epoch() <= 1 && self.continues(origin, span))
    }

    /// The oldest first.
    pub fn gaps(&self) -> Vec<Gap> {
        let mut spans = self.spans.clone();
        spans.sort_by_key(|span| span.first.zxid);
        let (mut gaps, Some(mut last)) = (Vec::new(), self.first()) else { return Vec::new() };
        for span in spans {
            if span.first.zxid > last.zxid && !self.continues(last, &span) {
                gaps.push(Gap { before: last, after: span.first });
            }
            last = std::cmp::max_by_key(last, span.last, |point| point.zxid);
        }
        gaps
    }

    fn continues(&self, last: Point, span: &Span) -> bool {
        // A restored state is no transaction.
        let is_between = |zxid: &Zxid| shows_gap(*zxid, last.zxid, span.first.zxid) && zxid.counter() != u32::MAX;
        span.first.zxid.follows(last.zxid) && !self.snapshots.iter().chain([&span.link]).any(is_between)
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the transactions between {} and {} are missing", self.before, self.after)
    }
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;

    use ringkeeper_storage::readers::FileKind;

    use super::*;

    const SECOND: i64 = 2 << 32;

    /// Each file has the link of a segment, if it is one, and its transactions.
    fn gaps(snapshots: &[i64], files: &[(Option<i64>, RangeInclusive<i64>)]) -> Vec<(i64, i64)> {
        let mut coverage = Coverage::new(snapshots.iter().copied().map(Zxid));
        for (link, zxids) in files.iter().cloned() {
            let (after, sequence) = (Zxid(link.unwrap_or(zxids.start() - 1)), link.map(|_| 1));
            coverage.begin_file(&LogFile { path: "".into(), kind: FileKind::Empty, after, sequence });
            let entry = |zxid| Entry { position: 0, end: 0, zxid, payload: Default::default(), durable: None };
            zxids.for_each(|zxid| coverage.add(&entry(Zxid(zxid))));
        }
        coverage.gaps().iter().map(|gap| (gap.before.zxid.0, gap.after.zxid.0)).collect()
    }

    #[test]
    fn files_may_overlap_and_come_in_any_order() {
        assert_eq!(gaps(&[], &[(None, 6..=9), (None, 1..=5), (Some(2), 3..=4), (Some(9), 10..=11)]), []);
        assert_eq!(gaps(&[], &[(None, 7..=9), (None, 1..=5), (Some(10), 11..=12)]), [(5, 7), (9, 11)]);
    }

    #[test]
    fn a_link_or_a_snapshot_shows_a_gap_before_an_epoch() {
        let before_epoch = |snapshots, link| gaps(snapshots, &[(None, 1..=5), (link, SECOND + 1..=SECOND + 2)]);
        assert_eq!([before_epoch(&[5, SECOND, SECOND - 1], None), before_epoch(&[], Some(5))], [[]; 2]);
        assert_eq!([before_epoch(&[6], None), before_epoch(&[], Some(6))], [[(5, SECOND + 1)]; 2]);
    }
}
