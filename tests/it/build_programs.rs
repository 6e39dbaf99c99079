//! A target of the top package, which makes `cargo test --test it` build the programs.

fn main() {}
