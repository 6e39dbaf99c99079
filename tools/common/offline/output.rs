//! Prints text and JSON Lines.

use std::fmt::Write as _;
use std::io::{self, BufWriter, IsTerminal as _, Write};

use ringkeeper_core::proto::client::AclList;
pub use ringkeeper_storage::offline::subtree::acl_entries;
use serde_json::Value;

use crate::terminal::{is_control, one_line, printable};

/// Standard output, or a file. When the reader of the output has closed it, as with `| head`, the rest is dropped
/// without an error, so that the exit code tells what the tool has found.
pub struct Out {
    writer: BufWriter<Box<dyn Write>>,
    is_closed: bool,
    /// Control characters are escaped on a terminal.
    is_terminal: bool,
}

impl Out {
    /// Standard output.
    pub fn stdout() -> Out {
        Out { is_terminal: io::stdout().is_terminal(), ..Out::to(Box::new(io::stdout().lock())) }
    }

    pub fn to(writer: Box<dyn Write>) -> Out {
        Out { writer: BufWriter::with_capacity(64 << 10, writer), is_closed: false, is_terminal: false }
    }

    /// Whether the reader has closed the output. A command that only prints can then end.
    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    pub fn line(&mut self, text: &str) -> io::Result<()> {
        self.text(text)?;
        self.text("\n")
    }

    /// Prints text without a newline.
    pub fn text(&mut self, text: &str) -> io::Result<()> {
        let text = if self.is_terminal { printable(text) } else { text.into() };
        self.put(|writer| writer.write_all(text.as_bytes()))
    }

    pub fn json(&mut self, value: &Value) -> io::Result<()> {
        if self.is_terminal {
            return self.line(&value.to_string());
        }
        self.put(|writer| {
            serde_json::to_writer(&mut *writer, value)?;
            writer.write_all(b"\n")
        })
    }

    pub fn flush(&mut self) -> io::Result<()> {
        self.put(BufWriter::flush)
    }

    fn put(&mut self, write: impl FnOnce(&mut BufWriter<Box<dyn Write>>) -> io::Result<()>) -> io::Result<()> {
        if self.is_closed {
            return Ok(());
        }
        match write(&mut self.writer) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                self.is_closed = true;
                Ok(())
            }
            written => written.map_err(|error| io::Error::new(error.kind(), format!("standard output: {error}"))),
        }
    }
}

/// Default number of bytes of data that are printed as text.
pub const DATA_BYTES: usize = 64;

/// The first `bytes_max` bytes, or all with `None`.
pub fn truncated(data: &[u8], bytes_max: Option<usize>) -> &[u8] {
    &data[..data.len().min(bytes_max.unwrap_or(usize::MAX))]
}

/// The entries of an ACL on one line, whatever their ids contain.
pub fn acl_line(acl: &AclList) -> String {
    one_line(&acl_entries(acl).join(",")).into_owned()
}

/// A path on one line, whatever it contains.
pub fn printable_path(path: &str) -> String {
    match path.contains(|c: char| is_control(c) || c == ' ' || c == '"') {
        true => quoted(path.as_bytes(), usize::MAX),
        false => path.to_owned(),
    }
}

/// The data in quotes, at most `bytes_max` bytes. Characters that cannot be printed become `\xNN`.
pub fn quoted(data: &[u8], bytes_max: usize) -> String {
    let shown = &data[..data.len().min(bytes_max)];
    let mut text = String::from("\"");
    for chunk in shown.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '"' | '\\' => text.extend(['\\', c]),
                '\n' => text.push_str("\\n"),
                '\t' => text.push_str("\\t"),
                c if is_control(c) => text.extend(c.escape_unicode()),
                c => text.push(c),
            }
        }
        for byte in chunk.invalid() {
            write!(text, "\\x{byte:02x}").expect("a string takes any text");
        }
    }
    text.push('"');
    if shown.len() < data.len() {
        write!(text, "… ({} bytes)", data.len()).expect("a string takes any text");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::offline::human_bytes;

    #[test]
    fn data_is_quoted_on_one_line() {
        assert_eq!(quoted("a\"\\\n\u{1}é".as_bytes(), 99), "\"a\\\"\\\\\\n\\u{1}é\"");
        assert_eq!(quoted(b"\xff\xfe", 99), "\"\\xff\\xfe\"");
        assert_eq!(quoted(b"abc", 2), "\"ab\"… (3 bytes)");
    }

    #[test]
    fn sizes_have_units() {
        assert_eq!((human_bytes(1023), human_bytes(1536)), ("1023 bytes".to_owned(), "1.5 KiB".to_owned()));
    }
}
