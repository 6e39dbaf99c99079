//! What the tests share: real servers and ensembles, a client that sends raw bytes, temporary directories, and waits.

mod busy_machine;
mod client;
mod ensemble;
mod isolation;
mod locked_memory;
mod network;
mod programs;
mod proxy;
mod random;
mod requests;
mod server;
mod skip;
mod temp_dir;
mod wait;

pub use busy_machine::*;
pub use client::*;
pub use ensemble::*;
pub use isolation::*;
pub use locked_memory::is_locked_memory_scarce;
pub use network::*;
pub use programs::*;
pub use proxy::*;
pub use random::*;
pub use requests::*;
pub use server::*;
pub use skip::*;
pub use temp_dir::*;
pub use wait::*;

/// The top of the checkout.
pub fn repository() -> &'static std::path::Path {
    std::path::Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this crate is in tests/testkit")
}
