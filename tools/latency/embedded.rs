//! The load generator as a part of another program: `benches/writes`, which `cargo bench` runs.

use std::error::Error;
use std::path::Path;
use std::time::Duration;

use clap::Parser as _;

use crate::dial::Server;
pub use crate::interrupt::{exit_code as exit_code_of_signal, listen as listen_for_signals};
pub use crate::numbers::{readable, thousands};
use crate::options::{LoadOptions, Options};
pub use crate::probe::is_in_memory;
pub use crate::results::Latency;
use crate::results::Run;
use crate::{load, probe, report};

/// The result of a load without faults.
pub struct Measurement {
    pub operations_per_second: f64,
    pub latency: Latency,
    /// Transactions for each flush of the first server, including the warm-up. `None` unless it answers `mntr`.
    pub writes_per_flush: Option<f64>,
}

/// Runs a load. `arguments` are options of `ringkeeper-latency`, separated by spaces.
///
/// Errors: nothing was measured, replies were wrong, or connections were lost.
pub fn measure(servers: &str, arguments: &str) -> Result<Measurement, Box<dyn Error>> {
    let options = load_options(servers, arguments)?;
    let server = &Server::resolve_all(&options.target)?[0];
    let before = LogCounters::of(server);
    let outcome = load::run(&options)?;
    let after = LogCounters::of(server);
    let run = Run::new(&options, &outcome);
    if !run.is_clean() {
        let table = report::text(&run, report::Units::Readable);
        return Err(format!("replies were wrong or connections were lost:\n{}", table.trim_end()).into());
    }
    run.check_measured()?;
    Ok(Measurement {
        operations_per_second: run.operations_per_second,
        latency: Latency::new(&outcome.summary.total()),
        writes_per_flush: before.zip(after).and_then(|(before, after)| after.writes_per_flush_since(&before)),
    })
}

/// The version of the first server. `None` if it does not answer `srvr`.
pub fn version(servers: &str) -> Result<Option<String>, Box<dyn Error>> {
    let options = load_options(servers, "")?;
    Ok(Server::resolve_all(&options.target)?[0].version())
}

/// Measures how long the disk of a directory takes to write and flush one block.
///
/// Errors: the directory is in memory, or cannot be written.
pub fn flush_latency(dir: &Path, duration: Duration) -> Result<Latency, Box<dyn Error>> {
    Ok(Latency::new(&probe::fdatasync(dir, duration.as_nanos() as u64)?))
}

fn load_options(servers: &str, arguments: &str) -> Result<LoadOptions, Box<dyn Error>> {
    let words = ["ringkeeper-latency", "--servers", servers].into_iter().chain(arguments.split_whitespace());
    let options = Options::try_parse_from(words)?.load;
    options.check()?;
    Ok(options)
}

/// Counters that Apache's server has too.
struct LogCounters {
    zxid: u64,
    flushes: u64,
}

impl LogCounters {
    fn of(server: &Server) -> Option<LogCounters> {
        let zxid = server
            .four_letter_word("srvr")?
            .find_map(|line| u64::from_str_radix(line.strip_prefix("Zxid: 0x")?, 16).ok())?;
        let flushes =
            server.four_letter_word("mntr")?.find_map(|line| line.strip_prefix("zk_cnt_fsynctime\t")?.parse().ok())?;
        Some(LogCounters { zxid, flushes })
    }

    /// `None` without flushes, and after an election or a reset of the metrics.
    fn writes_per_flush_since(&self, before: &LogCounters) -> Option<f64> {
        let is_same_epoch = self.zxid >> 32 == before.zxid >> 32;
        if !is_same_epoch {
            return None;
        }
        let writes = self.zxid.checked_sub(before.zxid)?;
        let flushes = self.flushes.checked_sub(before.flushes).filter(|flushes| *flushes > 0)?;
        Some(writes as f64 / flushes as f64)
    }
}
