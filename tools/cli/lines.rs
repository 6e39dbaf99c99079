//! Reads lines from a file of commands or a pipe.

use std::io::{self, BufRead, Read};

use ringkeeper_tools::text::{to_utf_8, utf_16};

/// Returns each line with its line ending as soon as it is complete, converted to UTF-8. Returns other lines unchanged.
pub fn of(mut input: impl BufRead) -> impl Iterator<Item = io::Result<Vec<u8>>> {
    let mut order = None;
    let mut is_first = true;
    std::iter::from_fn(move || {
        let mut line = Vec::new();
        loop {
            let read = input.read_until(b'\n', &mut line);
            if std::mem::take(&mut is_first) {
                order = utf_16(&line);
            }
            let from_bytes = match (read, order) {
                (Err(error), _) => return Some(Err(error)),
                (Ok(1..), Some(from_bytes)) => from_bytes,
                _ if line.is_empty() => return None,
                _ => return Some(Ok(to_utf_8(line, order))),
            };
            // This byte may be half of another character, or the first half of a newline.
            if line.len() % 2 == 1
                && let Err(error) = input.by_ref().take(1).read_to_end(&mut line)
            {
                return Some(Err(error));
            }
            if line.last_chunk().is_some_and(|end| from_bytes(*end) == u16::from(b'\n')) {
                return Some(Ok(to_utf_8(line, order)));
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_end_where_the_encoding_says() {
        // U+0A00 and U+0D0A contain a byte that is a newline in ASCII.
        let text = "grün\r\n\n\u{a00}\u{d0a}x\nend";
        let marked = format!("\u{feff}{text}");
        let utf_16 = |to_bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(to_bytes).collect();
        let files: [Vec<u8>; 4] =
            [text.into(), marked.clone().into(), utf_16(u16::to_le_bytes), utf_16(u16::to_be_bytes)];
        for file in files {
            let lines: Vec<Vec<u8>> = of(&file[..]).map(|line| line.expect("it is text")).collect();
            assert_eq!(lines, text.split_inclusive('\n').map(str::as_bytes).collect::<Vec<_>>(), "{file:x?}");
        }
        assert_eq!(of(&b""[..]).count(), 0);
    }
}
