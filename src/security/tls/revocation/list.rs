//! Certificate revocation lists (CRLs).
//!
//! Follows RFC 5280, section 5, and rejects the CRLs that Java 17 rejects (`DistributionPointFetcher`,
//! `X509CRLSelector`).

use std::sync::OnceLock;

use rustls::crypto::WebPkiSupportedAlgorithms;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{DistributionPointName, GeneralName, ParsedExtension};
use x509_parser::oid_registry::{OID_X509_EXT_ISSUER_DISTRIBUTION_POINT, OID_X509_EXT_REASON_CODE};
use x509_parser::prelude::FromDer as _;
use x509_parser::revocation_list::{CertificateRevocationList, RevokedCertificate};
use x509_parser::time::ASN1Time;
use x509_parser::x509::X509Version;

use super::CLOCK_SKEW_SECS;
use crate::tls::signature::{Sha1Use, SignatureError, Signed};
use crate::tls::{der, name};

const MALFORMED: &str = "it is not a valid revocation list (CRL)";

pub struct Crl {
    whole: Vec<u8>,
    /// In DER.
    issuer: Vec<u8>,
    begin: ASN1Time,
    end: ASN1Time,
    /// Serial numbers of the revoked certificates, sorted.
    serials: Vec<Box<[u8]>>,
    scope: Scope,
    /// The key that the list's signature was verified with.
    signer: OnceLock<Vec<u8>>,
}

/// The certificates that a list covers.
#[derive(Default)]
struct Scope {
    /// Only certificates that name one of these addresses. Empty: all.
    points: Vec<String>,
    /// Only certificates that are not authorities.
    users_alone: bool,
    /// Only certificates of authorities.
    authorities_alone: bool,
}

impl Crl {
    /// Reads a list in DER. Errors with the reason.
    pub fn read(whole: Vec<u8>) -> Result<Crl, String> {
        let Ok((rest, list)) = CertificateRevocationList::from_der(&whole) else { return Err(MALFORMED.to_owned()) };
        if !rest.trim_ascii().is_empty() {
            return Err("other data follows the list; several lists in one file must be in PEM".to_owned());
        }
        let mut scope = Scope::default();
        for extension in list.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::IssuingDistributionPoint(point) => {
                    if point.indirect_crl || point.only_some_reasons.is_some() || point.only_contains_attribute_certs {
                        return Err(
                            "it is an indirect list, or limited to some reasons or to attribute certificates, \
                             which is not supported"
                                .to_owned(),
                        );
                    }
                    let points = point.distribution_point.as_ref().map(addresses);
                    // x509-parser skips a name that it cannot read.
                    let has_name = matches!(der::only(extension.value, der::SEQUENCE), Some([0xa0, ..]));
                    if has_name && points.as_ref().is_none_or(Vec::is_empty) {
                        return Err("its distribution point has no URI, which is not supported".to_owned());
                    }
                    scope = Scope {
                        points: points.unwrap_or_default(),
                        users_alone: point.only_contains_user_certs,
                        authorities_alone: point.only_contains_ca_certs,
                    };
                }
                _ if extension.oid == OID_X509_EXT_ISSUER_DISTRIBUTION_POINT => return Err(MALFORMED.to_owned()),
                _ if extension.critical => {
                    return Err(format!("it has a critical extension that is not supported, {}", extension.oid));
                }
                _ => {}
            }
        }
        let Some(end) = list.next_update() else {
            return Err("it does not contain the time of the next list (nextUpdate)".to_owned());
        };
        check_structure(&list, &whole[..whole.len() - rest.len()])?;
        let mut serials = list.iter_revoked_certificates().map(serial_of).collect::<Result<Vec<_>, _>>()?;
        serials.sort_unstable();
        let issuer = list.issuer().as_raw().to_vec();
        let begin = list.last_update();
        Ok(Crl { issuer, begin, end, serials, scope, signer: OnceLock::new(), whole })
    }

    /// The name of its authority.
    pub fn issuer(&self) -> String {
        name::text(&self.issuer).unwrap_or_default()
    }

    /// Whether it belongs to the issuer of the certificate.
    pub fn is_of_issuer(&self, certificate: &X509Certificate<'_>) -> bool {
        name::is_same(certificate.issuer().as_raw(), &self.issuer)
    }

    /// Its expiry, if that has passed.
    pub fn expired_at(&self, now: i64) -> Option<ASN1Time> {
        (self.end.timestamp() + CLOCK_SKEW_SECS < now).then_some(self.end)
    }

    /// Whether the list contains the certificate, which the owner of `issuer_key` has signed. Errors with the reason
    /// why the list does not cover it.
    pub fn contains(
        &self,
        certificate: &X509Certificate<'_>,
        issuer_key: &[u8],
        now: i64,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<bool, String> {
        if !self.is_of_issuer(certificate) {
            return Err(format!("it is the list of another CA, {:?}", self.issuer()));
        }
        if self.signer.get().is_none_or(|key| key != issuer_key) {
            let signed = Signed::read(&self.whole).ok_or(SignatureError::Wrong);
            match signed.and_then(|signed| signed.verify(issuer_key, algorithms, Sha1Use::Accepted)) {
                Ok(()) => {}
                Err(SignatureError::Wrong) => return Err("the list is not signed by the CA".to_owned()),
                Err(SignatureError::Unsupported(what)) => return Err(format!("the list is signed with {what}")),
            }
            let _ = self.signer.set(issuer_key.to_vec());
        }
        if let Some(end) = self.expired_at(now) {
            return Err(format!("the list expired at {end}"));
        }
        if now + CLOCK_SKEW_SECS < self.begin.timestamp() {
            return Err(format!("the list is not valid before {}", self.begin));
        }
        let Scope { points, users_alone, authorities_alone } = &self.scope;
        let is_other_kind = if certificate.is_ca() { *users_alone } else { *authorities_alone };
        let is_elsewhere =
            !points.is_empty() && !self::distribution_points(certificate).iter().any(|point| points.contains(point));
        if is_other_kind || is_elsewhere {
            return Err("the list is for other certificates of the CA".to_owned());
        }
        let serial = der::minimal_integer(certificate.raw_serial());
        Ok(self.serials.binary_search_by(|known| (**known).cmp(serial)).is_ok())
    }
}

/// Refuses malformed lists and delta CRLs.
fn check_structure(list: &CertificateRevocationList<'_>, whole: &[u8]) -> Result<(), String> {
    let signed = &list.tbs_cert_list;
    if signed.signature.algorithm != list.signature_algorithm.algorithm
        || signed.version.is_some_and(|version| version != X509Version::V2)
        || signed.extensions_map().is_err()
    {
        return Err(MALFORMED.to_owned());
    }
    // webpki supports neither a list without extensions, nor a scope without a distribution point.
    match webpki::BorrowedCertRevocationList::from_der(whole) {
        Ok(_) | Err(webpki::Error::UnsupportedCrlIssuingDistributionPoint) => Ok(()),
        Err(_) if list.extensions().is_empty() => Ok(()),
        Err(error) => Err(format!("{MALFORMED}: {error}")),
    }
}

/// Errors if an extension of the entry may change the meaning of the list.
fn serial_of(entry: &RevokedCertificate<'_>) -> Result<Box<[u8]>, String> {
    match entry.extensions().iter().find(|it| it.critical && it.oid != OID_X509_EXT_REASON_CODE) {
        Some(extension) => Err(format!("an entry has a critical extension that is not supported, {}", extension.oid)),
        None => Ok(der::minimal_integer(entry.raw_serial()).into()),
    }
}

/// The addresses of revocation lists in a certificate, without indirect lists and those for only some reasons.
pub fn distribution_points(certificate: &X509Certificate<'_>) -> Vec<String> {
    let extensions = certificate.extensions().iter();
    let points = extensions.filter_map(|extension| match extension.parsed_extension() {
        ParsedExtension::CRLDistributionPoints(points) => Some(&points.points),
        _ => None,
    });
    let complete = points.flatten().filter(|point| point.reasons.is_none() && point.crl_issuer.is_none());
    complete.filter_map(|point| point.distribution_point.as_ref()).flat_map(addresses).collect()
}

fn addresses(point: &DistributionPointName<'_>) -> Vec<String> {
    let DistributionPointName::FullName(names) = point else { return Vec::new() };
    let address = |name: &GeneralName<'_>| if let GeneralName::URI(it) = name { Some((*it).to_owned()) } else { None };
    names.iter().filter_map(address).collect()
}
