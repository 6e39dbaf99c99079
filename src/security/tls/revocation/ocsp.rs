//! OCSP requests and responses.
//!
//! Source: RFC 6960; `OCSPResponse` of Java 17.

use rustls::crypto::WebPkiSupportedAlgorithms;
use sha1::{Digest as _, Sha1};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::prelude::FromDer as _;
use x509_parser::time::ASN1Time;

use super::CLOCK_SKEW_SECS;
use crate::tls::der::{self, INTEGER, OCTET_STRING, OID, SEQUENCE};
use crate::tls::name;
use crate::tls::signature::{Sha1Use, SignatureError, Signed, key_parts};
use crate::tls::trust::key_identifier;

/// 1.3.14.3.2.26.
const SHA1: [u8; 5] = [0x2b, 0x0e, 3, 2, 0x1a];
/// 1.3.6.1.5.5.7.48.1: the access method for the address of a responder.
const RESPONDER: &str = "1.3.6.1.5.5.7.48.1";
/// 1.3.6.1.5.5.7.48.1.1: the only existing type of answer.
const BASIC: [u8; 9] = [0x2b, 6, 1, 5, 5, 7, 0x30, 1, 1];
const NULL: [u8; 2] = [5, 0];
const ENUMERATED: u8 = 0x0a;
/// The tag `[0]` around an element.
const FIRST: u8 = 0xa0;
/// The tags `[1]` and `[2]`.
const SECOND: u8 = 0xa1;
const THIRD: u8 = 0xa2;
const BOOLEAN: u8 = 0x01;
/// Tags of a certificate's status.
const GOOD: u8 = 0x80;
const REVOKED: u8 = 0xa1;
const FOREIGN: &str = "its answer is not signed by the CA, or by a responder that the CA has certified";

/// Identifies a certificate in OCSP: digests of its issuer's name and key, and its serial number.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct CertificateId {
    issuer: [u8; 20],
    key: [u8; 20],
    serial: Vec<u8>,
}

/// The answer about one certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OcspResponse {
    pub is_revoked: bool,
    /// Time of the next update, in seconds since 1970.
    pub until: i64,
}

impl CertificateId {
    /// The id of a certificate that the owner of `issuer_key` has signed. `None` if the key is damaged.
    pub fn new(certificate: &X509Certificate<'_>, issuer_key: &[u8]) -> Option<CertificateId> {
        let (_, bits) = key_parts(issuer_key)?;
        Some(CertificateId {
            issuer: Sha1::digest(certificate.issuer().as_raw()).into(),
            key: Sha1::digest(bits).into(),
            serial: der::minimal_integer(certificate.raw_serial()).to_vec(),
        })
    }

    pub fn request(&self) -> Vec<u8> {
        let algorithm = der::wrap(SEQUENCE, &[&der::wrap(OID, &[&SHA1]), &NULL]);
        let [issuer, key] = [&self.issuer, &self.key].map(|digest| der::wrap(OCTET_STRING, &[digest]));
        let id = der::wrap(SEQUENCE, &[&algorithm, &issuer, &key, &der::wrap(INTEGER, &[&self.serial])]);
        // One entry in a list of requests. The optional signature is left out.
        (0..4).fold(id, |inner, _| der::wrap(SEQUENCE, &[&inner]))
    }

    fn is(&self, mut id: &[u8]) -> bool {
        let mut algorithm = der::expect(&mut id, SEQUENCE).unwrap_or_default();
        der::expect(&mut algorithm, OID) == Some(&SHA1)
            && der::expect(&mut id, OCTET_STRING) == Some(&self.issuer)
            && der::expect(&mut id, OCTET_STRING) == Some(&self.key)
            && der::expect(&mut id, INTEGER).map(der::minimal_integer) == Some(&self.serial)
    }

    /// Reads the responder's answer. An error says why the answer does not settle the certificate's state.
    pub fn read(
        &self,
        answer: &[u8],
        issuer: &X509Certificate<'_>,
        now: i64,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<OcspResponse, String> {
        let malformed = || "its answer is malformed".to_owned();
        let mut parts = der::expect(&mut &answer[..], SEQUENCE).ok_or_else(malformed)?;
        match der::expect(&mut parts, ENUMERATED) {
            Some([0]) => {}
            Some([status]) => return Err(format!("it answers with the error {status}")),
            _ => return Err(malformed()),
        }
        let basic = basic(parts).ok_or_else(malformed)?;
        let signed = Signed::read(basic).ok_or_else(malformed)?;
        let ResponseData { responder, mut singles, extensions } = response_data(signed.text).ok_or_else(malformed)?;
        verify(&signed, responder, issuer, now, algorithms)?;
        check_extensions(extensions)?;
        let mut found: Option<OcspResponse> = None;
        while !singles.is_empty() {
            let mut single = der::expect(&mut singles, SEQUENCE).ok_or_else(malformed)?;
            let id = der::expect(&mut single, SEQUENCE).ok_or_else(malformed)?;
            let status = der::next(&mut single).ok_or_else(malformed)?.tag;
            let begin = time(&mut single).ok_or_else(malformed)?;
            let end = match single.first() {
                Some(&FIRST) => {
                    der::expect(&mut single, FIRST).and_then(|mut end| time(&mut end)).ok_or_else(malformed)?
                }
                _ => begin,
            };
            check_extensions(single)?;
            if now + CLOCK_SKEW_SECS < begin || end + CLOCK_SKEW_SECS < now {
                return Err("its answer is too old, or the clocks differ".to_owned());
            }
            match status {
                _ if !self.is(id) => {}
                REVOKED => found = Some(OcspResponse { is_revoked: true, until: end }),
                GOOD => found = found.or(Some(OcspResponse { is_revoked: false, until: end })),
                _ => return Err("it does not know the certificate".to_owned()),
            }
        }
        found.ok_or_else(|| "it answers about other certificates".to_owned())
    }
}

/// The basic answer, without its type.
fn basic(mut parts: &[u8]) -> Option<&[u8]> {
    let mut typed = der::expect(&mut der::expect(&mut parts, FIRST)?, SEQUENCE)?;
    let kind = der::expect(&mut typed, OID)?;
    let basic = der::expect(&mut typed, OCTET_STRING)?;
    (kind == BASIC).then_some(basic)
}

/// Verifies that the responder that the answer names has signed it, and that this is the CA, or has a certificate of
/// the CA for this purpose.
fn verify(
    signed: &Signed<'_>,
    responder: der::Element<'_>,
    issuer: &X509Certificate<'_>,
    now: i64,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<(), String> {
    let explain = |what: &str, error| match error {
        SignatureError::Wrong => FOREIGN.to_owned(),
        SignatureError::Unsupported(how) => format!("{what} is signed with {how}"),
    };
    let certificates = der::expect(&mut &signed.rest[..], FIRST);
    let mut certificates = certificates.and_then(|mut it| der::expect(&mut it, SEQUENCE)).unwrap_or_default();
    let mut enclosed = std::iter::from_fn(|| der::next(&mut certificates))
        .filter_map(|it| Some((it.whole, X509Certificate::from_der(it.whole).ok()?.1)));
    let signer = enclosed.find(|(_, it)| is_responder(responder, it));
    let key = match &signer {
        Some((whole, signer)) if signer.public_key().raw != issuer.public_key().raw => {
            let certificate = Signed::read(whole).ok_or(FOREIGN)?;
            let certified = certificate.verify(issuer.public_key().raw, algorithms, Sha1Use::Refused);
            certified.map_err(|error| explain("the responder's certificate", error))?;
            if !name::is_same(signer.issuer().as_raw(), issuer.subject().as_raw()) {
                return Err(FOREIGN.to_owned());
            }
            if !signer.extended_key_usage().is_ok_and(|usage| usage.is_some_and(|usage| usage.value.ocsp_signing)) {
                return Err("the responder's certificate lacks the extended key usage OCSPSigning".to_owned());
            }
            let validity = signer.validity();
            if !(validity.not_before.timestamp()..=validity.not_after.timestamp()).contains(&now) {
                return Err("the responder's certificate has expired, or is not valid yet".to_owned());
            }
            signer.public_key().raw
        }
        _ if is_responder(responder, issuer) => issuer.public_key().raw,
        _ => return Err(FOREIGN.to_owned()),
    };
    signed.verify(key, algorithms, Sha1Use::Accepted).map_err(|error| explain("its answer", error))
}

/// Whether a `ResponderID` has the name or the key of this certificate.
fn is_responder(mut id: der::Element<'_>, certificate: &X509Certificate<'_>) -> bool {
    match id.tag {
        SECOND => name::is_same(id.body, certificate.subject().as_raw()),
        THIRD => der::expect(&mut id.body, OCTET_STRING).is_some_and(|digest| {
            key_identifier(certificate) == Some(digest)
                || key_parts(certificate.public_key().raw).is_some_and(|(_, bits)| *Sha1::digest(bits) == *digest)
        }),
        _ => false,
    }
}

/// The signed part of an answer.
struct ResponseData<'a> {
    responder: der::Element<'a>,
    /// The answers about each certificate.
    singles: &'a [u8],
    /// Empty, or the element `[1]`.
    extensions: &'a [u8],
}

fn response_data(mut text: &[u8]) -> Option<ResponseData<'_>> {
    let mut parts = der::expect(&mut text, SEQUENCE)?;
    let mut responder = der::next(&mut parts)?;
    if responder.tag == FIRST {
        // This was the version.
        responder = der::next(&mut parts)?;
    }
    let _when = der::next(&mut parts)?;
    Some(ResponseData { responder, singles: der::expect(&mut parts, SEQUENCE)?, extensions: parts })
}

/// Refuses critical extensions, because none is supported.
fn check_extensions(tagged: &[u8]) -> Result<(), String> {
    if tagged.is_empty() {
        return Ok(());
    }
    let list = der::only(tagged, SECOND).and_then(|list| der::list(der::only(list, SEQUENCE)?, SEQUENCE));
    for mut extension in list.ok_or("its answer has malformed extensions")? {
        let oid = der::expect(&mut extension, OID).unwrap_or_default();
        if der::expect(&mut extension, BOOLEAN).is_some_and(|critical| critical != [0]) {
            return Err(format!("its answer has a critical extension that is not supported, {}", name::oid_text(oid)));
        }
    }
    Ok(())
}

fn time(rest: &mut &[u8]) -> Option<i64> {
    let time = der::next(rest)?;
    ASN1Time::from_der(time.whole).ok().map(|(_, time)| time.timestamp())
}

/// The addresses of OCSP responders in a certificate.
pub fn responders(certificate: &X509Certificate<'_>) -> Vec<String> {
    let extensions = certificate.extensions().iter();
    let accesses = extensions.filter_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityInfoAccess(access) => Some(&access.accessdescs),
        _ => None,
    });
    let ways = accesses.flatten().filter(|way| way.access_method.to_id_string() == RESPONDER);
    let address = |name: &GeneralName<'_>| if let GeneralName::URI(it) = name { Some((*it).to_owned()) } else { None };
    ways.filter_map(|way| address(&way.access_location)).collect()
}
