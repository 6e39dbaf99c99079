//! Tests of the state machines by stories. A story is a text file with commands and the expected reactions.
//!
//! Each file below `testdata` is a story. It consists of blocks: some commands, a line `----`, and the trace of their
//! effects. `REWRITE=1 cargo test --test library script::` writes the actual traces into the files. Check
//! the difference before you commit it.

mod election;
mod links;
mod story;
