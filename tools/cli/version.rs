//! The version with the date of the build. The program passes it in, so that a new date does not recompile this crate.

use std::sync::OnceLock;

static LINE: OnceLock<&str> = OnceLock::new();

pub fn set_line(line: &'static str) {
    LINE.set(line).expect("only `main` sets it");
}

pub fn line() -> &'static str {
    LINE.get().expect("`main` has set it")
}
