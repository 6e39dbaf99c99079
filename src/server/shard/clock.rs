//! The monotonic clock and the wall clock, whose times are passed to the core.

use std::time::SystemTime;

use ringkeeper_core::types::{Instant, WallMs};

use crate::runtime;

/// Reads both clocks. All shards share one, so their instants are comparable.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    start: runtime::Stopwatch,
}

impl Clock {
    pub fn start() -> Clock {
        Clock { start: runtime::Stopwatch::start() }
    }

    /// The monotonic clock. Begins at 1, so that 0 is before every event.
    pub fn now(&self) -> Instant {
        Instant(self.start.elapsed_ms() + 1)
    }

    /// Milliseconds since 1970.
    pub fn wall(&self) -> WallMs {
        let since = runtime::wall().duration_since(SystemTime::UNIX_EPOCH);
        WallMs(since.map_or(0, |since| since.as_millis() as i64))
    }
}
