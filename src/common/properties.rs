//! Java properties syntax, with the line number of each key.
//!
//! zoo.cfg is read by `java.util.Properties`, so its lexical rules are those of Java, not of a usual ini file:
//!
//! ```text
//! # a comment; so is a line that starts with !
//! tickTime=2000
//! dataDir: /var/lib/zookeeper
//! clientPort 2181
//! 4lw.commands.whitelist = srvr, \
//!                          mntr
//! ```
//!
//! There are no comments after a value, quotes have no meaning, a backslash escapes, and bytes are ISO-8859-1. A
//! byte-order mark, which Java would add to the first key, is left out, and UTF-16 is converted to ASCII. Text that
//! Java silently accepts, but that is rarely intended, is returned as a [`SyntaxWarning`].

use std::fmt;
use std::fs;
use std::io;
use std::ops::Range;
use std::path::Path;

/// One `key=value` of the text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Property {
    /// The text before the separator, unescaped and trimmed. Empty only if the line has no name.
    pub key: String,
    /// The text after the separator, unescaped and trimmed; may be empty.
    pub value: String,
    /// Line of the first character of the key, counted from 1.
    pub line: u32,
    /// The byte range of its lines in the text, including the last line end.
    pub span: Range<usize>,
}

/// Legal text that is rarely what the writer meant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SyntaxWarning {
    /// The key is set twice; Java uses the later line.
    Duplicate {
        key: String,
        /// Line of the lost value.
        first_line: u32,
        /// Line of the value in effect.
        line: u32,
    },
    /// The value contains ` #`, which does not start a comment here.
    TrailingComment { key: String, line: u32 },
    /// The line has bytes beyond ASCII, which Java reads as ISO-8859-1 and editors write as UTF-8.
    NotAscii { key: String, line: u32 },
}

impl SyntaxWarning {
    /// Line that the oddity is reported for.
    pub fn line(&self) -> u32 {
        match self {
            SyntaxWarning::Duplicate { line, .. }
            | SyntaxWarning::TrailingComment { line, .. }
            | SyntaxWarning::NotAscii { line, .. } => *line,
        }
    }
}

impl fmt::Display for SyntaxWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SyntaxWarning::Duplicate { key, first_line, line } => {
                write!(f, "{key} is set twice, in lines {first_line} and {line}; line {line} wins")
            }
            SyntaxWarning::TrailingComment { key, .. } => {
                write!(f, "the value of {key} contains ` #`, which is part of the value; comments need their own line")
            }
            SyntaxWarning::NotAscii { key, .. } => {
                write!(f, "{key} has bytes beyond ASCII, which are read as ISO-8859-1; write them as \\uXXXX")
            }
        }
    }
}

/// A text that `java.util.Properties` would not load.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyntaxError {
    /// Counted from 1.
    pub line: u32,
    pub what: &'static str,
}

/// The content of a text: each key once, in the order of the lines in effect, and its oddities.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Properties {
    /// One entry for each key; the last one of duplicates.
    pub entries: Vec<Property>,
    /// Oddities in line order.
    pub oddities: Vec<SyntaxWarning>,
}

impl Properties {
    /// The value of `key`, in this exact spelling.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.entries.iter().find(|entry| entry.key == key).map(|entry| entry.value.as_str())
    }
}

pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    fs::read(path).map(|bytes| match utf16(&bytes) {
        Some(text) => {
            let escaped = |c: char| if c.is_ascii() { c.to_string() } else { escape(&c.to_string()) };
            text.chars().map(escaped).collect::<String>().into_bytes()
        }
        None => bytes,
    })
}

/// The text of a file in UTF-8 or UTF-16.
pub fn text(bytes: &[u8]) -> String {
    utf16(bytes).unwrap_or_else(|| String::from_utf8_lossy(bytes).into_owned())
}

/// The first line that is not empty of a small file such as `myid`, in any encoding.
pub fn first_line(bytes: &[u8]) -> String {
    let text = text(bytes);
    let is_blank = |c: char| c.is_whitespace() || c.is_control() || c == BYTE_ORDER_MARK;
    let mut lines = text.split(['\r', '\n']).map(|line| line.trim_matches(is_blank));
    lines.find(|line| !line.is_empty()).unwrap_or_default().to_string()
}

const BYTE_ORDER_MARK: char = '\u{feff}';

/// The text of a file that begins with a byte-order mark of UTF-16.
fn utf16(bytes: &[u8]) -> Option<String> {
    let unit = match bytes {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return None,
    };
    let (pairs, _) = bytes[2..].as_chunks();
    let units = pairs.iter().map(|pair| unit(*pair));
    Some(char::decode_utf16(units).map(|c| c.unwrap_or(char::REPLACEMENT_CHARACTER)).collect())
}

/// Reads a properties text.
///
/// Errors: a `\u` without four hexadecimal digits, which is the only text that Java refuses.
///
/// Source: `java.util.Properties.load`, and the trimming of `QuorumPeerConfig.parseProperties`.
pub fn parse(text: &[u8]) -> Result<Properties, SyntaxError> {
    let mut properties = Properties::default();
    for property in lines(text)? {
        let Property { key, value, line, span } = property;
        if !text[span.clone()].is_ascii() {
            let key = key.clone();
            properties.oddities.push(SyntaxWarning::NotAscii { key, line });
        }
        if value.contains(" #") || value.contains("\t#") {
            let key = key.clone();
            properties.oddities.push(SyntaxWarning::TrailingComment { key, line });
        }
        if let Some(at) = properties.entries.iter().position(|old| old.key == key) {
            let first_line = properties.entries.remove(at).line;
            let key = key.clone();
            properties.oddities.push(SyntaxWarning::Duplicate { key, first_line, line });
        }
        properties.entries.push(Property { key, value, line, span });
    }
    Ok(properties)
}

/// Every `key=value` in the order of the text, including those that a later line replaces.
///
/// Errors: as for [`parse`].
pub fn lines(text: &[u8]) -> Result<Vec<Property>, SyntaxError> {
    let split = |logical: LogicalLine| {
        let (key, value) = split(&logical)?;
        Ok(Property { key, value, line: logical.line, span: logical.span })
    };
    logical_lines(text).into_iter().map(split).collect()
}

/// Escapes a value, so that [`parse`] and Java read the same value again, except for white space at its ends.
pub fn escape(value: &str) -> String {
    let mut escaped = String::with_capacity(value.len());
    for unit in value.encode_utf16() {
        match u8::try_from(unit) {
            Ok(b'\\') => escaped.push_str("\\\\"),
            Ok(byte @ b' '..=b'~') => escaped.push(char::from(byte)),
            _ => escaped.push_str(&format!("\\u{unit:04x}")),
        }
    }
    escaped
}

/// The line, without its end, that sets a key to a value.
pub fn line(key: &str, value: &str) -> String {
    let key =
        [" ", ":", "="].iter().fold(escape(key), |key, separator| key.replace(separator, &format!("\\{separator}")));
    format!("{key}={}", escape(value))
}

/// One line after joining continued lines; it still contains its escapes.
struct LogicalLine {
    text: String,
    line: u32,
    span: Range<usize>,
}

/// Joins continued lines and drops blank lines and comments.
fn logical_lines(text: &[u8]) -> Vec<LogicalLine> {
    let mut lines = Vec::new();
    let mut natural = natural_lines(text).zip(1u32..);
    while let Some(((first, mut span), line)) = natural.next() {
        let mut joined = first.trim_start_matches(is_blank).to_string();
        if joined.is_empty() || joined.starts_with(['#', '!']) {
            continue;
        }
        while ends_in_odd_backslashes(&joined) {
            joined.pop();
            let Some(((next, Range { end, .. }), _)) = natural.next() else {
                break;
            };
            joined.push_str(next.trim_start_matches(is_blank));
            span.end = end;
        }
        if !joined.is_empty() {
            lines.push(LogicalLine { text: joined, line, span });
        }
    }
    lines
}

/// Lines that end with CR, LF or CR LF, and their byte ranges including the line end.
fn natural_lines(text: &[u8]) -> impl Iterator<Item = (String, Range<usize>)> {
    let mut start = Some(if text.starts_with(b"\xef\xbb\xbf") { 3 } else { 0 });
    std::iter::from_fn(move || {
        let from = start?;
        let rest = &text[from..];
        let content_bytes = rest.iter().position(|byte| matches!(byte, b'\r' | b'\n'));
        let content = &rest[..content_bytes.unwrap_or(rest.len())];
        let end_bytes = match &rest[content.len()..] {
            [] => 0,
            [b'\r', b'\n', ..] => 2,
            _ => 1,
        };
        let end = from + content.len() + end_bytes;
        start = content_bytes.map(|_| end);
        Some((content.iter().map(|byte| char::from(*byte)).collect(), from..end))
    })
}

fn is_blank(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\u{c}')
}

fn ends_in_odd_backslashes(text: &str) -> bool {
    text.chars().rev().take_while(|c| *c == '\\').count() % 2 == 1
}

/// Splits at the first separator without a backslash before it.
fn split(logical: &LogicalLine) -> Result<(String, String), SyntaxError> {
    let text = &logical.text;
    let mut escaped = false;
    let key_end = text
        .char_indices()
        .find(|(_, c)| {
            let ends = !escaped && (is_blank(*c) || matches!(c, '=' | ':'));
            escaped = !escaped && *c == '\\';
            ends
        })
        .map_or(text.len(), |(at, _)| at);
    let (key, rest) = text.split_at(key_end);
    // Blanks, at most one `=` or `:`, and blanks again.
    let rest = rest.trim_start_matches(is_blank);
    let rest = rest.strip_prefix(['=', ':']).unwrap_or(rest);
    let rest = rest.trim_start_matches(is_blank);
    let unescaped = |part| unescape(part, logical.line);
    Ok((java_trim(&unescaped(key)?).to_string(), java_trim(&unescaped(rest)?).to_string()))
}

/// `String.trim`: removes all characters up to and including the blank from both ends.
fn java_trim(text: &str) -> &str {
    text.trim_matches(|c| c <= ' ')
}

fn unescape(text: &str, line: u32) -> Result<String, SyntaxError> {
    // Java works in UTF-16, so a character beyond the basic plane is two consecutive escapes.
    let mut units: Vec<u16> = Vec::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        let unit = match c {
            '\\' => match chars.next() {
                None => break,
                Some('u') => hex_unit(&mut chars).ok_or(SyntaxError { line, what: "Malformed \\uxxxx encoding." })?,
                Some('t') => u16::from(b'\t'),
                Some('n') => u16::from(b'\n'),
                Some('r') => u16::from(b'\r'),
                Some('f') => 0xc,
                Some(other) => other as u16,
            },
            // Every character is one ISO-8859-1 byte.
            other => other as u16,
        };
        units.push(unit);
    }
    Ok(String::from_utf16_lossy(&units))
}

fn hex_unit(chars: &mut std::str::Chars<'_>) -> Option<u16> {
    let mut unit = 0;
    for _ in 0..4 {
        let digit = chars.next()?.to_digit(16)?;
        unit = unit << 4 | u16::try_from(digit).ok()?;
    }
    Some(unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares with `line key=value` for each entry, then `! oddity` for each oddity.
    fn check(text: &[u8], expected: &str) {
        let found = match parse(text) {
            Err(error) => format!("{} error: {}", error.line, error.what),
            Ok(properties) => {
                let entries =
                    properties.entries.iter().map(|entry| format!("{} {}={}", entry.line, entry.key, entry.value));
                let oddities = properties.oddities.iter().map(|oddity| format!("! {oddity}"));
                entries.chain(oddities).collect::<Vec<_>>().join("\n")
            }
        };
        assert_eq!(found, expected, "{}", String::from_utf8_lossy(text));
    }

    #[test]
    fn separators_comments_and_blanks() {
        check(b"# c\n! c\n\n  \t\n a = 1 \nb:2\nc 3\nd\t=\t4\ne", "5 a=1\n6 b=2\n7 c=3\n8 d=4\n9 e=");
        check(b"server.1=h:1:2;3\nk = = v\nurl:http://x\n", "1 server.1=h:1:2;3\n2 k== v\n3 url=http://x");
        check(b"a=1\r\nb=2\rc=3", "1 a=1\n2 b=2\n3 c=3");
        check(b"", "");
    }

    /// Editors of Windows put a byte-order mark before the first key, here `dataDir`.
    #[test]
    fn a_byte_order_mark_belongs_to_no_key() {
        check(b"\xef\xbb\xbfa=1\r\nb=2\r\n", "1 a=1\n2 b=2");
        check(b"\xef\xbb\xbf# c\na=1", "2 a=1");
        check(b"\xef\xbb\xbf", "");
    }

    #[test]
    fn files_may_be_in_utf_16() {
        let dir = ringkeeper_testkit::TempDir::new();
        let path = dir.path().join("zoo.cfg");
        let text = "\u{feff}# \u{e9}\\\r\na=\u{e9}\u{1f600}\\\r\n  b\r\nc=1\r\n";
        for bytes_of in [u16::to_le_bytes, u16::to_be_bytes] {
            fs::write(&path, text.encode_utf16().flat_map(bytes_of).collect::<Vec<u8>>()).unwrap();
            check(&read(&path).unwrap(), "2 a=\u{e9}\u{1f600}b\n4 c=1");
        }
    }

    #[test]
    fn a_number_is_found_however_it_was_saved() {
        for text in ["3", "3\n", " 3 \r\n", "\u{feff}3", "\r\n\t3\r\n\r\n", "\u{a0}3\u{a0}", "3\0", "3\n4"] {
            assert_eq!(first_line(text.as_bytes()), "3", "{text:?}");
        }
        assert_eq!(first_line(b"\xff\xfe3\0\r\0\n\0"), "3");
        assert_eq!(first_line(b"\n"), "");
    }

    #[test]
    fn continuation_joins_lines_and_keeps_the_first_number() {
        check(b"a=x,\\\n   y,\\\r\n z\nb=1\n", "1 a=x,y,z\n4 b=1");
        check(b"# no \\\na=1", "2 a=1");
        check(b"a=1\\\n# part of it", "1 a=1# part of it");
        check(b"a=even\\\\\nb=2", "1 a=even\\\n2 b=2");
        check(b"a=end\\", "1 a=end");
        check(b"\\\n\\\n", "");
    }

    #[test]
    fn entries_know_their_bytes() {
        let text = b"# c \\\na=1\r\n\nb=\\\n  2\ra=3\\\\\nc=4\\ \nd=5";
        let found: Vec<String> = lines(text)
            .unwrap()
            .into_iter()
            .map(|entry| format!("{} {:?}", entry.key, String::from_utf8_lossy(&text[entry.span])))
            .collect();
        let expected = [r#"a "a=1\r\n""#, r#"b "b=\\\n  2\r""#, r#"a "a=3\\\\\n""#, r#"c "c=4\\ \n""#, r#"d "d=5""#];
        assert_eq!(found, expected);
    }

    #[test]
    fn escapes() {
        check(b"a\\ b\\=c=d", "1 a b=c=d");
        check(b"p=\\u0041\\u00e9\\ud83d\\ude00", "1 p=A\u{e9}\u{1f600}");
        check(b"p=C:\\\\data\\q", "1 p=C:\\dataq");
        check(b"x=1\np=\\u12g4", "2 error: Malformed \\uxxxx encoding.");
        check(b"p=\\u12", "1 error: Malformed \\uxxxx encoding.");
    }

    #[test]
    fn escaped_values_are_read_back() {
        assert_eq!(escape("/a b/C:\\z"), "/a b/C:\\\\z");
        for value in ["/srv/zoo\u{e9}/\u{1f600}/zoo.cfg", "/a\nb\\n=#:\u{85}"] {
            let text = format!("p={}\n", escape(value));
            assert!(text.is_ascii(), "{text}");
            assert_eq!(parse(text.as_bytes()).unwrap().get("p"), Some(value), "{text}");
        }
    }

    #[test]
    fn oddities_are_named() {
        check(b"a=1\nb=2\na=3", "2 b=2\n3 a=3\n! a is set twice, in lines 1 and 3; line 3 wins");
        check(
            b"dataDir=/d # my data",
            "1 dataDir=/d # my data\n! the value of dataDir contains ` #`, which is part of the value; \
             comments need their own line",
        );
        check(
            b"p=/\xc3\xa9",
            "1 p=/\u{c3}\u{a9}\n! p has bytes beyond ASCII, which are read as ISO-8859-1; write them as \\uXXXX",
        );
    }
}
