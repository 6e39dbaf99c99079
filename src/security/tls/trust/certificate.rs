//! A parsed certificate, and the rules that concern it alone.
//!
//! Source: `X509CertInfo`, `AdaptableX509CertSelector` and `EndEntityChecker` of Java 17.

use std::ops::Deref;

use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;
use x509_parser::time::ASN1Time;
use x509_parser::x509::X509Version;

use super::Role;
use crate::tls::{der, name};

/// The extensions that path validation evaluates: key usage, alternative names, basic constraints, name constraints,
/// policies, policy mappings, policy constraints, extended key usage and inhibitAnyPolicy. Only these may be critical.
const EVALUATED: [u8; 9] = [15, 17, 19, 30, 32, 33, 36, 37, 54];
/// 2.5.29, the OID above them.
const EXTENSIONS: [u8; 2] = [0x55, 29];
/// Extended key usages that Java takes for `serverAuth`: Server Gated Cryptography of Microsoft and of Netscape.
const SERVER_GATED: [&str; 2] = ["1.3.6.1.4.1.311.10.3.3", "2.16.840.1.113730.4.1"];

pub(super) struct Certificate<'a> {
    pub der: &'a [u8],
    parsed: X509Certificate<'a>,
}

impl<'a> Deref for Certificate<'a> {
    type Target = X509Certificate<'a>;

    fn deref(&self) -> &X509Certificate<'a> {
        &self.parsed
    }
}

impl<'a> Certificate<'a> {
    pub fn parse(der: &'a [u8]) -> Option<Certificate<'a>> {
        let (rest, parsed) = x509_parser::parse_x509_certificate(der).ok()?;
        rest.is_empty().then_some(Certificate { der, parsed })
    }

    /// The subject, for messages.
    pub fn name(&self) -> String {
        name::text(self.subject().as_raw()).unwrap_or_default()
    }

    /// What a message calls the certificate at this index of a path.
    pub fn in_path(&self, at: usize) -> String {
        if at == 0 { "it".to_owned() } else { format!("its CA {:?}", self.name()) }
    }

    pub fn is_self_issued(&self) -> bool {
        name::is_same(self.subject().as_raw(), self.issuer().as_raw())
    }

    /// Whether its authority key identifier, if it has one, fits this issuer.
    pub fn identifies_issuer(&self, issuer: &Certificate<'_>) -> bool {
        self.extensions().iter().all(|extension| {
            let ParsedExtension::AuthorityKeyIdentifier(id) = extension.parsed_extension() else { return true };
            let is_same_key = id.key_identifier.as_ref().zip(key_identifier(issuer)).is_none_or(|(a, b)| a.0 == b);
            let is_same_serial = issuer.version() != X509Version::V3
                || id.authority_cert_serial.is_none_or(|serial| serial == issuer.raw_serial());
            is_same_key && is_same_serial
        })
    }

    /// Checks what every certificate of a path must fulfil. An error is the predicate of a clause.
    pub fn check(&self, now: ASN1Time) -> Result<(), String> {
        if now > self.validity().not_after {
            return Err("has expired".to_owned());
        }
        if now < self.validity().not_before {
            return Err("is not valid yet".to_owned());
        }
        if self.signature_algorithm.algorithm != self.tbs_certificate.signature.algorithm {
            return Err("names two different signature algorithms".to_owned());
        }
        if name::parts(self.subject().as_raw()).is_none() {
            return Err("has a malformed subject".to_owned());
        }
        if self.version() != X509Version::V3 && (self.version().0 > X509Version::V3.0 || !self.extensions().is_empty())
        {
            return Err("has a wrong version".to_owned());
        }
        if self.extensions_map().is_err() {
            return Err("has the same extension twice".to_owned());
        }
        for extension in self.extensions() {
            let number = extension.oid.as_bytes().strip_prefix(&EXTENSIONS);
            let is_evaluated = matches!(number, Some([number]) if EVALUATED.contains(number));
            let is_one_element = der::next(&mut &*extension.value).is_some_and(|it| it.whole == extension.value);
            if is_evaluated && (!is_one_element || extension.parsed_extension().error().is_some()) {
                return Err(format!("has a malformed extension, {}", extension.oid));
            }
            if !is_evaluated && extension.critical {
                return Err(format!("has a critical extension that is not supported, {}", extension.oid));
            }
        }
        let has_critical_names = self.subject_alternative_name().is_ok_and(|it| it.is_some_and(|it| it.critical));
        if self.subject().iter().next().is_none() && !has_critical_names {
            return Err("has neither a subject nor critical alternative names".to_owned());
        }
        Ok(())
    }

    /// Checks that its owner may sign certificates. An error is the predicate of a clause.
    pub fn check_authority(&self) -> Result<(), &'static str> {
        if self.version() != X509Version::V3 || !self.is_ca() {
            return Err("is not a CA (CA:TRUE is missing)");
        }
        match self.key_usage() {
            Ok(usage) if usage.as_ref().is_none_or(|usage| usage.value.key_cert_sign()) => Ok(()),
            _ => Err("lacks the key usage keyCertSign"),
        }
    }

    /// Checks that its owner may use it for TLS in this role. An error is a clause.
    pub fn check_usage(&self, role: Role) -> Result<(), String> {
        let (purpose, kind) = match role {
            Role::Client => ("clientAuth", "client"),
            Role::Server => ("serverAuth", "server"),
        };
        for extension in self.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::KeyUsage(usage) if !usage.digital_signature() => {
                    return Err("its key usage does not allow digital signatures".to_owned());
                }
                ParsedExtension::ExtendedKeyUsage(usage) if !usage.any => {
                    let is_gated = || usage.other.iter().any(|oid| SERVER_GATED.contains(&&*oid.to_id_string()));
                    if !(if role == Role::Client { usage.client_auth } else { usage.server_auth || is_gated() }) {
                        return Err(format!("its extended key usage lacks {purpose}"));
                    }
                }
                ParsedExtension::NSCertType(types) => {
                    let is_allowed = if role == Role::Client { types.ssl_client() } else { types.ssl_server() };
                    if !is_allowed {
                        return Err(format!("its Netscape certificate type lacks {kind}"));
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// The subject key identifier.
pub fn key_identifier<'a>(certificate: &X509Certificate<'a>) -> Option<&'a [u8]> {
    certificate.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0),
        _ => None,
    })
}
