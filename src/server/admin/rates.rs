//! Shows operators the rate limits, and whether they are reached.

use ringkeeper_core::cnxn::ClientRateLimit;
use ringkeeper_core::tree::Tree;
use ringkeeper_core::tree::rate_limit::RateLimit;
use ringkeeper_core::types::Instant;
use serde_json::{Value, json};

/// Most limits in a response.
const LIMITS_SHOWN_MAX: usize = 100;

/// The limits of clients and subtrees, first those that are reached. `visible` gives the part of a path that may be
/// shown.
pub fn to_json(of_clients: &[ClientRateLimit], tree: &Tree, now: Instant, visible: impl Fn(&str) -> String) -> Value {
    let of_clients = of_clients.iter().map(|limit| (limit.to_string(), &limit.rate));
    let of_subtrees = tree.rates().into_iter().flat_map(|rates| rates.iter());
    let all = of_clients.chain(of_subtrees.map(|(path, rate)| (visible(path), rate)));
    let mut all: Vec<(String, &RateLimit, bool)> = all.map(|(of, rate)| (of, &**rate, rate.is_reached(now))).collect();
    all.sort_by_key(|(.., reached)| !reached);
    let json = |(of, rate, reached): (String, &RateLimit, bool)| json!({"of": of, "writes_per_second": rate.per_second(), "reached": reached});
    all.into_iter().take(LIMITS_SHOWN_MAX).map(json).collect()
}
