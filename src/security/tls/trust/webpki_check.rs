//! Validates a path with webpki. Its refusal is final, unless the path uses a feature that it lacks.
//!
//! Enterprise CAs use such features, and Java accepts them. Each has a case in the suite `certificates`.

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use webpki::{EndEntityCert, Error, ExtendedKeyUsageValidator, KeyPurposeIdIter};
use x509_parser::extensions::GeneralName;

use super::certificate::Certificate;
use super::name_constraints::Constraints;
use crate::tls::der;

/// Java ignores the extended key usage of CAs. [`Certificate::check_usage`] checks that of the presented certificate.
struct AnyPurpose;

impl ExtendedKeyUsageValidator for AnyPurpose {
    fn validate(&self, mut purposes: KeyPurposeIdIter<'_, '_>) -> Result<(), Error> {
        purposes.try_for_each(|purpose| purpose.map(drop))
    }
}

/// `path` begins with the presented certificate, and ends below the anchor. An error is a clause for the log.
pub(super) fn validate(
    path: &[&Certificate<'_>],
    anchor: &Certificate<'_>,
    now: UnixTime,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<(), String> {
    let content = |whole| der::only(whole, der::SEQUENCE).unwrap_or_default().into();
    let anchors = [TrustAnchor {
        // The anchor itself may spell its name differently.
        subject: content(path[path.len() - 1].issuer().as_raw()),
        subject_public_key_info: content(anchor.public_key().raw),
        name_constraints: Constraints::of(anchor)?.map(|constraints| constraints.der.into()),
    }];
    let certificates: Vec<CertificateDer<'_>> = path.iter().map(|it| it.der.into()).collect();
    let verdict = EndEntityCert::try_from(&certificates[0]).and_then(|own| {
        own.verify_for_usage(algorithms.all, &anchors, &certificates[1..], now, AnyPurpose, None, None).map(drop)
    });
    match verdict {
        Err(error) if !is_missing_feature(&error, path, anchor) => Err(format!("its chain violates RFC 5280: {error}")),
        _ => Ok(()),
    }
}

fn is_missing_feature(error: &Error, path: &[&Certificate<'_>], anchor: &Certificate<'_>) -> bool {
    let constrains_other_names = |ca: &Certificate<'_>| {
        let is_other = |base: &GeneralName<'_>| !matches!(base, GeneralName::DNSName(_) | GeneralName::IPAddress(_));
        Constraints::of(ca).is_ok_and(|it| it.is_some_and(|it| it.bases().any(is_other)))
    };
    match error {
        // The key rollover of a CA.
        _ if path[1..].iter().any(|ca| ca.is_self_issued()) => true,
        // Version 1, policies, `CA:TRUE` in the presented certificate, and more than six intermediate CAs.
        Error::UnsupportedCertVersion
        | Error::UnsupportedCriticalExtension
        | Error::CaUsedAsEndEntity
        | Error::MaximumPathDepthExceeded => true,
        // Issuers in another string type or case, and wildcards such as `zk*.example.org`.
        Error::UnknownIssuer | Error::MalformedDnsIdentifier => true,
        // `keytool` of Java 8 writes the greatest `int` as pathlen, and webpki reads only a byte.
        Error::BadDer => path[1..].iter().any(|ca| {
            let pathlen = ca.basic_constraints().ok().flatten().and_then(|it| it.value.path_len_constraint);
            pathlen.is_some_and(|pathlen| pathlen > u8::MAX.into())
        }),
        // See [`AnyPurpose`].
        Error::EmptyEkuExtension => true,
        Error::BadDerTime => path.iter().any(|it| it.validity().not_before.timestamp() < 0),
        Error::TrailingData(_) => path.iter().any(|it| it.issuer_uid.is_some() || it.subject_uid.is_some()),
        Error::NameConstraintViolation => {
            constrains_other_names(anchor) || path[1..].iter().any(|ca| constrains_other_names(ca))
        }
        _ => false,
    }
}
