//! `backup`: copies a server's data, so that every state since the first copy can be restored.
//!
//! ```text
//! BACKUP/snapshot.<zxid>    the newest snapshot at the time of each backup, as the server wrote it
//! BACKUP/log.<zxid>         the transactions since the previous backup, in Apache's format. The first log begins with
//!                           the last transaction of the snapshot
//! ```
//!
//! Both servers can start on such a directory. `at`, `restore` and `export` can read it.

use std::error::Error;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use ringkeeper_core::types::Zxid;
use ringkeeper_storage::apache::convert::{self, ApacheLogsWriter, Step, WrittenLog};
use ringkeeper_storage::directory::DataDirs;
use ringkeeper_storage::error::StorageError;
use ringkeeper_storage::fs::files;
use ringkeeper_storage::history::fork::{self, Side};
use ringkeeper_storage::open::{Sources, inspect_without_tree};
use ringkeeper_storage::readers::{LogFile, directory, find_logs};
use ringkeeper_storage::snapshot::{self, SnapshotFile};
use ringkeeper_tools::counted::counted;
use ringkeeper_tools::offline::{Verdict, say};
use rustix::fs::{FlockOperation, flock};

use crate::options::BackupOptions;
use crate::state::{PointInTime, inspect, logs_of, state, wanted};

/// A running server may recycle a log file or delete a snapshot during the copy, which then starts again.
const ATTEMPTS: usize = 3;
/// Prefix of an unfinished copy of a snapshot.
const UNFINISHED: &str = "copying-";

pub fn run(options: &BackupOptions) -> Result<Verdict, Box<dyn Error>> {
    let BackupOptions { directory: source, log, output } = options;
    if output.join("version-2").exists() {
        return Err(format!("{} has the data of a server: choose another directory", output.display()).into());
    }
    fs::create_dir_all(output).map_err(|error| format!("cannot create {}: {error}", output.display()))?;
    let lock = File::open(output).map_err(|error| format!("cannot open {}: {error}", output.display()))?;
    flock(&lock, FlockOperation::NonBlockingLockExclusive)
        .map_err(|_| format!("{} is in use by another backup, or by a server", output.display()))?;
    let has_data = directory(source).join("version-2").exists()
        || !snapshot::list_by_name(&directory(source))?.is_empty()
        || Sources::find(&DataDirs::at(source, log.as_deref())).is_ok_and(|it| !it.snapshots.is_empty())
        || logs_of(source, log.as_deref()).is_ok();
    if !has_data {
        let why = "it has no snapshots and no log of a server. Name its dataDir";
        return Err(format!("{} is no data directory: {why}", source.display()).into());
    }
    let mut attempt = 1;
    let copied = loop {
        match copy(source, log.as_deref(), output, attempt == ATTEMPTS) {
            Err(error) if attempt < ATTEMPTS => eprintln!("{error}; trying again"),
            copied => break copied?,
        }
        attempt += 1;
    };
    // Read the backup like a restore, and compare.
    let found = state(output, None, PointInTime::Last)?;
    let there = inspect(source, log.as_deref(), PointInTime::After(found.tree().zxid()))?;
    if found.tree().digest() != there.state.data_tree.tree().digest() {
        return Err(format!(
            "{} has another state at {} than {}: start a backup in a new directory",
            output.display(),
            found.tree().zxid(),
            source.display()
        )
        .into());
    }
    for path in &copied.snapshots {
        say(format_args!("{}: new", path.display()));
    }
    for WrittenLog { path, first, last, transactions } in &copied.logs {
        say(format_args!("{}: {}, {first} to {last}", path.display(), counted(*transactions, "transaction")));
    }
    if let Some(why) = there.objection() {
        let (last, output) = (found.tree().zxid(), output.display());
        eprintln!("{why}. So {output} may be incomplete: it ends with {last}. In an ensemble, back up another member");
        return Ok(Verdict::Found);
    }
    // Only ringkeeper notes its dataLogDir.
    if log.is_none() && logs_of(source, None).is_err() && inspect_without_tree(&DataDirs::at(source, None))?.is_none() {
        let (source, last) = (source.display(), found.tree().zxid());
        eprintln!("{source} has no log, so the backup lacks any write after {last}. Name the dataLogDir with --log");
        return Ok(Verdict::Found);
    }
    say(format_args!(
        "{}: checked, up to {}, {}",
        output.display(),
        found.tree().zxid(),
        counted(found.tree().node_count(), "znode")
    ));
    Ok(if copied.has_gap { Verdict::Found } else { Verdict::Fine })
}

#[derive(Default)]
struct Copied {
    snapshots: Vec<PathBuf>,
    logs: Vec<WrittenLog>,
    /// Some states since the last backup cannot be restored.
    has_gap: bool,
}

/// `passes_corruption`: if the log is damaged, continue with the next snapshot that the server can start from. Before
/// that, the reason may be a file that the server recycled during the copy.
fn copy(source: &Path, log: Option<&Path>, output: &Path, skips_corruption: bool) -> Result<Copied, Box<dyn Error>> {
    let sources = Sources::find(&DataDirs::at(source, log))?;
    let mut logs = match logs_of(source, log) {
        Err(StorageError::Unsupported { .. }) => Vec::new(),
        logs => logs?,
    };
    fork::refuse(&logs)?;
    logs.retain(|_| sources.has_log(Side::Native));
    let mut copied = Copied::default();
    let there = snapshot::complete(sources.snapshots);
    let Some(newest) = there.first() else {
        return Err(format!(
            "there is no snapshot in {}: the server writes one soon after its start",
            source.display()
        )
        .into());
    };
    // A restored state is in no log, so the transactions after it need its snapshot.
    let has = snapshot::list(output)?.first().map_or(newest.zxid, |last| last.zxid);
    let restored = there[1..].iter().filter(|file| file.zxid > has && file.zxid.counter() == u32::MAX);
    for file in restored.chain([newest]) {
        copied.snapshots.extend(copy_snapshot(file, output)?);
    }
    let oldest = oldest(output)?;
    let logged = last_logged(output)?;
    let mut have = match logged {
        Some(last) => last.max(oldest),
        // The last transaction of the snapshot tells since when its state holds. A restore as of a time needs that.
        None => Zxid((oldest.0 - 1).max(0)),
    };
    let missed = |from: Zxid, to: Zxid| {
        eprintln!(
            "The server does not have the transactions between {from} and {to} any more. The states between them cannot \
             be restored. Make backups more often, and before each restore"
        );
    };
    // A segment names the transaction before its first one. Without that, a gap before a new epoch would not show.
    let first = wanted(&logs, have, Zxid(i64::MAX)).first().cloned();
    if let Some(begin) = first.filter(|file| file.sequence.is_some()).map(|file| file.after)
        && logged.is_some()
        && begin > have
    {
        let later: Vec<&SnapshotFile> = there.iter().filter(|file| file.zxid >= begin).collect();
        for file in &later {
            copied.snapshots.extend(copy_snapshot(file, output)?);
        }
        // Later transactions belong to this snapshot.
        let base = later.last().map_or(newest.zxid, |oldest| oldest.zxid);
        missed(have, base);
        // A restore removes the log on purpose.
        (have, copied.has_gap) = (base, begin.counter() != u32::MAX);
    }
    let begin = have;
    loop {
        let mut writer = ApacheLogsWriter::new(output);
        let read = convert::each(&wanted(&logs, have, Zxid(i64::MAX)), have, |_, step| match step {
            Step::Txn(entry) => writer.append(entry.zxid, &entry.payload),
            Step::FileEnds(_) => Ok(()),
        });
        let error = match read {
            Err(error) if skips_corruption && error.is_corruption() => error,
            read => {
                read?;
                copied.logs.extend(writer.finish()?);
                break;
            }
        };
        let written = writer.finish()?;
        let last = written.last().map_or(have, |written| written.last);
        let Some(next) = there.iter().rfind(|file| file.zxid > last) else { return Err(error.into()) };
        eprintln!("{error}. The states between {last} and {} cannot be restored", next.zxid);
        copied.logs.extend(written);
        copied.snapshots.extend(copy_snapshot(next, output)?);
        (have, copied.has_gap) = (next.zxid, true);
    }
    if let Some(WrittenLog { first, .. }) = copied.logs.first()
        && logged.is_some()
        && have == begin
        && !first.follows(have)
    {
        missed(have, *first);
        copied.has_gap = true;
    }
    File::open(output)?.sync_all()?;
    Ok(copied)
}

/// Copies a snapshot of the server. Returns its new path, or `None` if the backup already has it.
fn copy_snapshot(file: &SnapshotFile, output: &Path) -> Result<Option<PathBuf>, Box<dyn Error>> {
    let target = output.join(snapshot::file_name(file.zxid) + file.compression.suffix());
    if target.exists() {
        return Ok(None);
    }
    let unfinished = output.join(format!("{UNFINISHED}{:x}", file.zxid.0));
    files::copy(&file.path, &unfinished)?;
    files::rename(&unfinished, &target)?;
    Ok(Some(target))
}

/// The first state in the backup.
fn oldest(output: &Path) -> Result<Zxid, StorageError> {
    Ok(snapshot::list(output)?.last().map_or(Zxid::ZERO, |oldest| oldest.zxid))
}

/// The last transaction in the backup's logs.
fn last_logged(output: &Path) -> Result<Option<Zxid>, Box<dyn Error>> {
    let logs: Vec<LogFile> = match find_logs(output) {
        Err(StorageError::Unsupported { .. }) => return Ok(None),
        logs => logs?,
    };
    let mut last = None;
    convert::each(&logs[logs.len() - 1..], Zxid::ZERO, |_, step| {
        if let Step::Txn(entry) = step {
            last = Some(entry.zxid);
        }
        Ok(())
    })?;
    Ok(last)
}
