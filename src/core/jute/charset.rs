//! The default charset of Apache's JVM, with which it computes the digests of znodes and of passwords.
//!
//! It is UTF-8 since Java 18. Before, it follows the locale, and is ASCII without one.

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Charset {
    #[default]
    Utf8,
    Ascii,
    Latin1,
}

impl Charset {
    pub const ALL: [Charset; 3] = [Charset::Utf8, Charset::Ascii, Charset::Latin1];

    pub fn name(self) -> &'static str {
        match self {
            Charset::Utf8 => "UTF-8",
            Charset::Ascii => "US-ASCII",
            Charset::Latin1 => "ISO-8859-1",
        }
    }

    /// Java's `String.getBytes()`: a character that the charset lacks becomes `?`.
    pub fn encode(self, text: &str) -> Vec<u8> {
        let byte_max = match self {
            Charset::Utf8 => return text.into(),
            Charset::Ascii => 0x7f,
            Charset::Latin1 => 0xff,
        };
        text.chars().map(|c| u8::try_from(c).ok().filter(|byte| *byte <= byte_max).unwrap_or(b'?')).collect()
    }

    /// Java's `new String(bytes)`: invalid bytes become U+FFFD.
    pub fn decode(self, bytes: &[u8]) -> String {
        let ascii = |byte: &u8| if byte.is_ascii() { char::from(*byte) } else { char::REPLACEMENT_CHARACTER };
        match self {
            Charset::Utf8 => super::from_utf8_as_java(bytes).into_owned(),
            Charset::Ascii => bytes.iter().map(ascii).collect(),
            Charset::Latin1 => bytes.iter().copied().map(char::from).collect(),
        }
    }
}
