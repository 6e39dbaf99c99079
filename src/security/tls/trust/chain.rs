//! Validates a certification path whose signatures are right: dates, basic constraints, name constraints and policies.
//!
//! Follows RFC 5280, section 6, as Java 17 does with its default parameters (`PKIX`). Unlike Java, it also enforces the
//! name constraints of a trust anchor.

use std::collections::BTreeSet;

use x509_parser::extensions::ParsedExtension;
use x509_parser::time::ASN1Time;
use x509_parser::x509::X509Version;

use super::certificate::Certificate;
use super::name_constraints::{self, Issuer};

/// The policy that stands for all.
const ANY_POLICY: &str = "2.5.29.32.0";

/// `path` begins with the presented certificate, and ends below the anchor. An error is a clause for the log.
pub(super) fn validate(path: &[&Certificate<'_>], anchor: &Certificate<'_>, now: ASN1Time) -> Result<(), String> {
    // Older versions cannot say whether their owner is a CA, and Java lets such an anchor be one.
    if anchor.version() == X509Version::V3 {
        anchor.check_authority().map_err(|why| format!("its signer is in the trust store, but {why}"))?;
    }
    if !path[path.len() - 1].identifies_issuer(anchor) {
        let it = path[path.len() - 1].in_path(path.len() - 1);
        let anchor = anchor.name();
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
        name_constraints::check(certificate, &path[..at], Issuer::Intermediate)?;
    }
    name_constraints::check(anchor, path, Issuer::Anchor)?;
    check_policies(path)
}

/// Checks that the certificates have a policy in common, if a CA demands that.
fn check_policies(path: &[&Certificate<'_>]) -> Result<(), String> {
    // `None`: all policies.
    let mut common: Option<BTreeSet<String>> = None;
    // How many more certificates need no common policy, may use the one that stands for all, and may map policies.
    let mut free = u32::MAX;
    let mut any = u32::MAX;
    let mut mapping = u32::MAX;
    for (at, certificate) in path.iter().enumerate().rev() {
        let refused = |why: &str| Err(format!("{} {why}", certificate.in_path(at)));
        let is_empty = |common: &Option<BTreeSet<String>>| common.as_ref().is_some_and(BTreeSet::is_empty);
        let mut own = BTreeSet::new();
        let mut mappings = Vec::new();
        let mut free_below = u32::MAX;
        let mut any_below = u32::MAX;
        let mut mapping_below = u32::MAX;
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
            if mapping > 0 {
                common.extend(mappings.into_iter().map(|[_, to]| to));
            }
        }
        let mut is_required = free == 0;
        if !certificate.is_self_issued() {
            free = free.saturating_sub(1);
            any = any.saturating_sub(1);
            mapping = mapping.saturating_sub(1);
        }
        is_required |= at == 0 && (free == 0 || free_below == 0);
        if is_required && is_empty(&common) {
            return refused("has none of the policies that its CAs require");
        }
        free = free.min(free_below);
        any = any.min(any_below);
        mapping = mapping.min(mapping_below);
    }
    Ok(())
}
