//! Chooses the flush engine for a log, by its file system.
//!
//! A write with `O_DIRECT` and `O_DSYNC` is durable only if the file system takes part. If the device has FUA or no
//! volatile cache, Linux skips the fsync after such a write, unless the file system has marked the blocks as new,
//! unwritten, shared or dirty (`iomap_dio_bio_iter` in `fs/iomap/direct-io.c`). So `direct` is the default only on file
//! systems that are known to set these marks. A write through the page cache always ends with an fsync of its range
//! (`generic_write_sync`), which is what Apache relies on.

use std::fs::File;
use std::path::Path;

use ringkeeper_storage::fs::direct;
use rustix::fs::FsWord;

use crate::config::{FlushEngine, Runtime};
use crate::runtime;

/// Whether a write with `O_DIRECT` and `O_DSYNC` is durable when it completes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum DirectWrites {
    Durable,
    NotDurable,
    Unknown,
}

/// File systems by the `f_type` of `statfs`. A new `Durable` entry needs its reason from the kernel's source, and a
/// test in `tests/faults/file_systems.rs`.
const FILE_SYSTEMS: [(u32, &str, DirectWrites); 8] = [
    // `ext4_set_iomap` marks new and unwritten extents, and sets `IOMAP_F_DIRTY` while the inode has uncommitted
    // changes. ext4 shares no blocks. With `data=journal`, it writes through the page cache. ext2 and ext3 have the
    // same number.
    (0xef53, "ext4", DirectWrites::Durable),
    // `xfs_bmbt_to_iomap` marks unwritten extents, and sets `IOMAP_F_DIRTY` while the inode is pinned in the log.
    // `xfs_direct_write_iomap_begin` sets `IOMAP_F_SHARED` for copy-on-write after a reflink.
    (0x5846_5342, "XFS", DirectWrites::Durable),
    // After a snapshot or a reflink, it copies even the blocks of a NOCOW file. `btrfs_dio_iomap_begin` does not mark
    // the new extent, so the file refers to the old one until the next transaction commit, up to 30 s later.
    (0x9123_683e, "btrfs", DirectWrites::NotDurable),
    (0x2fc1_2fc1, "ZFS", DirectWrites::Unknown),
    // Its upper directory may be on btrfs.
    (0x794c_7630, "overlayfs", DirectWrites::Unknown),
    (0x6969, "NFS", DirectWrites::Unknown),
    (0x6573_5546, "FUSE", DirectWrites::Unknown),
    (TMPFS, "tmpfs", DirectWrites::Unknown),
];
const TMPFS: u32 = 0x0102_1994;

/// An engine with the reason for it.
#[derive(PartialEq, Eq, Debug)]
struct Choice {
    engine: FlushEngine,
    reason: String,
    is_warning: bool,
}

/// The engine for the log that contains the file `segment`. `configured` is `ringkeeper.flushEngine`. Logs the choice.
pub async fn choose_engine(segment: &Path, configured: Option<FlushEngine>) -> FlushEngine {
    let choice = match configured {
        Some(engine @ (FlushEngine::Thread | FlushEngine::Mmap)) => {
            Choice { engine, reason: "ringkeeper.flushEngine selects it".to_owned(), is_warning: false }
        }
        _ if runtime::chosen() == Runtime::Epoll => {
            Choice { engine: FlushEngine::Thread, reason: "direct needs io_uring".to_owned(), is_warning: false }
        }
        _ => {
            let path = segment.to_owned();
            runtime::blocking(move || {
                let kind = rustix::fs::statfs(&path).map_or(0, |stat| magic(stat.f_type));
                decide(kind, obstacle_to_direct(&path, kind), configured.is_some())
            })
            .await
        }
    };
    let Choice { engine, reason, is_warning } = choice;
    let line = format!("The log in {} uses the flush engine {engine}", segment.parent().unwrap_or(segment).display());
    match is_warning {
        true => tracing::warn!("{line}: {reason}"),
        false => tracing::info!("{line}: {reason}"),
    }
    engine
}

/// The default on the file system of `dir`, which need not exist yet.
pub fn default_engine(dir: &Path) -> FlushEngine {
    let dir = std::path::absolute(dir).unwrap_or_default();
    let kind = dir.ancestors().find_map(|dir| rustix::fs::statfs(dir).ok()).map_or(0, |stat| magic(stat.f_type));
    decide(kind, None, false).engine
}

/// `f_type` is a signed word, and the numbers have 32 bits.
fn magic(kind: FsWord) -> u32 {
    kind as u32
}

/// `is_configured`: the operator has asked for `direct`.
fn decide(kind: u32, obstacle: Option<String>, is_configured: bool) -> Choice {
    let known = FILE_SYSTEMS.iter().find(|(magic, ..)| *magic == kind);
    let name = known.map_or_else(|| format!("this file system (type {kind:#x})"), |(_, name, _)| (*name).to_owned());
    let direct_writes = known.map_or(DirectWrites::Unknown, |(.., direct_writes)| *direct_writes);
    let (engine, reason) = match (direct_writes, obstacle) {
        (DirectWrites::NotDurable, _) => {
            (FlushEngine::Thread, format!("on {name}, a power failure can lose writes with O_DIRECT"))
        }
        (DirectWrites::Durable, Some(obstacle)) => {
            let reason = format!("{obstacle}. Set ringkeeper.flushEngine=thread to use it without this warning");
            return Choice { engine: FlushEngine::Thread, reason, is_warning: true };
        }
        (DirectWrites::Unknown, Some(obstacle)) => (FlushEngine::Thread, obstacle),
        (DirectWrites::Durable, None) => {
            let reason = format!("on {name}, writes with O_DIRECT are durable");
            return Choice { engine: FlushEngine::Direct, reason, is_warning: false };
        }
        (DirectWrites::Unknown, None) => (
            if is_configured { FlushEngine::Direct } else { FlushEngine::Thread },
            format!("on {name}, writes with O_DIRECT are not known to survive a power failure"),
        ),
    };
    let advice = if is_configured { ". Remove ringkeeper.flushEngine=direct from the configuration" } else { "" };
    Choice { engine, reason: reason + advice, is_warning: is_configured }
}

/// The reason why `direct` cannot run at all.
fn obstacle_to_direct(path: &Path, kind: u32) -> Option<String> {
    // On tmpfs, glommio works without the flag.
    if let Err(error) = direct::open(path, File::options().write(true))
        && error.raw_os_error() == Some(libc::EINVAL)
        && kind != TMPFS
    {
        return Some("its file system has no O_DIRECT".to_owned());
    }
    // glommio expects the device with minor number 0 to be a disk, and panics if it is a partition. The first partition
    // with a device number from the extended range, as with software RAID, is 259:0.
    let major = rustix::fs::major(rustix::fs::stat(path).ok()?.st_dev);
    let disk = Path::new("/sys/dev/block").join(format!("{major}:0"));
    let is_partition = disk.join("partition").exists();
    is_partition.then(|| format!("the device {major}:0 is a partition, not a whole disk, which glommio cannot handle"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn direct_is_the_default_only_where_it_is_known_to_be_durable() {
        use FlushEngine::{Direct, Thread};
        let check = |kind: FsWord, obstacle: Option<&str>, by_default, if_configured, warns| {
            let choice = |is_configured| decide(magic(kind), obstacle.map(str::to_owned), is_configured);
            assert_eq!((choice(false).engine, choice(false).is_warning), (by_default, obstacle.is_some()), "{kind:#x}");
            assert_eq!((choice(true).engine, choice(true).is_warning), (if_configured, warns), "{kind:#x}");
        };
        check(libc::EXT4_SUPER_MAGIC, None, Direct, Direct, false);
        check(libc::XFS_SUPER_MAGIC, None, Direct, Direct, false);
        check(libc::EXT4_SUPER_MAGIC, Some("a partition"), Thread, Thread, true);
        check(libc::BTRFS_SUPER_MAGIC, None, Thread, Thread, true);
        for kind in [libc::OVERLAYFS_SUPER_MAGIC, libc::NFS_SUPER_MAGIC, libc::FUSE_SUPER_MAGIC, 0x2fc1_2fc1, 0x1234] {
            check(kind, None, Thread, Direct, true);
        }
    }
}
