//! The device of a simulated disk, with its speed and its faults. The tasks of a server reach it through the simulated
//! runtime.

use std::cell::{RefCell, RefMut};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use ringkeeper::runtime::simulated;
use ringkeeper_core::log::format::BLOCK_BYTES;
use ringkeeper_storage::directory::DataDirs;
use ringkeeper_storage::fs::files;
use ringkeeper_testkit::Random;

use crate::corruption::Health;
use crate::options::Options;
use crate::power::Device;

/// The smallest unit that a device writes atomically.
pub const SECTOR_BYTES: usize = 512;
/// A process may end after any of the first steps of its work on files.
const STEPS_MAX: usize = 16;
/// Or after any of so many, because keeping a history comes before the steps that matter most.
const LONG_STEPS_MAX: usize = 64;

pub struct Drive {
    device: Rc<RefCell<Device>>,
    health: RefCell<Health>,
    conditions: RefCell<Conditions>,
    /// Whether its files will be damaged.
    is_corrupt: bool,
}

/// How the drive works at the moment.
pub struct Conditions {
    chance: Random,
    /// Average time of a flush.
    flush_us: u64,
    /// Percentage of flushes that are very slow.
    stalls: usize,
    /// Everything is slow until this time.
    pub slow_until_us: u64,
    /// No flush ends before this time.
    pub hangs_until_us: u64,
    /// Whether the next flush fails.
    pub fails_next: bool,
}

impl Drive {
    pub fn new(dirs: &DataDirs, index: usize, options: &Options) -> Drive {
        let conditions = Conditions {
            chance: Random::new(options.seed ^ u64::from_le_bytes(*b"drives..") ^ (index as u64) << 56),
            flush_us: options.flush_us(),
            stalls: options.stalls() as usize,
            slow_until_us: 0,
            hangs_until_us: 0,
            fails_next: false,
        };
        Drive {
            device: Rc::new(RefCell::new(Device::new(dirs))),
            health: RefCell::default(),
            conditions: RefCell::new(conditions),
            is_corrupt: options.damages() > 0,
        }
    }

    pub fn device(&self) -> RefMut<'_, Device> {
        self.device.borrow_mut()
    }

    pub fn health(&self) -> RefMut<'_, Health> {
        self.health.borrow_mut()
    }

    pub fn conditions(&self) -> RefMut<'_, Conditions> {
        self.conditions.borrow_mut()
    }

    /// Runs an operation on files that a crash may interrupt, and a loss of power may undo.
    pub fn file_io<T>(&self, work: impl FnOnce() -> T) -> T {
        let device = Rc::clone(&self.device);
        files::observe(Box::new(move |step| device.borrow_mut().step(step)), work)
    }

    /// Like `file_io`, with a crash after `steps` steps.
    pub fn interrupted(&self, steps: usize, work: impl FnOnce()) {
        self.device().steps_left = Some(steps);
        self.file_io(work);
        self.device().steps_left = None;
    }

    fn put(&self, (path, file): (&Path, &File), position: u64, bytes: &[u8]) {
        if self.is_corrupt {
            let mut before = vec![0; bytes.len()];
            file.read_exact_at(&mut before, position).expect("segments have their size from the start");
            self.health().overwritten(path, position, &before);
        }
        file.write_all_at(bytes, position).expect("the scratch directory can be written to");
        self.device().written(path, position, bytes);
    }

    /// Writes an arbitrary part of these blocks.
    fn tear(&self, log: (&Path, &File), position: u64, blocks: &[u8]) {
        let (percent, unit) = {
            let chance = &mut self.conditions().chance;
            (chance.pick(&[0, 10, 50, 90, 100]), if chance.chance(30) { BLOCK_BYTES } else { SECTOR_BYTES })
        };
        for (at, sector) in blocks.chunks(unit).enumerate() {
            if self.conditions().chance.chance(percent) {
                self.put(log, position + (at * unit) as u64, sector);
            }
        }
    }
}

impl simulated::Disk for Drive {
    fn time(&self, now_us: u64, is_flush: bool) -> Duration {
        let Conditions { chance, flush_us, stalls, slow_until_us, hangs_until_us, .. } = &mut *self.conditions();
        let (usual, is_slow) = (*flush_us, *slow_until_us > now_us);
        let mut took;
        if is_flush {
            took = usual / 2 + chance.below(usual + 1);
            if *stalls > 0 && chance.chance(*stalls) {
                took *= 20;
            }
            if is_slow {
                took += 50_000 + chance.below(1_500_000);
            }
            took += hangs_until_us.saturating_sub(now_us);
        } else {
            took = 2 * usual + chance.below(4 * usual + 1);
            if *stalls > 0 && chance.chance(50) {
                // Faster than a stalled flush.
                took /= 8;
            }
            if is_slow {
                took += chance.below(2_000_000);
            }
        }
        Duration::from_micros(took)
    }

    fn work(&self, is_cut: bool, work: &mut dyn FnMut()) {
        if is_cut {
            let steps_max = self.conditions().chance.pick(&[STEPS_MAX, LONG_STEPS_MAX]);
            let steps = self.conditions().chance.below(steps_max);
            self.interrupted(steps, work);
        } else {
            self.file_io(work);
        }
    }

    fn write(&self, log: (&Path, &File), at: u64, blocks: &[u8], is_cut: bool) -> io::Result<()> {
        if is_cut || std::mem::take(&mut self.conditions().fails_next) {
            // The content of the disk is unknown after a failed flush.
            self.tear(log, at, blocks);
            return Err(io::Error::other("the device fails"));
        }
        self.put(log, at, blocks);
        Ok(())
    }
}
