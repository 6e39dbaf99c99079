//! Handing packets from one thread to the other, and waking it if it sleeps.
use crate::ring::{Kind, Ring, tag};
use crate::tree::Packet;
use io_uring::{opcode, squeue, types};
use std::sync::Mutex;
use std::sync::atomic::{AtomicI32, AtomicU32, Ordering::SeqCst};

pub type Msg = (u64, Packet);
#[derive(Clone, Copy, PartialEq)]
pub enum Wake {
    Ring,
    Eventfd,
    Futex,
}

/// What is on its way to one thread.
pub struct Inbox {
    queue: Mutex<Vec<Msg>>,
    asleep: AtomicU32,
    ring: AtomicI32,
    eventfd: i32,
    how: Wake,
    word: Box<AtomicU32>,
}

impl Inbox {
    pub fn new(how: &str) -> Inbox {
        let how = match how {
            "ring" => Wake::Ring,
            "eventfd" => Wake::Eventfd,
            _ => Wake::Futex,
        };
        // SAFETY: no arguments but numbers.
        let eventfd = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC) };
        Inbox {
            queue: Mutex::new(vec![]),
            asleep: AtomicU32::new(0),
            ring: AtomicI32::new(-1),
            eventfd,
            how,
            word: Box::new(AtomicU32::new(0)),
        }
    }

    /// By the other thread. With `Wake::Ring` the wake-up leaves with the next turn of its ring.
    pub fn give(&self, ring: &mut Ring, m: Msg) {
        self.queue.lock().unwrap().push(m);
        if self.asleep.swap(0, SeqCst) == 0 {
            return;
        }
        match self.how {
            Wake::Ring => ring.push(
                opcode::MsgRingData::new(types::Fd(self.ring.load(SeqCst)), 0, tag(Kind::Wake, 0), None)
                    .build()
                    .user_data(tag(Kind::Wake, 1))
                    .flags(squeue::Flags::SKIP_SUCCESS),
            ),
            // SAFETY: eight bytes, as an eventfd wants them.
            Wake::Eventfd => assert_eq!(unsafe { libc::write(self.eventfd, &1u64 as *const u64 as *const _, 8) }, 8),
            Wake::Futex => {
                self.word.store(1, SeqCst);
                // SAFETY: the word lives as long as the process.
                unsafe {
                    libc::syscall(libc::SYS_futex, self.word.as_ptr(), libc::FUTEX_WAKE | libc::FUTEX_PRIVATE_FLAG, 1)
                };
            }
        }
    }

    pub fn take(&self) -> Vec<Msg> {
        std::mem::take(&mut *self.queue.lock().unwrap())
    }
}

/// The receiving end.
pub struct Doorbell<'a> {
    inbox: &'a Inbox,
    armed: bool,
    count: Box<u64>,
}
impl<'a> Doorbell<'a> {
    pub fn new(inbox: &'a Inbox, ring: &Ring) -> Doorbell<'a> {
        inbox.ring.store(ring.fd(), SeqCst);
        Doorbell { inbox, armed: false, count: Box::new(0) }
    }
    pub fn rang(&mut self) {
        self.armed = false;
    }
    pub fn awake(&self) {
        self.inbox.asleep.store(0, SeqCst);
    }

    /// Before each turn: may it sleep?
    pub fn may_sleep(&mut self, ring: &mut Ring) -> bool {
        if !self.armed {
            self.armed = true;
            match self.inbox.how {
                Wake::Ring => {}
                Wake::Eventfd => ring.push(
                    opcode::Read::new(types::Fd(self.inbox.eventfd), &mut *self.count as *mut u64 as *mut u8, 8)
                        .build()
                        .user_data(tag(Kind::Wake, 0)),
                ),
                Wake::Futex => {
                    self.inbox.word.store(0, SeqCst);
                    // 130: a private word of 32 bits
                    ring.push(
                        opcode::FutexWait::new(self.inbox.word.as_ptr(), 0, u32::MAX as u64, 130)
                            .build()
                            .user_data(tag(Kind::Wake, 0)),
                    );
                }
            }
        }
        self.inbox.asleep.store(1, SeqCst);
        self.inbox.queue.lock().unwrap().is_empty()
    }
}
