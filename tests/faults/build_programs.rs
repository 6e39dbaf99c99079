//! A target of the top package, which makes `cargo test --test faults` build the programs.

fn main() {}
