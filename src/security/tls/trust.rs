//! Validates certificates as Apache does on Java. `tests/apache/certificates.py` compares the two.
//!
//! A certificate that is itself in the truststore is *pinned*: neither its dates nor its usages count. Any other one
//! needs a valid path to the truststore. Both webpki and our checks of Java's rules must accept it.

use std::collections::BTreeMap;
use std::error::Error as StdError;
use std::net::IpAddr;
use std::sync::Arc;
use std::{fmt, iter};

use ringkeeper_core::lock::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::time::ASN1Time;
use x509_parser::x509::X509Name;

use super::name;
use super::signature::{self, Signed, check_key, is_signed_by};

mod certificate;
mod chain;
mod name_constraints;
mod path;
mod webpki_check;

use certificate::Certificate;
pub(super) use certificate::key_identifier;
pub use path::Link;
use path::PathError;

/// Most subjects that a remark names.
const REMARKED_SUBJECTS_MAX: usize = 3;

pub struct Trust {
    /// The certificates of the truststore, by subject.
    certificates: BTreeMap<Vec<name::Part>, Vec<CertificateDer<'static>>>,
    subjects: Vec<DistinguishedName>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl fmt::Debug for Trust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Trust").field("certificates", &self.subjects.len()).finish_non_exhaustive()
    }
}

/// The role of a certificate's owner.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// The end that connects.
    Client,
    /// The end that accepts.
    Server,
}

/// The certificates that the other end of a connection has sent.
pub struct PresentedChain {
    /// The trust store that accepted them.
    pub trust: Arc<Trust>,
    /// The certificate, and its chain.
    pub certificates: Vec<CertificateDer<'static>>,
    /// The stapled OCSP answer; empty if there is none.
    pub stapled: Vec<u8>,
}

/// Why a certificate is refused.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rejection {
    /// The subject of the certificate.
    pub subject: String,
    /// A clause that follows "the certificate of … is refused:".
    pub why: String,
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the certificate of {:?} is refused: {}", self.subject, self.why)
    }
}

impl StdError for Rejection {}

impl From<Rejection> for Error {
    fn from(refusal: Rejection) -> Error {
        CertificateError::Other(OtherError(Arc::new(refusal))).into()
    }
}

/// The reason of a failed handshake, for the log.
pub fn explain(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(CertificateError::Other(OtherError(why))) => why.to_string(),
        Error::NoCertificatesPresented => "it sent no certificate, but one is required".to_owned(),
        error => error.to_string(),
    }
}

fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Result<Certificate<'a>, Error> {
    Certificate::parse(certificate).ok_or_else(|| CertificateError::BadEncoding.into())
}

fn time(now: UnixTime) -> ASN1Time {
    ASN1Time::from_timestamp(now.as_secs() as i64).expect("the year is below 10000")
}

impl Trust {
    /// Trusts these certificates, at least one. Errors with the reason if one cannot be used.
    pub fn new(certificates: Vec<CertificateDer<'static>>) -> Result<Trust, String> {
        let algorithms = signature::algorithms();
        let mut trust = Trust { certificates: BTreeMap::new(), subjects: Vec::new(), algorithms };
        for certificate in certificates {
            let unreadable = || "a certificate in it cannot be read".to_owned();
            let subject = Certificate::parse(&certificate).ok_or_else(unreadable)?.subject().as_raw().to_vec();
            trust.certificates.entry(name::parts(&subject).ok_or_else(unreadable)?).or_default().push(certificate);
            trust.subjects.push(subject.into());
        }
        Ok(trust)
    }

    /// The supported signature algorithms.
    pub fn algorithms(&self) -> &WebPkiSupportedAlgorithms {
        &self.algorithms
    }

    /// Whether the certificate is itself in the truststore.
    pub fn is_pinned(&self, certificate: &CertificateDer<'_>) -> bool {
        parse(certificate).is_ok_and(|parsed| self.anchors(parsed.subject()).any(|anchor| anchor.der == parsed.der))
    }

    /// Checks a certificate, with `others` as possible parts of its chain.
    pub fn verify_chain(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
        role: Role,
    ) -> Result<(), Error> {
        self.validate(certificate, others, now, Some(role)).map(drop).map_err(|error| rejection(certificate, error))
    }

    /// The path from a presented certificate up to the truststore, for revocation checks. It is empty for a pinned
    /// certificate.
    pub fn path(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<Vec<Link>, Error> {
        self.validate(certificate, others, now, None).map_err(|error| rejection(certificate, error))
    }

    /// Why a certificate of this server is invalid in this role. `None` also if it has no path to this truststore,
    /// because the other end may have another one.
    pub fn own_certificate_error(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
        role: Role,
    ) -> Option<String> {
        match self.validate(certificate, others, now, Some(role)) {
            Err(PathError::Invalid(why)) => Some(why),
            Ok(_) | Err(PathError::Untrusted(_)) => None,
        }
    }

    /// What an operator should know about the certificates in the truststore: where Java is less strict, and which
    /// ones have expired.
    pub fn warnings(&self, now: UnixTime) -> Vec<String> {
        let mut subjects: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for anchor in self.certificates.values().flatten().filter_map(|it| Certificate::parse(it)) {
            let mut remark =
                |what: &str| subjects.entry(what.to_owned()).or_default().push(format!("{:?}", anchor.name()));
            if let Err(what) = check_key(anchor.public_key().raw, &self.algorithms) {
                remark(&format!(
                    "has {what}. It is refused, and so is each certificate that it has signed, though Java may accept them"
                ));
            }
            if anchor.is_ca() && Signed::read(anchor.der).is_some_and(|signed| signed.uses_sha1()) {
                remark(
                    "is a CA that is signed with SHA-1. If it has also signed other certificates with SHA-1, they are \
                     refused, though Java accepts them",
                );
            }
            if !matches!(anchor.name_constraints(), Ok(None)) {
                remark("has name constraints. Certificates that break them are refused, though Java accepts them");
            }
            if anchor.validity().not_after < time(now) {
                remark("has expired. As in Java, it is trusted until you remove it from the truststore");
            }
        }
        let remark = |(what, subjects): (String, Vec<String>)| {
            let (named, more) = subjects.split_at(subjects.len().min(REMARKED_SUBJECTS_MAX));
            let more = if more.is_empty() { String::new() } else { format!(", and of {} more,", more.len()) };
            format!("the certificate of {}{more} {what}", named.join(", of "))
        };
        subjects.into_iter().map(remark).collect()
    }

    fn validate(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
        role: Option<Role>,
    ) -> Result<Vec<Link>, PathError> {
        let presented = iter::once(&certificate[..]).chain(others.iter().map(|it| &it[..])).map(Certificate::parse);
        let presented: Vec<Certificate<'_>> = presented
            .collect::<Option<_>>()
            .ok_or_else(|| PathError::Invalid("a certificate of its chain is malformed".to_owned()))?;
        let own = &presented[0];
        check_key(own.public_key().raw, &self.algorithms)
            .map_err(|what| PathError::Invalid(format!("it has {what}")))?;
        if self.is_pinned(certificate) {
            return Ok(Vec::new());
        }
        let links = path::find(self, &presented, now)?;
        role.map_or(Ok(()), |role| own.check_usage(role)).map_err(PathError::Invalid)?;
        Ok(links)
    }

    /// The certificates of the truststore with this subject.
    fn anchors(&self, subject: &X509Name<'_>) -> impl Iterator<Item = Certificate<'_>> + use<'_> {
        let found = name::parts(subject.as_raw()).and_then(|subject| self.certificates.get(&subject));
        found.into_iter().flatten().filter_map(|it| Certificate::parse(it))
    }
}

fn rejection(certificate: &CertificateDer<'_>, error: PathError) -> Error {
    let (PathError::Untrusted(why) | PathError::Invalid(why)) = error;
    Rejection { subject: name::of_certificate(certificate).unwrap_or_default(), why }.into()
}

/// Verifies with TLS 1.2 that the other end has the certificate's private key. rustls cannot do this for certificates
/// that webpki does not read, such as those of version 1.
fn check_tls12(
    algorithms: &WebPkiSupportedAlgorithms,
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let parsed = parse(certificate)?;
    let fitting =
        algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme).flat_map(|(_, known)| *known);
    match is_signed_by(parsed.public_key().raw, fitting.copied(), message, signed.signature()) {
        true => Ok(HandshakeSignatureValid::assertion()),
        false => Err(CertificateError::BadSignature.into()),
    }
}

/// The same for TLS 1.3.
fn check_tls13(
    algorithms: &WebPkiSupportedAlgorithms,
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let key = SubjectPublicKeyInfoDer::from(parse(certificate)?.public_key().raw.to_vec());
    verify_tls13_signature_with_raw_key(message, &key, signed, algorithms)
}

/// Checks the certificates of clients.
#[derive(Clone)]
pub struct ClientCheck {
    pub trust: Arc<Trust>,
    /// Whether a client must send a certificate.
    pub mandatory: bool,
}

impl fmt::Debug for ClientCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientCheck").field("mandatory", &self.mandatory).finish_non_exhaustive()
    }
}

impl ClientCertVerifier for ClientCheck {
    fn client_auth_mandatory(&self) -> bool {
        self.mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.trust.subjects
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.trust.verify_chain(certificate, others, now, Role::Client).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        check_tls12(&self.trust.algorithms, message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        check_tls13(&self.trust.algorithms, message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.algorithms.supported_schemes()
    }
}

/// Checks the certificates of servers.
pub struct ServerCheck {
    pub trust: Arc<Trust>,
    /// Whether the certificate must contain the server's host name.
    names_host: bool,
    /// The stapled OCSP answer of the last server that was checked.
    stapled: Mutex<Vec<u8>>,
}

impl ServerCheck {
    pub fn new(trust: Arc<Trust>, names_host: bool) -> ServerCheck {
        ServerCheck { trust, names_host, stapled: Mutex::default() }
    }

    /// The stapled OCSP answer; empty if there is none. Use a new `ServerCheck` for each connection.
    pub fn stapled(&self) -> Vec<u8> {
        self.stapled.lock().clone()
    }
}

impl fmt::Debug for ServerCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerCheck").field("names_host", &self.names_host).finish_non_exhaustive()
    }
}

impl ServerCertVerifier for ServerCheck {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        stapled: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        *self.stapled.lock() = stapled.to_vec();
        self.trust.verify_chain(certificate, others, now, Role::Server)?;
        let parsed = parse(certificate)?;
        if self.names_host && !is_named(&parsed, host) {
            return Err(Rejection { subject: parsed.name(), why: format!("it is not for {}", host.to_str()) }.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        check_tls12(&self.trust.algorithms, message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        check_tls13(&self.trust.algorithms, message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.algorithms.supported_schemes()
    }
}

/// Whether the certificate of another server of the ensemble is for `host`, a name or an address. As in Apache, which
/// has its own rules between servers, a common name counts only without other names, and may then be an address too
/// (`ZKHostnameVerifier`).
pub fn is_for_server(certificate: &CertificateDer<'_>, host: &str) -> bool {
    let Ok(parsed) = parse(certificate) else { return false };
    let names = names(&parsed);
    let is_name = |name: &GeneralName<'_>| matches!(name, GeneralName::DNSName(_) | GeneralName::IPAddress(_));
    match host.parse::<IpAddr>() {
        address if !names.iter().any(is_name) => {
            // Name constraints cannot limit a wildcard for addresses.
            let common = name::common_name(parsed.subject().as_raw()).flatten();
            common.is_some_and(|name| matches_pattern(host, &name) && !(address.is_ok() && name.contains('*')))
        }
        Ok(address) => has_address(&names, address),
        Err(_) => names.iter().any(|name| matches!(name, GeneralName::DNSName(form) if matches_pattern(host, form))),
    }
}

/// Whether the certificate of a client contains its address.
pub fn is_for_client(certificate: &CertificateDer<'_>, address: IpAddr) -> bool {
    parse(certificate).is_ok_and(|parsed| has_address(&names(&parsed), address))
}

/// Whether a host name has the form of a name that may contain a `*` for any text without a dot.
fn matches_pattern(host: &str, form: &str) -> bool {
    let host = host.to_ascii_lowercase();
    let form = form.to_ascii_lowercase();
    let Some((begin, end)) = form.split_once('*') else { return host == form };
    let rest = host.strip_prefix(begin).and_then(|rest| rest.strip_suffix(end));
    rest.is_some_and(|rest| !rest.contains('.'))
}

/// The alternative names of a certificate.
fn names<'a>(parsed: &'a X509Certificate<'a>) -> Vec<GeneralName<'a>> {
    let names = parsed.subject_alternative_name().ok().flatten();
    names.map_or(Vec::new(), |names| names.value.general_names.clone())
}

fn has_address(names: &[GeneralName<'_>], address: IpAddr) -> bool {
    let bytes = match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    names.iter().any(|name| matches!(name, GeneralName::IPAddress(found) if *found == bytes))
}

/// Follows Java's rules for HTTPS: the common name counts as host name if the certificate has no other names. A `*` is
/// allowed for the first part of a name.
fn is_named(parsed: &X509Certificate<'_>, host: &ServerName<'_>) -> bool {
    let names = names(parsed);
    let host = match host {
        ServerName::IpAddress(address) => return has_address(&names, (*address).into()),
        ServerName::DnsName(host) => host.as_ref(),
        _ => return false,
    };
    let is_it = |name: &str| match name.strip_prefix("*.") {
        Some(domain) => host.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain)),
        None => name.eq_ignore_ascii_case(host),
    };
    let mut dns = names
        .iter()
        .filter_map(|name| if let GeneralName::DNSName(name) = name { Some(*name) } else { None })
        .peekable();
    match dns.peek() {
        Some(_) => dns.any(is_it),
        None => name::common_name(parsed.subject().as_raw()).flatten().is_some_and(|name| is_it(&name)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::{golden, store::Store};

    fn rejection_of(trusted: &[&str], name: &str, role: Role) -> String {
        let read = |name: &&str| Store::read(&golden(name), "changeit").unwrap().trusted;
        let trust = Trust::new(trusted.iter().flat_map(read).collect()).unwrap();
        let presented = read(&name);
        match trust.verify_chain(&presented[0], &presented[1..], UnixTime::now(), role) {
            Ok(()) => String::new(),
            Err(error) => explain(&error),
        }
    }

    /// The left column is what Apache accepts on Java 17, except for SHA-1 and short keys.
    #[test]
    fn certificates_are_judged_as_by_apache() {
        const NO_CA: &str = "its signer is in the trust store, but is not a CA (CA:TRUE is missing)";
        for (trusted, name, expected) in [
            ("ca.pem", "bob.pem", ""),
            ("ca.pem", "version1.pem", ""),
            ("self.pem", "self.pem", ""),
            ("bob.pem", "bob.pem", ""),
            ("ca.pem", "self.pem", "it is self-signed, and not in the trust store"),
            ("ca.pem", "stranger.pem", "no certificate of the trust store has signed it"),
            ("ca.pem", "forged.pem", "no certificate of the trust store has signed it"),
            ("self.pem", "authority.pem", ""),
            ("ca.pem", "authority.pem", "no certificate of the trust store has signed it"),
            ("bob.pem", "by-bob.pem", NO_CA),
            ("bob.pem", "version1-by-bob.pem", NO_CA),
            ("ca.pem", "expired.pem", "it has expired"),
            ("expired.pem", "expired.pem", ""),
            ("ca.pem", "server-only.pem", "its extended key usage lacks clientAuth"),
            ("server-only.pem", "server-only.pem", ""),
            ("ca.pem", "sha1.pem", "it is signed with SHA-1, which is not safe"),
            ("ca.pem", "rsa1024.pem", "it has an RSA key of 1024 bits, but 2048 to 8192 are needed"),
        ] {
            let found = rejection_of(&[trusted], name, Role::Client);
            let why = found.split_once(" is refused: ").map_or(&*found, |(_, why)| why);
            assert_eq!(why, expected, "{name} with {trusted}: {found}");
        }
        assert_eq!(rejection_of(&["ca.pem"], "server-only.pem", Role::Server), "");
        let refused = rejection_of(&["other-ca.pem"], "bob.pem", Role::Client);
        assert!(refused.starts_with("the certificate of \"CN=bob,O=Example Org\" is refused: "), "{refused}");
    }

    /// `tests/golden/tls/company/make.sh` prints what Java 17 says.
    #[test]
    fn certificates_of_companies_are_judged_as_by_java() {
        for root in ["company/root.pem", "company/root-renewed.pem"] {
            for name in ["plain", "critical-policy", "below-for-servers", "right-policy", "right-mail", "right-name"] {
                assert_eq!(
                    rejection_of(&[root], &format!("company/{name}.pem"), Role::Client),
                    "",
                    "{name} with {root}"
                );
            }
            for name in [
                "unknown-critical",
                "no-signatures",
                "wrong-policy",
                "wrong-mail",
                "wrong-name",
                "wrong-address",
                "excluded-name",
                "too-long",
                "below-no-authority",
            ] {
                assert_ne!(
                    rejection_of(&[root], &format!("company/{name}.pem"), Role::Client),
                    "",
                    "{name} with {root}"
                );
            }
        }
    }

    #[test]
    fn a_server_is_known_by_its_name() {
        for (name, host, expected) in [
            ("server.pem", "localhost", true),
            ("server.pem", "127.0.0.1", true),
            ("server.pem", "127.0.0.2", false),
            ("server.pem", "server", false),
            ("bob.pem", "bob", true),
            ("version1.pem", "VERSION1", true),
            ("version1.pem", "other", false),
        ] {
            let presented = &Store::read(&golden(name), "").unwrap().trusted[0];
            let host = ServerName::try_from(host).unwrap();
            assert_eq!(is_named(&parse(presented).unwrap(), &host), expected, "{name} {host:?}");
        }
        let read = |name: &str| Store::read(&golden(name), "").unwrap().trusted.remove(0);
        let bob = &read("bob.pem");
        for (presented, host, expected) in [
            (bob, "127.0.0.2", true),
            (bob, "127.0.0.1", false),
            // Its alternative names are addresses.
            (bob, "bob", false),
            (&read("version1.pem"), "VERSION1", true),
        ] {
            assert_eq!(is_for_server(presented, host), expected, "{host}");
        }
        assert!(matches_pattern("zk1.example.org", "zk*.example.org") && matches_pattern("127.0.0.1", "127.0.0.1"));
        assert!(!matches_pattern("a.zk.example.org", "*.example.org") && !matches_pattern("ab", "ab*b"));
    }
}
