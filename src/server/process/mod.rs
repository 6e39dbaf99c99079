//! What all threads of the process share: connections and open files, memory, standard output, and the exit on a panic.

pub mod apache_layout;
pub mod limits;
pub mod log_filter;
pub mod log_output;
pub mod memory;
pub mod panics;
#[cfg(feature = "jemalloc")]
pub mod prefault;
pub mod thread_dump;
