//! A progress bar for slow operations at a terminal.

use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use ringkeeper_storage::snapshot::SnapshotFile;

/// How long an operation must take before a bar appears.
const SILENT: Duration = Duration::from_secs(1);
const OF_BYTES: &str = "{msg}{bar:40} {percent:>3}%  {bytes} of {total_bytes}, {bytes_per_sec}, {eta} to go";
const OF_ZNODES: &str = "{msg}{bar:40} {percent:>3}%  {human_pos} of {human_len} znodes, {eta} to go";

pub struct Progress {
    bar: ProgressBar,
    started: Instant,
    is_wanted: bool,
    /// Size of the files before the current one.
    before: u64,
}

impl Progress {
    /// For a total of `bytes`. The bar appears on standard error, if that is a terminal. `is_quiet` hides it, for
    /// output that scrolls on the same terminal.
    pub fn new(bytes: u64, is_quiet: bool) -> Progress {
        Progress::with(OF_BYTES, bytes, is_quiet)
    }

    /// Like `new`, for a number of znodes.
    pub fn of_znodes(znodes: u64) -> Progress {
        Progress::with(OF_ZNODES, znodes, false)
    }

    fn with(style: &str, total: u64, is_quiet: bool) -> Progress {
        let bar = ProgressBar::with_draw_target(Some(total), ProgressDrawTarget::hidden());
        bar.set_style(ProgressStyle::with_template(style).expect("a constant"));
        Progress { bar, started: Instant::now(), is_wanted: !is_quiet && std::io::stderr().is_terminal(), before: 0 }
    }

    /// Names the current step, before the bar.
    pub fn named(self, step: &str) -> Progress {
        self.bar.set_message(format!("{step} "));
        self
    }

    /// The position in the current file, or the number of znodes so far.
    pub fn at(&mut self, position: u64) {
        if self.is_wanted && self.started.elapsed() > SILENT {
            if self.bar.is_hidden() {
                self.bar.set_draw_target(ProgressDrawTarget::stderr());
            }
            self.bar.set_position(self.before + position);
        }
    }

    /// Prints something on the same terminal, without the bar in between.
    pub fn suspend(&self, print: impl FnOnce()) {
        if self.bar.is_hidden() { print() } else { self.bar.suspend(print) }
    }

    /// The current file is finished. It had this size.
    pub fn file_done(&mut self, bytes: u64) {
        self.before += bytes;
    }
}

/// Shows how far a snapshot is loaded.
pub fn of_snapshot() -> impl FnMut(&SnapshotFile, u64) {
    let mut bar = None;
    move |file, bytes| {
        bar.get_or_insert_with(|| Progress::new(file.bytes, false).named("Reading the snapshot")).at(bytes)
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
