//! `convert`: writes a snapshot with another compression, or in the form of another release.

use std::error::Error;
use std::fs::{self, File};
use std::io::{BufReader, Read as _, Seek as _};
use std::path::Path;

use ringkeeper_storage::fs::files::{self, Temp};
use ringkeeper_storage::readers::SnapshotReader;
use ringkeeper_storage::snapshot;
use ringkeeper_storage::snapshot::compression::{Compression, Writer};
use ringkeeper_tools::offline::progress::Progress;
use ringkeeper_tools::offline::{Verdict, print_line};

use crate::options::{ConvertOptions, Method, Release};

/// Bytes per step of the copy.
const CHUNK_BYTES: u64 = 256 << 10;

pub fn run(options: &ConvertOptions) -> Result<Verdict, Box<dyn Error>> {
    let file = &options.file;
    let Some((zxid, _)) = snapshot::of_name(file) else {
        return Err(
            format!("{}: a snapshot is named snapshot.<zxid>, as both servers expect it", file.display()).into()
        );
    };
    let bytes = fs::metadata(file).map_err(|error| format!("cannot look at {}: {error}", file.display()))?.len();
    let mut progress = Progress::new(2 * bytes, false);
    // Checks all of it first, so that a damaged snapshot is not copied.
    let mut reader = SnapshotReader::open(file)?;
    while reader.read()?.is_some() {
        progress.at(reader.position());
    }
    progress.file_done(bytes);
    let compression = match options.compression {
        Some(Method::None) => Compression::None,
        Some(Method::Gz) => Compression::Gzip,
        Some(Method::Snappy) => Compression::Snappy,
        None => reader.compression(),
    };
    let content_bytes = content_bytes(&reader.sections.seals, options.form);
    fs::create_dir_all(&options.output)
        .map_err(|error| format!("cannot create {}: {error}", options.output.display()))?;
    let target = options.output.join(snapshot::file_name(zxid) + compression.suffix());
    if target.exists() {
        return Err(format!("{} exists already, and is not replaced", target.display()).into());
    }
    // Neither server takes this name for a snapshot.
    let temp = Temp { path: options.output.join(format!("converting-{:x}.tmp", zxid.0)) };
    write((file, reader.compression()), (&temp.path, compression), content_bytes, &mut progress)?;
    let mut written = SnapshotReader::open(&temp.path)?;
    while written.read()?.is_some() {}
    // A link instead of a rename, because that never replaces a file.
    fs::hard_link(&temp.path, &target).map_err(|error| format!("cannot make {}: {error}", target.display()))?;
    drop(temp);
    files::sync_dir(&options.output)?;
    print_line(format_args!("{}: {} bytes", target.display(), written.bytes()));
    Ok(Verdict::Fine)
}

/// How much of the content a release uses. Parts that it does not know are at the end, after a seal.
fn content_bytes(seals: &[u64], form: Release) -> u64 {
    let parts = match form {
        Release::V35 => 1,
        Release::V36 => 2,
        Release::V39 => 3,
    };
    seals.iter().take(parts).next_back().copied().expect("a snapshot that was read to its end has a seal")
}

fn write(
    (from, old_compression): (&Path, Compression),
    (to, compression): (&Path, Compression),
    mut left: u64,
    progress: &mut Progress,
) -> Result<(), Box<dyn Error>> {
    let failed = |error: std::io::Error| format!("cannot write {}: {error}", to.display());
    let file = File::options().read(true).write(true).create_new(true).open(to).map_err(failed)?;
    let unreadable = |error: std::io::Error| format!("cannot read {}: {error}", from.display());
    let source = File::open(from).map_err(unreadable)?;
    let mut content = old_compression.reader(BufReader::new(&source));
    let mut writer = Writer::new(compression, file);
    while left > 0 {
        let mut chunk = vec![0; left.min(CHUNK_BYTES) as usize];
        content.read_exact(&mut chunk).map_err(unreadable)?;
        writer.write_all(&chunk).map_err(failed)?;
        left -= chunk.len() as u64;
        progress.at((&source).stream_position().map_err(unreadable)?);
    }
    writer.finish().and_then(|file| file.sync_all()).map_err(failed)?;
    Ok(())
}
