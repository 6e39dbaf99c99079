//! The journal of events: what happened on a server, for operators. `docs/internals/format.md` describes the files.
//!
//! Incidents and routine events have separate files, so that many short sessions do not displace last night's election.
//! Nothing is fsynced, because that would delay the flushes of the log.

mod event;
mod filter;
mod gap;

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use serde_json::Value;

pub use self::event::{AclVersion, CUT_MARK, DROPPED_INTERVAL_MS, Event, Kind, PATH_BYTES_MAX, TimeSpent, ZnodeEntry};
pub use self::filter::{Filter, merge};
pub use self::gap::{Gap, GapCause};
use crate::error::StorageError;

/// The file of incidents, beside the snapshots.
const INCIDENTS: &str = "journal";
/// The file of routine events.
const ROUTINE: &str = "journal-routine";
/// The first line of each file.
const HEADER: &[u8] = b"{\"journal\":1}\n";
/// A file that would grow beyond this size replaces its predecessor, and a new one begins.
const FILE_BYTES_MAX: u64 = 8 << 20;

/// The result of [`read`].
#[derive(Default, Debug)]
pub struct Found {
    /// In no particular order.
    pub events: Vec<Event>,
    /// Whether older events were left out because of the limit.
    pub is_cut: bool,
    /// Files and lines that could not be read.
    pub warnings: Vec<String>,
    /// Whether a whole file could not be read.
    pub is_incomplete: bool,
    /// Why matching events may be missing. [`Filter::finish_query`] sums them up.
    pub gaps: Vec<Gap>,
}

/// The current file, and its predecessor.
fn files(dir: &Path, is_routine: bool) -> [PathBuf; 2] {
    let name = if is_routine { ROUTINE } else { INCIDENTS };
    [dir.join(name), dir.join(format!("{name}.old"))]
}

/// Whether the directory has a journal.
pub fn exists(dir: &Path) -> bool {
    [false, true].into_iter().flat_map(|is_routine| files(dir, is_routine)).any(|path| path.is_file())
}

/// The incident that was appended last, whatever its time.
pub(crate) fn last_incident(dir: &Path) -> Option<Event> {
    files(dir, false).iter().find_map(|path| {
        let bytes = fs::read(path).ok()?;
        bytes.rsplit(|byte| *byte == b'\n').find_map(|line| serde_json::from_slice(line).ok())
    })
}

/// Appends those events that are routine, or those that are not. After an error, none of them is in the file.
pub fn append(dir: &Path, is_routine: bool, events: &[Event]) -> Result<(), StorageError> {
    let mut lines = Vec::new();
    for event in events.iter().filter(|event| event.routine == is_routine) {
        serde_json::to_writer(&mut lines, event).expect("it has only texts as keys");
        lines.push(b'\n');
    }
    if lines.is_empty() {
        return Ok(());
    }
    let [path, old] = files(dir, is_routine);
    append_lines(&path, &old, &lines).map_err(StorageError::io("append to", &path))
}

fn append_lines(path: &Path, old: &Path, lines: &[u8]) -> io::Result<()> {
    let open = || crate::fs::files::open(path, OpenOptions::new().read(true).append(true).create(true));
    let mut file = open()?;
    let mut length = file.metadata()?.len();
    let mut header = [0; HEADER.len()];
    let is_known = file.read_exact_at(&mut header, 0).is_ok() && header == HEADER;
    if length > 0 && (!is_known || length + lines.len() as u64 > FILE_BYTES_MAX) {
        crate::fs::files::rename(path, old).map_err(io::Error::other)?;
        file = open()?;
        length = 0;
    }
    let mut last = [0];
    let before: &[u8] = match length.checked_sub(1) {
        None => HEADER,
        Some(end) if file.read_exact_at(&mut last, end).is_ok() && last == *b"\n" => b"",
        // A crash has left a torn line.
        Some(_) => b"\n",
    };
    file.write_all(&[before, lines].concat()).inspect_err(|_| drop(file.set_len(length)))
}

/// Finds at least the newest `filter.limit` matching events. A server may write meanwhile. `redact` changes each
/// event before the filter sees it.
pub fn read(dir: &Path, filter: &Filter, redact: impl Fn(&mut Event)) -> Found {
    let mut found = Found::default();
    for is_routine in [false, true].into_iter().filter(|is_routine| !(*is_routine && filter.incidents)) {
        let mut newest = BinaryHeap::new();
        for path in files(dir, is_routine) {
            match read_file(&path, filter, &redact, &mut newest, &mut found) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    found.warnings.push(format!("{} cannot be read: {error}", path.display()));
                    found.is_incomplete = true;
                }
                _ => {}
            }
        }
    }
    found
}

/// Adds events from the end of the file backwards. `newest` has the times of the newest `filter.limit` events so far.
/// Lines are only roughly in the order of time, because copies from other members arrive late.
fn read_file(
    path: &Path,
    filter: &Filter,
    redact: impl Fn(&mut Event),
    newest: &mut BinaryHeap<Reverse<i64>>,
    found: &mut Found,
) -> io::Result<()> {
    let mut bytes = Vec::new();
    File::open(path)?.take(2 * FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    let first = bytes.split(|byte| *byte == b'\n').next().unwrap_or_default();
    if serde_json::from_slice::<Value>(first).is_ok_and(|header| header["journal"].as_u64().is_some_and(|it| it != 1)) {
        return Err(io::Error::other("it is not a journal of version 1. Read it with a later release, or delete it"));
    }
    // A corrupt header counts as a corrupt line.
    let lines = bytes.strip_prefix(HEADER).unwrap_or(&bytes);
    let text = String::from_utf8_lossy(lines);
    let needle = filter.needle();
    let mut corrupt = 0;
    if path.extension().is_some_and(|extension| extension == "old")
        && let Some(first) = text.lines().find_map(time_of)
        && filter.since.is_none_or(|since| since < first)
    {
        found.gaps.push(Gap { until: Some(first), ..Gap::new(GapCause::Rotated, None) });
    }
    // The last line may still be written.
    for line in text.split_inclusive('\n').rev().filter(|line| line.ends_with('\n')) {
        if line.contains("\"kind\":\"dropped\"") {
            found.gaps.extend(serde_json::from_str(line).ok().and_then(|event| filter.gap(&event)));
        }
        // Most lines need not be parsed.
        let is_surplus = |time| newest.len() >= filter.limit && newest.peek().is_some_and(|oldest| time < oldest.0);
        let is_skipped = |time| !filter.has_time(time) || found.is_cut && is_surplus(time) || !line.contains(&needle);
        if time_of(line).is_some_and(is_skipped) {
            continue;
        }
        let mut parsed = serde_json::from_str::<Event>(line);
        if let Ok(event) = &mut parsed {
            redact(event);
        }
        match parsed {
            Ok(event) if !filter.matches(&event) => {}
            Ok(event) => {
                newest.push(Reverse(event.time));
                if newest.len() > filter.limit {
                    newest.pop();
                    found.is_cut = true;
                }
                found.events.push(event);
            }
            Err(_) => corrupt += 1,
        }
    }
    if corrupt > 0 {
        found.gaps.push(Gap { count: corrupt, ..Gap::new(GapCause::Corrupt, None) });
        let path = path.display();
        found.warnings.push(format!("{path} has corrupt lines, which are skipped: {corrupt}. You may delete the file"));
    }
    Ok(())
}

fn time_of(line: &str) -> Option<i64> {
    line.strip_prefix("{\"time\":")?.split_once(',')?.0.parse().ok()
}

#[cfg(test)]
mod tests {
    use ringkeeper_testkit::TempDir;

    use super::*;

    fn times(dir: &TempDir, filter: &Filter) -> (Vec<i64>, Vec<String>) {
        let found = read(dir.path(), filter, |_| {});
        (merge(found.events).iter().map(|event| event.time).collect(), found.warnings)
    }

    #[test]
    fn routine_events_are_bounded_and_displace_no_incident() {
        let dir = TempDir::named("journal-bounded");
        append(dir.path(), false, &[Event::new(0, Kind::Election)]).unwrap();
        for time in 1..=20 {
            let event = Event { routine: true, text: "x".repeat(1 << 20), ..Event::new(time, Kind::Warning) };
            append(dir.path(), true, &[event]).unwrap();
        }
        assert!(dir.files().iter().all(|file| file.metadata().unwrap().len() <= FILE_BYTES_MAX));
        assert_eq!(dir.files().len(), 3);
        assert_eq!(times(&dir, &Filter { until: Some(9), ..Filter::default() }).0, [0, 8, 9]);
        assert_eq!(gaps(&dir, Filter { since: Some(7), ..Filter::default() }), [(GapCause::Rotated, 0)]);
        assert_eq!(gaps(&dir, Filter { since: Some(8), ..Filter::default() }), []);
    }

    fn gaps(dir: &TempDir, filter: Filter) -> Vec<(GapCause, u64)> {
        let found = filter.finish_query(read(dir.path(), &filter, |_| {}), None);
        found.gaps.iter().map(|gap| (gap.cause, gap.count)).collect()
    }

    #[test]
    fn no_filter_hides_dropped_events_of_its_time() {
        let dir = TempDir::named("journal-dropped");
        let dropped = |time, routine| Event { routine, count: 5, ..Event::new(time, Kind::Dropped) };
        append(dir.path(), true, &[dropped(100_000, true), dropped(200_000, true)]).unwrap();
        append(dir.path(), false, &[dropped(100_000, false)]).unwrap();
        let all = Filter::default;
        let text = Some("/a".to_owned());
        let of_path = || Filter { path: text.clone(), ..all() };
        for filter in [of_path(), Filter { session: text.clone(), ..all() }, Filter { member: Some(1), ..all() }] {
            assert_eq!(gaps(&dir, filter), [(GapCause::Dropped, 10)]);
        }
        assert_eq!(gaps(&dir, Filter { until: Some(95_000), ..of_path() }), [(GapCause::Dropped, 5)]);
        assert_eq!(gaps(&dir, Filter { since: Some(100_001), until: Some(150_000), ..of_path() }), []);
        assert_eq!(gaps(&dir, Filter { incidents: true, ..of_path() }), [(GapCause::DroppedIncidents, 5)]);
    }

    #[test]
    fn the_end_of_a_session_with_unnamed_ephemerals_matches_every_path() {
        let dir = TempDir::named("journal-unnamed");
        let znodes = vec![event::ZnodeEntry { path: "/named".to_owned(), ..Default::default() }];
        let end = |count| Event { count, znodes: znodes.clone(), ..Event::new(count as i64, Kind::SessionExpired) };
        append(dir.path(), false, &[end(1), end(2)]).unwrap();
        assert_eq!(times(&dir, &Filter { path: Some("/lock".to_owned()), ..Filter::default() }).0, [2]);
    }

    #[test]
    fn late_copies_displace_no_newer_event() {
        let dir = TempDir::named("journal-late");
        append(dir.path(), false, &[1, 5, 2, 3, 4].map(|time| Event::new(time, Kind::Stall))).unwrap();
        assert!(times(&dir, &Filter { limit: 2, ..Filter::default() }).0.ends_with(&[4, 5]));
    }

    #[test]
    fn a_torn_line_and_another_version_are_named_and_cost_no_later_event() {
        let dir = TempDir::named("journal-torn");
        dir.write(INCIDENTS, "{\"journal\":2}\n");
        append(dir.path(), false, &[Event::new(1, Kind::Start)]).unwrap();
        let mut file = OpenOptions::new().append(true).open(dir.path().join(INCIDENTS)).unwrap();
        file.write_all(b"{\"time\":2,\"ki").unwrap();
        append(dir.path(), false, &[Event::new(3, Kind::Start)]).unwrap();
        let (times, warnings) = times(&dir, &Filter::default());
        assert_eq!(times, [1, 3]);
        assert!(warnings[0].contains("skipped: 1.") && warnings[1].contains("of version 1"), "{warnings:?}");
    }

    #[test]
    fn a_corrupt_header_costs_only_the_lines_that_it_touches() {
        let dir = TempDir::named("journal-header");
        append(dir.path(), false, &[1, 2].map(|time| Event::new(time, Kind::Start))).unwrap();
        let file = OpenOptions::new().write(true).open(dir.path().join(INCIDENTS)).unwrap();
        file.write_all_at(&[0xff; 20], 0).unwrap();
        let (times, warnings) = times(&dir, &Filter::default());
        assert!(times == [2] && warnings[0].contains("skipped: 1."), "{times:?} {warnings:?}");
    }

    /// The golden files are read completely, and written again with the same bytes.
    #[test]
    fn the_golden_journal_is_read_and_written() {
        let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden/journal-1");
        let Found { mut events, warnings, .. } = read(&golden, &Filter::default(), |_| {});
        assert!(warnings.is_empty() && events.len() > 20, "{warnings:?}");
        events.reverse();
        let dir = TempDir::named("journal-golden");
        for (is_routine, name) in [(false, INCIDENTS), (true, ROUTINE)] {
            append(dir.path(), is_routine, &events).unwrap();
            assert_eq!(
                fs::read_to_string(dir.path().join(name)).unwrap(),
                fs::read_to_string(golden.join(name)).unwrap()
            );
        }
    }
}
