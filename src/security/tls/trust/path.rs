//! Finds the certification path from a presented certificate up to a trust anchor.
//!
//! As in Java, a chain that is presented in order is the only candidate. Otherwise, the presented certificates are
//! searched for a valid path.
//!
//! Source: `PKIXValidator`, `PKIXCertPathValidator` and `SunCertPathBuilder` of Java 17.

use rustls::pki_types::{CertificateDer, UnixTime};

use super::certificate::Certificate;
use super::{Trust, chain, time, webpki_check};
use crate::tls::name;
use crate::tls::signature::{Sha1Use, SignatureError, Signed};

/// Most certificates that the other end may send, as in Java. More are refused.
const PRESENTED_MAX: usize = 10;
/// Most certificates in a path that is not presented in order, without the trust anchor, as in Java.
const SEARCHED_LENGTH_MAX: usize = 6;
/// Most paths to try, and most signatures to verify. The other end chooses the certificates, and could make a search
/// long. At the limit, the certificate is refused.
const STEPS_MAX: u32 = 100;

/// A certificate of a valid path, and that of its issuer.
#[derive(Clone, Debug)]
pub struct Link {
    pub certificate: CertificateDer<'static>,
    pub issuer: CertificateDer<'static>,
    /// Whether Java accepts CRLs of the issuer: it is a trust anchor, or its key usage does not exclude that.
    pub may_sign_crls: bool,
}

/// Why there is no valid path, as a clause for the log.
#[derive(Debug)]
pub(super) enum PathError {
    /// No signatures lead to the truststore.
    Untrusted(String),
    /// A certificate of the path breaks a rule.
    Invalid(String),
}

struct Search<'a> {
    trust: &'a Trust,
    now: UnixTime,
    steps_left: u32,
    /// The most specific reason so far.
    error: Option<PathError>,
}

/// The path of the first presented certificate, which is not itself in the truststore.
pub(super) fn find(trust: &Trust, presented: &[Certificate<'_>], now: UnixTime) -> Result<Vec<Link>, PathError> {
    if presented.len() > PRESENTED_MAX {
        return Err(PathError::Invalid(format!("its chain has more than {PRESENTED_MAX} certificates")));
    }
    let mut search = Search { trust, now, steps_left: STEPS_MAX, error: None };
    let links = match ordered_path(trust, presented) {
        Some(path) => search.complete(&path.iter().collect::<Vec<_>>()),
        None => search.extend_path(&mut vec![&presented[0]], &presented[1..]),
    };
    links.ok_or_else(|| match search.error {
        Some(error @ PathError::Invalid(_)) => error,
        _ if search.steps_left == 0 => PathError::Invalid("its chain has too many possible paths".to_owned()),
        _ if presented[0].is_self_issued() => {
            PathError::Untrusted("it is self-signed, and not in the trust store".to_owned())
        }
        Some(error) => error,
        None => PathError::Untrusted("no certificate of the trust store has signed it".to_owned()),
    })
}

/// The certificates below the first trusted one, if each is followed by its issuer.
fn ordered_path<'a, 'b>(trust: &Trust, presented: &'a [Certificate<'b>]) -> Option<&'a [Certificate<'b>]> {
    for (at, pair) in presented.windows(2).enumerate() {
        let below = &pair[0];
        let above = &pair[1];
        if !name::is_same(below.issuer().as_raw(), above.subject().as_raw()) {
            return None;
        }
        if trust.anchors(above.subject()).any(|anchor| anchor.public_key().raw == above.public_key().raw) {
            return Some(&presented[..=at]);
        }
    }
    trust.anchors(presented.last()?.issuer()).next().map(|_| presented)
}

impl Search<'_> {
    /// Extends the path with `others` until it is valid.
    fn extend_path<'a, 'b>(
        &mut self,
        path: &mut Vec<&'a Certificate<'b>>,
        others: &'a [Certificate<'b>],
    ) -> Option<Vec<Link>> {
        self.steps_left = self.steps_left.checked_sub(1)?;
        if let Some(links) = self.complete(path) {
            return Some(links);
        }
        let last = *path.last()?;
        for other in others {
            let may_be_issuer = path.len() < SEARCHED_LENGTH_MAX
                && path.iter().all(|it| it.der != other.der)
                && name::is_same(other.subject().as_raw(), last.issuer().as_raw())
                && last.identifies_issuer(other);
            if may_be_issuer {
                path.push(other);
                if let Some(links) = self.extend_path(path, others) {
                    return Some(links);
                }
                path.pop();
            }
        }
        None
    }

    /// The links of the path, if a trust anchor has issued its last certificate and it is valid.
    fn complete(&mut self, path: &[&Certificate<'_>]) -> Option<Vec<Link>> {
        let trust = self.trust;
        for anchor in trust.anchors(path.last()?.issuer()) {
            match self.validate(path, &anchor) {
                Ok(links) => return Some(links),
                Err(_) if matches!(self.error, Some(PathError::Invalid(_))) => {}
                Err(error) => self.error = Some(error),
            }
        }
        None
    }

    fn validate(&mut self, path: &[&Certificate<'_>], anchor: &Certificate<'_>) -> Result<Vec<Link>, PathError> {
        let mut links = Vec::new();
        // From the anchor down, so that only keys which a CA has certified are used.
        for (at, certificate) in path.iter().enumerate().rev() {
            let issuer = path.get(at + 1).map_or(anchor, |it| *it);
            self.verify(certificate, at, issuer)?;
            links.push(Link {
                certificate: CertificateDer::from(certificate.der.to_vec()),
                issuer: CertificateDer::from(issuer.der.to_vec()),
                may_sign_crls: at + 1 == path.len()
                    || issuer.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.crl_sign())),
            });
        }
        chain::validate(path, anchor, time(self.now)).map_err(PathError::Invalid)?;
        webpki_check::validate(path, anchor, self.now, &self.trust.algorithms).map_err(PathError::Invalid)?;
        links.reverse();
        Ok(links)
    }

    fn verify(&mut self, certificate: &Certificate<'_>, at: usize, issuer: &Certificate<'_>) -> Result<(), PathError> {
        let wrong = || {
            let it = certificate.in_path(at);
            let issuer = issuer.name();
            PathError::Untrusted(format!("{it} is not signed with the key of its issuer, {issuer:?}"))
        };
        self.steps_left = self.steps_left.checked_sub(1).ok_or_else(wrong)?;
        let signed = Signed::read(certificate.der).ok_or_else(wrong)?;
        signed.verify(issuer.public_key().raw, &self.trust.algorithms, Sha1Use::Refused).map_err(|error| match error {
            SignatureError::Wrong => wrong(),
            SignatureError::Unsupported(what) => {
                PathError::Invalid(format!("{} is signed with {what}", certificate.in_path(at)))
            }
        })
    }
}
