//! A real file system on a [`Device`], as the data directory of a server.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;

use ringkeeper_testkit::{Server, wait_for};

use super::commands::{run, text};
use super::device::{Cache, Device};

/// The least size of an XFS.
const IMAGE_BYTES: u64 = 320 << 20;

/// A file system with its options.
#[derive(Clone, Copy, Debug)]
pub struct FileSystem {
    /// The command that creates it, without the name of the image.
    pub make: &'static str,
    pub mount_options: &'static str,
    /// Whether the data directory is an overlayfs, with its upper directory in this file system.
    pub has_overlay: bool,
}

pub const EXT4: FileSystem = FileSystem { make: "mkfs.ext4 -q -b 4096", mount_options: "defaults", has_overlay: false };
pub const XFS: FileSystem = FileSystem { make: "mkfs.xfs -q -m reflink=1", ..EXT4 };
pub const BTRFS: FileSystem = FileSystem { make: "mkfs.btrfs -q", ..EXT4 };

/// A mounted file system. Drop it after the server has ended.
pub struct Volume {
    /// In the order in which they were made.
    mounts: Vec<PathBuf>,
    pub device: Device,
}

impl Volume {
    /// Mounts the file system in the server's image, which the first call creates.
    pub fn mount(server: &Server, file_system: FileSystem, cache: Cache) -> Volume {
        let [image, root, data] = ["image", "volume", "data"].map(|name| server.dir.path().join(name));
        let is_new = !image.exists();
        if is_new {
            File::create(&image).and_then(|file| file.set_len(IMAGE_BYTES)).expect("it can be made");
            let make: Vec<&str> = file_system.make.split(' ').chain([text(&image)]).collect();
            run(make[0], &make[1..]);
        }
        let mut volume = Volume { mounts: Vec::new(), device: Device::attach(&image, cache) };
        let device = volume.device.path().to_owned();
        volume.add_mount(&["-o", file_system.mount_options, &device], &root);
        let [upper, lower, work] = ["data", "lower", "work"].map(|name| root.join(name));
        if is_new {
            [&upper, &lower, &work].into_iter().try_for_each(fs::create_dir).expect("they can be made");
            if data.join("myid").exists() {
                fs::copy(data.join("myid"), upper.join("myid")).expect("it can be copied");
            }
            run("sync", &["--file-system", text(&root)]);
        }
        if file_system.has_overlay {
            let options = format!("lowerdir={},upperdir={},workdir={}", text(&lower), text(&upper), text(&work));
            volume.add_mount(&["-t", "overlay", "-o", &options, "overlay"], &data);
        } else {
            volume.add_mount(&["--bind", text(&upper)], &data);
        }
        volume
    }

    fn add_mount(&mut self, arguments: &[&str], at: &Path) {
        fs::create_dir_all(at).expect("it can be made");
        run("mount", &[arguments, &[text(at)]].concat());
        self.mounts.push(at.to_owned());
    }

    /// The root of the file system. The server's files are in `data` below it.
    pub fn root(&self) -> &Path {
        &self.mounts[0]
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        for mount in self.mounts.iter().rev() {
            let unmount = |options: &[&str]| {
                let status = Command::new("umount").args(options).arg(mount).stderr(Stdio::null()).status();
                status.is_ok_and(|status| status.success())
            };
            if thread::panicking() {
                unmount(&["--lazy"]);
            } else {
                // The files of a ring outlive its process.
                wait_for("the file system to be unused", || unmount(&[]).then_some(()));
            }
        }
    }
}
