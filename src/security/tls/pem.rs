//! Certificates and keys in PEM.

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};

/// The text between a `BEGIN` and its `END`.
#[derive(Debug)]
pub struct Section {
    /// `CERTIFICATE`, `PRIVATE KEY` and so on.
    pub label: String,
    /// It is encrypted in the format from before PKCS#8, with the cipher in a header.
    pub old_cipher: bool,
    /// DER, possibly encrypted.
    pub body: Vec<u8>,
}

const LENIENT: GeneralPurposeConfig =
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);

/// All sections, in their order. Text between them is ignored. Errors say what is wrong.
pub fn sections(text: &[u8]) -> Result<Vec<Section>, String> {
    let text = String::from_utf8_lossy(text);
    let mut lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
    let mut sections = Vec::new();
    while let Some(line) = lines.next() {
        let label = line.strip_prefix("-----BEGIN ").and_then(|rest| rest.strip_suffix("-----"));
        let Some(label) = label else { continue };
        let end = format!("-----END {label}-----");
        let mut old_cipher = false;
        let mut digits = String::new();
        loop {
            match lines.next() {
                None => return Err(format!("it ends before {end}")),
                Some(line) if line == end => break,
                Some(line) if line.contains(':') => old_cipher |= line.contains("ENCRYPTED"),
                Some(line) => digits.extend(line.split_whitespace()),
            }
        }
        let body = GeneralPurpose::new(&STANDARD, LENIENT).decode(digits);
        let body = body.map_err(|error| format!("the section before {end} is corrupt: {error}"))?;
        sections.push(Section { label: label.to_owned(), old_cipher, body });
    }
    Ok(sections)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn however_it_was_saved_it_is_read() {
        let plain = "words\n-----BEGIN X-----\nAAEC\nAwQF\n-----END X-----\n-----BEGIN Y-----\nBg==\n-----END Y-----\n";
        for text in [plain.to_owned(), format!("\u{feff}{}", plain.replace('\n', " \r\n")), plain.replace("==", "")] {
            let found: Vec<_> = sections(text.as_bytes()).unwrap().into_iter().map(|s| (s.label, s.body)).collect();
            assert_eq!(found, [("X".to_owned(), vec![0, 1, 2, 3, 4, 5]), ("Y".to_owned(), vec![6])]);
        }
    }

    #[test]
    fn corrupt_sections_are_reported() {
        let error = |text: &str| sections(text.as_bytes()).unwrap_err();
        assert_eq!(error("-----BEGIN X-----\nAAEC\n"), "it ends before -----END X-----");
        let corrupt = error("-----BEGIN X-----\nA*EC\n-----END X-----\n");
        assert!(corrupt.starts_with("the section before -----END X----- is corrupt: "), "{corrupt}");
    }
}
