//! What the server and the tools share about their environment: arguments, times, properties files, host names, limits.
//! Also the status of an ensemble, which the server sends to the tools.

pub mod arguments;
pub mod counted;
pub mod dns;
pub mod generate;
pub mod open_files;
pub mod private_files;
pub mod properties;
pub mod quorum;
pub mod release;
pub mod signals;
pub mod size;
pub mod spelling;
pub mod status;
pub mod terminal;
pub mod time;
