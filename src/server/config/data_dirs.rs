//! Checks the data directories before the server runs, and creates missing ones.
//!
//! Start-up first checks everything without writing. It creates missing directories only after the whole configuration
//! is valid and the client port is bound, so a failed start leaves no trace.

use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf, absolute};
use std::{fs, io};

use ringkeeper_storage::directory::{
    APACHE_LOG, LOG_DIR, LOG_MOUNT, LOG_OWNER, SEGMENT, SNAPSHOT, is_marker_for_apache, is_same_dir, recorded_log_dir,
    recorded_path,
};
use ringkeeper_storage::meta::accepted_loss;
use ringkeeper_storage::open::{self, put_back};
use ringkeeper_storage::readers::{FileKind, last_logged};
use ringkeeper_storage::snapshot;
use rustix::fs::{Access, access};

use super::Config;
use super::dynamic;
use super::error::{DirKind, StartError};

/// Whether the server can work in its two directories. Reads only.
///
/// Errors: every variant of [`StartError`]. A missing directory is allowed if `datadir.autocreate` is true and its
/// nearest existing parent is writable.
///
/// Source: the constructor of `FileTxnSnapLog`, in its order: the log directory, the snapshot directory, then their
/// contents. Only this server also finds a log in the previous `dataLogDir`, and a member's data under a standalone
/// configuration.
pub fn check_data_dirs(config: &Config) -> Result<(), StartError> {
    let log = config.log_dir();
    let snapshot = config.snapshot_dir();
    check_dir(DirKind::Log, &log, config.data_dir_autocreate)?;
    check_dir(DirKind::Snapshot, &snapshot, config.data_dir_autocreate)?;
    // Only the loaded state shows whether an acceptance counts.
    if config.ensemble.is_none() && open::belongs_to_member(&config.data_dirs()) && !accepted_loss::has_split(&snapshot)
    {
        return Err(StartError::MemberData { dirs: config.data_dirs() });
    }
    let has_segments = first_named(&log, SEGMENT).is_some();
    if !is_same_dir(&log, &snapshot) {
        if let Some(file) = first_named(&log, SNAPSHOT) {
            return Err(StartError::SnapshotInLogDir { file });
        }
        if let Some(file) = first_named(&snapshot, APACHE_LOG).or_else(|| first_named(&snapshot, SEGMENT)) {
            return Err(StartError::LogInSnapshotDir { file, log_dir: log, is_second: has_segments });
        }
    }
    if let Some(file) = log_left_behind(&snapshot, &log)
        && (!has_segments
            || file.parent().and_then(|dir| last_logged(dir, FileKind::NativeLog))
                > last_logged(&log, FileKind::NativeLog))
    {
        return Err(StartError::LogLeftBehind { file, log_dir: log });
    }
    if put_back::is_older_log(&config.data_dirs()) {
        return Err(StartError::OlderLogPutBack { log_dir: log });
    }
    match recorded_path(&snapshot, LOG_MOUNT).filter(|mount| !is_mount_point(mount)) {
        Some(mount) if !has_current_log(&log, &snapshot) => {
            Err(StartError::LogNotMounted { mount, note: snapshot.join(LOG_MOUNT) })
        }
        _ => Ok(()),
    }
}

/// Whether there is a log that reaches the newest snapshot. A mount point may hide an old log, from the time before the
/// file system was mounted there.
fn has_current_log(log: &Path, snapshot: &Path) -> bool {
    let newest = snapshot::list_by_name(snapshot).ok().and_then(|files| Some(files.first()?.zxid));
    let has = |prefix| first_named(log, prefix).is_some();
    let reaches = |kind| last_logged(log, kind) >= newest;
    has(SEGMENT) && reaches(FileKind::NativeLog) || has(APACHE_LOG) && reaches(FileKind::ApacheLog)
}

/// Saves beside the snapshots where the log is. The caller must have locked the directories.
///
/// Errors: [`StartError::CannotWrite`].
pub fn note_log_dir(config: &Config) -> Result<(), StartError> {
    let log = config.log_dir();
    let dir = config.snapshot_dir();
    let is_apart = !is_same_dir(&log, &dir);
    let find = || -> io::Result<_> {
        let of_log = mount_point(&log)?;
        let of_snapshots = mount_point(&dir)?;
        let has_own_mount = of_log != of_snapshots && of_log != Path::new("/");
        let if_apart = |dir: &Path| is_apart.then(|| absolute(dir)).transpose();
        Ok((if_apart(&dir)?, if_apart(&log)?, has_own_mount.then_some(of_log)))
    };
    let noted = find().and_then(|(owner, log_dir, log_mount)| {
        note(&dir.join(LOG_DIR), log_dir.as_deref())?;
        note(&dir.join(LOG_OWNER), owner.as_deref())?;
        note(&dir.join(LOG_MOUNT), log_mount.as_deref())
    });
    noted.map_err(|cause| StartError::CannotWrite { kind: DirKind::Snapshot, dir, cause })
}

/// Writes a path into a file, or removes the file.
fn note(file: &Path, path: Option<&Path>) -> io::Result<()> {
    let noted = match path {
        Some(path) => dynamic::replace(file, path.as_os_str().as_bytes()),
        None => dynamic::remove(file),
    };
    noted.map_err(|error| error.source)
}

/// The first log segment in the previous log directory, if `dataLogDir` has changed since the last start.
fn log_left_behind(snapshot: &Path, log: &Path) -> Option<PathBuf> {
    let before = recorded_log_dir(snapshot)?;
    if is_same_dir(&before, log) { None } else { first_named(&before, SEGMENT) }
}

/// The highest directory above `path` that is on the same device.
fn mount_point(path: &Path) -> io::Result<PathBuf> {
    let path = path.canonicalize()?;
    let device = fs::metadata(&path)?.dev();
    let is_on_it = |above: &&Path| fs::metadata(above).is_ok_and(|found| found.dev() == device);
    Ok(path.ancestors().take_while(is_on_it).last().unwrap_or(&path).to_path_buf())
}

fn is_mount_point(path: &Path) -> bool {
    mount_point(path).is_ok_and(|found| found == path)
}

/// Creates missing data directories durably: the parent of each new entry is synced.
///
/// Errors: [`StartError::CannotCreate`]. Call it after [`check_data_dirs`] and after binding the client port.
pub fn create_data_dirs(config: &Config) -> Result<(), StartError> {
    for (kind, dir) in [(DirKind::Log, config.log_dir()), (DirKind::Snapshot, config.snapshot_dir())] {
        create_dir(&dir).map_err(|cause| StartError::CannotCreate { kind, dir, cause: cause.to_string() })?;
    }
    Ok(())
}

fn check_dir(kind: DirKind, dir: &Path, autocreate: bool) -> Result<(), StartError> {
    let dir_owned = || dir.to_path_buf();
    match usable(dir) {
        Ok(()) => Ok(()),
        Err(cause) if cause.kind() != io::ErrorKind::NotFound => {
            Err(StartError::CannotWrite { kind, dir: dir_owned(), cause })
        }
        Err(_) if !autocreate => Err(StartError::Missing { kind, dir: dir_owned() }),
        Err(_) => {
            let above = nearest_existing(dir);
            usable(&above).map_err(|cause| StartError::CannotCreate {
                kind,
                dir: dir_owned(),
                cause: format!("{}: {cause}", above.display()),
            })
        }
    }
}

/// Whether the process may list the directory and create files in it.
fn usable(dir: &Path) -> io::Result<()> {
    if !fs::metadata(dir)?.is_dir() {
        return Err(io::ErrorKind::NotADirectory.into());
    }
    access(dir, Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK).map_err(io::Error::from)
}

/// The closest existing parent directory of `dir`; at worst the working directory or the root.
fn nearest_existing(dir: &Path) -> PathBuf {
    dir.ancestors()
        .skip(1)
        .find(|above| above.as_os_str().is_empty() || above.symlink_metadata().is_ok())
        .filter(|above| !above.as_os_str().is_empty())
        .unwrap_or(Path::new("."))
        .to_path_buf()
}

/// The first file of the directory whose name begins with `prefix`; `None` if the directory does not exist.
fn first_named(dir: &Path, prefix: &str) -> Option<PathBuf> {
    let mut names: Vec<PathBuf> = fs::read_dir(dir)
        .ok()?
        .filter_map(Result::ok)
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix))
        .map(|entry| entry.path())
        .filter(|path| !is_marker_for_apache(path))
        .collect();
    names.sort();
    names.into_iter().next()
}

fn create_dir(dir: &Path) -> io::Result<()> {
    let missing: Vec<&Path> =
        dir.ancestors().take_while(|part| !part.as_os_str().is_empty() && !part.exists()).collect();
    for part in missing.into_iter().rev() {
        match fs::create_dir(part) {
            Err(cause) if cause.kind() != io::ErrorKind::AlreadyExists => return Err(cause),
            _ => fs::File::open(nearest_existing(part))?.sync_all()?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use ringkeeper_testkit::TempDir;

    use super::*;

    /// Creates `files` in a fresh directory `@`, checks the settings, and compares the message.
    #[track_caller]
    fn check(settings: &str, files: &[&str], expected: &str) {
        let scratch = TempDir::new();
        for file in files {
            scratch.write(file, "");
        }
        let root = scratch.path().display().to_string();
        let config = Config::parse(settings.replace('@', &root).as_bytes(), Path::new("zoo.cfg")).unwrap().config;
        let before = scratch.files();
        let found = match check_data_dirs(&config) {
            Ok(()) => "ok".to_string(),
            Err(error) => error.to_string().replace(&root, "@"),
        };
        assert_eq!(found, expected);
        assert_eq!(scratch.files(), before, "the check wrote something");
        if found == "ok" {
            create_data_dirs(&config).unwrap();
            assert!(config.log_dir().is_dir() && config.snapshot_dir().is_dir());
            check_data_dirs(&config).unwrap();
        }
    }

    #[test]
    fn missing_directories() {
        check("dataDir=@/a/b\ndataLogDir=@/c", &[], "ok");
        check(
            "dataDir=@/a\ndatadir.autocreate=false",
            &[],
            "Missing data directory @/a/version-2, automatic data directory creation is disabled \
             (zookeeper.datadir.autocreate is false). Please create this directory manually.",
        );
        check(
            "dataDir=@/a\ndataLogDir=@/b\ndatadir.autocreate=false",
            &["b/version-2/log.1"],
            "Missing snap directory @/a/version-2, automatic data directory creation is disabled \
             (zookeeper.datadir.autocreate is false). Please create this directory manually.",
        );
        check("dataDir=@/a\ndatadir.autocreate=false", &["a/version-2/log.1"], "ok");
    }

    #[test]
    fn a_file_in_the_way() {
        check(
            "dataDir=@/file/a",
            &["file"],
            "Cannot write to data directory @/file/a/version-2: Not a directory (os error 20)",
        );
        check("dataDir=@/a", &["a/version-2"], "Cannot write to data directory @/a/version-2: not a directory");
    }

    #[test]
    fn logs_and_snapshots_keep_apart_only_if_the_directories_differ() {
        let both = &["a/version-2/log.1", "a/version-2/snapshot.0"];
        check("dataDir=@/a", both, "ok");
        check("dataDir=@/a\ndataLogDir=@/a", both, "ok");
        check(
            "dataDir=@/b\ndataLogDir=@/a",
            both,
            "Log directory has snapshot files. Check if dataLogDir and dataDir configuration is correct. \
             Found @/a/version-2/snapshot.0",
        );
        check(
            "dataDir=@/a\ndataLogDir=@/b",
            both,
            "Snapshot directory has log files. Check if dataLogDir and dataDir configuration is correct. \
             Found @/a/version-2/log.1. Move log.* and ringlog.* from there to @/b/version-2",
        );
        check("dataDir=@/a\ndataLogDir=@/b", &["a/version-2/snapshot.0", "b/version-2/log.1", "a/myid"], "ok");
    }

    /// Writes since the last snapshot are only in the log.
    #[test]
    fn a_log_that_stayed_where_it_was_stops_the_start() {
        let wrong = "Snapshot directory has log files. Check if dataLogDir and dataDir configuration is correct. \
                     Found @/a/version-2/ringlog.1";
        let config = "dataDir=@/a\ndataLogDir=@/b";
        let both = &["a/version-2/snapshot.0", "a/version-2/ringlog.1"];
        check(config, both, &format!("{wrong}. Move log.* and ringlog.* from there to @/b/version-2"));
        check(
            config,
            &["a/version-2/ringlog.1", "b/version-2/ringlog.1"],
            &format!(
                "{wrong}. There is also a log in @/b/version-2: find out with ringkeeper-log which one has the \
                 missing transactions, and move the other one away"
            ),
        );
    }

    #[test]
    fn the_log_is_found_again_or_the_start_stops() {
        let scratch = TempDir::new();
        let root = scratch.path().display().to_string();
        let config = |text: &str| {
            let text = text.replace('@', &root);
            Config::parse(text.as_bytes(), Path::new("zoo.cfg")).unwrap().config
        };
        let outcome = |text: &str| match check_data_dirs(&config(text)) {
            Ok(()) => "ok".to_string(),
            Err(error) => error.to_string().replace(&root, "@"),
        };
        let apart = "dataDir=@/a\ndataLogDir=@/b";
        create_data_dirs(&config(apart)).unwrap();
        note_log_dir(&config(apart)).unwrap();
        assert_eq!(outcome("dataDir=@/a"), "ok", "there is nothing in it");
        let segment = scratch.write("b/version-2/ringlog.1", "");
        let moved = "The log is in another directory: found @/b/version-2/ringlog.1. Set dataLogDir as it was, or move \
                     *ringlog.* from there to @/";
        assert_eq!(outcome(apart), "ok");
        assert_eq!(outcome("dataDir=@/a"), format!("{moved}a/version-2"));
        assert_eq!(outcome("dataDir=@/a\ndataLogDir=@/c"), format!("{moved}c/version-2"));
        fs::rename(segment, scratch.path().join("a/version-2/ringlog.1")).unwrap();
        assert_eq!(outcome("dataDir=@/a"), "ok");
        note_log_dir(&config("dataDir=@/a")).unwrap();
        assert!(!scratch.path().join("a/version-2/logDir").exists());
    }

    /// An empty mount point looks like a log directory in which all was deleted.
    #[test]
    fn a_log_whose_file_system_is_not_mounted_stops_the_start() {
        let scratch = TempDir::new();
        let root = scratch.path().canonicalize().unwrap();
        let config = format!("dataDir={0}/a\ndataLogDir={0}/b", root.display());
        let config = Config::parse(config.as_bytes(), Path::new("zoo.cfg")).unwrap().config;
        create_data_dirs(&config).unwrap();
        note_log_dir(&config).unwrap();
        let note = root.join("a/version-2/logMount");
        assert!(!note.exists(), "both directories are on one file system");
        let mounted = mount_point(Path::new("/proc/self/task")).unwrap();
        assert_eq!(mounted, Path::new("/proc"));
        scratch.write("a/version-2/logMount", "/proc");
        check_data_dirs(&config).unwrap();
        scratch.write("a/version-2/logMount", root.join("b").to_str().unwrap());
        let error = check_data_dirs(&config).unwrap_err().to_string();
        let expected =
            format!("The log is missing, because nothing is mounted at {}/b. Mount its file system", root.display());
        assert!(error.starts_with(&expected), "{error}");
        scratch.write("b/version-2/log.1", "");
        check_data_dirs(&config).unwrap();
        // The log is from before the file system was mounted there.
        scratch.write("a/version-2/snapshot.9", "");
        let error = check_data_dirs(&config).unwrap_err().to_string();
        assert!(error.starts_with(&expected), "{error}");
    }

    #[test]
    fn one_directory_may_have_two_names() {
        let scratch = TempDir::new();
        for file in ["a/version-2/snapshot.0", "a/version-2/ringlog.1"] {
            scratch.write(file, "");
        }
        let root = scratch.path().display().to_string();
        std::os::unix::fs::symlink(scratch.path().join("a"), scratch.path().join("link")).unwrap();
        let text = format!("dataDir={root}/a\ndataLogDir={root}/link");
        let config = Config::parse(text.as_bytes(), Path::new("zoo.cfg")).unwrap().config;
        check_data_dirs(&config).unwrap();
        note_log_dir(&config).unwrap();
        assert!(!scratch.path().join("a/version-2/logDir").exists());
    }
}
