//! Tests with real servers, files and kernels under real faults: killed and suspended processes, interrupted networks,
//! lost power, and corrupt, full or slow disks.
//!
//! Tests that are slow or need root are ignored by default:
//!
//! ```text
//! cargo test --test faults -- --ignored --test-threads 1            all, in their short form
//! RINGKEEPER_TEST_MINUTES=30 cargo test --test faults soak -- --ignored --nocapture
//! ```
//!
//! `docs/internals/testing.md` describes each test and its long form. `RINGKEEPER_TEST_SEED` repeats a schedule of
//! faults, but their effects vary from run to run.

mod checker;
mod clock;
mod commands;
mod corruption;
mod device;
mod disk;
mod file_systems;
mod files;
mod history;
mod host_load;
mod kept;
mod learners;
mod low_space;
mod machine;
mod power;
mod processes;
mod short_clients;
mod sick;
mod soak;
mod storm;
mod volume;
mod workload;
