//! The filter of `ringkeeper.logLevel`, such as `warn,ringkeeper::zab=debug`.
//!
//! Operators name each module as `ringkeeper::<path>`, whichever crate it is in.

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

/// Parses a level, or a list of levels for modules.
pub fn parse(filter: &str) -> Result<FilterFn<impl Fn(&Metadata<'_>) -> bool + use<>>, ParseError> {
    let targets: Targets = filter.parse()?;
    let levels = targets.iter().map(|(_, level)| level).chain(targets.default_level());
    let level_max = levels.max().unwrap_or(LevelFilter::OFF);
    // This runs once for each place that logs: `tracing` caches the result.
    let is_enabled = move |line: &Metadata<'_>| targets.would_enable(&name_in_filters(line.target()), line.level());
    Ok(FilterFn::new(is_enabled).with_max_level_hint(level_max))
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
    fn a_filter_selects_modules_of_all_crates() {
        for (filter, module, expected) in [
            ("debug", "ringkeeper_core::zab::peer", true),
            ("warn,ringkeeper::zab=debug", "ringkeeper_core::zab::peer", true),
            ("warn,ringkeeper::zab=debug", "ringkeeper_core::cnxn", false),
            ("ringkeeper=debug,ringkeeper::zab=warn", "ringkeeper_core::zab::peer", false),
            ("warn,ringkeeper::storage::history::purge=debug", "ringkeeper_storage::history::purge", true),
            ("warn,ringkeeper::tls=debug", "ringkeeper_security::tls::context", true),
            ("warn,ringkeeper::admin=debug", "ringkeeper::admin::http", true),
            ("warn,ringkeeper::shard::quorum=debug", "ringkeeper::shard::quorum::election_links", true),
            ("ringkeeper=debug", "glommio::executor", false),
        ] {
            let is_enabled = filter.parse::<Targets>().unwrap().would_enable(&name_in_filters(module), &Level::DEBUG);
            assert_eq!(is_enabled, expected, "{filter} for {module}");
        }
    }
}
