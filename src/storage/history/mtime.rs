//! Refreshes the modification times of files that are still needed. Clean-up jobs delete old files from data
//! directories (`find -mtime`), which is harmless with Apache. But here, an unused segment, or the newest snapshot of a
//! server with few writes, may be old and still needed. So their times are refreshed at least once a day. Apache's logs
//! and older snapshots keep their times.

use std::fs::File;
use std::path::Path;
use std::time::{Duration, SystemTime};

use crate::error::{StorageError, if_there};
use crate::fs::files;
use crate::log::apache_log;
use crate::snapshot::{self, SnapshotFile};

/// The greatest age of a needed file: a day, less the time between two checks.
const AGE_MAX: Duration = Duration::from_secs(23 * 3600);

/// The newest snapshot of a directory, if it is so old that it needs a successor or a new time.
pub fn old_snapshot(dir: &Path) -> Result<Option<SnapshotFile>, StorageError> {
    Ok(snapshot::newest(dir)?.filter(|newest| is_old(&newest.path)))
}

/// Renews the times of all files that a start needs and that look old, except for snapshots.
pub fn touch_all(dir: &Path) -> Result<(), StorageError> {
    let is_needed = |path: &Path| path.is_file() && snapshot::of_name(path).is_none() && !apache_log::is_log(path);
    for path in files::list(dir)? {
        if is_needed(&path) && is_old(&path) {
            touch(&path)?;
        }
    }
    Ok(())
}

/// Sets the time of a file to now. A missing file is ignored, because the server can delete files meanwhile.
pub fn touch(path: &Path) -> Result<(), StorageError> {
    let renewed = File::open(path).and_then(|file| file.set_modified(SystemTime::now()));
    if_there(renewed.map_err(StorageError::io("renew the time of", path))).map(drop)
}

/// A time in the future counts as old, because the clock went back.
fn is_old(path: &Path) -> bool {
    let modified = path.metadata().and_then(|metadata| metadata.modified());
    modified.is_ok_and(|time| time.elapsed().map_or(true, |age| age > AGE_MAX))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use ringkeeper_testkit::TempDir;

    use super::*;

    #[test]
    fn files_that_a_start_needs_do_not_look_old() {
        let dir = TempDir::named("age-needed");
        let now = SystemTime::now();
        let day = Duration::from_secs(24 * 3600);
        let names = ["currentEpoch", "log.1", "ringlog.0000000000000001", "snapshot.1", "snapshot.2"];
        for name in names {
            let file = File::create(dir.path().join(name)).unwrap();
            // Ends like a complete snapshot.
            fs::write(dir.path().join(name), b"0123456789\0\0\0\x01/").unwrap();
            file.set_modified(now - 8 * day).unwrap();
        }
        let old = || -> Vec<&str> { names.into_iter().filter(|name| is_old(&dir.path().join(name))).collect() };
        touch_all(dir.path()).unwrap();
        assert_eq!(old(), ["log.1", "snapshot.1", "snapshot.2"]);
        let newest = old_snapshot(dir.path()).unwrap().expect("it is old");
        touch(&newest.path).unwrap();
        assert_eq!(old(), ["log.1", "snapshot.1"]);
        assert_eq!(old_snapshot(dir.path()).unwrap(), None);
        touch(&dir.path().join("gone")).unwrap();
    }
}
