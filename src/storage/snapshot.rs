//! Snapshot files: writing, listing and loading them.
//!
//! A snapshot is a file `snapshot.<zxid>` in Apache's format, named after its last transaction. It is written under a
//! name that neither this server nor Apache takes for a snapshot, then flushed, verified, and renamed. So a file with
//! the final name is always complete.
//!
//! Source: `FileSnap.java`, `FileTxnSnapLog.java`, `PurgeTxnLog.java`.

pub mod compression;
pub mod snapshot_load;

use std::borrow::Borrow;
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ringkeeper_core::tree::DataTree;
use ringkeeper_core::tree::snapshot_format::{CHUNK_BYTES, Decoded, Encoder, Framing, SnapshotSource};
use ringkeeper_core::types::Zxid;
use rustix::fs::{Advice, fadvise};
use simd_adler32::Adler32;
use tracing::{info, warn};

use self::compression::{Compression, Writer};
use self::snapshot_load::LoadError;
use crate::directory::{SNAPSHOT, UNFINISHED_SNAPSHOT};
use crate::error::{StorageError, if_there};
use crate::fs::{direct, files, readahead};
use crate::progress::ProgressThrottle;

const TEMP_SUFFIX: &str = ".tmp";

/// Most snapshots that [`load_newest`] tries, as with Apache.
const CANDIDATES_MAX: usize = 100;
/// Every snapshot ends with a seal, and every seal with these bytes: the ustring "/".
const TAIL: [u8; 5] = [0, 0, 0, 1, b'/'];
/// Bytes between two flushes of the new file, so that the log's flushes never wait behind many writes.
const FLUSH_BYTES: u64 = 8 << 20;

/// Progress of [`write()`], in bytes from the start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Progress {
    /// Bytes written.
    Written(u64),
    /// Bytes verified. All are written and flushed.
    Verified(u64),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotInfo {
    pub zxid: Zxid,
    pub path: PathBuf,
    pub bytes: u64,
    /// Duration, including the time in `progress`.
    pub elapsed: Duration,
}

/// Writes `source` durably to `<dir>/snapshot.<zxid>`. Replaces an existing file.
///
/// Calls `progress` after each chunk of about 256 KiB. It may sleep, to leave the disk to others. After an error, such
/// as a full disk, no new file is left, and existing snapshots are unchanged. Only one call at a time is allowed for a
/// directory and zxid.
pub fn write(
    dir: &Path,
    source: &SnapshotSource,
    progress: impl FnMut(Progress),
) -> Result<SnapshotInfo, StorageError> {
    write_as(dir, source, Compression::None, progress)
}

/// Like [`write()`], with compression. `progress` counts uncompressed bytes.
///
/// A version of the tree keeps the old content of all znodes that change. So an owned `source` is dropped before the
/// file is read back.
pub fn write_as(
    dir: &Path,
    source: impl Borrow<SnapshotSource>,
    compression: Compression,
    progress: impl FnMut(Progress),
) -> Result<SnapshotInfo, StorageError> {
    let name = file_name(source.borrow().tree.zxid()) + compression.suffix();
    write_named(dir, &name, source, compression, progress)
}

/// Like [`write_as()`], with this name. The file is complete and durable, or does not exist.
pub(crate) fn write_named(
    dir: &Path,
    name: &str,
    source: impl Borrow<SnapshotSource>,
    compression: Compression,
    mut progress: impl FnMut(Progress),
) -> Result<SnapshotInfo, StorageError> {
    let start = Instant::now();
    let zxid = source.borrow().tree.zxid();
    let path = dir.join(name);
    info!("Snapshotting: {zxid} to {}", path.display());

    let temp_path = dir.join(format!("{UNFINISHED_SNAPSHOT}{:x}{TEMP_SUFFIX}", zxid.0));
    let options = File::options().write(true).create_new(true).to_owned();
    let file = files::open(&temp_path, &options).map_err(StorageError::io("create", &temp_path))?;
    let temp = files::Temp { path: temp_path };
    let mut writer = Writer::new(compression, file);
    let mut encoder = Encoder::new(source.borrow(), Framing::File);
    let mut chunk = Vec::with_capacity(CHUNK_BYTES + CHUNK_BYTES / 4);
    let mut bytes = 0;
    let mut flushed = 0;
    while encoder.next_chunk(&mut chunk) {
        writer.write_all(&chunk).map_err(StorageError::io("write", &temp.path))?;
        bytes += chunk.len() as u64;
        // Starts writing after each chunk, so that a flush of the log never meets many writes.
        let _ = fadvise(writer.file(), 0, None, Advice::DontNeed);
        if bytes - flushed >= FLUSH_BYTES {
            writer.file().sync_data().map_err(StorageError::io("flush", &temp.path))?;
            flushed = bytes;
        }
        progress(Progress::Written(bytes));
    }
    let written = ContentChecksum { compression, bytes, checksum: encoder.checksum() };
    drop(source);
    let file = writer.finish().map_err(StorageError::io("write", &temp.path))?;
    files::sync(&file, &temp.path).map_err(StorageError::io("flush", &temp.path))?;
    verify(&file, &temp.path, &written, |verified| progress(Progress::Verified(verified)))?;
    let bytes = file.metadata().map_err(StorageError::io("look at", &temp.path))?.len();

    files::rename(&temp.path, &path)?;
    files::sync_dir(dir)?;
    let elapsed = start.elapsed();
    info!("Snapshot taken in {} ms", elapsed.as_millis());
    Ok(SnapshotInfo { zxid, path, bytes, elapsed })
}

/// Checksum and length of the written data.
struct ContentChecksum {
    compression: Compression,
    /// Before the compression.
    bytes: u64,
    checksum: u32,
}

/// Reads the file back, from the disk if possible, and compares its checksum. That covers all seals.
fn verify(
    file: &File,
    path: &Path,
    written: &ContentChecksum,
    mut progress: impl FnMut(u64),
) -> Result<(), StorageError> {
    // The file is not needed in the cache. If direct I/O is not possible, this makes the read use the disk too.
    let _ = fadvise(file, 0, None, Advice::DontNeed);
    let ContentChecksum { compression, bytes, checksum } = *written;
    let mut from = match direct::DirectReader::open(path, CHUNK_BYTES) {
        Ok(reader) => compression.reader(reader),
        Err(_) => compression.reader(File::open(path).map_err(StorageError::io("read", path))?),
    };
    let mut found = Adler32::new();
    let mut read = 0;
    let mut chunk = Vec::with_capacity(CHUNK_BYTES);
    loop {
        // A decompressor returns less than requested.
        chunk.clear();
        from.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut chunk).map_err(StorageError::io("read", path))?;
        if chunk.is_empty() {
            break;
        }
        found.write(&chunk);
        read += chunk.len() as u64;
        progress(read);
    }
    if (read, found.finish()) != (bytes, checksum) {
        return Err(StorageError::Corrupt {
            path: path.to_owned(),
            offset: 0,
            what: format!("{bytes} bytes were written, but the {read} bytes read back differ"),
            remedy: "Have the disk and the memory of this machine checked".to_owned(),
        });
    }
    Ok(())
}

pub fn file_name(zxid: Zxid) -> String {
    format!("{SNAPSHOT}{:x}", zxid.0)
}

/// The last transaction and the compression of a snapshot, from its name. `None` for other files.
pub fn of_name(path: &Path) -> Option<(Zxid, Compression)> {
    path.file_name().and_then(|name| name.to_str()).and_then(parse_name)
}

/// A file that looks like a snapshot: its name, and its last or first bytes, are right.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotFile {
    /// From the name of the file.
    pub zxid: Zxid,
    pub path: PathBuf,
    pub bytes: u64,
    /// The method from the name of the file.
    pub compression: Compression,
}

/// The snapshots of a directory that look complete, newest first. Only loading one shows whether it is intact.
pub fn list(dir: &Path) -> Result<Vec<SnapshotFile>, StorageError> {
    Ok(list_by_name(dir)?.into_iter().filter(looks_complete).collect())
}

/// The first of [`list`]. Reads no older snapshot.
pub fn newest(dir: &Path) -> Result<Option<SnapshotFile>, StorageError> {
    Ok(list_by_name(dir)?.into_iter().find(looks_complete))
}

/// Reads one end of the file. Logs why it does not look complete.
pub fn looks_complete(file: &SnapshotFile) -> bool {
    match looks_whole(file) {
        Ok(None) => return true,
        Ok(Some(why)) => info!("Invalid snapshot {}. {why}", file.path.display()),
        Err(error) => warn!("problem reading snap file {}: {error}", file.path.display()),
    }
    false
}

/// All files with the name of a snapshot, newest first.
pub fn list_by_name(dir: &Path) -> Result<Vec<SnapshotFile>, StorageError> {
    let mut found = Vec::new();
    for path in files::list(dir)? {
        let Some((zxid, compression)) = of_name(&path) else { continue };
        // It may have been deleted since the directory was read.
        let file = if_there(fs::symlink_metadata(&path).map_err(StorageError::io("look at", &path)))?;
        found.extend(file.map(|file| SnapshotFile { zxid, path, bytes: file.len(), compression }));
    }
    found.sort_by_key(|file| (std::cmp::Reverse(file.zxid), file.path.clone()));
    Ok(found)
}

fn parse_name(name: &str) -> Option<(Zxid, Compression)> {
    let rest = name.strip_prefix(SNAPSHOT)?;
    let (hex, compression) = match rest.split_once('.') {
        None => (rest, Compression::None),
        Some((hex, "gz")) => (hex, Compression::Gzip),
        Some((hex, "snappy")) => (hex, Compression::Snappy),
        Some(_) => return None,
    };
    if hex.starts_with(['+', '-']) {
        return None;
    }
    Some((Zxid(i64::from_str_radix(hex, 16).ok()?), compression))
}

/// Apache's quick check (`SnapStream.isValidSnapshot`). Returns the reason if the file is invalid.
fn looks_whole(named: &SnapshotFile) -> Result<Option<String>, std::io::Error> {
    let mut file = File::open(&named.path)?;
    let magic = named.compression.magic();
    if named.bytes < 10 {
        return Ok(Some(format!("too short, len = {} bytes", named.bytes)));
    }
    if magic.is_empty() {
        file.seek(SeekFrom::End(-(TAIL.len() as i64)))?;
        let mut tail = [0; TAIL.len()];
        file.read_exact(&mut tail)?;
        let why = || format!("len = {}, the last bytes are {tail:02x?} and not a seal's", named.bytes);
        return Ok((tail != TAIL).then(why));
    }
    let mut head = vec![0; magic.len()];
    file.read_exact(&mut head)?;
    Ok((head != magic).then(|| format!("the first bytes are {head:02x?}, not those of its compression")))
}

pub struct Loaded {
    pub data_tree: DataTree,
    /// Its zxid is the last transaction that is certainly in the state. A replay starts after it.
    pub file: SnapshotFile,
    /// See [`Decoded::last_recorded`]. If it is later than the file's zxid, Apache took the snapshot during writes, and
    /// the log must go at least up to it.
    pub last_recorded: Option<Zxid>,
    /// The digest of the znodes in the file.
    pub digest: u64,
    /// Whether the file records a digest, and so the end of the writes during it.
    pub has_digest: bool,
    /// See [`Decoded::unknown_acls`].
    pub unknown_acls: usize,
}

/// Loads the newest intact one of `files`, which have the order of [`list_by_name`]. `None` if there are none.
///
/// Skips a corrupt snapshot, and adds the reason to `skipped`, because the log covers the time since older ones.
/// Errors: `NoValidSnapshot` if none is intact, and `Io` if the system denies access, which says nothing about the
/// data. Apache starts with an empty tree if all of them are incomplete and there is no log, which loses the data.
///
/// With `until`, also skips snapshots that may contain later transactions.
///
/// People rename an old snapshot so that it is the newest. Under that name it would hide the log, and Apache's server
/// would load it instead of later ones. So it gets its own zxid in `files`, for [`rename_to_own_zxid`].
pub(crate) fn load_newest(
    files: &mut [SnapshotFile],
    until: Option<Zxid>,
    load: &mut dyn FnMut(&SnapshotFile) -> Result<Loaded, StorageError>,
    skipped: &mut Vec<StorageError>,
) -> Result<Option<Loaded>, StorageError> {
    let is_early = |zxid: Zxid| until.is_none_or(|until| zxid <= until);
    let mut at = files.partition_point(|file| !is_early(file.zxid));
    let mut tried = 0;
    while tried < CANDIDATES_MAX
        && let Some(file) = files.get(at)
    {
        let loaded = match looks_whole(file).map_err(StorageError::io("open", &file.path)) {
            Ok(Some(why)) => {
                info!("Invalid snapshot {}. {why}", file.path.display());
                at += 1;
                continue;
            }
            Ok(None) => load(file),
            Err(error) => Err(error),
        };
        match loaded {
            Ok(loaded) if loaded.last_recorded.is_none_or(is_early) => return Ok(Some(loaded)),
            Ok(_) => at += 1,
            Err(StorageError::Renamed { state, .. }) if state < file.zxid && !own_name(file, state).exists() => {
                files[at].zxid = state;
                files[at..].sort_by_key(|file| std::cmp::Reverse(file.zxid));
            }
            Err(error) if error.is_denial() => return Err(error),
            Err(error) => {
                warn!("problem reading snap file {}: {error}", file.path.display());
                skipped.push(error);
                at += 1;
            }
        }
        tried += 1;
    }
    let Some(directory) = files.first().and_then(|file| file.path.parent()) else { return Ok(None) };
    Err(StorageError::NoValidSnapshot { directory: directory.to_owned(), found: files.len() })
}

/// Renames a snapshot whose name has another zxid, unless that name is taken.
pub(crate) fn rename_to_own_zxid(file: &SnapshotFile) -> Result<(), StorageError> {
    let own = own_name(file, file.zxid);
    if of_name(&file.path).is_none_or(|(named, _)| named == file.zxid) || own.exists() {
        return Ok(());
    }
    files::rename(&file.path, &own)?;
    warn!("{} has the state after {}, so it is now {}", file.path.display(), file.zxid, own.display());
    files::sync_dir(file.path.parent().unwrap_or(Path::new("")))
}

fn own_name(file: &SnapshotFile, state: Zxid) -> PathBuf {
    file.path.with_file_name(file_name(state) + file.compression.suffix())
}

/// Errors: `Io`, `Corrupt`, and `Renamed` if the state is earlier than the name says.
pub fn load(file: &SnapshotFile) -> Result<Loaded, StorageError> {
    load_watched(file, |_| {})
}

/// Like `load`. Calls `watch` regularly with the number of bytes read, after decompression.
pub(crate) fn load_watched(file: &SnapshotFile, watch: impl FnMut(u64)) -> Result<Loaded, StorageError> {
    info!("Reading snapshot {}", file.path.display());
    let decoded = read(file, watch)?;
    let Decoded { data_tree, last_recorded, unknown_acls, digest } = decoded;
    let state = data_tree.tree().zxid();
    if state != file.zxid {
        return Err(StorageError::Renamed { path: file.path.clone(), state });
    }
    Ok(Loaded {
        digest: data_tree.tree().digest(),
        has_digest: digest.is_some(),
        data_tree,
        file: file.clone(),
        last_recorded,
        unknown_acls,
    })
}

fn read(file: &SnapshotFile, mut watch: impl FnMut(u64)) -> Result<Decoded, StorageError> {
    let from = File::open(&file.path).map_err(StorageError::io("open", &file.path))?;
    let from = readahead::Reader::new(from).map_err(StorageError::io("look at", &file.path))?;
    let mut pace = ProgressThrottle::default();
    let progress = |bytes| {
        watch(bytes);
        if pace.is_due() {
            info!(
                "Reading snapshot {}: {} MiB so far, of a file of {}",
                file.path.display(),
                bytes >> 20,
                file.bytes >> 20
            );
        }
    };
    snapshot_load::load(file.compression.reader(from), file.zxid, progress).map_err(|error| match error {
        LoadError::Io(source) => StorageError::Io { operation: "read", path: file.path.clone(), source },
        LoadError::Format(error) => StorageError::Corrupt {
            path: file.path.clone(),
            offset: error.offset,
            what: error.what,
            remedy: "An older snapshot and the log are used if they are there".to_owned(),
        },
    })
}

pub(crate) fn remove_temps(dir: &Path) -> Result<(), StorageError> {
    let is_ours = |name: &str| name.starts_with(UNFINISHED_SNAPSHOT) && name.ends_with(TEMP_SUFFIX);
    for path in files::list(dir)? {
        if path.file_name().and_then(|name| name.to_str()).is_some_and(is_ours) {
            info!("Removing the unfinished snapshot {}", path.display());
            files::remove(&path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use ringkeeper_testkit::TempDir;

    use super::*;
    use crate::testing::create;

    /// A state with `znodes` znodes besides the reserved ones, each from one transaction.
    fn state(znodes: i64) -> DataTree {
        let mut data_tree = DataTree::new();
        for i in 1..=znodes {
            let (header, txn) = create(i);
            data_tree.apply(&header, &txn);
        }
        data_tree
    }

    fn write_state(dir: &TempDir, znodes: i64) -> SnapshotInfo {
        write(dir.path(), &SnapshotSource::of(&state(znodes), true), |_| {}).unwrap()
    }

    #[test]
    fn the_tree_is_let_go_before_the_file_is_read_back() {
        let dir = TempDir::named("snapshot-let-go");
        let source = Rc::new(SnapshotSource::of(&state(10), true));
        let watched = Rc::downgrade(&source);
        let mut held = Vec::new();
        let note = |progress| held.push((matches!(progress, Progress::Written(_)), watched.strong_count()));
        write_as(dir.path(), source, Compression::None, note).unwrap();
        assert_eq!(held, [(true, 1), (false, 0)]);
    }

    fn newest(dir: &TempDir) -> Result<Option<Loaded>, StorageError> {
        load_newest(&mut list_by_name(dir.path())?, None, &mut load, &mut Vec::new())
    }

    #[test]
    fn compressed_snapshots_are_written_verified_and_loaded() {
        let dir = TempDir::named("snapshot-compressed");
        let data_tree = state(2000);
        let source = SnapshotSource::of(&data_tree, true);
        for (compression, name) in
            [(Compression::Gzip, "snapshot.7d0.gz"), (Compression::Snappy, "snapshot.7d0.snappy")]
        {
            let info = write_as(dir.path(), &source, compression, |_| {}).unwrap();
            assert_eq!(dir.names(), [name]);
            assert_eq!(info.bytes, fs::metadata(&info.path).unwrap().len());
            let loaded = newest(&dir).unwrap().unwrap();
            assert_eq!((loaded.file.zxid, loaded.data_tree.tree().digest()), (Zxid(2000), data_tree.tree().digest()));
            let whole = fs::read(&info.path).unwrap();
            for cut in [9, 20, whole.len() / 2, whole.len() - 1] {
                fs::write(&info.path, &whole[..cut]).unwrap();
                assert!(newest(&dir).is_err(), "{name} cut at {cut}");
            }
            fs::remove_file(&info.path).unwrap();
        }
    }

    #[test]
    fn written_snapshots_are_found_and_loaded() {
        let dir = TempDir::named("snapshot-found");
        assert!(newest(&dir).unwrap().is_none());
        write_state(&dir, 3);
        let mut last = Progress::Written(0);
        let data_tree = state(10_000);
        let info = write(dir.path(), &SnapshotSource::of(&data_tree, true), |progress| last = progress).unwrap();
        assert_eq!(last, Progress::Verified(info.bytes));
        assert_eq!(info.path, dir.path().join("snapshot.2710"));
        assert_eq!(dir.names(), ["snapshot.2710", "snapshot.3"]);

        let loaded = newest(&dir).unwrap().unwrap();
        assert_eq!((loaded.file.zxid, loaded.file.bytes, loaded.file.path), (Zxid(10_000), info.bytes, info.path));
        assert_eq!(loaded.data_tree.tree().digest(), data_tree.tree().digest());
        assert_eq!(loaded.last_recorded, Some(Zxid(10_000)));
    }

    #[test]
    fn corrupt_snapshots_are_skipped_unless_all_are_corrupt() {
        let dir = TempDir::named("snapshot-damaged");
        let paths = [3, 4, 5, 6].map(|znodes| write_state(&dir, znodes).path);
        // The newest is incomplete, the next is damaged inside, and the next has only the end of a seal.
        let bytes = fs::read(&paths[3]).unwrap();
        fs::write(&paths[3], &bytes[..bytes.len() - 1]).unwrap();
        let mut bytes = fs::read(&paths[2]).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        fs::write(&paths[2], bytes).unwrap();
        fs::write(&paths[1], b"ZKSN-\0\0\0\x01/").unwrap();
        assert_eq!(list(dir.path()).unwrap().len(), 3);
        assert_eq!(newest(&dir).unwrap().unwrap().file.zxid, Zxid(3));

        fs::write(&paths[0], b"").unwrap();
        let error = newest(&dir).err().unwrap();
        assert!(matches!(error, StorageError::NoValidSnapshot { found: 4, .. }), "{error}");
        for path in &paths[1..] {
            fs::remove_file(path).unwrap();
        }
        let error = newest(&dir).err().unwrap();
        assert!(matches!(error, StorageError::NoValidSnapshot { found: 1, .. }), "{error}");
    }

    /// Its zxid would hide all transactions of the log up to its name.
    #[test]
    fn an_old_snapshot_with_a_later_name_is_skipped() {
        let dir = TempDir::named("snapshot-renamed");
        let old = write_state(&dir, 3).path;
        write_state(&dir, 4);
        fs::copy(old, dir.path().join("snapshot.9")).unwrap();
        assert_eq!(newest(&dir).unwrap().unwrap().file.zxid, Zxid(4));
    }

    /// A member of an ensemble moves damaged data away. Data that it may not read must stay.
    #[test]
    fn a_snapshot_that_cannot_be_opened_is_not_corrupt() {
        let dir = TempDir::named("snapshot-denied");
        write_state(&dir, 3);
        // Permissions do not stop root, but a link to itself does.
        let link = dir.path().join("snapshot.4");
        std::os::unix::fs::symlink(&link, &link).unwrap();
        let error = newest(&dir).err().unwrap();
        assert!(error.is_denial() && !error.is_corruption(), "{error}");
        write_state(&dir, 5);
        assert_eq!(newest(&dir).unwrap().unwrap().file.zxid, Zxid(5), "older ones do not matter");
    }

    #[test]
    fn a_failed_write_changes_no_existing_snapshot() {
        let dir = TempDir::named("snapshot-fails");
        write_state(&dir, 3);
        let temp = dir.path().join("ringkeeper-snapshot-4.tmp");
        let error = write(dir.path(), &SnapshotSource::of(&state(4), true), |progress| {
            // A disk that loses written data.
            if matches!(progress, Progress::Written(_)) {
                File::options().write(true).open(&temp).unwrap().set_len(100).unwrap();
            }
        })
        .unwrap_err();
        assert!(matches!(error, StorageError::Corrupt { .. }), "{error}");
        assert_eq!(dir.names(), ["snapshot.3"]);
        assert!(write(&dir.path().join("absent"), &SnapshotSource::of(&state(4), true), |_| {}).is_err());
    }

    /// The list failed if a snapshot was purged at that moment. The server then kept log segments that it did not need.
    #[test]
    fn snapshots_can_be_listed_during_a_purge() {
        let dir = TempDir::named("snapshot-purged");
        let paths: Vec<PathBuf> = (0..2000).map(|i| dir.path().join(format!("{SNAPSHOT}{i:x}"))).collect();
        for path in &paths {
            fs::write(path, b"").unwrap();
        }
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for path in &paths {
                    fs::remove_file(path).unwrap();
                }
            });
            while !list_by_name(dir.path()).unwrap().is_empty() {}
        });
    }

    #[test]
    fn only_unfinished_snapshots_are_removed() {
        let dir = TempDir::named("snapshot-left");
        let others =
            ["currentEpoch", "log.1", "snapshot", "snapshot.", "snapshot.-5", "snapshot.5.tmp", "snapshot.xyz"];
        for name in others.iter().chain(&["ringkeeper-snapshot-5.tmp"]) {
            fs::write(dir.path().join(name), b"0123456789\0\0\0\x01/").unwrap();
        }
        remove_temps(dir.path()).unwrap();
        assert!(newest(&dir).unwrap().is_none());
        assert_eq!(dir.names(), others);
    }
}
