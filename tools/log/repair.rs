//! `repair`: truncates a corrupt log, and keeps copies of everything it changes.

use std::collections::HashSet;
use std::error::Error;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, BufRead as _, IsTerminal as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use ringkeeper_core::log::format::BLOCK_BYTES;
use ringkeeper_core::proto::txn::LoggedTxn;
use ringkeeper_core::types::Zxid;
use ringkeeper_storage::directory::DataDirs;
use ringkeeper_storage::fs::files::{self, sync_dir};
use ringkeeper_storage::history::fork;
use ringkeeper_storage::log::segments::wait_for_writes;
use ringkeeper_storage::open::Outline;
use ringkeeper_storage::readers::{
    self, FileKind, FileSurvey, Item, LogFile, LogReader, Severity, Survey, Window, find_logs,
};
use ringkeeper_tools::offline::{Verdict, say};
use rustix::fs::{FlockOperation, flock};

use crate::options::RepairOptions;
use crate::verify::finding_line;

/// Most repairs in one run. Correcting checksums may reveal other damage, and cutting a file damage in later ones.
const REPAIRS_MAX: u32 = 10_000;

/// Files whose old content this run has kept already.
type BackedUp = HashSet<PathBuf>;

pub fn run(options: &RepairOptions) -> Result<Verdict, Box<dyn Error>> {
    if let Some(output) = &options.output {
        return write_repaired(options, output);
    }
    let dir = directory(&options.path);
    // Servers hold the same lock. It ends with the file.
    let lock = File::open(&dir).map_err(|error| format!("cannot open {}: {error}", dir.display()))?;
    flock(&lock, FlockOperation::NonBlockingLockExclusive)
        .map_err(|_| format!("a server runs on {}: stop it first", dir.display()))?;

    wait_for_writes(&dir)?;
    fork::refuse(&find_logs(&options.path)?)?;
    // A file that the user names is repaired even if no start reads it.
    let start = if options.path.is_dir() { find_start(&dir, options.snapshots.as_deref())? } else { None };
    repair(&options.path, options, start, BackedUp::new())
}

/// Repairs a new copy of a file. Any other file stays as it is, so a server may run.
fn write_repaired(options: &RepairOptions, output: &Path) -> Result<Verdict, Box<dyn Error>> {
    let cannot_copy = |error| format!("cannot copy {} to {}: {error}", options.path.display(), output.display());
    File::create_new(output).map_err(cannot_copy)?;
    let copied = fs::copy(&options.path, output).map_err(|error| cannot_copy(error).into());
    let repaired = copied.and_then(|_| repair(output, options, None, BackedUp::from([output.to_owned()])));
    if !matches!(repaired, Ok(Verdict::Fine)) {
        // The next attempt needs the name.
        let _ = fs::remove_file(output);
    } else if !output.exists() {
        return Err(format!("{}: no transaction of it is intact", options.path.display()).into());
    }
    repaired
}

fn repair(
    path: &Path,
    options: &RepairOptions,
    start: Option<Outline>,
    mut kept: BackedUp,
) -> Result<Verdict, Box<dyn Error>> {
    let mut changed = 0;
    while let Some(plan) = plan(path, options.trust_bytes, start.as_ref())? {
        if changed == REPAIRS_MAX {
            return Err(
                "there is too much corruption: keep the directory, and restore a backup into another one".into()
            );
        }
        plan.print(&kept);
        if options.dry_run {
            say("Nothing was changed.");
            return Ok(Verdict::Found);
        }
        if !options.yes && !confirm()? {
            say("Nothing was changed.");
            return Ok(Verdict::Found);
        }
        plan.carry_out(&mut kept)?;
        changed += 1;
        if !has_logs(path) {
            break;
        }
    }
    match (changed, start) {
        (1.., _) => say("Done. The log is intact now."),
        (0, None) => say("The log is intact: there is nothing to repair."),
        (0, Some(start)) => {
            say(format_args!(
                "There is nothing to repair: the log is intact from {} on.",
                start.snapshot.path.display()
            ));
        }
    }
    Ok(Verdict::Fine)
}

/// The part of the log in `dir` that a start reads. Only that may be cut, because a snapshot has the rest. Errors if
/// there is no snapshot, and the user has not named another directory.
fn find_start(dir: &Path, snapshots: Option<&Path>) -> Result<Option<Outline>, Box<dyn Error>> {
    let dirs = DataDirs { snapshots: snapshots.map_or(dir.to_owned(), readers::directory), log: dir.to_owned() };
    let start = Outline::find(&dirs)?;
    if start.is_none() && snapshots.is_none() {
        return Err(format!(
            "{}: without a complete snapshot here, it is unknown which part of the log is needed. Name the directory with \
             the snapshots (dataDir) with --snapshots, or this directory if there never were any",
            dir.display()
        )
        .into());
    }
    Ok(start)
}

/// Whether any log is left.
fn has_logs(path: &Path) -> bool {
    find_logs(path).is_ok()
}

fn directory(path: &Path) -> PathBuf {
    match path.is_dir() {
        true => readers::directory(path),
        false => files::parent(path).to_owned(),
    }
}

/// The changes for one damaged file, and for later ones.
struct Plan {
    findings: Vec<String>,
    file: PathBuf,
    action: Action,
    /// The last remaining transaction.
    last: Option<Zxid>,
    /// Files after the cut, which are moved away.
    later: Vec<PathBuf>,
    /// Number of intact transactions after the cut. They are lost, unless a snapshot has them.
    lost: u64,
    /// Whether the transactions in the damaged file can be counted.
    is_readable: bool,
    /// A snapshot with later transactions than the rest of the log.
    snapshot: Option<PathBuf>,
}

enum Action {
    /// Move the whole file away.
    TakeAway,
    /// Overwrite the file with zeros from this offset on.
    CutAt(u64),
    /// Correct these checksums.
    Correct(Vec<Correction>),
}

struct Correction {
    /// The offset of the record, which begins with its checksum.
    position: u64,
    checksum: i64,
    zxid: Zxid,
}

/// The first damage in the part that `start` reads, and how to repair it.
fn plan(path: &Path, trust_bytes: bool, start: Option<&Outline>) -> Result<Option<Plan>, Box<dyn Error>> {
    let found = find_logs(path)?;
    let (files, survey) = match start {
        Some(start) => (start.order(found), Survey::after(start.snapshot.zxid)),
        None => (found, Survey::new()),
    };
    let (surveys, end) = survey.files(&files)?;
    if let (Some(start), Some(needed)) = (start, end.needs_snapshot) {
        return Err(format!(
            "a start needs a snapshot of {needed} or later, but the newest complete one is {}. Restore the missing \
             files, or name the directory with newer snapshots with --snapshots",
            start.snapshot.path.display()
        )
        .into());
    }
    let Some(first) = end.findings.iter().find(|finding| finding.severity == Severity::Corruption) else {
        return Ok(None);
    };
    let at = files.iter().position(|file| file.path == first.path).expect("the finding is about one of them");
    let (file, found) = (&files[at], &surveys[at]);
    let corruption = end.findings.iter().filter(|finding| finding.severity == Severity::Corruption);
    let findings: Vec<String> = corruption.map(finding_line).collect();

    if trust_bytes {
        let corrections = corrections(file)?;
        // A snapshot may cover the first of them.
        if corrections.iter().any(|correction| correction.position == first.offset) {
            let (file, action, last) = (file.path.clone(), Action::Correct(corrections), None);
            return Ok(Some(Plan {
                findings,
                file,
                action,
                last,
                later: Vec::new(),
                lost: 0,
                is_readable: true,
                snapshot: None,
            }));
        }
    }
    // Nothing of a segment with a damaged header can be read.
    let is_readable = found.end > 0 || found.broken.is_some();
    // A segment that ends too early for the next one is intact itself, so only the later files are moved away.
    let is_end = first.offset >= found.end && found.broken.is_none() && is_readable;
    let action = match file.kind {
        FileKind::NativeLog | FileKind::ApacheLog if is_end => Action::CutAt(found.end),
        FileKind::NativeLog if first.offset < BLOCK_BYTES as u64 => Action::TakeAway,
        FileKind::NativeLog | FileKind::ApacheLog if first.offset > 0 => Action::CutAt(first.offset),
        _ => Action::TakeAway,
    };
    let (kept, last) = match action {
        Action::CutAt(offset) => count_before(file, offset)?,
        _ => (0, None),
    };
    let last = last.or_else(|| surveys[..at].iter().rev().find_map(|survey| survey.last));
    let snapshot = start.map(|start| &start.snapshot).filter(|snapshot| Some(snapshot.zxid) > last);
    let last = last.max(snapshot.map(|snapshot| snapshot.zxid));
    let snapshot = snapshot.map(|snapshot| snapshot.path.clone());
    // Apache's files depend on each other only through their transactions, so a later file may continue from a
    // snapshot.
    let goes_on = |next: &LogFile| file.kind == FileKind::ApacheLog && Some(next.after) <= last;
    let later = if files.get(at + 1).is_some_and(goes_on) { &[] } else { &files[at + 1..] };
    let whole =
        |survey: &FileSurvey| survey.transactions + survey.beyond.as_ref().map_or(0, |beyond| beyond.transactions);
    let lost = whole(found) - kept + surveys[at + 1..][..later.len()].iter().map(whole).sum::<u64>();
    let later = later.iter().map(|file| file.path.clone()).collect();
    Ok(Some(Plan { findings, file: file.path.clone(), action, last, later, lost, is_readable, snapshot }))
}

/// The number of transactions before an offset, and the last of them.
fn count_before(file: &LogFile, offset: u64) -> Result<(u64, Option<Zxid>), Box<dyn Error>> {
    let (mut count, mut last) = (0, None);
    let Some(mut reader) = LogReader::open(file)? else { return Ok((0, None)) };
    loop {
        match reader.read()? {
            Item::Txn(entry) if entry.position < offset => {
                count += 1;
                last = Some(entry.zxid);
            }
            // A start passes over earlier damage that a snapshot covers.
            Item::Break(broken) if broken.position < offset => {}
            _ => return Ok((count, last)),
        }
    }
}

/// The corrections for records with only a wrong checksum, as long as each contains the expected transaction.
fn corrections(file: &LogFile) -> Result<Vec<Correction>, Box<dyn Error>> {
    let (mut found, mut last) = (Vec::new(), None);
    let Some(LogReader::Apache(mut reader)) = LogReader::open(file)? else { return Ok(found) };
    loop {
        match reader.read()? {
            Item::Txn(entry) => last = Some(entry.zxid),
            Item::Break(broken) if broken.is_checksum => {
                let Some(entry) = reader.take_broken()? else { return Ok(found) };
                if LoggedTxn::decode(&entry.payload).is_err() || last.is_some_and(|last| !entry.zxid.follows(last)) {
                    return Ok(found);
                }
                let checksum = i64::from(simd_adler32::adler32(&&entry.payload[..]));
                found.push(Correction { position: entry.position, checksum, zxid: entry.zxid });
                last = Some(entry.zxid);
            }
            Item::Break(_) | Item::End => return Ok(found),
        }
    }
}

impl Plan {
    fn print(&self, kept: &BackedUp) {
        for finding in &self.findings {
            say(finding);
        }
        say("");
        let file = self.file.display();
        match &self.action {
            Action::CutAt(offset) => say(format_args!("Delete everything from byte {offset} on: {file}")),
            Action::TakeAway => say(format_args!("Move away: {file}")),
            Action::Correct(corrections) => {
                for Correction { position, zxid, .. } in corrections {
                    say(format_args!("Correct the checksum of {zxid} at byte {position}: {file}"));
                }
            }
        }
        for later in &self.later {
            say(format_args!("Move away: {}", later.display()));
        }
        if !matches!(self.action, Action::Correct(_)) {
            let last = self.last.map_or("none".to_owned(), |last| last.to_string());
            say(format_args!("Last transaction after the repair: {last}"));
            let corrupt = match self.is_readable {
                true => "the corrupt part",
                false => "all transactions in the corrupt file, which cannot be read",
            };
            let covered = self.snapshot.as_ref().map(|path| format!(", except those in {}", path.display()));
            say(format_args!(
                "Lost: {corrupt}, and {} complete transactions after it{}",
                self.lost,
                covered.unwrap_or_default()
            ));
        }
        if !kept.contains(&self.file) {
            say(format_args!(
                "Each of these files is kept under another name, such as {}",
                copy_name(&self.file).display()
            ));
        }
    }

    fn carry_out(&self, kept: &mut BackedUp) -> Result<(), Box<dyn Error>> {
        for later in &self.later {
            take_away(later, kept)?;
        }
        match &self.action {
            Action::TakeAway => take_away(&self.file, kept)?,
            Action::CutAt(offset) => {
                keep_copy(&self.file, kept)?;
                cut(&self.file, *offset)?;
            }
            Action::Correct(corrections) => {
                keep_copy(&self.file, kept)?;
                correct(&self.file, corrections)?;
            }
        }
        sync_dir(&directory(&self.file))?;
        Ok(())
    }
}

/// The name of a copy, which neither server takes for a log. Apache takes any name that begins with `log.<hex>.` for
/// one.
fn copy_name(path: &Path) -> PathBuf {
    let named = |prefix: String| {
        let mut name = OsString::from(prefix);
        name.push(path.file_name().expect("a log is a file"));
        path.with_file_name(name)
    };
    let names = std::iter::once("damaged-".to_owned()).chain((2..).map(|number| format!("damaged-{number}-")));
    names.map(named).find(|name| fs::symlink_metadata(name).is_err()).expect("the numbers do not end")
}

fn take_away(path: &Path, kept: &BackedUp) -> Result<(), Box<dyn Error>> {
    if kept.contains(path) {
        return fs::remove_file(path).map_err(|error| format!("cannot delete {}: {error}", path.display()).into());
    }
    let to = copy_name(path);
    fs::rename(path, &to).map_err(|error| format!("cannot rename {} to {}: {error}", path.display(), to.display()))?;
    say(format_args!("Moved {} to {}", path.display(), to.display()));
    Ok(())
}

/// Makes a durable copy before the original is changed for the first time.
fn keep_copy(path: &Path, kept: &mut BackedUp) -> Result<(), Box<dyn Error>> {
    if !kept.insert(path.to_owned()) {
        return Ok(());
    }
    let to = copy_name(path);
    let copied = fs::copy(path, &to).and_then(|_| File::open(&to)?.sync_all());
    copied.map_err(|error| format!("cannot copy {} to {}: {error}", path.display(), to.display()))?;
    sync_dir(&directory(path))?;
    say(format_args!("Copied {} to {}", path.display(), to.display()));
    Ok(())
}

/// Overwrites the data after `offset` with zeros. Logs of both kinds end where only zeros follow, and the file keeps
/// its size.
fn cut(path: &Path, offset: u64) -> Result<(), Box<dyn Error>> {
    let bytes = Window::open(path)?.data_end()?;
    let file =
        File::options().write(true).open(path).map_err(|error| format!("cannot write {}: {error}", path.display()))?;
    let zeros = vec![0; 1 << 20];
    let mut at = offset;
    while at < bytes {
        let now = (bytes - at).min(zeros.len() as u64) as usize;
        file.write_all_at(&zeros[..now], at).map_err(|error| format!("cannot write {}: {error}", path.display()))?;
        at += now as u64;
    }
    file.sync_all().map_err(|error| format!("cannot fsync {}: {error}", path.display()))?;
    Ok(())
}

fn correct(path: &Path, corrections: &[Correction]) -> Result<(), Box<dyn Error>> {
    let written = File::options().write(true).open(path).and_then(|file| {
        for Correction { position, checksum, .. } in corrections {
            file.write_all_at(&checksum.to_be_bytes(), *position)?;
        }
        file.sync_all()
    });
    written.map_err(|error| format!("cannot write {}: {error}", path.display()).into())
}

/// The answer may come from a pipe.
fn confirm() -> Result<bool, Box<dyn Error>> {
    let asked = write!(io::stdout(), "Do it? [y/N] ").and_then(|()| io::stdout().flush());
    asked.map_err(|error| format!("standard output: {error}"))?;
    let mut answer = String::new();
    if io::stdin().lock().read_line(&mut answer)? == 0 && !io::stdin().is_terminal() {
        return Err("standard input has no answer: check this plan, and run the command again with --yes".into());
    }
    Ok(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"))
}
