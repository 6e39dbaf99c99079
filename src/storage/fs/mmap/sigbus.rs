//! Turns SIGBUS in a mapped file into an error.
//!
//! A thread notes the mapping that it is about to access. If the access faults, the handler replaces that mapping by
//! anonymous memory and returns, so that the access runs to its end. Its result is then discarded.

use std::ffi::{c_int, c_void};
use std::sync::Once;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicUsize, compiler_fence};
use std::{io, mem, ptr};

use memmap2::MmapRaw;

/// A mapping whose accesses can fail.
pub struct GuardedMap {
    map: MmapRaw,
    /// The mapping has been replaced, and does not show the file any more.
    has_failed: bool,
}

/// The access that a thread is making. The fields are atomic because the handler interrupts the thread.
struct Access {
    start: AtomicPtr<u8>,
    /// The length of the mapping; 0 between accesses.
    len: AtomicUsize,
    has_failed: AtomicBool,
}

thread_local! {
    /// Constant and without a destructor, so that the handler may use it.
    static ACCESS: Access = const {
        Access { start: AtomicPtr::new(ptr::null_mut()), len: AtomicUsize::new(0), has_failed: AtomicBool::new(false) }
    };
}

impl GuardedMap {
    /// `map` must begin at the start of its file.
    pub fn new(map: MmapRaw) -> GuardedMap {
        install_handler();
        GuardedMap { map, has_failed: false }
    }

    pub fn raw(&self) -> &MmapRaw {
        &self.map
    }

    /// Calls `copy` with the start of the mapping. Errors: a page has failed, in this access or an earlier one.
    pub fn access(&mut self, copy: impl FnOnce(*mut u8)) -> io::Result<()> {
        self.has_failed |= ACCESS.with(|access| {
            access.start.store(self.map.as_mut_ptr(), Relaxed);
            access.len.store(self.map.len(), Relaxed);
            access.has_failed.store(false, Relaxed);
            compiler_fence(SeqCst);
            copy(self.map.as_mut_ptr());
            compiler_fence(SeqCst);
            access.len.store(0, Relaxed);
            access.has_failed.load(Relaxed)
        });
        if self.has_failed {
            let why = "cannot access a mapped page: the disk has failed or is full, or the file was truncated";
            return Err(io::Error::other(why));
        }
        Ok(())
    }
}

/// Installs the handler for the whole process, once.
pub fn install_handler() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        // SAFETY: zeros are a valid `sigaction`, with an empty mask.
        let mut action: libc::sigaction = unsafe { mem::zeroed() };
        action.sa_sigaction = on_sigbus as *const () as usize;
        action.sa_flags = libc::SA_SIGINFO;
        // SAFETY: the handler has the signature for `SA_SIGINFO`, and makes only system calls.
        let result = unsafe { libc::sigaction(libc::SIGBUS, &action, ptr::null_mut()) };
        assert_eq!(result, 0, "SIGBUS can be handled");
    });
}

extern "C" fn on_sigbus(signal: c_int, info: *mut libc::siginfo_t, _: *mut c_void) {
    // SAFETY: the kernel passes a valid `siginfo_t`.
    let info = unsafe { &*info };
    if info.si_code != libc::BUS_ADRERR {
        // No file is the cause, so the signal has its default action once this handler returns.
        // SAFETY: the call is async-signal-safe.
        unsafe { libc::signal(signal, libc::SIG_DFL) };
        // SAFETY: the call is async-signal-safe.
        unsafe { libc::raise(signal) };
        return;
    }
    // SAFETY: a fault has an address.
    let address = unsafe { info.si_addr() }.addr();
    if !ACCESS.with(|access| access.replace_mapping_at(address)) {
        let message = b"Severe unrecoverable error, exiting: a mapped file cannot be read: its disk has failed, or it \
                        was truncated\n";
        // SAFETY: the call is async-signal-safe, and the message has this length.
        unsafe { libc::write(libc::STDERR_FILENO, message.as_ptr().cast(), message.len()) };
        // SAFETY: the call is async-signal-safe.
        unsafe { libc::_exit(1) };
    }
}

impl Access {
    /// Replaces the mapping by anonymous memory if it contains this address. Returns whether the access can continue.
    fn replace_mapping_at(&self, address: usize) -> bool {
        let start = self.start.load(Relaxed);
        let len = self.len.load(Relaxed);
        if address.wrapping_sub(start.addr()) >= len {
            return false;
        }
        self.has_failed.store(true, Relaxed);
        let flags = libc::MAP_FIXED | libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
        // SAFETY: the range is exactly that of a `GuardedMap`, which this thread has borrowed exclusively, and to whose
        // memory there are no references.
        unsafe { libc::mmap(start.cast(), len, libc::PROT_READ | libc::PROT_WRITE, flags, -1, 0) != libc::MAP_FAILED }
    }
}
