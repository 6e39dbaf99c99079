//! The subject names of certificates, formatted as in Java: the ids of the scheme `x509`.
//!
//! Source: `X509AuthenticationProvider`; `X500Principal.getName` and its constructor from a text, in Java 17.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use super::der::{self, Element};

/// Attributes with a short name, by OID.
const WORDS: [(&[u8], &str); 9] = [
    (&[0x55, 4, 3], "CN"),
    (&[0x55, 4, 6], "C"),
    (&[0x55, 4, 7], "L"),
    (&[0x55, 4, 8], "ST"),
    (&[0x55, 4, 9], "STREET"),
    (&[0x55, 4, 10], "O"),
    (&[0x55, 4, 11], "OU"),
    (&[0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 25], "DC"),
    (&[0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 1], "UID"),
];
/// Text types that Java reads as UTF-8: UTF8, Printable, Teletex, IA5, General and BMP.
const TEXTS: [u8; 6] = [0x0c, 0x13, 0x14, 0x16, 0x1b, 0x1e];

/// The subject of a certificate. `None` if it is empty or damaged.
pub fn of_certificate(certificate: &[u8]) -> Option<String> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
    text(certificate.subject().as_raw()).filter(|name| !name.is_empty())
}

/// The text of a name in DER. `None` if it is damaged.
pub fn text(name: &[u8]) -> Option<String> {
    let mut parts = der::expect(&mut &name[..], der::SEQUENCE)?;
    let mut texts = Vec::new();
    while !parts.is_empty() {
        let mut attributes = der::expect(&mut parts, der::SET)?;
        let mut text = String::new();
        while !attributes.is_empty() {
            if !text.is_empty() {
                text.push('+');
            }
            let mut attribute = der::expect(&mut attributes, der::SEQUENCE)?;
            let kind = der::expect(&mut attribute, der::OID)?;
            put_attribute(&mut text, kind, der::next(&mut attribute)?);
        }
        texts.push(text);
    }
    texts.reverse();
    Some(texts.join(","))
}

/// Whether two names in DER are equal as for Java (`X500Name.equals`). In a UTF8String or a PrintableString, neither
/// the type counts, nor case, nor repeated blanks. Each tool chooses between these types differently.
pub fn is_same(one: &[u8], other: &[u8]) -> bool {
    one == other || parts(one).is_some_and(|one| parts(other) == Some(one))
}

/// Whether a name begins with all parts of another one.
pub fn is_below(name: &[u8], base: &[u8]) -> bool {
    parts(name).zip(parts(base)).is_some_and(|(name, base)| name.starts_with(&base))
}

/// A part of a name in a form that can be compared: attributes with their kind and value.
pub(super) type Part = BTreeSet<(Vec<u8>, Vec<u8>)>;

/// A name in a form that can be compared. `None` if it is damaged.
pub(super) fn parts(name: &[u8]) -> Option<Vec<Part>> {
    let mut rest = der::expect(&mut &name[..], der::SEQUENCE)?;
    let mut parts = Vec::new();
    while !rest.is_empty() {
        let mut attributes = der::expect(&mut rest, der::SET)?;
        let mut part = Part::new();
        while !attributes.is_empty() {
            let mut attribute = der::expect(&mut attributes, der::SEQUENCE)?;
            let kind = der::expect(&mut attribute, der::OID)?.to_vec();
            let value = comparable(&kind, der::next(&mut attribute)?);
            part.insert((kind, value));
        }
        parts.push(part);
    }
    Some(parts)
}

fn comparable(kind: &[u8], value: Element<'_>) -> Vec<u8> {
    const UTF8: u8 = 0x0c;
    const PRINTABLE: u8 = 0x13;
    if ![UTF8, PRINTABLE].contains(&value.tag) || !WORDS.iter().any(|(oid, _)| *oid == kind) {
        return value.whole.to_vec();
    }
    let text = String::from_utf8_lossy(value.body).to_lowercase();
    let words: Vec<&str> = text.split(' ').filter(|word| !word.is_empty()).collect();
    der::wrap(UTF8, &[words.join(" ").as_bytes()])
}

fn put_attribute(text: &mut String, kind: &[u8], value: Element<'_>) {
    let word = WORDS.iter().find(|(oid, _)| *oid == kind).map(|(_, word)| *word);
    match word {
        Some(word) => text.push_str(word),
        None => text.push_str(&oid_text(kind)),
    }
    text.push('=');
    if word.is_some() && TEXTS.contains(&value.tag) {
        return put_escaped(text, &String::from_utf8_lossy(value.body));
    }
    text.push('#');
    for byte in value.whole {
        let _ = write!(text, "{byte:02x}");
    }
}

/// An OID with dots.
pub(super) fn oid_text(oid: &[u8]) -> String {
    let mut text = String::new();
    let mut number: u128 = 0;
    let mut is_first = true;
    for byte in oid {
        number = number << 7 | u128::from(byte & 0x7f);
        if byte & 0x80 != 0 {
            continue;
        }
        let _ = if std::mem::take(&mut is_first) {
            let root = (number / 40).min(2);
            write!(text, "{root}.{}", number - 40 * root)
        } else {
            write!(text, ".{number}")
        };
        number = 0;
    }
    text
}

fn put_escaped(text: &mut String, value: &str) {
    let is_blank = |c: char| matches!(c, ' ' | '\r');
    let begin = value.len() - value.trim_start_matches(is_blank).len();
    let end = value.trim_end_matches(is_blank).len();
    for (at, c) in value.char_indices() {
        match c {
            '\0' => text.push_str("\\00"),
            ',' | '=' | '+' | '<' | '>' | '#' | ';' | '"' | '\\' => text.extend(['\\', c]),
            _ if at < begin || at >= end => text.extend(['\\', c]),
            _ => text.push(c),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::{golden, pem};

    /// `tests/golden/tls/make.sh` contains the subjects in openssl's syntax. The expected texts are from Java 17.
    #[test]
    fn ids_are_spelled_as_java_does() {
        let expected = [
            r"CN=localhost,O=Example Org",
            r"CN=Bob Builder,UID=bob,OU=people,DC=example,DC=org",
            r"1.2.840.113549.1.9.1=#1611616c696365406578616d706c652e6f7267,CN=alice,OU=Dev \+ Ops,O=Example\, Inc.,L=München,ST=Bavaria,C=DE",
            r"CN=carol+UID=c1,O=Multi",
            r"O=x,CN=\ \ two\ \ ",
            r##"2.5.4.5=#13023432,2.5.4.12=#0c024472,STREET=Main St 1,O=a\"b\<c\>d\;e\=f,OU=\#hash,CN=\ lead and trail\ "##,
        ];
        let sections = pem::sections(&golden("subjects.pem")).unwrap();
        let found = sections.iter().map(|section| {
            let (_, certificate) = x509_parser::parse_x509_certificate(&section.body).unwrap();
            text(certificate.subject().as_raw()).unwrap()
        });
        assert_eq!(found.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn names_are_equal_in_spite_of_their_string_types() {
        let name = |tag: u8, value: &[u8]| {
            let attribute = der::wrap(der::SEQUENCE, &[&[6, 3, 0x55, 4, 3], &der::wrap(tag, &[value])]);
            der::wrap(der::SEQUENCE, &[&der::wrap(der::SET, &[&attribute])])
        };
        let utf8 = name(0x0c, b"Root  CA");
        for same in [name(0x13, b"root ca"), name(0x0c, b" Root CA ")] {
            assert!(is_same(&utf8, &same) && is_below(&same, &utf8));
        }
        for other in [name(0x0c, b"RootCA"), name(0x14, b"Root  CA"), vec![0x30, 0], vec![0x30, 2]] {
            assert!(!is_same(&utf8, &other));
        }
    }

    #[test]
    fn values_are_spelled_as_java_does() {
        for (tag, value, expected) in [
            (0x1e, &b"\0a\0b"[..], r"CN=\00a\00b"),
            (0x14, b"\xe4", "CN=\u{fffd}"),
            (0x1c, b"\0\0\0a", "CN=#1c0400000061"),
            (0x16, b"\ra  ", "CN=\\\ra\\ \\ "),
            (0x0c, b"", "CN="),
            (0x0c, b"  ", r"CN=\ \ "),
            (0x04, b"ab", "CN=#04026162"),
            (0x12, b"12", "CN=#12023132"),
            (0x0c, "\n😀".as_bytes(), "CN=\n😀"),
        ] {
            let attribute = der::wrap(der::SEQUENCE, &[&[6, 3, 0x55, 4, 3], &der::wrap(tag, &[value])]);
            let name = der::wrap(der::SEQUENCE, &[&der::wrap(der::SET, &[&attribute])]);
            assert_eq!(text(&name).as_deref(), Some(expected));
        }
        assert_eq!(text(&[0x30, 0]).as_deref(), Some(""));
        assert_eq!(text(&[0x30, 2, 0x31, 1]), None);
    }
}
