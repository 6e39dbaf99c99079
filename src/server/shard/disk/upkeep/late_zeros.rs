//! Decides when the segments of a burst get their zeros. `open_segment.rs` writes them.

use std::time::Duration;

use super::Upkeep;
use crate::runtime;

/// A log that grows faster than this in a second uses up three segments of the default size within a minute anyway.
const BUSY_BYTES: u64 = 4 << 20;
/// A burst is over after so many checks in a row, a second apart, with less growth.
const QUIET_CHECKS_MIN: u64 = 10;
/// The time for zeros between two checks of the disk. Half of it goes to pauses.
const TURN: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct QuietChecks {
    count: u64,
    record_bytes: u64,
}

impl QuietChecks {
    /// Counts a check. `record_bytes` is the log's growth since the start.
    pub(super) fn is_burst_over(&mut self, record_bytes: u64) -> bool {
        let grown_bytes = record_bytes - std::mem::replace(&mut self.record_bytes, record_bytes);
        self.count = if grown_bytes < BUSY_BYTES { self.count + 1 } else { 0 };
        self.count >= QUIET_CHECKS_MIN
    }
}

impl Upkeep {
    /// Writes missing zeros for one [`TURN`].
    pub(super) async fn write_late_zeros(&self) {
        let disk = self.ordering_shard.disk();
        let end = runtime::now() + TURN;
        while disk.unwritten_segment().is_some() && runtime::now() < end {
            // The file must not be reused while zeros are in flight.
            let guard = self.segment_files.lock().await;
            if self.is_stopped.get() {
                return;
            }
            let Some(segment) = disk.unwritten_segment() else { return };
            let begin = runtime::now();
            if let Err(error) = segment.write_zeros().await {
                tracing::warn!("Cannot fill a log segment with zeros, so flushes to it stay slower: {error}");
            }
            drop((segment, guard));
            runtime::sleep((runtime::now() - begin).min(TURN)).await;
        }
    }
}
