//! A block device whose power can be cut, for real file systems.
//!
//! Its durable content is an image file. With a volatile cache, a written sector is in memory until a flush, or a write
//! with FUA. At a power cut, each sector in the cache reaches the image or not, independently of the others.

mod loop_device;
mod nbd;

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use ringkeeper_testkit::Random;

use self::loop_device::LoopDevice;
use self::nbd::NbdDevice;

const SECTOR_BYTES: usize = 512;
/// After SIGKILL was sent, a process can run no longer than this.
const KILL_DELAY: Duration = Duration::from_millis(50);

/// The write cache of a device.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cache {
    /// A write is durable when it completes, as on most cloud volumes.
    None,
    /// A write is durable after the next flush.
    Volatile,
    /// The same, and a write with FUA is durable when it completes. Needs the kernel's module `nbd`.
    VolatileWithFua,
}

/// A block device of the kernel, which is removed on drop. Needs root.
pub struct Device {
    frontend: Frontend,
    medium: SharedMedium,
}

enum Frontend {
    Loop(LoopDevice),
    Nbd(NbdDevice),
}

#[derive(Clone)]
struct SharedMedium(Arc<Mutex<Medium>>);

struct Medium {
    image: File,
    bytes: u64,
    cache: Cache,
    /// By their offsets.
    cached: BTreeMap<u64, [u8; SECTOR_BYTES]>,
    /// After a power cut, all writes stay in the cache. So the file system sees no error, and can be unmounted.
    is_cut: bool,
    write_delay: Duration,
}

impl Device {
    pub fn attach(image: &Path, cache: Cache) -> Device {
        let file = File::options().read(true).write(true).open(image).expect("the image exists");
        let bytes = file.metadata().expect("it is open").len();
        let medium =
            Medium { image: file, bytes, cache, cached: BTreeMap::new(), is_cut: false, write_delay: Duration::ZERO };
        let medium = SharedMedium(Arc::new(Mutex::new(medium)));
        let frontend = match cache {
            Cache::VolatileWithFua => Frontend::Nbd(NbdDevice::attach(medium.clone())),
            _ => Frontend::Loop(LoopDevice::attach(&image.with_extension("fuse"), medium.clone())),
        };
        Device { frontend, medium }
    }

    /// Such as `/dev/loop3`.
    pub fn path(&self) -> &str {
        match &self.frontend {
            Frontend::Loop(device) => &device.path,
            Frontend::Nbd(device) => &device.path,
        }
    }

    /// Sets the duration of each further write.
    pub fn set_write_delay(&self, delay: Duration) {
        self.medium.lock().write_delay = delay;
    }

    /// Cuts the power of these devices at the same moment. `kill` must send SIGKILL to all that use them. No request
    /// completes until then.
    pub fn cut_power(devices: &[&Device], random: &mut Random, kill: impl FnOnce()) {
        let mut media: Vec<_> = devices.iter().map(|device| device.medium.lock()).collect();
        for medium in &mut media {
            for (offset, sector) in medium.cached.iter().filter(|_| random.below(2) == 0) {
                medium.image.write_all_at(sector, *offset).expect("the image can be written");
            }
            medium.is_cut = true;
        }
        kill();
        thread::sleep(KILL_DELAY);
    }
}

impl SharedMedium {
    fn lock(&self) -> MutexGuard<'_, Medium> {
        self.0.lock().expect("no thread panics while it holds the lock")
    }

    fn read(&self, offset: u64, len: usize) -> Vec<u8> {
        let medium = self.lock();
        let mut bytes = vec![0; len.min(medium.bytes.saturating_sub(offset) as usize)];
        medium.image.read_exact_at(&mut bytes, offset).expect("the image can be read");
        for (at, sector) in medium.cached.range(offset..offset + bytes.len() as u64) {
            bytes[(at - offset) as usize..][..SECTOR_BYTES].copy_from_slice(sector);
        }
        bytes
    }

    fn write(&self, offset: u64, bytes: &[u8], has_fua: bool) {
        let delay = self.lock().write_delay;
        thread::sleep(delay);
        let mut medium = self.lock();
        let is_durable = !medium.is_cut && (has_fua || medium.cache == Cache::None);
        for (at, sector) in (offset..).step_by(SECTOR_BYTES).zip(bytes.chunks(SECTOR_BYTES)) {
            match is_durable {
                true => medium.cached.remove(&at),
                false => medium.cached.insert(at, sector.try_into().expect("the kernel writes whole sectors")),
            };
        }
        if is_durable {
            medium.image.write_all_at(bytes, offset).expect("the image can be written");
        }
    }

    fn flush(&self) {
        let mut medium = self.lock();
        if medium.is_cut {
            return;
        }
        let mut sectors = std::mem::take(&mut medium.cached).into_iter().peekable();
        while let Some((offset, first)) = sectors.next() {
            let mut run = first.to_vec();
            while let Some((_, next)) = sectors.next_if(|(at, _)| *at == offset + run.len() as u64) {
                run.extend_from_slice(&next);
            }
            medium.image.write_all_at(&run, offset).expect("the image can be written");
        }
    }
}
