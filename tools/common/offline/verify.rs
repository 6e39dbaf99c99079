//! Checks a log and reports corruption. In a backup, it checks all states. Both offline tools call this for `verify`.

mod backup;

use std::error::Error;
use std::io;
use std::ops::ControlFlow;
use std::path::Path;

use ringkeeper_storage::directory::DataDirs;
use ringkeeper_storage::history::fork;
use ringkeeper_storage::log::apache_log;
use ringkeeper_storage::meta::coverage;
use ringkeeper_storage::open::{self, Flaw, put_back};
use ringkeeper_storage::readers::{FileKind, FileSurvey, Finding, LogFile, Severity, Survey, directory, find_logs};
use ringkeeper_storage::snapshot;
use serde_json::{Value, json};

use super::output::Out;
use super::progress::Progress;
use super::{Verdict, human_bytes, series};
use crate::counted::counted;

/// Checks a log, a backup or a series of backups, and prints the results. `snapshots` is the directory of a log's
/// snapshots, if that is another one.
pub fn verify(path: &Path, snapshots: Option<&Path>, is_json: bool, out: &mut Out) -> Result<Verdict, Box<dyn Error>> {
    let backups = series::backups(path);
    if backups.is_empty() {
        return verify_one(&series::pin(path), snapshots, is_json, out);
    }
    let mut verdict = Verdict::Fine;
    for backup in backups {
        verdict = verdict.max(verify_one(&backup, None, is_json, out)?);
    }
    Ok(verdict)
}

fn verify_one(path: &Path, snapshots: Option<&Path>, is_json: bool, out: &mut Out) -> Result<Verdict, Box<dyn Error>> {
    let mut dirs = DataDirs::at(path, None);
    let path = if dirs.log == dirs.snapshots { path } else { &dirs.log };
    dirs.snapshots = snapshots.map_or(dirs.snapshots, directory);
    let is_backup = coverage::is_backup(&dirs)?;
    let growing_log = if is_backup { backup::growing_log(&dirs.log) } else { None };
    // A backup of one state has no log.
    let files = if is_backup && apache_log::list(&dirs.log)?.is_empty() { Vec::new() } else { find_logs(path)? };
    let mut progress = Progress::new(files.iter().map(LogFile::bytes).sum(), false);
    let mut end = Survey::default();
    let mut logs = Vec::new();
    for file in &files {
        let found = end.file(file, &mut |entry, _| {
            progress.at(entry.end);
            Ok(ControlFlow::Continue(()))
        })?;
        let found = found.unwrap_or_default();
        progress.file_done(file.bytes());
        if is_json {
            out.json(&file_value(file, &found))?;
        } else {
            out.line(&file_line(file, &found))?;
        }
        logs.push((file, found));
    }
    drop(progress);
    end.finish()?;
    let transactions: u64 = logs.iter().map(|(_, found)| found.transactions).sum();
    let ranges = is_backup.then(|| backup::check(&dirs, &logs, growing_log, &mut end)).transpose()?;
    if path.is_dir() && !is_backup {
        let begins_after = end.needs_snapshot.or(files.first().map(|file| file.after)).unwrap_or_default();
        // An intact log needs no snapshots.
        let snapshots = snapshot::list_by_name(&dirs.snapshots).unwrap_or_default();
        let may_have_gap = snapshots.first().is_some_and(|newest| newest.zxid < begins_after);
        if end.is_corrupt || may_have_gap {
            end = check_as_a_start(&dirs, end)?;
        }
    }
    add_directory_findings(path, &dirs, &files, &mut end)?;
    let report = Report { path, files: files.len(), transactions, survey: &end, ranges };
    if is_json {
        report.print_json(out)?;
    } else {
        report.print_text(out)?;
    }
    Ok(if end.is_corrupt { Verdict::Found } else { Verdict::Fine })
}

/// Adds what no single file shows: a fork, or the reason why a server does not trust the data.
fn add_directory_findings(
    path: &Path,
    dirs: &DataDirs,
    files: &[LogFile],
    end: &mut Survey,
) -> Result<(), Box<dyn Error>> {
    if let Some(fork) = fork::find_among(files)? {
        let parts = files.iter().rfind(|file| file.sequence.is_none() && file.after < fork.first);
        let what = format!("{fork}; a server that starts here uses the newer one");
        end.add(parts.map_or(path, |file| &file.path), 0, Severity::Corruption, what)?;
    }
    if put_back::is_older_log(dirs) {
        end.add(path, 0, Severity::Corruption, put_back::refusal(&dirs.log))?;
    }
    if !end.is_corrupt
        && open::is_data_dir(&dirs.snapshots)
        && let Ok(plan) = open::inspect_without_tree(dirs)
        && let Some(why) = plan.verdict.at_least(Flaw::Blocked)
    {
        let what = match plan.verdict.get(Flaw::Truncated) == Some(why) {
            true => why.to_owned(),
            false => format!("the log is intact, but a server does not trust the data: {why}"),
        };
        end.add(path, 0, Severity::Corruption, what)?;
    }
    Ok(())
}

/// The findings and the totals of one log.
struct Report<'a> {
    path: &'a Path,
    files: usize,
    transactions: u64,
    survey: &'a Survey,
    /// Set for a backup.
    ranges: Option<Vec<backup::Restorable>>,
}

impl Report<'_> {
    fn print_json(&self, out: &mut Out) -> io::Result<()> {
        let survey = self.survey;
        for finding in &survey.findings {
            out.json(&finding_value(finding))?;
        }
        let mut summary = json!({
            "summary": self.path.display().to_string(),
            "files": self.files,
            "transactions": self.transactions,
            "last": survey.last.map(|zxid| zxid.to_string()),
            "damaged": survey.is_corrupt,
            "findings": survey.findings.len() as u64 + survey.findings_left_out,
        });
        if let Some(ranges) = &self.ranges {
            summary["ranges"] = ranges.iter().map(backup::Restorable::value).collect();
        }
        out.json(&summary)
    }

    fn print_text(&self, out: &mut Out) -> io::Result<()> {
        let survey = self.survey;
        for finding in &survey.findings {
            out.line(&finding_line(finding))?;
        }
        if survey.findings_left_out > 0 {
            out.line(&format!("… and {} more", survey.findings_left_out))?;
        }
        for range in self.ranges.iter().flatten() {
            out.line(&range.line())?;
        }
        let state = if survey.is_corrupt { "DAMAGED" } else { "ok" };
        let last = survey.last.map_or(String::new(), |last| format!(", the last is {last}"));
        let all = counted(self.transactions, "transaction");
        out.line(&format!("{state}: {all} in {}{last}", counted(self.files, "file")))
    }
}

/// Checks the log again, from the newest intact snapshot on. That finds a gap after the snapshot. It drops corruption
/// that no start reads, or that is gone, because a running server has recycled a file during the first check.
fn check_as_a_start(dirs: &DataDirs, first: Survey) -> Result<Survey, Box<dyn Error>> {
    let plan = open::inspect_without_tree(dirs)?;
    let Some(start) = plan.snapshot() else { return Ok(Survey::of(&find_logs(&dirs.log)?, None)?) };
    let needed = plan.needed_logs()?;
    let name = start.path.file_name().unwrap_or_default().display();
    let mut harmless = first.findings;
    harmless.retain(|finding| needed.iter().all(|file| file.path != finding.path));
    for finding in harmless.iter_mut().filter(|finding| finding.severity == Severity::Corruption) {
        finding.what += &format!("; harmless: no start reads this file, because {name} has its transactions");
        finding.severity = Severity::Note;
    }
    let mut end = Survey::of(&needed, Some(start.zxid))?;
    end.findings.splice(0..0, harmless);
    end.last = end.last.max(first.last);
    Ok(end)
}

fn file_line(file: &LogFile, found: &FileSurvey) -> String {
    let kind = match file.kind {
        FileKind::NativeLog => "ringkeeper",
        FileKind::ApacheLog => "Apache",
        _ => "empty",
    };
    let range = match (found.first, found.last) {
        (Some(first), Some(last)) => format!("{}, {first} to {last}", counted(found.transactions, "transaction")),
        _ => "no transaction".to_owned(),
    };
    let end = found.end;
    let bytes = human_bytes(file.bytes());
    format!("{}: {kind}, {range}, up to byte {end} of {bytes}", file.path.display())
}

fn file_value(file: &LogFile, found: &FileSurvey) -> Value {
    let beyond = found.beyond.as_ref().map(|beyond| {
        json!({
            "offset": beyond.position,
            "transactions": beyond.transactions,
            "first": beyond.first.to_string(),
            "last": beyond.last.to_string(),
        })
    });
    json!({
        "file": file.path.display().to_string(),
        "kind": match file.kind {
            FileKind::NativeLog => "native",
            FileKind::ApacheLog => "apache",
            _ => "empty",
        },
        "bytes": file.bytes(),
        "transactions": found.transactions,
        "first": found.first.map(|zxid| zxid.to_string()),
        "last": found.last.map(|zxid| zxid.to_string()),
        "end": found.end,
        "beyond": beyond,
    })
}

/// A finding as a line of text.
pub fn finding_line(finding: &Finding) -> String {
    let severity = match finding.severity {
        Severity::Note => "note",
        Severity::Corruption => "DAMAGE",
    };
    format!("{severity}: {} at byte {}: {}", finding.path.display(), finding.offset, finding.what)
}

fn finding_value(finding: &Finding) -> Value {
    json!({
        "finding": match finding.severity {
            Severity::Note => "note",
            Severity::Corruption => "damage",
        },
        "file": finding.path.display().to_string(),
        "offset": finding.offset,
        "what": finding.what,
    })
}
