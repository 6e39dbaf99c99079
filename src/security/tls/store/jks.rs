//! Java's own keystore format, JKS.
//!
//! Source: `sun.security.provider.JavaKeyStore`, `KeyProtector`.

use sha1::{Digest as _, Sha1};

use super::{KeyEntry, StoreError};
use crate::tls::der;

/// The first bytes of each file.
pub const MAGIC: [u8; 4] = [0xfe, 0xed, 0xfe, 0xed];
const VERSIONS: std::ops::RangeInclusive<u32> = 1..=2;
const KEY: u32 = 1;
const CERTIFICATE: u32 = 2;
/// The file's digest covers the password, then this text, then the file.
const WHITENER: &[u8] = b"Mighty Aphrodite";
const DIGEST_BYTES: usize = 20;

/// All keys with their chains, and all trusted certificates.
type Entries = (Vec<KeyEntry>, Vec<Vec<u8>>);

pub fn read(file: &[u8], password: &str) -> Result<Entries, StoreError> {
    let password: Vec<u8> = password.encode_utf16().flat_map(u16::to_be_bytes).collect();
    let (text, digest) = file.split_last_chunk::<DIGEST_BYTES>().ok_or_else(corrupt)?;
    let mut r = Reader(text.strip_prefix(&MAGIC).ok_or_else(corrupt)?);
    let entries = r.entries();
    if *digest != *Sha1::new().chain_update(&password).chain_update(WHITENER).chain_update(text).finalize() {
        // For a truncated file, the digest does not show whether the password is right.
        return Err(if entries.is_some() { StoreError::Password } else { corrupt() });
    }
    let mut found = Entries::default();
    for entry in entries.ok_or_else(corrupt)? {
        match entry {
            Entry::Key { sealed, chain } => {
                let key = open(sealed, &password).ok_or_else(other_password)?;
                found.0.push(KeyEntry { key, chain: chain.into_iter().map(<[u8]>::to_vec).collect() });
            }
            Entry::Certificate(certificate) => found.1.push(certificate.to_vec()),
        }
    }
    Ok(found)
}

fn other_password() -> StoreError {
    let what =
        "its key has another password than the store; make them equal: keytool -keypasswd -keystore FILE -alias ALIAS";
    StoreError::Unsupported(what.to_owned())
}

fn corrupt() -> StoreError {
    StoreError::Corrupt("it is not a complete JKS file".to_owned())
}

enum Entry<'a> {
    Key { sealed: &'a [u8], chain: Vec<&'a [u8]> },
    Certificate(&'a [u8]),
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(len)?;
        self.0 = rest;
        Some(taken)
    }

    fn int(&mut self) -> Option<u32> {
        self.take(4).map(|bytes| u32::from_be_bytes(bytes.try_into().expect("4 bytes")))
    }

    fn text(&mut self) -> Option<&'a [u8]> {
        let len = self.take(2)?;
        self.take(usize::from(u16::from_be_bytes([len[0], len[1]])))
    }

    fn buffer(&mut self) -> Option<&'a [u8]> {
        let len = self.int()?;
        self.take(len as usize)
    }

    fn certificate(&mut self, version: u32) -> Option<&'a [u8]> {
        if version > 1 {
            let _type = self.text()?;
        }
        self.buffer()
    }

    fn entries(&mut self) -> Option<Vec<Entry<'a>>> {
        let version = self.int().filter(|version| VERSIONS.contains(version))?;
        let count = self.int()?;
        let mut entries = Vec::new();
        for _ in 0..count {
            let kind = self.int()?;
            let _alias = self.text()?;
            let _date = self.take(8)?;
            entries.push(match kind {
                KEY => {
                    let sealed = self.buffer()?;
                    let certificates = self.int()?;
                    let chain = (0..certificates).map(|_| self.certificate(version)).collect::<Option<_>>()?;
                    Entry::Key { sealed, chain }
                }
                CERTIFICATE => Entry::Certificate(self.certificate(version)?),
                _ => return None,
            });
        }
        self.0.is_empty().then_some(entries)
    }
}

/// Decrypts a key in PKCS#8: it is XORed with a chain of digests, between a salt and a check of 20 bytes each.
fn open(sealed: &[u8], password: &[u8]) -> Option<Vec<u8>> {
    let mut info = der::expect(&mut &sealed[..], der::SEQUENCE)?;
    let _algorithm = der::expect(&mut info, der::SEQUENCE)?;
    let sealed = der::expect(&mut info, der::OCTET_STRING)?;
    let (salt, sealed) = sealed.split_first_chunk::<DIGEST_BYTES>()?;
    let (sealed, check) = sealed.split_last_chunk::<DIGEST_BYTES>()?;
    let mut mask = *salt;
    let mut key = Vec::with_capacity(sealed.len());
    for part in sealed.chunks(DIGEST_BYTES) {
        mask = Sha1::new().chain_update(password).chain_update(mask).finalize().into();
        key.extend(part.iter().zip(mask).map(|(byte, mask)| byte ^ mask));
    }
    (*check == *Sha1::new().chain_update(password).chain_update(&key).finalize()).then_some(key)
}
