//! From the command line to running shards.

pub mod cli;
pub mod data;
pub mod run;
