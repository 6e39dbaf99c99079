//! Starts programs in a known state, however the tests themselves were started.

#![allow(unsafe_code)]

use std::ffi::OsStr;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::{env, io, mem, ptr};

use rustix::process::{Resource, Rlimit, setrlimit};

use crate::locked_memory::is_locked_memory_scarce;

/// The only variables that a program gets from the user. They say where programs, libraries and temporary files are,
/// or control diagnostic tools. None of them configures a server or a client.
const INHERITED: [&str; 9] = [
    "PATH",
    "TMPDIR",
    "PEERS_DIR",
    "LD_LIBRARY_PATH",
    "QEMU_LD_PREFIX",
    "RUST_BACKTRACE",
    "LLVM_PROFILE_FILE",
    "ASAN_OPTIONS",
    "TSAN_OPTIONS",
];

/// A command with which a test runs any program. The program gets an empty input, the time zone UTC, the C locale,
/// default signal handling, and an empty signal mask. A server may have to run on epoll: see `locked_memory.rs`.
pub fn isolated_command(program: impl AsRef<OsStr>) -> Command {
    isolate(program, !is_locked_memory_scarce())
}

pub(crate) fn isolate(program: impl AsRef<OsStr>, may_lock_memory: bool) -> Command {
    let mut command = Command::new(program);
    let inherited = INHERITED.into_iter().filter_map(|name| Some((name, env::var_os(name)?)));
    command.env_clear().envs(inherited).env("TZ", "UTC").stdin(Stdio::null());
    let prepare = move || {
        if !may_lock_memory {
            setrlimit(Resource::Memlock, Rlimit { current: Some(0), maximum: Some(0) })?;
        }
        reset_signals()
    };
    // SAFETY: `prepare` only makes system calls. It neither allocates nor takes a lock.
    unsafe { command.pre_exec(prepare) };
    command
}

/// A program inherits ignored and blocked signals. `nohup` ignores SIGHUP, and a script's background job SIGINT.
fn reset_signals() -> io::Result<()> {
    const STANDARD_SIGNALS: std::ops::Range<libc::c_int> = 1..32;
    // SAFETY: the set is valid for both calls. Signals whose action cannot change, such as SIGKILL, return an error.
    let failed = unsafe {
        for signal in STANDARD_SIGNALS {
            libc::signal(signal, libc::SIG_DFL);
        }
        let mut empty: libc::sigset_t = mem::zeroed();
        libc::sigemptyset(&raw mut empty);
        libc::sigprocmask(libc::SIG_SETMASK, &raw const empty, ptr::null_mut())
    };
    if failed == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
