//! `cargo bench`: the throughput and latency of durable writes, compared with the flush time of the disk.

mod scratch;
mod server;

use std::error::Error;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use ringkeeper_latency::embedded::{self, Latency, readable, thousands};

use crate::scratch::Scratch;

/// Measures the throughput and latency of durable writes, for about a minute.
#[derive(Parser)]
#[command(name = "writes", bin_name = "cargo bench --")]
struct Options {
    /// Measure these running servers, such as Apache's, instead of a new ringkeeper server.
    #[arg(long, value_name = "HOST:PORT,..")]
    servers: Option<String>,
    /// `cargo bench` passes this option, and `cargo test --all-targets` does not.
    #[arg(long, hide = true)]
    bench: bool,
}

/// The name of each load, and its options for `ringkeeper-latency`. The first one is compared with the disk.
const LOADS: [(&str, &str); 4] = [
    ("lone writer", "--op set --connections 1 --outstanding 1 --keys 1"),
    ("5,000 sets a second", "--op set --connections 32 --rate 5000 --keys 32"),
    ("full load: sets", "--op set --connections 32 --outstanding 16 --keys 1024"),
    ("full load: multis of 10", "--op multi --multi 10 --connections 32 --outstanding 16 --keys 1024"),
];
const VALUE_BYTES: usize = 200;
const WARMUP_SECONDS: u64 = 2;
const LOAD_SECONDS: u64 = 12;
const DISK_DURATION: Duration = Duration::from_secs(4);

fn main() -> ExitCode {
    // As a test, it gets the options of the test harness, and has nothing to do.
    if !std::env::args_os().any(|argument| argument == "--bench") {
        return ExitCode::SUCCESS;
    }
    let result = run(Options::parse());
    match (embedded::exit_code_of_signal(), result) {
        (Some(code), _) => ExitCode::from(code),
        (None, Ok(())) => ExitCode::SUCCESS,
        (None, Err(error)) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(options: Options) -> Result<(), Box<dyn Error>> {
    let temporary_dir = Path::new(env!("CARGO_TARGET_TMPDIR"));
    if let Some(servers) = options.servers {
        // The generator must delete its znodes after Ctrl-C. A server of our own is deleted as a whole.
        embedded::listen_for_signals(format!("the znodes in /ringkeeper-latency/run-*-{}", std::process::id()))?;
        let scratch = Scratch::create(temporary_dir)?;
        return measure(&servers, scratch.path(), false);
    }
    let program = server::build(temporary_dir.parent().expect("it is in the build directory"))?;
    let mut scratch = Scratch::create(temporary_dir)?;
    let address = server::start(&program, &mut scratch)?;
    measure(&address, scratch.path(), true).inspect_err(|_| server::print_problems(&scratch))
}

/// Prints each row as soon as it is measured. `has_data`: the server keeps its log in `dir`.
fn measure(servers: &str, dir: &Path, has_data: bool) -> Result<(), Box<dyn Error>> {
    let out = &mut io::stdout();
    let version = embedded::version(servers)?.unwrap_or_else(|| "unknown version".to_owned());
    writeln!(out, "\nServer: {servers}, {version}")?;
    writeln!(out, "Load:   values of {VALUE_BYTES} bytes, {LOAD_SECONDS} s for each row")?;
    write!(out, "Disk:   that of {}", dir.parent().unwrap_or(dir).display())?;
    writeln!(out, "{}", if has_data { "" } else { ", which may not be the server's disk" })?;
    let is_in_memory = embedded::is_in_memory(dir)?;
    if is_in_memory {
        writeln!(out, "        That directory is in memory (tmpfs), where flushes cost nothing and are not durable.")?;
        writeln!(out, "        To measure a disk, set CARGO_TARGET_DIR to a directory on it.")?;
    }
    writeln!(out)?;
    write_row(out, "", ["requests/s", "p50", "p99", "p99.9", "max", "writes/flush"].map(str::to_owned))?;

    // The disk comes first, because a server still writes snapshots and prepares segments after a full load.
    let disk = if is_in_memory { None } else { Some(embedded::flush_latency(dir, DISK_DURATION)?) };
    if let Some(disk) = &disk {
        write_result(out, "disk: 4 KiB, fdatasync", 1e6 / disk.mean, disk, None)?;
    }
    let mut medians_us = Vec::new();
    for (name, load) in LOADS {
        let arguments = format!("{load} --size {VALUE_BYTES} --warmup {WARMUP_SECONDS} --duration {LOAD_SECONDS}");
        let result = embedded::measure(servers, &arguments)?;
        if embedded::exit_code_of_signal().is_some() {
            return Ok(());
        }
        write_result(out, name, result.operations_per_second, &result.latency, result.writes_per_flush)?;
        medians_us.push(result.latency.p50);
    }

    if let Some(disk) = disk {
        let ratio = medians_us[0] / disk.p50;
        writeln!(out, "\nAt the median, a lone write takes {ratio:.1} times as long as a flush of this disk.")?;
    }
    Ok(())
}

fn write_result(
    out: &mut impl Write,
    name: &str,
    per_second: f64,
    latency: &Latency,
    writes_per_flush: Option<f64>,
) -> io::Result<()> {
    let [p50, p99, p99_9, max] = [latency.p50, latency.p99, latency.p99_9, latency.max].map(readable);
    let writes_per_flush = writes_per_flush.map_or("-".to_owned(), |writes| format!("{writes:.1}"));
    write_row(out, name, [thousands(per_second), p50, p99, p99_9, max, writes_per_flush])
}

fn write_row(out: &mut impl Write, name: &str, cells: [String; 6]) -> io::Result<()> {
    let [per_second, p50, p99, p99_9, max, writes_per_flush] = cells;
    writeln!(out, "{name:<24}{per_second:>11}{p50:>10}{p99:>10}{p99_9:>10}{max:>10}{writes_per_flush:>14}")
}
