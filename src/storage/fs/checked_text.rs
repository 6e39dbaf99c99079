//! Small text files of `key=value` lines, whose first line is a checksum of the others.

use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write as _};
use std::path::Path;

use crate::error::StorageError;
use crate::fs::files;
use crate::log::segments::sync_dir;

/// A file that is overwritten is padded to a multiple of this, so that it rarely needs new space.
const SECTOR_BYTES: usize = 512;

/// The lines after the checksum. `None` if the file is missing or corrupt.
pub(crate) fn read(path: &Path) -> Result<Option<String>, StorageError> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read.map_err(StorageError::io("read", path))?,
    };
    let text = String::from_utf8_lossy(&bytes);
    let body = text.split_once('\n').map(|(_, body)| body.trim_end());
    Ok(body.filter(|body| checked(body).trim_end() == text.trim_end()).map(str::to_owned))
}

pub(crate) fn pairs(body: &str) -> impl Iterator<Item = (&str, &str)> {
    body.lines().filter_map(|line| line.split_once('='))
}

/// Replaces the file atomically and durably.
pub(crate) fn replace(dir: &Path, name: &str, body: &str) -> Result<(), StorageError> {
    let path = dir.join(name);
    files::replace(&path, checked(body).as_bytes()).map_err(StorageError::io("write", &path))?;
    sync_dir(dir)
}

/// Overwrites the file in place. That is atomic for up to a sector.
pub(crate) fn overwrite(dir: &Path, name: &str, body: &str, is_durable: bool) -> Result<(), StorageError> {
    let (path, mut bytes) = (dir.join(name), checked(body).into_bytes());
    let before = path.metadata().map_or(0, |file| file.len() as usize);
    bytes.resize(bytes.len().max(before).next_multiple_of(SECTOR_BYTES), b' ');
    let written = files::open(&path, OpenOptions::new().write(true).create(before == 0)).and_then(|mut file| {
        file.write_all(&bytes)?;
        if is_durable { files::sync_data(&file, &path) } else { Ok(()) }
    });
    written.map_err(StorageError::io("write", &path))?;
    if is_durable && before == 0 { sync_dir(dir) } else { Ok(()) }
}

fn checked(body: &str) -> String {
    let body = body.trim_end();
    format!("crc32c={:08x}\n{body}\n", crc32c::crc32c(body.as_bytes()))
}
