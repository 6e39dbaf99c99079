//! Validates a certification path whose signatures are right: dates, basic constraints, name constraints and policies.
//!
//! Follows RFC 5280, section 6, as Java 17 does with its default parameters (`PKIX`). Unlike Java, it also enforces the
//! name constraints of a trust anchor.

use std::collections::BTreeSet;
use std::net::IpAddr;

use x509_parser::extensions::{GeneralName, NameConstraints, ParsedExtension};
use x509_parser::time::ASN1Time;
use x509_parser::x509::X509Version;

use super::certificate::Certificate;
use crate::tls::name;

/// The policy that stands for all.
const ANY_POLICY: &str = "2.5.29.32.0";

/// `path` begins with the presented certificate, and ends below the anchor. An error is a clause for the log.
pub(super) fn validate(path: &[&Certificate<'_>], anchor: &Certificate<'_>, now: ASN1Time) -> Result<(), String> {
    // Older versions cannot say whether their owner is a CA, and Java lets such an anchor be one.
    if anchor.version() == X509Version::V3 {
        anchor.check_authority().map_err(|why| format!("its signer is in the trust store, but {why}"))?;
    }
    if !path[path.len() - 1].identifies_issuer(anchor) {
        let (it, anchor) = (path[path.len() - 1].in_path(path.len() - 1), anchor.name());
        return Err(format!("{it} has the authority key identifier of another certificate of {anchor:?}"));
    }
    for (at, certificate) in path.iter().enumerate() {
        let refused = |why: &str| format!("{} {why}", certificate.in_path(at));
        certificate.check(now).map_err(|why| refused(&why))?;
        if at == 0 {
            continue;
        }
        certificate.check_authority().map_err(refused)?;
        // A certificate that a CA renews for itself does not count.
        let cas_below = path[1..at].iter().filter(|it| !it.is_self_issued()).count();
        let cas_max = certificate.basic_constraints().ok().flatten().and_then(|it| it.value.path_len_constraint);
        if let Some(cas_max) = cas_max.filter(|cas_max| cas_below > *cas_max as usize) {
            return Err(refused(&format!("allows only {cas_max} CAs below it (pathlen)")));
        }
        check_names(certificate, &path[..at], CommonName::IsHost)?;
    }
    check_names(anchor, path, CommonName::IsText)?;
    check_policies(path)
}

/// How name constraints treat the common name.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CommonName {
    /// As in Java: it is a host name or an address if it looks like one, and there is no alternative name of that kind.
    IsHost,
    /// As in RFC 5280. For trust anchors, whose constraints Java ignores.
    IsText,
}

/// Checks that a CA may vouch for all names in the certificates below it.
fn check_names(ca: &Certificate<'_>, below: &[&Certificate<'_>], common_name: CommonName) -> Result<(), String> {
    let constraints = ca.name_constraints().map_err(|_| format!("its CA {:?} has malformed constraints", ca.name()))?;
    let Some(constraints) = constraints else { return Ok(()) };
    for (at, certificate) in below.iter().enumerate().filter(|(at, it)| *at == 0 || !it.is_self_issued()) {
        let subject = certificate.subject();
        let common = subject.iter_common_name().last().and_then(|it| it.as_str().ok());
        let common = common.filter(|_| common_name == CommonName::IsHost);
        let address = common.and_then(|it| it.parse().ok()).map(|address| match address {
            IpAddr::V4(address) => address.octets().to_vec(),
            IpAddr::V6(address) => address.octets().to_vec(),
        });
        let mut names = match certificate.subject_alternative_name() {
            Ok(Some(names)) => names.value.general_names.clone(),
            _ => subject.iter_email().filter_map(|it| it.as_str().ok()).map(GeneralName::RFC822Name).collect(),
        };
        let host = match &address {
            Some(address) => Some(GeneralName::IPAddress(address)),
            None => common.filter(|it| is_host_name(it)).map(GeneralName::DNSName),
        };
        let host = host.filter(|host| !names.iter().any(|name| is_same_kind(name, host)));
        names.extend(host);
        if subject.iter().next().is_some() {
            names.push(GeneralName::DirectoryName(subject.clone()));
        }
        if let Some(name) = names.iter().find(|name| !is_allowed(constraints.value, name)) {
            let (it, name, ca) = (certificate.in_path(at), name.to_string(), ca.name());
            return Err(format!("{it} has the name {name:?}, which the name constraints of {ca:?} do not allow"));
        }
    }
    Ok(())
}

fn is_host_name(text: &str) -> bool {
    let is_label = |label: &str| {
        label.starts_with(|c: char| c.is_ascii_alphanumeric())
            && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
    };
    text.split('.').all(is_label)
}

fn is_same_kind(one: &GeneralName<'_>, other: &GeneralName<'_>) -> bool {
    std::mem::discriminant(one) == std::mem::discriminant(other)
}

/// A name that cannot be compared with a constraint of its kind is not allowed.
fn is_allowed(constraints: &NameConstraints<'_>, name: &GeneralName<'_>) -> bool {
    let excluded = constraints.excluded_subtrees.iter().flatten().map(|subtree| &subtree.base);
    let permitted = constraints.permitted_subtrees.iter().flatten().map(|subtree| &subtree.base);
    let mut permitted = permitted.filter(|base| is_same_kind(name, base)).peekable();
    !matches!(name, GeneralName::Invalid(..))
        && excluded.filter(|base| is_same_kind(name, base)).all(|base| is_within(name, base) == Some(false))
        && (permitted.peek().is_none() || permitted.any(|base| is_within(name, base) == Some(true)))
}

/// Whether a name belongs to a subtree. `None` if they cannot be compared.
fn is_within(name: &GeneralName<'_>, base: &GeneralName<'_>) -> Option<bool> {
    let lower = |text: &str| text.to_ascii_lowercase();
    let is_host = |host: &str, base: &str| match base.strip_prefix('.') {
        Some(_) => lower(host).ends_with(&lower(base)),
        None => host.eq_ignore_ascii_case(base),
    };
    Some(match (name, base) {
        (GeneralName::DNSName(host), GeneralName::DNSName(base)) => {
            let below = format!(".{}", base.trim_start_matches('.'));
            base.is_empty() || host.eq_ignore_ascii_case(base) || lower(host).ends_with(&lower(&below))
        }
        (GeneralName::RFC822Name(mail), GeneralName::RFC822Name(base)) => match mail.rsplit_once('@') {
            Some(_) if base.contains('@') => mail.eq_ignore_ascii_case(base),
            Some((_, host)) => is_host(host, base),
            None => false,
        },
        (GeneralName::URI(address), GeneralName::URI(base)) => {
            let authority = address.split_once("://").and_then(|(_, rest)| rest.split(['/', '?', '#']).next());
            let host = authority.map(|it| it.rsplit_once('@').map_or(it, |(_, host)| host));
            host.and_then(|host| host.split(':').next()).is_some_and(|host| is_host(host, base))
        }
        (GeneralName::IPAddress(address), GeneralName::IPAddress(base)) => {
            let (network, mask) = base.split_at(base.len() / 2);
            let fits = |((byte, network), mask): ((&u8, &u8), &u8)| byte & mask == network & mask;
            address.len() == network.len() && address.iter().zip(network).zip(mask).all(fits)
        }
        (GeneralName::DirectoryName(name), GeneralName::DirectoryName(base)) => {
            name::is_below(name.as_raw(), base.as_raw())
        }
        _ => return None,
    })
}

/// Checks that the certificates have a policy in common, if a CA demands that.
fn check_policies(path: &[&Certificate<'_>]) -> Result<(), String> {
    // `None`: all policies.
    let mut common: Option<BTreeSet<String>> = None;
    // How many more certificates need no common policy, may use the one that stands for all, and may map policies.
    let (mut free, mut any, mut mapping) = (u32::MAX, u32::MAX, u32::MAX);
    for (at, certificate) in path.iter().enumerate().rev() {
        let refused = |why: &str| Err(format!("{} {why}", certificate.in_path(at)));
        let is_empty = |common: &Option<BTreeSet<String>>| common.as_ref().is_some_and(BTreeSet::is_empty);
        let (mut own, mut mappings) = (BTreeSet::new(), Vec::new());
        let (mut free_below, mut any_below, mut mapping_below) = (u32::MAX, u32::MAX, u32::MAX);
        for extension in certificate.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::CertificatePolicies(policies) => {
                    let qualified = policies.iter().filter(|it| it.policy_qualifiers.is_some());
                    let mut qualified = qualified.filter(|it| it.policy_id.to_id_string() != ANY_POLICY);
                    if extension.critical && !is_empty(&common) && qualified.next().is_some() {
                        return refused("has a critical policy with qualifiers");
                    }
                    own = policies.iter().map(|policy| policy.policy_id.to_id_string()).collect();
                }
                ParsedExtension::PolicyMappings(all) if at > 0 => {
                    let pairs = all.mappings.iter().map(|it| [&it.issuer_domain_policy, &it.subject_domain_policy]);
                    mappings = pairs.map(|pair| pair.map(|policy| policy.to_id_string())).collect();
                }
                ParsedExtension::PolicyConstraints(it) => {
                    free_below = it.require_explicit_policy.unwrap_or(u32::MAX);
                    mapping_below = it.inhibit_policy_mapping.unwrap_or(u32::MAX);
                }
                ParsedExtension::InhibitAnyPolicy(it) => any_below = it.skip_certs,
                _ => {}
            }
        }
        if !own.remove(ANY_POLICY) || any == 0 && (at == 0 || !certificate.is_self_issued()) {
            common = Some(common.map_or(own.clone(), |common| common.intersection(&own).cloned().collect()));
        }
        if !is_empty(&common) && mappings.iter().flatten().any(|policy| policy == ANY_POLICY) {
            return refused("has a policy mapping with anyPolicy");
        }
        if let Some(common) = &mut common {
            mappings.retain(|[from, _]| common.contains(from));
            common.retain(|policy| !mappings.iter().any(|[from, _]| from == policy));
            common.extend(mappings.into_iter().filter(|_| mapping > 0).map(|[_, to]| to));
        }
        let mut is_required = free == 0;
        if !certificate.is_self_issued() {
            [free, any, mapping] = [free, any, mapping].map(|count| count.saturating_sub(1));
        }
        is_required |= at == 0 && (free == 0 || free_below == 0);
        if is_required && is_empty(&common) {
            return refused("has none of the policies that its CAs require");
        }
        (free, any, mapping) = (free.min(free_below), any.min(any_below), mapping.min(mapping_below));
    }
    Ok(())
}
