//! Keystores in PKCS#12, and encrypted keys in its format.

use p12_keystore::Pkcs12Archive;
use p12_keystore::error::Error;

use super::{KeyEntry, StoreError};
use crate::tls::der::{self, INTEGER, OCTET_STRING, OID, SEQUENCE};

/// All keys with their chains, and all trusted certificates. Like Java, trusts only certificates with the mark of
/// Java's own tool.
pub fn read(file: &[u8], password: &str) -> Result<(Vec<KeyEntry>, Vec<Vec<u8>>), StoreError> {
    let Pkcs12Archive { keys, certs, .. } = open(file, password)?;
    let names: Vec<_> = certs
        .iter()
        .map(|bag| names(bag.cert.as_der()))
        .collect::<Option<_>>()
        .ok_or_else(|| StoreError::Corrupt("a certificate in it cannot be read".to_owned()))?;
    let chain = |id: Option<&[u8]>| {
        // The id is optional. Without it, Java takes the first certificate for the only key.
        let mut at = match id {
            None => (keys.len() == 1 && !certs.is_empty()).then_some(0),
            id => certs.iter().position(|bag| bag.local_key_id.as_deref() == id),
        };
        let mut chain: Vec<usize> = Vec::new();
        while let Some(found) = at.filter(|at| !chain.contains(at)) {
            chain.push(found);
            let (subject, issuer) = &names[found];
            at = names.iter().position(|(other, _)| other == issuer && other != subject);
        }
        chain.into_iter().map(|at| certs[at].cert.as_der().to_vec()).collect()
    };
    let keys = keys.iter().map(|bag| KeyEntry {
        key: bag.key.as_der().to_vec(),
        chain: chain(bag.local_key_id.as_ref().map(AsRef::as_ref)),
    });
    let trusted = certs.iter().filter(|bag| bag.trusted).map(|bag| bag.cert.as_der().to_vec());
    Ok((keys.collect(), trusted.collect()))
}

/// Subject and issuer.
fn names(certificate: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
    Some((certificate.subject().as_raw().to_vec(), certificate.issuer().as_raw().to_vec()))
}

/// Decrypts a key of PKCS#8.
///
/// PKCS#12 stores such a key unchanged in a bag, so it is read as a file with one bag.
pub fn decrypt_key(encrypted: &[u8], password: &str) -> Result<Vec<u8>, StoreError> {
    const DATA: [u8; 9] = [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 7, 1];
    const SHROUDED_KEY_BAG: [u8; 11] = [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 12, 10, 1, 2];
    /// The tag `[0]` around an element.
    const EXPLICIT: u8 = 0xa0;
    let data = |content: &[u8]| {
        let content = der::wrap(EXPLICIT, &[&der::wrap(OCTET_STRING, &[content])]);
        der::wrap(SEQUENCE, &[&der::wrap(OID, &[&DATA]), &content])
    };
    let bag = der::wrap(SEQUENCE, &[&der::wrap(OID, &[&SHROUDED_KEY_BAG]), &der::wrap(EXPLICIT, &[encrypted])]);
    let safe = der::wrap(SEQUENCE, &[&data(&der::wrap(SEQUENCE, &[&bag]))]);
    let file = der::wrap(SEQUENCE, &[&der::wrap(INTEGER, &[&[3]]), &data(&safe)]);
    match open(&file, password) {
        Ok(archive) => {
            let key = archive.keys.first().map(|bag| bag.key.as_der().to_vec());
            key.ok_or_else(|| StoreError::Corrupt("the encrypted key in it cannot be read".to_owned()))
        }
        // Without an integrity check, a wrong password shows only in invalid padding or content.
        Err(StoreError::Corrupt(_)) => Err(StoreError::Password),
        Err(error) => Err(error),
    }
}

fn open(file: &[u8], password: &str) -> Result<Pkcs12Archive, StoreError> {
    Pkcs12Archive::from_pkcs12(file, password).map_err(|error| match error {
        Error::MacError(_) => StoreError::Password,
        Error::Pkcs5Error(what) if what.contains("unsupported") || what.contains("are invalid") => {
            StoreError::Unsupported(format!(
                "its key is encrypted in a way that is not supported ({what}); convert it: openssl pkcs8 -topk8 -in FILE"
            ))
        }
        Error::UnsupportedEncryptionScheme | Error::UnsupportedMacAlgorithm | Error::InvalidParameters => {
            StoreError::Unsupported(format!("its encryption is not supported: {error}"))
        }
        error => StoreError::Corrupt(format!("it is not a complete PKCS12 file: {error}")),
    })
}
