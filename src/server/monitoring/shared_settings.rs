//! The settings that must be the same on all members. `agreement.rs` compares them.

use std::collections::BTreeMap;

use ringkeeper_core::tree::ExtendedTypes;
use ringkeeper_core::zab::quorum::QuorumVerifier;

use crate::config::Config;

pub(super) const TICK_TIME: &str = "tickTime";
/// Their defaults follow from `tickTime`.
pub(super) const SESSION_TIMEOUTS: [&str; 2] = ["minSessionTimeout", "maxSessionTimeout"];

/// The values of the settings with which a write, a session or a link would otherwise depend on the member that has it.
/// Everybody can read them, so none is a secret.
pub(super) fn values(config: &Config, membership: Option<&QuorumVerifier>) -> BTreeMap<String, String> {
    let Some((ensemble, membership)) = config.ensemble.as_ref().zip(membership) else { return BTreeMap::new() };
    let voters: Vec<String> = membership.members().filter(|it| it.votes()).map(|it| it.id.to_string()).collect();
    let has_ttl = config.extended_types != ExtendedTypes::Off;
    let mut settings = vec![
        (TICK_TIME, config.tick_time.as_millis().to_string()),
        ("initLimit", ensemble.init_limit.to_string()),
        ("syncLimit", ensemble.sync_limit.to_string()),
        (SESSION_TIMEOUTS[0], config.min_session_timeout.as_millis().to_string()),
        (SESSION_TIMEOUTS[1], config.max_session_timeout.as_millis().to_string()),
        ("jute.maxbuffer", config.max_buffer_bytes.to_string()),
        ("skipACL", if config.skip_acl { "yes" } else { "no" }.to_owned()),
        ("enforceQuota", config.enforce_quota.to_string()),
        ("extendedTypesEnabled", has_ttl.to_string()),
        ("emulate353TTLNodes", (has_ttl && config.extended_types != ExtendedTypes::On).to_string()),
        ("digest.enabled", config.digest_enabled.to_string()),
        ("DigestAuthenticationProvider.enabled", config.digest_auth_enabled.to_string()),
        ("reconfigEnabled", config.reconfig_enabled.to_string()),
    ];
    // With reconfiguration, the protocol keeps the lists equal.
    if !config.reconfig_enabled {
        let text = membership.to_string();
        let weights: Vec<&str> =
            text.lines().filter(|it| it.starts_with("group.") || it.starts_with("weight.")).collect();
        settings.push(("The list of voters", format!("[{}]", voters.join(", "))));
        settings.push(("The list of groups and weights", format!("[{}]", weights.join(", "))));
    }
    settings.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
}
