//! Keystores and truststores. The format is detected from the content, not from the file name.

mod jks;
mod pkcs12;

use std::fmt;

use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs1KeyDer, PrivatePkcs8KeyDer, PrivateSec1KeyDer};

use super::{der, pem};

/// Advice for formats that this server cannot read.
const CONVERT: &str =
    "convert it: keytool -importkeystore -srckeystore FILE -destkeystore FILE.p12 -deststoretype PKCS12";

#[derive(Debug, Default)]
pub struct Store {
    /// Private keys, each with its certificate and chain.
    pub keys: Vec<(PrivateKeyDer<'static>, Vec<CertificateDer<'static>>)>,
    pub trusted: Vec<CertificateDer<'static>>,
}

/// A private key in PKCS#8 and its chain, in DER.
struct KeyEntry {
    pub key: Vec<u8>,
    pub chain: Vec<Vec<u8>>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StoreError {
    /// The password is wrong.
    Password,
    /// The file is incomplete or changed, or is not a store.
    Corrupt(String),
    /// The server does not support its format.
    Unsupported(String),
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StoreError::Password => f.write_str("Keystore was tampered with, or password was incorrect"),
            StoreError::Corrupt(what) | StoreError::Unsupported(what) => f.write_str(what),
        }
    }
}

impl Store {
    pub fn read(file: &[u8], password: &str) -> Result<Store, StoreError> {
        let (keys, trusted) = match file {
            _ if file.starts_with(&jks::MAGIC) => jks::read(file, password)?,
            [0xce, 0xce, 0xce, 0xce, ..] => {
                return Err(StoreError::Unsupported(format!("it is a JCEKS store, which is not supported; {CONVERT}")));
            }
            [0x30, ..] if x509_parser::parse_x509_certificate(file).is_ok() => {
                let what = "it is a certificate in DER; convert it: openssl x509 -inform der -in FILE -out FILE.pem";
                return Err(StoreError::Unsupported(what.to_owned()));
            }
            [0x30, ..] => pkcs12::read(file, password)?,
            _ => return Store::read_pem(file, password),
        };
        let certificates = |all: Vec<Vec<u8>>| all.into_iter().map(CertificateDer::from).collect();
        let keys = keys.into_iter();
        Ok(Store {
            keys: keys.map(|entry| (PrivatePkcs8KeyDer::from(entry.key).into(), certificates(entry.chain))).collect(),
            trusted: certificates(trusted),
        })
    }

    /// Returns every certificate both as part of the key's chain and as trusted. The configuration decides which of
    /// them is used.
    fn read_pem(file: &[u8], password: &str) -> Result<Store, StoreError> {
        let mut store = Store::default();
        let mut key = None;
        for section in pem::sections(file).map_err(StoreError::Corrupt)? {
            let found: PrivateKeyDer<'static> = match section.label.as_str() {
                "TRUSTED CERTIFICATE" => {
                    // openssl appends the uses that it trusts the certificate for.
                    let certificate = der::next(&mut &section.body[..]).map(|certificate| certificate.whole.to_vec());
                    store.trusted.push(certificate.unwrap_or(section.body).into());
                    continue;
                }
                "CERTIFICATE" | "X509 CERTIFICATE" => {
                    store.trusted.push(section.body.into());
                    continue;
                }
                _ if section.old_cipher => {
                    return Err(StoreError::Unsupported(
                        "its key is encrypted in the old way of openssl, which is not supported; convert it: \
                         openssl pkcs8 -topk8 -in FILE"
                            .to_owned(),
                    ));
                }
                "PRIVATE KEY" => PrivatePkcs8KeyDer::from(section.body).into(),
                "RSA PRIVATE KEY" => PrivatePkcs1KeyDer::from(section.body).into(),
                "EC PRIVATE KEY" => PrivateSec1KeyDer::from(section.body).into(),
                "ENCRYPTED PRIVATE KEY" => {
                    PrivatePkcs8KeyDer::from(pkcs12::decrypt_key(&section.body, password)?).into()
                }
                _ => continue,
            };
            key.get_or_insert(found);
        }
        if key.is_none() && store.trusted.is_empty() {
            return Err(StoreError::Unsupported(format!(
                "its format is not JKS, PKCS12 or PEM. If it is another store format, such as BCFKS, {CONVERT}"
            )));
        }
        store.keys.extend(key.map(|key| (key, store.trusted.clone())));
        Ok(store)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::golden;

    fn read(name: &str, password: &str) -> Result<Store, StoreError> {
        Store::read(&golden(name), password)
    }

    #[test]
    fn every_form_of_a_key_store_has_the_same_key() {
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let expected = read("server.pem", "").unwrap().keys.remove(0).1.remove(0);
        for name in [
            "server.p12",
            "server-keytool.p12",
            "server-legacy.p12",
            "server.jks",
            "server-sec1.pem",
            "server-encrypted.pem",
            "server-des3.pem",
        ] {
            let store = read(name, "changeit").unwrap_or_else(|error| panic!("{name}: {error}"));
            let [(key, chain)] = &store.keys[..] else { panic!("{name}: {store:?}") };
            assert_eq!(chain[0], expected, "{name}");
            let certified = rustls::sign::CertifiedKey::from_der(chain.clone(), key.clone_key(), &provider);
            assert!(certified.is_ok(), "{name}: {certified:?}");
        }
        assert_eq!(read("server.p12", "changeit").unwrap().keys[0].1.len(), 2, "the CA is part of the chain");
        assert_eq!(read("server-no-password.p12", "").unwrap().keys.len(), 1);
        assert!(matches!(read("server-pkcs1.pem", "").unwrap().keys[0].0, PrivateKeyDer::Pkcs1(_)));
    }

    #[test]
    fn trust_stores_contain_the_certificates_that_java_trusts() {
        let ca = read("ca.pem", "").unwrap().trusted;
        assert_eq!(ca.len(), 1);
        for name in ["trust.jks", "trust.p12"] {
            let store = read(name, "changeit").unwrap();
            assert_eq!((store.trusted, store.keys.len()), (ca.clone(), 0), "{name}");
        }
        assert!(read("trust-empty.p12", "changeit").unwrap().trusted.is_empty());
        assert!(read("server.jks", "changeit").unwrap().trusted.is_empty());
    }

    #[test]
    fn what_other_tools_leave_out_or_add_does_not_matter() {
        let store = read("company/without-ids.p12", "changeit").unwrap();
        assert_eq!(
            store.keys[0].1,
            [read("company/plain.pem", ""), read("company/root.pem", "")].map(|it| it.unwrap().trusted.remove(0))
        );
        assert_eq!(read("company/trusted.pem", "").unwrap().trusted, read("company/root.pem", "").unwrap().trusted);
    }

    #[test]
    fn a_wrong_password_differs_from_corruption() {
        for name in ["server.p12", "server.jks", "server-legacy.p12", "server-encrypted.pem", "trust.jks", "trust.p12"]
        {
            assert_eq!(read(name, "wrong").unwrap_err(), StoreError::Password, "{name}");
        }
        for name in ["server.p12", "server.jks"] {
            let file = golden(name);
            for len in [5, 100, file.len() - 30, file.len() - 1] {
                let cut = Store::read(&file[..len], "changeit");
                assert!(matches!(cut, Err(StoreError::Corrupt(_))), "{name} of {len} bytes: {cut:?}");
            }
        }
        for (name, expected) in
            [("server-old-encrypted.pem", "openssl pkcs8 -topk8"), ("make.sh", "its format is not JKS")]
        {
            let error = read(name, "changeit").unwrap_err().to_string();
            assert!(error.contains(expected), "{name}: {error}");
        }
        let certificate = read("ca.pem", "").unwrap().trusted.remove(0);
        let error = Store::read(&certificate, "changeit").unwrap_err().to_string();
        assert!(error.contains("openssl x509 -inform der"), "{error}");
    }
}
