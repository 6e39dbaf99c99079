//! `purge`: Apache's PurgeTxnLog, with its arguments, texts and exit codes, for its files and for this server's.

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};

use ringkeeper_common::time::format_local;
use ringkeeper_storage::directory::DataDirs;
use ringkeeper_storage::fs::files::modified_ms;
use ringkeeper_storage::history::purge::{self, Purgeable, Purger};
use ringkeeper_storage::meta::coverage;

use super::{Console, EXIT_FAILURE, EXIT_OK};

/// The least number of snapshots to keep.
const COUNT_MIN: usize = 3;

/// The arguments. [`purge()`] checks them, so that errors have Apache's words.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub(super) struct Arguments {
    /// dataLogDir and dataDir, or dataDir alone, without /version-2
    #[arg(value_name = "DIR")]
    dirs: Vec<PathBuf>,
    /// The number of snapshots to keep, at least 3. The logs after them stay too
    #[arg(short = 'n', value_name = "COUNT", allow_hyphen_values = true)]
    count: Option<String>,
}

/// Executes the command. It takes no lock, so a server may run or start meanwhile.
pub(super) fn purge(arguments: &Arguments, console: &mut Console<'_>) -> io::Result<u8> {
    let (log_dir, data_dir, keep) = match check(arguments) {
        Ok(checked) => checked,
        Err(what) => {
            if let Some(what) = what {
                writeln!(console.err, "{what}")?;
            }
            write_usage(console)?;
            return Ok(EXIT_FAILURE);
        }
    };
    let dirs = DataDirs { snapshots: data_dir.join("version-2"), log: log_dir.join("version-2") };
    match purge_once(&dirs, keep, console) {
        Ok(()) => Ok(EXIT_OK),
        Err(error) => writeln!(console.err, "{error}").map(|()| EXIT_FAILURE),
    }
}

fn check(Arguments { dirs, count }: &Arguments) -> Result<(&Path, &Path, usize), Option<String>> {
    let (log_dir, data_dir) = match &dirs[..] {
        [dir] => (dir, dir),
        [log_dir, data_dir] => (log_dir, data_dir),
        _ => return Err(None),
    };
    if let Some(missing) = [log_dir, data_dir].into_iter().find(|dir| !dir.exists()) {
        let absolute = std::path::absolute(missing).unwrap_or_else(|_| missing.clone());
        return Err(Some(format!("Path '{}' does not exist. ", absolute.display())));
    }
    let count = count.as_ref().ok_or(None)?;
    let number: i32 = count.parse().map_err(|_| Some(format!("'{count}' can not be parsed to integer.")))?;
    let keep = usize::try_from(number).ok().filter(|keep| *keep >= COUNT_MIN);
    let keep = keep.ok_or_else(|| Some(format!("count should be greater than or equal to {COUNT_MIN}")))?;
    Ok((log_dir, data_dir, keep))
}

fn write_usage(console: &mut Console<'_>) -> io::Result<()> {
    writeln!(console.out, "Usage:")?;
    writeln!(console.out, "PurgeTxnLog dataLogDir [snapDir] -n count")?;
    writeln!(console.out, "\tdataLogDir -- path to the txn log directory")?;
    writeln!(console.out, "\tsnapDir -- path to the snapshot directory")?;
    writeln!(
        console.out,
        "\tcount -- the number of old snaps/logs you want to keep, value should be greater than or equal to {COUNT_MIN}"
    )
}

fn purge_once(dirs: &DataDirs, keep: usize, console: &mut Console<'_>) -> Result<(), Box<dyn Error>> {
    if !dirs.snapshots.is_dir() || !dirs.log.is_dir() {
        // Apache creates the directories, and finds nothing in them.
        return Ok(writeln!(console.err, "There is no version-2 below the directory: nothing to purge")?);
    }
    let Purgeable { files, corrupt } = purge::find_purgeable(dirs, keep, Purger::Command)?;
    for error in corrupt {
        writeln!(console.err, "A snapshot that stays does not count: {error}")?;
    }
    for path in &files {
        writeln!(console.out, "Removing file: {}\t{}", modified(path), path.display())?;
    }
    coverage::record_pruning(dirs, &files)?;
    purge::remove(&files)?;
    Ok(())
}

/// The time of the last change of a file, as Java writes it.
fn modified(path: &Path) -> String {
    format_local(modified_ms(path).unwrap_or(0), "%b %-d, %Y, %-I:%M:%S %p")
}
