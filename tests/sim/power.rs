//! The effects of a power loss: unflushed data is lost. A file has its content from the last flush, or some sectors of
//! the later one. Of the names that changed since the last flush of their directory, the first few remain changed,
//! because a file system keeps their order. Two file systems have no common order.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use ringkeeper_storage::directory::DataDirs;
use ringkeeper_storage::fs::files::Step;
use ringkeeper_testkit::Random;

use crate::drive::SECTOR_BYTES;

type Inode = u64;
type Names = BTreeMap<PathBuf, Inode>;

/// Stands for every directory.
const DIRECTORY: Inode = 0;
const WRITABLE: &str = "the scratch directory can be written to";

/// The data directories as they are on the device, each on its own file system.
pub struct Device {
    volumes: Vec<Volume>,
    /// Whether there is no space for another file.
    pub is_full: bool,
    /// Whether it then also needs space to overwrite an epoch.
    pub copies: bool,
    /// Number of steps before the crash. Later ones fail.
    pub steps_left: Option<usize>,
}

#[derive(Default)]
struct Volume {
    root: PathBuf,
    names: Names,
    durable: Names,
    /// The changes of names that are not durable.
    changes: Vec<Change>,
    /// The content of each file at its last flush.
    flushed: BTreeMap<Inode, Vec<u8>>,
    last: Inode,
}

/// A rename has both parts.
struct Change {
    removed: Option<PathBuf>,
    added: Option<(PathBuf, Inode)>,
}

impl Device {
    pub fn new(dirs: &DataDirs) -> Device {
        let roots = BTreeSet::from([dirs.snapshots.clone(), dirs.log.clone()]);
        let volumes = roots.into_iter().map(|root| Volume { root, ..Volume::default() }).collect();
        Device { volumes, is_full: false, copies: false, steps_left: None }
    }

    /// Records a step, or fails it after the crash.
    pub fn step(&mut self, step: Step<'_>) -> io::Result<()> {
        match &mut self.steps_left {
            Some(0) => return Err(io::Error::other("the crash has come")),
            Some(left) => *left -= 1,
            None => {}
        }
        let (Step::Open(path)
        | Step::Rename(path, _)
        | Step::Link(path, _)
        | Step::CreateDir(path)
        | Step::Remove(path)
        | Step::Sync(path)
        | Step::SyncDir(path)) = step;
        let is_epoch_copied = self.copies && path.to_string_lossy().ends_with("Epoch");
        let (is_full, Some(volume)) = (self.is_full, self.volume(path)) else { return Ok(()) };
        let inode = volume.names.get(path).copied();
        match (step, inode) {
            (Step::Open(_) | Step::CreateDir(_), _) if is_full && (inode.is_none() || is_epoch_copied) => {
                return Err(io::ErrorKind::StorageFull.into());
            }
            (Step::Open(_), None) => {
                volume.last += 1;
                volume.change(None, Some((path, volume.last)));
            }
            (Step::CreateDir(_), None) => volume.change(None, Some((path, DIRECTORY))),
            (Step::Rename(_, to), Some(inode)) => volume.change(Some(path), Some((to, inode))),
            (Step::Link(_, to), Some(inode)) if !to.exists() => volume.change(None, Some((to, inode))),
            (Step::Remove(_), Some(_)) => volume.change(Some(path), None),
            (Step::Sync(_), Some(inode)) => drop(volume.flushed.insert(inode, fs::read(path)?)),
            (Step::SyncDir(_), _) => volume.flush(path),
            _ => {}
        }
        Ok(())
    }

    /// Records bytes that were written with direct I/O, and flushed in another way.
    pub fn written(&mut self, path: &Path, position: u64, bytes: &[u8]) {
        if let Some(flushed) = self.flushed(path) {
            let at = position as usize;
            flushed[at..at + bytes.len()].copy_from_slice(bytes);
        }
    }

    /// Records that the flushed content of a file has changed.
    pub fn replaced(&mut self, path: &Path, bytes: &[u8]) {
        if let Some(flushed) = self.flushed(path) {
            *flushed = bytes.to_vec();
        }
    }

    /// Loses power and restarts. Of the unflushed data, the first part remains, or with `torn` any part.
    pub fn lose_power(&mut self, torn: bool, chance: &mut Random) {
        self.volumes.iter_mut().for_each(|volume| volume.lose_power(torn, chance));
    }

    fn volume(&mut self, path: &Path) -> Option<&mut Volume> {
        self.volumes.iter_mut().find(|volume| path.starts_with(&volume.root))
    }

    fn flushed(&mut self, path: &Path) -> Option<&mut Vec<u8>> {
        let volume = self.volume(path)?;
        volume.flushed.get_mut(volume.names.get(path)?)
    }
}

impl Volume {
    fn change(&mut self, removed: Option<&Path>, added: Option<(&Path, Inode)>) {
        let added = added.map(|(path, inode)| (path.to_owned(), inode));
        let change = Change { removed: removed.map(Path::to_owned), added };
        change.apply(&mut self.names);
        self.changes.push(change);
    }

    /// Makes the changes durable up to the last one in this directory.
    fn flush(&mut self, dir: &Path) {
        let is_inside = |path: &PathBuf| path.parent() == Some(dir);
        let touches = |it: &Change| it.removed.iter().chain(it.added.iter().map(|(path, _)| path)).any(is_inside);
        let count = self.changes.iter().rposition(touches).map_or(0, |last| last + 1);
        self.changes.drain(..count).for_each(|change| change.apply(&mut self.durable));
    }

    fn lose_power(&mut self, torn: bool, chance: &mut Random) {
        let kept = chance.below(self.changes.len() + 1);
        self.changes.drain(..).take(kept).for_each(|change| change.apply(&mut self.durable));
        let before = std::mem::replace(&mut self.names, self.durable.clone());
        let name_of = |names: &Names, inode| names.iter().find(|(_, it)| **it == inode).map(|(name, _)| name.clone());
        let mut contents = BTreeMap::new();
        for inode in self.names.values().copied().filter(|inode| *inode != DIRECTORY).collect::<BTreeSet<_>>() {
            // A file whose name was removed and has returned has its content from the last flush.
            let latest = name_of(&before, inode).and_then(|path| fs::read(path).ok());
            let held = match (self.flushed.remove(&inode), latest) {
                (Some(flushed), Some(latest)) if torn => mixed(&flushed, &latest, chance),
                (Some(flushed), _) => flushed,
                (None, latest) => {
                    let mut held = latest.unwrap_or_default();
                    held.truncate(chance.below(held.len() + 1));
                    if torn { mixed(&[], &held, chance) } else { held }
                }
            };
            contents.insert(inode, held);
        }
        fs::remove_dir_all(&self.root).and_then(|()| fs::create_dir(&self.root)).expect(WRITABLE);
        // A directory comes before its content.
        for (path, inode) in &self.names {
            match name_of(&self.names, *inode).filter(|first| first != path) {
                _ if *inode == DIRECTORY => fs::create_dir(path),
                Some(first) => fs::hard_link(first, path),
                None => fs::write(path, &contents[inode]),
            }
            .expect(WRITABLE);
        }
        self.flushed = contents;
    }
}

impl Change {
    fn apply(&self, names: &mut Names) {
        if let Some(path) = &self.removed {
            names.remove(path);
        }
        names.extend(self.added.clone());
    }
}

/// A mixture of sectors from the last flush and the current content.
fn mixed(flushed: &[u8], latest: &[u8], chance: &mut Random) -> Vec<u8> {
    if flushed == latest {
        return latest.to_vec();
    }
    let mut held = flushed.to_vec();
    held.resize(if chance.chance(50) { latest.len() } else { flushed.len().max(latest.len()) }, 0);
    for (held, latest) in held.chunks_mut(SECTOR_BYTES).zip(latest.chunks(SECTOR_BYTES)) {
        let len = held.len().min(latest.len());
        if chance.chance(50) {
            held[..len].copy_from_slice(&latest[..len]);
        }
    }
    held
}
