//! Name constraints, including those that webpki lacks: on subjects, common names, email addresses and URIs.
//!
//! A name that cannot be compared with a constraint of its kind is refused.
//!
//! Source: RFC 5280, 4.2.1.10; `NameConstraintsExtension.verify` of Java 17.0.21.

use std::net::IpAddr;

use x509_parser::extensions::GeneralName;
use x509_parser::oid_registry::OID_X509_EXT_NAME_CONSTRAINTS;
use x509_parser::prelude::FromDer as _;

use super::certificate::Certificate;
use crate::tls::{der, name};

/// The position of a constrained CA.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Issuer {
    /// As in Java, a common name that looks like a host counts as one, unless an alternative name has that kind.
    Intermediate,
    /// Java ignores its constraints, so only the rules of RFC 5280 apply.
    Anchor,
}

pub(super) struct Constraints<'a> {
    /// The content of the extension's sequence.
    pub der: &'a [u8],
    permitted: Vec<GeneralName<'a>>,
    excluded: Vec<GeneralName<'a>>,
}

/// Checks that a CA may vouch for all names in the certificates below it. An error is a clause for the log.
pub(super) fn check(ca: &Certificate<'_>, below: &[&Certificate<'_>], issuer: Issuer) -> Result<(), String> {
    let Some(constraints) = Constraints::of(ca)? else { return Ok(()) };
    if issuer == Issuer::Intermediate && !constraints.bases().all(is_valid_base) {
        return Err(unsupported(ca));
    }
    for (at, certificate) in below.iter().enumerate().filter(|(at, it)| *at == 0 || !it.is_self_issued()) {
        constraints.check(certificate, issuer).map_err(|what| {
            format!(
                "{} has {what}, which the name constraints of {:?} do not allow",
                certificate.in_path(at),
                ca.name()
            )
        })?;
    }
    Ok(())
}

fn unsupported(ca: &Certificate<'_>) -> String {
    format!("its CA {:?} has name constraints that are malformed, or have a minimum or maximum", ca.name())
}

impl<'a> Constraints<'a> {
    pub fn of(ca: &Certificate<'a>) -> Result<Option<Constraints<'a>>, String> {
        let extension = ca.get_extension_unique(&OID_X509_EXT_NAME_CONSTRAINTS).map_err(|_| unsupported(ca))?;
        extension.map(|it| Constraints::parse(it.value).ok_or_else(|| unsupported(ca))).transpose()
    }

    /// x509-parser would skip the parts that it cannot read.
    fn parse(extension: &'a [u8]) -> Option<Constraints<'a>> {
        let der = der::only(extension, der::SEQUENCE)?;
        let base = |subtree| match GeneralName::from_der(subtree) {
            Ok(([], base)) if !matches!(base, GeneralName::Invalid(..)) => Some(base),
            _ => None,
        };
        let mut rest = der;
        let mut subtrees = |tag| {
            if rest.first() != Some(&tag) {
                return Some(Vec::new());
            }
            let subtrees = der::list(der::expect(&mut rest, tag)?, der::SEQUENCE);
            subtrees.filter(|it| !it.is_empty())?.into_iter().map(base).collect()
        };
        let permitted = subtrees(0xa0)?;
        let excluded = subtrees(0xa1)?;
        rest.is_empty().then_some(Constraints { der, permitted, excluded })
    }

    pub fn bases(&self) -> impl Iterator<Item = &GeneralName<'a>> {
        self.permitted.iter().chain(&self.excluded)
    }

    /// An error describes the name that is not allowed.
    fn check(&self, certificate: &Certificate<'_>, issuer: Issuer) -> Result<(), String> {
        let subject = certificate.subject();
        let emails = name::email_addresses(subject.as_raw()).ok_or("an unreadable email address")?;
        let common = if issuer == Issuer::Intermediate { name::common_name(subject.as_raw()) } else { None };
        let common = common.map(|it| it.ok_or("an unreadable common name")).transpose()?.unwrap_or_default();
        let mut names = match certificate.subject_alternative_name().map_err(|_| "unreadable alternative names")? {
            Some(names) => names.value.general_names.clone(),
            None => emails.iter().map(|it| GeneralName::RFC822Name(it)).collect(),
        };
        if let Some(name) = names.iter().find(|name| !is_valid_name(name)) {
            return Err(format!("the malformed name {:?}", name.to_string()));
        }
        let address = common.parse().map(|address: IpAddr| match address.to_canonical() {
            IpAddr::V4(address) => address.octets().to_vec(),
            IpAddr::V6(address) => address.octets().to_vec(),
        });
        let mut hosts = Vec::new();
        match &address {
            Ok(address) => hosts.push(GeneralName::IPAddress(address)),
            Err(_) => {
                if may_match_host(&common) {
                    hosts.push(GeneralName::DNSName(&common));
                }
                // Java also reads `10.1` as an address. An empty one cannot be compared.
                let is_numeric = common.split('.').all(|part| part.parse::<u32>().is_ok());
                if is_numeric {
                    hosts.push(GeneralName::IPAddress(&[]));
                }
            }
        }
        hosts.retain(|host| !names.iter().any(|name| is_same_kind(name, host)));
        names.extend(hosts);
        if subject.iter().next().is_some() {
            names.push(GeneralName::DirectoryName(subject.clone()));
        }
        names.iter().find(|name| !self.allows(name)).map_or(Ok(()), |it| Err(format!("the name {:?}", it.to_string())))
    }

    fn allows(&self, name: &GeneralName<'_>) -> bool {
        let mut permitted = self.permitted.iter().filter(|base| is_same_kind(name, base)).peekable();
        self.excluded.iter().filter(|base| is_same_kind(name, base)).all(|base| overlaps(name, base) == Some(false))
            && (permitted.peek().is_none() || permitted.any(|base| is_within(name, base) == Some(true)))
    }
}

fn is_same_kind(one: &GeneralName<'_>, other: &GeneralName<'_>) -> bool {
    std::mem::discriminant(one) == std::mem::discriminant(other)
}

/// Whether a name can stand for any member of a subtree. `None` if they cannot be compared.
fn overlaps(name: &GeneralName<'_>, base: &GeneralName<'_>) -> Option<bool> {
    Some(
        is_within(name, base)?
            || match (name, base) {
                (GeneralName::DNSName(pattern), GeneralName::DNSName(base)) => {
                    let pattern = pattern.to_ascii_lowercase();
                    let base = base.to_ascii_lowercase();
                    let covers =
                        |pattern: &str, label: &str| match pattern.split_once('*').zip(pattern.rsplit_once('*')) {
                            Some(((begin, _), (_, end))) => label.starts_with(begin) && label.ends_with(end),
                            None => pattern == label,
                        };
                    let mut patterns = pattern.rsplit('.');
                    base.rsplit('.')
                        .all(|label| patterns.next().is_some_and(|it| label.is_empty() || covers(it, label)))
                }
                (GeneralName::DirectoryName(name), GeneralName::DirectoryName(base)) => {
                    name::parts_of_any_type(name.as_raw())?.starts_with(&name::parts_of_any_type(base.as_raw())?)
                }
                _ => false,
            },
    )
}

/// Whether all that a name stands for belongs to a subtree. `None` if they cannot be compared.
fn is_within(name: &GeneralName<'_>, base: &GeneralName<'_>) -> Option<bool> {
    let is_host = |host: &str, base: &str| match base.starts_with('.') {
        true => host.to_ascii_lowercase().ends_with(&base.to_ascii_lowercase()),
        false => host.eq_ignore_ascii_case(base),
    };
    Some(match (name, base) {
        _ if !is_valid_name(name) || !is_valid_base(base) => return None,
        (GeneralName::DNSName(host), GeneralName::DNSName(base)) if has_labels(host, "_*") => {
            base.is_empty() || is_host(host, base) || is_host(host, &format!(".{base}"))
        }
        (GeneralName::RFC822Name(mail), GeneralName::RFC822Name(base)) => {
            let (_, host) = mail.split_once('@').filter(|(_, host)| has_labels(host, "_"))?;
            if base.contains('@') { mail.eq_ignore_ascii_case(base) } else { is_host(host, base) }
        }
        (GeneralName::URI(uri), GeneralName::URI(base)) => is_host(host_of(uri)?, base),
        (GeneralName::IPAddress(address), GeneralName::IPAddress(base)) => {
            let (network, mask) = base.split_at(base.len() / 2);
            let fits = |((byte, network), mask): ((&u8, &u8), &u8)| byte & mask == network & mask;
            address.len() == network.len() && address.iter().zip(network).zip(mask).all(fits)
        }
        (GeneralName::DirectoryName(name), GeneralName::DirectoryName(base)) => {
            name::parts(name.as_raw())?.starts_with(&name::parts(base.as_raw())?)
        }
        _ => return None,
    })
}

fn is_valid_name(name: &GeneralName<'_>) -> bool {
    match name {
        GeneralName::IPAddress(address) => matches!(address.len(), 4 | 16),
        GeneralName::URI(uri) => {
            uri.contains(':') && uri.chars().all(|c| c.is_ascii_graphic() && !"\"<>\\^`{|}".contains(c))
        }
        GeneralName::Invalid(..) => false,
        _ => true,
    }
}

fn is_valid_base(base: &GeneralName<'_>) -> bool {
    let is_domain = |text: &str| has_labels(text.strip_prefix('.').unwrap_or(text), "_");
    match base {
        GeneralName::DNSName(domain) => domain.is_empty() || is_domain(domain),
        GeneralName::RFC822Name(mail) => is_domain(mail.split_once('@').map_or(mail, |(_, host)| host)),
        GeneralName::URI(domain) => is_domain(domain),
        GeneralName::IPAddress(network) => matches!(network.len(), 8 | 32),
        _ => true,
    }
}

/// Whether a common name looks like a host name, or a pattern for one. `svc_kafka` does not.
fn may_match_host(common: &str) -> bool {
    has_labels(common.trim_end_matches('.'), if common.contains('.') { "_*" } else { "*" })
}

/// Whether the text consists of labels of letters, digits, hyphens and `others`.
fn has_labels(text: &str, others: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || others.contains(c);
    text.split('.').all(|label| !label.is_empty() && label.chars().all(is_allowed))
}

fn host_of(uri: &str) -> Option<&str> {
    let authority = uri.split_once(':')?.1.strip_prefix("//")?.split(['/', '?', '#']).next()?;
    let server = authority.split_once('@').map_or(authority, |(_, server)| server);
    let (host, port) = server.split_once(':').unwrap_or((server, ""));
    (has_labels(host, "") && port.bytes().all(|byte| byte.is_ascii_digit())).then_some(host)
}
