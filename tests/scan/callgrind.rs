//! Counts instructions with callgrind, which needs no hardware counters and no quiet machine.
//!
//! The program under callgrind controls it with valgrind's client requests (`valgrind.h`, `callgrind.h`).

#![allow(unsafe_code)]

use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::path::Path;
use std::process::Command;

const DUMP_STATS: usize = 0x4354_0000;
const TOGGLE_COLLECT: usize = DUMP_STATS + 2;
const START_INSTRUMENTATION: usize = DUMP_STATS + 4;

/// glibc copies large blocks with one `rep` instruction, which callgrind would count once for each byte.
const TUNABLES: &str = "glibc.cpu.x86_rep_movsb_threshold=0x7fffffff:glibc.cpu.x86_rep_stosb_threshold=0x7fffffff";
/// Stops jemalloc from trimming the cache of a thread. That depends on the clock, and can fall into any operation.
const ALLOCATOR_OPTIONS: &str = "tcache_gc_incr_bytes:1099511627776";

/// Runs `program` under callgrind, which writes all counts to `profile`.
pub fn command(program: &Path, profile: &Path) -> Command {
    let mut command = Command::new("valgrind");
    command.args(["--tool=callgrind", "--quiet", "--instr-atstart=no", "--collect-atstart=no"]);
    command.args(["--combine-dumps=yes"]).arg(format!("--callgrind-out-file={}", profile.display()));
    command.arg(program).env("GLIBC_TUNABLES", TUNABLES).env("_RJEM_MALLOC_CONF", ALLOCATOR_OPTIONS);
    command
}

/// The instructions of each call of [`count`], in order.
pub fn counts(profile: &Path) -> io::Result<Vec<u64>> {
    let mut counts = Vec::new();
    for line in BufReader::new(File::open(profile)?).lines() {
        if let Some(total) = line?.strip_prefix("totals:") {
            counts.push(total.trim().parse().map_err(io::Error::other)?);
        }
    }
    Ok(counts)
}

/// Must precede the first [`count`]. The program runs several times faster until then.
pub fn start() {
    request(START_INSTRUMENTATION);
}

pub fn count<T>(work: impl FnOnce() -> T) -> T {
    request(TOGGLE_COLLECT);
    let result = work();
    request(TOGGLE_COLLECT);
    request(DUMP_STATS);
    result
}

fn request(code: usize) {
    let arguments = [code, 0, 0, 0, 0, 0];
    #[cfg(target_arch = "x86_64")]
    // SAFETY: the rotations add up to 128 bits, so a processor changes only flags. Valgrind reads the six arguments,
    // and writes the result register.
    unsafe {
        std::arch::asm!(
            "rol rdi, 3", "rol rdi, 13", "rol rdi, 61", "rol rdi, 51", "xchg rbx, rbx",
            in("rax") arguments.as_ptr(), inout("rdx") 0usize => _,
        );
    }
    #[cfg(target_arch = "aarch64")]
    // SAFETY: as above.
    unsafe {
        std::arch::asm!(
            "ror x12, x12, #3", "ror x12, x12, #13", "ror x12, x12, #51", "ror x12, x12, #61", "orr x10, x10, x10",
            in("x4") arguments.as_ptr(), inout("x3") 0usize => _,
        );
    }
}
