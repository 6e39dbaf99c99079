//! The AdminServer: HTTP, Apache's commands and the console. It reads `telemetry` and `monitoring`, and
//! changes the server only through `control`. No shard depends on it.
//!
//! Source: `org.apache.zookeeper.server.admin`.

use std::io;
use std::sync::Arc;

use self::backup::CommandLimiter;
use self::console::Console;
use crate::config::Config;
use crate::control::Control;
use crate::monitoring::Monitor;
use crate::monitoring::replies::Replies;
use crate::telemetry::Telemetry;

mod authorization;
mod backup;
mod commands;
mod console;
pub mod http;
pub mod json;
mod rates;
mod shed;

/// The routes of the AdminServer: commands, health checks and the console.
pub struct Routes {
    config: Arc<Config>,
    telemetry: Arc<Telemetry>,
    control: Arc<Control>,
    monitor: Arc<Monitor>,
    console: Console,
    replies: Arc<Replies>,
    /// The rate limits of the commands `snapshot` and `restore`.
    snapshots: CommandLimiter,
    restores: CommandLimiter,
}

impl Routes {
    pub fn new(monitor: Arc<Monitor>) -> Routes {
        Routes {
            config: Arc::clone(&monitor.config),
            telemetry: Arc::clone(&monitor.telemetry),
            control: Arc::clone(&monitor.control),
            console: Console::new(Arc::clone(&monitor)),
            monitor,
            replies: Replies::new(commands::streamed::PIECE_BYTES, http::CONNECTIONS_MAX),
            snapshots: CommandLimiter::default(),
            restores: CommandLimiter::default(),
        }
    }

    /// Starts the threads that record what the console shows.
    pub fn record(self: &Arc<Routes>) -> io::Result<()> {
        let routes = Arc::clone(self);
        self.telemetry.record(&self.config.snapshot_dir(), move || routes.console.evict_expired())
    }
}
