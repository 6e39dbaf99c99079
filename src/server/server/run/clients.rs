//! The settings and connections with which a client shard begins.

use ringkeeper_core::auth::digest_md5::Seed;
use ringkeeper_core::cnxn::{Cnxns, OUTPUT_BUDGET_BYTES_MIN, RequestThrottle, Settings, auth};
use ringkeeper_core::tree::Tree;
use ringkeeper_core::types::Epoch;
use ringkeeper_core::zab::effect::Mode;

use crate::config::Config;
use crate::process::memory;
use crate::shard::machine_defaults;
use crate::shard::ordering::engine::rules;

/// Unsent output may take this fraction of the memory.
const OUTPUT_FRACTION: usize = 8;
/// The history of changes may take this fraction of the memory, up to [`HISTORY_BYTES_MAX`].
const HISTORY_FRACTION: usize = 32;
/// About a million and a half changes.
const HISTORY_BYTES_MAX: usize = 128 << 20;

pub(super) fn settings(config: &Config, shard: usize, shards: usize, nonce_seed: Seed) -> Settings {
    // A few clients are all on one shard. With an equal part of a limit for each shard, they would reach it too early.
    let (parts, memory_bytes) = (shards.min(2), memory::bytes_max() as usize);
    Settings {
        shard: shard as u16,
        frame_bytes_max: config.max_buffer_bytes as usize,
        timeout_min_ms: config.min_session_timeout.as_millis() as i32,
        timeout_max_ms: config.max_session_timeout.as_millis() as i32,
        sessionless_timeout_ms: config.sessionless_timeout.as_millis() as u64,
        outstanding_max: (config.global_outstanding_limit as usize / parts).max(1),
        rules: rules(config),
        auth: auth::Settings { nonce_seed, ..config.client_auth.clone() },
        audit: None,
        throttle: RequestThrottle {
            requests_max: config.request_throttle.requests_max.div_ceil(shards),
            ..config.request_throttle
        },
        client_rates: config.client_rates.clone(),
        large_request_bytes: config.large_request_bytes.map_or(usize::MAX, |bytes| bytes as usize),
        large_requests_bytes_max: config.large_requests_bytes_max as usize / parts,
        watches_max: (machine_defaults::watches_max(config) / parts).max(1),
        output_bytes_max: (memory_bytes / OUTPUT_FRACTION / parts).max(OUTPUT_BUDGET_BYTES_MIN),
        history_bytes_max: (memory_bytes / HISTORY_FRACTION).min(HISTORY_BYTES_MAX),
        watch_replay: config.watch_replay,
        forwards: config.ensemble.is_some(),
        keeper_features: config.keeper_features,
        four_letter_words: config.four_letter_words.iter().copied().collect(),
    }
}

/// The connections of a shard. A server of an ensemble serves no clients before it has a leader.
pub(super) fn cnxns(config: &Config, settings: Settings, tree: Tree) -> Cnxns {
    let mut cnxns = Cnxns::new(settings, tree.clone());
    if config.ensemble.is_none() {
        cnxns.serve(Mode::Standalone.name(), tree, Epoch::default());
    }
    cnxns
}
