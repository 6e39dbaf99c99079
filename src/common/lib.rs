//! What the server and the tools share about their environment: arguments, times, properties files, host names, limits.

pub mod arguments;
pub mod counted;
pub mod dns;
pub mod generate;
pub mod open_files;
pub mod properties;
pub mod quorum;
pub mod release;
pub mod signals;
pub mod size;
pub mod spelling;
pub mod terminal;
pub mod time;
