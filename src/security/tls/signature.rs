//! Signatures in DER. Certificates, CRLs and OCSP responses have the same structure: content, algorithm, and signature.

use std::sync::LazyLock;

use aws_lc_rs::signature::{self as primitives, UnparsedPublicKey, VerificationAlgorithm};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, alg_id};

use super::{der, name};

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

/// The sizes of RSA keys that are supported.
const RSA_BITS: std::ops::RangeInclusive<usize> = 2048..=8192;
/// The first byte of a point on an elliptic curve that is not compressed.
const UNCOMPRESSED: u8 = 4;
/// ASN.1's NULL.
const NULL: &[u8] = &[5, 0];
const RSA_WITH_SHA1: &str = "1.2.840.113549.1.1.5";
const ECDSA_WITH_SHA1: &str = "1.2.840.10045.4.1";
const ELLIPTIC_CURVE_KEY: &str = "1.2.840.10045.2.1";

/// The supported algorithms: those of rustls, and ECDSA with NULL parameters. RFC 5758 forbids these parameters, but
/// the `keytool` of Java 8 writes them (JDK-8252377), and Java accepts them.
pub fn algorithms() -> WebPkiSupportedAlgorithms {
    fn usual() -> WebPkiSupportedAlgorithms {
        rustls::crypto::aws_lc_rs::default_provider().signature_verification_algorithms
    }
    static WITH_NULL: LazyLock<Vec<WithNull>> = LazyLock::new(|| {
        let ecdsa = usual().all.iter().filter(|known| oid(&known.public_key_alg_id()) == ELLIPTIC_CURVE_KEY);
        ecdsa.map(|known| WithNull { usual: *known, id: [&known.signature_alg_id(), NULL].concat().leak() }).collect()
    });
    static ALL: LazyLock<Vec<Algorithm>> =
        LazyLock::new(|| usual().all.iter().copied().chain(WITH_NULL.iter().map(|it| it as Algorithm)).collect());
    WebPkiSupportedAlgorithms { all: &ALL, ..usual() }
}

/// An algorithm whose identifier has NULL parameters.
#[derive(Debug)]
struct WithNull {
    usual: Algorithm,
    id: &'static [u8],
}

impl SignatureVerificationAlgorithm for WithNull {
    fn verify_signature(&self, key: &[u8], text: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        self.usual.verify_signature(key, text, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.usual.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        AlgorithmIdentifier::from_slice(self.id)
    }
}

/// Whether a signature may use SHA-1.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Sha1Use {
    /// For certificates. Their owners choose much of the content, and could forge a second one by a collision.
    Refused,
    /// For CRLs and OCSP responses, where SHA-1 is still common.
    Accepted,
}

pub enum SignatureError {
    /// The key has not made the signature.
    Wrong,
    /// It cannot be verified. The text follows "is signed with".
    Unsupported(String),
}

pub struct Signed<'a> {
    /// The signed content, including tag and length.
    pub text: &'a [u8],
    algorithm: &'a [u8],
    signature: &'a [u8],
    /// Elements after the signature.
    pub rest: &'a [u8],
}

impl<'a> Signed<'a> {
    /// Splits a complete element. `None` if it has another structure.
    pub fn read(whole: &'a [u8]) -> Option<Signed<'a>> {
        let mut parts = der::expect(&mut &whole[..], der::SEQUENCE)?;
        let text = der::next(&mut parts)?.whole;
        let algorithm = der::expect(&mut parts, der::SEQUENCE)?;
        Some(Signed { text, algorithm, signature: bits(&mut parts)?, rest: parts })
    }

    /// Verifies that the owner of `key` (a `SubjectPublicKeyInfo`) has signed it.
    pub fn verify(
        &self,
        key: &[u8],
        algorithms: &WebPkiSupportedAlgorithms,
        sha1: Sha1Use,
    ) -> Result<(), SignatureError> {
        check_key(key, algorithms).map_err(SignatureError::Unsupported)?;
        let is_right = if sha1 == Sha1Use::Accepted && self.uses_sha1() {
            self.is_by_sha1(key)?
        } else {
            let fitting = algorithms.all.iter().filter(|known| known.signature_alg_id().as_ref() == self.algorithm);
            if fitting.clone().next().is_none() {
                return Err(SignatureError::Unsupported(unsupported(self.algorithm)));
            }
            is_signed_by(key, fitting.copied(), self.text, self.signature)
        };
        if is_right { Ok(()) } else { Err(SignatureError::Wrong) }
    }

    pub fn uses_sha1(&self) -> bool {
        [RSA_WITH_SHA1, ECDSA_WITH_SHA1].contains(&&*oid(self.algorithm))
    }

    fn is_by_sha1(&self, key: &[u8]) -> Result<bool, SignatureError> {
        let (kind, key) = key_parts(key).ok_or(SignatureError::Wrong)?;
        let algorithm: &'static dyn VerificationAlgorithm = match oid(self.algorithm) == RSA_WITH_SHA1 {
            true if kind == &*alg_id::RSA_ENCRYPTION => &primitives::RSA_PKCS1_2048_8192_SHA1_FOR_LEGACY_USE_ONLY,
            false if kind == &*alg_id::ECDSA_P256 => &primitives::ECDSA_P256_SHA1_ASN1,
            false if kind == &*alg_id::ECDSA_P521 => &primitives::ECDSA_P521_SHA1_ASN1,
            false if kind == &*alg_id::ECDSA_P384 => {
                return Err(SignatureError::Unsupported(
                    "SHA-1 and the curve P-384, which is not supported".to_owned(),
                ));
            }
            _ => return Ok(false),
        };
        Ok(UnparsedPublicKey::new(algorithm, key).verify(self.text, self.signature).is_ok())
    }
}

/// Checks that signatures can be verified with a key. An error describes the key, and follows "has".
pub fn check_key(key: &[u8], algorithms: &WebPkiSupportedAlgorithms) -> Result<(), String> {
    let malformed = || "a malformed key".to_owned();
    let (kind, bits) = key_parts(key).ok_or_else(malformed)?;
    if !algorithms.all.iter().any(|known| known.public_key_alg_id().as_ref() == kind) {
        return Err(format!("a key for {}", unsupported(kind)));
    }
    if oid(kind) == ELLIPTIC_CURVE_KEY && bits.first() != Some(&UNCOMPRESSED) {
        return Err("a compressed elliptic curve key, which is not supported".to_owned());
    }
    if kind == &*alg_id::RSA_ENCRYPTION {
        let mut numbers = der::expect(&mut &bits[..], der::SEQUENCE).ok_or_else(malformed)?;
        let modulus = der::expect(&mut numbers, der::INTEGER).ok_or_else(malformed)?;
        let first = modulus.iter().position(|byte| *byte != 0).ok_or_else(malformed)?;
        let size = 8 * (modulus.len() - first) - modulus[first].leading_zeros() as usize;
        if !RSA_BITS.contains(&size) {
            return Err(format!(
                "an RSA key of {size} bits, but {} to {} are needed",
                RSA_BITS.start(),
                RSA_BITS.end()
            ));
        }
    }
    Ok(())
}

/// The OID in the content of an `AlgorithmIdentifier`.
fn oid(mut algorithm: &[u8]) -> String {
    name::oid_text(der::expect(&mut algorithm, der::OID).unwrap_or_default())
}

/// Names an algorithm of a signature or a key, and why it is refused.
fn unsupported(algorithm: &[u8]) -> String {
    let oid = oid(algorithm);
    let name = match &*oid {
        RSA_WITH_SHA1 | ECDSA_WITH_SHA1 => return "SHA-1, which is not safe".to_owned(),
        "1.2.840.113549.1.1.4" => return "MD5, which is not safe".to_owned(),
        "1.2.840.113549.1.1.14" | "1.2.840.10045.4.3.1" => "SHA-224",
        "1.2.840.113549.1.1.10" => "a variant of RSASSA-PSS",
        "1.2.840.10040.4.1" | "1.2.840.10040.4.3" | "2.16.840.1.101.3.4.3.2" => "DSA",
        "1.3.101.113" => "Ed448",
        ELLIPTIC_CURVE_KEY => "a curve other than P-256, P-384 and P-521",
        _ => &format!("the algorithm {oid}"),
    };
    format!("{name}, which is not supported")
}

fn bits<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    der::expect(rest, der::BIT_STRING)?.strip_prefix(&[0])
}

/// Algorithm and bits of a key.
pub fn key_parts(key: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut parts = der::expect(&mut &key[..], der::SEQUENCE)?;
    Some((der::expect(&mut parts, der::SEQUENCE)?, bits(&mut parts)?))
}

/// Whether one of the algorithms verifies the signature with this key.
pub fn is_signed_by(key: &[u8], algorithms: impl Iterator<Item = Algorithm>, text: &[u8], signature: &[u8]) -> bool {
    let Some((kind, key)) = key_parts(key) else { return false };
    let mut fitting = algorithms.filter(|known| known.public_key_alg_id().as_ref() == kind);
    fitting.any(|known| known.verify_signature(key, text, signature).is_ok())
}
