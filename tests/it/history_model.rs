//! A model test of the tools that read a server's history: `backup`, `restore`, `export`, `at`, `dump`, `recover` and
//! `replay`.
//!
//! A seed gives real servers a random life, and the model records the true state after each transaction. After each
//! event, the tools are asked about random moments. They must obey three rules:
//!
//! 1. A tool gives the true answer, or names what is missing and does not exit with 0. If the files cannot show whether
//!    something is missing, it says so.
//! 2. It refuses no healthy data, and raises no false alarm. Each moment in the restore window can be restored.
//! 3. A refused command changes nothing.
//!
//! The seed determines the events and the writes. Timing determines the leader, and which writes survive a crash. The
//! model observes both, so no rule depends on timing. To repeat a life:
//!
//! ```text
//! RINGKEEPER_TEST_SEED=7 RINGKEEPER_TEST_LIVES=1 cargo test --test it history_model::many_lives_of_ring -- --ignored
//! ```

mod backups;
mod cluster;
mod damage;
mod life;
mod oracle;
mod source;
mod tool;
mod truth;
mod workload;

use std::panic;

use self::cluster::Product;
use self::life::live;

#[test]
fn a_standalone_server() {
    live(Product::Ringkeeper, 0);
}

#[test]
fn a_standalone_server_with_a_data_log_dir() {
    live(Product::Ringkeeper, 1);
}

#[test]
fn an_ensemble() {
    live(Product::Ringkeeper, 10);
}

#[test]
fn an_ensemble_with_data_log_dirs() {
    live(Product::Ringkeeper, 3);
}

#[test]
#[ignore = "takes minutes; part of the suite `history`"]
fn many_lives_of_ringkeeper() {
    live_many(Product::Ringkeeper, 24);
}

#[test]
#[ignore = "needs Apache's server; part of the suite `history`"]
fn many_lives_of_apache() {
    live_many(Product::Apache, 4);
}

/// After an offline restore, the servers use some of the backup's zxids again, but not its last one.
#[test]
#[ignore = "part of the suite `history`"]
fn an_ensemble_that_uses_zxids_again() {
    live(Product::Ringkeeper, 27);
}

/// Runs consecutive seeds, also after one has failed.
fn live_many(product: Product, default_lives: u64) {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let first = number("RINGKEEPER_TEST_SEED").unwrap_or(12);
    let seeds = first..first + number("RINGKEEPER_TEST_LIVES").unwrap_or(default_lives);
    let failed: Vec<u64> = seeds.filter(|seed| panic::catch_unwind(|| live(product, *seed)).is_err()).collect();
    assert!(failed.is_empty(), "these seeds have failed: {failed:?}");
}
