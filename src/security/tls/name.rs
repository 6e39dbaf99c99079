//! The subject names of certificates, formatted as in Java: the ids of the scheme `x509`.
//!
//! Source: `X509AuthenticationProvider`; `X500Principal.getName` and `AVA` of Java 25.

use std::fmt::Write as _;

use ringkeeper_core::auth::check_identity;
use unicode_normalization::UnicodeNormalization as _;

use super::der::{self, Element};

const COMMON_NAME: &[u8] = &[0x55, 4, 3];
const EMAIL_ADDRESS: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 1];
/// Attributes with a short name, by OID.
const KEYWORDS: [(&[u8], &str); 9] = [
    (COMMON_NAME, "CN"),
    (&[0x55, 4, 6], "C"),
    (&[0x55, 4, 7], "L"),
    (&[0x55, 4, 8], "ST"),
    (&[0x55, 4, 9], "STREET"),
    (&[0x55, 4, 10], "O"),
    (&[0x55, 4, 11], "OU"),
    (&[0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 25], "DC"),
    (&[0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 1], "UID"),
];
const UTF8: u8 = 0x0c;
const PRINTABLE: u8 = 0x13;
const UNIVERSAL: u8 = 0x1c;
const BMP: u8 = 0x1e;
/// String types that Java reads as Latin-1: Printable, Teletex, IA5 and General.
const LATIN1: [u8; 4] = [PRINTABLE, 0x14, 0x16, 0x1b];
/// Bytes of one number in an OID: enough for a UUID. A name with a longer one is malformed.
const ARC_BYTES_MAX: usize = 19;

/// The identity of a client with a certificate.
#[derive(Debug, PartialEq, Eq)]
pub struct Identity {
    pub id: String,
    /// Its id in ringkeeper 0.3 and in Java 17.0.15, if that differs. They read all string types as UTF-8.
    pub former: Option<String>,
}

/// The OID and the value of an attribute.
type Attribute<'a> = (&'a [u8], Element<'a>);

/// A relative distinguished name (RDN) in a form that can be compared: sorted OIDs and values.
pub(super) type Part = Vec<(Vec<u8>, Vec<u8>)>;

/// `None` if the subject is empty, because all such clients would share it. An error is a clause for the log.
pub fn identity(certificate: &[u8]) -> Result<Option<Identity>, String> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate).map_err(|error| error.to_string())?;
    identity_of(certificate.subject().as_raw())
}

fn identity_of(subject: &[u8]) -> Result<Option<Identity>, String> {
    if parse(subject).is_some_and(|rdns| rdns.iter().flatten().all(|(_, value)| value.body.is_empty())) {
        return Ok(None);
    }
    let former = format(subject, |value| Some(String::from_utf8_lossy(value.body).into_owned())).unwrap_or_default();
    let refused = |why| format!("the certificate of {former:?} is refused: its subject {why}");
    let id = text(subject).ok_or_else(|| refused("is malformed"))?;
    check_identity(&id).map_err(refused)?;
    Ok(Some(Identity { former: (former != id).then_some(former), id }))
}

/// The subject of a certificate, for messages. `None` if it is empty or malformed.
pub fn of_certificate(certificate: &[u8]) -> Option<String> {
    Some(identity(certificate).ok()??.id)
}

/// The text of a name in DER. `None` if it is malformed.
pub fn text(name: &[u8]) -> Option<String> {
    format(name, decode)
}

/// The most specific common name. `Some(None)` if it is not text.
pub(super) fn common_name(name: &[u8]) -> Option<Option<String>> {
    values(name, COMMON_NAME).next()
}

/// The email addresses in a name. `None` if one is not text.
pub(super) fn email_addresses(name: &[u8]) -> Option<Vec<String>> {
    values(name, EMAIL_ADDRESS).collect()
}

fn values(name: &[u8], wanted: &[u8]) -> impl Iterator<Item = Option<String>> {
    let attributes = parse(name).unwrap_or_default().into_iter().rev().flatten();
    attributes.filter(move |(kind, _)| *kind == wanted).map(|(_, value)| decode(value))
}

/// Whether two names in DER are equal as for Java (`X500Name.equals`). In a UTF8String or a PrintableString, neither
/// the type counts, nor case, nor repeated blanks. Each tool chooses between these types differently.
pub fn is_same(one: &[u8], other: &[u8]) -> bool {
    one == other || parts(one).is_some_and(|one| parts(other) == Some(one))
}

/// A name in a form that can be compared. `None` if it is malformed.
pub(super) fn parts(name: &[u8]) -> Option<Vec<Part>> {
    canonical(name, |(kind, value)| [UTF8, PRINTABLE].contains(&value.tag) && keyword(kind).is_some())
}

/// Like [`parts`], but no string type counts, as in an identity.
pub(super) fn parts_of_any_type(name: &[u8]) -> Option<Vec<Part>> {
    canonical(name, |_| true)
}

fn canonical(name: &[u8], is_folded: fn(Attribute<'_>) -> bool) -> Option<Vec<Part>> {
    let fold = |text: String| {
        let words: Vec<&str> = text.trim_matches(|c| c <= ' ').split(' ').filter(|word| !word.is_empty()).collect();
        let folded: String = words.join(" ").to_uppercase().to_lowercase().nfkd().collect();
        der::wrap(UTF8, &[folded.as_bytes()])
    };
    let attribute = |(kind, value): Attribute<'_>| {
        let canonical = match decode(value) {
            Some(text) if is_folded((kind, value)) => fold(text),
            _ => value.whole.to_vec(),
        };
        (kind.to_vec(), canonical)
    };
    let mut parts: Vec<Part> = parse(name)?.into_iter().map(|rdn| rdn.into_iter().map(attribute).collect()).collect();
    for part in &mut parts {
        part.sort_unstable();
    }
    Some(parts)
}

/// The RDNs of a name. `None` unless each byte belongs to one, so that no difference between two names is lost.
fn parse(name: &[u8]) -> Option<Vec<Vec<Attribute<'_>>>> {
    fn attribute(mut rest: &[u8]) -> Option<Attribute<'_>> {
        let kind = der::expect(&mut rest, der::OID)?;
        let value = der::next(&mut rest)?;
        (rest.is_empty() && is_oid(kind)).then_some((kind, value))
    }
    let rdn = |set| der::list(set, der::SEQUENCE).filter(|it| !it.is_empty())?.into_iter().map(attribute).collect();
    der::list(der::only(name, der::SEQUENCE)?, der::SET)?.into_iter().map(rdn).collect()
}

/// Whether all numbers are complete, have no padding, and fit into 128 bits.
fn is_oid(oid: &[u8]) -> bool {
    let is_arc = |arc: &[u8]| arc[0] != 0x80 && (arc.len(), arc[0]) <= (ARC_BYTES_MAX, 0x83);
    oid.last().is_some_and(|byte| *byte < 0x80) && oid.split_inclusive(|byte| *byte < 0x80).all(is_arc)
}

/// `None` if the value is not a string, or is invalid in the encoding of its type.
fn decode(Element { tag, body, .. }: Element<'_>) -> Option<String> {
    match tag {
        UTF8 => String::from_utf8(body.to_vec()).ok(),
        BMP => {
            let (units, []) = body.as_chunks() else { return None };
            char::decode_utf16(units.iter().copied().map(u16::from_be_bytes)).map(Result::ok).collect()
        }
        UNIVERSAL => {
            let (units, []) = body.as_chunks() else { return None };
            units.iter().copied().map(u32::from_be_bytes).map(char::from_u32).collect()
        }
        _ => LATIN1.contains(&tag).then(|| body.iter().copied().map(char::from).collect()),
    }
}

fn keyword(kind: &[u8]) -> Option<&'static str> {
    KEYWORDS.iter().find(|(oid, _)| *oid == kind).map(|(_, word)| *word)
}

/// Formats a name by RFC 2253.
fn format(name: &[u8], decode: fn(Element<'_>) -> Option<String>) -> Option<String> {
    let attribute = |&(kind, value): &Attribute<'_>| {
        let mut text = keyword(kind).map_or_else(|| oid_text(kind), str::to_owned) + "=";
        if keyword(kind).is_some() && (matches!(value.tag, UTF8 | BMP) || LATIN1.contains(&value.tag)) {
            put_escaped(&mut text, &decode(value)?);
        } else {
            text.push('#');
            text.extend(value.whole.iter().map(|byte| format!("{byte:02x}")));
        }
        Some(text)
    };
    let rdn = |rdn: &Vec<Attribute<'_>>| Some(rdn.iter().map(attribute).collect::<Option<Vec<_>>>()?.join("+"));
    Some(parse(name)?.iter().rev().map(rdn).collect::<Option<Vec<_>>>()?.join(","))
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
    use std::collections::BTreeMap;

    use super::*;
    use crate::tls::{golden, pem};

    fn name(tag: u8, value: &[u8]) -> Vec<u8> {
        with_attribute(COMMON_NAME, &der::wrap(tag, &[value]))
    }

    fn with_attribute(oid: &[u8], value: &[u8]) -> Vec<u8> {
        let attribute = der::wrap(der::SEQUENCE, &[&der::wrap(der::OID, &[oid]), value]);
        der::wrap(der::SEQUENCE, &[&der::wrap(der::SET, &[&attribute])])
    }

    /// All strings of up to four of these bytes.
    fn strings(bytes: &[u8]) -> impl Iterator<Item = Vec<u8>> {
        let string =
            move |len, number: usize| (0..len).map(|at| bytes[number / bytes.len().pow(at) % bytes.len()]).collect();
        (0..=4).flat_map(move |len| (0..bytes.len().pow(len)).map(move |number| string(len, number)))
    }

    #[test]
    fn subjects_share_an_identity_only_if_they_encode_the_same_text() {
        let mut owners = BTreeMap::new();
        for tag in [UTF8, BMP, UNIVERSAL, 0x14] {
            for value in strings(b"\0\\0 \xc3\xbc\xd8\xdc\xfc") {
                let Ok(Some(Identity { id, .. })) = identity_of(&name(tag, &value)) else { continue };
                let text = decode(Element { tag, body: &value, whole: &[] }).unwrap_or_default();
                let (encoded, owner): (Vec<u8>, _) = match tag {
                    UTF8 => (text.bytes().collect(), Ok(text)),
                    BMP => (text.encode_utf16().flat_map(u16::to_be_bytes).collect(), Ok(text)),
                    UNIVERSAL => (value.clone(), Err(value.clone())),
                    _ => (text.chars().map(|c| u8::try_from(c).unwrap()).collect(), Ok(text)),
                };
                assert!(!value.is_empty() && encoded == value, "{id:?} from {tag:#x} {value:x?}");
                assert_eq!(*owners.entry(id).or_insert(owner.clone()), owner);
            }
        }
        assert!(owners.len() > 10_000);
    }

    #[test]
    fn different_attributes_never_share_an_identity() {
        let long = |first: u8, len: usize| [&[0x2a, first][..], &vec![0x80; len - 2], &[1]].concat();
        let oids = [ARC_BYTES_MAX, ARC_BYTES_MAX + 1, 10 * ARC_BYTES_MAX].map(|len| [long(0x83, len), long(0x84, len)]);
        let mut owners = BTreeMap::new();
        for oid in strings(&[1, 0x2a, 0x80, 0x81]).chain(oids.into_iter().flatten()) {
            for value in [&b"\x0c\x01a"[..], b"\x0c\x01a\x0c\x01b"] {
                if let Some(id) = text(&with_attribute(&oid, value)) {
                    assert_eq!(owners.insert(id, oid.clone()), None, "{oid:x?}");
                }
            }
        }
        assert!(owners.values().any(|oid| *oid == long(0x83, ARC_BYTES_MAX)));
    }

    #[test]
    fn a_corrected_identity_names_the_former_one() {
        let former = |tag, value| identity_of(&name(tag, value)).map(|identity| identity.unwrap().former);
        assert_eq!(former(BMP, b"root"), Ok(Some("CN=root".to_owned())));
        assert_eq!(former(0x14, b"root"), Ok(None));
        assert!(former(UTF8, "M\u{fffd}ller".as_bytes()).is_err(), "it would inherit the ACLs of others");
    }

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
        let utf8 = name(0x0c, b"Root  CA");
        for same in [name(0x13, b"root ca"), name(0x0c, b" Root CA ")] {
            assert!(is_same(&utf8, &same));
        }
        for other in [name(0x0c, b"RootCA"), name(0x14, b"Root  CA"), vec![0x30, 0], vec![0x30, 2]] {
            assert!(!is_same(&utf8, &other));
        }
    }

    #[test]
    fn values_are_spelled_as_java_does() {
        for (tag, value, expected) in [
            (0x1e, &b"\0a\0b"[..], "CN=ab"),
            (0x14, b"\xe4", "CN=ä"),
            (0x1c, b"\0\0\0a", "CN=#1c0400000061"),
            (0x16, b"\ra  ", "CN=\\\ra\\ \\ "),
            (0x0c, b"", "CN="),
            (0x0c, b"  ", r"CN=\ \ "),
            (0x04, b"ab", "CN=#04026162"),
            (0x12, b"12", "CN=#12023132"),
            (0x0c, "\n😀".as_bytes(), "CN=\n😀"),
        ] {
            assert_eq!(text(&name(tag, value)).as_deref(), Some(expected));
        }
        assert_eq!(text(&[0x30, 0]).as_deref(), Some(""));
        assert_eq!(text(&[0x30, 2, 0x31, 1]), None);
    }
}
