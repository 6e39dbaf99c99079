//! One ring, and the few things this program does with it.
use crate::Options;
use io_uring::{EnterFlags, IoUring, cqueue, squeue, types};
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

/// What a completion belongs to: the upper half of its user data; the lower half is a number.
#[derive(Clone, Copy, PartialEq, Debug)]
#[repr(u32)]
pub enum Kind {
    Accept = 1,
    Recv,
    Send,
    Flush,
    Wake,
}

pub struct Done {
    pub kind: Kind,
    pub id: u32,
    pub res: i32,
    pub flags: u32,
}

pub fn tag(kind: Kind, id: u32) -> u64 {
    (kind as u64) << 32 | id as u64
}

pub struct Ring {
    pub io: IoUring,
    spin: Duration,
    done: Vec<Done>,
    pub fixed: bool,
}

impl Ring {
    pub fn new(o: &Options) -> Ring {
        let mut b = IoUring::builder();
        b.setup_cqsize(16384).setup_submit_all();
        match o.ring.as_str() {
            "defer" => b.setup_single_issuer().setup_defer_taskrun().setup_taskrun_flag(),
            "coop" => b.setup_coop_taskrun().setup_taskrun_flag(),
            _ => &mut b, // the kernel interrupts this thread for each completion
        };
        let io = b.build(4096).expect("io_uring");
        if o.fixed {
            io.submitter().register_files_sparse(FILES).expect("register files");
        }
        Ring { io, spin: Duration::from_micros(o.spin), done: Vec::with_capacity(4096), fixed: o.fixed }
    }

    pub fn fd(&self) -> i32 {
        self.io.as_raw_fd()
    }

    /// Queues a request; the next turn submits it.
    pub fn push(&mut self, e: squeue::Entry) {
        // SAFETY: whoever pushes keeps the memory that the entry points to until its completion (or, for quiet sends,
        // the next turn).
        while unsafe { self.io.submission().push(&e) }.is_err() {
            self.enter(0);
        }
    }

    /// All that there is to a turn: submits what was queued and, if `wait`, sleeps until something is done. One system
    /// call, or none where nothing was queued and completions are there already.
    pub fn turn(&mut self, wait: bool) -> Vec<Done> {
        let ready = !self.io.completion().is_empty();
        let (queued, work) = {
            let s = self.io.submission();
            (!s.is_empty(), s.taskrun())
        };
        if wait && !ready && !self.spin.is_zero() {
            if queued || work {
                self.enter(0);
            }
            let t = Instant::now();
            while t.elapsed() < self.spin && self.io.completion().is_empty() && !self.io.submission().taskrun() {
                std::hint::spin_loop();
            }
            if self.io.completion().is_empty() {
                self.enter(1);
            }
        } else if queued || work || (wait && !ready) {
            self.enter((wait && !ready) as u32);
        }
        let mut done = std::mem::take(&mut self.done);
        done.extend(self.io.completion().map(|c: cqueue::Entry| {
            let u = c.user_data();
            // SAFETY: only `tag` makes user data.
            Done {
                kind: unsafe { std::mem::transmute::<u32, Kind>((u >> 32) as u32) },
                id: u as u32,
                res: c.result(),
                flags: c.flags(),
            }
        }));
        done
    }
    /// Gives the memory of a turn's completions back.
    pub fn recycle(&mut self, mut done: Vec<Done>) {
        done.clear();
        self.done = done;
    }

    fn enter(&mut self, want: u32) {
        let n = self.io.submission().len() as u32;
        // SAFETY: no argument but numbers.
        let r = unsafe { self.io.submitter().enter::<libc::sigset_t>(n, want, EnterFlags::GETEVENTS.bits(), None) };
        if let Err(e) = r {
            assert!(matches!(e.raw_os_error(), Some(libc::EINTR | libc::EBUSY | libc::EAGAIN)), "io_uring_enter: {e}");
        }
    }

    /// Makes `fd` known under `slot`, where files are registered.
    pub fn know(&self, slot: u32, fd: i32) {
        if self.fixed {
            self.io.submitter().register_files_update(slot, &[fd]).expect("register a file");
        }
    }
}

pub const FILES: u32 = 8192;
pub const LOG_SLOT: u32 = FILES - 1;

/// Builds a request for a file by its slot or its descriptor.
#[macro_export]
macro_rules! on_file {
    ($ring:expr, $slot:expr, $fd:expr, |$f:ident| $e:expr) => {
        if $ring.fixed {
            let $f = io_uring::types::Fixed($slot);
            $e
        } else {
            let $f = io_uring::types::Fd($fd);
            $e
        }
    };
}

/// Buffers that the kernel takes for what it receives, and that are given back at once.
pub struct Pool {
    entries: *mut types::BufRingEntry,
    n: u16,
    size: usize,
    mem: Vec<u8>,
    tail: u16,
}
impl Pool {
    pub fn new(ring: &Ring, n: u16, size: usize) -> Pool {
        let layout = std::alloc::Layout::from_size_align(n as usize * 16, 4096).unwrap();
        // SAFETY: the layout is not empty; the ring of buffers lives as long as the process.
        let entries = unsafe { std::alloc::alloc_zeroed(layout) } as *mut types::BufRingEntry;
        // SAFETY: `entries` is aligned memory for n entries.
        unsafe { ring.io.submitter().register_buf_ring_with_flags(entries as u64, n, 0, 0) }.expect("register buffers");
        let mut p = Pool { entries, n, size, mem: vec![0; n as usize * size], tail: 0 };
        for i in 0..n {
            p.give(i);
        }
        p
    }
    pub fn bytes(&self, id: u16, len: usize) -> &[u8] {
        &self.mem[id as usize * self.size..][..len]
    }
    pub fn give(&mut self, id: u16) {
        // SAFETY: the index is within the ring; the kernel reads an entry only once the tail is past it.
        unsafe {
            let e = &mut *self.entries.add((self.tail & (self.n - 1)) as usize);
            e.set_addr(self.mem.as_ptr().add(id as usize * self.size) as u64);
            e.set_len(self.size as u32);
            e.set_bid(id);
            self.tail = self.tail.wrapping_add(1);
            types::BufRingEntry::publish_tail(self.entries, self.tail);
        }
    }
}
