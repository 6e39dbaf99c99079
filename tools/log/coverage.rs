//! Which of the wanted transactions a log lacks. Files may be read in any order, and may overlap.
//!
//! A missing one sets the exit code. If the files cannot show whether one is missing, there is only a remark.

use std::fs;
use std::path::{Path, PathBuf};

use ringkeeper_core::types::Zxid;
use ringkeeper_storage::directory::DataDirs;
use ringkeeper_storage::fs::files;
use ringkeeper_storage::log::apache_log;
use ringkeeper_storage::readers::{Entry, LogFile};
use ringkeeper_storage::snapshot;
use ringkeeper_storage::timeline::{END, shows_gap};
use ringkeeper_tools::offline::Verdict::{self, Fine, Found};
use ringkeeper_tools::offline::shell_quoted;
use ringkeeper_tools::offline::times::Point;

use crate::options::FilterOptions;

/// What was read of one log: a directory, or some files of it.
pub struct Coverage<'a> {
    filter: &'a FilterOptions,
    dir: PathBuf,
    is_whole_dir: bool,
    /// The first transaction of an epoch follows any other. Only a link or a snapshot shows a gap before it.
    snapshots: Vec<Zxid>,
    spans: Vec<Span>,
    /// Whether the server has recycled or removed a file since the last transaction was read.
    pub is_overtaken: bool,
}

/// Transactions with consecutive zxids.
#[derive(Clone, Copy)]
struct Span {
    /// The transaction before the file of the first one.
    after: Zxid,
    is_native: bool,
    first: Point,
    last: Point,
}

/// A line for standard error.
pub type Omission = (Verdict, String);

impl Coverage<'_> {
    /// `path` is the directory, or one of the files.
    pub fn new<'a>(path: &Path, filter: &'a FilterOptions) -> Coverage<'a> {
        let is_whole_dir = path.is_dir();
        let dirs = if is_whole_dir { DataDirs::at(path, None) } else { DataDirs::same(files::parent(path)) };
        let snapshots = snapshot::list_by_name(&dirs.snapshots).iter().flatten().map(|file| file.zxid).collect();
        Coverage { filter, dir: dirs.log, is_whole_dir, snapshots, spans: Vec::new(), is_overtaken: false }
    }

    pub fn add(&mut self, file: &LogFile, entry: &Entry) {
        let point = Point { zxid: entry.zxid, time_ms: entry.time_ms() };
        let is_native = file.sequence.is_some();
        self.is_overtaken = false;
        match self.spans.last_mut() {
            Some(span) if point.zxid == span.last.zxid.next() => span.last = point,
            _ => self.spans.push(Span { after: file.after, is_native, first: point, last: point }),
        }
    }

    /// Prints all that is missing.
    pub fn report(&self) -> Verdict {
        self.print(self.compressed().chain(self.gaps()).chain(self.end()))
    }

    /// Prints the omissions, and returns the worst verdict.
    pub fn print(&self, omissions: impl IntoIterator<Item = Omission>) -> Verdict {
        let mut worst = Fine;
        for (verdict, what) in omissions {
            eprintln!("{}: {what}", shell_quoted(&self.dir));
            worst = worst.max(verdict);
        }
        worst
    }

    /// What is missing before the last transaction, the oldest first.
    pub fn gaps(&self) -> Vec<Omission> {
        let mut spans = self.spans.clone();
        let mut gaps = Vec::new();
        let mut last = None;
        spans.sort_by_key(|span| span.first.zxid);
        for span in spans {
            if self.wants_before(&span) {
                gaps.extend(last.map_or_else(|| self.beginning(&span), |last| self.between(last, &span)));
            }
            last = last.into_iter().chain([span.last]).max_by_key(|point: &Point| point.zxid);
        }
        gaps
    }

    /// Log rotation may have compressed Apache's files.
    fn compressed(&self) -> impl Iterator<Item = Omission> {
        let paths = fs::read_dir(&self.dir).into_iter().flatten().flatten().map(|entry| entry.path());
        let packed = paths.filter(|path| self.is_whole_dir && path.extension().is_some_and(|it| it == "gz"));
        packed
            .filter(|path| apache_log::is_log(&path.with_extension("")) && !path.with_extension("").exists())
            .map(|path| (Fine, format!("{} is skipped, because it is compressed", shell_quoted(&path))))
    }

    /// Every log begins somewhere. That fails only a range that begins or ends earlier.
    fn beginning(&self, span @ Span { first, .. }: &Span) -> Option<Omission> {
        let FilterOptions { from, to, since_ms, until_ms, .. } = *self.filter;
        // The first epochs may have had no transaction. A converted log has no link, so a snapshot must agree.
        let is_first = first.zxid.epoch() <= 1 || span.after == Zxid::ZERO && !self.snapshots.is_empty();
        let is_origin = is_first && span.after.counter() == 0 && !self.has_gap(Zxid::ZERO, span);
        // A link names the end of the previous epoch.
        let is_complete = is_origin || span.is_native && first.zxid.follows(span.after) && from > Some(span.after);
        let ends_earlier = to.is_some_and(|to| to < first.zxid) || until_ms.is_some_and(|it| it <= first.time_ms);
        let is_wanted = from.is_some() || since_ms.is_some() || ends_earlier;
        // A plain dump shows its beginning itself. One file of a log is not expected to have more.
        let verdict = if is_wanted && self.is_whole_dir { Found } else { Fine };
        (!is_complete && (is_wanted || self.is_whole_dir && self.filter.is_set()))
            .then(|| (verdict, format!("the log begins with {first}. Earlier transactions are missing")))
    }

    fn between(&self, last: Point, span @ Span { first, .. }: &Span) -> Option<Omission> {
        if first.zxid <= last.zxid.next() || !self.wants_after(last) {
            return None;
        } else if self.has_gap(last.zxid, span) {
            return Some((Found, format!("the transactions between {last} and {first} are missing")));
        }
        // A restore ends a log anywhere. Apache's has no links that would show a lost file or a leader's snapshot.
        let is_unproven = span.after > last.zxid || !span.is_native && self.may_be_replaced(last.zxid, first.zxid);
        let what = format!("this log cannot show whether transactions are missing before the epoch of {first}");
        is_unproven.then_some((Fine, what))
    }

    fn end(&self) -> Option<Omission> {
        let FilterOptions { from, to, .. } = *self.filter;
        let point = self.spans.iter().map(|span| span.last).max_by_key(|point| point.zxid);
        let last = point.map_or(Zxid::ZERO, |point| point.zxid);
        let ends = point.map_or("the log has no transactions".to_owned(), |it| format!("the log ends with {it}"));
        let lacks = |zxid: &&Zxid| self.is_whole_dir && is_logged(**zxid, last, END) && from <= Some(**zxid);
        Some(match self.snapshots.iter().find(lacks) {
            _ if point.is_some_and(|point| !self.wants_after(point)) => return None,
            _ if self.is_overtaken => (Found, format!("{ends}. Later ones are missing: the server has recycled them")),
            _ if point.is_none() && !self.filter.is_set() => return None,
            Some(zxid) => (Found, format!("{ends}, before the snapshot of {zxid}")),
            None if self.is_whole_dir && self.may_be_replaced(last, END) => {
                (Fine, format!("{ends}, and cannot show whether later transactions are missing"))
            }
            None if point.is_none() || from.max(to) > Some(last) => (Fine, ends),
            None => return None,
        })
    }

    fn has_gap(&self, last: Zxid, Span { after, first, .. }: &Span) -> bool {
        !first.zxid.follows(last) || self.snapshots.iter().chain([after]).any(|it| is_logged(*it, last, first.zxid))
    }

    /// Whether a restore or a leader may have replaced the state between two transactions.
    fn may_be_replaced(&self, last: Zxid, next: Zxid) -> bool {
        self.snapshots.is_empty() && last.epoch() > 0 || self.snapshots.iter().any(|it| last < *it && *it < next)
    }

    fn wants_before(&self, Span { first, .. }: &Span) -> bool {
        // Counter 0 only names an epoch.
        let from = self.filter.from.map(|from| if from.counter() == 0 { from.next() } else { from });
        from < Some(first.zxid) && self.filter.since_ms <= Some(first.time_ms)
    }

    fn wants_after(&self, point: Point) -> bool {
        self.filter.to.is_none_or(|to| to > point.zxid)
            && self.filter.until_ms.is_none_or(|until| until > point.time_ms)
    }
}

/// Whether `known` shows a transaction between two others. A restored state is no transaction.
fn is_logged(known: Zxid, before: Zxid, after: Zxid) -> bool {
    shows_gap(known, before, after) && known.counter() != u32::MAX
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;

    use ringkeeper_storage::readers::FileKind;

    use super::*;

    const SECOND: i64 = 2 << 32;

    /// Each file has the link of a segment, if it is one, and its transactions.
    fn gaps(snapshots: &[i64], files: &[(Option<i64>, RangeInclusive<i64>)]) -> Vec<(i64, i64)> {
        let filter = FilterOptions::default();
        let snapshots = snapshots.iter().copied().map(Zxid).collect();
        let mut coverage = Coverage { snapshots, ..Coverage::new("".as_ref(), &filter) };
        for (link, zxids) in files.iter().cloned() {
            let after = Zxid(link.unwrap_or(zxids.start() - 1));
            let sequence = link.map(|_| 1);
            let file = LogFile { path: "".into(), kind: FileKind::Empty, after, sequence };
            let entry = |zxid| Entry { position: 0, end: 0, zxid, payload: Default::default(), durable: None };
            for zxid in zxids {
                coverage.add(&file, &entry(Zxid(zxid)));
            }
        }
        let zxid = |what: &str, at| {
            i64::from_str_radix(what.split(' ').filter_map(|word| word.strip_prefix("0x")).nth(at).unwrap(), 16)
                .unwrap()
        };
        let gaps = coverage.gaps().into_iter().filter(|(verdict, _)| *verdict == Found);
        gaps.map(|(_, what)| (zxid(&what, 0), zxid(&what, 1))).collect()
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
