//! The filter of `ringkeeper.logLevel`, such as `warn,ringkeeper::zab=debug`.
//!
//! Operators name each module as `ringkeeper::<path>`, whichever crate it is in. The paths of released versions stay
//! valid after a module has moved.

use tracing::Metadata;
use tracing_subscriber::filter::{FilterFn, LevelFilter, ParseError, Targets};

/// The prefix of each module in a filter.
const ROOT: &str = "ringkeeper::";

/// The other crates of the server, each with its place below [`ROOT`].
const CRATES: [(&str, &str); 4] = [
    ("ringkeeper_common::", ""),
    ("ringkeeper_core::", ""),
    ("ringkeeper_security::", ""),
    ("ringkeeper_storage::", "storage::"),
];

/// Modules with log lines that had another path in a release: that path, and the current one.
const MOVED: &[(&str, &str)] = &[
    ("admin", "monitoring"),
    ("admin", "telemetry"),
    ("process::memory_ahead", "process::prefault"),
    ("shard::backups", "shard::ordering::backups"),
    ("shard::client_port", "shard::client::port"),
    ("shard::clients", "shard::client"),
    ("shard::closing", "shard::ordering::shutdown"),
    ("shard::engine", "shard::ordering::engine"),
    ("shard::ensemble", "shard::quorum"),
    ("shard::learner_links", "shard::quorum::learner_links"),
    ("shard::learner_port", "shard::quorum::learner_port"),
    ("shard::names", "shard::quorum::resolver"),
    ("shard::peers", "shard::quorum::election_links"),
    ("shard::segment_file", "shard::disk::segment_file"),
    ("shard::upkeep", "shard::disk::upkeep"),
    ("storage::apache::apache_history", "storage::open::interleaved_logs"),
    ("storage::apache::apache_log", "storage::log::apache_log"),
    ("storage::apache_history", "storage::open::interleaved_logs"),
    ("storage::apache_log", "storage::log::apache_log"),
    ("storage::empty", "storage::open::empty_dir"),
    ("storage::empty_dir", "storage::open::empty_dir"),
    ("storage::epoch", "storage::meta::epoch"),
    ("storage::fork", "storage::history::fork"),
    ("storage::kept", "storage::history::archive"),
    ("storage::log::missing_files", "storage::open::missing_files"),
    ("storage::member_data", "storage::meta::member_data"),
    ("storage::meta::empty_dir", "storage::open::empty_dir"),
    ("storage::missing", "storage::open::missing_files"),
    ("storage::missing_files", "storage::open::missing_files"),
    ("storage::purge", "storage::history::purge"),
    ("storage::recovery", "storage::open"),
    ("storage::replay", "storage::log::replay"),
    ("storage::segments", "storage::log::segments"),
    ("storage::snapshot_marker", "storage::meta::snapshot_marker"),
    ("storage::taken", "storage::meta::snapshot_marker"),
    ("storage::truncate", "storage::history::truncate"),
    ("storage::trust", "storage::open"),
    ("telemetry", "monitoring"),
    ("zab::leader::same_tree", "zab::leader::digest_check"),
    ("zab::peer::beginning", "zab::peer::restore"),
    ("zab::peer::ending", "zab::peer::role_end"),
    ("zab::peer::holding", "zab::peer::failover"),
    ("zab::peer::next_epoch", "zab::peer::epoch_rollover"),
];

/// Parses a level, or a list of levels for modules.
pub fn parse(filter: &str) -> Result<FilterFn<impl Fn(&Metadata<'_>) -> bool + use<>>, ParseError> {
    let targets = targets(filter)?;
    let levels = targets.iter().map(|(_, level)| level).chain(targets.default_level());
    let level_max = levels.max().unwrap_or(LevelFilter::OFF);
    // This runs once for each place that logs: `tracing` caches the result.
    let is_enabled = move |line: &Metadata<'_>| targets.would_enable(&name_in_filters(line.target()), line.level());
    Ok(FilterFn::new(is_enabled).with_max_level_hint(level_max))
}

/// The levels of a filter, each also for the current path of a module that has moved.
fn targets(filter: &str) -> Result<Targets, ParseError> {
    let given: Targets = filter.parse()?;
    let moved = given.iter().flat_map(|(target, level)| {
        MOVED.iter().filter_map(move |(old, new)| {
            let below = target.strip_prefix(ROOT)?.strip_prefix(old)?;
            Some((format!("{ROOT}{new}{below}"), level))
        })
    });
    // A level that is given for the current path wins.
    let targets = Targets::new().with_targets(moved).with_targets(given.iter());
    Ok(match given.default_level() {
        Some(level) => targets.with_default(level),
        None => targets,
    })
}

fn name_in_filters(module: &str) -> String {
    let renamed = CRATES.iter().find_map(|(name, place)| Some(format!("{ROOT}{place}{}", module.strip_prefix(name)?)));
    renamed.unwrap_or_else(|| module.to_owned())
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn filters_of_released_versions_select_the_same_modules() {
        for (filter, module, expected) in [
            ("debug", "ringkeeper_core::zab::peer", true),
            ("warn,ringkeeper::zab=debug", "ringkeeper_core::zab::peer", true),
            ("warn,ringkeeper::zab=debug", "ringkeeper_core::cnxn", false),
            ("ringkeeper=debug,ringkeeper::zab=warn", "ringkeeper_core::zab::peer", false),
            ("warn,ringkeeper::storage::purge=debug", "ringkeeper_storage::history::purge", true),
            ("warn,ringkeeper::tls=debug", "ringkeeper_security::tls::context", true),
            ("warn,ringkeeper::admin::audit_log=debug", "ringkeeper::telemetry::audit_log", true),
            ("warn,ringkeeper::admin=debug", "ringkeeper::admin::http", true),
            ("warn,ringkeeper::shard::peers=debug", "ringkeeper::shard::quorum::election_links", true),
            ("ringkeeper=debug", "glommio::executor", false),
        ] {
            let is_enabled = targets(filter).unwrap().would_enable(&name_in_filters(module), &Level::DEBUG);
            assert_eq!(is_enabled, expected, "{filter} for {module}");
        }
    }
}
