//! The defaults that depend on the machine, which the configuration alone does not determine.

use ringkeeper_core::tree::watch::WatchUnit;

use super::disk::engine_choice::default_engine;
use crate::config::{Config, Effective, FlushEngine, Runtime};
use crate::process::memory;
use crate::runtime;

/// [`Config::effective`], with these defaults as values.
pub fn effective(config: &Config) -> Vec<Effective> {
    let mut lines = config.effective().to_vec();
    for line in lines.iter_mut().filter(|line| line.place.is_none()) {
        match line.key.as_str() {
            "ringkeeper.flushEngine" => line.value = flush_engine(config).to_string(),
            "ringkeeper.maxWatches" => line.value = format!("as many as fit into {} bytes", default_watch_bytes_max()),
            "ringkeeper.logRetentionBytes" => line.value = log_retention_bytes(config).to_string(),
            _ => {}
        }
    }
    lines
}

fn flush_engine(config: &Config) -> FlushEngine {
    match config.runtime.unwrap_or_else(runtime::chosen) {
        Runtime::Epoll => FlushEngine::Thread,
        Runtime::IoUring => default_engine(&config.log_dir()),
    }
}

/// The size up to which the log covers more snapshots than `autopurge.snapRetainCount`.
pub fn log_retention_bytes(config: &Config) -> u64 {
    config.log.retention_bytes.unwrap_or_else(|| {
        let dir = std::path::absolute(config.log_dir()).unwrap_or_default();
        let volume = dir.ancestors().find_map(|dir| rustix::fs::statvfs(dir).ok());
        default_retention_bytes(volume.map_or(0, |volume| volume.f_blocks.saturating_mul(volume.f_frsize)))
    })
}

fn default_retention_bytes(volume_bytes: u64) -> u64 {
    const BYTES_MAX: u64 = 4 << 30;
    BYTES_MAX.min(volume_bytes / 10)
}

/// The limit on the watches of all connections, and its unit.
pub fn watch_limit(config: &Config) -> (usize, WatchUnit) {
    match config.watches_max {
        Some(count) => (count as usize, WatchUnit::Count),
        None => (default_watch_bytes_max(), WatchUnit::Bytes),
    }
}

/// Watches may fill half of the memory. No number of them would ensure that, because paths have any length.
fn default_watch_bytes_max() -> usize {
    memory::bytes_max() as usize / 2
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn config_with(line: &str) -> Config {
        let text = format!("dataDir=/proc/nowhere\nclientPort=2181\n{line}");
        Config::parse(text.as_bytes(), Path::new("zoo.cfg")).unwrap().config
    }

    fn shown(line: &str, key: &str) -> String {
        effective(&config_with(line)).into_iter().find(|line| line.key == key).unwrap().value
    }

    #[test]
    fn the_limit_of_watches_follows_the_memory_unless_it_is_set() {
        let half = memory::bytes_max() as usize / 2;
        assert_eq!(watch_limit(&config_with("")), (half, WatchUnit::Bytes));
        assert_eq!(watch_limit(&config_with("ringkeeper.maxWatches=5")), (5, WatchUnit::Count));
        assert_eq!(shown("", "ringkeeper.maxWatches"), format!("as many as fit into {half} bytes"));
        assert_eq!(shown("ringkeeper.maxWatches=5", "ringkeeper.maxWatches"), "5");
    }

    #[test]
    fn the_retention_of_the_log_follows_the_volume_unless_it_is_set() {
        assert_eq!([10 << 30, 1 << 40].map(default_retention_bytes), [1 << 30, 4 << 30]);
        let on_disk = format!("dataLogDir={}/none", env!("CARGO_MANIFEST_DIR"));
        assert!(shown(&on_disk, "ringkeeper.logRetentionBytes").parse::<u64>().unwrap() > 0);
        assert_eq!(shown("ringkeeper.logRetentionBytes=5", "ringkeeper.logRetentionBytes"), "5");
    }

    #[test]
    fn the_flush_engine_follows_the_file_system_unless_it_is_set() {
        assert_eq!(shown("", "ringkeeper.flushEngine"), "thread");
        assert_eq!(shown("ringkeeper.flushEngine=mmap", "ringkeeper.flushEngine"), "mmap");
    }

    #[test]
    fn epoll_has_no_direct_flush_on_any_file_system() {
        let lines = format!("dataLogDir={}\nringkeeper.runtime=epoll", env!("CARGO_MANIFEST_DIR"));
        assert_eq!(shown(&lines, "ringkeeper.flushEngine"), "thread");
    }
}
