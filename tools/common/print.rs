//! Prints the results of finished work.

use std::fmt::Display;
use std::io::{self, ErrorKind, Write as _};

use crate::terminal::printable;

/// Prints a line to standard output. If the reader has closed it, as `head` does, the exit code still says how the work
/// has ended.
pub fn print_line(text: impl Display) {
    if let Err(error) = writeln!(io::stdout(), "{}", printable(&text.to_string()))
        && error.kind() != ErrorKind::BrokenPipe
    {
        eprintln!("standard output: {error}");
    }
}
