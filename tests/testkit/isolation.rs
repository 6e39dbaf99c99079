//! Starts programs in a known state, however the tests themselves were started.

use std::env;
use std::ffi::OsStr;
use std::process::{Command, Stdio};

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

/// A command with which a test runs any program. The program gets an empty input, the time zone UTC and the C locale.
pub fn isolated_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    let inherited = INHERITED.into_iter().filter_map(|name| Some((name, env::var_os(name)?)));
    command.env_clear().envs(inherited).env("TZ", "UTC").stdin(Stdio::null());
    command
}
