//! A medium as a loop device. Its backing file is served through FUSE, and a flush of the device arrives as an fsync.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use fuser::{
    BackgroundSession, Config, FileAttr, FileHandle, FileType, Filesystem, INodeNo, LockOwner, OpenFlags, ReplyAttr,
    ReplyData, ReplyEmpty, ReplyWrite, Request, WriteFlags,
};

use super::{Cache, SharedMedium};
use crate::commands::{run, text};

pub struct LoopDevice {
    pub path: String,
    backing_file: PathBuf,
    _session: BackgroundSession,
}

impl LoopDevice {
    /// Mounts the backing file at `backing_file`.
    pub fn attach(backing_file: &Path, medium: SharedMedium) -> LoopDevice {
        let cache = medium.lock().cache;
        fs::write(backing_file, "").expect("it can be made");
        let session = fuser::spawn_mount(BackingFile(medium), backing_file, &Config::default());
        let session = session.unwrap_or_else(|error| panic!("cannot mount through FUSE: {error} (as root?)"));
        // Some kernels give the device the size in the inode, which FUSE sets only when it is asked.
        assert!(fs::metadata(backing_file).expect("it is mounted").len() > 0);
        let path = run("losetup", &["--find", "--show", text(backing_file)]);
        let device = LoopDevice { path, backing_file: backing_file.to_owned(), _session: session };
        device.report(cache).expect("the kernel lets root set the cache mode");
        device
    }

    /// Sets the cache mode that file systems see.
    fn report(&self, cache: Cache) -> std::io::Result<()> {
        let mode = if cache == Cache::None { "write through" } else { "write back" };
        fs::write(self.path.replace("/dev/", "/sys/block/") + "/queue/write_cache", mode)
    }
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        // The mode would outlast this use of the device.
        let _ = self.report(Cache::Volatile);
        let _ = Command::new("losetup").args(["--detach", &self.path]).status();
        // Lazily, because the device may close the file only later.
        let _ = Command::new("umount").arg("--lazy").arg(&self.backing_file).status();
    }
}

/// A file system whose root is the one file.
struct BackingFile(SharedMedium);

impl Filesystem for BackingFile {
    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let size = self.0.lock().bytes;
        let attributes = FileAttr {
            ino,
            size,
            blocks: size / 512,
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind: FileType::RegularFile,
            perm: 0o600,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        };
        reply.attr(&Duration::from_secs(3600), &attributes);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        reply.data(&self.0.read(offset, size as usize));
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        bytes: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        self.0.write(offset, bytes, false);
        reply.written(bytes.len() as u32);
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.0.flush();
        reply.ok();
    }
}
