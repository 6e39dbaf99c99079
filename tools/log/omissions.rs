//! Says on standard error which of the wanted transactions a log lacks.
//!
//! A log that begins late or ends early gets a remark. A gap also sets the exit code.

use std::fs;
use std::path::{Path, PathBuf};

use ringkeeper_core::types::Zxid;
use ringkeeper_storage::directory::DataDirs;
use ringkeeper_storage::fs::files;
use ringkeeper_storage::log::apache_log;
use ringkeeper_storage::snapshot;
use ringkeeper_tools::offline::times::Point;
use ringkeeper_tools::offline::{Verdict, word};

use crate::coverage::{Coverage, Gap};
use crate::options::FilterOptions;

/// What was read of one log: a directory, or some files of it.
pub struct Omissions<'a> {
    filter: &'a FilterOptions,
    dir: PathBuf,
    is_whole_dir: bool,
    /// The last transaction that a snapshot in the directory proves.
    reached: Zxid,
    pub coverage: Coverage,
    /// Set if the file after the last transaction that was read has vanished, or begins after the wanted range.
    pub rest: Option<Rest>,
}

/// Why reading has ended before the end of the log.
#[derive(Clone, Copy)]
pub enum Rest {
    /// The server has recycled or removed a file before it was read completely.
    Recycled,
    /// The next file was skipped. It begins after this transaction.
    Skipped(Zxid),
}

impl Omissions<'_> {
    /// `path` is the directory, or one of the files.
    pub fn new<'a>(path: &Path, filter: &'a FilterOptions) -> Omissions<'a> {
        let is_whole_dir = path.is_dir();
        let dirs = if is_whole_dir { DataDirs::at(path, None) } else { DataDirs::same(files::parent(path)) };
        let (snapshots, dir) = (snapshot::list_by_name(&dirs.snapshots).unwrap_or_default(), dirs.log);
        let coverage = Coverage::new(snapshots.iter().map(|file| file.zxid));
        let reached = snapshots.iter().map(|file| file.zxid).find(|zxid| zxid.counter() > 0).unwrap_or_default();
        Omissions { filter, dir, is_whole_dir, reached, coverage, rest: None }
    }

    /// Says all that is missing.
    pub fn report(&self) -> Verdict {
        self.report_compressed();
        self.report_beginning();
        let verdict = self.report_gaps();
        if self.report_end() { Verdict::Found } else { verdict }
    }

    /// Log rotation may have compressed Apache's files.
    fn report_compressed(&self) {
        let paths = fs::read_dir(&self.dir).into_iter().flatten().flatten().map(|entry| entry.path());
        for path in paths.filter(|path| self.is_whole_dir && path.extension().is_some_and(|it| it == "gz")) {
            let unpacked = path.with_extension("");
            if apache_log::is_log(&unpacked) && !unpacked.exists() {
                self.say(format_args!("{} is skipped, because it is compressed", word(&path)));
            }
        }
    }

    pub fn report_gaps(&self) -> Verdict {
        let gaps = self.gaps();
        gaps.iter().for_each(|gap| self.say(gap));
        let is_wanted = |point: &&Point| gaps.is_empty() && self.wants_before(**point);
        if let Some(point) = self.coverage.unproven.iter().find(is_wanted) {
            self.say(format_args!("this log cannot show whether transactions are missing before the epoch of {point}"));
        }
        if gaps.is_empty() { Verdict::Fine } else { Verdict::Found }
    }

    /// The gaps that may have had wanted transactions.
    pub fn gaps(&self) -> Vec<Gap> {
        let is_wanted = |gap: &Gap| self.wants_after(gap.before) && self.wants_before(gap.after);
        self.coverage.gaps().into_iter().filter(is_wanted).collect()
    }

    pub fn report_beginning(&self) {
        let FilterOptions { from, since_ms, .. } = self.filter;
        // A search in a directory asks for the whole history. A plain dump shows its beginning itself.
        let asks_for_more = from.is_some() || since_ms.is_some() || self.is_whole_dir && self.filter.is_set();
        let first = self.coverage.first().filter(|first| !self.coverage.has_origin() && self.wants_before(*first));
        match (first, self.rest) {
            (Some(first), _) if asks_for_more => {
                self.say(format_args!("the log begins with {first}. Earlier transactions are missing"));
            }
            (None, Some(Rest::Skipped(after))) if self.coverage.first().is_none() => {
                self.say(format_args!("the log begins after {after}. Earlier transactions are missing"));
            }
            (None, None) if asks_for_more && self.coverage.first().is_none() => self.say("the log has no transactions"),
            _ => {}
        }
    }

    /// Returns whether the log continues, but wanted transactions could not be read.
    fn report_end(&self) -> bool {
        let Some(last) = self.coverage.last() else {
            let is_recycled = matches!(self.rest, Some(Rest::Recycled));
            if is_recycled {
                self.say("the server has recycled the files before they were read");
            }
            return is_recycled;
        };
        match self.rest.filter(|_| self.wants_after(last)) {
            Some(Rest::Recycled) => {
                self.say(format_args!("the transactions after {last} are missing: the server has recycled their file"));
            }
            Some(Rest::Skipped(next)) if next > last.zxid && next.counter() > 0 => {
                self.say(format_args!("the transactions after {last} are missing, up to {next}"));
            }
            None if self.filter.to.max(self.filter.from) > Some(last.zxid) && self.wants_after(last) => {
                self.say(format_args!("the log ends with {last}"));
                return false;
            }
            None if self.is_whole_dir && self.reached > last.zxid && self.wants_after(last) => {
                self.say(format_args!("the log ends with {last}, before the snapshot of {}", self.reached));
                // A restored state is no transaction.
                return self.reached.counter() != u32::MAX;
            }
            _ => return false,
        }
        true
    }

    fn wants_before(&self, point: Point) -> bool {
        self.filter.from.is_none_or(|from| from < point.zxid)
            && self.filter.since_ms.is_none_or(|since| since <= point.time_ms)
    }

    fn wants_after(&self, point: Point) -> bool {
        self.filter.to.is_none_or(|to| to > point.zxid)
            && self.filter.until_ms.is_none_or(|until| until > point.time_ms)
    }

    pub fn say(&self, what: impl std::fmt::Display) {
        eprintln!("{}: {what}", word(&self.dir));
    }
}
