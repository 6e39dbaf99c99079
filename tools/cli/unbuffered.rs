//! Makes the line editor read the terminal one byte at a time.
//!
//! rustyline 18 waits for the terminal although its own buffer still has input. So keys that arrive together, as over
//! ssh or from a script, would stall until the next ones. The linker binds `read` to the function here (`--wrap`, see
//! `build.rs`), which keeps that buffer empty. rustyline 19 does not need this, but needs Rust 1.95.

#![allow(unsafe_code)]
#![cfg_attr(test, allow(dead_code, reason = "only the program is linked with --wrap"))]

use std::ffi::{c_int, c_void};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

static IS_ON: AtomicBool = AtomicBool::new(false);

/// While `edit` runs, each read of standard input returns at most one byte.
pub fn during<T>(edit: impl FnOnce() -> T) -> T {
    IS_ON.store(true, Relaxed);
    let result = edit();
    IS_ON.store(false, Relaxed);
    result
}

// SAFETY: the C library's function, to which the linker binds this name.
unsafe extern "C" {
    #[link_name = "__real_read"]
    fn read(file: c_int, buffer: *mut c_void, bytes: usize) -> isize;
}

// SAFETY: no other function has this name, or the linker would report it.
#[cfg_attr(not(test), unsafe(no_mangle))]
// SAFETY: as the C library's function of that name.
unsafe extern "C" fn __wrap_read(file: c_int, buffer: *mut c_void, bytes: usize) -> isize {
    let bytes = if file == libc::STDIN_FILENO && IS_ON.load(Relaxed) { bytes.min(1) } else { bytes };
    // SAFETY: the caller's buffer, or its first byte.
    unsafe { read(file, buffer, bytes) }
}
