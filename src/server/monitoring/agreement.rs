//! What the members must have in common: some settings, and the time of day.

use std::collections::BTreeMap;

use ringkeeper_core::tree::ExtendedTypes;
use ringkeeper_core::types::ServerId;
use ringkeeper_core::zab::quorum::QuorumVerifier;

use super::finding::{Concern, Finding, span};
use super::members::MemberStatus;
use crate::config::Config;

/// A clock that differs by more from those of the other members is a problem.
const SKEW_MAX_MS: u64 = 2000;
const TICK_TIME: &str = "tickTime";
/// Their defaults follow from `tickTime`.
const SESSION_TIMEOUTS: [&str; 2] = ["minSessionTimeout", "maxSessionTimeout"];

type Statuses<'a> = [(ServerId, &'a MemberStatus)];

/// The values of the settings with which a write, a session or a link would otherwise depend on the member that has it.
/// Everybody can read them, so none is a secret.
pub(super) fn settings(config: &Config, membership: Option<&QuorumVerifier>) -> BTreeMap<String, String> {
    let Some((ensemble, membership)) = config.ensemble.as_ref().zip(membership) else { return BTreeMap::new() };
    let voters: Vec<String> = membership.members().filter(|it| it.votes()).map(|it| it.id.to_string()).collect();
    let has_ttl = config.extended_types != ExtendedTypes::Off;
    let settings = [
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
        ("reconfigEnabled", config.reconfig_enabled.to_string()),
    ];
    // With reconfiguration, the protocol keeps the lists equal.
    let voters = (!config.reconfig_enabled).then(|| ("The list of voters", format!("[{}]", voters.join(", "))));
    settings.into_iter().chain(voters).map(|(key, value)| (key.to_owned(), value)).collect()
}

/// A problem for each setting that differs. Members that do not send a setting are left out.
pub(super) fn unequal_settings(statuses: &Statuses<'_>) -> Vec<Finding> {
    let mut members: BTreeMap<&str, BTreeMap<&str, Vec<String>>> = BTreeMap::new();
    for (id, status) in statuses {
        for (key, value) in &status.settings {
            members.entry(key).or_default().entry(value).or_default().push(id.to_string());
        }
    }
    members.retain(|_, by_value| by_value.len() > 1);
    if members.contains_key(TICK_TIME) {
        members.retain(|key, _| !SESSION_TIMEOUTS.contains(key));
    }
    let problem = |(key, by_value): (&str, BTreeMap<&str, Vec<String>>)| {
        let place = |(value, ids): (&&str, &Vec<String>)| {
            format!("{value} on server{} {}", if ids.len() > 1 { "s" } else { "" }, ids.join(", "))
        };
        let what = format!("{key} differs: {}.", by_value.iter().map(place).collect::<Vec<_>>().join("; "));
        Finding::problem(Concern::Settings, what, "Set one value on all members, and restart those that change.")
            .common()
    };
    members.into_iter().map(problem).collect()
}

/// A problem for each clock that is far from the median. `me` must be among the statuses.
pub(super) fn skewed_clocks(me: ServerId, statuses: &Statuses<'_>) -> Vec<Finding> {
    let ahead_ms = |of: ServerId, seen_by: ServerId| {
        let (_, status) = statuses.iter().find(|(id, _)| *id == seen_by)?;
        status.clocks_ahead_ms.get(&of.0).map(|ms| (*ms).max(0))
    };
    let offset_ms = |id| ahead_ms(id, me).or_else(|| ahead_ms(me, id).map(|ms| -ms)).unwrap_or(0);
    let mut offsets: Vec<(i64, ServerId)> = statuses.iter().map(|(id, _)| (offset_ms(*id), *id)).collect();
    offsets.sort_unstable();
    let Some(&(median_ms, _)) = offsets.get(offsets.len() / 2) else { return Vec::new() };
    let problem = |(ms, id): (i64, ServerId)| {
        let (skew, side) = (span(ms.abs_diff(median_ms) / 1000), if ms > median_ms { "ahead of" } else { "behind" });
        let what = format!("Server {id} has a clock that is {skew} {side} the others.");
        let remedy = "Check NTP. The times of znodes and events, and the expiry of TTL znodes, depend on the clocks.";
        Finding::problem(Concern::ClockSkew, what, remedy).common()
    };
    offsets.into_iter().filter(|(ms, _)| ms.abs_diff(median_ms) > SKEW_MAX_MS).map(problem).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(statuses: &[MemberStatus], find: impl Fn(&Statuses<'_>) -> Vec<Finding>) -> Vec<String> {
        find(&(1..).map(ServerId).zip(statuses).collect::<Vec<_>>()).into_iter().map(|it| it.what).collect()
    }

    #[test]
    fn each_setting_that_differs_is_named_once() {
        let status = |tick: &str, timeout: &str| {
            let settings = [(TICK_TIME, tick), ("maxSessionTimeout", timeout), ("syncLimit", "5")];
            MemberStatus { settings: settings.map(|(k, v)| (k.to_owned(), v.to_owned())).into(), ..Default::default() }
        };
        let check = |odd| texts(&[status("2000", "40000"), odd, status("2000", "40000")], unequal_settings);
        assert_eq!(check(status("2000", "40000")), [""; 0]);
        assert_eq!(check(MemberStatus::default()), [""; 0], "an earlier release sends none");
        assert_eq!(check(status("3000", "60000")), ["tickTime differs: 2000 on servers 1, 3; 3000 on server 2."]);
        assert_eq!(check(status("2000", "9")), ["maxSessionTimeout differs: 40000 on servers 1, 3; 9 on server 2."]);
    }

    #[test]
    fn every_member_names_the_same_clock() {
        for (skew_ms, expected) in [
            (1500, vec![]),
            (30_000, vec!["Server 2 has a clock that is 30 s ahead of the others."]),
            (-600_000, vec!["Server 2 has a clock that is 10 min behind the others."]),
        ] {
            let clocks: [i64; 3] = [0, skew_ms, 0];
            let statuses = clocks.map(|own| {
                let ahead = (1..).zip(clocks).map(|(id, clock)| (id, clock - own)).filter(|(_, ms)| *ms > 0);
                MemberStatus { clocks_ahead_ms: ahead.collect(), ..Default::default() }
            });
            for me in 1..=3 {
                assert_eq!(texts(&statuses, |statuses| skewed_clocks(ServerId(me), statuses)), expected);
            }
        }
    }
}
