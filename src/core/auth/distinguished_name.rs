//! Validates X.500 distinguished names in text form: `CN=bob,O=Example Org`.
//!
//! An ACL keeps such a name as it was written. This module only decides whether Java can parse it.
//!
//! Source: `sun.security.x509.{X500Name, AVA}`.

use std::iter::Peekable;
use std::str::Chars;

/// Attributes with a short name, in any case. Others are written as numbers, such as `1.2.840.113549.1.9.1`.
const ATTRIBUTES: [&str; 21] = [
    "C",
    "CN",
    "DC",
    "DNQ",
    "DNQUALIFIER",
    "EMAIL",
    "EMAILADDRESS",
    "GENERATION",
    "GIVENNAME",
    "INITIALS",
    "IP",
    "L",
    "O",
    "OU",
    "S",
    "SERIALNUMBER",
    "ST",
    "STREET",
    "SURNAME",
    "T",
    "UID",
];

/// Characters that may follow a backslash, besides two hexadecimal digits.
const ESCAPED: &str = ",=\n+<>#;\\\" ";

/// Whether the text is a distinguished name. The empty name is valid.
pub fn is_valid(text: &str) -> bool {
    text.is_empty() || read(&mut text.chars().peekable()).is_some()
}

/// Reads to the end; `None` at the first error.
fn read(rest: &mut Peekable<Chars<'_>>) -> Option<()> {
    loop {
        let mut attribute = String::new();
        loop {
            match rest.next()? {
                '=' => break,
                ',' | ';' => return None,
                c => attribute.push(c),
            }
        }
        if !is_attribute(attribute.trim()) {
            return None;
        }
        while rest.next_if(|c| matches!(c, ' ' | '\n')).is_some() {}
        match rest.peek() {
            Some('"') => read_quoted(rest)?,
            Some('#') => read_bytes(rest)?,
            _ => read_plain(rest)?,
        }
        // After a separator, another attribute must follow.
        if rest.next().is_none() {
            return Some(());
        }
    }
}

fn is_attribute(name: &str) -> bool {
    let upper = name.to_ascii_uppercase();
    if ATTRIBUTES.contains(&upper.as_str()) {
        return true;
    }
    let numbers: Option<Vec<u32>> =
        upper.strip_prefix("OID.").unwrap_or(&upper).split('.').map(|n| n.parse().ok()).collect();
    matches!(numbers.as_deref(), Some([0 | 1, 0..=39, ..] | [2, _, ..]))
}

fn ends(c: &char) -> bool {
    matches!(c, ',' | ';' | '+')
}

fn read_plain(rest: &mut Peekable<Chars<'_>>) -> Option<()> {
    while let Some(c) = rest.next_if(|c| !ends(c)) {
        match c {
            '\\' => read_escaped(rest)?,
            '"' | '<' | '>' => return None,
            _ => {}
        }
    }
    Some(())
}

fn read_quoted(rest: &mut Peekable<Chars<'_>>) -> Option<()> {
    rest.next();
    loop {
        match rest.next()? {
            '"' => break,
            '\\' => read_escaped(rest)?,
            _ => {}
        }
    }
    while rest.next_if(|c| matches!(c, ' ' | '\n')).is_some() {}
    rest.peek().is_none_or(ends).then_some(())
}

fn read_escaped(rest: &mut Peekable<Chars<'_>>) -> Option<()> {
    let first = rest.next()?;
    (ESCAPED.contains(first) || (first.is_ascii_hexdigit() && rest.next()?.is_ascii_hexdigit())).then_some(())
}

/// A `#` and a whole DER value in hexadecimal.
fn read_bytes(rest: &mut Peekable<Chars<'_>>) -> Option<()> {
    rest.next();
    let mut bytes = Vec::new();
    while let Some(high) = rest.next_if(|c| !ends(c)) {
        bytes.push(high.to_digit(16)? as usize * 16 + rest.next()?.to_digit(16)? as usize);
    }
    let (length, content) = match bytes.as_slice() {
        [_tag, length @ 0..=0x7f, content @ ..] => (*length, content),
        [_tag, 0x81, length, content @ ..] => (*length, content),
        [_tag, 0x82, high, low, content @ ..] => (high * 256 + low, content),
        _ => return None,
    };
    (length == content.len()).then_some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Java 17.0.15 gives the same result for each name.
    #[test]
    fn names_that_java_can_read_are_valid() {
        for name in [
            "",
            "CN=x",
            "cn=x, O=y",
            "CN=x;O=y",
            "CN=",
            "CN= ,O=y",
            "CN =x",
            "CN=a+OU=b",
            "CN=a=b#c",
            "CN=日本",
            "T=x",
            "EMAILADDRESS=a@b",
            "1.2.3 =x y",
            "oid.1.2.3=x",
            "2.999=x",
            "CN=#0c0161",
            "CN=\"a,b\" ,O=c",
            "CN=\"a+\\\"b\"",
            "CN=a\\,b\\41\\ ",
            "CN=\\e4",
        ] {
            assert!(is_valid(name), "{name:?}");
        }
    }

    /// Java 17.0.15 gives the same result for each name.
    #[test]
    fn names_that_java_cannot_read_are_invalid() {
        for name in [
            " ",
            "x",
            "CN",
            "=x",
            "GN=x",
            "SN=x",
            "TITLE=x",
            "CN=x,",
            ",CN=x",
            "CN=x,,O=y",
            "CN=a+",
            "CN=a+b",
            "+CN=a",
            "CN=a;b",
            "1=x",
            "1.50=x",
            "4.1=x",
            "1..2=x",
            "1.2.x=y",
            "OID.=x",
            "CN=#",
            "CN=#ab",
            "CN=#abc",
            "CN=#zz",
            "CN=#0c01",
            "CN=a\"b",
            "CN=a<b",
            "CN=\"a,b",
            "CN=\"a\" b",
            "CN=\"a\\qb\"",
            "CN=a\\",
            "CN=a\\4",
            "CN=a\\q",
        ] {
            assert!(!is_valid(name), "{name:?}");
        }
    }
}
