//! `convert`: writes the same transactions in the other format.

use std::error::Error;
use std::fs;
use std::hash::{BuildHasher as _, RandomState};

use ringkeeper_core::types::Zxid;
use ringkeeper_storage::apache::convert::{self, ApacheLogsWriter, NativeLogWriter, Step, WrittenLog};
use ringkeeper_storage::directory::DataDirs;
use ringkeeper_storage::error::StorageError;
use ringkeeper_storage::fs::files;
use ringkeeper_storage::history::fork;
use ringkeeper_storage::log::apache_guard;
use ringkeeper_storage::readers::{Entry, find_logs};
use ringkeeper_tools::counted::counted;
use ringkeeper_tools::offline::progress::Progress;
use ringkeeper_tools::offline::{Verdict, say};

use crate::omissions::Omissions;
use crate::options::{ConvertOptions, FilterOptions, Format};

pub fn run(options: &ConvertOptions) -> Result<Verdict, Box<dyn Error>> {
    let log = DataDirs::at(&options.path, None).log;
    let files = find_logs(&log)?;
    fork::refuse(&files)?;
    let is_file =
        options.to == Format::Apache && files.len() == 1 && !options.output.is_dir() && options.path.is_file();
    let dir = match is_file {
        true => files::parent(&options.output),
        false => &options.output,
    };
    fs::create_dir_all(dir).map_err(|error| format!("cannot create {}: {error}", dir.display()))?;
    let mut writer = match options.to {
        Format::Apache => {
            let mut writer = ApacheLogsWriter::new(dir);
            writer.next_path = is_file.then(|| options.output.clone());
            Writer::Apache(writer)
        }
        Format::Native => Writer::Native(NativeLogWriter::new(dir, options.sequence, options.segment_bytes, salt)),
    };
    // Written first, so that the log never exists without it.
    if options.to == Format::Apache
        && !is_file
        && options.from.is_none()
        && let Some(path) = convert::leave_first_snapshot(&files, dir)?
    {
        say(format_args!("{}: the empty snapshot before the log, which Apache needs to start", path.display()));
    }
    let is_wanted = |entry: &Entry| {
        options.from.is_none_or(|from| entry.zxid >= from) && options.until.is_none_or(|until| entry.zxid <= until)
    };
    let sizes = files.iter().map(|file| fs::metadata(&file.path).map_or(0, |metadata| metadata.len()));
    let mut progress = Progress::new(sizes.sum(), false);
    // Earlier damage does not matter.
    let after = options.from.map_or(Zxid::ZERO, |from| Zxid((from.0 - 1).max(0)));
    let range = FilterOptions::between(options.from, options.until);
    let (mut omissions, mut is_new_file) = (Omissions::new(&options.path, &range), true);
    convert::each(&files, after, |file, step| match step {
        Step::Txn(entry) => {
            if std::mem::take(&mut is_new_file) {
                omissions.coverage.begin_file(file);
            }
            omissions.coverage.add(entry);
            progress.at(entry.end);
            if is_wanted(entry) { writer.append(entry) } else { Ok(()) }
        }
        Step::FileEnds(bytes) => {
            is_new_file = true;
            progress.file_done(bytes);
            writer.file_ends()
        }
    })?;
    let written = writer.finish()?;
    drop(progress);
    for WrittenLog { path, first, last, transactions } in &written {
        say(format_args!("{}: {}, {first} to {last}", path.display(), counted(*transactions, "transaction")));
    }
    let verdict = omissions.coverage.first().map_or(Verdict::Fine, |_| omissions.report());
    if written.is_empty() {
        return Err("there are no transactions to write".into());
    }
    let is_in_place = log.canonicalize().ok() == dir.canonicalize().ok();
    if options.to == Format::Apache && is_in_place && options.until.is_none() {
        apache_guard::remove(dir)?;
    }
    Ok(verdict)
}

enum Writer {
    /// Writes one Apache file for each input file.
    Apache(ApacheLogsWriter),
    Native(NativeLogWriter),
}

impl Writer {
    fn append(&mut self, entry: &Entry) -> Result<(), StorageError> {
        match self {
            Writer::Native(writer) => writer.append(entry.zxid, &entry.payload),
            Writer::Apache(writer) => writer.append(entry.zxid, &entry.payload),
        }
    }

    fn file_ends(&mut self) -> Result<(), StorageError> {
        match self {
            Writer::Apache(writer) => writer.file_ends(),
            Writer::Native(_) => Ok(()),
        }
    }

    fn finish(self) -> Result<Vec<WrittenLog>, StorageError> {
        match self {
            Writer::Native(writer) => writer.finish(),
            Writer::Apache(writer) => writer.finish(),
        }
    }
}

/// A random number for the checksums of a segment. Each `RandomState` has new keys.
fn salt() -> u64 {
    RandomState::new().hash_one(0)
}
